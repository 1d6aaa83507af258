//! The record that moves one partition to a new ISR, leader or set of replicas: elections, eligible leader replicas (KIP-966),
//! reassignments (KIP-455).
//!
//! What Kafka's `PartitionChangeBuilder` decides.

use crate::records::metadata::PartitionChangeRecord;
use protocol_compat::ids::{BrokerId, DirectoryId, PartitionIndex, TopicId};

use super::Context;
use crate::copies::{MinIsr, ReplicaCount};
use crate::facts::Facts;
use crate::image::topics::{DIRECTORY_UNASSIGNED, LeaderRecoveryState, is_awaited};
use crate::image::{MetadataImage, PartitionImage, TopicImage};
use crate::racks::{MIN_INSYNC_RACKS, MinRacks};
use crate::ranking::{Minimum, Ranking};

/// What holds for all partitions of a topic.
#[derive(Clone, Copy)]
pub(crate) struct Rules<'a> {
    /// `eligible.leader.replicas.version` is above 0.
    pub(crate) elr_enabled: bool,
    /// `min.insync.replicas`.
    pub(crate) min_isr: MinIsr,
    /// [`MIN_INSYNC_RACKS`], with the image that knows the racks.
    pub(crate) min_racks: Option<(u32, &'a MetadataImage)>,
    /// `unclean.leader.election.enable`.
    pub(crate) unclean_election: bool,
    pub(crate) facts: &'a Facts,
}

impl<'a> Rules<'a> {
    /// Those of a topic now.
    pub(crate) fn of(context: &'a Context<'_>, topic: &TopicImage) -> Self {
        let min_racks = context.topic_config(topic.name(), MIN_INSYNC_RACKS);
        Self {
            min_racks: min_racks.and_then(|text| Some((text.trim().parse().ok()?, context.image))),
            elr_enabled: context.elr_enabled(),
            min_isr: context.min_isr(topic.name()),
            unclean_election: context.unclean_election(topic.name()),
            facts: context.facts(),
        }
    }

    /// What an ISR of these replicas needs, if the `transient` ones are to go.
    fn minimum(
        self,
        count: ReplicaCount,
        replicas: &[BrokerId],
        transient: &[BrokerId],
    ) -> Minimum {
        let of = |(setting, image)| MinRacks::of(image, setting, (replicas, transient));
        Minimum {
            replicas: self.min_isr.of(count),
            racks: self.min_racks.map(of).unwrap_or_default(),
        }
    }

    pub(crate) fn minimum_of(self, partition: &PartitionImage) -> Minimum {
        self.minimum(ReplicaCount::of(partition), &partition.replicas, &partition.adding_replicas)
    }

    pub(crate) fn ranking(self, partition: &PartitionImage) -> Ranking {
        Ranking::of(self.facts, partition, self.minimum_of(partition))
    }
}

/// Who is looked for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Election {
    /// Any eligible replica, where the leader cannot go on.
    Online,
    /// This replica, if it is eligible.
    Preferred(BrokerId),
    /// Any living replica, where nobody eligible is left.
    Unclean,
}

/// The replicas that a partition shall have.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Replicas {
    /// All, those that are added or removed included.
    pub(crate) all: Vec<BrokerId>,
    /// Those that must catch up first.
    pub(crate) adding: Vec<BrokerId>,
    /// Those that go then.
    pub(crate) removing: Vec<BrokerId>,
}

impl Replicas {
    fn of(partition: &PartitionImage) -> Self {
        Self {
            all: partition.replicas.clone(),
            adding: partition.adding_replicas.clone(),
            removing: partition.removing_replicas.clone(),
        }
    }

    fn count(&self) -> ReplicaCount {
        ReplicaCount::new(&self.all, &self.adding)
    }

    /// Whether a reassignment may end with this ISR. Removed replicas delete their
    /// copies, so the ISR that remains must be able to do without them.
    fn may_complete(&self, isr: &[BrokerId], rules: Rules<'_>) -> bool {
        let mut outside = self.all.iter().filter(|id| !isr.contains(id));
        if outside.any(|id| is_awaited(*id, &self.adding, &self.removing)) {
            return false;
        }
        if self.removing.is_empty() {
            return true;
        }
        // Kelda adds the minimums to Kafka's rule.
        let stays = |id: &BrokerId| !self.removing.contains(id);
        let count = ReplicaCount::settled(self.all.iter().copied().filter(stays).count());
        rules.minimum(count, &self.all, &self.removing).is_met_by(isr.iter().copied().filter(stays))
    }

    /// Ends the reassignment if it may end, and takes the removed replicas out of the ISR.
    fn complete(&mut self, isr: &mut Vec<BrokerId>, rules: Rules<'_>) {
        if !self.may_complete(isr, rules) {
            return;
        }
        isr.retain(|id| !self.removing.contains(id));
        self.all.retain(|id| !self.removing.contains(id));
        self.adding.clear();
        self.removing.clear();
    }
}

/// Everything that a decision about one partition depends on.
#[derive(Clone)]
pub(crate) struct PartitionChange<'a, F: Fn(BrokerId) -> bool> {
    pub(crate) topic: TopicId,
    pub(crate) index: PartitionIndex,
    pub(crate) partition: &'a PartitionImage,
    /// Who may lead: registered, unfenced, not about to stop, its directory online.
    pub(crate) acceptable: F,
    /// The ISR that the leader wants; `None` leaves it.
    pub(crate) isr: Option<Vec<BrokerId>>,
    /// The leader has recovered its log.
    pub(crate) is_recovered: bool,
    /// Taken out of the ISR.
    pub(crate) remove: Option<BrokerId>,
    /// Stopped uncleanly: taken out of the ISR and of the ELR.
    pub(crate) unclean_shutdown: Option<BrokerId>,
    /// Adds that replica to the last known ELR, so that unclean recovery waits for its log.
    pub(crate) remembers_unclean: bool,
    /// Who is looked for.
    pub(crate) election: Election,
    /// The replicas that it shall have; `None` leaves them.
    pub(crate) replicas: Option<Replicas>,
    /// Log directory of a replica that is new.
    pub(crate) new_directory: &'a dyn Fn(BrokerId) -> DirectoryId,
    pub(crate) rules: Rules<'a>,
}

impl<'a, F: Fn(BrokerId) -> bool> PartitionChange<'a, F> {
    /// A change of nothing yet: the leader stays where it can.
    pub(crate) fn new(
        topic: TopicId,
        (index, partition): (PartitionIndex, &'a PartitionImage),
        rules: Rules<'a>,
        acceptable: F,
    ) -> Self {
        Self {
            topic,
            index,
            partition,
            acceptable,
            isr: None,
            is_recovered: false,
            remove: None,
            unclean_shutdown: None,
            remembers_unclean: false,
            election: Election::Online,
            replicas: None,
            new_directory: &|_| DIRECTORY_UNASSIGNED,
            rules,
        }
    }

    /// The record, or `None` when nothing changes.
    pub(crate) fn build(&self) -> Option<PartitionChangeRecord> {
        let before = self.partition;
        let gone = |id: BrokerId| Some(id) == self.remove || Some(id) == self.unclean_shutdown;
        let mut replicas = self.replicas.clone().unwrap_or_else(|| Replicas::of(before));
        let mut isr: Vec<_> = self
            .isr
            .as_ref()
            .unwrap_or(&before.isr)
            .iter()
            .copied()
            .filter(|&id| !gone(id) && replicas.all.contains(&id))
            .collect();
        replicas.complete(&mut isr, self.rules);
        let mut elr = self.target_elr(&isr, &replicas);
        let mut last_known = before.last_known_elr.clone();
        let mut recovery = if self.is_recovered {
            LeaderRecoveryState::Recovered
        } else {
            before.leader_recovery_state
        };

        let (leader, unclean) = self.elect(&isr, &elr, &replicas.all);
        if leader != before.leader
            && let Some(leader) = leader
        {
            if unclean {
                // The others may hold what the new leader lacks: they must copy it.
                isr = vec![leader];
                elr.clear();
                last_known.clear();
                recovery = LeaderRecoveryState::Recovering;
            } else if !isr.contains(&leader) {
                isr = vec![leader];
                elr.retain(|&id| id != leader);
                if isr.len() >= self.rules.min_isr.of(replicas.count()) {
                    elr.clear();
                }
            }
        }
        if isr.is_empty() && !self.rules.elr_enabled {
            // Without an ELR the last member stays, as the only one who may lead later.
            isr.clone_from(&before.isr);
        }
        if self.rules.elr_enabled {
            if isr.is_empty() && before.leader.is_some() {
                last_known = before.leader.into_iter().collect();
            } else if leader.is_some() {
                last_known.clear();
            }
            if let Some(id) = self.unclean_shutdown
                && self.remembers_unclean
                && leader.is_none()
                && !last_known.contains(&id)
            {
                last_known.push(id);
            }
        } else if leader.is_some() {
            elr.clear();
            last_known.clear();
        }
        self.record(&replicas, &isr, &elr, &last_known, leader, recovery)
    }

    fn record(
        &self,
        replicas: &Replicas,
        isr: &[BrokerId],
        elr: &[BrokerId],
        last_known: &[BrokerId],
        leader: Option<BrokerId>,
        recovery: LeaderRecoveryState,
    ) -> Option<PartitionChangeRecord> {
        let before = self.partition;
        let changed = |now: &[BrokerId], then: &[BrokerId]| {
            (now != then).then(|| now.iter().map(|id| id.0).collect::<Vec<_>>())
        };
        // A new term also where a replica goes: it must hear from its old leader that it is none any more.
        let is_new_term =
            leader != before.leader || !before.replicas.iter().all(|id| replicas.all.contains(id));
        let all = changed(&replicas.all, &before.replicas);
        let directories = all.is_some().then(|| {
            let of =
                |&id: &BrokerId| before.directory(id).unwrap_or_else(|| (self.new_directory)(id)).0;
            replicas.all.iter().map(of).collect()
        });
        let record = PartitionChangeRecord {
            partition_id: self.index.0,
            topic_id: self.topic.0,
            isr: changed(isr, &before.isr),
            leader: if is_new_term { leader.map_or(-1, |id| id.0) } else { -2 },
            replicas: all,
            removing_replicas: changed(&replicas.removing, &before.removing_replicas),
            adding_replicas: changed(&replicas.adding, &before.adding_replicas),
            leader_recovery_state: match (recovery == before.leader_recovery_state, recovery) {
                (true, _) => -1,
                (false, LeaderRecoveryState::Recovered) => 0,
                (false, LeaderRecoveryState::Recovering) => 1,
            },
            directories,
            eligible_leader_replicas: changed(elr, &before.elr),
            last_known_elr: changed(last_known, &before.last_known_elr),
        };
        let nothing = PartitionChangeRecord {
            partition_id: record.partition_id,
            topic_id: record.topic_id,
            ..PartitionChangeRecord::default()
        };
        (record != nothing).then_some(record)
    }

    /// Former members of a shrinking ISR stay eligible while the ISR is below its minimum. Where that is switched off none are added, but
    /// those of before may be the only ones that have everything.
    fn target_elr(&self, isr: &[BrokerId], replicas: &Replicas) -> Vec<BrokerId> {
        let mut elr = self.partition.elr.clone();
        if self.rules.elr_enabled {
            if isr.len() >= self.rules.min_isr.of(replicas.count()) {
                return Vec::new();
            }
            for &id in &self.partition.isr {
                if !elr.contains(&id) {
                    elr.push(id);
                }
            }
        }
        elr.retain(|id| {
            !isr.contains(id) && Some(*id) != self.unclean_shutdown && replicas.all.contains(id)
        });
        elr
    }

    /// The leader, and whether records may be lost by it.
    fn elect(
        &self,
        isr: &[BrokerId],
        elr: &[BrokerId],
        replicas: &[BrokerId],
    ) -> (Option<BrokerId>, bool) {
        let clean = |id: BrokerId| {
            (isr.contains(&id) || (isr.is_empty() && elr.contains(&id))) && (self.acceptable)(id)
        };
        let preferred = if let Election::Preferred(id) = self.election { Some(id) } else { None };
        let mut first = preferred.into_iter().chain(self.partition.leader);
        let best = |is_candidate: &dyn Fn(BrokerId) -> bool| {
            let candidates = replicas.iter().copied().filter(|id| is_candidate(*id));
            self.rules.ranking(self.partition).successor(candidates)
        };
        if let Some(leader) = first.find(|&id| clean(id)).or_else(|| best(&clean)) {
            return (Some(leader), false);
        }
        // Nobody eligible is left at all, but the last leader came back.
        if let [last, ..] = self.partition.last_known_elr[..]
            && self.rules.elr_enabled
            && isr.is_empty()
            && elr.is_empty()
            && (self.acceptable)(last)
        {
            return (Some(last), true);
        }
        if (self.rules.unclean_election || self.election == Election::Unclean)
            && let Some(leader) = best(&self.acceptable)
        {
            return (Some(leader), true);
        }
        (None, false)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use protocol_compat::ids::{LeaderEpoch, Uuid};

    static NO_FACTS: Facts = Facts(Vec::new());
    const RULES: Rules<'_> = Rules {
        facts: &NO_FACTS,
        elr_enabled: true,
        min_isr: MinIsr(Some(1)),
        min_racks: None,
        unclean_election: false,
    };
    const WITHOUT_ELR: Rules<'_> = Rules { elr_enabled: false, ..RULES };

    fn ids(ids: &[i32]) -> Vec<BrokerId> {
        ids.iter().copied().map(BrokerId).collect()
    }

    fn partition(replicas: &[i32], isr: &[i32], leader: i32) -> PartitionImage {
        PartitionImage {
            replicas: ids(replicas),
            directories: vec![DIRECTORY_UNASSIGNED; replicas.len()],
            isr: ids(isr),
            removing_replicas: Vec::new(),
            adding_replicas: Vec::new(),
            elr: Vec::new(),
            last_known_elr: Vec::new(),
            leader: (leader >= 0).then_some(BrokerId(leader)),
            leader_recovery_state: LeaderRecoveryState::Recovered,
            leader_epoch: LeaderEpoch(0),
            partition_epoch: 0,
        }
    }

    fn change<'a>(
        partition: &'a PartitionImage,
        alive: &'a [i32],
    ) -> PartitionChange<'a, impl Fn(BrokerId) -> bool + Clone> {
        let topic = TopicId(Uuid::from_u128(9));
        let at = (PartitionIndex(0), partition);
        PartitionChange::new(topic, at, RULES, move |id: BrokerId| alive.contains(&id.0))
    }

    /// Whether a reassignment of the replicas 1, 2 and 3 ends with this ISR.
    fn completes(target: &[i32], isr: &[i32], rules: Rules<'_>) -> bool {
        let (origin, target) = (ids(&[1, 2, 3]), ids(target));
        let without = |all: &[BrokerId], other: &[BrokerId]| {
            Vec::from_iter(all.iter().copied().filter(|id| !other.contains(id)))
        };
        let (adding, removing) = (without(&target, &origin), without(&origin, &target));
        let mut replicas = Replicas { all: [&target[..], &removing].concat(), adding, removing };
        replicas.complete(&mut ids(isr), rules);
        replicas == Replicas { all: target, adding: Vec::new(), removing: Vec::new() }
    }

    #[test]
    fn a_lower_replication_factor_waits_for_every_replica_that_stays() {
        assert!(!completes(&[2, 3], &[1, 2], RULES));
        assert!(completes(&[2, 3], &[2, 3], RULES));
        assert!(!completes(&[3, 4], &[1, 2, 4], RULES));
        assert!(completes(&[3, 4], &[1, 3, 4], RULES));
        assert!(completes(&[2, 3, 4], &[1, 2, 4], RULES), "the factor stays the same");
        let lowered =
            PartitionImage { removing_replicas: ids(&[1]), ..partition(&[2, 3, 1], &[1], 1) };
        let awaited = [1, 2, 3].map(|id| lowered.is_awaited_by_reassignment(BrokerId(id)));
        assert_eq!(awaited, [false, true, true]);
    }

    #[test]
    fn a_reassignment_removes_no_replica_that_the_minimum_isr_needs() {
        let min_isr = |stated| Rules { min_isr: MinIsr(Some(stated)), ..RULES };
        assert!(!completes(&[2, 3, 4], &[1, 4], min_isr(2)));
        assert!(completes(&[2, 3, 4], &[1, 2, 4], min_isr(2)));
        assert!(completes(&[1, 2], &[1, 2, 3], min_isr(3)), "the new factor limits the minimum");
        assert!(completes(&[1, 2, 3, 4], &[1, 4], min_isr(3)), "no replica is removed");
        let unset = Rules { min_isr: MinIsr(None), ..RULES };
        assert!(!completes(&[2, 3, 4], &[1, 4], unset));
    }

    #[test]
    fn a_reassignment_removes_no_replica_that_the_minimum_of_racks_needs() {
        let mut bed = super::super::testkit::Bed::new();
        bed.brokers(&[1, 2, 3, 4]);
        let rules = Rules { min_racks: Some((2, bed.image())), ..RULES };
        assert!(!completes(&[2, 3, 4], &[1, 4], rules));
        assert!(completes(&[2, 3, 4], &[1, 2, 4], rules));
    }

    /// As Apache Kafka 4.4.0 wrote it when its only broker shut down.
    #[test]
    fn last_member_that_stops_cleanly_stays_eligible() {
        let partition = partition(&[1], &[1], 1);
        let record = PartitionChange { remove: Some(BrokerId(1)), ..change(&partition, &[]) }
            .build()
            .expect("a change");
        assert_eq!(record.isr, Some(vec![]));
        assert_eq!(record.leader, -1);
        assert_eq!(record.eligible_leader_replicas, Some(vec![1]));
        assert_eq!(record.last_known_elr, Some(vec![1]));
    }

    /// As Apache Kafka 4.4.0 wrote it when that broker came back.
    #[test]
    fn eligible_replica_leads_again_when_it_comes_back() {
        let mut partition = partition(&[1], &[], -1);
        partition.elr = ids(&[1]);
        partition.last_known_elr = ids(&[1]);
        let record = change(&partition, &[1]).build().expect("a change");
        assert_eq!(record.isr, Some(vec![1]));
        assert_eq!(record.leader, 1);
        assert_eq!(record.eligible_leader_replicas, Some(vec![]));
        assert_eq!(record.last_known_elr, Some(vec![]));
        assert_eq!(record.leader_recovery_state, -1);
    }

    #[test]
    fn last_leader_recovers_after_an_unclean_stop() {
        let mut partition = partition(&[1], &[1], 1);
        let record =
            PartitionChange { unclean_shutdown: Some(BrokerId(1)), ..change(&partition, &[]) }
                .build()
                .expect("a change");
        assert_eq!((record.isr, record.leader), (Some(vec![]), -1));
        assert_eq!((record.eligible_leader_replicas, record.last_known_elr), (None, Some(vec![1])));
        partition.isr.clear();
        partition.leader = None;
        partition.last_known_elr = ids(&[1]);
        let record = change(&partition, &[1]).build().expect("a change");
        assert_eq!((record.isr, record.leader), (Some(vec![1]), 1));
        assert_eq!((record.leader_recovery_state, record.last_known_elr), (1, Some(vec![])));
    }

    #[test]
    fn follower_that_leaves_changes_the_isr_only() {
        let partition = partition(&[1, 2], &[1, 2], 1);
        let record = PartitionChange { remove: Some(BrokerId(2)), ..change(&partition, &[1]) }
            .build()
            .expect("a change");
        assert_eq!((record.isr, record.leader), (Some(vec![1]), -2));
        assert_eq!((record.eligible_leader_replicas, record.last_known_elr), (None, None));
    }

    #[test]
    fn without_elr_the_last_member_stays_in_the_isr() {
        let partition = partition(&[1], &[1], 1);
        let record = PartitionChange {
            remove: Some(BrokerId(1)),
            rules: WITHOUT_ELR,
            ..change(&partition, &[])
        }
        .build()
        .expect("a change");
        assert_eq!((record.isr, record.leader, record.last_known_elr), (None, -1, None));
    }

    #[test]
    fn who_was_eligible_before_elr_was_switched_off_still_is() {
        let mut partition = partition(&[1, 2], &[], -1);
        partition.elr = ids(&[1]);
        let change =
            |alive| PartitionChange { rules: WITHOUT_ELR, ..change(&partition, alive) }.build();
        assert_eq!(change(&[2]), None, "and is waited for");
        let record = change(&[1, 2]).expect("a change");
        assert_eq!((record.leader, record.isr), (1, Some(vec![1])));
        assert_eq!(record.eligible_leader_replicas, Some(vec![]));
    }

    #[test]
    fn unclean_election_takes_any_living_replica_where_it_is_allowed() {
        let partition = partition(&[1, 2], &[1], 1);
        let change = PartitionChange {
            remove: Some(BrokerId(1)),
            rules: WITHOUT_ELR,
            ..change(&partition, &[2])
        };
        assert_eq!(change.build().expect("a change").leader, -1);
        let forced = PartitionChange { election: Election::Unclean, ..change.clone() };
        assert_eq!(forced.build().expect("a change").leader, 2);
        let rules = Rules { unclean_election: true, ..WITHOUT_ELR };
        let record = PartitionChange { rules, ..change }.build().expect("a change");
        assert_eq!(
            (record.leader, record.isr, record.leader_recovery_state),
            (2, Some(vec![2]), 1)
        );
    }

    #[test]
    fn the_preferred_replica_leads_where_it_can() {
        let partition = partition(&[2, 1], &[1, 2], 1);
        let preferred = |alive| PartitionChange {
            election: Election::Preferred(partition.replicas[0]),
            ..change(&partition, alive)
        };
        assert_eq!(preferred(&[1, 2]).build().expect("a change").leader, 2);
        assert!(preferred(&[1]).build().is_none(), "the other goes on");
        assert!(change(&partition, &[1, 2]).build().is_none(), "nobody asked for it");
    }

    #[test]
    fn a_reassignment_ends_when_all_that_are_added_are_in_sync() {
        let mut partition = partition(&[2, 1], &[1], 1);
        partition.adding_replicas = ids(&[2]);
        partition.removing_replicas = ids(&[1]);
        assert!(change(&partition, &[1, 2]).build().is_none());
        partition.isr = ids(&[1, 2]);
        let record = change(&partition, &[1, 2]).build().expect("a change");
        assert_eq!((record.replicas, record.isr), (Some(vec![2]), Some(vec![2])));
        assert_eq!(
            (record.adding_replicas, record.removing_replicas),
            (Some(vec![]), Some(vec![]))
        );
        assert_eq!((record.leader, record.directories.map(|list| list.len())), (2, Some(1)));
    }

    #[test]
    fn nothing_changes_when_the_leader_stays() {
        let partition = partition(&[1], &[1], 1);
        assert!(change(&partition, &[1]).build().is_none());
    }
}
