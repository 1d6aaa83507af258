//! Shows the keys, values and headers of records. Whatever they contain is shown as text.

use std::fmt::Write;

use kelda_client::escape;
use kelda_client::filter::json_tokens as tokens;
use maud::{Markup, html};
use serde_json::{Value, json};

use crate::format;

/// A key, a value, or a part of a header, cut to a limit.
#[derive(Clone, Debug)]
pub(crate) struct Content {
    head: Vec<u8>,
    pub(crate) size: usize,
}

impl Content {
    /// Copies at most `limit` bytes, so that the batch can be freed.
    pub(crate) fn new(bytes: &[u8], limit: usize) -> Self {
        Self { head: bytes[..bytes.len().min(limit)].to_vec(), size: bytes.len() }
    }

    /// All bytes, unless the limit has cut them.
    pub(crate) fn whole(&self) -> Option<&[u8]> {
        (!self.is_cut()).then_some(&self.head)
    }

    fn is_cut(&self) -> bool {
        self.head.len() < self.size
    }

    /// How much of cut content is kept.
    fn extent(&self) -> String {
        let [kept, all] = [self.head.len(), self.size].map(|it| format::bytes(it as f64));
        format!("The first {kept} of {all}. Save has all bytes.")
    }

    /// `None` for binary content. The limit may have split the last character.
    pub(crate) fn text(&self) -> Option<&str> {
        let text = match std::str::from_utf8(&self.head) {
            Ok(text) => text,
            Err(error) if self.is_cut() && error.error_len().is_none() => {
                std::str::from_utf8(&self.head[..error.valid_up_to()]).ok()?
            }
            Err(_) => return None,
        };
        (!text.contains('\0')).then_some(text)
    }

    fn hex(&self, count: usize, separator: &str) -> String {
        self.head.iter().take(count).fold(String::new(), |mut text, byte| {
            let _ = write!(text, "{byte:02x}{separator}");
            text
        })
    }
}

/// The first characters, on one line. An ellipsis stands for the rest.
pub(crate) fn preview(content: Option<&Content>) -> Markup {
    const CHARS: usize = 200;
    html! {
        @match content.map(|it| (it, it.text())) {
            None => { i.muted { "null" } }
            Some((_, Some(""))) => { i.muted { "empty" } }
            Some((content, Some(text))) => {
                (escape::line(&text[..text.floor_char_boundary(CHARS)]))
                @if content.is_cut() || content.size > CHARS { "…" }
            }
            Some((content, None)) => {
                i.muted { "hex " } (content.hex(CHARS / 3, " "))
                @if content.is_cut() || content.size > CHARS / 3 { "…" }
            }
        }
    }
}

/// All that was kept. A JSON object or array is indented.
pub(crate) fn full(content: Option<&Content>) -> Markup {
    let Some(content) = content else { return preview(None) };
    html! {
        pre {
            @match content.text() {
                Some(text) if is_json(text) => { (indented(text)) }
                Some(text) => { (escape::lines(text)) }
                None => { (content.hex(usize::MAX, " ")) }
            }
        }
        @if content.is_cut() { p.muted { (content.extent()) } }
    }
}

/// All that was kept, as running text.
pub(crate) fn inline(content: Option<&Content>) -> Markup {
    let Some(content) = content.filter(|it| it.size > 0) else { return preview(content) };
    html! {
        @match content.text() {
            Some(text) => { (escape::line(text)) }
            None => { i.muted { "hex " } (content.hex(usize::MAX, " ")) }
        }
        @if content.is_cut() { "… " i.muted { (content.extent()) } }
    }
}

/// A string for complete text, and otherwise an object with `size` and `text` or `hex`.
pub(crate) fn to_json(content: Option<&Content>) -> Value {
    match content.map(|it| (it, it.text())) {
        None => Value::Null,
        Some((content, Some(text))) if !content.is_cut() => text.into(),
        Some((content, Some(text))) => json!({"size": content.size, "text": text}),
        Some((content, None)) => json!({"size": content.size, "hex": content.hex(usize::MAX, "")}),
    }
}

fn is_json(text: &str) -> bool {
    // Each token adds markup and indentation to the page.
    const TOKENS_MAX: usize = 2_000;
    text.trim_start().starts_with(['{', '['])
        && tokens(text).nth(TOKENS_MAX).is_none()
        && serde_json::from_str::<Value>(text).is_ok()
}

/// Changes only white space. Serializing the parsed value would sort keys and round numbers.
fn indented(json: &str) -> Markup {
    const DEPTH_MAX: usize = 12;
    let tokens: Vec<_> = tokens(json).collect();
    let (mut depth, mut previous) = (0_usize, "");
    let parts = tokens.iter().enumerate().map(|(index, token)| {
        let (is_first, is_end) = (matches!(previous, "{" | "["), matches!(*token, "}" | "]"));
        depth = (depth + usize::from(is_first)).saturating_sub(usize::from(is_end));
        let space = match previous {
            ":" => " ".to_owned(),
            _ if previous == "," || is_first != is_end => {
                format!("\n{}", "  ".repeat(depth.min(DEPTH_MAX)))
            }
            _ => String::new(),
        };
        previous = token;
        let class = match *token {
            "{" | "}" | "[" | "]" | "," | ":" => None,
            _ if tokens.get(index + 1) == Some(&":") => Some("name"),
            _ if token.starts_with('"') => Some("string"),
            _ => Some("literal"),
        };
        (space, class, escape::line(token))
    });
    html! {
        @for (space, class, token) in parts {
            (space)
            @if let Some(class) = class { span class=(class) { (token) } } @else { (token) }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn content(bytes: &[u8], limit: usize) -> Content {
        Content::new(bytes, limit)
    }

    #[test]
    fn json_keeps_its_order_and_its_numbers() {
        let text = r#" {"z":[],"a\\":[1.10, 12345678901234567890123,"<\"],"]} "#;
        let shown = full(Some(&content(text.as_bytes(), 100))).into_string();
        let parts = shown.split('<').filter_map(|part| Some(part.split_once('>')?.1));
        assert_eq!(
            parts.collect::<String>().replace("&quot;", "\""),
            "{\n  \"z\": [],\n  \"a\\\\\": [\n    1.10,\n    12345678901234567890123,\n    \
             \"&lt;\\\"],\"\n  ]\n}"
        );
    }

    #[test]
    fn cut_text_stays_text_and_other_bytes_are_hex() {
        let cut = content("aé".as_bytes(), 2);
        assert_eq!(to_json(Some(&cut)), json!({"size": 3, "text": "a"}));
        assert_eq!(to_json(Some(&content(b"\xff\0", 9))), json!({"size": 2, "hex": "ff00"}));
        assert_eq!(preview(Some(&content("\u{202e}<".as_bytes(), 9))).0, r"\u202e&lt;");
    }
}
