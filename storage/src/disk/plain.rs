//! Files by ordinary system calls.
//!
//! [`PlainFs`] and [`PlainFile`] serve every engine: the ring works on the same descriptors.
//! [`PlainEngine`] is the engine for kernels that refuse io_uring.
//! Nothing here is cached and nothing is retried but interrupted and short transfers.

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, IoSlice, IoSliceMut};
use std::ops::Range;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock, Mutex, OnceLock, PoisonError};
use std::time::UNIX_EPOCH;

use bytes::{Buf, Bytes};
use protocol_compat::ids::Timestamp;
use rustix::fs::{Advice, AtFlags, FallocateFlags, FlockOperation, StatxFlags, fadvise};
use rustix::io::{Errno, ReadWriteFlags};

use super::cachestat::{cached_pages, resident_pages};
use super::volume::{PlainVolume, Volume, await_writeback};
use super::{DirEntry, File, FileRef, FileSystem, OpenFiles, OpenMode, aligned};
use crate::failure::{is_disk_full, sync_error};
use crate::format::journal::{BLOCK, aligned_start};

mod allocation;
mod engine;
pub(super) mod ext4;
mod unwritten;

use allocation::Allocation;
pub use engine::PlainEngine;

/// Mode of new files: the group may read (backups), others nothing.
const FILE_MODE: u32 = 0o640;
/// Mode of new directories.
const DIR_MODE: u32 = 0o750;
/// Most pieces that Linux takes in one vectored call.
pub(super) const IOV_MAX: usize = 1024;
/// Most bytes of one `pwritev`. The kernel sizes the page-cache folios that a write makes by its length, and large ones
/// may have to be scraped together (or faulted in by a host): single writes of 256 KiB to 1 MiB took 0.23 ms for each
/// MiB in the median and up to 3.4 ms, in steps of 64 KiB 0.23 and at most 0.28. A folio is aligned to its size, so
/// each step ends at a multiple of this size.
const STEP_BYTES: usize = 64 << 10;
/// Vectored writes up to this many pieces need no allocation.
const IOV_ON_STACK: usize = 32;

/// Largest piece in which the page cache holds a file.
const FOLIO_BYTES_MAX: u64 = 4 << 20;

pub(super) fn page_bytes() -> u64 {
    rustix::param::page_size() as u64
}

/// The file system of the operating system.
#[derive(Clone, Copy, Default, Debug)]
pub struct PlainFs;

impl PlainFs {
    /// A handle; it holds no state.
    #[must_use]
    pub fn new() -> Self {
        Self
    }
}

impl FileSystem for PlainFs {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<FileRef> {
        Ok(Arc::new(PlainFile::open(path, mode)?))
    }

    fn open_files(&self) -> Option<&Arc<OpenFiles>> {
        // The limit on descriptors is that of the process.
        static CACHE: LazyLock<Arc<OpenFiles>> = LazyLock::new(Arc::default);
        Some(&CACHE)
    }

    fn open_uncached(&self, path: &Path) -> io::Result<FileRef> {
        let mut file = PlainFile::open(path, OpenMode::Read)?;
        file.is_direct = rustix::fs::fcntl_setfl(&file.file, rustix::fs::OFlags::DIRECT).is_ok();
        Ok(Arc::new(file))
    }

    fn open_synchronous(&self, path: &Path) -> io::Result<FileRef> {
        let mut file = PlainFile::open_with(path, OpenMode::Truncate, libc::O_DSYNC)?;
        file.is_direct = rustix::fs::fcntl_setfl(&file.file, rustix::fs::OFlags::DIRECT).is_ok();
        // Only a write shows whether the file system accepts the alignment.
        let zeros = [0; 2 * BLOCK];
        match file.file.write_all_at(&zeros[aligned_start(&zeros)..][..BLOCK], 0) {
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => {
                rustix::fs::fcntl_setfl(&file.file, rustix::fs::OFlags::empty())?;
            }
            written => written?,
        }
        file.allocation = Some(Box::default());
        Ok(Arc::new(file))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<DirEntry>> {
        let mut entries = Vec::new();
        for entry in fs::read_dir(dir)? {
            let entry = entry?;
            let Ok(name) = entry.file_name().into_string() else {
                continue;
            };
            let metadata = match entry.metadata() {
                Ok(metadata) => metadata,
                // Removed between the two calls.
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                Err(error) => return Err(error),
            };
            let is_dir = metadata.is_dir() || (metadata.is_symlink() && entry.path().is_dir());
            entries.push(DirEntry { name, is_dir, size: if is_dir { 0 } else { metadata.len() } });
        }
        entries.sort_unstable_by(|a, b| a.name.cmp(&b.name));
        Ok(entries)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        path.try_exists()
    }

    fn resolve(&self, path: &Path) -> PathBuf {
        path.canonicalize().unwrap_or_else(|_| path.to_owned())
    }

    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        fs::DirBuilder::new().recursive(true).mode(DIR_MODE).create(dir)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn remove_dir_all(&self, dir: &Path) -> io::Result<()> {
        fs::remove_dir_all(dir)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        let dir = fs::OpenOptions::new().read(true).custom_flags(libc::O_DIRECTORY).open(dir)?;
        // Not `File::sync_all`, which repeats the call when interrupted.
        rustix::fs::fsync(&dir).map_err(sync_error)?;
        ext4::check_directory(dir.as_fd())
    }

    fn write_back(&self, dir: &Path) {
        if let Ok(dir) = fs::File::open(dir) {
            let _ = rustix::fs::syncfs(&dir);
        }
    }

    fn open_volume(&self, path: &Path, jobs: usize) -> Option<Box<dyn Volume>> {
        let volume = PlainVolume::open(path, jobs)?;
        Some(Box::new(ext4::CheckedVolume { volume, file: fs::File::open(path).ok()? }))
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn Send + Sync>> {
        Ok(Box::new(LockGuard::take(path)?))
    }

    fn page_cache(&self, dir: &Path) -> Option<String> {
        // Of this start of the machine, this mount (its number is never given again; since Linux 6.8) and this directory.
        const MNT_ID_UNIQUE: StatxFlags = StatxFlags::from_bits_retain(0x4000);
        let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
        let wanted = StatxFlags::INO | MNT_ID_UNIQUE;
        let stat = rustix::fs::statx(rustix::fs::CWD, dir, AtFlags::empty(), wanted).ok()?;
        let told = StatxFlags::from_bits_retain(stat.stx_mask).contains(wanted);
        told.then(|| format!("{} {} {}", boot.trim(), stat.stx_mnt_id, stat.stx_ino))
    }

    fn free_bytes(&self, path: &Path) -> io::Result<u64> {
        let stat = rustix::fs::statvfs(path)?;
        Ok(stat.f_bavail.saturating_mul(stat.f_frsize))
    }

    fn modified(&self, path: &Path) -> io::Result<Timestamp> {
        let since = fs::metadata(path)?.modified()?.duration_since(UNIX_EPOCH).unwrap_or_default();
        Ok(Timestamp(i64::try_from(since.as_millis()).unwrap_or(i64::MAX)))
    }
}

/// An open file of the operating system.
#[derive(Debug)]
pub struct PlainFile {
    file: fs::File,
    /// Cleared when the file system refuses `RWF_NOWAIT` (FUSE, 9p, some network file systems).
    nowait: AtomicBool,
    /// Whether `O_DIRECT` was set, so that reads must be aligned.
    is_direct: bool,
    is_synchronous: bool,
    is_on_overlayfs: OnceLock<bool>,
    /// Only for a journal file, which no other handle changes. A lock, since a core writes frames
    /// while the pool adds a region.
    allocation: Option<Box<Mutex<Allocation>>>,
}

impl PlainFile {
    /// Opens a file; never follows a symbolic link at the last component.
    ///
    /// # Errors
    /// What the system reports.
    pub fn open(path: &Path, mode: OpenMode) -> io::Result<Self> {
        Self::open_with(path, mode, 0)
    }

    fn open_with(path: &Path, mode: OpenMode, flags: i32) -> io::Result<Self> {
        let mut options = fs::OpenOptions::new();
        options.read(true).mode(FILE_MODE).custom_flags(libc::O_NOFOLLOW | flags);
        match mode {
            OpenMode::Read => {}
            OpenMode::ReadWrite => {
                options.write(true);
            }
            OpenMode::Create => {
                options.write(true).create(true);
            }
            OpenMode::Truncate => {
                options.write(true).create(true).truncate(true);
            }
        }
        Ok(Self {
            file: options.open(path)?,
            nowait: AtomicBool::new(true),
            is_direct: false,
            is_synchronous: flags & libc::O_DSYNC != 0,
            is_on_overlayfs: OnceLock::new(),
            allocation: None,
        })
    }

    fn with_allocation<T>(&self, action: impl FnOnce(&mut Allocation) -> T) -> Option<T> {
        Some(action(&mut self.allocation.as_ref()?.lock().unwrap_or_else(PoisonError::into_inner)))
    }

    /// Call before a synchronous write. If it returns true, [`Self::checked_write`] must follow.
    pub(super) fn begin_write(&self, range: &Range<u64>) -> bool {
        self.with_allocation(|it| it.begin_write(range)).unwrap_or(false)
    }

    /// Whether a synchronous write that has just completed needs [`ext4::check_file`].
    pub(super) fn needs_check(&self) -> bool {
        self.with_allocation(|it| it.needs_check()).unwrap_or(true)
    }

    pub(super) fn checked_write(&self, range: Range<u64>) {
        self.with_allocation(|it| it.checked_write(range));
    }

    fn write_unchecked(&self, chunks: &[Bytes], pos: u64) -> io::Result<()> {
        let written = match chunks {
            [chunk] if self.is_synchronous || chunk.len() <= STEP_BYTES => {
                self.file.write_all_at(chunk, pos)
            }
            _ => write_chunks(self.file.as_fd(), chunks, pos),
        };
        written.map_err(|error| write_error(self.file.as_fd(), error))
    }

    /// Runs a call that changes the file's space or size, and keeps the bytes before `kept`.
    fn resize<T>(&self, kept: u64, call: impl FnOnce() -> T) -> T {
        self.with_allocation(|it| it.begin_resize(kept));
        let result = call();
        self.with_allocation(Allocation::end_resize);
        result
    }

    /// Fails with `WouldBlock` unless the file ends at or before `pos`. Linux 5.9 and 5.10 can
    /// return no bytes from an `RWF_NOWAIT` read of a page that is not cached (see `preadv2(2)`).
    fn confirm_end(&self, pos: u64) -> io::Result<()> {
        if pos < self.file.metadata()?.len() {
            Err(io::ErrorKind::WouldBlock.into())
        } else {
            Ok(())
        }
    }

    fn cached_pages(&self, pos: u64, len: u32) -> Option<u64> {
        let is_on_overlayfs = || {
            rustix::fs::fstatfs(&self.file).is_ok_and(|it| it.f_type == libc::OVERLAYFS_SUPER_MAGIC)
        };
        match cached_pages(self.file.as_fd(), pos, len.into()) {
            None | Some(0) if *self.is_on_overlayfs.get_or_init(is_on_overlayfs) => {
                resident_pages(self.file.as_fd(), pos, len)
            }
            cached => cached,
        }
    }

    /// Reads the aligned blocks around a range, and copies the range out.
    fn read_direct(&self, buf: &mut [u8], pos: u64) -> io::Result<usize> {
        let skip = usize::try_from(pos % BLOCK as u64).unwrap_or(0);
        if skip == 0 && aligned_start(buf) == 0 && buf.len().is_multiple_of(BLOCK) {
            return self.read_blocks(buf, pos);
        }
        let len = (skip + buf.len()).next_multiple_of(BLOCK);
        let blocks = aligned::read(len, |blocks| self.read_blocks(blocks, pos - skip as u64))?;
        let found = blocks.get(skip..).unwrap_or_default();
        let count = found.len().min(buf.len());
        buf[..count].copy_from_slice(&found[..count]);
        Ok(count)
    }

    fn read_blocks(&self, blocks: &mut [u8], pos: u64) -> io::Result<usize> {
        let mut done = 0;
        while done < blocks.len() && done.is_multiple_of(BLOCK) {
            match unwritten::read_at(&self.file, &mut blocks[done..], pos + done as u64) {
                Ok(0) => break,
                Ok(count) => done += count,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(done)
    }
}

impl File for PlainFile {
    fn read_at(&self, buf: &mut [u8], pos: u64) -> io::Result<usize> {
        if self.is_direct {
            match self.read_direct(buf, pos) {
                // The device needs another alignment.
                Err(error) if error.kind() == io::ErrorKind::InvalidInput => {
                    rustix::fs::fcntl_setfl(&self.file, rustix::fs::OFlags::empty())?;
                }
                result => return result,
            }
        }
        let mut done = 0;
        while done < buf.len() {
            match unwritten::read_at(&self.file, &mut buf[done..], pos + done as u64) {
                Ok(0) => break,
                Ok(count) => done += count,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(done)
    }

    /// Where the file system does not know `RWF_NOWAIT` this is an ordinary read and may block: answering
    /// `WouldBlock` for ever would send the caller in circles, and such file systems are not meant for logs.
    fn read_at_nowait(&self, buf: &mut [u8], pos: u64) -> io::Result<usize> {
        let mut done = 0;
        while done < buf.len() && self.nowait.load(Ordering::Relaxed) {
            let mut slices = [IoSliceMut::new(&mut buf[done..])];
            match rustix::io::preadv2(
                &self.file,
                &mut slices,
                pos + done as u64,
                ReadWriteFlags::NOWAIT,
            ) {
                Ok(0) => return self.confirm_end(pos + done as u64).map(|()| done),
                Ok(count) => done += count,
                Err(Errno::INTR) => {}
                Err(Errno::OPNOTSUPP | Errno::NOSYS) => {
                    self.nowait.store(false, Ordering::Relaxed);
                }
                Err(error) => return Err(error.into()),
            }
        }
        let rest = self.read_at(&mut buf[done..], pos + done as u64)?;
        Ok(done + rest)
    }

    fn is_cached(&self, pos: u64, len: u32) -> bool {
        if len == 0 {
            return true;
        }
        let last = pos + u64::from(len) - 1;
        if let Some(cached) = self.cached_pages(pos, len) {
            return cached > last / page_bytes() - pos / page_bytes();
        }
        // An older kernel: the ends and three places between.
        let step = u64::from(len / 4).max(1);
        (0..4).map(|quarter| (pos + quarter * step).min(last)).chain([last]).all(|pos| {
            let read = self.read_at_nowait(&mut [0], pos);
            !matches!(read, Err(error) if error.kind() == io::ErrorKind::WouldBlock)
        })
    }

    fn drop_cached(&self, pos: u64) -> io::Result<()> {
        // The kernel lets go of whole folios only.
        Ok(fadvise(&self.file, pos - pos % FOLIO_BYTES_MAX, None, Advice::DontNeed)?)
    }

    fn write_all_at(&self, chunks: &[Bytes], pos: u64) -> io::Result<()> {
        if !self.is_synchronous {
            return self.write_unchecked(chunks, pos);
        }
        let range = range_of(chunks, pos);
        let allocates = self.begin_write(&range);
        self.write_unchecked(chunks, pos)?;
        if self.needs_check() {
            ext4::check_file(self.file.as_fd())?;
        }
        if allocates {
            self.checked_write(range);
        }
        Ok(())
    }

    fn is_synchronous(&self) -> bool {
        self.is_synchronous
    }

    fn open_direct(&self) -> Option<FileRef> {
        // On tmpfs the page cache is the file.
        rustix::fs::fstatfs(&self.file).ok().filter(|stat| stat.f_type != libc::TMPFS_MAGIC)?;
        // The descriptor names this file even if compaction has given its name to another.
        let path = format!("/proc/self/fd/{}", self.file.as_raw_fd());
        let mut options = fs::OpenOptions::new();
        options.read(true).write(true).custom_flags(libc::O_DIRECT | libc::O_DSYNC);
        let (file, nowait) = (options.open(path).ok()?, AtomicBool::new(true));
        let is_on_overlayfs = self.is_on_overlayfs.clone();
        Some(Arc::new(Self {
            file,
            nowait,
            is_direct: true,
            is_synchronous: true,
            is_on_overlayfs,
            allocation: None,
        }))
    }

    fn sync_data(&self) -> io::Result<()> {
        let resizes = self.with_allocation(Allocation::begin_sync).unwrap_or(0);
        // Not `File::sync_data`, which repeats the call when interrupted.
        rustix::fs::fdatasync(&self.file).map_err(sync_error)?;
        ext4::check_file(self.file.as_fd())?;
        self.with_allocation(|it| it.checked_sync(resizes));
        Ok(())
    }

    fn check_writeback(&self) -> io::Result<()> {
        await_writeback(self.file.as_fd()).unwrap_or_else(|| self.sync_data()).map_err(sync_error)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.resize(len, || self.file.set_len(len))
    }

    fn reserve(&self, pos: u64, len: u64) -> io::Result<()> {
        let reserve = || rustix::fs::fallocate(&self.file, FallocateFlags::KEEP_SIZE, pos, len);
        loop {
            match self.resize(u64::MAX, reserve) {
                Ok(()) => return Ok(()),
                Err(Errno::INTR) => {}
                Err(Errno::OPNOTSUPP | Errno::NOSYS) => {
                    return Err(io::ErrorKind::Unsupported.into());
                }
                Err(error) => return Err(error.into()),
            }
        }
    }

    fn size(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    fn fd(&self) -> Option<BorrowedFd<'_>> {
        Some(self.file.as_fd())
    }
}

/// The error of a write. On NFS, a write can report that an earlier one has found the disk full,
/// and the next sync then succeeds. Such an error therefore counts as that of a sync.
#[cold]
pub(super) fn write_error(file: BorrowedFd<'_>, error: io::Error) -> io::Error {
    let is_nfs = || rustix::fs::fstatfs(file).is_ok_and(|it| it.f_type == libc::NFS_SUPER_MAGIC);
    if is_disk_full(&error) && is_nfs() { sync_error(error) } else { error }
}

/// The bytes of the file that a write covers.
pub(super) fn range_of(chunks: &[Bytes], pos: u64) -> Range<u64> {
    pos..pos + chunks.iter().map(|chunk| chunk.len() as u64).sum::<u64>()
}

/// The most bytes of the next `pwritev` of a write that has `left` bytes from `pos` on.
fn step_bytes(pos: u64, left: usize) -> usize {
    let skipped = if left > STEP_BYTES { pos % STEP_BYTES as u64 } else { 0 };
    STEP_BYTES - usize::try_from(skipped).unwrap_or(0)
}

/// `pwritev` until all has arrived, in steps of at most [`IOV_MAX`] pieces and [`STEP_BYTES`].
pub(super) fn write_chunks(fd: BorrowedFd<'_>, chunks: &[Bytes], mut pos: u64) -> io::Result<()> {
    let mut cursor = ChunkCursor::new(chunks);
    let mut on_stack = [IoSlice::new(&[]); IOV_ON_STACK];
    let mut on_heap = Vec::new();
    let window: &mut [IoSlice<'_>] = if chunks.len() <= IOV_ON_STACK {
        &mut on_stack
    } else {
        on_heap.resize(chunks.len().min(IOV_MAX), IoSlice::new(&[]));
        &mut on_heap
    };
    let mut left: usize = chunks.iter().map(Bytes::len).sum();
    loop {
        let count = cursor.fill(window, step_bytes(pos, left));
        if count == 0 {
            return Ok(());
        }
        match rustix::io::pwritev(fd, &window[..count], pos) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(written) => {
                cursor.advance(written);
                (pos, left) = (pos + written as u64, left - written);
            }
            Err(Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
    }
}

/// Where a gathered write stands in its chunks.
#[derive(Clone, Copy, Debug)]
struct ChunkCursor<'a> {
    chunks: &'a [Bytes],
    /// Bytes of the first chunk that are already written.
    skip: usize,
}

impl<'a> ChunkCursor<'a> {
    fn new(chunks: &'a [Bytes]) -> Self {
        Self { chunks, skip: 0 }
    }

    /// Fills `window` with the next pieces, at most `left` bytes; how many it used (0 at the end).
    fn fill(&self, window: &mut [IoSlice<'a>], mut left: usize) -> usize {
        let mut count = 0;
        let mut skip = self.skip;
        for chunk in self.chunks {
            if count == window.len() || left == 0 {
                break;
            }
            let piece = &chunk.chunk()[skip..];
            let piece = &piece[..piece.len().min(left)];
            skip = 0;
            left -= piece.len();
            if !piece.is_empty() {
                window[count] = IoSlice::new(piece);
                count += 1;
            }
        }
        count
    }

    /// Steps over `written` bytes.
    fn advance(&mut self, mut written: usize) {
        while let Some((first, rest)) = self.chunks.split_first() {
            let left = first.len() - self.skip;
            if written < left {
                self.skip += written;
                return;
            }
            written -= left;
            self.chunks = rest;
            self.skip = 0;
        }
    }
}

/// Device and inode of each lock file this process holds.
static HELD: Mutex<BTreeSet<(u64, u64)>> = Mutex::new(BTreeSet::new());

/// A lock file held with `fcntl`, the kind of lock the JVM takes, so that the two exclude each other.
///
/// Such a lock belongs to the process: a second taking in the same process would succeed, and closing any
/// descriptor of the file would release it. [`HELD`] therefore refuses the second taking before it opens the file.
#[derive(Debug)]
struct LockGuard {
    file: Option<fs::File>,
    id: (u64, u64),
}

impl LockGuard {
    fn take(path: &Path) -> io::Result<Self> {
        let mut held = HELD.lock().unwrap_or_else(PoisonError::into_inner);
        if let Ok(metadata) = fs::metadata(path)
            && held.contains(&(metadata.dev(), metadata.ino()))
        {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        let file = fs::OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .mode(FILE_MODE)
            .custom_flags(libc::O_NOFOLLOW)
            .open(path)?;
        match rustix::fs::fcntl_lock(&file, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => {}
            // POSIX allows either.
            Err(Errno::ACCESS | Errno::AGAIN) => return Err(io::ErrorKind::WouldBlock.into()),
            Err(error) => return Err(error.into()),
        }
        let metadata = file.metadata()?;
        let id = (metadata.dev(), metadata.ino());
        held.insert(id);
        Ok(Self { file: Some(file), id })
    }
}

impl Drop for LockGuard {
    fn drop(&mut self) {
        let mut held = HELD.lock().unwrap_or_else(PoisonError::into_inner);
        // Closed under the registry's lock: closing later would release a lock that was taken meanwhile.
        drop(self.file.take());
        held.remove(&self.id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_write_ends_its_steps_at_multiples_of_their_size() {
        assert_eq!(step_bytes(3 * STEP_BYTES as u64 + 100, 2 * STEP_BYTES), STEP_BYTES - 100);
        assert_eq!(step_bytes(100, STEP_BYTES), STEP_BYTES, "a short write is not split");
    }

    #[test]
    fn an_empty_read_inside_the_file_is_not_its_end() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("file");
        fs::write(&path, [1; 10]).expect("written");
        let file = PlainFile::open(&path, OpenMode::Read).expect("opened");
        assert_eq!(file.confirm_end(9).map_err(|it| it.kind()), Err(io::ErrorKind::WouldBlock));
        assert_eq!(file.read_at_nowait(&mut [0; 4], 8).expect("the end"), 2);
        assert_eq!(file.read_at_nowait(&mut [0; 4], 11).expect("beyond the end"), 0);
    }

    #[test]
    fn what_is_cached_can_be_read_without_waiting() {
        let dir = tempfile::tempdir().expect("directory");
        let file = PlainFile::open(&dir.path().join("file"), OpenMode::Create).expect("file");
        file.write_all_at(&[vec![7; 300_000].into()], 0).expect("written");
        assert!(file.is_cached(1, 299_999) && file.is_cached(299_999, 1) && file.is_cached(5, 0));
        file.sync_data().expect("synced");
        // A file system in memory keeps it all the same, and a fast disk may have it back before a read gives up.
        file.drop_cached(0).expect("dropped");
        let mut all = vec![0; 300_000];
        let cached = file.is_cached(0, 300_000);
        let read = file.read_at_nowait(&mut all, 0);
        assert!(!cached || read.is_ok_and(|count| count == all.len()));
    }
}
