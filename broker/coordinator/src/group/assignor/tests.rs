//! What both assignors promise, for any members, subscriptions and earlier assignments.

use proptest::prelude::*;
use protocol_compat::ids::{PartitionIndex, Uuid};

use super::*;

const TOPICS: u128 = 4;

fn id(topic: u128) -> TopicId {
    TopicId(Uuid::from_u128(topic))
}

/// Members with the topics that each reads, and what they have before.
struct Group {
    ids: Vec<Arc<str>>,
    topics: Vec<Arc<BTreeSet<TopicId>>>,
    before: Vec<Partitions>,
    counts: BTreeMap<TopicId, i32>,
}

impl Group {
    fn new(reads: &[Vec<u128>], counts: &[i32]) -> Self {
        let topics = reads.iter().map(|reads| {
            Arc::new(reads.iter().map(|topic| id(*topic % TOPICS)).collect::<BTreeSet<_>>())
        });
        Self {
            ids: (0..reads.len()).map(|at| format!("m{at}").into()).collect(),
            topics: topics.collect(),
            before: vec![Partitions::new(); reads.len()],
            counts: (0..TOPICS).map(id).zip(counts.iter().copied()).collect(),
        }
    }

    fn assign(&self, assignor: Assignor) -> Vec<Partitions> {
        let subscribers: Vec<_> = self
            .ids
            .iter()
            .zip(&self.topics)
            .zip(&self.before)
            .map(|((member_id, topics), assigned)| Subscriber {
                member_id,
                instance_id: None,
                topics: Arc::clone(topics),
                assigned,
            })
            .collect();
        assignor.assign(&subscribers, |topic| self.counts[&topic])
    }

    /// Each partition that is read has one owner, who reads it.
    fn check(&self, assigned: &[Partitions]) {
        let mut owned = BTreeSet::new();
        for (partitions, topics) in assigned.iter().zip(&self.topics) {
            for (topic, partitions) in partitions {
                assert!(topics.contains(topic) && !partitions.is_empty());
                assert!(partitions.iter().all(|partition| owned.insert((*topic, *partition))));
            }
        }
        let read: BTreeSet<TopicId> =
            self.topics.iter().flat_map(|set| set.iter().copied()).collect();
        let all = read.into_iter().flat_map(|topic| {
            (0..self.counts[&topic]).map(move |partition| (topic, PartitionIndex(partition)))
        });
        assert_eq!(owned, all.collect());
    }
}

fn size(partitions: &Partitions) -> usize {
    partitions.values().map(BTreeSet::len).sum()
}

fn kept(before: &[Partitions], after: &[Partitions]) -> usize {
    let both = before.iter().zip(after).map(|(before, after)| {
        let same = before.iter().map(|(topic, partitions)| {
            after.get(topic).map_or(0, |after| partitions.intersection(after).count())
        });
        same.sum::<usize>()
    });
    both.sum()
}

#[test]
fn range_gives_consecutive_partitions_and_the_first_get_one_more() {
    let group = Group::new(&[vec![0, 1], vec![0, 1], vec![0]], &[7, 3, 0, 0]);
    let assigned = group.assign(Assignor::Range);
    let of = |member: usize, topic: u128| -> Vec<i32> {
        assigned[member].get(&id(topic)).into_iter().flatten().map(|p| p.0).collect()
    };
    assert_eq!([of(0, 0), of(1, 0), of(2, 0)], [vec![0, 1, 2], vec![3, 4], vec![5, 6]]);
    assert_eq!([of(0, 1), of(1, 1), of(2, 1)], [vec![0, 1], vec![2], vec![]]);
}

#[test]
fn range_puts_static_members_first() {
    let none = Partitions::new();
    let topics = Arc::new(BTreeSet::from([id(0)]));
    let members: [(Arc<str>, Option<Arc<str>>); 3] =
        [("a".into(), None), ("b".into(), Some("2".into())), ("c".into(), Some("1".into()))];
    let subscribers: Vec<_> = members
        .iter()
        .map(|(member_id, instance)| Subscriber {
            member_id,
            instance_id: instance.as_ref(),
            topics: Arc::clone(&topics),
            assigned: &none,
        })
        .collect();
    let assigned = Assignor::Range.assign(&subscribers, |_| 3);
    let first = |at: usize| assigned[at][&id(0)].first().map(|partition| partition.0);
    assert_eq!([first(0), first(1), first(2)], [Some(2), Some(1), Some(0)]);
}

proptest! {
    #[test]
    fn all_is_assigned_once(
        reads in prop::collection::vec(prop::collection::vec(0_u128..TOPICS, 0..4), 1..7),
        counts in prop::collection::vec(0_i32..12, 4),
        before in 0_usize..6,
    ) {
        let mut group = Group::new(&reads, &counts);
        for assignor in Assignor::ALL {
            let assigned = group.assign(assignor);
            group.check(&assigned);
            // What others once had, and partitions that are gone.
            group.before = assigned;
            group.before.rotate_left(before % reads.len());
            group.check(&group.assign(assignor));
        }
    }

    #[test]
    fn uniform_is_level_and_moves_no_more_than_it_must(
        members in 1_usize..8,
        counts in prop::collection::vec(0_i32..12, 4),
        change in 0_usize..3,
    ) {
        let reads = vec![vec![0, 1, 2, 3]; members];
        let mut group = Group::new(&reads, &counts);
        group.before = group.assign(Assignor::Uniform);
        // One more member, one less, or as it was.
        match change {
            0 => {
                let before = group.before;
                group = Group::new(&vec![vec![0, 1, 2, 3]; members + 1], &counts);
                group.before = before;
                group.before.push(Partitions::new());
            }
            1 if members > 1 => {
                let before = group.before;
                group = Group::new(&reads[1..], &counts);
                group.before = before[1..].to_vec();
            }
            _ => {}
        }
        let after = group.assign(Assignor::Uniform);
        group.check(&after);
        let sizes: Vec<_> = after.iter().map(size).collect();
        let (min, max) = (sizes.iter().min().copied(), sizes.iter().max().copied());
        prop_assert!(max.unwrap_or(0) <= min.unwrap_or(0) + 1, "{sizes:?}");
        // Everyone keeps what fits.
        let total: usize = sizes.iter().sum();
        let (quota, mut extra) = (total / sizes.len(), total % sizes.len());
        let most: usize = group.before.iter().map(|before| {
            let more = usize::from(extra > 0 && size(before) > quota);
            extra -= more;
            size(before).min(quota + more)
        }).sum();
        prop_assert_eq!(kept(&group.before, &after), most);
    }

    #[test]
    fn uniform_is_level_as_far_as_subscriptions_let_it(
        reads in prop::collection::vec(prop::collection::vec(0_u128..TOPICS, 1..4), 2..7),
        counts in prop::collection::vec(0_i32..12, 4),
    ) {
        let group = Group::new(&reads, &counts);
        let assigned = group.assign(Assignor::Uniform);
        // No partition would be better off with another of its readers.
        for (from, partitions) in assigned.iter().enumerate() {
            for topic in partitions.keys() {
                for (to, topics) in group.topics.iter().enumerate() {
                    if topics.contains(topic) {
                        prop_assert!(size(&assigned[from]) <= size(&assigned[to]) + 1);
                    }
                }
            }
        }
    }
}
