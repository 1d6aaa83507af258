//! The JSON form of a manifest. The plugin rejects unknown fields, except inside
//! `remoteLogSegmentMetadata`.

use std::collections::BTreeMap;
use std::ops::Range;

use protocol_compat::ids::{BrokerId, LeaderEpoch, Offset, PartitionIndex};
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};

use super::Manifest;
use super::chunks::Chunks;
use crate::{EpochEntry, Error, Segment, State, TopicIdPartition};

const VERSION: &str = "1";

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Document {
    version: String,
    chunk_index: ChunkIndex,
    segment_indexes: SegmentIndexes,
    compression: bool,
    #[serde(skip_serializing)]
    encryption: Option<IgnoredAny>,
    #[serde(skip_serializing_if = "Option::is_none")]
    remote_log_segment_metadata: Option<Metadata>,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct ChunkIndex {
    r#type: String,
    original_chunk_size: u32,
    original_file_size: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    transformed_chunk_size: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    final_transformed_chunk_size: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    transformed_chunks: Option<String>,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct SegmentIndexes {
    offset: Part,
    timestamp: Part,
    producer_snapshot: Part,
    leader_epoch: Part,
    /// The plugin requires an explicit null.
    transaction: Option<Part>,
}

#[derive(Serialize, Deserialize, Default)]
struct Part {
    position: u32,
    size: u32,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Metadata {
    remote_log_segment_id: Id,
    start_offset: i64,
    end_offset: i64,
    max_timestamp_ms: i64,
    broker_id: i32,
    event_timestamp_ms: i64,
    segment_leader_epochs: BTreeMap<i32, i64>,
    #[serde(default)]
    txn_idx_empty: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    kelda_indexes_crc32c: Option<u32>,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Id {
    topic_id_partition: IdPartition,
    id: String,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct IdPartition {
    topic_id: String,
    topic_partition: NamedPartition,
}

#[derive(Serialize, Deserialize)]
struct NamedPartition {
    topic: String,
    partition: i32,
}

fn invalid(reason: impl ToString) -> Error {
    let reason: String = reason.to_string().chars().take(200).collect();
    Error::new(format!("invalid manifest: {reason}"))
}

pub(super) fn parse(object: &[u8]) -> Result<Manifest, Error> {
    let document: Document = serde_json::from_slice(object).map_err(invalid)?;
    if document.version != VERSION {
        return Err(invalid(format!("unsupported version {}", document.version)));
    }
    if document.encryption.is_some() {
        return Err(Error::new("the plugin encrypted this segment, and Kelda cannot decrypt it"));
    }
    let index = document.chunk_index;
    let (file_size, chunk_size) = (index.original_file_size, index.original_chunk_size);
    let chunks = match (document.compression, &index.transformed_chunks) {
        (false, _) => Chunks::plain(file_size, chunk_size),
        (true, Some(packed)) => Chunks::compressed(file_size, chunk_size, packed)?,
        (true, None) => return Err(invalid("a compressed segment needs a variable chunk index")),
    };
    let parts = document.segment_indexes;
    let transaction = parts.transaction.filter(|part| part.size > 0).unwrap_or_default();
    let txn_index_empty = transaction.size == 0;
    let indexes =
        [parts.offset, parts.timestamp, parts.producer_snapshot, parts.leader_epoch, transaction]
            .map(|it| u64::from(it.position)..u64::from(it.position) + u64::from(it.size));
    let metadata = document.remote_log_segment_metadata;
    Ok(Manifest {
        chunks,
        indexes,
        indexes_crc: metadata.as_ref().and_then(|it| it.kelda_indexes_crc32c),
        segment: metadata.map(|it| segment_of(it, file_size, txn_index_empty)).transpose()?,
    })
}

fn segment_of(
    metadata: Metadata,
    size: u32,
    txn_index_empty: bool,
) -> Result<(TopicIdPartition, Segment), Error> {
    let Id { topic_id_partition: IdPartition { topic_id, topic_partition }, id } =
        metadata.remote_log_segment_id;
    let partition = TopicIdPartition::new(
        topic_partition.topic,
        topic_id.parse().map_err(invalid)?,
        PartitionIndex(topic_partition.partition),
    );
    let entry =
        |(epoch, offset)| EpochEntry { epoch: LeaderEpoch(epoch), start_offset: Offset(offset) };
    let segment = Segment {
        id: id.parse().map_err(invalid)?,
        start_offset: Offset(metadata.start_offset),
        end_offset: Offset(metadata.end_offset),
        size,
        max_timestamp: metadata.max_timestamp_ms,
        epochs: metadata.segment_leader_epochs.into_iter().map(entry).collect(),
        txn_index_empty,
        broker: BrokerId(metadata.broker_id),
        event_timestamp: metadata.event_timestamp_ms,
        custom_metadata: None,
        state: State::CopyFinished,
    };
    segment.check()?;
    Ok((partition, segment))
}

pub(super) fn encode(manifest: &Manifest) -> Vec<u8> {
    let (file_size, chunk_size) = (manifest.chunks.file_size, manifest.chunks.chunk_size);
    let packed = manifest.chunks.packed();
    let is_fixed = packed.is_none();
    let final_size = file_size.checked_sub(1).map_or(0, |last| last % chunk_size + 1);
    let part =
        |it: Range<u64>| Part { position: it.start as u32, size: (it.end - it.start) as u32 };
    let [offset, timestamp, producer_snapshot, leader_epoch, transaction] =
        manifest.indexes.clone().map(part);
    let document = Document {
        version: VERSION.to_owned(),
        chunk_index: ChunkIndex {
            r#type: if is_fixed { "fixed" } else { "variable" }.to_owned(),
            original_chunk_size: chunk_size,
            original_file_size: file_size,
            transformed_chunk_size: is_fixed.then_some(chunk_size),
            final_transformed_chunk_size: is_fixed.then_some(final_size),
            transformed_chunks: packed,
        },
        segment_indexes: SegmentIndexes {
            offset,
            timestamp,
            producer_snapshot,
            leader_epoch,
            transaction: Some(transaction).filter(|part| part.size > 0),
        },
        compression: !is_fixed,
        encryption: None,
        remote_log_segment_metadata: manifest
            .segment()
            .map(|(partition, segment)| metadata_of(partition, segment, manifest.indexes_crc)),
    };
    serde_json::to_vec(&document).expect("the document has only strings, numbers and integer keys")
}

fn metadata_of(partition: &TopicIdPartition, segment: &Segment, crc: Option<u32>) -> Metadata {
    let topic_partition =
        NamedPartition { topic: partition.topic.to_string(), partition: partition.partition.0 };
    let topic_id_partition =
        IdPartition { topic_id: partition.topic_id.to_string(), topic_partition };
    let epochs = segment.epochs.iter().map(|it| (it.epoch.0, it.start_offset.0));
    Metadata {
        remote_log_segment_id: Id { topic_id_partition, id: segment.id.to_string() },
        start_offset: segment.start_offset.0,
        end_offset: segment.end_offset.0,
        max_timestamp_ms: segment.max_timestamp,
        broker_id: segment.broker.0,
        event_timestamp_ms: segment.event_timestamp,
        segment_leader_epochs: epochs.collect(),
        txn_idx_empty: segment.txn_index_empty,
        kelda_indexes_crc32c: crc,
    }
}
