//! What a Kelda broker reports beyond Kafka's APIs: its activity, its health and group timelines.
//!
//! All travel in tagged fields of DescribeCluster. Other brokers ignore these fields, and so does
//! a Kelda broker if the ACLs deny the request.

use std::collections::BTreeMap;

use bytes::{Buf, BufMut, Bytes};
use kafka_protocol::messages::DescribeClusterRequest;
use protocol_compat::private_tags;

use crate::client::{Client, ClientError};

/// Empty in the request. The response has the [`Sample`]s. Needs DESCRIBE on the cluster.
pub const ACTIVITY_TAG: i32 = private_tags::ACTIVITY.number;
/// A group id in the request. The response has its timeline. Needs DESCRIBE on the group.
pub const TIMELINE_TAG: i32 = private_tags::TIMELINE.number;
/// Empty in the request. The response has the broker's [`health`]. Needs DESCRIBE on the cluster.
pub const HEALTH_TAG: i32 = private_tags::HEALTH.number;

/// A query about mirrors in the request, and its result in the response: see [`mirror`].
pub const MIRROR_TAG: i32 = private_tags::MIRROR.number;

/// The time between two samples. A sample's time is a multiple of it, on every broker.
pub const INTERVAL_MS: i64 = 5_000;
const SAMPLE_BYTES: usize = 8 + 7 * 4;

/// The activity of one broker during one interval.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Sample {
    /// The end of the interval, in milliseconds since the epoch.
    pub at_ms: i64,
    /// Records produced per second.
    pub records_in: f32,
    /// Bytes produced per second.
    pub bytes_in: f32,
    /// Bytes consumed per second.
    pub bytes_out: f32,
    /// The median and the 99th percentile of Produce requests. NaN without a request.
    pub produce_ms: [f32; 2],
    /// The same for the Fetch requests of consumers, including their wait for records.
    pub fetch_ms: [f32; 2],
}

/// The value of [`ACTIVITY_TAG`] in a response.
pub fn encode<'a>(samples: impl IntoIterator<Item = &'a Sample>) -> Bytes {
    let mut out = Vec::new();
    for it in samples {
        out.put_i64(it.at_ms);
        let rates = [it.records_in, it.bytes_in, it.bytes_out];
        rates.iter().chain(&it.produce_ms).chain(&it.fetch_ms).for_each(|it| out.put_f32(*it));
    }
    out.into()
}

fn decode(bytes: &[u8]) -> Vec<Sample> {
    let sample = |bytes: &[u8; SAMPLE_BYTES]| {
        let mut bytes = &bytes[..];
        Sample {
            at_ms: bytes.get_i64(),
            records_in: bytes.get_f32(),
            bytes_in: bytes.get_f32(),
            bytes_out: bytes.get_f32(),
            produce_ms: [bytes.get_f32(), bytes.get_f32()],
            fetch_ms: [bytes.get_f32(), bytes.get_f32()],
        }
    };
    bytes.as_chunks().0.iter().map(sample).collect()
}

/// Asks a broker for the status of its mirrors, which needs DESCRIBE on the cluster, or to check a
/// source, which needs ALTER. `None` if the broker denies or does not know the query.
///
/// # Errors
/// The request fails.
pub fn mirror(
    client: &mut Client,
    query: &serde_json::Value,
) -> Result<Option<serde_json::Value>, ClientError> {
    let json = call(client, MIRROR_TAG, query.to_string().into())?;
    Ok(json.and_then(|json| serde_json::from_slice(&json).ok()))
}

fn call(client: &mut Client, tag: i32, value: Bytes) -> Result<Option<Bytes>, ClientError> {
    let tags = BTreeMap::from([(tag, value)]);
    let request = DescribeClusterRequest::default().with_unknown_tagged_fields(tags);
    Ok(client.call(&request)?.unknown_tagged_fields.remove(&tag))
}

/// The samples of the connected broker, oldest first. `None` if the broker does not report them.
///
/// # Errors
/// As [`Client::call`].
pub fn activity(client: &mut Client) -> Result<Option<Vec<Sample>>, ClientError> {
    Ok(call(client, ACTIVITY_TAG, Bytes::new())?.map(|bytes| decode(&bytes)))
}

/// The timeline of a group that the connected broker coordinates, as the JSON of
/// `GET /groups/GROUP/timeline`. `None` if the broker reports no events.
///
/// # Errors
/// As [`Client::call`].
pub fn timeline(client: &mut Client, group: &str) -> Result<Option<Vec<u8>>, ClientError> {
    Ok(call(client, TIMELINE_TAG, Bytes::copy_from_slice(group.as_bytes()))?.map(Vec::from))
}

/// The problems and warnings of the connected broker, as the JSON of `GET /diagnosis`. `None` if
/// the broker does not report them.
///
/// # Errors
/// As [`Client::call`].
pub fn health(client: &mut Client) -> Result<Option<Vec<u8>>, ClientError> {
    Ok(call(client, HEALTH_TAG, Bytes::new())?.map(Vec::from))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn samples_are_decoded_and_a_partial_one_is_ignored() {
        let sample = Sample {
            at_ms: 5_000,
            records_in: 1.0,
            bytes_in: 2.0,
            bytes_out: 3.0,
            produce_ms: [4.0, 5.0],
            fetch_ms: [6.0, 7.0],
        };
        let bytes = encode(&[sample, sample]);
        assert_eq!(decode(&bytes), [sample, sample]);
        assert_eq!(decode(&bytes[..bytes.len() - 1]), [sample]);
    }
}
