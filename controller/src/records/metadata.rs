//! The records of the metadata log (`__cluster_metadata`), as Apache Kafka 4.4.0 defines them.
//! Every version is flexible.

use bytes::Bytes;
use protocol_compat::ids::Uuid;
use protocol_compat::wire::{Encoded, Reader, Writer, structures};

use super::RecordError;

macro_rules! record_types {
    ($($key:literal => $variant:ident($record:ident), versions 0..=$newest:literal;)*) => {
        /// Any record of the metadata log.
        #[derive(Clone, PartialEq, Debug)]
        #[allow(clippy::large_enum_variant, reason = "records live briefly, in a vector")]
        pub enum MetadataRecord {
            $(#[doc = concat!("Type ", $key, ".")] $variant($record),)*
        }

        impl MetadataRecord {
            /// The record's type.
            #[must_use]
            pub fn api_key(&self) -> i16 {
                match self {
                    $(Self::$variant(_) => $key,)*
                }
            }

            /// Newest version of a type; `None` when the type is unknown.
            #[must_use]
            pub(crate) fn newest_version(api_key: i16) -> Option<i16> {
                match api_key {
                    $($key => Some($newest),)*
                    _ => None,
                }
            }

            pub(super) fn read_body(key: i16, reader: &mut Reader<'_>) -> Result<Self, RecordError> {
                match key {
                    $($key => Ok(Self::$variant(reader.get("record")?)),)*
                    _ => Err(RecordError::UnknownType(key)),
                }
            }

            pub(super) fn write_body(&self, writer: &mut Writer<'_>) -> Encoded {
                match self {
                    $(Self::$variant(record) => writer.put(record),)*
                }
            }
        }
    };
}

record_types! {
    0 => RegisterBroker(RegisterBrokerRecord), versions 0..=4;
    1 => UnregisterBroker(UnregisterBrokerRecord), versions 0..=0;
    2 => Topic(TopicRecord), versions 0..=0;
    3 => Partition(PartitionRecord), versions 0..=2;
    4 => Config(ConfigRecord), versions 0..=0;
    5 => PartitionChange(PartitionChangeRecord), versions 0..=2;
    7 => FenceBroker(FenceBrokerRecord), versions 0..=0;
    8 => UnfenceBroker(UnfenceBrokerRecord), versions 0..=0;
    9 => RemoveTopic(RemoveTopicRecord), versions 0..=0;
    10 => DelegationToken(DelegationTokenRecord), versions 0..=0;
    11 => UserScramCredential(UserScramCredentialRecord), versions 0..=0;
    12 => FeatureLevel(FeatureLevelRecord), versions 0..=0;
    14 => ClientQuota(ClientQuotaRecord), versions 0..=0;
    15 => ProducerIds(ProducerIdsRecord), versions 0..=0;
    17 => BrokerRegistrationChange(BrokerRegistrationChangeRecord), versions 0..=3;
    18 => AccessControlEntry(AccessControlEntryRecord), versions 0..=0;
    19 => RemoveAccessControlEntry(RemoveAccessControlEntryRecord), versions 0..=0;
    20 => NoOp(NoOpRecord), versions 0..=0;
    21 => ZkMigrationState(ZkMigrationStateRecord), versions 0..=0;
    22 => RemoveUserScramCredential(RemoveUserScramCredentialRecord), versions 0..=0;
    23 => BeginTransaction(BeginTransactionRecord), versions 0..=0;
    24 => EndTransaction(EndTransactionRecord), versions 0..=0;
    25 => AbortTransaction(AbortTransactionRecord), versions 0..=0;
    26 => RemoveDelegationToken(RemoveDelegationTokenRecord), versions 0..=0;
    27 => RegisterController(RegisterControllerRecord), versions 0..=0;
    28 => ClearElr(ClearElrRecord), versions 0..=0;
    29 => UnregisterController(UnregisterControllerRecord), versions 0..=0;
}

structures! {
    /// Type 0.
    pub struct RegisterBrokerRecord {
        broker_id: i32,
        [(2..)] is_migrating_zk_broker: bool,
        incarnation_id: Uuid,
        broker_epoch: i64,
        end_points: Vec<register_broker_record::BrokerEndpoint>,
        features: Vec<register_broker_record::BrokerFeature>,
        rack: Option<String>,
        fenced: bool = true,
        [(1..)] in_controlled_shutdown: bool,
        [(3..)] @0 log_dirs: Vec<Uuid>,
        [(4..)] @1 cordoned_log_dirs: Option<Vec<Uuid>>,
    }
    /// Type 1.
    pub struct UnregisterBrokerRecord {
        broker_id: i32,
        broker_epoch: i64,
    }
    /// Type 2.
    pub struct TopicRecord {
        name: String,
        topic_id: Uuid,
    }
    /// Type 3.
    pub struct PartitionRecord {
        partition_id: i32 = -1,
        topic_id: Uuid,
        replicas: Vec<i32>,
        isr: Vec<i32>,
        removing_replicas: Vec<i32>,
        adding_replicas: Vec<i32>,
        leader: i32 = -1,
        leader_epoch: i32 = -1,
        partition_epoch: i32 = -1,
        [(1..)] directories: Vec<Uuid>,
        @0 leader_recovery_state: i8,
        [(2..)] @1 eligible_leader_replicas: Option<Vec<i32>>,
        [(2..)] @2 last_known_elr: Option<Vec<i32>>,
    }
    /// Type 4.
    pub struct ConfigRecord {
        resource_type: i8,
        resource_name: String,
        name: String,
        value: Option<String>,
    }
    /// Type 5.
    pub struct PartitionChangeRecord {
        partition_id: i32 = -1,
        topic_id: Uuid,
        @0 isr: Option<Vec<i32>>,
        @1 leader: i32 = -2,
        @2 replicas: Option<Vec<i32>>,
        @3 removing_replicas: Option<Vec<i32>>,
        @4 adding_replicas: Option<Vec<i32>>,
        @5 leader_recovery_state: i8 = -1,
        [(2..)] @6 eligible_leader_replicas: Option<Vec<i32>>,
        [(2..)] @7 last_known_elr: Option<Vec<i32>>,
        [(1..)] @8 directories: Option<Vec<Uuid>>,
    }
    /// Type 7.
    pub struct FenceBrokerRecord {
        id: i32,
        epoch: i64,
    }
    /// Type 8.
    pub struct UnfenceBrokerRecord {
        id: i32,
        epoch: i64,
    }
    /// Type 9.
    pub struct RemoveTopicRecord {
        topic_id: Uuid,
    }
    /// Type 10.
    pub struct DelegationTokenRecord {
        owner: String,
        requester: String,
        renewers: Vec<String>,
        issue_timestamp: i64,
        max_timestamp: i64,
        expiration_timestamp: i64,
        token_id: String,
    }
    /// Type 11.
    pub struct UserScramCredentialRecord {
        name: String,
        mechanism: i8,
        salt: Bytes,
        stored_key: Bytes,
        server_key: Bytes,
        iterations: i32,
    }
    /// Type 12.
    pub struct FeatureLevelRecord {
        name: String,
        feature_level: i16,
    }
    /// Type 14.
    pub struct ClientQuotaRecord {
        entity: Vec<client_quota_record::EntityData>,
        key: String,
        value: f64,
        remove: bool,
    }
    /// Type 15.
    pub struct ProducerIdsRecord {
        broker_id: i32,
        broker_epoch: i64 = -1,
        next_producer_id: i64,
    }
    /// Type 17.
    pub struct BrokerRegistrationChangeRecord {
        broker_id: i32,
        broker_epoch: i64,
        @0 fenced: i8,
        [(1..)] @1 in_controlled_shutdown: i8,
        [(2..)] @2 log_dirs: Vec<Uuid>,
        [(3..)] @3 cordoned_log_dirs: Option<Vec<Uuid>>,
    }
    /// Type 18.
    pub struct AccessControlEntryRecord {
        id: Uuid,
        resource_type: i8,
        resource_name: String,
        pattern_type: i8,
        principal: String,
        host: String,
        operation: i8,
        permission_type: i8,
    }
    /// Type 19.
    pub struct RemoveAccessControlEntryRecord {
        id: Uuid,
    }
    /// Type 20.
    pub struct NoOpRecord {}
    /// Type 21.
    pub struct ZkMigrationStateRecord {
        zk_migration_state: i8,
    }
    /// Type 22.
    pub struct RemoveUserScramCredentialRecord {
        name: String,
        mechanism: i8,
    }
    /// Type 23.
    pub struct BeginTransactionRecord {
        @0 name: Option<String>,
    }
    /// Type 24.
    pub struct EndTransactionRecord {}
    /// Type 25.
    pub struct AbortTransactionRecord {
        @0 reason: Option<String>,
    }
    /// Type 26.
    pub struct RemoveDelegationTokenRecord {
        token_id: String,
    }
    /// Type 27.
    pub struct RegisterControllerRecord {
        controller_id: i32,
        incarnation_id: Uuid,
        zk_migration_ready: bool,
        end_points: Vec<register_controller_record::ControllerEndpoint>,
        features: Vec<register_controller_record::ControllerFeature>,
    }
    /// Type 28.
    pub struct ClearElrRecord {
        topic_name: String,
    }
    /// Type 29.
    pub struct UnregisterControllerRecord {
        controller_id: i32,
    }
}

/// Parts of [`RegisterBrokerRecord`].
pub mod register_broker_record {
    super::structures! {
        /// An element of `EndPoints`.
        pub struct BrokerEndpoint {
            name: String,
            host: String,
            port: u16,
            security_protocol: i16,
        }
        /// An element of `Features`.
        pub struct BrokerFeature {
            name: String,
            min_supported_version: i16,
            max_supported_version: i16,
        }
    }
}

/// Parts of [`ClientQuotaRecord`].
pub mod client_quota_record {
    super::structures! {
        /// An element of `Entity`.
        pub struct EntityData {
            entity_type: String,
            entity_name: Option<String>,
        }
    }
}

/// Parts of [`RegisterControllerRecord`].
pub mod register_controller_record {
    super::structures! {
        /// An element of `EndPoints`.
        pub struct ControllerEndpoint {
            name: String,
            host: String,
            port: u16,
            security_protocol: i16,
        }
        /// An element of `Features`.
        pub struct ControllerFeature {
            name: String,
            min_supported_version: i16,
            max_supported_version: i16,
        }
    }
}
