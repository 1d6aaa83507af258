//! `killloop ROUNDS [SEED [power|write-errors|clean|commits|cluster|compound|cluster-transactions|transactions|stock-transactions]]`: kills a broker ROUNDS times under load and says whether anything
//! acknowledged was lost; with `clean` while it compacts logs;
//! with `commits` while offsets are committed and groups rebalance. With `cluster` three brokers are broken in every way, ROUNDS times; with
//! `cluster-transactions` while Kafka's own clients have transactions there. With `transactions` each round is a history of transactions with
//! faults of all kinds, which is checked; with `stock-transactions` Kafka's own clients take part.
//! With `power [ext4|xfs]` the power of its disk is cut ROUNDS times on each file system, which only root may do.
//! With `write-errors [ext4|xfs]` the disk also fails writes or flushes before each cut.
//! With `faults` each round injects several faults at once into three multi-core brokers.
//! With `operator [PROCEDURE]` an operator performs one procedure in each round.
//! With `names` nodes change their addresses while the name servers misbehave.
//! With `compound` a third of the rounds are of each of these three kinds.
//! With `upgrade` each round upgrades a cluster from the binary that `KELDA_BEFORE` names, and back.

use std::process::ExitCode;

use integration::chaos::killtransactions::Clients;
use integration::chaos::power_loss::{self, Faults};
use integration::harness::FileSystem;

pub(crate) fn main() -> ExitCode {
    let mut arguments = crate::arguments();
    let rounds = arguments.next().map_or(Ok(200), |text| text.parse());
    let seed = arguments.next().map_or_else(
        || {
            let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
            Ok(since.map_or(1, |since| u64::from(since.subsec_nanos())))
        },
        |text| text.parse(),
    );
    let (Ok(rounds), Ok(seed)) = (rounds, seed) else {
        return crate::usage_error("ROUNDS and SEED must be numbers");
    };
    println!("seed {seed}");
    match arguments.next().as_deref() {
        Some("power") => return power(rounds, seed, Faults::Cuts, arguments.next().as_deref()),
        Some("write-errors") => {
            return power(rounds, seed, Faults::ErrorsAndCuts, arguments.next().as_deref());
        }
        Some("clean") => return clean(rounds, seed),
        Some("commits") => return commits(rounds, seed),
        Some("cluster") => return cluster(rounds, seed),
        Some("upgrade") => return upgrade(rounds, seed),
        Some("faults") => return compound([rounds, 0, 0], seed, None),
        Some("operator") => return compound([0, rounds, 0], seed, arguments.next().as_deref()),
        Some("names") => return compound([0, 0, rounds], seed, None),
        Some("compound") => return compound([2, 1, 0].map(|more| (rounds + more) / 3), seed, None),
        Some("transactions") => return transactions(rounds, seed, Clients::Raw),
        Some("cluster-transactions") => return cluster_transactions(rounds, seed),
        Some("stock-transactions") => return transactions(rounds, seed, Clients::Stock),
        Some(other) => return crate::usage_error(&format!("unknown campaign {other:?}")),
        None => {}
    }
    match integration::chaos::killloop::run(rounds, seed, &[], None) {
        Ok(outcomes) => {
            println!(
                "{} kills, {} records acknowledged, {} batches sent again, back within {} ms at most",
                outcomes.rounds,
                outcomes.acked,
                outcomes.resent,
                outcomes.restart_max.as_millis()
            );
            for verdict in outcomes.verdicts.iter().take(20) {
                println!("{verdict}");
            }
            println!("{} faults", outcomes.verdicts.len());
            if outcomes.verdicts.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
        }
        Err(error) => {
            println!("{error:#}");
            ExitCode::FAILURE
        }
    }
}

fn power(rounds: u32, seed: u64, faults: Faults, only: Option<&str>) -> ExitCode {
    let kinds: &[_] = match only {
        None => &[FileSystem::Ext4, FileSystem::Xfs],
        Some("ext4") => &[FileSystem::Ext4],
        Some("xfs") => &[FileSystem::Xfs],
        Some(other) => return crate::usage_error(&format!("unknown file system {other:?}")),
    };
    for kind in kinds {
        match power_loss::run(*kind, faults, rounds, seed, &[]) {
            Ok(Some(summary)) => {
                println!("{kind:?}: {summary}");
                if !summary.verdicts.is_empty() {
                    summary.verdicts.iter().take(20).for_each(|verdict| println!("{verdict}"));
                    return ExitCode::FAILURE;
                }
            }
            // The harness has printed what is missing.
            Ok(None) => return ExitCode::FAILURE,
            Err(error) => {
                println!("{kind:?}: {error:#}");
                return ExitCode::FAILURE;
            }
        }
    }
    ExitCode::SUCCESS
}

fn clean(rounds: u32, seed: u64) -> ExitCode {
    match integration::chaos::killclean::run(rounds, seed) {
        Ok(outcomes) => {
            println!(
                "{} kills, {} while segments were cleaned, {} while they were put in place; {} records acknowledged, {} left",
                outcomes.rounds,
                outcomes.while_cleaning,
                outcomes.while_replacing,
                outcomes.acked,
                outcomes.left
            );
            ExitCode::SUCCESS
        }
        Err(error) => {
            println!("{error:#}");
            ExitCode::FAILURE
        }
    }
}

fn cluster(rounds: u32, seed: u64) -> ExitCode {
    match integration::chaos::killcluster::run(rounds, seed, &[]) {
        Ok(outcomes) => {
            println!(
                "{:?}: {} records acknowledged, {} batches sent again, all replicas in sync within {} ms at most",
                outcomes.faults,
                outcomes.acked,
                outcomes.resent,
                outcomes.healed_max.as_millis()
            );
            outcomes.verdicts.iter().take(20).for_each(|verdict| println!("{verdict}"));
            println!("{} anomalies", outcomes.verdicts.len());
            if outcomes.verdicts.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
        }
        Err(error) => {
            println!("{error:#}");
            ExitCode::FAILURE
        }
    }
}

fn upgrade(rounds: u32, seed: u64) -> ExitCode {
    let Some(released) = std::env::var_os("KELDA_BEFORE") else {
        println!("KELDA_BEFORE must name the binary to upgrade from");
        return ExitCode::FAILURE;
    };
    for round in 0..u64::from(rounds) {
        let summary =
            integration::chaos::killcluster::upgrade::run(released.as_ref(), seed + round);
        match summary.and_then(|it| Ok(it + &crate::upgrade_bucket::run(released.as_ref())?)) {
            Ok(summary) => println!("{summary}, 0 anomalies"),
            Err(error) => {
                println!("{error:#}");
                return ExitCode::FAILURE;
            }
        }
    }
    ExitCode::SUCCESS
}

fn compound([faults, procedures, mut names]: [u32; 3], seed: u64, name: Option<&str>) -> ExitCode {
    let mut run = || {
        if faults > 0 {
            println!("{:?}", integration::chaos::killcluster::compound::run(faults, seed)?);
        }
        if procedures > 0 {
            println!(
                "{:?}",
                integration::chaos::killcluster::operator::run(procedures, seed, name)?
            );
        }
        if names > 0 {
            let summary = integration::chaos::killcluster::names::run(names, seed)?;
            println!("{summary:?}");
            names = summary.episodes;
        }
        anyhow::Ok(())
    };
    match run() {
        Ok(()) => {
            println!("{} episodes, 0 anomalies", faults + procedures + names);
            ExitCode::SUCCESS
        }
        Err(error) => {
            println!("{error:#}");
            ExitCode::FAILURE
        }
    }
}

fn cluster_transactions(rounds: u32, seed: u64) -> ExitCode {
    match integration::chaos::killtransactions::cluster::run(rounds, seed, &[]) {
        Ok(outcomes) => {
            println!("{:?}: {} transactions committed", outcomes.faults, outcomes.committed);
            outcomes.verdicts.iter().take(20).for_each(|verdict| println!("{verdict}"));
            println!("{} anomalies {:?}", outcomes.verdicts.len(), outcomes.file);
            if outcomes.verdicts.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
        }
        Err(error) => {
            println!("{error:#}");
            ExitCode::FAILURE
        }
    }
}

fn commits(rounds: u32, seed: u64) -> ExitCode {
    match integration::chaos::killcommits::run(rounds, seed) {
        Ok(outcomes) => {
            println!(
                "{} kills, {} commits answered, {} assignments given to members; no committed offset went back",
                outcomes.rounds, outcomes.commits, outcomes.synced
            );
            ExitCode::SUCCESS
        }
        Err(error) => {
            println!("{error:#}");
            ExitCode::FAILURE
        }
    }
}

fn transactions(rounds: u32, seed: u64, clients: Clients) -> ExitCode {
    match integration::chaos::killtransactions::run(rounds, seed, clients) {
        Ok((counts, None)) => {
            println!("{counts:#?}\nno anomaly");
            ExitCode::SUCCESS
        }
        Ok((counts, Some(found))) => {
            println!("{counts:#?}\nseed {}: {} anomalies", found.seed, found.verdicts.len());
            for verdict in found.verdicts.iter().take(20) {
                println!("{verdict}");
            }
            println!("the history is in {}", found.file.display());
            ExitCode::FAILURE
        }
        Err(error) => {
            println!("{error:#}");
            ExitCode::FAILURE
        }
    }
}
