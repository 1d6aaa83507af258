//! Where the scrubber continues after a restart. Losing the file only makes it start elsewhere.

use protocol_compat::ids::{Offset, PartitionIndex, TopicId};

use super::LogDir;
use crate::disk::OpenMode;
use crate::format::checked_line;
use crate::format::names::SCRUB_POSITION;
use crate::log::evidence;

impl LogDir {
    /// What [`Self::save_scrub_position`] has written last, if that is intact. Blocks.
    #[must_use]
    pub fn scrub_position(&self) -> Option<(TopicId, PartitionIndex, Offset)> {
        let bytes = evidence::read(&*self.fs, &self.path.join(SCRUB_POSITION)).ok()??;
        let mut fields = checked_line::parse(&bytes).next()?;
        Some((fields.take()?, PartitionIndex(fields.take()?), fields.offset()?))
    }

    /// Overwrites one line of constant length, without a sync. A failure is only logged. Blocks.
    pub fn save_scrub_position(&self, topic: TopicId, index: PartitionIndex, offset: Offset) {
        let line = checked_line::encode(&format!("{topic} {:010} {:019}", index.0, offset.0));
        let path = self.path.join(SCRUB_POSITION);
        let file = self.fs.open(&path, OpenMode::Create);
        if let Err(error) = file.and_then(|file| file.write_all_at(&[line.into()], 0)) {
            tracing::debug!(path = %path.display(), %error, "failed to save the position of the scrubber");
        }
    }
}
