//! Bounds the files that unsent responses keep open, so that slow consumers cannot pin the whole
//! cache of open files.

use std::io;
use std::os::fd::BorrowedFd;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;

use super::{File, FileRef, OpenFiles, forward};

/// The files that one response may still take. Unused permits return when this is dropped.
#[derive(Debug)]
pub struct FilePermits {
    cache: Arc<OpenFiles>,
    count: usize,
}

impl OpenFiles {
    /// Reserves up to `wanted` files for a response. All responses share half of the capacity, and
    /// each gets at most a quarter of what is free, but never less than `min`.
    #[must_use]
    pub fn reserve(self: &Arc<Self>, wanted: usize, min: usize) -> FilePermits {
        let mut count = 0;
        let _ = self.lent.fetch_update(Relaxed, Relaxed, |lent| {
            count = wanted.min(((self.capacity() / 2).saturating_sub(lent) / 4).max(min));
            Some(lent + count)
        });
        FilePermits { cache: Arc::clone(self), count }
    }

    /// Whether responses hold so many files that [`Self::reserve`] grants only a few.
    #[must_use]
    pub fn are_permits_scarce(&self) -> bool {
        self.lent.load(Relaxed) > self.capacity() / 2 - self.capacity() / 16
    }
}

impl FilePermits {
    /// How many are left.
    #[must_use]
    pub fn count(&self) -> usize {
        self.count
    }

    /// A handle of `file` that holds one permit until it is dropped, or `None` if none is left.
    pub fn lend(&mut self, file: &FileRef) -> Option<FileRef> {
        self.count = self.count.checked_sub(1)?;
        let _permit = Self { cache: Arc::clone(&self.cache), count: 1 };
        Some(Arc::new(Lent { file: Arc::clone(file), _permit }))
    }
}

impl Drop for FilePermits {
    fn drop(&mut self) {
        self.cache.lent.fetch_sub(self.count, Relaxed);
    }
}

#[derive(Debug)]
struct Lent {
    file: FileRef,
    _permit: FilePermits,
}

impl File for Lent {
    forward! { file:
        fn read_at(buf: &mut [u8], pos: u64) -> io::Result<usize>;
        fn read_at_nowait(buf: &mut [u8], pos: u64) -> io::Result<usize>;
        fn is_cached(pos: u64, len: u32) -> bool;
        fn drop_cached(pos: u64) -> io::Result<()>;
        fn write_all_at(chunks: &[Bytes], pos: u64) -> io::Result<()>;
        fn sync_data() -> io::Result<()>;
        fn set_len(len: u64) -> io::Result<()>;
        fn reserve(pos: u64, len: u64) -> io::Result<()>;
        fn size() -> io::Result<u64>;
        fn fd() -> Option<BorrowedFd<'_>>;
        fn in_memory() -> &[(u64, Bytes)];
    }
}

#[cfg(test)]
mod tests {
    use super::super::sim::SimDisk;
    use super::super::{FileSystem, OpenMode};
    use super::*;

    #[test]
    fn responses_share_half_of_the_cache_until_their_files_are_dropped() {
        let cache = Arc::new(OpenFiles::default());
        cache.set_capacity(128);
        let file = SimDisk::new(1).open("/f".as_ref(), OpenMode::Create).unwrap();
        let respond = || {
            let mut permits = cache.reserve(100, 1);
            std::iter::from_fn(|| permits.lend(&file)).collect::<Vec<_>>()
        };
        let unsent: Vec<_> = (0..14).map(|_| respond()).collect();
        let counts: Vec<_> = unsent.iter().map(Vec::len).collect();
        assert_eq!(counts, [16, 12, 9, 6, 5, 4, 3, 2, 1, 1, 1, 1, 1, 1]);
        assert_eq!(cache.reserve(100, 8).count(), 8);
        drop(unsent);
        assert_eq!(cache.lent.load(Relaxed), 0);
    }
}
