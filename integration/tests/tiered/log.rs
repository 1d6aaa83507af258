//! One broker whose logs span both tiers, with a directory as the store.

mod deletion;
pub(super) mod trimming;

use std::fs;

use anyhow::{Context, Result, ensure};
use bytes::BytesMut;
use integration::harness::{Broker, eventually, free_port_pair, http};
use integration::scrape::Scrape;
use integration::wire::batch::{Batch, Record, now_ms, read};
use integration::wire::requests::{
    committed_of, fetch_request, list_offsets_request, text, topic_name,
};
use integration::wire::router::{delete_request, success};
use integration::wire::transactions::{Generation, Transactional};
use integration::wire::{Client, await_leaders, create_named, set_topic_config};
use kafka_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use kafka_protocol::messages::share_fetch_request::{
    AcknowledgementBatch, FetchPartition, FetchTopic,
};
use kafka_protocol::messages::{
    GroupId, IncrementalAlterConfigsRequest, ListOffsetsRequest, ShareFetchRequest,
    ShareGroupHeartbeatRequest,
};
use kafka_protocol::protocol::{Encodable, Request};

use super::tiers::{
    Bucket, EARLIEST, EARLIEST_LOCAL, EARLIEST_PENDING_UPLOAD, LATEST_TIERED, MAX_TIMESTAMP,
    NO_STATES, TIERED, await_local_start, base, expect, fill, list, local_segments, name, offset,
    value,
};

const TOPIC: &str = "tiered";
const OFFSET_OUT_OF_RANGE: i16 = 1;
const CORRUPT_MESSAGE: i16 = 2;
const KAFKA_STORAGE_ERROR: i16 = 56;
const TOPIC_RESOURCE: i8 = 2;
const BROKER_RESOURCE: i8 = 4;
const GROUP_RESOURCE: i8 = 32;

struct Node {
    broker: Broker,
    client: Client,
    bucket: Bucket,
    admin: String,
}

impl Node {
    /// A broker with the empty topic [`TOPIC`], whose configs override [`TIERED`].
    fn start(settings: &[(&str, &str)], configs: &[(&str, &str)]) -> Self {
        let (bucket, admin) = (Bucket::new(), format!("127.0.0.1:{}", free_port_pair()));
        let own = [("kelda.admin.listener", &*admin), ("kelda.cores", "2"), NO_STATES];
        let broker = Broker::start(&bucket.settings(&[&own, settings].concat()));
        let mut client = broker.connect();
        let inherited = TIERED.iter().filter(|(name, _)| configs.iter().all(|it| it.0 != *name));
        create_named(&mut client, TOPIC, 1, &inherited.chain(configs).copied().collect::<Vec<_>>());
        Self { broker, client, bucket, admin }
    }

    /// The topic has 100 records, of which at least 70 are only remote.
    fn filled(settings: &[(&str, &str)]) -> Result<Self> {
        let mut node = Self::start(settings, &[]);
        fill(&mut node.client, TOPIC, 100)?;
        await_local_start(&mut node.client, TOPIC, 70)?;
        Ok(node)
    }

    fn start_again(&mut self) {
        self.broker.start_again();
        self.client = self.broker.connect();
        await_leaders(&mut self.client, TOPIC, 1);
    }

    fn offset(&mut self, timestamp: i64) -> Result<i64> {
        offset(&mut self.client, TOPIC, timestamp)
    }

    fn alter(&mut self, (kind, name): (i8, &str), configs: &[(&str, &str)]) -> Result<()> {
        let configs = configs.iter().map(|(name, value)| {
            AlterableConfig::default().with_name(text(name)).with_value(Some(text(value)))
        });
        let resource = AlterConfigsResource::default()
            .with_resource_type(kind)
            .with_resource_name(text(name))
            .with_configs(configs.collect());
        let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
        success("IncrementalAlterConfigs", self.client.call(1, &request).responses[0].error_code)
    }

    /// Waits until the topic's series of a family satisfies a condition.
    #[track_caller]
    fn await_metric(&self, family: &str, holds: impl Fn(f64) -> bool) -> Result<()> {
        let prefix =
            if family.starts_with("kelda") { "" } else { "kafka_server_brokertopicmetrics_" };
        eventually(|| {
            let page = http::get(&self.admin, "/metrics")?;
            let scrape = Scrape::parse(&page.body).map_err(anyhow::Error::msg)?;
            let value = scrape.value(&format!("{prefix}{family}{{topic=\"{TOPIC}\"}}"));
            ensure!(value.is_some_and(&holds), "{family} is {value:?}");
            Ok(())
        })
    }

    #[track_caller]
    fn await_fetch_error(&mut self, offset: i64, code: i16) -> Result<()> {
        eventually(|| {
            let data = self.client.fetch(TOPIC, 0, offset);
            assert!(data.records.as_ref().is_none_or(|it| it.is_empty()), "{data:?}");
            ensure!(data.error_code == code, "{data:?}");
            Ok(())
        })
    }

    /// ListOffsets version 11, which has the fields of version 10.
    fn earliest_pending_upload(&mut self) -> Result<i64> {
        let mut body = BytesMut::new();
        list_offsets_request(TOPIC, 0, EARLIEST_PENDING_UPLOAD).encode(&mut body, 10)?;
        let id = self.client.send_body(ListOffsetsRequest::KEY, 11, 2, &body)?;
        Ok(self.client.receive::<ListOffsetsRequest>(10, id)?.topics[0].partitions[0].offset)
    }
}

#[test]
fn an_empty_partition_has_no_tiered_offsets() -> Result<()> {
    let mut node = Node::start(&[], &[]);
    assert_eq!((node.offset(LATEST_TIERED)?, node.earliest_pending_upload()?), (-1, -1));
    Ok(())
}

#[test]
fn every_offset_and_timestamp_is_found_in_both_tiers() -> Result<()> {
    let mut node = Node::start(&[], &[]);
    fill(&mut node.client, TOPIC, 100)?;
    let local_start = await_local_start(&mut node.client, TOPIC, 70)?;
    expect(&mut node.client, TOPIC, 0..100)?;
    for offset in 0..100 {
        let first = eventually(|| {
            let data = node.client.try_fetch(12, &fetch_request(TOPIC, 0, offset))?;
            Ok(read(&data.records.unwrap_or_default()).0.first().context("no batch")?.base_offset)
        })?;
        assert_eq!(first, offset - offset % 2);
        assert_eq!(node.offset(995 + 10 * offset)?, offset);
    }
    let active = *local_segments(&node.broker.data(), TOPIC).last().context("no segment")?;
    assert!(local_start <= active && active < 100);
    node.await_metric("remotecopylagsegments", |it| it == 0.0)?;
    assert_eq!(
        (node.offset(LATEST_TIERED)?, node.earliest_pending_upload()?),
        (active - 1, active)
    );
    assert_eq!(
        (node.offset(EARLIEST)?, node.offset(MAX_TIMESTAMP)?, node.offset(2_000)?),
        (0, 99, -1)
    );

    let objects = node.bucket.objects(TOPIC, ".log");
    let bytes = objects.iter().map(|it| Ok(fs::metadata(it)?.len())).sum::<Result<u64>>()? as f64;
    node.await_metric("remotecopybytes_total", |it| it == bytes)?;
    node.await_metric("remotelogsizebytes", |it| it == bytes)?;
    node.await_metric("remotelogmetadatacount", |it| it == objects.len() as f64)?;
    node.await_metric("remotefetchbytes_total", |it| it > 0.0)?;
    node.await_metric("remotefetcherrors_total", |it| it == 0.0)?;
    node.await_metric("kelda_remote_upload_lag_bytes", |it| 0.0 < it && it <= 1024.0)?;
    node.await_metric("kelda_remote_upload_lag_seconds", |it| it > 0.0)
}

#[test]
fn the_largest_timestamp_may_be_remote_or_deleted() -> Result<()> {
    let mut node = Node::start(&[], &[]);
    let records = [9_000, 8_000, 5, 7_000].map(|time| Record::value("early").at(time));
    success(
        "Produce",
        node.client.produce(TOPIC, 0, Batch::of(records.into()).bytes()).error_code,
    )?;
    fill(&mut node.client, TOPIC, 100)?;
    await_local_start(&mut node.client, TOPIC, 70)?;
    for (start, largest) in [(0, 0), (2, 3), (4, 99)] {
        assert_eq!(node.client.delete_records(TOPIC, 0, start), (0, start));
        assert_eq!((node.offset(MAX_TIMESTAMP)?, node.offset(0)?), (largest, start));
    }
    Ok(())
}

#[test]
fn aborted_transactions_are_hidden_wherever_their_markers_are() -> Result<()> {
    let mut node = Node::start(&[], &[]);
    let client = &mut node.client;
    let mut producers = [0; 3].map(|_| Transactional::new(client, "tiered", Generation::Second));
    let mut committed = Vec::new();
    // The first producer's transaction spans many segments, and its marker stays local.
    producers[0].write(client, TOPIC, 0, "aborted last");
    for round in 0..30 {
        let (value, commits) = (format!("{round:0100}"), round % 3 == 0);
        let written = producers[1].write(client, TOPIC, 0, &value);
        committed.extend(commits.then_some(written));
        producers[1].end(client, commits);
        producers[2].write(client, TOPIC, 0, "aborted later");
        if round % 10 == 9 {
            producers[2].end(client, false);
        }
    }
    assert_eq!(node.bucket.objects(TOPIC, "").len(), 0, "an open transaction holds back uploads");
    producers[0].end(client, false);
    let end = client.try_offset(TOPIC, 0, -1)?;
    await_local_start(client, TOPIC, end - 30)?;
    for from in 0..end {
        let (mut position, mut found) = (from, Vec::new());
        eventually(|| {
            while position < end {
                let request = fetch_request(TOPIC, 0, position).with_isolation_level(1);
                let (next, records) = committed_of(&client.try_fetch(12, &request)?, position);
                ensure!(next > position, "no records at {position}");
                found.extend(records.iter().map(|it| it.offset));
                position = next;
            }
            Ok(())
        })?;
        assert_eq!(found, committed[committed.partition_point(|it| *it < from)..], "from {from}");
    }
    Ok(())
}

#[test]
fn a_trim_within_a_remote_segment_removes_exactly_the_trimmed_records() -> Result<()> {
    let mut node = Node::filled(&[])?;
    // A segment has five batches of two records.
    for start in [21, 24, 29] {
        assert_eq!(node.client.delete_records(TOPIC, 0, start), (0, start));
        eventually(|| {
            let objects = node.bucket.objects(TOPIC, ".log");
            let stored = Vec::from_iter(objects.iter().filter_map(|it| fs::read(it).ok()));
            let stored = String::from_utf8_lossy(&stored.concat()).into_owned();
            let first = (0..70).find(|offset| stored.contains(&value(*offset)));
            ensure!(first == Some(start), "the store has record {first:?}");
            Ok(())
        })?;
        expect(&mut node.client, TOPIC, start..100)?;
        for wanted in start..32 {
            assert_eq!(node.offset(1_000 + 10 * wanted)?, wanted);
            let fetched = node.client.fetch(TOPIC, 0, wanted).records.context("records")?;
            assert_eq!(read(&fetched).1[0].offset, start.max(wanted & !1));
        }
        assert_eq!(node.offset(0)?, start);
    }
    node.broker.kill();
    node.start_again();
    expect(&mut node.client, TOPIC, 29..100)
}

#[test]
fn delete_records_and_retention_delete_remote_segments() -> Result<()> {
    let mut node = Node::filled(&[])?;
    assert_eq!(node.client.delete_records(TOPIC, 0, 25), (0, 25));
    assert_eq!(node.client.fetch(TOPIC, 0, 24).error_code, OFFSET_OUT_OF_RANGE);
    node.bucket.await_objects(TOPIC, |bases| bases.first() == Some(&20))?;
    // An interrupted deletion would be repeated, and counted again below.
    node.await_metric("remotedeletelagsegments", |it| it == 0.0)?;
    node.broker.kill();
    node.start_again();
    expect(&mut node.client, TOPIC, 25..100)?;

    // A segment has ten records and 875 bytes. Those that are in both tiers count once.
    set_topic_config(&mut node.client, TOPIC, "retention.bytes", "4000");
    node.bucket.await_objects(TOPIC, |bases| bases.first() == Some(&50))?;
    expect(&mut node.client, TOPIC, 50..100)?;

    set_topic_config(&mut node.client, TOPIC, "retention.ms", "1000");
    eventually(|| {
        ensure!(
            node.offset(EARLIEST)? == 100 && local_segments(&node.broker.data(), TOPIC) == [100]
        );
        Ok(())
    })?;
    node.bucket.await_objects(TOPIC, <[_]>::is_empty)?;
    // The broker also deletes what the kill left unfinished.
    node.await_metric("remotedeleterequests_total", |it| it >= 8.0)?;
    node.await_metric("remotedeletelagsegments", |it| it == 0.0)
}

#[test]
fn a_share_group_reads_both_tiers() -> Result<()> {
    let mut node = Node::filled(&[("group.share.min.heartbeat.interval.ms", "100")])?;
    node.alter((GROUP_RESOURCE, "share"), &[("share.auto.offset.reset", "earliest")])?;
    let (group, member, client) = (GroupId(text("share")), text("member"), &mut node.client);
    let mut heartbeat = ShareGroupHeartbeatRequest::default()
        .with_group_id(group.clone())
        .with_member_id(member.clone())
        .with_subscribed_topic_names(Some(vec![topic_name(TOPIC)]));
    let topic_id = eventually(|| {
        client.try_call(
            3,
            &kafka_protocol::messages::FindCoordinatorRequest::default().with_key(text("share")),
        )?;
        let response = client.try_call(1, &heartbeat)?;
        success("ShareGroupHeartbeat", response.error_code)?;
        heartbeat.member_epoch = response.member_epoch;
        let topics = response.assignment.context("no assignment")?.topic_partitions;
        Ok(topics.first().context("no partition")?.topic_id)
    })?;
    let topic = FetchTopic::default().with_topic_id(topic_id);
    let mut request = ShareFetchRequest::default()
        .with_group_id(Some(group))
        .with_member_id(Some(member))
        .with_max_wait_ms(500)
        .with_min_bytes(1)
        .with_max_bytes(1 << 20)
        .with_max_records(4)
        .with_batch_size(4)
        .with_topics(vec![topic.with_partitions(vec![FetchPartition::default()])]);
    let mut delivered = Vec::new();
    eventually(|| {
        let response = client.try_call(1, &request)?;
        success("ShareFetch", response.error_code)?;
        request.share_session_epoch += 1;
        let accepted = &mut request.topics[0].partitions[0].acknowledgement_batches;
        accepted.clear();
        for data in response.responses.into_iter().flat_map(|topic| topic.partitions) {
            let (_, records) = read(&data.records.unwrap_or_default());
            for range in data.acquired_records {
                let offsets = range.first_offset..=range.last_offset;
                delivered
                    .extend(records.iter().map(|it| it.offset).filter(|it| offsets.contains(it)));
                let batch = AcknowledgementBatch::default().with_acknowledge_types(vec![1]);
                accepted.push(
                    batch.with_first_offset(*offsets.start()).with_last_offset(*offsets.end()),
                );
            }
        }
        ensure!(delivered.len() >= 100, "{delivered:?}");
        Ok(())
    })?;
    assert_eq!(delivered, Vec::from_iter(0..100));
    Ok(())
}

#[test]
fn a_deleted_topic_leaves_no_objects_and_its_successor_starts_empty() -> Result<()> {
    let mut node = Node::filled(&[])?;
    let old = node.bucket.objects(TOPIC, "");
    success("DeleteTopics", node.client.call(5, &delete_request(TOPIC)).responses[0].error_code)?;
    node.broker.kill();
    node.broker.start_again();
    node.client = node.broker.connect();
    create_named(&mut node.client, TOPIC, 1, &TIERED);
    fill(&mut node.client, TOPIC, 60)?;
    await_local_start(&mut node.client, TOPIC, 30)?;
    eventually(|| {
        ensure!(!old.iter().any(|it| it.exists()), "objects of the old topic are left");
        Ok(())
    })?;
    expect(&mut node.client, TOPIC, 0..60)
}

#[test]
fn disabling_keeps_or_deletes_the_remote_segments() -> Result<()> {
    let mut node = Node::filled(&[])?;
    node.await_metric("remotecopylagsegments", |it| it == 0.0)?;
    let (topic, uploaded) = ((TOPIC_RESOURCE, TOPIC), node.bucket.objects(TOPIC, ""));
    node.alter(topic, &[("remote.log.copy.disable", "true"), ("local.retention.bytes", "-2")])?;
    fill(&mut node.client, TOPIC, 150)?;
    node.broker.stop();
    node.start_again();
    expect(&mut node.client, TOPIC, 0..150)?;
    assert_eq!(node.bucket.objects(TOPIC, ""), uploaded);

    let local_start = node.offset(EARLIEST_LOCAL)?;
    node.alter(
        topic,
        &[("remote.storage.enable", "false"), ("remote.log.delete.on.disable", "true")],
    )?;
    node.bucket.await_objects(TOPIC, <[_]>::is_empty)?;
    expect(&mut node.client, TOPIC, local_start..150)?;

    node.alter(topic, &[&TIERED[..], &[("remote.log.copy.disable", "false")]].concat())?;
    await_local_start(&mut node.client, TOPIC, 120)?;
    node.broker.kill();
    node.start_again();
    expect(&mut node.client, TOPIC, local_start..150)
}

#[test]
fn kills_during_uploads_lose_nothing_and_leave_no_duplicates() -> Result<()> {
    let mut node = Node::start(&[], &[]);
    for round in 1..=4 {
        let before = node.bucket.objects(TOPIC, "").len();
        fill(&mut node.client, TOPIC, round * 400)?;
        node.bucket.await_objects(TOPIC, |bases| bases.len() > before + 10)?;
        node.broker.kill();
        node.start_again();
    }
    await_local_start(&mut node.client, TOPIC, 1570)?;
    let expected: Vec<i64> = (0..1590).step_by(10).flat_map(|base| [base; 3]).collect();
    eventually(|| {
        let objects =
            [".indexes", ".log", ".rsm-manifest"].map(|it| node.bucket.objects(TOPIC, it));
        let mut bases: Vec<i64> = objects.iter().flatten().filter_map(|it| base(it)).collect();
        bases.sort_unstable();
        ensure!(bases == expected, "{bases:?}");
        Ok(())
    })?;
    expect(&mut node.client, TOPIC, 0..1600)
}

#[test]
fn a_snapshot_of_the_metadata_is_used_and_may_be_lost() -> Result<()> {
    let mut node = Node::start(&[], &[("internal.segment.bytes", "200")]);
    fill(&mut node.client, TOPIC, 1100)?;
    await_local_start(&mut node.client, TOPIC, 1070)?;
    let is_snapshot = |path: &std::path::PathBuf| name(path).starts_with(".kelda_remote_metadata-");
    let snapshot = eventually(|| {
        list(&node.broker.data()).into_iter().find(is_snapshot).context("no snapshot")
    })?;
    for is_damaged in [false, true] {
        node.broker.stop();
        if is_damaged {
            fs::write(&snapshot, "damaged")?;
        }
        node.start_again();
        expect(&mut node.client, TOPIC, 0..1100)?;
        assert_eq!(node.broker.has_logged("ignored a snapshot"), is_damaged);
    }
    Ok(())
}

#[test]
fn a_missing_or_damaged_object_is_an_error_that_names_it() -> Result<()> {
    let mut node = Node::filled(&[])?;
    for (offset, suffix, code) in [
        (10, ".log", CORRUPT_MESSAGE),
        (35, ".indexes", CORRUPT_MESSAGE),
        (50, ".log", KAFKA_STORAGE_ERROR),
    ] {
        let object = &node.bucket.objects(TOPIC, suffix)[usize::try_from(offset / 10)?];
        let intact = fs::read(object)?;
        if code == CORRUPT_MESSAGE {
            fs::write(object, [&intact[..20], &[!intact[20]], &intact[21..]].concat())?;
        } else {
            fs::remove_file(object)?;
        }
        node.await_fetch_error(offset, code)?;
        node.broker.await_logged(&name(object));
        fs::write(object, intact)?;
    }
    node.await_metric("remotefetcherrors_total", |it| it >= 3.0)?;
    expect(&mut node.client, TOPIC, 0..100)
}

#[test]
fn a_long_poll_on_any_core_gets_the_error_of_a_remote_read() -> Result<()> {
    let node = Node::filled(&[])?;
    fs::remove_file(&node.bucket.objects(TOPIC, ".log")[1])?;
    // Consecutive connections go to different cores.
    for mut client in [node.broker.connect(), node.broker.connect()] {
        let response = client.call(12, &fetch_request(TOPIC, 0, 10).with_max_wait_ms(20_000));
        assert_eq!(response.responses[0].partitions[0].error_code, KAFKA_STORAGE_ERROR);
    }
    Ok(())
}

#[test]
fn an_absent_store_delays_uploads_and_local_deletion_only() -> Result<()> {
    let mut node = Node::filled(&[])?;
    node.await_metric("remotecopylagsegments", |it| it == 0.0)?;
    let away = node.bucket.root().with_file_name("away");
    fs::rename(node.bucket.root(), &away)?;
    fs::write(node.bucket.root(), "not a directory")?;
    fill(&mut node.client, TOPIC, 200)?;
    eventually(|| {
        ensure!(local_segments(&node.broker.data(), TOPIC).last() == Some(&190));
        Ok(())
    })?;
    node.await_metric("remotecopylagsegments", |it| it == 10.0)?;
    assert!(node.offset(EARLIEST_LOCAL)? <= 90);
    assert_eq!(node.client.read_all(TOPIC, 0, 90).1.len(), 110);

    fs::remove_file(node.bucket.root())?;
    fs::rename(away, node.bucket.root())?;
    await_local_start(&mut node.client, TOPIC, 170)?;
    expect(&mut node.client, TOPIC, 0..200)
}

#[test]
fn quotas_hold_back_remote_work_but_not_local_records() -> Result<()> {
    const COPY: &str = "remote.log.manager.copy.max.bytes.per.second";
    const FETCH: &str = "remote.log.manager.fetch.max.bytes.per.second";
    let mut node = Node::start(&[(COPY, "1"), (FETCH, "1")], &[]);
    fill(&mut node.client, TOPIC, 100)?;
    node.await_metric("remotecopybytes_total", |it| it > 0.0)?;
    node.await_metric("remotecopylagsegments", |it| it == 8.0)?;
    node.alter((BROKER_RESOURCE, ""), &[(COPY, "1000000")])?;
    await_local_start(&mut node.client, TOPIC, 70)?;

    // The first read uses up the quota for minutes.
    node.client.try_fetch(12, &fetch_request(TOPIC, 0, 0).with_max_wait_ms(20_000))?;
    create_named(&mut node.client, "local", 1, &[]);
    fill(&mut node.client, "local", 2)?;
    let mut request = fetch_request(TOPIC, 0, 30).with_max_wait_ms(600_000);
    request.topics.extend(fetch_request("local", 0, 0).topics);
    let response = node.client.call(12, &request);
    let sizes = response.responses.iter().map(|topic| {
        let data = &topic.partitions[0];
        (data.error_code, read(data.records.as_deref().unwrap_or_default()).1.len())
    });
    assert_eq!(sizes.collect::<Vec<_>>(), [(0, 0), (0, 2)]);

    let waiting = node.client.send(12, &fetch_request(TOPIC, 0, 30).with_max_wait_ms(600_000))?;
    let mut reader = std::mem::replace(&mut node.client, node.broker.connect());
    node.alter((BROKER_RESOURCE, ""), &[(FETCH, "1000000")])?;
    let response = reader.receive::<kafka_protocol::messages::FetchRequest>(12, waiting)?;
    let records = response.responses[0].partitions[0].records.clone().unwrap_or_default();
    assert_eq!(read(&records).1[0].offset, 30);
    Ok(())
}

#[test]
fn the_maximum_age_uploads_an_idle_segment_despite_the_copy_lag() -> Result<()> {
    let lag = [("remote.copy.lag.ms", "3600000"), ("local.retention.bytes", "-2")];
    let mut node = Node::start(&[("kelda.remote.upload.max.age.ms", "500")], &lag);
    let batch = Batch::of(vec![Record::value("only").at(now_ms())]).bytes();
    success("Produce", node.client.produce(TOPIC, 0, batch).error_code)?;
    node.bucket.await_objects(TOPIC, |bases| bases == [0; 3])?;
    node.await_metric("kelda_remote_upload_lag_bytes", |it| it == 0.0)?;
    assert_eq!((node.offset(LATEST_TIERED)?, node.offset(EARLIEST_LOCAL)?), (0, 0));
    Ok(())
}

#[test]
fn a_read_only_broker_reads_the_store_and_never_changes_it() -> Result<()> {
    let mut node = Node::filled(&[])?;
    node.broker.stop();
    let before = node.bucket.objects(TOPIC, "");
    node.broker.set("kelda.remote.storage.read.only", "true");
    node.start_again();
    fill(&mut node.client, TOPIC, 200)?;
    assert_eq!(node.client.delete_records(TOPIC, 0, 40), (0, 40));
    // The periodic check that measures the new size would also delete.
    node.await_metric("remotelogsizebytes", |it| 0.0 < it && it <= 5.0 * 875.0)?;
    expect(&mut node.client, TOPIC, 40..200)?;
    node.broker.stop();
    assert_eq!(node.bucket.objects(TOPIC, ""), before);
    Ok(())
}

#[test]
fn too_few_brokers_for_the_metadata_topic_are_explained_once() -> Result<()> {
    const FACTOR: &str = "rlmm.config.remote.log.metadata.topic.replication.factor";
    let mut node = Node::start(&[(FACTOR, "3")], &[]);
    fill(&mut node.client, TOPIC, 100)?;
    node.await_metric("kelda_remote_upload_lag_seconds", |it| it > 3.0)?;
    assert_eq!(node.broker.log().matches(&format!("lower {FACTOR}")).count(), 1);
    assert_eq!(node.offset(EARLIEST_LOCAL)?, 0);
    Ok(())
}

#[test]
fn committed_records_need_no_later_segment_once_their_transactions_have_ended() -> Result<()> {
    let mut node = Node::start(&[], &[]);
    let client = &mut node.client;
    let mut producer = Transactional::new(client, "tiered", Generation::Second);
    for (commits, state, end) in [(true, "CompleteCommit", 50), (false, "CompleteAbort", 100)] {
        producer.write(client, TOPIC, 0, "value");
        producer.end(client, commits);
        producer.wait_for_state(client, state);
        fill(client, TOPIC, end)?;
    }
    await_local_start(client, TOPIC, 70)?;
    node.bucket.objects(TOPIC, ".indexes")[1..].iter().try_for_each(fs::remove_file)?;
    let request = fetch_request(TOPIC, 0, 0).with_isolation_level(1).with_max_wait_ms(20_000);
    assert_eq!(committed_of(&client.try_fetch(12, &request)?, 0).1[0].offset, 0);
    Ok(())
}

#[test]
fn lost_metadata_fails_reads_and_lookups_by_time() -> Result<()> {
    let mut node = Node::filled(&[])?;
    node.await_metric("remotecopylagsegments", |it| it == 0.0)?;
    let mut admin = node.broker.connect().named("__admin_client");
    for index in 0..3 {
        assert_eq!(admin.delete_records(kelda_tiered::record::TOPIC, index, -1).0, 0);
    }
    node.broker.stop();
    node.start_again();
    node.await_fetch_error(0, KAFKA_STORAGE_ERROR)?;
    assert_eq!(node.client.list_offset(7, TOPIC, 0, 1_050).error_code, KAFKA_STORAGE_ERROR);
    Ok(())
}

#[test]
fn recovery_writes_the_producer_snapshots_that_uploads_need() -> Result<()> {
    let mut node = Node::start(&[], &[("remote.storage.enable", "false")]);
    fill(&mut node.client, TOPIC, 100)?;
    node.broker.kill();
    let files = list(&node.broker.data().join(format!("{TOPIC}-0")));
    files.iter().filter(|it| name(it).ends_with(".snapshot")).try_for_each(fs::remove_file)?;
    node.start_again();
    set_topic_config(&mut node.client, TOPIC, "remote.storage.enable", "true");
    await_local_start(&mut node.client, TOPIC, 70)?;
    assert!(!node.broker.has_logged("the producer snapshot is missing"));
    Ok(())
}
