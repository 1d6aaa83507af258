//! Appends the committed records that the source lacks, at whatever offsets they get there.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::ops::Range;

use controller::mirror::Translation;
use protocol_compat::ErrorCode;
use protocol_compat::batch::BatchHeader;
use protocol_compat::batch::produce::CheckedBatch;
use protocol_compat::ids::{Offset, ProducerId};
use storage::format::marker;
use tokio::time::sleep;

use super::target::is_fenced;
use super::{Chunk, IDLE_PAUSE, Writer};
use crate::mirror::halt::{Failure, Halt, Stop, Wait};
use crate::mirror::local;
use crate::mirror::rules::batches;
use crate::mirror::rules::replay::as_produced;
use crate::mirror::rules::translation::{Tail, Translator, translate};
use crate::net::peer::requests::EARLIEST;

/// The offsets that a search of the source's tail starts with, and the factor by which it goes further back.
const WINDOW: i64 = 16;
const CHECKPOINTS_MAX: usize = 512;
/// A new producer takes over before a sequence wraps around.
const SEQUENCE_MAX: i64 = 1 << 30;

/// A leader's progress in one translation.
pub(super) struct Translated {
    translation: Translation,
    walk: Translator,
    /// Earlier states of the walk, from which a group's offset is translated.
    checkpoints: Vec<Translator>,
    /// The chunks that were read, and how many of them share a checkpoint.
    chunks: (usize, usize),
}

impl Translated {
    fn checkpoint(&mut self) {
        if self.chunks.0.is_multiple_of(self.chunks.1) {
            self.checkpoints.push(self.walk.clone());
        }
        self.chunks.0 += 1;
        if self.checkpoints.len() > CHECKPOINTS_MAX {
            self.checkpoints = self.checkpoints.iter().step_by(2).cloned().collect();
            self.chunks.1 *= 2;
        }
    }
}

fn is_abort(batch: &CheckedBatch) -> bool {
    batch.header.attributes.is_control()
        && marker::parse(&batch.header, &batch.bytes).ok().flatten().is_some_and(|it| it.aborted)
}

/// Only the source's memory of deleted records explains a wrong sequence for a producer's first batch.
fn needs_new_producer(failure: &Failure, count: i64) -> bool {
    let is_sequence = matches!(
        failure.source_code(),
        Some(ErrorCode::OutOfOrderSequenceNumber | ErrorCode::DuplicateSequenceNumber)
    );
    is_sequence || is_fenced(failure) && count > 0
}

impl Chunk {
    /// Each batch, and whether a consumer with `read_committed` gets it.
    fn committed(&self) -> Vec<(&CheckedBatch, bool)> {
        let mut starts =
            Vec::from_iter(self.aborted.iter().map(|it| (it.first_offset, it.producer_id)));
        starts.sort_unstable_by(|a, b| b.cmp(a));
        let mut aborting = BTreeSet::new();
        let decide = |batch: &CheckedBatch| {
            let BatchHeader { attributes, producer_id, .. } = batch.header;
            while let Some((_, producer)) = starts.pop_if(|it| it.0 <= batch.header.last_offset()) {
                aborting.insert(producer);
            }
            if is_abort(batch) {
                aborting.remove(&producer_id);
            }
            !(attributes.is_control()
                || attributes.is_transactional() && aborting.contains(&producer_id))
        };
        self.batches.iter().zip(self.batches.iter().map(decide)).collect()
    }
}

impl Writer {
    pub(super) async fn write_translated(&mut self) -> Result<Infallible, Halt> {
        self.target.await_metadata(&self.core).await?;
        let Some(translation) = self.note.translation.clone() else {
            let first = self.find_start().await?;
            return self.restart(first).await;
        };
        let mut state =
            self.translated.take().filter(|it| it.translation == translation).unwrap_or_else(
                || {
                    let is_compacted = self
                        .partition
                        .upgrade()
                        .is_some_and(|it| it.topic.config().log.cleanup_policy.compact);
                    self.progress.lookups.take();
                    Translated {
                        walk: Translator::new(&translation, is_compacted),
                        translation,
                        checkpoints: Vec::new(),
                        chunks: (0, 1),
                    }
                },
            );
        let outcome = self.append_all(&mut state).await;
        let state = self.translated.insert(state);
        let mut next = state.translation.clone();
        (next.written_end, next.aborted) = (outcome?.0, Vec::new());
        self.restart(next).await
    }

    /// Records a translation with a new producer. The next attempt takes it up.
    async fn restart(&mut self, mut translation: Translation) -> Result<Infallible, Halt> {
        let replaced = self.note.translation.as_ref().map(|it| it.producer.0);
        let (_, id, epoch) = self.target.init_producer(None).await?;
        (translation.producer, translation.source_start) =
            ((id, epoch), self.target.end().await?.0);
        self.note(|it| it.translation = Some((replaced, translation)));
        self.await_note(|it| it.translation.as_ref().map(|it| it.producer.0) != replaced).await?;
        Err(Wait::NewEpoch.into())
    }

    /// Ends the transactions of the return at equal offsets, and finds what the source has of them.
    async fn find_start(&mut self) -> Result<Translation, Halt> {
        self.target.fence(&self.note.producers).await?;
        let (source_start, end) = (self.target.offset(EARLIEST).await?, self.target.end().await?);
        self.check_prefix(source_start..end).await?;
        let producers = BTreeSet::from_iter(self.note.producers.iter().map(|it| ProducerId(it.1)));
        let has_transactions = producers.len() > 1;
        let tail = self
            .read_tail(&producers, self.cut.max(source_start)..end, (2, has_transactions))
            .await?;
        let (log_start, _, local_end) = self.log()?;
        let (mut from, mut next) = (tail.equal_end(self.cut).max(log_start), None);
        while from < local_end && next.is_none() {
            let chunk = self.read(from, false).await?;
            let mut headers = chunk.batches.iter().map(|it| it.header);
            from = chunk.batches.last().ok_or(Wait::Commit)?.header.next_offset();
            next = headers.find(|it| !it.attributes.is_control()).map(|it| it.next_offset());
        }
        Ok(tail.begin((self.cut, log_start), next, self.is_cut_exact && source_start <= self.cut))
    }

    /// The resync after a translation replaces the local records with the source's, so that must have
    /// those below the cut.
    async fn check_prefix(&self, source: Range<Offset>) -> Result<(), Halt> {
        let from = source.start.max(self.log()?.0).max(Offset(self.cut.0 - WINDOW));
        if source.end < self.cut && self.is_cut_exact {
            return Err(Stop::SourceLost(self.cut).into());
        }
        if from < self.cut {
            let records =
                self.target.fetch_existing(from, false).await?.records.unwrap_or_default();
            let compared =
                local::compare(&self.core, &self.partition, records, from..self.cut, i32::MAX)
                    .await?;
            compared.mismatch.map_or(Ok(()), |_| Err(Stop::SourceLost(self.cut)))?;
        }
        Ok(())
    }

    /// Reads ever more of the end of a range, until that has `count` batches of the producers.
    async fn read_tail(
        &self,
        producers: &BTreeSet<ProducerId>,
        range: Range<Offset>,
        (count, has_transactions): (usize, bool),
    ) -> Result<Tail, Halt> {
        let mut span = WINDOW;
        loop {
            let (start, mut tail) =
                (range.start.max(Offset(range.end.0.saturating_sub(span))), Tail::default());
            let mut from = start;
            while from < range.end && !producers.is_empty() {
                let data = self.target.fetch_existing(from, has_transactions).await?;
                let aborted = data
                    .aborted_transactions
                    .iter()
                    .flatten()
                    .map(|it| (ProducerId(it.producer_id.0), it.first_offset));
                aborted
                    .filter(|it| producers.contains(&it.0))
                    .for_each(|(id, first)| tail.announce(id, Offset(first)));
                let batches =
                    batches::all_plain(data.records.unwrap_or_default()).map_err(Failure::from)?;
                let is_held = has_transactions && data.last_stable_offset <= from.0;
                let missing = if is_held {
                    Failure::ForeignTransaction(data.last_stable_offset)
                } else {
                    Failure::NoBatch(from)
                };
                from = batches
                    .last()
                    .map(|it| it.header.next_offset())
                    .filter(|next| *next > from)
                    .ok_or(missing)?;
                for batch in batches.iter().filter(|it| producers.contains(&it.header.producer_id))
                {
                    tail.take(&batch.header, is_abort(batch));
                }
            }
            if tail.count() >= count || start == range.start || producers.is_empty() {
                return Ok(tail);
            }
            span = span.saturating_mul(WINDOW);
        }
    }

    /// Returns the local offset from which a new producer must continue.
    async fn append_all(&mut self, state: &mut Translated) -> Result<Offset, Halt> {
        let producer = BTreeSet::from([ProducerId(state.translation.producer.0)]);
        let start = self.target.offset(EARLIEST).await?.max(Offset(state.translation.source_start));
        let written = self
            .read_tail(&producer, start..self.target.end().await?, (1, false))
            .await?
            .sequence();
        let mut is_first = true;
        loop {
            let ((log_start, stable, _), position) = (self.log()?, state.walk.position());
            if log_start > position || state.walk.count() < written && stable <= position {
                return Ok(log_start.max(position));
            }
            if stable <= position {
                self.reached(position);
                self.look_up(state).await?;
                sleep(IDLE_PAUSE).await;
                continue;
            }
            state.checkpoint();
            let chunk = self.read(position, true).await?;
            chunk.batches.first().ok_or(Wait::Commit)?;
            for (batch, is_committed) in chunk.committed() {
                let (walk, header) = (&mut state.walk, &batch.header);
                let is_counting = walk.count() < written;
                if is_counting && walk.has_gap(header) || walk.count() >= SEQUENCE_MAX {
                    return Ok(walk.position());
                }
                if !is_counting && walk.writes(&state.translation, header, is_committed) {
                    self.log()?;
                    match self.append(batch, &state.translation, walk.count()).await {
                        Err(Halt::Retriable(it))
                            if is_first && needs_new_producer(&it, walk.count()) =>
                        {
                            return Ok(walk.position());
                        }
                        other => other?,
                    }
                    is_first = false;
                }
                walk.advance(&state.translation, header, is_committed);
                self.reached(walk.position());
            }
        }
    }

    async fn append(
        &self,
        batch: &CheckedBatch,
        translation: &Translation,
        count: i64,
    ) -> Result<(), Halt> {
        let mut batch = batch.clone();
        if batch.header.records_count <= batch.header.last_offset_delta {
            batch =
                local::convert(&self.core, local::Origin::Local, batch.bytes.len(), move |limit| {
                    batches::without_gaps(&batch, limit)
                })
                .await?;
        }
        let records = as_produced(
            &batch,
            translation.producer,
            (count.try_into().unwrap_or(i32::MAX), false),
        );
        self.target.produce(None, records).await.map(drop)
    }

    /// Translates the offsets that coordinators have asked for.
    async fn look_up(&self, state: &Translated) -> Result<(), Halt> {
        let open = Vec::from_iter(
            self.progress.lookups.borrow().iter().filter(|it| it.1.is_none()).map(|it| *it.0),
        );
        for offset in open {
            let (target, log_start) = (Offset(offset).min(state.walk.position()), self.log()?.0);
            let known =
                state.checkpoints.iter().chain([&state.walk]).rfind(|it| it.position() <= target);
            let count = match known {
                // Retention may have run after a cancellation. A lower count only repeats records.
                Some(known) if known.position() < log_start => known.count(),
                Some(known) => self.count_until(&state.translation, known.clone(), target).await?,
                None => 0,
            };
            self.progress
                .lookups
                .borrow_mut()
                .insert(offset, Some(translate(&state.translation, offset, count)));
        }
        Ok(())
    }

    async fn count_until(
        &self,
        translation: &Translation,
        mut walk: Translator,
        target: Offset,
    ) -> Result<i64, Halt> {
        while walk.position() < target {
            let chunk = self.read(walk.position(), true).await?;
            chunk.batches.first().ok_or(Wait::Commit)?;
            for (CheckedBatch { header, .. }, is_committed) in chunk.committed() {
                if header.next_offset() > target {
                    let is_split =
                        walk.writes(translation, header, is_committed) && !walk.has_gap(header);
                    return Ok(walk.count()
                        + if is_split { (target.0 - header.base_offset.0).max(0) } else { 0 });
                }
                walk.advance(translation, header, is_committed);
            }
        }
        Ok(walk.count())
    }
}
