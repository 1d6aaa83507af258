//! What one core notes of its transactions while a cut is made.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use controller::MetadataImage;
use kelda_coordinator::group::api::OffsetCommit;
use kelda_coordinator::marker::Marker;
use kelda_coordinator::topics::{OFFSETS_TOPIC, SHARE_STATE_TOPIC, TRANSACTION_TOPIC};
use protocol_compat::ids::{Offset, PartitionIndex, ProducerId, TopicId, Uuid};

use super::messages::{Commit, Key, Reading, Report, Serial};
use crate::core::Core;
use crate::partition::{Partition, Place};
use crate::remote_log::backup;
use crate::runtime::clock::monotonic;

/// A cut whose broker has sent no step for this long is given up.
const SILENCE_MAX: Duration = Duration::from_secs(15);
const SESSIONS_MAX: usize = 16;
/// A cut that sees more markers and offsets on one core is given up.
const ENTRIES_MAX: usize = 1 << 18;
/// The partitions that are read before the core serves requests again.
const STEP_PARTITIONS: usize = 1_024;

/// One cut on one core.
#[derive(Debug)]
struct Session {
    heard: Instant,
    began: Instant,
    image: Arc<MetadataImage>,
    report: Report,
    is_draining: bool,
    /// The offsets that open transactions have committed in each partition of the offsets topic.
    inputs: BTreeMap<(PartitionIndex, ProducerId), Vec<(Key, Offset)>>,
    entries: usize,
}

/// A marker that is being written, with its partition if that is one of the offsets topic.
#[derive(Debug)]
pub(crate) struct Arrived(Commit, Option<PartitionIndex>);

#[derive(Debug, Default)]
pub(crate) struct Journal {
    /// The number of this core's last commit.
    last: Cell<i64>,
    /// The number and the marker of each commit that lacks markers, by its coordinator and producer.
    ending: RefCell<BTreeMap<(PartitionIndex, ProducerId), (i64, Marker)>>,
    sessions: RefCell<BTreeMap<Uuid, Session>>,
    /// The topics for which transactions have committed offsets; `None` before the first cut.
    consumed: RefCell<Option<BTreeSet<TopicId>>>,
}

/// Differs between the cores of all brokers and between their starts, and is never 0.
fn id(core: &Core) -> i64 {
    let (high, low) = core.shared.incarnation.as_u64_pair();
    ((high ^ low) << 16 | 1 << 15 | u64::from(core.id.0)).cast_signed()
}

/// When a partition is read.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Pass {
    Begin,
    Collect,
    Report,
}

impl Journal {
    /// Numbers a commit before its markers are written. A retry gets the same number.
    pub(crate) fn number(&self, core: &Core, shard: PartitionIndex, marker: &Marker) -> Serial {
        if !marker.commit || core.shared.remote_storage.is_none() {
            return Serial::default();
        }
        let mut ending = self.ending.borrow_mut();
        let known = ending.get(&(shard, marker.producer_id)).filter(|it| it.1 == *marker);
        let number = known.map_or_else(|| self.last.replace(self.last.get() + 1) + 1, |it| it.0);
        ending.insert((shard, marker.producer_id), (number, *marker));
        (id(core), number)
    }

    /// Notes that a commit has all its markers.
    pub(crate) fn complete(&self, shard: PartitionIndex, marker: &Marker, (_, number): Serial) {
        let (mut ending, key) = (self.ending.borrow_mut(), (shard, marker.producer_id));
        if ending.get(&key).is_some_and(|it| it.0 == number) {
            ending.remove(&key);
        }
    }

    /// Whether a cut is being made.
    pub(super) fn is_open(&self) -> bool {
        self.sessions.borrow().values().any(|it| monotonic() - it.heard < SILENCE_MAX)
    }

    /// Applies a change to each open session, and gives up those that are too old or too large.
    fn note(&self, mut change: impl FnMut(&mut Session)) {
        self.sessions.borrow_mut().retain(|_, session| {
            change(session);
            session.entries <= ENTRIES_MAX && monotonic() - session.heard < SILENCE_MAX
        });
    }

    /// Notes the offsets that a transaction commits.
    pub(crate) fn offsets_arrive(&self, partition: PartitionIndex, commit: &OffsetCommit) {
        let Some(producer) = commit.transaction.as_ref().map(|it| it.producer_id) else { return };
        if let Some(consumed) = &mut *self.consumed.borrow_mut() {
            consumed.extend(commit.topics.iter().filter_map(|it| it.topic_id));
        }
        self.note(|session| {
            let inputs = session.inputs.entry((partition, producer)).or_default();
            for (id, topic) in commit.topics.iter().filter_map(|it| Some((it.topic_id?, it))) {
                inputs.extend(topic.partitions.iter().map(|it| ((id, it.partition), it.offset)));
                session.entries += topic.partitions.len();
            }
        });
    }

    /// Describes a commit marker before it is appended. A cut may begin before [`Self::marker_ends`].
    pub(crate) fn marker_arrives(
        &self,
        partition: &Partition,
        marker: &Marker,
        serial: Serial,
    ) -> Option<Arrived> {
        let producer = marker.producer_id;
        let offsets = (&*partition.topic.name == OFFSETS_TOPIC).then_some(partition.index);
        if !marker.commit {
            offsets.iter().for_each(|at| self.note(|it| drop(it.inputs.remove(&(*at, producer)))));
            return None;
        }
        let replica = partition.replica.borrow();
        let (key, before) = ((partition.topic.id, partition.index), replica.log().staged());
        let (first, end) = replica.log().producer_extent(producer);
        Some(Arrived(
            Commit { serial, key, producer, first, end, before, inputs: Vec::new() },
            offsets,
        ))
    }

    pub(crate) fn marker_ends(&self, Arrived(commit, offsets): &Arrived) {
        self.note(|session| {
            let inputs = offsets.and_then(|at| session.inputs.remove(&(at, commit.producer)));
            session
                .report
                .commits
                .push(Commit { inputs: inputs.unwrap_or_default(), ..commit.clone() });
            session.entries += 1;
        });
    }

    fn with_session<T>(&self, id: Uuid, change: impl FnOnce(&mut Session) -> T) -> Option<T> {
        let mut sessions = self.sessions.borrow_mut();
        let session = sessions.get_mut(&id)?;
        session.heard = monotonic();
        Some(change(session))
    }

    pub(super) async fn begin(&self, core: &Core, cut: Uuid) -> Option<()> {
        self.note(|_| ());
        let (heard, began, image) = (monotonic(), monotonic(), core.image());
        let (is_draining, inputs, entries) = Default::default();
        {
            let mut consumed = self.consumed.borrow_mut();
            let consumed = consumed.get_or_insert_default();
            consumed.retain(|id| image.topics().by_id(*id).is_some());
            let report = Report { consumed: consumed.clone(), ..Report::default() };
            let mut sessions = self.sessions.borrow_mut();
            let session = Session { heard, began, image, report, is_draining, inputs, entries };
            (sessions.len() < SESSIONS_MAX).then(|| sessions.insert(cut, session))?;
        }
        self.read(core, cut, Pass::Begin).await
    }

    pub(super) async fn collect(&self, core: &Core, cut: Uuid) -> Option<()> {
        self.with_session(cut, |it| it.report.decided = (id(core), self.last.get()))?;
        self.read(core, cut, Pass::Collect).await
    }

    /// Whether the commits before the first call have all their markers.
    pub(super) fn drain(&self, core: &Core, cut: Uuid) -> Option<bool> {
        let drained = self.with_session(cut, |session| {
            if !std::mem::replace(&mut session.is_draining, true) {
                session.report.drained = self.last.get();
            }
            session.report.drained
        })?;
        let (topic, mut ending) =
            (core.partitions.topic_by_name(TRANSACTION_TOPIC), self.ending.borrow_mut());
        // A new coordinator numbers the commit anew.
        ending.retain(|(shard, _), (_, marker)| {
            let place = topic.as_ref().map(|it| it.place(*shard));
            matches!(place, Some(Place::Online(it)) if it.replica.borrow().leader_epoch().0 == marker.coordinator_epoch)
        });
        Some(ending.values().all(|it| it.0 > drained))
    }

    pub(super) async fn report(&self, core: &Core, cut: Uuid) -> Option<Report> {
        // The high watermarks are read afterwards, so that they cover these markers.
        let commits = self.with_session(cut, |it| std::mem::take(&mut it.report.commits))?;
        self.read(core, cut, Pass::Report).await?;
        let spoiled_age_ms =
            backup::spoiled_cuts(core).map_or(-1, |it| super::millis(monotonic() - it));
        self.with_session(cut, |it| Report { commits, spoiled_age_ms, ..it.report.clone() })
    }

    /// Ends a cut, and makes it the target of the backup if `raised` is given. Returns when it began.
    pub(super) fn finish(
        &self,
        core: &Core,
        cut: Uuid,
        raised: Option<&BTreeMap<Key, Offset>>,
    ) -> Option<Instant> {
        let session = self.sessions.borrow_mut().remove(&cut);
        let (Session { began, report, .. }, raised) = session.zip(raised)?;
        let stable = report.partitions.into_iter().filter(|(_, it)| it.is_stable);
        let ends =
            stable.map(|(key, it)| (key, (it.leader_epoch, *raised.get(&key).unwrap_or(&it.end))));
        backup::set_targets(core, began, ends.collect());
        Some(began)
    }

    async fn read(&self, core: &Core, cut: Uuid, pass: Pass) -> Option<()> {
        let partitions = Vec::from_iter(core.partitions.all().iter().map(std::rc::Rc::downgrade));
        let mut readings =
            self.with_session(cut, |it| std::mem::take(&mut it.report.partitions))?;
        let (image, mut current) =
            (self.with_session(cut, |it| Arc::clone(&it.image))?, BTreeMap::new());
        for (at, step) in partitions.chunks(STEP_PARTITIONS).enumerate() {
            if at > 0 {
                tokio::task::yield_now().await;
            }
            for partition in step.iter().filter_map(std::rc::Weak::upgrade) {
                let key = (partition.topic.id, partition.index);
                let is_new = image.topics().partition(key.0, key.1).is_none();
                let reading = read(core, &partition, (readings.remove(&key), is_new), pass);
                current.extend(reading.map(|it| (key, it)));
            }
        }
        self.with_session(cut, |it| it.report.partitions = current)
    }
}

/// Continues the reading of a partition. `None` unless this broker leads it.
fn read(
    core: &Core,
    partition: &Partition,
    (earlier, is_new): (Option<Reading>, bool),
    pass: Pass,
) -> Option<Reading> {
    let (replica, topic) = (partition.replica.borrow(), &*partition.topic.name);
    let (log, leader_epoch) = (replica.log(), replica.leader_epoch());
    if !replica.leads() || replica.is_offline() {
        return None;
    }
    let mut reading = earlier.unwrap_or_else(|| Reading {
        leader_epoch,
        // A partition that was created after the cut began had no records then.
        is_stable: pass == Pass::Begin || is_new,
        has_offsets: [OFFSETS_TOPIC, SHARE_STATE_TOPIC].contains(&topic),
        ..Reading::default()
    });
    // A coordinator that is loading has not numbered the commits of its predecessor.
    let is_loaded =
        topic != TRANSACTION_TOPIC || core.txn_coordinators.read(partition.index, |_| ()).is_some();
    reading.is_stable &=
        reading.leader_epoch == leader_epoch && replica.knows_high_watermark() && is_loaded;
    (reading.leader_epoch, reading.latest) = (leader_epoch, log.high_watermark());
    if pass == Pass::Begin {
        reading.start = log.log_start_offset();
    }
    if pass == if reading.has_offsets { Pass::Begin } else { Pass::Collect } {
        (reading.end, reading.epoch) =
            (reading.latest, log.leader_epoch_at(Offset(reading.latest.0 - 1)));
    }
    if pass == Pass::Report {
        reading.is_transactional = log.has_transactional_producers();
        reading.upload_lag_ms = backup::upload_lag_ms(core, log);
    }
    Some(reading)
}
