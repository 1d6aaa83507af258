//! The source's brokers, topics and leaders.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use controller::mirror::SOURCE_EPOCH_MAX;
use kafka_protocol::messages::MetadataResponse;
use protocol_compat::ids::TopicId;

use crate::mirror::halt::Failure;
use crate::mirror::rules::marks::Named;
use crate::mirror::rules::selection::Selection;
use crate::mirror::rules::services::Service;
use crate::net::transport;

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Address {
    pub(super) host: Arc<str>,
    pub(super) port: u16,
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&transport::address(&self.host, self.port))
    }
}

impl Address {
    pub(super) fn of(host: &str, port: i32) -> Option<Self> {
        Some(Self { host: host.into(), port: port.try_into().ok()? }).filter(|_| host.len() <= 255)
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct SourceTopic {
    /// Kafka has topic ids since 2.8.
    pub(crate) id: Option<String>,
    /// The leader and its epoch; either may be -1.
    pub(crate) partitions: Vec<(i32, i32)>,
    /// The fewest that a partition has.
    pub(crate) replicas: usize,
    pub(crate) is_internal: bool,
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct SourceView {
    pub(crate) cluster_id: Option<String>,
    pub(crate) brokers: BTreeMap<i32, Address>,
    pub(crate) topics: BTreeMap<Arc<str>, SourceTopic>,
}

impl SourceView {
    pub(super) fn of(response: MetadataResponse) -> Self {
        let brokers = response.brokers.iter();
        let brokers =
            brokers.filter_map(|it| Some((it.node_id.0, Address::of(&it.host, it.port)?)));
        let topics =
            response.topics.iter().filter(|it| !it.partitions.is_empty()).filter_map(|topic| {
                let mut partitions = vec![(-1, -1); topic.partitions.len()];
                for it in &topic.partitions {
                    // A partition that the response misnumbers has no leader.
                    let at = usize::try_from(it.partition_index).ok();
                    let is_known = (0..=SOURCE_EPOCH_MAX).contains(&it.leader_epoch);
                    if let Some(partition) = at.and_then(|at| partitions.get_mut(at)) {
                        *partition = (it.leader_id.0, if is_known { it.leader_epoch } else { -1 });
                    }
                }
                let id = (!topic.topic_id.is_nil()).then(|| TopicId(topic.topic_id).to_string());
                let replicas = topic.partitions.iter().map(|it| it.replica_nodes.len()).min()?;
                Some((
                    topic.name.as_ref()?.as_str().into(),
                    SourceTopic { id, partitions, replicas, is_internal: topic.is_internal },
                ))
            });
        let cluster_id = response.cluster_id.as_deref().map(str::to_owned);
        Self { cluster_id, brokers: brokers.collect(), topics: topics.collect() }
    }

    /// Adds what another broker knows. One of the two may be cut off from its controller.
    pub(crate) fn merge(&mut self, other: Self) {
        self.brokers.extend(other.brokers);
        for (name, theirs) in other.topics {
            let own = self.topics.entry(name).or_insert_with(|| theirs.clone());
            if own.id == theirs.id {
                own.partitions.resize(own.partitions.len().max(theirs.partitions.len()), (-1, -1));
                for (own, their) in own.partitions.iter_mut().zip(theirs.partitions) {
                    *own =
                        std::cmp::max_by_key(their, *own, |(leader, epoch)| (*epoch, *leader >= 0));
                }
            }
        }
    }

    /// About the memory that the view and each topic's place in a survey take.
    pub(super) fn size_bytes(&self) -> usize {
        self.topics.iter().map(|(name, it)| 160 + name.len() + 16 * it.partitions.len()).sum()
    }

    pub(crate) fn service(&self) -> Option<Service> {
        Service::of(self.cluster_id.as_deref(), &self.brokers.values().next()?.host)
    }

    pub(crate) fn selects(&self, selection: &Selection, name: &str) -> bool {
        selection.has_topic(name, self.topics.get(name).is_some_and(|it| it.is_internal))
    }

    /// The partitions of the selected topics.
    pub(crate) fn partitions(&self, is_selected: impl Fn(&str) -> bool) -> Vec<Named> {
        let selected = self.topics.iter().filter(|(name, _)| is_selected(name));
        let all = selected.flat_map(|(name, it)| {
            (0..).take(it.partitions.len()).map(|at| (Arc::clone(name), at))
        });
        all.collect()
    }

    /// Whether a topic has another id than the one that a copy has recorded.
    pub(crate) fn is_recreated(&self, name: &str, known: Option<&str>) -> bool {
        let found = self.topics.get(name).and_then(|it| it.id.as_deref());
        known.zip(found).is_some_and(|(known, found)| known != found)
    }

    pub(crate) fn partition_count(&self) -> u32 {
        let count: usize = self.topics.values().map(|it| it.partitions.len()).sum();
        count.try_into().unwrap_or(u32::MAX)
    }

    /// The address and the epoch of a partition's leader.
    pub(crate) fn leader(&self, (name, index): &Named) -> Result<(&Address, i32), Failure> {
        let topic = self.topics.get(name).ok_or(Failure::NoTopic)?;
        let partition = usize::try_from(*index).ok().and_then(|at| topic.partitions.get(at));
        let (leader, epoch) = partition.ok_or(Failure::NoPartition)?;
        Ok((self.brokers.get(leader).ok_or(Failure::NoLeader)?, *epoch))
    }
}
