//! A broker on a model of a rented volume. `make bench-volume` measures its speed there.

use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use anyhow::{Result, ensure};
use integration::harness::{CloudVolume, Cluster, build_kelda};
use integration::wire::batch::{Batch, Record, now_ms};
use integration::wire::requests::{fetch_request, produce_request};
use integration::wire::router::Router;
use integration::wire::set_topic_config;
use kafka_protocol::messages::ProduceRequest;

use super::support::{execute, lead, produce, start, unstarted, until, values, write};

const PARTITIONS: i32 = 16;
const BANDWIDTH: &str = "kelda_log_dir_bandwidth_limit_bytes";
const STATED_BANDWIDTH: &str = "kelda.disk.bytes.per.second";
const USAGE: &str = "kelda_log_dir_bandwidth_usage_ratio";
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

fn large_batch() -> Vec<u8> {
    Batch::of(vec![Record::value(&"x".repeat(900_000)).at(now_ms())]).bytes()
}

/// Writes large batches to a topic until a condition holds.
fn load_until(
    router: &Router,
    topic: &str,
    what: &str,
    holds: impl Fn() -> Result<bool>,
) -> Result<()> {
    let large = large_batch();
    // `produce` retries only the errors that a stock client does.
    let write = || produce(router, topic, 0, &large);
    until(what, || write().and_then(|_| holds()))
}

#[test]
fn a_producer_that_never_waits_is_only_a_second_ahead_of_the_disk() -> Result<()> {
    let Some(volume) = CloudVolume::new(2, 16, 3000)? else { return Ok(()) };
    let (cluster, router) = start_on(&volume, "1")?;
    produce(&router, "t", 0, &large_batch())?;
    let (mut leader, request) =
        (router.leader("t", 0)?, produce_request("t", 0, -1, large_batch()));
    let (mut ids, mut most) = (Vec::new(), 0.0_f64);
    for _ in 0..120 {
        ids.push(leader.send(9, &request)?);
        most = most.max(metric(&cluster, "kelda_produce_in_flight_bytes"));
    }
    assert!(most < 3.0 * volume.limits()[0], "{most} bytes in flight");
    for (offset, id) in (1..).zip(ids) {
        let response = leader.receive::<ProduceRequest>(9, id)?;
        assert_eq!(response.responses[0].partition_responses[0].base_offset, offset);
    }
    Ok(())
}

#[test]
fn status_names_a_stated_limit_that_binds_until_it_is_corrected() -> Result<()> {
    let (mut cluster, router) = start(1, &[(STATED_BANDWIDTH, "1048576")]);
    router.create("t", &[&[1]], &[])?;
    let mut status = Command::new(build_kelda());
    status.args(["cluster", "status", "-b", &cluster.node(1).address()]);
    let status = || execute(&status).unwrap_or_else(|error| format!("{error:#}"));
    load_until(&router, "t", "the warning", || {
        Ok(metric(&cluster, "kelda_log_dir_saturated") == 1.0)
    })?;
    let text = status();
    assert!(text.contains(&format!("a second ({STATED_BANDWIDTH})")), "{text}");
    assert!(text.contains("correct it if it is a setting"), "{text}");

    cluster.node(1).stop();
    cluster.node(1).set(STATED_BANDWIDTH, "1000000000000");
    cluster.node(1).start_again();
    load_until(&router, "t", "a measurement", || Ok(metric(&cluster, USAGE) > 0.0))?;
    assert!(metric(&cluster, USAGE) < 0.5);
    assert!(!status().contains("is at its limit"));
    Ok(())
}

/// Node 1 has so many large batches in each partition of `old`, and reads them through the disk
/// engine. It also leads `hot`, which node 2 follows. One of the two states a bandwidth.
fn with_old_records(
    (partitions, batches): (i32, usize),
    (node, bandwidth): (i32, &str),
) -> Result<(Cluster, Router)> {
    let (mut cluster, router) = start(3, &[("kelda.cores", "1"), ("min.insync.replicas", "1")]);
    router.create("old", &vec![&[1][..]; partitions as usize], &[])?;
    router.create("hot", &[&[1, 2]], &[("min.insync.replicas", "2")])?;
    let large = large_batch();
    for index in 0..partitions {
        (0..batches).try_for_each(|_| produce(&router, "old", index, &large).map(drop))?;
    }
    cluster.node(node).set(STATED_BANDWIDTH, bandwidth);
    for id in [2, 1] {
        cluster.node(id).stop();
        cluster.node(id).start_again();
    }
    let router = lead(&mut cluster, 1)?;
    Ok((cluster, router))
}

#[test]
fn a_replica_that_catches_up_at_its_pace_holds_up_no_partition_in_the_isr() -> Result<()> {
    const BATCHES: usize = 60;
    for limited in [1, 2] {
        let (cluster, router) = with_old_records((1, BATCHES), (limited, "1048576"))?;
        let read_batches = || metric(&cluster, "kelda_cold_read_bytes_total") / 900_000.0;
        router.reassign("old", 0, &[1, 2])?;
        until("three batches are read", || {
            write(&router, "hot", 0, "before", 1)?;
            Ok(read_batches() > 3.0)
        })?;
        // If each response waited for its batch, these would outlast the copy.
        write(&router, "hot", 0, "beside", 2 * BATCHES as i32)?;
        assert!(read_batches() < BATCHES as f64, "node {limited} has the limit");
        assert_eq!(router.partition("hot", 0)?.isr_nodes.len(), 2);
    }
    Ok(())
}

#[test]
fn a_paced_replica_reaches_the_isr_with_every_record_while_producers_go_on() -> Result<()> {
    let (mut cluster, router) = with_old_records((1, 12), (2, "8000000"))?;
    router.reassign("old", 0, &[1, 2])?;
    until("the replica is in sync", || {
        write(&router, "hot", 0, "beside", 1)?;
        Ok(router.partition("old", 0)?.isr_nodes.len() == 2)
    })?;
    assert_eq!(values(&lead(&mut cluster, 2)?, "old", 0)?.len(), 12);
    Ok(())
}

#[test]
fn a_follower_that_producers_need_does_not_wait_behind_a_consumers_turn() -> Result<()> {
    const LAST: i32 = 29;
    let (cluster, router) = with_old_records((LAST + 1, 3), (1, "1048576"))?;
    load_until(&router, "hot", "pacing", || Ok(metric(&cluster, USAGE) > 0.0))?;
    // At a fifth of the bandwidth, the read of the last partition waits for two minutes.
    let mut request = fetch_request("old", 0, 0).with_max_bytes(50 << 20);
    let first = request.topics[0].partitions[0].clone();
    request.topics[0].partitions.extend((1..=LAST).map(|it| first.clone().with_partition(it)));
    let mut consumer = router.leader("old", 0)?;
    consumer.send(10, &request)?;
    load_until(&router, "hot", "a read", || {
        Ok(metric(&cluster, "kelda_cold_read_bytes_total") > 0.0)
    })?;
    set_topic_config(&mut router.any()?, "old", "min.insync.replicas", "2");
    router.reassign("old", LAST, &[1, 2])?;
    load_until(&router, "hot", "an ISR of two", || {
        Ok(router.partition("old", LAST)?.isr_nodes.len() == 2)
    })
}
