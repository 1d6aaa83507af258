//! [`Usage`]: the bytes of each topic on a file system that needs attention.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use crate::runtime::lock;
use crate::runtime::placement::CoreId;

pub(crate) type TopicSizes = BTreeMap<Arc<str>, u64>;

/// The sizes as each core last counted them.
#[derive(Debug, Default)]
pub(crate) struct Usage(Mutex<BTreeMap<CoreId, TopicSizes>>);

impl Usage {
    pub(crate) fn replace(&self, core: CoreId, sizes: TopicSizes) {
        lock(&self.0).insert(core, sizes);
    }

    /// The largest topics with their sizes, the largest first.
    pub(crate) fn largest(&self, count: usize) -> Vec<(Arc<str>, u64)> {
        let (mut sizes, all) = (TopicSizes::new(), lock(&self.0));
        for (topic, bytes) in all.values().flatten().filter(|(_, bytes)| **bytes > 0) {
            *sizes.entry(Arc::clone(topic)).or_default() += bytes;
        }
        let mut sizes = Vec::from_iter(sizes);
        sizes.sort_by_key(|(_, bytes)| std::cmp::Reverse(*bytes));
        sizes.truncate(count);
        sizes
    }
}
