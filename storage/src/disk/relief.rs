//! A file system whose writes ask for space when they find the disk full, and then retry at once.

use std::fmt;
use std::io;
use std::os::fd::BorrowedFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use protocol_compat::ids::Timestamp;

use super::volume::Volume;
use super::{DirEntry, File, FileRef, FileSystem, OpenFiles, OpenMode, forward};
use crate::failure::is_disk_full;

type Relieve = Arc<dyn Fn(&Path) -> bool + Send + Sync>;

/// Wraps `fs` for blocking callers. After a full disk has failed a call on a path, `relieve` frees
/// some space, or returns false to let the call fail. Syncs and preallocations are not retried.
/// Once `has_ended` is set, every call goes straight to `fs`.
pub fn with_relief(
    fs: Arc<dyn FileSystem>,
    has_ended: Arc<AtomicBool>,
    relieve: impl Fn(&Path) -> bool + Send + Sync + 'static,
) -> Arc<dyn FileSystem> {
    let ended = Arc::clone(&has_ended);
    let relieve = Arc::new(move |path: &Path| !ended.load(Ordering::Relaxed) && relieve(path));
    Arc::new(Relieved { fs, relieve, has_ended })
}

fn retry<T>(relieve: &Relieve, path: &Path, call: impl Fn() -> io::Result<T>) -> io::Result<T> {
    loop {
        match call() {
            Err(error) if is_disk_full(&error) && relieve(path) => {}
            result => return result,
        }
    }
}

struct Relieved {
    fs: Arc<dyn FileSystem>,
    relieve: Relieve,
    has_ended: Arc<AtomicBool>,
}

impl fmt::Debug for Relieved {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.fs.fmt(f)
    }
}

impl FileSystem for Relieved {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<FileRef> {
        let file = retry(&self.relieve, path, || self.fs.open(path, mode))?;
        if self.has_ended.load(Ordering::Relaxed) {
            return Ok(file);
        }
        Ok(Arc::new(RelievedFile { file, path: path.to_owned(), relieve: self.relieve.clone() }))
    }

    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        retry(&self.relieve, dir, || self.fs.create_dir_all(dir))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        retry(&self.relieve, to, || self.fs.rename(from, to))
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn Send + Sync>> {
        retry(&self.relieve, path, || self.fs.lock(path))
    }

    forward! { fs:
        fn open_uncached(path: &Path) -> io::Result<FileRef>;
        fn open_synchronous(path: &Path) -> io::Result<FileRef>;
        fn open_volume(path: &Path, jobs: usize) -> Option<Box<dyn Volume>>;
        fn open_files() -> Option<&Arc<OpenFiles>>;
        fn small_read_bytes() -> u64;
        fn list(dir: &Path) -> io::Result<Vec<DirEntry>>;
        fn exists(path: &Path) -> io::Result<bool>;
        fn resolve(path: &Path) -> PathBuf;
        fn remove_file(path: &Path) -> io::Result<()>;
        fn remove_dir_all(dir: &Path) -> io::Result<()>;
        fn sync_dir(dir: &Path) -> io::Result<()>;
        fn write_back(dir: &Path) -> ();
        fn page_cache(dir: &Path) -> Option<String>;
        fn free_bytes(path: &Path) -> io::Result<u64>;
        fn modified(path: &Path) -> io::Result<Timestamp>;
    }
}

struct RelievedFile {
    file: FileRef,
    path: PathBuf,
    relieve: Relieve,
}

impl fmt::Debug for RelievedFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.file.fmt(f)
    }
}

impl File for RelievedFile {
    fn write_all_at(&self, chunks: &[Bytes], pos: u64) -> io::Result<()> {
        retry(&self.relieve, &self.path, || self.file.write_all_at(chunks, pos))
    }

    forward! { file:
        fn read_at(buf: &mut [u8], pos: u64) -> io::Result<usize>;
        fn read_at_nowait(buf: &mut [u8], pos: u64) -> io::Result<usize>;
        fn is_cached(pos: u64, len: u32) -> bool;
        fn drop_cached(pos: u64) -> io::Result<()>;
        fn sync_data() -> io::Result<()>;
        fn set_len(len: u64) -> io::Result<()>;
        fn reserve(pos: u64, len: u64) -> io::Result<()>;
        fn size() -> io::Result<u64>;
        fn fd() -> Option<BorrowedFd<'_>>;
    }
}
