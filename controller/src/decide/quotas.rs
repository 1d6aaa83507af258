//! AlterClientQuotas and DescribeClientQuotas (KIP-546, KIP-612): which limits hold for whom.

use std::collections::{BTreeMap, BTreeSet};

use kafka_protocol::messages::alter_client_quotas_request::{
    EntityData as AskedPart, EntryData, OpData,
};
use kafka_protocol::messages::alter_client_quotas_response::{
    EntityData as AnsweredPart, EntryData as AnsweredEntry,
};
use kafka_protocol::messages::describe_client_quotas_request::ComponentData;
use kafka_protocol::messages::describe_client_quotas_response::{
    EntityData, EntryData as DescribedEntry, ValueData,
};
use kafka_protocol::messages::{
    AlterClientQuotasRequest, AlterClientQuotasResponse, DescribeClientQuotasRequest,
    DescribeClientQuotasResponse,
};
use protocol_compat::ErrorCode;
use protocol_compat::mentions::repeated;

use super::{Context, Decision, text};
use crate::error::RequestError;
use crate::image::ClientQuotasImage;
use crate::image::security::QuotaEntity;
use crate::records::MetadataRecord;
use crate::records::metadata::{ClientQuotaRecord, client_quota_record};

/// Entity type of users.
pub const USER: &str = "user";
/// Entity type of clients.
pub const CLIENT_ID: &str = "client-id";
/// Entity type of addresses.
pub const IP: &str = "ip";

/// Numbers that a quota takes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Number {
    Int,
    Long,
    Double,
}

/// Quotas of users and clients.
const CLIENT_KEYS: &[(&str, Number)] = &[
    ("producer_byte_rate", Number::Long),
    ("consumer_byte_rate", Number::Long),
    ("request_percentage", Number::Double),
    ("controller_mutation_rate", Number::Double),
];
/// Quotas of addresses.
const IP_KEYS: &[(&str, Number)] = &[("connection_creation_rate", Number::Int)];

fn invalid(message: impl Into<String>) -> RequestError {
    RequestError::new(ErrorCode::InvalidRequest, message)
}

/// Decides entities one by one. `unknown_hosts` are the addresses in the request that are none and cannot be resolved:
/// somebody who may wait has asked.
pub(crate) fn alter(
    context: &Context<'_>,
    request: &AlterClientQuotasRequest,
    unknown_hosts: &BTreeSet<String>,
) -> Decision<AlterClientQuotasResponse> {
    let entities: Vec<QuotaEntity> =
        request.entries.iter().map(|entry| entity_of(&entry.entity)).collect();
    let repeated = repeated(&entities);
    let mut told = BTreeSet::new();
    let mut records = Vec::new();
    let mut entries = Vec::new();
    for (entry, entity) in request.entries.iter().zip(&entities) {
        // One row for all its mentions.
        if !told.insert(entity) {
            continue;
        }
        let decided = if repeated.contains(entity) {
            Err(invalid(format!("Ignoring duplicate entity {}", java_text(entity))))
        } else {
            alter_one(context, entity, entry, unknown_hosts)
        };
        let parts = entity.iter().map(|(kind, name)| {
            AnsweredPart::default()
                .with_entity_type(text(kind.as_str()))
                .with_entity_name(name.as_deref().map(text))
        });
        let answer = AnsweredEntry::default().with_entity(parts.collect()).with_error_message(None);
        entries.push(match decided {
            Ok(mut new) => {
                records.append(&mut new);
                answer
            }
            Err(error) => answer
                .with_error_code(error.code().code())
                .with_error_message(Some(text(error.message()))),
        });
    }
    if request.validate_only {
        records.clear();
    }
    Decision { records, response: AlterClientQuotasResponse::default().with_entries(entries) }
}

/// Of a type that is named twice the last word counts.
fn entity_of(parts: &[AskedPart]) -> QuotaEntity {
    let part = |part: &AskedPart| {
        (part.entity_type.to_string(), part.entity_name.as_ref().map(ToString::to_string))
    };
    parts.iter().map(part).collect()
}

fn java_text(entity: &QuotaEntity) -> String {
    let part = |(kind, name): (&String, &Option<String>)| {
        format!("{kind}={}", name.as_deref().unwrap_or("null"))
    };
    let parts: Vec<_> = entity.iter().map(part).collect();
    format!("ClientQuotaEntity(entries={{{}}})", parts.join(", "))
}

fn alter_one(
    context: &Context<'_>,
    entity: &QuotaEntity,
    entry: &EntryData,
    unknown_hosts: &BTreeSet<String>,
) -> Result<Vec<MetadataRecord>, RequestError> {
    if !repeated(entry.ops.iter().map(|operation| operation.key.as_str())).is_empty() {
        return Err(invalid(format!("Duplicate quota key for entity {}", java_text(entity))));
    }
    let keys = keys_of(entity, unknown_hosts)?;
    let now = context.image.client_quotas().of(entity);
    let parts: Vec<_> = entity
        .iter()
        .map(|(kind, name)| client_quota_record::EntityData {
            entity_type: kind.clone(),
            entity_name: name.clone(),
        })
        .collect();
    let operations: BTreeMap<&str, &OpData> =
        entry.ops.iter().map(|operation| (operation.key.as_str(), operation)).collect();
    let mut records = Vec::new();
    for (key, operation) in operations {
        let value = now.and_then(|values| values.get(key)).copied();
        if !operation.remove {
            check_value(keys, key, operation.value)?;
        }
        let changes =
            if operation.remove { value.is_some() } else { value != Some(operation.value) };
        if changes {
            records.push(MetadataRecord::ClientQuota(ClientQuotaRecord {
                entity: parts.clone(),
                key: key.to_owned(),
                value: if operation.remove { 0.0 } else { operation.value },
                remove: operation.remove,
            }));
        }
    }
    Ok(records)
}

/// The quotas that an entity may have.
fn keys_of(
    entity: &QuotaEntity,
    unknown_hosts: &BTreeSet<String>,
) -> Result<&'static [(&'static str, Number)], RequestError> {
    if entity.is_empty() {
        return Err(invalid("Invalid empty client quota entity"));
    }
    for (kind, name) in entity {
        if ![USER, CLIENT_ID, IP].contains(&kind.as_str()) {
            return Err(invalid(format!("Unhandled client quota entity type: {kind}")));
        }
        if name.as_deref() == Some("") {
            return Err(invalid(format!("Empty {kind} not supported")));
        }
    }
    let Some(address) = entity.get(IP) else { return Ok(CLIENT_KEYS) };
    if entity.len() > 1 {
        return Err(invalid(
            "Invalid quota entity combination, IP entity shouldnot be combined with User or ClientId",
        ));
    }
    match address {
        Some(host) if unknown_hosts.contains(host) => {
            Err(invalid(format!("{host} is not a valid IP or resolvable host.")))
        }
        _ => Ok(IP_KEYS),
    }
}

fn check_value(keys: &[(&str, Number)], key: &str, value: f64) -> Result<(), RequestError> {
    let Some((_, number)) = keys.iter().find(|(known, _)| *known == key) else {
        return Err(invalid(format!("Invalid configuration key {key}")));
    };
    if !value.is_finite() {
        return Err(invalid(format!("Quota {key} must be a finite number")));
    }
    if value <= 0.0 {
        return Err(invalid(format!("Quota {key} must be greater than 0")));
    }
    let (max, name) = match number {
        Number::Double => return Ok(()),
        Number::Long => (9_223_372_036_854_775_807.0, "a LONG"),
        Number::Int => (2_147_483_647.0, "an INT"),
    };
    if value > max {
        return Err(invalid(format!("Proposed value for {key} is too large for {name}.")));
    }
    if (value - value.trunc()).abs() > 1e-6 {
        return Err(invalid(format!("{key} cannot be a fractional value.")));
    }
    Ok(())
}

/// How a part of an entity is looked for.
enum Match<'a> {
    Exact(&'a str),
    Default,
    Any,
}

/// The quotas that a filter finds.
#[must_use]
pub fn describe(
    quotas: &ClientQuotasImage,
    request: &DescribeClientQuotasRequest,
) -> DescribeClientQuotasResponse {
    let filter = match filter(&request.components) {
        Ok(filter) => filter,
        Err(error) => {
            return DescribeClientQuotasResponse::default()
                .with_error_code(error.code().code())
                .with_error_message(Some(text(error.message())))
                .with_entries(None);
        }
    };
    let fits = |entity: &QuotaEntity| {
        let all = filter.iter().all(|(kind, wanted)| match (entity.get(*kind), wanted) {
            (None, _) => false,
            (Some(Some(name)), Match::Exact(wanted)) => name == wanted,
            (Some(None), Match::Exact(_)) => false,
            (Some(name), Match::Default) => name.is_none(),
            (Some(_), Match::Any) => true,
        });
        all && (!request.strict || entity.len() == filter.len())
    };
    let entries = quotas.iter().filter(|(entity, _)| fits(entity)).map(|(entity, values)| {
        let parts = entity.iter().map(|(kind, name)| {
            EntityData::default()
                .with_entity_type(text(kind.as_str()))
                .with_entity_name(name.as_deref().map(text))
        });
        let values = values.iter().map(|(key, value)| {
            ValueData::default().with_key(text(key.as_ref())).with_value(*value)
        });
        DescribedEntry::default().with_entity(parts.collect()).with_values(values.collect())
    });
    DescribeClientQuotasResponse::default()
        .with_error_message(Some(text("")))
        .with_entries(Some(entries.collect()))
}

fn filter(components: &[ComponentData]) -> Result<BTreeMap<&str, Match<'_>>, RequestError> {
    let mut filter = BTreeMap::new();
    for component in components {
        let kind = component.entity_type.as_str();
        if kind.is_empty() {
            return Err(invalid("Invalid empty entity type."));
        }
        if filter.contains_key(kind) {
            return Err(invalid(format!(
                "Entity type {kind} cannot appear more than once in the filter."
            )));
        }
        if ![USER, CLIENT_ID, IP].contains(&kind) {
            return Err(RequestError::new(
                ErrorCode::UnsupportedVersion,
                format!("Unsupported entity type {kind}"),
            ));
        }
        let name = component._match.as_ref().map(|name| name.as_str());
        let wanted = match (component.match_type, name) {
            (0, Some(name)) => Match::Exact(name),
            (0, None) => {
                return Err(invalid(
                    "Request specified MATCH_TYPE_EXACT, but set match string to null.",
                ));
            }
            (1, None) => Match::Default,
            (2, None) => Match::Any,
            (1 | 2, Some(_)) => {
                let which = if component.match_type == 1 { "DEFAULT" } else { "SPECIFIED" };
                return Err(invalid(format!(
                    "Request specified MATCH_TYPE_{which}, but also specified a match string."
                )));
            }
            (other, _) => return Err(invalid(format!("Unknown match type {other}"))),
        };
        filter.insert(kind, wanted);
    }
    if filter.contains_key(IP) && filter.len() > 1 {
        return Err(invalid(
            "Invalid entity filter component combination. IP filter component should not be used with user or \
             clientId filter component.",
        ));
    }
    Ok(filter)
}

#[cfg(test)]
mod tests {
    use super::super::testkit::Bed;
    use super::*;

    type Parts<'a> = &'a [(&'a str, Option<&'a str>)];

    fn entry(parts: Parts<'_>, values: &[(&str, Option<f64>)]) -> EntryData {
        let parts = parts.iter().map(|(kind, name)| {
            AskedPart::default().with_entity_type(text(*kind)).with_entity_name(name.map(text))
        });
        let values = values.iter().map(|(key, value)| {
            OpData::default()
                .with_key(text(*key))
                .with_value(value.unwrap_or(0.0))
                .with_remove(value.is_none())
        });
        EntryData::default().with_entity(parts.collect()).with_ops(values.collect())
    }

    fn ask(bed: &mut Bed, entries: Vec<EntryData>) -> Vec<(i16, Option<String>)> {
        let request = AlterClientQuotasRequest::default().with_entries(entries);
        let unknown = BTreeSet::from(["no.host".to_owned()]);
        let answer = bed.decide(|context, _, _| alter(context, &request, &unknown)).response;
        let rows = answer.entries.iter();
        rows.map(|row| (row.error_code, row.error_message.as_ref().map(ToString::to_string)))
            .collect()
    }

    fn found(
        bed: &Bed,
        strict: bool,
        components: &[(&str, i8, Option<&str>)],
    ) -> Result<usize, (i16, String)> {
        let components = components.iter().map(|(kind, match_type, name)| {
            let mut component =
                ComponentData::default().with_entity_type(text(*kind)).with_match_type(*match_type);
            component._match = name.map(text);
            component
        });
        let request = DescribeClientQuotasRequest::default()
            .with_components(components.collect())
            .with_strict(strict);
        let answer = describe(bed.image().client_quotas(), &request);
        let message = answer.error_message.expect("always there").to_string();
        answer.entries.map(|entries| entries.len()).ok_or((answer.error_code, message))
    }

    /// What Apache Kafka 4.4.0 answered.
    #[test]
    fn refusals_are_kafkas() {
        let mut bed = Bed::new();
        let user = &[("user", Some("a"))][..];
        let address = &[("ip", Some("127.0.0.7"))][..];
        let rate = ("producer_byte_rate", Some(1000.0));
        for (parts, value, message) in [
            (&[][..], rate, "Invalid empty client quota entity"),
            (&[("nope", Some("a"))], rate, "Unhandled client quota entity type: nope"),
            (&[("user", Some(""))], rate, "Empty user not supported"),
            (
                &[("user", Some("a")), ("ip", Some("127.0.0.1"))],
                rate,
                "Invalid quota entity combination, IP entity shouldnot be combined with User or ClientId",
            ),
            (&[("ip", Some("no.host"))], rate, "no.host is not a valid IP or resolvable host."),
            (user, ("nope", Some(1.0)), "Invalid configuration key nope"),
            (
                user,
                ("connection_creation_rate", Some(1.0)),
                "Invalid configuration key connection_creation_rate",
            ),
            (address, rate, "Invalid configuration key producer_byte_rate"),
            (
                user,
                ("producer_byte_rate", Some(0.0)),
                "Quota producer_byte_rate must be greater than 0",
            ),
            (
                user,
                ("request_percentage", Some(f64::NAN)),
                "Quota request_percentage must be a finite number",
            ),
            (
                user,
                ("producer_byte_rate", Some(f64::INFINITY)),
                "Quota producer_byte_rate must be a finite number",
            ),
            (
                user,
                ("producer_byte_rate", Some(1.5)),
                "producer_byte_rate cannot be a fractional value.",
            ),
            (
                user,
                ("producer_byte_rate", Some(1e30)),
                "Proposed value for producer_byte_rate is too large for a LONG.",
            ),
            (
                address,
                ("connection_creation_rate", Some(1e12)),
                "Proposed value for connection_creation_rate is too large for an INT.",
            ),
        ] {
            assert_eq!(
                ask(&mut bed, vec![entry(parts, &[value])]),
                [(42, Some(message.to_owned()))]
            );
        }
        let twice = vec![entry(user, &[rate]), entry(user, &[rate])];
        assert_eq!(
            ask(&mut bed, twice),
            [(
                42,
                Some("Ignoring duplicate entity ClientQuotaEntity(entries={user=a})".to_owned())
            )]
        );
        assert_eq!(bed.image().client_quotas().iter().count(), 0);
        let good = vec![
            entry(user, &[("request_percentage", Some(1.5))]),
            entry(address, &[("nope", None)]),
        ];
        assert_eq!(ask(&mut bed, good), [(0, None), (0, None)]);
    }

    #[test]
    fn filters_find_what_kafkas_find() {
        let mut bed = Bed::new();
        let rate = &[("producer_byte_rate", Some(1000.0))][..];
        ask(
            &mut bed,
            vec![
                entry(&[("user", Some("b"))], rate),
                entry(&[("user", Some("a")), ("client-id", Some("c"))], rate),
                entry(&[("user", None), ("client-id", None)], rate),
                entry(&[("client-id", None)], rate),
                entry(&[("ip", None)], &[("connection_creation_rate", Some(2.0))]),
            ],
        );
        assert_eq!(found(&bed, false, &[]), Ok(5));
        assert_eq!(found(&bed, true, &[]), Ok(0));
        assert_eq!(found(&bed, false, &[("user", 0, Some("a"))]), Ok(1));
        assert_eq!(found(&bed, true, &[("user", 0, Some("a"))]), Ok(0));
        assert_eq!(found(&bed, false, &[("user", 1, None)]), Ok(1));
        assert_eq!(found(&bed, false, &[("user", 2, None)]), Ok(3));
        assert_eq!(found(&bed, true, &[("user", 2, None), ("client-id", 2, None)]), Ok(2));
        for (components, code, message) in [
            (
                &[("user", 0, None)][..],
                42,
                "Request specified MATCH_TYPE_EXACT, but set match string to null.",
            ),
            (
                &[("user", 1, Some("a"))],
                42,
                "Request specified MATCH_TYPE_DEFAULT, but also specified a match string.",
            ),
            (&[("user", 3, None)], 42, "Unknown match type 3"),
            (&[("nope", 2, None)], 35, "Unsupported entity type nope"),
            (&[("", 2, None)], 42, "Invalid empty entity type."),
            (
                &[("user", 2, None), ("user", 2, None)],
                42,
                "Entity type user cannot appear more than once in the filter.",
            ),
            (
                &[("ip", 2, None), ("user", 2, None)],
                42,
                "Invalid entity filter component combination. IP filter component should not be used with user or clientId filter component.",
            ),
        ] {
            assert_eq!(found(&bed, true, components), Err((code, message.to_owned())));
        }
        // What is taken away leaves no entity behind.
        ask(&mut bed, vec![entry(&[("user", Some("b"))], &[("producer_byte_rate", None)])]);
        assert_eq!(found(&bed, false, &[]), Ok(4));
    }
}
