//! The table of APIs. Both listeners route by it, and ApiVersions advertises exactly its rows.

use self::Route::{Both, Broker, Controller, Forwarded, Quorum};
use crate::access::Access::{self, Authenticated, InterBroker, Needs, Open};
use crate::access::Operation::{
    Alter, AlterConfigs, Create, Delete, Describe, DescribeConfigs, Read, Write,
};
use crate::access::Resource::{Cluster, Config, Group, Topic, TransactionalId};

/// One API.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ApiRow {
    /// Its key.
    pub key: i16,
    /// Its name.
    pub name: &'static str,
    /// The oldest version served.
    pub min: i16,
    /// The newest version served.
    pub max: i16,
    /// The first version with compact fields, tagged fields and the newer headers.
    pub flexible_since: i16,
    /// The oldest version that the kafka-protocol crate has; older ones are rewritten by [`crate::codec`].
    pub crate_min: i16,
    /// The newest version of requests that the kafka-protocol crate reads; what later ones add is read by [`crate::codec`].
    pub request_max: i16,
    /// The newest version of answers that can be written as their own; later ones up to `max` are the same.
    pub response_max: i16,
}

impl ApiRow {
    /// Whether a version is served.
    #[must_use]
    pub fn supports(&self, version: i16) -> bool {
        (self.min..=self.max).contains(&version)
    }

    /// Whether a version has compact and tagged fields.
    #[must_use]
    pub fn is_flexible(&self, version: i16) -> bool {
        version >= self.flexible_since
    }
}

/// Key of ApiVersions, whose answers always have the oldest header: a client reads them before it knows any version.
pub const API_VERSIONS: i16 = 18;

/// A row whose versions the crate `kafka-protocol` handles in full.
#[must_use]
pub const fn row(key: i16, name: &'static str, min: i16, max: i16, flexible_since: i16) -> ApiRow {
    ApiRow {
        key,
        name,
        min,
        max,
        flexible_since,
        crate_min: min,
        request_max: max,
        response_max: max,
    }
}

/// The kind of a listener.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ListenerKind {
    /// Serves clients and other brokers.
    Broker,
    /// Serves the metadata quorum, brokers and administrators.
    Controller,
}

/// Where an API is served.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Route {
    /// On broker listeners.
    Broker,
    /// On controller listeners.
    Controller,
    /// On controller listeners, by Raft, which has its own codecs and responds in any order.
    Quorum,
    /// On both kinds of listener, by the node that receives the request.
    Both,
    /// On both kinds of listener. A broker forwards the request to the active controller.
    Forwarded,
}

impl Route {
    /// Whether a listener of this kind serves the API.
    #[must_use]
    pub const fn includes(self, listener: ListenerKind) -> bool {
        match listener {
            ListenerKind::Broker => !matches!(self, Controller | Quorum),
            ListenerKind::Controller => !matches!(self, Broker),
        }
    }
}

/// One row of the table.
#[derive(Clone, Copy, Debug)]
pub struct ApiSpec<A = Api> {
    /// The API.
    pub api: A,
    /// The key and the versions.
    pub wire: ApiRow,
    /// The listeners that serve the API.
    pub route: Route,
    /// The permissions that a request needs.
    pub access: Access,
}

/// Declares `Api` and `APIS`. Every column up to the access rule is mandatory:
///
/// ```
/// use protocol_compat::{access::Access, api_table::Route};
/// protocol_compat::api_rows! { Ping = 99, 0..=0, 0, Route::Broker, Access::Open; }
/// ```
///
/// ```compile_fail
/// use protocol_compat::api_table::Route;
/// protocol_compat::api_rows! { Ping = 99, 0..=0, 0, Route::Broker; }
/// ```
#[macro_export]
macro_rules! api_rows {
    ($($name:ident = $key:literal, $min:literal..=$max:literal, $flexible:literal,
        $route:expr, $access:expr $(, $field:ident: $value:literal)*;)*) => {
        /// An API that Kelda serves.
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub enum Api {
            $(#[doc = concat!("Key ", $key, ".")] $name,)*
        }

        /// Every API, ordered by key.
        pub const APIS: &[$crate::api_table::ApiSpec<Api>] = &[$($crate::api_table::ApiSpec {
            api: Api::$name,
            wire: $crate::api_table::ApiRow {
                $($field: $value,)*
                ..$crate::api_table::row($key, stringify!($name), $min, $max, $flexible)
            },
            route: $route,
            access: $access,
        },)*];
    };
}

// Name = key, versions, first flexible version, route, access rule, limits of `kafka-protocol`.
api_rows! {
    Produce = 0, 0..=13, 9, Broker, Needs(&[(Write, Topic), (Write, TransactionalId)]);
    Fetch = 1, 0..=18, 12, Broker, Needs(&[(Read, Topic)]);
    QuorumFetch = 1, 17..=18, 12, Quorum, InterBroker;
    // Version 11 adds a special timestamp and no field.
    ListOffsets = 2, 0..=11, 6, Broker, Needs(&[(Describe, Topic)]),
        crate_min: 1, request_max: 10, response_max: 10;
    Metadata = 3, 0..=13, 9, Broker, Needs(&[(Describe, Topic)]);
    OffsetCommit = 8, 0..=10, 8, Broker, Needs(&[(Read, Group), (Read, Topic)]);
    OffsetFetch = 9, 0..=10, 6, Broker, Needs(&[(Describe, Group), (Describe, Topic)]);
    FindCoordinator = 10, 0..=6, 3, Broker,
        Needs(&[(Describe, Group), (Describe, TransactionalId)]);
    JoinGroup = 11, 0..=9, 6, Broker, Needs(&[(Read, Group)]);
    Heartbeat = 12, 0..=4, 4, Broker, Needs(&[(Read, Group)]);
    LeaveGroup = 13, 0..=5, 4, Broker, Needs(&[(Read, Group)]);
    SyncGroup = 14, 0..=5, 4, Broker, Needs(&[(Read, Group)]);
    DescribeGroups = 15, 0..=6, 5, Broker, Needs(&[(Describe, Group)]);
    ListGroups = 16, 0..=5, 3, Broker, Needs(&[(Describe, Group)]);
    SaslHandshake = 17, 0..=1, 2, Both, Open;
    // Version 5 adds fields to requests that are of no use here, and none to answers.
    ApiVersions = 18, 0..=5, 3, Both, Open, request_max: 4, response_max: 4;
    CreateTopics = 19, 0..=7, 5, Forwarded, Needs(&[(Create, Topic)]), crate_min: 2;
    DeleteTopics = 20, 0..=6, 4, Forwarded, Needs(&[(Delete, Topic)]), crate_min: 1;
    DeleteRecords = 21, 0..=2, 2, Broker, Needs(&[(Delete, Topic)]);
    InitProducerId = 22, 0..=5, 2, Broker, Needs(&[(Write, TransactionalId)]);
    OffsetForLeaderEpoch = 23, 0..=4, 4, Broker, Needs(&[(Describe, Topic)]), crate_min: 2;
    AddPartitionsToTxn = 24, 0..=5, 3, Broker, Needs(&[(Write, Topic), (Write, TransactionalId)]);
    AddOffsetsToTxn = 25, 0..=4, 3, Broker, Needs(&[(Write, TransactionalId), (Read, Group)]);
    EndTxn = 26, 0..=5, 3, Broker, Needs(&[(Write, TransactionalId)]);
    WriteTxnMarkers = 27, 1..=2, 1, Broker, InterBroker;
    TxnOffsetCommit = 28, 0..=6, 3, Broker,
        Needs(&[(Write, TransactionalId), (Read, Group), (Read, Topic)]);
    DescribeAcls = 29, 0..=3, 2, Both, Needs(&[(Describe, Cluster)]), crate_min: 1;
    CreateAcls = 30, 0..=3, 2, Forwarded, Needs(&[(Alter, Cluster)]), crate_min: 1;
    DeleteAcls = 31, 0..=3, 2, Forwarded, Needs(&[(Alter, Cluster)]), crate_min: 1;
    DescribeConfigs = 32, 0..=4, 4, Both, Needs(&[(DescribeConfigs, Config)]), crate_min: 1;
    AlterConfigs = 33, 0..=2, 2, Forwarded, Needs(&[(AlterConfigs, Config)]);
    AlterReplicaLogDirs = 34, 0..=2, 2, Broker, Needs(&[(Alter, Cluster)]), crate_min: 1;
    // The answers of the newest version have a field more: see `codec::newer`.
    DescribeLogDirs = 35, 0..=5, 2, Broker, Needs(&[(Describe, Cluster)]),
        crate_min: 1, request_max: 4;
    SaslAuthenticate = 36, 0..=2, 2, Both, Open;
    CreatePartitions = 37, 0..=3, 2, Forwarded, Needs(&[(Alter, Topic)]);
    // Only the tokens of other owners need ACLs.
    CreateDelegationToken = 38, 0..=3, 2, Forwarded, Authenticated, crate_min: 1;
    RenewDelegationToken = 39, 0..=2, 2, Forwarded, Authenticated, crate_min: 1;
    ExpireDelegationToken = 40, 0..=2, 2, Forwarded, Authenticated, crate_min: 1;
    DescribeDelegationToken = 41, 0..=3, 2, Both, Authenticated, crate_min: 1;
    DeleteGroups = 42, 0..=3, 2, Broker, Needs(&[(Delete, Group)]), request_max: 2;
    ElectLeaders = 43, 0..=2, 2, Forwarded, Needs(&[(Alter, Cluster)]);
    IncrementalAlterConfigs = 44, 0..=1, 1, Forwarded, Needs(&[(AlterConfigs, Config)]);
    AlterPartitionReassignments = 45, 0..=1, 0, Forwarded, Needs(&[(Alter, Cluster)]);
    ListPartitionReassignments = 46, 0..=0, 0, Both, Needs(&[(Describe, Cluster)]);
    OffsetDelete = 47, 0..=0, 1, Broker, Needs(&[(Delete, Group), (Read, Topic)]);
    DescribeClientQuotas = 48, 0..=1, 1, Broker, Needs(&[(DescribeConfigs, Cluster)]);
    AlterClientQuotas = 49, 0..=1, 1, Forwarded, Needs(&[(AlterConfigs, Cluster)]);
    DescribeUserScramCredentials = 50, 0..=0, 0, Both, Needs(&[(Describe, Cluster)]);
    AlterUserScramCredentials = 51, 0..=0, 0, Forwarded, Needs(&[(Alter, Cluster)]);
    Vote = 52, 1..=2, 0, Quorum, InterBroker;
    BeginQuorumEpoch = 53, 1..=1, 1, Quorum, InterBroker;
    EndQuorumEpoch = 54, 1..=1, 1, Quorum, InterBroker;
    DescribeQuorum = 55, 0..=2, 0, Forwarded, Needs(&[(Describe, Cluster)]);
    AlterPartition = 56, 2..=3, 0, Controller, InterBroker;
    UpdateFeatures = 57, 0..=2, 0, Forwarded, Needs(&[(Alter, Cluster)]);
    Envelope = 58, 0..=0, 0, Controller, InterBroker;
    FetchSnapshot = 59, 1..=1, 0, Quorum, InterBroker;
    DescribeCluster = 60, 0..=2, 0, Both, Authenticated;
    DescribeProducers = 61, 0..=0, 0, Broker, Needs(&[(Read, Topic)]);
    BrokerRegistration = 62, 0..=4, 0, Controller, InterBroker;
    // Version 2 adds a tagged field.
    BrokerHeartbeat = 63, 0..=2, 0, Controller, InterBroker, request_max: 1, response_max: 1;
    UnregisterBroker = 64, 0..=0, 0, Forwarded, Needs(&[(Alter, Cluster)]);
    DescribeTransactions = 65, 0..=0, 0, Broker,
        Needs(&[(Describe, TransactionalId), (Describe, Topic)]);
    ListTransactions = 66, 0..=2, 0, Broker, Needs(&[(Describe, TransactionalId)]);
    AllocateProducerIds = 67, 0..=0, 0, Controller, InterBroker;
    ConsumerGroupHeartbeat = 68, 0..=1, 0, Broker, Needs(&[(Read, Group), (Describe, Topic)]);
    ConsumerGroupDescribe = 69, 0..=1, 0, Broker, Needs(&[(Describe, Group), (Describe, Topic)]);
    ControllerRegistration = 70, 0..=0, 0, Controller, InterBroker;
    GetTelemetrySubscriptions = 71, 0..=0, 0, Broker, Authenticated;
    PushTelemetry = 72, 0..=0, 0, Broker, Authenticated;
    AssignReplicasToDirs = 73, 0..=0, 0, Controller, InterBroker;
    ListConfigResources = 74, 0..=1, 0, Broker, Needs(&[(DescribeConfigs, Cluster)]);
    DescribeTopicPartitions = 75, 0..=0, 0, Broker, Needs(&[(Describe, Topic)]);
    ShareGroupHeartbeat = 76, 1..=1, 0, Broker, Needs(&[(Read, Group), (Describe, Topic)]);
    ShareGroupDescribe = 77, 1..=1, 0, Broker, Needs(&[(Describe, Group), (Describe, Topic)]);
    // What version 2 adds: see `codec::newer`.
    ShareFetch = 78, 1..=2, 0, Broker, Needs(&[(Read, Group), (Read, Topic)]),
        request_max: 1, response_max: 1;
    ShareAcknowledge = 79, 1..=2, 0, Broker, Needs(&[(Read, Group), (Read, Topic)]), request_max: 1;
    // Version 1 adds a switch to requests that is of no use here, and nothing to answers.
    AddRaftVoter = 80, 0..=1, 0, Forwarded, Needs(&[(Alter, Cluster)]),
        request_max: 0, response_max: 0;
    RemoveRaftVoter = 81, 0..=0, 0, Forwarded, Needs(&[(Alter, Cluster)]);
    UpdateRaftVoter = 82, 0..=0, 0, Controller, InterBroker;
    InitializeShareGroupState = 83, 0..=0, 0, Broker, InterBroker;
    ReadShareGroupState = 84, 0..=0, 0, Broker, InterBroker;
    WriteShareGroupState = 85, 0..=1, 0, Broker, InterBroker;
    DeleteShareGroupState = 86, 0..=0, 0, Broker, InterBroker;
    ReadShareGroupStateSummary = 87, 0..=1, 0, Broker, InterBroker;
    StreamsGroupHeartbeat = 88, 0..=1, 0, Broker, Needs(&[(Read, Group), (Describe, Topic)]);
    StreamsGroupDescribe = 89, 0..=1, 0, Broker, Needs(&[(Describe, Group), (Describe, Topic)]);
    // The answers of the newest version have a field more: see `codec::share`.
    DescribeShareGroupOffsets = 90, 0..=1, 0, Broker,
        Needs(&[(Describe, Group), (Describe, Topic)]), request_max: 0;
    AlterShareGroupOffsets = 91, 0..=0, 0, Broker, Needs(&[(Read, Group), (Read, Topic)]);
    DeleteShareGroupOffsets = 92, 0..=0, 0, Broker, Needs(&[(Delete, Group), (Read, Topic)]);
    StreamsGroupTopologyDescriptionUpdate = 93, 0..=0, 0, Broker, Needs(&[(Read, Group)]);
    UnregisterController = 94, 0..=0, 0, Forwarded, Needs(&[(Alter, Cluster)]);
}

/// A column of the rows whose route matches a pattern.
macro_rules! select {
    ($route:pat => $($column:ident).+) => {{
        const { &{
            let (mut found, mut count, mut at) = ([APIS[0].$($column).+; APIS.len()], 0, 0);
            while at < APIS.len() {
                if matches!(APIS[at].route, $route) {
                    found[count] = APIS[at].$($column).+;
                    count += 1;
                }
                at += 1;
            }
            (found, count)
        }}
    }};
}

const fn selected<T>(found: &([T; APIS.len()], usize)) -> &[T] {
    found.0.split_at(found.1).0
}

/// The APIs of broker listeners, ordered by key.
pub const TABLE: &[ApiRow] = selected(select!(Broker | Both | Forwarded => wire));
/// The APIs that only controller listeners serve, except those of Raft.
#[cfg(test)]
pub(crate) const CONTROLLER_TABLE: &[ApiRow] = selected(select!(Controller => wire));

/// The API with this key, if a listener of this kind serves it.
#[must_use]
pub const fn served(listener: ListenerKind, key: i16) -> Option<&'static ApiSpec> {
    let mut at = 0;
    while at < APIS.len() {
        if APIS[at].wire.key == key && APIS[at].route.includes(listener) {
            return Some(&APIS[at]);
        }
        at += 1;
    }
    None
}

/// The API with this key, if broker listeners serve it.
#[must_use]
pub const fn lookup(key: i16) -> Option<&'static ApiRow> {
    match served(ListenerKind::Broker, key) {
        Some(spec) => Some(&spec.wire),
        None => None,
    }
}

/// The API with this key, on any listener.
#[must_use]
pub const fn find(key: i16) -> Option<&'static ApiRow> {
    if let Some(row) = lookup(key) {
        return Some(row);
    }
    match served(ListenerKind::Controller, key) {
        Some(spec) => Some(&spec.wire),
        None => None,
    }
}

/// Calls a macro with the APIs that the crate `kafka-protocol` decodes for us, so that a test of each is a test of all: key, request and
/// response by the names of its types.
#[macro_export]
macro_rules! cold_apis {
    ($each:ident) => {
        $each! {
            2 ListOffsetsRequest ListOffsetsResponse,
            3 MetadataRequest MetadataResponse,
            10 FindCoordinatorRequest FindCoordinatorResponse,
            11 JoinGroupRequest JoinGroupResponse,
            12 HeartbeatRequest HeartbeatResponse,
            13 LeaveGroupRequest LeaveGroupResponse,
            14 SyncGroupRequest SyncGroupResponse,
            15 DescribeGroupsRequest DescribeGroupsResponse,
            16 ListGroupsRequest ListGroupsResponse,
            17 SaslHandshakeRequest SaslHandshakeResponse,
            18 ApiVersionsRequest ApiVersionsResponse,
            19 CreateTopicsRequest CreateTopicsResponse,
            20 DeleteTopicsRequest DeleteTopicsResponse,
            21 DeleteRecordsRequest DeleteRecordsResponse,
            22 InitProducerIdRequest InitProducerIdResponse,
            23 OffsetForLeaderEpochRequest OffsetForLeaderEpochResponse,
            24 AddPartitionsToTxnRequest AddPartitionsToTxnResponse,
            25 AddOffsetsToTxnRequest AddOffsetsToTxnResponse,
            26 EndTxnRequest EndTxnResponse,
            29 DescribeAclsRequest DescribeAclsResponse,
            30 CreateAclsRequest CreateAclsResponse,
            31 DeleteAclsRequest DeleteAclsResponse,
            32 DescribeConfigsRequest DescribeConfigsResponse,
            33 AlterConfigsRequest AlterConfigsResponse,
            34 AlterReplicaLogDirsRequest AlterReplicaLogDirsResponse,
            35 DescribeLogDirsRequest DescribeLogDirsResponse,
            36 SaslAuthenticateRequest SaslAuthenticateResponse,
            37 CreatePartitionsRequest CreatePartitionsResponse,
            38 CreateDelegationTokenRequest CreateDelegationTokenResponse,
            39 RenewDelegationTokenRequest RenewDelegationTokenResponse,
            40 ExpireDelegationTokenRequest ExpireDelegationTokenResponse,
            41 DescribeDelegationTokenRequest DescribeDelegationTokenResponse,
            42 DeleteGroupsRequest DeleteGroupsResponse,
            43 ElectLeadersRequest ElectLeadersResponse,
            44 IncrementalAlterConfigsRequest IncrementalAlterConfigsResponse,
            45 AlterPartitionReassignmentsRequest AlterPartitionReassignmentsResponse,
            46 ListPartitionReassignmentsRequest ListPartitionReassignmentsResponse,
            47 OffsetDeleteRequest OffsetDeleteResponse,
            48 DescribeClientQuotasRequest DescribeClientQuotasResponse,
            49 AlterClientQuotasRequest AlterClientQuotasResponse,
            50 DescribeUserScramCredentialsRequest DescribeUserScramCredentialsResponse,
            51 AlterUserScramCredentialsRequest AlterUserScramCredentialsResponse,
            55 DescribeQuorumRequest DescribeQuorumResponse,
            56 AlterPartitionRequest AlterPartitionResponse,
            57 UpdateFeaturesRequest UpdateFeaturesResponse,
            58 EnvelopeRequest EnvelopeResponse,
            60 DescribeClusterRequest DescribeClusterResponse,
            61 DescribeProducersRequest DescribeProducersResponse,
            62 BrokerRegistrationRequest BrokerRegistrationResponse,
            63 BrokerHeartbeatRequest BrokerHeartbeatResponse,
            64 UnregisterBrokerRequest UnregisterBrokerResponse,
            65 DescribeTransactionsRequest DescribeTransactionsResponse,
            66 ListTransactionsRequest ListTransactionsResponse,
            67 AllocateProducerIdsRequest AllocateProducerIdsResponse,
            68 ConsumerGroupHeartbeatRequest ConsumerGroupHeartbeatResponse,
            69 ConsumerGroupDescribeRequest ConsumerGroupDescribeResponse,
            70 ControllerRegistrationRequest ControllerRegistrationResponse,
            71 GetTelemetrySubscriptionsRequest GetTelemetrySubscriptionsResponse,
            72 PushTelemetryRequest PushTelemetryResponse,
            73 AssignReplicasToDirsRequest AssignReplicasToDirsResponse,
            74 ListConfigResourcesRequest ListConfigResourcesResponse,
            75 DescribeTopicPartitionsRequest DescribeTopicPartitionsResponse,
            76 ShareGroupHeartbeatRequest ShareGroupHeartbeatResponse,
            77 ShareGroupDescribeRequest ShareGroupDescribeResponse,
            78 ShareFetchRequest ShareFetchResponse,
            79 ShareAcknowledgeRequest ShareAcknowledgeResponse,
            80 AddRaftVoterRequest AddRaftVoterResponse,
            81 RemoveRaftVoterRequest RemoveRaftVoterResponse,
            82 UpdateRaftVoterRequest UpdateRaftVoterResponse,
            83 InitializeShareGroupStateRequest InitializeShareGroupStateResponse,
            84 ReadShareGroupStateRequest ReadShareGroupStateResponse,
            86 DeleteShareGroupStateRequest DeleteShareGroupStateResponse,
            90 DescribeShareGroupOffsetsRequest DescribeShareGroupOffsetsResponse,
            91 AlterShareGroupOffsetsRequest AlterShareGroupOffsetsResponse,
            92 DeleteShareGroupOffsetsRequest DeleteShareGroupOffsetsResponse
        }
    };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_rise_and_ranges_are_sound() {
        for listener in [ListenerKind::Broker, ListenerKind::Controller] {
            let served = APIS.iter().filter(|spec| spec.route.includes(listener));
            assert!(served.is_sorted_by(|a, b| a.wire.key < b.wire.key));
        }
        assert!(CONTROLLER_TABLE.iter().all(|row| lookup(row.key).is_none()));
        for row in TABLE.iter().chain(CONTROLLER_TABLE) {
            assert!(row.min <= row.crate_min && row.crate_min <= row.request_max, "{}", row.name);
            assert!(row.request_max <= row.max && row.response_max <= row.max, "{}", row.name);
        }
    }
}
