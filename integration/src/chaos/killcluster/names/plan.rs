//! What one episode does to names and addresses.

use fastrand::Rng;

/// What the name servers do while nodes restart.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Answers {
    Slow,
    FirstServerSilent,
    /// Each name also lists another node's address and an address that drops packets.
    ExtraAddresses,
    /// The addresses from before the restart.
    Stale,
    /// Each name has another node's address.
    OtherNode,
    /// Each name has an address that drops packets.
    Nowhere,
    NoSuchName,
    ServerFailure,
    Silent,
}

impl Answers {
    const ALL: [Self; 9] = [
        Self::Slow,
        Self::FirstServerSilent,
        Self::ExtraAddresses,
        Self::Stale,
        Self::OtherNode,
        Self::Nowhere,
        Self::NoSuchName,
        Self::ServerFailure,
        Self::Silent,
    ];

    /// Whether the cluster must recover fully while these answers last.
    pub(super) fn are_usable(self) -> bool {
        matches!(self, Self::Slow | Self::FirstServerSilent | Self::ExtraAddresses)
    }
}

/// Which nodes restart, and with which addresses.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Change {
    OneStays,
    OneMoves,
    TwoSwap,
    /// Each node gets another node's address.
    AllRotate,
    AllMove,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Stop {
    Clean,
    Kill,
    /// The address goes first, so the peers' connections stay open and silent.
    Vanish,
}

#[derive(Clone, Debug)]
pub(super) struct Plan {
    pub(super) answers: Answers,
    pub(super) change: Change,
    pub(super) stop: Stop,
    /// The nodes that restart, counted from 0.
    pub(super) nodes: Vec<usize>,
}

impl Plan {
    /// With `is_first`, all nodes change their addresses before the names do.
    pub(super) fn draw(random: &mut Rng, is_first: bool) -> Self {
        use Change::{AllMove, AllRotate, OneMoves, OneStays, TwoSwap};
        let (answers, changes): (&[_], &[_]) = if is_first {
            (&[Answers::Stale], &[AllRotate, AllMove])
        } else {
            (&Answers::ALL, &[OneStays, OneMoves, OneMoves, TwoSwap, AllRotate, AllMove])
        };
        let (answers, change) = (pick(random, answers), pick(random, changes));
        let mut nodes = vec![0, 1, 2];
        random.shuffle(&mut nodes);
        nodes.truncate(match change {
            OneStays | OneMoves => 1,
            TwoSwap => 2,
            AllRotate | AllMove => 3,
        });
        Self {
            answers,
            change,
            stop: pick(random, &[Stop::Clean, Stop::Kill, Stop::Vanish]),
            nodes,
        }
    }

    /// The causes of which a restarted node must report one, if it can reach no other node.
    pub(super) fn causes(&self) -> Option<&'static [&'static str]> {
        // A certificate for one name rejects the wrong node before the identity check does.
        const WRONG: &[&str] = &["wrong node", "authentication failed"];
        // An unused address times out, or has no route.
        const GONE: &[&str] = &["timed out", "connection failed"];
        match (self.answers, self.change) {
            (Answers::OtherNode, _) | (Answers::Stale, Change::AllRotate) => Some(WRONG),
            (Answers::Nowhere, _) | (Answers::Stale, Change::AllMove) => Some(GONE),
            (Answers::NoSuchName | Answers::ServerFailure | Answers::Silent, _) => {
                Some(&["name not resolved"])
            }
            _ => None,
        }
    }
}

fn pick<T: Copy>(random: &mut Rng, choices: &[T]) -> T {
    choices[random.usize(..choices.len())]
}
