//! The checks of a segment that a start defers: to its first use, or to the scrubber.

use std::io;
use std::sync::atomic::Ordering;

use protocol_compat::ids::Offset;

use super::files::{IndexKind, SegmentFiles};
use super::scan::{Scanner, Step};
use super::{Damage, provenance};
use crate::disk::{File, OpenMode};
use crate::format::manifest::SegmentEntry;
use crate::format::names::LOG_SUFFIX;
use crate::format::time_index::TimeIndexEntry;
use crate::format::txn_index;
use crate::unreadable;

impl SegmentFiles {
    /// Notes that a sealed segment was opened without reading it.
    pub(super) fn defer_checks(&self) {
        self.checks.of_records.store(true, Ordering::Relaxed);
        self.checks.of_indexes.store(true, Ordering::Relaxed);
    }

    pub(super) fn has_deferred_checks(&self) -> bool {
        self.checks.of_indexes.load(Ordering::Relaxed)
    }

    /// Takes over what the checks of the same, unchanged segment have found before a truncation.
    pub(super) fn inherit_checks(&self, earlier: &Self) {
        let (own, earlier) = (&self.checks, &earlier.checks);
        own.of_records.fetch_and(earlier.of_records.load(Ordering::Relaxed), Ordering::Relaxed);
        if earlier.has_bad_index.load(Ordering::Relaxed) {
            self.note_bad_index();
        } else if !self.has_bad_index() {
            own.of_indexes.fetch_and(earlier.of_indexes.load(Ordering::Relaxed), Ordering::Relaxed);
        }
        if let Some(timestamp) = earlier.first_timestamp.get() {
            own.first_timestamp.get_or_init(|| *timestamp);
        }
    }

    /// Fails unless the file starts with a batch, and is not an outdated copy of the segment.
    /// Reads a few headers, and only once. Blocks.
    pub(super) fn check_records(&self) -> io::Result<()> {
        if !self.checks.of_records.load(Ordering::Acquire) {
            return Ok(());
        }
        let path = self.path(LOG_SUFFIX);
        let file = self.fs.open(&path, OpenMode::Read)?;
        match self.fault(&*file).map_err(|it| unreadable::classify(&*self.fs, &path, it))? {
            Some(reason) => Err(Damage::new(path, 0, reason).into()),
            None => {
                // A retired segment has no entry to compare with, and a truncation may keep its file.
                self.checks.of_records.store(self.is_obsolete(), Ordering::Release);
                Ok(())
            }
        }
    }

    fn fault(&self, file: &dyn File) -> io::Result<Option<String>> {
        let entry = self.entry();
        let first = match Scanner::header_at(file, 0, file.size()?)? {
            Step::Batch(header) => Some(header),
            Step::Bad(reason) => return Ok(Some(reason)),
            Step::OldMagic(magic) => return Ok(Some(format!("a batch has magic {magic}"))),
            Step::End if entry.is_some_and(|it| it.size > 0 && it.max_timestamp.is_some()) => {
                return Ok(Some("only zeros follow".to_owned()));
            }
            Step::End => None,
        };
        if let Some(header) = first {
            self.checks.first_timestamp.get_or_init(|| header.max_timestamp);
        }
        let Some((entry, tracker)) = entry.zip(self.tracker.as_ref()) else { return Ok(None) };
        let rules = tracker.rules();
        let start = |offset: Offset| {
            self.position_before(file, entry.size, offset.checked_add(1)?).map(u64::from)
        };
        let is_compacted = entry.end <= rules.contiguous_from;
        let difference = provenance::compare(file, file.size()?, &entry, is_compacted, start)?;
        let misfit = || rules.check(&first?, self.base, &(self.base..entry.end)).err();
        Ok(difference.as_deref().map(provenance::reason).or_else(misfit))
    }

    /// Whether the end of a sealed segment's time index and its transaction index are as its entry
    /// says. Blocks.
    pub(super) fn has_plausible_indexes(&self, entry: &SegmentEntry) -> io::Result<bool> {
        let counts = entry.counts();
        let last_time = counts.times.checked_sub(1).and_then(|number| {
            let last = self.entry_at(IndexKind::Time, number as u64, TimeIndexEntry::parse)?;
            Some((last.timestamp, self.base.checked_add(last.relative_offset.into())?))
        });
        if self.has_bad_index() || last_time != entry.max_timestamp {
            return Ok(false);
        }
        if counts.aborted == 0 {
            return Ok(true);
        }
        let aborted = self.read_unchecked(IndexKind::Transaction)?.unwrap_or_default();
        Ok(entry.checksum(IndexKind::Transaction).matches(&aborted)
            && txn_index::parse(&aborted).is_ok())
    }
}
