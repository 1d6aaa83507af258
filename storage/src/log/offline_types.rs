//! The types of `dirs/offline/`, which were released under `log`.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use protocol_compat::ids::Offset;

use super::Damage;
use crate::checkpointer::Checkpoints;
use crate::disk::FileSystem;

/// A log directory as a tool sees it. Opening it leaves the clean-shutdown marker in place.
#[derive(Debug)]
pub struct OfflineDir {
    pub(crate) fs: Arc<dyn FileSystem>,
    pub(crate) path: PathBuf,
    pub(crate) checkpoints: Arc<Checkpoints>,
    pub(crate) in_cache: bool,
    /// Keeps brokers out of the directory.
    pub(crate) lock: Option<Box<dyn Debug + Send + Sync>>,
}

/// The state of a partition directory.
#[derive(Debug, Default)]
pub struct Inspection {
    /// Damaged or missing record data.
    pub damage: Vec<Damage>,
    /// The offsets whose records a repair cannot salvage.
    pub lost: Vec<Range<Offset>>,
    /// Damaged or missing files that can be rebuilt from the records.
    pub rebuildable: Vec<PathBuf>,
    /// Other facts that an operator should know.
    pub notes: Vec<String>,
    /// The number of records that can be read or salvaged.
    pub records: u64,
    /// The log end offset after a repair.
    pub end: Offset,
    /// The new contents of the segments that a repair rewrites, by base offset.
    pub(crate) rewrites: BTreeMap<Offset, Vec<Piece>>,
    /// Segments that compaction had replaced. A repair sets them aside.
    pub(crate) superseded: Vec<Offset>,
}

/// A part of a rewritten segment.
#[derive(Debug)]
pub(crate) enum Piece {
    /// Bytes of the original file.
    Kept(Range<u64>),
    New(Bytes),
}
