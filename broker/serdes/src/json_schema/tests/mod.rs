//! Tests of parsing, printing and records.

mod generated;
mod limits;
mod rules;

use serde_json::{Value, json};

use super::Schema;
use super::draft::Draft;

fn schema(json: &Value) -> Schema {
    Schema::parse(&json.to_string(), &[]).unwrap()
}

fn in_draft(draft: Draft, mut json: Value) -> Value {
    json["$schema"] = draft.uri().into();
    json
}

fn refusal(json: &Value) -> String {
    Schema::parse(&json.to_string(), &[])
        .and_then(|schema| schema.validate())
        .unwrap_err()
        .to_string()
}

#[track_caller]
fn assert_has(message: impl ToString, part: &str) {
    assert!(message.to_string().contains(part), "{}", message.to_string());
}

#[track_caller]
fn assert_separates(schema: &Schema, valid: &str, invalid: &str) {
    schema.validate().unwrap();
    schema.encode(valid, None).unwrap();
    assert_has(schema.encode(invalid, None).unwrap_err(), "does not match");
}

#[test]
fn printing_keeps_every_digit() {
    let text = r#"{ "title": "\u00e9 \"\\", "enum": [1.50, 99999999999999999999999, {} ] }"#;
    let schema = Schema::parse(text, &[]).unwrap();
    assert_eq!(
        schema.canonical(),
        r#"{"title":"é \"\\","enum":[1.50,99999999999999999999999,{}]}"#
    );
    assert_eq!(
        schema.normalized(),
        r#"{"enum":[1.5,99999999999999999999999,{}],"title":"é \"\\"}"#
    );
    assert_eq!(schema.decode(text.as_bytes()).unwrap(), schema.canonical());
    assert_eq!(Schema::parse(&schema.pretty(), &[]).unwrap().canonical(), schema.canonical());
    assert_eq!(schema.decode(b"\"\x7f\\u009b\"").unwrap(), r#""\u007f\u009b""#);
    for payload in [&b""[..], b"{", b"1 2", b"\"\xff\""] {
        assert_has(schema.decode(payload).unwrap_err(), "invalid JSON");
    }
}

#[test]
fn local_references_resolve_by_pointer_anchor_and_id() {
    for (draft, reference, keyword, value) in [
        (Draft::V7, "#/definitions/a~1%20«b»", "title", ""),
        (Draft::V7, "https://example.com/root#/definitions/a~1 «b»", "title", ""),
        (Draft::V4, "#n", "id", "#n"),
        (Draft::V6, "#n", "$id", "#n"),
        (Draft::V7, "sub/n.json", "$id", "https://example.com/sub/n.json"),
        (Draft::V2019, "urn:example:n", "$id", "urn:example:n"),
        (Draft::V2020, "#n", "$anchor", "n"),
    ] {
        let json = json!({
            "$id": "https://example.com/root",
            "items": {"$ref": reference},
            "definitions": {"a/ «b»": {keyword: value, "type": "integer"}},
        });
        assert_separates(&schema(&in_draft(draft, json)), "[1]", "[true]");
    }
}

#[test]
fn registry_references_resolve_by_name() {
    let middle = r##"{"definitions": {"a": {"$ref": "#/definitions/b"}, "b": {"$ref": "leaf"}}}"##;
    for (id, reference, name) in [
        ("", "a.json", "a.json"),
        ("", "./my a.json", "my a.json"),
        ("urn:example:root", "a.json", "a.json"),
        ("https://example.com/x/root", "../a.json", "https://example.com/a.json"),
        ("https://example.com/root", "https://example.com/a.json", "a.json"),
    ] {
        let text = json!({"$id": id, "items": {"$ref": format!("{reference}#/definitions/a")}});
        let [old, new] = [r#"{"type": "integer"}"#, r#"{"type": "number"}"#].map(|leaf| {
            Schema::parse(&text.to_string(), &[("leaf", leaf), (name, middle)]).unwrap()
        });
        assert_separates(&old, "[1]", "[1.5]");
        assert!(new.incompatibilities(&old).is_empty());
        assert_has(&old.incompatibilities(&new)[0], "TYPE_NARROWED at #/*");
    }
}

#[test]
fn an_unresolved_reference_is_an_error_and_is_not_fetched() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    listener.set_nonblocking(true).unwrap();
    let url = format!("http://{}/a.json", listener.local_addr().unwrap());
    assert_has(refusal(&json!({"$ref": url})), "has no reference of that name");
    assert_has(refusal(&json!({"$ref": "#/a"})), "'#/a': the document has no subschema");
    assert_separates(&schema(&json!({"$schema": url, "type": "null"})), "null", "1");
    assert!(listener.accept().is_err());
}

#[test]
fn dynamic_references_bind_to_the_root() {
    for (draft, anchor, name, keyword, target) in [
        (Draft::V2019, "$recursiveAnchor", json!(true), "$recursiveRef", "#"),
        (Draft::V2020, "$dynamicAnchor", json!("n"), "$dynamicRef", "#n"),
    ] {
        let tree = json!({anchor: name, "items": {keyword: target}}).to_string();
        let thin =
            in_draft(draft, json!({anchor: name, "$ref": "tree", "maxItems": 1})).to_string();
        assert_separates(&Schema::parse(&thin, &[("tree", &tree)]).unwrap(), "[[1]]", "[[1,2]]");
        let outer = in_draft(draft, json!({"$ref": "thin"})).to_string();
        let outer = Schema::parse(&outer, &[("tree", &tree), ("thin", &thin)]).unwrap();
        assert_has(outer.validate().unwrap_err(), "several possible targets");
    }
}

#[test]
fn validation_names_the_malformed_keyword() {
    assert_has(refusal(&json!("string")), "must be an object or a boolean");
    for draft in [Draft::V4, Draft::V6, Draft::V7, Draft::V2019, Draft::V2020] {
        for (property, part) in [
            (json!({"type": "int"}), "/type: expected null"),
            (json!({"required": true}), "/required: "),
            (json!({"maxLength": -1}), "/maxLength: "),
            (json!("string"), ": "),
        ] {
            let json = in_draft(draft, json!({"items": {"properties": {"a": property}}}));
            assert_has(refusal(&json), &format!("at #/items/properties/a{part}"));
        }
        let sloppy = json!({"required": [], "pattern": "\\p{javaLowerCase}", "$id": "#/a b"});
        schema(&in_draft(draft, sloppy)).validate().unwrap();
    }
}

#[test]
fn a_union_without_branches_admits_no_value() {
    let any = schema(&json!({"allOf": []}));
    any.encode("1", None).unwrap();
    for keyword in ["anyOf", "oneOf"] {
        let never = schema(&json!({keyword: []}));
        never.validate().unwrap();
        never.encode("1", None).unwrap_err();
        assert!(any.incompatibilities(&never).is_empty());
        assert!(!never.incompatibilities(&any).is_empty());
    }
}

#[test]
fn inlining_replaces_only_plain_references_and_is_bounded() {
    let inlined = |root: &str, imports: &[(&str, &str)]| {
        crate::Schema::parse(crate::Format::Json, root, imports).unwrap().inlined_identity()
    };
    let imports = [("a", r#"{"type":"null"}"#), ("b", r#"{"not":{"$ref":"a"}}"#)];
    let plain = inlined(r#"{"items":{"not":{"type":"null"}}}"#, &[]);
    assert!(plain.is_some());
    assert_eq!(inlined(r#"{"items":{"$ref":"b"}}"#, &imports), plain);
    assert_eq!(inlined(r#"{"items":{"$ref":"b","title":"t"}}"#, &imports), None);
    let constant = r#"{"const":{"$ref":"a"}}"#;
    assert_eq!(inlined(constant, &imports), inlined(constant, &[]));
    assert_eq!(inlined(r#"{"$ref":"a"}"#, &[("a", r##"{"items":{"$ref":"#"}}"##)]), None);
    let twice = |level: u32| {
        let next = json!({"$ref": format!("#/definitions/{}", level + 1)});
        (level.to_string(), if level == 40 { json!({}) } else { json!({"items": [next, next]}) })
    };
    let doubling = json!({"definitions": serde_json::Map::from_iter((0..=40).map(twice))});
    assert_eq!(inlined(r#"{"$ref":"a#/definitions/0"}"#, &[("a", &doubling.to_string())]), None);
}

#[test]
fn encoding_names_the_invalid_property() {
    let address = json!({"type": "object", "properties": {"zip": {"maxLength": 2}}});
    let schema = schema(&json!({"properties": {"to": {"oneOf": [{"type": "null"}, address]}}}));
    assert_eq!(
        schema.encode(r#"{"z": 1.10, "to": null}"#, None).unwrap(),
        br#"{"z":1.10,"to":null}"#
    );
    let error = schema.encode(r#"{"to": {"zip": "abc"}}"#, None).unwrap_err();
    assert_has(error, "at #/to/zip: \"abc\" is longer");
}
