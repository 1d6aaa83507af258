//! Verifies every file of a partition directory and plans its repair. Read-only.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use protocol_compat::batch::BatchHeader;
use protocol_compat::ids::Offset;

use super::filler::Filler;
use crate::disk::{DirEntry, File, FileSystem};
use crate::failure::failed;
use crate::format::manifest::HeaderRules;
use crate::format::names::{self, LOG_SUFFIX, SNAPSHOT_SUFFIX, SWAP_SUFFIX};
use crate::format::{
    epoch_checkpoint, offset_index, partition_metadata, producer_snapshot, time_index, txn_index,
};
use crate::log::epochs::Epochs;
use crate::log::evidence::{self, Doubt, Evidence};
use crate::log::files::IndexKind;
use crate::log::provenance::{self, Outdated};
use crate::log::salvage::{Found, Salvager};
use crate::log::{Damage, DirectoryFailed, verify};

/// The state of a partition directory.
#[derive(Debug, Default)]
pub struct Inspection {
    /// Damaged or missing record data.
    pub damage: Vec<Damage>,
    /// The offsets whose records a repair cannot salvage.
    pub lost: Vec<Range<Offset>>,
    /// Damaged or missing files that can be rebuilt from the records.
    pub rebuildable: Vec<PathBuf>,
    /// Other facts that an operator should know.
    pub notes: Vec<String>,
    /// The number of records that can be read or salvaged.
    pub records: u64,
    /// The log end offset after a repair.
    pub end: Offset,
    /// The new contents of the segments that a repair rewrites, by base offset.
    pub(super) rewrites: BTreeMap<Offset, Vec<Piece>>,
    /// Segments that compaction had replaced. A repair sets them aside.
    pub(super) superseded: Vec<Offset>,
}

/// A part of a rewritten segment.
#[derive(Debug)]
pub(super) enum Piece {
    /// Bytes of the original file.
    Kept(Range<u64>),
    New(Bytes),
}

pub(super) struct Inspector<'a> {
    fs: &'a dyn FileSystem,
    dir: &'a Path,
    evidence: &'a Evidence,
    /// No power failure can have torn a write.
    kept_writes: bool,
    rules: HeaderRules,
    filler: Filler,
    /// An unfinished write was found. Recovery discards it and everything after it.
    is_torn: bool,
    outdated: Vec<Outdated>,
    found: Inspection,
}

impl<'a> Inspector<'a> {
    pub(super) fn run(
        fs: &'a dyn FileSystem,
        dir: &'a Path,
        evidence: &'a Evidence,
        kept_writes: bool,
    ) -> Result<Inspection, DirectoryFailed> {
        let (rules, filler, found) = (evidence.rules(), Filler::of(dir), Inspection::default());
        let entries = evidence::list(fs, dir)?;
        let sizes = evidence::segment_sizes(&entries);
        let outdated = provenance::outdated(fs, dir, evidence, &sizes, provenance::Reads::All)?;
        let (superseded, outdated): (Vec<_>, _) =
            outdated.into_iter().partition(|it| it.is_superseded);
        let mut this =
            Self { fs, dir, evidence, kept_writes, rules, filler, is_torn: false, outdated, found };
        this.found.superseded = superseded.iter().map(|it| it.base).collect();
        let mut segments = this.segments(&entries);
        segments.retain(|(base, _)| !this.found.superseded.contains(base));
        this.check_segment_files(&segments, &entries)?;
        for (at, (base, size)) in segments.iter().enumerate() {
            let next = segments.get(at + 1).map(|(next, _)| *next);
            let checked = this.check_segment(*base, *size, next);
            checked.map_err(|cause| failed("reading of", &this.path(*base, LOG_SUFFIX), cause))?;
            if this.is_torn {
                break;
            }
        }
        this.check_log_files()?;
        this.found.damage.extend(superseded.into_iter().map(|it| it.damage));
        this.found.damage.extend(evidence.doubt.map(|doubt| doubt.damage(dir, &sizes)));
        let note = match evidence.doubt {
            Some(Doubt::JournalLost) => {
                "a repair gives up all records after the log end, and their offsets are reused"
            }
            Some(Doubt::Outdated) => {
                "a repair keeps this copy, with any records that the truncation removed"
            }
            None => return Ok(this.found),
        };
        this.found.notes.push(note.to_owned());
        Ok(this.found)
    }

    fn path(&self, base: Offset, suffix: &str) -> PathBuf {
        self.dir.join(names::file_name(base, suffix))
    }

    /// The segments that exist, with their sizes, and those that should.
    fn segments(&mut self, entries: &[DirEntry]) -> Vec<(Offset, Option<u64>)> {
        let log_start = self.evidence.offsets.log_start;
        let listed = self.evidence.manifest.iter().flat_map(|manifest| &manifest.segments);
        let listed = listed.filter(|(_, entry)| entry.end > log_start && entry.size > 0);
        let mut all: BTreeMap<_, _> = listed.map(|(base, _)| (*base, None)).collect();
        all.extend(
            evidence::segment_sizes(entries).into_iter().map(|(base, size)| (base, Some(size))),
        );
        if entries.iter().any(|entry| entry.name.ends_with(SWAP_SUFFIX)) {
            let note = "a compaction was interrupted: its .swap files are not verified";
            self.found.notes.push(note.to_owned());
        } else if self.evidence.lacks_start(all.keys().next().copied()) {
            all.insert(log_start, None);
        }
        all.into_iter().collect()
    }

    fn check_segment(
        &mut self,
        base: Offset,
        size: Option<u64>,
        next: Option<Offset>,
    ) -> io::Result<()> {
        let (path, rules) = (self.path(base, LOG_SUFFIX), self.rules.clone());
        let earlier_damage = self.found.damage.len();
        let outdated = self.outdated.iter().find(|it| it.base == base);
        let is_outdated = outdated.is_some();
        if let Some(outdated) = outdated {
            self.found.damage.push(outdated.damage.clone());
            self.found.notes.push(format!(
                "a repair keeps the records of {}: keys can revert to older values, and deleted \
                 or aborted records can return",
                path.display()
            ));
        }
        let mut pieces = Vec::new();
        // Set if the file ends in damage, with the header if that is a single batch.
        let mut lost_tail = None;
        let mut position = 0;
        self.found.end = base;
        if let Some(size) = size {
            let file = crate::unreadable::open(self.fs, &path)?;
            let span = base..next.unwrap_or(Offset(i64::MAX));
            let mut salvager = Salvager::new(&*file, size, &rules, span);
            while let Some(found) = salvager.step()? {
                if let Found::Restored { reason, .. } | Found::Lost { reason, .. } = &found
                    && !self.report(base, Some(&*file), position, reason)?
                {
                    return Ok(());
                }
                match found {
                    Found::Intact(header) => {
                        self.count(&header);
                        match pieces.last_mut() {
                            Some(Piece::Kept(kept)) if kept.end == position => {
                                kept.end = salvager.position()
                            }
                            _ => pieces.push(Piece::Kept(position..salvager.position())),
                        }
                    }
                    Found::Restored { header, bytes, .. } => {
                        self.count(&header);
                        pieces.push(Piece::New(bytes));
                    }
                    Found::Lost { resumes_at: Some(end), only, .. } => {
                        pieces.push(self.lose(base, end, only))
                    }
                    Found::Lost { resumes_at: None, only, .. } => lost_tail = Some(only),
                }
                position = salvager.position();
            }
        }
        let end = self.found.end;
        let is_short = size.is_none()
            || self.evidence.entry(base).is_some_and(|entry| position < u64::from(entry.size))
            || match next {
                Some(next) => !rules.may_follow(end, next) || (end < next && Some(position) < size),
                None => self.evidence.is_short(end),
            };
        if is_short && lost_tail.is_none() {
            let reason = match size {
                Some(_) => format!("the records from offset {end} on are missing"),
                None => "the segment is missing".to_owned(),
            };
            if !self.report(base, None, position, &reason)? {
                return Ok(());
            }
            lost_tail = Some(None);
        }
        if is_outdated && next.is_some_and(|next| end < next) {
            // Compaction had merged these offsets into the file that was overwritten.
            lost_tail.get_or_insert(None);
        }
        if let Some(only) = lost_tail {
            let upto = next.unwrap_or_else(|| self.highest_end(only));
            pieces.push(self.lose(base, upto, only.filter(|it| it.next_offset() == upto)));
        }
        // Nothing tells how much followed, so the report of the loss takes one offset of its own.
        let adds_report = next.is_none() && lost_tail.is_none() && self.must_report_doubt();
        if adds_report {
            pieces.push(self.lose(base, Offset(end.0.saturating_add(1)), None));
        }
        if self.found.damage.len() > earlier_damage || adds_report {
            self.found.rewrites.insert(base, pieces);
        }
        Ok(())
    }

    fn must_report_doubt(&self) -> bool {
        self.evidence.doubt.is_some() && self.filler.reports_loss
    }

    /// The highest offset that a log with a lost tail is known to have reached.
    fn highest_end(&self, last: Option<BatchHeader>) -> Offset {
        // One damaged field cannot inflate both counts.
        let count =
            last.map_or(0, |it| it.records_count.min(it.last_offset_delta.saturating_add(1)));
        let by_header = Offset(self.found.end.0.saturating_add(count.max(0).into()));
        by_header.max(self.evidence.expected_end).max(self.evidence.offsets.high_watermark)
    }

    /// Records invalid data. Returns false if it is an unfinished write.
    fn report(
        &mut self,
        base: Offset,
        file: Option<&dyn File>,
        position: u64,
        reason: &str,
    ) -> io::Result<bool> {
        let path = self.path(base, LOG_SUFFIX);
        let file = file.filter(|_| self.kept_writes);
        let is_damage = !self.found.damage.is_empty()
            || self.must_report_doubt()
            || self.found.end < self.evidence.recovery_point()
            || self.evidence.is_short(self.found.end)
            || self.evidence.suspect.is_some()
            || file.map_or(Ok(false), |file| verify::was_written_completely(file, position))?;
        if is_damage {
            self.found.damage.push(Damage::new(path, position, reason));
        } else {
            self.is_torn = true;
            self.found.notes.push(format!(
                "{} ends in an unfinished write at position {position}, which recovery truncates",
                path.display()
            ));
        }
        Ok(is_damage)
    }

    fn count(&mut self, header: &BatchHeader) {
        self.filler.observe(header);
        self.found.end = header.next_offset();
        if !header.attributes.is_control() {
            self.found.records += u64::try_from(header.records_count).unwrap_or(0);
        }
    }

    /// Gives up the offsets up to `end`, and returns what replaces them in the segment at `base`.
    fn lose(&mut self, base: Offset, end: Offset, only: Option<BatchHeader>) -> Piece {
        let start = std::mem::replace(&mut self.found.end, end);
        match self.found.lost.last_mut() {
            Some(last) if last.end == start => last.end = end,
            _ if start < end => self.found.lost.push(start..end),
            _ => {}
        }
        let reach = |base: Offset| end.min(Offset(base.0.saturating_add(i32::MAX.into())));
        let mut fill = |lost| {
            Piece::New(self.filler.fill(&lost, only, &self.rules, &mut self.found.notes).into())
        };
        let piece = fill(start..reach(base));
        if reach(base) < end {
            // A segment spans at most `i32::MAX` offsets. The last lost offset gets its own.
            let last = Offset(end.0 - 1);
            self.found.rewrites.insert(last, vec![fill(last..end)]);
        }
        piece
    }

    /// Checks indexes and producer snapshots, and collects what they say about transactions.
    fn check_segment_files(
        &mut self,
        segments: &[(Offset, Option<u64>)],
        entries: &[DirEntry],
    ) -> Result<(), DirectoryFailed> {
        let mut aborts_known_to = self.evidence.recovery_point();
        for (at, (base, _)) in segments.iter().enumerate() {
            let is_sealed = segments
                .get(at + 1)
                .is_some_and(|(next, _)| *next <= self.evidence.recovery_point());
            for kind in IndexKind::ALL {
                let path = self.path(*base, kind.suffix());
                let bytes = evidence::read(self.fs, &path)?;
                let is_present = bytes.is_some() || kind == IndexKind::Transaction;
                let mut bytes = bytes.unwrap_or_default();
                let is_intact = match self.evidence.entry(*base).map(|entry| entry.checksum(kind)) {
                    Some(checksum) => {
                        bytes.truncate(usize::try_from(checksum.len).unwrap_or(usize::MAX));
                        is_present && checksum.matches(&bytes)
                    }
                    None => !is_sealed || (is_present && is_well_formed(kind, &bytes)),
                };
                if !is_intact {
                    self.found.rebuildable.push(path);
                }
                if kind == IndexKind::Transaction {
                    match txn_index::parse(&bytes) {
                        Ok(aborted) if is_intact => self.filler.aborted.extend(aborted),
                        _ => aborts_known_to = aborts_known_to.min(*base),
                    }
                }
            }
        }
        for offset in
            entries.iter().filter_map(|it| names::parse_file_name(&it.name, SNAPSHOT_SUFFIX))
        {
            let path = self.path(offset, SNAPSHOT_SUFFIX);
            match evidence::read(self.fs, &path)?.as_deref().map(producer_snapshot::parse) {
                Some(Ok(producers)) if offset <= aborts_known_to => {
                    self.filler.snapshot = Some((offset, producers))
                }
                Some(Err(_)) if offset <= self.evidence.recovery_point() => {
                    self.found.rebuildable.push(path)
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Checks the topic id, the leader epochs and the manifest.
    fn check_log_files(&mut self) -> Result<(), DirectoryFailed> {
        let read = |name| evidence::read(self.fs, &self.dir.join(name));
        let topic_id = read(names::PARTITION_METADATA)?.map(|it| partition_metadata::parse(&it));
        let relevant =
            |entries| Epochs::within(entries, self.evidence.offsets.log_start..self.found.end);
        let parse = match self.found.records {
            0 => epoch_checkpoint::parse_or_empty,
            _ => epoch_checkpoint::parse,
        };
        let epochs = read(names::EPOCH_CHECKPOINT)?.map(|it| parse(&it).map(relevant));
        let wrong = match &self.evidence.manifest {
            Some(_) if self.found.records == 0 => [false; 3],
            Some(manifest) => [
                topic_id != Some(Ok(manifest.topic_id)),
                !manifest.has_epoch_lines
                    && epochs != Some(Ok(relevant(manifest.rules.epochs.clone()))),
                false,
            ],
            None => [
                matches!(topic_id, Some(Err(_))),
                matches!(epochs, Some(Err(_))),
                // A tiered log does not open if it has lost both copies of its epochs.
                read(names::MANIFEST)?.is_some() || self.evidence.suspect.is_some(),
            ],
        };
        let files = [names::PARTITION_METADATA, names::EPOCH_CHECKPOINT, names::MANIFEST];
        let wrong = files.into_iter().zip(wrong).filter(|(_, is_wrong)| *is_wrong);
        self.found.rebuildable.extend(wrong.map(|(name, _)| self.dir.join(name)));
        let snapshot = self.path(self.evidence.offsets.log_start, SNAPSHOT_SUFFIX);
        if self.evidence.remote_start.is_some() && evidence::read(self.fs, &snapshot)?.is_none() {
            self.found.notes.push(format!(
                "{} is missing: a repair forgets the transactions that began in remote segments",
                snapshot.display()
            ));
            self.found.rebuildable.push(snapshot);
        }
        Ok(())
    }
}

fn is_well_formed(kind: IndexKind, bytes: &[u8]) -> bool {
    match kind {
        IndexKind::Offset => {
            offset_index::parse_rising(bytes).len() * offset_index::ENTRY_BYTES == bytes.len()
        }
        IndexKind::Time => {
            time_index::parse_rising(bytes).len() * time_index::ENTRY_BYTES == bytes.len()
        }
        IndexKind::Transaction => txn_index::parse(bytes).is_ok(),
    }
}
