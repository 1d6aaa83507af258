//! Resolves `$ref` among a schema and its registry references. A URL is only a name.

use std::collections::HashMap;
use std::ptr;

use jsonschema::{Uri, uri};
use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, utf8_percent_encode};

use super::draft::{Draft, subschemas};
use super::text::quoted;
use crate::Error;
use crate::json::Json;

/// The base URI of a schema without `$id`.
const DEFAULT_BASE: &str = "registry://schemas/";
const URI_BYTES_MAX: usize = 2048;
const RESOURCES_MAX: usize = 10_000;
/// Characters that appear in reference names but not in URIs.
const ESCAPED: &AsciiSet = &CONTROLS.add(b' ').add(b'"').add(b'<').add(b'>').add(b'\\').add(b'|');

/// A document, or a subschema with a base URI of its own.
struct Resource<'a> {
    json: &'a Json,
    base: Uri<String>,
    draft: Draft,
    /// The resource at the root of the same text.
    document: usize,
}

/// A subschema with the resource that contains it.
#[derive(Clone, Copy)]
pub(super) struct Located<'a> {
    pub(super) json: &'a Json,
    resource: usize,
}

#[derive(Default)]
pub(super) struct Resolver<'a> {
    /// The root schema is the first.
    resources: Vec<Resource<'a>>,
    by_address: HashMap<*const Json, usize>,
    by_name: HashMap<&'a str, usize>,
    by_uri: HashMap<String, usize>,
    anchors: HashMap<(usize, String), &'a Json>,
    /// How many subschemas declare each dynamic anchor.
    dynamic: HashMap<&'a str, usize>,
}

impl<'a> Resolver<'a> {
    pub(super) fn new(root: &'a Json, imports: &'a [(&'a str, Json)]) -> Result<Self, Error> {
        let default = uri::from_str(DEFAULT_BASE).expect("a valid URI");
        let mut resolver = Self::default();
        resolver.add_document(root, default.clone(), Draft::DEFAULT)?;
        let (base, draft) = (resolver.resources[0].base.clone(), resolver.resources[0].draft);
        for (name, json) in imports {
            let location = join(&base, name).or_else(|| join(&default, name));
            let location = location.unwrap_or_else(|| default.clone());
            resolver.by_name.insert(name, resolver.resources.len());
            resolver.by_uri.entry(location.to_string()).or_insert(resolver.resources.len());
            resolver.add_document(json, location, draft)?;
        }
        Ok(resolver)
    }

    fn add_document(
        &mut self,
        json: &'a Json,
        location: Uri<String>,
        draft: Draft,
    ) -> Result<(), Error> {
        let draft = Draft::of(json).unwrap_or(draft);
        let base = id(json, draft).and_then(|id| join(&location, id)).unwrap_or(location);
        let document = self.resources.len();
        self.add_resource(Resource { json, base, draft, document })?;
        self.index(json, document)
    }

    fn add_resource(&mut self, resource: Resource<'a>) -> Result<usize, Error> {
        let index = self.resources.len();
        if index == RESOURCES_MAX {
            return Err(Error::new(format!("more than {RESOURCES_MAX} subschemas have an $id")));
        }
        self.by_address.insert(resource.json, index);
        self.by_uri.entry(resource.base.to_string()).or_insert(index);
        self.resources.push(resource);
        Ok(index)
    }

    /// Records the anchors and resources in a subschema.
    fn index(&mut self, json: &'a Json, resource: usize) -> Result<(), Error> {
        let Resource { draft, document, .. } = self.resources[resource];
        let anchors = [
            id(json, draft).map(|id| split_fragment(id).1),
            json.get("$anchor").and_then(Json::as_str),
            dynamic_anchor(json),
        ];
        for anchor in anchors.into_iter().flatten() {
            self.anchors.entry((resource, anchor.to_owned())).or_insert(json);
        }
        if let Some(anchor) = dynamic_anchor(json) {
            *self.dynamic.entry(anchor).or_default() += 1;
        }
        for (_, json) in subschemas(json) {
            let draft = Draft::of(json).unwrap_or(draft);
            let base = id(json, draft)
                .filter(|id| !split_fragment(id).0.is_empty())
                .filter(|_| draft >= Draft::V2019 || json.get("$ref").is_none())
                .and_then(|id| join(&self.resources[resource].base, id));
            let inner = match base {
                Some(base) => self.add_resource(Resource { json, base, draft, document })?,
                None => resource,
            };
            self.index(json, inner)?;
        }
        Ok(())
    }

    pub(super) fn root(&self) -> Located<'a> {
        Located { json: self.resources[0].json, resource: 0 }
    }

    pub(super) fn draft(&self, at: Located<'a>) -> Draft {
        self.resources[at.resource].draft
    }

    /// Locates `json`, which is a part of `parent`.
    pub(super) fn enter(&self, parent: Located<'a>, json: &'a Json) -> Located<'a> {
        let own = self.by_address.get(&ptr::from_ref(json));
        Located { json, resource: own.copied().unwrap_or(parent.resource) }
    }

    pub(super) fn resolve(&self, from: Located<'a>, reference: &str) -> Result<Located<'a>, Error> {
        let failed = |why| Error::new(format!("cannot resolve $ref {}: {why}", quoted(reference)));
        let (name, fragment) = split_fragment(reference);
        let fragment = percent_decode_str(fragment).decode_utf8_lossy();
        let current = &self.resources[from.resource];
        let target = if name.is_empty() {
            // Generators put an `$id` on subschemas and still point into the whole document.
            self.find(from.resource, &fragment).or_else(|| self.find(current.document, &fragment))
        } else {
            let named = self.by_name.get(name).or_else(|| self.by_name.get(reference));
            let resource = named.or_else(|| self.by_uri.get(join(&current.base, name)?.as_str()));
            let why = "the schema has no reference of that name, and URLs and files are never read";
            self.find(*resource.ok_or_else(|| failed(why))?, &fragment)
        };
        target
            .filter(|target| matches!(target.json, Json::Object(_) | Json::Bool(_)))
            .ok_or_else(|| failed("the document has no subschema at that location"))
    }

    /// Returns where a dynamic reference with the static target `target` leads, or `None` if that
    /// depends on the path through the schema.
    pub(super) fn rebind(&self, target: Located<'a>, reference: &str) -> Option<Located<'a>> {
        let anchor = split_fragment(reference).1;
        if dynamic_anchor(target.json) != Some(anchor) {
            return Some(target);
        }
        // The outermost declaration wins, and every path starts in the root resource.
        match self.anchors.get(&(0, anchor.to_owned())) {
            Some(json) if dynamic_anchor(json) == Some(anchor) => {
                Some(Located { json, resource: 0 })
            }
            _ => self.dynamic.get(anchor).is_none_or(|&count| count == 1).then_some(target),
        }
    }

    /// Finds an anchor or a JSON pointer in a resource.
    fn find(&self, resource: usize, fragment: &str) -> Option<Located<'a>> {
        if !fragment.is_empty() && !fragment.starts_with('/') {
            return Some(Located {
                json: self.anchors.get(&(resource, fragment.to_owned()))?,
                resource,
            });
        }
        let root = Located { json: self.resources[resource].json, resource };
        fragment.split('/').skip(1).try_fold(root, |at, step| {
            let json = match at.json {
                Json::Array(items) => items.get(step.parse::<usize>().ok()?),
                other => other.get(&step.replace("~1", "/").replace("~0", "~")),
            };
            Some(self.enter(at, json?))
        })
    }
}

fn id(schema: &Json, draft: Draft) -> Option<&str> {
    // Jackson writes draft 4's `id` without `$schema`.
    let of_jackson = || schema.get("id")?.as_str().filter(|id| id.starts_with("urn:jsonschema:"));
    schema.get(if draft == Draft::V4 { "id" } else { "$id" }).map_or_else(of_jackson, Json::as_str)
}

/// `$recursiveAnchor` is a dynamic anchor without a name.
fn dynamic_anchor(schema: &Json) -> Option<&str> {
    match schema.get("$recursiveAnchor") {
        Some(Json::Bool(true)) => Some(""),
        _ => schema.get("$dynamicAnchor")?.as_str(),
    }
}

fn split_fragment(reference: &str) -> (&str, &str) {
    reference.split_once('#').unwrap_or((reference, ""))
}

/// Resolves a reference, without its fragment, against a base URI.
fn join(base: &Uri<String>, reference: &str) -> Option<Uri<String>> {
    let escaped = utf8_percent_encode(split_fragment(reference).0, ESCAPED).to_string();
    let joined = uri::resolve_against(&base.borrow(), &escaped).ok()?;
    (joined.as_str().len() <= URI_BYTES_MAX).then_some(joined)
}
