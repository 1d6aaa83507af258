//! Procedures on whole disks.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use protocol_compat::batch::BatchIter;
use storage::disk::sim::SimDisk;
use tokio::time::sleep;

use super::{Operator, files};
use crate::sim::checks::eventually;
use crate::sim::client::{RESPONSE_TIMEOUT, ensure};
use crate::sim::damage::METADATA_DIRECTORY;
use crate::sim::node::{Node, Stop};
use crate::sim::os::network::Partition;
use crate::sim::random;
use crate::sim::workload::BULK;

/// Long enough for an election and the fetches that follow it.
const SETTLING_TIME: Duration = Duration::from_secs(4);

fn metadata_directory(node: &Node) -> PathBuf {
    node.log_dirs[0].join(METADATA_DIRECTORY)
}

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
        // No response from before the loss may reach a client after the model has gone back.
        sleep(2 * RESPONSE_TIMEOUT).await;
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

    /// One bit flips in a replica that is larger than the free space. The node is not exposed to
    /// disk errors, so it must neither exit nor fail a log directory.
    pub(super) async fn small_disk(&self) {
        self.workload.create_bulk_topic().await;
        self.await_service().await;
        let (node, down) = (&self.node, self.node.stop(Stop::Terminate).await);
        let disk = node.machine.disk.borrow().clone();
        let segment = || {
            let dirs = node.log_dirs.iter().map(|dir| dir.join(format!("{BULK}-0")));
            dirs.flat_map(|dir| files::segments(&disk, &dir)).next()
        };
        let path = segment().expect("an in-sync replica has a segment");
        let intact = files::read(&disk, &path);
        let mut damaged = intact.clone();
        damaged[random::within(100..2000) as usize] ^= 1;
        files::write(&disk, &path, damaged);
        node.note_data_loss();
        node.machine.capacity.set(Some(disk.used_bytes() + intact.len() as u64 * 2 / 3));
        drop(down);
        eventually("a damaged replica is not repaired", async || {
            let disk = node.machine.disk.borrow().clone();
            let dirs = node.log_dirs.iter().map(|dir| dir.join(format!("{BULK}-0")));
            let mut segments = dirs.flat_map(|dir| files::segments(&disk, &dir));
            let is_intact = segments.any(|path| files::read(&disk, &path) == intact);
            ensure!(is_intact, "{} on node {}", path.display(), node.id);
            Ok(())
        })
        .await;
        self.await_service().await;
        node.machine.capacity.set(None);
        node.apply_faults();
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
