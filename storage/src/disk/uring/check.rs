//! The ring's form of the [check](crate::disk::plain::ext4) that follows a sync on ext4.

use std::any::Any;
use std::ffi::CString;
use std::io;
use std::ops::Range;

use io_uring::{opcode, squeue};

use super::transfer::Step;
use crate::disk::File;
use crate::disk::plain::{PlainFile, ext4};

/// What a sync or a synchronous write must still do after the kernel has reported its success.
#[derive(Debug)]
pub(super) struct Check {
    /// The blocks that a write allocates in a journal file.
    allocated: Option<Range<u64>>,
    /// Set while the ring runs the check on this directory.
    directory: Option<CString>,
}

impl Check {
    pub(super) fn of_sync() -> Self {
        Self { allocated: None, directory: None }
    }

    /// Call before the write starts.
    pub(super) fn of_write(file: &dyn File, range: Range<u64>) -> Self {
        let allocates = plain(file).is_some_and(|file| file.begin_write(&range));
        Self { allocated: allocates.then_some(range), directory: None }
    }

    /// The operation has succeeded. [`Step::Again`] asks for the submission of [`Self::entry`].
    pub(super) fn begin(&mut self, file: &dyn File, is_write: bool, can_submit: bool) -> Step {
        let is_overwrite = is_write && plain(file).is_some_and(|file| !file.needs_check());
        let Some(fd) = file.fd().filter(|fd| !is_overwrite && ext4::may_have_journal(*fd)) else {
            return self.end(file, Ok(()));
        };
        // The check can wait for a commit of the file system, so a worker of the kernel runs it.
        self.directory = can_submit.then(|| ext4::directory_of(fd)).flatten();
        if self.directory.is_some() { Step::Again } else { self.end(file, ext4::check_file(fd)) }
    }

    /// `None` before [`Self::begin`]. It points into `self`.
    pub(super) fn entry(&self) -> Option<squeue::Entry> {
        // The ring cannot remove an attribute. To replace an absent one takes the same path.
        let (name, path) = (ext4::ABSENT_ATTRIBUTE.as_ptr(), self.directory.as_ref()?.as_ptr());
        Some(opcode::SetXattr::new(name, name.cast(), path, 0).flags(libc::XATTR_REPLACE).build())
    }

    pub(super) fn is_submitted(&self) -> bool {
        self.directory.is_some()
    }

    /// Takes the result of [`Self::entry`].
    pub(super) fn take(&mut self, file: &dyn File, result: i32) -> Step {
        let unclear = file.fd().filter(|_| result != -libc::ENODATA);
        self.end(file, unclear.map_or(Ok(()), ext4::check_file))
    }

    fn end(&mut self, file: &dyn File, result: io::Result<()>) -> Step {
        if let Err(error) = result {
            return Step::Failed(error);
        }
        if let Some((file, range)) = plain(file).zip(self.allocated.take()) {
            file.checked_write(range);
        }
        Step::Done
    }
}

/// `None` for a wrapped file, whose writes are all checked.
fn plain(file: &dyn File) -> Option<&PlainFile> {
    (file as &dyn Any).downcast_ref()
}
