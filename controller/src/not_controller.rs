//! Answers of a controller that has stopped: every row says NOT_CONTROLLER, so that clients ask again.

use std::collections::BTreeSet;

use kafka_protocol::messages::alter_client_quotas_response::{EntityData, EntryData};
use kafka_protocol::messages::alter_configs_response::AlterConfigsResourceResponse as AlterRow;
use kafka_protocol::messages::alter_user_scram_credentials_response::AlterUserScramCredentialsResult;
use kafka_protocol::messages::create_partitions_response::CreatePartitionsTopicResult;
use kafka_protocol::messages::create_topics_response::CreatableTopicResult;
use kafka_protocol::messages::delete_topics_response::DeletableTopicResult;
use kafka_protocol::messages::elect_leaders_response::{PartitionResult, ReplicaElectionResult};
use kafka_protocol::messages::incremental_alter_configs_response::AlterConfigsResourceResponse as IncrementalRow;
use kafka_protocol::messages::{
    AddRaftVoterRequest, AddRaftVoterResponse, AllocateProducerIdsRequest,
    AllocateProducerIdsResponse, AlterClientQuotasRequest, AlterClientQuotasResponse,
    AlterConfigsRequest, AlterConfigsResponse, AlterPartitionReassignmentsRequest,
    AlterPartitionReassignmentsResponse, AlterPartitionRequest, AlterPartitionResponse,
    AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse,
    AssignReplicasToDirsRequest, AssignReplicasToDirsResponse, BrokerHeartbeatRequest,
    BrokerHeartbeatResponse, BrokerRegistrationRequest, BrokerRegistrationResponse,
    ControllerRegistrationRequest, ControllerRegistrationResponse, CreateAclsRequest,
    CreateAclsResponse, CreateDelegationTokenRequest, CreateDelegationTokenResponse,
    CreatePartitionsRequest, CreatePartitionsResponse, CreateTopicsRequest, CreateTopicsResponse,
    DeleteAclsRequest, DeleteAclsResponse, DeleteTopicsRequest, DeleteTopicsResponse,
    DescribeQuorumRequest, DescribeQuorumResponse, ElectLeadersRequest, ElectLeadersResponse,
    ExpireDelegationTokenRequest, ExpireDelegationTokenResponse, IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResponse, RemoveRaftVoterRequest, RemoveRaftVoterResponse,
    RenewDelegationTokenRequest, RenewDelegationTokenResponse, UnregisterBrokerRequest,
    UnregisterBrokerResponse, UpdateFeaturesRequest, UpdateFeaturesResponse,
    UpdateRaftVoterRequest, UpdateRaftVoterResponse,
};
use kafka_protocol::protocol::StrBytes;
use protocol_compat::ErrorCode;
use protocol_compat::codec::{UnregisterControllerRequest, UnregisterControllerResponse};

use crate::decide::{acls, tokens};
use crate::token::TokenRequest;

const CODE: i16 = ErrorCode::NotController as i16;
const UNSUPPORTED: i16 = ErrorCode::UnsupportedVersion as i16;

fn too_old() -> Option<StrBytes> {
    Some(StrBytes::from_static_str(
        "The active controller's release does not support this request.",
    ))
}

fn message() -> Option<StrBytes> {
    Some(StrBytes::from_static_str("This is not the correct controller for this cluster."))
}

/// A request that can be refused as a whole.
pub trait NotController {
    /// Its answer.
    type Response;

    /// The refusal.
    fn not_controller(&self) -> Self::Response;

    /// The refusal when the active controller's release is too old for the request.
    fn unsupported(&self) -> Self::Response {
        self.not_controller()
    }
}

impl NotController for CreateTopicsRequest {
    type Response = CreateTopicsResponse;

    fn not_controller(&self) -> CreateTopicsResponse {
        let rows = self.topics.iter().map(|topic| {
            CreatableTopicResult::default()
                .with_name(topic.name.clone())
                .with_error_code(CODE)
                .with_error_message(message())
        });
        CreateTopicsResponse::default().with_topics(rows.collect())
    }
}

impl NotController for DeleteTopicsRequest {
    type Response = DeleteTopicsResponse;

    fn not_controller(&self) -> DeleteTopicsResponse {
        let rows = self.topics.iter().map(|topic| {
            DeletableTopicResult::default()
                .with_name(topic.name.clone())
                .with_topic_id(topic.topic_id)
        });
        let names = self.topic_names.iter();
        let rows = rows
            .chain(names.map(|name| DeletableTopicResult::default().with_name(Some(name.clone()))));
        let rows = rows.map(|row| row.with_error_code(CODE).with_error_message(message()));
        DeleteTopicsResponse::default().with_responses(rows.collect())
    }
}

impl NotController for CreatePartitionsRequest {
    type Response = CreatePartitionsResponse;

    fn not_controller(&self) -> CreatePartitionsResponse {
        let rows = self.topics.iter().map(|topic| {
            CreatePartitionsTopicResult::default()
                .with_name(topic.name.clone())
                .with_error_code(CODE)
                .with_error_message(message())
        });
        CreatePartitionsResponse::default().with_results(rows.collect())
    }
}

impl NotController for IncrementalAlterConfigsRequest {
    type Response = IncrementalAlterConfigsResponse;

    fn not_controller(&self) -> IncrementalAlterConfigsResponse {
        let rows = self.resources.iter().map(|resource| {
            IncrementalRow::default()
                .with_error_code(CODE)
                .with_error_message(message())
                .with_resource_type(resource.resource_type)
                .with_resource_name(resource.resource_name.clone())
        });
        IncrementalAlterConfigsResponse::default().with_responses(rows.collect())
    }
}

impl NotController for AlterConfigsRequest {
    type Response = AlterConfigsResponse;

    fn not_controller(&self) -> AlterConfigsResponse {
        let rows = self.resources.iter().map(|resource| {
            AlterRow::default()
                .with_error_code(CODE)
                .with_error_message(message())
                .with_resource_type(resource.resource_type)
                .with_resource_name(resource.resource_name.clone())
        });
        AlterConfigsResponse::default().with_responses(rows.collect())
    }
}

impl NotController for AllocateProducerIdsRequest {
    type Response = AllocateProducerIdsResponse;

    fn not_controller(&self) -> AllocateProducerIdsResponse {
        AllocateProducerIdsResponse::default().with_error_code(CODE)
    }
}

impl NotController for BrokerRegistrationRequest {
    type Response = BrokerRegistrationResponse;

    fn not_controller(&self) -> BrokerRegistrationResponse {
        BrokerRegistrationResponse::default().with_error_code(CODE).with_broker_epoch(-1)
    }
}

impl NotController for BrokerHeartbeatRequest {
    type Response = BrokerHeartbeatResponse;

    fn not_controller(&self) -> BrokerHeartbeatResponse {
        BrokerHeartbeatResponse::default().with_error_code(CODE)
    }
}

impl NotController for AssignReplicasToDirsRequest {
    type Response = AssignReplicasToDirsResponse;

    fn not_controller(&self) -> AssignReplicasToDirsResponse {
        AssignReplicasToDirsResponse::default().with_error_code(CODE)
    }
}

impl NotController for AlterPartitionRequest {
    type Response = AlterPartitionResponse;

    fn not_controller(&self) -> AlterPartitionResponse {
        AlterPartitionResponse::default().with_error_code(CODE)
    }
}

impl NotController for ElectLeadersRequest {
    type Response = ElectLeadersResponse;

    fn not_controller(&self) -> ElectLeadersResponse {
        let results = self.topic_partitions.iter().flatten().map(|topic| {
            let rows = topic.partitions.iter().map(|&index| {
                PartitionResult::default()
                    .with_partition_id(index)
                    .with_error_code(CODE)
                    .with_error_message(message())
            });
            ReplicaElectionResult::default()
                .with_topic(topic.topic.clone())
                .with_partition_result(rows.collect())
        });
        ElectLeadersResponse::default().with_replica_election_results(results.collect())
    }
}

impl NotController for AlterClientQuotasRequest {
    type Response = AlterClientQuotasResponse;

    fn not_controller(&self) -> AlterClientQuotasResponse {
        let entries = self.entries.iter().map(|entry| {
            let parts = entry.entity.iter().map(|part| {
                EntityData::default()
                    .with_entity_type(part.entity_type.clone())
                    .with_entity_name(part.entity_name.clone())
            });
            EntryData::default()
                .with_error_code(CODE)
                .with_error_message(message())
                .with_entity(parts.collect())
        });
        AlterClientQuotasResponse::default().with_entries(entries.collect())
    }
}

impl NotController for UnregisterControllerRequest {
    type Response = UnregisterControllerResponse;

    fn not_controller(&self) -> UnregisterControllerResponse {
        UnregisterControllerResponse {
            throttle_time_ms: 0,
            error_code: CODE,
            error_message: message(),
        }
    }

    fn unsupported(&self) -> UnregisterControllerResponse {
        UnregisterControllerResponse {
            throttle_time_ms: 0,
            error_code: UNSUPPORTED,
            error_message: too_old(),
        }
    }
}

/// Answers with one code and text for the whole.
macro_rules! whole {
    ($($request:ty => $response:ty;)*) => {
        $(impl NotController for $request {
            type Response = $response;

            fn not_controller(&self) -> $response {
                <$response>::default().with_error_code(CODE).with_error_message(message())
            }

            fn unsupported(&self) -> $response {
                <$response>::default().with_error_code(UNSUPPORTED).with_error_message(too_old())
            }
        })*
    };
}

whole! {
    AlterPartitionReassignmentsRequest => AlterPartitionReassignmentsResponse;
    UnregisterBrokerRequest => UnregisterBrokerResponse;
    UpdateFeaturesRequest => UpdateFeaturesResponse;
    ControllerRegistrationRequest => ControllerRegistrationResponse;
    AddRaftVoterRequest => AddRaftVoterResponse;
    RemoveRaftVoterRequest => RemoveRaftVoterResponse;
}

impl NotController for UpdateRaftVoterRequest {
    type Response = UpdateRaftVoterResponse;

    fn not_controller(&self) -> UpdateRaftVoterResponse {
        UpdateRaftVoterResponse::default().with_error_code(CODE)
    }
}

impl NotController for DescribeQuorumRequest {
    type Response = DescribeQuorumResponse;

    fn not_controller(&self) -> DescribeQuorumResponse {
        // Its text is a field that old versions lack.
        DescribeQuorumResponse::default().with_error_code(CODE)
    }
}

impl NotController for CreateAclsRequest {
    type Response = CreateAclsResponse;

    fn not_controller(&self) -> CreateAclsResponse {
        acls::create_failed(self, ErrorCode::NotController, message().as_deref())
    }
}

impl NotController for DeleteAclsRequest {
    type Response = DeleteAclsResponse;

    fn not_controller(&self) -> DeleteAclsResponse {
        acls::delete_failed(self, ErrorCode::NotController, message().as_deref())
    }
}

impl NotController for AlterUserScramCredentialsRequest {
    type Response = AlterUserScramCredentialsResponse;

    fn not_controller(&self) -> AlterUserScramCredentialsResponse {
        let deleted = self.deletions.iter().map(|deletion| &deletion.name);
        let users: BTreeSet<_> = deleted.chain(self.upsertions.iter().map(|it| &it.name)).collect();
        let rows = users.into_iter().map(|user| {
            AlterUserScramCredentialsResult::default()
                .with_user(user.clone())
                .with_error_code(CODE)
                .with_error_message(message())
        });
        AlterUserScramCredentialsResponse::default().with_results(rows.collect())
    }
}

impl NotController for TokenRequest<CreateDelegationTokenRequest> {
    type Response = CreateDelegationTokenResponse;

    fn not_controller(&self) -> CreateDelegationTokenResponse {
        tokens::create_rejected(self, ErrorCode::NotController)
    }
}

impl NotController for TokenRequest<RenewDelegationTokenRequest> {
    type Response = RenewDelegationTokenResponse;

    fn not_controller(&self) -> RenewDelegationTokenResponse {
        RenewDelegationTokenResponse::default().with_error_code(CODE)
    }
}

impl NotController for TokenRequest<ExpireDelegationTokenRequest> {
    type Response = ExpireDelegationTokenResponse;

    fn not_controller(&self) -> ExpireDelegationTokenResponse {
        ExpireDelegationTokenResponse::default().with_error_code(CODE)
    }
}
