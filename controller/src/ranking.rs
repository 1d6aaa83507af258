//! Ranks the replicas of a partition by the [`Facts`] (docs/self-healing.md). It does no I/O.
//!
//! Elections, ISR changes, safe stops, maintenance mode and the balancer all decide by this ranking.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use protocol_compat::ids::{BrokerId, DirectoryId};
use storage::mutation::Safeguard;

use crate::facts::Cause::{self, *};
use crate::facts::{Facts, Scope};
use crate::image::topics::{is_awaited, is_directory};
use crate::image::{MetadataImage, PartitionImage};
use crate::racks::{MinRacks, Zone};

/// Whether a replica can take a role.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub enum Rank {
    /// Nothing speaks against it.
    #[default]
    Can,
    /// It takes the role only if the partition needs it.
    HadBetterNot,
    /// No write succeeds while the partition relies on it.
    Cannot,
}

impl Cause {
    /// The rank as a leader, and as a member of the ISR that others rely on.
    fn ranks(self) -> (Rank, Rank) {
        use Rank::{Can, Cannot, HadBetterNot};
        match self {
            CatchingUp | Missed | Reconnecting => (Can, Can),
            Removing | Stopping | Slow => (Can, HadBetterNot),
            Maintenance => (HadBetterNot, HadBetterNot),
            Demoted => (HadBetterNot, Can),
            LowSpace => (Cannot, HadBetterNot),
            Unreachable => (Cannot, Can),
            Full | Silent | Stale | Dead => (Cannot, Cannot),
        }
    }
}

impl Facts {
    /// A broker's rank as the leader of new partitions.
    #[must_use]
    pub fn rank(&self, id: BrokerId) -> Rank {
        let own = self.0.iter().filter(|it| it.0 == id && !matches!(it.2, Scope::SeenBy(_)));
        own.map(|it| it.1.ranks().0).max().unwrap_or_default()
    }
}

/// What the ISR of a partition needs to commit records.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Minimum {
    /// The effective `min.insync.replicas`.
    pub replicas: usize,
    /// The effective `kelda.min.insync.racks`.
    pub racks: MinRacks,
}

impl Minimum {
    /// Whether an ISR of these members commits records.
    pub fn is_met_by(&self, members: impl Iterator<Item = BrokerId> + Clone) -> bool {
        members.clone().count() >= self.replicas && self.racks.is_met_by(members)
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
struct Replica {
    causes: BTreeSet<Cause>,
    /// Its position among the brokers that have just started.
    position: usize,
    is_awaited: bool,
    is_in_other_rack: bool,
    /// The replicas that cannot connect to it.
    missed_by: Vec<BrokerId>,
}

impl Replica {
    fn rank_as_member(&self) -> Rank {
        self.causes.iter().map(|it| it.ranks().1).max().unwrap_or_default()
    }

    fn is_leaving(&self) -> bool {
        self.causes.iter().any(|it| [Removing, Stopping, Maintenance].contains(it))
    }
}

/// How well a replica would lead. Leadership leaves a running broker only for a lower value.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
struct Standing {
    /// Too few replicas can connect to it.
    is_stranded: bool,
    rejects_writes: bool,
    /// Because of a dead link, it has no follower, or a stop or a reassignment could not end under it.
    is_hindered: bool,
    rank: Rank,
}

/// The replicas of one partition, in the order of their assignment.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Ranking {
    replicas: Vec<(BrokerId, Replica)>,
    leader: Option<BrokerId>,
    /// What the partition's ISR needs.
    pub minimum: Minimum,
}

impl Ranking {
    /// A replica without a known log directory may be in any of its broker's.
    pub fn new(
        facts: &Facts,
        replicas: impl Iterator<Item = (BrokerId, Option<DirectoryId>)> + Clone,
        leader: Option<BrokerId>,
        minimum: Minimum,
    ) -> Self {
        let is_replica = |id| replicas.clone().any(|it| it.0 == id);
        let rank = |(id, directory): (BrokerId, Option<DirectoryId>)| {
            let directory = directory.filter(|it| is_directory(*it));
            let mut replica = Replica::default();
            for &(_, cause, scope) in facts.0.iter().filter(|it| it.0 == id) {
                // A demotion confirms a slowness for all leaders.
                let is_confirmed = cause == Slow && facts.has(id, Demoted);
                match scope {
                    Scope::SeenBy(witness) if cause == Unreachable => {
                        replica.missed_by.extend(is_replica(witness).then_some(witness));
                    }
                    Scope::SeenBy(witness) if Some(witness) != leader && !is_confirmed => {}
                    Scope::Directory(other) if directory.is_some_and(|it| it != other) => {}
                    _ => _ = replica.causes.insert(cause),
                }
            }
            let position = facts.0.iter().position(|it| (it.0, it.1) == (id, Reconnecting));
            (id, Replica { position: position.unwrap_or(0), ..replica })
        };
        Self { replicas: replicas.clone().map(rank).collect(), leader, minimum }
    }

    /// As [`Self::new`], with the reassignment in progress.
    #[must_use]
    pub fn of(facts: &Facts, partition: &PartitionImage, minimum: Minimum) -> Self {
        let PartitionImage { adding_replicas: adding, removing_replicas: removing, .. } = partition;
        let replicas = partition.replicas.iter().map(|id| (*id, partition.directory(*id)));
        let mut ranking = Self::new(facts, replicas, partition.leader, minimum);
        for (id, replica) in &mut ranking.replicas {
            replica.is_awaited = is_awaited(*id, adding, removing);
            replica.causes.extend(removing.contains(id).then_some(Removing));
        }
        ranking
    }

    /// Lets [`Self::excludes`] keep a second rack in the ISR.
    #[must_use]
    pub fn with_racks(mut self, image: &MetadataImage) -> Self {
        let own = self.leader.map(|id| Zone::of(image, id));
        for (id, replica) in &mut self.replicas {
            replica.is_in_other_rack = Some(Zone::of(image, *id)) != own;
        }
        self
    }

    fn get(&self, id: BrokerId) -> &Replica {
        static UNKNOWN: LazyLock<Replica> = LazyLock::new(Replica::default);
        self.replicas.iter().find(|it| it.0 == id).map_or(&*UNKNOWN, |it| &it.1)
    }

    /// Whether a replica has this cause.
    #[must_use]
    pub fn has(&self, id: BrokerId, cause: Cause) -> bool {
        self.get(id).causes.contains(&cause)
    }

    /// A replica's rank as a member of the ISR.
    #[must_use]
    pub fn rank_as_member(&self, id: BrokerId) -> Rank {
        self.get(id).rank_as_member()
    }

    fn is_linked(&self, a: BrokerId, b: BrokerId) -> bool {
        !self.get(a).missed_by.contains(&b) && !self.get(b).missed_by.contains(&a)
    }

    /// Those of `ids` that could acknowledge records, whichever of them leads.
    pub fn serving(&self, ids: impl Iterator<Item = BrokerId>) -> Vec<BrokerId> {
        let mut serving = Vec::new();
        for id in ids.filter(|id| self.rank_as_member(*id) != Rank::Cannot) {
            if serving.iter().all(|other| self.is_linked(id, *other)) {
                serving.push(id);
            }
        }
        serving
    }

    /// Whether a replica outside the ISR is there only because of the leader, and so joins on need.
    #[must_use]
    pub fn joins_on_need(&self, id: BrokerId) -> bool {
        self.has(id, Slow) || self.leader.is_some_and(|leader| !self.is_linked(id, leader))
    }

    /// Whether the leader does without a follower, if these replicas are in sync.
    #[must_use]
    pub fn excludes(&self, id: BrokerId, in_sync: &[BrokerId]) -> bool {
        let (own, cannot_serve) = (self.get(id), self.has(id, Silent) || self.has(id, Full));
        if Some(id) == self.leader || !cannot_serve && (!self.has(id, Slow) || own.is_awaited) {
            return false;
        }
        // A need can rely on replicas that had better not serve. A preference cannot.
        let worst = if cannot_serve { Rank::HadBetterNot } else { Rank::Can };
        let counts = |it: BrokerId| {
            self.rank_as_member(it) <= worst || Safeguard::NeededFollowers.is_disabled()
        };
        let others = in_sync.iter().copied().filter(|it| *it != id && counts(*it));
        // A slow link can look like silence, and a distant replica may be intended.
        let is_certain = self.has(id, Full)
            || cannot_serve && !self.leader.is_some_and(|it| self.is_linked(id, it));
        let keeps_copies = others.clone().count() > 1
            && (!own.is_in_other_rack || others.clone().any(|it| self.get(it).is_in_other_rack));
        self.minimum.is_met_by(others) && (is_certain || keeps_copies)
    }

    /// Whether a fenced replica would let writes resume, or let a stop or a reassignment end.
    pub(crate) fn needs(&self, id: BrokerId) -> bool {
        let stays = |it: &Replica| {
            it.rank_as_member() != Rank::Cannot
                && !it.is_leaving()
                && !it.causes.contains(&LowSpace)
        };
        let others = self.replicas.iter().filter(|it| stays(&it.1)).map(|it| it.0);
        self.get(id).is_awaited
            || !self.minimum.is_met_by(others.clone()) && self.minimum.is_met_by(others.chain([id]))
    }

    fn standing(&self, id: BrokerId) -> Standing {
        let own = self.get(id);
        // An absent first replica stays the goal of a preferred election, which then fails as in Kafka.
        let rank = own.causes.range(..Stale).map(|it| it.ranks().0).max().unwrap_or_default();
        let has_dead_link = self.replicas.iter().any(|it| !it.1.missed_by.is_empty())
            && !Safeguard::LinkedLeaders.is_disabled();
        let members = self.replicas.iter().filter(|(other, it)| {
            !own.missed_by.contains(other) && it.rank_as_member() != Rank::Cannot
        });
        let all = members.clone().map(|it| it.0);
        let staying = members.filter(|it| !it.1.is_leaving()).map(|it| it.0);
        let is_missed = has_dead_link && !own.missed_by.is_empty();
        let is_stranded =
            self.has(id, Unreachable) || is_missed && !self.minimum.is_met_by(all.clone());
        let is_missed_by_awaited = own.missed_by.iter().any(|it| self.get(*it).is_awaited);
        let blocks_change =
            own.is_leaving() || is_missed_by_awaited || !self.minimum.is_met_by(staying);
        let is_hindered = has_dead_link && blocks_change || is_missed && all.count() < 2;
        Standing { is_stranded, rejects_writes: rank == Rank::Cannot, is_hindered, rank }
    }

    /// The most severe cause that two replicas do not share decides between equal standings.
    fn key(&self, id: BrokerId) -> impl Ord {
        let Replica { causes, missed_by, position, .. } = self.get(id);
        (self.standing(id), missed_by.len(), Vec::from_iter(causes.iter().rev()), *position)
    }

    /// The candidate that should replace a leader which cannot go on.
    pub fn successor(&self, candidates: impl Iterator<Item = BrokerId>) -> Option<BrokerId> {
        candidates.min_by_key(|id| self.key(*id))
    }

    /// The goal of a preferred election: the first replica, unless another stands better.
    pub(crate) fn preferred_leader(&self, can_lead: impl Fn(BrokerId) -> bool) -> Option<BrokerId> {
        let first = self.replicas.first()?.0;
        let candidates = self.replicas.iter().map(|it| it.0).filter(|id| can_lead(*id));
        let best = candidates.min_by_key(|&id| {
            (self.standing(id), id != first, Some(id) != self.leader, self.key(id))
        });
        let is_first_avoided =
            self.standing(first) > best.map(|it| self.standing(it)).unwrap_or_default();
        best.filter(|it| Some(*it) != self.leader || is_first_avoided).or(Some(first))
    }

    /// Whether a running leader should hand the partition to this replica now. If every disk is
    /// short of space, the first replicas lead again, so that one broker does not serve all reads.
    pub(crate) fn yields_to(&self, id: BrokerId) -> bool {
        self.leader.is_some_and(|leader| {
            let (old, new) = (self.standing(leader), self.standing(id));
            new < old || new == old && id != leader && self.has(leader, LowSpace)
        })
    }
}

#[cfg(test)]
#[path = "ranking_tests.rs"]
mod tests;
