//! Settings of streams groups: the broker's, and what an administrator changed for one group.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use controller::MetadataImage;
use protocol_compat::ids::BrokerId;

use crate::group::consumer::config::Bounded;
use crate::group::modern::config::{of_group, text_of_group};

/// The feature without which groups are not served.
const FEATURE: &str = "streams.version";

/// Settings of streams groups, by Kafka's names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StreamsConfig {
    /// Whether `group.coordinator.rebalance.protocols` names the protocol.
    pub is_enabled: bool,
    /// This broker, whose dynamic configs count.
    pub node: BrokerId,
    /// `group.streams.session.timeout.ms`: how long a member may be silent.
    pub session_timeout: Bounded,
    /// `group.streams.heartbeat.interval.ms`: how often members are to be heard of.
    pub heartbeat_interval: Bounded,
    /// `group.streams.assignment.interval.ms`: how often at most a target assignment is made.
    pub assignment_interval: Bounded,
    /// `group.streams.initial.rebalance.delay.ms`: how long the first members of an empty group wait for others.
    pub initial_rebalance_delay: Bounded,
    /// `group.streams.num.standby.replicas`: copies of each state in other processes.
    pub standby_replicas: Bounded,
    /// `group.streams.max.size`: members of a group above it are refused with 81.
    pub size_max: usize,
    /// `group.streams.rack.aware.assignment.tags`: tags that members should have.
    pub rack_aware_tags: Arc<str>,
    /// `group.streams.task.offset.interval.ms`: how often members tell how far their states are.
    pub task_offset_interval: Bounded,
    /// `group.streams.acceptable.recovery.lag`: what members are told of it.
    pub acceptable_recovery_lag: i64,
}

impl Default for StreamsConfig {
    fn default() -> Self {
        let any = |value| Bounded { value, min: 0, max: u64::MAX };
        Self {
            is_enabled: true,
            node: BrokerId(1),
            session_timeout: Bounded { value: 45_000, min: 45_000, max: 60_000 },
            heartbeat_interval: Bounded { value: 5_000, min: 5_000, max: 15_000 },
            assignment_interval: Bounded { value: 1_000, min: 0, max: 15_000 },
            initial_rebalance_delay: any(3_000),
            standby_replicas: Bounded { value: 0, min: 0, max: 2 },
            size_max: 2_147_483_647,
            rack_aware_tags: "".into(),
            task_offset_interval: Bounded { value: 60_000, min: 15_000, max: u64::MAX },
            acceptable_recovery_lag: 10_000,
        }
    }
}

impl StreamsConfig {
    /// Whether streams groups are served: by the broker's settings, and by the cluster's features.
    #[must_use]
    pub fn is_served(&self, image: &MetadataImage) -> bool {
        self.is_enabled && image.features().level(FEATURE) > 0
    }

    /// `streams.initial.rebalance.delay.ms` of a group.
    #[must_use]
    pub fn initial_rebalance_delay(&self, image: &MetadataImage, group: &str) -> Duration {
        let value = of_group(image, group, "streams.initial.rebalance.delay.ms");
        Duration::from_millis(self.initial_rebalance_delay.of(value))
    }

    /// `streams.task.offset.interval.ms` of a group, in milliseconds.
    #[must_use]
    pub fn task_offset_interval_ms(&self, image: &MetadataImage, group: &str) -> i32 {
        let value = of_group(image, group, "streams.task.offset.interval.ms");
        i32::try_from(self.task_offset_interval.of(value)).unwrap_or(i32::MAX)
    }

    /// `streams.acceptable.recovery.lag` of a group.
    #[must_use]
    pub fn acceptable_recovery_lag(&self, image: &MetadataImage, group: &str) -> i64 {
        let value = of_group(image, group, "streams.acceptable.recovery.lag");
        value.map_or(self.acceptable_recovery_lag, |lag| i64::try_from(lag).unwrap_or(i64::MAX))
    }

    /// What the assignor goes by, as the group's record has it: a change leads to another assignment.
    #[must_use]
    pub(crate) fn assignment_configs(
        &self,
        image: &MetadataImage,
        group: &str,
    ) -> BTreeMap<Arc<str>, Arc<str>> {
        let replicas =
            self.standby_replicas.of(of_group(image, group, "streams.num.standby.replicas"));
        let mut configs = BTreeMap::from([(STANDBY_REPLICAS.into(), replicas.to_string().into())]);
        let tags = text_of_group(image, group, "streams.rack.aware.assignment.tags");
        let tags = tags.unwrap_or(&self.rack_aware_tags);
        let tags: Vec<_> = tags.split(',').map(str::trim).filter(|tag| !tag.is_empty()).collect();
        if !tags.is_empty() {
            configs.insert(RACK_AWARE_TAGS.into(), tags.join(",").into());
        }
        configs
    }
}

/// Names of [`StreamsConfig::assignment_configs`].
pub(super) const STANDBY_REPLICAS: &str = "num.standby.replicas";
/// As [`STANDBY_REPLICAS`].
pub(super) const RACK_AWARE_TAGS: &str = "rack.aware.assignment.tags";
