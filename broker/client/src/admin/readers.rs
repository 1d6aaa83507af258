//! Finds the groups that have positions in some partitions. No API lists them.

use std::collections::BTreeMap;

use super::{Cluster, Place, SHARE};
use crate::error::CliError;

pub(super) const GROUPS_PER_REQUEST: usize = 100;

type Readers = BTreeMap<String, BTreeMap<Place, i64>>;

impl Cluster {
    /// The positions of each group in the wanted partitions, and the last error. After each group,
    /// `goes_on` gets the numbers of the checked groups and of all, and may end the search.
    pub fn readers(
        &mut self,
        is_wanted: &dyn Fn(&Place) -> bool,
        goes_on: &mut dyn FnMut(usize, usize) -> bool,
    ) -> (Readers, Result<(), CliError>) {
        let (mut found, mut outcome, mut done) = (Readers::new(), Ok(()), 0);
        let groups = match self.list() {
            Ok(groups) => groups,
            Err(error) => return (found, Err(error)),
        };
        for batch in groups.chunks(GROUPS_PER_REQUEST) {
            let ids = batch.iter().filter(|it| it.kind != SHARE).map(|it| it.id.as_str());
            let mut known = self.offsets_of_groups(&Vec::from_iter(ids)).unwrap_or_default();
            for group in batch {
                let one = || self.positions(&group.id, group.kind == SHARE);
                match known.remove(&group.id).map_or_else(one, Ok) {
                    Ok(mut positions) => {
                        positions.retain(|place, _| is_wanted(place));
                        found
                            .extend((!positions.is_empty()).then(|| (group.id.clone(), positions)));
                    }
                    // The groups after it would each wait as long.
                    Err(error @ CliError::TimedOut(_)) => return (found, Err(error)),
                    Err(error) => outcome = Err(error),
                }
                done += 1;
                if !goes_on(done, groups.len()) {
                    return (found, outcome);
                }
            }
        }
        (found, outcome)
    }
}
