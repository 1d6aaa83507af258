//! The limits on what a source's responses may claim, and on the memory that a link keeps of them.

use std::cell::Cell;

use storage::mutation::Safeguard;

use crate::mirror::halt::Failure;

/// Half of the range stays free, so that no sum overflows and a promoted log can grow.
const OFFSET_MAX: i64 = 1 << 62;
/// The memory of an entry in a map, without its strings.
pub(crate) const ENTRY_BYTES: usize = 96;
/// The part of the memory budget that a replica must leave, with its buffers and its metadata.
pub(crate) const REPLICA_BYTES: usize = 32 << 10;

pub(crate) fn is_offset(offset: i64) -> bool {
    offset >= 0 && (offset <= OFFSET_MAX || Safeguard::SourceBounds.is_disabled())
}

/// The bytes that one result may take.
#[derive(Debug)]
pub(crate) struct Allowance {
    limit: usize,
    used: Cell<usize>,
}

impl Allowance {
    pub(crate) fn new(limit: usize) -> Self {
        Self { limit, used: Cell::new(0) }
    }

    pub(crate) fn share(&self, parts: usize) -> Self {
        Self::new(self.limit / parts)
    }

    pub(crate) fn take(&self, bytes: usize, what: &'static str) -> Result<(), Failure> {
        let used = self.used.get().checked_add(bytes).filter(|it| *it <= self.limit);
        self.used.set(used.ok_or(Failure::TooMany(what, self.limit))?);
        Ok(())
    }
}
