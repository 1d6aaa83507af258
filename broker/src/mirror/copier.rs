//! Applies what the source sends to one partition that this core leads.

use std::cell::{Cell, RefCell};
use std::ops::Range;
use std::rc::{Rc, Weak};
use std::time::Duration;

use bytes::Bytes;
use controller::mirror::{PartitionNote, StopCause};
use protocol_compat::batch::produce::CheckedBatch;
use protocol_compat::hot::replication::Place as Key;
use protocol_compat::ids::{LeaderEpoch, Offset};
use serde_json::json;
use storage::mutation::Protection;
use tokio::time::Instant;

use super::dispatcher::Route;
use super::link::LocalLink;
use super::rules::batches::{self, Compared, Plain};
use super::rules::cursor::{Cursor, Purpose, Verdict};
use super::rules::marks::Named;
use crate::core::Core;
use crate::log_dirs::space::Need;
use crate::partition::{Partition, mirrored, origin, place, reader, scan_bound};
use crate::runtime::device::Priority;
use crate::runtime::lock;

/// An outdated leader of the source is replaced within this time.
const SHORTER_TIME_MAX: Duration = Duration::from_secs(30);
/// A source that has returned nothing in so many looks has no batch below its end.
const EMPTY_LOOKS_MAX: u8 = 3;

/// Why a copier leaves its feed.
pub(super) enum Halt {
    /// It starts again after a pause.
    Retry(String),
    /// It needs an operator.
    Stop(StopCause, String),
    /// It has nothing more to fetch, or has been replaced.
    Done,
}

impl<E: std::fmt::Display> From<E> for Halt {
    fn from(problem: E) -> Self {
        Self::Retry(problem.to_string())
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
    pub(super) is_stopped: Cell<bool>,
    /// The source's log start offset and high watermark.
    pub(super) source: Cell<Option<(Offset, Offset)>>,
    /// The copy has all that the source had at this time.
    pub(super) complete_ms: Cell<Option<i64>>,
    /// A high watermark of the source that the copy has not reached, and its time.
    target: Cell<Option<(Offset, i64)>>,
    shorter_since: Cell<Option<Instant>>,
    /// The position and the source's end at the first of these looks.
    empty_looks: Cell<(Offset, Offset, u8)>,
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
            is_stopped: Cell::new(note.stopped.is_some()),
            note,
            purpose,
            cursor: RefCell::new(Cursor::new(purpose)),
            route: RefCell::default(),
            source: Cell::new(None),
            complete_ms: Cell::new(None),
            target: Cell::new(None),
            shorter_since: Cell::new(None),
            empty_looks: Cell::default(),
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

    /// No producer waits for a mirror's appends, so nothing else would slow it down.
    pub(super) fn check_capacity(&self) -> Result<(), Halt> {
        let partition = self.leader()?;
        let replica = partition.replica.borrow();
        if partition.is_under_min_isr() {
            Err("the ISR is smaller than min.insync.replicas".into())
        } else if replica.log().high_watermark() < replica.log().staged()
            && self.purpose != Purpose::Verify
        {
            Err("the ISR has not committed the last records yet".into())
        } else if partition.space.is_low() && self.purpose == Purpose::Copy {
            Err("the log directory is low on space".into())
        } else {
            Ok(())
        }
    }

    /// Takes the offset range of the source's log.
    pub(super) fn located(
        &self,
        core: &Rc<Core>,
        link: &LocalLink,
        source: Range<Offset>,
    ) -> Result<(), Halt> {
        self.source.set(Some((source.start, source.end)));
        let (local, is_empty, cut) = {
            let partition = self.leader()?;
            let replica = partition.replica.borrow();
            let log = replica.log();
            (
                log.local_log_start_offset()..log.high_watermark(),
                log.log_start_offset() == log.staged(),
                self.note.cut_epoch.and_then(|epoch| mirrored::start_of_epoch(log, epoch)),
            )
        };
        // Clients wrote these records here, whatever a comparison would find.
        if let Some(cut) = cut.filter(|cut| *cut < local.end && !is_empty) {
            return self.set_aside(core, link, Some(cut));
        }
        let mut verdict = self.cursor.borrow_mut().located(local, source);
        if self.purpose == Purpose::Resync && self.note.needs_new_copy && !is_empty {
            verdict = Verdict::Restart;
        } else if self.purpose == Purpose::Copy && Protection::OverlapCheck.is_disabled() {
            verdict = self.cursor.borrow_mut().confirm();
        }
        self.follow(core, link, verdict)
    }

    fn follow(&self, core: &Rc<Core>, link: &LocalLink, verdict: Verdict) -> Result<(), Halt> {
        let shorter_since = self.shorter_since.take();
        let (_, source_end) = self.source.get().unwrap_or_default();
        match verdict {
            Verdict::Fetch => Ok(()),
            Verdict::Confirmed if self.purpose == Purpose::Verify => Err(Halt::Done),
            Verdict::Confirmed => self.confirmed(core, link),
            Verdict::Shorter => {
                let end = self.leader()?.replica.borrow().log().high_watermark();
                let problem =
                    format!("the source ends at offset {source_end}, and the copy at {end}");
                let since = shorter_since.unwrap_or_else(Instant::now);
                self.shorter_since.set(Some(since));
                link.source.outdated.notify_one();
                Err(match since.elapsed() < SHORTER_TIME_MAX {
                    true => Halt::Retry(problem),
                    false => Halt::Stop(StopCause::Diverged, problem),
                })
            }
            Verdict::Diverged(offset) => Err(Halt::Stop(
                StopCause::Diverged,
                format!("the source has another record at offset {offset}"),
            )),
            Verdict::Truncate(offset) => self.set_aside(core, link, Some(offset)),
            Verdict::Restart => self.set_aside(core, link, None),
        }
    }

    /// Sets aside the records from `from` on, or all of them, once no group is beyond that offset.
    fn set_aside(
        &self,
        core: &Rc<Core>,
        link: &LocalLink,
        from: Option<Offset>,
    ) -> Result<(), Halt> {
        let (partition, (source_start, _)) =
            (self.leader()?, self.source.get().unwrap_or_default());
        let replica = partition.replica.borrow();
        let log = replica.log();
        // The cleaner may have removed values that only the removed records had replaced.
        let from =
            from.filter(|from| log.first_dirty_offset().is_none_or(|cleaned| cleaned <= *from));
        let from = from.filter(|from| *from > log.log_start_offset());
        let first = from.unwrap_or_else(|| log.log_start_offset());
        if log.is_tiered() && first < log.remote_end().max(log.local_log_start_offset()) {
            let problem = "tiered storage has records that the source lacks: delete the topic to copy it again";
            return Err(Halt::Stop(StopCause::Diverged, problem.to_owned()));
        }
        let limit = from.unwrap_or(source_start);
        let rewind = self.note.rewind.filter(|it| it.offset <= limit.0);
        let is_rewound = rewind.is_some_and(|it| it.pending_id.is_none());
        if limit < log.staged() && !is_rewound && !Protection::RewindFirst.is_disabled() {
            // Each change of the note starts a new copier.
            if rewind.is_none() {
                link.note(self.key, self.leader_epoch.0, json!({"rewind_to": limit.0}));
            }
            return Err(Halt::Done);
        }
        let bytes = log.bytes_copied_by_truncation(first);
        if bytes > 0 && !partition.space.take_for(Need::Recovery, bytes) {
            return Err("the log directory has too little space to set the records aside".into());
        }
        let (name, end) = (partition.name(), log.staged());
        tracing::warn!(partition = %name, from = %first, %end, "setting aside the records that the mirror's source lacks");
        drop(replica);
        place::truncate_as_leader(core, &partition, from.ok_or(source_start));
        Err(Halt::Done)
    }

    /// The log is a prefix of the source's.
    fn confirmed(&self, core: &Rc<Core>, link: &LocalLink) -> Result<(), Halt> {
        let ((start, end), position) = (self.source.get().unwrap_or_default(), self.position());
        if start > position {
            let is_new = position == Offset(0);
            if link.definition().settings.keep && !is_new && self.purpose == Purpose::Copy {
                let problem = format!(
                    "the source has deleted the offsets {position} to {start} before they were copied"
                );
                return Err(Halt::Stop(StopCause::Overtaken, problem));
            }
            if self.leader()?.replica.borrow().log().oldest_transaction().is_some() {
                return self.remove_open_transactions(core, link);
            }
            self.append(core, vec![batches::filler(start)?])?;
            if !is_new {
                self.count_skipped(link, position..start)?;
            }
        }
        self.heard(core, link, start, end);
        // A resync continues in its next epoch.
        if self.purpose == Purpose::Resync { Err(Halt::Done) } else { Ok(()) }
    }

    /// The source has deleted all of the copy's offsets, and perhaps the markers of these transactions.
    fn remove_open_transactions(&self, core: &Rc<Core>, link: &LocalLink) -> Result<(), Halt> {
        if self.purpose == Purpose::Copy {
            link.note(self.key, self.leader_epoch.0, json!({"needs_resync": true}));
            return Err(Halt::Done);
        }
        let (stable, is_tiered) = {
            let partition = self.leader()?;
            let replica = partition.replica.borrow();
            (replica.log().last_stable_offset(), replica.log().is_tiered())
        };
        if link.definition().settings.keep || is_tiered {
            return self.set_aside(core, link, Some(stable));
        }
        self.count_skipped(link, self.position()..self.source.get().unwrap_or_default().0)?;
        self.set_aside(core, link, None)
    }

    fn count_skipped(&self, link: &LocalLink, skipped: Range<Offset>) -> Result<(), Halt> {
        let (from, to) = (skipped.start, skipped.end);
        tracing::warn!(partition = %self.leader()?.name(), %from, %to, "the mirror's source has deleted records before they were copied");
        lock(&link.source.health).skipped_offsets += (to.0 - from.0).unsigned_abs();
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
        let (position, now_ms) = (self.position(), core.wall_clock().0);
        self.source.set(Some((start, end.max(position))));
        self.problem.take();
        let target = self.target.take();
        if position >= end {
            self.complete_ms.set(Some(now_ms));
        } else if let Some((_, time_ms)) = target.filter(|(offset, _)| position >= *offset) {
            self.complete_ms.update(|it| it.max(Some(time_ms)));
        } else {
            self.target.set(target.or(Some((end, now_ms))));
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
                link.note(self.key, self.leader_epoch.0, json!({"is_resynced": true}));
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
        &self,
        core: &Rc<Core>,
        link: &LocalLink,
        (mut records, source_end): (Bytes, Offset),
        is_current: impl Fn() -> bool,
    ) -> Result<(), Halt> {
        let current = || if is_current() { Ok(()) } else { Err(Halt::Done) };
        let uncompared = self.cursor.borrow().uncompared();
        if let Some(range) = uncompared {
            let returned_epoch = self.leader()?.topic.mirrored().map_or(0, |it| it.returned_epoch);
            let compared =
                compare(core, &self.partition, records, range.clone(), returned_epoch).await?;
            current()?;
            if compared.end == range.start {
                return Err(format!("the source sends no batch for offset {}", range.start).into());
            }
            let verdict = self.cursor.borrow_mut().compared(compared);
            return self.follow(core, link, verdict);
        }
        scan_bound::wait(core, &self.partition, records.len()).await;
        current()?;
        let from = self.position();
        while !records.is_empty() {
            let position = self.position();
            let batches = match batches::take_plain(&mut records, position)? {
                Plain::Batches(batches) => batches,
                Plain::End => break,
                Plain::NeedsConversion => {
                    let (size, max_bytes) =
                        (records.len().min(1 << 20), core.config().socket_request_max_bytes);
                    let job = move |limit| batches::take_converted(records, position, limit);
                    let converted =
                        core.shared.memory.convert_stored(&core.shared.pool, size, max_bytes, job);
                    let (batch, rest) = converted.await??;
                    current()?;
                    records = rest;
                    Vec::from_iter(batch)
                }
            };
            batches::check_gaps(&batches, position, source_end)?;
            self.append(core, batches)?;
            if !records.is_empty() {
                tokio::task::yield_now().await;
                current()?;
            }
        }
        match self.position() == from {
            true => Err(format!("the source sends no batch for offset {from}").into()),
            false => Ok(()),
        }
    }

    fn append(&self, core: &Rc<Core>, batches: Vec<CheckedBatch>) -> Result<(), Halt> {
        let (partition, now_ms) = (self.leader()?, core.wall_clock().0);
        if !origin::take_space(
            &partition,
            Need::Data,
            batches.iter().map(|it| it.bytes.len()).sum(),
        ) {
            return Err("the log directory is low on space".into());
        }
        for batch in batches {
            let header = batch.header;
            if self.purpose == Purpose::Copy && batches::has_gap(self.position(), &header) {
                self.check_staleness(&partition, now_ms)?;
            }
            origin::append_mirrored(core, &partition, batch)?;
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
        let newest_ms = || log.local_segments().filter(|it| it.1 > 0).last().map(|it| it.2.0);
        let since_ms = partition.topic.mirrored().map(|it| it.since_ms);
        let safe_ms = since_ms.max(self.complete_ms.get()).max(newest_ms()).unwrap_or(0);
        if now_ms.saturating_sub(safe_ms) <= config.log.delete_retention_ms {
            return Ok(());
        }
        let problem = "the copy was behind for longer than delete.retention.ms, so compaction may have removed tombstones that it lacks";
        Err(Halt::Stop(StopCause::Stale, problem.to_owned()))
    }

    /// The source has sent no records at all, although it could have. Compaction of old message
    /// formats can leave no batch at the end of a log.
    pub(super) fn found_nothing(&self, core: &Rc<Core>, link: &LocalLink) -> Result<(), Halt> {
        let ((start, source_end), position) =
            (self.source.get().unwrap_or_default(), self.position());
        let (end, looks) = match self.empty_looks.get() {
            (before, end, looks) if before == position && end > position => {
                (end, looks.saturating_add(1))
            }
            _ => (source_end, 1),
        };
        self.empty_looks.set((position, end, looks));
        if end <= position || looks < EMPTY_LOOKS_MAX {
            return Ok(());
        }
        self.empty_looks.take();
        if !self.leader()?.topic.config().log.cleanup_policy.compact {
            return Err(format!("the source sends no batch for offset {position}").into());
        }
        let uncompared = self.cursor.borrow().uncompared();
        let Some(range) = uncompared else {
            self.append(core, vec![batches::filler(end)?])?;
            self.heard(core, link, start, source_end);
            return Ok(());
        };
        let nothing = Compared { end: range.end, matched: None, mismatch: None };
        let verdict = self.cursor.borrow_mut().compared(nothing);
        self.follow(core, link, verdict)
    }
}

/// The committed batches from the one with `offset` on; at least one, if there is one.
pub(super) async fn read_local(
    core: &Rc<Core>,
    partition: &Weak<Partition>,
    offset: Offset,
    max_bytes: usize,
) -> Result<Bytes, String> {
    let read = |partition: &Partition| {
        let mut replica = partition.replica.borrow_mut();
        let end = replica.log().high_watermark();
        replica.log_mut().read(offset, max_bytes.try_into().unwrap_or(u32::MAX), end, true)
    };
    let bytes = reader::read_bytes(core, partition, Some(Priority::CatchUp), read).await;
    bytes.map_err(|code| {
        format!("reading offset {offset} of the local log failed with {}", code.name())
    })
}

/// Compares a response's records in `range` with the local log, on the pool.
pub(super) async fn compare(
    core: &Rc<Core>,
    partition: &Weak<Partition>,
    theirs: Bytes,
    range: Range<Offset>,
    returned_epoch: i32,
) -> Result<Compared, String> {
    let ours = read_local(core, partition, range.start, theirs.len() + (64 << 10)).await?;
    let (size, max_bytes) = (ours.len().min(1 << 20), core.config().socket_request_max_bytes);
    let job = move |limit| batches::compare((theirs, ours), range, returned_epoch, limit);
    let compared = core.shared.memory.convert_stored(&core.shared.pool, size, max_bytes, job).await;
    compared.map_err(|error| error.to_string())?.map_err(|error| error.to_string())
}
