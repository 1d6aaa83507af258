//! The log cleaner: has the dirtiest compacted log of this broker cleaned, `log.cleaner.threads` of them at a time.
//!
//! Which log is dirty, what of it can be cleaned and how is the business of [`Log`](storage::log::Log). This is the one who
//! asks all of them, on the first core, and lends them memory, threads of low priority and a pace.
//!
//! One survey of all logs finds the work until the next survey, `log.cleaner.backoff.ms` later. A
//! cleaning itself touches only its own log.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use kelda_config::Settings;
use protocol_compat::ids::{DirectoryId, PartitionIndex, TopicId};
use storage::log::{Cleanable, CleaningOrder, CleaningOutcome, CleaningReport, Pace};
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::core::Core;
use crate::log_dirs::space::{Need, Space};
use crate::partition::Partition;
use crate::runtime::budget::Kind;
use crate::runtime::clock::monotonic;
use crate::runtime::lock;
use crate::runtime::placement::CoreId;
use crate::runtime::tasks;

/// Longest wait for the pace at a time: a stop or another rate is noticed then.
const PACE_STEP: Duration = Duration::from_millis(100);
/// A cleaning that took longer, or freed more, is told in the log.
const TOLD_SINCE: Duration = Duration::from_secs(1);
const TOLD_FROM_BYTES: u64 = 16 << 20;
/// The longest time between two surveys while a disk is full.
const FULL_BACKOFF: Duration = Duration::from_secs(2);
/// The logs that a survey visits before the core serves requests again.
const SURVEY_STEP: usize = 1_024;
/// The least that is read at a time.
const BUFFER_BYTES_MIN: usize = 64 << 10;
/// Smaller key maps would need so many passes that fewer threads are faster.
const MAP_BYTES_MIN: usize = 1 << 20;
/// Kafka's limit for one thread. The whole map is charged to the memory budget, even if unused.
const MAP_BYTES_MAX: usize = 2 << 30;
const DEDUPE_BUFFER: &str = "log.cleaner.dedupe.buffer.size";
const DEDUPE_BUFFER_DEFAULT: usize = 128 << 20;

/// `log.cleaner.*`; all but the first may change while the broker runs.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct CleanerConfig {
    /// `log.cleaner.enable`.
    pub enable: bool,
    /// `log.cleaner.threads`: logs that are cleaned at a time.
    pub threads: usize,
    /// `log.cleaner.dedupe.buffer.size`: memory for keys, of all threads. Bytes.
    pub dedupe_buffer_bytes: usize,
    /// `log.cleaner.io.buffer.load.factor`: the part of it that may be used.
    pub load_factor: f64,
    /// `log.cleaner.io.buffer.size`: memory for records, of all threads. Bytes.
    pub io_buffer_bytes: usize,
    /// `log.cleaner.io.max.bytes.per.second`: read and written, by all threads.
    pub max_bytes_per_second: f64,
    /// `log.cleaner.backoff.ms`: how long to wait when there is nothing to clean.
    pub backoff: Duration,
}

impl CleanerConfig {
    /// What the settings say.
    #[must_use]
    pub(crate) fn of(settings: &Settings) -> Self {
        let size = |name| usize::try_from(settings.int(name)).unwrap_or(0);
        let number = |name| kelda_config::valid::double(settings.text(name)).unwrap_or(f64::MAX);
        let threads = size("log.cleaner.threads").min(size(DEDUPE_BUFFER) / MAP_BYTES_MIN).max(1);
        Self {
            enable: settings.flag("log.cleaner.enable"),
            threads,
            dedupe_buffer_bytes: size(DEDUPE_BUFFER).min(threads.saturating_mul(MAP_BYTES_MAX)),
            load_factor: number("log.cleaner.io.buffer.load.factor"),
            io_buffer_bytes: size("log.cleaner.io.buffer.size"),
            max_bytes_per_second: number("log.cleaner.io.max.bytes.per.second"),
            backoff: Duration::from_millis(size("log.cleaner.backoff.ms") as u64),
        }
    }

    fn order(&self, core: &Core, space: &Arc<Space>) -> CleaningOrder {
        // A smaller key map only costs more passes.
        let is_set = core.config().settings.explicit_value(DEDUPE_BUFFER).is_some()
            || self.dedupe_buffer_bytes != DEDUPE_BUFFER_DEFAULT;
        let affordable =
            if is_set { usize::MAX } else { core.shared.memory.limit(Kind::Compaction) };
        CleaningOrder {
            now: core.wall_clock(),
            map_bytes: self.dedupe_buffer_bytes.min(affordable) / self.threads,
            map_load: self.load_factor,
            // One half for what is read, one for what is written.
            buffer_bytes: (self.io_buffer_bytes / self.threads / 2).max(BUFFER_BYTES_MIN),
            secret: uuid::Uuid::new_v4().as_u128(),
            pace: Arc::new(Budget {
                cleaner: Arc::clone(&core.shared.cleaner),
                space: Arc::clone(space),
            }),
        }
    }
}

/// What the cleaner tells of itself, as Kafka's metrics have it.
#[derive(Clone, Debug, Default)]
pub(crate) struct CleanerView {
    /// Part of the map's memory that the last cleaning used.
    pub buffer_utilization: f64,
    /// Bytes that it wrote for each that it read.
    pub recopied: f64,
    /// How long it took.
    pub took: Duration,
    /// For how long records had waited beyond `max.compaction.lag.ms`, at most, when logs were last looked at. Milliseconds.
    pub delay_ms: i64,
    /// Share of the dirtiest log that was never cleaned.
    pub dirty_ratio: f64,
    /// When logs were last looked at.
    pub looked: Option<Instant>,
    /// For each log directory, partitions that cannot be cleaned and their bytes that wait for it.
    pub uncleanable: BTreeMap<DirectoryId, (usize, u64)>,
}

/// What all threads of the cleaner share.
#[derive(Debug)]
pub(crate) struct Cleaner {
    config: watch::Sender<Arc<CleanerConfig>>,
    /// A lock for numbers that change every few seconds.
    view: Mutex<CleanerView>,
    debt: Mutex<Debt>,
}

/// Bytes that were taken before their time, under `log.cleaner.io.max.bytes.per.second`.
#[derive(Debug)]
struct Debt {
    bytes: f64,
    since: Instant,
}

impl Debt {
    /// How long the rate takes for what is owed now.
    fn pay(&mut self, now: Instant, rate: f64) -> Duration {
        let paid = rate * now.saturating_duration_since(self.since).as_secs_f64();
        (self.bytes, self.since) = ((self.bytes - paid).max(0.0), now);
        Duration::try_from_secs_f64(self.bytes / rate).unwrap_or(Duration::MAX)
    }
}

impl Pace for Cleaner {
    fn took(&self, bytes: u64, stop: &AtomicBool) {
        lock(&self.debt).bytes += bytes as f64;
        while !stop.load(Ordering::Relaxed) {
            let rate = self.config.borrow().max_bytes_per_second.max(1.0);
            let wait = lock(&self.debt).pay(monotonic(), rate);
            if wait.is_zero() {
                break;
            }
            std::thread::sleep(wait.min(PACE_STEP));
        }
    }
}

/// The rate and the disk space that one cleaning may use.
#[derive(Debug)]
struct Budget {
    cleaner: Arc<Cleaner>,
    space: Arc<Space>,
}

impl Pace for Budget {
    fn took(&self, bytes: u64, stop: &AtomicBool) {
        self.cleaner.took(bytes, stop);
        self.space.device.pace_thread(|| stop.load(Ordering::Relaxed));
    }

    fn unsynced_bytes_max(&self) -> u64 {
        self.space.device.piece_bytes().map_or(u64::MAX, |bytes| bytes / 2)
    }

    fn reserve(&self, bytes: u64) -> bool {
        self.space.take_for(Need::Compaction, bytes)
    }

    fn release(&self, bytes: u64) {
        self.space.refund(bytes);
    }

    fn room(&self) -> u64 {
        self.space.room(Need::Compaction)
    }
}

impl Cleaner {
    /// A cleaner that has done nothing yet.
    #[must_use]
    pub(crate) fn new(settings: &Settings) -> Self {
        Self {
            config: watch::Sender::new(Arc::new(CleanerConfig::of(settings))),
            view: Mutex::default(),
            debt: Mutex::new(Debt { bytes: 0.0, since: monotonic() }),
        }
    }

    /// Takes new settings.
    pub(crate) fn configure(&self, settings: &Settings) {
        let new = Arc::new(CleanerConfig::of(settings));
        self.config.send_if_modified(|config| {
            let is_new = *config != new;
            *config = Arc::clone(&new);
            is_new
        });
    }

    /// What it tells of itself.
    #[must_use]
    pub(crate) fn view(&self) -> CleanerView {
        lock(&self.view).clone()
    }

    fn note(&self, report: &CleaningReport, took: Duration) {
        let mut view = lock(&self.view);
        view.buffer_utilization = report.map_utilization;
        view.recopied = report.written_bytes as f64 / report.read_bytes.max(1) as f64;
        view.took = took;
    }
}

/// A log that is due for compaction.
#[derive(Clone, Copy, PartialEq, Debug)]
struct Due {
    ratio: f64,
    owner: CoreId,
    topic: TopicId,
    index: PartitionIndex,
}

impl Due {
    /// The log's current state, if it is still due. Runs on its core.
    fn checked(self, core: &Core) -> Option<Self> {
        let place = core.partitions.topic_by_id(self.topic)?.place(self.index);
        let partition = place.here().filter(|it| !it.is_being_copied(core))?;
        partition.check_clock(core);
        let cleanable = partition.replica.borrow().log().cleanable(core.wall_clock())?;
        is_due(core, partition, cleanable).then_some(Self { ratio: cleanable.dirty_ratio, ..self })
    }
}

/// On a full disk any dirty segment is worth a cleaning, unless the topic's ratio rules all out.
fn is_due(core: &Core, partition: &Partition, cleanable: Cleanable) -> bool {
    let pressure = partition.cleaner_pressure.get();
    let frees_space = partition.space.is_low()
        && pressure.frees_space(cleanable)
        && partition.topic.config().log.min_cleanable_dirty_ratio < 1.0;
    // A segment may still not fit on a disk that is not tight.
    let rests =
        (partition.space.is_tight() || pressure.lacked_room) && pressure.is_resting(core.now());
    (cleanable.is_due || frees_space) && !rests
}

/// Decides between a survey, a cleaning and a pause. It does no IO.
#[derive(Debug, Default)]
struct Schedule {
    /// Sorted, the dirtiest last.
    due: Vec<Due>,
    surveyed: Option<Instant>,
}

#[derive(PartialEq, Debug)]
enum Step {
    Survey,
    Clean(Due),
    Wait(Duration),
}

impl Schedule {
    fn next(&mut self, now: Instant, backoff: Duration, has_place: bool) -> Step {
        let age = self.surveyed.map(|surveyed| now.saturating_duration_since(surveyed));
        let Some(age) = age.filter(|age| *age < backoff) else { return Step::Survey };
        self.due.pop_if(|_| has_place).map_or_else(|| Step::Wait(backoff - age), Step::Clean)
    }

    fn replace(&mut self, now: Instant, mut due: Vec<Due>) {
        due.sort_by(|a, b| a.ratio.total_cmp(&b.ratio));
        *self = Self { due, surveyed: Some(now) };
    }

    /// Adds a log that is still due after its cleaning, as when its keys exceed the buffer.
    fn add(&mut self, log: Due) {
        self.due.insert(self.due.partition_point(|it| it.ratio < log.ratio), log);
    }
}

/// What a look at the logs gave.
#[derive(Clone, Debug, Default)]
struct Survey {
    due: Vec<Due>,
    /// Of all logs, also those that are not due.
    dirty_ratio: f64,
    delay_ms: i64,
    uncleanable: BTreeMap<DirectoryId, (usize, u64)>,
}

impl Survey {
    async fn of(core: Rc<Core>) -> Self {
        let mut survey = Self::default();
        for (count, partition) in (1..).zip(core.partitions.all()) {
            if count % SURVEY_STEP == 0 {
                tokio::task::yield_now().await;
            }
            // One that is being closed has left its place.
            if partition.topic.place(partition.index).here().is_none() {
                continue;
            }
            if partition.topic.config().log.cleanup_policy.compact {
                partition.check_clock(&core);
            }
            let (replica, now) = (partition.replica.borrow(), core.wall_clock());
            if let Some(bytes) = replica.log().uncleanable_bytes(now) {
                let of_directory = survey.uncleanable.entry(partition.directory).or_default();
                *of_directory = (of_directory.0 + 1, of_directory.1 + bytes);
            }
            let Some(cleanable) = replica.log().cleanable(now) else { continue };
            let ratio = cleanable.dirty_ratio;
            survey.dirty_ratio = survey.dirty_ratio.max(ratio);
            survey.delay_ms = survey.delay_ms.max(cleanable.delay_ms);
            if is_due(&core, &partition, cleanable) && !partition.is_being_copied(&core) {
                let (topic, index) = (partition.topic.id, partition.index);
                survey.due.push(Due { ratio, owner: core.id, topic, index });
            }
        }
        survey
    }

    fn add(&mut self, other: Self) {
        self.due.extend(other.due);
        self.dirty_ratio = self.dirty_ratio.max(other.dirty_ratio);
        self.delay_ms = self.delay_ms.max(other.delay_ms);
        for (directory, (count, bytes)) in other.uncleanable {
            let of_directory = self.uncleanable.entry(directory).or_default();
            *of_directory = (of_directory.0 + count, of_directory.1 + bytes);
        }
    }
}

/// Cleans what is dirty until the broker stops. Runs on the first core.
pub(crate) async fn run(core: Rc<Core>) {
    let mut changes = core.shared.cleaner.config.subscribe();
    let (mut running, mut schedule) = (JoinSet::new(), Schedule::default());
    while !core.shared.is_stopping() {
        let config = Arc::clone(&changes.borrow());
        let has_place =
            config.enable && running.len() < config.threads && core.shared.state.has_recovered();
        let longest =
            if core.shared.directories.is_any_low() { FULL_BACKOFF } else { Duration::MAX };
        match schedule.next(monotonic(), config.backoff.clamp(PACE_STEP, longest), has_place) {
            Step::Survey => {
                let due = look(&core).await;
                schedule.replace(monotonic(), due);
            }
            Step::Clean(log) => {
                tasks::spawn_part(&mut running, clean(Rc::clone(&core), log, config))
            }
            Step::Wait(pause) => tokio::select! {
                Some(ended) = running.join_next() => {
                    ended.into_iter().flatten().for_each(|log| schedule.add(log));
                }
                _ = changes.changed() => schedule = Schedule::default(),
                () = tasks::pause(pause.min(FULL_BACKOFF)) => {}
            },
        }
    }
}

/// Asks all cores for their logs that are due.
async fn look(core: &Rc<Core>) -> Vec<Due> {
    let mut survey = Survey::default();
    for owner in core.shared.placement.cores() {
        if let Ok(part) = core.on_core_async(owner, Survey::of).await {
            survey.add(part);
        }
    }
    let uncleanable = survey.uncleanable.values().map(|(count, _)| count).sum();
    core.shared.progress.uncleanable.store(uncleanable, Ordering::Relaxed);
    let mut view = lock(&core.shared.cleaner.view);
    (view.delay_ms, view.dirty_ratio) = (survey.delay_ms, survey.dirty_ratio);
    (view.uncleanable, view.looked) = (survey.uncleanable, Some(core.now()));
    survey.due
}

/// Has one log cleaned, and returns it if it is still due. A failed log waits for the next survey.
async fn clean(core: Rc<Core>, log: Due, config: Arc<CleanerConfig>) -> Option<Due> {
    let run = move |core: Rc<Core>| async move {
        // The log may have changed since the survey.
        log.checked(&core)?;
        let begin = monotonic();
        let outcome = clean_here(&core, log.topic, log.index, &config).await?;
        if matches!(outcome, CleaningOutcome::NoRoom(_)) {
            // The next log may be read in vain too, so the thread's place stays taken for as long.
            tasks::pause((monotonic() - begin).max(PACE_STEP)).await;
        }
        log.checked(&core).filter(|_| matches!(outcome, CleaningOutcome::Done(_)))
    };
    core.on_core_async(log.owner, run).await.ok()?
}

async fn clean_here(
    core: &Rc<Core>,
    topic: TopicId,
    index: PartitionIndex,
    config: &CleanerConfig,
) -> Option<CleaningOutcome> {
    let topic = core.partitions.topic_by_id(topic)?;
    let partition =
        topic.place(index).here().filter(|it| !it.is_being_copied(core)).map(Rc::clone)?;
    let begin = monotonic();
    let order = config.order(core, &partition.space);
    let _charge = core.memory.force(Kind::Compaction, order.map_bytes + 2 * order.buffer_bytes);
    partition.check_clock(core);
    {
        // A follower would have to start its copy again each time that a tombstone is removed.
        let (mut replica, within) =
            (partition.replica.borrow_mut(), core.config().replica_lag_time_max);
        let is_copied = replica.isr().is_some_and(|isr| isr.is_follower_catching_up(within));
        replica.log_mut().keep_deletes(is_copied);
    }
    if !partition.replica.borrow_mut().log_mut().start_cleaning(order) {
        return None;
    }
    core.partitions.mark_dirty(core, &partition);
    let outcome = tasks::idle(partition.cleaned()).await?;
    let took = monotonic() - begin;
    let (name, before) = (partition.name(), partition.cleaner_pressure.get());
    let after = before.after(&outcome, partition.space.is_low(), (core.now(), took));
    partition.cleaner_pressure.set(after);
    match &outcome {
        CleaningOutcome::Done(report) => {
            core.shared.cleaner.note(report, took);
            let CleaningReport { from, upto, read_bytes, freed_bytes, keys, keyless, .. } =
                **report;
            if took >= TOLD_SINCE || freed_bytes >= TOLD_FROM_BYTES {
                tracing::info!(partition = %name, %from, %upto, read_bytes, freed_bytes, keys, ?took, "log cleaned");
            } else {
                tracing::debug!(partition = %name, %from, %upto, read_bytes, freed_bytes, keys, ?took, "log cleaned");
            }
            if keyless > 0 {
                tracing::warn!(partition = %name, keyless, "compaction dropped records without a key");
            }
        }
        CleaningOutcome::Stopped => tracing::debug!(partition = %name, "compaction aborted"),
        CleaningOutcome::NoRoom(_) if before.lacked_room => {}
        CleaningOutcome::NoRoom(what) => {
            tracing::warn!(partition = %name, what, "not enough disk space for compaction: retrying later");
        }
        CleaningOutcome::Uncleanable(what) => {
            tracing::error!(partition = %name, what, "compaction failed: the partition is uncleanable until the broker restarts");
        }
    }
    Some(outcome)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cleaner(values: &[&str]) -> Cleaner {
        let values: Vec<_> = values.iter().map(|text| (*text).to_owned()).collect();
        Cleaner::new(&Settings::load(None, [], &values).expect("valid"))
    }

    #[test]
    fn nothing_set_is_kafkas_default_and_threads_share_the_memory() {
        let config = CleanerConfig::of(&Settings::default());
        assert_eq!(
            config,
            CleanerConfig {
                enable: true,
                threads: 1,
                dedupe_buffer_bytes: 128 << 20,
                load_factor: 0.9,
                io_buffer_bytes: 512 << 10,
                max_bytes_per_second: f64::MAX,
                backoff: Duration::from_secs(15),
            }
        );
    }

    #[test]
    fn extreme_settings_leave_each_thread_a_usable_key_map() {
        let shares = |setting: &str| {
            let config = Arc::clone(&cleaner(&[setting]).config.borrow());
            (config.threads, config.dedupe_buffer_bytes / config.threads)
        };
        assert_eq!(shares("log.cleaner.threads=2147483647"), (128, MAP_BYTES_MIN));
        assert_eq!(shares("log.cleaner.threads=0"), (1, DEDUPE_BUFFER_DEFAULT));
        assert_eq!(shares(&format!("{DEDUPE_BUFFER}={}", i64::MAX)), (1, MAP_BYTES_MAX));
    }

    #[test]
    fn one_survey_serves_all_cleanings_of_a_backoff_period_dirtiest_first() {
        let log = |percent: i32| Due {
            ratio: f64::from(percent) / 100.0,
            owner: CoreId(0),
            topic: TopicId(uuid::Uuid::nil()),
            index: PartitionIndex(percent),
        };
        let (mut schedule, start, backoff) = (Schedule::default(), monotonic(), PACE_STEP * 3);
        assert_eq!(schedule.next(start, backoff, true), Step::Survey);
        schedule.replace(start, [60, 90, 70].map(log).into());
        assert_eq!(schedule.next(start, backoff, false), Step::Wait(backoff));
        assert_eq!(schedule.next(start, backoff, true), Step::Clean(log(90)));
        schedule.add(log(65));
        let steps = [(); 4].map(|()| schedule.next(start + PACE_STEP, backoff, true));
        let [a, b, c] = [70, 65, 60].map(log).map(Step::Clean);
        assert_eq!(steps, [a, b, c, Step::Wait(PACE_STEP * 2)]);
        // A log that is always due cannot keep the others from being found.
        schedule.add(log(99));
        assert_eq!(schedule.next(start + backoff, backoff, true), Step::Survey);
    }

    #[test]
    fn what_was_taken_is_paid_off_at_the_rate() {
        let start = monotonic();
        let mut debt = Debt { bytes: 500.0, since: start };
        assert_eq!(debt.pay(start, 1000.0), Duration::from_millis(500));
        assert_eq!(debt.pay(start + Duration::from_millis(200), 1000.0).as_millis(), 300);
        assert_eq!(debt.pay(start + Duration::from_secs(9), 1000.0), Duration::ZERO);
        debt.bytes += 10.0;
        // What was not used is not saved up.
        assert_eq!(debt.pay(start + Duration::from_secs(9), 1000.0).as_millis(), 10);
        assert_eq!(debt.pay(start + Duration::from_secs(9), f64::MAX), Duration::ZERO);
    }

    #[test]
    fn a_stop_ends_the_wait_for_the_pace() {
        let cleaner = cleaner(&["log.cleaner.io.max.bytes.per.second=1"]);
        cleaner.took(1 << 40, &AtomicBool::new(true));
        cleaner.configure(&Settings::default());
        let begin = monotonic();
        cleaner.took(1 << 40, &AtomicBool::new(false));
        assert!(monotonic() - begin < Duration::from_secs(5), "without a rate there is none");
    }
}
