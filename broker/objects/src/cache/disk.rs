//! The parts on disk: one file without a name, divided into blocks.
//!
//! The file disappears with the process, so nothing is recovered, synced or cleaned up. Checksums
//! in memory protect its content.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::ops::Range;
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use rustix::fs::{Mode, OFlags};

use super::parts::Parts;
use crate::directory::DIRECTORY_MODE;
use crate::lock;

/// The unit of allocation, checksums and reads, unless parts are smaller.
pub(super) const MAX_BLOCK_BYTES: u64 = 64 << 10;
/// The file does not grow while the disk has less free space than this, or than a tenth of its size.
const RESERVED_BYTES: u64 = 4 << 30;

/// Blocks of the file. They become free when this is dropped, so never under a reader.
pub(super) struct Place {
    blocks: Vec<u64>,
    free: Arc<Mutex<Vec<u64>>>,
}

impl Drop for Place {
    fn drop(&mut self) {
        lock(&self.free).extend(self.blocks.iter().rev());
    }
}

/// A part that was written.
pub(super) struct Slot {
    file: Arc<File>,
    place: Place,
    length: usize,
    checksums: Box<[u32]>,
}

/// The index of the file. It does no I/O.
pub(super) struct Slots {
    /// How many blocks the file may have, and how many it has.
    capacity: u64,
    created: u64,
    free: Arc<Mutex<Vec<u64>>>,
    pub(super) parts: Parts<Arc<Slot>>,
}

impl Slots {
    pub(super) fn new(capacity: u64) -> Self {
        Self { capacity, created: 0, free: Arc::default(), parts: Parts::new() }
    }

    /// Forgets all parts, for a new file.
    pub(super) fn take(&mut self) -> Self {
        std::mem::replace(self, Self::new(self.capacity))
    }

    /// Takes free blocks, new ones, or those of the parts that are next to leave.
    pub(super) fn allocate(&mut self, blocks: usize, may_grow: bool) -> Option<Place> {
        let mut place = Place { blocks: Vec::with_capacity(blocks), free: self.free.clone() };
        while place.blocks.len() < blocks {
            let free = lock(&self.free).pop();
            if let Some(block) = free {
                place.blocks.push(block);
            } else if may_grow && self.created < self.capacity {
                place.blocks.push(self.created);
                self.created += 1;
            } else {
                self.parts.evict()?;
            }
        }
        Some(place)
    }
}

/// The file. Every method blocks.
pub(super) struct Disk {
    directory: PathBuf,
    block_bytes: usize,
    file: Mutex<Option<Arc<File>>>,
}

impl Disk {
    pub(super) fn new(directory: PathBuf, block_bytes: u64) -> Self {
        Self { directory, block_bytes: block_bytes as usize, file: Mutex::new(None) }
    }

    pub(super) fn file(&self) -> io::Result<Arc<File>> {
        let mut file = lock(&self.file);
        match &*file {
            Some(file) => Ok(file.clone()),
            None => Ok(file.insert(Arc::new(self.create()?)).clone()),
        }
    }

    /// Makes the next write create a new file. This one disappears with its last part.
    pub(super) fn take_file(&self) -> Option<Arc<File>> {
        lock(&self.file).take()
    }

    fn create(&self) -> io::Result<File> {
        DirBuilder::new().recursive(true).mode(DIRECTORY_MODE).create(&self.directory)?;
        let flags = OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC;
        if let Ok(file) = rustix::fs::open(&self.directory, flags, Mode::RUSR | Mode::WUSR) {
            return Ok(file.into());
        }
        let path = self.directory.join(format!(".kelda-cache-{}", uuid::Uuid::new_v4()));
        let file =
            File::options().read(true).write(true).create_new(true).mode(0o600).open(&path)?;
        fs::remove_file(&path)?;
        Ok(file)
    }

    /// Whether the file may take more space from the logs that share its disk.
    pub(super) fn may_grow(file: &File) -> io::Result<bool> {
        let disk = rustix::fs::fstatvfs(file)?;
        let bytes = |blocks: u64| blocks.saturating_mul(disk.f_frsize);
        Ok(bytes(disk.f_bavail) >= RESERVED_BYTES.min(bytes(disk.f_blocks) / 10))
    }

    pub(super) fn blocks_for(&self, part: &[u8]) -> usize {
        part.len().div_ceil(self.block_bytes)
    }

    pub(super) fn write(&self, file: Arc<File>, place: Place, part: &[u8]) -> io::Result<Slot> {
        for (bytes, block) in part.chunks(self.block_bytes).zip(&place.blocks) {
            file.write_all_at(bytes, block * self.block_bytes as u64)?;
        }
        let checksums = part.chunks(self.block_bytes).map(crc32c::crc32c).collect();
        Ok(Slot { file, place, length: part.len(), checksums })
    }

    /// Reads and verifies the blocks around a range of a part.
    pub(super) fn read(&self, slot: &Slot, range: Range<usize>) -> io::Result<Bytes> {
        let (file, size) = (&slot.file, self.block_bytes);
        let first = range.start / size;
        let mut bytes = vec![0; range.end.next_multiple_of(size).min(slot.length) - first * size];
        let stored = slot.place.blocks.iter().zip(&slot.checksums).skip(first);
        for (buffer, (block, &checksum)) in bytes.chunks_mut(size).zip(stored) {
            file.read_exact_at(buffer, block * size as u64)?;
            if crc32c::crc32c(buffer) != checksum {
                return Err(io::Error::new(io::ErrorKind::InvalidData, "checksum mismatch"));
            }
        }
        Ok(Bytes::from(bytes).slice(range.start - first * size..range.end - first * size))
    }
}
