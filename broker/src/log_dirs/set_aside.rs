//! Sets replicas aside, measures what is set aside, and deletes a reassigned replica once the
//! partition's leader has confirmed that it holds the replica's records. [`Erasure`] gets the others.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use protocol_compat::ids::{DirectoryId, TopicPartition};
use storage::disk::FileSystem;
use storage::log::Log;
use storage::set_aside::{self, Entry, Reason, ReplicaEnd};
use uuid::Uuid;

use super::Directories;
use super::confirm::{Budget, Confirmation};
use super::erasure::Erasure;
use crate::core::Core;
use crate::runtime::background::Background;
use crate::runtime::tasks;

const INTERVAL: Duration = Duration::from_secs(5);
/// A pass lists every partition directory, so each of these many adds one interval.
const LOGS_PER_INTERVAL: usize = 1000;
/// Entries of one log directory that a pass measures. The others keep their last size.
const MEASURED_MAX: usize = 256;
/// The records that a pass reads from leaders.
const CONFIRMED_BYTES_MAX: usize = 128 << 20;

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

    /// Updates the usage. Returns the entries that it has measured.
    fn measure(
        &self,
        fs: &dyn FileSystem,
        known: &mut BTreeMap<PathBuf, Sizes>,
        pass: u64,
    ) -> Vec<Entry> {
        let mut measured = Vec::new();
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
                measured.extend(entry);
            }
            let usage = Usage { bytes: sizes.values().map(|it| it.0).sum(), entries: sizes.len() };
            known.insert(dir.clone(), sizes);
            self.set_aside.lock().unwrap_or_else(PoisonError::into_inner).insert(dir, usage);
        }
        measured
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
    let mut confirmations = BTreeMap::<PathBuf, Confirmation>::new();
    let mut erasure = Erasure::default();
    for pass in 1.. {
        if core.shared.is_stopping() {
            return;
        }
        let (directories, fs) = (Arc::clone(&core.shared.directories), Arc::clone(&core.shared.fs));
        let measure = move || (directories.measure(&*fs, &mut known, pass), known);
        let Ok((entries, sizes)) = core.shared.pool.call_in(Background::Scan, measure).await else {
            return;
        };
        known = sizes;
        confirmations.retain(|path, _| is_listed(&known, path));
        let (reassigned, others): (Vec<_>, _) =
            entries.into_iter().partition(|it| it.reason == Reason::Reassigned);
        erasure.run(&core, others, |path| is_listed(&known, path)).await;
        let mut budget = Budget::of(CONFIRMED_BYTES_MAX);
        for entry in reassigned {
            let confirmation = confirmations.entry(entry.path.clone()).or_default();
            settle(&core, entry, confirmation, &mut budget).await;
        }
        let logs = core.shared.directories.all().map(|it| it.partitions.load(Ordering::Relaxed));
        let steps = u32::try_from(logs.sum::<usize>() / LOGS_PER_INTERVAL).unwrap_or(u32::MAX);
        tasks::pause(INTERVAL * (1 + steps.min(60))).await;
    }
}

fn is_listed(known: &BTreeMap<PathBuf, Sizes>, path: &Path) -> bool {
    let name = path.file_name().and_then(|name| name.to_str());
    let sizes = path.parent().and_then(|dir| known.get(dir));
    sizes.zip(name).is_some_and(|(sizes, name)| sizes.contains_key(name))
}

/// Deletes a reassigned replica, keeps it for good, or leaves it to a later pass.
async fn settle(
    core: &Rc<Core>,
    entry: Entry,
    confirmation: &mut Confirmation,
    budget: &mut Budget,
) -> Option<()> {
    let (fs, now) = (Arc::clone(&core.shared.fs), core.wall_clock());
    let read = move || (entry.replica_end(&*fs), entry, fs);
    let (end, entry, fs) = core.shared.pool.call_in(Background::Scan, read).await.ok()?;
    let is_obsolete = match end.ok()? {
        Some(ReplicaEnd { topic_id, partition, start, last: Some(last), .. }) => {
            confirmation.advance(core, (topic_id, partition), (start, last), budget).await?
        }
        Some(_) => true,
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
    core.shared.pool.call_in(Background::Removal, finish).await.ok()
}
