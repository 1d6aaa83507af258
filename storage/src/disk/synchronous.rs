//! Emulates O_DSYNC on any [`File`].

use std::io;
use std::os::fd::BorrowedFd;

use bytes::Bytes;

use super::{File, FileRef};

#[derive(Debug)]
pub(super) struct Synchronous(pub(super) FileRef);

impl File for Synchronous {
    fn write_all_at(&self, chunks: &[Bytes], pos: u64) -> io::Result<()> {
        self.0.write_all_at(chunks, pos)?;
        self.0.sync_data()
    }

    fn is_synchronous(&self) -> bool {
        true
    }

    /// A write through the descriptor would omit the sync.
    fn fd(&self) -> Option<BorrowedFd<'_>> {
        None
    }

    fn read_at(&self, buf: &mut [u8], pos: u64) -> io::Result<usize> {
        self.0.read_at(buf, pos)
    }

    fn read_at_nowait(&self, buf: &mut [u8], pos: u64) -> io::Result<usize> {
        self.0.read_at_nowait(buf, pos)
    }

    fn is_cached(&self, pos: u64, len: u32) -> bool {
        self.0.is_cached(pos, len)
    }

    fn drop_cached(&self, pos: u64) -> io::Result<()> {
        self.0.drop_cached(pos)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.0.sync_data()
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.0.set_len(len)
    }

    fn reserve(&self, pos: u64, len: u64) -> io::Result<()> {
        self.0.reserve(pos, len)
    }

    fn size(&self) -> io::Result<u64> {
        self.0.size()
    }
}
