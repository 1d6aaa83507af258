//! The bridge to the kafka-protocol crate, for every API but Produce and Fetch.

mod fields;
mod newer;
pub mod offsets;
mod older;
mod share;
pub mod share_offsets;
pub mod share_state;
pub mod streams;
pub mod txn_markers;

use bytes::{BufMut, Bytes, BytesMut};
use kafka_protocol::protocol::{Decodable, Encodable};

use crate::api_table::{self, API_VERSIONS, ApiRow};
use crate::guard::{self, GuardError};
use crate::wire::{Reader, length_prefixed};

pub use newer::{
    DeleteGroupsResponse, DescribeLogDirsResponse, UnregisterControllerRequest,
    UnregisterControllerResponse, cordoned_log_dirs, set_cordoned_log_dirs,
};
pub use older::{OffsetsBefore, OffsetsBeforeResponse, offsets_wanted};
pub use share::{ShareAcknowledgeResponse, ShareModes};

/// A message cannot be read or written.
#[derive(Debug, thiserror::Error)]
pub enum CodecError {
    /// The API, or this version of it, is not served.
    #[error("version {version} of API key {key} is not served")]
    NotServed {
        /// The key.
        key: i16,
        /// The version.
        version: i16,
    },
    /// A field that does not follow the schema.
    #[error("{0}")]
    Guard(#[from] GuardError),
    /// The crate refuses what the guard passed, or cannot write an answer.
    #[error("{0}")]
    Message(String),
    /// An answer larger than its length field can say.
    #[error("an answer of {0} bytes is too large")]
    TooLarge(usize),
}

fn served(key: i16, version: i16) -> Result<&'static ApiRow, CodecError> {
    api_table::find(key)
        .filter(|row| row.supports(version))
        .ok_or(CodecError::NotServed { key, version })
}

/// Reads the body of a request.
///
/// # Errors
/// An API or version that is not served, or a body that does not begin with a message of it.
pub fn decode_request<T: Decodable>(
    api_key: i16,
    version: i16,
    mut body: Bytes,
) -> Result<T, CodecError> {
    let row = served(api_key, version)?;
    body = guard::repair(api_key, version, body)?;
    if api_key == API_VERSIONS && version > row.request_max {
        body = without_expected_node(&body);
    }
    let body = share::without_modes(api_key, version, body);
    let mut body = newer::without_ack_when_committed(api_key, version, body);
    if version < row.crate_min {
        body = older::request(api_key, version, row.crate_min, &body).ok_or_else(not_rewritten)?;
    }
    T::decode(&mut body, version.clamp(row.crate_min, row.request_max))
        .map_err(|error| CodecError::Message(error.to_string()))
}

/// Writes the body of a request to another node.
///
/// # Errors
/// Fields that the version lacks.
pub fn encode_request<T: Encodable>(version: i16, request: &T) -> Result<Bytes, CodecError> {
    let mut out = BytesMut::new();
    request.encode(&mut out, version).map_err(|error| CodecError::Message(error.to_string()))?;
    Ok(out.freeze())
}

/// Reads the body of another node's answer. It is trusted no more than a client.
///
/// # Errors
/// A body that is not one message of it.
pub fn decode_answer<T: Decodable>(
    api_key: i16,
    version: i16,
    mut body: Bytes,
) -> Result<T, CodecError> {
    guard::check_answer(api_key, version, &body)?;
    T::decode(&mut body, version).map_err(|error| CodecError::Message(error.to_string()))
}

#[cold]
fn not_rewritten() -> CodecError {
    CodecError::Message("the body cannot be rewritten into another version".to_owned())
}

/// ApiVersions v5 without what it adds, [`ExpectedNode`], which stands between the last field of v4 and the tags. The body
/// has passed the guard.
fn without_expected_node(body: &Bytes) -> Bytes {
    let end = after_client_software(body).map_or(body.len(), |reader| reader.position());
    let mut cut = BytesMut::with_capacity(end + 1);
    cut.extend_from_slice(&body[..end]);
    cut.put_u8(0);
    cut.freeze()
}

/// The cluster and node that a client of ApiVersions v5 means to reach (KIP-1242).
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ExpectedNode {
    /// The cluster's id; `None` is null.
    pub cluster_id: Option<Bytes>,
    /// The node's id, -1 for none.
    pub node_id: i32,
}

impl ExpectedNode {
    /// Reads it from the body of a request of ApiVersions v5; `None` when the body is none.
    #[must_use]
    pub fn read(body: &Bytes) -> Option<Self> {
        let mut reader = after_client_software(body)?;
        Some(Self {
            cluster_id: reader.get("ClusterId").ok()?,
            node_id: reader.get("NodeId").ok()?,
        })
    }
}

/// A reader of an ApiVersions v5 request, positioned after the fields of version 4.
fn after_client_software(body: &Bytes) -> Option<Reader<'_>> {
    let mut reader = Reader::shared(body, 5, true);
    reader.nullable_bytes("ClientSoftwareName").ok()?;
    reader.nullable_bytes("ClientSoftwareVersion").ok()?;
    Some(reader)
}

/// Appends the frame of an answer to `out`: length, header, body. On errors `out` is as it was.
///
/// # Errors
/// An API or version that is not served; fields that the version lacks.
pub fn encode_response<T: Encodable>(
    api_key: i16,
    version: i16,
    correlation_id: i32,
    response: &T,
    out: &mut BytesMut,
) -> Result<(), CodecError> {
    let row = served(api_key, version)?;
    length_prefixed(out, CodecError::TooLarge, |out| {
        out.put_i32(correlation_id);
        if row.is_flexible(version) && api_key != API_VERSIONS {
            out.put_u8(0);
        }
        encode_body(row, version, response, out)
    })
}

fn encode_body<T: Encodable>(
    row: &ApiRow,
    version: i16,
    response: &T,
    out: &mut BytesMut,
) -> Result<(), CodecError> {
    let encode = |out: &mut BytesMut| {
        let version = version.clamp(row.crate_min, row.response_max);
        response.encode(out, version).map_err(|error| CodecError::Message(error.to_string()))
    };
    if version >= row.crate_min {
        return encode(out);
    }
    let mut newer = BytesMut::new();
    encode(&mut newer)?;
    let older = older::answer(row.key, row.crate_min, version, newer.freeze());
    out.extend_from_slice(&older.ok_or_else(not_rewritten)?);
    Ok(())
}

#[cfg(test)]
mod tests;
