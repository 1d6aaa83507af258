//! Reads a partition of this core. The disk engine reads the records that are not in memory, the
//! pool loads anything else, and the read is retried.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::{Rc, Weak};
use std::sync::Arc;

use protocol_compat::ErrorCode;
use storage::disk::{Completion, Done, File, Ticket};
use storage::log::{Log, LogSlice, PendingRead, ReadError};
use tokio::sync::Notify;

use super::Partition;
use super::read_error::{report, report_io};
use crate::core::Core;
use crate::health::watchdog::DiskActivity;

/// A smaller slice is assumed to be in the page cache, as that of a consumer at the tail always is.
const PROBE_BYTES_MIN: u32 = 32 << 10;

/// After so many reads of the engine the pool takes over, so that competing readers cannot keep
/// each other from ending.
const ENGINE_WAITS_MAX: usize = 64;
/// The bit that marks the tickets of reads.
const READ: u64 = 1 << 63;

#[derive(Debug)]
struct InFlight {
    partition: Weak<Partition>,
    read: PendingRead,
    disk: Arc<DiskActivity>,
    done: Rc<Notify>,
}

/// The reads of a core's disk engine. They can outlive their partitions.
#[derive(Debug, Default)]
pub(crate) struct Reads {
    count: Cell<u64>,
    in_flight: RefCell<BTreeMap<Ticket, InFlight>>,
}

impl Reads {
    /// Starts the reads that the partition's log has planned.
    pub(crate) fn start(&self, core: &Core, partition: &Rc<Partition>) {
        while let Some((read, op)) = partition.replica.borrow_mut().log_mut().next_read() {
            let ticket = Ticket(READ | self.count.replace(self.count.get() + 1));
            let (disk, done) = (Arc::clone(partition.activity(core)), partition.read_done());
            disk.bulk.start();
            let read = InFlight { partition: Rc::downgrade(partition), read, disk, done };
            self.in_flight.borrow_mut().insert(ticket, read);
            core.submit(ticket, op);
            // Ticks release the memory once the reader has gone.
            core.partitions.activate(partition);
            core.turn.wake();
        }
    }

    /// Takes the completion of a read, or gives back the completion of another operation.
    pub(crate) fn io_done(&self, core: &Core, completion: Completion) -> Option<Completion> {
        let in_flight = self.in_flight.borrow_mut().remove(&completion.ticket);
        let Some(InFlight { partition, read, disk, done }) = in_flight else {
            return Some(completion);
        };
        disk.bulk.complete();
        if let Ok(Done::Read(bytes)) = &completion.result {
            core.shared.metrics.cold_read_bytes.inc_by(bytes.len() as u64);
        }
        if let Some(partition) = partition.upgrade() {
            partition.replica.borrow_mut().log_mut().read_done(read, completion.result);
        }
        done.notify_waiters();
        None
    }
}

impl Partition {
    fn read_done(&self) -> Rc<Notify> {
        Rc::clone(self.read_done.get_or_init(Rc::default))
    }
}

/// Calls `attempt` until it no longer needs the disk. Damage takes the replica offline.
///
/// The reference is weak, so that closing the partition does not wait for the disk.
pub(crate) async fn read<T>(
    core: &Rc<Core>,
    partition: &Weak<Partition>,
    mut attempt: impl FnMut(&Partition) -> Result<T, ReadError>,
) -> Result<T, ErrorCode> {
    let open = || partition.upgrade().ok_or(ErrorCode::NotLeaderOrFollower);
    let mut engine_waits = 0..ENGINE_WAITS_MAX;
    loop {
        let result = attempt(&*open()?);
        let cold = match result {
            Ok(value) => {
                core.partitions.reads.start(core, &open()?);
                return Ok(value);
            }
            Err(ReadError::Cold(cold)) => cold,
            Err(error) => return Err(report(core, &open()?, &error)),
        };
        if engine_waits.next().is_some() && open()?.replica.borrow_mut().log_mut().start_read(&cold)
        {
            core.partitions.reads.start(core, &open()?);
            let done = open()?.read_done();
            done.notified().await;
            continue;
        }
        let disk = Arc::clone(open()?.activity(core));
        let warm = move || {
            disk.bulk.start();
            let warmed = cold.warm();
            disk.bulk.complete();
            warmed
        };
        let warmed = core.shared.pool.call_long(warm).await;
        if let Err(cause) = warmed.map_err(|_| ErrorCode::NotLeaderOrFollower)? {
            report_io(core, &open()?, cause)?;
        }
    }
}

/// Whether a part of a slice has left the page cache. Sending it would block the core.
pub(crate) fn is_evicted(slice: &LogSlice) -> bool {
    slice.len >= PROBE_BYTES_MIN && !File::is_cached(&*slice.file, slice.pos, slice.len)
}

/// Fails as cold if a slice is evicted, but only once, so that memory pressure cannot keep a read
/// from ending.
pub(crate) fn reload_once(
    log: &Log,
    slice: Option<&LogSlice>,
    is_reloaded: &mut bool,
) -> Result<(), ReadError> {
    let Some(slice) = slice.filter(|it| !*is_reloaded && is_evicted(it)) else { return Ok(()) };
    *is_reloaded = true;
    Err(ReadError::Cold(log.cold_slice(slice)))
}
