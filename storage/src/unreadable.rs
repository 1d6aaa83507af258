//! Tells an unreadable block, which damages one file, from a disk that has failed.
//!
//! A disk reports a bad sector, and Btrfs and ZFS report a bad checksum, as a failed read. The
//! block counts as damage only if it fails again after another file was read from the same disk.

use std::io;
use std::ops::Range;
use std::os::fd::BorrowedFd;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;

use crate::disk::{File, FileRef, FileSystem, forward};
use crate::failure::Damage;
use crate::format::names::META_PROPERTIES;
use crate::mutation::Safeguard;

const BLOCK_BYTES: u64 = 4096;
/// Replaces unreadable bytes. Unlike zeros, it is no valid index entry and no end of a segment.
const FILLER: u8 = 0xff;

/// A failed read of these bytes of a segment.
#[derive(Debug, thiserror::Error)]
#[error("{cause}")]
struct Unreadable {
    range: Range<u64>,
    cause: io::Error,
}

pub(crate) fn is_media_error(error: &io::Error) -> bool {
    use libc::{EBADMSG, EILSEQ, EIO, ENODATA, EUCLEAN};
    matches!(error.raw_os_error(), Some(EIO | EBADMSG | EUCLEAN | EILSEQ | ENODATA))
        && !Safeguard::RepairBudget.is_disabled()
}

/// As [`File::read_at`], with an error that [`classify`] can turn into damage.
pub(crate) fn read(file: &dyn File, buf: &mut [u8], position: u64) -> io::Result<usize> {
    file.read_at(buf, position).map_err(|cause| {
        if !is_media_error(&cause) {
            return cause;
        }
        let range = position..position + buf.len() as u64;
        io::Error::new(cause.kind(), Unreadable { range, cause })
    })
}

/// Turns an error of [`read`] in the file at `path` into damage, if the disk itself works. Blocks.
pub(crate) fn classify(fs: &dyn FileSystem, path: &Path, error: io::Error) -> io::Error {
    let Unreadable { range, cause } = match error.downcast() {
        Ok(unreadable) => unreadable,
        Err(other) => return other,
    };
    let fails_again = || {
        let mut bytes = vec![0; usize::try_from(range.end - range.start).unwrap_or(0)];
        let read = fs.open_uncached(path).map(|file| file.read_at(&mut bytes, range.start));
        matches!(read, Ok(Err(error)) if is_media_error(&error))
    };
    if !(witness(fs, path).is_some_and(|it| is_readable(&*it)) && fails_again()) {
        return cause;
    }
    Damage::new(path.to_owned(), range.start, format!("a block is unreadable: {cause}")).into()
}

/// The identity file of the log directory that holds `path`.
fn witness(fs: &dyn FileSystem, path: &Path) -> Option<FileRef> {
    let names = [META_PROPERTIES, "kelda-identity"];
    let files = path.ancestors().skip(1).take(2).flat_map(|dir| names.map(|name| dir.join(name)));
    files.filter(|file| file != path).find_map(|file| fs.open_uncached(&file).ok())
}

fn is_readable(file: &dyn File) -> bool {
    file.read_at(&mut [0], 0).is_ok()
}

/// As [`File::read_at`], but fills unreadable blocks with bytes that fail every check. Only for
/// callers that verify what they read, or that keep it as evidence.
///
/// # Errors
/// The disk has failed as a whole.
pub fn read_around(
    fs: &dyn FileSystem,
    path: &Path,
    file: &dyn File,
    buf: &mut [u8],
    position: u64,
) -> io::Result<usize> {
    fill(file, buf, position, &|| witness(fs, path).is_some_and(|it| is_readable(&*it)))
}

fn fill(
    file: &dyn File,
    buf: &mut [u8],
    position: u64,
    disk_works: &dyn Fn() -> bool,
) -> io::Result<usize> {
    match file.read_at(buf, position) {
        Err(error) if is_media_error(&error) && disk_works() => {}
        read => return read,
    }
    let end = file.size()?.clamp(position, position + buf.len() as u64);
    let index = |at: u64| usize::try_from(at - position).unwrap_or(usize::MAX);
    let mut at = position;
    while at < end {
        let next = (at + 1).next_multiple_of(BLOCK_BYTES).min(end);
        let block = &mut buf[index(at)..index(next)];
        if file.read_at(block, at).is_err() {
            let is_disk_working = disk_works();
            match file.read_at(block, at) {
                Err(error) if is_media_error(&error) && is_disk_working => block.fill(FILLER),
                read => drop(read?),
            }
        }
        at = next;
    }
    Ok(index(end))
}

/// Opens a file, bypassing the page cache, whose reads work like [`read_around`].
pub(crate) fn open(fs: &dyn FileSystem, path: &Path) -> io::Result<FileRef> {
    let file = fs.open_uncached(path)?;
    Ok(match witness(fs, path) {
        Some(witness) => Arc::new(Filled { file, witness }),
        None => file,
    })
}

#[derive(Debug)]
struct Filled {
    file: FileRef,
    witness: FileRef,
}

impl File for Filled {
    fn read_at(&self, buf: &mut [u8], pos: u64) -> io::Result<usize> {
        fill(&*self.file, buf, pos, &|| is_readable(&*self.witness))
    }

    fn fd(&self) -> Option<BorrowedFd<'_>> {
        None
    }

    forward! { file:
        fn read_at_nowait(buf: &mut [u8], pos: u64) -> io::Result<usize>;
        fn is_cached(pos: u64, len: u32) -> bool;
        fn drop_cached(pos: u64) -> io::Result<()>;
        fn write_all_at(chunks: &[Bytes], pos: u64) -> io::Result<()>;
        fn sync_data() -> io::Result<()>;
        fn set_len(len: u64) -> io::Result<()>;
        fn reserve(pos: u64, len: u64) -> io::Result<()>;
        fn size() -> io::Result<u64>;
    }
}
