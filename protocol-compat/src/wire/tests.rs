//! Tests of the declaration form and of the reader's limits.

use super::*;
use crate::guard::ELEMENTS_MAX;
use crate::ids::LeaderEpoch;

structures! {
    struct Sample {
        @0 name: String,
        epoch: Option<LeaderEpoch>,
        [(1..)] level: i8 = -1,
        [(2..)] @3 flags: Vec<bool> as null_as_default,
    }
}

fn sample() -> Sample {
    Sample { name: "a".into(), epoch: None, level: 5, flags: vec![true] }
}

#[test]
fn versions_select_fields_and_absent_fields_take_their_defaults() {
    for (version, tail, expected) in [
        (0, &[][..], Sample::default()),
        (1, &[5, 1, 0, 2, 2, b'a'], Sample { flags: Vec::new(), ..sample() }),
        (2, &[5, 2, 0, 2, 2, b'a', 3, 2, 2, 1], sample()),
    ] {
        let bytes = encode(version, version > 0, |writer| writer.put(&sample()));
        assert_eq!(bytes, [&[0xff; 4], tail].concat());
        assert_eq!(Reader::new(&bytes, version, version > 0).get("sample"), Ok(expected));
    }
}

#[test]
fn a_tag_of_a_later_version_is_skipped_and_reported() {
    let bytes = encode(2, true, |writer| writer.put(&sample()));
    let mut reader = Reader::new(&bytes, 1, true);
    assert_eq!(reader.get("sample"), Ok(Sample { flags: Vec::new(), ..sample() }));
    assert_eq!((reader.unknown_tag(), reader.end()), (Some(3), Ok(())));
}

#[test]
fn network_limits_do_not_apply_to_stored_records() {
    for large in [
        Sample { name: "x".repeat(STRING_BYTES_MAX + 1), ..sample() },
        Sample { flags: vec![true; ELEMENTS_MAX + 1], ..sample() },
    ] {
        let bytes = encode(2, true, |writer| writer.put(&large));
        assert!(Reader::new(&bytes, 2, true).untrusted().get::<Sample>("sample").is_err());
        assert_eq!(Reader::new(&bytes, 2, true).get("sample"), Ok(large));
    }
}

#[test]
fn a_long_stored_string_is_truncated_at_a_character_boundary() {
    let bytes = encode(0, false, |writer| writer.put(&"é".repeat(20_000)));
    assert_eq!(Reader::new(&bytes, 0, false).get("text"), Ok("é".repeat(16_383)));
}

#[test]
fn false_sizes_are_rejected() {
    let count = Reader::new(&[0xff, 0xff, 0xff, 0xff, 0x0f], 0, true).get::<Vec<i64>>("list");
    assert_eq!(count, Err(WireError::Short { field: "list", needed: 0xffff_fffe, left: 0 }));
    for size in [1, 3, 4] {
        let bytes = [0, 0, 0, 0, 1, 0, size, 2, b'a', 0];
        assert!(Reader::new(&bytes, 0, true).get::<Sample>("sample").is_err(), "{size}");
    }
}
