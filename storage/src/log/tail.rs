//! Reads the end of a log that is not open, to prove that another copy holds its records.

use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use protocol_compat::batch::BatchHeader;
use protocol_compat::ids::Offset;

use super::jobs::failed;
use super::scan::{Scanner, Step, find_batch, intact_end};
use super::{DirectoryFailed, evidence};
use crate::disk::{File, FileSystem, OpenMode};
use crate::format::names::{self, LOG_SUFFIX};
use crate::format::offset_index::{self, OffsetIndexEntry};

/// How a log ends.
pub(crate) enum End {
    Empty,
    Batch(BatchHeader),
    /// Damage may hide records.
    Unknown,
}

/// The base offset and path of each segment that is not empty.
pub(crate) fn segments(
    fs: &dyn FileSystem,
    dir: &Path,
) -> Result<Vec<(Offset, PathBuf)>, DirectoryFailed> {
    let all = evidence::segment_sizes(&evidence::list(fs, dir)?).into_iter();
    let path = |base| dir.join(names::file_name(base, LOG_SUFFIX));
    Ok(all.filter(|(_, size)| *size > 0).map(|(base, _)| (base, path(base))).collect())
}

/// The position of the segment's last indexed batch, or 0 if the index does not match the segment.
pub(super) fn last_indexed(fs: &dyn FileSystem, path: &Path, segment: &dyn File) -> u64 {
    let find = || {
        let base = names::parse_file_name(path.file_name()?.to_str()?, LOG_SUFFIX)?;
        let index = fs.open(&path.with_extension("index"), OpenMode::Read).ok()?;
        let mut bytes = [0; offset_index::ENTRY_BYTES];
        let at = index.size().ok()?.checked_sub(bytes.len() as u64)?;
        index.read_at(&mut bytes, at).ok()?;
        let entry = OffsetIndexEntry::parse(&bytes, 0)?;
        let position = u64::from(entry.position);
        let step = Scanner::header_at(segment, position, segment.size().ok()?).ok()?;
        let last = base.checked_add(entry.relative_offset.into())?;
        matches!(step, Step::Batch(header) if header.last_offset() == last).then_some(position)
    };
    find().unwrap_or(0)
}

pub(crate) fn first_of(fs: &dyn FileSystem, path: &Path) -> io::Result<Option<BatchHeader>> {
    let file = fs.open(path, OpenMode::Read)?;
    Ok(find_batch(&*file, 0, file.size()?, Offset(0))?.map(|(_, header)| header))
}

/// The last header of a segment before its end or its first invalid header.
pub(crate) fn last_of(fs: &dyn FileSystem, path: &Path) -> io::Result<Option<BatchHeader>> {
    let file = fs.open(path, OpenMode::Read)?;
    let mut scanner = Scanner::headers(&*file, last_indexed(fs, path, &*file), file.size()?);
    let mut last = None;
    while let Step::Batch(header) = scanner.step()? {
        last = Some(header);
    }
    Ok(last)
}

pub(crate) fn end(fs: &dyn FileSystem, dir: &Path) -> Result<End, DirectoryFailed> {
    let segments = segments(fs, dir)?;
    let offsets = evidence::read_manifest(fs, dir)?.map(|manifest| manifest.offsets);
    for (_, path) in segments.iter().rev() {
        match last_of(fs, path).map_err(|cause| failed("reading of", path, cause))? {
            Some(last) if offsets.is_none_or(|it| it.flushed <= last.next_offset()) => {
                return Ok(End::Batch(last));
            }
            // An unfinished first write leaves a segment without a header.
            None if offsets.is_some() => {}
            _ => return Ok(End::Unknown),
        }
    }
    let is_empty = segments.is_empty() || offsets.is_some_and(|it| it.flushed <= it.log_start);
    Ok(if is_empty { End::Empty } else { End::Unknown })
}

/// Whether the log in `dir` has this batch. Logs that agree on an offset's leader epoch agree on
/// everything before it.
pub(crate) fn holds(
    fs: &dyn FileSystem,
    dir: &Path,
    batch: &BatchHeader,
) -> Result<bool, DirectoryFailed> {
    let segment = segments(fs, dir)?.into_iter().rfind(|(base, _)| *base <= batch.base_offset);
    let Some((_, path)) = segment else { return Ok(false) };
    let find = || {
        let file = fs.open(&path, OpenMode::Read)?;
        find_batch(&*file, 0, file.size()?, batch.base_offset)
    };
    let found = find().map_err(|cause| failed("reading of", &path, cause))?;
    let key = |it: &BatchHeader| (it.base_offset, it.partition_leader_epoch, it.crc);
    Ok(found.is_some_and(|(_, found)| key(&found) == key(batch)))
}

/// Durably appends those batches of `source` that continue the intact end of a segment. Returns
/// the number of appended bytes.
pub(crate) fn extend(
    fs: &dyn FileSystem,
    (base, segment): (Offset, &Path),
    source: &Path,
) -> io::Result<u64> {
    let source = fs.open(source, OpenMode::Read)?;
    let target = fs.open(segment, OpenMode::ReadWrite)?;
    let mut scanner = Scanner::whole(&*source, 0, source.size()?);
    let (mut end, mut appended) = (intact_end(&*target, (0, base))?, 0);
    while let Step::Batch(header) = scanner.step()? {
        if header.base_offset == end.1 {
            target.write_all_at(&[Bytes::copy_from_slice(scanner.last())], end.0)?;
            appended += header.batch_size() as u64;
            end = intact_end(&*target, end)?;
        }
    }
    target.sync_data().map(|()| appended)
}
