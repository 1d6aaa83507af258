//! Reads a log that is not open, to prove that another copy holds its records.

use std::collections::VecDeque;
use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use protocol_compat::batch::BatchHeader;
use protocol_compat::ids::{LeaderEpoch, Offset};

use super::scan::{Scanner, Step, find_batch, intact_end};
use super::{DirectoryFailed, evidence};
use crate::disk::{File, FileRef, FileSystem, OpenMode};
use crate::failure::failed;
use crate::format::epoch_checkpoint::EpochEntry;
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

/// The log start offset, or a lower offset if only a checkpoint has the latest one.
pub(crate) fn start(fs: &dyn FileSystem, dir: &Path) -> Result<Offset, DirectoryFailed> {
    let first = segments(fs, dir)?.first().map(|(base, _)| *base).unwrap_or_default();
    Ok(first.max(recorded_start(fs, dir)?))
}

fn recorded_start(fs: &dyn FileSystem, dir: &Path) -> Result<Offset, DirectoryFailed> {
    Ok(evidence::read_manifest(fs, dir)?.map(|it| it.offsets.log_start).unwrap_or_default())
}

/// Whether the log in `dir` has this batch.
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
    Ok(found.is_some_and(|(_, found)| key(&found) == key(batch)))
}

fn key(batch: &BatchHeader) -> (Offset, LeaderEpoch, u32) {
    (batch.base_offset, batch.partition_leader_epoch, batch.crc)
}

/// Whether the log in `kept` has every batch of the log in `copy` from its own log start offset
/// on, with a valid checksum. Reads the headers of `copy`, and all of `kept`.
pub(crate) fn holds_all(
    fs: &dyn FileSystem,
    kept: &Path,
    copy: &Path,
) -> Result<bool, DirectoryFailed> {
    let from = recorded_start(fs, kept)?.max(recorded_start(fs, copy)?);
    let mut wanted = Headers::of(fs, copy, false)?;
    let mut held = Headers::of(fs, kept, true)?;
    while let Some(batch) = wanted.next_from(from)? {
        if held.next_from(batch.base_offset)?.is_none_or(|found| key(&found) != key(&batch)) {
            return Ok(false);
        }
    }
    Ok(!wanted.has_skipped)
}

/// The batch headers of a log, read a segment at a time. A segment ends at its first invalid batch.
struct Headers<'a> {
    fs: &'a dyn FileSystem,
    segments: std::vec::IntoIter<(Offset, PathBuf)>,
    /// The open segment, and the position after `window`.
    current: Option<(PathBuf, FileRef, u64)>,
    window: VecDeque<BatchHeader>,
    verifies: bool,
    /// Invalid data was found before the last segment.
    has_skipped: bool,
}

impl<'a> Headers<'a> {
    const WINDOW: usize = 4096;

    fn of(fs: &'a dyn FileSystem, dir: &Path, verifies: bool) -> Result<Self, DirectoryFailed> {
        let (segments, window) = (segments(fs, dir)?.into_iter(), VecDeque::new());
        Ok(Self { fs, segments, current: None, window, verifies, has_skipped: false })
    }

    /// The next batch that has an offset at or above `offset`.
    fn next_from(&mut self, offset: Offset) -> Result<Option<BatchHeader>, DirectoryFailed> {
        loop {
            if let Some(header) = self.window.pop_front() {
                if header.last_offset() >= offset {
                    return Ok(Some(header));
                }
            } else if let Some((path, file, position)) = self.current.take() {
                let next = self.fill(&*file, position);
                let next = next.map_err(|cause| failed("reading of", &path, cause))?;
                self.current = next.map(|position| (path, file, position));
            } else if let Some((_, path)) = self.segments.next() {
                let file = self.fs.open(&path, OpenMode::Read);
                let file = file.map_err(|cause| failed("opening of", &path, cause))?;
                self.current = Some((path, file, 0));
            } else {
                return Ok(None);
            }
        }
    }

    /// Returns the position at which the segment continues, if it does.
    fn fill(&mut self, file: &dyn File, position: u64) -> io::Result<Option<u64>> {
        let scan = if self.verifies { Scanner::whole } else { Scanner::headers };
        let mut scanner = scan(file, position, file.size()?);
        while self.window.len() < Self::WINDOW {
            match scanner.step()? {
                Step::Batch(header) => self.window.push_back(header),
                Step::End => return Ok(None),
                Step::Bad(_) | Step::OldMagic(_) => {
                    self.has_skipped |= self.segments.len() > 0;
                    return Ok(None);
                }
            }
        }
        Ok(Some(scanner.position()))
    }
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

/// The first batch of each leader epoch in a file.
pub(crate) fn epochs(fs: &dyn FileSystem, path: &Path) -> io::Result<Vec<EpochEntry>> {
    let (file, mut epochs) = (fs.open(path, OpenMode::Read)?, Vec::new());
    let mut scanner = Scanner::whole(&*file, 0, file.size()?);
    while let Step::Batch(header) = scanner.step()? {
        let (epoch, start_offset) = (header.partition_leader_epoch, header.base_offset);
        EpochEntry { epoch, start_offset }.add_to(&mut epochs);
    }
    Ok(epochs)
}
