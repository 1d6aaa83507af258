//! Random histories of one consumer group: members that join, leave, pause, lose answers and change what they read, topics that
//! come, grow and go, coordinators that take over from a log, compacted up to some point. Each seed is one history, always the
//! same.
//!
//! After every event, whatever happened: no partition has two owners, and none is given twice in one epoch. Once all is quiet,
//! each partition that is read has an owner, and each member is in the group's epoch.
//!
//! `KELDA_SEEDS=0-50000 cargo test --release -p kelda-coordinator consumer_histories` for a million events.

mod conversions;

use std::collections::{BTreeMap, BTreeSet};

use protocol_compat::ids::{PartitionIndex, TopicId};

use super::testkit::Consumer;
use crate::group::kind::consumer;
use crate::group::testkit::{Random, Story, each_seed, fails_by, planted};

const EVENTS: usize = 20;
const TOPICS: [&str; 3] = ["a", "b", "ab"];

struct History {
    random: Random,
    story: Story,
    members: Vec<Consumer>,
    born: usize,
    /// Who was given a partition in which epoch.
    given: BTreeMap<(TopicId, PartitionIndex, i32), String>,
}

impl History {
    fn new(seed: u64) -> Self {
        let mut story = Story::new();
        story.cluster(|cluster| cluster.topic("a", 3));
        Self {
            random: Random::new(seed),
            story,
            members: Vec::new(),
            born: 0,
            given: BTreeMap::new(),
        }
    }

    fn run(seed: u64) {
        let mut history = Self::new(seed);
        for _ in 0..EVENTS {
            history.event();
            history.check();
        }
        history.check_rest();
    }

    fn join(&mut self) {
        self.born += 1;
        let mut member = Consumer::new(&format!("m{}", self.born), &[]);
        match self.random.below(4) {
            0 => member.regex = Some("a.*".into()),
            1 => member.topics = vec!["a".into(), "b".into()],
            _ => member.topics = vec!["a".into()],
        }
        member.assignor = [None, Some("uniform"), Some("range")][self.random.below(3)];
        if self.random.below(4) == 0 {
            member.instance = Some(format!("i{}", self.random.below(2)));
        }
        self.members.push(member);
    }

    fn event(&mut self) {
        let at = self.random.below(self.members.len().max(1));
        match self.random.below(12) {
            0 | 1 if self.members.len() < 5 => self.join(),
            2 if !self.members.is_empty() => {
                let mut member = self.members.swap_remove(at);
                let away = member.instance.is_some() && self.random.below(2) == 0;
                member.leave(&mut self.story, if away { -2 } else { -1 });
            }
            // Its process dies: nobody hears of it again.
            3 if self.members.len() > 3 => drop(self.members.swap_remove(at)),
            4 => {
                let topic = TOPICS[self.random.below(3)];
                let partitions = i32::try_from(1 + self.random.below(4)).expect("few");
                self.story.cluster(|cluster| cluster.topic(topic, partitions));
            }
            5 => {
                let topic = TOPICS[1 + self.random.below(2)];
                if self.story.has_topic(topic) {
                    self.story.cluster(|cluster| cluster.remove(topic));
                }
            }
            6 => {
                let compacted = self.random.below(3) > 0;
                let upto = self.random.below(self.story.log.len() + 1);
                let story = std::mem::replace(&mut self.story, Story::new());
                self.story = if compacted { story.compact(upto).reload() } else { story.reload() };
            }
            // Some time passes: sessions end after nine of these.
            7 => self.story.sleep_ms(5_000),
            // The answer is lost.
            8 if !self.members.is_empty() => {
                let member = &mut self.members[at];
                self.story.beat(member.request());
                // It then says all that it has.
                member.said = None;
            }
            _ if !self.members.is_empty() => {
                let member = &mut self.members[at];
                member.beat(&mut self.story);
            }
            _ => {}
        }
    }

    /// What holds at any time.
    fn check(&mut self) {
        let shard = self.story.shard();
        let Some(group) = consumer(&shard.groups, "g") else { return };
        let mut owners = BTreeMap::new();
        for (id, member) in group.members() {
            let own = &member.assignment;
            for (topic, partitions) in own.assigned.iter().chain(own.revoking.iter()) {
                for (partition, epoch) in partitions {
                    let other = owners.insert((*topic, *partition), id);
                    assert_eq!(other, None, "{topic}-{partition} has two owners");
                    // A static member that came back has what it had, from the start on.
                    if *epoch > 0 {
                        let place = (*topic, *partition, *epoch);
                        let first = self.given.entry(place).or_insert_with(|| id.to_string());
                        assert_eq!(**first, **id, "{topic}-{partition} given twice in {epoch}");
                    }
                }
            }
        }
    }

    /// What holds once nothing happens any more.
    fn check_rest(&mut self) {
        // Sessions of those who are gone end.
        for _ in 0..12 {
            self.story.sleep_ms(5_000);
            for member in &mut self.members {
                member.beat(&mut self.story);
            }
        }
        // Of two with one instance, one stays.
        let mut seen = BTreeSet::new();
        self.members.retain(|member| {
            member.epoch > 0 && member.instance.as_ref().is_none_or(|i| seen.insert(i.clone()))
        });
        let mut members: Vec<&mut Consumer> = self.members.iter_mut().collect();
        self.story.settle(&mut members);
        self.check();
        if self.members.is_empty() {
            return;
        }
        let shard = self.story.shard();
        let group = consumer(&shard.groups, "g").expect("a group with members");
        assert_eq!(group.state(), "Stable");
        let owned: BTreeSet<_> = self.members.iter().flat_map(|member| &member.owned).collect();
        let total: usize = self.members.iter().map(Consumer::count).sum();
        assert_eq!(owned.len(), total, "clients own apart");
        for topic in group.topics() {
            let Some(id) = shard.topics.id(topic) else { continue };
            for partition in 0..shard.topics.partition_count(id) {
                let place = (id, PartitionIndex(partition));
                assert!(owned.contains(&place), "{topic}-{partition} has no owner");
            }
        }
        for member in &self.members {
            assert_eq!(member.epoch, group.epoch(), "{member:?}");
        }
    }
}

#[test]
fn consumer_histories_keep_every_partition_with_one_owner() {
    each_seed("consumer_histories", History::run);
}

#[test]
fn a_planted_fault_shows_itself_in_consumer_histories() {
    let _fault = planted::Fault::plant();
    assert!(fails_by("has two owners", History::run));
}
