//! What one broker measured at one time, in the form in which it is kept and copied.
//!
//! ```text
//! at_ms i64 | 7 values f32 | kind u8 | topic count u16 | (key u64, 3 rates f32)... | (key u64, lag f32)...
//! ```
//!
//! Keys are hashes in ascending order, so a frame has no names and is searched in place.

use bytes::{Buf, BufMut, Bytes};
use kelda_client::report::Sample;
use protocol_compat::ids::TopicId;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// The most topics in a frame, and the most pairs of a group and a topic.
pub(super) const ENTRIES_MAX: usize = 1_000;
const HEAD_BYTES: usize = 8 + 7 * 4 + 1 + 2;
const TOPIC_BYTES: usize = 8 + 3 * 4;
const LAG_BYTES: usize = 8 + 4;

/// The frame has only the broker's sample.
const SAMPLE: u8 = 0;
/// It also has every topic with traffic, and lags.
const ALL_TOPICS: u8 = 1;
/// It has only the busiest topics, and lags.
const SOME_TOPICS: u8 = 2;

/// By id, so that a recreated topic starts anew.
pub(super) fn topic_key(topic: TopicId) -> u64 {
    xxh3_64(topic.0.as_bytes())
}

pub(super) fn lag_key(group: &str, topic: TopicId) -> u64 {
    xxh3_64_with_seed(group.as_bytes(), topic_key(topic))
}

/// The part of a frame that only some intervals have.
#[derive(Default)]
pub(super) struct Details {
    /// Records in, bytes in and bytes out per second.
    pub(super) topics: Vec<(u64, [f32; 3])>,
    /// The most wanted come first.
    pub(super) lags: Vec<(u64, f32)>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Frame(Bytes);

fn floats<const N: usize>(mut bytes: &[u8]) -> [f32; N] {
    [(); N].map(|()| bytes.try_get_f32().unwrap_or(f32::NAN))
}

/// The bytes after the key of an entry.
fn find<const N: usize>(entries: &[u8], key: u64) -> Option<&[u8]> {
    let (entries, key) = (entries.as_chunks::<N>().0, key.to_be_bytes());
    let at = entries.binary_search_by(|entry| entry[..8].cmp(&key)).ok()?;
    Some(&entries[at][8..])
}

impl Frame {
    pub(super) fn new(sample: &Sample, details: Option<Details>) -> Self {
        let kind = match &details {
            None => SAMPLE,
            Some(it) if it.topics.len() <= ENTRIES_MAX => ALL_TOPICS,
            Some(_) => SOME_TOPICS,
        };
        let Details { mut topics, mut lags } = details.unwrap_or_default();
        topics.sort_unstable_by(|(_, a), (_, b)| (b[1] + b[2]).total_cmp(&(a[1] + a[2])));
        topics.truncate(ENTRIES_MAX);
        topics.sort_unstable_by_key(|(key, _)| *key);
        lags.truncate(ENTRIES_MAX);
        lags.sort_unstable_by_key(|(key, _)| *key);
        let mut out =
            Vec::with_capacity(HEAD_BYTES + topics.len() * TOPIC_BYTES + lags.len() * LAG_BYTES);
        out.put_slice(&kelda_client::report::encode([sample]));
        out.put_u8(kind);
        out.put_u16(topics.len().try_into().unwrap_or(u16::MAX));
        for (key, rates) in topics {
            out.put_u64(key);
            rates.into_iter().for_each(|rate| out.put_f32(rate));
        }
        for (key, lag) in lags {
            out.put_u64(key);
            out.put_f32(lag);
        }
        Self(out.into())
    }

    /// Copies the frame of another broker, unless its size is invalid.
    pub(super) fn parse(bytes: &[u8]) -> Option<Self> {
        let count = usize::from(bytes.get(HEAD_BYTES - 2..)?.try_get_u16().ok()?);
        let lag_bytes = bytes.len().checked_sub(HEAD_BYTES + count * TOPIC_BYTES)?;
        (count.max(lag_bytes / LAG_BYTES) <= ENTRIES_MAX)
            .then(|| Self(Bytes::copy_from_slice(bytes)))
    }

    pub(super) fn bytes(&self) -> &[u8] {
        &self.0
    }

    pub(super) fn at_ms(&self) -> i64 {
        self.bytes().get_i64()
    }

    /// The broker's sample, as `kelda_client::report::encode` writes it.
    pub(super) fn sample_bytes(&self) -> &[u8] {
        &self.0[..HEAD_BYTES - 3]
    }

    pub(super) fn sample_values(&self) -> [f32; 7] {
        floats(&self.0[8..])
    }

    fn entries(&self) -> (&[u8], &[u8]) {
        let count = usize::from((&self.0[HEAD_BYTES - 2..]).get_u16());
        self.0[HEAD_BYTES..].split_at(count * TOPIC_BYTES)
    }

    /// The rates of a topic, which are NaN if it did not fit. `None` in a frame without details.
    pub(super) fn topic(&self, key: u64) -> Option<[f32; 3]> {
        let absent = match self.0[HEAD_BYTES - 3] {
            SAMPLE => return None,
            ALL_TOPICS => 0.0,
            _ => f32::NAN,
        };
        Some(find::<TOPIC_BYTES>(self.entries().0, key).map_or([absent; 3], floats))
    }

    /// The sum of those lags that the frame has.
    pub(super) fn lag(&self, keys: &[u64]) -> Option<f32> {
        let found = keys.iter().filter_map(|key| find::<LAG_BYTES>(self.entries().1, *key));
        found.map(|bytes| floats::<1>(bytes)[0]).reduce(|a, b| a + b)
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub(in super::super) fn sample(at_ms: i64) -> Sample {
        let (produce_ms, fetch_ms) = ([4.0, 5.0], [6.0, 7.0]);
        Sample { at_ms, records_in: 1.0, bytes_in: 2.0, bytes_out: 3.0, produce_ms, fetch_ms }
    }

    #[test]
    fn a_topic_that_does_not_fit_is_unknown_and_an_idle_one_is_zero() {
        let frame = |count: u16| {
            let topics = (1..=count).map(|it| (it.into(), [1.0, it.into(), 0.0])).collect();
            Frame::new(&sample(9), Some(Details { topics, lags: vec![(8, 2.0), (7, 3.0)] }))
        };
        let (few, many) = (frame(3), frame(1_001));
        assert_eq!((few.at_ms(), few.sample_values()), (9, [1.0, 2.0, 3.0, 4.0, 5.0, 6.0, 7.0]));
        assert_eq!((few.topic(2), few.topic(4)), (Some([1.0, 2.0, 0.0]), Some([0.0; 3])));
        assert_eq!(many.topic(1_001), Some([1.0, 1_001.0, 0.0]));
        assert!(many.topic(1).unwrap()[0].is_nan());
        assert_eq!((many.lag(&[7, 8, 9]), many.lag(&[9])), (Some(5.0), None));
        assert_eq!(Frame::new(&sample(9), None).topic(2), None);
    }

    #[test]
    fn no_part_of_a_frame_causes_a_panic() {
        let details = Details { topics: vec![(1, [1.0; 3])], lags: vec![(2, 1.0)] };
        let frame = Frame::new(&sample(9), Some(details));
        assert_eq!(Frame::parse(frame.bytes()).as_ref(), Some(&frame));
        for part in (0..frame.bytes().len()).filter_map(|end| Frame::parse(&frame.bytes()[..end])) {
            assert_eq!((part.topic(1), part.lag(&[2])), (Some([1.0; 3]), None));
        }
    }
}
