//! The brokers that are compared.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use kelda_client::Client;
use rustix::process::{Pid, Signal, kill_process};

use super::{Options, Part};

/// Which broker.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Kind {
    /// Apache Kafka, as its own start script runs it.
    Kafka,
    /// Apache Kafka with Kelda's guarantee: it syncs each append before it responds.
    KafkaSync,
    /// Kelda that answers acks=all once the kernel has the data, as Kafka does.
    PageCache,
    /// Kelda as it is by default: on the disk first.
    Fsync,
    /// The default without io_uring, as in most containers.
    Plain,
}

impl Kind {
    pub(crate) fn is_kafka(self) -> bool {
        matches!(self, Self::Kafka | Self::KafkaSync)
    }

    pub(crate) fn is_durable(self) -> bool {
        matches!(self, Self::Fsync | Self::Plain)
    }

    pub(crate) fn parse(text: &str) -> anyhow::Result<Self> {
        Ok(match text {
            "kafka" => Self::Kafka,
            "kafka-sync" => Self::KafkaSync,
            "page-cache" => Self::PageCache,
            "fsync" => Self::Fsync,
            "plain" => Self::Plain,
            _ => bail!("{text}: expected kafka, kafka-sync, fsync, plain or page-cache"),
        })
    }

    pub(crate) fn title(self) -> &'static str {
        match self {
            Self::Kafka => "Apache Kafka 4.4.0",
            Self::KafkaSync => "Kafka with a sync",
            Self::PageCache => "Kelda, page cache",
            Self::Fsync => "Kelda, default",
            Self::Plain => "Kelda, no io_uring",
        }
    }

    /// Its name in the results.
    pub(crate) fn entrant(self) -> &'static str {
        match self {
            Self::Kafka | Self::KafkaSync => self.key(),
            Self::PageCache => "page-cache",
            Self::Fsync => "kelda",
            Self::Plain => "plain",
        }
    }

    pub(crate) fn key(self) -> &'static str {
        match self {
            Self::Kafka => "kafka",
            Self::KafkaSync => "kafka-sync",
            Self::PageCache => "kelda-page-cache",
            Self::Fsync => "kelda-fsync",
            Self::Plain => "kelda-fsync-plain",
        }
    }
}

/// The script that runs Apache Kafka and its tools.
pub(crate) fn kafka_script() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("kafka/kafka.sh")
}

/// What all brokers are told. By default they wait for members that may still come: rebalances would take as long as that.
const SETTINGS: &[&str] =
    &["group.initial.rebalance.delay.ms=0", "group.consumer.assignment.interval.ms=0"];

/// Where Kelda tells its metrics.
pub(crate) const ADMIN: &str = "127.0.0.1:29404";

/// A broker that runs.
#[derive(Debug)]
pub(crate) struct Broker {
    kind: Kind,
    directory: PathBuf,
    port: u16,
    kelda: PathBuf,
    kafka: PathBuf,
    settings: Vec<String>,
    child: Option<Child>,
}

impl Broker {
    /// Prepares an empty directory.
    pub(crate) fn new(options: &Options, kind: Kind) -> anyhow::Result<Self> {
        let settings = SETTINGS.iter().map(|&setting| setting.to_owned()).collect();
        Self::with_settings(options, kind, kind.key(), options.port, settings)
    }

    /// Prepares an empty directory for each of three brokers that are one cluster.
    pub(crate) fn cluster(options: &Options, kind: Kind) -> anyhow::Result<Vec<Self>> {
        (1..=3).map(|id| Self::member(options, kind, id)).collect()
    }

    /// Prepares an empty directory for one of those.
    pub(crate) fn member(options: &Options, kind: Kind, id: u16) -> anyhow::Result<Self> {
        let port = |id: u16| options.port + 10 * (id - 1);
        let voters = [1, 2, 3].map(|id| format!("{id}@127.0.0.1:{}", port(id) + 1)).join(",");
        let port = port(id);
        let settings = vec![
            format!("node.id={id}"),
            format!("controller.quorum.voters={voters}"),
            format!("listeners=PLAINTEXT://127.0.0.1:{port},CONTROLLER://127.0.0.1:{}", port + 1),
            "default.replication.factor=3".to_owned(),
            "offsets.topic.replication.factor=3".to_owned(),
        ];
        Self::with_settings(options, kind, &format!("{}-{id}", kind.key()), port, settings)
    }

    fn with_settings(
        options: &Options,
        kind: Kind,
        name: &str,
        port: u16,
        settings: Vec<String>,
    ) -> anyhow::Result<Self> {
        let directory = options.scratch.join(name);
        let kelda = options.kelda.clone();
        let kafka = if options.part == Part::Tiered {
            kafka_script().with_file_name("tiered.sh")
        } else {
            kafka_script()
        };
        let mut broker = Self { kind, directory, port, kelda, kafka, settings, child: None };
        broker.empty()?;
        Ok(broker)
    }

    /// Ends it, if it runs, and takes away all that it had.
    pub(crate) fn empty(&mut self) -> anyhow::Result<()> {
        self.kill()?;
        let _ = std::fs::remove_dir_all(&self.directory);
        std::fs::create_dir_all(&self.directory)?;
        if self.kind.is_kafka() {
            let status = Command::new(&self.kafka)
                .arg("configure")
                .arg(&self.directory)
                .arg(self.port.to_string())
                .args(&self.settings)
                .args((self.kind == Kind::KafkaSync).then_some("log.flush.interval.messages=1"))
                .status()
                .context("kafka.sh configure")?;
            if !status.success() {
                bail!("Apache Kafka could not be configured");
            }
        }
        Ok(())
    }

    /// Adds a setting. Kelda reads it at the next start, and Kafka after [`Self::empty`].
    pub(crate) fn set(&mut self, setting: &str) {
        self.settings.push(setting.to_owned());
    }

    /// Removes the setting that was added last.
    pub(crate) fn unset(&mut self) {
        self.settings.pop();
    }

    pub(crate) fn data(&self) -> PathBuf {
        self.directory.join("data")
    }

    pub(crate) fn is_jvm(&self) -> bool {
        self.kind.is_kafka()
    }

    /// Where clients find it.
    pub(crate) fn bootstrap(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    /// Its process id.
    pub(crate) fn pid(&self) -> anyhow::Result<u32> {
        Ok(self.child.as_ref().context("the broker does not run")?.id())
    }

    /// Starts it; the time until it answered Metadata with itself.
    pub(crate) fn start(&mut self) -> anyhow::Result<Duration> {
        let start = Instant::now();
        self.spawn()?;
        self.wait_until_it_answers(start)
    }

    /// Starts it, and no more.
    pub(crate) fn spawn(&mut self) -> anyhow::Result<()> {
        let log = File::options().create(true).append(true).open(self.log())?;
        let mut command = match self.kind {
            Kind::Kafka | Kind::KafkaSync => {
                let mut command = Command::new(&self.kafka);
                // A compiler thread that exits would take its CPU time out of `compiler_cpu_seconds`.
                command.env("KAFKA_OPTS", "-XX:-UseDynamicNumberOfCompilerThreads");
                command.arg("run").arg(&self.directory);
                command
            }
            Kind::PageCache | Kind::Fsync | Kind::Plain => {
                let durability = if self.kind.is_durable() { "fsync" } else { "page-cache" };
                let mut command = Command::new(&self.kelda);
                command.arg("serve");
                for value in [
                    format!("listeners=PLAINTEXT://127.0.0.1:{}", self.port),
                    format!("log.dirs={}", self.data().display()),
                    format!(
                        "kelda.engine={}",
                        if self.kind == Kind::Plain { "plain" } else { "auto" }
                    ),
                    format!("kelda.durability={durability}"),
                    format!("kelda.admin.listener={}", if self.is_alone() { ADMIN } else { "" }),
                ]
                .iter()
                .chain(&self.settings)
                {
                    command.arg("--override").arg(value);
                }
                command
            }
        };
        let child = command
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .spawn()
            .context("starting the broker")?;
        self.child = Some(child);
        Ok(())
    }

    fn is_alone(&self) -> bool {
        !self.settings.iter().any(|setting| setting.starts_with("node.id="))
    }

    /// The time since `start` until it answers Metadata with itself.
    pub(crate) fn wait_until_it_answers(&mut self, start: Instant) -> anyhow::Result<Duration> {
        let deadline = start + Duration::from_secs(120);
        loop {
            if let Ok(mut client) = Client::connect(&self.bootstrap(), Duration::from_secs(30))
                && client.broker_count().is_ok_and(|count| count > 0)
            {
                return Ok(start.elapsed());
            }
            let child = self.child.as_mut().context("the broker does not run")?;
            if let Some(status) = child.try_wait()? {
                bail!("the broker ended with {status}: {}", self.last_lines());
            }
            if Instant::now() > deadline {
                bail!("the broker does not answer: {}", self.last_lines());
            }
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    fn log(&self) -> PathBuf {
        self.directory.join("broker.log")
    }

    fn last_lines(&self) -> String {
        let text = std::fs::read_to_string(self.log()).unwrap_or_default();
        let lines: Vec<_> = text.lines().collect();
        lines[lines.len().saturating_sub(5)..].join(" | ")
    }

    /// Kills it, as a crash of the process would.
    pub(crate) fn kill(&mut self) -> anyhow::Result<()> {
        self.end(Signal::KILL)
    }

    /// Stops it cleanly.
    pub(crate) fn stop(&mut self) -> anyhow::Result<()> {
        self.end(Signal::TERM)
    }

    fn end(&mut self, signal: Signal) -> anyhow::Result<()> {
        let Some(mut child) = self.child.take() else { return Ok(()) };
        if child.try_wait()?.is_none()
            && let Some(pid) = i32::try_from(child.id()).ok().and_then(Pid::from_raw)
        {
            kill_process(pid, signal)?;
        }
        child.wait()?;
        Ok(())
    }

    /// Bytes of it that are in memory.
    pub(crate) fn resident_mb(&self) -> anyhow::Result<f64> {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.pid()?))?;
        let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).context("VmRSS")?;
        let kilobytes: f64 = line.trim().trim_end_matches("kB").trim().parse()?;
        Ok(kilobytes * 1024.0 / 1e6)
    }

    /// CPU seconds that it has used.
    pub(crate) fn cpu_seconds(&self) -> anyhow::Result<f64> {
        Ok(integration::usage::cpu_time(self.pid()?)?.as_secs_f64())
    }
}

impl Drop for Broker {
    fn drop(&mut self) {
        let _ = self.kill();
        let _ = std::fs::remove_dir_all(&self.directory);
    }
}
