//! Schemas and records that would exhaust time or the 2 MiB stack of a test thread.

use super::*;

/// A chain of definitions, each made by `link` from a reference to the next.
fn chain(length: usize, last: &str, link: impl Fn(Value) -> Value) -> Value {
    let to = |index: usize| json!({"$ref": format!("#/$defs/{index}")});
    let mut json = in_draft(Draft::V2020, to(0));
    json["$defs"] = (0..length).map(|index| (index.to_string(), link(to(index + 1)))).collect();
    json["$defs"][length.to_string()] = json!({"type": last});
    json
}

fn nested(levels: usize, leaf: &str) -> String {
    format!("{}{leaf}{}", "[".repeat(levels), "]".repeat(levels))
}

#[test]
fn cycles_long_chains_and_exponential_expansion_are_refused() {
    for (json, part) in [
        (json!({"$ref": "#"}), "cycle"),
        (json!({"not": {"$ref": "#"}}), "cycle"),
        (json!({"oneOf": [{"$ref": "#"}, {"$ref": "#"}]}), "cycle"),
        (chain(2000, "null", |next| next), "chain of more than"),
        (chain(28, "null", |next| json!({"allOf": [next, next]})), "subschemas to one value"),
    ] {
        assert_has(refusal(&json), part);
        let stored = schema(&json);
        assert_has(stored.encode("1", None).unwrap_err(), part);
        assert!(stored.incompatibilities(&stored).is_empty());
        assert!(!stored.incompatibilities(&schema(&json!({"type": "string"}))).is_empty());
    }
}

#[test]
fn a_long_chain_of_types_fits_the_stack() {
    let link = |next| json!({"type": "object", "additionalProperties": next});
    let [old, new] = ["integer", "number"].map(|last| schema(&chain(1000, last, link)));
    assert_separates(&old, "{}", "1");
    assert!(old.incompatibilities(&old).is_empty());
    assert_eq!(new.incompatibilities(&old), [""; 0]);
    assert_has(&old.incompatibilities(&new)[0], "TYPE_NARROWED at #/.../*/*");
}

#[test]
fn exponentially_many_cases_exhaust_the_budget() {
    let [old, new] = [2, 3].map(|branches| {
        let union = |index| {
            let branch = |branch| json!({"required": [format!("{index:0200}{branch}")]});
            json!({"anyOf": (0..branches).map(branch).collect::<Value>()})
        };
        schema(&json!({"allOf": (0..30).map(union).collect::<Value>()}))
    });
    assert_has(&new.incompatibilities(&old)[0], "SCHEMA_TOO_COMPLEX");
}

#[test]
fn shared_types_are_checked_once() {
    let link = |next| json!({"anyOf": [{"items": next}, {"items": next, "minItems": 1}]});
    let [old, new] = ["integer", "number"].map(|last| schema(&chain(50, last, link)));
    assert_eq!(new.incompatibilities(&old), [""; 0]);
    assert_has(&old.incompatibilities(&new)[0], "TYPE_NARROWED");
    assert_separates(&old, &nested(50, "1"), &nested(50, "1.5"));
}

#[test]
fn the_deepest_schema_and_record_fit_the_stack() {
    let deep = (0..126).fold(json!({"type": "null"}), |inner, _| json!({"items": inner}));
    assert_eq!(schema(&deep).normalized(), deep.to_string());
    assert_separates(&schema(&deep), &nested(126, "null"), &nested(126, "1"));

    let list = json!({"type": "array", "items": {"$ref": "#"}});
    let wrapped = schema(&(0..30).fold(list, |inner, _| json!({"oneOf": [inner, false]})));
    assert_separates(&wrapped, &nested(16, ""), &nested(15, "1"));
    assert_has(wrapped.encode(&nested(17, ""), None).unwrap_err(), "more than 16 levels");
    assert!(wrapped.decode(nested(100_000, "").as_bytes()).is_ok());
}

#[test]
fn unevaluated_keywords_do_not_multiply_the_work_at_each_level() {
    let list = json!({"type": "array", "prefixItems": [{"$ref": "#"}]});
    let json = json!({"anyOf": [list, list], "unevaluatedItems": false});
    assert_separates(&schema(&in_draft(Draft::V2020, json)), &nested(100, ""), &nested(100, "1"));
}

#[test]
fn a_wide_schema_is_within_the_budget() {
    let [old, new] = ["integer", "number"].map(|name| {
        let column =
            |index| (format!("c{index}"), json!({"oneOf": [{"type": "null"}, {"type": name}]}));
        schema(&json!({"properties": (0..2000).map(column).collect::<Value>()}))
    });
    assert_eq!(new.incompatibilities(&old), [""; 0]);
    assert_eq!(old.incompatibilities(&new).len(), crate::INCOMPATIBILITIES_MAX);
}

#[test]
fn expensive_patterns_fail_quickly() {
    let text = json!("a".repeat(100) + "!");
    for pattern in ["^(a*)*\\1$", "((a{999}b){999}c){999}", &"(".repeat(4000), &"\\d".repeat(9000)]
    {
        let reader = schema(&json!({"pattern": pattern}));
        assert!(reader.encode(&text.to_string(), None).is_err());
        assert_has(&reader.incompatibilities(&schema(&json!({"const": text})))[0], "may reject");
    }
}
