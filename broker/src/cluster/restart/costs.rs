//! What the stop of a node would cost now, and whether waiting can avoid that.

use std::sync::Arc;

use controller::MetadataImage;
use controller::copies::ReplicaCount;
use controller::facts::{Cause, Facts};
use controller::racks::MinRacks;
use controller::ranking::{Minimum, Ranking};
use kelda_config::BrokerConfig;
use kelda_config::topic::{EffectiveConfigs, min_insync_racks};
use protocol_compat::ids::{BrokerId, PartitionIndex};

/// The partitions that a verdict names.
const LISTED_MAX: usize = 10;

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub(super) enum Cost {
    #[error("no active controller responds")]
    NoQuorumLeader,
    #[error("this node's metadata is behind")]
    MetadataBehind,
    #[error("node {0} is stopping")]
    OtherStop(BrokerId),
    #[error("the quorum would lose its majority: voters {0:?} are down, behind or unreachable")]
    Quorum(Vec<i32>),
    #[error("the quorum needs each of its voters")]
    TooFewVoters,
    #[error("partition {0}-{1} {2}")]
    Partition(Arc<str>, PartitionIndex, Loss),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub(super) enum Loss {
    #[error("would be below its minimum ISR: broker {0} is out of sync, unreachable or full")]
    MinIsr(BrokerId),
    #[error("has no other replica that clients can reach yet")]
    Leader,
    #[error("has too few replicas to take writes without this one")]
    TooFewReplicas,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Verdict {
    Safe,
    /// The stop costs something that it will not cost once other nodes have rejoined.
    Wait,
    /// The stop costs only what it would cost in a healthy cluster too.
    Unavoidable,
}

/// The verdict on one stop, and the first few reasons for it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Costs {
    pub(crate) verdict: Verdict,
    pub(crate) reasons: Vec<String>,
}

impl FromIterator<Cost> for Costs {
    fn from_iter<I: IntoIterator<Item = Cost>>(all: I) -> Self {
        let (unavoidable, avoidable): (Vec<_>, Vec<_>) = all.into_iter().partition(|it| {
            matches!(it, Cost::TooFewVoters | Cost::Partition(.., Loss::TooFewReplicas))
        });
        let (verdict, costs) = match (&avoidable[..], &unavoidable[..]) {
            ([], []) => (Verdict::Safe, avoidable),
            ([], _) => (Verdict::Unavoidable, unavoidable),
            _ => (Verdict::Wait, avoidable),
        };
        let more = costs.len().saturating_sub(LISTED_MAX);
        let more = (more > 0).then(|| format!("{more} more partitions are affected"));
        let reasons = costs.iter().take(LISTED_MAX).map(ToString::to_string).chain(more).collect();
        Self { verdict, reasons }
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
    (fit.len() < needed).then(|| Cost::Quorum(unfit.map(|id| id.0).collect()))
}

pub(super) fn of_partitions<'a>(
    config: &'a BrokerConfig,
    image: &'a MetadataImage,
    facts: &'a Facts,
) -> impl Iterator<Item = Cost> {
    let (own, mut configs) = (config.node_id, EffectiveConfigs::new(config, image.configs()));
    let topics = image.topics().iter();
    let held = topics.filter(move |topic| topic.partitions().any(|(_, it)| it.isr.contains(&own)));
    held.flat_map(move |topic| {
        let setting = configs.of(topic.name()).min_insync_replicas;
        let racks = min_insync_racks(config, image.configs(), topic.name());
        topic.partitions().filter_map(move |(index, it)| {
            let racks = MinRacks::of(image, racks, (&it.replicas, &it.adding_replicas));
            let minimum = Minimum { replicas: setting.of(ReplicaCount::of(it)), racks };
            let loss =
                loss(own, (&it.replicas, &it.isr, it.leader), &Ranking::of(facts, it, minimum))?;
            Some(Cost::Partition(Arc::clone(topic.name()), index, loss))
        })
    })
}

fn loss(
    own: BrokerId,
    (replicas, isr, leader): (&[BrokerId], &[BrokerId], Option<BrokerId>),
    ranking: &Ranking,
) -> Option<Loss> {
    if !isr.contains(&own) || leader.is_none() {
        return None;
    }
    let possible = Vec::from_iter(replicas.iter().copied().filter(|id| *id != own));
    let remaining = ranking.serving(possible.iter().copied().filter(|id| isr.contains(id)));
    let successor = ranking.successor(remaining.iter().copied());
    let has_successor = successor.is_some_and(|id| !ranking.has(id, Cause::Reconnecting));
    let suffice = |ids: &[BrokerId]| ranking.minimum.is_met_by(ids.iter().copied());
    if !suffice(&remaining) && suffice(&possible) {
        possible.into_iter().find(|id| !remaining.contains(id)).map(Loss::MinIsr)
    } else if leader == Some(own) && !possible.is_empty() && !has_successor {
        Some(Loss::Leader)
    } else {
        (!suffice(&remaining)).then_some(Loss::TooFewReplicas)
    }
}

#[cfg(test)]
mod tests {
    use controller::facts::{Fact, Scope};
    use controller::racks::Zone;

    use super::Loss::{Leader, MinIsr, TooFewReplicas};
    use super::*;

    fn ids(digits: &str) -> Vec<BrokerId> {
        digits.bytes().map(|digit| BrokerId((digit - b'0').into())).collect()
    }

    /// The first member of the ISR leads.
    fn loss_of_1(
        replicas: &[BrokerId],
        isr: &[BrokerId],
        minimum: Minimum,
        facts: Vec<Fact>,
    ) -> Option<Loss> {
        let ranking = Ranking::new(
            &Facts(facts),
            replicas.iter().map(|id| (*id, None)),
            Some(isr[0]),
            minimum,
        );
        loss(BrokerId(1), (replicas, isr, Some(isr[0])), &ranking)
    }

    #[test]
    fn the_stop_of_broker_1_costs_what_the_remaining_isr_lacks() {
        // Brokers 2 and 3 share a rack.
        for (replicas, isr, min_isr, racks, returning, expected) in [
            ("123", "123", 2, 1, "", None),
            ("123", "23", 2, 1, "", None),
            ("123", "2", 2, 1, "", None),
            ("123", "21", 2, 1, "", Some(MinIsr(BrokerId(3)))),
            ("123", "1", 1, 1, "", Some(MinIsr(BrokerId(2)))),
            ("123", "123", 2, 1, "2", None),
            ("123", "123", 2, 1, "23", Some(Leader)),
            ("123", "213", 2, 1, "23", None),
            ("1", "1", 1, 1, "", Some(TooFewReplicas)),
            ("12", "12", 2, 1, "", Some(TooFewReplicas)),
            ("12", "1", 2, 1, "", Some(Leader)),
            ("1234", "123", 2, 2, "", Some(MinIsr(BrokerId(4)))),
            ("1234", "124", 2, 2, "", None),
            ("123", "123", 1, 2, "", Some(TooFewReplicas)),
        ] {
            let (replicas, isr) = (&ids(replicas)[..], &ids(isr)[..]);
            let zone = |id: BrokerId| Some(Zone::new(id, matches!(id.0, 2 | 3).then_some("a")));
            let minimum =
                Minimum { replicas: min_isr, racks: MinRacks::new(racks, (replicas, &[]), zone) };
            let facts =
                ids(returning).into_iter().map(|id| (id, Cause::Reconnecting, Scope::Broker));
            let loss = loss_of_1(replicas, isr, minimum, facts.collect());
            assert_eq!(loss, expected, "{replicas:?}, {isr:?}, {min_isr}, {racks}, {returning}");
        }
    }

    #[test]
    fn a_member_of_the_isr_with_a_fault_does_not_count() {
        let (all, [two, three]) = (&ids("123")[..], [2, 3].map(BrokerId));
        let has = |id, cause| (id, cause, Scope::Broker);
        for (facts, expected) in [
            (vec![has(two, Cause::Full)], Some(MinIsr(two))),
            (vec![(two, Cause::Unreachable, Scope::SeenBy(three))], Some(MinIsr(three))),
            (vec![has(two, Cause::Maintenance), has(three, Cause::Demoted)], None),
            (vec![has(two, Cause::Reconnecting), has(three, Cause::Maintenance)], Some(Leader)),
        ] {
            let minimum = Minimum { replicas: 2, ..Minimum::default() };
            assert_eq!(loss_of_1(all, all, minimum, facts.clone()), expected, "{facts:?}");
        }
    }

    #[test]
    fn the_stop_of_voter_1_needs_a_majority_of_the_others() {
        for (voters, fit, expected) in [
            ("234", "", None),
            ("1", "", Some(Cost::TooFewVoters)),
            ("12", "2", Some(Cost::TooFewVoters)),
            ("123", "23", None),
            ("123", "2", Some(Cost::Quorum(vec![3]))),
            ("12345", "245", None),
            ("12345", "24", Some(Cost::Quorum(vec![3, 5]))),
        ] {
            assert_eq!(of_quorum(&ids(voters), BrokerId(1), &ids(fit)), expected, "{voters}");
        }
    }

    #[test]
    fn a_cost_that_waiting_avoids_decides_however_many_others_precede_it() {
        let single = |index| Cost::Partition("t".into(), PartitionIndex(index), TooFewReplicas);
        assert_eq!(Costs::from_iter([]).verdict, Verdict::Safe);
        let costs = Costs::from_iter((0..100).map(single));
        assert_eq!(costs.verdict, Verdict::Unavoidable);
        assert_eq!(costs.reasons[LISTED_MAX..], ["90 more partitions are affected"]);
        let costs = Costs::from_iter((0..100).map(single).chain([Cost::OtherStop(BrokerId(2))]));
        assert_eq!(costs.verdict, Verdict::Wait);
        assert_eq!(costs.reasons, ["node 2 is stopping"]);
    }
}
