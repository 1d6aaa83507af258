//! Examples of the compatibility rules.

use super::*;

#[test]
fn loosening_is_accepted_and_tightening_names_its_rule() {
    for example in include_str!("rules.txt").split("\n\n").skip(1) {
        let lines: Vec<_> = example.lines().collect();
        let [tight, loose] =
            [0, 1].map(|at| schema(&in_draft(Draft::V2020, lines[at].parse().unwrap())));
        assert_eq!(loose.incompatibilities(&tight), [""; 0], "{example}");
        match (tight.incompatibilities(&loose).as_slice(), lines[2]) {
            ([], "=") => {}
            ([first, ..], start) if first.starts_with(start) => {}
            (found, _) => panic!("{example}\n{found:#?}"),
        }
    }
}

#[test]
fn a_large_discriminated_union_may_gain_a_branch_and_widen_all_others() {
    let events = |count: usize, amount: &str| {
        let event = |tag| {
            let properties = json!({"tag": {"const": tag}, "amount": {"type": amount}});
            json!({"type": "object", "properties": properties, "required": ["amount", "tag"]})
        };
        schema(&json!({"oneOf": (0..count).map(event).collect::<Value>()}))
    };
    assert_eq!(events(41, "number").incompatibilities(&events(40, "integer")), [""; 0]);
    assert_has(&events(2, "number").incompatibilities(&events(3, "number"))[0], "UNION_NARROWED");
    let narrowed = events(3, "integer").incompatibilities(&events(3, "number"));
    assert_has(&narrowed[0], "TYPE_NARROWED at #/amount");
}

#[test]
fn contains_evaluates_items_only_since_draft_2020() {
    let json = json!({"contains": {"const": 1}, "unevaluatedItems": false});
    let [old, new] =
        [Draft::V2019, Draft::V2020].map(|draft| schema(&in_draft(draft, json.clone())));
    assert!(old.encode("[1]", None).is_err() && new.encode("[1]", None).is_ok());
    assert!(!old.incompatibilities(&new).is_empty());
}

#[test]
fn a_proof_that_assumed_a_failed_goal_is_discarded() {
    let version = |leaf: &str| {
        let [a, b] = ["a", "b"].map(|name| json!({"$ref": format!("#/$defs/{name}")}));
        schema(&json!({
            "properties": {"first": a, "second": b},
            "$defs": {"a": {"properties": {"b": b, "z": {"type": leaf}}}, "b": {"items": a}},
        }))
    };
    assert_has(version("integer").incompatibilities(&version("number")).concat(), "#/second/*/z");
}
