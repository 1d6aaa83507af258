//! Each remedy of the runbook's "A disk is full", on a node that keeps running.
//!
//! The intervals of retention, compaction and file deletion have their defaults.

use std::ops::Range;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use integration::chaos::full_disk::{Producer, RESUME_LIMIT, SmallCluster};
use integration::harness::{FileSystem, wait_for};

const MIB: u64 = 1 << 20;
const DISK_MIB: u64 = 32;
const RECORD_BYTES: usize = 100_000;
/// Compaction must rewrite a disk's worth of records in small steps.
const COMPACTION_LIMIT: Duration = Duration::from_secs(30);

/// A node whose disk the topic `t` has filled.
struct Full {
    nodes: SmallCluster,
    id: i32,
    /// One for each partition of `t`.
    producers: Vec<Producer>,
}

fn producers(partitions: Range<i32>) -> Vec<Producer> {
    partitions.map(|index| Producer::new("t", index, RECORD_BYTES)).collect()
}

impl Full {
    /// One node. No partition reaches the default `segment.bytes`.
    fn start(kind: FileSystem, configs: &[(&str, &str)]) -> Result<Option<Self>> {
        let Some(nodes) = SmallCluster::start(kind, DISK_MIB, 1, &[])? else { return Ok(None) };
        nodes.create("t", &[&[1][..]; 3], configs)?;
        Self::fill(nodes, 1, producers(0..3)).map(Some)
    }

    fn fill(mut nodes: SmallCluster, id: i32, mut producers: Vec<Producer>) -> Result<Self> {
        let volume = nodes.volume(id);
        // The broker may release the space that it has reserved for segments, and accept more.
        let mut attempt = || {
            nodes.fill(&mut producers)?;
            anyhow::Ok((volume.free_bytes()? < volume.mark_bytes()? + MIB).then_some(()))
        };
        let filled = wait_for(RESUME_LIMIT, || attempt().transpose());
        filled.context("producers are rejected although the disk has room")??;
        Ok(Self { nodes, id, producers })
    }

    fn await_free(&mut self, bytes: u64, limit: Duration) -> Result<()> {
        self.nodes.observe(limit, |nodes| {
            let free = nodes.volume(self.id).free_bytes()?;
            ensure!(free >= bytes, "{free} bytes are free, not {bytes}");
            Ok(())
        })
    }

    /// The number of acknowledged records of each partition.
    fn ends(&self) -> Vec<i64> {
        self.producers.iter().map(Producer::acknowledged).collect()
    }

    /// Appends to each partition, checks the remaining records, and returns the log start offsets.
    fn resume(&mut self) -> Result<Vec<i64>> {
        for producer in &mut self.producers {
            self.nodes.write(RESUME_LIMIT, |router| producer.send(router))?;
        }
        self.nodes.cluster().await_healthy()?;
        self.producers.iter().map(|producer| producer.read_back(&self.nodes.router())).collect()
    }
}

#[test]
fn a_trim_frees_the_active_segments() -> Result<()> {
    let Some(mut full) = Full::start(FileSystem::Ext4, &[])? else { return Ok(()) };
    let ends = full.ends();
    full.nodes.kelda("topic trim t --all --execute")?;
    full.await_free(DISK_MIB * MIB / 2, RESUME_LIMIT)?;
    assert_eq!(full.resume()?, ends);
    Ok(())
}

#[test]
fn a_lower_retention_time_frees_the_active_segments() -> Result<()> {
    let Some(mut full) = Full::start(FileSystem::Ext4, &[])? else { return Ok(()) };
    let ends = full.ends();
    full.nodes.kelda("topic alter t --config retention.ms=1ms")?;
    full.await_free(DISK_MIB * MIB / 2, RESUME_LIMIT)?;
    // The new records must not expire while they are read.
    full.nodes.kelda("topic alter t --config retention.ms=1d")?;
    assert_eq!(full.resume()?, ends);
    Ok(())
}

#[test]
fn a_lower_retention_size_frees_only_the_excess() -> Result<()> {
    let configs = [("segment.bytes", "1048576")];
    let Some(mut full) = Full::start(FileSystem::Ext4, &configs)? else { return Ok(()) };
    let ends = full.ends();
    full.nodes.kelda("topic alter t --config retention.bytes=2MiB")?;
    full.await_free(DISK_MIB * MIB / 3, RESUME_LIMIT)?;
    for (start, end) in full.resume()?.into_iter().zip(ends) {
        let kept = u64::try_from(end + 1 - start)? * RECORD_BYTES as u64;
        assert!((2 * MIB..4 * MIB).contains(&kept), "{kept} bytes are left");
    }
    Ok(())
}

#[test]
fn deleting_a_topic_frees_its_space_and_keeps_the_others() -> Result<()> {
    let Some(mut nodes) = SmallCluster::start(FileSystem::Ext4, DISK_MIB, 1, &[])? else {
        return Ok(());
    };
    nodes.create("kept", &[&[1]], &[])?;
    nodes.create("t", &[&[1][..]; 3], &[])?;
    let mut kept = Producer::new("kept", 0, RECORD_BYTES);
    nodes.write(RESUME_LIMIT, |router| kept.send(router))?;
    let mut full = Full::fill(nodes, 1, producers(0..3))?;
    full.nodes.kelda("topic delete t")?;
    full.await_free(DISK_MIB * MIB / 2, RESUME_LIMIT)?;
    full.nodes.await_removal("t")?;
    full.producers = vec![kept];
    assert_eq!(full.resume()?, [0]);
    Ok(())
}

/// The live records of the compacted topic take about three quarters of the room above the mark.
const KEYS: i64 = 210;

/// One node with the compacted topic `t`, and its producer, which supersedes records all over the
/// log. A segment is as large as the low-space mark, as with the defaults.
fn compacted(configs: &[(&str, &str)]) -> Result<Option<(SmallCluster, Producer)>> {
    let Some(nodes) = SmallCluster::start(FileSystem::Tmpfs, DISK_MIB, 1, &[])? else {
        return Ok(None);
    };
    let segment_bytes = nodes.volume(1).mark_bytes()?.to_string();
    let common = [("cleanup.policy", "compact"), ("segment.bytes", &segment_bytes)];
    nodes.create("t", &[&[1]], &[&common, configs].concat())?;
    let key_of = |offset| if offset < KEYS { offset } else { offset * 47 % KEYS };
    Ok(Some((nodes, Producer::new("t", 0, RECORD_BYTES).with_keys(key_of))))
}

#[test]
fn a_producer_that_waits_for_compaction_writes_more_than_the_disk_holds() -> Result<()> {
    let Some((mut nodes, mut producer)) = compacted(&[])? else { return Ok(()) };
    for _ in 0..2 * KEYS {
        nodes.write(COMPACTION_LIMIT, |router| producer.send(router))?;
    }
    assert_eq!(producer.read_back(&nodes.router())?, 0);
    nodes.cluster().await_healthy()
}

#[test]
fn a_lower_dirty_ratio_frees_a_full_disk() -> Result<()> {
    // The lag keeps a broker under pressure from compacting before the operator acts.
    let configs = [("min.cleanable.dirty.ratio", "1"), ("min.compaction.lag.ms", "3600000")];
    let Some((nodes, producer)) = compacted(&configs)? else { return Ok(()) };
    let mut full = Full::fill(nodes, 1, vec![producer])?;
    let configs = "--config min.cleanable.dirty.ratio=0.01 --config min.compaction.lag.ms=0";
    full.nodes.kelda(&format!("topic alter t {configs}"))?;
    full.await_free(full.nodes.volume(1).mark_bytes()? + 3 * MIB, COMPACTION_LIMIT)?;
    assert_eq!(full.resume()?, [0]);
    Ok(())
}

#[test]
fn removing_the_files_of_another_program_resumes_producers() -> Result<()> {
    let Some(mut nodes) = SmallCluster::start(FileSystem::Ext4, DISK_MIB, 1, &[])? else {
        return Ok(());
    };
    nodes.create("t", &[&[1][..]; 3], &[])?;
    let mut producers = producers(0..3);
    nodes.write(RESUME_LIMIT, |router| producers[0].send(router))?;
    nodes.volume(1).leave_bytes(0)?;
    let mut full = Full::fill(nodes, 1, producers)?;
    full.nodes.volume(1).remove_foreign_files()?;
    full.await_free(DISK_MIB * MIB / 2, RESUME_LIMIT)?;
    assert_eq!(full.resume()?, [0; 3]);
    Ok(())
}

#[test]
fn enlarging_the_volume_resumes_producers() -> Result<()> {
    let Some(mut full) = Full::start(FileSystem::Tmpfs, &[])? else { return Ok(()) };
    full.nodes.volume(1).resize(2 * DISK_MIB)?;
    full.await_free(DISK_MIB * MIB / 2, RESUME_LIMIT)?;
    assert_eq!(full.resume()?, [0; 3]);
    Ok(())
}

#[test]
fn a_rebalance_moves_replicas_off_a_full_broker() -> Result<()> {
    let settings = [("min.insync.replicas", "1")];
    let Some(nodes) = SmallCluster::start(FileSystem::Tmpfs, DISK_MIB, 3, &settings)? else {
        return Ok(());
    };
    nodes.create("t", &[&[3][..]; 3], &[])?;
    let mut full = Full::fill(nodes, 3, producers(0..3))?;
    full.nodes.kelda("cluster rebalance --execute")?;
    full.await_free(DISK_MIB * MIB / 2, RESUME_LIMIT)?;
    assert_eq!(full.resume()?, [0; 3]);
    Ok(())
}

#[test]
fn moving_a_replica_to_another_disk_frees_the_full_one() -> Result<()> {
    let Some(mut nodes) = SmallCluster::unstarted(FileSystem::Tmpfs, DISK_MIB, 1)? else {
        return Ok(());
    };
    let small = nodes.log_directory(1);
    let large = nodes.cluster().node(1).data();
    nodes.cluster().node(1).set("log.dirs", &format!("{},{}", small.display(), large.display()));
    nodes.cluster().start_all();
    nodes.create("t", &[&[1]], &[])?;
    let move_to = |nodes: &SmallCluster, directory: &Path| {
        nodes.kelda(&format!("broker move-replica 1 t-0 {} --execute", directory.display()))
    };
    move_to(&nodes, &small).context("placing the replica")?;
    let mut full = Full::fill(nodes, 1, producers(0..1))?;
    move_to(&full.nodes, &large)?;
    full.await_free(DISK_MIB * MIB / 2, RESUME_LIMIT)?;
    assert_eq!(full.resume()?, [0]);
    Ok(())
}
