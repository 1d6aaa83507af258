//! One sync of a whole file system (`syncfs`), in place of the syncs of many small files.

use std::fs::{self, File};
use std::io;
use std::os::fd::{AsRawFd, BorrowedFd};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;

use rustix::fs::StatVfsMountFlags;

const EXT4: i128 = 0xef53;
/// ext4 and XFS. Other file systems may ignore `syncfs`, or hide its errors.
pub(super) const LOCAL_FILE_SYSTEMS: [i128; 2] = [EXT4, 0x5846_5342];
/// `syncfs` reports the errors of both data and metadata from this Linux release on.
const KERNEL_MIN: (u32, u32) = (5, 17);
/// The sync also writes what the jobs did not touch, which delays them and other writers. This much
/// costs less than the syncs of one job.
pub(crate) const DIRTY_KIB_PER_JOB: u64 = 256;

/// A file system that can be synced as a whole.
pub trait Volume {
    /// Whether the file or directory is on this file system.
    fn contains(&self, path: &Path) -> bool;

    /// Makes all completed writes and all names durable.
    ///
    /// # Errors
    /// The writeback of some file has failed since the previous call. The first call may report a
    /// failure of any age.
    fn sync(&self) -> io::Result<()>;
}

pub(super) struct PlainVolume {
    /// Any regular file of the file system.
    file: File,
    device: u64,
    is_ext4: bool,
}

impl PlainVolume {
    /// See [`super::FileSystem::open_volume`].
    pub(super) fn open(path: &Path, jobs: usize) -> Option<Self> {
        let read = |path| fs::read_to_string(path).ok();
        if !is_worthwhile(&read("/proc/sys/kernel/osrelease")?, &read("/proc/meminfo")?, jobs)? {
            return None;
        }
        let file = File::open(path).ok()?;
        let kind = rustix::fs::fstatfs(&file).ok()?.f_type.into();
        let device = file.metadata().ok()?.dev();
        LOCAL_FILE_SYSTEMS.contains(&kind).then_some(Self { file, device, is_ext4: kind == EXT4 })
    }
}

/// `None` if a text cannot be parsed.
fn is_worthwhile(release: &str, meminfo: &str, jobs: usize) -> Option<bool> {
    let mut numbers = release.split(|it: char| !it.is_ascii_digit()).map(|it| it.parse().ok());
    let kernel: (u32, u32) = (numbers.next()??, numbers.next()??);
    let kib = |name| {
        let value = meminfo.lines().find_map(|line| line.strip_prefix(name))?;
        value.split_whitespace().next()?.parse::<u64>().ok()
    };
    let dirty_kib = kib("Dirty:")? + kib("Writeback:")?;
    Some(kernel >= KERNEL_MIN && dirty_kib <= jobs as u64 * DIRTY_KIB_PER_JOB)
}

impl Volume for PlainVolume {
    fn contains(&self, path: &Path) -> bool {
        fs::metadata(path).is_ok_and(|it| it.dev() == self.device)
    }

    fn sync(&self) -> io::Result<()> {
        rustix::fs::syncfs(&self.file)?;
        // That call may flush the device's cache too early (ext4 without a journal) or not at all
        // (XFS with a clean log). These calls always flush it.
        let flush = if self.is_ext4 { rustix::fs::syncfs } else { rustix::fs::fdatasync };
        flush(&self.file)?;
        // On older kernels, `syncfs` succeeds although the file system has become read-only after
        // an error, or ext4 has shut down. A read fails after such a shutdown.
        if rustix::fs::fstatvfs(&self.file)?.f_flag.contains(StatVfsMountFlags::RDONLY) {
            return Err(io::Error::from_raw_os_error(libc::EROFS));
        }
        self.file.read_at(&mut [0], 0).map(drop)
    }
}

/// Waits for a file's writeback, and returns the error that `fdatasync` would report for it.
/// `None` if a sandbox refuses the system call.
#[allow(unsafe_code, reason = "rustix lacks this system call")]
pub(super) fn await_writeback(file: BorrowedFd<'_>) -> Option<io::Result<()>> {
    // SAFETY: the call takes only numbers, and the descriptor is open.
    if unsafe { libc::sync_file_range(file.as_raw_fd(), 0, 0, libc::SYNC_FILE_RANGE_WAIT_BEFORE) }
        == 0
    {
        return Some(Ok(()));
    }
    let error = io::Error::last_os_error();
    (!matches!(error.raw_os_error(), Some(libc::ENOSYS | libc::EPERM))).then_some(Err(error))
}

#[cfg(test)]
mod tests {
    use std::os::fd::AsFd;

    use super::*;

    #[test]
    fn a_check_of_the_writeback_passes_on_the_kernels_result() {
        let file = tempfile::tempfile().expect("a file");
        file.write_all_at(b"records", 0).expect("written");
        assert!(matches!(await_writeback(file.as_fd()), Some(Ok(()))));
        let (pipe, _) = io::pipe().expect("a pipe");
        assert!(matches!(await_writeback(pipe.as_fd()), Some(Err(_))));
    }

    #[test]
    fn an_old_kernel_or_much_dirty_data_rules_out_a_sync_of_everything() {
        let meminfo =
            "MemFree: 9 kB\nDirty:     2000 kB\nWriteback:   560 kB\nWritebackTmp: 7 kB\n";
        assert_eq!(is_worthwhile("6.1.0-18-amd64\n", meminfo, 10), Some(true));
        assert_eq!(is_worthwhile("6.1.0-18-amd64\n", meminfo, 9), Some(false));
        assert_eq!(is_worthwhile("5.15.0\n", meminfo, 10), Some(false));
        assert_eq!(is_worthwhile("5.17-rc1\n", meminfo, 10), Some(true));
        assert_eq!(is_worthwhile("6.1.0\n", "", 10), None);
    }
}
