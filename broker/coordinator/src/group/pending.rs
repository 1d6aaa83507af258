//! Offsets that transactions have written and not yet ended.
//!
//! What was committed last stands: the offset that a transaction wrote counts no more once another was committed for the
//! partition later in the log, be it without a transaction or by one that ended earlier. The partition stays unstable, though,
//! until all that wrote to it have ended.

use std::collections::BTreeMap;
use std::sync::Arc;

use protocol_compat::ids::{PartitionIndex, ProducerId};

use super::committed::ByPartition;
use super::records::OffsetValue;

/// What a producer has written for a partition.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Written {
    producer: ProducerId,
    /// `None` once another offset stands.
    value: Option<OffsetValue>,
}

/// What was there before a record changed it.
#[derive(Debug)]
pub enum OffsetBefore {
    /// The committed offset.
    Committed(Option<OffsetValue>),
    /// What transactions had written.
    Pending(Vec<Written>),
}

/// A group, a topic and a partition.
pub(super) type Place = (Arc<str>, Arc<str>, PartitionIndex);

/// All that is pending in a shard.
#[derive(Debug, Default)]
pub(super) struct Pending {
    /// In the order of the log.
    written: ByPartition<Vec<Written>>,
    /// Where producers have written.
    places: BTreeMap<ProducerId, ByPartition<()>>,
    count: usize,
}

impl Pending {
    /// How many offsets are pending.
    pub(super) fn count(&self) -> usize {
        self.count
    }

    /// What is pending of a partition.
    pub(super) fn get(&self, group: &str, topic: &str, partition: PartitionIndex) -> &[Written] {
        self.written.get(group, topic, partition).map(Vec::as_slice).unwrap_or_default()
    }

    /// The partitions of which a group has anything pending, by their topics.
    pub(super) fn of_group(
        &self,
        group: &str,
    ) -> impl Iterator<Item = (&Arc<str>, PartitionIndex)> {
        self.written.of_group(group).map(|(topic, partition, _)| (topic, partition))
    }

    /// The groups that have anything pending.
    pub(super) fn groups(&self) -> impl Iterator<Item = &Arc<str>> {
        self.written.groups()
    }

    /// The partitions of a topic of which groups have anything pending.
    pub(super) fn of_topic(
        &self,
        topic: &str,
    ) -> impl Iterator<Item = (&Arc<str>, PartitionIndex)> {
        let groups = self.written.of_topic(topic);
        groups.flat_map(|(group, partitions)| partitions.keys().map(move |at| (group, *at)))
    }

    /// Where a producer has written.
    pub(super) fn of_producer(&self, producer: ProducerId) -> Vec<Place> {
        let Some(places) = self.places.get(&producer) else { return Vec::new() };
        let groups = places.groups().flat_map(|group| {
            let partitions = places.of_group(group);
            partitions.map(|(topic, at, ())| (Arc::clone(group), Arc::clone(topic), at))
        });
        groups.collect()
    }

    /// A producer writes an offset in its transaction. Gives what was pending of the partition.
    pub(super) fn write(
        &mut self,
        (group, topic, partition): (&str, &str, PartitionIndex),
        producer: ProducerId,
        value: OffsetValue,
    ) -> Vec<Written> {
        let before = self.get(group, topic, partition);
        let others = before.iter().filter(|written| written.producer != producer).cloned();
        let written = others.chain([Written { producer, value: Some(value) }]).collect();
        self.put(group, topic, partition, written)
    }

    /// Another offset was committed later than all that is pending. Gives what was pending.
    pub(super) fn outdate(
        &mut self,
        group: &str,
        topic: &str,
        partition: PartitionIndex,
    ) -> Vec<Written> {
        if self.count == 0 {
            return Vec::new();
        }
        let outdated = outdated(self.get(group, topic, partition));
        self.put(group, topic, partition, outdated)
    }

    /// The transaction of a producer ends. Gives what was pending of the partition, and the offset that is committed by it, if any.
    pub(super) fn end(
        &mut self,
        (group, topic, partition): (&str, &str, PartitionIndex),
        producer: ProducerId,
        commit: bool,
    ) -> (Vec<Written>, Option<OffsetValue>) {
        let mut written = self.get(group, topic, partition).to_vec();
        let own = written.iter().position(|written| written.producer == producer);
        let value = own.and_then(|own| {
            let value = written.remove(own).value.filter(|_| commit)?;
            let earlier = outdated(&written[..own]);
            written.splice(..own, earlier);
            Some(value)
        });
        (self.put(group, topic, partition, written), value)
    }

    /// Sets what is pending of a partition; gives what was.
    pub(super) fn put(
        &mut self,
        group: &str,
        topic: &str,
        partition: PartitionIndex,
        written: Vec<Written>,
    ) -> Vec<Written> {
        let before =
            self.written.get(group, topic, partition).map(Vec::as_slice).unwrap_or_default();
        let is_in = |list: &[Written], producer| list.iter().any(|w| w.producer == producer);
        for Written { producer, .. } in before.iter().filter(|old| !is_in(&written, old.producer)) {
            let Some(places) = self.places.get_mut(producer) else { continue };
            places.put(group, topic, partition, None);
            if places.groups().next().is_none() {
                self.places.remove(producer);
            }
        }
        for Written { producer, .. } in written.iter().filter(|new| !is_in(before, new.producer)) {
            self.places.entry(*producer).or_default().put(group, topic, partition, Some(()));
        }
        self.count = self.count + written.len() - before.len();
        let written = (!written.is_empty()).then_some(written);
        self.written.put(group, topic, partition, written).unwrap_or_default()
    }
}

fn outdated(written: &[Written]) -> Vec<Written> {
    written.iter().map(|written| Written { producer: written.producer, value: None }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::group::testkit::value;

    const P: PartitionIndex = PartitionIndex(0);

    #[test]
    fn what_is_taken_back_leaves_no_trace() {
        let mut pending = Pending::default();
        let place = ("g", "t", P);
        let (a, b) = (ProducerId(1), ProducerId(2));
        let mut before = vec![pending.write(place, a, value(1))];
        before.push(pending.write(place, b, value(2)));
        before.push(pending.write(place, a, value(3)));
        before.push(pending.outdate("g", "t", P));
        let (was, committed) = pending.end(place, b, true);
        assert_eq!(committed, None, "another was committed after it");
        before.push(was);
        assert_eq!((pending.of_producer(b).len(), pending.count()), (0, 1));
        while let Some(written) = before.pop() {
            pending.put("g", "t", P, written);
        }
        assert_eq!((pending.count(), pending.places.len()), (0, 0));
        assert_eq!(pending.groups().count(), 0);
    }

    #[test]
    fn a_transaction_outdates_what_was_written_before_it() {
        let mut pending = Pending::default();
        let place = ("g", "t", P);
        for (producer, offset) in [(1, 10), (2, 20), (3, 30)] {
            pending.write(place, ProducerId(producer), value(offset));
        }
        let mut end = |producer| pending.end(place, ProducerId(producer), true).1;
        assert_eq!(end(2), Some(value(20)));
        assert_eq!(end(1), None);
        assert_eq!(end(3), Some(value(30)));
        assert_eq!(pending.count(), 0);
    }
}
