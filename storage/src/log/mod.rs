//! One partition's log: segments, positions, appends, reads, recovery, retention, compaction.
//!
//! [`Log`] is a machine. Its append side does no IO: [`Log::stage`] gives offsets and keeps the bytes,
//! [`Log::next_io`] says what the shell must do next, and [`Log::write_done`], [`Log::sync_done`] and
//! [`Log::job_done`] say how it ended. What may block (open, roll, deletion, checkpoints) is a
//! [`LogJob`] for a pool thread. Reads never block: what is not in memory is answered
//! [`ReadError::Cold`].

mod append;
mod beginnings;
pub(crate) mod clean;
mod cold;
mod config;
mod deferred;
mod epoch_holders;
pub(crate) mod epochs;
mod error;
pub(crate) mod evidence;
pub(crate) mod files;
mod first_use;
mod full_disk;
mod graveyard;
mod hints;
mod index_search;
mod io;
mod jobs;
mod load;
#[allow(clippy::module_inception, reason = "the main type of this directory")]
mod log;
mod lookup;
mod patch;
mod pieces;
mod producers;
pub(crate) mod provenance;
mod read;
mod read_ahead;
mod recover;
mod recovery_point;
mod reindex;
pub(crate) mod remote_part;
mod retention;
pub(crate) mod salvage;
pub(crate) mod scan;
mod scrub;
mod sealed;
mod segment;
mod segment_reader;
mod side_files;
mod stalls;
mod start_offsets;
mod sync_state;
pub(crate) mod tail;
#[cfg(test)]
mod tests;
mod tiered;
pub(crate) mod tracker;
pub(crate) mod truncate;
mod truncation_state;
mod types;
mod upload;
pub(crate) mod verify;
mod work;
mod write;
mod writing;

pub use beginnings::Beginning;
pub use clean::{
    Cleanable, CleaningOrder, CleaningOutcome, CleaningReport, Pace, RemovedDeletes, TRIM_PASSES,
    records_from,
};
pub use cold::{Cold, ColdFile};
pub use config::{CleanupPolicy, Durability, LogConfig};
pub use error::{AppendError, LogError, ReadError};
pub use io::{LogIo, LogJob, LogJobDone, LogSlice};
pub use log::{Log, RecentBatches};
pub use lookup::LookupJob;
pub use patch::{Patch, PatchStep};
pub use pieces::{IoBudget, MemoryCharge, MemoryUse};
pub use read_ahead::PendingRead;
pub use remote_part::RemotePart;
pub use scrub::{ScrubCursor, ScrubJob, ScrubStep};
pub use start_offsets::LocalRetention;
pub use types::{
    AbortedTransaction, Appended, EpochEnd, LeaderAppend, Lookup, OpenArgs, ProducerView,
    RecoveryReport, StageOutcome, TimestampOffset,
};
pub use upload::{SealedSegment, SegmentIndexes, SegmentReader};
pub(crate) use write::buffer::{BUFFER_BYTES_MAX, DeferredBytes};
pub(crate) use write::journaled::Pin;
pub(crate) use writing::BufferOffer;

pub use crate::failure::{Damage, DirectoryFailed};
