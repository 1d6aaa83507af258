//! Reads a connection's requests, and charges their bytes as they arrive.

use std::future::{pending, poll_fn};
use std::io;
use std::time::Instant;

use storage::mutation::Safeguard;

use super::lanes::{Demand, Lanes, Sender, lanes};
use super::{ConnectionMemory, FREE_BYTES, FREE_LOGIN_BYTES, SMALL_BYTES, Stage};
use crate::net::connection::PeerKind;
use crate::net::transport::Reader;
use crate::runtime::budget::{Kind, LocalCharge};
use crate::runtime::clock::monotonic;

/// The allocator returns its free memory before a buffer grows beyond this size.
const PURGE_FROM_BYTES: usize = 4 << 20;

impl ConnectionMemory {
    /// Reads once from the socket, as much as the budget allows. Returns 0 at the end of the
    /// stream. `input` must not have a complete frame.
    pub(in crate::net) async fn fill(
        &self,
        input: &mut Reader,
        sender: Sender,
    ) -> io::Result<usize> {
        if input.buffered_bytes() == 0 {
            self.read_buffer.borrow_mut().resize(0);
            self.stage.set(Stage::Idle);
            input.wait_idle().await?;
        } else if !(Safeguard::SilenceTimeouts.is_disabled() && self.frame_bytes() > 0) {
            self.stage.set(Stage::Receiving(monotonic()));
        }
        if self.frame_bytes() == 0
            && let Some(read) = self.read_ahead(input, sender).await
        {
            return read;
        }
        if self.frame_bytes() <= input.buffered_bytes() {
            let whole_bytes = input.claimed_size() + 4;
            let is_declared = Safeguard::ArrivalCharging.is_disabled();
            let step_bytes = if is_declared { whole_bytes } else { input.next_capacity() };
            let is_produce = input.is_produce();
            let demand = Demand { sender, is_produce, is_complete: false, step_bytes, whole_bytes };
            if sender == Sender::Unauthenticated && whole_bytes <= FREE_LOGIN_BYTES {
                let allowance = self.account.force(Kind::Connection, whole_bytes);
                self.request.borrow_mut().frame = Some(allowance);
            } else if !self.try_grow(demand, self.lanes(demand)) {
                // A peer that has stopped sending must not take the reserve.
                if !is_declared && !Box::pin(input.has_more()).await? {
                    return Ok(0);
                }
                Box::pin(self.admit(demand)).await;
            }
            let now = monotonic();
            self.request.borrow_mut().since.get_or_insert(now);
            self.stage.set(Stage::Receiving(now));
            self.read_buffer.borrow_mut().resize(0);
            if self.frame_bytes() > PURGE_FROM_BYTES {
                self.budget().purge_if_scarce();
            }
        }
        input.fill_up_to(self.frame_bytes()).await
    }

    /// Reads requests that are not admitted yet. Returns `None` if the next one must be admitted.
    async fn read_ahead(&self, input: &mut Reader, sender: Sender) -> Option<io::Result<usize>> {
        let have = input.buffered_bytes();
        if have >= FREE_BYTES && input.claimed_size() > SMALL_BYTES {
            return None;
        }
        poll_fn(|context| {
            let mut charge = self.read_buffer.borrow_mut();
            let mut size = input.read_ahead_bytes();
            if sender == Sender::Unauthenticated || !charge.try_resize(have + size) {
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

    /// The bytes that the current request may hold.
    fn frame_bytes(&self) -> usize {
        self.request.borrow().frame.as_ref().map_or(0, LocalCharge::bytes)
    }

    pub(crate) fn has_admitted(&self) -> bool {
        self.request.borrow().frame.is_some()
    }

    /// Whether a complete Produce request must pass [`Self::admit_produce`]. A small request of an
    /// identified client reaches [`Self::take_request`], which charges it, without waiting.
    pub(in crate::net) fn needs_admission(&self, size: usize, peer: PeerKind) -> bool {
        let is_charged_at_once = peer == PeerKind::Client && size <= FREE_BYTES;
        !(self.has_admitted() || is_charged_at_once && self.budget().has_room(Kind::Request, size))
    }

    /// Waits until the connection may keep a Produce request that is in its read buffer.
    pub(in crate::net) async fn admit_produce(&self, size: usize) {
        let (sender, step_bytes, whole_bytes) = (Sender::Client, size, size);
        let demand =
            Demand { sender, is_produce: true, is_complete: true, step_bytes, whole_bytes };
        if !self.try_grow(demand, self.lanes(demand)) {
            Box::pin(self.admit(demand)).await;
            self.stage.set(Stage::Handling);
        }
    }

    fn lanes(&self, demand: Demand) -> Lanes {
        lanes(demand, self.history.get(), self.budget())
    }

    /// Grows the request's charge in the open kind, if that has room.
    fn try_grow(&self, demand: Demand, lanes: Lanes) -> bool {
        let Some(kind) = lanes.open else { return false };
        match &mut self.request.borrow_mut().frame {
            Some(frame) => frame.try_resize(demand.step_bytes),
            none => {
                *none = self.account.try_charge(kind, demand.step_bytes);
                none.is_some()
            }
        }
    }

    /// Waits for the first of the request's lanes that has room.
    pub(super) async fn admit(&self, demand: Demand) {
        self.stage.set(Stage::Idle);
        let charge = |kind: Option<Kind>, bytes| async move {
            match kind {
                Some(kind) => self.account.charge(kind, bytes, self.owner.get()).await,
                None => pending().await,
            }
        };
        let frame = loop {
            let lanes = self.lanes(demand);
            let [prompt, reserve] = lanes.whole;
            // A lane that has room spares the wait in the others.
            let at_once = |kind| self.account.try_charge(kind, demand.whole_bytes);
            if self.try_grow(demand, lanes) {
                return;
            } else if let Some(whole) = lanes.whole.into_iter().flatten().find_map(at_once) {
                break whole;
            }
            // The time in the queue does not count against the connection.
            self.request.borrow_mut().since = None;
            tokio::select! {
                biased;
                whole = charge(prompt, demand.whole_bytes) => break whole,
                whole = charge(reserve, demand.whole_bytes) => break whole,
                mut growth = charge(lanes.open, demand.step_bytes - self.frame_bytes()) => {
                    growth.resize(demand.step_bytes);
                    break growth;
                }
                () = self.written.notified(), if reserve.is_none() => {}
            }
        };
        self.request.borrow_mut().frame = Some(frame);
    }

    /// The next request is complete.
    pub(in crate::net) fn begin_request(&self, input: &mut Reader, is_produce: bool, now: Instant) {
        self.stage.set(Stage::Handling);
        if self.has_admitted() {
            input.detach();
            self.read_buffer.borrow_mut().resize(input.buffered_bytes());
            if let Some(since) = self.request.borrow().since.filter(|_| !is_produce) {
                let mut history = self.history.get();
                history.observe(self.frame_bytes(), now.saturating_duration_since(since));
                self.history.set(history);
            }
        }
    }
}
