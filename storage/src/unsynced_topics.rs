//! Remembers the topics that were written without fsync since the last clean shutdown.
//!
//! After a power failure, such a topic may lack acknowledged records, even if its durability
//! setting has changed by the next start.

use std::collections::BTreeSet;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use protocol_compat::ids::{TopicId, Uuid};

use crate::disk::{FileSystem, OpenMode};
use crate::durable_offsets::lock;
use crate::small_files;

/// One topic id per line. New topics are appended, and the file is replaced when it has doubled.
const FILE_NAME: &str = ".kelda_unsynced_topics";

/// The topics of one broker. Every method may block.
#[derive(Debug)]
pub struct UnsyncedTopics {
    fs: Arc<dyn FileSystem>,
    path: PathBuf,
    stored: Mutex<Stored>,
}

#[derive(Debug)]
struct Stored {
    topics: BTreeSet<TopicId>,
    /// The size of the file, and the size up to which it may grow. `None` if it may end in a torn line.
    room: Option<Range<u64>>,
}

fn encode<'a>(topics: impl IntoIterator<Item = &'a TopicId>) -> Vec<u8> {
    topics.into_iter().flat_map(|id| format!("{}\n", id.0).into_bytes()).collect()
}

impl UnsyncedTopics {
    /// Reads the file in `dir`, or removes it if a clean shutdown has synced every log.
    #[must_use]
    pub fn open(fs: Arc<dyn FileSystem>, dir: &Path, was_clean: bool) -> Self {
        let path = dir.join(FILE_NAME);
        let read = if was_clean {
            small_files::remove_if_present(&*fs, &path).map(|()| None)
        } else {
            small_files::read_if_present(&*fs, &path)
        };
        let bytes = read.unwrap_or_else(|error| {
            tracing::warn!(path = %path.display(), %error, "failed to load the list of unsynced topics");
            None
        });
        let text = String::from_utf8_lossy(bytes.as_deref().unwrap_or_default());
        let ids = text.lines().filter_map(|line| Uuid::try_parse(line).ok().map(TopicId));
        Self { fs, path, stored: Mutex::new(Stored { topics: ids.collect(), room: None }) }
    }

    /// The topics that were added.
    #[must_use]
    pub fn all(&self) -> BTreeSet<TopicId> {
        lock(&self.stored).topics.clone()
    }

    /// Durably adds topics, and from time to time drops those that `exists` rejects.
    ///
    /// # Errors
    /// A failing disk. Nothing is added then.
    pub fn add(&self, topics: &[TopicId], exists: impl Fn(TopicId) -> bool) -> io::Result<()> {
        let mut stored = lock(&self.stored);
        let new = BTreeSet::from_iter(topics.iter().filter(|id| !stored.topics.contains(id)));
        if new.is_empty() {
            return Ok(());
        }
        let lines = encode(new);
        if let Some(room) = stored.room.take()
            && let end = room.start + lines.len() as u64
            && end <= room.end
            && self.append(lines, room.start).is_ok()
        {
            stored.topics.extend(topics);
            stored.room = Some(end..room.end);
            return Ok(());
        }
        let kept = stored.topics.iter().copied().filter(|id| exists(*id));
        let topics: BTreeSet<_> = kept.chain(topics.iter().copied()).collect();
        let lines = encode(&topics);
        let size = lines.len() as u64;
        small_files::replace(&*self.fs, &self.path, lines)?;
        *stored = Stored { topics, room: Some(size..2 * size) };
        Ok(())
    }

    /// Fails also if the file does not end at `position`.
    fn append(&self, lines: Vec<u8>, position: u64) -> io::Result<()> {
        let file = self.fs.open(&self.path, OpenMode::ReadWrite)?;
        if file.size()? != position {
            return Err(io::ErrorKind::InvalidData.into());
        }
        file.write_all_at(&[lines.into()], position)?;
        file.sync_data()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::sim::{PowerLoss, SimDisk};

    #[test]
    fn topics_outlast_a_power_failure_but_not_a_clean_shutdown() {
        let [a, b, c] = [1, 2, 3].map(|id| TopicId(Uuid::from_u128(id)));
        let open = |disk: &SimDisk, was_clean| {
            UnsyncedTopics::open(Arc::new(disk.clone()), Path::new("/"), was_clean)
        };
        let disk = SimDisk::new(1);
        let topics = open(&disk, false);
        topics.add(&[a], |_| true).expect("written");
        topics.add(&[b], |_| true).expect("written");
        topics.add(&[c], |id| id != a).expect("written");
        let disk = disk.power_loss(PowerLoss::DropUnsynced);
        assert_eq!(open(&disk, false).all(), [b, c].into());
        assert_eq!(open(&disk, true).all(), [].into());
        assert_eq!(open(&disk, false).all(), [].into());
    }

    fn reopen(disk: &SimDisk) -> UnsyncedTopics {
        UnsyncedTopics::open(Arc::new(disk.clone()), Path::new("/"), false)
    }

    fn topic(number: u128) -> TopicId {
        TopicId(Uuid::from_u128(number))
    }

    #[test]
    fn the_bytes_written_for_a_topic_do_not_grow_with_the_topics() {
        let disk = SimDisk::new(1);
        let topics = reopen(&disk);
        disk.count_transfers(FILE_NAME);
        (0..1000).for_each(|number| topics.add(&[topic(number)], |_| true).expect("written"));
        assert!(disk.take_transferred_bytes() <= 3 * encode(&topics.all()).len() as u64);
    }

    #[test]
    fn a_torn_append_loses_no_earlier_or_later_topic() {
        for seed in 0..200 {
            let (mut disk, mut added) = (SimDisk::new(seed), BTreeSet::new());
            for round in 0..3 {
                let topics = reopen(&disk);
                disk.power_off_at(disk.changes() + seed % 50);
                let ids = (round * 100..).map(topic);
                added.extend(ids.take_while(|id| topics.add(&[*id], |_| true).is_ok()));
                disk = disk.power_loss(PowerLoss::Random);
                assert!(reopen(&disk).all().is_superset(&added), "seed {seed}");
            }
        }
    }
}
