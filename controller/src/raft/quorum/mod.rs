//! A node of the metadata quorum, a machine: Kafka's Raft, in which followers fetch (KIP-595, KIP-853, KIP-996, KIP-1166).
//!
//! ```text
//!                 no word from a leader          most would          most do
//!   Unattached ──────────────────────► Prospective ────► Candidate ────► Leader
//!       ▲  └──── a leader is known ──┐      │  ▲             │             │
//!       │                            ▼      ▼  │ it is silent│             │ most are silent, or a stop
//!       └──── a newer epoch ─────── Follower ──┘             └─► again     └─► Unattached
//! ```
//!
//! Nodes without a vote are followers all their life, or look for a leader. The shell carries out the actions in their order:
//! a stored epoch or vote is on the disk before the next message leaves. The shell holds the log;
//! this holds where its epochs end.

mod election;
mod ends;
mod follower;
mod leader;
pub(crate) mod messages;
mod rejoin;
#[cfg(test)]
mod sim;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use bytes::Bytes;
use protocol_compat::ErrorCode;
use protocol_compat::ids::{BrokerId, DirectoryId, LeaderEpoch, Offset};
use rand_xoshiro::SplitMix64;
use rand_xoshiro::rand_core::{RngCore, SeedableRng};
use storage::mutation::Safeguard;

use election::Votes;
pub(crate) use ends::LogEnds;
use follower::Follower;
use leader::Leader;
pub(crate) use leader::Progress;
use messages::{Answer, LogEnd, Replica, Reply, Request, RequestId, Standing, Token};
pub(crate) use rejoin::Status;
use rejoin::Survey;

use crate::peers::Heard;

/// How long nodes wait, in milliseconds.
#[derive(Clone, Copy, Debug)]
pub struct Timeouts {
    /// `controller.quorum.election.timeout.ms`: for votes, or for a leader; up to twice as long, by chance.
    pub election_ms: u64,
    /// `controller.quorum.election.backoff.max.ms`: between two elections that nobody wins.
    pub backoff_max_ms: u64,
    /// `controller.quorum.fetch.timeout.ms`: for the leader, before another is looked for.
    pub fetch_ms: u64,
    /// `controller.quorum.retry.backoff.ms`: between two tries to reach a node.
    pub retry_ms: u64,
}

impl Default for Timeouts {
    fn default() -> Self {
        Self { election_ms: 1_000, backoff_max_ms: 1_000, fetch_ms: 2_000, retry_ms: 20 }
    }
}

/// What happens to a node.
#[derive(Clone, PartialEq, Debug)]
pub(crate) enum Event {
    /// A deadline has passed.
    Tick,
    /// Another node says something, or is silent.
    Heard(Heard),
    /// This node leads, and has written to its log, as far as this.
    Appended(Offset),
    /// The log is on its disk, as far as this.
    Flushed(Offset),
    /// Outgoing messages waited this long for [`Action::Store`].
    Stored { took_ms: u64 },
    /// The last voter set of the log, and where it stands.
    Voters { offset: Offset, voters: BTreeMap<BrokerId, Option<DirectoryId>> },
    /// There is another snapshot, and the log begins there.
    Snapshots { begin: LogEnd, newest: LogEnd },
    /// The process stops: another had best lead.
    Resign,
}

/// What the shell does, in this order.
#[derive(Clone, PartialEq, Debug)]
pub(crate) enum Action {
    /// Store epoch, leader and vote; synced before anything else.
    Store {
        epoch: LeaderEpoch,
        leader: Option<BrokerId>,
        voted: Option<Replica>,
        status: Status,
    },
    Send {
        id: RequestId,
        to: BrokerId,
        request: Request,
    },
    Reply {
        token: Token,
        standing: Standing,
        reply: Reply,
    },
    /// Append what the leader has sent.
    Append(Bytes),
    /// Make all that is in the log durable, and tell of it by [`Event::Flushed`].
    Sync,
    /// Drop the log from here on.
    Truncate(Offset),
    /// Keep a piece of a snapshot; with the last one the log begins anew behind it.
    Keep {
        snapshot: LogEnd,
        position: u64,
        bytes: Bytes,
        is_last: bool,
    },
    /// This node leads: append the epoch's first record, which names those who voted for it.
    Lead {
        epoch: LeaderEpoch,
        granted: Vec<BrokerId>,
    },
    /// It leads no longer: what is not committed may be lost.
    StopLeading,
    /// All before is committed.
    Commit(Offset),
    /// What must never be: the log of another is not to be trusted.
    Halt(String),
}

pub(crate) type Out = Vec<Action>;

#[derive(Debug)]
enum Role {
    /// Waits until a time.
    Unattached {
        until: u64,
    },
    /// Asks whether it would be elected.
    Prospective {
        votes: Votes,
        until: u64,
    },
    Candidate {
        votes: Votes,
        until: u64,
    },
    Leader(Box<Leader>),
    Follower(Follower),
}

/// What [`Quorum::new`] starts from.
#[derive(Clone, Debug)]
pub(crate) struct Start {
    pub(crate) me: Replica,
    pub(crate) timeouts: Timeouts,
    /// Of chance: nodes must not have the same.
    pub(crate) seed: u64,
    pub(crate) log: LogEnds,
    /// Whether it can ever have a vote: then it answers for what it has fetched.
    pub(crate) may_vote: bool,
    pub(crate) voters: BTreeMap<BrokerId, Option<DirectoryId>>,
    pub(crate) voters_at: Offset,
    /// Others that may know who leads, whatever the log says.
    pub(crate) known: Vec<BrokerId>,
    pub(crate) epoch: LeaderEpoch,
    pub(crate) leader: Option<BrokerId>,
    pub(crate) voted: Option<Replica>,
    pub(crate) status: Status,
    /// The voters at the time of a loss. A truncated log may name an older set.
    pub(crate) former_voters: Vec<BrokerId>,
    /// What a snapshot holds is committed.
    pub(crate) high_watermark: Offset,
}

/// The machine.
#[derive(Debug)]
pub(crate) struct Quorum {
    me: Replica,
    timeouts: Timeouts,
    random: SplitMix64,
    log: LogEnds,
    /// What of it is on its own disk.
    flushed: Offset,
    may_vote: bool,
    /// This node is no controller, and has not yet seen the removal of the voter that it was.
    awaits_removal: bool,
    /// Those of the whole log, committed or not.
    voters: BTreeMap<BrokerId, Option<DirectoryId>>,
    /// Where the log names them.
    voters_at: Offset,
    known: Vec<BrokerId>,
    epoch: LeaderEpoch,
    /// Who leads the epoch, once that is known: nobody else ever does.
    leader: Option<BrokerId>,
    voted: Option<Replica>,
    high_watermark: Offset,
    role: Role,
    status: Status,
    former_voters: Vec<BrokerId>,
    survey: Option<Survey>,
    requests: u64,
    /// Elections without a leader since the last one.
    fruitless: u32,
    /// The last leader was not heard for as long as that may be, and did not only end its connections.
    was_silent: bool,
}

impl Quorum {
    pub(crate) fn new(now: u64, start: Start, out: &mut Out) -> Self {
        let mut node = Self {
            me: start.me,
            timeouts: start.timeouts,
            random: SplitMix64::seed_from_u64(start.seed),
            flushed: start.log.last().offset,
            log: start.log,
            may_vote: start.may_vote,
            awaits_removal: !start.may_vote && start.voters.contains_key(&start.me.id),
            voters: start.voters,
            voters_at: start.voters_at,
            known: start.known,
            epoch: start.epoch,
            leader: start.leader,
            voted: start.voted,
            high_watermark: start.high_watermark,
            role: Role::Unattached { until: now },
            status: Status::Voting,
            former_voters: start.former_voters,
            survey: None,
            requests: 0,
            fruitless: 0,
            was_silent: false,
        };
        match start.status {
            _ if !node.may_vote || Safeguard::EmptyVoter.is_disabled() => {}
            Status::Recovering => node.begin_recovery(now),
            Status::New if node.is_voter(node.me) => node.status = Status::New,
            // A node that joins with a new directory id has never been part of a majority.
            Status::New | Status::Voting => {}
        }
        match node.leader.filter(|leader| *leader != node.me.id) {
            Some(leader) => node.follow(now, leader, out),
            // Nobody knows yet who is there: asking costs nothing.
            None => node.tick(now, out),
        }
        node
    }

    /// Feeds one event. Never blocks, never panics on what a peer says.
    pub(crate) fn handle(&mut self, now: u64, event: Event, out: &mut Out) {
        if let Event::Heard(heard) = &event {
            self.detect_existing_cluster(now, heard, out);
        }
        match event {
            Event::Tick => self.tick(now, out),
            Event::Heard(Heard::Asked { token, request }) => self.asked(now, token, request, out),
            Event::Heard(Heard::Answered { id, from, standing, answer }) => {
                self.learn(now, standing, out);
                if let (Role::Unattached { .. }, Some(leader)) = (&self.role, standing.leader)
                    && standing.epoch == self.epoch
                    && leader != self.me.id
                    && (!self.is_voter(self.me)
                        || !self.may_vote
                        || self.status == Status::Recovering)
                {
                    self.follow(now, leader, out);
                }
                self.answered(now, id, from, answer, out);
            }
            Event::Heard(Heard::Unreachable { id, to }) => self.unreachable(now, id, to, out),
            Event::Appended(offset) => {
                self.log.append(LogEnd { epoch: self.epoch, offset });
                self.tell_fetchers(out);
            }
            Event::Flushed(offset) => {
                self.flushed = offset;
                self.advance(out);
                self.ask_after_sync(now, out);
            }
            Event::Voters { offset, voters } => {
                (self.voters, self.voters_at) = (voters, offset);
                self.seat_replicas();
                self.advance(out);
            }
            Event::Snapshots { begin, newest } => return self.log.set_snapshot(begin, newest),
            Event::Resign => self.resign(now, out),
            Event::Stored { took_ms } => self.extend_timeouts(now, took_ms),
        }
        self.finish_recovery(out);
    }

    /// Whether this node is no controller, has caught up, and is still a voter. Call it only when
    /// all actions have been carried out, because fetched records may change the voters.
    pub(crate) fn is_still_voter(&mut self) -> bool {
        if !self.awaits_removal || !self.is_current() {
            return false;
        }
        self.awaits_removal = self.voters.contains_key(&self.me.id);
        self.awaits_removal
    }

    /// Keeps slow disks from timing out every election: the other side has to sync a vote, too.
    fn extend_timeouts(&mut self, now: u64, took_ms: u64) {
        match &mut self.role {
            Role::Candidate { until, votes } => {
                votes.sync_ms = (2 * took_ms).min(10 * self.timeouts.election_ms);
                *until += took_ms + votes.sync_ms;
            }
            Role::Unattached { until } | Role::Prospective { until, .. } => {
                *until = until.saturating_add(took_ms)
            }
            Role::Follower(follower) => follower.heard_at = now,
            Role::Leader(_) => {}
        }
    }

    /// When `handle(Tick)` must be called next.
    pub(crate) fn next_deadline(&self) -> u64 {
        if let Some(survey) = &self.survey {
            return survey.next_round_at;
        }
        match &self.role {
            Role::Unattached { until }
            | Role::Prospective { until, .. }
            | Role::Candidate { until, .. } => *until,
            Role::Leader(leader) => leader.next_deadline(),
            Role::Follower(follower) => follower.next_deadline(&self.timeouts),
        }
    }

    fn tick(&mut self, now: u64, out: &mut Out) {
        if self.survey.is_some() {
            return self.tick_survey(now, out);
        }
        match &self.role {
            Role::Unattached { until }
            | Role::Prospective { until, .. }
            | Role::Candidate { until, .. } => {
                if now >= *until {
                    self.time_out(now, out);
                }
            }
            Role::Leader(_) => self.tick_leader(now, out),
            Role::Follower(_) => self.tick_follower(now, out),
        }
    }

    pub(crate) fn epoch(&self) -> LeaderEpoch {
        self.epoch
    }

    pub(crate) fn log_epochs(&self) -> impl Iterator<Item = LeaderEpoch> {
        self.log.epochs()
    }

    pub(crate) fn high_watermark(&self) -> Offset {
        self.high_watermark
    }

    /// All before is on the disk of this node.
    pub(crate) fn flushed(&self) -> Offset {
        self.flushed
    }

    pub(crate) fn is_leader(&self) -> bool {
        matches!(self.role, Role::Leader(_))
    }

    /// Whether this node has given the last leader all the time that it may be silent for.
    pub(crate) fn leader_was_silent(&self) -> bool {
        self.was_silent
    }

    /// Changes the timeouts. Elections that are under way keep their deadlines.
    pub(crate) fn set_timeouts(&mut self, timeouts: Timeouts) {
        self.timeouts = timeouts;
    }

    /// How long voters wait for a leader before they elect another.
    pub(crate) fn fetch_ms(&self) -> u64 {
        self.timeouts.fetch_ms
    }

    /// What others are told. Who has led the epoch and does no longer says nothing of it.
    pub(crate) fn standing(&self) -> Standing {
        let leader = self.leader.filter(|leader| *leader != self.me.id || self.is_leader());
        Standing { epoch: self.epoch, leader }
    }

    /// Whether this node has all that its leader has called committed, and that is all from before its epoch.
    pub(crate) fn is_current(&self) -> bool {
        let has_all = match &self.role {
            Role::Leader(_) => true,
            Role::Follower(follower) => follower.has_all,
            Role::Unattached { .. } | Role::Prospective { .. } | Role::Candidate { .. } => false,
        };
        has_all && self.log.reaches(self.epoch, self.high_watermark)
    }

    /// Whether a replica has a vote.
    pub(crate) fn is_voter(&self, replica: Replica) -> bool {
        let directory = self.voters.get(&replica.id);
        directory
            .is_some_and(|directory| replica.is(Replica { id: replica.id, directory: *directory }))
    }

    /// Whether the last change of the voters is committed, and something of this epoch: what an earlier leader has changed cannot come
    /// back then.
    pub(crate) fn may_change_voters(&self) -> bool {
        self.voters_at < self.high_watermark && self.log.reaches(self.epoch, self.high_watermark)
    }

    /// How many voters are most of them.
    fn majority(&self) -> usize {
        self.voters.len() / 2 + 1
    }

    fn other_voters(&self) -> Vec<BrokerId> {
        self.voters.keys().copied().filter(|id| *id != self.me.id).collect()
    }

    /// Up to `most`, by chance (splitmix64).
    fn chance(&mut self, most: u64) -> u64 {
        self.random.next_u64() % (most + 1)
    }

    fn new_id(&mut self) -> RequestId {
        self.requests += 1;
        RequestId(self.requests)
    }

    fn store(&self, out: &mut Out) {
        // Who leads has voted for itself.
        let voted = self.voted.filter(|_| self.leader != Some(self.me.id));
        out.push(Action::Store {
            epoch: self.epoch,
            leader: self.leader,
            voted,
            status: self.status,
        });
    }

    fn reply(&self, token: Token, reply: Reply, out: &mut Out) {
        out.push(Action::Reply { token, standing: self.standing(), reply });
    }

    /// Takes a newer epoch, or the leader of this one, from whoever tells of it.
    fn learn(&mut self, now: u64, told: Standing, out: &mut Out) {
        let is_newer = told.epoch > self.epoch;
        let is_news = told.epoch == self.epoch && self.leader.is_none() && told.leader.is_some();
        if !is_newer && !is_news {
            return;
        }
        self.stop_leading(out);
        if is_newer {
            self.voted = None;
        }
        (self.epoch, self.leader) = (told.epoch, told.leader);
        self.store(out);
        match told.leader.filter(|leader| *leader != self.me.id) {
            Some(leader) => self.follow(now, leader, out),
            None => self.wait_for_leader(now),
        }
    }

    /// Waits for one that others elect.
    fn wait_for_leader(&mut self, now: u64) {
        let wait = self.timeouts.election_ms + self.chance(self.timeouts.election_ms);
        self.role = Role::Unattached { until: now + wait };
    }

    fn asked(&mut self, now: u64, token: Token, request: Request, out: &mut Out) {
        match request {
            Request::Vote(vote) => self.vote(now, token, vote, out),
            Request::BeginEpoch { leader, epoch } => {
                if epoch < self.epoch {
                    return self.reply(token, Reply::Refused(ErrorCode::FencedLeaderEpoch), out);
                }
                self.learn(now, Standing { epoch, leader: Some(leader) }, out);
                let is_followed = matches!(self.role, Role::Follower(_) | Role::Leader(_));
                if self.leader == Some(leader) && leader != self.me.id && !is_followed {
                    self.follow(now, leader, out);
                }
                self.reply(token, Reply::Heard, out);
            }
            Request::EndEpoch { leader, epoch, successors } => {
                if epoch < self.epoch {
                    return self.reply(token, Reply::Refused(ErrorCode::FencedLeaderEpoch), out);
                }
                self.learn(now, Standing { epoch, leader: Some(leader) }, out);
                if let Role::Follower(follower) = &self.role
                    && follower.leader == leader
                {
                    // One after the other, so that the first is not disturbed.
                    let place = successors.iter().position(|id| *id == self.me.id);
                    let place = u64::try_from(place.unwrap_or(successors.len())).unwrap_or(0);
                    self.role =
                        Role::Unattached { until: now + place * 2 * self.timeouts.retry_ms };
                    self.tick(now, out);
                }
                self.reply(token, Reply::Heard, out);
            }
            Request::Fetch(fetch) => self.fetch(now, token, fetch, out),
            Request::FetchSnapshot { replica, epoch, snapshot, position } => {
                self.hear_of(now, replica);
                let reply = match self.check_leader(epoch) {
                    Err(code) => Reply::Refused(code),
                    Ok(()) => Reply::Piece { snapshot, position },
                };
                self.reply(token, reply, out);
            }
        }
    }

    /// Why this node does not serve who thinks that it leads an epoch.
    fn check_leader(&self, epoch: LeaderEpoch) -> Result<(), ErrorCode> {
        if epoch < self.epoch {
            Err(ErrorCode::FencedLeaderEpoch)
        } else if epoch > self.epoch {
            Err(ErrorCode::UnknownLeaderEpoch)
        } else if self.is_leader() {
            Ok(())
        } else {
            Err(ErrorCode::NotLeaderOrFollower)
        }
    }

    fn answered(&mut self, now: u64, id: RequestId, from: BrokerId, answer: Answer, out: &mut Out) {
        match answer {
            Answer::Vote { is_granted: false } if self.survey.is_some() => {
                self.count_survey(now, id, from, out)
            }
            Answer::Vote { is_granted } => self.take_vote(now, id, from, Some(is_granted), out),
            Answer::Heard => {}
            // It is another node than is meant, or in another epoch.
            Answer::Refused(_) if !matches!(self.role, Role::Follower(_)) => {
                self.take_vote(now, id, from, None, out);
            }
            answer => self.take_fetched(now, id, answer, out),
        }
    }

    fn unreachable(&mut self, now: u64, id: RequestId, to: BrokerId, out: &mut Out) {
        match self.role {
            Role::Prospective { .. } | Role::Candidate { .. } => {
                self.take_vote(now, id, to, None, out);
            }
            Role::Follower(_) => self.miss_leader(now, id, out),
            Role::Unattached { .. } | Role::Leader(_) => {}
        }
    }
}
