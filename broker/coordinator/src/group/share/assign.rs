//! Kafka's `simple` assignor. The partitions of a topic have equally many members, every subscriber
//! has a partition, and assignments move only as far as balance requires.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use protocol_compat::ids::{PartitionIndex, TopicId};

use crate::group::records::consumer::Partitions;

type Place = (TopicId, PartitionIndex);

/// A member to the assignor.
#[derive(Debug)]
pub(super) struct Reader {
    /// The topics that it reads.
    pub(super) topics: BTreeSet<TopicId>,
    /// What it was to get until now.
    pub(super) before: Arc<Partitions>,
}

/// The partitions of each reader, in their order.
pub(super) fn assign(readers: &[Reader], topics: &Partitions) -> Vec<Partitions> {
    // Topics with the same subscribers are balanced together.
    let mut classes: BTreeMap<Vec<usize>, Vec<Place>> = BTreeMap::new();
    for (topic, partitions) in topics {
        let subscribers = (0..readers.len()).filter(|at| readers[*at].topics.contains(topic));
        let places = partitions.iter().map(|partition| (*topic, *partition));
        classes.entry(subscribers.collect()).or_default().extend(places);
    }
    let mut assigned = vec![Partitions::new(); readers.len()];
    for (subscribers, places) in classes {
        let before: Vec<_> = subscribers.iter().map(|at| &*readers[*at].before).collect();
        for (at, owned) in subscribers.into_iter().zip(balance(&before, &places)) {
            for (topic, partition) in owned {
                assigned[at].entry(topic).or_default().insert(partition);
            }
        }
    }
    assigned
}

/// Distributes `places` over members that have the assignments `before`.
fn balance(before: &[&Partitions], places: &[Place]) -> Vec<BTreeSet<Place>> {
    let sharing = before.len().div_ceil(places.len().max(1));
    let mut vacancies: BTreeMap<_, _> = places.iter().map(|place| (*place, sharing)).collect();
    let mut owned = vec![BTreeSet::new(); before.len()];
    for (before, owned) in before.iter().zip(&mut owned) {
        for place in before.iter().flat_map(|(topic, all)| all.iter().map(|it| (*topic, *it))) {
            if let Some(vacant @ 1..) = vacancies.get_mut(&place) {
                *vacant -= 1;
                owned.insert(place);
            }
        }
    }
    let mut by_load: BTreeSet<(usize, usize)> = owned.iter().map(BTreeSet::len).zip(0..).collect();
    for (place, vacant) in vacancies {
        let candidates = by_load.iter().copied().filter(|(_, at)| !owned[*at].contains(&place));
        for (load, at) in candidates.take(vacant).collect::<Vec<_>>() {
            by_load.remove(&(load, at));
            by_load.insert((load + 1, at));
            owned[at].insert(place);
        }
    }
    while let (Some((least, to)), Some((most, from))) = (by_load.pop_first(), by_load.pop_last())
        && most > least + 1
        && let Some(place) = owned[from].iter().copied().find(|it| !owned[to].contains(it))
    {
        owned[from].remove(&place);
        owned[to].insert(place);
        by_load.extend([(least + 1, to), (most - 1, from)]);
    }
    owned
}

#[cfg(test)]
mod tests {
    use protocol_compat::ids::Uuid;

    use super::*;

    fn topic(number: u128) -> TopicId {
        TopicId(Uuid::from_u128(number))
    }

    fn all(counts: &[i32]) -> Partitions {
        let topics = (0..).zip(counts);
        topics.map(|(at, count)| (topic(at), (0..*count).map(PartitionIndex).collect())).collect()
    }

    fn count(partitions: &Partitions) -> usize {
        partitions.values().map(BTreeSet::len).sum()
    }

    #[test]
    fn every_partition_has_a_reader_and_every_reader_a_partition() {
        for members in 1..9 {
            for partitions in 1..9 {
                let topics = all(&[partitions, 1]);
                let mut before = vec![Partitions::new(); members];
                // Again with what came out, and with one member less: little moves.
                for gone in [0, 0, 1] {
                    let readers: Vec<_> = before
                        .iter()
                        .skip(gone)
                        .map(|before| Reader {
                            topics: topics.keys().copied().collect(),
                            before: Arc::new(before.clone()),
                        })
                        .collect();
                    let after = assign(&readers, &topics);
                    if gone == 0 && count(&before[0]) > 0 {
                        assert_eq!(after, before, "{members} members, {partitions} partitions");
                    }
                    if readers.is_empty() {
                        continue;
                    }
                    let read: BTreeSet<_> = after
                        .iter()
                        .flatten()
                        .flat_map(|(t, p)| p.iter().map(move |p| (t, p)))
                        .collect();
                    assert_eq!(read.len(), count(&topics), "all are read");
                    let sizes: Vec<_> = after.iter().map(count).collect();
                    let (min, max) = (sizes.iter().min(), sizes.iter().max());
                    assert_eq!(
                        sizes.iter().sum::<usize>(),
                        readers.len().next_multiple_of(read.len())
                    );
                    assert!(min > Some(&0), "{sizes:?}");
                    assert!(max <= min.map(|min| min + 1).as_ref(), "{sizes:?}");
                    if gone == 0 {
                        before = after;
                    }
                }
            }
        }
    }

    #[test]
    fn members_get_only_what_they_read() {
        let topics = all(&[3, 2]);
        let reads = [vec![topic(0)], vec![topic(1)], vec![topic(9)]];
        let readers: Vec<_> = reads
            .into_iter()
            .map(|topics| Reader { topics: topics.into_iter().collect(), before: Arc::default() })
            .collect();
        assert_eq!(assign(&readers, &topics).iter().map(count).collect::<Vec<_>>(), [3, 2, 0]);
    }
}
