//! Runs the reads that logs have planned on the core's disk engine, a few at a time, the
//! most urgent first, and each in its turn at the device.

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
use crate::log_dirs::space::Space;
use crate::runtime::clock::monotonic;
use crate::runtime::device::{Priority, Turn};
use crate::runtime::tasks::{self, Task};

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

/// The reads of one priority. Only the first has a turn, so that other cores get theirs in between.
#[derive(Debug, Default)]
struct Waiting {
    reads: VecDeque<(Read, Op)>,
    turn: Option<Turn>,
}

#[derive(Debug)]
struct Queue {
    space: Arc<Space>,
    /// Reads without a priority come first, and take no turns.
    waiting: BTreeMap<Option<Priority>, Waiting>,
    /// When a timer submits the waiting reads.
    wakes_at: Option<Instant>,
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
    /// Takes the reads that the partition's log has planned. They have no `priority` if an
    /// acknowledgement or a coordinator waits for them.
    pub(crate) fn start(
        &self,
        core: &Rc<Core>,
        partition: &Rc<Partition>,
        priority: impl Fn(&Partition) -> Option<Priority>,
    ) {
        let next_read = || partition.replica.borrow_mut().log_mut().next_read();
        while let Some((pending, op)) = next_read() {
            // Even a read from the page cache takes a turn: the kernel may read ahead of it.
            let device = &partition.space.device;
            let bytes = if let Op::Read { len, .. } = op { len } else { 0 };
            let mut priority = priority(partition);
            if priority.take_if(|_| !device.is_pacing()).is_some() {
                device.note_job(bytes as u64);
            }
            let read = Read {
                partition: Rc::downgrade(partition),
                directory: partition.directory,
                pending,
                bytes,
                disk: Arc::clone(partition.activity(core)),
                done: partition.read_done(),
            };
            let mut state = self.0.borrow_mut();
            let queue = state.queues.entry(partition.directory).or_insert_with(|| Queue {
                space: Arc::clone(&partition.space),
                waiting: BTreeMap::new(),
                wakes_at: None,
                in_flight_bytes: 0,
                limit_bytes: 0,
                checked: None,
            });
            queue.waiting.entry(priority).or_default().reads.push_back((read, op));
            state.submit(core, partition.directory);
            // Ticks release the memory once the reader has gone.
            core.partitions.activate(partition);
        }
    }

    /// Lets a partition's reads start without their turns, because a reader without a priority
    /// may need the same bytes.
    pub(super) fn expedite(&self, core: &Rc<Core>, partition: &Partition) {
        let mut state = self.0.borrow_mut();
        let Some(Queue { waiting, .. }) = state.queues.get_mut(&partition.directory) else {
            return;
        };
        let mut own = VecDeque::new();
        for Waiting { reads, .. } in waiting.range_mut(Some(Priority::Replication)..).map(|it| it.1)
        {
            let is_own = |(read, _): &(Read, Op)| std::ptr::eq(read.partition.as_ptr(), partition);
            let (mut taken, others) = reads.drain(..).partition(is_own);
            own.append(&mut taken);
            *reads = others;
        }
        waiting.entry(None).or_default().reads.append(&mut own);
        state.submit(core, partition.directory);
    }

    /// Takes the completion of a read, or gives back the completion of another operation.
    pub(crate) fn io_done(&self, core: &Rc<Core>, completion: Completion) -> Option<Completion> {
        let mut state = self.0.borrow_mut();
        let Some(read) = state.in_flight.remove(&completion.ticket) else {
            return Some(completion);
        };
        state.queues.entry(read.directory).and_modify(|it| it.in_flight_bytes -= read.weight());
        state.submit(core, read.directory);
        read.disk.bulk.complete();
        core.shared.metrics.cold_read_bytes.inc_by(read.bytes as u64);
        drop(state);
        if let Some(partition) = read.partition.upgrade() {
            let mut replica = partition.replica.borrow_mut();
            replica.log_mut().read_done(read.pending, completion.result);
            if partition.is_read_watched.take() {
                replica.follower_watchers().wake();
            }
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

impl Queue {
    /// The next read that may start, or else the time until any may.
    fn pop(&mut self) -> Result<(Read, Op), Option<Duration>> {
        let (device, mut shortest) = (&self.space.device, None::<Duration>);
        for (priority, Waiting { reads, turn }) in &mut self.waiting {
            let Some((read, _)) = reads.front() else { continue };
            *turn = turn.or_else(|| device.join((*priority)?, read.bytes as u64));
            match turn.and_then(|turn| device.delay(turn)) {
                Some(delay) => shortest = Some(shortest.map_or(delay, |it| it.min(delay))),
                None => {
                    *turn = None;
                    return reads.pop_front().ok_or(None);
                }
            }
        }
        Err(shortest)
    }

    fn wake_after(&mut self, core: &Rc<Core>, directory: DirectoryId, delay: Duration) {
        let at = monotonic() + delay;
        if self.wakes_at.is_some_and(|earlier| earlier <= at) {
            return;
        }
        self.wakes_at = Some(at);
        let core = Rc::clone(core);
        tasks::spawn(Task::Step, async move {
            tokio::time::sleep(delay).await;
            let mut state = core.partitions.reads.0.borrow_mut();
            state.queues.entry(directory).and_modify(|it| _ = it.wakes_at.take_if(|it| *it == at));
            state.submit(&core, directory);
        });
    }
}

impl State {
    fn submit(&mut self, core: &Rc<Core>, directory: DirectoryId) {
        let Some(queue) = self.queues.get_mut(&directory) else { return };
        if queue.checked.is_none_or(|(at, _)| core.now() >= at + CHECK_INTERVAL) {
            let syncs = core.shared.progress.completed_syncs(directory);
            let before = queue.checked.replace((core.now(), syncs));
            let is_unwritten = before.is_some_and(|(_, before)| before == syncs);
            queue.limit_bytes = IN_FLIGHT_BYTES_MAX * if is_unwritten { 2 } else { 1 };
        }
        while queue.in_flight_bytes < queue.limit_bytes {
            let (read, op) = match queue.pop() {
                Ok(next) => next,
                Err(Some(delay)) => return queue.wake_after(core, directory, delay),
                Err(None) => return,
            };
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
