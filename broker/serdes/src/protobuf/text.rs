//! Parses `.proto` text with protox, after a pass that bounds what protox does not.

use std::collections::HashSet;

use prost_reflect::prost_types::{DescriptorProto, FileDescriptorProto};

use super::check::{EDITIONS, NAME_BYTES_MAX};
use super::tree;
use crate::{Error, SCHEMA_BYTES_MAX};

pub(super) const OPTION_DEPTH_MAX: usize = 32;
const TOKENS_MAX: usize = 500_000;
/// protox rejects a reserved name that starts with an underscore, so each is parsed with this prefix.
const RESERVED_PREFIX: char = 'r';
/// Connectors derive packages from names with hyphens, which protox gets as this.
pub(super) const HYPHEN: &str = "_0hyphen0_";

pub(super) fn parse(text: &str) -> Result<FileDescriptorProto, Error> {
    let text = prepare(text)?;
    let mut file: FileDescriptorProto = protox::file::File::from_source("", &text)
        .map_err(|error| {
            // Only the `Debug` form has the position, as `FILE:LINE:COLUMN: reason`.
            let error = format!("{error:?}");
            Error::new(
                error
                    .strip_prefix(':')
                    .map_or_else(|| error.clone(), |rest| format!("line {rest}")),
            )
        })?
        .into();
    if text.trim_start().starts_with("syntax") {
        file.syntax.get_or_insert_with(|| "proto2".to_owned());
    }
    if text.contains(HYPHEN) {
        restore_hyphens(&mut file);
    }
    let restore = |name: &mut String| *name = name.replacen(RESERVED_PREFIX, "", 1);
    file.enum_type.iter_mut().flat_map(|item| &mut item.reserved_name).for_each(restore);
    tree::edit_messages(&mut file.message_type, &mut |message| {
        let of_enums = message.enum_type.iter_mut().flat_map(|item| &mut item.reserved_name);
        of_enums.chain(&mut message.reserved_name).for_each(restore);
        // Confluent's Java serializer spells out map entries.
        if let Some(options) = &mut message.options
            && tree::flag(&options.uninterpreted_option, "map_entry") == Some(true)
        {
            options.map_entry = Some(true);
        }
        rename_synthetic_oneofs(message);
    });
    Ok(file)
}

fn restore_hyphens(file: &mut FileDescriptorProto) {
    let restore = |name: &mut Option<String>| *name = name.take().map(|it| it.replace(HYPHEN, "-"));
    restore(&mut file.package);
    tree::edit_fields(file, |it| {
        [&mut it.type_name, &mut it.extendee].into_iter().for_each(restore)
    });
    for method in file.service.iter_mut().flat_map(|service| &mut service.method) {
        [&mut method.input_type, &mut method.output_type].into_iter().for_each(restore);
    }
}

/// protox names the oneof of `optional id` `_id`, even if another field has that name.
fn rename_synthetic_oneofs(message: &mut DescriptorProto) {
    let declared =
        message.oneof_decl.len() - message.field.iter().filter(|f| f.proto3_optional()).count();
    let (declared, synthetic) = message.oneof_decl.split_at_mut(declared);
    if synthetic.is_empty() {
        return;
    }
    let names = message.field.iter().map(|f| f.name()).chain(declared.iter().map(|o| o.name()));
    let taken: HashSet<&str> = names.collect();
    for (index, oneof) in synthetic.iter_mut().enumerate() {
        if taken.contains(oneof.name()) {
            oneof.name = Some(format!("X{index}{}", oneof.name()));
        }
    }
}

/// Checks the limits, blanks out comments and escapes non-ASCII characters in strings. Without
/// optimisation, protox's lexer recurses for each non-ASCII character.
pub(super) fn prepare(text: &str) -> Result<String, Error> {
    let mut scan = Scan::default();
    let mut rest = text.strip_prefix('\u{feff}').unwrap_or(text);
    while !rest.is_empty() {
        let length = scan.advance(rest).map_err(|reason| {
            Error::new(format!("line {}: {reason}", scan.out.matches('\n').count() + 1))
        })?;
        rest = &rest[length..];
    }
    Ok(scan.out)
}

#[derive(Default)]
struct Scan<'a> {
    out: String,
    tokens: usize,
    previous: &'a str,
    before_previous: &'a str,
    /// The first token of the current statement.
    keyword: &'a str,
    /// The type of the field that the statement declares.
    field_type: &'a str,
    /// The statement has had a `=` or a `[`.
    is_after_name: bool,
    /// The length of the current dotted name.
    name_bytes: usize,
    /// Open `{` and `<` in the current option value.
    braces: usize,
    angles: usize,
    /// protox copies the options of an `extensions` statement for each further range.
    further_ranges: usize,
    in_range_options: bool,
    copied_bytes: usize,
}

fn is_word(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == '_'
}

/// Whether a word can be the part of a number that has its exponent, as in `1e9`, `1.e9` and `1e+9`.
fn has_exponent(word: &str) -> bool {
    word.trim_end_matches(['f', 'F'])
        .trim_matches(|c: char| c.is_ascii_digit())
        .eq_ignore_ascii_case("e")
}

impl<'a> Scan<'a> {
    /// Consumes one token, comment or run of spaces, and returns its length.
    fn advance(&mut self, rest: &'a str) -> Result<usize, String> {
        let is_space = |c: char| c.is_ascii_whitespace() || c == '\x0b';
        let blank = if rest.starts_with("//") || (self.braces > 0 && rest.starts_with('#')) {
            rest.find('\n').unwrap_or(rest.len())
        } else if let Some(comment) = rest.strip_prefix("/*") {
            comment.find("*/").ok_or("unterminated comment")? + 4
        } else {
            rest.find(|c| !is_space(c)).unwrap_or(rest.len())
        };
        if blank > 0 {
            self.out.extend(rest[..blank].chars().map(|c| if c == '\n' { c } else { ' ' }));
            return Ok(blank);
        }
        let length = match rest.chars().next().unwrap_or_default() {
            quote @ ('"' | '\'') => self.string(rest, quote)?,
            c if is_word(c) && !c.is_ascii_digit() && self.may_have_hyphens() => {
                let word = rest.split(|c| !is_word(c) && c != '-').next().unwrap_or(rest);
                self.out.push_str(&word.replace('-', HYPHEN));
                word.len()
            }
            // Confluent's Java serializer does not quote the default of bytes.
            c if is_word(c) && self.starts_default_of(&["bytes"]) => {
                let word = rest.split(|c| !is_word(c) && !".-".contains(c)).next().unwrap_or(rest);
                self.out.extend(["\"", word, "\""]);
                word.len()
            }
            // Its Go serializer prints these as Go does.
            _ if self.starts_default_of(&["float", "double"])
                && let Some(word) =
                    ["NaN", "+Inf", "-Inf"].iter().find(|it| rest.starts_with(**it)) =>
            {
                self.out.push_str(&word.trim_start_matches('+').to_ascii_lowercase());
                word.len()
            }
            c if is_word(c) => {
                let word = rest.split(|c| !is_word(c)).next().unwrap_or(rest);
                // protox accepts `-inf` as a default, but not as an option's value.
                self.out.push_str(if (self.previous, word) == ("-", "inf") {
                    "1e999"
                } else {
                    word
                });
                word.len()
            }
            // protox accepts options only after a range with an end.
            '[' if self.keyword == "extensions"
                && !self.in_range_options
                && matches!(self.before_previous, "extensions" | ",")
                && self.previous.starts_with(is_word) =>
            {
                self.out.extend([" to ", self.previous, " ["]);
                1
            }
            c if ".-+(){}[]<>,=:;/".contains(c) => {
                self.out.push(c);
                1
            }
            c => return Err(format!("unexpected character {c:?}")),
        };
        self.track(&rest[..length])?;
        Ok(length)
    }

    fn starts_default_of(&self, types: &[&str]) -> bool {
        [self.before_previous, self.previous] == ["default", "="]
            && types.contains(&self.field_type)
    }

    /// Whether the next word is outside of options and values.
    fn may_have_hyphens(&self) -> bool {
        self.braces == 0 && !self.is_after_name && self.keyword != "option"
    }

    fn string(&mut self, rest: &str, quote: char) -> Result<usize, String> {
        self.out.push(quote);
        if self.keyword == "reserved" && matches!(self.previous, "reserved" | ",") {
            self.out.push(RESERVED_PREFIX);
        }
        let mut is_escaped = false;
        for (at, c) in rest.char_indices().skip(1).take_while(|&(_, c)| c != '\n') {
            if c == '\0' || (is_escaped && !"abfnrtv?\\'\"xXuU01234567".contains(c)) {
                return Err("invalid escape or character in a string".into());
            } else if c.is_ascii() {
                self.out.push(c);
            } else {
                self.out.push_str(&format!("\\U{:08x}", u32::from(c)));
            }
            if c == quote && !is_escaped {
                return Ok(at + 1);
            }
            is_escaped = c == '\\' && !is_escaped;
        }
        Err("unterminated string".into())
    }

    fn track(&mut self, token: &'a str) -> Result<(), String> {
        if self.tokens == 0 && token == "edition" {
            return Err(EDITIONS.into());
        }
        // protox keeps three source locations for a range, and expands `1e308` in an option's value.
        self.tokens += match token {
            "," if matches!(self.keyword, "reserved" | "extensions") => 10,
            _ if self.braces > 0 && has_exponent(token) => 100,
            _ => 1,
        };
        if self.keyword.is_empty() {
            (self.keyword, self.further_ranges, self.in_range_options) = (token, 0, false);
        }
        if token == "=" && !self.is_after_name {
            self.field_type = self.before_previous;
        }
        self.is_after_name =
            matches!(token, "=" | "[") || self.is_after_name && !matches!(token, "{" | ";");
        self.name_bytes = match token {
            "." => self.name_bytes + 1,
            _ if !token.starts_with(is_word) => 0,
            _ if self.previous == "." => self.name_bytes + token.len(),
            _ => token.len(),
        };
        match token {
            "{" if self.braces > 0 => self.braces += 1,
            "{" if self.previous == "=" => (self.braces, self.angles) = (1, 0),
            "}" if self.braces > 0 => self.braces -= 1,
            "<" if self.braces > 0 => self.angles += 1,
            ">" => self.angles = self.angles.saturating_sub(1),
            "{" | "}" | ";" if self.braces == 0 => self.keyword = "",
            "," if !self.in_range_options => self.further_ranges += 1,
            "[" => self.in_range_options = self.keyword == "extensions",
            _ => {}
        }
        if self.in_range_options {
            self.tokens += self.further_ranges;
            self.copied_bytes =
                self.copied_bytes.saturating_add(self.further_ranges.saturating_mul(token.len()));
        }
        (self.before_previous, self.previous) = (self.previous, token);
        if self.tokens > TOKENS_MAX || self.copied_bytes > SCHEMA_BYTES_MAX {
            Err(format!("the file exceeds the limit of {TOKENS_MAX} tokens"))
        } else if self.name_bytes > NAME_BYTES_MAX + "repeated.".len() {
            Err(format!("a name exceeds the limit of {NAME_BYTES_MAX} bytes"))
        } else if self.braces + self.angles > OPTION_DEPTH_MAX {
            Err(format!("an option exceeds the limit of {OPTION_DEPTH_MAX} levels"))
        } else {
            Ok(())
        }
    }
}
