//! Removes the records below the log start from the chunk that stays because of its later ones.

use bytes::Bytes;
use protocol_compat::ids::{Offset, Timestamp};
use storage::log::{Log, records_from};

use super::chain::{Chain, Chunk};
use super::objects::CHUNK;
use super::{Contents, Copier, Source, Transactions, read_chunk};
use crate::{Error, intact};

impl Chain {
    /// The number of the chunk that may have records on both sides of `start`, and is still needed.
    fn divided_by(&self, start: Offset) -> Option<usize> {
        let at = self.chunks.partition_point(|it| it.end <= start);
        let chunk = self.chunks.get(at).filter(|it| it.expired.0 == 0)?;
        (chunk.contents.as_ref().map_or(chunk.start, |it| it.first) < start).then_some(at)
    }

    /// Notes the log start, unless an earlier one waits. Returns whether anything changed.
    fn note_trim(&mut self, start: Offset, now: Timestamp) -> bool {
        let before = (self.trimmed_to, self.trimmed);
        // The restore of an earlier state moves the log start back.
        if start < self.trimmed_to {
            (self.trimmed_to, self.trimmed) = Default::default();
        }
        if self.trimmed.0 == 0 && self.trimmed_to < start && self.divided_by(start).is_some() {
            (self.trimmed_to, self.trimmed) = (start, now);
        }
        before != (self.trimmed_to, self.trimmed)
    }
}

impl Copier {
    /// Replaces that chunk once no retained state has its first records.
    pub(super) async fn trim(&mut self, source: &impl Source) -> Result<(), Error> {
        let start = source.with_log(Log::log_start_offset)?;
        let chain = self.index.chains.first_mut().filter(|it| !it.is_closed);
        let Some(chain) = chain else { return Ok(()) };
        self.is_saved &= !chain.note_trim(start, source.now());
        if chain.trimmed.0 == 0 || chain.trimmed > source.retained_since() {
            return Ok(());
        }
        if let Some(at) = chain.divided_by(chain.trimmed_to) {
            let ((store, directory), old) = (self.objects.store(), &chain.chunks[at]);
            let offsets = chain.trimmed_to.max(old.start)..old.end;
            let Some(batches) = intact(read_chunk(store, directory, old).await, &mut Vec::new())?
            else {
                (chain.is_closed, self.is_saved) = (true, false);
                return Ok(());
            };
            // A batch that cannot be decoded stays whole, and must not stop the backup.
            let kept = records_from(&batches, chain.trimmed_to).ok().filter(|it| *it != batches);
            if let Some(kept) = kept.map(Bytes::from) {
                let first = Contents::scan(&kept, offsets.clone(), &mut Transactions::new())?.first;
                let contents = old.contents.clone().map(|it| Contents { first, ..it });
                let Chunk { start, size, crc, .. } = Chunk::holding(&kept, offsets);
                let name = self.objects.put(CHUNK, kept).await?;
                let new = Chunk { name, start, size, crc, contents, ..*old };
                let old = std::mem::replace(&mut chain.chunks[at], new);
                self.index.replaced.push((old.name, source.now()));
                self.objects.forget_base();
            }
        }
        (chain.trimmed, self.is_saved) = (Timestamp(0), false);
        Ok(())
    }
}
