//! The properties that the targets `avro`, `protobuf` and `json_schema` check.

use kelda_serdes::{Format, Schema};
use serde_json::Value;

const SEPARATOR: &[u8] = b"\n---\n";

/// `data` holds a schema, a second schema, a JSON record and a binary payload, separated by lines
/// of `---`. If the second schema does not parse alone, it gets the first as the reference `first`.
pub fn check_schemas(format: Format, mut data: &[u8]) {
    let [first, second, json] = [(); 3].map(|()| {
        let end = data.windows(SEPARATOR.len()).position(|window| window == SEPARATOR);
        let (part, rest) = data.split_at(end.unwrap_or(data.len()));
        data = rest.get(SEPARATOR.len()..).unwrap_or_default();
        String::from_utf8_lossy(part)
    });
    let Some(schema) = parse(format, &first, &[]) else { return };
    if let Some(other) =
        parse(format, &second, &[]).or_else(|| parse(format, &second, &[("first", &first)]))
    {
        schema.incompatibilities(&other);
        other.incompatibilities(&schema);
    }
    if let Ok(payload) = schema.encode(&json, None) {
        match schema.decode(&payload) {
            Ok(decoded) => round_trip(&schema, &decoded),
            Err(error) => assert!(error.to_string().contains("limit"), "{error}"),
        }
    }
    if let Ok(decoded) = schema.decode(data) {
        // A Protobuf payload may select another message than the first.
        if format != Format::Protobuf || data.first() == Some(&0) {
            round_trip(&schema, &decoded);
        }
    }
}

/// Checks that a valid schema's printed forms are fixed points, and that it reads its stored form.
fn parse(format: Format, text: &str, imports: &[(&str, &str)]) -> Option<Schema> {
    let schema = Schema::parse(format, text, imports).ok()?;
    let (canonical, normalized, serialized) =
        (schema.canonical(), schema.normalized(), schema.serialized());
    schema.pretty();
    if schema.validate().is_err() {
        return Some(schema);
    }
    let reparse = |text: &str| Schema::parse(format, text, imports).expect(text);
    let stored = reparse(&canonical);
    assert_eq!(stored.canonical(), canonical);
    assert_eq!(stored.normalized(), normalized);
    assert_eq!(reparse(&normalized).normalized(), normalized);
    if let Some(serialized) = serialized {
        // The first conversion drops undeclared options.
        let once = reparse(&serialized);
        let twice = reparse(&once.serialized().expect("the format is the same"));
        assert_eq!(twice.normalized(), once.normalized());
    }
    let found = schema.incompatibilities(&stored);
    // An Avro field whose alias names another field is ambiguous even against its own schema.
    let is_expected = |line: &String| {
        line.starts_with("SCHEMA_TOO_COMPLEX") || line.starts_with("AMBIGUOUS_FIELD_ALIAS")
    };
    assert!(found.is_empty() || found.iter().any(is_expected), "{found:#?}");
    Some(schema)
}

/// Encoding is stricter than decoding, so it may refuse a decoded record. It must not change one.
fn round_trip(schema: &Schema, decoded: &str) {
    assert!(!decoded.contains(char::is_control), "{decoded:?}");
    serde_json::from_str::<&serde_json::value::RawValue>(decoded).expect(decoded);
    if let Ok(payload) = schema.encode(decoded, None) {
        let value = |json: &str| serde_json::from_str::<Value>(json).ok();
        assert_eq!(value(&schema.decode(&payload).expect(decoded)), value(decoded));
    }
}
