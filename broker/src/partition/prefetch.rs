//! Loads the state of a group of partitions into the CPU cache before the core visits them.

use super::Partition;

/// A loop over partitions prefetches this many at a time.
pub(crate) const GROUP_MAX: usize = 64;
/// Fewer partitions have too few cache misses to overlap.
const GROUP_MIN: usize = 4;

/// The first pass loads the partitions, and the second what they point to.
pub(crate) fn group<'a>(partitions: impl Iterator<Item = &'a Partition> + Clone) {
    if partitions.clone().nth(GROUP_MIN - 1).is_none() {
        return;
    }
    partitions.clone().for_each(storage::prefetch::value);
    partitions.for_each(|partition| partition.replica.borrow().prefetch());
}
