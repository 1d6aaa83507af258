//! Procedures that add or move files in a log directory.

use std::path::{Path, PathBuf};
use std::time::Duration;

use kelda_client::clock::wall_clock;
use storage::disk::sim::SimDisk;
use storage::disk::{FileSystem, OpenMode};
use storage::set_aside;
use tokio::time::sleep;

use super::Operator;
use crate::sim::cluster::Durability;
use crate::sim::damage::METADATA_DIRECTORY;
use crate::sim::node::{Node, Stop};
use crate::sim::random;
use crate::sim::scenario::await_health;

pub(super) const WORKS: &str = "the operator's file operations succeed";

pub(super) fn metadata_directory(node: &Node) -> PathBuf {
    node.log_dirs[0].join(METADATA_DIRECTORY)
}

pub(super) fn segments(disk: &SimDisk, dir: &Path) -> Vec<PathBuf> {
    let entries = disk.list(dir).unwrap_or_default().into_iter();
    entries.filter(|it| it.name.ends_with(".log")).map(|it| dir.join(it.name)).collect()
}

pub(super) fn read(disk: &SimDisk, path: &Path) -> Vec<u8> {
    let file = disk.open(path, OpenMode::Read).expect(WORKS);
    let mut bytes = vec![0; file.size().expect(WORKS) as usize];
    file.read_at(&mut bytes, 0).expect(WORKS);
    bytes
}

pub(super) fn write(disk: &SimDisk, path: &Path, bytes: Vec<u8>) {
    let file = disk.open(path, OpenMode::Truncate).expect(WORKS);
    file.write_all_at(&[bytes.into()], 0).and_then(|()| file.sync_data()).expect(WORKS);
}

pub(super) fn move_entries(
    disk: &SimDisk,
    from: &Path,
    to: &Path,
    is_moved: impl Fn(&str) -> bool,
) {
    disk.create_dir_all(to).expect(WORKS);
    for entry in disk.list(from).expect(WORKS).iter().filter(|entry| is_moved(&entry.name)) {
        disk.rename(&from.join(&entry.name), &to.join(&entry.name)).expect(WORKS);
    }
    disk.sync_dir(to).and_then(|()| disk.sync_dir(from)).expect(WORKS);
}

impl Operator<'_> {
    /// `kelda log set-aside --purge --apply`, on each stopped node that has such data.
    pub(super) async fn purge_set_aside_data(&self) {
        for node in &self.cluster.nodes {
            let list = || -> Vec<_> {
                let dirs = node.log_dirs.iter();
                dirs.flat_map(|dir| set_aside::list(&node.disk(), dir).expect(WORKS)).collect()
            };
            if list().is_empty() {
                continue;
            }
            let down = node.stop(Stop::Terminate).await;
            for entry in list() {
                set_aside::purge(&node.disk(), &entry, wall_clock()).expect("the purge succeeds");
            }
            assert!(list().is_empty(), "purged data stays on node {}", node.id);
            drop(down);
            await_health(self.cluster).await;
        }
    }

    /// A directory that Kelda did not create must survive a start.
    pub(super) async fn foreign_directory(&self) {
        let (node, down) = (&self.node, self.node.stop(Stop::Terminate).await);
        let root = random::pick(&node.log_dirs);
        let name = random::pick(&["backup-2026", "old-1", "lost+found"]);
        let disk = node.disk();
        disk.create_dir_all(&root.join(name)).expect(WORKS);
        write(&disk, &root.join(name).join("notes.txt"), b"keep".to_vec());
        drop(down);
        self.await_service().await;
        let disk = node.disk();
        let entries = disk.list(&root).expect(WORKS).into_iter();
        let mut dirs = entries.filter(|it| it.name.starts_with(name)).map(|it| root.join(it.name));
        let kept = dirs.find(|dir| disk.exists(&dir.join("notes.txt")).expect(WORKS));
        let kept = kept.unwrap_or_else(|| panic!("{name} was deleted without proof"));
        disk.remove_dir_all(&kept).and_then(|()| disk.sync_dir(&root)).expect(WORKS);
    }

    /// Moves a partition's directory by hand to another log directory of a stopped node.
    pub(super) async fn moved_partition(&self) {
        let log = random::pick(&self.workload.logs()).to_string();
        for node in self.cluster.nodes.iter().filter(|node| node.log_dirs.len() > 1) {
            let down = node.stop(Stop::Terminate).await;
            let disk = node.disk();
            let mut dirs = node.log_dirs.clone();
            dirs.sort_by_key(|dir| !disk.exists(&dir.join(&log)).expect(WORKS));
            move_entries(&disk, &dirs[0], &dirs[1], |name| name == log);
            drop(down);
            self.await_service().await;
        }
    }

    /// `mv DIR/* NEW` on every node after a crash. If a node does not start, the operator moves the
    /// dot files too. A cluster that starts without them must have every record.
    pub(super) async fn move_without_dot_files(&self) {
        let is_synced = self.cluster.durability == Durability::Fsync;
        let down = self.stop_all(if is_synced { Stop::PowerLoss } else { Stop::Kill }).await;
        let nodes = &self.cluster.nodes;
        let old = |dir: &Path| PathBuf::from(format!("/old{}", dir.display()));
        for node in nodes {
            for dir in &node.log_dirs {
                move_entries(&node.disk(), dir, &old(dir), |it| it.starts_with('.'));
            }
        }
        let _refusals = nodes.each_ref().map(|node| node.machine.conditions.may_refuse.hold());
        drop(down);
        // A node begins its start within a second.
        sleep(Duration::from_secs(2)).await;
        let refused: Vec<_> = nodes.iter().filter(|node| node.machine.has_refused.take()).collect();
        let mut stopped = Vec::new();
        for node in refused {
            stopped.push(node.stop(Stop::Kill).await);
            for dir in &node.log_dirs {
                move_entries(&node.disk(), &old(dir), dir, |_| true);
            }
        }
    }
}
