//! The batches of a source's Fetch response: their checks, their conversion and their comparison.

use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::ops::Range;

use bytes::{Buf, Bytes};
use kelda_serdes::{ID_HEADERS, split_prefix};
use protocol_compat::ErrorCode;
use protocol_compat::batch::message_set::convert_stored;
use protocol_compat::batch::produce::CheckedBatch;
use protocol_compat::batch::{
    self, BATCH_OVERHEAD_BYTES, BatchBuilder, BatchError, BatchHeader, BatchOptions, MAGIC_OFFSET,
    MAGIC_V2, NewRecord, ProducerStamp, Record,
};
use protocol_compat::compression::Codec;
use protocol_compat::ids::Offset;

use super::bounds;
use super::lacking::{Kind, Seen};

/// The most batches that a core appends before its other tasks run again.
const STEP_BATCHES: usize = 1_024;
/// The most records that one call of [`observe`] returns.
const SEEN_MAX: usize = 50_000;

fn corrupt(message: String) -> BatchError {
    BatchError::new(ErrorCode::CorruptMessage, message)
}

fn is_old_format(records: &[u8]) -> bool {
    records.get(MAGIC_OFFSET).is_some_and(|magic| *magic < MAGIC_V2.cast_unsigned())
}

/// The batch at the front, unless the response ends within it.
fn first_batch(records: &Bytes) -> Result<Option<CheckedBatch>, BatchError> {
    if records.len() < BATCH_OVERHEAD_BYTES {
        return Ok(None);
    }
    let header = BatchHeader::parse(records)?;
    let Some(bytes) = records.get(..header.batch_size()) else { return Ok(None) };
    if !header.crc_matches(bytes)
        || !bounds::is_offset(header.base_offset.0)
        || header.last_offset_delta < 0
    {
        return Err(corrupt(format!("the batch at offset {} is corrupt", header.base_offset)));
    }
    Ok(Some(CheckedBatch { bytes: records.slice_ref(bytes), header, unfinished: None }))
}

/// Takes the entry at the front as a batch, whatever its format.
fn take_any(records: &mut Bytes, limit_bytes: usize) -> Result<Option<CheckedBatch>, BatchError> {
    let (batch, size) = if is_old_format(records) {
        let Some((bytes, size)) = convert_stored(records, limit_bytes)? else { return Ok(None) };
        (first_batch(&bytes)?, size)
    } else {
        let Some(batch) = first_batch(records)? else { return Ok(None) };
        let size = batch.bytes.len();
        (Some(batch), size)
    };
    records.advance(size);
    Ok(batch)
}

/// Whether a record names a schema as the registry's serializers do. Decompresses.
pub(crate) fn has_schema_id(batches: &[Bytes], limit_bytes: usize) -> Result<bool, BatchError> {
    let has_prefix =
        |it: &Option<Bytes>| it.as_deref().and_then(split_prefix).is_some_and(|it| it.0 > 0);
    let is_id_header = |name: &Bytes| ID_HEADERS.iter().any(|it| it.as_bytes() == name);
    for batch in batches {
        for record in batch::records(batch, limit_bytes)? {
            let Record { key, value, headers, .. } = record?;
            if has_prefix(&key)
                || has_prefix(&value)
                || headers.iter().any(|it| is_id_header(&it.key))
            {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

/// What [`take_plain`] has found.
#[derive(Debug)]
pub(crate) enum Plain {
    /// At least one batch that can be appended as it is.
    Batches(Vec<CheckedBatch>),
    /// The next entry needs [`take_converted`].
    NeedsConversion,
    End,
}

/// Takes the batches at the front that continue a log which ends at `position`.
pub(crate) fn take_plain(records: &mut Bytes, mut position: Offset) -> Result<Plain, BatchError> {
    let mut batches = Vec::new();
    let otherwise = loop {
        if is_old_format(records) {
            break Plain::NeedsConversion;
        }
        let batch = match first_batch(records) {
            Ok(Some(batch)) if batches.len() < STEP_BATCHES => batch,
            Err(error) if batches.is_empty() => return Err(error),
            _ => break Plain::End,
        };
        if batch.header.base_offset < position && batch.header.next_offset() > position {
            break Plain::NeedsConversion;
        }
        records.advance(batch.bytes.len());
        if batch.header.base_offset >= position {
            position = batch.header.next_offset();
            batches.push(batch);
        }
    };
    Ok(if batches.is_empty() { otherwise } else { Plain::Batches(batches) })
}

/// Converts the entry at the front, and removes its records below `position`. Returns that batch,
/// if anything is left of it, and the rest of the response. Decompresses.
pub(crate) fn take_converted(
    mut records: Bytes,
    position: Offset,
    limit_bytes: usize,
) -> Result<(Option<CheckedBatch>, Bytes), BatchError> {
    let Some(batch) = take_any(&mut records, limit_bytes)? else { return Ok((None, Bytes::new())) };
    let header = batch.header;
    if header.base_offset >= position || header.next_offset() <= position {
        return Ok(((header.base_offset >= position).then_some(batch), records));
    }
    Ok((rebuilt(&batch, position, limit_bytes)?, records))
}

/// A batch with the records from `position` on.
fn rebuilt(
    batch: &CheckedBatch,
    position: Offset,
    limit_bytes: usize,
) -> Result<Option<CheckedBatch>, BatchError> {
    let header = batch.header;
    let skipped = i32::try_from(position.0 - header.base_offset.0).unwrap_or(0);
    let shift = |it: ProducerStamp| match it.base_sequence {
        ..0 => it,
        first => ProducerStamp { base_sequence: first.wrapping_add(skipped) & i32::MAX, ..it },
    };
    let mut builder = BatchBuilder::new(BatchOptions {
        base_offset: position,
        compression: header.attributes.codec().unwrap_or(Codec::None).into(),
        timestamp_type: header.attributes.timestamp_type(),
        producer: header.producer().map(shift),
        transactional: header.attributes.is_transactional(),
        control: header.attributes.is_control(),
        ..BatchOptions::default()
    });
    for entry in records_of(batch, limit_bytes) {
        let (_, record) = entry?;
        if record.offset >= position {
            push(&mut builder, record.offset, &record)?;
        }
    }
    builder.set_last_offset(header.last_offset());
    first_batch(&builder.build()?)
}

fn is_dense(header: &BatchHeader) -> bool {
    i64::from(header.records_count) == i64::from(header.last_offset_delta) + 1
}

/// Kafka stores an uncompressed batch without a look at its offset deltas, which some producers have
/// left at 0. Returns the batch with the right ones, if its header determines them.
pub(crate) fn renumbered(
    batch: &CheckedBatch,
    limit_bytes: usize,
) -> Result<Option<CheckedBatch>, BatchError> {
    match is_dense(&batch.header) && batch.header.attributes.codec() == Some(Codec::None) {
        true => rebuilt(batch, batch.header.base_offset, limit_bytes),
        false => Ok(None),
    }
}

/// A batch whose records have consecutive offsets, as a producer's must. Decompresses.
pub(crate) fn without_gaps(
    batch: &CheckedBatch,
    limit_bytes: usize,
) -> Result<CheckedBatch, BatchError> {
    let compression = batch.header.attributes.codec().unwrap_or(Codec::None).into();
    let mut builder = BatchBuilder::new(BatchOptions { compression, ..BatchOptions::default() });
    for (offset, record) in (0..).zip(batch::records(&batch.bytes, limit_bytes)?) {
        push(&mut builder, Offset(offset), &record?)?;
    }
    first_batch(&builder.build()?)?.ok_or_else(|| corrupt("a new batch is incomplete".to_owned()))
}

fn push(builder: &mut BatchBuilder, offset: Offset, record: &Record) -> Result<(), BatchError> {
    let headers = Vec::from_iter(record.headers.iter().map(|it| (&*it.key, it.value.as_deref())));
    let (key, value) = (record.key.as_deref(), record.value.as_deref());
    builder
        .push_at(offset, NewRecord { timestamp: record.timestamp, key, value, headers: &headers })
        .map(drop)
}

/// The whole batches of the current format in a response, or in a part of the local log.
pub(crate) fn all_plain(mut records: Bytes) -> Result<Vec<CheckedBatch>, BatchError> {
    let mut all = Vec::new();
    while let Plain::Batches(batches) = take_plain(&mut records, Offset(0))? {
        all.extend(batches);
    }
    Ok(all)
}

/// No CRC covers a base offset, so a gap must end below the source's high watermark. Batches without
/// a gap may pass it, because Kafka reads it before the records. Event Hubs reports one offset less.
/// A failure removes the batches from the invalid one on.
pub(crate) fn check_gaps(
    batches: &mut Vec<CheckedBatch>,
    mut position: Offset,
    source_end: Offset,
) -> Result<(), BatchError> {
    for (at, CheckedBatch { header, .. }) in batches.iter().enumerate() {
        let is_sparse = header.records_count <= header.last_offset_delta;
        if header.base_offset > position && header.base_offset > source_end
            || is_sparse && header.last_offset() > source_end
        {
            let last = header.last_offset();
            batches.truncate(at);
            return Err(corrupt(format!("a batch ends at offset {last}, beyond the source's end")));
        }
        position = header.next_offset();
    }
    Ok(())
}

/// A batch without records that makes a log end at `end`.
pub(crate) fn filler(end: Offset) -> Result<CheckedBatch, BatchError> {
    let options = BatchOptions { base_offset: Offset(end.0 - 1), ..BatchOptions::default() };
    let batch = first_batch(&BatchBuilder::new(options).build()?)?;
    batch.ok_or_else(|| corrupt("an empty batch is incomplete".to_owned()))
}

/// Whether compaction has removed offsets between `position` and the end of the batch.
pub(crate) fn has_gap(position: Offset, header: &BatchHeader) -> bool {
    header.base_offset > position || header.records_count <= header.last_offset_delta
}

/// Tells offsets that a source takes for its transactions from the gaps of an earlier compaction.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Gaps {
    /// Of one offset, before a transaction's records.
    hidden: u8,
    has_others: bool,
}

impl Gaps {
    /// Takes the batch that follows `position`.
    pub(crate) fn with(mut self, position: Offset, header: &BatchHeader) -> Self {
        let is_data = header.attributes.is_transactional() && !header.attributes.is_control();
        match header.base_offset.0 - position.0 {
            1 if is_data && is_dense(header) => self.hidden = self.hidden.saturating_add(1),
            _ => self.has_others |= has_gap(position, header),
        }
        self
    }

    pub(crate) fn are_hidden_offsets(self) -> bool {
        self.hidden > 1 && !self.has_others
    }
}

/// The result of [`compare`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Compared {
    /// The offsets below this one were compared.
    pub(crate) end: Offset,
    /// The end of our last batch with a record that both sides have, before any mismatch.
    pub(crate) matched: Option<Offset>,
    pub(crate) mismatch: Option<Offset>,
    /// Our first record that the source lacks, before any mismatch.
    pub(crate) unmatched: Option<Offset>,
}

/// Compares the records in `range` that both sides have. Only compaction leaves a gap in a log, so
/// a record that one side lacks proves nothing. Our batches of an epoch below `returned_epoch` may
/// have been written to the source by another producer. Decompresses.
pub(crate) fn compare(
    (theirs, ours): (Bytes, Bytes),
    range: Range<Offset>,
    returned_epoch: i32,
    limit_bytes: usize,
) -> Result<Compared, BatchError> {
    let (mut theirs, mut ours) = (all_of(theirs, limit_bytes)?, all_of(ours, limit_bytes)?);
    let end_of = |side: &[CheckedBatch]| side.last().map(|it| it.header.next_offset());
    let end = end_of(&theirs).unwrap_or(range.start).min(end_of(&ours).unwrap_or(range.end));
    let range = range.start..end.clamp(range.start, range.end);
    for side in [&mut theirs, &mut ours] {
        side.retain(|it| has_records_in(it, &range));
    }
    let [a, b] = [&theirs, &ours].map(|side| BTreeSet::from_iter(side.iter().map(identity)));
    let equal = &a & &b;
    let [mut theirs, mut ours] = [theirs, ours].map(|side| {
        let different = side.into_iter().filter(|it| !equal.contains(&identity(it)));
        different.flat_map(|batch| records_of(&batch, limit_bytes))
    });
    let (mut their, mut our) = (theirs.next().transpose()?, ours.next().transpose()?);
    let (mut matched, mut mismatch, mut unmatched) = (None, None, None);
    while let Some(y) = &our {
        let (at, order) =
            (y.1.offset, their.as_ref().map_or(Ordering::Greater, |x| x.1.offset.cmp(&y.1.offset)));
        if order.is_gt() && range.contains(&at) {
            unmatched = unmatched.or(Some(at));
        }
        if let Some(x) = their.as_ref().filter(|_| order.is_eq() && range.contains(&at)) {
            if !is_same(x, y, y.0.partition_leader_epoch.0 < returned_epoch) {
                mismatch = Some(at);
                break;
            }
            matched = Some(y.0.next_offset());
        }
        if order.is_le() {
            their = theirs.next().transpose()?;
        }
        if order.is_ge() {
            our = ours.next().transpose()?;
        }
    }
    let last_equal = equal.iter().map(|it| it.0).rfind(|end| mismatch.is_none_or(|at| *end <= at));
    Ok(Compared { end: range.end, matched: matched.max(last_equal), mismatch, unmatched })
}

/// The source's records in a range that both reads cover, and the offset up to which they are listed.
/// Unless it `wants_all`, equal batches before the first lacking record count only for their
/// transactions. Decompresses.
pub(crate) fn observe(
    (theirs, ours): (Bytes, Bytes),
    range: Range<Offset>,
    wants_all: bool,
    limit_bytes: usize,
) -> Result<(Vec<Seen>, Offset), BatchError> {
    let (mut theirs, mut ours) = (all_of(theirs, limit_bytes)?, all_of(ours, limit_bytes)?);
    for side in [&mut theirs, &mut ours] {
        side.retain(|it| has_records_in(it, &range));
    }
    let [a, b] = [&theirs, &ours].map(|side| BTreeSet::from_iter(side.iter().map(identity)));
    let different = ours.iter().filter(|it| !a.contains(&identity(it)));
    let mut ours = different.flat_map(|batch| records_of(batch, limit_bytes));
    let (mut our, mut seen, mut lacks_any) = (ours.next().transpose()?, Vec::new(), false);
    for batch in &theirs {
        let is_equal = b.contains(&identity(batch));
        let CheckedBatch { header, .. } = batch;
        if is_equal && !wants_all && !lacks_any && !header.attributes.is_control() {
            let (offset, producer) =
                (header.base_offset.max(range.start), Some(header.producer_id));
            if header.attributes.is_transactional() && seen.len() < SEEN_MAX {
                seen.push(Seen { offset, kind: Kind::Keyless, producer, is_lacking: false });
            }
            continue;
        }
        for entry in records_of(batch, limit_bytes) {
            let (header, record) = entry?;
            let offset = record.offset;
            while our.as_ref().is_some_and(|it| it.1.offset < offset) {
                our = ours.next().transpose()?;
            }
            if !range.contains(&offset) {
                continue;
            } else if seen.len() == SEEN_MAX {
                return Ok((seen, offset.max(Offset(range.start.0 + 1))));
            }
            let is_lacking = !is_equal && our.as_ref().is_none_or(|it| it.1.offset != offset);
            lacks_any |= is_lacking;
            let producer = header.attributes.is_transactional().then_some(header.producer_id);
            seen.push(Seen { offset, kind: kind_of(&header, &record), producer, is_lacking });
        }
    }
    Ok((seen, range.end))
}

fn kind_of(header: &BatchHeader, record: &Record) -> Kind {
    let hash = |key| BuildHasherDefault::<DefaultHasher>::default().hash_one(key);
    match (record.key.as_deref(), header.attributes.is_control()) {
        (Some([_, _, 0, 0]), true) => Kind::Abort,
        (_, true) => Kind::Commit,
        (None, _) => Kind::Keyless,
        (Some(key), _) if record.value.is_none() => Kind::Tombstone(hash(key)),
        (Some(key), _) => Kind::Value(hash(key)),
    }
}

fn all_of(mut records: Bytes, limit_bytes: usize) -> Result<Vec<CheckedBatch>, BatchError> {
    std::iter::from_fn(|| take_any(&mut records, limit_bytes).transpose()).collect()
}

fn identity(batch: &CheckedBatch) -> (Offset, u32, usize) {
    (batch.header.next_offset(), batch.header.crc, batch.bytes.len())
}

fn has_records_in(CheckedBatch { header, .. }: &CheckedBatch, range: &Range<Offset>) -> bool {
    header.records_count > 0 && header.next_offset() > range.start && header.base_offset < range.end
}

type Entry = (BatchHeader, Record);

fn records_of(
    batch: &CheckedBatch,
    limit_bytes: usize,
) -> impl Iterator<Item = Result<Entry, BatchError>> + use<> {
    let header = batch.header;
    let (records, error) = match batch::records(&batch.bytes, limit_bytes) {
        Ok(records) => (Some(records), None),
        Err(error) => (None, Some(Err(error))),
    };
    let numbered = (header.base_offset.0..).zip(records.into_iter().flatten().chain(error));
    numbered.map(move |(offset, record)| {
        let record = record?;
        let offset = if is_dense(&header) { Offset(offset) } else { record.offset };
        Ok((header, Record { offset, ..record }))
    })
}

fn is_same((a, x): &Entry, (b, y): &Entry, is_returned: bool) -> bool {
    let is_marker = a.attributes.is_control();
    // Redpanda's cleaner has moved the timestamps of the records that it kept in a batch.
    let is_cleaned = [a, b].iter().any(|it| it.records_count <= it.last_offset_delta);
    let origin = |header: &BatchHeader, record: &Record| {
        (header.producer_id, header.producer_epoch, (!is_cleaned).then_some(record.timestamp))
    };
    // A marker's value has the epoch of its coordinator.
    is_marker == b.attributes.is_control()
        && (&x.key, &x.headers) == (&y.key, &y.headers)
        && (x.value == y.value || is_marker && is_returned)
        && (origin(a, x) == origin(b, y) || is_returned)
}

#[cfg(test)]
mod tests {
    use protocol_compat::ids::Timestamp;

    use super::*;

    const LIMIT: usize = 1 << 20;

    /// Batches of records with these offsets and values.
    fn log(batches: &[&[(i64, &str)]]) -> Bytes {
        let build = |records: &&[(i64, &str)]| {
            let options = BatchOptions { base_offset: Offset(records[0].0), ..Default::default() };
            let mut builder = BatchBuilder::new(options);
            for (offset, value) in *records {
                let (timestamp, value) = (Timestamp(*offset), Some(value.as_bytes()));
                let record = NewRecord { timestamp, value, ..Default::default() };
                builder.push_at(Offset(*offset), record).expect("in order");
            }
            builder.build().expect("a batch")
        };
        Vec::from_iter(batches.iter().map(build)).concat().into()
    }

    #[test]
    fn only_a_record_that_both_sides_have_can_differ() {
        let ours = log(&[&[(0, "a"), (1, "b")], &[(2, "c")], &[(4, "e")]]);
        for (theirs, end, matched, mismatch, unmatched) in [
            (ours.clone(), 5, Some(5), None, None),
            (log(&[&[(0, "a")], &[(1, "b"), (2, "c"), (3, "d")]]), 4, Some(3), None, None),
            (log(&[&[(3, "d")], &[(9, "z")]]), 5, None, None, Some(0)),
            (log(&[&[(0, "a"), (1, "b")], &[(2, "x")]]), 3, Some(2), Some(2), None),
            (log(&[&[(0, "x"), (1, "b")], &[(2, "c")]]), 3, None, Some(0), None),
            (ours.slice(..30), 0, None, None, None),
        ] {
            let compared = compare((theirs, ours.clone()), Offset(0)..Offset(5), -1, LIMIT);
            let expected = Compared {
                end: Offset(end),
                matched: matched.map(Offset),
                mismatch: mismatch.map(Offset),
                unmatched: unmatched.map(Offset),
            };
            assert_eq!(compared.expect("valid"), expected);
        }
    }

    #[test]
    fn a_batch_that_starts_before_the_log_end_is_trimmed() {
        let mut records = log(&[&[(0, "a")], &[(1, "b"), (2, "c"), (3, "d")], &[(4, "e")]]);
        assert!(matches!(take_plain(&mut records, Offset(2)), Ok(Plain::NeedsConversion)));
        let (batch, mut rest) = take_converted(records, Offset(2), LIMIT).expect("valid");
        assert_eq!(batch.expect("a batch").bytes, log(&[&[(2, "c"), (3, "d")]]));
        assert!(
            matches!(take_plain(&mut rest, Offset(4)), Ok(Plain::Batches(it)) if it.len() == 1)
        );
        assert!(matches!(take_plain(&mut rest, Offset(5)), Ok(Plain::End)));
    }

    #[test]
    fn a_gap_may_end_one_beyond_the_reported_end_and_earlier_batches_stay() {
        let all = all_plain(log(&[&[(0, "a")], &[(5, "b")]])).expect("valid");
        for (end, kept) in [(6, 2), (5, 2), (4, 1)] {
            let mut batches = all.clone();
            let is_valid = check_gaps(&mut batches, Offset(0), Offset(end)).is_ok();
            assert_eq!((batches.len(), is_valid), (kept, kept == 2), "{end}");
        }
    }

    #[test]
    fn only_repeated_gaps_before_transactions_are_hidden_offsets() {
        let are_hidden = |batches: &[(i64, bool)]| {
            let (mut gaps, mut position) = (Gaps::default(), Offset(0));
            for (offset, is_transactional) in batches {
                let mut header = BatchHeader::parse(&log(&[&[(*offset, "a")]])).expect("valid");
                header.attributes = header.attributes.with_transactional(*is_transactional);
                (gaps, position) = (gaps.with(position, &header), header.next_offset());
            }
            gaps.are_hidden_offsets()
        };
        assert!(are_hidden(&[(1, true), (2, false), (4, true)]));
        assert!(!are_hidden(&[(1, true), (2, true)]));
        assert!(!are_hidden(&[(1, true), (3, false), (5, true)]));
    }

    #[test]
    fn no_damage_passes_or_panics() {
        let whole = log(&[&[(0, "a"), (1, "b")]]);
        for at in MAGIC_OFFSET..whole.len() {
            let mut damaged = whole.to_vec();
            damaged[at] ^= 2;
            let taken = take_converted(damaged.into(), Offset(1), LIMIT);
            assert!(!matches!(taken, Ok((Some(_), _))), "byte {at}");
        }
        assert_eq!(filler(Offset(1_000)).expect("a batch").header.next_offset(), Offset(1_000));
    }
}
