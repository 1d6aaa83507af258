//! The long checks of the backup: exact results after restores, and the cost of each backup.
//!
//! An argument is `CELL` or `CELL=COUNT`. The count is of restores for `exact`, and of backups for
//! `requests` and `growth`. Without arguments, all cells run.

mod exact;
mod growth;
mod progress;
mod requests;
mod restore;
mod single_node;

use std::time::Instant;

use anyhow::{Context, Result, ensure};

#[derive(Clone, Copy)]
struct Cell {
    name: &'static str,
    count: u32,
    run: fn(u32) -> Result<()>,
}

const CELLS: [Cell; 3] = [
    Cell { name: "exact", count: 10, run: exact::run },
    // Long enough to include the periodic rewrite of each slow partition's objects.
    Cell { name: "requests", count: 300, run: requests::run },
    Cell { name: "growth", count: 10_000, run: growth::run },
];

impl Cell {
    fn parse(argument: &str) -> Result<Self> {
        let (name, count) =
            argument.split_once('=').map_or((argument, None), |it| (it.0, Some(it.1)));
        let cell = CELLS.into_iter().find(|cell| cell.name == name);
        let cell = cell.with_context(|| format!("{name} is not exact, requests or growth"))?;
        let count = count.map_or(Some(cell.count), |it| it.parse().ok()).filter(|it| *it > 0);
        let count = count.with_context(|| format!("{argument} needs a positive count"))?;
        Ok(Self { count, ..cell })
    }
}

/// Runs the selected cells, and prints their figures.
///
/// # Errors
/// An argument is invalid, or a cell has failed or missed its target.
pub fn run(arguments: &[String]) -> Result<()> {
    let selected = arguments.iter().map(|it| Cell::parse(it)).collect::<Result<Vec<_>>>()?;
    let mut failed = Vec::new();
    for cell in if selected.is_empty() { CELLS.to_vec() } else { selected } {
        let start = Instant::now();
        let result = (cell.run)(cell.count);
        let seconds = start.elapsed().as_secs();
        match result {
            Ok(()) => println!("{}: passed in {seconds} s", cell.name),
            Err(error) => {
                println!("{}: FAILED after {seconds} s: {error:#}", cell.name);
                failed.push(cell.name);
            }
        }
    }
    ensure!(failed.is_empty(), "failed cells: {}", failed.join(", "));
    Ok(())
}
