//! Taking over a `_schemas` topic in Karapace's format.

use anyhow::{Context, Result};
use integration::harness::registry::Registry;
use serde_json::{Value, json};

/// The highest id in the fixture. Its only subject was deleted permanently.
const PURGED_ID: i32 = 11;

/// Karapace deletes a key with an empty value, not with a null one.
fn fixture() -> impl Iterator<Item = (&'static str, &'static str)> {
    let lines = include_str!("../data/karapace-schemas.tsv").lines().skip(1);
    lines.map(|line| line.split_once('\t').unwrap_or((line, "")))
}

fn take_over() -> Result<Registry> {
    let registry = Registry::start(1, &[])?;
    registry.fill(fixture().map(|(key, value)| (key, Some(value))))?;
    Ok(registry)
}

#[test]
fn the_topic_is_served_with_the_same_ids_and_text() -> Result<()> {
    let registry = take_over()?;
    let (mut http, mut compared) = (registry.http(1), 0);
    for (_, value) in fixture().filter(|(_, value)| !value.is_empty()) {
        let stored: Value = serde_json::from_str(value)?;
        if stored["id"].is_null() || stored["id"] == PURGED_ID {
            continue;
        }
        let (subject, version) =
            (stored["subject"].as_str().context("no subject")?, &stored["version"]);
        let by_version =
            http.get(&format!("/subjects/{subject}/versions/{version}?deleted=true"))?;
        assert_eq!(by_version["id"], stored["id"]);
        for served in [by_version, http.get(&format!("/schemas/ids/{}", stored["id"]))?] {
            assert_eq!(served["schema"], stored["schema"]);
            assert_eq!(served["references"], stored["references"]);
            let [served, stored] = [&served, &stored].map(|it| it["schemaType"].as_str());
            assert_eq!(served.unwrap_or("AVRO"), stored.unwrap_or("AVRO"));
        }
        compared += 1;
    }
    assert_eq!(compared, 12);

    for (path, expected) in [
        ("/subjects?subjectPrefix=re", json!(["returns-value", "revived-value"])),
        ("/subjects?subjectPrefix=p&deleted=true", json!(["payments-value"])),
        ("/subjects/orders-value/versions", json!([2])),
        ("/subjects/revived-value/versions", json!([2])),
        ("/subjects/money.proto/versions/1/referencedby", json!([6])),
        ("/config", json!({"compatibilityLevel": "FULL"})),
        ("/config/orders-value", json!({"compatibilityLevel": "FORWARD"})),
    ] {
        assert_eq!(http.get(path)?, expected, "{path}");
    }
    assert_eq!(http.call("GET", "/config/clicks-value", &Value::Null)?.0, 404);
    assert_eq!(registry.records()?.len(), fixture().count(), "reads must not write");
    Ok(())
}

/// Karapace sorts keys and reformats Protobuf, so applications send another text than the stored one.
#[test]
fn applications_keep_their_ids_and_new_schemas_get_unused_ones() -> Result<()> {
    let registry = take_over()?;
    let mut http = registry.http(1);
    let customer = r#"{"type": "record", "name": "Customer", "namespace": "shop", "doc": "Vík",
        "fields": [{"name": "city", "type": {"type": "string"}}]}"#;
    let money =
        "syntax = \"proto3\"; package shop;\n// In cents.\nmessage Money { int64 cents = 1; }";
    let click = r#"{"type": "object", "title": "Click", "additionalProperties": false,
        "properties": {"url": {"type": "string"}, "at": {"type": "integer"}}}"#;
    for (subject, format, text, id) in [
        ("customer", "AVRO", customer, 3),
        ("money.proto", "PROTOBUF", money, 5),
        ("clicks-value", "JSON", click, 7),
    ] {
        let request = json!({"schemaType": format, "schema": text});
        assert_eq!(http.ok("POST", &format!("/subjects/{subject}"), &request)?["id"], id);
        assert_eq!(http.register(subject, &request)?, id);
    }
    let long = json!({"schema": "\"long\""});
    assert_eq!(http.call("POST", "/subjects/orders-value/versions", &long)?.0, 409);
    assert_eq!(http.register("purged-value", &long)?, PURGED_ID + 1);
    assert_eq!(http.get("/subjects/purged-value/versions/latest")?["id"], PURGED_ID + 1);
    Ok(())
}
