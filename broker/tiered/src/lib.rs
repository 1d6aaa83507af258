//! The formats and rules of tiered storage, without I/O.
//!
//! | Module | Subject |
//! | --- | --- |
//! | [`record`] | The records of Kafka's `__remote_log_metadata` topic |
//! | [`layout`] | The object keys of Aiven's plugin |
//! | [`manifest`], [`indexes`] | The two objects that accompany each uploaded segment |
//! | [`catalog`] | The remote segments of one partition, searched along a leader epoch [`History`] |
//! | [`rules`] | What to upload, what expires, and what a replica may delete locally |

pub mod catalog;
mod history;
pub mod indexes;
pub mod layout;
pub mod manifest;
pub mod record;
pub mod rules;
mod segment;
#[cfg(test)]
mod tests;

pub use catalog::{Catalog, Found};
pub use history::History;
pub use indexes::Indexes;
pub use manifest::Manifest;
pub use record::Record;
pub use segment::{Segment, SegmentId, State, TopicIdPartition};
pub use storage::format::epoch_checkpoint::EpochEntry;

/// A record, manifest, index or snapshot is damaged, or uses a feature that Kelda cannot read.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0}")]
pub struct Error(String);

impl Error {
    fn new(message: impl Into<String>) -> Self {
        Self(message.into())
    }
}

impl From<protocol_compat::wire::WireError> for Error {
    fn from(error: protocol_compat::wire::WireError) -> Self {
        Self(error.to_string())
    }
}
