//! Runs the reads that logs have planned on the core's disk engine, a few at a time.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::{Duration, Instant};

use protocol_compat::ids::DirectoryId;
use storage::disk::{Completion, Op, Ticket};
use storage::log::PendingRead;
use tokio::sync::Notify;

use super::Partition;
use crate::core::Core;
use crate::health::watchdog::DiskActivity;

/// The bit that marks the tickets of reads.
const READ: u64 = 1 << 63;
/// A durable write waits for the reads that are ahead of it at the device, so a core has at most
/// this much in flight for each log directory, and twice as much while it has no such writes.
const IN_FLIGHT_BYTES_MAX: usize = 2 << 20;
/// How often a core that reads checks for durable writes.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// The least that a read counts for, which bounds their number.
const READ_BYTES_MIN: usize = 32 << 10;

#[derive(Debug)]
struct Read {
    partition: Weak<Partition>,
    directory: DirectoryId,
    pending: PendingRead,
    bytes: usize,
    disk: Arc<DiskActivity>,
    done: Rc<Notify>,
}

#[derive(Debug, Default)]
struct Queue {
    waiting: VecDeque<(Read, Op)>,
    in_flight_bytes: usize,
    limit_bytes: usize,
    /// The time of the last check, and the directory's syncs by then.
    checked: Option<(Instant, u64)>,
}

#[derive(Debug, Default)]
struct State {
    queues: BTreeMap<DirectoryId, Queue>,
    in_flight: BTreeMap<Ticket, Read>,
    count: u64,
}

/// The reads of one core. They can outlive their partitions.
#[derive(Debug, Default)]
pub(crate) struct DiskReads(RefCell<State>);

impl DiskReads {
    /// Takes the reads that the partition's log has planned.
    pub(crate) fn start(&self, core: &Core, partition: &Rc<Partition>) {
        while let Some((pending, op)) = partition.replica.borrow_mut().log_mut().next_read() {
            let read = Read {
                partition: Rc::downgrade(partition),
                directory: partition.directory,
                pending,
                bytes: if let Op::Read { len, .. } = op { len } else { 0 },
                disk: Arc::clone(partition.activity(core)),
                done: partition.read_done(),
            };
            let mut state = self.0.borrow_mut();
            state.queues.entry(partition.directory).or_default().waiting.push_back((read, op));
            state.submit(core, partition.directory);
            // Ticks release the memory once the reader has gone.
            core.partitions.activate(partition);
        }
    }

    /// Takes the completion of a read, or gives back the completion of another operation.
    pub(crate) fn io_done(&self, core: &Core, completion: Completion) -> Option<Completion> {
        let mut state = self.0.borrow_mut();
        let Some(read) = state.in_flight.remove(&completion.ticket) else {
            return Some(completion);
        };
        state.queues.entry(read.directory).or_default().in_flight_bytes -= read.weight();
        state.submit(core, read.directory);
        read.disk.bulk.complete();
        core.shared.metrics.cold_read_bytes.inc_by(read.bytes as u64);
        if let Some(partition) = read.partition.upgrade() {
            partition.replica.borrow_mut().log_mut().read_done(read.pending, completion.result);
        }
        read.done.notify_waiters();
        None
    }
}

impl Read {
    fn weight(&self) -> usize {
        self.bytes.max(READ_BYTES_MIN)
    }
}

impl State {
    fn submit(&mut self, core: &Core, directory: DirectoryId) {
        let queue = self.queues.entry(directory).or_default();
        if queue.checked.is_none_or(|(at, _)| core.now() >= at + CHECK_INTERVAL) {
            let syncs = core.shared.progress.completed_syncs(directory);
            let before = queue.checked.replace((core.now(), syncs));
            let is_unwritten = before.is_some_and(|(_, before)| before == syncs);
            queue.limit_bytes = IN_FLIGHT_BYTES_MAX * if is_unwritten { 2 } else { 1 };
        }
        while let Some((read, op)) =
            queue.waiting.pop_front_if(|_| queue.in_flight_bytes < queue.limit_bytes)
        {
            queue.in_flight_bytes += read.weight();
            read.disk.bulk.start();
            self.count += 1;
            self.in_flight.insert(Ticket(READ | self.count), read);
            core.submit(Ticket(READ | self.count), op);
            core.turn.wake();
        }
    }
}

impl Partition {
    /// Notified whenever one of the partition's reads has completed.
    pub(super) fn read_done(&self) -> Rc<Notify> {
        Rc::clone(self.read_done.get_or_init(Rc::default))
    }
}
