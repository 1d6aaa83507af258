//! Draws the faults of one compound episode.

use fastrand::Rng;

use crate::chaos::killcluster::faults::Fault;

/// A fault that persists while other faults happen.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Condition {
    Paused,
    Emfile,
    HungDisk,
    Enospc,
    Isolated,
    Muted,
    Bridge,
    PacketLoss,
}

/// How nodes go down.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Outage {
    Kill,
    PowerLoss,
}

/// What one node loses while it is down.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Loss {
    LostDisk,
    DamagedFiles,
}

/// One episode. Nodes are counted from 0.
#[derive(Debug)]
pub(super) struct Plan {
    /// A single fault that comes first. Replicas may still be catching up when the rest begins.
    pub(super) prelude: Option<Fault>,
    pub(super) conditions: Vec<(Condition, usize)>,
    /// Whether the other nodes must take over while the conditions persist.
    pub(super) awaits_failover: bool,
    pub(super) outage: Outage,
    /// The nodes that go down together, in the order of their return.
    pub(super) down: Vec<usize>,
    /// At most one node loses data, so one complete replica always survives.
    pub(super) loss: Option<(Loss, usize)>,
    /// A node that is killed again during its recovery.
    pub(super) interrupted: Option<usize>,
    /// Whether two nodes must resume service before the last one returns.
    pub(super) awaits_majority: bool,
}

impl Plan {
    /// Disk and network faults are drawn only if the process `is_privileged`.
    pub(super) fn draw(random: &mut Rng, is_privileged: bool) -> Self {
        use Condition::{Bridge, Emfile, Enospc, HungDisk, Isolated, Muted, PacketLoss, Paused};
        let mut preludes = vec![Fault::Move, Fault::Roll, Fault::Stop];
        let mut kinds = vec![Paused, Emfile];
        if is_privileged {
            preludes.push(Fault::Flap);
            kinds.extend([HungDisk, Enospc, Isolated, Muted, Bridge, PacketLoss]);
        }
        random.shuffle(&mut kinds);
        kinds.truncate(random.usize(1..=2));
        // A hung disk cannot be filled.
        kinds.sort_by_key(|kind| *kind == HungDisk);
        let conditions: Vec<_> = kinds.into_iter().map(|kind| (kind, random.usize(..3))).collect();
        let mut down = vec![0, 1, 2];
        random.shuffle(&mut down);
        down.truncate(random.usize(1..=4));
        let loss = [Some(Loss::LostDisk), Some(Loss::DamagedFiles), Some(Loss::DamagedFiles), None];
        let loss = random.choice(loss).flatten().zip(random.choice(&down).copied());
        Self {
            prelude: random.choice(preludes).filter(|_| random.u8(..4) == 0),
            awaits_failover: matches!(conditions[..], [(Paused | HungDisk | Isolated, _)]),
            conditions,
            outage: if is_privileged && random.bool() { Outage::PowerLoss } else { Outage::Kill },
            interrupted: random.choice(&down).copied().filter(|_| random.u8(..3) == 0),
            // A node that lost data does not count toward a majority.
            awaits_majority: loss.is_none_or(|(_, node)| down.last() == Some(&node))
                && random.bool(),
            down,
            loss,
        }
    }

    /// The names of the faults, for the summary of a run.
    pub(super) fn names(&self) -> Vec<String> {
        let mut names = vec![format!("{:?}Of{}", self.outage, self.down.len())];
        names.extend(self.prelude.map(|fault| format!("{fault:?}")));
        names.extend(self.conditions.iter().map(|(kind, _)| format!("{kind:?}")));
        names.extend(self.loss.map(|(kind, _)| format!("{kind:?}")));
        names.extend(self.interrupted.map(|_| "CrashInRecovery".to_owned()));
        names
    }
}
