//! The verified end of the metadata log, in memory. Replay and fetch responses read only this, so
//! neither waits for the disk or meets damage on it. A replica further behind gets the snapshot.

use std::collections::VecDeque;

use bytes::Bytes;
use protocol_compat::batch::{BatchIter, BatchRef};
use protocol_compat::ids::Offset;

use super::quorum::messages::LogEnd;

/// A chunk takes no further batch once it has this size.
const CHUNK_BYTES: usize = 8 << 10;
/// A read ends with the chunk that reaches this size.
const READ_BYTES: usize = 1 << 20;
/// The log keeps this much even if a snapshot covers it, for replicas that lag a little.
const RETAINED_BYTES: usize = 2 << 20;

#[derive(Debug)]
struct Chunk {
    bytes: Vec<u8>,
    end: LogEnd,
}

#[derive(Debug)]
pub(super) struct RecentLog {
    begin: LogEnd,
    chunks: VecDeque<Chunk>,
    size: usize,
}

/// The end of a log whose last batch is `batch`.
pub(super) fn end_of(batch: &BatchRef<'_>) -> LogEnd {
    LogEnd { epoch: batch.header.partition_leader_epoch, offset: batch.header.next_offset() }
}

impl RecentLog {
    pub(super) fn new(begin: LogEnd) -> Self {
        Self { begin, chunks: VecDeque::new(), size: 0 }
    }

    pub(super) fn begin(&self) -> LogEnd {
        self.begin
    }

    pub(super) fn end(&self) -> LogEnd {
        self.chunks.back().map_or(self.begin, |chunk| chunk.end)
    }

    pub(super) fn append(&mut self, batch: &BatchRef<'_>) {
        let open = self.chunks.pop_back_if(|chunk| chunk.bytes.len() < CHUNK_BYTES);
        let mut bytes = open.map(|chunk| chunk.bytes).unwrap_or_default();
        bytes.extend_from_slice(batch.bytes);
        if bytes.len() >= CHUNK_BYTES {
            bytes.shrink_to_fit();
        }
        self.size += batch.bytes.len();
        self.chunks.push_back(Chunk { bytes, end: end_of(batch) });
    }

    /// Returns whole batches, starting with the one that holds `from`.
    pub(super) fn read(&self, from: Offset) -> Bytes {
        let first = self.chunks.partition_point(|chunk| chunk.end.offset <= from);
        let mut bytes = Vec::new();
        for chunk in self.chunks.range(first..) {
            let batch = BatchIter::new(&chunk.bytes).flatten().find(|it| end_of(it).offset > from);
            bytes.extend_from_slice(&chunk.bytes[batch.map_or(0, |it| it.position)..]);
            if bytes.len() >= READ_BYTES {
                break;
            }
        }
        bytes.into()
    }

    pub(super) fn truncate(&mut self, offset: Offset) {
        while let Some(chunk) = self.chunks.pop_back_if(|chunk| chunk.end.offset > offset) {
            self.size -= chunk.bytes.len();
            let batches = BatchIter::new(&chunk.bytes).flatten();
            batches.take_while(|it| end_of(it).offset <= offset).for_each(|it| self.append(&it));
        }
    }

    /// Drops what `snapshot` covers, down to [`RETAINED_BYTES`], and everything before `trimmed`.
    pub(super) fn evict(&mut self, snapshot: Offset, trimmed: LogEnd) {
        if trimmed.offset <= snapshot {
            self.begin = self.begin.max(trimmed);
        }
        while let Some(chunk) = self.chunks.pop_front_if(|chunk| {
            let is_surplus = self.size - chunk.bytes.len() >= RETAINED_BYTES;
            chunk.end <= self.begin || (is_surplus && chunk.end.offset <= snapshot)
        }) {
            self.size -= chunk.bytes.len();
            self.begin = self.begin.max(chunk.end);
        }
    }
}

#[cfg(test)]
mod tests {
    use protocol_compat::ids::LeaderEpoch;

    use super::*;
    use crate::peers::Batches;
    use crate::records::MetadataRecord;
    use crate::records::metadata::NoOpRecord;

    #[test]
    fn eviction_and_truncation_keep_the_rest_readable() {
        let mut log = RecentLog::new(LogEnd::default());
        let record = [MetadataRecord::NoOp(NoOpRecord::default())];
        for offset in 0..40_000 {
            let bytes = crate::raft::batch::data(Offset(offset), LeaderEpoch(1), 0, 33, &record);
            BatchIter::new(&bytes).flatten().for_each(|batch| log.append(&batch));
        }
        log.evict(Offset(1_000), LogEnd::default());
        assert!((1..=1_000).contains(&log.begin().offset.0));
        log.evict(Offset(39_000), LogEnd::default());
        assert!((RETAINED_BYTES..RETAINED_BYTES + 2 * CHUNK_BYTES).contains(&log.size));
        log.truncate(Offset(39_500));
        let read = Batches::read(log.read(Offset(39_001))).expect("valid batches");
        assert_eq!((read.base, read.ends.len()), (Offset(39_001), 499));
        assert!(log.read(log.end().offset).is_empty());
    }
}
