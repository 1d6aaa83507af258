//! A producer, and a pipeline that copies its input to two partitions in transactions.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use bytes::Bytes;
use controller::mirror::{Cause, GroupHome, Phase};
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::txn_offset_commit_request::{
    TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use kafka_protocol::messages::{self as m, GroupId, TopicName, TransactionalId};
use kelda_client::client::text;
use kelda_client::clock::wall_clock;
use kelda_client::mirror::MirrorStatus;
use protocol_compat::ErrorCode;
use protocol_compat::batch::{BatchBuilder, BatchOptions, NewRecord, ProducerStamp};
use protocol_compat::ids::{BrokerId, ProducerEpoch, ProducerId};
use tokio::task::JoinSet;

use super::site::{Place, Site};
use crate::sim::checks::eventually;
use crate::sim::client::{Client, Outcome, TIMEOUT_MS, check, ensure};
use crate::sim::random;
use crate::sim::workload::UNCLEAN;

pub(super) const INPUT: &str = "input";
pub(super) const OUTPUT: &str = "output";
pub(super) const PARTITIONS: [Place; 4] = [(INPUT, 0), (OUTPUT, 0), (OUTPUT, 1), (UNCLEAN, 0)];
/// The pipeline's group and transactional id.
const PIPELINE: &str = "pipeline";

const FENCED: &[ErrorCode] = &[
    ErrorCode::ConcurrentTransactions,
    ErrorCode::InvalidProducerEpoch,
    ErrorCode::InvalidTxnState,
    ErrorCode::ProducerFenced,
    ErrorCode::TransactionAbortable,
    // A broker may not have heard of the promotion yet.
    ErrorCode::PolicyViolation,
];

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Acknowledged {
    /// Its position in the ledger.
    pub(super) number: usize,
    pub(super) partition: Place,
    pub(super) offset: i64,
    first_bytes: Bytes,
}

#[derive(Default)]
pub(super) struct Ledger(RefCell<Vec<Acknowledged>>);

impl Ledger {
    pub(super) fn len(&self) -> usize {
        self.0.borrow().len()
    }

    pub(super) async fn missing_in(&self, site: &Site) -> Vec<Acknowledged> {
        let mut missing = self.0.borrow().clone();
        for partition in PARTITIONS {
            let log = BTreeMap::from_iter(
                site.log(partition).await.into_iter().map(|it| (it.offset, it.value)),
            );
            missing.retain(|it| {
                it.partition != partition
                    || log.get(&it.offset).is_none_or(|value| !value.starts_with(&it.first_bytes))
            });
        }
        missing
    }
}

async fn produce(
    (site, client): (&Site, &mut Client),
    place: Place,
    (producer, is_transactional): (ProducerStamp, bool),
    values: &[Vec<u8>],
) -> Outcome<i64> {
    let options = BatchOptions {
        producer: Some(producer),
        transactional: is_transactional,
        ..BatchOptions::default()
    };
    let mut builder = BatchBuilder::new(options);
    for value in values {
        builder.push(NewRecord {
            timestamp: wall_clock(),
            value: Some(value),
            ..NewRecord::default()
        })?;
    }
    send_batch((site, client), place, builder.build()?, is_transactional).await
}

/// Returns the batch's offset.
pub(super) async fn send_batch(
    (site, client): (&Site, &mut Client),
    place: Place,
    batch: Bytes,
    is_transactional: bool,
) -> Outcome<i64> {
    let (leader, (id, index), _) = site.leader(place)?;
    let data = PartitionProduceData::default().with_index(index.0).with_records(Some(batch));
    let topic = TopicProduceData::default().with_topic_id(id.0).with_partition_data(vec![data]);
    let request = m::ProduceRequest::default()
        .with_acks(-1)
        .with_timeout_ms(TIMEOUT_MS)
        .with_topic_data(vec![topic]);
    let request =
        request.with_transactional_id(is_transactional.then(|| TransactionalId(text(PIPELINE))));
    let response = client.call(leader, 13, &request).await?;
    let response = &response.responses[0].partition_responses[0];
    check(response.error_code, FENCED)?;
    Ok(response.base_offset)
}

thread_local! {
    static EPOCHS: RefCell<BTreeMap<u8, i16>> = RefCell::default();
}

/// Writes one record. Both clusters use the same producer id, epochs and sequence for it.
pub(super) async fn write(site: &Site, ledger: &Ledger, partition: Place) -> Outcome {
    let epoch = EPOCHS.with_borrow_mut(|epochs| {
        let epoch = epochs.entry(*site.machines().start()).or_default();
        *epoch += 1;
        ProducerEpoch(*epoch)
    });
    let value = random::next().to_be_bytes().repeat(if random::one_in(40) { 20_000 } else { 1 });
    let (producer, first_bytes) = (
        ProducerStamp { id: ProducerId(7), epoch, base_sequence: 0 },
        Bytes::copy_from_slice(&value[..8]),
    );
    let offset =
        produce((site, &mut site.client()), partition, (producer, false), &[value]).await?;
    let acknowledged = Acknowledged { number: ledger.len(), partition, offset, first_bytes };
    ledger.0.borrow_mut().push(acknowledged);
    Ok(())
}

/// The offset of a group that reads one partition.
pub(super) async fn committed_offset(client: &mut Client, group: &str) -> Outcome<i64> {
    let coordinator = client.coordinator(0, group).await?;
    offset_at(client, coordinator, group).await
}

pub(super) async fn offset_at(
    client: &mut Client,
    coordinator: BrokerId,
    group: &str,
) -> Outcome<i64> {
    let request =
        m::OffsetFetchRequest::default().with_group_id(GroupId(text(group))).with_topics(None);
    let response = client.call(coordinator, 7, &request.with_require_stable(true)).await?;
    check(response.error_code, &[])?;
    let Some(partition) = response.topics.iter().flat_map(|it| &it.partitions).next() else {
        return Ok(0);
    };
    check(partition.error_code, &[])?;
    Ok(partition.committed_offset.max(0))
}

pub(super) async fn commit(client: &mut Client, group: &str, place: Place, offset: i64) -> Outcome {
    let partition = OffsetCommitRequestPartition::default().with_partition_index(place.1);
    let topic = OffsetCommitRequestTopic::default()
        .with_name(TopicName(text(place.0)))
        .with_partitions(vec![partition.with_committed_offset(offset)]);
    let request = m::OffsetCommitRequest::default().with_group_id(GroupId(text(group)));
    let coordinator = client.coordinator(0, group).await?;
    let response = client.call(coordinator, 8, &request.with_topics(vec![topic])).await?;
    Ok(check(response.topics[0].partitions[0].error_code, &[])?)
}

/// Returns the group's coordinator. Fails while the mirror holds the group.
async fn join(client: &mut Client) -> Outcome<BrokerId> {
    let coordinator = client.coordinator(0, PIPELINE).await?;
    // A member with an unknown id changes nothing, but is held like any other.
    let request = m::JoinGroupRequest::default()
        .with_group_id(GroupId(text(PIPELINE)))
        .with_member_id(text("unknown"));
    let code =
        client.call(coordinator, 6, &request.with_session_timeout_ms(10_000)).await?.error_code;
    ensure!(ErrorCode::from_code(code).is_some_and(|it| !it.is_retriable()), "the group is held");
    Ok(coordinator)
}

/// Starts a new epoch of the transactional producer, which aborts its open transaction.
pub(super) async fn init_producer(client: &mut Client, timeout_ms: i32) -> Outcome<ProducerStamp> {
    let coordinator = client.coordinator(1, PIPELINE).await?;
    let request = m::InitProducerIdRequest::default()
        .with_transactional_id(Some(TransactionalId(text(PIPELINE))))
        .with_transaction_timeout_ms(timeout_ms);
    let response = client.call(coordinator, 5, &request).await?;
    check(response.error_code, FENCED)?;
    let (id, epoch) = (ProducerId(response.producer_id.0), ProducerEpoch(response.producer_epoch));
    Ok(ProducerStamp { id, epoch, base_sequence: 0 })
}

pub(super) async fn end_transaction(
    client: &mut Client,
    producer: ProducerStamp,
    commits: bool,
) -> Outcome {
    let coordinator = client.coordinator(1, PIPELINE).await?;
    let request = m::EndTxnRequest::default()
        .with_transactional_id(TransactionalId(text(PIPELINE)))
        .with_producer_id(producer.id.0.into())
        .with_producer_epoch(producer.epoch.0)
        .with_committed(commits);
    Ok(check(client.call(coordinator, 5, &request).await?.error_code, FENCED)?)
}

/// One transaction of the pipeline. Returns whether it has committed.
async fn process(site: &Site, client: &mut Client) -> Outcome<bool> {
    // As for a member, one coordinator serves the whole round: a replaced one cannot commit.
    let group_coordinator = join(client).await?;
    let producer = init_producer(client, 4000).await?;
    let (position, (leader, key, leader_epoch)) =
        (offset_at(client, group_coordinator, PIPELINE).await?, site.leader((INPUT, 0))?);
    let input = client.fetch(leader, key, leader_epoch, position).await?;
    let values = Vec::from_iter(input.records.iter().map(|it| it.offset.to_be_bytes().to_vec()));
    ensure!(!values.is_empty(), "no input");
    for index in 0..2 {
        produce((site, client), (OUTPUT, index), (producer, true), &values).await?;
        random::pause(0..100).await;
    }
    let offset = TxnOffsetCommitRequestPartition::default().with_committed_offset(input.end);
    let topic = TxnOffsetCommitRequestTopic::default()
        .with_name(TopicName(text(INPUT)))
        .with_partitions(vec![offset]);
    let request = m::TxnOffsetCommitRequest::default()
        .with_transactional_id(TransactionalId(text(PIPELINE)))
        .with_group_id(GroupId(text(PIPELINE)));
    let request = request
        .with_producer_id(producer.id.0.into())
        .with_producer_epoch(producer.epoch.0)
        .with_topics(vec![topic]);
    check(
        client.call(group_coordinator, 5, &request).await?.topics[0].partitions[0].error_code,
        FENCED,
    )?;
    let commits = !random::one_in(4);
    end_transaction(client, producer, commits).await?;
    Ok(commits)
}

/// Both outputs have every input below the pipeline's committed offset; with `is_exact`, once.
/// An output that the status names as passed over is exempt.
pub(super) async fn check_pipeline(site: &Site, is_exact: bool) -> Outcome {
    let committed = committed_offset(&mut site.client(), PIPELINE).await?;
    // The logs are read after the status, so an output that is awaited again has caught up.
    let has_link = controller::mirror::links(&site.cluster.metadata.image()).next().is_some();
    let status = if has_link { site.status().await? } else { MirrorStatus::default() };
    if status.topics_with(|it| *it == Cause::Unawaited).contains(OUTPUT) {
        return Ok(());
    }
    // The pipeline's own cluster writes the markers of the output and of the offsets concurrently.
    let is_copy = status.topics.first().is_some_and(|it| it.phase == Phase::Mirroring)
        && status.groups.get(PIPELINE) == Some(&GroupHome::Source);
    for index in 0..2 {
        let mut counts = BTreeMap::<_, usize>::new();
        let log = if is_copy {
            site.stable_log((OUTPUT, index)).await?
        } else {
            site.try_log((OUTPUT, index)).await?
        };
        for entry in log.iter().filter(|it| !it.is_aborted) {
            *counts.entry(i64::from_be_bytes(entry.value[..].try_into()?)).or_default() += 1;
        }
        for offset in 0..committed {
            let count = counts.get(&offset).copied().unwrap_or(0);
            assert!(
                count > 0,
                "the pipeline skips input {offset} of {committed} in output {index}"
            );
            assert!(count == 1 || !is_exact, "the pipeline repeats input {offset}");
        }
    }
    Ok(())
}

pub(super) struct Clients {
    tasks: JoinSet<()>,
    is_stopped: Rc<Cell<bool>>,
    commits: Rc<Cell<usize>>,
}

impl Clients {
    pub(super) fn start(site: &Rc<Site>, ledger: &Rc<Ledger>) -> Self {
        let mut clients =
            Self { tasks: JoinSet::new(), is_stopped: Rc::default(), commits: Rc::default() };
        let (own, ledger, is_stopped) =
            (Rc::clone(site), Rc::clone(ledger), Rc::clone(&clients.is_stopped));
        clients.tasks.spawn_local(async move {
            while !is_stopped.get() {
                let _ = write(&own, &ledger, random::pick(&[(INPUT, 0), (INPUT, 0), (UNCLEAN, 0)]))
                    .await;
                random::pause(20..400).await;
            }
        });
        let (site, is_stopped, commits) =
            (Rc::clone(site), Rc::clone(&clients.is_stopped), Rc::clone(&clients.commits));
        clients.tasks.spawn_local(async move {
            while !is_stopped.get() {
                let has_committed = process(&site, &mut site.client()).await;
                commits.update(|it| it + usize::from(matches!(has_committed, Ok(true))));
                random::pause(50..600).await;
            }
        });
        clients
    }

    pub(super) async fn await_pipeline(&self) {
        let before = self.commits.get();
        eventually("the pipeline does not run", async || {
            ensure!(self.commits.get() > before, "no commit");
            Ok(())
        })
        .await;
    }

    pub(super) async fn stop(self) {
        self.is_stopped.set(true);
        self.tasks.join_all().await;
    }
}
