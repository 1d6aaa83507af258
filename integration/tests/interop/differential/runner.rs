//! Starts the brokers and runs sequences concurrently.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, LazyLock, Mutex, MutexGuard, PoisonError};

use anyhow::{Result, anyhow};
use integration::differences::{self, IntendedDifference};
use integration::harness::{Broker, Kind};
use serde_json::json;

use super::report::Report;
use super::schema::{self, Apis};
use super::sequence::{Diverged, Sequence};
use super::workload::Workload;

const CONCURRENT_SEQUENCES: usize = 12;

/// What the sequences of one run share.
pub(super) struct Run {
    pub(super) apis: &'static Apis,
    pub(super) intended: Vec<IntendedDifference>,
    pub(super) kafka: SocketAddr,
    pub(super) kelda: SocketAddr,
    /// Separates the names of runs that share a Kafka broker.
    pub(super) tag: String,
    pub(super) is_traced: bool,
    report: Mutex<Report>,
}

impl Run {
    pub(super) fn report(&self) -> MutexGuard<'_, Report> {
        self.report.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Starts a broker with `broker.properties` and `extra`.
pub(super) fn start(kind: Kind, extra: &[(&str, &str)]) -> Broker {
    let lines = include_str!("broker.properties").lines().filter(|line| !line.starts_with('#'));
    let mut settings: Vec<_> = lines.filter_map(|line| line.split_once('=')).collect();
    settings.extend((kind == Kind::Kelda).then_some(("kelda.cores", "3")));
    settings.extend(extra);
    Broker::start_kind(kind, &settings)
}

/// Runs one sequence for each seed. A single seed prints its trace.
pub(super) fn run(kafka: &str, kelda: &str, tag: &str, seeds: &[u64]) -> Result<Report> {
    static APIS: LazyLock<Result<Apis>> = LazyLock::new(schema::load);
    let run = Arc::new(Run {
        apis: APIS.as_ref().map_err(|error| anyhow!("{error:#}"))?,
        intended: differences::intended()?,
        kafka: kafka.parse()?,
        kelda: kelda.parse()?,
        tag: tag.to_owned(),
        is_traced: seeds.len() == 1,
        report: Mutex::default(),
    });
    await_coordinators(&mut Sequence::new(&run, u64::MAX))?;
    let next = AtomicUsize::new(0);
    std::thread::scope(|scope| {
        for _ in 0..CONCURRENT_SEQUENCES {
            scope.spawn(|| {
                while let Some(seed) = seeds.get(next.fetch_add(1, Ordering::Relaxed)) {
                    run_sequence(&mut Sequence::new(&run, *seed));
                    run.report().sequences += 1;
                }
            });
        }
    });
    Ok(std::mem::take(&mut run.report()))
}

fn run_sequence(s: &mut Sequence) {
    let mut workload = Workload::default();
    let outcome = workload.run(s);
    let cleaned = workload.clean_up(s);
    match outcome.and(cleaned) {
        Err(error) if !error.is::<Diverged>() => {
            let message = format!("{error:#}");
            s.fail(format!("error: {message:.32}"), &message);
        }
        _ => {}
    }
}

/// Creates the coordinator topics and waits until they are loaded.
fn await_coordinators(s: &mut Sequence) -> Result<()> {
    for key_type in 0..3 {
        let request =
            json!({"KeyType": key_type, "CoordinatorKeys": ["g:AAAAAAAAAAAAAAAAAAAAAg:0"]});
        s.until("FindCoordinator", 6, request, |it| it["Coordinators"][0]["ErrorCode"] == 0)?;
    }
    s.sync_metadata()?;
    for api in ["ListGroups", "ListTransactions"] {
        s.until(api, 0, json!({}), |it| it["ErrorCode"] == 0)?;
    }
    s.until("InitProducerId", 0, json!({"TransactionalId": null}), |it| it["ErrorCode"] == 0)?;
    Ok(())
}
