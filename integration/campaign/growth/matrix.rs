//! Runs every operation against every dimension.

use std::time::Instant;

use anyhow::Result;

use super::counts::{Count, Counts, figure};
use super::dimensions::{DIMENSIONS, Dimension};
use super::isolated;
use super::operations::{IDLE, OPERATIONS};
use super::options::Options;
use super::results::{Cell, Results};
use super::rig::Rig;
use super::sampler::{Effort, Sampler};

pub(crate) const MODES: [&str; 2] = ["fsync", "page-cache"];
pub(crate) const FACTORS: [i32; 3] = [1, 10, 100];

pub(crate) fn run(options: &Options, results: &mut Results) -> Result<()> {
    for dimension in DIMENSIONS {
        let sizes = FACTORS.map(|factor| factor * options.size(dimension.usual));
        let names = [IDLE].into_iter().chain(OPERATIONS.iter().map(|it| it.name));
        let names = names.filter(|name| options.wants_cell(dimension.name, name));
        let new = |name| MODES.map(|mode| Cell::new(dimension.name, name, mode, sizes));
        let mut cells: Vec<_> = names.flat_map(new).collect();
        if cells.is_empty() {
            continue;
        }
        let start = Instant::now();
        if let Err(error) = isolated(|| measure_dimension(dimension, sizes, &mut cells)) {
            println!("{} failed: {error:#}", dimension.name);
        }
        for cell in &cells {
            for count in cell.growing() {
                let (operation, mode, values) = (&cell.operation, &cell.mode, cell.series(count));
                println!("GROWS {} {operation} {mode}: {} {values}", dimension.name, count.title());
            }
        }
        println!("{} took {:.0?}", dimension.name, start.elapsed());
        results.record_cells(cells)?;
    }
    Ok(())
}

fn measure_dimension(dimension: &Dimension, sizes: [i32; 3], cells: &mut [Cell]) -> Result<()> {
    let mut smaller = None;
    for (step, size) in sizes.into_iter().enumerate() {
        let start = Instant::now();
        let mut rig = dimension.grow(smaller.take(), size)?;
        println!("{} {size}: set up in {:.1?}", dimension.name, start.elapsed());
        for mode in MODES {
            rig.set_durability(mode)?;
            let mut sampler = Sampler::new(rig.meter().with_perf_counters(), Effort::CELL)?;
            for cell in cells.iter_mut().filter(|cell| cell.mode == mode) {
                let cost = isolated(|| confirmed(cell, &mut rig, &mut sampler));
                let text = cost.as_ref().map_or_else(|error| format!("failed: {error:#}"), line);
                println!("{} {size} {mode} {}: {text}", dimension.name, cell.operation);
                cell.record(step, cost.ok());
            }
        }
        smaller = Some((rig, size));
    }
    Ok(())
}

/// Measures again if a count seems to grow, and keeps the lower values: a periodic job can
/// coincide with most samples of one measurement.
fn confirmed(cell: &Cell, rig: &mut Rig, sampler: &mut Sampler) -> Result<Counts> {
    let mut cost = measure(&cell.operation, rig, sampler)?;
    let grows = |small| Count::ALL.iter().any(|count| count.grows(small, &cost));
    if cell.costs[0].as_ref().is_some_and(grows) {
        if cell.operation == IDLE {
            *sampler = Sampler::new(rig.meter().with_perf_counters(), Effort::CELL)?;
        }
        for (count, again) in measure(&cell.operation, rig, sampler)? {
            // A second measurement reuses the memory of the first.
            if count != Count::MemoryKib {
                cost.entry(count).and_modify(|first| *first = first.min(again));
            }
        }
    }
    Ok(cost)
}

fn measure(name: &str, rig: &mut Rig, sampler: &mut Sampler) -> Result<Counts> {
    match OPERATIONS.iter().find(|operation| operation.name == name) {
        Some(operation) => (operation.measure)(rig, sampler),
        None => Ok(sampler.idle.clone()),
    }
}

fn line(cost: &Counts) -> String {
    let part = |(count, value): (&Count, &f64)| format!("{} {}", figure(*value), count.title());
    cost.iter().map(part).collect::<Vec<_>>().join("; ")
}
