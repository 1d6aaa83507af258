//! Serves the ShareFetch requests that wait on a share partition in arrival order.
//!
//! Without the queue, the consumer whose connection is on the partition's core wins every race for
//! new records, and the other members of the group receive none.

use std::collections::VecDeque;
use std::sync::Weak;

/// Identifies a waiting request. The request holds the only strong reference until it completes.
pub(crate) type Ticket = Weak<()>;

/// The requests that wait on one share partition.
#[derive(Debug, Default)]
pub(super) struct FetchQueue {
    tickets: VecDeque<Ticket>,
}

impl FetchQueue {
    /// Enqueues a request that has a ticket, and returns whether no other request is ahead of it.
    pub(super) fn admit(&mut self, ticket: Option<&Ticket>) -> bool {
        self.tickets.retain(|ticket| ticket.strong_count() > 0);
        let Some(ticket) = ticket else { return self.tickets.is_empty() };
        let position = self.tickets.iter().position(|queued| queued.ptr_eq(ticket));
        let ahead = position.unwrap_or(self.tickets.len());
        if position.is_none() {
            self.tickets.push_back(Weak::clone(ticket));
        }
        ahead == 0
    }
}
