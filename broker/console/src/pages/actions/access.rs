//! Edits ACLs, SCRAM users and quotas.

use std::collections::BTreeSet;
use std::net::IpAddr;

use controller::acl::{
    AccessControlEntry, AclFilter, AclOperation, CLUSTER_NAME, PatternType, Permission,
    ResourceType, WILDCARD, host_text,
};
use kelda_client::admin::quotas::{self, Entity};
use kelda_client::admin::users::{self, ITERATIONS_MIN, MECHANISMS, User};
use kelda_client::admin::{Resource, acl_lint, acls};
use kelda_client::escape;
use maud::{Markup, html};

use super::{Action, Outcome, Step, ask, confirmed, is_named, name_field, number, required};
use crate::format::plural;
use crate::pages::{self, Visit};
use crate::problem::Problem;
use crate::query::Query;
use crate::{form, html};

pub(super) const ALL: &[Action] = &[
    Action {
        path: "acl/create",
        title: "Add ACLs",
        subjects: &[],
        form: Some(acl_form),
        run: create_acls,
        done: "The ACLs are added.",
    },
    Action {
        path: "acl/delete",
        title: "Delete ACL",
        subjects: &["principal", "resource", "host", "type", "pattern", "operation", "permission"],
        form: None,
        run: delete_acl,
        done: "The ACL is deleted.",
    },
    Action {
        path: "user/create",
        title: "Create user",
        subjects: &[],
        form: Some(|_, input| {
            Ok(
                html! { (form::text(input, "user", "Name", "Without `User:`. With an authorizer, the user also needs ACLs.")) (password_fields()) },
            )
        }),
        run: create_user,
        done: "The user is created.",
    },
    Action {
        path: "user/password",
        title: "Change password",
        subjects: &["user"],
        // A preview would have to send the password back to the browser.
        form: Some(|visit, input| {
            let name = existing_user(visit, input)?.name;
            Ok(html! {
                (password_fields())
                p.notice.warn { "Clients with the old password can no longer log in." }
                (name_field(&name))
            })
        }),
        run: change_password,
        done: "The password is changed. Open connections and sessions continue.",
    },
    Action {
        path: "user/delete",
        title: "Delete user",
        subjects: &["user"],
        form: None,
        run: delete_user,
        done: "The user is deleted.",
    },
    Action {
        path: "quota/set",
        title: "Set quota",
        subjects: &["user", "client", "ip", "quota"],
        form: Some(quota_form),
        run: set_quota,
        done: "The quota is set.",
    },
    Action {
        path: "quota/delete",
        title: "Delete quota",
        subjects: &["user", "client", "ip", "quota"],
        form: None,
        run: delete_quota,
        done: "The quota is deleted.",
    },
];

const RESOURCE_TYPES: [ResourceType; 6] = [
    ResourceType::Topic,
    ResourceType::Group,
    ResourceType::TransactionalId,
    ResourceType::Cluster,
    ResourceType::DelegationToken,
    ResourceType::User,
];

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
        _ => required(input, "resource")?.trim(),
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

/// Whether the ACL may be the first on a resource that is open to everyone without one.
fn closes_resource(visit: &mut Visit, acl: &AccessControlEntry) -> bool {
    let broker = visit.live_brokers().first().copied();
    let configs = broker.and_then(|id| visit.cluster.configs(Resource::Broker(id)).ok());
    let is_open = configs.is_none_or(|all| {
        let value = all.get("allow.everyone.if.no.acl.found").map(|it| it.value.as_deref());
        value.is_some_and(|it| it.is_none_or(|it| it.eq_ignore_ascii_case("true")))
    });
    let filter = AclFilter {
        resource_type: ResourceType::from_code(acl.resource_type),
        resource_name: Some(&acl.resource_name),
        pattern_type: PatternType::from_code(acl.pattern_type),
        ..AclFilter::ANY
    };
    let others = |visit: &mut Visit| acls::describe(visit.cluster.bootstrap().ok()?, &filter).ok();
    is_open && others(visit).is_none_or(|it| it.is_empty())
}

fn create_acls(visit: &mut Visit, input: &Query) -> Outcome {
    let entries = entered_acls(input)?;
    let first =
        entries.first().ok_or_else(|| Problem::invalid("Choose at least one operation."))?;
    let mut doubts = BTreeSet::from_iter(entries.iter().flat_map(acl_lint::doubts));
    if first.permission_type == Permission::Deny.code() {
        doubts.insert(
            "A denial overrides every ACL that allows the operation, also for running clients."
                .to_owned(),
        );
    }
    if first.permission_type == Permission::Allow.code() {
        if first.principal == "User:*" {
            doubts.insert("This allows every client, also one without a login.".to_owned());
        } else if closes_resource(visit, first) {
            doubts.insert(
                "With allow.everyone.if.no.acl.found, the first ACL on a resource locks out all \
                 other principals."
                    .to_owned(),
            );
        }
    }
    if !doubts.is_empty() && confirmed(input, &first.principal).is_none() {
        let effect = html! {
            @for doubt in &doubts { p.notice.warn { (escape::line(doubt)) } }
            (pages::acls::table(&entries, |_| html! {}))
        };
        return ask(&first.principal, "", effect);
    }
    acls::create(visit.cluster.bootstrap()?, &entries)?;
    Ok(Step::Done("/console/acls".to_owned()))
}

fn delete_acl(visit: &mut Visit, input: &Query) -> Outcome {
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
    let (client, principal) = (visit.cluster.bootstrap()?, input.get("principal"));
    let found = acls::describe(client, &AclFilter::ANY)?
        .into_iter()
        .filter(|it| is_exact && filter.matches(it));
    let found = Vec::from_iter(found);
    if found.is_empty() {
        return Err(Problem::not_found("The cluster has no such ACL."));
    }
    if confirmed(input, principal).is_some() {
        acls::delete(client, &[filter])?;
        return Ok(Step::Done("/console/acls".to_owned()));
    }
    let effect = html! {
        p.notice.warn { "The change applies at once, also to running clients and to your own session." }
        (pages::acls::table(&found, |_| html! {}))
    };
    ask(principal, "", effect)
}

fn password_fields() -> Markup {
    form::row(
        &html! { (form::password("password", "Password")) (form::password("repeated", "Password again")) },
    )
}

fn find_user(visit: &mut Visit, name: &str) -> Result<Option<User>, Problem> {
    Ok(users::describe(visit.cluster.bootstrap()?, Some(name))?.pop())
}

fn existing_user(visit: &mut Visit, input: &Query) -> Result<User, Problem> {
    let name = required(input, "user")?;
    find_user(visit, name)?
        .ok_or_else(|| Problem::not_found(format!("User {name} does not exist.")))
}

/// Sets the password of each mechanism that the user has, or of all for a new user.
fn set_password(visit: &mut Visit, input: &Query, name: &str, user: Option<User>) -> Outcome {
    let password = required(input, "password")?;
    if password != input.get("repeated") {
        return Err(Problem::invalid("The passwords differ."));
    }
    let all = || MECHANISMS.map(|(mechanism, _)| (mechanism, ITERATIONS_MIN)).into();
    let mut warning = None;
    for (mechanism, iterations) in user.map_or_else(all, |it| it.credentials) {
        warning = users::alter(
            visit.cluster.bootstrap()?,
            name,
            &[(mechanism, iterations, password)],
            &[],
        )?;
    }
    let page = "/console/users".to_owned();
    Ok(match warning {
        Some(warning) => Step::Warned(page, warning),
        None => Step::Done(page),
    })
}

fn create_user(visit: &mut Visit, input: &Query) -> Outcome {
    let name = required(input, "user")?.trim();
    if name.is_empty() || name.starts_with("User:") {
        return Err(Problem::invalid("Enter the name without `User:`."));
    }
    if find_user(visit, name)?.is_some() {
        return Err(Problem::invalid(format!("User {name} already exists.")));
    }
    set_password(visit, input, name, None)
}

fn change_password(visit: &mut Visit, input: &Query) -> Outcome {
    let user = existing_user(visit, input)?;
    if !is_named(input, &user.name) {
        return Err(Problem::invalid("Nothing was changed: the name differs."));
    }
    set_password(visit, input, input.get("user"), Some(user))
}

fn delete_user(visit: &mut Visit, input: &Query) -> Outcome {
    let user = existing_user(visit, input)?;
    let client = visit.cluster.bootstrap()?;
    if confirmed(input, &user.name).is_some() {
        for (mechanism, _) in &user.credentials {
            users::alter(client, &user.name, &[], &[*mechanism])?;
        }
        return Ok(Step::Done("/console/users".to_owned()));
    }
    let principal = format!("User:{}", user.name);
    let kept = acls::describe(client, &AclFilter { principal: Some(&principal), ..AclFilter::ANY });
    let effect = html! {
        p.notice.warn { "The user can no longer log in. Its open connections continue until they must re-authenticate." }
        @if let Ok(count @ 1..) = kept.map(|it| it.len()) {
            p { "The user's " (plural(count, "ACL")) " will stay, and apply to a new user of the same name." }
        }
    };
    ask(&user.name, "", effect)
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

fn quota_form(_: &mut Visit, input: &Query) -> Result<Markup, Problem> {
    const HINT: &str = "A name, or `<default>` for each one without its own quota";
    let names = quotas::OF_CLIENTS.iter().chain(quotas::OF_ADDRESSES).map(|name| (*name, *name));
    Ok(html! {
        @if input.has("quota") {
            @let (entity, name) = quota(input)?;
            p { code { (escape::line(name)) } " of " (escape::line(&entity.to_string())) }
        } @else {
            (form::row(&html! { (form::text(input, "new_user", "User", HINT)) (form::text(input, "new_client", "Client id", HINT)) }))
            (form::text(input, "new_ip", "Or an IP address", "Only for `connection_creation_rate`"))
            (form::choice(input, "new_quota", "Quota", &Vec::from_iter(names)))
        }
        (form::text(input, "value", "Limit on each broker", "Per second, such as `10MiB` for a byte rate"))
    })
}

fn set_quota(visit: &mut Visit, input: &Query) -> Outcome {
    let (entity, name) = quota(input)?;
    let value = entity.parse_quota(name, input.get("value")).map_err(Problem::invalid)?;
    quotas::alter(visit.cluster.bootstrap()?, &entity, &[(name, Some(value))], false)?;
    Ok(Step::Done("/console/quotas".to_owned()))
}

fn delete_quota(visit: &mut Visit, input: &Query) -> Outcome {
    let ((entity, name), client) = (quota(input)?, visit.cluster.bootstrap()?);
    let value = quotas::describe(client)?.get(&entity).and_then(|all| all.get(name).copied());
    let value = value.ok_or_else(|| Problem::not_found("The cluster has no such quota."))?;
    let subject = entity.names().into_iter().flatten().next().unwrap_or_default();
    if confirmed(input, subject).is_some() {
        quotas::alter(client, &entity, &[(name, None)], false)?;
        return Ok(Step::Done("/console/quotas".to_owned()));
    }
    let effect = html! {
        p {
            "The " code { (escape::line(name)) } " of " (escape::line(&entity.to_string())) " is "
            (pages::configs::with_unit(name, &value.to_string())) ". Without it, a default quota applies, or none."
        }
    };
    ask(subject, "", effect)
}
