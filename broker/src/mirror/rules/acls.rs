//! Compares the source's ACLs with this cluster's. A copy never grants more than its source.
//!
//! A resource that has moved here keeps the ACLs that it has. An operator who then denies access at
//! the source, or removes its ACLs there, must not lock the clients out of this cluster.

use std::collections::{BTreeMap, BTreeSet};

use controller::acl::{
    AccessControlEntry as Entry, AclOperation, Excess, PatternType, Permission, ResourceType,
    TopicAccess, WILDCARD, WILDCARD_PRINCIPAL, can_match_host,
};
use controller::image::AclImage;
use controller::mirror::{Cause, Difference, SourceAcl, literal_acl};
use storage::mutation::Safeguard;

use super::bounds::{Allowance, ENTRY_BYTES};
use super::selection::covered;

/// Bounds the work for a prefix or a wildcard that covers many names.
const ACLS_MAX: usize = 500_000;
const PRINCIPAL_BYTES_MAX: usize = 2_000;
/// No client has this principal. Any ACL ends the effect of `allow.everyone.if.no.acl.found`.
const NOBODY: &str = "Mirror:nobody";

/// The resources of a link.
#[derive(Default)]
pub(crate) struct Resources {
    /// Those that are being copied.
    pub(crate) topics: BTreeSet<String>,
    pub(crate) groups: BTreeSet<String>,
    /// Those of the topics whose records wait for their ACLs.
    pub(crate) new_topics: BTreeSet<String>,
    /// Those of the groups whose offsets do.
    pub(crate) new_groups: BTreeSet<String>,
    /// The source has these groups too, but they consume here.
    pub(crate) local_groups: BTreeSet<String>,
}

pub(crate) struct Policy {
    /// The link copies ACLs.
    pub(crate) is_selected: bool,
    /// This cluster has `allow.everyone.if.no.acl.found`.
    pub(crate) is_open: bool,
    pub(crate) guard: Option<Guard>,
    pub(crate) allowance: Allowance,
}

/// With this, the ACLs of this cluster must not let a client read more than the source does.
pub(crate) struct Guard {
    pub(crate) super_users: Vec<String>,
    /// The source also grants access by other means than ACLs.
    pub(crate) hides_grants: bool,
}

#[derive(Default, Debug)]
pub(crate) struct Plan {
    /// The denials come first.
    pub(crate) create: Vec<SourceAcl>,
    /// The denials come last.
    pub(crate) remove: Vec<SourceAcl>,
    pub(crate) differences: Vec<Difference>,
    /// Too many ACLs have kept the comparison from its end.
    pub(crate) is_incomplete: bool,
}

/// The ACLs that apply to one topic or group.
#[derive(Default)]
struct Applying<'a> {
    theirs: Vec<&'a Entry>,
    /// The literal ACLs that the link has created.
    copied: Vec<&'a Entry>,
    /// The other ACLs of this cluster, with its patterns.
    own: Vec<&'a Entry>,
}

fn is_literal(entry: &Entry) -> bool {
    entry.pattern_type == PatternType::Literal.code() && entry.resource_name != WILDCARD
}

fn is_allow(entry: &Entry) -> bool {
    entry.permission_type == Permission::Allow.code()
}

fn has_known_pattern(entry: &Entry) -> bool {
    matches!(
        PatternType::from_code(entry.pattern_type),
        PatternType::Literal | PatternType::Prefixed
    )
}

/// Whether this cluster would decide by the ACL as the source does.
fn is_expressible(entry: &Entry) -> bool {
    entry.principal.starts_with("User:")
        && entry.principal.len() <= PRINCIPAL_BYTES_MAX
        && has_known_pattern(entry)
        && AclOperation::from_code(entry.operation) > AclOperation::Any
        && Permission::from_code(entry.permission_type) > Permission::Any
        && can_match_host(&entry.host)
}

/// One bit for each operation that an ACL may decide.
fn operations(entry: &Entry) -> u32 {
    let own = AclOperation::from_code(entry.operation);
    let decides = |it: &&AclOperation| {
        own <= AclOperation::All || own == **it || is_allow(entry) && own.implies(**it)
    };
    AclOperation::ALL.iter().filter(decides).map(|it| 1 << it.code()).sum()
}

fn principal_of(entry: &Entry) -> String {
    entry.principal.chars().take(100).collect()
}

/// The operations that DENYs without an effect here forbid at the source.
#[derive(Default)]
struct Denied<'a> {
    by_user: BTreeMap<&'a str, u32>,
    /// To a role, a group or all users.
    to_anybody: u32,
    to_somebody: u32,
}

impl<'a> Denied<'a> {
    fn add(&mut self, entry: &'a Entry) {
        let (principal, operations) = (entry.principal.as_str(), operations(entry));
        self.to_somebody |= operations;
        match principal.starts_with("User:") && principal != WILDCARD_PRINCIPAL {
            true => *self.by_user.entry(principal).or_default() |= operations,
            false => self.to_anybody |= operations,
        }
    }

    fn limits(&self, entry: &Entry) -> bool {
        let denied = match entry.principal.as_str() {
            WILDCARD_PRINCIPAL => self.to_somebody,
            user => self.to_anybody | self.by_user.get(user).unwrap_or(&0),
        };
        is_allow(entry) && denied & operations(entry) != 0
    }
}

impl Applying<'_> {
    /// The source's ACLs that the resource may have, and what is left out.
    fn granted(&self) -> (Vec<&Entry>, Vec<Cause>) {
        let (mut wanted, others): (Vec<&Entry>, Vec<_>) =
            self.theirs.iter().partition(|it| is_expressible(it));
        let (grants, denials): (Vec<&Entry>, Vec<_>) = others.iter().partition(|it| is_allow(it));
        let mut denied = Denied::default();
        denials.iter().for_each(|it| denied.add(it));
        let is_held = |it: &mut &Entry| denied.limits(it) && !Safeguard::HeldAllows.is_disabled();
        let held = Vec::from_iter(wanted.extract_if(.., is_held));
        // An operator decides on a user with an ACL here, and on all users with any ALLOW.
        let is_unlimited = self.own.iter().any(|it| denied.limits(it));
        let decided = BTreeSet::from_iter(self.own.iter().map(|it| it.principal.as_str()));
        let undecided = held.iter().find(|it| match it.principal.as_str() {
            WILDCARD_PRINCIPAL => !is_unlimited,
            user => !decided.contains(user),
        });
        let denial =
            denials.first().map(|it| principal_of(it)).and_then(|principal| match undecided {
                Some(it) => Some(Cause::HeldAcls { principal, user: principal_of(it) }),
                None => is_unlimited.then_some(Cause::IneffectiveDenial { principal }),
            });
        let grant = grants.iter().find(|it| it.principal != NOBODY);
        let grant = grant.map(|it| Cause::IneffectiveGrant { principal: principal_of(it) });
        (wanted, denial.into_iter().chain(grant).collect())
    }

    /// Adds the changes of one resource to the plan, and returns how it differs.
    fn follow(
        &self,
        (kind, name): (i8, &str),
        (is_open, may_close): (bool, bool),
        plan: &mut Plan,
    ) -> Vec<Cause> {
        let named = |entry: &Entry| {
            let (.., principal, host, operation, permission) = literal_acl(entry);
            (kind, name.to_owned(), principal, host, operation, permission)
        };
        let (granted, mut causes) = self.granted();
        let mut wanted = BTreeSet::from_iter(granted.into_iter().map(named));
        if is_open && wanted.is_empty() && self.own.is_empty() {
            // Clients may rely on a copy that was open before the link had any ACL for it.
            if may_close || !self.theirs.is_empty() || !self.copied.is_empty() {
                let (operation, permission) =
                    (AclOperation::Describe.code(), Permission::Allow.code());
                wanted.insert((
                    kind,
                    name.to_owned(),
                    NOBODY.to_owned(),
                    WILDCARD.to_owned(),
                    operation,
                    permission,
                ));
                causes.push(Cause::ClosedHere);
            } else if kind == ResourceType::Topic.code() {
                causes.push(Cause::OpenHere);
            }
        }
        if self
            .own
            .iter()
            .any(|it| (is_literal(it) || is_allow(it)) && !wanted.contains(&named(it)))
        {
            causes.push(Cause::ExtraAcls);
        }
        let sizes = (plan.create.len(), plan.remove.len());
        plan.remove.extend(self.copied.iter().map(|it| named(it)).filter(|it| !wanted.remove(it)));
        for own in self.own.iter().filter(|it| is_literal(it)) {
            wanted.remove(&named(own));
        }
        plan.create.extend(wanted);
        causes
            .extend((sizes != (plan.create.len(), plan.remove.len())).then_some(Cause::StaleAcls));
        causes
    }

    /// A reader whom only the copy admits. `of_cluster` has the local ACLs that identify the nodes.
    fn excess(&self, name: &str, guard: &Guard, of_cluster: &[&Entry]) -> Option<Excess> {
        // Only an operator knows the users who have a role.
        let has_roles = guard.hides_grants
            || self.theirs.iter().any(|it| {
                is_allow(it) && !it.principal.starts_with("User:") && it.principal != NOBODY
            });
        let is_member = |it: &&Entry| {
            has_roles && is_literal(it) && is_allow(it) && it.principal != WILDCARD_PRINCIPAL
        };
        let theirs = self.theirs.iter().copied().filter(|it| is_expressible(it));
        let theirs = theirs.chain(self.own.iter().copied().filter(is_member));
        let ours = self.granted().0.into_iter().chain(self.own.iter().chain(of_cluster).copied());
        let images = [AclImage::from_iter(ours.cloned()), AclImage::from_iter(theirs.cloned())];
        let [copy, source] =
            images.each_ref().map(|acls| TopicAccess { name, acls, is_open: false });
        let is_super_user = |user: &str| guard.super_users.iter().any(|it| it == user);
        copy.excess_over(source, &[AclOperation::Read], is_super_user)
    }

    /// Whether the source has an ACL that this cluster has neither as it is nor as a literal one.
    fn lacks_any(&self) -> bool {
        fn rule(it: &Entry) -> (&str, &str, i8, i8) {
            (&it.principal, &it.host, it.operation, it.permission_type)
        }
        let ours = BTreeSet::from_iter(self.own.iter().chain(&self.copied).map(|it| rule(it)));
        self.theirs.iter().any(|it| !ours.contains(&rule(it)))
    }
}

impl Resources {
    /// The topics and groups to which an ACL may apply.
    fn under<'a>(&'a self, entry: &'a Entry) -> impl Iterator<Item = (i8, &'a str)> {
        let sets = match ResourceType::from_code(entry.resource_type) {
            ResourceType::Topic => [Some(&self.topics), None],
            ResourceType::Group => [Some(&self.groups), Some(&self.local_groups)],
            _ => [None, None],
        };
        let (kind, pattern) = match has_known_pattern(entry) {
            true => (entry.pattern_type, entry.resource_name.as_str()),
            false => (PatternType::Literal.code(), WILDCARD),
        };
        let names = sets.into_iter().flatten().flat_map(move |it| covered(it, kind, pattern));
        names.map(|name| (entry.resource_type, name.as_str()))
    }

    /// The notes on the source's ACLs that are for none of these resources, or also for others.
    fn others(&self, theirs: &[Entry], ours: &BTreeMap<&Entry, bool>) -> Vec<Difference> {
        let mut counts = BTreeMap::<_, usize>::new();
        for entry in theirs.iter().filter(|it| !ours.contains_key(it)) {
            let kind = match ResourceType::from_code(entry.resource_type) {
                ResourceType::Topic | ResourceType::Group
                    if is_literal(entry) || self.under(entry).next().is_none() =>
                {
                    continue;
                }
                ResourceType::Topic | ResourceType::Group => {
                    "future names under a prefix or a wildcard"
                }
                ResourceType::TransactionalId => "transactional ids",
                ResourceType::Cluster => "the cluster",
                _ => "users and delegation tokens",
            };
            *counts.entry(kind).or_default() += 1;
        }
        let note = |(kind, count): (&str, _)| {
            Cause::OtherAcls { resources: kind.to_owned(), count }.of_link()
        };
        counts.into_iter().map(note).collect()
    }
}

/// `ours` has each local ACL, and whether the link has created it.
pub(crate) fn compare<'a>(
    (resources, policy): (&'a Resources, &Policy),
    theirs: &'a [Entry],
    ours: impl Iterator<Item = (&'a Entry, bool)>,
) -> Plan {
    let (ours, mut plan, mut count) = (BTreeMap::from_iter(ours), Plan::default(), 0);
    let topics = resources.topics.iter().map(|it| (ResourceType::Topic.code(), it.as_str()));
    let groups = resources.new_groups.iter().map(|it| (ResourceType::Group.code(), it.as_str()));
    let mut all = BTreeMap::from_iter(topics.chain(groups).map(|it| (it, Applying::default())));
    for (entry, resource) in
        theirs.iter().flat_map(|entry| resources.under(entry).map(move |it| (entry, it)))
    {
        count += 1;
        let bytes = ENTRY_BYTES + resource.1.len() + entry.principal.len() + entry.host.len();
        let reason = match policy.allowance.take(bytes, "ACLs") {
            Err(failure) => failure.to_string(),
            Ok(()) if count > ACLS_MAX => format!("there would be more than {ACLS_MAX}"),
            Ok(()) => {
                all.entry(resource).or_default().theirs.push(entry);
                continue;
            }
        };
        plan.differences.extend(policy.is_selected.then(|| Cause::FailedAcls { reason }.of_link()));
        return Plan { is_incomplete: true, ..plan };
    }
    for (entry, is_copied) in &ours {
        // An earlier release has taken a group with the name of the wildcard for an ordinary one.
        if *is_copied && entry.resource_name == WILDCARD {
            plan.remove.extend(policy.is_selected.then(|| literal_acl(entry)));
            continue;
        }
        for resource in resources.under(entry) {
            let applying = all.entry(resource).or_default();
            if *is_copied { &mut applying.copied } else { &mut applying.own }.push(entry);
        }
    }
    let is_of_cluster = |it: &&Entry| it.resource_type == ResourceType::Cluster.code();
    let of_cluster = Vec::from_iter(ours.keys().copied().filter(is_of_cluster));
    for ((kind, name), it) in all {
        let is_topic = kind == ResourceType::Topic.code();
        let causes = if !is_topic && resources.local_groups.contains(name) {
            Vec::from_iter(
                (it.copied.is_empty() && it.lacks_any()).then_some(Cause::LocalGroupAcls),
            )
        } else if !policy.is_selected {
            let is_open = policy.is_open && is_topic && it.own.is_empty() && it.copied.is_empty();
            let causes =
                [Cause::UnselectedAcls].into_iter().chain(is_open.then_some(Cause::OpenHere));
            Vec::from_iter(causes.filter(|_| it.lacks_any()))
        } else if name == WILDCARD || name.is_empty() {
            Vec::from_iter(it.lacks_any().then_some(Cause::WildcardName))
        } else {
            let new = if is_topic { &resources.new_topics } else { &resources.new_groups };
            let guard = policy.guard.as_ref().filter(|_| is_topic);
            let may_close = new.contains(name) || guard.is_some();
            let mut causes = it.follow((kind, name), (policy.is_open, may_close), &mut plan);
            let excess = guard
                .filter(|_| causes.contains(&Cause::ExtraAcls))
                .and_then(|guard| it.excess(name, guard, &of_cluster));
            causes.extend(excess.map(|it| Cause::WiderAcls { grant: it.to_string() }));
            causes
        };
        let name =
            |cause: Cause| if is_topic { cause.of_topic(name) } else { cause.of_group(name) };
        plan.differences.extend(causes.into_iter().map(name));
    }
    plan.differences.extend(resources.others(theirs, &ours));
    plan.create.sort_by_key(|it| it.5 != Permission::Deny.code());
    plan.remove.sort_by_key(|it| it.5 == Permission::Deny.code());
    plan
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `TYPE NAME PERMISSION OPERATION PRINCIPAL [HOST]`
    fn acl(text: &str) -> Entry {
        let words = Vec::from_iter(text.split(' '));
        Entry {
            resource_type: ResourceType::from_name(words[0]).expect("a type").code(),
            resource_name: words[1].to_owned(),
            pattern_type: PatternType::Literal.code(),
            permission_type: Permission::from_name(words[2]).expect("a permission").code(),
            operation: AclOperation::from_name(words[3]).expect("an operation").code(),
            principal: words[4].to_owned(),
            host: words.get(5).unwrap_or(&WILDCARD).to_string(),
        }
    }

    fn plan(theirs: &[&str], copied: &[&str], (is_selected, is_open): (bool, bool)) -> Plan {
        let names = |all: &[&str]| BTreeSet::from_iter(all.iter().map(ToString::to_string));
        let resources = Resources {
            topics: names(&["copy"]),
            groups: names(&["held", "*", ""]),
            new_topics: names(&["copy"]),
            new_groups: names(&[]),
            local_groups: names(&["local"]),
        };
        let [theirs, copied] =
            [theirs, copied].map(|all| Vec::from_iter(all.iter().map(|it| acl(it))));
        let policy = Policy { is_selected, is_open, guard: None, allowance: Allowance::new(1_000) };
        compare((&resources, &policy), &theirs, copied.iter().map(|it| (it, true)))
    }

    fn literal(all: &[&str]) -> Vec<SourceAcl> {
        all.iter().map(|it| literal_acl(&acl(it))).collect()
    }

    #[test]
    fn only_what_is_being_copied_follows_the_source() {
        let theirs = [
            "topic * allow read User:now",
            "group * allow read User:now",
            "transactional-id t allow write User:now",
        ];
        let ours = [
            "group * allow read User:now",
            "topic copy allow read User:old",
            "topic promoted allow read User:old",
        ];
        let selected = plan(&theirs, &ours, (true, false));
        assert_eq!(
            selected.create,
            literal(&["topic copy allow read User:now", "group held allow read User:now"])
        );
        assert_eq!(selected.remove, literal(&ours[..2]));
        for difference in
            [Cause::LocalGroupAcls.of_group("local"), Cause::WildcardName.of_group("*")]
        {
            assert!(selected.differences.contains(&difference));
        }
        assert!(Difference::lines(&selected.differences).concat().contains("transactional ids"));
        let unselected = plan(&theirs, &ours, (false, false));
        assert!(unselected.create.is_empty() && unselected.remove.is_empty());
        assert!(unselected.differences.contains(&Cause::UnselectedAcls.of_topic("copy")));
    }

    #[test]
    fn a_denial_without_effect_holds_back_what_it_limits() {
        for (denial, grant, is_held) in [
            ("deny read Role:interns", "read User:*", true),
            ("deny read Role:interns", "all User:ann", true),
            ("deny read Role:interns", "write User:ann", false),
            ("deny describe Group:x", "write User:ann", true),
            ("deny unknown User:ann", "write User:ann", true),
            ("unknown read User:ann", "read User:*", true),
            ("deny all User:ann localhost", "read User:ann", true),
            ("deny all User:ann localhost", "read User:bob", false),
        ] {
            let theirs = [format!("topic * {denial}"), format!("topic copy allow {grant}")];
            let plan = plan(&[&theirs[0], &theirs[1]], &[], (true, false));
            let is_named =
                plan.differences.iter().any(|it| matches!(it.cause, Cause::HeldAcls { .. }));
            assert_eq!((plan.create.is_empty(), is_named), (is_held, is_held), "{theirs:?}");
        }
    }

    #[test]
    fn a_copy_without_acls_is_closed_until_it_has_one() {
        let closing = ["topic copy allow describe Mirror:nobody"];
        assert_eq!(plan(&[], &[], (true, true)).create, literal(&closing));
        assert!(plan(&[], &closing, (true, true)).remove.is_empty());
        assert_eq!(
            plan(&["topic copy allow read User:a"], &closing, (true, true)).remove,
            literal(&closing)
        );
        assert!(plan(&["topic copy allow read User:a"; 10], &[], (true, false)).is_incomplete);
    }
}
