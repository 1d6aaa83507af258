//! Finds one page of records in several partitions, forwards or backwards, within a budget.

use std::collections::{BTreeMap, VecDeque};
use std::ops::{ControlFlow, Range};
use std::time::{Duration, Instant};

use bytes::Bytes;
use kafka_protocol::messages::fetch_response::PartitionData;
use kelda_client::CliError;
use kelda_client::consumer::{Found, Position, read_within};
use kelda_client::filter::{Filter, Reading};
use protocol_compat::batch::{BatchIter, Record};

use crate::content::Content;
use crate::decoder::{Decoded, Decoder, Side};
use crate::problem::Problem;

/// A search ends after examining this much, or after [`TIME_MAX`]. The next page continues it.
const BYTES_MAX: usize = 32 << 20;
const TIME_MAX: Duration = Duration::from_millis(600);
/// The limit of one batch after decompression.
const BATCH_BYTES_MAX: usize = 32 << 20;
/// The content on one page. Each record gets an equal share.
const PAGE_BYTES_MAX: usize = 1 << 20;
/// A page of an exact search ends with the record that reaches this size.
const EXACT_PAGE_BYTES: usize = 4 << 20;
const HEADERS_MAX: usize = 32;
const RECORD_HEADERS_MAX: usize = 4_096;
/// A backward search reads windows of offsets, which grow by this factor.
const WINDOW_GROWTH: i64 = 4;
const WINDOW_MAX: i64 = 4_096;

/// How much of its record a hit keeps.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Detail {
    /// A share of the page, with the first headers.
    Row,
    /// A page of its own.
    Record,
    /// All bytes and headers. The budget bounds them.
    Exact,
    /// As [`Self::Exact`], with the decoded key and value.
    Readable,
}

impl Detail {
    pub(crate) fn is_whole(self) -> bool {
        matches!(self, Self::Exact | Self::Readable)
    }
}

/// A key or a value.
#[derive(Clone, Debug)]
pub(crate) struct Part {
    pub(crate) raw: Content,
    pub(crate) decoded: Option<Decoded<Content>>,
    /// The data behind the schema id of a header. Only [`Detail::Readable`] keeps it.
    pub(crate) joined: Option<Vec<u8>>,
}

impl Part {
    /// The decoded content if there is any, and otherwise the raw one.
    pub(crate) fn shown(&self) -> &Content {
        self.decoded.as_ref().and_then(|it| it.json.as_ref().ok()).map_or(&self.raw, |it| &it.1)
    }
}

/// A record that a search found.
#[derive(Clone, Debug)]
pub(crate) struct Hit {
    pub(crate) partition: i32,
    pub(crate) offset: i64,
    pub(crate) timestamp: i64,
    pub(crate) key: Option<Part>,
    pub(crate) value: Option<Part>,
    pub(crate) headers: Vec<(Content, Option<Content>)>,
    pub(crate) header_count: usize,
}

impl Hit {
    fn size_bytes(&self) -> usize {
        let headers = self.headers.iter().flat_map(|(name, value)| value.iter().chain([name]));
        let parts = self.key.iter().chain(&self.value).map(Part::shown);
        parts.chain(headers).map(|it| it.size + size_of::<Content>()).sum()
    }
}

/// Fetches partitions from these offsets. A partition that fails is left out.
pub(crate) type Fetch<'a> = dyn FnMut(&[(i32, i64)]) -> Result<Vec<PartitionData>, Problem> + 'a;

pub(crate) struct Search<'a> {
    /// The offsets that are not searched yet, by partition.
    pub(crate) remaining: BTreeMap<i32, Range<i64>>,
    pub(crate) is_backward: bool,
    pub(crate) filter: &'a Filter,
    pub(crate) decoder: Decoder,
    pub(crate) limit: usize,
    pub(crate) detail: Detail,
    pub(crate) budget: Budget,
    /// Why batches were skipped.
    pub(crate) errors: Vec<String>,
}

/// What a search has used up.
pub(crate) struct Budget {
    began: Instant,
    examined: usize,
    /// Time runs out only after some progress, so that the next page starts further on.
    has_advanced: bool,
}

impl Budget {
    pub(crate) fn start() -> Self {
        Self { began: Instant::now(), examined: 0, has_advanced: false }
    }

    pub(crate) fn is_spent(&self) -> bool {
        self.examined >= BYTES_MAX || (self.has_advanced && self.began.elapsed() >= TIME_MAX)
    }
}

/// The part of a partition that one pass reads.
struct Window {
    range: Range<i64>,
    position: Position,
    hits: VecDeque<Hit>,
    /// The hits that the partition can still add to the page.
    room: usize,
}

impl Window {
    fn is_read(&self) -> bool {
        self.position.next >= self.range.end
    }
}

impl Search<'_> {
    /// Returns the next records in the direction of the search, and updates `remaining`.
    pub(crate) fn run(&mut self, fetch: &mut Fetch<'_>) -> Result<Vec<Hit>, Problem> {
        let mut found: BTreeMap<i32, VecDeque<Hit>> = BTreeMap::new();
        let mut width = 1;
        while !self.budget.is_spent() {
            let mut windows = self.windows(&found, width);
            let mut has_moved = false;
            while !self.budget.is_spent() && self.read(&mut windows, fetch)? {
                has_moved = true;
            }
            for (partition, window) in windows {
                self.advance(partition, window, found.entry(partition).or_default());
            }
            if !has_moved {
                break;
            }
            width = (width * WINDOW_GROWTH).min(WINDOW_MAX);
        }
        Ok(self.merge(found).into_iter().map(|hit| self.finish(hit)).collect())
    }

    fn windows(&self, found: &BTreeMap<i32, VecDeque<Hit>>, width: i64) -> BTreeMap<i32, Window> {
        let window = |(partition, range): (&i32, &Range<i64>)| {
            let room = self.limit.saturating_sub(found.get(partition).map_or(0, VecDeque::len));
            // Without a filter, more offsets than records are needed only where offsets have gaps.
            let is_dense = !self.is_filtered() && width <= 64;
            let width = if is_dense { width.min(i64::try_from(room).ok()?) } else { width };
            let lowest = if self.is_backward { range.end.saturating_sub(width) } else { 0 };
            let range = range.start.max(lowest)..range.end;
            let position = Position { next: range.start, end: Some(range.end), epoch: None };
            let is_needed = room > 0 && !range.is_empty();
            is_needed.then(|| (*partition, Window { range, position, hits: VecDeque::new(), room }))
        };
        self.remaining.iter().filter_map(window).collect()
    }

    /// Fetches once for the unfinished windows. Returns whether any of them moved on.
    fn read(
        &mut self,
        windows: &mut BTreeMap<i32, Window>,
        fetch: &mut Fetch<'_>,
    ) -> Result<bool, Problem> {
        let is_full = |window: &Window| !self.is_backward && window.hits.len() >= window.room;
        let open = windows.iter().filter(|(_, window)| !window.is_read() && !is_full(window));
        let wanted: Vec<_> = open.map(|(index, window)| (*index, window.position.next)).collect();
        if wanted.is_empty() {
            return Ok(false);
        }
        let mut has_moved = false;
        for mut data in fetch(&wanted)? {
            let partition = data.partition_index;
            let Some(window) = windows.get_mut(&partition) else { continue };
            let Window { position, hits, room, range } = window;
            let mut take = |found: &Found<'_>| -> Result<ControlFlow<()>, CliError> {
                let sizes = parts(found.record).map(|part| part.len() + size_of::<Bytes>());
                self.budget.examined += size_of::<Record>() + sizes.sum::<usize>();
                if self.matches(found.record) {
                    hits.push_back(self.hit(partition, found.record));
                }
                if hits.len() > *room {
                    hits.pop_front();
                }
                let is_last = found.record.offset.0 + 1 >= range.end;
                let is_done =
                    self.budget.examined >= BYTES_MAX || (!self.is_backward && hits.len() == *room);
                Ok(if is_last || is_done {
                    ControlFlow::Break(())
                } else {
                    ControlFlow::Continue(())
                })
            };
            let before = position.next;
            data.records = data.records.map(|records| until(records, range.end));
            if let Err(error) = read_within(partition, position, &data, BATCH_BYTES_MAX, &mut take)
            {
                self.errors.push(format!("Skipped a batch at offset {} of {error}", position.next));
                let batches = BatchIter::new(data.records.as_deref().unwrap_or_default());
                let mut ends = batches.flatten().map(|batch| batch.header.next_offset().0);
                position.next = ends.find(|end| *end > position.next).unwrap_or(range.end);
            }
            has_moved |= position.next > before;
            self.budget.has_advanced |= if self.is_backward { window.is_read() } else { has_moved };
            if self.budget.is_spent() {
                break;
            }
        }
        Ok(has_moved)
    }

    /// Moves a window's hits to `found`, in the direction of the search.
    fn advance(&mut self, partition: i32, window: Window, found: &mut VecDeque<Hit>) {
        let Some(remaining) = self.remaining.get_mut(&partition) else { return };
        if !self.is_backward {
            remaining.start = window.position.next.min(remaining.end);
            found.extend(window.hits);
        } else if window.is_read() {
            // A full window may have dropped older hits.
            let oldest = window.hits.front().filter(|_| window.hits.len() == window.room);
            remaining.end = oldest.map_or(window.range.start, |hit| hit.offset);
            found.extend(window.hits.into_iter().rev());
        }
    }

    /// Interleaves the partitions by time, and leaves what does not fit to the next page.
    fn merge(&mut self, mut found: BTreeMap<i32, VecDeque<Hit>>) -> Vec<Hit> {
        let (mut page, mut size_bytes) = (Vec::new(), 0);
        let rank = |hit: &Hit| if self.is_backward { !hit.timestamp } else { hit.timestamp };
        while page.len() < self.limit && !(self.detail.is_whole() && size_bytes >= EXACT_PAGE_BYTES)
        {
            let queues = found.values_mut().filter(|hits| !hits.is_empty());
            let Some(next) = queues.min_by_key(|hits| hits.front().map(rank)) else { break };
            size_bytes += next.front().map_or(0, Hit::size_bytes);
            page.extend(next.pop_front());
        }
        for hit in found.values().filter_map(VecDeque::front) {
            match self.remaining.get_mut(&hit.partition) {
                Some(remaining) if self.is_backward => remaining.end = hit.offset + 1,
                Some(remaining) => remaining.start = hit.offset,
                None => {}
            }
        }
        page
    }

    pub(crate) fn is_filtered(&self) -> bool {
        !self.filter.is_empty()
    }

    /// `joined` is the data behind the schema id of a header.
    fn decode(
        &mut self,
        side: Side,
        data: &[u8],
        joined: Option<Vec<u8>>,
    ) -> Option<Decoded<String>> {
        let before = self.decoder.loading;
        let decoded = self.decoder.decode(side, data, joined.as_deref())?;
        // The decoder limits that time itself.
        self.budget.began += self.decoder.loading - before;
        if self.decoder.is_spent() {
            self.budget.examined = BYTES_MAX;
        }
        Some(decoded)
    }

    fn matches(&mut self, record: &Record) -> bool {
        self.filter.matches(record, |side| {
            let decoded = side
                .of(record)
                .and_then(|data| self.decode(side, data, side.with_header_id(record)));
            match decoded.map(|it| it.json) {
                Some(Ok((_, json))) => {
                    self.budget.examined += json.len();
                    self.decoder.reading(side, json)
                }
                Some(Err(_)) => Reading::Failed,
                None => Reading::Raw,
            }
        })
    }

    /// The most that a hit keeps of a key or a value.
    fn share(&self, side: Side) -> usize {
        if self.detail.is_whole() {
            return usize::MAX;
        }
        PAGE_BYTES_MAX / self.limit.max(1) / if side == Side::Key { 4 } else { 1 }
    }

    fn decode_to_show(
        &mut self,
        side: Side,
        data: &[u8],
        joined: Option<Vec<u8>>,
    ) -> Option<Decoded<Content>> {
        if self.detail == Detail::Exact {
            return None;
        }
        let Decoded { id, is_plain, json, dropped } = self.decode(side, data, joined)?;
        let json = json.map(|(format, it)| (format, Content::new(it.as_bytes(), self.share(side))));
        Some(Decoded { id, is_plain, json, dropped })
    }

    /// Most hits never reach the page, so only content that is about to be cut, or to lose its
    /// header, is decoded here.
    fn part(&mut self, side: Side, data: &[u8], record: &Record) -> Part {
        let raw = Content::new(data, self.share(side));
        let joined = side.with_header_id(record);
        if self.detail == Detail::Readable {
            let decoded = self.decode_to_show(side, data, joined.clone());
            let part = Part { raw, decoded, joined };
            self.budget.examined += part.shown().size;
            return part;
        }
        let is_due = raw.whole().is_none() || joined.is_some();
        let decoded = if is_due { self.decode_to_show(side, data, joined) } else { None };
        Part { raw, decoded, joined: None }
    }

    /// Decodes what [`Self::part`] has left.
    fn finish(&mut self, mut hit: Hit) -> Hit {
        for (side, part) in Side::BOTH.into_iter().zip([&mut hit.key, &mut hit.value]) {
            if let Some(part) = part
                && let Some(data) = part.raw.whole()
                && part.decoded.is_none()
            {
                part.decoded = self.decode_to_show(side, data, None);
            }
        }
        hit
    }

    fn hit(&mut self, partition: i32, record: &Record) -> Hit {
        let (mut room, count) = match self.detail {
            Detail::Row => (self.share(Side::Value), HEADERS_MAX),
            Detail::Record => (PAGE_BYTES_MAX, RECORD_HEADERS_MAX),
            Detail::Exact | Detail::Readable => (usize::MAX, usize::MAX),
        };
        // A large header must leave something for those after it.
        let least = room / count;
        let mut keep = |bytes: &Bytes| {
            let content = Content::new(bytes, room.max(least));
            room = room.saturating_sub(bytes.len());
            content
        };
        let headers = record.headers.iter().take(count);
        Hit {
            partition,
            offset: record.offset.0,
            timestamp: record.timestamp.0,
            key: record.key.as_ref().map(|key| self.part(Side::Key, key, record)),
            value: record.value.as_ref().map(|value| self.part(Side::Value, value, record)),
            headers: headers.map(|it| (keep(&it.key), it.value.as_ref().map(&mut keep))).collect(),
            header_count: record.headers.len(),
        }
    }
}

fn parts(record: &Record) -> impl Iterator<Item = &Bytes> {
    let headers = record.headers.iter().flat_map(|it| it.value.iter().chain([&it.key]));
    record.key.iter().chain(&record.value).chain(headers)
}

/// Drops the batches after the one that reaches `end`, so that they are not decompressed.
fn until(records: Bytes, end: i64) -> Bytes {
    let mut length = 0;
    for batch in BatchIter::new(&records) {
        let Ok(batch) = batch else { break };
        length += batch.bytes.len();
        if batch.header.next_offset().0 >= end {
            return records.slice(..length);
        }
    }
    records
}

#[cfg(test)]
mod tests {
    use protocol_compat::batch::{BatchBuilder, BatchOptions, NewRecord};
    use protocol_compat::ids::Offset;

    use super::*;

    /// Two partitions with a record at every `step`th offset below 600, in a batch of its own.
    fn fetch(wanted: &[(i32, i64)], step: i64, padding: usize) -> Vec<PartitionData> {
        let batch = |offset: i64| {
            let options = BatchOptions { base_offset: Offset(offset), ..BatchOptions::default() };
            let mut builder = BatchBuilder::new(options);
            let value = format!("v{offset};{}", " ".repeat(padding));
            builder
                .push(NewRecord { value: Some(value.as_bytes()), ..NewRecord::default() })
                .unwrap();
            builder.build().unwrap().to_vec()
        };
        let read = |(partition, from): &(i32, i64)| {
            let offsets = (*from..600).filter(|offset| offset % step == 0).take(7);
            let records: Vec<u8> = offsets.flat_map(batch).collect();
            PartitionData::default()
                .with_partition_index(*partition)
                .with_records(Some(records.into()))
        };
        wanted.iter().map(read).collect()
    }

    fn search(
        remaining: BTreeMap<i32, Range<i64>>,
        is_backward: bool,
        text: &str,
    ) -> Search<'static> {
        let (budget, errors) = (Budget::start(), Vec::new());
        let (filter, decoder) =
            (Box::leak(Box::new(Filter::new(text, "").unwrap())), Decoder::default());
        Search {
            remaining,
            is_backward,
            filter,
            decoder,
            limit: 20,
            detail: Detail::Row,
            budget,
            errors,
        }
    }

    #[test]
    fn a_batch_that_cannot_be_read_is_skipped() {
        let damage = |mut data: PartitionData| {
            let mut bytes = data.records.take().unwrap().to_vec();
            // An unknown codec, in the batch at offset 1.
            if bytes.starts_with(&1_i64.to_be_bytes()) {
                bytes[22] |= 7;
            }
            data.with_records(Some(bytes.into()))
        };
        let mut search = search(BTreeMap::from([(0, 1..3)]), false, "");
        // The time limit must not end this search.
        search.budget.began += Duration::from_secs(3_600);
        let page = search.run(&mut |it| Ok(fetch(it, 1, 0).into_iter().map(damage).collect()));
        assert_eq!(Vec::from_iter(page.unwrap().iter().map(|hit| hit.offset)), [2]);
        assert_eq!(search.errors.len(), 1);
    }

    #[test]
    fn pages_have_each_matching_record_once_and_in_order() {
        for (is_backward, step, filter) in
            [(false, 1, ""), (true, 1, ""), (true, 99, ""), (false, 1, "7;"), (true, 3, "7;")]
        {
            let remaining = BTreeMap::from([(0, 0..595), (1, 300..595)]);
            let mut search = search(remaining, is_backward, filter);
            let mut hits = Vec::new();
            while search.remaining.values().any(|range| !range.is_empty()) {
                search.budget = Budget::start();
                let page = search.run(&mut |wanted| Ok(fetch(wanted, step, 0))).unwrap();
                assert!(page.len() <= 20);
                hits.extend(page);
            }
            for (partition, start) in [(0, 0), (1, 300)] {
                let matches = |it: &i64| it % step == 0 && format!("v{it};").contains(filter);
                let mut expected: Vec<_> = (start..595).filter(matches).collect();
                if is_backward {
                    expected.reverse();
                }
                let own = hits.iter().filter(|hit| hit.partition == partition);
                assert_eq!(own.map(|hit| hit.offset).collect::<Vec<_>>(), expected);
            }
        }
    }

    #[test]
    fn a_filter_matches_json_however_it_is_escaped() {
        use protocol_compat::ids::Timestamp;
        for (value, filter, is_match) in [
            (r#"{"name": "Zo\u00eb"}"#, r#""name": "Zoë""#, true),
            (r#"{"name": "Zo\u00EB"}"#, r"Zo\u00EB", true),
            (r#"["\ud83d\ude00\u003c", "a\/b"]"#, r#"😀<", "a/b"#, true),
            (r#"{"inner": "{\"name\": \"Zo\\u00eb\"}"}"#, r#"{"name": "Zoë"}"#, true),
            ("\0\0\0\0\u{7}\"Zo\\u00eb\"", "Zoë", true),
            (r#""\ud83d \ué \u00é \x \u00eb\"#, r"\ud83d \ué \u00é \x ë\", true),
            (r#"{"name": "Zo\u00ec"}"#, "Zoë", false),
            (r"Zo\u00eb", "Zoë", false),
        ] {
            let record = Record {
                offset: Offset(0),
                timestamp: Timestamp(0),
                sequence: None,
                key: None,
                value: Some(Bytes::from_static(value.as_bytes())),
                headers: Vec::new(),
            };
            assert_eq!(
                search(BTreeMap::new(), false, filter).matches(&record),
                is_match,
                "{value}"
            );
        }
    }

    #[test]
    fn an_exact_search_cuts_nothing_and_has_smaller_pages() {
        let mut search = search(BTreeMap::from([(0, 0..7)]), false, "");
        search.detail = Detail::Exact;
        let page = search.run(&mut |wanted| Ok(fetch(wanted, 1, 1 << 20))).unwrap();
        assert!(page.iter().all(|hit| hit.value.as_ref().unwrap().raw.whole().is_some()));
        assert_eq!((page.len(), search.remaining[&0].start), (4, 4));
    }

    #[test]
    fn a_search_without_a_match_ends_within_its_budget() {
        let remaining = BTreeMap::from([(0, 0..600)]);
        let mut search = search(remaining, false, "absent");
        assert!(search.run(&mut |wanted| Ok(fetch(wanted, 1, 1 << 20))).unwrap().is_empty());
        assert!((1..=32).contains(&search.remaining[&0].start), "{:?}", search.remaining);
    }
}
