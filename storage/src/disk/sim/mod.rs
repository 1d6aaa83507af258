//! [`SimDisk`]: a disk in memory with faults, for simulations and power-loss tests.
//!
//! It is a [`FileSystem`], and [`SimDisk::engine`] gives [`Engine`](crate::disk::Engine)s over the same files. All
//! chance comes from one seed. Rules, stricter than any one file system:
//! - Data is unsure until a sync of its file has *ended*. At a power loss each unsynced sector of 512 bytes is kept,
//!   lost, torn, or has what stood there before its last write; an unsynced size is old, new or between.
//! - A direct write is such a write followed by a sync of its own range, so the power can fail between the two.
//! - Names (creations, renames, removals) are unsure until [`FileSystem::sync_dir`] of their directory, also when the
//!   file itself was synced. A rename is whole; changes of one name or file keep their order; others do not.
//! - After a failed sync the data may or may not have arrived, and the next sync does not bring it. Nor does it bring what is
//!   written to the same sectors before the cache has let go of them: ext4 keeps their blocks marked as never written.
//!
//! ```
//! use std::path::Path;
//! use bytes::Bytes;
//! use storage::disk::{FileSystem, OpenMode, sim::{PowerLoss, SimDisk}};
//!
//! let disk = SimDisk::new(7);
//! disk.create_dir_all(Path::new("/d"))?;
//! disk.sync_dir(Path::new("/"))?;
//! let file = disk.open(Path::new("/d/f"), OpenMode::Create)?;
//! disk.sync_dir(Path::new("/d"))?;
//! file.write_all_at(&[Bytes::from_static(b"kept")], 0)?;
//! file.sync_data()?;
//! file.write_all_at(&[Bytes::from_static(b"lost")], 4)?;
//! let after = disk.power_loss(PowerLoss::DropUnsynced);
//! assert!(file.size().is_err(), "old handles are dead");
//! assert_eq!(after.open(Path::new("/d/f"), OpenMode::Read)?.size()?, 4);
//! # std::io::Result::Ok(())
//! ```

mod engine;
mod image;
mod names;
mod rng;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::fmt;
use std::io;
use std::ops::RangeInclusive;
use std::os::fd::BorrowedFd;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use protocol_compat::ids::Timestamp;

pub use engine::SimEngine;

use self::image::{SECTOR, SyncPoint};
use self::names::{Ino, Tree};
use self::rng::Rng;
use super::volume::Volume;
use super::{DirEntry, File, FileRef, FileSystem, OpenFiles, OpenMode};
use crate::failure::sync_error;
use crate::format::journal::{BLOCK, aligned_start};

/// Largest file: keeps a wild position from taking all memory.
const FILE_BYTES_MAX: u64 = 1 << 32;

/// What a power loss does to unsynced data and names.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PowerLoss {
    /// Nothing unsynced survives.
    DropUnsynced,
    /// All of it survives.
    KeepUnsynced,
    /// All survives, except that each file's last write is torn.
    TearLastWrite,
    /// Each sector and name has its own luck.
    Random,
}

/// Kinds of calls that a [`Fault`] can hit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Call {
    /// Opening, creating.
    Open,
    /// Reads.
    Read,
    /// Writes.
    Write,
    /// [`File::sync_data`] and [`FileSystem::sync_dir`].
    Sync,
    /// Changes of the size, reservations.
    SetLen,
    /// Renames (the path is the old one).
    Rename,
    /// Removals.
    Remove,
}

/// An error to come.
#[derive(Clone, Debug)]
pub struct Fault {
    /// Which calls.
    pub call: Call,
    /// Only paths that contain this; empty for all. A file keeps the path it was opened with.
    pub path_part: String,
    /// So many matching calls pass first.
    pub after: u32,
    /// So many fail then; `u32::MAX` for all.
    pub times: u32,
    /// With this errno (`libc::EIO`, `libc::ENOSPC`).
    pub errno: i32,
}

/// How many [`reap`](crate::disk::Engine::reap)s an operation of a [`SimEngine`] takes, drawn anew for each.
/// All zero (the default): operations end within [`flush`](crate::disk::Engine::flush).
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Latency {
    /// Of writes.
    pub write: RangeInclusive<u32>,
    /// Of syncs.
    pub sync: RangeInclusive<u32>,
    /// Of reads.
    pub read: RangeInclusive<u32>,
}

impl Default for Latency {
    fn default() -> Self {
        Self { write: 0..=0, sync: 0..=0, read: 0..=0 }
    }
}

/// What runs at a preemption point: see [`SimDisk::preempt_with`].
struct Preemption(Box<dyn FnMut() + Send>);

impl fmt::Debug for Preemption {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Preemption")
    }
}

/// A simulated disk. Clones are the same disk.
#[derive(Clone, Debug)]
pub struct SimDisk {
    state: Arc<Mutex<State>>,
    open_files: Arc<OpenFiles>,
}

impl SimDisk {
    /// An empty disk.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self::with(Tree::new(), Rng::new(seed), None, 0)
    }

    fn with(tree: Tree, rng: Rng, capacity: Option<u64>, boot: u64) -> Self {
        Self {
            state: Arc::new(Mutex::new(State {
                tree,
                rng,
                locked: BTreeSet::new(),
                capacity,
                full_errno: libc::ENOSPC,
                small_read_bytes: super::SMALL_READ_BYTES,
                boot,
                faults: Vec::new(),
                latency: Latency::default(),
                changes: 0,
                off_at: None,
                off: false,
                preemption: None,
                transfers: None,
            })),
            open_files: Arc::default(),
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// An engine over this disk.
    #[must_use]
    pub fn engine(&self) -> SimEngine {
        SimEngine::new(self.clone())
    }

    /// Bounds the bytes of all files; writes past it fail with `ENOSPC` after what fits.
    pub fn set_capacity(&self, bytes: Option<u64>) {
        self.lock().capacity = bytes;
    }

    /// Makes writes past the capacity fail with `EDQUOT`, and hides the capacity from
    /// [`FileSystem::free_bytes`], as a user's quota does.
    pub fn set_quota(&self, is_quota: bool) {
        self.lock().full_errno = if is_quota { libc::EDQUOT } else { libc::ENOSPC };
    }

    /// The bytes that count against the capacity.
    #[must_use]
    pub fn used_bytes(&self) -> u64 {
        self.lock().tree.space()
    }

    /// Sets how long operations of engines take from now on.
    pub fn set_latency(&self, latency: Latency) {
        self.lock().latency = latency;
    }

    /// Plans an error. Planned errors are asked in the order of their planning; the first that matches decides.
    pub fn inject(&self, fault: Fault) {
        self.lock().faults.push(fault);
    }

    /// Makes the sector at `pos` of a file unreadable, also across restarts: reads fail with `EIO`
    /// until one write covers the sector, or the file is truncated before it.
    ///
    /// # Errors
    /// The file does not exist.
    pub fn add_bad_sector(&self, path: &Path, pos: u64) -> io::Result<()> {
        let tree = &mut self.lock().tree;
        let ino = tree.find(path)?;
        tree.file(ino)?.bad.insert(usize::try_from(pos).unwrap_or(usize::MAX) / SECTOR);
        Ok(())
    }

    /// Whether a file exists at `path` and has an unreadable sector.
    #[must_use]
    pub fn has_bad_sector(&self, path: &Path) -> bool {
        let tree = &mut self.lock().tree;
        tree.find(path).and_then(|ino| tree.file(ino)).is_ok_and(|file| !file.bad.is_empty())
    }

    /// Counts the bytes read from and written to paths that contain `path_part`, until a power loss
    /// or a kill.
    pub fn count_transfers(&self, path_part: &str) {
        self.lock().transfers = Some((path_part.to_owned(), 0));
    }

    /// The bytes that [`SimDisk::count_transfers`] has counted since the last call.
    pub fn take_transferred_bytes(&self) -> u64 {
        self.lock().transfers.as_mut().map_or(0, |(_, bytes)| std::mem::take(bytes))
    }

    /// Makes the kernel's writeback of a file's dirty pages fail now.
    #[cfg(test)]
    pub(crate) fn fail_writeback(&self, path: &Path) {
        let State { tree, rng, .. } = &mut *self.lock();
        if let Ok(file) = tree.find(path).and_then(|ino| tree.file(ino)) {
            file.fail_writeback(rng);
        }
    }

    /// Forgets all planned errors.
    pub fn heal(&self) {
        self.lock().faults.clear();
    }

    /// Calls `other` before each open, listing, rename and removal, except those that `other` itself
    /// makes. A test runs the work of another thread there, which interleaves two jobs
    /// deterministically. The hook ends with a power loss or a kill.
    pub fn preempt_with(&self, other: impl FnMut() + Send + 'static) {
        self.lock().preemption = Some(Preemption(Box::new(other)));
    }

    fn preempt(&self) {
        let Some(mut preemption) = self.lock().preemption.take() else { return };
        (preemption.0)();
        self.lock().preemption = Some(preemption);
    }

    /// Changes so far: writes, syncs, sizes, names. With [`SimDisk::power_off_at`] a test visits each point of a run.
    #[must_use]
    pub fn changes(&self) -> u64 {
        self.lock().changes
    }

    /// Cuts the power within the change number `change` (counted from 0 over the life of this disk): it may happen in
    /// part and fails; all later calls fail. [`SimDisk::power_loss`] then tells what survived.
    pub fn power_off_at(&self, change: u64) {
        self.lock().off_at = Some(change);
    }

    /// Whether the power is off.
    #[must_use]
    pub fn is_off(&self) -> bool {
        self.lock().off
    }

    /// Cuts the power and gives the disk as the next start finds it. Handles, engines and locks of this one are dead:
    /// their calls answer `EIO`.
    #[must_use]
    pub fn power_loss(&self, style: PowerLoss) -> Self {
        let mut state = self.lock();
        state.off = true;
        let State { tree, rng, .. } = &mut *state;
        let tree = tree.survivor(style, rng);
        let seed = rng.next();
        Self::with(tree, Rng::new(seed), state.capacity, state.boot + 1).failing_as(&state)
    }

    /// Kills the process but not the machine: all that was written stays (unsynced data stays unsynced), handles,
    /// engines and locks are dead.
    #[must_use]
    pub fn kill(&self) -> Self {
        let mut state = self.lock();
        state.off = true;
        let seed = state.rng.next();
        Self::with(state.tree.killed(), Rng::new(seed), state.capacity, state.boot)
            .failing_as(&state)
    }

    /// As [`SimDisk::new`]. With an even seed, even a tiny index is treated as a large one.
    #[must_use]
    pub fn varied(seed: u64) -> Self {
        let disk = Self::new(seed);
        disk.lock().small_read_bytes *= seed % 2;
        disk
    }

    fn failing_as(self, earlier: &State) -> Self {
        self.lock().full_errno = earlier.full_errno;
        self.lock().small_read_bytes = earlier.small_read_bytes;
        self
    }

    fn begin_sync(&self, file: &SimFile) -> io::Result<SyncPoint> {
        let mut state = self.lock();
        state.live()?;
        Ok(state.tree.file(file.ino)?.begin_sync())
    }

    fn end_sync(&self, file: &SimFile, point: SyncPoint) -> io::Result<()> {
        let mut state = self.lock();
        let gate = match state.gate(Call::Sync, &file.path) {
            Ok(gate) => gate,
            Err(error) => {
                if !state.off {
                    let State { tree, rng, .. } = &mut *state;
                    tree.file(file.ino)?.fail_sync(rng);
                }
                return Err(error);
            }
        };
        if gate == Gate::Go {
            state.tree.file(file.ino)?.end_sync(point);
        }
        gate.end().and_then(|()| state.tree.file(file.ino)?.take_writeback_error())
    }
}

impl FileSystem for SimDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<FileRef> {
        self.preempt();
        let mut state = self.lock();
        let state = &mut *state;
        state.live()?;
        state.fail(Call::Open, path)?;
        let gate;
        let ino = match state.tree.find(path) {
            Ok(ino) => {
                gate = if mode == OpenMode::Truncate { state.count() } else { Gate::Go };
                ino
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => match mode {
                OpenMode::Read | OpenMode::ReadWrite => return Err(error),
                OpenMode::Create | OpenMode::Truncate => {
                    gate = state.count();
                    state.tree.create(path)?
                }
            },
            Err(error) => return Err(error),
        };
        let file = state.tree.file(ino)?;
        if mode == OpenMode::Truncate {
            file.set_len(0, &mut state.rng);
        }
        gate.end()?;
        file.handles += 1;
        Ok(Arc::new(SimFile {
            disk: self.clone(),
            ino,
            path: path.to_owned(),
            writable: mode != OpenMode::Read,
            is_direct: false,
        }))
    }

    fn open_files(&self) -> Option<&Arc<OpenFiles>> {
        Some(&self.open_files)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<DirEntry>> {
        self.preempt();
        let mut state = self.lock();
        state.live()?;
        state.fail(Call::Open, dir)?;
        let entries = state.tree.list(dir)?;
        Ok(entries
            .into_iter()
            .map(|(name, is_dir, size)| DirEntry { name, is_dir, size })
            .collect())
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        let state = self.lock();
        state.live()?;
        match state.tree.find(path) {
            Ok(_) => Ok(true),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            Err(error) => Err(error),
        }
    }

    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        let mut state = self.lock();
        let gate = state.gate(Call::Open, dir)?;
        state.tree.create_dir_all(dir)?;
        gate.end()
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.preempt();
        let mut state = self.lock();
        let gate = state.gate(Call::Rename, from)?;
        state.tree.rename(from, to)?;
        gate.end()
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.preempt();
        let mut state = self.lock();
        let gate = state.gate(Call::Remove, path)?;
        state.tree.remove_file(path)?;
        gate.end()
    }

    fn remove_dir_all(&self, dir: &Path) -> io::Result<()> {
        let mut state = self.lock();
        let gate = state.gate(Call::Remove, dir)?;
        state.tree.remove_dir_all(dir)?;
        gate.end()
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        let mut state = self.lock();
        let gate = state.gate(Call::Sync, dir)?;
        if gate == Gate::Go {
            state.tree.sync_dir(dir)?;
        }
        gate.end()
    }

    fn open_volume(&self, path: &Path, _: usize) -> Option<Box<dyn Volume>> {
        Some(Box::new(SimVolume { disk: self.clone(), path: path.to_owned() }))
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn Send + Sync>> {
        let mut state = SimDisk::lock(self);
        state.live()?;
        state.fail(Call::Open, path)?;
        let ino = state.tree.create(path)?;
        if !state.locked.insert(ino) {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        Ok(Box::new(SimLock { disk: self.clone(), ino }))
    }

    fn small_read_bytes(&self) -> u64 {
        SimDisk::lock(self).small_read_bytes
    }

    fn page_cache(&self, _: &Path) -> Option<String> {
        Some(SimDisk::lock(self).boot.to_string())
    }

    fn free_bytes(&self, path: &Path) -> io::Result<u64> {
        let state = SimDisk::lock(self);
        state.live()?;
        state.tree.find(path)?;
        Ok(state.free().filter(|_| state.full_errno == libc::ENOSPC).unwrap_or(u64::MAX))
    }

    fn modified(&self, path: &Path) -> io::Result<Timestamp> {
        let state = SimDisk::lock(self);
        state.live()?;
        state.tree.find(path).map(|_| Timestamp(0))
    }
}

#[derive(Debug)]
struct State {
    tree: Tree,
    rng: Rng,
    locked: BTreeSet<Ino>,
    capacity: Option<u64>,
    /// The error of a write past the capacity.
    full_errno: i32,
    small_read_bytes: u64,
    /// Power losses before.
    boot: u64,
    faults: Vec<Fault>,
    latency: Latency,
    changes: u64,
    off_at: Option<u64>,
    off: bool,
    preemption: Option<Preemption>,
    /// A part of the paths whose IO is counted, and the bytes so far.
    transfers: Option<(String, u64)>,
}

/// How a change goes on.
#[must_use]
#[derive(Clone, Copy, PartialEq, Eq)]
enum Gate {
    Go,
    /// The power goes off in the middle: do it in part, promise nothing.
    Cut,
}

impl Gate {
    fn end(self) -> io::Result<()> {
        match self {
            Self::Go => Ok(()),
            Self::Cut => Err(power_is_off()),
        }
    }
}

fn power_is_off() -> io::Error {
    io::Error::from_raw_os_error(libc::EIO)
}

impl State {
    fn live(&self) -> io::Result<()> {
        if self.off { Err(power_is_off()) } else { Ok(()) }
    }

    /// Asks the planned errors.
    fn fail(&mut self, call: Call, path: &Path) -> io::Result<()> {
        for fault in &mut self.faults {
            if fault.call != call
                || fault.times == 0
                || !path.to_string_lossy().contains(&fault.path_part)
            {
                continue;
            }
            if fault.after > 0 {
                fault.after -= 1;
                continue;
            }
            if fault.times != u32::MAX {
                fault.times -= 1;
            }
            let error = io::Error::from_raw_os_error(fault.errno);
            return Err(if call == Call::Sync { sync_error(error) } else { error });
        }
        Ok(())
    }

    fn count_transfer(&mut self, path: &Path, len: usize) {
        if let Some((part, bytes)) = &mut self.transfers
            && path.to_string_lossy().contains(part.as_str())
        {
            *bytes += len as u64;
        }
    }

    fn count(&mut self) -> Gate {
        let change = self.changes;
        self.changes += 1;
        if self.off_at.is_some_and(|at| change >= at) {
            self.off = true;
            Gate::Cut
        } else {
            Gate::Go
        }
    }

    /// Before each change.
    fn gate(&mut self, call: Call, path: &Path) -> io::Result<Gate> {
        self.live()?;
        self.fail(call, path)?;
        Ok(self.count())
    }

    fn free(&self) -> Option<u64> {
        self.capacity.map(|capacity| capacity.saturating_sub(self.tree.space()))
    }
}

/// The whole disk. A fault hits its sync as it hits that of the file at `path`.
struct SimVolume {
    disk: SimDisk,
    path: PathBuf,
}

impl Volume for SimVolume {
    fn contains(&self, _: &Path) -> bool {
        true
    }

    fn sync(&self) -> io::Result<()> {
        let mut state = self.disk.lock();
        state.gate(Call::Sync, &self.path)?.end()?;
        state.tree.sync_all();
        Ok(())
    }
}

struct SimLock {
    disk: SimDisk,
    ino: Ino,
}

impl Drop for SimLock {
    fn drop(&mut self) {
        self.disk.lock().locked.remove(&self.ino);
    }
}

/// An open file of a [`SimDisk`].
struct SimFile {
    disk: SimDisk,
    ino: Ino,
    path: PathBuf,
    writable: bool,
    is_direct: bool,
}

impl fmt::Debug for SimFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SimFile").field("path", &self.path).finish_non_exhaustive()
    }
}

impl Drop for SimFile {
    fn drop(&mut self) {
        if let Ok(file) = self.disk.lock().tree.file(self.ino) {
            file.handles -= 1;
        }
    }
}

impl SimFile {
    fn is_readable(&self, pos: u64, len: usize) -> bool {
        self.disk.lock().tree.file(self.ino).ok().is_none_or(|file| file.is_readable(pos, len))
    }

    fn check_writable(&self) -> io::Result<()> {
        if self.writable { Ok(()) } else { Err(io::Error::from_raw_os_error(libc::EBADF)) }
    }
}

impl File for SimFile {
    fn read_at(&self, buf: &mut [u8], pos: u64) -> io::Result<usize> {
        let mut state = self.disk.lock();
        state.live()?;
        state.fail(Call::Read, &self.path)?;
        let file = state.tree.file(self.ino)?;
        if !file.is_readable(pos, buf.len()) {
            return Err(io::Error::from_raw_os_error(libc::EIO));
        }
        let data = &file.live;
        let start = usize::try_from(pos).map_or(data.len(), |pos| pos.min(data.len()));
        let count = buf.len().min(data.len() - start);
        buf[..count].copy_from_slice(&data[start..start + count]);
        state.count_transfer(&self.path, count);
        Ok(count)
    }

    fn is_cached(&self, pos: u64, len: u32) -> bool {
        self.is_readable(pos, len as usize)
    }

    fn drop_cached(&self, pos: u64) -> io::Result<()> {
        let mut state = self.disk.lock();
        state.live()?;
        state.tree.file(self.ino)?.drop_cached(pos);
        Ok(())
    }

    /// As [`File::read_at`]: only a bad sector is not in memory.
    fn read_at_nowait(&self, buf: &mut [u8], pos: u64) -> io::Result<usize> {
        if !self.is_readable(pos, buf.len()) {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        self.read_at(buf, pos)
    }

    fn write_all_at(&self, chunks: &[Bytes], pos: u64) -> io::Result<()> {
        self.check_writable()?;
        let is_aligned = |it: &Bytes| aligned_start(it) == 0 && it.len().is_multiple_of(BLOCK);
        if self.is_direct && !(pos.is_multiple_of(BLOCK as u64) && chunks.iter().all(is_aligned)) {
            return Err(io::Error::from_raw_os_error(libc::EINVAL));
        }
        let mut data = chunks.concat();
        let end = pos.checked_add(data.len() as u64).filter(|&end| end <= FILE_BYTES_MAX);
        if end.is_none() {
            return Err(io::Error::from_raw_os_error(libc::EFBIG));
        }
        let pos = usize::try_from(pos).expect("below the largest file");
        let mut state = self.disk.lock();
        let gate = state.gate(Call::Write, &self.path)?;
        if gate == Gate::Cut {
            let part = state.rng.below(data.len() as u64 + 1);
            data.truncate(usize::try_from(part).expect("below a length"));
        }
        state.count_transfer(&self.path, data.len());
        let mut full = false;
        if let Some(free) = state.free() {
            let file = state.tree.file(self.ino)?;
            let limit = usize::try_from(file.space() + free).unwrap_or(usize::MAX);
            if pos + data.len() > limit {
                data.truncate(limit.saturating_sub(pos));
                full = true;
            }
        }
        let State { tree, rng, .. } = &mut *state;
        tree.file(self.ino)?.write(pos, &data, rng);
        gate.end()?;
        if self.is_direct && !full {
            state.gate(Call::Sync, &self.path)?.end()?;
            state.tree.file(self.ino)?.sync_range(pos..pos + data.len());
        }
        if full { Err(io::Error::from_raw_os_error(state.full_errno)) } else { Ok(()) }
    }

    fn is_synchronous(&self) -> bool {
        self.is_direct
    }

    fn open_direct(&self) -> Option<FileRef> {
        let (disk, ino, path) = (self.disk.clone(), self.ino, self.path.clone());
        let mut state = self.disk.lock();
        state.live().and_then(|()| state.fail(Call::Open, &path)).ok()?;
        state.tree.file(ino).ok()?.handles += 1;
        Some(Arc::new(Self { disk, ino, path, writable: true, is_direct: true }))
    }

    fn sync_data(&self) -> io::Result<()> {
        let point = self.disk.begin_sync(self)?;
        self.disk.end_sync(self, point)
    }

    fn check_writeback(&self) -> io::Result<()> {
        let mut state = self.disk.lock();
        state.live()?;
        state.fail(Call::Sync, &self.path)?;
        state.tree.file(self.ino)?.take_writeback_error()
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.check_writable()?;
        if len > FILE_BYTES_MAX {
            return Err(io::Error::from_raw_os_error(libc::EFBIG));
        }
        let mut state = self.disk.lock();
        let gate = state.gate(Call::SetLen, &self.path)?;
        let State { tree, rng, .. } = &mut *state;
        tree.file(self.ino)?.set_len(usize::try_from(len).expect("below the largest file"), rng);
        gate.end()
    }

    fn reserve(&self, pos: u64, len: u64) -> io::Result<()> {
        self.check_writable()?;
        let mut state = self.disk.lock();
        let gate = state.gate(Call::SetLen, &self.path)?;
        let (free, full_errno) = (state.free(), state.full_errno);
        let file = state.tree.file(self.ino)?;
        let end = pos.saturating_add(len);
        if free.is_some_and(|free| end.saturating_sub(file.space()) > free) {
            return Err(io::Error::from_raw_os_error(full_errno));
        }
        file.reserved = file.reserved.max(end);
        gate.end()
    }

    fn size(&self) -> io::Result<u64> {
        let mut state = self.disk.lock();
        state.live()?;
        Ok(state.tree.file(self.ino)?.live.len() as u64)
    }

    fn fd(&self) -> Option<BorrowedFd<'_>> {
        None
    }
}
