//! Who gets which partitions: the assignors that run in the coordinator.

mod range;
mod uniform;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use protocol_compat::ids::TopicId;

use super::records::consumer::Partitions;

/// An assignor that members may ask for by its name.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Assignor {
    /// Sizes alike, little moves.
    Uniform,
    /// Consecutive partitions; topics split alike.
    Range,
}

/// A member to an assignor.
#[derive(Clone, Debug)]
pub struct Subscriber<'a> {
    /// Its id.
    pub member_id: &'a Arc<str>,
    /// `group.instance.id` of a static member.
    pub instance_id: Option<&'a Arc<str>>,
    /// The topics that it reads, all of which exist.
    pub topics: Arc<BTreeSet<TopicId>>,
    /// What it was to get until now.
    pub assigned: &'a Partitions,
}

impl Assignor {
    /// All of them; the first is Kafka's default.
    pub const ALL: [Self; 2] = [Self::Uniform, Self::Range];

    /// Kafka's name of it.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Uniform => "uniform",
            Self::Range => "range",
        }
    }

    /// The assignor of this name.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|assignor| assignor.name() == name)
    }

    /// The partitions of each subscriber, in their order. `count` tells how many partitions a topic has.
    #[must_use]
    pub fn assign(
        self,
        subscribers: &[Subscriber<'_>],
        count: impl Fn(TopicId) -> i32,
    ) -> Vec<Partitions> {
        // Most members share one set of topics.
        let sets: BTreeMap<_, _> =
            subscribers.iter().map(|s| (Arc::as_ptr(&s.topics), &s.topics)).collect();
        let topics: BTreeSet<TopicId> = sets.values().flat_map(|set| set.iter()).copied().collect();
        let counts = topics.into_iter().map(|topic| (topic, count(topic))).collect();
        match self {
            Self::Uniform => uniform::assign(subscribers, &counts),
            Self::Range => range::assign(subscribers, &counts),
        }
    }
}

#[cfg(test)]
mod tests;
