//! The parts on disk: one file without a name, divided into places of one part each.
//!
//! The file disappears with the process, so nothing is recovered, synced or cleaned up. Checksums
//! in memory protect its content.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use rustix::fs::{Mode, OFlags};

use super::PartId;
use crate::lock;
use crate::payload::read_exact_at;

/// The unit of checksums and reads.
const BLOCK_BYTES: usize = 64 << 10;
/// The file does not grow while the disk has less free space than this, or than a tenth of its size.
const RESERVED_BYTES: u64 = 4 << 30;

/// A place in the file. It becomes free when it is dropped, so never under a reader.
pub(super) struct Place {
    index: u64,
    free: Arc<Mutex<Vec<u64>>>,
}

impl Drop for Place {
    fn drop(&mut self) {
        lock(&self.free).push(self.index);
    }
}

/// A part that was written.
pub(super) struct Slot {
    place: Place,
    length: usize,
    checksums: Box<[u32]>,
}

/// The index of the file. It does no I/O.
pub(super) struct Slots {
    capacity: u64,
    /// How many places the file has.
    created: u64,
    free: Arc<Mutex<Vec<u64>>>,
    slots: BTreeMap<PartId, (Arc<Slot>, u64)>,
    /// The parts by the time of their last use.
    order: BTreeMap<u64, PartId>,
    clock: u64,
    bytes: u64,
}

impl Slots {
    pub(super) fn new(capacity: u64) -> Self {
        let (free, slots, order) = Default::default();
        Self { capacity, created: 0, free, slots, order, clock: 0, bytes: 0 }
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn contains(&self, id: &PartId) -> bool {
        self.slots.contains_key(id)
    }

    pub(super) fn get(&mut self, id: &PartId) -> Option<Arc<Slot>> {
        let (slot, used_at) = self.slots.get_mut(id)?;
        self.order.remove(used_at);
        self.clock += 1;
        *used_at = self.clock;
        self.order.insert(self.clock, id.clone());
        Some(slot.clone())
    }

    /// A free place, a new one, or that of the least recently used part.
    pub(super) fn allocate(&mut self, may_grow: bool) -> Option<Place> {
        loop {
            let mut index = lock(&self.free).pop();
            if index.is_none() && may_grow && self.created < self.capacity {
                index = Some(self.created);
                self.created += 1;
            }
            if let Some(index) = index {
                return Some(Place { index, free: self.free.clone() });
            }
            let (_, oldest) = self.order.pop_first()?;
            self.remove(&oldest);
        }
    }

    pub(super) fn insert(&mut self, id: PartId, slot: Slot) {
        self.remove(&id);
        self.clock += 1;
        self.bytes += slot.length as u64;
        self.order.insert(self.clock, id.clone());
        self.slots.insert(id, (Arc::new(slot), self.clock));
    }

    pub(super) fn remove(&mut self, id: &PartId) {
        if let Some((slot, used_at)) = self.slots.remove(id) {
            self.order.remove(&used_at);
            self.bytes -= slot.length as u64;
        }
    }

    pub(super) fn remove_object(&mut self, key: &str) {
        for (_, (slot, used_at)) in self.slots.extract_if(PartId::all(key), |_, _| true) {
            self.order.remove(&used_at);
            self.bytes -= slot.length as u64;
        }
    }
}

/// The file. Every method blocks.
pub(super) struct Disk {
    directory: PathBuf,
    part_bytes: u64,
    file: Mutex<Option<Arc<File>>>,
}

impl Disk {
    pub(super) fn new(directory: PathBuf, part_bytes: u64) -> Self {
        Self { directory, part_bytes, file: Mutex::new(None) }
    }

    pub(super) fn file(&self) -> io::Result<Arc<File>> {
        let mut file = lock(&self.file);
        match &*file {
            Some(file) => Ok(file.clone()),
            None => Ok(file.insert(Arc::new(self.create()?)).clone()),
        }
    }

    fn create(&self) -> io::Result<File> {
        fs::create_dir_all(&self.directory)?;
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
    pub(super) fn may_grow(&self) -> io::Result<bool> {
        let disk = rustix::fs::fstatvfs(&*self.file()?)?;
        let bytes = |blocks: u64| blocks.saturating_mul(disk.f_frsize);
        Ok(bytes(disk.f_bavail) >= RESERVED_BYTES.min(bytes(disk.f_blocks) / 10))
    }

    pub(super) fn write(&self, place: Place, part: &[u8]) -> io::Result<Slot> {
        self.file()?.write_all_at(part, place.index * self.part_bytes)?;
        let checksums = part.chunks(BLOCK_BYTES).map(crc32c::crc32c).collect();
        Ok(Slot { place, length: part.len(), checksums })
    }

    /// Reads and verifies the blocks around a range of a part.
    pub(super) fn read(&self, slot: &Slot, range: Range<usize>) -> io::Result<Bytes> {
        let first = range.start / BLOCK_BYTES;
        let (start, end) = (first * BLOCK_BYTES, range.end.next_multiple_of(BLOCK_BYTES));
        let position = slot.place.index * self.part_bytes + start as u64;
        let blocks = read_exact_at(&*self.file()?, position, end.min(slot.length) - start)?;
        let mut pairs = blocks.chunks(BLOCK_BYTES).zip(&slot.checksums[first..]);
        if pairs.any(|(block, &checksum)| crc32c::crc32c(block) != checksum) {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "checksum mismatch"));
        }
        Ok(blocks.slice(range.start - start..range.end - start))
    }
}
