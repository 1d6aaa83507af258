//! Reading partitions, on this core and on others.

use std::rc::Rc;

use bytes::Bytes;
use protocol_compat::ErrorCode;
use protocol_compat::hot::TopicRef;
use protocol_compat::hot::fetch_request::FetchPartition;
use protocol_compat::hot::fetch_response::{AbortedTransaction, EpochAndOffset};
use protocol_compat::ids::{BrokerEpoch, BrokerId, LeaderEpoch, Offset, PartitionIndex, TopicId};
use storage::disk::File;
use storage::log::{Cold, Log, LogSlice, ReadError};

use super::session::Planned;
use crate::core::Core;
use crate::partition::read_error::{report, report_io};
use crate::partition::{Partition, Place, Topic};
use crate::replica::waiters::PollRef;
use crate::replication::alter_partition;
use crate::runtime::placement::CoreId;
use crate::runtime::stats::counters::Flow;

#[doc(hidden)]
pub use crate::partition::each_partition::{check_epoch, refusal};

/// A slice shorter than this is sent without asking whether it is in memory: a tail consumer's always is.
const PROBE_MIN: u32 = 32 << 10;

/// How a request reads, the same for all of its partitions.
#[derive(Clone, Copy, Debug)]
pub struct ReadRules {
    /// Only up to the last stable offset.
    pub read_committed: bool,
    /// Most bytes of the whole answer.
    pub max_bytes: u32,
    /// The broker that fetches, and its epoch: it must be a replica.
    pub follower: Option<(BrokerId, Option<BrokerEpoch>)>,
    /// Whether a replica that does not lead may be read (KIP-392).
    pub from_any: bool,
    /// The request has read before and was counted then.
    pub is_again: bool,
    /// Whether a follower hears at once what is committed, for the consumers that read there.
    pub tells_commits: bool,
}

impl ReadRules {
    /// The place of a partition as such a reader may see it.
    fn open(self, place: Place) -> Place {
        match place {
            Place::Following(partition) if self.from_any && self.follower.is_none() => {
                Place::Online(partition)
            }
            place => place,
        }
    }
}

/// What reading one partition gave.
#[derive(Clone, Debug)]
pub struct Read {
    /// The outcome.
    pub error: ErrorCode,
    /// High watermark, -1 on errors.
    pub high_watermark: i64,
    /// Last stable offset, -1 on errors.
    pub last_stable_offset: i64,
    /// Log start, -1 on errors.
    pub log_start_offset: i64,
    /// Where the reader's log parts from ours.
    pub diverging_epoch: Option<EpochAndOffset>,
    /// For read_committed.
    pub aborted: Option<Vec<AbortedTransaction>>,
    /// The records; their first batch is whole even where that is more than was asked.
    pub slice: Option<LogSlice>,
    /// The records as old consumers read them, in the place of a slice.
    pub messages: Option<Bytes>,
    /// The replica that a consumer had better read.
    pub preferred: Option<BrokerId>,
    /// The response must not wait for `min_bytes`: a follower should learn the high watermark, or
    /// the slice stops short of its limit although more records follow.
    pub has_commits: bool,
}

impl Read {
    /// An answer with nothing but a code.
    #[must_use]
    pub fn failed(error: ErrorCode) -> Self {
        Self {
            error,
            high_watermark: -1,
            last_stable_offset: -1,
            log_start_offset: -1,
            diverging_epoch: None,
            aborted: None,
            slice: None,
            messages: None,
            preferred: None,
            has_commits: false,
        }
    }

    /// Where a log stands, without records.
    #[must_use]
    pub fn nothing_of(log: &Log) -> Self {
        Self {
            high_watermark: log.high_watermark().0,
            last_stable_offset: log.last_stable_offset().0,
            log_start_offset: log.log_start_offset().0,
            ..Self::failed(ErrorCode::None)
        }
    }

    /// Makes a follower empty its log. Any follower truncates to this diverging offset, and the
    /// missing high watermark tells a Kelda follower that it loses no committed record.
    fn compacted_past(log: &Log, epoch: LeaderEpoch) -> Self {
        let end_offset = Offset((log.log_start_offset().0 - 1).max(0));
        let diverging_epoch = Some(EpochAndOffset { epoch, end_offset });
        Self { high_watermark: -1, diverging_epoch, ..Self::nothing_of(log) }
    }

    /// Bytes of records.
    #[must_use]
    pub fn size_bytes(&self) -> u32 {
        match (&self.slice, &self.messages) {
            (Some(slice), _) => slice.len,
            (None, Some(messages)) => u32::try_from(messages.len()).unwrap_or(u32::MAX),
            (None, None) => 0,
        }
    }
}

/// A part of a request that one core owns.
#[derive(Clone, Copy, Debug)]
struct Part {
    at: u32,
    topic: TopicId,
    index: PartitionIndex,
    asked: FetchPartition,
}

/// Reads the planned partitions with these numbers into `reads`; with `poll`, watches them for news as well.
pub async fn read(
    core: &Rc<Core>,
    planned: &[Planned],
    numbers: impl Iterator<Item = u32>,
    rules: ReadRules,
    poll: Option<&PollFor>,
    reads: &mut [Read],
) {
    let mut previous: Option<(&TopicRef, Rc<Topic>)> = None;
    let mut remote: Vec<(CoreId, Vec<Part>)> = Vec::new();
    for at in numbers {
        let index = at as usize;
        let (Some(planned), true) = (planned.get(index), index < reads.len()) else { continue };
        let topic = match &planned.topic {
            named if let Some((_, topic)) = previous.take_if(|(it, _)| *it == named) => Ok(topic),
            TopicRef::Name(name) => {
                core.partitions.topic_by_name(name).ok_or(ErrorCode::UnknownTopicOrPartition)
            }
            TopicRef::Id(id) => core.partitions.topic_by_id(*id).ok_or(ErrorCode::UnknownTopicId),
        };
        let topic = match topic {
            Ok(topic) => topic,
            Err(code) => {
                reads[index] = Read::failed(code);
                continue;
            }
        };
        previous = Some((&planned.topic, Rc::clone(&topic)));
        if !rules.is_again {
            core.count(&topic, Flow::FetchRequests, 1);
        }
        let asked = planned.partition;
        match rules.open(topic.place(asked.partition)) {
            Place::Online(partition) => {
                let watch = poll.map(|poll| (&poll.local, at));
                reads[index] = read_partition(core, &partition, &asked, rules, watch).await;
            }
            Place::Remote(owner) => {
                let part = Part { at, topic: topic.id, index: asked.partition, asked };
                match remote.iter_mut().find(|(core, _)| *core == owner) {
                    Some((_, list)) => list.push(part),
                    None => remote.push((owner, vec![part])),
                }
            }
            place => {
                let code = refusal(&place, asked.current_leader_epoch);
                reads[index] = Read::failed(code);
            }
        }
    }
    for (owner, parts) in remote {
        let numbers: Vec<u32> = parts.iter().map(|part| part.at).collect();
        let watch = poll.map(|poll| RemoteWatch { core: core.id, number: poll.number });
        let read = core
            .on_core_async(owner, move |core| async move {
                let mut reads = Vec::with_capacity(parts.len());
                for part in parts {
                    reads.push(read_owned(&core, part, rules, watch).await);
                }
                reads
            })
            .await;
        match read {
            Ok(list) => {
                for (at, read) in numbers.into_iter().zip(list) {
                    reads[at as usize] = read;
                }
            }
            Err(_) => {
                for at in numbers {
                    reads[at as usize] = Read::failed(ErrorCode::NotLeaderOrFollower);
                }
            }
        }
    }
}

/// A poll as partitions of this core and of others know it.
#[derive(Clone, Debug)]
pub struct PollFor {
    /// On this core.
    pub local: PollRef,
    /// Its number, for other cores.
    pub number: u64,
}

#[derive(Clone, Copy, Debug)]
struct RemoteWatch {
    core: CoreId,
    number: u64,
}

async fn read_owned(
    core: &Rc<Core>,
    part: Part,
    rules: ReadRules,
    watch: Option<RemoteWatch>,
) -> Read {
    let Some(topic) = core.partitions.topic_by_id(part.topic) else {
        return Read::failed(ErrorCode::UnknownTopicOrPartition);
    };
    match rules.open(topic.place(part.index)) {
        Place::Online(partition) => {
            let poll = watch.map(|watch| PollRef::Remote {
                mailbox: core.shared.mailbox(watch.core).clone(),
                core: watch.core,
                number: watch.number,
            });
            let watch = poll.as_ref().map(|poll| (poll, part.at));
            read_partition(core, &partition, &part.asked, rules, watch).await
        }
        place => Read::failed(refusal(&place, part.asked.current_leader_epoch)),
    }
}

fn forget_poll(partition: &Partition, poll: &PollRef) {
    let mut replica = partition.replica.borrow_mut();
    replica.watchers().remove(poll);
    replica.follower_watchers().remove(poll);
}

/// Stops watching: the poll is over.
pub fn unwatch(core: &Rc<Core>, planned: &[Planned], poll: &PollFor) {
    let mut others: Vec<(CoreId, Vec<(TopicId, PartitionIndex)>)> = Vec::new();
    for planned in planned {
        let Some(topic) = core.partitions.topic(&planned.topic) else { continue };
        let index = planned.partition.partition;
        match topic.place(index) {
            Place::Online(partition) | Place::Following(partition) => {
                forget_poll(&partition, &poll.local);
            }
            Place::Remote(owner) => match others.iter_mut().find(|(core, _)| *core == owner) {
                Some((_, list)) => list.push((topic.id, index)),
                None => others.push((owner, vec![(topic.id, index)])),
            },
            Place::Absent | Place::NotLeader | Place::Opening | Place::Offline => {}
        }
    }
    for (owner, list) in others {
        let (from, number) = (core.id, poll.number);
        core.shared.mailbox(owner).answer(move |core| {
            let mailbox = core.shared.mailbox(from).clone();
            let poll = PollRef::Remote { mailbox, core: from, number };
            for (topic, index) in list {
                let Some(topic) = core.partitions.topic_by_id(topic) else { continue };
                if let Some(partition) = topic.place(index).here() {
                    forget_poll(partition, &poll);
                }
            }
        });
    }
    core.polls.unregister(poll.number);
}

async fn read_partition(
    core: &Rc<Core>,
    partition: &Rc<Partition>,
    asked: &FetchPartition,
    rules: ReadRules,
    watch: Option<(&PollRef, u32)>,
) -> Read {
    if let Err(code) = check_epoch(partition, asked.current_leader_epoch) {
        return Read::failed(code);
    }
    if rules.follower.is_none() {
        // A reader that takes the high watermark for the end must not end early. One that waited in vain goes on with it.
        let _ = partition.high_watermark_known().await;
    }
    let mut read = read_warm(core, partition, asked, rules, watch).await;
    if let Some(follower) = rules.follower
        && read.error == ErrorCode::None
        && read.diverging_epoch.is_none()
        // A cold read takes long: another epoch may have begun.
        && let Err(code) = check_epoch(partition, asked.current_leader_epoch)
            .and_then(|()| alter_partition::fetched(core, partition, follower, asked))
    {
        read = Read::failed(code);
    }
    read
}

async fn read_warm(
    core: &Rc<Core>,
    partition: &Rc<Partition>,
    asked: &FetchPartition,
    rules: ReadRules,
    watch: Option<(&PollRef, u32)>,
) -> Read {
    let mut is_warmed = false;
    loop {
        let gets_records = !is_held_back(core, partition, rules);
        let cold = match read_once(partition, asked, rules, watch, gets_records) {
            // The slice is probed once, so that memory pressure cannot keep the read from ending.
            Ok(read) => match read.slice.as_ref().filter(|slice| !is_warmed && is_cold(slice)) {
                None => return read,
                Some(slice) => {
                    is_warmed = true;
                    partition.replica.borrow().log().cold_slice(slice)
                }
            },
            Err(ReadError::Cold(cold)) => cold,
            Err(error) => return Read::failed(report(core, partition, &error)),
        };
        if let Err(code) = warm(core, partition, cold).await {
            return Read::failed(code);
        }
    }
}

/// Whether a part of a slice is not in the page cache. Sending it would block the core.
fn is_cold(slice: &LogSlice) -> bool {
    slice.len >= PROBE_MIN && !File::is_cached(&*slice.file, slice.pos, slice.len)
}

/// Reads and verifies cold data on the pool. After `Ok` the caller repeats its read.
async fn warm(core: &Rc<Core>, partition: &Rc<Partition>, cold: Cold) -> Result<(), ErrorCode> {
    let warmed = core.shared.pool.call_long(move || cold.warm()).await;
    let Err(cause) = warmed.map_err(|_| ErrorCode::NotLeaderOrFollower)? else { return Ok(()) };
    report_io(core, partition, cause)
}

/// The bytes of a slice; fewer if the log was truncated meanwhile. Blocks.
pub(crate) fn bytes_of(slice: &LogSlice) -> std::io::Result<Bytes> {
    let mut bytes = vec![0; slice.len as usize];
    let count = slice.file.read_at(&mut bytes, slice.pos)?;
    bytes.truncate(count);
    Ok(bytes.into())
}

/// Whether a follower must wait for records: it is filled no faster than it may be.
fn is_held_back(core: &Core, partition: &Partition, rules: ReadRules) -> bool {
    let Some((follower, _)) = rules.follower else { return false };
    let replica = partition.replica.borrow();
    let is_in_sync = replica.isr().is_some_and(|isr| isr.members().contains(&follower));
    let (throttled, own) = (partition.topic.config(), (partition.index, core.shared.node_id()));
    let throttle = &core.shared.throttles.leader;
    !throttle.wait(&throttled.throttled_leaders, own, is_in_sync, core.now()).is_zero()
}

fn read_once(
    partition: &Partition,
    asked: &FetchPartition,
    rules: ReadRules,
    watch: Option<(&PollRef, u32)>,
    gets_records: bool,
) -> Result<Read, ReadError> {
    let mut replica = partition.replica.borrow_mut();
    if replica.is_offline() {
        return Ok(Read::failed(ErrorCode::KafkaStorageError));
    }
    if let Some((poll, at)) = watch {
        let watchers =
            if rules.follower.is_some() { replica.follower_watchers() } else { replica.watchers() };
        watchers.add(poll, at);
        if rules.tells_commits {
            replica.watchers().add(poll, at);
        }
    }
    let parted = match asked.last_fetched_epoch {
        Some(epoch) => replica.parts_from(epoch, asked.fetch_offset),
        None => Ok(None),
    };
    // An empty log has no last epoch, and its request is the one that begins a copy.
    if let (Ok(None), Some((id, _))) = (parted, rules.follower)
        && replica.has_compacted_past(id, Offset(asked.log_start_offset)..asked.fetch_offset)
        && let Some(epoch) = asked.last_fetched_epoch
    {
        return Ok(Read::compacted_past(replica.log(), epoch));
    }
    let log = replica.log_mut();
    let mut read = Read::nothing_of(log);
    read.has_commits = rules.tells_commits
        && asked.high_watermark.is_some_and(|known| known < log.high_watermark());
    match parted {
        Ok(None) => {}
        Ok(parted) => {
            read.diverging_epoch = parted;
            return Ok(read);
        }
        Err(code) => return Ok(Read::failed(code)),
    }
    // During a truncation the files no longer match the log in memory.
    if log.is_cutting() {
        return Ok(read);
    }
    let end = match rules.follower {
        // A throttled follower gets no records, but learns that its offset is out of range.
        _ if !gets_records => asked.fetch_offset,
        Some(_) => log.written(),
        None if rules.read_committed => log.last_stable_offset(),
        None => log.high_watermark(),
    };
    let max = u32::try_from(asked.partition_max_bytes).unwrap_or(0).min(rules.max_bytes);
    let slice = log.read(asked.fetch_offset, max, end, true)?;
    if rules.read_committed {
        read.aborted = Some(aborted(log, asked.fetch_offset, &slice)?);
    }
    // A slice ends with its segment or at an index entry, and waiting would not extend it.
    read.has_commits |= (1..max).contains(&slice.len) && log.offset_after(&slice)? < end;
    read.slice = (slice.len > 0).then_some(slice);
    Ok(read)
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
