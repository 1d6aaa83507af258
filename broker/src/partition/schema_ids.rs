//! Rejects produced records whose schema id is not registered for their topic's subject.
//!
//! A core remembers the ids that the registry has confirmed, and compares them while it validates
//! a batch. Any other batch waits in the append queue: the pool collects its ids, and the registry
//! decides. Arrays of two hold the key's and the value's part.

use std::cell::RefCell;
use std::collections::BTreeSet;

use bytes::Bytes;
use controller::image::configs::ConfigMap;
use protocol_compat::ErrorCode;
use protocol_compat::batch::produce::{CheckedBatch, ProduceRules, check, check_accepting};
use protocol_compat::batch::{BatchError, RecordError, RecordRef};
use protocol_compat::system_topics::{SCHEMAS, TopicRules};

use super::Topic;
use crate::core::Core;

const FIELDS: [&str; 2] = ["key", "value"];
const CONFIGS: [&str; 2] = ["confluent.key.schema.validation", "confluent.value.schema.validation"];
/// Different ids in one batch, and ids that a core remembers for one subject.
const IDS_MAX: usize = 1_024;

#[inline]
fn id_of(data: &[u8]) -> Option<i32> {
    match *data {
        [0, a, b, c, d, ..] => Some(i32::from_be_bytes([a, b, c, d])),
        _ => None,
    }
}

/// Keeps the search out of the loop over a batch's records.
#[cold]
#[inline(never)]
fn is_among(ids: &[i32], id: i32) -> bool {
    ids.contains(&id)
}

fn invalid(batch_index: i32, message: String) -> BatchError {
    let record_errors = vec![RecordError { batch_index, message: Some(message.clone()) }];
    BatchError { code: ErrorCode::InvalidRecord, message, record_errors }
}

#[derive(Debug, Default)]
struct Confirmed {
    is_validated: [bool; 2],
    /// The registry's generation when it confirmed the ids.
    generation: u64,
    /// The latest confirmation comes first.
    ids: [Vec<i32>; 2],
}

/// The validation of one topic on one core. `None` if the topic has none.
#[derive(Debug, Default)]
pub(crate) struct SchemaIds(RefCell<Option<Box<Confirmed>>>);

impl SchemaIds {
    pub(crate) fn configure(&self, rules: &TopicRules, overrides: Option<&ConfigMap>) {
        let is_own = rules.owner.is_some();
        let is_validated = CONFIGS.map(|name| {
            let value = overrides.and_then(|it| it.get(name));
            !is_own && value.is_some_and(|it| it.trim().eq_ignore_ascii_case("true"))
        });
        let new = || Box::new(Confirmed { is_validated, ..Confirmed::default() });
        self.0.replace(is_validated.contains(&true).then(new));
    }

    /// Validates a batch, and leaves it unfinished unless all of its ids are confirmed.
    pub(crate) fn check(
        &self,
        core: &Core,
        records: Bytes,
        rules: &ProduceRules,
    ) -> Result<CheckedBatch, BatchError> {
        let (confirmed, unpacker) = (self.0.borrow(), &mut *core.unpacker.borrow_mut());
        let Some(confirmed) = &*confirmed else { return check(records, rules, unpacker) };
        let registry = core.shared.schemas.as_ref();
        let is_current = registry.is_some_and(|it| it.generation() == confirmed.generation);
        let [keys, values] = [0, 1].map(|field| {
            let ids = if is_current { confirmed.ids[field].as_slice() } else { &[] };
            confirmed.is_validated[field].then_some(ids)
        });
        let accepts = |ids: Option<&[i32]>, data: Option<&[u8]>| {
            ids.zip(data).is_none_or(|(ids, data)| {
                id_of(data).is_some_and(|id| ids.first() == Some(&id) || is_among(ids, id))
            })
        };
        check_accepting(records, rules, unpacker, move |key, value| {
            accepts(keys, key) && accepts(values, value)
        })
    }

    pub(super) fn to_collect(&self) -> UsedIds {
        let is_validated = self.0.borrow().as_ref().map(|it| it.is_validated).unwrap_or_default();
        UsedIds { is_validated, first_uses: Vec::new() }
    }

    fn confirm(&self, generation: u64, uses: &[Use]) {
        let Some(confirmed) = &mut *self.0.borrow_mut() else { return };
        if confirmed.generation != generation {
            (confirmed.generation, confirmed.ids) = (generation, Default::default());
        }
        for Use { field, id, .. } in uses {
            let ids = &mut confirmed.ids[*field];
            if !ids.contains(id) {
                ids.insert(0, *id);
                ids.truncate(IDS_MAX);
            }
        }
    }
}

#[derive(Clone, Copy, Debug)]
struct Use {
    field: usize,
    id: i32,
    record: i32,
}

/// The ids of one batch.
#[derive(Clone, Debug)]
pub(super) struct UsedIds {
    is_validated: [bool; 2],
    first_uses: Vec<Use>,
}

impl UsedIds {
    pub(super) fn is_wanted(&self) -> bool {
        self.is_validated.contains(&true)
    }

    pub(super) fn collect(&mut self, mut records: &[u8]) -> Result<(), BatchError> {
        let (mut seen, mut previous) = (BTreeSet::new(), [None; 2]);
        while self.is_wanted() && !records.is_empty() {
            let RecordRef { offset_delta: record, key, value, .. } = RecordRef::take(&mut records)?;
            for (field, data) in [key, value].into_iter().enumerate() {
                let Some(data) = data.filter(|_| self.is_validated[field]) else { continue };
                let Some(id) = id_of(data) else {
                    let (field, config) = (FIELDS[field], CONFIGS[field]);
                    return Err(invalid(
                        record,
                        format!(
                            "The {field} does not start with a schema id, which {config} requires"
                        ),
                    ));
                };
                if previous[field].replace(id) != Some(id) && seen.insert((field, id)) {
                    self.first_uses.push(Use { field, id, record });
                }
            }
            if seen.len() > IDS_MAX {
                return Err(invalid(
                    record,
                    format!("The batch has more than {IDS_MAX} schema ids"),
                ));
            }
        }
        Ok(())
    }

    /// Asks the registry. The error is retriable if the registry cannot tell.
    pub(super) async fn verify(&self, core: &Core, topic: &Topic) -> Result<(), BatchError> {
        let Some(first) = self.first_uses.first() else { return Ok(()) };
        let Some(registry) = &core.shared.schemas else {
            let (config, node) = (CONFIGS[first.field], core.shared.node_id());
            return Err(invalid(
                first.record,
                format!("{config} needs kelda.schema.registry.listener on broker {node}"),
            ));
        };
        let subjects = FIELDS.map(|field| format!("{}-{field}", topic.name));
        let generation = registry.generation();
        let missing = |state: &kelda_schema::State| {
            self.first_uses.iter().find(|it| !state.has_id(&subjects[it.field], it.id))
        };
        match registry.find_missing(missing).await {
            Ok(None) => {
                topic.schema_ids.confirm(generation, &self.first_uses);
                Ok(())
            }
            Ok(Some(Use { field, id, record })) => Err(invalid(
                *record,
                format!("Schema id {id} is not registered for subject {}", subjects[*field]),
            )),
            Err(code) => {
                let message = format!(
                    "Schema ids cannot be validated: reading {} failed with {}",
                    SCHEMAS.name,
                    code.name()
                );
                Err(BatchError::new(ErrorCode::NotEnoughReplicas, message))
            }
        }
    }
}
