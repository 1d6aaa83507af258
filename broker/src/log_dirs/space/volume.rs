//! [`Volume`]: a file system of this node, with its ledger, its ballast and the thread that keeps
//! both up to date.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use kelda_config::Settings;
use storage::ballast::{Ballast, PIECES};
use storage::disk::{FileSystem, with_relief};

use super::books::piece_bytes;
use super::forecast::{Estimate, Forecast};
use super::usage::Usage;
use super::{Cost, Need, Shortage, Space, Urgency};
use crate::runtime::clock::monotonic;
use crate::runtime::device::Resource;
use crate::runtime::host::{self, EventLoop, Thread};
use crate::runtime::lock;
use crate::runtime::tasks::{self, Task};

/// The time between two readings, and that time while the file system is tight.
const INTERVAL: Duration = Duration::from_secs(1);
const TIGHT_INTERVAL: Duration = Duration::from_millis(200);
/// A reading may lack what was taken in this time before it.
const WRITE_DELAY: Duration = Duration::from_millis(50);
/// Stalled work retries once a second. It gets one piece of the ballast for each attempt.
const RELEASE_INTERVAL: Duration = Duration::from_millis(700);
/// The disk counts as full until no write has failed for this long.
const QUIET: Duration = Duration::from_millis(1500);
/// A refused append keeps the disk low for this long, unless it fits, so that leaders do not move
/// back and forth between a client's retries.
const REFUSAL_MEMORY: Duration = Duration::from_secs(60);
/// What the metadata log needs in order to open.
const START_BYTES: u64 = 16 << 10;

/// One file system. Every method that changes the ballast blocks.
#[derive(Debug)]
pub(crate) struct Volume {
    pub(crate) space: Arc<Space>,
    /// The directories in it. The first one has the ballast.
    paths: Vec<PathBuf>,
    /// Without a log directory it has no producers, and so no mark.
    has_log_dirs: bool,
    /// The number of open logs.
    pub(crate) logs: AtomicUsize,
    pub(crate) usage: Usage,
    fs: Arc<dyn FileSystem>,
    ballast: Mutex<Ballast>,
    /// Never held during IO.
    history: Mutex<History>,
}

/// What the log last said about a file system.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Level {
    #[default]
    Normal,
    /// It no longer counts as low, but the last rejected batch would still not fit.
    NearlyFull,
    Low(Shortage),
}

#[derive(Debug, Default)]
struct History {
    level: Level,
    released: Option<Instant>,
    /// The ledger's count of failed writes, and when it last rose.
    failures: (u64, Option<Instant>),
    /// The size of the last append that was refused, and when.
    refusal: Option<(i64, Instant)>,
    /// That size, which outlasts the refusal's memory until the level is normal again.
    rejected_bytes: u64,
    bytes: Forecast,
    files: Forecast,
}

impl History {
    /// Notes the largest append that was refused since the last reading, or 0. Returns the size that
    /// must fit before the file system stops counting as low.
    fn recall(&mut self, refused: i64, now: Instant) -> i64 {
        if refused > 0 {
            self.refusal = Some((refused, now));
            self.rejected_bytes = refused.unsigned_abs();
        }
        self.refusal.take_if(|(_, at)| now - *at >= REFUSAL_MEMORY);
        self.refusal.map_or(0, |(bytes, _)| bytes)
    }

    /// Returns the new level if a reading with `left` bytes above the mark changes it.
    fn observe(&mut self, shortage: Option<Shortage>, left: u64) -> Option<Level> {
        let level = match (shortage, self.level) {
            (Some(_), Level::Low(_)) => return None,
            (Some(shortage), _) => Level::Low(shortage),
            (None, Level::Low(_) | Level::NearlyFull) if left < self.rejected_bytes => {
                Level::NearlyFull
            }
            (None, _) => {
                self.rejected_bytes = 0;
                Level::Normal
            }
        };
        (std::mem::replace(&mut self.level, level) != level).then_some(level)
    }
}

impl Volume {
    pub(crate) fn path(&self) -> &Path {
        &self.paths[0]
    }

    /// What will run out first, and when. `None` unless the file system is filling.
    pub(crate) fn forecast(&self) -> Option<(Shortage, Estimate)> {
        let history = lock(&self.history);
        let both = [(Shortage::Bytes, &history.bytes), (Shortage::Inodes, &history.files)];
        let estimates = both.into_iter().filter_map(|(what, it)| Some((what, it.estimate()?)));
        estimates.min_by_key(|(_, estimate)| (!estimate.is_urgent, estimate.until_full))
    }

    /// Whether an operator is warned of this file system.
    pub(crate) fn needs_attention(&self) -> bool {
        self.space.is_low() || self.forecast().is_some_and(|(_, estimate)| estimate.is_urgent)
    }

    /// Measures the file system. `taken_bytes` tells how much was taken too recently to show.
    fn refresh(&self, mark: Option<u64>, taken_bytes: impl FnOnce() -> u64) {
        let Some(reading) = self.paths.iter().find_map(|path| host::measure(path)) else { return };
        let piece_bytes = piece_bytes(reading.bytes.total, self.logs.load(Ordering::Relaxed));
        self.space.edit(|books| books.piece_bytes = piece_bytes);
        let refused = self.space.refused.swap(0, Ordering::Relaxed);
        let refused = lock(&self.history).recall(refused, monotonic());
        self.space.refused.fetch_max(refused, Ordering::Relaxed);
        self.space.update(reading, if self.has_log_dirs { mark } else { Some(0) }, taken_bytes());

        let (now, mut history) = (monotonic(), lock(&self.history));
        let files_left = lock(&self.space.books).files_left(Need::Data).unwrap_or(0);
        let left = self.space.room(Need::Data).min(reading.bytes.usable);
        history.bytes.add(now, left, reading.bytes.total);
        reading.files.inspect(|files| history.files.add(now, files_left, files.total));
        let (path, usable_bytes) = (self.path().display(), reading.bytes.usable);
        match history.observe(self.space.shortage(), left) {
            Some(Level::Low(shortage)) => {
                let cause = match shortage {
                    Shortage::Bytes => "too little space is free (kelda.low.space.bytes)",
                    Shortage::Inodes => "too few inodes are free",
                    Shortage::Quota => "writes exceed a quota",
                };
                let usable_inodes = reading.files.map(|files| files.usable);
                tracing::error!(
                    %path, usable_bytes, usable_inodes,
                    "low disk space: {cause}; rejecting Produce requests and pausing replication"
                );
            }
            Some(Level::NearlyFull) => {
                tracing::warn!(
                    %path, usable_bytes, bytes_above_mark = left,
                    "disk space is still nearly exhausted: accepting only Produce requests that fit"
                );
            }
            Some(Level::Normal) => {
                tracing::info!(%path, usable_bytes, "disk space recovered: accepting Produce requests");
            }
            None => {}
        }
    }

    fn lacks_space(&self, bytes: u64) -> bool {
        lock(&self.ballast).lacks_space(bytes)
    }

    /// Frees a piece of the ballast, if work of this urgency may have one.
    pub(crate) fn release(&self, urgency: Urgency) -> bool {
        let mut ballast = lock(&self.ballast);
        let Some(left) = ballast.pieces().checked_sub(1).filter(|it| *it >= urgency.kept_pieces())
        else {
            return false;
        };
        // The floors rise first, so that no other work takes the space.
        self.space.edit(|books| books.missing_pieces = PIECES - left);
        tracing::warn!(path = %self.path().display(), pieces_left = left, "the disk is full: releasing a piece of the ballast");
        ballast.release_piece()
    }

    /// Runs `work`, whose writes release pieces as they need them and then retry at once, before
    /// another program can take the space.
    pub(crate) fn on_ballast<T>(
        self: &Arc<Self>,
        work: impl FnOnce(Arc<dyn FileSystem>) -> T,
    ) -> T {
        let (volume, has_ended) = (Arc::downgrade(self), Arc::new(AtomicBool::new(false)));
        let relieve =
            move |_: &Path| volume.upgrade().is_some_and(|it| it.release(Urgency::Freeing));
        let result = work(with_relief(Arc::clone(&self.fs), Arc::clone(&has_ended), relieve));
        has_ended.store(true, Ordering::Relaxed);
        result
    }

    /// Releases a piece for the work that has asked for one, unless the disk has visible room.
    fn serve(&self, urgency: Urgency) {
        let books = lock(&self.space.books);
        let is_short = books.is_exhausted
            || self.space.room(Need::Compaction) < books.piece_bytes
            || books.files_left(Need::Compaction) < Some(Cost::SEAL.files);
        drop(books);
        let is_due =
            lock(&self.history).released.is_none_or(|at| monotonic() - at >= RELEASE_INTERVAL);
        if is_short && is_due && self.release(urgency) {
            lock(&self.history).released = Some(monotonic());
        }
    }

    /// Completes the ballast if it fits. That also proves that a full disk has space again.
    fn restore(&self) {
        let (now, failures) = (monotonic(), self.space.failures());
        let mut history = lock(&self.history);
        if history.failures.0 != failures {
            history.failures = (failures, Some(now));
        }
        let is_quiet = history.failures.1.max(history.released).is_none_or(|at| now - at >= QUIET);
        drop(history);
        let books = lock(&self.space.books);
        let (piece, is_exhausted) = (books.piece_bytes, books.is_exhausted);
        let needed = books.missing_pieces as u64 * piece + books.restoring_margin();
        if !is_quiet || !books.can_restore_ballast() {
            return;
        }
        drop(books);
        let mut ballast = lock(&self.ballast);
        if is_exhausted && ballast.lacks_space(needed) {
            return;
        }
        let mut result = Ok(());
        while result.is_ok() && !ballast.is_complete(piece) {
            result = ballast.restore_piece(piece);
        }
        if let Err(error) = result {
            tracing::debug!(path = %self.path().display(), %error, "failed to restore the ballast");
        }
        self.space.edit(|books| {
            books.missing_pieces = PIECES - ballast.pieces();
            books.is_exhausted &= self.space.failures() != failures;
        });
    }

    async fn monitor(self: Arc<Self>, mark: Option<u64>) {
        for other in &self.paths[1..] {
            // The directories were in another order, or on separate file systems.
            let mut ballast = Ballast::open(Arc::clone(&self.fs), other.clone());
            while ballast.release_piece() {}
        }
        let free = || self.space.free.load(Ordering::Relaxed);
        let mut before = free();
        loop {
            if let Some(urgency) = self.space.take_wanted() {
                self.serve(urgency);
            }
            self.restore();
            self.refresh(mark, || u64::try_from(before.saturating_sub(free())).unwrap_or(0));
            let measured = free();
            let interval = if self.space.is_tight() { TIGHT_INTERVAL } else { INTERVAL };
            let is_asked = tokio::select! {
                () = tasks::pause(interval) => false,
                () = self.space.changed.notified() => true,
            };
            before = free();
            if is_asked || before != measured {
                tasks::pause(WRITE_DELAY).await;
            }
        }
    }
}

/// The file systems of a node's directories.
#[derive(Debug, Default)]
pub(crate) struct Volumes(Vec<Arc<Volume>>);

/// Dropping it ends the monitors without waiting for a disk.
#[derive(Debug)]
pub(crate) struct Monitors(#[expect(dead_code, reason = "held for its drop")] Vec<Thread>);

impl Volumes {
    /// Groups directories by their file systems, and changes nothing. Blocks.
    pub(crate) fn new(fs: &Arc<dyn FileSystem>, metadata_dir: &Path, log_dirs: &[&Path]) -> Self {
        let mut groups: Vec<(_, Vec<PathBuf>)> = Vec::new();
        for path in std::iter::once(metadata_dir).chain(log_dirs.iter().copied()) {
            // Directories with their own limits may share a device.
            let key = host::device(path).zip(host::measure(path).map(|it| it.bytes.total));
            match groups.iter_mut().find(|(other, _)| key.is_some() && *other == key) {
                Some((_, paths)) if paths.iter().any(|it| it == path) => {}
                Some((_, paths)) => paths.push(path.to_owned()),
                None => groups.push((key, vec![path.to_owned()])),
            }
        }
        let volume = |(_, paths): (_, Vec<PathBuf>)| {
            let (ballast, space) =
                (Ballast::open(Arc::clone(fs), paths[0].clone()), Space::default());
            space.edit(|books| books.missing_pieces = PIECES - ballast.pieces());
            Arc::new(Volume {
                space: Arc::new(space),
                has_log_dirs: paths.iter().any(|it| log_dirs.contains(&it.as_path())),
                paths,
                logs: AtomicUsize::new(0),
                usage: Usage::default(),
                fs: Arc::clone(fs),
                ballast: Mutex::new(ballast),
                history: Mutex::default(),
            })
        };
        Self(groups.into_iter().map(volume).collect())
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = &Arc<Volume>> {
        self.0.iter()
    }

    /// The file system of a directory that [`Self::new`] was given.
    pub(crate) fn of(&self, path: &Path) -> Option<&Arc<Volume>> {
        self.0.iter().find(|volume| volume.paths.iter().any(|it| it == path))
    }

    /// Measures all file systems. Blocks for a moment.
    pub(crate) fn refresh(&self, mark: Option<u64>) {
        self.0.iter().for_each(|volume| volume.refresh(mark, || 0));
    }

    /// Gives the device of each log directory its settings. Blocks for a moment.
    pub(crate) fn start_devices(&self, settings: &Settings, cores: u16) {
        let stated =
            Resource::ALL.map(|it| settings.optional_int(it.setting()).map(i64::unsigned_abs));
        for volume in self.0.iter().filter(|volume| volume.has_log_dirs) {
            let number = host::device(volume.path()).map(|(number, _)| number);
            if !volume.space.device.start(number, stated, cores) {
                let path = volume.path().display();
                tracing::info!(%path, "the kernel has no counters for this disk: if it has limits, set kelda.disk.bytes.per.second and kelda.disk.operations.per.second");
            }
        }
    }

    /// Measures the devices, and logs what an operator should know of them. Never blocks.
    pub(crate) fn measure_devices(&self, now: Instant) {
        for volume in &self.0 {
            let Some([before, after]) = volume.space.device.measure(now) else { continue };
            let path = volume.path().display();
            let [bytes, operations] = after.limits.map(|limit| limit.map(|it| it as u64));
            if before.limits.map(|it| it.is_some()) != after.limits.map(|it| it.is_some()) {
                tracing::info!(%path, bytes, operations, "the known limits of the disk, for each second, have changed");
            }
            match (before.saturated, after.saturated) {
                (None, Some(limit)) => {
                    tracing::warn!(%path, ?limit, bytes, operations, "the disk is at its limit")
                }
                (Some(_), None) => tracing::info!(%path, "the disk is below its limits again"),
                _ => {}
            }
        }
    }

    /// Starts a thread for each file system, so that a hung disk delays no other.
    pub(crate) fn monitor(&self, mark: Option<u64>) -> io::Result<Monitors> {
        let start = |volume: &Arc<Volume>| {
            let volume = Arc::clone(volume);
            let run = move || {
                tasks::supervise(Task::DiskSpace, move || Arc::clone(&volume).monitor(mark))
            };
            EventLoop::new()?.start("space", run)
        };
        self.0.iter().map(start).collect::<io::Result<_>>().map(Monitors)
    }

    /// `fs` for the files in the metadata log directory, which may use all of the ballast.
    pub(crate) fn for_metadata(&self, fs: &Arc<dyn FileSystem>, dir: &Path) -> Arc<dyn FileSystem> {
        let Some(volume) = self.of(dir).cloned() else { return Arc::clone(fs) };
        with_relief(Arc::clone(fs), Arc::default(), move |path| {
            // A snapshot can be larger than the ballast, and the log works without it.
            let is_snapshot = path.extension().is_some_and(|it| it == "part");
            volume.space.note_full(Urgency::Background);
            volume.release(if is_snapshot { Urgency::Append } else { Urgency::Freeing })
        })
    }

    /// Whether the metadata log in `dir` has the space to open. The ballast is released for it.
    pub(crate) fn make_room_to_start(&self, dir: &Path) -> bool {
        let Some(volume) = self.of(dir) else { return true };
        while volume.lacks_space(START_BYTES) {
            volume.space.note_full(Urgency::Background);
            if !volume.release(Urgency::Freeing) {
                return false;
            }
        }
        true
    }

    /// Releases the part of the ballast that the open logs need in order to close cleanly.
    pub(crate) fn make_room_to_stop(&self) {
        for volume in self.0.iter().filter(|volume| volume.space.is_low()) {
            let needed = Cost::SAVE.bytes * (volume.logs.load(Ordering::Relaxed) as u64 + 1);
            while volume.lacks_space(needed) && volume.release(Urgency::Append) {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_has_recovered_only_when_the_rejected_batch_fits() {
        let (mut history, start) = (History::default(), monotonic());
        let mut recall =
            |refused, seconds| history.recall(refused, start + Duration::from_secs(seconds));
        assert_eq!([recall(500, 0), recall(0, 59), recall(0, 60), recall(0, 61)], [500, 500, 0, 0]);

        let (short, low) = (Some(Shortage::Bytes), Some(Level::Low(Shortage::Bytes)));
        for (shortage, left, logged) in [
            (short, 400, low),
            (short, 400, None),
            (None, 400, Some(Level::NearlyFull)),
            (None, 499, None),
            (short, 0, low),
            (None, 400, Some(Level::NearlyFull)),
            (None, 500, Some(Level::Normal)),
            (None, 400, None),
            (short, 0, low),
            (None, 400, Some(Level::Normal)),
        ] {
            assert_eq!(history.observe(shortage, left), logged, "{shortage:?} {left}");
        }
    }
}
