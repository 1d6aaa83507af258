//! A process's view of its simulated disk, with operations that take simulated time.

use std::cell::RefCell;
use std::io;
use std::os::fd::BorrowedFd;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;

use protocol_compat::ids::Uuid;
use storage::disk::sim::Latency;
use storage::disk::{Completion, Engine, EngineSetting, FileSystem, Op, Ticket};

use super::process::Process;
use crate::runtime::disks::{DiskSpace, Reading};
use crate::runtime::host::system;
use crate::runtime::placement::CoreId;
use crate::runtime::stats::registry::Metrics;
use crate::sim::random;

const DISK_BYTES: u64 = 1 << 40;

pub(crate) fn file_system() -> Arc<dyn FileSystem> {
    Process::try_current()
        .map_or_else(system::file_system, |process| Arc::new(process.disk.clone()))
}

pub(crate) fn directory_instance(path: &Path) -> Option<Uuid> {
    let Some(process) = Process::try_current() else { return system::directory_instance(path) };
    let machine = &process.machine;
    Some(Uuid::from_u128(u128::from(machine.id) << 64 | u128::from(machine.boots.get())))
}

pub(crate) fn device(path: &Path) -> Option<(u64, u32)> {
    Process::try_current().map_or_else(|| system::device(path), |_| Some((0, 0)))
}

pub(crate) fn measure(path: &Path) -> Option<Reading> {
    let Some(process) = Process::try_current() else { return system::measure(path) };
    let total = process.machine.capacity.get().unwrap_or(DISK_BYTES);
    let bytes = DiskSpace { total, usable: process.disk.free_bytes(path).ok()?.min(total) };
    Some(Reading { bytes, files: None })
}

pub(crate) fn engine(
    setting: EngineSetting,
    dir: &Path,
    core: CoreId,
    metrics: &Metrics,
) -> io::Result<Box<dyn Engine>> {
    let Some(process) = Process::try_current() else {
        return system::engine(setting, dir, core, metrics);
    };
    // An operation starts in `flush` and ends in the next `reap`.
    process.disk.set_latency(Latency { write: 1..=1, sync: 1..=1, read: 1..=1 });
    let writes_in_place = !random::one_in(3);
    Ok(Box::new(TimedEngine {
        core,
        writes_in_place,
        queued: Vec::new(),
        completed: Rc::default(),
        in_flight: 0,
    }))
}

/// A write that an engine has got.
pub(crate) struct Write {
    pub(crate) is_durable: bool,
    pub(crate) bytes: Vec<u8>,
}

thread_local! {
    static WRITES: RefCell<Option<Vec<Write>>> = RefCell::default();
}

/// Returns the writes that all engines get during `run`, in their order.
pub(crate) async fn record_writes(run: impl Future<Output = ()>) -> Vec<Write> {
    WRITES.set(Some(Vec::new()));
    run.await;
    WRITES.take().unwrap_or_default()
}

#[derive(Debug)]
struct TimedEngine {
    core: CoreId,
    /// Like the plain engine; otherwise like io_uring.
    writes_in_place: bool,
    queued: Vec<(Ticket, Op)>,
    completed: Rc<RefCell<Vec<Completion>>>,
    in_flight: usize,
}

impl Engine for TimedEngine {
    fn submit(&mut self, ticket: Ticket, op: Op) {
        WRITES.with_borrow_mut(|writes| {
            if let (Some(writes), Op::Write { file, chunks, .. }) = (writes, &op) {
                writes.push(Write { is_durable: file.is_synchronous(), bytes: chunks.concat() });
            }
        });
        self.in_flight += 1;
        self.queued.push((ticket, op));
    }

    fn flush(&mut self) {
        for (ticket, op) in self.queued.drain(..) {
            let process = Process::current();
            let is_in_place = self.writes_in_place
                && matches!(&op, Op::Write { file, .. } if !file.is_synchronous());
            let mut operation = process.disk.engine();
            operation.submit(ticket, op);
            operation.flush();
            if is_in_place {
                operation.reap(&mut self.completed.borrow_mut());
                continue;
            }
            let core = process.cores.borrow().iter().find(|core| core.id == self.core).cloned();
            let (core, completed) = (core.expect("a running core"), Rc::clone(&self.completed));
            process.spawn_job(move || {
                operation.reap(&mut completed.borrow_mut());
                core.read_clocks();
                core.turn.wake();
            });
        }
    }

    fn reap(&mut self, out: &mut Vec<Completion>) {
        let mut completed = self.completed.borrow_mut();
        self.in_flight -= completed.len();
        out.append(&mut completed);
    }

    fn readiness(&self) -> Option<BorrowedFd<'_>> {
        None
    }

    fn in_flight(&self) -> usize {
        self.in_flight
    }

    fn name(&self) -> &'static str {
        "sim"
    }
}
