//! OffsetCommit (8), OffsetFetch (9) and TxnOffsetCommit (28) in all their versions. The newest name topics by id (KIP-848,
//! KIP-1319). Names are Kafka's.

use bytes::Bytes;
use kafka_protocol::protocol::StrBytes;

use super::fields::messages;
use super::{CodecError, decode_request, served};
use crate::ids::Uuid;
use crate::wire::{Decoded, Encoded, Field, Reader, Writer, structures};

pub(super) const HIDDEN_TOPICS_TAG: u32 = crate::private_tags::HIDDEN_TOPICS.number.cast_unsigned();

structures! {
    /// A request of key 8.
    pub struct OffsetCommitRequest {
        group_id: StrBytes,
        [(1..)] generation_id_or_member_epoch: i32 = -1,
        [(1..)] member_id: StrBytes,
        [(7..)] group_instance_id: Option<StrBytes>,
        [(2..=4)] retention_time_ms: i64 = -1,
        topics: Vec<OffsetCommitRequestTopic>,
    }
    /// Offsets of a topic.
    pub struct OffsetCommitRequestTopic {
        [(..=9)] name: StrBytes,
        [(10..)] topic_id: Uuid,
        partitions: Vec<OffsetCommitRequestPartition>,
    }
    /// The offset of a partition.
    pub struct OffsetCommitRequestPartition {
        partition_index: i32,
        committed_offset: i64,
        [(6..)] committed_leader_epoch: i32 = -1,
        [(1..=1)] commit_timestamp: i64,
        committed_metadata: Option<StrBytes>,
    }
    /// The answer to an [`OffsetCommitRequest`].
    pub struct OffsetCommitResponse {
        [(3..)] throttle_time_ms: i32,
        topics: Vec<OffsetCommitResponseTopic>,
    }
    /// What became of the offsets of a topic.
    pub struct OffsetCommitResponseTopic {
        [(..=9)] name: StrBytes,
        [(10..)] topic_id: Uuid,
        partitions: Vec<OffsetCommitResponsePartition>,
    }
    /// What became of the offset of a partition.
    pub struct OffsetCommitResponsePartition {
        partition_index: i32,
        error_code: i16,
    }
    /// A request of key 28: these offsets count once the transaction of a producer commits.
    pub struct TxnOffsetCommitRequest {
        transactional_id: StrBytes,
        group_id: StrBytes,
        producer_id: i64,
        producer_epoch: i16,
        [(3..)] generation_id_or_member_epoch: i32 = -1,
        [(3..)] member_id: StrBytes,
        [(3..)] group_instance_id: Option<StrBytes>,
        topics: InTransaction<OffsetCommitRequestTopic>,
    }
    /// The answer to a [`TxnOffsetCommitRequest`].
    pub struct TxnOffsetCommitResponse {
        throttle_time_ms: i32,
        topics: InTransaction<OffsetCommitResponseTopic>,
    }
    /// A request of key 9: up to version 7 about one group, later about several.
    pub struct OffsetFetchRequest {
        [(..=7)] group_id: StrBytes,
        [(..=7)] topics: Option<Vec<OffsetFetchRequestTopic>>,
        [(8..)] groups: Vec<OffsetFetchRequestGroup>,
        [(7..)] require_stable: bool,
    }
    /// A group, and which of its offsets; null for all.
    pub struct OffsetFetchRequestGroup {
        group_id: StrBytes,
        [(9..)] member_id: Option<StrBytes>,
        [(9..)] member_epoch: i32 = -1,
        topics: Option<Vec<OffsetFetchRequestTopic>>,
    }
    /// Partitions of a topic.
    pub struct OffsetFetchRequestTopic {
        [(..=9)] name: StrBytes,
        [(10..)] topic_id: Uuid,
        partition_indexes: Vec<i32>,
    }
    /// The answer to an [`OffsetFetchRequest`].
    pub struct OffsetFetchResponse {
        [(3..)] throttle_time_ms: i32,
        [(..=7)] topics: Vec<OffsetFetchResponseTopic>,
        [(2..=7)] error_code: i16,
        [(8..)] groups: Vec<OffsetFetchResponseGroup>,
        [(6..)] @HIDDEN_TOPICS_TAG hides_topics: bool,
    }
    /// The offsets of a group.
    pub struct OffsetFetchResponseGroup {
        group_id: StrBytes,
        topics: Vec<OffsetFetchResponseTopic>,
        error_code: i16,
    }
    /// The offsets of a topic.
    pub struct OffsetFetchResponseTopic {
        [(..=9)] name: StrBytes,
        [(10..)] topic_id: Uuid,
        partitions: Vec<OffsetFetchResponsePartition>,
    }
    /// The offset of a partition, -1 for none.
    pub struct OffsetFetchResponsePartition {
        partition_index: i32,
        committed_offset: i64,
        [(5..)] committed_leader_epoch: i32 = -1,
        metadata: Option<StrBytes>,
        error_code: i16,
    }
}

messages! {
    8 OffsetCommitRequest OffsetCommitResponse,
    9 OffsetFetchRequest OffsetFetchResponse,
    28 TxnOffsetCommitRequest TxnOffsetCommitResponse,
}

impl OffsetCommitRequest {
    /// As [`decode_request`], but in one pass, because this decoder applies the guard's limits itself.
    ///
    /// # Errors
    /// As [`decode_request`].
    pub fn parse(version: i16, body: Bytes) -> Result<Self, CodecError> {
        const KEY: i16 = 8;
        let flexible = served(KEY, version)?.is_flexible(version);
        let read = Reader::shared(&body, version, flexible).untrusted().get("message");
        // The guard names the field that is wrong.
        read.or_else(|_| decode_request(KEY, version, body))
    }
}

/// Topics as in OffsetCommit, which have their fields in other versions of TxnOffsetCommit.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct InTransaction<T>(pub Vec<T>);

/// The version of OffsetCommit that has the same fields of topics.
fn as_offset_commit(version: i16) -> i16 {
    match version {
        ..=1 => 2,
        2..=5 => 6,
        6.. => 10,
    }
}

impl<T: Field> Field for InTransaction<T> {
    fn read(reader: &mut Reader<'_>, field: &'static str) -> Decoded<Self> {
        let version = reader.version;
        reader.version = as_offset_commit(version);
        let topics = reader.get(field);
        reader.version = version;
        topics.map(Self)
    }

    fn write(&self, writer: &mut Writer<'_>) -> Encoded {
        let version = as_offset_commit(writer.version);
        Writer { out: writer.out, version, flexible: writer.flexible }.put(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::super::encode_request;
    use super::*;

    #[test]
    fn one_pass_accepts_and_rejects_the_same_commits_as_the_guard_and_the_decoder() {
        let partition = OffsetCommitRequestPartition {
            committed_metadata: Some("é".into()),
            ..Default::default()
        };
        let topic =
            OffsetCommitRequestTopic { partitions: vec![partition; 2], ..Default::default() };
        let request = OffsetCommitRequest {
            group_id: "g".into(),
            topics: vec![topic; 2],
            ..Default::default()
        };
        for version in 0..=11 {
            let body = encode_request(version, &request).expect("encodes");
            assert_eq!(OffsetCommitRequest::parse(version, body.clone()).is_ok(), version <= 10);
            let changed = (0..body.len()).flat_map(|at| {
                [0, 1, 2, 0x7f, 0x80, 0xff]
                    .map(|byte| [&body[..at], &[byte], &body[at + 1..]].concat())
            });
            let truncated = (0..body.len()).map(|at| body[..at].to_vec());
            for body in changed.chain(truncated).map(Bytes::from) {
                let results = [
                    OffsetCommitRequest::parse(version, body.clone()),
                    decode_request(8, version, body),
                ];
                let [parsed, decoded] = results.map(|it| it.map_err(|error| error.to_string()));
                assert_eq!(parsed, decoded, "version {version}");
            }
        }
    }
}
