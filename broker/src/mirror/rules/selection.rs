//! The topics, groups and ACLs of the source that a link copies.

use std::cell::Cell;
use std::collections::BTreeSet;

use controller::acl::{PatternType, WILDCARD};
use controller::mirror::DEFAULT_TOPICS;
use protocol_compat::system_topics::{self, SCHEMAS};

use crate::mirror::halt::Failure;

/// Longer ids would bloat the metadata, which has an entry for each copied group.
const GROUP_BYTES_MAX: usize = 1_000;

type Matcher = Box<dyn Fn(&str) -> bool>;

pub(crate) struct Selection {
    topics: Matcher,
    groups: Option<Matcher>,
    has_schemas: Cell<bool>,
    is_default: bool,
    /// The groups that the pattern spells out, and whether it selects no others.
    named_groups: (BTreeSet<String>, bool),
}

/// The id that one alternative of a pattern spells out. A dot usually means itself.
fn literal(alternative: &str) -> Option<String> {
    let id = alternative.replace(r"\.", ".").replace(r"\$", "\0");
    let is_plain = |it: char| it.is_alphanumeric() || "-_.:/@=\0".contains(it);
    (!id.is_empty() && id.chars().all(is_plain)).then(|| id.replace('\0', "$"))
}

impl Selection {
    pub(crate) fn new(topics: &str, groups: &str, has_schemas: bool) -> Result<Self, Failure> {
        let compile = |pattern: &str| match kelda_pattern::compile_whole(pattern) {
            Ok(regex) => {
                Ok(Box::new(move |name: &str| regex.is_match(name).unwrap_or(false)) as Matcher)
            }
            Err(error) => Err(Failure::Pattern(pattern.to_owned(), error)),
        };
        let named = Vec::from_iter(groups.split('|').map(literal));
        let is_exhaustive = named.iter().all(Option::is_some);
        let named_groups = (named.into_iter().flatten().collect(), is_exhaustive);
        let is_default = topics == DEFAULT_TOPICS;
        let groups = (!groups.is_empty()).then(|| compile(groups)).transpose()?;
        let has_schemas = has_schemas.into();
        Ok(Self { topics: compile(topics)?, groups, has_schemas, is_default, named_groups })
    }

    /// The link's file, which may name a registry instead, changes apart from its settings.
    pub(crate) fn select_schemas(&self, has_schemas: bool) {
        self.has_schemas.set(has_schemas);
    }

    /// Brokers of all kinds keep their own state in topics whose names start with two underscores.
    pub(crate) fn has_topic(&self, name: &str, is_internal: bool) -> bool {
        match system_topics::rules(name) {
            rules if *rules == SCHEMAS => self.has_schemas.get(),
            _ if name.starts_with("__") || is_internal && self.is_default => false,
            _ => (self.topics)(name),
        }
    }

    /// Whether only the default leaves a topic out, as one of the source's vendor.
    pub(crate) fn omits_vendor_topic(&self, name: &str, is_internal: bool) -> bool {
        let is_ordinary = !name.starts_with("__") && name != SCHEMAS.name;
        self.is_default && is_ordinary && !self.has_topic(name, is_internal)
    }

    /// The groups to ask for even if the source does not list them.
    pub(crate) fn named_groups(&self) -> impl Iterator<Item = &String> {
        self.named_groups.0.iter().filter(|it| self.has_group(it))
    }

    pub(crate) fn names_all_groups(&self) -> bool {
        self.named_groups.1
    }

    pub(crate) fn has_groups(&self) -> bool {
        self.groups.is_some()
    }

    pub(crate) fn has_group(&self, id: &str) -> bool {
        id.len() <= GROUP_BYTES_MAX && self.groups.as_ref().is_some_and(|matches| matches(id))
    }
}

/// The copied resources to which an ACL of the source applies. Each gets a literal ACL, so that a
/// prefix or a wildcard grants nothing on this cluster's other resources.
pub(crate) fn covered<'a>(
    names: &'a BTreeSet<String>,
    pattern_type: i8,
    pattern: &'a str,
) -> impl Iterator<Item = &'a String> {
    let is_prefix = pattern_type == PatternType::Prefixed.code();
    let is_wildcard = !is_prefix && pattern == WILDCARD;
    let from = if is_wildcard { String::new() } else { pattern.to_owned() };
    let applies = move |name: &&String| {
        is_wildcard || *name == pattern || is_prefix && name.starts_with(pattern)
    };
    names.range(from..).take_while(applies)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_pattern_selects_a_system_topic() {
        let names = ["orders", "__consumer_offsets", "__amazon_msk_canary", SCHEMAS.name];
        for (has_schemas, expected) in
            [(false, [true, false, false, false]), (true, [true, false, false, true])]
        {
            let selection = Selection::new(".*", "", has_schemas).expect("valid");
            assert_eq!(names.map(|name| selection.has_topic(name, false)), expected);
            assert!(!selection.has_group(""));
        }
        assert!(!Selection::new("order", "", false).expect("valid").has_topic("orders", false));
        assert!(Selection::new("*", "", false).is_err());
    }

    #[test]
    fn only_the_default_leaves_out_a_vendors_topics() {
        let [default, all] =
            [DEFAULT_TOPICS, ".*"].map(|it| Selection::new(it, "", false).expect("valid"));
        for topic in [("_confluent-metrics", false), ("_redpanda.audit_log", false), ("own", true)]
        {
            assert!(
                default.omits_vendor_topic(topic.0, topic.1) && all.has_topic(topic.0, topic.1)
            );
        }
        assert!(default.has_topic("_orders", false) && default.has_topic("confluent-x", false));
    }

    #[test]
    fn the_groups_that_a_pattern_spells_out_are_known() {
        for (pattern, expected, are_all) in [
            (r"a.b|c\.d|\$Default", "$Default a.b c.d", true),
            ("a|b.*", "a", false),
            ("x(a|b|c)", "", false),
        ] {
            let selection = Selection::new("", pattern, false).expect("valid");
            assert_eq!(Vec::from_iter(selection.named_groups().cloned()).join(" "), expected);
            assert_eq!(selection.names_all_groups(), are_all);
        }
    }

    #[test]
    fn an_acl_covers_only_copied_names() {
        let names = BTreeSet::from(["a", "ab", "b"].map(str::to_owned));
        let (literal, prefixed) = (PatternType::Literal.code(), PatternType::Prefixed.code());
        for (kind, pattern, count) in [
            (literal, "a", 1),
            (prefixed, "a", 2),
            (literal, "*", 3),
            (prefixed, "*", 0),
            (literal, "c", 0),
        ] {
            assert_eq!(covered(&names, kind, pattern).count(), count, "{pattern}");
        }
    }
}
