//! What answers have in common: their error codes, success among them, as Kafka counts them for its metric `ErrorsPerSec`, and
//! how long the client is to wait.

use kafka_protocol::messages as m;
use protocol_compat::codec;
use protocol_compat::codec::offsets as o;

/// An answer that can say how it went.
pub trait Codes {
    /// Tells each code: of the whole, or of each part.
    fn codes(&self, tell: &mut dyn FnMut(i16));

    /// Where it says how long the client is to wait, if it can.
    fn throttle_time_ms(&mut self) -> Option<&mut i32>;
}

/// `codes!(Response: |answer| iterator of codes)`; after the type, in brackets, where the time to wait stands if not at the top.
macro_rules! codes {
    ($($type:ty $([$place:ident])?: |$answer:ident| $codes:expr;)*) => {
        $(impl Codes for $type {
            fn codes(&self, tell: &mut dyn FnMut(i16)) {
                let $answer = self;
                $codes.into_iter().for_each(tell);
            }

            fn throttle_time_ms(&mut self) -> Option<&mut i32> {
                let $answer = self;
                throttle!($answer $($place)?)
            }
        })*
    };
}

macro_rules! throttle {
    ($answer:ident) => {
        Some(&mut $answer.throttle_time_ms)
    };
    ($answer:ident nowhere) => {{
        let _ = $answer;
        None
    }};
    ($answer:ident $place:ident) => {
        Some(&mut $answer.$place.throttle_time_ms)
    };
}

codes! {
    m::ListOffsetsResponse: |a| a.topics.iter().flat_map(|t| &t.partitions).map(|p| p.error_code);
    m::MetadataResponse: |a| a.topics.iter().flat_map(|t| {
        t.partitions.iter().map(|p| p.error_code).chain([t.error_code])
    });
    o::OffsetCommitResponse: |a| a.topics.iter().flat_map(|t| &t.partitions).map(|p| p.error_code);
    o::TxnOffsetCommitResponse: |a| {
        a.topics.0.iter().flat_map(|t| &t.partitions).map(|p| p.error_code)
    };
    m::FindCoordinatorResponse: |a| {
        let whole = a.coordinators.is_empty().then_some(a.error_code);
        a.coordinators.iter().map(|c| c.error_code).chain(whole)
    };
    m::JoinGroupResponse: |a| [a.error_code];
    m::HeartbeatResponse: |a| [a.error_code];
    m::LeaveGroupResponse: |a| a.members.iter().map(|m| m.error_code).chain([a.error_code]);
    m::SyncGroupResponse: |a| [a.error_code];
    m::DescribeGroupsResponse: |a| a.groups.iter().map(|g| g.error_code);
    m::ListGroupsResponse: |a| [a.error_code];
    m::CreateTopicsResponse: |a| a.topics.iter().map(|t| t.error_code);
    m::DeleteTopicsResponse: |a| a.responses.iter().map(|t| t.error_code);
    m::DeleteRecordsResponse: |a| a.topics.iter().flat_map(|t| &t.partitions).map(|p| p.error_code);
    m::InitProducerIdResponse: |a| [a.error_code];
    m::AddPartitionsToTxnResponse: |a| {
        let many = a.results_by_transaction.iter().flat_map(|t| &t.topic_results);
        let topics = a.results_by_topic_v3_and_below.iter().chain(many);
        topics.flat_map(|t| &t.results_by_partition).map(|p| p.partition_error_code)
    };
    m::AddOffsetsToTxnResponse: |a| [a.error_code];
    m::EndTxnResponse: |a| [a.error_code];
    codec::txn_markers::WriteTxnMarkersResponse [nowhere]: |a| {
        let topics = a.markers.iter().flat_map(|m| &m.topics);
        topics.flat_map(|t| &t.partitions).map(|p| p.error_code)
    };
    codec::txn_markers::TaggedMarkersResponse [nowhere]: |a| {
        let topics = a.markers.iter().flat_map(|m| &m.topics);
        topics.flat_map(|t| &t.partitions).map(|p| p.error_code)
    };
    m::DescribeTransactionsResponse: |a| a.transaction_states.iter().map(|t| t.error_code);
    m::ListTransactionsResponse: |a| [a.error_code];
    m::OffsetDeleteResponse: |a| {
        let parts = a.topics.iter().flat_map(|t| &t.partitions).map(|p| p.error_code);
        parts.chain([a.error_code])
    };
    m::OffsetForLeaderEpochResponse: |a| {
        a.topics.iter().flat_map(|t| &t.partitions).map(|p| p.error_code)
    };
    m::DescribeAclsResponse: |a| [a.error_code];
    m::CreateAclsResponse: |a| a.results.iter().map(|r| r.error_code);
    m::DeleteAclsResponse: |a| a.filter_results.iter().map(|r| r.error_code);
    m::CreateDelegationTokenResponse: |a| [a.error_code];
    m::RenewDelegationTokenResponse: |a| [a.error_code];
    m::ExpireDelegationTokenResponse: |a| [a.error_code];
    m::DescribeDelegationTokenResponse: |a| [a.error_code];
    m::DescribeUserScramCredentialsResponse: |a| {
        a.results.iter().map(|r| r.error_code).chain([a.error_code])
    };
    m::AlterUserScramCredentialsResponse: |a| a.results.iter().map(|r| r.error_code);
    m::DescribeConfigsResponse: |a| a.results.iter().map(|r| r.error_code);
    m::AlterConfigsResponse: |a| a.responses.iter().map(|r| r.error_code);
    m::IncrementalAlterConfigsResponse: |a| a.responses.iter().map(|r| r.error_code);
    m::AlterReplicaLogDirsResponse: |a| {
        a.results.iter().flat_map(|t| &t.partitions).map(|p| p.error_code)
    };
    m::CreatePartitionsResponse: |a| a.results.iter().map(|r| r.error_code);
    m::DescribeClusterResponse: |a| [a.error_code];
    m::ConsumerGroupHeartbeatResponse: |a| [a.error_code];
    m::ConsumerGroupDescribeResponse: |a| a.groups.iter().map(|g| g.error_code);
    m::ShareGroupHeartbeatResponse: |a| [a.error_code];
    m::ShareGroupDescribeResponse: |a| a.groups.iter().map(|g| g.error_code);
    codec::ShareAcknowledgeResponse [response]: |a| {
        let parts = a.response.responses.iter().flat_map(|t| &t.partitions).map(|p| p.error_code);
        parts.chain([a.response.error_code])
    };
    codec::share_offsets::DescribeShareGroupOffsetsResponse: |a| {
        a.groups.iter().map(|g| g.error_code)
    };
    m::AlterShareGroupOffsetsResponse: |a| {
        let parts = a.responses.iter().flat_map(|t| &t.partitions).map(|p| p.error_code);
        parts.chain([a.error_code])
    };
    m::DeleteShareGroupOffsetsResponse: |a| {
        a.responses.iter().map(|t| t.error_code).chain([a.error_code])
    };
    m::InitializeShareGroupStateResponse [nowhere]: |a| {
        a.results.iter().flat_map(|t| &t.partitions).map(|p| p.error_code)
    };
    m::ReadShareGroupStateResponse [nowhere]: |a| {
        a.results.iter().flat_map(|t| &t.partitions).map(|p| p.error_code)
    };
    codec::share_state::WriteShareGroupStateResponse [nowhere]: |a| {
        a.results.iter().flat_map(|t| &t.partitions).map(|p| p.error_code)
    };
    m::DeleteShareGroupStateResponse [nowhere]: |a| {
        a.results.iter().flat_map(|t| &t.partitions).map(|p| p.error_code)
    };
    codec::share_state::ReadShareGroupStateSummaryResponse [nowhere]: |a| {
        a.results.iter().flat_map(|t| &t.partitions).map(|p| p.error_code)
    };
    m::DescribeTopicPartitionsResponse: |a| a.topics.iter().flat_map(|t| {
        t.partitions.iter().map(|p| p.error_code).chain([t.error_code])
    });
    m::ElectLeadersResponse: |a| {
        let parts = a.replica_election_results.iter().flat_map(|t| &t.partition_result);
        parts.map(|p| p.error_code).chain([a.error_code])
    };
    m::AlterPartitionReassignmentsResponse: |a| {
        let parts = a.responses.iter().flat_map(|t| &t.partitions);
        parts.map(|p| p.error_code).chain([a.error_code])
    };
    m::ListPartitionReassignmentsResponse: |a| [a.error_code];
    m::DescribeQuorumResponse [nowhere]: |a| {
        let parts = a.topics.iter().flat_map(|t| &t.partitions);
        parts.map(|p| p.error_code).chain([a.error_code])
    };
    m::DescribeClientQuotasResponse: |a| [a.error_code];
    m::AlterClientQuotasResponse: |a| a.entries.iter().map(|e| e.error_code);
    m::UpdateFeaturesResponse: |a| a.results.iter().map(|r| r.error_code).chain([a.error_code]);
    m::DescribeProducersResponse: |a| {
        a.topics.iter().flat_map(|t| &t.partitions).map(|p| p.error_code)
    };
    m::UnregisterBrokerResponse: |a| [a.error_code];
    m::AlterPartitionResponse: |a| {
        let parts = a.topics.iter().flat_map(|t| &t.partitions).map(|p| p.error_code);
        parts.chain([a.error_code])
    };
    m::EnvelopeResponse [nowhere]: |a| [a.error_code];
    m::BrokerRegistrationResponse: |a| [a.error_code];
    m::BrokerHeartbeatResponse: |a| [a.error_code];
    m::AllocateProducerIdsResponse: |a| [a.error_code];
    m::ControllerRegistrationResponse: |a| [a.error_code];
    m::AssignReplicasToDirsResponse: |a| [a.error_code];
    m::GetTelemetrySubscriptionsResponse: |a| [a.error_code];
    m::PushTelemetryResponse: |a| [a.error_code];
    m::ListConfigResourcesResponse: |a| [a.error_code];
    m::AddRaftVoterResponse: |a| [a.error_code];
    m::RemoveRaftVoterResponse: |a| [a.error_code];
    m::UpdateRaftVoterResponse: |a| [a.error_code];
    codec::streams::StreamsGroupHeartbeatResponse: |a| [a.error_code];
    codec::streams::StreamsGroupDescribeResponse: |a| a.groups.iter().map(|g| g.error_code);
    codec::streams::StreamsGroupTopologyDescriptionUpdateResponse: |a| [a.error_code];
    codec::UnregisterControllerResponse: |a| [a.error_code];
    codec::DescribeLogDirsResponse [response]: |a| {
        a.response.results.iter().map(|r| r.error_code).chain([a.response.error_code])
    };
    codec::OffsetsBeforeResponse [nowhere]: |a| a.topics.iter().flat_map(|t| &t.1).map(|p| p.error_code);
    codec::DeleteGroupsResponse [response]: |a| a.response.results.iter().map(|r| r.error_code);
}

impl Codes for o::OffsetFetchResponse {
    fn codes(&self, tell: &mut dyn FnMut(i16)) {
        // Up to version 7 one group without a name, later several.
        if self.groups.is_empty() {
            tell(self.error_code);
            self.topics.iter().flat_map(|t| &t.partitions).for_each(|p| tell(p.error_code));
        }
        for group in &self.groups {
            tell(group.error_code);
            group.topics.iter().flat_map(|t| &t.partitions).for_each(|p| tell(p.error_code));
        }
    }

    fn throttle_time_ms(&mut self) -> Option<&mut i32> {
        Some(&mut self.throttle_time_ms)
    }
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::metadata_response::{
        MetadataResponsePartition, MetadataResponseTopic,
    };

    use super::*;

    fn told(answer: &dyn Codes) -> Vec<i16> {
        let mut codes = Vec::new();
        answer.codes(&mut |code| codes.push(code));
        codes
    }

    #[test]
    fn parts_and_wholes_are_told() {
        let partition = MetadataResponsePartition::default().with_error_code(5);
        let topic = MetadataResponseTopic::default().with_partitions(vec![partition]);
        let answer = m::MetadataResponse::default().with_topics(vec![topic]);
        assert_eq!(told(&answer), [5, 0]);
        assert_eq!(told(&m::HeartbeatResponse::default().with_error_code(25)), [25]);
        assert_eq!(told(&o::OffsetFetchResponse::default()), [0]);
        assert!(told(&m::ListOffsetsResponse::default()).is_empty());
    }
}
