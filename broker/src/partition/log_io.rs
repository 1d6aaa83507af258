//! Starts the work that a partition's log asks for on the disk engine or the pool, and returns the
//! results to the log.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use storage::disk::{Completion, Op, Ticket};
use storage::log::{DirectoryFailed, Durability, LogIo, LogJob, LogJobDone};

use super::{Partition, Partitions, deliver, fail, progress};
use crate::core::Core;
use crate::core::events::PartitionEvent;
use crate::log_dirs::space::{Cost, Urgency};
use crate::runtime::background::Background;
use crate::runtime::device::SYNC_OPERATIONS;
use crate::runtime::host;
use crate::runtime::tasks::{self, Task};

/// A ticket holds the kind of its operation in this many bits, and above them the partition's slot.
const KIND_BITS: u32 = 16;
/// The kinds below these are the ids of direct writes.
const WRITE: u16 = 256;
const SYNC: u16 = 257;
/// Added to the id of a direct write that belongs to a [round](super::write_rounds).
const IN_ROUND: u16 = 512;
/// The wait after a job has lacked a descriptor or space.
const RETRY_BACKOFF: Duration = Duration::from_millis(200);
/// How long such jobs may delay a shutdown.
const SHUTDOWN_RETRY_TIMEOUT: Duration = Duration::from_secs(10);

/// Why a log is asked for work.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Visit {
    /// No other partition has work in this pass.
    Alone,
    OneOfSeveral,
    /// It has reached the front of the [queue of syncs](super::sync_queue).
    TurnToSync,
}

/// Starts the work of a partition's log.
pub(super) fn start_io(core: &Rc<Core>, partition: &Rc<Partition>, visit: Visit) {
    let mut replica = partition.replica.borrow_mut();
    if replica.is_offline() || partition.awaits_turn.get() {
        return;
    }
    replica.announce();
    let (written, was_cleaning) = (replica.log().written(), replica.log().is_cleaning());
    let may_defer = core.partitions.blocking_jobs.get() >= host::blocking_jobs_max();
    let size_bytes = replica.log().size_bytes();
    let (pacing, writes, device) =
        (&partition.pacing, &partition.space.writes, &partition.space.device);
    let policy = device.policy();
    replica.log_mut().set_sync_bytes(policy.sync_bytes);
    replica.log_mut().gather_appends(policy.gathers);
    if policy.prefers_page_cache {
        replica.log_mut().pause_direct_writes();
    }
    core.journals.take_staged(
        core,
        partition,
        replica.log_mut(),
        (may_defer, visit == Visit::Alone),
    );
    let ticket = |kind: u16| Ticket(u64::from(partition.slot) << KIND_BITS | u64::from(kind));
    let (rounds, is_small) =
        (&core.partitions.write_rounds, replica.log().has_small_direct_write());
    let may_write = !is_small || rounds.borrow_mut().admit(partition.directory, partition.slot);
    while may_write
        && let Some((id, op)) = replica.log_mut().next_direct_piece(pacing.piece_bytes(writes))
    {
        if is_small {
            rounds.borrow_mut().write_started(partition.directory);
        }
        if let Op::Write { chunks, .. } = &op {
            let bytes = chunks.iter().map(|chunk| chunk.len()).sum();
            pacing.note_write(writes, bytes);
            device.note_write(bytes, SYNC_OPERATIONS);
            core.shared.metrics.direct_written_bytes.inc_by(bytes as u64);
        }
        partition.in_flight.update(|count| count + 1);
        partition.activity(core).syncs.start();
        core.submit(ticket(u16::from(id) | if is_small { IN_ROUND } else { 0 }), op);
    }
    if replica.log().is_direct()
        && let direct_bytes @ 1.. = replica.log().size_bytes() - size_bytes
    {
        partition.space.refund(direct_bytes);
    }
    let gathered_bytes = policy.sync_bytes[0].map_or(0, |_| replica.log().gathered_bytes());
    let sync_queue = &core.partitions.sync_queue;
    let is_held = sync_queue.holds(partition, gathered_bytes, visit == Visit::TurnToSync);
    replica.log_mut().hold_sync(is_held);
    while let Some(io) = replica.log_mut().next_io() {
        partition.in_flight.update(|count| count + 1);
        if matches!(&io, LogIo::Sync { .. }) || matches!(&io, LogIo::Job(job) if job.is_sync()) {
            device.note_write(0, SYNC_OPERATIONS);
            sync_queue.started(partition, gathered_bytes);
        }
        match io {
            LogIo::Write { file, pos, chunks } => {
                let bytes = chunks.iter().map(|chunk| chunk.len()).sum();
                pacing.note_write(writes, bytes);
                device.note_write(bytes, 0);
                partition.activity(core).writes.start();
                let (ticket, op) = (ticket(WRITE), Op::Write { file, pos, chunks });
                match pacing.delay(writes, bytes) {
                    Some(delay) => submit_after(Rc::clone(core), delay, ticket, op),
                    None => core.submit(ticket, op),
                }
            }
            LogIo::Sync { file } => {
                partition
                    .is_sync_awaited
                    .set(replica.log().config().durability == Durability::Fsync);
                partition.sync_activity(core).start();
                pacing.note_sync_start();
                core.submit(ticket(SYNC), Op::SyncData { file });
            }
            LogIo::Job(job) => start_job(core, partition, job),
        }
    }
    let has_advanced = replica.log().written() > written;
    let is_buffered = has_advanced && partition.in_flight.get() == 0;
    // A cleaning that is stopped between two jobs ends without a completion.
    let has_stopped_cleaning = was_cleaning && !replica.log().is_cleaning();
    drop(replica);
    if has_stopped_cleaning {
        partition.stepped.notify_waiters();
    }
    if is_buffered {
        pacing.note_write(writes, 0);
    }
    if has_advanced {
        progress(core, partition);
    }
}

/// Handles work of a log that has found the disk full. The log retries it after its next tick.
#[cold]
fn stalled(core: &Rc<Core>, partition: &Partition, error: &DirectoryFailed) {
    core.shared.work_failed(partition.directory, error, Urgency::Append);
    let mut released = Vec::new();
    partition.replica.borrow_mut().release_stalled(&mut released);
    deliver(core, released);
}

fn submit_after(core: Rc<Core>, delay: Duration, ticket: Ticket, op: Op) {
    tasks::spawn(Task::Step, async move {
        tokio::time::sleep(delay).await;
        core.submit(ticket, op);
        core.turn.wake();
    });
}

/// Keeps an offline replica from holding back the journal, once its other work has ended.
pub(super) fn sync_if_offline(core: &Core, partition: &Partition) {
    let mut replica = partition.replica.borrow_mut();
    if replica.is_offline()
        && partition.in_flight.get() == 0
        && core.shared.directories.failure(partition.directory).is_none()
        && let Some(job) = replica.log_mut().last_sync()
    {
        partition.in_flight.set(1);
        start_job(core, partition, job);
    }
}

/// Removes expired segments in the background. Their log goes on meanwhile, and may close.
fn start_removal(core: &Core, partition: &Partition, removal: LogJob) {
    let (mailbox, topic, index) =
        (core.shared.mailbox(core.id).clone(), partition.topic.id, partition.index);
    core.shared.pool.spawn_in(Background::Expiry, move || {
        let Err(error) = removal.run().into_result() else { return };
        mailbox.answer(move |core| {
            let place = core.partitions.topic_by_id(topic).map(|topic| topic.place(index));
            if let Some(partition) = place.as_ref().and_then(super::Place::here) {
                fail(core, partition, &error);
            }
        });
    });
}

fn start_job(core: &Core, partition: &Partition, job: LogJob) {
    let (job, removal) = job.detach_removal();
    if let Some(removal) = removal {
        start_removal(core, partition, removal);
    }
    match job.name() {
        "roll" => partition.space.charge(Cost::ROLL),
        "seal" | "checkpoint" => partition.space.charge(Cost::SAVE),
        _ => {}
    }
    let mailbox = core.shared.mailbox(core.id).clone();
    let slot = partition.slot;
    let (is_slow, blocking) = (job.is_slow(), usize::from(job.blocks_appends()));
    core.partitions.blocking_jobs.update(|count| count + blocking);
    let disk = Arc::clone(partition.activity(core));
    let report = move |done| {
        mailbox.answer(move |core| {
            core.partitions.blocking_jobs.update(|count| count - blocking);
            core.partitions.job_done(core, slot, done);
        });
    };
    let directory = core.shared.directories.get(partition.directory);
    if let Some(directory) = directory.filter(|_| job.can_share_syncs()) {
        let (queued, id) = (directory.log_dir.queue_job(job, report), partition.directory);
        let directories = Arc::clone(&core.shared.directories);
        return core.shared.pool.spawn(move || {
            disk.jobs.start();
            directories.run_queued(id, queued, || disk.jobs.note_progress());
            disk.jobs.complete();
        });
    }
    let run = move || {
        let activity = if is_slow { &disk.bulk } else { &disk.jobs };
        activity.start();
        let (task, on_panic) =
            (if is_slow { Task::Compaction } else { Task::LogJob }, job.on_panic());
        let finish = |result| {
            activity.complete();
            match (result, on_panic) {
                (Ok(done), _) => report(done),
                (Err(_), Some(fail)) => report(fail(super::offline::panicked())),
                (Err(_), None) => tasks::propagate(),
            }
        };
        tasks::run_job(task, || job.run(), finish);
    };
    if is_slow {
        core.shared.pool.spawn_slow(run);
    } else {
        core.shared.pool.spawn(run);
    }
}

impl Partitions {
    /// Takes the end of a disk operation.
    pub(crate) fn io_done(&self, core: &Rc<Core>, completion: Completion) {
        let slot = u32::try_from(completion.ticket.0 >> KIND_BITS).ok();
        let Some(partition) = slot.and_then(|slot| self.in_slot(slot)) else {
            tracing::error!(
                ticket = completion.ticket.0,
                "disk operation completed for an unknown partition"
            );
            return;
        };
        partition.in_flight.update(|count| count - 1);
        let (kind, result) = (completion.ticket.0 % (1 << KIND_BITS), completion.result.map(drop));
        if kind & u64::from(IN_ROUND) != 0 {
            self.write_rounds.borrow_mut().write_done(partition.directory);
        }
        let outcome = {
            let mut replica = partition.replica.borrow_mut();
            let log = replica.log_mut();
            if let Ok(id) = u8::try_from(kind & !u64::from(IN_ROUND)) {
                partition.activity(core).syncs.complete();
                log.direct_write_done(id, result)
            } else if kind == u64::from(SYNC) {
                partition.sync_activity(core).complete();
                partition.pacing.note_sync_end();
                self.sync_queue.ended(&partition);
                log.sync_done(result)
            } else {
                partition.activity(core).writes.complete();
                log.write_done(result).map(|()| core.journals.append(&partition, log))
            }
        };
        self.after(core, &partition, outcome);
    }

    fn job_done(&self, core: &Rc<Core>, slot: u32, mut done: LogJobDone) {
        let Some(partition) = self.in_slot(slot) else { return };
        if done.is_sync() {
            self.sync_queue.ended(&partition);
            core.turn.wake();
        }
        if let Some(job) = done.take_retry() {
            if self.has_shutdown_waited(core) {
                // The journal stays, and the next start replays it.
                partition.in_flight.update(|count| count - 1);
                if let Err(error) = done.into_result() {
                    core.shared.take_directory_offline(partition.directory, &error);
                }
                return partition.stepped.notify_waiters();
            }
            if done.into_result().is_err_and(|error| error.is_disk_full()) {
                partition.space.note_full(Urgency::Append);
            }
            let core = Rc::clone(core);
            tasks::spawn(Task::Step, async move {
                tokio::time::sleep(RETRY_BACKOFF).await;
                start_job(&core, &partition, job);
            });
            return;
        }
        partition.in_flight.update(|count| count - 1);
        partition.new_files.take();
        let start = || partition.replica.borrow().log().durable_log_start();
        let before = start();
        let outcome = partition.replica.borrow_mut().log_mut().job_done(done);
        if start() > before {
            core.partition_event(&partition, PartitionEvent::LogStartMoved);
        }
        if partition.replica.borrow().log().is_log_start_deferred() {
            partition.space.note_full(Urgency::Freeing);
        }
        self.after(core, &partition, outcome);
    }

    fn has_shutdown_waited(&self, core: &Core) -> bool {
        core.shared.is_stopping()
            && core.now()
                >= *self.retry_deadline.get_or_init(|| core.now() + SHUTDOWN_RETRY_TIMEOUT)
    }

    fn after(
        &self,
        core: &Rc<Core>,
        partition: &Rc<Partition>,
        outcome: Result<(), DirectoryFailed>,
    ) {
        match outcome {
            Ok(()) => {
                progress(core, partition);
                let error = partition.replica.borrow_mut().log_mut().take_space_error();
                error.inspect(|error| stalled(core, partition, error));
                self.mark_dirty(core, partition);
            }
            Err(error) if partition.replica.borrow().is_offline() => {
                if !super::offline::is_panic(&error) {
                    core.shared.directory_failed(partition.directory, &error);
                }
            }
            Err(error) => fail(core, partition, &error),
        }
        sync_if_offline(core, partition);
        partition.stepped.notify_waiters();
    }
}
