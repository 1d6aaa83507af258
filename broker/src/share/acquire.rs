//! What consumers of share groups do with one partition, on the core that owns it: take records, acknowledge, let go.

use std::ops::ControlFlow;
use std::rc::Rc;
use std::sync::Arc;

use kelda_coordinator::group::share::config::is_read_committed;
use kelda_coordinator::share::ShareKey;
use kelda_coordinator::share_partition::{AckBatch, AckError, Acquired, ReadBatch, Wanted};
use protocol_compat::ErrorCode;
use protocol_compat::batch::{BATCH_OVERHEAD_BYTES, BatchHeader};
use protocol_compat::hot::TopicRef;
use protocol_compat::hot::fetch_request::FetchPartition;
use protocol_compat::ids::{Offset, PartitionIndex, TopicId};
use storage::log::LogSlice;

use super::state::{Held, open};
use super::wake;
use crate::core::Core;
use crate::fetch::read::{Read, ReadRules, read};
use crate::fetch::session::Planned;
use crate::partition::outcome::place_error;
use crate::partition::{Partition, Place};
use crate::replica::waiters::PollRef;
use crate::runtime::placement::CoreId;

/// How often a partition is read anew because others were faster.
const TRIES_MAX: usize = 8;
/// Bytes of a slice that are read at once to find its batches.
const WALK_BYTES: usize = 16 << 10;

/// What a consumer wants of one partition.
#[derive(Clone, Debug)]
pub struct Take {
    /// Which partition, for which group.
    pub key: ShareKey,
    /// Who asks.
    pub member: Arc<str>,
    /// Bytes of records at most, but for the first batch.
    pub max_bytes: u32,
    /// How many records.
    pub wanted: Wanted,
    /// The long poll that wants to hear of news: its core, its number, and the partition's number in it.
    pub watch: Option<(CoreId, u64, u32)>,
}

/// What it gets.
#[derive(Debug)]
pub struct Taken {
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
    pub fn nothing(error: ErrorCode) -> Self {
        Self { error, slice: None, acquired: Vec::new() }
    }
}

fn place(core: &Core, topic: TopicId, index: PartitionIndex) -> Result<Rc<Partition>, ErrorCode> {
    let topic = core.partitions.topic_by_id(topic).ok_or(ErrorCode::UnknownTopicId)?;
    match topic.place(index) {
        Place::Online(partition) => Ok(partition),
        place => Err(place_error(&place)),
    }
}

/// Gives a consumer records that nobody has.
pub async fn take(core: Rc<Core>, take: Take) -> Taken {
    match try_take(&core, &take).await {
        Ok(taken) => taken,
        Err(code) => Taken::nothing(code),
    }
}

async fn try_take(core: &Rc<Core>, take: &Take) -> Result<Taken, ErrorCode> {
    let partition = place(core, take.key.topic, take.key.partition)?;
    let held = open(core, &partition, &take.key).await?;
    if let Some((from, number, index)) = take.watch {
        // Before anything is looked at, so that nothing is missed in between.
        let mailbox = core.shared.mailbox(from).clone();
        let poll = PollRef::Remote { mailbox, core: from, number };
        partition.replica.borrow_mut().watchers().add(&poll, index);
    }
    for _ in 0..TRIES_MAX {
        if let ControlFlow::Break(taken) = take_once(core, &partition, &held, take).await? {
            return Ok(taken);
        }
    }
    Ok(Taken::nothing(ErrorCode::None))
}

async fn take_once(
    core: &Rc<Core>,
    partition: &Rc<Partition>,
    held: &Rc<Held>,
    take: &Take,
) -> Result<ControlFlow<Taken>, ErrorCode> {
    let limits = held.limits(core);
    let nothing = || Ok(ControlFlow::Break(Taken::nothing(ErrorCode::None)));
    let (log_start, end) = {
        let replica = partition.replica.borrow();
        (replica.log().log_start_offset().0, replica.log().high_watermark().0)
    };
    held.machine.borrow_mut().log_starts_at(log_start);
    let Some(from) = held.machine.borrow().next_offset(&limits) else { return nothing() };
    if from >= end {
        return nothing();
    }
    let read = read_from(core, &take.key, from, take.max_bytes).await;
    if read.error != ErrorCode::None {
        return Err(read.error);
    }
    let Some(slice) = read.slice else { return nothing() };
    let found = batches(&slice).map_err(|error| {
        tracing::error!(partition = %partition.name(), %error, "failed to read batches for share group");
        crate::partition::read_error::report_io(core, partition, error).err().unwrap_or(ErrorCode::KafkaStorageError)
    })?;
    let read: Vec<ReadBatch> = found.iter().map(|(batch, _)| *batch).collect();
    let now = core.now();
    let acquired =
        held.machine.borrow_mut().acquire(now, &take.member, from, &read, take.wanted, &limits);
    let (Some(first), Some(last)) = (acquired.first(), acquired.last()) else {
        // Others were faster, or there was nothing for consumers in it.
        let next = held.machine.borrow().next_offset(&limits);
        return if next == Some(from) { nothing() } else { Ok(ControlFlow::Continue(())) };
    };
    core.shares.note(now + limits.lock);
    // Only the batches that have some of the records.
    let start = found.iter().take_while(|(batch, _)| batch.last < first.first).last();
    let start = start.map_or(0, |(_, end)| *end);
    let end =
        found.iter().find(|(batch, _)| batch.last >= last.last).map_or(slice.len, |(_, end)| *end);
    let slice = LogSlice { pos: slice.pos + u64::from(start), len: end - start, ..slice };
    Ok(ControlFlow::Break(Taken { error: ErrorCode::None, slice: Some(slice), acquired }))
}

/// Reads the batches of a partition that a share group sees.
pub(super) async fn read_from(core: &Rc<Core>, key: &ShareKey, from: i64, max_bytes: u32) -> Read {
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
        read_committed: is_read_committed(&core.image(), &key.group),
        max_bytes,
        follower: None,
        from_any: false,
        is_again: true,
        tells_commits: false,
    };
    let mut reads = [Read::failed(ErrorCode::UnknownServerError)];
    read(core, &planned, 0..1, rules, None, &mut reads).await;
    let [read] = reads;
    read
}

/// The whole batches of a slice, each with where it ends in it. What was read is in the page cache: this does not wait.
fn batches(slice: &LogSlice) -> std::io::Result<Vec<(ReadBatch, u32)>> {
    let mut found = Vec::new();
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
        let batch = ReadBatch {
            first: header.base_offset.0,
            last: header.last_offset().0,
            is_control: header.attributes.is_control(),
        };
        found.push((batch, u32::try_from(end).unwrap_or(u32::MAX)));
        at = end;
    }
    Ok(found)
}

/// Takes what a consumer says of records that it has, and waits until that outlasts a crash.
pub async fn acknowledge(
    core: Rc<Core>,
    key: ShareKey,
    member: Arc<str>,
    batches: Vec<AckBatch>,
) -> Result<(), AckError> {
    let failed = |code| AckError { code, message: None };
    let partition = place(&core, key.topic, key.partition).map_err(failed)?;
    let held = open(&core, &partition, &key).await.map_err(failed)?;
    drop(partition);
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

/// Takes back what a consumer has: it is gone.
pub fn release(core: &Rc<Core>, key: &ShareKey, member: &str) {
    let Some(held) = core.shares.held.borrow().get(key).map(Rc::clone) else { return };
    let limits = held.limits(core);
    let released = held.machine.borrow_mut().release_member(member, &limits);
    if released {
        held.write(core);
        wake(core, key);
    }
}
