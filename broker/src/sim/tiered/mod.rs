//! The course of a run with tiered storage: faults of the store beside those of the nodes.

pub(super) mod checks;

use std::rc::Rc;
use std::time::Duration;

use kafka_protocol::messages::elect_leaders_request::TopicPartitions;
use kafka_protocol::messages::{ElectLeadersRequest, TopicName};
use kelda_client::client::text;
use kelda_tiered::record::TOPIC;
use protocol_compat::ids::BrokerId;
use tokio::task::{JoinSet, spawn_local};
use tokio::time::{Instant, sleep};

use super::checks::{
    RECOVERY_LIMIT, deleted_data_is_gone, eventually, nodes_run, replicas_are_equal, within,
};
use super::client::{Client, TIMEOUT_MS, ensure};
use super::cluster::{Cluster, Durability};
use super::coverage::Case;
use super::faults::Faults;
use super::model::LogModel;
use super::node::Stop;
use super::operator::{Operator, Procedure};
use super::os::bucket::Fault;
use super::os::machine::Hold;
use super::random;
use super::scenario::await_health;
use super::workload::{BACKLOG, UNCLEAN, Workload, delete_records};
use crate::runtime::tasks::AbortOnDrop;

/// Longer than a broker's lease on the store, and than a segment lingers after its deletion.
const LONG_OUTAGE: Duration = Duration::from_secs(65);
/// Fills about 200 segments, of which a partition uploads eight at once.
const BACKLOG_RECORDS: usize = 1000;
const PROCEDURES: [Procedure; 3] =
    [Procedure::RollingRestart, Procedure::MovedPartition, Procedure::ClockAhead];

/// Starts a cluster and its clients, and waits for the topic of the remote log metadata.
pub(super) async fn start(durability: Durability) -> Rc<Workload> {
    let cluster = Cluster::start_tiered(durability);
    await_health(&cluster).await;
    let start = Instant::now();
    let workload = Workload::start(&cluster, false).await;
    spawn_local(checks::watch(Rc::clone(&workload)));
    eventually("no service at first", async || {
        workload.served_since(start, None)?;
        ensure!(cluster.metadata.image().topics().by_name(TOPIC).is_some(), "no metadata topic");
        Ok(())
    })
    .await;
    await_health(&cluster).await;
    workload
}

/// Returns the number of committed records.
pub(super) async fn faulty_store() -> usize {
    let durability = if random::one_in(5) { Durability::PageCache } else { Durability::Fsync };
    let workload = start(durability).await;
    let _late = random::one_in(4).then(|| delay_steps(&workload.cluster));
    let _bursts = random::one_in(4).then(throttle);
    let mut store_faults = JoinSet::new();
    for _ in 0..random::within(1..4) {
        store_faults.spawn_local(store_fault());
    }
    let long_outage = random::one_in(50).then(|| {
        spawn_local(async {
            random::pause(0..4000).await;
            let _outage = Fault::Outage.condition().hold();
            sleep(LONG_OUTAGE).await;
            Case::LongOutage.count();
        })
    });
    match random::within(0..10) {
        // These wait for followers, which may need the store.
        0 if long_outage.is_none() => {
            random::pause(0..3000).await;
            Operator::new(&workload).perform(random::pick(&PROCEDURES)).await;
        }
        1 | 2 if long_outage.is_none() => unclean_election(&workload).await,
        _ => node_faults(&workload.cluster).await,
    }
    store_faults.join_all().await;
    if let Some(outage) = long_outage {
        let _ = workload.stop();
        outage.await.expect("no panic");
    }
    finish(&workload).await
}

/// A leader uploads the backlog of an outage, while the steps of its uploads overtake each other.
pub(super) async fn backlog_with_late_steps() -> usize {
    let workload = start(Durability::Fsync).await;
    let log = workload.create_private_topic(BACKLOG).await;
    let outage = Fault::Outage.condition().hold();
    workload.produce(&log, BACKLOG_RECORDS).await;
    workload.share(log);
    let _late = delay_steps(&workload.cluster);
    drop(outage);
    finish(&workload).await
}

/// Faults strike while a leader removes trimmed records from a remote segment.
pub(super) async fn trim_within_a_segment() -> usize {
    let workload = start(Durability::Fsync).await;
    let (cluster, log) = (&workload.cluster, workload.create_private_topic(BACKLOG).await);
    eventually("clients do not finish", async || workload.stop()).await;
    workload.produce(&log, 50).await;
    eventually("no trim", async || delete_records(&mut Client::new(cluster), &log).await).await;
    workload.share(Rc::clone(&log));
    random::pause(10_000..13_000).await;
    let _late = random::one_in(2).then(|| delay_steps(cluster));
    tokio::join!(store_fault(), store_fault(), node_faults(cluster));
    await_health(cluster).await;
    let are_gone = async || checks::trimmed_records_are_gone(&workload);
    within(store_limit(cluster), "trimmed records stay", are_gone).await;
    finish(&workload).await
}

fn delay_steps(cluster: &Cluster) -> [Hold; 3] {
    cluster.nodes.each_ref().map(|node| node.machine.conditions.late_steps.hold())
}

/// The store responds with 503 in bursts, until the result is dropped. All work must go on.
pub(super) fn throttle() -> AbortOnDrop {
    AbortOnDrop(spawn_local(async {
        loop {
            let burst = Fault::SlowDown.condition().hold();
            random::pause(300..2000).await;
            drop(burst);
            random::pause(1500..5000).await;
        }
    }))
}

pub(super) async fn store_fault() {
    use Fault::{CutBodies, Delays, Errors, LostResponses, Outage, SlowDown};
    random::pause(0..4000).await;
    let fault = random::pick(&[Outage, Errors, Delays, CutBodies, LostResponses, SlowDown]);
    tracing::info!(?fault, "SIM store fault");
    let _hold = fault.condition().hold();
    random::pause(300..3000).await;
    tracing::info!(?fault, "SIM store fault ended");
}

async fn node_faults(cluster: &Rc<Cluster>) {
    let (faults, mut running) = (Faults::new(cluster), JoinSet::new());
    for _ in 0..random::within(1..5) {
        let faults = faults.clone();
        running.spawn_local(async move {
            random::pause(500..4000).await;
            faults.inject().await;
        });
    }
    running.join_all().await;
}

/// A leader uploads records that its only follower misses. That follower then becomes the leader,
/// and other records take those offsets. Only what the follower missed may be lost.
async fn unclean_election(workload: &Workload) {
    let cluster = &workload.cluster;
    let log = workload.create_private_topic(UNCLEAN).await;
    let produce = async |pause_ms| {
        workload.produce(&log, random::pick(&[3, 10, 35])).await;
        random::pause(pause_ms).await;
    };
    produce(0..1500).await;
    await_health(cluster).await;
    let image = cluster.metadata.image();
    let replicas = &image.topics().partition(log.topic_id, log.index).expect("a topic").replicas;
    let [old, new] = [0, 1].map(|at| cluster.node(replicas[at]));

    let new_is_down = new.stop(Stop::Kill).await;
    let (promises, shared_end) = (log.promises(), log.last_offset().map_or(0, |last| last + 1));
    produce(0..1000).await;
    if random::one_in(3) {
        let _ = delete_records(&mut Client::new(cluster), &log).await;
    }
    random::pause(500..2000).await;
    let old_is_down = old.stop(Stop::Kill).await;
    checks::count_diverged(&log, shared_end);
    let kept_from = log.kept_from.get().min(shared_end);
    log.rewind(promises);
    log.kept_from.set(kept_from);
    drop(new_is_down);
    eventually("two nodes do not start", async || nodes_run(cluster, Some(old.id))).await;
    elect(cluster, &log, new.id).await;
    produce(0..2500).await;
    drop(old_is_down);
    await_health(cluster).await;
    workload.share(log);
}

async fn elect(cluster: &Rc<Cluster>, log: &LogModel, leader: BrokerId) {
    let topic = TopicPartitions::default()
        .with_topic(TopicName(text(&log.topic)))
        .with_partitions(vec![log.index.0]);
    let request = ElectLeadersRequest::default()
        .with_election_type(1)
        .with_topic_partitions(Some(vec![topic]))
        .with_timeout_ms(TIMEOUT_MS);
    eventually("an unclean election does not help", async || {
        Client::new(cluster).call(leader, 2, &request).await?;
        ensure!(checks::leader(cluster, log) == Some(leader), "{log}");
        Ok(())
    })
    .await;
}

/// The time for work on the store. After a reboot, a broker that no other admits waits for the end
/// of all leases.
fn store_limit(cluster: &Cluster) -> Duration {
    let has_rebooted = cluster.nodes.iter().any(|node| node.machine.boots.get() > 0);
    RECOVERY_LIMIT + if has_rebooted { LONG_OUTAGE } else { Duration::ZERO }
}

pub(super) async fn finish(workload: &Workload) -> usize {
    let cluster = &workload.cluster;
    cluster.nodes.iter().for_each(|node| node.machine.wall_clock_skew_ms.set(0));
    await_health(cluster).await;
    eventually("clients do not finish", async || workload.stop()).await;
    await_health(cluster).await;
    let limit = store_limit(cluster);
    within(limit, "the tiers do not settle", async || checks::tiers_are_settled(workload)).await;
    eventually("replicas are wrong", async || replicas_are_equal(workload).await).await;
    within(limit, "objects stay", async || checks::deleted_objects_are_gone(workload)).await;
    eventually("deleted data stays", async || deleted_data_is_gone(workload)).await;
    eventually("metadata is lost", async || checks::metadata_lists_the_segments(cluster).await)
        .await;
    checks::count_deleted(cluster);
    workload.logs().iter().map(|log| log.committed_count()).sum()
}
