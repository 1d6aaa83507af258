//! `failover [ROUNDS]`: how long a stock producer waits when a leader or the active controller fails, on Kelda and on Kafka.
//! `failover ROUNDS PARTITIONS`: how long a controller that fails and a broker that restarts take with so many partitions.
//! `failover ROUNDS PARTITIONS real`: how long it takes until others lead all that one of three nodes has led.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::Result;
use integration::chaos::failover::{Failure, run_on};
use integration::harness::{Kind, build_kelda};

use crate::figures::Recorder;

fn line(what: &str, mut times: Vec<Duration>) {
    times.sort_unstable();
    let at = |index: usize| times.get(index).map_or(0, Duration::as_millis);
    println!(
        "{what}: median {} ms, worst {} ms of {}",
        at(times.len() / 2),
        at(times.len() - 1),
        times.len()
    );
}

pub(crate) fn main() -> ExitCode {
    if crate::arguments().take(2).any(|text| text.parse::<u32>().is_err()) {
        return crate::usage_error("ROUNDS and PARTITIONS must be numbers");
    }
    let number = |at| crate::arguments().nth(at).and_then(|text| text.parse().ok());
    let rounds = number(0).unwrap_or(10);
    let done = match number(1) {
        Some(partitions) if crate::arguments().nth(2).is_some() => real(rounds, partitions),
        Some(partitions) => many(rounds, partitions),
        None => producer(rounds),
    };
    if let Err(error) = &done {
        eprintln!("{error:#}");
    }
    ExitCode::from(u8::from(done.is_err()))
}

fn many(rounds: u32, partitions: u32) -> Result<()> {
    let found = integration::many_partitions::run(i32::try_from(partitions)?, rounds)?;
    println!("{partitions} partitions created in {} ms", found.created.as_millis());
    line("next topic after a controller was killed", found.failovers);
    line("start of a broker", found.starts);
    println!("memory of that broker: {} MB", found.broker_bytes / 1_000_000);
    Ok(())
}

fn real(rounds: u32, partitions: u32) -> Result<()> {
    let (created, elected) =
        integration::many_partitions::run_real(i32::try_from(partitions)?, rounds)?;
    println!("{partitions} partitions created and in sync in {} ms", created.as_millis());
    line("others lead all after a node was killed", elected);
    Ok(())
}

fn producer(rounds: u32) -> Result<()> {
    let mut recorder = Recorder::start("failover", &build_kelda(), rounds.try_into()?, None)?;
    for (kind, entrant) in [(Kind::Kelda, "kelda"), (Kind::Kafka, "kafka")] {
        let found = run_on(kind, rounds, &[])?;
        println!("{kind:?}: {} records acknowledged, each there once and in order", found.acked);
        let gaps = found.gaps.into_iter().map(|(failure, gaps)| (figure(failure), gaps));
        for (figure, times) in gaps.chain([("killed-controller.next-topic", found.changes)]) {
            times.iter().for_each(|time| recorder.note(figure, entrant, time.as_secs_f64()));
        }
        recorder.save()?;
    }
    recorder.finish(|_| Some("seconds".to_owned()))
}

fn figure(failure: Failure) -> &'static str {
    match failure {
        Failure::KilledLeader => "killed-leader.wait",
        Failure::StoppedLeader => "stopped-leader.wait",
        Failure::KilledController => "killed-controller.wait",
        Failure::IsolatedLeader => "isolated-leader.wait",
    }
}
