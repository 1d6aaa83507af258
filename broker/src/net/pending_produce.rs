//! The deferred response to a Produce request.

use std::borrow::Cow;
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::{Duration, Instant};

use protocol_compat::ErrorCode;
use protocol_compat::api_table::Api;
use protocol_compat::batch::{BatchError, RecordError};
use protocol_compat::hot::TopicRef;
use protocol_compat::hot::produce::{ProducePartitionResponse, ProduceResponse, encode_response};
use storage::log::{AppendError, Appended};

use super::connection::Connection;
use super::context::PRODUCE;
use super::error_table::translate;
use super::leaders::name_leaders;
use super::memory::RequestCharges;
use super::replies::PlaceId;
use crate::core::Core;
use crate::quota::{self, ClientLimits};
use crate::runtime::clock::monotonic;

/// What a client needs to take an answer in.
const SENT_WITHIN: Duration = Duration::from_millis(2);

/// Why a partition's records were not taken.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct ProduceError {
    /// The code of the partition.
    pub code: ErrorCode,
    /// What is wrong, in words.
    pub message: Option<Cow<'static, str>>,
    /// The records that are to blame.
    pub record_errors: Vec<RecordError>,
}

impl From<ErrorCode> for ProduceError {
    fn from(code: ErrorCode) -> Self {
        Self { code, message: None, record_errors: Vec::new() }
    }
}

impl From<BatchError> for ProduceError {
    fn from(error: BatchError) -> Self {
        Self {
            code: error.code,
            message: Some(Cow::Owned(error.message)),
            record_errors: error.record_errors,
        }
    }
}

impl ProduceError {
    /// The answer to a refused append.
    #[must_use]
    pub(crate) fn from_append(error: &AppendError) -> Self {
        Self {
            code: error.code(),
            message: Some(Cow::Owned(error.to_string())),
            record_errors: Vec::new(),
        }
    }

    pub(crate) fn text(code: ErrorCode, message: &'static str) -> Self {
        Self { code, message: Some(Cow::Borrowed(message)), record_errors: Vec::new() }
    }
}

/// A Produce request whose partitions have not all told their outcome.
#[derive(Debug)]
pub(crate) struct PendingProduce {
    pub(crate) connection: Rc<Connection>,
    pub(crate) place: PlaceId,
    pub(crate) version: i16,
    pub(crate) correlation_id: i32,
    /// False with `acks=0`.
    pub(crate) expects_response: bool,
    pub(crate) began: Instant,
    /// How long after the request before it this one came, while this broker hands over.
    pub(crate) pace: Duration,
    /// When the rest is answered with REQUEST_TIMED_OUT.
    pub deadline: Instant,
    /// Parts that have not told their outcome, also of a request that was answered.
    pub(crate) remaining: Cell<u32>,
    pub(crate) is_answered: Cell<bool>,
    pub(crate) size_bytes: usize,
    pub(crate) held_bytes: usize,
    pub(crate) charges: RefCell<RequestCharges>,
    pub(crate) unwritten: RefCell<Unwritten>,
    pub(crate) response: RefCell<ProduceResponse>,
}

/// Counts the parts of a request whose records are still in memory.
#[derive(Debug)]
pub(crate) struct Unwritten {
    count: usize,
    parts: usize,
    /// The parts that were written before their outcome. Empty until that happens.
    is_written: Vec<bool>,
}

impl Unwritten {
    pub(crate) fn new(parts: usize) -> Self {
        Self { count: parts, parts, is_written: Vec::new() }
    }

    /// A part is in its log, or has ended. Returns whether it was the last one.
    fn remove(&mut self, at: usize, has_ended: bool) -> bool {
        if self.count == 0 || self.is_written.get(at) == Some(&true) {
            return false;
        }
        self.count -= 1;
        if self.count > 0 && !has_ended {
            self.is_written.resize(self.parts, false);
            self.is_written[at] = true;
        }
        self.count == 0
    }
}

impl PendingProduce {
    pub(crate) fn set(
        self: &Rc<Self>,
        core: &Rc<Core>,
        at: u32,
        result: Result<Appended, ProduceError>,
    ) {
        if !self.is_answered.get()
            && let Some(partition) = self.response.borrow_mut().partitions.get_mut(at as usize)
        {
            fill(partition, result);
        }
        if self.remaining.get() > 1 && self.unwritten.borrow_mut().remove(at as usize, true) {
            self.release_records(core);
        }
        self.part_ended(core);
    }

    /// The records of a part are in the leader's log, and wait for its followers.
    pub(crate) fn written(&self, core: &Core, at: u32) {
        if self.unwritten.borrow_mut().remove(at as usize, false) {
            self.release_records(core);
        }
    }

    fn release_records(&self, core: &Core) {
        for span in &mut self.response.borrow_mut().topics {
            if let TopicRef::Name(name) = &mut span.topic {
                // A name that points into the request would keep all of it in memory.
                *name = name.to_string().into();
            }
        }
        core.in_flight.remove(self.size_bytes);
        let kept_bytes = self.held_bytes - self.size_bytes;
        self.connection.memory.records_written(
            &mut self.charges.borrow_mut(),
            kept_bytes,
            core.now(),
        );
    }

    /// Whether no client waits for the response any more.
    pub(crate) fn is_abandoned(&self) -> bool {
        self.is_answered.get() || self.connection.is_closed()
    }

    pub(crate) fn part_ended(self: &Rc<Self>, core: &Rc<Core>) {
        let remaining = self.remaining.get() - 1;
        self.remaining.set(remaining);
        if remaining == 0 {
            let mut charges = self.charges.take();
            let released = if charges.holds_records() { 0 } else { self.size_bytes };
            core.in_flight.remove(self.held_bytes - released);
            self.connection.memory.records_written(&mut charges, 0, core.now());
            self.answer(core);
        }
    }

    /// Answers with what is known; the rest keeps REQUEST_TIMED_OUT, with which it began.
    pub(crate) fn time_out(self: &Rc<Self>, core: &Rc<Core>) {
        if !self.is_answered.get() {
            core.abandon_requests([Rc::downgrade(self)]);
        }
        self.answer(core);
    }

    fn count(&self, core: &Core, response: &ProduceResponse) {
        let (counters, now) = (&core.counters, core.now());
        let total = now.saturating_duration_since(self.began);
        // Appending takes no time that the core's clock could tell: all of it is waiting.
        counters.answered(PRODUCE, self.version, now, Duration::ZERO, total);
        let codes = response.partitions.iter().map(|part| part.error_code);
        counters.told_each(PRODUCE, now, codes);
    }

    fn answer(self: &Rc<Self>, core: &Rc<Core>) {
        if self.is_answered.replace(true) {
            return;
        }
        let mut response = self.response.borrow_mut();
        for partition in &mut response.partitions {
            partition.error_code = translate(Api::Produce, self.version, partition.error_code);
        }
        self.count(core, &response);
        if !self.expects_response {
            let failed = response.partitions.iter().find(|p| p.error_code != ErrorCode::None);
            if let Some(partition) = failed {
                // There is no answer that could tell: the producer sees the connection end and asks for metadata.
                tracing::info!(
                    peer = %self.connection.peer.address, code = partition.error_code.name(),
                    "a request with acks=0 failed: closing the connection"
                );
                self.connection.close();
            }
            return;
        }
        // One that has more to send by now would send it here, and go on with the new leader a second later.
        let is_told = core.handover.is_on()
            && self.connection.waits_for_one()
            && self.began.elapsed() + SENT_WITHIN < self.pace;
        if core.handover.is_on() {
            self.connection.answered();
        }
        name_leaders(core, &self.connection.peer, self.version, is_told, &mut response);
        self.connection.end_produce(self.size_bytes, core.now());
        self.connection.complete(core, self.place, |out| {
            let result =
                encode_response(self.version, self.correlation_id, &response, out.buffer());
            if let Err(error) = result {
                tracing::error!(%error, "failed to encode Produce response");
                self.connection.close();
            }
        });
    }
}

impl PendingProduce {
    /// Tells the client to wait where it went over a limit, and sees to it that it does.
    pub(crate) fn throttle(&self, limits: &ClientLimits) {
        let now = monotonic();
        let mut wait = limits.produced(now, self.size_bytes);
        if self.expects_response {
            wait = wait.max(limits.worked(now));
        }
        self.response.borrow_mut().throttle_time_ms = quota::millis(wait);
        self.connection.mute(now, wait);
    }
}

fn fill(partition: &mut ProducePartitionResponse, result: Result<Appended, ProduceError>) {
    match result {
        Ok(appended) => {
            partition.error_code = ErrorCode::None;
            partition.base_offset = appended.base_offset.0;
            partition.log_append_time_ms = appended.log_append_time.map_or(-1, |time| time.0);
            partition.log_start_offset = appended.log_start_offset.0;
        }
        Err(error) => {
            partition.error_code = error.code;
            partition.error_message = error.message;
            partition.record_errors = error.record_errors;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Unwritten;

    #[test]
    fn each_part_counts_once() {
        let mut parts = Unwritten::new(3);
        let steps = [(0, true), (1, false), (1, true), (2, false), (2, true)];
        let is_last = steps.map(|(at, has_ended)| parts.remove(at, has_ended));
        assert_eq!(is_last, [false, false, false, true, false]);
    }
}
