//! Records of control batches: the quorum's own, and the first and last of a snapshot.

use protocol_compat::ids::{BrokerId, DirectoryId, Uuid};
use protocol_compat::wire::{self, Reader, layout, structures};

use super::{RecordError, check_complete};

/// One control record of the metadata log or of a snapshot.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum ControlRecord {
    /// A leader opens its epoch.
    LeaderChange { leader: BrokerId, voters: Vec<BrokerId>, granted: Vec<BrokerId> },
    /// First record of a snapshot.
    SnapshotHeader { last_contained_log_timestamp_ms: i64 },
    /// Last record of a snapshot.
    SnapshotFooter,
    /// Level of `kraft.version`.
    KRaftVersion(i16),
    /// The voter set.
    Voters(Vec<Voter>),
}

/// A member of the voter set.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Voter {
    pub(crate) id: BrokerId,
    pub(crate) directory: DirectoryId,
    /// Listener name, host, port.
    pub(crate) endpoints: Vec<(String, String, u16)>,
    /// Levels of `kraft.version` that it supports.
    pub(crate) kraft_versions: (i16, i16),
}

layout! {
    Voter {
        id: BrokerId,
        directory: DirectoryId,
        endpoints: Vec<(String, String, u16)>,
        kraft_versions: (i16, i16),
    }
}

structures! {
    struct LeaderChangeVoter {
        id: BrokerId,
        [(1..)] directory: Uuid,
    }
}

const LEADER_CHANGE: i16 = 2;
const SNAPSHOT_HEADER: i16 = 3;
const SNAPSHOT_FOOTER: i16 = 4;
const KRAFT_VERSION: i16 = 5;
const VOTERS: i16 = 6;

impl ControlRecord {
    /// Key and value.
    pub(crate) fn encode(&self) -> (Vec<u8>, Vec<u8>) {
        let kind = match self {
            Self::LeaderChange { .. } => LEADER_CHANGE,
            Self::SnapshotHeader { .. } => SNAPSHOT_HEADER,
            Self::SnapshotFooter => SNAPSHOT_FOOTER,
            Self::KRaftVersion(_) => KRAFT_VERSION,
            Self::Voters(_) => VOTERS,
        };
        let version = 0_i16;
        let value = wire::encode(version, true, |writer| {
            writer.put(&version)?;
            match self {
                Self::LeaderChange { leader, voters, granted } => {
                    writer.put(leader)?;
                    let voter = |&id| LeaderChangeVoter { id, directory: Uuid::nil() };
                    for ids in [voters, granted] {
                        writer.put(&ids.iter().map(voter).collect::<Vec<_>>())?;
                    }
                }
                Self::SnapshotHeader { last_contained_log_timestamp_ms: ms } => writer.put(ms)?,
                Self::SnapshotFooter => {}
                Self::KRaftVersion(level) => writer.put(level)?,
                Self::Voters(voters) => writer.put(voters)?,
            }
            writer.tag_count(0);
            Ok(())
        });
        ([version.to_be_bytes(), kind.to_be_bytes()].concat(), value.into())
    }

    /// Reads key and value.
    pub(crate) fn decode(key: &[u8], value: &[u8]) -> Result<Self, RecordError> {
        let (_version, kind): (i16, i16) = Reader::new(key, 0, false).get("key")?;
        let mut reader = Reader::new(value, 0, true);
        let version = reader.get("version")?;
        let newest = if kind == LEADER_CHANGE { 1 } else { 0 };
        if !(0..=newest).contains(&version) {
            return Err(RecordError::UnknownVersion { api_key: kind, version });
        }
        reader.version = version;
        let ids = |voters: Vec<LeaderChangeVoter>| voters.iter().map(|voter| voter.id).collect();
        let record = match kind {
            LEADER_CHANGE => Self::LeaderChange {
                leader: reader.get("leader")?,
                voters: ids(reader.get("voters")?),
                granted: ids(reader.get("granting voters")?),
            },
            SNAPSHOT_HEADER => {
                Self::SnapshotHeader { last_contained_log_timestamp_ms: reader.get("timestamp")? }
            }
            SNAPSHOT_FOOTER => Self::SnapshotFooter,
            KRAFT_VERSION => Self::KRaftVersion(reader.get("kraft.version")?),
            VOTERS => Self::Voters(reader.get("voters")?),
            other => return Err(RecordError::UnknownType(other)),
        };
        reader.no_tags("control record")?;
        check_complete(&reader)?;
        Ok(record)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hex(text: &str) -> Vec<u8> {
        let digits: Vec<_> = text.chars().filter(char::is_ascii_hexdigit).collect();
        digits
            .chunks(2)
            .map(|pair| u8::from_str_radix(&pair.iter().collect::<String>(), 16).expect("hex"))
            .collect()
    }

    /// Bytes out of the log that Apache Kafka 4.4.0 wrote after `kafka-storage format --standalone`.
    #[test]
    fn kafkas_control_records_round_trip() {
        let voter = Voter {
            id: BrokerId(1),
            directory: "TZibG4C2RHGOcH6JrgIe2A".parse().expect("an id"),
            endpoints: vec![("CONTROLLER".to_owned(), "127.0.0.1".to_owned(), 23_011)],
            kraft_versions: (0, 1),
        };
        for (record, key, value) in [
            (
                ControlRecord::LeaderChange {
                    leader: BrokerId(1),
                    voters: vec![BrokerId(1)],
                    granted: vec![BrokerId(1)],
                },
                "00000002",
                "0000 00000001 02 00000001 00 02 00000001 00 00",
            ),
            (ControlRecord::KRaftVersion(1), "00000005", "0000 0001 00"),
            (
                ControlRecord::Voters(vec![voter]),
                "00000006",
                "0000 02 00000001 4d989b1b80b644718e707e89ae021ed8 02 0b434f4e54524f4c4c4552 0a3132372e302e302e31 59e3 00 0000 0001 00 00 00",
            ),
            (
                ControlRecord::SnapshotHeader {
                    last_contained_log_timestamp_ms: 0x0000_01a2_317b_86d2,
                },
                "00000003",
                "0000 000001a2317b86d2 00",
            ),
            (ControlRecord::SnapshotFooter, "00000004", "0000 00"),
        ] {
            assert_eq!(record.encode(), (hex(key), hex(value)), "{record:?}");
            assert_eq!(ControlRecord::decode(&hex(key), &hex(value)), Ok(record));
            let tagged = hex(&format!("{} 01 09 00", &value[..value.len() - 2]));
            assert_eq!(ControlRecord::decode(&hex(key), &tagged), Err(RecordError::UnknownTag(9)));
        }
    }

    #[test]
    fn leader_change_version_1_has_directory_ids() {
        let value = hex("0001 00000001 02 00000002 4d989b1b80b644718e707e89ae021ed8 00 01 00");
        let (leader, voters) = (BrokerId(1), vec![BrokerId(2)]);
        let expected = ControlRecord::LeaderChange { leader, voters, granted: Vec::new() };
        assert_eq!(ControlRecord::decode(&hex("00000002"), &value), Ok(expected));
    }
}
