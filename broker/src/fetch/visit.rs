//! The part of a Fetch request that runs on the core of its partitions.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use protocol_compat::ErrorCode;
use protocol_compat::hot::fetch_request::FetchPartition;
use protocol_compat::hot::fetch_response::AbortedTransaction;
use protocol_compat::ids::{Offset, TopicId};
use storage::log::{Log, LogSlice, ReadError};
use tokio::task::JoinSet;

use super::budget::ResponseBudget;
use super::closest::back_to_leader;
use super::push::Push;
use super::read::{Read, ReadRules};
use crate::core::Core;
use crate::partition::each_partition::{check_epoch, refusal};
use crate::partition::mirrored::end_of_epoch;
use crate::partition::read_error::report;
use crate::partition::{Partition, Place, reader};
use crate::remote_log::read::demand::Demand;
use crate::remote_log::read::windows::{self, Served, Wanted};
use crate::replica::Replica;
use crate::replica::divergence::diverging_epoch;
use crate::replica::waiters::{FollowerSession, PollRef};
use crate::replication::alter_partition;
use crate::runtime::device::Priority;
use crate::runtime::tasks::{self, Task};

/// A consumer that has some records waits no longer for the reads that take turns at a disk.
const PACED_WAIT: Duration = Duration::from_millis(100);

/// Where a visit leaves a partition.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum State {
    /// The client has everything, and a watch fires at the next change.
    AtRest,
    /// The next request must visit the partition again.
    Active,
    /// Records are available, but were not read for lack of a share of the response.
    Deferred,
    /// Remote records are being loaded, and a watch fires when they are ready.
    Loading,
    /// The client may not read the partition.
    Denied,
    /// A resync is running. The error does not end the wait, or the client would retry without a pause.
    Held,
}

/// One partition of a request.
#[derive(Clone, Copy, Debug)]
pub(super) struct Part {
    pub(super) topic: TopicId,
    pub(super) asked: FetchPartition,
    /// What the partition's watch reports.
    pub(super) slot: u32,
    /// The bytes that are reserved for the partition. Without them the disk is not read.
    pub(super) grant: Option<u32>,
}

/// The poll that a visit leaves watches for.
#[derive(Clone, Debug)]
pub(super) struct Watch {
    pub(super) poll: PollRef,
    pub(super) session: Option<Arc<FollowerSession>>,
    /// Whether the request may go on waiting although a partition has records.
    pub(super) waits_with_records: bool,
    pub(super) push: Option<Rc<Push>>,
}

pub(super) fn limit(asked: &FetchPartition) -> u32 {
    u32::try_from(asked.partition_max_bytes).unwrap_or(0)
}

/// Visits partitions of this core. Reads from the disk run concurrently.
pub(super) async fn visit_all(
    core: &Rc<Core>,
    parts: &[Part],
    rules: ReadRules,
    watch: Option<&Watch>,
) -> Vec<(Read, State)> {
    // Other cores use the same budget, so this is only an upper bound.
    let mut budget = ResponseBudget::new(rules.max_bytes);
    let mut demand = Demand::new(rules.max_bytes);
    let (mut results, mut cold) = (Vec::with_capacity(parts.len()), None);
    let mut awaited = BTreeSet::new();
    for (at, part) in parts.iter().enumerate() {
        let partition = match open(core, part, rules) {
            Ok(partition) => partition,
            Err(code) => {
                results.push(failed(code));
                continue;
            }
        };
        if rules.follower.is_none() {
            if partition.topic.is_resyncing(partition.index) {
                results.push((Read::failed(ErrorCode::NotLeaderOrFollower), State::Held));
                continue;
            }
            // A consumer takes the high watermark for the end. After a timeout it gets the old one.
            let _ = partition.high_watermark_known().await;
        }
        let max_bytes = part.grant.or_else(|| budget.offer(limit(&part.asked)));
        let (read, state) = visit(core, &partition, part, max_bytes, rules, watch, &mut demand);
        if let Some(slice) = &read.slice {
            budget.take(slice, limit(&part.asked));
        }
        if state != State::Deferred || part.grant.is_none() {
            results.push((read, state));
            continue;
        }
        let is_paced = partition.space.device.is_pacing() && priority(&partition, rules).is_some();
        if is_paced && rules.follower.is_some() && start_cold(core, &partition, part, rules, watch)
        {
            results.push((Read { has_commits: false, ..read }, State::Active));
            continue;
        }
        if !is_paced || rules.follower.is_some() {
            awaited.insert(at);
        }
        let (core, part, watch) = (Rc::clone(core), *part, watch.cloned());
        tasks::spawn_in(cold.get_or_insert_with(JoinSet::new), Task::Request, async move {
            (at, read_cold(&core, partition, &part, rules, watch.as_ref()).await)
        });
        results.push(if is_paced {
            (read, State::Active)
        } else {
            failed(ErrorCode::UnknownServerError)
        });
    }
    demand.start_loads(core);
    if let Some(cold) = cold {
        join_cold(cold, &mut results, awaited).await;
    }
    results
}

/// Stores the results of reads from the disk. Those that are not `awaited` are paced. If they are
/// left over they continue in their logs, where the consumer's next request finds them.
async fn join_cold(
    mut cold: JoinSet<(usize, Read)>,
    results: &mut [(Read, State)],
    mut awaited: BTreeSet<usize>,
) {
    let deadline = tokio::time::Instant::now() + PACED_WAIT;
    while !cold.is_empty() {
        let joined = if awaited.is_empty() && results.iter().any(|(it, _)| it.slice.is_some()) {
            tokio::time::timeout_at(deadline, cold.join_next()).await.ok().flatten()
        } else {
            cold.join_next().await
        };
        match joined {
            Some(Ok((at, read))) => {
                awaited.remove(&at);
                results[at] = (read, State::Active);
            }
            Some(Err(error)) => tracing::error!(%error, "a read from the disk did not complete"),
            None => return,
        }
    }
}

/// Starts the paced read of a follower that is catching up. The response does not wait for it,
/// because its other partitions may be in the ISR. Returns false if the engine cannot read it.
fn start_cold(
    core: &Rc<Core>,
    partition: &Rc<Partition>,
    part: &Part,
    rules: ReadRules,
    watch: Option<&Watch>,
) -> bool {
    let mut demand = Demand::new(rules.max_bytes);
    let read = read_once(core, partition, part, part.grant, rules, None, &mut demand);
    let mut replica = partition.replica.borrow_mut();
    let loaded = read
        .and_then(|(read, _)| reader::reload_once(replica.log(), read.slice.as_ref(), &mut false));
    if !matches!(loaded, Err(ReadError::Cold(cold)) if replica.log_mut().start_read(&cold)) {
        return false;
    }
    if let Some(watch) = watch {
        replica.follower_watchers().add(&watch.poll, part.slot);
        partition.is_read_watched.set(true);
    }
    drop(replica);
    core.partitions.reads.start(core, partition, |_| Some(Priority::Replication));
    true
}

pub(super) fn failed(code: ErrorCode) -> (Read, State) {
    (Read::failed(code), State::Active)
}

fn open(core: &Core, part: &Part, rules: ReadRules) -> Result<Rc<Partition>, ErrorCode> {
    let topic = core.partitions.topic_by_id(part.topic);
    let believed = part.asked.current_leader_epoch;
    match topic.ok_or(ErrorCode::UnknownTopicOrPartition)?.place(part.asked.partition) {
        Place::Online(partition) => check_epoch(&partition, believed).map(|()| partition),
        Place::Following(partition) if rules.from_any && rules.follower.is_none() => {
            check_epoch(&partition, believed).map(|()| partition)
        }
        place => Err(refusal(&place, believed)),
    }
}

/// Reads what is in memory, up to `max_bytes`, and records a follower's position.
fn visit(
    core: &Rc<Core>,
    partition: &Rc<Partition>,
    part: &Part,
    max_bytes: Option<u32>,
    rules: ReadRules,
    watch: Option<&Watch>,
    demand: &mut Demand,
) -> (Read, State) {
    let mut attempt = |max_bytes| read_once(core, partition, part, max_bytes, rules, watch, demand);
    let result = match attempt(max_bytes) {
        Ok((read, _)) if read.slice.as_ref().is_some_and(reader::is_evicted) => attempt(None),
        Err(ReadError::Cold(_)) => attempt(None),
        result => result,
    };
    core.partitions.reads.start(core, partition, |it| priority(it, rules));
    let (read, mut state) = result.unwrap_or_else(|error| failed(report(core, partition, &error)));
    // Another leader may have committed that offset, so the consumer must keep its position.
    if read.error == ErrorCode::OffsetOutOfRange && core.shared.may_be_replaced() {
        let replica = partition.replica.borrow();
        if part.asked.fetch_offset > replica.log().written()
            && replica.isr().is_some_and(|it| it.has_followers())
        {
            return failed(ErrorCode::NotLeaderOrFollower);
        }
    }
    let is_accepted = read.error == ErrorCode::None && read.diverging_epoch.is_none();
    if let Some(follower @ (id, epoch)) = rules.follower.filter(|_| is_accepted) {
        // A request reports a position once: the ISR may have dropped the follower since.
        if !rules.is_again
            && let Err(code) = alter_partition::fetched(core, partition, follower, &part.asked)
        {
            return failed(code);
        }
        // The follower's watch fires for records, but not for the high watermark.
        if state == State::AtRest
            && (read.high_watermark < part.asked.fetch_offset.0
                || !partition.replica.borrow().has_caught_up(id, epoch))
        {
            state = State::Active;
        }
    }
    (read, state)
}

async fn read_cold(
    core: &Rc<Core>,
    partition: Rc<Partition>,
    part: &Part,
    rules: ReadRules,
    watch: Option<&Watch>,
) -> Read {
    // A follower's response waits for this read, and so do its partitions in the ISR.
    let priority = rules.follower.is_none().then_some(Priority::CatchUp);
    let weak = Rc::downgrade(&partition);
    drop(partition);
    let mut is_reloaded = false;
    let attempt = |partition: &Partition| {
        let mut demand = Demand::new(rules.max_bytes);
        let (read, _) = read_once(core, partition, part, part.grant, rules, watch, &mut demand)?;
        demand.start_loads(core);
        reader::reload_once(
            partition.replica.borrow().log(),
            read.slice.as_ref(),
            &mut is_reloaded,
        )?;
        Ok(read)
    };
    reader::read(core, &weak, priority, attempt).await.unwrap_or_else(Read::failed)
}

/// `None` for a follower that producers wait for: it is in or joins the ISR, or the ISR is below its minimum.
fn priority(partition: &Partition, rules: ReadRules) -> Option<Priority> {
    let Some((follower, _)) = rules.follower else { return Some(Priority::CatchUp) };
    let replica = partition.replica.borrow();
    let is_awaited =
        replica.isr().is_some_and(|isr| isr.waits_for(follower)) || partition.is_under_min_isr();
    (!is_awaited).then_some(Priority::Replication)
}

/// Whether the replication quota withholds records from a follower.
fn is_throttled(core: &Core, partition: &Partition, rules: ReadRules) -> bool {
    let Some((follower, _)) = rules.follower else { return false };
    let replica = partition.replica.borrow();
    let is_in_sync = replica.isr().is_some_and(|isr| isr.members().contains(&follower));
    let (throttled, own) = (partition.topic.config(), (partition.index, core.shared.node_id()));
    let throttle = &core.shared.throttles.leader;
    !throttle.wait(&throttled.throttled_leaders, own, is_in_sync, core.now()).is_zero()
}

/// Reads a partition and sets its watch in one step, so that no change falls between the two.
/// Without `max_bytes`, only the log's offsets are read.
fn read_once(
    core: &Rc<Core>,
    partition: &Partition,
    part @ Part { asked, slot, .. }: &Part,
    max_bytes: Option<u32>,
    rules: ReadRules,
    watch: Option<&Watch>,
    demand: &mut Demand,
) -> Result<(Read, State), ReadError> {
    let is_throttled = is_throttled(core, partition, rules);
    let mut replica = partition.replica.borrow_mut();
    if let Some(read) = rejection(core, partition, &mut replica, asked, rules) {
        return Ok((read, State::Active));
    }
    let cuts = replica.cuts();
    let (log, mut from) = (replica.log_mut(), asked.fetch_offset);
    let mut read = Read::nothing_of(log);
    read.has_commits =
        rules.tells_commits && asked.high_watermark.is_some_and(|it| it < log.high_watermark());
    let end = rules.end_of(log);
    let mut state = if from >= end && watch.is_some() { State::AtRest } else { State::Active };
    let local_start = log.local_log_start_offset();
    let mut is_remote = (log.log_start_offset()..local_start).contains(&from) && !log.is_cutting();
    if is_remote && rules.follower.is_some() {
        return Ok((Read { error: ErrorCode::OffsetMovedToTieredStorage, ..read }, State::Active));
    }
    if is_remote {
        read.aborted = rules.read_committed.then(Vec::new);
        let (limit, read_committed) = (limit(asked).min(rules.max_bytes), rules.read_committed);
        let wanted =
            |max_bytes| Wanted { from, end, max_bytes, limit, read_committed, local_start, cuts };
        let max_bytes = max_bytes.filter(|_| from < end);
        match max_bytes.map(|it| windows::read(core, partition, wanted(it), demand)) {
            None if from < end => {
                windows::defer(core, partition, &wanted(0), demand);
                state = State::Deferred;
            }
            None => {}
            Some(Served::Records(slice, aborted)) => {
                (read.slice, read.has_commits) = (Some(slice), true);
                read.aborted = rules.read_committed.then_some(aborted);
            }
            Some(Served::Loading) => state = State::Loading,
            Some(Served::Local(offset)) => (from, is_remote) = (offset, offset < local_start),
            Some(Served::Failed(code)) => return Ok(failed(code)),
        }
    }
    // During a truncation the files no longer match the log in memory.
    if log.is_cutting() {
        state = State::Active;
    } else if is_remote {
        // Nothing is read from the local log.
    } else if let Some(max_bytes) = max_bytes.filter(|_| !is_throttled) {
        let slice = match rules.follower {
            Some(_) => log.read(from, max_bytes, end, true)?,
            None => log.read_for_consumer(from, max_bytes, end)?,
        };
        if rules.read_committed {
            read.aborted = Some(aborted(log, from, &slice)?);
        }
        // A slice ends with its segment or at an index entry, and waiting would not extend it.
        let limit = limit(asked).min(rules.max_bytes);
        read.has_commits |= (1..limit).contains(&slice.len) && log.offset_after(&slice)? < end;
        read.slice = (slice.len > 0).then_some(slice);
    } else {
        // This checks that the offset is in range.
        log.read(from, 0, from, true)?;
        read.aborted = rules.read_committed.then(Vec::new);
        if from < end && !is_throttled {
            state = State::Deferred;
        }
    }
    if let (Some((id, _)), Some(slice), Some(isr)) = (rules.follower, &read.slice, replica.isr()) {
        core.partitions.laggards.sent(core, isr, id, slice.len);
    }
    let is_idle = read.slice.is_none() && state != State::Deferred;
    if let Some(Watch { poll, session, push, .. }) =
        watch.filter(|it| is_idle || it.waits_with_records)
    {
        // A push below the tail could take the one report of a failed remote load, and drop it.
        let push = push.as_ref().filter(|_| state == State::AtRest);
        let intercept = || push.map(|push| push.intercept(*part));
        if rules.follower.is_some() {
            replica.follower_watchers().add_with(poll, *slot, session.as_ref(), intercept());
        }
        if rules.follower.is_none() || rules.tells_commits {
            replica.watchers().add_with(poll, *slot, None, intercept());
        }
    }
    Ok((read, state))
}

/// The response to a request that does not match the replica's state, epoch or history.
fn rejection<T>(
    core: &Core,
    partition: &Partition,
    replica: &mut Replica<T>,
    asked: &FetchPartition,
    rules: ReadRules,
) -> Option<Read> {
    if replica.is_offline() {
        return Some(Read::failed(ErrorCode::KafkaStorageError));
    }
    // Another epoch may have begun while the request waited.
    if let Err(code) = replica.check_epoch(asked.current_leader_epoch) {
        return Some(Read::failed(code));
    }
    let (log, offset) = (replica.log(), asked.fetch_offset);
    let is_outside_isr = !replica.leads() && !partition.is_in_isr.get();
    if rules.follower.is_none() && is_outside_isr && offset >= rules.end_of(log) {
        // The leader may have records that this follower will not get for long.
        return Some(back_to_leader(core, partition, log, rules));
    }
    let parted = asked.last_fetched_epoch.map_or(Ok(None), |epoch| match rules.follower {
        Some(_) => replica.parts_from(epoch, offset),
        None => diverging_epoch(log, end_of_epoch(&partition.topic, log, epoch), epoch, offset),
    });
    match (parted, rules.follower) {
        (Err(code), _) => Some(Read::failed(code)),
        (Ok(None), None) => None,
        // An empty log has no last epoch, and its request is the one that begins a copy.
        (Ok(None), Some((id, _))) => {
            let range = Offset(asked.log_start_offset)..asked.fetch_offset;
            let is_obsolete = replica.has_compacted_past(id, range);
            let epoch = asked.last_fetched_epoch.filter(|_| is_obsolete)?;
            Some(Read::compacted_past(replica.log(), epoch))
        }
        (Ok(parted), _) => {
            Some(Read { diverging_epoch: parted, ..Read::nothing_of(replica.log()) })
        }
    }
}

/// The aborted transactions that overlap a slice.
fn aborted(
    log: &mut Log,
    from: Offset,
    slice: &LogSlice,
) -> Result<Vec<AbortedTransaction>, ReadError> {
    if slice.len == 0 {
        return Ok(Vec::new());
    }
    let list = log.aborted_transactions(from, log.offset_after(slice)?)?;
    Ok(list
        .into_iter()
        .map(|aborted| AbortedTransaction {
            producer_id: aborted.producer_id.0,
            first_offset: aborted.first_offset.0,
        })
        .collect())
}
