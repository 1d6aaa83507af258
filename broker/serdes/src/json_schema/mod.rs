//! JSON Schema, drafts 4 to 2020-12.
//!
//! Parsing resolves the references and lowers every draft to one [`graph`] of constraints. The
//! compatibility check and the validation of records both work on that graph.

mod check;
mod conventional;
mod draft;
mod facets;
mod field;
mod graph;
mod inline;
mod loadable;
mod lower;
mod number;
mod pattern;
mod records;
mod resolve;
#[cfg(test)]
mod tests;
pub(crate) mod text;

use std::sync::OnceLock;

use self::graph::Graph;
use self::records::RecordValidator;
use crate::Error;
use crate::json::Json;

/// A parsed schema with its references resolved.
#[derive(Debug)]
pub(crate) struct Schema {
    canonical: String,
    /// The name and the text of each reference.
    imports: Vec<(String, String)>,
    graph: Graph,
    /// Compiled by the first `encode`, which the registry never calls.
    validator: OnceLock<Result<Box<RecordValidator>, Error>>,
}

impl Schema {
    pub(crate) fn parse(text: &str, imports: &[(&str, &str)]) -> Result<Self, Error> {
        let (root, parsed) = documents(text, imports.iter().copied())?;
        let graph = lower::lower(&resolve::Resolver::new(&root, &parsed)?)?;
        let imports = imports.iter().map(|&(name, text)| (name.into(), text.into())).collect();
        Ok(Self { canonical: text::compact(text)?, imports, graph, validator: OnceLock::new() })
    }

    fn documents(&self) -> Result<Documents<'_>, Error> {
        documents(&self.canonical, self.imports.iter().map(|it| (&*it.0, &*it.1)))
    }

    pub(crate) fn inlined(&self) -> Option<String> {
        let (root, imports) = self.documents().ok()?;
        inline::inlined(&resolve::Resolver::new(&root, &imports).ok()?)
    }

    pub(crate) fn tolerates(&self, writer: &Self, is_lenient: bool) -> bool {
        let [reader, writer] = [self, writer].map(Self::documents);
        let (Ok(reader), Ok(writer)) = (reader, writer) else { return false };
        match [&reader, &writer].map(|(root, imports)| resolve::Resolver::new(root, imports)) {
            [Ok(reader), Ok(writer)] => conventional::tolerates(&reader, &writer, is_lenient),
            _ => false,
        }
    }

    pub(crate) fn has_field(&self, name: &str) -> bool {
        self.graph.at(self.graph.root).target().named(graph::Keyword::Property, name).is_some()
    }

    pub(crate) fn validate(&self) -> Result<(), Error> {
        draft::validate(&Json::parse(&self.canonical)?, draft::Draft::DEFAULT, &mut Vec::new())?;
        let (root, imports) = self.documents()?;
        loadable::check(&resolve::Resolver::new(&root, &imports)?)?;
        self.graph.chain_length().map(drop)
    }

    pub(crate) fn canonical(&self) -> String {
        self.canonical.clone()
    }

    pub(crate) fn normalized(&self) -> String {
        text::normalized(&self.canonical).expect("the canonical text is JSON")
    }

    pub(crate) fn pretty(&self) -> String {
        text::pretty(&self.canonical)
    }

    pub(crate) fn incompatibilities(&self, writer: &Self) -> Vec<String> {
        check::incompatibilities(&self.graph, &writer.graph)
    }

    /// Does not validate: serializers need not, and an invalid record should still be readable.
    pub(crate) fn decode(&self, payload: &[u8]) -> Result<String, Error> {
        let text = std::str::from_utf8(payload);
        let text = text.map_err(|error| Error::new(format!("invalid JSON: {error}")))?;
        Ok(text::escape_controls(&text::compact(text)?))
    }

    pub(crate) fn encode(&self, json: &str, _message: Option<&str>) -> Result<Vec<u8>, Error> {
        let validator =
            self.validator.get_or_init(|| RecordValidator::new(&self.graph).map(Box::new));
        validator.as_ref().map_err(Error::clone)?.validate(&self.graph, &Json::parse(json)?)?;
        Ok(text::compact(json)?.into_bytes())
    }
}

/// A schema, and its references by name.
type Documents<'a> = (Json, Vec<(&'a str, Json)>);

fn documents<'a>(
    text: &str,
    imports: impl Iterator<Item = (&'a str, &'a str)>,
) -> Result<Documents<'a>, Error> {
    let imports = imports.map(|(name, text)| match document(text) {
        Ok(json) => Ok((name, json)),
        Err(error) => Err(Error::new(format!("reference {}: {error}", text::quoted(name)))),
    });
    Ok((document(text)?, imports.collect::<Result<_, _>>()?))
}

/// Parses one text. Members are sorted, so that normalisation cannot change a schema's meaning.
fn document(text: &str) -> Result<Json, Error> {
    let mut json = Json::parse(text)?;
    if !matches!(json, Json::Object(_) | Json::Bool(_)) {
        let kind = json.kind();
        return Err(Error::new(format!(
            "a JSON Schema must be an object or a boolean, not {kind}"
        )));
    }
    json.sort_keys();
    Ok(json)
}
