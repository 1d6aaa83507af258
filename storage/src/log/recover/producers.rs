//! Restores the producers of a log from a snapshot and the records after it.

use std::io;
use std::sync::Arc;

use protocol_compat::batch::BatchHeader;
use protocol_compat::ids::{Offset, Timestamp};

use crate::disk::{File, OpenMode};
use crate::failure::is_disk_full;
use crate::format::names::{self, LOG_SUFFIX, SNAPSHOT_SUFFIX};
use crate::format::{marker, producer_snapshot};
use crate::log::epochs::Epochs;
use crate::log::load::Loader;
use crate::log::producers::{Producers, heard_before};
use crate::log::scan::{Scanner, Step};
use crate::log::segment::Segment;
use crate::log::verify::Verifier;
use crate::log::{Damage, LogError};
use crate::small_files;

/// The most data before a snapshot that is looked through for older batches of its producers.
const WARM_BYTES: u64 = 4 << 20;
/// That search goes backwards in growing steps, of which this is the first.
const WARM_STEP_BYTES: u64 = 16 << 10;
/// The most segments that this data may span.
const WARM_SEGMENTS: usize = 8;
/// Without snapshots, at least this much time is replayed. A transaction can outlast a short
/// `producer.id.expiration.ms`.
const REPLAYED_MS_MIN: i64 = 86_400_000;
/// Largest transaction marker that is read; real ones have 78 bytes.
const MARKER_BYTES_MAX: usize = 4096;

impl Loader<'_> {
    /// The producers at the log end: the newest snapshot and what came after it. Also completes the transaction indexes
    /// and epochs by what is read on the way.
    pub(in crate::log) fn producers(
        &mut self,
        segments: &mut [Segment],
        epochs: &mut Epochs,
        epochs_dirty: &mut bool,
        end: Offset,
    ) -> Result<Producers, LogError> {
        let late: Vec<Offset> =
            self.snapshots().iter().copied().filter(|offset| *offset > end).collect();
        for offset in late {
            self.forget_snapshot(offset)?;
        }
        // What a transaction index lacks is found by replaying its segment from a snapshot before it.
        let limit = self.txn_trusted.iter().map(|(_, trusted)| *trusted).fold(end, Offset::min);
        // A crash can leave segments below the local log start. Their indexes are not needed.
        let limit = if self.needs_remote_state { limit.max(self.args.log_start) } else { limit };
        let mut producers = Producers::default();
        let mut from = segments[0].base;
        for offset in self.snapshots().range(..=limit).rev().copied().collect::<Vec<_>>() {
            if let Some(stored) = self.read_snapshot(offset)? {
                (producers, from) = (stored, offset);
                break;
            }
        }
        if from < segments[0].base || !self.snapshots().contains(&from) {
            self.lacks_remote_state(&segments[0], "producers")?;
        }
        let snapshot = from;
        if producers.first_unstable().is_none() && !self.evidence.is_repair {
            let relevant = self.first_relevant(segments, (from, limit))?;
            if relevant > from {
                tracing::warn!(dir = %self.dir.display(), replayed_from = %relevant, "ignoring the expired producers and transactions of older records");
                (producers, from) = (Producers::default(), relevant);
            }
        }
        self.warm(segments, &mut producers, from)?;
        for at in segments.partition_point(|it| it.end < from)..segments.len() {
            let Segment { base, end, .. } = segments[at];
            // Compaction may have removed the marker of a transaction that was open at `from`.
            if base > from
                && self.snapshots().contains(&base)
                && let Some(stored) = self.read_snapshot(base)?
                && producers.has_transaction_beyond(&stored)
            {
                producers = stored;
                self.warm(segments, &mut producers, base)?;
            }
            if at > 0 && base > from && !self.snapshots().contains(&base) {
                self.complete_roll(&segments[at - 1], base, &producers)?;
            }
            if end > from {
                self.replay(&mut segments[at], &mut producers, epochs, epochs_dirty, from)?;
            }
        }
        self.complete_skipped(segments, (snapshot, from))?;
        // A replay of compacted records does not give the producers as they were.
        if self.config.cleanup_policy.compact
            && let Some(newest) = self.snapshots().last().copied().filter(|it| *it > from)
            && let Some(stored) = self.read_snapshot(newest)?
        {
            producers.catch_up(stored);
        }
        producers.expire(self.args.now, self.config.producer_id_expiration_ms);
        Ok(producers)
    }

    /// Writes the snapshot at `base` that an interrupted roll has left out. The upload of `sealed`
    /// needs it, and so does a tiered log that starts there.
    fn complete_roll(
        &mut self,
        sealed: &Segment,
        base: Offset,
        producers: &Producers,
    ) -> Result<(), LogError> {
        // A replay of compacted records does not give the producers as they were.
        if self.config.cleanup_policy.compact {
            return Ok(());
        }
        let (path, mut entries) =
            (self.dir.join(names::file_name(base, SNAPSHOT_SUFFIX)), producers.snapshot());
        entries.sort_unstable_by_key(|producer| producer.producer_id);
        // A snapshot implies that the records before it are durable.
        let synced = sealed.files.open_log().and_then(|file| file.sync_data());
        synced.map_err(|cause| self.failed("sync of", &sealed.files.path(LOG_SUFFIX), cause))?;
        match small_files::replace(&*self.fs, &path, producer_snapshot::encode(&entries)) {
            Ok(()) => self.note_snapshot(base),
            // The log must open, so that retention can free space.
            Err(cause) if is_disk_full(&cause) => {}
            Err(cause) => return Err(self.failed("writing of", &path, cause)),
        }
        Ok(())
    }

    /// Writes snapshots without producers for the rolls in the range that the replay has skipped, as
    /// [`Self::complete_roll`] would. None precedes an abort, because the rebuild of a transaction
    /// index would believe it. They are not synced: a lost one is only missing again.
    fn complete_skipped(
        &mut self,
        segments: &[Segment],
        (after, upto): (Offset, Offset),
    ) -> Result<(), LogError> {
        if after == upto || self.config.cleanup_policy.compact {
            return Ok(());
        }
        let has_abort = |it: &Segment| {
            it.has_aborted_file() || it.memory().is_some_and(|index| !index.aborted.is_empty())
        };
        let bases = segments.iter().rev().take_while(|it| it.base > after && !has_abort(it));
        let empty = [producer_snapshot::encode(&[]).into()];
        for base in bases.map(|it| it.base).filter(|base| *base <= upto) {
            let path = self.dir.join(names::file_name(base, SNAPSHOT_SUFFIX));
            let write = || self.fs.open(&path, OpenMode::Truncate)?.write_all_at(&empty, 0);
            match self.proceed().and_then(|()| write()) {
                Ok(()) => self.note_snapshot(base),
                Err(cause) if is_disk_full(&cause) => return self.forget_snapshot(base),
                Err(cause) => return Err(self.failed("writing of", &path, cause)),
            }
        }
        Ok(())
    }

    /// Removes a producer snapshot that cannot be parsed.
    fn read_snapshot(&mut self, offset: Offset) -> Result<Option<Producers>, LogError> {
        let path = self.dir.join(names::file_name(offset, SNAPSHOT_SUFFIX));
        let bytes = small_files::read(&*self.fs, &path)
            .map_err(|cause| self.failed("reading of", &path, cause))?;
        match producer_snapshot::parse(&bytes) {
            Ok(entries) => {
                let expiration_ms = self.config.producer_id_expiration_ms;
                Ok(Some(Producers::from_snapshot(&entries, self.args.now, expiration_ms)))
            }
            Err(error) => {
                tracing::warn!(path = %path.display(), %error, "unreadable producer snapshot: falling back to an older one");
                self.forget_snapshot(offset).map(|()| None)
            }
        }
    }

    fn replay(
        &self,
        segment: &mut Segment,
        producers: &mut Producers,
        epochs: &mut Epochs,
        epochs_dirty: &mut bool,
        from: Offset,
    ) -> Result<(), LogError> {
        let start = if from <= segment.base {
            0
        } else {
            self.position_of(segment, from)?.unwrap_or_else(|| u64::from(segment.size))
        };
        let trusted = self
            .txn_trusted
            .iter()
            .find(|(base, _)| *base == segment.base)
            .map_or(Offset(i64::MAX), |(_, trusted)| *trusted);
        let path = segment.files.path(LOG_SUFFIX);
        self.read_log(&Arc::clone(&segment.files), |file| {
            if from.max(segment.base) < trusted {
                // Recovery has not scanned these batches.
                let extent = segment.extent(segment.end);
                let mut verifier = Verifier::new(file, &segment.files, extent, start);
                while verifier.next_batch()?.is_some() {
                    self.proceed()?;
                }
            }
            let mut scanner = Scanner::headers(file, start, u64::from(segment.size));
            while let Step::Batch(header) = scanner.step()? {
                self.proceed()?;
                *epochs_dirty |= epochs.assign(header.partition_leader_epoch, header.base_offset);
                if header.producer().is_none() {
                    continue;
                }
                if !header.attributes.is_control() {
                    let (now, expiration) = (self.args.now, self.config.producer_id_expiration_ms);
                    producers
                        .append_data(&header, heard_before(header.max_timestamp, now, expiration));
                    continue;
                }
                let bytes = scanner.last_batch(MARKER_BYTES_MAX)?;
                if bytes.len() == header.batch_size() && !header.crc_matches(&bytes) {
                    let reason = "the checksum of a transaction marker does not match";
                    return Err(Damage::new(path.clone(), scanner.last_position(), reason).into());
                }
                let marker = marker::parse(&header, &bytes).map_err(|error| {
                    io::Error::new(io::ErrorKind::InvalidData, error.to_string())
                })?;
                let Some(marker) = marker else { continue };
                let aborted = producers.append_marker(&header, &marker);
                if let Some(aborted) = aborted
                    && aborted.last_offset >= trusted
                    && let Some(index) = segment.memory_mut()
                {
                    index.aborted.push(aborted);
                }
            }
            Ok(())
        })
    }

    /// The base of the first segment whose records can still matter to the producers at `limit`,
    /// where the last snapshot is at `from`.
    ///
    /// A producer that has written nothing for `producer.id.expiration.ms` is forgotten anyway.
    /// Clients choose the timestamps, so a recently written segment counts too if it has a producer.
    fn first_relevant(
        &self,
        segments: &[Segment],
        (from, limit): (Offset, Offset),
    ) -> Result<Offset, LogError> {
        let candidates = &segments[..segments.partition_point(|it| it.base < limit)];
        let [older @ .., last] = &candidates[candidates.partition_point(|it| it.end <= from)..]
        else {
            return Ok(from);
        };
        if !older.is_empty() || (self.args.clean_shutdown && self.snapshots().is_empty()) {
            tracing::warn!(dir = %self.dir.display(), "producer snapshots are missing: replaying the records");
        }
        let (now, span_ms) =
            (self.args.now, self.config.producer_id_expiration_ms.max(REPLAYED_MS_MIN));
        let modified =
            |it: &Segment| self.fs.modified(&it.files.path(LOG_SUFFIX)).unwrap_or(now).min(now);
        let is_recent = |time: Timestamp, end: Timestamp| end.0.saturating_sub(time.0) < span_ms;
        // A transaction stays open while its broker is down.
        let last_write = modified(last);
        for segment in older.iter().filter(|it| it.size > 0) {
            if segment.max_timestamp.is_some_and(|(newest, _)| is_recent(newest, now))
                || (is_recent(modified(segment), last_write) && self.has_producer(segment)?)
            {
                return Ok(from.max(segment.base));
            }
        }
        Ok(from.max(last.base))
    }

    fn has_producer(&self, segment: &Segment) -> Result<bool, LogError> {
        self.read_log(&segment.files, |file| {
            let mut scanner = Scanner::headers(file, 0, segment.size.into());
            while let Step::Batch(header) = scanner.step()? {
                self.proceed()?;
                if header.producer().is_some() {
                    return Ok(true);
                }
            }
            Ok(false)
        })
    }

    /// Looks through the data just before a snapshot for older batches of its producers, while one
    /// of them can have any there.
    fn warm(
        &self,
        segments: &[Segment],
        producers: &mut Producers,
        snapshot: Offset,
    ) -> Result<(), LogError> {
        let before = &segments[..segments.partition_point(|it| it.base < snapshot)];
        let mut unread = &before[before.len().saturating_sub(WARM_SEGMENTS)..];
        let (mut budget, mut step, mut first) = (WARM_BYTES, WARM_STEP_BYTES, Offset(0));
        let (mut end, mut reach) = (None, None);
        while let [earlier @ .., segment] = unread
            && budget > 0
            && producers.lack_older_from(Offset(0))
        {
            let upto = match end {
                Some(end) => end,
                None if segment.end <= snapshot => segment.size.into(),
                None => self.position_of(segment, snapshot)?.unwrap_or_else(|| segment.size.into()),
            };
            if !producers.lack_older_from(first) {
                reach = Some(reach.map_or_else(|| self.reach(unread, upto, budget), Ok)?);
                if !reach.is_some_and(|reach| producers.lack_older_from(reach)) {
                    break;
                }
            }
            let start;
            (start, first) = self.read_log(&segment.files, |file| {
                warm_from(segment, file, producers, upto, step.min(budget))
            })?;
            (budget, step) = (budget.saturating_sub(upto - start), step.saturating_mul(4));
            (unread, end) = if start == 0 { (earlier, None) } else { (unread, Some(start)) };
        }
        Ok(())
    }

    /// The offset of a batch at least `bytes` before position `end` of the last segment.
    fn reach(&self, segments: &[Segment], end: u64, mut bytes: u64) -> Result<Offset, LogError> {
        let mut end = Some(end);
        for segment in segments.iter().rev() {
            let end = end.take().unwrap_or_else(|| segment.size.into());
            if let Some(position) = end.checked_sub(bytes) {
                return self.read_log(&segment.files, |file| {
                    let start = indexed_start(segment, file, position);
                    Ok(match Scanner::header_at(file, start, end)? {
                        Step::Batch(header) => header.base_offset,
                        Step::End | Step::Bad(_) | Step::OldMagic(_) => segment.base,
                    })
                });
            }
            bytes -= end;
        }
        Ok(segments.first().map_or(Offset(0), |first| first.base))
    }
}

/// The start of a batch at or before `position`.
fn indexed_start(segment: &Segment, file: &dyn File, position: u64) -> u64 {
    let in_memory = segment.memory().and_then(|index| index.start(index.before_position(position)));
    let in_file = || {
        segment.files.indexed_position(file, segment.size, |it| u64::from(it.position) <= position)
    };
    if position == 0 { 0 } else { in_memory.or_else(in_file).map_or(0, u64::from) }
}

/// Remembers the batches in at least `bytes` before position `end`. Returns where they start, as a
/// position and as an offset.
fn warm_from(
    segment: &Segment,
    file: &dyn File,
    producers: &mut Producers,
    end: u64,
    bytes: u64,
) -> io::Result<(u64, Offset)> {
    let (files, start) = (&segment.files, indexed_start(segment, file, end.saturating_sub(bytes)));
    let (mut scanner, mut first) = (Scanner::headers(file, start, end), None);
    let mut headers: Vec<(u64, BatchHeader)> = Vec::new();
    while let Step::Batch(header) = scanner.step()? {
        first.get_or_insert(header.base_offset);
        if !header.attributes.is_control() && producers.lacks_older(&header) {
            headers.push((scanner.last_position(), header));
        }
    }
    for (position, header) in headers.iter().rev() {
        if producers.lacks_older(header) {
            let verifier = Verifier::new(file, files, segment.extent(segment.end), *position);
            verifier.with_window(0).run_to(position + 1)?;
            producers.remember_older(header);
        }
    }
    Ok((start, first.unwrap_or(segment.base)))
}
