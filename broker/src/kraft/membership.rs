//! A controller's own place among the voters (KIP-853): it says where it is reached, and joins where it is told to.

use std::time::Duration;

use controller::ControllerConfig;
use kafka_protocol::messages::describe_quorum_response::{Node, ReplicaState};
use kafka_protocol::messages::update_raft_voter_request::{KRaftVersionFeature, Listener};
use kafka_protocol::messages::{
    AddRaftVoterRequest, DescribeQuorumResponse, RemoveRaftVoterRequest, UpdateRaftVoterRequest,
};
use kelda_client::client::text;
use kelda_client::membership::{add, describe};
use protocol_compat::ErrorCode;
use protocol_compat::ids::BrokerId;

use super::ActiveController;

/// Between two tries: one that has just come must first have the whole log, and one change of the voters follows another.
const RETRY: Duration = Duration::from_secs(1);

/// What is to be done for a controller to have its place.
#[derive(Clone, PartialEq, Debug)]
enum Step {
    /// Nothing: it has a vote and is reached where the others think, or none wants it to vote.
    Done,
    Add(AddRaftVoterRequest),
    /// One of its id with another directory: what this node was before it lost its disk.
    Remove(RemoveRaftVoterRequest),
    Update(UpdateRaftVoterRequest),
}

/// Looks after this controller's place among the voters until it has it. Returns false while
/// `kraft.version` does not allow the change.
pub(crate) async fn keep(
    active: &ActiveController,
    config: &ControllerConfig,
    joins: bool,
) -> bool {
    loop {
        let quorum = active.ask(describe()).await;
        if quorum.error_code != 0 {
            tokio::time::sleep(RETRY).await;
            continue;
        }
        let code = match step(&quorum, config, joins) {
            Step::Done => return true,
            Step::Add(request) => active.ask(request).await.error_code,
            Step::Remove(request) => active.ask(request).await.error_code,
            Step::Update(request) => active.ask(request).await.error_code,
        };
        if code == ErrorCode::UnsupportedVersion.code() {
            return false;
        }
        if code != 0 {
            tracing::debug!(code, "controller has not joined the quorum yet");
            tokio::time::sleep(RETRY).await;
        }
    }
}

fn step(quorum: &DescribeQuorumResponse, config: &ControllerConfig, joins: bool) -> Step {
    let partition = quorum.topics.iter().flat_map(|topic| &topic.partitions).next();
    let Some(partition) = partition.filter(|partition| partition.error_code == 0) else {
        return Step::Done;
    };
    let is_own = |its: &&ReplicaState| BrokerId(its.replica_id.0) == config.node_id;
    let (id, directory) = (config.node_id.0, config.directory_id.0);
    let cluster = Some(text(&config.cluster_id));
    let endpoints = &config.controller_endpoints;
    match partition.current_voters.iter().find(is_own) {
        // With a fixed set of voters none has a directory.
        Some(voter) if voter.replica_directory_id.is_nil() => Step::Done,
        Some(voter) if voter.replica_directory_id == directory => {
            if quorum.nodes.iter().any(|node| node.node_id.0 == id && is_reached(node, config)) {
                return Step::Done;
            }
            let listeners = endpoints.iter().map(|own| {
                Listener::default()
                    .with_name(text(&own.name))
                    .with_host(text(&own.host))
                    .with_port(own.port)
            });
            let versions = KRaftVersionFeature::default().with_max_supported_version(1);
            let request = UpdateRaftVoterRequest::default()
                .with_cluster_id(cluster)
                .with_current_leader_epoch(partition.leader_epoch)
                .with_voter_id(id)
                .with_voter_directory_id(directory)
                .with_listeners(listeners.collect())
                .with_k_raft_version_feature(versions);
            Step::Update(request)
        }
        Some(old) if joins => {
            let request = RemoveRaftVoterRequest::default()
                .with_cluster_id(cluster)
                .with_voter_id(id)
                .with_voter_directory_id(old.replica_directory_id);
            Step::Remove(request)
        }
        None if joins => {
            let request = add(config.node_id, config.directory_id, endpoints);
            Step::Add(request.with_cluster_id(cluster))
        }
        Some(_) | None => Step::Done,
    }
}

/// Whether the others reach this node where it is.
fn is_reached(node: &Node, config: &ControllerConfig) -> bool {
    let known = node.listeners.iter().map(|its| (&*its.name, &*its.host, its.port));
    let own = config.controller_endpoints.iter();
    known.eq(own.map(|own| (&*own.name, &*own.host, own.port)))
}

#[cfg(test)]
mod tests {
    use controller::image::Endpoint;
    use kafka_protocol::messages as m;
    use kafka_protocol::messages::describe_quorum_response as d;
    use protocol_compat::ids::DirectoryId;
    use protocol_compat::ids::Uuid;

    use super::*;

    fn own() -> ControllerConfig {
        let directory = DirectoryId(Uuid::from_u128(7));
        let mut config =
            ControllerConfig::new(BrokerId(2), "cluster".to_owned(), "/data".into(), directory);
        config.controller_endpoints = vec![Endpoint {
            name: "CONTROLLER".into(),
            host: "two".into(),
            port: 9093,
            security_protocol: 0,
        }];
        config
    }

    /// The voters 1 and, with this directory, 2, which is reached at `host`.
    fn quorum(directory: Option<u128>, host: &str) -> DescribeQuorumResponse {
        let voter = |id: i32, directory: u128| {
            ReplicaState::default()
                .with_replica_id(m::BrokerId(id))
                .with_replica_directory_id(Uuid::from_u128(directory))
        };
        let voters = [voter(1, 1)].into_iter().chain(directory.map(|id| voter(2, id))).collect();
        let partition =
            d::PartitionData::default().with_leader_epoch(5).with_current_voters(voters);
        let listener = d::Listener::default()
            .with_name(text("CONTROLLER"))
            .with_host(text(host))
            .with_port(9093);
        let node = Node::default().with_node_id(m::BrokerId(2)).with_listeners(vec![listener]);
        DescribeQuorumResponse::default()
            .with_topics(vec![d::TopicData::default().with_partitions(vec![partition])])
            .with_nodes(vec![node])
    }

    #[test]
    fn a_voter_says_that_it_has_moved() {
        assert_eq!(step(&quorum(Some(7), "two"), &own(), true), Step::Done);
        assert_eq!(step(&quorum(Some(0), "old"), &own(), true), Step::Done, "a fixed set");
        let Step::Update(request) = step(&quorum(Some(7), "old"), &own(), false) else {
            panic!("the others do not know where it is")
        };
        assert_eq!((request.current_leader_epoch, request.voter_id), (5, 2));
        assert_eq!(&*request.listeners[0].host, "two");
    }

    #[test]
    fn a_controller_joins_where_it_is_told_to() {
        assert_eq!(step(&quorum(None, ""), &own(), false), Step::Done);
        let Step::Add(request) = step(&quorum(None, ""), &own(), true) else {
            panic!("it has no vote")
        };
        assert_eq!(request.voter_directory_id, Uuid::from_u128(7));
        assert_eq!(step(&quorum(Some(6), ""), &own(), false), Step::Done);
        let Step::Remove(request) = step(&quorum(Some(6), ""), &own(), true) else {
            panic!("its old directory still has a vote")
        };
        assert_eq!(request.voter_directory_id, Uuid::from_u128(6));
    }
}
