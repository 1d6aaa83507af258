//! Replication, as the followers do it: each core fetches what it owns from each leader, by one connection,
//! and the replicas that it copies by a second.
//!
//! ```text
//!   metadata ──follow, leave──► Following ──► fetcher.rs   a task a leader: asks, appends, waits until that counts, asks again
//!                                               session.rs   which partitions are named next
//!                                               round.rs     what is asked of them, and what becomes of the answer
//! ```
//!
//! A follower's next request is its word for all before the offset that it asks for: it leaves once what came is written, or durable
//! under `kelda.durability=fsync`.

mod backoff;
mod catch_up;
mod fetcher;
pub(crate) mod round;
pub(crate) mod session;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use controller::image::PartitionImage;
use protocol_compat::hot::replication::Place;
use protocol_compat::ids::BrokerId;
use tokio::sync::Notify;

use crate::core::Core;
use crate::runtime::log_limiter::Quiet;
use crate::runtime::stats::recent::Recent;
use crate::runtime::tasks::{self, Task};
use session::Session;

/// Partitions of a core that follow, by their leaders.
#[derive(Debug)]
pub(crate) struct Following {
    /// By the leader, and by whether the feed is that of its copies.
    leaders: RefCell<BTreeMap<(BrokerId, bool), Rc<Feed>>>,
    /// The replicas that are far behind and outside the ISR. On one connection, their large
    /// responses would delay the partitions that producers wait for.
    copies: RefCell<BTreeSet<Place>>,
    backoffs: RefCell<backoff::Backoffs>,
    full_lines: Quiet,
}

impl Default for Following {
    fn default() -> Self {
        Self {
            leaders: RefCell::default(),
            copies: RefCell::default(),
            backoffs: RefCell::default(),
            full_lines: Quiet::new(1, Duration::from_secs(60)),
        }
    }
}

/// What comes from one leader.
#[derive(Debug)]
struct Feed {
    leader: BrokerId,
    session: RefCell<Session>,
    /// Something is followed that the leader has not been asked for.
    news: Notify,
    /// Partitions that are asked for once all that they have counts.
    unsettled: RefCell<BTreeSet<Place>>,
    responses: RefCell<Recent>,
}

impl Feed {
    fn add(&self, place: Place) {
        if self.session.borrow_mut().add(place) {
            self.news.notify_one();
        }
    }
}

impl Following {
    /// Follows a leader, and no other; or nobody, until there is one.
    pub(crate) fn follow(&self, core: &Rc<Core>, place: Place, leader: Option<BrokerId>) {
        let (mut leaders, mut copies) = (self.leaders.borrow_mut(), self.copies.borrow_mut());
        let is_in_isr = |it: &Arc<PartitionImage>| it.isr.contains(&core.shared.node_id());
        if copies.contains(&place)
            && core.image().topics().partition(place.0, place.1).is_none_or(is_in_isr)
        {
            copies.remove(&place);
        }
        let key = leader.map(|id| (id, copies.contains(&place)));
        let others = leaders.iter().filter(|it| Some(*it.0) != key);
        others.for_each(|(_, feed)| feed.session.borrow_mut().remove(place));
        let Some(key @ (leader, _)) = key else { return };
        let feed = leaders.entry(key).or_insert_with(|| {
            let feed = Rc::new(Feed {
                leader,
                session: RefCell::default(),
                news: Notify::new(),
                unsettled: RefCell::default(),
                responses: RefCell::default(),
            });
            tasks::spawn(Task::ReplicaFetcher, fetcher::run(Rc::clone(core), Rc::clone(&feed)));
            feed
        });
        feed.add(place);
    }

    /// The responses per second of the slowest fetcher that has partitions.
    pub(crate) fn min_fetch_rate(&self, now: std::time::Instant) -> Option<f64> {
        let leaders = self.leaders.borrow();
        let active = leaders.values().filter(|feed| !feed.session.borrow().is_empty());
        active.map(|feed| feed.responses.borrow().rate(now)).reduce(f64::min)
    }

    fn leader_count(&self) -> usize {
        self.leaders.borrow().values().filter(|feed| !feed.session.borrow().is_empty()).count()
    }

    /// Lists a partition in the next request, so that its leader learns its log start offset.
    pub(crate) fn touch(&self, place: Place) {
        self.leaders.borrow().values().for_each(|feed| feed.session.borrow_mut().touch(place));
    }

    /// Follows nobody: the partition is led here, or closed.
    pub(crate) fn leave(&self, place: Place) {
        self.backoffs.borrow_mut().reset(place);
        self.copies.borrow_mut().remove(&place);
        let leaders = self.leaders.borrow();
        leaders.values().for_each(|feed| feed.session.borrow_mut().remove(place));
    }
}
