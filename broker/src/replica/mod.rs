//! A partition as this broker has it, leader or follower: positions, who waits for them, what the high watermark is.
//!
//! A machine without IO: [`Replica`] owns the [`Log`], whose work its shell ([`crate::partition`]) carries out. What a replica has for
//! sure is `durable` under durability `fsync`, `written` under `page-cache`: so much of it counts for the high watermark, its own or,
//! by its fetches, its leader's ([`isr`]).

pub(crate) mod controlled;
mod copies;
pub(crate) mod divergence;
pub(crate) mod eligibility;
pub(crate) mod isr;
pub(crate) mod laggard;
#[cfg(test)]
mod sim;
#[cfg(test)]
pub(crate) mod testkit;
pub(crate) mod waiters;
mod watches;

use std::ops::Range;
use std::time::{Duration, Instant};

use controller::racks::MinRacks;
use protocol_compat::ErrorCode;
use protocol_compat::batch::BatchHeader;
use protocol_compat::batch::produce::CheckedBatch;
use protocol_compat::hot::fetch_response::EpochAndOffset;
use protocol_compat::ids::{BrokerEpoch, BrokerId, LeaderEpoch, Offset, Timestamp};
use storage::log::{
    AppendError, Appended, Durability, LeaderAppend, Log, LogConfig, RemotePart, StageOutcome,
};
use storage::mutation::Safeguard;

use crate::health::laggards::slowness::Timing;
use crate::replica::copies::Copies;
use crate::replica::divergence::diverging_epoch;
use crate::replica::isr::{Assignment, Ends, Isr, NewIsr, Outcome};
use crate::replica::waiters::{AppendWaiters, Watchers};

/// What an append waits for before it is answered.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Acks {
    /// Nothing that is told: `acks=0`. Its bytes are held until they are written, as those of [`Acks::Leader`].
    None,
    /// Written by the leader: `acks=1`.
    Leader,
    /// Committed: `acks=all`.
    All,
}

/// A waiter that was released, and how.
#[derive(Debug)]
pub(crate) struct Released<T> {
    /// Whom to tell.
    pub waiter: T,
    /// The append's outcome.
    pub result: Result<(), ErrorCode>,
}

/// What a replica is.
#[derive(Debug)]
enum Role {
    Leader {
        /// Where the log ended when it began to lead. What is before it was committed, as far as anyone knows.
        lead_from: Offset,
        isr: Isr,
    },
    Follower {
        /// As its leader has told it.
        high_watermark: Offset,
        /// Where the leader's log begins.
        log_start: Offset,
    },
}

/// What a leader must remember while its log is closed. Its metadata may be older than an ISR
/// that the controller has accepted.
#[derive(Debug)]
pub(crate) struct Leadership {
    epoch: LeaderEpoch,
    isr: Isr,
}

/// A replica of one partition. `T` is whom an append's outcome is told.
#[derive(Debug)]
pub(crate) struct Replica<T> {
    log: Log,
    leader_epoch: LeaderEpoch,
    role: Role,
    /// How many must be in sync for anything to be committed.
    min_isr: usize,
    min_racks: MinRacks,
    waiting_written: AppendWaiters<T>,
    waiting_committed: AppendWaiters<T>,
    /// Consumers that wait for committed records.
    watchers: Watchers,
    /// Followers that wait for any.
    followers: Watchers,
    /// The state for which the watches last fired.
    announced: Option<watches::Visible>,
    /// The directory failed: nothing is appended or read any more.
    offline: bool,
    /// How often records were dropped that the leader does not have.
    cuts: u64,
    /// How this broker led the partition when it last closed the log.
    former: Option<Box<Leadership>>,
    copies: Copies,
}

impl<T> Replica<T> {
    /// A replica that nobody has told whom to follow.
    #[must_use]
    pub(crate) fn new(log: Log) -> Self {
        let mut replica = Self {
            announced: None,
            leader_epoch: LeaderEpoch(-1),
            role: Role::Follower {
                high_watermark: log.high_watermark(),
                log_start: log.log_start_offset(),
            },
            min_isr: 1,
            min_racks: MinRacks::default(),
            waiting_written: AppendWaiters::default(),
            waiting_committed: AppendWaiters::default(),
            watchers: Watchers::default(),
            followers: Watchers::default(),
            offline: false,
            cuts: 0,
            former: None,
            copies: Copies::default(),
            log,
        };
        // What a restart finds must be durable before it counts.
        if replica.log.flushed() < replica.log.written() {
            replica.log.request_sync();
        }
        replica
    }

    /// Whether its log is whole: what a replica is about to drop is not to be followed, and where it begins to lead is not known yet.
    #[must_use]
    pub(crate) fn may_lead(&self) -> bool {
        self.leads() || !self.log.is_cutting()
    }

    /// Leads from now on, or in a later epoch; whether that is news. See [`Self::may_lead`].
    pub(crate) fn lead(
        &mut self,
        epoch: LeaderEpoch,
        me: BrokerId,
        assignment: Assignment,
        now: Instant,
    ) -> bool {
        let is_later = epoch > self.leader_epoch;
        if !self.leads() || epoch.0 > self.leader_epoch.0.saturating_add(1) {
            self.copies.clear();
        }
        self.leader_epoch = self.leader_epoch.max(epoch);
        self.log.start_leader_epoch(self.leader_epoch);
        match &mut self.role {
            // What others had in an earlier epoch they may have lost by now, and some may be no replicas any more.
            Role::Leader { isr, .. } if is_later => {
                *isr = Isr::new(me, assignment, now);
                true
            }
            Role::Leader { isr, .. } => {
                isr.tick(now);
                isr.update(assignment);
                false
            }
            Role::Follower { .. } => {
                let isr = match self.former.take().filter(|it| it.epoch == self.leader_epoch) {
                    Some(former) => former.isr.resumed(assignment, now),
                    None => Isr::new(me, assignment, now),
                };
                self.role = Role::Leader { lead_from: self.log.staged(), isr };
                true
            }
        }
    }

    /// What the next replica of this log needs if it leads in the same epoch.
    pub(crate) fn leadership(&mut self) -> Option<Leadership> {
        let own = self.isr().map(|isr| Leadership { epoch: self.leader_epoch, isr: isr.clone() });
        own.or_else(|| self.former.take().map(|former| *former))
    }

    /// Takes the result of [`Self::leadership`] from before the log was reopened.
    pub(crate) fn inheriting(self, former: Option<Leadership>) -> Self {
        Self { former: former.map(Box::new), ..self }
    }

    /// Follows from now on, or in a later epoch. Whoever waits for an append asks the next leader.
    pub(crate) fn follow(&mut self, epoch: LeaderEpoch, released: &mut Vec<Released<T>>) {
        let (has_led, is_later) = (self.leads(), epoch > self.leader_epoch);
        self.leader_epoch = self.leader_epoch.max(epoch);
        // After an unclean election, the offsets that an earlier leader reported mean other records.
        // So do the log's own offsets until a truncation in progress has ended.
        if has_led || is_later {
            self.role = Role::Follower { high_watermark: Offset(0), log_start: Offset(0) };
        }
        if has_led {
            self.release_all(ErrorCode::NotLeaderOrFollower, released);
        }
        self.announce();
    }

    /// Stops leading until [`Self::lead`].
    pub(crate) fn resign(&mut self, released: &mut Vec<Released<T>>) {
        self.former = self.leadership().map(Box::new);
        self.follow(self.leader_epoch, released);
    }

    /// Truncates to `Ok(offset)`, or starts anew at `Err(offset)`.
    pub(crate) fn truncate_or_restart(&mut self, to: Result<Offset, Offset>) {
        match to {
            Ok(offset) => self.cut_at(offset),
            Err(offset) => self.restart(offset, Log::set_aside_and_start_at),
        }
    }

    /// Whether it is the leader.
    #[must_use]
    pub(crate) fn leads(&self) -> bool {
        matches!(self.role, Role::Leader { .. })
    }

    /// The log.
    #[must_use]
    pub(crate) fn log(&self) -> &Log {
        &self.log
    }

    /// The log, for its shell.
    pub(crate) fn log_mut(&mut self) -> &mut Log {
        &mut self.log
    }

    /// Gives the log back: the replica is closed or moves.
    #[must_use]
    pub(crate) fn into_log(self) -> Log {
        self.log
    }

    /// The epoch it leads in.
    #[must_use]
    pub(crate) fn leader_epoch(&self) -> LeaderEpoch {
        self.leader_epoch
    }

    /// Whether the high watermark takes in all that earlier leaders may have committed. Until the replicas in sync have what was found
    /// it lags; to tell it then would take acknowledged records back (KIP-207).
    #[must_use]
    pub(crate) fn knows_high_watermark(&self) -> bool {
        match self.role {
            Role::Leader { lead_from, .. } => self.log.high_watermark() >= lead_from,
            Role::Follower { .. } => true,
        }
    }

    /// Whether its directory failed.
    #[must_use]
    pub(crate) fn is_offline(&self) -> bool {
        self.offline
    }

    /// Takes new settings. [`Self::progress`] then moves the high watermark.
    pub(crate) fn set_log_config(&mut self, config: LogConfig) {
        self.log.set_config(config);
        if self.needs_sync() {
            self.log.request_sync();
        }
    }

    fn needs_sync(&self) -> bool {
        self.log.config().durability == Durability::Fsync && self.log.durable() < self.log.staged()
    }

    /// Appends a batch. `Ok` with a waiter that comes back later in `released` by [`Replica::progress`], or at once where
    /// nothing is waited for.
    ///
    /// # Errors
    /// The batch was not appended; the waiter is given back.
    pub(crate) fn append(
        &mut self,
        batch: CheckedBatch,
        acks: Acks,
        now: Timestamp,
    ) -> Result<(Appended, Option<WaitFor>), AppendError> {
        let outcome =
            self.log.stage(batch, LeaderAppend { leader_epoch: self.leader_epoch, now })?;
        self.want_sync();
        let (StageOutcome::Appended(appended) | StageOutcome::Duplicate(appended)) = outcome;
        let end = Offset(appended.last_offset.0 + 1);
        let wait = match acks {
            Acks::None | Acks::Leader => {
                self.log.skip_write_buffer();
                (self.log.crash_safe() < end).then_some(WaitFor::Written(end))
            }
            Acks::All => (self.log.high_watermark() < end).then_some(WaitFor::Committed(end)),
        };
        Ok((appended, wait))
    }

    /// Appends what a coordinator of this broker has written, which waits for the high watermark by itself.
    ///
    /// # Errors
    /// The batch was not appended.
    pub(crate) fn append_own(
        &mut self,
        batch: CheckedBatch,
        now: Timestamp,
    ) -> Result<Appended, AppendError> {
        let append = LeaderAppend { leader_epoch: self.leader_epoch, now };
        let appended = self.log.stage_own(batch, append)?;
        self.want_sync();
        Ok(appended)
    }

    /// See [`Log::prefetch`].
    pub(crate) fn prefetch(&self) {
        self.log.prefetch();
        self.waiting_committed.prefetch();
    }

    fn want_sync(&mut self) {
        if self.log.config().durability == Durability::Fsync {
            self.log.request_durability();
        }
    }

    /// Waits for a position, as [`Replica::append`] said.
    pub(crate) fn wait(&mut self, wait: WaitFor, waiter: T) {
        match wait {
            WaitFor::Written(end) => self.waiting_written.push(end, waiter),
            WaitFor::Committed(end) => self.waiting_committed.push(end, waiter),
        }
    }

    /// Whether records are not committed yet, or their producers not answered.
    #[must_use]
    pub(crate) fn is_waited_for(&self) -> bool {
        !self.waiting_written.is_empty()
            || !self.waiting_committed.is_empty()
            || self.log.high_watermark() < self.log.staged()
    }

    /// It has all before this for sure.
    #[must_use]
    pub(crate) fn own_end(&self) -> Offset {
        match self.log.config().durability {
            Durability::Fsync => self.log.durable(),
            Durability::PageCache => self.log.crash_safe(),
        }
    }

    fn advance_high_watermark(&mut self) -> bool {
        let before = self.log.high_watermark();
        let own = self.own_end();
        let to = match &self.role {
            // What is about to go may be others' by now.
            _ if self.log.is_cutting() => before,
            Role::Leader { .. } if !self.has_min_isr() => before,
            Role::Leader { isr, .. } => isr.high_watermark(own),
            Role::Follower { high_watermark, .. } => own.min(*high_watermark),
        };
        if to > before {
            self.log.advance_high_watermark(to);
        }
        if let Role::Follower { log_start, .. } = self.role
            && log_start > self.log.log_start_offset()
        {
            self.log.advance_log_start(log_start);
        }
        self.log.high_watermark() > before
    }

    /// After the log moved: moves the high watermark, releases who waited for it, wakes long polls.
    /// Returns whether the high watermark moved.
    pub(crate) fn progress(&mut self, released: &mut Vec<Released<T>>) -> bool {
        let moved = self.advance_high_watermark();
        let written = self.waiting_written.passed(self.log.crash_safe());
        let waiters = written.chain(self.waiting_committed.passed(self.log.high_watermark()));
        released.extend(waiters.map(|waiter| Released { waiter, result: Ok(()) }));
        self.announce();
        moved
    }

    /// The appends that the log has written since the last call, and that still wait for a commit.
    pub(crate) fn newly_written(&mut self) -> impl Iterator<Item = &T> {
        self.waiting_committed.newly_written(self.log.crash_safe())
    }

    /// Ends the selected ones of the waits that [`Self::newly_written`] has reported.
    pub(crate) fn take_written(&mut self, is_selected: impl Fn(&T) -> bool) -> Vec<T> {
        self.waiting_committed.take_written(is_selected)
    }

    /// Nothing can be committed: whoever waits for it is told to ask elsewhere.
    pub(crate) fn give_up_commits(&mut self, released: &mut Vec<Released<T>>) {
        let (mut waiters, result) = (Vec::new(), Err(ErrorCode::NotLeaderOrFollower));
        self.waiting_committed.drain(&mut waiters);
        released.extend(waiters.into_iter().map(|waiter| Released { waiter, result }));
    }

    /// The directory failed: everyone who waits is told, nothing more is taken.
    pub(crate) fn fail(&mut self, code: ErrorCode, released: &mut Vec<Released<T>>) {
        self.offline = true;
        self.release_all(code, released);
    }

    /// Fails the appends that wait, if the log waits for disk space. It may still write them later.
    pub(crate) fn release_stalled(&mut self, released: &mut Vec<Released<T>>) {
        if self.log.append_stall().is_some() {
            self.release_all(ErrorCode::KafkaStorageError, released);
        }
    }

    fn release_all(&mut self, code: ErrorCode, released: &mut Vec<Released<T>>) {
        let mut waiters = Vec::new();
        self.waiting_written.drain(&mut waiters);
        self.waiting_committed.drain(&mut waiters);
        released.extend(waiters.into_iter().map(|waiter| Released { waiter, result: Err(code) }));
        self.wake_all();
    }

    /// Long polls over this partition.
    pub(crate) fn watchers(&mut self) -> &mut Watchers {
        &mut self.watchers
    }

    /// Long polls of its followers.
    pub(crate) fn follower_watchers(&mut self) -> &mut Watchers {
        &mut self.followers
    }
}

/// The leader and its followers.
impl<T> Replica<T> {
    /// Sets how many must be in sync: `min.insync.replicas`, but no more than there are replicas.
    pub(crate) fn set_min_isr(&mut self, min_isr: usize) {
        self.min_isr = min_isr;
    }

    pub(crate) fn set_min_racks(&mut self, min_racks: MinRacks) {
        self.min_racks = min_racks;
    }

    pub(crate) fn min_racks(&self) -> &MinRacks {
        &self.min_racks
    }

    /// Whether this replica leads an ISR with enough replicas and racks to commit records.
    #[inline]
    pub(crate) fn has_min_isr(&self) -> bool {
        let members = self.isr().map(Isr::members);
        let has_racks = |ids: &[BrokerId]| {
            self.min_racks.is_met_by(ids.iter().copied()) || Safeguard::MinRacks.is_disabled()
        };
        members.is_some_and(|it| it.len() >= self.min_isr && has_racks(it))
    }

    /// Checks the epoch that whoever asks believes in (KIP-320).
    ///
    /// # Errors
    /// FENCED_LEADER_EPOCH for an older one, UNKNOWN_LEADER_EPOCH for one that this replica has not heard of.
    pub(crate) fn check_epoch(&self, believed: Option<LeaderEpoch>) -> Result<(), ErrorCode> {
        match believed {
            Some(epoch) if epoch < self.leader_epoch => Err(ErrorCode::FencedLeaderEpoch),
            Some(epoch) if epoch > self.leader_epoch => Err(ErrorCode::UnknownLeaderEpoch),
            Some(_) | None => Ok(()),
        }
    }

    /// As [`diverging_epoch`], for a follower. Its log also counts as diverged if this log does
    /// not reach back to its last epoch, because it may hold other records and producers there.
    ///
    /// # Errors
    /// OFFSET_OUT_OF_RANGE where no record of that epoch or a later one is known, and where this log begins after `end`, whatever was
    /// before: the reader has nothing that it could cut to go on.
    pub(crate) fn parts_from(
        &self,
        last_epoch: LeaderEpoch,
        end: Offset,
    ) -> Result<Option<EpochAndOffset>, ErrorCode> {
        let own = self.log.offset_for_leader_epoch(last_epoch);
        let parted = diverging_epoch(&self.log, own, last_epoch, end)?;
        if !self.log.reaches_back_to(last_epoch) {
            // Nobody can say whether the reader has what was here: it is to begin anew.
            let before = Offset((self.log.log_start_offset().0 - 1).max(0));
            return Ok(Some(EpochAndOffset { epoch: last_epoch, end_offset: before }));
        }
        Ok(parted)
    }

    /// Whether a follower that has not diverged must discard its log, because compaction has
    /// removed tombstones or markers that it never fetched. `follower_log` is its offset range.
    pub(crate) fn has_compacted_past(&mut self, id: BrokerId, follower_log: Range<Offset>) -> bool {
        let Role::Leader { isr, .. } = &self.role else { return false };
        let log_start = follower_log.start.max(self.log.log_start_offset());
        let removed = self.log.removed_deletes();
        let may_continue = self.copies.may_continue(id, follower_log.end, log_start, removed);
        // The removed range is an estimate after a restart. It must not empty an eligible replica.
        !may_continue
            && !isr.members().contains(&id)
            && follower_log.end < self.log.high_watermark()
    }

    /// A follower asks for what is at `end`; false where it may not, or this is no leader.
    pub(crate) fn fetched(
        &mut self,
        id: BrokerId,
        epoch: Option<BrokerEpoch>,
        end: Offset,
        now: Instant,
    ) -> bool {
        let log_end = self.log.written();
        match &mut self.role {
            Role::Leader { isr, .. } => isr.fetched(id, epoch, end, log_end, now),
            Role::Follower { .. } => false,
        }
    }

    /// A follower has said where its log begins.
    pub(crate) fn follower_begins(&mut self, id: BrokerId, start: Offset) {
        if let Role::Leader { isr, .. } = &mut self.role {
            isr.begins(id, start);
        }
    }

    /// The replicas in sync, where this one leads.
    #[must_use]
    pub(crate) fn isr(&self) -> Option<&Isr> {
        match &self.role {
            Role::Leader { isr, .. } => Some(isr),
            Role::Follower { .. } => None,
        }
    }

    /// See [`Isr::observe`].
    #[inline]
    pub(crate) fn observe_delays(&mut self, now: Instant) -> [Option<(BrokerId, Timing)>; 2] {
        let own = self.own_end();
        self.isr_and_ends().map_or([None; 2], |(isr, ends)| isr.observe(own, ends, now))
    }

    /// See [`Isr::rank`].
    pub(crate) fn rank(&mut self, ranking: Option<controller::ranking::Ranking>) {
        if let Role::Leader { isr, .. } = &mut self.role {
            isr.rank(ranking);
        }
    }

    pub(crate) fn is_isr_at_rest(&self) -> bool {
        self.isr().is_none_or(|isr| isr.is_at_rest(self.log.written()))
    }

    fn isr_and_ends(&mut self) -> Option<(&mut Isr, Ends)> {
        let (high_watermark, log_end) = (self.log.high_watermark(), self.log.written());
        match &mut self.role {
            Role::Leader { isr, lead_from } => {
                isr.set_log_start(self.log.log_start_offset());
                Some((isr, Ends { high_watermark, lead_from: *lead_from, log_end }))
            }
            Role::Follower { .. } => None,
        }
    }

    /// Whether the controller should hear who is in sync.
    pub(crate) fn wants_isr_change(&mut self, lag_max: Duration) -> bool {
        self.isr_and_ends().is_some_and(|(isr, ends)| isr.wants_change(ends, lag_max))
    }

    /// What the controller is to hear; the outcome is told to [`Self::settle_isr`].
    pub(crate) fn propose_isr(&mut self, lag_max: Duration) -> Option<NewIsr> {
        let (isr, ends) = self.isr_and_ends()?;
        isr.propose(ends, lag_max)
    }

    /// Takes which runs of brokers are in service; false where this replica has no followers.
    pub(crate) fn judge_followers(
        &mut self,
        is_active: impl Fn(BrokerId, Option<BrokerEpoch>) -> bool,
    ) -> bool {
        match &mut self.role {
            Role::Leader { isr, .. } if isr.has_followers() => {
                isr.judge(is_active);
                true
            }
            Role::Leader { .. } | Role::Follower { .. } => false,
        }
    }

    /// How a proposal ended.
    pub(crate) fn settle_isr(&mut self, outcome: Outcome, now: Instant) {
        if let Role::Leader { isr, .. } = &mut self.role {
            isr.settle(outcome, now);
        }
    }

    /// Time passes for those in sync; false where this replica has no followers.
    pub(crate) fn tick_isr(&mut self, now: Instant) -> bool {
        match &mut self.role {
            Role::Leader { isr, .. } if isr.has_followers() => {
                isr.tick(now);
                true
            }
            Role::Leader { .. } | Role::Follower { .. } => false,
        }
    }
}

/// The follower.
impl<T> Replica<T> {
    /// What it asks its leader for. A log without records may begin before the leader's does: see [`Self::begins_with`].
    #[must_use]
    pub(crate) fn fetch_offset(&self) -> Offset {
        match self.role {
            Role::Follower { log_start, .. } if self.is_empty() => self.log.staged().max(log_start),
            Role::Follower { .. } | Role::Leader { .. } => self.log.staged(),
        }
    }

    fn is_empty(&self) -> bool {
        self.log.log_start_offset() == self.log.staged()
    }

    /// Whether a batch holds the beginning of this log, which has no records, and records before it: DeleteRecords may end within a
    /// batch. The log must begin where the batch does.
    #[must_use]
    pub(crate) fn begins_with(&self, batch: &BatchHeader) -> bool {
        let end = self.log.staged();
        self.is_empty() && batch.base_offset < end && batch.last_offset() >= end
    }

    /// Appends a batch of the leader, byte for byte.
    ///
    /// # Errors
    /// The batch was not appended.
    pub(crate) fn append_replicated(
        &mut self,
        batch: CheckedBatch,
        now: Timestamp,
    ) -> Result<(), AppendError> {
        self.log.stage_replicated(batch, now)?;
        self.want_sync();
        Ok(())
    }

    /// Takes what the leader says of its own log; [`Self::progress`] makes it count.
    pub(crate) fn hear_leader(&mut self, told: Offset, begins: Offset) {
        if let Role::Follower { high_watermark, log_start } = &mut self.role {
            *high_watermark = (*high_watermark).max(told);
            *log_start = (*log_start).max(begins);
        }
    }

    /// How many records its leader has said to be committed that it does not have.
    #[must_use]
    pub(crate) fn lag(&self) -> i64 {
        match self.role {
            Role::Leader { .. } => 0,
            Role::Follower { high_watermark, .. } => {
                (high_watermark.0 - self.log.staged().0).max(0)
            }
        }
    }

    /// Drops what the leader does not have, which says where its log parts from this one.
    pub(crate) fn cut(&mut self, parted: EpochAndOffset) {
        self.cut_at(self.common_end(parted));
    }

    /// The offset up to which this log may equal the leader's.
    pub(crate) fn common_end(&self, parted: EpochAndOffset) -> Offset {
        let own = self.log.offset_for_leader_epoch(parted.epoch);
        let at = match own {
            None => parted.end_offset,
            Some(own) if own.leader_epoch == parted.epoch => own.end_offset.min(parted.end_offset),
            // The leader is asked again from there.
            Some(own) => own.end_offset,
        };
        at.min(self.log.staged())
    }

    /// How often records were dropped: what was read of them is others' now.
    #[must_use]
    pub(crate) fn cuts(&self) -> u64 {
        self.cuts
    }

    fn cut_at(&mut self, offset: Offset) {
        self.cuts += 1;
        self.log.truncate_to(offset);
        if let Role::Follower { high_watermark, .. } = &mut self.role {
            *high_watermark = (*high_watermark).min(offset);
        }
    }

    /// Begins anew where the leader's log begins.
    pub(crate) fn start_at(&mut self, offset: Offset) {
        self.restart(offset, Log::truncate_fully_and_start_at);
    }

    /// As [`Self::start_at`], for a log that the leader has compacted past.
    pub(crate) fn discard_and_start_at(&mut self, offset: Offset) {
        self.restart(offset, Log::discard_and_start_at);
    }

    /// Drops the local log, and continues at `end`, after the remote records that `part` describes.
    pub(crate) fn restart_after_remote(&mut self, part: RemotePart, end: Offset) {
        self.cuts += 1;
        self.log.restart_after_remote(part);
        if let Role::Follower { high_watermark, .. } = &mut self.role {
            *high_watermark = end;
        }
    }

    fn restart(&mut self, offset: Offset, empty_log: fn(&mut Log, Offset)) {
        self.cuts += 1;
        empty_log(&mut self.log, offset);
        if let Role::Follower { high_watermark, log_start } = &mut self.role {
            (*high_watermark, *log_start) = (offset, offset);
        }
    }

    /// Whether all that it has counts, so that it may ask for more.
    #[must_use]
    pub(crate) fn is_settled(&self) -> bool {
        self.own_end() >= self.log.staged()
            && !self.log.is_cutting()
            // One full disk must not stall a fetcher, which serves other directories too.
            && !self.log.is_saving_log_start()
    }
}

/// What an append waits for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum WaitFor {
    /// The log end is at least this.
    Written(Offset),
    /// The high watermark is at least this.
    Committed(Offset),
}

#[cfg(test)]
mod tests;
