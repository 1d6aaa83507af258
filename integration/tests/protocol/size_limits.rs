//! Size limits apply to what is finally stored or sent.

use integration::harness::{Broker, Kind};
use integration::wire::batch::Batch;
use integration::wire::requests::{committed_of, fetch_request, text, topic_name};
use integration::wire::transactions::{Generation, Transactional};
use integration::wire::{create_topic, create_topic_with, unique};
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::{GroupId, OffsetCommitRequest, OffsetFetchRequest};
use protocol_compat::compression::{Codec, compress};

use super::connect;
use super::groups::coordinator;

/// A small batch with one record of this size.
fn gzipped(size: usize) -> Vec<u8> {
    let batch = Batch::value(&"x".repeat(size));
    let payload = compress(Codec::Gzip.into(), &batch.records_bytes()).expect("compresses");
    Batch { attributes: 1, payload: Some(payload), ..batch }.bytes()
}

#[test]
fn a_recompressed_batch_must_fit_the_message_and_segment_limits() {
    let mut client = connect();
    for (compression, max_bytes, size, code) in [
        ("producer", "1000", 100_000, 0),
        ("uncompressed", "1000", 900, 0),
        ("uncompressed", "1000", 1000, 10),
        ("snappy", "1000", 100_000, 10),
        ("uncompressed", "2000000", 1_100_000, 18),
    ] {
        let configs = [
            ("compression.type", compression),
            ("max.message.bytes", max_bytes),
            ("segment.bytes", "1048576"),
        ];
        let topic = create_topic_with(&mut client, "recompressed", 1, &configs);
        assert_eq!(client.produce(&topic, 0, gzipped(size)).error_code, code, "{configs:?}");
        assert_eq!(client.list_offset(7, &topic, 0, -1).offset, i64::from(code == 0));
    }
}

#[test]
fn fetch_max_bytes_limits_the_sum_over_partitions() {
    let broker = Broker::start(&[("fetch.max.bytes", "1024")]);
    let mut client = broker.connect();
    let topic = create_topic(&mut client, "fetch-max", 3);
    let mut request = fetch_request(&topic, 0, 0);
    let first = request.topics[0].partitions.remove(0);
    let batch = Batch::value(&"x".repeat(400)).bytes();
    for partition in 0..3 {
        assert_eq!(client.produce(&topic, partition, batch.clone()).error_code, 0);
        request.topics[0].partitions.push(first.clone().with_partition(partition));
    }
    let partitions = client.call(12, &request).responses.remove(0).partitions;
    let sizes: Vec<_> =
        partitions.into_iter().map(|it| it.records.unwrap_or_default().len()).collect();
    assert_eq!(sizes, [batch.len(), batch.len(), 0]);
}

#[test]
fn an_offset_commit_must_fit_one_batch() {
    // Each record's key contains the group id.
    let group = unique(&"g".repeat(30_000));
    let mut client = coordinator(&group);
    let topic = create_topic(&mut client, "large-commit", 32);
    let group = GroupId(text(&group));
    for (count, code, stored) in [(32, 28, 0), (16, 0, 16)] {
        let partitions = (0..count).map(|index| {
            OffsetCommitRequestPartition::default()
                .with_partition_index(index)
                .with_committed_metadata(Some(text(&"m".repeat(4000))))
        });
        let topic = OffsetCommitRequestTopic::default()
            .with_name(topic_name(&topic))
            .with_partitions(partitions.collect());
        let request =
            OffsetCommitRequest::default().with_group_id(group.clone()).with_topics(vec![topic]);
        assert_eq!(client.call(8, &request).topics[0].partitions[0].error_code, code);
        let request = OffsetFetchRequest::default().with_group_id(group.clone()).with_topics(None);
        let topics = client.call(7, &request).topics;
        assert_eq!(topics.iter().map(|it| it.partitions.len()).sum::<usize>(), stored);
    }
}

#[test]
fn a_fetch_lists_the_aborted_transactions_of_the_returned_range() {
    let mut client = connect();
    // Two segments, so that both an index file and the active index are searched.
    let topic = create_topic_with(&mut client, "aborted", 1, &[("segment.bytes", "1048576")]);
    let mut producer = Transactional::new(&mut client, "aborted", Generation::Second);
    for _ in 0..20 {
        producer.write(&mut client, &topic, 0, &"x".repeat(100_000));
        producer.end(&mut client, false);
    }
    // Kafka rounds the end of the range up to an index entry.
    let slack = if Kind::selected() == Kind::Kafka { 2 } else { 0 };
    for (offset, max_bytes) in (0..40).flat_map(|at| [1, 150_000, 310_000].map(|max| (at, max))) {
        let mut request = fetch_request(&topic, 0, offset).with_isolation_level(1);
        request.topics[0].partitions[0].partition_max_bytes = max_bytes;
        let response = client.call(12, &request).responses.remove(0).partitions.remove(0);
        let (end, visible) = committed_of(&response, offset);
        assert!(end > offset && visible.is_empty(), "offset {offset}, {max_bytes} bytes");
        // Each transaction has one record and a marker.
        let overlapping: Vec<_> = (offset / 2 * 2..end).step_by(2).collect();
        let listed: Vec<_> =
            response.aborted_transactions.iter().flatten().map(|it| it.first_offset).collect();
        assert!(
            listed.starts_with(&overlapping) && listed.len() <= overlapping.len() + slack,
            "{listed:?} for offsets {offset}..{end}"
        );
    }
}
