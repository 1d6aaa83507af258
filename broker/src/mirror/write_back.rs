//! A return: writes the records after a partition's cut to the source, as an ordinary producer.
//!
//! Each batch and each marker must get its own offset there, so they go one at a time. The
//! producers are recorded before they write and never initialized again, because that could abort
//! a transaction, whose marker would take an offset.

use std::cell::{Cell, RefCell};
use std::convert::Infallible;
use std::rc::{Rc, Weak};
use std::time::Duration;

use controller::mirror::{self, PartitionNote, Phase, ReturnProducer, StopCause};
use kafka_protocol::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use kafka_protocol::messages::{self as m, TopicName, TransactionalId};
use kelda_client::client::text;
use protocol_compat::ErrorCode;
use protocol_compat::batch::produce::CheckedBatch;
use protocol_compat::hot::replication::Place as Key;
use protocol_compat::ids::{LeaderEpoch, Offset, Uuid};
use serde_json::json;
use storage::format::marker;
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep};

use super::copier::{Halt, compare, read_local};
use super::link::LocalLink;
use super::rules::batches::{self, Plain};
use super::rules::marks::{CopyState, Named, PartitionReport};
use super::rules::replay::{Replay, Step, as_produced};
use super::source::{Address, explain};
use crate::core::Core;
use crate::net::peer::requests::{self, FOREIGN_FETCH_VERSION, ForeignFetch};
use crate::partition::{Partition, mirrored};
use crate::runtime::backoff::Backoff;
use crate::runtime::tasks::{self, Task};

const READ_BYTES: usize = 1 << 20;
/// The offsets below the source's end that are compared when a return continues.
const OVERLAP: i64 = 16;
const IDLE_PAUSE: Duration = Duration::from_millis(200);
/// How long a coordinator may take for one step.
const STEP_TIME_MAX: Duration = Duration::from_secs(10);
/// Kafka's default limit, and a timeout that every source should accept.
const TRANSACTION_TIMEOUTS_MS: [i32; 2] = [900_000, 60_000];
const TRANSACTION_COORDINATOR: i8 = 1;

#[derive(Default)]
struct Progress {
    /// The source's log ends here, and has the same records.
    end: Cell<Option<Offset>>,
    problem: RefCell<Option<String>>,
    is_stopped: Cell<bool>,
}

/// Dropping it ends its task.
pub(super) struct WriteBack {
    pub(super) leader_epoch: LeaderEpoch,
    progress: Rc<Progress>,
    task: Option<AbortHandle>,
}

impl Drop for WriteBack {
    fn drop(&mut self) {
        self.task.iter().for_each(AbortHandle::abort);
    }
}

impl WriteBack {
    pub(super) fn start(
        core: &Rc<Core>,
        link: &Rc<LocalLink>,
        partition: &Rc<Partition>,
        note: PartitionNote,
    ) -> Self {
        let (progress, replica) = (Rc::<Progress>::default(), partition.replica.borrow());
        progress.is_stopped.set(note.stopped.is_some());
        progress.problem.replace(note.stopped.map(|(_, reason)| reason));
        let cut =
            partition.topic.mirrored().and_then(|it| mirrored::cut_offset(replica.log(), &it));
        let task = cut.filter(|_| !progress.is_stopped.get()).map(|cut| {
            let writer = Writer {
                core: Rc::clone(core),
                link: Rc::clone(link),
                partition: Rc::downgrade(partition),
                key: (partition.topic.id, partition.index),
                name: (partition.topic.name.clone(), partition.index.0),
                leader_epoch: replica.leader_epoch(),
                progress: Rc::clone(&progress),
                replay: Replay::new(cut),
                producers: note.producers,
                coordinators: Vec::new(),
            };
            tasks::spawn(Task::MirrorWriteBack, writer.run()).abort_handle()
        });
        Self { leader_epoch: replica.leader_epoch(), progress, task }
    }

    pub(super) fn report(&self, partition: &Partition, report: &mut PartitionReport) {
        let is_final = partition.topic.mirrored().is_some_and(|it| it.phase == Phase::Returning);
        report.source_end = self.progress.end.get().map(|it| it.0);
        report.problem.clone_from(&self.progress.problem.borrow());
        let is_written = report.source_end == Some(report.log_end) && report.problem.is_none();
        report.state = match self.progress.is_stopped.get() {
            true => CopyState::Stopped,
            false if is_final && is_written && report.last_stable == report.log_end => {
                CopyState::Returned
            }
            false => CopyState::Returning,
        };
        if is_final && is_written && report.last_stable < report.log_end {
            report.problem =
                Some(format!("a transaction is open at offset {}", report.last_stable));
        }
    }
}

struct Writer {
    core: Rc<Core>,
    link: Rc<LocalLink>,
    partition: Weak<Partition>,
    key: Key,
    name: Named,
    leader_epoch: LeaderEpoch,
    progress: Rc<Progress>,
    replay: Replay,
    producers: Vec<ReturnProducer>,
    /// Of the producers, where known.
    coordinators: Vec<Option<Address>>,
}

fn diverged(reason: String) -> Halt {
    Halt::Stop(StopCause::Diverged, reason)
}

impl Writer {
    async fn run(mut self) {
        let mut backoff = Backoff::default();
        loop {
            self.link.resumed().await;
            let before = self.replay.position();
            let Err(halt) = self.write_all().await;
            match halt {
                Halt::Done => return,
                Halt::Retry(problem) => drop(self.progress.problem.replace(Some(problem))),
                Halt::Stop(cause, reason) => {
                    let partition = format!("{}-{}", self.name.0, self.name.1);
                    tracing::warn!(mirror = %self.link.name, %partition, "stopped writing back: {reason}");
                    self.link.note(
                        self.key,
                        self.leader_epoch.0,
                        json!({"stopped": (cause, &reason)}),
                    );
                    self.progress.problem.replace(Some(reason));
                    return self.progress.is_stopped.set(true);
                }
            }
            self.coordinators.clear();
            self.link.source.outdated.notify_one();
            if self.replay.position() > before {
                backoff = Backoff::default();
            }
            backoff.pause().await;
        }
    }

    /// The local high watermark, while this broker may act as the leader.
    fn local_end(&self) -> Result<Offset, Halt> {
        let partition = self.partition.upgrade().ok_or(Halt::Done)?;
        let replica = partition.replica.borrow();
        if self.core.shared.is_unheard() || !replica.knows_high_watermark() {
            return Err("the leader is not in contact with its cluster".into());
        }
        if self.link.definition().settings.paused {
            return Err("the mirror is paused".into());
        }
        if replica.log().local_log_start_offset() > self.replay.position() {
            let reason = "retention has removed records after the cut from the local log";
            return Err(Halt::Stop(StopCause::Overtaken, reason.to_owned()));
        }
        Ok(replica.log().high_watermark())
    }

    fn leader(&self) -> Result<(Address, i32), Halt> {
        let view = self.link.source.view();
        let (address, epoch) = view.leader(&self.name)?;
        Ok((address.clone(), epoch))
    }

    async fn source_end(&self) -> Result<Offset, Halt> {
        let marks = self.link.client.marks(&self.link.source.view(), [self.name.clone()]).await?;
        Ok(Offset(marks[&self.name].offset))
    }

    async fn write_all(&mut self) -> Result<Infallible, Halt> {
        let written = self.find_written().await?;
        loop {
            let mut records = match self.local_end()? > self.replay.position() {
                true => {
                    read_local(&self.core, &self.partition, self.replay.position(), READ_BYTES)
                        .await?
                }
                false => bytes::Bytes::new(),
            };
            if records.is_empty() {
                self.progress.end.set(Some(self.replay.position()));
                self.progress.problem.take();
                sleep(IDLE_PAUSE).await;
            }
            while let Plain::Batches(batches) = batches::take_plain(&mut records, Offset(0))? {
                for batch in batches {
                    let (header, position) = (batch.header, self.replay.position());
                    let step = self.replay.plan(&header).ok_or_else(|| {
                        Halt::Stop(
                            StopCause::Stale,
                            format!("compaction has removed records after offset {position}"),
                        )
                    })?;
                    if position >= written {
                        self.local_end()?;
                        self.write(&batch, step).await?;
                        self.progress.problem.take();
                    } else if header.next_offset() > written {
                        return Err(diverged(format!(
                            "the source ends within the batch at offset {position}"
                        )));
                    }
                    self.replay.advance(&header, step);
                    self.progress.end.set(Some(self.replay.position().max(written)));
                }
            }
        }
    }

    /// The source's end offset, if the records below it are the local ones.
    async fn find_written(&self) -> Result<Offset, Halt> {
        let (client, known) = (&self.link.client, self.link.source.view());
        // An outdated leader would make this writer end a transaction a second time, which ends the next one.
        let end = match self.producers.len() > 1 {
            true => {
                let view = client.view_of(known.brokers.values()).await?;
                Offset(client.marks(&view, [self.name.clone()]).await?[&self.name].offset)
            }
            false => self.source_end().await?,
        };
        let (position, local_end) = (self.replay.position(), self.local_end()?);
        if end < position {
            return Err(
                format!("the source ends at offset {end}, and has had offset {position}").into()
            );
        }
        if end > position && (self.producers.is_empty() || end > local_end) {
            return Err(diverged(format!(
                "another producer has written to the source after offset {position}"
            )));
        }
        let mut from = position.max(Offset(end.0 - OVERLAP));
        while from < end {
            let (leader, epoch) = self.leader()?;
            let fetch = ForeignFetch::once(vec![(self.name.clone(), epoch, from)], READ_BYTES);
            let response = client
                .call(&leader, FOREIGN_FETCH_VERSION, |version| fetch.request(version))
                .await?;
            let data = response
                .responses
                .into_iter()
                .flat_map(|it| it.partitions)
                .next()
                .unwrap_or_default();
            let records = data.records.unwrap_or_default();
            let compared =
                compare(&self.core, &self.partition, records, from..end, i32::MAX).await?;
            if let Some(offset) = compared.mismatch {
                return Err(diverged(format!("the source has another record at offset {offset}")));
            }
            if compared.end == from {
                return Err(explain(data.error_code, "READ").into());
            }
            from = compared.end;
        }
        Ok(end)
    }

    async fn write(&mut self, batch: &CheckedBatch, step: Step) -> Result<(), Halt> {
        while self.producers.len() <= step.producer {
            self.add_producer().await?;
        }
        let (offset, (name, id, epoch)) =
            (batch.header.base_offset, self.producers[step.producer].clone());
        if batch.header.attributes.is_control() {
            let marker = marker::parse(&batch.header, &batch.bytes)?
                .ok_or("a control batch is no marker")?;
            return self.write_marker(offset, step, !marker.aborted).await;
        }
        if step.begins_transaction {
            self.begin_transaction(step.producer).await?;
        }
        let request = requests::foreign_produce(
            &self.name,
            name.as_deref(),
            as_produced(batch, (id, epoch), step.sequence),
        );
        // Later versions would change the producer's epoch with each transaction.
        let response = self.link.client.call(&self.leader()?.0, 9, |_| request.clone()).await?;
        let result = response.responses.into_iter().flat_map(|it| it.partition_responses).next();
        match result.ok_or("the source's response has no partition")? {
            it if it.error_code != 0 => Err(rejected(it.error_code)),
            it if it.base_offset == offset.0 => Ok(()),
            it => Err(diverged(format!(
                "another producer writes to the source: offset {offset} became {}",
                it.base_offset
            ))),
        }
    }

    /// Another leader may record a producer first; then that one counts.
    async fn add_producer(&mut self) -> Result<(), Halt> {
        let (client, count, leader) = (&self.link.client, self.producers.len(), self.leader()?.0);
        let name = (count > 0).then(|| format!("kelda-return-{}", Uuid::new_v4().simple()));
        let to = match &name {
            Some(name) => client.coordinator(&leader, TRANSACTION_COORDINATOR, name).await?,
            None => leader,
        };
        let mut response = m::InitProducerIdResponse::default();
        for timeout_ms in TRANSACTION_TIMEOUTS_MS {
            let id = name.as_deref().map(|it| TransactionalId(text(it)));
            let request = m::InitProducerIdRequest::default()
                .with_transactional_id(id)
                .with_transaction_timeout_ms(timeout_ms);
            response = client.call(&to, 2, |_| request.clone()).await?;
            if response.error_code != ErrorCode::InvalidTransactionTimeout.code() {
                break;
            }
        }
        if response.error_code != 0 {
            return Err(explain(
                response.error_code,
                if count > 0 {
                    "WRITE"
                } else {
                    "WRITE on the topics, or before Kafka 2.8 IDEMPOTENT_WRITE"
                },
            )
            .into());
        }
        let producer: ReturnProducer = (name, response.producer_id.0, response.producer_epoch);
        self.link.note(self.key, self.leader_epoch.0, json!({"producer": (count, producer)}));
        let start = Instant::now();
        while self.producers.len() == count {
            pause_within(start, "the controller has not recorded the return's producer").await?;
            self.producers = mirror::note(&self.core.image(), self.key.0, self.key.1).producers;
        }
        Ok(())
    }

    async fn coordinator(
        &mut self,
        producer: usize,
    ) -> Result<(Address, TransactionalId, m::ProducerId, i16), Halt> {
        self.coordinators.resize(self.producers.len(), None);
        let (name, id, epoch) = self.producers[producer].clone();
        let name = name.unwrap_or_default();
        let address = match self.coordinators[producer].take() {
            Some(address) => address,
            None => {
                self.link
                    .client
                    .coordinator(&self.leader()?.0, TRANSACTION_COORDINATOR, &name)
                    .await?
            }
        };
        self.coordinators[producer] = Some(address.clone());
        Ok((address, TransactionalId(text(&name)), m::ProducerId(id), epoch))
    }

    async fn begin_transaction(&mut self, producer: usize) -> Result<(), Halt> {
        let (to, name, id, epoch) = self.coordinator(producer).await?;
        let topic = AddPartitionsToTxnTopic::default().with_name(TopicName(text(&self.name.0)));
        let request = m::AddPartitionsToTxnRequest::default()
            .with_v3_and_below_transactional_id(name)
            .with_v3_and_below_producer_id(id)
            .with_v3_and_below_producer_epoch(epoch)
            .with_v3_and_below_topics(vec![topic.with_partitions(vec![self.name.1])]);
        let add = async || {
            let topics = self
                .link
                .client
                .call(&to, 3, |_| request.clone())
                .await?
                .results_by_topic_v3_and_below;
            let result = topics.iter().flat_map(|it| &it.results_by_partition).next();
            Ok(result.ok_or("the source's response has no partition")?.partition_error_code)
        };
        succeeded(until_idle(add).await?)
    }

    /// Returns the error code.
    async fn end_transaction(&mut self, producer: usize, commits: bool) -> Result<i16, Halt> {
        let (to, name, id, epoch) = self.coordinator(producer).await?;
        let request = m::EndTxnRequest::default().with_transactional_id(name).with_producer_id(id);
        let request = request.with_producer_epoch(epoch).with_committed(commits);
        until_idle(async || {
            Ok(self.link.client.call(&to, 3, |_| request.clone()).await?.error_code)
        })
        .await
    }

    async fn write_marker(
        &mut self,
        offset: Offset,
        step: Step,
        commits: bool,
    ) -> Result<(), Halt> {
        if step.begins_transaction {
            // The transaction has no records, so only the coordinator knows whether an earlier attempt
            // has begun it. The first request ends such a transaction, and the second waits for its marker.
            for _ in 0..2 {
                let code = self.end_transaction(step.producer, commits).await?;
                succeeded(if code == ErrorCode::InvalidTxnState.code() { 0 } else { code })?;
            }
            if self.source_end().await? > offset {
                return Ok(());
            }
            self.begin_transaction(step.producer).await?;
        }
        succeeded(self.end_transaction(step.producer, commits).await?)?;
        let start = Instant::now();
        while self.source_end().await? <= offset {
            pause_within(start, "the source has not written a transaction's marker").await?;
        }
        Ok(())
    }
}

/// A batch that the source's configs rule out needs an operator.
fn rejected(code: i16) -> Halt {
    let config = match ErrorCode::from_code(code) {
        Some(ErrorCode::InvalidTimestamp) => "message.timestamp.before.max.ms",
        Some(ErrorCode::MessageTooLarge) => "max.message.bytes",
        Some(ErrorCode::RecordListTooLarge) => "segment.bytes",
        Some(ErrorCode::InvalidRecord) => "rules for records",
        _ => return explain(code, "WRITE").into(),
    };
    let why = explain(code, "WRITE");
    diverged(format!("{why}: change the topic's {config} there, and repeat the return"))
}

fn succeeded(code: i16) -> Result<(), Halt> {
    if code == 0 { Ok(()) } else { Err(explain(code, "WRITE").into()) }
}

/// Repeats a request while the coordinator is completing the producer's last transaction.
async fn until_idle(request: impl AsyncFn() -> Result<i16, Halt>) -> Result<i16, Halt> {
    let start = Instant::now();
    loop {
        match request().await? {
            code if code == ErrorCode::ConcurrentTransactions.code() => {
                pause_within(start, "the source does not complete a transaction").await?;
            }
            code => return Ok(code),
        }
    }
}

async fn pause_within(start: Instant, problem: &str) -> Result<(), Halt> {
    if start.elapsed() >= STEP_TIME_MAX {
        return Err(problem.into());
    }
    sleep((start.elapsed() / 4).clamp(Duration::from_millis(1), IDLE_PAUSE)).await;
    Ok(())
}
