//! The leader: who has how much of its log, and what is committed by that.

use std::collections::BTreeMap;

use protocol_compat::ErrorCode;
use protocol_compat::ids::{BrokerId, Offset};

use super::ends::Verdict;
use super::messages::{Fetch, Replica, Reply, Request, Token};
use super::{Action, Out, Quorum, Role};

/// Replicas without a vote that are remembered, to tell of them.
const OBSERVERS_MAX: usize = 10_000;

/// A replica as its fetches tell.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Progress {
    pub(crate) replica: Replica,
    /// Where its log ends; `None` until it has asked.
    pub(crate) end: Option<Offset>,
    pub(crate) fetched_at: u64,
    pub(crate) caught_up_at: Option<u64>,
}

/// Waits for records, or for the high watermark to move.
#[derive(Clone, Copy, Debug)]
struct Waiting {
    replica: Replica,
    token: Token,
    from: Offset,
    high_watermark: Offset,
    until: u64,
}

#[derive(Debug)]
pub(super) struct Leader {
    /// Where its epoch begins: nothing before is committed until something of this epoch is.
    pub(super) begin: Offset,
    /// By node; those without a vote apart, so that none takes the place of a voter.
    progress: BTreeMap<(bool, BrokerId), Progress>,
    waiting: Vec<Waiting>,
    begun_at: u64,
    /// When silent voters are told again who leads.
    tell_at: u64,
}

impl Leader {
    pub(super) fn next_deadline(&self) -> u64 {
        let waiting = self.waiting.iter().map(|waiting| waiting.until);
        waiting.min().unwrap_or(u64::MAX).min(self.tell_at)
    }

    /// Who has not fetched for so long.
    fn silent(&self, voters: &[BrokerId], now: u64, for_ms: u64) -> Vec<BrokerId> {
        let is_silent = |id: &BrokerId| {
            self.progress.get(&(true, *id)).is_none_or(|its| now >= its.fetched_at + for_ms)
        };
        voters.iter().copied().filter(is_silent).collect()
    }
}

impl Quorum {
    pub(super) fn lead(&mut self, now: u64, granted: Vec<BrokerId>, out: &mut Out) {
        (self.leader, self.fruitless) = (Some(self.me.id), 0);
        self.store(out);
        self.role = Role::Leader(Box::new(Leader {
            begin: self.log.last().offset,
            progress: BTreeMap::new(),
            waiting: Vec::new(),
            begun_at: now,
            tell_at: now,
        }));
        out.push(Action::Lead { epoch: self.epoch, granted });
        self.tick_leader(now, out);
    }

    /// How long a leader goes on without word from most voters, who may be waiting for their disks.
    fn silence_max(&self) -> u64 {
        self.timeouts.fetch_ms * 3
    }

    /// Whether most voters have asked this leader for more since then, or elected it.
    pub(crate) fn is_supported_since(&self, then: u64) -> bool {
        let Role::Leader(leader) = &self.role else { return false };
        let has_asked = |id: &BrokerId| {
            *id == self.me.id
                || leader.progress.get(&(true, *id)).is_some_and(|its| its.fetched_at >= then)
        };
        leader.begun_at >= then
            || self.voters.keys().filter(|id| has_asked(id)).count() >= self.majority()
    }

    pub(super) fn tick_leader(&mut self, now: u64, out: &mut Out) {
        self.answer_late(now, out);
        let (others, round) = (self.other_voters(), self.silence_max() / 3);
        if self.is_leader() && !self.is_voter(self.me) && self.may_change_voters() {
            // It was taken out, and that is committed.
            return self.resign(now, out);
        }
        let Role::Leader(leader) = &mut self.role else { return };
        if now < leader.tell_at {
            return;
        }
        leader.tell_at = now + round;
        let silent = leader.silent(&others, now, round);
        let gone = leader.silent(&others, now, 3 * round).len();
        let is_old = now >= leader.begun_at + 3 * round;
        if is_old && self.voters.len() - gone < self.majority() {
            return self.resign(now, out);
        }
        for to in silent {
            let id = self.new_id();
            let request = Request::BeginEpoch { leader: self.me.id, epoch: self.epoch };
            out.push(Action::Send { id, to, request });
        }
    }

    /// Answers who has waited long enough.
    fn answer_late(&mut self, now: u64, out: &mut Out) {
        let (standing, high_watermark) = (self.standing(), self.high_watermark);
        let Role::Leader(leader) = &mut self.role else { return };
        leader.waiting.retain(|waiting| {
            if waiting.until <= now {
                let reply = Reply::Records { from: waiting.from, high_watermark };
                out.push(Action::Reply { token: waiting.token, standing, reply });
            }
            waiting.until > now
        });
    }

    pub(super) fn fetch(&mut self, now: u64, token: Token, fetch: Fetch, out: &mut Out) {
        if let Err(code) = self.check_leader(fetch.epoch) {
            return self.reply(token, Reply::Refused(code), out);
        }
        if fetch.end.offset.0 < 0 || fetch.end.epoch.0 < 0 || fetch.end.epoch > self.epoch {
            return self.reply(token, Reply::Refused(ErrorCode::InvalidRequest), out);
        }
        let verdict = self.log.judge(fetch.end);
        self.hear_of(now, fetch.replica);
        let end_here = self.log.last().offset;
        let key = (self.is_voter(fetch.replica), fetch.replica.id);
        if let Role::Leader(leader) = &mut self.role
            && let Some(its) = leader.progress.get_mut(&key)
        {
            // One whose log differs has nothing that counts.
            its.end = (verdict == Verdict::Follows).then_some(fetch.end.offset);
            if its.end >= Some(end_here) {
                its.caught_up_at = Some(now);
            }
        }
        match verdict {
            Verdict::Diverges(end) => return self.reply(token, Reply::Diverging(end), out),
            Verdict::NeedsSnapshot(id) => return self.reply(token, Reply::Snapshot(id), out),
            Verdict::Follows => {}
        }
        // Fetch v17 has no high watermark. Such a replica still hears of each commit from now on.
        let is_told = fetch.high_watermark < Offset(i64::MAX);
        let known = if is_told { fetch.high_watermark } else { self.high_watermark };
        self.advance(out);
        let (from, replica) = (fetch.end.offset, fetch.replica);
        let until = now + fetch.wait_ms.min(self.timeouts.fetch_ms);
        let high_watermark = self.high_watermark;
        let has_news = from < end_here || high_watermark > known;
        if let Role::Leader(leader) = &mut self.role
            && !has_news
            && until > now
        {
            let waiting = Waiting { replica, token, from, high_watermark: known, until };
            // Who asks again waits for no older answer.
            let older = leader.waiting.iter_mut().find(|waiting| waiting.replica == replica);
            let Some(older) = older else { return leader.waiting.push(waiting) };
            let older = std::mem::replace(older, waiting);
            return self.reply(older.token, Reply::Refused(ErrorCode::RequestTimedOut), out);
        }
        self.reply(token, Reply::Records { from, high_watermark }, out);
    }

    /// Replicas have a vote now, or have it no longer.
    pub(super) fn seat_replicas(&mut self) {
        let Role::Leader(leader) = &mut self.role else { return };
        let progress = std::mem::take(&mut leader.progress);
        let seated =
            progress.into_values().map(|its| ((self.is_voter(its.replica), its.replica.id), its));
        let seated = seated.collect();
        if let Role::Leader(leader) = &mut self.role {
            leader.progress = seated;
        }
    }

    /// A replica lives.
    pub(super) fn hear_of(&mut self, now: u64, replica: Replica) {
        let is_voter = self.is_voter(replica);
        let Role::Leader(leader) = &mut self.role else { return };
        if !is_voter && leader.progress.len() >= OBSERVERS_MAX {
            let observers = leader.progress.iter().filter(|((is_voter, _), _)| !is_voter);
            let silent = observers.min_by_key(|(_, its)| its.fetched_at).map(|(key, _)| *key);
            silent.and_then(|key| leader.progress.remove(&key));
        }
        let fresh = Progress { replica, end: None, fetched_at: now, caught_up_at: None };
        let its = leader.progress.entry((is_voter, replica.id)).or_insert(fresh);
        (its.replica, its.fetched_at) = (replica, now);
    }

    /// Commits what most voters have on their disks.
    pub(super) fn advance(&mut self, out: &mut Out) {
        let Role::Leader(leader) = &self.role else { return };
        let end_of = |id: &BrokerId| {
            if *id == self.me.id {
                return self.flushed;
            }
            let its = leader.progress.get(&(true, *id)).and_then(|its| its.end);
            // Until it knows that it has a vote, Kafka's do not sync.
            its.filter(|end| *end > self.voters_at).unwrap_or_default()
        };
        let mut ends: Vec<_> = self.voters.keys().map(end_of).collect();
        ends.sort_unstable();
        // The voters are most of them from this one on.
        let common = ends.len().checked_sub(self.majority()).map_or(Offset(0), |at| ends[at]);
        if common > leader.begin && common > self.high_watermark {
            self.high_watermark = common;
            out.push(Action::Commit(common));
            self.tell_fetchers(out);
        }
    }

    /// Answers who waits for what is there now.
    pub(super) fn tell_fetchers(&mut self, out: &mut Out) {
        let (end, high_watermark) = (self.log.last().offset, self.high_watermark);
        let standing = self.standing();
        let Role::Leader(leader) = &mut self.role else { return };
        leader.waiting.retain(|waiting| {
            let waits = waiting.from >= end && waiting.high_watermark >= high_watermark;
            if !waits {
                let reply = Reply::Records { from: waiting.from, high_watermark };
                out.push(Action::Reply { token: waiting.token, standing, reply });
            }
            waits
        });
    }

    /// Leads no longer, and says who had best be next.
    pub(super) fn resign(&mut self, now: u64, out: &mut Out) {
        let Role::Leader(leader) = &self.role else { return };
        let end_of = |id: &BrokerId| leader.progress.get(&(true, *id)).and_then(|its| its.end);
        let mut successors = self.other_voters();
        successors.sort_by_key(|id| std::cmp::Reverse(end_of(id)));
        self.stop_leading(out);
        self.wait_for_leader(now);
        for to in successors.clone() {
            let id = self.new_id();
            let (leader, epoch) = (self.me.id, self.epoch);
            let request = Request::EndEpoch { leader, epoch, successors: successors.clone() };
            out.push(Action::Send { id, to, request });
        }
    }

    /// Whoever waits here must look elsewhere.
    pub(super) fn stop_leading(&mut self, out: &mut Out) {
        if !self.is_leader() {
            return;
        }
        let role = std::mem::replace(&mut self.role, Role::Unattached { until: u64::MAX });
        out.push(Action::StopLeading);
        let Role::Leader(leader) = role else { return };
        for waiting in leader.waiting {
            let refused = Reply::Refused(ErrorCode::NotLeaderOrFollower);
            self.reply(waiting.token, refused, out);
        }
    }

    /// The replicas that this leader knows.
    pub(crate) fn progress(&self) -> impl Iterator<Item = &Progress> {
        let leader = if let Role::Leader(leader) = &self.role { Some(leader) } else { None };
        leader.into_iter().flat_map(|leader| leader.progress.values())
    }
}
