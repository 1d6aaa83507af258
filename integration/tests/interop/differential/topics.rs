//! Operations that create, grow, delete and describe topics.

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use super::schema::ZERO_UUID;
use super::sequence::Sequence;
use super::{configs, fetch, groups, int, items};

pub(super) const TIMEOUT_MS: i32 = 60_000;

/// The last two collide, because Kafka treats '.' and '_' as equal.
const NAMES: [&str; 4] = ["t0", "t1", "t.2", "t_2"];
const UNKNOWN_ID: &str = "dW5rbm93bi10b3BpYy1pZA";

#[derive(Clone)]
pub(super) struct Topic {
    pub(super) name: String,
    /// The alias of the topic id.
    pub(super) id: Value,
    pub(super) partitions: i32,
    /// By partition, an offset near the end of the log.
    pub(super) end_offsets: Vec<i64>,
    /// False once a broker may have compressed a batch itself. Compressors differ in the size of
    /// their output, so a byte limit could then cut the two logs at different batches.
    pub(super) has_equal_sizes: bool,
    pub(super) has_deleted_records: bool,
    pub(super) is_compacted: bool,
}

impl Topic {
    fn new(name: String, id: Value) -> Self {
        Self {
            name,
            id,
            partitions: 1,
            end_offsets: Vec::new(),
            has_equal_sizes: true,
            has_deleted_records: false,
            is_compacted: false,
        }
    }

    /// An offset that is usually in the log.
    pub(super) fn offset(&self, s: &mut Sequence, partition: i32) -> i64 {
        let end = self.end_offsets.get(partition as usize).copied().unwrap_or(0);
        let offset = s.rng.i64(0..=end);
        s.mostly(offset, &[-1, -2, end + 1, end + 2, 1 << 33])
    }

    /// A partition that usually exists.
    pub(super) fn partition(&self, s: &mut Sequence) -> i32 {
        let partition = if s.chance(50) { 0 } else { s.rng.i32(0..self.partitions) };
        s.mostly(partition, &[self.partitions, -1])
    }

    /// One or more distinct partitions.
    pub(super) fn some_partitions(&self, s: &mut Sequence) -> Vec<i32> {
        let mut partitions = vec![self.partition(s)];
        let first = partitions[0];
        partitions.extend((0..self.partitions).filter(|other| *other != first && s.chance(40)));
        partitions
    }
}

pub(super) fn existing(s: &mut Sequence) -> Topic {
    s.topics[s.rng.usize(..s.topics.len())].clone()
}

/// A topic that usually exists.
pub(super) fn any(s: &mut Sequence) -> Topic {
    if s.chance(4) { Topic::new(s.name("unknown"), UNKNOWN_ID.into()) } else { existing(s) }
}

/// Builds a request's entries for one or two distinct topics.
pub(super) fn each(
    s: &mut Sequence,
    mut entry: impl FnMut(&mut Sequence, &Topic) -> Value,
) -> Value {
    let mut topics = vec![any(s), any(s)];
    topics.dedup_by(|a, b| a.name == b.name);
    topics.iter().map(|topic| entry(s, topic)).collect()
}

fn any_name(s: &mut Sequence) -> String {
    let suffix = s.pick(&NAMES);
    let invalid = [".".to_owned(), "..".to_owned(), s.name("a b"), s.name(&"x".repeat(249))];
    s.mostly(s.name(suffix), &invalid)
}

/// Waits for a change of topics to be applied, and updates `s.topics`.
pub(super) fn refresh(s: &mut Sequence) -> Result<()> {
    s.sync_metadata()?;
    let names = NAMES.map(|suffix| json!({"Name": s.name(suffix)}));
    let response =
        s.call("Metadata", 12, json!({"Topics": names, "AllowAutoTopicCreation": false}))?;
    let before = std::mem::take(&mut s.topics);
    for found in items(&response["Topics"]).iter().filter(|it| it["ErrorCode"] == 0) {
        let (name, id) = (found["Name"].as_str().unwrap_or_default(), &found["TopicId"]);
        let known = before.iter().find(|topic| topic.id == *id).cloned();
        let mut topic = known.unwrap_or_else(|| Topic::new(name.to_owned(), id.clone()));
        topic.end_offsets.resize(items(&found["Partitions"]).len(), 0);
        topic.partitions = topic.end_offsets.len() as i32;
        s.topics.push(topic);
    }
    Ok(())
}

pub(super) fn create_valid(s: &mut Sequence, name: &str) -> Result<()> {
    let configs = configs::valid(s);
    let topic = json!({
        "Name": name, "NumPartitions": s.rng.i32(1..=3), "ReplicationFactor": 1, "Configs": configs,
    });
    s.call_any("CreateTopics", json!({"Topics": [topic], "timeoutMs": TIMEOUT_MS}))?;
    refresh(s)?;
    configs::note(s, name, &configs);
    ensure!(!s.topics.is_empty(), "{name} was not created");
    Ok(())
}

pub(super) fn change(s: &mut Sequence) -> Result<()> {
    match s.rng.u32(..10) {
        0..3 => create(s),
        3..6 => create_partitions(s),
        6..9 => delete(s),
        _ => auto_create(s),
    }
}

fn brokers(s: &mut Sequence) -> &'static [i32] {
    if s.chance(80) { &[1] } else { s.pick(&[&[][..], &[2], &[1, 1], &[-1]]) }
}

fn create(s: &mut Sequence) -> Result<()> {
    let (name, configs) = (any_name(s), configs::any(s));
    let mut topic = json!({
        "Name": name, "NumPartitions": s.pick(&[1, 1, 2, 2, 3, -1, -1, 0, -2]),
        "ReplicationFactor": s.pick(&[1, 1, 1, 1, 1, -1, -1, 0, 2]), "Configs": configs,
    });
    if s.chance(25) {
        topic["NumPartitions"] = s.mostly(-1, &[2]).into();
        topic["ReplicationFactor"] = s.mostly(-1, &[1]).into();
        topic["Assignments"] = (0..2)
            .map(|index| json!({"PartitionIndex": s.mostly(index, &[5]), "BrokerIds": brokers(s)}))
            .collect();
    }
    let topics = vec![topic; s.mostly(1, &[0, 2])];
    let request = json!({"Topics": topics, "timeoutMs": TIMEOUT_MS, "validateOnly": s.chance(15)});
    s.call_any("CreateTopics", request)?;
    refresh(s)?;
    configs::note(s, &name, &configs);
    Ok(())
}

fn auto_create(s: &mut Sequence) -> Result<()> {
    let name = s.mostly(s.name("t1"), &[s.name("a b")]);
    let response = s.call_any("Metadata", json!({"Topics": [{"Name": name}]}))?;
    if response["Topics"][0]["ErrorCode"] != 17 {
        let request = json!({"Topics": [{"Name": name, "Partitions": [{"Timestamp": -1}]}]});
        s.until("ListOffsets", 1, request, |it| {
            it["Topics"][0]["Partitions"][0]["ErrorCode"] == 0
        })?;
    }
    refresh(s)
}

fn create_partitions(s: &mut Sequence) -> Result<()> {
    let topic = any(s);
    let assignments = s.chance(30).then(|| [json!({"BrokerIds": brokers(s)})]);
    let count = topic.partitions + s.pick(&[1, 1, 1, 2, 0, -1]);
    let entry = json!({"Name": topic.name, "Count": count, "Assignments": assignments});
    let topics = vec![entry; s.mostly(1, &[0, 2])];
    let request = json!({"Topics": topics, "TimeoutMs": TIMEOUT_MS, "ValidateOnly": s.chance(15)});
    s.call_any("CreatePartitions", request)?;
    refresh(s)
}

/// Deletes a topic and usually recreates it. Producers, sessions and groups keep their old state.
fn delete(s: &mut Sequence) -> Result<()> {
    let Topic { name, id, .. } = any(s);
    let entry = s.pick(&[json!({"Name": name}), json!({"TopicId": id})]);
    let entry = s.mostly(entry, &[json!({}), json!({"Name": name, "TopicId": id})]);
    let copies = s.mostly(1, &[0, 2]);
    let request = json!({
        "Topics": vec![entry; copies], "TopicNames": vec![&name; copies], "TimeoutMs": TIMEOUT_MS,
    });
    groups::before_topic_deletion(s)?;
    s.call_any("DeleteTopics", request)?;
    refresh(s)?;
    if s.topics.is_empty() || id != UNKNOWN_ID && s.chance(60) {
        create_valid(s, &name)?;
    }
    Ok(())
}

pub(super) fn delete_records(s: &mut Sequence) -> Result<()> {
    let topic = any(s);
    let index = topic.partition(s);
    let mut offset = topic.offset(s, index);
    // Within a batch of an open transaction, Kafka's last stable offset stays below the log start.
    let log = fetch::whole_log(s, &topic, index)?;
    if (int(&log["LastStableOffset"]) + 1..int(&log["HighWatermark"])).contains(&offset) {
        offset = -1;
    }
    for known in s.topics.iter_mut().filter(|known| known.name == topic.name) {
        known.has_deleted_records = true;
    }
    let partition = json!({"PartitionIndex": index, "Offset": offset});
    let topics = json!([{"Name": topic.name, "Partitions": [partition]}]);
    s.call_any("DeleteRecords", json!({"Topics": topics, "TimeoutMs": TIMEOUT_MS})).map(drop)
}

pub(super) fn describe(s: &mut Sequence) -> Result<()> {
    let names = [json!({"Name": any(s).name}), json!({"Name": any_name(s)})];
    match s.rng.u32(..8) {
        0..3 => {
            let version = s.version("Metadata").max(4);
            let ids = each(s, |_, topic| json!({"Name": null, "TopicId": topic.id}));
            let request = json!({
                "Topics": if version >= 12 && s.chance(40) { ids } else { json!(names) },
                "AllowAutoTopicCreation": false, "IncludeTopicAuthorizedOperations": s.chance(30),
                "IncludeClusterAuthorizedOperations": s.chance(30),
            });
            s.call("Metadata", version, request)?;
        }
        3..5 => {
            let limit = s.pick(&[1, 2, 3, 2000]);
            let mut request = json!({"Topics": names, "ResponsePartitionLimit": limit});
            let response = s.call("DescribeTopicPartitions", 0, request.clone())?;
            if int(&response["NextCursor"]["PartitionIndex"]) >= 0 {
                request["Cursor"] = response["NextCursor"].clone();
                s.call("DescribeTopicPartitions", 0, request)?;
            }
        }
        5 => {
            let topics =
                each(s, |s, it| json!({"Topic": it.name, "Partitions": it.some_partitions(s)}));
            let request = json!({"ElectionType": s.rng.i8(0..2), "TopicPartitions": topics});
            s.call_any("ElectLeaders", request)?;
        }
        6 => {
            let topics = each(s, |s, topic| {
                let replicas = s.chance(70).then(|| brokers(s));
                let partition = json!({"PartitionIndex": topic.partition(s), "Replicas": replicas});
                json!({"Name": topic.name, "Partitions": [partition]})
            });
            s.call_any("AlterPartitionReassignments", json!({"Topics": topics}))?;
        }
        _ => {
            let key = s.pick(&[s.name("key"), String::new(), format!("g:{ZERO_UUID}:0")]);
            let request = json!({"Key": key, "KeyType": s.rng.i8(0..3), "CoordinatorKeys": [key]});
            s.call_any("FindCoordinator", request)?;
        }
    }
    Ok(())
}

pub(super) fn clean_up(s: &mut Sequence) -> Result<()> {
    let request = json!({"TopicNames": NAMES.map(|it| s.name(it)), "TimeoutMs": TIMEOUT_MS});
    s.until("DeleteTopics", 5, request, |_| true).map(drop)
}
