//! The values of `*.replication.throttled.replicas`.

use std::collections::BTreeSet;

use protocol_compat::ids::{BrokerId, PartitionIndex};

/// A replica of a topic.
pub type Replica = (PartitionIndex, BrokerId);

/// The replicas of a topic that are throttled, by those that lead or by those that follow.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Throttled {
    /// `*`.
    All,
    /// `partition:broker,...`.
    These(BTreeSet<Replica>),
}

impl Throttled {
    /// Reads a list that the controller has checked.
    #[must_use]
    pub fn parse(list: &str) -> Self {
        if list.trim() == "*" {
            return Self::All;
        }
        let replica = |item: &str| {
            let (partition, broker) = item.split_once(':')?;
            let partition = partition.trim().parse().ok()?;
            Some((PartitionIndex(partition), BrokerId(broker.trim().parse().ok()?)))
        };
        Self::These(list.split(',').filter_map(replica).collect())
    }

    /// Whether the list includes a replica.
    #[must_use]
    pub fn has(&self, replica: Replica) -> bool {
        match self {
            Self::All => true,
            Self::These(replicas) => replicas.contains(&replica),
        }
    }
}
