//! What a retention check would delete under other limits. Only a broker knows the segments.
//!
//! The request and the response are a tagged field of DescribeLogDirs, which other brokers ignore.
//! Each has two INT64 values, of which a negative one is absent.

use std::collections::BTreeMap;

use bytes::Bytes;
use kafka_protocol::messages::{DescribeLogDirsRequest, DescribeLogDirsResponse};
use protocol_compat::private_tags::RETENTION_FORECAST;

use crate::admin::{Place, Sizes};

/// The values of `retention.ms` and `retention.bytes`. `None` is no limit.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Limits {
    /// The age in milliseconds.
    pub ms: Option<i64>,
    /// The size in bytes.
    pub bytes: Option<u64>,
}

/// A replica's log after a retention check.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Forecast {
    /// The log start offset.
    pub start: i64,
    /// The time from which the age of the first segment counts. `None` for an empty log.
    pub newest_ms: Option<i64>,
}

fn field(values: [Option<i64>; 2]) -> (i32, Bytes) {
    let bytes = values.map(|it| it.unwrap_or(-1).to_be_bytes());
    (RETENTION_FORECAST.number, bytes.concat().into())
}

fn values(fields: &BTreeMap<i32, Bytes>) -> Option<[Option<i64>; 2]> {
    let (first, rest) = fields.get(&RETENTION_FORECAST.number)?.split_first_chunk()?;
    Some([first, rest.first_chunk()?].map(|it| Some(i64::from_be_bytes(*it)).filter(|it| *it >= 0)))
}

impl Limits {
    /// The limits for which a request wants forecasts.
    #[must_use]
    pub fn of(request: &DescribeLogDirsRequest) -> Option<Self> {
        let [ms, bytes] = values(&request.unknown_tagged_fields)?;
        Some(Self { ms, bytes: bytes.map(i64::cast_unsigned) })
    }

    /// The request for the sizes and the forecasts of these partitions.
    pub(super) fn request(self, places: &[&Place]) -> DescribeLogDirsRequest {
        let (tag, bytes) = field([self.ms, self.bytes.and_then(|it| it.try_into().ok())]);
        Sizes::request(places.iter().copied()).with_unknown_tagged_field(tag, bytes)
    }
}

impl Forecast {
    /// The tagged field of a partition in the response.
    #[must_use]
    pub fn field(self) -> (i32, Bytes) {
        field([Some(self.start), self.newest_ms])
    }

    pub(super) fn all_of(response: &DescribeLogDirsResponse) -> BTreeMap<Place, Self> {
        let topics = response.results.iter().flat_map(|directory| &directory.topics);
        let replicas = topics.flat_map(|topic| {
            topic.partitions.iter().filter_map(|it| {
                let [start, newest_ms] = values(&it.unknown_tagged_fields)?;
                let place = (topic.name.to_string(), it.partition_index);
                Some((place, Self { start: start?, newest_ms }))
            })
        });
        replicas.collect()
    }
}
