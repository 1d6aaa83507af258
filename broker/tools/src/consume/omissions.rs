//! Finds out why the output of `kelda consume` lacks records that the user asked for.

use std::collections::BTreeMap;
use std::ops::Range;

use kelda_client::consumer::Reader;

/// The omissions that are reported after the last record, where the user sees them.
#[derive(Default)]
pub(super) struct Omissions {
    /// For each partition, the offsets from an open transaction to the requested end.
    unstable: BTreeMap<(String, i32), Range<i64>>,
}

impl Omissions {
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
