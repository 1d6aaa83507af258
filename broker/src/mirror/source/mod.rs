//! A link's source cluster, as all cores of a broker see it.

mod access;
mod admin;
mod client;
mod connections;
mod groups;
mod health;
mod pool;
pub(super) mod refresh;
mod shares;
mod view;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::AtomicI64;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use kelda_client::properties::Properties;
use tokio::sync::{Notify, watch};

use self::access::Access;
pub(super) use self::admin::offsets_of;
pub(super) use self::client::SourceClient;
use self::connections::Connections;
pub(super) use self::groups::{GroupKind, GroupList, GroupOffsets, Interest, Listed};
pub(super) use self::health::{Compared, Job, LinkHealth};
pub(super) use self::view::{Address, SourceView};
use super::halt::Halt;
use super::schemas::Schemas;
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
    /// The groups were compared with the topics that had begun to be copied by this time.
    pub(super) examined_ms: AtomicI64,
    /// Rises whenever a command asks for a new comparison.
    pub(super) refreshes: watch::Sender<u64>,
    pub(super) connections: Connections,
    pub(super) schemas: Arc<Schemas>,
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
            examined_ms: AtomicI64::new(i64::MIN),
            refreshes: watch::Sender::default(),
            connections: Connections::new(),
            schemas: Arc::default(),
            rate: Mutex::default(),
        }
    }

    pub(super) fn add_user(&self) {
        *lock(&self.users) += 1;
    }

    pub(super) fn view(&self) -> Arc<SourceView> {
        Arc::clone(&self.view.borrow())
    }

    /// `None` until the link's file is loaded.
    pub(super) fn with_properties<T>(&self, read: impl FnOnce(&Properties) -> T) -> Option<T> {
        lock(&self.access).as_ref().map(|it| read(&it.properties))
    }

    /// Whether the last request for the source's metadata has failed.
    pub(super) fn is_lost(&self) -> bool {
        lock(&self.health).problems.contains_key(&Job::Source)
    }

    /// Sets or clears what one job waits for, or its problem. Logs a new problem.
    pub(super) fn report(&self, job: Job, outcome: Result<(), Halt>) {
        let mut health = lock(&self.health);
        let (had_problem, _) = (health.problems.remove(&job).is_some(), health.waits.remove(&job));
        match outcome {
            Ok(()) | Err(Halt::Done) => {}
            Err(Halt::Waiting(wait)) => drop(health.waits.insert(job, wait.to_string())),
            Err(problem) => {
                let problem = problem.to_string();
                if !had_problem {
                    let (problem, task) = (kelda_client::escape::line(&problem), job.name());
                    tracing::info!(mirror = %self.name, task, "mirror is waiting: {problem}");
                }
                health.problems.insert(job, problem);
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
