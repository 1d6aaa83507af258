//! A return: writes the records after a partition's cut to the source, as an ordinary producer.
//!
//! ```text
//! exact.rs        each batch and each marker at its own offset
//! translated.rs   the remaining committed records, once that has become impossible
//! target.rs       the requests to the source
//! ```

mod exact;
mod target;
mod translated;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::rc::{Rc, Weak};
use std::time::Duration;

use controller::mirror::{self, NoteChange, PartitionNote, Phase};
use kelda_client::mirror::{CopyState, PartitionStatus};
use protocol_compat::batch::produce::CheckedBatch;
use protocol_compat::hot::replication::Place as Key;
use protocol_compat::ids::{LeaderEpoch, Offset};
use storage::log::AbortedTransaction;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep};

use self::target::Target;
use self::translated::Translated;
use super::halt::{Behind, Failure, Halt, Stop, Unequal, Wait};
use super::link::LocalLink;
use super::local;
use super::rules::batches;
use super::rules::replay::Replay;
use crate::core::Core;
use crate::partition::{Partition, mirrored};
use crate::runtime::backoff::Backoff;
use crate::runtime::budget::Kind;
use crate::runtime::tasks::{self, Task};

const READ_BYTES: usize = 1 << 20;
const IDLE_PAUSE: Duration = Duration::from_millis(200);
/// How long a coordinator or the controller may take for one step.
const STEP_TIME_MAX: Duration = Duration::from_secs(10);
/// Outdated metadata of the source is replaced within this time, so a failure that outlasts it stays.
const LASTING_TIME: Duration = Duration::from_secs(30);
/// The source has aborted the transactions of a cancelled return by then.
const CLOSING_TIME_MAX: Duration = Duration::from_secs(900);
/// Bounds the memory of [`WriteBack::translate`].
const LOOKUPS_MAX: usize = 100_000;

/// The memory for the records that one core's returns of a link have read, in KiB.
pub(super) struct ReadMemory(std::sync::Arc<Semaphore>, usize);

impl ReadMemory {
    pub(super) fn new(core: &Core) -> Self {
        let bytes = core.shared.memory.limit(Kind::Mirror) / core.shared.placement.cores().count();
        let kib = (bytes >> 11).max(READ_BYTES >> 10);
        Self(Semaphore::new(kib).into(), kib)
    }

    fn permits(&self, bytes: usize) -> u32 {
        bytes.div_ceil(1 << 10).min(self.1).try_into().unwrap_or(u32::MAX)
    }
}

#[derive(Default)]
struct Progress {
    /// In this leader epoch, the source has the records below this local offset.
    end: Cell<Option<(LeaderEpoch, Offset)>>,
    problem: RefCell<Option<String>>,
    is_stopped: Cell<bool>,
    is_unequal: Cell<bool>,
    /// The local offsets that coordinators have asked for, and their translations.
    lookups: RefCell<BTreeMap<i64, Option<i64>>>,
}

/// Dropping it ends its task.
pub(super) struct WriteBack {
    /// The last one for which it was assigned.
    leader_epoch: Cell<LeaderEpoch>,
    progress: Rc<Progress>,
    task: Option<AbortHandle>,
}

impl Drop for WriteBack {
    fn drop(&mut self) {
        self.task.iter().for_each(AbortHandle::abort);
    }
}

impl WriteBack {
    pub(super) fn start(
        core: &Rc<Core>,
        link: &Rc<LocalLink>,
        partition: &Rc<Partition>,
        note: PartitionNote,
    ) -> Self {
        let (progress, replica) = (Rc::<Progress>::default(), partition.replica.borrow());
        let stopped = note.stopped.clone().filter(|_| !note.is_closing);
        progress.is_stopped.set(stopped.is_some());
        progress.is_unequal.set(note.needs_translation);
        progress.problem.replace(stopped.map(|(_, reason)| reason));
        let (log, leader_epoch) = (replica.log(), replica.leader_epoch());
        let cut = partition.topic.mirrored().and_then(|it| mirrored::cut_offset(log, &it));
        let task = cut.filter(|_| !progress.is_stopped.get()).map(|cut| {
            let writer = Writer {
                core: Rc::clone(core),
                link: Rc::clone(link),
                partition: Rc::downgrade(partition),
                key: (partition.topic.id, partition.index),
                target: Target::new(link, (partition.topic.name.clone(), partition.index.0)),
                leader_epoch,
                progress: Rc::clone(&progress),
                note,
                cut,
                is_cut_exact: log.log_start_offset() < cut || cut == Offset(0),
                replay: Replay::new(cut),
                translated: None,
                closing: None,
                is_probed: false,
            };
            tasks::spawn(Task::MirrorWriteBack, writer.run()).abort_handle()
        });
        Self { leader_epoch: Cell::new(leader_epoch), progress, task }
    }

    /// Whether this work also serves the leader's current epoch. It then need not read the log again.
    pub(super) fn continues_in(&self, epoch: LeaderEpoch) -> bool {
        self.leader_epoch.replace(epoch) == epoch
            || self.task.as_ref().is_some_and(|it| !it.is_finished())
    }

    /// The source's offset for a local one. The first call for an offset starts its lookup.
    pub(super) fn translate(&self, offset: i64) -> Option<i64> {
        let mut lookups = self.progress.lookups.borrow_mut();
        if lookups.len() >= LOOKUPS_MAX {
            lookups.clear();
        }
        *lookups.entry(offset).or_default()
    }

    pub(super) fn report(&self, phase: Phase, report: &mut PartitionStatus) {
        if !phase.is_writing_back() {
            return;
        }
        let end = self.progress.end.get().filter(|(epoch, _)| epoch.0 == report.leader_epoch);
        (report.source_end, report.needs_translation) =
            (end.map(|(_, it)| it.0), self.progress.is_unequal.get());
        report.problem.clone_from(&self.progress.problem.borrow());
        report.lag =
            report.source_end.map(|end| (report.high_watermark - end).try_into().unwrap_or(0));
        let is_written = report.source_end >= Some(report.last_stable) && report.problem.is_none();
        let is_final = phase == Phase::Returning && is_written;
        report.state = match self.progress.is_stopped.get() {
            true => CopyState::Stopped,
            false if is_final && report.last_stable == report.log_end => CopyState::Returned,
            false => CopyState::Returning,
        };
        if is_final && report.last_stable < report.high_watermark {
            report.awaited = Some(Behind::Transaction(report.last_stable).to_string());
        }
    }
}

/// Batches of the local log, with the memory that they take.
struct Chunk {
    batches: Vec<CheckedBatch>,
    aborted: Vec<AbortedTransaction>,
    _memory: Option<OwnedSemaphorePermit>,
}

struct Writer {
    core: Rc<Core>,
    link: Rc<LocalLink>,
    partition: Weak<Partition>,
    key: Key,
    target: Target,
    leader_epoch: LeaderEpoch,
    progress: Rc<Progress>,
    /// As of the attempt's start, or of the last change that the writer has awaited.
    note: PartitionNote,
    cut: Offset,
    /// Otherwise retention may have passed the cut, which is then too high.
    is_cut_exact: bool,
    replay: Replay,
    translated: Option<Translated>,
    /// When the return was cancelled.
    closing: Option<Instant>,
    /// The source has begun a transaction without taking an offset.
    is_probed: bool,
}

impl Writer {
    async fn run(mut self) {
        let (mut backoff, mut failing_since) = (Backoff::default(), None);
        loop {
            self.link.resumed().await;
            let before = self.progress.end.get();
            let Err(halt) = self.attempt().await;
            if self.progress.end.get() != before {
                (backoff, failing_since) = (Backoff::default(), None);
            }
            let is_lasting = matches!(&halt, Halt::Retriable(it) if it.is_lasting());
            failing_since = is_lasting.then(|| failing_since.unwrap_or_else(Instant::now));
            let is_late = self.closing.is_some_and(|since| since.elapsed() >= CLOSING_TIME_MAX);
            let stop = match halt {
                _ if is_late => {
                    return self.note(|it| (it.is_closed, it.needs_translation) = (true, true));
                }
                Halt::Done => return,
                Halt::Waiting(Wait::NewEpoch) => continue,
                Halt::Waiting(_) => None,
                Halt::Retriable(it)
                    if failing_since.is_some_and(|at| at.elapsed() >= LASTING_TIME) =>
                {
                    Some(target::lasting(it, self.cut))
                }
                Halt::Retriable(it) => {
                    self.progress.problem.replace(Some(it.to_string())).and(None)
                }
                Halt::NeedsOperator(stop) => Some(stop),
            };
            // An open transaction would hold up the source's consumers. A cancellation repeats a failure.
            if matches!(stop, Some(Stop::Unequal(_)))
                && self.note.translation.is_none()
                && self.log().is_ok()
            {
                let _ = self.target.fence(&self.note.producers).await;
            }
            if stop.is_some_and(|stop| self.stops(&stop)) {
                return;
            }
            self.target.forget_coordinators();
            self.link.source.outdated.notify_one();
            backoff.pause().await;
        }
    }

    /// Returns false if the writer continues in another way.
    fn stops(&mut self, stop: &Stop) -> bool {
        let partition = format!("{}-{}", self.target.name.0, self.target.name.1);
        let is_unequal = matches!(stop, Stop::Unequal(_));
        let translates = self
            .partition
            .upgrade()
            .and_then(|it| it.topic.mirrored())
            .is_some_and(|it| it.translates);
        self.progress.is_unequal.update(|it| it || is_unequal || self.closing.is_some());
        if self.closing.is_some() || is_unequal && translates {
            tracing::info!(mirror = %self.link.name, %partition, "the return cannot keep the offsets: {stop}");
            return false;
        }
        tracing::warn!(mirror = %self.link.name, %partition, "stopped writing back: {stop}");
        self.note(|it| {
            (it.stopped, it.needs_translation) =
                (Some((stop.cause(), stop.to_string())), is_unequal)
        });
        self.progress.problem.replace(Some(stop.to_string()));
        self.progress.is_stopped.set(true);
        true
    }

    async fn attempt(&mut self) -> Result<Infallible, Halt> {
        let partition = self.partition.upgrade().ok_or(Halt::Done)?;
        let topic = partition.topic.mirrored().ok_or(Halt::Done)?;
        self.leader_epoch = partition.replica.borrow().leader_epoch();
        drop(partition);
        self.reload_note();
        self.closing = self.note.is_closing.then(|| self.closing.unwrap_or_else(Instant::now));
        let is_unequal = self.progress.is_unequal.get() || self.note.needs_translation;
        if !topic.phase.is_writing_back() && self.closing.is_none() {
            return Err(Wait::Metadata.into());
        }
        if self.closing.is_some() {
            let is_exact = !is_unequal && self.note.stopped.is_none();
            match is_exact {
                true => self.write_exactly().await?,
                false => self.target.fence(&self.note.producers).await?,
            }
            self.note(|it| (it.is_closed, it.needs_translation) = (true, !is_exact));
            return Err(Halt::Done);
        }
        if self.link.source.view().is_recreated(&self.target.name.0, topic.source_id.as_deref()) {
            return Err(Stop::Recreated.into());
        }
        self.progress.is_unequal.set(is_unequal);
        match (is_unequal, topic.translates) {
            (false, _) => self.write_exactly().await.and(Err(Halt::Done)),
            (true, true) => self.write_translated().await,
            (true, false) => Err(Unequal::Earlier.into()),
        }
    }

    fn reload_note(&mut self) {
        self.note = mirror::note(&self.core.image(), self.key.0, self.key.1);
    }

    fn note(&self, change: impl FnOnce(&mut NoteChange)) {
        self.link.note(self.key, self.leader_epoch, change);
    }

    /// Waits until the controller has recorded a change of the note, or that of another leader.
    async fn await_note(
        &mut self,
        is_recorded: impl Fn(&PartitionNote) -> bool,
    ) -> Result<(), Halt> {
        let start = Instant::now();
        while !is_recorded(&self.note) {
            pause_within(start, Failure::Unrecorded).await?;
            self.log()?;
            self.reload_note();
        }
        Ok(())
    }

    /// The log start offset, the last stable offset and the high watermark, while this broker may
    /// act as the leader.
    fn log(&self) -> Result<(Offset, Offset, Offset), Halt> {
        let partition = self.partition.upgrade().ok_or(Halt::Done)?;
        let replica = partition.replica.borrow();
        if replica.leader_epoch() != self.leader_epoch {
            return Err(Wait::NewEpoch.into());
        }
        if self.core.shared.is_unheard() {
            return Err(Failure::Isolated.into());
        }
        if !replica.knows_high_watermark() {
            return Err(Wait::Commit.into());
        }
        if self.link.definition().settings.paused {
            return Err(Wait::Paused.into());
        }
        let log = replica.log();
        Ok((log.log_start_offset(), log.last_stable_offset(), log.high_watermark()))
    }

    fn reached(&self, end: Offset) {
        self.progress.end.set(Some((self.leader_epoch, end)));
        self.progress.problem.take();
    }

    /// The partitions of a core share their memory. With `is_stable`, see [`local::read_with_aborts`].
    async fn read(&self, offset: Offset, is_stable: bool) -> Result<Chunk, Failure> {
        let memory = &self.link.read_memory;
        let share = (memory.1 << 10) / self.link.work.borrow().len().max(1);
        let (max_bytes, mut size) = (share.clamp(1 << 10, READ_BYTES), 0);
        loop {
            let permits = memory.permits(size.max(max_bytes));
            let _memory = tasks::idle(memory.0.clone().acquire_many_owned(permits)).await.ok();
            let (records, aborted) = local::read_with_aborts(
                &self.core,
                &self.partition,
                (offset, max_bytes),
                is_stable,
            )
            .await?;
            // The first batch may be larger than the share.
            size = records.len();
            if memory.permits(size) <= permits {
                return Ok(Chunk { batches: batches::all_plain(records)?, aborted, _memory });
            }
        }
    }
}

async fn pause_within(start: Instant, failure: Failure) -> Result<(), Failure> {
    if start.elapsed() >= STEP_TIME_MAX {
        return Err(failure);
    }
    sleep((start.elapsed() / 4).clamp(Duration::from_millis(1), IDLE_PAUSE)).await;
    Ok(())
}
