//! Membership, configs and offsets of a share group (KIP-932).

use anyhow::Result;
use serde_json::{Value, json};

use super::share_fetch::Consumers;
use super::{Identity, SHARE, Sequence, configure, describe, int, items, items_mut, topics};

const CONFIGS: &[(&str, &[&str])] = &[
    ("share.auto.offset.reset", &["earliest", "earliest", "earliest", "latest"]),
    ("share.isolation.level", &["read_committed", "read_committed", "read_uncommitted"]),
    ("share.delivery.count.limit", &["2", "3", "4", "1"]),
    ("share.record.lock.duration.ms", &["500000", "1"]),
    ("share.renew.acknowledge.enable", &["true", "false"]),
    ("share.heartbeat.interval.ms", &["6000", "1"]),
    ("share.assignment.interval.ms", &["0", "600000"]),
];

/// The topics that each member may subscribe to. They are disjoint, so the assignor has no choice.
const TOPICS: [[&str; 2]; 2] = [["t0", "t.2"], ["t1", "t_2"]];

#[derive(Default)]
pub(super) struct Group {
    /// Each member with its subscription.
    members: Vec<(Identity, Vec<String>)>,
    consumers: Consumers,
}

/// A barrier: Kafka initializes share partitions after it has responded to the heartbeat.
/// Returns all initialized topics.
pub(super) fn await_initialization(
    s: &mut Sequence,
    group: &str,
    names: &[String],
) -> Result<Value> {
    let topics: Vec<_> = s.topics.iter().filter(|it| names.contains(&it.name)).cloned().collect();
    let request = json!({"Groups": [{"GroupId": s.name(group), "Topics": null}]});
    let mut response = s.until("DescribeShareGroupOffsets", 0, request, |response| {
        topics.iter().all(|topic| {
            items(&response["Groups"][0]["Topics"]).iter().any(|it| {
                it["TopicId"] == topic.id
                    && items(&it["Partitions"]).len() == topic.end_offsets.len()
            })
        })
    })?;
    Ok(response["Groups"][0]["Topics"].take())
}

impl Group {
    pub(super) fn step(&mut self, s: &mut Sequence) -> Result<()> {
        if self.members.is_empty() {
            let member =
                |id: &str| (Identity { id: id.to_owned(), ..Identity::default() }, Vec::new());
            self.members = vec![member("m0"), member("m1")];
            configure(s, SHARE, &CONFIGS[..1])?;
            configure(s, SHARE, &CONFIGS[1..2])?;
            if s.chance(25) {
                self.change_offsets(s)?;
            }
            return self.heartbeat(s, 0);
        }
        match s.rng.u32(..30) {
            0 => configure(s, SHARE, CONFIGS),
            1 => describe(s, SHARE, "Share").map(drop),
            2 => self.describe_offsets(s),
            3 => self.change_offsets(s),
            4..9 => self.heartbeat(s, 0),
            9 => self.heartbeat(s, 1),
            _ => self.consumers.step(s),
        }
    }

    fn heartbeat(&mut self, s: &mut Sequence, index: usize) -> Result<()> {
        let (identity, subscription) = &mut self.members[index];
        let mut request = identity.heartbeat(s, SHARE);
        request.as_object_mut().and_then(|fields| fields.remove("InstanceId"));
        let mut names = subscription.clone();
        if request["MemberEpoch"] == 0 || s.chance(20) {
            names =
                TOPICS[index].map(|it| s.name(it)).into_iter().filter(|_| s.chance(85)).collect();
            request["SubscribedTopicNames"] = json!(names);
            request["RackId"] = json!(s.pick(&[None, Some("r1")]));
        }
        let response = s.call_any("ShareGroupHeartbeat", request)?;
        identity.update(&response);
        if response["ErrorCode"] == 0 && identity.epoch == 0 {
            subscription.clear();
        } else if response["ErrorCode"] == 0 {
            *subscription = names;
            let names: Vec<_> = self.members.iter().flat_map(|(_, names)| names.clone()).collect();
            self.consumers.set_topics(&await_initialization(s, SHARE, &names)?);
        }
        Ok(())
    }

    fn change_offsets(&mut self, s: &mut Sequence) -> Result<()> {
        let group = s.name(SHARE);
        let response = match s.rng.u32(..5) {
            0 => s.call_any("DeleteGroups", json!({"GroupsNames": [group]}))?["Results"][0].take(),
            1 => {
                let topics = topics::each(s, |_, topic| json!({"TopicName": topic.name}));
                s.call_any("DeleteShareGroupOffsets", json!({"GroupId": group, "Topics": topics}))?
            }
            _ => {
                let topics = topics::each(s, |s, topic| {
                    let index = s.rng.i32(0..topic.partitions);
                    let end = topic.end_offsets.get(index as usize).copied().unwrap_or(0);
                    let partition =
                        json!({"PartitionIndex": index, "StartOffset": s.rng.i64(0..=end)});
                    json!({"TopicName": topic.name, "Partitions": [partition, {"PartitionIndex": 99}]})
                });
                s.call_any("AlterShareGroupOffsets", json!({"GroupId": group, "Topics": topics}))?
            }
        };
        if response["ErrorCode"] == 0 {
            self.consumers.retire_fetched();
        }
        self.describe_offsets(s)
    }

    /// Kafka persists the progress of a share partition only with the next acknowledgement, so the
    /// progress of fetched partitions is compared there.
    fn describe_offsets(&self, s: &mut Sequence) -> Result<()> {
        let topics = topics::each(
            s,
            |s, it| json!({"TopicName": it.name, "Partitions": [s.rng.i32(0..it.partitions)]}),
        );
        let request = json!({"Groups": [{"GroupId": s.name(SHARE), "Topics": s.chance(50).then_some(topics)}]});
        let version = s.version("DescribeShareGroupOffsets");
        s.call_reduced("DescribeShareGroupOffsets", version, request, |response| {
            for topic in items_mut(&mut response["Groups"][0]["Topics"]) {
                let id = topic["TopicId"].clone();
                for partition in items_mut(&mut topic["Partitions"]) {
                    if self.consumers.has_fetched(&(id.clone(), int(&partition["PartitionIndex"])))
                    {
                        partition["StartOffset"].take();
                        partition["Lag"].take();
                    }
                }
            }
        })
        .map(drop)
    }
}
