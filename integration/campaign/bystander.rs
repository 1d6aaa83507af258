//! `campaign bystander [CELLS [SETUPS...]]` prints a table of the cells of `docs/bench/bystander.md`.
//!
//! CELLS selects the cells whose names contain it. SETUPS are `default`, `container` and `kafka`.

use std::time::Duration;

use anyhow::{Result, bail, ensure};
use integration::bystander::{Outcome, Setup, cells};

const WINDOW: Duration = Duration::from_secs(6);
const SETUPS: [(&str, Setup); 3] =
    [("default", Setup::Default), ("container", Setup::Container), ("kafka", Setup::Kafka)];
const THROUGHPUT_MIN: f64 = 0.5;
const MEMORY_MAX: f64 = 1.2;

/// The text of a cell, and whether it meets the targets.
fn judge(outcome: &Outcome) -> (String, bool) {
    let mut text = match &outcome.bystander {
        Ok(fraction) => format!("{:.0}%", 100.0 * fraction),
        Err(error) => format!("{error:#}"),
    };
    if !outcome.memory.is_nan() {
        text += &format!(", memory {:.0}%", 100.0 * outcome.memory);
    }
    if let Some(first) = outcome.failures.first() {
        text += &format!(", {} not served: {first}", outcome.failures.len());
    }
    let is_served = outcome.bystander.as_ref().is_ok_and(|it| *it >= THROUGHPUT_MIN);
    let is_bounded = outcome.memory.is_nan() || outcome.memory <= MEMORY_MAX;
    (text, is_served && is_bounded && outcome.failures.is_empty())
}

pub(super) fn main() -> Result<()> {
    let mut arguments = super::arguments();
    let (wanted, names) = (arguments.next().unwrap_or_default(), Vec::from_iter(arguments));
    if let Some(name) = names.iter().find(|name| SETUPS.iter().all(|(known, _)| known != name)) {
        bail!("unknown setup {name}: expected default, container or kafka");
    }
    let is_selected =
        |(name, _): &(&str, Setup)| names.is_empty() || names.iter().any(|it| it == name);
    let setups: Vec<_> = SETUPS.into_iter().filter(is_selected).collect();
    let cells: Vec<_> = cells().into_iter().filter(|cell| cell.name().contains(&wanted)).collect();
    ensure!(!cells.is_empty(), "no cell's name contains {wanted}");
    let titles: Vec<_> = setups.iter().map(|(name, _)| *name).collect();
    println!("| Cell | {} |\n| --- |{}", titles.join(" | "), " --- |".repeat(setups.len()));
    let mut missed = Vec::new();
    for cell in cells {
        let mut row = Vec::new();
        for &(name, setup) in &setups {
            if setup == Setup::Kafka && !cell.applies_to_kafka() {
                row.push(String::new());
                continue;
            }
            let (text, is_met) = match cell.run(setup, WINDOW) {
                Ok(outcome) => judge(&outcome),
                Err(error) => (format!("no result: {error:#}"), false),
            };
            if !is_met && setup != Setup::Kafka {
                missed.push(format!("{} ({name})", cell.name()));
            }
            row.push(text);
        }
        println!("| `{}` | {} |", cell.name(), row.join(" | "));
    }
    ensure!(missed.is_empty(), "these cells miss a target: {}", missed.join(", "));
    Ok(())
}
