//! The topic of a load and the brokers that lead its partitions.

use std::collections::BTreeMap;
use std::net::ToSocketAddrs;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::{BrokerId, ListOffsetsRequest, MetadataRequest, TopicName};
use kelda_client::Security;
use kelda_client::client::{Client, ClientError, bootstrap_servers, name_of, text};
use kelda_client::error::CliError;
use protocol_compat::ErrorCode;

use super::TopicArgs;
use super::frames::{FETCH_VERSION, FrameSet, PRODUCE_VERSION};
use crate::{create_topic, delete_topics};

/// How long a topic may take to have leaders.
const LEADERS_WITHIN: Duration = Duration::from_secs(60);
const TIMEOUT: Duration = Duration::from_secs(60);

/// A topic that a load uses.
pub(super) struct Topic {
    pub(super) name: String,
    bootstrap: Endpoint,
    is_own: bool,
    leaders: BTreeMap<String, Vec<i32>>,
}

/// One broker or a list of bootstrap servers, with the security settings of the load.
///
/// The address keeps its host name, which TLS and Kerberos verify.
#[derive(Clone, Debug)]
pub(super) struct Endpoint {
    pub(super) address: String,
    pub(super) security: Security,
}

impl Endpoint {
    pub(super) fn plaintext(address: &str) -> Self {
        Self { address: address.to_owned(), security: Security::default() }
    }

    /// Another broker of the same cluster.
    pub(super) fn at(&self, address: &str) -> Self {
        Self { address: address.to_owned(), security: self.security.clone() }
    }

    /// The first address of the list that can be resolved.
    pub(super) fn first(&self) -> Result<Self, CliError> {
        let first = bootstrap_servers(&self.address).find(|item| item.to_socket_addrs().is_ok());
        let invalid = || CliError::Usage(format!("{}: expected HOST:PORT", self.address));
        Ok(self.at(&first.ok_or_else(invalid)?))
    }

    pub(super) fn client(&self) -> Result<Client, ClientError> {
        Client::connect_with(&self.address, TIMEOUT, &self.security)
    }

    /// A connection for frames that the load encodes.
    pub(super) fn for_frames(&self, timeout: Duration) -> Result<Client, ClientError> {
        Client::for_frames(&self.address, timeout, &self.security)
    }
}

impl Topic {
    /// Makes the topic where it is not there, and waits until all its partitions have leaders.
    pub(super) fn open(
        bootstrap: &Endpoint,
        args: &TopicArgs,
        partitions: i32,
    ) -> Result<Self, CliError> {
        let mut client = bootstrap.client()?;
        client.version(0, PRODUCE_VERSION, PRODUCE_VERSION)?;
        client.version(1, FETCH_VERSION, FETCH_VERSION)?;
        let name = args.topic.clone().unwrap_or_else(|| {
            let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
            format!("kelda-bench-{}-{}", std::process::id(), now.as_millis() % 1_000_000)
        });
        create(&mut client, &name, partitions.max(1), &args.topic_config)?;
        let (is_own, bootstrap) = (args.topic.is_none(), bootstrap.clone());
        let mut topic = Self { name, bootstrap, is_own, leaders: BTreeMap::new() };
        topic.leaders = leaders(&mut client, &topic.name)?;
        for (address, partitions) in &topic.leaders {
            wait_until_led(&topic.bootstrap.at(address), &topic.name, partitions)?;
        }
        Ok(topic)
    }

    /// Partitions of the topic.
    pub(super) fn partition_count(&self) -> usize {
        self.leaders.values().map(Vec::len).sum()
    }

    /// Who leads a partition.
    pub(super) fn leader(&self, partition: i32) -> Option<Endpoint> {
        let leads = |(_, partitions): &(&String, &Vec<i32>)| partitions.contains(&partition);
        self.leaders.iter().find(leads).map(|(address, _)| self.bootstrap.at(address))
    }

    /// What to send to each broker, by the partitions that it leads.
    pub(super) fn each_leader(
        &self,
        mut make: impl FnMut(&[i32]) -> Result<FrameSet, CliError>,
    ) -> Result<Vec<(Endpoint, Arc<FrameSet>)>, CliError> {
        self.leaders
            .iter()
            .map(|(address, partitions)| {
                Ok((self.bootstrap.at(address), Arc::new(make(partitions)?)))
            })
            .collect()
    }

    /// Deletes the topic if it was made for this load.
    pub(super) fn close(mut self) -> Result<(), CliError> {
        self.delete_own()
    }

    fn delete_own(&mut self) -> Result<(), CliError> {
        if !std::mem::take(&mut self.is_own) {
            return Ok(());
        }
        let mut client = self.bootstrap.client()?;
        delete_topics(&mut client, std::slice::from_ref(&self.name), 30_000)?;
        Ok(())
    }
}

impl Drop for Topic {
    /// A load that has failed must not leave its temporary topic behind.
    fn drop(&mut self) {
        if let Err(error) = self.delete_own() {
            errln!("warning: failed to delete topic {}: {error}", self.name);
        }
    }
}

fn create(
    client: &mut Client,
    name: &str,
    partitions: i32,
    configs: &[String],
) -> Result<(), CliError> {
    let topic = CreatableTopic::default()
        .with_name(TopicName(text(name)))
        .with_num_partitions(partitions)
        .with_replication_factor(-1)
        .with_configs(crate::topic::configs(configs)?);
    let result = create_topic(client, topic, 60_000)?;
    match ErrorCode::from_code(result.error_code) {
        Some(ErrorCode::None | ErrorCode::TopicAlreadyExists) => Ok(()),
        _ => Err(CliError::Failed(format!(
            "failed to create topic {name}: {} {}",
            name_of(result.error_code),
            result.error_message.as_deref().unwrap_or_default(),
        ))),
    }
}

fn leaders(client: &mut Client, name: &str) -> Result<BTreeMap<String, Vec<i32>>, CliError> {
    let wanted = MetadataRequestTopic::default().with_name(Some(TopicName(text(name))));
    let request = MetadataRequest::default()
        .with_topics(Some(vec![wanted]))
        .with_allow_auto_topic_creation(false);
    let deadline = Instant::now() + LEADERS_WITHIN;
    loop {
        let answer = client.call(&request)?;
        let mut leaders: BTreeMap<String, Vec<i32>> = BTreeMap::new();
        let topic = answer.topics.first().filter(|topic| topic.error_code == 0);
        let partitions = topic.map(|topic| topic.partitions.as_slice()).unwrap_or_default();
        let mut is_whole = !partitions.is_empty();
        for partition in partitions {
            let broker = answer.brokers.iter().find(|broker| broker.node_id == partition.leader_id);
            let broker = broker.filter(|_| partition.error_code == 0);
            let address = broker.map(|broker| format!("{}:{}", broker.host.as_str(), broker.port));
            match address {
                Some(address) => {
                    leaders.entry(address).or_default().push(partition.partition_index)
                }
                None => is_whole = false,
            }
        }
        if is_whole {
            leaders.values_mut().for_each(|partitions| partitions.sort_unstable());
            return Ok(leaders);
        }
        if Instant::now() > deadline {
            return Err(CliError::TimedOut(format!(
                "topic {name} has partitions without a reachable leader"
            )));
        }
        std::thread::sleep(Duration::from_millis(5));
    }
}

/// Waits until all partitions of a topic have leaders that answer.
///
/// # Errors
/// They have none within a minute, or no broker can be reached.
pub fn wait_until_served(bootstrap: &str, name: &str) -> Result<(), CliError> {
    let bootstrap = Endpoint::plaintext(bootstrap);
    let mut client = bootstrap.client()?;
    for (address, partitions) in leaders(&mut client, name)? {
        wait_until_led(&bootstrap.at(&address), name, &partitions)?;
    }
    Ok(())
}

/// Waits until a broker has heard that it leads: the metadata may be ahead of it.
fn wait_until_led(leader: &Endpoint, name: &str, partitions: &[i32]) -> Result<(), CliError> {
    let mut client = leader.client()?;
    let latest = partitions.iter().map(|&index| {
        ListOffsetsPartition::default()
            .with_partition_index(index)
            .with_current_leader_epoch(-1)
            .with_timestamp(-1)
    });
    let topic = ListOffsetsTopic::default()
        .with_name(TopicName(text(name)))
        .with_partitions(latest.collect());
    let request =
        ListOffsetsRequest::default().with_replica_id(BrokerId(-1)).with_topics(vec![topic]);
    let deadline = Instant::now() + LEADERS_WITHIN;
    loop {
        let answer = client.call_up_to(&request, 7)?;
        let error = answer
            .topics
            .iter()
            .flat_map(|topic| &topic.partitions)
            .map(|partition| partition.error_code)
            .find(|code| *code != 0);
        match error {
            None => return Ok(()),
            Some(code) if Instant::now() > deadline => {
                return Err(CliError::TimedOut(format!("topic {name}: {}", name_of(code))));
            }
            Some(_) => std::thread::sleep(Duration::from_millis(5)),
        }
    }
}
