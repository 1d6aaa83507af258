//! Replays the requests of `registry_sequences.py` and `registry_cases.py`, with the responses of
//! Confluent's registry 8.3.1.
//!
//! `KELDA_SEQUENCES` names another recording.

use serde_json::Value;

use crate::record::KeyType;
use crate::{Environment, Request, State};

/// The method, the path, the body, the status and the response.
type Step = (String, String, Value, u16, Value);

const RENUMBERED: &str = "no new version that differs only in its number";

fn decide(state: &State, method: &str, path: &str, body: &Value) -> (crate::Response, Value) {
    let environment = Environment::new("id", (0, 0), usize::MAX, &|_, _| true);
    let response = Request::new(method, path, body.to_string().into()).decide(state, &environment);
    let body = serde_json::from_slice(&response.body).unwrap();
    (response, body)
}

/// Whether a response has the recorded fields and, in any order, the recorded items.
fn has(own: &Value, recorded: &Value) -> bool {
    match (own, recorded) {
        (Value::Object(own), Value::Object(fields)) => {
            fields.iter().all(|(name, it)| own.get(name).is_some_and(|own| has(own, it)))
        }
        (Value::Array(own), Value::Array(items)) => {
            own.len() == items.len() && items.iter().all(|it| own.iter().any(|own| has(own, it)))
        }
        _ => own == recorded,
    }
}

/// The documented difference that explains a response, if one does.
fn difference(
    state: &State,
    (method, path, body, _, recorded): &Step,
    own: &Value,
) -> Option<&'static str> {
    let says = |text| own["message"].as_str().is_some_and(|it| it.contains(text));
    if says("names the deleted version") && recorded.get("is_compatible").is_some() {
        return Some("a reference to a deleted version, in a schema that was parsed before");
    }
    if body["schemaType"] == "AVRO"
        && own.get("id").is_some()
        && ["id", "version"].iter().all(|it| own[it] == recorded[it])
    {
        let stored = decide(
            state,
            "GET",
            &format!("/schemas/guids/{}", own["guid"].as_str()?),
            &Value::Null,
        );
        return (stored.0.status == 200).then_some("the GUID of the stored text");
    }
    if let Some(subject) =
        path.strip_prefix("/compatibility/subjects/").and_then(|it| it.split('/').next())
    {
        let latest = state.live(subject).next_back().map(|it| it.content.contract.size_bytes());
        let config = state.inherited(KeyType::Config, subject);
        let uses_metadata =
            config.contains_key("compatibilityGroup") || config.contains_key("validateFields");
        if uses_metadata && latest > Some(0) && body.get("metadata").is_none() {
            return Some("a check that inherits metadata");
        }
    }
    let is_accepted =
        own.get("id").is_some() || own["is_compatible"] == true || says("The next version");
    if body.get("id").is_some()
        && own["schema"] == body["schema"]
        && own["version"] == recorded["version"]
    {
        return Some("an import of a text as it is given");
    }
    let number = |it: &Value| it["metadata"]["properties"].get("confluent:version").cloned();
    if number(own).is_some() && own["version"].as_i64() < recorded["version"].as_i64() {
        return Some(RENUMBERED);
    }
    if is_accepted && (recorded["error_code"] == 40_901 || recorded["is_compatible"] == false) {
        let test =
            format!("/compatibility{}&warnings=true", path.trim_start_matches("/compatibility"));
        let is_proven = decide(state, method, &test, body).1["warnings"].as_array()?.is_empty();
        return (is_proven && body["schemaType"] != "AVRO")
            .then_some("a change that is proven safe");
    }
    let is_lookup = method == "POST" && !path.contains("/versions");
    let is_read_only = recorded["error_code"] == 42_205;
    (is_accepted && (is_lookup && recorded["error_code"] == 40_403 || is_read_only))
        .then_some("another form of a registered schema")
}

/// The documented difference that explains the response in one of the cases, if one does.
fn difference_of_case(state: &State, step: &Step, own: &Value) -> Option<&'static str> {
    let (method, path, body, status, recorded) = step;
    let says = |text| own["message"].as_str().is_some_and(|it| it.contains(text));
    let subject = path.strip_prefix("/subjects/").and_then(|it| it.split('/').next());
    let setting = |kind, name| state.inherited(kind, subject?).remove(name);
    let is_unchecked = setting(KeyType::Config, "validateNewSchemas") == Some(false.into())
        || setting(KeyType::Mode, "mode") == Some("IMPORT".into());
    let is_accepted = own.get("error_code").is_none();
    let has_null = |it: &Value| it["properties"].get("a") == Some(&Value::Null);
    if *status == 200 && says("must be a rule with a type") {
        Some("a rule without a type")
    } else if *status == 200 && body["schemaType"] == "JSON" && says("invalid keyword at") {
        let text = body["schema"].as_str()?;
        let forbidden = [
            r#""type": []"#,
            r#"["string", "string"]"#,
            r#""minLength": -1"#,
            r#""multipleOf": 0"#,
            r#""dependencies": {"a": []}"#,
            r#""unused": {"type": "text"}"#,
        ];
        forbidden.iter().any(|it| text.contains(it)).then_some("a value that the draft forbids")
    } else if is_accepted && is_unchecked && recorded["error_code"] == 42_201 {
        Some("whatever parses, without validation")
    } else if own["is_compatible"] == true && recorded["error_code"] == 42_201 {
        let path = path.strip_prefix("/compatibility")?.strip_suffix("/versions")?;
        (decide(state, "POST", path, body).0.status == 200).then_some("a check of a stored schema")
    } else if is_accepted && body.as_object()?.values().any(has_null) {
        Some("a null property")
    } else if is_accepted && method == "POST" && recorded["error_code"] == 40_403 {
        Some("another form of a registered schema")
    } else {
        None
    }
}

type Explanation = fn(&State, &Step, &Value) -> Option<&'static str>;

/// Returns the number of responses, and how many of them are equal.
fn replay(path: &str, difference: Explanation) -> (usize, usize) {
    let (mut counts, mut failures) = (std::collections::BTreeMap::<_, usize>::new(), Vec::new());
    for line in std::fs::read_to_string(path).unwrap().lines() {
        let (mut state, mut offset) = (State::default(), 0);
        for step in serde_json::from_str::<Vec<Step>>(line).unwrap() {
            let (method, path, body, status, recorded) = &step;
            let (response, own) = decide(&state, method, path, body);
            let is_equal = response.status == *status && has(&own, recorded);
            let outcome = if is_equal { Some("equal") } else { difference(&state, &step, &own) };
            *counts.entry(outcome).or_default() += 1;
            failures.extend(
                outcome.is_none().then(|| format!("{method} {path} {body}\n  {recorded}\n  {own}")),
            );
            // After a change that only one registry has made, their states differ.
            if outcome.is_none_or(|it| it == RENUMBERED)
                || !is_equal && !response.records.is_empty()
            {
                break;
            }
            for (key, value) in &response.records {
                state.apply(offset, key, value.as_deref()).unwrap();
                offset += 1;
            }
        }
    }
    println!("{counts:#?}");
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    (counts.values().sum(), counts[&Some("equal")])
}

#[test]
fn responses_equal_those_of_confluents_registry() {
    let path = std::env::var("KELDA_SEQUENCES");
    let path = path
        .as_deref()
        .unwrap_or(concat!(env!("CARGO_MANIFEST_DIR"), "/src/testdata/sequences.jsonl"));
    let (all, equal) = replay(path, difference);
    assert!(all >= 1_500 && equal * 100 >= all * 98);
}

#[test]
fn invalid_schemas_and_contracts_get_the_responses_of_confluents_registry() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/src/testdata/cases.jsonl");
    let (all, equal) = replay(path, difference_of_case);
    assert!(all >= 900 && equal * 100 >= all * 90);
}
