//! Finds the source's records beyond a cut that no return has written. Offsets alone cannot tell,
//! because both sides may have got other records since.

use std::ops::Range;
use std::time::Duration;

use controller::mirror::PartitionNote;
use protocol_compat::ErrorCode;
use protocol_compat::batch::BatchIter;
use protocol_compat::ids::Offset;
use tokio::time::sleep;

use crate::mirror::halt::Failure;
use crate::mirror::rules::marks::Named;
use crate::mirror::source::{SourceClient, SourceView};

/// The offsets before the source's end that are read first, and the factor by which they grow.
const WINDOW: i64 = 16;
/// The fetches that count late records in one survey. The next survey continues after them.
const COUNTING_FETCHES: usize = 16;
/// A service may throttle with empty responses.
const EMPTY_FETCHES: usize = 8;
const EMPTY_PAUSE: Duration = Duration::from_millis(100);

/// What a partition of the source has below an offset.
#[derive(Clone, Copy, Default)]
pub(super) struct Scan {
    pub(super) end: i64,
    pub(super) late: u64,
    own_batches: usize,
}

pub(super) struct Reader<'a> {
    pub(super) client: &'a SourceClient,
    pub(super) partition: (&'a SourceView, &'a Named),
    pub(super) note: &'a PartitionNote,
}

impl Reader<'_> {
    /// `range` has the source's offsets beyond the cut, and `known` the result of an earlier call.
    pub(super) async fn scan(
        &self,
        range: Range<i64>,
        known: Option<Scan>,
    ) -> Result<Scan, Failure> {
        let from = |end: i64| Scan { end: end.max(range.start), ..Scan::default() };
        match (known.filter(|it| it.end <= range.end), &self.note.translation) {
            (Some(it), _) => self.read(Scan { late: it.late, ..from(it.end) }, range.end).await,
            (None, Some(it)) => self.read(from(it.equal_end), range.end).await,
            // A return stops at its first batch that gets another offset.
            (None, None) => {
                let mut window = WINDOW;
                loop {
                    let start = from(range.end.saturating_sub(window));
                    let scan = self.read(start, range.end).await?;
                    if scan.own_batches >= 2 || start.end == range.start {
                        return Ok(scan);
                    }
                    window = window.saturating_mul(WINDOW);
                }
            }
        }
    }

    fn is_own(&self, producer: i64) -> bool {
        self.note.producers.iter().any(|it| it.1 == producer)
            || self.note.translation.as_ref().is_some_and(|it| it.producer.0 == producer)
            || self.note.earlier_producers.contains(&producer)
    }

    /// Ends early where the source sends nothing, and after [`COUNTING_FETCHES`].
    async fn read(&self, mut scan: Scan, end: i64) -> Result<Scan, Failure> {
        let (mut counting, mut empty) = (0, 0);
        while scan.end < end && empty < EMPTY_FETCHES && counting < COUNTING_FETCHES {
            let from = scan.end;
            match self.client.fetch(self.partition, Offset(from), false).await {
                Ok(data) => self.count(&mut scan, &data.records.unwrap_or_default(), end),
                Err(it) if it.source_code() == Some(ErrorCode::OffsetOutOfRange) => break,
                Err(failure) => return Err(failure),
            }
            counting += usize::from(scan.late > 0);
            empty = if scan.end > from { 0 } else { empty + 1 };
            if empty > 0 {
                sleep(EMPTY_PAUSE).await;
            }
        }
        Ok(scan)
    }

    fn count(&self, scan: &mut Scan, records: &bytes::Bytes, end: i64) {
        for header in BatchIter::new(records).map_while(Result::ok).map(|it| it.header) {
            let base = header.base_offset.0;
            let next =
                base.saturating_add(header.last_offset_delta.into()).saturating_add(1).min(end);
            if next <= scan.end {
                continue;
            }
            let offsets = next.saturating_sub(base.max(scan.end));
            match self.is_own(header.producer_id.0) {
                _ if header.attributes.is_control() => {}
                true => scan.own_batches += 1,
                false => {
                    let count = u64::try_from(offsets.min(header.records_count.into()));
                    scan.late = scan.late.saturating_add(count.unwrap_or(0));
                }
            }
            scan.end = next;
        }
    }
}
