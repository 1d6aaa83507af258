//! The ACLs of an image, indexed by resource pattern and by principal.
//!
//! A decision costs a few tree lookups. The trees are persistent, so a change copies
//! one path and the rules of one pattern.

use std::collections::BTreeMap;
use std::sync::Arc;

use imbl::OrdMap;
use protocol_compat::ids::Uuid;

use super::host::HostPattern;
use super::{
    AccessControlEntry, AclFilter, AclOperation, Decision, PatternType, Permission, Requester,
    ResourceType, WILDCARD, WILDCARD_PRINCIPAL,
};

/// An entry with its host parsed.
struct Rule {
    id: Uuid,
    host: HostPattern,
    entry: Arc<AccessControlEntry>,
}

impl Rule {
    fn allows(&self) -> bool {
        self.entry.permission_type == Permission::Allow.code()
    }

    fn is_literal(&self) -> bool {
        is_literal(&self.entry)
    }

    fn names(&self, operation: AclOperation) -> bool {
        [operation.code(), AclOperation::All.code()].contains(&self.entry.operation)
    }

    fn covers(&self, operation: AclOperation) -> bool {
        self.names(operation)
            || (self.allows() && AclOperation::from_code(self.entry.operation).implies(operation))
    }

    fn key(&self) -> (&str, Uuid) {
        (&self.entry.principal, self.id)
    }
}

fn is_literal(entry: &AccessControlEntry) -> bool {
    entry.pattern_type == PatternType::Literal.code()
}

/// The rules of one pattern, sorted by [`Rule::key`]. Never empty.
type Rules = Arc<Vec<Arc<Rule>>>;
type Patterns = OrdMap<Arc<[u8]>, Rules>;

fn of_principal<'a>(rules: &'a [Arc<Rule>], principal: &str) -> &'a [Arc<Rule>] {
    let rest = &rules[rules.partition_point(|rule| rule.entry.principal.as_str() < principal)..];
    &rest[..rest.partition_point(|rule| rule.entry.principal == principal)]
}

/// The rules of the patterns that are prefixes of `name`, longest first.
fn prefixes<'a>(patterns: &'a Patterns, name: &[u8]) -> impl Iterator<Item = &'a Rules> {
    let mut probe = Some(name);
    std::iter::from_fn(move || {
        // No prefix of the probe sorts between it and its predecessor, so the search may continue
        // from the bytes that the two share.
        loop {
            let name = probe?;
            let (pattern, rules) = patterns.get_prev(name)?;
            let shared = pattern.iter().zip(name).take_while(|(a, b)| a == b).count();
            if shared == pattern.len() {
                probe = shared.checked_sub(1).map(|shorter| &name[..shorter]);
                return Some(rules);
            }
            probe = Some(&name[..shared]);
        }
    })
}

/// The rules of one resource type.
#[derive(Clone, Default)]
struct TypeIndex {
    literal: Patterns,
    prefixed: Patterns,
    by_principal: OrdMap<Arc<str>, OrdMap<Uuid, Arc<Rule>>>,
}

impl TypeIndex {
    /// The rules of the patterns that match a resource name, most specific first.
    fn applying_to<'a>(&'a self, name: &[u8]) -> impl Iterator<Item = &'a Rules> {
        (self.literal.get(name).into_iter())
            .chain(prefixes(&self.prefixed, name))
            .chain(self.literal.get(WILDCARD.as_bytes()))
    }

    fn patterns_mut(&mut self, entry: &AccessControlEntry) -> &mut Patterns {
        if is_literal(entry) { &mut self.literal } else { &mut self.prefixed }
    }
}

/// The rules of every resource type.
#[derive(Clone, Default)]
pub(crate) struct AclIndex(Arc<[TypeIndex; ResourceType::ALL.len()]>);

impl AclIndex {
    fn of(&self, resource_type: ResourceType) -> &TypeIndex {
        &self.0[resource_type as usize]
    }

    fn of_mut(&mut self, entry: &AccessControlEntry) -> &mut TypeIndex {
        &mut Arc::make_mut(&mut self.0)[ResourceType::from_code(entry.resource_type) as usize]
    }

    pub(crate) fn insert(&mut self, id: Uuid, entry: &Arc<AccessControlEntry>) {
        let host = HostPattern::parse(&entry.host);
        let rule = Arc::new(Rule { id, host, entry: Arc::clone(entry) });
        let index = self.of_mut(entry);
        let owned = index.by_principal.entry(entry.principal.as_str().into()).or_default();
        owned.insert(id, Arc::clone(&rule));
        let name = entry.resource_name.as_bytes().into();
        let rules = Arc::make_mut(index.patterns_mut(entry).entry(name).or_default());
        rules.insert(rules.partition_point(|other| other.key() < rule.key()), rule);
    }

    pub(crate) fn remove(&mut self, id: Uuid, entry: &AccessControlEntry) {
        let index = self.of_mut(entry);
        let principal = entry.principal.as_str();
        if let Some(owned) = index.by_principal.get_mut(principal) {
            owned.remove(&id);
            if owned.is_empty() {
                index.by_principal.remove(principal);
            }
        }
        let (patterns, name) = (index.patterns_mut(entry), entry.resource_name.as_bytes());
        let Some(rules) = patterns.get_mut(name).map(Arc::make_mut) else { return };
        if let Ok(position) = rules.binary_search_by(|rule| rule.key().cmp(&(principal, id))) {
            rules.remove(position);
        }
        if rules.is_empty() {
            patterns.remove(name);
        }
    }

    pub(crate) fn contains(&self, entry: &AccessControlEntry) -> bool {
        let index = self.of(ResourceType::from_code(entry.resource_type));
        let patterns = if is_literal(entry) { &index.literal } else { &index.prefixed };
        patterns.get(entry.resource_name.as_bytes()).is_some_and(|rules| {
            of_principal(rules, &entry.principal).iter().any(|rule| *rule.entry == *entry)
        })
    }

    /// The entries that a filter may select, or `None` if it names neither a resource nor a
    /// principal.
    pub(crate) fn candidates(
        &self,
        filter: &AclFilter<'_>,
    ) -> Option<BTreeMap<Uuid, &AccessControlEntry>> {
        let mut found = Vec::new();
        for index in self.0.iter() {
            let Some(name) = filter.resource_name.map(str::as_bytes) else {
                let owned = index.by_principal.get(filter.principal?);
                found.extend(owned.into_iter().flat_map(OrdMap::values));
                continue;
            };
            for rules in index.applying_to(name) {
                found.extend(filter.principal.map_or(&rules[..], |it| of_principal(rules, it)));
            }
        }
        Some(found.into_iter().map(|rule| (rule.id, &*rule.entry)).collect())
    }

    pub(crate) fn decide(
        &self,
        requester: Requester<'_>,
        operation: AclOperation,
        resource_type: ResourceType,
        name: &str,
    ) -> Decision<'_> {
        let (mut allowed, mut otherwise) = (None, Decision::NoAcls);
        for rules in self.of(resource_type).applying_to(name.as_bytes()) {
            otherwise = Decision::NoMatch;
            let own = of_principal(rules, requester.principal);
            for rule in own.iter().chain(of_principal(rules, WILDCARD_PRINCIPAL)) {
                if !rule.covers(operation) || !rule.host.matches(requester.host) {
                    continue;
                }
                if !rule.allows() {
                    return Decision::Denied(&rule.entry);
                }
                allowed = allowed.or(Some(rule));
            }
        }
        allowed.map_or(otherwise, |rule| Decision::Allowed(&rule.entry))
    }

    pub(crate) fn decide_by_resource_type(
        &self,
        requester: Requester<'_>,
        operation: AclOperation,
        resource_type: ResourceType,
        allow_if_no_acls: bool,
    ) -> Decision<'_> {
        // Kafka tries this name first. That is the only step in which implied operations and
        // `allow.everyone.if.no.acl.found` count.
        let probe = self.decide(requester, operation, resource_type, "hardcode");
        if probe.is_allowed(allow_if_no_acls) {
            return probe;
        }
        let by_principal = &self.of(resource_type).by_principal;
        let applicable = || {
            [requester.principal, WILDCARD_PRINCIPAL]
                .into_iter()
                .filter_map(|principal| by_principal.get(principal))
                .flat_map(OrdMap::values)
                .filter(|rule| rule.names(operation) && rule.host.matches(requester.host))
        };
        let denials: BTreeMap<(bool, &str), &AccessControlEntry> = applicable()
            .filter(|rule| !rule.allows())
            .map(|rule| ((rule.is_literal(), rule.entry.resource_name.as_str()), &*rule.entry))
            .collect();
        if let Some(denial) = denials.get(&(true, WILDCARD)) {
            return Decision::Denied(denial);
        }
        let mut decision = Decision::NoMatch;
        for rule in applicable().filter(|rule| rule.allows()) {
            let name = rule.entry.resource_name.as_str();
            if rule.is_literal() && name == WILDCARD {
                return Decision::Allowed(&rule.entry);
            }
            let prefixes = (1..=name.len()).filter_map(|end| Some((false, name.get(..end)?)));
            let mut covering =
                rule.is_literal().then_some((true, name)).into_iter().chain(prefixes);
            match covering.find_map(|pattern| denials.get(&pattern).copied()) {
                Some(denial) => decision = Decision::Denied(denial),
                None => return Decision::Allowed(&rule.entry),
            }
        }
        decision
    }
}
