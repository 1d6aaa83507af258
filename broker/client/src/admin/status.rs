//! Collects the state of a cluster, without waiting long for nodes that do not respond.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::thread;
use std::time::Duration;

use controller::racks::{MIN_INSYNC_RACKS, MinRacks, Zone};
use kafka_protocol::messages::MetadataRequest;
use kelda_config::MAINTENANCE;
use kelda_config::cordon::{CORDONED_LOG_DIRS, covers};
use kelda_config::valid::boolean;
use protocol_compat::ErrorCode;
use protocol_compat::ids::BrokerId;

use super::topology::partitions_of;
use super::{Broker, Cluster, LogDir, Partition, Place, Quorum, Reassignment};
use crate::client::{ClientError, bootstrap_servers, refusal};
use crate::connect::{Connect, topics};
use crate::error::CliError;
use crate::refusal::Refusal;

/// The usual argument of [`Cluster::status`]. A controller election takes less time.
pub const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
const MIN_ISR: &str = "min.insync.replicas";
/// The number of brokers that are probed at a time.
const THREADS_MAX: usize = 64;

/// The state of the metadata quorum.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum QuorumState {
    /// The leader responded.
    Active(Quorum),
    /// No active controller responded, for this reason.
    Lost(String),
    /// The ACLs deny DESCRIBE on the cluster.
    Denied,
    /// The broker does not serve DescribeQuorum.
    #[default]
    Unsupported,
}

/// A broker, and the result of connecting to its advertised address.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct BrokerStatus {
    /// The registration.
    pub broker: Broker,
    /// Why this client cannot use the broker. Fenced brokers are not contacted.
    pub error: Option<String>,
    /// Whether `error` is a failed TLS handshake or login.
    pub is_rejected: bool,
    /// Why a reachable broker did not report its log directories.
    pub log_dirs_error: Option<String>,
    /// Empty if the broker is fenced or unreachable, lacks the API, or if the ACLs deny the request.
    pub log_dirs: Vec<LogDir>,
    /// Whether the broker is in maintenance mode.
    pub is_in_maintenance: bool,
    /// Whether all of its log directories are cordoned.
    pub is_cordoned: bool,
    /// The number of partitions that the broker leads.
    pub leaders: usize,
    /// The number of replicas that are assigned to the broker.
    pub replicas: usize,
}

/// The state of a cluster. It covers the topics that the principal may describe.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Status {
    /// The cluster id.
    pub cluster_id: String,
    /// The metadata quorum.
    pub quorum: QuorumState,
    /// The brokers, by id.
    pub brokers: Vec<BrokerStatus>,
    /// All partitions.
    pub partitions: BTreeMap<Place, Partition>,
    /// The reassignments in progress.
    pub reassignments: BTreeMap<Place, Reassignment>,
    /// Partitions without a leader, or with an unreachable one that no controller can replace.
    pub offline: Vec<Place>,
    /// Partitions with a leader and a replica outside the ISR that no reassignment is adding.
    pub under_replicated: Vec<Place>,
    /// Under-replicated partitions that reject writes with `acks=all`.
    pub under_min_isr: Vec<Place>,
    /// What could not be checked, and why.
    pub gaps: Vec<String>,
}

impl Status {
    /// The entry of [`Self::gaps`] for a service that has no disks to report.
    pub const NO_LOG_DIRS: &str = "the disks: the cluster does not offer DescribeLogDirs";

    /// The names of the topics.
    #[must_use]
    pub fn topics(&self) -> BTreeSet<&str> {
        self.partitions.keys().map(|(topic, _)| topic.as_str()).collect()
    }

    /// Whether a partition's ISR spans fewer racks than this value of `kelda.min.insync.racks` demands.
    fn lacks_racks(&self, place: &Place, setting: u32) -> bool {
        let ids = |ids: &[i32]| Vec::from_iter(ids.iter().copied().map(BrokerId));
        let zone = |id: BrokerId| {
            let broker = self.brokers.iter().find(|it| it.broker.id == id.0);
            Some(Zone::new(id, broker?.broker.rack.as_deref()))
        };
        let adding = self.reassignments.get(place).map_or(&[][..], |it| &it.adding);
        self.partitions.get(place).is_some_and(|it| {
            !MinRacks::new(setting, (&ids(&it.replicas), &ids(adding)), zone)
                .is_met_by(ids(&it.isr))
        })
    }

    /// Derives the counts of each broker, and the offline and under-replicated partitions.
    fn classify(&mut self) {
        let has_no_quorum = matches!(self.quorum, QuorumState::Lost(_));
        let mut brokers: BTreeMap<_, _> =
            self.brokers.iter_mut().map(|it| (it.broker.id, it)).collect();
        for (place, partition) in &self.partitions {
            for id in &partition.replicas {
                let Some(broker) = brokers.get_mut(id) else { continue };
                broker.replicas += 1;
                broker.leaders += usize::from(partition.leader == Some(*id));
            }
            let adding = self.reassignments.get(place).map_or(&[][..], |it| &it.adding);
            let is_missing = |id| !partition.isr.contains(id) && !adding.contains(id);
            let leader = partition.leader.and_then(|id| brokers.get(&id));
            let is_stuck =
                has_no_quorum && leader.is_some_and(|it| it.error.is_some() && !it.is_rejected);
            if partition.leader.is_none() || is_stuck {
                self.offline.push(place.clone());
            } else if partition.replicas.iter().any(is_missing) {
                self.under_replicated.push(place.clone());
            }
        }
    }
}

impl Cluster {
    /// As [`Cluster::connect`], but skips bootstrap servers that do not respond `within` this time.
    pub fn connect_within(connect: &Connect, within: Duration) -> Result<Self, CliError> {
        let mut failure = None;
        for address in bootstrap_servers(&connect.bootstrap_server) {
            let connect = Connect { bootstrap_server: address, ..connect.clone() };
            let mut probe = Self::unconnected(impatient(&connect, within));
            match probe.reconnecting(|it| it.bootstrap().map(drop)) {
                Ok(()) => return Ok(Self::unconnected(connect)),
                Err(error) if error.is_rejected() => return Err(error.into()),
                Err(error) => failure = Some(error),
            }
        }
        failure.map_or_else(|| Self::connect(connect), |error| Err(error.into()))
    }

    /// Queries the quorum and all brokers concurrently. Each must respond `within` this time.
    ///
    /// If only the bootstrap server misses the active controller, another broker takes its place.
    pub fn status(&mut self, within: Duration) -> Result<Status, CliError> {
        let status = self.status_by_bootstrap(within)?;
        let Some(address) = self.broker_with_quorum(&status, within) else { return Ok(status) };
        self.connect.bootstrap_server = address;
        self.status_by_bootstrap(within)
    }

    /// The address of a broker that reaches the active controller, if the bootstrap server does not.
    fn broker_with_quorum(&self, status: &Status, within: Duration) -> Option<String> {
        let is_lost = matches!(status.quorum, QuorumState::Lost(_)) && status.brokers.len() > 1;
        let reachable = status
            .brokers
            .iter()
            .filter(|it| is_lost && !it.broker.is_fenced && it.error.is_none());
        let ask = |address: &String| {
            let connect =
                Connect { bootstrap_server: address.clone(), ..impatient(&self.connect, within) };
            Self::unconnected(connect).quorum().is_ok().then(|| address.clone())
        };
        thread::scope(|scope| {
            let spawn = |it: &'_ BrokerStatus| {
                let address = it.broker.address.clone();
                thread::Builder::new().spawn_scoped(scope, move || ask(&address)).ok()
            };
            let threads = Vec::from_iter(reachable.take(THREADS_MAX).filter_map(spawn));
            threads.into_iter().find_map(|it| it.join().ok().flatten())
        })
    }

    fn status_by_bootstrap(&mut self, within: Duration) -> Result<Status, CliError> {
        let request =
            MetadataRequest::default().with_topics(None).with_allow_auto_topic_creation(false);
        let metadata = self.reconnecting(|it| it.call_any(&request))?;
        let brokers = self.reconnecting(Self::brokers)?.into_iter();
        let mut status = Status {
            cluster_id: metadata.cluster_id.as_deref().unwrap_or_default().to_owned(),
            brokers: brokers.map(|broker| BrokerStatus { broker, ..Default::default() }).collect(),
            partitions: partitions_of(&metadata.topics),
            ..Status::default()
        };
        let (connect, cluster_id) = (&self.connect, &status.cluster_id);
        let per_thread = status.brokers.len().div_ceil(THREADS_MAX).max(1);
        let lacks_log_dirs = &AtomicBool::new(false);
        let (quorum, reassignments) = thread::scope(|scope| {
            for brokers in status.brokers.chunks_mut(per_thread) {
                let job = move || {
                    for it in brokers.iter_mut().filter(|it| !it.broker.is_fenced) {
                        it.probe(connect, within, cluster_id, lacks_log_dirs);
                    }
                };
                thread::Builder::new().spawn_scoped(scope, job)?;
            }
            Ok(Self::unconnected(impatient(connect, within)).controller_state())
        })
        .map_err(|error: std::io::Error| {
            CliError::Failed(format!("cannot start a thread: {error}"))
        })?;
        status.quorum = quorum;
        status.gaps.extend(lacks_log_dirs.load(Relaxed).then(|| Status::NO_LOG_DIRS.to_owned()));
        match reassignments {
            Ok(reassignments) => status.reassignments = reassignments,
            Err(error) => status.gaps.push(format!("reassignments: {}", CliError::from(error))),
        }
        status.classify();
        let hidden = self.reconnecting(|it| it.hidden_topics(&status))?;
        if hidden > 0 {
            status.gaps.push(format!("{hidden} of the topics: the ACLs deny DESCRIBE"));
        }
        let topics: BTreeSet<&str> = status.under_replicated.iter().map(|it| &*it.0).collect();
        let configs = self.reconnecting(|it| {
            it.topic_configs(topics.iter().copied(), &[MIN_ISR, MIN_INSYNC_RACKS])
        })?;
        if configs.len() < topics.len() {
            let count = topics.len() - configs.len();
            status.gaps.push(format!("{MIN_ISR} of {count} of the topics: DescribeConfigs failed"));
        }
        let is_below = |place: &&Place| {
            let number =
                |name| configs.get(&place.0)?.get(name)?.value.as_ref()?.parse::<u32>().ok();
            let has_too_few =
                |min| status.partitions.get(*place).is_some_and(|it| it.isr.len() < min as usize);
            number(MIN_ISR).is_some_and(has_too_few)
                || number(MIN_INSYNC_RACKS).is_some_and(|min| status.lacks_racks(place, min))
        };
        status.under_min_isr = status.under_replicated.iter().filter(is_below).cloned().collect();
        Ok(status)
    }

    /// Repeats a read once if its connection breaks. A Kelda broker that is cut off from its
    /// cluster closes all connections every second.
    pub fn reconnecting<T>(
        &mut self,
        mut read: impl FnMut(&mut Self) -> Result<T, ClientError>,
    ) -> Result<T, ClientError> {
        match read(self) {
            Err(error @ ClientError::Broken { .. }) if !error.is_rejected() => {
                self.connections.clear();
                read(self)
            }
            result => result,
        }
    }

    /// The number of topics that have logs on a broker, and that the principal may not describe.
    fn hidden_topics(&mut self, status: &Status) -> Result<usize, ClientError> {
        let directories = status.brokers.iter().flat_map(|it| &it.log_dirs);
        let stored = directories.flat_map(|it| &it.replicas).map(|it| &*it.place.0);
        let absent = &stored.collect::<BTreeSet<_>>() - &status.topics();
        let absent: Vec<_> = absent.into_iter().map(str::to_owned).collect();
        if absent.is_empty() {
            return Ok(0);
        }
        // A topic may also be absent because it was just created or deleted.
        let denied = ErrorCode::TopicAuthorizationFailed.code();
        Ok(topics(self.bootstrap()?, &absent)?.iter().filter(|it| it.error_code == denied).count())
    }

    fn controller_state(
        &mut self,
    ) -> (QuorumState, Result<BTreeMap<Place, Reassignment>, Refusal>) {
        let state = match self.quorum() {
            Ok(quorum) => {
                return (QuorumState::Active(quorum), self.reassignments());
            }
            Err(Refusal::Broker(code, _)) if is_denial(code) => QuorumState::Denied,
            Err(Refusal::Broker(code, message)) => {
                QuorumState::Lost(refusal(code, message.as_deref()))
            }
            Err(Refusal::Connection(ClientError::Unsupported { .. })) => QuorumState::Unsupported,
            Err(Refusal::Connection(ClientError::TimedOut { timeout, .. })) => {
                QuorumState::Lost(format!("no active controller responded within {timeout:?}"))
            }
            Err(Refusal::Connection(error)) => QuorumState::Lost(error.to_string()),
        };
        (state, Ok(BTreeMap::new()))
    }
}

fn impatient(connect: &Connect, within: Duration) -> Connect {
    Connect { timeout: within.as_secs().max(1), ..connect.clone() }
}

fn is_denial(code: i16) -> bool {
    code == ErrorCode::ClusterAuthorizationFailed.code()
}

impl BrokerStatus {
    /// Connects to the advertised address, and reads the log directories. Sets `lacks_api` if the
    /// broker does not offer that.
    fn probe(
        &mut self,
        connect: &Connect,
        within: Duration,
        cluster_id: &str,
        lacks_api: &AtomicBool,
    ) {
        let mut cluster = Cluster::unconnected(impatient(connect, within));
        let request = MetadataRequest::default().with_topics(Some(Vec::new()));
        self.error = match cluster.reconnecting(|it| it.call(&self.broker.address, &request)) {
            Ok(metadata) => {
                let other = metadata.cluster_id.filter(|id| id.as_str() != cluster_id);
                other.map(|id| format!("the address belongs to another cluster ({})", id.as_str()))
            }
            Err(ClientError::Unreachable { source, .. }) => Some(source.to_string()),
            Err(error) => {
                self.is_rejected = error.is_rejected();
                Some(error.to_string())
            }
        };
        if self.error.is_some() {
            return;
        }
        let log_dirs = match cluster.log_dirs(&self.broker) {
            // The broker is alive, and may need longer to measure many logs.
            Err(error @ Refusal::Connection(_)) if !error.is_unsupported() => {
                Cluster::unconnected(impatient(connect, within * 3)).log_dirs(&self.broker)
            }
            result => result,
        };
        match log_dirs {
            Ok(log_dirs) => self.log_dirs = log_dirs,
            Err(Refusal::Broker(code, _)) if is_denial(code) => {}
            Err(error) if error.is_unsupported() => lacks_api.store(true, Relaxed),
            Err(error) => self.log_dirs_error = Some(CliError::from(error).to_string()),
        }
        // The ACLs may deny this request, and the health of the broker does not depend on it.
        let configs = cluster.broker_configs(&self.broker, &[MAINTENANCE, CORDONED_LOG_DIRS]);
        let configs = configs.unwrap_or_default();
        let value = |name| configs.get(name).and_then(|it| it.value.as_deref()).unwrap_or_default();
        self.is_in_maintenance = boolean(value(MAINTENANCE)) == Some(true);
        let is_covered = |it: &LogDir| covers(value(CORDONED_LOG_DIRS), Path::new(&it.path));
        let online = self.log_dirs.iter().filter(|it| it.error_code == 0);
        self.is_cordoned = online.map(is_covered).min() == Some(true);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn without_a_quorum_an_unreachable_leader_means_offline() {
        let partition = Partition { leader: Some(0), ..Partition::default() };
        let dead = BrokerStatus { error: Some("refused".to_owned()), ..BrokerStatus::default() };
        let offline = [QuorumState::Denied, QuorumState::Lost(String::new())].map(|quorum| {
            let partitions = BTreeMap::from([(("t".to_owned(), 0), partition.clone())]);
            let brokers = vec![dead.clone()];
            let mut status = Status { quorum, brokers, partitions, ..Status::default() };
            status.classify();
            status.offline.len()
        });
        assert_eq!(offline, [0, 1]);
    }

    #[test]
    fn a_replica_that_is_being_added_is_not_missing() {
        let place = |index| ("t".to_owned(), index);
        let partition =
            |leader| Partition { leader, replicas: vec![1, 2], isr: vec![1], offline: Vec::new() };
        let adding = Reassignment { adding: vec![2], ..Reassignment::default() };
        let broker = Broker { id: 1, ..Broker::default() };
        let mut status = Status {
            brokers: vec![BrokerStatus { broker, ..BrokerStatus::default() }],
            partitions: (0..).map(place).zip([Some(1), Some(1), None].map(partition)).collect(),
            reassignments: BTreeMap::from([(place(1), adding)]),
            ..Status::default()
        };
        status.classify();
        assert_eq!((status.under_replicated, status.offline), (vec![place(0)], vec![place(2)]));
        assert_eq!((status.brokers[0].leaders, status.brokers[0].replicas), (2, 3));
    }
}
