//! Sends a connection's responses, and charges those that its socket does not take.

use std::rc::Rc;
use std::time::Instant;

use bytes::Bytes;

use super::{Connection, Sending};
use crate::core::Core;
use crate::net::memory::Eviction;
use crate::net::replies::PlaceId;
use crate::net::scratch::STEP_BYTES;
use crate::runtime::clock::monotonic;
use crate::runtime::out_queue::{OutQueue, Sent};
use crate::runtime::tasks::{self, Task};

impl Connection {
    fn charge_unsent(&self, sending: &Sending) {
        let is_encrypted = sending.blocked && self.writer.has_tls();
        let encrypted = if is_encrypted { sending.encrypted_bytes } else { 0 };
        let bytes = sending.out.memory_bytes() + sending.replies.ready_bytes() + encrypted;
        self.memory.set_unsent(bytes, self.is_broker());
    }

    /// Sends with `send`, which returns whether the socket is full, and settles the memory.
    fn send_with(
        &self,
        now: Instant,
        send: impl FnOnce(&mut OutQueue) -> std::io::Result<bool>,
    ) -> std::io::Result<bool> {
        let mut sending = self.sending.borrow_mut();
        sending.out.set_frugal(self.memory.is_response_memory_low());
        sending.encrypted_bytes = sending.out.step_bytes(STEP_BYTES).min(sending.out.len());
        let before = sending.out.len();
        sending.blocked = send(&mut sending.out)?;
        self.memory.sent(before.saturating_sub(sending.out.len()), sending.blocked, now);
        self.charge_unsent(&sending);
        self.last_active.set(now);
        self.room.notify_waiters();
        Ok(sending.blocked)
    }

    /// Sends to a full socket. The kernel reports it as writable only once a third of its buffer
    /// is free, so a slow reader would look silent until then.
    pub(in crate::net) fn probe(&self, now: Instant) {
        let mut sending = self.sending.borrow_mut();
        let before = sending.out.len();
        if self.writer.send(&mut sending.out).is_err() {
            drop(sending);
            self.shut();
        } else if sending.out.len() < before {
            self.memory.sent(before - sending.out.len(), true, now);
            self.charge_unsent(&sending);
            self.last_active.set(now);
        }
    }

    pub(in crate::net) fn holds_file(&self) -> bool {
        self.sending.borrow().out.holds_file()
    }

    /// Gives the answer of a place; it is sent at the end of the turn, when those before it are there.
    pub(crate) fn complete(
        self: &Rc<Self>,
        core: &Core,
        place: PlaceId,
        write: impl FnOnce(&mut OutQueue),
    ) {
        if self.fill(place, write) && !self.queued.replace(true) {
            core.turn.send_on(Rc::clone(self));
        }
    }

    /// Responds to the request that is being handled. The response waits for the turn only if one
    /// is due anyway, or if the response to a further request may share its system call.
    pub(crate) fn respond(self: &Rc<Self>, core: &Core, frame: Bytes) {
        let (place, write) = (self.reserve(), |out: &mut OutQueue| out.push_bytes(frame));
        if core.turn.is_wanted() || self.has_more.get() {
            self.complete(core, place, write);
        } else if self.fill(place, write) {
            self.pump(core.now());
            self.check_unsent(core);
        }
    }

    /// Stores the response of a place. Returns whether any bytes are ready to be sent.
    fn fill(&self, place: PlaceId, write: impl FnOnce(&mut OutQueue)) -> bool {
        let mut sending = self.sending.borrow_mut();
        if sending.closed {
            return false;
        }
        let Sending { replies, out, .. } = &mut *sending;
        replies.complete(place, out, write);
        self.charge_unsent(&sending);
        !sending.out.is_empty()
    }

    /// Sends the responses that are ready.
    pub(crate) fn pump(self: &Rc<Self>, now: Instant) {
        self.queued.set(false);
        if self.sending.borrow().blocked || self.is_closed() {
            return;
        }
        match self.send_with(now, |out| Ok(self.writer.send(out)? == Sent::Full)) {
            Ok(false) => {}
            Ok(true) => {
                let this = Rc::clone(self);
                tasks::spawn(Task::Request, async move { this.send_when_writable().await });
            }
            Err(error) => {
                tracing::debug!(peer = %self.peer.address, %error, "failed to send response");
                self.shut();
            }
        }
    }

    pub(crate) fn has_unsent_responses(&self) -> bool {
        self.sending.borrow().blocked
    }

    /// Closes the connection if its socket is full and its responses cannot be kept.
    pub(crate) fn check_unsent(&self, core: &Core) {
        if self.sending.borrow().blocked && self.memory.is_overflowing() {
            self.evict(core, Eviction::UnreadResponse);
        }
    }

    async fn send_when_writable(self: Rc<Self>) {
        let resume = |out: &mut OutQueue| match self.writer.resume(out) {
            Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => Ok(true),
            result => result.map(|()| false),
        };
        while !self.is_closed() {
            // A connection that is shut is writable, too.
            let ready = self.writer.writable().await;
            match ready.and_then(|()| self.send_with(monotonic(), resume)) {
                Ok(true) => {}
                Ok(false) => return,
                Err(_) => return self.shut(),
            }
        }
    }

    /// Sends what is ready before the socket is closed, such as the error answer to the last request.
    pub(super) fn flush_last(&self) {
        let mut sending = self.sending.borrow_mut();
        if !sending.blocked && !sending.closed {
            let _ = self.writer.send(&mut sending.out);
        }
    }
}
