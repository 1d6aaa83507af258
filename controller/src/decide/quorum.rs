//! DescribeQuorum, AddRaftVoter, RemoveRaftVoter, UpdateRaftVoter, UnregisterController: the metadata quorum as its clients see it.

use std::fmt::Write as _;

use kafka_protocol::messages::describe_quorum_response::{
    Listener, Node, PartitionData, ReplicaState, TopicData,
};
use kafka_protocol::messages::{
    AddRaftVoterRequest, BrokerId as WireId, DescribeQuorumRequest, DescribeQuorumResponse,
    RemoveRaftVoterRequest, UpdateRaftVoterRequest,
};
use kafka_protocol::protocol::StrBytes;
use protocol_compat::ErrorCode;
use protocol_compat::codec::{UnregisterControllerRequest, UnregisterControllerResponse};
use protocol_compat::ids::{BrokerId, DirectoryId, LeaderEpoch, Offset, Uuid};

use super::topics::METADATA_TOPIC;
use super::{Context, Decision, UNKNOWN_TOPIC_TEXT, text};
use crate::error::RequestError;
use crate::records::MetadataRecord;
use crate::records::control::Voter;
use crate::records::metadata::UnregisterControllerRecord;

/// First `metadata.version` from which controllers can be unregistered.
const UNREGISTER_SINCE: i16 = 33;
/// How long ago a replica may have fetched that becomes a voter.
const SILENCE_MS_MAX: i64 = 10_000;
/// Levels of `kraft.version` that are supported.
const KRAFT_VERSIONS: (i16, i16) = (0, 1);

/// What the leader knows of its quorum.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct QuorumView {
    pub(crate) cluster_id: String,
    /// This node.
    pub(crate) leader: BrokerId,
    /// It, and all others that vote.
    pub(crate) voters: Vec<VoterView>,
    /// The name of the first controller listener.
    pub(crate) default_listener: String,
    pub(crate) epoch: LeaderEpoch,
    pub(crate) log_end: Offset,
    pub(crate) high_watermark: Offset,
    pub(crate) now_ms: i64,
    /// Whether the last change of the voters is committed.
    pub(crate) may_change: bool,
    /// The other replicas.
    pub(crate) others: Vec<ReplicaView>,
}

/// Who votes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct VoterView {
    pub(crate) id: BrokerId,
    /// Known with a voter set in the log (`kraft.version` 1) only.
    pub(crate) directory: Option<DirectoryId>,
    /// Listener name, host, port.
    pub(crate) endpoints: Vec<(String, String, u16)>,
}

/// A replica as the leader knows it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct ReplicaView {
    pub(crate) id: BrokerId,
    pub(crate) directory: Option<DirectoryId>,
    pub(crate) is_voter: bool,
    /// -1 until it is known, as the times.
    pub(crate) log_end: Offset,
    pub(crate) fetched_ms: i64,
    pub(crate) caught_up_ms: i64,
}

impl QuorumView {
    /// The nodes that have fetched lately, which includes brokers that are still starting.
    pub(crate) fn running(&self) -> impl Iterator<Item = BrokerId> {
        let others = self.others.iter().filter(|it| self.now_ms - it.fetched_ms < SILENCE_MS_MAX);
        others.map(|it| it.id).chain([self.leader])
    }

    fn replica_key(id: i32, directory: Uuid) -> String {
        format!("ReplicaKey(id={id}, directoryId={})", DirectoryId(directory))
    }

    fn voters(&self) -> String {
        let key = |voter: &VoterView| {
            Self::replica_key(voter.id.0, voter.directory.map_or(Uuid::nil(), |id| id.0))
        };
        format!("[{}]", self.voters.iter().map(key).collect::<Vec<_>>().join(", "))
    }

    /// This node's directory, where the log has it.
    fn directory(&self) -> Option<DirectoryId> {
        self.voters.iter().find(|voter| voter.id == self.leader)?.directory
    }

    fn check_cluster(&self, asked: Option<&StrBytes>) -> Result<(), RequestError> {
        match asked {
            Some(id) if **id != *self.cluster_id => Err(RequestError::new(
                ErrorCode::InconsistentClusterId,
                format!(
                    "The given id \"{}\" doesn't match the cluster id \"{}\"",
                    &**id, self.cluster_id
                ),
            )),
            _ => Ok(()),
        }
    }

    /// A voter set can change only where it is in the log, and one step at a time.
    fn check_may_change(&self, what: &str) -> Result<(), RequestError> {
        if self.voters.iter().any(|voter| voter.directory.is_none()) {
            return Err(RequestError::new(
                ErrorCode::UnsupportedVersion,
                format!(
                    "Cluster doesn't support {what} voter because the kraft.version feature is 0"
                ),
            ));
        }
        if self.may_change {
            return Ok(());
        }
        Err(RequestError::new(
            ErrorCode::RequestTimedOut,
            "Request timed out waiting for leader to handle previous voter change request",
        ))
    }

    fn find(&self, id: i32, directory: Uuid) -> Option<&VoterView> {
        let is_it =
            |its: &&VoterView| its.id.0 == id && its.directory == Some(DirectoryId(directory));
        self.voters.iter().find(is_it)
    }
}

/// DescribeQuorum v0-2. Anything but the metadata partition alone is unknown, as in Kafka.
pub(crate) fn describe(
    view: &QuorumView,
    request: &DescribeQuorumRequest,
    version: i16,
) -> DescribeQuorumResponse {
    let is_asked = matches!(&request.topics[..], [topic]
        if topic.topic_name.as_str() == METADATA_TOPIC
            && matches!(&topic.partitions[..], [partition] if partition.partition_index == 0));
    let message = |message: &str| (version >= 2).then(|| text(message));
    let partition = |index: i32| {
        let answer = PartitionData::default().with_partition_index(index);
        if !is_asked {
            return answer
                .with_error_code(ErrorCode::UnknownTopicOrPartition.code())
                .with_error_message(message(UNKNOWN_TOPIC_TEXT));
        }
        let leader = ReplicaView {
            id: view.leader,
            directory: view.directory(),
            is_voter: true,
            log_end: view.log_end,
            fetched_ms: view.now_ms,
            caught_up_ms: view.now_ms,
        };
        let is_heard =
            |id| id == view.leader || view.others.iter().any(|it| it.is_voter && it.id == id);
        let silent =
            view.voters.iter().filter(|voter| !is_heard(voter.id)).map(|voter| ReplicaView {
                id: voter.id,
                directory: voter.directory,
                is_voter: true,
                log_end: Offset(-1),
                fetched_ms: -1,
                caught_up_ms: -1,
            });
        let silent: Vec<_> = silent.collect();
        let mut replicas: Vec<_> = view.others.iter().chain(&silent).chain([&leader]).collect();
        replicas.sort_by_key(|replica| replica.id);
        let state = |replica: &&ReplicaView| {
            // The voters of a static quorum have no directory id, whatever their fetches say.
            let voter = view.voters.iter().find(|it| replica.is_voter && it.id == replica.id);
            let directory = voter.map_or(replica.directory, |voter| voter.directory);
            let directory = directory.filter(|_| version >= 2);
            ReplicaState::default()
                .with_replica_id(WireId(replica.id.0))
                .with_replica_directory_id(directory.map_or(Uuid::nil(), |id| id.0))
                .with_log_end_offset(replica.log_end.0)
                .with_last_fetch_timestamp(replica.fetched_ms)
                .with_last_caught_up_timestamp(replica.caught_up_ms)
        };
        let (voters, observers): (Vec<_>, Vec<_>) =
            replicas.into_iter().partition(|replica| replica.is_voter);
        answer
            .with_error_message(message(""))
            .with_leader_id(WireId(view.leader.0))
            .with_leader_epoch(view.epoch.0)
            .with_high_watermark(view.high_watermark.0)
            .with_current_voters(voters.iter().map(state).collect())
            .with_observers(observers.iter().map(state).collect())
    };
    let topics = request.topics.iter().map(|topic| {
        let partitions = topic.partitions.iter().map(|asked| partition(asked.partition_index));
        TopicData::default()
            .with_topic_name(topic.topic_name.clone())
            .with_partitions(partitions.collect())
    });
    let nodes = view.voters.iter().map(|voter| {
        let listeners = voter.endpoints.iter().map(|(name, host, port)| {
            Listener::default()
                .with_name(text(name.as_str()))
                .with_host(text(host.as_str()))
                .with_port(*port)
        });
        Node::default().with_node_id(WireId(voter.id.0)).with_listeners(listeners.collect())
    });
    DescribeQuorumResponse::default()
        .with_error_message(message(""))
        .with_topics(topics.collect())
        .with_nodes(if is_asked && version >= 2 { nodes.collect() } else { Vec::new() })
}

/// The voter that AddRaftVoter v0-1 adds (KIP-853).
pub(crate) fn added(
    view: &QuorumView,
    request: &AddRaftVoterRequest,
) -> Result<Voter, RequestError> {
    view.check_cluster(request.cluster_id.as_ref())?;
    let (id, directory) = (request.voter_id, request.voter_directory_id);
    if id < 0 || directory.is_nil() {
        return Err(RequestError::new(
            ErrorCode::InvalidRequest,
            "Add voter request didn't include a valid voter",
        ));
    }
    if !request.listeners.iter().any(|listener| *listener.name == *view.default_listener) {
        let mut endpoints = String::new();
        for listener in &request.listeners {
            let separator = if endpoints.is_empty() { "" } else { ", " };
            let (name, host) = (&*listener.name, &*listener.host);
            // Writing to a string.
            let _ = write!(
                endpoints,
                "{separator}ListenerName({name})={host}/<unresolved>:{}",
                listener.port
            );
        }
        return Err(RequestError::new(
            ErrorCode::InvalidRequest,
            format!(
                "Add voter request didn't include the endpoint (Endpoints(endpoints={{{endpoints}}})) for the default \
                 listener ListenerName({})",
                view.default_listener
            ),
        ));
    }
    view.check_may_change("adding")?;
    let key = QuorumView::replica_key(id, directory);
    if view.voters.iter().any(|voter| voter.id.0 == id) {
        return Err(RequestError::new(
            ErrorCode::DuplicateVoter,
            format!(
                "The voter id for {key} is already part of the set of voters {}.",
                view.voters()
            ),
        ));
    }
    let is_it =
        |its: &&ReplicaView| its.id.0 == id && its.directory == Some(DirectoryId(directory));
    let replica = view.others.iter().find(is_it);
    // One that is gone would take the majority with it.
    let Some(replica) = replica.filter(|its| its.fetched_ms > view.now_ms - SILENCE_MS_MAX) else {
        return Err(RequestError::new(
            ErrorCode::RequestTimedOut,
            format!("New voter {key} is not ready to receive requests"),
        ));
    };
    if replica.caught_up_ms < 0 {
        return Err(RequestError::new(
            ErrorCode::RequestTimedOut,
            format!("Aborted add voter operation for {key} since it is lagging behind"),
        ));
    }
    let listeners = request.listeners.iter();
    Ok(Voter {
        id: BrokerId(id),
        directory: DirectoryId(directory),
        endpoints: listeners
            .map(|it| (it.name.to_string(), it.host.to_string(), it.port))
            .collect(),
        kraft_versions: KRAFT_VERSIONS,
    })
}

/// The voter that RemoveRaftVoter v0 takes out (KIP-853).
pub(crate) fn removed(
    view: &QuorumView,
    request: &RemoveRaftVoterRequest,
) -> Result<BrokerId, RequestError> {
    view.check_cluster(request.cluster_id.as_ref())?;
    let (id, directory) = (request.voter_id, request.voter_directory_id);
    if id < 0 || directory.is_nil() {
        return Err(RequestError::new(
            ErrorCode::InvalidRequest,
            "Remove voter request didn't include a valid voter",
        ));
    }
    view.check_may_change("removing")?;
    let found = view.find(id, directory).filter(|_| view.voters.len() > 1);
    found.map(|voter| voter.id).ok_or_else(|| {
        RequestError::new(
            ErrorCode::VoterNotFound,
            format!(
                "Cannot remove voter {} from the set of voters {}",
                QuorumView::replica_key(id, directory),
                view.voters()
            ),
        )
    })
}

/// What UpdateRaftVoter v0 says of a voter: it may have moved (KIP-853).
pub(crate) fn updated(
    view: &QuorumView,
    request: &UpdateRaftVoterRequest,
) -> Result<Voter, RequestError> {
    view.check_cluster(request.cluster_id.as_ref())?;
    if request.current_leader_epoch != view.epoch.0 {
        let is_older = request.current_leader_epoch < view.epoch.0;
        let code =
            if is_older { ErrorCode::FencedLeaderEpoch } else { ErrorCode::UnknownLeaderEpoch };
        return Err(RequestError::new(code, "leader epoch mismatch"));
    }
    view.check_may_change("updating")?;
    let supported = &request.k_raft_version_feature;
    let versions = (supported.min_supported_version, supported.max_supported_version);
    let has_listener =
        request.listeners.iter().any(|listener| *listener.name == *view.default_listener);
    if !has_listener || !(versions.0..=versions.1).contains(&KRAFT_VERSIONS.1) {
        return Err(RequestError::new(
            ErrorCode::InvalidRequest,
            "the voter lacks the controller listener or does not support the kraft.version",
        ));
    }
    let found = view.find(request.voter_id, request.voter_directory_id);
    let found =
        found.ok_or_else(|| RequestError::new(ErrorCode::VoterNotFound, "no such voter"))?;
    let listeners = request.listeners.iter();
    Ok(Voter {
        id: found.id,
        directory: DirectoryId(request.voter_directory_id),
        endpoints: listeners
            .map(|it| (it.name.to_string(), it.host.to_string(), it.port))
            .collect(),
        kraft_versions: versions,
    })
}

/// UnregisterController v0 (KIP-1174): for controllers that are gone for good.
pub(crate) fn unregister_controller(
    context: &Context<'_>,
    request: &UnregisterControllerRequest,
) -> Decision<UnregisterControllerResponse> {
    let id = BrokerId(request.controller_id);
    let answer = |error_code: ErrorCode, message: String| UnregisterControllerResponse {
        throttle_time_ms: 0,
        error_code: error_code.code(),
        error_message: Some(text(message)),
    };
    if context.image.features().metadata_version() < UNREGISTER_SINCE {
        return Decision::answer(answer(
            ErrorCode::UnsupportedVersion,
            "The current MetadataVersion is too old to support controller unregistration."
                .to_owned(),
        ));
    }
    if id == context.settings.node_id {
        return Decision::answer(answer(
            ErrorCode::InvalidRequest,
            "Controller cannot unregister itself while it is active.".to_owned(),
        ));
    }
    if context.image.cluster().controller(id).is_none() {
        return Decision::answer(answer(
            ErrorCode::ControllerIdNotRegistered,
            format!("Controller ID {id} is not currently registered."),
        ));
    }
    let record = UnregisterControllerRecord { controller_id: id.0 };
    Decision {
        records: vec![MetadataRecord::UnregisterController(record)],
        response: answer(ErrorCode::None, String::new()),
    }
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::TopicName;
    use kafka_protocol::messages::add_raft_voter_request::Listener as VoterListener;
    use kafka_protocol::messages::describe_quorum_request;

    use super::super::testkit::Bed;
    use super::*;
    use crate::records::metadata::RegisterControllerRecord;

    fn view(directory: Option<u128>) -> QuorumView {
        QuorumView {
            cluster_id: "5L6g3nShT-eMCtK--X86sw".to_owned(),
            leader: BrokerId(1),
            voters: vec![VoterView {
                id: BrokerId(1),
                directory: directory.map(|id| DirectoryId(Uuid::from_u128(id))),
                endpoints: vec![("CONTROLLER".to_owned(), "127.0.0.1".to_owned(), 9093)],
            }],
            default_listener: "CONTROLLER".to_owned(),
            epoch: LeaderEpoch(3),
            log_end: Offset(70),
            high_watermark: Offset(70),
            now_ms: 20_000,
            may_change: true,
            others: Vec::new(),
        }
    }

    fn add(view: &QuorumView, cluster: Option<&str>, id: i32, listener: &str) -> (i16, String) {
        let listener =
            VoterListener::default().with_name(text(listener)).with_host(text("h")).with_port(7);
        let request = AddRaftVoterRequest::default()
            .with_cluster_id(cluster.map(text))
            .with_voter_id(id)
            .with_voter_directory_id(Uuid::from_u128(6))
            .with_listeners(vec![listener]);
        let error = added(view, &request).expect_err("refused");
        (error.code().code(), error.message().to_owned())
    }

    /// What Apache Kafka 4.4.0 answered.
    #[test]
    fn voters_are_refused_in_kafkas_words() {
        let (fixed, dynamic) = (view(None), view(Some(9)));
        let own = "[ReplicaKey(id=1, directoryId=AAAAAAAAAAAAAAAAAAAACQ)]";
        for (answer, code, message) in [
            (
                add(&fixed, Some("x"), 2, "CONTROLLER"),
                104,
                "The given id \"x\" doesn't match the cluster id \"5L6g3nShT-eMCtK--X86sw\"".to_owned(),
            ),
            (add(&fixed, None, -1, "N"), 42, "Add voter request didn't include a valid voter".to_owned()),
            (
                add(&fixed, None, 2, "N"),
                42,
                "Add voter request didn't include the endpoint (Endpoints(endpoints={ListenerName(N)=h/<unresolved>:7})) for the default listener ListenerName(CONTROLLER)".to_owned(),
            ),
            (
                add(&fixed, None, 2, "CONTROLLER"),
                35,
                "Cluster doesn't support adding voter because the kraft.version feature is 0".to_owned(),
            ),
            (
                add(&dynamic, None, 1, "CONTROLLER"),
                126,
                format!("The voter id for ReplicaKey(id=1, directoryId=AAAAAAAAAAAAAAAAAAAABg) is already part of the set of voters {own}."),
            ),
            (
                add(&dynamic, None, 2, "CONTROLLER"),
                7,
                "New voter ReplicaKey(id=2, directoryId=AAAAAAAAAAAAAAAAAAAABg) is not ready to receive requests".to_owned(),
            ),
        ] {
            assert_eq!(answer, (code, message));
        }
        let request = RemoveRaftVoterRequest::default()
            .with_cluster_id(None)
            .with_voter_id(1)
            .with_voter_directory_id(Uuid::from_u128(9));
        let error = removed(&dynamic, &request).expect_err("the last one stays");
        assert_eq!(error.code(), ErrorCode::VoterNotFound);
        let due = format!(
            "Cannot remove voter ReplicaKey(id=1, directoryId=AAAAAAAAAAAAAAAAAAAACQ) from the set of voters {own}"
        );
        assert_eq!(error.message(), due);
        let error = removed(&fixed, &request).expect_err("voters are fixed");
        assert_eq!(error.code(), ErrorCode::UnsupportedVersion);
    }

    #[test]
    fn who_follows_and_has_caught_up_can_vote() {
        let listener = VoterListener::default()
            .with_name(text("CONTROLLER"))
            .with_host(text("h"))
            .with_port(7);
        let request = AddRaftVoterRequest::default()
            .with_cluster_id(None)
            .with_voter_id(2)
            .with_voter_directory_id(Uuid::from_u128(6))
            .with_listeners(vec![listener]);
        let mut view = view(Some(9));
        let replica = |fetched_ms, caught_up_ms| ReplicaView {
            id: BrokerId(2),
            directory: Some(DirectoryId(Uuid::from_u128(6))),
            is_voter: false,
            log_end: Offset(70),
            fetched_ms,
            caught_up_ms,
        };
        let mut try_with = |replica, may_change| {
            (view.others, view.may_change) = (vec![replica], may_change);
            added(&view, &request).map(|voter| voter.id).map_err(|error| error.code())
        };
        assert_eq!(try_with(replica(19_000, 19_000), true), Ok(BrokerId(2)));
        for (its, may_change) in [
            (replica(19_000, 19_000), false),
            (replica(19_000, -1), true),
            (replica(9_000, 9_000), true),
        ] {
            assert_eq!(try_with(its, may_change), Err(ErrorCode::RequestTimedOut));
        }
    }

    #[test]
    fn the_metadata_partition_alone_is_described() {
        let ask = |partitions: &[i32]| {
            let partitions = partitions.iter().map(|index| {
                describe_quorum_request::PartitionData::default().with_partition_index(*index)
            });
            let topic = describe_quorum_request::TopicData::default()
                .with_topic_name(TopicName(text(METADATA_TOPIC)))
                .with_partitions(partitions.collect());
            let request = DescribeQuorumRequest::default().with_topics(vec![topic]);
            describe(&view(None), &request, 2)
        };
        let answer = ask(&[0]);
        let partition = &answer.topics[0].partitions[0];
        assert_eq!((partition.error_code, partition.high_watermark), (0, 70));
        assert_eq!((answer.nodes.len(), partition.current_voters.len()), (1, 1));
        for asked in [&[1][..], &[0, 1]] {
            let answer = ask(asked);
            assert!(answer.nodes.is_empty());
            assert!(answer.topics[0].partitions.iter().all(|partition| partition.error_code == 3));
        }
    }

    #[test]
    fn controllers_that_are_gone_can_be_forgotten() {
        let mut bed = Bed::new();
        bed.commit(&[MetadataRecord::RegisterController(RegisterControllerRecord {
            controller_id: 2,
            ..RegisterControllerRecord::default()
        })]);
        let mut ask = |controller_id| {
            let request = UnregisterControllerRequest { controller_id };
            bed.decide(|c, _, _| unregister_controller(c, &request)).response.error_code
        };
        assert_eq!([ask(1), ask(2), ask(2)], [42, 0, 136]);
    }
}
