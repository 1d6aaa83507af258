//! Operations that write and read records.

use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use integration::harness::damage::files_in;
use integration::wire::batch::read;
use integration::wire::requests::fetch_request;
use integration::wire::router::success;
use integration::wire::set_topic_config;
use kafka_protocol::messages::FetchRequest;

use crate::growth::counts::Counts;
use crate::growth::partitions::{self, Partitions};
use crate::growth::rig::{REPLICATED, Rig, TOPIC, WIDE, WIDE_PARTITIONS};
use crate::growth::sampler::Sampler;

pub(crate) fn produce(rig: &mut Rig, sampler: &mut Sampler) -> Result<Counts> {
    let mut client = rig.connect()?;
    sampler.measure(|| rig.write(&mut client, TOPIC, 0).map(drop))
}

pub(crate) fn replicate(rig: &mut Rig, sampler: &mut Sampler) -> Result<Counts> {
    let mut client = rig.connect()?;
    sampler.measure(|| rig.write(&mut client, REPLICATED, 0).map(drop))
}

pub(crate) fn replicate_wide(rig: &mut Rig, sampler: &mut Sampler) -> Result<Counts> {
    let mut client = rig.connect()?;
    let wide = Partitions::from([(WIDE.to_owned(), (0..WIDE_PARTITIONS).collect())]);
    let request = partitions::produce(&wide, -1, rig.batch(0).bytes());
    sampler.measure(|| {
        let rejected = partitions::rejected(&mut client, &request)?;
        ensure!(rejected.is_empty(), "Produce failed for {rejected:?}");
        Ok(())
    })
}

pub(crate) fn fetch_tail(rig: &mut Rig, sampler: &mut Sampler) -> Result<Counts> {
    let (mut producer, mut consumer) = (rig.connect()?, rig.connect()?);
    let mut all = rig.idle.clone();
    all.extend(partitions::one(TOPIC));
    let ends = partitions::end_offsets(&mut consumer, &all)?;
    let session =
        consumer.try_call(12, &partitions::fetch(&ends).with_session_epoch(0))?.session_id;
    ensure!(session != 0, "the broker created no fetch session");
    let (mut offset, mut epoch) = (ends[TOPIC][&0], 0);
    let cost = sampler.measure(|| {
        epoch += 1;
        let request = fetch_request(TOPIC, 0, offset).with_max_wait_ms(20_000);
        let sent =
            consumer.send(12, &request.with_session_id(session).with_session_epoch(epoch))?;
        // A consumer at the tail is waiting when the record arrives.
        sleep(Duration::from_micros(300));
        offset = rig.write(&mut producer, TOPIC, 0)? + 1;
        let response = consumer.receive::<FetchRequest>(12, sent)?;
        success("Fetch", response.error_code)?;
        let partitions = response.responses.iter().flat_map(|topic| &topic.partitions);
        let records = partitions.filter_map(|it| it.records.as_ref()).flat_map(|it| read(it).1);
        ensure!(records.count() == 1, "the session did not return the record");
        Ok(())
    });
    // Closes the session.
    consumer.try_call(12, &fetch_request(TOPIC, 0, offset).with_session_id(session))?;
    cost
}

pub(crate) fn fetch_old(rig: &mut Rig, sampler: &mut Sampler) -> Result<Counts> {
    let (mut client, mut offsets) = (rig.connect()?, rig.history.old_offsets());
    sampler.measure(|| {
        let offset = offsets.next().context("no history")?;
        let request = fetch_request(TOPIC, 0, offset).with_isolation_level(1).with_max_bytes(1);
        let (batches, _) = read(&client.try_fetch(12, &request)?.records.unwrap_or_default());
        let first = batches.first().map(|batch| batch.base_offset);
        ensure!(first == Some(offset), "Fetch at {offset} returned {first:?}");
        Ok(())
    })
}

pub(crate) fn offset_latest(rig: &mut Rig, sampler: &mut Sampler) -> Result<Counts> {
    let mut client = rig.connect()?;
    sampler.measure(|| client.try_offset(TOPIC, 0, -1).map(drop))
}

pub(crate) fn offset_by_time(rig: &mut Rig, sampler: &mut Sampler) -> Result<Counts> {
    let (mut client, mut offsets) = (rig.connect()?, rig.history.old_offsets());
    sampler.measure(|| {
        let offset = offsets.next().context("no history")?;
        let found = client.try_offset(TOPIC, 0, rig.history.timestamp(offset))?;
        ensure!(found == offset, "ListOffsets returned {found} instead of {offset}");
        Ok(())
    })
}

pub(crate) fn roll(rig: &mut Rig, sampler: &mut Sampler) -> Result<Counts> {
    let mut client = rig.connect()?;
    let directory = rig.cluster.nodes[0].data().join(format!("{TOPIC}-0"));
    let segments = || {
        let files = files_in(&directory);
        files.iter().filter(|it| it.extension().is_some_and(|suffix| suffix == "log")).count()
    };
    set_topic_config(&mut client, TOPIC, "segment.ms", "1");
    let (before, mut writes) = (segments(), 0);
    let cost = sampler.measure_at_most(5, || {
        writes += 1;
        rig.write(&mut client, TOPIC, 2).map(drop)
    });
    set_topic_config(&mut client, TOPIC, "segment.ms", "604800000");
    // The write that warms up may precede the new config.
    let rolls = segments() - before;
    ensure!(cost.is_err() || rolls + 1 >= writes, "{writes} writes started {rolls} segments");
    cost
}
