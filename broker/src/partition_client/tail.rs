//! Follows a partition from a position.

use bytes::Bytes;
use protocol_compat::ErrorCode;
use protocol_compat::batch::{self, BatchIter, Record};
use protocol_compat::ids::Offset;

use super::{Fetched, Position};

const DECOMPRESSED_BYTES_MAX: usize = 100 << 20;
/// The bytes that are applied before the thread's other tasks run again.
const STEP_BYTES: usize = 64 << 10;

pub(crate) enum TailEvent<'a> {
    /// The records of one batch, and the offset after it.
    Records(&'a mut dyn Iterator<Item = Record>, Offset),
    /// Retention has deleted these offsets before they were read.
    Gap(std::ops::Range<Offset>),
    /// The log no longer has the records before this offset. The tail starts again.
    Truncated(Offset),
}

#[derive(Debug)]
pub(crate) struct TopicTail {
    /// It advances with each event, so a read may be cancelled.
    pub(crate) position: Position,
}

impl TopicTail {
    /// Reads up to the high watermark of the first response.
    pub(crate) async fn read_to_end<F: Future<Output = Result<Fetched, ErrorCode>>>(
        &mut self,
        fetch: impl Fn(Position) -> F,
        mut apply: impl FnMut(TailEvent<'_>),
    ) -> Result<(), ErrorCode> {
        let (mut end, mut has_restarted) = (None, false);
        loop {
            let from = self.position;
            match fetch(from).await? {
                Fetched::Records { records, high_watermark } => {
                    self.apply_batches(&records, &mut apply).await?;
                    if self.position.offset >= *end.get_or_insert(high_watermark) {
                        return Ok(());
                    }
                    if self.position == from {
                        return Err(ErrorCode::OffsetNotAvailable);
                    }
                }
                Fetched::StartsAt(offset) => {
                    self.position = Position { offset, epoch: None };
                    apply(TailEvent::Gap(from.offset..offset));
                }
                Fetched::Truncated if has_restarted || from == Position::default() => {
                    return Err(ErrorCode::OffsetOutOfRange);
                }
                Fetched::Truncated => {
                    (self.position, end, has_restarted) = (Position::default(), None, true);
                    apply(TailEvent::Truncated(from.offset));
                }
            }
        }
    }

    async fn apply_batches(
        &mut self,
        batches: &Bytes,
        apply: &mut impl FnMut(TailEvent<'_>),
    ) -> Result<(), ErrorCode> {
        let mut step_bytes = 0;
        for batch in BatchIter::new(batches) {
            let batch = batch.ok().filter(|batch| batch.header.crc_matches(batch.bytes));
            let batch = batch.ok_or(ErrorCode::CorruptMessage)?;
            let (header, offset) = (batch.header, batch.header.next_offset());
            if offset <= self.position.offset {
                continue;
            }
            if !header.attributes.is_control() {
                let records =
                    batch::records(&batches.slice_ref(batch.bytes), DECOMPRESSED_BYTES_MAX);
                let (records, mut result) = (records.map_err(|error| error.code)?, Ok(()));
                let mut valid =
                    records.map_while(|it| it.map_err(|error| result = Err(error.code)).ok());
                apply(TailEvent::Records(&mut valid, offset));
                result?;
            }
            let epoch = Some(header.partition_leader_epoch).filter(|epoch| epoch.0 >= 0);
            self.position = Position { offset, epoch };
            step_bytes += batch.bytes.len();
            if step_bytes >= STEP_BYTES {
                step_bytes = 0;
                tokio::task::yield_now().await;
            }
        }
        Ok(())
    }
}
