//! One client connection: cuts frames, hands them to the APIs, sends answers in order.
//!
//! The connection's task handles requests one after another and waits for each, as Kafka mutes a channel; only Produce is
//! answered later, from the owner of its partitions, while the next requests are read. Sending is the turn's: answers of
//! one turn leave in one system call. A task of its own waits where the socket is full.

mod revocation;
mod sending;

use std::cell::{Cell, OnceCell, RefCell};
use std::net::SocketAddr;
use std::rc::{Rc, Weak};
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use bytes::Bytes;
use kelda_config::SecurityProtocol;
use protocol_compat::frame::other_protocol;
use tokio::sync::Notify;
use tokio::task::AbortHandle;

use super::authenticator::{self, Authenticator, Verdict};
use super::context::{is_fetch, is_produce};
use super::coordinator_use::CoordinatorUse;
use super::grants::Grants;
use super::limits::Admitted;
use super::memory::{CHEAP_BYTES, ConnectionMemory, Eviction, Sender};
use super::pending_produce::PendingProduce;
use super::principal::Principal;
use super::replies::{PlaceId, Replies};
use super::software::Software;
use super::transport::{QueueWriter, Reader};
use super::window::ProduceWindow;
use crate::core::Core;
use crate::quota::ClientLimits;
use crate::runtime::budget::Owner;
use crate::runtime::clock::monotonic;
use crate::runtime::host::{self, OwnedWriteHalf, TcpStream};
use crate::runtime::out_queue::OutQueue;
use crate::runtime::tasks::{self, Task};

/// Bytes that may wait to be sent before the next request is looked at.
const OUT_BYTES_MAX: usize = 4 << 20;
/// Produce requests that may wait for their partitions before the next request is looked at.
const PLACES_MAX: usize = 256;
/// So many may wait whatever memory they hold: an idempotent producer has no more in flight.
const PLACES_MIN: usize = 5;
/// How long a connection whose session has ended waits for its pending responses.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);
/// After this time, a long poll ends if its client has gone or has sent another request.
const POLL_CHECKED_AFTER: Duration = Duration::from_secs(1);
/// A peer that takes so long to send more had nothing ready.
const PAUSE: Duration = Duration::from_millis(1);

/// Why a connection ends.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CloseReason {
    /// The peer closed it.
    #[error("the peer closed the connection")]
    Eof,
    /// The socket failed.
    #[error("{0}")]
    Io(#[from] std::io::Error),
    /// A frame length that is negative or above `socket.request.max.bytes`.
    #[error("{}", frame_length(*.0))]
    FrameLength(i32),
    /// A request that cannot be read, or that is not served.
    #[error("{0}")]
    BadRequest(String),
    /// Nothing came for `connections.max.idle.ms`, or the broker stops.
    #[error("closed by the broker: idle timeout or shutdown")]
    Closed,
    /// The credential of the login is gone.
    #[error("its user was deleted, or its delegation token has expired")]
    Revoked,
}

impl CloseReason {
    /// As a metric's label has it.
    #[must_use]
    pub(crate) fn name(&self) -> &'static str {
        match self {
            Self::Eof => "eof",
            Self::Io(error) if error.kind() == std::io::ErrorKind::PermissionDenied => {
                "authentication_failed"
            }
            Self::Io(_) => "io_error",
            Self::FrameLength(_) => "frame_length",
            Self::BadRequest(_) => "bad_request",
            Self::Closed => "idle_or_stopping",
            Self::Revoked => "revoked",
        }
    }
}

fn frame_length(length: i32) -> String {
    match other_protocol(length.to_be_bytes()) {
        Some(protocol) => format!("received {protocol} on a plaintext Kafka listener"),
        None => {
            format!(
                "invalid request size {length}: must be between 0 and socket.request.max.bytes, and at most a fifth of kelda.memory.bytes if that is set"
            )
        }
    }
}

/// What is known of the peer.
#[derive(Clone, Debug)]
pub(crate) struct Peer {
    /// Where it connects from.
    pub address: SocketAddr,
    /// The same as Kafka tells it: a slash, and the address without its port.
    pub host: Arc<str>,
    /// The address it reached us by.
    pub local: SocketAddr,
    /// The listener's name, such as `PLAINTEXT`.
    pub listener: Arc<str>,
}

impl Peer {
    pub(crate) fn new(address: SocketAddr, local: SocketAddr, listener: Arc<str>) -> Self {
        Self { address, host: format!("/{}", address.ip()).into(), local, listener }
    }
}

/// Whether the peer is another broker, which the limits for clients must not keep out.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum PeerKind {
    /// The peer has sent at most ApiVersions.
    Unknown,
    /// The peer has sent only ApiVersions, with a broker's client id.
    ClaimsBroker,
    Broker,
    Client,
}

#[derive(Debug, Default)]
struct Sending {
    replies: Replies,
    window: ProduceWindow,
    out: OutQueue,
    /// A task waits until the socket is writable.
    blocked: bool,
    /// What a TLS session holds at most while the socket is full.
    encrypted_bytes: usize,
    closed: bool,
    /// The Produce requests that had no response when the connection closed.
    abandoned: Vec<Weak<PendingProduce>>,
}

/// A connection; owned by the core that serves it.
#[derive(Debug)]
pub(crate) struct Connection {
    /// Unique on this core.
    pub number: u64,
    /// The other side.
    pub peer: Peer,
    /// Set once, when authentication succeeds.
    principal: OnceCell<Principal>,
    /// Until then, when the connection is closed.
    login_deadline: Cell<Option<Instant>>,
    pub(crate) protocol: SecurityProtocol,
    pub(crate) grants: Grants,
    pub(crate) kind: Cell<PeerKind>,
    pub(crate) memory: ConnectionMemory,
    pub(crate) coordinator_use: CoordinatorUse,
    /// Held for as long as the connection's task lives.
    admitted: RefCell<Option<Admitted>>,
    writer: QueueWriter,
    sending: RefCell<Sending>,
    /// Something left: there may be room again.
    room: Notify,
    end: Notify,
    /// On the turn's list of connections to send on.
    queued: Cell<bool>,
    last_active: Cell<Instant>,
    software: RefCell<Option<Arc<Software>>>,
    limits: RefCell<Option<Rc<ClientLimits>>>,
    /// Nothing is handled until then: the client went over a limit.
    muted_until: Cell<Option<Instant>>,
    /// When the last Produce request came, while this broker hands over.
    produced: Cell<Option<Instant>>,
    /// When one was answered last.
    answered: Cell<Option<Instant>>,
    /// Bytes have come behind the request that is being handled.
    has_more: Cell<bool>,
    /// A Fetch request waits for records.
    is_polling: Cell<bool>,
    /// The last request was a Fetch or a ShareFetch.
    is_fetching: Cell<bool>,
    /// No further request is handled.
    is_revoked: Cell<bool>,
    task: RefCell<Option<AbortHandle>>,
}

/// A connection while its task lives: gone from its core with it, wherever that ends.
struct Served {
    core: Rc<Core>,
    connection: Rc<Connection>,
}

impl Drop for Served {
    fn drop(&mut self) {
        self.connection.shut();
        self.connection.memory.clear();
        self.core.abandon_requests(self.connection.sending.borrow_mut().abandoned.drain(..));
        self.connection.admitted.take();
        self.core.shared.sockets.remove(self.core.id, self.connection.number);
        self.core.connections.borrow_mut().remove(&self.connection.number);
        self.core.connection_ended(self.connection.number);
        self.core.counters.closed(&self.connection.peer.listener, self.core.now());
    }
}

impl Connection {
    /// Starts serving a socket on this core.
    pub(crate) fn start(core: &Rc<Core>, stream: TcpStream, peer: Peer, mut admitted: Admitted) {
        let number = core.next_connection_number();
        // The listener may have been removed since it accepted the connection.
        let Some(listener) = core.shared.security.listener(&peer.listener) else { return };
        let (reader, writer, mut authenticator) =
            match authenticator::accept(stream, peer.address, &listener) {
                Ok(accepted) => accepted,
                Err(error) => return tracing::warn!(%error, "failed to start a TLS session"),
            };
        let login_deadline = authenticator.as_ref().map(|it| monotonic() + it.timeout());
        let writer = writer.into_queue_writer();
        if let Some(authenticator) = &mut authenticator {
            let socket = writer.handle();
            authenticator.admit(move || host::shut_down(OwnedWriteHalf::as_ref(&socket)));
        }
        core.shared.sockets.insert(core.id, number, writer.handle());
        let eviction = admitted.take_eviction();
        let owner = Owner::address(peer.address.ip());
        let connection = Rc::new(Self {
            number,
            peer,
            principal: OnceCell::new(),
            login_deadline: Cell::new(login_deadline),
            protocol: listener.protocol(),
            memory: ConnectionMemory::new(&core.memory, owner, writer.has_tls()),
            writer,
            grants: Grants::default(),
            kind: Cell::new(PeerKind::Unknown),
            admitted: RefCell::new(Some(admitted)),
            sending: RefCell::default(),
            room: Notify::new(),
            end: Notify::new(),
            queued: Cell::new(false),
            last_active: Cell::new(core.now()),
            software: RefCell::default(),
            limits: RefCell::default(),
            muted_until: Cell::default(),
            produced: Cell::default(),
            answered: Cell::default(),
            has_more: Cell::default(),
            coordinator_use: CoordinatorUse::default(),
            is_polling: Cell::default(),
            is_fetching: Cell::default(),
            is_revoked: Cell::default(),
            task: RefCell::default(),
        });
        core.connections.borrow_mut().insert(number, Rc::clone(&connection));
        core.counters.opened(&connection.peer.listener, core.now());
        let served = Served { core: Rc::clone(core), connection: Rc::clone(&connection) };
        let task = tasks::spawn(Task::Request, async move {
            let Served { core, connection } = &served;
            let reason = connection.serve(core, reader, authenticator).await;
            if connection.is_revoked.get() {
                connection.wait_for_responses().await;
                return connection.flush_last();
            }
            match &reason {
                CloseReason::Eof
                | CloseReason::Closed
                | CloseReason::Io(_)
                | CloseReason::Revoked => {
                    tracing::debug!(peer = %connection.peer.address, %reason, "connection ended");
                }
                CloseReason::FrameLength(_) | CloseReason::BadRequest(_) => {
                    if let Some(held_back) = core.closed_lines.line(core.now()) {
                        tracing::info!(peer = %connection.peer.address, %reason, held_back, "connection closed");
                    }
                }
            }
            core.shared.metrics.closed.with_label_values(&[reason.name()]).inc();
            connection.flush_last();
        });
        connection.task.replace(Some(task.abort_handle()));
        if let Some(eviction) = eviction {
            let connection = Rc::downgrade(&connection);
            tasks::spawn(Task::Request, async move {
                if eviction.await.is_ok()
                    && let Some(connection) = connection.upgrade()
                {
                    connection.abort();
                }
            });
        }
    }

    /// Records who sent the first request after ApiVersions. A client that was accepted above a
    /// connection limit waits here, or is rejected.
    pub(crate) async fn identify(&self, core: &Core, is_broker: bool) -> Result<(), CloseReason> {
        self.kind.set(if is_broker { PeerKind::Broker } else { PeerKind::Client });
        let mut admitted = self.admitted.take().ok_or(CloseReason::Closed)?;
        let is_admitted = tokio::select! {
            biased;
            is_admitted = admitted.confirm(is_broker) => is_admitted,
            () = self.end.notified() => return Err(CloseReason::Closed),
        };
        if !is_admitted {
            core.shared.metrics.refused.inc();
            if let Some(held_back) = core.closed_lines.line(monotonic()) {
                tracing::info!(peer = %self.peer.address, held_back, "connection rejected: max.connections.per.ip or connection_creation_rate reached");
            }
            return Err(CloseReason::Closed);
        }
        self.admitted.replace(Some(admitted));
        core.read_clocks();
        Ok(())
    }

    async fn serve(
        self: &Rc<Self>,
        core: &Rc<Core>,
        mut input: Reader,
        mut authenticator: Option<Box<Authenticator>>,
    ) -> CloseReason {
        if let Some(authenticator) = &mut authenticator
            && let Err(reason) = Box::pin(self.handshake(authenticator, &mut input)).await
        {
            return reason;
        }
        let limit = core.config().socket_request_max_bytes;
        let limit = limit.min(core.shared.memory.request_bytes_max());
        loop {
            loop {
                let limit = authenticator
                    .as_mut()
                    .map_or(limit, |it| it.frame_limit(input.claimed_size(), limit));
                let mut frame = match input.buffered_frame(limit) {
                    Ok(Some(frame)) => frame,
                    Ok(None) => break,
                    Err(reason) => match &mut authenticator {
                        Some(authenticator) => {
                            return Box::pin(authenticator.invalid_frame(reason)).await;
                        }
                        None => return reason,
                    },
                };
                self.memory.begin_request(&mut input, is_produce(&frame), core.now());
                self.has_more.set(input.buffered_bytes() > 0);
                if let Some(authenticator) = authenticator.as_mut().filter(|it| !it.passes(&frame))
                {
                    frame = match Box::pin(self.authenticate(core, authenticator, frame)).await {
                        Ok(Some(frame)) => frame,
                        Ok(None) => {
                            self.memory.end_request();
                            continue;
                        }
                        Err(reason) => return reason,
                    };
                }
                if self.is_crowded() {
                    self.wait_for_room().await;
                }
                if let Some(until) = self.muted_until.take() {
                    tokio::select! {
                        () = tokio::time::sleep_until(until.into()) => {}
                        () = self.end.notified() => return CloseReason::Closed,
                    }
                }
                // Only Produce requests outlive the read buffer's charge.
                if is_produce(&frame) && self.memory.needs_admission(frame.len(), self.kind.get()) {
                    self.memory.admit_produce(frame.len()).await;
                }
                if self.is_revoked.get() {
                    return CloseReason::Revoked;
                }
                self.is_fetching.set(is_fetch(&frame));
                if let Err(reason) = core.handle_request(self, frame).await {
                    return reason;
                }
                self.memory.end_request();
                self.is_polling.set(false);
                if self.has_more.get() {
                    tasks::cooperate().await;
                }
                if self.is_closed() {
                    return CloseReason::Closed;
                }
            }
            let sender = match self.kind.get() {
                _ if authenticator.is_some() && self.principal.get().is_none() => {
                    Sender::Unauthenticated
                }
                PeerKind::Broker | PeerKind::ClaimsBroker => Sender::Broker,
                PeerKind::Client | PeerKind::Unknown => Sender::Client,
            };
            tokio::select! {
                biased;
                read = self.memory.fill(&mut input, sender) => match read {
                    Ok(0) => return CloseReason::Eof,
                    Ok(_) => {
                        core.read_clocks();
                        self.last_active.set(core.now());
                    }
                    Err(error) => return error.into(),
                },
                () = self.end.notified() => return CloseReason::Closed,
            }
        }
    }

    async fn handshake(
        &self,
        authenticator: &mut Authenticator,
        input: &mut Reader,
    ) -> Result<(), CloseReason> {
        let principal = tokio::select! {
            principal = authenticator.handshake(input) => principal?,
            () = self.end.notified() => return Err(CloseReason::Closed),
        };
        principal.into_iter().for_each(|principal| self.authenticated(principal));
        Ok(())
    }

    /// Passes a frame to the login. Returns the frame if it is for the request pipeline.
    async fn authenticate(
        self: &Rc<Self>,
        core: &Rc<Core>,
        authenticator: &mut Authenticator,
        frame: Bytes,
    ) -> Result<Option<Bytes>, CloseReason> {
        self.wait_for_room().await;
        let (image, sessions) = (core.shared.controller.image(), &core.shared.security.sessions);
        let (response, result) = match authenticator.receive(frame, image, sessions).await {
            Verdict::Serve(frame) => (None, Ok(Some(frame))),
            Verdict::Respond(response) => (Some(response), Ok(None)),
            Verdict::Authenticated(principal, response) => {
                self.authenticated(principal);
                authenticator.access().into_iter().for_each(|it| self.close_after(core, it));
                (response, Ok(None))
            }
            Verdict::Close(reason, response) => (response, Err(reason)),
        };
        if let Some(response) = response {
            self.complete(core, self.reserve(), |queue| queue.push_bytes(response));
        }
        if result.is_err() {
            // A producer that missed the response to an appended batch would write it again.
            tokio::select! {
                _ = tokio::time::timeout(DRAIN_TIMEOUT, self.wait_for_responses()) => {}
                () = self.end.notified() => {}
            }
        }
        result
    }

    /// Returns once no earlier request lacks its response.
    async fn wait_for_responses(&self) {
        while !self.is_closed() && !self.sending.borrow().replies.is_empty() {
            self.room.notified().await;
        }
    }

    fn authenticated(&self, principal: Principal) {
        let principal = self.principal.get_or_init(|| principal);
        self.memory.set_owner(principal.owner(self.peer.address.ip()));
        self.login_deadline.set(None);
        // ApiVersions has looked up the quotas of the anonymous user.
        self.limits.take();
    }

    /// Anonymous on a plaintext listener, and for ApiVersions before a login.
    pub(crate) fn principal(&self) -> &Principal {
        static ANONYMOUS: LazyLock<Principal> = LazyLock::new(Principal::anonymous);
        self.principal.get().unwrap_or_else(|| &ANONYMOUS)
    }

    /// Closes the connection if its time to authenticate has passed.
    pub(crate) fn check_login_deadline(&self, core: &Core) {
        if self.login_deadline.get().is_some_and(|deadline| deadline <= core.now()) {
            self.login_deadline.set(None);
            if let Some(listener) = core.shared.security.listener(&self.peer.listener) {
                authenticator::timed_out(&listener, self.peer.address);
            }
            self.abort();
        }
    }

    pub(super) fn is_closed(&self) -> bool {
        self.sending.borrow().closed
    }

    fn is_crowded(&self) -> bool {
        let sending = self.sending.borrow();
        !sending.closed
            && (sending.out.len() + sending.replies.ready_bytes() >= OUT_BYTES_MAX
                || sending.replies.len() >= PLACES_MAX
                || self.memory.must_drain()
                || sending.replies.len() >= PLACES_MIN
                    && (sending.window.is_full() || self.holds_scarce_state(&sending.replies)))
    }

    /// Whether the Produce requests that wait for followers hold too much while that memory is short.
    fn holds_scarce_state(&self, replies: &Replies) -> bool {
        let bytes = replies.pending_produces().map(|it| it.held_bytes - it.size_bytes);
        self.memory.is_state_scarce() && bytes.sum::<usize>() > CHEAP_BYTES
    }

    pub(crate) fn is_broker(&self) -> bool {
        self.kind.get() == PeerKind::Broker
    }

    pub(super) fn each_produce(&self, visit: impl FnMut(&Rc<PendingProduce>)) {
        self.sending.borrow().replies.pending_produces().for_each(visit);
    }

    pub(super) fn is_polling(&self) -> bool {
        self.is_polling.get()
    }

    /// Returns when a consumer's long poll should end before `max_wait`: its memory is needed, or
    /// its client has gone.
    pub(crate) async fn poll_interrupted(&self, max_wait: Duration) {
        self.is_polling.set(true);
        let has_gone = async {
            if max_wait <= POLL_CHECKED_AFTER {
                std::future::pending::<()>().await;
            }
            tokio::time::sleep(POLL_CHECKED_AFTER).await;
            self.has_sent_more().await;
        };
        tokio::select! {
            biased;
            () = self.memory.is_poll_needed() => {}
            () = has_gone => {}
        }
    }

    pub(super) fn evict(&self, core: &Core, reason: Eviction) {
        if self.is_closed() {
            return;
        }
        core.shared.metrics.closed.with_label_values(&["memory"]).inc();
        if let Some(held_back) = core.closed_lines.line(core.now()) {
            tracing::info!(peer = %self.peer.address, held_back, "connection closed: {reason}");
        }
        self.shut();
        self.abort();
    }

    async fn wait_for_room(&self) {
        while self.is_crowded() {
            self.room.notified().await;
        }
    }

    /// Takes the place of the next answer.
    #[must_use]
    pub(crate) fn reserve(&self) -> PlaceId {
        self.sending.borrow_mut().replies.reserve()
    }

    /// Returns when the peer has sent more than what is being handled, or is gone.
    pub(crate) async fn has_sent_more(&self) {
        if !self.has_more.get() {
            self.writer.peer_is_readable().await;
        }
    }

    /// The place that the next answer would take.
    #[must_use]
    pub(crate) fn next_place(&self) -> PlaceId {
        self.sending.borrow().replies.next_place()
    }

    /// Takes the next place for a Produce request.
    pub(crate) fn reserve_produce(&self, pending: Rc<PendingProduce>) {
        let mut sending = self.sending.borrow_mut();
        sending.window.add(pending.size_bytes, pending.began);
        sending.replies.reserve_produce(pending);
    }

    /// Call before the response to a Produce request of this size is completed.
    pub(super) fn end_produce(&self, bytes: usize, now: Instant) {
        self.sending.borrow_mut().window.remove(bytes, now);
    }

    /// How long the peer took from the Produce request before to this one. Nothing where it had more to send as soon as that was answered.
    #[must_use]
    pub(crate) fn pace(&self, now: Instant) -> Duration {
        let (before, answered) = (self.produced.replace(Some(now)), self.answered.get());
        match before.zip(answered) {
            Some((before, answered)) if now.saturating_duration_since(answered) >= PAUSE => {
                now.saturating_duration_since(before)
            }
            _ => Duration::ZERO,
        }
    }

    /// A Produce request is answered, while this broker hands over.
    pub(crate) fn answered(&self) {
        self.answered.set(Some(monotonic()));
    }

    /// Whether the peer waits for no other answer than the next.
    #[must_use]
    pub(crate) fn waits_for_one(&self) -> bool {
        !self.has_more.get() && self.sending.borrow().replies.len() <= 1
    }

    /// Asks the connection's task to end before the next request.
    pub(crate) fn close(&self) {
        self.end.notify_one();
    }

    /// Ends the connection also where its task waits: for records, for a group, for a peer that does not read.
    pub(crate) fn abort(&self) {
        if let Some(task) = &*self.task.borrow() {
            task.abort();
        }
    }

    /// When the peer last sent something or took something of an answer.
    #[must_use]
    pub(crate) fn last_active(&self) -> Instant {
        self.last_active.get()
    }

    /// The program at the other side, once it has said what it is.
    #[must_use]
    pub(crate) fn software(&self) -> Option<Arc<Software>> {
        self.software.borrow().clone()
    }

    /// The other side has said what it is.
    pub(crate) fn set_software(&self, software: Option<Arc<Software>>) {
        *self.software.borrow_mut() = software;
    }

    /// The limits of a client id; `None` while no client has any.
    #[must_use]
    pub(crate) fn limits(&self, core: &Core, client_id: Option<&str>) -> Option<Rc<ClientLimits>> {
        let quotas = &core.shared.quotas;
        let generation = quotas.generation()?;
        let client = client_id.unwrap_or_default();
        let mut known = self.limits.borrow_mut();
        if !known.as_ref().is_some_and(|limits| limits.are_of(generation, client)) {
            *known = Some(Rc::new(quotas.of_user(self.principal().name(), client, core.now())));
        }
        known.clone()
    }

    /// Lets the client wait, as it was told to, before another request is handled (KIP-219).
    pub(crate) fn mute(&self, now: Instant, wait: Duration) {
        if wait > Duration::ZERO {
            let until = now.checked_add(wait);
            self.muted_until.set(self.muted_until.get().max(until));
        }
    }

    /// Produce requests past their time-out.
    #[must_use]
    pub(crate) fn overdue_produces(&self, now: Instant) -> Vec<Rc<PendingProduce>> {
        let sending = self.sending.borrow();
        sending
            .replies
            .pending_produces()
            .filter(|pending| pending.deadline <= now)
            .map(Rc::clone)
            .collect()
    }

    /// The earliest deadline of a Produce request that is not overdue.
    pub(crate) fn next_produce_deadline(&self, now: Instant) -> Option<Instant> {
        let sending = self.sending.borrow();
        sending.replies.pending_produces().map(|it| it.deadline).filter(|at| *at > now).min()
    }

    fn shut(&self) {
        let mut sending = self.sending.borrow_mut();
        sending.closed = true;
        let Sending { replies, abandoned, .. } = &mut *sending;
        abandoned.extend(replies.pending_produces().map(Rc::downgrade));
        sending.replies.clear();
        sending.out = OutQueue::default();
        drop(sending);
        self.memory.set_unsent(0, false);
        self.writer.shut_down();
        self.room.notify_waiters();
        self.end.notify_one();
    }
}
