//! The rules of the REST API, on a state without a broker.

mod contracts;
mod spellings;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use kelda_serdes::{Format, Schema};
use proptest::prelude::*;
use serde_json::{Value, json};

use crate::record::{Key, KeyType, Record};
use crate::{Condition, Environment, Operation, Request, State, Turns};

#[derive(Default)]
struct Registry {
    state: State,
    log: Vec<Record>,
    losses: u32,
    /// The clock at the last loss, and the seconds since.
    clock: Option<(u32, u32)>,
    is_overdue: bool,
    /// The only topic resource that the caller may use.
    only: Option<&'static str>,
}

impl Registry {
    fn append(&mut self, record: Record) -> Result<(), String> {
        let applied = self.state.apply(self.log.len() as i64, &record.0, record.1.as_deref());
        self.log.push(record);
        applied
    }

    /// Adds a version without any check, as an earlier release may have.
    fn store(&mut self, subject: &str, number: i32, value: Value) {
        let key = Key::bytes(KeyType::Schema, subject, Some(number));
        self.append((key, Some(with(value, "guid", "stored").to_string().into()))).unwrap();
    }

    /// The body of the response, or its error code.
    fn call(&mut self, line: &str, body: &Value) -> Value {
        let (method, target) = line.split_once(' ').unwrap();
        let only = self.only;
        let allows = |_: Operation, topic: Option<&str>| only.is_none() || only == topic;
        let (seconds, elapsed) = self.clock.unwrap_or((0, u32::MAX));
        let environment = Environment::new("id", (self.losses, seconds), 1 << 20, &allows)
            .with_seconds_since_loss(elapsed.into());
        let request = Request::new(method, target, body.to_string().into_bytes());
        let response = request.decide(&self.state, &environment.with_deadline(&|| self.is_overdue));
        response.records.into_iter().for_each(|record| self.append(record).unwrap());
        let body: Value = serde_json::from_slice(&response.body).unwrap();
        body.get("error_code").cloned().unwrap_or(body)
    }

    fn send(&mut self, line: &str) -> Value {
        self.call(line, &Value::Null)
    }

    /// The id, or the error code.
    fn register(&mut self, subject: &str, body: &Value) -> Value {
        let response = self.call(&format!("POST /subjects/{subject}/versions"), body);
        response.get("id").cloned().unwrap_or(response)
    }

    /// Loads what compaction leaves of the log.
    fn compact(&mut self) {
        let (mut seen, mut log) = (BTreeSet::new(), std::mem::take(&mut self.log));
        log.reverse();
        log.retain(|(key, value)| seen.insert(key.clone()) && value.is_some());
        self.state = State::default();
        log.into_iter().rev().for_each(|record| self.append(record).unwrap());
    }
}

/// An Avro record with these fields. A field that ends in `?` has a default.
fn record(fields: &str) -> Value {
    let fields = fields.split_whitespace().map(|name| match name.strip_suffix('?') {
        Some(name) => json!({"name": name, "type": "int", "default": 0}),
        None => json!({"name": name, "type": "int"}),
    });
    let schema = json!({"type": "record", "name": "R", "fields": Vec::from_iter(fields)});
    json!({"schema": schema.to_string()})
}

fn with(mut body: Value, name: &str, value: impl Into<Value>) -> Value {
    body[name] = value.into();
    body
}

fn referring(name: &str, target: &str, subject: &str) -> Value {
    let schema = json!({"type": "record", "name": name, "fields": [{"name": "f", "type": target}]});
    json!({"schema": schema.to_string(), "references": [{"name": target, "subject": subject, "version": -1}]})
}

#[test]
fn each_level_checks_its_versions_and_directions() {
    for (level, expected) in [
        ("BACKWARD", [false, true, true, true]),
        ("BACKWARD_TRANSITIVE", [false, true, false, true]),
        ("FORWARD", [true, false, true, true]),
        ("FORWARD_TRANSITIVE", [true, false, true, false]),
        ("FULL", [false, false, true, true]),
        ("FULL_TRANSITIVE", [false; 4]),
        ("NONE", [true; 4]),
    ] {
        let accepted = ["a b x", "b", "a b c", "a"].map(|fields| {
            let mut it = Registry::default();
            it.call("PUT /config", &json!({"compatibility": level}));
            assert_eq!(
                [it.register("s", &record("a b")), it.register("s", &record("a b? c?"))],
                [1, 2]
            );
            let tested = it.call("POST /compatibility/subjects/s/versions", &record(fields));
            let is_compatible = tested["is_compatible"] == true;
            assert_eq!(it.register("s", &record(fields)), if is_compatible { 3 } else { 40_901 });
            is_compatible
        });
        assert_eq!(accepted, expected, "{level}");
    }
}

#[test]
fn records_have_the_bytes_that_other_registries_compact_together() {
    let mut it = Registry::default();
    it.register("s", &json!({"schema": "{\"type\": \"string\"}"}));
    it.call("PUT /config", &json!({"compatibility": "none"}));
    let log = it.log.into_iter().flat_map(|(key, value)| [key, value.unwrap()]);
    assert_eq!(
        Vec::from_iter(log.map(|it| String::from_utf8(it).unwrap())),
        [
            r#"{"keytype":"SCHEMA","subject":"s","version":1,"magic":1}"#,
            r#"{"subject":"s","version":1,"id":1,"guid":"095d71cf-1255-6b9d-5e33-0ad575b3df5d","schema":"\"string\"","deleted":false}"#,
            r#"{"keytype":"CONFIG","subject":null,"magic":0}"#,
            r#"{"compatibilityLevel":"NONE"}"#,
        ]
    );
}

#[test]
fn foreign_records_keep_their_text_and_fields_and_can_be_deleted() {
    let mut it = Registry::default();
    let value = |id| json!({"id": id, "schema": "{ \"type\": \"int\" }", "md5": "m"}).to_string();
    let key = |seq| format!(r#"{{"subject":"s","version":1,"seq":{seq},"keytype":"SCHEMA"}}"#);
    it.append((key(0).into(), Some(value(7).into()))).unwrap();
    it.append((key(9).into(), Some(value(8).into()))).unwrap_err();
    assert_eq!(it.register("s", &json!({"schema": "\"int\""})), 7);
    assert_eq!(it.send("DELETE /subjects/s/versions/1"), 1);
    assert!(it.log[2].1.as_ref().unwrap().ends_with(br#""deleted":true,"md5":"m"}"#));
    assert_eq!(it.send("GET /schemas/ids/7")["schema"], "{ \"type\": \"int\" }");
    assert_eq!(it.send("DELETE /subjects/s?permanent=true"), json!([1]));
    it.compact();
    assert_eq!(it.send("GET /schemas/ids/7"), 40_403);
    assert_eq!(it.register("s", &record("a")), 9);
}

#[test]
fn a_deletion_takes_two_steps_and_spares_referenced_versions() {
    let mut it = Registry::default();
    assert_eq!(it.register("user", &referring("U", "R", "base")), 42_201);
    it.register("base", &record("a"));
    it.register("user", &referring("U", "R", "base"));
    for (line, expected) in [
        ("GET /subjects/base/versions/1/referencedby", json!([2])),
        ("DELETE /subjects/base", json!(42_206)),
        ("DELETE /subjects/user?permanent=true", json!(40_405)),
        ("DELETE /subjects/user/versions/1?permanent=true", json!(40_407)),
        ("DELETE /subjects/user/versions/0", json!(42_202)),
        ("DELETE /subjects/user/versions/2", json!(40_402)),
        ("DELETE /subjects/user/versions/latest", json!(1)),
        ("DELETE /subjects/user/versions/1", json!(40_406)),
        ("DELETE /subjects/user", json!(40_404)),
        ("GET /subjects/user/versions", json!(40_401)),
        ("GET /subjects?deleted=True&offset=1&limit=1", json!(["user"])),
        ("DELETE /subjects/base", json!([1])),
        ("DELETE /subjects/base?permanent=true", json!(42_206)),
        ("DELETE /subjects/user?permanent=true", json!([1])),
        ("DELETE /subjects/base?permanent=true", json!([1])),
    ] {
        assert_eq!(it.send(line), expected, "{line}");
    }
    assert_eq!(it.state.size_bytes(), 0);
}

#[test]
fn a_reference_name_with_two_meanings_needs_the_schemas_own_choice() {
    let mut it = Registry::default();
    for (name, fields) in [("A", "a"), ("B", "a b?")] {
        it.register("R", &record(fields));
        it.register(name, &referring(name, "R", "R"));
    }
    for (names, expected) in [(&["A", "B"][..], 42_201), (&["A", "B", "R"], 5)] {
        let references = names.iter().map(|it| json!({"name": it, "subject": it, "version": 1}));
        let body = json!({"schema": r#"["A", "B"]"#, "references": Vec::from_iter(references)});
        assert_eq!(it.register("s", &body), expected);
    }
}

#[test]
fn limits_reject_with_their_own_errors() {
    let mut it = Registry::default();
    it.register("R", &record("a"));
    for depth in 1..=101 {
        let (name, target) = ("R".repeat(depth + 1), "R".repeat(depth));
        let expected = if depth <= 100 { depth + 1 } else { 42_201 };
        assert_eq!(it.register(&name, &referring(&name, &target, &target)), expected);
    }
    assert_eq!(it.register("s", &record(&"a".repeat(1 << 20))), 42_209);
    assert_eq!(it.register("a%0Ab", &record("a")), 42_208);
    let large = json!({"schema": json!({"type": "int", "note": "a".repeat(600_000)}).to_string()});
    assert_eq!(["a", "b", "c", "a"].map(|name| it.register(name, &large)), [102, 102, 42_205, 102]);
    it.is_overdue = true;
    for line in ["POST /subjects/R", "POST /compatibility/subjects/R/versions"] {
        assert_eq!(it.call(line, &record("b")), 50_002);
    }
}

#[test]
fn a_stored_default_of_the_wrong_type_keeps_its_id_but_is_not_new_again() {
    let schema = record("a?")["schema"].as_str().unwrap().replace('0', "null");
    let (mut it, body) = (Registry::default(), json!({"schema": schema}));
    assert_eq!(it.register("s", &body), 42_201);
    it.store("s", 1, with(body.clone(), "id", 7));
    assert_eq!(it.register("s", &body), 7);
    assert_eq!(it.call("POST /subjects/s?normalize=true", &body)["id"], 7);
    assert_eq!(it.register("t", &body), 42_201);
    assert_eq!(it.register("s", &record("a?")), 8);
}

#[test]
fn only_the_request_that_has_added_a_numbered_version_finds_it() {
    let (mut it, body) = (Registry::default(), with(record("a"), "version", 1));
    let environment = Environment::new("id", (0, 0), 1 << 20, &|_, _| true);
    let request = Request::new("POST", "/subjects/s/versions", body.to_string().into());
    let first = request.decide(&it.state, &environment);
    it.append(first.records[0].clone()).unwrap();
    let repeated = request.decide(&it.state, &environment);
    assert!(repeated.status == 200 && first.is_completed_by(&repeated));
    assert_eq!(it.register("s", &body), 42_201);
}

#[test]
fn contexts_are_listed_by_name_and_their_aliases_have_no_effect() {
    let mut it = Registry::default();
    for (subject, fields) in [("s", "a"), (":.a-b:s", "b"), (":.a:s", "c")] {
        assert_eq!(it.register(subject, &record(fields)), 1);
    }
    assert_eq!(it.send("GET /contexts"), json!([".", ".a", ".a-b"]));
    assert_eq!(it.call("PUT /config", &json!({"alias": ":.a:s"})), json!({"alias": ":.a:s"}));
    assert_eq!(it.send("GET /schemas/ids/1")["subject"], "s");
    assert_eq!(it.send("GET /subjects/other/versions"), 40_401);
}

#[test]
fn modes_restrict_writes() {
    let mut it = Registry::default();
    let import = |fields, id, version| with(with(record(fields), "id", id), "version", version);
    it.register("s", &record("a"));
    assert_eq!(it.register("s", &import("b", 50, 7)), 42_205);
    assert_eq!(it.call("PUT /mode", &json!({"mode": "IMPORT"})), 42_205);
    it.call("PUT /mode?force=true", &json!({"mode": "IMPORT"}));
    let bodies = [
        import("b", 50, 7),
        import("b", 50, 7),
        import("c", 50, 8),
        import("c", 51, 7),
        record("c"),
    ];
    assert_eq!(bodies.map(|body| it.register("s", &body)), [50, 50, 42_205, 42_205, 42_205]);
    it.call("PUT /mode", &json!({"mode": "READONLY"}));
    assert_eq!([it.register("s", &record("a")), it.send("DELETE /subjects/s")], [1, 42_205]);
    it.call("PUT /mode/s", &json!({"mode": "READWRITE"}));
    assert_eq!(it.register("s", &record("b c?")), 51);
    assert_eq!(it.send("GET /subjects/s/versions"), json!([1, 7, 8]));
    it.call("PUT /mode", &json!({"mode": "READONLY_OVERRIDE"}));
    assert_eq!(it.register("s", &record("b d?")), 42_205);
}

#[test]
fn contexts_have_their_own_ids_and_configs() {
    let mut it = Registry::default();
    assert_eq!([it.register(":.:s", &record("a")), it.register(":.dev:s", &record("b"))], [1, 1]);
    it.call("PUT /contexts/.dev/config", &json!({"compatibility": "NONE"}));
    assert_eq!(["s", ":.dev:s"].map(|name| it.register(name, &record("c"))), [40_901, 2]);
    it.call("PUT /config/alias", &json!({"alias": ":.dev:s"}));
    for (line, expected) in [
        ("GET /schemas/ids/1/subjects?subject=alias", json!([":.dev:s"])),
        ("GET /contexts", json!([".", ".dev"])),
        ("GET /subjects", json!(["s", ":.dev:s"])),
        ("GET /subjects?subjectPrefix=", json!(["s"])),
        ("GET /contexts/.dev/subjects", json!([":.dev:s"])),
        ("GET /schemas/ids/1/subjects?subject=:.dev:", json!([":.dev:s"])),
        ("GET /schemas/ids/1/subjects?subject=s", json!(["s"])),
        ("GET /schemas/ids/2/subjects?subject=s", json!([":.dev:s"])),
        ("GET /schemas/ids/2", json!(40_403)),
    ] {
        assert_eq!(it.send(line), expected, "{line}");
    }
}

#[test]
fn a_contract_is_inherited_and_can_start_a_compatibility_group() {
    let mut it = Registry::default();
    let properties = |value: Value| json!({"properties": value});
    let major =
        |fields, major| with(record(fields), "metadata", properties(json!({"major": major})));
    let config = json!({"compatibilityGroup": "major", "defaultMetadata": properties(json!({"owner": "o"}))});
    it.call("PUT /config/s", &config);
    let bodies = [major("a", "1"), record("a b?"), record("c"), major("c", "2"), major("a", "1")];
    assert_eq!(bodies.map(|body| it.register("s", &body)), [1, 2, 40_901, 3, 1]);
    let only_rules = it.call("POST /subjects/s/versions", &json!({"ruleSet": {"domainRules": []}}));
    assert_eq!(only_rules, it.send("GET /subjects/s/versions/4"));
    let found = it.send("GET /subjects/s/metadata?key=major&value=1");
    assert_eq!(found["id"], 2);
    assert_eq!(found["metadata"], properties(json!({"major": "1", "owner": "o"})));
}

#[test]
fn no_route_shows_or_changes_a_denied_subject() {
    let mut it = Registry::default();
    it.register("secret-value", &record("a"));
    it.register("secret-key", &record("b"));
    it.only = Some("own");
    assert_eq!(it.register("own-value", &record("b")), 2);
    it.call("PUT /config/own-key", &json!({"alias": "secret-value"}));
    for line in [
        "GET /schemas/ids/1?subject=own-value",
        "GET /schemas/ids/1/versions",
        "GET /subjects/own-key/versions/1",
        "GET /subjects/secret-value/versions",
        "GET /config/secret-value",
        "POST /subjects/secret-value",
        "POST /subjects/secret-value/versions",
        "POST /compatibility/subjects/secret-value/versions",
        "DELETE /subjects/secret-value/versions/1",
        "PUT /config",
        "DELETE /mode/:.own:",
    ] {
        assert_eq!(it.call(line, &record("a")), 40_301, "{line}");
    }
    assert_eq!(it.register("own", &referring("U", "R", "secret-value")), 40_301);
    it.call("PUT /mode/own", &json!({"mode": "IMPORT"}));
    assert_eq!(it.register("own", &with(record("z"), "id", i32::MAX)), 40_301);
    for line in ["GET /subjects", "GET /schemas", "GET /schemas/ids/2/versions"] {
        let text = it.send(line).to_string();
        assert!(text.contains("own-value") && !text.contains("secret"), "{line}: {text}");
    }
}

#[test]
fn no_indirection_reaches_a_denied_subject() {
    let mut it = Registry::default();
    let guid = it.call("POST /subjects/secret/versions", &record("a"))["guid"].clone();
    it.register("own-key", &referring("U", "R", "secret"));
    it.register(":.dev:own-value", &record("b"));
    it.only = Some("own");
    assert_eq!(it.register("own-value", &referring("V", "U", "own-key")), 40_301);
    for line in [
        &format!("GET /schemas/guids/{}", guid.as_str().unwrap()),
        "GET /subjects/own-key/versions/1?format=resolved",
        "GET /config/:.dev:",
        "GET /contexts/.dev/mode",
    ] {
        assert_eq!(it.send(line), 40_301, "{line}");
    }
    assert_eq!(it.send("GET /subjects/own-value/versions/1"), 40_401);
    it.only = None;
    assert_eq!(it.send("GET /subjects/own-value/versions/1")["subject"], ":.dev:own-value");
    let resolved = it.send("GET /subjects/own-key/versions/1?format=resolved");
    assert!(resolved["schema"].as_str().unwrap().contains(r#"{"name":"a","#), "{resolved}");
}

#[test]
fn input_takes_effect_or_is_rejected() {
    let mut it = Registry::default();
    it.register(":.dev:s", &record("a"));
    it.call("PUT /mode/:.dev:s", &json!({"mode": "READONLY"}));
    it.call("PUT /config/:.dev:t", &json!({"alias": "s"}));
    for (line, body, expected) in [
        ("PUT /config", json!({"compatibility": "NONE", "typo": 1}), json!(42_203)),
        (
            "POST /subjects/s/versions",
            with(record("a"), "propagateSchemaTags", true),
            json!(42_205),
        ),
        ("GET /subjects/:.dev:s/versions/1?findTags=PII", Value::Null, json!(42_205)),
        ("GET /contexts?contextPrefix=.d&limit=0", Value::Null, json!([".dev"])),
        ("GET /schemas?subjectPrefix=:.dev:&ruleType=CEL", Value::Null, json!([])),
        ("DELETE /mode/:.dev:?recursive=true", Value::Null, json!({"mode": "READWRITE"})),
        ("GET /mode/:.dev:s", Value::Null, json!(40_409)),
    ] {
        assert_eq!(it.call(line, &body), expected, "{line}");
    }
    let listed = it.send("GET /schemas?subjectPrefix=:.dev:t&aliases=true");
    assert_eq!(listed[0]["aliases"], json!([":.dev:t"]));
}

#[test]
fn a_config_cannot_grow_in_a_full_registry() {
    let (mut it, level) = (Registry::default(), json!({"compatibility": "FULL"}));
    it.call("PUT /config/s", &level);
    let large = json!({"schema": json!({"type": "int", "note": "a".repeat(600_000)}).to_string()});
    assert_eq!(["a", "b"].map(|name| it.register(name, &large)), [1, 1]);
    let grown = json!({"defaultMetadata": {"properties": {"note": "a".repeat(1_000)}}});
    assert_eq!(it.call("PUT /config/s", &grown), 42_205);
    let level = json!({"compatibility": "FULL_TRANSITIVE"});
    assert_eq!(it.call("PUT /config/s", &level), level);
}

#[test]
fn an_inherited_text_keeps_its_indexes_and_a_registration_leaves_an_ambiguous_one() {
    let mut it = Registry::default();
    let text = |rest| {
        format!("syntax = \"proto3\";\n\nmessage A {{\n  map<bool, bool> m = 1;\n{rest}}}\n")
    };
    let body = |text: String| json!({"schemaType": "PROTOBUF", "schema": text});
    let ambiguous = text("\n  message B {}\n");
    for (subject, id, text) in [("s", 1, ambiguous.clone()), ("t", 2, text("  .A a = 2;\n"))] {
        let key = format!(r#"{{"keytype":"SCHEMA","subject":"{subject}","version":1,"magic":1}}"#);
        it.append((key.into(), Some(with(body(text), "id", id).to_string().into()))).unwrap();
    }
    assert_eq!(it.register("t", &body(text("A a = 2;"))), 2);
    assert_eq!(it.call("POST /subjects/s", &body(ambiguous.clone()))["id"], 1);
    assert_eq!([1, 2].map(|_| it.register("s", &body(ambiguous.clone()))), [3, 3]);
    let indexes = [1, 3].map(|id| {
        let served = it.send(&format!("GET /schemas/ids/{id}?format=serialized"));
        let schema = Schema::parse(Format::Protobuf, served["schema"].as_str().unwrap(), &[]);
        schema.unwrap().encode("{}", Some("B")).unwrap()
    });
    assert_eq!(indexes, [[4, 0, 2], [4, 0, 0]]);
}

#[test]
fn an_ambiguous_text_that_is_not_the_latest_keeps_its_id() {
    let mut it = Registry::default();
    let text =
        "syntax = \"proto3\";\n\nmessage A {\n  map<bool, bool> m = 1;\n\n  message B {}\n}\n";
    let bodies = ["", "message C {}\n"]
        .map(|rest| json!({"schemaType": "PROTOBUF", "schema": format!("{text}{rest}")}));
    for (id, body) in (1..).zip(&bodies) {
        let key = format!(r#"{{"keytype":"SCHEMA","subject":"s","version":{id},"magic":1}}"#);
        it.append((key.into(), Some(with(body.clone(), "id", id).to_string().into()))).unwrap();
    }
    assert_eq!(bodies.map(|body| it.register("s", &body)), [1, 3]);
}

#[test]
fn a_guid_names_one_schema_and_prefers_the_context_of_the_request() {
    let mut it = Registry::default();
    let avro = json!({"schema": r#"{"type":"array","items":{"type":"string","x":1}}"#});
    let guid = it.call("POST /subjects/:.a:z/versions", &avro)["guid"].clone();
    assert_eq!(it.register("a", &with(avro.clone(), "schemaType", "JSON")), 42_205);
    assert_eq!(it.register(":.b:z", &avro), 1);
    let ids = it.send(&format!("GET /contexts/.b/schemas/guids/{}/ids", guid.as_str().unwrap()));
    assert_eq!([&ids[0]["context"], &ids[1]["context"]], [".b", ".a"]);
}

#[test]
fn the_global_context_is_a_scope_of_its_own() {
    let mut it = Registry::default();
    it.call("PUT /config/:.__GLOBAL:", &json!({"compatibility": "FULL", "normalize": "true"}));
    it.call("PUT /config", &json!({"compatibility": "NONE"}));
    let configs =
        ["s", ":.a:s"].map(|name| it.send(&format!("GET /config/{name}?defaultToGlobal=true")));
    let expected = ["NONE", "FULL"].map(|it| json!({"compatibilityLevel": it, "normalize": true}));
    assert_eq!(configs, expected);
    assert_eq!(it.register(":.__GLOBAL:s", &record("a")), 42_208);
    it.register("s", &record("a"));
    assert_eq!(it.call("PUT /mode/:.__GLOBAL:", &json!({"mode": "IMPORT"})), 42_205);
    it.call("PUT /mode/:.__GLOBAL:", &json!({"mode": "READONLY"}));
    assert_eq!(it.register("t", &record("a")), 42_205);
}

#[test]
fn a_comparison_names_no_field_of_a_denied_reference() {
    let mut it = Registry::default();
    it.register("hidden", &record("salary"));
    it.register("own", &referring("E", "R", "hidden"));
    it.call("PUT /config", &json!({"compatibility": "FORWARD"}));
    let empty = json!({"type": "record", "name": "R", "fields": []});
    let schema = json!({"type": "record", "name": "E", "fields": [{"name": "f", "type": empty}]});
    for only in [None, Some("own")] {
        it.only = only;
        let check = "POST /compatibility/subjects/own/versions?verbose=true";
        let verdict = it.call(check, &json!({"schema": schema.to_string()}));
        assert_eq!(verdict["is_compatible"], false);
        assert_eq!(verdict.to_string().contains("salary"), only.is_none());
    }
}

#[test]
fn malformed_contracts_and_texts_too_deep_to_resolve_are_errors() {
    let mut it = Registry::default();
    assert_eq!(it.register("s", &with(record("a"), "metadata", json!({"properties": 5}))), 400);
    assert_eq!(it.register("s", &with(record("a"), "ruleSet", json!({"domainRules": [1]}))), 400);
    assert_eq!(it.call("PUT /config", &json!({"defaultMetadata": {"tags": {"a": 1}}})), 400);
    it.register("R", &record("a"));
    let mut last = "R".to_owned();
    for name in (0..60).map(|number| format!("N{number}")) {
        it.register(&name, &referring(&name, &last, &last));
        last = name;
    }
    assert_eq!(it.send("GET /subjects/N5/versions/1?format=resolved")["id"], 7);
    assert_eq!(it.send("GET /subjects/N59/versions/1?format=resolved"), 42_205);
}

#[test]
fn a_descriptor_finds_its_normalized_text_but_registers_its_own_indexes() {
    let mut it = Registry::default();
    let text = "syntax = 'proto3'; message A { map<bool, bool> m = 1; .A.B b = 2; message B {} }";
    let mut compiled = Schema::parse(Format::Protobuf, text, &[]).unwrap();
    assert!(compiled.count_entries_in_place());
    let [text, descriptor] = [text.to_owned(), compiled.serialized().unwrap()]
        .map(|text| json!({"schemaType": "PROTOBUF", "schema": text}));
    it.call("PUT /config", &json!({"normalize": true}));
    assert_eq!(it.register("s", &text), 1);
    assert_eq!(it.call("POST /subjects/s", &descriptor)["id"], 1);
    assert_eq!(it.register("s", &descriptor), 2);
    assert_eq!(it.call("POST /subjects/s", &descriptor)["id"], 2);
}

#[test]
fn a_writer_that_keeps_losing_gets_the_next_turn() {
    let (mut turns, now) = (Turns::default(), Instant::now());
    for condition in [Condition::new(0, 0), Condition::new(7, 3)] {
        assert_eq!(Condition::from_base_offset(condition.to_base_offset()), Some(condition));
    }
    assert_eq!([0, 7, -1, i64::MAX].map(Condition::from_base_offset), [None; 4]);
    assert!(!turns.admit(Condition::new(5, 0), None, now));
    assert!(!turns.admit(Condition::new(4, 3), Some(5), now));
    assert!(turns.is_reserved(Condition::new(5, 0), now));
    assert!(!turns.is_reserved(Condition::new(5, 0), now + Duration::from_secs(1)));
    assert!(turns.admit(Condition::new(5, 4), Some(5), now));
    assert!(!turns.is_reserved(Condition::new(6, 0), now));
}

#[test]
fn only_an_id_that_is_about_to_overtake_the_clock_waits() {
    let mut it = Registry { losses: 1, clock: Some((3_000_000, 1)), ..Registry::default() };
    assert_eq!(
        [it.register("a", &record("a")), it.register("b", &record("b"))],
        [4_000_001, 50_302]
    );
    assert_eq!(it.register("b", &record("a")), 4_000_001);
    it.call("PUT /mode/c", &json!({"mode": "IMPORT"}));
    assert_eq!(it.register("c", &with(record("c"), "id", 4_500_000)), 4_500_000);
    assert_eq!(it.register("d", &record("d")), 4_500_001);
}

proptest! {
    #[test]
    fn no_id_is_issued_again_after_restores_of_any_backups(
        imported in prop_oneof![1..6_000_000, 1..900_000_000],
        restores in prop::collection::vec((0..4_usize, 0..3_u32, 0..6_usize), 2..6),
    ) {
        let (mut it, mut issued) = (Registry::default(), BTreeSet::new());
        it.call("PUT /mode/first", &json!({"mode": "IMPORT"}));
        it.register("first", &with(record("first"), "id", imported));
        let (mut backups, mut now) = (Vec::new(), 3_000_000);
        for name in ["a", "b"] {
            issued.insert(it.register(name, &record(name)).as_i64());
            backups.push((it.state.clone(), it.losses));
        }
        for (backup, pause, count) in restores {
            now += pause;
            let (state, losses) = backups[backup % backups.len()].clone();
            it = Registry { state, losses: losses + 1, ..Registry::default() };
            let (restored, wanted) = (now, issued.len() + count);
            while issued.len() < wanted {
                it.clock = Some((restored, now - restored));
                let name = format!("f{}", issued.len());
                match it.register(&name, &record(&name)).as_i64() {
                    Some(50_302) => now += 1,
                    id => prop_assert!(issued.insert(id), "{id:?}"),
                }
            }
            backups.push((it.state.clone(), it.losses));
        }
    }

    #[test]
    fn no_id_is_issued_again_after_gaps(
        losses in 0..2_u32,
        steps in prop::collection::vec((1..4_usize, 0..8_usize), 1..6),
    ) {
        let (mut it, mut issued) = (Registry { losses, ..Registry::default() }, BTreeSet::new());
        for (count, lost) in steps {
            for _ in 0..count {
                let name = format!("f{}", issued.len());
                prop_assert!(issued.insert(it.register(&name, &record(&name)).as_i64()));
            }
            let kept = it.log.len().saturating_sub(lost);
            it.log[kept..].fill(Record::default());
            it.state = State::default();
            for record in std::mem::take(&mut it.log) {
                if it.append(record).is_err() {
                    it.state.note_gap(it.log.len() as i64);
                }
            }
        }
    }

    #[test]
    fn no_id_gets_two_schemas_under_deletion_compaction_and_loss(
        steps in prop::collection::vec((0..10, 0..3_usize, 1..6_usize), 1..80),
    ) {
        let (mut it, mut issued) = (Registry::default(), BTreeMap::new());
        for (action, subject, n) in steps {
            let name = ["a", "b", ":.c:a"][subject];
            match action {
                0..4 => {
                    let id = it.register(name, &record(&format!("f{n}?"))).as_i64().unwrap();
                    prop_assert!(it.state.has_id(name, id as i32));
                    prop_assert_eq!(*issued.entry((subject / 2, id)).or_insert(n), n);
                }
                4 | 5 => drop(it.send(&format!("DELETE /subjects/{name}?permanent={}", action == 5))),
                6 | 7 => drop(it.send(&format!("DELETE /subjects/{name}/versions/{n}?permanent={}", action == 7))),
                8 => {
                    let all = "GET /schemas?deleted=true&subjectPrefix=:*:";
                    let before = it.send(all);
                    it.compact();
                    prop_assert_eq!(it.send(all), before);
                }
                _ => {
                    it.log.truncate(it.log.len().saturating_sub(n));
                    it.losses += 1;
                    it.compact();
                }
            }
        }
    }
}
