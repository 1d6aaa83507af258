//! Collects the figures of one part while it runs.
//!
//! A full run is kept in `target/bench/CHECKSUM`, from where it can be published. A trial is kept in
//! `target/bench/trial`, and is never published.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use integration::harness::repository;

use super::record::{Figures, Origin, Record};
use super::{ROUNDS_MIN, pages, report, tables};

pub(super) const UNKNOWN_COMMIT: &str =
    "the binary does not print its commit, and BENCH_COMMIT does not name it";

pub(crate) struct Recorder {
    record: Record,
    /// The figures of earlier commands for this part and binary. A load that runs again replaces its own.
    earlier: Figures,
    directory: PathBuf,
    /// Why this run cannot be published.
    trial: Option<&'static str>,
}

/// `target/bench`.
pub(crate) fn bench_directory() -> Result<PathBuf> {
    let driver = std::env::current_exe()?;
    Ok(driver.ancestors().nth(2).context("the driver is in no target directory")?.join("bench"))
}

pub(super) fn directory_of(origin: &Origin) -> Result<PathBuf> {
    Ok(bench_directory()?.join(format!("{:.12}", origin.sha256)))
}

/// Publishes the finished parts of a binary, unless the pages would then mix binaries.
pub(super) fn publish(origin: &Origin) -> Result<()> {
    match &pages::publish(&repository(), &directory_of(origin)?, origin)?[..] {
        [] => println!("docs/bench and README.md have every finished part of {}", origin.version),
        parts => println!(
            "not published, because the pages hold another run until these parts have run too: {}",
            parts.join(", ")
        ),
    }
    Ok(())
}

impl Recorder {
    /// `trial` is the reason why the run cannot be published, if the caller knows one.
    pub(crate) fn start(
        part: &str,
        binary: &Path,
        rounds: usize,
        trial: Option<&'static str>,
    ) -> Result<Self> {
        let origin = Origin::of(binary)?;
        let trial = trial
            .or_else(|| (rounds < ROUNDS_MIN).then_some("it has fewer than three rounds"))
            .or_else(|| origin.commit.is_none().then_some(UNKNOWN_COMMIT));
        let (directory, earlier) = if let Some(reason) = trial {
            eprintln!("this run will not be published, because {reason}");
            (bench_directory()?.join("trial"), None)
        } else {
            let directory = directory_of(&origin)?;
            let earlier = Record::read(&directory, part)?;
            (directory, earlier.filter(|it| it.origin.is_same_run(&origin) && it.rounds == rounds))
        };
        let record = Record {
            part: part.to_owned(),
            origin,
            date: jiff::Timestamp::now().strftime("%F").to_string(),
            is_driver_optimised: !cfg!(debug_assertions),
            rounds,
            figures: Figures::new(),
        };
        let earlier = earlier.map(|it| it.figures).unwrap_or_default();
        Ok(Self { record, earlier, directory, trial })
    }

    /// Keeps a trial in another directory.
    pub(crate) fn set_directory(&mut self, directory: &Path) {
        directory.clone_into(&mut self.directory);
    }

    /// Adds the value of one round.
    pub(crate) fn note(&mut self, figure: &str, entrant: &str, value: f64) {
        if !value.is_finite() {
            eprintln!("{figure} of {entrant} has no value: {value}");
            return;
        }
        let row = self.record.figures.entry(figure.to_owned()).or_default();
        row.entry(entrant.to_owned()).or_default().push((value * 1e4).round() / 1e4);
    }

    pub(crate) fn note_all(&mut self, load: &str, entrant: &str, measures: &[(&str, f64)]) {
        for (measure, value) in measures {
            self.note(&format!("{load}.{measure}"), entrant, *value);
        }
    }

    fn merged(&self) -> Record {
        let mut figures = self.earlier.clone();
        figures.extend(self.record.figures.clone());
        Record { figures, ..self.record.clone() }
    }

    /// Writes the results file, so that a later failure loses nothing.
    pub(crate) fn save(&self) -> Result<()> {
        self.merged().write(&self.directory)
    }

    /// Prints the figures, and publishes them if the part is finished. `describe` gives a figure's title.
    pub(crate) fn finish(self, describe: impl Fn(&str) -> Option<String>) -> Result<()> {
        let record = self.merged();
        record.write(&self.directory)?;
        let (text, path) = (
            report::render(&record.figures, describe),
            Record::path(&self.directory, &record.part),
        );
        fs::write(path.with_extension("md"), &text)?;
        println!("\n{text}\nwrote {}", path.display());
        if let Some(plot) = crate::bench::latency_plot(&record.figures) {
            fs::write(self.directory.join("latency.svg"), plot)?;
        }
        match (self.trial, &tables::missing(&record)[..]) {
            (Some(reason), _) => println!("not published, because {reason}"),
            (None, []) => publish(&record.origin)?,
            (None, missing) => {
                println!(
                    "not published, because these figures lack rounds: {}",
                    missing.join(", ")
                );
            }
        }
        Ok(())
    }
}
