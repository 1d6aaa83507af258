//! A local file with the catalogs of one metadata partition, so that a start replays only the rest.
//!
//! The file is a cache. It holds the topic id, the position, each catalog's snapshot after its
//! length, and a CRC-32C of all that.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::{Buf, BufMut};
use kelda_tiered::Catalog;
use protocol_compat::batch::crc32c;
use protocol_compat::ids::{LeaderEpoch, Offset, PartitionIndex, TopicId};
use storage::disk::{FileSystem, OpenMode};

use super::{Catalogs, Position};
use crate::core::Core;

const VERSION: u8 = 0;
/// A larger file is neither written nor read.
const FILE_BYTES_MAX: usize = 2 << 30;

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
    let size = usize::try_from(file.size()?).ok().filter(|size| *size <= FILE_BYTES_MAX);
    let mut bytes = vec![0; size.ok_or(io::ErrorKind::FileTooLarge)?];
    file.read_at(&mut bytes, 0)?;
    decode(&bytes, topic_id).ok_or_else(|| io::Error::other("it is damaged or of another topic"))
}

/// Blocks.
pub(super) fn write(
    fs: &dyn FileSystem,
    path: &Path,
    topic_id: TopicId,
    position: Position,
    catalogs: Catalogs,
) -> io::Result<()> {
    let bytes = encode(topic_id, position, catalogs);
    if bytes.len() > FILE_BYTES_MAX {
        return Err(io::ErrorKind::FileTooLarge.into());
    }
    let temporary = path.with_extension("tmp");
    let write = || {
        let file = fs.open(&temporary, OpenMode::Truncate)?;
        file.write_all_at(&[bytes.into()], 0)?;
        file.sync_data()?;
        fs.rename(&temporary, path)
    };
    write().inspect_err(|_| drop(fs.remove_file(&temporary)))
}

fn encode(topic_id: TopicId, position: Position, catalogs: Catalogs) -> Vec<u8> {
    let mut bytes = vec![VERSION];
    bytes.put_u128(topic_id.0.as_u128());
    bytes.put_i64(position.offset.0);
    bytes.put_i32(position.epoch.map_or(-1, |epoch| epoch.0));
    for catalog in catalogs.into_values() {
        let snapshot = catalog.to_snapshot();
        bytes.put_u64(snapshot.len() as u64);
        bytes.extend(snapshot);
    }
    bytes.put_u32(crc32c(&bytes));
    bytes
}

fn decode(bytes: &[u8], topic_id: TopicId) -> Option<(Position, Catalogs)> {
    let (mut bytes, crc) = bytes.split_last_chunk()?;
    if crc32c(bytes) != u32::from_be_bytes(*crc)
        || bytes.try_get_u8().ok()? != VERSION
        || bytes.try_get_u128().ok()? != topic_id.0.as_u128()
    {
        return None;
    }
    let (offset, epoch) = (Offset(bytes.try_get_i64().ok()?), bytes.try_get_i32().ok()?);
    let mut catalogs = Catalogs::new();
    while !bytes.is_empty() {
        let length = usize::try_from(bytes.try_get_u64().ok()?).ok()?;
        let catalog = Catalog::from_snapshot(bytes.split_off(..length)?).ok()?;
        let name = catalog.partition();
        catalogs.insert((name.topic_id, name.partition), Arc::new(catalog));
    }
    Some((Position { offset, epoch: (epoch >= 0).then_some(LeaderEpoch(epoch)) }, catalogs))
}

#[cfg(test)]
mod tests {
    use kelda_tiered::{Segment, SegmentId, TopicIdPartition};
    use protocol_compat::ids::Uuid;

    use super::*;

    #[test]
    fn only_an_intact_snapshot_of_the_same_topic_is_read() {
        let (topic, other) = (TopicId(Uuid::from_u128(1)), TopicId(Uuid::from_u128(2)));
        let key = (other, PartitionIndex(3));
        let mut catalog = Catalog::new(TopicIdPartition::new("t", key.0, key.1));
        let segment = Segment::new(SegmentId(topic.0), Offset(0), Offset(9), 100, 5, Vec::new());
        catalog.insert(segment.clone());
        let position = Position { offset: Offset(7), epoch: Some(LeaderEpoch(2)) };
        let bytes = encode(topic, position, Catalogs::from([(key, Arc::new(catalog))]));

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
