//! A small file system whose bytes and inodes a test measures and uses up.
//!
//! Unlike a [`super::LoopDisk`], it has a chosen number of inodes and never fails.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, bail};
use rustix::fs::{FallocateFlags, fallocate, statvfs};
use tempfile::TempDir;

use super::skip::{root_can, skip};
use super::{FileSystem, run};

const LIMIT: Duration = Duration::from_secs(60);
const BLOCK_BYTES: usize = 4096;
/// The default of `kelda.low.space.bytes` is this fraction of a small disk.
const MARK_DIVISOR: u64 = 20;

/// A mounted ext4, XFS or tmpfs. Unmounted when dropped.
#[derive(Debug)]
pub struct Volume {
    mount: PathBuf,
    _folder: TempDir,
}

impl Volume {
    /// Creates a volume, or reports the test as skipped and returns `None`. ext4 gets 1,024 inodes.
    /// XFS gets its minimum of about 20 per MiB, and needs 300 MiB.
    pub fn new(kind: FileSystem, mebibytes: u64) -> Result<Option<Self>> {
        if !root_can("unshare", &["--mount", "losetup", "--find"]) {
            skip("needs root and a loop device");
            return Ok(None);
        }
        if kind == FileSystem::Xfs
            && !fs::read_to_string("/proc/filesystems")?.contains("xfs")
            && !root_can("modprobe", &["xfs"])
        {
            skip("the kernel has no xfs");
            return Ok(None);
        }
        let folder = TempDir::with_prefix("kelda-volume-")?;
        let (image, path) = (folder.path().join("image"), folder.path().join("mount"));
        fs::create_dir(&path)?;
        let format = |program: &str, options: &str| {
            File::create(&image)?.set_len(mebibytes << 20)?;
            run(Command::new(program).args(options.split(' ')).arg(&image), LIMIT)
        };
        let mut mount = Command::new("mount");
        match kind {
            FileSystem::Ext4 => {
                format("mkfs.ext4", "-q -F -m 0 -b 4096 -N 1024")?;
                mount.args(["-o", "loop"]).arg(&image)
            }
            FileSystem::Xfs => {
                format("mkfs.xfs", "-q -i maxpct=1")?;
                mount.args(["-o", "loop"]).arg(&image)
            }
            FileSystem::Tmpfs => {
                mount.args(["-t", "tmpfs", "-o", &format!("size={mebibytes}m"), "none"])
            }
            FileSystem::Overlay => bail!("a volume cannot be an overlay"),
        };
        run(mount.arg(&path), LIMIT)?;
        let volume = Self { mount: path, _folder: folder };
        fs::create_dir(volume.foreign())?;
        Ok(Some(volume))
    }

    /// The mount point.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.mount
    }

    /// The directory of the files that do not belong to the broker.
    fn foreign(&self) -> PathBuf {
        self.mount.join("foreign")
    }

    /// The free bytes according to the kernel.
    pub fn free_bytes(&self) -> Result<u64> {
        let space = statvfs(&self.mount)?;
        Ok(space.f_bavail * space.f_frsize)
    }

    /// The free inodes according to the kernel.
    pub(crate) fn free_inodes(&self) -> Result<u64> {
        Ok(statvfs(&self.mount)?.f_favail)
    }

    /// The free bytes below which a broker with default settings rejects producers.
    pub fn mark_bytes(&self) -> Result<u64> {
        let space = statvfs(&self.mount)?;
        Ok(space.f_blocks * space.f_frsize / MARK_DIVISOR)
    }

    /// The counterpart of [`Self::mark_bytes`] for inodes.
    pub(crate) fn mark_inodes(&self) -> Result<u64> {
        Ok(statvfs(&self.mount)?.f_files / MARK_DIVISOR)
    }

    /// Grows a foreign file until at most `bytes` are free, or the file system refuses.
    pub fn leave_bytes(&self, bytes: u64) -> Result<()> {
        let opened = File::options().create(true).append(true).open(self.foreign().join("large"));
        let mut file = opened?;
        // The broker writes meanwhile, and an allocation needs blocks for the file's own extents.
        let mut step = u64::MAX;
        while step >= BLOCK_BYTES as u64 {
            step = step.min(self.free_bytes()?.saturating_sub(bytes));
            if step == 0 {
                return Ok(());
            }
            let allocated = fallocate(&file, FallocateFlags::empty(), file.metadata()?.len(), step);
            if !had_room(allocated.map_err(io::Error::from))? {
                step /= 2;
            }
        }
        // XFS accepts a few buffered writes after it has refused to allocate.
        while self.free_bytes()? > bytes && had_room(file.write_all(&[0; BLOCK_BYTES]))? {}
        Ok(())
    }

    /// Creates empty foreign files until at most `count` inodes are free, or the file system refuses.
    pub(crate) fn leave_inodes(&self, count: u64) -> Result<()> {
        let create = || File::create(self.foreign().join(fastrand::u64(..).to_string())).map(drop);
        while self.free_inodes()? > count && had_room(create())? {}
        Ok(())
    }

    /// Removes all foreign files.
    pub fn remove_foreign_files(&self) -> Result<()> {
        for entry in fs::read_dir(self.foreign())? {
            fs::remove_file(entry?.path())?;
        }
        Ok(())
    }

    /// Resizes a tmpfs while it is in use.
    pub fn resize(&self, mebibytes: u64) -> Result<()> {
        let options = format!("remount,size={mebibytes}m");
        run(Command::new("mount").args(["-o", &options]).arg(&self.mount), LIMIT).map(drop)
    }
}

/// Whether an allocation succeeded. Any failure other than ENOSPC is an error.
fn had_room(result: io::Result<()>) -> io::Result<bool> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::StorageFull => Ok(false),
        other => other.map(|()| true),
    }
}

impl Drop for Volume {
    fn drop(&mut self) {
        // The ring of a killed broker releases its files a little later.
        Command::new("umount").arg("--lazy").arg(&self.mount).status().ok();
    }
}
