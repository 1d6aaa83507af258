//! Chooses preferred leaders: evenly within each topic, then by total count, then by bytes.
//!
//! A broker can hand a partition only to one of its followers. Where no follower has too few, a
//! *chain* of such changes leads through other brokers, whose counts stay the same.

use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, HashMap, VecDeque};

use super::counts::{self, Counted};
use super::layout::Layout;
use super::sizes;

pub(super) fn level(layout: &mut Layout<'_>) {
    move_to_preferred_racks(layout);
    spread_directly(layout);
    let mut chains = Chains::new(layout);
    for topic in 0..layout.topics.len() {
        while chains.spread_topic(layout, topic) {}
    }
    // From here on, no step makes a topic less even.
    loop {
        let steps = layout.steps();
        counts::level(layout, Counted::Leaders);
        let mut chains = Chains::new(layout);
        while chains.level_totals(layout) {}
        sizes::level(layout, Counted::Leaders);
        if layout.steps() == steps {
            return;
        }
    }
}

/// Takes the leader and its successor from the preferred rack, as far as that has replicas.
fn move_to_preferred_racks(layout: &mut Layout<'_>) {
    for (partition, slot) in (0..layout.items.len()).flat_map(|it| [(it, 0), (it, 1)]) {
        let replicas = &layout.items[partition].replicas;
        let first = replicas.iter().skip(slot).find(|at| layout.is_preferred(partition, **at));
        match first.filter(|at| **at != replicas[slot] && layout.is_free(partition)) {
            Some(&to) if slot == 0 => layout.promote(partition, to),
            Some(&to) => layout.make_successor(partition, to),
            None => {}
        }
    }
}

/// Does most of the work of [`Chains::spread_topic`], without a search.
fn spread_directly(layout: &mut Layout<'_>) {
    loop {
        let steps = layout.steps();
        for partition in 0..layout.items.len() {
            let rank = |at: usize| (layout.share(partition, at).leaders, layout.nodes[at].leaders);
            if let [leader, followers @ ..] = &layout.items[partition].replicas[..]
                && let Some(to) = followers
                    .iter()
                    .copied()
                    .filter(|at| layout.may_lead(partition, *at))
                    .min_by_key(|at| rank(*at))
                && rank(to).0 + 1 < rank(*leader).0
                && layout.is_free(partition)
            {
                layout.promote(partition, to);
            }
        }
        if layout.steps() == steps {
            return;
        }
    }
}

/// A point of a chain: who has one leadership too many after the changes so far.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Stop {
    /// The broker may pass on a partition of any topic.
    Broker(usize),
    /// The broker got a partition of this topic. The chain entered the topic at a broker that led
    /// `level` of its partitions, and may leave it at one that leads fewer.
    Topic { topic: usize, broker: usize, level: i64 },
}

/// How a search reached each stop: from which stop, and by handing over which partition.
type Reached = HashMap<Stop, Option<(Stop, Option<usize>)>>;

/// For each broker and topic, the partitions that the broker leads and may hand over.
struct Chains(Vec<BTreeMap<usize, Vec<usize>>>);

impl Chains {
    fn new(layout: &Layout<'_>) -> Self {
        let mut led = vec![BTreeMap::<_, Vec<_>>::new(); layout.nodes.len()];
        for (partition, item) in layout.items.iter().enumerate() {
            if item.replicas.len() > 1 && layout.is_free(partition) {
                led[item.replicas[0]].entry(item.topic).or_default().push(partition);
            }
        }
        Self(led)
    }

    /// Applies a chain between two brokers whose leaderships of a topic differ by two or more.
    fn spread_topic(&mut self, layout: &mut Layout<'_>, topic: usize) -> bool {
        let leaders =
            layout.topics[topic].iter().filter_map(|it| layout.items[*it].replicas.first());
        let mut sources: Vec<_> =
            leaders.map(|at| (layout.topic_share(topic, *at).leaders, *at)).collect();
        sources.retain(|(level, _)| *level > 1);
        sources.sort_unstable();
        sources.dedup();
        let mut reached = Reached::new();
        let end = sources.into_iter().rev().find_map(|(level, broker)| {
            let is_end = |stop| {
                matches!(stop, Stop::Topic { broker, .. }
                    if layout.topic_share(topic, broker).leaders + 1 < level)
            };
            self.search(layout, Stop::Topic { topic, broker, level }, is_end, &mut reached)
        });
        end.map(|end| self.apply(layout, end, &reached)).is_some()
    }

    /// Applies a chain between two brokers whose totals differ by more than the tolerance. Every
    /// topic must be as even as it can be: only then is no partition used twice.
    fn level_totals(&mut self, layout: &mut Layout<'_>) -> bool {
        let total = |broker: usize| layout.nodes[broker].leaders;
        let mut sources = layout.active.clone();
        sources.sort_by_key(|broker| total(*broker));
        let tolerance = layout.tolerance(sources.iter().map(|broker| total(*broker)).sum());
        let least = sources.first().map_or(0, |broker| total(*broker));
        sources.retain(|broker| least + tolerance < total(*broker));
        // What a failed search reached is of no use to a source that leads fewer partitions.
        let mut reached = Reached::new();
        let end = sources.into_iter().rev().find_map(|from| {
            let is_end = |it| matches!(it, Stop::Broker(to) if total(to) + tolerance < total(from));
            self.search(layout, Stop::Broker(from), is_end, &mut reached)
        });
        end.map(|end| self.apply(layout, end, &reached)).is_some()
    }

    /// Searches breadth first. A chain that starts within a topic stays within it.
    fn search(
        &self,
        layout: &Layout<'_>,
        start: Stop,
        is_end: impl Fn(Stop) -> bool,
        reached: &mut Reached,
    ) -> Option<Stop> {
        let Entry::Vacant(entry) = reached.entry(start) else { return None };
        entry.insert(None);
        let (mut queue, may_leave) = (VecDeque::from([start]), matches!(start, Stop::Broker(_)));
        while let Some(stop) = queue.pop_front() {
            for (next, partition) in self.successors(layout, stop) {
                let is_exit = matches!(next, Stop::Broker(_));
                if let Entry::Vacant(entry) = reached.entry(next)
                    && (may_leave || !is_exit)
                {
                    entry.insert(Some((stop, partition)));
                    if is_end(next) {
                        return Some(next);
                    }
                    queue.push_back(next);
                }
            }
        }
        None
    }

    fn successors(&self, layout: &Layout<'_>, stop: Stop) -> Vec<(Stop, Option<usize>)> {
        let leaders = |topic, broker| layout.topic_share(topic, broker).leaders;
        match stop {
            Stop::Broker(broker) => {
                let enter = |topic| Stop::Topic { topic, broker, level: leaders(topic, broker) };
                self.0[broker].keys().map(|topic| (enter(*topic), None)).collect()
            }
            Stop::Topic { topic, broker, level } => {
                let exit = (leaders(topic, broker) < level).then_some((Stop::Broker(broker), None));
                let led = self.0[broker].get(&topic).into_iter().flatten();
                let handovers = led.flat_map(|&partition| {
                    let followers = layout.items[partition].replicas[1..].iter();
                    followers
                        .filter(move |broker| layout.may_lead(partition, **broker))
                        .map(move |&broker| (Stop::Topic { topic, broker, level }, Some(partition)))
                });
                exit.into_iter().chain(handovers).collect()
            }
        }
    }

    fn apply(&mut self, layout: &mut Layout<'_>, mut stop: Stop, reached: &Reached) {
        while let Some((previous, partition)) = reached[&stop] {
            if let (Some(partition), Stop::Topic { topic, broker, .. }) = (partition, stop) {
                let leader = layout.items[partition].replicas[0];
                self.0[leader].entry(topic).or_default().retain(|other| *other != partition);
                self.0[broker].entry(topic).or_default().push(partition);
                layout.promote(partition, broker);
            }
            stop = previous;
        }
    }
}
