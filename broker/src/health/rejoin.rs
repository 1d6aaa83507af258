//! Whether a node has fully rejoined its cluster since its start (docs/upgrades.md).

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use controller::MetadataImage;
use controller::image::PartitionImage;
use kelda_client::admin::{Condition, Finding};
use kelda_client::escape;
use protocol_compat::ids::BrokerId;

use super::readiness;
use crate::runtime::lock;
use crate::runtime::reachability::Node;

/// Whether a node's peers reach it by its advertised name.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) enum Reach {
    /// No peer has failed, but some have yet to succeed.
    #[default]
    Unknown,
    /// These peers have failed, for these reasons.
    Unreached(BTreeMap<Node, String>),
    /// This state lasts until the process ends. Self-healing deals with later faults.
    Reached,
}

#[derive(Debug, Default)]
pub(crate) struct Rejoin {
    reach: Mutex<Reach>,
    has_rejoined: AtomicBool,
}

impl Rejoin {
    /// Returns the previous state.
    pub(crate) fn set_reach(&self, reach: Reach) -> Reach {
        std::mem::replace(&mut lock(&self.reach), reach)
    }

    /// Whether other brokers could not replicate what this one led.
    pub(crate) fn is_unreached_by_brokers(&self) -> bool {
        let Reach::Unreached(peers) = &*lock(&self.reach) else { return false };
        peers.keys().any(|peer| matches!(peer, Node::Broker(_)))
    }

    pub(crate) fn warning(&self) -> Option<Finding> {
        let Reach::Unreached(peers) = &*lock(&self.reach) else { return None };
        Some(Condition::Unreached.finding(describe(peers)))
    }

    /// What a ready node still lacks. A replica that falls behind later does not count, or an
    /// overload would take every node out of a load balancer.
    pub(crate) fn missing(&self, image: &MetadataImage, id: BrokerId) -> Option<Finding> {
        if self.has_rejoined.load(Ordering::Relaxed) {
            return None;
        }
        let reach = lock(&self.reach).clone();
        let text = match reach {
            Reach::Unknown => Some("peers have yet to connect to this node".to_owned()),
            Reach::Unreached(peers) => Some(describe(&peers)),
            Reach::Reached => outside_isr(image, id),
        };
        self.has_rejoined.fetch_or(text.is_none(), Ordering::Relaxed);
        text.map(|text| readiness::cause(Condition::Rejoining, &text))
    }
}

pub(crate) fn describe(peers: &BTreeMap<Node, String>) -> String {
    let first = peers.iter().next();
    let first = first.map(|(peer, why)| format!("{peer} cannot connect to this node at {why}"));
    let others = match peers.len() {
        0 | 1 => String::new(),
        count => format!("; {count} peers cannot"),
    };
    format!("{}{others}", escape::line(&first.unwrap_or_default()))
}

fn outside_isr(image: &MetadataImage, id: BrokerId) -> Option<String> {
    let mut behind = image.topics().iter().flat_map(|topic| {
        let partitions = topic.partitions().filter(|(_, it)| is_behind(it, id));
        partitions.map(move |(index, _)| (topic.name(), index))
    });
    let (topic, index) = behind.next()?;
    Some(format!("replicas outside the ISR: {}, such as {topic}-{index}", behind.count() + 1))
}

/// A partition without a leader may wait for a node that a rollout has yet to repair. A replica
/// that a reassignment adds was no member of the ISR before the restart either.
fn is_behind(partition: &PartitionImage, id: BrokerId) -> bool {
    partition.leader.is_some()
        && partition.replicas.contains(&id)
        && !partition.isr.contains(&id)
        && !partition.adding_replicas.contains(&id)
}
