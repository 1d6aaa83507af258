//! The last half hour of traffic and lag, which Kelda brokers keep for the web console.
//!
//! A query travels in a tagged field of DescribeCluster, as those of [`crate::report`] do. A broker
//! responds with its own points, and with its copies of some other brokers' points.

use bytes::{Buf, BufMut, Bytes};
use kafka_protocol::messages::{DescribeClusterRequest, DescribeClusterResponse};
use protocol_compat::private_tags;
use serde::{Deserialize, Serialize};

/// A [`Series`] as JSON in the request. The response has the [`Point`]s.
pub const SERIES_TAG: i32 = private_tags::SERIES.number;
/// Between brokers: a request for copies of their points. Needs CLUSTER_ACTION.
pub const COPIES_TAG: i32 = private_tags::COPIES.number;
/// The most topics in a [`Series::Lag`].
pub const TOPICS_MAX: usize = 256;
/// The time between two points of a topic or a group. Their times are multiples of it.
pub const STEP_MS: i64 = 15_000;
/// The most values in a point.
const VALUES_MAX: usize = 7;

/// What a plot shows.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Series {
    /// The values of a [`crate::report::Sample`], in their order. Needs DESCRIBE on the cluster.
    Brokers,
    /// Records in, bytes in and bytes out per second. Needs DESCRIBE on the topic.
    Topic(String),
    /// The lag of a group in records, summed over topics. Needs DESCRIBE on the group and the topics.
    Lag(String, Vec<String>),
}

/// What one broker measured at one time.
#[derive(Clone, PartialEq, Debug)]
pub struct Point {
    /// The id of the broker.
    pub broker: i32,
    /// Milliseconds since the epoch.
    pub at_ms: i64,
    /// NaN where a value is unknown.
    pub values: Vec<f32>,
}

impl Series {
    /// The request for this series.
    #[must_use]
    pub fn request(&self) -> DescribeClusterRequest {
        let json = serde_json::to_vec(self).unwrap_or_default();
        DescribeClusterRequest::default().with_unknown_tagged_field(SERIES_TAG, json.into())
    }
}

impl Point {
    /// A point with at most seven values.
    #[must_use]
    pub fn new(broker: i32, at_ms: i64, values: &[f32]) -> Self {
        Self { broker, at_ms, values: values.iter().copied().take(VALUES_MAX).collect() }
    }

    /// The value of [`SERIES_TAG`] in a response.
    #[must_use]
    pub fn encode(points: &[Self]) -> Bytes {
        let mut out = Vec::new();
        for point in points {
            out.put_i32(point.broker);
            out.put_i64(point.at_ms);
            out.put_u8(point.values.len().try_into().unwrap_or(u8::MAX));
            point.values.iter().for_each(|value| out.put_f32(*value));
        }
        out.into()
    }

    /// The points of a response, or `None` if the broker denies or does not know the query.
    #[must_use]
    pub fn all_of(response: &DescribeClusterResponse) -> Option<Vec<Self>> {
        let mut bytes = &response.unknown_tagged_fields.get(&SERIES_TAG)?[..];
        let next = || {
            let (broker, at_ms) = (bytes.try_get_i32().ok()?, bytes.try_get_i64().ok()?);
            let values = (0..bytes.try_get_u8().ok()?).map(|_| bytes.try_get_f32().ok());
            Some(Self { broker, at_ms, values: values.collect::<Option<_>>()? })
        };
        Some(std::iter::from_fn(next).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn points_are_decoded_and_a_partial_one_is_ignored() {
        let points = [Point::new(1, 15_000, &[1.0, 2.0, 3.0]), Point::new(2, 30_000, &[4.0])];
        let decode = |bytes| {
            let response = DescribeClusterResponse::default();
            Point::all_of(&response.with_unknown_tagged_field(SERIES_TAG, bytes)).unwrap()
        };
        let bytes = Point::encode(&points);
        assert_eq!(decode(bytes.clone()), points);
        assert_eq!(decode(bytes.slice(..bytes.len() - 1)), points[..1]);
    }
}
