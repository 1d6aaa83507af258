//! The metadata and rules of a data contract. The registry stores them, and clients apply them.

use serde_json::{Value, json};

use super::readable;
use crate::content::{CONTRACT_FIELDS, METADATA_MEMBERS, RULE_LISTS, RULE_MEMBERS};
use crate::error::{Result, failure};
use crate::record::{Object, Packed};

/// The size of a config, of metadata and of a rule set.
pub(crate) const BYTES_MAX: usize = 64 << 10;
/// For each contract field, the configs that come before and after a schema's own value.
pub(super) const CONFIGS: [[&str; 2]; 2] =
    [["defaultMetadata", "overrideMetadata"], ["defaultRuleSet", "overrideRuleSet"]];

/// The metadata property that holds the number of its version.
pub(super) const VERSION: &str = "confluent:version";
/// The one that lists the names which no field may have.
pub(super) const RESERVED: &str = "confluent:reserved";

/// Whether this has the structure of metadata or a rule set. That suffices for a stored one, and a
/// new one must pass [`check`].
pub(super) fn is_well_formed(value: &Value) -> bool {
    type Test = fn(&Value) -> bool;
    fn is_scalar(it: &Value) -> bool {
        !it.is_object() && !it.is_array()
    }
    fn is_list(it: &Value) -> bool {
        it.is_null() || it.as_array().is_some_and(|it| it.iter().all(is_scalar))
    }
    fn is_map(it: &Value, test: Test) -> bool {
        it.is_null() || it.as_object().is_some_and(|it| it.values().all(test))
    }
    let is_rule =
        |it: &Value| it.is_object() && is_list(&it["tags"]) && is_map(&it["params"], is_scalar);
    let are_rules =
        |it: &Value| it.is_null() || it.as_array().is_some_and(|it| it.iter().all(is_rule));
    value.is_object()
        && is_map(&value["tags"], is_list)
        && is_map(&value["properties"], is_scalar)
        && is_list(&value["sensitive"])
        && RULE_LISTS.iter().all(|it| are_rules(&value[it]))
}

/// Converts what can be converted. A fault is no error here, because a stored contract may have it.
fn converted(mut contract: Object) -> Object {
    contract.iter_mut().for_each(|(name, it)| drop(readable::convert(name, it)));
    contract
}

/// Rejects the fields of a request if clients could not use them.
pub(super) fn check(given: &Object) -> Result<()> {
    given.iter().try_for_each(|(name, it)| Ok(readable::convert(name, &mut it.clone())?))
}

/// Rejects the contract of a new version, also for what it has from the config or the latest version.
pub(super) fn check_completed(given: &Object, contract: &Packed, config: &Object) -> Result<()> {
    check(given)?;
    for (name, configs) in CONTRACT_FIELDS.into_iter().zip(CONFIGS) {
        let fault =
            |name, value: Option<&Value>| readable::convert(name, &mut value?.clone()).err();
        let Some(own) = fault(name, contract.unpack().get(name)) else { continue };
        return Err(match configs.into_iter().find_map(|it| fault(it, config.get(it))) {
            Some(fault) => failure!(
                INVALID_CONTRACT,
                "A new version would get a config that clients cannot use: {fault}. Correct the config"
            ),
            None => failure!(
                INVALID_CONTRACT,
                "A new version would inherit what clients cannot use from the latest: {own}. \
                 Register it with a corrected \"{name}\", or with {{}} for none"
            ),
        });
    }
    Ok(())
}

pub(super) fn property(contract: &Packed, name: &str) -> Option<Value> {
    converted(contract.unpack()).get("metadata")?.get("properties")?.get(name).cloned()
}

pub(super) fn version(contract: &Packed) -> Option<i32> {
    let value = property(contract, VERSION)?;
    value.as_str().map_or_else(|| value.to_string(), str::to_owned).parse().ok()
}

pub(super) fn with_version(contract: &Packed, number: i32) -> Packed {
    let mut contract = contract.unpack();
    let numbered = json!({"properties": {VERSION: number.to_string()}});
    merge(contract.entry("metadata").or_insert(Value::Null), &numbered);
    Packed::new(contract)
}

/// Without the version and without empty parts, which do not distinguish two contracts.
pub(super) fn comparable(contract: &Packed) -> Object {
    let mut contract = converted(contract.unpack());
    let properties = contract.get_mut("metadata").and_then(|it| it.get_mut("properties"));
    properties.and_then(Value::as_object_mut).map(|it| it.remove(VERSION));
    let is_empty = |it: &Value| it.is_null() || *it == json!({}) || *it == json!([]);
    for part in contract.values_mut().filter_map(Value::as_object_mut) {
        part.retain(|_, it| !is_empty(it));
    }
    contract.retain(|name, it| name != "metadata" || !is_empty(it));
    contract
}

/// As [`comparable`], without the unknown members, which neither clients nor the GUID cover.
pub(super) fn digested(contract: &Packed) -> Object {
    let mut contract = comparable(contract);
    for (field, part) in contract.iter_mut().filter_map(|it| Some((it.0, it.1.as_object_mut()?))) {
        part.retain(|name, _| match field.as_str() {
            "metadata" => METADATA_MEMBERS.contains(&name.as_str()),
            _ => RULE_LISTS.contains(&name.as_str()) || name == "enableAt",
        });
        let rules = part.values_mut().filter_map(Value::as_array_mut).flatten();
        for rule in rules.filter_map(Value::as_object_mut) {
            rule.retain(|name, _| RULE_MEMBERS.contains(&name.as_str()) || name == "disabled");
        }
    }
    contract.retain(|name, it| name != "metadata" || *it != json!({}));
    contract
}

/// The contract of a new version. A field that is not `given` stays as in `previous`.
pub(super) fn complete(given: &Object, previous: &Packed, config: &Object) -> Packed {
    let previous = previous.unpack();
    let fields = CONTRACT_FIELDS.into_iter().zip(CONFIGS).map(|(name, [before, after])| {
        let own = given.get(name).or_else(|| previous.get(name));
        let mut value = Value::Null;
        for layer in [config.get(before), own, config.get(after)].into_iter().flatten() {
            merge(&mut value, layer);
        }
        (name.to_owned(), value)
    });
    Packed::new(converted(fields.collect()))
}

/// Merges objects by key, and arrays by the items' names or values.
fn merge(base: &mut Value, layer: &Value) {
    match (base, layer) {
        (_, Value::Null) => {}
        (Value::Object(base), Value::Object(layer)) => {
            layer.iter().for_each(|(key, it)| merge(base.entry(key).or_insert(Value::Null), it));
        }
        (Value::Array(base), Value::Array(layer)) => {
            let name = |item: &Value| item.get("name").unwrap_or(item).to_string();
            let replaced = std::collections::BTreeSet::from_iter(layer.iter().map(name));
            base.retain(|item| !replaced.contains(&name(item)));
            base.extend(layer.iter().cloned());
        }
        (base, layer) => base.clone_from(layer),
    }
}
