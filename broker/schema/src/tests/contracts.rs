//! Metadata and rule sets that clients cannot use, and those that are stored already.

use serde_json::{Value, json};

use super::{Registry, record, with};
use crate::record::{Key, KeyType};

fn rules(mode: &str) -> Value {
    json!({"domainRules": [{"name": "r", "kind": "CONDITION", "mode": mode, "type": "CEL"}]})
}

#[test]
fn a_stored_mistyped_rule_keeps_its_id_and_is_not_inherited() {
    let (mut it, mistyped) =
        (Registry::default(), with(record("a"), "ruleSet", rules("WRITE_READ")));
    it.store("s", 1, with(mistyped.clone(), "id", 7));
    assert_eq!(it.send("GET /schemas/ids/7")["ruleSet"], rules("WRITE_READ"));
    for body in [&mistyped, &record("a")] {
        assert_eq!(it.register("s", body), 7);
        assert_eq!(it.call("POST /subjects/s", body)["id"], 7);
    }
    assert_eq!(it.register("t", &mistyped), 400);
    assert_eq!(it.call("POST /subjects/s", &with(record("a"), "ruleSet", rules("read"))), 400);
    assert_eq!(it.call("POST /compatibility/subjects/s/versions", &record("a b?")), 42_210);
    assert_eq!(it.register("s", &record("a b?")), 42_210);
    assert_eq!(it.register("s", &json!({"ruleSet": rules("WRITEREAD")})), 8);
    let next = it.call("POST /subjects/s/versions", &record("a b?"));
    assert_eq!((&next["id"], &next["ruleSet"]), (&json!(9), &rules("WRITEREAD")));
}

#[test]
fn an_empty_field_replaces_an_unusable_one() {
    for (name, stored) in [("ruleSet", rules("read")), ("metadata", json!({"tags": {"a": null}}))] {
        let mut it = Registry::default();
        it.store("s", 1, with(with(record("a"), name, stored), "id", 1));
        assert_eq!(it.register("s", &record("a b?")), 42_210);
        assert_eq!(it.register("s", &json!({name: {}})), 2);
        assert_eq!(it.register("s", &record("a b?")), 3);
    }
}

#[test]
fn a_stored_mistyped_config_stops_only_new_versions() {
    for name in ["defaultRuleSet", "overrideRuleSet"] {
        let mut it = Registry::default();
        it.register("s", &record("a"));
        let config = json!({name: rules("write"), "validateNewSchemas": false}).to_string();
        it.append((Key::bytes(KeyType::Config, "", None), Some(config.into()))).unwrap();
        assert_eq!(it.call("POST /subjects/s", &record("a"))["id"], 1);
        assert_eq!(it.register("s", &record("a b?")), 42_210);
        assert_eq!(it.call("PUT /config", &json!({"normalize": true}))["normalize"], true);
        it.call("PUT /config", &json!({name: null}));
        assert_eq!(it.register("s", &record("a b?")), 2);
    }
}

#[test]
fn values_get_the_types_that_clients_parse_and_stored_ones_are_still_found() {
    let rule = |mode: Value, disabled: Value, params: Value| json!({"domainRules": [{"type": "CEL", "mode": mode, "disabled": disabled, "params": params}]});
    let loose = rule(3.into(), "true".into(), json!({"a": 1, "b": null}));
    let typed = rule("WRITE".into(), true.into(), json!({"a": "1"}));
    let (mut it, body) = (Registry::default(), with(record("a"), "ruleSet", loose.clone()));
    it.store("old", 1, with(body.clone(), "id", 1));
    assert_eq!(it.register("old", &body), 1);
    assert_eq!(it.send("GET /schemas/ids/1")["ruleSet"], loose);
    assert_eq!(it.call("POST /subjects/old/versions", &record("a b?"))["ruleSet"], typed);
    assert_eq!(it.call("POST /subjects/new/versions", &body)["ruleSet"], typed);
    assert_eq!(it.call("PUT /config", &json!({"defaultRuleSet": loose}))["defaultRuleSet"], typed);
}

#[test]
fn a_misspelled_member_does_not_take_the_guid_of_its_correction() {
    let mut mistyped = rules("WRITE");
    mistyped["domainRules"][0]["onfailure"] = "DLQ".into();
    for (name, wrong, right) in [
        ("ruleSet", mistyped, rules("WRITE")),
        ("ruleSet", json!({"domainrules": [1]}), json!({})),
        ("metadata", json!({"propertes": {"owner": "a"}}), json!({})),
    ] {
        let mut it = Registry::default();
        assert_eq!(it.register("s", &with(record("a"), name, wrong)), 1);
        assert_eq!(it.register("t", &with(record("a"), name, right)), 2, "{name}");
    }
}

#[test]
fn a_stored_faulty_schema_passes_a_check_and_can_get_another_contract() {
    let text = r#"{"type":"record","name":"R","namespace":"web-shop","fields":[]}"#;
    let (mut it, plain) = (Registry::default(), json!({"schema": text}));
    let mistyped = with(plain.clone(), "ruleSet", rules("read"));
    it.store("s", 1, with(mistyped.clone(), "id", 1));
    for body in [&plain, &mistyped] {
        assert_eq!(it.call("POST /compatibility/subjects/s/versions", body)["is_compatible"], true);
    }
    assert_eq!(it.register("s", &json!({"ruleSet": {}})), 2);
    it.call("PUT /config/s", &json!({"defaultMetadata": {"properties": {"owner": "a"}}}));
    assert_eq!(it.register("s", &plain), 3);
    assert_eq!(it.register("t", &plain), 42_201);
}
