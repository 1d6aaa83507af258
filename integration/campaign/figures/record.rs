//! The results file of one part: the binary, the machine, and the value of each round.

use std::collections::BTreeMap;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};
use aws_lc_rs::digest::{SHA256, digest};
use integration::harness::run;
use serde::{Deserialize, Serialize};

use super::PARTS;

/// The value of each round, by `LOAD.MEASURE` and entrant.
pub(crate) type Figures = BTreeMap<String, BTreeMap<String, Vec<f64>>>;

/// What was measured, and where.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Origin {
    /// The output of `kelda --version`.
    pub(super) version: String,
    pub(super) commit: Option<String>,
    pub(super) sha256: String,
    pub(super) machine: String,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Record {
    pub(super) part: String,
    pub(super) origin: Origin,
    pub(super) date: String,
    pub(super) is_driver_optimised: bool,
    pub(super) rounds: usize,
    #[serde(skip_serializing)]
    pub(super) figures: Figures,
}

impl Origin {
    /// The commit is the one that the binary prints. A release prints none, so `BENCH_COMMIT` names it.
    pub(super) fn of(binary: &Path) -> Result<Self> {
        let bytes = fs::read(binary).with_context(|| binary.display().to_string())?;
        let sum = digest(&SHA256, &bytes);
        let version = run(Command::new(binary).arg("--version"), Duration::from_secs(30))?;
        let given = std::env::var("BENCH_COMMIT").ok().filter(|it| !it.is_empty());
        Ok(Self {
            commit: commit_in(&version).map(str::to_owned).or(given),
            version: version.trim().to_owned(),
            sha256: sum.as_ref().iter().map(|byte| format!("{byte:02x}")).collect(),
            machine: machine()?,
        })
    }

    /// Whether figures of both may stand on the pages together.
    pub(super) fn is_same_run(&self, other: &Self) -> bool {
        self.sha256 == other.sha256 && self.machine == other.machine
    }
}

fn commit_in(version: &str) -> Option<&str> {
    let mut words = version.split(|c: char| !c.is_ascii_alphanumeric());
    words.find(|word| word.len() >= 7 && word.chars().all(|c| c.is_ascii_hexdigit()))
}

fn machine() -> Result<String> {
    let field = |path: &str, name: &str| {
        let text = fs::read_to_string(path).ok()?;
        let line = text.lines().find(|line| line.starts_with(name))?;
        Some(line.split_once(':')?.1.trim().to_owned())
    };
    let memory = field("/proc/meminfo", "MemTotal").context("no MemTotal in /proc/meminfo")?;
    Ok(format!(
        "{} CPUs ({}), {:.0} GiB of memory, Linux {}",
        std::thread::available_parallelism()?,
        field("/proc/cpuinfo", "model name").as_deref().unwrap_or(std::env::consts::ARCH),
        memory.trim_end_matches(" kB").parse::<f64>()? / f64::from(1 << 20),
        fs::read_to_string("/proc/sys/kernel/osrelease")?.trim(),
    ))
}

impl Record {
    pub(super) fn path(directory: &Path, part: &str) -> PathBuf {
        directory.join(format!("{part}.json"))
    }

    pub(super) fn read(directory: &Path, part: &str) -> Result<Option<Self>> {
        let path = Self::path(directory, part);
        match fs::read(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            bytes => serde_json::from_slice(&bytes?).with_context(|| path.display().to_string()),
        }
    }

    /// Writes one line for each figure.
    pub(super) fn write(&self, directory: &Path) -> Result<()> {
        let line = |(id, row)| Ok(format!("    \"{id}\": {}", serde_json::to_string(row)?));
        let lines = self.figures.iter().map(line).collect::<Result<Vec<_>>>()?.join(",\n");
        let head = serde_json::to_string_pretty(self)?;
        let head = head.strip_suffix("\n}").context("a record is an object")?;
        fs::create_dir_all(directory)?;
        let text = format!("{head},\n  \"figures\": {{\n{lines}\n  }}\n}}\n");
        Ok(fs::write(Self::path(directory, &self.part), text)?)
    }

    /// The rounds of a figure; none if it was not measured.
    pub(super) fn values(&self, figure: &str, entrant: &str) -> &[f64] {
        self.figures.get(figure).and_then(|row| row.get(entrant)).map_or(&[], Vec::as_slice)
    }
}

/// The results files in a directory, in the order of the parts.
pub(super) fn read_all(directory: &Path) -> Result<Vec<Record>> {
    PARTS.iter().filter_map(|part| Record::read(directory, part).transpose()).collect()
}

pub(crate) fn median(values: &[f64]) -> Option<f64> {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    let low = sorted.len().checked_sub(1)? / 2;
    Some(f64::midpoint(sorted[low], sorted[sorted.len() / 2]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_median_of_an_even_count_lies_between_the_middle_rounds() {
        assert_eq!(median(&[9.0, 1.0, 2.0]), Some(2.0));
        assert_eq!(median(&[9.0, 1.0, 2.0, 4.0]), Some(3.0));
        assert_eq!(median(&[]), None);
    }

    #[test]
    fn only_a_build_between_releases_names_its_commit() {
        assert_eq!(commit_in("kelda 0.5.0+a5d84fae\n"), Some("a5d84fae"));
        assert_eq!(commit_in("kelda 0.5.0 (a5d84fae)\n"), Some("a5d84fae"));
        assert_eq!(commit_in("kelda 0.5.0\n"), None);
    }
}
