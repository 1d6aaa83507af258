//! `campaign mirror [--quick] [PARTS...]` measures a mirror. `docs/bench/mirror.md` has the method.
//!
//! PARTS are `catch-up` and `lag`, which are the default, and `stock`, `distant` and `many`.

mod delay;

use std::fs;
use std::ops::Range;
use std::process::{Child, Command};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use integration::harness::{
    Broker, Kind, build_kelda, free_port_pair, repository, run, spawn_bound, wait_for,
};
use integration::usage::{cpu_time, field};
use integration::wire::batch::{Batch, Record, now_ms};
use integration::wire::requests::fetch_request;
use integration::wire::{Client, await_leaders, create_named};
use tempfile::TempDir;

use crate::bench::run_tool;
use crate::figures::Recorder;

const LIMIT: Duration = Duration::from_secs(600);
const TOPIC: &str = "backlog";
const PARTITIONS: i32 = 8;
const RECORD_BYTES: f64 = 100.0;
const MANY: i32 = 10_000;
const KELDA: &str = "kelda";
const PUBLISHED: [&str; 2] = ["catch-up", "lag"];
const OTHERS: [&str; 3] = ["stock", "distant", "many"];

/// The size of a run.
#[derive(Clone, Copy)]
struct Scale {
    records: i64,
    probes: usize,
    rounds: usize,
}

const FULL: Scale = Scale { records: 20_000_000, probes: 1000, rounds: 3 };
const QUICK: Scale = Scale { records: 2_000_000, probes: 100, rounds: 1 };

/// Killed when dropped.
struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        self.0.kill().and_then(|()| self.0.wait()).ok();
    }
}

/// A new Kelda broker on default settings, with the file of a mirror named `old`.
struct Destination {
    broker: Broker,
    files: TempDir,
}

impl Destination {
    fn start(source: &str) -> Result<Self> {
        let files = TempDir::new()?;
        fs::write(files.path().join("old.properties"), format!("bootstrap.servers={source}"))?;
        let settings = [
            ("kelda.mirror.dir", files.path().to_str().context("a path that is text")?),
            ("kelda.cluster.id", "bWlycm9yLWJlbmNobWFyaw"),
            ("kelda.durability", "fsync"),
            ("log.retention.check.interval.ms", "300000"),
        ];
        Ok(Self { broker: Broker::start_kind(Kind::Kelda, &settings), files })
    }

    fn command(&self, line: &str) -> Result<String> {
        run(&kelda(&self.broker, line), LIMIT)
    }

    fn pid(&self) -> Result<u32> {
        self.broker.pid().context("the broker has ended")
    }

    fn start_mirror_maker(&self, source: &str) -> Result<Process> {
        let mut text = format!(
            "clusters=a,b\na->b.enabled=true\ntopics={TOPIC}\ntasks.max=2\nreplication.factor=1\n\
             replication.policy.class=org.apache.kafka.connect.mirror.IdentityReplicationPolicy\n\
             a.bootstrap.servers={source}\nb.bootstrap.servers={}\n",
            self.broker.address()
        );
        for topic in ["checkpoints.topic", "heartbeats.topic", "offset-syncs.topic"] {
            text += &format!("{topic}.replication.factor=1\n");
        }
        for topic in ["config", "offset", "status"] {
            text += &format!("{topic}.storage.replication.factor=1\n");
        }
        let file = self.files.path().join("mirror-maker");
        fs::write(&file, text)?;
        let mut command = Command::new(repository().join("integration/java.sh"));
        command.args(["mirror", "org.apache.kafka.connect.mirror.MirrorMaker"]).arg(file);
        // These override the script's options, which suit short runs.
        command.env("_JAVA_OPTIONS", "-Xmx2g -Xms1g -XX:TieredStopAtLevel=4");
        Ok(Process(spawn_bound(command.env("KELDA_TEST_LOG", self.files.path().join("log")))?))
    }

    /// Records per second, and per CPU second of these processes, while they copy these records.
    fn measure_copy(&self, pids: &[u32], window: Range<i64>) -> Result<(f64, f64)> {
        let mut client = self.broker.connect();
        let mut reach = |wanted: i64| -> Result<_> {
            let start = Instant::now();
            loop {
                let end = |index| client.list_offset(7, TOPIC, index, -1).offset.max(0);
                let copied: i64 = (0..PARTITIONS).map(end).sum();
                if copied >= wanted {
                    let cpu = pids.iter().map(|it| cpu_time(*it)).sum::<Result<Duration>>()?;
                    return Ok((copied, Instant::now(), cpu));
                }
                ensure!(start.elapsed() < LIMIT, "only {copied} records are copied");
                thread::sleep(Duration::from_millis(50));
            }
        };
        let (first, last) = (reach(window.start)?, reach(window.end)?);
        let records = (last.0 - first.0) as f64;
        Ok((records / (last.1 - first.1).as_secs_f64(), records / (last.2 - first.2).as_secs_f64()))
    }

    fn measure_mirror(&self, records: i64) -> Result<(f64, f64)> {
        self.command(&format!("mirror create old --topics {TOPIC}"))?;
        self.measure_copy(&[self.pid()?], records / 4..records)
    }
}

fn kelda(broker: &Broker, line: &str) -> Command {
    let mut command = Command::new(build_kelda());
    command.args(line.split(' ')).args(["-b", &broker.address()]);
    command
}

/// Writes the topic with Kafka's performance tool, and returns its records per second.
fn fill(broker: &Broker, records: i64) -> Result<f64> {
    create_named(&mut broker.connect(), TOPIC, PARTITIONS, &[]);
    let line = format!(
        "--topic {TOPIC} --num-records {records} --record-size {RECORD_BYTES} --throughput -1 --bootstrap-server {}",
        broker.address()
    );
    let words = Vec::from_iter(line.split(' '));
    let text = run_tool("org.apache.kafka.tools.ProducerPerformance", &words)?;
    let rate = || text.rsplit_once(" records/sec")?.0.rsplit(' ').next()?.parse().ok();
    rate().with_context(|| format!("no rate in {text}"))
}

/// The records per second of Kafka's performance tool, without its rebalance.
fn consume(broker: &Broker, records: i64) -> Result<f64> {
    let line =
        format!("--topic {TOPIC} --num-records {records} --bootstrap-server {}", broker.address());
    let words = Vec::from_iter(line.split(' '));
    let text = run_tool("org.apache.kafka.tools.ConsumerPerformance", &words)?;
    let rate = text.trim().rsplit(", ").next().and_then(|it| it.parse().ok());
    rate.with_context(|| format!("no rate in {text}"))
}

/// The rates of stock clients that read the source and write a destination.
fn stock(source: &Broker, scale: Scale, recorder: &mut Recorder) -> Result<()> {
    recorder.note("stock.rate", "consumer", consume(source, scale.records)?);
    let destination = Destination::start(&source.address())?;
    recorder.note("stock.rate", "producer", fill(&destination.broker, scale.records)?);
    Ok(())
}

fn catch_up(source: &Broker, scale: Scale, recorder: &mut Recorder) -> Result<()> {
    let address = source.address();
    let destination = Destination::start(&address)?;
    let (rate, records) = destination.measure_mirror(scale.records)?;
    let memory = field(destination.pid()?, "status", "VmHWM")? as f64 * 1024.0 / 1e6;
    recorder.note_all(
        "catch-up",
        KELDA,
        &[("rate", rate), ("records", records), ("memory", memory)],
    );
    drop(destination);

    let destination = Destination::start(&address)?;
    let mirror_maker = destination.start_mirror_maker(&address)?;
    let pids = [destination.pid()?, mirror_maker.0.id()];
    // The whole topic would take MirrorMaker minutes.
    let (rate, records) =
        destination.measure_copy(&pids, scale.records / 4..scale.records * 2 / 5)?;
    recorder.note_all("catch-up", "mirror-maker", &[("rate", rate), ("records", records)]);
    Ok(())
}

/// The time from a Produce request at the source until a consumer of the copy has the record.
fn lag(source: &Broker, scale: Scale, recorder: &mut Recorder) -> Result<()> {
    const WARM_UP_PROBES: usize = 200;
    let (destination, mut writer) = (Destination::start(&source.address())?, source.connect());
    create_named(&mut writer, "probe", 1, &[]);
    create_named(&mut writer, "steady", PARTITIONS, &[]);
    destination.command("mirror create old --topics probe|steady")?;
    let load = "bench paced --topic steady -p 8 -n 1 -r 100 --rate 500 -d 600 -q";
    let _load = Process(spawn_bound(&kelda(source, load))?);
    let (mut reader, mut lags) = (destination.broker.connect(), Vec::new());
    await_leaders(&mut reader, "probe", 1);
    for _ in 0..WARM_UP_PROBES + scale.rounds * scale.probes {
        let (start, batch) = (Instant::now(), Batch::of(vec![Record::value("v").at(now_ms())]));
        let offset = writer.try_produce(9, "probe", 0, -1, batch.bytes())?.base_offset;
        let request = fetch_request("probe", 0, offset).with_max_wait_ms(30_000);
        let records = reader.try_fetch(12, &request)?.records;
        ensure!(records.is_some_and(|it| !it.is_empty()), "offset {offset} was not copied");
        lags.push(start.elapsed());
        thread::sleep(Duration::from_millis(10));
    }
    for round in lags[WARM_UP_PROBES..].chunks_mut(scale.probes) {
        round.sort();
        let at = |percent: usize| round[round.len() * percent / 100].as_secs_f64() * 1e3;
        recorder.note_all("lag", KELDA, &[("p50", at(50)), ("p99", at(99))]);
    }
    Ok(())
}

fn distant(source: &Broker, address: &str, scale: Scale, recorder: &mut Recorder) -> Result<()> {
    let plain = delay::tcp_rate(PARTITIONS)? / 1e6;
    let logs = (0..PARTITIONS).map(|index| source.data().join(format!("{TOPIC}-{index}")));
    let files = logs.flat_map(fs::read_dir).flatten().flatten();
    let segments = files.filter(|it| it.path().extension().is_some_and(|end| end == "log"));
    let bytes: u64 = segments.flat_map(|it| it.metadata()).map(|it| it.len()).sum();
    let records = Destination::start(address)?.measure_mirror(scale.records)?.0;
    recorder.note("distant.mb", KELDA, records * bytes as f64 / scale.records as f64 / 1e6);
    recorder.note("distant.mb", "tcp", plain);
    Ok(())
}

/// The source is Kelda, which starts so many partitions sooner.
fn many(recorder: &mut Recorder) -> Result<()> {
    const WINDOW: Duration = Duration::from_secs(30);
    let mut source = Broker::start_kind(Kind::Kelda, &[]);
    let mut client: Client = source.connect();
    for number in 0..MANY / 100 {
        create_named(&mut client, &format!("many-{number}"), 100, &[]);
        for index in 0..100 {
            let batch = Batch::of(vec![Record::value("v").at(now_ms())]).bytes();
            client.try_produce(9, &format!("many-{number}"), index, 1, batch)?;
        }
    }
    let (destination, start) = (Destination::start(&source.address())?, Instant::now());
    destination.command("mirror create old")?;
    wait_for(LIMIT, || destination.command("mirror status old --wait").ok()).context("no copy")?;
    recorder.note("many.copy", KELDA, start.elapsed().as_secs_f64());
    for _ in 0..3 {
        let before = cpu_time(destination.pid()?)?;
        thread::sleep(WINDOW);
        let share = (cpu_time(destination.pid()?)? - before).div_duration_f64(WINDOW);
        recorder.note("many.idle", KELDA, 100.0 * share);
    }
    source.kill();
    let start = Instant::now();
    destination.command("mirror failover old --apply")?;
    recorder.note("many.failover", KELDA, start.elapsed().as_secs_f64());
    let written = destination.broker.connect().produce("many-99", 99, Batch::value("v").bytes());
    ensure!(written.base_offset == 1, "{written:?}");
    Ok(())
}

pub(crate) fn main() -> Result<()> {
    let (quick, mut names): (Vec<_>, Vec<_>) = crate::arguments().partition(|it| it == "--quick");
    let known = [&PUBLISHED[..], &OTHERS].concat();
    if let Some(name) = names.iter().find(|it| !known.contains(&it.as_str())) {
        bail!("unknown part {name}: expected one of {known:?}");
    }
    if names.is_empty() {
        names.extend(PUBLISHED.map(str::to_owned));
    }
    let wants = |part: &str| names.iter().any(|it| it == part);
    let scale = if quick.is_empty() { FULL } else { QUICK };
    let trial = OTHERS.into_iter().any(wants).then_some("it has a part that runs only once");
    let mut recorder = Recorder::start("mirror", &build_kelda(), scale.rounds, trial)?;
    delay::start()?;
    if names.iter().any(|it| it != "many") {
        let port = free_port_pair();
        let (near, far) = (format!("{}:{port}", delay::NEAR), format!("{}:{port}", delay::FAR));
        let mut source = Broker::configured(Kind::Kafka, &[("socket.send.buffer.bytes", "-1")]);
        let (address, controller) = (source.address(), source.controller());
        let listeners = format!("PLAINTEXT://{address},CONTROLLER://{controller},FAR://{near}");
        source.set("listeners", &listeners);
        source.set("advertised.listeners", &format!("PLAINTEXT://{address},FAR://{far}"));
        let protocols = "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,FAR:PLAINTEXT";
        source.set("listener.security.protocol.map", protocols);
        source.start_again();
        if ["catch-up", "stock", "distant"].into_iter().any(wants) {
            fill(&source, scale.records)?;
        }
        for _ in (0..scale.rounds).filter(|_| wants("catch-up")) {
            catch_up(&source, scale, &mut recorder)?;
            recorder.save()?;
        }
        wants("stock").then(|| stock(&source, scale, &mut recorder)).transpose()?;
        wants("lag").then(|| lag(&source, scale, &mut recorder)).transpose()?;
        wants("distant").then(|| distant(&source, &far, scale, &mut recorder)).transpose()?;
    }
    wants("many").then(|| many(&mut recorder)).transpose()?;
    recorder.finish(describe)
}

/// The unit of a figure.
fn describe(id: &str) -> Option<String> {
    let unit = match id.split_once('.')?.1 {
        "rate" => "records per second",
        "records" => "records per CPU-second",
        "memory" => "peak resident MB",
        "p50" | "p99" => "ms",
        "mb" => "MB per second",
        "idle" => "% of a CPU",
        _ => "seconds",
    };
    Some(unit.to_owned())
}
