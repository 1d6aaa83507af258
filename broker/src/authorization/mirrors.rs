//! What the audit log says about a change of a mirror.
//!
//! The entries follow the change's JSON, so a new kind of change is logged unless it is named as
//! bookkeeping here.

use controller::acl::{AclOperation, PatternType, Permission, ResourceType};
use controller::mirror::{Change, GroupHome, NoteChange, SourceAcl};
use serde_json::{Map, Value, json};

use crate::runtime::audit;

/// Marks an entry that the log omits if a node has sent it.
const BOOKKEEPING: &str = "bookkeeping";
/// The entries of one change. A last one counts the others.
const ENTRIES_MAX: usize = 100_000;
const CONFIGS_MAX: usize = 100;
const NAME_BYTES_MAX: usize = 256;

type Fields = Map<String, Value>;

/// Begins the record of a change that this broker makes for itself.
pub(crate) fn begin(link: &str, change: &Change) -> Option<Box<audit::Change>> {
    let mut entries = audit::is_enabled().then(|| entries(link, change))?;
    entries.retain(|it| !is_bookkeeping(it));
    Some(Box::new(audit::Change::new(None, entries)))
}

/// The entries for a request with this JSON.
pub(super) fn of_request(link: &str, json: &str) -> Vec<Value> {
    match serde_json::from_str(json) {
        Ok(change) => entries(link, &change),
        Err(_) => vec![entry(link, "unknown", Value::Null)],
    }
}

/// Whether brokers make such a change all the time, without an effect on records or access.
pub(super) fn is_bookkeeping(entry: &Value) -> bool {
    entry[BOOKKEEPING] == true
}

fn entries(link: &str, change: &Change) -> Vec<Value> {
    let mut fields = object(json!(change));
    let action = fields.remove("op").unwrap_or_default();
    let action = action.as_str().unwrap_or_default();
    let acl = |action, acl| entry(link, action, json!({"acl": acl_fields(acl)}));
    let entry = |fields: Value| entry(link, action, fields);
    let all: Box<dyn Iterator<Item = Value>> = match change {
        Change::AclChanges { create, remove, .. } => {
            let created = create.iter().map(|it| acl("create_acl", it));
            Box::new(created.chain(remove.iter().map(|it| acl("delete_acl", it))))
        }
        Change::Acls { acls } if !acls.is_empty() => {
            Box::new(acls.iter().map(|it| acl(action, it)))
        }
        Change::Notes { notes } => Box::new(notes.iter().map(|it| entry(note(it)))),
        Change::Groups { groups } => Box::new(groups.iter().map(|(group, home)| {
            let has_moved = *home == Some(GroupHome::Here);
            entry(json!({"group": group, "home": home, BOOKKEEPING: !has_moved}))
        })),
        _ => {
            let is_routine = matches!(
                change,
                Change::Outage { .. }
                    | Change::Compared { .. }
                    | Change::Awaited { .. }
                    | Change::Verified { .. }
                    | Change::Rewound { .. }
                    | Change::GroupsFollow { .. }
                    | Change::AclsCopied { .. }
                    | Change::HasSchemaIds
                    | Change::HidesOffsets
            );
            fields.insert(BOOKKEEPING.to_owned(), is_routine.into());
            Box::new(one_for_each_topic(fields).map(entry))
        }
    };
    let mut all = all.fuse();
    let mut entries = Vec::from_iter(all.by_ref().take(ENTRIES_MAX));
    let omitted = all.count();
    entries.extend((omitted > 0).then(|| entry(json!({"omitted": omitted}))));
    entries
}

/// The log cuts a long list, so each topic gets an entry. Only the first has the other fields.
fn one_for_each_topic(mut fields: Fields) -> impl Iterator<Item = Value> {
    let topics = match fields.remove("topics") {
        Some(Value::Array(topics)) if !topics.is_empty() => topics,
        _ => vec![Value::Null],
    };
    let is_routine = fields.get(BOOKKEEPING).cloned();
    topics.into_iter().map(move |topic| {
        let mut entry = Value::from(std::mem::take(&mut fields));
        (entry["topic"], entry[BOOKKEEPING]) = (topic, json!(is_routine));
        entry
    })
}

fn note(note: &NoteChange) -> Value {
    let mut fields = json!(note);
    let affects_records = note.stopped.is_some()
        || note.needs_resync
        || note.rewind_to.is_some()
        || note.is_resynced
        || note.needs_translation;
    fields[BOOKKEEPING] = (!affects_records).into();
    fields
}

fn acl_fields((kind, name, principal, host, operation, permission): &SourceAcl) -> Value {
    json!({
        "resource_type": ResourceType::from_code(*kind).name(),
        "resource_name": name,
        "pattern_type": PatternType::Literal.name(),
        "principal": principal,
        "host": host,
        "operation": AclOperation::from_code(*operation).name(),
        "permission": Permission::from_code(*permission).name(),
    })
}

fn object(value: Value) -> Fields {
    if let Value::Object(fields) = value { fields } else { Fields::new() }
}

fn entry(link: &str, action: &str, fields: Value) -> Value {
    let mut fields = object(fields);
    fields.retain(|name, value| !value.is_null() && (name != BOOKKEEPING || *value == true));
    fields.values_mut().filter_map(|it| it.get_mut("configs")).for_each(screen_configs);
    let mut entry = Value::from(fields);
    (entry["resource_type"], entry["resource_name"]) = ("MIRROR".into(), cut(link).into());
    entry["action"] = action.into();
    entry
}

/// Bounds the names, which the log does not cut, and hides what may be a secret.
fn screen_configs(configs: &mut Value) {
    let screened = object(configs.take()).into_iter().take(CONFIGS_MAX).map(|(name, value)| {
        (cut(&name).to_owned(), if audit::may_be_secret(&name) { "[hidden]".into() } else { value })
    });
    *configs = screened.collect();
}

fn cut(name: &str) -> &str {
    &name[..name.floor_char_boundary(NAME_BYTES_MAX)]
}
