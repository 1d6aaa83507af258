//! The local groups that a resync affects. Their offsets may refer to records that it sets aside.

use std::collections::{BTreeMap, BTreeSet};

use kelda_client::admin::{Committer, Place};
use kelda_client::error::CliError;

use super::Session;
use super::status::{MirrorStatus, PartitionStatus};
use crate::{counted, say};

pub(super) type Offsets = BTreeMap<String, BTreeMap<Place, i64>>;

impl Session {
    /// The offsets in these topics of the groups that do not follow the source. Fails if one has members.
    pub(super) fn idle_groups(
        &mut self,
        status: &MirrorStatus,
        topics: &BTreeSet<&str>,
    ) -> Result<Offsets, CliError> {
        let (held, mut groups) = (BTreeSet::from_iter(status.groups_at("source")), Offsets::new());
        for group in self.cluster.list()? {
            if group.kind == "share" || held.contains(group.id.as_str()) {
                continue;
            }
            let mut offsets = self.cluster.offsets(&group.id)?;
            offsets.retain(|(topic, _), _| topics.contains(topic.as_str()));
            if offsets.is_empty() {
                continue;
            }
            if !["Empty", "Dead"].contains(&group.state.as_str()) {
                return Err(CliError::Failed(format!(
                    "group {} still consumes these topics here: stop its members first",
                    group.id
                )));
            }
            groups.insert(group.id, offsets);
        }
        Ok(groups)
    }

    /// Moves each offset back to its partition's `limit`, and forgets the offsets that have one.
    pub(super) fn rewind(
        &mut self,
        groups: &mut Offsets,
        status: &MirrorStatus,
        limit: fn(&PartitionStatus) -> Option<u64>,
    ) -> Result<(), CliError> {
        let limits = status.partitions().filter_map(|(topic, it)| {
            Some(((topic.name.clone(), it.partition), i64::try_from(limit(it)?).ok()?))
        });
        let (limits, held) =
            (BTreeMap::from_iter(limits), BTreeSet::from_iter(status.groups_at("source")));
        for (id, offsets) in groups.iter_mut().filter(|(id, _)| !held.contains(id.as_str())) {
            let ahead = offsets.iter().filter_map(|(place, offset)| {
                Some((place.clone(), *limits.get(place).filter(|limit| *limit < offset)?))
            });
            let ahead = BTreeMap::from_iter(ahead);
            offsets.retain(|place, _| !limits.contains_key(place));
            if ahead.is_empty() {
                continue;
            }
            if let Some((_, reason)) = self.cluster.commit(id, &Committer::default(), &ahead)?.pop()
            {
                return Err(CliError::Failed(format!("group {id} cannot be moved back: {reason}")));
            }
            say!(
                "Moved group {id} back to the last common record of {}.",
                counted(ahead.len(), "partition")
            );
        }
        groups.retain(|_, offsets| !offsets.is_empty());
        Ok(())
    }
}
