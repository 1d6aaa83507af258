//! Serves an incremental Fetch request from the partitions that have changed.
//!
//! Each partition of a session is either marked or watched. A request visits the marked ones. A
//! partition that has nothing more for the client gets a watch on its replica, which outlives the
//! request and marks the partition at its next change.

use std::rc::Rc;
use std::sync::Arc;

use protocol_compat::ErrorCode;
use protocol_compat::hot::fetch_request::FetchRequest;
use tokio::sync::oneshot;

use super::gather::{Visitor, Visits};
use super::long_poll::{Wait, poll_until_enough};
use super::read::{PollFor, ReadRules, remove_watches};
use super::session::{Context, Reader};
use super::visit::State;
use crate::core::Core;
use crate::replica::waiters::{FollowerSession, Poll, PollRef};
use crate::runtime::budget::Kind;

/// One request of a session.
#[derive(Debug)]
pub(crate) struct Incremental {
    id: i32,
    /// The session's epoch until its next request, which may arrive on another connection.
    epoch: i32,
    poll: Rc<Poll>,
    number: u64,
    follower: Option<Arc<FollowerSession>>,
    has_unvisited: bool,
}

/// Applies a request to its session. Returns the partitions to visit.
pub(crate) async fn open(
    core: &Rc<Core>,
    version: i16,
    request: &FetchRequest,
    reader: Reader,
) -> Result<(Context, Visits, Option<Incremental>), ErrorCode> {
    let number = core.sessions.borrow_mut().get(request.session_id).and_then(|it| it.poll);
    if number.is_some() {
        core.drain_mailbox().await;
    }
    let mut sessions = core.sessions.borrow_mut();
    if let Some(session) = sessions.get(request.session_id)
        && session.check(version, request).is_ok()
    {
        let poll = session.poll.and_then(|number| core.polls.get(number));
        poll.iter().flat_map(|poll| poll.take()).for_each(|slot| session.partitions.mark(slot));
        session.set_reader(reader, core.now());
    }
    let opened = sessions.open(version, request, core.now()).map(|(context, planned)| {
        let session = match context {
            Context::Incremental { id } => sessions.get(id).map(|session| (id, session)),
            Context::Sessionless | Context::Full => None,
        };
        let Some((id, session)) = session else { return (context, Visits::of(planned), None) };
        let number = *session.poll.get_or_insert_with(|| core.polls.register(&Rc::default()));
        let request = Incremental {
            id,
            epoch: session.epoch,
            poll: core.polls.get(number).unwrap_or_default(),
            number,
            follower: session.follower.clone(),
            has_unvisited: planned.len() < session.partitions.len(),
        };
        let slots = session.partitions.visited().to_vec();
        (context, Visits::in_slots(planned, slots), Some(request))
    });
    drop(sessions);
    release_watches(core);
    opened
}

/// Removes the watches of the partitions that sessions have dropped, and updates their memory.
pub(crate) fn release_watches(core: &Rc<Core>) {
    core.sessions.borrow_mut().account(&core.shared.memory);
    let dropped = core.sessions.borrow_mut().take_dropped();
    for dropped in dropped {
        let Some(poll) = core.polls.get(dropped.poll) else { continue };
        if dropped.is_closed {
            // A request that still waits in the session responds now.
            poll.notify();
        }
        let poll = PollFor { local: PollRef::Local(poll), number: dropped.poll };
        remove_watches(core, dropped.partitions.iter().map(|(topic, it)| (topic, *it)), &poll);
        if dropped.is_closed {
            core.polls.unregister(dropped.poll);
        }
    }
}

/// Frees the memory of unused sessions while that of all cores is scarce.
pub(crate) fn reclaim_memory(core: &Rc<Core>) {
    if core.shared.memory.used(Kind::Session) > core.shared.memory.limit(Kind::Session) / 2 {
        core.sessions.borrow_mut().evict_unused(core.now());
        release_watches(core);
    }
}

impl Incremental {
    /// Visits the marked partitions, and waits for changes until there are enough bytes.
    pub(crate) async fn read(
        &self,
        core: &Rc<Core>,
        visits: &mut Visits,
        rules: ReadRules,
        wait: Wait,
        until: impl Future<Output = ()>,
    ) {
        if !self.has_unvisited && visits.allowed().is_empty() {
            return;
        }
        if let Some(follower) = self.follower.as_ref().filter(|_| self.has_unvisited) {
            follower.fetched(core.now());
            core.shared.contact.replicated(core.now());
        }
        let poll = PollFor { local: PollRef::Local(Rc::clone(&self.poll)), number: self.number };
        let (session, waits_with_records) = (self.follower.as_ref(), wait.min_bytes > 1);
        let visitor = Visitor { core, rules, poll: Some(&poll), session, waits_with_records };
        let changed = |visits: &mut Visits| {
            let mut sessions = core.sessions.borrow_mut();
            let Some(session) = sessions.get(self.id).filter(|it| it.epoch == self.epoch) else {
                // The notification was for the request that has replaced this one.
                self.poll.notify();
                return None;
            };
            self.poll.take().into_iter().for_each(|slot| session.partitions.mark(slot));
            Some(session.partitions.visit_marked(|slot, planned| visits.push(planned, slot)))
        };
        poll_until_enough(visitor, visits, &self.poll, wait, until, changed).await;
    }

    /// Lets the partitions that are at rest wait for their watches. Call this only for a response
    /// that is sent. Returns false if the session has ended or has had a later request.
    pub(crate) fn complete(&self, core: &Core, visits: &Visits) -> bool {
        let mut sessions = core.sessions.borrow_mut();
        let session = sessions.get(self.id).filter(|it| it.epoch == self.epoch);
        let at_rest = visits.states.iter().map(|state| *state == State::AtRest);
        session.map(|session| session.partitions.set_at_rest(at_rest)).is_some()
    }
}

impl Core {
    /// Waits for the messages that other cores have already sent. A watch fires before the change
    /// is acknowledged to anyone, so a request that arrives later must see it.
    pub(crate) async fn drain_mailbox(&self) {
        if self.shared.placement.count() > 1 {
            let (sender, drained) = oneshot::channel();
            self.shared.mailbox(self.id).answer(move |_| _ = sender.send(()));
            let _ = drained.await;
        }
    }
}
