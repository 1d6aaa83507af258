//! [`EmptyFile`]: the file of a slice without bytes, which needs no descriptor.

use std::io;
use std::os::fd::BorrowedFd;

use bytes::Bytes;

use super::File;

/// A read-only file of size 0.
#[derive(Debug)]
pub(crate) struct EmptyFile;

impl File for EmptyFile {
    fn read_at(&self, _: &mut [u8], _: u64) -> io::Result<usize> {
        Ok(0)
    }

    fn read_at_nowait(&self, _: &mut [u8], _: u64) -> io::Result<usize> {
        Ok(0)
    }

    fn is_cached(&self, _: u64, _: u32) -> bool {
        true
    }

    fn drop_cached(&self, _: u64) -> io::Result<()> {
        Ok(())
    }

    fn write_all_at(&self, _: &[Bytes], _: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn sync_data(&self) -> io::Result<()> {
        Ok(())
    }

    fn set_len(&self, _: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn reserve(&self, _: u64, _: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn size(&self) -> io::Result<u64> {
        Ok(0)
    }

    fn fd(&self) -> Option<BorrowedFd<'_>> {
        None
    }
}
