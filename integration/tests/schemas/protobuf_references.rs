//! Which spellings of a Protobuf schema's references are one schema.

use anyhow::Result;
use integration::harness::registry::Registry;
use serde_json::{Value, json};

fn request(body: &str, references: &[&Value]) -> Value {
    let schema = format!("syntax = 'proto3'; package p; {body}");
    json!({"schemaType": "PROTOBUF", "schema": schema, "references": references})
}

/// Confluent's registry 8.3.1 responds alike, except that only its normalized lookup finds another spelling.
#[test]
fn a_lookup_or_a_normalized_registration_finds_each_spelling() -> Result<()> {
    let registry = Registry::start(1, &[])?;
    let mut http = registry.http(1);
    let [a, b, c, copy] = [("a", "a"), ("b", "b"), ("c", "c"), ("b", "copy")]
        .map(|(name, subject)| json!({"name": name, "subject": subject, "version": 1}));
    http.register("c", &request("message C {}", &[]))?;
    http.register("a", &request("import 'c'; message A { C c = 1; }", &[&c]))?;
    for subject in ["b", "copy"] {
        http.register(subject, &request("message B {}", &[]))?;
    }
    let text = "import 'a'; import 'b'; message M { A a = 1; B b = 2; }";
    let spellings = [
        (request(&text.replace(" A ", " .p.A "), &[&a, &b]), true),
        (request(&text.replace("'a'; import 'b'", "'b'; import 'a'"), &[&a, &b]), true),
        (request(text, &[&b, &a]), true),
        (request(text, &[&a, &b, &a]), true),
        (request(text, &[&a, &b, &c]), false),
        (request(text, &[&a, &copy]), false),
        (request(&(text.replace("import 'b';", "") + "message B {}"), &[&a]), false),
    ];
    for (number, (spelled, is_same)) in spellings.iter().enumerate() {
        for (query, is_normalized) in [("", false), ("?normalize=true", true)] {
            let subject = format!("/subjects/m{number}-{is_normalized}");
            let versions = format!("{subject}/versions{query}");
            let id = http.ok("POST", &versions, &request(text, &[&a, &b]))?["id"].take();
            let (_, found) = http.call("POST", &format!("{subject}{query}"), spelled)?;
            assert_eq!(found["id"] == id, *is_same, "{spelled}: {found}");
            let registered = http.ok("POST", &versions, spelled)?;
            assert_eq!(registered["id"] == id, *is_same && is_normalized, "{spelled}");
        }
    }
    Ok(())
}
