//! Parses a schema together with the schemas that it references.

use std::collections::HashSet;

use kelda_serdes::Schema;

use crate::error::{Result, failure};
use crate::record::Reference;
use crate::state::{Content, State};
use crate::subject;

/// Direct and indirect references of one schema.
pub(crate) const REFERENCES_MAX: usize = 500;
const CHAIN_MAX: usize = 32;

struct Imports<'a> {
    state: &'a State,
    context: &'a str,
    root: &'a Content,
    seen: HashSet<&'a str>,
    /// Names and texts, each after those that it references.
    found: Vec<(&'a str, &'a str)>,
}

impl<'a> Imports<'a> {
    fn add(&mut self, context: &'a str, reference: &'a Reference, depth: usize) -> Result<()> {
        if !self.seen.insert(&reference.name) {
            return Ok(());
        }
        if depth > CHAIN_MAX || self.seen.len() > REFERENCES_MAX {
            return Err(failure!(
                INVALID_SCHEMA,
                "Invalid schema: a schema may reach {REFERENCES_MAX} references, in chains of at \
                 most {CHAIN_MAX}"
            ));
        }
        // If a name stands for two versions, the schema's own choice applies.
        let own = self.root.references.iter().find(|it| it.name == reference.name);
        let (context, reference) = own.map_or((context, reference), |own| (self.context, own));
        let target = subject::qualify(context, &reference.subject);
        let target = self.state.version(&target, reference.version);
        let target = target.filter(|it| it.content.format == self.root.format);
        let Some(target) = target else {
            let (Reference { name, subject, version }, format) =
                (reference, self.root.format.name());
            return Err(failure!(
                INVALID_SCHEMA,
                "Invalid schema: reference '{name}' needs a schema of type {format} as version \
                 {version} of subject '{subject}'"
            ));
        };
        for next in &target.content.references {
            self.add(target.context(), next, depth + 1)?;
        }
        self.found.push((&reference.name, &target.content.text));
        Ok(())
    }
}

pub(crate) fn parse(state: &State, context: &str, root: &Content) -> Result<Schema> {
    let mut imports = Imports { state, context, root, seen: HashSet::new(), found: Vec::new() };
    root.references.iter().try_for_each(|reference| imports.add(context, reference, 1))?;
    Schema::parse(root.format, &root.text, &imports.found)
        .map_err(|error| failure!(INVALID_SCHEMA, "Invalid {} schema: {error}", root.format.name()))
}
