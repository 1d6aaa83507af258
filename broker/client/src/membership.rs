//! Requests about the voters of the metadata quorum.

use controller::image::Endpoint;
use kafka_protocol::messages::add_raft_voter_request::Listener as NewListener;
use kafka_protocol::messages::describe_quorum_request::{PartitionData, TopicData};
use kafka_protocol::messages::{AddRaftVoterRequest, DescribeQuorumRequest, TopicName};
use protocol_compat::ids::{BrokerId, DirectoryId};

use crate::client::text;

/// Asks for the metadata quorum.
pub fn describe() -> DescribeQuorumRequest {
    let topic = TopicData::default()
        .with_topic_name(TopicName(text("__cluster_metadata")))
        .with_partitions(vec![PartitionData::default()]);
    DescribeQuorumRequest::default().with_topics(vec![topic])
}

/// Asks for a vote for a controller.
pub fn add(id: BrokerId, directory: DirectoryId, endpoints: &[Endpoint]) -> AddRaftVoterRequest {
    let listeners = endpoints.iter().map(|own| {
        NewListener::default()
            .with_name(text(&own.name))
            .with_host(text(&own.host))
            .with_port(own.port)
    });
    AddRaftVoterRequest::default()
        .with_cluster_id(None)
        .with_timeout_ms(30_000)
        .with_voter_id(id.0)
        .with_voter_directory_id(directory.0)
        .with_listeners(listeners.collect())
}
