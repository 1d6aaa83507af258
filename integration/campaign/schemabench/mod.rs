//! Measures the schema registry: `schemabench BASELINE [--quick]`.
//!
//! BASELINE is the `kelda` binary of an earlier release. Prints the results, and writes them to
//! `docs/bench/schema-registry.md` in the working directory unless the run is quick.

mod catalog;
mod produce;
mod startup;

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use integration::harness::{Broker, build_kelda, run};
use integration::usage;

/// The size of a run.
#[derive(Clone, Copy)]
struct Scale {
    schemas: usize,
    rounds: usize,
}

pub(crate) fn main() -> Result<()> {
    let arguments: Vec<_> = crate::arguments().collect();
    let (baseline, scale, path) = match &arguments[..] {
        [baseline] => {
            let folder =
                fs::canonicalize("docs/bench").context("run this in the repository's root")?;
            (
                baseline,
                Scale { schemas: 100_000, rounds: 5 },
                Some(folder.join("schema-registry.md")),
            )
        }
        [baseline, flag] if flag == "--quick" => {
            (baseline, Scale { schemas: 2_000, rounds: 1 }, None)
        }
        _ => bail!("usage: schemabench BASELINE [--quick]"),
    };
    let baseline = fs::canonicalize(baseline).with_context(|| baseline.clone())?;
    let mut page = String::new();
    let mut add = |section: String| {
        print!("{section}");
        page += &section;
    };
    add(introduction()?);
    add(catalog::measure(scale)?);
    add(produce::measure(scale)?);
    add(startup::measure(scale, &baseline)?);
    path.map_or(Ok(()), |path| Ok(fs::write(path, page)?))
}

fn introduction() -> Result<String> {
    let cpus = fs::read_to_string("/proc/cpuinfo")?;
    let model = cpus.lines().find_map(|line| line.strip_prefix("model name")?.split_once(": "));
    Ok(format!(
        "# Schema registry benchmark\n\n\
         `make bench-schemas` generates this page. One broker with `kelda.cores=1` and the load \
         generator share\na machine. A cell is the median of the rounds, with their range in \
         parentheses. CPU time is the\nbroker's, in user and kernel mode.\n\n\
         Measured on {} with {}, {} x {}, Linux {}.\n",
        jiff::Timestamp::now().strftime("%F"),
        version(&build_kelda())?,
        std::thread::available_parallelism()?,
        model.map_or("CPU", |(_, model)| model),
        fs::read_to_string("/proc/sys/kernel/osrelease")?.trim(),
    ))
}

fn version(binary: &Path) -> Result<String> {
    let output = run(Command::new(binary).arg("--version"), Duration::from_secs(10))?;
    Ok(format!("Kelda {}", output.split_whitespace().nth(1).context("no version")?))
}

fn cpu_seconds(broker: &Broker) -> Result<f64> {
    Ok(usage::cpu_time(broker.pid().context("the broker is down")?)?.as_secs_f64())
}

/// A memory field of the broker's `status` file in MB.
fn megabytes(broker: &Broker, field: &str) -> Result<f64> {
    let kibibytes = usage::field(broker.pid().context("the broker is down")?, "status", field)?;
    Ok(kibibytes as f64 * 1024.0 / 1e6)
}

/// A table row with the median and range of each column of `rounds`.
fn row<const N: usize>(title: &str, rounds: &[[f64; N]], decimals: [usize; N]) -> String {
    let cells = decimals.into_iter().enumerate().map(|(column, places)| {
        let mut values: Vec<_> = rounds.iter().map(|round| round[column]).collect();
        values.sort_by(f64::total_cmp);
        let [low, median, high] = [0, values.len() / 2, values.len() - 1].map(|at| values[at]);
        format!("{median:.places$} ({low:.places$}–{high:.places$})")
    });
    format!("| {title} | {} |\n", cells.collect::<Vec<_>>().join(" | "))
}
