//! Remote segments are deleted only on proof, and then completely.

use std::fs;

use anyhow::{Context, Result, ensure};
use integration::harness::eventually;
use integration::wire::batch::{Batch, Record, now_ms};
use integration::wire::create_named;
use integration::wire::requests::topic_name;
use integration::wire::router::{delete_request, success};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::CreatePartitionsRequest;
use kafka_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use kelda_tiered::record::{TOPIC as METADATA, partition_for};
use kelda_tiered::{Manifest, State, layout};
use protocol_compat::ids::Uuid;

use super::{BROKER_RESOURCE, Node, TOPIC, TOPIC_RESOURCE};
use crate::tiered::tiers::{EARLIEST_LOCAL, TIERED, base, expect, fill, list, name};

const DELETES: (&str, &str) = ("remote.log.delete.on.disable", "true");

/// Waits until the broker has uploaded and deleted segments of a new topic. It has then checked the
/// other topics too.
fn await_checks(node: &mut Node, topic: &str) -> Result<()> {
    create_named(
        &mut node.client,
        topic,
        1,
        &[&TIERED[..], &[("cleanup.policy", "delete")]].concat(),
    );
    fill(&mut node.client, topic, 24)?;
    node.bucket.await_objects(topic, |bases| bases.len() == 6)?;
    assert_eq!(node.client.delete_records(topic, 0, 20), (0, 20));
    node.bucket.await_objects(topic, <[_]>::is_empty)
}

#[test]
fn a_brokers_cleanup_policy_is_no_consent_to_delete() -> Result<()> {
    let mut node = Node::filled(&[("log.cleaner.min.compaction.lag.ms", "9000000000000")])?;
    node.alter((TOPIC_RESOURCE, TOPIC), &[DELETES])?;
    for policy in ["compact", "delete"] {
        node.broker.stop();
        node.broker.set("log.cleanup.policy", policy);
        node.start_again();
        await_checks(&mut node, policy)?;
    }
    expect(&mut node.client, TOPIC, 0..100)
}

#[test]
fn paused_retention_keeps_both_tiers() -> Result<()> {
    let mut node = Node::filled(&[])?;
    node.alter((BROKER_RESOURCE, ""), &[("kelda.retention.paused", "true")])?;
    node.alter((TOPIC_RESOURCE, TOPIC), &[("retention.bytes", "2000")])?;
    fill(&mut node.client, TOPIC, 200)?;
    await_checks(&mut node, "first")?;
    assert!(node.offset(EARLIEST_LOCAL)? <= 80);
    node.alter((TOPIC_RESOURCE, TOPIC), &[("remote.storage.enable", "false"), DELETES])?;
    await_checks(&mut node, "second")?;
    expect(&mut node.client, TOPIC, 0..200)?;
    node.alter((BROKER_RESOURCE, ""), &[("kelda.retention.paused", "false")])?;
    node.bucket.await_objects(TOPIC, <[_]>::is_empty)
}

#[test]
fn the_proof_of_a_topics_deletion_survives_a_metadata_snapshot() -> Result<()> {
    const READ_ONLY: &str = "kelda.remote.storage.read.only";
    let mut node = Node::filled(&[("metadata.log.max.record.bytes.between.snapshots", "1")])?;
    node.broker.stop();
    node.broker.set(READ_ONLY, "true");
    node.start_again();
    success("DeleteTopics", node.client.call(5, &delete_request(TOPIC)).responses[0].error_code)?;
    let directory = node.broker.data().join("__cluster_metadata-0");
    let newest = || {
        let files = list(&directory).into_iter();
        files.filter(|it| name(it).ends_with(".checkpoint")).filter_map(|it| base(&it)).max()
    };
    // The first snapshot may have begun before the deletion.
    for topic in ["first", "second"] {
        let before = newest();
        create_named(&mut node.client, topic, 1, &[]);
        eventually(|| (newest() > before).then_some(()).context("no new snapshot"))?;
    }
    node.broker.stop();
    assert!(!node.bucket.objects(TOPIC, "").is_empty());
    node.broker.set(READ_ONLY, "false");
    node.broker.start_again();
    node.bucket.await_objects(TOPIC, <[_]>::is_empty)
}

#[test]
fn the_late_put_of_an_abandoned_upload_is_deleted_too() -> Result<()> {
    // The segment lingers for 20 intervals.
    let mut node = Node::filled(&[("remote.log.manager.task.interval.ms", "400")])?;
    let manifest = Manifest::parse(&fs::read(&node.bucket.objects(TOPIC, "manifest")[0])?)?;
    let (partition, segment) = manifest.segment().context("no segment")?;
    let mut abandoned = segment.clone();
    (abandoned.id, abandoned.state) = (Uuid::new_v4().into(), State::CopyStarted);
    let object = node.bucket.root().join(&layout::keys("", partition, &abandoned)[0]);
    let await_deletion = || {
        eventually(|| {
            ensure!(!object.exists(), "{} is left", object.display());
            Ok(())
        })
    };
    fs::write(&object, "early")?;
    let value = Some(kelda_tiered::Record::add(partition, &abandoned).encode().to_vec());
    let batch = Batch::of(vec![Record { value, ..Record::value("").at(now_ms()) }]).bytes();
    let index = partition_for(partition.topic_id, partition.partition, 3);
    success("Produce", node.client.produce(METADATA, index.0, batch).error_code)?;
    await_deletion()?;
    fs::write(&object, "late")?;
    await_deletion()?;
    expect(&mut node.client, TOPIC, 0..100)
}

#[test]
fn the_metadata_topic_keeps_its_partition_count() -> Result<()> {
    let topic = CreatePartitionsTopic::default().with_name(topic_name(METADATA));
    let topics = vec![topic.with_count(4).with_assignments(None)];
    let response =
        Node::filled(&[])?.client.call(3, &CreatePartitionsRequest::default().with_topics(topics));
    assert_eq!(response.results[0].error_code, ResponseError::InvalidPartitions.code());
    Ok(())
}
