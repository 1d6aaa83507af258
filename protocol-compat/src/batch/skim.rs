//! Validates ordinary records in one pass that builds no error and keeps its state in registers.
//!
//! It accepts a subset of what `RawRecord::parse` accepts. That parser judges all other records.

use std::ops::RangeInclusive;

/// The zigzag encoding of -1, the length of a null field.
const NULL: u32 = 1;

/// The range of the timestamp deltas, if `body` is exactly `count` well-formed records with
/// consecutive offsets and with varints of at most three bytes, and `accepts` each key and value.
#[inline(never)]
pub(super) fn skim(
    mut body: &[u8],
    count: i32,
    needs_keys: bool,
    accepts: impl Fn(Option<&[u8]>, Option<&[u8]>) -> bool,
) -> Option<RangeInclusive<i32>> {
    let (mut lowest, mut highest) = (i32::MAX, i32::MIN);
    for index in 0..usize::try_from(count).ok()? {
        let size = length(zigzag(&mut body)?)?;
        // The first byte has the unused attributes.
        let record = &mut body.split_off(..size)?.get(1..)?;
        let delta = zigzag(record)?;
        let delta = (delta >> 1).cast_signed() ^ -(delta & 1).cast_signed();
        (lowest, highest) = (lowest.min(delta), highest.max(delta));
        if length(zigzag(record)?)? != index {
            return None;
        }
        if !accepts(take_field(record, !needs_keys)?, take_field(record, true)?) {
            return None;
        }
        if *record != [0] {
            skip_headers(record)?;
        }
    }
    (body.is_empty() && count > 0).then_some(lowest..=highest)
}

/// Fails unless the headers end the record.
#[inline(always)]
fn skip_headers(record: &mut &[u8]) -> Option<()> {
    for _ in 0..length(zigzag(record)?)? {
        take_field(record, false)?;
        take_field(record, true)?;
    }
    record.is_empty().then_some(())
}

#[inline(always)]
fn take_field<'a>(record: &mut &'a [u8], may_be_null: bool) -> Option<Option<&'a [u8]>> {
    match zigzag(record)? {
        NULL => may_be_null.then_some(None),
        size => record.split_off(..length(size)?).map(Some),
    }
}

/// Decodes a value that must not be negative.
#[inline(always)]
fn length(zigzag: u32) -> Option<usize> {
    (zigzag & 1 == 0).then_some((zigzag >> 1) as usize)
}

/// Takes a varint, still in zigzag encoding.
#[inline(always)]
fn zigzag(bytes: &mut &[u8]) -> Option<u32> {
    let mut value = 0;
    for shift in [0, 7, 14] {
        let byte = *bytes.split_off_first()?;
        value |= u32::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(value);
        }
    }
    None
}
