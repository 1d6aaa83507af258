//! Members of the consumer protocol (KIP-848).

use anyhow::Result;
use serde_json::{Value, json};

use super::{
    Identity, MIXED, Sequence, TIMEOUT_MS, configure, describe, int, items, later_fixes, topics,
};

/// The long assignment interval freezes the target assignment.
const CONFIGS: &[(&str, &[&str])] = &[
    ("consumer.heartbeat.interval.ms", &["6000", "15000", "1"]),
    ("consumer.session.timeout.ms", &["500000", "1"]),
    ("consumer.assignment.interval.ms", &["0", "600000"]),
];

struct Member {
    identity: Identity,
    /// The last assignment received.
    assigned: Value,
    /// The partitions last reported as owned.
    owned: Value,
}

#[derive(Default)]
pub(super) struct Members(Vec<Member>);

impl Members {
    pub(super) fn identities(&self) -> impl Iterator<Item = &Identity> {
        self.0.iter().map(|member| &member.identity)
    }

    pub(super) fn step(&mut self, s: &mut Sequence) -> Result<()> {
        let count = self.0.len();
        if count == 0 || count < 3 && s.chance(12) {
            // Classic members use the same instance ids.
            let instance = s.chance(50).then(|| format!("i{count}"));
            let identity = Identity { id: format!("m{count}"), instance, epoch: 0 };
            self.0.push(Member { identity, assigned: json!([]), owned: json!([]) });
        }
        let index = s.rng.usize(..self.0.len());
        match s.rng.u32(..20) {
            0 => configure(s, MIXED, CONFIGS),
            1 => subscribe_by_regex(s),
            2..5 => describe(s, MIXED, "Consumer").map(drop),
            _ => self.0[index].heartbeat(s),
        }
    }
}

impl Member {
    fn heartbeat(&mut self, s: &mut Sequence) -> Result<()> {
        let mut request = self.identity.heartbeat(s, MIXED);
        let joins = request["MemberEpoch"] == 0;
        if joins || s.chance(15) {
            // The assignment of a static member may reach a classic member, as bytes in which
            // Kafka orders topics by hash.
            let count =
                s.mostly(if self.identity.instance.is_some() { 1 } else { 2 }, &[i32::from(joins)]);
            request["SubscribedTopicNames"] = (0..count).map(|_| topics::any(s).name).collect();
            request["RebalanceTimeoutMs"] = s.mostly(TIMEOUT_MS, &[-1]).into();
            // Another rack of a static member bumps the group epoch since KAFKA-20909.
            let rack = s.pick(&[None, None, Some("r1"), Some("r2")]);
            request["RackId"] = json!(rack.filter(|_| self.identity.instance.is_none()));
            request["ServerAssignor"] = json!(s.mostly(None, &[Some("range"), Some("none")]));
        }
        if joins {
            self.owned = json!([]);
            later_fixes::before_upgrade(s, &request)?;
        } else if s.chance(80) {
            self.owned = self.assigned.clone();
        }
        if joins || s.chance(80) {
            request["TopicPartitions"] = self.owned.clone();
        }
        let response = s.call_any("ConsumerGroupHeartbeat", request)?;
        self.identity.update(&response);
        if response["Assignment"].is_object() {
            self.assigned = response["Assignment"]["TopicPartitions"].clone();
        }
        Ok(())
    }
}

/// A member joins by regular expression and leaves again. It does not stay, because the brokers
/// refresh an expression on a timer.
fn subscribe_by_regex(s: &mut Sequence) -> Result<()> {
    let patterns = [s.name("t.*"), topics::existing(s).name];
    let pattern = s.pick(&patterns);
    let mut request = json!({
        "GroupId": s.name(MIXED), "MemberId": "regex", "RebalanceTimeoutMs": TIMEOUT_MS,
        "SubscribedTopicRegex": s.mostly(pattern.as_str(), &["("]), "TopicPartitions": [],
    });
    if !items(&describe(s, MIXED, "Consumer")?["Members"]).is_empty() {
        // Kafka would treat a new member without topic names as if it had those of the others.
        request["SubscribedTopicNames"] = json!([s.name("unknown")]);
    }
    later_fixes::before_upgrade(s, &request)?;
    let mut response = s.call("ConsumerGroupHeartbeat", 1, request.clone())?;
    if response["ErrorCode"] != 0 {
        return Ok(());
    }
    // Kafka resolves the expression in the background, and then bumps the group epoch.
    s.converge("ConsumerGroupDescribe", 1, json!({"GroupIds": [s.name(MIXED)]}))?;
    for regex in [None, s.pick(&[None, Some("")])] {
        request["MemberEpoch"] = int(&response["MemberEpoch"]).into();
        request["SubscribedTopicRegex"] = json!(regex);
        response = s.call("ConsumerGroupHeartbeat", 1, request.clone())?;
    }
    request["MemberEpoch"] = (-1).into();
    s.call("ConsumerGroupHeartbeat", 1, request).map(drop)
}
