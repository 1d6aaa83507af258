//! The loads of small set-ups with default clients, where a sync before each response costs most.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};

use super::clients::throughput;
use super::loads::{Load, WIDEST, WINDOW};
use super::{BARE, BEFORE, Contest, KAFKA, RING, fan_out};
use crate::bench::device;
use crate::bench::produce::number;

const BURST: Duration = Duration::from_secs(10);
/// Time for the work of the first writes to end.
const REST: Duration = Duration::from_secs(3);

pub(super) fn beside_kafka(contest: &mut Contest<'_>, load: &Load) -> Result<()> {
    contest.interleave(load.name, (&[KAFKA, BEFORE, RING], contest.options.rounds), |entrant| {
        throughput(|| load.transfer(entrant.context("no broker")?))
    })?;
    load.end(contest)
}

pub(super) fn round_trip(contest: &mut Contest<'_>, load: &Load) -> Result<()> {
    let options = contest.options;
    contest.interleave(load.name, (&[KAFKA, BEFORE, RING, BARE], options.rounds), |entrant| {
        let p50 = match entrant {
            Some(entrant) => number(&load.run_on(entrant, WINDOW, "")?, "/latency_ms/p50")?,
            None => device::measure(&options.scratch, 0.0)?.served_p50_ms,
        };
        Ok(vec![("p50", p50)])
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

pub(super) fn after_burst(contest: &mut Contest<'_>, load: &Load) -> Result<()> {
    let (options, burst) = (contest.options, format!("{WIDEST} --topic {}-wide", load.name));
    contest.interleave(load.name, (&[BEFORE, RING], options.rounds.div_ceil(3).max(2)), |it| {
        let entrant = it.context("no broker")?.twin(options)?;
        let p99 = |time| number(&load.run_on(&entrant, time, "")?, "/latency_ms/p99");
        p99(WINDOW)?;
        thread::sleep(REST);
        let quiet = p99(BURST)?;
        entrant.bench(BURST.as_secs_f64(), &burst)?;
        let after = p99(BURST)?;
        drop(entrant);
        rustix::fs::sync();
        Ok(vec![("p99", after), ("quiet-p99", quiet), ("slowdown", after / quiet)])
    })
}

pub(super) fn new_partitions(contest: &mut Contest<'_>, load: &Load) -> Result<()> {
    let (options, topic) = (contest.options, load.name);
    contest.interleave(load.name, (&[BEFORE, RING], options.rounds.div_ceil(3).max(2)), |it| {
        let mut entrant = it.context("no broker")?.twin(options)?;
        // A controller rejects a request that needs more than 10,000 metadata records.
        entrant.kelda(&format!("topic create {topic} -p 5000"))?;
        entrant.kelda(&format!("topic alter {topic} --partitions 10000"))?;
        kelda_tools::bench::wait_until_served(&entrant.bootstrap(), topic)
            .map_err(|error| anyhow::anyhow!("{error}"))?;
        rustix::fs::sync();
        let start = Instant::now();
        // The run ends with the responses to its first ten requests.
        let shape = "-p 10000 --partitions-per-request 1000 -n 1 -i 10";
        entrant.bench(0.01, &format!("produce -a all -r 1 --topic {topic} {shape}"))?;
        let written = start.elapsed();
        entrant.brokers[0].stop()?;
        let stopped = start.elapsed() - written;
        Ok(vec![("first-write", written.as_secs_f64()), ("shutdown", stopped.as_secs_f64())])
    })
}
