//! growth.jsonl: the latest measurement of each row, one on each line.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};
use integration::harness::{build_kelda, run};
use integration::stored_size::Cost;
use serde::{Deserialize, Serialize};

use super::counts::{Count, Counts, figure};
use super::page;

/// One operation against one dimension in one durability mode.
#[derive(Serialize, Deserialize)]
pub(crate) struct Cell {
    pub(crate) dimension: String,
    pub(crate) operation: String,
    pub(crate) mode: String,
    pub(crate) sizes: [i32; 3],
    /// The cost at each size; `None` if the measurement failed.
    pub(crate) costs: [Option<Counts>; 3],
    pub(crate) run: String,
}

/// The result of a target.
#[derive(Serialize, Deserialize)]
pub(crate) struct Outcome {
    pub(crate) target: String,
    /// `None` if the measurement failed.
    pub(crate) value: Option<f64>,
    /// The sizes and figures that the value comes from.
    pub(crate) detail: String,
    pub(crate) is_full_size: bool,
    pub(crate) run: String,
}

/// One operation on a log of each of `stored::GIB`.
#[derive(Serialize, Deserialize)]
pub(crate) struct Stored {
    pub(crate) stored: String,
    pub(crate) gib: [i64; 3],
    pub(crate) costs: [Cost; 3],
    pub(crate) run: String,
}

#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum Row {
    Cell(Cell),
    Outcome(Outcome),
    Stored(Stored),
}

pub(crate) struct Results {
    folder: PathBuf,
    rows: Vec<Row>,
    failures: usize,
}

impl Cell {
    pub(crate) fn new(dimension: &str, operation: &str, mode: &str, sizes: [i32; 3]) -> Self {
        let [dimension, operation, mode] = [dimension, operation, mode].map(str::to_owned);
        Self { dimension, operation, mode, sizes, costs: Default::default(), run: String::new() }
    }

    pub(crate) fn record(&mut self, step: usize, mut cost: Option<Counts>) {
        for value in cost.iter_mut().flat_map(Counts::values_mut) {
            *value = (*value * 100.0).round() / 100.0;
        }
        self.costs[step] = cost;
    }

    /// The counts that grow from the smallest size to the largest.
    pub(crate) fn growing(&self) -> Vec<Count> {
        let [Some(small), _, Some(large)] = &self.costs else { return Vec::new() };
        Count::ALL.into_iter().filter(|count| count.grows(small, large)).collect()
    }

    /// A count at each size.
    pub(crate) fn series(&self, count: Count) -> String {
        let values = self.costs.each_ref().map(|cost| cost.as_ref()?.get(&count).copied());
        values.map(|value| value.map_or_else(|| "failed".to_owned(), figure)).join(" → ")
    }
}

impl Row {
    fn key(&self) -> [&str; 3] {
        match self {
            Self::Cell(cell) => [&cell.dimension, &cell.operation, &cell.mode],
            Self::Outcome(outcome) => ["", &outcome.target, ""],
            Self::Stored(stored) => ["stored", &stored.stored, ""],
        }
    }
}

/// The date, the broker and the machine of a measurement.
fn describe_run() -> Result<String> {
    let output = |command: &mut Command| run(command, Duration::from_secs(10));
    let date = output(Command::new("date").args(["-u", "+%F"]))?;
    let version = output(Command::new(build_kelda()).arg("--version"))?;
    let cpus = fs::read_to_string("/proc/cpuinfo")?;
    let model = cpus.lines().find_map(|line| line.strip_prefix("model name")?.split_once(": "));
    let model = model.map_or("CPU", |(_, model)| model);
    let count = std::thread::available_parallelism()?;
    let kernel = fs::read_to_string("/proc/sys/kernel/osrelease")?;
    let is_debug = build_kelda().parent().is_some_and(|it| it.ends_with("debug"));
    let version = format!("{}{}", version.trim(), if is_debug { " (unoptimised)" } else { "" });
    Ok(format!("{}, {version}, {count} x {model}, Linux {}", date.trim(), kernel.trim()))
}

impl Results {
    pub(crate) fn open(folder: &Path) -> Result<Self> {
        fs::create_dir_all(folder)?;
        let text = match fs::read_to_string(folder.join("growth.jsonl")) {
            Err(error) if error.kind() == ErrorKind::NotFound => String::new(),
            text => text?,
        };
        let rows = text.lines().map(serde_json::from_str).collect::<Result<_, _>>();
        Ok(Self { folder: folder.to_owned(), rows: rows.context("growth.jsonl")?, failures: 0 })
    }

    pub(crate) fn cells(&self) -> impl Iterator<Item = &Cell> {
        self.rows.iter().filter_map(|row| if let Row::Cell(it) = row { Some(it) } else { None })
    }

    pub(crate) fn outcomes(&self) -> impl Iterator<Item = &Outcome> {
        self.rows.iter().filter_map(|row| if let Row::Outcome(it) = row { Some(it) } else { None })
    }

    pub(crate) fn stored(&self) -> impl Iterator<Item = &Stored> {
        self.rows.iter().filter_map(|row| if let Row::Stored(it) = row { Some(it) } else { None })
    }

    /// The rows of this run that failed.
    pub(crate) fn failures(&self) -> usize {
        self.failures
    }

    pub(crate) fn record_cells(&mut self, cells: Vec<Cell>) -> Result<()> {
        let run = describe_run()?;
        for cell in cells {
            self.failures += usize::from(cell.costs.contains(&None));
            self.replace(Row::Cell(Cell { run: run.clone(), ..cell }));
        }
        self.save()
    }

    pub(crate) fn record_outcome(&mut self, outcome: Outcome) -> Result<()> {
        self.failures += usize::from(outcome.value.is_none());
        self.replace(Row::Outcome(Outcome { run: describe_run()?, ..outcome }));
        self.save()
    }

    pub(crate) fn record_stored(&mut self, rows: impl Iterator<Item = Stored>) -> Result<()> {
        let run = describe_run()?;
        rows.for_each(|row| self.replace(Row::Stored(Stored { run: run.clone(), ..row })));
        self.save()
    }

    fn replace(&mut self, row: Row) {
        match self.rows.iter_mut().find(|old| old.key() == row.key()) {
            Some(old) => *old = row,
            None => self.rows.push(row),
        }
    }

    /// Writes the data file and the page.
    pub(crate) fn save(&self) -> Result<()> {
        let lines = self.rows.iter().map(|row| Ok(serde_json::to_string(row)? + "\n"));
        fs::write(self.folder.join("growth.jsonl"), lines.collect::<Result<String>>()?)?;
        Ok(fs::write(self.folder.join("growth.md"), page::render(self))?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(operation: &str, cpu: [Option<f64>; 3]) -> Row {
        let costs = cpu.map(|cpu| Some(Counts::from([(Count::CpuUs, cpu?)])));
        Row::Cell(Cell { costs, ..Cell::new("partitions", operation, "fsync", [1, 10, 100]) })
    }

    #[test]
    fn a_later_run_replaces_only_its_own_rows_even_if_it_fails() -> Result<()> {
        let folder = tempfile::tempdir()?;
        let mut first = Results::open(folder.path())?;
        first.replace(row("produce", [Some(100.0), Some(200.0), Some(700.0)]));
        first.replace(row("roll", [Some(100.0), Some(100.0), Some(900.0)]));
        first.save()?;
        let mut second = Results::open(folder.path())?;
        second.replace(row("roll", [Some(100.0), None, None]));
        second.save()?;
        let page = fs::read_to_string(folder.path().join("growth.md"))?;
        assert!(page.contains("| `produce` | **7** |"), "{page}");
        assert!(page.contains("| `roll` | failed |") && !page.contains("900"), "{page}");
        Ok(())
    }
}
