//! How a return continues at other offsets: which records the source lacks, and where each lands.
//!
//! A return at equal offsets writes one batch at a time and stops at the first unexpected offset. So
//! all but the last of its batches at the source are at their own offsets.

use std::collections::BTreeSet;

use controller::mirror::Translation;
use protocol_compat::batch::BatchHeader;
use protocol_compat::ids::{Offset, ProducerId};

/// The last two data batches that some producers have written to the source, and what the source has
/// aborted since. It takes the source's batches in order, once all of their transactions have ended.
#[derive(Debug, Default)]
pub(crate) struct Tail {
    previous: Option<BatchHeader>,
    last: Option<BatchHeader>,
    /// The aborted transactions whose markers are still to come, with their first offsets.
    announced: BTreeSet<(ProducerId, Offset)>,
    /// The producer, the first offset and the marker of each aborted transaction.
    aborted: Vec<(ProducerId, Offset, Offset)>,
}

impl Tail {
    /// Takes an aborted transaction of a Fetch response, before the response's batches.
    pub(crate) fn announce(&mut self, producer: ProducerId, first: Offset) {
        self.announced.insert((producer, first));
    }

    pub(crate) fn take(&mut self, header: &BatchHeader, is_abort: bool) {
        let (producer, offset) = (header.producer_id, header.base_offset);
        if !header.attributes.is_control() {
            self.previous = self.last.replace(*header);
            let from = self.previous.map_or(Offset(0), |it| it.next_offset());
            self.aborted.retain(|(_, _, marker)| *marker >= from);
        } else if is_abort
            && let Some(entry) =
                self.announced.range((producer, Offset(0))..(producer, offset)).next().copied()
        {
            self.announced.remove(&entry);
            self.aborted.push((producer, entry.1, offset));
        }
    }

    /// The number of batches, up to two.
    pub(crate) fn count(&self) -> usize {
        self.previous.iter().chain(&self.last).count()
    }

    /// The records that a single producer has written.
    pub(crate) fn sequence(&self) -> i64 {
        self.last.map_or(0, |it| i64::from(it.base_sequence) + i64::from(it.last_offset_delta) + 1)
    }

    /// Both sides have the same offsets below the result.
    pub(crate) fn equal_end(&self, cut: Offset) -> Offset {
        self.previous.map_or(cut, |it| it.next_offset())
    }

    /// Where the translation begins. `next` is the end of the first local data batch from
    /// [`Self::equal_end`] on, which is the source's last one. `is_whole` says that the tail was
    /// searched from the true cut. In doubt, records are repeated and not lost.
    pub(crate) fn begin(
        &self,
        (cut, log_start): (Offset, Offset),
        next: Option<Offset>,
        is_whole: bool,
    ) -> Translation {
        let equal_end = self.equal_end(cut);
        let is_aborted = |last: BatchHeader| {
            let at = last.base_offset;
            self.aborted.iter().any(|it| it.0 == last.producer_id && (it.1..it.2).contains(&at))
        };
        let is_known = (self.previous.is_some() || is_whole) && equal_end >= log_start;
        let written = next.filter(|_| is_known && self.last.is_some_and(|it| !is_aborted(it)));
        let aborted = self.aborted.iter().map(|it| it.1).filter(|first| *first < equal_end);
        let mut translation = Translation {
            equal_end: equal_end.0,
            aborted: aborted.map(|it| it.0).collect(),
            written_end: written.unwrap_or(equal_end).max(log_start).0,
            ..Translation::default()
        };
        if translation.aborted.iter().any(|first| *first < log_start.0) {
            (translation.written_end, translation.aborted) = (log_start.0, Vec::new());
        }
        translation
    }
}

/// Walks the local log, and counts the records that the translation writes.
#[derive(Clone, Debug)]
pub(crate) struct Translator {
    position: Offset,
    count: i64,
    /// The local producers whose current transactions the source has aborted.
    lost: BTreeSet<ProducerId>,
    /// In a compacted log, a repeated record must not replace a later one with its key.
    is_compacted: bool,
}

impl Translator {
    pub(crate) fn new(translation: &Translation, is_compacted: bool) -> Self {
        let first = translation.aborted.iter().copied().fold(translation.written_end, i64::min);
        Self { position: Offset(first), count: 0, lost: BTreeSet::new(), is_compacted }
    }

    pub(crate) fn position(&self) -> Offset {
        self.position
    }

    /// The records that were written below the position.
    pub(crate) fn count(&self) -> i64 {
        self.count
    }

    /// Whether another replica may have other records up to the end of this batch, so that its
    /// leader has counted otherwise.
    pub(crate) fn has_gap(&self, header: &BatchHeader) -> bool {
        super::batches::has_gap(self.position, header)
    }

    /// Whether the source lacks the next batch. `is_committed` is false of a marker.
    pub(crate) fn writes(
        &self,
        translation: &Translation,
        header: &BatchHeader,
        is_committed: bool,
    ) -> bool {
        let is_lost = self.lost.contains(&header.producer_id)
            && header.attributes.is_transactional()
            || translation.aborted.contains(&header.base_offset.0);
        let is_due = header.next_offset().0 > translation.written_end
            || is_lost
            || self.is_compacted && self.count > 0;
        is_committed && header.records_count > 0 && is_due
    }

    pub(crate) fn advance(
        &mut self,
        translation: &Translation,
        header: &BatchHeader,
        is_committed: bool,
    ) {
        if self.writes(translation, header, is_committed) {
            self.count += i64::from(header.records_count);
        }
        if header.attributes.is_control() {
            self.lost.remove(&header.producer_id);
        } else if translation.aborted.contains(&header.base_offset.0) {
            self.lost.insert(header.producer_id);
        }
        self.position = header.next_offset();
    }
}

/// The source's offset for a group's local one, below which the translation has written `count`
/// records. Another producer at the source makes the result too low, and never too high.
pub(crate) fn translate(translation: &Translation, offset: i64, count: i64) -> i64 {
    let is_first = count == 0 && translation.written_end == translation.equal_end;
    match offset < translation.written_end || is_first {
        true => offset.min(translation.equal_end).min(translation.source_start),
        false => translation.source_start.saturating_add(count),
    }
}

#[cfg(test)]
mod tests {
    use super::super::batches::filler;
    use super::*;

    /// A log from offset 10 on. `a` is a record of producer 1 and `b` one of producer 2, each in a
    /// transaction, `A` and `B` are their markers, and `p` is a plain record.
    fn log(batches: &str) -> Vec<BatchHeader> {
        let empty = filler(Offset(1)).expect("a batch").header;
        let header = |(offset, kind): (i64, char)| BatchHeader {
            base_offset: Offset(offset),
            producer_id: ProducerId(i64::from(kind.to_ascii_lowercase() as u8 - b'a' + 1)),
            attributes: empty
                .attributes
                .with_transactional(kind != 'p')
                .with_control(kind.is_uppercase()),
            records_count: 1,
            ..empty
        };
        (10..).zip(batches.chars()).map(header).collect()
    }

    #[test]
    fn the_source_gets_each_committed_record_that_it_lacks() {
        // All local transactions are committed. The source has aborted those that end at `aborts`.
        for (local, source, aborts, is_compacted, expected) in [
            ("ppp", "", &[][..], false, &[10, 11, 12][..]),
            ("ppp", "p", &[], false, &[11, 12]),
            ("aApp", "aAAp", &[], false, &[13]),
            ("aAaA", "aAAaA", &[(13, 14)], false, &[12]),
            ("bapbAB", "bapAB", &[(11, 13), (10, 14)], false, &[10, 11, 13]),
            ("appA", "appA", &[(10, 13)], false, &[10]),
            ("appA", "appA", &[(10, 13)], true, &[10, 11, 12]),
        ] {
            let (local, source, mut tail) = (log(local), log(source), Tail::default());
            for (first, _) in aborts {
                tail.announce(
                    source[usize::try_from(first - 10).expect("small")].producer_id,
                    Offset(*first),
                );
            }
            source
                .iter()
                .for_each(|it| tail.take(it, aborts.iter().any(|(_, at)| *at == it.base_offset.0)));
            let mut data = local.iter().filter(|it| !it.attributes.is_control());
            let next = data
                .find(|it| it.base_offset >= tail.equal_end(Offset(10)))
                .map(|it| it.next_offset());
            let translation = tail.begin((Offset(10), Offset(0)), next, true);
            let (mut walk, mut written) = (Translator::new(&translation, is_compacted), Vec::new());
            let from = walk.position();
            for header in local.iter().filter(|it| it.base_offset >= from) {
                let is_committed = !header.attributes.is_control();
                written.extend(
                    walk.writes(&translation, header, is_committed).then_some(header.base_offset.0),
                );
                walk.advance(&translation, header, is_committed);
            }
            assert_eq!(written, expected, "{translation:?}");
        }
    }

    #[test]
    fn a_translated_offset_skips_no_record() {
        let mut translation = Translation::default();
        (translation.equal_end, translation.written_end, translation.source_start) = (10, 12, 15);
        let offsets = [(5, 0), (11, 0), (12, 0), (20, 6)]
            .map(|(at, count)| translate(&translation, at, count));
        assert_eq!(offsets, [5, 10, 15, 21]);
    }
}
