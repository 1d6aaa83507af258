//! Java's properties files, as `java.util.Properties` reads them, with the line of each entry.
//!
//! `#` and `!` begin comments. `=`, `:` or whitespace ends a name. A backslash at the end of a line
//! continues it. Java reads every file as ISO-8859-1; [`decode`] also detects UTF-8 and UTF-16.

const BYTE_ORDER_MARK: char = '\u{feff}';

/// One entry.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Property {
    /// Its name.
    pub name: String,
    /// Its value.
    pub value: String,
    /// The line where it begins, from 1.
    pub line: usize,
}

/// A `\u` that four hexadecimal digits do not follow.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BadEscape {
    /// The line where the entry begins, from 1.
    pub line: usize,
}

/// Reads a file's bytes; entries in their order, repeated ones too.
///
/// # Errors
/// A malformed `\u` escape, which Java refuses as well.
pub fn parse(bytes: &[u8]) -> Result<Vec<Property>, BadEscape> {
    logical_lines(bytes)
        .into_iter()
        .map(|(line, text)| {
            let (name, value) = split(&text);
            Ok(Property {
                name: unescape(name).ok_or(BadEscape { line })?,
                value: unescape(value).ok_or(BadEscape { line })?,
                line,
            })
        })
        .collect()
}

/// Decodes a text file and removes its byte order mark. UTF-16 is detected by that mark or by an
/// ASCII first character. Other files are UTF-8, with invalid bytes read as ISO-8859-1.
#[must_use]
pub fn decode(bytes: &[u8]) -> String {
    let utf16 = |unit: fn([u8; 2]) -> u16| {
        let (pairs, odd) = bytes.as_chunks();
        let units = pairs.iter().copied().map(unit).chain(odd.iter().map(|_| 0xfffd));
        String::from_utf16_lossy(&units.collect::<Vec<_>>())
    };
    let text = match bytes {
        [0xff, 0xfe, ..] | [1..=0x7f, 0, ..] => utf16(u16::from_le_bytes),
        [0xfe, 0xff, ..] | [0, 1..=0x7f, ..] => utf16(u16::from_be_bytes),
        _ => bytes
            .utf8_chunks()
            .flat_map(|it| it.valid().chars().chain(it.invalid().iter().copied().map(char::from)))
            .collect(),
    };
    text.trim_start_matches(BYTE_ORDER_MARK).to_owned()
}

fn is_blank(c: char) -> bool {
    // Text copied from a web page may be indented with no-break spaces.
    matches!(c, ' ' | '\t' | '\u{c}' | '\u{a0}')
}

/// Lines with continuations joined, comments and empty ones left out, escapes still in.
fn logical_lines(bytes: &[u8]) -> Vec<(usize, String)> {
    let text = decode(bytes).replace("\r\n", "\n").replace('\r', "\n");
    let mut found = Vec::new();
    let mut open: Option<(usize, String)> = None;
    for (at, natural) in text.split('\n').enumerate() {
        // Concatenated files have a byte order mark at the start of each part.
        let part = natural.trim_start_matches(BYTE_ORDER_MARK).trim_start_matches(is_blank);
        let (line, mut whole) = match open.take() {
            Some(open) => open,
            None if part.is_empty() || part.starts_with(['#', '!']) => continue,
            None => (at + 1, String::new()),
        };
        let backslashes = part.chars().rev().take_while(|&c| c == '\\').count();
        if backslashes % 2 == 1 {
            whole.push_str(&part[..part.len() - 1]);
            open = Some((line, whole));
        } else {
            whole.push_str(part);
            found.push((line, whole));
        }
    }
    found.extend(open);
    found.retain(|(_, text)| !text.is_empty());
    found
}

/// The name and the value of a line: separated by `=` or `:` with blanks around, or by blanks alone.
fn split(line: &str) -> (&str, &str) {
    let mut is_escaped = false;
    let end = line
        .char_indices()
        .find(|&(_, c)| {
            let ends = !is_escaped && (c == '=' || c == ':' || is_blank(c));
            is_escaped = c == '\\' && !is_escaped;
            ends
        })
        .map_or(line.len(), |(at, _)| at);
    let (name, rest) = line.split_at(end);
    let rest = rest.trim_start_matches(is_blank);
    let rest = rest.strip_prefix(['=', ':']).unwrap_or(rest);
    (name, rest.trim_start_matches(is_blank))
}

fn unescape(text: &str) -> Option<String> {
    let mut plain: Vec<u16> = Vec::with_capacity(text.len());
    let mut chars = text.chars();
    while let Some(c) = chars.next() {
        let c = match c {
            '\\' => match chars.next() {
                None => break,
                Some('t') => '\t',
                Some('n') => '\n',
                Some('r') => '\r',
                Some('f') => '\u{c}',
                Some('u') => {
                    let digits = chars.as_str().get(..4)?;
                    if !digits.bytes().all(|byte| byte.is_ascii_hexdigit()) {
                        return None;
                    }
                    plain.push(u16::from_str_radix(digits, 16).ok()?);
                    chars = chars.as_str()[4..].chars();
                    continue;
                }
                Some(other) => other,
            },
            other => other,
        };
        plain.extend_from_slice(c.encode_utf16(&mut [0; 2]));
    }
    Some(String::from_utf16_lossy(&plain))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn pairs(text: &str) -> Vec<(String, String, usize)> {
        parse(text.as_bytes())
            .expect("no bad escape")
            .into_iter()
            .map(|property| (property.name, property.value, property.line))
            .collect()
    }

    // Each case was read by java.util.Properties first.
    #[test]
    #[allow(clippy::type_complexity, reason = "a table of cases")]
    fn lines_are_read_as_java_reads_them() {
        let cases: &[(&str, &[(&str, &str, usize)])] = &[
            ("a=b", &[("a", "b", 1)]),
            ("# c\n! d\n\n  a = b ", &[("a", "b ", 4)]),
            ("a:b\nc d\ne\tf", &[("a", "b", 1), ("c", "d", 2), ("e", "f", 3)]),
            ("a= b\\\n   c\nd=e", &[("a", "bc", 1), ("d", "e", 3)]),
            ("a=b\\\\\nc=d", &[("a", "b\\", 1), ("c", "d", 2)]),
            ("a\\=b=c", &[("a=b", "c", 1)]),
            ("a\\ b c", &[("a b", "c", 1)]),
            ("a==b", &[("a", "=b", 1)]),
            ("a = : b", &[("a", ": b", 1)]),
            ("a", &[("a", "", 1)]),
            ("a=\\u00e4\\t\\q", &[("a", "ä\tq", 1)]),
            ("a=b\r\nc=d\re=f", &[("a", "b", 1), ("c", "d", 2), ("e", "f", 3)]),
            ("a=1\\\n#2\nb=3", &[("a", "1#2", 1), ("b", "3", 3)]),
            ("a=\\\n\\\nb", &[("a", "b", 1)]),
            ("a=1\\", &[("a", "1", 1)]),
            ("a=x\\\n\nb=2", &[("a", "x", 1), ("b", "2", 3)]),
        ];
        for (text, expected) in cases {
            let expected: Vec<_> = expected
                .iter()
                .map(|(name, value, line)| ((*name).to_owned(), (*value).to_owned(), *line))
                .collect();
            assert_eq!(pairs(text), expected, "{text:?}");
        }
    }

    #[test]
    fn encodings_and_line_endings_give_the_same_entries() {
        let plain = "a=ä\n# é\nb=1,\\\n  2\n";
        assert_eq!(pairs(plain), [("a".into(), "ä".into(), 1), ("b".into(), "1,2".into(), 3)]);
        for ending in ["\n", "\r\n", "\r"] {
            let text = plain.replace('\n', ending);
            let mut files: Vec<Vec<u8>> = vec![text.chars().map(|c| c as u8).collect()];
            for text in [format!("\u{feff}{text}"), text.replace('b', "\u{feff}\u{a0}b"), text] {
                files.push(text.encode_utf16().flat_map(u16::to_le_bytes).collect());
                files.push(text.encode_utf16().flat_map(u16::to_be_bytes).collect());
                files.push(text.into_bytes());
            }
            for file in files {
                assert_eq!(parse(&file), parse(plain.as_bytes()), "{file:?}");
            }
        }
    }

    #[test]
    fn a_broken_escape_is_refused() {
        assert_eq!(parse(b"x=1\na=\\u12g4"), Err(BadEscape { line: 2 }));
        assert_eq!(parse(b"a=\\u12"), Err(BadEscape { line: 1 }));
    }

    proptest! {
        #[test]
        fn no_bytes_panic(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            let _ = parse(&bytes);
        }

        #[test]
        fn what_is_escaped_comes_back(name in "[a-z=: ]{1,9}", value in "[ -~]{0,20}") {
            let escape = |text: &str| {
                let mut escaped = String::new();
                for c in text.chars() {
                    if matches!(c, '\\' | '=' | ':' | ' ' | '#' | '!') {
                        escaped.push('\\');
                    }
                    escaped.push(c);
                }
                escaped
            };
            let line = format!("{}={}", escape(&name), escape(&value));
            prop_assert_eq!(pairs(&line), vec![(name, value, 1)]);
        }
    }
}
