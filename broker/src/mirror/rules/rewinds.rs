//! The offsets to which a resync moves the groups back before it replaces records.

use std::collections::BTreeMap;

use controller::mirror::Rewind;

use super::marks::Named;

/// The rewinds that the leaders of a link's partitions have noted for a resync.
#[derive(Debug, Default)]
pub(crate) struct Rewinds(pub(crate) BTreeMap<Named, Rewind>);

impl Rewinds {
    /// The id of the newest rewind that some coordinator may not have applied yet.
    pub(crate) fn pending_id(&self) -> Option<i64> {
        self.0.values().filter_map(|it| it.pending_id).max()
    }

    pub(crate) fn limit(&self, partition: &Named) -> Option<i64> {
        Some(self.0.get(partition)?.offset)
    }

    /// The offset that must replace a group's, if the resync replaces records below that.
    pub(crate) fn lowered(&self, partition: &Named, offset: i64) -> Option<i64> {
        self.limit(partition).filter(|limit| *limit < offset)
    }
}

/// The newest id up to which the groups in all of the offsets topic's `count` partitions are rewound.
/// Each broker reports an id, and the partitions in which it has applied the rewinds up to that.
pub(crate) fn completed<'a>(
    reports: impl Iterator<Item = &'a (i64, Vec<i32>)>,
    count: usize,
) -> Option<i64> {
    let mut newest = BTreeMap::new();
    for (id, shard) in reports.flat_map(|(id, shards)| shards.iter().map(move |it| (*id, it))) {
        newest.entry(shard).and_modify(|it: &mut i64| *it = id.max(*it)).or_insert(id);
    }
    (newest.len() >= count).then(|| newest.into_values().min().unwrap_or(i64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rewind_needs_every_partition_of_the_offsets_topic() {
        let reports = [(9, vec![0]), (5, vec![0, 1]), (7, vec![1])];
        assert_eq!(completed(reports.iter(), 2), Some(7));
        assert_eq!(completed(reports.iter(), 3), None);
        assert_eq!(completed([].iter(), 0), Some(i64::MAX));
    }
}
