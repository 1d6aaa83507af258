//! The decisions of a mirror. Nothing here does I/O or reads a clock.

pub(super) mod acls;
pub(super) mod barrier;
pub(super) mod batches;
pub(super) mod bounds;
pub(super) mod comparison;
pub(super) mod cursor;
pub(super) mod expiry;
pub(super) mod feeds;
pub(super) mod homes;
pub(super) mod lacking;
pub(super) mod marks;
pub(super) mod replay;
pub(super) mod resync;
pub(crate) mod rewinds;
pub(crate) mod selection;
pub(super) mod services;
pub(super) mod translation;
