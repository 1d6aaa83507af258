//! The topics, groups and ACLs of the source that a link copies.

use std::collections::BTreeSet;

use controller::acl::{PatternType, WILDCARD};
use protocol_compat::system_topics::{self, SCHEMAS};

use crate::mirror::halt::Failure;

/// Longer ids would bloat the metadata, which has an entry for each copied group.
const GROUP_BYTES_MAX: usize = 1_000;

type Matcher = Box<dyn Fn(&str) -> bool>;

pub(crate) struct Selection {
    topics: Matcher,
    groups: Option<Matcher>,
    has_schemas: bool,
}

impl Selection {
    pub(crate) fn new(topics: &str, groups: &str, has_schemas: bool) -> Result<Self, Failure> {
        let compile = |pattern: &str| match kelda_pattern::compile_whole(pattern) {
            Ok(regex) => {
                Ok(Box::new(move |name: &str| regex.is_match(name).unwrap_or(false)) as Matcher)
            }
            Err(error) => Err(Failure::Pattern(pattern.to_owned(), error.to_string())),
        };
        let groups = (!groups.is_empty()).then(|| compile(groups)).transpose()?;
        Ok(Self { topics: compile(topics)?, groups, has_schemas })
    }

    /// Brokers of all kinds keep their own state in topics whose names start with two underscores.
    pub(crate) fn has_topic(&self, name: &str) -> bool {
        match system_topics::rules(name) {
            rules if *rules == SCHEMAS => self.has_schemas,
            _ => !name.starts_with("__") && (self.topics)(name),
        }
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
            assert_eq!(names.map(|name| selection.has_topic(name)), expected);
            assert!(!selection.has_group(""));
        }
        assert!(!Selection::new("order", "", false).expect("valid").has_topic("orders"));
        assert!(Selection::new("*", "", false).is_err());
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
