//! The REST API on running brokers. The unit tests of `kelda-schema` cover its rules.

use std::collections::BTreeSet;
use std::net::TcpStream;
use std::thread;

use anyhow::{Result, ensure};
use integration::harness::registry::{Http, Registry, TOPIC};
use integration::harness::retry_write;
use integration::wire::router::success;
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::{GroupId, JoinGroupRequest, LeaveGroupRequest};
use serde_json::{Value, json};

/// Any two of these are compatible.
pub(crate) fn schema(field: &str) -> Value {
    let fields = json!([{"name": field, "type": "int", "default": 0}]);
    json!({"schema": json!({"type": "record", "name": "R", "fields": fields}).to_string()})
}

#[track_caller]
pub(crate) fn assert_fails<T: std::fmt::Debug>(result: Result<T>, part: &str) {
    let error = format!("{:#}", result.expect_err(part));
    assert!(error.contains(part), "{part:?} is not in: {error}");
}

pub(crate) fn erase(http: &mut Http, subject: &str) -> Result<()> {
    http.ok("DELETE", &format!("/subjects/{subject}"), &Value::Null)?;
    http.ok("DELETE", &format!("/subjects/{subject}?permanent=true"), &Value::Null).map(drop)
}

#[test]
fn every_broker_writes_and_sees_each_acknowledged_write() -> Result<()> {
    let registry = Registry::start(3, &[("kelda.cores", "2")])?;
    let writers = Vec::from_iter((0..6).map(|writer| {
        let [mut own, mut other] = [writer, writer + 1].map(|it| registry.http(it % 3 + 1));
        thread::spawn(move || -> Result<Vec<i32>> {
            let register = |step| {
                let body = schema(&format!("f{writer}_{step}"));
                let id = own.register("s", &body)?;
                assert_eq!(other.ok("POST", "/subjects/s", &body)?["id"], id);
                Ok(id)
            };
            (0..20).map(register).collect()
        })
    }));
    let mut ids = BTreeSet::new();
    for writer in writers {
        ids.extend(writer.join().expect("no panic")?);
    }
    assert_eq!(ids, (1..=120).collect());
    assert_eq!(registry.http(2).get("/subjects/s/versions")?, json!(ids));
    assert_eq!(registry.cluster.metric(2, "kelda_schema_registry_versions")?, 120.0);
    Ok(())
}

#[test]
fn writes_wait_for_the_other_registry_to_leave_its_group() -> Result<()> {
    let registry = Registry::start(2, &[("auto.create.topics.enable", "true")])?;
    // A client that auto-creates the topic gets the registry's configs.
    registry.router().any()?.metadata(12, &[TOPIC], true);
    registry.http(1).register("s", &schema("a"))?;
    let group = GroupId("schema-registry".into());
    let join = JoinGroupRequest::default()
        .with_group_id(group.clone())
        .with_session_timeout_ms(60_000)
        .with_protocol_type("sr".into())
        .with_protocols(vec![JoinGroupRequestProtocol::default().with_name("v0".into())]);
    let (mut client, member) = retry_write(|| {
        let mut client = registry.router().coordinator(0, &group)?;
        let joined = client.call(2, &join.clone().with_rebalance_timeout_ms(60_000));
        success("JoinGroup", joined.error_code).map(|()| (client, joined.member_id))
    })?;
    registry.cluster.await_metadata()?;
    for node in [1, 2] {
        assert_fails(registry.http(node).register("s", &schema("b")), "stop the other registry");
        assert_eq!(registry.http(node).register("s", &schema("a"))?, 1);
    }
    client.call(1, &LeaveGroupRequest::default().with_group_id(group).with_member_id(member));
    assert_eq!(registry.http(2).register("s", &schema("b"))?, 2);
    // A consumer that has chosen this group is no registry.
    let join = join.with_protocol_type("consumer".into()).with_rebalance_timeout_ms(60_000);
    success("JoinGroup", client.call(2, &join).error_code)?;
    assert_eq!(registry.http(2).register("s", &schema("c"))?, 3);
    Ok(())
}

#[test]
fn the_topic_is_protected_from_deletion_and_retention() -> Result<()> {
    let mut registry = Registry::start(1, &[])?;
    let (mut http, router) = (registry.http(1), registry.router());
    router.create(TOPIC, &[&[1]], &[])?;
    assert_fails(http.register("s", &schema("a")), "set cleanup.policy=compact");
    registry.cluster.alter(TOPIC, "cleanup.policy", "compact");
    assert_eq!(retry_write(|| http.register("s", &schema("a")))?, 1);
    assert_fails(
        registry.kelda("topic delete _schemas --allow-internal"),
        "kelda.schema.registry.listener",
    );
    assert_fails(registry.kelda("topic delete _schemas"), "deleting it loses all schemas");
    registry.fill([("not JSON", Some("{}"))])?;
    assert_eq!(http.register("s", &schema("b"))?, 2);
    assert_eq!(registry.cluster.metric(1, "kelda_schema_registry_skipped_records_total")?, 1.0);
    Ok(())
}

#[test]
fn bad_requests_get_an_error_object() -> Result<()> {
    let registry = Registry::start(1, &[("kelda.schema.registry.max.bytes", "1")])?;
    let silent = (0..600).map(|_| TcpStream::connect(registry.address(1)));
    let _silent = silent.collect::<Result<Vec<_>, _>>()?;
    registry.http(1).register("s", &schema("a"))?;
    let file = json!({"schemaType": "JSON", "schema": r#"{"$ref": "file:///missing.json"}"#});
    let deep = json!({"schema": "[".repeat(100_000)});
    for (path, body, code) in [
        ("/subjects/s/versions", "{".to_owned(), 400),
        ("/subjects/s/versions", "{}".to_owned(), 42_201),
        ("/subjects/s/versions", file.to_string(), 42_201),
        ("/subjects/s/versions", deep.to_string(), 42_201),
        ("/subjects/s/versions", " ".repeat(4 << 20), 413),
        ("/subjects/s/versions", schema("b").to_string(), 42_205),
        ("/subjects/%FF/versions", String::new(), 400),
        ("/associations/resources/-/t", String::new(), 404),
    ] {
        let (_, text) = registry.http(1).send("POST", path, &body)?;
        ensure!(serde_json::from_str::<Value>(&text)?["error_code"] == code, "{code}: {text}");
    }
    let form = registry.http(1).with_header("Origin", "null");
    assert_fails(form.with_header("Content-Type", "text/plain").register("s", &schema("a")), "415");
    Ok(())
}
