//! The follower's side of a simulated broker: what [`crate::replication::follow`]'s shell does between its machines.

use std::collections::{BTreeSet, VecDeque};

use protocol_compat::ErrorCode;
use protocol_compat::hot::replication::{FollowerAnswer, Wanted};
use protocol_compat::ids::{BrokerEpoch, BrokerId, DirectoryId, Offset, Uuid};

use super::node::{Event, Node, Out, WALL, World};
use super::{place, serve};
use crate::replication::follow::round::{Rounds, Taken};
use crate::replication::follow::session::{Plan, Session};

/// After a connection broke.
const RETRY_MS: u64 = 50;
/// After a partition could not be fetched.
const PARTITION_RETRY_MS: u64 = 20;

/// What one request of a follower says.
#[derive(Clone, Debug)]
pub(super) struct Request {
    pub(super) epoch: BrokerEpoch,
    pub(super) session_id: i32,
    pub(super) session_epoch: i32,
    pub(super) wanted: Vec<Wanted>,
    pub(super) forgotten: Vec<usize>,
}

/// What a follower hears of a leader.
pub(super) enum Heard {
    /// It is time to connect.
    Connect,
    /// The link is broken.
    Broken(u64),
    Answer(u64, FollowerAnswer),
    /// Where the leader's log begins.
    Begins(u64, usize, Result<Offset, ErrorCode>),
    /// A partition was left alone for a while.
    Resume(usize),
}

/// What comes from one leader.
#[derive(Default)]
pub(super) struct Feed {
    pub(super) session: Session,
    pub(super) rounds: Rounds,
    /// The link, while there is one.
    pub(super) link: Option<u64>,
    /// Whether [`Heard::Connect`] is to come.
    connects: bool,
    under_way: usize,
    pub(super) inbox: VecDeque<FollowerAnswer>,
    /// Something is followed that the leader has not been asked for.
    news: bool,
    /// Partitions that must count all that they got before the leader is asked again.
    settling: VecDeque<usize>,
    /// Partitions to be asked for once all counts.
    waiting: BTreeSet<usize>,
    /// Partitions that begin anew; the first is asked about once nothing else is under way.
    lost: VecDeque<usize>,
    asks_begin: bool,
}

impl Node {
    /// Follows a leader, and no other; or nobody, until there is one.
    pub(super) fn follow(&mut self, at: usize, leader: Option<BrokerId>) {
        for (_, feed) in self.feeds.iter_mut().filter(|(id, _)| Some(**id) != leader) {
            feed.session.remove(place(at));
        }
        if let Some(leader) = leader {
            let feed = self.feeds.entry(leader).or_default();
            feed.news |= feed.session.add(place(at));
        }
    }

    /// Follows nobody.
    pub(super) fn leave(&mut self, at: usize) {
        self.feeds.values_mut().for_each(|feed| feed.session.remove(place(at)));
    }

    pub(super) fn hear_leader(&mut self, leader: BrokerId, heard: Heard, world: &mut World<'_>) {
        let Some(feed) = self.feeds.get_mut(&leader) else { return };
        match heard {
            Heard::Connect => {
                feed.connects = false;
                self.links += 1;
                (feed.link, feed.rounds) = (Some(self.links), Rounds::default());
            }
            Heard::Broken(link) if feed.link == Some(link) => self.disconnect(leader),
            Heard::Answer(link, answer) if feed.link == Some(link) => feed.inbox.push_back(answer),
            Heard::Begins(link, at, start) if feed.link == Some(link) => {
                (feed.asks_begin, feed.under_way) = (false, 0);
                feed.lost.pop_front();
                match start {
                    Ok(start) => {
                        feed.rounds.begin_anew(&mut self.replicas[at], place(at), start);
                        feed.settling.push_back(at);
                    }
                    Err(_) => self.pause(leader, at, world),
                }
            }
            Heard::Broken(_) | Heard::Answer(..) | Heard::Begins(..) => {}
            Heard::Resume(at) => {
                if !self.replicas[at].leads() && self.partition(at).leader == Some(leader) {
                    self.follow(at, Some(leader));
                }
            }
        }
    }

    fn disconnect(&mut self, leader: BrokerId) {
        let Some(feed) = self.feeds.get_mut(&leader) else { return };
        feed.session.reset();
        let (session, waiting) =
            (std::mem::take(&mut feed.session), std::mem::take(&mut feed.waiting));
        *feed = Feed { session, waiting, ..Feed::default() };
    }

    /// Does what can be done now.
    pub(super) fn go_on(&mut self, leader: BrokerId, world: &mut World<'_>) {
        loop {
            let Some(feed) = self.feeds.get_mut(&leader) else { return };
            let is_settled = |at: &usize| self.replicas[*at].is_settled();
            if feed.waiting.iter().any(is_settled) {
                let ready: Vec<_> = feed.waiting.iter().copied().filter(is_settled).collect();
                for at in ready {
                    feed.waiting.remove(&at);
                    feed.session.touch(place(at));
                }
                feed.news = true;
            }
            let Some(link) = feed.link else {
                if !feed.session.is_empty() && !feed.connects {
                    feed.connects = true;
                    world.later(RETRY_MS, Event::Feed(leader, Heard::Connect));
                }
                return;
            };
            if let Some(&at) = feed.lost.front() {
                // Nothing else may be under way, so that the next answer is this one's.
                feed.under_way -= feed.inbox.len();
                feed.inbox.clear();
                if feed.under_way == 0 && !feed.asks_begin {
                    feed.asks_begin = true;
                    let epoch = self.replicas[at].leader_epoch();
                    world.out.push(Out::Ask(leader, link, serve::Heard::Begin(at, epoch)));
                }
                return;
            }
            if let Some(&at) = feed.settling.front() {
                if !is_settled(&at) {
                    return;
                }
                feed.settling.pop_front();
                feed.session.touch(place(at));
                self.progress(at);
                continue;
            }
            if feed.under_way == 0 && feed.session.is_empty() {
                world.out.push(Out::Ask(leader, link, serve::Heard::Closed));
                self.disconnect(leader);
                return;
            }
            if let Some(answer) = feed.inbox.pop_front() {
                feed.under_way -= 1;
                self.take(leader, answer, world);
                continue;
            }
            let may_ask = feed.news && feed.session.may_ask(feed.under_way);
            if feed.under_way > 0 && !may_ask {
                return;
            }
            feed.news &= feed.under_way == 0;
            feed.under_way += 1;
            let plan = feed.session.plan();
            self.ask(leader, link, plan, world);
        }
    }

    fn ask(&mut self, leader: BrokerId, link: u64, plan: Plan, world: &mut World<'_>) {
        let Some(feed) = self.feeds.get_mut(&leader) else { return };
        let mut wanted = Vec::new();
        feed.rounds.ask();
        for place in plan.wanted {
            let at = super::index(place);
            let replica = &self.replicas[at];
            if replica.leads() {
                continue;
            }
            match feed.rounds.want(place, DirectoryId(Uuid::from_u128(0)), replica) {
                Some(asked) => wanted.push(asked),
                None => drop(feed.waiting.insert(at)),
            }
        }
        feed.rounds.forget(&plan.forgotten);
        let request = Request {
            epoch: BrokerEpoch(self.run),
            session_id: plan.session_id,
            session_epoch: plan.session_epoch,
            wanted,
            forgotten: plan.forgotten.into_iter().map(super::index).collect(),
        };
        world.out.push(Out::Ask(leader, link, serve::Heard::Fetch(request)));
    }

    fn take(&mut self, leader: BrokerId, answer: FollowerAnswer, world: &mut World<'_>) {
        if answer.error_code != ErrorCode::None {
            self.disconnect(leader);
            return;
        }
        let Some(feed) = self.feeds.get_mut(&leader) else { return };
        feed.session.answered(answer.session_id);
        feed.rounds.answer(feed.under_way);
        let mut paused = Vec::new();
        for fetched in answer.partitions {
            let (at, place) = (super::index(fetched.place), fetched.place);
            if self.replicas[at].leads() {
                continue;
            }
            match feed.rounds.take(&mut self.replicas[at], fetched, WALL) {
                Taken::Asked => {}
                Taken::Late => feed.session.touch(place),
                Taken::Changed => feed.settling.push_back(at),
                Taken::Heard => {
                    self.replicas[at].progress(&mut Vec::new());
                    if feed.rounds.has_unreported_start(place, &self.replicas[at]) {
                        feed.settling.push_back(at);
                    }
                }
                Taken::Lost => feed.lost.push_back(at),
                Taken::Refused(_) | Taken::Trouble => paused.push(at),
            }
        }
        for at in paused {
            self.pause(leader, at, world);
        }
    }

    /// Asks for a partition again a little later.
    fn pause(&mut self, leader: BrokerId, at: usize, world: &mut World<'_>) {
        if let Some(feed) = self.feeds.get_mut(&leader) {
            feed.session.remove(place(at));
            world.later(PARTITION_RETRY_MS, Event::Feed(leader, Heard::Resume(at)));
        }
    }
}
