//! The metadata and rules of a data contract. The registry stores them, and clients apply them.

use serde_json::Value;

use crate::record::{Object, Packed};
use crate::state::CONTRACT_FIELDS;

/// The size of a config, of metadata and of a rule set.
pub(super) const BYTES_MAX: usize = 64 << 10;
/// For each contract field, the configs that come before and after a schema's own value.
pub(super) const CONFIGS: [[&str; 2]; 2] =
    [["defaultMetadata", "overrideMetadata"], ["defaultRuleSet", "overrideRuleSet"]];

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
    Packed::new(fields.collect())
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
