//! Sets replicas aside, measures what is set aside, and deletes a reassigned replica once the
//! partition's leader has confirmed that it holds the replica's records.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use kafka_protocol::messages::offset_for_leader_epoch_request::{
    OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use kafka_protocol::messages::{
    OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse, TopicName,
};
use kafka_protocol::protocol::Request;
use kelda_client::client::text;
use protocol_compat::ids::{
    BrokerId, DirectoryId, LeaderEpoch, Offset, PartitionIndex, TopicId, TopicPartition,
};
use storage::disk::FileSystem;
use storage::log::Log;
use storage::set_aside::{self, Entry, Reason, ReplicaEnd};
use uuid::Uuid;

use super::Directories;
use crate::core::Core;
use crate::net::nodes;

const INTERVAL: Duration = Duration::from_secs(5);
/// A pass lists every partition directory, so each of these many adds one interval.
const LOGS_PER_INTERVAL: usize = 1000;
/// Entries of one log directory that a pass measures. The others keep their last size.
const MEASURED_MAX: usize = 256;
const REQUEST_VERSION: i16 = 4;

/// What is set aside in a log directory.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Usage {
    pub(crate) bytes: u64,
    pub(crate) entries: usize,
}

/// The size of each entry of a log directory, and the pass that measured it.
type Sizes = BTreeMap<String, (u64, u64)>;

impl Directories {
    /// The last measurement of each log directory and of the metadata log directory.
    pub(crate) fn set_aside_usage(&self) -> BTreeMap<PathBuf, Usage> {
        self.set_aside.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Updates the usage. Returns the measured replicas that await the leader's confirmation.
    fn measure(
        &self,
        fs: &dyn FileSystem,
        known: &mut BTreeMap<PathBuf, Sizes>,
        pass: u64,
    ) -> Vec<Entry> {
        let mut reassigned = Vec::new();
        for dir in self.set_aside_usage().into_keys() {
            if self.all().any(|it| it.path() == dir && it.is_offline()) {
                continue;
            }
            let Ok(mut names) = set_aside::names(fs, &dir) else { continue };
            let old = known.remove(&dir).unwrap_or_default();
            let last = |name: &String| old.get(name).copied().unwrap_or_default();
            let mut sizes: Sizes = names.iter().map(|name| (name.clone(), last(name))).collect();
            names.sort_by_key(|name| last(name).1);
            for name in names.into_iter().take(MEASURED_MAX) {
                let entry = Entry::read(fs, &dir, name.clone()).ok().flatten();
                sizes.insert(name, (entry.as_ref().map_or(0, |it| it.size_bytes), pass));
                reassigned.extend(entry.filter(|it| it.reason == Reason::Reassigned));
            }
            let usage = Usage { bytes: sizes.values().map(|it| it.0).sum(), entries: sizes.len() };
            known.insert(dir.clone(), sizes);
            self.set_aside.lock().unwrap_or_else(PoisonError::into_inner).insert(dir, usage);
        }
        reassigned
    }
}

/// As [`super::discard`], for replicas that are not provably obsolete.
pub(crate) async fn keep(
    core: &Core,
    id: DirectoryId,
    partitions: Vec<(TopicPartition, Option<Log>)>,
    reason: Reason,
) {
    let directories = Arc::clone(&core.shared.directories);
    let rename = move || {
        let names: Vec<_> = partitions.into_iter().map(|(name, _)| name).collect();
        names.iter().for_each(|_| directories.closed(id));
        let Some(directory) = directories.get(id) else { return Ok(Vec::new()) };
        directory.log_dir.set_aside(&names, reason, Uuid::new_v4)
    };
    match core.shared.pool.call(rename).await {
        Ok(Ok(paths)) => {
            for path in paths {
                tracing::warn!(path = %path.display(), reason = reason.describe(), "set a replica aside");
            }
        }
        Ok(Err(failure)) => core.shared.directory_failed(id, &failure),
        // The next start decides again.
        Err(_) => {}
    }
}

/// Runs on the first core until the broker stops.
pub(super) async fn run(core: Rc<Core>) {
    let mut known = BTreeMap::new();
    for pass in 1.. {
        if core.shared.is_stopping() {
            return;
        }
        let (directories, fs) = (Arc::clone(&core.shared.directories), Arc::clone(&core.shared.fs));
        let measure = move || (directories.measure(&*fs, &mut known, pass), known);
        let Ok((reassigned, sizes)) = core.shared.pool.call_long(measure).await else { return };
        known = sizes;
        let mut silent = BTreeSet::new();
        for entry in reassigned {
            settle(&core, entry, &mut silent).await;
        }
        let logs = core.shared.directories.all().map(|it| it.partitions.load(Ordering::Relaxed));
        let steps = u32::try_from(logs.sum::<usize>() / LOGS_PER_INTERVAL).unwrap_or(u32::MAX);
        tokio::time::sleep(INTERVAL * (1 + steps.min(60))).await;
    }
}

/// Deletes a reassigned replica, keeps it for good, or leaves it to a later pass.
async fn settle(core: &Rc<Core>, entry: Entry, silent: &mut BTreeSet<BrokerId>) -> Option<()> {
    let (fs, now) = (Arc::clone(&core.shared.fs), core.wall_clock());
    let read = move || (entry.replica_end(&*fs), entry, fs);
    let (end, entry, fs) = core.shared.pool.call_long(read).await.ok()?;
    let is_obsolete = match end.ok()? {
        Some(end) => leader_has(core, end, silent).await?,
        None => false,
    };
    let finish = move || {
        let path = entry.path.display();
        if !is_obsolete {
            set_aside::note(&*fs, &entry.path, Reason::LeaderLacksRecords);
            tracing::warn!(%path, "kept a reassigned replica: the leader lacks records that it may have");
        } else if let Err(error) = set_aside::purge(&*fs, &entry, now) {
            tracing::warn!(%error, "failed to delete a reassigned replica: retrying");
        } else {
            tracing::info!(%path, "deleted a reassigned replica");
        }
    };
    core.shared.pool.call_long(finish).await.ok()
}

/// Whether a replica's records are on the leader or were deleted. `None` if no leader responds.
async fn leader_has(
    core: &Rc<Core>,
    end: ReplicaEnd,
    silent: &mut BTreeSet<BrokerId>,
) -> Option<bool> {
    let Some(last) = end.last else { return Some(true) };
    leader_has_records(core, (end.topic_id, end.partition), last, silent).await
}

/// Whether the leader's log agrees with one that ends at this offset in this leader epoch.
pub(crate) async fn leader_has_records(
    core: &Rc<Core>,
    (topic_id, index): (TopicId, PartitionIndex),
    (epoch, offset): (LeaderEpoch, Offset),
    silent: &mut BTreeSet<BrokerId>,
) -> Option<bool> {
    let image = core.image();
    let Some(topic) = image.topics().by_id(topic_id) else {
        return Some(image.topics().deleted().any(|id| id == topic_id));
    };
    let partition = topic.partition(index)?;
    let leader = partition.leader.filter(|leader| !silent.contains(leader))?;
    let asked = OffsetForLeaderPartition::default()
        .with_partition(index.0)
        .with_current_leader_epoch(partition.leader_epoch.0)
        .with_leader_epoch(epoch.0);
    let asked = OffsetForLeaderTopic::default()
        .with_topic(TopicName(text(topic.name())))
        .with_partitions(vec![asked]);
    let request = OffsetForLeaderEpochRequest::default()
        .with_replica_id(core.shared.node_id().0.into())
        .with_topics(vec![asked]);
    let api = (OffsetForLeaderEpochRequest::KEY, REQUEST_VERSION);
    let response: Option<OffsetForLeaderEpochResponse> =
        nodes::ask(core, leader, api, &request).await;
    silent.extend(response.is_none().then_some(leader));
    let found = response?.topics.pop()?.partitions.pop().filter(|it| it.error_code == 0)?;
    // The request names the topic, and another topic may have taken the name meanwhile.
    core.image().topics().by_id(topic_id)?;
    Some(found.leader_epoch == epoch.0 && found.end_offset >= offset.0)
}
