//! Applies what the source sends to one partition that this core leads.

use std::cell::{Cell, RefCell};
use std::ops::Range;
use std::rc::{Rc, Weak};
use std::time::Duration;

use bytes::Bytes;
use controller::mirror::{Change, PartitionNote};
use protocol_compat::batch::produce::CheckedBatch;
use protocol_compat::hot::replication::Place as Key;
use protocol_compat::ids::{LeaderEpoch, Offset};
use protocol_compat::system_topics::SCHEMAS;
use storage::mutation::Safeguard;
use tokio::time::Instant;

use super::dispatcher::Route;
use super::halt::{Failure, Halt, Stop, Wait};
use super::link::LocalLink;
use super::rules::batches::{self, Compared, Gaps, Plain};
use super::rules::cursor::{Cursor, Purpose, Verdict};
use super::rules::lacking::Lacking;
use super::rules::marks::Named;
use super::rules::resync::{Resync, Start};
use super::{local, resync, schemas};
use crate::core::Core;
use crate::partition::origin::MirrorRefusal;
use crate::partition::{Partition, mirrored, origin, scan_bound};
use crate::runtime::budget::Kind;
use crate::runtime::lock;

/// Outdated metadata and leaders of the source are replaced within this time.
const LASTING_TIME: Duration = Duration::from_secs(30);
/// The compressed batches that a core checks before its other tasks run again.
const STEP_CHECKS: usize = 8;
/// The memory for one record that a verification has not explained yet.
const SUSPECT_BYTES: usize = 32;

impl From<MirrorRefusal> for Halt {
    fn from(refusal: MirrorRefusal) -> Self {
        Self::Retriable(match refusal {
            MirrorRefusal::SmallIsr => Failure::SmallIsr,
            MirrorRefusal::LowSpace => Failure::LowSpace,
            MirrorRefusal::Log(error) => Failure::Append(error.into()),
        })
    }
}

pub(super) struct Copier {
    pub(super) key: Key,
    pub(super) name: Named,
    pub(super) partition: Weak<Partition>,
    pub(super) leader_epoch: LeaderEpoch,
    pub(super) note: PartitionNote,
    pub(super) purpose: Purpose,
    pub(super) cursor: RefCell<Cursor>,
    pub(super) route: RefCell<Route>,
    pub(super) problem: RefCell<Option<String>>,
    pub(super) awaited: RefCell<Option<String>>,
    pub(super) is_stopped: Cell<bool>,
    /// The source's log start offset and high watermark.
    pub(super) source: Cell<Option<(Offset, Offset)>>,
    /// The copy has all that the source had at this time.
    pub(super) complete_ms: Cell<Option<i64>>,
    /// A high watermark of the source that the copy has not reached, and its time.
    target: Cell<Option<(Offset, i64)>>,
    /// When the copier began to fill an empty log.
    began_ms: Cell<Option<i64>>,
    failing_since: Cell<Option<Instant>>,
    /// A position for which the source has sent no record for a while.
    withheld: Cell<Option<Offset>>,
    gaps: Cell<Gaps>,
    lacking: RefCell<Lacking>,
    /// A share in the memory for suspects, while the verification has any.
    suspecting: Cell<Option<Rc<()>>>,
    /// The source's Fetch responses have no log start offset.
    pub(super) lacks_start: Cell<bool>,
}

impl Copier {
    pub(super) fn new(
        partition: &Rc<Partition>,
        note: PartitionNote,
        purpose: Purpose,
    ) -> Rc<Self> {
        Rc::new(Self {
            key: (partition.topic.id, partition.index),
            name: (partition.topic.name.clone(), partition.index.0),
            partition: Rc::downgrade(partition),
            leader_epoch: partition.replica.borrow().leader_epoch(),
            problem: RefCell::new(note.stopped.as_ref().map(|(_, reason)| reason.clone())),
            awaited: RefCell::default(),
            is_stopped: Cell::new(note.stopped.is_some()),
            note,
            purpose,
            cursor: RefCell::new(Cursor::new(purpose)),
            route: RefCell::default(),
            source: Cell::new(None),
            complete_ms: Cell::new(None),
            target: Cell::new(None),
            began_ms: Cell::new(None),
            failing_since: Cell::new(None),
            withheld: Cell::default(),
            gaps: Cell::default(),
            lacking: RefCell::default(),
            suspecting: Cell::default(),
            lacks_start: Cell::default(),
        })
    }

    /// The partition, while this copier is the one for it.
    pub(super) fn leader(&self) -> Result<Rc<Partition>, Halt> {
        let is_current = |partition: &Rc<Partition>| {
            let replica = partition.replica.borrow();
            replica.leads()
                && !replica.is_offline()
                && replica.leader_epoch() == self.leader_epoch
                && partition.topic.mirrored().is_some_and(|it| it.phase.is_copying())
        };
        self.partition.upgrade().filter(is_current).ok_or(Halt::Done)
    }

    /// Turns a failure that has outlasted all retries into a stop. Only a copy of a deleted topic
    /// keeps waiting, because its records stay readable and the topic's ACLs may come back.
    pub(super) fn escalate(&self, halt: Halt) -> Halt {
        let Halt::Retriable(failure) = &halt else { return halt };
        let since = self.failing_since.take().unwrap_or_else(Instant::now);
        let is_absent = matches!(failure, Failure::NoTopic | Failure::NoPartition)
            && self.purpose == Purpose::Resync;
        if !is_absent && !matches!(failure, Failure::Shorter(..)) {
            return halt;
        }
        self.failing_since.set(Some(since));
        if since.elapsed() < LASTING_TIME { halt } else { Stop::Lasting(failure.clone()).into() }
    }

    /// No producer waits for a mirror's appends, so nothing else would slow it down.
    pub(super) fn check_capacity(&self, core: &Core) -> Result<(), Halt> {
        let partition = self.leader()?;
        origin::admit_mirrored(core, &partition, self.purpose == Purpose::Copy)?;
        let replica = partition.replica.borrow();
        let is_committed = replica.log().high_watermark() == replica.log().staged();
        if is_committed || self.purpose == Purpose::Verify {
            Ok(())
        } else {
            Err(Wait::Commit.into())
        }
    }

    /// A topic's ACLs arrive before its records.
    pub(super) fn check_acls(&self, link: &LocalLink) -> Result<(), Halt> {
        let awaits = self.leader()?.topic.mirrored().is_some_and(|it| it.awaits_acls)
            && self.purpose == Purpose::Copy
            && link.definition().settings.follows_access();
        if awaits && !Safeguard::AclsFirst.is_disabled() { Err(Wait::Acls.into()) } else { Ok(()) }
    }

    /// Takes the offset range of the source's log.
    pub(super) fn located(
        self: &Rc<Self>,
        core: &Rc<Core>,
        link: &Rc<LocalLink>,
        source: Range<Offset>,
    ) -> Result<(), Halt> {
        self.source.set(Some((source.start, source.end)));
        let (start, local) = {
            let partition = self.leader()?;
            let replica = partition.replica.borrow();
            let log = replica.log();
            (log.log_start_offset(), log.local_log_start_offset()..log.high_watermark())
        };
        // A reconnection reads the bucket only if the disk has no record.
        let local = if self.purpose == Purpose::Copy && !local.is_empty() {
            local
        } else {
            start..local.end
        };
        let facts = (self.purpose == Purpose::Resync)
            .then(|| resync::facts(core, link, self))
            .transpose()?;
        let verdict = match facts.as_ref().map(|it| (it, it.start())) {
            Some((facts, Start::SetAside(from))) => {
                return resync::remove(core, link, self, facts.remove(from));
            }
            Some((_, Start::Forward { from, cut })) => {
                self.cursor.borrow_mut().forward((from, cut), (local.end, source.end))
            }
            _ => self.cursor.borrow_mut().located(local, source),
        };
        let is_trusted = self.purpose == Purpose::Copy && Safeguard::OverlapCheck.is_disabled();
        let verdict = if is_trusted { self.cursor.borrow_mut().confirm() } else { verdict };
        self.follow(core, link, verdict)
    }

    fn follow(
        self: &Rc<Self>,
        core: &Rc<Core>,
        link: &Rc<LocalLink>,
        verdict: Verdict,
    ) -> Result<(), Halt> {
        if verdict != Verdict::Shorter {
            self.failing_since.take();
        }
        let set_aside =
            |from| resync::remove(core, link, self, resync::facts(core, link, self)?.remove(from));
        match verdict {
            Verdict::Fetch => Ok(()),
            Verdict::Confirmed if self.purpose == Purpose::Verify => {
                let new = self.position()..self.leader()?.replica.borrow().log().high_watermark();
                let next = self.lacking.borrow_mut().next_pass(new);
                self.suspecting.take();
                self.cursor.borrow_mut().revisit(next.ok_or(Halt::Done)?);
                Ok(())
            }
            Verdict::Confirmed => self.confirmed(core, link),
            Verdict::Shorter => {
                link.source.outdated.notify_one();
                let end = self.leader()?.replica.borrow().log().high_watermark();
                Err(Failure::Shorter(self.source.get().unwrap_or_default().1, end).into())
            }
            Verdict::Diverged(offset) => Err(Stop::OtherRecord(offset).into()),
            Verdict::Truncate(offset) => set_aside(Some(offset)),
            Verdict::Restart => set_aside(None),
        }
    }

    /// The log is a prefix of the source's. A copier that cannot go on from there compares again.
    fn confirmed(self: &Rc<Self>, core: &Rc<Core>, link: &Rc<LocalLink>) -> Result<(), Halt> {
        let ((start, end), position) = (self.source.get().unwrap_or_default(), self.position());
        let continued = self.continue_at_source_start(core, link, position..start);
        continued.inspect_err(|_| self.cursor.borrow_mut().reset())?;
        self.heard(core, link, start, end);
        // A resync continues in its next epoch.
        if self.purpose == Purpose::Resync { Err(Halt::Done) } else { Ok(()) }
    }

    /// `deleted` has the offsets that the source has deleted before they were copied.
    fn continue_at_source_start(
        self: &Rc<Self>,
        core: &Rc<Core>,
        link: &Rc<LocalLink>,
        deleted: Range<Offset>,
    ) -> Result<(), Halt> {
        let facts = resync::facts(core, link, self)?;
        if self.purpose == Purpose::Resync && facts.may_lack_tombstones() {
            return resync::remove(core, link, self, facts.remove(None));
        }
        if deleted.is_empty() {
            return Ok(());
        }
        let is_new = deleted.start == Offset(0);
        if facts.keeps && !is_new && self.purpose == Purpose::Copy {
            return Err(Stop::Overtaken(deleted).into());
        }
        let stable = self.leader()?.replica.borrow().log().last_stable_offset();
        if self.leader()?.replica.borrow().log().oldest_transaction().is_none() {
            self.append(core, vec![batches::filler(deleted.end).map_err(Failure::from)?])?;
            return if is_new { Ok(()) } else { self.count_skipped(link, deleted) };
        }
        // The markers of the open transactions may be among the deleted offsets.
        if self.purpose == Purpose::Copy {
            self.count_skipped(link, deleted)?;
            link.note(self.key, self.leader_epoch, |it| it.needs_resync = true);
            return Err(Halt::Done);
        }
        // No cleaner passes the last stable offset.
        let facts = Resync { cleaned_until: stable, ..facts };
        resync::remove(core, link, self, facts.remove(facts.keeps.then_some(stable)))
    }

    fn count_skipped(&self, link: &LocalLink, skipped: Range<Offset>) -> Result<(), Halt> {
        let (from, to) = (skipped.start, skipped.end);
        tracing::warn!(partition = %self.leader()?.name(), %from, %to, "the mirror's source has deleted records before they were copied");
        let count = (to.0 - from.0).unsigned_abs();
        lock(&link.source.health).skipped_offsets += count;
        link.note(self.key, self.leader_epoch, |it| it.skipped_offsets = count);
        Ok(())
    }

    pub(super) fn position(&self) -> Offset {
        self.cursor.borrow().position()
    }

    pub(super) fn is_behind(&self) -> bool {
        self.source.get().is_some_and(|(_, end)| self.position() < end)
    }

    /// Takes the offsets of a response whose records have been appended.
    pub(super) fn heard(&self, core: &Rc<Core>, link: &LocalLink, start: Offset, end: Offset) {
        let asked_ms = self.route.borrow().feed.as_ref().map(|it| it.asked_ms.get());
        let (position, asked_ms) =
            (self.position(), asked_ms.unwrap_or_else(|| core.wall_clock().0));
        self.source.set(Some((start, end.max(position))));
        self.problem.take();
        self.awaited.take();
        let target = self.target.take();
        if position >= end {
            self.complete_ms.set(Some(asked_ms));
        } else if let Some((_, time_ms)) = target.filter(|(offset, _)| position >= *offset) {
            self.complete_ms.update(|it| it.max(Some(time_ms)));
        } else {
            self.target.set(target.or(Some((end, asked_ms))));
        }
        if !self.settle(core, link) {
            link.dispatcher.settle_later(self.key);
        }
    }

    /// Does what must wait for the followers. Returns false while something is left.
    pub(super) fn settle(&self, core: &Rc<Core>, link: &LocalLink) -> bool {
        let (Ok(partition), Some((start, _))) = (self.leader(), self.source.get()) else {
            return true;
        };
        if !self.cursor.borrow().is_copying() {
            return true;
        }
        let mut replica = partition.replica.borrow_mut();
        if self.purpose == Purpose::Resync {
            // A follower that has not fetched yet still has the records that were set aside.
            let is_done = replica.isr().is_some_and(|it| it.is_confirmed(partition.min_isr()))
                && replica.has_min_isr()
                && replica.log().high_watermark() == replica.log().staged();
            if is_done {
                link.note(self.key, self.leader_epoch, |it| it.is_resynced = true);
            }
            return is_done;
        }
        if start <= replica.log().log_start_offset() || link.definition().settings.keep {
            return true;
        }
        let reached = replica.log_mut().advance_log_start(start);
        replica.announce();
        drop(replica);
        core.partitions.mark_dirty(core, &partition);
        reached >= start.min(self.position())
    }

    /// Appends or compares the records of a response. `is_current` tells whether the copier is
    /// still in the feed that has fetched them.
    pub(super) async fn take(
        self: &Rc<Self>,
        core: &Rc<Core>,
        link: &Rc<LocalLink>,
        (mut records, source_end): (Bytes, Offset),
        is_current: impl Fn() -> bool + Copy,
    ) -> Result<(), Halt> {
        let current = move || if is_current() { Ok(()) } else { Err(Halt::Done) };
        let uncompared = self.cursor.borrow().uncompared();
        if let Some(range) = uncompared {
            // A record that a return has written differs in its producer, so a resync replaces it. One
            // that a resync has kept may have returned through a mirror in the other direction.
            let returned_epoch =
                self.leader()?.topic.mirrored().map_or(0, |it| match self.purpose {
                    Purpose::Resync => {
                        it.returned_epoch.min(self.note.cut_epoch.unwrap_or(i32::MAX))
                    }
                    _ if it.has_old_records => it.epoch,
                    _ => it.returned_epoch,
                });
            let compared = if self.purpose == Purpose::Verify {
                self.verify(core, link, ((records, range.clone()), returned_epoch), current).await?
            } else {
                local::compare(core, &self.partition, records, range.clone(), returned_epoch)
                    .await?
            };
            current()?;
            if compared.end == range.start {
                return Err(Failure::NoBatch(range.start).into());
            }
            let verdict = self.cursor.borrow_mut().compared(compared);
            return self.follow(core, link, verdict);
        }
        self.check_acls(link)?;
        scan_bound::wait(core, &self.partition, records.len()).await;
        current()?;
        let from = self.position();
        while !records.is_empty() {
            let position = self.position();
            let mut batches =
                match batches::take_plain(&mut records, position).map_err(Failure::from)? {
                    Plain::Batches(batches) => batches,
                    Plain::End => break,
                    Plain::NeedsConversion => {
                        let size = records.len();
                        let job = move |limit| batches::take_converted(records, position, limit);
                        let (batch, rest) =
                            local::convert(core, local::Origin::Source, size, job).await?;
                        current()?;
                        records = rest;
                        Vec::from_iter(batch)
                    }
                };
            let is_bounded = batches::check_gaps(&mut batches, position, source_end);
            let (batches, checked) = check_all(core, batches).await;
            note_schema_ids(core, link, &batches).await?;
            current()?;
            self.append(core, batches)?;
            if self.gaps.get().are_hidden_offsets()
                && !self.leader()?.topic.config().log.cleanup_policy.compact
            {
                link.note_hidden_offsets();
            }
            checked?;
            is_bounded.map_err(Failure::from)?;
            if !records.is_empty() {
                tokio::task::yield_now().await;
                current()?;
            }
        }
        match self.position() == from {
            true => Err(Failure::NoBatch(from).into()),
            false => Ok(()),
        }
    }

    /// Compares a response's records, and finds those that the copy lacks.
    async fn verify(
        &self,
        core: &Rc<Core>,
        link: &LocalLink,
        (response, returned_epoch): ((Bytes, Range<Offset>), i32),
        current: impl Fn() -> Result<(), Halt>,
    ) -> Result<Compared, Halt> {
        let rules = (returned_epoch, self.lacking.borrow().has_suspects());
        let (compared, seen) = local::verify(core, &self.partition, response, rules).await?;
        current()?;
        let partition = self.leader()?;
        let may_be_cleaned = partition.topic.config().log.cleanup_policy.compact
            || partition.replica.borrow().log().first_dirty_offset().is_some();
        let partitions = Rc::strong_count(&link.suspecting) * core.shared.placement.cores().count();
        let capacity =
            (core.shared.memory.limit(Kind::Mirror) / SUSPECT_BYTES / partitions).max(64);
        let mut lacking = self.lacking.borrow_mut();
        let mut seen = seen.into_iter().filter(|_| compared.mismatch.is_none());
        let lost = seen.find(|it| !lacking.take(*it, may_be_cleaned, capacity));
        self.suspecting.set(lacking.has_suspects().then(|| Rc::clone(&link.suspecting)));
        lost.map_or(Ok(compared), |it| Err(Stop::Lacks(it.offset).into()))
    }

    fn append(&self, core: &Rc<Core>, batches: Vec<CheckedBatch>) -> Result<(), Halt> {
        let (partition, now_ms) = (self.leader()?, core.wall_clock().0);
        let bytes = batches.iter().map(|it| it.bytes.len()).sum();
        let admitted = origin::reserve_mirrored(core, &partition, bytes)?;
        if partition.replica.borrow().log().size_bytes() == 0 {
            self.began_ms.set(Some(now_ms));
        }
        for batch in batches {
            let header = batch.header;
            if self.purpose == Purpose::Copy && batches::has_gap(self.position(), &header) {
                self.check_staleness(&partition, now_ms)?;
            }
            admitted.append(batch)?;
            self.gaps.update(|it| it.with(self.position(), &header));
            self.cursor.borrow_mut().copied(header.next_offset());
            self.complete_ms
                .update(|it| it.max(Some(header.max_timestamp.0.min(now_ms)).filter(|it| *it > 0)));
        }
        Ok(())
    }

    /// The source keeps a tombstone or a marker for `delete.retention.ms`. A copy that is further
    /// behind may have the records that it applied to, and never get it.
    fn check_staleness(&self, partition: &Partition, now_ms: i64) -> Result<(), Halt> {
        let (config, replica) = (partition.topic.config(), partition.replica.borrow());
        let log = replica.log();
        let source_start = self.source.get().unwrap_or_default().0;
        if !config.log.cleanup_policy.compact
            || log.log_start_offset().max(source_start) >= log.staged()
        {
            return Ok(());
        }
        // The records that a resync has kept are older than its start.
        let topic = partition.topic.mirrored();
        let topic = topic.filter(|it| {
            !(it.has_old_records && log.reaches_back_to(LeaderEpoch(it.epoch - 1)))
                || Safeguard::FreshTombstones.is_disabled()
        });
        let known = [
            topic.map(|it| it.since_ms),
            self.began_ms.get(),
            self.complete_ms.get(),
            mirrored::newest_ms(log),
        ];
        let safe_ms = known.into_iter().flatten().max().unwrap_or(0);
        if now_ms.saturating_sub(safe_ms) <= config.log.delete_retention_ms {
            return Ok(());
        }
        Err(Stop::Stale.into())
    }

    /// The source has had room for records, and has sent none for a while. That proves no gap: only
    /// a later batch does.
    pub(super) fn found_nothing(&self, core: &Rc<Core>) -> Result<(), Halt> {
        self.withheld.set(Some(self.position()));
        if Safeguard::ProvenGaps.is_disabled() && self.cursor.borrow().is_copying() {
            let end = self.source.get().unwrap_or_default().1;
            self.append(core, vec![batches::filler(end).map_err(Failure::from)?])?;
        }
        Ok(())
    }

    /// What the copier retries, or why it has stopped.
    pub(super) fn problem(&self) -> Option<String> {
        let withheld = self.withheld.get().filter(|it| *it == self.position() && self.is_behind());
        self.problem.borrow().clone().or_else(|| Some(Failure::Withheld(withheld?).to_string()))
    }
}

/// A source that shows no schemas may have a registry elsewhere. Only its records tell, and that
/// matters if this cluster's registry would resolve their ids.
async fn note_schema_ids(
    core: &Core,
    link: &LocalLink,
    batches: &[CheckedBatch],
) -> Result<(), Failure> {
    let is_open = || {
        let definition = link.definition();
        definition.settings.schemas_are_optional
            && !definition.has_schema_ids
            && !link.source.view().topics.contains_key(SCHEMAS.name)
            && schemas::selects_topic(&definition.settings, &link.source)
    };
    if core.shared.schemas.is_none() || !is_open() {
        return Ok(());
    }
    let data = batches.iter().filter(|it| !it.header.attributes.is_control());
    let data = Vec::from_iter(data.map(|it| it.bytes.clone()));
    let size = data.iter().map(Bytes::len).sum();
    let job = move |limit| batches::has_schema_id(&data, limit);
    if local::convert(core, local::Origin::Source, size, job).await? && is_open() {
        link.submit(core, &Change::HasSchemaIds).await?;
    }
    Ok(())
}

/// The batches before the first one that a client could not have written, and that one's failure.
async fn check_all(
    core: &Core,
    mut batches: Vec<CheckedBatch>,
) -> (Vec<CheckedBatch>, Result<(), Failure>) {
    let mut decompressed = 0;
    for at in (0..batches.len()).filter(|_| !Safeguard::SourceBounds.is_disabled()) {
        match local::check(core, &batches[at]).await {
            Ok(was_compressed) => decompressed += usize::from(was_compressed),
            Err(failure) => match local::renumber(core, &batches[at]).await {
                Some(batch) => batches[at] = batch,
                None => {
                    batches.truncate(at);
                    return (batches, Err(failure));
                }
            },
        }
        if decompressed == STEP_CHECKS {
            decompressed = 0;
            tokio::task::yield_now().await;
        }
    }
    (batches, Ok(()))
}
