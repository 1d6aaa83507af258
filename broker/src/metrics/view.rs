//! What a scrape sees: each core tells of what it owns, and the parts are put together.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use controller::MetadataImage;
use kelda_coordinator::TxnShard;
use kelda_coordinator::txn::TxnView;
use kelda_coordinator::view::GroupView;
use kelda_exposition::text::Labels;
use protocol_compat::ids::{Offset, PartitionIndex};
use tokio::sync::oneshot;
use tokio::task::yield_now;

use crate::core::Core;
use crate::core::shared::Shared;
use crate::net::software::Software;
use crate::partition::Partition;
use crate::runtime::lock;
use crate::runtime::placement::CoreId;
use crate::runtime::stats::counters::{ApiView, Replication, TrafficView};
use crate::runtime::stats::queues::CoreQueues;
use crate::runtime::stats::recent::Recent;
use crate::runtime::tasks::{self, Task};
use crate::share::ShareView;

/// So long after the longest time-out of transactions one that is open still hangs, as Kafka has it.
const LATE_AFTER_MS: i64 = 5 * 60_000;
/// The partitions that a core visits before it serves requests again.
const STEP_PARTITIONS: usize = 1_024;
/// The same for offsets, members and transactional ids.
const STEP_ENTRIES: usize = 8_192;
/// A group itself costs as much as this many of its offsets.
pub(super) const GROUP_ENTRIES: usize = 8;

/// The replicas of a partition, as its leader tells of them.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LedView {
    /// How many there are, without those that are being added.
    pub replicas: usize,
    /// Of them in sync.
    pub in_sync: usize,
    /// `min.insync.replicas` of its topic, as far as it has replicas. An ISR that lacks a rack needs one more than it has.
    pub min_isr: usize,
    /// Whether the first of them leads.
    pub is_preferred: bool,
    /// Whether they are being changed.
    pub is_reassigning: bool,
}

impl LedView {
    /// Whether one is not in sync.
    #[must_use]
    pub(crate) fn is_under_replicated(self) -> bool {
        self.in_sync < self.replicas
    }
}

/// A partition that has a replica here.
#[derive(Clone, Debug)]
pub(crate) struct PartitionView {
    /// Its topic.
    pub topic: Arc<str>,
    /// Its index.
    pub index: PartitionIndex,
    /// First offset.
    pub log_start: Offset,
    /// Offset after the last one that is written.
    pub log_end: Offset,
    /// Offset after the last committed one.
    pub high_watermark: Offset,
    /// Offset after the last one whose transaction has ended.
    pub last_stable: Offset,
    /// Bytes of its segments.
    pub size_bytes: u64,
    /// Its segments.
    pub segments: usize,
    /// Whether a transaction is open in it that should have been ended long ago.
    pub has_late_transaction: bool,
    /// Committed records that its leader has and it does not.
    pub lag: i64,
    /// `None` where another broker leads it.
    pub led: Option<LedView>,
}

impl PartitionView {
    /// The views of those `partitions` that are online.
    fn of(
        core: &Core,
        partitions: impl IntoIterator<Item = Rc<Partition>>,
    ) -> impl Iterator<Item = Self> {
        let timeout_ms = i64::from(core.config().transactions.timeout_max_ms) + LATE_AFTER_MS;
        let (late, image) = (core.wall_clock().0 - timeout_ms, core.image());
        partitions.into_iter().filter_map(move |partition| {
            let replica = partition.replica.borrow();
            if replica.is_offline() {
                return None;
            }
            let log = replica.log();
            let known = image.topics().partition(partition.topic.id, partition.index);
            let led = known.filter(|_| replica.leads()).map(|known| LedView {
                replicas: known.replicas.len().saturating_sub(known.adding_replicas.len()),
                in_sync: known.isr.len(),
                min_isr: partition.min_isr().max(if partition.lacks_racks.get() {
                    known.isr.len() + 1
                } else {
                    0
                }),
                is_preferred: known.replicas.first() == Some(&core.shared.node_id()),
                is_reassigning: known.is_reassigning(),
            });
            Some(Self {
                topic: Arc::clone(&partition.topic.name),
                index: partition.index,
                log_start: log.log_start_offset(),
                log_end: log.written(),
                high_watermark: log.high_watermark(),
                last_stable: log.last_stable_offset(),
                size_bytes: log.size_bytes(),
                segments: log.segment_count(),
                has_late_transaction: log.oldest_transaction().is_some_and(|at| at.0 < late),
                lag: replica.lag(),
                led,
            })
        })
    }
}

/// Where a group's offsets can be read.
#[derive(Clone, Copy, Debug)]
pub(super) struct GroupSource {
    pub(super) core: CoreId,
    pub(super) shard: PartitionIndex,
    /// About the number of partitions in which it can lag.
    pub(super) offsets: usize,
}

/// Lets the core serve requests once `work` amounts to a step.
pub(super) async fn end_step(work: &mut usize) {
    if *work >= STEP_ENTRIES {
        *work = 0;
        yield_now().await;
    }
}

/// The groups of a core, in short steps, until they amount to `work_max` entries. `is_wanted`
/// selects them by their number of members.
pub(super) async fn groups_of(
    core: &Rc<Core>,
    mut work_max: usize,
    is_wanted: fn(usize) -> bool,
) -> Vec<(GroupView, GroupSource)> {
    let (mut groups, mut work) = (Vec::new(), 0);
    for shard in core.coordinators.partitions() {
        let mut last: Option<Arc<str>> = None;
        while work_max > 0
            && let Some((group, offsets)) = core
                .coordinators
                .read(shard, |it| it.summaries_if(last.as_deref(), is_wanted).next())
                .flatten()
        {
            last = Some(Arc::clone(&group.id));
            let entries = GROUP_ENTRIES + group.members + offsets;
            (work, work_max) = (work + entries, work_max.saturating_sub(entries));
            groups.push((group, GroupSource { core: core.id, shard, offsets }));
            end_step(&mut work).await;
        }
    }
    groups
}

/// The connections of one core by one listener.
#[derive(Clone, PartialEq, Debug, Default)]
pub(crate) struct ListenerView {
    /// How many there are, by the program at the other side as far as it said what it is.
    pub open: BTreeMap<Option<Arc<Software>>, usize>,
    /// How many were accepted a second.
    pub opened_rate: f64,
    /// How many ended a second.
    pub closed_rate: f64,
}

/// What one core tells, or all of them together.
#[derive(Debug, Default)]
pub(crate) struct View {
    /// All topics.
    pub traffic: TrafficView,
    /// Topics that something has passed through.
    pub topics: BTreeMap<Arc<str>, TrafficView>,
    /// What went from and to other brokers.
    pub replication: Replication,
    /// Batches refused for their checksum.
    pub invalid_crc: u64,
    /// APIs that were asked for.
    pub apis: BTreeMap<i16, ApiView>,
    /// Partitions that have a replica here and are online.
    pub partitions: Vec<PartitionView>,
    /// Partitions here whose log directory failed, or could not be opened.
    pub offline: usize,
    /// Groups that are coordinated here.
    pub groups: Vec<GroupView>,
    /// For each core, in order: its connections by listener.
    pub listeners: Vec<BTreeMap<Arc<str>, ListenerView>>,
    /// For each core, in order: the part of the last seconds in which it had nothing to do.
    pub idle: Vec<f64>,
    /// The time in which they had nothing to do, added up.
    pub idle_time: Duration,
    /// Fetch sessions.
    pub fetch_sessions: usize,
    /// Partitions in them.
    pub fetch_session_partitions: usize,
    /// Fetch sessions that had to make room for others.
    pub fetch_sessions_evicted: u64,
    /// What share groups read.
    pub shares: ShareView,
    /// Transactions that are coordinated here.
    pub transactions: TxnView,
    /// How many milliseconds it took to load each partition of their topic.
    pub transaction_loads: Recent,
    /// Messages that wait for a core.
    pub waiting_messages: usize,
    /// Bytes of Produce requests whose logs do not have them yet.
    pub in_flight_bytes: usize,
}

impl View {
    /// Collects what a core owns. The core serves requests between short steps, and the groups are
    /// returned apart and without their offsets.
    async fn in_steps(core: &Rc<Core>) -> (Self, Vec<(GroupView, GroupSource)>) {
        let mut view = Self::of_counters(core);
        let mut partitions = core.partitions.all().into_iter();
        view.partitions.reserve_exact(partitions.len());
        while partitions.len() > 0 {
            let step = partitions.by_ref().take(STEP_PARTITIONS);
            view.partitions.extend(PartitionView::of(core, step));
            if partitions.len() > 0 {
                yield_now().await;
            }
        }
        let mut work = 0;
        for shard in core.txn_coordinators.partitions() {
            let part = core.txn_coordinators.read(shard, TxnShard::view).unwrap_or_default();
            view.transactions.add(&part);
            work += part.states.iter().sum::<usize>();
            end_step(&mut work).await;
        }
        (view, groups_of(core, usize::MAX, |_| true).await)
    }

    /// Everything but partitions, groups and transactions.
    fn of_counters(core: &Rc<Core>) -> Self {
        let rates = core.counters.connection_rates(core.now());
        let mut listeners: BTreeMap<Arc<str>, ListenerView> = rates
            .into_iter()
            .map(|(listener, (opened_rate, closed_rate))| {
                (listener, ListenerView { opened_rate, closed_rate, ..ListenerView::default() })
            })
            .collect();
        for connection in core.connections.borrow().values() {
            if let Some(listener) = listeners.get_mut(&connection.peer.listener) {
                *listener.open.entry(connection.software()).or_default() += 1;
            }
        }
        let blocked_connections =
            core.connections.borrow().values().filter(|it| it.has_unsent_responses()).count();
        let queues = CoreQueues {
            blocked_connections,
            min_fetch_rate: core.following.min_fetch_rate(core.now()),
        };
        lock(&core.shared.queues.cores).insert(core.id.index(), queues);
        let sessions = core.sessions.borrow();
        Self {
            traffic: core.counters.traffic.view(),
            topics: core.partitions.traffic(),
            replication: core.counters.replication.clone(),
            invalid_crc: core.counters.invalid_crc.get(),
            apis: core.counters.apis(core.now()),
            partitions: Vec::new(),
            offline: core.partitions.offline_count(),
            groups: Vec::new(),
            listeners: vec![listeners],
            idle: vec![core.counters.idle.get()],
            idle_time: core.counters.idle_time.get(),
            fetch_sessions: sessions.len(),
            fetch_session_partitions: sessions.partition_count(),
            fetch_sessions_evicted: sessions.evicted(),
            shares: core.shares.view(),
            transactions: TxnView::default(),
            transaction_loads: core.txn_coordinators.loads(),
            waiting_messages: core.shared.mailbox(core.id).waiting(),
            in_flight_bytes: core.in_flight.bytes(),
        }
    }

    /// Each partition with its labels, which many families share.
    #[must_use]
    #[cfg(test)]
    pub(crate) fn rows(&self) -> Vec<Row<'_>> {
        self.rows_within(usize::MAX)
    }

    /// At most `limit` rows. A topic has all its rows or none, so that no sum over it is partial.
    pub(super) fn rows_within(&self, mut limit: usize) -> Vec<Row<'_>> {
        let topics = self.partitions.chunk_by(|a, b| a.topic == b.topic);
        let fitting =
            topics.filter(|it| limit.checked_sub(it.len()).map(|left| limit = left).is_some());
        let rows = fitting.flatten().map(|partition| {
            let index = partition.index.to_string();
            (Labels::new(&[("topic", &partition.topic), ("partition", &index)]), partition)
        });
        rows.collect()
    }

    fn add(&mut self, other: Self) {
        let sum = |ours: &mut TrafficView, theirs: TrafficView| {
            ours.iter_mut().zip(theirs).for_each(|(ours, theirs)| *ours += theirs);
        };
        sum(&mut self.traffic, other.traffic);
        for (topic, traffic) in other.topics {
            sum(self.topics.entry(topic).or_default(), traffic);
        }
        self.replication.add(&other.replication);
        self.invalid_crc += other.invalid_crc;
        for (key, api) in &other.apis {
            self.apis.entry(*key).or_default().add(api);
        }
        self.partitions.extend(other.partitions);
        self.offline += other.offline;
        self.groups.extend(other.groups);
        self.listeners.extend(other.listeners);
        self.idle.extend(other.idle);
        self.idle_time += other.idle_time;
        self.fetch_sessions += other.fetch_sessions;
        self.fetch_session_partitions += other.fetch_session_partitions;
        self.fetch_sessions_evicted += other.fetch_sessions_evicted;
        self.shares.add(&other.shares);
        self.transactions.add(&other.transactions);
        self.transaction_loads.add(&other.transaction_loads);
        self.waiting_messages += other.waiting_messages;
        self.in_flight_bytes += other.in_flight_bytes;
    }
}

/// A partition with its labels.
pub(crate) type Row<'a> = (Labels, &'a PartitionView);

/// All of the broker at one moment.
#[derive(Debug)]
pub(crate) struct Scrape {
    /// What the cores own.
    pub view: View,
    /// What the cluster is.
    pub image: Arc<MetadataImage>,
}

/// Asks every core, without stalling a core and without the groups' offsets. Returns the source of
/// each group, in the order of [`View::groups`].
pub(super) async fn scrape_in_steps(shared: &Shared) -> (Scrape, Vec<GroupSource>) {
    let cores = Vec::from_iter(shared.placement.cores().map(|id| (id, ())));
    let parts = ask_cores(shared, cores, |core, ()| async move { View::in_steps(&core).await });
    let (mut view, mut groups) = (View::default(), Vec::new());
    for (part, listed) in parts.await {
        view.add(part);
        groups.extend(listed);
    }
    groups.sort_unstable_by(|(a, _), (b, _)| a.id.cmp(&b.id));
    let (groups, sources) = groups.into_iter().unzip();
    (Scrape::of(shared, View { groups, ..view }), sources)
}

impl Scrape {
    fn of(shared: &Shared, mut view: View) -> Self {
        // The same order at every scrape.
        view.partitions.sort_unstable_by(|a, b| (&a.topic, a.index).cmp(&(&b.topic, b.index)));
        Self { view, image: shared.controller.image() }
    }
}

/// Runs the jobs concurrently, each on its core. A core that has stopped has no result.
pub(super) async fn ask_cores<J: Send + 'static, T: Send + 'static, F>(
    shared: &Shared,
    jobs: impl IntoIterator<Item = (CoreId, J)>,
    run: fn(Rc<Core>, J) -> F,
) -> Vec<T>
where
    F: Future<Output = T> + 'static,
{
    let ask = |(core, job)| {
        let (sender, receiver) = oneshot::channel();
        shared.mailbox(core).answer(move |core| {
            let result = run(Rc::clone(core), job);
            tasks::spawn(Task::Request, async move { drop(sender.send(result.await)) });
        });
        receiver
    };
    let (receivers, mut results) = (Vec::from_iter(jobs.into_iter().map(ask)), Vec::new());
    for receiver in receivers {
        results.extend(receiver.await);
    }
    results
}
