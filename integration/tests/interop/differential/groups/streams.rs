//! Two processes of a streams application (KIP-1071).

use anyhow::Result;
use serde_json::{Value, json};

use super::{
    Identity, MAIN, STREAMS, Sequence, TIMEOUT_MS, configure, describe, int, items, items_mut,
    text, topics,
};

const CONFIGS: &[(&str, &[&str])] = &[
    ("streams.num.standby.replicas", &["0", "1", "1", "2", "3"]),
    ("streams.heartbeat.interval.ms", &["6000", "1"]),
    ("streams.assignment.interval.ms", &["0", "600000"]),
    ("streams.task.offset.interval.ms", &["20000", "1"]),
    ("streams.acceptable.recovery.lag", &["5", "-1"]),
    ("streams.rack.aware.assignment.tags", &["zone", ""]),
];
const ROLES: [&str; 3] = ["ActiveTasks", "StandbyTasks", "WarmupTasks"];
const MISSING_INTERNAL_TOPICS: i8 = 3;

struct Member {
    identity: Identity,
    /// The last response that had tasks.
    tasks: Value,
    /// The id that the source topic had then.
    source: Option<Value>,
    endpoint_epoch: Value,
}

#[derive(Default)]
pub(super) struct Application {
    members: Vec<Member>,
    topology: Value,
    internal_topics: Vec<String>,
}

pub(super) fn add_join_fields(request: &mut Value, process: &str, topology: &Value) {
    request["RebalanceTimeoutMs"] = TIMEOUT_MS.into();
    request["ProcessId"] = process.into();
    request["Topology"] = topology.clone();
    for role in ROLES {
        request[role] = json!([]);
    }
}

/// Kafka checks and lists internal topics in hash order.
fn sort_topics(response: &mut Value, internal_topics: usize) {
    for status in items_mut(&mut response["Status"]) {
        if internal_topics > 1 && text(&status["StatusDetail"]).starts_with("Existing topic") {
            status["StatusDetail"] = "Existing topic".into();
        }
        if let Some((reason, names)) = text(&status["StatusDetail"]).split_once("missing: ") {
            let mut names: Vec<_> = names.split(", ").collect();
            names.sort_unstable();
            status["StatusDetail"] = format!("{reason}missing: {}", names.join(", ")).into();
        }
    }
}

/// The tasks of one role, each as its subtopology and partition.
fn tasks(role: &Value) -> Vec<(&Value, &Value)> {
    let parts = items(role).iter();
    parts
        .flat_map(|it| items(&it["Partitions"]).iter().map(|p| (&it["SubtopologyId"], p)))
        .collect()
}

/// Kafka 4.4.0 lacks KAFKA-21182, so Kelda may list more tasks for a member that is still revoking.
pub(super) fn align_description(kafka: &Value, kelda: &mut Value) {
    let group = &kafka["Groups"][0];
    for ours in items_mut(&mut kelda["Groups"][0]["Members"]) {
        let mut members = items(&group["Members"]).iter();
        let Some(theirs) = members.find(|it| it["MemberId"] == ours["MemberId"]) else {
            continue;
        };
        let is_behind = (1..int(&group["AssignmentEpoch"])).contains(&int(&ours["MemberEpoch"]));
        let has_all = ROLES.iter().all(|role| {
            let listed = tasks(&ours["Assignment"][role]);
            tasks(&theirs["Assignment"][role]).iter().all(|task| listed.contains(task))
        });
        if is_behind && has_all {
            ours["Assignment"] = theirs["Assignment"].clone();
        }
    }
}

impl Application {
    pub(super) fn identities(&self) -> impl Iterator<Item = &Identity> {
        self.members.iter().map(|member| &member.identity)
    }

    pub(super) fn step(&mut self, s: &mut Sequence) -> Result<()> {
        if self.members.is_empty() {
            self.create(s);
        }
        match s.rng.u32(..20) {
            0 => configure(s, STREAMS, CONFIGS),
            1 | 2 => configure(s, STREAMS, &CONFIGS[..1]),
            3 | 4 => describe(s, STREAMS, "Streams").map(drop),
            number => self.heartbeat(s, number as usize % 2),
        }
    }

    fn create(&mut self, s: &mut Sequence) {
        let mut subtopologies =
            vec![json!({"SubtopologyId": "0", "SourceTopics": [topics::any(s).name]})];
        if s.chance(75) {
            subtopologies[0]["StateChangelogTopics"] = json!([{"Name": s.name("changelog")}]);
            self.internal_topics.push(s.name("changelog"));
        }
        if s.chance(25) {
            let name = s.name("repartition");
            subtopologies[0]["RepartitionSinkTopics"] = json!([name]);
            let source = json!({"Name": name, "Partitions": s.pick(&[0, 2])});
            subtopologies.push(json!({"SubtopologyId": "1", "RepartitionSourceTopics": [source]}));
            self.internal_topics.push(name);
        }
        self.topology = json!({"Epoch": 1, "Subtopologies": subtopologies});
        for index in 0..2 {
            let instance = s.chance(30).then(|| format!("i{index}"));
            let identity = Identity { id: format!("m{index}"), instance, epoch: 0 };
            self.members.push(Member {
                identity,
                tasks: Value::Null,
                source: None,
                endpoint_epoch: json!(-1),
            });
        }
    }

    fn heartbeat(&mut self, s: &mut Sequence, index: usize) -> Result<()> {
        let name = &self.topology["Subtopologies"][0]["SourceTopics"][0];
        let source = s.topics.iter().find(|it| *name == it.name).map(|it| it.id.clone());
        let member = &mut self.members[index];
        let mut request = member.identity.heartbeat(s, STREAMS);
        request["EndpointInformationEpoch"] = member.endpoint_epoch.clone();
        request["ShutdownApplication"] = (member.identity.epoch > 0 && s.chance(1)).into();
        if request["MemberEpoch"] == 0 {
            add_join_fields(&mut request, &format!("p{index}"), &self.topology);
            request["Topology"]["Epoch"] = s.mostly(1, &[0, 2]).into();
            request["ClientTags"] = s.pick(&[json!([]), json!([{"Key": "zone", "Value": "a"}])]);
        } else if s.chance(75) && member.source == source {
            // Kafka would reject tasks that a recreated topic no longer has.
            for role in ROLES {
                request[role] = member.tasks[role].clone();
            }
        }
        let version = s.version("StreamsGroupHeartbeat");
        let reports_tasks = request["ActiveTasks"].is_array();
        let pending = s.send(MAIN, "StreamsGroupHeartbeat", version, request)?;
        let response = s.receive_adjusted(pending, |kafka, kelda| {
            sort_topics(kafka, self.internal_topics.len());
            sort_topics(kelda, self.internal_topics.len());
            // Kafka 4.4.0 lacks KAFKA-21255, and does not repeat an unchanged assignment.
            if reports_tasks && kafka["ActiveTasks"].is_null() && kelda["ActiveTasks"].is_array() {
                for role in ROLES {
                    let [sent, known] = [&*kelda, &member.tasks].map(|it| tasks(&it[role]));
                    if sent.len() == known.len() && sent.iter().all(|it| known.contains(it)) {
                        kelda[role].take();
                    }
                }
            }
        })?;
        member.identity.update(&response);
        if response["MemberEpoch"] == -1 {
            // Kafka keeps the target assignment of a departed member id.
            member.identity.id.push('+');
        }
        member.endpoint_epoch = response["EndpointInformationEpoch"].clone();
        if items(&response["Status"]).iter().any(|it| it["StatusCode"] == MISSING_INTERNAL_TOPICS) {
            let names: Value = self.internal_topics.iter().map(|it| json!({"Name": it})).collect();
            let request = json!({"Topics": names, "AllowAutoTopicCreation": false});
            s.until("Metadata", 9, request.clone(), |response| {
                items(&response["Topics"]).iter().all(|topic| topic["ErrorCode"] == 0)
            })?;
            s.sync_metadata()?;
            s.call("Metadata", 9, request)?;
        }
        let is_ready = response["ErrorCode"] == 0 && items(&response["Status"]).is_empty();
        // A new standby task may cause a tie, which `avoid_tie` must remove before the next assignment.
        let may_tie = !items(&response["StandbyTasks"]).is_empty();
        let may_rejoin = member.identity.epoch > 0 && member.identity.instance.is_none();
        if is_ready && may_rejoin && s.chance(8) && !may_tie {
            // The member leaves again, because Kafka fails every heartbeat while a member has an
            // endpoint and the topology is not ready.
            for epoch in [std::mem::take(&mut member.identity.epoch), -1] {
                let request = json!({
                    "GroupId": s.name(STREAMS), "MemberId": member.identity.id,
                    "MemberEpoch": epoch, "UserEndpoint": {"Host": "h", "Port": index},
                });
                s.call_any("StreamsGroupHeartbeat", request)?;
            }
            member.identity.id.push('+');
        }
        if response["ActiveTasks"].is_array() {
            (member.tasks, member.source) = (response, source);
        }
        self.avoid_tie(s, index)
    }

    /// Removes a member if both have the same standby task. Kafka would promote one by hash order.
    fn avoid_tie(&mut self, s: &mut Sequence, index: usize) -> Result<()> {
        let [a, b] =
            [0, 1].map(|at| items(&self.members[at].tasks["StandbyTasks"][0]["Partitions"]));
        if a.iter().any(|task| b.contains(task)) {
            let Member { identity, tasks, .. } = &mut self.members[index];
            let request =
                json!({"GroupId": s.name(STREAMS), "MemberId": identity.id, "MemberEpoch": -1});
            s.call_any("StreamsGroupHeartbeat", request)?;
            (identity.epoch, *tasks) = (0, Value::Null);
            identity.id.push('+');
        }
        Ok(())
    }

    pub(super) fn clean_up(&self, s: &mut Sequence) -> Result<()> {
        let request = json!({"TopicNames": self.internal_topics, "TimeoutMs": topics::TIMEOUT_MS});
        s.until("DeleteTopics", 5, request, |_| true).map(drop)
    }
}
