//! Makes the log cleaner of both brokers run exactly once over a partition.
//!
//! No other operation rolls a segment, so the cleaner has nothing to do at any other time.

use anyhow::{Result, ensure};
use integration::wire::batch::now_ms;
use serde_json::{Value, json};

use super::sequence::Sequence;
use super::topics::{self, Topic};
use super::{configs, fetch, int, items, produce};

/// The attribute of a control batch.
const CONTROL: i64 = 0x20;

pub(super) fn compact(s: &mut Sequence) -> Result<()> {
    let topic = topics::existing(s);
    let partition = s.pick(&[0, 0, topic.partitions - 1]);
    let timestamp = produce::timestamp(s);
    let duplicate = append(s, &topic, partition, timestamp)?;
    append(s, &topic, partition, timestamp)?;
    let log = fetch::whole_log(s, &topic, partition)?;
    if log["LastStableOffset"] != log["HighWatermark"] {
        // The cleaner would wait for the open transaction, and then race with later operations.
        return Ok(());
    }
    let is_marker = |batch: &Value| int(&batch["Attributes"]) & CONTROL != 0;
    let may_have_markers = topic.is_compacted || items(&log["Records"]).iter().any(is_marker);
    if log["LogStartOffset"] != 0 && may_have_markers {
        // Kafka's cleaner takes aborted batches below the log start for committed ones.
        return Ok(());
    }
    for known in s.topics.iter_mut().filter(|known| known.name == topic.name) {
        known.has_equal_sizes = false;
        known.is_compacted = true;
    }

    let policy = s.pick(&["compact", "compact,delete"]);
    let retention = s.pick(&[None, Some("0")]);
    let configs = [
        ("cleanup.policy", Some(policy)),
        ("delete.retention.ms", retention),
        ("segment.ms", Some("1")),
    ];
    configs::set(s, &topic.name, &configs)?;
    produce::await_clock_tick();
    append(s, &topic, partition, now_ms())?;
    s.until("Fetch", 12, fetch::request(&topic, partition, &duplicate), |response| {
        let batches = items(&response["Responses"][0]["Partitions"][0]["Records"]);
        batches.first().is_some_and(|batch| batch["BaseOffset"] != duplicate)
    })?;
    configs::set(s, &topic.name, &[("segment.ms", None)])?;
    fetch::whole_log(s, &topic, partition).map(drop)
}

/// Appends a record with a fixed key and returns its offset.
fn append(s: &mut Sequence, topic: &Topic, partition: i32, timestamp: i64) -> Result<Value> {
    let batch = json!({"Records": [{"Timestamp": timestamp, "Key": "sentinel", "Value": ""}]});
    let result = produce::send(s, 9, produce::request(topic, partition, &batch))?;
    ensure!(result["ErrorCode"] == 0, "the sentinel was rejected: {result}");
    Ok(result["BaseOffset"].clone())
}
