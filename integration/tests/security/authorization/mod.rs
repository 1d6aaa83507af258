//! Authorization: the responses of Kelda and Apache Kafka under the same ACLs, and Kelda's
//! enforcement over time and across nodes.

mod acls;
mod enforcement;
mod fixture;
mod kafka;
mod node;
mod probes;
mod revocation;

// The differential test's JSON codec, which uses Kafka's own schemas.
#[path = "../../interop/differential/codec.rs"]
mod codec;
#[allow(dead_code, reason = "shared with the differential test")]
#[path = "../../interop/differential/compare.rs"]
mod compare;
#[allow(dead_code, reason = "shared with the differential test")]
#[path = "../../interop/differential/normalise.rs"]
mod normalise;
#[allow(dead_code, reason = "shared with the differential test")]
#[path = "../../interop/differential/records.rs"]
mod records;
#[path = "../../interop/differential/schema.rs"]
mod schema;

use serde_json::Value;

/// The elements of an array, or none for any other value.
fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

/// An integer, or -1 for any other value.
fn int(value: &Value) -> i64 {
    value.as_i64().unwrap_or(-1)
}
