//! Takes memory and files back from a core's connections, but only while others need them.
//!
//! A long poll is answered early. A connection is closed if it is silent, or if its owner holds
//! more than a fair part while another owner waits.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Instant;

use storage::mutation::Safeguard;

use super::{ConnectionMemory, FREE_BYTES, SILENCE_MAX, Stage};
use crate::core::Core;
use crate::net::connection::Connection;
use crate::runtime::budget::{Holding, Holdings, Kind, LocalCharge, Shortage};

/// Why a connection is closed to free its memory or its files.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum Eviction {
    #[error("incomplete request timed out while request memory was exhausted")]
    IncompleteRequest,
    #[error(
        "its user or address held more than a fair part of kelda.memory.bytes while others waited"
    )]
    UnfairPart,
    #[error("the client did not read its responses while response memory was exhausted")]
    UnreadResponse,
    #[error("the client did not read its responses while the file cache was exhausted")]
    UnreadFiles,
}

impl ConnectionMemory {
    /// Whether the socket is full and has taken nothing for [`SILENCE_MAX`].
    fn has_stopped_reading(&self, now: Instant) -> bool {
        self.blocked_since.get().is_some_and(|it| now.saturating_duration_since(it) > SILENCE_MAX)
    }

    /// Why the connection must be closed for its silence, if it must.
    pub(super) fn silence(&self, shortage: Shortage, now: Instant) -> Option<Eviction> {
        let blocks = |it: &LocalCharge| it.bytes() >= FREE_BYTES && shortage.includes(it.kind());
        if self.has_stopped_reading(now) && self.unsent.borrow().as_ref().is_some_and(blocks) {
            return Some(Eviction::UnreadResponse);
        }
        let Stage::Receiving(since) = self.stage.get() else { return None };
        let is_silent = now.saturating_duration_since(since) > SILENCE_MAX;
        let (request, read_buffer) = (self.request.borrow(), self.read_buffer.borrow());
        (is_silent && blocks(request.frame.as_ref().unwrap_or(&read_buffer)))
            .then_some(Eviction::IncompleteRequest)
    }
}

/// The scarce bytes that closing a connection would release.
fn held(connection: &Connection, shortage: Shortage) -> BTreeMap<Kind, usize> {
    let mut held = BTreeMap::new();
    // The reserve serves whoever cannot grow in the open kind.
    let mut add = |charge: &LocalCharge| {
        if charge.kind() != Kind::Request && charge.bytes() > 0 && shortage.includes(charge.kind())
        {
            *held.entry(charge.kind()).or_default() += charge.bytes();
        }
    };
    let (request, unsent) = (connection.memory.request.borrow(), connection.memory.unsent.borrow());
    request.frame.iter().chain(request.state()).chain(&*unsent).for_each(&mut add);
    connection.each_produce(|pending| pending.charges.borrow().state().for_each(&mut add));
    held
}

/// Reports the core's charges, and ends what keeps others from their memory or their files. Call
/// about once a second.
pub(crate) fn reclaim(core: &Core) {
    core.memory.flush();
    let (shortage, now) = (core.shared.memory.shortage(), core.now());
    let needs_files = core.shared.fs.open_files().is_some_and(|cache| cache.are_permits_scarce());
    let mut holders = Vec::new();
    if needs_files || !shortage.is_empty() {
        for connection in core.connections.borrow().values() {
            let memory = &connection.memory;
            if memory.has_stopped_reading(now) {
                connection.probe(now);
            }
            if let Some(reason) = memory.silence(shortage, now) {
                connection.evict(core, reason);
            } else if needs_files && memory.has_stopped_reading(now) && connection.holds_file() {
                connection.evict(core, Eviction::UnreadFiles);
            } else if shortage.includes(Kind::Decoded) && connection.is_polling() {
                memory.poll_needed.notify_waiters();
            } else if !connection.is_broker() && !Safeguard::OwnerFairness.is_disabled() {
                let held = held(connection, shortage).into_iter();
                holders.extend(held.map(|(kind, bytes)| (Rc::clone(connection), kind, bytes)));
            }
        }
    }
    close_unfair(core, holders);
}

fn close_unfair(core: &Core, mut holders: Vec<(Rc<Connection>, Kind, usize)>) {
    let mut holdings = Holdings::new();
    for (connection, kind, bytes) in &holders {
        let own = holdings.entry((*kind, connection.memory.owner.get())).or_default();
        *own += Holding { bytes: *bytes, connections: 1 };
    }
    let mut excess = core.shared.memory.settle(core.id, holdings, core.now());
    // The newest request loses the least work, and the oldest one completes.
    holders.sort_by_key(|(it, ..)| Reverse((it.memory.request.borrow().since, it.number)));
    for (connection, kind, bytes) in holders {
        let due = excess.get_mut(&(kind, connection.memory.owner.get()));
        if let Some(due) = due.filter(|due| due.bytes > 0 && due.connections > 0) {
            *due = Holding {
                bytes: due.bytes.saturating_sub(bytes),
                connections: due.connections - 1,
            };
            connection.evict(core, Eviction::UnfairPart);
        }
    }
}
