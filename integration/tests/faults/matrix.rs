//! The damage matrix: each kind of file, by each kind of damage, on a single node and on one node
//! of three, after a clean stop and after a crash.
//!
//! A cluster must repair the node. A single node must serve exactly the earlier state, or refuse
//! and name the file. By default a sample runs; with `KELDA_TEST_CELLS` set, every cell whose name
//! contains that text. `KELDA_TEST_SEED` chooses the node, the file and the position.

use std::collections::BTreeSet;
use std::fs;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use fastrand::Rng;
use integration::harness::damage::{Damage, content_length};
use integration::harness::{Broker, Cluster, FAST_SCRUBBER, eventually, retry_write, skip};
use integration::wire::router::Router;

use super::file_kinds::{REQUIRED, Role, classify};
use super::state::{State, compare, observe};
use super::support::{ALL, configure, execute, lead, name, number, unstarted, values, write};
use super::workload::{EVENTS, SETTINGS, Stop, populate};

const SAMPLE: [&str; 6] = [
    "events-0/newest.log Truncated",
    "events-0/older.txnindex Missing",
    "__consumer_offsets-0/older.log BitFlip",
    "__cluster_metadata-0/newest.log Missing",
    "log-start-offset-checkpoint Truncated",
    "meta.properties BitFlip",
];

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Outcome {
    Served,
    Offline,
    Refused,
}

/// Stopped nodes, each with a copy of its log directory from which every cell starts.
struct Rig {
    cluster: Cluster,
    expected: State,
}

fn template(node: &Broker) -> PathBuf {
    node.data().with_file_name("template")
}

impl Rig {
    fn prepare(size: usize, stop: Stop) -> Result<Self> {
        let mut cluster = unstarted(size, SETTINGS);
        populate(&mut cluster).with_context(|| cluster.save_logs())?;
        let expected = observe(&cluster.router())?;
        stop.apply(&mut cluster);
        configure(&cluster, &[FAST_SCRUBBER, &[("kelda.cores", "2")]].concat());
        for node in &cluster.nodes {
            fs::rename(node.data(), template(node))?;
            fs::create_dir(node.data())?;
        }
        Ok(Self { cluster, expected })
    }

    fn reset(&mut self) -> Result<()> {
        for node in &mut self.cluster.nodes {
            node.lose_disk();
            node.clear_log();
            execute(
                Command::new("cp")
                    .args(["-a", "--sparse=always"])
                    .arg(template(node))
                    .arg(node.data()),
            )?;
        }
        Ok(())
    }

    /// Runs the cells that `selects` accepts, and returns for each whether it passed.
    fn run(&mut self, label: &str, selects: impl Fn(&str) -> bool) -> Result<Vec<bool>> {
        let kinds = self.cluster.nodes.iter().map(|node| classify(&template(node)));
        let kinds = kinds.collect::<Result<Vec<_>>>()?;
        let all: BTreeSet<_> = kinds.iter().flat_map(|it| it.keys()).collect();
        for required in REQUIRED {
            ensure!(
                all.iter().any(|(kind, _)| kind == required),
                "the workload left no {required}"
            );
        }
        let mut passed = Vec::new();
        for (kind, damage) in all.into_iter().flat_map(|kind| Damage::ALL.map(|it| (kind, it))) {
            let cell = format!("{label} {} {damage:?}", kind.0);
            if !selects(&cell) {
                continue;
            }
            let mut hasher = DefaultHasher::new();
            (number("KELDA_TEST_SEED", 1), &cell).hash(&mut hasher);
            let mut random = Rng::with_seed(hasher.finish());
            let candidates = ALL.iter().zip(&kinds).flat_map(|(id, kinds)| {
                kinds.get(kind).into_iter().flatten().map(|file| (*id, file))
            });
            let candidates = candidates.filter(|(id, file)| {
                let path = template(self.cluster.node(*id)).join(file);
                damage == Damage::Missing || !matches!(content_length(&path), Ok(0))
            });
            let Some((id, file)) = random.choice(candidates.collect::<Vec<_>>()) else {
                println!("{cell}: not applicable, the file is empty");
                continue;
            };
            self.reset()?;
            let path = self.cluster.node(id).data().join(file);
            let change = damage.apply(&path, &mut random)?.context("the file is empty")?;
            let began = Instant::now();
            let outcome = self.check(id, file, kind.1);
            match &outcome {
                Ok(outcome) => println!("{cell}: {outcome:?} in {:.1?}", began.elapsed()),
                Err(error) => println!(
                    "{cell}: FAILED (node {id}, {}, {change}): {error:#}; {}",
                    name(file),
                    self.cluster.save_logs()
                ),
            }
            passed.push(outcome.is_ok());
        }
        Ok(passed)
    }

    fn check(&mut self, id: i32, file: &Path, role: Role) -> Result<Outcome> {
        self.cluster.nodes.iter_mut().for_each(Broker::spawn);
        let outcome = match self.cluster.nodes.len() {
            1 => self.check_single(file, role),
            _ => self.check_cluster(id, file),
        };
        self.cluster.nodes.iter_mut().for_each(Broker::end_anyhow);
        outcome
    }

    fn check_cluster(&mut self, id: i32, file: &Path) -> Result<Outcome> {
        self.cluster.await_healthy()?;
        // Damage inside a sealed segment may be found only by the scrubber.
        if name(file).ends_with(".log") {
            self.cluster.await_scrub(id)?;
        }
        let router = lead(&mut self.cluster, id)?;
        // Unavailable state is retried; wrong state is final.
        eventually(|| {
            retry_write(|| router.lead_all(id))?;
            let compared = compare(&router, &self.expected);
            ensure!(compared.iter().all(Vec::is_empty), "unavailable: {compared:?}");
            Ok(compared)
        })??;
        accepts_writes(&router)
    }

    fn check_single(&mut self, file: &Path, role: Role) -> Result<Outcome> {
        let outcome = self.await_single(file)?;
        if outcome == Outcome::Served {
            return accepts_writes(&self.cluster.router());
        }
        ensure!(role == Role::Primary, "{outcome:?} because of a derived file");
        // A restart must not turn detected damage into silent loss.
        let node = self.cluster.node(1);
        node.end_anyhow();
        node.clear_log();
        node.spawn();
        self.await_single(file).context("after a restart")?;
        Ok(outcome)
    }

    fn await_single(&mut self, file: &Path) -> Result<Outcome> {
        let router = self.cluster.router();
        let is_reported = |node: &Broker| {
            let log = node.log();
            let mut errors =
                log.lines().filter(|it| !it.contains(" INFO ") && !it.contains(" WARN "));
            let needs_command = name(file).ends_with(".log");
            // The name of a missing file may be unknowable; its directory is not.
            let mut path = node.data().join(file);
            if !path.exists() {
                path.pop();
            }
            errors.any(|line| line.contains(&*path.to_string_lossy()))
                && (!needs_command || log.contains("kelda log repair"))
        };
        let outcome = eventually(|| {
            if !self.cluster.node(1).is_running() {
                return Ok(Ok(Outcome::Refused));
            }
            ensure!(router.any()?.metadata_has_brokers(), "the node does not serve");
            let is_offline = self.cluster.node(1).has_logged(" ERROR ")
                && self.cluster.status(1, "/healthz")? != 200;
            match compare(&router, &self.expected) {
                Err(wrong) => Ok(Err(wrong)),
                Ok(_) if is_offline => Ok(Ok(Outcome::Offline)),
                Ok(unavailable) => {
                    ensure!(
                        unavailable.is_empty(),
                        "unavailable without a report: {unavailable:?}"
                    );
                    ensure!(
                        self.cluster.status(1, "/healthz")? == 200,
                        "unhealthy without a report"
                    );
                    Ok(Ok(Outcome::Served))
                }
            }
        })??;
        let node = self.cluster.node(1);
        ensure!(!node.has_logged("panicked at"), "the node panicked");
        ensure!(
            outcome == Outcome::Served || is_reported(node),
            "{outcome:?} without naming the file"
        );
        Ok(outcome)
    }
}

fn accepts_writes(router: &Router) -> Result<Outcome> {
    let expected = [values(router, EVENTS, 0)?, write(router, EVENTS, 0, "later", 1)?].concat();
    ensure!(values(router, EVENTS, 0)? == expected, "a new record does not extend the log");
    Ok(Outcome::Served)
}

fn run(size: usize, stop: Stop) -> Result<()> {
    let label = &format!("{size}-node {stop:?}");
    let passed = match &std::env::var("KELDA_TEST_CELLS") {
        Err(_) => {
            let passed = Rig::prepare(size, stop)?
                .run(label, |cell| SAMPLE.iter().any(|it| cell.ends_with(it)))?;
            assert_eq!(passed.len(), SAMPLE.len());
            passed
        }
        // Cells mostly wait for elections, so each kind of damage gets its own nodes.
        Ok(filter) => std::thread::scope(|scope| {
            let workers = Damage::ALL.map(|damage| {
                let selects = move |cell: &str| {
                    cell.contains(filter) && cell.ends_with(&format!("{damage:?}"))
                };
                let rig = Rig::prepare(size, stop);
                scope.spawn(move || rig?.run(label, selects))
            });
            workers.into_iter().map(|it| it.join().expect("no panic")).collect::<Result<Vec<_>>>()
        })?
        .concat(),
    };
    if passed.is_empty() {
        skip("KELDA_TEST_CELLS matches no cell");
    }
    let failed = passed.iter().filter(|passed| !**passed).count();
    println!("{label}: {} cells, {failed} failed", passed.len());
    ensure!(failed == 0, "{failed} cells failed");
    Ok(())
}

#[test]
fn a_single_node_after_a_clean_stop() -> Result<()> {
    run(1, Stop::Clean)
}

#[test]
fn a_single_node_after_a_crash() -> Result<()> {
    run(1, Stop::Crash)
}

#[test]
fn one_node_of_three_after_a_clean_stop() -> Result<()> {
    run(3, Stop::Clean)
}

#[test]
fn one_node_of_three_after_a_crash() -> Result<()> {
    run(3, Stop::Crash)
}
