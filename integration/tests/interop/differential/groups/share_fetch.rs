//! Share consumers that acquire and acknowledge records.
//!
//! A session holds one partition at a time. With several, Kafka's response depends on which of
//! them are still loading or locked by the previous request.

use anyhow::Result;
use integration::wire::batch::CONTROL;
use serde_json::{Value, json};

use super::{SHARE, Sequence, int, items, topics};

const RELEASE: i8 = 2;
const RENEW: i8 = 4;

/// A topic id and a partition index.
type Partition = (Value, i64);

#[derive(Default)]
struct Session {
    epoch: i64,
    partition: Option<Partition>,
    /// The first and last offset of each range that the consumer holds.
    acquired: Vec<(Partition, i64, i64)>,
}

#[derive(Default)]
pub(super) struct Consumers {
    sessions: [Session; 2],
    initialized: Vec<Partition>,
    /// Each with the log start offset at the time of the fetch.
    fetched: Vec<(Partition, i64)>,
    retired: Vec<Partition>,
}

fn topic_entries((topic, index): &Partition, batches: &Value) -> Value {
    json!([{"TopicId": topic, "Partitions": [{"PartitionIndex": index, "AcknowledgementBatches": batches}]}])
}

/// Kafka fails a `read_committed` fetch whose start offset is inside an aborted batch.
fn has_failed(response: &Value) -> bool {
    response["Responses"][0]["Partitions"][0]["ErrorCode"] == -1
}

/// Removes from Kafka's response the acquired ranges without records, which Kelda archives.
/// Returns the topics of a request that acknowledges them as gaps.
fn take_empty_ranges(kafka: &mut Value, kelda: &Value) -> Option<Value> {
    let topic = kafka["Responses"][0]["TopicId"].clone();
    let partition = kafka.pointer_mut("/Responses/0/Partitions/0")?;
    let batches = items(&partition["Records"]).to_vec();
    let (kept, empty): (Vec<_>, Vec<_>) =
        items(&partition["AcquiredRecords"]).iter().cloned().partition(|range| {
            batches.iter().any(|it| {
                int(&it["Attributes"]) & i64::from(CONTROL) == 0
                    && !items(&it["Records"]).is_empty()
                    && int(&it["BaseOffset"]) <= int(&range["LastOffset"])
                    && int(&it["BaseOffset"]) + int(&it["LastOffsetDelta"])
                        >= int(&range["FirstOffset"])
            })
        });
    empty.first()?;
    let begun =
        |offset: &Value| batches.partition_point(|it| int(&it["BaseOffset"]) <= int(offset));
    let start = kept.first().map_or(0, |it| begun(&it["FirstOffset"]).saturating_sub(1));
    let end = kept.last().map_or(0, |it| begun(&it["LastOffset"]));
    partition["Records"] = json!(batches[start..end]);
    partition["AcquiredRecords"] = json!(kept);
    let index = int(&partition["PartitionIndex"]);
    if kept.is_empty() && items(&kelda["Responses"]).is_empty() {
        kafka["Responses"] = json!([]);
    }
    let gaps = empty.iter().map(|range| {
        let (first, last) = (&range["FirstOffset"], &range["LastOffset"]);
        json!({"FirstOffset": first, "LastOffset": last, "AcknowledgeTypes": [0]})
    });
    Some(topic_entries(&(topic, index), &gaps.collect()))
}

impl Consumers {
    pub(super) fn set_topics(&mut self, topics: &Value) {
        let partitions = items(topics).iter().flat_map(|topic| {
            items(&topic["Partitions"])
                .iter()
                .map(|it| (topic["TopicId"].clone(), int(&it["PartitionIndex"])))
        });
        self.initialized = partitions.filter(|it| !self.retired.contains(it)).collect();
    }

    pub(super) fn has_fetched(&self, partition: &Partition) -> bool {
        self.fetched.iter().any(|(it, _)| it == partition)
    }

    /// After a reset of offsets Kafka continues from its cached state, and Kelda does not.
    pub(super) fn retire_fetched(&mut self) {
        self.retired = self.fetched.iter().map(|(it, _)| it.clone()).collect();
        self.initialized.clear();
        self.sessions = Default::default();
    }

    pub(super) fn step(&mut self, s: &mut Sequence) -> Result<()> {
        let member = s.pick(&[0, 0, 1]);
        for session in &mut self.sessions {
            if session.partition.take_if(|(id, _)| s.topics.iter().all(|it| it.id != *id)).is_some()
            {
                // Kafka cannot remove a deleted topic from a session.
                session.epoch = 0;
            }
        }
        let session = &self.sessions[member];
        if !session.acquired.is_empty() && s.chance(60) {
            self.acknowledge(s, member)
        } else if session.acquired.is_empty() && s.chance(5) {
            // A consumer closes without records, because Kafka releases them in the background.
            self.sessions[member].epoch = -1;
            let api = s.pick(&["ShareFetch", "ShareAcknowledge"]);
            self.call(s, member, (api, 1), json!({}))?;
            self.sessions[member] = Session::default();
            Ok(())
        } else {
            self.fetch(s, member)
        }
    }

    fn call(
        &mut self,
        s: &mut Sequence,
        member: usize,
        (api, version): (&str, i16),
        mut request: Value,
    ) -> Result<Value> {
        let session = &mut self.sessions[member];
        let id = format!("m{member}");
        request["GroupId"] = s.name(SHARE).into();
        request["MemberId"] = id.as_str().into();
        request["ShareSessionEpoch"] = if s.chance(3) { 999 } else { session.epoch }.into();
        let pending = s.send(&id, api, version, request)?;
        let mut gaps = None;
        let response = s.receive_adjusted(pending, |kafka, kelda| {
            gaps = take_empty_ranges(kafka, kelda);
            if has_failed(kafka)
                && api == "ShareFetch"
                && kelda["Responses"][0]["Partitions"][0]["ErrorCode"].as_i64().unwrap_or(0) == 0
            {
                kelda["Responses"] = kafka["Responses"].clone();
            }
        })?;
        session.epoch += i64::from(response["ErrorCode"] == 0);
        if let Some(topics) = gaps {
            // Kelda has archived these offsets already, and only advances its session epoch.
            let request = json!({
                "GroupId": s.name(SHARE), "MemberId": id, "ShareSessionEpoch": session.epoch,
                "Topics": topics,
            });
            let pending = s.send(&id, "ShareAcknowledge", 1, request)?;
            s.receive_adjusted(pending, |kafka, kelda| {
                kelda["Responses"] = kafka["Responses"].clone()
            })?;
            session.epoch += 1;
        }
        Ok(response)
    }

    fn fetch(&mut self, s: &mut Sequence, member: usize) -> Result<()> {
        let Some(first) = self.initialized.first() else { return Ok(()) };
        let partition = if s.chance(60) { first.clone() } else { s.pick(&self.initialized) };
        let start = log_start(s, &partition)?;
        if self.fetched.iter().any(|(it, before)| *it == partition && *before < start) {
            // With records in flight, Kafka delivers the deleted part of the log's first batch.
            return Ok(());
        }
        let previous = self.sessions[member].partition.iter().filter(|it| **it != partition);
        let forgotten: Value = previous
            .map(|(topic, index)| json!({"TopicId": topic, "Partitions": [index]}))
            .collect();
        let has_equal_sizes = s.topics.iter().any(|it| it.id == partition.0 && it.has_equal_sizes);
        // Without a minimum size Kafka responds as soon as the share partition is ready.
        let request = json!({
            "Topics": topic_entries(&partition, &json!([])), "ForgottenTopicsData": forgotten,
            "MinBytes": 0, "MaxWaitMs": topics::TIMEOUT_MS / 2,
            "MaxBytes": s.pick(&[1 << 20, 1 << 20, 1, if has_equal_sizes { 250 } else { 1 << 20 }]),
            "MaxRecords": s.pick(&[1, 2, 3, 5, 500, 500]), "BatchSize": s.pick(&[1, 4, 500]),
            "ShareAcquireMode": s.pick(&[0, 1]),
        });
        let version = s.version("ShareFetch");
        let response = self.call(s, member, ("ShareFetch", version), request)?;
        if response["ErrorCode"] == 0 {
            let session = &mut self.sessions[member];
            for range in items(&response["Responses"][0]["Partitions"][0]["AcquiredRecords"]) {
                session.acquired.push((
                    partition.clone(),
                    int(&range["FirstOffset"]),
                    int(&range["LastOffset"]),
                ));
            }
            session.partition = Some(partition.clone());
            self.fetched.push((partition, start));
        }
        if has_failed(&response) {
            self.retire_fetched();
        }
        Ok(())
    }

    /// Acknowledges the start of a range or all of it, occasionally as the wrong member.
    fn acknowledge(&mut self, s: &mut Sequence, owner: usize) -> Result<()> {
        let index = s.rng.usize(..self.sessions[owner].acquired.len());
        let (partition, first, end) = self.sessions[owner].acquired[index].clone();
        let last = if s.chance(70) { end } else { s.rng.i64(first..=end) };
        let renews = s.chance(10);
        let choices: &[i8] =
            if renews { &[RENEW] } else { &[0, 1, 3, RELEASE, RELEASE, RELEASE, RELEASE] };
        let count = s.pick(&[1, 1, last - first + 1]);
        let types: Vec<_> = (0..count).map(|_| s.pick(choices)).collect();
        let batches = json!([{"FirstOffset": first, "LastOffset": last, "AcknowledgeTypes": s.mostly(types, &[vec![], vec![9]])}]);
        let request = json!({"Topics": topic_entries(&partition, &batches), "IsRenewAck": s.mostly(renews, &[false])});
        let member = s.mostly(owner, &[1 - owner]);
        let mut call = ("ShareAcknowledge", "ErrorCode", request);
        if self.sessions[member].partition.as_ref() == Some(&partition) && s.chance(30) {
            call.2["MaxBytes"] = 0.into();
            (call.0, call.1) = ("ShareFetch", "AcknowledgeErrorCode");
        }
        let (api, code, request) = call;
        let version = s.version(api);
        let response = self.call(s, member, (api, version), request)?;
        if renews || response["Responses"][0]["Partitions"][0][code] != 0 {
            return Ok(());
        }
        let acquired = &mut self.sessions[owner].acquired;
        acquired[index].1 = last + 1;
        acquired.retain(|(_, first, last)| first <= last);
        compare_lag(s, &partition)
    }
}

/// The log start offset, or -1 if the topic is deleted.
fn log_start(s: &mut Sequence, (id, index): &Partition) -> Result<i64> {
    let Some(topic) = s.topics.iter().find(|it| it.id == *id) else { return Ok(-1) };
    let earliest = json!({"PartitionIndex": index, "Timestamp": -2});
    let topics = json!([{"Name": topic.name, "Partitions": [earliest]}]);
    let response = s.call("ListOffsets", 1, json!({"ReplicaId": -1, "Topics": topics}))?;
    Ok(int(&response["Topics"][0]["Partitions"][0]["Offset"]))
}

/// Skips logs that have lost records, which Kafka counts as lag until its start offset passes them.
fn compare_lag(s: &mut Sequence, (id, index): &Partition) -> Result<()> {
    let topic = s.topics.iter().find(|it| it.id == *id && it.has_equal_sizes);
    let Some(name) = topic.map(|it| it.name.clone()) else { return Ok(()) };
    if log_start(s, &(id.clone(), *index))? != 0 {
        return Ok(());
    }
    let topic = json!({"TopicName": name, "Partitions": [index]});
    let request = json!({"Groups": [{"GroupId": s.name(SHARE), "Topics": [topic]}]});
    s.call_reduced("DescribeShareGroupOffsets", 1, request, |response| {
        response.pointer_mut("/Groups/0/Topics/0/Partitions/0/StartOffset").map(Value::take);
    })
    .map(drop)
}
