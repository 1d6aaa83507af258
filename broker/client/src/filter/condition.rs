//! One condition: its syntax, and the search for its field in a key or a value.

use std::borrow::Cow;
use std::cell::{Cell, OnceCell, RefCell};
use std::cmp::Ordering;
use std::iter::Peekable;
use std::sync::{Arc, Weak};

use kelda_serdes::{Field, FieldType, Root, Schema};
use serde_json::value::RawValue;

use super::limit::{Limit, compare_numbers, is_number};
use super::{eat, json_tokens};
use crate::ambiguity::check_comma;
use crate::registry::{RecordType, Side};

/// Deeper values match no condition.
const DEPTH_MAX: usize = 128;
/// The record types for which a condition remembers its field.
const TYPINGS_MAX: usize = 64;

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
pub(super) struct Condition {
    pub(super) side: Side,
    /// The side and the path, as they were typed.
    name: String,
    path: Vec<Step>,
    operator: Operator,
    operand: String,
    /// Whether the operand is neither a number nor `true`, `false` or `null`.
    is_string: bool,
    is_quoted: bool,
    /// The operand as a time, for strings whose schema does not say that they are times.
    instant: Option<Limit>,
    typings: RefCell<Vec<Typing>>,
    /// Why the operand does not fit a record's schema.
    pub(super) refusal: OnceCell<String>,
    /// Whether a schema or a record had the field, and for an enum the symbol.
    is_known: Cell<bool>,
    /// Whether a value could not be compared, because it contradicts its schema.
    has_misfit: Cell<bool>,
    /// Whether a number, whose unit is unknown, met an operand that is a time.
    has_count: Cell<bool>,
}

/// The condition's field and operand for one record type.
#[derive(Debug)]
struct Typing {
    schema: Weak<Schema>,
    root: Root,
    field: Field,
    /// The operand as each of the field's types that it fits.
    limits: Vec<Limit>,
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

fn names_in(path: &[Step]) -> usize {
    path.iter().filter(|it| matches!(it, Step::Field(_))).count()
}

fn is_keyword(text: &str) -> bool {
    matches!(text, "true" | "false" | "null")
}

/// The content of a string token.
fn string(token: &str) -> Option<Cow<'_, str>> {
    match token.strip_prefix('"')?.strip_suffix('"')? {
        plain if !plain.contains('\\') => Some(plain.into()),
        _ => serde_json::from_str::<String>(token).ok().map(Into::into),
    }
}

impl Condition {
    /// The error is what was expected at `rest`.
    pub(super) fn parse(rest: &mut &str) -> Result<Self, &'static str> {
        let start = *rest;
        let side =
            Side::BOTH.into_iter().find(|it| eat(rest, it.name())).ok_or("`key` or `value`")?;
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
        let name = start[..start.len() - rest.len()].trim().to_owned();
        let operator = OPERATORS.into_iter().find(|(name, _)| eat(rest, name));
        let (_, operator) = operator.ok_or("`=`, `!=`, `<`, `<=`, `>`, `>=` or `contains`")?;
        *rest = rest.trim_start();
        let is_quoted = rest.starts_with('"');
        let operand = word(rest, "'<>").ok_or("a number, a word or text in double quotes")?;
        let is_string = is_quoted || !(is_keyword(&operand) || is_number(&operand));
        // A short number, such as a year, is no count of milliseconds.
        let is_short_number = is_number(&operand) && operand.len() <= 10;
        let instant =
            Limit::of(FieldType::Timestamp, &operand, true).ok().filter(|_| !is_short_number);
        Ok(Self {
            side,
            name,
            path,
            operator,
            operand,
            is_string,
            is_quoted,
            instant,
            typings: RefCell::default(),
            refusal: OnceCell::new(),
            is_known: Cell::new(false),
            has_misfit: Cell::new(false),
            has_count: Cell::new(false),
        })
    }

    fn is_ordered(&self) -> bool {
        matches!(self.operator, Operator::Is(it) if it != [Ordering::Equal])
    }

    fn is_null(&self) -> bool {
        !self.is_string && self.operand == "null" && self.operator != Operator::Contains
    }

    /// Whether the condition only tells tombstones, or null keys, from other records.
    pub(super) fn is_null_test(&self) -> bool {
        self.path.is_empty() && self.is_null()
    }

    /// Refuses an operand that would be compared as text, but was hardly meant so.
    pub(super) fn check_operand(&self) -> Result<(), String> {
        let text = &self.operand;
        if self.is_quoted {
            Ok(())
        } else if text.starts_with(['“', '„', '‘']) {
            Err(format!("{text:.40} needs straight double quotes"))
        } else if text.contains(',') && is_number(&text.replace(',', "")) {
            check_comma(text)?;
            Err(format!("a number has no comma: use a point, or put {text:.40} in double quotes"))
        } else if self.is_null() && self.is_ordered() {
            Err("null needs `=` or `!=`".to_owned())
        } else {
            Ok(())
        }
    }

    /// Why the condition may have selected other records than were meant.
    pub(super) fn doubt(&self) -> Option<String> {
        let (name, typings) = (&self.name, self.typings.borrow());
        if self.has_misfit.get() {
            Some(format!(
                "The filter skipped records whose `{name:.80}` is not of its schema's type."
            ))
        } else if self.has_count.get() {
            Some(format!(
                "The filter skipped records whose `{name:.80}` is a number: give the limit as one."
            ))
        } else if typings.is_empty() || self.is_known.get() {
            None
        } else if typings.iter().any(|it| !it.field.types.is_empty()) {
            Some(format!("The enum `{name:.80}` has no symbol `{:.40}`.", self.operand))
        } else {
            Some(format!("No schema of the records that were read has the field `{name:.80}`."))
        }
    }

    /// Whether data that has no text meets the condition.
    pub(super) fn holds_for_unreadable(&self) -> bool {
        self.is_null_test() && self.operator == Operator::IsNot
    }

    /// Whether a key or value without a schema meets the condition. Text that is not JSON counts as
    /// one string.
    pub(super) fn holds(&self, content: Option<&[u8]>) -> bool {
        let Ok(text) = content.map_or(Ok("null"), std::str::from_utf8) else {
            return self.holds_for_unreadable();
        };
        let is_whole = self.path.is_empty();
        // The key `42` is a number, but `key = "42"` must find it too.
        let wants_text = self.is_string || self.operator == Operator::Contains;
        let is_text = is_whole && wants_text && content.is_some() && !text.starts_with('"');
        if is_text || serde_json::from_str::<&RawValue>(text).is_err() {
            return is_whole && self.accepts(text, true, None);
        }
        self.search(text, &self.path, None)
    }

    /// Whether the JSON of a decoded key or value meets the condition.
    pub(super) fn holds_for(&self, json: &str, record_type: &RecordType) -> bool {
        if self.path.is_empty() && self.operator == Operator::Contains {
            return self.holds(Some(json.as_bytes()));
        }
        let mut typings = self.typings.borrow_mut();
        let is_same = |it: &Typing| {
            it.schema.as_ptr() == Arc::as_ptr(&record_type.schema) && it.root == record_type.root
        };
        let at = typings.iter().position(is_same).unwrap_or_else(|| {
            typings.truncate(TYPINGS_MAX - 1);
            typings.push(self.typing(record_type));
            typings.len() - 1
        });
        self.search(json, &self.path, Some(&typings[at]))
    }

    fn typing(&self, RecordType { schema, root, reader }: &RecordType) -> Typing {
        let names = self.path.iter().filter_map(|step| match step {
            Step::Field(name) => Some(name.as_str()),
            Step::Index(_) => None,
        });
        let field = schema.field(root, &Vec::from_iter(names), reader.as_deref());
        let read = |kind: &FieldType| match self.operator {
            _ if self.is_null() => Ok(Limit::Untyped),
            Operator::Contains if *kind != FieldType::Object => Ok(Limit::Untyped),
            _ => Limit::of(*kind, &self.operand, self.is_ordered()),
        };
        let mut limits = Vec::from_iter(field.types.iter().flat_map(read));
        if let Some(Err(why)) = field.types.first().filter(|_| limits.is_empty()).map(read) {
            let (name, operand) = (&self.name, &self.operand);
            self.refusal.get_or_init(|| {
                format!(
                    "The field filter cannot use `{operand:.40}`, because `{name:.80}` is {why}."
                )
            });
        }
        let is_known = |it: &Limit| *it != Limit::Symbol || field.symbols.contains(&self.operand);
        self.is_known.set(self.is_known.get() || limits.iter().any(is_known));
        limits.extend(field.types.is_empty().then_some(Limit::Untyped));
        Typing { schema: Arc::downgrade(schema), root: root.clone(), field, limits }
    }

    fn search(&self, text: &str, path: &[Step], typing: Option<&Typing>) -> bool {
        let mut tokens = json_tokens(text).filter(|token| !matches!(*token, "," | ":")).peekable();
        let Some(first) = tokens.next() else { return false };
        Search { condition: self, typing, text, tokens }.find(first, Some(path), 0)
    }

    fn accepts(&self, text: &str, is_string: bool, typing: Option<&Typing>) -> bool {
        let order = || match typing {
            Some(typing) if is_string || text != "null" => self.compare_as(typing, text, is_string),
            _ => self.compare(text, is_string),
        };
        match self.operator {
            Operator::Is(orders) => order().is_some_and(|order| orders.contains(&order)),
            Operator::IsNot => order() != Some(Ordering::Equal),
            Operator::Contains => (is_string || !is_keyword(text)) && text.contains(&self.operand),
        }
    }

    /// Compares a value by its JSON type.
    fn compare(&self, text: &str, is_string: bool) -> Option<Ordering> {
        let instant = self.instant.filter(|_| self.is_ordered());
        if let Some(order) = instant.and_then(|it| it.compare(text, is_string, "")) {
            Some(order)
        } else if self.is_string {
            let is_count = instant.is_some() && !is_string && is_number(text);
            self.has_count.set(self.has_count.get() || is_count);
            is_string.then(|| text.cmp(&self.operand))
        } else if is_keyword(&self.operand) {
            (!is_string && text == self.operand).then_some(Ordering::Equal)
        } else {
            compare_numbers(text, &self.operand)
        }
    }

    /// Compares a value other than null by its schema's type.
    fn compare_as(&self, typing: &Typing, text: &str, is_string: bool) -> Option<Ordering> {
        let Typing { field, limits, .. } = typing;
        let order = limits.iter().find_map(|limit| match limit {
            Limit::Untyped => self.compare(text, is_string),
            _ => limit.compare(text, is_string, &self.operand),
        });
        if order == Some(Ordering::Equal) {
            self.is_known.set(true);
        }
        if order.is_some() || field.types.len() != 1 || limits == &[Limit::Untyped] {
            return order;
        } else if field.overflows_to_number {
            return compare_numbers(text, "0").filter(|it| it.is_ne());
        }
        let is_skipped = self.operator != Operator::IsNot && text != "NaN" && self.operand != "NaN";
        self.has_misfit.set(self.has_misfit.get() || is_skipped);
        None
    }
}

/// One pass over valid JSON.
struct Search<'a, I: Iterator> {
    condition: &'a Condition,
    typing: Option<&'a Typing>,
    text: &'a str,
    tokens: Peekable<I>,
}

impl<'a, I: Iterator<Item = &'a str>> Search<'a, I> {
    /// Searches the value that starts with `first`, and consumes it unless it has a match. Without
    /// a `path`, the value is only skipped.
    fn find(&mut self, first: &'a str, path: Option<&[Step]>, depth: usize) -> bool {
        let (condition, is_not) = (self.condition, self.condition.operator == Operator::IsNot);
        let Some(path) = path.filter(|_| depth < DEPTH_MAX) else {
            self.skip(first);
            return false;
        };
        if path.is_empty() && self.typing.is_some_and(|it| it.field.types.is_empty()) {
            condition.is_known.set(true);
        }
        match (first, path) {
            ("[", []) if is_not && condition.is_null() => true,
            ("[", _) => self.items(path, depth + 1),
            ("{", _) if !path.is_empty() || self.is_wrapper(path) => self.members(path, depth + 1),
            ("{", _) => {
                let object = self.skip(first);
                let scalar = self.typing.and_then(|it| it.field.scalar(object));
                scalar.map_or(is_not, |scalar| self.accepts(&scalar))
            }
            (_, []) => self.accepts(first),
            _ => self.accepts_absence(),
        }
    }

    fn items(&mut self, path: &[Step], depth: usize) -> bool {
        let mut count = 0;
        while let Some(item) = self.tokens.next().filter(|it| *it != "]") {
            let path = match path {
                [Step::Index(wanted), path @ ..] => (*wanted == count).then_some(path),
                _ => Some(path),
            };
            if self.find(item, path, depth) {
                return true;
            }
            count += 1;
        }
        matches!(path, [Step::Index(wanted), ..] if *wanted >= count) && self.accepts_absence()
    }

    fn members(&mut self, path: &[Step], depth: usize) -> bool {
        let (mut is_wrapper, mut is_absent) = (self.is_wrapper(path), true);
        let added = self.typing.into_iter().flat_map(|it| &it.field.added);
        let mut added = Vec::from_iter(added.filter(|it| it.names_left == names_in(path)));
        let renamed = self.typing.map_or(&[][..], |it| &it.field.renamed);
        let is_renamed =
            |name: &str| renamed.iter().any(|it| it.0 == names_in(path) && it.1 == name);
        let mut count = 0;
        while let Some(name) = self.tokens.next().filter(|it| *it != "}") {
            // The names tell the records of a union apart.
            added
                .retain(|it| it.siblings.get(count).map(String::as_str) == string(name).as_deref());
            count += 1;
            let path = match path {
                [Step::Field(wanted), path @ ..]
                    if string(name).is_some_and(|it| it == **wanted || is_renamed(&it)) =>
                {
                    Some(path)
                }
                _ => is_wrapper.then_some(path),
            };
            (is_wrapper, is_absent) = (false, is_absent && path.is_none());
            if self.tokens.next().is_some_and(|value| self.find(value, path, depth)) {
                return true;
            }
        }
        match (added.iter().find(|it| it.siblings.len() == count), path) {
            (Some(added), [Step::Field(_), rest @ ..]) => {
                self.condition.search(&added.default, rest, self.typing)
            }
            _ => is_absent && self.accepts_absence(),
        }
    }

    /// Whether the object that has just begun only names the branch of a union.
    fn is_wrapper(&mut self, path: &[Step]) -> bool {
        let Some(typing) = self.typing.filter(|it| !it.field.wrappers.is_empty()) else {
            return false;
        };
        let Some(name) = self.tokens.peek().and_then(|it| string(it)) else { return false };
        typing.field.wrappers.iter().any(|it| it.0 == names_in(path) && it.1 == name)
    }

    /// Consumes the value that starts with `first`, and returns its text.
    fn skip(&mut self, first: &'a str) -> &'a str {
        let (mut open, mut last) = (usize::from(matches!(first, "{" | "[")), first);
        while open > 0
            && let Some(token) = self.tokens.next()
        {
            open += usize::from(matches!(token, "{" | "["));
            open -= usize::from(matches!(token, "}" | "]"));
            last = token;
        }
        let offset = |token: &str| token.as_ptr().addr() - self.text.as_ptr().addr();
        &self.text[offset(first)..offset(last) + last.len()]
    }

    fn accepts(&self, token: &str) -> bool {
        let text = string(token);
        self.condition.accepts(text.as_deref().unwrap_or(token), text.is_some(), self.typing)
    }

    /// Avro writes null where Protobuf and JSON Schema omit a field. A filter treats them alike.
    fn accepts_absence(&self) -> bool {
        self.typing.is_some() && self.accepts("null")
    }
}
