//! Samples the progress of cores and disks from the heartbeat thread, which waits for neither.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use controller::image::BrokerRegistration;
use kelda_client::admin::{Condition, Finding};
use protocol_compat::ids::DirectoryId;
use storage::disk::{FileSystem, OpenMode};
use storage::mutation::Safeguard;

use super::stall::{Activity, Hold, MetadataLag, STEP, Wait};
use crate::core::shared::Shared;
use crate::log_dirs::Directories;
use crate::runtime::placement::CoreId;
use crate::runtime::tasks;

/// The file that the watchdog writes to test an idle disk. Nothing reads it.
const PROBE_FILE: &str = ".kelda_probe";
const PROBE_AFTER: Duration = Duration::from_secs(2);
/// The tasks that a hung disk has blocked get this long to resume, before `/livez` judges them.
const RESPONSIVE_AFTER: Duration = Duration::from_secs(10);
/// A background job consists of many operations, and gets this multiple of the timeout.
const JOB_TIMEOUTS: u32 = 5;

/// The disk operations of one core in one log directory, on a cache line of their own.
#[derive(Debug, Default)]
#[repr(align(64))]
pub(crate) struct DiskActivity {
    pub(crate) writes: Activity,
    /// Syncs that producers wait for. Writes to the page cache can complete while these hang.
    pub(crate) syncs: Activity,
    pub(crate) jobs: Activity,
    /// Cold reads and compaction, which may be slow without a stall.
    pub(crate) bulk: Activity,
}

/// What cores and disks have done, and the watchdog's verdict.
#[derive(Debug)]
pub(crate) struct Progress {
    ticks: Vec<Activity>,
    /// The heartbeats that an active controller has accepted.
    pub(crate) heartbeats: Activity,
    /// The partitions whose compaction has failed, at the cleaner's last survey.
    pub(crate) uncleanable: AtomicUsize,
    /// The hours that a pass of the scrubber takes, if that is too long; otherwise 0.
    pub(crate) slow_scrub_hours: AtomicU64,
    disks: BTreeMap<DirectoryId, Vec<Arc<DiskActivity>>>,
    stall: Mutex<Option<Finding>>,
    /// Another broker has been in contact during the stall. A hung disk also stops the metadata, in
    /// which that broker may still be fenced.
    has_live_peer: AtomicBool,
    /// No probe of a disk has been overdue recently. False if the watchdog is off.
    do_disks_respond: AtomicBool,
}

impl Progress {
    pub(crate) fn new(cores: u16, directories: &Directories) -> Self {
        let of_cores = || (0..cores).map(|_| Arc::default()).collect();
        Self {
            ticks: (0..cores).map(|_| Activity::default()).collect(),
            disks: directories.all().map(|directory| (directory.id(), of_cores())).collect(),
            heartbeats: Activity::default(),
            uncleanable: AtomicUsize::new(0),
            slow_scrub_hours: AtomicU64::new(0),
            stall: Mutex::default(),
            has_live_peer: AtomicBool::new(false),
            do_disks_respond: AtomicBool::new(false),
        }
    }

    pub(crate) fn tick(&self, core: CoreId) {
        self.ticks[core.index()].complete();
    }

    pub(crate) fn disk(&self, core: CoreId, directory: DirectoryId) -> Arc<DiskActivity> {
        self.disks.get(&directory).map(|cores| Arc::clone(&cores[core.index()])).unwrap_or_default()
    }

    /// Whether any core has an operation in flight in a log directory.
    pub(crate) fn is_busy(&self, directory: DirectoryId) -> bool {
        let mut cores = self.disks.get(&directory).into_iter().flatten();
        cores.any(|it| {
            [&it.writes, &it.syncs, &it.jobs, &it.bulk].into_iter().any(Activity::is_pending)
        })
    }

    /// How many syncs that producers wait for have completed in a log directory.
    pub(crate) fn completed_syncs(&self, directory: DirectoryId) -> u64 {
        self.disks.get(&directory).into_iter().flatten().map(|it| it.syncs.completed()).sum()
    }

    pub(super) fn do_disks_respond(&self) -> bool {
        self.do_disks_respond.load(Ordering::Relaxed)
    }

    /// Describes the current stall.
    pub(crate) fn stall(&self) -> Option<Finding> {
        self.stall.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Returns the previous verdict.
    fn set_stall(&self, stall: Option<Finding>) -> Option<Finding> {
        std::mem::replace(&mut self.stall.lock().unwrap_or_else(PoisonError::into_inner), stall)
    }

    /// Samples every core, and returns one that has not run its timers for `timeout`.
    fn sample_cores(&self, waits: &mut Vec<Wait>, timeout: Duration) -> Option<usize> {
        waits.resize(self.ticks.len(), Wait::default());
        let waited = waits.iter_mut().zip(&self.ticks);
        let waited = waited.map(|(wait, ticks)| wait.sample(true, ticks.completed()));
        waited.zip(0..).max().filter(|(waited, _)| *waited >= timeout).map(|(_, core)| core)
    }

    /// Completes once a core has been blocked for `timeout`.
    pub(crate) async fn core_blocked(&self, timeout: Duration) {
        let mut waits = Vec::new();
        while self.sample_cores(&mut waits, timeout).is_none() {
            tokio::time::sleep(STEP).await;
        }
    }
}

/// A log directory, or a separate metadata log directory.
#[derive(Default)]
struct Disk {
    path: PathBuf,
    cores: Vec<(Arc<DiskActivity>, [Wait; 3])>,
    probes: Arc<Activity>,
    probe_wait: Wait,
    idle: Wait,
    is_probe_overdue: bool,
}

impl Disk {
    fn all(shared: &Shared) -> Vec<Self> {
        let log_dirs = shared.directories.all().map(|directory| {
            let watch = |core| (shared.progress.disk(core, directory.id()), [Wait::default(); 3]);
            let cores = shared.placement.cores().map(watch).collect();
            Self { path: directory.path().to_owned(), cores, ..Self::default() }
        });
        let metadata = shared.config.metadata_log_dir.clone();
        let metadata = metadata.filter(|path| !shared.config.log_dirs.contains(path));
        log_dirs.chain(metadata.map(|path| Self { path, ..Self::default() })).collect()
    }

    /// Returns how long the disk has made no progress.
    fn sample(&mut self, shared: &Shared, is_core_blocked: bool) -> Duration {
        self.is_probe_overdue = false;
        if shared.directories.all().any(|it| it.is_offline() && it.path() == self.path) {
            return Duration::ZERO;
        }
        let (mut longest, mut completed) = (Duration::ZERO, self.probes.completed());
        for (disk, waits) in &mut self.cores {
            let kinds = [(&disk.writes, 1), (&disk.syncs, 1), (&disk.jobs, JOB_TIMEOUTS)];
            for (wait, (activity, timeouts)) in waits.iter_mut().zip(kinds) {
                let waited = wait.sample(activity.is_pending(), activity.completed());
                longest = longest.max(waited / timeouts);
            }
            // Writes to the page cache complete even on a hung disk.
            completed += disk.syncs.completed() + disk.jobs.completed();
        }
        // An idle single node has no leadership to give up, and leaves its disk alone.
        let is_needed = !shared.config.is_alone || !longest.is_zero() || is_core_blocked;
        if self.idle.sample(is_needed && !self.probes.is_pending(), completed) >= PROBE_AFTER {
            self.start_probe(shared);
        }
        let probed = self.probe_wait.sample(self.probes.is_pending(), completed);
        self.is_probe_overdue = probed >= PROBE_AFTER;
        longest.max(probed)
    }

    fn start_probe(&self, shared: &Shared) {
        let (fs, probes) = (Arc::clone(&shared.fs), Arc::clone(&self.probes));
        let path = self.path.join(PROBE_FILE);
        probes.start();
        shared.pool.spawn_slow(move || {
            // An error is progress too. The next operation of a log reports it.
            if let Err(error) = probe(&*fs, &path) {
                tracing::debug!(path = %path.display(), %error, "disk probe failed");
            }
            probes.complete();
        });
    }
}

fn probe(fs: &dyn FileSystem, path: &Path) -> io::Result<()> {
    let file = fs.open(path, OpenMode::Create)?;
    file.write_all_at(&[Bytes::from_static(b"\n")], 0)?;
    file.sync_data()
}

/// Whether the broker is stalled and another broker can take over.
pub(crate) fn wants_fence(shared: &Shared) -> bool {
    let is_other = |it: &BrokerRegistration| it.id != shared.node_id() && it.is_active();
    shared.progress.stall().is_some()
        && (shared.progress.has_live_peer.load(Ordering::Relaxed)
            || shared.controller.image().brokers().any(is_other))
}

/// Runs until it is dropped.
pub(crate) async fn run(shared: &Shared) {
    let timeout_ms = shared.config.settings.int("kelda.stall.timeout.ms");
    let timeout = Duration::from_millis(timeout_ms.unsigned_abs());
    if timeout.is_zero() || Safeguard::StallDetection.is_disabled() {
        return tasks::retire();
    }
    let (mut disks, mut cores, mut hold) = (Disk::all(shared), Vec::new(), Hold::default());
    let (mut lag, mut responsive_for) = (MetadataLag::default(), RESPONSIVE_AFTER);
    let silence_max = shared.config.broker_heartbeat_interval + timeout;
    loop {
        tokio::time::sleep(STEP).await;
        let core = shared.progress.sample_cores(&mut cores, timeout);
        let mut stuck = core.map(|core| format!("core {core}"));
        let is_blocked = !shared.config.is_alone && shared.controller.own().is_retrying_writes();
        if lag.sample(is_blocked, shared.progress.heartbeats.completed(), silence_max) >= timeout {
            stuck = Some("the metadata log".to_owned());
        }
        for disk in &mut disks {
            if disk.sample(shared, core.is_some()) >= timeout {
                stuck = Some(format!("log directory {}", disk.path.display()));
            }
        }
        let is_overdue = disks.iter().any(|disk| disk.is_probe_overdue);
        responsive_for = if is_overdue { Duration::ZERO } else { responsive_for + STEP };
        shared
            .progress
            .do_disks_respond
            .store(responsive_for >= RESPONSIVE_AFTER, Ordering::Relaxed);
        let stuck = stuck.map(|it| {
            super::readiness::cause(
                Condition::Stalled,
                &format!("{it} made no progress for {timeout_ms} ms"),
            )
        });
        let setting = if stuck.is_some() { " (kelda.stall.timeout.ms)" } else { "" };
        let stuck = stuck.or_else(|| super::tasks::outage(shared.tasks));
        if !hold.sample(stuck.is_some()) {
            shared.progress.has_live_peer.store(false, Ordering::Relaxed);
            if shared.progress.set_stall(None).is_some() {
                tracing::info!("broker recovered from a stall");
            }
            continue;
        }
        if shared.has_heard_follower(timeout_ms.unsigned_abs()) {
            shared.progress.has_live_peer.store(true, Ordering::Relaxed);
        }
        if let Some(stall) = stuck
            && shared.progress.set_stall(Some(stall.clone())).is_none()
        {
            tracing::error!("broker {}{setting}", stall.text());
            shared.replicas.reported.notify_one();
        }
        if shared.is_unheard() {
            // A blocked core cannot tell its clients that leadership has moved.
            shared.sockets.shut_down_all();
        }
    }
}
