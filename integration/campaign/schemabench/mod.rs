//! Measures the schema registry: `schemabench [BASELINE] [--quick]`. See docs/bench/schema-registry.md.
//!
//! BASELINE is another `kelda` binary, whose start without a registry is compared too.

mod catalog;
mod produce;
mod startup;

use std::fs;

use anyhow::{Context, Result, ensure};
use integration::harness::{Broker, build_kelda};
use integration::usage;

use crate::figures::Recorder;

const KELDA: &str = "kelda";

/// The size of a run.
#[derive(Clone, Copy)]
struct Scale {
    schemas: usize,
    rounds: usize,
}

pub(crate) fn main() -> Result<()> {
    let (quick, others): (Vec<_>, Vec<_>) = crate::arguments().partition(|it| it == "--quick");
    ensure!(others.len() <= 1, "usage: schemabench [BASELINE] [--quick]");
    let baseline = others.first().map(|it| fs::canonicalize(it).with_context(|| it.clone()));
    let baseline = baseline.transpose()?;
    let scale = if quick.is_empty() {
        Scale { schemas: 100_000, rounds: 5 }
    } else {
        Scale { schemas: 2_000, rounds: 1 }
    };
    let trial = baseline.is_some().then_some("it compares two binaries");
    let mut recorder = Recorder::start("schemas", &build_kelda(), scale.rounds, trial)?;
    catalog::measure(scale, &mut recorder)?;
    produce::measure(scale, &mut recorder)?;
    if let Some(baseline) = baseline {
        startup::measure(scale, &baseline, &mut recorder)?;
    }
    recorder.finish(|id| {
        let is_lookup = id.starts_with("plaintext") || id.starts_with("secured");
        let unit = match id.split_once('.')?.1 {
            "rate" if is_lookup => "lookups per second",
            "cpu" if is_lookup => "lookups per CPU-second",
            "rate" => "MB per second",
            "cpu" => "MB per CPU-second",
            "overhead" => "memory for each byte of text",
            "memory" | "peak" | "anonymous" => "MB",
            unit => unit,
        };
        Some(unit.to_owned())
    })
}

fn cpu_seconds(broker: &Broker) -> Result<f64> {
    Ok(usage::cpu_time(broker.pid().context("the broker is down")?)?.as_secs_f64())
}

/// A memory field of the broker's `status` file in MB.
fn megabytes(broker: &Broker, field: &str) -> Result<f64> {
    let kibibytes = usage::field(broker.pid().context("the broker is down")?, "status", field)?;
    Ok(kibibytes as f64 * 1024.0 / 1e6)
}
