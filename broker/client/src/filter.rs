//! Selects records by text, and by conditions such as `value.customer.id = 42 and key != "a"`.
//!
//! A condition takes one pass over the JSON text and builds no tree, so a large record needs no
//! further memory, and numbers keep their digits.

mod condition;
mod limit;
#[cfg(test)]
mod tests;

use std::borrow::Cow;

use protocol_compat::batch::Record;

use self::condition::Condition;
use crate::registry::{RecordType, Side};

/// A search finds text in a JSON string, and in JSON that such a string holds.
const JSON_DEPTH_MAX: usize = 2;
const CONDITIONS_MAX: usize = 8;

/// What a record must contain.
#[derive(Debug, Default)]
pub struct Filter {
    text: String,
    /// All conditions of one alternative must hold.
    alternatives: Vec<Vec<Condition>>,
}

/// A key or a value after decoding.
#[derive(Clone, Debug)]
pub enum Reading<'a> {
    /// The bytes themselves count.
    Raw,
    /// JSON or other text, and its type if a schema gives one.
    Text(Cow<'a, str>, Option<RecordType>),
    /// Decoding failed, so no condition holds, except that the data is not null.
    Failed,
}

impl Filter {
    /// `text` must be in the key, the value or a header. `and` and `or` join the `conditions`, and
    /// `and` binds more tightly. Both may be empty.
    ///
    /// # Errors
    /// A syntax error, with its position and an example.
    pub fn new(text: &str, conditions: &str) -> Result<Self, String> {
        let (mut rest, mut alternatives) = (conditions.trim(), Vec::<Vec<Condition>>::new());
        while !rest.is_empty() {
            if alternatives.iter().flatten().count() == CONDITIONS_MAX {
                return Err(format!("Enter at most {CONDITIONS_MAX} conditions."));
            }
            let is_new = alternatives.is_empty() || eat(&mut rest, "or ");
            let condition = match is_new || eat(&mut rest, "and ") {
                true => Condition::parse(&mut rest),
                false => Err("`and`, `or`, or double quotes around text with spaces,"),
            };
            let condition = condition.map_err(|expected| {
                let place = match rest.trim() {
                    "" => "the end".to_owned(),
                    rest => format!("`{rest:.30}`"),
                };
                format!(
                    "The field filter needs {expected} at {place}. An example is \
                     `value.customer.id = 42 and key contains \"eu\"`."
                )
            })?;
            condition.check_operand().map_err(|why| format!("In the field filter, {why}."))?;
            match alternatives.last_mut().filter(|_| !is_new) {
                Some(all) => all.push(condition),
                None => alternatives.push(vec![condition]),
            }
        }
        Ok(Self { text: text.to_owned(), alternatives })
    }

    /// Whether every record matches.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        !self.has_text() && !self.has_conditions()
    }

    /// Whether the filter looks for a text.
    #[must_use]
    pub fn has_text(&self) -> bool {
        !self.text.is_empty()
    }

    /// Whether the filter compares fields.
    #[must_use]
    pub fn has_conditions(&self) -> bool {
        !self.alternatives.is_empty()
    }

    /// Whether the result may depend on the content of this side.
    #[must_use]
    pub fn reads(&self, side: Side) -> bool {
        self.has_text() || self.conditions().any(|it| it.side == side)
    }

    /// Whether a condition needs the text of this side.
    #[must_use]
    pub fn compares(&self, side: Side) -> bool {
        self.conditions().any(|it| it.side == side && !it.is_null_test())
    }

    fn conditions(&self) -> impl Iterator<Item = &Condition> {
        self.alternatives.iter().flatten()
    }

    /// Checks the operands against the schemas of the records so far. After a failure, the results
    /// of [`Self::matches`] are void.
    ///
    /// # Errors
    /// An operand cannot be read as the type of its field.
    pub fn check(&self) -> Result<(), String> {
        self.conditions().find_map(|it| it.refusal.get().cloned()).map_or(Ok(()), Err)
    }

    /// Why the records so far suggest that the filter has not selected what was meant. Further
    /// records, with other schemas, may remove the doubt.
    #[must_use]
    pub fn doubt(&self) -> Option<String> {
        self.conditions().find_map(Condition::doubt)
    }

    /// `decode` is called at most once for each side, and only if the result depends on it.
    pub fn matches<'a>(
        &self,
        record: &Record,
        mut decode: impl FnMut(Side) -> Reading<'a>,
    ) -> bool {
        let mut readings = [None, None];
        let mut test = |side: Side, test: &dyn Fn(&Reading<'a>) -> bool| {
            test(readings[side as usize].get_or_insert_with(|| decode(side)))
        };
        let meets_conditions = self.alternatives.iter().any(|all| {
            all.iter().all(|it| {
                test(it.side, &|reading| match reading {
                    Reading::Raw => it.holds(it.side.of(record)),
                    Reading::Text(text, None) => it.holds(Some(text.as_bytes())),
                    Reading::Text(json, Some(record_type)) => it.holds_for(json, record_type),
                    Reading::Failed => it.holds_for_unreadable(),
                })
            })
        });
        if self.has_conditions() && !meets_conditions {
            return false;
        }
        let headers = record.headers.iter().flat_map(|it| it.value.iter().chain([&it.key]));
        let mut parts = record.key.iter().chain(&record.value).chain(headers);
        let has_text =
            |it: &Reading<'a>| matches!(it, Reading::Text(text, _) if self.is_in(text.as_bytes()));
        self.text.is_empty()
            || parts.any(|part| self.is_in(part))
            || Side::BOTH.into_iter().any(|side| test(side, &has_text))
    }

    fn is_in(&self, part: &[u8]) -> bool {
        let text = Some(String::from_utf8_lossy(part));
        let readings = std::iter::successors(text, |text| unescape(text).map(Into::into));
        readings.take(JSON_DEPTH_MAX + 1).any(|text| text.contains(&self.text))
    }
}

/// The text with JSON's escape sequences decoded, if it has any and may be JSON. The text need not
/// be valid JSON: a schema id may precede it.
fn unescape(text: &str) -> Option<String> {
    if !text.contains('\\') || !text.contains('"') {
        return None;
    }
    let (mut decoded, mut rest) = (String::with_capacity(text.len()), text);
    while let Some((plain, escaped)) = rest.split_once('\\') {
        let (character, length) = escape_sequence(escaped).unwrap_or(('\\', 0));
        decoded.push_str(plain);
        decoded.push(character);
        rest = &escaped[length..];
    }
    Some(decoded + rest)
}

/// The character and the length of the escape sequence that follows a backslash.
fn escape_sequence(text: &str) -> Option<(char, usize)> {
    let unit = |text: &str| u16::from_str_radix(text.get(..4)?, 16).ok();
    let character = match text.chars().next()? {
        'u' => {
            let low = text.get(5..).and_then(|it| it.strip_prefix("\\u")).and_then(unit);
            let units = std::iter::once(unit(&text[1..])?).chain(low);
            let character = char::decode_utf16(units).next()?.ok()?;
            return Some((character, character.len_utf16() * 6 - 1));
        }
        'b' => '\u{8}',
        'f' => '\u{c}',
        'n' => '\n',
        'r' => '\r',
        't' => '\t',
        literal @ ('"' | '\\' | '/') => literal,
        _ => return None,
    };
    Some((character, 1))
}

/// Splits JSON into strings, punctuation and other literals.
pub fn json_tokens(text: &str) -> impl Iterator<Item = &str> {
    let mut rest = text;
    std::iter::from_fn(move || {
        rest = rest.trim_start();
        let length = match rest.bytes().next()? {
            b'{' | b'}' | b'[' | b']' | b',' | b':' => 1,
            b'"' => {
                let mut is_escaped = true;
                let is_end = |byte: u8| {
                    let is_end = byte == b'"' && !is_escaped;
                    is_escaped = byte == b'\\' && !is_escaped;
                    is_end
                };
                rest.bytes().position(is_end)? + 1
            }
            _ => rest.find([',', '}', ']', ' ', '\t', '\r', '\n']).unwrap_or(rest.len()),
        };
        let token;
        (token, rest) = rest.split_at(length);
        Some(token)
    })
}

/// Removes white space and `prefix`, in any case, if they are there.
fn eat(rest: &mut &str, prefix: &str) -> bool {
    let parts = rest.trim_start().split_at_checked(prefix.len());
    let Some((_, after)) = parts.filter(|it| it.0.eq_ignore_ascii_case(prefix)) else {
        return false;
    };
    *rest = after;
    true
}
