//! Sends new records to a waiting Fetch request of another core, together with the news of them.
//!
//! The request would otherwise have to visit the partition again, which wakes both cores once more.
//! A push follows only a partition that was read to its end. It sets no watch and
//! records no position, so the request may use it or not.

use std::cell::RefCell;
use std::rc::{Rc, Weak};
use std::sync::{self, Arc, Mutex};

use futures_util::FutureExt;

use super::read::{Read, ReadRules};
use super::visit::{Part, visit_all};
use crate::core::Core;
use crate::replica::waiters::Intercept;
use crate::runtime::lock;
use crate::runtime::placement::CoreId;

/// The reads that other cores have pushed to one request, with their partitions' slots.
#[derive(Debug, Default)]
pub(super) struct Inbox(Mutex<Vec<(u32, Read)>>);

impl Inbox {
    /// Takes all reads, sorted by their slots.
    pub(super) fn take(&self) -> Vec<(u32, Read)> {
        let mut reads = std::mem::take(&mut *lock(&self.0));
        reads.sort_by_key(|(slot, _)| *slot);
        reads
    }
}

/// A request of another core that ends with its first records.
#[derive(Clone, Debug)]
pub(super) struct Receiver {
    core: CoreId,
    poll: u64,
    rules: ReadRules,
    /// The watches of a session outlive their request.
    inbox: sync::Weak<Inbox>,
}

impl Receiver {
    pub(super) fn new(core: CoreId, poll: u64, rules: ReadRules, inbox: &Arc<Inbox>) -> Self {
        let rules = ReadRules { is_again: true, ..rules };
        Self { core, poll, rules, inbox: Arc::downgrade(inbox) }
    }
}

/// What the watches of one visit share.
#[derive(Debug)]
pub(super) struct Push {
    owner: Weak<Core>,
    receiver: Receiver,
    fired: RefCell<Vec<Part>>,
}

impl Push {
    pub(super) fn new(owner: &Rc<Core>, receiver: Receiver) -> Rc<Self> {
        Rc::new(Self { owner: Rc::downgrade(owner), receiver, fired: RefCell::default() })
    }

    pub(super) fn intercept(self: &Rc<Self>, part: Part) -> Intercept {
        let push = Rc::clone(self);
        Intercept(Box::new(move || push.fire(part)))
    }

    fn fire(self: &Rc<Self>, part: Part) -> bool {
        let is_waiting = self.receiver.inbox.strong_count() > 0;
        let Some(core) = self.owner.upgrade().filter(|_| is_waiting) else { return false };
        let mut fired = self.fired.borrow_mut();
        if fired.is_empty() {
            core.pushes.due.borrow_mut().push(Rc::clone(self));
            core.turn.wake();
        }
        // Without a grant, only records in memory are read.
        fired.push(Part { grant: None, ..part });
        true
    }

    fn send(&self, core: &Rc<Core>) {
        let Receiver { poll, rules, .. } = self.receiver;
        let parts = self.fired.take();
        if let Some(inbox) = self.receiver.inbox.upgrade()
            && let Some(results) = visit_all(core, &parts, rules, None).now_or_never()
        {
            let reads = parts.iter().zip(results).map(|(part, (read, _))| (part.slot, read));
            lock(&inbox.0).extend(reads.filter(|(_, read)| read.size_bytes() > 0));
        }
        core.shared.mailbox(self.receiver.core).answer(move |core| {
            parts.iter().for_each(|part| core.polls.wake(poll, part.slot));
        });
    }
}

/// The pushes of a core.
#[derive(Debug, Default)]
pub(crate) struct Pushes {
    due: RefCell<Vec<Rc<Push>>>,
    /// The pushed reads that requests of this core have used.
    #[cfg(test)]
    pub(crate) used: std::cell::Cell<usize>,
}

impl Pushes {
    /// Call in each pass of a turn, so that a poll learns of a change before any producer does.
    /// Returns false if no watch has fired.
    pub(crate) fn send_all(&self, core: &Rc<Core>) -> bool {
        let due = self.due.take();
        due.iter().for_each(|push| push.send(core));
        !due.is_empty()
    }
}
