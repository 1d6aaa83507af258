//! The message indexes that start a payload: a count, then the position at each level of nesting,
//! all as zigzag varints. A count of 0 means the first message.

use prost_reflect::MessageDescriptor;
use prost_reflect::prost::encoding::{decode_varint, encode_varint};

use super::{Schema, tree};
use crate::Error;

/// Returns the message that a payload names, and the bytes after the indexes.
pub(super) fn read<'a>(
    schema: &Schema,
    mut payload: &'a [u8],
) -> Result<(MessageDescriptor, &'a [u8]), Error> {
    let mut next = || {
        let zigzag = decode_varint(&mut payload).ok().filter(|zigzag| zigzag % 2 == 0);
        zigzag
            .and_then(|zigzag| usize::try_from(zigzag / 2).ok())
            .ok_or_else(|| Error::new("invalid message indexes"))
    };
    let count = next()?;
    let (mut name, mut messages) = (schema.file.package().to_owned(), &schema.file.message_type);
    for level in 1..=count.max(1) {
        let index = if count == 0 { 0 } else { next()? };
        // Python and Go count map entries. JavaScript does not, which shows if the index hits one.
        let message = (messages.get(index).filter(|message| tree::map_entry(message).is_none()))
            .or_else(|| {
                messages.iter().filter(|message| tree::map_entry(message).is_none()).nth(index)
            })
            .ok_or_else(|| {
                Error::new(format!("the schema has no message with index {index} at level {level}"))
            })?;
        (name, messages) = (tree::join(&name, message.name()), &message.nested_type);
    }
    Ok((find(schema, &name)?, payload))
}

/// Returns the message with a full name or a unique end of one, or else the first, and its indexes.
pub(super) fn write(
    schema: &Schema,
    name: Option<&str>,
) -> Result<(MessageDescriptor, Vec<u8>), Error> {
    let Some(name) = name else { return Ok((read(schema, &[0])?.0, vec![0])) };
    let name = name.trim_start_matches('.');
    let all = tree::messages(&schema.file)
        .into_iter()
        .filter(|(_, message)| tree::map_entry(message).is_none());
    let all: Vec<_> = all.map(|(name, _)| name).collect();
    let (exact, suffix) = (all.iter().find(|full| *full == name), format!(".{name}"));
    let matching: Vec<_> =
        all.iter().map(String::as_str).filter(|full| full.ends_with(&suffix)).collect();
    let message = match (exact, &matching[..]) {
        (Some(full), _) => find(schema, full)?,
        (None, [full]) => find(schema, full)?,
        (None, []) => {
            return Err(Error::new(format!(
                "no message is named {name}; the schema has {}",
                all.join(", ")
            )));
        }
        (None, _) => {
            return Err(Error::new(format!("{name} is ambiguous: {}", matching.join(", "))));
        }
    };
    // A descriptor's path alternates between a field number and an index.
    let mut indexes: Vec<u64> =
        message.path().iter().skip(1).step_by(2).map(|index| index.unsigned_abs().into()).collect();
    if indexes == [0] {
        indexes.clear();
    }
    let mut bytes = Vec::new();
    [indexes.len() as u64]
        .iter()
        .chain(&indexes)
        .for_each(|number| encode_varint(number * 2, &mut bytes));
    Ok((message, bytes))
}

fn find(schema: &Schema, name: &str) -> Result<MessageDescriptor, Error> {
    schema
        .types
        .pool
        .get_message_by_name(name)
        .ok_or_else(|| Error::new(format!("no message is named {name}")))
}
