//! The snapshot of a cluster that the planner reads.

use std::collections::BTreeMap;

/// A topic name and a partition index.
pub type Place = (String, i32);

/// Brokers and partitions at one moment.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Cluster {
    /// The brokers by id. A broker that holds replicas and is missing here counts as cordoned.
    pub brokers: BTreeMap<i32, Broker>,
    /// The partitions.
    pub partitions: BTreeMap<Place, Partition>,
}

impl Cluster {
    /// Takes the size of one replica into account.
    pub fn note_size(&mut self, place: &Place, size: u64) {
        if let Some(partition) = self.partitions.get_mut(place) {
            partition.size = partition.size.max(size);
        }
    }
}

/// One broker.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Broker {
    /// `broker.rack`. A broker without a rack shares it with no other broker.
    pub rack: Option<String>,
    /// What the planner may do with the broker.
    pub state: State,
    /// The log directories that accept new replicas, added up, if their size is known.
    pub disk: Option<Disk>,
}

/// Only an active broker receives replicas, and only partitions on active brokers are balanced.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum State {
    /// In normal service.
    Active,
    /// Demoted by the controller: the broker gets a replica only if a repair needs it.
    Demoted,
    /// In maintenance mode: the broker keeps its replicas and avoids leadership.
    Maintenance {
        /// Whether all of its log directories are cordoned as well.
        is_cordoned: bool,
    },
    /// All log directories are cordoned. The controller rejects any target that names the broker.
    Cordoned,
    /// Fenced, and expected to return.
    Down,
    /// The broker must give up all its replicas.
    Leaving,
}

/// Disk space in bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Disk {
    /// The capacity.
    pub total: u64,
    /// The free space.
    pub usable: u64,
}

impl Disk {
    /// The bytes that can be added before the disk is `percent` full. Negative if it is fuller.
    #[must_use]
    pub fn room(self, percent: u8) -> i128 {
        let (total, usable) = (i128::from(self.total), i128::from(self.usable));
        total * i128::from(percent) / 100 - (total - usable)
    }

    /// Adds up log directories. The result is `None` if there are none.
    pub fn sum(directories: impl Iterator<Item = Self>) -> Option<Self> {
        directories.reduce(|sum, disk| Self {
            total: sum.total.saturating_add(disk.total),
            usable: sum.usable.saturating_add(disk.usable),
        })
    }
}

/// One partition.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Partition {
    /// The replicas, including those that a reassignment adds or removes.
    pub replicas: Vec<i32>,
    /// The replicas that a reassignment in progress adds.
    pub adding: Vec<i32>,
    /// The replicas that a reassignment in progress removes.
    pub removing: Vec<i32>,
    /// The leader.
    pub leader: Option<i32>,
    /// The ISR.
    pub isr: Vec<i32>,
    /// The size of the largest replica in bytes.
    pub size: u64,
}

impl Partition {
    /// Whether a reassignment is in progress.
    #[must_use]
    pub fn is_reassigning(&self) -> bool {
        !self.adding.is_empty() || !self.removing.is_empty()
    }

    /// The replicas after the reassignment in progress.
    pub(crate) fn target(&self) -> Vec<i32> {
        self.replicas.iter().copied().filter(|id| !self.removing.contains(id)).collect()
    }

    /// The replicas that remain if the reassignment in progress is cancelled.
    pub(crate) fn origin(&self) -> Vec<i32> {
        self.replicas.iter().copied().filter(|id| !self.adding.contains(id)).collect()
    }
}

impl State {
    /// The state of a running broker.
    #[must_use]
    pub fn running(is_in_maintenance: bool, is_cordoned: bool) -> Self {
        match (is_in_maintenance, is_cordoned) {
            (true, _) => Self::Maintenance { is_cordoned },
            (false, true) => Self::Cordoned,
            (false, false) => Self::Active,
        }
    }

    /// Whether no target of a reassignment may name the broker.
    pub(crate) fn is_barred(self) -> bool {
        matches!(self, Self::Leaving | Self::Cordoned | Self::Maintenance { is_cordoned: true })
    }

    /// The name that commands print.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Active => "active",
            Self::Maintenance { .. } => "maintenance",
            Self::Demoted => "demoted",
            Self::Cordoned => "cordoned",
            Self::Down => "down",
            Self::Leaving => "leaving",
        }
    }
}
