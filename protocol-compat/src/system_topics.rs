//! The table of the topics in which brokers keep their own state.
//!
//! A row answers every question on which such a topic can differ from an ordinary one. Code reads a
//! column of [`rules`] instead of comparing a topic's name.

/// The client id with which Kafka lets a client write to an internal topic.
const ADMIN_CLIENT_ID: &str = "__admin_client";

/// The feature that keeps its state in a topic.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Owner {
    /// The group coordinator.
    GroupCoordinator,
    /// The transaction coordinator.
    TransactionCoordinator,
    /// The share coordinator.
    ShareCoordinator,
    /// Tiered storage, which is optional.
    TieredStorage,
    /// The built-in schema registry, which is optional.
    SchemaRegistry,
}

/// Who may make a change. ACLs apply in addition.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Allow {
    /// Every client.
    Anyone,
    /// A client with the id `__admin_client`. This prevents accidents: any client can choose that id.
    AdminClient,
    /// Every client of a broker on which the topic's owner is disabled.
    WhileDisabled,
    /// No client.
    Nobody,
}

impl Allow {
    /// Whether a client may make the change. `is_enabled` tells whether the topic's owner runs.
    #[must_use]
    pub fn permits(self, client_id: Option<&str>, is_enabled: impl FnOnce() -> bool) -> bool {
        match self {
            Self::Anyone => true,
            Self::AdminClient => client_id == Some(ADMIN_CLIENT_ID),
            Self::WhileDisabled => !is_enabled(),
            Self::Nobody => false,
        }
    }
}

/// The appends that a log directory refuses below its low-space mark.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LowSpace {
    /// Those of Produce requests and those of followers.
    RefusesAll,
    /// Those of Produce requests. Followers keep replicating.
    RefusesProduce,
    /// None.
    RefusesNothing,
}

/// When retention deletes segments.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Retention {
    /// As the topic's configs say, unless `kelda.retention.paused` is set.
    UnlessPaused,
    /// As the topic's configs say. Compaction is not paused either.
    Always,
    /// As [`Self::UnlessPaused`], and only while the topic's owner is disabled.
    WhileDisabled,
}

/// Whether the backup in the bucket has a topic's records.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Backup {
    /// The topic's configs decide.
    ByConfig,
    /// It has them.
    Always,
    /// A restore starts the topic anew.
    Never,
}

/// One row of the table.
#[derive(PartialEq, Eq, Debug)]
pub struct TopicRules {
    /// The topic's name. It is empty in [`ORDINARY`].
    pub name: &'static str,
    /// `None` in [`ORDINARY`].
    pub owner: Option<Owner>,
    /// Whether Metadata marks the topic as internal. Such a topic cannot join a client's
    /// transaction or a streams topology.
    pub is_internal: bool,
    /// Produce.
    pub produce: Allow,
    /// DeleteRecords.
    pub delete_records: Allow,
    /// DeleteTopics.
    pub delete_topic: Allow,
    /// CreatePartitions.
    pub add_partitions: Allow,
    /// Whom `allow.everyone.if.no.acl.found` lets create, write, alter and delete the topic. The
    /// others need an ACL on it, or CLUSTER_ACTION.
    pub change_without_acl: Allow,
    /// Whether CLUSTER_ACTION suffices for a broker's own Produce and Fetch requests.
    pub is_open_to_brokers: bool,
    /// The effect of the low-space mark.
    pub low_space: LowSpace,
    /// Whether a stopping leader forwards the records that it receives to the next leader.
    pub is_handed_over: bool,
    /// Whether an offline repair puts a loss record in the place of lost records.
    pub has_loss_record: bool,
    /// Whether the log is synced whatever `kelda.durability` says.
    pub is_always_synced: bool,
    /// When retention applies.
    pub retention: Retention,
    /// The highest `max.compaction.lag.ms` that takes effect while the topic's owner is enabled.
    pub max_compaction_lag_ms: i64,
    /// Whether `remote.storage.enable` has an effect.
    pub may_be_tiered: bool,
    /// Whether the backup has the records.
    pub backup: Backup,
    /// The broker setting that states the replication factor.
    pub factor_setting: Option<&'static str>,
    /// The broker setting that states the topic's `min.insync.replicas`.
    pub min_isr_setting: Option<&'static str>,
    /// The configs with which a broker creates the topic, apart from those that settings give.
    pub configs: &'static [(&'static str, &'static str)],
    /// Completes the sentence "Deleting the topic loses ...".
    pub deletion_loses: &'static str,
    /// How an operator disables an optional owner.
    pub to_disable: &'static str,
}

/// The rules of every topic that has no row.
pub const ORDINARY: TopicRules = TopicRules {
    name: "",
    owner: None,
    is_internal: false,
    produce: Allow::Anyone,
    delete_records: Allow::Anyone,
    delete_topic: Allow::Anyone,
    add_partitions: Allow::Anyone,
    change_without_acl: Allow::Anyone,
    is_open_to_brokers: false,
    low_space: LowSpace::RefusesAll,
    is_handed_over: true,
    has_loss_record: false,
    is_always_synced: false,
    retention: Retention::UnlessPaused,
    max_compaction_lag_ms: i64::MAX,
    may_be_tiered: true,
    backup: Backup::ByConfig,
    factor_setting: None,
    min_isr_setting: None,
    configs: &[],
    deletion_loses: "its records",
    to_disable: "",
};

/// What the coordinators' topics share. As in Kafka, an operator can delete one to start afresh.
const COORDINATOR: TopicRules = TopicRules {
    is_internal: true,
    produce: Allow::AdminClient,
    delete_records: Allow::AdminClient,
    add_partitions: Allow::Nobody,
    change_without_acl: Allow::Nobody,
    low_space: LowSpace::RefusesProduce,
    is_handed_over: false,
    // The logs must stay short, because a coordinator loads them whole.
    retention: Retention::Always,
    may_be_tiered: false,
    backup: Backup::Always,
    ..ORDINARY
};

/// Groups and their committed offsets.
pub const OFFSETS: TopicRules = TopicRules {
    name: "__consumer_offsets",
    owner: Some(Owner::GroupCoordinator),
    factor_setting: Some("offsets.topic.replication.factor"),
    configs: &[("cleanup.policy", "compact"), ("compression.type", "producer")],
    deletion_loses: "the committed offsets and the members of all groups",
    ..COORDINATOR
};

/// Transactional ids and their transactions.
pub const TRANSACTIONS: TopicRules = TopicRules {
    name: "__transaction_state",
    owner: Some(Owner::TransactionCoordinator),
    factor_setting: Some("transaction.state.log.replication.factor"),
    min_isr_setting: Some("transaction.state.log.min.isr"),
    has_loss_record: true,
    // A restore ends all transactions and fences their producers.
    backup: Backup::Never,
    configs: &[
        ("cleanup.policy", "compact"),
        ("compression.type", "uncompressed"),
        ("unclean.leader.election.enable", "false"),
    ],
    deletion_loses: "the state of all transactions, so that open ones hang",
    ..COORDINATOR
};

/// The state of share partitions.
pub const SHARE_STATE: TopicRules = TopicRules {
    name: "__share_group_state",
    owner: Some(Owner::ShareCoordinator),
    factor_setting: Some("share.coordinator.state.topic.replication.factor"),
    min_isr_setting: Some("share.coordinator.state.topic.min.isr"),
    // Compaction would break the log, because a record can be a change to an earlier one.
    configs: &[
        ("cleanup.policy", "delete"),
        ("retention.ms", "-1"),
        ("compression.type", "producer"),
    ],
    deletion_loses: "the progress of all share groups",
    ..COORDINATOR
};

/// The list of remote segments. Kafka's brokers write it with an ordinary producer.
pub const REMOTE_LOG_METADATA: TopicRules = TopicRules {
    name: "__remote_log_metadata",
    owner: Some(Owner::TieredStorage),
    factor_setting: Some("rlmm.config.remote.log.metadata.topic.replication.factor"),
    min_isr_setting: Some("rlmm.config.remote.log.metadata.topic.min.isr"),
    // The topic is never compacted, so an operator may have to trim it.
    delete_records: Allow::AdminClient,
    delete_topic: Allow::WhileDisabled,
    add_partitions: Allow::Nobody,
    change_without_acl: Allow::Nobody,
    is_open_to_brokers: true,
    // Uploads need their metadata to free the disk.
    low_space: LowSpace::RefusesNothing,
    // Replicas delete their synced segments because of these records.
    is_always_synced: true,
    may_be_tiered: false,
    backup: Backup::Never,
    configs: &[
        ("cleanup.policy", "delete"),
        ("retention.bytes", "-1"),
        ("remote.storage.enable", "false"),
        ("unclean.leader.election.enable", "false"),
    ],
    deletion_loses: "the list of all remote segments, so that they cannot be read",
    to_disable: "set remote.log.storage.system.enable=false",
    ..ORDINARY
};

/// The schema registry's state. Other registries write it with an ordinary producer.
pub const SCHEMAS: TopicRules = TopicRules {
    name: "_schemas",
    owner: Some(Owner::SchemaRegistry),
    factor_setting: OFFSETS.factor_setting,
    delete_records: Allow::WhileDisabled,
    delete_topic: Allow::WhileDisabled,
    // Registries read only partition 0, and Confluent's does not start with more.
    add_partitions: Allow::WhileDisabled,
    change_without_acl: Allow::WhileDisabled,
    is_open_to_brokers: true,
    low_space: LowSpace::RefusesProduce,
    has_loss_record: true,
    // The records of other topics are unreadable without these.
    is_always_synced: true,
    retention: Retention::WhileDisabled,
    // Only compaction erases a permanently deleted schema.
    max_compaction_lag_ms: 3_600_000,
    configs: &[
        ("cleanup.policy", "compact"),
        ("compression.type", "producer"),
        ("max.message.bytes", "8388608"),
        // The registry recognises the topics of Kelda 0.3.0 by their 100 MiB.
        ("segment.bytes", "67108864"),
        ("unclean.leader.election.enable", "false"),
    ],
    deletion_loses: "all schemas, so that the records that refer to them cannot be decoded",
    to_disable: "unset kelda.schema.registry.listener",
    ..ORDINARY
};

/// Every system topic.
pub const TABLE: &[&TopicRules] =
    &[&OFFSETS, &TRANSACTIONS, &SHARE_STATE, &REMOTE_LOG_METADATA, &SCHEMAS];

/// The row of a topic, or [`ORDINARY`].
#[must_use]
pub fn rules(topic: &str) -> &'static TopicRules {
    TABLE.iter().copied().find(|row| row.name == topic).unwrap_or(&ORDINARY)
}
