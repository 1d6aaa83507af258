//! The `uniform` assignor: as many partitions to each member as to any other, as far as subscriptions let it, and of what a
//! member has as much as it may keep.

use std::collections::{BTreeMap, BTreeSet};

use protocol_compat::ids::{PartitionIndex, TopicId};

use super::Subscriber;
use crate::group::records::consumer::Partitions;

/// How often all topics are looked through for partitions to move where members read different ones.
const ROUNDS_MAX: usize = 16;

pub(super) fn assign(
    subscribers: &[Subscriber<'_>],
    counts: &BTreeMap<TopicId, i32>,
) -> Vec<Partitions> {
    let Some(first) = subscribers.first() else { return Vec::new() };
    let mut kept = keep(subscribers, counts);
    if subscribers.iter().all(|subscriber| subscriber.topics == first.topics) {
        same_topics(subscribers.len(), counts, &mut kept);
    } else {
        Mixed::new(subscribers, counts, &kept).balance(&mut kept);
    }
    kept
}

/// What each member has and still reads; a partition that two have stays with the first.
fn keep(subscribers: &[Subscriber<'_>], counts: &BTreeMap<TopicId, i32>) -> Vec<Partitions> {
    let mut taken: BTreeMap<TopicId, BTreeSet<PartitionIndex>> = BTreeMap::new();
    let kept = subscribers.iter().map(|subscriber| {
        let mut own = Partitions::new();
        for (topic, partitions) in subscriber.assigned {
            let Some(count) = counts.get(topic).filter(|_| subscriber.topics.contains(topic))
            else {
                continue;
            };
            let taken = taken.entry(*topic).or_default();
            let free = partitions.iter().copied().filter(|p| p.0 < *count && taken.insert(*p));
            let free: BTreeSet<_> = free.collect();
            if !free.is_empty() {
                own.insert(*topic, free);
            }
        }
        own
    });
    kept.collect()
}

fn size(partitions: &Partitions) -> usize {
    partitions.values().map(BTreeSet::len).sum()
}

/// Partitions that nobody has, in order.
fn unassigned(
    counts: &BTreeMap<TopicId, i32>,
    kept: &[Partitions],
) -> Vec<(TopicId, PartitionIndex)> {
    let mut free = Vec::new();
    for (topic, count) in counts {
        let mut is_free = vec![true; usize::try_from(*count).unwrap_or(0)];
        for partition in kept.iter().filter_map(|own| own.get(topic)).flatten() {
            if let Some(place) =
                usize::try_from(partition.0).ok().and_then(|at| is_free.get_mut(at))
            {
                *place = false;
            }
        }
        let indexes = (0..*count).zip(is_free).filter(|(_, free)| *free);
        free.extend(indexes.map(|(index, _)| (*topic, PartitionIndex(index))));
    }
    free
}

/// All read the same: sizes differ by one at most.
fn same_topics(members: usize, counts: &BTreeMap<TopicId, i32>, kept: &mut [Partitions]) {
    let total: usize = counts.values().map(|count| usize::try_from(*count).unwrap_or(0)).sum();
    let (quota, mut extra) = (total / members, total % members);
    // Those that have more than the others keep it.
    let mut quotas: Vec<usize> = kept
        .iter()
        .map(|own| {
            let more = extra > 0 && size(own) > quota;
            extra -= usize::from(more);
            quota + usize::from(more)
        })
        .collect();
    for mine in quotas.iter_mut().filter(|mine| **mine == quota).take(extra) {
        *mine += 1;
    }
    for (own, quota) in kept.iter_mut().zip(&quotas) {
        let mut over = size(own).saturating_sub(*quota);
        while over > 0 {
            let Some(mut last) = own.last_entry() else { break };
            last.get_mut().pop_last();
            if last.get().is_empty() {
                last.remove();
            }
            over -= 1;
        }
    }
    let mut free = unassigned(counts, kept).into_iter();
    for (own, quota) in kept.iter_mut().zip(quotas) {
        for (topic, partition) in free.by_ref().take(quota - size(own)) {
            own.entry(topic).or_default().insert(partition);
        }
    }
}

/// Members read different topics: each partition goes to the reader that has least, then partitions move as long as that
/// makes sizes more alike.
struct Mixed {
    /// The readers of each topic, by their places.
    readers: BTreeMap<TopicId, Vec<usize>>,
    /// Topics whose partitions have the fewest readers come first: there is the least choice.
    order: Vec<TopicId>,
    loads: Vec<usize>,
    free: Vec<(TopicId, PartitionIndex)>,
}

impl Mixed {
    fn new(
        subscribers: &[Subscriber<'_>],
        counts: &BTreeMap<TopicId, i32>,
        kept: &[Partitions],
    ) -> Self {
        let mut readers: BTreeMap<TopicId, Vec<usize>> = BTreeMap::new();
        for (at, subscriber) in subscribers.iter().enumerate() {
            for topic in subscriber.topics.iter().filter(|topic| counts.contains_key(topic)) {
                readers.entry(*topic).or_default().push(at);
            }
        }
        let mut order: Vec<TopicId> = readers.keys().copied().collect();
        order.sort_by_key(|topic| (readers[topic].len(), *topic));
        let free = unassigned(counts, kept);
        Self { readers, order, loads: kept.iter().map(size).collect(), free }
    }

    fn balance(mut self, kept: &mut [Partitions]) {
        let mut free: BTreeMap<TopicId, Vec<PartitionIndex>> = BTreeMap::new();
        for (topic, partition) in std::mem::take(&mut self.free) {
            free.entry(topic).or_default().push(partition);
        }
        for topic in &self.order {
            let mut queue = self.by_load(topic);
            for partition in free.remove(topic).unwrap_or_default() {
                let Some((load, at)) = queue.pop_first() else { break };
                kept[at].entry(*topic).or_default().insert(partition);
                self.loads[at] = load + 1;
                queue.insert((load + 1, at));
            }
        }
        for _ in 0..ROUNDS_MAX {
            let order = self.order.clone();
            if order.iter().filter(|topic| self.level(topic, kept)).count() == 0 {
                return;
            }
        }
    }

    fn by_load(&self, topic: &TopicId) -> BTreeSet<(usize, usize)> {
        self.readers[topic].iter().map(|at| (self.loads[*at], *at)).collect()
    }

    /// Moves partitions of one topic from readers with most to those with least; whether any has moved.
    fn level(&mut self, topic: &TopicId, kept: &mut [Partitions]) -> bool {
        let mut least = self.by_load(topic);
        let has = |kept: &[Partitions], at: usize| kept[at].contains_key(topic);
        let mut most: BTreeSet<_> =
            least.iter().copied().filter(|(_, at)| has(kept, *at)).collect();
        let mut moved = false;
        while let (Some(&(high, from)), Some(&(low, to))) = (most.last(), least.first()) {
            if high <= low + 1 {
                break;
            }
            let Some(partition) = kept[from].get_mut(topic).and_then(BTreeSet::pop_last) else {
                break;
            };
            kept[to].entry(*topic).or_default().insert(partition);
            for (at, before, after) in [(from, high, high - 1), (to, low, low + 1)] {
                least.remove(&(before, at));
                least.insert((after, at));
                most.remove(&(before, at));
                if kept[at].get(topic).is_some_and(|partitions| !partitions.is_empty()) {
                    most.insert((after, at));
                } else {
                    kept[at].remove(topic);
                }
                self.loads[at] = after;
            }
            moved = true;
        }
        moved
    }
}
