//! One node and its supervisor, which restarts the process whenever no fault keeps it down.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use protocol_compat::ids::BrokerId;
use storage::disk::sim::{Fault, PowerLoss, SimDisk};
use tokio::sync::{Notify, oneshot};
use tokio::task::LocalSet;
use tokio::time::timeout;

use super::cluster::Cluster;
use super::os::machine::{Condition, Hold, Machine};
use super::os::network::Partition;
use super::os::process::Process;
use super::{checks, random};
use crate::core::shared::{BrokerState, Shared};
use crate::server;

/// After this time a stalled process that got SIGTERM is killed.
const GRACE_PERIOD: Duration = Duration::from_secs(5);
/// Any other process must exit within this further time.
const SHUTDOWN_LIMIT: Duration = Duration::from_secs(40);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Stop {
    Terminate,
    Kill,
    PowerLoss,
}

/// Keeps a node down until it is dropped.
#[must_use]
pub(super) struct Down {
    _hold: Hold,
    /// A machine without power does not even refuse connections.
    _silence: Option<Partition>,
}

#[derive(Clone, Debug)]
pub(super) enum DiskFault {
    Errors(Fault),
    /// Only this many more bytes fit.
    Full(u64),
}

pub(super) struct Node {
    pub id: BrokerId,
    pub machine: Rc<Machine>,
    pub log_dirs: Vec<PathBuf>,
    /// The node may lack data until the cluster is next healthy.
    pub has_lost_data: Cell<bool>,
    /// Damage to a file can stay unnoticed for the rest of the run.
    pub has_damaged_files: Cell<bool>,
    process: RefCell<Option<Rc<Process>>>,
    sigterm: RefCell<Option<oneshot::Sender<()>>>,
    down: Condition,
    started: Notify,
    disk_faults: RefCell<BTreeMap<u64, DiskFault>>,
}

impl Node {
    /// A node on a new machine, with the `given` log directories or with random ones.
    pub(super) fn new(id: u8, machine: u8, given: Option<Vec<PathBuf>>) -> Rc<Self> {
        let log_dirs = random::pick(&[&["/a"][..], &["/a", "/b"]]).iter().map(PathBuf::from);
        Rc::new(Self {
            id: BrokerId(id.into()),
            machine: Machine::new(machine),
            log_dirs: given.unwrap_or_else(|| log_dirs.collect()),
            has_lost_data: Cell::new(false),
            has_damaged_files: Cell::new(false),
            process: RefCell::default(),
            sigterm: RefCell::default(),
            down: Condition::default(),
            started: Notify::new(),
            disk_faults: RefCell::default(),
        })
    }

    pub(super) fn disk(&self) -> SimDisk {
        self.machine.disk.borrow().clone()
    }

    pub(super) fn process(&self) -> Option<Rc<Process>> {
        self.process.borrow().clone().filter(|process| process.is_alive())
    }

    /// The broker's state, if it has started and is not stopping.
    pub(super) fn running(&self) -> Option<Arc<Shared>> {
        let shared = Arc::clone(&self.process()?.cores.borrow().first()?.shared);
        (shared.state.get() == BrokerState::Running).then_some(shared)
    }

    /// Waits briefly for the next process, and returns before that process has run.
    pub(super) async fn started(&self) {
        let _ = timeout(Duration::from_secs(1), self.started.notified()).await;
    }

    pub(super) fn is_intact(&self) -> bool {
        !self.has_lost_data.get() && !self.has_damaged_files.get()
    }

    pub(super) fn note_data_loss(&self) {
        self.has_lost_data.set(true);
        self.machine.was_damaged.set(true);
    }

    fn is_stalled(&self) -> bool {
        self.machine.conditions.hung_disk.is_held() || self.machine.conditions.paused.is_held()
    }

    pub(super) async fn supervise(self: Rc<Self>, cluster: Rc<Cluster>) {
        loop {
            self.down.released().await;
            self.start(&cluster).ended().await;
            if !self.down.is_held() {
                random::pause(200..1000).await;
            }
        }
    }

    fn start(&self, cluster: &Rc<Cluster>) -> Rc<Process> {
        let (config, cluster) = (cluster.config(self), Rc::clone(cluster));
        tracing::info!(node = %self.id, cores = config.num_cores, "SIM start");
        let process = Process::new(
            Rc::clone(&self.machine),
            Box::new(move |image| cluster.metadata.published(image)),
        );
        self.process.replace(Some(Rc::clone(&process)));
        self.apply_faults();
        let (sigterm, terminated) = oneshot::channel();
        self.sigterm.replace(Some(sigterm));
        self.started.notify_waiters();
        let own = Rc::clone(&process);
        self.machine.unfinished_runs.update(|count| count + 1);
        process.spawn_event_loop(LocalSet::new(), async move {
            let got_sigterm = Cell::new(false);
            let mut terminated = Some(terminated);
            let stop = async || match terminated.take() {
                Some(terminated) => got_sigterm.set(terminated.await.is_ok()),
                None => std::future::pending().await,
            };
            let shutdown = server::shutdown::Shutdown::default();
            let result = Box::pin(server::run_until(config, stop, &shutdown, || ())).await;
            let is_clean = own.is_alive() && result.is_ok();
            own.machine.unfinished_runs.update(|count| count - usize::from(is_clean));
            if own.is_alive() {
                tracing::info!(?result, "SIM exit");
                checks::log_directories(&own);
                checks::exit(&own, got_sigterm.get(), result);
            }
            own.kill();
        });
        process
    }

    pub(super) async fn stop(&self, how: Stop) -> Down {
        tracing::info!(node = %self.id, ?how, "SIM stop");
        let hold = self.down.hold();
        if let Some(process) = self.process() {
            if how == Stop::Terminate {
                self.terminate(&process).await;
            }
            if process.is_alive() {
                checks::log_directories(&process);
            }
            process.kill();
        }
        let silence = (how == Stop::PowerLoss).then(|| {
            use PowerLoss::{DropUnsynced, Random, TearLastWrite};
            let style = random::pick(&[Random, Random, DropUnsynced, TearLastWrite]);
            self.machine.disk.replace_with(|disk| disk.power_loss(style));
            self.machine.boots.update(|count| count + 1);
            Partition::new(self.machine.id, 0..=3)
        });
        Down { _hold: hold, _silence: silence }
    }

    /// Sends SIGTERM, and waits for the exit however long the node finds that unsafe.
    pub(super) async fn evict(&self) -> Down {
        tracing::info!(node = %self.id, "SIM evict");
        let hold = self.down.hold();
        if let Some((process, sigterm)) = self.process().zip(self.sigterm.take()) {
            let _ = sigterm.send(());
            process.ended().await;
        }
        Down { _hold: hold, _silence: None }
    }

    async fn terminate(&self, process: &Process) {
        if let Some(sigterm) = self.sigterm.take() {
            let _ = sigterm.send(());
        }
        if timeout(GRACE_PERIOD, process.ended()).await.is_err() && !self.is_stalled() {
            let has_ended = timeout(SHUTDOWN_LIMIT, process.ended()).await.is_ok();
            assert!(has_ended || self.is_stalled(), "node {} ignores SIGTERM", self.id);
        }
    }

    /// Applies a disk fault for some time, also to processes that start meanwhile.
    pub(super) async fn suffer(&self, fault: DiskFault, duration: Duration) {
        self.machine.had_disk_errors.set(true);
        let key = random::next();
        self.disk_faults.borrow_mut().insert(key, fault);
        self.apply_faults();
        tokio::time::sleep(duration).await;
        self.disk_faults.borrow_mut().remove(&key);
        self.apply_faults();
    }

    /// Ends the faults of calls to [`Self::suffer`] that were cancelled.
    pub(super) fn end_disk_faults(&self) {
        self.disk_faults.take();
        self.apply_faults();
    }

    /// Exposes the current process to the machine's current faults.
    pub(super) fn apply_faults(&self) {
        let Some(process) = self.process() else { return };
        let (disk, exposure) = (&process.disk, &process.exposure);
        exposure.stall.update(|before| before || self.is_stalled());
        disk.heal();
        let foreign_bytes = self.machine.foreign_bytes.get();
        disk.set_capacity(self.machine.capacity.get().map(|bytes| bytes - foreign_bytes));
        disk.set_quota(self.machine.has_quota.get());
        exposure.no_space.update(|before| before || foreign_bytes > 0);
        for fault in self.disk_faults.borrow().values() {
            match fault {
                DiskFault::Errors(fault) => disk.inject(fault.clone()),
                DiskFault::Full(free) => disk.set_capacity(Some(disk.used_bytes() + free)),
            }
            match fault {
                DiskFault::Errors(Fault { errno: libc::EMFILE, .. }) => exposure.shortage.set(true),
                DiskFault::Errors(Fault { errno: libc::EDQUOT, .. }) | DiskFault::Full(_) => {
                    exposure.no_space.set(true);
                }
                DiskFault::Errors(_) => exposure.io_errors.set(true),
            }
        }
    }
}
