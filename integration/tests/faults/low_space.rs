//! What a node does by itself about a full disk: its reserve, eviction, leadership and its start.

use std::fs;
use std::time::Duration;

use anyhow::{Result, ensure};
use integration::chaos::full_disk::{Producer, RESUME_LIMIT, SmallCluster};
use integration::harness::{FileSystem, eventually, wait_for};
use integration::wire::requests::produce_request;
use integration::wire::router::{Router, success};
use tempfile::TempDir;

use super::support::{ALL, batch, find, values};

const DISK_MIB: u64 = 32;
const RECORD_BYTES: usize = 100_000;
const FIRST_SEGMENT: &str = "00000000000000000000.log";
const LIMIT: Duration = Duration::from_secs(60);
/// How long a test watches for what must not happen. A full broker acts every second.
const WATCH: Duration = Duration::from_secs(4);

/// Fails if the check fails within the time.
fn holds_for(time: Duration, mut check: impl FnMut() -> Result<()>) -> Result<()> {
    wait_for(time, || check().err()).map_or(Ok(()), Err)
}

fn await_low_space(nodes: &mut SmallCluster, id: i32) -> Result<()> {
    nodes.observe(RESUME_LIMIT, |nodes| {
        let is_low = nodes.cluster().metric(id, "kelda_log_dir_low_space")? > 0.0;
        ensure!(is_low, "node {id} does not report low space");
        Ok(())
    })
}

#[test]
fn repeated_commits_on_a_full_disk_leave_room_to_delete_a_topic() -> Result<()> {
    let Some(mut nodes) = SmallCluster::start(FileSystem::Tmpfs, DISK_MIB, 1, &[])? else {
        return Ok(());
    };
    // The id makes each commit as large as one for a thousand partitions.
    let (group, volume) = ("g".repeat(30_000), nodes.volume(1));
    nodes.create("read", &[&[1]], &[])?;
    nodes.create("t", &[&[1]], &[])?;
    nodes.write(LIMIT, |router| router.commit(&group, "read", 0))?;
    nodes.fill(&mut [Producer::new("t", 0, RECORD_BYTES)])?;

    // These commits fit only if the broker compacts them.
    let last = i64::try_from(2 * volume.mark_bytes()? / group.len() as u64)?;
    for offset in 1..=last {
        nodes.write(RESUME_LIMIT, |router| router.commit(&group, "read", offset))?;
    }
    nodes.kelda("topic delete t")?;
    nodes.await_removal("t")?;
    let mut producer = Producer::new("read", 0, RECORD_BYTES);
    nodes.write(RESUME_LIMIT, |router| producer.send(router))?;
    assert!(volume.free_bytes()? > DISK_MIB << 19);
    assert_eq!(nodes.router().committed(&group)?, Some(last));
    nodes.cluster().await_healthy()
}

/// One node with the tiered topic `t`, whose local retention alone would never free the disk.
fn tiered(bucket: &TempDir) -> Result<Option<SmallCluster>> {
    let url = format!("file://{}", bucket.path().display());
    let settings = [
        ("remote.log.storage.system.enable", "true"),
        ("kelda.remote.storage.url", &url),
        ("remote.log.manager.task.interval.ms", "200"),
    ];
    let Some(nodes) = SmallCluster::start(FileSystem::Tmpfs, DISK_MIB, 1, &settings)? else {
        return Ok(None);
    };
    let configs = [
        ("remote.storage.enable", "true"),
        ("segment.bytes", "2097152"),
        ("local.retention.ms", "3600000"),
    ];
    nodes.create("t", &[&[1]], &configs)?;
    Ok(Some(nodes))
}

#[test]
fn uploaded_segments_are_evicted_to_make_room() -> Result<()> {
    let bucket = TempDir::new()?;
    let Some(mut nodes) = tiered(&bucket)? else { return Ok(()) };
    let mut producer = Producer::new("t", 0, RECORD_BYTES);
    for _ in 0..(DISK_MIB << 20) * 3 / 2 / RECORD_BYTES as u64 {
        nodes.write(RESUME_LIMIT, |router| producer.send(router))?;
    }
    assert_eq!(nodes.observe(LIMIT, |nodes| producer.read_back(&nodes.router()))?, 0);
    nodes.cluster().await_healthy()
}

#[test]
fn no_segment_is_evicted_while_retention_is_paused() -> Result<()> {
    const COPY_LAG: &str = "kafka_server_brokertopicmetrics_remotecopylagsegments";
    let bucket = TempDir::new()?;
    let Some(mut nodes) = tiered(&bucket)? else { return Ok(()) };
    nodes.kelda("config set --cluster kelda.retention.paused=true")?;
    nodes.cluster().await_metadata()?;
    let mut producers = [Producer::new("t", 0, RECORD_BYTES)];
    nodes.fill(&mut producers)?;
    nodes.observe(LIMIT, |nodes| {
        ensure!(fs::read_dir(bucket.path())?.next().is_some(), "nothing is uploaded");
        ensure!(nodes.cluster().metric(1, COPY_LAG)? == 0.0, "uploads are pending");
        Ok(())
    })?;
    let oldest = nodes.log_directory(1).join("t-0").join(FIRST_SEGMENT);
    holds_for(WATCH, || {
        nodes.fill(&mut producers)?;
        ensure!(oldest.exists(), "a segment was evicted");
        Ok(())
    })?;

    // Only the pause kept the segments. The change succeeds, but a full disk makes no last backup.
    let error = nodes.kelda("config unset --cluster kelda.retention.paused").unwrap_err();
    assert!(format!("{error:#}").contains("the last backup failed"), "{error:#}");
    let [mut producer] = producers;
    for _ in 0..20 {
        nodes.write(RESUME_LIMIT, |router| producer.send(router))?;
    }
    assert!(!oldest.exists());
    assert_eq!(nodes.observe(LIMIT, |nodes| producer.read_back(&nodes.router()))?, 0);
    Ok(())
}

/// Three nodes, each of which leads one partition of `t`, and the producers of those partitions.
fn replicated() -> Result<Option<(SmallCluster, Vec<Producer>)>> {
    // The election of preferred leaders must not undo a hand-over.
    let settings = [("leader.imbalance.check.interval.seconds", "1")];
    let Some(mut nodes) = SmallCluster::start(FileSystem::Ext4, DISK_MIB, 3, &settings)? else {
        return Ok(None);
    };
    nodes.create("t", &[ALL, &[2, 3, 1], &[3, 1, 2]], &[])?;
    let mut producers = Vec::from_iter((0..3).map(|index| Producer::new("t", index, 1000)));
    send_each(&mut nodes, &mut producers)?;
    Ok(Some((nodes, producers)))
}

fn send_each(nodes: &mut SmallCluster, producers: &mut [Producer]) -> Result<()> {
    producers.iter_mut().try_for_each(|it| nodes.write(RESUME_LIMIT, |router| it.send(router)))
}

/// The leader and the leader epoch of each partition of `t`.
fn leaders(router: &Router) -> Result<Vec<(i32, i32)>> {
    let leader = |index| router.partition("t", index).map(|it| (it.leader_id.0, it.leader_epoch));
    (0..3).map(leader).collect()
}

/// Removes the foreign files, and reads every record from node 3.
fn heal(mut nodes: SmallCluster, mut producers: Vec<Producer>) -> Result<()> {
    ALL.iter().try_for_each(|id| nodes.volume(*id).remove_foreign_files())?;
    send_each(&mut nodes, &mut producers)?;
    nodes.cluster().await_healthy()?;
    let router = Router::new(vec![nodes.cluster().node(3).address()]);
    nodes.write(LIMIT, |_| router.lead_all(3))?;
    for producer in producers {
        assert_eq!(nodes.observe(LIMIT, |_| producer.read_back(&router))?, 0);
    }
    Ok(())
}

#[test]
fn a_full_broker_hands_its_partitions_to_replicas_with_room() -> Result<()> {
    /// A broker qualifies as a preferred leader 10 s after it is unfenced.
    const PAST_PREFERRED_ELECTION: Duration = Duration::from_secs(12);
    let Some((mut nodes, mut producers)) = replicated()? else { return Ok(()) };
    assert_eq!(leaders(&nodes.router())?[2].0, 3);
    // With its reserve intact, the broker stays unfenced, so no failover can move the partition.
    nodes.volume(3).leave_bytes(nodes.volume(3).mark_bytes()? / 2)?;
    let check_leaders = |nodes: &mut SmallCluster| {
        let leaders = leaders(&nodes.router())?;
        ensure!(leaders.iter().all(|(id, _)| [1, 2].contains(id)), "the leaders are {leaders:?}");
        Ok(())
    };
    nodes.observe(RESUME_LIMIT, check_leaders)?;
    nodes.cluster().await_metadata()?;
    holds_for(PAST_PREFERRED_ELECTION, || {
        send_each(&mut nodes, &mut producers)?;
        check_leaders(&mut nodes)
    })?;
    assert_eq!(nodes.router().metadata()?.brokers.len(), 3);
    heal(nodes, producers)
}

#[test]
fn leaders_stay_in_place_when_every_broker_is_full() -> Result<()> {
    let Some((mut nodes, producers)) = replicated()? else { return Ok(()) };
    let router = Router::new(vec![nodes.cluster().node(1).address()]);
    let before = leaders(&router)?;
    for id in ALL {
        nodes.volume(*id).leave_bytes(nodes.volume(*id).mark_bytes()? / 2)?;
    }
    ALL.iter().try_for_each(|id| await_low_space(&mut nodes, *id))?;
    // The brokers notice one after another, so a partition may pass through the other two.
    holds_for(2 * WATCH, || {
        let now = leaders(&router)?;
        let is_calm = now.iter().zip(&before).all(|(now, before)| now.1 <= before.1 + 2);
        ensure!(is_calm && now.iter().all(|(id, _)| *id > 0), "{before:?} became {now:?}");
        producers.iter().try_for_each(|producer| {
            nodes.observe(RESUME_LIMIT, |_| producer.read_back(&router)).map(drop)
        })
    })?;
    heal(nodes, producers)
}

const PARTITIONS: usize = 40;

/// One node with a journal, the topic `t` of many partitions, and the topic `spare`.
fn journaled() -> Result<Option<SmallCluster>> {
    // Partitions buffer their appends only on a disk with much room, and a small journal is soon busy.
    let settings = [("kelda.journal.bytes", "16777216")];
    let Some(mut nodes) = SmallCluster::start(FileSystem::Ext4, 512, 1, &settings)? else {
        return Ok(None);
    };
    nodes.create("t", &[&[1][..]; PARTITIONS], &[])?;
    nodes.create("spare", &[&[1]], &[])?;
    let mut producer = Producer::new("spare", 0, 100);
    nodes.write(LIMIT, |router| producer.send(router))?;
    Ok(Some(nodes))
}

/// Appends the value to every partition of `t` with one request.
fn append_to_all(router: &Router, value: &str) -> Result<()> {
    let mut request = produce_request("t", 0, -1, batch(value));
    let part = request.topic_data[0].partition_data.remove(0);
    let parts = (0..).take(PARTITIONS).map(|index| part.clone().with_index(index));
    request.topic_data[0].partition_data.extend(parts);
    let response = router.leader("t", 0)?.try_call(9, &request)?;
    let parts = &response.responses[0].partition_responses;
    parts.iter().try_for_each(|it| success("Produce", it.error_code))
}

/// Starts the node with no byte free. It must serve the values, delete a topic, and heal.
fn start_without_space(mut nodes: SmallCluster, written: &[String]) -> Result<()> {
    let (router, volume) = (nodes.router(), nodes.volume(1));
    // The kernel frees the space of a killed process's files a little later.
    eventually(|| {
        volume.leave_bytes(0)?;
        ensure!(volume.free_bytes()? == 0, "space is left");
        Ok(())
    })?;
    nodes.start_nodes(&[1])?;
    // The start may have freed a little, and the idle node still appends to its metadata log.
    volume.leave_bytes(0)?;
    holds_for(WATCH, || nodes.check_running())?;
    for index in (0..).take(PARTITIONS) {
        assert_eq!(values(&router, "t", index)?, written);
    }
    nodes.kelda("topic delete spare")?;
    nodes.await_removal("spare")?;

    volume.remove_foreign_files()?;
    nodes.write(RESUME_LIMIT, |router| append_to_all(router, "after"))?;
    nodes.cluster().await_healthy()
}

#[test]
fn a_node_starts_without_free_space_after_a_clean_stop() -> Result<()> {
    let Some(mut nodes) = journaled()? else { return Ok(()) };
    append_to_all(&nodes.router(), "before")?;
    nodes.cluster().node(1).stop();
    start_without_space(nodes, &["before".to_owned()])
}

#[test]
fn a_node_replays_its_journal_without_free_space() -> Result<()> {
    let Some(mut nodes) = journaled()? else { return Ok(()) };
    let (router, partition) = (nodes.router(), nodes.log_directory(1).join("t-0"));
    // A busy journal lets the partitions buffer their appends, which a kill then loses.
    let mut written = Vec::new();
    loop {
        ensure!(written.len() < 500, "no acknowledged records were only in the journal");
        // Together, these records need a new block in each segment.
        let first = written.len();
        for number in first..first + 5 {
            written.push(format!("record {number} {}", "x".repeat(1000)));
            append_to_all(&router, &written[number])?;
        }
        nodes.cluster().node(1).freeze();
        if find(&partition, &written[first]).is_none() {
            break;
        }
        nodes.cluster().node(1).thaw();
    }
    nodes.cluster().node(1).kill();
    // A copy of the directory would lack the blocks that are reserved behind each segment too.
    for index in 0..PARTITIONS {
        let path = partition.with_file_name(format!("t-{index}")).join(FIRST_SEGMENT);
        let segment = fs::File::options().write(true).open(path)?;
        segment.set_len(segment.metadata()?.len())?;
    }
    start_without_space(nodes, &written)
}
