//! Avoids the conversions in which Kelda leaves a group in another state than Kafka 4.4.0 does.
//! The coordinator's unit tests cover them.

use anyhow::Result;
use serde_json::{Value, json};

use super::classic::{EMPTY_ARRAY, NO_USER_DATA, remove_members, topic_array};
use super::{MIXED, Sequence, items, text};

fn describe(s: &mut Sequence, api: &str, version: i16, field: &str) -> Result<Value> {
    let request = json!({field: [s.name(MIXED)]});
    Ok(s.until(api, version, request, |_| true)?["Groups"][0].take())
}

fn describe_consumer_group(s: &mut Sequence) -> Result<Value> {
    describe(s, "ConsumerGroupDescribe", 1, "GroupIds")
}

pub(super) fn is_consumer_group(s: &mut Sequence) -> Result<bool> {
    Ok(!items(&describe_consumer_group(s)?["Members"]).is_empty())
}

/// The encoded partitions in the assignment of a described classic member.
fn assigned(member: &Value) -> &str {
    let assignment = member["MemberAssignment"].as_str().unwrap_or_default();
    assignment.strip_suffix(NO_USER_DATA).and_then(|it| it.get(4..)).unwrap_or(EMPTY_ARRAY)
}

/// Whether a member of a stable classic group joined with other partitions than it was assigned.
pub(super) fn revokes(member: &Value) -> bool {
    let subscription = text(&member["MemberMetadata"]);
    let owned = subscription.split_once(NO_USER_DATA).map_or(EMPTY_ARRAY, |(_, owned)| owned);
    owned != EMPTY_ARRAY && owned != assigned(member)
}

/// Empties the classic group unless this ConsumerGroupHeartbeat upgrades it alike on both brokers.
pub(super) fn before_upgrade(s: &mut Sequence, request: &Value) -> Result<()> {
    let group = describe(s, "DescribeGroups", 5, "Groups")?;
    let members = items(&group["Members"]);
    // KAFKA-21649: a partition that does not exist is not assigned, but pending revocation.
    let is_missing = |member: &Value| {
        let exists = s.topics.iter().any(|topic| {
            let partitions = assigned(member).strip_prefix(&topic_array(&topic.name));
            let last = partitions.and_then(|it| i32::from_str_radix(&it[it.len() - 8..], 16).ok());
            last.is_some_and(|last| last < topic.partitions)
        });
        assigned(member) != EMPTY_ARRAY && !exists
    };
    // KAFKA-21582, KAFKA-21684: the group epoch is bumped even if the join does not bump it.
    let is_replaced = |member: &Value| {
        let topic = topic_array(&text(&request["SubscribedTopicNames"][0]));
        request["InstanceId"].is_string()
            && member["GroupInstanceId"] == request["InstanceId"]
            && text(&member["MemberMetadata"]).contains(&topic)
    };
    // KAFKA-21645, KAFKA-21647: members keep the partitions that they still read.
    let differs = group["GroupState"] != "Stable"
        || request["SubscribedTopicNames"].is_null()
        || members.iter().any(|it| revokes(it) || is_missing(it) || is_replaced(it));
    if differs && !members.is_empty() { remove_members(s) } else { Ok(()) }
}

/// Removes the classic members of the consumer group, and the static members that classic ones may
/// replace. While a classic member holds a partition of a deleted topic, Kelda withholds that
/// partition of a new topic from the other members, and does not downgrade the group.
pub(in super::super) fn before_topic_deletion(s: &mut Sequence) -> Result<()> {
    let group = describe_consumer_group(s)?;
    let members = items(&group["Members"]);
    // Classic members leave first, so that the group is not downgraded.
    let classic = members.iter().filter(|it| it["MemberType"] == 0);
    let replaceable =
        members.iter().filter(|it| it["MemberType"] != 0 && it["InstanceId"].is_string());
    for member in classic.chain(replaceable) {
        let request = json!({"GroupId": s.name(MIXED), "MemberId": member["MemberId"]});
        s.until("LeaveGroup", 0, request, |_| true)?;
    }
    Ok(())
}

/// Whether the JoinGroup of this static member would downgrade the group with a rebalance on Kelda
/// only. Kafka hands over the target assignment, although members may not have reached it.
pub(super) fn downgrade_differs(
    s: &mut Sequence,
    instance: &str,
    has_one_protocol: bool,
) -> Result<bool> {
    let group = describe_consumer_group(s)?;
    let members = items(&group["Members"]);
    let joins = |member: &Value| member["InstanceId"] == instance;
    let is_reconciled = |member: &Value| {
        member["Assignment"] == member["TargetAssignment"]
            && (joins(member) || member["MemberEpoch"] == group["AssignmentEpoch"])
    };
    Ok(members.iter().any(joins)
        && members.iter().all(|member| joins(member) || member["MemberType"] == 0)
        && group["GroupEpoch"] == group["AssignmentEpoch"]
        && !(has_one_protocol && members.iter().all(is_reconciled)))
}
