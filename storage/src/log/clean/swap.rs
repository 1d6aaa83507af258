//! Puts a cleaned segment in the place of those that it was made of, so that a start after a crash at any point finds one or
//! the other: Kafka's protocol of file names, which Kafka completes as well.
//!
//! ```text
//! .cleaned  being written, or not decided    a start removes it, and every .swap at or above it
//! .swap     decided                          a start removes what it covers and puts it in place
//! .deleted  replaced                         a start removes it
//! ```
//!
//! Names reach the disk in any order unless their directory is synced in between. Only one segment of a log is on this way at
//! a time, since a start of Kafka's takes all between the least and the greatest `.swap` for replaced.

use std::io;
use std::path::Path;

use protocol_compat::ids::Offset;

use crate::disk::{DirEntry, FileSystem, OpenMode};
use crate::failure::failed;
use crate::format::names::{
    self, CLEANED_SUFFIX, DELETED_SUFFIX, INDEX_SUFFIX, LOG_SUFFIX, SNAPSHOT_SUFFIX, SWAP_SUFFIX,
    TIME_INDEX_SUFFIX, TXN_INDEX_SUFFIX,
};
use crate::log::DirectoryFailed;
use crate::log::jobs::{OWN_SUFFIXES, rename};
use crate::log::scan::{Scanner, Step};
use crate::small_files::{self, if_present, sync_dir};

/// Puts the durable `.cleaned` segment of the first base in the place of the segments of all `bases`.
pub(in crate::log) fn replace(
    fs: &dyn FileSystem,
    dir: &Path,
    bases: &[Offset],
) -> Result<(), DirectoryFailed> {
    let Some(&base) = bases.first() else { return Ok(()) };
    for suffix in OWN_SUFFIXES {
        rename(fs, dir, (base, suffix), CLEANED_SUFFIX, SWAP_SUFFIX)?;
    }
    // From here on it is decided.
    sync_dir(fs, dir)?;
    complete(fs, dir, base, bases)
}

/// Sets aside the segments of `old` and gives the `.swap` segment its name.
fn complete(
    fs: &dyn FileSystem,
    dir: &Path,
    base: Offset,
    old: &[Offset],
) -> Result<(), DirectoryFailed> {
    for &replaced in old {
        for suffix in OWN_SUFFIXES {
            rename(fs, dir, (replaced, suffix), "", DELETED_SUFFIX)?;
        }
        if replaced != base {
            rename(fs, dir, (replaced, SNAPSHOT_SUFFIX), "", DELETED_SUFFIX)?;
        }
    }
    // Once the new one has its name, nothing tells any more that these were replaced.
    sync_dir(fs, dir)?;
    rename(fs, dir, (base, LOG_SUFFIX), SWAP_SUFFIX, "")?;
    // As long as its records are a .swap, a start removes indexes that stand in their range.
    sync_dir(fs, dir)?;
    for suffix in [INDEX_SUFFIX, TIME_INDEX_SUFFIX, TXN_INDEX_SUFFIX] {
        rename(fs, dir, (base, suffix), SWAP_SUFFIX, "")?;
    }
    sync_dir(fs, dir)
}

/// At a start: completes what was decided and drops what was not, also of an Apache Kafka that was here before. Whether any
/// file has changed its name.
pub(crate) fn recover(
    fs: &dyn FileSystem,
    dir: &Path,
    entries: &[DirEntry],
) -> Result<bool, DirectoryFailed> {
    let base_of = |name: &str| {
        OWN_SUFFIXES
            .iter()
            .find_map(|suffix| names::parse_file_name(name, suffix).map(|b| (b, *suffix)))
    };
    let with = |state: &'static str| {
        let all = entries.iter().filter(|entry| !entry.is_dir);
        all.filter_map(move |entry| entry.name.strip_suffix(state).and_then(base_of))
    };
    let undecided = with(CLEANED_SUFFIX).map(|(base, _)| base).min();
    let is_decided = |base: &Offset| undecided.is_none_or(|least| *base < least);
    let mut any = false;
    for (base, suffix) in with(SWAP_SUFFIX).filter(|(base, _)| !is_decided(base)) {
        let path = dir.join(format!("{}{SWAP_SUFFIX}", names::file_name(base, suffix)));
        small_files::remove(fs, &path)?;
        any = true;
    }
    if any {
        // Not to be taken for decided once the .cleaned files are gone.
        sync_dir(fs, dir)?;
    }
    let mut decided: Vec<Offset> = with(SWAP_SUFFIX).map(|(b, _)| b).filter(is_decided).collect();
    decided.sort_unstable();
    decided.dedup();
    for base in decided {
        any = true;
        let path = dir.join(format!("{}{SWAP_SUFFIX}", names::file_name(base, LOG_SUFFIX)));
        let end = end_of(fs, &path, base).map_err(|cause| failed("reading of", &path, cause))?;
        let mut covered: Vec<Offset> = with("")
            .map(|(other, _)| other)
            .filter(|other| end.is_some_and(|end| *other == base || (base..end).contains(other)))
            .collect();
        covered.sort_unstable();
        covered.dedup();
        tracing::info!(dir = %dir.display(), base_offset = %base, replaces = covered.len(), "completing interrupted compaction swap");
        complete(fs, dir, base, &covered)?;
    }
    Ok(any)
}

/// Offset after the last of a segment's batches; `None` when there is no such file.
fn end_of(fs: &dyn FileSystem, path: &Path, base: Offset) -> io::Result<Option<Offset>> {
    let Some(file) = if_present(fs.open(path, OpenMode::Read))? else { return Ok(None) };
    let mut scanner = Scanner::headers(&*file, 0, file.size()?);
    let mut end = base;
    while let Step::Batch(header) = scanner.step()? {
        end = header.next_offset();
    }
    Ok(Some(end))
}
