//! The content of a put.

use std::fs::File;
use std::ops::Range;
use std::sync::Arc;
use std::{fmt, io};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use object_store::PutPayload;

use crate::{Error, ErrorKind};

pub(crate) type Reader = dyn Fn(Range<u64>) -> io::Result<Vec<Bytes>> + Send + Sync;
type Fetcher = dyn Fn(Range<u64>) -> BoxFuture<'static, Result<Bytes, Error>> + Send + Sync;

#[derive(Clone)]
enum Source {
    Bytes(Bytes),
    Reader(Arc<Reader>),
    Fetcher(Arc<Fetcher>),
}

/// Bytes in memory, or a source that is read in bounded parts during the upload.
#[derive(Clone)]
pub struct Payload {
    source: Source,
    len: u64,
}

impl Payload {
    /// The first `len` bytes of an open file, which must not use direct I/O. The upload does not
    /// move the file's cursor, and continues if the file is deleted.
    #[must_use]
    pub fn file(file: impl Into<Arc<File>>, len: u64) -> Self {
        let file: Arc<File> = file.into();
        Self::reader(len, move |range| {
            Ok(vec![read_exact_at(&file, range.start, (range.end - range.start) as usize)?])
        })
    }

    /// `len` bytes from a function that returns a range in pieces, and may block. Each attempt of
    /// a put reads the ranges in order from 0, and stores nothing if a read fails.
    #[must_use]
    pub fn reader(
        len: u64,
        read: impl Fn(Range<u64>) -> io::Result<Vec<Bytes>> + Send + Sync + 'static,
    ) -> Self {
        Self { source: Source::Reader(Arc::new(read)), len }
    }

    /// `len` bytes from a function that downloads a range.
    #[must_use]
    pub fn fetcher<F: Future<Output = Result<Bytes, Error>> + Send + 'static>(
        len: u64,
        fetch: impl Fn(Range<u64>) -> F + Send + Sync + 'static,
    ) -> Self {
        Self { source: Source::Fetcher(Arc::new(move |range| Box::pin(fetch(range)))), len }
    }

    /// The length in bytes.
    #[must_use]
    pub fn len(&self) -> u64 {
        self.len
    }

    /// Whether the length is zero.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Reads the whole content on the calling thread, for a back end that lives in memory.
    ///
    /// # Errors
    /// The source cannot be read, or is shorter than the payload.
    pub async fn to_bytes(&self, key: &str) -> Result<Bytes, Error> {
        let pieces = self.range(0..self.len).await?.read(0..self.len);
        Ok(pieces.map_err(|error| unreadable(key, &error))?.concat().into())
    }

    pub(crate) fn is_in_memory(&self) -> bool {
        matches!(self.source, Source::Bytes(_))
    }

    /// Prepares the reads within a range, which for a fetcher means its download.
    pub(crate) async fn range(&self, range: Range<u64>) -> Result<Readable, Error> {
        Ok(match &self.source {
            Source::Bytes(bytes) => Readable::Memory { start: 0, bytes: bytes.clone() },
            Source::Fetcher(fetch) => {
                Readable::Memory { start: range.start, bytes: fetch(range).await? }
            }
            Source::Reader(read) => Readable::Blocking(Arc::clone(read)),
        })
    }

    /// Reads a range without blocking the `objects` thread.
    pub(crate) async fn part(
        &self,
        key: &str,
        range: Range<u64>,
    ) -> Result<impl Into<PutPayload>, Error> {
        let read = match self.range(range.clone()).await? {
            memory @ Readable::Memory { .. } => memory.read(range),
            blocking => tokio::task::spawn_blocking(move || blocking.read(range))
                .await
                .unwrap_or_else(|error| Err(io::Error::other(error))),
        };
        read.map(PutPayload::from_iter).map_err(|error| unreadable(key, &error))
    }
}

/// A range of a payload.
pub(crate) enum Readable {
    Memory { start: u64, bytes: Bytes },
    Blocking(Arc<Reader>),
}

impl Readable {
    /// Reads a part of the range, given by its positions in the payload.
    pub(crate) fn read(&self, range: Range<u64>) -> io::Result<Vec<Bytes>> {
        match self {
            Self::Memory { start, bytes } => {
                Ok(vec![bytes.slice((range.start - start) as usize..(range.end - start) as usize)])
            }
            Self::Blocking(read) => read(range),
        }
    }
}

fn unreadable(key: &str, error: &io::Error) -> Error {
    Error::new(ErrorKind::Unavailable, key, format!("cannot read the local file: {error}"))
}

/// Reads `length` bytes into a buffer that is not zeroed first.
pub(crate) fn read_exact_at(file: &File, position: u64, length: usize) -> io::Result<Bytes> {
    let mut buffer = Vec::with_capacity(length);
    while buffer.len() < length {
        let at = position + buffer.len() as u64;
        match rustix::io::pread(file, rustix::buffer::spare_capacity(&mut buffer), at) {
            Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
            Ok(_) | Err(rustix::io::Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
    }
    buffer.truncate(length);
    Ok(buffer.into())
}

impl From<Bytes> for Payload {
    fn from(bytes: Bytes) -> Self {
        Self { len: bytes.len() as u64, source: Source::Bytes(bytes) }
    }
}

impl From<Vec<u8>> for Payload {
    fn from(bytes: Vec<u8>) -> Self {
        Bytes::from(bytes).into()
    }
}

impl From<String> for Payload {
    fn from(text: String) -> Self {
        Bytes::from(text).into()
    }
}

/// Omits the content, which can hold records and credentials.
impl fmt::Debug for Payload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Payload").field("len", &self.len).finish_non_exhaustive()
    }
}
