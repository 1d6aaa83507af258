//! `make bench-store`: short runs of Kelda and Kafka that take turns, so that a change of the
//! machine's speed affects all alike. All brokers stay up, and only one has work at a time.

mod bare;
mod bare_small;
mod clients;
mod cores;
mod fan_out;
mod loads;
mod small;
pub(crate) mod tiered;
pub(crate) mod volume;

use std::process::{Command, Stdio};
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use integration::usage::compiler_cpu_seconds;
use serde_json::Value;

use crate::bench::Options;
use crate::bench::broker::{Broker, Kind};
use crate::figures::Recorder;

const KAFKA: &str = "kafka";
const KAFKA_SYNC: &str = "kafka-sync";
const BEFORE: &str = "before";
const RING: &str = "kelda";
const PLAIN: &str = "plain";
const BARE: &str = "bare";
/// A JVM is steady when its compilers use less than this share of a CPU.
const COMPILER_SHARE_MAX: f64 = 0.05;
const WARM_UPS_MAX: usize = 200;
/// No entrant of a contest has the ports of this number.
const FRESH_NUMBER: u16 = 9;

/// The measures of one short run.
type Measures = Vec<(&'static str, f64)>;

/// One broker, or three that form a cluster.
struct Entrant {
    name: &'static str,
    /// Those of the whole run, but with this entrant's ports and directory.
    options: Options,
    brokers: Vec<Broker>,
}

impl Entrant {
    /// The number selects the entrant's ports and directory.
    fn start(options: &Options, number: u16, name: &'static str, nodes: usize) -> Result<Self> {
        Self::start_with(options, number, name, nodes, &[])
    }

    fn start_with(
        options: &Options,
        number: u16,
        name: &'static str,
        nodes: usize,
        settings: &[&str],
    ) -> Result<Self> {
        let (port, scratch) =
            (options.port + 40 * number, options.scratch.join(number.to_string()));
        let own = Options { port, scratch, ..options.clone() };
        let (kind, kelda) = match name {
            KAFKA => (Kind::Kafka, options.kelda.clone()),
            KAFKA_SYNC => (Kind::KafkaSync, options.kelda.clone()),
            BEFORE => (Kind::Fsync, options.before.clone().context("--before is missing")?),
            PLAIN => (Kind::Plain, options.kelda.clone()),
            _ => (Kind::Fsync, options.kelda.clone()),
        };
        let of_brokers = Options { kelda, ..own.clone() };
        let mut brokers = match nodes {
            1 => vec![with_tls(Broker::new(&of_brokers, kind)?, options, port)?],
            _ => Broker::cluster(&of_brokers, kind)?,
        };
        let start = Instant::now();
        for broker in &mut brokers {
            ["kelda.admin.listener="].iter().chain(settings).for_each(|it| broker.set(it));
            broker.spawn()?;
        }
        brokers.iter_mut().try_for_each(|it| it.wait_until_it_answers(start).map(drop))?;
        Ok(Self { name, options: own, brokers })
    }

    fn bootstrap(&self) -> String {
        self.brokers[0].bootstrap()
    }

    /// Runs this build's command line tool against the entrant.
    fn kelda(&self, command: &str) -> Result<String> {
        kelda(&self.options, &self.bootstrap(), command)
    }

    fn bench(&self, seconds: f64, command: &str) -> Result<Value> {
        let config = "--topic-config file.delete.delay.ms=0";
        let text =
            self.kelda(&format!("bench {command} -d {seconds} -w 0 --quiet --json {config}"))?;
        serde_json::from_str(&text).context(text)
    }

    /// The mean over the nodes.
    fn compiler_seconds(&self) -> f64 {
        let all = self.brokers.iter().flat_map(Broker::pid).map(compiler_cpu_seconds);
        all.sum::<f64>() / self.brokers.len() as f64
    }
}

fn kelda(options: &Options, bootstrap: &str, command: &str) -> Result<String> {
    let mut program = Command::new(&options.kelda);
    program.args(command.split(' ')).env("KAFKA_BOOTSTRAP_SERVERS", bootstrap).stdin(Stdio::null());
    let output = program.output()?;
    ensure!(output.status.success(), "{command}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?)
}

/// Adds a TLS listener two ports above the plaintext one.
fn with_tls(mut broker: Broker, options: &Options, port: u16) -> Result<Broker> {
    let files = options.scratch.join("security").display().to_string();
    let advertised = format!("PLAINTEXT://127.0.0.1:{port},SSL://127.0.0.1:{}", port + 2);
    for setting in [
        &format!("listeners={advertised},CONTROLLER://127.0.0.1:{}", port + 1),
        &format!("advertised.listeners={advertised}"),
        "listener.security.protocol.map=PLAINTEXT:PLAINTEXT,SSL:SSL,CONTROLLER:PLAINTEXT",
        "controller.listener.names=CONTROLLER",
        "ssl.keystore.type=PEM",
        &format!("ssl.keystore.location={files}/node-1/keystore.pem"),
    ] {
        broker.set(setting);
    }
    broker.empty().map(|()| broker)
}

impl Options {
    /// The rounds of a load whose windows take many seconds.
    fn long_rounds(&self) -> usize {
        self.rounds.div_ceil(3).max(2)
    }

    /// The other binary and the bare program run only on request.
    fn admits(&self, entrant: &str) -> bool {
        match entrant {
            BEFORE => self.before.is_some(),
            BARE => self.has_bare,
            _ => true,
        }
    }

    /// The admitted ones of `names`, for [`take_turns`].
    fn turns(&self, names: &[&'static str]) -> Vec<(&'static str, &'static str)> {
        names.iter().filter(|name| self.admits(name)).map(|name| (*name, *name)).collect()
    }
}

struct Contest<'a> {
    options: &'a Options,
    entrants: Vec<Entrant>,
    recorder: Recorder,
}

impl Contest<'_> {
    /// Runs `window` for each of `names` in every round, in rotating order. It gets no entrant for
    /// the bare program. A first run of each entrant is not counted, nor any while a JVM compiles.
    fn interleave(
        &mut self,
        load: &str,
        (names, rounds): (&[&str], usize),
        mut window: impl FnMut(Option<&Entrant>) -> Result<Measures>,
    ) -> Result<()> {
        let entrants = self.entrants.iter().filter(|it| names.contains(&it.name));
        for entrant in entrants.clone() {
            let mut is_steady = || {
                let (start, before) = (Instant::now(), entrant.compiler_seconds());
                while start.elapsed() < loads::WINDOW {
                    window(Some(entrant))?;
                }
                let share = (entrant.compiler_seconds() - before) / start.elapsed().as_secs_f64();
                anyhow::Ok(share < COMPILER_SHARE_MAX || self.options.is_quick)
            };
            let steady = (0..WARM_UPS_MAX).map(|_| is_steady()).find(|it| !matches!(it, Ok(false)));
            steady.context("the JVM is still compiling")??;
        }
        let mut order: Vec<_> = entrants.map(|it| (it.name, Some(it))).collect();
        order.extend((names.contains(&BARE) && self.options.admits(BARE)).then_some((BARE, None)));
        let measured = take_turns(order, rounds, window)?;
        self.record(load, measured)
    }

    /// As [`Self::interleave`] for long windows, each of which gets a new broker.
    fn interleave_fresh(
        &mut self,
        load: &str,
        mut window: impl FnMut(Option<Entrant>) -> Result<Measures>,
    ) -> Result<()> {
        let (options, order) = (self.options, self.options.turns(&[BEFORE, RING, BARE]));
        let measured = take_turns(order, options.long_rounds(), |name| {
            let start = || Entrant::start(options, FRESH_NUMBER, name, 1);
            let measures = window((name != BARE).then(start).transpose()?);
            rustix::fs::sync();
            measures
        })?;
        self.record(load, measured)
    }

    fn record(&mut self, load: &str, measured: Vec<(&str, Measures)>) -> Result<()> {
        for (name, measures) in measured {
            self.recorder.note_all(load, name, &measures);
        }
        self.recorder.save()
    }

    fn each(&self, command: &str) -> Result<()> {
        self.entrants.iter().try_for_each(|entrant| entrant.kelda(command).map(drop))
    }
}

/// Runs `window` for each of `order` in every round. Each round starts with the next one.
fn take_turns<T: Copy>(
    mut order: Vec<(&'static str, T)>,
    rounds: usize,
    mut window: impl FnMut(T) -> Result<Measures>,
) -> Result<Vec<(&'static str, Measures)>> {
    let mut measured = Vec::new();
    for _ in 0..rounds {
        for (name, entrant) in &order {
            measured.push((*name, window(*entrant)?));
        }
        order.rotate_left(1);
    }
    Ok(measured)
}

pub(crate) fn run(options: &Options) -> Result<()> {
    options.check_loads(loads::ALL.iter().map(|load| load.name))?;
    let files = options.scratch.join("security");
    kelda(options, "localhost", &format!("security init {} --client app", files.display()))?;
    let mut contest = Contest { options, entrants: Vec::new(), recorder: options.recorder()? };
    let all = [
        (KAFKA, Kind::Kafka),
        (KAFKA_SYNC, Kind::KafkaSync),
        (BEFORE, Kind::Fsync),
        (RING, Kind::Fsync),
        (PLAIN, Kind::Plain),
    ];
    for load in loads::ALL.iter().filter(|load| options.wants(load.name)) {
        let began = Instant::now();
        if contest.entrants.first().is_none_or(|it| it.brokers.len() != load.nodes) {
            contest.entrants.clear();
            for (number, (name, kind)) in (0..).zip(all) {
                // Three further JVMs would need minutes to become steady.
                let fits = name != KAFKA_SYNC || load.nodes == 1;
                if fits && options.brokers.contains(&kind) && options.admits(name) {
                    contest.entrants.push(Entrant::start(options, number, name, load.nodes)?);
                }
            }
        }
        (load.run)(&mut contest, load).context(load.name)?;
        eprintln!("{} took {:.0?}", load.name, began.elapsed());
    }
    contest.recorder.finish(loads::describe)
}
