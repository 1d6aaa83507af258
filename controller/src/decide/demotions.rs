//! Demotes a broker that its peers cannot reach or that delays them, although its heartbeats arrive.
//!
//! The accusations are volatile. A demotion is the broker config [`DEMOTED`], so it outlasts this
//! controller, and every election respects it as it does maintenance mode.

use std::collections::{BTreeMap, BTreeSet};

use protocol_compat::ids::BrokerId;

use super::Context;
use super::elections::{BALANCED_MAX, change_of};
use super::maintenance::{self, DEMOTED, demotion, is_stranded, preferred_leader};
use super::partition_change::{Election, PartitionChange, Rules};
use super::partitions::{is_available, may_lead};
use crate::accusations::{Accusation, Reason};
use crate::image::configs::ConfigResourceKind;
use crate::image::{ConfigResource, MetadataImage};
use crate::racks::Zone;
use crate::records::MetadataRecord;
use crate::records::metadata::ConfigRecord;

/// A demotion ends once nobody has accused the broker for this long. The time doubles with each
/// further demotion, at most so many times.
const HOLD_MS: u64 = 30_000;
const DOUBLINGS_MAX: u32 = 5;
/// Earlier demotions are forgotten after this time without an accusation.
const FORGET_MS: u64 = 3_600_000;
const REASONS: [Reason; 2] = [Reason::Unreachable, Reason::Slow];

/// What speaks for a demotion.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Case {
    /// The fault is the broker's own.
    Proven(Reason),
    /// It and another broker cannot reach each other, and a third reaches both. Partitions take
    /// writes, but transactions need a link between any two leaders.
    DeadLink,
    /// One of three brokers finds it slower than the third, which may lead nothing to judge by.
    Unopposed,
}

impl Case {
    /// For how long it must hold. A broker that resumes after a pause is still accused for a moment.
    fn patience_ms(self) -> u64 {
        match self {
            Self::Proven(_) => 400,
            Self::Unopposed => 3_000,
            Self::DeadLink => 10_000,
        }
    }

    fn evidence(self, id: BrokerId, accusers: &[BrokerId]) -> String {
        let names = Vec::from_iter(accusers.iter().map(ToString::to_string)).join(", ");
        match self {
            Self::Proven(Reason::Unreachable) => format!("brokers {names} could not connect to it"),
            Self::Proven(Reason::Slow) if accusers == [id] => {
                "its disk was slower than its followers".to_owned()
            }
            Self::Proven(Reason::Slow) => {
                format!("brokers {names} waited for it much longer than for other followers")
            }
            Self::Unopposed => {
                format!("broker {names} waited for it much longer than for the third")
            }
            Self::DeadLink => format!("its link to broker {names} was dead"),
        }
    }
}

#[derive(Clone, Copy, Debug)]
struct History {
    accused_ms: u64,
    doublings: u32,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Demotions {
    /// By the accuser.
    accusations: BTreeMap<BrokerId, BTreeSet<Accusation>>,
    /// The case against each broker that is not demoted, and since when it has held.
    cases: BTreeMap<BrokerId, (Case, u64)>,
    /// The brokers whose case suffices, while too many others are demoted.
    withheld: BTreeSet<BrokerId>,
    histories: BTreeMap<BrokerId, History>,
}

impl Demotions {
    /// Takes the accusations of a heartbeat.
    pub(super) fn replace(
        &mut self,
        image: &MetadataImage,
        accuser: BrokerId,
        accusations: impl Iterator<Item = Accusation>,
    ) {
        let is_current =
            |(id, epoch, _): &Accusation| image.broker(*id).is_some_and(|it| it.epoch == *epoch);
        let current = BTreeSet::from_iter(accusations.filter(is_current));
        if current.is_empty() {
            self.accusations.remove(&accuser);
        } else {
            self.accusations.insert(accuser, current);
        }
    }

    /// Each demoted broker that is in service, with each broker that it cannot reach.
    pub(crate) fn dead_links(&self, image: &MetadataImage) -> Vec<(BrokerId, BrokerId)> {
        let is_active = |id| image.broker(id).is_some_and(|it| it.is_active());
        let demoted = self
            .accusations
            .iter()
            .filter(|(id, _)| demotion(image, **id).is_some() && is_active(**id));
        let links = demoted.flat_map(|(from, all)| {
            all.iter().filter(|it| it.2 == Reason::Unreachable).map(|it| (*from, it.0))
        });
        links.collect()
    }

    /// The active brokers that accuse one for this reason.
    fn reporters(
        &self,
        context: &Context<'_>,
        id: BrokerId,
        reason: Reason,
    ) -> impl Iterator<Item = BrokerId> {
        let accusation = context.image.broker(id).map(|it| (id, it.epoch, reason));
        let all = self
            .accusations
            .iter()
            .filter(move |(_, all)| accusation.is_some_and(|it| all.contains(&it)));
        all.map(|(accuser, _)| *accuser).filter(|it| context.is_active(*it))
    }

    /// Whether a broker is demoted and has not recovered. What `other` says of it does not count.
    fn is_faulty(&self, context: &Context<'_>, id: BrokerId, other: BrokerId) -> bool {
        let is_accused = |reason| self.reporters(context, id, reason).any(|it| it != other);
        demotion(context.image, id).is_some() && REASONS.into_iter().any(is_accused)
    }

    /// Whether a broker is demoted, and still accused of being slow.
    pub(super) fn is_still_slow(&self, context: &Context<'_>, id: BrokerId) -> bool {
        demotion(context.image, id).is_some()
            && !self.accusers(context, id, Reason::Slow).is_empty()
    }

    /// As [`Self::reporters`], without the faulty brokers, which see their own fault in all others.
    fn accusers(&self, context: &Context<'_>, id: BrokerId, reason: Reason) -> Vec<BrokerId> {
        let counts = |it: &BrokerId| *it == id || !self.is_faulty(context, *it, id);
        self.reporters(context, id, reason).filter(counts).collect()
    }

    /// The accusers, if they prove that the fault is this broker's, and not that of one link or of all.
    fn proof(&self, context: &Context<'_>, id: BrokerId, reason: Reason) -> Option<Vec<BrokerId>> {
        let accusers = self.accusers(context, id, reason);
        if accusers.contains(&id) {
            return Some(vec![id]);
        }
        let zone = |id| Zone::of(context.image, id);
        let zones = BTreeSet::from_iter(accusers.iter().map(|it| zone(*it)));
        let mut others = context.image.brokers().filter(|it| it.id != id && it.is_active());
        // One zone cannot tell a broken link from a broken broker, and distance may be intended.
        let is_independent = zones.len() > 1
            || zones.contains(&zone(id))
            || reason == Reason::Unreachable && others.all(|it| zones.contains(&zone(it.id)));
        let is_less_accused =
            |other: &BrokerId| self.accusers(context, *other, reason).len() < accusers.len();
        (accusers.len() > 1 && is_independent && accusers.iter().all(is_less_accused))
            .then_some(accusers)
    }

    /// The brokers at the other end of this one's dead links, if this is the end that yields.
    fn across_dead_link(&self, context: &Context<'_>, id: BrokerId) -> Option<Vec<BrokerId>> {
        let accusers = |id| self.accusers(context, id, Reason::Unreachable);
        // All brokers of one rack yield, or none does.
        let rank = |id: BrokerId| (context.image.broker(id).and_then(|it| it.rack.as_deref()), id);
        let (own, mut others) = (accusers(id), accusers(id));
        others.retain(|other| rank(*other) < rank(id) && accusers(*other).contains(&id));
        let is_witness = |third: BrokerId| {
            let against = accusers(third);
            third != id
                && !own.contains(&third)
                && !against.contains(&id)
                && !others.iter().any(|it| against.contains(it))
        };
        let has_witness = || context.image.brokers().any(|it| it.is_active() && is_witness(it.id));
        (!others.is_empty() && has_witness()).then_some(others)
    }

    /// The only accuser of a slow broker, unless that broker accuses it too or may be distant on purpose.
    fn unopposed(&self, context: &Context<'_>, id: BrokerId) -> Option<Vec<BrokerId>> {
        let accusers = self.accusers(context, id, Reason::Slow);
        let others = context.image.brokers().filter(|it| it.id != id && it.is_active());
        let (&[accuser], &[first, second]) =
            (&accusers[..], &Vec::from_iter(others.map(|it| it.id))[..])
        else {
            return None;
        };
        let [own, first, second] = [id, first, second].map(|id| Zone::of(context.image, id));
        let is_opposed = self.accusers(context, accuser, Reason::Slow).contains(&id);
        (!is_opposed && (first != second || own == first)).then_some(accusers)
    }

    /// The case for a new demotion, and its accusers.
    fn case(&self, context: &Context<'_>, id: BrokerId) -> Option<(Case, Vec<BrokerId>)> {
        if self.accusations.is_empty() || !context.is_active(id) {
            return None;
        }
        let proven = |reason| Some((Case::Proven(reason), self.proof(context, id, reason)?));
        // The demotion of the other end has settled such a case.
        let is_open = |(_, accusers): &(Case, Vec<BrokerId>)| {
            accusers.iter().all(|it| demotion(context.image, *it).is_none())
        };
        REASONS.into_iter().find_map(proven).or_else(|| {
            let unopposed = self.unopposed(context, id).map(|it| (Case::Unopposed, it));
            unopposed
                .or_else(|| Some((Case::DeadLink, self.across_dead_link(context, id)?)))
                .filter(is_open)
        })
    }

    /// Whether most brokers can still lead if this one is demoted.
    fn has_room_for(&self, context: &Context<'_>, id: BrokerId) -> bool {
        let active = || context.image.brokers().filter(|it| it.is_active());
        let faulty = active().filter(|it| self.is_faulty(context, it.id, id)).count();
        2 * (faulty + 1) < active().count()
    }

    /// Begins or ends the demotion of a broker that has just sent a heartbeat. A dead broker is
    /// accused too, but only fenced.
    pub(super) fn judge(
        &mut self,
        context: &Context<'_>,
        id: BrokerId,
        now_ms: u64,
    ) -> Option<MetadataRecord> {
        let (earlier, was_withheld) = (self.cases.remove(&id), self.withheld.remove(&id));
        if demotion(context.image, id).is_some() {
            let is_accused = REASONS.iter().any(|it| !self.accusers(context, id, *it).is_empty());
            let history =
                self.histories.entry(id).or_insert(History { accused_ms: now_ms, doublings: 0 });
            if is_accused || !context.is_active(id) {
                history.accused_ms = now_ms;
            }
            let hold_ms = if is_enabled(context) { HOLD_MS << history.doublings } else { 0 };
            return (!is_accused && now_ms >= history.accused_ms + hold_ms).then(|| {
                tracing::info!(broker = %id, "no peer accuses the demoted broker: it may lead again");
                record(id, None)
            });
        }
        let (case, accusers) = self.case(context, id)?;
        let has_room = self.has_room_for(context, id);
        // The accusations of a faulty broker outlast its fault by a moment, so the patience begins again.
        let continues = |it: &(Case, u64)| it.0 == case && !(was_withheld && has_room);
        let since_ms = earlier.filter(continues).map_or(now_ms, |it| it.1);
        if now_ms < since_ms + case.patience_ms() {
            self.cases.insert(id, (case, since_ms));
            return None;
        }
        let evidence = case.evidence(id, &accusers);
        if !has_room {
            if !was_withheld {
                tracing::warn!(broker = %id, "not demoting the broker, because at most half of the brokers would be left to lead: {evidence}");
            }
            self.cases.insert(id, (case, since_ms));
            self.withheld.insert(id);
            return None;
        }
        let recent = self.histories.get(&id).filter(|it| now_ms < it.accused_ms + FORGET_MS);
        let doublings = recent.map_or(0, |it| DOUBLINGS_MAX.min(it.doublings + 1));
        self.histories.insert(id, History { accused_ms: now_ms, doublings });
        tracing::warn!(broker = %id, "demoting the broker: {evidence}");
        Some(record(id, Some(evidence)))
    }

    /// Moves the leadership of a demoted broker's partitions to replicas that have all committed records,
    /// and that of the partitions which need it as a follower to leaders that it reaches.
    pub(super) fn move_leaders(&self, context: &Context<'_>, id: BrokerId) -> Vec<MetadataRecord> {
        if demotion(context.image, id).is_none() {
            return Vec::new();
        }
        let is_unreachable = self.proof(context, id, Reason::Unreachable).is_some();
        // A broker in maintenance mode is a better leader than this one.
        let (avoided, all_avoided) = ([id], maintenance::brokers(context));
        let partitions = context.image.topics().iter().flat_map(|topic| {
            topic.partitions().map(move |(index, partition)| (topic, index, partition))
        });
        let moved = partitions.filter_map(|(topic, index, partition)| {
            let leader = partition.leader?;
            if leader != id {
                let is_cut_off = context.dead_links.contains(&(id, leader))
                    && is_stranded(context, topic, partition, leader);
                let goal = is_cut_off
                    .then(|| preferred_leader(context, topic, partition, &all_avoided))??;
                let helps =
                    !is_stranded(context, topic, partition, goal) && !all_avoided.contains(&goal);
                return helps.then(|| {
                    change_of(context, topic, index, Election::Preferred, &all_avoided)
                })?;
            }
            let has_successor = |avoided: &&[BrokerId]| {
                let goal = preferred_leader(context, topic, partition, avoided);
                goal.is_some_and(|it| !avoided.contains(&it) && partition.isr.contains(&it))
            };
            let choices =
                [&all_avoided[..]].into_iter().chain(is_unreachable.then_some(&avoided[..]));
            if let Some(avoided) = choices.into_iter().find(has_successor) {
                return change_of(context, topic, index, Election::Preferred, avoided);
            }
            // Nobody can rejoin the ISR of a leader that nobody reaches. Without a leader, the eligible
            // replicas report their logs, and `recovery` elects one.
            let is_eligible = |other: &BrokerId| {
                is_available(context, partition, *other)
                    && demotion(context.image, *other).is_none()
            };
            if !is_unreachable || partition.isr != [id] || !partition.elr.iter().any(is_eligible) {
                return None;
            }
            let rules = Rules { unclean_election: false, ..Rules::of(context, topic) };
            let may_succeed = |other| other != id && may_lead(context, partition, other);
            let mut change =
                PartitionChange::new(topic.id(), (index, partition), rules, may_succeed);
            change.isr = Some(Vec::new());
            change.build().map(MetadataRecord::PartitionChange)
        });
        let moved = Vec::from_iter(moved.take(BALANCED_MAX));
        if !moved.is_empty() {
            tracing::info!(broker = %id, partitions = moved.len(), "moving leaders because of a demoted broker");
        }
        moved
    }
}

/// The value of `kelda.self.healing.enable` for the cluster. Brokers without it accuse nobody.
pub(super) fn is_enabled(context: &Context<'_>) -> bool {
    let name = "kelda.self.healing.enable";
    let dynamic = context.image.configs().get(&ConfigResource::broker_default(), name);
    dynamic.map_or_else(
        || context.settings.switch(name, true),
        |it| it.trim().eq_ignore_ascii_case("true"),
    )
}

fn record(id: BrokerId, value: Option<String>) -> MetadataRecord {
    MetadataRecord::Config(ConfigRecord {
        resource_type: ConfigResourceKind::Broker as i8,
        resource_name: id.to_string(),
        name: DEMOTED.to_owned(),
        value,
    })
}

#[cfg(test)]
mod tests {
    use super::super::brokers::AFTER_HEARTBEAT;
    use super::super::testkit::Bed;
    use super::super::{Decision, elections};
    use super::Reason::{Slow, Unreachable};
    use super::*;

    fn bed() -> Bed {
        let mut bed = Bed::new();
        bed.brokers(&[1, 2, 3]);
        bed.assigned("t", &[&[1, 2, 3], &[2, 1, 3]]);
        bed
    }

    fn bed_with_min_isr(value: &str) -> Bed {
        let mut bed = bed();
        bed.commit(&[MetadataRecord::Config(ConfigRecord {
            resource_type: ConfigResourceKind::Topic as i8,
            resource_name: "t".to_owned(),
            name: super::super::MIN_ISR.to_owned(),
            value: Some(value.to_owned()),
        })]);
        bed
    }

    /// Each broker sends two heartbeats with its part of the pairs of accuser and accused, and the
    /// leaders are balanced. Returns the demoted brokers.
    fn round(bed: &mut Bed, now_ms: u64, pairs: &[(i32, i32)], reason: Reason) -> Vec<i32> {
        let ids = [1, 2, 3].map(BrokerId);
        bed.decide(|context, sessions, _| {
            for id in ids {
                let accused = pairs.iter().filter(|it| it.0 == id.0).map(|it| BrokerId(it.1));
                let epoch = |id| context.image.broker(id).expect("registered").epoch;
                sessions.demotions.replace(
                    context.image,
                    id,
                    accused.map(|it| (it, epoch(it), reason)),
                );
            }
            Decision::answer(())
        });
        for now_ms in [now_ms.saturating_sub(400), now_ms] {
            for (id, step) in ids.into_iter().flat_map(|id| AFTER_HEARTBEAT.map(|it| (id, it))) {
                bed.decide(|context, sessions, _| Decision {
                    records: step(context, sessions, id, now_ms),
                    response: (),
                });
            }
        }
        let balanced = bed.decide(|context, _, _| {
            let demoted = ids.iter().filter(|id| demotion(context.image, **id).is_some());
            Decision {
                records: elections::balance(context),
                response: demoted.map(|id| id.0).collect(),
            }
        });
        balanced.response
    }

    #[test]
    fn only_a_majority_against_one_broker_demotes_it() {
        let everyone = [(1, 2), (1, 3), (2, 1), (2, 3), (3, 1), (3, 2)];
        for (pairs, reason, expected) in [
            (&[(2, 1)][..], Unreachable, &[][..]),
            (&[(2, 1), (1, 2)], Unreachable, &[]),
            (&everyone, Unreachable, &[]),
            (&[(2, 1), (3, 1)], Unreachable, &[1]),
            (&[(2, 1), (3, 1), (1, 2), (1, 3)], Unreachable, &[1]),
            (&[(2, 1), (3, 1)], Slow, &[1]),
            (&[(1, 1), (2, 2)], Slow, &[1]),
        ] {
            let mut bed = bed();
            assert_eq!(round(&mut bed, 1_000, pairs, reason), expected, "{pairs:?}");
            assert_eq!(bed.partition("t", 0).leader == Some(BrokerId(1)), expected.is_empty());
        }
    }

    #[test]
    fn one_end_of_a_lasting_dead_link_is_demoted_if_a_third_broker_reaches_both() {
        let everyone = [(1, 2), (1, 3), (2, 1), (2, 3), (3, 1), (3, 2)];
        for (pairs, expected) in
            [(&[(1, 2), (2, 1)][..], &[2][..]), (&[(1, 2)], &[]), (&everyone, &[])]
        {
            let mut bed = bed();
            assert_eq!(round(&mut bed, 1_000, pairs, Unreachable), [0; 0]);
            for now_ms in [12_000, 100_000] {
                assert_eq!(round(&mut bed, now_ms, pairs, Unreachable), expected, "{pairs:?}");
            }
        }
    }

    #[test]
    fn a_partition_that_needs_both_ends_of_a_dead_link_is_led_by_a_third_replica() {
        for (min_isr, expected) in [("2", [1, 1]), ("3", [3, 3])] {
            let mut bed = bed_with_min_isr(min_isr);
            round(&mut bed, 1_000, &[(1, 2), (2, 1)], Unreachable);
            for now_ms in [12_000, 100_000] {
                assert_eq!(round(&mut bed, now_ms, &[(1, 2), (2, 1)], Unreachable), [2]);
                assert_eq!(
                    [0, 1].map(|it| bed.partition("t", it).leader),
                    expected.map(|id| Some(BrokerId(id)))
                );
            }
        }
    }

    #[test]
    fn one_lasting_accusation_of_slowness_among_three_brokers_suffices_unless_it_is_mutual() {
        for (pairs, expected) in [(&[(1, 2)][..], &[2][..]), (&[(1, 2), (2, 1)], &[])] {
            let mut bed = bed();
            assert_eq!(round(&mut bed, 1_000, pairs, Slow), [0; 0]);
            assert_eq!(round(&mut bed, 5_000, pairs, Slow), expected, "{pairs:?}");
        }
    }

    #[test]
    fn a_broker_that_has_recovered_does_not_block_the_demotion_of_another() {
        let mut bed = bed();
        assert_eq!(round(&mut bed, 1_000, &[(1, 3), (2, 3)], Unreachable), [3]);
        assert_eq!(round(&mut bed, 2_000, &[(2, 1), (3, 1), (1, 2), (1, 3)], Unreachable), [1, 3]);
        assert_eq!(bed.partition("t", 0).leader, Some(BrokerId(2)));
    }

    #[test]
    fn the_switch_ends_a_demotion_at_once() {
        let mut bed = bed();
        assert_eq!(round(&mut bed, 1_000, &[(1, 3), (2, 3)], Slow), [3]);
        bed.commit(&[MetadataRecord::Config(ConfigRecord {
            resource_type: ConfigResourceKind::Broker as i8,
            resource_name: String::new(),
            name: "kelda.self.healing.enable".to_owned(),
            value: Some("false".to_owned()),
        })]);
        assert_eq!(round(&mut bed, 2_000, &[], Slow), [0; 0]);
    }

    #[test]
    fn a_demotion_outlasts_its_accusations_and_longer_each_time() {
        let (mut bed, mut now_ms) = (bed(), 1_000);
        for hold_ms in [HOLD_MS, 2 * HOLD_MS] {
            assert_eq!(round(&mut bed, now_ms, &[(2, 1), (3, 1)], Slow), [1]);
            now_ms += 10 * HOLD_MS;
            assert_eq!(round(&mut bed, now_ms, &[(2, 1)], Slow), [1]);
            assert_eq!(round(&mut bed, now_ms + hold_ms - 1, &[], Slow), [1]);
            assert_eq!(bed.partition("t", 0).leader, Some(BrokerId(2)));
            now_ms += hold_ms;
            assert_eq!(round(&mut bed, now_ms, &[], Slow), [0; 0]);
            assert_eq!(bed.partition("t", 0).leader, Some(BrokerId(1)));
        }
    }

    #[test]
    fn an_unreachable_leader_that_is_alone_in_its_isr_yields_only_to_an_eligible_replica() {
        for (min_isr, expected) in [("2", 2), ("1", 1)] {
            let mut bed = bed_with_min_isr(min_isr);
            for id in [3, 2] {
                bed.set_fenced(id, true);
            }
            for id in [3, 2] {
                bed.set_fenced(id, false);
            }
            round(&mut bed, 1_000, &[(2, 1), (3, 1)], Unreachable);
            assert_eq!(bed.partition("t", 0).leader, Some(BrokerId(expected)));
        }
    }
}
