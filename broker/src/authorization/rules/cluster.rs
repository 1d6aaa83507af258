//! Rules of the APIs that describe or administer the cluster as a whole.

use controller::acl::AclOperation::{Alter, Describe};
use kafka_protocol::messages as m;
use protocol_compat::api_table::ListenerKind;
use protocol_compat::{codec, private_tags};
use serde_json::json;

use super::{CLUSTER_DENIED, Rule, Verdict, authenticated_rules, cluster_rules, message, needs};
use crate::authorization::Caller;
use crate::authorization::changes::{self, each};

authenticated_rules! {
    m::GetTelemetrySubscriptionsRequest => m::GetTelemetrySubscriptionsResponse;
    m::PushTelemetryRequest => m::PushTelemetryResponse;
}

impl Rule for m::DescribeClusterRequest {
    type Response = m::DescribeClusterResponse;

    fn screen(&mut self, caller: &Caller<'_>) -> Verdict<Self::Response> {
        if caller.origin.listener == ListenerKind::Controller
            && !caller.is_node()
            && !caller.allows_cluster(Alter)
        {
            let response = Self::Response::default().with_error_code(CLUSTER_DENIED);
            return Verdict::Deny(response.with_error_message(needs(caller, Alter)));
        }
        if let Some(response) = super::report::refuse_oversized(self) {
            return Verdict::Deny(response);
        }
        super::report::remove_denied(caller, self);
        let wants_operations = self.include_cluster_authorized_operations;
        Verdict::amend(move |caller, response: &mut Self::Response| {
            super::report::hide_topics(caller, response);
            if wants_operations && response.error_code == 0 {
                response.cluster_authorized_operations = caller.cluster_operations();
            }
        })
    }
}

impl Rule for m::DescribeQuorumRequest {
    type Response = m::DescribeQuorumResponse;

    fn screen(&mut self, caller: &Caller<'_>) -> Verdict<Self::Response> {
        let is_node = caller.is_node();
        if !is_node {
            self.unknown_tagged_fields.remove(&private_tags::STOP_TURN.number);
        }
        Verdict::allow_if(is_node || caller.allows_cluster(Describe), || {
            Self::Response::default()
                .with_error_code(CLUSTER_DENIED)
                .with_error_message(message(CLUSTER_DENIED))
        })
    }
}

cluster_rules! {
    m::AlterReplicaLogDirsRequest => m::AlterReplicaLogDirsResponse, Alter, |request, _, _| {
        use m::alter_replica_log_dirs_response as r;
        let topics = request.dirs.iter().flat_map(|dir| &dir.topics).map(|topic| {
            let partitions = topic.partitions.iter().map(|index| {
                r::AlterReplicaLogDirPartitionResult::default()
                    .with_partition_index(*index)
                    .with_error_code(CLUSTER_DENIED)
            });
            r::AlterReplicaLogDirTopicResult::default()
                .with_topic_name(topic.name.clone())
                .with_partitions(partitions.collect())
        });
        m::AlterReplicaLogDirsResponse::default().with_results(topics.collect())
    }, changes |request| each(false, &request.dirs, |dir| {
        let topics = dir.topics.iter().map(|it| (it.name.as_str(), it.partitions.clone()));
        json!({"directory": dir.path.as_str(), "partitions": serde_json::Value::from_iter(topics)})
    });

    m::DescribeLogDirsRequest => codec::DescribeLogDirsResponse, Describe, |_, caller, _| {
        // Older versions have no error code, and only list no directory.
        let code = if caller.version() >= 3 { CLUSTER_DENIED } else { 0 };
        let response = m::DescribeLogDirsResponse::default().with_error_code(code);
        codec::DescribeLogDirsResponse { response, cordoned: Vec::new() }
    };

    m::ElectLeadersRequest => m::ElectLeadersResponse, Alter, |request, caller, why| {
        use m::elect_leaders_response as r;
        let topics = request.topic_partitions.iter().flatten().map(|topic| {
            let partitions = topic.partitions.iter().map(|index| {
                r::PartitionResult::default()
                    .with_partition_id(*index)
                    .with_error_code(CLUSTER_DENIED)
                    .with_error_message(why.clone())
            });
            r::ReplicaElectionResult::default()
                .with_topic(topic.topic.clone())
                .with_partition_result(partitions.collect())
        });
        m::ElectLeadersResponse::default()
            .with_error_code(if caller.version() >= 1 { CLUSTER_DENIED } else { 0 })
            .with_replica_election_results(topics.collect())
    }, changes |request| {
        let election = if request.election_type == 0 { "PREFERRED" } else { "UNCLEAN" };
        let Some(topics) = &request.topic_partitions else {
            return vec![json!({"election": election})];
        };
        each(false, topics, |it| {
            json!({"election": election, "topic": it.topic.as_str(), "partitions": it.partitions})
        })
    };

    m::AlterPartitionReassignmentsRequest => m::AlterPartitionReassignmentsResponse, Alter,
    |request, _, why| {
        use m::alter_partition_reassignments_response as r;
        let topics = request.topics.iter().map(|topic| {
            let partitions = topic.partitions.iter().map(|partition| {
                r::ReassignablePartitionResponse::default()
                    .with_partition_index(partition.partition_index)
                    .with_error_code(CLUSTER_DENIED)
                    .with_error_message(why.clone())
            });
            r::ReassignableTopicResponse::default()
                .with_name(topic.name.clone())
                .with_partitions(partitions.collect())
        });
        m::AlterPartitionReassignmentsResponse::default()
            .with_responses(topics.collect())
            .with_error_code(CLUSTER_DENIED)
            .with_error_message(why)
    }, changes |request| each(false, &request.topics, |topic| {
        let replicas = topic.partitions.iter().map(|partition| {
            let ids = partition.replicas.as_ref().map(|ids| Vec::from_iter(ids.iter().map(|id| id.0)));
            (partition.partition_index.to_string(), ids)
        });
        json!({"topic": topic.name.as_str(), "replicas": serde_json::Value::from_iter(replicas)})
    });

    m::ListPartitionReassignmentsRequest => m::ListPartitionReassignmentsResponse, Describe,
    |request, _, why| {
        use m::list_partition_reassignments_response as r;
        let topics = request.topics.iter().flatten().map(|topic| {
            let partitions = topic.partition_indexes.iter().map(|index| {
                r::OngoingPartitionReassignment::default().with_partition_index(*index)
            });
            r::OngoingTopicReassignment::default()
                .with_name(topic.name.clone())
                .with_partitions(partitions.collect())
        });
        m::ListPartitionReassignmentsResponse::default()
            .with_topics(topics.collect())
            .with_error_code(CLUSTER_DENIED)
            .with_error_message(why)
    };

    m::DescribeClientQuotasRequest => m::DescribeClientQuotasResponse, DescribeConfigs, |_, _, _| {
        m::DescribeClientQuotasResponse::default()
            .with_error_code(CLUSTER_DENIED)
            .with_error_message(None)
            .with_entries(None)
    };

    m::AlterClientQuotasRequest => m::AlterClientQuotasResponse, AlterConfigs, |request, _, _| {
        use m::alter_client_quotas_response as r;
        let entries = request.entries.iter().map(|entry| {
            let entity = entry.entity.iter().map(|part| {
                r::EntityData::default()
                    .with_entity_type(part.entity_type.clone())
                    .with_entity_name(part.entity_name.clone())
            });
            r::EntryData::default()
                .with_entity(entity.collect())
                .with_error_code(CLUSTER_DENIED)
                .with_error_message(message(CLUSTER_DENIED))
        });
        m::AlterClientQuotasResponse::default().with_entries(entries.collect())
    }, changes changes::quotas;

    m::ListConfigResourcesRequest => m::ListConfigResourcesResponse, DescribeConfigs, |_, _, _| {
        m::ListConfigResourcesResponse::default().with_error_code(CLUSTER_DENIED)
    };

    m::UpdateFeaturesRequest => m::UpdateFeaturesResponse, Alter, |_, _, why| {
        m::UpdateFeaturesResponse::default().with_error_code(CLUSTER_DENIED).with_error_message(why)
    }, changes |request| each(request.validate_only, &request.feature_updates, |update| {
        json!({"feature": update.feature.as_str(), "level": update.max_version_level})
    });

    m::UnregisterBrokerRequest => m::UnregisterBrokerResponse, Alter, |_, _, why| {
        m::UnregisterBrokerResponse::default()
            .with_error_code(CLUSTER_DENIED)
            .with_error_message(why)
    }, changes |request| vec![json!({"node": request.broker_id.0})];

    codec::UnregisterControllerRequest => codec::UnregisterControllerResponse, Alter, |_, _, why| {
        codec::UnregisterControllerResponse {
            throttle_time_ms: 0,
            error_code: CLUSTER_DENIED,
            error_message: why,
        }
    }, changes |request| vec![json!({"node": request.controller_id})];

    m::AddRaftVoterRequest => m::AddRaftVoterResponse, Alter, |_, _, _| {
        m::AddRaftVoterResponse::default()
            .with_error_code(CLUSTER_DENIED)
            .with_error_message(message(CLUSTER_DENIED))
    }, changes |request| vec![json!({"node": request.voter_id})];

    m::RemoveRaftVoterRequest => m::RemoveRaftVoterResponse, Alter, |_, _, _| {
        m::RemoveRaftVoterResponse::default()
            .with_error_code(CLUSTER_DENIED)
            .with_error_message(message(CLUSTER_DENIED))
    }, changes |request| vec![json!({"node": request.voter_id})];
}
