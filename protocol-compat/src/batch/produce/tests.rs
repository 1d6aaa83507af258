use super::*;
use crate::batch::{BatchBuilder, BatchIter, BatchOptions, NewRecord, ProducerStamp, records};
use crate::ids::{ProducerEpoch, ProducerId};
use proptest::prelude::*;

const NOW: i64 = 1_700_000_000_000;

fn rules() -> ProduceRules {
    ProduceRules {
        max_message_bytes: 1 << 20,
        max_decompressed_bytes: 1 << 20,
        now: Timestamp(NOW),
        ..ProduceRules::default()
    }
}

fn batch(options: BatchOptions, list: &[(i64, Option<&[u8]>)]) -> Bytes {
    let mut builder = BatchBuilder::new(options);
    for (timestamp, key) in list {
        let record = NewRecord {
            timestamp: Timestamp(*timestamp),
            key: *key,
            value: Some(b"v"),
            headers: &[],
        };
        builder.push(record).expect("fits");
    }
    builder.build().expect("builds")
}

fn plain() -> Bytes {
    batch(BatchOptions::default(), &[(NOW, Some(b"a")), (NOW + 5, None)])
}

/// The batch with bytes changed and its checksum made right again.
fn patched(batch: &Bytes, at: usize, bytes: &[u8]) -> Bytes {
    let mut changed = batch.to_vec();
    changed[at..at + bytes.len()].copy_from_slice(bytes);
    let crc = crate::batch::crc32c(&changed[CRC_START..]);
    changed[17..21].copy_from_slice(&crc.to_be_bytes());
    changed.into()
}

fn check(records: Bytes, rules: &ProduceRules) -> Result<CheckedBatch, BatchError> {
    super::check(records, rules, &mut Unpacker::default())
}

fn code(records: Bytes, rules: &ProduceRules) -> ErrorCode {
    check(records, rules).map_or_else(|error| error.code, |_| ErrorCode::None)
}

#[test]
fn a_right_batch_passes_as_it_is() {
    let checked = check(plain(), &rules()).expect("right");
    assert_eq!(checked.bytes, plain());
    assert_eq!((checked.header.records_count, checked.unfinished.is_none()), (2, true));
}

#[test]
fn malformed_batches_have_kafkas_codes() {
    let plain = plain();
    let mut flipped = plain.to_vec();
    *flipped.last_mut().expect("bytes") ^= 1;
    let twice = [&plain[..], &plain[..]].concat();
    let mut old_magic = plain.to_vec();
    old_magic[16] = 1;
    let cases: [(&str, Bytes, ErrorCode); 9] = [
        ("nothing", Bytes::new(), ErrorCode::InvalidRecord),
        ("cut off", plain.slice(..plain.len() - 1), ErrorCode::InvalidRecord),
        ("two batches", twice.into(), ErrorCode::InvalidRecord),
        ("magic 1", old_magic.into(), ErrorCode::InvalidRecord),
        ("a flipped bit", flipped.into(), ErrorCode::CorruptMessage),
        ("a count of 3", patched(&plain, 57, &3_i32.to_be_bytes()), ErrorCode::InvalidRecord),
        ("a base offset", patched(&plain, 0, &5_i64.to_be_bytes()), ErrorCode::InvalidRecord),
        ("control", patched(&plain, 22, &[0x20]), ErrorCode::InvalidRecord),
        ("codec 7", patched(&plain, 22, &[7]), ErrorCode::InvalidRecord),
    ];
    for (name, bytes, expected) in cases {
        assert_eq!(code(bytes, &rules()), expected, "{name}");
    }
}

#[test]
fn a_batch_above_the_limit_is_too_large() {
    let limited = ProduceRules { max_message_bytes: plain().len() - 1, ..rules() };
    assert_eq!(code(plain(), &limited), ErrorCode::MessageTooLarge);
}

#[test]
fn records_out_of_the_time_range_are_named() {
    let late = batch(BatchOptions::default(), &[(NOW, None), (NOW + 3_600_001, None)]);
    let error = check(late, &rules()).expect_err("late");
    assert_eq!(error.code, ErrorCode::InvalidTimestamp);
    assert_eq!(error.record_errors.len(), 1);
    assert_eq!(error.record_errors[0].batch_index, 1);
}

#[test]
fn only_the_first_three_invalid_records_are_listed() {
    let keyless = batch(BatchOptions::default(), &[(NOW, None); 5]);
    let error = check(keyless, &ProduceRules { compacted: true, ..rules() }).expect_err("no keys");
    assert_eq!(Vec::from_iter(error.record_errors.iter().map(|it| it.batch_index)), [0, 1, 2]);
}

#[test]
fn compacted_topics_need_keys_in_every_codec() {
    let compacted = ProduceRules { compacted: true, ..rules() };
    for codec in [Codec::None, Codec::Gzip, Codec::Snappy, Codec::Lz4, Codec::Zstd] {
        let options = BatchOptions { compression: codec.into(), ..BatchOptions::default() };
        let keyless = batch(options, &[(NOW, Some(b"a")), (NOW, None)]);
        let error = check(keyless, &compacted).expect_err("a key is missing");
        assert_eq!(error.code, ErrorCode::InvalidRecord, "{codec:?}");
        assert_eq!(error.record_errors[0].batch_index, 1);
    }
}

#[test]
fn what_is_compressed_must_be_what_the_header_says() {
    let gap = {
        let mut records = plain()[BATCH_OVERHEAD_BYTES..].to_vec();
        let second = records.len() - 5;
        assert_eq!(records[second], 2, "the second record's offset delta");
        records[second] = 4;
        records
    };
    for codec in [Codec::Gzip, Codec::Snappy, Codec::Lz4, Codec::Zstd] {
        let options = BatchOptions { compression: codec.into(), ..BatchOptions::default() };
        let good = batch(options, &[(NOW, Some(b"a")), (NOW + 5, None)]);
        let counting = |count: i32| {
            let bytes = patched(&good, 57, &count.to_be_bytes());
            patched(&bytes, 23, &(count - 1).to_be_bytes())
        };
        let holding = |records: &[u8]| {
            let header = BatchHeader::parse(&good).expect("a header");
            assemble(header, codec.into(), records).expect("assembled")
        };
        assert_eq!(code(good.clone(), &rules()), ErrorCode::None);
        for (what, bytes) in [
            ("fewer", counting(3)),
            ("more", counting(1)),
            ("one that moves the log end by 2^31 - 1", counting(i32::MAX)),
            ("no records", holding(&[0xff; 50])),
            ("nothing", holding(&[])),
            ("a gap", holding(&gap)),
        ] {
            assert_eq!(code(bytes, &rules()), ErrorCode::InvalidRecord, "{codec:?}: {what}");
        }
    }
}

#[test]
fn zstd_needs_version_7() {
    let options = BatchOptions { compression: Codec::Zstd.into(), ..BatchOptions::default() };
    let zstd = batch(options, &[(NOW, None)]);
    let old = ProduceRules { api_version: 6, ..rules() };
    assert_eq!(code(zstd.clone(), &old), ErrorCode::UnsupportedCompressionType);
    assert_eq!(code(zstd, &rules()), ErrorCode::None);
}

#[test]
fn a_false_max_timestamp_is_put_right() {
    for codec in [Codec::None, Codec::Gzip, Codec::Snappy, Codec::Lz4, Codec::Zstd] {
        let options = BatchOptions { compression: codec.into(), ..BatchOptions::default() };
        let right = batch(options, &[(NOW + 5, None), (NOW, None)]);
        let checked = check(patched(&right, 35, &0_i64.to_be_bytes()), &rules()).expect("right");
        assert_eq!(checked.bytes, right, "{codec:?}");
        assert_eq!(checked.header.max_timestamp, Timestamp(NOW + 5));
        // Nor does it hide a record that is out of range.
        let late = batch(options, &[(NOW, None), (NOW + 3_600_001, None)]);
        let error = check(patched(&late, 35, &NOW.to_be_bytes()), &rules()).expect_err("late");
        assert_eq!(error.code, ErrorCode::InvalidTimestamp);
    }
}

#[test]
fn another_codec_of_the_topic_is_left_to_finish() {
    let target = Some(Codec::Lz4.into());
    let checked = check(plain(), &ProduceRules { target_compression: target, ..rules() });
    let finished = finish(checked.expect("right")).expect("works");
    assert!(finished.unfinished.is_none());
    let bytes = finished.bytes;
    let before: Vec<_> =
        records(&plain(), 1 << 20).expect("reads").map(|r| r.expect("r")).collect();
    let after: Vec<_> = records(&bytes, 1 << 20).expect("reads").map(|r| r.expect("r")).collect();
    assert_eq!(before, after);
    assert!(BatchHeader::parse(&bytes).expect("header").crc_matches(&bytes));
}

#[test]
fn a_compressed_batch_is_looked_into_in_place_only_while_it_is_small() {
    let gzip = BatchOptions { compression: Codec::Gzip.into(), ..BatchOptions::default() };
    let compacted = ProduceRules { compacted: true, max_decompressed_bytes: 8 << 20, ..rules() };
    assert_eq!(code(batch(gzip, &[(NOW, None)]), &compacted), ErrorCode::InvalidRecord);
    let of = |value: &[u8], key: Option<&[u8]>| {
        let mut builder = BatchBuilder::new(gzip);
        let record = NewRecord { timestamp: Timestamp(NOW), key, value: Some(value), headers: &[] };
        builder.push(record).expect("fits");
        builder.build().expect("builds")
    };
    // A few kilobytes that unfold to 4 MiB, and to more than may be.
    let large = vec![0; 4 << 20];
    for (key, value, due) in [
        (Some(&b"k"[..]), &large[..], ErrorCode::None),
        (None, &large, ErrorCode::InvalidRecord),
        (Some(b"k"), &vec![0; 9 << 20], ErrorCode::InvalidRecord),
    ] {
        let checked = check(of(value, key), &compacted).expect("nothing is seen yet");
        assert!(checked.unfinished.is_some());
        let told = finish(checked).map_or_else(|error| error.code, |_| ErrorCode::None);
        assert_eq!(told, due);
    }
}

#[test]
fn a_producer_without_a_sequence_is_refused() {
    let producer = ProducerStamp { id: ProducerId(5), epoch: ProducerEpoch(0), base_sequence: -1 };
    let options = BatchOptions { producer: Some(producer), ..BatchOptions::default() };
    assert_eq!(code(batch(options, &[(NOW, None)]), &rules()), ErrorCode::InvalidRecord);
}

fn codec() -> impl Strategy<Value = Codec> {
    prop_oneof![
        Just(Codec::None),
        Just(Codec::Gzip),
        Just(Codec::Snappy),
        Just(Codec::Lz4),
        Just(Codec::Zstd)
    ]
}

type Fields = (i64, Option<Vec<u8>>, Option<Vec<u8>>, Vec<(Vec<u8>, Option<Vec<u8>>)>);

fn fields() -> impl Strategy<Value = Fields> {
    let bytes = || proptest::collection::vec(any::<u8>(), 0..200);
    let header = (bytes(), proptest::option::of(bytes()));
    (
        -1..NOW,
        proptest::option::of(bytes()),
        proptest::option::of(bytes()),
        proptest::collection::vec(header, 0..4),
    )
}

proptest! {
    #[test]
    fn what_is_built_passes_and_reads_back(list in proptest::collection::vec(fields(), 1..20), codec in codec(), flip in 0_usize..10_000) {
        let mut builder = BatchBuilder::new(BatchOptions { compression: codec.into(), ..BatchOptions::default() });
        for (timestamp, key, value, headers) in &list {
            let headers: Vec<_> = headers.iter().map(|(key, value)| (&key[..], value.as_deref())).collect();
            builder.push(NewRecord { timestamp: Timestamp(*timestamp), key: key.as_deref(), value: value.as_deref(), headers: &headers }).expect("fits");
        }
        let bytes = builder.build().expect("builds");
        let checked = check(bytes.clone(), &rules()).expect("right");
        prop_assert_eq!(&checked.bytes, &bytes);
        let read: Vec<_> = records(&bytes, 1 << 20).expect("reads").map(|record| record.expect("record")).collect();
        prop_assert_eq!(read.len(), list.len());
        for (index, (record, (timestamp, key, value, headers))) in read.iter().zip(&list).enumerate() {
            prop_assert_eq!(record.offset.0, i64::try_from(index).expect("small"));
            prop_assert_eq!(record.timestamp.0, *timestamp);
            prop_assert_eq!(record.key.as_deref(), key.as_deref());
            prop_assert_eq!(record.value.as_deref(), value.as_deref());
            prop_assert_eq!(record.headers.len(), headers.len());
        }
        // Any flipped bit is found; where it is not under the checksum the batch is refused for another reason, or is only
        // the leader epoch, which the leader sets.
        let bit = flip % (bytes.len() * 8);
        let mut flipped = bytes.to_vec();
        flipped[bit / 8] ^= 1 << (bit % 8);
        if !(12..16).contains(&(bit / 8)) {
            prop_assert!(check(flipped.into(), &rules()).is_err());
        }
        for cut in [bytes.len() / 3, bytes.len() - 1] {
            prop_assert!(check(bytes.slice(..cut), &rules()).is_err());
            prop_assert_eq!(BatchIter::new(&bytes[..cut]).count(), 0);
        }
    }

    #[test]
    fn the_skim_accepts_only_what_the_parser_accepts(list in proptest::collection::vec(fields(), 1..4), compacted: bool, mask in 1_u8..) {
        let mut builder = BatchBuilder::new(BatchOptions::default());
        for (timestamp, key, value, headers) in &list {
            let headers: Vec<_> = headers.iter().map(|(key, value)| (&key[..], value.as_deref())).collect();
            let timestamp = Timestamp(NOW - timestamp.rem_euclid(100_000));
            builder.push(NewRecord { timestamp, key: key.as_deref(), value: value.as_deref(), headers: &headers }).expect("fits");
        }
        let bytes = builder.build().expect("builds");
        let (header, mut body) = (BatchHeader::parse(&bytes).expect("parses"), bytes[BATCH_OVERHEAD_BYTES..].to_vec());
        let rules = ProduceRules { compacted, timestamp_before_max_ms: 90_000, timestamp_after_max_ms: 0, ..rules() };
        prop_assert_eq!(skim_records(&header, &body, &rules, |_, _| true), parse_records(&header, &body, &rules).ok());
        for at in 0..body.len() {
            body[at] ^= mask;
            for body in [&body[..], &body[..at]] {
                if let skimmed @ Some(_) = skim_records(&header, body, &rules, |_, _| true) {
                    prop_assert_eq!(skimmed, parse_records(&header, body, &rules).ok());
                }
            }
            body[at] ^= mask;
        }
    }

    #[test]
    fn garbage_never_panics(mut data in proptest::collection::vec(any::<u8>(), 0..300), right_crc in any::<bool>()) {
        if let Some(magic) = data.get_mut(16) {
            *magic = 2;
        }
        if data.len() > 61 {
            let length = i32::try_from(data.len() - 12).expect("small");
            data[..8].fill(0);
            data[8..12].copy_from_slice(&length.to_be_bytes());
            if right_crc {
                let crc = crate::batch::crc32c(&data[21..]);
                data[17..21].copy_from_slice(&crc.to_be_bytes());
            }
        }
        let data = Bytes::from(data);
        let _ = check(data.clone(), &ProduceRules { compacted: true, ..rules() });
        if let Ok(list) = records(&data, 10_000) {
            let _ = list.count();
        }
    }
}
