//! Delivers the outcome of an append to the request that waits for it, on any core.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeSet, HashMap};
use std::rc::{Rc, Weak};

use foldhash::fast::FixedState;
use protocol_compat::ErrorCode;
use protocol_compat::batch::BatchError;
use protocol_compat::ids::Offset;
use storage::log::Appended;
use tokio::sync::oneshot;

use super::{Partition, Place, Topic};
use crate::core::Core;
use crate::net::pending_produce::{PendingProduce, ProduceError};
use crate::runtime::placement::CoreId;
use crate::runtime::stats::counters::Flow;

/// Whom the outcome of an append is told.
#[derive(Debug)]
pub(crate) enum AppendTarget {
    /// A request on this core.
    Local {
        /// The request.
        pending: Rc<PendingProduce>,
        /// Which of its partitions.
        at: u32,
    },
    /// A request on another core.
    Remote {
        /// That core.
        core: CoreId,
        /// Its number for the request.
        request: u64,
        /// Which of its partitions.
        at: u32,
    },
    /// This broker itself.
    Own(oneshot::Sender<Result<Appended, ErrorCode>>),
}

impl AppendTarget {
    /// This broker itself, and the outcome that it waits for.
    pub(crate) fn own() -> (Self, impl Future<Output = Result<Appended, ErrorCode>>) {
        let (sender, outcome) = oneshot::channel();
        let outcome = async { outcome.await.unwrap_or(Err(ErrorCode::NotLeaderOrFollower)) };
        (Self::Own(sender), outcome)
    }

    /// Tells the outcome.
    pub(crate) fn finish(self, core: &Rc<Core>, result: Result<Appended, ProduceError>) {
        self.deliver(core, result, None);
    }

    /// Reports that the records are in the leader's log. The outcome follows later.
    pub(super) fn written(&self, core: &Rc<Core>) {
        match *self {
            Self::Local { ref pending, at } => pending.written(core, at),
            Self::Remote { core: to, request, at } => {
                core.remote
                    .push_outcome(to, Outcome { request, at, result: None, log_start: None });
                core.turn.wake();
            }
            Self::Own(_) => {}
        }
    }

    fn deliver(
        self,
        core: &Rc<Core>,
        result: Result<Appended, ProduceError>,
        log_start: Option<Offset>,
    ) {
        match self {
            Self::Local { pending, at } => complete(core, &pending, at, result, log_start),
            Self::Remote { core: to, request, at } => {
                core.remote
                    .push_outcome(to, Outcome { request, at, result: Some(result), log_start });
                core.turn.wake();
            }
            Self::Own(waiting) => {
                let _ = waiting.send(result.map_err(|error| error.code));
            }
        }
    }
}

/// What an owner tells about a part of another core's request.
#[derive(Debug)]
pub(crate) struct Outcome {
    request: u64,
    at: u32,
    /// `None` if the records are only written so far.
    result: Option<Result<Appended, ProduceError>>,
    /// The log start offset that accompanies an error.
    log_start: Option<Offset>,
}

/// Requests of this core that wait for other cores, and what this core has to tell others.
#[derive(Debug, Default)]
pub(crate) struct RemoteProduces {
    next: Cell<u64>,
    waiting: RefCell<HashMap<u64, (Rc<PendingProduce>, u32), FixedState>>,
    outcomes: RefCell<Vec<(CoreId, Vec<Outcome>)>>,
    /// Requests that timed out or lost their connection before all of their outcomes came.
    abandoned: RefCell<Vec<Weak<PendingProduce>>>,
}

impl RemoteProduces {
    pub(crate) fn register(&self, pending: Rc<PendingProduce>, parts: u32) -> u64 {
        let number = self.next.get();
        self.next.set(number + 1);
        self.waiting.borrow_mut().insert(number, (pending, parts));
        number
    }

    pub(crate) fn cancel(&self, request: u64) {
        self.waiting.borrow_mut().remove(&request);
    }

    pub(crate) fn abandon(&self, requests: impl IntoIterator<Item = Weak<PendingProduce>>) {
        self.abandoned.borrow_mut().extend(requests);
    }

    /// The numbers under which other cores know the abandoned requests, or `None` if no abandoned
    /// request waits on any core.
    pub(super) fn abandoned(&self) -> Option<BTreeSet<u64>> {
        let mut abandoned = self.abandoned.borrow_mut();
        abandoned.retain(|pending| pending.strong_count() > 0);
        if abandoned.is_empty() {
            abandoned.shrink_to_fit();
            return None;
        }
        let waiting = self.waiting.borrow();
        Some(
            waiting
                .iter()
                .filter(|(_, it)| it.0.is_abandoned())
                .map(|(number, _)| *number)
                .collect(),
        )
    }

    fn push_outcome(&self, to: CoreId, outcome: Outcome) {
        let mut outcomes = self.outcomes.borrow_mut();
        match outcomes.iter_mut().find(|(core, _)| *core == to) {
            Some((_, list)) => list.push(outcome),
            None => outcomes.push((to, vec![outcome])),
        }
    }

    /// Sends what this turn has to tell, one message for each core.
    pub(crate) fn flush(&self, core: &Rc<Core>) {
        let mut outcomes = self.outcomes.borrow_mut();
        for (to, list) in outcomes.iter_mut() {
            if !list.is_empty() {
                let list = std::mem::take(list);
                core.shared.mailbox(*to).answer(move |core| receive_outcomes(core, list));
            }
        }
    }
}

fn receive_outcomes(core: &Rc<Core>, outcomes: Vec<Outcome>) {
    for Outcome { request, at, result, log_start } in outcomes {
        let pending = {
            let mut waiting = core.remote.waiting.borrow_mut();
            let Some((pending, parts)) = waiting.get_mut(&request) else { continue };
            let pending = Rc::clone(pending);
            *parts -= u32::from(result.is_some());
            if *parts == 0 {
                waiting.remove(&request);
            }
            pending
        };
        match result {
            Some(result) => complete(core, &pending, at, result, log_start),
            None => pending.written(core, at),
        }
    }
}

fn complete(
    core: &Rc<Core>,
    pending: &Rc<PendingProduce>,
    at: u32,
    result: Result<Appended, ProduceError>,
    log_start: Option<Offset>,
) {
    if let Some(log_start) = log_start
        && let Some(partition) = pending.response.borrow_mut().partitions.get_mut(at as usize)
    {
        partition.log_start_offset = log_start.0;
    }
    pending.set(core, at, result);
}

/// [`refuse_records`] for records that reached their partition.
pub(crate) fn reject_records(
    core: &Rc<Core>,
    partition: &Partition,
    target: AppendTarget,
    size_bytes: usize,
    error: BatchError,
) {
    if error.code == ErrorCode::MessageTooLarge {
        core.count(&partition.topic, Flow::BytesRejected, size_bytes as u64);
    }
    reject(core, partition, target, error.into());
}

/// [`refuse`] for records that reached their partition. A failed request gets the log start offset,
/// from which a producer can tell whether retention has removed its earlier batches.
pub(crate) fn reject(
    core: &Rc<Core>,
    partition: &Partition,
    target: AppendTarget,
    error: ProduceError,
) {
    let log_start = count_error(core, &partition.topic, error.code)
        .then(|| partition.replica.borrow().log().log_start_offset());
    target.deliver(core, Err(error), log_start);
}

/// Tells that records were not taken, and counts it as Kafka does: what a client could not know before is no failure of its
/// request.
pub(crate) fn refuse(core: &Rc<Core>, topic: &Topic, target: AppendTarget, error: ProduceError) {
    count_error(core, topic, error.code);
    target.finish(core, Err(error));
}

/// Gives the batches that are in flight behind a rejected one the same error, if it is retriable.
pub(crate) fn expect_retry(core: &Core, partition: &Partition, batch: &[u8], code: ErrorCode) {
    core.shared.refused.note(partition.topic.id, partition.index, batch, code, core.now());
}

/// Rejects a batch at the low-space mark.
pub(crate) fn refuse_for_space(
    core: &Rc<Core>,
    partition: &Partition,
    batch: &[u8],
    target: AppendTarget,
) {
    core.shared.metrics.low_space_refusals.inc();
    expect_retry(core, partition, batch, ErrorCode::KafkaStorageError);
    let error = ProduceError::text(
        ErrorCode::KafkaStorageError,
        "free space in the log directory is below kelda.low.space.bytes",
    );
    refuse(core, &partition.topic, target, error);
}

/// Returns whether the error counts as a failed request.
fn count_error(core: &Core, topic: &Topic, code: ErrorCode) -> bool {
    match code {
        ErrorCode::UnknownTopicOrPartition
        | ErrorCode::NotLeaderOrFollower
        | ErrorCode::MessageTooLarge
        | ErrorCode::RecordListTooLarge
        | ErrorCode::KafkaStorageError => false,
        ErrorCode::CorruptMessage => {
            core.counters.invalid_crc.set(core.counters.invalid_crc.get() + 1);
            false
        }
        _ => {
            core.count(topic, Flow::FailedProduceRequests, 1);
            true
        }
    }
}

/// The code for a partition that is not led on this core.
#[must_use]
pub(crate) fn place_error(place: &Place) -> ErrorCode {
    match place {
        Place::Absent => ErrorCode::UnknownTopicOrPartition,
        Place::Offline => ErrorCode::KafkaStorageError,
        Place::NotLeader
        | Place::Opening
        | Place::Remote(_)
        | Place::Online(_)
        | Place::Following(_) => ErrorCode::NotLeaderOrFollower,
    }
}
