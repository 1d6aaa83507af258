//! The CPU time of a replicated Produce request to many partitions, with one core and with many.

use std::thread;
use std::time::Instant;

use anyhow::Result;
use integration::harness::retry_write;
use integration::wire::Client;

use super::loads::{Load, WINDOW};
use super::small::{send, to_each_partition};
use super::{BEFORE, Contest, Entrant, FRESH_NUMBER, RING, take_turns};
use crate::bench::Options;
use crate::growth::rig::unfenced;

const PARTITIONS: usize = 64;
const TOPIC: &str = "cores";

pub(super) fn compare(contest: &mut Contest<'_>, load: &Load) -> Result<()> {
    let (options, order) = (contest.options, contest.options.turns(&[BEFORE, RING]));
    let measured = take_turns(order, options.long_rounds(), |name| {
        let (one, many) = (request_cpu_ms(options, name, 1)?, request_cpu_ms(options, name, 100)?);
        Ok(vec![("cpu-1", one), ("cpu-100", many), ("growth", many / one)])
    })?;
    contest.record(load.name, measured)
}

/// The CPU time of three new brokers for each request, without what they use while idle.
fn request_cpu_ms(options: &Options, name: &'static str, cores: u16) -> Result<f64> {
    let setting = format!("kelda.cores={cores}");
    let entrant = Entrant::start_with(options, FRESH_NUMBER, name, 3, &[&setting])?;
    let router = unfenced(vec![entrant.bootstrap()], entrant.brokers.len())?;
    router.create(TOPIC, &[&[1, 2, 3][..]; PARTITIONS], &[])?;
    let (mut client, request) =
        (Client::connect(&entrant.bootstrap())?, to_each_partition(TOPIC, PARTITIONS.try_into()?)?);
    retry_write(|| send(&mut client, &request))?;
    // The CPU seconds and the repetitions of `step` in each second.
    let rates = |step: &mut dyn FnMut() -> Result<()>| {
        let cpu = || entrant.brokers.iter().map(|it| it.cpu_seconds()).sum::<Result<f64>>();
        let (before, start, mut count) = (cpu()?, Instant::now(), 0.0);
        while start.elapsed() < 2 * WINDOW {
            step()?;
            count += 1.0;
        }
        let seconds = start.elapsed().as_secs_f64();
        anyhow::Ok(((cpu()? - before) / seconds, count / seconds))
    };
    let (idle, _) = rates(&mut || {
        thread::sleep(WINDOW);
        Ok(())
    })?;
    rates(&mut || send(&mut client, &request))?;
    let (busy, requests) = rates(&mut || send(&mut client, &request))?;
    Ok((busy - idle) / requests * 1e3)
}
