//! A partition as this broker has it, leader or follower: positions, who waits for them, what the high watermark is.
//!
//! A machine without IO: [`Replica`] owns the [`Log`], whose work its shell ([`crate::partition`]) carries out. What a replica has for
//! sure is `durable` under durability `fsync`, `written` under `page-cache`: so much of it counts for the high watermark, its own or,
//! by its fetches, its leader's ([`isr`]).

pub mod controlled;
pub(crate) mod eligibility;
pub mod isr;
#[cfg(test)]
mod sim;
#[cfg(test)]
pub(crate) mod testkit;
pub mod waiters;

use std::time::{Duration, Instant};

use protocol_compat::ErrorCode;
use protocol_compat::batch::BatchHeader;
use protocol_compat::batch::produce::CheckedBatch;
use protocol_compat::hot::fetch_response::EpochAndOffset;
use protocol_compat::ids::{BrokerEpoch, BrokerId, LeaderEpoch, Offset, Timestamp};
use storage::log::{AppendError, Appended, Durability, LeaderAppend, Log, LogConfig, StageOutcome};

use crate::replica::isr::{Assignment, Ends, Isr, NewIsr, Outcome};
use crate::replica::waiters::{AppendWaiters, Watchers};

/// What an append waits for before it is answered.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Acks {
    /// Nothing that is told: `acks=0`. Its bytes are held until they are written, as those of [`Acks::Leader`].
    None,
    /// Written by the leader: `acks=1`.
    Leader,
    /// Committed: `acks=all`.
    All,
}

/// A waiter that was released, and how.
#[derive(Debug)]
pub struct Released<T> {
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

/// A replica of one partition. `T` is whom an append's outcome is told.
#[derive(Debug)]
pub struct Replica<T> {
    log: Log,
    leader_epoch: LeaderEpoch,
    role: Role,
    /// How many must be in sync for anything to be committed.
    min_isr: usize,
    waiting_written: AppendWaiters<T>,
    waiting_committed: AppendWaiters<T>,
    /// Consumers that wait for committed records.
    watchers: Watchers,
    /// Followers that wait for any.
    followers: Watchers,
    /// What they were woken for.
    told_written: Offset,
    /// The directory failed: nothing is appended or read any more.
    offline: bool,
    /// How often records were dropped that the leader does not have.
    cuts: u64,
}

impl<T> Replica<T> {
    /// A replica that nobody has told whom to follow.
    #[must_use]
    pub fn new(log: Log) -> Self {
        let mut replica = Self {
            told_written: log.written(),
            leader_epoch: LeaderEpoch(-1),
            role: Role::Follower {
                high_watermark: log.high_watermark(),
                log_start: log.log_start_offset(),
            },
            min_isr: 1,
            waiting_written: AppendWaiters::default(),
            waiting_committed: AppendWaiters::default(),
            watchers: Watchers::default(),
            followers: Watchers::default(),
            offline: false,
            cuts: 0,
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
    pub fn may_lead(&self) -> bool {
        self.leads() || !self.log.is_cutting()
    }

    /// Leads from now on, or in a later epoch; whether that is news. See [`Self::may_lead`].
    pub fn lead(
        &mut self,
        epoch: LeaderEpoch,
        me: BrokerId,
        assignment: Assignment,
        now: Instant,
    ) -> bool {
        let is_later = epoch > self.leader_epoch;
        self.leader_epoch = self.leader_epoch.max(epoch);
        self.log.start_leader_epoch(self.leader_epoch);
        match &mut self.role {
            // What others had in an earlier epoch they may have lost by now, and some may be no replicas any more.
            Role::Leader { isr, .. } if is_later => {
                *isr = Isr::new(me, assignment, now);
                true
            }
            Role::Leader { isr, .. } => {
                isr.update(assignment);
                false
            }
            Role::Follower { .. } => {
                let isr = Isr::new(me, assignment, now);
                self.role = Role::Leader { lead_from: self.log.staged(), isr };
                true
            }
        }
    }

    /// Follows from now on, or in a later epoch. Whoever waits for an append asks the next leader.
    pub fn follow(&mut self, epoch: LeaderEpoch, released: &mut Vec<Released<T>>) {
        self.leader_epoch = self.leader_epoch.max(epoch);
        if self.leads() {
            self.role = Role::Follower {
                high_watermark: self.log.high_watermark(),
                log_start: self.log.log_start_offset(),
            };
            self.release_all(ErrorCode::NotLeaderOrFollower, released);
        }
    }

    /// Whether it is the leader.
    #[must_use]
    pub fn leads(&self) -> bool {
        matches!(self.role, Role::Leader { .. })
    }

    /// The log.
    #[must_use]
    pub fn log(&self) -> &Log {
        &self.log
    }

    /// The log, for its shell.
    pub fn log_mut(&mut self) -> &mut Log {
        &mut self.log
    }

    /// Gives the log back: the replica is closed or moves.
    #[must_use]
    pub fn into_log(self) -> Log {
        self.log
    }

    /// The epoch it leads in.
    #[must_use]
    pub fn leader_epoch(&self) -> LeaderEpoch {
        self.leader_epoch
    }

    /// Whether the high watermark takes in all that earlier leaders may have committed. Until the replicas in sync have what was found
    /// it lags; to tell it then would take acknowledged records back (KIP-207).
    #[must_use]
    pub fn knows_high_watermark(&self) -> bool {
        match self.role {
            Role::Leader { lead_from, .. } => self.log.high_watermark() >= lead_from,
            Role::Follower { .. } => true,
        }
    }

    /// Whether its directory failed.
    #[must_use]
    pub fn is_offline(&self) -> bool {
        self.offline
    }

    /// Takes new settings, which may move the high watermark.
    pub fn set_config(&mut self, config: LogConfig, released: &mut Vec<Released<T>>) {
        self.log.set_config(config);
        if self.needs_sync() {
            self.log.request_sync();
        }
        self.progress(released);
    }

    fn needs_sync(&self) -> bool {
        self.log.config().durability == Durability::Fsync && self.log.durable() < self.log.staged()
    }

    /// Appends a batch. `Ok` with a waiter that comes back later in `released` by [`Replica::progress`], or at once where
    /// nothing is waited for.
    ///
    /// # Errors
    /// The batch was not appended; the waiter is given back.
    pub fn append(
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
    pub fn append_own(
        &mut self,
        batch: CheckedBatch,
        now: Timestamp,
    ) -> Result<Appended, AppendError> {
        let append = LeaderAppend { leader_epoch: self.leader_epoch, now };
        let appended = self.log.stage_own(batch, append)?;
        self.want_sync();
        Ok(appended)
    }

    fn want_sync(&mut self) {
        if self.log.config().durability == Durability::Fsync {
            self.log.request_durability();
        }
    }

    /// Waits for a position, as [`Replica::append`] said.
    pub fn wait(&mut self, wait: WaitFor, waiter: T) {
        match wait {
            WaitFor::Written(end) => self.waiting_written.push(end, waiter),
            WaitFor::Committed(end) => self.waiting_committed.push(end, waiter),
        }
    }

    /// Whether records are not committed yet, or their producers not answered.
    #[must_use]
    pub fn is_waited_for(&self) -> bool {
        !self.waiting_written.is_empty()
            || !self.waiting_committed.is_empty()
            || self.log.high_watermark() < self.log.staged()
    }

    /// It has all before this for sure.
    #[must_use]
    pub fn own_end(&self) -> Offset {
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
            Role::Leader { isr, .. } if isr.members().len() < self.min_isr => before,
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
    pub fn progress(&mut self, released: &mut Vec<Released<T>>) -> bool {
        let moved = self.advance_high_watermark();
        let written = self.waiting_written.passed(self.log.crash_safe());
        let waiters = written.chain(self.waiting_committed.passed(self.log.high_watermark()));
        released.extend(waiters.map(|waiter| Released { waiter, result: Ok(()) }));
        if moved {
            self.watchers.wake();
        }
        if self.log.written() > self.told_written {
            self.told_written = self.log.written();
            self.followers.wake();
        }
        moved
    }

    /// Nothing can be committed: whoever waits for it is told to ask elsewhere.
    pub fn give_up_commits(&mut self, released: &mut Vec<Released<T>>) {
        let (mut waiters, result) = (Vec::new(), Err(ErrorCode::NotLeaderOrFollower));
        self.waiting_committed.drain(&mut waiters);
        released.extend(waiters.into_iter().map(|waiter| Released { waiter, result }));
    }

    /// The directory failed: everyone who waits is told, nothing more is taken.
    pub fn fail(&mut self, code: ErrorCode, released: &mut Vec<Released<T>>) {
        self.offline = true;
        self.release_all(code, released);
    }

    fn release_all(&mut self, code: ErrorCode, released: &mut Vec<Released<T>>) {
        let mut waiters = Vec::new();
        self.waiting_written.drain(&mut waiters);
        self.waiting_committed.drain(&mut waiters);
        released.extend(waiters.into_iter().map(|waiter| Released { waiter, result: Err(code) }));
        self.watchers.wake();
        self.followers.wake();
    }

    /// Long polls over this partition.
    pub fn watchers(&mut self) -> &mut Watchers {
        &mut self.watchers
    }

    /// Long polls of its followers.
    pub fn follower_watchers(&mut self) -> &mut Watchers {
        &mut self.followers
    }
}

/// The leader and its followers.
impl<T> Replica<T> {
    /// Sets how many must be in sync: `min.insync.replicas`, but no more than there are replicas.
    pub fn set_min_isr(&mut self, min_isr: usize) {
        self.min_isr = min_isr;
    }

    /// Checks the epoch that whoever asks believes in (KIP-320).
    ///
    /// # Errors
    /// FENCED_LEADER_EPOCH for an older one, UNKNOWN_LEADER_EPOCH for one that this replica has not heard of.
    pub fn check_epoch(&self, believed: Option<LeaderEpoch>) -> Result<(), ErrorCode> {
        match believed {
            Some(epoch) if epoch < self.leader_epoch => Err(ErrorCode::FencedLeaderEpoch),
            Some(epoch) if epoch > self.leader_epoch => Err(ErrorCode::UnknownLeaderEpoch),
            Some(_) | None => Ok(()),
        }
    }

    /// Where this log parts from that of a reader whose last record, before `end`, is of `last_epoch` (KIP-595).
    ///
    /// # Errors
    /// OFFSET_OUT_OF_RANGE where no record of that epoch or a later one is known, and where this log begins after `end`, whatever was
    /// before: the reader has nothing that it could cut to go on.
    pub fn parts_from(
        &self,
        last_epoch: LeaderEpoch,
        end: Offset,
    ) -> Result<Option<EpochAndOffset>, ErrorCode> {
        let own = self.log.offset_for_leader_epoch(last_epoch);
        let own = own.filter(|_| end >= self.log.log_start_offset());
        let own = own.ok_or(ErrorCode::OffsetOutOfRange)?;
        if !self.log.reaches_back_to(last_epoch) {
            // Nobody can say whether the reader has what was here: it is to begin anew.
            let before = Offset((self.log.log_start_offset().0 - 1).max(0));
            return Ok(Some(EpochAndOffset { epoch: last_epoch, end_offset: before }));
        }
        let is_other = own.leader_epoch < last_epoch || own.end_offset < end;
        let parted = EpochAndOffset { epoch: own.leader_epoch, end_offset: own.end_offset };
        Ok(is_other.then_some(parted))
    }

    /// A follower asks for what is at `end`; false where it may not, or this is no leader.
    pub fn fetched(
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
    pub fn follower_begins(&mut self, id: BrokerId, start: Offset) {
        if let Role::Leader { isr, .. } = &mut self.role {
            isr.begins(id, start);
            isr.set_log_start(self.log.log_start_offset());
        }
    }

    /// The replicas in sync, where this one leads.
    #[must_use]
    pub fn isr(&self) -> Option<&Isr> {
        match &self.role {
            Role::Leader { isr, .. } => Some(isr),
            Role::Follower { .. } => None,
        }
    }

    /// Whether all others in sync have asked this leader for more since then. A replica that leads nothing has none.
    #[must_use]
    pub fn is_followed_since(&self, then: Instant) -> bool {
        self.isr().is_none_or(|isr| isr.is_followed_since(then))
    }

    fn isr_and_ends(&mut self) -> Option<(&mut Isr, Ends)> {
        let (high_watermark, log_end) = (self.log.high_watermark(), self.log.written());
        match &mut self.role {
            Role::Leader { isr, lead_from } => {
                Some((isr, Ends { high_watermark, lead_from: *lead_from, log_end }))
            }
            Role::Follower { .. } => None,
        }
    }

    /// Whether the controller should hear who is in sync.
    pub fn wants_isr_change(&mut self, lag_max: Duration) -> bool {
        self.isr_and_ends().is_some_and(|(isr, ends)| isr.wants_change(ends, lag_max))
    }

    /// What the controller is to hear; the outcome is told to [`Self::settle_isr`].
    pub fn propose_isr(&mut self, lag_max: Duration) -> Option<NewIsr> {
        let (isr, ends) = self.isr_and_ends()?;
        isr.propose(ends, lag_max)
    }

    /// Takes which runs of brokers are in service; false where this replica has no followers.
    pub fn judge_followers(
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
    pub fn settle_isr(&mut self, outcome: Outcome, now: Instant) {
        if let Role::Leader { isr, .. } = &mut self.role {
            isr.settle(outcome, now);
        }
    }

    /// Time passes for those in sync; false where this replica has no followers.
    pub fn tick_isr(&mut self, now: Instant) -> bool {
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
    pub fn fetch_offset(&self) -> Offset {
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
    pub fn begins_with(&self, batch: &BatchHeader) -> bool {
        let end = self.log.staged();
        self.is_empty() && batch.base_offset < end && batch.last_offset() >= end
    }

    /// Appends a batch of the leader, byte for byte.
    ///
    /// # Errors
    /// The batch was not appended.
    pub fn append_replicated(
        &mut self,
        batch: CheckedBatch,
        now: Timestamp,
    ) -> Result<(), AppendError> {
        self.log.stage_replicated(batch, now)?;
        self.want_sync();
        Ok(())
    }

    /// Takes what the leader says of its own log; [`Self::progress`] makes it count.
    pub fn hear_leader(&mut self, told: Offset, begins: Offset) {
        if let Role::Follower { high_watermark, log_start } = &mut self.role {
            *high_watermark = (*high_watermark).max(told);
            *log_start = (*log_start).max(begins);
        }
    }

    /// How many records its leader has said to be committed that it does not have.
    #[must_use]
    pub fn lag(&self) -> i64 {
        match self.role {
            Role::Leader { .. } => 0,
            Role::Follower { high_watermark, .. } => {
                (high_watermark.0 - self.log.staged().0).max(0)
            }
        }
    }

    /// Drops what the leader does not have, which says where its log parts from this one.
    pub fn cut(&mut self, parted: EpochAndOffset) {
        let end = self.log.staged();
        let own = self.log.offset_for_leader_epoch(parted.epoch);
        let at = match own {
            None => parted.end_offset,
            Some(own) if own.leader_epoch == parted.epoch => own.end_offset.min(parted.end_offset),
            // The leader is asked again from there.
            Some(own) => own.end_offset,
        };
        self.cut_at(at.min(end));
    }

    /// How often records were dropped: what was read of them is others' now.
    #[must_use]
    pub fn cuts(&self) -> u64 {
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
    pub fn start_at(&mut self, offset: Offset) {
        self.cuts += 1;
        self.log.truncate_fully_and_start_at(offset);
        if let Role::Follower { high_watermark, .. } = &mut self.role {
            *high_watermark = offset;
        }
    }

    /// Whether all that it has counts, so that it may ask for more.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        self.own_end() >= self.log.staged()
            && !self.log.is_cutting()
            && self.log.durable_log_start() >= self.log.log_start_offset()
    }
}

/// What an append waits for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WaitFor {
    /// The log end is at least this.
    Written(Offset),
    /// The high watermark is at least this.
    Committed(Offset),
}

#[cfg(test)]
mod tests {
    use super::testkit::{lead, open, run};
    use super::*;
    use crate::runtime::clock::monotonic;

    use protocol_compat::batch::{BatchBuilder, BatchOptions, NewRecord};
    use storage::disk::sim::SimDisk;

    fn append(replica: &mut Replica<()>) {
        append_with(replica, Acks::All);
    }

    fn append_with(replica: &mut Replica<()>, acks: Acks) -> Option<WaitFor> {
        let mut builder = BatchBuilder::new(BatchOptions::default());
        builder.push(NewRecord { value: Some(b"v"), ..NewRecord::default() }).expect("fits");
        let bytes = builder.build().expect("a batch");
        let header = BatchHeader::parse(&bytes).expect("a header");
        let batch = CheckedBatch { bytes, header, unfinished: None };
        replica.append(batch, acks, Timestamp(1)).expect("appended").1
    }

    #[test]
    fn the_bytes_of_every_append_are_held_until_they_are_written() {
        let mut replica = lead(&SimDisk::new(1), "/t-0");
        for (acks, wait) in [
            (Acks::None, WaitFor::Written(Offset(1))),
            (Acks::Leader, WaitFor::Written(Offset(2))),
            (Acks::All, WaitFor::Committed(Offset(3))),
        ] {
            assert_eq!(append_with(&mut replica, acks), Some(wait));
        }
    }

    #[test]
    fn what_a_leader_has_not_written_yet_is_not_out_of_range() {
        let mut replica = lead(&SimDisk::new(1), "/t-0");
        append(&mut replica);
        // A follower has it already, from the leader before. It would drop its whole log.
        let read = replica.log_mut().read(Offset(1), 100, Offset(0), true);
        assert_eq!(read.expect("nothing yet").len, 0);
        assert!(replica.log_mut().read(Offset(2), 100, Offset(0), true).is_err());
    }

    fn assignment(replicas: &[i32], isr: &[i32], partition_epoch: i32) -> Assignment {
        let ids = |ids: &[i32]| ids.iter().copied().map(BrokerId).collect();
        Assignment { replicas: ids(replicas), isr: ids(isr), partition_epoch }
    }

    /// O27: also where it was taken while there were enough. Its producer hears of nothing until they are back, or its time is over.
    #[test]
    fn nothing_is_committed_while_fewer_are_in_sync_than_must_be() {
        let mut replica = open(&SimDisk::new(1), "/t-0");
        run(&mut replica);
        replica.set_min_isr(2);
        let now = monotonic();
        replica.lead(LeaderEpoch(1), BrokerId(1), assignment(&[1, 2], &[1, 2], 0), now);
        let wait = append_with(&mut replica, Acks::All).expect("the other lacks it");
        replica.wait(wait, ());
        replica.settle_isr(Outcome::Taken(assignment(&[1, 2], &[1], 1)), now);
        run(&mut replica);
        assert!(replica.fetched(BrokerId(2), None, Offset(1), now));
        let mut released = Vec::new();
        replica.progress(&mut released);
        assert!(released.is_empty() && replica.log().high_watermark() == Offset(0));
        replica.settle_isr(Outcome::Taken(assignment(&[1, 2], &[1, 2], 2)), now);
        replica.progress(&mut released);
        assert!(matches!(released[..], [Released { result: Ok(()), .. }]));
    }

    #[test]
    fn what_a_log_drops_to_begin_anew_does_not_become_committed() {
        let mut replica = open::<()>(&SimDisk::new(1), "/t-0");
        let assigned = assignment(&[1, 2], &[1, 2], 0);
        replica.lead(LeaderEpoch(1), BrokerId(1), assigned, monotonic());
        append(&mut replica);
        run(&mut replica);
        replica.follow(LeaderEpoch(2), &mut Vec::new());
        replica.start_at(Offset(5));
        replica.hear_leader(Offset(9), Offset(5));
        replica.progress(&mut Vec::new());
        assert_eq!(replica.log().high_watermark(), Offset(0));
        run(&mut replica);
        assert_eq!(replica.log().high_watermark(), Offset(5));
    }

    /// The answer to its last proposal may tell of the partition before the metadata does.
    #[test]
    fn a_leader_waits_for_no_replica_that_was_taken_away() {
        let mut replica = open::<()>(&SimDisk::new(1), "/t-0");
        run(&mut replica);
        let now = monotonic();
        replica.lead(LeaderEpoch(1), BrokerId(1), assignment(&[1, 2, 3], &[1, 2, 3], 0), now);
        let run_of = |id| Some(BrokerEpoch(id));
        assert!(replica.fetched(BrokerId(3), run_of(3), Offset(0), now));
        replica.judge_followers(|_, _| true);
        replica.settle_isr(Outcome::Taken(assignment(&[1, 2, 3], &[1, 2], 1)), now);
        replica.lead(LeaderEpoch(2), BrokerId(1), assignment(&[1, 2], &[1, 2], 1), now);
        append(&mut replica);
        run(&mut replica);
        assert!(replica.fetched(BrokerId(2), run_of(2), Offset(1), now));
        assert!(!replica.fetched(BrokerId(3), run_of(3), Offset(0), now));
        replica.progress(&mut Vec::new());
        assert_eq!(replica.log().high_watermark(), Offset(1));
    }

    /// It may have others' records before the leader's log begins, and remember their producers (simulated seed 3091).
    #[test]
    fn a_follower_begins_anew_whose_last_epoch_the_leader_has_not_had() {
        let mut leader = open::<()>(&SimDisk::new(1), "/t-0");
        leader.start_at(Offset(5));
        run(&mut leader);
        leader.lead(LeaderEpoch(3), BrokerId(1), assignment(&[], &[], 0), monotonic());
        append(&mut leader);
        run(&mut leader);
        let parted = leader.parts_from(LeaderEpoch(2), Offset(5)).expect("an answer");
        let parted = parted.expect("another log");
        assert_eq!(parted.end_offset, Offset(4), "before the leader's log begins");
        assert_eq!(leader.parts_from(LeaderEpoch(3), Offset(6)), Ok(None));
        // O105: one of Apache Kafka has nothing to cut then, and would ask for the same again for ever.
        let lost = leader.parts_from(LeaderEpoch(2), Offset(4));
        assert_eq!(lost, Err(ErrorCode::OffsetOutOfRange));
    }

    #[test]
    fn a_killed_leader_knows_its_high_watermark_once_what_it_found_is_durable() {
        let disk = SimDisk::new(1);
        let mut first = lead(&disk, "/t-0");
        assert!(first.knows_high_watermark(), "an empty log has nothing to wait for");
        append(&mut first);
        append(&mut first);
        run(&mut first);
        assert_eq!(first.log().high_watermark(), Offset(2));
        append(&mut first);
        assert!(first.knows_high_watermark(), "what it appended itself is not waited for");

        let mut second = lead::<()>(&disk.kill(), "/t-0");
        assert_eq!(second.log().written(), Offset(2));
        assert!(
            !second.knows_high_watermark(),
            "two acknowledged records are not known to be durable"
        );
        run(&mut second);
        assert!(second.knows_high_watermark());
        assert_eq!(second.log().high_watermark(), Offset(2));
    }
}
