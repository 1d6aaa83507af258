//! Brokers, controllers, partitions and log directories.

use std::collections::BTreeMap;
use std::fmt;

use kafka_protocol::messages::describe_cluster_response::DescribeClusterBroker;
use kafka_protocol::messages::describe_quorum_response::ReplicaState;
use kafka_protocol::messages::metadata_response::MetadataResponseTopic;
use kafka_protocol::messages::{
    DescribeClusterRequest, DescribeLogDirsRequest, DescribeLogDirsResponse, MetadataRequest,
};
use kafka_protocol::protocol::Request;
use protocol_compat::ErrorCode;

use super::{Cluster, Place, Sizes, ids};
use crate::client::ClientError;
use crate::connect::{name, topics};
use crate::membership;
use crate::refusal::{Refusal, check};

/// The `endpoint_type` of controllers in DescribeCluster.
const CONTROLLERS: i8 = 2;

/// A registered broker.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Broker {
    /// `node.id`.
    pub id: i32,
    /// The advertised `HOST:PORT` of the listener that this client uses.
    pub address: String,
    /// `broker.rack`.
    pub rack: Option<String>,
    /// Whether the controller has fenced the broker.
    pub is_fenced: bool,
}

/// The replicas of a partition.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Partition {
    /// `None` while the partition is offline.
    pub leader: Option<i32>,
    /// The preferred leader comes first.
    pub replicas: Vec<i32>,
    /// The in-sync replicas.
    pub isr: Vec<i32>,
    /// Replicas on a fenced broker or in an offline log directory.
    pub offline: Vec<i32>,
}

/// A log directory of a broker.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct LogDir {
    /// The absolute path.
    pub path: String,
    /// Not 0 if the directory is offline.
    pub error_code: i16,
    /// The size of the file system, if the broker reports it.
    pub total_bytes: Option<u64>,
    /// The free space of the file system, if the broker reports it.
    pub usable_bytes: Option<u64>,
    /// The replicas in the directory.
    pub replicas: Vec<Replica>,
}

/// A replica in a log directory.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Replica {
    /// The partition.
    pub place: Place,
    /// The size of the log in bytes.
    pub size: u64,
    /// The distance to the high watermark, or to the current log for a future replica.
    pub offset_lag: i64,
    /// Whether this is the target of a move between directories.
    pub is_future: bool,
}

/// The metadata quorum, as its leader reports it.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Quorum {
    /// The id of the active controller.
    pub leader: i32,
    /// The leader epoch.
    pub epoch: i32,
    /// The high watermark of the metadata log.
    pub high_watermark: i64,
    /// The leader's wall clock in milliseconds, if it reports it.
    pub now_ms: Option<i64>,
    /// The voters, including the leader.
    pub voters: Vec<QuorumMember>,
    /// Nodes that replicate the metadata log without a vote.
    pub observers: Vec<QuorumMember>,
}

/// A voter or an observer.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct QuorumMember {
    /// `node.id`.
    pub id: i32,
    /// Metadata records behind the leader. `None` if the node has not fetched from this leader.
    pub lag: Option<i64>,
    /// The time since the node's last fetch. `None` if the leader reports none.
    pub last_fetch_ms_ago: Option<i64>,
}

impl fmt::Display for Broker {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "broker {} ({})", self.id, self.address)
    }
}

impl From<&DescribeClusterBroker> for Broker {
    fn from(it: &DescribeClusterBroker) -> Self {
        Self {
            id: it.broker_id.0,
            address: format!("{}:{}", it.host.as_str(), it.port),
            rack: it.rack.as_deref().map(str::to_owned),
            is_fenced: it.is_fenced,
        }
    }
}

impl LogDir {
    /// The size of all logs in the directory.
    #[must_use]
    pub fn log_bytes(&self) -> u64 {
        self.replicas.iter().fold(0, |sum, replica| sum.saturating_add(replica.size))
    }
}

impl Cluster {
    /// The brokers, by id. Fenced brokers are included from Kafka 4.0 on.
    pub fn brokers(&mut self) -> Result<Vec<Broker>, ClientError> {
        let mut brokers: Vec<Broker> = Vec::new();
        // Kelda's Metadata response also lists brokers that were fenced just now.
        if let Ok(version) = self.bootstrap()?.version(DescribeClusterRequest::KEY, 0, 2) {
            let request =
                DescribeClusterRequest::default().with_include_fenced_brokers(version >= 2);
            brokers.extend(self.call_any(&request)?.brokers.iter().map(Broker::from));
        }
        if brokers.is_empty() {
            let request = MetadataRequest::default().with_topics(Some(Vec::new()));
            brokers.extend(self.call_any(&request)?.brokers.iter().map(|it| Broker {
                id: it.node_id.0,
                address: format!("{}:{}", it.host.as_str(), it.port),
                rack: it.rack.as_deref().map(str::to_owned),
                is_fenced: false,
            }));
        }
        brokers.sort_by_key(|broker| broker.id);
        Ok(brokers)
    }

    /// The id of the active controller, and all controllers. Needs a controller listener.
    pub fn controllers(&mut self) -> Result<(i32, Vec<Broker>), Refusal> {
        let request = DescribeClusterRequest::default().with_endpoint_type(CONTROLLERS);
        let response = self.call_any(&request)?;
        check(response.error_code, response.error_message.as_deref())?;
        Ok((response.controller_id.0, response.brokers.iter().map(Broker::from).collect()))
    }

    /// The partitions of these topics, or of all topics for an empty list. Unknown topics are
    /// omitted.
    pub fn partitions(&mut self, names: &[String]) -> Result<BTreeMap<Place, Partition>, Refusal> {
        let found = topics(self.bootstrap()?, names).inspect_err(|_| self.connections.clear())?;
        let denied = ErrorCode::TopicAuthorizationFailed.code();
        if found.iter().any(|topic| topic.error_code == denied) {
            return Err(Refusal::Broker(denied, None));
        }
        Ok(partitions_of(&found))
    }

    /// The log directories of a broker, with their replicas.
    pub fn log_dirs(&mut self, broker: &Broker) -> Result<Vec<LogDir>, Refusal> {
        let request = DescribeLogDirsRequest::default().with_topics(None);
        Self::directories(&self.call(&broker.address, &request)?)
    }

    /// As [`Cluster::log_dirs`], with the sizes of the replicas in both tiers.
    pub fn log_dirs_and_sizes(
        &mut self,
        broker: &Broker,
    ) -> Result<(Vec<LogDir>, BTreeMap<Place, Sizes>), Refusal> {
        let response = self.call(&broker.address, &Sizes::request_all())?;
        Ok((Self::directories(&response)?, Sizes::of(&response)))
    }

    fn directories(response: &DescribeLogDirsResponse) -> Result<Vec<LogDir>, Refusal> {
        check(response.error_code, None)?;
        let directories = response.results.iter().map(|directory| {
            let replicas = directory.topics.iter().flat_map(|topic| {
                topic.partitions.iter().map(|it| Replica {
                    place: (topic.name.to_string(), it.partition_index),
                    size: it.partition_size.try_into().unwrap_or(0),
                    offset_lag: it.offset_lag,
                    is_future: it.is_future_key,
                })
            });
            LogDir {
                path: directory.log_dir.to_string(),
                error_code: directory.error_code,
                total_bytes: directory.total_bytes.try_into().ok(),
                usable_bytes: directory.usable_bytes.try_into().ok(),
                replicas: replicas.collect(),
            }
        });
        Ok(directories.collect())
    }

    /// The metadata quorum. Without an active controller, brokers hold the request for a long time.
    pub fn quorum(&mut self) -> Result<Quorum, Refusal> {
        let response = self.call_any(&membership::describe())?;
        check(response.error_code, response.error_message.as_deref())?;
        let quorum = response.topics.iter().flat_map(|topic| &topic.partitions).next();
        let quorum =
            quorum.ok_or_else(|| Refusal::Broker(ErrorCode::NotController.code(), None))?;
        check(quorum.error_code, quorum.error_message.as_deref())?;
        let known = |value: i64| Some(value).filter(|value| *value >= 0);
        let leader = quorum.current_voters.iter().find(|it| it.replica_id == quorum.leader_id);
        let end =
            leader.and_then(|it| known(it.log_end_offset)).or_else(|| known(quorum.high_watermark));
        let now_ms = leader.and_then(|it| known(it.last_fetch_timestamp));
        let behind = |leader: Option<i64>, own| Some((leader? - known(own)?).max(0));
        let member = |it: &ReplicaState| QuorumMember {
            id: it.replica_id.0,
            lag: behind(end, it.log_end_offset),
            last_fetch_ms_ago: behind(now_ms, it.last_fetch_timestamp),
        };
        Ok(Quorum {
            leader: quorum.leader_id.0,
            epoch: quorum.leader_epoch,
            high_watermark: quorum.high_watermark,
            now_ms,
            voters: quorum.current_voters.iter().map(member).collect(),
            observers: quorum.observers.iter().map(member).collect(),
        })
    }
}

/// The partitions in a Metadata response.
#[must_use]
pub fn partitions_of(topics: &[MetadataResponseTopic]) -> BTreeMap<Place, Partition> {
    let partitions = topics.iter().flat_map(|topic| {
        topic.partitions.iter().map(move |it| {
            let partition = Partition {
                leader: Some(it.leader_id.0).filter(|id| *id >= 0),
                replicas: ids(&it.replica_nodes),
                isr: ids(&it.isr_nodes),
                offline: ids(&it.offline_replicas),
            };
            ((name(topic).to_owned(), it.partition_index), partition)
        })
    });
    partitions.collect()
}
