//! A client for the Kubernetes API server, with the credentials of a pod's ServiceAccount.

use std::collections::BTreeMap;
use std::fmt;
use std::net::Ipv6Addr;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::{Duration, Instant};

use kelda_client::connect::{Failure, RETRY};
use kelda_client::{CliError, escape};
use kelda_sasl::http;
use kelda_tls::{Side, explain_io};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// Where Kubernetes mounts the credentials of a pod's ServiceAccount.
pub(super) const CREDENTIALS: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
/// A request that takes longer is sent again, and may then reach another API server.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const PAUSE_MAX: Duration = Duration::from_secs(2);

/// The name of an object or a namespace. It needs no escaping in a URL.
#[derive(Clone, PartialEq, Eq, Debug, Default, Deserialize)]
#[serde(try_from = "String")]
pub(super) struct Name(String);

impl FromStr for Name {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let is_alphanumeric = |it: char| it.is_ascii_lowercase() || it.is_ascii_digit();
        let is_valid = text.starts_with(is_alphanumeric)
            && text.chars().all(|it| is_alphanumeric(it) || matches!(it, '-' | '.'));
        is_valid.then(|| Self(text.to_owned())).ok_or(
            "a Kubernetes name starts with a lowercase letter or a digit, and may also contain - and .",
        )
    }
}

impl TryFrom<String> for Name {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse()
    }
}

impl Name {
    /// The number at the end of the name of a StatefulSet's pod.
    pub(super) fn ordinal(&self) -> Option<i64> {
        self.0.rsplit_once('-')?.1.parse().ok()
    }
}

impl fmt::Display for Name {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.0)
    }
}

/// The kinds of objects that the commands use.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Kind {
    Node,
    Service,
    StatefulSet,
    Pod,
}

impl Kind {
    /// The name of the resource in URLs and RBAC rules.
    fn resource(self) -> &'static str {
        match self {
            Self::Node => "nodes",
            Self::Service => "services",
            Self::StatefulSet => "statefulsets",
            Self::Pod => "pods",
        }
    }
}

/// The `metadata` of an object.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Metadata {
    pub(super) name: Name,
    pub(super) uid: String,
    pub(super) resource_version: String,
    pub(super) generation: i64,
    pub(super) labels: BTreeMap<String, String>,
    pub(super) owner_references: Vec<OwnerReference>,
    pub(super) deletion_timestamp: Option<String>,
}

#[derive(Debug, Deserialize)]
pub(super) struct OwnerReference {
    pub(super) uid: String,
}

#[derive(Deserialize)]
struct List<T> {
    items: Vec<T>,
}

/// The body of an error response.
#[derive(Deserialize)]
struct Status {
    message: String,
}

#[derive(Serialize)]
struct DeleteOptions<'a> {
    preconditions: Preconditions<'a>,
    #[serde(rename = "dryRun", skip_serializing_if = "Option::is_none")]
    dry_run: Option<[&'a str; 1]>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Preconditions<'a> {
    uid: &'a str,
    resource_version: &'a str,
}

/// What a request does, for error messages.
#[derive(Clone, Copy)]
struct Action<'a> {
    /// The verb of RBAC rules.
    verb: &'static str,
    kind: Kind,
    name: Option<&'a Name>,
}

impl fmt::Display for Action<'_> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.name {
            Some(name) => write!(formatter, "cannot {} {:?} {name}", self.verb, self.kind),
            None => write!(formatter, "cannot {} {}", self.verb, self.kind.resource()),
        }
    }
}

/// The API server of the cluster in which this process runs.
pub(super) struct Api {
    client: http::Client,
    /// `HOST:PORT`.
    address: String,
    namespace: Name,
    token_file: PathBuf,
    patience: Duration,
}

impl Api {
    /// Reads the server's address from the environment, and the CA and namespace from `credentials`.
    pub(super) fn in_cluster(credentials: &Path, patience: Duration) -> Result<Self, CliError> {
        let variable = |name: &str| {
            std::env::var(name).ok().filter(|it| !it.is_empty()).ok_or_else(|| {
                CliError::Failed(format!("{name} is not set; run this command in a Kubernetes pod"))
            })
        };
        let address =
            address(&variable("KUBERNETES_SERVICE_HOST")?, &variable("KUBERNETES_SERVICE_PORT")?)?;
        let invalid = |file: &Path, error: &dyn fmt::Display| {
            CliError::Failed(format!("{} is invalid: {error}", file.display()))
        };
        let file = credentials.join("namespace");
        let namespace = read(&file)?.parse().map_err(|error| invalid(&file, &error))?;
        let file = credentials.join("ca.crt");
        let authority = read(&file)?;
        let tls = kelda_tls::Settings::from_lookup(|name| match name {
            "ssl.truststore.type" => Some("PEM".to_owned()),
            "ssl.truststore.certificates" => Some(authority.clone()),
            _ => None,
        })
        .and_then(|settings| kelda_tls::Client::new(&settings))
        .map_err(|error| invalid(&file, &error.reason))?;
        let client = http::Client::new(Some(tls), REQUEST_TIMEOUT.min(patience));
        Ok(Self { client, address, namespace, token_file: credentials.join("token"), patience })
    }

    /// Repeats `attempt` after passing failures, with growing pauses, until the timeout.
    pub(super) fn persist<T>(
        &self,
        mut attempt: impl FnMut() -> Result<T, Failure>,
    ) -> Result<T, CliError> {
        let (start, mut pause, mut reported) = (Instant::now(), RETRY, String::new());
        loop {
            let reason = match attempt() {
                Ok(value) => return Ok(value),
                Err(Failure::Lasting(error)) => return Err(error),
                Err(Failure::Passing(reason)) => reason,
            };
            let Some(left) = self.patience.checked_sub(start.elapsed()) else {
                let patience = self.patience;
                return Err(CliError::TimedOut(format!("{reason}; timed out after {patience:?}")));
            };
            if reason != reported {
                errln!("kelda: {}; retrying", escape::line(&reason));
                reported = reason;
            }
            std::thread::sleep(pause.min(left));
            pause = PAUSE_MAX.min(pause * 2);
        }
    }

    /// Reads an object until `select` finds its value.
    pub(super) fn read<T: DeserializeOwned, V>(
        &self,
        kind: Kind,
        name: &Name,
        select: impl Fn(T) -> Result<V, Failure>,
    ) -> Result<V, CliError> {
        self.persist(|| select(self.get(kind, name)?))
    }

    /// Fails with [`CliError::NotFound`] if, and only if, the object does not exist.
    pub(super) fn get<T: DeserializeOwned>(&self, kind: Kind, name: &Name) -> Result<T, Failure> {
        let action = Action { verb: "get", kind, name: Some(name) };
        parse(action, &self.send("GET", action, "", None)?)
    }

    /// The objects that have all of `labels`.
    pub(super) fn list<T: DeserializeOwned>(
        &self,
        kind: Kind,
        labels: &BTreeMap<String, String>,
    ) -> Result<Vec<T>, Failure> {
        let selector: Vec<_> = labels.iter().map(|(key, value)| format!("{key}={value}")).collect();
        let query = format!("?labelSelector={}", crate::admin::escape(&selector.join(",")));
        let action = Action { verb: "list", kind, name: None };
        Ok(parse::<List<T>>(action, &self.send("GET", action, &query, None)?)?.items)
    }

    /// Deletes an object, with its own grace period. If the object has changed or was replaced since
    /// it was read, the failure is a passing one. Returns false if the object no longer exists.
    /// In a dry run, the API server only checks the request.
    pub(super) fn delete(
        &self,
        kind: Kind,
        object: &Metadata,
        is_dry_run: bool,
    ) -> Result<bool, Failure> {
        let action = Action { verb: "delete", kind, name: Some(&object.name) };
        let preconditions =
            Preconditions { uid: &object.uid, resource_version: &object.resource_version };
        let dry_run = is_dry_run.then_some(["All"]);
        let body = serde_json::to_vec(&DeleteOptions { preconditions, dry_run })
            .map_err(|error| CliError::Failed(format!("{action}: {error}")))?;
        match self.send("DELETE", action, "", Some(&body)) {
            Err(Failure::Lasting(CliError::NotFound(_))) => Ok(false),
            result => result.map(|_| true),
        }
    }

    fn send(
        &self,
        method: &str,
        action: Action<'_>,
        query: &str,
        body: Option<&[u8]>,
    ) -> Result<Vec<u8>, Failure> {
        let Self { address, namespace, .. } = self;
        let scope = match action.kind {
            Kind::Node => "api/v1".to_owned(),
            Kind::Service | Kind::Pod => format!("api/v1/namespaces/{namespace}"),
            Kind::StatefulSet => format!("apis/apps/v1/namespaces/{namespace}"),
        };
        let name = action.name.map(|name| format!("/{name}")).unwrap_or_default();
        let url = format!("https://{address}/{scope}/{}{name}{query}", action.kind.resource());
        // The kubelet replaces the token before it expires.
        let token = read(&self.token_file)?;
        if !token.bytes().all(|byte| byte.is_ascii_graphic()) {
            let file = self.token_file.display();
            return Err(CliError::Failed(format!("{file} does not hold a token")).into());
        }
        let authorization = format!("Bearer {token}");
        let mut headers = vec![("Authorization", &*authorization), ("Accept", "application/json")];
        headers.extend(body.map(|_| ("Content-Type", "application/json")));
        match self.client.send(method, &url, &headers, body) {
            Ok((200..300, body)) => Ok(body),
            Ok((status, body)) => Err(refusal(action, status, &body)),
            // The explanation is not shown, because its advice is about Kafka's `ssl.*` settings.
            Err(error) if explain_io(&error, Side::Client).is_some() => {
                Err(Failure::Lasting(CliError::Failed(format!(
                    "{action}: TLS with the API server at {address} failed: {error}; its certificate \
                     must name KUBERNETES_SERVICE_HOST, and be signed by the ServiceAccount's ca.crt"
                ))))
            }
            Err(error) => Err(Failure::Passing(format!(
                "{action}: the API server at {address} does not respond: {error}"
            ))),
        }
    }
}

fn read(file: &Path) -> Result<String, CliError> {
    let failed = |reason: &dyn fmt::Display| {
        CliError::Failed(format!(
            "cannot read {}: {reason}; mount the pod's ServiceAccount token, or pass --credentials",
            file.display()
        ))
    };
    match kelda_client::lines::read_small_file(file).map_err(|error| failed(&error))?.trim() {
        "" => Err(failed(&"the file is empty")),
        text => Ok(text.to_owned()),
    }
}

fn address(host: &str, port: &str) -> Result<String, CliError> {
    let port: u16 = port.parse().map_err(|_| {
        CliError::Failed(format!("KUBERNETES_SERVICE_PORT={port} is not a port number"))
    })?;
    if host.parse::<Ipv6Addr>().is_ok() {
        Ok(format!("[{host}]:{port}"))
    } else if host.to_ascii_lowercase().parse::<Name>().is_ok() {
        Ok(format!("{host}:{port}"))
    } else {
        Err(CliError::Failed(format!("KUBERNETES_SERVICE_HOST={host} is not a host")))
    }
}

fn parse<T: DeserializeOwned>(action: Action<'_>, body: &[u8]) -> Result<T, Failure> {
    serde_json::from_slice(body).map_err(|error| {
        CliError::Failed(format!("{action}: the API server's response is invalid: {error}")).into()
    })
}

/// Classifies an error response.
fn refusal(action: Action<'_>, status: u16, body: &[u8]) -> Failure {
    let message = serde_json::from_slice::<Status>(body).ok().map(|it| it.message);
    let text = match &message {
        Some(message) => format!("{action}: {} (HTTP {status})", escape::line(message)),
        None => format!("{action}: the API server responded with HTTP {status}"),
    };
    let error = match status {
        408 | 409 | 429 | 500.. => return Failure::Passing(text),
        401 => CliError::Failed(format!("{text}; the API server rejects the pod's token")),
        403 => {
            let role = if action.kind == Kind::Node { "ClusterRole" } else { "Role" };
            CliError::Failed(format!(
                "{text}; bind the pod's ServiceAccount to a {role} that allows {} on {}",
                action.verb,
                action.kind.resource()
            ))
        }
        // A 404 without a Status comes from some other server, and says nothing about the object.
        404 if message.is_some() => CliError::NotFound(text),
        _ => CliError::Failed(text),
    };
    Failure::Lasting(error)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_cannot_leave_its_path_segment() {
        for name in ["kelda", "0", "ip-10-0-0-1.ec2.internal"] {
            assert!(name.parse::<Name>().is_ok(), "{name}");
        }
        for name in ["", "..", "a/b", "a?watch", "a b", "-a", "Kelda", "a%2F"] {
            assert!(name.parse::<Name>().is_err(), "{name}");
        }
    }

    #[test]
    fn the_environment_gives_the_address() {
        for (host, port, expected) in [
            ("10.96.0.1", "443", Some("10.96.0.1:443")),
            ("fd00::1", "443", Some("[fd00::1]:443")),
            ("API.example.com", "6443", Some("API.example.com:6443")),
            ("a@b", "443", None),
            ("a/b", "443", None),
            ("a", "https", None),
            ("a", "65536", None),
        ] {
            assert_eq!(address(host, port).ok().as_deref(), expected, "{host} {port}");
        }
    }

    #[test]
    fn only_passing_errors_are_retried() {
        let status = r#"{"kind":"Status","message":"no"}"#;
        for (kind, http, body, code, text) in [
            (Kind::Pod, 500, "", None, "HTTP 500"),
            (Kind::Pod, 503, "<html>", None, "HTTP 503"),
            (Kind::Pod, 429, status, None, "no (HTTP 429)"),
            (Kind::Pod, 409, status, None, "no (HTTP 409)"),
            (Kind::Pod, 401, status, Some(1), "rejects the pod's token"),
            (Kind::Pod, 403, status, Some(1), "a Role that allows get on pods"),
            (Kind::Node, 403, status, Some(1), "a ClusterRole that allows get on nodes"),
            (Kind::Pod, 404, status, Some(3), "no (HTTP 404)"),
            (Kind::Pod, 404, "not found", Some(1), "HTTP 404"),
            (Kind::Pod, 302, "", Some(1), "HTTP 302"),
        ] {
            let action = Action { verb: "get", kind, name: None };
            let (found, message) = match refusal(action, http, body.as_bytes()) {
                Failure::Passing(message) => (None, message),
                Failure::Lasting(error) => (Some(error.code()), error.to_string()),
            };
            assert!(found == code && message.contains(text), "{http}: {found:?} {message}");
        }
    }
}
