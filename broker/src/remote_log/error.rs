//! Why work on the remote tier failed.

use std::fmt::Display;

use kelda_objects::ErrorKind;
use kelda_tiered::record::TOPIC;
use protocol_compat::ErrorCode;
use protocol_compat::ids::{LeaderEpoch, Offset};

use crate::net::link::PeerError;

#[derive(Clone, Debug, thiserror::Error)]
pub(super) enum Error {
    /// Names the object.
    #[error(transparent)]
    Object(#[from] kelda_objects::Error),
    #[error("a request for {TOPIC} failed with {}", .0.name())]
    Metadata(ErrorCode),
    #[error("a request to the partition's leader failed with {0}")]
    Leader(PeerError),
    #[error("{TOPIC} has no segment for offset {0}")]
    NoSegment(Offset),
    #[error("the local segment at offset {0} cannot be read")]
    Local(Offset),
    #[error("the local segment at offset {0} has no leader epoch, so no replica could find it")]
    NoEpoch(Offset),
    #[error("the replica cannot append the remote batch at offset {0} of leader epoch {1}")]
    Rejected(Offset, LeaderEpoch),
    /// The replica was closed or truncated, its role or its topic's configs changed, or this broker
    /// may no longer write to the store.
    #[error("the work is no longer wanted")]
    Cancelled,
}

pub(super) fn damaged_object(key: &str, reason: impl Display) -> kelda_objects::Error {
    kelda_objects::Error::new(ErrorKind::Corrupt, key, format!("is damaged: {reason}"))
}

impl Error {
    pub(super) fn damaged(key: &str, reason: impl Display) -> Self {
        damaged_object(key, reason).into()
    }

    /// Whether the error is likely to end without an operator.
    pub(super) fn is_transient(&self) -> bool {
        match self {
            Self::Object(error) => error.kind() == ErrorKind::Unavailable,
            Self::Metadata(code) => code.is_retriable(),
            Self::Leader(error) => ErrorCode::from(*error).is_retriable(),
            _ => false,
        }
    }

    /// Whether a concurrent deletion would explain the error.
    pub(super) fn is_missing(&self) -> bool {
        match self {
            Self::Object(error) => error.kind() == ErrorKind::NotFound,
            other => matches!(other, Self::NoSegment(_)),
        }
    }

    /// The error code for a client.
    pub(super) fn code(&self) -> ErrorCode {
        match self {
            Self::Object(error) if error.kind() == ErrorKind::Corrupt => ErrorCode::CorruptMessage,
            Self::Cancelled => ErrorCode::NotLeaderOrFollower,
            _ => ErrorCode::KafkaStorageError,
        }
    }
}

impl From<crate::runtime::pool::PoolStopped> for Error {
    fn from(_: crate::runtime::pool::PoolStopped) -> Self {
        Self::Cancelled
    }
}
