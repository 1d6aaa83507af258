//! Previews of changes to ACLs, users and quotas.

use std::collections::BTreeSet;

use controller::acl::{
    AccessControlEntry, AclFilter, PatternType, Permission, ResourceType, WILDCARD,
    WILDCARD_PRINCIPAL,
};
use kelda_config::nearest::nearest;
use protocol_compat::ErrorCode;

use super::{Preview, Weight, counted};
use crate::admin::quotas::{self, Entity};
use crate::admin::{Cluster, acl_lint, acls, examples, users};
use crate::error::CliError;
use crate::{connect, units};

const ALLOW_EVERYONE: &str = "allow.everyone.if.no.acl.found";
const HEADINGS: [&str; 7] =
    ["Permission", "Principal", "Operation", "Type", "Pattern", "Name", "Host"];

/// The resource type, the name, and whether the name is a prefix.
type Pattern<'a> = (i8, &'a str, bool);

fn pattern(acl: &AccessControlEntry) -> Pattern<'_> {
    (acl.resource_type, &acl.resource_name, acl.pattern_type == PatternType::Prefixed.code())
}

/// The patterns of `changed` that have a resource to which none of the `others` applies.
fn uncovered<'a>(
    changed: &[AccessControlEntry],
    others: impl IntoIterator<Item = &'a AccessControlEntry>,
) -> Vec<String> {
    let others = BTreeSet::from_iter(others.into_iter().map(pattern));
    let is_covered = |(kind, name, is_prefix): Pattern<'_>| {
        let mut prefixes = (1..=name.len()).filter_map(|length| name.get(..length));
        others.contains(&(kind, WILDCARD, false))
            || others.contains(&(kind, name, is_prefix))
            || ((is_prefix || name != WILDCARD)
                && prefixes.any(|it| others.contains(&(kind, it, true))))
    };
    let patterns = BTreeSet::from_iter(changed.iter().map(pattern));
    let names =
        patterns.into_iter().filter(|it| !is_covered(*it)).map(|(kind, name, is_prefix)| {
            let kind = ResourceType::from_code(kind);
            match is_prefix || name == WILDCARD {
                true => format!("each {kind} under `{name}` without an ACL of its own"),
                false => format!("{kind} `{name}`"),
            }
        });
    names.collect()
}

fn listing(entries: &[AccessControlEntry]) -> Preview {
    let rows = entries.iter().map(|acl| acls::fields(acl).into());
    let principal = entries.first().map_or("", |it| &it.principal);
    Preview::new(principal).depends_on(entries).with_table(&HEADINGS, rows)
}

fn is_denial(acl: &AccessControlEntry) -> bool {
    acl.permission_type == Permission::Deny.code()
}

/// A warning for each of the `names` that is not `known`, but resembles a known one. Names that
/// differ only in a number, as `orders-1` and `orders-2` do, are a series.
fn near_misses(kind: &str, names: &BTreeSet<&str>, known: &BTreeSet<&str>) -> Vec<String> {
    let stem = |name: &str| name.replace(|it: char| it.is_ascii_digit(), "");
    let warnings = names.difference(known).filter_map(|name| {
        let near = nearest(name, known.iter().copied()).filter(|it| stem(it) != stem(name))?;
        Some(format!("The {kind} `{name}` does not exist. Did you mean `{near}`?"))
    });
    warnings.collect()
}

/// The preview of a new password for a user who exists.
pub fn password_change(name: &str) -> Preview {
    let text = format!("Clients of user `{name}` can no longer log in with the old password.");
    Preview::new(name).say(Weight::Loss, text)
}

impl Cluster {
    /// The preview of adding ACLs.
    pub fn preview_acl_creation(
        &mut self,
        entries: &[AccessControlEntry],
    ) -> Result<Preview, CliError> {
        let mut preview = listing(entries)
            .say(Weight::Plain, format!("This adds {}.", counted(entries.len(), "ACL")));
        let doubts = BTreeSet::from_iter(entries.iter().flat_map(acl_lint::doubts));
        for doubt in doubts.into_iter().chain(self.misspelt_names(entries)?) {
            preview = preview.say(Weight::Caution, doubt);
        }
        if entries.iter().any(is_denial) {
            let text =
                "A denial overrides every ACL that allows the operation, also for running clients.";
            preview = preview.say(Weight::Loss, text);
        }
        if entries.iter().any(|it| !is_denial(it) && it.principal == WILDCARD_PRINCIPAL) {
            preview =
                preview.say(Weight::Loss, "This allows every client, also one without a login.");
        }
        let closed = uncovered(entries, &self.acls_if_open()?.unwrap_or_else(|| entries.to_vec()));
        if closed.is_empty() {
            return Ok(preview);
        }
        let text = format!(
            "If `{ALLOW_EVERYONE}` is true, the first ACL on {} locks out all other principals, and denies all other operations.",
            examples(closed.iter().cloned())
        );
        Ok(preview.depends_on(closed).say(Weight::Loss, text))
    }

    /// Warnings of topics and users that may be misspelt. An ACL may precede its topic or its user,
    /// so a new name alone is no reason for one. Neither is a list that the caller may not read.
    fn misspelt_names(&mut self, entries: &[AccessControlEntry]) -> Result<Vec<String>, CliError> {
        let client = self.bootstrap()?;
        let topics = entries.iter().map(pattern).filter_map(|(kind, name, is_prefix)| {
            (kind == ResourceType::Topic.code() && !is_prefix && name != WILDCARD).then_some(name)
        });
        let named = Vec::from_iter(BTreeSet::from_iter(topics).into_iter().map(str::to_owned));
        let named = if named.is_empty() { Vec::new() } else { connect::topics(client, &named)? };
        // The list of all topics omits those that the caller may not describe, so it proves no absence.
        let unknown = ErrorCode::UnknownTopicOrPartition.code();
        let topics = named.iter().filter(|it| it.error_code == unknown).map(connect::name);
        let topics = BTreeSet::from_iter(topics);
        let known = if topics.is_empty() { Vec::new() } else { connect::topics(client, &[])? };
        let mut warnings =
            near_misses("topic", &topics, &known.iter().map(connect::name).collect());

        let names = entries.iter().filter_map(|it| it.principal.strip_prefix("User:")).collect();
        let known = users::describe(client, None).unwrap_or_default();
        let known = known.iter().map(|it| it.name.as_str()).collect();
        warnings.extend(near_misses("SCRAM user", &names, &known));
        Ok(warnings)
    }

    /// The preview of deleting ACLs that exist.
    pub fn preview_acl_deletion(
        &mut self,
        entries: &[AccessControlEntry],
    ) -> Result<Preview, CliError> {
        let text = format!(
            "This deletes {} at once, also for running clients.",
            counted(entries.len(), "ACL")
        );
        let mut preview = listing(entries).say(Weight::Caution, text);
        if entries.iter().any(is_denial) {
            preview = preview
                .say(Weight::Loss, "Without the denial, the principal gets what other ACLs allow.");
        }
        let Some(all) = self.acls_if_open()? else { return Ok(preview) };
        let deleted = BTreeSet::from_iter(entries);
        let opened = uncovered(entries, all.iter().filter(|it| !deleted.contains(it)));
        if opened.is_empty() {
            return Ok(preview);
        }
        let text = format!(
            "If `{ALLOW_EVERYONE}` is true, deleting the last ACL opens {} to everyone, for every operation.",
            examples(opened.iter().cloned())
        );
        Ok(preview.depends_on(opened).say(Weight::Loss, text))
    }

    /// All ACLs, unless a resource without one is known to be closed. A broker discloses at most
    /// whether the setting is set.
    fn acls_if_open(&mut self) -> Result<Option<Vec<AccessControlEntry>>, CliError> {
        let broker = self.brokers()?.into_iter().find(|it| !it.is_fenced);
        let configs = broker.and_then(|it| self.broker_configs(&it, &[ALLOW_EVERYONE]).ok());
        let may_be_open = configs.is_none_or(|all| {
            let set = all.get(ALLOW_EVERYONE).filter(|it| it.source_name() != "default");
            set.is_some_and(|it| it.value.as_ref().is_none_or(|it| it.eq_ignore_ascii_case("true")))
        });
        let client = self.bootstrap()?;
        Ok(may_be_open.then(|| acls::describe(client, &AclFilter::ANY)).transpose()?)
    }

    /// The preview of deleting a SCRAM user.
    pub fn preview_user_deletion(&mut self, name: &str) -> Result<Preview, CliError> {
        let (client, principal) = (self.bootstrap()?, format!("User:{name}"));
        let user = users::describe(client, Some(name))?.pop();
        let user = user.ok_or_else(|| CliError::NotFound(format!("user {name} not found")))?;
        let filter = AclFilter { principal: Some(&principal), ..AclFilter::ANY };
        let kept = BTreeSet::from_iter(acls::describe(client, &filter).unwrap_or_default());
        let text = format!(
            "User `{name}` can no longer log in. Its connections close, and its delegation tokens are removed."
        );
        let preview = Preview::new(name).depends_on((user, &kept)).say(Weight::Loss, text);
        if kept.is_empty() {
            return Ok(preview);
        }
        let text = format!(
            "The user's {} will stay, and apply to a new user of the same name.",
            counted(kept.len(), "ACL")
        );
        Ok(preview.say(Weight::Caution, text))
    }

    /// The preview of setting quotas, and of removing those whose value is `None`.
    pub fn preview_quotas(
        &mut self,
        entity: &Entity,
        changes: &[(&str, Option<f64>)],
    ) -> Result<Preview, CliError> {
        let current = quotas::describe(self.bootstrap()?)?.remove(entity).unwrap_or_default();
        let mut preview =
            Preview::new(entity.names().into_iter().flatten().next().unwrap_or_default());
        for &(name, new) in changes {
            let shown = |value: Option<f64>| {
                let value = value.map_or_else(|| "unset".to_owned(), |it| it.to_string());
                units::readable(name, &value).unwrap_or(value)
            };
            let old = current.get(name).copied();
            let text = format!("The `{name}` of {entity} is {}", shown(old));
            preview = preview.depends_on((entity, name, old, new));
            preview = match new {
                Some(_) => {
                    preview.say(Weight::Plain, format!("{text}, and becomes {}.", shown(new)))
                }
                None => preview.say(
                    Weight::Caution,
                    format!("{text}. Without it, a default quota applies, or none."),
                ),
            };
        }
        Ok(preview)
    }
}

#[cfg(test)]
mod tests {
    use controller::acl::AclOperation;

    use super::*;

    /// `name-` is a prefix.
    fn acl(name: &str) -> AccessControlEntry {
        let pattern =
            if name.ends_with('-') { PatternType::Prefixed } else { PatternType::Literal };
        AccessControlEntry {
            resource_type: ResourceType::Topic.code(),
            resource_name: name.to_owned(),
            pattern_type: pattern.code(),
            principal: "User:a".to_owned(),
            host: WILDCARD.to_owned(),
            operation: AclOperation::Read.code(),
            permission_type: Permission::Allow.code(),
        }
    }

    #[test]
    fn a_resource_stays_closed_only_if_another_pattern_covers_all_of_it() {
        for (changed, other, is_open) in [
            ("a-b", "a-b", false),
            ("a-b", "a-", false),
            ("a-b", "*", false),
            ("a-b", "a-c", true),
            ("a-b-", "a-", false),
            ("a-", "a-b-", true),
            ("a-", "a-b", true),
            ("*", "a-", true),
            ("é-é", "é-", false),
        ] {
            assert_eq!(
                !uncovered(&[acl(changed)], [&acl(other)]).is_empty(),
                is_open,
                "{changed} beside {other}"
            );
        }
        let group = AccessControlEntry { resource_type: ResourceType::Group.code(), ..acl("*") };
        assert_eq!(uncovered(&[acl("a")], [&group]).len(), 1);
    }
}
