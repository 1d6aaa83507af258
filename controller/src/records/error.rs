//! Errors of decoding metadata records, control records and Raft messages.

use protocol_compat::wire::WireError;

/// Why bytes are no record of this release.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum RecordError {
    /// The bytes end too early.
    #[error("the record is cut off")]
    Short,
    /// A length or number that cannot be.
    #[error("{0}")]
    Malformed(&'static str),
    /// A record type of another release.
    #[error("unknown record type {0}")]
    UnknownType(i16),
    /// A record version of another release.
    #[error("unknown version {version} of record type {api_key}")]
    UnknownVersion {
        /// The type.
        api_key: i16,
        /// The version.
        version: i16,
    },
    /// A tagged field of another release: leaving it out would lose metadata.
    #[error("unknown tagged field {0}")]
    UnknownTag(u32),
}

impl From<WireError> for RecordError {
    fn from(error: WireError) -> Self {
        match error {
            WireError::Short { .. } => Self::Short,
            WireError::Invalid { what, .. } => Self::Malformed(what),
            WireError::Trailing(_) => Self::Malformed("trailing bytes after the record"),
            WireError::Version(_) => Self::Malformed("unsupported version"),
        }
    }
}
