//! Selects records by text, and by conditions such as `value.customer.id = 42 and key != "a"`.
//!
//! A condition takes one pass over the JSON text and builds no tree, so a large record needs no
//! further memory, and integers keep their digits.

use std::borrow::Cow;
use std::cmp::Ordering;

use protocol_compat::batch::Record;
use serde_json::value::RawValue;

use crate::ambiguity::check_comma;
use crate::registry::Side;

/// A search finds text in a JSON string, and in JSON that such a string holds.
const JSON_DEPTH_MAX: usize = 2;
const CONDITIONS_MAX: usize = 8;
/// Deeper values match no condition.
const DEPTH_MAX: usize = 128;

#[derive(Clone, Copy, PartialEq, Debug)]
enum Operator {
    Is(&'static [Ordering]),
    IsNot,
    Contains,
}

/// An operator comes before those that are its prefixes.
const OPERATORS: [(&str, Operator); 8] = [
    ("==", Operator::Is(&[Ordering::Equal])),
    ("=", Operator::Is(&[Ordering::Equal])),
    ("!=", Operator::IsNot),
    ("<=", Operator::Is(&[Ordering::Less, Ordering::Equal])),
    ("<", Operator::Is(&[Ordering::Less])),
    (">=", Operator::Is(&[Ordering::Greater, Ordering::Equal])),
    (">", Operator::Is(&[Ordering::Greater])),
    ("contains ", Operator::Contains),
];

#[derive(Debug)]
enum Step {
    Field(String),
    Index(usize),
}

#[derive(Debug)]
struct Condition {
    side: Side,
    path: Vec<Step>,
    operator: Operator,
    operand: String,
    /// Whether the operand is neither a number nor `true`, `false` or `null`.
    is_string: bool,
    is_quoted: bool,
}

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
    /// JSON or other text.
    Text(Cow<'a, str>),
    /// Decoding failed, so no condition holds.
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
                true => condition(&mut rest),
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
            condition.check_limit()?;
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
        self.text.is_empty() && !self.has_conditions()
    }

    /// Whether the filter compares fields.
    #[must_use]
    pub fn has_conditions(&self) -> bool {
        !self.alternatives.is_empty()
    }

    /// A warning about an operand that is compared as text, but was probably not meant so.
    #[must_use]
    pub fn doubt(&self) -> Option<String> {
        self.alternatives.iter().flatten().find_map(|it| {
            let (text, digits) = (&it.operand, it.operand.replace(',', ""));
            if text.starts_with(['“', '„', '‘']) {
                Some(format!(
                    "the quotes are part of the text {text:.40}; use straight double quotes"
                ))
            } else {
                (it.is_string && text.contains(',') && number(&digits).is_some())
                    .then(|| format!("{text:.40} is compared as text; a number has no comma"))
            }
        })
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
                    Reading::Text(text) => it.holds(Some(text.as_bytes())),
                    Reading::Failed => false,
                })
            })
        });
        if self.has_conditions() && !meets_conditions {
            return false;
        }
        let headers = record.headers.iter().flat_map(|it| it.value.iter().chain([&it.key]));
        let mut parts = record.key.iter().chain(&record.value).chain(headers);
        let has_text =
            |it: &Reading<'a>| matches!(it, Reading::Text(text) if self.is_in(text.as_bytes()));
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

/// Removes a JSON string, or the text before white space or one of `ends`.
fn word(rest: &mut &str, ends: &str) -> Option<String> {
    let (word, length) = if rest.starts_with('"') {
        let token = json_tokens(rest).next()?;
        (serde_json::from_str(token).ok()?, token.len())
    } else {
        let word = rest.split(|it: char| it.is_whitespace() || ends.contains(it)).next();
        word.filter(|it| !it.is_empty()).map(|it| (it.to_owned(), it.len()))?
    };
    *rest = &rest[length..];
    Some(word)
}

/// The error is what was expected at `rest`.
fn condition(rest: &mut &str) -> Result<Condition, &'static str> {
    let side = Side::BOTH.into_iter().find(|it| eat(rest, it.name())).ok_or("`key` or `value`")?;
    let mut path = Vec::new();
    loop {
        if eat(rest, ".") {
            path.push(Step::Field(word(rest, ".[=!<>").ok_or("a field name")?));
        } else if eat(rest, "[") {
            let index = rest.split_once(']').and_then(|it| Some((it.0.parse().ok()?, it.1)));
            let (index, after) = index.ok_or("an index such as `[0]`")?;
            path.push(Step::Index(index));
            *rest = after;
        } else {
            break;
        }
    }
    let operator = OPERATORS.into_iter().find(|(name, _)| eat(rest, name));
    let (_, operator) = operator.ok_or("`=`, `!=`, `<`, `<=`, `>`, `>=` or `contains`")?;
    *rest = rest.trim_start();
    let is_quoted = rest.starts_with('"');
    let operand = word(rest, "'<>").ok_or("a number, a word or text in double quotes")?;
    let is_string = is_quoted || !(is_keyword(&operand) || number(&operand).is_some());
    Ok(Condition { side, path, operator, operand, is_string, is_quoted })
}

fn is_keyword(text: &str) -> bool {
    matches!(text, "true" | "false" | "null")
}

fn number(text: &str) -> Option<f64> {
    text.parse().ok().filter(|it: &f64| it.is_finite())
}

fn compare_numbers(left: &str, right: &str) -> Option<Ordering> {
    match (left.parse::<i128>(), right.parse()) {
        (Ok(left), Ok(right)) => Some(left.cmp(&right)),
        _ => number(left)?.partial_cmp(&number(right)?),
    }
}

/// The content of a string token.
fn string(token: &str) -> Option<Cow<'_, str>> {
    match token.strip_prefix('"')?.strip_suffix('"')? {
        plain if !plain.contains('\\') => Some(plain.into()),
        _ => serde_json::from_str::<String>(token).ok().map(Into::into),
    }
}

impl Condition {
    /// Refuses a limit such as `> 1,000`, which would be compared as text.
    fn check_limit(&self) -> Result<(), String> {
        let is_limit = matches!(self.operator, Operator::Is(it) if it != [Ordering::Equal]);
        let is_number = self.operand.bytes().all(|byte| b"0123456789-,.".contains(&byte));
        if is_limit && is_number && !self.is_quoted {
            check_comma(&self.operand).map_err(|it| format!("In the field filter, {it}."))?;
        }
        Ok(())
    }

    /// Whether a key or value meets the condition. Text that is not JSON counts as one string.
    fn holds(&self, content: Option<&[u8]>) -> bool {
        let Ok(text) = content.map_or(Ok("null"), std::str::from_utf8) else { return false };
        let is_whole = self.path.is_empty();
        // The key `42` is a number, but `key = "42"` must find it too.
        let wants_text = self.is_string || self.operator == Operator::Contains;
        let is_text = is_whole && wants_text && content.is_some() && !text.starts_with('"');
        if is_text || serde_json::from_str::<&RawValue>(text).is_err() {
            return is_whole && self.accepts(text, true);
        }
        let mut rest = json_tokens(text).filter(|token| !matches!(*token, "," | ":"));
        rest.next().is_some_and(|first| self.find(first, &mut rest, Some(&self.path), 0))
    }

    /// Searches the value that starts with `first`, and consumes it unless it has a match. Without
    /// a `path`, the value is only skipped.
    fn find<'a>(
        &self,
        first: &str,
        rest: &mut impl Iterator<Item = &'a str>,
        path: Option<&[Step]>,
        depth: usize,
    ) -> bool {
        match (first, path.filter(|_| depth < DEPTH_MAX)) {
            ("{", Some([])) if self.operator == Operator::IsNot => return true,
            ("[", Some([])) if self.operand == "null" && self.operator == Operator::IsNot => {
                return true;
            }
            ("[", Some(path)) => {
                for index in 0.. {
                    let Some(item) = rest.next().filter(|it| *it != "]") else { break };
                    let path = match path {
                        [Step::Index(wanted), path @ ..] => (*wanted == index).then_some(path),
                        _ => Some(path),
                    };
                    if self.find(item, rest, path, depth + 1) {
                        return true;
                    }
                }
            }
            ("{", Some([Step::Field(wanted), path @ ..])) => {
                while let Some(name) = rest.next().filter(|it| *it != "}") {
                    let path = string(name).is_some_and(|name| name == **wanted).then_some(path);
                    if rest.next().is_some_and(|value| self.find(value, rest, path, depth + 1)) {
                        return true;
                    }
                }
            }
            ("{" | "[", _) => {
                let mut open = 1_usize;
                while open > 0
                    && let Some(token) = rest.next()
                {
                    open += usize::from(matches!(token, "{" | "["));
                    open -= usize::from(matches!(token, "}" | "]"));
                }
            }
            (_, Some([])) => {
                let text = string(first);
                return self.accepts(text.as_deref().unwrap_or(first), text.is_some());
            }
            _ => {}
        }
        false
    }

    fn accepts(&self, text: &str, is_string: bool) -> bool {
        let order = if self.is_string {
            is_string.then(|| text.cmp(&self.operand))
        } else if is_keyword(&self.operand) {
            (!is_string && text == self.operand).then_some(Ordering::Equal)
        } else {
            // Protobuf's JSON has 64-bit integers in strings.
            compare_numbers(text, &self.operand)
        };
        match self.operator {
            Operator::Is(orders) => order.is_some_and(|order| orders.contains(&order)),
            Operator::IsNot => order != Some(Ordering::Equal),
            Operator::Contains => (is_string || !is_keyword(text)) && text.contains(&self.operand),
        }
    }
}
