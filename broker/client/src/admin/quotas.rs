//! The quotas of users, client ids and IP addresses.

use std::collections::BTreeMap;
use std::fmt;

use kafka_protocol::messages::alter_client_quotas_request::{EntityData, EntryData, OpData};
use kafka_protocol::messages::{AlterClientQuotasRequest, DescribeClientQuotasRequest};
use kelda_config::nearest::nearest;

use crate::client::{Client, text};
use crate::refusal::{Refusal, check};
use crate::units;

/// The quotas of users and client ids.
pub const OF_CLIENTS: &[&str] =
    &["consumer_byte_rate", "controller_mutation_rate", "producer_byte_rate", "request_percentage"];
/// The quotas of IP addresses.
pub const OF_ADDRESSES: &[&str] = &["connection_creation_rate"];
/// The name that stands for the default of an entity type, as in Kafka's metrics and logs.
pub const DEFAULT_NAME: &str = "<default>";

/// The entity types on the wire, in the order in which they are shown.
const TYPES: [&str; 3] = ["user", "client-id", "ip"];

/// A user, a client id, both, or an IP address.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Entity([Option<String>; 3]);

impl Entity {
    /// Each name may be [`DEFAULT_NAME`].
    ///
    /// # Errors
    /// Kafka has no such combination.
    pub fn new(user: Option<&str>, client: Option<&str>, ip: Option<&str>) -> Result<Self, String> {
        let names = [user, client, ip];
        match names {
            [None, None, None] => Err("name a user, a client id or an IP address".to_owned()),
            [Some(_), _, Some(_)] | [_, Some(_), Some(_)] => {
                Err("the quota of an IP address cannot also name a user or a client id".to_owned())
            }
            _ if names.contains(&Some("")) => Err("a name must not be empty".to_owned()),
            _ => Ok(Self(names.map(|name| name.map(str::to_owned)))),
        }
    }

    /// The user, the client id and the IP address.
    #[must_use]
    pub fn names(&self) -> [Option<&str>; 3] {
        self.0.each_ref().map(Option::as_deref)
    }

    /// Checks that this entity can have the quota.
    ///
    /// # Errors
    /// It cannot; the text lists those that it can have.
    pub fn check_quota(&self, name: &str) -> Result<(), String> {
        let known = if self.0[2].is_some() { OF_ADDRESSES } else { OF_CLIENTS };
        if known.contains(&name) {
            return Ok(());
        }
        let expected =
            nearest(name, known.iter().copied()).map_or_else(|| known.join(", "), Into::into);
        Err(format!("{self} has no quota {name:.40}; expected {expected}"))
    }

    /// Parses the value of one of this entity's quotas. A byte rate may have a unit.
    ///
    /// # Errors
    /// The entity has no such quota or would match no client, or the value is not a positive number.
    pub fn parse_quota(&self, name: &str, value: &str) -> Result<f64, String> {
        self.check_quota(name)?;
        if self.0[0].as_ref().is_some_and(|user| user.starts_with("User:")) {
            return Err("give the user's name without User:".to_owned());
        }
        if self.names().contains(&Some("*")) {
            return Err(format!(
                "`*` is no wildcard in a quota; the default is named {DEFAULT_NAME}"
            ));
        }
        let value = value
            .trim()
            .strip_suffix('%')
            .filter(|_| name.ends_with("percentage"))
            .unwrap_or(value);
        let number = units::deliberate(name, value)?.trim().parse().ok();
        let number = number.filter(|it: &f64| it.is_finite() && *it > 0.0);
        number.ok_or_else(|| format!("{name}={value:.40}: expected a positive number"))
    }
}

impl fmt::Display for Entity {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parts = TYPES.iter().zip(self.names());
        let parts = parts.filter_map(|(kind, name)| Some(format!("{kind} {}", name?)));
        formatter.write_str(&Vec::from_iter(parts).join(" with "))
    }
}

/// All quotas of the cluster.
pub fn describe(client: &mut Client) -> Result<BTreeMap<Entity, BTreeMap<String, f64>>, Refusal> {
    let response = client.call(&DescribeClientQuotasRequest::default())?;
    check(response.error_code, response.error_message.as_deref())?;
    let entries = response.entries.into_iter().flatten().map(|entry| {
        let names = TYPES.map(|kind| {
            let part = entry.entity.iter().find(|it| it.entity_type.as_str() == kind)?;
            Some(part.entity_name.as_deref().unwrap_or(DEFAULT_NAME).to_owned())
        });
        (Entity(names), entry.values.iter().map(|it| (it.key.to_string(), it.value)).collect())
    });
    Ok(entries.collect())
}

/// Sets quotas, and removes those whose value is `None`.
pub fn alter(
    client: &mut Client,
    entity: &Entity,
    changes: &[(&str, Option<f64>)],
    validate_only: bool,
) -> Result<(), Refusal> {
    let parts = TYPES.iter().zip(entity.names()).filter_map(|(kind, name)| {
        let name = Some(name?).filter(|name| *name != DEFAULT_NAME).map(text);
        Some(EntityData::default().with_entity_type(text(kind)).with_entity_name(name))
    });
    let operations = changes.iter().map(|(name, value)| {
        let operation = OpData::default().with_key(text(name)).with_remove(value.is_none());
        operation.with_value(value.unwrap_or_default())
    });
    let entry = EntryData::default().with_entity(parts.collect()).with_ops(operations.collect());
    let request = AlterClientQuotasRequest::default().with_entries(vec![entry]);
    let entries = client.call(&request.with_validate_only(validate_only))?.entries;
    entries.iter().try_for_each(|it| check(it.error_code, it.error_message.as_deref()))
}
