//! What consumers of share groups do with one partition, on the core that owns it: take records, acknowledge, let go.

use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use kelda_coordinator::group::share::config::{allows_renewal, is_read_committed};
use kelda_coordinator::share::ShareKey;
use kelda_coordinator::share_partition::{
    AckBatch, AckError, Acknowledge, Acquired, ReadBatch, Wanted, aborted_batches,
};
use protocol_compat::ErrorCode;
use protocol_compat::batch::{BATCH_OVERHEAD_BYTES, BatchHeader};
use protocol_compat::hot::TopicRef;
use protocol_compat::hot::fetch_request::FetchPartition;
use protocol_compat::ids::{Offset, PartitionIndex, TopicId};
use storage::log::LogSlice;

use super::queue::{Ahead, Ticket};
use super::state::{Held, open, open_for};
use super::wake;
use crate::core::Core;
use crate::fetch::read::{Read, ReadRules, read};
use crate::fetch::session::Planned;
use crate::partition::outcome::place_error;
use crate::partition::read_error::report_io;
use crate::partition::{Partition, Place};
use crate::replica::waiters::PollRef;
use crate::runtime::placement::CoreId;
use crate::runtime::tasks::{self, Task};

/// Bytes of a slice that are read at once to find its batches.
const WALK_BYTES: usize = 16 << 10;

/// A request that is ahead may no longer read the partition, so it gets only this long for its turn.
const TURN_TIMEOUT: Duration = Duration::from_millis(250);

/// What a consumer wants of one partition.
#[derive(Clone, Debug)]
pub(crate) struct Take {
    /// Which partition, for which group.
    pub key: ShareKey,
    /// Who asks.
    pub member: Arc<str>,
    /// When the member's share session began.
    pub session_started: Instant,
    /// Bytes of records at most, but for the first batch.
    pub max_bytes: u32,
    /// How many records.
    pub wanted: Wanted,
    /// The long poll that wants to hear of news: its core, its number, and the partition's number in it.
    pub watch: Option<(CoreId, u64, u32)>,
}

/// What it gets.
#[derive(Debug)]
pub(crate) struct Taken {
    /// The outcome.
    pub error: ErrorCode,
    /// The batches that have the records.
    pub slice: Option<LogSlice>,
    /// Which records of them are the consumer's now.
    pub acquired: Vec<Acquired>,
}

impl Taken {
    /// Nothing, for this reason.
    #[must_use]
    pub(crate) fn nothing(error: ErrorCode) -> Self {
        Self { error, slice: None, acquired: Vec::new() }
    }
}

fn place(core: &Core, topic: TopicId, index: PartitionIndex) -> Result<Rc<Partition>, ErrorCode> {
    let topic = core.partitions.topic_by_id(topic).ok_or(ErrorCode::UnknownTopicId)?;
    match topic.place(index) {
        Place::Online(_) if topic.is_resyncing(index) => Err(ErrorCode::NotLeaderOrFollower),
        Place::Online(partition) => Ok(partition),
        place => Err(place_error(&place)),
    }
}

/// Whether a resync is running. An error would make the client retry without a pause.
fn is_held(core: &Core, key: &ShareKey) -> bool {
    core.partitions.topic_by_id(key.topic).is_some_and(|topic| {
        topic.is_resyncing(key.partition) && matches!(topic.place(key.partition), Place::Online(_))
    })
}

/// Loads the share partition and registers the request's long poll with the log.
async fn watch(core: &Rc<Core>, take: &Take) -> Result<(Rc<Partition>, Rc<Held>), ErrorCode> {
    let partition = place(core, take.key.topic, take.key.partition)?;
    let held = open_for(core, &partition, &take.key, &take.member, take.session_started).await?;
    if let Some((from, number, index)) = take.watch {
        // Before anything is looked at, so that nothing is missed in between.
        let mailbox = core.shared.mailbox(from).clone();
        let poll = PollRef::Remote { mailbox, core: from, number };
        partition.replica.borrow_mut().watchers().add(&poll, index);
    }
    Ok((partition, held))
}

fn load_in_background(core: &Rc<Core>, key: &ShareKey) -> Result<(), ErrorCode> {
    let partition = place(core, key.topic, key.partition)?;
    if core.shares.loading.borrow_mut().insert(key.clone()) {
        let (core, key) = (Rc::clone(core), key.clone());
        tasks::spawn(Task::Step, async move {
            // The next request that starts with this partition retries and reports a failure.
            let _ = open(&core, &partition, &key).await;
            core.shares.loading.borrow_mut().remove(&key);
        });
    }
    Ok(())
}

/// Acquires records in queue order. Only the first records of a response (`is_first`) may exceed
/// `take.max_bytes`. Also returns whether the partition has nothing more until its watch fires.
pub(super) async fn try_take(
    core: &Rc<Core>,
    take: &Take,
    ticket: Option<&Arc<Ticket>>,
    (is_first, may_load): (bool, bool),
) -> Result<(Taken, bool), ErrorCode> {
    let nothing = Taken::nothing(ErrorCode::None);
    if is_held(core, &take.key) {
        return Ok((nothing, false));
    }
    let waits_for_state = is_first && may_load;
    if !waits_for_state && core.shares.held.borrow().get(&take.key).is_none() {
        // A response that has records, or many partitions, does not wait for the share coordinator.
        load_in_background(core, &take.key)?;
        return Ok((nothing, false));
    }
    let (partition, held) = watch(core, take).await?;
    ticket.iter().for_each(|ticket| held.queue.borrow_mut().join(ticket));
    let Some(from) = fetch_offset(core, &partition, &held) else {
        return Ok((nothing, is_at_rest(core, &partition, &held)));
    };
    if let Some(ahead) = held.queue.borrow().ahead_of(ticket) {
        if !held.has_yielded.replace(true) {
            tasks::spawn(Task::Step, pass_turn(Rc::clone(core), Rc::clone(&held), ahead));
        }
        return Ok((nothing, false));
    }
    let read = read_batches(core, &partition, &held, take, from).await?;
    let fits = |read: &Batches| is_first || read.ends.first() <= Some(&take.max_bytes);
    let taken = read.filter(fits).and_then(|read| acquire(core, &held, take, from, read));
    Ok((taken.unwrap_or(nothing), false))
}

/// Whether the group has been given every record. A limit on its locks is no such state, because
/// a config can raise it.
fn is_at_rest(core: &Core, partition: &Partition, held: &Held) -> bool {
    let replica = partition.replica.borrow();
    let next = held.machine.borrow().next_offset(&held.limits(core));
    next >= Some(replica.log().high_watermark().0)
        && replica.leads()
        && !replica.is_offline()
        && !held.has_failed()
}

/// The bytes that wait for the group, or `take.max_bytes` if one read does not return them all.
pub(super) async fn available_bytes(core: &Rc<Core>, take: &Take) -> Result<u32, ErrorCode> {
    let (partition, held) = watch(core, take).await?;
    let Some(from) = fetch_offset(core, &partition, &held) else { return Ok(0) };
    let read = read_batches(core, &partition, &held, take, from).await?;
    Ok(read.map_or(0, |read| if read.has_more { take.max_bytes } else { read.slice.len }))
}

/// Wakes the requests that have yielded, once the request ahead of them has had its turn.
async fn pass_turn(core: Rc<Core>, held: Rc<Held>, ahead: Ahead) {
    if tokio::time::timeout(TURN_TIMEOUT, ahead.completed()).await.is_err() {
        held.queue.borrow_mut().remove(&ahead);
    }
    held.has_yielded.set(false);
    wake(&core, &held.key);
}

/// The offset to read at, if the log has records that the group may acquire.
fn fetch_offset(core: &Rc<Core>, partition: &Partition, held: &Rc<Held>) -> Option<i64> {
    let (log_start, end) = {
        let replica = partition.replica.borrow();
        (replica.log().log_start_offset().0, replica.log().high_watermark().0)
    };
    let from = held.machine.borrow().next_offset(&held.limits(core))?;
    if from < log_start {
        held.machine.borrow_mut().log_starts_at(log_start);
        held.write(core);
        wake(core, &held.key);
        return None;
    }
    (from < end).then_some(from)
}

/// The complete batches of one read.
struct Batches {
    slice: LogSlice,
    all: Vec<ReadBatch>,
    /// The batches that have records for consumers.
    data: Vec<ReadBatch>,
    /// The position in the slice at which each batch ends.
    ends: Vec<u32>,
    /// The batches that the group's isolation level hides.
    aborted: Vec<ReadBatch>,
    /// Readable records follow the last batch.
    has_more: bool,
}

async fn read_batches(
    core: &Rc<Core>,
    partition: &Rc<Partition>,
    held: &Held,
    take: &Take,
    from: i64,
) -> Result<Option<Batches>, ErrorCode> {
    let read_committed = is_read_committed(&core.image(), &take.key.group);
    let read = read_from(core, &take.key, from, take.max_bytes, read_committed).await;
    if read.error != ErrorCode::None {
        return Err(read.error);
    }
    let Some(slice) = read.slice else { return Ok(None) };
    let in_flight_end = held.machine.borrow().end();
    let headers = headers(&slice, in_flight_end, take.wanted.records_max).map_err(|error| {
        tracing::error!(partition = %partition.name(), %error, "failed to read batches for a share group");
        report_io(core, partition, error).err().unwrap_or(ErrorCode::KafkaStorageError)
    })?;
    let (mut all, mut ends, mut transactional) = (Vec::new(), Vec::new(), Vec::new());
    let mut data = Vec::new();
    for (header, end) in headers {
        let batch = ReadBatch {
            first: header.base_offset.0,
            last: header.last_offset().0,
            is_control: header.attributes.is_control(),
        };
        if header.attributes.is_transactional() {
            transactional.push((batch, header.producer_id.0));
        }
        if !batch.is_control && header.records_count > 0 {
            data.push(batch);
        }
        all.push(batch);
        ends.push(end);
    }
    let aborted = aborted_batches(&transactional, read.aborted.unwrap_or_default());
    let end = if read_committed { read.last_stable_offset } else { read.high_watermark };
    let has_more = all.last().is_some_and(|batch| batch.last + 1 < end);
    Ok(Some(Batches { slice, all, data, ends, aborted, has_more }))
}

fn acquire(
    core: &Rc<Core>,
    held: &Rc<Held>,
    take: &Take,
    from: i64,
    read: Batches,
) -> Option<Taken> {
    let (now, limits) = (core.now(), held.limits(core));
    let mut machine = held.machine.borrow_mut();
    let locked = machine.acquire(now, &take.member, from, &read.all, take.wanted, &limits);
    let mut acquired = machine.archive_aborted(&locked, &read.aborted);
    machine.archive_empty(&mut acquired, &read.data);
    let has_advanced = machine.next_offset(&limits) != Some(from);
    drop(machine);
    if acquired != locked {
        held.write(core);
    }
    if acquired.is_empty() && has_advanced {
        // A long poll continues after records that are aborted, compacted or taken by another member.
        wake(core, &take.key);
    }
    let (first, last) = (acquired.first()?, acquired.last()?);
    core.shares.expire_locks_at(core, take.key.clone(), now + limits.lock);
    // The response omits the batches before and after the acquired ranges.
    let begun = |offset| read.all.partition_point(|batch| batch.first <= offset);
    let size_of = |count: usize| count.checked_sub(1).and_then(|at| read.ends.get(at)).copied();
    let start = size_of(begun(first.first).saturating_sub(1)).unwrap_or(0);
    let end = size_of(begun(last.last)).unwrap_or(read.slice.len);
    let slice = LogSlice { pos: read.slice.pos + u64::from(start), len: end - start, ..read.slice };
    Some(Taken { error: ErrorCode::None, slice: Some(slice), acquired })
}

/// Reads the batches of a partition that a share group sees.
pub(super) async fn read_from(
    core: &Rc<Core>,
    key: &ShareKey,
    from: i64,
    max_bytes: u32,
    read_committed: bool,
) -> Read {
    let partition = FetchPartition {
        partition: key.partition,
        current_leader_epoch: None,
        fetch_offset: Offset(from),
        last_fetched_epoch: None,
        log_start_offset: -1,
        partition_max_bytes: i32::try_from(max_bytes).unwrap_or(i32::MAX),
        replica_directory_id: None,
        high_watermark: None,
    };
    let planned = [Planned { topic: TopicRef::Id(key.topic), partition }];
    let rules = ReadRules {
        read_committed,
        max_bytes,
        follower: None,
        from_any: false,
        is_rack_aware: false,
        is_again: true,
        tells_commits: false,
    };
    let mut reads = [Read::failed(ErrorCode::UnknownServerError)];
    read(core, &planned, 0..1, rules, None, &mut reads).await;
    let [read] = reads;
    read
}

/// The headers of a slice's complete batches, each with its end position, as far as they are needed
/// to acquire `records_max` new records. The slice is in the page cache, so this does not block.
fn headers(
    slice: &LogSlice,
    in_flight_end: i64,
    records_max: i64,
) -> std::io::Result<Vec<(BatchHeader, u32)>> {
    let mut found = Vec::new();
    let mut first_new = None;
    let mut window = Vec::new();
    // Where the window begins in the slice, and where the next batch does.
    let (mut base, mut at) = (0, 0);
    let len = slice.len as usize;
    while at + BATCH_OVERHEAD_BYTES <= len {
        if at + BATCH_OVERHEAD_BYTES > base + window.len() {
            base = at;
            window.resize(WALK_BYTES.min(len - at), 0);
            let read = slice.file.read_at(&mut window, slice.pos + at as u64)?;
            window.truncate(read);
        }
        let Some(header) = window.get(at - base..) else { break };
        let Ok(header) = BatchHeader::parse(header) else { break };
        let end = at + header.batch_size();
        if end > len {
            break;
        }
        let new = header.next_offset().0
            - *first_new.get_or_insert_with(|| header.base_offset.0.max(in_flight_end));
        found.push((header, u32::try_from(end).unwrap_or(u32::MAX)));
        if new >= records_max {
            break;
        }
        at = end;
    }
    Ok(found)
}

/// Takes what a consumer says of records that it has, and waits until that outlasts a crash.
pub(crate) async fn acknowledge(
    core: Rc<Core>,
    key: ShareKey,
    member: Arc<str>,
    batches: Vec<AckBatch>,
) -> Result<(), AckError> {
    let failed = |code| AckError { code, message: None };
    let partition = place(&core, key.topic, key.partition).map_err(failed)?;
    let held = open(&core, &partition, &key).await.map_err(failed)?;
    drop(partition);
    let renews = batches.iter().any(|batch| batch.types.contains(&Acknowledge::Renew));
    if renews && !allows_renewal(&core.image(), &key.group) {
        let message = Some("Renewing acquisition locks is not enabled for the group.");
        return Err(AckError { code: ErrorCode::InvalidRecordState, message });
    }
    let limits = held.limits(&core);
    let number = {
        let mut machine = held.machine.borrow_mut();
        let before = machine.next_offset(&limits);
        machine.acknowledge(core.now(), &member, &batches, &limits)?;
        core.shares.count(&batches);
        let is_more = machine.next_offset(&limits) != before;
        drop(machine);
        if is_more {
            wake(&core, &key);
        }
        held.write(&core)
    };
    held.is_written(number).await.map_err(failed)
}

/// Releases a member's records at the end of its share session. A member that has reconnected to
/// another core keeps them, because its newer session acknowledges them (KAFKA-21184).
pub(crate) fn release(core: &Rc<Core>, key: &ShareKey, member: &str, session_started: Instant) {
    let Some(held) = core.shares.held.borrow().get(key).map(Rc::clone) else { return };
    if held.members.borrow().get(member).is_some_and(|newest| *newest > session_started) {
        return;
    }
    held.members.borrow_mut().remove(member);
    let limits = held.limits(core);
    let released = held.machine.borrow_mut().release_member(member, &limits);
    if released {
        held.is_doubtful.set(true);
        held.write(core);
        wake(core, key);
    }
}
