//! Votes: given, asked for, counted.

use std::collections::BTreeMap;

use protocol_compat::ErrorCode;
use protocol_compat::ids::{BrokerId, LeaderEpoch};

use super::messages::{Reply, Request, RequestId, Standing, Token, Vote};
use super::{Action, Out, Quorum, Role, Status};

/// What the voters have said in one round.
#[derive(Debug)]
pub(super) struct Votes {
    round: RequestId,
    /// The time allowed for a voter to sync its vote.
    pub(super) sync_ms: u64,
    /// `None`: it cannot be reached, or it responded with an error.
    said: BTreeMap<BrokerId, Option<bool>>,
}

impl Votes {
    fn granted(&self) -> impl Iterator<Item = BrokerId> {
        self.said.iter().filter(|(_, vote)| **vote == Some(true)).map(|(id, _)| *id)
    }
}

impl Quorum {
    /// Gives a vote, or does not: at most one in an epoch, and none to whoever lacks what may be committed.
    pub(super) fn vote(&mut self, now: u64, token: Token, vote: Vote, out: &mut Out) {
        if vote.epoch < self.epoch {
            return self.reply(token, Reply::Refused(ErrorCode::FencedLeaderEpoch), out);
        }
        if vote.voter.zip(self.me.directory).is_some_and(|(meant, own)| meant != own) {
            return self.reply(token, Reply::Refused(ErrorCode::InvalidVoterKey), out);
        }
        // A candidate wants an epoch that nobody has written in yet.
        let own = if vote.is_pre_vote { vote.epoch } else { LeaderEpoch(vote.epoch.0 - 1) };
        if vote.last.epoch > own || vote.last.epoch.0 < 0 || vote.last.offset.0 < 0 {
            return self.reply(token, Reply::Refused(ErrorCode::InvalidRequest), out);
        }
        let deadline = self.election_deadline();
        self.learn(now, Standing { epoch: vote.epoch, leader: None }, out);
        // A Kafka 3.9 voter that cannot win raises the epoch again and again. Only a granted vote
        // postpones this node's own election.
        if let (Role::Unattached { until }, Some(deadline)) = (&mut self.role, deadline) {
            *until = deadline.min(*until);
        }
        if self.abstains(&vote) {
            // The survey of another recovering voter must not count this node as intact.
            let reply = match vote.last.offset.0 {
                0 => Reply::Refused(ErrorCode::ReplicaNotAvailable),
                _ => Reply::Vote { is_granted: false },
            };
            return self.reply(token, reply, out);
        }
        let has_all = vote.last >= self.log.last();
        let is_granted = if vote.is_pre_vote {
            has_all
                && match &self.role {
                    Role::Leader(_) => false,
                    // Its leader lives.
                    Role::Follower(follower) => {
                        !follower.has_fetched || now >= follower.heard_at + self.timeouts.fetch_ms
                    }
                    Role::Unattached { .. } | Role::Prospective { .. } | Role::Candidate { .. } => {
                        true
                    }
                }
        } else {
            self.leader.is_none() && self.voted.map_or(has_all, |voted| voted.is(vote.candidate))
        };
        if is_granted && !vote.is_pre_vote && self.voted.is_none() {
            self.voted = Some(vote.candidate);
            if self.status == Status::New {
                self.status = Status::Voting;
            }
            self.store(out);
            self.wait_for_leader(now);
        }
        self.reply(token, Reply::Vote { is_granted }, out);
    }

    /// When this node starts its next election, if it has no leader.
    fn election_deadline(&self) -> Option<u64> {
        match self.role {
            Role::Unattached { until }
            | Role::Prospective { until, .. }
            | Role::Candidate { until, .. } => Some(until),
            Role::Leader(_) | Role::Follower(_) => None,
        }
    }

    /// Ends a round of votes, or the wait for a leader.
    pub(super) fn time_out(&mut self, now: u64, out: &mut Out) {
        match &self.role {
            // A node with an empty log has waited long enough for the remaining voters.
            Role::Prospective { votes, .. }
                if self.granted(votes).len() >= self.majority() && !self.is_vetoed(votes) =>
            {
                self.stand(now, out)
            }
            _ => self.look_for_leader(now, out),
        }
    }

    fn granted(&self, votes: &Votes) -> Vec<BrokerId> {
        votes.granted().filter(|id| self.voters.contains_key(id)).collect()
    }

    /// Voters with empty logs must not outvote a reachable voter that has records.
    fn is_vetoed(&self, votes: &Votes) -> bool {
        self.log.last().offset.0 == 0 && votes.said.values().any(|vote| *vote == Some(false))
    }

    /// Asks the others whether they would elect this node, if it can be elected; else who leads.
    pub(super) fn look_for_leader(&mut self, now: u64, out: &mut Out) {
        if !self.may_stand() {
            return self.ask_for_leader(now, out);
        }
        // One that has taken itself out is needed until that is committed: it may be the only one that has everything.
        let is_needed = self.may_vote && self.voters_at >= self.high_watermark;
        // Or its log has only the beginning, where the voters were others.
        if !self.is_voter(self.me) && (!is_needed || self.chance(1) == 0) {
            return self.ask_for_leader(now, out);
        }
        self.ask_bootstrap_server(out);
        let votes = self.ask_for_votes(true, out);
        self.role = Role::Prospective { votes, until: self.end_of_round(now) };
        self.count(now, out);
    }

    /// Wants to lead the next epoch.
    fn stand(&mut self, now: u64, out: &mut Out) {
        let Some(epoch) = self.epoch.0.checked_add(1) else {
            return out.push(Action::Halt("the quorum's epoch is at its end".to_owned()));
        };
        (self.epoch, self.leader, self.voted) = (LeaderEpoch(epoch), None, Some(self.me));
        if self.status == Status::New {
            self.status = Status::Voting;
        }
        self.store(out);
        let votes = self.ask_for_votes(false, out);
        self.role = Role::Candidate { votes, until: self.end_of_round(now) };
        self.count(now, out);
    }

    fn end_of_round(&mut self, now: u64) -> u64 {
        now + self.timeouts.election_ms + self.chance(self.timeouts.election_ms)
    }

    fn ask_for_votes(&mut self, is_pre_vote: bool, out: &mut Out) -> Votes {
        let round = self.new_id();
        let (candidate, epoch, last) = (self.me, self.epoch, self.log.last());
        let others = self.voters.iter().filter(|(id, _)| **id != candidate.id);
        out.extend(others.map(|(to, voter)| {
            let vote = Vote { candidate, epoch, last, voter: *voter, is_pre_vote };
            Action::Send { id: round, to: *to, request: Request::Vote(vote) }
        }));
        Votes {
            round,
            sync_ms: 0,
            said: BTreeMap::from([(self.me.id, Some(self.is_voter(self.me)))]),
        }
    }

    pub(super) fn take_vote(
        &mut self,
        now: u64,
        id: RequestId,
        from: BrokerId,
        vote: Option<bool>,
        out: &mut Out,
    ) {
        if let Role::Prospective { votes, .. } | Role::Candidate { votes, .. } = &mut self.role
            && votes.round == id
        {
            votes.said.insert(from, vote);
            self.count(now, out);
        }
    }

    fn count(&mut self, now: u64, out: &mut Out) {
        let (Role::Prospective { votes, .. } | Role::Candidate { votes, .. }) = &self.role else {
            return;
        };
        let voters = &self.voters;
        let granted = self.granted(votes);
        let open = voters.keys().filter(|id| !votes.said.contains_key(id)).count();
        let can_win = granted.len() + open >= self.majority();
        if granted.len() >= self.majority() {
            if matches!(self.role, Role::Candidate { .. }) {
                return self.lead(now, granted, out);
            }
            let awaits_veto = open > 0 && self.log.last().offset.0 == 0;
            if !awaits_veto && !self.is_vetoed(votes) {
                return self.stand(now, out);
            }
        }
        if can_win && open > 0 {
            // The leader is silent, and another has said no: it hears the leader still, or thinks so for a moment, or stands itself. Asking
            // again soon costs little; but those who are far away need time to answer.
            if granted.len() + open < voters.len() {
                let soon = (self.timeouts.election_ms / 8) << self.fruitless.min(3);
                let again = now + votes.sync_ms + soon + self.chance(soon);
                if let Role::Prospective { until, .. } | Role::Candidate { until, .. } =
                    &mut self.role
                    && again < *until
                {
                    *until = again;
                    self.fruitless = self.fruitless.saturating_add(1);
                }
            }
            return;
        }
        // Others hear their leader, or nobody won: soon again, at another time than the rivals.
        if let (Role::Prospective { .. }, Some(leader)) = (&self.role, self.standing().leader) {
            return self.follow(now, leader, out);
        }
        self.fruitless = self.fruitless.saturating_add(1);
        let longest = self.timeouts.retry_ms << self.fruitless.min(10);
        let wait = self.timeouts.retry_ms + self.chance(longest.min(self.timeouts.backoff_max_ms));
        if let Role::Prospective { until, .. } | Role::Candidate { until, .. } = &mut self.role {
            *until = (*until).min(now + wait);
        }
    }
}
