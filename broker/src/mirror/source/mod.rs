//! A link's source cluster, as all cores of a broker see it.

mod access;
mod admin;
mod client;
pub(super) mod refresh;
mod view;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use tokio::sync::{Notify, watch};

use self::access::Access;
pub(super) use self::admin::{GroupLists, GroupOffsets, offsets_of};
pub(super) use self::client::{SourceClient, describe, explain};
pub(super) use self::view::{Address, SourceView};
use crate::quota::bucket::Bucket;
use crate::runtime::lock;

/// The sources of a broker, by the names of their links.
#[derive(Default)]
pub(crate) struct Sources(Mutex<BTreeMap<String, Arc<Source>>>);

impl std::fmt::Debug for Sources {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(lock(&self.0).keys()).finish()
    }
}

impl Sources {
    pub(crate) fn is_empty(&self) -> bool {
        lock(&self.0).is_empty()
    }

    pub(super) fn get(&self, name: &str) -> Arc<Source> {
        Arc::clone(
            lock(&self.0).entry(name.to_owned()).or_insert_with(|| Arc::new(Source::new(name))),
        )
    }

    /// Cores apply a deletion at different times, so only the last one removes the source.
    pub(super) fn release(&self, source: &Source) {
        let mut sources = lock(&self.0);
        let mut users = lock(&source.users);
        *users -= 1;
        if *users == 0 {
            sources.remove(&source.name);
        }
    }
}

/// What a broker's tasks say about a link, apart from its partitions.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct LinkHealth {
    /// When the broker asked for the source's metadata that it has.
    pub(crate) contact_ms: Option<i64>,
    /// When the last complete round of group offsets began.
    pub(crate) round_ms: Option<i64>,
    /// The promotion that was in progress at that time.
    pub(crate) round_promotion: Option<i64>,
    /// The epoch of a return, and the partitions of the offsets topic whose groups have returned.
    pub(crate) returned_shards: Option<(i32, Vec<i32>)>,
    /// The id of a rewind, and the partitions of the offsets topic whose groups have moved back.
    pub(crate) rewound_shards: Option<(i64, Vec<i32>)>,
    /// By the task that has them.
    pub(crate) problems: BTreeMap<String, String>,
    /// What the current promotion or return waits for.
    pub(crate) awaited: Option<String>,
    /// Selected topics of the source that exist here as topics of their own.
    pub(crate) conflicts: Vec<String>,
    /// The records that the source has beyond the cut, by topic.
    pub(crate) late_records: BTreeMap<String, i64>,
    pub(crate) copied_bytes: u64,
    pub(crate) skipped_offsets: u64,
    pub(crate) throttled_ms: u64,
}

pub(super) struct Source {
    name: String,
    users: Mutex<usize>,
    access: Mutex<Option<Arc<Access>>>,
    /// Empty until the first contact.
    pub(super) view: watch::Sender<Arc<SourceView>>,
    /// A request has found the view outdated.
    pub(super) outdated: Notify,
    pub(super) health: Mutex<LinkHealth>,
    /// The held groups for which clients have asked.
    pub(super) wanted_groups: Mutex<BTreeSet<String>>,
    pub(super) group_wanted: Notify,
    rate: Mutex<Option<Bucket>>,
}

impl Source {
    pub(super) fn new(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            users: Mutex::default(),
            access: Mutex::default(),
            view: watch::Sender::default(),
            outdated: Notify::new(),
            health: Mutex::default(),
            wanted_groups: Mutex::default(),
            group_wanted: Notify::new(),
            rate: Mutex::default(),
        }
    }

    pub(super) fn add_user(&self) {
        *lock(&self.users) += 1;
    }

    pub(super) fn view(&self) -> Arc<SourceView> {
        Arc::clone(&self.view.borrow())
    }

    /// Sets or clears the problem of one task, and logs a new one.
    pub(super) fn report(&self, task: &str, outcome: Result<(), String>) {
        let problems = &mut lock(&self.health).problems;
        match outcome {
            Ok(()) => drop(problems.remove(task)),
            Err(problem) => {
                if !problems.contains_key(task) {
                    let problem = kelda_client::escape::line(&problem);
                    tracing::info!(mirror = %self.name, task, "mirror is waiting: {problem}");
                }
                problems.insert(task.to_owned(), problem);
            }
        }
    }

    /// Counts fetched bytes, and returns how long the fetcher must pause to keep to `rate`.
    pub(super) fn charge(&self, rate: Option<u64>, bytes: usize, now: Instant) -> Duration {
        let Some(rate) = rate.map(|it| it as f64) else { return Duration::ZERO };
        let (mut bucket, window) = (lock(&self.rate), Duration::from_secs(1));
        let bucket = bucket.get_or_insert_with(|| Bucket::new(rate, window, window, now));
        bucket.set_rate(rate, now);
        bucket.charge(now, bytes as f64)
    }
}
