//! The parts of opening a log that read its records: verification after a crash, and the replay of producers.

mod producers;

use std::io;
use std::sync::Arc;

use protocol_compat::ids::{Offset, Timestamp};

use super::jobs;
use super::load::{Loader, damaged};
use super::scan::{Scanner, Step, find_batch};
use super::segment::{Index, MemoryIndex, Segment};
use super::verify::{self, Extent, Verifier};
use super::{Damage, Durability, LogError};
use crate::format::names::{self, LOG_SUFFIX};
use crate::mutation::Safeguard;
use crate::set_aside::Reason;
use crate::small_files;

/// Index entries before the recovery point that are compared with the data.
const ENTRIES_VERIFIED: usize = 64;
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
        let is_unread = segment.memory().is_some_and(|index| index.unread_points > 0);
        if is_unread && entry.is_none_or(|entry| entry.max_timestamp != segment.max_timestamp) {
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
        let tracker = self.tracker.as_ref().filter(|_| !Safeguard::ProofOfDeletion.is_disabled());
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
        let (fs, stray) = (&*self.fs, tracker.home.create_stray_dir(Reason::Truncated)?);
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
        match self.read_log(&segment.files, |file| Scanner::header_at(file, 0, end))? {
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
            let mut scanner = Scanner::whole(file, position, total).skipping_final_hole();
            if is_cache_trusted {
                scanner.verify_only_last_write()?;
            }
            loop {
                self.proceed()?;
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
}
