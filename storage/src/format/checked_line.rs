//! Lines of text that begin with their CRC-32C: the framing of Kelda's own side files.

use std::str::{FromStr, SplitAsciiWhitespace};

use protocol_compat::batch::crc32c;
use protocol_compat::ids::Offset;

/// Frames `text`, which must not contain a line break.
pub(crate) fn encode(text: &str) -> String {
    format!("{:08x} {text}\n", crc32c(text.as_bytes()))
}

/// The fields of each line whose checksum matches. Other lines are skipped.
pub(crate) fn parse(bytes: &[u8]) -> impl Iterator<Item = Fields<'_>> {
    bytes.split(|byte| *byte == b'\n').filter_map(|line| {
        let (crc, text) = std::str::from_utf8(line).ok()?.split_once(' ')?;
        let matches = u32::from_str_radix(crc, 16).ok()? == crc32c(text.as_bytes());
        matches.then(|| Fields(text.split_ascii_whitespace()))
    })
}

/// The space-separated fields of a line.
pub(crate) struct Fields<'a>(SplitAsciiWhitespace<'a>);

impl Fields<'_> {
    pub(crate) fn take<T: FromStr>(&mut self) -> Option<T> {
        self.0.next()?.parse().ok()
    }

    pub(crate) fn offset(&mut self) -> Option<Offset> {
        self.take().filter(|offset| *offset >= 0).map(Offset)
    }
}
