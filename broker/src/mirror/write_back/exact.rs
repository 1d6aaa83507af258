//! Writes each batch and each marker at its own offset, so they go one at a time.
//!
//! The producers are recorded before they write and never initialized again, because that could abort
//! a transaction, whose marker would take an offset.

use std::collections::BTreeMap;

use controller::mirror::PRODUCERS_MAX;
use protocol_compat::ErrorCode;
use protocol_compat::batch::produce::CheckedBatch;
use protocol_compat::ids::{Offset, ProducerId, Uuid};
use storage::format::marker;
use tokio::time::{Instant, sleep};

use super::{IDLE_PAUSE, STEP_TIME_MAX, Writer, pause_within};
use crate::mirror::halt::{Failure, Halt, Unequal};
use crate::mirror::local;
use crate::mirror::rules::batches;
use crate::mirror::rules::replay::{Step, as_produced};
use crate::net::peer::requests::EARLIEST;

/// The offsets below the source's end that are compared when a return continues.
const OVERLAP: i64 = 16;

/// The producer of a marker, and whether it commits. A coordinator may repeat a marker after a
/// failure, which then takes the offset of another one.
type Ending = (ProducerId, bool);

/// The batches of a response by their offsets, each with its ending if it is a marker.
fn endings(records: bytes::Bytes) -> Result<BTreeMap<Offset, Option<Ending>>, Failure> {
    Ok(batches::all_plain(records)?.iter().map(|it| (it.header.base_offset, ending(it))).collect())
}

fn ending(batch: &CheckedBatch) -> Option<Ending> {
    let is_control = batch.header.attributes.is_control();
    let marker = is_control.then(|| marker::parse(&batch.header, &batch.bytes))?.ok()??;
    Some((batch.header.producer_id, !marker.aborted))
}

impl Writer {
    /// Succeeds only for a cancelled return, once it has reached a point without an open transaction.
    pub(super) async fn write_exactly(&mut self) -> Result<(), Halt> {
        let (written, last) = self.find_written().await?;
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
                may_have_begun &= !self.replay_batch(batch, (written, &last)).await?;
            }
            if self.replay.position() == position {
                self.reached(position);
                sleep(IDLE_PAUSE).await;
            }
        }
    }

    /// Returns whether the source lacked the batch. `last` has the source's last batches.
    async fn replay_batch(
        &mut self,
        batch: &CheckedBatch,
        (written, last): (Offset, &BTreeMap<Offset, Option<Ending>>),
    ) -> Result<bool, Halt> {
        let (header, position) = (batch.header, self.replay.position());
        let step = self.replay.plan(&header).ok_or(Unequal::Compacted(position))?;
        if position >= written {
            self.local_end()?;
            self.write(batch, step).await?;
        } else if header.next_offset() > written
            || last.get(&position).is_some_and(|it| *it != self.ending_of(batch, step))
        {
            return Err(Unequal::Taken(position).into());
        }
        self.replay.advance(&header, step);
        self.reached(self.replay.position().max(written));
        Ok(position >= written)
    }

    /// What a local marker is at the source.
    fn ending_of(&self, batch: &CheckedBatch, step: Step) -> Option<Ending> {
        Some((ProducerId(self.note.producers.get(step.producer)?.1), ending(batch)?.1))
    }

    /// The local high watermark.
    fn local_end(&self) -> Result<Offset, Halt> {
        let (start, _, end) = self.log()?;
        if start > self.replay.position() { Err(Unequal::Expired.into()) } else { Ok(end) }
    }

    /// The source's end offset, if the records below it are the local ones, and its last batches.
    async fn find_written(&self) -> Result<(Offset, BTreeMap<Offset, Option<Ending>>), Halt> {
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
        let (mut from, mut last) = (position.max(Offset(end.0 - OVERLAP)), BTreeMap::new());
        if from < end {
            from = from.max(self.target.offset(EARLIEST).await?);
        }
        while from < end {
            let records =
                self.target.fetch_existing(from, false).await?.records.unwrap_or_default();
            last.append(&mut endings(records.clone())?);
            let compared =
                local::compare(&self.core, &self.partition, records, from..end, i32::MAX).await?;
            if let Some(offset) = compared.mismatch {
                return Err(Unequal::Taken(offset).into());
            }
            if compared.end == from {
                // An earlier attempt may have begun a transaction.
                let may_have_begun = self.note.producers.len() > 1 && from.0 + 1 == end.0;
                return Err(match may_have_begun && self.target.hides(from).await? {
                    true => Unequal::Hidden(from).into(),
                    false => Failure::NoBatch(from).into(),
                });
            }
            from = compared.end;
        }
        Ok((end, last))
    }

    async fn write(&mut self, batch: &CheckedBatch, step: Step) -> Result<(), Halt> {
        let (offset, attributes) = (batch.header.base_offset, batch.header.attributes);
        if step.producer >= PRODUCERS_MAX {
            return Err(Unequal::Transactions(offset).into());
        }
        if step.begins_transaction && !self.is_probed {
            self.target.check_transactions().await?;
        }
        while self.note.producers.len() <= step.producer {
            self.add_producer().await?;
        }
        if attributes.is_control() {
            let expected = self
                .ending_of(batch, step)
                .ok_or(Failure::Read(offset, ErrorCode::CorruptMessage))?;
            self.write_marker(offset, step, expected.1).await?;
            return self.await_marker(offset, expected).await;
        }
        let producer = &self.note.producers[step.producer];
        if step.begins_transaction {
            self.target.begin_transaction(producer).await?;
            if !self.is_probed && self.target.end().await? > offset {
                let records =
                    self.target.fetch_existing(offset, false).await?.records.unwrap_or_default();
                let is_visible = endings(records)?.keys().next().is_some_and(|it| *it <= offset);
                return Err(if is_visible {
                    Unequal::Taken(offset)
                } else {
                    Unequal::Hidden(offset)
                }
                .into());
            }
            self.is_probed = true;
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
        Ok(self.target.end_transaction(producer, commits).await?)
    }

    async fn await_marker(&self, offset: Offset, expected: Ending) -> Result<(), Halt> {
        let start = Instant::now();
        loop {
            match endings(self.target.fetch(offset, false).await?.records.unwrap_or_default())?
                .pop_first()
            {
                Some(found) if found == (offset, Some(expected)) => return Ok(()),
                Some(_) => return Err(Unequal::Taken(offset).into()),
                None => pause_within(start, Failure::UnendedTransaction).await?,
            }
        }
    }
}
