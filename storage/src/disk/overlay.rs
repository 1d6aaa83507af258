//! A view of a file in which some ranges come from memory.

use std::any::Any;
use std::io;
use std::ops::Range;
use std::os::fd::BorrowedFd;
use std::sync::Arc;

use bytes::Bytes;

use super::{File, FileRef};

/// Divides a range of a file into the parts that [`File::in_memory`] has, with their bytes, and the
/// parts between them.
pub fn parts(
    file: &dyn File,
    mut range: Range<u64>,
) -> impl Iterator<Item = (Range<u64>, Option<Bytes>)> {
    let mut pieces = file.in_memory();
    std::iter::from_fn(move || {
        let end_of = |(start, bytes): &(u64, Bytes)| start + bytes.len() as u64;
        pieces = &pieces[pieces.partition_point(|piece| end_of(piece) <= range.start)..];
        let (end, bytes) = match pieces.first() {
            _ if range.is_empty() => return None,
            Some(piece @ (start, bytes)) if *start <= range.start => {
                let end = end_of(piece).min(range.end);
                (end, Some(bytes.slice(index(range.start - start)..index(end - start))))
            }
            next => (next.map_or(range.end, |(start, _)| range.end.min(*start)), None),
        };
        Some((std::mem::replace(&mut range.start, end)..end, bytes))
    })
}

/// A distance within a piece of memory.
pub(crate) fn index(distance: u64) -> usize {
    usize::try_from(distance).unwrap_or(usize::MAX)
}

/// Lays sorted, disjoint pieces over a file. The result cannot be written.
pub(crate) fn over(file: FileRef, pieces: Vec<(u64, Bytes)>) -> FileRef {
    if pieces.is_empty() { file } else { Arc::new(Overlay { file, pieces }) }
}

/// The file that was passed to [`over`].
pub(crate) fn beneath(file: &FileRef) -> &FileRef {
    let any: &dyn Any = &**file;
    any.downcast_ref::<Overlay>().map_or(file, |overlay| &overlay.file)
}

#[derive(Debug)]
struct Overlay {
    file: FileRef,
    pieces: Vec<(u64, Bytes)>,
}

impl Overlay {
    fn read(
        &self,
        buf: &mut [u8],
        pos: u64,
        read_file: fn(&dyn File, &mut [u8], u64) -> io::Result<usize>,
    ) -> io::Result<usize> {
        for (range, bytes) in parts(self, pos..pos + buf.len() as u64) {
            let part = &mut buf[index(range.start - pos)..index(range.end - pos)];
            match bytes {
                Some(bytes) => part.copy_from_slice(&bytes),
                None => match read_file(&*self.file, part, range.start)? {
                    count if count < part.len() => return Ok(index(range.start - pos) + count),
                    _ => {}
                },
            }
        }
        Ok(buf.len())
    }
}

fn read_only() -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

impl File for Overlay {
    fn read_at(&self, buf: &mut [u8], pos: u64) -> io::Result<usize> {
        self.read(buf, pos, |file, buf, pos| file.read_at(buf, pos))
    }

    fn read_at_nowait(&self, buf: &mut [u8], pos: u64) -> io::Result<usize> {
        self.read(buf, pos, |file, buf, pos| file.read_at_nowait(buf, pos))
    }

    fn is_cached(&self, pos: u64, len: u32) -> bool {
        parts(self, pos..pos + u64::from(len)).all(|(Range { start, end }, bytes)| {
            bytes.is_some() || self.file.is_cached(start, u32::try_from(end - start).unwrap_or(len))
        })
    }

    fn in_memory(&self) -> &[(u64, Bytes)] {
        &self.pieces
    }

    fn size(&self) -> io::Result<u64> {
        let end = self.pieces.last().map_or(0, |(start, bytes)| start + bytes.len() as u64);
        Ok(self.file.size()?.max(end))
    }

    fn fd(&self) -> Option<BorrowedFd<'_>> {
        self.file.fd()
    }

    fn drop_cached(&self, pos: u64) -> io::Result<()> {
        self.file.drop_cached(pos)
    }

    fn write_all_at(&self, _: &[Bytes], _: u64) -> io::Result<()> {
        read_only()
    }

    fn sync_data(&self) -> io::Result<()> {
        read_only()
    }

    fn set_len(&self, _: u64) -> io::Result<()> {
        read_only()
    }

    fn reserve(&self, _: u64, _: u64) -> io::Result<()> {
        read_only()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::sim::SimDisk;
    use crate::disk::{FileSystem, OpenMode};

    #[test]
    fn every_range_reads_memory_where_there_is_some_and_the_file_elsewhere() {
        let file = SimDisk::new(1).open("/f".as_ref(), OpenMode::Create).expect("created");
        file.write_all_at(&["abcdefgh".into()], 0).expect("written");
        let view = over(file, vec![(1, "BC".into()), (3, "D".into()), (7, "HIJ".into())]);
        let expected = b"aBCDefgHIJ";
        for (start, end) in (0..=10).flat_map(|start| (start..=12).map(move |end| (start, end))) {
            let mut found = vec![0; end - start];
            let count = view.read_at(&mut found, start as u64).expect("read");
            assert_eq!(found[..count], expected[start..end.min(10)]);
        }
    }
}
