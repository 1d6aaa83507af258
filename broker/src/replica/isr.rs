//! Which replicas are in sync with the leader (ISR), and what all of them have: a machine without IO.
//!
//! ```text
//!   a follower's Fetch ──► fetched()   it has all before the offset that it asks for
//!                          propose()   who is in sync now, for the controller: one proposal at a time
//!   metadata, or answer ──► update()   who counts
//! ```
//!
//! While a proposal is under way nobody knows whether it counts: the high watermark waits for the replicas of both.

use std::time::{Duration, Instant};

use controller::facts::Cause;
use controller::ranking::{Rank, Ranking};
use protocol_compat::ids::{BrokerEpoch, BrokerId, Offset};

use super::laggard::{Holder, Latency, Party};
use crate::health::laggards::slowness::{PATIENCE, Timing};

/// A follower that catches up is waited for before it counts, or it would never get there while others write. Not for longer.
const JOINING: Duration = Duration::from_secs(1);
/// How long a proposal whose outcome is not known keeps others from being made: the metadata tells, as a rule.
const UNCLEAR: Duration = Duration::from_secs(1);

/// A follower outside the ISR that lags by more is catching up, which says nothing of its health.
const CATCHING_UP: Duration = Duration::from_secs(10);

/// What the controller says of a partition's replicas.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Assignment {
    /// All replicas.
    pub replicas: Vec<BrokerId>,
    /// Those in sync.
    pub isr: Vec<BrokerId>,
    /// Rises with every change.
    pub partition_epoch: i32,
}

/// What the leader knows of another replica.
#[derive(Clone, Copy, Debug)]
struct Follower {
    id: BrokerId,
    /// Which run of its process has fetched.
    epoch: Option<BrokerEpoch>,
    /// Whether that run is in service, as the metadata says.
    is_active: bool,
    /// Where its log begins, as it has said.
    start: Offset,
    /// It has all before; `None` before it has fetched from this leader.
    end: Option<Offset>,
    /// When it had all that the leader had.
    caught_up: Instant,
    /// Its last fetch, and where the leader's log ended then.
    asked: Option<(Instant, Offset)>,
    /// The oldest such fetch whose log end offset it has not reached since.
    goal: Option<(Instant, Offset)>,
    /// When its fetch offset last changed.
    advanced: Option<Instant>,
    /// When it last fetched from a higher offset than before, since it was last removed.
    replicated: Option<Instant>,
}

#[derive(Clone, Debug)]
enum Proposal {
    None,
    /// The controller decides about this ISR.
    UnderWay(Vec<BrokerId>),
    /// It may have been taken or not: the next metadata says.
    Unclear(Vec<BrokerId>, Instant),
}

/// How a proposal ended.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Outcome {
    /// The partition is so now.
    Taken(Assignment),
    /// It was refused, and nothing has changed.
    Refused,
    /// Nobody can say.
    Unclear,
}

/// What the leader tells the controller: replicas with the runs that are meant.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct NewIsr {
    /// The replicas in sync.
    pub members: Vec<(BrokerId, Option<BrokerEpoch>)>,
    /// What the leader knows of the partition.
    pub partition_epoch: i32,
}

/// Where the leader's log stands.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ends {
    /// What all replicas in sync have.
    pub high_watermark: Offset,
    /// Where the leader began.
    pub lead_from: Offset,
    /// What followers can fetch.
    pub log_end: Offset,
}

/// The machine of one partition.
#[derive(Clone, Debug)]
pub(crate) struct Isr {
    me: BrokerId,
    members: Vec<BrokerId>,
    partition_epoch: i32,
    proposal: Proposal,
    /// The last proposal as it was sent.
    proposed: Option<NewIsr>,
    followers: Vec<Follower>,
    /// A follower joins only once it has deleted the records below this offset.
    log_start: Offset,
    /// Only a partition with followers has these.
    delays: Option<Box<(Holder, Latency)>>,
    /// Only a broker that has a slow, silent or full follower ranks its replicas.
    pub(crate) ranking: Option<Box<Ranking>>,
    /// The latest time that it was told.
    now: Instant,
}

impl Isr {
    /// The leader begins. Whoever counts as in sync has until now to be heard of.
    #[must_use]
    pub(crate) fn new(me: BrokerId, assignment: Assignment, now: Instant) -> Self {
        let mut isr = Self {
            me,
            members: Vec::new(),
            partition_epoch: -1,
            proposal: Proposal::None,
            proposed: None,
            followers: Vec::new(),
            log_start: Offset(0),
            delays: None,
            ranking: None,
            now,
        };
        isr.update(assignment);
        isr
    }

    /// The same leader goes on after its log was closed. What the controller has accepted, or may
    /// yet accept, still counts. The log may have changed, so each follower must fetch again.
    pub(super) fn resumed(mut self, assignment: Assignment, now: Instant) -> Self {
        // The response to a proposal may have arrived while the log was closed.
        self.settle(Outcome::Unclear, now);
        for follower in &mut self.followers {
            (follower.end, follower.asked, follower.caught_up) = (None, None, self.now);
            follower.goal = None;
        }
        self.update(assignment);
        self
    }

    /// Takes what the controller has decided, unless it is older than what is known.
    pub(crate) fn update(&mut self, assignment: Assignment) {
        let Assignment { replicas, isr, partition_epoch } = assignment;
        if partition_epoch <= self.partition_epoch {
            return;
        }
        let others = replicas.into_iter().filter(|id| *id != self.me);
        let known = std::mem::take(&mut self.followers);
        let (now, new) = (self.now, |id| known.iter().find(|known| known.id == id).copied());
        self.followers = others
            .map(|id| {
                let unknown = Follower {
                    id,
                    epoch: None,
                    is_active: false,
                    start: Offset(0),
                    end: None,
                    caught_up: now,
                    asked: None,
                    goal: None,
                    advanced: None,
                    replicated: None,
                };
                match new(id) {
                    // A replica that was removed may have lost records, and must fetch again.
                    Some(known) if self.members.contains(&id) && !isr.contains(&id) => Follower {
                        end: None,
                        asked: None,
                        goal: None,
                        advanced: None,
                        replicated: None,
                        ..known
                    },
                    // A replica joins at the high watermark, which can be far below the log end
                    // offset. It gets the whole lag time to catch up.
                    Some(known) if !self.members.contains(&id) && isr.contains(&id) => {
                        Follower { caught_up: now.max(known.caught_up), ..known }
                    }
                    known => known.unwrap_or(unknown),
                }
            })
            .collect();
        (self.members, self.partition_epoch) = (isr, partition_epoch);
        self.proposal = Proposal::None;
    }

    /// Replicas in sync, as far as the controller has said.
    #[must_use]
    pub(crate) fn members(&self) -> &[BrokerId] {
        &self.members
    }

    /// Whether there are other replicas.
    #[must_use]
    pub(crate) fn has_followers(&self) -> bool {
        !self.followers.is_empty()
    }

    /// Whether this is another replica.
    #[must_use]
    pub(crate) fn has_follower(&self, id: BrokerId) -> bool {
        self.followers.iter().any(|follower| follower.id == id)
    }

    /// The other members whose last recorded fetch was before `then`.
    pub(super) fn silent_since(&self, then: Instant) -> impl Iterator<Item = BrokerId> {
        let members = self.followers.iter().filter(|it| self.members.contains(&it.id));
        members.filter(move |it| it.asked.is_none_or(|(at, _)| at < then)).map(|it| it.id)
    }

    pub(super) fn partition_epoch(&self) -> i32 {
        self.partition_epoch
    }

    /// Whether a follower is a member, and has last fetched at `end` in this broker epoch.
    pub(super) fn is_member_at(
        &self,
        id: BrokerId,
        epoch: Option<BrokerEpoch>,
        end: Offset,
    ) -> bool {
        let is_it = |it: &Follower| (it.id, it.epoch, it.end) == (id, epoch, Some(end));
        self.members.contains(&id) && self.followers.iter().any(is_it)
    }

    /// A follower has repeated its last fetch until `at`, and the log has not grown before that.
    pub(super) fn fetched_again(&mut self, id: BrokerId, epoch: Option<BrokerEpoch>, at: Instant) {
        let follower = self.followers.iter_mut().find(|it| (it.id, it.epoch) == (id, epoch));
        if let Some(Follower { asked: Some((then, log_end)), end, caught_up, .. }) = follower
            && *end >= Some(*log_end)
        {
            (*then, *caught_up) = (at.max(*then), at.max(*caught_up));
        }
    }

    /// Whether a replica outside the ISR has made progress within this time.
    pub(crate) fn is_follower_catching_up(&self, within: Duration) -> bool {
        let is_recent = |at: Instant| self.now.saturating_duration_since(at) <= within;
        let mut others = self.followers.iter().filter(|it| !self.members.contains(&it.id));
        others.any(|follower| follower.advanced.is_some_and(is_recent))
    }

    /// Whether the passing of time alone changes nothing: no proposal is open, and no member lags.
    pub(super) fn is_at_rest(&self, log_end: Offset) -> bool {
        let mut members = self.followers.iter().filter(|it| self.members.contains(&it.id));
        matches!(self.proposal, Proposal::None) && members.all(|it| it.end >= Some(log_end))
    }

    /// Time passes.
    pub(crate) fn tick(&mut self, now: Instant) {
        self.now = self.now.max(now);
    }

    /// Takes from the metadata which runs of brokers are in service.
    pub(crate) fn judge(&mut self, is_active: impl Fn(BrokerId, Option<BrokerEpoch>) -> bool) {
        for follower in &mut self.followers {
            follower.is_active = is_active(follower.id, follower.epoch);
        }
    }

    /// A follower asks for what is at `end` and behind; false where it is no replica, or a run that another has followed.
    pub(crate) fn fetched(
        &mut self,
        id: BrokerId,
        epoch: Option<BrokerEpoch>,
        end: Offset,
        log_end: Offset,
        now: Instant,
    ) -> bool {
        self.tick(now);
        let Some(follower) = self.followers.iter_mut().find(|follower| follower.id == id) else {
            return false;
        };
        if epoch < follower.epoch {
            return false;
        }
        if epoch > follower.epoch {
            (follower.epoch, follower.asked, follower.goal) = (epoch, None, None);
        }
        if end >= log_end {
            follower.caught_up = now;
        } else if let Some((at, _)) = follower.asked.filter(|(_, then)| end >= *then) {
            follower.caught_up = follower.caught_up.max(at);
        }
        // Producers that pipeline keep a healthy follower several responses behind.
        if let Some((at, _)) = follower.goal.take_if(|(_, then)| end >= *then) {
            follower.caught_up = follower.caught_up.max(at);
        }
        follower.goal.get_or_insert((now, log_end));
        if follower.end.is_some_and(|before| before < end) {
            follower.replicated = Some(now);
        }
        if follower.end.replace(end) != Some(end) {
            follower.advanced = Some(now);
        }
        follower.asked = Some((now, log_end));
        true
    }

    /// The lowest log start offset of the followers that are live or may be in the ISR.
    #[must_use]
    pub(crate) fn lowest_start(&self, is_live: impl Fn(BrokerId) -> bool) -> Option<Offset> {
        let counts = |follower: &&Follower| self.may_count(follower.id) || is_live(follower.id);
        self.followers.iter().filter(counts).map(|follower| follower.start).min()
    }

    pub(super) fn set_log_start(&mut self, start: Offset) {
        self.log_start = start;
    }

    /// A follower has said where its log begins.
    pub(crate) fn begins(&mut self, id: BrokerId, start: Offset) {
        if let Some(follower) = self.followers.iter_mut().find(|follower| follower.id == id) {
            follower.start = start;
        }
    }

    /// The replica in sync, of those that `may`, that can be read from `offset` on and has most (KIP-392).
    pub(crate) fn best_to_read(
        &self,
        offset: Offset,
        may: impl Fn(BrokerId) -> bool,
    ) -> Option<BrokerId> {
        let has = |it: &&Follower| it.start <= offset && it.end.is_some_and(|end| end >= offset);
        let in_sync = self.followers.iter().filter(|it| self.members.contains(&it.id));
        let found = in_sync.filter(has).filter(|it| may(it.id));
        found.max_by_key(|it| (it.end, it.caught_up, it.id)).map(|it| it.id)
    }

    fn may_count(&self, id: BrokerId) -> bool {
        let proposed: &[_] = match &self.proposal {
            Proposal::None => &[],
            Proposal::UnderWay(members) | Proposal::Unclear(members, _) => members,
        };
        self.members.contains(&id) || proposed.contains(&id)
    }

    fn is_joining(&self, follower: &Follower) -> bool {
        let since = |at: Instant| self.now.saturating_duration_since(at);
        follower.is_active
            && follower.asked.is_some_and(|(at, _)| since(at) < JOINING)
            && since(follower.caught_up) < JOINING
            && !self.excludes(follower.id, &self.members)
    }

    /// Whether an ISR of these members does without a follower.
    fn excludes(&self, id: BrokerId, members: &[BrokerId]) -> bool {
        self.ranking.as_ref().is_some_and(|it| it.excludes(id, members))
    }

    fn has(&self, id: BrokerId, cause: Cause) -> bool {
        self.ranking.as_ref().is_some_and(|it| it.has(id, cause))
    }

    /// A member leaves only once the partition waits for it, so the ISR of an idle partition stays whole.
    pub(super) fn rank(&mut self, ranking: Option<Ranking>) {
        self.ranking = ranking.map(Box::new);
    }

    /// Whether a follower is outside the ISR for another reason than slowness, such as a reassignment.
    pub(crate) fn is_copying(&self, id: BrokerId) -> bool {
        !self.members.contains(&id) && !self.has(id, Cause::Slow)
    }

    /// The members that lack records below `log_end`.
    pub(crate) fn behind(&self, log_end: Offset) -> impl Iterator<Item = BrokerId> {
        let lacking = self.followers.iter().filter(move |it| it.end < Some(log_end));
        lacking.map(|it| it.id).filter(|id| self.members.contains(id))
    }

    /// The member that most others wait for.
    pub(crate) fn holder(&self) -> Option<BrokerId> {
        self.delays.as_ref()?.0.get().filter(|id| self.members.contains(id))
    }

    /// Call when any replica has advanced. The leader has all before `own`. Returns the timings
    /// that have ended, with their replicas.
    pub(super) fn observe(
        &mut self,
        own: Offset,
        ends: Ends,
        now: Instant,
    ) -> [Option<(BrokerId, Timing)>; 2] {
        let slow = self.followers.iter().map(|it| it.id).find(|id| self.has(*id, Cause::Slow));
        let (holder, latency) = &mut **self.delays.get_or_insert_default();
        let quickest = self.followers.iter().filter_map(|it| Some((it.end?, it.id))).max();
        let acknowledged = quickest.map_or(ends.high_watermark, |it| it.0);
        let measured = latency.observe(acknowledged, ends.log_end, now);
        let latency = latency.last;
        let followers = self.followers.iter().filter_map(|it| {
            let lag = now.saturating_duration_since(it.caught_up).max(latency);
            let is_watched = Some(it.id) == slow && it.end.is_some() && lag < CATCHING_UP;
            // A member that has not fetched yet has what is committed.
            let end = it.end.unwrap_or(ends.high_watermark);
            (self.members.contains(&it.id) || is_watched).then_some(Party { id: it.id, end, lag })
        });
        let leader = Party { id: self.me, end: own, lag: latency };
        let delay = holder.observe(followers.chain([leader]), now);
        [quickest.map(|it| it.1).zip(measured), delay.map(|(id, it)| (id, Timing::Delay(it)))]
    }

    /// What all replicas have that may count, where the leader has all before `own`.
    #[must_use]
    pub(crate) fn high_watermark(&self, own: Offset) -> Offset {
        let others = self.followers.iter();
        let waited_for = others.filter(|it| self.may_count(it.id) || self.is_joining(it));
        waited_for.fold(own, |least, follower| least.min(follower.end.unwrap_or(Offset(0))))
    }

    /// Whether the high watermark waits for a follower.
    pub(crate) fn waits_for(&self, id: BrokerId) -> bool {
        self.may_count(id) || self.followers.iter().any(|it| it.id == id && self.is_joining(it))
    }

    /// Whether the ISR has `min_isr` members, and all have fetched without a divergence.
    pub(crate) fn is_confirmed(&self, min_isr: usize) -> bool {
        let mut members = self.followers.iter().filter(|it| self.may_count(it.id));
        self.members.len() >= min_isr && members.all(|it| it.end.is_some())
    }

    fn lags(&self, follower: &Follower, log_end: Offset, lag_max: Duration) -> bool {
        follower.end.is_none_or(|end| end < log_end)
            && self.now.saturating_duration_since(follower.caught_up) > lag_max
    }

    /// The high watermark waits for the added replica until the controller has given a clear
    /// response, so the same request is retried even if that replica is gone.
    fn is_expansion_unclear(&self) -> bool {
        let adds = |members: &[BrokerId]| members.iter().any(|id| !self.members.contains(id));
        matches!(&self.proposal, Proposal::Unclear(members, _) if adds(members))
    }

    /// Who is in sync now, where that differs from who counts and may be proposed.
    fn changed(&self, ends: Ends, lag_max: Duration) -> Option<Vec<BrokerId>> {
        match &self.proposal {
            Proposal::UnderWay(_) => return None,
            Proposal::Unclear(_, since) if self.now.saturating_duration_since(*since) < UNCLEAR => {
                return None;
            }
            Proposal::Unclear(members, _) if self.is_expansion_unclear() => {
                return Some(members.clone());
            }
            Proposal::Unclear(..) | Proposal::None => {}
        }
        let is_in_sync = |follower: &Follower| {
            // Writes that wait for a full follower would hold up their connections' other partitions.
            let lag_max = if self.has(follower.id, Cause::Full) { PATIENCE } else { lag_max };
            if self.members.contains(&follower.id) {
                return !self.lags(follower, ends.log_end, lag_max);
            }
            let has = |offset: Offset| follower.end.is_some_and(|end| end >= offset);
            // Below the minimum ISR the high watermark stands still, so a follower can have it
            // although it replicates nothing.
            let is_recent = |at: Instant| self.now.saturating_duration_since(at) <= lag_max;
            follower.is_active
                && (!self.lags(follower, ends.log_end, lag_max)
                    || follower.replicated.is_some_and(is_recent))
                && has(ends.high_watermark)
                && has(ends.lead_from)
                && follower.start >= self.log_start
        };
        let in_sync = self.followers.iter().filter(|it| is_in_sync(it)).map(|it| it.id);
        let mut members: Vec<_> = [self.me].into_iter().chain(in_sync).collect();
        if let Some(ranking) = &self.ranking {
            let in_sync = members.clone();
            let is_stuck = |id| {
                ranking.rank_as_member(id) == Rank::Cannot
                    && self.behind(ends.log_end).any(|it| it == id)
            };
            let may_leave =
                |id| !self.members.contains(&id) || self.holder() == Some(id) || is_stuck(id);
            members.retain(|id| !(may_leave(*id) && ranking.excludes(*id, &in_sync)));
        }
        let is_same = members.len() == self.members.len()
            && members.iter().all(|id| self.members.contains(id));
        (!is_same).then_some(members)
    }

    /// Whether [`Self::propose`] may have something to say.
    #[must_use]
    pub(crate) fn wants_change(&self, ends: Ends, lag_max: Duration) -> bool {
        self.changed(ends, lag_max).is_some()
    }

    /// Says who is in sync, if that has changed; the outcome is told to [`Self::settle`].
    pub(crate) fn propose(&mut self, ends: Ends, lag_max: Duration) -> Option<NewIsr> {
        let members = self.changed(ends, lag_max)?;
        let epoch = |id: BrokerId| {
            self.followers.iter().find(|follower| follower.id == id).and_then(|it| it.epoch)
        };
        // A retry keeps its broker epochs: a replica that has restarted may have lost records.
        if !self.is_expansion_unclear() {
            let members = members.iter().map(|id| (*id, epoch(*id))).collect();
            self.proposed = Some(NewIsr { members, partition_epoch: self.partition_epoch });
        }
        self.proposal = Proposal::UnderWay(members);
        self.proposed.clone()
    }

    /// How the proposal under way ended.
    pub(crate) fn settle(&mut self, outcome: Outcome, now: Instant) {
        self.tick(now);
        match outcome {
            Outcome::Taken(assignment) => {
                self.proposal = Proposal::None;
                self.update(assignment);
            }
            Outcome::Refused => self.proposal = Proposal::None,
            Outcome::Unclear => {
                if let Proposal::UnderWay(members) = &self.proposal {
                    self.proposal = Proposal::Unclear(members.clone(), self.now);
                }
            }
        }
    }
}

#[cfg(test)]
#[path = "isr_tests.rs"]
mod tests;
