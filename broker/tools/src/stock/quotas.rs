//! Quotas of users, clients and addresses, for `kafka-configs`.

use kafka_protocol::messages::alter_client_quotas_request::{EntityData, EntryData, OpData};
use kafka_protocol::messages::describe_client_quotas_request::ComponentData;
use kafka_protocol::messages::describe_client_quotas_response::EntryData as Described;
use kafka_protocol::messages::{AlterClientQuotasRequest, DescribeClientQuotasRequest};
use kafka_protocol::protocol::StrBytes;
use kelda_client::admin::quotas::{OF_ADDRESSES, OF_CLIENTS};
use kelda_client::client::{Client, text};
use kelda_client::error::CliError;

use super::configs::{Entity, Kind};
use super::credentials::is_scram;
use super::{failed, refused};
use crate::say;

/// `match_type`s of what is described: a name, the default, any.
const EXACT: i8 = 0;
const DEFAULT: i8 = 1;
const ANY: i8 = 2;

/// As quotas call it.
fn entity_type(kind: Kind) -> &'static str {
    match kind {
        Kind::Client => "client-id",
        Kind::Ip => "ip",
        _ => "user",
    }
}

/// What exactly these have.
fn described(client: &mut Client, entities: &[Entity]) -> Result<Vec<Described>, CliError> {
    let components = entities.iter().map(|(kind, name)| {
        let (match_type, name) = match name.as_deref() {
            None => (ANY, None),
            Some("") => (DEFAULT, None),
            Some(name) => (EXACT, Some(text(name))),
        };
        ComponentData::default()
            .with_entity_type(text(entity_type(*kind)))
            .with_match_type(match_type)
            .with_match(name)
    });
    let request = DescribeClientQuotasRequest::default()
        .with_components(components.collect())
        .with_strict(true);
    let answer = client.call(&request)?;
    match answer.error_code {
        0 => Ok(answer.entries.unwrap_or_default()),
        code => Err(failed(refused(code, answer.error_message.as_deref()))),
    }
}

pub(super) fn describe_quotas(client: &mut Client, entities: &[Entity]) -> Result<(), CliError> {
    for entry in described(client, entities)? {
        // Users come first.
        let mut entity = entry.entity;
        entity.sort_by_key(|part| part.entity_type.as_str() != "user");
        let names = entity.iter().map(|part| {
            let kind = part.entity_type.as_str().replace("user", "user-principal");
            let default = format!("the default {kind}");
            part.entity_name.as_ref().map_or(default, |name| format!("{kind} '{}'", name.as_str()))
        });
        let names = names.collect::<Vec<_>>().join(", ");
        let mut values = entry.values;
        values.sort_by(|a, b| a.key.cmp(&b.key));
        let values =
            values.iter().map(|quota| format!("{}={}", quota.key.as_str(), number(quota.value)));
        say!("Quota configs for {names} are {}", values.collect::<Vec<_>>().join(", "));
    }
    Ok(())
}

/// A number as Java writes a `double`.
fn number(value: f64) -> String {
    if value == 0.0 || (1e-3..1e7).contains(&value.abs()) {
        return format!("{value:?}");
    }
    let text = format!("{value:E}");
    if text.contains('.') { text } else { text.replace('E', ".0E") }
}

/// Rejects the names of configs that these entities cannot have.
pub(super) fn check_names(
    entities: &[Entity],
    added: &[(String, String)],
    deleted: &[String],
) -> Result<(), CliError> {
    let (kind, what, quotas) = match entities {
        [(Kind::Ip, _)] => (Kind::Ip, "connection quota", OF_ADDRESSES),
        [(Kind::User, _)] => (Kind::User, "quota and SCRAM credential", OF_CLIENTS),
        _ => (Kind::Client, "quota", OF_CLIENTS),
    };
    let added: Vec<_> = added.iter().map(|(name, _)| name.as_str()).collect();
    let deleted = deleted.iter().map(String::as_str).filter(|_| kind != Kind::Ip).collect();
    for (verb, mut names) in [("added", added), ("deleted", deleted)] {
        names.retain(|name| !(quotas.contains(name) || kind == Kind::User && is_scram(name)));
        if !names.is_empty() {
            return Err(failed(format!(
                "Only {what} configs can be {verb} for '{}' using --bootstrap-server. Unexpected config names: {}",
                kind.plural(),
                names.join(", ")
            )));
        }
    }
    Ok(())
}

pub(super) fn alter_quotas(
    client: &mut Client,
    entities: &[Entity],
    added: &[(String, String)],
    deleted: &[String],
) -> Result<(), CliError> {
    let mut operations = Vec::new();
    for (name, value) in added {
        let number = value.parse().map_err(|_| {
            failed(format!("Cannot parse quota configuration value for {name}: {value}"))
        })?;
        operations.push(OpData::default().with_key(text(name)).with_value(number));
    }
    let there = if deleted.is_empty() { Vec::new() } else { described(client, entities)? };
    let is_set = |name: &&String| {
        there.iter().flat_map(|entry| &entry.values).any(|quota| *quota.key == ***name)
    };
    let missing: Vec<&str> =
        deleted.iter().filter(|name| !is_set(name)).map(String::as_str).collect();
    if !missing.is_empty() {
        return Err(failed(format!("Invalid config(s): {}", missing.join(","))));
    }
    operations.extend(
        deleted.iter().map(|name| OpData::default().with_key(text(name)).with_remove(true)),
    );
    let entity = entities.iter().map(|(kind, name)| {
        let name: Option<StrBytes> = name.as_deref().filter(|name| !name.is_empty()).map(text);
        EntityData::default().with_entity_type(text(entity_type(*kind))).with_entity_name(name)
    });
    let entry = EntryData::default().with_entity(entity.collect()).with_ops(operations);
    let answer = client.call(&AlterClientQuotasRequest::default().with_entries(vec![entry]))?;
    match answer.entries.iter().find(|entry| entry.error_code != 0) {
        None => Ok(()),
        Some(entry) => Err(failed(refused(entry.error_code, entry.error_message.as_deref()))),
    }
}

#[cfg(test)]
mod tests {
    use super::number;

    #[test]
    fn numbers_are_javas() {
        for (value, due) in
            [(1024.0, "1024.0"), (70.5, "70.5"), (1e7, "1.0E7"), (10_485_760.0, "1.048576E7")]
        {
            assert_eq!(number(value), due);
        }
    }
}
