//! The backup in the bucket and `kelda restore`, by the procedure of `docs/backup.md`.

mod access;
mod consent;
mod coverage;
mod cuts;
mod damage;
mod disaster;
mod last;
mod node;
mod owner;
mod packs;
mod released;
mod schemas;
mod states;

use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use integration::harness::{Broker, Cluster, build_kelda, eventually, run};
use integration::wire::Client;
use integration::wire::batch::{Batch, Record, now_ms};
use integration::wire::router::{Router, success};

use crate::tiered::tiers::{Bucket, LATEST_TIERED, NO_STATES, list, name, offset};

const LIMIT: Duration = Duration::from_secs(90);
const COMPACTED: [(&str, &str); 1] = [("cleanup.policy", "compact")];
/// The backup then has only sealed segments and compacted topics.
const PARTIAL: [(&str, &str); 2] = [("kelda.backup.include.all.topics", "false"), NO_STATES];
const ACCEPT: &str = "--accept-missing";
const FOREVER: (&str, &str) = ("retention.ms", "-1");
const FREQUENT: [(&str, &str); 3] = [
    ("kelda.backup.interval.ms", "200"),
    ("offsets.topic.num.partitions", "2"),
    ("transaction.state.log.num.partitions", "2"),
];

fn restore_command(node: &Broker, flags: &[&str]) -> Command {
    let mut command = Command::new(build_kelda());
    command.current_dir(node.settings().with_file_name(""));
    command.arg("restore").arg(node.settings()).args(flags);
    command
}

fn restore(node: &Broker, flags: &[&str]) -> Result<String> {
    run(&restore_command(node, flags), LIMIT)
}

/// The output of a restore that must fail.
#[track_caller]
fn refusal(node: &Broker, flags: &[&str]) -> String {
    format!("{:#}", restore(node, flags).expect_err("a refusal"))
}

/// Runs a command of `kelda` against a node.
fn kelda(node: &Broker, words: &str) -> Result<String> {
    let mut command = Command::new(build_kelda());
    command.args(words.split(' ')).args(["--bootstrap-server", &node.address()]);
    run(&command, LIMIT)
}

#[track_caller]
fn assert_has(text: &str, part: &str) {
    assert!(text.contains(part), "{part:?} is not in:\n{text}");
}

fn router(cluster: &Cluster) -> Router {
    Router::new(cluster.nodes.iter().map(Broker::address).collect())
}

/// Waits until each node has completed a backup that began after this call.
fn await_backup(cluster: &Cluster) -> Result<()> {
    let start = Instant::now();
    (1..).zip(&cluster.nodes).try_for_each(|(id, node)| {
        eventually(|| {
            let waited = start.elapsed().as_secs_f64();
            let age = cluster.scrape(id).value("kelda_backup_age_seconds").context("no age")?;
            ensure!(age < waited, "the backup is {age} s old: {}", node.log_tail());
            Ok(())
        })
    })
}

fn await_uploads(client: &mut Client, topic: &str, end: i64) -> Result<()> {
    eventually(|| {
        let last = offset(client, topic, LATEST_TIERED)?;
        ensure!(last + 1 >= end, "{topic} is uploaded up to offset {last}");
        Ok(())
    })
}

fn destroy(cluster: &mut Cluster) {
    cluster.nodes.iter_mut().for_each(Broker::kill);
    cluster.nodes.iter_mut().for_each(Broker::lose_disk);
}

/// Writes a record, or a tombstone.
fn put(client: &mut Client, topic: &str, key: &str, value: Option<&str>) -> Result<()> {
    let record = Record { value: value.map(Into::into), ..Record::keyed(key, "").at(now_ms()) };
    let response = client.try_produce(9, topic, 0, -1, Batch::of(vec![record]).bytes())?;
    success("Produce", response.error_code)
}

/// The committed values of a topic's first partition.
fn values(router: &Router, topic: &str) -> Result<Vec<String>> {
    let (_, records) = eventually(|| router.leader(topic, 0)?.try_read(topic, 0, true))?;
    Ok(records.into_iter().filter_map(|it| String::from_utf8(it.value?).ok()).collect())
}

/// A cluster of one node with a directory as its store.
struct Single {
    cluster: Cluster,
    router: Router,
    bucket: Bucket,
}

/// An unstarted cluster of one node.
fn one_node(settings: &[(&str, &str)]) -> Cluster {
    let own = [("default.replication.factor", "1"), ("offsets.topic.replication.factor", "1")];
    Cluster::unstarted(1, &[&own[..], &FREQUENT, settings].concat())
}

impl Single {
    fn unstarted(settings: &[(&str, &str)]) -> Self {
        let bucket = Bucket::new();
        let cluster = one_node(&bucket.settings(settings));
        Self { router: router(&cluster), cluster, bucket }
    }

    fn start(settings: &[(&str, &str)]) -> Self {
        let mut single = Self::unstarted(settings);
        single.cluster.start_all();
        single
    }

    fn node(&mut self) -> &mut Broker {
        self.cluster.node(1)
    }

    fn create(&mut self, topic: &str, configs: &[(&str, &str)]) -> Result<Client> {
        self.router.create(topic, &[&[1]], configs)?;
        let mut client = self.node().connect();
        eventually(|| client.try_offset(topic, 0, -1))?;
        Ok(client)
    }

    /// The time of a state that has all earlier changes, and no later one.
    fn state_time(&self) -> Result<String> {
        await_backup(&self.cluster)?;
        let time = now_ms().to_string();
        await_backup(&self.cluster).map(|()| time)
    }

    fn back_up_and_destroy(&mut self) -> Result<()> {
        await_backup(&self.cluster)?;
        destroy(&mut self.cluster);
        Ok(())
    }

    /// Restores and starts the node, and returns the report.
    fn restore(&mut self, flags: &[&str]) -> Result<String> {
        let report = restore(self.node(), &[&["--apply"], flags].concat())?;
        self.cluster.start_all();
        Ok(report)
    }

    fn backup_objects(&self, directory: &str) -> Vec<PathBuf> {
        list(&self.bucket.root().join("kelda-backup").join(directory))
    }

    /// The objects of all copied partitions whose names end in `suffix`.
    fn copies(&self, suffix: &str) -> Vec<PathBuf> {
        let partitions = self.backup_objects("logs").into_iter().flat_map(|it| list(&it));
        partitions.flat_map(|it| list(&it)).filter(|it| name(it).ends_with(suffix)).collect()
    }
}
