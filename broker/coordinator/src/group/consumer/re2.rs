//! Translates the syntax of RE2/J, which Kafka uses, to that of the `regex` crate.
//!
//! The two differ in details. RE2's `\w`, `\d`, `\s` and `\b` are ASCII, its classes have no nesting
//! and no set operations, and a brace or a hyphen that can mean nothing else is a literal.

use std::fmt::Write;

/// The largest count of a repetition.
const REPEAT_MAX: u32 = 1_000;

/// The parser of `regex` expands every item before its size limit applies, a Unicode class to
/// kilobytes. These two limits bound that memory.
const PATTERN_BYTES_MAX: usize = 32 << 10;
const UNICODE_CLASSES_MAX: usize = 256;

type Parsed<T> = Result<T, &'static str>;

/// What an escape or an item of a class stands for.
enum Item {
    Literal(char),
    /// Text that is valid inside a class and outside.
    Class(String),
}

struct Translator<'a> {
    rest: &'a str,
    out: String,
}

pub(super) fn translate(pattern: &str) -> Parsed<String> {
    let classes = pattern.matches(r"\p").count() + pattern.matches(r"\P").count();
    if pattern.len() > PATTERN_BYTES_MAX || classes > UNICODE_CLASSES_MAX {
        return Err("expression too large");
    }
    let mut translator = Translator { rest: pattern, out: String::new() };
    let mut follows_repetition = false;
    while let Some(next) = translator.next() {
        let is_repetition = translator.token(next)?;
        if is_repetition && follows_repetition {
            return Err("invalid nested repetition operator");
        }
        follows_repetition = is_repetition;
    }
    Ok(translator.out)
}

impl Translator<'_> {
    fn next(&mut self) -> Option<char> {
        let mut chars = self.rest.chars();
        let next = chars.next();
        self.rest = chars.as_str();
        next
    }

    fn take(&mut self, prefix: &str) -> bool {
        self.rest.strip_prefix(prefix).map(|rest| self.rest = rest).is_some()
    }

    fn push(&mut self, item: Item) {
        match item {
            Item::Literal(it) if it.is_ascii_alphanumeric() => self.out.push(it),
            Item::Literal(it) => _ = write!(self.out, r"\x{{{:x}}}", u32::from(it)),
            Item::Class(class) => self.out.push_str(&class),
        }
    }

    /// Translates the token that starts with `first`. Returns whether it is a repetition.
    fn token(&mut self, first: char) -> Parsed<bool> {
        match first {
            '*' | '+' | '?' => self.out.push(first),
            '{' if self.counts()? => {}
            _ => return self.atom(first).map(|()| false),
        }
        if self.take("?") {
            self.out.push('?');
        }
        Ok(true)
    }

    fn atom(&mut self, first: char) -> Parsed<()> {
        match first {
            '[' => self.class()?,
            '(' if self.take("?") => self.group()?,
            '(' | ')' | '|' | '^' | '$' | '.' => self.out.push(first),
            '\\' if self.take("Q") => {
                let (quoted, rest) = self.rest.split_once(r"\E").unwrap_or((self.rest, ""));
                quoted.chars().for_each(|it| self.push(Item::Literal(it)));
                self.rest = rest;
            }
            '\\' if self.take("A") => self.out.push_str(r"\A"),
            '\\' if self.take("z") => self.out.push_str(r"\z"),
            '\\' if self.take("b") => self.out.push_str(r"(?-u:\b)"),
            '\\' if self.take("B") => self.out.push_str(r"(?-u:\B)"),
            '\\' => {
                let item = self.escape()?;
                self.push(item);
            }
            _ => self.push(Item::Literal(first)),
        }
        Ok(())
    }

    /// Translates `N}`, `N,}` or `N,M}` after a brace. Returns false if the brace is a literal.
    fn counts(&mut self) -> Parsed<bool> {
        let end = self.rest.find(|it: char| !it.is_ascii_digit() && it != ',').unwrap_or(0);
        let (counts, rest) = self.rest.split_at(end);
        let is_number = |it: &str| {
            it == "0" || it.starts_with(|it| matches!(it, '1'..='9')) && !it.contains(',')
        };
        let (min, max) = counts.split_once(',').unwrap_or((counts, ""));
        if !rest.starts_with('}') || !is_number(min) || !(max.is_empty() || is_number(max)) {
            return Ok(false);
        }
        let is_small = |it: &str| it.is_empty() || it.parse().is_ok_and(|it: u32| it <= REPEAT_MAX);
        if !is_small(min) || !is_small(max) {
            return Err("invalid repeat count");
        }
        _ = write!(self.out, "{{{counts}}}");
        self.rest = &rest[1..];
        Ok(true)
    }

    /// Translates a group's name or flags, after `(?`.
    fn group(&mut self) -> Parsed<()> {
        const INVALID: &str = "invalid or unsupported Perl syntax";
        if self.take("P<") || self.take("<") {
            let (name, rest) = self.rest.split_once('>').ok_or(INVALID)?;
            if name.is_empty() || !name.chars().all(|it| it.is_ascii_alphanumeric() || it == '_') {
                return Err("invalid named capture");
            }
            self.rest = rest;
            self.out.push('(');
            return Ok(());
        }
        let end = self.rest.find(|it| !"imsU-".contains(it)).ok_or(INVALID)?;
        let (flags, rest) = self.rest.split_at(end);
        self.rest = rest;
        match self.next() {
            Some(')') if flags.is_empty() => {}
            Some(end @ (':' | ')')) => _ = write!(self.out, "(?{flags}{end}"),
            _ => return Err(INVALID),
        }
        Ok(())
    }

    /// Translates a class, after its opening bracket.
    fn class(&mut self) -> Parsed<()> {
        let opening = if self.take("^") { "[^" } else { "[" };
        self.out.push_str(opening);
        loop {
            let item = self.class_item()?;
            let is_range =
                matches!(item, Item::Literal(_)) && !self.rest.starts_with("-]") && self.take("-");
            self.push(item);
            if is_range {
                let end = match self.next().ok_or("unclosed character class")? {
                    '\\' => self.escape()?,
                    literal => Item::Literal(literal),
                };
                let Item::Literal(_) = end else { return Err("invalid character class range") };
                self.out.push('-');
                self.push(end);
            }
            if self.take("]") {
                self.out.push(']');
                return Ok(());
            }
        }
    }

    fn class_item(&mut self) -> Parsed<Item> {
        const NAMES: &str =
            "alnum alpha ascii blank cntrl digit graph lower print punct space upper word xdigit";
        if let Some((name, rest)) = self.rest.strip_prefix("[:").and_then(|it| it.split_once(":]"))
        {
            if !NAMES.split(' ').any(|known| known == name.strip_prefix('^').unwrap_or(name)) {
                return Err("invalid character class range");
            }
            self.rest = rest;
            return Ok(Item::Class(format!("[:{name}:]")));
        }
        match self.next().ok_or("unclosed character class")? {
            '\\' => self.escape(),
            literal => Ok(Item::Literal(literal)),
        }
    }

    /// Parses an escape after its backslash.
    fn escape(&mut self) -> Parsed<Item> {
        let first = self.next().ok_or("trailing backslash at end of expression")?;
        let ascii =
            |set| Item::Class(format!("[{}{set}]", if first.is_uppercase() { "^" } else { "" }));
        let is_octal = |it: char| it.is_digit(8);
        Ok(match first {
            'd' | 'D' => ascii("0-9"),
            'w' | 'W' => ascii("0-9A-Za-z_"),
            's' | 'S' => ascii(r"\t\n\f\r "),
            'p' | 'P' => {
                let name = self.argument(1)?;
                let is_negated = name.starts_with('^') != (first == 'P');
                let name = name.strip_prefix('^').unwrap_or(&name);
                Item::Class(format!(r"\{}{{{name}}}", if is_negated { 'P' } else { 'p' }))
            }
            'x' => Item::Literal(code_point(&self.argument(2)?, 16)?),
            // A single digit other than 0 would be a backreference.
            '0'..='7' if first == '0' || self.rest.starts_with(is_octal) => {
                let count = self.rest.chars().take(2).take_while(|it| is_octal(*it)).count();
                let (digits, rest) = self.rest.split_at(count);
                self.rest = rest;
                Item::Literal(code_point(&format!("{first}{digits}"), 8)?)
            }
            'a' => Item::Literal('\x07'),
            'f' => Item::Literal('\x0c'),
            'n' => Item::Literal('\n'),
            'r' => Item::Literal('\r'),
            't' => Item::Literal('\t'),
            'v' => Item::Literal('\x0b'),
            _ if first.is_ascii_alphanumeric() => return Err(INVALID_ESCAPE),
            _ => Item::Literal(first),
        })
    }

    /// The text between braces, or else the next `length` characters.
    fn argument(&mut self, length: usize) -> Parsed<String> {
        let parts = match self.rest.strip_prefix('{') {
            Some(braced) => braced.split_once('}'),
            None => self.rest.split_at_checked(length),
        };
        let (argument, rest) = parts.ok_or(INVALID_ESCAPE)?;
        self.rest = rest;
        Ok(argument.to_owned())
    }
}

const INVALID_ESCAPE: &str = "invalid escape sequence";

fn code_point(digits: &str, radix: u32) -> Parsed<char> {
    let number = u32::from_str_radix(digits, radix).ok().filter(|_| !digits.starts_with('+'));
    number.and_then(char::from_u32).ok_or(INVALID_ESCAPE)
}
