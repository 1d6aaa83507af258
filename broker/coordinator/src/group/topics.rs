//! The topics of the cluster as groups see them: how many partitions each has, and a hash that tells whether any has changed.

use std::collections::BTreeMap;
use std::sync::Arc;

use controller::{MetadataDelta, MetadataImage};
use protocol_compat::ids::TopicId;
use xxhash_rust::xxh3::Xxh3;

/// The cluster's metadata, with the hashes of topics that groups have asked for.
#[derive(Debug, Default)]
pub struct Topics {
    image: Arc<MetadataImage>,
    hashes: BTreeMap<Arc<str>, u64>,
}

impl Topics {
    /// Takes newer metadata.
    pub fn update(&mut self, image: &Arc<MetadataImage>, delta: Option<&MetadataDelta>) {
        match delta {
            Some(delta) => drop(self.advance(image, delta)),
            None => *self = Self { image: Arc::clone(image), hashes: BTreeMap::new() },
        }
    }

    /// Takes the next image, and returns the topics whose hashes may differ in it. A change of a
    /// leader or an ISR affects no hash, so a failover makes no group look at its topics.
    pub(super) fn advance(
        &mut self,
        image: &Arc<MetadataImage>,
        delta: &MetadataDelta,
    ) -> Vec<Arc<str>> {
        let old = std::mem::replace(&mut self.image, Arc::clone(image));
        let mut names = Vec::from_iter(delta.deleted_topics.values().map(|it| it.name()).cloned());
        let created = delta.created_topics.iter().filter_map(|id| image.topics().by_id(*id));
        names.extend(created.map(|topic| Arc::clone(topic.name())));
        for (id, indexes) in &delta.changed_partitions {
            let Some((old, new)) = old.topics().by_id(*id).zip(image.topics().by_id(*id)) else {
                continue;
            };
            let has_moved = |index: &_| {
                let [old, new] = [old, new].map(|it| it.partition(*index).map(|it| &it.replicas));
                old != new
            };
            if old.partition_count() != new.partition_count()
                || self.hashes.contains_key(new.name()) && indexes.iter().any(has_moved)
            {
                names.push(Arc::clone(new.name()));
            }
        }
        let has_other_rack = |id: &_| {
            let [old, new] = [&old, image].map(|it| it.broker(*id)?.rack.as_deref());
            old != new
        };
        if delta.changed_brokers.iter().any(has_other_rack) {
            names.extend(self.hashes.keys().cloned());
        }
        for name in &names {
            self.hashes.remove(name);
        }
        names
    }

    /// All metadata.
    #[must_use]
    pub fn image(&self) -> &Arc<MetadataImage> {
        &self.image
    }

    /// The id of a topic.
    #[must_use]
    pub fn id(&self, name: &str) -> Option<TopicId> {
        self.image.topics().by_name(name).map(|topic| topic.id())
    }

    /// The name of a topic.
    #[must_use]
    pub fn name(&self, id: TopicId) -> Option<&Arc<str>> {
        self.image.topics().by_id(id).map(|topic| topic.name())
    }

    /// How many partitions a topic has.
    #[must_use]
    pub fn partition_count(&self, id: TopicId) -> i32 {
        let count = self.image.topics().by_id(id).map_or(0, |topic| topic.partition_count());
        i32::try_from(count).unwrap_or(i32::MAX)
    }

    /// The hash of what the topics of these names are, in the order of names; 0 when none of them exists.
    ///
    /// The same as Kafka's: a log that Kafka wrote is taken over without a rebalance.
    pub fn hash<'a>(&mut self, names: impl Iterator<Item = &'a Arc<str>>) -> i64 {
        let mut hasher = Xxh3::new();
        let mut any = false;
        for name in names {
            let hash = match self.hashes.get(name) {
                Some(hash) => *hash,
                None => {
                    let Some(hash) = topic_hash(&self.image, name) else { continue };
                    self.hashes.insert(Arc::clone(name), hash);
                    hash
                }
            };
            hasher.update(&hash.to_le_bytes());
            any = true;
        }
        if any { hasher.digest().cast_signed() } else { 0 }
    }
}

/// The names of topics that are new, gone, or have other partitions.
#[must_use]
pub fn changed(image: &MetadataImage, delta: &MetadataDelta) -> Vec<Arc<str>> {
    let there = delta.created_topics.iter().chain(delta.changed_partitions.keys());
    there
        .filter_map(|id| image.topics().by_id(*id))
        .map(|topic| topic.name())
        .chain(delta.deleted_topics.values().map(|topic| topic.name()))
        .cloned()
        .collect()
}

fn topic_hash(image: &MetadataImage, name: &str) -> Option<u64> {
    let topic = image.topics().by_name(name)?;
    let mut hasher = Xxh3::new();
    // The version of this hash.
    hasher.update(&[0]);
    let (high, low) = topic.id().0.as_u64_pair();
    hasher.update(&high.to_le_bytes());
    hasher.update(&low.to_le_bytes());
    put_text(&mut hasher, topic.name());
    put_number(&mut hasher, topic.partition_count());
    for (index, partition) in topic.partitions() {
        hasher.update(&index.0.to_le_bytes());
        let racks = partition.replicas.iter().filter_map(|id| image.broker(*id)?.rack.as_deref());
        let mut racks: Vec<&str> = racks.collect();
        racks.sort_unstable();
        for rack in racks {
            put_number(&mut hasher, rack.encode_utf16().count());
            put_text(&mut hasher, rack);
        }
    }
    Some(hasher.digest())
}

fn put_number(hasher: &mut Xxh3, number: usize) {
    hasher.update(&i32::try_from(number).unwrap_or(i32::MAX).to_le_bytes());
}

/// Texts are hashed as Java has them, in 16-bit units, with their length behind.
fn put_text(hasher: &mut Xxh3, text: &str) {
    for unit in text.encode_utf16() {
        hasher.update(&unit.to_le_bytes());
    }
    put_number(hasher, text.encode_utf16().count());
}

#[cfg(test)]
mod tests {
    use controller::image::replay::Replay;
    use controller::records::MetadataRecord;
    use controller::records::metadata::{PartitionRecord, RegisterBrokerRecord, TopicRecord};
    use protocol_compat::ids::{Offset, Uuid};

    use super::*;

    #[test]
    fn replicas_and_racks_change_a_topic_and_its_isr_does_not() {
        let topic_id = Uuid::from_u128(1_000);
        let partition = |partition_id, replicas: &[i32], isr: &[i32]| {
            MetadataRecord::Partition(PartitionRecord {
                partition_id,
                topic_id,
                leader: isr[0],
                isr: isr.to_vec(),
                replicas: replicas.to_vec(),
                ..PartitionRecord::default()
            })
        };
        let rack = RegisterBrokerRecord { rack: Some("a".into()), ..Default::default() };
        let (mut replay, mut topics) = (Replay::default(), Topics::default());
        let name: Arc<str> = "t".into();
        for (record, is_changed) in [
            (MetadataRecord::Topic(TopicRecord { name: "t".into(), topic_id }), true),
            (partition(0, &[0, 1], &[0, 1]), true),
            (partition(0, &[0, 1], &[1]), false),
            (MetadataRecord::RegisterBroker(rack), true),
            (partition(0, &[2, 1], &[1]), true),
            (partition(1, &[1], &[1]), true),
        ] {
            let before = topics.hash([&name].into_iter());
            replay.apply(Offset(0), &record).expect("a record that fits");
            let (image, delta) = replay.finish().expect("whole");
            let changed = topics.advance(&Arc::new(image), &delta);
            assert_eq!(changed.contains(&name), is_changed, "{record:?}");
            assert_eq!(topics.hash([&name].into_iter()) != before, is_changed, "{record:?}");
        }
    }

    /// What Kafka 4.4's own library (hash4j 0.22) makes of the same topics.
    #[test]
    fn hashes_are_those_of_kafka() {
        let mut replay = Replay::default();
        let mut apply = |record| replay.apply(Offset(0), &record).expect("a record that fits");
        for broker_id in 0..2 {
            apply(MetadataRecord::RegisterBroker(RegisterBrokerRecord {
                broker_id,
                rack: Some(format!("rack{broker_id}")),
                ..RegisterBrokerRecord::default()
            }));
        }
        // No broker 9 is registered: no rack.
        let foo = (0x1122_3344_5566_7788_99aa_bbcc_ddee_ff00, "foo", vec![vec![1, 0], vec![1]]);
        let bar = (0x3_0000_0000_0000_0004, "bar-topic.with_a-long-name", vec![vec![9]; 40]);
        for (id, name, partitions) in [foo, bar] {
            let topic_id = Uuid::from_u128(id);
            apply(MetadataRecord::Topic(TopicRecord { name: name.into(), topic_id }));
            for (partition_id, replicas) in (0..).zip(partitions) {
                apply(MetadataRecord::Partition(PartitionRecord {
                    partition_id,
                    topic_id,
                    leader: replicas[0],
                    isr: replicas.clone(),
                    replicas,
                    ..PartitionRecord::default()
                }));
            }
        }
        let (image, _) = replay.finish().expect("whole");
        assert_eq!(
            topic_hash(&image, "foo").map(u64::cast_signed),
            Some(3_062_131_705_471_684_544)
        );
        let bar = topic_hash(&image, "bar-topic.with_a-long-name").map(u64::cast_signed);
        assert_eq!(bar, Some(-546_371_891_134_774_582));
        let mut topics = Topics::default();
        topics.update(&Arc::new(image), None);
        let names: Vec<Arc<str>> =
            ["bar-topic.with_a-long-name", "foo", "missing"].map(Arc::from).to_vec();
        assert_eq!(topics.hash(names.iter()), -5_891_352_794_718_415_927);
        assert_eq!(topics.hash(names[2..].iter()), 0);
    }
}
