//! What a connection holds of the memory budget, and when it must give it up.
//!
//! A request is admitted whole before the rest of it is read, so an admitted request can always be
//! completed. Every connection may read and send [`FREE_BYTES`] without waiting, which keeps
//! heartbeats going. A connection that holds memory without progress is closed, but only while
//! that memory is needed.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::io;
use std::rc::Rc;
use std::time::{Duration, Instant};

use super::connection::PeerKind;
use super::cost::Cost;
use super::transport::Reader;
use crate::runtime::budget::{Account, Budget, Kind, LocalCharge};
use crate::runtime::clock::monotonic;

/// Requests and responses up to this size never wait for memory.
pub(crate) const FREE_BYTES: usize = 2 << 10;
/// Requests up to this size do not wait behind larger ones.
const SMALL_BYTES: usize = 64 << 10;
/// Larger requests may fill only half of the share for requests.
const LARGE_BYTES: usize = 4 << 20;
/// A request that needs less than this to be decoded and answered does not wait for it.
pub(super) const CHEAP_BYTES: usize = 16 << 10;
/// The task and the state of a connection, and those of its TLS session.
const CONNECTION_BYTES: usize = 4 << 10;
const TLS_SESSION_BYTES: usize = 24 << 10;
/// How long a peer may transfer nothing while its memory is needed.
pub(crate) const SILENCE_MAX: Duration = Duration::from_secs(3);
/// How long a request or a response may hold memory that is needed.
pub(crate) const HOLD_MAX: Duration = Duration::from_secs(5);

/// Why a connection is closed to free its memory or its files.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum Eviction {
    #[error("incomplete request timed out while request memory was exhausted")]
    IncompleteRequest,
    #[error("waiting request timed out while request memory was exhausted")]
    WaitingRequest,
    #[error("the client did not read its responses while response memory was exhausted")]
    UnreadResponse,
    #[error("the client did not read its responses while the file cache was exhausted")]
    UnreadFiles,
}

/// When a transfer began, and when it last advanced.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Transfer {
    began: Instant,
    advanced: Instant,
}

impl Transfer {
    pub(crate) fn new(now: Instant) -> Self {
        Self { began: now, advanced: now }
    }

    pub(crate) fn advance(&mut self, now: Instant) {
        self.advanced = now;
    }

    fn is_silent(&self, now: Instant) -> bool {
        now.saturating_duration_since(self.advanced) > SILENCE_MAX
    }

    pub(crate) fn is_overdue(&self, now: Instant) -> bool {
        self.is_silent(now) || now.saturating_duration_since(self.began) > HOLD_MAX
    }
}

#[derive(Clone, Copy, Debug)]
enum Stage {
    /// The connection has no request, or waits for memory.
    Blameless,
    Receiving(Transfer),
    Handling(Instant),
}

/// The charges of one request.
#[derive(Debug, Default)]
pub(crate) struct RequestCharges {
    frame: Option<LocalCharge>,
    decoded: Option<LocalCharge>,
    response: Option<LocalCharge>,
}

/// The charges of one connection.
#[derive(Debug)]
pub(crate) struct ConnectionMemory {
    account: Rc<Account>,
    _fixed: LocalCharge,
    read_buffer: RefCell<LocalCharge>,
    request: RefCell<RequestCharges>,
    stage: Cell<Stage>,
    unsent: RefCell<Option<LocalCharge>>,
    /// Set while the socket is full.
    sending: Cell<Option<Transfer>>,
}

impl ConnectionMemory {
    pub(super) fn new(account: &Rc<Account>, has_tls: bool) -> Self {
        let fixed = CONNECTION_BYTES + if has_tls { TLS_SESSION_BYTES } else { 0 };
        Self {
            account: Rc::clone(account),
            _fixed: account.force(Kind::Connection, fixed),
            read_buffer: RefCell::new(account.force(Kind::ReadBuffer, 0)),
            request: RefCell::default(),
            stage: Cell::new(Stage::Blameless),
            unsent: RefCell::default(),
            sending: Cell::default(),
        }
    }

    fn budget(&self) -> &Budget {
        self.account.budget()
    }

    /// Reads once from the socket, as much as the budget allows. Returns 0 at the end of the
    /// stream. `input` must not have a complete frame.
    pub(super) async fn fill(&self, input: &mut Reader, is_broker: bool) -> io::Result<usize> {
        if input.buffered_bytes() == 0 {
            self.read_buffer.borrow_mut().resize(0);
            self.stage.set(Stage::Blameless);
            input.wait_idle().await?;
        } else {
            let mut transfer = match self.stage.get() {
                Stage::Receiving(transfer) => transfer,
                Stage::Blameless | Stage::Handling(_) => Transfer::new(monotonic()),
            };
            transfer.advance(monotonic());
            self.stage.set(Stage::Receiving(transfer));
        }
        if !self.has_admitted() {
            if let Some(read) = self.read_ahead(input).await {
                return read;
            }
            Box::pin(self.admit(input.claimed_size(), input.is_produce(), is_broker)).await;
            self.stage.set(Stage::Receiving(Transfer::new(monotonic())));
            self.read_buffer.borrow_mut().resize(0);
        }
        input.fill_frame().await
    }

    /// Reads requests that are not admitted yet. Returns `None` if the next one must be admitted.
    async fn read_ahead(&self, input: &mut Reader) -> Option<io::Result<usize>> {
        let have = input.buffered_bytes();
        if have >= FREE_BYTES && input.claimed_size() > SMALL_BYTES {
            return None;
        }
        poll_fn(|context| {
            let mut charge = self.read_buffer.borrow_mut();
            let mut size = input.read_ahead_bytes();
            if !charge.try_resize(have + size) {
                size = FREE_BYTES.saturating_sub(have);
            }
            if size == 0 {
                return None.into();
            }
            let read = input.poll_fill(context, size);
            input.shrink(FREE_BYTES);
            charge.resize(input.buffered_bytes());
            read.map(Some)
        })
        .await
    }

    /// Whether the current request has been admitted.
    fn has_admitted(&self) -> bool {
        self.request.borrow().frame.is_some()
    }

    /// Whether a complete Produce request must pass [`Self::admit`]. A small request of an
    /// identified client reaches [`Self::take_request`], which charges it, without waiting.
    pub(super) fn needs_admission(&self, size: usize, peer: PeerKind) -> bool {
        let is_charged_at_once = peer == PeerKind::Client && size <= FREE_BYTES;
        !(self.has_admitted() || is_charged_at_once && self.budget().has_room(Kind::Request, size))
    }

    /// Waits until the connection may hold a request of this size.
    pub(super) async fn admit(&self, size: usize, is_produce: bool, is_broker: bool) {
        let budget = self.budget();
        let try_request = || self.account.try_charge(Kind::Request, size);
        let (charge, queue) = if is_broker && !is_produce {
            // A follower's Fetch must not wait for Produce requests, which wait for the follower.
            (None, Kind::BrokerRequest)
        } else if size > LARGE_BYTES.min(budget.bytes() / 32) {
            let fits = budget.used(Kind::Request) + size <= budget.limit(Kind::Request) / 2;
            (fits.then(try_request).flatten(), Kind::LargeRequest)
        } else if size > SMALL_BYTES || is_produce && size > budget.limit(Kind::SmallProduce) {
            (None, Kind::Request)
        } else if is_produce {
            (try_request(), Kind::SmallProduce)
        } else {
            (None, Kind::SmallRequest)
        };
        let charge = match charge {
            Some(charge) => charge,
            None => self.wait_for(queue, size).await,
        };
        if size > LARGE_BYTES {
            budget.purge_if_scarce();
        }
        self.request.borrow_mut().frame = Some(charge);
    }

    async fn wait_for(&self, kind: Kind, bytes: usize) -> LocalCharge {
        if let Some(charge) = self.account.try_charge(kind, bytes) {
            return charge;
        }
        self.stage.set(Stage::Blameless);
        let charge = self.account.charge(kind, bytes).await;
        self.stage.set(Stage::Handling(monotonic()));
        charge
    }

    /// The next request is complete.
    pub(super) fn begin_request(&self, input: &mut Reader, now: Instant) {
        self.stage.set(Stage::Handling(now));
        if self.has_admitted() {
            input.detach();
            self.read_buffer.borrow_mut().resize(input.buffered_bytes());
        }
    }

    /// Waits until the request may be decoded and answered. Brokers do not wait.
    pub(crate) async fn admit_handling(&self, mut cost: Cost, is_produce: bool, is_broker: bool) {
        // Producers fill `Kind::Request` in normal operation. A JoinGroup or a long poll leaves
        // that share, so that their back-pressure does not close its connection.
        let frame = self.request.borrow().frame.as_ref().map(|it| (it.kind(), it.bytes()));
        let moved = frame.filter(|(kind, _)| *kind == Kind::Request && !is_produce);
        cost.decoded_bytes += moved.map_or(0, |(_, bytes)| bytes);
        let decoded = if is_broker {
            self.account.force(Kind::Replication, cost.decoded_bytes)
        } else if cost.decoded_bytes <= CHEAP_BYTES && cost.response_bytes <= CHEAP_BYTES {
            self.account.force(Kind::Connection, cost.decoded_bytes)
        } else {
            if cost.response_bytes > 0 {
                // Responses that need no admission may always use some of the share.
                let bytes = cost.response_bytes.min(self.budget().limit(Kind::Response) / 2);
                let mut response = self.wait_for(Kind::Response, bytes).await;
                response.resize(if cost.may_wait { 0 } else { cost.response_bytes });
                self.request.borrow_mut().response = Some(response);
            }
            self.wait_for(Kind::Decoded, cost.decoded_bytes).await
        };
        let mut request = self.request.borrow_mut();
        request.decoded = Some(decoded);
        if let Some(frame) = request.frame.as_mut().filter(|_| moved.is_some()) {
            frame.resize(0);
        }
    }

    /// Hands the charges of a Produce request to its deferred response.
    pub(crate) fn take_request(&self, held_bytes: usize) -> RequestCharges {
        let mut charges = self.request.take();
        match &mut charges.frame {
            Some(frame) => frame.resize(held_bytes),
            none => *none = Some(self.account.force(Kind::Request, held_bytes)),
        }
        charges
    }

    pub(super) fn end_request(&self) {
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
    pub(super) fn sent(&self, is_full: bool, now: Instant) {
        let mut transfer = self.sending.get().unwrap_or_else(|| Transfer::new(now));
        transfer.advance(now);
        self.sending.set(is_full.then_some(transfer));
    }

    /// Whether the socket is full and the peer has read nothing for [`SILENCE_MAX`].
    pub(super) fn has_stopped_reading(&self, now: Instant) -> bool {
        self.sending.get().is_some_and(|transfer| transfer.is_silent(now))
    }

    /// Whether the connection must send its responses before it handles another request.
    pub(super) fn must_drain(&self) -> bool {
        self.unsent.borrow().as_ref().is_some_and(|charge| self.is_needed(charge.kind()))
    }

    /// Whether responses should be read from their files in small steps.
    pub(super) fn is_response_memory_low(&self) -> bool {
        self.budget().used(Kind::Response) > self.budget().limit(Kind::Response) / 2
    }

    /// Whether the responses to other clients already overdraw their share by half. The size of a
    /// response is not always known in advance, so this is what bounds them in the end.
    pub(super) fn is_overflowing(&self) -> bool {
        let (used, limit) =
            (self.budget().used(Kind::Response), self.budget().limit(Kind::Response));
        self.unsent.borrow().as_ref().is_some_and(|own| {
            own.kind() == Kind::Response
                && own.bytes() > SMALL_BYTES
                && used.saturating_sub(own.bytes()) > limit + limit / 2
        })
    }

    fn is_needed(&self, kind: Kind) -> bool {
        is_needed(self.budget(), kind)
    }

    /// Why the connection must be closed now, if it must.
    pub(super) fn eviction(&self, now: Instant) -> Option<Eviction> {
        let blocks = |charge: Option<&LocalCharge>, least| {
            charge.is_some_and(|it| it.bytes() >= least && self.is_needed(it.kind()))
        };
        if let Some(transfer) = self.sending.get()
            && transfer.is_overdue(now)
        {
            let unsent = self.unsent.borrow();
            let is_silent = transfer.is_silent(now);
            let unsent = unsent.as_ref().filter(|it| is_silent || it.kind() == Kind::Response);
            if blocks(unsent, if is_silent { FREE_BYTES } else { SMALL_BYTES }) {
                return Some(Eviction::UnreadResponse);
            }
        }
        let RequestCharges { frame, decoded, response } = &*self.request.borrow();
        match self.stage.get() {
            Stage::Receiving(transfer) if transfer.is_overdue(now) => {
                let read_buffer = self.read_buffer.borrow();
                blocks(frame.as_ref().or(Some(&read_buffer)), FREE_BYTES)
                    .then_some(Eviction::IncompleteRequest)
            }
            Stage::Handling(since) if now.saturating_duration_since(since) > HOLD_MAX => {
                let mut charges = [frame, decoded, response].into_iter();
                charges
                    .any(|it| blocks(it.as_ref(), FREE_BYTES))
                    .then_some(Eviction::WaitingRequest)
            }
            Stage::Blameless | Stage::Receiving(_) | Stage::Handling(_) => None,
        }
    }

    /// Releases everything but the fixed cost.
    pub(super) fn clear(&self) {
        self.end_request();
        self.unsent.take();
        self.read_buffer.borrow_mut().resize(0);
    }
}

/// Whether closing a connection that holds this kind of memory would help another one.
fn is_needed(budget: &Budget, kind: Kind) -> bool {
    match kind {
        Kind::Request => [Kind::Request, Kind::SmallProduce, Kind::LargeRequest]
            .into_iter()
            .any(|kind| budget.is_exhausted(kind)),
        // Nothing waits for read buffers: without one, a connection reads in smaller steps.
        Kind::ReadBuffer => budget.used(kind) > budget.limit(kind) / 4 * 3,
        Kind::Connection => false,
        _ => budget.is_exhausted(kind),
    }
}

/// Whether [`ConnectionMemory::eviction`] can close any connection now.
pub(super) fn is_any_needed(budget: &Budget) -> bool {
    use Kind::{BrokerRequest, Decoded, ReadBuffer, Replication, Request, Response, SmallRequest};
    let kinds = [Request, SmallRequest, BrokerRequest, Response, Decoded, ReadBuffer, Replication];
    kinds.into_iter().any(|kind| is_needed(budget, kind))
}

#[cfg(test)]
mod tests {
    use std::pin::{Pin, pin};
    use std::sync::Arc;
    use std::task::{Context, Waker};

    use super::*;

    /// [`Kind::Request`] admits one request of this size.
    const SIZE: usize = 1 << 20;
    const MOMENT: Duration = Duration::from_millis(1);

    fn connections() -> [ConnectionMemory; 2] {
        let account = Account::new(Arc::new(Budget::new(100 << 20, true, SIZE / 2)), 1);
        [(); 2].map(|()| ConnectionMemory::new(&account, false))
    }

    fn is_ready(future: Pin<&mut impl Future>) -> bool {
        future.poll(&mut Context::from_waker(Waker::noop())).is_ready()
    }

    #[test]
    fn an_incomplete_request_is_closed_only_while_another_waits() {
        let ([holder, other], now) = (connections(), monotonic());
        assert!(is_ready(pin!(holder.admit(SIZE, true, false))));
        let mut transfer = Transfer::new(now);
        holder.stage.set(Stage::Receiving(transfer));
        assert_eq!(holder.eviction(now + 10 * HOLD_MAX), None, "nobody waits");

        let mut waiter = pin!(other.admit(SIZE, true, false));
        assert!(!is_ready(waiter.as_mut()));
        assert!(is_any_needed(holder.budget()));
        assert_eq!(holder.eviction(now + SILENCE_MAX), None);
        assert_eq!(holder.eviction(now + SILENCE_MAX + MOMENT), Some(Eviction::IncompleteRequest));
        assert_eq!(other.eviction(now + 10 * HOLD_MAX), None, "a waiter is not closed");

        transfer.advance(now + HOLD_MAX);
        holder.stage.set(Stage::Receiving(transfer));
        assert_eq!(holder.eviction(now + HOLD_MAX), None);
        assert_eq!(holder.eviction(now + HOLD_MAX + MOMENT), Some(Eviction::IncompleteRequest));

        holder.clear();
        assert!(is_ready(waiter));
        other.clear();
        assert_eq!(other.budget().used(Kind::Request), 0);
    }

    #[test]
    fn a_small_produce_request_skips_admission_only_while_there_is_room() {
        let [holder, other] = connections();
        assert!(!other.needs_admission(FREE_BYTES, PeerKind::Client));
        assert!(other.needs_admission(FREE_BYTES + 1, PeerKind::Client));
        assert!(other.needs_admission(1, PeerKind::Unknown));
        let charges = holder.take_request(SIZE);
        assert!(other.needs_admission(1, PeerKind::Client));
        drop(charges);
        assert!(!other.needs_admission(1, PeerKind::Client));
    }

    #[test]
    fn an_unread_response_is_closed_only_while_another_waits() {
        let ([holder, other], now) = (connections(), monotonic());
        holder.set_unsent(holder.budget().limit(Kind::Response), false);
        holder.sent(true, now);
        let late = now + SILENCE_MAX + MOMENT;
        assert_eq!(holder.eviction(late), None, "nobody waits");

        let cost = Cost { response_bytes: SIZE, ..Cost::default() };
        let mut waiter = pin!(other.admit_handling(cost, false, false));
        assert!(!is_ready(waiter.as_mut()));
        assert_eq!(holder.eviction(now + SILENCE_MAX), None);
        assert_eq!(holder.eviction(late), Some(Eviction::UnreadResponse));
        holder.clear();
        assert!(is_ready(waiter));
    }

    #[test]
    fn back_pressure_on_producers_does_not_close_a_waiting_join_group() {
        let ([member, producer], now) = (connections(), monotonic());
        assert!(is_ready(pin!(member.admit(SIZE, false, false))));
        member.stage.set(Stage::Handling(now));
        let cost = Cost { element_bytes: 512, decoded_bytes: 512, ..Cost::default() };
        assert!(is_ready(pin!(member.admit_handling(cost, false, false))));
        assert_eq!(member.budget().used(Kind::Decoded), SIZE + 512);

        assert!(is_ready(pin!(producer.admit(SIZE, true, false))));
        let next = ConnectionMemory::new(&producer.account, false);
        let mut waiter = pin!(next.admit(SIZE, true, false));
        assert!(!is_ready(waiter.as_mut()));
        assert_eq!(member.eviction(now + 10 * HOLD_MAX), None);
    }
}
