//! The rules and the result of reading a partition, and the removal of watches.

use std::rc::Rc;

use bytes::Bytes;
use protocol_compat::ErrorCode;
use protocol_compat::hot::TopicRef;
use protocol_compat::hot::fetch_response::{AbortedTransaction, EpochAndOffset};
use protocol_compat::ids::{BrokerEpoch, BrokerId, LeaderEpoch, Offset, PartitionIndex, TopicId};
use storage::log::{Log, LogSlice};

use super::gather::{Visitor, Visits};
use super::session::Planned;
use super::visit::limit;
use crate::core::Core;
use crate::partition::Place;
use crate::replica::waiters::PollRef;
use crate::runtime::placement::CoreId;

/// How a request reads, the same for all of its partitions.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReadRules {
    /// Only up to the last stable offset.
    pub read_committed: bool,
    /// Most bytes of the whole answer.
    pub max_bytes: u32,
    /// The broker that fetches, and its epoch: it must be a replica.
    pub follower: Option<(BrokerId, Option<BrokerEpoch>)>,
    /// Whether a replica that does not lead may be read (KIP-392).
    pub from_any: bool,
    /// The consumer has named its rack, and this broker selects read replicas by rack.
    pub is_rack_aware: bool,
    /// The request has read before and was counted then.
    pub is_again: bool,
    /// Whether a follower hears at once what is committed, for the consumers that read there.
    pub tells_commits: bool,
}

impl ReadRules {
    /// The offset up to which the request may read a log.
    pub(super) fn end_of(&self, log: &Log) -> Offset {
        match self.follower {
            Some(_) => log.written(),
            None if self.read_committed => log.last_stable_offset(),
            None => log.high_watermark(),
        }
    }
}

/// What reading one partition gave.
#[derive(Clone, Debug)]
pub(crate) struct Read {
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
    pub(crate) fn failed(error: ErrorCode) -> Self {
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
    pub(crate) fn nothing_of(log: &Log) -> Self {
        Self {
            high_watermark: log.high_watermark().0,
            last_stable_offset: log.last_stable_offset().0,
            log_start_offset: log.log_start_offset().0,
            ..Self::failed(ErrorCode::None)
        }
    }

    /// Makes a follower empty its log. Any follower truncates to this diverging offset, and the
    /// missing high watermark tells a Kelda follower that it loses no committed record.
    pub(super) fn compacted_past(log: &Log, epoch: LeaderEpoch) -> Self {
        let end_offset = Offset((log.log_start_offset().0 - 1).max(0));
        let diverging_epoch = Some(EpochAndOffset { epoch, end_offset });
        Self { high_watermark: -1, diverging_epoch, ..Self::nothing_of(log) }
    }

    /// Bytes of records.
    #[must_use]
    pub(crate) fn size_bytes(&self) -> u32 {
        match (&self.slice, &self.messages) {
            (Some(slice), _) => slice.len,
            (None, Some(messages)) => u32::try_from(messages.len()).unwrap_or(u32::MAX),
            (None, None) => 0,
        }
    }
}

/// Reads the planned partitions with these numbers into `reads`, each up to its own limit. With
/// `poll`, each is also watched for its next change.
pub(crate) async fn read(
    core: &Rc<Core>,
    planned: &[Planned],
    numbers: impl Iterator<Item = u32>,
    rules: ReadRules,
    poll: Option<&PollFor>,
    reads: &mut [Read],
) {
    let numbers: Vec<u32> =
        numbers.filter(|at| (*at as usize) < planned.len().min(reads.len())).collect();
    let chosen: Vec<_> = numbers.iter().map(|at| planned[*at as usize].clone()).collect();
    let grants = chosen.iter().map(|it| Some(limit(&it.partition).min(rules.max_bytes)));
    let round: Vec<_> = grants.enumerate().collect();
    let mut visits = Visits::in_slots(chosen, numbers.clone());
    visits
        .run(Visitor { core, rules, poll, session: None, waits_with_records: true }, &round)
        .await;
    for (at, read) in numbers.into_iter().zip(visits.reads) {
        reads[at as usize] = read;
    }
}

/// A poll as partitions of this core and of others know it.
#[derive(Clone, Debug)]
pub(crate) struct PollFor {
    /// On this core.
    pub local: PollRef,
    /// Its number, for other cores.
    pub number: u64,
}

/// Removes the watches of a poll, and ends the poll.
pub(crate) fn unwatch(core: &Rc<Core>, planned: &[Planned], poll: &PollFor) {
    remove_watches(core, planned.iter().map(|it| (&it.topic, it.partition.partition)), poll);
    core.polls.unregister(poll.number);
}

/// Removes a poll's watches from these partitions, with one message for each other core.
pub(crate) fn remove_watches<'a>(
    core: &Core,
    partitions: impl Iterator<Item = (&'a TopicRef, PartitionIndex)>,
    poll: &PollFor,
) {
    let mut others: Vec<(CoreId, Vec<(TopicId, PartitionIndex)>)> = Vec::new();
    for (topic, index) in partitions {
        let Some(topic) = core.partitions.topic(topic) else { continue };
        match topic.place(index) {
            Place::Online(partition) | Place::Following(partition) => {
                partition.replica.borrow_mut().unwatch(&poll.local);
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
                    partition.replica.borrow_mut().unwatch(&poll);
                }
            }
        });
    }
}
