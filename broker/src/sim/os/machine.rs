//! A simulated machine: the state that outlives a process.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Poll, Waker};

use storage::disk::sim::SimDisk;

use crate::sim::random;

/// A condition that holds while at least one [`Hold`] exists, so that faults can overlap.
#[derive(Clone, Default)]
pub(in crate::sim) struct Condition(Rc<Holders>);

#[derive(Default)]
struct Holders {
    count: Cell<usize>,
    waiters: RefCell<Vec<Waker>>,
}

#[must_use]
pub(in crate::sim) struct Hold(Rc<Holders>);

impl Condition {
    pub(in crate::sim) fn hold(&self) -> Hold {
        self.0.count.update(|count| count + 1);
        Hold(Rc::clone(&self.0))
    }

    pub(in crate::sim) fn is_held(&self) -> bool {
        self.0.count.get() > 0
    }

    pub(super) fn poll_released(&self, waker: &Waker) -> Poll<()> {
        if !self.is_held() {
            return Poll::Ready(());
        }
        self.0.waiters.borrow_mut().push(waker.clone());
        Poll::Pending
    }

    pub(in crate::sim) async fn released(&self) {
        poll_fn(|context| self.poll_released(context.waker())).await;
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        self.0.count.update(|count| count - 1);
        self.0.waiters.take().into_iter().for_each(Waker::wake);
    }
}

/// The faults that a machine currently has.
#[derive(Default)]
pub(in crate::sim) struct Conditions {
    /// No thread runs.
    pub paused: Condition,
    /// No disk operation or blocking job completes.
    pub hung_disk: Condition,
    /// A thread that changes a file blocks.
    pub blocking_writes: Condition,
    pub slow_disk: Condition,
    /// As slow on average, but without chance, so that two runs can be compared.
    pub evenly_slow_disk: Condition,
    /// The IO that the disk counts takes time in proportion to its size.
    pub large_replica: Condition,
    /// No socket can be opened or accepted.
    pub no_descriptors: Condition,
    /// Packets are delayed and connections break.
    pub flaky_network: Condition,
    /// A slip of the operator allows a node to log errors and to exit.
    pub may_refuse: Condition,
    /// Any two queued jobs share their syncs.
    pub sync_groups: Condition,
    /// Some steps of background tasks start late.
    pub late_steps: Condition,
}

pub(in crate::sim) struct Machine {
    /// The node id, or 0 for the clients' machine.
    pub id: u8,
    pub disk: RefCell<SimDisk>,
    pub conditions: Conditions,
    pub wall_clock_skew_ms: Cell<i64>,
    /// A fault has destroyed data here at some time in the run.
    pub was_damaged: Cell<bool>,
    /// File operations have failed here at some time in the run.
    pub had_disk_errors: Cell<bool>,
    /// The partitions whose segments were removed before their deletion was durable.
    pub emptied: RefCell<Vec<String>>,
    /// The processes that did not shut down cleanly, including the running one.
    pub unfinished_runs: Cell<usize>,
    /// The size of a small disk.
    pub capacity: Cell<Option<u64>>,
    /// The part of a small disk that another program has taken, or that a quota forbids.
    pub foreign_bytes: Cell<u64>,
    /// The disk reports free space that writes cannot have.
    pub has_quota: Cell<bool>,
    /// A process exited with an error because of a slip.
    pub has_refused: Cell<bool>,
    /// How often the machine has lost its power.
    pub boots: Cell<u64>,
    /// A replica here stays offline after each start, until it has checked the bucket.
    pub restores_topic: Cell<bool>,
}

impl Machine {
    pub(in crate::sim) fn new(id: u8) -> Rc<Self> {
        Rc::new(Self {
            id,
            disk: RefCell::new(SimDisk::varied(random::next())),
            conditions: Conditions::default(),
            wall_clock_skew_ms: Cell::new(0),
            was_damaged: Cell::new(false),
            had_disk_errors: Cell::new(false),
            emptied: RefCell::default(),
            unfinished_runs: Cell::new(0),
            capacity: Cell::new(None),
            foreign_bytes: Cell::new(0),
            has_quota: Cell::new(false),
            has_refused: Cell::new(false),
            boots: Cell::new(0),
            restores_topic: Cell::new(false),
        })
    }

    /// Waits for as long as one disk operation or blocking job takes.
    pub(super) async fn disk_latency(&self) {
        let limit = match self.conditions.slow_disk.is_held() {
            true => 400,
            false if random::one_in(16) => 30,
            false => 3,
        };
        let is_even = self.conditions.evenly_slow_disk.is_held();
        random::pause(if is_even { 200..201 } else { 0..limit }).await;
        self.conditions.hung_disk.released().await;
    }
}
