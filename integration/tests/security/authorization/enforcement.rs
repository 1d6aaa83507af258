//! What the comparison with Kafka cannot show: effects, old versions, several nodes and the logs.

use std::fs;

use anyhow::{Result, ensure};
use controller::acl::AclOperation::{All, ClusterAction, Create, Describe, Read, Write};
use controller::acl::ResourceType::{Cluster, Group, Topic};
use integration::harness::{self, Kind, eventually, free_port_pair};
use protocol_compat::api_table::{APIS, Api, ListenerKind};
use serde_json::{Value, json};

use super::acls::{self, allow};
use super::codec::{Format, to_hex};
use super::fixture::{
    Fixture, await_coordinators, create_topic, create_topics, streams_join, topology,
};
use super::items;
use super::node::{self, ADMIN, CLOSED, Node, Session, api, errors};
use super::probes::{Expect, probes};
use super::revocation::produce;

const TOPIC_DENIED: i64 = 29;
const CLUSTER_DENIED: i64 = 31;

fn start(topics: &[&str], acls: &[Value], settings: &[(&str, &str)]) -> Result<Node> {
    let mut node = Node::start(Kind::Kelda, &["alice", "bob"], settings);
    for topic in topics {
        create_topic(&mut node, topic)?;
    }
    acls::install(&mut node, acls)?;
    Ok(node)
}

fn topic_names(session: &mut Session) -> Result<Vec<String>> {
    let response = session.call("Metadata", 12, &json!({"Topics": null}))?;
    let names = items(&response["Topics"]).iter().filter_map(|topic| topic["Name"].as_str());
    let mut names: Vec<_> =
        names.filter(|name| !name.starts_with("__")).map(str::to_owned).collect();
    names.sort();
    Ok(names)
}

#[test]
fn the_versions_that_kafka_has_removed_are_denied_too() -> Result<()> {
    let mut node = start(
        &[],
        &[],
        &[("delegation.token.secret.key", "test-key"), ("transaction.max.timeout.ms", "36000000")],
    )?;
    let fixture = Fixture::create(&mut node)?;
    let mut alice = node.login("alice")?;
    let mut count = 0;
    for spec in APIS.iter().filter(|spec| spec.route.includes(ListenerKind::Broker)) {
        let schema = api(spec.wire.name);
        for version in spec.wire.min..*schema.versions.start() {
            let probes = probes(spec.api, ListenerKind::Broker, version, &fixture);
            let Some(mut probe) = probes.into_iter().find(|it| it.expect == Expect::Error) else {
                continue;
            };
            super::normalise::visit("", &mut probe.request, &mut |field, value| {
                if field == "TopicId" {
                    *value = super::schema::ZERO_UUID.into();
                }
            });
            let mut body = Vec::new();
            // These two versions end with a field that Kafka's schemas no longer have.
            match (spec.api, version) {
                (Api::ListOffsets, 0) => {
                    body.extend(b"\xff\xff\xff\xff\0\0\0\x01\0\x06orders\0\0\0\x01\0\0\0\0");
                    body.extend(b"\xff\xff\xff\xff\xff\xff\xff\xff\0\0\0\x01");
                }
                (Api::OffsetCommit, 1) => {
                    body.extend(b"\0\x01g\xff\xff\xff\xff\0\0\0\0\0\x01\0\x06orders\0\0\0\x01");
                    body.extend([0; 4 + 8 + 8 + 2]);
                }
                _ => Format { version, flexible: false }.encode(
                    &schema.request,
                    &probe.request,
                    &mut body,
                )?,
            }
            let response = alice.call_raw(spec.wire.key, version, &body);
            let response = response
                .map_err(|error| error.context(format!("{} v{version}", spec.wire.name)))?;
            let is_denied = response.windows(2).any(|code| matches!(code, [0, 29..=31]));
            ensure!(is_denied, "{} v{version}: {}", spec.wire.name, to_hex(&response));
            count += 1;
        }
    }
    ensure!(count >= 20, "only {count} old versions");
    Ok(())
}

#[test]
fn a_denied_batch_is_not_validated() -> Result<()> {
    let node = start(&["a"], &[allow("bob", Write, Topic, "a")], &[])?;
    let mut request = produce("a");
    let batch = &mut request["TopicData"][0]["PartitionData"][0]["Records"][0];
    (batch["Attributes"], batch["CrcError"]) = (1.into(), 1.into());
    let corrupt_message = 2;
    assert_eq!(errors(&node.login("bob")?.call("Produce", 9, &request)?), [corrupt_message]);
    assert_eq!(errors(&node.login("alice")?.call("Produce", 9, &request)?), [TOPIC_DENIED]);

    // Without a response, only the closed connection tells the producer.
    let mut alice = node.login("alice")?;
    request["Acks"] = 0.into();
    assert_eq!(alice.call("Produce", 9, &request)?, CLOSED);
    Ok(())
}

#[test]
fn a_denial_has_a_topic_id_only_for_a_principal_that_may_describe_the_topic() -> Result<()> {
    let acls = [allow("*", Read, Group, "g"), allow("bob", Describe, Topic, "a")];
    let mut node = start(&["a"], &acls, &[])?;
    await_coordinators(&mut node)?;
    let request = json!({"GroupId": "g", "Topics": [{"TopicName": "a", "Partitions": [{}]}]});
    for (user, has_id) in [("alice", false), ("bob", true)] {
        let response = node.login(user)?.call("AlterShareGroupOffsets", 0, &request)?;
        assert_eq!(errors(&response), [TOPIC_DENIED]);
        assert_eq!(response["Responses"][0]["TopicId"] != super::schema::ZERO_UUID, has_id);
    }
    Ok(())
}

#[test]
fn auto_creation_needs_create() -> Result<()> {
    let acls = [allow("alice", Describe, Topic, "*"), allow("alice", Create, Topic, "mine*")];
    let node = start(&[], &acls, &[])?;
    let request = json!({"Topics": [{"Name": "other"}, {"Name": "mine-1"}]});
    let response = node.login("alice")?.call("Metadata", 12, &request)?;
    assert_eq!(errors(&response), [3, TOPIC_DENIED]);
    // In version 0 an empty list means all topics.
    let response = node.login("bob")?.call("Metadata", 0, &request)?;
    assert_eq!((errors(&response), items(&response["Topics"]).len()), (vec![TOPIC_DENIED; 2], 2));
    assert_eq!(topic_names(&mut node.login(ADMIN)?)?, ["mine-1"]);
    Ok(())
}

#[test]
fn a_regular_expression_matches_only_describable_topics() -> Result<()> {
    let acls = [allow("alice", Read, Group, "g"), allow("alice", Read, Topic, "t-open*")];
    let mut node = start(&["t-open", "t-secret"], &acls, &[("kelda.cores", "3")])?;
    await_coordinators(&mut node)?;
    let (mut admin, mut alice) = (node.login(ADMIN)?, node.login("alice")?);
    let mut request = json!({
        "GroupId": "g", "MemberId": "m", "RebalanceTimeoutMs": 60_000,
        "SubscribedTopicRegex": "t-.*", "TopicPartitions": [],
    });
    let mut await_topics = |admin: &mut Session, last: &str| {
        eventually(|| {
            request["MemberEpoch"] =
                alice.must("ConsumerGroupHeartbeat", 1, &request)?["MemberEpoch"].clone();
            let group = admin.must("ConsumerGroupDescribe", 1, &json!({"GroupIds": ["g"]}))?;
            let topics =
                items(&group["Groups"][0]["Members"][0]["TargetAssignment"]["TopicPartitions"]);
            let mut names: Vec<_> = topics.iter().map(|it| it["TopicName"].to_string()).collect();
            names.sort();
            ensure!(names.iter().any(|name| name.contains(last)), "{group}");
            Ok(names.join(",").replace('"', ""))
        })
    };
    assert_eq!(await_topics(&mut admin, "t-open")?, "t-open");
    // New topics make the coordinator resolve the expression again.
    admin.must("CreateTopics", 7, &create_topics(&["t-secret-2", "t-open-2"]))?;
    assert_eq!(await_topics(&mut admin, "t-open-2")?, "t-open,t-open-2");
    Ok(())
}

#[test]
fn a_streams_group_creates_only_the_topics_that_its_member_may_create() -> Result<()> {
    let mut acls = vec![allow("alice", Read, Group, "*"), allow("alice", Describe, Topic, "*")];
    let mut node = start(&["in"], &acls, &[("group.streams.initial.rebalance.delay.ms", "0")])?;
    await_coordinators(&mut node)?;
    let mut alice = node.login("alice")?;
    let join = streams_join("g", &topology(&["in"], &["store"]));
    let status = alice.must("StreamsGroupHeartbeat", 0, &join)?["Status"].to_string();
    ensure!(status.contains("; Unauthorized to CREATE on topics store."), "{status}");
    assert_eq!(topic_names(&mut alice)?, ["in"]);
    acls.push(allow("alice", Create, Topic, "store"));
    acls::install(&mut node, &acls)?;
    alice.must("StreamsGroupHeartbeat", 0, &join)?;
    assert_eq!(topic_names(&mut alice)?, ["in", "store"]);
    Ok(())
}

#[test]
fn concurrent_administrators_all_reach_the_active_controller() -> Result<()> {
    let node = start(&[], &[], &[])?;
    let mut sessions = (0..8).map(|_| node.login(ADMIN)).collect::<Result<Vec<_>>>()?;
    for round in 0..20 {
        let mut pending = Vec::new();
        for (index, session) in sessions.iter_mut().enumerate() {
            let acl = allow("bob", Read, Topic, &format!("t-{round}-{index}"));
            pending.push(session.send("CreateAcls", 3, &json!({"Creations": [acl]}))?);
        }
        for (session, pending) in sessions.iter_mut().zip(&pending) {
            assert_eq!(errors(&session.receive(pending)?), [0; 0]);
        }
    }
    Ok(())
}

#[test]
fn everyone_may_use_only_the_resources_without_acls() -> Result<()> {
    let settings = [("allow.everyone.if.no.acl.found", "true")];
    let node = start(&["free", "taken"], &[allow("bob", Read, Topic, "tak*")], &settings)?;
    assert_eq!(topic_names(&mut node.login("alice")?)?, ["free"]);
    assert_eq!(topic_names(&mut node.login("bob")?)?, ["free", "taken"]);
    Ok(())
}

#[test]
fn an_envelope_is_judged_by_its_sender_and_then_by_its_original_principal() -> Result<()> {
    let mut acls =
        vec![allow("bob", ClusterAction, Cluster, "*"), allow("alice", Create, Topic, "*")];
    acls[1]["Host"] = "192.0.2.1".into();
    let node = start(&[], &acls, &[])?;
    let format = Format { version: 4, flexible: false };
    let forward = |sender: &str, user: &str, host: &str| -> Result<Vec<i64>> {
        let mut data = b"\0\x13\0\x04\0\0\0\x01\0\0".to_vec();
        format.encode(&api("CreateTopics").request, &create_topics(&["t"]), &mut data)?;
        let principal = format!("\0\0\x05User{}{user}\0\0", char::from(user.len() as u8 + 1));
        let request = json!({
            "RequestData": to_hex(&data), "RequestPrincipal": to_hex(principal.as_bytes()),
            "ClientHostAddress": host,
        });
        let response = node.login_to_controller(sender)?.call("Envelope", 0, &request)?;
        let Some(data) = response["ResponseData"].as_str() else { return Ok(errors(&response)) };
        let data = super::codec::from_hex(data)?;
        Ok(errors(&format.decode(&api("CreateTopics").response, &mut &data[4..])?))
    };
    assert_eq!(forward("alice", ADMIN, "c0000201")?, [CLUSTER_DENIED]);
    assert_eq!(forward(ADMIN, "bob", "c0000201")?, [TOPIC_DENIED]);
    assert_eq!(forward("bob", "alice", "c0000202")?, [TOPIC_DENIED]);
    assert_eq!(forward("bob", "alice", "c0000201")?, [0; 0]);
    Ok(())
}

#[test]
fn cluster_action_allows_the_lookups_of_a_node_and_no_write() -> Result<()> {
    let node = start(&["a"], &[allow("bob", ClusterAction, Cluster, "*")], &[])?;
    let offsets =
        json!({"ReplicaId": -1, "Topics": [{"Name": "a", "Partitions": [{"Timestamp": -1}]}]});
    let quorum = json!({"Topics": [{"TopicName": "__cluster_metadata", "Partitions": [{}]}]});
    for (user, client_id, is_node) in
        [("bob", "kelda-broker", true), ("bob", "other", false), ("alice", "kelda-broker", false)]
    {
        let mut broker = node.login_as(user, client_id)?;
        let mut controller = Session::open(&node.broker.controller(), user, client_id)?;
        let responses = [
            broker.call("ListOffsets", 7, &offsets)?,
            controller.call("DescribeQuorum", 2, &quorum)?,
            controller.call("DescribeCluster", 1, &json!({"EndpointType": 2}))?,
        ];
        let denials =
            if is_node { &[][..] } else { &[TOPIC_DENIED, CLUSTER_DENIED, CLUSTER_DENIED] };
        assert_eq!(
            Vec::from_iter(responses.iter().flat_map(errors)),
            denials,
            "{user} {client_id}"
        );
        assert_eq!(errors(&broker.call("Produce", 9, &produce("a"))?), [TOPIC_DENIED]);
    }
    Ok(())
}

#[test]
fn list_offsets_with_a_replica_id_needs_cluster_action() -> Result<()> {
    let acls = [allow("alice", Read, Topic, "a"), allow("bob", ClusterAction, Cluster, "*")];
    let node = start(&["a"], &acls, &[])?;
    let (mut alice, mut bob) = (node.login("alice")?, node.login("bob")?);
    for replica in [-1, -2, 2] {
        let topics = json!([{"Name": "a", "Partitions": [{"Timestamp": -1}]}]);
        let request = json!({"ReplicaId": replica, "Topics": topics});
        let (allowed, denied) =
            if replica == -1 { (&mut alice, &mut bob) } else { (&mut bob, &mut alice) };
        assert_eq!(errors(&denied.call("ListOffsets", 7, &request)?), [TOPIC_DENIED], "{replica}");
        allowed.must("ListOffsets", 7, &request)?;
    }
    Ok(())
}

/// Three nodes, and the addresses of their SASL listeners. On node N, `userN` is a super user.
fn unstarted_cluster() -> (harness::Cluster, Vec<String>) {
    let mut cluster = harness::Cluster::unstarted(3, &[]);
    let addresses = (1..=3).map(|id| {
        let (broker, sasl_port) = (cluster.node(id), free_port_pair());
        let port = broker.address().rsplit(':').next().and_then(|port| port.parse().ok());
        for (name, value) in
            node::settings(port.expect("a port"), sasl_port, &["user1", "user2", "user3"])
        {
            broker.set(&name, &value);
        }
        broker.set("super.users", &format!("User:admin;User:ANONYMOUS;User:user{id}"));
        format!("127.0.0.1:{sasl_port}")
    });
    let addresses = addresses.collect();
    (cluster, addresses)
}

#[test]
fn a_cluster_serves_only_super_users_until_it_has_acls_and_forwards_the_principal() -> Result<()> {
    let (mut cluster, addresses) = unstarted_cluster();
    // One node of three has no quorum, so it cannot know the current ACLs.
    cluster.node(1).spawn();
    let controller = cluster.node(1).controller();
    let vote = |user| {
        Session::open(&controller, user, "test")?.call("Vote", 2, &json!({"ClusterId": "other"}))
    };
    eventually(|| {
        ensure!(vote(ADMIN)? != CLOSED);
        Ok(())
    })?;
    assert_eq!(vote("user2")?, CLOSED);
    cluster.node(1).await_logged("the ACLs are not loaded yet");
    cluster.node(2).spawn();
    cluster.node(3).spawn();
    (1..=3).for_each(|id| cluster.node(id).wait_until_served());
    assert_eq!(errors(&vote("user2")?), [CLUSTER_DENIED]);

    // The broker lets its own super user pass. The active controller does not.
    let id = cluster.controller() % 3 + 1;
    let (address, user) = (&addresses[usize::try_from(id - 1)?], format!("user{id}"));
    let mut session = Session::open(address, &user, "test")?;
    assert_eq!(errors(&session.call("CreateTopics", 7, &create_topics(&["t"]))?), [TOPIC_DENIED]);
    let auto_create = json!({"Topics": [{"Name": "auto"}]});
    session.call("Metadata", 12, &auto_create)?;
    assert_eq!(topic_names(&mut session)?, [""; 0]);
    let mut admin = Session::open(address, ADMIN, "test")?;
    admin.must("CreateAcls", 3, &json!({"Creations": [allow(&user, Create, Topic, "*")]}))?;
    session.call("CreateTopics", 7, &create_topics(&["t"]))?;
    session.must("Metadata", 12, &auto_create)?;
    assert_eq!(topic_names(&mut session)?, ["auto", "t"]);
    Ok(())
}

#[test]
fn quotas_apply_by_user_and_by_user_and_client_id() -> Result<()> {
    let mut node = start(&["a"], &[allow("*", All, Topic, "a")], &[])?;
    let limit = |entity: Value| json!({"Entity": entity, "Ops": [{"Key": "producer_byte_rate", "Value": 1.0}]});
    let user = |name| json!({"EntityType": "user", "EntityName": name});
    let slow = json!({"EntityType": "client-id", "EntityName": "slow"});
    let entries = [limit(json!([user("alice")])), limit(json!([user("bob"), slow]))];
    node.must("AlterClientQuotas", 1, &json!({"Entries": entries}))?;
    let is_throttled = |user, client_id| -> Result<bool> {
        Ok(node.login_as(user, client_id)?.must("Produce", 9, &produce("a"))?["ThrottleTimeMs"]
            != 0)
    };
    assert!(is_throttled("alice", "any")? && is_throttled("bob", "slow")?);
    assert!(!is_throttled("bob", "any")? && !is_throttled(ADMIN, "slow")?);
    Ok(())
}

#[test]
fn auto_created_topics_are_audited_with_the_client_that_caused_them() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let file = folder.path().join("audit.log");
    let path = file.display().to_string();
    let settings = [("kelda.audit.log.file", &*path), ("auto.create.topics.enable", "true")];
    let acls = [allow("bob", All, Topic, "*"), allow("bob", All, Group, "*")];
    let mut node = start(&["a"], &acls, &settings)?;
    await_coordinators(&mut node)?;
    let mut bob = node.login("bob")?;
    let request = json!({"Topics": [{"Name": "auto"}], "AllowAutoTopicCreation": true});
    bob.call("Metadata", 12, &request)?;
    bob.must("StreamsGroupHeartbeat", 0, &streams_join("app", &topology(&["a"], &["app-log"])))?;
    eventually(|| {
        let text = fs::read_to_string(&file)?;
        let events = text.lines().map(serde_json::from_str).collect::<Result<Vec<Value>, _>>()?;
        for (topic, cause) in [
            ("auto", json!(["User:bob", "Metadata"])),
            ("app-log", json!(["User:bob", "StreamsGroupHeartbeat"])),
            ("__consumer_offsets", json!([null, null])),
        ] {
            let is_creation = |it: &&Value| {
                let change = &it["changes"][0];
                change["topic"] == topic && change["auto_created"] == true
            };
            let mut causes = events.iter().filter(is_creation);
            ensure!(causes.any(|it| json!([it["principal"], it["api"]]) == cause), "{text}");
        }
        Ok(())
    })
}

#[test]
fn denials_and_changes_are_logged_without_secrets() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let file = folder.path().join("audit.log");
    let path = file.display().to_string();
    let mut node =
        start(&["a"], &[allow("bob", Read, Topic, "a")], &[("kelda.audit.log.file", &path)])?;
    let secret = json!([{"Name": "ssl.key.password", "Value": "planted-secret"}]);
    let request =
        json!({"Resources": [{"ResourceType": 4, "ResourceName": "1", "Configs": secret}]});
    node.call(ADMIN, ListenerKind::Broker, "IncrementalAlterConfigs", 1, &request)?;
    node.login("alice")?.call("Produce", 9, &produce("a\nforged"))?;
    let text = eventually(|| {
        let text = fs::read_to_string(&file)?;
        ensure!(text.contains("denied") && text.ends_with('\n'));
        Ok(text)
    })?;
    ensure!(text.contains("ssl.key.password") && !text.contains("planted-secret"), "{text}");
    let events = text.lines().map(serde_json::from_str).collect::<Result<Vec<Value>, _>>()?;
    let event =
        |api: &str| events.iter().find(|event| event["api"] == api).cloned().unwrap_or_default();
    let (created, denied) = (event("CreateAcls"), event("Produce"));
    assert_eq!([&created["outcome"], &created["principal"]], ["success", "User:admin"]);
    assert_eq!(created["changes"][0]["principal"], "User:bob");
    assert_eq!(event("CreateTopics")["changes"][0]["topic"], "a");
    assert_eq!([&denied["principal"], &denied["operation"]], ["User:alice", "WRITE"]);
    assert_eq!(denied["resource_name"], "a\nforged");
    let line = "Principal = User:alice is Denied operation = WRITE from host = 127.0.0.1";
    node.broker.await_logged(line);
    ensure!(!node.broker.has_logged("\nforged"));

    // The logger's level shows the allowed operations too, even those that a connection has cached.
    let mut admin = node.login(ADMIN)?;
    admin.must("Produce", 9, &produce("a"))?;
    let level = json!([{"Name": "kafka.authorizer.logger", "Value": "DEBUG"}]);
    let request =
        json!({"Resources": [{"ResourceType": 8, "ResourceName": "1", "Configs": level}]});
    admin.must("IncrementalAlterConfigs", 1, &request)?;
    admin.must("Produce", 9, &produce("a"))?;
    eventually(|| {
        ensure!(node.broker.has_logged("Principal = User:admin is Allowed operation = WRITE"));
        Ok(())
    })
}

#[test]
fn stored_acls_stop_a_node_without_an_authorizer() -> Result<()> {
    let mut node = start(&["a"], &[allow("bob", Read, Topic, "a")], &[])?;
    // A restarted node enforces its ACLs from the first request on.
    node.broker.kill();
    node.broker.start_again();
    assert_eq!(topic_names(&mut node.login("alice")?)?, [""; 0]);
    assert_eq!(topic_names(&mut node.login("bob")?)?, ["a"]);
    node.broker.stop();
    node.broker.set("authorizer.class.name", "");
    node.broker.unset("super.users");
    node.broker.spawn();
    assert!(!node.broker.wait().success());
    ensure!(node.broker.has_logged("the cluster has ACLs, but this node has no authorizer"));
    node.broker.set("kelda.ignore.acls", "true");
    node.broker.start_again();
    assert_eq!(topic_names(&mut node.login("alice")?)?, ["a"]);
    Ok(())
}

#[test]
fn a_cluster_gets_no_acl_while_a_broker_lacks_an_authorizer() -> Result<()> {
    let (mut cluster, addresses) = unstarted_cluster();
    cluster.start_all();
    let other = cluster.controller() % 3 + 1;
    let address = &addresses[other as usize % 3];
    let create = || {
        let grant = json!({"Creations": [allow("bob", Read, Topic, "a")]});
        let response = Session::open(address, ADMIN, "test")?.call("CreateAcls", 3, &grant)?;
        anyhow::Ok(response.to_string())
    };
    cluster.node(other).stop();
    cluster.node(other).unset("authorizer.class.name");
    cluster.node(other).unset("super.users");
    cluster.node(other).start_again();
    let refusal = create()?;
    ensure!(
        refusal.contains(&format!("No Authorizer is configured on broker {other}")),
        "{refusal}"
    );
    cluster.node(other).stop();
    ensure!(!create()?.contains("No Authorizer"));
    cluster.node(other).spawn();
    assert!(!cluster.node(other).wait().success());
    Ok(())
}

#[test]
fn a_request_that_waits_for_a_controller_is_not_run_under_revoked_acls() -> Result<()> {
    let (mut cluster, addresses) = unstarted_cluster();
    cluster.start_all();
    let leader = cluster.controller();
    let (stale, third) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    let address = |id: i32| &addresses[id as usize - 1];
    let user = format!("user{third}");
    let grant = json!({"Creations": [allow(&user, Create, Topic, "*")]});
    Session::open(address(stale), ADMIN, "test")?.must("CreateAcls", 3, &grant)?;
    let mut session = Session::open(address(stale), &user, "test")?;
    let mut admin = Session::open(address(leader), ADMIN, "test")?;

    // The stale node reads the request and the revocation in either order, and may become the
    // active controller. It must never create the topic.
    cluster.node(stale).freeze();
    admin.must("DeleteAcls", 3, &json!({"Filters": [acls::any()]}))?;
    let pending = session.send("CreateTopics", 7, &create_topics(&["t"]))?;
    cluster.node(leader).kill();
    cluster.node(third).set("super.users", "User:admin;User:ANONYMOUS");
    cluster.node(third).kill();
    cluster.node(third).spawn();
    cluster.node(stale).thaw();
    let codes = errors(&session.receive(&pending)?);
    let not_controller = 41;
    ensure!(codes == [TOPIC_DENIED] || codes == [not_controller], "{codes:?}");
    Ok(())
}
