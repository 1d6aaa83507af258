//! Protobuf texts that earlier releases have stored in a form which clients cannot read.

use anyhow::{Result, ensure};
use integration::harness::eventually;
use integration::harness::registry::Registry;
use serde::Deserialize;
use serde_json::{Value, json};

/// A request to the former printer, and its response.
#[derive(Deserialize)]
struct Case {
    subject: String,
    query: String,
    submitted: String,
    id: i32,
    guid: String,
    stored: String,
    /// A part of the text to serve, if there is a certain repair.
    repaired: Option<String>,
}

fn start() -> Result<(Registry, Vec<Case>)> {
    let lines = include_str!("../data/misprinted-schemas.jsonl").lines();
    let cases: Vec<Case> = lines.map(serde_json::from_str).collect::<Result<_, _>>()?;
    let registry = Registry::start(1, &[])?;
    registry.fill(cases.iter().map(|Case { subject, id, guid, stored, .. }| {
        let key = json!({"keytype": "SCHEMA", "subject": subject, "version": 1, "magic": 1});
        let value = json!({"subject": subject, "version": 1, "id": id, "guid": guid,
            "schemaType": "PROTOBUF", "schema": stored, "deleted": false});
        (key.to_string(), Some(value.to_string()))
    }))?;
    Ok((registry, cases))
}

fn request(text: &str) -> Value {
    json!({"schemaType": "PROTOBUF", "schema": text})
}

#[test]
fn the_submitted_the_stored_and_the_served_text_find_the_old_id() -> Result<()> {
    let (registry, cases) = start()?;
    let mut http = registry.http(1);
    for Case { subject, query, submitted, id, guid, stored, repaired } in &cases {
        let version = http.get(&format!("/subjects/{subject}/versions/1"))?;
        let served = version["schema"].as_str().unwrap_or_default();
        assert!(repaired.as_ref().is_none_or(|it| served.contains(it)), "{served}");
        for path in [format!("/schemas/ids/{id}"), format!("/schemas/guids/{guid}")] {
            assert_eq!(http.get(&path)?["schema"], served);
        }
        for text in [submitted, stored, served] {
            for route in ["", "/versions"] {
                let path = format!("/subjects/{subject}{route}{query}");
                let found = http.ok("POST", &path, &request(text))?;
                assert_eq!([&found["id"], &found["guid"]], [&json!(id), &json!(guid)], "{text}");
            }
        }
        assert_eq!(http.get(&format!("/subjects/{subject}/versions"))?, json!([1]));
        if repaired.is_some() {
            let path = format!("/subjects/{subject}-again/versions{query}");
            assert_eq!(http.ok("POST", &path, &request(submitted))?["id"], *id);
            http.ok("DELETE", &format!("/subjects/{subject}"), &Value::Null)?;
        }
    }
    let records = registry.records()?;
    let values = records.iter().filter_map(|it| serde_json::from_str::<Value>(it.1.as_ref()?).ok());
    let versions = Vec::from_iter(values.filter(|it| it["schema"].is_string()));
    assert!(versions.len() > cases.len());
    for value in versions {
        let is_it = |it: &Case| value["id"] == it.id && value["schema"] == it.stored;
        assert!(cases.iter().any(is_it), "a record has another text: {value}");
    }
    Ok(())
}

#[test]
fn doctor_names_the_texts_that_have_no_repair() -> Result<()> {
    let (registry, cases) = start()?;
    let unrepaired = Vec::from_iter(cases.iter().filter(|it| it.repaired.is_none()));
    let findings = || -> Result<Vec<Value>> {
        let all: Vec<Value> = serde_json::from_str(&registry.kelda("doctor --json --wait 60")?)?;
        let own = Vec::from_iter(all.into_iter().filter(|it| it["check"] == "schemas"));
        ensure!(!own.is_empty(), "the schemas were not checked");
        Ok(own)
    };
    let found = eventually(findings)?;
    assert_eq!(found.len(), unrepaired.len(), "{found:?}");
    let mut http = registry.http(1);
    for Case { subject, id, .. } in unrepaired {
        let name = format!("id {id} ({subject} version 1)");
        let is_it = |it: &Value| it["level"] == "warn" && it["text"].to_string().contains(&name);
        assert!(found.iter().any(is_it), "{name}: {found:?}");
        super::api::erase(&mut http, subject)?;
    }
    assert!(matches!(&eventually(findings)?[..], [only] if only["level"] == "ok"));
    Ok(())
}

#[test]
fn a_text_that_java_cannot_parse_is_refused_unless_its_subject_has_it() -> Result<()> {
    let texts = [
        "message M {\n  optional group G = 1 [deprecated = true] {}\n}\n",
        "message M {\n  optional int32 a = 1 [(x).a.(y) = 1];\n}\n",
    ];
    let registry = Registry::start(1, &[])?;
    registry.fill((1..).zip(texts).map(|(id, text)| {
        let subject = format!("old-{id}");
        let key = json!({"keytype": "SCHEMA", "subject": subject, "version": 1, "magic": 1});
        let value = json!({"subject": subject, "version": 1, "id": id,
            "schemaType": "PROTOBUF", "schema": text, "deleted": false});
        (key.to_string(), Some(value.to_string()))
    }))?;
    let mut http = registry.http(1);
    for (id, text) in (1..).zip(texts) {
        assert_eq!(http.get(&format!("/schemas/ids/{id}"))?["schema"], text);
        for route in ["", "/versions"] {
            let found = http.ok("POST", &format!("/subjects/old-{id}{route}"), &request(text))?;
            assert_eq!(found["id"], id, "{text}");
        }
        let refused = http.ok("POST", "/subjects/new/versions", &request(text));
        assert!(format!("{refused:?}").contains("Java cannot parse"), "{refused:?}");
    }
    eventually(|| {
        let report = registry.kelda("doctor --json --wait 60")?;
        ensure!(
            report.contains("old-1 version 1") && report.contains("old-2 version 1"),
            "{report}"
        );
        Ok(())
    })
}
