//! The sizes of a replica in both tiers. Kafka's DescribeLogDirs has only the local one.

use std::collections::BTreeMap;

use bytes::Bytes;
use kafka_protocol::messages::describe_log_dirs_request::DescribableLogDirTopic;
use kafka_protocol::messages::{DescribeLogDirsRequest, DescribeLogDirsResponse};
use protocol_compat::private_tags;

use super::{Place, by_topic};

/// The size of a replica's log. Uploaded segments that are still on its disk count in both tiers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Sizes {
    /// The bytes on the broker's disk.
    pub local: u64,
    /// The bytes in remote storage. `None` unless the topic is tiered and the broker reports them.
    pub remote: Option<u64>,
}

impl Sizes {
    /// Kelda's tagged field of DescribeLogDirs, which other brokers ignore. It is empty in the
    /// request. Each tiered partition of the response then has its remote bytes as an INT64.
    pub const REMOTE_TAG: i32 = private_tags::REMOTE_SIZE.number;

    pub(super) fn request_all() -> DescribeLogDirsRequest {
        let request = DescribeLogDirsRequest::default().with_topics(None);
        request.with_unknown_tagged_field(Self::REMOTE_TAG, Bytes::new())
    }

    /// The request for the sizes of these partitions.
    pub fn request<'a>(places: impl IntoIterator<Item = &'a Place>) -> DescribeLogDirsRequest {
        let topics =
            by_topic(places.into_iter().map(|place| (place, place.1))).map(|(name, all)| {
                DescribableLogDirTopic::default().with_topic(name).with_partitions(all)
            });
        Self::request_all().with_topics(Some(topics.collect()))
    }

    /// The sizes of the current replicas in a response.
    #[must_use]
    pub fn of(response: &DescribeLogDirsResponse) -> BTreeMap<Place, Self> {
        let topics = response.results.iter().flat_map(|directory| &directory.topics);
        let replicas = topics.flat_map(|topic| {
            topic.partitions.iter().filter(|it| !it.is_future_key).map(|it| {
                let field = it.unknown_tagged_fields.get(&Self::REMOTE_TAG);
                let remote =
                    field.and_then(|it| i64::from_be_bytes(*it.first_chunk()?).try_into().ok());
                let local = it.partition_size.try_into().unwrap_or(0);
                ((topic.name.to_string(), it.partition_index), Self { local, remote })
            })
        });
        replicas.collect()
    }
}
