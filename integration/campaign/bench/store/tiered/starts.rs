//! The time and memory of a start: with a million remote segments, and without tiered storage.

use std::time::Instant;

use anyhow::{Context, Result, ensure};
use integration::harness::damage::files_in;
use integration::harness::eventually;
use integration::usage::field;
use integration::wire::batch::{self, Batch};
use integration::wire::requests::list_offsets_request;
use integration::wire::router::success;
use integration::wire::{Client, await_leaders, create_named};
use kelda_tiered::{EpochEntry, Record, Segment, SegmentId, State, TopicIdPartition, record};
use protocol_compat::ids::{BrokerId, LeaderEpoch, Offset, PartitionIndex, TopicId, Uuid};

use super::{DIRECTORY, OFF};
use crate::bench::Options;
use crate::bench::broker::{Broker, Kind};
use crate::bench::store::{BEFORE, Contest, Measures};

const TOPIC: &str = "petabyte";
const LATEST_TIERED: i64 = -5;
const SEGMENTS: i64 = 1_000_000;
const BATCH_SEGMENTS: i64 = 1_000;
const EMPTY: &str = "empty";

/// The last tiered offset, which the broker knows only once it has loaded the metadata.
fn await_tiered(broker: &Broker, segments: i64) -> Result<()> {
    let mut client = Client::connect(&broker.bootstrap())?;
    eventually(|| {
        let response = client.try_call(10, &list_offsets_request(TOPIC, 0, LATEST_TIERED))?;
        let found = &response.topics[0].partitions[0];
        ensure!((found.error_code, found.offset) == (0, segments - 1), "{found:?}");
        Ok(())
    })
}

/// Writes the metadata of segments of 1 GiB, each for one offset of the log. They have no objects.
fn describe_segments(broker: &Broker, segments: i64) -> Result<()> {
    let mut client = Client::connect(&broker.bootstrap())?;
    create_named(&mut client, TOPIC, 1, &[("remote.storage.enable", "true")]);
    await_tiered(broker, 0)?;
    await_leaders(&mut client, record::TOPIC, 1);
    let id = TopicId(client.try_metadata(12, &[TOPIC])?.topics[0].topic_id);
    let name = TopicIdPartition::new(TOPIC, id, PartitionIndex(0));
    let events = |offset| {
        let id = SegmentId::from(Uuid::from_u128(fastrand::u128(..)));
        let epochs = vec![EpochEntry { epoch: LeaderEpoch(0), start_offset: Offset(offset) }];
        let segment = Segment::new(id, Offset(offset), Offset(offset), 1 << 30, offset, epochs);
        let finished = Record::update(&name, &segment, State::CopyFinished, BrokerId(1), 0);
        [Record::add(&name, &segment), finished]
            .map(|it| batch::Record { value: Some(it.encode().into()), ..batch::Record::value("") })
    };
    for first in (0..segments).step_by(BATCH_SEGMENTS.try_into()?) {
        let offsets = first..first + BATCH_SEGMENTS;
        let own = offsets.clone().map(|_| batch::Record::value("")).collect();
        for (topic, records) in [(TOPIC, own), (record::TOPIC, offsets.flat_map(events).collect())]
        {
            let response = client.try_produce(9, topic, 0, 1, Batch::of(records).bytes())?;
            success("Produce", response.error_code)?;
        }
    }
    await_tiered(broker, segments)
}

/// Starts a broker, waits for `is_ready`, and leaves it running.
fn start(broker: &mut Broker, is_ready: impl Fn(&Broker) -> Result<()>) -> Result<Measures> {
    let began = Instant::now();
    broker.start()?;
    is_ready(broker)?;
    Ok(vec![("ms", began.elapsed().as_secs_f64() * 1e3), ("memory", broker.resident_mb()?)])
}

fn status_mb(broker: &Broker, name: &str) -> Result<f64> {
    Ok(field(broker.pid()?, "status", name)? as f64 * 1024.0 / 1e6)
}

pub(super) fn million(contest: &mut Contest<'_>) -> Result<()> {
    let entrants = [(EMPTY, 0), (DIRECTORY, SEGMENTS)];
    for (at, (name, segments)) in entrants.into_iter().enumerate() {
        contest.enter(name, Kind::Fsync, 1, &contest.directory_settings(name)?)?;
        describe_segments(&contest.entrants[at].brokers[0], segments)?;
        contest.entrants[at].brokers[0].stop()?;
    }
    let snapshots = |broker: &Broker| {
        let mut files = files_in(&broker.data());
        files.retain(|it| it.ends_with(".kelda_remote_metadata-0"));
        files
    };
    for load in ["replay", "snapshot"] {
        let rounds = contest.options.rounds.div_ceil(2).max(2);
        for (at, (name, segments)) in (0..rounds).flat_map(|_| entrants.into_iter().enumerate()) {
            let broker = &mut contest.entrants[at].brokers[0];
            if load == "replay" {
                snapshots(broker).iter().try_for_each(std::fs::remove_file)?;
            }
            let mut measures = start(broker, |it| await_tiered(it, segments))?;
            if segments > 0 {
                eventually(|| snapshots(broker).pop().context("no snapshot"))?;
            }
            measures.push(("peak", status_mb(broker, "VmHWM")?));
            broker.stop()?;
            contest.recorder.note_all(load, name, &measures);
        }
        contest.recorder.save()?;
    }
    Ok(())
}

pub(super) fn off(contest: &mut Contest<'_>) -> Result<()> {
    let options = contest.options;
    let before = options.before.clone().map(|kelda| (BEFORE, kelda));
    let mut brokers = Vec::new();
    for (name, kelda) in [(OFF, options.kelda.clone())].into_iter().chain(before) {
        let own = Options { kelda, scratch: options.scratch.join(name), ..options.clone() };
        let mut broker = Broker::new(&own, Kind::Fsync)?;
        broker.set("kelda.admin.listener=");
        broker.start()?;
        create_named(&mut Client::connect(&broker.bootstrap())?, "local", 100, &[]);
        broker.stop()?;
        brokers.push((name, broker));
    }
    for _ in 0..3 * options.rounds {
        for (name, broker) in &mut brokers {
            let mut measures = start(broker, |it| {
                await_leaders(&mut Client::connect(&it.bootstrap())?, "local", 100);
                Ok(())
            })?;
            measures.push(("anonymous", status_mb(broker, "RssAnon")?));
            broker.stop()?;
            contest.recorder.note_all("off", name, &measures);
        }
        brokers.rotate_left(1);
    }
    contest.recorder.save()
}
