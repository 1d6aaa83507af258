//! The reasons for a rejection.

use std::rc::Rc;

use crate::INCOMPATIBILITIES_MAX;
use crate::json_schema::text::excerpt;

/// A longer path loses its beginning.
const PATH_BYTES_MAX: usize = 300;
const ELLIPSIS: &str = "/...";

#[derive(Clone, PartialEq)]
struct Issue {
    rule: &'static str,
    depth: usize,
    /// A JSON pointer into the value under examination; `*` stands for any item or property.
    path: String,
    explanation: Rc<str>,
}

/// Distinct issues up to a limit, the shallowest first. Empty if the check passed.
#[derive(Clone, Default)]
pub(super) struct Issues(Vec<Issue>);

impl Issues {
    pub(super) fn one(rule: &'static str, explanation: impl Into<Rc<str>>) -> Self {
        Self(vec![Issue { rule, depth: 0, path: String::new(), explanation: explanation.into() }])
    }

    pub(super) fn add(&mut self, rule: &'static str, explanation: impl Into<Rc<str>>) {
        self.extend(Self::one(rule, explanation));
    }

    pub(super) fn extend(&mut self, other: Self) {
        for issue in other.0 {
            let position = self.0.partition_point(|own| own.depth <= issue.depth);
            if position < INCOMPATIBILITIES_MAX && !self.0.contains(&issue) {
                self.0.truncate(INCOMPATIBILITIES_MAX - 1);
                self.0.insert(position, issue);
            }
        }
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn is_full(&self) -> bool {
        self.0.len() == INCOMPATIBILITIES_MAX
    }

    /// Turns the issues of a property or item into issues of its parent.
    pub(super) fn under(mut self, name: &str) -> Self {
        for issue in &mut self.0 {
            issue.depth += 1;
            if issue.path.len() < PATH_BYTES_MAX {
                let name = excerpt(name).replace('~', "~0").replace('/', "~1");
                issue.path = format!("/{name}{}", issue.path);
            } else if !issue.path.starts_with(ELLIPSIS) {
                issue.path.insert_str(0, ELLIPSIS);
            }
        }
        self
    }

    /// Keeps the first issue, as a violation of `rule` in the given context.
    pub(super) fn within(mut self, rule: &'static str, context: &str) -> Self {
        self.0.truncate(1);
        for issue in &mut self.0 {
            if issue.explanation.len() < PATH_BYTES_MAX {
                issue.explanation = format!("{context}, {}", issue.explanation).into();
            }
            issue.rule = rule;
        }
        self
    }

    pub(super) fn messages(&self) -> Vec<String> {
        let message = |Issue { rule, path, explanation, .. }: &Issue| {
            format!("{rule} at #{path}: {explanation}")
        };
        self.0.iter().map(message).collect()
    }
}
