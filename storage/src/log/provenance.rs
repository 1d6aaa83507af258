//! Finds segments from another time. Such a file, usually restored from a backup that predates a
//! compaction, has valid checksums and differs only from what the manifest says about it.

use std::io;
use std::path::Path;

use protocol_compat::ids::{Offset, Timestamp};

use super::evidence::Evidence;
use super::scan::{Scanner, Step};
use super::{Damage, DirectoryFailed, tail};
use crate::disk::{FileSystem, OpenMode};
use crate::failure::failed;
use crate::format::manifest::SegmentEntry;
use crate::format::names::{self, LOG_SUFFIX};
use crate::mutation::Protection;
use crate::unreadable;

/// A segment whose contents are not those that the log had.
pub(crate) struct Outdated {
    pub(crate) base: Offset,
    /// Compaction has merged the segment into an earlier one, so the log does not need it.
    pub(crate) is_superseded: bool,
    pub(crate) damage: Damage,
}

/// Compares the base offsets and sizes in `found` with the manifest. Only compacted segments are
/// read, and usually only their last few KiB.
pub(crate) fn outdated(
    fs: &dyn FileSystem,
    dir: &Path,
    evidence: &Evidence,
    found: &[(Offset, u64)],
) -> Result<Vec<Outdated>, DirectoryFailed> {
    let manifest = evidence.manifest.as_ref().filter(|_| !Protection::FileProvenance.is_disabled());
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
        let path = dir.join(names::file_name(base, LOG_SUFFIX));
        let difference = if owner == base {
            let is_compacted = entry.end <= manifest.rules.contiguous_from;
            compare(fs, &path, size, entry, is_compacted).map_err(|cause| {
                failed("reading of", &path, unreadable::classify(fs, &path, cause))
            })?
        } else {
            Some(format!("segment {owner} has replaced it"))
        };
        all.extend(difference.map(|difference| Outdated {
            base,
            is_superseded: owner != base,
            damage: Damage::new(path, 0, format!("the file is from another time: {difference}")),
        }));
    }
    Ok(all)
}

/// How a sealed segment differs from its entry. Other checks report short and corrupt files.
fn compare(
    fs: &dyn FileSystem,
    path: &Path,
    size: u64,
    entry: &SegmentEntry,
    is_compacted: bool,
) -> io::Result<Option<String>> {
    let expected = u64::from(entry.size);
    if size > expected {
        let file = fs.open(path, OpenMode::Read)?;
        // Zeros may follow the batches until the segment's spare space is released.
        if !matches!(Scanner::header_at(&*file, expected, size)?, Step::End) {
            return Ok(Some(format!("it has {size} bytes, but the segment had {expected}")));
        }
    }
    // Compaction of a fixed set of keys yields the same size each time.
    match entry.max_timestamp.filter(|_| is_compacted && size >= expected) {
        Some(newest) if lacks(fs, path, size, newest)? => {
            Ok(Some(format!("it lacks the batch at offset {}", newest.1)))
        }
        _ => Ok(None),
    }
}

/// Whether no batch has this largest timestamp or this last offset. One flipped bit changes only
/// one of the two.
fn lacks(
    fs: &dyn FileSystem,
    path: &Path,
    size: u64,
    (timestamp, offset): (Timestamp, Offset),
) -> io::Result<bool> {
    let file = fs.open(path, OpenMode::Read)?;
    for start in [tail::last_indexed(fs, path, &*file), 0] {
        let mut scanner = Scanner::headers(&*file, start, size);
        loop {
            match scanner.step()? {
                Step::Batch(it) if it.max_timestamp != timestamp && it.last_offset() != offset => {}
                Step::End => break,
                Step::Batch(_) | Step::Bad(_) | Step::OldMagic(_) => return Ok(false),
            }
        }
    }
    Ok(true)
}
