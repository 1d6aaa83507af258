//! The parts of opening a log that read its records: verification after a crash, and the replay of producers.

use std::io;
use std::sync::Arc;

use protocol_compat::batch::BatchHeader;
use protocol_compat::ids::{Offset, Timestamp};

use super::epochs::Epochs;
use super::jobs;
use super::load::{Loader, damaged};
use super::producers::{Producers, heard_before};
use super::scan::{Scanner, Step, find_batch};
use super::segment::{Index, MemoryIndex, Segment};
use super::verify::{self, Extent, Verifier};
use super::{Damage, Durability, LogError};
use crate::failure::is_disk_full;
use crate::format::names::{self, INDEX_SUFFIX, LOG_SUFFIX, SNAPSHOT_SUFFIX};
use crate::format::{marker, offset_index, producer_snapshot};
use crate::mutation::{Protection, Safeguard};
use crate::small_files;

/// Data before a snapshot that is looked through for older batches of its producers.
const WARM_BYTES: u64 = 4 << 20;
/// The most segments that this data may span.
const WARM_SEGMENTS: usize = 8;
/// Index entries before the recovery point that are compared with the data.
const ENTRIES_VERIFIED: usize = 64;
/// Largest transaction marker that is read; real ones have 78 bytes.
const MARKER_BYTES_MAX: usize = 4096;
/// An active segment up to this size is verified completely at every start: readahead fetches it anyway.
const SMALL_SEGMENT_BYTES: u32 = 128 << 10;

impl Loader<'_> {
    /// Verifies the segments from number `from` on, and cuts the log where it ends. Gives the offset from which on data was
    /// verified.
    pub(super) fn recover(
        &mut self,
        segments: &mut Vec<Segment>,
        from: usize,
    ) -> Result<Offset, LogError> {
        self.report.scanned = true;
        let point = self.args.recovery_point;
        let mut trusted = point.max(segments[from].base);
        let last = segments.len() - 1;
        for at in from..segments.len() {
            let next_base = segments.get(at + 1).map(|next| next.base);
            let segment = &mut segments[at];
            let base = segment.base;
            let position = if at == from { self.trust_until(segment, point)? } else { 0 };
            if at == from && position == 0 {
                trusted = base;
            }
            let trusts_cache = self.trusts_cache() && !self.is_suspect(segment);
            if !trusts_cache && position < u64::from(segment.written) {
                self.uncache(segment, position)?;
            } else if !trusts_cache && at == last && position > 0 {
                // If the sync of a truncation has failed, appends to this cached block stay off the disk.
                self.read_log(&segment.files, |file| file.drop_cached(position))?;
            }
            self.txn_trusted.push((base, if at == from { trusted } else { base }));
            let bad = self.scan(segment, position, next_base, trusts_cache)?;
            if at != last || bad.is_some() {
                segment.add_last_time();
                self.report.rebuilt_indexes += 1;
            }
            // A segment that ends before the next begins has lost its tail, unless records were compacted away there. Zeros
            // behind the data are a tail that never arrived. Without them, a kill alone loses nothing that was written; and
            // where the producers at its end are saved its records were durable. They are not where a crash came before, and
            // the segment may have been compacted since.
            let is_short = next_base.is_some_and(|next| segment.end < next);
            let is_whole = segment.size == segment.written
                && (self.args.in_cache
                    || next_base.is_some_and(|next| self.snapshots().contains(&next)));
            let hole = match next_base {
                Some(next) if self.evidence.manifest.is_some() => {
                    !self.rules.may_follow(segment.end, next)
                        || (is_short && segment.size < segment.written)
                }
                _ => is_short && !is_whole && !self.config.cleanup_policy.compact,
            };
            if let Some(reason) = &bad {
                self.require_torn(segment, reason)?;
            } else if hole || at == last {
                self.require_end(segment)?;
            }
            if bad.is_none() && segment.size < segment.written {
                jobs::cut(&segment.files, u64::from(segment.size))?;
                segment.written = segment.size;
            }
            if bad.is_none() && !hole {
                if let Some(next) = next_base {
                    segment.end = segment.end.max(next);
                }
                continue;
            }
            let reason = bad.unwrap_or_else(|| {
                format!(
                    "the segment ends at offset {}, before the next segment begins",
                    segment.end
                )
            });
            self.cut(segments, at, &reason)?;
            break;
        }
        Ok(trusted)
    }

    /// Fails unless an unfinished write explains the invalid bytes after the verified batches.
    fn require_torn(&self, segment: &Segment, reason: &str) -> Result<(), LogError> {
        let (path, position) = (segment.files.path(LOG_SUFFIX), u64::from(segment.size));
        let was_complete =
            || self.read_log(&segment.files, |file| verify::was_written_completely(file, position));
        let is_damage = self.must_be_whole
            || self.evidence.is_short(segment.end)
            || self.evidence.suspect == Some((segment.base, position))
            || (self.args.in_cache && self.tracker.is_some() && was_complete()?);
        if is_damage && !Safeguard::DamageDetection.is_disabled() {
            return Err(damaged(Damage::new(path, position, reason)));
        }
        Ok(())
    }

    /// Verifies the batches whose headers gave a segment its end and its largest timestamp. Returns
    /// false if the segment must be scanned from its start.
    pub(super) fn verify_tail(&mut self, segment: &Segment) -> Result<bool, LogError> {
        let Segment { base, end, size, .. } = *segment;
        let entry = self.evidence.entry(base);
        if entry.is_some_and(|entry| (entry.end, entry.size) != (end, size)) {
            return Ok(false);
        }
        let last = segment.memory().and_then(|index| index.points.last());
        let start = last.filter(|_| size > SMALL_SEGMENT_BYTES).map_or(0, |it| it.position.into());
        let verified = segment.files.open_log().and_then(|file| {
            Verifier::new(&*file, &segment.files, Extent { base, end, size }, start)
                .run_to(u64::MAX)
        });
        match verified {
            Ok(upto) => segment.files.edit_unverified(|ranges| ranges.remove(&(start..upto))),
            Err(error) if Damage::of(&error).is_some() => return Ok(false),
            Err(cause) => {
                return Err(self.failed("reading of", &segment.files.path(LOG_SUFFIX), cause));
            }
        }
        // An entry without checksums describes a sealed segment, which this one no longer is.
        let entry = entry.filter(|entry| entry.indexes.iter().all(|index| index.crc.is_some()));
        self.entries.extend(entry.map(|entry| (base, entry)));
        Ok(true)
    }

    /// Whether what stands in the page cache counts, be it on the disk or not.
    fn trusts_cache(&self) -> bool {
        self.args.in_cache && self.config.durability == Durability::PageCache
    }

    /// Sees to it that what is read from `position` on is what the disk has.
    ///
    /// When a sync fails, the kernel takes the pages that it could not write for clean: readers see them still, the next sync
    /// succeeds without them, and on ext4 it does so even where they are written again. The kernel tells the failure once,
    /// perhaps to a process that was killed before it could note it.
    pub(super) fn uncache(&self, segment: &Segment, position: u64) -> Result<(), LogError> {
        self.read_log(&segment.files, |file| {
            // Only what is clean can be let go. Whether it arrived is seen by reading.
            if let Err(error) = file.sync_data() {
                tracing::warn!(path = %segment.files.path(LOG_SUFFIX).display(), %error, "failed to sync data written by the previous process");
            }
            file.drop_cached(position)
        })
    }

    /// Whether a crash explains everything after the verified batches of `segment`. Damage looks
    /// the same where the checkpoints are missing, and so does a restored segment after the log end.
    fn is_unfinished_write(&self, segment: &Segment, behind_bytes: u64) -> Result<bool, LogError> {
        if self.evidence.manifest.is_some() {
            // Under fsync durability, a segment is synced before the next one is written.
            let lost_cache = self.config.durability == Durability::PageCache && !self.args.in_cache;
            return Ok(behind_bytes == 0 || lost_cache);
        }
        let file = segment.files.open_log();
        let is_complete =
            file.and_then(|file| verify::was_written_completely(&*file, segment.size.into()));
        let is_complete =
            is_complete.map_err(|cause| self.failed("reading of", &self.dir, cause))?;
        Ok(behind_bytes == 0 && !is_complete)
    }

    /// Moves the segments at `bases` to a `-stray` directory, with a copy of the bytes after the
    /// verified batches of `partial`.
    pub(super) fn set_aside(
        &self,
        partial: Option<&Segment>,
        bases: &[Offset],
    ) -> Result<(), LogError> {
        let tracker = self.tracker.as_ref().filter(|_| !Protection::ProofOfDeletion.is_disabled());
        let Some(tracker) = tracker else { return Ok(()) };
        let partial = partial.filter(|segment| segment.size < segment.written);
        if let Some(segment) = partial
            && self.fs.free_bytes(&self.dir).is_ok_and(|free| free < segment.written.into())
        {
            let reason =
                "the rest of the segment is invalid, and there is no space to set it aside";
            let path = segment.files.path(LOG_SUFFIX);
            return Err(damaged(Damage::new(path, segment.size.into(), reason)));
        }
        let (fs, stray) = (&*self.fs, tracker.home.create_stray_dir()?);
        let paths =
            |base| [&*self.dir, &*stray].map(|it| it.join(names::file_name(base, LOG_SUFFIX)));
        let keep = || -> io::Result<()> {
            if let Some(segment) = partial {
                let [from, to] = paths(segment.base);
                small_files::copy_tail(fs, &from, segment.size.into(), &to)?;
            }
            for [from, to] in bases.iter().copied().map(paths) {
                small_files::move_file(fs, &from, &to)?;
                fs.sync_dir(&self.dir)?;
            }
            Ok(())
        };
        keep().map_err(|cause| self.failed("writing of", &stray, cause))?;
        tracing::warn!(
            dir = %self.dir.display(), set_aside = %stray.display(),
            "recovery set aside records that do not continue the log"
        );
        Ok(())
    }

    /// Cuts the data of segment `at` to what was verified, and drops the segments behind it.
    fn cut(
        &mut self,
        segments: &mut Vec<Segment>,
        at: usize,
        reason: &str,
    ) -> Result<(), LogError> {
        let behind: Vec<Offset> = segments[at + 1..].iter().rev().map(|s| s.base).collect();
        let behind_bytes: u64 = segments[at + 1..].iter().map(|s| u64::from(s.size)).sum();
        if !self.is_unfinished_write(&segments[at], behind_bytes)? {
            self.set_aside(Some(&segments[at]), &behind)?;
        }
        jobs::mark_deleted(&*self.fs, &self.dir, &behind)?;
        jobs::remove_deleted(&*self.fs, &self.dir, &behind)?;
        segments.truncate(at + 1);
        let segment = &mut segments[at];
        let path = segment.files.path(LOG_SUFFIX);
        let cut_bytes = u64::from(segment.written - segment.size) + behind_bytes;
        tracing::warn!(
            path = %path.display(),
            position = segment.size,
            end_offset = segment.end.0,
            cut_bytes,
            segments_dropped = behind.len(),
            reason,
            "truncated log at an unfinished write"
        );
        jobs::cut(&segment.files, u64::from(segment.size))?;
        segment.written = segment.size;
        self.report.cut_bytes += cut_bytes;
        Ok(())
    }

    /// Takes over the indexes of a segment up to `point`, and gives the position of the batch there: 0 when the segment
    /// does not bear the indexes out, and must be verified as a whole.
    fn trust_until(&mut self, segment: &mut Segment, point: Offset) -> Result<u64, LogError> {
        let base = segment.base;
        let before = |relative: u32| base.0 + i64::from(relative) < point.0;
        if point <= base || self.is_suspect(segment) {
            return Ok(0);
        }
        let Some(mut index) = self.read_index(segment)? else { return Ok(0) };
        index.points.retain(|entry| before(entry.last_relative));
        index.times.retain(|entry| before(entry.relative_offset));
        index.aborted.retain(|entry| entry.last_offset < point);
        if self.evidence.entry(base).is_none() {
            self.verify_ends(segment, &mut index)?;
        }
        index.saved = index.counts();
        let start = index.points.last().map_or(0, |entry| entry.position);
        segment.max_timestamp = index
            .times
            .last()
            .map(|entry| (entry.timestamp, Offset(base.0 + i64::from(entry.relative_offset))));
        segment.index = Index::Memory(index);
        let found = self.read_log(&Arc::clone(&segment.files), |file| {
            let mut scanner = Scanner::headers(file, u64::from(start), u64::from(segment.written));
            let mut end = base;
            loop {
                let position = scanner.position();
                match scanner.step()? {
                    Step::Batch(header) if header.base_offset < end => return Ok(None),
                    Step::Batch(header) if header.last_offset() < point => {
                        end = header.next_offset();
                        segment.note_timestamp(&header);
                    }
                    Step::Batch(_) => {
                        segment.end = end;
                        return Ok(Some(position));
                    }
                    Step::End | Step::Bad(_) if end >= point => {
                        segment.end = end;
                        return Ok(Some(position));
                    }
                    Step::End | Step::Bad(_) | Step::OldMagic(_) => return Ok(None),
                }
            }
        })?;
        let Some(position) = found.filter(|position| *position > 0) else { return Ok(0) };
        segment.size = u32::try_from(position).unwrap_or(u32::MAX);
        segment.since_index = position - u64::from(start);
        segment.first_timestamp = self.first_timestamp(segment)?;
        Ok(if self.verify_tail(segment)? { position } else { 0 })
    }

    /// Drops index entries that the data does not bear out. Entries before the recovery point are durable, but behind them
    /// may stand others of which a power cut left a part, and that part may look like an entry before the recovery point.
    /// Of such there are few, as they must rise: only the last ones are checked.
    fn verify_ends(&self, segment: &Segment, index: &mut MemoryIndex) -> Result<(), LogError> {
        let base = segment.base;
        let end = u64::from(segment.written);
        let offset_of = |relative: u32| Offset(base.0 + i64::from(relative));
        self.read_log(&segment.files, |file| {
            for at in index.points.len().saturating_sub(ENTRIES_VERIFIED)..index.points.len() {
                let point = index.points[at];
                let step = Scanner::headers(file, u64::from(point.position), end).step()?;
                let right = matches!(step, Step::Batch(header)
                    if header.last_offset() == offset_of(point.last_relative));
                if !right {
                    index.points.truncate(at);
                    break;
                }
            }
            let batch_ending_at = |index: &MemoryIndex, offset: Offset| {
                let start = index
                    .floor(segment.relative(offset))
                    .map_or(0, |point| u64::from(point.position));
                let found = find_batch(file, start, end, offset)?;
                io::Result::Ok(found.filter(|(_, header)| header.last_offset() == offset))
            };
            for at in index.times.len().saturating_sub(ENTRIES_VERIFIED)..index.times.len() {
                let entry = index.times[at];
                let found = batch_ending_at(index, offset_of(entry.relative_offset))?;
                if found.is_none_or(|(_, header)| header.max_timestamp != entry.timestamp) {
                    index.times.truncate(at);
                    break;
                }
            }
            for at in index.aborted.len().saturating_sub(ENTRIES_VERIFIED)..index.aborted.len() {
                let entry = index.aborted[at];
                let found = batch_ending_at(index, entry.last_offset)?;
                let right = found.is_some_and(|(_, header)| {
                    header.attributes.is_control() && header.producer_id == entry.producer_id
                });
                if !right {
                    index.aborted.truncate(at);
                    break;
                }
            }
            Ok(())
        })
    }

    fn first_timestamp(&self, segment: &Segment) -> Result<Option<Timestamp>, LogError> {
        let end = u64::from(segment.written);
        match self.read_log(&segment.files, |file| Scanner::headers(file, 0, end).step())? {
            Step::Batch(header) => Ok(Some(header.max_timestamp)),
            Step::End | Step::Bad(_) | Step::OldMagic(_) => Ok(None),
        }
    }

    /// Verifies the batches of a segment from `position` on and indexes them; why it stopped before the end. At position
    /// 0 the indexes begin anew. Afterwards the segment's size and end are those of what was verified.
    fn scan(
        &mut self,
        segment: &mut Segment,
        position: u64,
        next_base: Option<Offset>,
        is_cache_trusted: bool,
    ) -> Result<Option<String>, LogError> {
        if position == 0 {
            segment.index = Index::Memory(MemoryIndex::default());
            segment.size = 0;
            segment.end = segment.base;
            segment.since_index = 0;
            segment.max_timestamp = None;
            segment.first_timestamp = None;
        }
        let path = segment.files.path(LOG_SUFFIX);
        let total = u64::from(segment.written);
        let interval = self.config.index_interval_bytes;
        let span = segment.base..next_base.unwrap_or(Offset(i64::MAX));
        // Where the previous batch would end had it not followed a gap.
        let mut gapless_end = segment.end;
        let mut old_magic = None;
        let bad = self.read_log(&Arc::clone(&segment.files), |file| {
            let mut scanner = if is_cache_trusted {
                Scanner::written(file, position, total)?
            } else {
                Scanner::whole(file, position, total)
            };
            loop {
                match scanner.step()? {
                    Step::Batch(header) => {
                        if let Err(reason) = self.rules.check(&header, segment.end, &span) {
                            if (gapless_end..segment.end).contains(&header.base_offset)
                                && self.evidence.is_short(Offset(gapless_end.0 - 1))
                            {
                                // The gap was no gap: the previous batch has a wrong base offset.
                                return Err(
                                    Damage::new(path.clone(), segment.size.into(), reason).into()
                                );
                            }
                            return Ok(Some(reason));
                        }
                        gapless_end =
                            Offset(segment.end.0 + i64::from(header.last_offset_delta) + 1);
                        segment.add(&header, interval);
                    }
                    Step::End => return Ok(None),
                    Step::Bad(reason) => return Ok(Some(reason)),
                    Step::OldMagic(magic) => {
                        old_magic = Some((scanner.position(), magic));
                        return Ok(None);
                    }
                }
            }
        })?;
        if let Some((position, magic)) = old_magic {
            return Err(LogError::OldMagic { path, position, magic });
        }
        let verified_from = if is_cache_trusted { u64::from(segment.size) } else { position };
        segment.files.edit_unverified(|ranges| ranges.remove(&(verified_from..u64::MAX)));
        self.report.scanned_bytes += u64::from(segment.size) - position;
        Ok(bad)
    }

    /// The producers at the log end: the newest snapshot and what came after it. Also completes the transaction indexes
    /// and epochs by what is read on the way.
    pub(super) fn producers(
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
        self.warm(segments, &mut producers, from)?;
        for at in 0..segments.len() {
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
                Verifier::new(file, &segment.files, extent, 0).run_to(u64::MAX)?;
            }
            let mut scanner = Scanner::headers(file, start, u64::from(segment.size));
            while let Step::Batch(header) = scanner.step()? {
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

    /// Looks through the data just before a snapshot for older batches of its producers.
    fn warm(
        &self,
        segments: &[Segment],
        producers: &mut Producers,
        snapshot: Offset,
    ) -> Result<(), LogError> {
        if producers.is_empty() {
            return Ok(());
        }
        let mut budget = WARM_BYTES;
        for segment in segments.iter().rev().filter(|it| it.base < snapshot).take(WARM_SEGMENTS) {
            let read = self.warm_from(segment, producers, snapshot.min(segment.end), budget)?;
            budget = budget.saturating_sub(read);
            if budget == 0 {
                break;
            }
        }
        Ok(())
    }

    /// Looks through about `budget` bytes of a segment before `snapshot`. Returns the size of the
    /// part of the segment that precedes `snapshot`.
    fn warm_from(
        &self,
        segment: &Segment,
        producers: &mut Producers,
        snapshot: Offset,
        budget: u64,
    ) -> Result<u64, LogError> {
        let path = segment.files.path(LOG_SUFFIX);
        let mut headers: Vec<(u64, BatchHeader)> = Vec::new();
        let mut walk = || -> io::Result<u64> {
            let points = match segment.memory() {
                Some(index) => index.points.iter().map(|p| (p.last_relative, p.position)).collect(),
                None => {
                    let path = segment.files.path(INDEX_SUFFIX);
                    let bytes = small_files::read_if_present(&*self.fs, &path)?;
                    offset_index::parse_rising(&bytes.unwrap_or_default())
                        .into_iter()
                        .map(|entry| (entry.relative_offset, entry.position))
                        .collect::<Vec<_>>()
                }
            };
            let relative = segment.relative(snapshot);
            let after = points.partition_point(|(last, _)| *last < relative);
            let end = after.checked_sub(1).map_or(0, |at| points[at].1);
            let first = u64::from(end).saturating_sub(budget);
            let start = points[..after]
                .iter()
                .map(|(_, position)| u64::from(*position))
                .find(|position| *position >= first);
            let start = if first == 0 { 0 } else { start.unwrap_or(0) };
            let file = segment.files.open_log()?;
            let mut scanner = Scanner::headers(&*file, start, u64::from(segment.size));
            while let Step::Batch(header) = scanner.step()? {
                if header.base_offset >= snapshot {
                    break;
                }
                if header.producer().is_some() && !header.attributes.is_control() {
                    headers.push((scanner.last_position(), header));
                }
            }
            for (position, header) in headers.iter().rev() {
                if !producers.lacks_older(header) {
                    continue;
                }
                let extent = segment.extent(segment.end);
                Verifier::new(&*file, &segment.files, extent, *position)
                    .with_window(0)
                    .run_to(position + 1)?;
                producers.remember_older(header);
            }
            Ok(scanner.position())
        };
        walk().map_err(|cause| self.failed("reading of", &path, cause))
    }
}
