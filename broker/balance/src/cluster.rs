//! The snapshot of a cluster that the planner reads.

use std::collections::BTreeMap;

/// A topic name and a partition index.
pub type Place = (String, i32);

/// Brokers and partitions at one moment.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Cluster {
    /// The brokers by id. A broker that holds replicas and is missing here counts as down.
    pub brokers: BTreeMap<i32, Broker>,
    /// The partitions.
    pub partitions: BTreeMap<Place, Partition>,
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
    /// In maintenance mode: the broker keeps its replicas and avoids leadership.
    Maintenance,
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
    /// Adds up log directories, given as the total and usable bytes of DescribeLogDirs. The result
    /// is `None` if no directory reports its size.
    pub fn sum(directories: impl IntoIterator<Item = (i64, i64)>) -> Option<Self> {
        let known = directories.into_iter().filter_map(|(total, usable)| {
            Some(Self { total: total.try_into().ok()?, usable: usable.try_into().ok()? })
        });
        known.reduce(|sum, disk| Self {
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
    /// The name that commands print.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Active => "active",
            Self::Maintenance => "maintenance",
            Self::Cordoned => "cordoned",
            Self::Down => "down",
            Self::Leaving => "leaving",
        }
    }
}
