//! Builds a frame in the memory from which it is written.

use bytes::Bytes;

use crate::disk::aligned::{self, Buffer, Lent};
use crate::format::journal::{BLOCK, ENTRY_HEADER_BYTES, Entry, FRAME_HEADER_BYTES, FrameHeader};

#[derive(Debug)]
pub(super) struct FrameBuilder {
    buffer: Buffer,
    len: usize,
    limit: usize,
}

/// A buffer with room for twice `len`, so that few frames have to move.
fn buffer_for(len: usize, limit: usize) -> Buffer {
    Buffer::new((2 * len).next_power_of_two().clamp(BLOCK, limit))
}

/// The memory of the last frame of one block. The next one reuses it if that write has completed,
/// which saves zeroing the padding and keeps the block in the CPU's caches.
#[derive(Debug, Default)]
pub(super) struct Spare(Option<Lent>);

impl Spare {
    /// As [`FrameBuilder::new`].
    pub(super) fn start_frame(&mut self, expected_bytes: usize, limit: usize) -> FrameBuilder {
        match self.0.take().filter(|_| expected_bytes <= BLOCK).and_then(Lent::reclaim) {
            Some(buffer) => FrameBuilder { buffer, len: FRAME_HEADER_BYTES, limit },
            None => FrameBuilder::new(expected_bytes, limit),
        }
    }

    /// As [`FrameBuilder::finish`].
    pub(super) fn finish_frame(
        &mut self,
        mut frame: FrameBuilder,
        salt: u64,
        header: FrameHeader,
    ) -> Bytes {
        if frame.len > BLOCK || frame.buffer.len() > 2 * BLOCK {
            return frame.finish(salt, header);
        }
        frame.seal(salt, header);
        let bytes;
        (bytes, self.0) = frame.buffer.lend(BLOCK, frame.len);
        bytes
    }
}

impl FrameBuilder {
    /// A frame of at most `limit` bytes, which is a multiple of [`BLOCK`].
    pub(super) fn new(expected_bytes: usize, limit: usize) -> Self {
        Self { buffer: buffer_for(expected_bytes, limit), len: FRAME_HEADER_BYTES, limit }
    }

    pub(super) fn padded_len(&self) -> usize {
        self.len.next_multiple_of(BLOCK)
    }

    fn len_with(&self, batch_bytes: u32) -> usize {
        self.len + ENTRY_HEADER_BYTES + batch_bytes as usize
    }

    pub(super) fn has_room(&self, batch_bytes: u32) -> bool {
        self.len_with(batch_bytes) <= self.limit
    }

    /// Adds an entry for which [`Self::has_room`] is true.
    pub(super) fn push(&mut self, entry: &Entry, batches: &[Bytes], batch_bytes: u32) {
        let end = self.len_with(batch_bytes);
        if end > self.buffer.len() {
            let mut old = std::mem::replace(&mut self.buffer, buffer_for(end, self.limit));
            aligned::put(&mut self.buffer.prefix(self.len), old.prefix(self.len));
        }
        let mut out = &mut self.buffer.prefix(end)[self.len..];
        entry.encode(batch_bytes, &mut out);
        batches.iter().for_each(|chunk| aligned::put(&mut out, chunk));
        self.len = end;
    }

    fn seal(&mut self, salt: u64, header: FrameHeader) {
        header.seal(salt, self.buffer.prefix(self.len));
        self.buffer.zero(self.len..self.padded_len());
    }

    /// Returns the padded frame.
    pub(super) fn finish(mut self, salt: u64, header: FrameHeader) -> Bytes {
        let padded_len = self.padded_len();
        self.seal(salt, header);
        self.buffer.freeze(padded_len)
    }
}

#[cfg(test)]
mod tests {
    use protocol_compat::ids::{Offset, PartitionIndex, TopicId, Uuid};

    use super::*;
    use crate::format::journal::{Layout, aligned_start, entries, frames};

    const SALT: u64 = 0x0123_4567_89ab_cdef;
    const HEADER: FrameHeader = FrameHeader { sequence: 9, durable: 8, needed: 3 };
    const ENTRY: Entry = Entry {
        topic_id: TopicId(Uuid::from_u128(5)),
        partition: PartitionIndex(2),
        generation: 77,
        durable: Offset(40),
        segment: Offset(30),
        position: 1000,
    };

    fn frame() -> Bytes {
        let mut frame = FrameBuilder::new(0, 2 * BLOCK);
        frame.push(&ENTRY, &["ab".into(), "c".into()], 3);
        frame.finish(SALT, HEADER)
    }

    #[test]
    fn version_1_keeps_its_bytes() {
        let frame = frame();
        assert_eq!((aligned_start(&frame), frame.len()), (0, BLOCK));
        assert_eq!(protocol_compat::batch::crc32c(&frame), 3_584_504_061);
        let (header, body) = frames(SALT, &frame).next().expect("a frame");
        assert_eq!((header, entries(body).collect()), (HEADER, vec![(ENTRY, &b"abc"[..])]));
        let layout = Layout { region_bytes: 8192, salt: SALT };
        assert_eq!(layout.file_name(), ".kelda_journal-1-8192-0123456789abcdef");
        assert_eq!(Layout::parse(&layout.file_name()), Some(layout));
    }

    #[test]
    fn a_frame_that_outgrows_its_buffer_keeps_its_entries_and_ends_in_zeros() {
        let mut spare = Spare::default();
        for count in [1, 99, 98, 5, 3, 2, 1, 6] {
            let batches: Vec<Bytes> = (1..=count).map(|fill| vec![fill; 1000].into()).collect();
            let mut frame = spare.start_frame(0, 26 * BLOCK);
            batches.chunks(1).for_each(|batch| frame.push(&ENTRY, batch, 1000));
            let frame = spare.finish_frame(frame, SALT, HEADER);
            let (_, body) = frames(SALT, &frame).next().expect("a frame");
            assert!(entries(body).map(|(_, batch)| batch).eq(batches));
            assert!(frame[FRAME_HEADER_BYTES + body.len()..].iter().all(|byte| *byte == 0));
        }
    }

    #[test]
    fn a_small_frame_reuses_the_memory_of_the_last_only_after_its_write() {
        let mut spare = Spare::default();
        let mut next = |batch: &'static str| {
            let mut frame = spare.start_frame(BLOCK, 2 * BLOCK);
            frame.push(&ENTRY, &[batch.into()], batch.len().try_into().expect("small"));
            spare.finish_frame(frame, SALT, HEADER)
        };
        let in_flight = next("abc");
        let address = next("a longer batch").as_ptr();
        let reused = next("abc");
        assert_eq!((reused.as_ptr(), aligned_start(&reused)), (address, 0));
        assert!(in_flight == frame() && reused == frame());
    }

    #[test]
    fn a_changed_byte_or_another_salt_invalidates_a_frame() {
        for at in 0..FRAME_HEADER_BYTES + ENTRY_HEADER_BYTES + 3 {
            let mut damaged = frame().to_vec();
            assert_eq!(frames(SALT, &damaged[..at]).count(), 0, "truncated at {at}");
            damaged[at] ^= 1;
            assert_eq!(frames(SALT, &damaged).count(), 0, "byte {at}");
        }
        assert!((0..64).all(|bit| frames(SALT ^ (1 << bit), &frame()).count() == 0));
    }
}
