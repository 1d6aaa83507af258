//! `campaign full-disk [CELLS]` fills real disks in each way, and prints one line for each cell.
//!
//! CELLS selects the cells whose names contain each of its words, as in `'xfs 3-node'`.

use std::time::Instant;

use anyhow::{Result, anyhow, bail, ensure};
use integration::chaos::full_disk::cells;

pub(super) fn main() -> Result<()> {
    let wanted = Vec::from_iter(super::arguments()).join(" ");
    let mut cells = cells();
    cells.retain(|cell| wanted.split_whitespace().all(|word| cell.name().contains(word)));
    ensure!(!cells.is_empty(), "no cell's name contains {wanted}");
    let mut failed = Vec::new();
    for cell in &cells {
        let (name, start) = (cell.name(), Instant::now());
        // The harness panics if a broker does not start, which must not end the other cells.
        let result = std::panic::catch_unwind(|| cell.run());
        let seconds = start.elapsed().as_secs();
        match result.unwrap_or_else(|_| Err(anyhow!("the harness panicked"))) {
            Ok(Some(figures)) => println!("{name:<26} ok     {seconds:>3} s  {figures}"),
            Ok(None) => bail!("{name} cannot run on this machine"),
            Err(error) => {
                println!("{name:<26} FAILED {seconds:>3} s  {error:#}");
                failed.push(name);
            }
        }
    }
    ensure!(
        failed.is_empty(),
        "{} of {} cells failed: {}",
        failed.len(),
        cells.len(),
        failed.join(" ")
    );
    Ok(())
}
