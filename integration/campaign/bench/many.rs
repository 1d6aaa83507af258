//! Loads of many things that do little: thousands of partitions, thousands of connections.

use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::Context;
use integration::harness::http;
use serde_json::Value;

use super::broker::{ADMIN, Kind};
use super::loads::Session;

const TOPIC: &str = "many";
const PARTITIONS: &str = "5000";
const CONNECTIONS: &str = "10000";
/// How long an idle broker is watched, after a while to come to rest.
const IDLE: Duration = Duration::from_secs(10);

/// Ends a load that only holds something open.
struct Held(Child);

impl Drop for Held {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

impl Session<'_> {
    /// One active client alone, then beside connections that do next to nothing.
    pub(crate) fn idle_connections(&mut self) -> anyhow::Result<()> {
        let alone = self.active_client()?;
        self.note("connections.p99-alone", alone);
        let before = self.broker.resident_mb()?;
        let mut child = Command::new(&self.options.kelda)
            .args(["bench", "connections", "-n", CONNECTIONS, "--rate", "1", "-d", "600"])
            .env("KAFKA_BOOTSTRAP_SERVERS", self.broker.bootstrap())
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()?;
        let progress = BufReader::new(child.stderr.take().context("its progress")?);
        let _held = Held(child);
        let all = format!("{CONNECTIONS} open");
        let mut lines = progress.lines();
        let is_open = lines.by_ref().map_while(Result::ok).any(|line| line.contains(&all));
        anyhow::ensure!(is_open, "not all connections were taken");
        let grown = self.broker.resident_mb()? - before;
        self.note("connections.memory", grown);
        let beside = self.active_client()?;
        self.note("connections.p99", beside);
        Ok(())
    }

    fn active_client(&self) -> anyhow::Result<f64> {
        let found = self.bench(&["paced", "-n", "1", "--rate", "500", "-r", "10", "-a", "1"])?;
        found.pointer("/latency_ms/p99").and_then(Value::as_f64).context("latency_ms.p99")
    }

    /// A topic of thousands of partitions, made by one call, written to, read, left alone, and served again after a crash.
    pub(crate) fn many_partitions(&mut self, kind: Kind) -> anyhow::Result<()> {
        let bootstrap = self.broker.bootstrap();
        let served = || {
            kelda_tools::bench::wait_until_served(&bootstrap, TOPIC)
                .map_err(|error| anyhow::anyhow!("{error}"))
        };
        let start = Instant::now();
        self.kelda(&["topic", "create", TOPIC, "-p", PARTITIONS])?;
        served()?;
        self.note("many.create", start.elapsed().as_secs_f64());
        // It writes to all partitions, then reads all of them.
        self.bench(&[
            "fetch",
            "--topic",
            TOPIC,
            "-p",
            PARTITIONS,
            "--partitions-per-request",
            "500",
            "--preload-mb",
            "64",
        ])?;
        let memory = self.broker.resident_mb()?;
        self.note("many.memory", memory);
        // What was written is checkpointed within half a minute.
        std::thread::sleep(Duration::from_secs(40));
        let before = self.broker.cpu_seconds()?;
        std::thread::sleep(IDLE);
        let used = self.broker.cpu_seconds()? - before;
        self.note("many.idle", 100.0 * used / IDLE.as_secs_f64());
        if !kind.is_kafka() {
            let mut took = Vec::new();
            for _ in 0..11 {
                let start = Instant::now();
                let page = http::get(ADMIN, "/metrics")?;
                took.push(start.elapsed().as_secs_f64() * 1e3);
                anyhow::ensure!(page.status == 200, "/metrics answers {}", page.status);
            }
            took.sort_by(f64::total_cmp);
            self.note("many.metrics", took[took.len() / 2]);
        }
        self.broker.kill()?;
        let start = Instant::now();
        self.broker.start()?;
        served()?;
        self.note("many.restart", start.elapsed().as_secs_f64());
        Ok(())
    }
}
