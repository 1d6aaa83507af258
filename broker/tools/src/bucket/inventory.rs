//! The segments that the store lists and those that the metadata records, side by side.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{ControlFlow, Range, RangeInclusive};
use std::time::Duration;

use kelda_client::consumer::{EARLIEST, LATEST, Position, Reader};
use kelda_client::error::CliError;
use kelda_objects::{Object, Store};
use kelda_tiered::layout::{self, Kind};
use kelda_tiered::record::{Change, TOPIC};
use kelda_tiered::{Catalog, Record, Segment, SegmentId, State, TopicIdPartition};
use protocol_compat::ids::Offset;

use super::report::{Cause, Orphan};
use crate::gaps::Gaps;

const FETCH_WAIT: Duration = Duration::from_millis(100);

/// The sizes of a segment's objects, in the order of [`Kind::ALL`].
pub(super) type Sizes = [Option<u64>; 3];

#[derive(Default)]
struct Listed {
    sizes: Sizes,
    /// Whether the metadata has DELETE_SEGMENT_FINISHED for the segment.
    is_deleted: bool,
}

#[derive(Default)]
pub(super) struct Inventory {
    /// The only topic that counts.
    topic: Option<String>,
    /// Keys are not kept, because a store can have millions.
    listed: BTreeMap<TopicIdPartition, BTreeMap<(SegmentId, Offset), Listed>>,
    catalogs: BTreeMap<TopicIdPartition, Catalog>,
    /// The next offset of each metadata partition.
    positions: BTreeMap<i32, i64>,
    /// Listed objects that are not part of a segment, such as the backup's.
    pub(super) other_objects: usize,
}

/// The key of an object whose segment has no custom metadata.
fn key(
    prefix: &str,
    partition: &TopicIdPartition,
    name: (SegmentId, Offset),
    kind: Kind,
) -> String {
    layout::key(prefix, partition, &Segment::new(name.0, name.1, name.1, 0, -1, Vec::new()), kind)
}

impl Inventory {
    pub(super) fn new(topic: Option<String>) -> Self {
        Self { topic, ..Self::default() }
    }

    fn selects(&self, partition: &TopicIdPartition) -> bool {
        self.topic.as_deref().is_none_or(|topic| *topic == *partition.topic)
    }

    pub(super) async fn list(&mut self, store: &Store) -> Result<(), kelda_objects::Error> {
        let topic = self.topic.as_ref().map(|topic| format!("{topic}-")).unwrap_or_default();
        let (prefix, mut token) = (format!("{}{topic}", store.prefix()), None);
        loop {
            let page = store.list_page(&prefix, token).await?;
            page.objects.iter().for_each(|object| self.add(store.prefix(), object));
            token = page.next;
            if token.is_none() {
                return Ok(());
            }
        }
    }

    fn add(&mut self, prefix: &str, object: &Object) {
        let parsed = layout::parse_key(prefix, &object.key).filter(|it| {
            key(prefix, &it.partition, (it.id, it.start_offset), it.kind) == object.key
        });
        let Some(parsed) = parsed else {
            self.other_objects += 1;
            return;
        };
        let at = Kind::ALL.iter().position(|kind| *kind == parsed.kind);
        if let Some(at) = at.filter(|_| self.selects(&parsed.partition)) {
            let segments = self.listed.entry(parsed.partition).or_default();
            segments.entry((parsed.id, parsed.start_offset)).or_default().sizes[at] =
                Some(object.size);
        }
    }

    /// Reads the metadata topic from the previous call's end to its current end.
    pub(super) fn read(&mut self, reader: &mut Reader, gaps: &Gaps) -> Result<(), CliError> {
        for index in 0..reader.partition_count() {
            let (start, end) =
                (reader.offset_at(index, EARLIEST)?, reader.offset_at(index, LATEST)?);
            let next = self.positions.insert(index, end).unwrap_or(0).max(start);
            reader.positions.insert(index, Position { next, end: Some(end), epoch: None });
        }
        while reader.has_more() {
            reader.poll(FETCH_WAIT, &mut |found| {
                let (index, offset) = (found.partition, found.record.offset);
                match Record::decode(found.record.value.as_deref().unwrap_or_default()) {
                    Ok(record) => self.apply(&record),
                    // A segment that this record describes then shows as an orphan or a gap.
                    Err(error) => {
                        gaps.report(&format!(
                            "skipped offset {offset} of {TOPIC}-{index}: {error}"
                        ));
                    }
                }
                Ok(ControlFlow::Continue(()))
            })?;
        }
        Ok(())
    }

    fn apply(&mut self, record: &Record) {
        let partition = &record.partition;
        if !self.selects(partition) {
            return;
        }
        let new = || Catalog::new(partition.clone());
        self.catalogs.entry(partition.clone()).or_insert_with(new).apply(record);
        if let Change::Update(update) = &record.change
            && update.state == State::DeleteFinished
            && let Some(listed) = self.listed.get_mut(partition)
        {
            let same_id = (update.id, Offset(0))..=(update.id, Offset(i64::MAX));
            listed.range_mut(same_id).for_each(|(_, it)| it.is_deleted = true);
        }
    }

    /// The names of the topics that have objects or segments.
    pub(super) fn topics(&self) -> Vec<String> {
        let all = self.listed.keys().chain(self.catalogs.keys()).filter(|it| self.has(it));
        BTreeSet::from_iter(all.map(|it| it.topic.to_string())).into_iter().collect()
    }

    pub(super) fn has(&self, partition: &TopicIdPartition) -> bool {
        self.listed.contains_key(partition) || self.catalog(partition).is_some()
    }

    pub(super) fn catalog(&self, partition: &TopicIdPartition) -> Option<&Catalog> {
        self.catalogs.get(partition).filter(|it| !it.is_empty())
    }

    pub(super) fn state(&self, partition: &TopicIdPartition, id: SegmentId) -> Option<State> {
        self.catalog(partition)?.state(id)
    }

    /// What the listing says of a segment. Custom metadata can put its objects elsewhere.
    pub(super) fn sizes(&self, prefix: &str, partition: &TopicIdPartition, of: &Segment) -> Sizes {
        let name = (of.id, of.start_offset);
        let is_default = layout::key(prefix, partition, of, Kind::Log)
            == key(prefix, partition, name, Kind::Log);
        let listed = self.listed.get(partition).and_then(|it| it.get(&name));
        listed.filter(|_| is_default).map(|it| it.sizes).unwrap_or_default()
    }

    /// The parts of `offsets` that no finished segment holds.
    pub(super) fn gaps(
        &self,
        of: &TopicIdPartition,
        offsets: Range<i64>,
    ) -> Vec<RangeInclusive<i64>> {
        let segments = self.catalog(of).into_iter().flat_map(Catalog::finished);
        let spans = segments.map(|it| (it.start_offset.0.min(offsets.end), it.end_offset.0 + 1));
        let (mut gaps, mut next) = (Vec::new(), offsets.start);
        for (start, end) in spans.chain([(offsets.end, offsets.end)]) {
            gaps.extend((next < start).then(|| next..=start - 1));
            next = next.max(end);
        }
        gaps
    }

    /// The listed objects that no partition of the cluster uses, each segment's in upload order.
    pub(super) fn orphans(
        &self,
        prefix: &str,
        exists: impl Fn(&TopicIdPartition) -> bool,
    ) -> Vec<Orphan> {
        let mut orphans = Vec::new();
        for (partition, segments) in &self.listed {
            for (name, listed) in segments {
                let cause = match self.state(partition, name.0) {
                    None if listed.is_deleted => Cause::Deleted,
                    None => Cause::Unrecorded,
                    Some(_) if exists(partition) => continue,
                    Some(_) => Cause::NoTopic,
                };
                orphans.extend(Kind::ALL.into_iter().zip(listed.sizes).filter_map(
                    |(kind, size)| {
                        let key = key(prefix, partition, *name, kind);
                        Some(Orphan { key, bytes: size?, cause, is_removed: false })
                    },
                ));
            }
        }
        orphans
    }
}
