//! Demotes a broker that its peers cannot reach or that delays them, although its heartbeats arrive.
//!
//! The accusations are volatile. A demotion is the broker config [`DEMOTED`], so it outlasts this
//! controller, and every election respects it as it does maintenance mode.

use std::collections::{BTreeMap, BTreeSet};

use protocol_compat::ids::BrokerId;

use super::Context;
use crate::facts::Cause;
use crate::image::configs::{ConfigResource, ConfigResourceKind};
use crate::maintenance::{DEMOTED, demotion};
use crate::racks::Zone;
use crate::records::metadata::{ConfigRecord, MetadataRecord};

/// A demotion ends once nobody has accused the broker for this long. The time doubles with each
/// further demotion, at most so many times.
const HOLD_MS: u64 = 30_000;
const DOUBLINGS_MAX: u32 = 5;
/// Earlier demotions are forgotten after this time without an accusation.
const FORGET_MS: u64 = 3_600_000;
const REASONS: [Cause; 2] = [Cause::Unreachable, Cause::Slow];

/// What speaks for a demotion.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Case {
    /// The fault is the broker's own.
    Proven(Cause),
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
            Self::Proven(Cause::Unreachable) => format!("brokers {names} could not connect to it"),
            Self::Proven(Cause::Slow) if accusers == [id] => {
                "its disk was slower than its followers".to_owned()
            }
            Self::Proven(_) => {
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
    /// The case against each broker that is not demoted, and since when it has held.
    cases: BTreeMap<BrokerId, (Case, u64)>,
    /// The brokers whose case suffices, while too many others are demoted.
    withheld: BTreeSet<BrokerId>,
    histories: BTreeMap<BrokerId, History>,
}

impl Demotions {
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
            let is_accused = REASONS.iter().any(|it| !accusers(context, id, *it).is_empty());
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
        let (case, accusers) = case(context, id)?;
        let has_room = has_room_for(context, id);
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
}

/// Whether a broker is demoted and has not recovered. What `other` says of it does not count.
fn is_faulty(context: &Context<'_>, id: BrokerId, other: BrokerId) -> bool {
    let is_accused = |reason| context.reported.witnesses(id, reason).any(|it| it != other);
    demotion(context.image, id).is_some() && REASONS.into_iter().any(is_accused)
}

/// Whether a broker is demoted, and still accused of being slow.
pub(super) fn is_still_slow(context: &Context<'_>, id: BrokerId) -> bool {
    demotion(context.image, id).is_some() && !accusers(context, id, Cause::Slow).is_empty()
}

/// The witnesses of a cause, without the faulty brokers, which see their own fault in all others.
fn accusers(context: &Context<'_>, id: BrokerId, reason: Cause) -> Vec<BrokerId> {
    let counts = |it: &BrokerId| *it == id || !is_faulty(context, *it, id);
    context.reported.witnesses(id, reason).filter(counts).collect()
}

/// The accusers, if they prove that the fault is this broker's, and not that of one link or of all.
fn proof(context: &Context<'_>, id: BrokerId, reason: Cause) -> Option<Vec<BrokerId>> {
    let accusers = accusers(context, id, reason);
    if accusers.contains(&id) {
        return Some(vec![id]);
    }
    let zone = |id| Zone::of(context.image, id);
    let zones = BTreeSet::from_iter(accusers.iter().map(|it| zone(*it)));
    let mut others = context.image.brokers().filter(|it| it.id != id && it.is_active());
    // One zone cannot tell a broken link from a broken broker, and distance may be intended.
    let is_independent = zones.len() > 1
        || zones.contains(&zone(id))
        || reason == Cause::Unreachable && others.all(|it| zones.contains(&zone(it.id)));
    let is_less_accused =
        |other: &BrokerId| self::accusers(context, *other, reason).len() < accusers.len();
    (accusers.len() > 1 && is_independent && accusers.iter().all(is_less_accused))
        .then_some(accusers)
}

/// The brokers at the other end of this one's dead links, if this is the end that yields.
fn across_dead_link(context: &Context<'_>, id: BrokerId) -> Option<Vec<BrokerId>> {
    let accusers = |id| accusers(context, id, Cause::Unreachable);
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
fn unopposed(context: &Context<'_>, id: BrokerId) -> Option<Vec<BrokerId>> {
    let accusers = accusers(context, id, Cause::Slow);
    let others = context.image.brokers().filter(|it| it.id != id && it.is_active());
    let (&[accuser], &[first, second]) =
        (&accusers[..], &Vec::from_iter(others.map(|it| it.id))[..])
    else {
        return None;
    };
    let [own, first, second] = [id, first, second].map(|id| Zone::of(context.image, id));
    let is_opposed = self::accusers(context, accuser, Cause::Slow).contains(&id);
    (!is_opposed && (first != second || own == first)).then_some(accusers)
}

/// The case for a new demotion, and its accusers.
fn case(context: &Context<'_>, id: BrokerId) -> Option<(Case, Vec<BrokerId>)> {
    if context.reported.0.is_empty() || !context.is_active(id) {
        return None;
    }
    let proven = |reason| Some((Case::Proven(reason), proof(context, id, reason)?));
    // The demotion of the other end has settled such a case.
    let is_open = |(_, accusers): &(Case, Vec<BrokerId>)| {
        accusers.iter().all(|it| demotion(context.image, *it).is_none())
    };
    REASONS.into_iter().find_map(proven).or_else(|| {
        let unopposed = unopposed(context, id).map(|it| (Case::Unopposed, it));
        unopposed.or_else(|| Some((Case::DeadLink, across_dead_link(context, id)?))).filter(is_open)
    })
}

/// Whether most brokers can still lead if this one is demoted.
fn has_room_for(context: &Context<'_>, id: BrokerId) -> bool {
    let active = || context.image.brokers().filter(|it| it.is_active());
    let faulty = active().filter(|it| is_faulty(context, it.id, id)).count();
    2 * (faulty + 1) < active().count()
}

/// Whether a broker is demoted, and its peers still prove that nobody reaches it.
pub(super) fn is_proven_unreachable(context: &Context<'_>, id: BrokerId) -> bool {
    demotion(context.image, id).is_some() && proof(context, id, Cause::Unreachable).is_some()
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
    use super::super::testkit::Bed;
    use super::Cause::{Slow, Unreachable};
    use super::*;
    use crate::facts::Scope;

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
    fn round(bed: &mut Bed, now_ms: u64, pairs: &[(i32, i32)], reason: Cause) -> Vec<i32> {
        for id in [1, 2, 3] {
            let accused = pairs.iter().filter(|it| it.0 == id);
            bed.report(
                id,
                accused.map(|it| (BrokerId(it.1), reason, Scope::SeenBy(BrokerId(id)))),
                now_ms,
            );
        }
        bed.heal(now_ms.saturating_sub(400));
        bed.heal(now_ms);
        [1, 2, 3].into_iter().filter(|id| demotion(bed.image(), BrokerId(*id)).is_some()).collect()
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
        for (min_isr, expected) in [("2", [1, 3]), ("3", [3, 3])] {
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
