//! Starts Kelda and Apache Kafka with 10 TiB of sparse segments and empty caches. Needs root.

use std::fs;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use integration::harness::{Broker, Kind};
use integration::stored_size::SparseLog;
use integration::wire::router::Router;

use super::Measured;
use crate::growth::options::Options;
use crate::growth::partitions::{self, LIMIT, Partitions, retry};
use crate::growth::rig::DEFAULTS;

const TOPIC: &str = "stored";
const GIB: i32 = 10_240;
const ACTIVE_BATCHES: i64 = 64;

pub(super) fn run(options: &Options) -> Result<Vec<Measured>> {
    let mut measured = Vec::new();
    for count in [1, options.size(1000)] {
        let log = SparseLog::new(
            options.size(GIB).cast_unsigned().div_ceil(count.cast_unsigned()).into(),
            ACTIVE_BATCHES,
        );
        let (kafka, kelda) = (starts(Kind::Kafka, &log, count)?, starts(Kind::Kelda, &log, count)?);
        for (kafka, kelda) in kafka.into_iter().zip(kelda) {
            measured.push(Measured::ratio(
                (kafka, "s for Apache Kafka 4.4.0"),
                (kelda, "s for Kelda"),
            )?);
        }
    }
    Ok(measured)
}

/// The seconds after a clean stop, and after a crash. Each follows a write to every partition.
fn starts(kind: Kind, log: &SparseLog, count: i32) -> Result<[f64; 2]> {
    let mut broker = Broker::configured(kind, &DEFAULTS);
    // Kafka's own JVM options instead of those for tests.
    broker.set_variable("KAFKA_QUICK", "");
    broker.set_variable("KAFKA_HEAP_OPTS", "-Xmx1G -Xms1G");
    broker.start_again();
    let router = Router::new(vec![broker.address()]).with_timeout(LIMIT);
    let all = Partitions::from([(TOPIC.to_owned(), Vec::from_iter(0..count))]);
    router.create(TOPIC, &vec![&[1][..]; count.try_into()?], &[("retention.ms", "-1")])?;
    partitions::write(&router, all.clone(), -1)?;
    broker.stop();
    log.install(&broker.data(), TOPIC, count)?;
    broker.start_again();
    let mut restart = |stop: fn(&mut Broker)| {
        partitions::write(&router, all.clone(), -1)?;
        let ends = partitions::end_offsets(&mut broker.connect(), &all)?;
        ensure!(ends[TOPIC].values().all(|end| *end > log.end()), "the log was not opened whole");
        stop(&mut broker);
        rustix::fs::sync();
        fs::write("/proc/sys/vm/drop_caches", "3").context("emptying the caches needs root")?;
        let start = Instant::now();
        broker.spawn();
        let found = partitions::end_offsets(&mut retry(|| router.any())?, &all)?;
        ensure!(found == ends, "the logs have changed");
        Ok(start.elapsed().as_secs_f64())
    };
    Ok([restart(Broker::stop)?, restart(Broker::kill)?])
}
