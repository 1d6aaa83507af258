//! A revoked ACL takes effect on open connections, sessions and waiting requests.

use anyhow::{Result, ensure};
use controller::acl::AclOperation::{All, Read, Write};
use controller::acl::ResourceType::{Group, Topic};
use integration::harness::{Kind, eventually};
use serde_json::{Value, json};

use super::acls::{self, allow, deny};
use super::fixture::{await_coordinators, batch, create_topic};
use super::items;
use super::node::{ADMIN, Node, Session, errors};

const TOPIC_DENIED: i64 = 29;
const GROUP_DENIED: i64 = 30;

pub(crate) fn produce(topic: &str) -> Value {
    let data = json!([{"Name": topic, "PartitionData": [{"Records": batch()}]}]);
    json!({"Acks": -1, "TimeoutMs": 30_000, "TopicData": data})
}

/// A node with the topics `a` and `b`, on which alice may do everything.
fn start() -> Result<(Node, Session, Session)> {
    let mut node = Node::start(Kind::Kelda, &["alice"], &[("kelda.cores", "2")]);
    create_topic(&mut node, "a")?;
    create_topic(&mut node, "b")?;
    acls::install(&mut node, &[allow("alice", All, Topic, "*"), allow("alice", All, Group, "*")])?;
    let (admin, alice) = (node.login(ADMIN)?, node.login("alice")?);
    Ok((node, admin, alice))
}

fn add(admin: &mut Session, acl: Value) -> Result<()> {
    admin.must("CreateAcls", 3, &json!({"Creations": [acl]})).map(drop)
}

fn remove_denials(admin: &mut Session) -> Result<()> {
    let mut filter = acls::any();
    filter["PermissionType"] = 2.into();
    admin.must("DeleteAcls", 3, &json!({"Filters": [filter]})).map(drop)
}

fn batches(response: &Value) -> usize {
    let partitions = items(&response["Responses"]).iter().flat_map(|it| items(&it["Partitions"]));
    partitions.map(|partition| items(&partition["Records"]).len()).sum()
}

#[test]
fn an_open_connection_loses_and_regains_the_right_to_produce() -> Result<()> {
    let (_node, mut admin, mut alice) = start()?;
    alice.must("Produce", 9, &produce("a"))?;
    add(&mut admin, deny("alice", Write, Topic, "a"))?;
    assert_eq!(errors(&alice.call("Produce", 9, &produce("a"))?), [TOPIC_DENIED]);
    assert_eq!(errors(&alice.call("Produce", 9, &produce("b"))?), [0; 0]);
    remove_denials(&mut admin)?;
    let response = alice.call("Produce", 9, &produce("a"))?;
    assert_eq!(response["Responses"][0]["PartitionResponses"][0]["BaseOffset"], 1);
    Ok(())
}

fn fetch_both() -> Value {
    let topics =
        ["a", "b"].map(|name| json!({"Topic": name, "Partitions": [{"PartitionMaxBytes": 1000}]}));
    json!({"SessionEpoch": 0, "Topics": topics})
}

#[test]
fn a_fetch_session_loses_a_topic_that_its_requests_no_longer_name() -> Result<()> {
    let (_node, mut admin, mut alice) = start()?;
    let id = alice.must("Fetch", 12, &fetch_both())?["SessionId"].clone();
    ensure!(id != 0);
    add(&mut admin, deny("alice", Read, Topic, "a"))?;
    admin.must("Produce", 9, &produce("a"))?;
    admin.must("Produce", 9, &produce("b"))?;
    let response = alice.call("Fetch", 12, &json!({"SessionId": id, "SessionEpoch": 1}))?;
    assert_eq!((errors(&response), batches(&response)), (vec![TOPIC_DENIED], 1));
    assert_eq!(response["Responses"][0]["Partitions"][0]["HighWatermark"], -1);
    assert_eq!(response["SessionId"], 0);
    let session_not_found = 70;
    let next = json!({"SessionId": id, "SessionEpoch": 2});
    assert_eq!(errors(&alice.call("Fetch", 12, &next)?), [session_not_found]);
    remove_denials(&mut admin)?;
    let response = alice.call("Fetch", 12, &fetch_both())?;
    assert_eq!((errors(&response), batches(&response)), (vec![], 2));
    Ok(())
}

/// Sends a long poll, and returns once the broker has checked its topics. The denied topic `b`
/// shows that in the log.
fn park(
    node: &Node,
    alice: &mut Session,
    api: &'static str,
    version: i16,
    request: &Value,
) -> Result<super::node::Pending> {
    node.broker.clear_log();
    let pending = alice.send(api, version, request)?;
    eventually(|| {
        ensure!(node.broker.has_logged("on resource = Topic:LITERAL:b"));
        Ok(())
    })?;
    Ok(pending)
}

#[test]
fn a_waiting_fetch_gets_no_records_written_after_the_revocation() -> Result<()> {
    let (node, mut admin, mut alice) = start()?;
    add(&mut admin, deny("alice", Read, Topic, "b"))?;
    let mut request = fetch_both();
    (request["MaxWaitMs"], request["MinBytes"]) = (600_000.into(), 1.into());
    let pending = park(&node, &mut alice, "Fetch", 12, &request)?;
    add(&mut admin, deny("alice", Read, Topic, "a"))?;
    admin.must("Produce", 9, &produce("a"))?;
    let response = alice.receive(&pending)?;
    assert_eq!((errors(&response), batches(&response)), (vec![TOPIC_DENIED; 2], 0));
    Ok(())
}

#[test]
fn a_share_session_loses_its_topic_and_its_group() -> Result<()> {
    let (mut node, mut admin, mut alice) = start()?;
    await_coordinators(&mut node)?;
    let earliest = json!([{"Name": "share.auto.offset.reset", "Value": "earliest"}]);
    let config = json!([{"ResourceType": 32, "ResourceName": "g", "Configs": earliest}]);
    admin.must("IncrementalAlterConfigs", 1, &json!({"Resources": config}))?;
    let join = json!({"GroupId": "g", "MemberId": "m", "SubscribedTopicNames": ["a", "b"]});
    let joined = alice.until("ShareGroupHeartbeat", 1, &join, |it| {
        items(&it["Assignment"]["TopicPartitions"]).len() == 2
    })?;
    let assigned = items(&joined["Assignment"]["TopicPartitions"]).iter();
    let topics =
        Value::from_iter(assigned.map(|it| json!({"TopicId": it["TopicId"], "Partitions": [{}]})));
    let fetch = |epoch: i32, wait_ms: i32| {
        json!({
            "GroupId": "g", "MemberId": "m", "ShareSessionEpoch": epoch, "MaxWaitMs": wait_ms,
            "MinBytes": 1, "MaxRecords": 10, "BatchSize": 10,
            "Topics": if epoch == 0 { topics.clone() } else { json!([]) },
        })
    };
    add(&mut admin, deny("alice", Read, Topic, "b"))?;
    assert_eq!(errors(&alice.call("ShareFetch", 1, &fetch(0, 0))?), [TOPIC_DENIED]);

    let pending = park(&node, &mut alice, "ShareFetch", 1, &fetch(1, 600_000))?;
    add(&mut admin, deny("alice", Read, Topic, "a"))?;
    admin.must("Produce", 9, &produce("a"))?;
    let response = alice.receive(&pending)?;
    assert_eq!((errors(&response), batches(&response)), (vec![TOPIC_DENIED; 2], 0));
    let response = alice.call("ShareFetch", 1, &fetch(2, 0))?;
    assert_eq!((errors(&response), batches(&response)), (vec![TOPIC_DENIED; 2], 0));

    // The denied requests have not acquired the record.
    remove_denials(&mut admin)?;
    let response = alice.call("ShareFetch", 1, &fetch(3, 30_000))?;
    let partitions = items(&response["Responses"]).iter().flat_map(|it| items(&it["Partitions"]));
    let acquired: Vec<_> = partitions.flat_map(|it| items(&it["AcquiredRecords"])).collect();
    assert_eq!(acquired, [&json!({"FirstOffset": 0, "LastOffset": 0, "DeliveryCount": 1})]);

    add(&mut admin, deny("alice", Read, Topic, "b"))?;
    let pending = park(&node, &mut alice, "ShareFetch", 1, &fetch(4, 600_000))?;
    add(&mut admin, deny("alice", Read, Group, "g"))?;
    admin.must("Produce", 9, &produce("a"))?;
    let response = alice.receive(&pending)?;
    assert_eq!((errors(&response), batches(&response)), (vec![GROUP_DENIED], 0));
    Ok(())
}

#[test]
fn a_fetch_session_serves_only_its_principal_and_keeps_no_denied_partition() -> Result<()> {
    let (_node, mut admin, mut alice) = start()?;
    let id = alice.must("Fetch", 12, &fetch_both())?["SessionId"].clone();
    let next = json!({"SessionId": id, "SessionEpoch": 1});
    let session_not_found = 70;
    assert_eq!(errors(&admin.call("Fetch", 12, &next)?), [session_not_found]);
    admin.must("Fetch", 12, &json!({"SessionId": id, "SessionEpoch": -1}))?;
    assert_eq!(alice.call("Fetch", 12, &next)?["SessionId"], id);

    add(&mut admin, deny("alice", Read, Topic, "a"))?;
    let mut as_follower = fetch_both();
    as_follower["ReplicaId"] = 2.into();
    for (request, denials) in [(fetch_both(), 1), (as_follower, 2)] {
        let response = alice.call("Fetch", 12, &request)?;
        assert_eq!(errors(&response), vec![TOPIC_DENIED; denials]);
        assert_eq!(response["SessionId"], 0);
    }
    Ok(())
}
