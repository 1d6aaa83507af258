//! Which values of settings an error may repeat.
//!
//! A value may have run on into the next lines of its file, or may stand under the wrong name. It
//! can then hold a password.

use std::path::Path;

/// A path in quotes, or a placeholder if the text could be more than a path. Every further property
/// would bring its `=`, `:` or blank.
pub fn repeatable_path(path: &Path) -> String {
    let text = path.to_string_lossy();
    let is_single = !text.contains(|c: char| matches!(c, '=' | ':') || c.is_whitespace());
    let is_path =
        text.starts_with(['/', '.', '~', '$']) || path.extension().is_some_and(|it| it.len() <= 10);
    if is_single && is_path { format!("{path:?}") } else { "the path [hidden]".to_owned() }
}

/// Whether a text is made like the name of a protocol or a cipher suite.
pub(crate) fn is_name(text: &str) -> bool {
    text.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '_' | '.'))
}
