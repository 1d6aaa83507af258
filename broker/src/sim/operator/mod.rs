//! The operator, who performs the documented procedures and makes the usual slips.
//!
//! Each procedure starts on a healthy cluster. The clients keep their state throughout.

mod clocks;
mod disks;
mod files;
mod repairs;

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use controller::history::RETENTION_PAUSED;
use controller::image::ConfigResource;
use kafka_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use kafka_protocol::messages::{ElectLeadersRequest, IncrementalAlterConfigsRequest};
use tokio::time::{Instant, sleep};

use super::checks::{self, eventually};
use super::client::{Client, RESPONSE_TIMEOUT, TIMEOUT_MS, ensure};
use super::cluster::Cluster;
use super::node::{Down, Node, Stop};
use super::os::machine::Hold;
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
    LostDisks,
    LostMetadata,
    LogRepair,
    MetadataRepair,
    StaleRestore,
    BadSector,
    SlowRepair,
    ClockBack,
    Retention,
}

const PROCEDURES: [Procedure; 18] = [
    Procedure::RollingRestart,
    Procedure::Restore,
    Procedure::LateDisks,
    Procedure::ForeignDirectory,
    Procedure::MovedPartition,
    Procedure::MoveWithoutDotFiles,
    Procedure::SmallDisk,
    Procedure::LongAbsence,
    Procedure::ClockAhead,
    Procedure::LostDisks,
    Procedure::LostMetadata,
    Procedure::LogRepair,
    Procedure::MetadataRepair,
    Procedure::StaleRestore,
    Procedure::BadSector,
    Procedure::SlowRepair,
    Procedure::ClockBack,
    Procedure::Retention,
];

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
        let _replicas_stay = self.settle_replicas(procedure).await;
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
            Procedure::LostDisks => self.lost_majority(true).await,
            Procedure::LostMetadata => self.lost_majority(false).await,
            Procedure::LogRepair => self.log_repair().await,
            Procedure::MetadataRepair => self.metadata_repair().await,
            Procedure::StaleRestore => self.stale_restore().await,
            Procedure::BadSector => self.bad_sector().await,
            Procedure::SlowRepair => self.slow_repair().await,
            Procedure::ClockBack => self.clock_back().await,
            Procedure::Retention => self.retention().await,
        }
        await_health(self.cluster).await;
        self.resume_retention().await;
        // Later damage to a file needs to read it.
        if procedure == Procedure::BadSector || random::one_in(2) {
            self.purge_set_aside_data().await;
        }
        tracing::info!(?procedure, "SIM procedure ended");
    }

    /// Stops reassignments for a procedure that needs every node to have every partition.
    async fn settle_replicas(&self, procedure: Procedure) -> Option<Hold> {
        use Procedure::*;
        if !matches!(
            procedure,
            LostDisks | LostMetadata | LogRepair | StaleRestore | BadSector | SlowRepair
        ) {
            return None;
        }
        let hold = self.workload.replicas_stay.hold();
        sleep(Duration::from_millis(1500)).await;
        await_health(self.cluster).await;
        Some(hold)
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

    fn others(&self) -> Vec<Rc<Node>> {
        self.cluster.nodes.iter().filter(|node| node.id != self.node.id).cloned().collect()
    }

    /// No response from before a loss may reach a client after the model has gone back.
    async fn outlast_responses(&self) {
        sleep(2 * RESPONSE_TIMEOUT).await;
    }

    /// `kafka-leader-election --election-type unclean --all-topic-partitions`, once all nodes run.
    async fn elect_unclean_leaders(&self) {
        let request = ElectLeadersRequest::default()
            .with_election_type(1)
            .with_topic_partitions(None)
            .with_timeout_ms(TIMEOUT_MS);
        eventually("an unclean election does not help", async || {
            checks::nodes_run(self.cluster, None)?;
            Client::new(self.cluster).call_any(2, &request).await?;
            checks::replicas_are_in_sync(self.cluster)
        })
        .await;
    }

    /// The runbook's last step after a loss of metadata.
    async fn resume_retention(&self) {
        const BROKER: i8 = 4;
        const DELETE: i8 = 1;
        let config = AlterableConfig::default()
            .with_name(RETENTION_PAUSED.into())
            .with_config_operation(DELETE)
            .with_value(None);
        let resource =
            AlterConfigsResource::default().with_resource_type(BROKER).with_configs(vec![config]);
        let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
        let is_paused = || {
            let image = self.cluster.metadata.image();
            image.configs().get(&ConfigResource::broker_default(), RETENTION_PAUSED).is_some()
        };
        eventually("retention stays paused", async || {
            if is_paused() {
                Client::new(self.cluster).call_any(1, &request).await?;
            }
            ensure!(!is_paused(), "{RETENTION_PAUSED} is set");
            Ok(())
        })
        .await;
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
