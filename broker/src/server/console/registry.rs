//! The schema registry as a user of the web console may see it.
//!
//! The built-in registry authorizes each request itself. An external one knows only the broker's
//! login, so the broker applies the same rule to it: a subject needs DESCRIBE on its topic resource.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use ::controller::acl::{AclOperation, ResourceType};
use kelda_client::properties::{self, Properties};
use kelda_client::registry::{Error, Http, Transport};
use kelda_config::BrokerConfig;
use kelda_schema::listing::{Pages, Use};
use kelda_schema::{Request, acl_resource};
use protocol_compat::api_table::ListenerKind;
use protocol_compat::frame::RequestHeader;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::api::relay::Power;
use crate::authorization::{Caller, Origin, SCHEMA_REGISTRY_API};
use crate::core::shared::Shared;
use crate::net::connection::Peer;
use crate::net::principal::Principal;
use crate::schema_registry;
use crate::security::ADMIN;

/// For each server. A page waits longer, so it can still try a second one.
const TIMEOUT: Duration = Duration::from_secs(2);

pub(super) const EXTERNAL_CHANGE: &str =
    "An external registry would see the broker's login and not yours. Use `kelda schema`";

type Response = Result<(u16, Vec<u8>), Error>;

/// The topic whose ACLs apply. A registry ignores `:.:`, the prefix of the default context.
pub(super) fn resource(subject: &str) -> &str {
    acl_resource(subject.trim_start_matches(":.:"))
}

/// Fails with the message for the user.
fn authorize(caller: &Caller<'_>, subject: &str) -> Result<(), String> {
    match resource(subject) {
        topic if topic.starts_with(":*:") => Err("A subject must name one context".to_owned()),
        topic if caller.allows(AclOperation::Describe, ResourceType::Topic, topic) => Ok(()),
        topic => Err(format!("Subject {subject} needs DESCRIBE on topic {topic}")),
    }
}

fn text_field((_, body): &(u16, Vec<u8>), name: &str) -> Option<String> {
    let object: Value = serde_json::from_slice(body).ok()?;
    object[name].as_str().filter(|it| !it.is_empty()).map(str::to_owned)
}

/// The registry at `kelda.console.schema.registry.url`.
pub(super) struct External {
    urls: String,
    file: String,
    /// Dropped after a failure, so that a changed password or certificate needs no restart.
    http: Mutex<Option<Arc<Http>>>,
}

impl External {
    pub(super) fn of(config: &BrokerConfig) -> Option<Self> {
        let urls = config.settings.text("kelda.console.schema.registry.url").to_owned();
        let file = config.settings.text("kelda.console.schema.registry.config").to_owned();
        let external = (!urls.is_empty()).then(|| Self { urls, file, http: Mutex::default() })?;
        if let Err(error) = external.client() {
            tracing::warn!(%error, "the web console cannot use its schema registry");
        }
        Some(external)
    }

    fn cached(&self) -> MutexGuard<'_, Option<Arc<Http>>> {
        self.http.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn client(&self) -> Result<Arc<Http>, Error> {
        if let Some(http) = &*self.cached() {
            return Ok(Arc::clone(http));
        }
        let properties = match &*self.file {
            "" => Ok(Properties::new()),
            file => properties::read(Path::new(file)),
        };
        let http =
            properties.and_then(|it| Http::new(&self.urls, &it, TIMEOUT)).map_err(|error| {
                Error::unavailable(format!(
                    "invalid kelda.console.schema.registry.* settings: {error}"
                ))
            })?;
        Ok(Arc::clone(self.cached().insert(Arc::new(http))))
    }

    fn get(&self, path: &str) -> Response {
        self.client()?.send("GET", path, None).inspect_err(|_| *self.cached() = None)
    }

    /// Requests a list of subjects or versions, and keeps those that the caller may describe. The
    /// caller's offset counts only those, so each request reads all of the registry's pages.
    fn list<T: DeserializeOwned + Serialize + Ord + Clone>(
        &self,
        caller: &Caller<'_>,
        path: &str,
        subject: fn(&T) -> &str,
    ) -> Response {
        let (path, offset) = match path.rsplit_once("offset=") {
            Some((rest, offset)) => {
                (rest.trim_end_matches(['?', '&']), offset.parse().unwrap_or(0))
            }
            None => (path, 0),
        };
        let (mut pages, mut items) = (Pages::new(path.to_owned()), Vec::new());
        while let Some(path) = pages.next_path() {
            let body = match self.get(&path)? {
                (200..300, body) => body,
                failure => return Ok(failure),
            };
            items = serde_json::from_slice(&body)
                .map_err(|_| Error::unavailable("the response is not a schema registry's"))?;
            pages.add(items.clone()).map_err(Error::unavailable)?;
        }
        // A list without pages stays one, so that the caller checks where it ends.
        let (items, offset) =
            if pages.unproven_end().is_some() { (items, 0) } else { (pages.into_items(), offset) };
        let shown = items.iter().filter(|it| {
            caller.may(AclOperation::Describe, ResourceType::Topic, resource(subject(it)))
        });
        Ok((200, json!(Vec::from_iter(shown.skip(offset))).to_string().into()))
    }

    fn get_as(&self, caller: &Caller<'_>, path: &str) -> Response {
        let denied = |message: String| {
            Ok((403, json!({"error_code": 40301, "message": message}).to_string().into()))
        };
        let uses = |path: &str| self.list(caller, path, |it: &Use| &it.subject);
        let (route, query) = path.split_once('?').unwrap_or((path, ""));
        match route.split('/').skip(1).collect::<Vec<_>>()[..] {
            ["subjects"] => self.list(caller, path, String::as_str),
            ["schemas", "ids", _, "versions"] => uses(path),
            ["subjects" | "config" | "mode", encoded, ..] => {
                let subject = percent_encoding::percent_decode_str(encoded).decode_utf8_lossy();
                if let Err(message) = authorize(caller, &subject) {
                    return denied(message);
                }
                // The registry follows an alias, so its target needs the same permission.
                let alias = text_field(&self.get(&format!("/config/{encoded}"))?, "alias");
                let response = self.get(path)?;
                let mut targets = alias.into_iter().chain(text_field(&response, "subject"));
                match targets.all(|target| authorize(caller, &target).is_ok()) {
                    true => Ok(response),
                    false => denied(format!(
                        "Subject {subject} is an alias, and needs DESCRIBE on the topic of its target"
                    )),
                }
            }
            ["schemas", "ids", id] => {
                match uses(&format!("{route}/versions?deleted=true&{query}"))? {
                    (200, body) if body == b"[]" => {
                        denied(format!("Schema {id} needs DESCRIBE on one of its subjects"))
                    }
                    (200, _) => self.get(path),
                    failure => Ok(failure),
                }
            }
            _ => denied(format!("The console may not request {route}")),
        }
    }
}

/// The requests of one user.
pub(super) struct Access {
    pub(super) shared: Weak<Shared>,
    pub(super) external: Option<Arc<External>>,
    pub(super) user: String,
    pub(super) client: SocketAddr,
    pub(super) power: Power,
}

impl Transport for Access {
    fn send(&self, method: &str, path: &str, body: Option<&[u8]>) -> Response {
        if method != "GET" && self.power == Power::Read {
            return Err(Error::unavailable("only an action can change the registry"));
        }
        if method != "GET" && self.external.is_some() {
            let message = EXTERNAL_CHANGE;
            return Ok((403, json!({"error_code": 40301, "message": message}).to_string().into()));
        }
        let stopped = || Error::unavailable("the schema registry is not running");
        let (shared, principal) =
            (self.shared.upgrade().ok_or_else(stopped)?, Principal::user(&self.user));
        let Some(external) = &self.external else {
            let request = Request::new(method, path, body.unwrap_or_default().to_vec());
            return schema_registry::call(&shared, principal, self.client, request)
                .ok_or_else(stopped);
        };
        let Some(authorizer) = &shared.authorizer else { return external.get(path) };
        let header = &RequestHeader {
            api_key: SCHEMA_REGISTRY_API,
            api_version: 0,
            correlation_id: 0,
            client_id: Some("kelda-console".into()),
        };
        let peer = &Peer::new(self.client, self.client, ADMIN.into());
        let origin = Origin { listener: ListenerKind::Broker, header, peer, principal: &principal };
        external.get_as(&Caller::new(authorizer, origin, shared.controller.image(), None), path)
    }
}
