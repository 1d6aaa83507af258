use std::os::unix::fs::FileExt;
use std::sync::atomic::{AtomicU8, Ordering};

use async_trait::async_trait;
use futures_util::FutureExt;
use tokio::sync::RwLock;

use super::*;
use crate::{Backend, Object, Page, Payload, PutMode};

const PART: u64 = 4096;
const MEMORY: u64 = 16 * PART;
/// The size of every object of [`Generated`].
const SIZE: u64 = 100 * PART + 17;

/// A store whose objects are computed from their positions and its version.
#[derive(Default)]
struct Generated {
    gets: Mutex<Vec<(String, u64)>>,
    version: AtomicU8,
    /// Gets wait while a test holds this.
    gate: RwLock<()>,
}

fn content(version: u8, range: Range<u64>) -> Bytes {
    range.map(|at| (at % 251) as u8 ^ version).collect()
}

#[async_trait]
impl Backend for Generated {
    async fn get(&self, key: &str, range: Option<Range<u64>>) -> Result<Bytes, Error> {
        let (range, version) = (range.unwrap(), self.version.load(Ordering::Relaxed));
        lock(&self.gets).push((key.to_owned(), range.start / PART));
        let _open = self.gate.read().await;
        if key == "missing" {
            return Err(Error::not_found(key));
        }
        Ok(content(version, range.start..range.end.min(SIZE)))
    }

    async fn put(&self, _: &str, _: Payload, _: PutMode) -> Result<(), Error> {
        unreachable!("a cache only reads")
    }

    async fn head(&self, _: &str) -> Result<Object, Error> {
        unreachable!("a cache only reads")
    }

    async fn list_page(&self, _: &str, _: Option<String>) -> Result<Page, Error> {
        unreachable!("a cache only reads")
    }

    async fn delete(&self, _: &[String]) -> Result<(), Error> {
        unreachable!("a cache only reads")
    }
}

struct Rig {
    backend: Arc<Generated>,
    cache: Cache,
}

impl Rig {
    fn new(directory: impl Into<PathBuf>, disk_parts: u64) -> Self {
        let backend = Arc::<Generated>::default();
        let config = CacheConfig::new(directory, disk_parts * PART, MEMORY);
        Self { cache: Cache::open(Store::with_backend(backend.clone()), &config), backend }
    }

    /// Reads and checks a range, and waits for the work that the read started.
    async fn read(&self, key: &str, range: Range<u64>) {
        let expected = content(0, range.start..range.end.min(SIZE));
        assert_eq!(self.cache.read(key, SIZE, range).await.unwrap(), expected);
        let is_busy = |state: &State| state.writes > 0 || !state.downloads.is_empty();
        while is_busy(&lock(&self.cache.0.state)) {
            assert!(self.cache.stats().memory_bytes <= MEMORY);
            tokio::task::yield_now().await;
        }
    }

    /// Reads these parts, backwards so that it is no scan.
    async fn touch(&self, parts: Range<u64>) {
        for part in parts.rev() {
            self.read("a", part * PART..(part + 1) * PART).await;
        }
    }

    fn gets(&self) -> usize {
        lock(&self.backend.gets).len()
    }
}

#[tokio::test]
async fn any_range_has_the_objects_bytes_and_the_bounds_hold() {
    let directory = tempfile::tempdir().unwrap();
    let rig = Rig::new(directory.path(), 20);
    for step in 0..300_u64 {
        let start = step * step * 7919 % (SIZE + 100);
        let length = [0, 1, 700, PART, PART + 1, 3 * PART, 30 * PART][step as usize % 7];
        rig.read("a", start..start + length).await;
        let stats = rig.cache.stats();
        assert!(stats.memory_bytes <= MEMORY && stats.disk_bytes <= 20 * PART, "{stats:?}");
    }
    let file = rig.cache.0.disk.as_ref().unwrap().file().unwrap();
    assert!(file.metadata().unwrap().len() <= 20 * PART);
    assert!(rig.cache.stats().disk_hits > 0);
    assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 0);
}

#[tokio::test]
async fn readers_share_a_download_that_outlives_them() {
    let rig = Rig::new("", 0);
    let closed = rig.backend.gate.write().await;
    for _ in 0..10 {
        assert!(rig.cache.read("a", SIZE, 0..10).now_or_never().is_none());
    }
    drop(closed);
    while rig.cache.stats().downloaded_bytes == 0 {
        tokio::task::yield_now().await;
    }
    assert!(rig.cache.read("a", SIZE, 0..10).now_or_never().is_some());
    assert_eq!(rig.gets(), 1);
}

#[tokio::test]
async fn a_scan_soon_stops_waiting_downloads_each_byte_once_and_spares_the_disk() {
    let directory = tempfile::tempdir().unwrap();
    let rig = Rig::new(directory.path(), 200);
    // Each read repeats the end of the one before, as a Fetch does after a partial batch.
    for start in (0..SIZE).step_by(900) {
        rig.read("a", start..start + 1000).await;
    }
    let stats = rig.cache.stats();
    assert_eq!((stats.downloaded_bytes, stats.misses, stats.disk_bytes), (SIZE, 2, 0));
    assert!(rig.gets() <= 110, "{} downloads", rig.gets());
}

#[tokio::test]
async fn earlier_point_reads_do_not_stop_the_read_ahead_of_a_scan() {
    let rig = Rig::new("", 0);
    for part in (0..50).rev() {
        rig.read("a", part * PART..part * PART + 50).await;
    }
    for start in (0..SIZE).step_by(1000) {
        rig.read("b", start..start + 1000).await;
    }
    assert_eq!(rig.cache.stats().misses, 52);
}

#[tokio::test]
async fn any_number_of_scans_downloads_little_more_than_it_reads() {
    let directory = tempfile::tempdir().unwrap();
    for (scans, disk_parts) in [(1, 0), (3, 0), (10, 0), (30, 0), (30, 200), (100, 20), (2000, 0)] {
        let rig = Rig::new(directory.path(), disk_parts);
        let reads = (4000 / scans).clamp(4, 200);
        for start in (0..reads).map(|read| read * 1000) {
            for object in 0..scans {
                rig.read(&object.to_string(), start..start + 1024).await;
            }
        }
        let (read, downloaded) = (scans * reads * 1000, rig.cache.stats().downloaded_bytes);
        // The scans stop before the ends of their objects, so their read-ahead remains unread.
        let most = read * 105 / 100 + MEMORY / 2;
        assert!(downloaded <= most, "{scans} scans: {downloaded} for {read} bytes");
        assert_eq!(rig.cache.is_crowded(), scans >= 100, "{scans} scans");
    }
}

#[tokio::test]
async fn a_reader_that_leaves_early_causes_little_read_ahead() {
    for reads in 1..20 {
        let rig = Rig::new("", 0);
        for start in (0..reads).map(|read| read * 1000) {
            rig.read("a", start..start + 1000).await;
        }
        let most = if reads == 1 { 1000 } else { 3000 * reads };
        assert!(rig.cache.stats().downloaded_bytes <= most, "{reads} reads");
    }
}

#[tokio::test(start_paused = true)]
async fn scans_that_have_stopped_give_up_their_share() {
    let rig = Rig::new("", 0);
    for object in 0..100 {
        rig.read(&object.to_string(), 0..1000).await;
    }
    rig.cache.prefetch("a", SIZE, 0..PART);
    assert_eq!(lock(&rig.cache.0.state).pending, 0);
    tokio::time::advance(std::time::Duration::from_secs(61)).await;
    rig.cache.prefetch("a", SIZE, 0..PART);
    assert_eq!(lock(&rig.cache.0.state).pending, PART_UNITS);
}

#[tokio::test]
async fn a_damaged_cache_file_causes_only_downloads() {
    let directory = tempfile::tempdir().unwrap();
    let rig = Rig::new(directory.path(), 100);
    rig.touch(0..40).await;
    rig.touch(0..40).await;
    assert_eq!(rig.gets(), 40);
    let file = rig.cache.0.disk.as_ref().unwrap().file().unwrap();
    file.write_all_at(&[0xff], 7).unwrap();
    file.set_len(10 * PART).unwrap();
    rig.touch(0..40).await;
    assert!(rig.gets() > 40 && rig.cache.stats().disk_errors > 1);
}

#[tokio::test]
async fn an_unusable_cache_directory_fails_no_read() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let rig = Rig::new(file.path().join("cache"), 100);
    rig.touch(0..40).await;
    rig.touch(0..40).await;
    let stats = rig.cache.stats();
    assert!(stats.disk_errors > 0 && stats.disk_bytes == 0, "{stats:?}");
}

#[tokio::test]
async fn invalidation_forgets_memory_disk_and_running_downloads() {
    let directory = tempfile::tempdir().unwrap();
    let rig = Rig::new(directory.path(), 100);
    rig.touch(0..40).await;
    let closed = rig.backend.gate.write().await;
    assert!(rig.cache.read("a", SIZE, 50 * PART..50 * PART + 10).now_or_never().is_none());
    while rig.gets() == 40 {
        tokio::task::yield_now().await;
    }
    rig.backend.version.store(1, Ordering::Relaxed);
    rig.cache.invalidate("a");
    drop(closed);
    while rig.cache.stats().downloaded_bytes == 40 * PART {
        tokio::task::yield_now().await;
    }
    assert_eq!(rig.cache.read("a", SIZE, 0..SIZE).await.unwrap(), content(1, 0..SIZE));
}

#[tokio::test]
async fn an_erased_file_is_closed_and_none_of_the_cached_parts_reaches_the_next() {
    let directory = tempfile::tempdir().unwrap();
    let rig = Rig::new(directory.path(), 100);
    let disk = rig.cache.0.disk.as_ref().unwrap();
    rig.touch(0..40).await;
    let old = Arc::downgrade(&disk.file().unwrap());
    assert!(rig.cache.stats().disk_bytes > 0);
    rig.cache.erase_file();
    while old.strong_count() > 0 {
        tokio::task::yield_now().await;
    }
    assert_eq!((rig.cache.stats().memory_bytes, rig.cache.stats().disk_bytes), (0, 0));
    assert_eq!(disk.file().unwrap().metadata().unwrap().len(), 0);
    rig.touch(0..40).await;
    rig.touch(0..40).await;
    assert_eq!((rig.gets(), rig.cache.stats().disk_errors), (80, 0));
}

#[tokio::test]
async fn errors_name_the_object_and_are_not_cached() {
    let rig = Rig::new("", 0);
    for attempt in 1..3 {
        let error = rig.cache.read("missing", SIZE, 0..10).await.unwrap_err();
        assert_eq!(
            (error.kind(), error.key(), rig.gets()),
            (ErrorKind::NotFound, "missing", attempt)
        );
    }
    let error = rig.cache.read("a", SIZE + 1, SIZE - 1..SIZE + 1).await.unwrap_err();
    assert_eq!((error.kind(), error.key()), (ErrorKind::Corrupt, "a"));
    let error = rig.cache.read("a", u64::MAX, 0..u64::MAX).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Corrupt);
}
