//! Produces one record.

use controller::acl::AclOperation;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::{ApiKey, ProduceRequest, TopicName};
use kelda_client::client::text;
use kelda_client::clock::wall_clock;
use kelda_client::encoding::Encoding;
use kelda_client::producer::ALL as ALL_REPLICAS;
use kelda_client::refusal::check;
use kelda_client::registry::Side;
use maud::{Markup, html};
use protocol_compat::batch::{BatchBuilder, BatchOptions, NewRecord};
use protocol_compat::hashing::partition_for_key;
use protocol_compat::{ErrorCode, system_topics};

use super::topics::{selected, subject};
use super::{Action, Plan, Planned, TIMEOUT_MS, pairs, required};
use crate::html::{self, record_path};
use crate::pages::{Visit, records};
use crate::problem::Problem;
use crate::query::Query;
use crate::tickets::Done;
use crate::{Permission, form, registry};

pub(super) const ALL: &[Action] = &[Action {
    path: "topic/produce",
    title: "Produce record",
    subjects: &["topic"],
    origin: |input| html::topic_path(input.get("topic"), "/records"),
    permit: |visit, input| {
        visit.require(Permission::Topic(
            ApiKey::Produce,
            AclOperation::Write,
            required(input, "topic")?,
        ))
    },
    form: Some(fields),
    plan: produce,
    done: "The record is committed.",
}];

fn fields(visit: &mut Visit, input: &Query) -> Result<Markup, Problem> {
    let (topic, _) = subject(visit, input)?;
    let registry = visit.registry.as_ref().map(|it| registry::open(it, registry::WAIT_MAX));
    let format = |side: Side, label| {
        let has_subject = registry
            .as_ref()
            .is_some_and(|it| it.version(&side.subject(topic), None, false).is_ok());
        let mut options = records::FORMATS.to_vec();
        // The first option is the default.
        options.sort_by_key(|(name, _)| !(has_subject && *name == "schema"));
        form::choice(input, records::format_parameter(side), label, &options)
    };
    Ok(html! {
        (form::row(&html! { (form::text(input, "key", "Key", "Empty: a null key")) (format(Side::Key, "Key format")) }))
        (form::area(input, "value", "Value", "With a schema, enter JSON. The latest version of the topic's subject encodes it.", 8))
        (form::row(&html! {
            (format(Side::Value, "Value format"))
            (form::text(input, "partition", "Partition", "Empty: by the key's hash, as in the Java client"))
        }))
        (html::checkbox(input, "tombstone", "Null value (a tombstone)"))
        (form::area(input, "headers", "Headers", "One on each line, such as `source=console`", 2))
    })
}

fn encode(visit: &Visit, input: &Query, topic: &str, side: Side) -> Result<Vec<u8>, Problem> {
    let invalid = |reason: String| Problem::invalid(format!("Invalid {}: {reason}", side.name()));
    // Browsers send every line ending as CRLF.
    let text = input.get(side.name()).replace("\r\n", "\n");
    match records::format_of(input, side)?.unwrap_or(Encoding::Text) {
        Encoding::Schema => {
            let source = visit
                .registry
                .as_ref()
                .ok_or_else(|| invalid("there is no schema registry".into()))?;
            let (mut registry, subject) =
                (registry::open(source, registry::WAIT_MAX), side.subject(topic));
            let id = registry.version(&subject, None, false)?.id;
            registry
                .encoder(id, Some(&subject), None)?
                .encode(&text)
                .map_err(|it| invalid(it.to_string()))
        }
        encoding => encoding.parse(&text).map_err(invalid),
    }
}

fn produce<'a>(visit: &mut Visit, input: &'a Query) -> Planned<'a> {
    let (topic, partitions) = subject(visit, input)?;
    if system_topics::rules(topic).owner.is_some() {
        return Err(Problem::invalid("This is a system topic: only brokers write to it."));
    }
    let is_tombstone = !input.get("tombstone").is_empty();
    if is_tombstone && !input.get("value").is_empty() {
        return Err(Problem::invalid("A tombstone has no value: clear one of the two."));
    }
    let key = (!input.get("key").is_empty())
        .then(|| encode(visit, input, topic, Side::Key))
        .transpose()?;
    let value = (!is_tombstone).then(|| encode(visit, input, topic, Side::Value)).transpose()?;
    let headers = pairs(input, "headers")?
        .into_iter()
        .map(|(name, it)| (name.as_bytes(), Some(it.as_bytes())));
    let (now, candidates) = (wall_clock(), Vec::from_iter(selected(input, &partitions)?));
    let count = i32::try_from(candidates.len()).unwrap_or(i32::MAX);
    let at = key.as_deref().and_then(|key| partition_for_key(key, count)).map_or(now.0, i64::from);
    let partition = candidates[usize::try_from(at).unwrap_or(0) % candidates.len()].1;
    let record = NewRecord {
        timestamp: now,
        key: key.as_deref(),
        value: value.as_deref(),
        headers: &Vec::from_iter(headers),
    };
    let mut builder = BatchBuilder::new(BatchOptions::default());
    builder.push(record).map_err(|it| Problem::invalid(it.message))?;
    let batch = builder.build().map_err(|it| Problem::invalid(it.message))?;
    let data = PartitionProduceData::default().with_index(partition).with_records(Some(batch));
    let data = TopicProduceData::default()
        .with_name(TopicName(text(topic)))
        .with_partition_data(vec![data]);
    Plan::at_once(move |visit| {
        let offset = send(visit, data)?;
        // An open transaction must not hide the new record.
        let more = [&records::formats(input)[..], &[(records::UNCOMMITTED, "1")]].concat();
        Done::at(record_path(topic, (partition, offset), &more))
    })
}

/// Returns the offset of the record.
fn send(visit: &mut Visit, data: TopicProduceData) -> Result<i64, Problem> {
    let request = ProduceRequest::default().with_acks(ALL_REPLICAS).with_timeout_ms(TIMEOUT_MS);
    let topics = visit.cluster.call_any(&request.with_topic_data(vec![data]))?.responses;
    let response = topics.iter().flat_map(|it| &it.partition_responses).next();
    let response = response.ok_or_else(kelda_client::connect::empty)?;
    let hint = match ErrorCode::from_code(response.error_code) {
        Some(ErrorCode::InvalidRecord) => {
            Some("a compacted topic needs a key, and one that validates schema ids a schema")
        }
        Some(ErrorCode::NotEnoughReplicas) => None,
        Some(code) if code.is_retriable() || code == ErrorCode::UnknownServerError => {
            Some("the record may have been written: look for it before you send it again")
        }
        _ => None,
    };
    check(response.error_code, hint)?;
    Ok(response.base_offset)
}
