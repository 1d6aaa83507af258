//! Finds out why the output of `kelda consume` lacks records that the user asked for.

use std::collections::BTreeMap;
use std::ops::Range;

use kelda_client::admin::{Cluster, Resource};
use kelda_client::clock::wall_clock;
use kelda_client::connect::Connect;
use kelda_client::consumer::Reader;

/// The omissions that are reported after the last record, where the user sees them.
pub(super) struct Omissions {
    connect: Connect,
    /// For each topic, the result of [`retained_since`].
    retained: BTreeMap<String, Option<i64>>,
    /// For each partition, the offsets from an open transaction to the requested end.
    unstable: BTreeMap<(String, i32), Range<i64>>,
}

/// The time from which the topic's retention has deleted no record, if its configs tell.
fn retained_since(connect: &Connect, topic: &str) -> Option<i64> {
    let configs = Cluster::connect(connect).ok()?.configs(Resource::Topic(topic)).ok()?;
    let get = |name| configs.get(name)?.value.as_deref();
    if !get("cleanup.policy")?.contains("delete") {
        return Some(i64::MIN);
    }
    let [ms, bytes] = ["retention.ms", "retention.bytes"].map(|it| get(it)?.parse::<i64>().ok());
    // Without a retention, it is a trim that has deleted records, of any time.
    let ms = ms.filter(|it| *it >= 0)?;
    (bytes? < 0).then(|| wall_clock().0.saturating_sub(ms))
}

impl Omissions {
    pub(super) fn new(connect: &Connect) -> Self {
        Self { connect: connect.clone(), retained: BTreeMap::new(), unstable: BTreeMap::new() }
    }

    /// Whether the records below a log start offset have expired, and so are older than `time`.
    pub(super) fn expired_before(&mut self, topic: &str, time: i64) -> bool {
        let known = self.retained.entry(topic.to_owned());
        known.or_insert_with(|| retained_since(&self.connect, topic)).is_some_and(|it| it <= time)
    }

    pub(super) fn set_unstable(&mut self, topic: &str, partition: i32, offsets: Range<i64>) {
        self.unstable.insert((topic.to_owned(), partition), offsets);
    }

    /// The warnings for a command that has read its partitions to their ends.
    pub(super) fn at_end(&self, readers: &[Reader], group: Option<&str>) -> Vec<String> {
        let unstable = self.unstable.iter().filter(|(_, offsets)| !offsets.is_empty());
        let mut warnings = Vec::from_iter(unstable.map(|((topic, partition), offsets)| {
            format!(
                "an open transaction kept offsets {} to {} of {topic}-{partition} out of the \
                 output; repeat the command when it has ended (see `kelda txn list`), or pass \
                 --uncommitted",
                offsets.start,
                offsets.end - 1
            )
        }));
        let Some(group) = group else { return warnings };
        for reader in readers {
            let (assigned, all) = (reader.positions.len(), reader.partition_count());
            if i32::try_from(assigned).is_ok_and(|assigned| assigned < all) {
                warnings.push(format!(
                    "the output covers {assigned} of the {all} partitions of {}: group {group} has \
                     assigned the rest to its other members",
                    reader.topic(),
                ));
            }
        }
        warnings
    }
}
