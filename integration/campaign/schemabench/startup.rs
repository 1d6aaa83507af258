//! Start time and memory with the registry off, against an earlier release.

use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use integration::harness::{Broker, Kind, build_kelda};
use integration::wire::Client;

use super::{Scale, megabytes, row, version};

const IDLE: Duration = Duration::from_millis(300);

/// Milliseconds until a new broker serves, and its resident and anonymous memory.
fn start(binary: &Path) -> Result<[f64; 3]> {
    let mut broker = Broker::configured(Kind::Kelda, &[]);
    broker.set_program(Some(binary.to_owned()));
    let start = Instant::now();
    broker.spawn();
    // The backoff of the harness is too coarse for this measurement.
    while !Client::connect(&broker.address()).is_ok_and(|mut it| it.metadata_has_brokers()) {
        ensure!(broker.is_running() && start.elapsed().as_secs() < 60, "{}", broker.log_tail());
        sleep(Duration::from_micros(200));
    }
    let milliseconds = start.elapsed().as_secs_f64() * 1e3;
    sleep(IDLE);
    Ok([milliseconds, megabytes(&broker, "VmRSS")?, megabytes(&broker, "RssAnon")?])
}

pub(crate) fn measure(scale: Scale, baseline: &Path) -> Result<String> {
    // How a file entered the page cache affects how much of it is mapped, so both are fresh copies.
    let folder = tempfile::tempdir()?;
    let [old, new] = ["old", "new"].map(|name| folder.path().join(name));
    for (from, to) in [(baseline, &old), (&build_kelda(), &new)] {
        std::fs::copy(from, to)?;
        std::fs::File::open(to)?.sync_all()?;
    }
    let rounds = scale.rounds * 3;
    let (before, now): (Vec<_>, Vec<_>) =
        (0..rounds).map(|_| Ok((start(&old)?, start(&new)?))).collect::<Result<_>>()?;
    Ok(format!(
        "\n## With the registry off\n\n\
         The two binaries alternate for {rounds} starts each on an empty directory. A start ends \
         when Metadata lists\nthe broker, and memory is read {IDLE:?} later. Resident memory \
         includes the mapped pages of the binary.\n\n\
         | Binary | Start, ms | Resident, MB | Anonymous, MB |\n| --- | --: | --: | --: |\n{}{}",
        row(&format!("Baseline ({})", version(baseline)?), &before, [1; 3]),
        row("This build", &now, [1; 3]),
    ))
}
