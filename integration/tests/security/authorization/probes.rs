//! Requests for every row of the API table. An allowed probe leaves the fixture as it was, except
//! that it may delete the doomed topic.

use protocol_compat::api_table::{Api, ListenerKind};
use serde_json::{Value, json};

use super::acls;
use super::fixture::{
    CONSUMER_GROUP, DOOMED_TOPIC, Fixture, IDLE_SHARE_GROUP, MISSING_GROUP, MISSING_TOPIC,
    MISSING_TRANSACTION, OFFSETS_GROUP, SHARE_GROUP, STREAMS_GROUP, TOKEN_OWNER, TOPICS,
    TRANSACTION, batch, create_topics, topology,
};

/// Stands for the current id of the doomed topic.
pub(crate) const DOOMED_ID: &str = "<doomed>";
const UNKNOWN_ID: &str = "AAAAAAAAAAAAAAAAAAAAAg";
const UNKNOWN_NODE: i32 = 99;
const UNKNOWN_PARTITION: i32 = 7;
const OTHER_CLUSTER: &str = "another-cluster";

/// What the API table's access rule says about a probe.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Expect {
    /// The rule's ACLs allow it, and it fails without them.
    Error,
    /// The rule's ACLs allow it, and it gets a filtered response or no error without them.
    NoError,
    /// It needs other ACLs than the rule's, and fails without any.
    OtherAcls,
}

pub(crate) struct Probe {
    pub(crate) request: Value,
    pub(crate) expect: Expect,
    /// A ShareFetch request that opens the probe's share session.
    pub(crate) session: Option<Value>,
}

/// The probes for one version of an API. The match has no wildcard, so a new API needs a probe.
pub(crate) fn probes(
    api: Api,
    listener: ListenerKind,
    version: i16,
    fixture: &Fixture,
) -> Vec<Probe> {
    let probe = |expect, request| Probe { request, expect, session: None };
    let (denied, filtered) = (|it| probe(Expect::Error, it), |it| probe(Expect::NoError, it));
    let other = |it| probe(Expect::OtherAcls, it);
    let on_controller = listener == ListenerKind::Controller;
    let names = [TOPICS[0], TOPICS[1], TOPICS[2], MISSING_TOPIC];
    let ids = fixture.topic_ids.iter().cloned().chain([UNKNOWN_ID.into()]);
    let topics: Vec<(&str, Value)> = names.into_iter().zip(ids).collect();
    // The encoder drops the name or the id, whichever the version lacks.
    let each = |topic: &dyn Fn(&str, &Value) -> Value| {
        Value::from_iter(topics.iter().map(|(name, id)| topic(name, id)))
    };
    let partitions_0 = |field: &str| each(&|name, _| json!({field: name, "Partitions": [0]}));
    let groups = [OFFSETS_GROUP, CONSUMER_GROUP, SHARE_GROUP, STREAMS_GROUP, MISSING_GROUP];
    let member = json!({"GroupId": MISSING_GROUP, "MemberId": "nobody"});
    let commits = each(
        &|name, id| json!({"Name": name, "TopicId": id, "Partitions": [{"CommittedOffset": 1}]}),
    );
    let resources = |with: Value| {
        let named = names.map(|name| (2, name)).into_iter();
        let all = named.chain([(4, ""), (16, "metrics"), (32, OFFSETS_GROUP), (32, SHARE_GROUP)]);
        Value::from_iter(all.map(|(kind, name)| {
            let mut resource = with.clone();
            (resource["ResourceType"], resource["ResourceName"]) = (kind.into(), name.into());
            resource
        }))
    };
    let share_state =
        json!({"GroupId": MISSING_GROUP, "Topics": [{"TopicId": UNKNOWN_ID, "Partitions": [{}]}]});
    // With an authorizer, Kafka fails a share request that has an unknown topic id.
    let share_topics =
        Value::from_iter(fixture.topic_ids.iter().map(
            |id| json!({"TopicId": id, "Partitions": [{"PartitionIndex": UNKNOWN_PARTITION}]}),
        ));
    let share_fetch = json!({"GroupId": SHARE_GROUP, "MemberId": "reader", "MaxBytes": 1000, "MaxRecords": 1, "BatchSize": 1, "Topics": share_topics});
    let raft = json!({"ClusterId": OTHER_CLUSTER});
    match api {
        Api::Produce => {
            let produce = |id: Value, index: i32, records: Value| {
                let data = json!([{"Index": index, "Records": records}]);
                let data =
                    each(&|name, id| json!({"Name": name, "TopicId": id, "PartitionData": data}));
                json!({"TransactionalId": id, "Acks": -1, "TimeoutMs": 30_000, "TopicData": data})
            };
            let mut transactional = batch();
            transactional[0]["Attributes"] = 16.into();
            let mut probes = vec![
                denied(produce(Value::Null, 1, batch())),
                denied(produce(TRANSACTION.into(), UNKNOWN_PARTITION, batch())),
            ];
            if version >= 3 {
                probes.push(denied(produce(
                    TRANSACTION.into(),
                    UNKNOWN_PARTITION,
                    transactional.clone(),
                )));
                probes.push(other(produce(Value::Null, UNKNOWN_PARTITION, transactional)));
            }
            probes
        }
        Api::Fetch => {
            let fetch = |index: i32| {
                let partitions = json!([{"Partition": index, "PartitionMaxBytes": 1000}]);
                json!({"Topics": each(&|name, id| json!({"Topic": name, "TopicId": id, "Partitions": partitions}))})
            };
            let mut follower = fetch(UNKNOWN_PARTITION);
            follower["ReplicaId"] = UNKNOWN_NODE.into();
            follower["ReplicaState"] = json!({"ReplicaId": UNKNOWN_NODE, "ReplicaEpoch": 1});
            vec![denied(fetch(0)), other(follower)]
        }
        Api::ListOffsets => {
            let topics = each(&|name, _| json!({"Name": name, "Partitions": [{"Timestamp": -1}]}));
            vec![denied(json!({"ReplicaId": -1, "Topics": topics}))]
        }
        Api::Metadata => {
            let metadata = |topics: Value, creates: bool| {
                json!({
                    "Topics": topics, "AllowAutoTopicCreation": creates,
                    "IncludeClusterAuthorizedOperations": true, "IncludeTopicAuthorizedOperations": true,
                })
            };
            let named =
                |names: &[&str]| Value::from_iter(names.iter().map(|name| json!({"Name": name})));
            // Versions before 4 always create missing topics. No topic can have this name.
            let existing = if version < 4 { &TOPICS[..] } else { &names };
            let mut probes = vec![
                filtered(metadata(Value::Null, false)),
                denied(metadata(named(existing), false)),
                other(metadata(named(&[TOPICS[0], "orders?"]), true)),
            ];
            if version >= 12 {
                probes.push(denied(metadata(
                    each(&|_, id| json!({"TopicId": id, "Name": null})),
                    false,
                )));
            }
            probes
        }
        Api::OffsetCommit => vec![denied(json!({"GroupId": OFFSETS_GROUP, "Topics": commits}))],
        Api::OffsetFetch => {
            let fetch = |topics: Value| {
                let groups = [OFFSETS_GROUP, MISSING_GROUP]
                    .map(|id| json!({"GroupId": id, "Topics": topics}));
                denied(json!({"GroupId": OFFSETS_GROUP, "Topics": topics, "Groups": groups}))
            };
            let named = each(&|name, id| match version {
                ..10 => json!({"Name": name, "PartitionIndexes": [0]}),
                _ => json!({"TopicId": id, "PartitionIndexes": [0]}),
            });
            [Some(fetch(named)), (version >= 2).then(|| fetch(Value::Null))]
                .into_iter()
                .flatten()
                .collect()
        }
        Api::FindCoordinator => {
            let find = |kind: i8, keys: &[&str]| json!({"KeyType": kind, "Key": keys[0], "CoordinatorKeys": keys});
            let mut probes = vec![
                denied(find(0, &groups)),
                denied(find(1, &[TRANSACTION, MISSING_TRANSACTION])),
            ];
            probes.extend((version >= 6).then(|| other(find(2, &[&format!("g:{UNKNOWN_ID}:0")]))));
            probes
        }
        Api::JoinGroup => vec![denied(json!({"GroupId": MISSING_GROUP, "SessionTimeoutMs": 1}))],
        Api::Heartbeat | Api::LeaveGroup => vec![denied(member)],
        Api::SyncGroup => {
            vec![denied(
                json!({"GroupId": MISSING_GROUP, "ProtocolType": "consumer", "ProtocolName": "range"}),
            )]
        }
        Api::DescribeGroups => {
            vec![denied(
                json!({"Groups": [OFFSETS_GROUP, MISSING_GROUP], "IncludeAuthorizedOperations": true}),
            )]
        }
        Api::ListGroups
        | Api::ListTransactions
        | Api::GetTelemetrySubscriptions
        | Api::PushTelemetry => {
            vec![filtered(json!({}))]
        }
        // They start a login, which the tests of authentication cover.
        Api::SaslHandshake | Api::SaslAuthenticate => Vec::new(),
        Api::ApiVersions => {
            vec![filtered(json!({"ClientSoftwareName": "a", "ClientSoftwareVersion": "1"}))]
        }
        Api::CreateTopics => {
            let mut request =
                create_topics(&[TOPICS[0], TOPICS[2], MISSING_TOPIC, "twice", "twice"]);
            request["validateOnly"] = true.into();
            vec![denied(request)]
        }
        Api::DeleteTopics => {
            let names = [DOOMED_TOPIC, MISSING_TOPIC];
            let named = names.map(|name| json!({"Name": name}));
            let by_id = [DOOMED_ID, UNKNOWN_ID].map(|id| json!({"Name": null, "TopicId": id}));
            let mut probes =
                vec![denied(json!({"TopicNames": names, "Topics": named, "TimeoutMs": 30_000}))];
            // This one goes first, because the other changes the id.
            probes.splice(
                ..0,
                (version >= 6).then(|| denied(json!({"Topics": by_id, "TimeoutMs": 30_000}))),
            );
            probes
        }
        Api::DeleteRecords => {
            vec![denied(
                json!({"Topics": each(&|name, _| json!({"Name": name, "Partitions": [{}]})), "TimeoutMs": 30_000}),
            )]
        }
        Api::InitProducerId => vec![
            denied(json!({"TransactionalId": TRANSACTION, "TransactionTimeoutMs": -1})),
            // The producer id without an epoch is invalid.
            other(json!({"TransactionalId": null, "ProducerId": 5})),
        ],
        Api::OffsetForLeaderEpoch => {
            vec![denied(
                json!({"Topics": each(&|name, _| json!({"Topic": name, "Partitions": [{}]}))}),
            )]
        }
        Api::AddPartitionsToTxn => {
            let topics = partitions_0("Name");
            let request = json!({
                "V3AndBelowTransactionalId": TRANSACTION, "V3AndBelowTopics": topics,
                "Transactions": [{"TransactionalId": TRANSACTION, "Topics": topics}],
            });
            vec![if version < 4 { denied(request) } else { other(request) }]
        }
        Api::AddOffsetsToTxn => {
            vec![denied(json!({"TransactionalId": MISSING_TRANSACTION, "GroupId": OFFSETS_GROUP}))]
        }
        Api::EndTxn => vec![denied(json!({"TransactionalId": MISSING_TRANSACTION}))],
        Api::WriteTxnMarkers => {
            let topics = json!([{"Name": MISSING_TOPIC, "PartitionIndexes": [0]}]);
            vec![denied(json!({"Markers": [{"ProducerId": 5, "Topics": topics}]}))]
        }
        Api::TxnOffsetCommit => {
            let partitions = json!([{"PartitionIndex": UNKNOWN_PARTITION}]);
            let topics =
                each(&|name, id| json!({"Name": name, "TopicId": id, "Partitions": partitions}));
            vec![denied(
                json!({"TransactionalId": TRANSACTION, "GroupId": OFFSETS_GROUP, "Topics": topics}),
            )]
        }
        Api::DescribeAcls => vec![denied(acls::any())],
        Api::CreateAcls => {
            let invalid = acls::allow(
                "nobody",
                controller::acl::AclOperation::Read,
                controller::acl::ResourceType::Topic,
                "",
            );
            vec![denied(json!({"Creations": [invalid]}))]
        }
        Api::DeleteAcls => {
            let mut filter = acls::any();
            filter["PrincipalFilter"] = "User:nobody".into();
            vec![denied(json!({"Filters": [filter]}))]
        }
        Api::DescribeConfigs => {
            vec![denied(
                json!({"Resources": resources(json!({"ConfigurationKeys": ["cleanup.policy"]}))}),
            )]
        }
        Api::AlterConfigs => {
            vec![denied(json!({"Resources": resources(json!({})), "ValidateOnly": true}))]
        }
        Api::IncrementalAlterConfigs => {
            let logger = json!({"Resources": [{"ResourceType": 8, "ResourceName": "1"}], "ValidateOnly": true});
            vec![
                denied(json!({"Resources": resources(json!({})), "ValidateOnly": true})),
                if on_controller { other(logger) } else { denied(logger) },
            ]
        }
        Api::AlterReplicaLogDirs => {
            vec![denied(json!({"Dirs": [{"Path": "/missing", "Topics": partitions_0("Name")}]}))]
        }
        Api::DescribeLogDirs => {
            vec![probe(
                if version < 3 { Expect::NoError } else { Expect::Error },
                json!({"Topics": null}),
            )]
        }
        Api::CreatePartitions => {
            let topics = each(&|name, _| json!({"Name": name, "Count": 3, "Assignments": null}));
            vec![denied(json!({"Topics": topics, "ValidateOnly": true, "TimeoutMs": 30_000}))]
        }
        Api::CreateDelegationToken => {
            // A renewer must be a user, so no token is created.
            let request = json!({
                "OwnerPrincipalType": "User", "OwnerPrincipalName": TOKEN_OWNER,
                "Renewers": [{"PrincipalType": "Group", "PrincipalName": "g"}],
            });
            vec![if version < 3 { filtered(request) } else { other(request) }]
        }
        Api::RenewDelegationToken | Api::ExpireDelegationToken => {
            vec![filtered(json!({"Hmac": "00"}))]
        }
        Api::DescribeDelegationToken => vec![filtered(json!({"Owners": null}))],
        Api::DeleteGroups => {
            vec![denied(json!({"GroupsNames": [CONSUMER_GROUP, SHARE_GROUP, MISSING_GROUP]}))]
        }
        Api::ElectLeaders => vec![denied(json!({"TopicPartitions": partitions_0("Topic")}))],
        Api::AlterPartitionReassignments => {
            vec![denied(
                json!({"Topics": each(&|name, _| json!({"Name": name, "Partitions": [{}]}))}),
            )]
        }
        Api::ListPartitionReassignments => {
            vec![denied(
                json!({"Topics": each(&|name, _| json!({"Name": name, "PartitionIndexes": [0]}))}),
            )]
        }
        Api::OffsetDelete => {
            let topics =
                each(&|name, _| json!({"Name": name, "Partitions": [{"PartitionIndex": 1}]}));
            [OFFSETS_GROUP, MISSING_GROUP]
                .map(|id| denied(json!({"GroupId": id, "Topics": topics})))
                .into()
        }
        Api::DescribeClientQuotas | Api::ListConfigResources => vec![denied(json!({}))],
        Api::AlterClientQuotas => {
            let entry = json!({
                "Entity": [{"EntityType": "user", "EntityName": "nobody"}],
                "Ops": [{"Key": "producer_byte_rate", "Value": 1000.0}],
            });
            vec![denied(json!({"Entries": [entry], "ValidateOnly": true}))]
        }
        Api::DescribeUserScramCredentials => vec![denied(json!({"Users": [{"Name": "nobody"}]}))],
        Api::AlterUserScramCredentials => {
            vec![denied(json!({"Deletions": [{"Name": "nobody", "Mechanism": 1}]}))]
        }
        Api::QuorumFetch
        | Api::Vote
        | Api::BeginQuorumEpoch
        | Api::EndQuorumEpoch
        | Api::FetchSnapshot
        | Api::UpdateRaftVoter
        | Api::AddRaftVoter
        | Api::RemoveRaftVoter
        | Api::BrokerRegistration => vec![denied(raft)],
        Api::DescribeQuorum => {
            vec![denied(
                json!({"Topics": [{"TopicName": "__cluster_metadata", "Partitions": [{}]}]}),
            )]
        }
        Api::AlterPartition
        | Api::BrokerHeartbeat
        | Api::UnregisterBroker
        | Api::AllocateProducerIds
        | Api::AssignReplicasToDirs => vec![denied(json!({"BrokerId": UNKNOWN_NODE}))],
        Api::ControllerRegistration | Api::UnregisterController => {
            vec![denied(json!({"ControllerId": UNKNOWN_NODE}))]
        }
        Api::UpdateFeatures => {
            vec![denied(json!({"FeatureUpdates": [{"Feature": "missing", "MaxVersionLevel": 1}]}))]
        }
        Api::Envelope => vec![denied(json!({"RequestPrincipal": "ff"}))],
        Api::DescribeCluster if on_controller => vec![other(json!({"EndpointType": 2}))],
        Api::DescribeCluster => vec![filtered(json!({"IncludeClusterAuthorizedOperations": true}))],
        Api::DescribeProducers => {
            vec![denied(
                json!({"Topics": each(&|name, _| json!({"Name": name, "PartitionIndexes": [0]}))}),
            )]
        }
        Api::DescribeTransactions => {
            vec![denied(json!({"TransactionalIds": [TRANSACTION, MISSING_TRANSACTION]}))]
        }
        Api::ConsumerGroupHeartbeat | Api::ShareGroupHeartbeat => {
            let mut request = member;
            request["MemberEpoch"] = 5.into();
            request["SubscribedTopicNames"] = json!([TOPICS[0], MISSING_TOPIC]);
            vec![denied(request)]
        }
        Api::ConsumerGroupDescribe | Api::ShareGroupDescribe | Api::StreamsGroupDescribe => {
            vec![denied(json!({"GroupIds": groups, "IncludeAuthorizedOperations": true}))]
        }
        Api::DescribeTopicPartitions => {
            let named = each(&|name, _| json!({"Name": name}));
            let cursor = json!({"TopicName": TOPICS[0], "PartitionIndex": 1});
            vec![
                denied(json!({"Topics": named})),
                filtered(json!({})),
                filtered(json!({"ResponsePartitionLimit": 2, "Cursor": cursor})),
            ]
        }
        Api::ShareFetch => vec![denied(share_fetch)],
        Api::ShareAcknowledge => {
            let request = json!({"GroupId": SHARE_GROUP, "MemberId": "reader", "ShareSessionEpoch": 1, "Topics": share_topics});
            vec![Probe { session: Some(share_fetch), ..denied(request) }]
        }
        Api::InitializeShareGroupState
        | Api::ReadShareGroupState
        | Api::WriteShareGroupState
        | Api::DeleteShareGroupState
        | Api::ReadShareGroupStateSummary => vec![denied(share_state)],
        Api::StreamsGroupHeartbeat => {
            let mut request = member;
            request["MemberEpoch"] = 5.into();
            request["Topology"] = topology(&[TOPICS[0]], &[MISSING_TOPIC]);
            vec![denied(request)]
        }
        Api::StreamsGroupTopologyDescriptionUpdate => vec![denied(member)],
        Api::DescribeShareGroupOffsets => {
            let describe =
                |topics| denied(json!({"Groups": [{"GroupId": SHARE_GROUP, "Topics": topics}]}));
            vec![describe(partitions_0("TopicName")), describe(Value::Null)]
        }
        Api::AlterShareGroupOffsets => {
            let partitions = json!([{"PartitionIndex": UNKNOWN_PARTITION}]);
            let topics = each(&|name, _| json!({"TopicName": name, "Partitions": partitions}));
            [SHARE_GROUP, IDLE_SHARE_GROUP]
                .map(|id| denied(json!({"GroupId": id, "Topics": topics})))
                .into()
        }
        Api::DeleteShareGroupOffsets => {
            let topics = each(&|name, _| json!({"TopicName": name}));
            [SHARE_GROUP, IDLE_SHARE_GROUP]
                .map(|id| denied(json!({"GroupId": id, "Topics": topics})))
                .into()
        }
    }
}
