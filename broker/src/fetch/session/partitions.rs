//! The partitions of one fetch session, and which of them the next request visits.

use std::collections::HashMap;

use kafka_protocol::protocol::StrBytes;
use protocol_compat::ErrorCode;
use protocol_compat::hot::TopicRef;
use protocol_compat::hot::fetch_request::{FetchPartition, FetchRequest};
use protocol_compat::hot::fetch_response::FetchPartitionResponse;
use protocol_compat::ids::{Offset, PartitionIndex};

use super::Planned;
use crate::fetch::visit::Part;

/// The memory that a session and its watch need for a partition, besides the topic's name.
pub(super) const SLOT_BYTES: usize =
    2 * (size_of::<Option<Cached>>() + size_of::<(Key, u32)>()) + WATCH_BYTES;
/// A watch from another core also holds the [`Part`] that it would push.
const WATCH_BYTES: usize = 160 + size_of::<Part>();

pub(in crate::fetch) type Key = (TopicRef, PartitionIndex);

#[derive(Debug)]
struct Cached {
    planned: Planned,
    /// As in the last response that listed the partition; -1 makes the next one list it.
    high_watermark: i64,
    log_start_offset: i64,
    /// Partitions are visited in this order. One that returned records goes to the end.
    turn: u64,
    is_marked: bool,
    /// The position among the visited partitions.
    position: Option<u32>,
    is_at_rest: bool,
}

/// A partition keeps its slot while it is in the session.
#[derive(Debug, Default)]
pub(in crate::fetch) struct Partitions {
    slots: Vec<Option<Cached>>,
    free: Vec<u32>,
    by_key: HashMap<Key, u32>,
    marked: Vec<u32>,
    /// The slots that the current request has visited, in the order of its response.
    visited: Vec<u32>,
    turns: u64,
    /// The longest topic name so far.
    name_bytes: usize,
}

/// A copy that does not keep the request's frame in memory.
fn owned(topic: &TopicRef) -> TopicRef {
    match topic {
        TopicRef::Name(name) => TopicRef::Name(StrBytes::from_string(name.to_string())),
        TopicRef::Id(id) => TopicRef::Id(*id),
    }
}

fn name_bytes(topic: &TopicRef) -> usize {
    if let TopicRef::Name(name) = topic { name.len() } else { 0 }
}

impl Partitions {
    /// The partitions of a full request and its response. All are marked, as none has a watch yet.
    pub(super) fn of(planned: &[Planned], responses: &[FetchPartitionResponse]) -> Self {
        let mut this = Self::default();
        let mut responses = responses.iter();
        for run in planned.chunk_by(|a, b| a.topic == b.topic) {
            let topic = owned(&run[0].topic);
            for (planned, response) in run.iter().zip(&mut responses) {
                must_list(this.put(&topic, &planned.partition), response);
            }
        }
        this
    }

    pub(in crate::fetch) fn len(&self) -> usize {
        self.by_key.len()
    }

    /// The most partitions that the session has had. It keeps their memory.
    fn capacity(&self) -> usize {
        self.slots.len()
    }

    pub(super) fn size_bytes(&self) -> usize {
        self.capacity() * (SLOT_BYTES + self.name_bytes)
    }

    /// The size that [`Self::of`] would have.
    pub(super) fn size_bytes_of(planned: &[Planned]) -> usize {
        planned.len()
            * (SLOT_BYTES + planned.iter().map(|it| name_bytes(&it.topic)).max().unwrap_or(0))
    }

    pub(super) fn into_keys(self) -> Vec<Key> {
        let all = self.slots.into_iter().flatten();
        all.map(|it| (it.planned.topic, it.planned.partition.partition)).collect()
    }

    /// Adds or updates a partition, and marks it.
    fn put(&mut self, topic: &TopicRef, partition: &FetchPartition) -> &mut Cached {
        let slot = *self.by_key.entry((topic.clone(), partition.partition)).or_insert_with(|| {
            self.free.pop().unwrap_or_else(|| {
                self.slots.push(None);
                u32::try_from(self.slots.len() - 1).unwrap_or(u32::MAX)
            })
        });
        let cached = self.slots[slot as usize].get_or_insert_with(|| {
            self.name_bytes = self.name_bytes.max(name_bytes(topic));
            self.turns += 1;
            Cached {
                planned: Planned { topic: topic.clone(), partition: *partition },
                high_watermark: -1,
                log_start_offset: -1,
                turn: self.turns,
                is_marked: false,
                position: None,
                is_at_rest: false,
            }
        });
        cached.planned.partition = *partition;
        if !std::mem::replace(&mut cached.is_marked, true) {
            self.marked.push(slot);
        }
        cached
    }

    /// Begins an incremental request. Returns the partitions that it removes.
    pub(super) fn update(&mut self, request: &FetchRequest) -> Vec<Key> {
        self.end_visits();
        for span in &request.topics {
            let topic = owned(&span.topic);
            for partition in request.partitions.get(span.partitions.clone()).unwrap_or_default() {
                let cached = self.put(&topic, partition);
                if request.replica_id.is_some() {
                    // A follower that lists a partition may have discarded the last response.
                    cached.high_watermark = -1;
                }
            }
        }
        let mut removed = Vec::new();
        for topic in &request.forgotten {
            for index in &topic.partitions {
                if let Some((key, slot)) = self.by_key.remove_entry(&(topic.topic.clone(), *index))
                {
                    self.slots[slot as usize] = None;
                    self.free.push(slot);
                    removed.push(key);
                }
            }
        }
        removed
    }

    /// Marks what the last request left unfinished, which is everything if it got no response.
    fn end_visits(&mut self) {
        for slot in std::mem::take(&mut self.visited) {
            let Some(cached) = &mut self.slots[slot as usize] else { continue };
            cached.position = None;
            if !std::mem::take(&mut cached.is_at_rest) {
                self.mark(slot);
            }
        }
    }

    /// The watch of a removed partition may still fire, which costs at most one visit.
    pub(in crate::fetch) fn mark(&mut self, slot: u32) {
        if let Some(Some(cached)) = self.slots.get_mut(slot as usize)
            && !std::mem::replace(&mut cached.is_marked, true)
        {
            self.marked.push(slot);
        }
    }

    pub(super) fn mark_all(&mut self) {
        (0..).take(self.slots.len()).for_each(|slot| self.mark(slot));
    }

    /// Takes the marked partitions, and returns their positions among the visited ones. `add` gets
    /// those that the request has not visited before.
    pub(in crate::fetch) fn visit_marked(
        &mut self,
        mut add: impl FnMut(u32, Planned),
    ) -> Vec<usize> {
        let mut marked = std::mem::take(&mut self.marked);
        marked.sort_by_cached_key(|slot| self.slots[*slot as usize].as_ref().map(|it| it.turn));
        let visit = |slot: u32| {
            let cached = self.slots[slot as usize].as_mut().filter(|it| it.is_marked)?;
            cached.is_marked = false;
            let position = cached.position.get_or_insert_with(|| {
                let mut planned = cached.planned.clone();
                planned.partition.high_watermark = Some(Offset(cached.high_watermark));
                add(slot, planned);
                self.visited.push(slot);
                u32::try_from(self.visited.len() - 1).unwrap_or(u32::MAX)
            });
            Some(*position as usize)
        };
        marked.into_iter().filter_map(visit).collect()
    }

    pub(in crate::fetch) fn visited(&self) -> &[u32] {
        &self.visited
    }

    /// Says for each visited partition whether it needs no visit until its watch fires.
    pub(in crate::fetch) fn set_at_rest(&mut self, at_rest: impl Iterator<Item = bool>) {
        for (slot, is_at_rest) in self.visited.iter().zip(at_rest) {
            self.slots[*slot as usize].iter_mut().for_each(|it| it.is_at_rest = is_at_rest);
        }
    }

    /// Returns for each visited partition whether the response lists it.
    pub(super) fn select(&mut self, responses: &[FetchPartitionResponse]) -> Vec<bool> {
        if self.visited.is_empty() {
            self.visit_marked(|_, _| {});
        }
        let select = |(slot, response): (&u32, &FetchPartitionResponse)| {
            let Some(cached) = &mut self.slots[*slot as usize] else { return true };
            if response.records_size_bytes.unwrap_or(0) > 0 {
                self.turns += 1;
                cached.turn = self.turns;
            }
            must_list(cached, response)
        };
        self.visited.iter().zip(responses).map(select).collect()
    }
}

/// Whether an incremental response lists a partition: it has records, new offsets or an error.
fn must_list(cached: &mut Cached, response: &FetchPartitionResponse) -> bool {
    let has_failed = response.error_code != ErrorCode::None;
    let offsets = (response.high_watermark, response.log_start_offset);
    let must = response.records_size_bytes.unwrap_or(0) > 0
        || (cached.high_watermark, cached.log_start_offset) != offsets
        || response.preferred_read_replica >= 0
        || response.diverging_epoch.is_some()
        || has_failed;
    (cached.high_watermark, cached.log_start_offset) = offsets;
    if has_failed {
        // The partition is listed again when the error is over.
        cached.high_watermark = -1;
    }
    must
}
