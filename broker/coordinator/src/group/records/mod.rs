//! The records of groups and their offsets in `__consumer_offsets`, as Apache Kafka 4.4 writes and reads them.
//!
//! Keys begin with the record's type. One file for each kind of group; types that no file knows are left alone.

pub mod classic;
pub mod consumer;
pub mod offset;
pub mod share;
pub mod streams;

use std::sync::Arc;

use protocol_compat::ids::PartitionIndex;

use crate::record_codec::read_key;
use crate::shard::ReplayError;
use classic::read_group;
use consumer::ConsumerRecord;
use offset::read_offset;
use share::ShareRecord;
use streams::StreamsRecord;

pub use classic::{GroupValue, MemberValue, group_record};
pub use offset::{OffsetValue, offset_record};

/// A record; `None` where it takes away.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Record<'a> {
    /// A committed offset (types 0 and 1).
    Offset {
        /// The group.
        group: &'a str,
        /// The topic.
        topic: &'a str,
        /// The partition.
        partition: PartitionIndex,
        /// What was committed.
        value: Option<OffsetValue>,
    },
    /// A classic group (type 2).
    Classic {
        /// The group.
        group: Arc<str>,
        /// All of it.
        value: Option<GroupValue>,
    },
    /// A piece of a consumer group (types 3 to 8 and 16).
    Consumer {
        /// The group.
        group: Arc<str>,
        /// The piece.
        piece: ConsumerRecord,
    },
    /// A piece of a share group (types 10 to 15).
    Share {
        /// The group.
        group: Arc<str>,
        /// The piece.
        piece: ShareRecord,
    },
    /// A piece of a streams group (types 17 and 19 to 23).
    Streams {
        /// The group.
        group: Arc<str>,
        /// The piece.
        piece: StreamsRecord,
    },
    /// Another kind of group: not served, left as it is.
    Other(i16),
}

/// Reads a record.
///
/// # Errors
/// A key or a value that is cut off or no text, or of a version that is not known.
pub fn read<'a>(key: &'a [u8], value: Option<&[u8]>) -> Result<Record<'a>, ReplayError> {
    let (kind, mut key) = read_key(key)?;
    match kind {
        0 | 1 => Ok(Record::Offset {
            group: key.str("group")?,
            topic: key.str("topic")?,
            partition: key.get("partition")?,
            value: value.map(read_offset).transpose()?,
        }),
        2 => Ok(Record::Classic {
            group: key.get("group")?,
            value: value.map(read_group).transpose()?,
        }),
        kind @ 10..=15 => Ok(match ShareRecord::read(kind, &mut key, value)? {
            Some((group, piece)) => Record::Share { group, piece },
            None => Record::Other(kind),
        }),
        kind @ 17..=23 => Ok(match StreamsRecord::read(kind, &mut key, value)? {
            Some((group, piece)) => Record::Streams { group, piece },
            None => Record::Other(kind),
        }),
        kind => Ok(match ConsumerRecord::read(kind, &mut key, value)? {
            Some((group, piece)) => Record::Consumer { group, piece },
            None => Record::Other(kind),
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_kinds_of_groups_are_left_alone() {
        assert_eq!(read(&[0, 99, 0, 1, b'g'], None).expect("key"), Record::Other(99));
    }
}
