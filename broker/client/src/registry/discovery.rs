//! Finds a command's registry: the one that the user names, or else the brokers' own.

use std::cell::RefCell;
use std::fmt;

use clap::Args;
use kafka_protocol::messages::MetadataRequest;
use serde_json::Value;

use super::http::is_loopback;
use super::{Error, Http, Registry, Transport};
use crate::admin::{Broker, Cluster};
use crate::connect::{Connect, ConnectArgs};
use crate::error::CliError;
use crate::profiles;
use crate::properties::Properties;
use crate::refusal::Refusal;
use crate::security::host;

const LISTENER: &str = "kelda.schema.registry.listener";
const PROTOCOL: &str = "kelda.schema.registry.security.protocol";
const FIX: &str = "name a registry with --schema-registry URL or schema.registry.url";

/// The option that names a schema registry.
#[derive(Clone, Args)]
pub struct RegistryArgs {
    /// Comma-separated URLs of a schema registry. Default: the client property
    /// schema.registry.url, or the registry of the brokers.
    #[arg(long, value_name = "URL", global = true, help_heading = "Connection")]
    schema_registry: Option<String>,
}

impl fmt::Debug for RegistryArgs {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("RegistryArgs").finish_non_exhaustive()
    }
}

impl RegistryArgs {
    /// Whether the option is given.
    pub fn is_given(&self) -> bool {
        self.schema_registry.is_some()
    }

    /// Opens the registry. A broker is contacted only if no URL is configured.
    pub fn open(&self, arguments: &ConnectArgs) -> Result<Registry<'static>, CliError> {
        let (connect, properties) = (arguments.load()?, arguments.load_properties()?);
        profiles::check_url(&properties, "schema.registry.url", self.schema_registry.as_deref())?;
        let property = properties.get("schema.registry.url").filter(|it| !it.is_empty());
        if let Some(urls) = self.schema_registry.as_ref().or(property) {
            let http = Http::beside(Some(&connect), urls, &properties, connect.timeout())?;
            return Ok(Registry::new(http));
        }
        BuiltIn::open(connect, properties)
    }
}

impl Registry<'static> {
    /// Opens the brokers' own registry, even if the client properties name another.
    pub fn of_brokers(arguments: &ConnectArgs) -> Result<Self, CliError> {
        BuiltIn::open(arguments.load()?, arguments.load_properties()?)
    }
}

/// The registry of the brokers. After a failure, the next request looks for a live broker.
struct BuiltIn {
    connect: Connect,
    properties: Properties,
    current: RefCell<Option<Http>>,
}

impl BuiltIn {
    fn open(connect: Connect, properties: Properties) -> Result<Registry<'static>, CliError> {
        let current = RefCell::new(Some(discover(&connect, &properties)?));
        Ok(Registry::new(Self { connect, properties, current }))
    }
}

impl Transport for BuiltIn {
    fn send(&self, method: &str, path: &str, body: Option<&[u8]>) -> Result<(u16, Vec<u8>), Error> {
        let http = match self.current.take() {
            Some(http) => http,
            None => discover(&self.connect, &self.properties).map_err(Error::unavailable)?,
        };
        let response = http.send(method, path, body)?;
        self.current.replace(Some(http));
        Ok(response)
    }
}

/// The first broker whose registry responds, starting with the bootstrap server.
fn discover(connect: &Connect, properties: &Properties) -> Result<Http, CliError> {
    let mut cluster = Cluster::connect(connect)?;
    let request = MetadataRequest::default().with_topics(Some(Vec::new()));
    let cluster_id = cluster.call_any(&request)?.cluster_id;
    let bootstrap = cluster.bootstrap()?.address().to_owned();
    let mut brokers = cluster.brokers()?;
    brokers.sort_by_key(|broker| broker.address != bootstrap);
    let mut failure = None;
    for broker in brokers.iter().filter(|broker| !broker.is_fenced) {
        let has_tls = connect.security.has_tls();
        let Some(url) = url_of(&mut cluster, broker, &bootstrap, has_tls).transpose() else {
            continue;
        };
        let found = url.and_then(|url| {
            // The host of this URL already receives the Kafka login.
            let kafka = Connect { bootstrap_server: url.clone(), ..connect.clone() };
            let http = Http::beside(Some(&kafka), &url, properties, connect.timeout())?;
            verify(&http, &url, cluster_id.as_deref()).map(|()| http)
        });
        match found {
            Ok(http) => return Ok(http),
            Err(error) => failure = failure.or(Some(error)),
        }
    }
    Err(failure.unwrap_or_else(|| {
        CliError::Failed(format!(
            "the brokers have no schema registry; set {LISTENER} on them, or {FIX}"
        ))
    }))
}

/// The registry's port on the host at which this client reaches the broker.
fn url_of(
    cluster: &mut Cluster,
    broker: &Broker,
    bootstrap: &str,
    has_tls: bool,
) -> Result<Option<String>, CliError> {
    let configs = cluster.broker_configs(broker, &[LISTENER, PROTOCOL]).map_err(|it| match it {
        Refusal::Connection(error) => error.into(),
        refusal => CliError::Failed(format!(
            "cannot read the schema registry's port from the settings of broker {} ({}); {FIX}",
            broker.id,
            CliError::from(refusal)
        )),
    })?;
    let get = |name| configs.get(name).and_then(|it| it.value.as_deref()).unwrap_or("").trim();
    let port = get(LISTENER).rsplit_once(':').and_then(|(_, port)| port.parse::<u16>().ok());
    // A broker whose clients use TLS offers it on the registry's port too.
    let scheme =
        if has_tls || get(PROTOCOL).eq_ignore_ascii_case("SSL") { "https" } else { "http" };
    let [bound, bootstrap, advertised] = [get(LISTENER), bootstrap, &broker.address].map(host);
    let is_only_local = is_loopback(bound) && is_loopback(bootstrap) && !is_loopback(advertised);
    let name = if is_only_local { bootstrap } else { advertised };
    let name = if name.contains(':') { format!("[{name}]") } else { name.to_owned() };
    Ok(port.map(|port| format!("{scheme}://{name}:{port}")))
}

/// Behind a port mapping, the broker's port number may lead to the registry of another cluster.
fn verify(http: &Http, url: &str, cluster_id: Option<&str>) -> Result<(), CliError> {
    let (status, body) = http.send("GET", "/v1/metadata/id", None).map_err(|error| {
        if error.is_retriable() { Error::unavailable(format!("{error}; {FIX}")) } else { error }
    })?;
    if status >= 500 {
        return Err(Error::of_response(status, &body).into());
    }
    let body: Value = serde_json::from_slice(&body).unwrap_or_default();
    if body["scope"]["clusters"]["kafka-cluster"].as_str() != cluster_id {
        return Err(CliError::Failed(format!("{url} is not the registry of this cluster; {FIX}")));
    }
    Ok(())
}
