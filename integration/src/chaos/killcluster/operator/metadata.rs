//! The procedures for the metadata log and its quorum.

use std::fs;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::clients::{EVENTS, EXTRA, TABLE};
use super::episode::Episode;
use super::ledger::Moment;
use super::{retry, retry_write};
use crate::harness::damage::flip_bit;
use crate::harness::{build_kelda, wait_for};

const METADATA: &str = "__cluster_metadata-0";
const CLUSTER_ID: (&str, &str) = ("kelda.cluster.id", "b3BlcmF0b3ItZXBpc29kZQ");
const OTHER_HISTORY: &str = "another history";

/// Damages the metadata record that created [`EXTRA`].
fn damage_creation(it: &mut Episode, id: i32) -> Result<()> {
    let segment = it.nodes.path(id, &format!("data/{METADATA}/00000000000000000000.log"));
    let name = EXTRA.topic.as_bytes();
    let position = fs::read(&segment)?.windows(name.len()).position(|bytes| bytes == name);
    flip_bit(&segment, position.context("the topic is not in the metadata log")? as u64, 0)
}

/// "The metadata log is damaged" on a member of a cluster, which repairs itself.
pub(super) fn damaged_member(it: &mut Episode) -> Result<()> {
    it.begin()?;
    let ids = it.shuffled();
    it.create_extra(&ids)?;
    it.nodes.await_healthy()?;
    it.nodes.stop(&ids[..1]);
    damage_creation(it, ids[0])?;
    it.nodes.kelda(ids[0], "log verify data")?.exited(1)?;
    it.clients.during(|| it.nodes.start(&ids[..1]))?;
    it.nodes.await_log(ids[0], "does not vote until it has caught up")?;
    it.nodes.await_healthy()?;
    it.purge_set_aside(ids[0])
}

/// "The metadata log is damaged" on a single node. The repair drops a topic and some elections.
pub(super) fn repair_sole_voter(it: &mut Episode) -> Result<()> {
    it.nodes.run_as_service_user(1)?;
    it.begin()?;
    it.create_extra(&[1])?;
    for _ in 0..it.random.u8(1..=3) {
        it.nodes.stop(&[1]);
        it.nodes.start(&[1])?;
    }
    it.clients.add_producers();
    it.clients.work(2)?;
    it.nodes.stop(&[1]);
    damage_creation(it, 1)?;
    it.nodes.spawn(&[1]);
    let refusal = it.nodes.await_start(1)?.context("the node started with damaged metadata")?;
    ensure!(refusal.contains("kelda log repair"), "the refusal gives no advice: {refusal}");
    let plan = it.nodes.kelda(1, &format!("log repair data/{METADATA}"))?.exited(1)?;
    ensure!(plan.contains("-stray"), "the dry run does not announce the lost topic: {plan}");
    it.clients.partitions.retain(|partition| *partition != EXTRA);
    it.clients.ledger.report_loss_since(EXTRA, Moment::default());
    it.nodes.kelda(1, &format!("log repair --apply data/{METADATA}"))?.exited(0)?;
    it.nodes.start(&[1])?;
    resume_retention(it, 1)?;
    it.check_set_aside(1, EXTRA, Moment::default())
}

/// "Retention is paused".
fn resume_retention(it: &mut Episode, id: i32) -> Result<()> {
    let script = format!(
        "ln -sf {} kafka-configs; ./kafka-configs --bootstrap-server {} --alter \
         --entity-type brokers --entity-default --delete-config kelda.retention.paused",
        build_kelda().display(),
        it.nodes.node(id).address()
    );
    retry(|| it.nodes.shell(id, &script)).map(drop)
}

/// The steps of "A majority of voters lost their metadata". `dir` is the metadata log directory.
fn force_vote(it: &mut Episode, survivor: i32, emptied: &[i32], dir: &str) -> Result<()> {
    it.nodes.spawn(&[survivor]);
    it.nodes.await_controller_port(survivor)?;
    it.nodes.spawn(emptied);
    for id in emptied {
        let state = it.nodes.path(*id, &format!("{dir}/{METADATA}/kelda-voter-state"));
        retry(|| fs::metadata(&state).context("the node did not format its directory"))?;
        it.nodes.await_controller_port(*id)?;
    }
    it.nodes.stop(emptied);
    let command = format!("log repair --force-vote --apply {dir}/{METADATA}");
    it.nodes.kelda(emptied[0], &command)?.exited(0)?;
    // A forced vote fences the transactional producers.
    it.clients.ledger.disrupt_producers();
    it.nodes.start(emptied)?;
    it.nodes.await_serving(survivor)?;
    resume_retention(it, survivor)
}

/// Two nodes lose their disks at once. The survivor was in every ISR, so no record is lost.
pub(super) fn voters_lose_disks(it: &mut Episode) -> Result<()> {
    it.begin()?;
    let ids = it.shuffled();
    it.nodes.kill(&ids);
    ids[1..].iter().try_for_each(|id| it.nodes.shell(*id, "rm -r data; mkdir data").map(drop))?;
    force_vote(it, ids[0], &ids[1..], "data")
}

/// Two voters lose only their metadata disks, and the survivor has missed a reassignment. The
/// moved partition's only copy must be kept, and the operator moves it back.
pub(super) fn stale_survivor(it: &mut Episode) -> Result<()> {
    for id in it.nodes.ids() {
        it.nodes.node(id).set("metadata.log.dir", &it.nodes.path(id, "metadata").to_string_lossy());
    }
    it.begin()?;
    let ids = it.shuffled();
    let (survivor, source, target) = (ids[0], ids[1], ids[2]);
    it.create_extra(&[source])?;
    it.nodes.await_healthy()?;
    it.stop_or_kill(&[survivor]);
    retry_write(|| it.clients.router().reassign(EXTRA.topic, 0, &[target]))?;
    it.await_isr(EXTRA, &[target])?;
    retry(|| {
        let left = it.nodes.list(source, "data", |name| name.starts_with(EXTRA.topic));
        ensure!(left.is_empty(), "node {source} keeps {left:?}");
        Ok(())
    })?;
    it.clients.add_producers();
    it.clients.work(2)?;
    it.nodes.kill(&ids[1..]);
    ids[1..].iter().try_for_each(|id| it.nodes.shell(*id, "rm -r metadata").map(drop))?;
    force_vote(it, survivor, &ids[1..], "metadata")?;
    let copy = it.await_set_aside(target, EXTRA)?;
    it.nodes.stop(&[source]);
    let copy = it.nodes.path(target, &copy);
    it.nodes.shell(source, &format!("rm -rf data/{EXTRA}; mv {} data/{EXTRA}", copy.display()))?;
    it.nodes.start(&[source])
}

/// Two nodes boot before their disks are mounted, and form a new quorum. The third must not mix
/// the two histories. The operator mounts the disks.
pub(super) fn two_histories(it: &mut Episode) -> Result<()> {
    if it.random.u8(..4) > 0 {
        it.nodes.set_all(CLUSTER_ID.0, CLUSTER_ID.1);
    }
    it.begin()?;
    let ids = it.shuffled();
    let (survivor, emptied) = (ids[0], &ids[1..]);
    it.nodes.kill(&ids);
    emptied.iter().try_for_each(|id| it.nodes.shell(*id, "mv data late; mkdir data").map(drop))?;
    it.nodes.start(emptied)?;
    retry(|| {
        it.nodes.admin(emptied[0], "topic create accident --replication-factor 2")?.exited(0)
    })?;
    it.nodes.spawn(&[survivor]);
    let is_reported = wait_for(Duration::from_secs(20), || {
        let log = it.nodes.log(survivor);
        (log.contains(OTHER_HISTORY) || log.to_lowercase().contains("cluster id")).then_some(())
    });
    ids.iter().for_each(|id| it.nodes.cluster.node(*id).end_anyhow());
    let spliced =
        it.nodes.shell(survivor, &format!("grep -rl accident data/{METADATA} || true"))?;
    ensure!(spliced.is_empty(), "node {survivor} has records of both histories in {spliced}");
    is_reported.with_context(|| format!("node {survivor} did not report the other history"))?;
    emptied.iter().try_for_each(|id| it.nodes.shell(*id, "rm -r data; mv late data").map(drop))?;
    it.nodes.start(&ids)
}

/// Grows a static quorum from one voter to three, one voter at a time, and replicates the topics.
pub(super) fn grow_quorum(it: &mut Episode) -> Result<()> {
    it.nodes.set_all(CLUSTER_ID.0, CLUSTER_ID.1);
    it.replicate_internal_topics(1);
    let ids = it.nodes.ids();
    for size in 1..=ids.len() {
        let (old, voters) = (&ids[..size - 1], &ids[..size]);
        it.nodes.stop(old);
        let list = voters.iter().map(|id| format!("{id}@{}", it.nodes.node(*id).controller()));
        it.nodes.set_all("controller.quorum.voters", &list.collect::<Vec<_>>().join(","));
        let remove = format!("rm data/{METADATA}/quorum-state");
        old.iter().try_for_each(|id| it.nodes.shell(*id, &remove).map(drop))?;
        it.nodes.start(voters)?;
        if old.is_empty() {
            it.create_topics(voters)?;
        }
        it.clients.work(2)?;
    }
    for partition in [EVENTS, TABLE] {
        retry_write(|| it.clients.router().reassign(partition.topic, partition.index, &ids))?;
        it.await_isr(partition, &ids)?;
    }
    Ok(())
}
