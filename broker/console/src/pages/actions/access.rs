//! Edits ACLs, SCRAM users and quotas.

use std::net::IpAddr;

use axum::http::StatusCode;
use controller::acl::{
    AccessControlEntry, AclFilter, AclOperation, CLUSTER_NAME, PatternType, Permission,
    ResourceType, WILDCARD, host_text,
};
use kafka_protocol::messages::ApiKey;
use kelda_client::admin::quotas::{self, Entity};
use kelda_client::admin::users::{self, ITERATIONS_MIN, MECHANISMS, User};
use kelda_client::admin::{acl_lint, acls, preview};
use kelda_client::escape;
use kelda_client::refusal::Refusal;
use maud::{Markup, html};

use super::{
    Action, PLANNED, Plan, Planned, Question, check_seen, number, required, required_as, seen,
};
use crate::pages::{self, Visit};
use crate::problem::Problem;
use crate::query::Query;
use crate::tickets::{Done, Outcome};
use crate::{Permission as Needs, form, html};

pub(super) const ALL: &[Action] = &[
    Action {
        path: "acl/create",
        title: "Add ACLs",
        subjects: &[],
        origin: |_| "/console/acls".to_owned(),
        permit: |visit, _| visit.require(Needs::Cluster(ApiKey::CreateAcls, AclOperation::Alter)),
        form: Some(acl_form),
        plan: create_acls,
        done: "The ACLs are added.",
    },
    Action {
        path: "acl/delete",
        title: "Delete ACL",
        subjects: &["principal", "resource", "host", "type", "pattern", "operation", "permission"],
        origin: |_| "/console/acls".to_owned(),
        permit: |visit, _| visit.require(Needs::Cluster(ApiKey::DeleteAcls, AclOperation::Alter)),
        form: None,
        plan: delete_acl,
        done: "The ACL is deleted.",
    },
    Action {
        path: "user/create",
        title: "Create user",
        subjects: &[],
        origin: |_| "/console/users".to_owned(),
        permit: permit_users,
        form: Some(|_, input| {
            Ok(
                html! { (form::text(input, "user", "Name", "Without `User:`. With an authorizer, the user also needs ACLs.")) (password_fields()) },
            )
        }),
        plan: create_user,
        done: "The user is created.",
    },
    Action {
        path: "user/password",
        title: "Change password",
        subjects: &["user"],
        origin: |_| "/console/users".to_owned(),
        permit: permit_users,
        // The form is its own preview, so that the password is entered only once.
        form: Some(|visit, input| {
            Ok(password_question(&existing_user(visit, input)?).fields(input))
        }),
        plan: change_password,
        done: "The password is changed. Open connections continue, and the user's console sessions end.",
    },
    Action {
        path: "user/delete",
        title: "Delete user",
        subjects: &["user"],
        origin: |_| "/console/users".to_owned(),
        permit: permit_users,
        form: None,
        plan: delete_user,
        done: "The user is deleted.",
    },
    Action {
        path: "quota/set",
        title: "Set quota",
        subjects: &["user", "client", "ip", "quota"],
        origin: |_| "/console/quotas".to_owned(),
        permit: permit_quotas,
        form: Some(quota_form),
        plan: set_quota,
        done: "The quota is set.",
    },
    Action {
        path: "quota/delete",
        title: "Delete quota",
        subjects: &["user", "client", "ip", "quota"],
        origin: |_| "/console/quotas".to_owned(),
        permit: permit_quotas,
        form: None,
        plan: delete_quota,
        done: "The quota is deleted.",
    },
];

const PASSWORD_FIELDS: &[(&str, &str)] =
    &[("password", "Password"), ("repeated", "Password again")];
const RESOURCE_TYPES: [ResourceType; 6] = [
    ResourceType::Topic,
    ResourceType::Group,
    ResourceType::TransactionalId,
    ResourceType::Cluster,
    ResourceType::DelegationToken,
    ResourceType::User,
];

fn permit_users(visit: &Visit, _: &Query) -> Result<(), Problem> {
    visit.require(Needs::Cluster(ApiKey::AlterUserScramCredentials, AclOperation::Alter))
}

fn permit_quotas(visit: &Visit, _: &Query) -> Result<(), Problem> {
    visit.require(Needs::Cluster(ApiKey::AlterClientQuotas, AclOperation::AlterConfigs))
}

fn operations() -> impl Iterator<Item = AclOperation> {
    AclOperation::ALL.iter().copied().filter(|it| *it >= AclOperation::All)
}

fn acl_form(_: &mut Visit, input: &Query) -> Result<Markup, Problem> {
    Ok(html! {
        (form::row(&html! {
            (form::text(input, "principal", "Principal", "A user's name, or `*` for everyone"))
            (form::choice(input, "permission", "Permission", &[("ALLOW", "Allow"), ("DENY", "Deny")]))
        }))
        (form::row(&html! {
            (form::choice(input, "type", "Resource type", &RESOURCE_TYPES.map(|it| (it.name(), it.name()))))
            (form::text(input, "resource", "Resource name", "`*` for all; empty for the cluster"))
        }))
        (html::checkbox(input, "prefix", "The name is a prefix"))
        fieldset {
            legend { "Operations" }
            @for operation in operations() { (html::checkbox(input, operation.name(), operation.name())) }
        }
        p.muted { "A producer needs WRITE on the topic. A consumer needs READ on the topic and on its group." }
        (form::text(input, "host", "Client address", "An IP address or a CIDR range. Empty: every address"))
    })
}

fn entered_acls(input: &Query) -> Result<Vec<AccessControlEntry>, Problem> {
    let kind = RESOURCE_TYPES.into_iter().find(|it| it.name() == input.get("type"));
    let permission = Permission::from_name(input.get("permission"))
        .filter(|it| [Permission::Allow, Permission::Deny].contains(it));
    let (kind, permission) = kind
        .zip(permission)
        .ok_or_else(|| Problem::invalid("Choose a resource type and a permission."))?;
    let name = match input.get("resource") {
        "" if kind == ResourceType::Cluster => CLUSTER_NAME,
        _ => required_as(input, "resource", "resource name")?.trim(),
    };
    let pattern =
        if input.get("prefix").is_empty() { PatternType::Literal } else { PatternType::Prefixed };
    if let Some(reason) = acl_lint::impossible(kind, name, pattern) {
        let hint = match name.contains([',', '*']) {
            true => "Enter one name, or the start of several as a prefix.".to_owned(),
            false => reason,
        };
        return Err(Problem::invalid(hint));
    }
    let host = match input.get("host").trim() {
        "" => WILDCARD.to_owned(),
        host => host.parse::<IpAddr>().map_or_else(|_| host.to_owned(), host_text),
    };
    let principal =
        acls::parse_principal(required(input, "principal")?.trim()).map_err(Problem::invalid)?;
    let acl = |operation: AclOperation| {
        if operation != AclOperation::All && !kind.operations().contains(&operation) {
            return Err(Problem::invalid(format!(
                "{} has no effect on a {}.",
                operation.name(),
                kind.name()
            )));
        }
        Ok(AccessControlEntry {
            resource_type: kind.code(),
            resource_name: name.to_owned(),
            pattern_type: pattern.code(),
            principal: principal.clone(),
            host: host.clone(),
            operation: operation.code(),
            permission_type: permission.code(),
        })
    };
    operations().filter(|it| !input.get(it.name()).is_empty()).map(acl).collect()
}

fn create_acls<'a>(visit: &mut Visit, input: &'a Query) -> Planned<'a> {
    let entries = entered_acls(input)?;
    if entries.is_empty() {
        return Err(Problem::invalid("Choose at least one operation."));
    }
    Plan::if_dangerous(input, visit.cluster.preview_acl_creation(&entries)?, move |visit| {
        // ALTER, which this action needs, implies DESCRIBE unless an ACL denies that.
        let filter = AclFilter { principal: Some(&entries[0].principal), ..AclFilter::ANY };
        let before = acls::describe(visit.cluster.bootstrap()?, &filter).unwrap_or_default();
        acls::create(visit.cluster.bootstrap()?, &entries)?;
        Done::unless(entries.iter().all(|it| before.contains(it)), "/console/acls")
    })
}

fn delete_acl<'a>(visit: &mut Visit, input: &'a Query) -> Planned<'a> {
    let code = |name| Ok::<i8, Problem>(number(input, name)?.unwrap_or_default());
    let filter = AclFilter {
        resource_type: ResourceType::from_code(code("type")?),
        resource_name: Some(required(input, "resource")?),
        pattern_type: PatternType::from_code(code("pattern")?),
        principal: Some(required(input, "principal")?),
        host: Some(required(input, "host")?),
        operation: AclOperation::from_code(code("operation")?),
        permission: Permission::from_code(code("permission")?),
    };
    // The lower codes are wildcards, which would match other ACLs too.
    let is_exact = code("type")? > 1
        && code("pattern")? > 2
        && code("operation")? > 1
        && code("permission")? > 1;
    let found = acls::describe(visit.cluster.bootstrap()?, &AclFilter::ANY)?
        .into_iter()
        .filter(|it| is_exact && filter.matches(it));
    let found = Vec::from_iter(found);
    if found.is_empty() {
        return Err(Problem::not_found("The cluster has no such ACL."));
    }
    Plan::confirmed(visit.cluster.preview_acl_deletion(&found)?, move |visit| {
        acls::delete(visit.cluster.bootstrap()?, &[filter])?;
        Done::at("/console/acls")
    })
}

fn password_fields() -> Markup {
    form::row(&html! { @for (name, label) in PASSWORD_FIELDS { (form::password(name, label)) } })
}

fn find_user(visit: &mut Visit, name: &str) -> Result<Option<User>, Problem> {
    Ok(users::describe(visit.cluster.bootstrap()?, Some(name))?.pop())
}

fn existing_user(visit: &mut Visit, input: &Query) -> Result<User, Problem> {
    let name = required(input, "user")?;
    find_user(visit, name)?
        .ok_or_else(|| Problem::not_found(format!("User {name} does not exist.")))
}

fn entered_password(input: &Query) -> Result<&str, Problem> {
    let password = Some(required(input, "password")?).filter(|it| *it == input.get("repeated"));
    password.ok_or_else(|| Problem::invalid("The passwords differ."))
}

/// Brokers accept one credential of a user in each request, so a change can stop halfway.
fn change_credentials<T>(
    credentials: &[T],
    mut change: impl FnMut(&T) -> Result<Option<String>, Refusal>,
) -> Outcome {
    let mut warning = None;
    for (done, credential) in credentials.iter().enumerate() {
        warning = change(credential).map_err(|error| match Problem::from(error) {
            problem if done == 0 => problem,
            Problem { detail, .. } => {
                let all = credentials.len();
                let detail =
                    format!("{done} of the user's {all} credentials changed, and then: {detail}");
                Problem::new(StatusCode::SERVICE_UNAVAILABLE, "The change is incomplete", detail)
            }
        })?;
    }
    Done::with_warning("/console/users", warning)
}

/// Sets the password of each mechanism that the user has, or of all for a new user.
fn set_password(visit: &mut Visit, name: &str, user: Option<User>, password: &str) -> Outcome {
    let all = || MECHANISMS.map(|(mechanism, _)| (mechanism, ITERATIONS_MIN)).into();
    let client = visit.cluster.bootstrap()?;
    change_credentials(&user.map_or_else(all, |it| it.credentials), |&(mechanism, iterations)| {
        users::alter(client, name, &[(mechanism, iterations, password)], &[])
    })
}

fn create_user<'a>(visit: &mut Visit, input: &'a Query) -> Planned<'a> {
    let name = required(input, "user")?.trim();
    if name.is_empty() || name.starts_with("User:") {
        return Err(Problem::invalid("Enter the name without `User:`."));
    }
    if find_user(visit, name)?.is_some() {
        return Err(Problem::invalid(format!("User {name} already exists.")));
    }
    let password = entered_password(input)?;
    Plan::at_once(move |visit| set_password(visit, name, None, password))
}

fn password_question(user: &User) -> Question {
    Question::from(preview::password_change(&user.name).depends_on(user))
        .with_secrets(PASSWORD_FIELDS)
}

fn change_password<'a>(visit: &mut Visit, input: &'a Query) -> Planned<'a> {
    let (user, password) = (existing_user(visit, input)?, entered_password(input)?);
    let question = password_question(&user);
    let change =
        move |visit: &mut Visit| set_password(visit, input.get("user"), Some(user), password);
    // A script sends the name with the password, and has seen no state.
    if question.is_named(input) && !input.has(PLANNED) {
        return Plan::at_once(change);
    }
    Plan::confirmed(question, change)
}

fn delete_user<'a>(visit: &mut Visit, input: &'a Query) -> Planned<'a> {
    let user = existing_user(visit, input)?;
    Plan::confirmed(visit.cluster.preview_user_deletion(&user.name)?, move |visit| {
        let client = visit.cluster.bootstrap()?;
        change_credentials(&user.credentials, |(mechanism, _)| {
            users::alter(client, &user.name, &[], &[*mechanism]).map(|_| None)
        })
    })
}

/// The entity and the quota's name: from the link, or else as they were entered.
fn quota(input: &Query) -> Result<(Entity, &str), Problem> {
    let prefix = if input.has("quota") { "" } else { "new_" };
    let [user, client, ip, name] = ["user", "client", "ip", "quota"].map(|name| {
        let text = input.get(&format!("{prefix}{name}"));
        Some(if prefix.is_empty() { text } else { text.trim() }).filter(|it| !it.is_empty())
    });
    Ok((Entity::new(user, client, ip).map_err(Problem::invalid)?, name.unwrap_or_default()))
}

/// The limit as text, which is empty if the quota is not set.
fn limit(visit: &mut Visit, entity: &Entity, name: &str) -> Result<String, Problem> {
    let all = quotas::describe(visit.cluster.bootstrap()?)?;
    Ok(all.get(entity).and_then(|it| it.get(name)).map(f64::to_string).unwrap_or_default())
}

fn quota_form(visit: &mut Visit, input: &Query) -> Result<Markup, Problem> {
    const HINT: &str = "A name, or `<default>` for each one without its own quota";
    let names = quotas::OF_CLIENTS.iter().chain(quotas::OF_ADDRESSES).map(|name| (*name, *name));
    Ok(html! {
        @if input.has("quota") {
            @let (entity, name) = quota(input)?;
            @let limit = limit(visit, &entity, name)?;
            p {
                code { (escape::line(name)) } " of " (escape::line(&entity.to_string())) " is now "
                @if limit.is_empty() { "unset" } @else { (pages::configs::with_unit(name, &limit)) }
            }
            (seen(&limit))
        } @else {
            (form::row(&html! { (form::text(input, "new_user", "User", HINT)) (form::text(input, "new_client", "Client id", HINT)) }))
            (form::text(input, "new_ip", "Or an IP address", "Only for `connection_creation_rate`"))
            (form::choice(input, "new_quota", "Quota", &Vec::from_iter(names)))
        }
        (form::text(input, "value", "Limit on each broker", "Per second, such as `10MiB` for a byte rate"))
    })
}

fn set_quota<'a>(visit: &mut Visit, input: &'a Query) -> Planned<'a> {
    let (entity, name) = quota(input)?;
    let value = entity.parse_quota(name, input.get("value")).map_err(Problem::invalid)?;
    let before = limit(visit, &entity, name)?;
    check_seen(input, &before)?;
    let preview = visit.cluster.preview_quotas(&entity, &[(name, Some(value))])?;
    Plan::if_dangerous(input, preview, move |visit| {
        let done = alter_quota(visit, &entity, (name, Some(value)))?;
        Done::unless(before == value.to_string(), done.page)
    })
}

fn delete_quota<'a>(visit: &mut Visit, input: &'a Query) -> Planned<'a> {
    let (entity, name) = quota(input)?;
    if limit(visit, &entity, name)?.is_empty() {
        return Err(Problem::not_found("The cluster has no such quota."));
    }
    let preview = visit.cluster.preview_quotas(&entity, &[(name, None)])?;
    Plan::confirmed(preview, move |visit| alter_quota(visit, &entity, (name, None)))
}

fn alter_quota(visit: &mut Visit, entity: &Entity, change: (&str, Option<f64>)) -> Outcome {
    quotas::alter(visit.cluster.bootstrap()?, entity, &[change], false)?;
    Done::at("/console/quotas")
}
