//! A broker on a model of a rented volume. `make bench-volume` measures its speed there.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use anyhow::{Result, ensure};
use integration::harness::{CloudVolume, Cluster};
use integration::wire::batch::{Batch, Record, now_ms};
use integration::wire::router::Router;

use super::support::{lead, produce, start, unstarted, until, values, write};

const PARTITIONS: i32 = 16;
const BANDWIDTH: &str = "kelda_log_dir_bandwidth_limit_bytes";
const OPERATIONS: &str = "kelda_log_dir_operations_limit";

fn start_on(volume: &CloudVolume, cores: &str) -> Result<(Cluster, Router)> {
    let directory = volume.path().join("data").display().to_string();
    let mut cluster = unstarted(1, &[("log.dirs", &directory), ("kelda.cores", cores)]);
    cluster.start_all();
    let router = cluster.router();
    router.create("t", &[&[1][..]; PARTITIONS as usize], &[])?;
    Ok((cluster, router))
}

fn metric(cluster: &Cluster, name: &str) -> f64 {
    cluster.scrape(1).of(name).map(|(_, value)| value).sum()
}

/// Keeps one batch in flight for each partition while `during` runs. Returns each partition's
/// acknowledged offsets.
fn under_load(
    router: &Router,
    value_bytes: usize,
    during: impl FnOnce() -> Result<()>,
) -> Result<Vec<Vec<i64>>> {
    let batch = Batch::of(vec![Record::value(&"x".repeat(value_bytes)).at(now_ms())]).bytes();
    let is_done = AtomicBool::new(false);
    let produce_to = |index| {
        let mut offsets = vec![produce(router, "t", index, &batch)?];
        let mut leader = router.leader("t", index)?;
        while !is_done.load(Relaxed) {
            let response = leader.try_produce(9, "t", index, -1, batch.clone())?;
            ensure!(response.error_code == 0, "{response:?}");
            offsets.push(response.base_offset);
        }
        Ok(offsets)
    };
    std::thread::scope(|scope| {
        let produce_to = &produce_to;
        let producers =
            Vec::from_iter((0..PARTITIONS).map(|it| scope.spawn(move || produce_to(it))));
        let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(during));
        is_done.store(true, Relaxed);
        result.unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
        producers.into_iter().map(|it| it.join().expect("a producer")).collect()
    })
}

fn await_limit(cluster: &Cluster, name: &str, limit: f64) -> Result<()> {
    until(name, || Ok((0.8..1.2).contains(&(metric(cluster, name) / limit))))
}

#[test]
fn the_bandwidth_is_learned_and_then_records_stay_in_the_page_cache() -> Result<()> {
    let Some(volume) = CloudVolume::new(2, 8, 3000)? else { return Ok(()) };
    let (cluster, router) = start_on(&volume, "1")?;
    let acknowledged = under_load(&router, 300_000, || {
        await_limit(&cluster, BANDWIDTH, volume.limits()[0])?;
        let counts = || (metric(&cluster, "kelda_direct_written_bytes_total"), volume.used()[0]);
        let mut before = counts();
        until("10 MB without a direct write", || {
            let now = counts();
            before = if now.0 > before.0 { now } else { before };
            Ok(now.1 > before.1 + 1e7)
        })
    })?;
    assert_eq!(metric(&cluster, "kelda_log_dir_shared_journal"), 0.0);
    assert_eq!(values(&router, "t", 0)?.len(), acknowledged[0].len());
    Ok(())
}

#[test]
fn cores_that_exhaust_the_operations_share_a_journal_and_a_crash_loses_nothing() -> Result<()> {
    let Some(volume) = CloudVolume::new(2, 125, 300)? else { return Ok(()) };
    let (mut cluster, router) = start_on(&volume, "8")?;
    let acknowledged = under_load(&router, 100, || {
        await_limit(&cluster, OPERATIONS, volume.limits()[1])?;
        until("one journal", || Ok(metric(&cluster, "kelda_log_dir_shared_journal") == 1.0))?;
        let frames = || metric(&cluster, "kelda_journal_writes_total");
        let wanted = frames() + 300.0;
        until("further frames", || Ok(frames() >= wanted))
    })?;
    cluster.node(1).kill();
    cluster.node(1).start_again();
    for (index, offsets) in (0..).zip(acknowledged) {
        let stored = values(&router, "t", index)?.len();
        assert_eq!(offsets, Vec::from_iter(0..stored.try_into()?), "partition {index}");
    }
    Ok(())
}

#[test]
fn a_replica_that_catches_up_at_its_pace_holds_up_no_partition_in_the_isr() -> Result<()> {
    const BATCHES: usize = 60;
    let (mut cluster, router) = start(3, &[("kelda.cores", "1"), ("min.insync.replicas", "1")]);
    router.create("old", &[&[1]], &[])?;
    router.create("hot", &[&[1, 2]], &[("min.insync.replicas", "2")])?;
    let large = Batch::of(vec![Record::value(&"x".repeat(900_000)).at(now_ms())]).bytes();
    (0..BATCHES).try_for_each(|_| produce(&router, "old", 0, &large).map(drop))?;
    // After a restart, the records of `old` are read through the disk engine.
    cluster.node(1).stop();
    cluster.node(1).set("kelda.disk.bytes.per.second", "1048576");
    cluster.node(1).start_again();
    let router = lead(&mut cluster, 1)?;
    let read_bytes = || metric(&cluster, "kelda_cold_read_bytes_total");
    router.reassign("old", 0, &[1, 2])?;
    until("two batches are read", || {
        write(&router, "hot", 0, "before", 1)?;
        Ok(read_bytes() > 2.0 * large.len() as f64)
    })?;
    // If each response waited for its batch, these would outlast the copy.
    write(&router, "hot", 0, "beside", 2 * BATCHES as i32)?;
    assert!(read_bytes() < (BATCHES * large.len()) as f64);
    assert_eq!(router.partition("hot", 0)?.isr_nodes.len(), 2);
    Ok(())
}
