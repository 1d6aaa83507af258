//! Why a step of a mirror has not succeeded, and what follows from that.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use controller::mirror::{PRODUCERS_MAX, StopCause};
use kelda_client::client::name_of;
use kelda_client::mirror::CopyState;
use protocol_compat::ErrorCode;
use protocol_compat::batch::BatchError;
use protocol_compat::ids::{BrokerId, Offset};

use super::source::Address;

#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum Halt {
    /// The normal course of the work. It is no problem.
    #[error(transparent)]
    Waiting(#[from] Wait),
    /// A problem that the status shows while the step is retried.
    #[error(transparent)]
    Retriable(#[from] Failure),
    /// The partition stops until an operator decides.
    #[error(transparent)]
    NeedsOperator(#[from] Stop),
    /// Nothing is left to do, or other work has replaced this one.
    #[error("the work has ended")]
    Done,
}

/// What a failure is about.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum Subject {
    #[error("topic {0}")]
    Topic(Arc<str>),
    #[error("{0}-{1}")]
    Partition(Arc<str>, i32),
    #[error("group {0}")]
    Group(String),
    #[error(
        "the source lacks the changed configs of group {0}: set them there, or give them up with `alter --group-configs=false`"
    )]
    GroupConfigs(String),
    #[error("group offsets are not current")]
    Offsets,
    #[error("the resync waits for group {0}")]
    Rewind(String),
    #[error("the ACLs cannot be copied")]
    Acls,
    #[error("{}", .0.display())]
    File(Arc<std::path::Path>),
}

/// Why a copy has not reached an offset of the source.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum Behind {
    /// As its leader has described it.
    #[error("{0}")]
    Reported(String),
    #[error("the partition is {0}")]
    State(CopyState),
    #[error("the copy lacks {0} records")]
    Records(i64),
    #[error("a transaction is open at offset {0}")]
    Transaction(i64),
    #[error("the source has not told its end offset")]
    NoMark,
    #[error("its records are being written back")]
    WritingBack,
}

#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum Wait {
    #[error("the mirror is paused")]
    Paused,
    #[error("the ISR has not committed the last records yet")]
    Commit,
    #[error("the partition has a new leader epoch")]
    NewEpoch,
    #[error("the source's configs are not copied yet")]
    Configs,
    #[error("the source's ACLs are not copied yet")]
    Acls,
    #[error("this broker's metadata is behind")]
    Metadata,
    #[error("{}-{}: {}", .0.0, .0.1, .1)]
    Partition((Arc<str>, i32), Behind),
    #[error("producers still write to {} at the source", .0)]
    Producers(String),
    #[error("topic {0} has partitions that are not copied yet")]
    NewPartitions(Arc<str>),
    #[error("broker {0} has not copied the group offsets yet")]
    Offsets(BrokerId),
    #[error("the group offsets are being written back")]
    HandBack,
    /// The line of a difference, or a problem that a broker has reported.
    #[error("{0}")]
    Reported(String),
}

#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum Failure {
    #[error("{0}: {1}")]
    Of(Subject, Box<Failure>),
    #[error("{}", describe(.0, .1))]
    Connection(Address, Arc<io::Error>),
    /// An error code of the source, and the operation that an ACL there must allow.
    #[error("{}", explain(*.0, .1))]
    Source(i16, &'static str),
    #[error("the source's response has no {0}")]
    Incomplete(&'static str),
    #[error("the source is unreachable")]
    Unreachable,
    #[error("{0} has the id of this cluster, and so cannot be its source")]
    OwnCluster(Address),
    #[error("{to} belongs to cluster {found}, but the mirror's source is {pinned}")]
    OtherCluster { to: Address, found: String, pinned: String },
    #[error("the source has deleted the topic, or the login lacks DESCRIBE on it")]
    NoTopic,
    #[error("the source's topic has fewer partitions")]
    NoPartition,
    #[error("the partition has no leader at the source")]
    NoLeader,
    /// Which API the source lacks.
    #[error("{0}")]
    Unsupported(String),
    #[error(
        "the source cannot list its groups: name all of them, as in --groups 'a|b', or none with --groups ''"
    )]
    NoGroupList,
    #[error(
        "the source's {0} need more than {1} bytes of memory: raise kelda.memory.bytes, select fewer topics or groups, or let the login see fewer"
    )]
    TooMany(&'static str, usize),
    #[error("the source lists more than {0} brokers")]
    Brokers(usize),
    #[error(
        "the mirror needs more than {0} connections, an eighth of the limit on open files: raise it"
    )]
    Connections(usize),
    #[error("this cluster's kelda.memory.bytes allows no more than {0} replicas on each broker")]
    Replicas(usize),
    #[error("the source reports the impossible offsets {0} to {1}")]
    Range(i64, i64),
    #[error(
        "the source sends no record from offset {0} on, although it reports more: it throttles, or compaction has removed them, which one new record there would prove"
    )]
    Withheld(Offset),
    #[error("the source's batch at offset {0} would be refused from a client: {1}")]
    Invalid(Offset, Box<Failure>),
    #[error("it has members at the source")]
    MembersAtSource,
    #[error("it still has members here: stop them")]
    MembersHere,
    #[error("the source ends at offset {0}, and the copy at {1}")]
    Shorter(Offset, Offset),
    #[error("the source's log starts at offset {0}, beyond the copy")]
    StartsBeyond(Offset),
    #[error("the source sends no batch for offset {0}")]
    NoBatch(Offset),
    #[error("the source does not complete a transaction")]
    UnendedTransaction,
    #[error("a transaction of another producer is open at offset {0} of the source")]
    ForeignTransaction(i64),
    #[error(transparent)]
    Batch(Arc<BatchError>),
    #[error("the ISR is smaller than min.insync.replicas")]
    SmallIsr,
    #[error("the log directory is low on space")]
    LowSpace,
    #[error("the log directory has too little space to set the records aside")]
    NoSpaceToSetAside,
    #[error("the local log has rejected a batch: {0}")]
    Append(Arc<storage::log::AppendError>),
    #[error("reading offset {} of the local log failed with {}", .0, .1.name())]
    Read(Offset, ErrorCode),
    #[error("the leader is not in contact with its cluster")]
    Isolated,
    #[error("broker {0} does not respond")]
    SilentBroker(BrokerId),
    #[error("the local coordinator responded with {}", .0.name())]
    Coordinator(ErrorCode),
    #[error("the topic of the group offsets cannot be created")]
    NoOffsetsTopic,
    /// The error code, and the controller's explanation of it.
    #[error("{1}")]
    Controller(i16, String),
    #[error("the controller has not recorded the return's producer")]
    Unrecorded,
    #[error("invalid regular expression {0}: {1}")]
    Pattern(String, String),
    #[error("kelda.mirror.dir is not set")]
    NoDirectory,
    #[error("the link's file is not loaded")]
    NotLoaded,
    /// What the reader or a parser of the link's file says.
    #[error("{0}")]
    File(String),
    #[error("the broker is stopping")]
    Stopping,
}

#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum Stop {
    #[error("the source has another record at offset {0}")]
    OtherRecord(Offset),
    #[error("the source has deleted the topic and created it again")]
    Recreated,
    #[error("the source has deleted the offsets {} to {} before they were copied", .0.start, .0.end)]
    Overtaken(Range<Offset>),
    #[error(
        "the copy was behind for longer than delete.retention.ms, so compaction may have removed tombstones that it lacks"
    )]
    Stale,
    #[error(
        "the source has lost records below the cut at offset {0}, so no return can complete it: cancel the return"
    )]
    SourceLost(Offset),
    #[error("the copy lacks the source's record at offset {0}")]
    Lacks(Offset),
    /// A failure that no retry has ended.
    #[error(transparent)]
    Lasting(Failure),
    #[error("{}: change the topic's {} there, and repeat the return", explain(*.0, "WRITE"), .1)]
    Rejected(i16, &'static str),
    #[error(transparent)]
    Unequal(#[from] Unequal),
}

/// Why a return cannot keep the offsets.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum Unequal {
    #[error("retention has removed records after the cut")]
    Expired,
    #[error("compaction has removed records after offset {0}")]
    Compacted(Offset),
    #[error("another producer, or a repeated marker, has taken offset {0} at the source")]
    Taken(Offset),
    #[error("the source has used offset {0} for itself, as Redpanda does in each transaction")]
    Hidden(Offset),
    #[error("the source has no transactions")]
    NoTransactions,
    #[error("more than {PRODUCERS_MAX} transactions are open at offset {0}")]
    Transactions(Offset),
    #[error("the source no longer accepts the return's producer: {0}")]
    Fenced(Failure),
    #[error("an earlier return has left other offsets at the source")]
    Earlier,
}

impl From<Unequal> for Halt {
    fn from(cause: Unequal) -> Self {
        Self::NeedsOperator(cause.into())
    }
}

impl From<BatchError> for Failure {
    fn from(error: BatchError) -> Self {
        Self::Batch(Arc::new(error))
    }
}

impl Failure {
    pub(crate) fn of(self, subject: Subject) -> Self {
        Self::Of(subject, Box::new(self))
    }

    pub(crate) fn of_partition(self, (topic, index): &(Arc<str>, i32)) -> Self {
        self.of(Subject::Partition(Arc::clone(topic), *index))
    }

    pub(crate) fn connection(to: &Address, error: io::Error) -> Self {
        Self::Connection(to.clone(), Arc::new(error))
    }

    /// The failure without its subjects.
    pub(crate) fn cause(&self) -> &Self {
        if let Self::Of(_, inner) = self { inner.cause() } else { self }
    }

    /// The source's error code, if it has sent one that this release knows.
    pub(crate) fn source_code(&self) -> Option<ErrorCode> {
        let Self::Source(code, _) = self.cause() else { return None };
        ErrorCode::from_code(*code)
    }

    /// Whether the source has said that it has no authorizer.
    pub(crate) fn lacks_authorizer(&self) -> bool {
        self.source_code() == Some(ErrorCode::SecurityDisabled)
    }

    /// Whether only outdated metadata, or an operator at the source, could end the failure.
    pub(crate) fn is_lasting(&self) -> bool {
        match self.cause() {
            Self::NoTopic
            | Self::NoPartition
            | Self::Shorter(..)
            | Self::Unsupported(_)
            | Self::TooMany(..) => true,
            Self::Source(..) => self.source_code().is_none_or(|code| !code.is_retriable()),
            _ => false,
        }
    }
}

impl Stop {
    pub(crate) fn cause(&self) -> StopCause {
        match self {
            Self::Recreated => StopCause::Recreated,
            Self::Overtaken(_) | Self::Unequal(Unequal::Expired) => StopCause::Overtaken,
            Self::Stale | Self::Lacks(_) => StopCause::Stale,
            _ => StopCause::Diverged,
        }
    }
}

fn explain(code: i16, operation: &str) -> String {
    let resource = match ErrorCode::from_code(code) {
        Some(ErrorCode::TopicAuthorizationFailed) => "topic",
        Some(ErrorCode::GroupAuthorizationFailed) => "group",
        Some(ErrorCode::ClusterAuthorizationFailed) => "cluster",
        Some(ErrorCode::TransactionalIdAuthorizationFailed) => "transactional id",
        _ => return format!("the source responded with {}", name_of(code)),
    };
    format!("{}: the login needs {operation} on the {resource} at the source", name_of(code))
}

fn describe(to: &Address, error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::PermissionDenied => format!("the login to {to} failed: {error}"),
        io::ErrorKind::TimedOut => format!("{to} does not respond"),
        io::ErrorKind::UnexpectedEof => {
            format!("{to} closed the connection: it is stopping, or has another security.protocol")
        }
        // A TLS alert, read as the size of a response.
        _ if error.to_string().contains("frame size exceeds") => {
            format!("{to} does not speak the protocol that security.protocol names: {error}")
        }
        _ => format!("the connection to {to} failed: {error}"),
    }
}
