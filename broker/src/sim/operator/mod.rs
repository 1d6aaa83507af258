//! The operator, who performs the documented procedures and makes the usual slips.
//!
//! Each procedure starts on a healthy cluster. The clients keep their state throughout.

mod disks;
mod files;

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::checks::eventually;
use super::cluster::Cluster;
use super::node::{Down, Node, Stop};
use super::scenario::await_health;
use super::workload::Workload;
use super::{random, runner};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Procedure {
    RollingRestart,
    Restore,
    LateDisks,
    ForeignDirectory,
    MovedPartition,
    MoveWithoutDotFiles,
    SmallDisk,
    LongAbsence,
    ClockAhead,
}

const PROCEDURES: [Procedure; 9] = [
    Procedure::RollingRestart,
    Procedure::Restore,
    Procedure::LateDisks,
    Procedure::ForeignDirectory,
    Procedure::MovedPartition,
    Procedure::MoveWithoutDotFiles,
    Procedure::SmallDisk,
    Procedure::LongAbsence,
    Procedure::ClockAhead,
];

/// More than the default `retention.ms`.
const EIGHT_DAYS_MS: i64 = 8 * 24 * 3_600_000;

thread_local! {
    static STARTED: Cell<Option<Procedure>> = const { Cell::new(None) };
}

impl Procedure {
    /// `KELDA_SIM_PROCEDURES` narrows the choice.
    pub(super) fn pick() -> Self {
        let selected = runner::selection("KELDA_SIM_PROCEDURES", &PROCEDURES);
        random::pick(selected.as_deref().unwrap_or(&PROCEDURES))
    }

    /// The procedure that this run has started, for its report.
    pub(super) fn started() -> Option<Self> {
        STARTED.get()
    }
}

pub(super) struct Operator<'a> {
    cluster: &'a Rc<Cluster>,
    workload: &'a Workload,
    /// The node that a procedure on one node affects.
    node: Rc<Node>,
}

impl<'a> Operator<'a> {
    pub(super) fn new(workload: &'a Workload) -> Self {
        let cluster = &workload.cluster;
        Self { cluster, workload, node: random::pick(&cluster.nodes) }
    }

    pub(super) async fn perform(&self, procedure: Procedure) {
        tracing::info!(?procedure, node = %self.node.id, "SIM procedure");
        STARTED.set(Some(procedure));
        match procedure {
            Procedure::RollingRestart => self.rolling_restart().await,
            Procedure::Restore => self.restore().await,
            Procedure::LateDisks => self.late_disks().await,
            Procedure::ForeignDirectory => self.foreign_directory().await,
            Procedure::MovedPartition => self.moved_partition().await,
            Procedure::MoveWithoutDotFiles => self.move_without_dot_files().await,
            Procedure::SmallDisk => self.small_disk().await,
            Procedure::LongAbsence => self.long_absence().await,
            Procedure::ClockAhead => self.clock_ahead().await,
        }
        await_health(self.cluster).await;
        tracing::info!(?procedure, "SIM procedure ended");
    }

    async fn rolling_restart(&self) {
        for node in &self.cluster.nodes {
            drop(node.stop(Stop::Terminate).await);
            await_health(self.cluster).await;
        }
    }

    /// The other replicas remove transaction markers meanwhile.
    async fn long_absence(&self) {
        let _down = self.node.stop(Stop::Kill).await;
        sleep(Duration::from_secs(12)).await;
    }

    async fn clock_ahead(&self) {
        self.node.machine.wall_clock_skew_ms.set(EIGHT_DAYS_MS);
        random::pause(1500..3000).await;
        self.node.machine.wall_clock_skew_ms.set(0);
    }

    async fn stop_all(&self, how: Stop) -> [Down; 3] {
        let [first, second, third] = &self.cluster.nodes;
        tokio::join!(first.stop(how), second.stop(how), third.stop(how)).into()
    }

    async fn await_service(&self) {
        await_health(self.cluster).await;
        let start = Instant::now();
        eventually("no service", async || self.workload.served_since(start, None)).await;
    }
}
