//! Partitions that move between the log directories of this broker (KIP-113): a copy is made while the partition serves; then it
//! is closed for a moment, gets the rest, and is opened in its new place.
//!
//! ```text
//!   copy beside the log ─▶ close ─▶ the rest ─▶ the copy gets the name ─▶ the metadata says where ─▶ the old one goes ─▶ open
//! ```
//!
//! Whenever it ends early, the metadata names the directory that is whole; the next start removes the other, and begins the move
//! again if it had not got so far.

use std::cell::Cell;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::Duration;

use protocol_compat::ErrorCode;
use protocol_compat::ids::{DirectoryId, Offset, PartitionIndex};
use storage::copy::{CopyError, LogCopy, STEP_BYTES};
use storage::log::{LogSlice, ReadError};
use tokio::sync::Semaphore;

use super::{Partition, Place, place, reader};
use crate::core::Core;
use crate::core::shared::BrokerState;
use crate::kraft::assignments::assign;
use crate::log_dirs;
use crate::quota::resizable::WINDOW;
use crate::runtime::background::Background;
use crate::runtime::clock::monotonic;
use crate::runtime::device::{PIECE_BYTES, Priority};
use crate::runtime::tasks::{self, Task};

/// How often a move checks whether a truncation or compaction of its source has ended.
const STABLE_POLL: Duration = Duration::from_millis(10);
/// How often a move that has caught up checks whether the controller is back.
const CONTROLLER_POLL: Duration = Duration::from_millis(200);

/// A move that is wanted or under way.
#[derive(Debug)]
pub(crate) struct Move {
    /// Where to.
    pub to: DirectoryId,
    /// The first offset that the copy does not have.
    pub end: Cell<Offset>,
    /// The copy's size.
    pub size_bytes: Cell<u64>,
    is_cancelled: Cell<bool>,
    /// The move no longer waits for its turn.
    is_started: Cell<bool>,
}

impl Partition {
    /// Compaction must wait while this holds. It could remove a tombstone or a transaction marker
    /// from the source after the copy has taken the records that they apply to.
    /// A mirror's return copies the log too.
    pub(crate) fn is_being_copied(&self, core: &Core) -> bool {
        self.moving.borrow().as_ref().is_some_and(|moving| moving.is_started.get())
            || super::mirrored::awaits_return(core, self)
            || super::mirrored::awaits_resync(core, self)
    }
}

/// The moves of a core wait for each other.
#[derive(Debug)]
pub(crate) struct Moves(Semaphore);

impl Default for Moves {
    fn default() -> Self {
        Self(Semaphore::new(1))
    }
}

/// Why a move ended early.
#[derive(Debug, thiserror::Error)]
enum Ended {
    #[error("the move was cancelled")]
    Cancelled,
    #[error("the replica is no longer on this broker")]
    Gone,
    /// It follows another leader, who lacks some of what was copied.
    #[error("source log was truncated during the move")]
    Cut,
    #[error("the target log directory has too little free space")]
    NoSpace,
    #[error("the broker is stopping")]
    Stopping,
    #[error("the controller rejected the directory assignment")]
    Refused,
    #[error("{0}")]
    Copy(#[from] CopyError),
}

/// Sees to it that a partition of this core gets into a directory. The answer says that it was heard, not that it is done.
pub(crate) fn start(
    core: &Rc<Core>,
    topic: &str,
    index: PartitionIndex,
    to: DirectoryId,
) -> Result<(), ErrorCode> {
    let place = core.partitions.topic_by_name(topic).map(|topic| topic.place(index));
    let partition = match place {
        Some(Place::Online(partition) | Place::Following(partition)) => partition,
        None | Some(Place::Absent) => return Err(ErrorCode::UnknownTopicOrPartition),
        Some(Place::Offline) => return Err(ErrorCode::KafkaStorageError),
        Some(Place::NotLeader | Place::Opening | Place::Remote(_)) => {
            return Err(ErrorCode::ReplicaNotAvailable);
        }
    };
    let mut moving = partition.moving.borrow_mut();
    if moving.as_ref().is_some_and(|moving| moving.to == to) {
        return Ok(());
    }
    if let Some(other) = moving.take() {
        other.is_cancelled.set(true);
    }
    if partition.directory != to {
        let wanted = Rc::new(Move {
            to,
            end: Cell::new(Offset(0)),
            size_bytes: Cell::new(0),
            is_cancelled: Cell::new(false),
            is_started: Cell::new(false),
        });
        *moving = Some(Rc::clone(&wanted));
        let (core, partition) = (Rc::clone(core), Rc::downgrade(&partition));
        tasks::spawn(Task::ReplicaMove, async move { run(&core, &partition, &wanted).await });
    }
    Ok(())
}

async fn run(core: &Rc<Core>, partition: &Weak<Partition>, moving: &Rc<Move>) {
    let Ok(_turn) = tasks::idle(core.moves.0.acquire()).await else { return };
    let Some(name) = partition.upgrade().map(|partition| partition.name()) else { return };
    let began = monotonic();
    moving.is_started.set(true);
    let ended = loop {
        let ended = match copy(core, partition, moving).await {
            Ok(copied) => switch(core, partition, moving, copied).await,
            Err(ended) => Err(ended),
        };
        if !matches!(ended, Err(Ended::Cut)) {
            break ended;
        }
    };
    if let Some(partition) = partition.upgrade() {
        let mut current = partition.moving.borrow_mut();
        if current.as_ref().is_some_and(|current| Rc::ptr_eq(current, moving)) {
            *current = None;
        }
    }
    match ended {
        Ok(()) => {
            let seconds = (monotonic() - began).as_secs_f64();
            tracing::info!(partition = %name, directory = %moving.to, bytes = moving.size_bytes.get(), seconds, "moved replica to another log directory");
        }
        Err(error) => {
            tracing::warn!(partition = %name, directory = %moving.to, %error, "failed to move replica to another log directory");
            if let Ended::Copy(CopyError::Target(failure)) = &error {
                core.shared.directory_failed(moving.to, failure);
            }
        }
    }
}

/// Stops a compaction, and waits until neither that nor a truncation changes the source's files.
async fn await_stable(partition: &Weak<Partition>, moving: &Move) -> Result<(), Ended> {
    while !moving.is_cancelled.get() {
        {
            let partition = partition.upgrade().ok_or(Ended::Gone)?;
            let mut replica = partition.replica.borrow_mut();
            if replica.is_offline() {
                return Err(Ended::Gone);
            }
            let log = replica.log_mut();
            log.stop_cleaning();
            if !log.is_cleaning() && !log.is_cutting() {
                return Ok(());
            }
        }
        tokio::time::sleep(STABLE_POLL).await;
    }
    Err(Ended::Cancelled)
}

/// Copies until little is left.
async fn copy(
    core: &Rc<Core>,
    partition: &Weak<Partition>,
    moving: &Move,
) -> Result<LogCopy, Ended> {
    await_stable(partition, moving).await?;
    let (directories, now, to) =
        (Arc::clone(&core.shared.directories), core.wall_clock(), moving.to);
    // The operator may have just made room for this move.
    let (all, mark) = (Arc::clone(&directories), core.config().low_space_bytes);
    core.shared.pool.call(move || all.refresh_space(mark)).await.map_err(|_| Ended::Stopping)?;
    let space = directories.space(to);
    let begin = {
        let partition = partition.upgrade().ok_or(Ended::Gone)?;
        if !space.has_spare(partition.replica.borrow().log().size_bytes()) {
            return Err(Ended::NoSpace);
        }
        let (id, config) = (partition.topic.id, partition.topic.config().log.clone());
        let partition = partition.topic.partition_name(partition.index);
        move || directories.begin_copy(to, &partition, id, config, now)
    };
    let mut copy = core.shared.pool.call(begin).await.map_err(|_| Ended::Stopping)??;
    loop {
        let next = |partition: &Partition| match check_target(core, to) {
            _ if moving.is_cancelled.get() => Ok(Err(Ended::Cancelled)),
            Err(ended) => Ok(Err(ended)),
            Ok(()) if !copy.follows(partition.replica.borrow().log()) => Ok(Err(Ended::Cut)),
            Ok(()) => next_slice(partition, copy.end(), space.device.is_pacing()).map(Ok),
        };
        let read = reader::read(core, partition, Some(Priority::Maintenance), next)
            .await
            .unwrap_or_else(|code| {
                Err(match partition.strong_count() {
                    0 => Ended::Gone,
                    _ if core.shared.is_stopping() => Ended::Stopping,
                    _ => CopyError::Source(code.name().to_owned()).into(),
                })
            });
        let step = match read {
            // The switch needs the controller, and the partition is closed until that responds.
            Ok(None) if core.shared.is_unheard() => {
                tokio::time::sleep(CONTROLLER_POLL).await;
                Ok(())
            }
            Ok(None) => return Ok(copy),
            Ok(Some(slice)) if !space.take_spare(slice.len.into()) => Err(Ended::NoSpace),
            Ok(Some(slice)) => {
                let now = core.wall_clock();
                core.shared.throttles.moves.charge(slice.len.into());
                let turn = space.device.join(Priority::Maintenance, slice.len.into());
                space.device.wait(turn).await;
                let take = move || {
                    let taken = copy.take(&slice, now);
                    let taken = taken.and_then(|()| turn.map_or(Ok(()), |_| copy.sync()));
                    (copy, taken)
                };
                let (back, taken) = core
                    .shared
                    .pool
                    .call_in(Background::Transfer, take)
                    .await
                    .map_err(|_| Ended::Stopping)?;
                copy = back;
                moving.end.set(copy.end());
                moving.size_bytes.set(copy.size_bytes());
                wait(core, moving).await;
                taken.map_err(Ended::from)
            }
            Err(ended) => Err(ended),
        };
        if let Err(mut ended) = step {
            // A read that overlapped a truncation may have failed for that reason alone.
            if matches!(ended, Ended::Copy(CopyError::Source(_)))
                && partition.upgrade().is_some_and(|it| !copy.follows(it.replica.borrow().log()))
            {
                ended = Ended::Cut;
            }
            discard(core, moving.to, copy).await;
            return Err(ended);
        }
    }
}

/// A directory that has failed may still accept the copy's writes.
fn check_target(core: &Core, to: DirectoryId) -> Result<(), Ended> {
    let failure = core.shared.directories.failure(to);
    failure.map_or(Ok(()), |failure| Err(CopyError::Target(failure.clone()).into()))
}

/// None when so little is left that the partition may be closed for it.
fn next_slice(
    partition: &Partition,
    from: Offset,
    is_paced: bool,
) -> Result<Option<LogSlice>, ReadError> {
    let step_bytes = if is_paced { PIECE_BYTES as u32 } else { STEP_BYTES };
    let mut replica = partition.replica.borrow_mut();
    let log = replica.log_mut();
    // Retention may have been faster than the copy.
    let (from, end) = (from.max(log.local_log_start_offset()), log.written());
    let slice = log.read(from, step_bytes, end, true)?;
    // A slice ends with its segment: a short one says little unless it is of the last.
    let is_last = from >= log.active_segment_offset();
    let is_little = slice.len == 0 || is_last && slice.len < step_bytes / 4;
    Ok((!is_little).then_some(slice))
}

/// Waits until the rate allows more, which may change meanwhile.
async fn wait(core: &Core, moving: &Move) {
    while let Some(wait) = core.shared.throttles.moves.try_take(0) {
        if moving.is_cancelled.get() || check_target(core, moving.to).is_err() {
            return;
        }
        tokio::time::sleep(wait.min(WINDOW)).await;
    }
}

async fn discard(core: &Core, directory: DirectoryId, copy: LogCopy) {
    let directories = Arc::clone(&core.shared.directories);
    let _ = core
        .shared
        .pool
        .call_in(Background::Expiry, move || directories.drop_copy(directory, copy))
        .await;
}

/// Closes the partition, and opens it in the new place.
async fn switch(
    core: &Rc<Core>,
    partition: &Weak<Partition>,
    moving: &Move,
    mut copy: LogCopy,
) -> Result<(), Ended> {
    // Its topic is not deleted, and no other gets its name, in the middle of it.
    let _still = tasks::idle(core.updates.hold()).await;
    let here = partition.upgrade().filter(|partition| {
        let place = partition.topic.place(partition.index);
        place.here().is_some_and(|here| Rc::ptr_eq(here, partition))
    });
    if here.as_ref().is_some_and(|here| !copy.follows(here.replica.borrow().log())) {
        // A partition that is closed waits for all who hold it.
        drop(here);
        discard(core, moving.to, copy).await;
        return Err(Ended::Cut);
    }
    let Some(here) = here.filter(|_| !moving.is_cancelled.get()) else {
        discard(core, moving.to, copy).await;
        return Err(Ended::Gone);
    };
    let (topic, index, old) = (Rc::clone(&here.topic), here.index, here.directory);
    let Some(mut log) = core.partitions.close(core, here, Place::Opening).await else {
        topic.set_place(index, Place::Offline);
        discard(core, moving.to, copy).await;
        return Err(Ended::Gone);
    };
    let (name, directories, now) =
        (topic.partition_name(index), Arc::clone(&core.shared.directories), core.wall_clock());
    let (to, recent_batches) = (moving.to, log.recent_batches());
    let finish = move || {
        let whole = copy.take_rest(&mut log, now);
        let size = copy.size_bytes();
        // Closed in any case: it is opened again, here or there.
        let closed = directories.close_log(old, &name.topic, name.partition, log);
        let finished = match whole {
            Ok(()) => directories.finish_copy(to, &name, copy).map_err(CopyError::from),
            Err(error) => {
                directories.drop_copy(to, copy);
                Err(error)
            }
        };
        (closed, finished.map(|()| size))
    };
    let (closed, finished) = core.shared.pool.call(finish).await.map_err(|_| Ended::Stopping)?;
    let assigned = async {
        moving.size_bytes.set(finished?);
        check_target(core, to)?;
        tokio::select! {
            is_assigned = assign(core, topic.id, index, to) => is_assigned.then_some(()).ok_or(Ended::Refused)?,
            () = shutting_down(core) => return Err(Ended::Stopping),
        }
        // The source is deleted next. If it stays, its reopening corrects the assignment.
        check_target(core, to)
    };
    let outcome = assigned.await;
    if let Err(failure) = closed {
        core.shared.directory_failed(old, &failure);
    }
    if matches!(outcome, Err(Ended::Stopping)) {
        // The controller may yet accept the request. The next start keeps the log that it names.
        topic.set_place(index, Place::NotLeader);
        return outcome;
    }
    let (new, needless) = if outcome.is_ok() { (to, old) } else { (old, to) };
    log_dirs::discard(core, needless, vec![(topic.partition_name(index), None)]).await;
    core.shared.directories.closed(new);
    place::open_in(core, &topic, index, new).await;
    // Producers now retry the requests that the close rejected.
    if let Some(partition) = topic.place(index).here() {
        partition.replica.borrow_mut().log_mut().adopt(recent_batches);
    }
    outcome
}

/// Completes when the cores close their logs, which waits for a switch.
async fn shutting_down(core: &Core) {
    while core.shared.state.get() < BrokerState::ShuttingDown {
        tokio::time::sleep(CONTROLLER_POLL).await;
    }
}

/// Begins again what the last process did not finish. Once all partitions are open.
pub(crate) async fn resume(core: &Rc<Core>) {
    for (to, topic_id, index) in core.shared.directories.unfinished_moves() {
        let owner = core.owner_of(topic_id, index);
        let resumed = core.on_core(owner, move |core| {
            let topic = core.partitions.topic_by_id(topic_id);
            topic.map(|topic| start(core, &topic.name, index, to))
        });
        if let Ok(Some(Err(code))) = resumed.await {
            tracing::warn!(?code, directory = %to, partition = %index, "failed to resume replica move");
        }
    }
}
