//! `__remote_log_metadata` loses the records of deleted segments, and no others.

use std::fs;

use anyhow::{Context, Result, ensure};
use integration::harness::eventually;
use integration::wire::batch::{Batch, Record, now_ms};
use integration::wire::router::success;
use integration::wire::{Client, await_leaders};
use kelda_tiered::record::{Change, TOPIC as METADATA};
use kelda_tiered::{EpochEntry, Segment, State, TopicIdPartition};
use protocol_compat::ids::{BrokerId, LeaderEpoch, Offset, PartitionIndex, TopicId, Uuid};

use super::{BROKER_RESOURCE, Node, TOPIC, TOPIC_RESOURCE};
use crate::tiered::tiers::{EARLIEST, await_local_start, expect, fill, offset};

const SETTINGS: [(&str, &str); 2] = [
    ("rlmm.config.remote.log.metadata.topic.num.partitions", "1"),
    ("remote.log.manager.task.interval.ms", "20"),
];

/// Appends the 1,200 records of deleted segments of a topic that is gone: more than always stay.
pub(in crate::tiered) fn pad(client: &mut Client) -> Result<()> {
    let name = TopicIdPartition::new("gone", TopicId(Uuid::new_v4()), PartitionIndex(0));
    let records = (0..600).flat_map(|at| {
        // Kafka stops its replay at a segment without an epoch.
        let epochs = vec![EpochEntry { epoch: LeaderEpoch(0), start_offset: Offset(at) }];
        let it = Segment::new(Uuid::new_v4().into(), Offset(at), Offset(at), 100, 5, epochs);
        let last = kelda_tiered::Record::update(&name, &it, State::DeleteFinished, BrokerId(1), 0);
        [kelda_tiered::Record::add(&name, &it), last]
    });
    let records = records
        .map(|it| Record { value: Some(it.encode().to_vec()), ..Record::value("").at(now_ms()) });
    let batch = Batch::of(records.collect()).bytes();
    success("Produce", client.produce(METADATA, 0, batch).error_code)
}

/// The offsets of the records that add a segment of [`TOPIC`], each with the segment's start.
fn additions(node: &mut Node) -> Result<Vec<(i64, i64)>> {
    let (_, records) = eventually(|| node.client.try_read(METADATA, 0, false))?;
    let addition = |offset, value: Vec<u8>| {
        let record = kelda_tiered::Record::decode(&value).ok()?;
        let Change::Add(segment) = record.change else { return None };
        (&*record.partition.topic == TOPIC).then_some((offset, segment.start_offset.0))
    };
    Ok(records.into_iter().filter_map(|it| addition(it.offset, it.value?)).collect())
}

#[track_caller]
fn await_start(node: &mut Node, expected: i64) -> Result<()> {
    eventually(|| {
        let start = offset(&mut node.client, METADATA, EARLIEST)?;
        assert!(start <= expected, "the records before {start} are gone");
        ensure!(start == expected, "the metadata starts at {start}, not at {expected}");
        Ok(())
    })
}

#[test]
fn the_records_of_deleted_segments_are_trimmed_and_an_older_snapshot_is_dropped() -> Result<()> {
    let mut node = Node::filled(&SETTINGS)?;
    node.await_metric("remotelogmetadatacount", |it| it == 9.0)?;
    pad(&mut node.client)?;
    let path = node.broker.data().join(".kelda_remote_metadata-0");
    let snapshot = eventually(|| Ok(fs::read(&path)?))?;

    node.alter((BROKER_RESOURCE, ""), &[("kelda.retention.paused", "true")])?;
    fill(&mut node.client, TOPIC, 120)?;
    node.await_metric("remotelogmetadatacount", |it| it == 11.0)?;
    // These deletions precede every segment that stays, so their records are trimmed too.
    assert_eq!(node.client.delete_records(TOPIC, 0, 110), (0, 110));
    node.await_metric("remotelogmetadatacount", |it| it == 0.0)?;
    fill(&mut node.client, TOPIC, 200)?;
    node.await_metric("remotelogmetadatacount", |it| it == 8.0)?;
    pad(&mut node.client)?;
    let is_held_back = || node.broker.has_logged("did not trim");
    eventually(|| is_held_back().then_some(()).context("no pass found records to remove"))?;
    assert_eq!(offset(&mut node.client, METADATA, EARLIEST)?, 0);

    let first_live = additions(&mut node)?.into_iter().find(|(_, start)| *start >= 110);
    node.alter((BROKER_RESOURCE, ""), &[("kelda.retention.paused", "false")])?;
    await_start(&mut node, first_live.context("no segment")?.0)?;

    // A broker that kept the segments of the snapshot would record their deletion again.
    let end = offset(&mut node.client, METADATA, -1)?;
    node.broker.stop();
    fs::write(&path, snapshot)?;
    node.start_again();
    await_leaders(&mut node.client, METADATA, 1);
    await_local_start(&mut node.client, TOPIC, 170)?;
    expect(&mut node.client, TOPIC, 110..200)?;
    node.await_metric("remotelogmetadatacount", |it| it == 8.0)?;
    assert!(node.broker.has_logged("were deleted before this broker read them"));
    assert_eq!(offset(&mut node.client, METADATA, -1)?, end);
    Ok(())
}

#[test]
fn the_records_of_a_deleted_copy_stay_until_the_log_start_passes_it() -> Result<()> {
    let mut node = Node::start(&SETTINGS, &[("local.retention.bytes", "-2")]);
    await_leaders(&mut node.client, METADATA, 1);
    pad(&mut node.client)?;
    fill(&mut node.client, TOPIC, 100)?;
    node.await_metric("remotelogmetadatacount", |it| it == 9.0)?;
    let disable = [("remote.storage.enable", "false"), ("remote.log.delete.on.disable", "true")];
    node.alter((TOPIC_RESOURCE, TOPIC), &disable)?;
    node.bucket.await_objects(TOPIC, <[_]>::is_empty)?;
    let additions = additions(&mut node)?;
    pad(&mut node.client)?;
    await_start(&mut node, additions[0].0)?;

    assert_eq!(node.client.delete_records(TOPIC, 0, 55), (0, 55));
    let first_needed = additions.iter().find(|(_, start)| *start >= 50).context("no segment")?;
    await_start(&mut node, first_needed.0)?;
    expect(&mut node.client, TOPIC, 55..100)
}
