//! The planner: a deterministic function from a snapshot to reassignments.
//!
//! The goals, in order of priority: empty the leaving brokers, spread each partition over racks,
//! relieve full disks, even out the replicas (their counts, each topic, their bytes), take leaders
//! from their preferred racks, even out the preferred leaders (each topic, their counts, their bytes),
//! and spread their successors. No step harms an earlier goal, so the search ends. It ends only when
//! no step applies, so a second plan is empty, unless it can use disk space that the first one freed.

mod counts;
mod layout;
mod leaders;
mod repairs;
mod shortfalls;
mod sizes;
mod successors;
mod topics;

use std::collections::BTreeMap;

use self::counts::Counted;
use self::layout::Layout;
pub use self::shortfalls::{Shortfall, shortfalls};
use self::topics::Exchanges;
use crate::cluster::{Cluster, Partition, Place, State};

/// Which replicas a plan may copy.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Scope {
    /// Any replica.
    Cluster,
    /// Only the replicas of leaving brokers. The order of any partition's replicas may change.
    Leaving,
}

/// The limits of a plan.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Options {
    /// Which replicas may be copied.
    pub scope: Scope,
    /// No move fills a disk beyond this percentage, and fuller disks give up replicas.
    pub max_disk_percent: u8,
    /// Replica and leader counts may differ by this percentage of their mean, or by one.
    pub tolerance_percent: u8,
}

/// The goal that first required a move.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Reason {
    /// A replica is on a leaving broker.
    Leaving,
    /// Replicas share a rack although another rack has fewer.
    Rack,
    /// A replica is on a full disk.
    Disk,
    /// Replica counts are uneven, in total or within a topic.
    Replicas,
    /// Stored bytes are uneven.
    Size,
    /// Preferred leaders are uneven: within a topic, in total, by their bytes, or after a failover.
    Leaders,
}

impl Reason {
    /// The name that commands print.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Leaving => "leaving",
            Self::Rack => "rack",
            Self::Disk => "disk",
            Self::Replicas => "replicas",
            Self::Size => "size",
            Self::Leaders => "leaders",
        }
    }
}

/// One reassignment. Those of [`plan`] keep the replication factor.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Move {
    /// The partition.
    pub place: Place,
    /// The current replicas.
    pub from: Vec<i32>,
    /// The target replicas, with the preferred leader first.
    pub to: Vec<i32>,
    /// The size of one replica in bytes.
    pub size: u64,
    /// Why the partition moves.
    pub reason: Reason,
}

impl Move {
    /// The reassignment that is in progress for a partition.
    #[must_use]
    pub fn in_progress(place: &Place, partition: &Partition) -> Self {
        let (from, to) = (partition.origin(), partition.target());
        Self { place: place.clone(), from, to, size: partition.size, reason: Reason::Replicas }
    }

    /// The brokers that receive a copy.
    pub fn added(&self) -> impl Iterator<Item = i32> {
        self.to.iter().copied().filter(|id| !self.from.contains(id))
    }

    /// Whether the move copies a replica, rather than only changing the preferred leader.
    #[must_use]
    pub fn copies(&self) -> bool {
        self.added().next().is_some()
    }

    /// The bytes to copy.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.size.saturating_mul(self.added().count() as u64)
    }
}

/// Why a partition cannot do without a broker.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Obstacle {
    /// Too few brokers remain.
    #[error(
        "its replication factor is {needed}, but only {available} of the brokers can hold a replica"
    )]
    TooFewBrokers {
        /// The replication factor.
        needed: usize,
        /// The brokers that keep or can receive a replica.
        available: usize,
    },
    /// Every possible destination is too full.
    #[error("no broker can store its {size} bytes and keep its disk at most {percent}% full")]
    NoSpace {
        /// The size of the replica.
        size: u64,
        /// [`Options::max_disk_percent`].
        percent: u8,
    },
    /// The data cannot be read.
    #[error("it has no leader to copy from")]
    Offline,
    /// Someone else is moving the partition.
    #[error("a reassignment in progress keeps it on the broker")]
    Reassigning,
    /// Stopping the broker would take the partition offline.
    #[error("no other in-sync replica can lead it")]
    SoleReplica,
    /// Stopping the broker would make the partition reject `acks=all`.
    #[error("min.insync.replicas is {needed}, but the ISR would shrink to {remaining}")]
    BelowMinIsr {
        /// The in-sync replicas on brokers that stay in service.
        remaining: usize,
        /// The effective `min.insync.replicas`.
        needed: usize,
    },
    /// Stopping the broker would leave the ISR in too few racks.
    #[error("the ISR would span fewer racks than kelda.min.insync.racks")]
    BelowMinRacks,
}

/// A partition that must leave a broker and cannot.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Blocked {
    /// The partition.
    pub place: Place,
    /// The reason.
    pub obstacle: Obstacle,
}

/// What one broker holds.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Load {
    /// The number of replicas.
    pub replicas: usize,
    /// The number of partitions whose preferred leader it is.
    pub leaders: usize,
    /// The bytes of its replicas.
    pub bytes: u64,
}

/// The result of planning.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Plan {
    /// The reassignments, most urgent first.
    pub moves: Vec<Move>,
    /// Partitions that stay in place and whose preferred leader can take over.
    pub elections: Vec<Place>,
    /// Partitions that cannot leave a leaving broker.
    pub blocked: Vec<Blocked>,
    /// The load of each broker once the reassignments that are already in progress complete.
    pub before: BTreeMap<i32, Load>,
    /// The load of each broker after the plan.
    pub after: BTreeMap<i32, Load>,
}

impl Plan {
    /// Whether there is nothing to execute.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.moves.is_empty() && self.elections.is_empty()
    }

    /// The bytes to copy.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.moves.iter().map(Move::bytes).fold(0, u64::saturating_add)
    }
}

/// The value of `kelda.leader.rack` for each topic that has one.
pub type LeaderRacks = BTreeMap<String, String>;

/// Plans the moves that balance a cluster. Reassignments in progress count as complete and stay
/// untouched.
///
/// `racks` puts the leaders of some topics in a preferred rack. No replica is copied for that, but
/// the last one in that rack does not leave it for the sake of balance.
#[must_use]
pub fn plan(cluster: &Cluster, options: Options, racks: &LeaderRacks) -> Plan {
    let mut layout = Layout::new(cluster, options);
    layout.prefer(cluster, racks);
    let before = layout.loads();
    let blocked = loop {
        let steps = layout.steps();
        let blocked = repairs::evacuate(&mut layout, &|_, _| true);
        repairs::spread_over_racks(&mut layout);
        repairs::relieve_disks(&mut layout);
        // A step that evens out a topic and the counts at once saves a copy.
        topics::spread(&mut layout, Exchanges::Forbidden);
        counts::level(&mut layout, Counted::Replicas);
        topics::spread(&mut layout, Exchanges::Allowed);
        sizes::level(&mut layout, Counted::Replicas);
        if layout.steps() == steps {
            break blocked;
        }
    };
    leaders::level(&mut layout);
    successors::level(&mut layout);

    let mut moves: Vec<_> = layout.moves().collect();
    moves.sort_by_key(|it| (!it.copies(), it.reason));
    let mut elections: Vec<_> = layout
        .unchanged()
        .filter(|(_, partition)| needs_election(cluster, partition))
        .map(|(place, _)| place.clone())
        .collect();
    elections.sort_unstable();
    Plan { moves, elections, blocked, before, after: layout.loads() }
}

/// Replaces the replicas of leaving brokers, and changes nothing else. Unlike [`plan`], it suits a
/// cluster in which other brokers are absent.
pub(crate) fn repair(cluster: &Cluster, options: Options, stays_in_rack: bool) -> Plan {
    let mut layout = Layout::new(cluster, options);
    let (before, rack) =
        (layout.loads(), |id| cluster.brokers.get(&id).and_then(|it| it.rack.as_ref()));
    let may_replace = |from, to| !stays_in_rack || rack(from) == rack(to);
    let blocked = repairs::evacuate(&mut layout, &may_replace);
    repairs::evacuate_partly(&mut layout, &may_replace);
    Plan {
        moves: layout.moves().collect(),
        blocked,
        before,
        after: layout.loads(),
        ..Plan::default()
    }
}

fn needs_election(cluster: &Cluster, partition: &Partition) -> bool {
    partition.replicas.first().is_some_and(|preferred| {
        let state = cluster.brokers.get(preferred).map(|broker| broker.state);
        partition.leader.is_some_and(|leader| leader != *preferred)
            && partition.isr.contains(preferred)
            && !partition.is_reassigning()
            && state == Some(State::Active)
    })
}
