//! A disk that drops, reorders and tears unflushed writes at a power cut, and can fail requests.
//!
//! ```text
//! ext4 or XFS -> loop device -> FUSE file (../fuse.rs) -> faults (device.rs) -> memory (cache.rs)
//! ```
//!
//! The loop driver passes a flush on as `fsync`, and a FUA write as a write and a flush. Each
//! power-on gets a new loop device, so the kernel remembers nothing from before the cut.

mod cache;
mod device;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use tempfile::TempDir;

use self::cache::Cache;
use self::device::Device;
pub use self::device::DiskRequest;
use super::{FileSystem, fuse, run};

const LIMIT: Duration = Duration::from_secs(60);

/// A mounted file system on a disk with a volatile write cache. Unmounted when dropped.
pub struct VolatileDisk {
    kind: FileSystem,
    options: String,
    device: Arc<Device>,
    mount: PathBuf,
    folder: TempDir,
}

impl VolatileDisk {
    /// Makes an ext4 or XFS disk. `seed` decides what its cuts and failed writes keep. Without
    /// root, loop devices or FUSE, it reports the test as skipped and returns `None`.
    ///
    /// # Errors
    /// The file system cannot be made or mounted.
    pub fn new(kind: FileSystem, mebibytes: usize, seed: u64) -> Result<Option<Self>> {
        Self::with_options(kind, mebibytes, seed, "defaults")
    }

    /// As [`Self::new`], with these mount options.
    ///
    /// # Errors
    /// The file system cannot be made or mounted.
    pub fn with_options(
        kind: FileSystem,
        mebibytes: usize,
        seed: u64,
        options: &str,
    ) -> Result<Option<Self>> {
        if !fuse::is_available(kind) {
            return Ok(None);
        }
        let folder = TempDir::with_prefix("kelda-disk-")?;
        let mount = folder.path().join("mount");
        fs::create_dir(&mount)?;
        let device = Arc::new(Device::new(Cache::new(mebibytes << 20, seed)));
        let disk = Self { kind, options: options.to_owned(), device, mount, folder };
        disk.attach(|device| disk.format(device).and_then(|()| disk.mount(device)))?;
        Ok(Some(disk))
    }

    /// Where it is mounted.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.mount
    }

    /// Until the next cut, fails each request for which `fault` returns true. No other request
    /// completes while `fault` runs, and it must not use any file descriptor.
    pub fn fail(&self, fault: impl FnMut(DiskRequest<'_>) -> bool + Send + 'static) {
        self.device.set_fault(Box::new(fault));
    }

    /// The number of requests that [`Self::fail`] has failed since the last power-on.
    #[must_use]
    pub fn failed(&self) -> usize {
        self.device.failed()
    }

    /// Cuts the power, and restores it. No request completes while `freeze` runs, which must keep
    /// the disk's users from acting on the errors that follow. `kill` must end those users.
    /// Returns the number of sectors that lost a write.
    ///
    /// # Errors
    /// The file system cannot be mounted again.
    pub fn power_cycle<T>(
        &mut self,
        users: &mut T,
        freeze: impl FnOnce(&mut T),
        kill: impl FnOnce(&mut T),
    ) -> Result<usize> {
        self.device.cut();
        // A process that waits for the disk cannot be killed, so a panic must release it too.
        let frozen = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| freeze(users)));
        let mut cache = self.device.remove().context("an earlier power cycle failed")?;
        frozen.unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        kill(users);
        // A killed process's ring gives up its files a little later.
        run(Command::new("umount").arg("--lazy").arg(&self.mount), LIMIT)?;
        // Removing the mount point also unmounts the copies that other mount namespaces hold.
        fs::remove_dir(&self.mount).and_then(|()| fs::create_dir(&self.mount))?;
        let lost = cache.lose_power();
        self.device = Arc::new(Device::new(cache));
        self.attach(|device| self.mount(device))?;
        Ok(lost)
    }

    /// Runs `action` with a new loop device.
    fn attach(&self, action: impl FnOnce(&str) -> Result<()>) -> Result<()> {
        fuse::attach(self.device.clone(), self.folder.path(), |device| {
            fuse::set_cache_mode(device, "write back").and_then(|()| action(device))
        })
    }

    fn format(&self, device: &str) -> Result<()> {
        let (program, options): (_, &[_]) = match self.kind {
            // The block size of a large disk, and no initialisation in the background.
            FileSystem::Ext4 => {
                ("mkfs.ext4", &["-b", "4096", "-m", "0", "-E", "nodiscard,lazy_itable_init=0"])
            }
            FileSystem::Xfs => ("mkfs.xfs", &["-K"]),
            other => bail!("{other:?} needs no disk"),
        };
        run(Command::new(program).arg("-q").args(options).arg(device), LIMIT).map(drop)
    }

    fn mount(&self, device: &str) -> Result<()> {
        let mut mount = Command::new("mount");
        if self.kind == FileSystem::Xfs {
            // The file system from before the cut may still be open on its removed device.
            mount.args(["-o", "nouuid"]);
        }
        run(mount.args(["-o", &self.options, device]).arg(&self.mount), LIMIT).map(drop)
    }
}

impl Drop for VolatileDisk {
    fn drop(&mut self) {
        // Also while a broker that is about to be killed still holds it.
        Command::new("umount").arg("--lazy").arg(&self.mount).output().ok();
        self.device.remove();
    }
}
