//! Previews of changes to the offsets of a group.

use std::collections::{BTreeMap, BTreeSet};

use kelda_config::nearest::nearest;

use super::topics::uncounted;
use super::{Preview, Weight, counted};
use crate::admin::readers::GROUPS_PER_REQUEST;
use crate::admin::topics::topic_ids;
use crate::admin::{Cluster, Place, SHARE};
use crate::error::CliError;

/// Fewer groups are not worth a ListGroups request to their coordinators.
const BATCH_MIN: usize = 10;

impl Cluster {
    /// The preview of committing `offsets` for a group, which need not exist.
    pub fn preview_reset(
        &mut self,
        group: &str,
        is_share: bool,
        offsets: &BTreeMap<Place, i64>,
    ) -> Result<Preview, CliError> {
        let ids = topic_ids(self.bootstrap()?, offsets.keys().map(|(topic, _)| topic.as_str()))?;
        let recorded = self.recorded(group, is_share)?;
        let mut current = recorded.positions();
        let is_new = current.is_empty() && self.describe(group)?.is_none();
        current.retain(|place, _| offsets.contains_key(place));
        let extents = self.extents(&offsets.keys().cloned().collect());
        let shifts = Vec::from_iter(current.iter().filter_map(|(place, from)| {
            let log = extents.get(place)?;
            Some(offsets.get(place)?.saturating_sub((*from).min(log.end).max(log.start)))
        }));
        let skipped: i64 = shifts.iter().filter(|it| **it > 0).sum();
        let repeated: i64 = shifts.iter().filter(|it| **it < 0).map(|it| it.saturating_neg()).sum();
        let or_dash =
            |number: Option<i64>| number.map_or_else(|| "-".to_owned(), |it| it.to_string());
        let rows = offsets.iter().map(|(place, to)| {
            let lag = extents.get(place).map(|it| it.end.saturating_sub(*to));
            let (topic, index) = place;
            let from = or_dash(current.get(place).copied());
            vec![topic.clone(), index.to_string(), from, to.to_string(), or_dash(lag)]
        });
        let preview = Preview::new(group)
            .depends_on((ids, &current, offsets, is_new))
            .with_table(&["Topic", "Partition", "Committed", "New offset", "New lag"], rows);
        if is_new {
            let all = self.list_available().unwrap_or_default();
            let near = nearest(group, all.iter().map(|it| it.id.as_str()));
            let near = near.map(|it| format!(" Did you mean `{it}`?")).unwrap_or_default();
            let text = format!("The group `{group}` does not exist, so this creates it.{near}");
            return Ok(preview.say(Weight::Caution, text));
        }
        let text = format!(
            "The group will skip {}, and read {} again.",
            counted(skipped, "record"),
            counted(repeated, "record")
        );
        let mut preview =
            preview.say(if current == *offsets { Weight::Plain } else { Weight::Caution }, text);
        if let first @ 1.. = offsets.len() - current.len() {
            let text =
                format!("The group gets its first offset in {}.", counted(first, "partition"));
            preview = preview.say(Weight::Caution, text);
        }
        if recorded.lacks_topics {
            let text = "The group keeps its offsets in the topics that you may not describe.";
            preview = preview.say(Weight::Caution, text);
        }
        Ok(match offsets.len() - extents.len() {
            0 => preview,
            unknown => preview.say(Weight::Caution, uncounted(unknown)),
        })
    }

    /// The preview of deleting a group.
    pub fn preview_group_deletion(
        &mut self,
        group: &str,
        is_share: bool,
    ) -> Result<Preview, CliError> {
        let recorded = self.recorded(group, is_share)?;
        let preview = offset_deletion(group, &recorded.positions());
        let text =
            "The group also has offsets in topics that you may not describe, and loses them too.";
        Ok(if recorded.lacks_topics { preview.say(Weight::Loss, text) } else { preview })
    }

    /// The preview of deleting a group's offsets in some topics.
    pub fn preview_offset_deletion(
        &mut self,
        group: &str,
        is_share: bool,
        topics: &BTreeSet<&str>,
    ) -> Result<Preview, CliError> {
        let mut offsets = self.positions(group, is_share)?;
        offsets.retain(|(topic, _), _| topics.contains(topic.as_str()));
        Ok(offset_deletion(group, &offsets))
    }

    /// The previews of deleting many empty groups, or their offsets in `topics` if there are any,
    /// with a few requests for all of them. A group that is left out needs its own preview.
    pub fn preview_empty_groups(
        &mut self,
        groups: &BTreeSet<&str>,
        topics: &BTreeSet<&str>,
    ) -> BTreeMap<String, Preview> {
        if groups.len() < BATCH_MIN {
            return BTreeMap::new();
        }
        // A hung broker that coordinates none of the groups must not delay the preview.
        let ids = Vec::from_iter(groups.iter().copied());
        let found = ids.chunks(GROUPS_PER_REQUEST).map_while(|it| self.coordinators_of(it).ok());
        let coordinators = BTreeSet::from_iter(found.flat_map(BTreeMap::into_keys));
        let listed = coordinators.iter().map_while(|address| self.list_on(address).ok());
        let listed = Vec::from_iter(listed.flatten());
        let empty = listed.iter().filter(|it| it.state == "Empty" && it.kind != SHARE);
        let ids = Vec::from_iter(empty.map(|it| it.id.as_str()).filter(|it| groups.contains(it)));
        let batches = ids.chunks(GROUPS_PER_REQUEST);
        let found = batches.map_while(|batch| self.offsets_of_groups(batch).ok()).flatten();
        let previews = found.map(|(id, mut offsets)| {
            offsets.retain(|(topic, _), _| topics.is_empty() || topics.contains(topic.as_str()));
            let preview = offset_deletion(&id, &offsets);
            (id, preview)
        });
        previews.collect()
    }
}

fn offset_deletion(group: &str, offsets: &BTreeMap<Place, i64>) -> Preview {
    let preview = Preview::new(group).depends_on(offsets);
    if offsets.is_empty() {
        let text = format!(
            "This deletes 0 offsets of the group `{group}` in the topics that you may describe."
        );
        return preview.say(Weight::Caution, text);
    }
    let rows = offsets.iter().map(|((topic, index), offset)| {
        vec![group.to_owned(), topic.clone(), index.to_string(), offset.to_string()]
    });
    let text = format!(
        "This deletes {} of the group `{group}`. A consumer that joins the group later starts where \
         its offset reset policy says, and so skips or repeats records.",
        counted(offsets.len(), "offset")
    );
    preview.say(Weight::Loss, text).with_table(&["Group", "Topic", "Partition", "Committed"], rows)
}
