//! An admin client for any Kafka cluster. The commands and the web console share it.

pub mod acl_lint;
pub mod acls;
mod conditions;
mod configs;
mod diagnosis;
mod groups;
mod holders;
mod lag;
mod moves;
mod node_health;
mod offsets;
mod positions;
pub mod preview;
mod problems;
pub mod quotas;
mod readers;
mod share;
mod sizes;
mod status;
mod streams;
mod symptoms;
pub mod topics;
mod topology;
mod trim;
pub mod users;

use std::collections::BTreeMap;
use std::time::Duration;

use kafka_protocol::messages::{BrokerId, TopicName};
use kafka_protocol::protocol::Request;
use protocol_compat::ErrorCode;

pub use self::conditions::{Condition, Severity};
pub use self::configs::{
    Config, ConfigEntry, ConfigOwner, Configs, Resource, alter_configs_request,
};
pub use self::diagnosis::Diagnosis;
pub use self::groups::{Committed, Committer, Group, Listed, Member, assigned, failed, subscribed};
pub use self::lag::{Lag, Lags};
pub use self::moves::{Outcomes, Reassignment, elect_request, reassign_request};
pub use self::node_health::{Finding, NodeHealth};
pub use self::positions::{Move, Way};
pub use self::problems::{Area, Problem, examples, low_inode_mark, low_space_mark};
pub use self::readers::Reader;
pub use self::share::SHARE;
pub use self::sizes::Sizes;
pub use self::status::{BrokerStatus, PROBE_TIMEOUT, QuorumState, Status};
pub use self::topology::{Broker, LogDir, Partition, Quorum, QuorumMember, Replica, partitions_of};
pub use self::trim::TrimResults;
use crate::client::{Client, ClientError, name_of, text};
use crate::connect::{Connect, Failure, retry};
use crate::connections::Connections;
use crate::error::CliError;
use crate::escape;

/// Topic and partition.
pub type Place = (String, i32);

/// A cluster, with a connection to each broker that was queried.
pub struct Cluster {
    connect: Connect,
    connections: Connections,
    /// The operations on the cluster that the ACLs allow, once a broker has reported them.
    cluster_operations: Option<i32>,
}

impl Cluster {
    /// Connects to a bootstrap server. There is no retry: a wrong address is the likely cause.
    pub fn connect(connect: &Connect) -> Result<Self, CliError> {
        let mut cluster = Self::unconnected(connect.clone());
        cluster.bootstrap()?;
        Ok(cluster)
    }

    fn unconnected(connect: Connect) -> Self {
        Self { connect, connections: Connections::reconnecting(), cluster_operations: None }
    }

    /// The connection to a bootstrap server.
    pub fn bootstrap(&mut self) -> Result<&mut Client, ClientError> {
        self.connections.to(&self.connect, &self.connect.bootstrap_server)
    }

    /// The connection to the broker at `HOST:PORT`.
    pub fn connection(&mut self, address: &str) -> Result<&mut Client, ClientError> {
        self.connections.to(&self.connect, address)
    }

    /// Sends a request to the broker at `HOST:PORT`. After a failure, the next call reconnects.
    pub fn call<R: Request>(
        &mut self,
        address: &str,
        request: &R,
    ) -> Result<R::Response, ClientError> {
        self.connection(address)?.call(request)
    }

    /// As [`Cluster::call`], to a bootstrap server.
    pub fn call_any<R: Request>(&mut self, request: &R) -> Result<R::Response, ClientError> {
        self.call(&self.connect.bootstrap_server.clone(), request)
    }

    /// Retries `attempt` after retriable failures, with new connections, until the timeout.
    pub fn persist<T>(
        &mut self,
        mut attempt: impl FnMut(&mut Self) -> Result<T, Failure>,
    ) -> Result<T, CliError> {
        retry(self.connect.patience(), || attempt(self).inspect_err(|_| self.connections.clear()))
    }

    /// Runs `work` with retries that end after `limit` at the latest. Each request keeps its timeout.
    fn retrying_for<T>(&mut self, limit: Duration, work: impl FnOnce(&mut Self) -> T) -> T {
        let patience = self.connect.patience;
        self.connect.patience = Some(limit.min(self.connect.patience()));
        let result = work(self);
        self.connect.patience = patience;
        result
    }

    /// As [`Cluster::persist`], for an attempt that returns an error code with its result.
    fn retry<T>(
        &mut self,
        what: &str,
        mut attempt: impl FnMut(&mut Self) -> Result<(i16, T), Failure>,
    ) -> Result<(i16, T), CliError> {
        self.persist(|cluster| {
            let (code, value) = attempt(cluster)?;
            if ErrorCode::from_code(code).is_some_and(ErrorCode::is_retriable) {
                return Err(Failure::Passing(format!("{}: {}", escape::line(what), name_of(code))));
            }
            Ok((code, value))
        })
    }
}

/// `TOPIC-PARTITION`.
#[must_use]
pub fn partition_name((topic, index): &Place) -> String {
    format!("{topic}-{index}")
}

/// Groups the per-partition entries of a request by topic.
pub fn by_topic<'a, T>(
    entries: impl IntoIterator<Item = (&'a Place, T)>,
) -> impl Iterator<Item = (TopicName, Vec<T>)> {
    let mut topics: BTreeMap<&str, Vec<T>> = BTreeMap::new();
    for ((topic, _), entry) in entries {
        topics.entry(topic).or_default().push(entry);
    }
    topics.into_iter().map(|(name, entries)| (TopicName(text(name)), entries))
}

fn ids(brokers: &[BrokerId]) -> Vec<i32> {
    brokers.iter().map(|id| id.0).collect()
}
