//! The decisions of a mirror. Nothing here does I/O or reads a clock.

pub(super) mod batches;
pub(super) mod cursor;
pub(super) mod marks;
pub(super) mod replay;
pub(crate) mod rewinds;
pub(crate) mod selection;
