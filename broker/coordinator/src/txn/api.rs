//! The requests and responses of the transaction coordinator.

use std::sync::Arc;

use protocol_compat::ErrorCode;
use protocol_compat::ids::{ProducerId, Timestamp};

use super::transaction::{Beginner, Partitions, Producer, State, Transaction};

/// A request about one transactional id, or all of a shard.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum TxnRequest {
    /// A producer begins under an id.
    Begin {
        /// The transactional id.
        id: Arc<str>,
        /// Who.
        by: Beginner,
    },
    /// Partitions are written to in a producer's transaction, which begins with the first.
    Add {
        /// The transactional id.
        id: Arc<str>,
        /// Who writes.
        producer: Producer,
        /// Where.
        partitions: Partitions,
        /// `transaction.version` that the client speaks.
        client_version: i16,
    },
    /// Which of the partitions are not in the producer's open transaction?
    Verify {
        /// The transactional id.
        id: Arc<str>,
        /// Who writes.
        producer: Producer,
        /// Where.
        partitions: Partitions,
    },
    /// A producer ends its transaction.
    End {
        /// The transactional id.
        id: Arc<str>,
        /// Who.
        producer: Producer,
        /// Whether what it wrote counts.
        commit: bool,
        /// `transaction.version` that the client speaks.
        client_version: i16,
        /// An id that nobody has, if one was needed.
        fresh_id: Option<ProducerId>,
    },
    /// What is known of an id?
    Describe(Arc<str>),
    /// All of the shard.
    List,
}

/// The answer to a [`TxnRequest`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum TxnResponse {
    /// It was not done.
    Failed(ErrorCode),
    /// To [`TxnRequest::Begin`] and [`TxnRequest::End`]: whom the producer is now.
    Producer(Producer),
    /// To [`TxnRequest::Add`]: all are in.
    Added,
    /// To [`TxnRequest::Verify`]: these are not.
    Missing(Partitions),
    /// To be asked again with an id that nobody has.
    NeedsId,
    /// To [`TxnRequest::Describe`].
    Described(Box<Transaction>),
    /// To [`TxnRequest::List`].
    Listed(Vec<Listed>),
}

/// A transactional id in a list.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Listed {
    /// The transactional id.
    pub id: Arc<str>,
    /// Its producer.
    pub producer_id: ProducerId,
    /// Where its transaction stands.
    pub state: State,
    /// When that was begun.
    pub started: Option<Timestamp>,
}

impl TxnRequest {
    /// The request with the id that it needs.
    #[must_use]
    pub fn with_id(mut self, fresh: ProducerId) -> Self {
        match &mut self {
            Self::Begin { by, .. } => by.fresh_id = Some(fresh),
            Self::End { fresh_id, .. } => *fresh_id = Some(fresh),
            Self::Add { .. } | Self::Verify { .. } | Self::Describe(_) | Self::List => {}
        }
        self
    }

    /// The producer that the sender claims to be.
    pub(super) fn producer(&self) -> Option<Producer> {
        match self {
            Self::Begin { by, .. } => by.expected,
            Self::Add { producer, .. }
            | Self::Verify { producer, .. }
            | Self::End { producer, .. } => Some(*producer),
            Self::Describe(_) | Self::List => None,
        }
    }

    /// The id whose transaction the request may have to wait for.
    pub(super) fn id(&self) -> Option<&Arc<str>> {
        match self {
            Self::Begin { id, .. }
            | Self::Add { id, .. }
            | Self::Verify { id, .. }
            | Self::End { id, .. }
            | Self::Describe(id) => Some(id),
            Self::List => None,
        }
    }
}
