//! Rules of the APIs that only nodes send. They need `CLUSTER_ACTION` on the cluster.

use bytes::Bytes;
use controller::acl::AclOperation::{Alter, ClusterAction};
use kafka_protocol::messages as m;
use protocol_compat::api_table::Api;
use protocol_compat::codec::{share_state as s, txn_markers as t};
use protocol_compat::wire;

use super::{CLUSTER_DENIED, Rule, Verdict, cluster_rules, message};
use crate::authorization::Caller;

/// The body of a Raft request, which the quorum decodes.
pub(crate) struct RaftRequest {
    pub(crate) api: Api,
    pub(crate) body: Bytes,
}

impl Rule for RaftRequest {
    /// The body of a response.
    type Response = Bytes;

    fn screen(&mut self, caller: &Caller<'_>) -> Verdict<Bytes> {
        Verdict::allow_if(caller.allows_cluster(ClusterAction), || {
            wire::encode(0, true, |out| {
                if matches!(self.api, Api::QuorumFetch | Api::FetchSnapshot) {
                    // The throttle time.
                    out.put(&0_i32)?;
                }
                out.put(&CLUSTER_DENIED)?;
                if self.api == Api::QuorumFetch {
                    // The session id.
                    out.put(&0_i32)?;
                }
                // No topics.
                out.put(&Vec::<i32>::new())?;
                out.tag_count(0);
                Ok(())
            })
        })
    }
}

impl Rule for t::TaggedMarkersRequest {
    type Response = t::TaggedMarkersResponse;

    fn screen(&mut self, caller: &Caller<'_>) -> Verdict<Self::Response> {
        // An administrator may abort a hanging transaction (KIP-664).
        let is_administrator = self.cut.is_empty() && caller.may_cluster(Alter);
        Verdict::allow_if(is_administrator || caller.allows_cluster(ClusterAction), || {
            let topic = |topic: &t::WritableTxnMarkerTopic| {
                let partitions = topic.partition_indexes.iter().map(|&partition_index| {
                    let error_code = CLUSTER_DENIED;
                    t::WritableTxnMarkerPartitionResult { partition_index, error_code }
                });
                let name = topic.name.clone();
                t::WritableTxnMarkerTopicResult { name, partitions: partitions.collect() }
            };
            let markers = self.markers.iter().map(|marker| t::WritableTxnMarkerResult {
                producer_id: marker.producer_id,
                topics: marker.topics.iter().map(topic).collect(),
            });
            t::TaggedMarkersResponse {
                markers: markers.collect(),
                ..t::TaggedMarkersResponse::default()
            }
        })
    }
}

/// The results of a share state request whose partitions are all denied.
macro_rules! share_state_results {
    ($request:ident, $topic:ty, $partition:ty) => {{
        let topics = $request.topics.iter().map(|topic| {
            let mut result = <$topic>::default();
            result.topic_id = topic.topic_id;
            result.partitions.extend(topic.partitions.iter().map(|partition| {
                let mut result = <$partition>::default();
                (result.partition, result.error_code) = (partition.partition, CLUSTER_DENIED);
                result.error_message = message(CLUSTER_DENIED);
                result
            }));
            result
        });
        topics.collect()
    }};
}

cluster_rules! {
    m::EnvelopeRequest => m::EnvelopeResponse, ClusterAction, |_, _, _| {
        m::EnvelopeResponse::default().with_error_code(CLUSTER_DENIED)
    };
    m::AlterPartitionRequest => m::AlterPartitionResponse, ClusterAction, |_, _, _| {
        m::AlterPartitionResponse::default().with_error_code(CLUSTER_DENIED)
    };
    m::BrokerRegistrationRequest => m::BrokerRegistrationResponse, ClusterAction, |_, _, _| {
        m::BrokerRegistrationResponse::default().with_error_code(CLUSTER_DENIED)
    };
    m::BrokerHeartbeatRequest => m::BrokerHeartbeatResponse, ClusterAction, |_, _, _| {
        m::BrokerHeartbeatResponse::default().with_error_code(CLUSTER_DENIED)
    };
    m::AllocateProducerIdsRequest => m::AllocateProducerIdsResponse, ClusterAction, |_, _, _| {
        m::AllocateProducerIdsResponse::default().with_error_code(CLUSTER_DENIED)
    };
    m::ControllerRegistrationRequest => m::ControllerRegistrationResponse, ClusterAction,
    |_, _, _| {
        m::ControllerRegistrationResponse::default()
            .with_error_code(CLUSTER_DENIED)
            .with_error_message(message(CLUSTER_DENIED))
    };
    m::AssignReplicasToDirsRequest => m::AssignReplicasToDirsResponse, ClusterAction, |_, _, _| {
        m::AssignReplicasToDirsResponse::default().with_error_code(CLUSTER_DENIED)
    };
    m::UpdateRaftVoterRequest => m::UpdateRaftVoterResponse, ClusterAction, |_, _, _| {
        m::UpdateRaftVoterResponse::default().with_error_code(CLUSTER_DENIED)
    };

    m::InitializeShareGroupStateRequest => m::InitializeShareGroupStateResponse, ClusterAction,
    |request, _, _| {
        use m::initialize_share_group_state_response as r;
        let results = share_state_results!(request, r::InitializeStateResult, r::PartitionResult);
        m::InitializeShareGroupStateResponse::default().with_results(results)
    };
    m::ReadShareGroupStateRequest => m::ReadShareGroupStateResponse, ClusterAction,
    |request, _, _| {
        use m::read_share_group_state_response as r;
        let results = share_state_results!(request, r::ReadStateResult, r::PartitionResult);
        m::ReadShareGroupStateResponse::default().with_results(results)
    };
    s::WriteShareGroupStateRequest => s::WriteShareGroupStateResponse, ClusterAction,
    |request, _, _| {
        let results = share_state_results!(request, s::WriteResult, s::WritePartitionResult);
        s::WriteShareGroupStateResponse { results }
    };
    m::DeleteShareGroupStateRequest => m::DeleteShareGroupStateResponse, ClusterAction,
    |request, _, _| {
        use m::delete_share_group_state_response as r;
        let results = share_state_results!(request, r::DeleteStateResult, r::PartitionResult);
        m::DeleteShareGroupStateResponse::default().with_results(results)
    };
    s::ReadShareGroupStateSummaryRequest => s::ReadShareGroupStateSummaryResponse, ClusterAction,
    |request, _, _| {
        let mut results: Vec<_> = share_state_results!(request, s::SummaryResult, s::Summary);
        for partition in results.iter_mut().flat_map(|topic: &mut s::SummaryResult| &mut topic.partitions) {
            partition.delivery_complete_count = -1;
        }
        s::ReadShareGroupStateSummaryResponse { results }
    };
}
