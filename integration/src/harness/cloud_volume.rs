//! A model of a rented volume: XFS on a disk in memory with a latency, and with limits on bytes and
//! operations a second that reads and writes share. Like such a volume, it has no volatile cache.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use anyhow::Result;
use tempfile::TempDir;

use super::fuse::{self, Disk};
use super::{FileSystem, run};

const LIMIT: Duration = Duration::from_secs(60);
const LATENCY: Duration = Duration::from_micros(700);
/// An idle volume saves up the allowance of this time.
const BURST: Duration = Duration::from_millis(50);
/// A larger request counts as several operations.
const OPERATION_BYTES: usize = 256 << 10;

struct State {
    contents: Vec<u8>,
    latency: Duration,
    /// For bytes and operations: the total so far, and when the limit has paid for it.
    used: [(u64, Instant); 2],
}

struct Throttled {
    limits: [f64; 2],
    state: Mutex<State>,
}

impl Throttled {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Disk for Throttled {
    fn size(&self) -> usize {
        self.lock().contents.len()
    }

    fn read(&self, position: usize, size: usize) -> Option<Vec<u8>> {
        self.lock().contents.get(position..position + size).map(<[u8]>::to_vec)
    }

    fn write(&self, position: usize, bytes: &[u8]) -> bool {
        let mut state = self.lock();
        let range = state.contents.get_mut(position..position + bytes.len());
        range.map(|it| it.copy_from_slice(bytes)).is_some()
    }

    fn flush(&self) -> bool {
        true
    }

    fn completes_at(&self, size: usize) -> Option<Instant> {
        let (now, mut state) = (Instant::now(), self.lock());
        let amounts = [size, size.div_ceil(OPERATION_BYTES)];
        let mut start = now;
        for (((total, paid_at), amount), limit) in
            state.used.iter_mut().zip(amounts).zip(self.limits)
        {
            *total += amount as u64;
            *paid_at = (*paid_at).max(now - BURST) + Duration::from_secs_f64(amount as f64 / limit);
            start = start.max(*paid_at);
        }
        Some(start + state.latency)
    }
}

/// A mounted volume. Unmounted when dropped.
pub struct CloudVolume {
    disk: Arc<Throttled>,
    /// The loop device.
    device: String,
    mount: PathBuf,
    _folder: TempDir,
}

impl CloudVolume {
    /// Makes a volume, which takes memory as it is written. Without root, loop devices or FUSE, it
    /// reports the test as skipped and returns `None`.
    ///
    /// # Errors
    /// The file system cannot be made or mounted.
    pub fn new(gibibytes: usize, mebibytes_a_second: u32, iops: u32) -> Result<Option<Self>> {
        if !fuse::is_available(FileSystem::Xfs) {
            return Ok(None);
        }
        let folder = TempDir::with_prefix("kelda-volume-")?;
        let mount = folder.path().join("mount");
        fs::create_dir(&mount)?;
        let state = State {
            contents: vec![0; gibibytes << 30],
            latency: LATENCY,
            used: [(0, Instant::now()); 2],
        };
        let limits = [f64::from(mebibytes_a_second) * f64::from(1 << 20), iops.into()];
        let disk = Arc::new(Throttled { limits, state: Mutex::new(state) });
        let device = fuse::attach(disk.clone(), folder.path(), |device| {
            run(Command::new("mkfs.xfs").args(["-qK", device]), LIMIT)?;
            run(Command::new("mount").args(["-o", "noatime", device]).arg(&mount), LIMIT)?;
            Ok(device.to_owned())
        })?;
        let volume = Self { disk, device, mount, _folder: folder };
        fuse::set_cache_mode(&volume.device, "write through")?;
        Ok(Some(volume))
    }

    /// Where it is mounted.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.mount
    }

    /// The bytes and the operations a second that it allows.
    #[must_use]
    pub fn limits(&self) -> [f64; 2] {
        self.disk.limits
    }

    /// The bytes and the operations so far.
    #[must_use]
    pub fn used(&self) -> [f64; 2] {
        self.disk.lock().used.map(|(total, _)| total as f64)
    }

    /// Adds this time to each further read and write.
    pub(crate) fn set_delay(&self, delay: Duration) {
        self.disk.lock().latency = LATENCY + delay;
    }

    /// Makes writers wait while the page cache has this much for the volume.
    ///
    /// # Errors
    /// Linux is older than 6.2.
    pub fn limit_dirty_bytes(&self, bytes: u64) -> Result<()> {
        self.set_writeback("max_bytes", &bytes.to_string())?;
        self.set_writeback("strict_limit", "1")
    }

    fn set_writeback(&self, name: &str, value: &str) -> Result<()> {
        let device = self.device.trim_start_matches("/dev/");
        Ok(fs::write(format!("/sys/block/{device}/bdi/{name}"), value)?)
    }
}

impl Drop for CloudVolume {
    fn drop(&mut self) {
        // The loop device keeps its settings for its next user.
        self.set_writeback("strict_limit", "0").ok();
        self.set_writeback("max_ratio", "100").ok();
        fuse::set_cache_mode(&self.device, "write back").ok();
        Command::new("umount").arg("--lazy").arg(&self.mount).output().ok();
    }
}
