//! Finds segments from another time. Such a file, usually restored from a backup that predates a
//! compaction, has valid checksums and differs only from what the manifest says about it.

use std::cmp::Ordering;
use std::io;
use std::ops::Range;
use std::path::Path;

use protocol_compat::batch::BatchHeader;
use protocol_compat::ids::{Offset, Timestamp};

use super::evidence::Evidence;
use super::scan::{Scanner, Step};
use super::{Damage, DirectoryFailed, tail};
use crate::disk::{File, FileSystem, OpenMode};
use crate::failure::failed;
use crate::format::manifest::SegmentEntry;
use crate::format::names::{self, LOG_SUFFIX};
use crate::mutation::Safeguard;
use crate::unreadable;

/// A segment whose contents are not those that the log had.
pub(crate) struct Outdated {
    pub(crate) base: Offset,
    /// Compaction has merged the segment into an earlier one, so the log does not need it.
    pub(crate) is_superseded: bool,
    pub(crate) damage: Damage,
}

/// The compacted segments that [`outdated`] reads although they have the right size.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Reads {
    All,
    /// The one in which damage was reported. The first use of each other segment checks it.
    Suspect,
}

/// Compares the base offsets and sizes in `found` with the manifest.
pub(crate) fn outdated(
    fs: &dyn FileSystem,
    dir: &Path,
    evidence: &Evidence,
    found: &[(Offset, u64)],
    reads: Reads,
) -> Result<Vec<Outdated>, DirectoryFailed> {
    let manifest = evidence.manifest.as_ref().filter(|_| !Safeguard::FileProvenance.is_disabled());
    let Some(manifest) = manifest else { return Ok(Vec::new()) };
    let last_base = found.last().map_or(Offset(0), |(base, _)| *base);
    let mut all = Vec::new();
    for &(base, size) in found {
        let Some((&owner, entry)) = manifest.segments.range(..=base).next_back() else { continue };
        let is_sealed = entry.end <= last_base
            && found.binary_search_by_key(&entry.end, |(base, _)| *base).is_ok();
        if entry.end <= base.max(evidence.offsets.log_start) || (owner == base && !is_sealed) {
            continue;
        }
        let is_compacted = entry.end <= manifest.rules.contiguous_from;
        let is_wanted = reads == Reads::All || evidence.suspect.is_some_and(|it| it.0 == base);
        let needs_read = match size.cmp(&entry.size.into()) {
            Ordering::Less => false,
            Ordering::Equal => is_compacted && is_wanted,
            Ordering::Greater => true,
        };
        if owner == base && !needs_read {
            continue;
        }
        let path = dir.join(names::file_name(base, LOG_SUFFIX));
        let difference = if owner == base {
            let compared = fs.open(&path, OpenMode::Read).and_then(|file| {
                let start = |_| Some(tail::last_indexed(fs, &path, &*file));
                compare(&*file, size, entry, is_compacted, start)
            });
            compared.map_err(|cause| {
                failed("reading of", &path, unreadable::classify(fs, &path, cause))
            })?
        } else {
            Some(format!("segment {owner} has replaced it"))
        };
        all.extend(difference.map(|difference| Outdated {
            base,
            is_superseded: owner != base,
            damage: Damage::new(path, 0, reason(&difference)),
        }));
    }
    Ok(all)
}

pub(super) fn reason(difference: &str) -> String {
    format!("the file is from another time: {difference}")
}

/// How a sealed segment differs from its entry. Other checks report short and corrupt files.
/// `start` guesses where to look for the batch that ends at an offset.
pub(super) fn compare(
    file: &dyn File,
    size: u64,
    entry: &SegmentEntry,
    is_compacted: bool,
    start: impl FnOnce(Offset) -> Option<u64>,
) -> io::Result<Option<String>> {
    if Safeguard::FileProvenance.is_disabled() {
        return Ok(None);
    }
    let expected = u64::from(entry.size);
    // Zeros may follow the batches until the segment's spare space is released.
    if size > expected && !matches!(Scanner::header_at(file, expected, size)?, Step::End) {
        return Ok(Some(format!("it has {size} bytes, but the segment had {expected}")));
    }
    // Compaction of a fixed set of keys yields the same size each time.
    match entry.max_timestamp.filter(|_| is_compacted && size >= expected) {
        Some(newest) if lacks(file, start(newest.1).unwrap_or(0)..size, newest)? => {
            Ok(Some(format!("it lacks the batch at offset {}", newest.1)))
        }
        _ => Ok(None),
    }
}

/// Whether no batch has this largest timestamp or this last offset. One flipped bit changes only
/// one of the two. The search begins in `likely`, which reaches to the end of the file.
fn lacks(
    file: &dyn File,
    likely: Range<u64>,
    (timestamp, offset): (Timestamp, Offset),
) -> io::Result<bool> {
    let differs = |it: &BatchHeader| it.max_timestamp != timestamp && it.last_offset() != offset;
    if matches!(Scanner::header_at(file, likely.start, likely.end)?, Step::Batch(it) if !differs(&it))
    {
        return Ok(false);
    }
    for start in [likely.start, 0] {
        let mut scanner = Scanner::headers(file, start, likely.end);
        loop {
            match scanner.step()? {
                Step::Batch(header) if differs(&header) => {}
                Step::End => break,
                Step::Batch(_) | Step::Bad(_) | Step::OldMagic(_) => return Ok(false),
            }
        }
    }
    Ok(true)
}
