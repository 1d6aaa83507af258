//! The newest versions of messages that the kafka-protocol crate does not know, bridged to those that it does: each differs
//! from the version before by one field. And the messages that it does not know at all.

use bytes::{Bytes, BytesMut};
use kafka_protocol::messages as m;
use kafka_protocol::protocol::buf::ByteBufMut;
use kafka_protocol::protocol::{Encodable, StrBytes};

use super::fields::body;
use crate::guard;
use crate::ids::Uuid;
use crate::wire::{Field, Reader, Writer, structures};

/// AddRaftVoter v1 without the switch that it adds, whether the answer waits for the new voter set (KIP-1186).
pub(super) fn without_ack_when_committed(api_key: i16, version: i16, body: Bytes) -> Bytes {
    if (api_key, version) != (80, 1) {
        return body;
    }
    let places = guard::places(api_key, version, &body, "AckWhenCommitted").unwrap_or_default();
    let Some(&at) = places.first() else { return body };
    let mut cut = BytesMut::from(&body[..at]);
    cut.extend_from_slice(&body[at + 1..]);
    cut.freeze()
}

pub(super) type Outcome<T> = Result<T, anyhow::Error>;

/// DeleteGroups with the messages of version 3 (KIP-1043), one for each result.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct DeleteGroupsResponse {
    /// The fields of version 2.
    pub response: m::DeleteGroupsResponse,
    /// What went wrong; `None` where nothing did.
    pub messages: Vec<Option<StrBytes>>,
}

impl Encodable for DeleteGroupsResponse {
    fn encode<B: ByteBufMut>(&self, out: &mut B, version: i16) -> Outcome<()> {
        if version < 3 {
            return self.response.encode(out, version);
        }
        out.put_i32(self.response.throttle_time_ms);
        put_extended(out, &self.response.results, 2, &self.messages)?;
        out.put_u8(0);
        Ok(())
    }

    fn compute_size(&self, version: i16) -> Outcome<usize> {
        size_of(self, version)
    }
}

/// DescribeLogDirs with what version 5 says of each directory (KIP-1066).
#[derive(Clone, PartialEq, Debug, Default)]
pub struct DescribeLogDirsResponse {
    /// The fields of version 4.
    pub response: m::DescribeLogDirsResponse,
    /// Directories, by their place, that take no new partitions.
    pub cordoned: Vec<bool>,
}

impl Encodable for DescribeLogDirsResponse {
    fn encode<B: ByteBufMut>(&self, out: &mut B, version: i16) -> Outcome<()> {
        if version < 5 {
            return self.response.encode(out, version);
        }
        out.put_i32(self.response.throttle_time_ms);
        out.put_i16(self.response.error_code);
        put_extended(out, &self.response.results, 4, &self.cordoned)?;
        out.put_u8(0);
        Ok(())
    }

    fn compute_size(&self, version: i16) -> Outcome<usize> {
        size_of(self, version)
    }
}

/// The directories that a BrokerHeartbeat says take no new partitions, from version 2 on (KIP-1066); `None` where it does not say.
#[must_use]
pub fn cordoned_log_dirs(request: &m::BrokerHeartbeatRequest) -> Option<Vec<Uuid>> {
    let mut reader = Reader::new(request.unknown_tagged_fields.get(&1)?, 0, true);
    reader.get("CordonedLogDirs").ok().filter(|_| reader.end().is_ok())
}

/// Sets the field that [`cordoned_log_dirs`] reads. The request must then be sent as version 2.
pub fn set_cordoned_log_dirs(request: &mut m::BrokerHeartbeatRequest, directories: &[Uuid]) {
    let mut field = BytesMut::new();
    if Writer::new(&mut field, true).put(&directories.to_vec()).is_ok() {
        request.unknown_tagged_fields.insert(1, field.freeze());
    }
}

structures! {
    /// UnregisterController (KIP-1174), version 0.
    pub struct UnregisterControllerRequest {
        controller_id: i32,
    }
    /// The response to an [`UnregisterControllerRequest`].
    pub struct UnregisterControllerResponse {
        throttle_time_ms: i32,
        error_code: i16,
        error_message: Option<StrBytes>,
    }
}

body!(94 UnregisterControllerRequest);
body!(94 UnregisterControllerResponse);

/// Writes an array of structures in the crate's newest `version`, each extended by its element of
/// `added`, or by the default if `added` is shorter.
fn put_extended<T: Field + Default>(
    out: &mut impl ByteBufMut,
    structures: &[impl Encodable],
    version: i16,
    added: &[T],
) -> Outcome<()> {
    let (mut bytes, default) = (BytesMut::new(), T::default());
    let mut writer = Writer::new(&mut bytes, true);
    writer.count(Some(structures.len()))?;
    for (at, structure) in structures.iter().enumerate() {
        structure.encode(writer.out, version)?;
        // The added field goes before the count of tagged fields.
        anyhow::ensure!(writer.out.last() == Some(&0), "unexpected tagged fields");
        writer.out.truncate(writer.out.len() - 1);
        writer.put(added.get(at).unwrap_or(&default))?;
        writer.tag_count(0);
    }
    out.put_slice(&bytes);
    Ok(())
}

pub(super) fn size_of<T: Encodable>(message: &T, version: i16) -> Outcome<usize> {
    let mut bytes = BytesMut::new();
    message.encode(&mut bytes, version)?;
    Ok(bytes.len())
}
