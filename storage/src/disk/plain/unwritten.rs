//! Reads the part of a file that a failed writeback left without data on the disk.
//!
//! XFS, and ext4 after a remount, return zeros there, which recovery truncates as an unfinished
//! write. Until that remount, ext4 on Linux 7.3 fails the read with EIO. A broker that restarts
//! after the write error would take that for a bad sector, and keep an intact replica offline.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;

use rustix::ioctl::{Opcode, Updater, ioctl, opcode};

/// `FS_IOC_FIEMAP`, whose size leaves out the extents.
const FIEMAP: Opcode = opcode::read_write::<[u64; 4]>(b'f', 11);
/// `FIEMAP_EXTENT_DELALLOC` and `FIEMAP_EXTENT_UNWRITTEN`.
const WITHOUT_DATA: u32 = 0x4 | 0x800;

/// `struct fiemap` with room for one `struct fiemap_extent`.
#[repr(C)]
#[derive(Default)]
struct ExtentMap {
    start: u64,
    length: u64,
    flags: u32,
    found: u32,
    capacity: u32,
    reserved: u32,
    extent_start: u64,
    extent_physical: u64,
    extent_length: u64,
    extent_reserved: [u64; 2],
    extent_flags: u32,
    extent_padding: [u32; 3],
}

/// One `pread`, which may be short. Blocks that were never written read as zeros.
pub(super) fn read_at(file: &File, buf: &mut [u8], pos: u64) -> io::Result<usize> {
    let error = match file.read_at(buf, pos) {
        Err(error) if error.raw_os_error() == Some(libc::EIO) => error,
        result => return result,
    };
    let is_affected = |stat: rustix::fs::StatFs| {
        stat.f_type == libc::EXT4_SUPER_MAGIC || stat.f_type == libc::OVERLAYFS_SUPER_MAGIC
    };
    if !rustix::fs::fstatfs(file).is_ok_and(is_affected) {
        return Err(error);
    }
    let end = file.metadata()?.len().min(pos + buf.len() as u64);
    let Some(unwritten) = first_unwritten(file, pos..end) else { return Err(error) };
    let count = |end: u64| usize::try_from(end - pos).expect("within the buffer");
    if unwritten.start > pos {
        return file.read_at(&mut buf[..count(unwritten.start)], pos);
    }
    buf[..count(unwritten.end)].fill(0);
    Ok(count(unwritten.end))
}

/// The first part of the range for which the disk has no data.
#[allow(unsafe_code, reason = "there is no safe call for this request")]
fn first_unwritten(file: &File, Range { mut start, end }: Range<u64>) -> Option<Range<u64>> {
    while start < end {
        let mut map = ExtentMap { start, length: end - start, capacity: 1, ..ExtentMap::default() };
        // SAFETY: the kernel writes the header and at most `capacity` extents, which `map` holds.
        unsafe { ioctl(file, Updater::<FIEMAP, ExtentMap>::new(&mut map)) }.ok()?;
        let extent = map.extent_start.max(start)..end.min(map.extent_start + map.extent_length);
        if map.found == 0 || extent.is_empty() {
            return None;
        }
        if map.extent_flags & WITHOUT_DATA != 0 {
            return Some(extent);
        }
        start = extent.end;
    }
    None
}
