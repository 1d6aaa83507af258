//! Commits, fetches and deletes offsets, also inside the sequence's transactions.

use anyhow::Result;
use serde_json::{Value, json};

use super::{Identity, Sequence, topics};

pub(super) fn step(s: &mut Sequence, group: &str, caller: &Identity) -> Result<()> {
    let (group, caller) = (s.name(group), caller.claimed(s));
    match s.rng.u32(..10) {
        0..4 => {
            let request = commit(s, &group, &caller);
            s.call_any("OffsetCommit", request)?;
        }
        4..8 => commit_in_transaction(s, &group, &caller)?,
        8 => {
            let topics = topics::each(
                s,
                |s, topic| json!({"Name": topic.name, "Partitions": [{"PartitionIndex": topic.partition(s)}]}),
            );
            s.call_any("OffsetDelete", json!({"GroupId": group, "Topics": topics}))?;
        }
        _ => {}
    }
    fetch(s, &group, &caller)
}

fn commit(s: &mut Sequence, group: &str, caller: &Identity) -> Value {
    // If a commit creates a group and writes nothing, Kafka shows the group at some later time.
    let long = if caller.epoch < 0 { 4096 } else { 4097 };
    let topics = topics::each(s, |s, topic| {
        let partitions = topic.some_partitions(s).into_iter().map(|index| {
            json!({
                "PartitionIndex": index, "CommittedOffset": topic.offset(s, index),
                "CommittedLeaderEpoch": s.pick(&[-1, 0, 7]),
                "CommittedMetadata": s.mostly(Some(2), &[None, Some(long)]).map(|n| "m".repeat(n)),
            })
        });
        json!({"Name": topic.name, "TopicId": topic.id, "Partitions": partitions.collect::<Value>()})
    });
    json!({
        "GroupId": group, "MemberId": caller.id, "GroupInstanceId": caller.instance,
        "GenerationIdOrMemberEpoch": caller.epoch, "Topics": topics,
    })
}

fn commit_in_transaction(s: &mut Sequence, group: &str, caller: &Identity) -> Result<()> {
    let producers = s.producers.iter().filter(|it| it.transactional_id.is_some());
    let Some(producer) = s.rng.choice(producers.cloned().collect::<Vec<_>>()) else {
        return Ok(());
    };
    let epoch = s.mostly(producer.epoch, &[(producer.epoch - 1).max(0)]);
    let from_producer = |mut request: Value| {
        request["TransactionalId"] = json!(producer.transactional_id);
        request["ProducerId"] = producer.id.clone();
        request["ProducerEpoch"] = epoch.into();
        request
    };
    if !producer.is_v2 && s.chance(90) {
        s.call_any("AddOffsetsToTxn", from_producer(json!({"GroupId": group})))?;
    }
    let version = s.rng.i16(if producer.is_v2 { 5..7 } else { 0..5 });
    let request = from_producer(commit(s, group, caller));
    s.call("TxnOffsetCommit", version, request).map(drop)
}

fn fetch(s: &mut Sequence, group: &str, caller: &Identity) -> Result<()> {
    let version = s.version("OffsetFetch");
    let topics = topics::each(s, |s, topic| {
        let mut entry = json!({"Name": topic.name, "PartitionIndexes": topic.some_partitions(s)});
        if version >= 10 {
            entry["TopicId"] = topic.id.clone();
        }
        entry
    });
    let topics = s.chance(50).then_some(topics);
    let member = Some(&caller.id).filter(|id| !id.is_empty() || caller.epoch >= 0);
    let request = json!({
        "GroupId": group, "Topics": topics, "RequireStable": s.chance(50),
        "Groups": [{"GroupId": group, "MemberId": member, "MemberEpoch": caller.epoch, "Topics": topics}],
    });
    s.call("OffsetFetch", version, request).map(drop)
}
