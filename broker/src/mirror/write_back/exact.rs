//! Writes each batch and each marker at its own offset, so they go one at a time.
//!
//! The producers are recorded before they write and never initialized again, because that could abort
//! a transaction, whose marker would take an offset.

use controller::mirror::PRODUCERS_MAX;
use protocol_compat::ErrorCode;
use protocol_compat::batch::produce::CheckedBatch;
use protocol_compat::ids::{Offset, Uuid};
use storage::format::marker;
use tokio::time::{Instant, sleep};

use super::{IDLE_PAUSE, STEP_TIME_MAX, Writer, pause_within};
use crate::mirror::halt::{Failure, Halt, Unequal};
use crate::mirror::local;
use crate::mirror::rules::replay::{Step, as_produced};
use crate::net::peer::requests::EARLIEST;

/// The offsets below the source's end that are compared when a return continues.
const OVERLAP: i64 = 16;

impl Writer {
    /// Succeeds only for a cancelled return, once it has reached a point without an open transaction.
    pub(super) async fn write_exactly(&mut self) -> Result<(), Halt> {
        let written = self.find_written().await?;
        // An earlier attempt may have begun the transaction of the next batch.
        let (mut may_have_begun, mut drained_by) = (true, None);
        loop {
            let position = self.replay.position();
            let batches = match self.local_end()? > position {
                true => Some(self.read(position, false).await?),
                false => None,
            };
            let mut batches = batches.iter().flat_map(|it| &it.batches).peekable();
            loop {
                let is_settled = self.replay.position() >= written
                    && (!may_have_begun || batches.peek().is_none());
                if self.closing.is_some() && self.replay.position() >= written {
                    if is_settled && self.replay.is_between_transactions() {
                        return Ok(());
                    }
                    if *drained_by.get_or_insert_with(|| Instant::now() + STEP_TIME_MAX)
                        <= Instant::now()
                    {
                        return Err(Unequal::Earlier.into());
                    }
                }
                let Some(batch) = batches.next() else { break };
                may_have_begun &= !self.replay_batch(batch, written).await?;
            }
            if self.replay.position() == position {
                self.reached(position);
                sleep(IDLE_PAUSE).await;
            }
        }
    }

    /// Returns whether the source lacked the batch.
    async fn replay_batch(&mut self, batch: &CheckedBatch, written: Offset) -> Result<bool, Halt> {
        let (header, position) = (batch.header, self.replay.position());
        let step = self.replay.plan(&header).ok_or(Unequal::Compacted(position))?;
        if position >= written {
            self.local_end()?;
            self.write(batch, step).await?;
        } else if header.next_offset() > written {
            return Err(Unequal::Taken(position).into());
        }
        self.replay.advance(&header, step);
        self.reached(self.replay.position().max(written));
        Ok(position >= written)
    }

    /// The local high watermark.
    fn local_end(&self) -> Result<Offset, Halt> {
        let (start, _, end) = self.log()?;
        if start > self.replay.position() { Err(Unequal::Expired.into()) } else { Ok(end) }
    }

    /// The source's end offset, if the records below it are the local ones.
    async fn find_written(&self) -> Result<Offset, Halt> {
        // An outdated leader would make this writer end a transaction a second time, which ends the next one.
        if self.note.producers.len() > 1 {
            self.target.await_metadata(&self.core).await?;
        }
        let end = self.target.end().await?;
        let (position, local_end) = (self.replay.position(), self.local_end()?);
        if end < position {
            let is_expired = position == self.cut && !self.is_cut_exact;
            return Err(if is_expired {
                Unequal::Expired.into()
            } else {
                Failure::Shorter(end, position).into()
            });
        }
        if end > position && (self.note.producers.is_empty() || end > local_end) {
            return Err(Unequal::Taken(if self.note.producers.is_empty() {
                position
            } else {
                local_end
            })
            .into());
        }
        let mut from = position.max(Offset(end.0 - OVERLAP));
        if from < end {
            from = from.max(self.target.offset(EARLIEST).await?);
        }
        while from < end {
            let records = self.target.fetch(from, false).await?.records.unwrap_or_default();
            let compared =
                local::compare(&self.core, &self.partition, records, from..end, i32::MAX).await?;
            if let Some(offset) = compared.mismatch {
                return Err(Unequal::Taken(offset).into());
            }
            if compared.end == from {
                return Err(Failure::NoBatch(from).into());
            }
            from = compared.end;
        }
        Ok(end)
    }

    async fn write(&mut self, batch: &CheckedBatch, step: Step) -> Result<(), Halt> {
        let (offset, attributes) = (batch.header.base_offset, batch.header.attributes);
        if step.producer >= PRODUCERS_MAX {
            return Err(Unequal::Transactions(offset).into());
        }
        while self.note.producers.len() <= step.producer {
            self.add_producer().await?;
        }
        if attributes.is_control() {
            let marker = marker::parse(&batch.header, &batch.bytes).ok().flatten();
            let marker = marker.ok_or(Failure::Read(offset, ErrorCode::CorruptMessage))?;
            return self.write_marker(offset, step, !marker.aborted).await;
        }
        let producer = &self.note.producers[step.producer];
        if step.begins_transaction {
            self.target.begin_transaction(producer).await?;
        }
        let records = as_produced(
            batch,
            (producer.1, producer.2),
            (step.sequence, attributes.is_transactional()),
        );
        match self.target.produce(producer.0.as_deref(), records).await? == offset {
            true => Ok(()),
            false => Err(Unequal::Taken(offset).into()),
        }
    }

    /// Another leader may record a producer first; then that one counts.
    async fn add_producer(&mut self) -> Result<(), Halt> {
        let count = self.note.producers.len();
        let id = (count > 0).then(|| format!("kelda-return-{}", Uuid::new_v4().simple()));
        let producer = self.target.init_producer(id).await?;
        self.note(|it| it.producer = Some((count, producer)));
        self.await_note(|it| it.producers.len() > count).await
    }

    async fn write_marker(
        &mut self,
        offset: Offset,
        step: Step,
        commits: bool,
    ) -> Result<(), Halt> {
        let producer = &self.note.producers[step.producer];
        if step.begins_transaction {
            // The transaction has no records, so only the coordinator knows whether an earlier attempt
            // has begun it. The first request ends such a transaction, and the second waits for its marker.
            for _ in 0..2 {
                match self.target.end_transaction(producer, commits).await {
                    Err(failure) if failure.source_code() == Some(ErrorCode::InvalidTxnState) => {}
                    other => other?,
                }
            }
            if self.target.end().await? > offset {
                return Ok(());
            }
            self.target.begin_transaction(producer).await?;
        }
        self.target.end_transaction(producer, commits).await?;
        let start = Instant::now();
        while self.target.end().await? <= offset {
            pause_within(start, Failure::UnendedTransaction).await?;
        }
        Ok(())
    }
}
