//! WriteTxnMarkers (27) with the `transaction.version` of version 2 (KIP-1228). Names are Kafka's.

use bytes::Bytes;
use kafka_protocol::protocol::StrBytes;

use super::fields::messages;
use crate::private_tags;
use crate::wire::structures;

const TRANSACTION_TAG: u32 = private_tags::TRANSACTION.number.cast_unsigned();
const CUT_TAG: u32 = private_tags::CUT.number.cast_unsigned();

structures! {
    /// A request of key 27.
    pub struct WriteTxnMarkersRequest {
        markers: Vec<WritableTxnMarker>,
    }
    /// How a producer's transaction ended, and where to write it.
    pub struct WritableTxnMarker {
        producer_id: i64,
        producer_epoch: i16,
        transaction_result: bool,
        topics: Vec<WritableTxnMarkerTopic>,
        coordinator_epoch: i32,
        [(2..)] transaction_version: i8,
    }
    /// Partitions of a topic.
    pub struct WritableTxnMarkerTopic {
        name: StrBytes,
        partition_indexes: Vec<i32>,
    }
    /// The answer to a [`WriteTxnMarkersRequest`].
    pub struct WriteTxnMarkersResponse {
        markers: Vec<WritableTxnMarkerResult>,
    }
    /// What became of a marker.
    pub struct WritableTxnMarkerResult {
        producer_id: i64,
        topics: Vec<WritableTxnMarkerTopicResult>,
    }
    /// In a topic.
    pub struct WritableTxnMarkerTopicResult {
        name: StrBytes,
        partitions: Vec<WritableTxnMarkerPartitionResult>,
    }
    /// In a partition.
    pub struct WritableTxnMarkerPartitionResult {
        partition_index: i32,
        error_code: i16,
    }

    /// A [`WriteTxnMarkersRequest`] with Kelda's own tagged fields, which Kafka ignores.
    pub struct TaggedMarkersRequest {
        markers: Vec<WritableTxnMarker>,
        /// The id of the coordinator's core, and that core's number for the transaction.
        @TRANSACTION_TAG transaction: (i64, i64),
        /// A step of a cut of the backup.
        @CUT_TAG cut: Bytes,
    }
    /// The response to a [`TaggedMarkersRequest`].
    pub struct TaggedMarkersResponse {
        markers: Vec<WritableTxnMarkerResult>,
        @CUT_TAG cut: Bytes,
    }
}

messages! {
    27 WriteTxnMarkersRequest WriteTxnMarkersResponse,
    27 TaggedMarkersRequest TaggedMarkersResponse,
}
