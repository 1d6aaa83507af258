//! Puts each copier of a core into a feed from its source leader, and retries those that left one.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use protocol_compat::hot::replication::Place as Key;
use protocol_compat::ids::Offset;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

use super::copier::Copier;
use super::feed::{self, Feed};
use super::halt::{Halt, Stop, Wait};
use super::link::{LocalLink, Work};
use super::rules::cursor::Purpose;
use super::source::{Address, SourceView};
use crate::core::Core;
use crate::runtime::tasks::{self, Task};

const BACKOFF_MIN: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_secs(5);
/// Retries that are due within this time start together, so that they share their requests.
const BATCH_TIME: Duration = Duration::from_millis(20);
/// A distant source's socket buffer limits each connection, so a backlog uses several.
const BULK_LANES: u8 = 8;

/// The connections to one broker. A backlog does not delay the partitions that are up to date.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Lane {
    Tail,
    Bulk(u8),
    Verify,
    /// For partitions that get no records although they are behind. Their batches may be too large
    /// for a response that others share.
    Probe,
}

impl Lane {
    pub(super) fn usual(copier: &Copier) -> Self {
        if copier.purpose == Purpose::Verify { Self::Verify } else { Self::Tail }
    }
}

/// Where a copier is.
#[derive(Default)]
pub(super) struct Route {
    pub(super) feed: Option<Rc<Feed>>,
    /// Of the source's leader.
    pub(super) epoch: i32,
    /// Rises whenever the copier leaves a feed.
    pub(super) turn: u64,
    /// When it last had a backlog.
    pub(super) behind_at: Option<Instant>,
    /// Its position at its feed's last look, if it was behind then.
    pub(super) looked_at: Option<Offset>,
    /// When it was last sent to a leader.
    pub(super) routed_at: Option<Instant>,
    pub(super) backoff: Duration,
    due: Option<Instant>,
}

#[derive(Default)]
pub(super) struct Dispatcher {
    feeds: RefCell<BTreeMap<(Address, Lane), Rc<Feed>>>,
    /// The copiers outside a feed, by the time of their next attempt.
    waiting: RefCell<BTreeMap<(Instant, Key, bool), Rc<Copier>>>,
    unsettled: RefCell<BTreeSet<Key>>,
    next_bulk_lane: Cell<u8>,
    news: Notify,
}

impl Dispatcher {
    pub(super) fn wake(&self) {
        self.news.notify_one();
    }

    /// Takes a copier out of its feed, or out of the queue.
    pub(super) fn remove(&self, copier: &Copier) {
        let mut route = copier.route.borrow_mut();
        route.turn += 1;
        route.looked_at = None;
        if let Some(feed) = route.feed.take() {
            feed.remove(copier);
        }
        if let Some(due) = route.due.take() {
            self.waiting.borrow_mut().remove(&(due, copier.key, copier.purpose == Purpose::Verify));
        }
    }

    /// Makes a copier compare its last records with the source's, and continue from there.
    pub(super) fn restart(&self, copier: &Rc<Copier>) {
        self.restart_after(copier, Duration::ZERO);
    }

    fn restart_after(&self, copier: &Rc<Copier>, pause: Duration) {
        let is_finished = copier.purpose != Purpose::Copy && copier.cursor.borrow().is_copying();
        self.remove(copier);
        if is_finished {
            return;
        }
        copier.cursor.borrow_mut().reset();
        if !copier.is_stopped.get() {
            let due = Instant::now() + pause;
            copier.route.borrow_mut().due = Some(due);
            let key = (due, copier.key, copier.purpose == Purpose::Verify);
            self.waiting.borrow_mut().insert(key, Rc::clone(copier));
            self.wake();
        }
    }

    pub(super) fn settle_later(&self, key: Key) {
        self.unsettled.borrow_mut().insert(key);
        self.wake();
    }

    pub(super) fn halt(&self, link: &LocalLink, copier: &Rc<Copier>, halt: Halt) {
        let (problem, awaited) = match copier.escalate(halt) {
            Halt::Done => return self.remove(copier),
            Halt::Waiting(wait) => (None, Some(wait.to_string())),
            Halt::Retriable(failure) => (Some(failure.to_string()), None),
            Halt::NeedsOperator(stop) => {
                let partition = format!("{}-{}", copier.name.0, copier.name.1);
                tracing::warn!(mirror = %link.name, %partition, "stopped copying, and kept the copy: {stop}");
                link.note(copier.key, copier.leader_epoch, |it| {
                    it.stopped = Some((stop.cause(), stop.to_string()))
                });
                copier.is_stopped.set(true);
                (Some(stop.to_string()), None)
            }
        };
        copier.problem.replace(problem);
        copier.awaited.replace(awaited);
        let pause = (copier.route.borrow().backoff * 2).clamp(BACKOFF_MIN, BACKOFF_MAX);
        copier.route.borrow_mut().backoff = pause;
        self.restart_after(copier, pause);
    }

    pub(super) fn bulk_lane(&self, link: &LocalLink) -> Lane {
        if link.source.connections.is_crowded() {
            return Lane::Bulk(0);
        }
        Lane::Bulk(self.next_bulk_lane.replace((self.next_bulk_lane.get() + 1) % BULK_LANES))
    }

    /// Moves a copier to another connection to the same leader.
    pub(super) fn change_lane(
        &self,
        core: &Rc<Core>,
        link: &Rc<LocalLink>,
        copier: &Rc<Copier>,
        (from, to): (&Feed, Lane),
    ) {
        self.remove(copier);
        self.join(core, link, copier, (from.address.clone(), to));
    }

    fn join(
        &self,
        core: &Rc<Core>,
        link: &Rc<LocalLink>,
        copier: &Rc<Copier>,
        key: (Address, Lane),
    ) {
        let start = |(address, lane): &(Address, Lane)| {
            let feed = Rc::new(Feed::new(address.clone(), *lane));
            tasks::spawn(
                Task::MirrorFeed,
                feed::run(Rc::clone(core), Rc::clone(link), Rc::clone(&feed)),
            );
            feed
        };
        let feed = Rc::clone(self.feeds.borrow_mut().entry(key).or_insert_with_key(start));
        feed.add(copier);
        copier.route.borrow_mut().feed = Some(feed);
    }

    pub(super) fn feed_ended(&self, feed: &Feed) {
        self.feeds.borrow_mut().remove(&(feed.address.clone(), feed.lane));
    }

    fn start(
        &self,
        core: &Rc<Core>,
        link: &Rc<LocalLink>,
        view: &SourceView,
        copier: &Rc<Copier>,
    ) -> Result<(), Halt> {
        check_identity(view, copier)?;
        copier.check_acls(link)?;
        copier.check_capacity(core)?;
        let (address, epoch) = view.leader(&copier.name).inspect_err(|_| {
            // A deleted topic must not cause requests for ever.
            if copier.route.borrow().backoff < BACKOFF_MAX {
                link.source.outdated.notify_one();
            }
        })?;
        copier.route.borrow_mut().epoch = epoch;
        copier.route.borrow_mut().routed_at = Some(Instant::now());
        self.join(core, link, copier, (address.clone(), Lane::usual(copier)));
        Ok(())
    }

    /// Follows the leaders of a new view.
    fn reroute(&self, link: &LocalLink, view: &SourceView, before: &SourceView) {
        let work = link.work.borrow();
        let copiers = work.values().filter_map(|it| match it {
            Work::Copy(copier, verifier) => Some(verifier.iter().chain([copier])),
            Work::WriteBack(_) => None,
        });
        for copier in copiers.flatten().filter(|it| !it.is_stopped.get()) {
            let Ok((address, epoch)) = view.leader(&copier.name) else { continue };
            let has_moved = match &*copier.route.borrow() {
                // A service may name another leader in each response. A feed follows that rarely.
                Route { feed: Some(_), epoch: known, .. } => epoch > *known,
                Route { due, .. } => {
                    due.is_some() && before.leader(&copier.name).ok() != Some((address, epoch))
                }
            };
            if has_moved || check_identity(view, copier).is_err() {
                self.restart(copier);
            }
        }
    }
}

fn check_identity(view: &SourceView, copier: &Copier) -> Result<(), Halt> {
    let topic = copier.leader()?.topic.mirrored();
    let known = topic.as_ref().and_then(|it| it.source_id.as_deref());
    if view.is_recreated(&copier.name.0, known) {
        return Err(Stop::Recreated.into());
    }
    // The configs come with the id. They decide what a resync may keep.
    let has_id = view.topics.get(&copier.name.0).is_some_and(|it| it.id.is_some());
    if copier.purpose == Purpose::Resync && known.is_none() && has_id {
        return Err(Wait::Configs.into());
    }
    Ok(())
}

pub(super) async fn run(core: Rc<Core>, link: Rc<LocalLink>) {
    let (dispatcher, mut views) = (&link.dispatcher, link.source.view.subscribe());
    let mut known = Arc::<SourceView>::default();
    loop {
        link.resumed().await;
        let view = Arc::clone(&views.borrow_and_update());
        if !Arc::ptr_eq(&view, &known) {
            dispatcher.reroute(&link, &view, &known);
            known = view;
        }
        let (now, has_view) = (Instant::now(), !known.brokers.is_empty());
        let first_due = || {
            dispatcher.waiting.borrow().first_key_value().map(|(key, it)| (key.0, Rc::clone(it)))
        };
        while let Some((_, copier)) =
            first_due().filter(|(due, _)| has_view && *due <= now + BATCH_TIME)
        {
            dispatcher.remove(&copier);
            if let Err(halt) = dispatcher.start(&core, &link, &known, &copier) {
                dispatcher.halt(&link, &copier, halt);
            }
        }
        let mut unsettled = dispatcher.unsettled.take();
        unsettled.retain(|key| matches!(link.work.borrow().get(key), Some(Work::Copy(it, _)) if !it.settle(&core, &link)));
        let look = (!unsettled.is_empty()).then(|| now + BACKOFF_MIN * 2);
        dispatcher.unsettled.borrow_mut().extend(unsettled);
        let next =
            first_due().filter(|_| has_view).map(|(due, _)| due).into_iter().chain(look).min();
        tokio::select! {
            _ = views.changed() => {}
            () = tasks::idle(dispatcher.news.notified()) => {}
            () = sleep_until(next.unwrap_or(now)), if next.is_some() => {}
        }
    }
}
