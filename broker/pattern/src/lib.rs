//! Compiles the Java regular expressions of settings and commands, with bounded time and memory.

use fancy_regex::{Expr, RegexBuilder};

pub use fancy_regex::{Captures, Error, Regex};

/// Bounds the work of one match in a pattern with look-around or backreferences.
const BACKTRACK_LIMIT: usize = 100_000;

/// Compiles a pattern that searches a text.
///
/// # Errors
/// The reason why the pattern is invalid.
pub fn compile(pattern: &str) -> Result<Regex, String> {
    // The compiler inlines subroutine calls, which takes exponential memory. Java has none.
    if Expr::parse_tree(pattern).map_err(|error| error.to_string())?.contains_subroutines {
        return Err("subroutine calls are not supported".to_owned());
    }
    let regex = RegexBuilder::new(pattern).backtrack_limit(BACKTRACK_LIMIT).build();
    regex.map_err(|error| error.to_string())
}

/// Compiles a pattern that must match a whole text.
///
/// # Errors
/// The reason why the pattern is invalid.
pub fn compile_whole(pattern: &str) -> Result<Regex, String> {
    // `a)|(b` is invalid, but would escape the anchors once it is between parentheses.
    Expr::parse_tree(pattern).map_err(|error| error.to_string())?;
    compile(&format!(r"\A(?:{pattern})\z"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subroutine_calls_are_rejected() {
        for pattern in [r"(a\g1b\g1c\g1|x)", r"(?<n>a\g<n>\g<n>|x)", r"a\g'0'?", "(?P<n>a(?P>n)?)"]
        {
            for result in [compile(pattern), compile_whole(pattern)] {
                assert_eq!(result.unwrap_err(), "subroutine calls are not supported", "{pattern}");
            }
        }
    }

    #[test]
    fn a_whole_pattern_stays_anchored() {
        let regex = compile_whole(r"(?!__)(\w)\1|b").unwrap();
        for (text, expected) in [("aa", true), ("b", true), ("__", false), ("aab", false)] {
            assert_eq!(regex.is_match(text).unwrap(), expected, "{text}");
        }
        assert!(compile_whole("a)|(b").is_err());
    }
}
