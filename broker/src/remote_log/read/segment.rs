//! Reads verified batches from one remote segment.

use std::rc::Rc;

use bytes::Bytes;
use kelda_objects::ErrorKind;
use kelda_tiered::{Indexes, Manifest, Segment, layout};
use protocol_compat::batch::{BATCH_OVERHEAD_BYTES, BatchHeader};
use protocol_compat::ids::Offset;

use crate::remote_log::error::Error;
use crate::remote_log::handle::Handle;
use crate::remote_log::stats::{Count, count};
use crate::runtime::budget::Kind;

/// The indexes of a 2 GiB segment with the default settings have 10 MiB.
const INDEXES_BYTES_MAX: u64 = 256 << 20;
/// The plugin's usual chunk size. A smaller read would decompress the same chunk again.
const COMPRESSED_READ_BYTES: u32 = 4 << 20;
const BLOCK_BYTES: u32 = 4 << 10;
/// A reader this close to the end of a segment starts the download of the next one.
const PREFETCH_BYTES: u64 = 16 << 20;

/// The objects of a segment.
#[derive(Debug)]
pub(super) struct Objects {
    segment: Segment,
    records_key: String,
    indexes_key: String,
    manifest: Manifest,
}

impl Objects {
    async fn open(handle: &Handle, segment: Segment) -> Result<Rc<Self>, Error> {
        let opened = &handle.core.remote_logs.reads.opened;
        if let Some(objects) = opened.borrow().iter().find(|it| it.segment.id == segment.id) {
            return Ok(Rc::clone(objects));
        }
        let store = handle.storage.store();
        let key = layout::key(store.prefix(), &handle.name, &segment, layout::Kind::Manifest);
        let manifest = Manifest::parse(&store.get(&key, None).await?);
        let manifest = manifest.map_err(|error| Error::damaged(&key, error))?;
        if manifest.segment_size() != u64::from(segment.size) {
            let (found, expected) = (manifest.segment_size(), segment.size);
            return Err(Error::damaged(&key, format!("it describes {found} of {expected} bytes")));
        }
        if manifest.indexes_size() > INDEXES_BYTES_MAX {
            return Err(Error::damaged(&key, "its indexes are too large"));
        }
        let objects = Self::new(handle, segment, manifest);
        handle.core.remote_logs.reads.remember(&objects);
        Ok(objects)
    }

    fn new(handle: &Handle, segment: Segment, manifest: Manifest) -> Rc<Self> {
        let prefix = handle.storage.store().prefix();
        let [records_key, indexes_key, _] = layout::keys(prefix, &handle.name, &segment);
        Rc::new(Self { segment, records_key, indexes_key, manifest })
    }

    /// Runs `read`, and once more without the cached copy of `key` if that is damaged.
    async fn reread<T>(
        &self,
        handle: &Handle,
        key: &str,
        mut read: impl AsyncFnMut() -> Result<T, Error>,
    ) -> Result<T, Error> {
        let mut is_retry = false;
        loop {
            match read().await {
                Err(Error::Object(error)) if error.kind() == ErrorKind::Corrupt => {
                    handle.storage.cache.invalidate(key);
                    if std::mem::replace(&mut is_retry, true) {
                        // The manifest may be the damaged object, and an operator may replace it.
                        let opened = &handle.core.remote_logs.reads.opened;
                        opened.borrow_mut().retain(|it| it.segment.id != self.segment.id);
                        return Err(error.into());
                    }
                }
                result => return result,
            }
        }
    }

    async fn read(&self, handle: &Handle, position: u64, bytes: u64) -> Result<Bytes, Error> {
        let Self { manifest, records_key: key, .. } = self;
        let range = position..(position + bytes).min(manifest.segment_size());
        let stored = manifest.object_range(range.clone());
        handle.storage.fetch_rate.take(range.end - range.start).await;
        let stored = handle.storage.cache.read(key, manifest.object_size(), stored).await?;
        let bytes = if manifest.is_compressed() {
            let manifest = manifest.clone();
            handle.core.shared.pool.call_heavy(move || manifest.decompress(range, stored)).await?
        } else {
            manifest.decompress(range, stored)
        };
        bytes.map_err(|error| Error::damaged(key, error))
    }
}

/// Consecutive batches whose checksums match.
#[derive(Debug, Default)]
pub(in crate::remote_log) struct Batches {
    pub(in crate::remote_log) bytes: Bytes,
    /// The last offset of each batch, and the position at which it ends.
    pub(super) ends: Vec<(Offset, u32)>,
    pub(super) is_transactional: bool,
}

impl Batches {
    pub(super) fn start_of(&self, at: usize) -> u32 {
        at.checked_sub(1).map_or(0, |at| self.ends[at].1)
    }

    /// A topic that was compacted before it was tiered has batches without records.
    pub(super) fn has_records_at(&self, at: usize) -> bool {
        (self.ends[at].1 - self.start_of(at)) as usize > BATCH_OVERHEAD_BYTES
    }
}

impl Batches {
    pub(in crate::remote_log) fn iter(&self) -> impl Iterator<Item = (BatchHeader, Bytes)> {
        let mut start = 0;
        self.ends.iter().filter_map(move |(_, end)| {
            let bytes =
                self.bytes.slice(std::mem::replace(&mut start, *end as usize)..*end as usize);
            Some((BatchHeader::parse(&bytes).ok()?, bytes))
        })
    }
}

/// Where a reader is in a segment's records. Checks the offsets, which no checksum covers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Walk {
    position: u64,
    /// The offset after the previous batch; unknown after a seek.
    expected: Option<Offset>,
    /// Batches below this offset are skipped.
    from: Offset,
    /// Batches from this offset on do not belong to the log.
    end: Offset,
    is_done: bool,
}

enum Checked {
    Batch(BatchHeader),
    /// The check needs this many bytes.
    Needs(usize),
}

impl Walk {
    /// Verifies the batch at the front of `bytes`, which start at the current position.
    fn check(&self, segment: &Segment, bytes: &[u8]) -> Result<Checked, String> {
        let invalid = |what: &str| format!("the batch at position {} {what}", self.position);
        let left = u64::from(segment.size) - self.position;
        if left < BATCH_OVERHEAD_BYTES as u64 {
            return Err(format!("it ends with {left} bytes that are no batch"));
        } else if bytes.len() < BATCH_OVERHEAD_BYTES {
            return Ok(Checked::Needs(BATCH_OVERHEAD_BYTES));
        }
        let header = BatchHeader::parse(bytes).map_err(|_| invalid("has an invalid header"))?;
        let size = header.batch_size();
        let last = header.base_offset.checked_add(header.last_offset_delta.into());
        if size as u64 > left
            || header.base_offset < self.expected.unwrap_or(segment.start_offset)
            || last.is_none_or(|last| last < header.base_offset || last > segment.end_offset)
        {
            return Err(invalid("has an invalid offset or length"));
        }
        // The next batch confirms the offsets of a skipped batch, whose records may be damaged, and
        // those after a gap, which compaction may have left.
        let is_skipped = header.last_offset() < self.from;
        let is_doubtful =
            (is_skipped || self.expected != Some(header.base_offset)) && (size as u64) < left;
        let wanted = size + if is_doubtful { BATCH_OVERHEAD_BYTES } else { 0 };
        if wanted as u64 > left {
            return Err(invalid("is followed by an incomplete batch"));
        } else if bytes.len() < wanted {
            return Ok(Checked::Needs(wanted));
        }
        let next = is_doubtful.then(|| Some(BatchHeader::parse(&bytes[size..]).ok()?.base_offset));
        let is_passed = is_skipped && next == Some(Some(header.next_offset()));
        if !is_passed && !header.crc_matches(&bytes[..size]) {
            return Err(invalid("has a wrong checksum"));
        } else if next.is_some_and(|next| next < Some(header.next_offset())) {
            return Err(invalid("overlaps the next batch"));
        }
        Ok(Checked::Batch(header))
    }

    /// Takes the intact batches at the front of `bytes`, and fails only if damage precedes them all.
    /// Also returns how many bytes the next step needs, if that is known.
    fn step(&mut self, segment: &Segment, bytes: &Bytes) -> Result<(Batches, usize), String> {
        let (mut batches, mut start, mut at) = (Batches::default(), 0, 0);
        let mut needed = 0;
        while !self.is_done {
            let header = match self.check(segment, &bytes[at..]) {
                Ok(Checked::Batch(header)) => header,
                Ok(Checked::Needs(bytes)) => {
                    needed = bytes;
                    break;
                }
                Err(reason) if batches.ends.is_empty() => return Err(reason),
                Err(_) => break,
            };
            let (size, left) = (header.batch_size(), u64::from(segment.size) - self.position);
            if header.base_offset >= self.end {
                self.is_done = true;
                break;
            }
            at += size;
            self.position += size as u64;
            self.expected = Some(header.next_offset());
            self.is_done = size as u64 == left || header.next_offset() >= self.end;
            if header.last_offset() < self.from {
                start = at;
            } else {
                let end = u32::try_from(at - start).unwrap_or(u32::MAX);
                batches.ends.push((header.last_offset(), end));
                batches.is_transactional |= header.attributes.is_transactional();
            }
        }
        batches.bytes = bytes.slice(start..at);
        Ok((batches, needed))
    }
}

/// A position in a remote segment.
#[derive(Clone, Debug)]
pub(in crate::remote_log) struct Cursor {
    objects: Rc<Objects>,
    walk: Walk,
    /// What the next read must have for its first batch, as far as that is known.
    needed_bytes: usize,
}

impl Cursor {
    /// Starts at the segment's first batch, and stops at the offset `end`.
    pub(in crate::remote_log) async fn open(
        handle: &Handle,
        segment: Segment,
        end: Offset,
    ) -> Result<Self, Error> {
        Ok(Self::at_start(Objects::open(handle, segment).await?, end))
    }

    /// Reads all of a segment whose manifest is not stored yet.
    pub(in crate::remote_log) fn of_upload(
        handle: &Handle,
        segment: Segment,
        manifest: Manifest,
    ) -> Self {
        Self::at_start(Objects::new(handle, segment, manifest), Offset(i64::MAX))
    }

    fn at_start(objects: Rc<Objects>, end: Offset) -> Self {
        let (from, is_done) = (objects.segment.start_offset, objects.segment.size == 0);
        let walk = Walk { position: 0, expected: Some(from), from, end, is_done };
        Self { objects, walk, needed_bytes: 0 }
    }

    pub(in crate::remote_log) fn manifest(&self) -> &Manifest {
        &self.objects.manifest
    }

    /// The position after the batches that were read.
    pub(in crate::remote_log) fn position(&self) -> u64 {
        self.walk.position
    }

    pub(super) fn segment(&self) -> &Segment {
        &self.objects.segment
    }

    pub(in crate::remote_log) fn records_key(&self) -> &str {
        &self.objects.records_key
    }

    /// The offset at which the reader leaves this segment.
    pub(super) fn end(&self) -> Offset {
        self.walk.end
    }

    pub(super) fn is_done(&self) -> bool {
        self.walk.is_done
    }

    /// Whether the rest of the segment is too short to hide the next segment's latency.
    pub(super) fn is_near_end(&self) -> bool {
        self.walk.is_done || u64::from(self.segment().size) - self.walk.position < PREFETCH_BYTES
    }

    /// Starts the download of the segment's first records.
    pub(super) fn prefetch(&self, handle: &Handle) {
        let Objects { manifest, records_key, .. } = &*self.objects;
        handle.storage.cache.prefetch(records_key, manifest.object_size(), 0..PREFETCH_BYTES);
    }

    pub(in crate::remote_log) async fn with_indexes<T>(
        &self,
        handle: &Handle,
        read: impl Fn(&Indexes) -> Result<T, kelda_tiered::Error>,
    ) -> Result<T, Error> {
        let Objects { manifest, indexes_key: key, .. } = &*self.objects;
        let _slot = handle.core.remote_logs.reads.index_slots.acquire().await;
        let size = manifest.indexes_size();
        let attempt = async || {
            let object = handle.storage.cache.read(key, size, 0..size).await?;
            let _charge = handle.core.memory.force(Kind::ReadAhead, object.len());
            let found = manifest.split(&object).and_then(|indexes| read(&indexes));
            found.map_err(|error| Error::damaged(key, error))
        };
        self.objects.reread(handle, key, attempt).await
    }

    /// Moves to the batch that holds `offset`.
    pub(in crate::remote_log) async fn seek(
        &mut self,
        handle: &Handle,
        offset: Offset,
    ) -> Result<(), Error> {
        let base = self.segment().start_offset;
        self.walk.from = offset;
        if offset > base && !self.walk.is_done {
            // Starting one batch earlier gives the wanted batch a predecessor that confirms its offset.
            let find = |indexes: &Indexes| Ok(indexes.position_of(base, Offset(offset.0 - 1)));
            let position = self.with_indexes(handle, find).await?;
            self.move_to(position)?;
            let header =
                self.objects.read(handle, position.into(), BATCH_OVERHEAD_BYTES as u64).await?;
            if position > 0 && BatchHeader::parse(&header).is_ok_and(|it| it.base_offset > offset) {
                // The index or the batch is damaged. Reading from the start tells which.
                (self.walk.position, self.walk.expected) = (0, Some(base));
            }
        }
        Ok(())
    }

    /// Moves on to a batch before the first record with at least this timestamp.
    pub(super) async fn seek_time(&mut self, handle: &Handle, timestamp: i64) -> Result<(), Error> {
        let find = |indexes: &Indexes| Ok(indexes.position_of_time(timestamp));
        let position = self.with_indexes(handle, find).await?;
        self.move_to(position)
    }

    fn move_to(&mut self, position: u32) -> Result<(), Error> {
        if u64::from(position) > self.walk.position {
            if position >= self.segment().size {
                return Err(Error::damaged(
                    &self.objects.indexes_key,
                    "it points past the segment",
                ));
            }
            (self.walk.position, self.walk.expected) = (position.into(), None);
        }
        Ok(())
    }

    /// Reads about `bytes`, and at least one batch. `None` at the end.
    pub(in crate::remote_log) async fn next(
        &mut self,
        handle: &Handle,
        bytes: u32,
    ) -> Result<Option<Batches>, Error> {
        while !self.walk.is_done {
            if let Some(batches) = self.read_once(handle, bytes).await? {
                return Ok(Some(batches));
            }
        }
        Ok(None)
    }

    /// The memory that [`Self::read_once`] takes if it is asked for `bytes`.
    pub(super) fn memory_for(&self, bytes: u32) -> u32 {
        let least = if self.objects.manifest.is_compressed() { COMPRESSED_READ_BYTES } else { 0 };
        let needed = self.needed_bytes.max(BATCH_OVERHEAD_BYTES);
        bytes.max(least).max(needed.try_into().unwrap_or(u32::MAX))
    }

    /// The length of a read of about `bytes`. A batch at which a read ends halfway is read again,
    /// so the read ends where a batch would if the next ones have the size of the first.
    fn read_length(&self, bytes: u32, is_crowded: bool) -> usize {
        // A direct read covers whole blocks, which must fit a buffer of `bytes`.
        let most = self.memory_for(bytes.saturating_sub(BLOCK_BYTES)) as usize;
        let batch = self.needed_bytes;
        if batch <= BATCH_OVERHEAD_BYTES || self.objects.manifest.is_compressed() {
            return most;
        }
        // A wrong guess about large batches costs much if the cache cannot keep the rest.
        let count = if is_crowded && batch > most / 4 { 1 } else { (most / batch).max(1) };
        most.min(count * batch + BATCH_OVERHEAD_BYTES)
    }

    /// Reads about `bytes`. `None` if they complete no wanted batch.
    pub(super) async fn read_once(
        &mut self,
        handle: &Handle,
        bytes: u32,
    ) -> Result<Option<Batches>, Error> {
        let objects = Rc::clone(&self.objects);
        let (key, core) = (&objects.records_key, &handle.core);
        let topic_max = handle.partition()?.topic.config().max_message_bytes;
        let needed = self.needed_bytes;
        if self.walk.is_done {
            return Ok(None);
        } else if needed
            > core.config().socket_request_max_bytes.max(topic_max) + BATCH_OVERHEAD_BYTES
        {
            return Err(Error::damaged(key, format!("a batch claims to have {needed} bytes")));
        }
        let length = self.read_length(bytes, handle.storage.cache.is_crowded()) as u64;
        let attempt = async || {
            let mut walk = self.walk;
            let bytes = objects.read(handle, walk.position, length).await?;
            let step = walk.step(&objects.segment, &bytes);
            step.map(|step| (walk, step)).map_err(|reason| Error::damaged(key, reason))
        };
        let batches;
        (self.walk, (batches, self.needed_bytes)) = objects.reread(handle, key, attempt).await?;
        count(core, &handle.name.topic, Count::FetchBytes, batches.bytes.len() as u64);
        Ok(Some(batches).filter(|it| !it.ends.is_empty()))
    }
}

#[cfg(test)]
mod tests {
    use kelda_tiered::SegmentId;
    use protocol_compat::batch::{BatchBuilder, BatchOptions, NewRecord};
    use protocol_compat::ids::Uuid;

    use super::*;

    /// Batches of two records at these offsets.
    fn segment(offsets: &[i64]) -> (Segment, Vec<u8>) {
        let mut bytes = Vec::new();
        for offset in offsets {
            let options = BatchOptions { base_offset: Offset(*offset), ..BatchOptions::default() };
            let mut batch = BatchBuilder::new(options);
            (0..2).for_each(|_| batch.push(NewRecord::default()).expect("a record"));
            bytes.extend(batch.build().expect("a batch"));
        }
        let (id, size) = (SegmentId::from(Uuid::nil()), u32::try_from(bytes.len()).expect("small"));
        let last = Offset(offsets[offsets.len() - 1] + 1);
        (Segment::new(id, Offset(offsets[0]), last, size, 0, Vec::new()), bytes)
    }

    /// The last offsets of the batches that a reader gets, and the error that ends it.
    fn read(
        segment: &Segment,
        bytes: &[u8],
        span: (i64, i64),
        mut length: usize,
    ) -> (Vec<i64>, bool) {
        let (from, end, expected) = (Offset(span.0), Offset(span.1), Some(segment.start_offset));
        let mut walk = Walk { position: 0, expected, from, end, is_done: false };
        let mut found = Vec::new();
        while !walk.is_done {
            let rest = &bytes[usize::try_from(walk.position).expect("small")..];
            let piece = Bytes::copy_from_slice(&rest[..length.min(rest.len())]);
            let Ok((batches, needed)) = walk.step(segment, &piece) else { return (found, true) };
            found.extend(batches.iter().map(|(header, _)| header.last_offset().0));
            length = length.max(needed);
        }
        (found, false)
    }

    #[test]
    fn any_read_size_yields_the_batches_of_the_span() {
        let (segment, bytes) = segment(&[10, 12, 20, 22, 30]);
        for length in BATCH_OVERHEAD_BYTES..=bytes.len() {
            assert_eq!(read(&segment, &bytes, (13, 24), length), (vec![13, 21, 23], false));
            assert_eq!(read(&segment, &bytes, (14, 32), length), (vec![21, 23, 31], false));
        }
    }

    #[test]
    fn a_damaged_batch_hides_none_of_its_neighbours() {
        let (segment, mut bytes) = segment(&[10, 12, 14, 16]);
        let size = bytes.len();
        bytes[size / 2 - 1] ^= 1;
        assert_eq!(read(&segment, &bytes, (10, 18), size), (vec![11], true));
        assert_eq!(read(&segment, &bytes, (13, 18), size), (vec![], true));
        assert_eq!(read(&segment, &bytes, (14, 18), size), (vec![15, 17], false));
    }

    #[test]
    fn a_flipped_bit_never_yields_a_wrong_offset_or_a_gap() {
        let (segment, bytes) = segment(&[10, 12, 14, 16]);
        let (all, batch_bytes) = ([11, 13, 15, 17], bytes.len() / 4);
        // No check covers the leader epoch.
        for at in (0..bytes.len()).filter(|at| !(12..16).contains(&(at % batch_bytes))) {
            for (bit, length) in (0..8).flat_map(|bit| [(bit, batch_bytes), (bit, bytes.len())]) {
                let mut damaged = bytes.clone();
                damaged[at] ^= 1 << bit;
                let (found, has_failed) = read(&segment, &damaged, (10, 18), length);
                assert!(has_failed && all.starts_with(&found), "byte {at}, bit {bit}: {found:?}");
                let (found, has_failed) = read(&segment, &damaged, (13, 18), length);
                assert!(all[1..].starts_with(&found) && (has_failed || found.len() == 3), "{at}");
            }
        }
    }
}
