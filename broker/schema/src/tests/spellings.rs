//! One schema whose types are referenced, or defined in place.

use serde_json::{Value, json};

use super::{Registry, record, referring, with};

/// The schema of `referring("Order", "R", _)`, with this definition of `R`.
fn inlined(fields: &str) -> Value {
    let inner: Value = serde_json::from_str(record(fields)["schema"].as_str().unwrap()).unwrap();
    let order =
        json!({"type": "record", "name": "Order", "fields": [{"name": "f", "type": inner}]});
    json!({"schema": order.to_string()})
}

fn with_order() -> Registry {
    let mut it = Registry::default();
    assert_eq!(it.register("r", &record("a")), 1);
    assert_eq!(it.register("s-value", &referring("Order", "R", "r")), 2);
    it
}

#[test]
fn only_the_same_definitions_match_a_reference() {
    let mut it = with_order();
    assert_eq!(it.register("s-value", &inlined("a")), 2);
    assert_eq!(it.call("POST /subjects/s-value", &inlined("a?")), 40_403);
    assert_eq!(it.register("s-value", &inlined("a?")), 3);
    it.register("copy", &record("a"));
    assert_eq!(it.call("POST /subjects/s-value", &referring("Order", "R", "copy"))["id"], 2);
}

#[test]
fn two_stored_spellings_keep_their_own_ids() {
    let mut it = with_order();
    it.store("s-value", 2, with(inlined("a"), "id", 3));
    it.store("t-value", 1, with(inlined("a"), "id", 3));
    for subject in ["s-value", "t-value"] {
        assert_eq!(it.register(subject, &referring("Order", "R", "r")), 2);
        assert_eq!(it.register(subject, &inlined("a")), 3);
        assert_eq!(it.call(&format!("POST /subjects/{subject}"), &inlined("a"))["id"], 3);
    }
}

#[test]
fn a_match_does_not_reveal_a_hidden_reference() {
    let mut it = with_order();
    it.only = Some("s");
    assert_eq!(it.call("POST /subjects/s-value", &inlined("a")), 40_403);
}

#[test]
fn a_lookup_finds_a_json_schema_with_its_references_in_place() {
    let body = |schema: Value| json!({"schemaType": "JSON", "schema": schema.to_string()});
    let mut it = Registry::default();
    it.register("money", &body(json!({"type": "integer"})));
    let references = json!([{"name": "m.json", "subject": "money", "version": 1}]);
    let order = with(body(json!({"items": {"$ref": "m.json"}})), "references", references);
    assert_eq!(it.register("s", &order), 2);
    assert_eq!(it.call("POST /subjects/s", &body(json!({"items": {"type": "integer"}})))["id"], 2);
    assert_eq!(it.call("POST /subjects/s", &body(json!({"items": {"type": "number"}}))), 40_403);
}

#[test]
fn a_reference_that_cannot_be_inlined_matches_no_other_version_of_its_target() {
    let texts = [
        json!({"$ref": "#/components/T", "components": {"T": {"$ref": "m.json"}}}),
        json!({"$schema": "https://json-schema.org/draft/2020-12/schema", "$dynamicRef": "m.json"}),
    ];
    for text in texts {
        let mut it = Registry::default();
        it.call("PUT /config", &json!({"compatibility": "NONE"}));
        for kind in ["integer", "string"] {
            it.register(
                "m",
                &json!({"schemaType": "JSON", "schema": json!({"type": kind}).to_string()}),
            );
        }
        let body = |version| {
            let references = json!([{"name": "m.json", "subject": "m", "version": version}]);
            json!({"schemaType": "JSON", "schema": text.to_string(), "references": references})
        };
        assert_eq!(it.register("s", &body(1)), 3);
        assert_eq!(it.call("POST /subjects/s", &body(2)), 40_403, "{text}");
    }
}

#[test]
fn a_protobuf_file_is_found_without_the_reference_to_a_known_import() {
    let body = |text: &str| json!({"schemaType": "PROTOBUF", "schema": format!("syntax = 'proto3'; {text}")});
    let (mut it, name) = (Registry::default(), "google/protobuf/empty.proto");
    it.register("known", &body("package google.protobuf; message Empty {}"));
    let visit = |kind| body(&format!("import '{name}'; message Visit {{ {kind} at = 1; }}"));
    let references = json!([{"name": name, "subject": "known", "version": 1}]);
    assert_eq!(
        it.register("s", &with(visit("google.protobuf.Empty"), "references", references)),
        2
    );
    assert_eq!(it.register("s", &visit("google.protobuf.Empty")), 2);
    for (kind, expected) in
        [("google.protobuf.Empty", true), (".google.protobuf.Empty", true), ("bool", false)]
    {
        assert_eq!(it.call("POST /subjects/s", &visit(kind))["id"] == 2, expected, "{kind}");
    }
}

#[test]
fn a_stored_reference_to_the_latest_version_resolves() {
    let mut it = Registry::default();
    it.register("r", &record("a"));
    let mut order = with(referring("Order", "R", "r"), "id", 2);
    order["references"][0]["version"] = (-1).into();
    it.store("s", 1, order);
    assert_eq!(it.call("POST /subjects/s", &inlined("a"))["id"], 2);
}
