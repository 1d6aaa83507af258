//! What the stop of a node would cost now, and whether waiting can avoid that.

use std::fmt;
use std::sync::Arc;

use controller::MetadataImage;
use controller::racks::MinRacks;
use kelda_config::BrokerConfig;
use kelda_config::topic::{EffectiveConfigs, min_insync_racks};
use protocol_compat::ids::{BrokerId, PartitionIndex};

/// The partitions that a verdict names.
const LISTED_MAX: usize = 10;

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Cost {
    NoQuorumLeader,
    MetadataBehind,
    OtherStop(BrokerId),
    /// These other voters are down, behind or unreachable.
    Quorum(Vec<BrokerId>),
    TooFewVoters,
    Partition(Arc<str>, PartitionIndex, Loss),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Loss {
    MinIsr,
    /// The partition has no other replica that could lead now.
    Leader,
    /// The partition needs this replica even with a full ISR.
    TooFewReplicas,
}

impl Cost {
    fn is_avoidable(&self) -> bool {
        !matches!(self, Self::TooFewVoters | Self::Partition(.., Loss::TooFewReplicas))
    }
}

impl fmt::Display for Cost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoQuorumLeader => f.write_str("no active controller responds"),
            Self::MetadataBehind => f.write_str("this node's metadata is behind"),
            Self::OtherStop(id) => write!(f, "node {id} is stopping"),
            Self::Quorum(ids) => write!(
                f,
                "the quorum would lose its majority: voters {:?} are down, behind or unreachable",
                Vec::from_iter(ids.iter().map(|id| id.0))
            ),
            Self::TooFewVoters => f.write_str("the quorum needs each of its voters"),
            Self::Partition(topic, index, loss) => {
                let effect = match loss {
                    Loss::MinIsr => "would be below its minimum ISR",
                    Loss::Leader => "has no other replica that clients can reach yet",
                    Loss::TooFewReplicas => "has too few replicas to take writes without this one",
                };
                write!(f, "partition {topic}-{index} {effect}")
            }
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Verdict {
    Safe,
    /// The stop costs something that it will not cost once other nodes have rejoined.
    Wait,
    /// The stop costs only what it would cost in a healthy cluster too.
    Unavoidable,
}

/// The costs of one stop, with the first few of each kind.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Costs {
    avoidable: Listed,
    unavoidable: Listed,
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
struct Listed {
    first: Vec<Cost>,
    more: usize,
}

impl FromIterator<Cost> for Costs {
    fn from_iter<I: IntoIterator<Item = Cost>>(all: I) -> Self {
        let mut costs = Self::default();
        for cost in all {
            let list =
                if cost.is_avoidable() { &mut costs.avoidable } else { &mut costs.unavoidable };
            if list.first.len() < LISTED_MAX {
                list.first.push(cost);
            } else {
                list.more += 1;
            }
        }
        costs
    }
}

impl Costs {
    pub(crate) fn verdict(&self) -> Verdict {
        match (&self.avoidable.first[..], &self.unavoidable.first[..]) {
            ([], []) => Verdict::Safe,
            ([], _) => Verdict::Unavoidable,
            _ => Verdict::Wait,
        }
    }

    /// The reasons for the verdict.
    pub(crate) fn reasons(&self) -> Vec<String> {
        let is_wait = self.verdict() == Verdict::Wait;
        let Listed { first, more } = if is_wait { &self.avoidable } else { &self.unavoidable };
        let more = (*more > 0).then(|| format!("{more} more partitions are affected"));
        first.iter().map(ToString::to_string).chain(more).collect()
    }
}

/// The other voters that must remain, if waiting can provide them.
pub(super) fn voters_needed(voters: &[BrokerId], own: BrokerId) -> Option<usize> {
    (voters.contains(&own) && voters.len() > 2).then_some(voters.len() / 2 + 1)
}

/// `fit` has the other voters that have just caught up, and that their peers reach.
pub(super) fn of_quorum(voters: &[BrokerId], own: BrokerId, fit: &[BrokerId]) -> Option<Cost> {
    let Some(needed) = voters_needed(voters, own) else {
        return voters.contains(&own).then_some(Cost::TooFewVoters);
    };
    let unfit = voters.iter().copied().filter(|id| *id != own && !fit.contains(id));
    (fit.len() < needed).then(|| Cost::Quorum(unfit.collect()))
}

pub(super) fn of_partitions<'a>(
    config: &'a BrokerConfig,
    image: &'a MetadataImage,
    returning: &'a [BrokerId],
) -> impl Iterator<Item = Cost> {
    let (own, mut configs) = (config.node_id, EffectiveConfigs::new(config, image.configs()));
    let topics = image.topics().iter();
    let held = topics.filter(move |topic| topic.partitions().any(|(_, it)| it.isr.contains(&own)));
    held.flat_map(move |topic| {
        let min_isr = configs.of(topic.name()).min_insync_replicas;
        let racks = min_insync_racks(config, image.configs(), topic.name());
        topic.partitions().filter_map(move |(index, it)| {
            let min_racks = MinRacks::of(image, racks, (&it.replicas, &it.adding_replicas));
            let (replicas, isr, leader) = (&it.replicas[..], &it.isr[..], it.leader);
            let loss = Partition { replicas, isr, leader, min_isr, min_racks }.loss(own, returning);
            Some(Cost::Partition(Arc::clone(topic.name()), index, loss?))
        })
    })
}

struct Partition<'a> {
    replicas: &'a [BrokerId],
    isr: &'a [BrokerId],
    leader: Option<BrokerId>,
    min_isr: usize,
    min_racks: MinRacks,
}

impl Partition<'_> {
    fn loss(&self, own: BrokerId, returning: &[BrokerId]) -> Option<Loss> {
        if !self.isr.contains(&own) || self.leader.is_none() {
            return None;
        }
        let suffices = |ids: &[BrokerId]| {
            let others = ids.iter().copied().filter(|id| *id != own);
            others.clone().count() >= self.min_isr.min(self.replicas.len()).max(1)
                && self.min_racks.is_met_by(others)
        };
        let has_successor = self.isr.iter().any(|id| *id != own && !returning.contains(id));
        if !suffices(self.isr) && suffices(self.replicas) {
            Some(Loss::MinIsr)
        } else if self.leader == Some(own) && !has_successor && self.replicas.len() > 1 {
            Some(Loss::Leader)
        } else {
            (!suffices(self.isr)).then_some(Loss::TooFewReplicas)
        }
    }
}

#[cfg(test)]
mod tests {
    use controller::racks::Zone;

    use super::Loss::{Leader, MinIsr, TooFewReplicas};
    use super::*;

    fn ids(digits: &str) -> Vec<BrokerId> {
        digits.bytes().map(|digit| BrokerId((digit - b'0').into())).collect()
    }

    #[test]
    fn the_stop_of_broker_1_costs_what_the_remaining_isr_lacks() {
        // The first member of the ISR leads. Brokers 2 and 3 share a rack.
        for (replicas, isr, min_isr, racks, returning, expected) in [
            ("123", "123", 2, 1, "", None),
            ("123", "23", 2, 1, "", None),
            ("123", "2", 2, 1, "", None),
            ("123", "21", 2, 1, "", Some(MinIsr)),
            ("123", "1", 1, 1, "", Some(MinIsr)),
            ("123", "123", 2, 1, "2", None),
            ("123", "123", 2, 1, "23", Some(Leader)),
            ("123", "213", 2, 1, "23", None),
            ("1", "1", 2, 1, "", Some(TooFewReplicas)),
            ("12", "12", 2, 1, "", Some(TooFewReplicas)),
            ("12", "1", 2, 1, "", Some(Leader)),
            ("1234", "123", 2, 2, "", Some(MinIsr)),
            ("1234", "124", 2, 2, "", None),
            ("123", "123", 1, 2, "", Some(TooFewReplicas)),
        ] {
            let (replicas, isr) = (&ids(replicas)[..], &ids(isr)[..]);
            let zone = |id: BrokerId| Some(Zone::new(id, matches!(id.0, 2 | 3).then_some("a")));
            let (leader, min_racks) = (Some(isr[0]), MinRacks::new(racks, (replicas, &[]), zone));
            let partition = Partition { replicas, isr, leader, min_isr, min_racks };
            let loss = partition.loss(BrokerId(1), &ids(returning));
            assert_eq!(loss, expected, "{replicas:?}, {isr:?}, {min_isr}, {racks}, {returning}");
        }
    }

    #[test]
    fn the_stop_of_voter_1_needs_a_majority_of_the_others() {
        for (voters, fit, expected) in [
            ("234", "", None),
            ("1", "", Some(Cost::TooFewVoters)),
            ("12", "2", Some(Cost::TooFewVoters)),
            ("123", "23", None),
            ("123", "2", Some(Cost::Quorum(ids("3")))),
            ("12345", "245", None),
            ("12345", "24", Some(Cost::Quorum(ids("35")))),
        ] {
            assert_eq!(of_quorum(&ids(voters), BrokerId(1), &ids(fit)), expected, "{voters}");
        }
    }

    #[test]
    fn a_cost_that_waiting_avoids_decides_however_many_others_precede_it() {
        let single = |index| Cost::Partition("t".into(), PartitionIndex(index), TooFewReplicas);
        assert_eq!(Costs::default().verdict(), Verdict::Safe);
        let costs = Costs::from_iter((0..100).map(single));
        assert_eq!(costs.verdict(), Verdict::Unavoidable);
        assert_eq!(costs.reasons()[LISTED_MAX..], ["90 more partitions are affected"]);
        let costs = Costs::from_iter((0..100).map(single).chain([Cost::OtherStop(BrokerId(2))]));
        assert_eq!(costs.verdict(), Verdict::Wait);
        assert_eq!(costs.reasons(), ["node 2 is stopping"]);
    }
}
