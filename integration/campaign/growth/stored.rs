//! Each operation on a replica, with logs of 1 GiB, 1 TiB and 100 TiB.

use anyhow::Result;
use integration::stored_size::{OPERATIONS, measure};

use super::options::Options;
use super::results::{Results, Stored};

/// Selects this part in `GROWTH`.
pub(super) const NAME: &str = "stored";
const GIB: [i32; 3] = [1, 1024, 102_400];

pub(super) fn run(options: &Options, results: &mut Results) -> Result<()> {
    if !options.wants_scenario(NAME) {
        return Ok(());
    }
    let gib = GIB.map(|gib| options.size(gib).into());
    let costs = [measure(gib[0])?, measure(gib[1])?, measure(gib[2])?];
    results.record_stored(OPERATIONS.iter().enumerate().map(|(at, operation)| Stored {
        stored: operation.name.to_owned(),
        gib,
        costs: costs.each_ref().map(|costs| costs[at]),
        run: String::new(),
    }))
}
