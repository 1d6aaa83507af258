//! Operations that read logs: Fetch with and without a session, and offset lookups.

use anyhow::Result;
use serde_json::{Value, json};

use super::sequence::Sequence;
use super::topics::{self, TIMEOUT_MS, Topic};
use super::{int, items, produce};

const UNLIMITED: i32 = 1 << 20;

fn leader_epoch(s: &mut Sequence) -> i32 {
    let valid = s.pick(&[-1, 0]);
    s.mostly(valid, &[1, -2])
}

/// A limit that is below the size of any batch, above the size of any log, or, if `is_exact`, between.
fn byte_limit(s: &mut Sequence, is_exact: bool) -> i32 {
    match s.rng.u32(..10) {
        0 => s.pick(&[0, 1]),
        1..4 if is_exact => s.rng.i32(60..600),
        _ => UNLIMITED,
    }
}

fn random_request(s: &mut Sequence, is_exact: bool) -> Value {
    let topics = topics::each(s, |s, topic| {
        let partitions = topic.some_partitions(s).into_iter().map(|index| {
            json!({
                "Partition": index, "FetchOffset": topic.offset(s, index),
                "CurrentLeaderEpoch": leader_epoch(s), "LastFetchedEpoch": s.mostly(-1, &[0, 1]),
                "PartitionMaxBytes": byte_limit(s, is_exact),
            })
        });
        json!({"Topic": topic.name, "TopicId": topic.id, "Partitions": partitions.collect::<Value>()})
    });
    json!({"Topics": topics, "MaxBytes": byte_limit(s, is_exact), "IsolationLevel": s.rng.i8(0..2)})
}

/// A request for one partition from `offset` to the end.
pub(super) fn request(topic: &Topic, partition: i32, offset: &Value) -> Value {
    let partition =
        json!({"Partition": partition, "FetchOffset": offset, "PartitionMaxBytes": UNLIMITED});
    json!({"Topics": [{"Topic": topic.name, "TopicId": topic.id, "Partitions": [partition]}]})
}

pub(super) fn sessionless(s: &mut Sequence) -> Result<()> {
    let is_exact = s.topics.iter().all(|topic| topic.has_equal_sizes);
    let request = random_request(s, is_exact);
    s.call_any("Fetch", request).map(drop)
}

/// Compares every log from its start.
pub(super) fn everything(s: &mut Sequence) -> Result<()> {
    for topic in s.topics.clone() {
        for partition in 0..topic.partitions {
            whole_log(s, &topic, partition)?;
        }
    }
    Ok(())
}

/// Compares one log from its start, and returns the partition's part of the last response.
pub(super) fn whole_log(s: &mut Sequence, topic: &Topic, partition: i32) -> Result<Value> {
    let earliest = json!({"PartitionIndex": partition, "Timestamp": -2});
    let lookup =
        json!({"ReplicaId": -1, "Topics": [{"Name": topic.name, "Partitions": [earliest]}]});
    let mut offset =
        s.call("ListOffsets", 7, lookup)?["Topics"][0]["Partitions"][0]["Offset"].clone();
    let isolation_level = s.rng.i8(0..2);
    loop {
        let mut request = request(topic, partition, &offset);
        request["IsolationLevel"] = isolation_level.into();
        let response = s.call("Fetch", 12, request)?;
        let result = &response["Responses"][0]["Partitions"][0];
        let last = items(&result["Records"]).last();
        match last.map(|it| int(&it["BaseOffset"]) + int(&it["LastOffsetDelta"]) + 1) {
            Some(next) if result["HighWatermark"] != next => offset = next.into(),
            _ => return Ok(result.clone()),
        }
    }
}

/// Kelda and Kafka 4.4.1 keep no session with an unknown partition, but Kafka 4.4.0 does.
fn has_unknown_partition(response: &Value) -> bool {
    let mut partitions =
        items(&response["Responses"]).iter().flat_map(|it| items(&it["Partitions"]));
    partitions.any(|it| [3, 100, 103].contains(&int(&it["ErrorCode"])))
}

/// A client's incremental fetch session.
#[derive(Default)]
pub(super) struct Session {
    /// The alias of the session id, or null.
    id: Value,
    epoch: i32,
    version: i16,
}

impl Session {
    pub(super) fn step(&mut self, s: &mut Sequence) -> Result<()> {
        // A session keeps its limits, and a later operation may enable recompression.
        let mut request = random_request(s, false);
        if self.id.is_null() || s.chance(8) {
            self.version = s.version("Fetch").max(7);
            let is_unknown =
                has_unknown_partition(&s.call("Fetch", self.version, request.clone())?);
            request["SessionId"] = if self.id.is_null() { 0.into() } else { self.id.take() };
            request["SessionEpoch"] = if is_unknown { -1 } else { s.mostly(0, &[-1]) }.into();
            let response = s.call("Fetch", self.version, request)?;
            if response["SessionId"].is_string() {
                (self.id, self.epoch) = (response["SessionId"].clone(), 1);
            }
            return Ok(());
        }
        request["SessionId"] = s.mostly(self.id.clone(), &[json!(-7)]);
        request["SessionEpoch"] = s.mostly(self.epoch, &[self.epoch + 1]).into();
        if s.chance(50) {
            request["Topics"] = json!([]);
        }
        if s.chance(15) {
            request["ForgottenTopicsData"] = topics::each(
                s,
                |s, topic| json!({"Topic": topic.name, "TopicId": topic.id, "Partitions": [topic.partition(s)]}),
            );
        }
        let version = s.mostly(self.version, &[12, 13]);
        let response = s.call("Fetch", version, request)?;
        if response["ErrorCode"] == 0 {
            self.epoch += 1;
            if response["SessionId"] == 0 {
                self.id = Value::Null;
            } else if has_unknown_partition(&response) {
                self.close(s)?;
            }
        }
        Ok(())
    }

    pub(super) fn close(&mut self, s: &mut Sequence) -> Result<()> {
        if !self.id.is_null() {
            s.until("Fetch", self.version, json!({"SessionId": self.id.take()}), |_| true)?;
        }
        Ok(())
    }
}

pub(super) fn list_offsets(s: &mut Sequence) -> Result<()> {
    let topics = topics::each(s, |s, topic| {
        let mut indexes = topic.some_partitions(s);
        indexes.extend(s.chance(3).then_some(indexes[0]));
        let partitions = indexes.into_iter().map(|index| {
            // Kafka finds the maximum timestamp among deleted records too.
            let max = if topic.has_deleted_records { -2 } else { -3 };
            let special = [-1, -1, -2, -2, max, max, max, -4, -5, -6, -7, 0, 1_700_000_000_000];
            let timestamp = if s.chance(40) { produce::timestamp(s) } else { s.pick(&special) };
            // Kafka stops at a segment whose matching records were deleted or are in empty batches.
            let may_stop = topic.is_compacted && (topic.has_deleted_records || !s.producers.is_empty());
            let timestamp = if may_stop && (timestamp >= 0 || timestamp == -3) { -1 } else { timestamp };
            json!({"PartitionIndex": index, "CurrentLeaderEpoch": leader_epoch(s), "Timestamp": timestamp})
        });
        json!({"Name": topic.name, "Partitions": partitions.collect::<Value>()})
    });
    let request = json!({
        "ReplicaId": s.mostly(-1, &[-2]), "IsolationLevel": s.rng.i8(0..2), "Topics": topics,
        "TimeoutMs": TIMEOUT_MS,
    });
    s.call_any("ListOffsets", request).map(drop)
}

pub(super) fn offset_for_leader_epoch(s: &mut Sequence) -> Result<()> {
    let topics = topics::each(s, |s, topic| {
        json!({"Topic": topic.name, "Partitions": [{
            "Partition": topic.partition(s), "CurrentLeaderEpoch": leader_epoch(s),
            "LeaderEpoch": s.pick(&[0, 0, 1, -1]),
        }]})
    });
    s.call_any("OffsetForLeaderEpoch", json!({"ReplicaId": -1, "Topics": topics})).map(drop)
}
