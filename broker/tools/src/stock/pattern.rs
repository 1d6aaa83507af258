//! Names as Kafka's tools take them: expressions of Java's, with look-ahead and references back.

use kelda_client::error::CliError;
use kelda_pattern::Regex;

/// An expression that whole names match.
pub(crate) struct Pattern(pub(crate) Regex);

impl Pattern {
    pub(crate) fn is_match(&self, name: &str) -> bool {
        self.0.is_match(name).unwrap_or(false)
    }
}

/// Reads an expression. A comma stands between alternatives.
pub(super) fn compile(given: &str) -> Result<Pattern, CliError> {
    let pattern = given.replace(',', "|").replace(char::is_whitespace, "");
    let pattern = pattern.trim_matches(['"', '\'']);
    let whole = kelda_pattern::compile_whole(pattern);
    whole.map(Pattern).map_err(|_| CliError::Failed(format!("{pattern} is an invalid regex.")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whole_names_match_also_by_what_does_not_follow() {
        let is_match = |pattern: &str, name: &str| compile(pattern).expect("fine").is_match(name);
        assert!(is_match("^(?!__).*", "orders") && !is_match("^(?!__).*", "__consumer_offsets"));
        assert!(is_match("orders, users", "users") && !is_match("orders, users", "users2"));
        assert!(!is_match("(a*)*b\\1", &"a".repeat(60)), "it gives up");
        assert!(compile("a)(b").is_err());
    }
}
