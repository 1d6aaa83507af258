//! Rules for clusters that contain Apache Kafka nodes.
//!
//! Kelda's default timeouts are shorter than Kafka's. A Kafka voter fetches only twice a second,
//! and a Kafka controller needs seconds to fail over, so Kafka's timeouts apply beside them.

use protocol_compat::ids::BrokerId;

use crate::config_defs::is_unknown_to_kafka;
use crate::decide::activation::keeps_controllers;
use crate::image::cluster::SupportedLevels;
use crate::image::configs::ConfigResourceKind;
pub(crate) use crate::image::features::KELDA_FEATURE;
use crate::image::features::METADATA_VERSION;
use crate::{MetadataImage, Timeouts};

/// Kafka's default `broker.session.timeout.ms`.
pub(crate) const KAFKA_SESSION_MS: u64 = 9_000;
/// The newest `metadata.version` of Kafka 3.9, the oldest release that can share a cluster.
pub const OLDEST_PEER_LEVEL: i16 = 21;

/// Whether a controller is registered as an Apache Kafka node.
fn is_kafka(image: &MetadataImage, controller: BrokerId) -> bool {
    // Kelda 0.1.0 identified only its brokers.
    let registered = [
        image.cluster().controller(controller).map(|it| it.features.contains_key(KELDA_FEATURE)),
        image.broker(controller).map(|it| it.features.contains_key(KELDA_FEATURE)),
    ];
    match registered {
        // Controllers do not register below metadata.version 3.7-IV0.
        [None, None] => image.features().metadata_version() > 0 && !keeps_controllers(image),
        _ => !registered.contains(&Some(true)),
    }
}

/// Whether a controller's registration is missing, or is left over from another implementation.
#[must_use]
pub fn needs_registration(image: &MetadataImage, own: BrokerId) -> bool {
    let stored = image.cluster().controller(own);
    keeps_controllers(image) && stored.is_none_or(|it| !it.features.contains_key(KELDA_FEATURE))
}

/// The quorum's timeouts: at least Kafka's defaults while one of the other voters runs Kafka.
pub(crate) fn timeouts(
    configured: Timeouts,
    image: &MetadataImage,
    mut others: impl Iterator<Item = BrokerId>,
) -> Timeouts {
    if !others.any(|voter| is_kafka(image, voter)) {
        return configured;
    }
    let kafka = Timeouts::default();
    Timeouts {
        election_ms: configured.election_ms.max(kafka.election_ms),
        fetch_ms: configured.fetch_ms.max(kafka.fetch_ms),
        ..configured
    }
}

/// How long a broker can count on a session that `controller` has renewed.
#[must_use]
pub fn session_timeout_ms(configured_ms: u64, image: &MetadataImage, controller: BrokerId) -> u64 {
    if is_kafka(image, controller) { configured_ms.max(KAFKA_SESSION_MS) } else { configured_ms }
}

/// Checks that this node can serve the cluster, whose active controller is `controller`.
///
/// # Errors
/// The reason why the node must not join.
pub fn check_joinable(
    image: &MetadataImage,
    own: BrokerId,
    controller: Option<BrokerId>,
) -> Result<(), String> {
    // Under a Kelda controller, the registrations of such brokers are left over from earlier runs.
    let under_kafka = controller.is_some_and(|id| id != own && is_kafka(image, id));
    for broker in image.brokers().filter(|it| under_kafka && it.id != own && !it.fenced) {
        let id = broker.id;
        if broker.is_migrating_zk_broker {
            return Err(format!(
                "broker {id} still uses ZooKeeper: finish the move to KRaft first"
            ));
        }
        let is_old = |levels: &SupportedLevels| levels.max < OLDEST_PEER_LEVEL;
        if broker.features.get(METADATA_VERSION).is_some_and(is_old) {
            return Err(format!("broker {id} runs a Kafka release before 3.9: upgrade it first"));
        }
    }
    Ok(())
}

/// The topic configs that another node of the cluster may drop because it runs Apache Kafka, each as
/// `TOPIC:NAME=VALUE`.
#[must_use]
pub fn configs_that_kafka_drops(image: &MetadataImage, own: BrokerId) -> Vec<String> {
    let brokers = image.brokers().map(|it| it.id);
    let mut nodes = brokers.chain(image.cluster().controllers().map(|it| it.id));
    if !nodes.any(|id| id != own && is_kafka(image, id)) {
        return Vec::new();
    }
    let topics = image.configs().iter().filter(|(it, _)| it.kind == ConfigResourceKind::Topic);
    let dropped = topics.flat_map(|(topic, configs)| {
        let unknown = configs.iter().filter(|(name, _)| is_unknown_to_kafka(name));
        unknown.map(move |(name, value)| format!("{}:{name}={value}", topic.name))
    });
    dropped.collect()
}

/// Checks that a node without tiered storage has no replica of a tiered topic.
///
/// # Errors
/// The reason why the node must not join.
pub fn check_untiered(image: &MetadataImage, own: BrokerId) -> Result<(), String> {
    let tiered = image.topics().iter().find(|topic| {
        let configs = image.configs().of_topic(topic.name());
        let remote = configs.and_then(|configs| configs.get("remote.storage.enable"));
        remote.is_some_and(|value| value.trim().eq_ignore_ascii_case("true"))
            && topic.partitions().any(|(_, partition)| partition.replicas.contains(&own))
    });
    tiered.map_or(Ok(()), |topic| {
        Err(format!(
            "topic {} uses tiered storage, which is disabled on this broker: give it the tiered \
             storage settings of the other brokers",
            topic.name()
        ))
    })
}

#[cfg(test)]
mod tests {
    use protocol_compat::ids::{Offset, Uuid};

    use super::*;
    use crate::image::replay::Replay;
    use crate::records::MetadataRecord;
    use crate::records::metadata::register_broker_record::BrokerFeature;
    use crate::records::metadata::{
        ConfigRecord, FeatureLevelRecord, PartitionRecord, RegisterBrokerRecord, TopicRecord,
    };

    const OWN: BrokerId = BrokerId(1);
    const KAFKA: BrokerId = BrokerId(2);
    const KELDA: BrokerId = BrokerId(3);

    /// A cluster with a Kafka node whose newest `metadata.version` is `level`, and a Kelda node.
    fn cluster(level: i16, more: Vec<MetadataRecord>) -> MetadataImage {
        let broker = |id: BrokerId, name: &str, max_supported_version| {
            let (name, min_supported_version) = (name.to_owned(), 0);
            MetadataRecord::RegisterBroker(RegisterBrokerRecord {
                broker_id: id.0,
                features: vec![BrokerFeature {
                    name,
                    min_supported_version,
                    max_supported_version,
                }],
                fenced: false,
                ..Default::default()
            })
        };
        let finalized = FeatureLevelRecord { name: METADATA_VERSION.to_owned(), feature_level: 16 };
        let records = [
            MetadataRecord::FeatureLevel(finalized),
            broker(KAFKA, METADATA_VERSION, level),
            broker(KELDA, KELDA_FEATURE, 1),
        ];
        let mut replay = Replay::default();
        for (offset, record) in (0..).zip(records.iter().chain(&more)) {
            replay.apply(Offset(offset), record).expect("a valid record");
        }
        replay.finish().expect("no open transaction").0
    }

    #[test]
    fn timeouts_are_kafkas_only_beside_a_kafka_controller() {
        let image = cluster(21, Vec::new());
        let own = Timeouts { election_ms: 500, fetch_ms: 1_000, ..Timeouts::default() };
        let of = |voters: &[BrokerId]| {
            let adapted = timeouts(own, &image, voters.iter().copied());
            (adapted.election_ms, adapted.fetch_ms)
        };
        assert_eq!((of(&[KELDA]), of(&[KELDA, KAFKA])), ((500, 1_000), (1_000, 2_000)));
        assert_eq!([KELDA, KAFKA].map(|id| session_timeout_ms(1_000, &image, id)), [1_000, 9_000]);
    }

    #[test]
    fn a_live_broker_before_kafka_3_9_prevents_joining() {
        assert_eq!(check_joinable(&cluster(21, Vec::new()), OWN, Some(KAFKA)), Ok(()));
        let old = cluster(20, Vec::new());
        let error = check_joinable(&old, OWN, Some(KAFKA)).expect_err("Kafka 3.8");
        assert!(error.starts_with("broker 2 runs a Kafka release before 3.9"), "{error}");
        assert_eq!(check_joinable(&old, OWN, Some(KELDA)), Ok(()));
    }

    #[test]
    fn only_another_kafka_node_endangers_keldas_topic_configs() {
        let configs = [
            ("confluent.value.schema.validation", "true"),
            ("kelda.durability", "fsync"),
            ("retention.ms", "1"),
        ];
        let records = configs.map(|(name, value)| {
            MetadataRecord::Config(ConfigRecord {
                resource_type: 2,
                resource_name: "t".to_owned(),
                name: name.to_owned(),
                value: Some(value.to_owned()),
            })
        });
        let image = cluster(21, records.into());
        assert_eq!(
            configs_that_kafka_drops(&image, KELDA),
            ["t:confluent.value.schema.validation=true", "t:kelda.durability=fsync"]
        );
        assert_eq!(configs_that_kafka_drops(&image, KAFKA), [""; 0]);
    }

    #[test]
    fn a_replica_of_a_tiered_topic_requires_tiered_storage() {
        let topic_id = Uuid::from_u128(7);
        let tiered = vec![
            MetadataRecord::Topic(TopicRecord { name: "cold".to_owned(), topic_id }),
            MetadataRecord::Partition(PartitionRecord {
                partition_id: 0,
                topic_id,
                replicas: vec![OWN.0],
                isr: vec![OWN.0],
                ..Default::default()
            }),
            MetadataRecord::Config(ConfigRecord {
                resource_type: 2,
                resource_name: "cold".to_owned(),
                name: "remote.storage.enable".to_owned(),
                value: Some("true".to_owned()),
            }),
        ];
        let image = cluster(21, tiered);
        let error = check_untiered(&image, OWN).expect_err("tiered storage");
        assert!(error.starts_with("topic cold uses tiered storage"), "{error}");
        assert_eq!(check_untiered(&image, KELDA), Ok(()));
    }
}
