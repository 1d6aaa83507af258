//! Removes from a response what two runs of one broker would not agree on: generated ids, clock
//! readings, the port, the order of sets, and the resources of other sequences.

use integration::wire::batch::now_ms;
use serde_json::Value;

use super::schema::ZERO_UUID;
use super::{int, items};

/// The start of every name that a sequence creates.
pub(crate) const NAME_PREFIX: &str = "seq-";

/// Fields that identify an element of a set.
const KEYS: [&str; 15] = [
    "Name",
    "Topic",
    "TopicName",
    "TopicId",
    "GroupId",
    "MemberId",
    "TransactionalId",
    "ResourceName",
    "Key",
    "Index",
    "Partition",
    "PartitionId",
    "PartitionIndex",
    "ProducerId",
    "FirstOffset",
];

/// Arrays whose order has a meaning.
const ORDERED: [&str; 4] = ["Records", "Headers", "Synonyms", "AcquiredRecords"];

/// Covers the delete horizon of a compacted batch, which is a day ahead.
const CLOCK_WINDOW_MS: u64 = 2 * 86_400_000;

/// The kind of generated id that a field holds.
fn id_kind(field: &str) -> Option<&'static str> {
    match field {
        "TopicId" => Some("topic"),
        "ProducerId" | "V3AndBelowProducerId" | "ProducerIdFilters" => Some("producer"),
        "MemberId" | "Leader" => Some("member"),
        "SessionId" => Some("session"),
        "ClusterId" => Some("cluster"),
        _ => None,
    }
}

struct Id {
    kind: &'static str,
    actual: Value,
    /// Such as `topic#0`. An id that the client chose is its own alias.
    alias: Value,
}

/// The ids that one broker has generated for one sequence.
pub(crate) struct Normaliser {
    prefix: String,
    port: u16,
    ids: Vec<Id>,
}

impl Normaliser {
    pub(crate) fn new(prefix: &str, port: u16) -> Self {
        let absent = [
            ("topic", ZERO_UUID.into()),
            ("producer", (-1).into()),
            ("member", "".into()),
            ("session", Value::from(0)),
        ];
        let ids = absent.map(|(kind, actual)| Id { kind, alias: actual.clone(), actual });
        Self { prefix: prefix.to_owned(), port, ids: ids.into() }
    }

    /// Replaces the aliases in a request with this broker's ids.
    pub(crate) fn resolve(&mut self, request: &mut Value) {
        visit("", request, &mut |field, value| {
            let Some(kind) = id_kind(field) else { return };
            match self.ids.iter().find(|id| id.kind == kind && id.alias == *value) {
                Some(id) => *value = id.actual.clone(),
                None => self.ids.push(Id { kind, actual: value.clone(), alias: value.clone() }),
            }
        });
    }

    pub(crate) fn normalise(&mut self, api: &str, response: &mut Value) {
        if let ("Fetch", Some(Value::Array(topics))) = (api, response.get_mut("Responses")) {
            merge_topics(topics);
        }
        // The placeholder of a failed description is also the first id that Kafka issues.
        let states = response.get_mut("TransactionStates").and_then(Value::as_array_mut);
        for state in states.into_iter().flatten() {
            if state["ErrorCode"].as_i64().is_some_and(|code| code != 0) && state["ProducerId"] == 0
            {
                state["ProducerId"] = Value::Null;
            }
        }
        self.sort("", response);
        let now = now_ms();
        visit("", response, &mut |field, value| {
            if let Some(kind) = id_kind(field) {
                *value = self.alias(kind, value).cloned().unwrap_or_else(|| self.add(kind, value));
            } else if let Some(number) = value.as_i64() {
                *value = match field {
                    "Port" if number == i64::from(self.port) => "<port>".into(),
                    "ThrottleTimeMs" if number > 0 => "<throttled>".into(),
                    _ if number.abs_diff(now) < CLOCK_WINDOW_MS => "<clock>".into(),
                    _ => return,
                };
            }
        });
    }

    fn alias(&self, kind: &str, actual: &Value) -> Option<&Value> {
        self.ids.iter().find(|id| id.kind == kind && id.actual == *actual).map(|id| &id.alias)
    }

    fn add(&mut self, kind: &'static str, actual: &Value) -> Value {
        let count = self.ids.iter().filter(|id| id.kind == kind && id.alias != id.actual).count();
        let alias = Value::from(format!("{kind}#{count}"));
        self.ids.push(Id { kind, actual: actual.clone(), alias: alias.clone() });
        alias
    }

    /// Sorts sets before new ids get aliases, so that both brokers number them in the same order.
    fn sort(&self, field: &str, value: &mut Value) {
        match value {
            Value::Object(fields) => fields.iter_mut().for_each(|(name, it)| self.sort(name, it)),
            Value::Array(items) if !ORDERED.contains(&field) => {
                items.retain(|item| !self.is_foreign(item));
                items.iter_mut().for_each(|item| self.sort(field, item));
                if items.len() > 1 {
                    let mut keyed: Vec<_> = items.drain(..).map(|it| (self.key(&it), it)).collect();
                    keyed.sort_by(|(a_key, a), (b_key, b)| {
                        a_key.cmp(b_key).then_with(|| self.text("", a).cmp(&self.text("", b)))
                    });
                    items.extend(keyed.into_iter().map(|(_, item)| item));
                }
            }
            _ => {}
        }
    }

    fn key(&self, item: &Value) -> Vec<String> {
        key_fields(item).map(|(name, value)| self.text(name, value)).collect()
    }

    /// A rendering that does not depend on generated ids.
    fn text(&self, field: &str, value: &Value) -> String {
        if let (None, Value::String(text)) = (id_kind(field), value) {
            return text.clone();
        }
        let mut copy = value.clone();
        visit(field, &mut copy, &mut |field, value| {
            if let Some(kind) = id_kind(field) {
                *value = self.alias(kind, value).cloned().unwrap_or_default();
            }
        });
        copy.to_string()
    }

    fn is_foreign(&self, item: &Value) -> bool {
        let mut texts = item.as_object().into_iter().flatten().filter_map(|(_, it)| it.as_str());
        texts.any(|name| name.starts_with(NAME_PREFIX) && !name.starts_with(&self.prefix))
    }
}

/// The fields that identify `item` in its array.
pub(crate) fn key_fields(item: &Value) -> impl Iterator<Item = (&String, &Value)> {
    item.as_object().into_iter().flatten().filter(|(name, _)| KEYS.contains(&name.as_str()))
}

/// A Fetch response repeats a topic whose partitions are not adjacent in the session's order.
fn merge_topics(topics: &mut Vec<Value>) {
    for topic in std::mem::take(topics) {
        let earlier = topics.iter_mut().find(|other| key_fields(other).eq(key_fields(&topic)));
        match earlier.and_then(|earlier| earlier["Partitions"].as_array_mut()) {
            Some(partitions) => partitions.extend_from_slice(items(&topic["Partitions"])),
            None => topics.push(topic),
        }
    }
}

/// Narrows two intended differences of Fetch responses to the requests in which they may occur.
///
/// Kafka lists aborted transactions beyond the returned records, depending on its offset index.
/// Kelda may list those too, but others only if `MaxBytes` cut the records after they were read.
pub(crate) fn align_fetch(request: &Value, kafka: &mut Value, kelda: &mut Value) {
    fn partitions(response: &mut Value) -> impl Iterator<Item = &mut Value> {
        let topics =
            response.get_mut("Responses").and_then(Value::as_array_mut).into_iter().flatten();
        topics.filter_map(|topic| topic["Partitions"].as_array_mut()).flatten()
    }
    let may_be_cut = request["MaxBytes"].as_i64().is_some_and(|limit| limit < 1 << 16);
    let has_session = request["SessionId"].is_string();
    // Kelda has Kafka 4.4.1's fix "Don't keep fetch sessions with unauthorized or unknown partitions".
    let is_unknown = partitions(kelda).any(|it| it["ErrorCode"] == 3 || it["ErrorCode"] == 100);
    if has_session && is_unknown && kelda["SessionId"] == 0 {
        kelda["SessionId"] = kafka["SessionId"].clone();
    }
    for (kafka, kelda) in partitions(kafka).zip(partitions(kelda)) {
        if !has_session && kafka["ErrorCode"] != kelda["ErrorCode"] && kelda["ErrorCode"] == 100 {
            kelda["ErrorCode"] = "100 without a session".into();
        }
        let last = items(&kafka["Records"]).last().map_or(-1, |it| int(&it["BaseOffset"]));
        let listed = items(&kafka["AbortedTransactions"]).to_vec();
        for aborted in
            [kafka, kelda].into_iter().filter_map(|it| it["AbortedTransactions"].as_array_mut())
        {
            aborted.retain(|it| {
                int(&it["FirstOffset"]) <= last || !(may_be_cut || listed.contains(it))
            });
        }
    }
}

/// Calls `action` with every non-null scalar and the name of its field.
pub(crate) fn visit(field: &str, value: &mut Value, action: &mut dyn FnMut(&str, &mut Value)) {
    match value {
        Value::Null => {}
        Value::Object(fields) => fields.iter_mut().for_each(|(name, it)| visit(name, it, action)),
        Value::Array(items) => items.iter_mut().for_each(|item| visit(field, item, action)),
        _ => action(field, value),
    }
}
