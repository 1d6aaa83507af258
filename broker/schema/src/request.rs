//! The parts of an HTTP request.

use std::collections::BTreeSet;
use std::sync::{Mutex, OnceLock};

use percent_encoding::percent_decode_str;
use serde::Deserialize;

use crate::error::{Result, failure};
use crate::record::Reference;
use crate::subject;

/// The largest body: a schema of the largest size, escaped.
pub const BODY_BYTES_MAX: usize = 3 * kelda_serdes::SCHEMA_BYTES_MAX;
/// More than any route has, so that a longer path matches none.
const SEGMENTS_MAX: usize = 10;
const PARAMETERS_MAX: usize = 100;

/// The ids that a request's schema is known to be compatible with.
#[derive(Debug, Default)]
pub(crate) struct Compatible {
    /// The subject, the rules and the schema's references, for which `ids` hold.
    pub(crate) under: (String, String, Box<[Reference]>),
    pub(crate) ids: BTreeSet<i32>,
}

/// A request to the REST API.
#[derive(Debug)]
pub struct Request {
    pub(crate) method: String,
    /// The decoded segments, without a leading `contexts/CONTEXT`. `None` unless they are UTF-8.
    pub(crate) path: Option<Vec<String>>,
    /// The prefix of that context.
    pub(crate) context: String,
    query: Vec<(String, String)>,
    pub(crate) body: Vec<u8>,
    /// Keeps a repeated decision short enough to win against other writers.
    pub(crate) compatible: Mutex<Compatible>,
    /// A repeated deletion of `latest` must not go on to another version.
    pub(crate) deleted_version: OnceLock<i32>,
    /// Set once a decision has added a version, so that a repeated one may find its number taken.
    pub(crate) adds_version: OnceLock<()>,
}

impl Request {
    /// `target` is the path with the query.
    #[must_use]
    pub fn new(method: &str, target: &str, body: Vec<u8>) -> Self {
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let decode = |segment| Some(percent_decode_str(segment).decode_utf8().ok()?.into_owned());
        let segments = path.trim_matches('/').split('/').take(SEGMENTS_MAX);
        let mut path: Option<Vec<String>> = segments.map(decode).collect();
        let mut context = String::new();
        if let Some(path) = path.as_mut().filter(|it| it.len() > 2 && it[0] == "contexts") {
            let name = path[1].trim_matches(':');
            context =
                subject::qualify("", &format!(":.{}:", name.strip_prefix('.').unwrap_or(name)));
            path.drain(..2);
        }
        let query = form_urlencoded::parse(query.as_bytes()).into_owned().take(PARAMETERS_MAX);
        Self {
            method: method.to_owned(),
            path,
            context,
            query: query.collect(),
            body,
            compatible: Mutex::default(),
            deleted_version: OnceLock::new(),
            adds_version: OnceLock::new(),
        }
    }

    /// Whether the request gets a schema by its id. A success is then valid in any later state,
    /// until the schema is permanently deleted.
    #[must_use]
    pub fn is_id_lookup(&self) -> bool {
        let path = self.path.as_deref().unwrap_or_default();
        self.method == "GET"
            && path.len() == 3
            && path[0] == "schemas"
            && ["ids", "guids"].contains(&&*path[1])
    }

    /// Whether a state that may lack recent changes can answer while no newer one is available.
    #[must_use]
    pub fn allows_stale_state(&self) -> bool {
        let is_test = self.path.iter().flatten().next().is_some_and(|it| it == "compatibility");
        self.method == "GET" || self.method == "POST" && !is_test
    }

    /// Whether deciding may compare a schema with many versions, which can take long.
    #[must_use]
    pub fn may_compare(&self) -> bool {
        self.method == "POST"
    }

    /// Whether a schema may have to be parsed for the response.
    #[must_use]
    pub fn wants_descriptor(&self) -> bool {
        self.parameter("format").is_some_and(|it| !it.is_empty())
    }

    pub(crate) fn parameters(&self, name: &'static str) -> impl Iterator<Item = &str> {
        self.query.iter().filter(move |(key, _)| key == name).map(|(_, value)| value.as_str())
    }

    pub(crate) fn parameter(&self, name: &'static str) -> Option<&str> {
        self.parameters(name).next()
    }

    pub(crate) fn flag(&self, name: &'static str) -> bool {
        self.parameter(name).is_some_and(|value| value.eq_ignore_ascii_case("true"))
    }

    /// Applies `offset` and `limit`. A negative value, and a limit of 0, stand for none.
    pub(crate) fn page<I: Iterator>(&self, items: I) -> Result<impl Iterator<Item = I::Item>> {
        let number = |name| match self
            .parameter(name)
            .filter(|it| !it.is_empty())
            .map_or(Ok(-1), str::parse::<i64>)
        {
            Ok(number) => Ok(usize::try_from(number).ok()),
            Err(_) => Err(failure!(NO_ROUTE, "The parameter {name} must be a number")),
        };
        Ok(items
            .skip(number("offset")?.unwrap_or(0))
            .take(number("limit")?.filter(|it| *it > 0).unwrap_or(usize::MAX)))
    }

    pub(crate) fn json<'a, T: Deserialize<'a>>(&'a self) -> Result<T> {
        let body = self.body.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&self.body);
        serde_json::from_slice(body)
            .map_err(|error| failure!(BAD_REQUEST, "The request body is invalid: {error}"))
    }
}
