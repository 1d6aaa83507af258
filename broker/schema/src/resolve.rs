//! Parses a schema together with the schemas that it references.

use std::collections::{BTreeSet, HashMap};

use kelda_serdes::{Format, Schema};

use crate::content::Content;
use crate::error::{Result, failure};
use crate::record::Reference;
use crate::state::State;
use crate::subject;

/// Direct and indirect references of one schema.
pub(crate) const REFERENCES_MAX: usize = 500;
pub(crate) const CHAIN_MAX: usize = 100;

struct Imports<'a> {
    state: &'a State,
    context: &'a str,
    root: &'a Content,
    seen: HashMap<&'a str, &'a Content>,
    /// A name that stands for two schemas. The first one applies.
    ambiguous: Option<&'a str>,
    /// Names and texts, each after those that it references.
    found: Vec<(&'a str, &'a str)>,
    subjects: Vec<&'a str>,
}

impl<'a> Imports<'a> {
    fn add(&mut self, context: &'a str, reference: &'a Reference, depth: usize) -> Result<()> {
        // If a name stands for two versions, the schema's own choice applies.
        let own = self.root.references.iter().find(|it| it.name == reference.name);
        if self.root.format == Format::Json && own.is_some_and(|it| it.subject != reference.subject)
        {
            // A relative name can mean another file in each directory.
            self.ambiguous = Some(&reference.name);
        }
        let (context, reference) = own.map_or((context, reference), |own| (self.context, own));
        let target = subject::qualify(context, &reference.subject);
        let target = match reference.version {
            // Another registry may have stored this for the latest version.
            -1 => self.state.live(&target).next_back(),
            number => self.state.version(&target, number),
        };
        let fault = if target.is_some() { "has another type" } else { "does not exist" };
        let Some(target) = target.filter(|it| it.content.format == self.root.format) else {
            let (Reference { name, subject, version }, format) =
                (reference, self.root.format.name());
            return Err(failure!(
                INVALID_SCHEMA,
                "Invalid schema: reference '{name}' needs a schema of type {format} as version \
                 {version} of subject '{subject}', which {fault}"
            ));
        };
        self.subjects.push(&target.subject);
        if let Some(known) = self.seen.get(reference.name.as_str()) {
            if **known != *target.content {
                self.ambiguous = Some(&reference.name);
            }
            return Ok(());
        }
        self.seen.insert(&reference.name, &target.content);
        if depth > CHAIN_MAX || self.seen.len() > REFERENCES_MAX {
            return Err(failure!(
                INVALID_SCHEMA,
                "Invalid schema: a schema may reach {REFERENCES_MAX} references, in chains of at \
                 most {CHAIN_MAX}"
            ));
        }
        for next in &target.content.references {
            self.add(target.context(), next, depth + 1)?;
        }
        self.found.push((&reference.name, &target.content.text));
        Ok(())
    }
}

fn imports<'a>(state: &'a State, context: &'a str, root: &'a Content) -> Result<Imports<'a>> {
    let mut imports = Imports {
        state,
        context,
        root,
        seen: HashMap::new(),
        ambiguous: None,
        found: Vec::new(),
        subjects: Vec::new(),
    };
    root.references.iter().try_for_each(|reference| imports.add(context, reference, 1))?;
    Ok(imports)
}

/// The subjects that a schema references, directly or not.
pub(crate) fn subjects<'a>(
    state: &'a State,
    context: &'a str,
    root: &'a Content,
) -> Result<BTreeSet<&'a str>> {
    Ok(imports(state, context, root)?.subjects.into_iter().collect())
}

/// Rejects a new schema whose meaning would depend on the order of its references.
pub(crate) fn check_names(state: &State, context: &str, root: &Content) -> Result<()> {
    let Some(name) = imports(state, context, root)?.ambiguous else { return Ok(()) };
    Err(failure!(
        INVALID_SCHEMA,
        "Invalid schema: its references use the name '{name}' for two different schemas"
    ))
}

/// The memory that a decision needs for a schema, from the measured peaks of registrations.
/// Structure costs far more than text, so the size of the text alone says little.
fn parsed_bytes(format: Format, text: &str) -> usize {
    let (mut bytes, mut in_string, mut is_escaped) = (0, false, false);
    for byte in text.bytes() {
        bytes += match (format, byte) {
            (Format::Protobuf, b'{' | b';') => 4_500,
            (Format::Protobuf, b'<') => 8_000,
            (Format::Protobuf, b',' | b':' | b'=' | b'.') => 150,
            (Format::Protobuf, _) => 8,
            (_, b'{') if !in_string => 1_200,
            (_, b'[' | b',') if !in_string => 300,
            _ => 4,
        };
        in_string ^= byte == b'"' && !is_escaped;
        is_escaped = byte == b'\\' && !is_escaped;
    }
    if format == Format::Json { bytes + bytes / 2 } else { bytes }
}

/// `has_memory` gets the estimated size of the result.
pub(crate) fn parse(
    state: &State,
    context: &str,
    root: &Content,
    has_memory: &dyn Fn(usize) -> bool,
) -> Result<Schema> {
    let imports = imports(state, context, root)?.found;
    let texts = imports.iter().map(|(_, text)| *text).chain([&*root.text]);
    let bytes = texts.map(|text| parsed_bytes(root.format, text)).sum();
    if !has_memory(bytes) {
        return Err(failure!(TOO_LARGE, "The parsed schema would need {bytes} bytes of memory"));
    }
    Schema::parse(root.format, &root.text, &imports)
        .map_err(|error| failure!(INVALID_SCHEMA, "Invalid {} schema: {error}", root.format.name()))
}
