//! ShareFetch v1 to v2: encoder of answers into chunks, as that of Fetch.

use bytes::BufMut;
use kafka_protocol::protocol::StrBytes;

use super::fetch_response::{Chunk, Frame};
use super::{CurrentLeader, EncodeError, NodeEndpoint};
use crate::error_code::ErrorCode;
use crate::ids::{PartitionIndex, TopicId};
use crate::wire::Writer;

/// Records that the consumer has now.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct AcquiredRecords {
    /// The first.
    pub first_offset: i64,
    /// The last.
    pub last_offset: i64,
    /// How often they were given.
    pub delivery_count: i16,
}

/// The answer for one partition.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SharePartitionResponse {
    /// The partition.
    pub partition: PartitionIndex,
    /// The outcome of reading.
    pub error_code: ErrorCode,
    /// The outcome of the acknowledgements.
    pub acknowledge_error_code: ErrorCode,
    /// What was wrong with them.
    pub acknowledge_error_message: Option<StrBytes>,
    /// Who leads the partition, where that is another than the client thinks.
    pub current_leader: Option<CurrentLeader>,
    /// Bytes of the records that the caller sends in place of [`Chunk::Records`].
    pub records_size_bytes: u32,
    /// Which of these records are the consumer's.
    pub acquired: Vec<AcquiredRecords>,
}

/// A ShareFetch answer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ShareFetchResponse {
    /// How long the client was or must be throttled, in milliseconds.
    pub throttle_time_ms: i32,
    /// The outcome as a whole.
    pub error_code: ErrorCode,
    /// How long the consumer may have the records, in milliseconds.
    pub lock_timeout_ms: i32,
    /// Topics, each with its partitions.
    pub topics: Vec<(TopicId, Vec<SharePartitionResponse>)>,
    /// Where the leaders named by `current_leader` are.
    pub node_endpoints: Vec<NodeEndpoint>,
}

/// The whole frame of an answer in pieces: length, header, body. [`Chunk::Records`] counts the partitions of all topics.
///
/// # Errors
/// See [`EncodeError`].
pub fn encode(
    correlation_id: i32,
    response: &ShareFetchResponse,
) -> Result<Vec<Chunk>, EncodeError> {
    let count: usize = response.topics.iter().map(|(_, partitions)| partitions.len()).sum();
    let mut frame = Frame::new(correlation_id, 64 + 96 * count);
    frame.out.put_u8(0);
    frame.out.put_i32(response.throttle_time_ms);
    frame.out.put_i16(response.error_code as i16);
    let mut writer = Writer::new(&mut frame.out, true);
    writer.string(None)?;
    writer.out.put_i32(response.lock_timeout_ms);
    writer.count(Some(response.topics.len()))?;
    let mut at = 0;
    for (topic, partitions) in &response.topics {
        frame.out.extend_from_slice(topic.0.as_bytes());
        Writer::new(&mut frame.out, true).count(Some(partitions.len()))?;
        for partition in partitions {
            put_partition(&mut frame, at, partition)?;
            at += 1;
        }
        frame.out.put_u8(0);
    }
    let mut writer = Writer::new(&mut frame.out, true);
    writer.count(Some(response.node_endpoints.len()))?;
    for endpoint in &response.node_endpoints {
        endpoint.write(&mut writer)?;
    }
    writer.tag_count(0);
    frame.finish()
}

fn put_partition(
    frame: &mut Frame,
    at: usize,
    partition: &SharePartitionResponse,
) -> Result<(), EncodeError> {
    frame.out.put_i32(partition.partition.0);
    frame.out.put_i16(partition.error_code as i16);
    let mut writer = Writer::new(&mut frame.out, true);
    writer.string(None)?;
    writer.out.put_i16(partition.acknowledge_error_code as i16);
    writer.string(partition.acknowledge_error_message.as_deref())?;
    let leader = partition.current_leader;
    writer.out.put_i32(leader.map_or(0, |leader| leader.leader_id.0));
    writer.out.put_i32(leader.map_or(0, |leader| leader.leader_epoch.0));
    writer.tag_count(0);
    frame.records(true, Some(partition.records_size_bytes), at)?;
    let mut writer = Writer::new(&mut frame.out, true);
    writer.count(Some(partition.acquired.len()))?;
    for acquired in &partition.acquired {
        writer.out.put_i64(acquired.first_offset);
        writer.out.put_i64(acquired.last_offset);
        writer.out.put_i16(acquired.delivery_count);
        writer.tag_count(0);
    }
    writer.tag_count(0);
    Ok(())
}

#[cfg(test)]
mod tests {
    use bytes::{Buf, BytesMut};
    use kafka_protocol::messages as m;
    use kafka_protocol::protocol::Decodable;

    use super::*;
    use crate::ids::{BrokerId, LeaderEpoch, Uuid};

    #[test]
    fn the_protocol_crate_reads_what_is_written() {
        let partition = |index, size| SharePartitionResponse {
            partition: PartitionIndex(index),
            error_code: ErrorCode::None,
            acknowledge_error_code: ErrorCode::InvalidRecordState,
            acknowledge_error_message: Some("why".into()),
            current_leader: Some(CurrentLeader {
                leader_id: BrokerId(4),
                leader_epoch: LeaderEpoch(5),
            }),
            records_size_bytes: size,
            acquired: vec![AcquiredRecords { first_offset: 1, last_offset: 2, delivery_count: 3 }],
        };
        let topic = TopicId(Uuid::from_u128(9));
        let endpoint =
            NodeEndpoint { node_id: BrokerId(4), host: "h".into(), port: 9092, rack: None };
        let response = ShareFetchResponse {
            throttle_time_ms: 1,
            error_code: ErrorCode::None,
            lock_timeout_ms: 30_000,
            topics: vec![(topic, vec![partition(0, 0), partition(1, 3)])],
            node_endpoints: vec![endpoint],
        };
        let mut bytes = BytesMut::new();
        for chunk in encode(7, &response).expect("an answer") {
            match chunk {
                Chunk::Bytes(part) => bytes.extend_from_slice(&part),
                Chunk::Records(at) => {
                    assert_eq!(at, 1);
                    bytes.extend_from_slice(b"abc");
                }
            }
        }
        let mut bytes = bytes.freeze();
        assert_eq!(bytes.get_i32(), i32::try_from(bytes.len()).expect("small"));
        assert_eq!((bytes.get_i32(), bytes.get_u8()), (7, 0));
        let read = m::ShareFetchResponse::decode(&mut bytes, 1).expect("readable");
        assert!(bytes.is_empty());
        assert_eq!((read.throttle_time_ms, read.acquisition_lock_timeout_ms), (1, 30_000));
        let parts = &read.responses[0].partitions;
        assert_eq!(parts[0].records.as_deref(), Some(&b""[..]));
        assert_eq!(parts[1].records.as_deref(), Some(&b"abc"[..]));
        assert_eq!(parts[1].acquired_records[0].delivery_count, 3);
        assert_eq!(
            (parts[1].acknowledge_error_code, parts[1].current_leader.leader_epoch),
            (121, 5)
        );
        assert_eq!(read.node_endpoints[0].port, 9092);
    }
}
