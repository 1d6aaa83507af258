//! The `_schemas` topic of each release opens whole, and each route responds as it did then.
//!
//! `schemas.tar.gz` is a log directory. `registry-routes.jsonl` has one line for each request that
//! the release then served from it: the method, the path, the body, the status and the response.

use std::fs;

use anyhow::Result;
use integration::harness::eventually;
use integration::harness::registry::{Http, Registry};
use integration::harness::release::{Release, extends};
use serde_json::{Value, json};

use super::api::{erase, schema};

const ARCHIVE: &str = "schemas.tar.gz";
const ROUTES: &str = "registry-routes.jsonl";

const READS: &str = "/ /contexts /schemas /schemas?deleted=true&subjectPrefix=:*: /schemas/types \
    /schemas?latestOnly=true&offset=1&limit=2 /schemas/ids/1?fetchMaxId=true /schemas/ids/2 \
    /schemas/ids/3 /schemas/ids/4 /schemas/ids/5 /schemas/ids/5?format=serialized /schemas/ids/6 \
    /schemas/ids/7 /schemas/ids/500 /schemas/ids/1?subject=:.other:avro /schemas/ids/1/schema \
    /schemas/ids/1/subjects /schemas/ids/1/versions /subjects /subjects?deleted=true \
    /subjects?deletedOnly=true /subjects/avro/versions /subjects/avro/versions?deleted=true \
    /subjects/avro/versions/1 /subjects/avro/versions/2?deleted=true /subjects/avro/versions/latest \
    /subjects/avro/versions/1/schema /subjects/avro/metadata?key=owner&value=sales \
    /subjects/money/versions/1/referencedby /subjects/order/versions/1 /subjects/json/versions/1 \
    /subjects/imported/versions/7 /subjects/alias/versions /subjects/erased/versions \
    /contexts/.other/subjects /config /config/avro /config/json?defaultToGlobal=true /mode \
    /mode/imported /v1/metadata/id";

fn populate(http: &mut Http) -> Result<()> {
    let mut tagged = schema("c");
    tagged["metadata"] = json!({"properties": {"owner": "sales"}});
    tagged["ruleSet"] = json!({"domainRules": [
        {"name": "r", "kind": "CONDITION", "mode": "WRITE", "type": "CEL", "expr": "true"}]});
    let order = r#"syntax = "proto3"; import "money.proto";
        message Order { message Line { Money price = 1; } repeated Line lines = 1; }"#;
    let money = r#"syntax = "proto3"; message Money { int64 cents = 1; }"#;
    let references = json!([{"name": "money.proto", "subject": "money", "version": 1}]);
    for (subject, request) in [
        ("avro", schema("a")),
        ("avro", schema("b")),
        ("avro", tagged),
        ("money", json!({"schemaType": "PROTOBUF", "schema": money})),
        ("order", json!({"schemaType": "PROTOBUF", "schema": order, "references": references})),
        ("json", json!({"schemaType": "JSON", "schema": r#"{"title": "é", "type": "string"}"#})),
        ("erased", schema("erased")),
        ("deleted", schema("a")),
        (":.other:avro", schema("other")),
    ] {
        http.register(subject, &request)?;
    }
    erase(http, "erased")?;
    let imported = json!({"schema": "\"long\"", "id": 500, "version": 7});
    for (method, path, body) in [
        ("DELETE", "/subjects/deleted", Value::Null),
        ("DELETE", "/subjects/avro/versions/2", Value::Null),
        ("PUT", "/config", json!({"compatibility": "FULL"})),
        ("PUT", "/config/avro", json!({"compatibility": "FULL_TRANSITIVE", "normalize": false})),
        ("PUT", "/config/alias", json!({"alias": "avro"})),
        ("PUT", "/mode/imported", json!({"mode": "IMPORT"})),
        ("POST", "/subjects/imported/versions", imported),
    ] {
        http.ok(method, path, &body)?;
    }
    Ok(())
}

fn requests() -> impl Iterator<Item = (&'static str, &'static str, Value)> {
    READS.split(' ').map(|path| ("GET", path, Value::Null)).chain([
        ("POST", "/", Value::Null),
        ("POST", "/subjects/avro", schema("a")),
        ("POST", "/compatibility/subjects/avro/versions", schema("d")),
        ("POST", "/compatibility/subjects/avro/versions/latest", json!({"schema": "\"int\""})),
        ("POST", "/subjects/copy/versions", schema("a")),
        ("POST", "/subjects/avro/versions", schema("d")),
        ("DELETE", "/subjects/money", Value::Null),
        ("DELETE", "/subjects/avro/versions/2?permanent=true", Value::Null),
        ("DELETE", "/subjects/json", Value::Null),
        ("PUT", "/config/order", json!({"compatibility": "NONE"})),
        ("DELETE", "/config/avro", Value::Null),
        ("PUT", "/mode/order", json!({"mode": "READONLY"})),
        ("DELETE", "/subjects/order", Value::Null),
        ("DELETE", "/mode/order", Value::Null),
    ])
}

fn start(registry: &mut Registry) -> Result<Http> {
    registry.cluster.start_all();
    let mut http = registry.http(1);
    eventually(|| http.get("/subjects"))?;
    Ok(http)
}

fn record(release: Release) -> Result<()> {
    let mut registry = Registry::start(1, &[])?;
    populate(&mut registry.http(1))?;
    registry.cluster.node(1).stop();
    release.pack(ARCHIVE, &registry.cluster.node(1).data(), &[])?;
    let (mut http, mut lines) = (start(&mut registry)?, String::new());
    for (method, path, body) in requests() {
        let (status, mut response) = http.call(method, path, &body)?;
        // The text of an error may change.
        response.as_object_mut().map(|fields| fields.remove("message"));
        lines += &format!("{}\n", json!([method, path, body, status, response]));
    }
    Ok(fs::write(release.file(ROUTES), lines)?)
}

fn responds_as(release: Release) -> Result<()> {
    if release.is_recording() {
        record(release)?;
    }
    let mut registry = Registry::unstarted(1)?;
    release.unpack(ARCHIVE, &registry.cluster.node(1).data())?;
    let mut http = start(&mut registry)?;
    let lines = fs::read_to_string(release.file(ROUTES))?;
    assert!(!lines.is_empty());
    for line in lines.lines() {
        let (method, path, body, status, released): (String, String, Value, u16, Value) =
            serde_json::from_str(line)?;
        let (current, response) = http.call(&method, &path, &body)?;
        assert!(current == status && extends(&response, &released), "{line}\n{current} {response}");
    }
    assert!(http.get("/v1/metadata/version")?["version"].is_string());
    Ok(())
}

#[test]
fn the_schemas_and_routes_of_504feda_respond_as_they_did() -> Result<()> {
    responds_as(Release("504feda"))
}

#[test]
fn the_schemas_and_routes_of_fba3144_respond_as_they_did() -> Result<()> {
    responds_as(Release("fba3144"))
}

#[test]
fn the_schemas_and_routes_of_4f824556_respond_as_they_did() -> Result<()> {
    responds_as(Release("4f824556"))
}

#[test]
fn the_schemas_and_routes_of_611f73e0_respond_as_they_did() -> Result<()> {
    responds_as(Release("611f73e0"))
}
