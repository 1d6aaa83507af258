//! Golden tests of every coordinator record type and version.

use std::collections::BTreeSet;

use super::*;
use crate::group::records::{self as group, Record};
use crate::{share, txn};

fn bytes(hex: &str) -> Vec<u8> {
    let digits = (0..hex.len()).step_by(2);
    digits.map(|at| u8::from_str_radix(&hex[at..at + 2], 16).expect("hex")).collect()
}

/// Decodes a record and encodes it again.
fn rewrite(
    coordinator: &str,
    key: &[u8],
    value: Option<&[u8]>,
) -> Read<(String, CoordinatorRecord)> {
    if coordinator == "share" {
        let record = share::records::ShareRecord::read(key, value)?.expect("a known type");
        return Ok((format!("{record:?}"), record.write()));
    }
    if coordinator == "transaction" {
        let record = txn::records::read(key, value)?.expect("a known type");
        return Ok((format!("{record:?}"), txn::records::write(&record.0, record.1.as_ref())));
    }
    let record = group::read(key, value)?;
    let written = match &record {
        Record::Offset { group, topic, partition, value } => {
            group::offset_record(group, topic, *partition, value.as_ref())
        }
        Record::Classic { group, value } => group::group_record(group, value.as_ref()),
        Record::Consumer { group, piece } => piece.write(group),
        Record::Share { group, piece } => piece.write(group),
        Record::Streams { group, piece } => piece.write(group),
        Record::Other(kind) => panic!("unknown type {kind}"),
    };
    Ok((format!("{record:?}"), written))
}

#[test]
fn every_type_and_version_has_its_golden_bytes() {
    let mut covered = BTreeSet::new();
    for line in include_str!("../testdata/records.tsv").lines().filter(|it| !it.starts_with('#')) {
        let columns: Vec<_> = line.split('\t').collect();
        let [coordinator, case, key, value, written, decoded] = columns[..] else {
            panic!("{line}")
        };
        let (key, value) = (bytes(key), bytes(value));
        covered.insert((coordinator, key[1], value[1]));
        let (text, record) = rewrite(coordinator, &key, Some(&value)).expect(case);
        assert_eq!(text, decoded, "{case}");
        assert_eq!(record.value.unwrap_or_default(), bytes(written), "{case}");
        let kind = if case.starts_with("LegacyOffsetCommit") { 1 } else { key[1] };
        assert_eq!(record.key, [&[0, kind], &key[2..]].concat(), "{case}");
        let (_, tombstone) = rewrite(coordinator, &key, None).expect(case);
        assert_eq!((tombstone.key, tombstone.value), (record.key, None), "{case}");
        // The value of this obsolete type is never decoded.
        if case.starts_with("ConsumerGroupPartitionMetadata") {
            continue;
        }
        let future = [&[0, 5], &value[2..]].concat();
        assert!(rewrite(coordinator, &key, Some(&future)).is_err(), "{case}");
        assert!(rewrite(coordinator, &key, Some(&value[..value.len() - 1])).is_err(), "{case}");
    }
    assert_eq!(covered.len(), 34);
}
