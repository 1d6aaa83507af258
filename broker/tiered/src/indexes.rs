//! The `.indexes` object: a segment's index files, joined without separators. The manifest has
//! their positions.

use bytes::Bytes;
use protocol_compat::ids::Offset;
use storage::format::offset_index::{self, OffsetIndexEntry};
use storage::format::producer_snapshot::{self, ProducerEntry};
use storage::format::time_index::{self, TimeIndexEntry};
use storage::format::txn_index::{self, AbortedTxn};
use storage::format::{FormatError, epoch_checkpoint};

use crate::{EpochEntry, Error};

/// The index files of a segment, in Kafka's formats.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Indexes {
    /// The `.index` file.
    pub offset: Bytes,
    /// The `.timeindex` file.
    pub time: Bytes,
    /// The producer `.snapshot` at the base offset of the next segment.
    pub producer_snapshot: Bytes,
    /// The text of `leader-epoch-checkpoint`, up to the segment's end.
    pub leader_epochs: Bytes,
    /// The `.txnindex` file; empty if the segment has none.
    pub transaction: Bytes,
}

impl Indexes {
    /// Collects the files of a segment. `epochs` is [`History::through`](crate::History::through)
    /// of its end offset.
    #[must_use]
    pub fn new(
        offset: Bytes,
        time: Bytes,
        producer_snapshot: Bytes,
        epochs: &[EpochEntry],
        transaction: Bytes,
    ) -> Self {
        let leader_epochs = epoch_checkpoint::encode(epochs).into();
        Self { offset, time, producer_snapshot, leader_epochs, transaction }
    }

    /// The indexes of the segment after its first `removed` bytes are replaced by `added` bytes.
    /// The other files have offsets and no positions, and still apply.
    #[must_use]
    pub fn with_new_head(&self, removed: u32, added: u32) -> Self {
        let moved = offset_index::parse_rising(&self.offset).into_iter().filter_map(|entry| {
            let position = entry.position.checked_sub(removed)?.checked_add(added)?;
            (position > 0).then(|| OffsetIndexEntry { position, ..entry }.to_bytes())
        });
        Self { offset: moved.flatten().collect(), ..self.clone() }
    }

    pub(crate) fn parts(&self) -> [&[u8]; 5] {
        [&self.offset, &self.time, &self.producer_snapshot, &self.leader_epochs, &self.transaction]
    }

    /// The content of the object. [`Manifest::split`](crate::Manifest::split) is the inverse.
    #[must_use]
    pub fn join(&self) -> Bytes {
        self.parts().concat().into()
    }

    /// The total size in bytes.
    #[must_use]
    pub fn size(&self) -> usize {
        self.parts().iter().map(|part| part.len()).sum()
    }

    /// The position of a batch at or before the one that holds `offset`, in a segment that starts
    /// at `base`.
    #[must_use]
    pub fn position_of(&self, base: Offset, offset: Offset) -> u32 {
        let wanted = offset.0.saturating_sub(base.0);
        let parse = |bytes: &[u8]| OffsetIndexEntry::parse(bytes, 0);
        last_entry::<{ offset_index::ENTRY_BYTES }, _>(&self.offset, parse, |entry| {
            i64::from(entry.relative_offset) <= wanted
        })
        .map_or(0, |entry| entry.position)
    }

    /// The position of a batch at or before the first record with at least this timestamp.
    #[must_use]
    pub fn position_of_time(&self, timestamp: i64) -> u32 {
        let parse = |bytes: &[u8]| TimeIndexEntry::parse(bytes, 0);
        last_entry::<{ time_index::ENTRY_BYTES }, _>(&self.time, parse, |entry| {
            entry.timestamp.0 < timestamp
        })
        .map_or(0, |entry| self.position_of(Offset(0), Offset(entry.relative_offset.into())))
    }

    /// The transactions whose abort markers are in this segment.
    ///
    /// # Errors
    /// The index is damaged.
    pub fn aborted(&self) -> Result<Vec<AbortedTxn>, Error> {
        txn_index::parse(&self.transaction).map_err(damaged("transaction index"))
    }

    /// The producers' state after the segment's last record.
    ///
    /// # Errors
    /// The snapshot is damaged.
    pub fn producers(&self) -> Result<Vec<ProducerEntry>, Error> {
        producer_snapshot::parse(&self.producer_snapshot).map_err(damaged("producer snapshot"))
    }

    /// The uploader's leader epochs, from its log start offset to the segment's end.
    ///
    /// # Errors
    /// The checkpoint is damaged.
    pub fn epochs(&self) -> Result<Vec<EpochEntry>, Error> {
        epoch_checkpoint::parse(&self.leader_epochs).map_err(damaged("leader epoch index"))
    }
}

fn damaged(what: &'static str) -> impl Fn(FormatError) -> Error {
    move |error| Error::new(format!("invalid {what}: {}", error.0))
}

/// The last entry that `is_before` accepts. An untrimmed file ends in zeros, which are no entries.
fn last_entry<const N: usize, T>(
    file: &[u8],
    parse: impl Fn(&[u8]) -> Option<T>,
    is_before: impl Fn(T) -> bool,
) -> Option<T> {
    let (entries, _) = file.as_chunks::<N>();
    let count = entries.partition_point(|it| *it != [0; N] && parse(it).is_some_and(&is_before));
    parse(&entries[count.checked_sub(1)?])
}
