//! What a connection holds of the memory budget.
//!
//! ```text
//!   intake.rs    reads requests, and charges their bytes as they arrive
//!   lanes.rs     chooses the kinds of memory for a request
//!   reclaim.rs   takes memory back during a shortage
//! ```
//!
//! Every connection may read and send [`FREE_BYTES`] without waiting, which keeps heartbeats going.

mod intake;
mod lanes;
mod reclaim;
#[cfg(test)]
mod tests;

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::{Duration, Instant};

use tokio::sync::Notify;

pub(crate) use self::lanes::Sender;
use self::lanes::{History, PROMPT};
pub(crate) use self::reclaim::{Eviction, reclaim};
use super::cost::Cost;
use crate::runtime::budget::{Account, Budget, Kind, LocalCharge, Owner};

/// Requests and responses up to this size never wait for memory.
pub(crate) const FREE_BYTES: usize = 2 << 10;
/// The same for the frames of a login, which may carry a token.
pub(crate) const FREE_LOGIN_BYTES: usize = 8 << 10;
/// Requests up to this size are read ahead, and responses up to this size are always sent.
pub(crate) const SMALL_BYTES: usize = 64 << 10;
/// A request that needs less than this to be decoded and answered does not wait for it.
pub(super) const CHEAP_BYTES: usize = 16 << 10;
/// The task and the state of a connection, and those of its TLS session.
const CONNECTION_BYTES: usize = 4 << 10;
const TLS_SESSION_BYTES: usize = 24 << 10;
/// A peer that has taken this much without a pause reads promptly: socket buffers hold less.
const PROMPT_READER_BYTES: usize = 12 << 20;
/// How long a peer may transfer nothing while its memory is needed.
pub(crate) const SILENCE_MAX: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, Debug)]
enum Stage {
    /// The connection has no request, or waits for memory.
    Idle,
    /// The broker has waited for more of a request since then.
    Receiving(Instant),
    Handling,
}

/// The charges of one request.
#[derive(Debug, Default)]
pub(crate) struct RequestCharges {
    frame: Option<LocalCharge>,
    decoded: Option<LocalCharge>,
    response: Option<LocalCharge>,
    /// When the frame was admitted.
    since: Option<Instant>,
}

impl RequestCharges {
    pub(crate) fn holds_records(&self) -> bool {
        self.frame.is_some()
    }

    /// The charges that closing the connection would release.
    fn state(&self) -> impl Iterator<Item = &LocalCharge> {
        self.decoded.iter().chain(&self.response)
    }
}

/// The charges of one connection.
#[derive(Debug)]
pub(crate) struct ConnectionMemory {
    account: Rc<Account>,
    owner: Cell<Owner>,
    _fixed: LocalCharge,
    read_buffer: RefCell<LocalCharge>,
    request: RefCell<RequestCharges>,
    stage: Cell<Stage>,
    history: Cell<History>,
    /// The records of one of its Produce requests are in the log.
    written: Notify,
    /// Its long poll must end.
    poll_needed: Notify,
    unsent: RefCell<Option<LocalCharge>>,
    /// While the socket is full: when it last took bytes.
    blocked_since: Cell<Option<Instant>>,
    /// The bytes sent since the socket was last full for long.
    prompt_bytes: Cell<usize>,
}

impl ConnectionMemory {
    pub(super) fn new(account: &Rc<Account>, owner: Owner, has_tls: bool) -> Self {
        let fixed = CONNECTION_BYTES + if has_tls { TLS_SESSION_BYTES } else { 0 };
        Self {
            account: Rc::clone(account),
            owner: Cell::new(owner),
            _fixed: account.force(Kind::Connection, fixed),
            read_buffer: RefCell::new(account.force(Kind::ReadBuffer, 0)),
            request: RefCell::default(),
            stage: Cell::new(Stage::Idle),
            history: Cell::default(),
            written: Notify::new(),
            poll_needed: Notify::new(),
            unsent: RefCell::default(),
            blocked_since: Cell::default(),
            prompt_bytes: Cell::default(),
        }
    }

    fn budget(&self) -> &Budget {
        self.account.budget()
    }

    pub(super) fn set_owner(&self, owner: Owner) {
        self.owner.set(owner);
    }

    /// Waits until the request may be decoded and answered. Brokers do not wait.
    pub(crate) async fn admit_handling(&self, mut cost: Cost, is_produce: bool, is_broker: bool) {
        // A request that may wait must not keep others from being received.
        let frame = self.request.borrow().frame.as_ref().map(LocalCharge::bytes);
        cost.decoded_bytes += frame.filter(|_| !is_produce).unwrap_or(0);
        let owner = self.owner.get();
        let decoded = if is_broker {
            self.account.force(Kind::Replication, cost.decoded_bytes)
        } else if cost.decoded_bytes <= CHEAP_BYTES && cost.response_bytes <= CHEAP_BYTES {
            self.account.force(Kind::Connection, cost.decoded_bytes)
        } else {
            if cost.response_bytes > 0 {
                // Responses that need no admission may always use some of the kind.
                let bytes = cost.response_bytes.min(self.budget().limit(Kind::Response) / 2);
                let mut response = self.account.charge(Kind::Response, bytes, owner).await;
                response.resize(if cost.may_wait { 0 } else { cost.response_bytes });
                self.request.borrow_mut().response = Some(response);
            }
            self.account.charge(Kind::Decoded, cost.decoded_bytes, owner).await
        };
        let mut request = self.request.borrow_mut();
        request.decoded = Some(decoded);
        request.frame.take_if(|_| !is_produce);
    }

    fn holds_decoded(&self) -> bool {
        self.request.borrow().decoded.as_ref().is_some_and(|it| it.kind() == Kind::Decoded)
    }

    /// Whether the current request may wait for records. Long polls leave a quarter of their kind
    /// to requests that end at once.
    pub(crate) fn may_long_poll(&self) -> bool {
        !self.holds_decoded()
            || self.budget().used(Kind::Decoded) <= self.budget().capacity(Kind::Decoded) / 4 * 3
    }

    /// The longest wait of a ShareFetch request, which cannot be ended early. Only the first
    /// request of a session is large.
    pub(crate) fn share_wait_max_ms(&self) -> i32 {
        match (self.holds_decoded(), self.may_long_poll()) {
            (false, _) => i32::MAX,
            (true, true) => 500,
            (true, false) => 0,
        }
    }

    /// Returns when other requests need the memory of the current long poll.
    pub(crate) async fn is_poll_needed(&self) {
        if !self.holds_decoded() {
            std::future::pending::<()>().await;
        }
        self.poll_needed.notified().await;
    }

    /// Hands the charges of a Produce request to its deferred response.
    pub(crate) fn take_request(&self, held_bytes: usize, now: Instant) -> RequestCharges {
        let mut charges = self.request.take();
        match &mut charges.frame {
            Some(frame) => frame.resize(held_bytes),
            none => *none = Some(self.account.force(Kind::Request, held_bytes)),
        }
        charges.since.get_or_insert(now);
        self.history.update(|mut it| {
            it.unwritten_bytes += held_bytes;
            it
        });
        charges
    }

    /// The records of a Produce request are in their logs. The request keeps `kept_bytes` while it
    /// waits for followers.
    pub(crate) fn records_written(
        &self,
        charges: &mut RequestCharges,
        kept_bytes: usize,
        now: Instant,
    ) {
        let Some(frame) = charges.frame.take() else { return };
        let mut history = self.history.get();
        history.unwritten_bytes -= frame.bytes();
        history.observe(frame.bytes(), now.saturating_duration_since(charges.since.unwrap_or(now)));
        self.history.set(history);
        self.written.notify_waiters();
        match &mut charges.decoded {
            Some(decoded) => decoded.resize(kept_bytes),
            None if kept_bytes == 0 => {}
            none => *none = Some(self.account.force(Kind::Connection, kept_bytes)),
        }
    }

    pub(crate) fn end_request(&self) {
        *self.request.borrow_mut() = RequestCharges::default();
    }

    /// Charges the memory of responses that wait to be sent.
    pub(super) fn set_unsent(&self, bytes: usize, is_broker: bool) {
        let mut unsent = self.unsent.borrow_mut();
        match &mut *unsent {
            _ if bytes <= FREE_BYTES => *unsent = None,
            Some(charge) => charge.resize(bytes),
            None => {
                let kind = if is_broker { Kind::Replication } else { Kind::Response };
                *unsent = Some(self.account.force(kind, bytes));
            }
        }
    }

    /// Records that the socket took bytes, and whether it is full now.
    pub(super) fn sent(&self, bytes: usize, is_full: bool, now: Instant) {
        let blocked_since = self.blocked_since.replace(is_full.then_some(now));
        let was_slow = blocked_since.is_some_and(|it| now.saturating_duration_since(it) > PROMPT);
        self.prompt_bytes.update(|sent| if was_slow { 0 } else { sent.saturating_add(bytes) });
    }

    /// Whether the connection must send its responses before it handles another request.
    pub(super) fn must_drain(&self) -> bool {
        self.unsent.borrow().as_ref().is_some_and(|it| self.budget().is_exhausted(it.kind()))
    }

    /// Whether the state of waiting requests has overdrawn its kind, so that it must not grow.
    pub(super) fn is_state_scarce(&self) -> bool {
        self.budget().is_exhausted(Kind::Connection)
    }

    /// Whether responses should be read from their files in small steps.
    pub(super) fn is_response_memory_low(&self) -> bool {
        self.budget().used(Kind::Response) > self.budget().limit(Kind::Response) / 2
    }

    fn is_prompt_reader(&self) -> bool {
        self.prompt_bytes.get() >= PROMPT_READER_BYTES
    }

    /// The most records for a consumer's Fetch response. While responses are overdrawn, a consumer
    /// that may be slow gets small ones.
    pub(crate) fn fetch_bytes_max(&self) -> u32 {
        let is_scarce = !self.is_prompt_reader() && self.budget().is_exhausted(Kind::Response);
        if is_scarce { SMALL_BYTES as u32 / 2 } else { u32::MAX }
    }

    /// Whether the responses to other clients already overdraw their kind by half. The size of a
    /// response is not always known in advance, so this is what bounds them in the end.
    pub(super) fn is_overflowing(&self) -> bool {
        self.unsent.borrow().as_ref().is_some_and(|own| {
            let estimate = self.request.borrow().response.as_ref().map_or(0, LocalCharge::bytes);
            let others =
                || self.budget().used(Kind::Response).saturating_sub(own.bytes() + estimate);
            own.kind() == Kind::Response
                && own.bytes() > SMALL_BYTES
                && !self.is_prompt_reader()
                && others() > self.budget().capacity(Kind::Response) / 2 * 3
        })
    }

    /// Releases everything but the fixed cost.
    pub(super) fn clear(&self) {
        self.end_request();
        self.unsent.take();
        self.read_buffer.borrow_mut().resize(0);
    }
}
