//! The course of a run with the schema registry: faults, restores of earlier copies of the disks, and
//! unclean elections. Its clients call the service behind the HTTP listener.

mod clients;

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use kafka_protocol::messages::ElectLeadersRequest;
use storage::disk::FileSystem;
use storage::disk::sim::SimDisk;
use tokio::task::JoinSet;
use tokio::time::sleep;

use self::clients::{Clients, Promises};
use super::checks::{self, eventually};
use super::client::{Client, TIMEOUT_MS};
use super::cluster::Cluster;
use super::damage::METADATA_DIRECTORY;
use super::faults::Faults;
use super::node::{Down, Stop};
use super::random;
use super::scenario::await_health;

const SETTINGS: &[&str] = &["kelda.schema.registry.listener=127.0.0.1:8081"];

/// Copies of the stopped nodes' disks, and what those hold.
struct Backup {
    disks: [SimDisk; 3],
    promises: Promises,
}

struct Operator {
    cluster: Rc<Cluster>,
    clients: Rc<Clients>,
}

/// Runs `fault` beside the clients, in a cluster that also has a backup.
pub(super) async fn beside(fault: impl AsyncFnOnce(&Rc<Cluster>)) -> usize {
    let cluster =
        Cluster::site(0, &[SETTINGS[0], "kelda.backup.interval.ms=2000"].map(str::to_owned), None);
    await_health(&cluster).await;
    let operator = Operator { clients: Clients::start(&cluster), cluster };
    operator.work().await;
    fault(&operator.cluster).await;
    operator.work().await;
    operator.clients.issued_count()
}

/// Returns the number of ids that were issued.
pub(super) async fn operated_registry() -> usize {
    let cluster = Cluster::start_configured(SETTINGS);
    await_health(&cluster).await;
    let operator = Operator { clients: Clients::start(&cluster), cluster };
    operator.work().await;
    let mut backups = Vec::new();
    for _ in 0..2 {
        backups.push(operator.back_up().await);
        operator.work().await;
    }
    for _ in 0..3 {
        match random::within(0..4) {
            0 => operator.lose_leader().await,
            _ => operator.restore(random::pick(&Vec::from_iter(&backups))).await,
        }
        operator.work().await;
    }
    // A fault may set a clock wrong or damage a file, and the procedures assume neither.
    for _ in 0..2 {
        operator.faults().await;
        operator.work().await;
    }
    operator.clients.issued_count()
}

impl Operator {
    async fn work(&self) {
        await_health(&self.cluster).await;
        self.clients.await_registration().await;
        random::pause(0..3000).await;
        self.clients.check_promises().await;
    }

    async fn faults(&self) {
        let (faults, mut running) = (Faults::new(&self.cluster), JoinSet::new());
        for _ in 0..random::within(2..6) {
            let faults = faults.clone();
            running.spawn_local(async move {
                random::pause(0..3000).await;
                faults.inject().await;
            });
        }
        running.join_all().await;
    }

    async fn stop_all(&self, how: Stop) -> [Down; 3] {
        let [first, second, third] = &self.cluster.nodes;
        tokio::join!(first.stop(how), second.stop(how), third.stop(how)).into()
    }

    async fn back_up(&self) -> Backup {
        let _down = self.stop_all(Stop::Terminate).await;
        let nodes = self.cluster.nodes.each_ref();
        let disks = nodes.map(|node| node.machine.disk.replace_with(|disk| disk.kill()).kill());
        Backup { disks, promises: self.clients.promises() }
    }

    async fn restore(&self, backup: &Backup) {
        tracing::info!("SIM restore");
        let _down = self.stop_all(Stop::Kill).await;
        sleep(Duration::from_millis(100)).await;
        for (node, disk) in self.cluster.nodes.iter().zip(&backup.disks) {
            let copy = disk.kill();
            controller::repair::mark_restored(
                &copy,
                &node.log_dirs[0].join(METADATA_DIRECTORY),
                true,
            )
            .expect("mark-restored accepts a backup");
            node.machine.disk.replace(copy);
        }
        // The backup may be later than the one that was restored before it.
        self.cluster.metadata.rewind(Arc::default());
        self.clients.rewind(backup.promises.clone());
    }

    /// The two replicas that have the newest schemas lose them, and the third is elected.
    async fn lose_leader(&self) {
        tracing::info!("SIM unclean election");
        let survivor = random::pick(&self.cluster.nodes);
        let absence = survivor.stop(Stop::Kill).await;
        let promises = self.clients.promises();
        self.clients.await_registration().await;
        let down = self.stop_all(Stop::Kill).await;
        sleep(Duration::from_millis(100)).await;
        for node in self.cluster.nodes.iter().filter(|node| node.id != survivor.id) {
            node.note_data_loss();
            let (disk, name) = (node.disk(), format!("{}-0", kelda_schema::TOPIC));
            for directory in &node.log_dirs {
                let _ = disk.remove_dir_all(&directory.join(&name));
                disk.sync_dir(directory).expect("a working disk");
            }
        }
        survivor.machine.was_damaged.set(true);
        self.clients.rewind(promises);
        drop((absence, down));
        let request = ElectLeadersRequest::default()
            .with_election_type(1)
            .with_topic_partitions(None)
            .with_timeout_ms(TIMEOUT_MS);
        eventually("an unclean election does not help", async || {
            checks::nodes_run(&self.cluster, None)?;
            Client::new(&self.cluster).call_any(2, &request).await?;
            checks::replicas_are_in_sync(&self.cluster)
        })
        .await;
    }
}
