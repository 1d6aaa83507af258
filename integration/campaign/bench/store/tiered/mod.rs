//! `make bench-tiered`: remote reads, restores, the cost of uploads, new replicas and the cost of a start.

mod reads;
mod restores;
mod starts;
mod writes;

use std::path::PathBuf;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use integration::harness::damage::files_in;
use integration::harness::s3::{self, S3Server};
use integration::harness::{PluginStore, eventually};

use super::{Contest, Entrant};
use crate::bench::Options;
use crate::bench::broker::{Broker, Kind};

/// Kelda with a directory as the store, with MinIO, and without tiered storage.
const DIRECTORY: &str = "directory";
const MINIO: &str = "minio";
const OFF: &str = "off";

type Load = fn(&mut Contest<'_>) -> Result<()>;

const LOADS: [(&str, Load); 7] = [
    ("directory", reads::directory),
    ("minio", reads::minio),
    ("restore", restores::restore),
    ("produce", writes::produce),
    ("replica", writes::replica),
    ("million", starts::million),
    ("off", starts::off),
];

const SETTINGS: &str = "kelda.admin.listener=
log.initial.task.delay.ms=0
log.retention.check.interval.ms=100
log.segment.delete.delay.ms=0
log.retention.ms=-1";
const TIERED_SETTINGS: &str = "remote.log.manager.task.interval.ms=100
rlmm.config.remote.log.metadata.topic.num.partitions=1
rlmm.config.remote.log.metadata.topic.replication.factor=1
rlmm.config.remote.log.metadata.topic.min.isr=1";
/// Kafka has no backup, and the topic that is not tiered must upload nothing.
const NO_BACKUP: &str = "kelda.backup.interval.ms=0";

pub(crate) fn run(options: &Options) -> Result<()> {
    options.check_loads(LOADS.map(|(name, _)| name))?;
    let mut contest = Contest { options, entrants: Vec::new(), recorder: options.recorder()? };
    for (name, load) in LOADS.into_iter().filter(|(name, _)| options.wants(name)) {
        let began = Instant::now();
        load(&mut contest).context(name)?;
        for directory in contest.entrants.drain(..).map(|it| it.options.scratch) {
            std::fs::remove_dir_all(directory)?;
        }
        eprintln!("{name} took {:.0?}", began.elapsed());
    }
    contest.recorder.finish(describe)
}

/// The unit of a figure.
fn describe(id: &str) -> Option<String> {
    let unit = match id.split_once('.')?.1 {
        "cpu" => "MB per CPU-second",
        "ns" | "least" => "CPU ns for each record",
        "ms" => "ms",
        "copied" | "local" | "memory" | "peak" | "anonymous" => "MB",
        _ => "MB per second",
    };
    Some(unit.to_owned())
}

fn minio_settings(server: &S3Server) -> String {
    let lines = s3::settings(&server.address()).into_iter().map(|it| format!("{}={}", it.0, it.1));
    lines.chain([TIERED_SETTINGS, NO_BACKUP].map(str::to_owned)).collect::<Vec<_>>().join("\n")
}

impl Contest<'_> {
    fn store_of(&self, name: &str) -> PathBuf {
        self.options.scratch.join(name).join("store")
    }

    fn directory_settings(&self, name: &str) -> Result<String> {
        Ok(format!(
            "{}\n{TIERED_SETTINGS}\n{NO_BACKUP}",
            PluginStore::properties(&self.store_of(name))?.trim()
        ))
    }

    /// Starts an entrant of one or three nodes with these lines of settings.
    fn enter(&mut self, name: &'static str, kind: Kind, nodes: usize, lines: &str) -> Result<()> {
        let port = self.options.port + 40 * u16::try_from(self.entrants.len())?;
        let options =
            Options { port, scratch: self.options.scratch.join(name), ..self.options.clone() };
        let mut brokers = match nodes {
            1 => vec![Broker::new(&options, kind)?],
            _ => Broker::cluster(&options, kind)?,
        };
        for broker in &mut brokers {
            SETTINGS.lines().chain(lines.lines()).for_each(|line| broker.set(line));
            broker.empty()?;
            broker.spawn()?;
        }
        brokers.iter_mut().try_for_each(|it| it.wait_until_it_answers(Instant::now()).map(drop))?;
        self.entrants.push(Entrant { name, options, brokers });
        Ok(())
    }
}

/// The segment files, or the objects with records, below a directory.
fn segments_in(directory: &std::path::Path) -> Vec<PathBuf> {
    let files = files_in(directory).into_iter();
    files.filter(|path| path.extension().is_some_and(|it| it == "log")).collect()
}

impl Entrant {
    /// Creates a topic of two partitions, whose sealed segments leave the broker's disk at once.
    fn create(&self, topic: &str, segment_bytes: u32) -> Result<()> {
        let configs = match self.name {
            OFF => "retention.bytes=1B",
            _ => "local.retention.bytes=1 --config remote.storage.enable=true",
        };
        let segments = format!("--config segment.bytes={segment_bytes}");
        self.kelda(&format!("topic create {topic} -p 2 {segments} --config {configs}")).map(drop)
    }

    fn local_segments(&self, node: usize, topic: &str, partition: i32) -> Vec<PathBuf> {
        segments_in(&self.brokers[node].data().join(format!("{topic}-{partition}")))
    }

    /// Waits until no partition of the first broker has more than `most` local segments.
    fn await_local_segments(&self, topic: &str, most: usize) -> Result<()> {
        eventually(|| {
            let counts = [0, 1].map(|partition| self.local_segments(0, topic, partition).len());
            ensure!(counts.iter().all(|it| *it <= most), "{} keeps {counts:?} segments", self.name);
            Ok(())
        })
    }

    fn preload(&self, topic: &str, partitions: i32, megabytes: u32) -> Result<()> {
        let size = format!("-p {partitions} -n {partitions} --preload-mb {megabytes}");
        self.kelda(&format!("bench fetch --topic {topic} {size} -d 0.01 -w 0 --quiet")).map(drop)
    }
}
