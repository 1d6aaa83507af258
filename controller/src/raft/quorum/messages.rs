//! What the nodes of a quorum say to each other, without the wire's topics and sentinels.

use bytes::Bytes;
use protocol_compat::ErrorCode;
use protocol_compat::batch::{BatchError, BatchIter};
use protocol_compat::ids::{BrokerId, DirectoryId, LeaderEpoch, Offset};

/// A replica of the metadata log. With another directory a node is another replica (KIP-853); static quorums know none.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Replica {
    /// The node.
    pub id: BrokerId,
    /// Where its log is, if that is known.
    pub directory: Option<DirectoryId>,
}

impl Replica {
    /// Whether both can be the same.
    #[must_use]
    pub fn is(self, other: Self) -> bool {
        let differ = self.directory.zip(other.directory).is_some_and(|(own, its)| own != its);
        self.id == other.id && !differ
    }
}

/// Where a log ends, or a part of it: the greater one holds all that was committed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct LogEnd {
    /// Epoch of the last record.
    pub epoch: LeaderEpoch,
    /// The offset after it.
    pub offset: Offset,
}

/// Names a request until its answer. Those of one round of votes share it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct RequestId(pub u64);

/// Names what another node has asked until its answer; chosen by whoever carries it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Token(pub u64);

/// A request of one node to another.
#[derive(Clone, PartialEq, Debug)]
pub enum Request {
    /// Vote.
    Vote(Vote),
    /// BeginQuorumEpoch: the sender leads.
    BeginEpoch {
        /// The sender.
        leader: BrokerId,
        /// What it leads.
        epoch: LeaderEpoch,
    },
    /// EndQuorumEpoch: the sender leads no longer.
    EndEpoch {
        /// The sender.
        leader: BrokerId,
        /// What it has led.
        epoch: LeaderEpoch,
        /// Who had best be next, the best first.
        successors: Vec<BrokerId>,
    },
    /// Fetch.
    Fetch(Fetch),
    /// FetchSnapshot: a piece of a snapshot.
    FetchSnapshot {
        /// The sender.
        replica: Replica,
        /// The epoch that the sender is in.
        epoch: LeaderEpoch,
        /// Which one.
        snapshot: LogEnd,
        /// From here on.
        position: u64,
    },
}

/// Asks for a vote.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Vote {
    /// Who wants it.
    pub candidate: Replica,
    /// The epoch that it wants to lead; while it only asks whether it would be elected (KIP-996), the one it is in.
    pub epoch: LeaderEpoch,
    /// The end of its log.
    pub last: LogEnd,
    /// Whose vote it wants: with another directory a node does not know what it has promised.
    pub voter: Option<DirectoryId>,
    /// Whether it only asks.
    pub is_pre_vote: bool,
}

/// Asks for what follows a log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Fetch {
    /// Who asks.
    pub replica: Replica,
    /// The epoch that it is in.
    pub epoch: LeaderEpoch,
    /// Where its log ends: everything before is on its disk, if it is a voter.
    pub end: LogEnd,
    /// What it knows to be committed (KIP-1166).
    pub high_watermark: Offset,
    /// How many milliseconds it waits for news.
    pub wait_ms: u64,
}

/// The epoch that a node is in, and who leads it, as far as it knows. Every answer tells it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Standing {
    /// The epoch.
    pub epoch: LeaderEpoch,
    /// Its leader.
    pub leader: Option<BrokerId>,
}

/// An answer as the machine gives it, without the bytes of log and snapshots.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Reply {
    Vote { is_granted: bool },
    Heard,
    Records { from: Offset, high_watermark: Offset },
    Diverging(LogEnd),
    Snapshot(LogEnd),
    Piece { snapshot: LogEnd, position: u64 },
    Refused(ErrorCode),
}

/// An answer.
#[derive(Clone, PartialEq, Debug)]
pub enum Answer {
    /// To a [`Vote`].
    Vote {
        /// Whether it is given.
        is_granted: bool,
    },
    /// To BeginQuorumEpoch and EndQuorumEpoch.
    Heard,
    /// What the log has from there on; nothing at its end.
    Records {
        /// The records.
        batches: Batches,
        /// All before is committed.
        high_watermark: Offset,
    },
    /// The logs differ after this.
    Diverging(LogEnd),
    /// What was asked for is only in a snapshot.
    Snapshot(LogEnd),
    /// A piece of a snapshot.
    Piece {
        /// Which one.
        snapshot: LogEnd,
        /// Bytes of all of it.
        size: u64,
        /// Where the piece begins.
        position: u64,
        /// The piece.
        bytes: Bytes,
    },
    /// No.
    Refused(ErrorCode),
}

/// Whole batches with the right checksums, one behind the other.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Batches {
    pub(crate) bytes: Bytes,
    /// Offset of the first record.
    pub(crate) base: Offset,
    /// Epoch and end of each.
    pub(crate) ends: Vec<LogEnd>,
}

impl Batches {
    /// Takes the whole batches at the front.
    ///
    /// # Errors
    /// Something else is there, or a batch was damaged.
    pub fn read(mut bytes: Bytes) -> Result<Self, BatchError> {
        let mut iter = BatchIter::new(&bytes);
        let (mut base, mut ends) = (None, Vec::new());
        for batch in iter.by_ref() {
            let batch = batch?;
            if !batch.header.crc_matches(batch.bytes) {
                let what = format!("the checksum at offset {} is wrong", batch.header.base_offset);
                return Err(BatchError::new(ErrorCode::CorruptMessage, what));
            }
            // The checksum does not cover the base offset.
            if ends.last().is_some_and(|end: &LogEnd| end.offset != batch.header.base_offset) {
                let what = format!("offset {} is out of sequence", batch.header.base_offset);
                return Err(BatchError::new(ErrorCode::CorruptMessage, what));
            }
            base = base.or(Some(batch.header.base_offset));
            let epoch = batch.header.partition_leader_epoch;
            ends.push(LogEnd { epoch, offset: batch.header.next_offset() });
        }
        let size = iter.position();
        bytes.truncate(size);
        Ok(Self { bytes, base: base.unwrap_or_default(), ends })
    }

    /// Their bytes.
    #[must_use]
    pub fn bytes(&self) -> &Bytes {
        &self.bytes
    }
}
