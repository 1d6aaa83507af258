//! Loads the state of a group of partitions into the CPU cache before the core visits them.

use std::rc::Rc;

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

/// Yields the partitions, and prefetches each group before its first.
pub(super) fn each(partitions: &[Rc<Partition>]) -> impl Iterator<Item = &Rc<Partition>> {
    partitions.chunks(GROUP_MAX).inspect(|it| group(it.iter().map(Rc::as_ref))).flatten()
}
