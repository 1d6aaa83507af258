//! Who reads what: Kafka's `simple` assignor. Every partition has a reader, every member has a partition where there is one
//! for it, and what was assigned stays as far as that allows.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use protocol_compat::ids::{PartitionIndex, TopicId};

use crate::group::records::consumer::Partitions;

type Place = (TopicId, PartitionIndex);

/// A member to the assignor.
#[derive(Debug)]
pub(super) struct Reader<'a> {
    pub(super) id: &'a Arc<str>,
    /// The topics that it reads.
    pub(super) topics: BTreeSet<TopicId>,
    /// What it was to get until now.
    pub(super) before: Arc<Partitions>,
}

/// The partitions of each reader, in their order.
pub(super) fn assign(readers: &[Reader<'_>], topics: &Partitions) -> Vec<Partitions> {
    let read = |topic: &TopicId| readers.iter().any(|reader| reader.topics.contains(topic));
    let places: Vec<Place> = topics
        .iter()
        .filter(|(topic, _)| read(topic))
        .flat_map(|(topic, partitions)| partitions.iter().map(|partition| (*topic, *partition)))
        .collect();
    if places.is_empty() || readers.is_empty() {
        return vec![Partitions::new(); readers.len()];
    }
    let most_of_reader = places.len().div_ceil(readers.len());
    let most_of_place = readers.len().div_ceil(places.len());
    let mut owners: BTreeMap<Place, usize> = places.iter().map(|place| (*place, 0)).collect();
    let mut owned: Vec<BTreeSet<Place>> = vec![BTreeSet::new(); readers.len()];
    for (reader, owned) in readers.iter().zip(&mut owned) {
        for (topic, partitions) in reader.before.iter().filter(|(id, _)| reader.topics.contains(id))
        {
            for place in partitions.iter().map(|partition| (*topic, *partition)) {
                let Some(count) = owners.get_mut(&place) else { continue };
                if owned.len() < most_of_reader && *count < most_of_place {
                    *count += 1;
                    owned.insert(place);
                }
            }
        }
    }
    // Readers by how much they have, so that each gets about as much.
    let mut by_load: BTreeSet<(usize, usize)> =
        owned.iter().enumerate().map(|(at, owned)| (owned.len(), at)).collect();
    for (place, count) in &mut owners {
        if *count > 0 {
            continue;
        }
        let least = by_load.iter().copied().find(|(_, at)| readers[*at].topics.contains(&place.0));
        if let Some((load, at)) = least {
            by_load.remove(&(load, at));
            owned[at].insert(*place);
            by_load.insert((load + 1, at));
            *count += 1;
        }
    }
    let mut by_owners: BTreeSet<(usize, Place)> =
        owners.iter().map(|(place, count)| (*count, *place)).collect();
    for (reader, owned) in readers.iter().zip(&mut owned).filter(|(_, owned)| owned.is_empty()) {
        let least = by_owners.iter().copied().find(|(_, (topic, _))| reader.topics.contains(topic));
        if let Some((count, place)) = least {
            by_owners.remove(&(count, place));
            by_owners.insert((count + 1, place));
            owned.insert(place);
        }
    }
    let by_topic = owned.into_iter().map(|owned| {
        let mut partitions = Partitions::new();
        for (topic, partition) in owned {
            partitions.entry(topic).or_default().insert(partition);
        }
        partitions
    });
    by_topic.collect()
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
                let ids: Vec<Arc<str>> = (0..members).map(|id| format!("{id}").into()).collect();
                let mut before = vec![Partitions::new(); ids.len()];
                // Again with what came out, and with one member less: little moves.
                for gone in [0, 0, 1] {
                    let readers: Vec<_> = ids
                        .iter()
                        .zip(&before)
                        .skip(gone)
                        .map(|(id, before)| Reader {
                            id,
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
        let ids: Vec<Arc<str>> = ["a", "b", "c"].map(Arc::from).to_vec();
        let reads = [vec![topic(0)], vec![topic(1)], vec![topic(9)]];
        let readers: Vec<_> = ids
            .iter()
            .zip(reads)
            .map(|(id, topics)| Reader {
                id,
                topics: topics.into_iter().collect(),
                before: Arc::default(),
            })
            .collect();
        assert_eq!(assign(&readers, &topics).iter().map(count).collect::<Vec<_>>(), [3, 2, 0]);
    }
}
