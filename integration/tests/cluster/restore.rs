//! No producer id or epoch is issued twice after a restore (docs/backup.md) or a metadata repair.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use integration::harness::damage::flip_bit;
use integration::harness::{Broker, Cluster, eventually, retry_write};
use integration::wire::batch::{Batch, Record, now_ms};
use integration::wire::router::success;
use integration::wire::transactions::{Generation, Transactional};
use integration::wire::{Client, await_leaders, set_topic_config};
use kafka_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use kafka_protocol::messages::offset_for_leader_epoch_request::{
    OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use kafka_protocol::messages::{
    IncrementalAlterConfigsRequest, InitProducerIdRequest, OffsetForLeaderEpochRequest,
};

use super::recovery::{
    METADATA, TOPIC, await_values, beside, copy, force_vote, kelda_log, lead, leader_epoch, start,
    stop_all, unstarted,
};

const OUT_OF_ORDER_SEQUENCE_NUMBER: i16 = 45;
const INVALID_PRODUCER_EPOCH: i16 = 47;
const PRODUCER_FENCED: i16 = 90;

struct Idempotent {
    id: i64,
    sequence: i32,
}

impl Idempotent {
    fn new(client: &mut Client) -> Result<Self> {
        let request = InitProducerIdRequest::default().with_transactional_id(None);
        retry_write(|| {
            let response = client.try_call(4, &request)?;
            success("InitProducerId", response.error_code)?;
            Ok(Self { id: response.producer_id.0, sequence: 0 })
        })
    }

    /// Sends a batch `gap` sequence numbers after the next one, and returns the error code.
    fn send(&self, client: &mut Client, topic: &str, gap: i32, value: &str) -> i16 {
        let batch = Batch::of(vec![Record::value(value).at(now_ms())]);
        let batch = batch.from_producer(self.id, 0, self.sequence + gap);
        client.produce(topic, 0, batch.bytes()).error_code
    }

    #[track_caller]
    fn write(&mut self, client: &mut Client, value: &str) {
        assert_eq!(self.send(client, TOPIC, 0, value), 0, "{value}");
        self.sequence += 1;
    }
}

fn commit(client: &mut Client, id: &str, generation: Generation, value: &str) -> Transactional {
    let mut producer = Transactional::named(client, id, generation, 60_000);
    producer.write(client, TOPIC, 0, value);
    producer.end(client, true);
    producer
}

/// Copies the log directories of the stopped nodes, and starts the nodes again.
fn back_up(cluster: &mut Cluster) -> Result<()> {
    cluster.nodes.iter().try_for_each(|node| copy(&node.data(), &beside(node, "backup")))?;
    cluster.start_all();
    Ok(())
}

fn await_log(node: &Broker, text: &str) -> Result<()> {
    eventually(|| node.has_logged(text).then_some(()).with_context(|| format!("no `{text}`")))
}

/// Flips a bit in the record that created the topic `damaged`.
fn damage_metadata(node: &Broker) -> Result<PathBuf> {
    let directory = node.data().join(METADATA);
    let segment = directory.join("00000000000000000000.log");
    let position = fs::read(&segment)?.windows(7).position(|bytes| bytes == b"damaged");
    flip_bit(&segment, position.context("the topic is not in the metadata log")? as u64, 0)?;
    Ok(directory)
}

/// Steps 1 and 2 of the restore.
fn put_backup_back(cluster: &mut Cluster) -> Result<()> {
    cluster.crash();
    for node in &cluster.nodes {
        fs::remove_dir_all(node.data())?;
        copy(&beside(node, "backup"), &node.data())?;
    }
    Ok(())
}

/// Where a consumer whose last record had this leader epoch finds that the log diverges.
fn end_of_epoch(client: &mut Client, epoch: i32) -> i64 {
    let topic = OffsetForLeaderTopic::default()
        .with_topic(integration::wire::requests::topic_name(TOPIC))
        .with_partitions(vec![OffsetForLeaderPartition::default().with_leader_epoch(epoch)]);
    let request = OffsetForLeaderEpochRequest::default().with_replica_id((-1).into());
    client.call(4, &request.with_topics(vec![topic])).topics[0].partitions[0].end_offset
}

/// `halt` ends the nodes for the backup.
fn clients_continue_after_a_restore(size: u8, halt: fn(&mut Cluster)) -> Result<()> {
    let mut cluster = start(size.into())?;
    let client = &mut lead(&mut cluster, 1)?;
    let mut old = Idempotent::new(client)?;
    old.write(client, "kept");
    commit(client, "first", Generation::First, "committed");
    let mut open = Transactional::named(client, "second", Generation::Second, 600_000);
    let backup_end = open.write(client, TOPIC, 0, "open in the backup") + 1;
    halt(&mut cluster);
    back_up(&mut cluster)?;

    let client = &mut lead(&mut cluster, size.into())?;
    let mut unknown = Idempotent::new(client)?;
    old.write(client, "lost");
    unknown.write(client, "lost");
    let mut zombies = [
        open,
        commit(client, "first", Generation::First, "lost"),
        commit(client, "second", Generation::Second, "lost"),
        commit(client, "third", Generation::Second, "lost"),
    ];
    let lost_epoch = leader_epoch(client);
    put_backup_back(&mut cluster)?;
    for node in &cluster.nodes {
        kelda_log("mark-restored", &node.data())?;
    }
    cluster.start_all();

    let client = &mut lead(&mut cluster, 1)?;
    assert!(leader_epoch(client) > lost_epoch);
    for zombie in &zombies {
        eventually(|| {
            let code = zombie.end_at(client, 5, true).0;
            ensure!(code == PRODUCER_FENCED, "EndTxn of {} returned {code}", zombie.id);
            Ok(())
        })?;
        assert_eq!(zombie.init(client, 5, (zombie.producer_id, zombie.epoch)).0, PRODUCER_FENCED);
    }
    let mut new = Idempotent::new(client)?;
    old.write(client, "old");
    unknown.write(client, "unknown");
    new.write(client, "new");
    let successors = [
        commit(client, "first", Generation::First, "first").producer_id,
        commit(client, "second", Generation::Second, "second").producer_id,
        commit(client, "third", Generation::Second, "third").producer_id,
    ];
    let issued = zombies.iter().map(|it| it.producer_id).chain([old.id, unknown.id]).max();
    assert!(successors.into_iter().chain([new.id]).min() > issued);
    for zombie in &mut zombies {
        let code = zombie.produce(client, 12, TOPIC, 0, "zombie").error_code;
        assert_eq!(code, INVALID_PRODUCER_EPOCH, "{zombie:?}");
    }
    assert_eq!(end_of_epoch(client, lost_epoch), backup_end);

    // Only the first batch after the restore may skip sequence numbers.
    assert_eq!(old.send(client, TOPIC, 1, "gap"), OUT_OF_ORDER_SEQUENCE_NUMBER);
    assert_eq!(old.send(client, TOPIC, -1, "old"), 0, "a retry is still a duplicate");
    cluster.create("later", 1, &[]);
    let client = &mut lead(&mut cluster, 1)?;
    await_leaders(client, "later", 1);
    assert_eq!(new.send(client, "later", -1, "first batch"), 0);
    assert_eq!(new.send(client, "later", 1, "gap"), OUT_OF_ORDER_SEQUENCE_NUMBER);

    // The restore fences only once.
    let mut survivor = commit(client, "survivor", Generation::Second, "before the restart");
    cluster.crash();
    cluster.start_all();
    let client = &mut lead(&mut cluster, size.into())?;
    survivor.wait_for_state(client, "CompleteCommit");
    survivor.write(client, TOPIC, 0, "after the restart");
    survivor.end(client, true);
    let restored = ["kept", "committed", "old", "unknown", "new", "first", "second", "third"];
    let later = ["before the restart", "after the restart"];
    await_values(&cluster, TOPIC, &[&restored[..], &later].concat())
}

#[test]
fn clients_continue_after_a_cluster_is_restored_from_a_copy() -> Result<()> {
    clients_continue_after_a_restore(3, stop_all)
}

/// The files of a killed node are what a snapshot of its running file system holds.
#[test]
fn clients_continue_after_a_single_node_is_restored_from_a_snapshot() -> Result<()> {
    clients_continue_after_a_restore(1, Cluster::crash)
}

#[test]
fn a_voter_that_is_restored_late_joins_the_restored_quorum() -> Result<()> {
    let mut cluster = Cluster::start_joining();
    cluster.voters(|voters| voters.len() == 3);
    cluster.create(TOPIC, 1, &[("min.insync.replicas", "2")]);
    cluster.write(TOPIC, "kept");
    cluster.crash();
    back_up(&mut cluster)?;
    cluster.write(TOPIC, "lost");
    put_backup_back(&mut cluster)?;
    // The second mark of node 3 puts its Raft epoch above the quorum's, as a later mark does.
    for id in [1, 2, 3, 3] {
        kelda_log("mark-restored", &cluster.node(id).data())?;
    }
    cluster.start_nodes(&[1, 2]);
    cluster.start_nodes(&[3]);
    cluster.await_in_sync(TOPIC);
    cluster.node(1).kill();
    cluster.write(TOPIC, "new");
    await_values(&cluster, TOPIC, &["kept", "new"])
}

/// The metadata logs begin after a snapshot, and the brokers are observers.
#[test]
fn a_cluster_with_a_separate_controller_is_restored() -> Result<()> {
    let (mut cluster, mut controllers) = Cluster::start_apart(
        2,
        1,
        &[
            ("metadata.log.max.record.bytes.between.snapshots", "1"),
            ("metadata.log.segment.ms", "100"),
            ("metadata.max.retention.bytes", "1"),
        ],
    );
    let controller = &mut controllers[0];
    cluster.create(TOPIC, 1, &[]);
    let client = &mut lead(&mut cluster, 1)?;
    let mut producer = Idempotent::new(client)?;
    producer.write(client, "kept");
    eventually(|| {
        cluster.create_topic("filler", 1, &[]);
        let first = controller.data().join(METADATA).join("00000000000000000000.log");
        ensure!(!first.exists(), "the metadata log still has its first segment");
        Ok(())
    })?;
    stop_all(&mut cluster);
    controller.stop();
    copy(&controller.data(), &beside(controller, "backup"))?;
    controller.spawn();
    back_up(&mut cluster)?;
    let client = &mut lead(&mut cluster, 2)?;
    producer.write(client, "lost");
    let lost_epoch = leader_epoch(client);

    controller.kill();
    put_backup_back(&mut cluster)?;
    fs::remove_dir_all(controller.data())?;
    copy(&beside(controller, "backup"), &controller.data())?;
    for data in cluster.nodes.iter().map(Broker::data).chain([controller.data()]) {
        kelda_log("mark-restored", &data)?;
    }
    controller.spawn();
    cluster.start_all();
    let client = &mut lead(&mut cluster, 1)?;
    assert!(leader_epoch(client) > lost_epoch);
    producer.write(client, "new");
    await_values(&cluster, TOPIC, &["kept", "new"])
}

#[test]
fn a_node_that_was_not_restored_adds_no_lost_metadata() -> Result<()> {
    let mut cluster = start(3)?;
    cluster.write(TOPIC, "kept");
    cluster.await_healthy()?;
    cluster.crash();
    back_up(&mut cluster)?;
    lead(&mut cluster, 3)?;
    cluster.write(TOPIC, "lost");
    cluster.create("lost", 1, &[]);
    cluster.await_healthy()?;
    stop_all(&mut cluster);
    for node in &cluster.nodes[..2] {
        fs::remove_dir_all(node.data())?;
        copy(&beside(node, "backup"), &node.data())?;
        kelda_log("mark-restored", &node.data())?;
    }
    // Node 3 has the longest metadata log, and would win an election with node 1.
    [3, 1].into_iter().for_each(|id| cluster.node(id).spawn());
    await_log(cluster.node(1), "node 3 gets no vote")?;
    cluster.node(3).kill();
    cluster.start_nodes(&[2]);
    cluster.write(TOPIC, "new");
    cluster.start_nodes(&[3]);
    let client = &mut lead(&mut cluster, 3)?;
    assert_ne!(client.metadata(12, &["lost"], false).topics[0].error_code, 0);
    await_values(&cluster, TOPIC, &["kept", "new"])
}

#[test]
fn a_restore_without_the_command_reissues_no_producer_id() -> Result<()> {
    let mut cluster = start(1)?;
    Idempotent::new(&mut lead(&mut cluster, 1)?)?.write(&mut cluster.connect(), "kept");
    stop_all(&mut cluster);
    back_up(&mut cluster)?;
    let mut producers = Vec::new();
    for _ in 0..3 {
        producers.push(Idempotent::new(&mut cluster.connect())?);
        put_backup_back(&mut cluster)?;
        cluster.start_all();
    }
    // With a shared id, these batches would count as duplicates of the first.
    let client = &mut lead(&mut cluster, 1)?;
    producers.iter_mut().zip(["a", "b", "c"]).for_each(|(it, value)| it.write(client, value));
    await_values(&cluster, TOPIC, &["kept", "a", "b", "c"])
}

#[test]
fn the_command_refuses_a_running_node_and_a_directory_without_metadata() -> Result<()> {
    let mut cluster = start(1)?;
    let data = cluster.node(1).data();
    assert!(kelda_log("mark-restored", &data).is_err());
    stop_all(&mut cluster);
    let error = kelda_log("mark-restored", &data.join("orders-0")).expect_err("no metadata");
    assert!(error.to_string().contains("holds no __cluster_metadata-0"), "{error}");
    Ok(())
}

#[test]
fn a_metadata_repair_raises_the_leader_epochs() -> Result<()> {
    let mut cluster = start(1)?;
    commit(&mut lead(&mut cluster, 1)?, "id", Generation::Second, "one");
    cluster.create("damaged", 1, &[]);
    for _ in 0..2 {
        stop_all(&mut cluster);
        cluster.start_all();
    }
    let client = &mut lead(&mut cluster, 1)?;
    let mut producer = commit(client, "id", Generation::Second, "two");
    let (lost_id, lost_epoch) = (Idempotent::new(client)?.id, leader_epoch(client));
    stop_all(&mut cluster);
    let directory = damage_metadata(cluster.node(1))?;
    let error = kelda_log("mark-restored", &cluster.node(1).data()).expect_err("it is damaged");
    assert!(error.to_string().contains("kelda log repair --apply"), "{error}");
    kelda_log("repair --apply", &directory)?;
    cluster.start_all();

    let client = &mut lead(&mut cluster, 1)?;
    assert!(leader_epoch(client) > lost_epoch);
    assert_ne!(Idempotent::new(client)?.id, lost_id);
    producer.wait_for_state(client, "CompleteCommit");
    producer.write(client, TOPIC, 0, "three");
    producer.end(client, true);
    await_values(&cluster, TOPIC, &["one", "two", "three"])
}

#[test]
fn metadata_that_is_older_than_the_logs_gets_higher_leader_epochs() -> Result<()> {
    let mut cluster = start(1)?;
    commit(&mut lead(&mut cluster, 1)?, "id", Generation::Second, "one");
    stop_all(&mut cluster);
    back_up(&mut cluster)?;
    for _ in 0..3 {
        stop_all(&mut cluster);
        cluster.start_all();
    }
    let client = &mut lead(&mut cluster, 1)?;
    commit(client, "id", Generation::Second, "two");
    let lost_epoch = leader_epoch(client);
    stop_all(&mut cluster);
    let node = cluster.node(1);
    fs::remove_dir_all(node.data().join(METADATA))?;
    copy(&beside(node, "backup").join(METADATA), &node.data())?;
    node.start_again();

    let client = &mut lead(&mut cluster, 1)?;
    assert!(leader_epoch(client) > lost_epoch);
    commit(client, "id", Generation::Second, "three");
    await_values(&cluster, TOPIC, &["one", "two", "three"])
}

#[test]
fn a_forced_vote_raises_the_leader_epochs() -> Result<()> {
    let mut cluster = start(3)?;
    commit(&mut lead(&mut cluster, 1)?, "id", Generation::Second, "one");
    cluster.node(3).stop();
    for leader in [2, 1, 2] {
        retry_write(|| cluster.router().lead_all(leader))?;
    }
    cluster.write(TOPIC, "two");
    let lost_epoch = leader_epoch(&mut cluster.node(2).connect());
    for id in [1, 2] {
        cluster.node(id).kill();
        fs::remove_dir_all(cluster.node(id).data().join(METADATA))?;
    }
    force_vote(&mut cluster)?;

    let client = &mut lead(&mut cluster, 3)?;
    assert!(leader_epoch(client) > lost_epoch + 10);
    commit(client, "id", Generation::Second, "three");
    await_values(&cluster, TOPIC, &["one", "two", "three"])
}

/// Each producer stays fenced, and the next one gets neither's id and epoch.
fn assert_replaced(cluster: &mut Cluster, leader: i32, zombies: [Transactional; 2]) -> Result<()> {
    let client = &mut lead(cluster, leader)?;
    for zombie in &zombies {
        eventually(|| {
            let code = zombie.end_at(client, 5, false).0;
            ensure!(code == PRODUCER_FENCED, "EndTxn of {zombie:?} returned {code}");
            Ok(())
        })?;
    }
    let next = commit(client, "id", Generation::Second, "new");
    assert_ne!(next.producer_id, zombies[1].producer_id);
    Ok(())
}

#[test]
fn a_repair_of_the_transaction_log_reissues_no_producer_epoch() -> Result<()> {
    let mut cluster = start(1)?;
    let client = &mut lead(&mut cluster, 1)?;
    let zombies = [(); 2].map(|()| Transactional::named(client, "id", Generation::Second, 60_000));
    stop_all(&mut cluster);
    let directory = cluster.node(1).data().join("__transaction_state-0");
    let segment = directory.join("00000000000000000000.log");
    flip_bit(&segment, fs::metadata(&segment)?.len() - 10, 0)?;
    kelda_log("repair --apply", &directory)?;
    cluster.start_all();
    assert_replaced(&mut cluster, 1, zombies)?;
    await_values(&cluster, TOPIC, &["new"])
}

#[test]
fn two_lost_disks_reissue_no_producer_epoch() -> Result<()> {
    let mut cluster = start(3)?;
    let first = commit(&mut lead(&mut cluster, 1)?, "id", Generation::Second, "one");
    first.wait_for_state(&mut cluster.node(1).connect(), "CompleteCommit");
    cluster.await_healthy()?;
    cluster.node(3).kill();
    let second = commit(&mut cluster.node(1).connect(), "id", Generation::Second, "lost");
    for id in [1, 2] {
        cluster.node(id).kill();
        cluster.node(id).lose_disk();
    }
    force_vote(&mut cluster)?;
    assert_replaced(&mut cluster, 3, [first, second])?;
    await_values(&cluster, TOPIC, &["one", "new"])
}

#[test]
fn a_lost_journal_of_the_transaction_log_reissues_no_producer_epoch() -> Result<()> {
    let mut cluster = start(1)?;
    let client = &mut lead(&mut cluster, 1)?;
    let mut init = || Transactional::named(client, "id", Generation::Second, 60_000);
    let data = cluster.node(1).data();
    let first = eventually(|| {
        Some(init()).filter(|_| data.join("kelda-journals").exists()).context("no journal")
    })?;
    let zombies = [first, init()];
    cluster.crash();
    for entry in fs::read_dir(&data)?.flatten() {
        if entry.file_name().to_string_lossy().starts_with('.') {
            fs::remove_file(entry.path())?;
        }
    }
    kelda_log("repair --without-journal --apply", &data)?;
    kelda_log("repair --apply", &data)?;
    cluster.start_all();
    assert_replaced(&mut cluster, 1, zombies)
}

#[test]
fn a_retention_that_a_metadata_repair_brings_back_waits_for_the_operator() -> Result<()> {
    let mut cluster = unstarted(1);
    cluster.node(1).set("log.retention.check.interval.ms", "10");
    cluster.start_all();
    cluster.create(TOPIC, 1, &[]);
    cluster.create("damaged", 1, &[]);
    let client = &mut lead(&mut cluster, 1)?;
    set_topic_config(client, TOPIC, "retention.ms", "-1");
    stop_all(&mut cluster);
    cluster.start_all();
    let old = Batch::of(vec![Record::value("old").at(1_000)]);
    assert_eq!(lead(&mut cluster, 1)?.produce(TOPIC, 0, old.bytes()).error_code, 0);
    stop_all(&mut cluster);
    let report = kelda_log("repair --apply", &damage_metadata(cluster.node(1))?)?;
    assert!(report.contains("Retention is paused"), "{report}");

    // Retention would have run during either start.
    for _ in 0..2 {
        cluster.start_all();
        await_values(&cluster, TOPIC, &["old"])?;
        assert_eq!(cluster.metric(1, "kelda_retention_paused")?, 1.0);
        stop_all(&mut cluster);
    }
    cluster.start_all();
    let delete = AlterableConfig::default()
        .with_name("kelda.retention.paused".into())
        .with_config_operation(1)
        .with_value(None);
    let brokers = AlterConfigsResource::default().with_resource_type(4).with_configs(vec![delete]);
    let request = IncrementalAlterConfigsRequest::default().with_resources(vec![brokers]);
    assert_eq!(cluster.connect().call(1, &request).responses[0].error_code, 0);
    await_values(&cluster, TOPIC, &[])
}

#[test]
fn a_broker_that_is_ahead_of_a_repaired_quorum_rejoins_as_it_advises() -> Result<()> {
    let (mut cluster, mut controllers) = Cluster::start_apart(1, 1, &[]);
    cluster.create(TOPIC, 1, &[]);
    cluster.write(TOPIC, "kept");
    cluster.create("damaged", 1, &[]);
    controllers[0].stop();
    kelda_log("repair --apply", &damage_metadata(&controllers[0])?)?;
    controllers[0].spawn();
    let node = cluster.node(1);
    assert!(!node.wait().success());
    await_log(node, "move __cluster_metadata-0 out of the log directory")?;
    fs::rename(node.data().join(METADATA), beside(node, "ahead"))?;
    node.start_again();
    cluster.write(TOPIC, "new");
    await_values(&cluster, TOPIC, &["kept", "new"])
}

#[test]
fn the_retry_of_a_batch_that_a_repair_gave_up_is_not_acknowledged() -> Result<()> {
    let mut cluster = start(1)?;
    let client = &mut lead(&mut cluster, 1)?;
    let mut producer = Idempotent::new(client)?;
    producer.write(client, "kept");
    producer.write(client, "lost");
    stop_all(&mut cluster);
    let directory = cluster.node(1).data().join("orders-0");
    let segment = directory.join("00000000000000000000.log");
    flip_bit(&segment, fs::metadata(&segment)?.len() - 2, 0)?;
    kelda_log("repair --apply", &directory)?;
    cluster.start_all();
    let client = &mut lead(&mut cluster, 1)?;
    assert_eq!(producer.send(client, TOPIC, -1, "lost"), OUT_OF_ORDER_SEQUENCE_NUMBER);
    producer.write(client, "new");
    await_values(&cluster, TOPIC, &["kept", "new"])
}
