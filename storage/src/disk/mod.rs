//! The only door to files.
//!
//! Two ways in, over the same files:
//! - [`FileSystem`] and [`File`]: calls that may block. Start-up, recovery, rolls, retention and
//!   checkpoints use them, on pool threads.
//! - [`Engine`]: one per core, never blocks. The data path submits [`Op`]s and reaps [`Completion`]s.
//!
//! Three implementations pass one conformance suite (`suite.rs`): the io_uring engine, the plain
//! engine for kernels that refuse io_uring, and a simulated disk with faults.

pub(crate) mod aligned;
pub mod bulk;
mod cachestat;
pub(crate) mod empty;
mod eventfd;
mod huge;
mod lent;
pub(crate) mod open_files;
pub(crate) mod overlay;
pub mod plain;
pub mod probe;
mod relief;
pub mod sim;
#[cfg(test)]
mod suite;
mod synchronous;
pub mod uring;
mod volume;

use std::any::Any;
use std::fmt::Debug;
use std::io;
use std::os::fd::BorrowedFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use protocol_compat::ids::Timestamp;

pub use aligned::Buffer;
pub use huge::release_idle_buffers;
pub use lent::FilePermits;
pub use open_files::OpenFiles;
pub use overlay::parts;
pub use probe::{EngineReport, EngineSetting, open_engine};
pub use relief::with_relief;
pub(crate) use volume::{DIRTY_KIB_PER_JOB, Volume};

const SMALL_READ_BYTES: u64 = 16 << 10;

/// An open file. Positioned reads and writes only; there is no cursor.
pub trait File: Any + Send + Sync + Debug {
    /// Reads at `pos` until `buf` is full or the file ends; the count is short only at the end.
    ///
    /// # Errors
    /// What the disk reports.
    fn read_at(&self, buf: &mut [u8], pos: u64) -> io::Result<usize>;

    /// As [`File::read_at`], but answers [`io::ErrorKind::WouldBlock`] when the bytes are not in
    /// the page cache.
    ///
    /// # Errors
    /// `WouldBlock`, or what the disk reports.
    fn read_at_nowait(&self, buf: &mut [u8], pos: u64) -> io::Result<usize>;

    /// Whether the range is in the page cache, as far as can be told without reading it.
    fn is_cached(&self, pos: u64, len: u32) -> bool;

    /// Lets go of what is cached from `pos` on and is not waiting to be written, so that reads give what the disk has.
    ///
    /// # Errors
    /// What the system reports.
    fn drop_cached(&self, pos: u64) -> io::Result<()>;

    /// Writes all chunks back to back from `pos`, extending the file where needed.
    ///
    /// # Errors
    /// What the disk reports; how much arrived is then unknown.
    fn write_all_at(&self, chunks: &[Bytes], pos: u64) -> io::Result<()>;

    /// Makes the written bytes and the size durable (fdatasync). Must never be retried after a failure.
    ///
    /// # Errors
    /// What the disk reports.
    fn sync_data(&self) -> io::Result<()>;

    /// Call after a [`Volume::sync`] that has covered the file. It replaces [`File::sync_data`], but
    /// need not flush the disk's cache again.
    ///
    /// # Errors
    /// A writeback of this file has failed since its last sync.
    fn check_writeback(&self) -> io::Result<()> {
        self.sync_data()
    }

    /// Cuts or extends (with zeros) to `len` bytes.
    ///
    /// # Errors
    /// What the disk reports.
    fn set_len(&self, len: u64) -> io::Result<()>;

    /// Reserves blocks for the range without changing the size (`FALLOC_FL_KEEP_SIZE`).
    ///
    /// # Errors
    /// What the disk reports; a file system without the call answers `Unsupported`.
    fn reserve(&self, pos: u64, len: u64) -> io::Result<()>;

    /// Size in bytes.
    ///
    /// # Errors
    /// What the disk reports.
    fn size(&self) -> io::Result<u64>;

    /// The descriptor, for zero-copy sending and for the ring. A simulated file has none.
    fn fd(&self) -> Option<BorrowedFd<'_>>;

    /// Whether a write waits until it is durable. An engine never runs such a write in place.
    fn is_synchronous(&self) -> bool {
        false
    }

    /// A second, synchronous handle that bypasses the page cache. Its writes, and its reads through
    /// an engine, must be aligned to 4 KiB. `None` if the file system has no such access.
    fn open_direct(&self) -> Option<FileRef> {
        None
    }

    /// The sorted ranges that this handle reads from memory, because the file or the page cache
    /// may lack them. They must not be read through [`File::fd`]: see [`parts`].
    fn in_memory(&self) -> &[(u64, Bytes)] {
        &[]
    }
}

/// Implements methods of a [`File`] that wraps another one, by calling them on the named field.
macro_rules! forward {
    ($field:tt: $(fn $name:ident($($argument:ident: $type:ty),*) -> $result:ty;)+) => {
        $(fn $name(&self, $($argument: $type),*) -> $result {
            self.$field.$name($($argument),*)
        })+
    };
}
pub(crate) use forward;

/// A shared handle: slices on their way to a socket keep their file open after its deletion.
pub type FileRef = Arc<dyn File>;

/// How [`FileSystem::open`] treats an absent or present file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OpenMode {
    /// Reading only; absent is an error.
    Read,
    /// Reading and writing; absent is an error.
    ReadWrite,
    /// Reading and writing; made when absent, kept when present.
    Create,
    /// Reading and writing; made anew, emptied when present.
    Truncate,
}

/// One entry of a directory.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DirEntry {
    /// File name, without its directory.
    pub name: String,
    /// Whether it is a directory, or a symbolic link to one.
    pub is_dir: bool,
    /// Size in bytes (0 for directories).
    pub size: u64,
}

/// Calls on names that may block: for pool threads, start and stop.
pub trait FileSystem: Send + Sync + Debug {
    /// Opens a file.
    ///
    /// # Errors
    /// What the disk reports.
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<FileRef>;

    /// Opens a file for [`File::read_at`] calls that bypass the page cache where that is possible.
    ///
    /// # Errors
    /// What the disk reports.
    fn open_uncached(&self, path: &Path) -> io::Result<FileRef> {
        self.open(path, OpenMode::Read)
    }

    /// Creates a file whose writes are durable when they return, and bypass the page cache where
    /// that is possible. Their positions, sizes and memory must be aligned to 4 KiB.
    ///
    /// # Errors
    /// What the disk reports.
    fn open_synchronous(&self, path: &Path) -> io::Result<FileRef> {
        Ok(Arc::new(synchronous::Synchronous(self.open(path, OpenMode::Truncate)?)))
    }

    /// A read of so many bytes costs about as much as a read of one. An index up to this size is
    /// read whole, and a larger one is searched.
    fn small_read_bytes(&self) -> u64 {
        SMALL_READ_BYTES
    }

    /// The cache that bounds the open segment files. Without one they stay open while in use.
    fn open_files(&self) -> Option<&Arc<OpenFiles>> {
        None
    }

    /// Entries of a directory, ordered by name. Names that are not UTF-8 are left out.
    ///
    /// # Errors
    /// What the disk reports.
    fn list(&self, dir: &Path) -> io::Result<Vec<DirEntry>>;

    /// Whether something stands at the path.
    ///
    /// # Errors
    /// What the disk reports.
    fn exists(&self, path: &Path) -> io::Result<bool>;

    /// The path without symbolic links. A path that cannot be resolved is returned unchanged.
    fn resolve(&self, path: &Path) -> PathBuf {
        path.to_owned()
    }

    /// Makes a directory and its missing parents; present is fine.
    ///
    /// # Errors
    /// What the disk reports.
    fn create_dir_all(&self, dir: &Path) -> io::Result<()>;

    /// Renames a file or directory, replacing a file that stands there. Durable after [`FileSystem::sync_dir`].
    ///
    /// # Errors
    /// What the disk reports.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Removes a file.
    ///
    /// # Errors
    /// What the disk reports; absent is `NotFound`.
    fn remove_file(&self, path: &Path) -> io::Result<()>;

    /// Removes a directory and all in it.
    ///
    /// # Errors
    /// What the disk reports.
    fn remove_dir_all(&self, dir: &Path) -> io::Result<()>;

    /// Makes creations, renames and removals in `dir` durable.
    ///
    /// # Errors
    /// What the disk reports.
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;

    /// Writes the dirty pages of the file system that holds `dir` in one pass, so that the syncs of
    /// many files are quick afterwards. It guarantees nothing: those syncs report any failure.
    fn write_back(&self, _dir: &Path) {}

    /// The file system that holds the regular file at `path`, if a sync of all of it is reliable,
    /// and cheaper at the moment than the syncs of so many jobs.
    fn open_volume(&self, _path: &Path, _jobs: usize) -> Option<Box<dyn Volume>> {
        None
    }

    /// Takes an exclusive lock on a file (made when absent) until the guard is dropped.
    ///
    /// # Errors
    /// [`io::ErrorKind::WouldBlock`] when another process holds it.
    fn lock(&self, path: &Path) -> io::Result<Box<dyn Send + Sync>>;

    /// Names the page cache that files in `dir` are written to. While the name is the same, all that any process wrote there
    /// can be read, durable or not. `None` where that cannot be told.
    fn page_cache(&self, dir: &Path) -> Option<String>;

    /// Bytes free for this process in the file system that holds `path`.
    ///
    /// # Errors
    /// What the disk reports.
    fn free_bytes(&self, path: &Path) -> io::Result<u64>;

    /// When a file was last written, by the wall clock. A simulated disk has none: all is of 1970.
    ///
    /// # Errors
    /// What the disk reports; absent is `NotFound`.
    fn modified(&self, path: &Path) -> io::Result<Timestamp>;
}

/// Names an operation in flight; chosen by the caller, unique while in flight.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Ticket(pub u64);

/// What an [`Engine`] can be asked to do. It owns buffers and file until the completion is reaped.
#[derive(Debug)]
pub enum Op {
    /// Writes all chunks back to back from `pos`. Short writes are continued inside.
    Write {
        /// Where to.
        file: FileRef,
        /// First byte.
        pos: u64,
        /// What, in order.
        chunks: Vec<Bytes>,
    },
    /// fdatasync. A failure is reported once and never retried.
    SyncData {
        /// Which file.
        file: FileRef,
    },
    /// Reads up to `len` bytes; short only at the end of the file.
    Read {
        /// Where from.
        file: FileRef,
        /// First byte.
        pos: u64,
        /// How many.
        len: usize,
    },
}

/// What an [`Op`] gave.
#[derive(Debug)]
pub enum Done {
    /// All chunks are in the page cache and visible to readers.
    Written,
    /// All that was written before the submission is durable.
    Synced,
    /// The bytes read.
    Read(Bytes),
}

/// The end of an operation.
#[derive(Debug)]
pub struct Completion {
    /// Which one.
    pub ticket: Ticket,
    /// How it ended.
    pub result: io::Result<Done>,
}

/// Operations of one core. Never blocks, except that a write may run in place where the start-up
/// probe found that cheaper (page-cache copy).
pub trait Engine: Debug {
    /// Queues an operation; [`Engine::flush`] starts it. Operations on one file may run in any order:
    /// who needs an order waits for the completion.
    fn submit(&mut self, ticket: Ticket, op: Op);

    /// Starts all queued operations. What ends within this call is not announced by
    /// [`Engine::readiness`]: reap after each flush.
    fn flush(&mut self);

    /// Moves what has ended into `out`. Never blocks.
    fn reap(&mut self, out: &mut Vec<Completion>);

    /// Readable when an operation ended after [`Engine::flush`] had returned and was not reaped. It may stay readable
    /// for a few reaps longer. `None`: there is no descriptor, ask [`Engine::reap`] (the simulated disk).
    fn readiness(&self) -> Option<BorrowedFd<'_>>;

    /// Declares that [`Engine::readiness`] is watched edge-triggered, so that the engine need not
    /// clear it.
    fn use_edge_trigger(&mut self) {}

    /// Whether [`Engine::reap`] has work, if the engine can tell without a system call.
    fn needs_reap(&mut self) -> Option<bool> {
        None
    }

    /// Operations submitted and not reaped. Dropping an engine waits for those that the kernel works on.
    fn in_flight(&self) -> usize;

    /// `uring`, `plain` or `sim`: for the log and a metric.
    fn name(&self) -> &'static str;
}
