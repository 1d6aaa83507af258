//! Settings of consumer groups: the broker's, and what an administrator changed for one group.

use std::time::Duration;

use protocol_compat::ids::BrokerId;

use crate::group::assignor::Assignor;

/// Whether groups may change between the classic and the consumer protocol while they have members.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum MigrationPolicy {
    /// Neither way.
    Disabled,
    /// From classic to consumer.
    Upgrade,
    /// From consumer to classic.
    Downgrade,
    /// Both ways.
    #[default]
    Bidirectional,
}

impl MigrationPolicy {
    /// The policy of this name, in any case.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        match name.to_ascii_lowercase().as_str() {
            "disabled" => Some(Self::Disabled),
            "upgrade" => Some(Self::Upgrade),
            "downgrade" => Some(Self::Downgrade),
            "bidirectional" => Some(Self::Bidirectional),
            _ => None,
        }
    }

    /// Whether a heartbeat turns a classic group into a consumer group.
    #[must_use]
    pub fn upgrades(self) -> bool {
        matches!(self, Self::Upgrade | Self::Bidirectional)
    }

    /// Whether a group becomes classic when its last member of the consumer protocol has gone.
    #[must_use]
    pub(crate) fn downgrades(self) -> bool {
        matches!(self, Self::Downgrade | Self::Bidirectional)
    }
}

/// A duration in milliseconds with the bounds that groups are held to, inclusive.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Bounded {
    /// The broker's default.
    pub value: u64,
    /// The least that a group may have.
    pub min: u64,
    /// The most.
    pub max: u64,
}

/// Settings of consumer groups, by Kafka's names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConsumerConfig {
    /// Whether `group.coordinator.rebalance.protocols` names the protocol.
    pub is_enabled: bool,
    /// This broker, whose dynamic configs count.
    pub node: BrokerId,
    /// `group.consumer.session.timeout.ms`: how long a member may be silent.
    pub session_timeout: Bounded,
    /// `group.consumer.heartbeat.interval.ms`: how often members are to be heard of.
    pub heartbeat_interval: Bounded,
    /// `group.consumer.assignment.interval.ms`: how often at most a target assignment is made.
    pub assignment_interval: Bounded,
    /// `group.consumer.max.size`: members of a group above it are refused with 81.
    pub size_max: usize,
    /// `group.consumer.assignors`: the first is taken where members name none.
    pub assignors: Vec<Assignor>,
    /// `group.consumer.migration.policy`.
    pub migration: MigrationPolicy,
    /// `group.consumer.regex.refresh.interval.ms`: how old the topics of a regular expression may get.
    pub regex_refresh_interval: Duration,
}

impl Default for ConsumerConfig {
    fn default() -> Self {
        Self {
            is_enabled: true,
            node: BrokerId(1),
            session_timeout: Bounded { value: 45_000, min: 45_000, max: 60_000 },
            heartbeat_interval: Bounded { value: 5_000, min: 5_000, max: 15_000 },
            assignment_interval: Bounded { value: 1_000, min: 0, max: 15_000 },
            size_max: 2_147_483_647,
            assignors: Assignor::ALL.to_vec(),
            migration: MigrationPolicy::default(),
            regex_refresh_interval: Duration::from_secs(600),
        }
    }
}
