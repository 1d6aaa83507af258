//! Large transfers of files that are no logs, past the page cache: filling the cache costs many
//! times the CPU time of a direct transfer, and evicts the logs.
//!
//! Both functions block. They switch the descriptor to `O_DIRECT` meanwhile, so it must not be shared.

use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::FileExt;

use bytes::Bytes;
use rustix::fs::{OFlags, fcntl_setfl, fstatfs};

use super::aligned;
use super::cachestat::cached_pages;
use super::volume::LOCAL_FILE_SYSTEMS;
use crate::format::journal::{BLOCK, aligned_start};

/// A smaller read gains from the kernel's read-ahead.
const BYTES_MIN: usize = 768 << 10;

/// `None` if the transfer is not possible or fails.
fn direct<T>(file: &File, transfer: impl FnOnce() -> io::Result<T>) -> Option<T> {
    // A network file system needs the page cache to hide its latency.
    fstatfs(file).ok().filter(|it| LOCAL_FILE_SYSTEMS.contains(&it.f_type.into()))?;
    fcntl_setfl(file, OFlags::DIRECT).ok()?;
    let result = transfer();
    fcntl_setfl(file, OFlags::empty()).ok()?;
    result.ok()
}

/// Reads a large range; from the page cache only if it is there already. After `None`, an ordinary
/// read gives the bytes or the error.
#[must_use]
pub fn read(file: &File, position: u64, len: usize) -> Option<Bytes> {
    if len < BYTES_MIN {
        return None;
    }
    let skip = usize::try_from(position % BLOCK as u64).ok()?;
    let (start, span) = (position - skip as u64, (skip + len).next_multiple_of(BLOCK));
    let transfer = || aligned::read(span, |buffer| file.read_at(buffer, start));
    let cached = cached_pages(file.as_fd(), position, len as u64).unwrap_or(0);
    let is_cached = cached >= (len / rustix::param::page_size()) as u64;
    let blocks = if is_cached { transfer().ok()? } else { direct(file, transfer)? };
    (blocks.len() >= skip + len).then(|| blocks.slice(skip..skip + len))
}

/// Writes `bytes`; directly if they are large and aligned. They are durable only after a sync.
///
/// # Errors
/// What the disk reports.
pub fn write(file: &File, position: u64, bytes: &[u8]) -> io::Result<()> {
    let transfer = || file.write_all_at(bytes, position);
    let is_suitable = bytes.len() >= BYTES_MIN
        && aligned_start(bytes) == 0
        && (position | bytes.len() as u64).is_multiple_of(BLOCK as u64);
    is_suitable.then(|| direct(file, transfer)).flatten().map_or_else(transfer, Ok)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unaligned_ranges_read_back_what_direct_and_ordinary_writes_stored() {
        let file = tempfile::tempfile().expect("a file");
        let all: Vec<u8> = (0..=250).cycle().take((2 << 20) + 99).collect();
        for (position, piece) in (0..).step_by(1 << 20).zip(all.chunks(1 << 20)) {
            let copy = aligned::copy([piece].into_iter());
            write(&file, position, &copy[..piece.len()]).expect("written");
        }
        let is_local = direct(&file, || Ok(())).is_some();
        for start in [0, 1, 4095, all.len() - BYTES_MIN] {
            let found = read(&file, start as u64, BYTES_MIN);
            assert!(found.map_or(!is_local, |it| it == all[start..][..BYTES_MIN]), "at {start}");
        }
        assert!(read(&file, (all.len() - BYTES_MIN + 1) as u64, BYTES_MIN).is_none());
    }
}
