//! Resolves a group's settings from its dynamic configs and the broker's defaults.

use std::sync::Arc;
use std::time::Duration;

use controller::MetadataImage;
use controller::image::configs::{ConfigResource, ConfigResourceKind};
use protocol_compat::ids::BrokerId;

use crate::group::consumer::config::{Bounded, ConsumerConfig};
use crate::group::share::config::ShareConfig;
use crate::group::streams::config::StreamsConfig;
use crate::group::{GroupConfig, GroupKind};

/// Defines the settings that each group type has under its own prefix.
macro_rules! timing {
    ($config:ty, $prefix:literal) => {
        impl $config {
            /// The session timeout of a group.
            #[must_use]
            pub fn session_timeout(&self, image: &MetadataImage, group: &str) -> Duration {
                let value = of_group(image, group, concat!($prefix, ".session.timeout.ms"));
                Duration::from_millis(self.session_timeout.of(value))
            }

            /// The heartbeat interval of a group.
            #[must_use]
            pub fn heartbeat_interval_ms(&self, image: &MetadataImage, group: &str) -> i32 {
                let value = of_group(image, group, concat!($prefix, ".heartbeat.interval.ms"));
                i32::try_from(self.heartbeat_interval.of(value)).unwrap_or(i32::MAX)
            }

            /// The minimum time between two target assignments of a group.
            #[must_use]
            pub(crate) fn assignment_interval_ms(&self, image: &MetadataImage, group: &str) -> i64 {
                let default = concat!("group.", $prefix, ".assignment.interval.ms");
                let value = of_group(image, group, concat!($prefix, ".assignment.interval.ms"))
                    .or_else(|| number_of_broker(image, self.node, default));
                i64::try_from(self.assignment_interval.of(value)).unwrap_or(i64::MAX)
            }
        }
    };
}

timing!(ConsumerConfig, "consumer");
timing!(ShareConfig, "share");
timing!(StreamsConfig, "streams");

impl GroupConfig {
    /// The session timeout of the members that do not choose their own.
    pub(crate) fn session_timeout(
        &self,
        kind: GroupKind,
        image: &MetadataImage,
        id: &str,
    ) -> Duration {
        match kind {
            GroupKind::Classic | GroupKind::Consumer => self.consumer.session_timeout(image, id),
            GroupKind::Share => self.share.session_timeout(image, id),
            GroupKind::Streams => self.streams.session_timeout(image, id),
        }
    }
}

impl Bounded {
    /// A value that was set; the bounds may have changed since.
    pub(crate) fn of(self, value: Option<u64>) -> u64 {
        value.map_or(self.value, |value| value.max(self.min).min(self.max))
    }
}

/// What an administrator changed for one group.
pub(crate) fn text_of_group<'a>(
    image: &'a MetadataImage,
    group: &str,
    name: &str,
) -> Option<&'a Arc<str>> {
    let resource = ConfigResource { kind: ConfigResourceKind::Group, name: group.into() };
    image.configs().get(&resource, name)
}

/// As [`text_of_group`].
pub(crate) fn of_group(image: &MetadataImage, group: &str, name: &str) -> Option<u64> {
    text_of_group(image, group, name)?.trim().parse().ok()
}

/// What an administrator changed for a broker while it runs, or for all.
fn number_of_broker(image: &MetadataImage, node: BrokerId, name: &str) -> Option<u64> {
    let configs = image.configs();
    let own = configs.get(&ConfigResource::broker(node), name);
    let all = || configs.get(&ConfigResource::broker_default(), name);
    own.or_else(all)?.trim().parse().ok()
}
