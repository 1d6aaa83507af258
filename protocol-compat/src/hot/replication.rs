//! Fetch as replicas speak it among themselves: encoder of requests, parser of answers. Records stay slices of what was read.

use bytes::{BufMut, Bytes, BytesMut};

use crate::error_code::ErrorCode;
use crate::hot::fetch_response::EpochAndOffset;
use crate::hot::{EncodeError, WireError};
use crate::ids::{
    BrokerEpoch, BrokerId, DirectoryId, LeaderEpoch, Offset, PartitionIndex, TopicId,
};
use crate::wire::{Reader, Writer};

/// The version that followers speak: every release of Apache Kafka 4 serves it.
pub const VERSION: i16 = 17;

/// A partition of a topic.
pub type Place = (TopicId, PartitionIndex);

/// What a follower asks of one partition.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Wanted {
    /// The partition.
    pub place: Place,
    /// The epoch in which it follows.
    pub leader_epoch: LeaderEpoch,
    /// The end of its log: it has all before.
    pub fetch_offset: Offset,
    /// Epoch of the last record that it has.
    pub last_fetched_epoch: Option<LeaderEpoch>,
    /// Where its log begins.
    pub log_start_offset: Offset,
    /// The directory that it is in.
    pub directory: DirectoryId,
}

/// A follower's request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FollowerFetch {
    /// The follower.
    pub replica_id: BrokerId,
    /// Which run of its process.
    pub replica_epoch: BrokerEpoch,
    /// How long to wait for records, in milliseconds.
    pub max_wait_ms: i32,
    /// Fewest bytes worth an answer before.
    pub min_bytes: i32,
    /// Most bytes of the answer.
    pub max_bytes: i32,
    /// Most bytes of one partition.
    pub partition_max_bytes: i32,
    /// The fetch session; 0 for a new one.
    pub session_id: i32,
    /// The session's epoch.
    pub session_epoch: i32,
    /// All partitions, or those of which the session must hear something else; each topic's together.
    pub wanted: Vec<Wanted>,
    /// Partitions to forget; each topic's together.
    pub forgotten: Vec<Place>,
}

/// Splits a list into runs of one topic.
fn topics<T>(list: &[T], topic: impl Fn(&T) -> TopicId) -> Vec<&[T]> {
    list.chunk_by(|a, b| topic(a) == topic(b)).collect()
}

impl FollowerFetch {
    /// The body of the request in [`VERSION`].
    ///
    /// # Errors
    /// More partitions than a request can name.
    pub fn encode(&self) -> Result<Bytes, EncodeError> {
        let mut out = BytesMut::with_capacity(64 + 72 * self.wanted.len());
        let mut writer = Writer::new(&mut out, true);
        for number in [self.max_wait_ms, self.min_bytes, self.max_bytes] {
            writer.out.put_i32(number);
        }
        // Read what is not committed, too.
        writer.out.put_i8(0);
        writer.out.put_i32(self.session_id);
        writer.out.put_i32(self.session_epoch);
        let wanted = topics(&self.wanted, |wanted| wanted.place.0);
        writer.count(Some(wanted.len()))?;
        for topic in wanted {
            writer.out.put_slice(topic[0].place.0.0.as_bytes());
            writer.count(Some(topic.len()))?;
            for wanted in topic {
                self.encode_partition(wanted, &mut writer);
            }
            writer.tag_count(0);
        }
        let forgotten = topics(&self.forgotten, |place| place.0);
        writer.count(Some(forgotten.len()))?;
        for topic in forgotten {
            writer.out.put_slice(topic[0].0.0.as_bytes());
            writer.count(Some(topic.len()))?;
            topic.iter().for_each(|(_, index)| writer.out.put_i32(index.0));
            writer.tag_count(0);
        }
        writer.string(Some(""))?;
        writer.tag_count(1);
        writer.tag(1, 13);
        writer.out.put_i32(self.replica_id.0);
        writer.out.put_i64(self.replica_epoch.0);
        writer.tag_count(0);
        Ok(out.freeze())
    }

    fn encode_partition(&self, wanted: &Wanted, writer: &mut Writer<'_>) {
        writer.out.put_i32(wanted.place.1.0);
        writer.out.put_i32(wanted.leader_epoch.0);
        writer.out.put_i64(wanted.fetch_offset.0);
        writer.out.put_i32(wanted.last_fetched_epoch.map_or(-1, |epoch| epoch.0));
        writer.out.put_i64(wanted.log_start_offset.0);
        writer.out.put_i32(self.partition_max_bytes);
        writer.tag_count(1);
        writer.tag(0, 16);
        writer.out.put_slice(wanted.directory.0.as_bytes());
    }
}

/// What the leader says of one partition.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Fetched {
    /// The partition.
    pub place: Place,
    /// The outcome.
    pub error_code: ErrorCode,
    /// The leader's high watermark.
    pub high_watermark: Offset,
    /// Where its log begins.
    pub log_start_offset: Offset,
    /// Where the follower's log parts from its own.
    pub diverging_epoch: Option<EpochAndOffset>,
    /// Batches, of which the last may be cut.
    pub records: Bytes,
}

/// The leader's answer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FollowerAnswer {
    /// The outcome as a whole.
    pub error_code: ErrorCode,
    /// The fetch session, 0 for none.
    pub session_id: i32,
    /// Partitions with news.
    pub partitions: Vec<Fetched>,
}

fn code(code: i16) -> ErrorCode {
    ErrorCode::from_code(code).unwrap_or(ErrorCode::UnknownServerError)
}

impl FollowerAnswer {
    /// Reads the body of an answer in [`VERSION`].
    ///
    /// # Errors
    /// A body that is not exactly one message of this version.
    pub fn parse(body: Bytes) -> Result<Self, WireError> {
        let mut reader = Reader::shared(&body, VERSION, true).untrusted();
        reader.i32("throttle_time_ms")?;
        let error_code = code(reader.i16("error_code")?);
        let session_id = reader.i32("session_id")?;
        let topic_count = reader.count("responses", 18)?;
        let mut partitions = Vec::new();
        for _ in 0..topic_count {
            let topic = TopicId(reader.uuid("topic_id")?);
            let count = reader.count("partitions", 37)?;
            partitions.reserve(count);
            for _ in 0..count {
                partitions.push(read_partition(&mut reader, topic)?);
            }
            reader.no_tags("responses")?;
        }
        reader.no_tags("answer")?;
        reader.end()?;
        Ok(Self { error_code, session_id, partitions })
    }
}

fn read_partition(reader: &mut Reader<'_>, topic: TopicId) -> Result<Fetched, WireError> {
    let place = (topic, PartitionIndex(reader.i32("partition_index")?));
    let error_code = code(reader.i16("partitions.error_code")?);
    let high_watermark = Offset(reader.i64("high_watermark")?);
    reader.i64("last_stable_offset")?;
    let log_start_offset = Offset(reader.i64("log_start_offset")?);
    for _ in 0..reader.nullable_count("aborted_transactions", 17)?.unwrap_or(0) {
        reader.i64("aborted_transactions.producer_id")?;
        reader.i64("aborted_transactions.first_offset")?;
        reader.no_tags("aborted_transactions")?;
    }
    reader.i32("preferred_read_replica")?;
    let records = reader.nullable_bytes("records")?.unwrap_or_default();
    let mut diverging_epoch = None;
    reader.tags("partitions", |reader, tag| {
        if tag != 0 {
            return Ok(false);
        }
        let epoch = LeaderEpoch(reader.i32("diverging_epoch.epoch")?);
        let end_offset = Offset(reader.i64("diverging_epoch.end_offset")?);
        reader.no_tags("diverging_epoch")?;
        diverging_epoch = (epoch.0 >= 0).then_some(EpochAndOffset { epoch, end_offset });
        Ok(true)
    })?;
    Ok(Fetched { place, error_code, high_watermark, log_start_offset, diverging_epoch, records })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hot::fetch_request::FetchRequest;
    use crate::hot::fetch_response::{
        AbortedTransaction, Chunk, FetchPartitionResponse, FetchResponse, encode,
    };
    use crate::hot::{TopicRef, TopicSpan};
    use crate::ids::Uuid;

    fn place(topic: u128, index: i32) -> Place {
        (TopicId(Uuid::from_u128(topic)), PartitionIndex(index))
    }

    #[test]
    fn leaders_read_what_followers_ask() {
        let wanted = |place, offset| Wanted {
            place,
            leader_epoch: LeaderEpoch(7),
            fetch_offset: Offset(offset),
            last_fetched_epoch: (offset > 0).then_some(LeaderEpoch(5)),
            log_start_offset: Offset(2),
            directory: DirectoryId(Uuid::from_u128(900)),
        };
        let fetch = FollowerFetch {
            replica_id: BrokerId(3),
            replica_epoch: BrokerEpoch(44),
            max_wait_ms: 500,
            min_bytes: 1,
            max_bytes: 10 << 20,
            partition_max_bytes: 1 << 20,
            session_id: 8,
            session_epoch: 9,
            wanted: vec![wanted(place(1, 0), 0), wanted(place(1, 4), 12), wanted(place(2, 0), 9)],
            forgotten: vec![place(3, 1), place(3, 2)],
        };
        let read = FetchRequest::parse(VERSION, fetch.encode().expect("small")).expect("reads");
        assert_eq!(
            (read.replica_id, read.replica_epoch),
            (Some(BrokerId(3)), Some(BrokerEpoch(44)))
        );
        assert_eq!((read.session_id, read.session_epoch, read.max_wait_ms), (8, 9, 500));
        assert_eq!((read.min_bytes, read.max_bytes, read.isolation_level), (1, 10 << 20, 0));
        let spans: Vec<_> = read.topics.iter().map(|span| span.partitions.clone()).collect();
        assert_eq!(spans, [0..2, 2..3]);
        for (asked, wanted) in read.partitions.iter().zip(&fetch.wanted) {
            assert_eq!(asked.partition, wanted.place.1);
            assert_eq!(asked.current_leader_epoch, Some(wanted.leader_epoch));
            assert_eq!(asked.fetch_offset, wanted.fetch_offset);
            assert_eq!(asked.last_fetched_epoch, wanted.last_fetched_epoch);
            assert_eq!(asked.log_start_offset, wanted.log_start_offset.0);
            assert_eq!(asked.replica_directory_id, Some(wanted.directory));
            assert_eq!(asked.partition_max_bytes, fetch.partition_max_bytes);
        }
        assert_eq!(read.forgotten[0].partitions, [PartitionIndex(1), PartitionIndex(2)]);
    }

    #[test]
    fn followers_read_what_leaders_answer() {
        let part = |index, error_code, records: Option<u32>| FetchPartitionResponse {
            partition: PartitionIndex(index),
            error_code,
            high_watermark: 11,
            last_stable_offset: 10,
            log_start_offset: 3,
            diverging_epoch: (index == 1)
                .then_some(EpochAndOffset { epoch: LeaderEpoch(2), end_offset: Offset(8) }),
            current_leader: None,
            snapshot_id: None,
            aborted_transactions: (index == 0)
                .then(|| vec![AbortedTransaction { producer_id: 1, first_offset: 2 }]),
            preferred_read_replica: -1,
            records_size_bytes: records,
        };
        let topic = TopicRef::Id(place(1, 0).0);
        let response = FetchResponse {
            throttle_time_ms: 0,
            error_code: ErrorCode::None,
            session_id: 77,
            topics: vec![TopicSpan { topic, partitions: 0..2 }],
            partitions: vec![
                part(0, ErrorCode::None, Some(3)),
                part(1, ErrorCode::FencedLeaderEpoch, None),
            ],
            node_endpoints: Vec::new(),
        };
        let mut frame = BytesMut::new();
        for chunk in encode(VERSION, 5, &response).expect("small") {
            match chunk {
                Chunk::Bytes(bytes) => frame.put_slice(&bytes),
                Chunk::Records(_) => frame.put_slice(b"abc"),
            }
        }
        // Behind the length, the correlation id and the header's tags.
        let body = frame.freeze().slice(9..);
        let answer = FollowerAnswer::parse(body.clone()).expect("reads");
        assert_eq!((answer.error_code, answer.session_id), (ErrorCode::None, 77));
        let [first, second] = &answer.partitions[..] else { panic!("two partitions") };
        assert_eq!((first.place, &first.records[..]), (place(1, 0), &b"abc"[..]));
        assert_eq!((first.high_watermark, first.log_start_offset), (Offset(11), Offset(3)));
        assert_eq!((second.place, second.error_code), (place(1, 1), ErrorCode::FencedLeaderEpoch));
        let parted = EpochAndOffset { epoch: LeaderEpoch(2), end_offset: Offset(8) };
        assert_eq!((first.diverging_epoch, second.diverging_epoch), (None, Some(parted)));
        for cut in 0..body.len() {
            assert!(FollowerAnswer::parse(body.slice(..cut)).is_err(), "{cut}");
        }
    }
}
