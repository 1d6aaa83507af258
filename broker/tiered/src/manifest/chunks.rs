//! The chunk index, which maps positions in a segment to positions in its `.log` object.

use std::ops::Range;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::{Buf, Bytes};

use crate::Error;

/// The largest chunk that Kelda decompresses. The plugin's documentation advises 4 MiB.
const COMPRESSED_CHUNK_MAX: u32 = 128 << 20;
/// The most chunks of a compressed segment: 2 GiB in chunks of 2 KiB.
const COUNT_MAX: usize = 1 << 20;
/// The packed sizes begin with a count, a base and a width.
const PACKED_HEADER: usize = 9;

/// A segment in chunks of equal size, except for the last.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Chunks {
    pub(super) file_size: u32,
    pub(super) chunk_size: u32,
    /// For a compressed segment, the position of each zstd frame and then the object's size.
    frames: Option<Vec<u64>>,
}

impl Chunks {
    pub(super) fn plain(file_size: u32, chunk_size: u32) -> Self {
        Self { file_size, chunk_size: chunk_size.max(1), frames: None }
    }

    /// `packed` is the manifest's `transformedChunks`.
    pub(super) fn compressed(file_size: u32, chunk_size: u32, packed: &str) -> Result<Self, Error> {
        let count = file_size.div_ceil(chunk_size.max(1)) as usize;
        if chunk_size == 0 || chunk_size.min(file_size) > COMPRESSED_CHUNK_MAX || count > COUNT_MAX
        {
            return Err(Error::new(format!(
                "{count} compressed chunks of {chunk_size} bytes are not supported"
            )));
        }
        let frames = STANDARD
            .decode(packed)
            .ok()
            .and_then(|frame| zstd::bulk::decompress(&frame, PACKED_HEADER + 4 * count).ok())
            .and_then(|sizes| unpack(&sizes, count))
            .ok_or_else(|| Error::new("the manifest has an invalid list of chunk sizes"))?;
        Ok(Self { file_size, chunk_size, frames: Some(frames) })
    }

    /// The value of `transformedChunks`, if the segment is compressed.
    pub(super) fn packed(&self) -> Option<String> {
        let frames = self.frames.as_ref()?;
        let count = frames.len() as u32 - 1;
        let mut bytes = count.to_be_bytes().to_vec();
        if count > 1 {
            bytes.extend([0, 0, 0, 0, 4]);
        }
        bytes.extend(frames.windows(2).flat_map(|it| ((it[1] - it[0]) as u32).to_be_bytes()));
        Some(STANDARD.encode(zstd::bulk::compress(&bytes, 0).ok()?))
    }

    pub(super) fn is_compressed(&self) -> bool {
        self.frames.is_some()
    }

    pub(super) fn object_size(&self) -> u64 {
        let last_frame = self.frames.as_ref().and_then(|it| it.last().copied());
        last_frame.unwrap_or_else(|| self.file_size.into())
    }

    fn clamp(&self, range: Range<u64>) -> Range<u64> {
        let end = range.end.min(self.file_size.into());
        range.start.min(end)..end
    }

    /// The chunks that hold a clamped range.
    fn covering(&self, range: &Range<u64>) -> Range<usize> {
        let size = u64::from(self.chunk_size);
        let first = (range.start / size) as usize;
        first..if range.is_empty() { first } else { range.end.div_ceil(size) as usize }
    }

    pub(super) fn object_range(&self, range: Range<u64>) -> Range<u64> {
        let range = self.clamp(range);
        let Some(frames) = &self.frames else { return range };
        let chunks = self.covering(&range);
        frames[chunks.start]..frames[chunks.end]
    }

    pub(super) fn decompress(&self, range: Range<u64>, mut stored: Bytes) -> Result<Bytes, Error> {
        let range = self.clamp(range);
        let expected = self.object_range(range.clone());
        if stored.len() as u64 != expected.end - expected.start {
            return Err(Error::new(format!("got {} bytes for range {expected:?}", stored.len())));
        }
        let Some(frames) = &self.frames else { return Ok(stored) };
        let mut out = Vec::new();
        for chunk in self.covering(&range) {
            let frame = stored.split_to((frames[chunk + 1] - frames[chunk]) as usize);
            let start = chunk as u64 * u64::from(self.chunk_size);
            let end = (start + u64::from(self.chunk_size)).min(self.file_size.into());
            let size = (end - start) as usize;
            let bytes = zstd::bulk::decompress(&frame, size)
                .ok()
                .filter(|bytes| bytes.len() == size)
                .ok_or_else(|| Error::new(format!("compressed chunk {chunk} is damaged")))?;
            let (from, to) = (range.start.max(start) - start, range.end.min(end) - start);
            out.extend_from_slice(&bytes[from as usize..to as usize]);
        }
        Ok(out.into())
    }
}

/// Turns packed frame sizes into positions. All sizes but the last are differences to a base, in
/// `width` bytes each. A list of one size has neither base nor width.
fn unpack(mut bytes: &[u8], count: usize) -> Option<Vec<u64>> {
    if bytes.try_get_u32().ok()? as usize != count {
        return None;
    }
    let (mut frames, mut end) = (vec![0], 0);
    if count > 1 {
        let base = u64::from(bytes.try_get_u32().ok()?);
        let width = bytes.try_get_u8().ok().filter(|width| (1..=4).contains(width))?;
        for _ in 1..count {
            end += base + bytes.try_get_uint(width.into()).ok()?;
            frames.push(end);
        }
    }
    if count > 0 {
        frames.push(end + u64::from(bytes.try_get_u32().ok()?));
    }
    Some(frames)
}
