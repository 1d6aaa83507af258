//! Procedures on whole disks.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use protocol_compat::batch::BatchIter;
use storage::disk::FileSystem;
use storage::disk::sim::SimDisk;
use tokio::time::sleep;

use super::Operator;
use super::files::{self, WORKS, metadata_directory};
use crate::sim::node::{Node, Stop};
use crate::sim::os::network::Partition;
use crate::sim::random;

/// Long enough for an election and the fetches that follow it.
const SETTLING_TIME: Duration = Duration::from_secs(4);

impl Operator<'_> {
    /// The whole-cluster procedure of docs/backup.md. Only what followed the backup may be lost.
    pub(super) async fn restore(&self) {
        let (nodes, metadata) = (&self.cluster.nodes, &self.cluster.metadata);
        let down = self.stop_all(Stop::Terminate).await;
        let backups = nodes.each_ref().map(|node| {
            let disk = node.machine.disk.replace_with(|disk| disk.kill());
            disk.kill()
        });
        let (image, promises) = (metadata.image(), self.workload.promises());
        drop(down);
        self.await_service().await;

        let _down = self.stop_all(Stop::Kill).await;
        self.outlast_responses().await;
        for (node, backup) in nodes.iter().zip(backups) {
            controller::repair::mark_restored(&backup, &metadata_directory(node), true)
                .expect("mark-restored accepts a backup");
            node.machine.disk.replace(backup);
        }
        metadata.rewind(image);
        self.workload.rewind(promises);
    }

    /// Two nodes boot without their disks before the third, and may form a quorum of their own.
    /// Nothing may be lost once their disks return.
    pub(super) async fn late_disks(&self) {
        let nodes = &self.cluster.nodes;
        let _no_clients = Partition::new(0, 1..=3);
        let down = self.stop_all(Stop::Kill).await;
        let _refusals = nodes.each_ref().map(|node| node.machine.conditions.may_refuse.hold());
        let late = nodes.iter().filter(|node| node.id != self.node.id);
        let disks: Vec<_> = late
            .map(|node| (node, node.machine.disk.replace(SimDisk::new(random::next()))))
            .collect();
        let _unobserved = self.cluster.metadata.is_forked.hold();
        let survivor = self.node.stop(Stop::Kill).await;
        drop(down);
        sleep(SETTLING_TIME).await;
        drop(survivor);
        sleep(SETTLING_TIME).await;
        let _down = self.stop_all(Stop::Kill).await;
        let own = metadata_batches(&self.node);
        for (node, disk) in disks {
            // Logs that share a batch share every earlier batch.
            let other = metadata_batches(node);
            let matches = own.iter().filter_map(|(at, crc)| Some(other.get(at)? == crc));
            let is_spliced = matches.skip_while(|it| *it).any(|it| it);
            assert!(!is_spliced, "two metadata histories are spliced on node {}", node.id);
            node.machine.disk.replace(disk);
        }
    }

    /// Two voters lose their disks, or only their metadata, while the survivor is away: the
    /// runbook's procedure with `--force-vote`. Only records that no remaining disk had may be lost.
    pub(super) async fn lost_majority(&self, loses_records: bool) {
        let others = self.others();
        let [first, second] = [&others[0], &others[1]];
        // A survivor that never restarts keeps its registration, and with it its place in the ISRs.
        let keeps_running = !loses_records && random::one_in(2);
        let isolation = keeps_running.then(|| Partition::new(self.node.machine.id, 0..=3));
        let survivor = if keeps_running { None } else { Some(self.node.stop(Stop::Kill).await) };
        let promises = self.workload.promises();
        random::pause(if keeps_running { 2000..6000 } else { 0..2500 }).await;
        let down = tokio::join!(first.stop(Stop::Kill), second.stop(Stop::Kill));
        self.outlast_responses().await;
        for node in &others {
            node.note_data_loss();
            if loses_records {
                node.machine.disk.replace(SimDisk::new(random::next()));
            } else {
                node.disk().remove_dir_all(&metadata_directory(node)).expect(WORKS);
                node.disk().sync_dir(&node.log_dirs[0]).expect(WORKS);
            }
        }
        self.cluster.metadata.rewind(Arc::default());
        if loses_records {
            self.workload.rewind(promises);
        }
        self.workload.forget_churn();
        drop((survivor, isolation));
        sleep(Duration::from_millis(500)).await;
        drop(down);
        sleep(SETTLING_TIME).await;
        let emptied = tokio::join!(first.stop(Stop::Terminate), second.stop(Stop::Terminate));
        controller::repair::force_vote(&first.disk(), &metadata_directory(first), true)
            .expect("--force-vote succeeds");
        drop(emptied);
        if loses_records {
            self.elect_unclean_leaders().await;
        }
    }
}

/// The checksums of a node's metadata batches, by offset.
fn metadata_batches(node: &Node) -> BTreeMap<i64, u32> {
    let (disk, mut batches) = (node.machine.disk.borrow(), BTreeMap::new());
    for path in files::segments(&disk, &metadata_directory(node)) {
        let bytes = files::read(&disk, &path);
        let headers = BatchIter::new(&bytes).map_while(Result::ok).map(|batch| batch.header);
        batches.extend(headers.map(|header| (header.base_offset.0, header.crc)));
    }
    batches
}
