//! Hides from consumers the empty batches that compaction keeps at changes of the leader epoch.
//!
//! Replicas derive their epochs from these batches. Kafka's cleaner removes them, and some clients
//! fail on two empty batches in a row. Only a read that touches an epoch's start looks for them.

use protocol_compat::batch::BATCH_OVERHEAD_BYTES;
use protocol_compat::ids::Offset;

use super::error::ReadError;
use super::io::LogSlice;
use super::log::Log;
use super::segment_reader::Found;

/// Bounds the time of one read. Each producer and each epoch leaves at most one empty batch.
const SKIPS_MAX: usize = 4_096;

impl Log {
    /// The starts of the epochs from `from` on. No batch is kept for epoch 0.
    fn epoch_starts(&self, from: Offset) -> impl Iterator<Item = Offset> {
        let epochs = self.leader_epochs();
        let later = &epochs[epochs.partition_point(|it| it.start_offset < from)..];
        later.iter().filter(|it| it.epoch.0 > 0).map(|it| it.start_offset)
    }

    fn is_epoch_holder(&self, Found { header, .. }: &Found) -> bool {
        header.records_count == 0
            && self
                .epoch_starts(header.base_offset)
                .next()
                .is_some_and(|it| it <= header.next_offset())
    }

    /// As [`Self::read`] with `min_one_batch`, but starts at a batch with records, and ends before
    /// the next such empty batch. The last batch below `end` is never skipped, so that a consumer
    /// reaches the end.
    ///
    /// # Errors
    /// As for [`Self::read`].
    pub fn read_for_consumer(
        &mut self,
        mut from: Offset,
        max_bytes: u32,
        end: Offset,
    ) -> Result<LogSlice, ReadError> {
        let last_start = self.leader_epochs().last().map(|it| it.start_offset);
        let mut slice = self.read(from, max_bytes, end, true)?;
        // A cut can isolate any other empty batch, after which kafka-go reads old records again.
        if slice.first_batch_size as usize == BATCH_OVERHEAD_BYTES
            && self.epoch_starts(Offset(0)).next().is_some()
        {
            let mut skips = 0..SKIPS_MAX;
            while skips.next().is_some()
                && let Some((.., batch)) = self.locate(from)?
                && batch.header.records_count == 0
                && batch.header.next_offset() < end
            {
                from = batch.header.next_offset();
            }
            slice = self.read(from, max_bytes, end, true)?;
        }
        if last_start > Some(from)
            && let Some(position) = self.first_epoch_holder(from, &slice)?
        {
            slice.len = u32::try_from(position - slice.pos).unwrap_or(slice.len);
        }
        Ok(slice)
    }

    /// The position of the first such batch after the start of a slice.
    fn first_epoch_holder(&self, from: Offset, slice: &LogSlice) -> Result<Option<u64>, ReadError> {
        let Some(reader) = self.reader_of(slice) else { return Ok(None) };
        let starts = self.epoch_starts(from).flat_map(|start| [Offset(start.0 - 1), start]);
        let first = from.max(reader.segment.base);
        let mut offsets = starts
            .skip_while(|it| *it <= first)
            .take_while(|it| *it < reader.segment.end)
            .peekable();
        if offsets.peek().is_none() {
            return Ok(None);
        }
        let after = self.offset_after(slice)?;
        let inside = slice.pos + 1..slice.pos + u64::from(slice.len);
        for offset in offsets.take_while(|it| *it < after) {
            let batch = reader.find(offset)?.filter(|it| inside.contains(&it.position));
            if let Some(batch) = batch.filter(|it| self.is_epoch_holder(it)) {
                return Ok(Some(batch.position));
            }
        }
        Ok(None)
    }
}
