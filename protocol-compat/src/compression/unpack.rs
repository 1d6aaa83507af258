//! Decompression into memory that is used again: a core looks into all compressed batches, and allocates nothing for one.

use std::fmt;
use std::io::{self, Read};

use bytes::Bytes;
use flate2::bufread::GzDecoder;
use zstd::stream::raw::{DParameter, Decoder, InBuffer, Operation, OutBuffer};

use super::{Codec, CompressionError, lz4, xerial};

/// 128 MiB: the largest window that Kafka's clients read.
const ZSTD_WINDOW_LOG_MAX: u32 = 27;
const GZIP_MAGIC_AND_METHOD: [u8; 3] = [0x1f, 0x8b, 8];
/// Memory for a stream that does not say how large it is grows by this, or by the stream's own size.
const STEP_BYTES: usize = 16 << 10;

/// Decompresses one stream after another into the same memory, which grows to what the largest needed.
#[derive(Default)]
pub struct Unpacker {
    out: Output,
    zstd: Option<Decoder<'static>>,
}

impl fmt::Debug for Unpacker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Unpacker").field("memory", &self.out.memory.len()).finish_non_exhaustive()
    }
}

impl Unpacker {
    /// What is in a stream: at most `limit_bytes`. `Codec::None` gives the input back.
    ///
    /// # Errors
    /// Corrupt input, or more output than allowed.
    pub fn unpack<'a>(
        &'a mut self,
        codec: Codec,
        data: &'a [u8],
        limit_bytes: usize,
    ) -> Result<&'a [u8], CompressionError> {
        self.out.filled = 0;
        self.out.limit = limit_bytes;
        match codec {
            Codec::None => return Ok(data),
            Codec::Gzip => gzip(data, &mut self.out)?,
            Codec::Snappy => xerial::decompress(data, &mut self.out)?,
            Codec::Lz4 => lz4::decompress(data, &mut self.out)?,
            Codec::Zstd => self.unpack_zstd(data)?,
        }
        Ok(self.out.bytes())
    }

    /// What the last stream gave, with the memory.
    pub(super) fn into_bytes(self) -> Bytes {
        let Output { mut memory, filled, .. } = self.out;
        memory.truncate(filled);
        memory.into()
    }

    /// RFC 8878: frames up to the end of the data.
    #[inline(never)]
    fn unpack_zstd(&mut self, data: &[u8]) -> Result<(), CompressionError> {
        let failed = failed(Codec::Zstd);
        let decoder = match &mut self.zstd {
            Some(decoder) => decoder,
            none => {
                let mut decoder = Decoder::new().map_err(&failed)?;
                decoder
                    .set_parameter(DParameter::WindowLogMax(ZSTD_WINDOW_LOG_MAX))
                    .map_err(&failed)?;
                none.insert(decoder)
            }
        };
        decoder.reinit().map_err(&failed)?;
        let mut input = InBuffer::around(data);
        loop {
            let mut missing = 0;
            let count = self.out.fill(data.len(), |room| {
                let mut room = OutBuffer::around(room);
                missing = decoder.run(&mut input, &mut room).map_err(&failed)?;
                Ok(room.pos())
            })?;
            if input.pos() == data.len() {
                if missing == 0 {
                    return Ok(());
                }
                if count == 0 {
                    return Err(failed(io::ErrorKind::UnexpectedEof.into()));
                }
            }
        }
    }
}

/// RFC 1952: members up to the end of the data, or to what is none.
///
/// The decoder has a large stack frame, which the other codecs must not pay for.
#[inline(never)]
fn gzip(data: &[u8], out: &mut Output) -> Result<(), CompressionError> {
    let failed = failed(Codec::Gzip);
    let mut member = GzDecoder::new(data);
    let mut must_be_member = true;
    loop {
        match out.fill(data.len(), |room| member.read(room).map_err(&failed)) {
            Ok(0) => {
                let rest = *member.get_ref();
                if rest.is_empty() {
                    return Ok(());
                }
                member.reset(rest);
                // Java reads some headers that this decoder rejects, and would find more records.
                must_be_member = rest.starts_with(&GZIP_MAGIC_AND_METHOD);
            }
            Ok(_) => {}
            // Java's reader takes no offence at other bytes after a member.
            Err(_) if !must_be_member && member.header().is_none() => return Ok(()),
            Err(error) => return Err(error),
        }
    }
}

fn failed(codec: Codec) -> impl Fn(io::Error) -> CompressionError {
    move |error| CompressionError::Corrupt { codec, what: error.to_string() }
}

/// What comes out of a stream. The memory grows as it comes, whatever the stream claims.
#[derive(Debug, Default)]
pub(super) struct Output {
    memory: Vec<u8>,
    filled: usize,
    limit: usize,
}

impl Output {
    /// What has come.
    pub(super) fn bytes(&self) -> &[u8] {
        &self.memory[..self.filled]
    }

    /// All the memory that is left, with room for `least` bytes more, but never past the limit.
    pub(super) fn room(&mut self, least: usize) -> &mut [u8] {
        let end = self.filled.saturating_add(least).min(self.limit);
        if self.memory.len() < end {
            // The system has zeros; builds for tests would write them one by one.
            self.memory.append(&mut vec![0; end - self.memory.len()]);
        }
        let end = self.memory.len().min(self.limit);
        &mut self.memory[self.filled..end]
    }

    /// So many bytes of the room were filled.
    pub(super) fn add(&mut self, count: usize) {
        self.filled += count;
    }

    pub(super) fn too_large(&self) -> CompressionError {
        CompressionError::TooLarge { limit_bytes: self.limit }
    }

    /// Lets `read` give more of a stream of `stream_bytes`, and says how much it was.
    fn fill(
        &mut self,
        stream_bytes: usize,
        read: impl FnOnce(&mut [u8]) -> Result<usize, CompressionError>,
    ) -> Result<usize, CompressionError> {
        if self.filled == self.limit {
            // Only the end may come now.
            return match read(&mut [0])? {
                0 => Ok(0),
                _ => Err(self.too_large()),
            };
        }
        let count = read(self.room(stream_bytes.max(STEP_BYTES)))?;
        self.add(count);
        Ok(count)
    }
}
