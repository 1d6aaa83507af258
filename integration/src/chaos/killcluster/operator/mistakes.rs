//! Common mistakes with files and disks. A node may cope with a mistake or report it, and the
//! operator then does what the report says.

use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::clients::{EVENTS, TABLE};
use super::episode::Episode;
use super::ledger::Partition;
use super::retry;

/// How long a node runs with the operator's mistake: ten times its `log.segment.delete.delay.ms`.
const MISTAKE_LASTS: Duration = Duration::from_secs(1);

/// Starts a node after a mistake. If the node reports a problem, the operator stops it, runs `undo`
/// and starts it again.
fn start_or_undo(it: &mut Episode, id: i32, undo: &str) -> Result<()> {
    it.nodes.spawn(&[id]);
    if it.nodes.await_verdict(id)?.is_some() {
        it.nodes.stop(&[id]);
        it.nodes.shell(id, undo)?;
        it.nodes.start(&[id])?;
    }
    Ok(())
}

/// Starts a node with stale files. If the node reports the replica, the operator repairs it.
fn start_or_repair(it: &mut Episode, id: i32, partition: Partition) -> Result<()> {
    it.nodes.spawn(&[id]);
    if let Some(report) = it.nodes.await_verdict(id)? {
        ensure!(report.contains(&partition.to_string()), "node {id} reports: {report}");
        it.nodes.stop(&[id]);
        it.repair(id, partition)?;
        it.nodes.start(&[id])?;
    }
    Ok(())
}

/// Moves or copies the log directories of all nodes with `*`, which skips the journal.
pub(super) fn move_without_dot_files(it: &mut Episode) -> Result<()> {
    it.begin()?;
    it.clients.work(6)?;
    let (ids, command) = (it.shuffled(), if it.random.bool() { "mv" } else { "cp -a" });
    if it.random.u8(..4) == 0 {
        it.nodes.stop(&ids)
    } else {
        it.nodes.kill(&ids)
    }
    for id in &ids {
        it.nodes.shell(*id, &format!("mv data old; mkdir data; {command} old/* data"))?;
    }
    it.nodes.spawn(&ids);
    let mut waiting = ids;
    // A node that starts cannot serve until enough of the others have their files back.
    retry(|| {
        for id in waiting.clone() {
            if !it.nodes.cluster.node(id).is_running() {
                let refusal = it.nodes.refusal(id);
                ensure!(refusal.contains("journal"), "node {id} refused to start: {refusal}");
                it.nodes.shell(id, &format!("{command} old/.kelda* data"))?;
                it.nodes.spawn(&[id]);
            } else if it.nodes.serves(id) {
                waiting.retain(|other| *other != id);
            }
        }
        ensure!(waiting.is_empty(), "nodes {waiting:?} do not serve");
        Ok(())
    })
}

/// Replaces a damaged segment with a backup from before a compaction merged it with the next one.
pub(super) fn stale_segment(it: &mut Episode) -> Result<()> {
    let id = it.shuffled()[0];
    it.nodes.set_all("log.cleaner.backoff.ms", "3600000");
    it.begin()?;
    it.clients.work(3)?;
    it.nodes.stop(&[id]);
    let segments = it.segments(id, TABLE);
    let (first, second) = (&segments[0], segments.get(1).context("one segment")?);
    it.nodes.shell(id, &format!("cp {first} backup.log"))?;
    it.nodes.node(id).set("log.cleaner.backoff.ms", "100");
    it.nodes.start(&[id])?;
    it.clients.delete_keys()?;
    retry(|| {
        it.clients.work(1)?;
        ensure!(!it.nodes.path(id, second).exists(), "{second} was not merged");
        Ok(())
    })?;
    it.nodes.stop(&[id]);
    it.nodes.shell(id, &format!("cp backup.log {first}"))?;
    start_or_repair(it, id, TABLE)
}

/// Replaces a partition directory with an old copy.
pub(super) fn stale_partition(it: &mut Episode) -> Result<()> {
    it.begin()?;
    let (id, partition) = (it.shuffled()[0], if it.random.bool() { EVENTS } else { TABLE });
    it.nodes.stop(&[id]);
    it.nodes.shell(id, &format!("cp -a data/{partition} ."))?;
    it.nodes.start(&[id])?;
    it.nodes.await_healthy()?;
    it.clients.work(3)?;
    it.nodes.stop(&[id]);
    it.nodes.shell(id, &format!("rm -r data/{partition}; mv {partition} data"))?;
    start_or_repair(it, id, partition)
}

/// Restores one node of a cluster from a backup, although the documentation forbids it.
pub(super) fn stale_node(it: &mut Episode) -> Result<()> {
    it.begin()?;
    let id = it.shuffled()[0];
    it.stop_or_kill(&[id]);
    it.nodes.shell(id, "cp -a data backup")?;
    it.nodes.start(&[id])?;
    it.nodes.await_healthy()?;
    it.lead_all(id)?;
    it.clients.work(2)?;
    it.stop_or_kill(&[id]);
    it.nodes.shell(id, "rm -r data; mv backup data")?;
    start_or_undo(it, id, "rm -r data; mkdir data")
}

/// A node boots before one of its disks is mounted, and the disk is mounted later.
pub(super) fn late_disk(it: &mut Episode) -> Result<()> {
    let id = it.shuffled()[0];
    // A single node that boots without its metadata is a new cluster.
    let dir = if it.nodes.is_single() || it.random.bool() { "data2" } else { "data" };
    it.nodes.set_log_dirs(id, &["data", "data2"]);
    it.begin()?;
    it.stop_or_kill(&[id]);
    let nodes = &mut it.nodes;
    it.clients.during(|| {
        nodes.shell(id, &format!("mv {dir} late; mkdir {dir}"))?;
        nodes.spawn(&[id]);
        if nodes.await_start(id)?.is_none() && !nodes.is_single() {
            nodes.await_healthy()?;
        }
        std::thread::sleep(MISTAKE_LASTS);
        nodes.stop(&[id]);
        nodes.shell(id, &format!("mv {dir} hidden; mv late {dir}"))?;
        nodes.start(&[id])
    })
}

/// Moves a partition directory to the node's other log directory, sometimes after a crash.
pub(super) fn moved_partition(it: &mut Episode) -> Result<()> {
    let (id, partition) = (it.shuffled()[0], if it.random.bool() { EVENTS } else { TABLE });
    it.nodes.set_log_dirs(id, &["data", "data2"]);
    it.begin()?;
    it.stop_or_kill(&[id]);
    let is_in_first = it.nodes.path(id, &format!("data/{partition}")).exists();
    let (from, to) = if is_in_first { ("data", "data2") } else { ("data2", "data") };
    it.nodes.shell(id, &format!("mv {from}/{partition} {to}"))?;
    start_or_undo(it, id, &format!("mv {to}/{partition} {from}"))
}

/// Moves a partition directory out of the log directory, and leaves a symbolic link.
pub(super) fn linked_partition(it: &mut Episode) -> Result<()> {
    it.begin()?;
    let (id, partition) = (it.shuffled()[0], if it.random.bool() { EVENTS } else { TABLE });
    it.stop_or_kill(&[id]);
    it.nodes.shell(id, &format!("mv data/{partition} .; ln -s \"$PWD/{partition}\" data"))?;
    start_or_undo(it, id, &format!("rm data/{partition}; mv {partition} data"))?;
    it.clients.work(3)?;
    it.nodes.await_healthy()?;
    it.stop_or_kill(&[id]);
    it.nodes.start(&[id])
}

/// Leaves the operator's own files in the log directory. Every one of them must survive.
pub(super) fn foreign_directory(it: &mut Episode) -> Result<()> {
    const NAMES: [&str; 5] =
        ["backup-2026", "events-0.bak", "events-7", "lost+found", "old-0.copy-delete"];
    it.begin()?;
    let id = it.shuffled()[0];
    it.nodes.stop(&[id]);
    for name in NAMES {
        let copy = format!("mkdir data/{name}; cp -a data/{EVENTS} data/{name}");
        it.nodes.shell(id, &format!("{copy}; echo mine > data/{name}/notes.txt"))?;
    }
    // A copy of a partition has a topic id that the metadata knows.
    it.nodes.shell(
        id,
        &format!("cp -a data/{EVENTS} data/copy-0; echo mine > data/copy-0/notes.txt"),
    )?;
    it.nodes.start(&[id])?;
    it.nodes.await_healthy()?;
    it.clients.during(|| {
        std::thread::sleep(MISTAKE_LASTS);
        Ok(())
    })?;
    let kept = it.nodes.shell(id, "ls data/*/notes.txt || true")?;
    ensure!(kept.lines().count() == NAMES.len() + 1, "only these files are left: {kept}");
    Ok(())
}
