//! The kernel's counts of what a block device has completed, and of what a thread has asked of it.

use std::cell::Cell;
use std::fs::File;
use std::os::unix::fs::FileExt;

const SECTOR_BYTES: u64 = 512;

/// Totals since the device appeared. They include file system metadata and other programs.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct Counts {
    /// Bytes and operations.
    pub(super) amounts: [u64; 2],
    /// The sum of the requests' latencies.
    pub(super) request_ms: u64,
}

/// The statistics file of a block device. Reading it never waits for the device.
#[derive(Debug)]
pub(super) struct Counters(File);

impl Counters {
    /// `None` without `/sys`, and for a file system that names no block device, such as btrfs or NFS.
    pub(super) fn open(device: u64) -> Option<Self> {
        let (major, minor) = (rustix::fs::major(device), rustix::fs::minor(device));
        File::open(format!("/sys/dev/block/{major}:{minor}/stat")).ok().map(Self)
    }

    pub(super) fn read(&self) -> Option<Counts> {
        let mut line = [0; 512];
        let size = self.0.read_at(&mut line, 0).ok()?;
        parse(str::from_utf8(&line[..size]).ok()?)
    }
}

/// Reads and writes each have four fields: requests, merges, sectors and milliseconds.
fn parse(line: &str) -> Option<Counts> {
    let fields = line.split_whitespace().take(8).map(|it| it.parse().ok());
    let fields: [u64; 8] = fields.collect::<Option<Vec<_>>>()?.try_into().ok()?;
    let both = |at: usize| fields[at].wrapping_add(fields[at + 4]);
    Some(Counts { amounts: [both(2).wrapping_mul(SECTOR_BYTES), both(0)], request_ms: both(3) })
}

/// The bytes that this thread has read from any disk or dirtied since its last call. Reads from
/// the page cache do not count.
#[expect(unsafe_code, reason = "rustix has no getrusage")]
pub(crate) fn take_thread_bytes() -> u64 {
    thread_local!(static SECTORS: Cell<i64> = const { Cell::new(0) });
    // SAFETY: `rusage` consists of integers, and the call writes one such structure.
    let usage = unsafe {
        let mut usage: libc::rusage = std::mem::zeroed();
        libc::getrusage(libc::RUSAGE_THREAD, &raw mut usage);
        usage
    };
    let sectors = usage.ru_inblock.saturating_add(usage.ru_oublock);
    u64::try_from(sectors - SECTORS.replace(sectors)).unwrap_or(0).saturating_mul(SECTOR_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_and_writes_are_added_and_discards_are_not() {
        let line = "  86  14  520  13  32  116  1200  133  0  167  155  11  7  1628  46  26  43\n";
        assert_eq!(parse(line), Some(Counts { amounts: [1720 * 512, 118], request_ms: 146 }));
        assert_eq!([parse("1 2 3 4"), parse("1 2 3 4 5 6 7 x")], [None; 2]);
    }
}
