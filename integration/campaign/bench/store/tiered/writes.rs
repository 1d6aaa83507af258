//! What uploads cost a broker, and what they save a new replica.

use anyhow::{Context, Result, ensure};
use integration::harness::s3::S3Server;
use integration::harness::{eventually, retry_write};
use integration::wire::router::Router;
use integration::wire::set_topic_config;

use super::{DIRECTORY, MINIO, OFF, minio_settings};
use crate::bench::broker::Kind;
use crate::bench::store::{Contest, Entrant, bare};

/// Each load's name, its options and its seconds.
const PRODUCERS: [(&str, &str, f64); 3] = [
    ("produce-10", "-r 10 -i 20", 1.0),
    ("produce-150", "-r 150", 0.5),
    ("produce-500", "-r 500", 0.4),
];
const SEGMENT_BYTES: u32 = 32 << 20;
/// A value of 100 bytes in a batch of 500.
const RECORD_BYTES: f64 = 110.0;

/// The broker's CPU nanoseconds a record, until the sealed segments are uploaded and locally deleted.
fn produce_once(entrant: &Entrant, (topic, more, seconds): (&str, &str, f64)) -> Result<f64> {
    let (broker, mut client) = (&entrant.brokers[0], Router::new(vec![entrant.bootstrap()]).any()?);
    let mut records = || (0..2).map(|it| client.try_offset(topic, it, -1)).sum::<Result<i64>>();
    let before = (eventually(&mut records)?, broker.cpu_seconds()?);
    entrant.bench(seconds, &format!("produce -a all --topic {topic} {more}"))?;
    entrant.await_local_segments(topic, 1)?;
    rustix::fs::sync();
    Ok((broker.cpu_seconds()? - before.1) * 1e9 / (records()? - before.0) as f64)
}

pub(super) fn produce(contest: &mut Contest<'_>) -> Result<()> {
    let server = S3Server::start();
    contest.enter(OFF, Kind::Fsync, 1, "")?;
    contest.enter(DIRECTORY, Kind::Fsync, 1, &contest.directory_settings(DIRECTORY)?)?;
    contest.enter(MINIO, Kind::Fsync, 1, &minio_settings(&server))?;
    let file = contest.options.scratch.join("segments");
    let has_bare = contest.options.has_bare;
    std::fs::write(&file, vec![0x5a; 4 * SEGMENT_BYTES as usize])?;
    for load @ (topic, ..) in PRODUCERS {
        contest.entrants.iter().try_for_each(|it| it.create(topic, SEGMENT_BYTES))?;
        contest.interleave(topic, (&[OFF, DIRECTORY, MINIO], contest.options.rounds), |it| {
            let entrant = it.context("no broker")?;
            let ns = produce_once(entrant, load)?;
            if !has_bare || (entrant.name, topic) != (OFF, "produce-500") {
                return Ok(vec![("ns", ns)]);
            }
            let before = crate::bench::bare::cpu();
            let records = bare::fetch_cold(&file)? as f64 / RECORD_BYTES;
            let upload_ns = (crate::bench::bare::cpu() - before).as_secs_f64() * 1e9 / records;
            Ok(vec![("ns", ns), ("least", ns + upload_ns)])
        })?;
        contest.each(&format!("topic delete {topic}"))?;
    }
    Ok(())
}

pub(super) fn replica(contest: &mut Contest<'_>) -> Result<()> {
    const TOPIC: &str = "moved";
    contest.enter(OFF, Kind::Fsync, 3, "")?;
    contest.enter(DIRECTORY, Kind::Fsync, 3, &contest.directory_settings(DIRECTORY)?)?;
    for entrant in &contest.entrants {
        let (router, size) = (Router::new(vec![entrant.bootstrap()]), SEGMENT_BYTES.to_string());
        let is_tiered = entrant.name != OFF;
        let configs = [
            ("segment.bytes", &*size),
            ("local.retention.bytes", &size),
            ("remote.storage.enable", &is_tiered.to_string()),
        ];
        retry_write(|| router.create(TOPIC, &[&[1]], &configs))?;
        entrant.preload(TOPIC, 1, 512)?;
        if is_tiered {
            entrant.await_local_segments(TOPIC, 2)?;
            // The new replica keeps all that it copies.
            set_topic_config(&mut router.any()?, TOPIC, "local.retention.bytes", "-2");
        }
    }
    contest.interleave("replica", (&[OFF, DIRECTORY], 2), |entrant| {
        let entrant = entrant.context("no broker")?;
        let router = Router::new(vec![entrant.bootstrap()]);
        for replicas in [&[1][..], &[1, 2]] {
            router.reassign(TOPIC, 0, replicas)?;
            eventually(|| {
                ensure!(router.partition(TOPIC, 0)?.isr_nodes.len() == replicas.len());
                ensure!(entrant.local_segments(1, TOPIC, 0).is_empty() == (replicas.len() == 1));
                Ok(())
            })?;
        }
        let megabytes = |node| {
            let files = entrant.local_segments(node, TOPIC, 0).into_iter();
            files.map(|it| Ok(it.metadata()?.len() as f64 / 1e6)).sum::<Result<f64>>()
        };
        Ok(vec![("copied", megabytes(1)?), ("local", megabytes(0)?)])
    })
}
