//! Previews of new partitions, a trim and the deletion of a topic.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use kafka_protocol::messages::metadata_response::MetadataResponseTopic;
use protocol_compat::{ErrorCode, system_topics};

use super::retention::Extent;
use super::{Preview, Weight, counted};
use crate::admin::topics::topic_ids;
use crate::admin::{Cluster, Partition, Place, Reader, examples, partitions_of};
use crate::client::name_of;
use crate::connect::{name, not_found, topics};
use crate::error::CliError;

/// Operators often delete records to get space.
const WHOLE_SEGMENTS: &str = "The brokers free disk space only in whole segments.";
const READERS_SHOWN: usize = 10;

impl Cluster {
    /// The preview of raising a topic's partition count to `count`.
    pub fn preview_partitions(&mut self, topic: &str, count: i32) -> Result<Preview, CliError> {
        let (preview, partitions) = self.begin_preview(topic)?;
        let now = partitions.len();
        Ok(preview
            .depends_on((now, count))
            .say(Weight::Plain, format!("Topic `{topic}` grows from {now} to {count} partitions."))
            .say(
                Weight::Caution,
                "Partitions cannot be removed again. Most keys move to another partition, so their \
                 new records are not ordered after their old ones, and compaction keeps both.",
            ))
    }

    /// The preview of deleting a topic.
    pub fn preview_topic_deletion(&mut self, topic: &str) -> Result<Preview, CliError> {
        self.preview_topics_deletion(&[topic])
    }

    /// The preview of deleting several topics. It omits those that do not exist.
    pub fn preview_topics_deletion(&mut self, names: &[&str]) -> Result<Preview, CliError> {
        let wanted = Vec::from_iter(names.iter().map(|it| (*it).to_owned()));
        let mut found =
            if names.is_empty() { Vec::new() } else { topics(self.bootstrap()?, &wanted)? };
        found.retain(|it| it.error_code != ErrorCode::UnknownTopicOrPartition.code());
        let extents = self.extents(&partitions_of(&found).into_keys().collect());
        let all = found
            .iter()
            .fold(Preview::new(&names.join(",")), |all, topic| all.and(deletion(topic, &extents)));
        let lost = extents.into_iter().map(|(place, it)| (place, (it.start, it.end)));
        Ok(self.add_readers(all, &lost.collect()))
    }

    /// The preview of moving the log start offsets of a topic to `offsets`.
    pub fn preview_trim(
        &mut self,
        topic: &str,
        offsets: &BTreeMap<Place, i64>,
    ) -> Result<Preview, CliError> {
        let (preview, _) = self.begin_preview(topic)?;
        let extents = self.extents(&offsets.keys().cloned().collect());
        let trimmed = Vec::from_iter(offsets.iter().filter_map(|(place, to)| {
            Some((place, *extents.get(place).filter(|it| it.start < *to)?, *to))
        }));
        let records: i64 = trimmed.iter().map(|(_, it, to)| to.saturating_sub(it.start)).sum();
        let rows = trimmed.iter().map(|((_, index), it, to)| {
            let numbers = [i64::from(*index), it.start, *to, it.end, to.saturating_sub(it.start)];
            numbers.map(|it| it.to_string()).into()
        });
        let text = format!(
            "This deletes {} in {} of topic `{topic}`. Only a backup brings them back. Records that arrive from now on stay.",
            counted(records, "record"),
            counted(trimmed.len(), "partition")
        );
        let unknown = offsets.len() - extents.len();
        let mut preview = preview
            .depends_on(offsets)
            .loses(records)
            .say(if records > 0 { Weight::Loss } else { Weight::Plain }, text)
            .with_table(&["Partition", "Start offset", "New start", "End offset", "Deleted"], rows);
        if unknown > 0 {
            preview = preview.say(Weight::Loss, unchecked(unknown));
        }
        if trimmed.iter().any(|(_, it, to)| *to < it.end) {
            preview = preview.say(Weight::Plain, WHOLE_SEGMENTS);
        }
        let lost = trimmed.iter().map(|(place, it, to)| ((*place).clone(), (it.start, *to)));
        Ok(self.add_readers(preview, &lost.collect()))
    }

    /// A preview that is void once the topic is recreated, and the topic's partitions.
    pub(super) fn begin_preview(
        &mut self,
        topic: &str,
    ) -> Result<(Preview, BTreeMap<Place, Partition>), CliError> {
        let id = topic_ids(self.bootstrap()?, [topic])?;
        let partitions = self.partitions(&[topic.to_owned()])?;
        if partitions.is_empty() {
            return Err(not_found(self.bootstrap()?, topic));
        }
        Ok((Preview::new(topic).depends_on(id), partitions))
    }

    /// Names the groups that have not consumed the records between two offsets of each partition.
    /// A group of a topic has consumed nothing of a partition in which it has no offset.
    pub(super) fn add_readers(
        &mut self,
        mut preview: Preview,
        lost: &BTreeMap<Place, (i64, i64)>,
    ) -> Preview {
        if lost.values().all(|(from, to)| from >= to) {
            return preview;
        }
        // No API lists the groups of a topic, so the search gets a part of the timeout.
        let (began, budget, mut left) = (Instant::now(), self.connect.timeout() / 3, 0);
        let topics = BTreeSet::from_iter(lost.keys().map(|(topic, _)| topic));
        let (readers, outcome) = self.retrying_for(budget, |cluster| {
            cluster.readers(&|topic| topics.contains(topic), &mut |done, all| {
                left = all - done;
                began.elapsed() < budget
            })
        });
        let mut behind = readers.iter().filter_map(|(group, Reader { positions, topics })| {
            let topics =
                BTreeSet::from_iter(positions.keys().map(|(topic, _)| topic).chain(topics));
            let partitions = topics
                .into_iter()
                .flat_map(|topic| lost.range((topic.clone(), 0)..=(topic.clone(), i32::MAX)));
            let unread = partitions.map(|(place, (from, to))| {
                to.saturating_sub(*from.max(positions.get(place).unwrap_or(from))).max(0)
            });
            Some((group, unread.sum::<i64>())).filter(|(_, unread)| *unread > 0)
        });
        for (group, unread) in behind.by_ref().take(READERS_SHOWN) {
            let text = format!(
                "The group {group} has not consumed {} of these.",
                counted(unread, "record")
            );
            preview = preview.say(Weight::Loss, text);
        }
        let others = examples(behind.map(|(group, _)| group.clone()));
        if !others.is_empty() {
            preview = preview.say(Weight::Loss, format!("Further groups are behind: {others}."));
        }
        let gap = match outcome {
            Err(error) => format!("Some groups could not be checked: {error}"),
            Ok(()) if left > 0 => {
                format!("The preview had no time to check {}.", counted(left, "group"))
            }
            Ok(()) if self.may_describe_cluster() => return preview,
            Ok(()) => "The preview checked only the groups that you may describe.".to_owned(),
        };
        preview.say(Weight::Caution, gap)
    }
}

fn deletion(described: &MetadataResponseTopic, extents: &BTreeMap<Place, Extent>) -> Preview {
    let (topic, partitions) = (name(described), described.partitions.len());
    let preview = Preview::new(topic).depends_on((described.topic_id, described.error_code));
    // DELETE on the cluster allows the deletion, but not the description.
    if described.error_code != 0 {
        let text = format!(
            "Topic `{topic}` could not be described: {}. If you may delete it, all its records are lost.",
            name_of(described.error_code)
        );
        return preview.say(Weight::Loss, text);
    }
    let known = extents.range((topic.to_owned(), 0)..=(topic.to_owned(), i32::MAX));
    let unknown = partitions.saturating_sub(known.clone().count());
    let records: i64 = known.map(|(_, it)| it.records()).sum();
    let loss = match (unknown, records) {
        (0, _) => counted(records, "record"),
        (_, 0) => "all records".to_owned(),
        _ => format!("at least {}", counted(records, "record")),
    };
    let text = format!(
        "Deleting topic `{topic}` loses {loss} in {}, and its configs.",
        counted(partitions, "partition")
    );
    let mut preview =
        preview.depends_on((partitions, unknown)).loses(records).say(Weight::Loss, text);
    if unknown > 0 {
        preview = preview.say(Weight::Loss, unchecked(unknown));
    }
    let rules = system_topics::rules(topic);
    if rules.owner.is_none() {
        return preview;
    }
    let text =
        format!("`{topic}` is an internal topic: deleting it loses {}.", rules.deletion_loses);
    preview.say(Weight::Loss, text)
}

/// As [`uncounted`], for a preview that also names the groups that lose records.
pub(super) fn unchecked(partitions: usize) -> String {
    format!("{} The groups that consume there were not checked.", uncounted(partitions))
}

pub(super) fn uncounted(partitions: usize) -> String {
    let partitions = counted(partitions, "partition");
    format!("The count omits {partitions} whose leader did not report the offsets.")
}
