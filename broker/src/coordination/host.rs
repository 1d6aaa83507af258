//! The shell of the coordinators of one core, of groups, share partitions and transactions: feeds the runtime, appends its
//! records to the local log, and gives answers back. The rules are in [`kelda_coordinator`].

mod requests;

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use controller::{MetadataDelta, MetadataImage};
use foldhash::fast::FixedState;
use kelda_config::BrokerConfig;
use kelda_coordinator::group::consumer::TopicFilter;
use kelda_coordinator::group::lost::Removed;
use kelda_coordinator::group::timeline::{Told, millis};
use kelda_coordinator::group::{
    GroupJob, GroupRequest, GroupRequestBody, GroupResponse, RequestContext,
};
use kelda_coordinator::marker::{Marker, Transactional};
use kelda_coordinator::shard::{Job, Shard};
use kelda_coordinator::share::{ShareKey, ShareRequest, ShareResponse};
use kelda_coordinator::topics::{OFFSETS_TOPIC, SHARE_STATE_TOPIC, TRANSACTION_TOPIC};
use kelda_coordinator::txn::{Markers, TxnRequest};
use kelda_coordinator::{
    Action, Event, GroupShard, Loading, Now, Runtime, RuntimeConfig, ShareShard, Token, TxnShard,
};
use protocol_compat::ErrorCode;
use protocol_compat::hashing::coordinator_partition;
use protocol_compat::ids::{BrokerId, Offset, PartitionIndex, Timestamp};
use storage::log::{Log, LogSlice, ReadError};
use tokio::sync::oneshot;

pub(crate) use self::requests::{Pending, submit_to_group};
use super::transactions::{Entry, markers};
use crate::core::Core;
use crate::core::alarms::Alarm;
use crate::fetch::remote_offsets;
use crate::partition::origin::append_for_coordinator;
use crate::partition::read_error::report_io;
use crate::partition::reader;
use crate::partition::{Partition, Place};
use crate::quota::limit::Limit;
use crate::runtime::stats::recent::Recent;
use crate::runtime::tasks::{self, Task};

/// Of a log that is loaded: about a millisecond's work, so that others that need the pool do not wait long.
const LOAD_STEP_BYTES: u32 = 128 << 10;
/// A longer list of actions is not kept for reuse.
const SPARE_ACTIONS_MAX: usize = 64;

/// A kind of coordinator.
pub(crate) trait Kind:
    Shard<Request: Clone + Send + 'static, Response: Send + 'static, Job: 'static>
    + Send
    + Sized
    + 'static
{
    /// The topic that has its records.
    const TOPIC: &'static str;

    /// Those of a core.
    fn of(core: &Core) -> &Coordinators<Self>;

    /// Whose transaction the records of a request belong to, and how the partition gets into it.
    fn transaction(_request: &Self::Request) -> Option<(Transactional, Entry)> {
        None
    }

    /// Reports the limit of the shard that has refused a transaction's request, if one has.
    fn report_limit(_core: &Core, _response: &Self::Response) {}

    /// Notes for the backup's cuts what a transaction's request says it has consumed.
    fn note_inputs(_core: &Core, _partition: PartitionIndex, _request: &Self::Request) {}

    /// Whether a request stops with offset commits when the disk fills. The others stop last.
    fn is_commit(&self, _request: &Self::Request) -> bool {
        false
    }

    /// Does a job of the shard of `partition`; `None` where it was not done because the core stops.
    fn work(
        core: &Rc<Core>,
        partition: PartitionIndex,
        job: Self::Job,
    ) -> impl Future<Output = Option<Self::Job>>;

    /// Limits a job to the topics that the sender of the request behind it may describe.
    fn restrict(_job: &mut Self::Job, _filters: &HashMap<Token, TopicFilter>) {}
}

/// The coordinators of one kind, as what happens on their core reaches them.
pub(crate) trait Host {
    /// Appends what this turn's requests have decided; false when there was nothing to do.
    fn end_turn(&self, core: &Rc<Core>) -> bool;

    /// Runs what is due.
    fn tick(&self, core: &Rc<Core>);

    /// The high watermark of a partition moved.
    fn high_watermark_moved(&self, core: &Rc<Core>, partition: &Partition);

    /// A partition is led here now: loads what it keeps.
    fn partition_online(&self, core: &Rc<Core>, partition: &Rc<Partition>);

    /// A partition is led here no longer.
    fn partition_lost(&self, core: &Rc<Core>, partition: &Partition);

    /// The cluster has changed.
    fn metadata_changed(&self, core: &Rc<Core>, image: &Arc<MetadataImage>, delta: &MetadataDelta);
}

impl Kind for GroupShard {
    const TOPIC: &'static str = OFFSETS_TOPIC;

    fn of(core: &Core) -> &Coordinators<Self> {
        &core.coordinators
    }

    async fn work(core: &Rc<Core>, _: PartitionIndex, job: GroupJob) -> Option<GroupJob> {
        match job {
            GroupJob::MatchTopics(mut job) => {
                let done = core.shared.pool.call(move || {
                    job.run();
                    job
                });
                done.await.ok().map(GroupJob::MatchTopics)
            }
            GroupJob::FindRanges(mut sweep) => {
                remote_offsets::find_ranges(core, &mut sweep.ranges).await;
                Some(GroupJob::FindRanges(sweep))
            }
        }
    }

    fn restrict(job: &mut GroupJob, filters: &HashMap<Token, TopicFilter>) {
        if let GroupJob::MatchTopics(job) = job
            && let Some(filter) = filters.get(&job.heartbeat())
        {
            job.restrict(filter.clone());
        }
    }

    fn is_commit(&self, request: &GroupRequest) -> bool {
        matches!(request.body, GroupRequestBody::OffsetCommit(_))
    }

    fn note_inputs(core: &Core, partition: PartitionIndex, request: &GroupRequest) {
        if let GroupRequestBody::OffsetCommit(commit) = &request.body {
            core.cuts.offsets_arrive(partition, commit);
        }
    }

    fn report_limit(core: &Core, response: &GroupResponse) {
        let GroupResponse::OffsetCommit(topics) = response else { return };
        let mut partitions = topics.iter().flat_map(|it| &it.partitions);
        if partitions.any(|it| it.1 == ErrorCode::PolicyViolation) {
            Limit::Groups.report(core, None);
        }
    }

    fn transaction(request: &GroupRequest) -> Option<(Transactional, Entry)> {
        let GroupRequestBody::OffsetCommit(commit) = &request.body else { return None };
        // From this version of TxnOffsetCommit on clients leave it to the broker to add the partition (KIP-890).
        let adds = request.context.api_version >= 5;
        Some((commit.transaction.clone()?, if adds { Entry::Add } else { Entry::Verify }))
    }
}

impl Kind for ShareShard {
    const TOPIC: &'static str = SHARE_STATE_TOPIC;

    fn of(core: &Core) -> &Coordinators<Self> {
        &core.share_coordinators
    }

    fn is_commit(&self, request: &ShareRequest) -> bool {
        matches!(request, ShareRequest::Write { .. })
    }

    async fn work(_: &Rc<Core>, _: PartitionIndex, (): ()) -> Option<()> {
        Some(())
    }
}

impl Kind for TxnShard {
    const TOPIC: &'static str = TRANSACTION_TOPIC;

    fn of(core: &Core) -> &Coordinators<Self> {
        &core.txn_coordinators
    }

    fn is_commit(&self, request: &TxnRequest) -> bool {
        self.is_new_work(request)
    }

    async fn work(core: &Rc<Core>, shard: PartitionIndex, job: Markers) -> Option<Markers> {
        Some(markers::write_all(core, shard, job).await)
    }
}

/// The coordinators of one kind of one core.
pub(crate) struct Coordinators<S: Kind = GroupShard> {
    runtime: RefCell<Runtime<S>>,
    tokens: Cell<u64>,
    waiting: RefCell<HashMap<Token, oneshot::Sender<S::Response>, FixedState>>,
    /// The filters of the unanswered requests that have one.
    filters: RefCell<HashMap<Token, TopicFilter>>,
    /// An empty list whose memory the next step reuses.
    spare_actions: RefCell<Actions<S>>,
    /// How many milliseconds they took.
    loads_ms: RefCell<Recent>,
}

impl<S: Kind> std::fmt::Debug for Coordinators<S> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Coordinators").field("runtime", &self.runtime).finish_non_exhaustive()
    }
}

type Actions<S> = Vec<Action<<S as Shard>::Response, <S as Shard>::Job>>;

fn now(core: &Core) -> Now {
    Now { clock: core.now(), wall: core.wall_clock() }
}

/// A load derives timeouts from stored timestamps, so it must not use a time that may be ahead.
fn earliest_now(core: &Core) -> Now {
    let wall = Timestamp(core.wall_clock().0.saturating_sub(core.known_clock_doubt_ms()));
    Now { wall, ..now(core) }
}

impl Coordinators {
    /// Group coordinators without shards.
    #[must_use]
    pub(crate) fn new(config: &BrokerConfig) -> Self {
        let group = config.group.clone();
        let limits = RuntimeConfig {
            batch_bytes_max: config.message_max_bytes,
            commit_timeout: config.offsets_commit_timeout,
            compression: config.offsets_topic_compression,
            ..RuntimeConfig::default()
        };
        Self::over(Runtime::new(limits, move |partition, entropy| {
            GroupShard::new(group.clone(), partition, entropy)
        }))
    }

    /// What happened in a group; `None` if nothing is known of it on this core.
    #[must_use]
    pub(crate) fn timeline(&self, group: &str) -> Option<Told> {
        self.runtime.borrow().shards().find_map(|shard| shard.timeline(group))
    }

    /// Records were removed from partitions of this broker.
    fn records_removed(&self, core: &Core, removed: &[Removed]) {
        let now = now(core);
        let mut runtime = self.runtime.borrow_mut();
        runtime.shards_mut().for_each(|shard| shard.records_removed(now, removed));
    }
}

impl Coordinators<ShareShard> {
    /// Share coordinators without shards.
    #[must_use]
    pub(crate) fn of_shares(config: &BrokerConfig) -> Self {
        let share = &config.group.share;
        let limits = RuntimeConfig {
            batch_bytes_max: config.message_max_bytes,
            commit_timeout: share.write_timeout,
            ..RuntimeConfig::default()
        };
        let updates_max = share.updates_per_snapshot;
        Self::over(Runtime::new(limits, move |_, _| ShareShard::new(updates_max)))
    }
}

impl Coordinators<TxnShard> {
    /// Transaction coordinators without shards.
    #[must_use]
    pub(crate) fn of_transactions(config: &BrokerConfig) -> Self {
        let limits =
            RuntimeConfig { batch_bytes_max: config.message_max_bytes, ..RuntimeConfig::default() };
        let txn = config.transactions;
        Self::over(Runtime::new(limits, move |index, _| TxnShard::new(txn).with_partition(index)))
    }
}

impl<S: Kind> Coordinators<S> {
    fn over(runtime: Runtime<S>) -> Self {
        Self {
            runtime: RefCell::new(runtime),
            tokens: Cell::new(0),
            waiting: RefCell::default(),
            filters: RefCell::default(),
            spare_actions: RefCell::default(),
            loads_ms: RefCell::default(),
        }
    }

    /// The partitions whose shards serve on this core.
    pub(crate) fn partitions(&self) -> Vec<PartitionIndex> {
        self.runtime.borrow().partitions().collect()
    }

    /// Reads the shard of a partition, if it serves.
    pub(crate) fn read<R>(&self, index: PartitionIndex, read: impl FnOnce(&S) -> R) -> Option<R> {
        self.runtime.borrow().shard(index).map(read)
    }

    /// How many milliseconds it took to load each partition of late, for metrics.
    #[must_use]
    pub(crate) fn loads(&self) -> Recent {
        *self.loads_ms.borrow()
    }

    fn feed(&self, core: &Rc<Core>, partition: PartitionIndex, event: Event<S::Request, S::Job>) {
        self.with_runtime(core, |runtime, out| runtime.handle(now(core), partition, event, out));
    }

    fn carry_out(&self, core: &Rc<Core>, mut actions: Actions<S>) {
        let mut answered = Vec::new();
        while !actions.is_empty() {
            let mut more = Vec::new();
            for action in actions.drain(..) {
                match action {
                    Action::Reply { token, response } => {
                        if let Some(waiting) = self.waiting.borrow_mut().remove(&token) {
                            let _ = waiting.send(response);
                        }
                        if !self.filters.borrow().is_empty() {
                            answered.push(token);
                        }
                    }
                    Action::Work { partition, mut job } => {
                        S::restrict(&mut job, &self.filters.borrow());
                        let serving =
                            move |core: &Core| S::of(core).runtime.borrow().serving_load(partition);
                        let (load, core) = (serving(core), Rc::clone(core));
                        tasks::spawn(Task::CoordinatorJob, async move {
                            // A shard that was loaded again meanwhile has started its own jobs.
                            if let Some(job) = S::work(&core, partition, job).await
                                && serving(&core) == load
                            {
                                S::of(&core).feed(&core, partition, Event::Worked(job));
                            }
                        });
                    }
                    Action::Yield { partition } => {
                        let core = Rc::clone(core);
                        tasks::spawn(Task::Step, async move {
                            tokio::task::yield_now().await;
                            S::of(&core).feed(&core, partition, Event::GoOn);
                        });
                    }
                    Action::Append { partition, append, leader_epoch, batch } => {
                        if !self.runtime.borrow().awaits(partition, append) {
                            continue;
                        }
                        let event =
                            match append_records(core, S::TOPIC, partition, leader_epoch, batch) {
                                Ok(last_offset) => Event::Appended { append, last_offset },
                                Err(code) => Event::AppendFailed { append, code },
                            };
                        self.runtime.borrow_mut().handle(now(core), partition, event, &mut more);
                    }
                }
            }
            actions.append(&mut more);
        }
        if (1..=SPARE_ACTIONS_MAX).contains(&actions.capacity()) {
            self.spare_actions.replace(actions);
        }
        // One step can both answer a request and start a job for it, in either order.
        for token in answered {
            self.filters.borrow_mut().remove(&token);
        }
    }

    /// Has the runtime do something that is no event.
    fn with_runtime<R>(
        &self,
        core: &Rc<Core>,
        act: impl FnOnce(&mut Runtime<S>, &mut Actions<S>) -> R,
    ) -> R {
        let _critical = tasks::Critical;
        let mut actions = self.spare_actions.take();
        let done = act(&mut self.runtime.borrow_mut(), &mut actions);
        self.carry_out(core, actions);
        if self.runtime.borrow().has_changes() {
            core.turn.wake();
        }
        done
    }
}

impl<S: Kind> Host for Coordinators<S> {
    fn end_turn(&self, core: &Rc<Core>) -> bool {
        if !self.runtime.borrow().has_changes() {
            return false;
        }
        let mut actions = self.spare_actions.take();
        if let Some(topic) = core.partitions.topic_by_name(S::TOPIC) {
            self.runtime.borrow_mut().set_batch_bytes_max(topic.config().max_message_bytes);
        }
        self.runtime.borrow_mut().end_turn(now(core), &mut actions);
        let any = !actions.is_empty();
        self.carry_out(core, actions);
        core.alarms.set(Alarm::Coordinators, self.runtime.borrow_mut().take_changed_deadline());
        any
    }

    fn tick(&self, core: &Rc<Core>) {
        let due = self.runtime.borrow().next_deadline().is_some_and(|at| at <= core.now());
        if due {
            self.with_runtime(core, |runtime, out| {
                let doubt_ms = core.clock_doubt_ms();
                runtime.shards_mut().for_each(|shard| shard.set_clock_doubt(doubt_ms));
                runtime.tick(now(core), out);
            });
        }
        core.alarms.set(Alarm::Coordinators, self.runtime.borrow().next_deadline());
    }

    fn high_watermark_moved(&self, core: &Rc<Core>, partition: &Partition) {
        if *partition.topic.name == *S::TOPIC {
            let offset = partition.replica.borrow().log().high_watermark();
            self.feed(core, partition.index, Event::HighWatermark(offset));
        }
    }

    fn partition_lost(&self, core: &Rc<Core>, partition: &Partition) {
        if *partition.topic.name == *S::TOPIC {
            self.feed(core, partition.index, Event::Unload);
        }
    }

    fn metadata_changed(&self, core: &Rc<Core>, image: &Arc<MetadataImage>, delta: &MetadataDelta) {
        self.with_runtime(core, |runtime, out| {
            runtime.metadata_changed(now(core), image, delta, out);
        });
    }

    fn partition_online(&self, core: &Rc<Core>, partition: &Rc<Partition>) {
        if *partition.topic.name != *S::TOPIC {
            return;
        }
        let leader_epoch = partition.replica.borrow().leader_epoch();
        if self.runtime.borrow_mut().goes_on(partition.index, leader_epoch) {
            return;
        }
        let entropy = uuid::Uuid::new_v4().as_u128();
        let loading = self.with_runtime(core, |runtime, out| {
            runtime.begin_load(now(core), partition.index, leader_epoch, entropy, out)
        });
        let (core, partition) = (Rc::clone(core), Rc::clone(partition));
        tasks::spawn(Task::CoordinatorLoad, async move {
            let coordinators = S::of(&core);
            let (begin, id) = (core.now(), loading.id());
            match load::<S>(&core, &partition, loading).await {
                Ok(Some((loading, high_watermark))) => {
                    let took = core.now().saturating_duration_since(begin);
                    let took_ms = millis(took);
                    coordinators.loads_ms.borrow_mut().record(core.now(), took.as_secs_f64() * 1e3);
                    tracing::debug!(partition = %partition.name(), took_ms, "loaded coordinator state");
                    coordinators.with_runtime(&core, |runtime, out| {
                        runtime.end_load(earliest_now(&core), loading, high_watermark, out);
                    });
                }
                Ok(None) => {}
                Err(error) => {
                    tracing::error!(partition = %partition.name(), %error, "failed to load coordinator state");
                    coordinators.with_runtime(&core, |runtime, out| runtime.fail_load(id, out));
                }
            }
        });
    }
}

/// Ends a producer's transaction in a partition of committed offsets: Ok once the marker is committed.
///
/// # Errors
/// The group coordinator's error. The coordinator of the transaction then tries again.
pub(crate) async fn end_transaction(
    core: &Rc<Core>,
    partition: PartitionIndex,
    marker: Marker,
) -> Result<(), ErrorCode> {
    let body = GroupRequestBody::EndTransaction(marker);
    let request = GroupRequest { context: RequestContext::default(), body };
    match ask_shard(core, partition, request).await {
        GroupResponse::EndTransaction(result) => result,
        _ => Err(ErrorCode::UnknownServerError),
    }
}

/// Tells the groups of all cores that records were removed from partitions of this one.
pub(crate) fn tell_removed(core: &Core, removed: Vec<Removed>) {
    if removed.is_empty() {
        return;
    }
    let removed: Arc<[Removed]> = removed.into();
    for other in core.shared.placement.cores() {
        let removed = Arc::clone(&removed);
        let tell = move |core: &Rc<Core>| core.coordinators.records_removed(core, &removed);
        core.shared.mailbox(other).answer(tell);
    }
}

/// Asks the shard of `__consumer_offsets` that a group belongs to.
pub(crate) async fn ask(core: &Rc<Core>, group: &str, request: GroupRequest) -> GroupResponse {
    submit_to_group(core, group, request, None).await
}

/// The broker that coordinates a group; `None` while there is none.
#[must_use]
pub(crate) fn coordinator(image: &MetadataImage, group: &str) -> Option<BrokerId> {
    let topic = image.topics().by_name(OFFSETS_TOPIC)?;
    let count = i32::try_from(topic.partition_count()).ok()?;
    let partition = coordinator_partition(group, count).map(PartitionIndex)?;
    topic.partition(partition)?.leader
}

/// The partition of `__consumer_offsets` that a group belongs to; `None` while there is no such topic.
#[must_use]
pub(crate) fn shard_of(core: &Core, group: &str) -> Option<PartitionIndex> {
    let image = core.image();
    let topic = image.topics().by_name(OFFSETS_TOPIC)?;
    let count = i32::try_from(topic.partition_count()).ok()?;
    coordinator_partition(group, count).map(PartitionIndex)
}

/// The shards that this broker leads: where ListGroups must be asked.
#[must_use]
pub(crate) fn shards(core: &Core) -> Vec<PartitionIndex> {
    shards_of(core, OFFSETS_TOPIC)
}

/// The partitions of a coordinators' topic that this broker leads.
#[must_use]
pub(crate) fn shards_of(core: &Core, topic: &str) -> Vec<PartitionIndex> {
    let image = core.image();
    let Some(topic) = image.topics().by_name(topic) else { return Vec::new() };
    topic
        .partitions()
        .filter(|(_, partition)| partition.leader == Some(core.shared.node_id()))
        .map(|(index, _)| index)
        .collect()
}

/// Asks one shard.
pub(crate) async fn ask_shard(
    core: &Rc<Core>,
    partition: PartitionIndex,
    request: GroupRequest,
) -> GroupResponse {
    ask_in::<GroupShard>(core, partition, request).await
}

/// Asks the coordinator of a share partition.
pub(crate) async fn ask_share(
    core: &Rc<Core>,
    key: &ShareKey,
    request: ShareRequest,
) -> ShareResponse {
    let count =
        core.image().topics().by_name(SHARE_STATE_TOPIC).map(|topic| topic.partition_count());
    let partition = key.shard(count.and_then(|count| i32::try_from(count).ok()).unwrap_or(0));
    let partition = partition.ok_or(ErrorCode::NotCoordinator)?;
    ask_in::<ShareShard>(core, partition, request).await
}

/// Asks one shard of any kind.
pub(crate) async fn ask_in<S: Kind>(
    core: &Rc<Core>,
    partition: PartitionIndex,
    request: S::Request,
) -> S::Response {
    requests::submit::<S>(core, partition, request, None).await
}

fn append_records(
    core: &Rc<Core>,
    topic: &str,
    index: PartitionIndex,
    leader_epoch: protocol_compat::ids::LeaderEpoch,
    batch: Bytes,
) -> Result<Offset, ErrorCode> {
    let topic = core.partitions.topic_by_name(topic).ok_or(ErrorCode::NotLeaderOrFollower)?;
    let Place::Online(partition) = topic.place(index) else {
        return Err(ErrorCode::NotLeaderOrFollower);
    };
    if partition.replica.borrow().leader_epoch() != leader_epoch {
        return Err(ErrorCode::NotLeaderOrFollower);
    }
    append_for_coordinator(core, &partition, batch)
}

/// The pause before a load retries a read that found no free file descriptor.
const LOAD_RETRY: Duration = Duration::from_millis(100);

/// Replays the log of a partition on the pool, and gives the high watermark at its end; `None` once another load has begun.
async fn load<S: Kind>(
    core: &Rc<Core>,
    partition: &Rc<Partition>,
    mut loading: Loading<S>,
) -> Result<Option<(Loading<S>, Offset)>, String> {
    let mut next = partition.replica.borrow().log().log_start_offset();
    while S::of(core).runtime.borrow().awaits_load(loading.id()) {
        let mut is_reloaded = false;
        let attempt = |partition: &Partition| {
            let mut replica = partition.replica.borrow_mut();
            let slice = read_for_load(replica.log_mut(), next)?;
            reader::reload_once(replica.log(), slice.as_ref(), &mut is_reloaded)?;
            Ok((slice, replica.log().high_watermark()))
        };
        match reader::read(core, &Rc::downgrade(partition), None, attempt).await {
            Ok((None, high_watermark)) => return Ok(Some((loading, high_watermark))),
            // Records that this replica fetched as a follower are still staged. They will be
            // committed, so the shard needs them.
            Ok((Some(slice), _)) if slice.len == 0 => {
                core.partitions.mark_dirty(core, partition);
                let is_stalled = partition.replica.borrow().log().append_stall().is_some();
                let pause = if is_stalled { LOAD_RETRY } else { Duration::from_millis(1) };
                tokio::time::sleep(pause).await;
            }
            Ok((Some(slice), _)) => {
                let replay = move || {
                    let next = reader::bytes_of(&slice).map(|bytes| loading.replay(&bytes));
                    (loading, next)
                };
                let Ok(replayed) = core.shared.pool.call(replay).await else {
                    // Nobody else knows what is in it.
                    assert!(core.shared.is_stopping(), "{} cannot be replayed", partition.name());
                    return Ok(None);
                };
                loading = replayed.0;
                match replayed.1 {
                    Ok(replayed) => next = replayed.map_err(|error| error.to_string())?,
                    Err(cause) => {
                        if report_io(core, partition, cause).is_err() {
                            pause_load(partition).await;
                        }
                    }
                }
            }
            Err(ErrorCode::KafkaStorageError) => pause_load(partition).await,
            Err(code) => return Err(code.name().to_owned()),
        }
    }
    Ok(None)
}

/// The next records of a load: an empty slice while they are still staged, and `None` at the end.
fn read_for_load(log: &mut Log, next: Offset) -> Result<Option<LogSlice>, ReadError> {
    let slice = log.read(next, LOAD_STEP_BYTES, log.written(), true)?;
    Ok((slice.len > 0 || log.written() < log.staged()).then_some(slice))
}

/// Damage or a failing disk takes the replica offline, which ends the load. Otherwise it retries.
async fn pause_load(partition: &Partition) {
    if !partition.replica.borrow().is_offline() {
        tokio::time::sleep(LOAD_RETRY).await;
    }
}

#[cfg(test)]
mod tests {
    use protocol_compat::batch::{BatchBuilder, BatchOptions, NewRecord};
    use protocol_compat::ids::Timestamp;
    use storage::disk::sim::SimDisk;

    use super::*;
    use crate::replica::testkit;

    #[test]
    fn a_load_waits_for_replicated_records_that_are_still_staged() {
        let mut replica = testkit::open::<()>(&SimDisk::new(1), "/offsets-0");
        let step = |log: &mut Log, next| {
            read_for_load(log, Offset(next)).expect("readable").map(|slice| slice.len as usize)
        };
        assert_eq!(step(replica.log_mut(), 0), None);

        let mut builder = BatchBuilder::new(BatchOptions::default());
        builder.push(NewRecord::default()).expect("added");
        let bytes = builder.build().expect("built");
        let batch = crate::partition::trusted_batch(bytes.clone()).expect("valid");
        replica.log_mut().stage_replicated(batch, Timestamp(1)).expect("staged");
        assert_eq!(step(replica.log_mut(), 0), Some(0));

        testkit::run(&mut replica);
        assert_eq!(step(replica.log_mut(), 0), Some(bytes.len()));
        assert_eq!(step(replica.log_mut(), 1), None);
    }
}
