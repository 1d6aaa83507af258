//! Repairs the option values that earlier releases have stored in a form which Java cannot read.
//!
//! A repair needs no imports. It recognises only the layout of those releases, in which a value
//! takes one line, and never changes what a text means to protoc.

use super::aggregate::{self, Tokens, literal_length};

const VALUE_START: &str = " = { ";
const META_OPTIONS: [&str; 5] = ["file", "message", "field", "enum", "enum_value"];

/// `None` if the text needs no repair.
pub(crate) fn repaired(text: &str) -> Option<String> {
    if !text.contains(VALUE_START) {
        return None;
    }
    let mut out = String::with_capacity(text.len());
    for line in text.split_inclusive('\n') {
        let repair = split(line).and_then(|(head, value, tail)| {
            let respelled = aggregate::for_clients(value);
            Some([head, &respelled.or_else(|| with_whole_params(head, value))?, tail].concat())
        });
        out += repair.as_deref().unwrap_or(line);
    }
    Some(out).filter(|it| it != text)
}

/// The parts of a line before, between and after the braces of an option's value.
fn split(line: &str) -> Option<(&str, &str, &str)> {
    let (name, rest) = line.split_once(VALUE_START)?;
    let (value, tail) = rest.rsplit_once(" }")?;
    let is_option = !name.contains(['"', '\'', '/']);
    let is_last = ["", ",", ";", "];", "] {", "] {}"].contains(&tail.trim_end_matches('\n'));
    (is_option && is_last).then(|| (&line[..name.len() + " = ".len()], value, tail))
}

/// Adds the empty keys and values that the `params` of Confluent's options lack.
fn with_whole_params(head: &str, value: &str) -> Option<String> {
    let name = head.strip_suffix("_meta) = ")?.rsplit_once('(')?.1.trim_start_matches('.');
    name.strip_prefix("confluent.").filter(|it| META_OPTIONS.contains(it))?;
    let mut tokens = Tokens(value);
    tokens.find(|token| *token == "params:")?;
    let mut rest = tokens.0.strip_prefix('[')?;
    let mut out = format!("{{ {}", &value[..value.len() - rest.len()]);
    loop {
        rest = rest.strip_prefix('{')?;
        let [key, value] = ["key", "value"].map(|name| {
            let member = rest.trim_start_matches([',', ' ']).strip_prefix(name);
            let literal = member.and_then(|it| it.strip_prefix(": "));
            let Some(literal) = literal.filter(|it| it.starts_with('"')) else { return "\"\"" };
            let (literal, after) = literal.split_at(literal_length(literal));
            rest = after;
            literal
        });
        out += &format!("{{ key: {key}, value: {value} }}");
        rest = rest.trim_start_matches(' ').strip_prefix('}')?;
        let Some(next) = rest.strip_prefix(", ") else { return Some(format!("{out}{rest} }}")) };
        out += ", ";
        rest = next;
    }
}
