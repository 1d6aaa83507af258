//! Lists, describes and deletes groups, and uses one group id with every protocol.

use anyhow::Result;
use serde_json::{Value, json};

use super::{
    GROUPS, Identity, MIXED, REUSED, STREAMS, Sequence, TIMEOUT_MS, classic, describe, items,
    offsets, share, streams, topics,
};

const KINDS: [&str; 3] = ["Consumer", "Share", "Streams"];

pub(super) fn step(s: &mut Sequence) -> Result<()> {
    let (group, kind) = (s.pick(&GROUPS), s.pick(&KINDS));
    match s.rng.u32(..10) {
        0 | 1 => {
            let states = ["Stable", "empty", "Reconciling", "PreparingRebalance", "not_ready", "x"];
            let types = ["classic", "Consumer", "share", "streams", "x"];
            let request = json!({
                "StatesFilter": states.into_iter().filter(|_| s.chance(15)).collect::<Value>(),
                "TypesFilter": types.into_iter().filter(|_| s.chance(15)).collect::<Value>(),
            });
            s.call_any("ListGroups", request).map(drop)
        }
        2 | 3 => describe(s, group, kind).and_then(|_| classic::describe(s, group)).map(drop),
        4 => {
            let names = [s.pick(&[MIXED, STREAMS]), REUSED].map(|it| s.name(it));
            s.call_any("DeleteGroups", json!({"GroupsNames": names})).map(drop)
        }
        5 | 6 => balance(s, kind),
        _ => (0..2).try_for_each(|_| reuse(s)),
    }
}

fn join(s: &Sequence, group: &str, kind: &str, member: &str, topics: &[String]) -> Value {
    let mut request = json!({"GroupId": s.name(group), "MemberId": member});
    if kind == "Streams" {
        let subtopology = json!({"SubtopologyId": "0", "SourceTopics": topics});
        streams::add_join_fields(&mut request, member, &json!({"Subtopologies": [subtopology]}));
    } else {
        request["SubscribedTopicNames"] = json!(topics);
    }
    if kind == "Consumer" {
        request["RebalanceTimeoutMs"] = TIMEOUT_MS.into();
        request["TopicPartitions"] = json!([]);
        request["ServerAssignor"] = "uniform".into();
    }
    request
}

pub(super) fn remove_members(s: &mut Sequence, group: &str, kind: &str) -> Result<()> {
    let request = json!({"GroupIds": [s.name(group)]});
    let response = s.until(&format!("{kind}GroupDescribe"), 1, request, |_| true)?;
    for member in items(&response["Groups"][0]["Members"]) {
        let request =
            json!({"GroupId": s.name(group), "MemberId": member["MemberId"], "MemberEpoch": -1});
        s.until(&format!("{kind}GroupHeartbeat"), 1, request, |_| true)?;
    }
    Ok(())
}

/// Members of two protocols join the same group, and leave it empty.
fn reuse(s: &mut Sequence) -> Result<()> {
    let kinds = [s.pick(&KINDS), s.pick(&KINDS)];
    if s.chance(40) {
        classic::visit(s, REUSED)?;
    }
    for kind in kinds {
        let request = join(s, REUSED, kind, "visitor", &[s.name("unknown")]);
        s.call_any(&format!("{kind}GroupHeartbeat"), request)?;
    }
    if s.chance(40) {
        classic::visit(s, REUSED)?;
    }
    offsets::step(s, REUSED, &Identity { id: "visitor".to_owned(), instance: None, epoch: 2 })?;
    kinds.into_iter().try_for_each(|kind| remove_members(s, REUSED, kind))
}

/// Compares how many partitions or tasks the default assignor gives to equal members.
fn balance(s: &mut Sequence, kind: &str) -> Result<()> {
    let group = format!("balance{}", s.rng.u32(..));
    let names = [topics::existing(s).name];
    let count = s.rng.u32(2..6);
    for member in (0..count).chain(0..count) {
        let request = join(s, &group, kind, &format!("m{member}"), &names);
        s.call_reduced(&format!("{kind}GroupHeartbeat"), 1, request, |response| {
            *response =
                json!({"ErrorCode": response["ErrorCode"], "MemberEpoch": response["MemberEpoch"]});
        })?;
        if kind == "Share" && member == 0 {
            share::await_initialization(s, &group, &names)?;
        }
    }
    let path = match kind {
        "Consumer" => "/TargetAssignment/TopicPartitions/0/Partitions",
        "Share" => "/Assignment/TopicPartitions/0/Partitions",
        _ => "/TargetAssignment/ActiveTasks/0/Partitions",
    };
    s.call_reduced(
        &format!("{kind}GroupDescribe"),
        1,
        json!({"GroupIds": [s.name(&group)]}),
        |response| {
            let members = items(&response["Groups"][0]["Members"]).iter();
            let assigned = members.map(|member| member.pointer(path).map_or(&[][..], items));
            let mut sizes: Vec<_> = assigned.clone().map(<[Value]>::len).collect();
            let mut partitions: Vec<_> = assigned.flatten().map(Value::as_i64).collect();
            sizes.sort_unstable();
            partitions.sort_unstable();
            *response =
                json!({"Balance": format!("sizes {sizes:?}, partitions {}", json!(partitions))});
        },
    )?;
    remove_members(s, &group, kind)?;
    s.call_any("DeleteGroups", json!({"GroupsNames": [s.name(&group)]})).map(drop)
}
