//! Members of the classic protocol, in a classic group or in a consumer group.

use anyhow::Result;
use serde_json::{Value, json};

use super::super::sequence::Pending;
use super::{
    Identity, MIXED, Sequence, TIMEOUT_MS, int, items, items_mut, later_fixes, offsets, text,
    topics,
};

const SLOTS: usize = 3;
/// The null user data of the embedded consumer protocol.
pub(super) const NO_USER_DATA: &str = "ffffffff";
pub(super) const EMPTY_ARRAY: &str = "00000000";

struct Member {
    identity: Identity,
    /// Names the connection and the client.
    client: String,
    topic: String,
    /// All members support the last protocol, and no vote can tie.
    protocols: &'static [&'static str],
    is_cooperative: bool,
    /// The encoded partitions of the last SyncGroup response.
    owned: String,
    /// The encoded subscription of the last JoinGroup request.
    subscription: String,
    /// The protocol that the last JoinGroup response selected.
    protocol: Value,
}

#[derive(Default)]
pub(super) struct Members {
    members: Vec<Member>,
    /// The last leader that a response named.
    leader: Option<String>,
}

/// An array of one topic name in the embedded consumer protocol.
pub(super) fn topic_array(name: &str) -> String {
    name.bytes().fold(format!("00000001{:04x}", name.len()), |hex, byte| format!("{hex}{byte:02x}"))
}

fn join_request(group: &str, member: &Identity, protocols: &[&str], subscription: &str) -> Value {
    let protocols = protocols.iter().map(|name| json!({"Name": name, "Metadata": subscription}));
    json!({
        "GroupId": group, "MemberId": member.id, "GroupInstanceId": member.instance,
        "SessionTimeoutMs": TIMEOUT_MS, "RebalanceTimeoutMs": TIMEOUT_MS,
        "ProtocolType": "consumer", "Protocols": protocols.collect::<Value>(),
    })
}

fn member_request(group: &str, member: &Identity) -> Value {
    json!({
        "GroupId": group, "MemberId": member.id, "GroupInstanceId": member.instance,
        "GenerationId": member.epoch,
    })
}

fn leave(s: &mut Sequence, group: &str, member: &Identity) -> Result<()> {
    let id = if member.instance.is_some() && s.chance(30) { "" } else { &member.id };
    let members = json!([{"MemberId": id, "GroupInstanceId": member.instance}]);
    let request = json!({"GroupId": s.name(group), "MemberId": member.id, "Members": members});
    s.call_any("LeaveGroup", request).map(drop)
}

pub(super) fn describe(s: &mut Sequence, group: &str) -> Result<Value> {
    let request = json!({"Groups": [s.name(group)], "IncludeAuthorizedOperations": s.chance(20)});
    let version = s.version("DescribeGroups");
    let mut response = s.call_reduced("DescribeGroups", version, request, |response| {
        // A rebalancing group has no assignments since KAFKA-21648.
        let group = &mut response["Groups"][0];
        if group["GroupState"] != "Stable" {
            items_mut(&mut group["Members"]).for_each(|it| it["MemberAssignment"] = Value::Null);
        }
    })?;
    Ok(response["Groups"][0].take())
}

fn contains(group: &Value, id: &str) -> bool {
    items(&group["Members"]).iter().any(|member| member["MemberId"] == id)
}

pub(super) fn remove_members(s: &mut Sequence) -> Result<()> {
    let response = s.until("DescribeGroups", 0, json!({"Groups": [s.name(MIXED)]}), |_| true)?;
    for member in items(&response["Groups"][0]["Members"]) {
        let request = json!({"GroupId": s.name(MIXED), "MemberId": member["MemberId"]});
        s.until("LeaveGroup", 0, request, |_| true)?;
    }
    Ok(())
}

/// Joins a group that has no other classic member, and leaves again.
pub(super) fn visit(s: &mut Sequence, group: &str) -> Result<()> {
    let name = s.name(group);
    let subscription = format!("0000{}{NO_USER_DATA}", topic_array(&s.name("unknown")));
    let mut request = join_request(&name, &Identity::default(), &["range"], &subscription);
    request["ProtocolType"] = s.pick(&["consumer", "consumer", "connect"]).into();
    let response = s.call("JoinGroup", 3, request)?;
    let member = Identity {
        id: text(&response["MemberId"]),
        instance: None,
        epoch: int(&response["GenerationId"]),
    };
    s.call_any("SyncGroup", member_request(&name, &member))?;
    s.call_any("Heartbeat", member_request(&name, &member))?;
    offsets::step(s, group, &member)?;
    leave(s, group, &member)
}

impl Member {
    fn new(s: &mut Sequence, slot: usize) -> Self {
        Self {
            identity: Identity {
                instance: s.chance(60).then(|| format!("i{slot}")),
                ..Identity::default()
            },
            client: format!("c{slot}"),
            topic: topics::existing(s).name,
            protocols: s.pick(&[&["range", "cooperative-sticky"][..], &["cooperative-sticky"]]),
            is_cooperative: s.chance(50),
            owned: EMPTY_ARRAY.to_owned(),
            subscription: String::new(),
            protocol: Value::Null,
        }
    }

    fn send_join(&mut self, s: &mut Sequence) -> Result<Pending> {
        let owned = if self.is_cooperative { &self.owned } else { EMPTY_ARRAY };
        self.subscription = format!("0001{}{NO_USER_DATA}{owned}", topic_array(&self.topic));
        let is_static = self.identity.instance.is_some();
        let version = s.version("JoinGroup").max(if is_static { 5 } else { 0 });
        let mut request =
            join_request(&s.name(MIXED), &self.identity, self.protocols, &self.subscription);
        if self.identity.id.is_empty() && !is_static && version >= 4 {
            let pending = s.send(&self.client, "JoinGroup", version, request.clone())?;
            request["MemberId"] = s.receive(pending)?["MemberId"].take();
        }
        s.send(&self.client, "JoinGroup", version, request)
    }

    fn sync(&mut self, s: &mut Sequence, assignments: &Value) -> Result<()> {
        let mut request = member_request(&s.name(MIXED), &self.identity);
        request["Assignments"] = assignments.clone();
        request["ProtocolType"] = "consumer".into();
        request["ProtocolName"] = self.protocol.clone();
        let assignment = text(&s.call_any("SyncGroup", request)?["Assignment"]);
        if let Some(owned) = assignment.get(4..assignment.len().saturating_sub(NO_USER_DATA.len()))
        {
            owned.clone_into(&mut self.owned);
        }
        Ok(())
    }

    fn heartbeat(&self, s: &mut Sequence) -> Result<()> {
        let request = member_request(&s.name(MIXED), &self.identity.claimed(s));
        s.call_any("Heartbeat", request).map(drop)
    }

    fn send_invalid_join(&self, s: &mut Sequence) -> Result<()> {
        let mut request = join_request(&s.name(MIXED), &self.identity, self.protocols, "");
        let (field, value) = s.pick(&[
            ("GroupId", json!("")),
            ("SessionTimeoutMs", json!(1)),
            ("ProtocolType", json!("")),
            ("Protocols", json!([])),
        ]);
        request[field] = value;
        s.call_any("JoinGroup", request).map(drop)
    }
}

impl Members {
    pub(super) fn identities(&self) -> impl Iterator<Item = &Identity> {
        self.members.iter().map(|member| &member.identity)
    }

    pub(super) fn step(&mut self, s: &mut Sequence) -> Result<()> {
        let count = self.members.len();
        if count == 0 || count < SLOTS && s.chance(30) {
            self.members.push(Member::new(s, count));
            return self.join(s, count);
        }
        let slot = s.rng.usize(..count);
        let member = &self.members[slot];
        match s.rng.u32(..20) {
            0 => member.send_invalid_join(s),
            1..4 => {
                let claimed = member.identity.claimed(s);
                leave(s, MIXED, &claimed)
            }
            4..8 if !later_fixes::is_consumer_group(s)? => member.heartbeat(s),
            _ => self.join(s, slot),
        }
    }

    fn join(&mut self, s: &mut Sequence, slot: usize) -> Result<()> {
        let group = super::describe(s, MIXED, "Consumer")?;
        let protocols = self.members[slot].protocols;
        let has_one_protocol = self
            .members
            .iter()
            .all(|it| it.protocols == protocols || !contains(&group, &it.identity.id));
        let member = &mut self.members[slot];
        if s.chance(15) {
            member.topic = topics::any(s).name;
        }
        if items(&group["Members"]).is_empty() {
            return self.join_classic_group(s, slot);
        }
        let is_static = member.identity.instance.is_some();
        if let Some(instance) = &member.identity.instance
            && later_fixes::downgrade_differs(s, instance, has_one_protocol)?
        {
            return Ok(());
        }
        if !contains(&group, &member.identity.id) || is_static && s.chance(30) {
            // The range assignor sorts by member id, and Kafka would generate a random one.
            member.identity.id = if is_static { String::new() } else { member.client.clone() };
        }
        let pending = member.send_join(s)?;
        self.receive_join(s, slot, pending)?;
        self.members[slot].sync(s, &json!([]))?;
        let has_joined = self.members[slot].identity.epoch > 0;
        if describe(s, MIXED)?["GroupState"] == "Stable" {
            // Kelda rebalances a group that was downgraded like this when one of its topics changes.
            let member = Identity { instance: None, ..self.members[slot].identity.clone() };
            leave(s, MIXED, &member)?;
        } else if has_joined {
            // A Heartbeat updates a consumer group's target assignment since KAFKA-21431. Here the
            // JoinGroup has just done so on both brokers.
            let other = s.rng.usize(..self.members.len());
            self.members[other].heartbeat(s)?;
        }
        Ok(())
    }

    fn receive_join(&mut self, s: &mut Sequence, slot: usize, pending: Pending) -> Result<()> {
        let response = s.receive(pending)?;
        let Member { identity, protocol, .. } = &mut self.members[slot];
        protocol.clone_from(&response["ProtocolName"]);
        (identity.id, identity.epoch) =
            (text(&response["MemberId"]), int(&response["GenerationId"]));
        self.leader = Some(text(&response["Leader"]));
        Ok(())
    }

    /// Forgets the leader, because a downgrade chooses a new one.
    pub(super) fn forget_leader(&mut self) {
        self.leader = None;
    }

    /// Returns the group and the slots of its members, the leader first. If the brokers may have
    /// chosen different leaders, all members but one leave.
    fn agree_on_leader(&self, s: &mut Sequence) -> Result<(Value, Vec<usize>)> {
        loop {
            let group = describe(s, MIXED)?;
            let id = |slot: &usize| &self.members[*slot].identity.id;
            let leads = |slot: &usize| self.leader.as_ref() == Some(id(slot));
            let mut slots: Vec<_> =
                (0..self.members.len()).filter(|it| contains(&group, id(it))).collect();
            slots.sort_by_key(|slot| !leads(slot));
            if slots.len() < 2 || leads(&slots[0]) {
                return Ok((group, slots));
            }
            leave(s, MIXED, &self.members[slots[0]].identity)?;
        }
    }

    fn join_classic_group(&mut self, s: &mut Sequence, slot: usize) -> Result<()> {
        let (group, mut others) = self.agree_on_leader(s)?;
        let (is_known, leads) = (others.contains(&slot), others.first() == Some(&slot));
        others.retain(|other| *other != slot);
        let member = &mut self.members[slot];
        // Kelda rebalances when a static member restarts before it has revoked its partitions.
        let mut described = items(&group["Members"]).iter();
        let revokes =
            described.any(|it| it["MemberId"] == member.identity.id && later_fixes::revokes(it));
        let restarts = !is_known || member.identity.instance.is_some() && s.chance(40) && !revokes;
        let old_id = if restarts { std::mem::take(&mut member.identity.id) } else { String::new() };
        let subscription = member.subscription.clone();
        let mut joins = vec![(slot, member.send_join(s)?)];
        let is_unchanged = !restarts && member.subscription == subscription;
        let keeps_generation = match group["GroupState"].as_str() {
            Some("Stable") => is_known && restarts || is_unchanged && !leads,
            Some("CompletingRebalance") => is_unchanged,
            _ => false,
        };
        if !keeps_generation && !others.is_empty() {
            // The response waits for the other members.
            s.until("DescribeGroups", 5, json!({"Groups": [s.name(MIXED)]}), |response| {
                let group = &response["Groups"][0];
                group["GroupState"] == "PreparingRebalance"
                    && items(&group["Members"]).len() > others.len()
                    && !contains(group, &old_id)
            })?;
            for other in others {
                let member = &mut self.members[other];
                member.heartbeat(s)?;
                if s.chance(30) {
                    offsets::step(s, MIXED, &member.identity)?;
                }
                joins.push((other, member.send_join(s)?));
            }
        }
        for (slot, pending) in joins {
            self.receive_join(s, slot, pending)?;
        }
        if s.chance(85) { self.sync(s) } else { Ok(()) }
    }

    /// The leader assigns each member the partition with the number of its slot.
    fn sync(&mut self, s: &mut Sequence) -> Result<()> {
        let (_, slots) = self.agree_on_leader(s)?;
        let assignments = slots.iter().map(|slot| {
            let Member { identity, topic, .. } = &self.members[*slot];
            let assignment = format!("0001{}00000001{slot:08x}{NO_USER_DATA}", topic_array(topic));
            json!({"MemberId": identity.id, "Assignment": assignment})
        });
        let assignments: Value = assignments.collect();
        slots.into_iter().try_for_each(|slot| self.members[slot].sync(s, &assignments))
    }
}
