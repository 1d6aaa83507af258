//! Faults that meet another feature: transactions, the minimum ISR, DeleteRecords and moves.

use std::fs;

use anyhow::{Result, ensure};
use integration::harness::{Broker, Cluster, eventually, http, retry_write};
use integration::wire::router::{Router, success};
use integration::wire::set_topic_config;
use integration::wire::transactions::{Generation, Transactional};

use super::support::{find, start_move, two_directories, unstarted, until, values, write};

const STATE: &str = "__transaction_state";
const MIN_ISR: &str = "min.insync.replicas";

/// Three brokers and a separate controller. The tests keep broker 3 running.
fn start() -> (Cluster, Vec<Broker>, Router) {
    let settings = [("auto.leader.rebalance.enable", "false"), ("kelda.cores", "2")];
    let (mut cluster, controllers) = Cluster::start_apart(3, 1, &settings);
    let router = Router::new(vec![cluster.node(3).address()]);
    (cluster, controllers, router)
}

fn await_leader(router: &Router, topic: &str, leader: i32, in_sync: usize) -> Result<()> {
    until(&format!("broker {leader} leads {topic} with {in_sync} in the ISR"), || {
        let partition = router.partition(topic, 0)?;
        Ok(partition.leader_id.0 == leader && partition.isr_nodes.len() == in_sync)
    })
}

/// A transaction whose PrepareCommit is only on broker 1, because broker 2 is stopped.
fn prepare_commit(cluster: &mut Cluster, router: &Router) -> Result<Transactional> {
    router.create(STATE, &[&[1, 2]], &[(MIN_ISR, "2")])?;
    router.create("t", &[&[3]], &[])?;
    await_leader(router, STATE, 1, 2)?;
    let mut coordinator = cluster.node(1).connect();
    let mut producer = Transactional::new(&mut coordinator, "writer", Generation::Second);
    producer.write(&mut cluster.node(3).connect(), "t", 0, "record");
    cluster.node(2).stop();
    await_leader(router, STATE, 1, 1)?;
    assert_ne!(producer.end_at(&mut coordinator, 5, true).0, 0);
    Ok(producer)
}

#[test]
fn an_uncommitted_decision_writes_no_marker_after_a_restart() -> Result<()> {
    let (mut cluster, _controllers, router) = start();
    let producer = prepare_commit(&mut cluster, &router)?;
    cluster.node(1).stop();
    cluster.start_nodes(&[1]);
    let code = eventually(|| {
        let code = producer.end_at(&mut cluster.node(1).connect(), 5, true).0;
        ensure!(!matches!(code, 14 | 16), "the coordinator is loading");
        Ok(code)
    })?;
    assert_ne!(code, 0, "the commit is not decided");
    cluster.node(1).stop();
    cluster.start_nodes(&[2]);
    await_leader(&router, STATE, 2, 1)?;
    cluster.start_nodes(&[1]);
    let mut coordinator = cluster.node(2).connect();
    retry_write(|| success("EndTxn", producer.end_at(&mut coordinator, 5, false).0))?;
    producer.wait_for_state(&mut coordinator, "CompleteAbort");
    assert_eq!(values(&router, "t", 0)?, [""; 0]);
    Ok(())
}

#[test]
fn a_lower_minimum_isr_completes_a_waiting_transaction() -> Result<()> {
    let (mut cluster, _controllers, router) = start();
    prepare_commit(&mut cluster, &router)?;
    set_topic_config(&mut router.any()?, STATE, MIN_ISR, "1");
    until("the record is committed", || Ok(values(&router, "t", 0)? == ["record"]))
}

#[test]
fn offsets_stay_readable_after_a_failover_below_the_minimum_isr() -> Result<()> {
    let (mut cluster, _controllers, router) = start();
    router.create("__consumer_offsets", &[&[1, 2]], &[(MIN_ISR, "2")])?;
    router.create("t", &[&[3]], &[])?;
    retry_write(|| router.commit("group", "t", 7))?;
    // The follower learns of the last commit only with its next fetch.
    cluster.node(1).kill();
    await_leader(&router, "__consumer_offsets", 2, 1)?;
    assert_eq!(eventually(|| router.committed("group"))?, Some(7));
    Ok(())
}

#[test]
fn a_partition_recovers_although_its_minimum_isr_changed_during_the_outage() -> Result<()> {
    let (mut cluster, _controllers, router) = start();
    router.create("t", &[&[1, 2]], &[(MIN_ISR, "2")])?;
    let written = write(&router, "t", 0, "record", 5)?;
    [2, 1].into_iter().for_each(|id| cluster.node(id).stop());
    await_leader(&router, "t", -1, 0)?;
    set_topic_config(&mut router.any()?, "t", MIN_ISR, "1");
    cluster.start_nodes(&[2]);
    assert_eq!(values(&router, "t", 0)?, written);
    Ok(())
}

#[test]
fn a_replica_whose_log_starts_beyond_an_unclean_leaders_end_loses_no_later_record() -> Result<()> {
    let (mut cluster, _controllers, router) = start();
    router.create("t", &[&[1, 2]], &[("unclean.leader.election.enable", "true")])?;
    let mut written = write(&router, "t", 0, "kept", 5)?;
    cluster.node(2).stop();
    write(&router, "t", 0, "lost", 15)?;
    assert_eq!(router.leader("t", 0)?.delete_records("t", 0, 15), (0, 15));
    cluster.node(1).stop();
    cluster.start_nodes(&[2]);
    written.extend(write(&router, "t", 0, "later", 20)?);
    cluster.start_nodes(&[1]);
    await_leader(&router, "t", 2, 2)?;
    cluster.node(2).stop();
    await_leader(&router, "t", 1, 1)?;
    assert_eq!(values(&router, "t", 0)?, written);
    Ok(())
}

#[test]
fn a_replica_that_lost_its_page_cache_does_not_lead_after_a_switch_to_fsync() -> Result<()> {
    let (mut cluster, _controllers, router) = start();
    let durability = "kelda.durability";
    router.create("t", &[&[1, 2]], &[(MIN_ISR, "2"), (durability, "page-cache")])?;
    let written = write(&router, "t", 0, "record", 5)?;
    cluster.node(2).stop();
    cluster.node(1).kill();
    // The next start cannot tell this from a power failure.
    fs::remove_file(cluster.node(1).data().join(".kelda_page_cache"))?;
    await_leader(&router, "t", -1, 0)?;
    set_topic_config(&mut router.any()?, "t", durability, "fsync");
    cluster.start_nodes(&[1]);
    until("only broker 2 is eligible", || {
        let health = http::get(cluster.pages(1), "/healthz")?.body;
        Ok(health.contains("t-0 has no leader: ELR [2]"))
    })?;
    cluster.start_nodes(&[2]);
    assert_eq!(values(&router, "t", 0)?, written);
    Ok(())
}

#[test]
fn a_move_into_a_directory_that_fails_keeps_its_source() -> Result<()> {
    let rate = "replica.alter.log.dirs.io.max.bytes.per.second";
    let checkpoints = ("replica.high.watermark.checkpoint.interval.ms", "50");
    let mut cluster = unstarted(1, &[(rate, "1"), checkpoints]);
    let [first, second] = two_directories(cluster.node(1));
    // The metadata log must not share a directory that fails.
    cluster.node(1).set("metadata.log.dir", &first.with_file_name("metadata").to_string_lossy());
    cluster.start_all();
    let router = cluster.router();
    router.create("t", &[&[1]], &[("segment.bytes", "1048576")])?;
    let written = write(&router, "t", 0, &"v".repeat(400_000), 3)?;
    let target = if first.join("t-0").exists() { second } else { first };
    start_move(&router, "t", &[0], &target)?;
    until("the copy has begun", || Ok(find(&target, "vvvv").is_some()))?;

    // Only this file cannot be written, so the copy's own writes would still succeed.
    let obstacle = target.join("replication-offset-checkpoint.tmp");
    eventually(|| Ok(fs::create_dir(&obstacle)?))?;
    router.create("other", &[&[1][..]; 2], &[])?;
    until("the target has failed", || {
        (0..2).for_each(|index| {
            let _ = router.leader("other", index).and_then(|mut leader| {
                leader.try_produce(9, "other", index, -1, crate::faults::support::batch("x"))
            });
        });
        Ok(cluster.metric(1, "kafka_log_logmanager_offlinelogdirectorycount")? > 0.0)
    })?;
    until("the move has ended", || Ok(cluster.node(1).has_logged("failed to move replica")))?;
    assert_eq!(values(&router, "t", 0)?, written);
    Ok(())
}
