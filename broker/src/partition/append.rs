//! Appends produced records to a partition, in the order of their requests.

use std::rc::{Rc, Weak};

use bytes::Bytes;
use protocol_compat::ErrorCode;
use protocol_compat::batch::produce::CheckedBatch;
use protocol_compat::batch::{BatchError, BatchHeader};
use storage::log::AppendError;

use super::append_queue::Turn;
use super::origin::AppendOrigin;
use super::outcome::{self, AppendTarget, refuse, reject, reject_records};
use super::{Incoming, NOTHING_APPENDED, Partition, QueuedAppend, mirrored, scan_bound};
use crate::core::Core;
use crate::net::pending_produce::ProduceError;
use crate::replica::Acks;
use crate::replica::isr::Isr;
use crate::runtime::stats::counters::Flow;
use crate::runtime::tasks::{self, Task};

/// Whoever waits for records before theirs is told to ask elsewhere.
pub(crate) fn refuse_queue(core: &Rc<Core>, partition: &Partition, code: ErrorCode) {
    let waiting = partition.queue.borrow_mut().refuse();
    for append in waiting {
        expect_retry(core, partition, &append.incoming, code);
        append.target.finish(core, Err(code.into()));
    }
}

/// Keeps the batches behind a rejected one from failing as out of order.
fn expect_retry(core: &Core, partition: &Partition, incoming: &Incoming, code: ErrorCode) {
    if let Incoming::Batch(batch) = incoming {
        outcome::expect_retry(core, partition, &batch.bytes, code);
    }
}

/// Appends records and sees to it that `target` hears of the outcome once `acks` allows.
///
/// Appends of one partition stay in order also where one must be looked into or recompressed first.
pub(crate) fn append(
    core: &Rc<Core>,
    partition: &Rc<Partition>,
    incoming: Incoming,
    acks: Acks,
    target: AppendTarget,
) {
    let _critical = tasks::Critical;
    match incoming {
        Incoming::Batch(batch)
            if batch.unfinished.is_none()
                && partition.queue.borrow().is_empty()
                && !scan_bound::holds(core, partition, batch.bytes.len()) =>
        {
            append_now(core, partition, batch, acks, target);
        }
        incoming => {
            partition.queue.borrow_mut().push(QueuedAppend { incoming, acks, target });
            run_queue(core, partition);
        }
    }
}

fn append_now(
    core: &Rc<Core>,
    partition: &Rc<Partition>,
    batch: CheckedBatch,
    acks: Acks,
    target: AppendTarget,
) {
    // The topic may have become read-only since the batch was admitted.
    let is_marker = batch.header.attributes.is_control();
    if let Some(error) = mirrored::refusal(core, partition, is_marker) {
        // The source has decided a transaction that was open when the topic became its copy.
        if is_marker && error.code == ErrorCode::PolicyViolation {
            return target.finish(core, Ok(NOTHING_APPENDED));
        }
        outcome::expect_retry(core, partition, &batch.bytes, error.code);
        return reject(core, partition, target, error);
    }
    let size = batch.bytes.len() as u64;
    let count = u64::try_from(batch.header.records_count).unwrap_or(0);
    let mut replica = partition.replica.borrow_mut();
    let (header, producer) = (batch.header, batch.header.producer_id);
    let earlier_error = || {
        let topic = (&*partition.topic.name, partition.topic.id);
        core.shared.refused.earlier_error(topic, partition.index, &header, core.now())
    };
    if producer.0 >= 0 && replica.isr().is_some() && !replica.log().knows_producer(producer) {
        if partition.first_sequences.borrow().is_ahead(producer, batch.header.base_sequence) {
            drop(replica);
            return reject(core, partition, target, ErrorCode::OutOfOrderSequenceNumber.into());
        }
        if let Some(code) = earlier_error() {
            drop(replica);
            return target.finish(core, Err(code.into()));
        }
    }
    match replica.append(batch, acks, core.wall_clock()) {
        Ok((appended, wait)) => {
            partition.first_sequences.borrow_mut().appended(producer);
            core.count(&partition.topic, Flow::MessagesIn, count);
            core.count(&partition.topic, Flow::BytesIn, size);
            scan_bound::note(core, size);
            match wait {
                None => {
                    drop(replica);
                    target.finish(core, Ok(appended));
                }
                Some(wait) => replica.wait(wait, (target, appended)),
            }
        }
        Err(error) => {
            let has_followers = replica.isr().is_some_and(Isr::has_followers);
            drop(replica);
            // A producer that has gone on with another leader is not out of order: what it has written there is not in this log.
            // A stalled broker gives up leadership before its session ends.
            if has_followers && (core.shared.is_unheard() || core.shared.progress.stall().is_some())
            {
                refuse(core, &partition.topic, target, ErrorCode::NotLeaderOrFollower.into());
                return;
            }
            // librdkafka would raise its epoch, and then write the earlier batch a second time.
            if matches!(error, AppendError::OutOfOrderSequence { .. })
                && let Some(code) = earlier_error()
            {
                return target.finish(core, Err(code.into()));
            }
            let (topic, now) = (partition.topic.id, core.now());
            core.shared.refused.note_header(topic, partition.index, &header, error.code(), now);
            if matches!(error, AppendError::Directory(_)) {
                tracing::debug!(partition = %partition.name(), %error, "append rejected");
            }
            reject(core, partition, target, ProduceError::from_append(&error));
            return;
        }
    }
    core.partitions.mark_dirty(core, partition);
}

/// A batch that this broker has made itself.
///
/// # Errors
/// The bytes do not begin with the header of a batch: a defect of ours.
pub(crate) fn trusted_batch(bytes: Bytes) -> Result<CheckedBatch, BatchError> {
    let header = BatchHeader::parse(&bytes)?;
    Ok(CheckedBatch { bytes, header, unfinished: None })
}

/// Appends from the front of the queue; what is unfinished goes to the pool first.
fn run_queue(core: &Rc<Core>, partition: &Rc<Partition>) {
    loop {
        let mut queue = partition.queue.borrow_mut();
        let Some(first) = queue.first() else { break };
        let size = first.incoming.size_bytes();
        if first.incoming.is_ready() && scan_bound::holds(core, partition, size) {
            let (core, partition, turn) =
                (Rc::clone(core), Rc::downgrade(partition), queue.begin());
            drop(queue);
            tasks::spawn(Task::Step, async move {
                append_first_later(&core, partition, size, turn).await
            });
            return;
        }
        if !first.incoming.is_ready() {
            let (incoming, turn) = (first.incoming.clone(), queue.begin());
            drop(queue);
            let (core, partition) = (Rc::clone(core), Rc::downgrade(partition));
            tasks::spawn(Task::Step, async move {
                finish_first(&core, partition, incoming, turn).await
            });
            return;
        }
        let Some(QueuedAppend { incoming, acks, target }) = queue.take_first() else { break };
        drop(queue);
        if let Incoming::Batch(batch) = incoming {
            append_now(core, partition, batch, acks, target);
        }
    }
    partition.stepped.notify_waiters();
}

/// Appends the first in the queue once the checkpoints have caught up, and goes on.
async fn append_first_later(core: &Rc<Core>, partition: Weak<Partition>, size: usize, turn: Turn) {
    scan_bound::wait(core, &partition, size).await;
    let Some(partition) = partition.upgrade() else { return };
    let first = partition.queue.borrow_mut().finished(turn);
    if let Some(QueuedAppend { incoming: Incoming::Batch(batch), acks, target }) = first {
        append_now(core, &partition, batch, acks, target);
        run_queue(core, &partition);
    }
}

/// Charges the bytes by which a client's records have grown since they were admitted.
fn take_growth(partition: &Partition, bytes: usize) -> bool {
    let need = AppendOrigin::Client.checks(partition.topic.rules).need;
    bytes == 0 || partition.space.take_for(need, bytes as u64)
}

/// Makes a batch of what is the first in the queue, appends it, and goes on.
async fn finish_first(core: &Rc<Core>, partition: Weak<Partition>, incoming: Incoming, turn: Turn) {
    let size = incoming.size_bytes();
    scan_bound::wait(core, &partition, size).await;
    let codec = match &incoming {
        Incoming::Batch(batch) => batch.header.attributes.codec(),
        Incoming::Messages { .. } => None,
    };
    let Some(topic) = partition.upgrade().map(|it| Rc::clone(&it.topic)) else {
        return;
    };
    let ids = topic.schema_ids.to_collect();
    let (max_bytes, job) = (core.config().socket_request_max_bytes, |it| incoming.finish(it, ids));
    let done = match core.shared.memory.convert(&core.shared.pool, size, max_bytes, job).await {
        Ok(Ok((Some(batch), ids))) if ids.is_wanted() => {
            Ok(ids.verify(core, &topic).await.map(|()| Some(batch)))
        }
        done => done.map(|it| it.map(|(batch, _)| batch)),
    };
    // Gone, if it was closed meanwhile: its queue has been answered.
    let Some(partition) = partition.upgrade() else { return };
    // Another leader was there meanwhile, and its producer has heard of it.
    let first = partition.queue.borrow_mut().finished(turn);
    let Some(QueuedAppend { incoming, acks, target }) = first else { return };
    match done {
        Ok(Ok(Some(batch))) if !take_growth(&partition, batch.bytes.len().saturating_sub(size)) => {
            outcome::refuse_for_space(core, &partition, &batch.bytes, target);
        }
        Ok(Ok(Some(batch))) => {
            if batch.header.attributes.codec() != codec {
                let count = u64::try_from(batch.header.records_count).unwrap_or(0);
                core.count(&partition.topic, Flow::ProduceConversions, count);
            }
            append_now(core, &partition, batch, acks, target);
        }
        Ok(Ok(None)) => target.finish(core, Ok(NOTHING_APPENDED)),
        Ok(Err(error)) => {
            expect_retry(core, &partition, &incoming, error.code);
            reject_records(core, &partition, target, size, error);
        }
        Err(_) => {
            expect_retry(core, &partition, &incoming, ErrorCode::NotLeaderOrFollower);
            target.finish(core, Err(ErrorCode::NotLeaderOrFollower.into()));
        }
    }
    run_queue(core, &partition);
}
