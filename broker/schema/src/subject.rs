//! Subject names. A subject outside the default context is `:.CONTEXT:NAME`.

use crate::error::{Result, failure};

const BYTES_MAX: usize = 1_024;
/// A context without subjects, whose config and mode all contexts inherit.
pub(crate) const GLOBAL: &str = ":.__GLOBAL:";

/// The prefix `:.CONTEXT:`, which is empty in the default context, and the name.
pub(crate) fn split(subject: &str) -> (&str, &str) {
    let end = subject.strip_prefix(":.").and_then(|rest| rest.find(':'));
    subject.split_at(end.map_or(0, |end| end + 3))
}

pub(crate) fn context(subject: &str) -> &str {
    split(subject).0
}

/// Whether a scope holds settings of the whole registry.
pub(crate) fn is_global(scope: &str) -> bool {
    ["", GLOBAL].contains(&scope)
}

/// The scopes whose settings apply to `scope`, the weakest first. Confluent's registry applies the
/// empty one only to the default context.
pub(crate) fn scopes(scope: &str) -> [&str; 4] {
    match context(scope) {
        "" => [GLOBAL, "", "", scope],
        named => ["", GLOBAL, named, scope],
    }
}

/// The stored form of a name that is relative to `context`.
pub(crate) fn qualify(context: &str, subject: &str) -> String {
    let mut full = match split(subject).0 {
        "" if subject.starts_with(":.") => format!("{subject}:"),
        "" => format!("{context}{subject}"),
        _ => subject.to_owned(),
    };
    full.drain(..full.len() - full.trim_start_matches(":.:").len());
    full
}

/// Checks a name before it is stored.
pub(crate) fn check(subject: &str) -> Result<()> {
    if subject.len() > BYTES_MAX || subject.contains(char::is_control) {
        return Err(failure!(
            INVALID_SUBJECT,
            "A subject has at most {BYTES_MAX} bytes and no control characters"
        ));
    }
    if context(subject) == GLOBAL && subject != GLOBAL {
        return Err(failure!(INVALID_SUBJECT, "The context {GLOBAL} has only a config and a mode"));
    }
    Ok(())
}

/// The name of the topic resource whose ACLs apply to a subject.
#[must_use]
pub fn acl_resource(subject: &str) -> &str {
    let topic = subject.strip_suffix("-value").or_else(|| subject.strip_suffix("-key"));
    topic.unwrap_or(subject)
}
