//! Classic groups: type 2, one record for a whole group.

use std::sync::Arc;

use bytes::Bytes;

use super::wire::{Reader, Writer};
use crate::shard::{CoordinatorRecord, ReplayError};

/// A member as the group's record keeps it.
#[derive(Clone, PartialEq, Eq, Debug)]
#[allow(missing_docs, reason = "named as Kafka's fields")]
pub struct MemberValue {
    pub member_id: Arc<str>,
    pub group_instance_id: Option<Arc<str>>,
    pub client_id: Arc<str>,
    pub client_host: Arc<str>,
    pub rebalance_timeout_ms: i32,
    pub session_timeout_ms: i32,
    pub subscription: Bytes,
    pub assignment: Bytes,
}

/// A classic group as its record keeps it.
#[derive(Clone, PartialEq, Eq, Debug)]
#[allow(missing_docs, reason = "named as Kafka's fields")]
pub struct GroupValue {
    pub protocol_type: Arc<str>,
    pub generation: i32,
    pub protocol: Option<Arc<str>>,
    pub leader: Option<Arc<str>>,
    pub current_state_timestamp: i64,
    pub members: Vec<MemberValue>,
}

/// Reads the value of a classic group, versions 0 to 4.
///
/// # Errors
/// Another version, or a value that is cut off.
pub(super) fn read_group(bytes: &[u8]) -> Result<GroupValue, ReplayError> {
    let (mut reader, version) = Reader::value(bytes, "a group", 4, 4)?;
    let value = GroupValue {
        protocol_type: reader.string()?,
        generation: reader.i32()?,
        protocol: reader.nullable_string()?,
        leader: reader.nullable_string()?,
        current_state_timestamp: if version >= 2 { reader.i64()? } else { -1 },
        members: reader.list(|reader| read_member(reader, version))?,
    };
    reader.tags(|_, _| Ok(()))?;
    Ok(value)
}

fn read_member(reader: &mut Reader<'_>, version: i16) -> Result<MemberValue, ReplayError> {
    let member_id = reader.string()?;
    let group_instance_id = if version >= 3 { reader.nullable_string()? } else { None };
    let client_id = reader.string()?;
    let client_host = reader.string()?;
    let rebalance = if version >= 1 { Some(reader.i32()?) } else { None };
    let session_timeout_ms = reader.i32()?;
    let member = MemberValue {
        member_id,
        group_instance_id,
        client_id,
        client_host,
        rebalance_timeout_ms: rebalance.unwrap_or(session_timeout_ms),
        session_timeout_ms,
        subscription: reader.bytes()?,
        assignment: reader.bytes()?,
    };
    reader.tags(|_, _| Ok(()))?;
    Ok(member)
}

/// The record of a classic group; `None` takes it away.
#[must_use]
pub fn group_record(group: &str, value: Option<&GroupValue>) -> CoordinatorRecord {
    let mut key = Writer::key(2);
    key.string(Some(group));
    CoordinatorRecord { key: key.finish(), value: value.map(|value| write(value).finish()) }
}

fn write(value: &GroupValue) -> Writer {
    let mut out = Writer::value(3, false);
    out.string(Some(&value.protocol_type));
    out.i32(value.generation);
    out.string(value.protocol.as_deref());
    out.string(value.leader.as_deref());
    out.i64(value.current_state_timestamp);
    out.list(value.members.iter(), |out, member| {
        out.string(Some(&member.member_id));
        out.string(member.group_instance_id.as_deref());
        out.string(Some(&member.client_id));
        out.string(Some(&member.client_host));
        out.i32(member.rebalance_timeout_ms);
        out.i32(member.session_timeout_ms);
        out.bytes(&member.subscription);
        out.bytes(&member.assignment);
    });
    out
}

#[cfg(test)]
mod tests {
    use super::super::{Record, read};
    use super::*;

    #[test]
    fn groups_come_back_and_no_cut_panics() {
        let group = GroupValue {
            protocol_type: "consumer".into(),
            generation: 4,
            protocol: Some("range".into()),
            leader: Some("m".into()),
            current_state_timestamp: 77,
            members: vec![MemberValue {
                member_id: "m".into(),
                group_instance_id: Some("i".into()),
                client_id: "c".into(),
                client_host: "/127.0.0.1".into(),
                rebalance_timeout_ms: 60_000,
                session_timeout_ms: 10_000,
                subscription: Bytes::from_static(b"sub"),
                assignment: Bytes::from_static(b"assigned"),
            }],
        };
        let record = group_record("g", Some(&group));
        let bytes = record.value.expect("value");
        let due = Record::Classic { group: "g".into(), value: Some(group) };
        assert_eq!(read(&record.key, Some(&bytes)).expect("a record"), due);
        for cut in 0..bytes.len() {
            assert!(read_group(&bytes[..cut]).is_err());
        }
    }
}
