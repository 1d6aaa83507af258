//! One node changes from Apache Kafka with Aiven's plugin to Kelda and back.

use std::collections::BTreeMap;
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use bytes::BytesMut;
use integration::harness::{Broker, Kind, PluginStore, build_kelda, eventually, run};
use integration::wire::batch::{Batch, Record};
use integration::wire::requests::{committed_of, fetch_request, list_offsets_request, text};
use integration::wire::router::{create_request, success};
use integration::wire::transactions::{Generation, Transactional};
use integration::wire::{Client, await_leaders, create_named};
use kafka_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use kafka_protocol::messages::{IncrementalAlterConfigsRequest, ListOffsetsRequest};
use kafka_protocol::protocol::{Encodable, Request};
use kelda_tiered::record::{Change, TOPIC as METADATA};
use protocol_compat::ErrorCode;

use super::log::trimming::pad;
use super::tiers::{
    EARLIEST, EARLIEST_PENDING_UPLOAD, LATEST_TIERED, MAX_TIMESTAMP, NO_STATES, await_local_start,
    base, expect, fill, local_segments, offset,
};

const TIMES: &str = "times";
const TRANSACTIONS: &str = "transactions";
/// A tiered topic without records, one without remote segments, and one that is not tiered.
const OTHERS: [&str; 3] = ["empty", "young", "local"];

const KAFKA_RETRIES: usize = 3;

/// Kafka seeks the largest timestamp only in the local log.
const DIFFERENT: (&str, i64) = (TIMES, MAX_TIMESTAMP);

/// Each is tried on a new tiered topic, and as a change to an existing one.
const CONFIGS: [&str; 16] = [
    "cleanup.policy=compact",
    "cleanup.policy=compact,delete",
    "cleanup.policy=",
    "retention.ms=5 local.retention.ms=5",
    "retention.ms=5 local.retention.ms=6",
    "retention.ms=5 local.retention.ms=-1",
    "retention.bytes=5 local.retention.bytes=6",
    "retention.bytes=5 local.retention.bytes=-1",
    "local.retention.ms=-3",
    "local.retention.bytes=-3",
    "remote.log.copy.disable=true",
    "remote.log.copy.disable=true local.retention.bytes=-2",
    "remote.log.copy.disable=true local.retention.bytes=-2 local.retention.ms=5",
    "remote.storage.enable=false",
    "remote.storage.enable=false remote.log.delete.on.disable=true",
    "remote.storage.enable=maybe",
];

/// The response to each request.
type Responses = BTreeMap<String, String>;

/// Appends to both topics, and waits until only their active segments are local. Returns the offsets
/// of the committed records.
fn write(broker: &Broker, end: i64) -> Result<Vec<i64>> {
    let client = &mut broker.connect();
    let peak = [3, 100 * end].map(|time| Record::value("out of order").at(time));
    fill(client, TIMES, end - 20)?;
    success("Produce", client.produce(TIMES, 0, Batch::of(peak.into()).bytes()).error_code)?;
    fill(client, TIMES, end)?;
    let [mut long, mut short] = [0; 2].map(|_| Transactional::new(client, "t", Generation::Second));
    let mut committed = Vec::new();
    long.write(client, TRANSACTIONS, 0, "aborted some segments later");
    for round in 0..12 {
        let written = short.write(client, TRANSACTIONS, 0, &format!("{round:0200}"));
        committed.extend((round % 3 > 0).then_some(written));
        short.end(client, round % 3 > 0);
        if round == 7 {
            long.end(client, false);
        }
    }
    short.wait_for_state(client, "CompleteCommit");
    await_tiered(broker).map(|()| committed)
}

fn await_tiered(broker: &Broker) -> Result<()> {
    let client = &mut broker.connect();
    for topic in [TIMES, TRANSACTIONS] {
        let active = local_segments(&broker.data(), topic).pop().unwrap_or_default();
        await_local_start(client, topic, active.max(1))?;
        eventually(|| {
            let last = offset(client, topic, LATEST_TIERED)?;
            ensure!(last == active - 1, "{topic} is tiered up to {last} of {active}");
            client.try_read(topic, 0, true)
        })?;
    }
    OTHERS.iter().try_for_each(|it| eventually(|| client.try_offset(it, 0, 0)).map(drop))
}

fn list_offsets(client: &mut Client, kind: Kind, responses: &mut Responses) -> Result<()> {
    for topic in [TIMES, TRANSACTIONS].into_iter().chain(OTHERS) {
        let special = (7..=11).flat_map(|it| (EARLIEST_PENDING_UPLOAD..=0).map(move |at| (it, at)));
        let times = (995..2_100).step_by(15).chain([5_000, 5_001, 10_001, i64::MAX]);
        for (version, time) in special.chain(times.filter(|_| topic == TIMES).map(|it| (11, it))) {
            for isolation in (0..2).filter(|_| (topic, time) != DIFFERENT) {
                // Version 11 has the fields of version 10.
                let (mut body, known) = (BytesMut::new(), version.min(10));
                let request = list_offsets_request(topic, 0, time).with_isolation_level(isolation);
                request.encode(&mut body, known)?;
                let mut send = || -> Result<_> {
                    let id = client.send_body(ListOffsetsRequest::KEY, version, 2, &body)?;
                    let mut response = client.receive::<ListOffsetsRequest>(known, id)?;
                    Ok(response.topics.remove(0).partitions.remove(0))
                };
                let mut it = send()?;
                // On a busy machine, Kafka sometimes lets a lookup in the remote log time out.
                for _ in 0..KAFKA_RETRIES {
                    if kind == Kind::Kafka && it.error_code == ErrorCode::RequestTimedOut.code() {
                        it = send()?;
                    }
                }
                // The epoch at the log end rises with each restart.
                let is_end = time == -1 || topic == OTHERS[0];
                let epoch = if is_end { it.leader_epoch.min(0) } else { it.leader_epoch };
                responses.insert(
                    format!("ListOffsets v{version} of {topic} at {time}, isolation {isolation}"),
                    format!("{:?}", (it.error_code, it.offset, it.timestamp, epoch)),
                );
            }
        }
    }
    Ok(())
}

/// The first committed record from each offset on, which needs the offset and transaction indexes.
fn fetch(client: &mut Client, responses: &mut Responses) -> Result<()> {
    for topic in [TIMES, TRANSACTIONS] {
        let end = client.try_offset(topic, 0, -1)?;
        for from in client.try_offset(topic, 0, -2)?..end {
            let (mut position, mut records) = (from, Vec::new());
            while records.is_empty() && position < end {
                let request = fetch_request(topic, 0, position).with_isolation_level(1);
                (position, records) = eventually(|| {
                    let read = committed_of(&client.try_fetch(12, &request)?, position);
                    ensure!(read.0 > position, "{topic} has no batch at {position}");
                    Ok(read)
                })?;
            }
            responses.insert(format!("Fetch {topic} at {from}"), format!("{:?}", records.first()));
        }
    }
    Ok(())
}

fn validate_configs(client: &mut Client, responses: &mut Responses) {
    for line in CONFIGS {
        let changes = line.split(' ').filter_map(|it| it.split_once('='));
        let all = [PluginStore::TOPIC_CONFIGS[0]].into_iter().chain(changes.clone());
        let all = Vec::from_iter(BTreeMap::from_iter(all));
        let create = create_request("new", &[&[1]], &all).with_validate_only(true);
        let it = client.call(7, &create).topics.remove(0);
        let result = (it.error_code, it.error_message.unwrap_or_default());
        responses.insert(format!("CreateTopics {line}"), format!("{result:?}"));
        let changes = changes.map(|(name, value)| {
            AlterableConfig::default().with_name(text(name)).with_value(Some(text(value)))
        });
        let resource = AlterConfigsResource::default()
            .with_resource_type(2)
            .with_resource_name(text(TIMES))
            .with_configs(changes.collect());
        let alter = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
        let it = client.call(1, &alter.with_validate_only(true)).responses.remove(0);
        let result = (it.error_code, it.error_message.unwrap_or_default());
        responses.insert(format!("IncrementalAlterConfigs {line}"), format!("{result:?}"));
    }
}

fn observe(broker: &Broker) -> Result<Responses> {
    let (mut client, mut responses) = (broker.connect(), Responses::new());
    fetch(&mut client, &mut responses)?;
    list_offsets(&mut client, broker.kind(), &mut responses)?;
    validate_configs(&mut client, &mut responses);
    Ok(responses)
}

/// Restarts the node as `kind`, and returns the responses that have changed.
fn hand_over(broker: &mut Broker, kind: Kind) -> Result<Vec<String>> {
    let before = observe(broker)?;
    broker.stop();
    broker.become_kind(kind);
    broker.start_again();
    await_tiered(broker)?;
    let after = observe(broker)?;
    let changed = before.iter().filter(|(request, it)| after.get(*request) != Some(it));
    let line = |(request, it)| format!("{request}: {it}, but {kind:?}: {:?}", after.get(request));
    Ok(changed.map(line).collect())
}

/// Deletes the records below `start`, and waits until their objects are gone.
fn delete_records(broker: &Broker, store: &PluginStore, start: i64) -> Result<()> {
    let count = || {
        let objects = store.objects().into_iter();
        let own = objects.filter(|it| it.to_string_lossy().contains("/cluster/times-"));
        // A segment has at most twelve records.
        own.filter(|it| base(it).is_some_and(|base| base < start - 12)).count()
    };
    assert!(count() > 0);
    assert_eq!(broker.connect().delete_records(TIMES, 0, start), (0, start));
    eventually(|| {
        ensure!(count() == 0, "{:?} keeps {:?}", broker.kind(), store.objects());
        Ok(())
    })
}

fn check_blockers(broker: &Broker) -> Result<()> {
    let check = |more: &str| {
        let file = broker.settings().with_extension("changed");
        std::fs::write(&file, std::fs::read_to_string(broker.settings())? + more)?;
        let mut command = Command::new(build_kelda());
        command.args(["migrate", "check", "-b", &broker.address()]).arg(file);
        run(&command, Duration::from_secs(120))
    };
    check("")?;
    for (name, value) in [
        ("remote.log.storage.manager.class.name", "com.example.Manager"),
        ("remote.log.metadata.manager.class.name", "com.example.Manager"),
        ("rsm.config.encryption.enabled", "true"),
        ("rsm.config.segment.format", "iceberg"),
        ("rsm.config.key.prefix", "/absolute"),
        ("remote.log.storage.system.enable", "false"),
    ] {
        let report = format!("{:#}", check(&format!("{name}={value}")).expect_err(name));
        assert!(report.contains(name), "{report}");
    }
    Ok(())
}

#[test]
fn each_broker_serves_and_deletes_what_the_other_uploaded() -> Result<()> {
    let store = PluginStore::new()?;
    let mut broker = store.start_kafka(&[
        ("rsm.config.key.prefix", "cluster/"),
        ("rsm.config.chunk.size", "300"),
        ("rsm.config.compression.enabled", "true"),
        ("rsm.config.custom.metadata.fields.include", "REMOTE_SIZE,OBJECT_PREFIX,OBJECT_KEY"),
        ("remote.log.metadata.custom.metadata.max.bytes", "512"),
    ]);
    let mut client = broker.connect();
    for topic in [TIMES, TRANSACTIONS, OTHERS[0], OTHERS[1]] {
        create_named(&mut client, topic, 1, PluginStore::TOPIC_CONFIGS);
    }
    create_named(&mut client, OTHERS[2], 1, &[]);
    OTHERS[1..].iter().try_for_each(|topic| fill(&mut client, topic, 2))?;
    let mut committed = write(&broker, 50)?;
    check_blockers(&broker)?;

    broker.set(NO_STATES.0, NO_STATES.1);
    let mut changed = hand_over(&mut broker, Kind::Kelda)?;
    assert_eq!(offset(&mut broker.connect(), TIMES, MAX_TIMESTAMP)?, 31);
    committed.extend(write(&broker, 100)?);
    delete_records(&broker, &store, 15)?;
    // Kafka must also serve and delete a segment that Kelda has rewritten, which is not compressed.
    eventually(|| {
        let objects = store.objects().into_iter();
        let own = objects.filter(|it| it.to_string_lossy().contains("/cluster/times-"));
        let mut contents = own.filter_map(|it| std::fs::read(it).ok());
        let first = super::tiers::value(15);
        ensure!(contents.any(|it| String::from_utf8_lossy(&it).contains(&first)), "no rewrite");
        Ok(())
    })?;

    changed.extend(hand_over(&mut broker, Kind::Kafka)?);
    committed.extend(write(&broker, 150)?);
    let (_, records) = eventually(|| broker.connect().try_read(TRANSACTIONS, 0, true))?;
    assert_eq!(Vec::from_iter(records.iter().map(|it| it.offset)), committed);
    delete_records(&broker, &store, 120)?;
    ensure!(changed.is_empty(), "{}", changed.join("\n"));
    Ok(())
}

/// Whether the metadata updates a segment that it does not add.
fn has_update_without_addition(client: &mut Client) -> Result<bool> {
    let mut added = Vec::new();
    for record in client.try_read(METADATA, 0, false)?.1 {
        match kelda_tiered::Record::decode(&record.value.unwrap_or_default())?.change {
            Change::Add(segment) => added.push(segment.id),
            Change::Update(update) if !added.contains(&update.id) => return Ok(true),
            _ => {}
        }
    }
    Ok(false)
}

#[test]
fn kafka_replays_the_metadata_that_kelda_has_trimmed() -> Result<()> {
    let store = PluginStore::new()?;
    let mut broker = store.start_kafka(&[
        ("rsm.config.key.prefix", "cluster/"),
        ("rlmm.config.remote.log.metadata.topic.num.partitions", "1"),
    ]);
    let restart = |broker: &mut Broker, kind| {
        broker.stop();
        broker.become_kind(kind);
        broker.start_again();
        let mut client = broker.connect();
        for topic in [TIMES, METADATA] {
            await_leaders(&mut client, topic, 1);
        }
        client
    };
    let mut client = broker.connect();
    create_named(&mut client, TIMES, 1, PluginStore::TOPIC_CONFIGS);
    fill(&mut client, TIMES, 50)?;
    await_local_start(&mut client, TIMES, 30)?;

    broker.set(NO_STATES.0, NO_STATES.1);
    let mut client = restart(&mut broker, Kind::Kelda);
    fill(&mut client, TIMES, 100)?;
    await_local_start(&mut client, TIMES, 80)?;
    delete_records(&broker, &store, 30)?;
    pad(&mut client)?;
    eventually(|| {
        ensure!(offset(&mut client, METADATA, EARLIEST)? > 0, "the metadata is not trimmed");
        Ok(())
    })?;
    assert!(eventually(|| has_update_without_addition(&mut client))?);

    let mut client = restart(&mut broker, Kind::Kafka);
    expect(&mut client, TIMES, 30..100)?;
    fill(&mut client, TIMES, 150)?;
    await_local_start(&mut client, TIMES, 130)?;
    delete_records(&broker, &store, 120)?;
    expect(&mut client, TIMES, 120..150)
}
