//! Collects the partitions of one Fetch request from the cores that own them.
//!
//! All cores work concurrently. In the first round a partition reads the disk only if its whole
//! limit is certain to fit the response. The others report their offsets and what they have in
//! memory. Further rounds give the room that is left to the partitions that were deferred.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use protocol_compat::ErrorCode;
use protocol_compat::hot::TopicRef;
use storage::disk::FilePermits;
use storage::log::LogSlice;
use tokio::sync::oneshot;

use super::budget::ResponseBudget;
use super::push::{Inbox, Push, Receiver};
use super::read::{PollFor, Read, ReadRules};
use super::session::Planned;
use super::visit::{Part, State, Watch, failed, limit, visit_all};
use crate::core::Core;
use crate::partition::{Place, Topic};
use crate::replica::waiters::{FollowerSession, PollRef};
use crate::runtime::out_queue::is_memory_only;
use crate::runtime::placement::CoreId;
use crate::runtime::stats::counters::Flow;
use crate::runtime::tasks::{self, Task};

/// The partitions that may read the disk in one round, and in one response. Each holds a file open
/// until the response is sent.
const ROUND_GRANTS_MAX: usize = 64;
const RESPONSE_GRANTS_MAX: usize = 256;

/// How a request visits its partitions.
#[derive(Clone, Copy, Debug)]
pub(super) struct Visitor<'a> {
    pub(super) core: &'a Rc<Core>,
    pub(super) rules: ReadRules,
    pub(super) poll: Option<&'a PollFor>,
    /// See [`Watch`].
    pub(super) session: Option<&'a Arc<FollowerSession>>,
    pub(super) waits_with_records: bool,
}

/// The partitions that a request has visited, in the order of the response.
#[derive(Debug, Default)]
pub(crate) struct Visits {
    pub(crate) planned: Vec<Planned>,
    pub(crate) reads: Vec<Read>,
    pub(super) states: Vec<State>,
    /// What each partition's watch reports.
    slots: Vec<u32>,
    /// Exists once another core may push records.
    inbox: Option<Arc<Inbox>>,
}

/// A position in [`Visits`], and the bytes that are reserved for it.
type Grant = (usize, Option<u32>);

impl Visits {
    /// Partitions whose watches report their positions.
    pub(crate) fn of(planned: Vec<Planned>) -> Self {
        let slots = (0..).take(planned.len()).collect();
        Self::in_slots(planned, slots)
    }

    pub(super) fn in_slots(planned: Vec<Planned>, slots: Vec<u32>) -> Self {
        let (read, state) = failed(ErrorCode::UnknownServerError);
        let (reads, states) = (vec![read; slots.len()], vec![state; slots.len()]);
        Self { planned, reads, states, slots, inbox: None }
    }

    pub(super) fn push(&mut self, planned: Planned, slot: u32) {
        let (read, state) = failed(ErrorCode::UnknownServerError);
        self.planned.push(planned);
        self.slots.push(slot);
        self.reads.push(read);
        self.states.push(state);
    }

    /// Fails a partition. Unlike other errors, a denial does not end the wait for the others.
    pub(crate) fn deny(&mut self, at: usize, code: ErrorCode) {
        (self.reads[at], self.states[at]) = (Read::failed(code), State::Denied);
    }

    /// The positions of the partitions that are not denied.
    pub(crate) fn allowed(&self) -> Vec<usize> {
        (0..self.states.len()).filter(|at| self.states[*at] != State::Denied).collect()
    }

    /// Whether the response should be sent without waiting for more records.
    pub(super) fn is_enough(&self, min_bytes: u64) -> bool {
        let mut bytes = 0;
        for (read, state) in self.reads.iter().zip(&self.states) {
            let has_failed =
                read.error != ErrorCode::None && !matches!(state, State::Denied | State::Held);
            let is_full = *state == State::Deferred;
            let is_redirected = read.diverging_epoch.is_some() || read.preferred.is_some();
            if has_failed || is_full || is_redirected || read.has_commits {
                return true;
            }
            bytes += u64::from(read.size_bytes());
        }
        bytes >= min_bytes && (bytes > 0 || !self.states.contains(&State::Loading))
    }

    /// How long the request may wait. Without any records it waits `remote.fetch.max.wait.ms` for
    /// remote ones, even if its own limit is lower.
    pub(super) fn max_wait(&self, core: &Core, own: Duration) -> Duration {
        let is_loading = |_: &_| {
            self.states.contains(&State::Loading) && self.reads.iter().all(|it| it.slice.is_none())
        };
        let storage = core.shared.remote_storage.as_ref().filter(is_loading);
        storage.map_or(own, |storage| own.max(storage.config().fetch_max_wait))
    }

    /// Visits the partitions at these positions, and reads no more than the response has room for.
    pub(super) async fn visit(&mut self, visitor: Visitor<'_>, positions: &[usize]) {
        let (mut budget, mut granted) = (ResponseBudget::new(visitor.rules.max_bytes), 0);
        let has_files =
            visitor.waits_with_records && self.reads.iter().any(|it| it.slice.is_some());
        let mut permits = reserve_files(visitor, positions.len(), has_files);
        let files_max = permits.as_ref().map_or(usize::MAX, FilePermits::count);
        let pushed = self.inbox.as_deref().map(Inbox::take).unwrap_or_default();
        let mut round: Vec<Grant> = Vec::with_capacity(positions.len());
        for &at in positions {
            if self.states[at] == State::Denied {
                continue;
            }
            let limit = limit(&self.planned[at].partition);
            if let Ok(found) = pushed.binary_search_by_key(&self.slots[at], |(slot, _)| *slot) {
                (self.reads[at], self.states[at]) = (pushed[found].1.clone(), State::Active);
                self.reads[at].slice.iter().for_each(|slice| _ = budget.take(slice, limit));
                #[cfg(test)]
                visitor.core.pushes.used.update(|count| count + 1);
            } else {
                let may_read_disk = round.len() < ROUND_GRANTS_MAX.min(files_max);
                round.push((at, budget.reserve(limit, false).filter(|_| may_read_disk)));
            }
        }
        drop(pushed);
        let mut visitor = visitor;
        while !round.is_empty() && granted < RESPONSE_GRANTS_MAX {
            self.run(visitor, &round).await;
            granted += round.iter().filter(|(_, grant)| grant.is_some()).count();
            visitor.rules.is_again = true;
            round = self.next_round(visitor.rules.max_bytes);
            if !round.is_empty() {
                let held = positions
                    .iter()
                    .filter(|at| self.reads[**at].slice.as_ref().is_some_and(holds_file))
                    .count();
                round.truncate(files_max.saturating_sub(held));
            }
        }
        if let Some(permits) = &mut permits {
            positions.iter().for_each(|at| self.lend_file(*at, permits));
        }
    }

    /// Defers a partition if the response may not keep another file open.
    fn lend_file(&mut self, at: usize, permits: &mut FilePermits) {
        let read = &mut self.reads[at];
        let Some(slice) = read.slice.take_if(|it| holds_file(it)) else { return };
        read.slice = permits.lend(&slice.file).map(|file| LogSlice { file, ..slice });
        if read.slice.is_none() {
            read.aborted.iter_mut().for_each(Vec::clear);
            self.states[at] = State::Deferred;
        }
    }

    fn next_round(&self, max_bytes: u32) -> Vec<Grant> {
        let (mut budget, mut round) = (ResponseBudget::new(max_bytes), Vec::new());
        for (at, (read, state)) in self.reads.iter().zip(&self.states).enumerate() {
            let limit = limit(&self.planned[at].partition);
            if let Some(slice) = &read.slice {
                budget.take(slice, limit);
            } else if *state == State::Deferred {
                match budget.reserve(limit, round.is_empty()) {
                    Some(share) if round.len() < ROUND_GRANTS_MAX => round.push((at, Some(share))),
                    _ => break,
                }
            }
        }
        round
    }

    /// Runs one round: one message to each other core that owns any of these partitions.
    pub(super) async fn run(&mut self, visitor: Visitor<'_>, round: &[Grant]) {
        let Visitor { core, rules, poll, session, waits_with_records } = visitor;
        let (mut own, mut responses) = (None, Vec::new());
        for (owner, positions, parts) in self.by_owner(core, round, rules) {
            if owner == core.id {
                own = Some((positions, parts));
                continue;
            }
            let (sender, response) = oneshot::channel();
            let (from, number, session) = (core.id, poll.map(|it| it.number), session.cloned());
            let receiver = number.filter(|_| !waits_with_records).map(|number| {
                Receiver::new(from, number, rules, self.inbox.get_or_insert_default())
            });
            // A refused request drops the sender.
            let _ = core.shared.mailbox(owner).request(move |core| {
                let watch = number.map(|number| {
                    let mailbox = core.shared.mailbox(from).clone();
                    let poll = PollRef::Remote { mailbox, core: from, number };
                    let push = receiver.map(|receiver| Push::new(core, receiver));
                    Watch { poll, session, waits_with_records, push }
                });
                run_now(Rc::clone(core), async move |core| {
                    let _ = sender.send(visit_all(&core, &parts, rules, watch.as_ref()).await);
                });
            });
            responses.push((positions, response));
        }
        if let Some((positions, parts)) = own {
            let session = session.cloned();
            let watch = poll.map(|it| Watch {
                poll: it.local.clone(),
                session,
                waits_with_records,
                push: None,
            });
            self.store(&positions, visit_all(core, &parts, rules, watch.as_ref()).await);
        }
        for (positions, response) in responses {
            let unreachable = |_| vec![failed(ErrorCode::NotLeaderOrFollower); positions.len()];
            self.store(&positions, response.await.unwrap_or_else(unreachable));
        }
    }

    fn store(&mut self, positions: &[usize], results: Vec<(Read, State)>) {
        for (at, result) in positions.iter().zip(results) {
            (self.reads[*at], self.states[*at]) = result;
        }
    }

    /// Groups partitions by their cores, and fails those of unknown topics.
    fn by_owner(
        &mut self,
        core: &Core,
        round: &[Grant],
        rules: ReadRules,
    ) -> Vec<(CoreId, Vec<usize>, Vec<Part>)> {
        let mut groups: Vec<(CoreId, Vec<usize>, Vec<Part>)> = Vec::new();
        let mut previous: Option<(&TopicRef, Option<Rc<Topic>>)> = None;
        for &(at, grant) in round {
            let Planned { topic: name, partition: asked } = &self.planned[at];
            previous.take_if(|(it, _)| *it != name);
            let (_, topic) = previous.get_or_insert_with(|| (name, core.partitions.topic(name)));
            let Some(topic) = topic else {
                (self.reads[at], self.states[at]) = failed(match name {
                    TopicRef::Name(_) => ErrorCode::UnknownTopicOrPartition,
                    TopicRef::Id(_) => ErrorCode::UnknownTopicId,
                });
                continue;
            };
            if !rules.is_again {
                core.count(topic, Flow::FetchRequests, 1);
            }
            let owner =
                if let Place::Remote(it) = topic.place(asked.partition) { it } else { core.id };
            let group = groups.iter().position(|it| it.0 == owner).unwrap_or_else(|| {
                groups.push((owner, Vec::new(), Vec::new()));
                groups.len() - 1
            });
            groups[group].1.push(at);
            groups[group].2.push(Part {
                topic: topic.id,
                asked: *asked,
                slot: self.slots[at],
                grant,
            });
        }
        groups
    }
}

fn holds_file(slice: &LogSlice) -> bool {
    !is_memory_only(&slice.file, slice.pos, slice.len)
}

/// Every response may have one file, and a follower's more, whatever slow consumers hold.
fn reserve_files(visitor: Visitor<'_>, partitions: usize, has_files: bool) -> Option<FilePermits> {
    let cache = visitor.core.shared.fs.open_files().filter(|_| partitions > 1 || has_files)?;
    let min = if visitor.rules.follower.is_some() { cache.capacity() / 16 } else { 0 };
    Some(cache.reserve(partitions, if has_files { 0 } else { min.max(1) }))
}

/// Runs a task up to its first wait, and spawns only the rest. Its watches are then set before the
/// next message in the mailbox, which may remove them.
fn run_now(core: Rc<Core>, task: impl AsyncFnOnce(Rc<Core>) + 'static) {
    let mut task = Box::pin(task(core));
    let mut context = std::task::Context::from_waker(std::task::Waker::noop());
    if task.as_mut().poll(&mut context).is_pending() {
        tasks::spawn(Task::Request, task);
    }
}
