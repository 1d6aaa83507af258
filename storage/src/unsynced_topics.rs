//! Remembers the topics that were written without fsync since the last clean shutdown.
//!
//! After a power failure, such a topic may lack acknowledged records, even if its durability
//! setting has changed by the next start.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use protocol_compat::ids::{TopicId, Uuid};

use crate::disk::FileSystem;
use crate::durable_offsets::lock;
use crate::small_files;

/// One topic id per line.
const FILE_NAME: &str = ".kelda_unsynced_topics";

/// The topics of one broker. Every method may block.
#[derive(Debug)]
pub struct UnsyncedTopics {
    fs: Arc<dyn FileSystem>,
    path: PathBuf,
    stored: Mutex<BTreeSet<TopicId>>,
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
        Self { fs, path, stored: Mutex::new(ids.collect()) }
    }

    /// The topics that were added.
    #[must_use]
    pub fn all(&self) -> BTreeSet<TopicId> {
        lock(&self.stored).clone()
    }

    /// Durably adds topics, and drops those that `exists` rejects.
    ///
    /// # Errors
    /// A failing disk. Nothing is added then.
    pub fn add(&self, topics: &[TopicId], exists: impl Fn(TopicId) -> bool) -> io::Result<()> {
        let mut stored = lock(&self.stored);
        if topics.iter().all(|id| stored.contains(id)) {
            return Ok(());
        }
        let kept = stored.iter().copied().filter(|id| exists(*id));
        let all: BTreeSet<_> = kept.chain(topics.iter().copied()).collect();
        let lines: Vec<_> = all.iter().map(|id| id.0.to_string() + "\n").collect();
        small_files::replace(&*self.fs, &self.path, lines.concat().into_bytes())?;
        *stored = all;
        Ok(())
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
        topics.add(&[a, b], |_| true).expect("written");
        topics.add(&[c], |id| id != a).expect("written");
        let disk = disk.power_loss(PowerLoss::DropUnsynced);
        assert_eq!(open(&disk, false).all(), [b, c].into());
        assert_eq!(open(&disk, true).all(), [].into());
        assert_eq!(open(&disk, false).all(), [].into());
    }
}
