//! Idempotent producers with several requests in flight, and a reader of all partitions.

use std::collections::VecDeque;
use std::rc::Rc;

use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::{InitProducerIdRequest, ProduceRequest};
use protocol_compat::ErrorCode;
use protocol_compat::batch::ProducerStamp;
use protocol_compat::ids::{BrokerId, ProducerEpoch, ProducerId};

use super::{Actor, Workload};
use crate::sim::client::{Client, Outcome, Rejected, TIMEOUT_MS, check};
use crate::sim::model::{Batch, LogModel};
use crate::sim::random;
use crate::sim::tiered::checks::{count_remote_fetch, is_remote};

/// The first version with topic ids.
pub(super) const PRODUCE_VERSION: i16 = 13;

pub(in crate::sim) fn produce_request(log: &LogModel, batch: &Batch) -> ProduceRequest {
    let data = PartitionProduceData::default()
        .with_index(log.index.0)
        .with_records(Some(batch.bytes.clone()));
    let topic =
        TopicProduceData::default().with_topic_id(log.topic_id.0).with_partition_data(vec![data]);
    ProduceRequest::default().with_acks(-1).with_timeout_ms(TIMEOUT_MS).with_topic_data(vec![topic])
}

pub(in crate::sim) fn stamp(id: i64, epoch: i16) -> ProducerStamp {
    ProducerStamp { id: ProducerId(id), epoch: ProducerEpoch(epoch), base_sequence: 0 }
}

pub(super) struct Producer {
    log: Rc<LogModel>,
    stamp: Option<ProducerStamp>,
    /// Kept until a request fails, so that deposed leaders get requests too.
    leader: Option<BrokerId>,
    unacknowledged: VecDeque<Batch>,
}

impl Producer {
    pub(super) fn new(log: Rc<LogModel>) -> Self {
        Self { log, stamp: None, leader: None, unacknowledged: VecDeque::new() }
    }
}

impl Actor for Producer {
    const NAME: &str = "producer";
    const PAUSE_MS: u64 = 900;

    async fn step(&mut self, workload: &Workload, client: &mut Client) -> Outcome {
        let stamp = match &mut self.stamp {
            Some(stamp) => stamp,
            none => {
                let request = InitProducerIdRequest::default().with_transactional_id(None);
                let response = client.call_any(4, &request).await?;
                check(response.error_code, &[])?;
                workload.note_issued(response.producer_id.0, response.producer_epoch);
                none.insert(stamp(response.producer_id.0, response.producer_epoch))
            }
        };
        // A broker cannot detect the retry of a batch that has expired.
        if self.log.retention.get().is_some() && !self.unacknowledged.is_empty() {
            self.unacknowledged.clear();
            (stamp.epoch.0, stamp.base_sequence) = (stamp.epoch.0 + 1, 0);
        }
        let leader = match self.leader.take() {
            Some(leader) => leader,
            None => client.leader(&self.log).await?,
        };
        for _ in self.unacknowledged.len()..random::pick(&[1, 1, 1, 2, 4]) {
            self.unacknowledged.push_back(self.log.next_batch(stamp, None));
        }
        for batch in &self.unacknowledged {
            client.send(leader, PRODUCE_VERSION, &produce_request(&self.log, batch)).await?;
        }
        while let Some(batch) = self.unacknowledged.front() {
            let response = client.receive::<ProduceRequest>(leader, PRODUCE_VERSION).await?;
            let response = &response.responses[0].partition_responses[0];
            // A producer snapshot holds only the last batch, so the outcome of earlier ones can be
            // unknown after a restart. Kafka's producer then bumps its epoch too.
            let unknown = [ErrorCode::OutOfOrderSequenceNumber, ErrorCode::DuplicateSequenceNumber];
            if let Err(error) = check(response.error_code, &unknown) {
                if unknown.contains(&error.0) {
                    self.unacknowledged.clear();
                    stamp.epoch.0 += 1;
                    stamp.base_sequence = 0;
                }
                return Err(error.into());
            }
            self.log.acknowledged(batch, response.base_offset);
            self.unacknowledged.pop_front();
        }
        self.leader = Some(leader);
        Ok(())
    }

    fn partition(&self) -> Option<Rc<LogModel>> {
        Some(Rc::clone(&self.log))
    }
}

/// Fetches from a random offset of a random partition.
pub(super) struct Reader;

impl Actor for Reader {
    const NAME: &str = "reader";
    const PAUSE_MS: u64 = 300;

    async fn step(&mut self, workload: &Workload, client: &mut Client) -> Outcome {
        let log = random::pick(&workload.logs());
        // The newest leader epoch excludes leaders that missed something that the model knows.
        let image = workload.cluster.metadata.image();
        let partition = image.topics().partition(log.topic_id, log.index).ok_or("no topic")?;
        let leader = partition.leader.ok_or("no leader")?;
        let (deleted_below, last) = (log.deleted_below.get(), log.last_offset().unwrap_or(0));
        let back = random::within(0..random::pick(&[8, last.cast_unsigned() + 1]));
        let offset = (last - back.cast_signed()).max(log.kept_from.get());
        let is_remote = is_remote(workload.cluster.node(leader), &log, offset);
        let fetched =
            client.fetch(leader, (log.topic_id, log.index), partition.leader_epoch, offset);
        let fetched = fetched.await.inspect_err(|error| {
            let is_missing = error.downcast_ref() == Some(&Rejected(ErrorCode::OffsetOutOfRange));
            let has_expired =
                log.retention.get().is_some() && log.kept_records(0..offset + 1).is_empty();
            assert!(
                !is_missing || has_expired || offset < log.kept_from.get(),
                "a committed record is lost: {log} on node {leader} lacks offset {offset}"
            );
        })?;
        assert!(
            fetched.log_start >= deleted_below,
            "deleted records returned: {log} on node {leader} starts at {}, not {deleted_below}",
            fetched.log_start
        );
        log.check_fetch(leader, offset, &fetched);
        if is_remote {
            count_remote_fetch(&fetched);
        }
        Ok(())
    }
}
