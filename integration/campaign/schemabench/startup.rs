//! Start time and memory with the registry off, against another binary.

use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use integration::harness::{Broker, Kind, build_kelda};
use integration::wire::Client;

use super::{KELDA, Scale, megabytes};
use crate::figures::Recorder;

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

pub(crate) fn measure(scale: Scale, baseline: &Path, recorder: &mut Recorder) -> Result<()> {
    // How a file entered the page cache affects how much of it is mapped, so both are fresh copies.
    let folder = tempfile::tempdir()?;
    let [old, new] = ["old", "new"].map(|name| folder.path().join(name));
    for (from, to) in [(baseline, &old), (&build_kelda(), &new)] {
        std::fs::copy(from, to)?;
        std::fs::File::open(to)?.sync_all()?;
    }
    for _ in 0..scale.rounds * 3 {
        for (entrant, binary) in [("before", &old), (KELDA, &new)] {
            let [ms, memory, anonymous] = start(binary)?;
            recorder.note_all(
                "off",
                entrant,
                &[("ms", ms), ("memory", memory), ("anonymous", anonymous)],
            );
        }
    }
    Ok(())
}
