//! The space in a journal's file: regions that are added on demand and reused.

use std::collections::VecDeque;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use protocol_compat::ids::Uuid;

use crate::checkpointer::Checkpoints;
use crate::dirs::LogDir;
use crate::disk::{FileRef, FileSystem};
use crate::failure::{cannot_grow, failed};
use crate::format::journal::{BLOCK, Layout, REGION_BYTES_MAX, aligned_start};
use crate::log::DirectoryFailed;
use crate::{ballast, small_files};

const REGIONS_MIN: u64 = 4;
/// Free regions that a busy journal keeps ready.
const SPARE_REGIONS: u64 = 4;
/// A journal grows only while the free disk space is this many times its size.
const FREE_SPACE_FACTOR: u64 = 20;
/// A frame waits for at most one such write of zeros.
pub(super) const ZEROS_BYTES: usize = 256 << 10;

/// Zeros in memory that `O_DIRECT` accepts.
pub(super) fn zeros(size: usize) -> Bytes {
    let memory = Bytes::from(vec![0; size + BLOCK]);
    memory.slice(aligned_start(&memory)..).slice(..size)
}

fn free_bytes_needed(journal_bytes: u64) -> u64 {
    journal_bytes.saturating_mul(FREE_SPACE_FACTOR)
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Growth {
    /// No append has asked for space since the last attempt.
    Unwanted,
    Possible,
    Running,
    /// Space or descriptors are short until the next tick.
    Postponed,
}

#[derive(Debug)]
pub(super) struct Regions {
    fs: Arc<dyn FileSystem>,
    checkpoints: Arc<Checkpoints>,
    path: PathBuf,
    layout: Layout,
    file: Option<FileRef>,
    count_max: usize,
    /// The file cannot grow until a restart.
    is_frozen: bool,
    free: Vec<usize>,
    /// The index and the first sequence of each region in use, oldest first.
    used: VecDeque<(usize, u64)>,
    /// Where the newest frame starts and ends in the newest region.
    frame: (usize, usize),
    /// How many regions have been started.
    started: u64,
    growth: Growth,
    /// Whether the log already says that the disk has no space for the file.
    has_warned: bool,
}

impl Regions {
    pub(super) fn new(dir: &LogDir, max_bytes: u64, random: Uuid) -> Self {
        let size = usize::try_from(max_bytes / REGIONS_MIN).unwrap_or(usize::MAX);
        let region_bytes = (size - size % BLOCK).clamp(BLOCK, REGION_BYTES_MAX);
        let (high, low) = random.as_u64_pair();
        let layout = Layout { region_bytes, salt: high ^ low };
        Self {
            fs: Arc::clone(dir.fs()),
            checkpoints: dir.shared_checkpoints(),
            path: dir.path().join(layout.file_name()),
            layout,
            file: None,
            count_max: usize::try_from(max_bytes / region_bytes as u64).unwrap_or(usize::MAX),
            is_frozen: false,
            free: Vec::new(),
            used: VecDeque::new(),
            frame: (region_bytes, region_bytes),
            started: 0,
            growth: Growth::Unwanted,
            has_warned: false,
        }
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    pub(super) fn has_file(&self) -> bool {
        self.file.is_some()
    }

    pub(super) fn file(&self) -> Option<FileRef> {
        self.file.clone()
    }

    pub(super) fn salt(&self) -> u64 {
        self.layout.salt
    }

    fn count(&self) -> usize {
        self.free.len() + self.used.len()
    }

    fn room(&self) -> usize {
        self.layout.region_bytes - self.frame.1
    }

    /// All space that frames have ever taken, including padding.
    pub(super) fn consumed_bytes(&self) -> u64 {
        self.started * self.layout.region_bytes as u64 - self.room() as u64
    }

    pub(super) fn capacity_bytes(&self) -> u64 {
        let count = if self.growth == Growth::Postponed { self.count() } else { self.count_max };
        count as u64 * self.layout.region_bytes as u64
    }

    /// Returns the new limit, which includes the regions that exist or are being added.
    pub(super) fn set_max_bytes(&mut self, max_bytes: u64) -> u64 {
        let region_bytes = self.layout.region_bytes as u64;
        if !self.is_frozen {
            let count = usize::try_from(max_bytes / region_bytes).unwrap_or(usize::MAX);
            self.count_max = count.max(self.count() + usize::from(self.growth == Growth::Running));
        }
        self.count_max as u64 * region_bytes
    }

    /// The position of a new frame of at least `size` bytes, and the room that it has.
    pub(super) fn start_frame(&mut self, sequence: u64, size: usize) -> Option<(u64, usize)> {
        if self.growth == Growth::Unwanted {
            self.growth = Growth::Possible;
        }
        if size > self.room() {
            let fits = size <= self.layout.region_bytes;
            self.used.push_back((self.free.pop_if(|_| fits)?, sequence));
            (self.started, self.frame.1) = (self.started + 1, 0);
        }
        self.frame.0 = self.frame.1;
        let (index, _) = self.used.back()?;
        Some((self.layout.region_position(*index) + self.frame.0 as u64, self.room()))
    }

    pub(super) fn set_frame_size(&mut self, size: usize) {
        self.frame.1 = self.frame.0 + size;
    }

    /// Whether all frames of the oldest region precede `needed`.
    pub(super) fn can_free(&self, needed: u64) -> bool {
        self.used.get(1).is_some_and(|(_, first)| *first <= needed)
    }

    pub(super) fn free_before(&mut self, needed: u64) {
        while self.can_free(needed) {
            self.free.extend(self.used.pop_front().map(|(index, _)| index));
        }
    }

    pub(super) fn next_job(&mut self, zeroes: bool) -> Option<GrowJob> {
        let region_bytes = self.layout.region_bytes as u64;
        let spare = self.free.len() as u64 * region_bytes + self.room() as u64;
        let wanted = self.consumed_bytes().min(SPARE_REGIONS * region_bytes);
        if self.growth != Growth::Possible || spare > wanted || self.count() >= self.count_max {
            return None;
        }
        self.growth = Growth::Running;
        let end = self.layout.region_position(self.count() + 1);
        let start = if self.count() == 0 { 0 } else { end - region_bytes };
        let (fs, path, file) = (Arc::clone(&self.fs), self.path.clone(), self.file());
        Some(GrowJob {
            fs,
            checkpoints: Arc::clone(&self.checkpoints),
            ballast: ballast::journal_path(path.parent().unwrap_or(&path), self.layout.salt),
            path,
            file,
            start,
            end,
            zeroes,
        })
    }

    /// Returns the number of bytes that were added.
    pub(super) fn grown(&mut self, Grown(result): Grown) -> Result<u64, DirectoryFailed> {
        self.growth = Growth::Postponed;
        match result.map_err(|cause| failed("allocation of", &self.path, cause)) {
            Ok(Some(file)) => {
                if std::mem::take(&mut self.has_warned) {
                    tracing::info!(path = %self.path.display(), "created the journal");
                }
                (self.file, self.growth) = (Some(file), Growth::Possible);
                self.free.insert(0, self.count());
                return Ok(self.layout.region_bytes as u64);
            }
            Ok(None) if self.file.is_none() && !self.has_warned => {
                self.has_warned = true;
                let needed_bytes = free_bytes_needed(self.layout.region_position(1));
                let directory = self.path.parent().unwrap_or(&self.path).display();
                tracing::warn!(%directory, needed_bytes, "too little free disk space for a journal: appends stay durable, but are slower");
            }
            Ok(None) => {}
            Err(error) if error.is_shortage() || error.is_disk_full() => {}
            // The blocks of a failed sync cannot be trusted again.
            Err(error) if cannot_grow(&error.cause) => {
                tracing::warn!(%error, "the journal keeps its size until the broker restarts");
                (self.count_max, self.is_frozen) = (self.count(), true);
            }
            Err(error) => return Err(error),
        }
        Ok(0)
    }

    pub(super) fn tick(&mut self) {
        if self.growth == Growth::Postponed {
            self.growth = Growth::Unwanted;
        }
    }
}

/// Adds a region to a journal's file.
#[derive(Debug)]
pub struct GrowJob {
    checkpoints: Arc<Checkpoints>,
    fs: Arc<dyn FileSystem>,
    path: PathBuf,
    /// Holds as much space as the journal, which a replay may need for the segments.
    ballast: PathBuf,
    file: Option<FileRef>,
    start: u64,
    end: u64,
    zeroes: bool,
}

/// The result of a [`GrowJob`].
#[derive(Debug)]
pub struct Grown(io::Result<Option<FileRef>>);

impl GrowJob {
    /// The disk space that the job takes.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        2 * (self.end - self.start)
    }

    /// The result for a shell that has no space for the job.
    #[must_use]
    pub fn refuse(self) -> Grown {
        Grown(Ok(None))
    }

    /// Blocks.
    #[must_use]
    pub fn run(self) -> Grown {
        Grown(self.grow())
    }

    fn grow(self) -> io::Result<Option<FileRef>> {
        let Self { fs, checkpoints, path, ballast, file, start, end, zeroes } = self;
        if fs.free_bytes(path.parent().unwrap_or(&path))? < free_bytes_needed(end) {
            return Ok(None);
        }
        // A replay after a power loss needs this space too.
        ballast::hold(&*fs, &ballast, end)?.sync_data()?;
        let file = file.map_or_else(|| fs.open_synchronous(&path), Ok)?;
        let is_reserved = file.reserve(start, end - start).is_ok();
        file.set_len(end)?;
        if zeroes || !is_reserved {
            let zeros = zeros(ZEROS_BYTES);
            for position in (start..end).step_by(ZEROS_BYTES) {
                let left = usize::try_from(end - position).unwrap_or(ZEROS_BYTES);
                file.write_all_at(&[zeros.slice(..left.min(ZEROS_BYTES))], position)?;
            }
        }
        file.sync_data()?;
        if start == 0 {
            small_files::sync_parent(&*fs, &path)?;
            super::list::add(&*fs, &checkpoints, &path)?;
        }
        Ok(Some(file))
    }
}
