//! Operations of idempotent and transactional producers, under both transaction protocols.

use std::collections::BTreeMap;

use anyhow::Result;
use integration::wire::batch::TRANSACTIONAL;
use serde_json::{Value, json};

use super::sequence::Sequence;
use super::{int, items, produce, topics};

const CONCURRENT_TRANSACTIONS: i16 = 51;
const UNKNOWN_PRODUCER_ID: i64 = 1 << 50;

#[derive(Clone, Default)]
pub(super) struct Producer {
    /// `None` for a producer that is only idempotent.
    pub(super) transactional_id: Option<String>,
    /// The alias of the producer id.
    pub(super) id: Value,
    pub(super) epoch: i64,
    /// Uses transaction version 2 (KIP-890): partitions are added implicitly, and each transaction
    /// has its own epoch.
    pub(super) is_v2: bool,
    sequences: BTreeMap<(String, i32), i64>,
    /// Earlier Produce requests, for retries.
    sent: Vec<(i16, Value)>,
}

impl Producer {
    /// The producer id and epoch, of which one is occasionally wrong.
    fn identity(&self, s: &mut Sequence) -> (Value, i64) {
        let id = if s.chance(2) { UNKNOWN_PRODUCER_ID.into() } else { self.id.clone() };
        (id, s.mostly(self.epoch, &[(self.epoch - 1).max(0), self.epoch + 1]))
    }

    fn adopt(&mut self, response: &Value) {
        if response["ErrorCode"] == 0 && response["ProducerId"].is_string() {
            self.id = response["ProducerId"].clone();
            self.epoch = int(&response["ProducerEpoch"]);
            self.sequences.clear();
        }
    }

    fn init(&mut self, s: &mut Sequence) -> Result<()> {
        let resumes = !self.id.is_null() && s.chance(50);
        let (id, epoch) = if resumes { self.identity(s) } else { (json!(-1), s.mostly(-1, &[0])) };
        let request = json!({
            "TransactionalId": s.mostly(self.transactional_id.as_deref(), &[Some("")]),
            "TransactionTimeoutMs": s.mostly(900_000, &[0, -1, 900_001]),
            "ProducerId": id, "ProducerEpoch": epoch,
        });
        let version = s.version("InitProducerId");
        let response =
            s.call_retrying("InitProducerId", version, request, CONCURRENT_TRANSACTIONS)?;
        self.adopt(&response);
        Ok(())
    }

    fn add_partitions(&self, s: &mut Sequence, topics: &Value) -> Result<()> {
        let (id, epoch) = self.identity(s);
        let version = s.version("AddPartitionsToTxn");
        let request = if version < 4 {
            json!({
                "V3AndBelowTransactionalId": self.transactional_id, "V3AndBelowProducerId": id,
                "V3AndBelowProducerEpoch": epoch, "V3AndBelowTopics": topics,
            })
        } else {
            json!({"Transactions": [{
                "TransactionalId": self.transactional_id, "ProducerId": id, "ProducerEpoch": epoch,
                "VerifyOnly": s.chance(10), "Topics": topics,
            }]})
        };
        s.call("AddPartitionsToTxn", version, request).map(drop)
    }

    /// Whether a sequence number may go backwards. Kafka remembers the lowest one that it has seen
    /// outside a transaction, and then rejects the producer's valid batches until the next epoch.
    fn may_rewind(&self, s: &mut Sequence, topic: &Value, partition: &Value) -> Result<bool> {
        let request = json!({"Topics": [{"Name": topic, "PartitionIndexes": [partition]}]});
        let response = s.call("DescribeProducers", 0, request)?;
        let mut active = items(&response["Topics"][0]["Partitions"][0]["ActiveProducers"]).iter();
        Ok(self.transactional_id.is_none()
            || active.any(|it| it["ProducerId"] == self.id && it["CurrentTxnStartOffset"] != -1))
    }

    fn write(&mut self, s: &mut Sequence) -> Result<()> {
        let topic = topics::any(s);
        let partition = topic.partition(s);
        let mut batch = produce::batch(s);
        let mut version = s.version("Produce");
        let is_irregular =
            s.chance(10) && self.may_rewind(s, &json!(topic.name), &json!(partition))?;
        if self.transactional_id.is_some() {
            version = if self.is_v2 { s.rng.i16(12..=13) } else { version.min(11) };
            if !self.is_v2 && s.chance(90) {
                self.add_partitions(s, &json!([{"Name": topic.name, "Partitions": [partition]}]))?;
            }
            if !is_irregular || s.chance(70) {
                batch["Attributes"] = (int(&batch["Attributes"]) | i64::from(TRANSACTIONAL)).into();
            }
        }
        let (id, epoch) = self.identity(s);
        // A batch of a future epoch leaves the same trace in Kafka as one that rewinds.
        let epoch = if self.transactional_id.is_some() { epoch.min(self.epoch) } else { epoch };
        let key = (topic.name.clone(), partition);
        let has_only_failed = self.sequences.get(&key) == Some(&0);
        let next = self.sequences.entry(key).or_default();
        let sequence = if is_irregular {
            s.pick(&[0, *next, *next - 1])
        } else {
            s.mostly(*next, &[*next + 1])
        };
        // Kelda lets no batch overtake a first one that has failed (KAFKA-15591).
        let sequence = if has_only_failed { sequence.min(0) } else { sequence };
        batch["ProducerId"] = id;
        batch["ProducerEpoch"] = epoch.into();
        batch["BaseSequence"] = sequence.into();
        let mut request = produce::request(&topic, partition, &batch);
        request["TransactionalId"] = json!(self.transactional_id);
        self.sent.push((version, request.clone()));
        if produce::send(s, version, request)?["ErrorCode"] == 0 {
            *next = (*next).max(sequence + items(&batch["Records"]).len() as i64);
        }
        Ok(())
    }

    fn end(&mut self, s: &mut Sequence) -> Result<()> {
        let (id, epoch) = self.identity(s);
        let version = if self.is_v2 { 5 } else { s.rng.i16(0..5) };
        // Sometimes a retry follows, with either result.
        for _ in 0..s.pick(&[1, 1, 1, 2]) {
            let request = json!({
                "TransactionalId": self.transactional_id, "ProducerId": id, "ProducerEpoch": epoch,
                "Committed": s.chance(50),
            });
            let response = s.call("EndTxn", version, request)?;
            self.adopt(&response);
            self.await_markers(s)?;
        }
        Ok(())
    }

    /// A barrier: the coordinator writes the markers after it has responded.
    pub(super) fn await_markers(&self, s: &mut Sequence) -> Result<()> {
        let request = json!({"TransactionalIds": [self.transactional_id]});
        s.until("DescribeTransactions", 0, request, |response| {
            let state = response["TransactionStates"][0]["TransactionState"].as_str();
            state.is_some_and(|state| !state.starts_with("Prepare"))
        })?;
        produce::await_clock_tick();
        Ok(())
    }
}

pub(super) fn step(s: &mut Sequence) -> Result<()> {
    let count = s.producers.len();
    if count == 0 || count < 3 && s.chance(12) {
        let transactional_id = s.chance(80).then(|| s.name(&format!("x{count}")));
        let mut producer =
            Producer { transactional_id, is_v2: s.chance(50), ..Producer::default() };
        producer.init(s)?;
        s.producers.extend(producer.id.is_string().then_some(producer));
        return Ok(());
    }
    let index = s.rng.usize(..count);
    let mut producer = s.producers[index].clone();
    let is_transactional = producer.transactional_id.is_some();
    match s.rng.u32(..100) {
        0..6 => producer.init(s)?,
        6..18 => describe(s, &producer)?,
        18..25 if !producer.sent.is_empty() => {
            let (version, request) = s.pick(&producer.sent);
            let (topic, data) =
                (&request["TopicData"][0], &request["TopicData"][0]["PartitionData"][0]);
            if int(&data["Records"][0]["ProducerEpoch"]) < producer.epoch
                || producer.may_rewind(s, &topic["Name"], &data["Index"])?
            {
                produce::send(s, version, request)?;
            }
        }
        25..45 if is_transactional => producer.end(s)?,
        45..48 if is_transactional => {
            let topics = topics::each(
                s,
                |s, it| json!({"Name": it.name, "Partitions": it.some_partitions(s)}),
            );
            producer.add_partitions(s, &topics)?;
        }
        _ => producer.write(s)?,
    }
    s.producers[index] = producer;
    Ok(())
}

fn describe(s: &mut Sequence, producer: &Producer) -> Result<()> {
    let (api, request) = match s.rng.u32(..5) {
        0 | 1 => {
            let topics = topics::each(
                s,
                |s, topic| json!({"Name": topic.name, "PartitionIndexes": topic.some_partitions(s)}),
            );
            ("DescribeProducers", json!({"Topics": topics}))
        }
        2 | 3 => {
            let ids = json!([producer.transactional_id, s.name("unknown")]);
            ("DescribeTransactions", json!({"TransactionalIds": ids}))
        }
        _ => {
            let states = ["Ongoing", "Empty", "CompleteCommit", "CompleteAbort", "ongoing"];
            let ids: Value = s.producers.iter().map(|producer| producer.id.clone()).collect();
            let request = json!({
                "StateFilters": states.into_iter().filter(|_| s.chance(30)).collect::<Value>(),
                "ProducerIdFilters": ids, "DurationFilter": s.mostly(-1, &[86_400_000]),
                "TransactionalIdPattern": s.pick(&[None, Some(""), Some(".*x0"), Some("x0"), Some("(")]),
            });
            ("ListTransactions", request)
        }
    };
    s.call_any(api, request).map(drop)
}
