//! A blocking client for any schema registry with Confluent's REST API.

mod codec;
mod discovery;
mod error;
mod http;
mod lists;
mod side;

pub use kelda_schema::listing::{Use, segment};
use kelda_serdes::Format;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

pub use self::codec::{Decoded, Encoder, RecordType};
pub use self::discovery::RegistryArgs;
pub use self::error::Error;
pub use self::http::Http;
pub use self::side::Side;

/// Carries requests to a registry.
pub trait Transport {
    /// Returns the status and the body of the response. `path` starts with `/` and has the query.
    fn send(&self, method: &str, path: &str, body: Option<&[u8]>) -> Result<(u16, Vec<u8>), Error>;

    /// Whether the registry's URL selects a context.
    fn names_context(&self) -> bool {
        false
    }
}

/// A schema's import of a version of another subject.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Reference {
    /// The Avro type name, Protobuf import path or JSON Schema `$ref`.
    pub name: String,
    /// The subject of the imported schema.
    pub subject: String,
    /// Its version.
    pub version: i32,
}

impl Reference {
    /// A reference to `version` of `subject`.
    pub fn new(name: &str, subject: &str, version: i32) -> Self {
        Self { name: name.to_owned(), subject: subject.to_owned(), version }
    }
}

/// The text of a schema, with its format and references.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Definition {
    schema: String,
    schema_type: Option<String>,
    references: Option<Vec<Reference>>,
    #[serde(skip_deserializing, skip_serializing_if = "Option::is_none")]
    id: Option<i32>,
    /// The subject under which the registry has found an id, with its context.
    #[serde(skip_serializing)]
    subject: Option<String>,
    #[serde(skip_serializing)]
    guid: Option<String>,
}

impl Definition {
    /// A schema to register or check.
    pub fn new(format: Format, text: String, references: Vec<Reference>) -> Self {
        let schema_type = Some(format.name().to_owned());
        let references = Some(references);
        Self { schema: text, schema_type, references, id: None, subject: None, guid: None }
    }

    /// Sets the id that a subject in IMPORT mode gives the schema.
    #[must_use]
    pub fn with_id(self, id: Option<i32>) -> Self {
        Self { id, ..self }
    }

    /// The schema's text.
    pub fn text(&self) -> &str {
        &self.schema
    }

    /// `AVRO`, `PROTOBUF`, `JSON`, or a type that only another registry knows.
    pub fn type_name(&self) -> &str {
        self.schema_type.as_deref().unwrap_or("AVRO")
    }

    /// The direct references.
    pub fn references(&self) -> &[Reference] {
        self.references.as_deref().unwrap_or_default()
    }
}

/// A version of a subject.
#[derive(Clone, Debug, Deserialize)]
pub struct Version {
    /// The subject.
    pub subject: String,
    /// The version number.
    pub version: i32,
    /// The schema id.
    pub id: i32,
    /// The schema.
    #[serde(flatten)]
    pub definition: Definition,
}

/// The result of a compatibility check.
#[derive(Clone, Default, Debug)]
pub struct Verdict {
    /// Why the registry rejects the schema; empty if it accepts it.
    pub reasons: Vec<String>,
    /// What may break a reader although the registry accepts the schema.
    pub warnings: Vec<String>,
}

/// A registry, with a bounded cache of parsed schemas.
pub struct Registry<'a> {
    transport: Box<dyn Transport + 'a>,
    cache: codec::Cache,
}

/// An explicit `normalize=false` could override the subject's own setting.
fn normalizing(normalize: bool) -> &'static str {
    if normalize { "?normalize=true" } else { "" }
}

impl<'a> Registry<'a> {
    /// Sends no request yet.
    pub fn new(transport: impl Transport + 'a) -> Self {
        Self { transport: Box::new(transport), cache: codec::Cache::default() }
    }

    /// Sends any request. A status other than 2xx is an error.
    pub fn call<T: DeserializeOwned>(
        &self,
        method: &str,
        path: &str,
        body: Option<&Value>,
    ) -> Result<T, Error> {
        let body = body.map(Value::to_string);
        let (status, body) =
            self.transport.send(method, path, body.as_deref().map(str::as_bytes))?;
        if !(200..300).contains(&status) {
            let error = Error::of_response(status, &body);
            return Err(match error.code() {
                Some(404 | 405) => {
                    let hint =
                        format!("{error} for {method} {path}: is this the registry's base URL?");
                    error.with_message(hint)
                }
                _ => error,
            });
        }
        serde_json::from_slice(&body).map_err(|_| {
            Error::unusable(format!("the response to {method} {path} is not a schema registry's"))
        })
    }

    /// Sends a GET request.
    pub fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, Error> {
        self.call("GET", path, None)
    }

    /// The mode that applies to a subject, or `None` if the registry does not report it.
    pub fn mode(&self, subject: &str) -> Option<String> {
        let response =
            self.get::<Value>(&format!("/mode/{}?defaultToGlobal=true", segment(subject)));
        response.ok()?["mode"].as_str().map(str::to_owned)
    }

    /// Whether the subject's mode forbids changes.
    pub(crate) fn is_read_only(&self, subject: &str) -> bool {
        self.mode(subject).is_some_and(|it| it.starts_with("READONLY"))
    }

    /// One version of a subject, or the latest.
    pub fn version(
        &self,
        subject: &str,
        version: Option<i32>,
        deleted: bool,
    ) -> Result<Version, Error> {
        let number = version.map_or_else(|| "latest".to_owned(), |it| it.to_string());
        let path = format!("/subjects/{}/versions/{number}?deleted={deleted}", segment(subject));
        let mut found: Version = self.get(&path)?;
        // Apicurio prefers the version that has the number as its name.
        if version.is_some_and(|it| it > 0 && it != found.version) {
            let other = found.version;
            return Err(Error::invalid(format!("the registry has version {other} under {path}")));
        }
        found.definition.subject = Some(found.subject.clone());
        Ok(found)
    }

    /// The schema with this id. `subject` is a hint that selects the context.
    pub fn definition(&self, id: i32, subject: Option<&str>) -> Result<Definition, Error> {
        self.formatted(id, subject, "")
    }

    /// `query` is empty, or ends in `&`.
    fn formatted(&self, id: i32, subject: Option<&str>, query: &str) -> Result<Definition, Error> {
        let start = format!("/schemas/ids/{id}?{query}");
        let path = start.trim_end_matches(['?', '&']);
        let Some(subject) = subject else { return self.get(path) };
        match self.get(&format!("{start}subject={}", segment(subject))) {
            // The producer may name its subjects in another way.
            Err(error)
                if matches!(error.status(), Some(403 | 404)) && context(subject).is_empty() =>
            {
                self.get(path)
            }
            result => result,
        }
    }

    /// Registers a schema unless the subject has it, and returns its version.
    pub fn register(
        &self,
        subject: &str,
        definition: &Definition,
        normalize: bool,
    ) -> Result<Version, Error> {
        let path = format!("/subjects/{}/versions{}", segment(subject), normalizing(normalize));
        let response = self.call("POST", &path, Some(&json!(definition)))?;
        // Older registries return only the id.
        let mut registered: Version = serde_json::from_value(response)
            .or_else(|_| self.look_up(subject, definition, normalize))?;
        // Apicurio omits the type, and ignores a given id.
        registered.definition.schema_type.clone_from(&definition.schema_type);
        match definition.id.filter(|id| *id != registered.id) {
            None => Ok(registered),
            Some(id) => Err(Error::unusable(format!(
                "the registry has ignored the id {id}: version {} has the id {}",
                registered.version, registered.id
            ))),
        }
    }

    /// The subject's version that has this schema.
    pub fn look_up(
        &self,
        subject: &str,
        definition: &Definition,
        normalize: bool,
    ) -> Result<Version, Error> {
        let path = format!("/subjects/{}{}", segment(subject), normalizing(normalize));
        self.call("POST", &path, Some(&json!(definition)))
    }

    /// The reasons why the subject's compatibility level rejects a schema; empty if it accepts it.
    /// With `version`, the schema is compared with only that version.
    pub fn incompatibilities(
        &self,
        subject: &str,
        version: Option<i32>,
        definition: &Definition,
    ) -> Result<Vec<String>, Error> {
        self.check(subject, version, definition, false).map(|it| it.reasons)
    }

    /// Those reasons, with warnings.
    pub fn check(
        &self,
        subject: &str,
        version: Option<i32>,
        definition: &Definition,
        normalize: bool,
    ) -> Result<Verdict, Error> {
        #[derive(Deserialize)]
        struct Body {
            is_compatible: bool,
            messages: Option<Vec<String>>,
            warnings: Option<Vec<String>>,
        }
        let (subject, version) =
            (segment(subject), version.map(|it| format!("/{it}")).unwrap_or_default());
        let normalize = normalizing(normalize).replace('?', "&");
        let path = format!(
            "/compatibility/subjects/{subject}/versions{version}?verbose=true&warnings=true{normalize}"
        );
        let verdict: Body = self.call("POST", &path, Some(&json!(definition)))?;
        let reasons = match verdict.messages {
            _ if verdict.is_compatible => Vec::new(),
            Some(messages) if !messages.is_empty() => messages,
            _ => vec!["the registry gave no reason".to_owned()],
        };
        Ok(Verdict { reasons, warnings: verdict.warnings.unwrap_or_default() })
    }

    /// Deletes a subject or one of its versions, and returns the deleted versions. A permanent
    /// deletion must follow a soft one.
    pub fn delete(
        &self,
        subject: &str,
        version: Option<i32>,
        permanent: bool,
    ) -> Result<Vec<i32>, Error> {
        let (path, query) =
            (format!("/subjects/{}", segment(subject)), format!("?permanent={permanent}"));
        match version {
            Some(version) => {
                Ok(vec![self.call("DELETE", &format!("{path}/versions/{version}{query}"), None)?])
            }
            None => self.call("DELETE", &format!("{path}{query}"), None),
        }
    }
}

/// A subject that a reference or an alias of `parent` names.
pub fn qualified(subject: &str, parent: &str) -> String {
    format!("{}{subject}", if context(subject).is_empty() { context(parent) } else { "" })
}

/// The prefix `:.CONTEXT:` of a subject, or nothing.
pub fn context(subject: &str) -> &str {
    let end = subject.strip_prefix(":.").and_then(|rest| rest.find(':'));
    end.map_or("", |end| &subject[..end + 3])
}
