//! The formats against the files in `testdata`, and against damaged copies of them.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use proptest::prelude::*;
use proptest::sample::Index;
use protocol_compat::batch::crc32c;
use protocol_compat::ids::{Offset, PartitionIndex, TopicId};

use super::{epochs, partition, segment};
use crate::layout::{self, Kind};
use crate::record::partition_for;
use crate::{Catalog, History, Manifest, Record, Segment, TopicIdPartition};

fn values() -> Vec<Vec<u8>> {
    let lines = include_str!("../../testdata/records.txt").lines();
    lines.map(|line| STANDARD.decode(line).expect("base64")).collect()
}

fn catalog(topic: &str) -> Catalog {
    let records: Vec<_> = values().iter().map(|it| Record::decode(it).expect("a record")).collect();
    let first = records.iter().find(|it| &*it.partition.topic == topic).expect("the topic");
    let mut catalog = Catalog::new(first.partition.clone());
    for record in &records {
        assert_eq!(catalog.apply(record), record.partition == first.partition);
    }
    catalog
}

/// Each finished segment with its log, indexes and manifest.
fn uploads() -> Vec<(TopicIdPartition, Segment, [Bytes; 3])> {
    let read = |key: String| {
        let path = format!("{}/testdata/bucket/{key}", env!("CARGO_MANIFEST_DIR"));
        Bytes::from(std::fs::read(&path).expect(&path))
    };
    let mut uploads = Vec::new();
    for catalog in ["plain", "zstd"].map(catalog) {
        for segment in catalog.finished() {
            // Only the custom metadata knows the prefix of the compressed segments.
            let objects = layout::keys("", catalog.partition(), &segment).map(read);
            uploads.push((catalog.partition().clone(), segment, objects));
        }
    }
    assert_eq!(uploads.len(), 3);
    uploads
}

/// The position and last offset of each batch, after checking its CRC.
fn batches(log: &[u8]) -> Vec<(usize, i64)> {
    let number = |at: usize, size| log[at..at + size].iter().fold(0, |n, b| n << 8 | i64::from(*b));
    let (mut at, mut batches) = (0, Vec::new());
    while at < log.len() {
        let end = at + 12 + number(at + 8, 4) as usize;
        assert_eq!(i64::from(crc32c(&log[at + 21..end])), number(at + 17, 4));
        batches.push((at, number(at, 8) + number(at + 23, 4)));
        at = end;
    }
    batches
}

#[test]
fn kafkas_records_encode_to_the_same_bytes() {
    for value in values() {
        assert_eq!(Record::decode(&value).expect("a record").encode(), value);
    }
    let plain = catalog("plain");
    assert_eq!(
        (plain.count(), plain.unfinished().count(), plain.deleted_end()),
        (1, 0, Offset(59))
    );
}

#[test]
fn records_go_to_the_partition_that_kafka_chose() {
    let id: TopicId = "hcnKcFg5QiGTbUh6BKBpwQ".parse().expect("an id");
    assert_eq!([0, 1].map(|index| partition_for(id, PartitionIndex(index), 50).0), [30, 2]);
}

#[test]
fn the_plugins_segments_are_readable_in_any_range() {
    for (_, segment, [log, _, manifest]) in uploads() {
        let manifest = Manifest::parse(&manifest).expect("a manifest");
        assert_eq!(manifest.object_size(), log.len() as u64);
        assert_eq!(manifest.is_compressed(), manifest.object_size() < segment.size.into());
        let read = |range: std::ops::Range<u64>| {
            let stored = manifest.object_range(range.clone());
            let stored = log.slice(stored.start as usize..stored.end as usize);
            manifest.decompress(range, stored).expect("intact")
        };
        let whole = read(0..u64::MAX);
        assert_eq!(batches(&whole).last().map(|it| it.1), Some(segment.end_offset.0));
        let size = whole.len();
        for (start, end) in
            [(0, 0), (1, 2048), (2047, 2049), (2048, 4096), (5000, size), (size, size)]
        {
            assert_eq!(read(start as u64..end as u64), whole[start..end]);
        }
    }
}

#[test]
fn the_plugins_indexes_lead_to_the_right_batches() {
    let mut aborted = Vec::new();
    for (_, segment, [log, object, manifest]) in uploads() {
        let manifest = Manifest::parse(&manifest).expect("a manifest");
        let indexes = manifest.split(&object).expect("indexes");
        assert_eq!(indexes.join(), object);
        assert_eq!(indexes.epochs(), Ok(epochs(&[(0, 0)])));
        assert_eq!(indexes.producers().expect("a snapshot").len(), 1);
        aborted.extend(indexes.aborted().expect("an index").iter().map(|it| it.first_offset.0));
        let batches = batches(&manifest.decompress(0..u64::MAX, log).expect("intact"));
        for &(position, offset) in &batches {
            let found = indexes.position_of(segment.start_offset, Offset(offset)) as usize;
            assert!(batches.iter().any(|it| it.0 == found));
            assert!((found..found + 2048).contains(&position), "{found} for {position}");
        }
        assert_eq!(indexes.position_of_time(0), 0);
        assert!(indexes.position_of_time(segment.max_timestamp) > 4096);
    }
    assert_eq!(aborted, [12, 30]);
}

#[test]
fn manifests_equal_the_plugins_apart_from_the_checksum() {
    for (partition, segment, [_, indexes, object]) in uploads() {
        let theirs = Manifest::parse(&object).expect("a manifest");
        assert_eq!(Manifest::parse(&theirs.encode()).as_ref(), Ok(&theirs));
        let (named, described) = theirs.segment().expect("metadata");
        let event_timestamp = described.event_timestamp;
        let segment = Segment { event_timestamp, custom_metadata: None, ..segment };
        assert_eq!((named, described), (&partition, &segment));
        if theirs.is_compressed() {
            continue;
        }
        let ours =
            Manifest::new(&partition, &segment, &theirs.split(&indexes).expect("split"), 2048);
        let text = String::from_utf8_lossy(&ours.encode()).into_owned();
        let checksum = format!(",\"keldaIndexesCrc32c\":{}", crc32c(&indexes));
        assert_eq!(text.replace(&checksum, ""), String::from_utf8_lossy(&object));
        let mut damaged = indexes.to_vec();
        damaged[5] ^= 1;
        assert!(Manifest::parse(text.as_bytes()).expect("ours").split(&damaged.into()).is_err());
    }
}

#[test]
fn an_encrypted_segment_is_refused_by_name() {
    let [.., manifest] = &uploads()[0].2;
    let text = String::from_utf8_lossy(manifest)
        .replace("\"compression\"", "\"encryption\":{\"dataKey\":\"k:x\"},\"compression\"");
    let error = Manifest::parse(text.as_bytes()).expect_err("encrypted");
    assert!(error.to_string().contains("encrypted"), "{error}");
}

#[test]
fn keys_parse_back_although_names_and_ids_contain_dashes() {
    let segment = segment(usize::MAX / 66, 12, 20, Vec::new());
    for kind in Kind::ALL {
        let key = layout::key("p/x", &partition(), &segment, kind);
        let it = layout::parse_key("p/x", &key).expect("a key");
        assert_eq!(
            (it.partition, it.start_offset, it.id, it.kind),
            (partition(), Offset(12), segment.id, kind)
        );
        assert_eq!(layout::parse_key("", &key), None);
        assert_eq!(layout::parse_key("p/x", &format!("{key}.tmp")), None);
    }
}

type Edits = Vec<(Index, u8)>;

fn edits() -> impl Strategy<Value = Edits> {
    let byte = prop_oneof![any::<u8>(), b'0'..=b'9', Just(0xff), Just(0x7f)];
    prop::collection::vec((any::<Index>(), byte), 0..3)
}

fn damage(bytes: &[u8], edits: &Edits) -> Bytes {
    let mut damaged = bytes.to_vec();
    for (at, byte) in edits {
        damaged[at.index(bytes.len())] = *byte;
    }
    damaged.into()
}

proptest! {
    #[test]
    fn damaged_records_are_rejected_or_encode_to_themselves(edits in edits(), cut in any::<Index>()) {
        let mut catalog = Catalog::new(catalog("zstd").partition().clone());
        let epochs = epochs(&[(0, 0)]);
        for value in values() {
            prop_assert!(Record::decode(&value[..cut.index(value.len())]).is_err());
            let Ok(record) = Record::decode(&damage(&value, &edits)) else { continue };
            prop_assert_eq!(&Record::decode(&record.encode()), &Ok(record.clone()));
            catalog.apply(&record);
        }
        let history = History::new(&epochs, Offset(i64::MAX));
        prop_assert!(catalog.size(Offset(i64::MIN), history) <= catalog.stored_bytes());
        for segment in catalog.finished() {
            prop_assert!(layout::key("", catalog.partition(), &segment, Kind::Log).ends_with(".log"));
        }
        let snapshot = catalog.to_snapshot();
        let damaged = damage(&snapshot, &edits);
        prop_assert_eq!(Catalog::from_snapshot(&damaged).is_ok(), damaged == snapshot);
    }

    #[test]
    fn damaged_objects_give_errors_or_the_requested_length(
        edits in [edits(), edits(), edits()],
        (start, end) in (0..9000_u64, 0..9000_u64),
        number in any::<i64>(),
    ) {
        for (_, _, objects) in uploads() {
            let [log, indexes, manifest] = [0, 1, 2].map(|at| damage(&objects[at], &edits[at]));
            let Ok(manifest) = Manifest::parse(&manifest) else { continue };
            let stored = manifest.object_range(start..end);
            if let Some(stored) = log.get(stored.start as usize..stored.end as usize)
                && let Ok(bytes) = manifest.decompress(start..end, log.slice_ref(stored))
            {
                let expected = end.min(manifest.segment_size()).saturating_sub(start);
                prop_assert_eq!(bytes.len() as u64, expected);
            }
            if let Ok(indexes) = manifest.split(&indexes) {
                let _ = (indexes.position_of(Offset(number), Offset(-number)), indexes.aborted());
                let _ = (indexes.position_of_time(number), indexes.producers(), indexes.epochs());
            }
        }
    }

    #[test]
    fn any_key_parses_without_a_panic(key in "[a-ä/.0-]{0,40}/[0-9]{0,12}/[0-9]{19,21}-.{20,24}\\.log") {
        prop_assert!(layout::parse_key("", &key).is_none_or(|it| it.kind == Kind::Log));
    }
}
