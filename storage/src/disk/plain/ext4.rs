//! Detects a sync that succeeded although ext4 has aborted its journal.
//!
//! A file's size and new extents are durable when their jbd2 transaction commits. If a write or
//! flush of that commit fails, jbd2 aborts, and reports the error only to the syncs that already
//! wait for it. A later `fsync`, `fdatasync`, `syncfs` or `O_DSYNC` write finds the transaction
//! finished and succeeds, and the data is gone at the next mount.
//!
//! ext4 notices the abort only when something starts a transaction, so `statvfs`, an empty write
//! and a second sync all miss it. The removal of an extended attribute that does not exist starts
//! one and changes nothing. It is applied to the file's directory, because it takes the inode's
//! lock: on the file itself, it halved the rate of concurrent direct writes.

use std::cell::RefCell;
use std::ffi::{CStr, CString};
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use rustix::fs::{AtFlags, StatVfsMountFlags, StatxFlags};
use rustix::io::Errno;

use crate::disk::volume::Volume;

/// No file has this attribute.
pub(in crate::disk) const ABSENT_ATTRIBUTE: &CStr = c"user.kelda.absent";

/// Call after a sync or a synchronous write of the file has succeeded. May block.
///
/// # Errors
/// The journal has aborted, so that success may be false.
pub(in crate::disk) fn check_file(file: BorrowedFd<'_>) -> io::Result<()> {
    if !may_have_journal(file) {
        return Ok(());
    }
    match directory_of(file).map(|dir| rustix::fs::removexattr(dir, ABSENT_ATTRIBUTE)) {
        Some(Err(Errno::NODATA)) => Ok(()),
        // Also if the directory is gone, or `/proc` is not mounted.
        _ => check_inode(file),
    }
}

/// As [`check_file`], after the sync of a directory.
pub(super) fn check_directory(dir: BorrowedFd<'_>) -> io::Result<()> {
    if may_have_journal(dir) { check_inode(dir) } else { Ok(()) }
}

fn check_inode(inode: BorrowedFd<'_>) -> io::Result<()> {
    let is_read_only = |stat: rustix::fs::StatVfs| stat.f_flag.contains(StatVfsMountFlags::RDONLY);
    match rustix::fs::fremovexattr(inode, ABSENT_ATTRIBUTE) {
        // Mounted so, or remounted after an abort that ext4 has noticed and a sync now reports.
        Err(Errno::ROFS) if rustix::fs::fstatvfs(inode).is_ok_and(is_read_only) => {
            Ok(rustix::fs::fdatasync(inode)?)
        }
        Err(error @ (Errno::ROFS | Errno::IO)) => Err(error.into()),
        // A sandbox that refuses the call must not take the log directory offline.
        _ => Ok(()),
    }
}

/// Whether the file is on ext4 with a journal, or on overlayfs, which hides what is below it.
pub(in crate::disk) fn may_have_journal(file: BorrowedFd<'_>) -> bool {
    thread_local! {
        /// The answer for each device, because `statfs` blocks on some file systems.
        static DEVICES: RefCell<Vec<((u32, u32), bool)>> = const { RefCell::new(Vec::new()) };
    }
    let ask = |device: Option<(u32, u32)>| {
        let kind = rustix::fs::fstatfs(file).ok()?.f_type;
        let is_ext4 = kind == libc::EXT4_SUPER_MAGIC;
        Some(kind == libc::OVERLAYFS_SUPER_MAGIC || is_ext4 && !device.is_some_and(lacks_journal))
    };
    let flags = AtFlags::EMPTY_PATH | AtFlags::STATX_DONT_SYNC;
    let Ok(stat) = rustix::fs::statx(file, c"", flags, StatxFlags::empty()) else {
        return ask(None).unwrap_or(true);
    };
    let device = (stat.stx_dev_major, stat.stx_dev_minor);
    DEVICES.with_borrow_mut(|devices| {
        let known = devices.iter().find(|(known, _)| *known == device).map(|(_, answer)| *answer);
        let learn = || ask(Some(device)).inspect(|answer| devices.push((device, *answer)));
        known.or_else(learn).unwrap_or(true)
    })
}

/// Whether `/sys` says that the ext4 on this device has no journal.
fn lacks_journal((major, minor): (u32, u32)) -> bool {
    let task = || {
        let device = std::fs::read_link(format!("/sys/dev/block/{major}:{minor}")).ok()?;
        let path = Path::new("/sys/fs/ext4").join(device.file_name()?).join("journal_task");
        std::fs::read_to_string(path).ok()
    };
    task().is_some_and(|task| task.trim() == "<none>")
}

/// The directory that holds the file now, also after a rename. Does not block.
pub(in crate::disk) fn directory_of(file: BorrowedFd<'_>) -> Option<CString> {
    let path = std::fs::read_link(format!("/proc/self/fd/{}", file.as_raw_fd())).ok()?;
    CString::new(path.parent()?.as_os_str().as_bytes()).ok()
}

/// A volume whose syncs are followed by [`check_file`].
pub(super) struct CheckedVolume<V> {
    pub(super) volume: V,
    /// Any file of the volume.
    pub(super) file: std::fs::File,
}

impl<V: Volume> Volume for CheckedVolume<V> {
    fn contains(&self, path: &Path) -> bool {
        self.volume.contains(path)
    }

    fn sync(&self) -> io::Result<()> {
        self.volume.sync().and_then(|()| check_file(self.file.as_fd()))
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn the_check_follows_a_renamed_directory_and_passes_without_one() {
        let root = tempfile::tempdir().expect("a directory");
        let root = root.path().canonicalize().expect("a path");
        let (old, new) = (root.join("old"), root.join("new"));
        fs::create_dir(&old).expect("created");
        let file = fs::File::create(old.join("file")).expect("created");
        fs::rename(&old, &new).expect("renamed");
        let found = directory_of(file.as_fd()).expect("a directory");
        assert_eq!(found.as_bytes(), new.as_os_str().as_bytes());
        assert!(check_file(file.as_fd()).is_ok());
        fs::remove_dir_all(&new).expect("removed");
        assert!(check_file(file.as_fd()).is_ok());
    }
}
