//! Emulates O_DSYNC on any [`File`].

use std::io;
use std::os::fd::BorrowedFd;

use bytes::Bytes;

use super::{File, FileRef, forward};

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

    forward! { 0:
        fn read_at(buf: &mut [u8], pos: u64) -> io::Result<usize>;
        fn read_at_nowait(buf: &mut [u8], pos: u64) -> io::Result<usize>;
        fn is_cached(pos: u64, len: u32) -> bool;
        fn drop_cached(pos: u64) -> io::Result<()>;
        fn sync_data() -> io::Result<()>;
        fn set_len(len: u64) -> io::Result<()>;
        fn reserve(pos: u64, len: u64) -> io::Result<()>;
        fn size() -> io::Result<u64>;
    }
}
