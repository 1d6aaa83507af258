//! Classic groups: type 2, one record for a whole group.

use std::sync::Arc;

use bytes::Bytes;
use protocol_compat::wire::{null_as_default, structures};

use crate::record_codec::{Read, encode_version, record, value_reader};
use crate::shard::CoordinatorRecord;

structures! {
    /// A member as the group's record keeps it.
    pub struct MemberValue {
        member_id: Arc<str>,
        [(3..)] group_instance_id: Option<Arc<str>>,
        client_id: Arc<str>,
        client_host: Arc<str>,
        [(1..)] rebalance_timeout_ms: i32,
        session_timeout_ms: i32,
        subscription: Bytes as null_as_default,
        assignment: Bytes as null_as_default,
    }
    /// A classic group as its record keeps it.
    pub struct GroupValue {
        protocol_type: Arc<str>,
        generation: i32,
        protocol: Option<Arc<str>>,
        leader: Option<Arc<str>>,
        [(2..)] current_state_timestamp: i64 = -1,
        members: Vec<MemberValue>,
    }
}

/// Reads the value of a classic group, versions 0 to 4.
///
/// # Errors
/// Another version, or a value that is cut off.
pub(super) fn read_group(bytes: &[u8]) -> Read<GroupValue> {
    let mut reader = value_reader(bytes, 4)?;
    let mut group: GroupValue = reader.get("value")?;
    if reader.version == 0 {
        for member in &mut group.members {
            member.rebalance_timeout_ms = member.session_timeout_ms;
        }
    }
    Ok(group)
}

/// The record of a classic group; `None` takes it away.
#[must_use]
pub fn group_record(group: &str, value: Option<&GroupValue>) -> CoordinatorRecord {
    record(2, group, None, value.map(|value| encode_version(3, false, value)))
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
