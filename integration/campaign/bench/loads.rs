//! What is measured, and how.

use std::process::{Command, Stdio};
use std::time::Instant;

use anyhow::{Context, bail};
use serde_json::Value;

use super::broker::{Broker, Kind};
use super::{Options, Part, cluster, curve, groups, java, metrics, produce, security};
use crate::figures::Recorder;

/// The loads that each get a new broker.
const ALONE: [&str; 3] = ["offsets", "connections", "many"];

pub(crate) struct Session<'a> {
    pub(crate) options: &'a Options,
    pub(crate) broker: Broker,
    kind: Kind,
    recorder: &'a mut Recorder,
}

/// The name of each load, for `--loads`.
pub(crate) fn names() -> impl Iterator<Item = &'static str> {
    let others = ["restart", security::NAME, curve::THREE_NODES.name].into_iter().chain(ALONE);
    metrics::workloads().map(|it| it.name).chain(LOADS.iter().map(|it| it.name)).chain(others)
}

/// Runs all loads on one broker.
pub(crate) fn run_all(
    options: &Options,
    kind: Kind,
    recorder: &mut Recorder,
) -> anyhow::Result<()> {
    let mut session = Session { options, broker: Broker::new(options, kind)?, kind, recorder };
    if options.part == Part::Security {
        return session.security(kind);
    }
    let took = session.broker.start()?;
    session.note("start.ms", took.as_secs_f64() * 1e3);
    std::thread::sleep(std::time::Duration::from_secs(1));
    let idle = session.broker.resident_mb()?;
    session.note("memory.idle", idle);
    session.warm_up(kind)?;
    for load in produce::WORKLOADS {
        session.try_produce(kind, load)?;
    }
    for load in LOADS {
        if !options.wants(load.name) {
            continue;
        }
        // What the loads before left to be written would be written at this one's cost.
        rustix::fs::sync();
        if let Err(error) = (load.run)(&mut session) {
            eprintln!("  {}: failed: {error:#}", load.name);
        }
    }
    let after = session.broker.resident_mb()?;
    session.note("memory.after", after);
    if options.wants("restart")
        && let Err(error) = session.restart()
    {
        eprintln!("  restart: failed: {error:#}");
    }
    session.try_produce(kind, &produce::WIDEST)?;
    session.broker.kill()?;
    std::fs::remove_dir_all(session.broker.data())?;
    session.many(kind)
}

struct Load {
    name: &'static str,
    run: fn(&mut Session<'_>) -> anyhow::Result<()>,
}

const LOADS: &[Load] = &[
    Load {
        name: curve::ONE_NODE.name,
        run: |session| session.curve(&[session.broker.pid()?], &curve::ONE_NODE),
    },
    Load { name: "cold", run: |session| session.cold() },
    Load { name: "keyed-librdkafka", run: |session| session.keyed_librdkafka() },
    Load { name: "keyed-java", run: |session| session.keyed_java() },
    Load {
        name: "produce-500",
        run: |session| {
            let found =
                session.bench(&["produce", "-r", "500", "-a", "1", "-n", "2", "-i", "5"])?;
            session.note_from("produce-500.records", &found, "/broker/records_per_cpu_s")
        },
    },
    Load {
        name: "produce-150",
        run: |session| {
            let found =
                session.bench(&["produce", "-r", "150", "-a", "all", "-n", "2", "-i", "5"])?;
            session.note_from("produce-150.records", &found, "/broker/records_per_cpu_s")?;
            session.note_from("produce-150.rate", &found, "/records_per_s")?;
            session.note_from("produce-150.p999", &found, "/latency_ms/p99_9")
        },
    },
    Load {
        name: "produce-1",
        run: |session| {
            let found = session.bench(&["produce", "-r", "1", "-a", "1", "-n", "2", "-i", "20"])?;
            session.note_from("produce-1.requests", &found, "/broker/requests_per_cpu_s")
        },
    },
    Load {
        name: "single",
        run: |session| {
            let found =
                session.bench(&["produce", "-r", "1", "-a", "all", "-n", "2", "-i", "1"])?;
            session.note_from("single.requests", &found, "/requests_per_s")?;
            session.note_from("single.p999", &found, "/latency_ms/p99_9")
        },
    },
    Load {
        name: "multi",
        run: |session| {
            let found = session.bench(&[
                "produce",
                "-r",
                "10",
                "-a",
                "all",
                "-n",
                "2",
                "-i",
                "5",
                "-p",
                "6",
                "--partitions-per-request",
                "3",
            ])?;
            session.note_from("multi.requests", &found, "/broker/requests_per_cpu_s")
        },
    },
    Load {
        name: "paced",
        run: |session| {
            let found = session.bench_for(
                5.0,
                &["paced", "-n", "4", "--rate", "500", "-r", "10", "-a", "all", "-p", "4"],
            )?;
            session.note_from("paced.p99", &found, "/latency_ms/p99")?;
            session.note_from("paced.p999", &found, "/latency_ms/p99_9")?;
            session.note_from("paced.cpu", &found, "/broker/cpu_seconds")
        },
    },
    Load {
        name: "lz4",
        run: |session| {
            let found = session
                .bench(&["produce", "-r", "500", "-a", "1", "-n", "2", "-i", "5", "-z", "lz4"])?;
            session.note_from("lz4.records", &found, "/broker/records_per_cpu_s")
        },
    },
    Load {
        name: "fetch-1m",
        run: |session| {
            let found = session.bench(&["fetch", "--partition-max-bytes", "1048576", "-n", "2"])?;
            session.note_from("fetch-1m.rate", &found, "/mb_per_s")?;
            session.note_from("fetch-1m.mb", &found, "/broker/mb_per_cpu_s")
        },
    },
    Load {
        name: "fetch-64k",
        run: |session| {
            let found = session.bench(&["fetch", "--partition-max-bytes", "65536", "-n", "2"])?;
            session.note_from("fetch-64k.mb", &found, "/broker/mb_per_cpu_s")
        },
    },
    Load {
        name: "fetch-committed",
        run: |session| {
            let found = session.bench(&["fetch", "--transactional", "-n", "2"])?;
            session.note_from("fetch-committed.mb", &found, "/broker/mb_per_cpu_s")
        },
    },
    Load {
        name: "ping",
        run: |session| {
            let found = session.bench(&["requests", "-n", "2", "-i", "1"])?;
            session.note_from("ping.requests", &found, "/broker/requests_per_cpu_s")
        },
    },
    Load {
        name: "commits",
        run: |session| {
            let found = session.bench(&["commits", "-g", "100", "-n", "100", "-i", "1"])?;
            session.note_from("commits.requests", &found, "/broker/requests_per_cpu_s")
        },
    },
    Load {
        name: "transactions",
        run: |session| {
            let found = session.bench(&["transactions"])?;
            session.note_from("transactions.cpu", &found, "/per_cpu_s")?;
            session.note_from("transactions.rate", &found, "/per_second")
        },
    },
    Load {
        name: "streams",
        run: |session| {
            session.topic("streams")?;
            session.topic("streams-done")?;
            let (mean, p99) =
                java::streams_latency(&session.broker, "streams", session.scaled(40))?;
            session.note("streams.mean", mean);
            session.note("streams.p99", p99);
            Ok(())
        },
    },
    Load { name: "storm", run: |session| session.storm(&groups::CLASSIC) },
    Load { name: "consumer-storm", run: |session| session.storm(&groups::CONSUMER) },
    Load { name: "stream", run: |session| session.stream() },
    Load {
        name: "java-produce",
        run: |session| {
            session.topic("java-produce")?;
            let records = session.scaled(5_000_000);
            let (_, cpu) = java::produce(&session.broker, "java-produce", records, &[])?;
            session.note("java-produce.cpu", session.unscaled(cpu));
            Ok(())
        },
    },
    Load {
        name: "java-single",
        run: |session| {
            session.topic("java-single")?;
            let records = session.scaled(300_000);
            let (rate, cpu) = java::produce(
                &session.broker,
                "java-single",
                records,
                &["--command-property", "batch.size=1"],
            )?;
            session.note("java-single.rate", rate);
            session.note("java-single.cpu", session.unscaled(cpu));
            Ok(())
        },
    },
    Load {
        name: "java-consume",
        run: |session| {
            let megabytes = session.scaled(1250).to_string();
            session.kelda(&[
                "bench",
                "fetch",
                "--topic",
                "java-consume",
                "-p",
                "2",
                "--preload-mb",
                &megabytes,
                "-d",
                "0.1",
                "-w",
                "0",
            ])?;
            let cpu = java::consume(&session.broker, "java-consume", session.scaled(11_000_000))?;
            session.note("java-consume.cpu", session.unscaled(cpu));
            Ok(())
        },
    },
];

impl Session<'_> {
    pub(crate) fn note(&mut self, id: &str, value: f64) {
        eprintln!("  {id:<24} {value:.3}");
        self.recorder.note(id, self.kind.entrant(), value);
    }

    pub(crate) fn note_from(
        &mut self,
        id: &str,
        found: &Value,
        pointer: &str,
    ) -> anyhow::Result<()> {
        let value = found.pointer(pointer).and_then(Value::as_f64);
        self.note(id, value.with_context(|| format!("{pointer} is missing in {found}"))?);
        Ok(())
    }

    /// A quarter of the records where it must be quick; the numbers are scaled back.
    fn scaled(&self, count: u64) -> u64 {
        if self.options.is_quick { count / 4 } else { count }
    }

    fn unscaled(&self, value: f64) -> f64 {
        if self.options.is_quick { value * 4.0 } else { value }
    }

    pub(crate) fn kelda(&self, arguments: &[&str]) -> anyhow::Result<String> {
        let output = Command::new(&self.options.kelda)
            .args(arguments)
            .env("KAFKA_BOOTSTRAP_SERVERS", self.broker.bootstrap())
            .stdin(Stdio::null())
            .output()
            .with_context(|| self.options.kelda.display().to_string())?;
        if !output.status.success() {
            let text = String::from_utf8_lossy(&output.stderr);
            bail!("{}", text.trim().lines().take(3).collect::<Vec<_>>().join(" | "));
        }
        Ok(String::from_utf8(output.stdout)?)
    }

    fn topic(&self, name: &str) -> anyhow::Result<()> {
        self.kelda(&["topic", "create", name, "-p", "2", "--if-not-exists"]).map(|_| ())
    }

    pub(crate) fn bench(&self, arguments: &[&str]) -> anyhow::Result<Value> {
        self.bench_for(if self.options.is_quick { 2.0 } else { 5.0 }, arguments)
    }

    pub(crate) fn bench_for(&self, seconds: f64, arguments: &[&str]) -> anyhow::Result<Value> {
        self.bench_on(&[self.broker.pid()?], seconds, arguments)
    }

    /// As [`Self::bench`], on brokers that have these process ids.
    pub(crate) fn bench_on(
        &self,
        pids: &[u32],
        seconds: f64,
        arguments: &[&str],
    ) -> anyhow::Result<Value> {
        let seconds = seconds.to_string();
        let pids = &pids.iter().map(u32::to_string).collect::<Vec<_>>().join(",");
        let warm_up = &self.warm_up_seconds().to_string();
        let mut all = vec!["bench"];
        all.extend(arguments);
        all.extend(["--pid", pids, "-d", &seconds, "-w", warm_up, "--quiet", "--json"]);
        if !["requests", "handshakes"].contains(&arguments[0]) {
            // Data of a load that is over goes at once, instead of being written back beside the next.
            all.extend(["--topic-config", "file.delete.delay.ms=0"]);
        }
        let text = self.kelda(&all)?;
        serde_json::from_str(&text).with_context(|| text.clone())
    }

    pub(crate) fn warm_up_seconds(&self) -> f64 {
        if self.options.is_quick { 1.0 } else { 2.0 }
    }

    fn try_produce(&mut self, kind: Kind, load: &produce::Workload) -> anyhow::Result<()> {
        if self.options.wants(load.name)
            && let Err(error) = self.produce(kind, &[self.broker.pid()?], load)
        {
            eprintln!("  {}: failed: {error:#}", load.name);
        }
        Ok(())
    }

    /// A JVM compiles what runs often: it is measured only after it had the time.
    fn warm_up(&self, kind: Kind) -> anyhow::Result<()> {
        let seconds = match (kind.is_kafka(), self.options.is_quick) {
            (true, false) => 8.0,
            (true, true) => 3.0,
            _ => return Ok(()),
        };
        for load in [
            &["produce", "-r", "150", "-a", "all"][..],
            &["produce", "-r", "1", "-a", "1", "-i", "20"],
            &["fetch", "--partition-max-bytes", "65536"],
        ] {
            self.bench_for(seconds, load)?;
        }
        Ok(())
    }

    /// 100 requests of 1 KiB records a batch, 1000 requests a second; another process reads at the same rate.
    fn stream(&mut self) -> anyhow::Result<()> {
        let seconds = if self.options.is_quick { "4" } else { "8" };
        let reader = Command::new(&self.options.kelda)
            .args([
                "bench",
                "fetch",
                "-n",
                "1",
                "--rate",
                "100",
                "-s",
                "1024",
                "-r",
                "100",
                "--preload-mb",
                "128",
            ])
            .args(["-d", seconds, "-w", "1", "--quiet", "--json"])
            .env("KAFKA_BOOTSTRAP_SERVERS", self.broker.bootstrap())
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .spawn()?;
        let found = self.bench(&[
            "paced", "-n", "4", "--rate", "250", "-r", "100", "-s", "1024", "-a", "all", "-p", "4",
        ]);
        let mut reader = reader;
        reader.wait()?;
        let found = found?;
        let rate = found.pointer("/records_per_s").and_then(Value::as_f64).unwrap_or(0.0);
        if rate < 95_000.0 {
            eprintln!("  stream: only {rate:.0} records/s were taken");
        }
        self.note_from("stream.p99", &found, "/latency_ms/p99")
    }

    /// Loads that want a broker to themselves.
    fn many(&mut self, kind: Kind) -> anyhow::Result<()> {
        for name in ALONE.into_iter().filter(|name| self.options.wants(name)) {
            self.broker.empty()?;
            self.broker.start()?;
            let ended = match name {
                "offsets" => self.committed_offsets(),
                "many" => self.many_partitions(kind),
                _ => self.idle_connections(),
            };
            if let Err(error) = ended {
                eprintln!("  {name}: failed: {error:#}");
            }
        }
        if !kind.is_kafka() && self.options.wants(produce::TWO_CORES.name) {
            self.broker.empty()?;
            self.broker.set("kelda.cores=2");
            self.broker.start()?;
            self.try_produce(kind, &produce::TWO_CORES)?;
            self.broker.unset();
        }
        if self.options.wants(security::NAME)
            && let Err(error) = self.security(kind)
        {
            eprintln!("  {}: failed: {error:#}", security::NAME);
        }
        self.broker.stop()?;
        let mut names =
            cluster::WORKLOADS.iter().map(|it| it.name).chain([curve::THREE_NODES.name]);
        if names.any(|name| self.options.wants(name))
            && let Err(error) = self.cluster(kind)
        {
            eprintln!("  cluster: failed: {error:#}");
        }
        Ok(())
    }

    fn restart(&mut self) -> anyhow::Result<()> {
        let megabytes = self.scaled(8192).to_string();
        self.kelda(&[
            "bench",
            "fetch",
            "--topic",
            "restart",
            "-p",
            "20",
            "--preload-mb",
            &megabytes,
            "-d",
            "0.1",
            "-w",
            "0",
            "--quiet",
        ])?;
        self.broker.kill()?;
        let start = Instant::now();
        self.broker.start()?;
        kelda_tools::bench::wait_until_served(&self.broker.bootstrap(), "restart")
            .map_err(|error| anyhow::anyhow!("{error}"))?;
        self.note("restart.s", start.elapsed().as_secs_f64());
        Ok(())
    }
}
