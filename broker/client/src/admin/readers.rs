//! Finds the groups that consume some topics. No API lists them.

use std::collections::{BTreeMap, BTreeSet};

use super::{Cluster, Listed, Place, SHARE};
use crate::error::CliError;
use crate::escape;

pub(super) const GROUPS_PER_REQUEST: usize = 100;

/// A group's part in the wanted topics.
#[derive(Debug)]
pub struct Reader {
    /// Its committed offsets, or the start offsets of a share group.
    pub positions: BTreeMap<Place, i64>,
    /// The topics of which it consumes every partition, with or without a position.
    pub topics: BTreeSet<String>,
}

type Readers = BTreeMap<String, Reader>;

impl Cluster {
    /// The groups of the wanted topics, and the last error. After each group, `goes_on` gets the
    /// numbers of the checked groups and of all, and may end the search.
    pub fn readers(
        &mut self,
        is_wanted: &dyn Fn(&String) -> bool,
        goes_on: &mut dyn FnMut(usize, usize) -> bool,
    ) -> (Readers, Result<(), CliError>) {
        let (mut found, mut done) = (Readers::new(), 0);
        let groups = match self.list_available() {
            Ok(groups) => groups,
            Err(error) => return (found, Err(error)),
        };
        let mut outcome = self.unlisted().map_or(Ok(()), |reason| Err(CliError::Failed(reason)));
        for batch in Vec::from_iter(&groups).chunks(GROUPS_PER_REQUEST) {
            let mut known =
                self.offsets_of_groups(&Listed::ids_with_offsets(batch)).unwrap_or_default();
            let mut held = self.held_topics(batch);
            for group in batch {
                let one = || self.positions(&group.id, group.kind == SHARE);
                match known.remove(&group.id).map_or_else(one, Ok) {
                    Ok(mut positions) => {
                        positions.retain(|(topic, _), _| is_wanted(topic));
                        let held = held.remove(&group.id);
                        if held.is_none() && positions.is_empty() {
                            let id = escape::line(&group.id);
                            let text = format!(
                                "the topics of group {id} are unknown, as during a rebalance"
                            );
                            outcome = Err(CliError::Failed(text));
                        }
                        let mut topics =
                            group.consumed_topics(held.unwrap_or_default(), positions.keys());
                        topics.retain(is_wanted);
                        if !(positions.is_empty() && topics.is_empty()) {
                            found.insert(group.id.clone(), Reader { positions, topics });
                        }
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
