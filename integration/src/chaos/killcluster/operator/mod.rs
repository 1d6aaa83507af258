//! Operator episodes: an operator performs one documented procedure, or makes one common mistake,
//! with the shipped commands on real nodes.
//!
//! Old and new clients continue afterwards. Each record must be served correctly unless its loss
//! was reported beforehand, and nothing that is acknowledged afterwards may be lost. Each episode
//! has new nodes, so its procedure and seed are enough to repeat it.

mod backup;
mod clients;
mod conditions;
mod connections;
mod episode;
mod ledger;
mod metadata;
mod mistakes;
mod nodes;
mod producers;
mod runbook;

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use fastrand::Rng;

use self::episode::Episode;

const SINGLE: &[usize] = &[1];
const CLUSTER: &[usize] = &[3];
const EITHER: &[usize] = &[1, 3];
/// The distance between the seeds of consecutive episodes. Runs with small seeds share no episode.
const SEED_STEP: u64 = 1_000_003;
/// Long enough for a machine that is many times overloaded.
const TIMEOUT: Duration = Duration::from_secs(90);
const RETRY_BACKOFF_MAX: Duration = Duration::from_millis(400);

struct Procedure {
    name: &'static str,
    /// The possible numbers of nodes.
    sizes: &'static [usize],
    /// Starts the nodes and leaves them running, with every problem solved.
    perform: fn(&mut Episode) -> Result<()>,
    is_available: fn() -> bool,
}

const fn procedure(
    name: &'static str,
    sizes: &'static [usize],
    perform: fn(&mut Episode) -> Result<()>,
) -> Procedure {
    Procedure { name, sizes, perform, is_available: || true }
}

const PROCEDURES: &[Procedure] = &[
    procedure("restore-node", SINGLE, backup::restore),
    procedure("rolling-restart", CLUSTER, runbook::rolling_restart),
    procedure("move-without-dot-files", EITHER, mistakes::move_without_dot_files),
    procedure("unclean-election", CLUSTER, runbook::unclean_election),
    procedure("repair-log", SINGLE, runbook::repair_log),
    procedure("voters-lose-disks", CLUSTER, metadata::voters_lose_disks),
    procedure("stale-segment", EITHER, mistakes::stale_segment),
    procedure("returning-follower", CLUSTER, conditions::returning_follower),
    procedure("repair-metadata", SINGLE, metadata::repair_sole_voter),
    procedure("restore-cluster", CLUSTER, backup::restore),
    procedure("foreign-directory", EITHER, mistakes::foreign_directory),
    procedure("replace-disk", CLUSTER, runbook::replace_disk),
    procedure("restore-segment", SINGLE, backup::restore_segment),
    procedure("two-histories", CLUSTER, metadata::two_histories),
    procedure("stale-partition", EITHER, mistakes::stale_partition),
    procedure("damaged-replica", CLUSTER, runbook::damaged_replica),
    procedure("late-disk", EITHER, mistakes::late_disk),
    procedure("stale-survivor", CLUSTER, metadata::stale_survivor),
    procedure("lost-identity", EITHER, runbook::lost_identity),
    procedure("repair-all-replicas", CLUSTER, runbook::repair_all_replicas),
    procedure("moved-partition", EITHER, mistakes::moved_partition),
    procedure("damaged-metadata", CLUSTER, metadata::damaged_member),
    procedure("restore-without-command", SINGLE, backup::restore_without_command),
    procedure("no-quorum", CLUSTER, runbook::no_quorum),
    procedure("linked-partition", EITHER, mistakes::linked_partition),
    procedure("stale-node", CLUSTER, mistakes::stale_node),
    procedure("wrong-address", SINGLE, runbook::wrong_address),
    procedure("remove-log-directory", CLUSTER, runbook::remove_log_directory),
    procedure("grow-quorum", CLUSTER, metadata::grow_quorum),
    Procedure {
        is_available: conditions::can_mount,
        ..procedure("full-disk", EITHER, conditions::full_disk)
    },
    Procedure {
        is_available: conditions::can_mount,
        ..procedure("small-disk", CLUSTER, conditions::small_disk)
    },
    Procedure {
        is_available: conditions::can_fake_time,
        ..procedure("clock-jump", CLUSTER, conditions::clock_jump)
    },
];

/// What a run without an anomaly did.
#[derive(Debug, Default)]
pub struct Summary {
    /// How often each procedure was performed.
    pub procedures: BTreeMap<&'static str, u32>,
    /// The procedures that were left out, because they need root or libfaketime.
    pub unavailable: Vec<&'static str>,
    /// Acknowledged records that were verified.
    pub records: usize,
}

/// Runs `episodes` episodes of the procedure with this name, or of all procedures in turn.
///
/// # Errors
/// The name is unknown, or the first anomaly. The message says how to repeat the episode, and
/// names the directory with the nodes' logs and data.
pub fn run(episodes: u32, seed: u64, name: Option<&str>) -> Result<Summary> {
    let named = PROCEDURES.iter().filter(|it| name.is_none_or(|name| name == it.name));
    let (available, unavailable): (Vec<_>, Vec<_>) = named.partition(|it| (it.is_available)());
    let unavailable: Vec<_> = unavailable.iter().map(|it| it.name).collect();
    if available.is_empty() {
        ensure!(unavailable.is_empty(), "{unavailable:?} needs root or libfaketime");
        let names: Vec<_> = PROCEDURES.iter().map(|it| it.name).collect();
        anyhow::bail!("unknown procedure; choose one of: {}", names.join(", "));
    }
    let mut summary = Summary { unavailable, ..Summary::default() };
    let first = Rng::with_seed(seed).usize(..available.len());
    let in_turn = available.iter().cycle().skip(first);
    for (episode, procedure) in (0..u64::from(episodes)).zip(in_turn) {
        let (name, seed) = (procedure.name, seed.wrapping_add(episode * SEED_STEP));
        eprintln!("operator episode {}: {name}, seed {seed}", episode + 1);
        summary.records += play(procedure, seed).with_context(|| {
            format!("make cluster-loop EPISODES=operator PROCEDURE={name} ROUNDS=1 SEED={seed}")
        })?;
        *summary.procedures.entry(name).or_default() += 1;
    }
    Ok(summary)
}

/// Returns the number of records that were verified.
fn play(procedure: &Procedure, seed: u64) -> Result<usize> {
    let mut random = Rng::with_seed(seed);
    let size = procedure.sizes[random.usize(..procedure.sizes.len())];
    let mut episode = Episode::new(size, random);
    let perform = || (procedure.perform)(&mut episode).and_then(|()| episode.finish());
    // The harness panics when a node does not stop cleanly. The logs are needed then too.
    catch_unwind(AssertUnwindSafe(perform))
        .unwrap_or_else(|_| Err(anyhow!("the episode panicked")))
        .with_context(|| episode.nodes.save())?;
    Ok(episode.clients.ledger.required())
}

/// As [`crate::harness::eventually`], with a longer backoff: polling would use more CPU time than
/// the episode itself.
fn retry<T>(mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    let (deadline, mut backoff) = (Instant::now() + TIMEOUT, Duration::from_millis(25));
    loop {
        match attempt() {
            Err(_) if Instant::now() < deadline => std::thread::sleep(backoff),
            result => return result.context("timed out"),
        }
        backoff = RETRY_BACKOFF_MAX.min(backoff * 2);
    }
}

/// As [`crate::harness::retry_write`], with the timeout and the backoff of [`retry`].
fn retry_write<T>(mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    retry(|| match attempt() {
        Err(error) if crate::harness::is_retriable(&error) => Err(error),
        result => Ok(result),
    })?
}
