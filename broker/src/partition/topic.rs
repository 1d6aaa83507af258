//! A topic, seen from one core: its settings, and where each partition is.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

use crate::core::Core;
use controller::MetadataImage;
use controller::copies::ReplicaCount;
use controller::image::PartitionImage;
use controller::mirror::MirroredTopic;
use controller::racks::MinRacks;
use controller::ranking::Minimum;
use kelda_config::tiered::TieredTopic;
use kelda_config::topic::TopicConfig;
use protocol_compat::ids::{BrokerId, PartitionIndex, TopicId, TopicPartition};
use protocol_compat::system_topics::{self, TopicRules};
use storage::log::LocalRetention;

use super::Partition;
use super::schema_ids::SchemaIds;
use crate::replica::Leadership;
use crate::runtime::placement::CoreId;
use crate::runtime::stats::counters::Traffic;

/// Where a partition is, seen from one core.
#[derive(Clone, Debug)]
pub(crate) enum Place {
    /// There is no such partition.
    Absent,
    /// No replica of it is here, or its log is closed.
    NotLeader,
    /// Another core of this broker owns it.
    Remote(CoreId),
    /// Its log is being opened.
    Opening,
    /// It is led here.
    Online(Rc<Partition>),
    /// Another broker leads it, and a replica is here.
    Following(Rc<Partition>),
    /// Its log directory failed.
    Offline,
}

impl Place {
    /// The partition, where its log is open on this core.
    #[must_use]
    pub(crate) fn here(&self) -> Option<&Rc<Partition>> {
        match self {
            Self::Online(partition) | Self::Following(partition) => Some(partition),
            Self::Absent | Self::NotLeader | Self::Remote(_) | Self::Opening | Self::Offline => {
                None
            }
        }
    }
}

/// A topic, seen from one core.
#[derive(Debug)]
pub(crate) struct Topic {
    /// Its name.
    pub name: Arc<str>,
    /// Its id.
    pub id: TopicId,
    /// Its row in the table of system topics.
    pub(crate) rules: &'static TopicRules,
    /// What passed through it on this core.
    pub traffic: Traffic,
    config: RefCell<Rc<TopicConfig>>,
    pub(crate) tiered: Cell<TieredTopic>,
    /// `kelda.min.insync.racks`.
    pub(crate) min_insync_racks: Cell<u32>,
    pub(crate) schema_ids: SchemaIds,
    /// The retention that the topic has once no mirror suspends it.
    pub(crate) suspended_retention: Cell<Option<LocalRetention>>,
    mirrored: RefCell<Option<Rc<MirroredTopic>>>,
    resyncing: RefCell<BTreeSet<PartitionIndex>>,
    places: RefCell<Vec<Place>>,
    /// The partitions that were led here when their logs were closed.
    leaderships: RefCell<BTreeMap<PartitionIndex, Leadership>>,
}

impl Topic {
    /// A topic whose partitions are not placed yet.
    #[must_use]
    pub(crate) fn new(name: Arc<str>, id: TopicId, config: Rc<TopicConfig>) -> Self {
        Self {
            rules: system_topics::rules(&name),
            name,
            id,
            traffic: Traffic::default(),
            config: RefCell::new(config),
            tiered: Cell::default(),
            min_insync_racks: Cell::new(1),
            schema_ids: SchemaIds::default(),
            suspended_retention: Cell::default(),
            mirrored: RefCell::default(),
            resyncing: RefCell::default(),
            places: RefCell::default(),
            leaderships: RefCell::default(),
        }
    }

    /// The racks that the ISR of one of its partitions must span.
    pub(crate) fn min_racks(&self, metadata: &MetadataImage, image: &PartitionImage) -> MinRacks {
        let replicas = (&image.replicas[..], &image.adding_replicas[..]);
        MinRacks::of(metadata, self.min_insync_racks.get(), replicas)
    }

    /// Whether the ISR of one of its partitions keeps its minimum of replicas and racks without this one.
    pub(crate) fn can_spare(
        &self,
        id: BrokerId,
        metadata: &MetadataImage,
        image: &PartitionImage,
    ) -> bool {
        self.minimum(metadata, image).is_met_by(image.isr.iter().copied().filter(|it| *it != id))
    }

    pub(crate) fn minimum(&self, metadata: &MetadataImage, image: &PartitionImage) -> Minimum {
        let replicas = self.config.borrow().min_insync_replicas.of(ReplicaCount::of(image));
        Minimum { replicas, racks: self.min_racks(metadata, image) }
    }

    /// Keeps the ISR of a partition that is about to be closed, for when it is opened again.
    pub(super) fn keep_leadership(&self, partition: &Partition) {
        let leadership = partition.replica.borrow_mut().leadership();
        self.leaderships.borrow_mut().extend(leadership.map(|it| (partition.index, it)));
    }

    pub(super) fn take_leadership(&self, index: PartitionIndex) -> Option<Leadership> {
        self.leaderships.borrow_mut().remove(&index)
    }

    pub(crate) fn partition_name(&self, index: PartitionIndex) -> TopicPartition {
        TopicPartition { topic: Arc::clone(&self.name), partition: index }
    }

    /// Its settings now.
    #[must_use]
    pub(crate) fn config(&self) -> Rc<TopicConfig> {
        Rc::clone(&self.config.borrow())
    }

    /// The retention of local segments, if this broker uploads the topic's segments.
    pub(crate) fn local_retention(&self, core: &Core) -> Option<LocalRetention> {
        let tiered = self.tiered.get();
        let uploads = || {
            let settings = &core.config().settings;
            kelda_config::tiered::is_enabled(settings)
                && !settings.flag("kelda.remote.storage.read.only")
        };
        (tiered.is_enabled && !tiered.is_copy_disabled && uploads())
            .then(|| LocalRetention::new(tiered.local_retention_ms, tiered.local_retention_bytes))
    }

    /// `None` unless a mirror has copied the topic.
    #[inline]
    pub(crate) fn mirrored(&self) -> Option<Rc<MirroredTopic>> {
        self.mirrored.borrow().clone()
    }

    /// Whether consumers must wait, because a mirror's resync may replace the partition's records.
    #[inline]
    pub(crate) fn is_resyncing(&self, index: PartitionIndex) -> bool {
        self.resyncing.borrow().contains(&index)
    }

    pub(crate) fn set_mirrored(
        &self,
        mirrored: Option<MirroredTopic>,
        resyncing: BTreeSet<PartitionIndex>,
    ) {
        self.resyncing.replace(resyncing);
        self.mirrored.replace(mirrored.map(Rc::new));
    }

    /// Takes new settings.
    pub(crate) fn set_config(&self, config: Rc<TopicConfig>) {
        *self.config.borrow_mut() = config;
    }

    /// Prefetches those of the partitions that are open on this core.
    pub(crate) fn prefetch(&self, indexes: impl Iterator<Item = PartitionIndex> + Clone) {
        let places = self.places.borrow();
        let here = |index: PartitionIndex| places.get(usize::try_from(index.0).ok()?)?.here();
        super::prefetch::group(indexes.filter_map(here).map(Rc::as_ref));
    }

    /// Where a partition is.
    #[must_use]
    pub(crate) fn place(&self, index: PartitionIndex) -> Place {
        usize::try_from(index.0)
            .ok()
            .and_then(|at| self.places.borrow().get(at).cloned())
            .unwrap_or(Place::Absent)
    }

    /// Places a partition. Indexes come from the metadata image, where they are dense.
    pub(crate) fn set_place(&self, index: PartitionIndex, place: Place) {
        let Ok(at) = usize::try_from(index.0) else { return };
        let mut places = self.places.borrow_mut();
        if places.len() <= at {
            places.resize(at + 1, Place::Absent);
        }
        places[at] = place;
    }

    /// Partitions led on this core.
    #[must_use]
    pub(crate) fn online(&self) -> Vec<Rc<Partition>> {
        let places = self.places.borrow();
        places
            .iter()
            .filter_map(|place| match place {
                Place::Online(partition) => Some(Rc::clone(partition)),
                Place::Absent
                | Place::NotLeader
                | Place::Remote(_)
                | Place::Opening
                | Place::Following(_)
                | Place::Offline => None,
            })
            .collect()
    }

    /// Partitions here whose log directory failed, or could not be opened.
    #[must_use]
    pub(crate) fn offline_count(&self) -> usize {
        let places = self.places.borrow();
        places.iter().filter(|place| matches!(place, Place::Offline)).count()
    }

    /// Partitions whose logs are open on this core, led or not.
    #[must_use]
    pub(crate) fn here(&self) -> Vec<Rc<Partition>> {
        self.places.borrow().iter().filter_map(|place| place.here().map(Rc::clone)).collect()
    }
}
