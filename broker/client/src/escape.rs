//! Makes untrusted text safe to print in a log or on a terminal.

use std::borrow::Cow;
use std::fmt::Write;

/// Whether a character ends a line, controls a terminal or reorders the text around it.
fn is_unsafe(char: char) -> bool {
    char != '\t'
        && (char.is_control() || matches!(char, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}'))
}

/// Escapes control characters other than tab, so that `text` prints as one line.
///
/// The escapes are JSON's, so compact JSON keeps its value.
#[must_use]
pub fn line(text: &str) -> Cow<'_, str> {
    if !text.contains(is_unsafe) {
        return text.into();
    }
    let mut escaped = String::with_capacity(text.len());
    for char in text.chars() {
        match char {
            '\n' => escaped.push_str(r"\n"),
            '\r' => escaped.push_str(r"\r"),
            _ if is_unsafe(char) => _ = write!(escaped, r"\u{:04x}", u32::from(char)),
            _ => escaped.push(char),
        }
    }
    escaped.into()
}

/// Like [`line()`], but keeps line feeds.
#[must_use]
pub fn lines(text: &str) -> String {
    text.split('\n').map(line).collect::<Vec<_>>().join("\n")
}
