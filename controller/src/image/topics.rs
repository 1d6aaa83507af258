//! Topics and their partitions.

use std::sync::Arc;

use imbl::{OrdMap, OrdSet};
use protocol_compat::ids::{BrokerId, DirectoryId, LeaderEpoch, PartitionIndex, TopicId, Uuid};

/// A replica of a broker that registered without log directories, or of before directories were known (Kafka's
/// `DirectoryId.MIGRATING`).
pub(crate) const DIRECTORY_MIGRATING: DirectoryId = DirectoryId(Uuid::from_u128(0));
/// A replica whose broker has not said yet in which log directory it put it (Kafka's `DirectoryId.UNASSIGNED`).
pub const DIRECTORY_UNASSIGNED: DirectoryId = DirectoryId(Uuid::from_u128(1));
/// A replica in a log directory that is offline (Kafka's `DirectoryId.LOST`).
pub const DIRECTORY_LOST: DirectoryId = DirectoryId(Uuid::from_u128(2));
/// An intact replica that cannot replicate for now, for lack of space or file descriptors. No
/// broker has this directory, so every controller treats the replica as offline. Unlike a lost
/// replica, it stays in the ELR.
pub const DIRECTORY_WITHDRAWN: DirectoryId = DirectoryId(Uuid::from_bytes(*b"kelda.withdrawn."));
/// Kafka keeps ids below this for such meanings.
const RESERVED: u128 = 100;

/// Whether an id names a log directory, and not one of the meanings above.
#[must_use]
pub fn is_directory(id: DirectoryId) -> bool {
    id.0.as_u128() >= RESERVED
}

/// The name as metrics show it: `.` and `_` are one there, so two topics must not differ in them only.
/// `None` when the name has neither.
pub(crate) fn collision_key(name: &str) -> Option<String> {
    name.contains(['.', '_']).then(|| name.replace('.', "_"))
}

/// Whether a new leader must recover the log before it serves (KIP-704).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum LeaderRecoveryState {
    /// Nothing to recover.
    #[default]
    Recovered,
    /// Elected uncleanly and not recovered yet.
    Recovering,
}

/// One partition: who holds it, who leads it, since which epoch.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PartitionImage {
    /// Brokers with a replica, the preferred leader first.
    pub replicas: Vec<BrokerId>,
    /// Log directory of each replica, in the order of `replicas`.
    pub directories: Vec<DirectoryId>,
    /// In-sync replicas.
    pub isr: Vec<BrokerId>,
    /// Replicas that a reassignment is taking away.
    pub removing_replicas: Vec<BrokerId>,
    /// Replicas that a reassignment is adding.
    pub adding_replicas: Vec<BrokerId>,
    /// Eligible leader replicas outside the ISR (KIP-966).
    pub elr: Vec<BrokerId>,
    /// Last known members of the ELR, or the last leader (KIP-966).
    pub last_known_elr: Vec<BrokerId>,
    /// The leader; `None` while no eligible replica is alive.
    pub leader: Option<BrokerId>,
    /// Whether the leader must recover first.
    pub leader_recovery_state: LeaderRecoveryState,
    /// Grows with each change of leader.
    pub leader_epoch: LeaderEpoch,
    /// Grows with each change of the partition; guards AlterPartition.
    pub partition_epoch: i32,
}

impl PartitionImage {
    /// The log directory of the replica on `broker`, if it has one.
    #[must_use]
    pub fn directory(&self, broker: BrokerId) -> Option<DirectoryId> {
        let at = self.replicas.iter().position(|&replica| replica == broker)?;
        self.directories.get(at).copied()
    }

    /// Whether the replica's directory is one that its broker has online, or is not known yet.
    #[must_use]
    pub fn is_directory_online(&self, broker: &super::BrokerRegistration) -> bool {
        match self.directory(broker.id) {
            Some(DIRECTORY_LOST) | None => false,
            Some(directory) if !is_directory(directory) => true,
            Some(directory) => broker.log_dirs.is_empty() || broker.log_dirs.contains(&directory),
        }
    }

    /// Whether a replica's directory lets it join the ISR. A Kafka controller leaves a lost replica
    /// in the ELR, and that replica stays lost until it is in sync.
    #[must_use]
    pub fn admits(&self, broker: &super::BrokerRegistration) -> bool {
        self.is_directory_online(broker)
            || self.elr.contains(&broker.id) && self.directory(broker.id) == Some(DIRECTORY_LOST)
    }

    /// Whether a reassignment is under way.
    #[must_use]
    pub fn is_reassigning(&self) -> bool {
        !self.removing_replicas.is_empty() || !self.adding_replicas.is_empty()
    }

    /// Whether a reassignment in progress cannot end before this replica is in the ISR.
    #[must_use]
    pub fn is_awaited_by_reassignment(&self, id: BrokerId) -> bool {
        is_awaited(id, &self.adding_replicas, &self.removing_replicas)
    }
}

/// Kafka's rule: a reassignment waits for the replicas that it adds, and for every replica that
/// stays if it lowers the replication factor.
pub(crate) fn is_awaited(id: BrokerId, adding: &[BrokerId], removing: &[BrokerId]) -> bool {
    adding.contains(&id) || adding.len() < removing.len() && !removing.contains(&id)
}

/// A topic with its partitions.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TopicImage {
    pub(crate) name: Arc<str>,
    pub(crate) id: TopicId,
    pub(crate) partitions: OrdMap<PartitionIndex, Arc<PartitionImage>>,
}

impl TopicImage {
    /// The topic's name.
    #[must_use]
    pub fn name(&self) -> &Arc<str> {
        &self.name
    }

    /// The topic's id.
    #[must_use]
    pub fn id(&self) -> TopicId {
        self.id
    }

    /// Number of partitions.
    #[must_use]
    pub fn partition_count(&self) -> usize {
        self.partitions.len()
    }

    /// One partition.
    #[must_use]
    pub fn partition(&self, index: PartitionIndex) -> Option<&Arc<PartitionImage>> {
        self.partitions.get(&index)
    }

    /// Partitions in order of their indexes.
    pub fn partitions(&self) -> impl Iterator<Item = (PartitionIndex, &Arc<PartitionImage>)> {
        self.partitions.iter().map(|(&index, partition)| (index, partition))
    }
}

/// All topics, found by name and by id.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct TopicsImage {
    pub(crate) by_name: OrdMap<Arc<str>, Arc<TopicImage>>,
    pub(crate) by_id: OrdMap<TopicId, Arc<TopicImage>>,
    pub(crate) partition_count: usize,
    pub(crate) deleted: DeletedTopics,
    /// The partitions that have no leader.
    leaderless: PartitionSet,
    /// The partitions that their first replica does not lead.
    displaced: PartitionSet,
    reassigning: PartitionSet,
    /// The topics that have a [`collision_key`], after that key.
    collision_keys: OrdSet<(Arc<str>, Arc<str>)>,
}

type PartitionSet = OrdSet<(Arc<str>, PartitionIndex)>;

/// The latest topic deletions that this process replayed. Snapshots do not hold them, so they do
/// not count when images are compared.
#[derive(Clone, Debug, Default)]
pub(crate) struct DeletedTopics(imbl::Vector<TopicId>);

impl DeletedTopics {
    const MAX: usize = 100_000;

    pub(crate) fn push(&mut self, id: TopicId) {
        if self.0.len() == Self::MAX {
            self.0.pop_front();
        }
        self.0.push_back(id);
    }
}

impl PartialEq for DeletedTopics {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl TopicsImage {
    /// Updates the sets of partitions after one was changed, or removed (`None`).
    pub(super) fn classify(
        &mut self,
        key: &(Arc<str>, PartitionIndex),
        partition: Option<&PartitionImage>,
    ) {
        let is_leaderless = partition.is_some_and(|it| it.leader.is_none());
        let is_displaced = partition.is_some_and(|it| it.leader.as_ref() != it.replicas.first());
        let is_reassigning = partition.is_some_and(PartitionImage::is_reassigning);
        for (set, belongs) in [
            (&mut self.leaderless, is_leaderless),
            (&mut self.displaced, is_displaced),
            (&mut self.reassigning, is_reassigning),
        ] {
            // A change copies nodes that older images share, even if it has no effect.
            match (set.contains(key), belongs) {
                (false, true) => drop(set.insert(key.clone())),
                (true, false) => drop(set.remove(key)),
                _ => {}
            }
        }
    }

    fn members<'a>(
        &'a self,
        set: &'a PartitionSet,
    ) -> impl Iterator<Item = (&'a TopicImage, PartitionIndex, &'a PartitionImage)> {
        set.iter().filter_map(|(name, index)| {
            let topic = self.by_name(name)?;
            Some((&**topic, *index, &**topic.partition(*index)?))
        })
    }

    /// The partitions that have no leader, in order. Visits no other partition.
    pub fn leaderless(
        &self,
    ) -> impl Iterator<Item = (&TopicImage, PartitionIndex, &PartitionImage)> {
        self.members(&self.leaderless)
    }

    /// The number of partitions that have no leader.
    #[must_use]
    pub fn leaderless_count(&self) -> usize {
        self.leaderless.len()
    }

    /// The partitions that their first replica does not lead, in order.
    pub(crate) fn displaced(
        &self,
    ) -> impl Iterator<Item = (&TopicImage, PartitionIndex, &PartitionImage)> {
        self.members(&self.displaced)
    }

    /// The number of partitions that their first replica does not lead.
    #[must_use]
    pub fn displaced_count(&self) -> usize {
        self.displaced.len()
    }

    /// The topic names and indexes of the partitions with a reassignment, in order.
    pub(crate) fn reassigning(&self) -> impl Iterator<Item = &(Arc<str>, PartitionIndex)> {
        self.reassigning.iter()
    }

    /// Updates the collision keys after a topic was created or deleted.
    pub(super) fn index_name(&mut self, name: &Arc<str>) {
        let Some(key) = collision_key(name) else { return };
        let entry = (key.into(), Arc::clone(name));
        if self.by_name.contains_key(name) {
            self.collision_keys.insert(entry);
        } else {
            self.collision_keys.remove(&entry);
        }
    }

    /// A topic whose name is the same as `name` in metrics.
    pub(crate) fn colliding(&self, name: &str) -> Option<&str> {
        let probe = (Arc::from(collision_key(name)?), Arc::from(""));
        let (key, topic) = self.collision_keys.get_next(&probe)?;
        (*key == probe.0).then_some(&**topic)
    }

    /// Topics that this process saw deleted. A topic that is merely unknown is not among them.
    pub fn deleted(&self) -> impl Iterator<Item = TopicId> {
        self.deleted.0.iter().copied()
    }

    /// The topic of this name.
    #[must_use]
    pub fn by_name(&self, name: &str) -> Option<&Arc<TopicImage>> {
        self.by_name.get(name)
    }

    /// The topic with this id.
    #[must_use]
    pub fn by_id(&self, id: TopicId) -> Option<&Arc<TopicImage>> {
        self.by_id.get(&id)
    }

    /// Topics in order of their names.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<TopicImage>> {
        self.by_name.values()
    }

    /// Topics in order of their names, from `name` (inclusive) on: for paged answers.
    pub fn iter_from(&self, name: &str) -> impl Iterator<Item = &Arc<TopicImage>> {
        self.by_name.range(Arc::<str>::from(name)..).map(|(_, topic)| topic)
    }

    /// Number of topics.
    #[must_use]
    pub fn len(&self) -> usize {
        self.by_name.len()
    }

    /// Whether there is no topic.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.by_name.is_empty()
    }

    /// Number of partitions of all topics.
    #[must_use]
    pub fn partition_count(&self) -> usize {
        self.partition_count
    }

    /// Whether the topic of this name has such a partition.
    #[must_use]
    pub fn has(&self, name: &str, index: PartitionIndex) -> bool {
        self.by_name(name).is_some_and(|topic| topic.partition(index).is_some())
    }

    /// A partition by topic id and index.
    #[must_use]
    pub fn partition(&self, topic: TopicId, index: PartitionIndex) -> Option<&Arc<PartitionImage>> {
        self.by_id.get(&topic)?.partition(index)
    }
}
