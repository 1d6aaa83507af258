//! What a schema id stands for, and the GUID of that.

use std::collections::BTreeSet;
use std::sync::OnceLock;

use kelda_serdes::{Format, Guid};
use md5::{Digest, Md5};
use serde_json::Value;

use crate::record::{Packed, Reference};

/// The fields of a data contract. They distinguish schemas, as the text does.
pub(crate) const CONTRACT_FIELDS: [&str; 2] = ["metadata", "ruleSet"];

// The members that clients know, in the order of the digest.
pub(crate) const METADATA_MEMBERS: [&str; 3] = ["tags", "properties", "sensitive"];
pub(crate) const RULE_LISTS: [&str; 3] = ["migrationRules", "domainRules", "encodingRules"];
pub(crate) const RULE_MEMBERS: [&str; 10] =
    ["name", "doc", "kind", "mode", "type", "tags", "params", "expr", "onSuccess", "onFailure"];

#[derive(Debug)]
pub(crate) struct Content {
    pub(crate) format: Format,
    pub(crate) text: Box<str>,
    pub(crate) references: Box<[Reference]>,
    pub(crate) contract: Packed,
    pub(crate) guid: Guid,
    /// Its record has no GUID, so Kelda 0.3.0 or another registry has printed the text.
    pub(crate) is_inherited: bool,
    /// The hash of the schema's identity, once a lookup has parsed it.
    pub(crate) identity_hash: OnceLock<u64>,
    /// The same for its identity with the references inlined, if it has one.
    pub(crate) inlined_hash: OnceLock<Option<u64>>,
    /// The text to serve in place of a misprinted one.
    pub(crate) repair: OnceLock<Option<Box<str>>>,
}

impl Content {
    pub(crate) fn new(
        format: Format,
        text: Box<str>,
        references: Box<[Reference]>,
        contract: Packed,
    ) -> Self {
        let mut digest = Md5::new_with_prefix(text.as_bytes());
        for Reference { name, subject, version } in &references {
            [name.as_bytes(), subject.as_bytes(), &version.to_be_bytes()]
                .into_iter()
                .for_each(|it| digest.update(it));
        }
        add_contract(&mut digest, &Value::Object(contract.unpack()));
        let (guid, identity_hash) = (Guid::new(digest.finalize().into()), OnceLock::new());
        let repair = OnceLock::new();
        Self {
            format,
            text,
            references,
            contract,
            guid,
            is_inherited: false,
            identity_hash,
            inlined_hash: OnceLock::new(),
            repair,
        }
    }
}

impl PartialEq for Content {
    fn eq(&self, other: &Self) -> bool {
        (self.format, &self.text, &self.references, &self.contract)
            == (other.format, &other.text, &other.references, &other.contract)
    }
}

/// Records in use name their schema by the digest that Confluent's registry gave it, so the order of
/// the fields is fixed.
fn add_contract(digest: &mut Md5, contract: &Value) {
    let [metadata, rule_set] = CONTRACT_FIELDS.map(|name| &contract[name]);
    if metadata.is_object() {
        digest.update([1]);
        METADATA_MEMBERS.into_iter().for_each(|it| add(digest, &metadata[it]));
    }
    if rule_set.is_object() {
        digest.update([1]);
        let lists = RULE_LISTS.map(|it| rule_set[it].as_array());
        for rule in lists.into_iter().flatten().flatten() {
            RULE_MEMBERS.into_iter().for_each(|name| add(digest, &rule[name]));
            digest.update(if rule["disabled"] == true { &[1][..] } else { &[] });
        }
        add(digest, &rule_set["enableAt"]);
    }
}

/// Adds a text, a sorted set of texts, or the sorted members of an object.
fn add(digest: &mut Md5, value: &Value) {
    match value {
        Value::Null => {}
        Value::String(text) => digest.update(text),
        Value::Array(items) => {
            BTreeSet::from_iter(items.iter().filter_map(Value::as_str))
                .into_iter()
                .for_each(|it| digest.update(it));
        }
        Value::Object(members) => {
            for name in BTreeSet::from_iter(members.keys()) {
                digest.update(name);
                add(digest, &members[name]);
            }
        }
        other => digest.update(other.to_string()),
    }
}
