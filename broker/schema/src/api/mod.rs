//! The routes of the REST API, and the permission that each needs.

mod compatibility;
mod contract;
mod delete;
mod lookup;
mod read;
mod readable;
mod register;
mod settings;
mod submitted;

use serde::Serialize;
use serde_json::{Value, json};

use self::Operation::{Configure, Delete, Read, Register};
pub(crate) use self::compatibility::{LEVEL, LEVELS};
pub(crate) use self::contract::BYTES_MAX as CONTRACT_BYTES_MAX;
pub(crate) use self::register::{context_record, counter_record};
pub(crate) use self::settings::config_field;
pub(crate) use self::submitted::contract_field;
use crate::error::{BAD_REQUEST, DENIED, EARLY, Error, NO_CONFIG, NO_ROUTE, Result, failure};
use crate::ids::Losses;
use crate::record::{KeyType, Record, append_json};
use crate::state::State;
use crate::{Request, acl_resource, subject};

const MESSAGE_BYTES_MAX: usize = 8 << 10;

/// What a request does to a subject.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Operation {
    /// Shows it in a list. A denial only hides it.
    List,
    /// Reads its schemas, config or mode.
    Read,
    /// Adds a version.
    Register,
    /// Deletes versions.
    Delete,
    /// Changes its config or mode.
    Configure,
}

/// Decides an operation on a topic resource, or on the cluster if there is none.
type Allows<'a> = &'a dyn Fn(Operation, Option<&str>) -> bool;

/// What a decision needs besides the state.
pub struct Environment<'a> {
    cluster_id: &'a str,
    losses: Losses,
    seconds_since_loss: i64,
    is_taken_over: bool,
    max_bytes: usize,
    allows: Allows<'a>,
    is_overdue: &'a dyn Fn() -> bool,
    has_memory: &'a dyn Fn(usize) -> bool,
}

impl<'a> Environment<'a> {
    /// `count` says how often the topic may have lost records, and `seconds` when it last did.
    #[must_use]
    pub fn new(
        cluster_id: &'a str,
        (count, seconds): (u32, u32),
        max_bytes: usize,
        allows: Allows<'a>,
    ) -> Self {
        Self {
            cluster_id,
            losses: Losses { count, seconds },
            seconds_since_loss: i64::MAX,
            is_taken_over: false,
            max_bytes,
            allows,
            is_overdue: &|| false,
            has_memory: &|_| true,
        }
    }

    /// A decision issues at most one id for each of these seconds: see [`Response::is_early`].
    #[must_use]
    pub fn with_seconds_since_loss(self, seconds_since_loss: i64) -> Self {
        Self { seconds_since_loss, ..self }
    }

    /// `is_taken_over` says that no stored text comes from Kelda 0.3.0.
    #[must_use]
    pub fn with_takeover(self, is_taken_over: bool) -> Self {
        Self { is_taken_over, ..self }
    }

    /// Once `is_overdue`, a decision parses no further version of a subject, and fails.
    #[must_use]
    pub fn with_deadline(self, is_overdue: &'a dyn Fn() -> bool) -> Self {
        Self { is_overdue, ..self }
    }

    /// `has_memory` gets the estimated memory for each schema before it is parsed. If it ever
    /// returns false, the caller must discard the response.
    #[must_use]
    pub fn with_memory(self, has_memory: &'a dyn Fn(usize) -> bool) -> Self {
        Self { has_memory, ..self }
    }
}

/// The outcome of a request.
#[derive(Debug)]
pub struct Response {
    /// The HTTP status.
    pub status: u16,
    /// JSON, or the text of a schema.
    pub body: Vec<u8>,
    /// The keys and values to commit in one batch before the response is sent.
    pub records: Vec<(Vec<u8>, Option<Vec<u8>>)>,
    /// What those records change, for the audit log.
    pub change: Value,
    error_code: Option<u32>,
}

impl Response {
    /// An error object. The first three digits of `code` are the HTTP status.
    #[must_use]
    pub fn error(code: u32, message: &str) -> Self {
        let status = u16::try_from(if code > 999 { code / 100 } else { code }).unwrap_or(500);
        let message = &message[..message.floor_char_boundary(MESSAGE_BYTES_MAX)];
        Self {
            status,
            error_code: Some(code),
            ..Self::json(&json!({"error_code": code, "message": message}))
        }
    }

    /// Whether the response may be sent although its state may lack recent changes. Such a state
    /// does not prove that a schema is missing or incompatible.
    #[must_use]
    pub fn holds_in_stale_state(&self) -> bool {
        // Serializers expect the last two before they look a schema up.
        let is_harmless = |code| [BAD_REQUEST, DENIED, NO_ROUTE, NO_CONFIG].contains(&code);
        self.records.is_empty() && self.error_code.is_none_or(is_harmless)
    }

    /// Whether the request needs a new id, which a later decision can issue.
    #[must_use]
    pub fn is_early(&self) -> bool {
        self.error_code == Some(EARLY)
    }

    /// Whether `next`, a later decision of the same request, shows that these records were
    /// committed.
    #[must_use]
    pub fn is_completed_by(&self, next: &Self) -> bool {
        next.status == 404 || next.records.is_empty() && next.body == self.body
    }

    fn bytes(body: Vec<u8>) -> Self {
        Self { status: 200, body, records: Vec::new(), change: Value::Null, error_code: None }
    }

    fn json(value: &impl Serialize) -> Self {
        // Most responses fit, so the buffer need not grow.
        Self::bytes(append_json(Vec::with_capacity(2_048), value))
    }

    fn after(self, records: Vec<Record>, change: Value) -> Self {
        Self { records, change, ..self }
    }
}

impl Request {
    /// Decides the request against a state.
    #[must_use]
    pub fn decide(&self, state: &State, environment: &Environment<'_>) -> Response {
        let routed = Call { request: self, state, environment }.route();
        routed.unwrap_or_else(|Error { code, message }| Response::error(code, &message))
    }
}

struct Call<'a> {
    request: &'a Request,
    state: &'a State,
    environment: &'a Environment<'a>,
}

impl Call<'_> {
    fn route(&self) -> Result<Response> {
        let path = self.request.path.as_ref();
        let path = path.ok_or_else(|| failure!(BAD_REQUEST, "The path is not UTF-8"))?;
        let path = Vec::from_iter(path.iter().map(String::as_str));
        if self.request.parameter("findTags").is_some() {
            return Err(failure!(NOT_PERMITTED, "This registry does not search for tags"));
        }
        let readable = |name| self.subject(Read, name);
        match (self.request.method.as_str(), path.as_slice()) {
            ("GET" | "POST", [""]) => Ok(Response::json(&json!({}))),
            ("GET", ["v1", "metadata", "id"]) => {
                let id = self.environment.cluster_id;
                let clusters = json!({"kafka-cluster": id, "schema-registry-cluster": id});
                Ok(Response::json(&json!({"id": "", "scope": {"path": [], "clusters": clusters}})))
            }
            ("GET", ["v1", "metadata", "version"]) => {
                Ok(Response::json(&json!({"version": env!("CARGO_PKG_VERSION"), "commitId": ""})))
            }
            ("GET", ["v1", "metadata", "deployment"]) => {
                Ok(Response::json(&json!({"attributes": []})))
            }
            ("GET", ["contexts"]) => self.contexts(),
            ("GET", ["schemas"]) => self.schemas(),
            ("GET", ["schemas", "types"]) => Ok(Response::json(&["JSON", "PROTOBUF", "AVRO"])),
            ("GET", ["schemas", "ids", id]) => self.schema(self.by_id(id)?),
            ("GET", ["schemas", "ids", id, "schema"]) => self.text(self.by_id(id)?),
            ("GET", ["schemas", "ids", id, "subjects"]) => self.subjects_of(self.by_id(id)?),
            ("GET", ["schemas", "ids", id, "versions"]) => self.versions_of(self.by_id(id)?),
            ("GET", ["schemas", "guids", guid]) => self.guid(guid, false),
            ("GET", ["schemas", "guids", guid, "ids"]) => self.guid(guid, true),
            ("GET", ["subjects"]) => self.subjects(),
            ("POST", ["subjects", name]) => self.look_up(&readable(name)?),
            ("DELETE", ["subjects", name]) => self.delete_subject(&self.subject(Delete, name)?),
            ("GET", ["subjects", name, "metadata"]) => self.by_metadata(&readable(name)?),
            ("GET", ["subjects", name, "versions"]) => self.version_numbers(&readable(name)?),
            ("POST", ["subjects", name, "versions"]) => {
                self.register(&self.subject(Register, name)?)
            }
            ("GET", ["subjects", name, "versions", number, rest @ ..]) => {
                let subject = readable(name)?;
                let deleted = self.request.flag("deleted")
                    || rest == ["referencedby"] && number.parse::<u32>().is_ok();
                let mut found =
                    self.in_contexts(&subject).map(|it| self.version(&it, number, deleted));
                let version = found
                    .find(Result::is_ok)
                    .unwrap_or_else(|| self.version(&subject, number, deleted))?;
                match rest {
                    [] => self.show(version),
                    ["schema"] => self.text(version),
                    ["referencedby"] => self.referenced_by(version),
                    _ => Err(failure!(NO_ROUTE, "HTTP 404 Not Found")),
                }
            }
            ("DELETE", ["subjects", name, "versions", number]) => {
                self.delete_version(&self.subject(Delete, name)?, number)
            }
            ("POST", ["compatibility", "subjects", name, "versions", number @ ..])
                if number.len() < 2 =>
            {
                self.test_compatibility(&readable(name)?, number.first().copied())
            }
            (method @ ("GET" | "PUT" | "DELETE"), [kind @ ("config" | "mode"), name @ ..])
                if name.len() < 2 =>
            {
                let kind = if *kind == "config" { KeyType::Config } else { KeyType::Mode };
                let name = name.first().unwrap_or(&"");
                let scope = subject::qualify(&self.request.context, name);
                self.require(if method == "GET" { Read } else { Configure }, &scope)?;
                match (method, kind) {
                    ("GET", _) => self.get_setting(kind, &scope),
                    ("DELETE", _) => self.delete_setting(kind, &scope),
                    (_, KeyType::Config) => self.put_config(&scope),
                    _ => self.put_mode(&scope),
                }
            }
            (_, ["subjects" | "config" | "mode"] | ["subjects" | "config" | "mode", _])
            | (_, ["subjects", _, "versions"] | ["subjects", _, "versions", _]) => {
                Err(failure!(WRONG_METHOD, "HTTP 405 Method Not Allowed"))
            }
            _ => Err(failure!(NO_ROUTE, "HTTP 404 Not Found")),
        }
    }

    /// The subject that a path segment names, if the operation is allowed on it.
    fn subject(&self, operation: Operation, name: &str) -> Result<String> {
        let allowed = |subject: String| {
            if subject::split(&subject).1.is_empty() {
                return Err(failure!(INVALID_SUBJECT, "The subject has no name"));
            }
            self.require(operation, &subject).map(|()| subject)
        };
        let subject = allowed(subject::qualify(&self.request.context, name))?;
        // A deletion must name what it deletes.
        self.state.alias(&subject).filter(|_| operation != Delete).map_or(Ok(subject), allowed)
    }

    fn is_listed(&self, subject: &str) -> bool {
        (self.environment.allows)(Operation::List, Some(acl_resource(subject)))
    }

    /// Checks an operation on a subject or a context. Everyone may read the global settings.
    fn require(&self, operation: Operation, scope: &str) -> Result<()> {
        let is_context = subject::split(scope).1.is_empty();
        let topic = (!is_context || operation == Read).then(|| acl_resource(scope));
        if subject::is_global(scope) && operation == Read
            || (self.environment.allows)(operation, topic)
        {
            return Ok(());
        }
        let needed = match operation {
            Operation::List | Read => "DESCRIBE",
            Register => "WRITE",
            Delete => "DELETE",
            Configure => "ALTER_CONFIGS",
        };
        let resource = topic.map_or_else(|| "the cluster".into(), |it| format!("topic '{it}'"));
        Err(failure!(DENIED, "Not authorized: this request needs {needed} on {resource}"))
    }

    fn parse(
        &self,
        context: &str,
        content: &crate::content::Content,
    ) -> Result<kelda_serdes::Schema> {
        crate::resolve::parse(self.state, context, content, self.environment.has_memory)
    }

    fn require_time(&self) -> Result<()> {
        if (self.environment.is_overdue)() {
            return Err(failure!(TIMED_OUT, "Comparing the subject's versions timed out"));
        }
        Ok(())
    }

    fn require_room(&self) -> Result<()> {
        if self.state.size_bytes() < self.environment.max_bytes {
            return Ok(());
        }
        Err(failure!(
            NOT_PERMITTED,
            "The registry has reached kelda.schema.registry.max.bytes: raise it, or permanently \
             delete unused subjects"
        ))
    }
}
