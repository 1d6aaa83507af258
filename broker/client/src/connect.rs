//! Where a command finds its brokers, and who leads what there.

use std::fmt;
use std::io::{self, ErrorKind, IsTerminal};
use std::path::PathBuf;
use std::sync::Once;
use std::time::{Duration, Instant};

use clap::Args;
use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::metadata_response::{MetadataResponseBroker, MetadataResponseTopic};
use kafka_protocol::messages::{CreateTopicsRequest, MetadataRequest, TopicName};
use kelda_config::nearest::nearest;
use protocol_compat::ErrorCode;

use super::client::{CLIENT_ID, Client, ClientError, refusal, text};
use crate::connections::Connections;
use crate::error::CliError;
use crate::properties::{self, Properties};
use crate::security::{Security, invalid};
use crate::{escape, profiles, time};

/// Pause before something is tried again.
pub const RETRY: Duration = Duration::from_millis(100);
/// After this long without success the user hears why.
const SILENCE: Duration = Duration::from_secs(1);

/// The options that select client properties.
#[derive(Clone, Default, Args)]
pub struct PropertyArgs {
    /// A connection profile; see `kelda profile`. Default: $KELDA_CLIENT_PROFILE, or else the
    /// one of `kelda profile use`.
    #[arg(long, value_name = "NAME", global = true, help_heading = "Connection")]
    profile: Option<String>,
    /// A file of Kafka client properties, for TLS and SASL. Default: $KELDA_CLIENT_CONFIG.
    #[arg(long, value_name = "FILE", global = true, help_heading = "Connection")]
    command_config: Option<PathBuf>,
    /// A client property, such as security.protocol=SSL. Repeatable. For passwords, prefer the
    /// file or a variable such as KELDA_CLIENT_SASL_PASSWORD.
    #[arg(
        long,
        short = 'X',
        value_name = "NAME=VALUE",
        global = true,
        help_heading = "Connection"
    )]
    command_property: Vec<String>,
}

impl PropertyArgs {
    /// Reads the properties: see [`properties::load`].
    pub fn load(&self) -> Result<Properties, CliError> {
        self.load_over(self.profile.as_deref())
    }

    /// As [`PropertyArgs::load`], with the default profile unless `servers`, an option or a
    /// variable selects a cluster or a login.
    pub fn load_for(&self, servers: Option<&str>) -> Result<Properties, CliError> {
        static TOLD: Once = Once::new();
        let is_selected = servers.is_some()
            || self.profile.is_some()
            || self.command_config.is_some()
            || self.command_property.iter().any(|it| it.starts_with("bootstrap."))
            || properties::has_variables();
        let default = if is_selected { None } else { profiles::default()? };
        let Some(name) = default else { return self.load() };
        if io::stderr().is_terminal() {
            TOLD.call_once(|| errln!("kelda: using the default profile {name}"));
        }
        self.load_over(Some(&name))
    }

    fn load_over(&self, profile: Option<&str>) -> Result<Properties, CliError> {
        if self.command_property.iter().any(|item| !item.contains('=')) {
            return Err(CliError::Usage("--command-property: expected NAME=VALUE".to_owned()));
        }
        properties::load_over(profile, self.command_config.as_deref(), &self.command_property)
    }
}

impl fmt::Debug for PropertyArgs {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut fields = formatter.debug_struct("PropertyArgs");
        fields.field("command_config", &self.command_config).finish_non_exhaustive()
    }
}

/// The options of every command that talks to a cluster.
#[derive(Clone, Debug, Args)]
pub struct ConnectArgs {
    /// Bootstrap servers: a comma-separated list of `[SCHEME://]HOST[:PORT]`. Default: the client
    /// property bootstrap.servers, or localhost:9092.
    #[arg(
        long,
        short = 'b',
        visible_alias = "bootstrap",
        env = "KAFKA_BOOTSTRAP_SERVERS",
        global = true,
        help_heading = "Connection"
    )]
    bootstrap_server: Option<String>,
    /// Request timeout: seconds, or a duration such as 2min.
    #[arg(
        long,
        default_value_t = 30,
        value_parser = time::parse_seconds,
        global = true,
        help_heading = "Connection"
    )]
    timeout: u64,
    /// The client properties.
    #[command(flatten)]
    pub properties: PropertyArgs,
}

impl ConnectArgs {
    /// The bootstrap servers.
    pub fn bootstrap<'a>(&'a self, properties: &'a Properties) -> &'a str {
        bootstrap(self.bootstrap_server.as_deref(), properties)
    }

    /// Whether an option, a variable or a client property names bootstrap servers.
    pub fn names_servers(&self, properties: &Properties) -> bool {
        self.bootstrap_server.is_some() || properties.contains_key("bootstrap.servers")
    }

    /// Reads the client properties: see [`PropertyArgs::load_for`].
    pub fn load_properties(&self) -> Result<Properties, CliError> {
        self.properties.load_for(self.bootstrap_server.as_deref())
    }

    /// Reads the client properties, and the key stores that they name.
    pub fn load(&self) -> Result<Connect, CliError> {
        let connect = Connect::new(self.bootstrap_server.as_deref(), &self.load_properties()?)?;
        Ok(Connect { timeout: self.timeout, ..connect })
    }
}

fn bootstrap<'a>(given: Option<&'a str>, properties: &'a Properties) -> &'a str {
    let property = properties.get("bootstrap.servers").map(String::as_str);
    given.or(property).unwrap_or("localhost:9092")
}

/// How a command reaches its cluster.
#[derive(Clone, Debug)]
pub struct Connect {
    /// A comma-separated list of `[SCHEME://]HOST[:PORT]`.
    pub bootstrap_server: String,
    /// Request timeout in seconds.
    pub timeout: u64,
    /// The name that the client gives itself.
    pub client_id: String,
    /// How long something is tried again, where that is not the time to wait for an answer.
    pub patience: Option<Duration>,
    /// TLS and SASL.
    pub security: Security,
}

impl Connect {
    /// Settings from client properties, with a timeout of a minute. `servers` overrides them.
    pub fn new(servers: Option<&str>, properties: &Properties) -> Result<Self, CliError> {
        let list = bootstrap(servers, properties);
        // Errors name the servers, so the list must have nothing else from the file.
        for name in ["bootstrap.servers", "bootstrap.controllers"] {
            if properties.get(name).is_some_and(|it| it == list && !properties::is_server_list(it))
            {
                return Err(invalid(format!("{name} must be a list of HOST:PORT")));
            }
        }
        profiles::check_servers(properties, list)?;
        properties::warn_of_ignored_credentials(properties);
        Ok(Self {
            bootstrap_server: list.to_owned(),
            timeout: 60,
            client_id: properties.get("client.id").map_or(CLIENT_ID, String::as_str).to_owned(),
            patience: None,
            security: Security::from_properties(properties)?,
        })
    }

    /// The timeout of each request.
    pub fn timeout(&self) -> Duration {
        Duration::from_secs(self.timeout)
    }

    /// How long something is tried again.
    pub fn patience(&self) -> Duration {
        self.patience.unwrap_or_else(|| self.timeout())
    }

    /// The timeout in milliseconds.
    pub fn timeout_ms(&self) -> i32 {
        i32::try_from(self.timeout.saturating_mul(1000)).unwrap_or(i32::MAX)
    }

    /// Connects to a bootstrap server.
    pub fn client(&self) -> Result<Client, CliError> {
        Ok(self.client_of(&self.bootstrap_server)?)
    }

    /// A connection to this broker, or to one of several.
    pub fn client_of(&self, address: &str) -> Result<Client, ClientError> {
        Ok(Client::connect_with(address, self.timeout(), &self.security)?.named(&self.client_id))
    }
}

/// What Metadata says of each broker, and a connection to it.
pub fn brokers(
    mut client: Client,
    timeout: Duration,
) -> Result<Vec<(MetadataResponseBroker, Client)>, CliError> {
    let request = MetadataRequest::default().with_topics(Some(Vec::new()));
    let brokers = client.call(&request)?.brokers.into_iter();
    let connected = brokers.map(|broker| {
        let connection = client_of(&client, &broker, timeout)?;
        Ok((broker, connection))
    });
    connected.collect()
}

/// A connection to a broker that Metadata names, with the settings of `client`.
pub fn client_of(
    client: &Client,
    broker: &MetadataResponseBroker,
    timeout: Duration,
) -> Result<Client, ClientError> {
    client.connect_to(&format!("{}:{}", broker.host.as_str(), broker.port), timeout)
}

/// Why an attempt failed.
#[derive(Debug)]
pub enum Failure {
    /// Another one may do better.
    Passing(String),
    /// None will.
    Lasting(CliError),
}

impl Failure {
    /// A broker's refusal, with its reason.
    pub fn refused(topic: &str, code: i16, reason: Option<&str>) -> Self {
        let text = format!("topic {topic}: {}", refusal(code, reason));
        let passes = ErrorCode::from_code(code).is_some_and(ErrorCode::is_retriable);
        if passes { Self::Passing(text) } else { Self::Lasting(CliError::Failed(text)) }
    }

    /// Puts the subject of the failure in front of its text.
    pub(crate) fn of(self, subject: &str) -> Self {
        match self {
            Self::Passing(text) => Self::Passing(format!("{subject}: {text}")),
            Self::Lasting(error) => Self::Lasting(CliError::Failed(format!("{subject}: {error}"))),
        }
    }
}

impl From<CliError> for Failure {
    fn from(error: CliError) -> Self {
        Self::Lasting(error)
    }
}

impl From<ClientError> for Failure {
    fn from(error: ClientError) -> Self {
        match error {
            _ if error.is_rejected() => Self::Lasting(error.into()),
            // The address is none.
            ClientError::Unreachable { ref source, .. }
                if source.kind() == ErrorKind::InvalidInput =>
            {
                Self::Lasting(CliError::Failed(error.to_string()))
            }
            ClientError::Unreachable { .. }
            | ClientError::TimedOut { .. }
            | ClientError::Broken { .. } => Self::Passing(error.to_string()),
            ClientError::Unsupported { .. }
            | ClientError::Controller(_)
            | ClientError::Malformed { .. } => Self::Lasting(error.into()),
        }
    }
}

/// An answer without what was asked for.
pub fn empty() -> CliError {
    CliError::Failed("the broker's response is empty".to_owned())
}

/// Runs `attempt` until it gives something, it never will, or the time is over.
pub fn retry<T>(
    timeout: Duration,
    mut attempt: impl FnMut() -> Result<T, Failure>,
) -> Result<T, CliError> {
    let start = Instant::now();
    let mut is_told = false;
    loop {
        let reason = match attempt() {
            Ok(value) => return Ok(value),
            Err(Failure::Lasting(error)) => return Err(error),
            Err(Failure::Passing(reason)) => reason,
        };
        let waited = start.elapsed();
        if waited >= timeout {
            return Err(CliError::TimedOut(format!("{reason}; timed out after {timeout:?}")));
        }
        if waited >= SILENCE && !is_told {
            errln!("kelda: {}; retrying", escape::line(&reason));
            is_told = true;
        }
        std::thread::sleep(RETRY);
    }
}

/// A topic and connections to the brokers that lead its partitions.
pub struct Leaders {
    /// The name of the topic.
    pub topic: String,
    connect: Connect,
    /// `HOST:PORT` of each partition's leader, by index.
    leaders: Vec<String>,
    connections: Connections,
    /// Whether the broker may make the topic, where it is configured so.
    creates: bool,
}

impl Leaders {
    /// Finds the leaders; `create` lets the broker make the topic where it is configured so.
    pub fn find(connect: &Connect, topic: &str, create: bool) -> Result<Self, CliError> {
        let mut leaders = Self {
            topic: topic.to_owned(),
            connect: connect.clone(),
            leaders: Vec::new(),
            connections: Connections::default(),
            creates: create,
        };
        // Where nobody is at first, the address is wrong more likely than that a broker comes back.
        leaders.bootstrap()?;
        leaders.look()?;
        Ok(leaders)
    }

    /// Finds them anew, and those of partitions that were added.
    pub fn look(&mut self) -> Result<(), CliError> {
        self.retry(Self::refresh)
    }

    /// Asks who leads the partitions.
    fn refresh(&mut self) -> Result<(), Failure> {
        let topic = self.topic.clone();
        let wanted = MetadataRequestTopic::default().with_name(Some(TopicName(text(&topic))));
        let request = MetadataRequest::default()
            .with_topics(Some(vec![wanted]))
            .with_allow_auto_topic_creation(self.creates);
        let creates = self.creates;
        let client = self.bootstrap()?;
        let answer = client.call(&request)?;
        let code = answer.topics.first().map_or(0, |topic| topic.error_code);
        let address = |leader| {
            let broker = answer.brokers.iter().find(|broker| broker.node_id == leader)?;
            Some(format!("{}:{}", broker.host.as_str(), broker.port))
        };
        let mut partitions: Vec<_> =
            answer.topics.iter().flat_map(|topic| &topic.partitions).collect();
        partitions.sort_by_key(|partition| partition.partition_index);
        let leaders: Option<Vec<_>> =
            partitions.iter().map(|partition| address(partition.leader_id)).collect();
        match (ErrorCode::from_code(code), leaders) {
            (Some(ErrorCode::None), Some(leaders)) if !leaders.is_empty() => {
                self.leaders = leaders;
                Ok(())
            }
            (Some(ErrorCode::None), _) => {
                let index =
                    partitions.iter().position(|it| address(it.leader_id).is_none()).unwrap_or(0);
                Err(Failure::Passing(format!("topic {topic}: partition {index} has no leader")))
            }
            (Some(ErrorCode::UnknownTopicOrPartition), _) if !creates => {
                Err(not_found(client, &topic).into())
            }
            (Some(ErrorCode::UnknownTopicOrPartition), _) => {
                Err(Failure::refused(&topic, code, creation_refusal(client, &topic).as_deref()))
            }
            _ => Err(Failure::refused(&topic, code, None)),
        }
    }

    /// How many partitions the topic has.
    pub fn partition_count(&self) -> i32 {
        i32::try_from(self.leaders.len()).unwrap_or(i32::MAX)
    }

    /// The address of a partition's leader.
    pub fn address(&self, partition: i32) -> Result<&str, CliError> {
        let leader = usize::try_from(partition).ok().and_then(|at| self.leaders.get(at));
        leader.map(String::as_str).ok_or_else(|| {
            CliError::NotFound(format!(
                "topic {} has no partition {partition}: it has {}",
                self.topic,
                self.leaders.len()
            ))
        })
    }

    /// A connection to one of the brokers that are asked first.
    pub fn bootstrap(&mut self) -> Result<&mut Client, ClientError> {
        self.connections.to(&self.connect, &self.connect.bootstrap_server)
    }

    /// The connection to a broker.
    pub fn connection(&mut self, address: &str) -> Result<&mut Client, ClientError> {
        self.connections.to(&self.connect, address)
    }

    /// Runs `attempt` until it gives something, after each failure with new connections and leaders: an answer may still come on the old ones.
    pub fn retry<T>(
        &mut self,
        mut attempt: impl FnMut(&mut Self) -> Result<T, Failure>,
    ) -> Result<T, CliError> {
        let mut has_failed = false;
        retry(self.connect.patience(), || {
            let fresh = if has_failed { self.refresh() } else { Ok(()) };
            let result = fresh.and_then(|()| attempt(self));
            if result.is_err() {
                self.connections.clear();
                has_failed = true;
            }
            result
        })
    }
}

/// Why the cluster does not create a topic with its defaults. A Metadata response omits that.
fn creation_refusal(client: &mut Client, topic: &str) -> Option<String> {
    let topic = CreatableTopic::default().with_name(TopicName(text(topic)));
    let topic = topic.with_num_partitions(-1).with_replication_factor(-1);
    let request = CreateTopicsRequest::default().with_topics(vec![topic]).with_validate_only(true);
    let result = client.call(&request).ok()?.topics.pop()?;
    let is_refused = result.error_code == ErrorCode::InvalidReplicationFactor.code();
    Some(format!("cannot create it: {}", result.error_message.filter(|_| is_refused)?.as_str()))
}

/// The topics with these names, or all of them, in order of their names, their partitions in order too.
pub fn topics(
    client: &mut Client,
    names: &[String],
) -> Result<Vec<MetadataResponseTopic>, ClientError> {
    let wanted = names
        .iter()
        .map(|name| MetadataRequestTopic::default().with_name(Some(TopicName(text(name)))))
        .collect();
    let request = MetadataRequest::default()
        .with_topics(if names.is_empty() { None } else { Some(wanted) })
        .with_allow_auto_topic_creation(false);
    let mut found = client.call(&request)?.topics;
    found.sort_by_key(|topic| name(topic).to_owned());
    for topic in &mut found {
        topic.partitions.sort_by_key(|partition| partition.partition_index);
    }
    Ok(found)
}

/// A topic's name.
pub fn name(topic: &MetadataResponseTopic) -> &str {
    topic.name.as_ref().map_or("", |name| name.as_str())
}

/// Says that a topic is not there, and which name is near.
pub fn not_found(client: &mut Client, wanted: &str) -> CliError {
    let there = topics(client, &[]).unwrap_or_default();
    missing("topic", wanted, there.iter().map(name))
}

/// Says that there is no `kind` of this name, and which one may be meant.
pub fn missing<'a>(kind: &str, wanted: &str, there: impl Iterator<Item = &'a str>) -> CliError {
    let near = nearest(wanted, there).map_or_else(
        || format!("see `kelda {kind} list`"),
        |near| format!("nearest: {}", escape::line(near)),
    );
    CliError::NotFound(format!("{kind} {} not found; {near}", escape::line(wanted)))
}
