//! Object keys, as Aiven's plugin names them: `PREFIXtopic-TOPICID/partition/OFFSET-SEGMENTID.log`.

use protocol_compat::ids::{Offset, PartitionIndex};
use protocol_compat::wire::{Decoded, Reader};

use crate::{Segment, SegmentId, TopicIdPartition};

/// The length of a topic id or segment id in base64.
const ID_CHARS: usize = 22;

/// The objects of a segment.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Kind {
    /// The segment file.
    Log,
    /// The joined indexes.
    Indexes,
    /// The manifest.
    Manifest,
}

impl Kind {
    /// All kinds in the order of upload, so a manifest implies the other two objects.
    pub const ALL: [Self; 3] = [Self::Log, Self::Indexes, Self::Manifest];

    fn suffix(self) -> &'static str {
        match self {
            Self::Log => "log",
            Self::Indexes => "indexes",
            Self::Manifest => "rsm-manifest",
        }
    }
}

/// The beginning of the keys of a partition, with the final slash.
#[must_use]
pub fn partition_prefix(prefix: &str, partition: &TopicIdPartition) -> String {
    format!("{prefix}{}-{}/{}/", partition.topic, partition.topic_id, partition.partition)
}

/// The key of one object. The segment's custom metadata can override the prefix and the rest.
#[must_use]
pub fn key(prefix: &str, partition: &TopicIdPartition, segment: &Segment, kind: Kind) -> String {
    let custom = segment.custom_metadata.as_deref().and_then(|it| overrides(it).ok());
    let [own_prefix, path] = custom.unwrap_or_default();
    let (prefix, suffix) = (own_prefix.unwrap_or(prefix), kind.suffix());
    match path {
        Some(path) => format!("{prefix}{path}.{suffix}"),
        None => {
            let directory = partition_prefix(prefix, partition);
            format!("{directory}{:020}-{}.{suffix}", segment.start_offset.0, segment.id)
        }
    }
}

/// The keys of a segment's objects, in the order of [`Kind::ALL`].
#[must_use]
pub fn keys(prefix: &str, partition: &TopicIdPartition, segment: &Segment) -> [String; 3] {
    Kind::ALL.map(|kind| key(prefix, partition, segment, kind))
}

/// Reads tag 1 (the prefix) and tag 2 (the rest of the key) of the plugin's custom metadata.
fn overrides(custom_metadata: &[u8]) -> Decoded<[Option<&str>; 2]> {
    let (mut prefix, mut path) = (None, None);
    Reader::new(custom_metadata, 0, true).tags("CustomMetadata", |input, tag| {
        match tag {
            1 => prefix = Some(input.str("object_prefix")?),
            2 => path = Some(input.str("object_key")?),
            _ => return Ok(false),
        }
        Ok(true)
    })?;
    Ok([prefix, path])
}

/// The parts of an object's key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ParsedKey {
    /// The partition.
    pub partition: TopicIdPartition,
    /// The segment's base offset.
    pub start_offset: Offset,
    /// The segment's id.
    pub id: SegmentId,
    /// Which of the segment's objects this is.
    pub kind: Kind,
}

/// Parses a listed key. Returns `None` unless it names a segment's object directly under `prefix`.
#[must_use]
pub fn parse_key(prefix: &str, key: &str) -> Option<ParsedKey> {
    let (topic, rest) = key.strip_prefix(prefix)?.split_once('/')?;
    let (index, file) = rest.split_once('/')?;
    // Names and ids may both contain dashes.
    let (name, topic_id) = topic.split_at_checked(topic.len().checked_sub(ID_CHARS)?)?;
    let name = name.strip_suffix('-').filter(|name| !name.is_empty())?;
    let (stem, suffix) = file.split_once('.')?;
    let (offset, id) = stem.split_once('-')?;
    let is_number = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit());
    if offset.len() != 20 || !is_number(offset) || !is_number(index) {
        return None;
    }
    let index = PartitionIndex(index.parse().ok()?);
    Some(ParsedKey {
        partition: TopicIdPartition::new(name, topic_id.parse().ok()?, index),
        start_offset: Offset(offset.parse().ok()?),
        id: id.parse().ok()?,
        kind: Kind::ALL.into_iter().find(|kind| kind.suffix() == suffix)?,
    })
}
