//! What a core counts and reports about its tiered topics.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;

use crate::core::Core;

/// An event that is counted for each topic.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Count {
    CopyRequests,
    CopyErrors,
    CopyBytes,
    FetchRequests,
    FetchErrors,
    FetchBytes,
    DeleteRequests,
    DeleteErrors,
    RebuildRequests,
    RebuildErrors,
}

const COUNTS: usize = Count::RebuildErrors as usize + 1;

/// The state of a topic's partitions that this broker leads, and the counts of all its replicas.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct TopicStats {
    pub(crate) counts: [u64; COUNTS],
    /// Sealed segments that are not uploaded.
    pub(crate) copy_lag: Amount,
    /// Expired segments that are not deleted.
    pub(crate) delete_lag: Amount,
    pub(crate) remote: Amount,
    /// The bytes that only local disks have, including the active segments.
    pub(crate) pending_bytes: u64,
    /// The age of the oldest of those bytes.
    pub(crate) pending_age_ms: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Amount {
    pub(crate) segments: u64,
    pub(crate) bytes: u64,
}

impl Amount {
    pub(super) fn add(&mut self, other: Self) {
        self.segments += other.segments;
        self.bytes += other.bytes;
    }
}

impl TopicStats {
    pub(crate) fn add(&mut self, other: &Self) {
        self.counts.iter_mut().zip(other.counts).for_each(|(own, other)| *own += other);
        self.copy_lag.add(other.copy_lag);
        self.delete_lag.add(other.delete_lag);
        self.remote.add(other.remote);
        self.pending_bytes += other.pending_bytes;
        self.pending_age_ms = self.pending_age_ms.max(other.pending_age_ms);
    }
}

/// The statistics of one core, or of all.
#[derive(Clone, Debug, Default)]
pub(crate) struct Stats {
    /// Includes the counts of deleted topics.
    pub(crate) total: TopicStats,
    pub(crate) topics: BTreeMap<Arc<str>, TopicStats>,
}

impl Stats {
    pub(crate) fn add(&mut self, other: &Self) {
        self.total.add(&other.total);
        for (topic, stats) in &other.topics {
            self.topics.entry(Arc::clone(topic)).or_default().add(stats);
        }
    }

    pub(super) fn add_to_topic(&mut self, topic: &Arc<str>, stats: &TopicStats) {
        self.total.add(stats);
        self.topics.entry(Arc::clone(topic)).or_default().add(stats);
    }
}

#[derive(Debug, Default)]
pub(super) struct Counters(RefCell<Stats>);

impl Counters {
    /// The counts. Those of deleted topics are dropped.
    pub(super) fn read(&self, core: &Core) -> Stats {
        let mut stats = self.0.borrow_mut();
        stats.topics.retain(|topic, _| core.partitions.topic_by_name(topic).is_some());
        stats.clone()
    }
}

pub(super) fn count(core: &Core, topic: &Arc<str>, what: Count, amount: u64) {
    let mut stats = core.remote_logs.counters.0.borrow_mut();
    stats.total.counts[what as usize] += amount;
    if core.partitions.topic_by_name(topic).is_some() {
        stats.topics.entry(Arc::clone(topic)).or_default().counts[what as usize] += amount;
    }
}
