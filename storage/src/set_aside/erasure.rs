//! Removes the segments of an entry whose records their partition has deleted.

use std::io;
use std::path::Path;

use protocol_compat::ids::Offset;

use super::entry::{Entry, purge_settled};
use crate::disk::{FileSystem, OpenMode};
use crate::failure::failed;
use crate::format::manifest::HeaderRules;
use crate::format::names;
use crate::log::salvage::{Found, Salvager};
use crate::log::{DirectoryFailed, evidence, tail};
use crate::small_files;

/// The offset after all records that a repair could find in a segment, or name as lost.
fn end_of(fs: &dyn FileSystem, base: Offset, path: &Path) -> io::Result<Offset> {
    let (file, rules) = (fs.open(path, OpenMode::Read)?, HeaderRules::default());
    let mut salvager = Salvager::new(&*file, file.size()?, &rules, base..Offset(i64::MAX));
    let mut end = base;
    while let Some(found) = salvager.step()? {
        end = match found {
            Found::Intact(header) | Found::Restored { header, .. } => header.next_offset(),
            Found::Lost { resumes_at: Some(next), .. } => next,
            Found::Lost { only, .. } => {
                let delta = only.map_or(0, |header| header.last_offset_delta.max(0));
                Offset(end.0.saturating_add(i64::from(delta) + 1))
            }
        };
    }
    Ok(end)
}

/// Deletes the oldest segments of a [settled](Entry::is_settled) directory that end at or below
/// `log_start`, and the directory with the last one. Returns the log start at which the next one
/// can go, or `None` if the entry is gone. Reads the segments that begin below `log_start`.
///
/// # Errors
/// A failing disk.
pub fn erase_below(
    fs: &dyn FileSystem,
    entry: &Entry,
    log_start: Offset,
) -> Result<Option<Offset>, DirectoryFailed> {
    let segments = tail::segments(fs, &entry.path)?;
    let files = evidence::list(fs, &entry.path)?;
    for (base, path) in &segments {
        let end = match *base < log_start {
            true => end_of(fs, *base, path).map_err(|cause| failed("reading of", path, cause))?,
            false => Offset(base.0.saturating_add(1)),
        };
        if end > log_start {
            return Ok(Some(end));
        }
        let stem = names::file_name(*base, ".");
        for file in files.iter().filter(|it| !it.is_dir && it.name.starts_with(&stem)) {
            small_files::remove(fs, &entry.path.join(&file.name))?;
        }
    }
    // Any other file, such as a `.swap` segment, may have later records.
    let is_unread = |name: &str| {
        let parts = name.split_once(names::LOG_SUFFIX);
        let base = parts.and_then(|(base, _)| names::parse_file_name(base, ""));
        !names::is_partition_file(name)
            || base.is_some_and(|base| base >= log_start)
            || parts.is_some_and(|(_, state)| state == names::SWAP_SUFFIX)
    };
    let left = evidence::list(fs, &entry.path)?;
    if segments.is_empty() || left.iter().any(|it| it.is_dir || it.size > 0 && is_unread(&it.name))
    {
        return Ok(Some(Offset(i64::MAX)));
    }
    purge_settled(fs, entry).map(|()| None)
}
