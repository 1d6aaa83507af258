//! What to measure, from the environment.

use std::env;
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};

use super::dimensions::DIMENSIONS;
use super::operations::{IDLE, OPERATIONS};
use super::targets::SCENARIOS;
use crate::figures::bench_directory;

pub(crate) struct Options {
    /// `GROWTH`; empty selects everything.
    names: Vec<String>,
    /// `GROWTH_SHRINK`.
    divisor: i32,
    /// `GROWTH_OUT`.
    pub(crate) folder: PathBuf,
}

fn variable(name: &str) -> Option<String> {
    env::var(name).ok().filter(|value| !value.is_empty())
}

fn dimension_names() -> impl Iterator<Item = &'static str> {
    DIMENSIONS.iter().map(|it| it.name)
}

fn operation_names() -> impl Iterator<Item = &'static str> {
    OPERATIONS.iter().map(|it| it.name).chain([IDLE])
}

impl Options {
    pub(crate) fn from_environment() -> Result<Self> {
        let names = variable("GROWTH").unwrap_or_default();
        let names: Vec<_> = names.split_terminator(',').map(|it| it.trim().to_owned()).collect();
        let known =
            ["matrix", "targets", "page", super::stored::NAME].into_iter().chain(dimension_names());
        let known = known.chain(operation_names()).chain(SCENARIOS.iter().map(|it| it.name));
        let known: Vec<_> = known.collect();
        for name in &names {
            ensure!(known.contains(&&**name), "GROWTH: {name:?} is none of {}", known.join(", "));
        }
        let divisor = variable("GROWTH_SHRINK").map_or(Some(1), |it| it.parse().ok());
        let divisor = divisor.filter(|it| *it > 0).context("GROWTH_SHRINK must be at least 1")?;
        let folder = variable("GROWTH_OUT").map_or_else(bench_directory, |it| Ok(it.into()))?;
        Ok(Self { names, divisor, folder })
    }

    fn has(&self, name: &str) -> bool {
        self.names.iter().any(|it| it == name)
    }

    /// Named dimensions and operations restrict each other.
    pub(crate) fn wants_cell(&self, dimension: &str, operation: &str) -> bool {
        let by_dimension = dimension_names().any(|name| self.has(name));
        let by_operation = operation_names().any(|name| self.has(name));
        if !by_dimension && !by_operation {
            return self.names.is_empty() || self.has("matrix");
        }
        (!by_dimension || self.has(dimension)) && (!by_operation || self.has(operation))
    }

    pub(crate) fn wants_scenario(&self, name: &str) -> bool {
        self.names.is_empty() || self.has("targets") || self.has(name)
    }

    /// A size in this run.
    pub(crate) fn size(&self, full: i32) -> i32 {
        (full / self.divisor).max(1)
    }

    pub(crate) fn is_full_size(&self) -> bool {
        self.divisor == 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn selecting(names: &[&str]) -> Options {
        let names = names.iter().map(|it| (*it).to_owned()).collect();
        Options { names, divisor: 1, folder: PathBuf::new() }
    }

    #[test]
    fn dimensions_and_operations_restrict_each_other() {
        let both = selecting(&["segments", "roll"]);
        assert!(both.wants_cell("segments", "roll"));
        assert!(!both.wants_cell("segments", "produce") && !both.wants_cell("cores", "roll"));
        assert!(!both.wants_scenario("failover"));
        assert!(selecting(&["roll"]).wants_cell("cores", "roll"));
        assert!(!selecting(&["failover"]).wants_cell("cores", "roll"));
    }
}
