//! A stock producer (confluent-kafka) and group consumer (kcat) run through a whole-cluster crash.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;
use std::process::{Child, Command};

use anyhow::{Context, Result};
use integration::harness::{eventually, repository, spawn_bound};
use rustix::process::{Pid, Signal, kill_process};

use crate::support::{ALL, execute, start, until, values};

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

#[test]
fn stock_clients_lose_nothing_in_a_whole_cluster_crash() -> Result<()> {
    let scripts = repository().join("integration");
    let installed =
        execute(Command::new(scripts.join("compat/compat.sh")).args(["--installed", "python"]))?;
    let python = format!("{}/venv/bin/python", installed.trim());
    let script = scripts.join("failover/acks.py").display().to_string();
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
