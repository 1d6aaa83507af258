//! A local file with the catalogs of one metadata partition, so that a start replays only the rest.
//!
//! The file is a cache. It holds the topic id and the position with their CRC-32C, the snapshots of
//! the catalogs' parts after their lengths, and a length of zero.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::{Buf, BufMut};
use kelda_tiered::{Catalog, TopicIdPartition};
use protocol_compat::batch::crc32c;
use protocol_compat::ids::{LeaderEpoch, Offset, PartitionIndex, TopicId};
use storage::disk::{FileSystem, OpenMode};

use super::{Catalogs, Position};
use crate::core::Core;

const VERSION: u8 = 1;
const HEADER_BYTES: usize = 33;
const PART_SEGMENTS: usize = 4096;
/// A larger part is not read.
const PART_BYTES_MAX: usize = 64 << 20;

pub(super) fn path(core: &Core, index: PartitionIndex) -> PathBuf {
    let directory = core.config().log_dirs.first().cloned().unwrap_or_default();
    directory.join(format!(".kelda_remote_metadata-{index}"))
}

/// The snapshot of a partition, or its start if there is no usable one.
pub(super) async fn read(
    core: &Core,
    topic_id: TopicId,
    index: PartitionIndex,
) -> (Position, Catalogs) {
    let (fs, path) = (Arc::clone(&core.shared.fs), path(core, index));
    let read = move || match read_file(&*fs, &path, topic_id) {
        Ok(snapshot) => snapshot,
        Err(error) => {
            if error.kind() != io::ErrorKind::NotFound {
                tracing::warn!(path = %path.display(), %error, "ignored a snapshot of the remote log metadata");
            }
            Default::default()
        }
    };
    core.shared.pool.call_long(read).await.unwrap_or_default()
}

fn read_file(
    fs: &dyn FileSystem,
    path: &Path,
    topic_id: TopicId,
) -> io::Result<(Position, Catalogs)> {
    let file = fs.open(path, OpenMode::Read)?;
    let mut position = 0;
    let take = |length| {
        let mut bytes = vec![0; length];
        let count = file.read_at(&mut bytes, position).ok()?;
        position += count as u64;
        (count == length).then_some(bytes)
    };
    decode(take, topic_id).ok_or_else(|| io::Error::other("it is damaged or of another topic"))
}

/// Blocks.
pub(super) fn write(
    fs: &dyn FileSystem,
    path: &Path,
    topic_id: TopicId,
    position: Position,
    catalogs: Catalogs,
) -> io::Result<()> {
    let temporary = path.with_extension("tmp");
    let write = || {
        let file = fs.open(&temporary, OpenMode::Truncate)?;
        let mut size = 0;
        for bytes in encode(topic_id, position, &catalogs) {
            let start = size;
            size += bytes.len() as u64;
            file.write_all_at(&[bytes.into()], start)?;
        }
        drop(catalogs);
        file.sync_data()?;
        fs.rename(&temporary, path)
    };
    write().inspect_err(|_| drop(fs.remove_file(&temporary)))
}

fn encode(
    topic_id: TopicId,
    position: Position,
    catalogs: &Catalogs,
) -> impl Iterator<Item = Vec<u8>> {
    let mut header = vec![VERSION];
    header.put_u128(topic_id.0.as_u128());
    header.put_i64(position.offset.0);
    header.put_i32(position.epoch.map_or(-1, |epoch| epoch.0));
    header.put_u32(crc32c(&header));
    let parts = catalogs.values().flat_map(|catalog| catalog.to_parts(PART_SEGMENTS));
    let parts = parts.chain([Vec::new()]);
    let framed = parts.map(|part| [&(part.len() as u64).to_be_bytes(), &part[..]].concat());
    [header].into_iter().chain(framed)
}

/// `take` returns the next bytes of the file, if it has that many.
fn decode(
    mut take: impl FnMut(usize) -> Option<Vec<u8>>,
    topic_id: TopicId,
) -> Option<(Position, Catalogs)> {
    let header = take(HEADER_BYTES)?;
    let (mut bytes, crc) = header.split_last_chunk()?;
    if crc32c(bytes) != u32::from_be_bytes(*crc)
        || bytes.try_get_u8().ok()? != VERSION
        || bytes.try_get_u128().ok()? != topic_id.0.as_u128()
    {
        return None;
    }
    let (offset, epoch) = (Offset(bytes.try_get_i64().ok()?), bytes.try_get_i32().ok()?);
    let position = Position { offset, epoch: (epoch >= 0).then_some(LeaderEpoch(epoch)) };
    let mut catalogs = Catalogs::new();
    while let length @ 1.. = u64::from_be_bytes(take(8)?.try_into().ok()?) {
        let length = usize::try_from(length).ok().filter(|it| *it <= PART_BYTES_MAX)?;
        let key = |name: &TopicIdPartition| (name.topic_id, name.partition);
        let earlier = |name: &_| catalogs.remove(&key(name)).map(Arc::unwrap_or_clone);
        let catalog = Catalog::from_part(&take(length)?, earlier).ok()?;
        catalogs.insert(key(catalog.partition()), Arc::new(catalog));
    }
    // A zeroed length elsewhere must not end the file.
    take(1).is_none().then_some((position, catalogs))
}

#[cfg(test)]
mod tests {
    use kelda_tiered::{Segment, SegmentId};
    use protocol_compat::ids::Uuid;

    use super::*;

    fn encoded(topic: TopicId, position: Position, catalog: Catalog) -> Vec<u8> {
        let key = (catalog.partition().topic_id, catalog.partition().partition);
        encode(topic, position, &Catalogs::from([(key, Arc::new(catalog))])).flatten().collect()
    }

    fn decode(mut bytes: &[u8], topic: TopicId) -> Option<(Position, Catalogs)> {
        super::decode(|length| bytes.split_off(..length).map(<[u8]>::to_vec), topic)
    }

    #[test]
    fn a_catalog_of_several_parts_is_read_whole() {
        let key = (TopicId(Uuid::from_u128(1)), PartitionIndex(0));
        let mut catalog = Catalog::new(TopicIdPartition::new("t", key.0, key.1));
        for number in 0..2 * PART_SEGMENTS + 1 {
            let (id, offset) =
                (SegmentId::from(Uuid::from_u128(number as u128)), Offset(number as i64));
            let mut segment = Segment::new(id, offset, offset, 100, 5, Vec::new());
            segment.state = kelda_tiered::State::CopyFinished;
            assert!(catalog.insert(segment));
        }
        let bytes = encoded(key.0, Position::default(), catalog.clone());
        let (_, catalogs) = decode(&bytes, key.0).expect("intact");
        assert!(catalogs[&key].finished().eq(catalog.finished()));
    }

    #[test]
    fn only_an_intact_snapshot_of_the_same_topic_is_read() {
        let (topic, other) = (TopicId(Uuid::from_u128(1)), TopicId(Uuid::from_u128(2)));
        let key = (other, PartitionIndex(3));
        let mut catalog = Catalog::new(TopicIdPartition::new("t", key.0, key.1));
        let segment =
            Segment::new(SegmentId::from(topic.0), Offset(0), Offset(9), 100, 5, Vec::new());
        catalog.insert(segment.clone());
        let position = Position { offset: Offset(7), epoch: Some(LeaderEpoch(2)) };
        let bytes = encoded(topic, position, catalog);

        let (found, catalogs) = decode(&bytes, topic).expect("intact");
        assert_eq!((found, catalogs[&key].unfinished().next()), (position, Some(&segment)));
        assert!(decode(&bytes, other).is_none());
        for at in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[at] ^= 1;
            assert!(decode(&damaged, topic).is_none() && decode(&bytes[..at], topic).is_none());
        }
    }
}
