//! Generates record batches and Produce requests.

use anyhow::Result;
use integration::harness::wait_for;
use integration::wire::batch::{CONTROL, now_ms};
use serde_json::{Value, json};

use super::sequence::{Sequence, TIMEOUT};
use super::topics::{self, TIMEOUT_MS, Topic};
use super::{int, items};

/// A record timestamp in 2020, which cannot be mistaken for a clock reading.
pub(super) fn timestamp(s: &mut Sequence) -> i64 {
    1_600_000_000_000 + s.rng.i64(0..40)
}

/// A batch without a producer id. About one in six has an unusual or invalid field.
pub(super) fn batch(s: &mut Sequence) -> Value {
    let count = s.rng.usize(1..=4);
    let records: Value = (0..count).map(|_| record(s)).collect();
    let mut batch = json!({"Attributes": s.pick(&[0, 0, 0, 0, 1, 2, 3, 4]), "Records": records});
    let record = &mut batch["Records"][s.rng.usize(..count)];
    match s.rng.u32(..72) {
        0 | 1 => record["Key"] = Value::Null,
        // Both values are far from `max.message.bytes` with any compressor.
        2 | 3 => record["Value"] = "x".repeat(2000).into(),
        4 => record["Value"] = (0..2000).map(|_| s.rng.alphanumeric()).collect::<String>().into(),
        5 | 6 => record["Timestamp"] = s.pick(&[-1, 5, 8_000_000_000_000_i64]).into(),
        7 => batch["CrcError"] = 1.into(),
        8 => batch["MaxTimestamp"] = s.pick(&[-1, 1_600_000_000_050_i64]).into(),
        9 => batch["LastOffsetDelta"] = s.pick(&[-1, 7]).into(),
        10 => batch["BaseOffset"] = 5.into(),
        11 => batch["Attributes"] = CONTROL.into(),
        _ => {}
    }
    batch
}

fn record(s: &mut Sequence) -> Value {
    let value = s.chance(85).then(|| format!("v{}", s.rng.u32(..1000)));
    let key = s.pick(&["a", "b", "c", "d", "e", ""]);
    let mut record = json!({"Timestamp": timestamp(s), "Key": key, "Value": value});
    if s.chance(10) {
        record["Headers"] = json!([["h", "1"], ["h", null]]);
    }
    record
}

/// A request with acks=all for one partition.
pub(super) fn request(topic: &Topic, partition: i32, batch: &Value) -> Value {
    json!({"Acks": -1, "TimeoutMs": TIMEOUT_MS, "TopicData": [{
        "Name": topic.name, "TopicId": topic.id,
        "PartitionData": [{"Index": partition, "Records": [batch]}],
    }]})
}

/// Waits for the next millisecond, so that no two batches get the same timestamp from a broker.
pub(super) fn await_clock_tick() {
    let start = now_ms();
    wait_for(TIMEOUT, || (now_ms() > start).then_some(()));
}

/// Sends a request and returns the result of its first partition.
pub(super) fn send(s: &mut Sequence, version: i16, request: Value) -> Result<Value> {
    let response = s.call("Produce", version, request)?;
    for result in items(&response["Responses"]) {
        let mut topics = s.topics.iter_mut();
        let topic = topics.find(|it| result["Name"] == it.name || result["TopicId"] == it.id);
        let Some(topic) = topic else { continue };
        for partition in items(&result["PartitionResponses"]) {
            if let Some(end) = topic.end_offsets.get_mut(int(&partition["Index"]) as usize) {
                *end = (*end).max(int(&partition["BaseOffset"]) + 1);
            }
        }
    }
    await_clock_tick();
    Ok(response["Responses"][0]["PartitionResponses"][0].clone())
}

/// Produces to several partitions without a producer id.
pub(super) fn plain(s: &mut Sequence) -> Result<()> {
    let mut ends = Vec::new();
    let data = topics::each(s, |s, topic| {
        let indexes = topic.some_partitions(s);
        let latest = indexes.iter().map(|index| json!({"PartitionIndex": index, "Timestamp": -1}));
        ends.push(json!({"Name": topic.name, "Partitions": latest.collect::<Value>()}));
        let partitions = indexes.iter().map(|index| {
            let batches: Value = (0..s.mostly(1, &[0, 1, 1, 2])).map(|_| batch(s)).collect();
            json!({"Index": index, "Records": batches})
        });
        json!({"Name": topic.name, "TopicId": topic.id, "PartitionData": partitions.collect::<Value>()})
    });
    let acks = if s.chance(80) { -1 } else { s.pick(&[1, 1, 1, 0, 0, 2]) };
    let version = s.version("Produce");
    let request = json!({"Acks": acks, "TimeoutMs": TIMEOUT_MS, "TopicData": data});
    if acks == 0 {
        // There is no response, and an error closes the connection.
        s.send("acks-0", "Produce", version, request)?;
        s.compare_closure("acks-0")?;
    } else {
        send(s, version, request)?;
    }
    if acks != -1 {
        // Kelda's high watermark advances after the fsync, which these requests do not wait for.
        s.converge("ListOffsets", 7, json!({"ReplicaId": -1, "Topics": ends}))?;
        await_clock_tick();
    }
    Ok(())
}
