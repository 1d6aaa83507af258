//! Respells an option's `{ ... }` value, which protox returns with a space between all tokens.
//!
//! Java's parser needs signs and dotted names in one piece, braces, commas and a colon before a
//! list, and takes each escaped byte for a character. Nothing else changes, because the GUID of a
//! schema depends on its text. Besides Protobuf's text format, this reads the forms that Java adds.

use std::iter::Peekable;

use prost_reflect::{ExtensionDescriptor, FieldDescriptor, Kind, MessageDescriptor};

use super::options::quote;
use super::text::OPTION_DEPTH_MAX;

/// Whether a value has a `[host/Type] { ... }`, which Java's parser cannot read.
pub(super) fn expands_any(tokens: &str) -> bool {
    Tokens(tokens).any(|token| token == "/")
}

/// The value with its braces for a schema's text, or `None` if `tokens` are malformed.
pub(super) fn for_clients(tokens: &str) -> Option<String> {
    respell(tokens, None, true)
}

/// The value for prost-reflect, which knows extensions only by their full names.
pub(super) fn qualified(tokens: &str, kind: &Kind) -> Option<String> {
    respell(tokens, kind.as_message(), false)
}

fn respell(tokens: &str, message: Option<&MessageDescriptor>, unescapes: bool) -> Option<String> {
    let tokens = Tokens(tokens).peekable();
    let mut it = Speller { tokens, out: "{ ".to_owned(), unescapes };
    it.fields(message, None, OPTION_DEPTH_MAX)?;
    let end = if it.out.len() == 2 { " }" } else { "}" };
    Some(it.out + end)
}

/// The length of the string literal that starts `text`, or of all of it if that has no end.
pub(super) fn literal_length(text: &str) -> usize {
    let mut is_escaped = false;
    let end = text.bytes().skip(1).position(|byte| {
        let is_end = byte == b'"' && !is_escaped;
        is_escaped = byte == b'\\' && !is_escaped;
        is_end
    });
    end.map_or(text.len(), |at| at + 2)
}

/// The tokens of a text that has one space after each.
pub(super) struct Tokens<'a>(pub(super) &'a str);

impl<'a> Iterator for Tokens<'a> {
    type Item = &'a str;

    fn next(&mut self) -> Option<&'a str> {
        let rest = Some(self.0).filter(|it| !it.is_empty())?;
        let start = if rest.starts_with('"') { literal_length(rest) } else { 0 };
        let (token, rest) =
            rest.split_at(rest[start..].find(' ').map_or(rest.len(), |n| start + n));
        self.0 = rest.strip_prefix(' ').unwrap_or(rest);
        Some(token)
    }
}

fn is_identifier(token: &str) -> bool {
    token.starts_with(|c: char| !c.is_ascii_digit())
        && token.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
}

fn is_number(token: &str) -> bool {
    token.starts_with(|c: char| c.is_ascii_digit())
        && token.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.')
}

struct Speller<'a> {
    tokens: Peekable<Tokens<'a>>,
    out: String,
    unescapes: bool,
}

impl Speller<'_> {
    fn push(&mut self, token: &str) {
        self.out.extend([token, " "]);
    }

    fn skip(&mut self, token: &str) -> bool {
        self.tokens.next_if_eq(&token).is_some()
    }

    /// Reads up to the token `end`, or without one, to the end of the input.
    fn fields(
        &mut self,
        message: Option<&MessageDescriptor>,
        end: Option<&str>,
        levels: usize,
    ) -> Option<()> {
        let levels = levels.checked_sub(1)?;
        while self.tokens.peek().copied() != end {
            let kind = self.name(message)?;
            let message = kind.as_ref().and_then(Kind::as_message);
            let has_colon = self.skip(":");
            if has_colon || self.tokens.peek() == Some(&"[") {
                self.push(":");
            }
            self.value(message, has_colon, levels)?;
            if self.skip(",") || self.skip(";") {
                self.push(",");
            }
        }
        self.tokens.next();
        Some(())
    }

    /// Joins the identifiers from `first` on, for as long as one of `separators` follows.
    fn joined(&mut self, first: &str, separators: &[&str]) -> Option<String> {
        let mut name = Some(first).filter(|it| is_identifier(it))?.to_owned();
        while let Some(separator) = self.tokens.next_if(|it| separators.contains(it)) {
            name.extend([separator, self.tokens.next().filter(|it| is_identifier(it))?]);
        }
        Some(name)
    }

    /// A name that may have a leading dot, up to the token `end`.
    fn enclosed(&mut self, separators: &[&str], end: &str) -> Option<String> {
        let dot = if self.skip(".") { "." } else { "" };
        let first = self.tokens.next()?;
        let name = self.joined(first, separators)?;
        self.skip(end).then(|| format!("{dot}{name}"))
    }

    /// Returns the field's type, if that is known.
    fn name(&mut self, message: Option<&MessageDescriptor>) -> Option<Option<Kind>> {
        if self.skip("(") {
            let name = self.enclosed(&["."], ")")?;
            self.push(&format!("( {name} )"));
            return Some(None);
        }
        if !self.skip("[") {
            let first = self.tokens.next()?;
            let name = self.joined(first, &["."])?;
            self.push(&name);
            return Some(message.and_then(|it| field(it, &name)).map(|it| it.kind()));
        }
        let name = self.enclosed(&[".", "/"], "]")?;
        if let Some((_, packed)) = name.rsplit_once('/') {
            self.push(&format!("[{name}]"));
            let packed = message.and_then(|it| it.parent_pool().get_message_by_name(packed));
            return Some(packed.map(Kind::Message));
        }
        let found = message.and_then(|it| extension(it, &name));
        self.push(&format!("[{}]", found.as_ref().map_or(&*name, |it| it.full_name())));
        Some(found.map(|it| it.kind()))
    }

    fn list(
        &mut self,
        message: Option<&MessageDescriptor>,
        may_be_scalar: bool,
        levels: usize,
    ) -> Option<()> {
        self.push("[");
        while !self.skip("]") {
            // Only a list in a list counts as a level.
            let levels = levels.checked_sub((self.tokens.peek() == Some(&"[")).into())?;
            self.value(message, may_be_scalar, levels)?;
            let has_comma = self.skip(",");
            if self.tokens.peek() != Some(&"]") {
                has_comma.then(|| self.push(","))?;
            }
        }
        self.push("]");
        Some(())
    }

    fn value(
        &mut self,
        message: Option<&MessageDescriptor>,
        may_be_scalar: bool,
        levels: usize,
    ) -> Option<()> {
        let is_word = |token: &&str| is_identifier(token) || is_number(token);
        match self.tokens.next()? {
            start @ ("{" | "<") => {
                self.push("{");
                self.fields(message, Some(if start == "{" { "}" } else { ">" }), levels)?;
                self.push("}");
            }
            "[" => self.list(message, may_be_scalar, levels)?,
            _ if !may_be_scalar => return None,
            "-" => {
                let number = self.tokens.next().filter(is_word)?;
                self.push(&format!("-{number}"));
            }
            first if first.starts_with('"') => {
                let mut literals = vec![first];
                literals.extend(std::iter::from_fn(|| {
                    self.tokens.next_if(|token| token.starts_with('"'))
                }));
                match unescaped(&literals).filter(|_| self.unescapes) {
                    Some(literal) => self.push(&literal),
                    None => literals.into_iter().for_each(|literal| self.push(literal)),
                }
            }
            number if is_number(number) => self.push(number),
            first => {
                let word = self.joined(first, &[".", "-"])?;
                self.push(&word);
            }
        }
        Some(())
    }
}

/// A group has the name of its type in the text format.
pub(super) fn field(message: &MessageDescriptor, name: &str) -> Option<FieldDescriptor> {
    let field = message.get_field_by_name(name);
    field.or_else(|| message.get_field_by_name(&name.to_ascii_lowercase()))
}

/// protoc looks for a relative name in the scopes around the extended message.
fn extension(message: &MessageDescriptor, name: &str) -> Option<ExtensionDescriptor> {
    let own = message.full_name();
    let found = message.extensions().filter_map(|it| {
        let scope = it.full_name().strip_suffix(name)?;
        let is_around = (scope.is_empty() || scope.ends_with('.')) && own.starts_with(scope);
        // The text format has no leading dot, so a full name is useless where a scope hides its start.
        let is_hidden = own.split('.').skip(1).any(|part| scope.split('.').next() == Some(part));
        let rank = (scope.is_empty(), scope.len());
        (is_around && !is_hidden).then_some((rank, it))
    });
    found.max_by_key(|it| it.0).map(|it| it.1)
}

/// Adjacent literals of protox as one, if they have escaped printable characters.
fn unescaped(literals: &[&str]) -> Option<String> {
    let mut bytes = Vec::new();
    for literal in literals {
        let mut rest = literal.strip_prefix('"')?.strip_suffix('"')?.bytes();
        while let Some(byte) = rest.next() {
            if byte != b'\\' {
                bytes.push(Some(byte).filter(u8::is_ascii)?);
                continue;
            }
            bytes.push(match rest.next()? {
                b'n' => b'\n',
                b'r' => b'\r',
                b't' => b'\t',
                b'x' => {
                    let mut digit = || char::from(rest.next()?).to_digit(16);
                    u8::try_from(digit()? * 16 + digit()?).ok()?
                }
                byte @ (b'\\' | b'\'' | b'"') => byte,
                _ => return None,
            });
        }
    }
    Some(quote(&bytes)).filter(|literal| !literal.is_ascii())
}
