//! The cores of a broker.

/// One of the broker's cores.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(crate) struct CoreId(pub u16);

impl CoreId {
    /// Place in tables that have an entry for each core.
    #[must_use]
    pub(crate) fn index(self) -> usize {
        usize::from(self.0)
    }
}

/// The rule: the same on every core, so that nothing needs to be agreed upon.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Placement {
    cores: u16,
}

impl Placement {
    /// A placement over this many cores, at least one.
    #[must_use]
    pub(crate) fn new(cores: u16) -> Self {
        Self { cores: cores.max(1) }
    }

    /// All cores.
    pub(crate) fn cores(self) -> impl Iterator<Item = CoreId> {
        (0..self.cores).map(CoreId)
    }

    /// Number of cores.
    #[must_use]
    pub(crate) fn count(self) -> usize {
        usize::from(self.cores)
    }

    /// The core that a connection goes to.
    #[must_use]
    pub(crate) fn of_connection(self, number: u64) -> CoreId {
        self.in_turn(number)
    }

    pub(super) fn in_turn(self, number: u64) -> CoreId {
        CoreId(u16::try_from(number % u64::from(self.cores)).expect("below the number of cores"))
    }
}
