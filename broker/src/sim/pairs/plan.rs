//! The faults of one run, and an independent judgement of what the cluster can still do.

use super::super::random;
use super::super::runner::CHILD_SEED;

/// Role 0 is the active controller's node, 1 and 2 are the other voters, and 3 is only a broker.
pub(super) type Role = usize;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Fault {
    SlowLink(Role),
    SlowDisk(Role),
    FullDisk(Role),
    DeadLink(Role, Role),
    DeadNode { role: Role, is_silent: bool },
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Second {
    Fault(Fault),
    SafeStop(Role),
    Maintenance(Role),
    /// Each partition replaces the replica at this position.
    Reassignment(usize),
    Decommissioning(Role),
    Rebalancing,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Plan {
    pub brokers: usize,
    pub first: Fault,
    pub second: Second,
    /// The time between the two.
    pub gap_ms: u64,
}

impl Fault {
    fn of_kind(kind: u64, roles: &[Role]) -> Self {
        let role = random::pick(roles);
        match kind {
            0 => Self::SlowLink(role),
            1 => Self::SlowDisk(role),
            2 => Self::FullDisk(role),
            3 => Self::DeadLink(role, other_than(role, roles)),
            _ => Self::DeadNode { role, is_silent: random::one_in(2) },
        }
    }

    pub(super) fn disables(self, wanted: Role) -> bool {
        matches!(self, Self::FullDisk(role) | Self::DeadNode { role, .. } if role == wanted)
    }

    fn touches(self, wanted: Role) -> bool {
        self.disables(wanted) || matches!(self, Self::DeadLink(a, b) if a == wanted || b == wanted)
    }
}

fn other_than(role: Role, roles: &[Role]) -> Role {
    random::pick(&Vec::from_iter(roles.iter().copied().filter(|it| *it != role)))
}

impl Plan {
    /// Any 50 consecutive seeds have each pair of kinds once.
    pub(super) fn pick() -> Self {
        let seed: u64 =
            std::env::var(CHILD_SEED).ok().and_then(|it| it.parse().ok()).expect("a seed");
        let pair = (seed * 13 + 25) % 50;
        let (first, second) = (pair % 5, pair / 5);
        let brokers = if second > 6 || random::one_in(3) { 4 } else { 3 };
        let roles = Vec::from_iter(0..brokers);
        let first = Fault::of_kind(first, &roles);
        let role = match first {
            Fault::DeadNode { role, .. } => other_than(role, &roles),
            _ => random::pick(&roles),
        };
        let second = match second {
            5 => Second::SafeStop(role),
            6 => Second::Maintenance(role),
            7 => Second::Reassignment(random::pick(&[0, 1, 2])),
            8 => Second::Decommissioning(random::pick(&roles)),
            9 => Second::Rebalancing,
            kind => Second::Fault(Fault::of_kind(kind, &roles)),
        };
        // Most second faults meet a cluster that has healed the first.
        let gap_ms = random::within(if random::one_in(4) { 0..4_000 } else { 12_000..16_000 });
        // A broker reads its free space once a second. No check before that can keep a stop safe.
        let is_blind = matches!((first, second), (Fault::FullDisk(_), Second::SafeStop(_)));
        Self { brokers, first, second, gap_ms: if is_blind { gap_ms.max(1_100) } else { gap_ms } }
    }

    /// The replicas of each partition. A rebalance gets an empty broker, and a second fault also
    /// meets a partition with two replicas.
    pub(super) fn assignments(self) -> Vec<Vec<Role>> {
        let used = if self.second == Second::Rebalancing { 3 } else { self.brokers };
        let mut all = Vec::from_iter(
            (0..used).map(|first| Vec::from_iter((first..first + 3).map(|it| it % used))),
        );
        all.extend(matches!(self.second, Second::Fault(_)).then(|| vec![1, 2]));
        all
    }
}

/// Whether a quorum and a minimum ISR of these replicas exist, and can reach each other.
pub(super) fn can_commit(replicas: &[Role], faults: &[Fault]) -> bool {
    // The first fault can leave one copy, and the second can take that.
    if replicas.len() < 3 && faults.iter().all(|fault| replicas.iter().any(|it| fault.touches(*it)))
    {
        return false;
    }
    let is_linked = |a, b| {
        let is_dead =
            |it: &Fault| matches!(*it, Fault::DeadNode { role, .. } if role == a || role == b);
        !faults
            .iter()
            .any(|it| is_dead(it) || [Fault::DeadLink(a, b), Fault::DeadLink(b, a)].contains(it))
    };
    let min_isr = if replicas.len() < 3 { 1 } else { 2 };
    let mut controllers =
        (0..3).filter(|&it| (0..3).filter(|other| is_linked(it, *other)).count() > 1);
    controllers.any(|controller| {
        let is_usable = |it: &&Role| {
            is_linked(controller, **it) && !faults.iter().any(|fault| fault.disables(**it))
        };
        let usable = || replicas.iter().filter(is_usable);
        usable().any(|leader| usable().filter(|it| is_linked(*leader, **it)).count() >= min_isr)
    })
}
