//! `ssl.principal.mapping.rules`: maps a distinguished name to a principal's name.

use std::fmt;

use kelda_pattern::{Regex, compile, compile_whole};

use crate::Error;

const SETTING: &str = "ssl.principal.mapping.rules";

#[derive(Clone)]
pub(crate) struct Rules {
    text: String,
    rules: Vec<Rule>,
}

#[derive(Clone)]
enum Rule {
    Default,
    Replace(Box<Replace>),
}

#[derive(Clone)]
struct Replace {
    /// Decides whether the rule applies.
    whole: Regex,
    /// Finds what to replace. As in Kafka, this search is not anchored.
    pattern: Regex,
    replacement: Vec<Piece>,
    change_case: fn(&str) -> String,
}

#[derive(Clone)]
enum Piece {
    Literal(char),
    Group(usize),
}

impl Rules {
    pub(crate) fn parse(text: &str) -> Result<Self, Error> {
        let mut rules = Vec::new();
        let mut rest = text;
        loop {
            rest = rest.trim_start_matches(|c: char| c == ',' || c.is_whitespace());
            if rest.is_empty() {
                return Ok(Self { text: text.to_owned(), rules });
            }
            let invalid = |why| Error::new(SETTING, format!("invalid rule at {rest:?}: {why}"));
            let (rule, after) = Rule::parse(rest).map_err(invalid)?;
            let after = after.trim_start();
            if !after.is_empty() && !after.starts_with(',') {
                return Err(invalid(format!("expected a comma before {after:?}")));
            }
            rules.push(rule);
            rest = after;
        }
    }

    /// The result of the first rule that matches.
    pub(crate) fn apply(&self, name: &str) -> Result<String, Error> {
        for rule in &self.rules {
            let Rule::Replace(rule) = rule else { return Ok(name.to_owned()) };
            let failed = |error| Error::new(SETTING, format!("cannot match {name:?}: {error}"));
            if rule.whole.is_match(name).map_err(failed)? {
                return rule.replace_all(name).map_err(failed);
            }
        }
        Err(Error::new(SETTING, format!("no rule matches {name:?}; add a rule or DEFAULT")))
    }
}

impl PartialEq for Rules {
    fn eq(&self, other: &Self) -> bool {
        self.text == other.text
    }
}

impl fmt::Debug for Rules {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.text, f)
    }
}

impl Rule {
    /// Parses one rule and returns the text after it.
    fn parse(text: &str) -> Result<(Self, &str), String> {
        const SYNTAX: &str = "expected DEFAULT or RULE:pattern/replacement/[LU]";
        if let Some(rest) = text.strip_prefix("DEFAULT") {
            return Ok((Self::Default, rest));
        }
        let (pattern, rest) = text.strip_prefix("RULE:").and_then(until_slash).ok_or(SYNTAX)?;
        let (replacement, rest) = until_slash(rest).ok_or(SYNTAX)?;
        let (change_case, rest): (fn(&str) -> String, _) = match rest.split_at_checked(1) {
            Some(("L", rest)) => (str::to_lowercase, rest),
            Some(("U", rest)) => (str::to_uppercase, rest),
            _ => (str::to_owned, rest),
        };
        let translated = translate(pattern);
        let pattern = compile(&translated)?;
        let whole = compile_whole(&translated)?;
        let replacement = pieces(replacement, &pattern)?;
        Ok((Self::Replace(Box::new(Replace { whole, pattern, replacement, change_case })), rest))
    }
}

impl Replace {
    /// Java's `replaceAll`, which also replaces an empty match directly after another match.
    fn replace_all(&self, name: &str) -> Result<String, kelda_pattern::Error> {
        let mut result = String::new();
        let (mut copied, mut from) = (0, 0);
        while let Some(groups) = self.pattern.captures_from_pos(name, from)? {
            let Some(found) = groups.get(0) else { break };
            result.push_str(name.get(copied..found.start()).unwrap_or_default());
            for piece in &self.replacement {
                match *piece {
                    Piece::Literal(c) => result.push(c),
                    Piece::Group(index) => result.extend(groups.get(index).map(|it| it.as_str())),
                }
            }
            copied = found.end();
            from = copied;
            if found.start() == found.end() {
                let Some(next) = name[from..].chars().next() else { break };
                from += next.len_utf8();
            }
        }
        result.push_str(&name[copied..]);
        Ok((self.change_case)(&result))
    }
}

/// Splits at the first slash that no backslash escapes.
fn until_slash(text: &str) -> Option<(&str, &str)> {
    let mut chars = text.char_indices();
    while let Some((at, c)) = chars.next() {
        match c {
            '/' => return Some((&text[..at], &text[at + 1..])),
            '\\' => _ = chars.next(),
            _ => {}
        }
    }
    None
}

/// Rewrites the escapes that mean something else in Java: its classes cover only ASCII, it has
/// `\Q...\E`, and a backslash before any punctuation is that character.
fn translate(pattern: &str) -> String {
    const POSIX: [&str; 10] =
        ["Lower", "Upper", "Alpha", "Digit", "Alnum", "Punct", "Graph", "Print", "Blank", "Space"];
    let literal = |c: char| format!(r"\x{{{:x}}}", u32::from(c));
    let mut result = String::new();
    let mut rest = pattern;
    while let Some((before, escaped)) = rest.split_once('\\') {
        result.push_str(before);
        let mut chars = escaped.chars();
        let Some(c) = chars.next() else { return result + "\\" };
        rest = chars.as_str();
        let braced = rest.strip_prefix('{').and_then(|it| it.split_once('}'));
        let class = match (c.to_ascii_lowercase(), braced) {
            ('w', _) => Some("word"),
            ('d', _) => Some("digit"),
            ('s', _) => Some("space"),
            ('p', Some((class, after))) if POSIX.contains(&class) => {
                rest = after;
                Some(class)
            }
            _ => None,
        };
        if let Some(class) = class {
            let not = if c.is_ascii_uppercase() { "^" } else { "" };
            result.push_str(&format!("[{not}[:{}:]]", class.to_lowercase()));
        } else if c == 'Q' {
            let (quoted, after) = rest.split_once(r"\E").unwrap_or((rest, ""));
            result.extend(quoted.chars().map(literal));
            rest = after;
        } else if c.is_ascii_alphanumeric() {
            result.extend(['\\', c]);
        } else {
            result.push_str(&literal(c));
        }
    }
    result + rest
}

/// Parses a replacement. Kafka keeps a reference to a group that does not exist as text.
fn pieces(replacement: &str, pattern: &Regex) -> Result<Vec<Piece>, String> {
    let groups = pattern.captures_len();
    let digit = |c: &char| c.to_digit(10).map(|digit| digit as usize);
    let mut pieces = Vec::new();
    let mut chars = replacement.chars().peekable();
    while let Some(c) = chars.next() {
        pieces.push(match (c, chars.peek().and_then(digit)) {
            ('\\', _) => Piece::Literal(chars.next().unwrap_or(c)),
            ('$', Some(mut index)) if index < groups => {
                chars.next();
                while let Some(longer) = chars.peek().and_then(digit).map(|it| index * 10 + it)
                    && longer < groups
                {
                    index = longer;
                    chars.next();
                }
                Piece::Group(index)
            }
            ('$', None) if chars.next_if_eq(&'{').is_some() => {
                let name: String = chars.by_ref().take_while(|c| *c != '}').collect();
                let index = pattern.capture_names().position(|it| it == Some(name.as_str()));
                Piece::Group(index.ok_or_else(|| format!("no group is named {name:?}"))?)
            }
            ('$', None) => return Err(r"write a literal $ as \$".to_owned()),
            ('$', Some(_)) if groups == 1 => return Err("the pattern has no groups".to_owned()),
            _ => Piece::Literal(c),
        });
    }
    Ok(pieces)
}
