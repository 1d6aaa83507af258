//! Parses the source's responses within the limits that a client's requests have.

use std::fmt;
use std::marker::PhantomData;

use base64::prelude::{BASE64_STANDARD, Engine};
use kelda_serdes::{Format, SCHEMA_BYTES_MAX};
use serde::de::{self, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::Value;
use serde_json::value::RawValue;

use super::{RESPONSE_BYTES_MAX, Reason};
use crate::api::{CONTRACT_BYTES_MAX, config_field, contract_field};
use crate::content::{CONTRACT_FIELDS, Content};
use crate::listing::Use;
use crate::record::{Object, Packed, Reference};
use crate::resolve::REFERENCES_MAX;
use crate::state::Version;
use crate::subject;

/// The most subjects of a source, and the most items of one list.
pub(super) const ITEMS_MAX: usize = 100_000;
/// A higher id would leave this registry too few of its own.
pub(super) const ID_MAX: i32 = 2_000_000_000;
const FIELD_CHARS_MAX: usize = 100;
pub(super) const OTHER_VERSION: Reason =
    Reason::Invalid("it is of another subject or version, as after an alias");

type Result<T> = std::result::Result<T, Reason>;

/// An array whose parser stops after `MAX` items.
pub(super) struct List<T, const MAX: usize>(pub(super) Vec<T>);

impl<'de, T: Deserialize<'de>, const MAX: usize> Deserialize<'de> for List<T, MAX> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> std::result::Result<Self, D::Error> {
        struct Items<T, const MAX: usize>(PhantomData<T>);
        impl<'de, T: Deserialize<'de>, const MAX: usize> Visitor<'de> for Items<T, MAX> {
            type Value = List<T, MAX>;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "at most {MAX} items")
            }

            fn visit_seq<A: SeqAccess<'de>>(
                self,
                mut items: A,
            ) -> std::result::Result<Self::Value, A::Error> {
                let mut all = Vec::new();
                while let Some(item) = items.next_element()? {
                    if all.len() == MAX {
                        return Err(de::Error::invalid_length(MAX + 1, &self));
                    }
                    all.push(item);
                }
                Ok(List(all))
            }
        }
        deserializer.deserialize_seq(Items(PhantomData))
    }
}

/// The body of a successful response.
pub(super) fn body((status, body): (u16, Vec<u8>)) -> Result<Vec<u8>> {
    #[derive(Deserialize)]
    struct Error {
        error_code: u32,
    }
    match status {
        200 if body.len() > RESPONSE_BYTES_MAX => Err(Reason::Invalid("it exceeds 4 MiB")),
        200 => Ok(body),
        _ => {
            let code = serde_json::from_slice(&body).ok().map(|it: Error| it.error_code);
            Err(Reason::Status(status, code))
        }
    }
}

/// The Kafka cluster that stores the registry.
pub(super) fn cluster_id(body: &[u8]) -> Option<String> {
    let small = Some(body).filter(|it| it.len() <= CONTRACT_BYTES_MAX)?;
    let body: Value = serde_json::from_slice(small).ok()?;
    body["scope"]["clusters"]["kafka-cluster"].as_str().map(str::to_owned)
}

/// Subjects or contexts.
pub(super) fn names(body: &[u8]) -> Result<Vec<String>> {
    let list = serde_json::from_slice(body).map(|it: List<String, ITEMS_MAX>| it.0);
    list.or(Err(Reason::Invalid("it is not a list of at most 100,000 names")))
}

pub(super) fn numbers(body: &[u8]) -> Result<Vec<i32>> {
    let list = serde_json::from_slice(body).map(|it: List<i32, ITEMS_MAX>| it.0);
    let list = list.ok().filter(|it| it.iter().all(|number| *number > 0));
    list.ok_or(Reason::Invalid("it is not a list of at most 100,000 versions"))
}

pub(super) fn uses(body: &[u8]) -> Result<Vec<Use>> {
    let list = serde_json::from_slice(body).map(|it: List<Use, ITEMS_MAX>| it.0);
    list.or(Err(Reason::Invalid("it is not a list of at most 100,000 versions")))
}

/// The highest id that a registry has issued in a context, if it tells that.
pub(super) fn max_id(body: &[u8]) -> Option<i32> {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Schema {
        max_id: i32,
    }
    serde_json::from_slice(body).ok().map(|it: Schema| it.max_id)
}

/// An item of `/schemas`.
#[derive(Deserialize)]
pub(super) struct Summary {
    pub(super) subject: String,
    pub(super) version: i32,
    pub(super) id: i32,
    pub(super) schema: String,
    pub(super) aliases: Option<List<String, ITEMS_MAX>>,
}

/// Empty if the items do not name their subjects, as Apicurio's do not.
pub(super) fn summaries(body: &[u8]) -> Vec<Summary> {
    serde_json::from_slice(body).map(|it: List<Summary, ITEMS_MAX>| it.0).unwrap_or_default()
}

fn format_of(name: Option<&str>) -> Option<Format> {
    name.filter(|it| !it.is_empty()).map_or(Some(Format::Avro), Format::from_name)
}

/// Whether the response has a document that no serializer can use, such as an API's definition.
pub(super) fn is_other_kind(body: &[u8]) -> bool {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Kind {
        schema_type: Option<String>,
    }
    serde_json::from_slice(body)
        .is_ok_and(|it: Kind| format_of(it.schema_type.as_deref()).is_none())
}

/// Whether a client could have registered a subject under exactly this name.
pub(super) fn is_subject(name: &str) -> bool {
    subject::check(name).is_ok()
        && !subject::split(name).1.is_empty()
        && subject::qualify("", name) == name
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Body<'a> {
    subject: String,
    version: i32,
    id: i32,
    guid: Option<String>,
    schema: String,
    schema_type: Option<String>,
    references: Option<List<Reference, REFERENCES_MAX>>,
    #[serde(borrow)]
    metadata: Option<&'a RawValue>,
    #[serde(borrow)]
    rule_set: Option<&'a RawValue>,
}

/// A version with the source's text. That is not parsed: a client may understand what this registry
/// does not. `number` is `None` for the latest.
pub(super) fn version(body: &[u8], subject: &str, number: Option<i32>) -> Result<Version> {
    let ensure = |holds: bool, why| if holds { Ok(()) } else { Err(Reason::Invalid(why)) };
    let body: Body<'_> = serde_json::from_slice(body)
        .or(Err(Reason::Invalid("it is not a version with at most 500 references")))?;
    let number = number.unwrap_or_else(|| body.version.max(1));
    if subject::qualify(subject::context(subject), &body.subject) != subject
        || body.version != number
    {
        return Err(OTHER_VERSION);
    }
    ensure((0..=ID_MAX).contains(&body.id), "the id is not between 0 and 2,000,000,000")?;
    ensure(body.schema.len() <= SCHEMA_BYTES_MAX, "the schema exceeds 1 MiB")?;
    let format = format_of(body.schema_type.as_deref());
    let format = format.ok_or(Reason::Invalid("the type is not AVRO, PROTOBUF or JSON"))?;
    let references = body.references.map(|it| it.0).unwrap_or_default();
    let is_valid = |it: &Reference| {
        it.version > 0 && is_subject(&subject::qualify(subject::context(subject), &it.subject))
    };
    ensure(references.iter().all(is_valid), "a reference names no version")?;
    let contract = CONTRACT_FIELDS.into_iter().zip([body.metadata, body.rule_set]);
    let contract = contract.filter_map(|(name, raw)| Some(contract_field(name, raw?).ok()));
    let contract = contract.collect::<Option<Object>>();
    let contract =
        contract.ok_or(Reason::Invalid("its metadata or rules are malformed, or exceed 64 KiB"))?;
    let mut content =
        Content::new(format, body.schema.into(), references.into(), Packed::new(contract));
    // Records may name their schema by the source's GUID, whatever that was computed from.
    let mut unknown = Object::new();
    if let Some(text) = body.guid {
        let guid = kelda_serdes::Guid::parse(&text).zip(bytes_of(&text));
        let (guid, bytes) = guid.ok_or(Reason::Invalid("the GUID is malformed"))?;
        if std::mem::replace(&mut content.guid, guid) != guid {
            unknown.insert("md5".to_owned(), BASE64_STANDARD.encode(bytes).into());
        }
    }
    Ok(Version {
        subject: subject.into(),
        number,
        id: body.id,
        is_deleted: false,
        content: content.into(),
        timestamp: None,
        unknown: Packed::new(unknown),
    })
}

fn bytes_of(guid: &str) -> Option<[u8; 16]> {
    u128::from_str_radix(&guid.replace('-', ""), 16).ok().map(u128::to_be_bytes)
}

/// The fields of a config that this registry accepts, and the name of one that it does not.
pub(super) fn config(body: &[u8]) -> Result<(Object, Option<String>)> {
    // A config has room for four contracts.
    let small = Some(body).filter(|it| it.len() <= 4 * CONTRACT_BYTES_MAX);
    let fields = small.and_then(|it| serde_json::from_slice::<Object>(it).ok());
    let fields = fields.ok_or(Reason::Invalid("it is not a config of at most 256 KiB"))?;
    let (mut accepted, mut refused) = (Object::new(), None);
    for (name, value) in fields.into_iter().filter(|it| it.0 != "subject") {
        let shown = name.chars().take(FIELD_CHARS_MAX).collect();
        match config_field(name, value) {
            Ok(None | Some((_, Value::Null))) => {}
            Ok(Some((name, value))) => drop(accepted.insert(name, value)),
            Err(_) => refused = Some(shown),
        }
    }
    Ok((accepted, refused))
}
