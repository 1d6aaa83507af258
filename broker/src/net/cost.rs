//! Estimates the memory that handling a request needs, before the request is decoded.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use controller::MetadataImage;
use foldhash::fast::FixedState;
use protocol_compat::api_table::{self, Api, ApiSpec, ListenerKind};
use protocol_compat::guard;

use super::memory::{CHEAP_BYTES, FREE_BYTES};

/// An array element of a request: its decoded form, the handler's state and its response.
const ELEMENT_BYTES: usize = 512;
/// The largest value of one of Kelda's tagged fields of DescribeCluster. It fits a query of lag with
/// the longest names, and bounds what a caller without any ACL can make the broker parse.
pub(crate) const JSON_FIELD_BYTES_MAX: usize = 256 << 10;
/// The memory of parsed JSON for each of its bytes, if it consists of the smallest arrays.
const JSON_EXPANSION: usize = 40;
/// A shorter body is not worth counting.
const COUNTED_BYTES_MIN: usize = 256;
/// The structure of a response is about this many times as large as its encoding.
const RESPONSE_EXPANSION: usize = 8;
/// The encoded size of a partition with three replicas, and of a topic, in a Metadata response.
const METADATA_PARTITION_BYTES: usize = 48;
const METADATA_TOPIC_BYTES: usize = 64;
/// The most that a Fetch response of the formats before record batches holds in memory.
const DOWN_CONVERTED_BYTES: usize = 4 << 20;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Cost {
    /// The part of `decoded_bytes` that the request's elements cause.
    pub(crate) element_bytes: usize,
    pub(crate) decoded_bytes: usize,
    pub(crate) response_bytes: usize,
    /// The request may wait for records, so it must not reserve its response meanwhile.
    pub(crate) may_wait: bool,
}

/// Recent response sizes of the APIs whose responses grow with the cluster, not with the request.
#[derive(Debug)]
pub(crate) struct Costs(HashMap<i16, AtomicUsize, FixedState>);

impl Default for Costs {
    fn default() -> Self {
        let specs =
            (0..=i16::from(u8::MAX)).filter_map(|key| api_table::served(ListenerKind::Broker, key));
        let reports = specs.filter(|spec| is_report(spec));
        Self(reports.map(|spec| (spec.wire.key, AtomicUsize::new(0))).collect())
    }
}

fn is_report(spec: &ApiSpec) -> bool {
    let name = spec.wire.name;
    matches!(spec.api, Api::Metadata | Api::OffsetFetch)
        || name.contains("Describe")
        || name.starts_with("List") && spec.api != Api::ListOffsets
}

impl Costs {
    pub(crate) fn estimate(
        &self,
        spec: &ApiSpec,
        version: i16,
        body: &[u8],
        image: impl FnOnce() -> Arc<MetadataImage>,
    ) -> Cost {
        let uncounted = if spec.api == Api::Produce { FREE_BYTES } else { COUNTED_BYTES_MIN };
        let element_bytes = if body.len() > uncounted {
            guard::elements(spec.wire.key, version, body) * ELEMENT_BYTES
        } else {
            0
        };
        // Kelda's tagged fields of this request hold JSON.
        let parsed_bytes = if spec.api == Api::DescribeCluster {
            body.len().min(JSON_FIELD_BYTES_MAX) * JSON_EXPANSION
        } else {
            0
        };
        let mut cost =
            Cost { element_bytes, decoded_bytes: element_bytes + parsed_bytes, ..Cost::default() };
        let response_bytes = match spec.api {
            Api::Fetch if version < 4 => {
                return Cost { response_bytes: DOWN_CONVERTED_BYTES, may_wait: true, ..cost };
            }
            Api::Produce | Api::Fetch => return cost,
            Api::Metadata if asks_for_all_topics(spec, version, body) => {
                let image = image();
                let topics = image.topics().iter();
                topics
                    .map(|it| {
                        METADATA_TOPIC_BYTES + it.partition_count() * METADATA_PARTITION_BYTES
                    })
                    .sum()
            }
            _ => self.0.get(&spec.wire.key).map_or(0, |recent| recent.load(Ordering::Relaxed)),
        };
        if response_bytes > CHEAP_BYTES {
            cost.response_bytes = response_bytes;
            cost.decoded_bytes += response_bytes * RESPONSE_EXPANSION;
        }
        cost
    }

    /// Records the size of a response. The estimate rises at once, and halves with each smaller
    /// response until it no longer matters.
    pub(crate) fn record(&self, api_key: i16, response_bytes: usize) {
        let Some(recent) = self.0.get(&api_key) else { return };
        let before = recent.load(Ordering::Relaxed);
        if before.max(response_bytes) > CHEAP_BYTES {
            recent.store(response_bytes.max(before / 2), Ordering::Relaxed);
        }
    }
}

/// Whether the topics of a Metadata request are null, or empty in version 0.
fn asks_for_all_topics(spec: &ApiSpec, version: i16, body: &[u8]) -> bool {
    match version {
        0 => body.starts_with(&[0; 4]),
        _ if spec.wire.is_flexible(version) => body.starts_with(&[0]),
        _ => body.starts_with(&[0xff; 4]),
    }
}
