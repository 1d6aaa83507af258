//! Tells whether Kelda 0.3.0 may have written `_schemas`, whose Protobuf texts count map entries.
//!
//! Its records equal those of Confluent's registry 7 byte for byte, and no later release's do. The
//! configs with which it created the topic differ, and a mirror and a backup both keep those.

use controller::image::configs::ConfigMap;
use protocol_compat::system_topics::SCHEMAS;

/// Other registries set only `cleanup.policy`.
const CONFIGS_OF_0_3: [(&str, &str); 4] = [
    ("compression.type", "producer"),
    ("max.message.bytes", "8388608"),
    (SEGMENT_BYTES, "104857600"),
    ("unclean.leader.election.enable", "false"),
];
const SEGMENT_BYTES: &str = "segment.bytes";

/// An operator may have changed one of the configs, and a mirror does not copy the last one. The
/// topics that this release creates have another segment size.
pub(super) fn may_be_of_0_3(configs: &ConfigMap) -> bool {
    let has = |(name, value): &&(&str, &str)| configs.get(*name).is_some_and(|it| **it == **value);
    let is_newer = SCHEMAS.configs.iter().filter(has).any(|it| it.0 == SEGMENT_BYTES);
    !is_newer && CONFIGS_OF_0_3.iter().filter(has).count() >= 3
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::{CONFIGS_OF_0_3, SCHEMAS, may_be_of_0_3};

    #[test]
    fn only_the_configs_of_that_release_count() {
        let [compression, size, segment, election] = CONFIGS_OF_0_3;
        for (configs, expected) in [
            (&CONFIGS_OF_0_3[..], true),
            (&[compression, size, segment], true),
            (&[compression, ("max.message.bytes", "9000000"), segment, election], true),
            (&[("cleanup.policy", "compact")], false),
            (&[compression, ("max.message.bytes", "1048588"), segment], false),
            (SCHEMAS.configs, false),
        ] {
            let map = configs.iter().map(|it| (Arc::<str>::from(it.0), Arc::<str>::from(it.1)));
            assert_eq!(may_be_of_0_3(&map.collect()), expected, "{configs:?}");
        }
    }
}
