//! Partitions on their way into transactions (KIP-890).
//!
//! The first records that a producer writes to a partition in a transaction wait here until its coordinator knows of the
//! partition: else nobody would ever end the transaction there. What else the producer sends to the partition waits behind them.
//! One question to the coordinator serves all partitions of a core that wait for it.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::rc::{Rc, Weak};
use std::sync::Arc;

use kelda_coordinator::marker::Transactional;
use kelda_coordinator::txn::TxnResponse;
use kelda_coordinator::txn::transaction::Partitions;
use protocol_compat::ErrorCode;
use protocol_compat::ids::{ProducerEpoch, ProducerId};
use tokio::sync::oneshot;

use super::remote::ask_anywhere;
use crate::core::Core;
use crate::partition::{Partition, Place};
use crate::runtime::tasks::{self, Task};

/// How a partition gets into a transaction.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Entry {
    /// The client has added it: see that it did.
    Verify,
    /// Add it.
    Add,
}

/// Leave to write to a partition in a transaction.
#[derive(Clone, Debug)]
pub(crate) struct Admission {
    /// Set by a marker that came after the coordinator was asked.
    is_void: Option<Rc<Cell<bool>>>,
}

impl Admission {
    const OPEN: Self = Self { is_void: None };

    /// Whether it still holds. Where it does not, the transaction has ended meanwhile: a write would open another that nobody
    /// ends.
    #[must_use]
    pub(crate) fn holds(&self) -> bool {
        self.is_void.as_ref().is_none_or(|is_void| !is_void.get())
    }
}

type Then = Box<dyn FnOnce(&Rc<Core>, Result<Admission, ErrorCode>)>;

struct Waiting {
    partition: Rc<Partition>,
    /// Whether it was here when the request to the coordinator was sent.
    is_requested: bool,
    then: Then,
}

/// What a producer waits with.
struct Entrance {
    who: Transactional,
    entry: Entry,
    waiting: Vec<Waiting>,
}

/// The producers of a core that wait for their coordinators.
#[derive(Default)]
pub(crate) struct Entrances {
    waiting: RefCell<HashMap<(ProducerId, ProducerEpoch), Entrance>>,
    /// What a marker makes void. Epochs guard those that add by themselves.
    verified: RefCell<Vec<(ProducerId, Weak<Cell<bool>>)>>,
}

impl std::fmt::Debug for Entrances {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Entrances").field("producers", &self.waiting.borrow().len()).finish()
    }
}

impl Entrances {
    /// Notes a marker: what was verified of its producer before counts no more.
    pub(crate) fn ended(&self, producer: ProducerId) {
        for (id, is_void) in &*self.verified.borrow() {
            if let Some(is_void) = is_void.upgrade().filter(|_| *id == producer) {
                is_void.set(true);
            }
        }
    }

    fn begin_to_verify(&self, producer: ProducerId) -> Rc<Cell<bool>> {
        let is_void = Rc::default();
        let mut verified = self.verified.borrow_mut();
        verified.retain(|(_, is_void)| is_void.strong_count() > 0);
        verified.push((producer, Rc::downgrade(&is_void)));
        is_void
    }

    /// What the coordinator is asked next for a producer; `None`, and nothing more is known of it, where nobody waits.
    fn next(&self, key: (ProducerId, ProducerEpoch)) -> Option<(Transactional, Entry, Partitions)> {
        let mut all = self.waiting.borrow_mut();
        let entrance = all.get_mut(&key)?;
        if entrance.waiting.is_empty() {
            all.remove(&key);
            return None;
        }
        let mut partitions = Partitions::new();
        for Waiting { partition, is_requested, .. } in &mut entrance.waiting {
            *is_requested = true;
            let topic = Arc::clone(&partition.topic.name);
            partitions.entry(topic).or_default().insert(partition.index);
        }
        Some((entrance.who.clone(), entrance.entry, partitions))
    }

    /// Nobody can write to a partition any more that is about to close.
    pub(crate) fn refuse(&self, core: &Rc<Core>, partition: &Rc<Partition>) {
        let mut refused = Vec::new();
        for entrance in self.waiting.borrow_mut().values_mut() {
            let is_it = |waiting: &mut Waiting| Rc::ptr_eq(&waiting.partition, partition);
            refused.extend(entrance.waiting.extract_if(.., is_it));
        }
        for Waiting { then, .. } in refused {
            then(core, Err(ErrorCode::NotLeaderOrFollower));
        }
    }

    /// Removes the writes that the coordinator's response decides, in their order. A partition that
    /// was missing may have been added for a write that arrived later, which needs another request.
    fn take(
        &self,
        key: (ProducerId, ProducerEpoch),
        asked: &Partitions,
        answer: &TxnResponse,
    ) -> Vec<Waiting> {
        let mut all = self.waiting.borrow_mut();
        let Some(entrance) = all.get_mut(&key) else { return Vec::new() };
        let has_answer = |waiting: &mut Waiting| {
            has(asked, &waiting.partition)
                && (waiting.is_requested || !is_missing(answer, &waiting.partition))
        };
        entrance.waiting.extract_if(.., has_answer).collect()
    }
}

fn has(partitions: &Partitions, partition: &Partition) -> bool {
    let indexes = partitions.get(&partition.topic.name);
    indexes.is_some_and(|indexes| indexes.contains(&partition.index))
}

fn is_missing(answer: &TxnResponse, partition: &Partition) -> bool {
    matches!(answer, TxnResponse::Missing(missing) if has(missing, partition))
}

/// Calls `then` once a producer may write to a partition of this core in its transaction, or may not: at once where the
/// transaction is open there.
pub(crate) fn enter(
    core: &Rc<Core>,
    partition: &Rc<Partition>,
    who: &Transactional,
    entry: Entry,
    then: impl FnOnce(&Rc<Core>, Result<Admission, ErrorCode>) + 'static,
) {
    let key = (who.producer_id, who.epoch);
    let mut all = core.entrances.waiting.borrow_mut();
    let entrance = all.get_mut(&key);
    let is_first = || {
        entrance.as_ref().is_none_or(|entrance| {
            !entrance.waiting.iter().any(|waiting| Rc::ptr_eq(&waiting.partition, partition))
        })
    };
    let is_trusted = || {
        entry == Entry::Verify
            && !kelda_config::dynamic::verifies_transactions(core.config(), core.image().configs())
    };
    let is_open = || partition.is_in_transaction(who.producer_id, who.epoch);
    if is_open() && is_first() || is_trusted() {
        drop(all);
        then(core, Ok(Admission::OPEN));
        return;
    }
    let waiting =
        Waiting { partition: Rc::clone(partition), is_requested: false, then: Box::new(then) };
    if let Some(entrance) = entrance {
        entrance.waiting.push(waiting);
        return;
    }
    all.insert(key, Entrance { who: who.clone(), entry, waiting: vec![waiting] });
    // It begins when the request is read to its end: one question for all of its partitions.
    tasks::spawn(Task::Step, ask_for(Rc::clone(core), key));
}

/// As [`enter`], for who can wait.
///
/// # Errors
/// The coordinator refuses, or cannot be asked.
pub(crate) async fn admit(
    core: &Rc<Core>,
    partition: &Rc<Partition>,
    who: &Transactional,
    entry: Entry,
) -> Result<Admission, ErrorCode> {
    let (sender, receiver) = oneshot::channel();
    enter(core, partition, who, entry, move |_, answer| {
        let _ = sender.send(answer);
    });
    receiver.await.unwrap_or(Err(ErrorCode::CoordinatorNotAvailable))
}

/// Asks the coordinator for a producer until nobody waits.
async fn ask_for(core: Rc<Core>, key: (ProducerId, ProducerEpoch)) {
    while let Some((who, entry, partitions)) = core.entrances.next(key) {
        let is_void = (entry == Entry::Verify).then(|| core.entrances.begin_to_verify(key.0));
        let answer = ask_anywhere(&core, &who, entry, &partitions).await;
        let admission = Admission { is_void };
        if !admission.holds() {
            continue;
        }
        for Waiting { partition, then, .. } in core.entrances.take(key, &partitions, &answer) {
            let is_here = matches!(
                partition.topic.place(partition.index),
                Place::Online(here) if Rc::ptr_eq(&here, &partition)
            );
            let admitted = match &answer {
                _ if !is_here => Err(ErrorCode::NotLeaderOrFollower),
                TxnResponse::Failed(code) => Err(*code),
                _ if is_missing(&answer, &partition) => Err(ErrorCode::TransactionAbortable),
                _ => Ok(admission.clone()),
            };
            then(&core, admitted);
        }
    }
}
