//! A stock producer and group consumer run through the crash and the restore of a whole cluster.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;
use std::process::{Child, Command};

use anyhow::{Context, Result};
use integration::harness::{Broker, build_kelda, eventually, repository, spawn_bound};
use rustix::process::{Pid, Signal, kill_process};

use super::support::{ALL, execute, start, until, values};

/// A client that prints a line for each record: a timestamp, the value and the offset.
struct StockClient {
    child: Child,
    output: PathBuf,
}

impl StockClient {
    fn start(words: &[&str], output: PathBuf) -> Result<Self> {
        let mut command = Command::new("sh");
        command.args(["-c", r#"exec "$@" > "$0""#]).arg(&output).args(words);
        command.env("KELDA_TEST_LOG", output.with_extension("log"));
        Ok(Self { child: spawn_bound(&command)?, output })
    }

    /// Offsets and values, without the duplicates that a rebalance may cause.
    fn records(&self) -> Result<BTreeSet<(i64, String)>> {
        let text = fs::read_to_string(&self.output)?;
        let record = |line: &str| {
            let mut fields = line.strip_suffix('\n')?.rsplit(' ');
            Some((fields.next()?.parse().ok()?, fields.next()?.to_owned()))
        };
        Ok(text.split_inclusive('\n').filter_map(record).collect())
    }
}

impl Drop for StockClient {
    fn drop(&mut self) {
        self.child.kill().ok();
        self.child.wait().ok();
        // libtest shows this only if the test fails.
        eprintln!("{}", fs::read_to_string(self.output.with_extension("log")).unwrap_or_default());
    }
}

/// The interpreter that has confluent-kafka.
fn python() -> Result<String> {
    let mut compat = Command::new(repository().join("integration/compat/compat.sh"));
    Ok(format!("{}/venv/bin/python", execute(compat.args(["--installed", "python"]))?.trim()))
}

fn script(name: &str) -> String {
    repository().join("integration/failover").join(name).display().to_string()
}

#[test]
fn stock_clients_lose_nothing_in_a_whole_cluster_crash() -> Result<()> {
    let (python, script) = (python()?, script("acks.py"));
    let (mut cluster, router) = start(3, &[]);
    router.create("t", &[ALL], &[])?;
    let (servers, folder) = (cluster.addresses().join(","), tempfile::tempdir()?);
    let mut producer =
        StockClient::start(&[&python, &script, &servers, "t"], folder.path().join("producer"))?;
    let kcat = "kcat -E -u -X auto.offset.reset=earliest -G readers -f".split(' ');
    let kcat: Vec<_> = kcat.chain(["%T %s %o\n", "-b", &servers, "t"]).collect();
    let consumer = StockClient::start(&kcat, folder.path().join("consumer"))?;
    let committed = eventually(|| router.committed("readers")?.context("no committed offset"))?;

    cluster.crash();
    cluster.start_nodes(&[3, 2]);
    assert!(eventually(|| router.committed("readers"))? >= Some(committed));
    let before = producer.records()?.len();
    until("the producer resumes", || Ok(producer.records()?.len() > before + 100))?;
    cluster.start_nodes(&[1]);
    kill_process(Pid::from_child(&producer.child), Signal::TERM)?;
    assert!(producer.child.wait()?.success(), "every record is delivered");

    let acknowledged = producer.records()?;
    let stored: BTreeSet<_> = (0..).zip(values(&router, "t", 0)?).collect();
    assert_eq!(stored.symmetric_difference(&acknowledged).next(), None);
    until("the consumer gets exactly those records", || Ok(consumer.records()? == acknowledged))
}

#[test]
fn stock_clients_lose_nothing_after_a_whole_cluster_restore() -> Result<()> {
    let (python, folder) = (python()?, tempfile::tempdir()?);
    let (mut cluster, router) = start(3, &[]);
    router.create("t", &[ALL], &[])?;
    let servers = cluster.addresses().join(",");
    let client = |name| {
        StockClient::start(&[&python, &script(name), &servers, "t"], folder.path().join(name))
    };
    let (mut producer, consumer) = (client("acks.py")?, client("group_consumer.py")?);
    eventually(|| router.committed("readers")?.context("no committed offset"))?;

    // A copy of frozen processes' files is what a snapshot of one instant holds.
    let backup = |node: &Broker| node.data().with_file_name("backup");
    cluster.nodes.iter_mut().for_each(Broker::freeze);
    for node in &cluster.nodes {
        execute(Command::new("cp").arg("-a").arg(node.data()).arg(backup(node)))?;
    }
    cluster.nodes.iter_mut().for_each(Broker::thaw);
    // At most 1,000 records are in flight, so the consumer passes the end of the backup.
    let ahead = producer.records()?.len() + 1_100;
    until("the group commits", || Ok(router.committed("readers")? > Some(ahead.try_into()?)))?;

    cluster.crash();
    for node in &cluster.nodes {
        fs::remove_dir_all(node.data())?;
        fs::rename(backup(node), node.data())?;
        execute(Command::new(build_kelda()).args(["log", "mark-restored"]).arg(node.data()))?;
    }
    let before = producer.records()?;
    cluster.start_all();
    until("the producer resumes", || Ok(producer.records()?.len() > before.len() + 2_000))?;
    kill_process(Pid::from_child(&producer.child), Signal::TERM)?;
    assert!(producer.child.wait()?.success(), "every record is delivered");

    let acknowledged = &producer.records()? - &before;
    let stored: BTreeSet<_> = (0..).zip(values(&router, "t", 0)?).collect();
    assert_eq!(acknowledged.difference(&stored).next(), None);
    assert!(!before.is_subset(&stored), "the restore removed records");
    until("the consumer gets every record", || Ok(consumer.records()?.is_superset(&stored)))
}
