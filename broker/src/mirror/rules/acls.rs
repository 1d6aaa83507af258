//! Compares the source's ACLs with this cluster's.
//!
//! A resource that has moved here keeps the ACLs that it has. An operator who then denies access at
//! the source, or removes its ACLs there, must not lock the clients out of this cluster.

use std::collections::{BTreeMap, BTreeSet};

use controller::acl::{AccessControlEntry, PatternType, Permission, ResourceType, WILDCARD};
use controller::mirror::{Cause, Difference, SourceAcl, literal_acl};

use super::selection::covered;

/// Bounds the memory of a prefix or a wildcard that covers many names.
const ACLS_MAX: usize = 500_000;

/// The resources of a link.
#[derive(Default)]
pub(crate) struct Resources {
    /// Those that are being copied.
    pub(crate) topics: BTreeSet<String>,
    pub(crate) groups: BTreeSet<String>,
    /// Each of these groups follows the source only until it has its first ACLs.
    pub(crate) moved_groups: BTreeSet<String>,
}

#[derive(Default, Debug)]
pub(crate) struct Plan {
    /// The denials come first.
    pub(crate) create: Vec<SourceAcl>,
    /// The denials come last.
    pub(crate) remove: Vec<SourceAcl>,
    pub(crate) differences: Vec<Difference>,
}

fn of_resource(cause: Cause, (kind, name, ..): &SourceAcl) -> Difference {
    if *kind == ResourceType::Topic.code() { cause.of_topic(name) } else { cause.of_group(name) }
}

/// `ours` has each local ACL, and whether the link has created it.
pub(crate) fn compare<'a>(
    (resources, is_selected): (&Resources, bool),
    theirs: &[AccessControlEntry],
    ours: impl Iterator<Item = (&'a AccessControlEntry, bool)>,
) -> Plan {
    let ours = BTreeMap::from_iter(ours);
    let is_literal = |it: &AccessControlEntry| it.pattern_type == PatternType::Literal.code();
    let literal = || ours.iter().filter(|(it, _)| is_literal(it));
    let of_groups = literal().filter(|(it, _)| it.resource_type == ResourceType::Group.code());
    let with_acls = BTreeSet::from_iter(of_groups.map(|(it, _)| &it.resource_name));
    let new = resources.moved_groups.iter().filter(|it| !with_acls.contains(it));
    let groups = BTreeSet::from_iter(resources.groups.iter().chain(new).cloned());
    let names_of = |kind| match ResourceType::from_code(kind) {
        ResourceType::Topic => Some(&resources.topics),
        ResourceType::Group => Some(&groups),
        _ => None,
    };
    let (mut wanted, mut others, mut plan) =
        (BTreeSet::new(), BTreeMap::<_, usize>::new(), Plan::default());
    for entry in theirs {
        let names = names_of(entry.resource_type).into_iter();
        let mut names =
            names.flat_map(|it| covered(it, entry.pattern_type, &entry.resource_name)).peekable();
        let is_pattern = !is_literal(entry) || entry.resource_name == WILDCARD;
        let other = match ResourceType::from_code(entry.resource_type) {
            _ if ours.contains_key(entry) => None,
            ResourceType::Topic | ResourceType::Group => (is_pattern && names.peek().is_some())
                .then_some("future names under a prefix or a wildcard"),
            ResourceType::TransactionalId => Some("transactional ids"),
            ResourceType::Cluster => Some("the cluster"),
            _ => Some("users and delegation tokens"),
        };
        other.into_iter().for_each(|it| *others.entry(it).or_default() += 1);
        // An operator's own pattern does what the literal ACLs would.
        for name in names.filter(|_| is_selected || !ours.contains_key(entry)) {
            let mut acl = literal_acl(entry);
            acl.1.clone_from(name);
            wanted.insert(acl);
        }
        if wanted.len() > ACLS_MAX {
            let reason = format!("there would be more than {ACLS_MAX}");
            plan.differences.extend(is_selected.then(|| Cause::FailedAcls { reason }.of_link()));
            return plan;
        }
    }
    let mut differences = BTreeSet::new();
    for (entry, is_copied) in literal() {
        let is_own =
            names_of(entry.resource_type).is_some_and(|it| it.contains(&entry.resource_name));
        match literal_acl(entry) {
            acl if !is_own || wanted.remove(&acl) || !is_selected => {}
            acl if *is_copied => plan.remove.push(acl),
            acl => drop(differences.insert(of_resource(Cause::ExtraAcls, &acl))),
        }
    }
    let cause = if is_selected { Cause::StaleAcls } else { Cause::UnselectedAcls };
    differences.extend(wanted.iter().chain(&plan.remove).map(|it| of_resource(cause.clone(), it)));
    let others =
        others.into_iter().map(|(it, count)| Cause::OtherAcls { resources: it.to_owned(), count });
    plan.differences.extend(differences.into_iter().chain(others.map(Cause::of_link)));
    plan.create.extend(wanted.into_iter().filter(|_| is_selected));
    plan.create.sort_by_key(|it| it.5 != Permission::Deny.code());
    plan.remove.sort_by_key(|it| it.5 == Permission::Deny.code());
    plan
}

#[cfg(test)]
mod tests {
    use super::*;

    fn acl(kind: ResourceType, name: &str, principal: &str) -> AccessControlEntry {
        AccessControlEntry {
            resource_type: kind.code(),
            resource_name: name.to_owned(),
            pattern_type: PatternType::Literal.code(),
            principal: principal.to_owned(),
            host: WILDCARD.to_owned(),
            operation: 3,
            permission_type: Permission::Allow.code(),
        }
    }

    #[test]
    fn only_what_is_being_copied_follows_the_source() {
        use ResourceType::{Group, Topic, TransactionalId};
        let names = |all: &[&str]| BTreeSet::from_iter(all.iter().map(ToString::to_string));
        let (topics, groups, moved_groups) = (names(&["copy"]), names(&[]), names(&["new", "old"]));
        let theirs = [
            (Topic, "copy"),
            (Topic, "promoted"),
            (Group, "new"),
            (Group, "old"),
            (TransactionalId, "t"),
        ];
        let theirs = theirs.map(|(kind, name)| acl(kind, name, "User:now"));
        let ours = [(Topic, "copy"), (Topic, "promoted"), (Group, "old")];
        let ours = ours.map(|(kind, name)| acl(kind, name, "User:before"));
        let resources = Resources { topics, groups, moved_groups };
        let plan = compare((&resources, true), &theirs, ours.iter().map(|it| (it, true)));
        assert_eq!(plan.create, [literal_acl(&theirs[0]), literal_acl(&theirs[2])]);
        assert_eq!(plan.remove, [literal_acl(&ours[0])]);
        assert!(Difference::lines(&plan.differences).concat().contains("transactional ids"));
        let plan = compare((&resources, false), &theirs, ours.iter().map(|it| (it, true)));
        assert!(plan.create.is_empty() && plan.remove.is_empty());
        assert!(plan.differences.contains(&Cause::UnselectedAcls.of_topic("copy")));
    }
}
