//! Messages of the formats before batches, written and read independently of the broker's own code.

use std::io::{Read, Write};

use flate2::Crc;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;

/// A message as a test writes it, right or wrong.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Message<'a> {
    pub(crate) magic: u8,
    pub(crate) offset: i64,
    pub(crate) attributes: u8,
    /// Of magic 1 alone.
    pub(crate) timestamp: i64,
    pub(crate) key: Option<&'a [u8]>,
    pub(crate) value: Option<&'a [u8]>,
}

impl<'a> Message<'a> {
    pub(crate) fn new(magic: u8, key: &'a str, value: &'a str) -> Self {
        let (key, value) = (Some(key.as_bytes()), Some(value.as_bytes()));
        Self { magic, offset: 0, attributes: 0, timestamp: 1_000, key, value }
    }

    pub(crate) fn bytes(&self) -> Vec<u8> {
        let mut covered = vec![self.magic, self.attributes];
        if self.magic > 0 {
            covered.extend(self.timestamp.to_be_bytes());
        }
        for field in [self.key, self.value] {
            let size = field.map_or(-1, |bytes| i32::try_from(bytes.len()).expect("small"));
            covered.extend(size.to_be_bytes());
            covered.extend(field.unwrap_or_default());
        }
        let mut out = self.offset.to_be_bytes().to_vec();
        out.extend(i32::try_from(covered.len() + 4).expect("small").to_be_bytes());
        out.extend(crc(&covered).to_be_bytes());
        out.extend(covered);
        out
    }

    /// Messages within one, with gzip.
    pub(crate) fn wrapping(magic: u8, inner: &[u8], offset: i64) -> Vec<u8> {
        let mut encoder = GzEncoder::new(Vec::new(), flate2::Compression::default());
        encoder.write_all(inner).expect("memory");
        let value = encoder.finish().expect("memory");
        let message = Message::new(magic, "", "");
        Message { offset, attributes: 1, key: None, value: Some(&value), ..message }.bytes()
    }
}

fn crc(bytes: &[u8]) -> u32 {
    let mut crc = Crc::new();
    crc.update(bytes);
    crc.sum()
}

/// A message as a consumer sees it: those that are within another have the offsets of the log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Seen {
    pub(crate) offset: i64,
    pub(crate) magic: u8,
    pub(crate) attributes: u8,
    /// -1 in magic 0.
    pub(crate) timestamp: i64,
    pub(crate) key: Option<String>,
    pub(crate) value: Option<String>,
}

/// Reads what a Fetch answered; the last message may be cut off.
///
/// # Panics
/// On anything that is no message with a right checksum, or is wrapped in another codec than gzip.
pub(crate) fn read(mut bytes: &[u8]) -> Vec<Seen> {
    let mut all = Vec::new();
    while bytes.len() >= 12 {
        let offset = i64::from_be_bytes(bytes[..8].try_into().expect("8"));
        let size = i32::from_be_bytes(bytes[8..12].try_into().expect("4"));
        let size = usize::try_from(size).expect("a size");
        let Some((message, rest)) = bytes[12..].split_at_checked(size) else { break };
        bytes = rest;
        assert_eq!(crc(&message[4..]).to_be_bytes(), message[..4], "checksum at {offset}");
        let (magic, attributes) = (message[4], message[5]);
        let mut rest = &message[6..];
        let mut take = |count: usize| {
            let (taken, after) = rest.split_at(count);
            rest = after;
            taken
        };
        let timestamp =
            if magic == 0 { -1 } else { i64::from_be_bytes(take(8).try_into().expect("8")) };
        let mut field = || {
            let size = i32::from_be_bytes(take(4).try_into().expect("4"));
            usize::try_from(size).ok().map(|size| take(size).to_vec())
        };
        let (key, value) = (field(), field());
        assert_eq!(attributes & 6, 0, "gzip or none");
        if attributes & 1 == 0 {
            let text = |field: Option<Vec<u8>>| field.map(|f| String::from_utf8(f).expect("text"));
            let (key, value) = (text(key), text(value));
            all.push(Seen { offset, magic, attributes, timestamp, key, value });
            continue;
        }
        let mut inner = Vec::new();
        GzDecoder::new(&value.expect("a value")[..]).read_to_end(&mut inner).expect("gzip");
        let inner = read(&inner);
        let last = inner.last().expect("not empty").offset;
        // The wrapper has the offset of the last; in magic 0 they are absolute, and so the same.
        all.extend(
            inner.into_iter().map(|seen| Seen { offset: seen.offset + offset - last, ..seen }),
        );
    }
    all
}
