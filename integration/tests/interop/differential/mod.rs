//! Sends the same seeded request sequences to Apache Kafka and to Kelda, and compares the responses.
//!
//! - `KELDA_TEST_SEQUENCES` selects the seeds: `0-2000` (the end is excluded), `3,17`, or one seed,
//!   whose requests and responses are then printed.
//! - `KELDA_TEST_KAFKA` is the address of a running Kafka broker that has the settings of
//!   `broker.properties`. Without it the test starts one.

pub(crate) mod codec;
mod compaction;
pub(crate) mod compare;
mod configs;
mod endpoint;
mod fetch;
mod groups;
pub(crate) mod normalise;
mod produce;
mod quotas;
mod records;
mod report;
mod runner;
pub(crate) mod schema;
mod sequence;
mod topics;
mod transactions;
mod workload;

use std::env;

use anyhow::{Result, ensure};
use integration::harness::Kind;
use serde_json::Value;

/// The elements of an array, or none for any other value.
pub(crate) fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

/// An integer, or -1 for any other value.
pub(crate) fn int(value: &Value) -> i64 {
    value.as_i64().unwrap_or(-1)
}

fn seeds() -> Result<Vec<u64>> {
    let mut seeds = Vec::new();
    for part in env::var("KELDA_TEST_SEQUENCES").as_deref().unwrap_or("0-40").split(',') {
        match part.split_once('-') {
            Some((start, end)) => seeds.extend(start.parse::<u64>()?..end.parse()?),
            None => seeds.push(part.parse()?),
        }
    }
    ensure!(!seeds.is_empty(), "KELDA_TEST_SEQUENCES selects no seed");
    Ok(seeds)
}

#[test]
fn kelda_responds_as_kafka_does() -> Result<()> {
    let seeds = seeds()?;
    let kafka;
    let (address, tag) = if let Ok(address) = env::var("KELDA_TEST_KAFKA") {
        (address, format!("{:08x}-", fastrand::u32(..)))
    } else {
        kafka = runner::start(Kind::Kafka, &[]);
        (kafka.address(), String::new())
    };
    let mut kelda = runner::start(Kind::Kelda, &[]);
    let report = runner::run(&address, &kelda.address(), &tag, &seeds)?;
    println!("{report}");
    ensure!(kelda.is_running(), "Kelda has exited:\n{}", kelda.log_tail());
    ensure!(report.failures.is_empty(), "replay a seed with `make differential SEQUENCES=SEED`");
    Ok(())
}

/// A second Kelda broker stands in for Kafka here, which saves starting a JVM.
#[test]
fn a_planted_difference_is_found() -> Result<()> {
    let reference = runner::start(Kind::Kelda, &[]);
    let planted = runner::start(Kind::Kelda, &[("log.message.timestamp.type", "LogAppendTime")]);
    let report = runner::run(&reference.address(), &planted.address(), "", &[0, 1, 2, 3, 4, 5])?;
    let kind = "Produce.Responses.PartitionResponses.LogAppendTimeMs";
    ensure!(report.failures.contains_key(kind), "{report}");
    Ok(())
}
