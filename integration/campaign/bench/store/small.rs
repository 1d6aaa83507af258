//! The loads of small set-ups with default clients, where a sync before each response costs most.

use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use integration::wire::Client;
use integration::wire::batch::{Batch, Record, now_ms};
use integration::wire::requests::fetch_request;
use integration::wire::router::success;
use kafka_protocol::messages::ProduceRequest;
use protocol_compat::batch::BatchIter;
use protocol_compat::compression::Codec;

use super::bare_small::Requests;
use super::clients::throughput;
use super::loads::{ALL_WRITERS, Load, WIDEST, WINDOW};
use super::{BARE, BEFORE, Contest, Entrant, KAFKA, Measures, RING, bare, bare_small, fan_out};
use crate::bench::device;
use crate::bench::produce::{creation_commands, number};
use crate::growth::partitions::produce;

/// Long enough to leave the journal's largest backlog.
const BURST: Duration = Duration::from_secs(3);
const LIGHT_LOAD: Duration = Duration::from_secs(10);
/// Time for the deferred work of earlier writes to end.
const REST: Duration = Duration::from_secs(3);
const TIMEOUT: Duration = Duration::from_secs(300);
/// A median needs only a short window, and the machine's speed changes within a long one.
const ROUND_TRIP_TURNS: usize = 4;
const NEW_PARTITIONS: u32 = 10_000;

pub(super) fn default_batches(contest: &mut Contest<'_>, load: &Load) -> Result<()> {
    let options = contest.options;
    let codec = if load.name == "gzip" { Codec::Gzip } else { Codec::None };
    let batch = stored_batch(contest, load)?;
    let requests = Requests { batch, codec, batches_per_request: 1, partitions: 6 };
    contest.interleave(load.name, (ALL_WRITERS, options.rounds), |entrant| {
        let Some(entrant) = entrant else { return journaled(&options.scratch, &requests) };
        throughput(|| load.transfer(entrant))
    })?;
    load.end(contest)
}

pub(super) fn many_partitions(contest: &mut Contest<'_>, load: &Load) -> Result<()> {
    let (options, batch) = (contest.options, stored_batch(contest, load)?);
    let requests =
        Requests { batch, codec: Codec::None, batches_per_request: 100, partitions: 1000 };
    contest.interleave(load.name, (&[BEFORE, RING, BARE], options.rounds), |entrant| {
        let Some(entrant) = entrant else { return journaled(&options.scratch, &requests) };
        let mut resident_mb = 0.0;
        let mut measures = throughput(|| {
            let transferred = load.transfer(entrant);
            resident_mb = entrant.brokers[0].resident_mb()?;
            // The next entrant must not pay for the buffered writes and the syncs of this one.
            thread::sleep(REST);
            transferred
        })?;
        measures.push(("memory", resident_mb));
        Ok(measures)
    })?;
    load.end(contest)
}

fn journaled(dir: &Path, requests: &Requests) -> Result<Measures> {
    let mut server = bare_small::Journaled::create(dir, requests)?;
    throughput(|| server.serve(WINDOW))
}

/// Runs the load on the last entrant, and returns its first batch.
fn stored_batch(contest: &Contest<'_>, load: &Load) -> Result<Vec<u8>> {
    let entrant = contest.entrants.last().context("no broker")?;
    load.transfer(entrant)?;
    let request = fetch_request(load.name, 0, 0);
    let response = Client::connect(&entrant.bootstrap())?.try_call(12, &request)?;
    let mut parts = response.responses.into_iter().flat_map(|it| it.partitions);
    let records = parts.next().and_then(|it| it.records).unwrap_or_default();
    let batch = BatchIter::new(&records).find_map(Result::ok).context("no batch was stored")?;
    Ok(batch.bytes.to_vec())
}

pub(super) fn round_trip(contest: &mut Contest<'_>, load: &Load) -> Result<()> {
    let (options, window) = (contest.options, WINDOW / ROUND_TRIP_TURNS as u32);
    let file = device::written_file(&options.scratch, bare_small::JOURNAL_BYTES)?;
    let rounds = options.rounds * ROUND_TRIP_TURNS;
    contest.interleave(load.name, (ALL_WRITERS, rounds), |entrant| {
        let Some(entrant) = entrant else {
            let inline = bare_small::round_trip_ms((&options.scratch, &file), window, true)?;
            let ring = bare_small::round_trip_ms((&options.scratch, &file), window, false)?;
            return Ok(vec![("p50", inline), ("ring-p50", ring)]);
        };
        let pid = entrant.brokers[0].pid()?;
        let found = load.run_on(entrant, window, &format!(" --pid {pid}"))?;
        let p50 = number(&found, "/latency_ms/p50")?;
        let mut measures =
            vec![("p50", p50), ("requests", number(&found, "/broker/requests_per_cpu_s")?)];
        measures.extend((options.has_bare && entrant.name == RING).then_some(("ring-p50", p50)));
        rustix::fs::sync();
        Ok(measures)
    })?;
    load.end(contest)
}

pub(super) fn groups(contest: &mut Contest<'_>, load: &Load) -> Result<()> {
    use fan_out::{GROUPS, PARTITIONS, TOPIC};
    contest.each(&format!("bench commits --once --topic {TOPIC} -g {GROUPS} -p {PARTITIONS}"))?;
    contest.interleave(load.name, (&[KAFKA, BEFORE, RING], contest.options.rounds), |entrant| {
        fan_out::window(entrant.context("no broker")?)
    })?;
    load.end(contest)
}

/// Measures a light load's p99 before and after `burst`.
fn around(
    p99: impl Fn(Duration) -> Result<f64>,
    burst: impl FnOnce() -> Result<()>,
) -> Result<Measures> {
    p99(WINDOW)?;
    thread::sleep(REST);
    let quiet = p99(LIGHT_LOAD)?;
    burst()?;
    let after = p99(LIGHT_LOAD)?;
    Ok(vec![("p99", after), ("quiet-p99", quiet), ("slowdown", after / quiet)])
}

pub(super) fn after_burst(contest: &mut Contest<'_>, load: &Load) -> Result<()> {
    let (dir, burst) = (&contest.options.scratch, format!("{WIDEST} --topic {}-wide", load.name));
    contest.interleave_fresh(load.name, |entrant| match entrant {
        Some(entrant) => around(
            |time| number(&load.run_on(&entrant, time, "")?, "/latency_ms/p99"),
            || entrant.bench(BURST.as_secs_f64(), &burst).map(drop),
        ),
        None => {
            let files = bare_small::Directories::create(dir, 1000)?;
            let mut syncs = None;
            let burst = || files.burst(BURST).map(|thread| syncs = Some(thread));
            let measures = around(|time| bare::write_p99(dir, time), burst)?;
            syncs.and_then(|it| it.join().ok()).context("the syncs panicked")??;
            Ok(measures)
        }
    })
}

/// A request with one record for each partition.
pub(super) fn to_each_partition(topic: &str, partitions: u32) -> Result<ProduceRequest> {
    let partitions = [(topic.to_owned(), (0..partitions.cast_signed()).collect())].into();
    let request =
        produce(&partitions, -1, Batch::of(vec![Record::value("x").at(now_ms())]).bytes());
    Ok(request.with_timeout_ms(TIMEOUT.as_millis().try_into()?))
}

pub(super) fn send(client: &mut Client, request: &ProduceRequest) -> Result<()> {
    let response = client.try_call(9, request)?;
    let mut parts = response.responses.into_iter().flat_map(|it| it.partition_responses);
    parts.try_for_each(|part| success("Produce", part.error_code))
}

fn write_to_all(entrant: &Entrant, topic: &str) -> Result<()> {
    let request = to_each_partition(topic, NEW_PARTITIONS)?;
    send(&mut Client::connect(&entrant.bootstrap())?.with_patience(TIMEOUT)?, &request)
}

fn seconds(step: impl FnOnce() -> Result<()>) -> Result<f64> {
    let start = Instant::now();
    step().map(|()| start.elapsed().as_secs_f64())
}

pub(super) fn new_partitions(contest: &mut Contest<'_>, load: &Load) -> Result<()> {
    let (dir, topic) = (&contest.options.scratch, load.name);
    contest.interleave_fresh(load.name, |entrant| {
        let (written, stopped) = if let Some(mut entrant) = entrant {
            for command in creation_commands(topic, NEW_PARTITIONS) {
                entrant.kelda(&command)?;
            }
            kelda_tools::bench::wait_until_served(&entrant.bootstrap(), topic)
                .map_err(|error| anyhow::anyhow!("{error}"))?;
            rustix::fs::sync();
            (seconds(|| write_to_all(&entrant, topic))?, seconds(|| entrant.brokers[0].stop())?)
        } else {
            let files = bare_small::Directories::create(dir, NEW_PARTITIONS)?;
            (seconds(|| files.first_write())?, seconds(|| files.close())?)
        };
        Ok(vec![("first-write", written), ("shutdown", stopped)])
    })
}
