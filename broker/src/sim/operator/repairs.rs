//! Damage to replicas and to the metadata log, and its repair by the broker or by `kelda log`.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use protocol_compat::ids::Uuid;
use storage::dirs::{Inspection, OfflineDir};
use storage::disk::FileSystem;
use tokio::time::{Instant, sleep};

use super::Operator;
use super::files::{self, WORKS, metadata_directory};
use crate::sim::checks::{eventually, within};
use crate::sim::client::ensure;
use crate::sim::model::LogModel;
use crate::sim::node::{Down, Node, Stop};
use crate::sim::os::network::Partition;
use crate::sim::random;
use crate::sim::scenario::await_health;
use crate::sim::workload::{BULK, COMPACTED, PLAIN, TRANSACTIONAL};

const FAILOVER_LIMIT: Duration = Duration::from_secs(10);
/// Longer than a pass of the scrubber and the pause before it.
const DETECTION_LIMIT: Duration = Duration::from_secs(15);

fn replica_directory(node: &Node, log: &LogModel) -> PathBuf {
    let mut dirs = node.log_dirs.iter().map(|dir| dir.join(log.to_string()));
    dirs.find(|dir| node.disk().exists(dir).expect(WORKS)).expect("an in-sync replica exists")
}

/// A random byte of a random segment.
fn pick_byte(node: &Node, dir: &Path) -> (PathBuf, u64) {
    let disk = node.disk();
    let sizes = files::segments(&disk, dir).into_iter().map(|path| {
        let size = files::read(&disk, &path).len() as u64;
        (path, size)
    });
    let (path, size) = random::pick(&sizes.filter(|(_, size)| *size > 0).collect::<Vec<_>>());
    (path, random::within(0..size))
}

fn flip_bit(node: &Node, (path, position): (PathBuf, u64)) {
    tracing::info!(node = %node.id, path = %path.display(), position, "SIM bit flipped");
    let mut bytes = files::read(&node.disk(), &path);
    bytes[position as usize] ^= 1 << random::within(0..8);
    files::write(&node.disk(), &path, bytes);
    node.note_data_loss();
}

fn log_dir(dir: &Path) -> &Path {
    dir.parent().expect("a partition in a log directory")
}

/// `kelda log verify`, or a dry run of `kelda log repair`.
fn inspect(node: &Node, dir: &Path) -> Inspection {
    let offline = OfflineDir::read(Arc::new(node.disk()), log_dir(dir)).expect(WORKS);
    offline.inspect(dir).expect(WORKS)
}

impl Operator<'_> {
    /// One bit flips in a replica that is larger than the free space. The node is not exposed to
    /// disk errors, so it must neither exit nor fail a log directory.
    pub(super) async fn small_disk(&self) {
        let (node, (log, intact, down)) = (&self.node, self.damage_bulk_replica().await);
        node.machine.capacity.set(Some(node.disk().used_bytes() + intact.len() as u64 * 2 / 3));
        drop(down);
        eventually("a damaged replica is not repaired", async || {
            let disk = node.disk();
            let dirs = node.log_dirs.iter().map(|dir| dir.join(log.to_string()));
            let segments = dirs.flat_map(|dir| files::segments(&disk, &dir));
            let bytes: Vec<_> = segments.flat_map(|path| files::read(&disk, &path)).collect();
            ensure!(bytes == intact, "{log} on node {}", node.id);
            Ok(())
        })
        .await;
        self.await_service().await;
        node.machine.capacity.set(None);
        node.apply_faults();
    }

    /// Another node fails while this one repairs a replica whose IO takes half a minute.
    pub(super) async fn slow_repair(&self) {
        let (node, (log, _, down)) = (&self.node, self.damage_bulk_replica().await);
        drop(down);
        let (key, deadline) = ((log.topic_id, log.index), Instant::now() + DETECTION_LIMIT);
        while node.running().is_none_or(|shared| shared.replicas.offline(key).is_none()) {
            assert!(Instant::now() < deadline, "node {} does not detect damage", node.id);
            sleep(Duration::from_millis(2)).await;
        }
        node.disk().count_transfers(BULK);
        let _large = node.machine.conditions.large_replica.hold();
        sleep(Duration::from_millis(1500)).await;
        let other = random::pick(&self.others());
        let (_down, start) = (other.stop(Stop::Kill).await, Instant::now());
        let check = async || self.workload.served_since(start, Some(other.id));
        within(FAILOVER_LIMIT, "a repair blocks failover", check).await;
    }

    /// Returns the partition and the intact bytes of its only segment.
    async fn damage_bulk_replica(&self) -> (std::rc::Rc<LogModel>, Vec<u8>, Down) {
        let log = self.workload.create_bulk_topic().await;
        self.await_service().await;
        let down = self.node.stop(Stop::Terminate).await;
        let (path, _) = pick_byte(&self.node, &replica_directory(&self.node, &log));
        let intact = files::read(&self.node.disk(), &path);
        flip_bit(&self.node, (path, random::within(100..2000)));
        (log, intact, down)
    }

    /// One sector of a segment becomes unreadable. The node must keep running, and replace it.
    pub(super) async fn bad_sector(&self) {
        let log = random::pick(&self.workload.logs_of(&[PLAIN, COMPACTED, TRANSACTIONAL]));
        random::pause(0..3000).await;
        let (node, down) = (&self.node, self.node.stop(Stop::Terminate).await);
        let (path, position) = pick_byte(node, &replica_directory(node, &log));
        tracing::info!(path = %path.display(), position, "SIM bad sector");
        node.disk().add_bad_sector(&path, position).expect(WORKS);
        node.note_data_loss();
        drop(down);
        eventually("a damaged replica is not repaired", async || {
            ensure!(!node.disk().has_bad_sector(&path), "{} on node {}", path.display(), node.id);
            Ok(())
        })
        .await;
    }

    /// Disconnects the clients, and waits until no replica has uncommitted records.
    async fn pause_clients(&self) -> Partition {
        let no_clients = Partition::new(0, 1..=3);
        sleep(Duration::from_millis(300)).await;
        await_health(self.cluster).await;
        no_clients
    }

    /// Every replica is damaged: the procedure of docs/log-tool.md. Only the offsets that the dry
    /// run printed may be lost.
    pub(super) async fn log_repair(&self) {
        let log = random::pick(&self.workload.logs_of(&[PLAIN, COMPACTED]));
        random::pause(0..3000).await;
        let no_clients = self.pause_clients().await;
        let down = self.stop_all(Stop::Terminate).await;
        self.outlast_responses().await;
        let mut replicas = self.cluster.nodes.each_ref().map(|node| {
            let dir = replica_directory(node, &log);
            flip_bit(node, pick_byte(node, &dir));
            (node, inspect(node, &dir), dir)
        });
        replicas.sort_by_key(|(_, found, _)| found.records);
        let [others @ .., (node, found, dir)] = replicas;
        tracing::info!(node = %node.id, ?found.lost, "SIM {log} is repaired");
        found.lost.iter().for_each(|lost| log.give_up(lost.start.0..lost.end.0));
        let offline = OfflineDir::lock(Arc::new(node.disk()), log_dir(&dir)).expect(WORKS);
        offline.repair(&dir, Uuid::new_v4()).expect("the repair succeeds");
        for (node, _, dir) in others {
            let name = log.to_string();
            files::move_entries(&node.disk(), log_dir(&dir), "/aside".as_ref(), |it| it == name);
        }
        drop((offline, down, no_clients));
        self.elect_unclean_leaders().await;
    }

    /// The operator repairs the metadata log of a cluster member, which would not have needed it.
    pub(super) async fn metadata_repair(&self) {
        let (node, _down) = (&self.node, self.node.stop(Stop::Terminate).await);
        let dir = metadata_directory(node);
        flip_bit(node, pick_byte(node, &dir));
        // The command refuses when no metadata would be left.
        let result = controller::repair::repair(&node.disk(), &dir, true);
        tracing::info!(?result, "SIM metadata repair");
    }

    /// A segment, or its whole directory, is restored from before a compaction.
    pub(super) async fn stale_restore(&self) {
        let (node, log) = (&self.node, self.workload.logs_of(&[COMPACTED]).remove(0));
        // The truncation of uncommitted records would look like a compaction.
        let no_clients = self.pause_clients().await;
        let down = node.stop(Stop::Terminate).await;
        let dir = replica_directory(node, &log);
        let paths = node.disk().list(&dir).expect(WORKS).into_iter().map(|it| dir.join(it.name));
        let backup: Vec<_> = paths.map(|path| (files::read(&node.disk(), &path), path)).collect();
        let first = files::segments(&node.disk(), &dir).remove(0);
        let old = files::read(&node.disk(), &first);
        drop((down, no_clients));
        self.await_service().await;
        // Records whose keys are out of use stay, so compaction may leave the segment as it is.
        let is_compacted = || !files::read(&node.disk(), &first).starts_with(&old);
        let deadline = Instant::now() + DETECTION_LIMIT;
        while !is_compacted() && Instant::now() < deadline {
            sleep(Duration::from_millis(250)).await;
        }
        let _down = node.stop(Stop::Terminate).await;
        let disk = node.disk();
        if is_compacted() && random::one_in(2) {
            files::write(&disk, &first, old);
        } else {
            disk.remove_dir_all(&dir).and_then(|()| disk.create_dir_all(&dir)).expect(WORKS);
            backup.into_iter().for_each(|(bytes, path)| files::write(&disk, &path, bytes));
            disk.sync_dir(&dir).and_then(|()| disk.sync_dir(log_dir(&dir))).expect(WORKS);
        }
        node.note_data_loss();
        node.has_damaged_files.set(true);
        assert!(!inspect(node, &dir).damage.is_empty(), "a stale restore passes verification");
    }
}
