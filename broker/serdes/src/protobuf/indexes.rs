//! The message indexes that start a payload: a count, then the position at each level of nesting,
//! all as zigzag varints. A count of 0 means the first message.

use prost_reflect::MessageDescriptor;
use prost_reflect::prost::encoding::{decode_varint, encode_varint};
use prost_reflect::prost_types::{DescriptorProto, FieldDescriptorProto, FileDescriptorProto};

use super::{Schema, decode, tree};
use crate::Error;

/// More levels than a schema can have.
const LEVELS_MAX: usize = 64;
/// The messages that are tried for one payload.
const CANDIDATES_MAX: usize = 16;

/// Where the messages that maps and groups declare have their position.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Counting {
    /// After all others, as for Java and JavaScript.
    Text,
    /// Where they are declared, as in the descriptors of protoc.
    InPlace,
}

impl Counting {
    /// The places of the messages of one scope, by their index.
    fn order<'a>(
        self,
        messages: &[DescriptorProto],
        fields: impl Iterator<Item = &'a FieldDescriptorProto>,
    ) -> Vec<usize> {
        let (mut order, is_implicit) =
            (Vec::from_iter(0..messages.len()), tree::implicit_messages(messages, fields));
        order.sort_by_key(|at| self == Self::Text && is_implicit[*at]);
        order
    }

    pub(super) fn arrange<'a>(
        self,
        messages: &mut Vec<DescriptorProto>,
        fields: impl Iterator<Item = &'a FieldDescriptorProto>,
    ) {
        let order = self.order(messages, fields);
        *messages = order.into_iter().map(|at| std::mem::take(&mut messages[at])).collect();
    }

    /// The full name and the indexes of each message that is neither a map entry nor a group.
    pub(super) fn messages(self, file: &FileDescriptorProto) -> Table {
        let (mut all, root) = (Vec::new(), (file.package().to_owned(), Vec::new()));
        let mut scopes = vec![(root, &file.message_type, [&file.extension[..], &[]])];
        while let Some(((scope, path), messages, fields)) = scopes.pop() {
            let fields = fields.into_iter().flatten();
            let is_implicit = tree::implicit_messages(messages, fields.clone());
            for (index, at) in self.order(messages, fields).into_iter().enumerate() {
                let message = &messages[at];
                let named = (tree::join(&scope, message.name()), [&path[..], &[index]].concat());
                if !is_implicit[at] && tree::map_entry(message).is_none() {
                    all.push(named.clone());
                    scopes.push((
                        named,
                        &message.nested_type,
                        [&message.field, &message.extension],
                    ));
                }
            }
        }
        all.sort_by(|a, b| a.1.cmp(&b.1));
        all
    }
}

/// The messages that records can name, with their indexes, and sorted by those.
pub(super) type Table = Vec<(String, Vec<usize>)>;

/// Adds the messages that `indexes` name for writers that count in another way. JavaScript skips all
/// entries. Go and Python count them where the source has its maps, which the stored text does not tell.
fn add_others<'a>(
    (scope, messages): (&str, &[DescriptorProto]),
    fields: impl Iterator<Item = &'a FieldDescriptorProto>,
    indexes: &[usize],
    names: &mut Vec<String>,
) {
    let Some((&index, rest)) = indexes.split_first() else { return names.push(scope.to_owned()) };
    let all = messages.iter().zip(tree::implicit_messages(messages, fields));
    let named = Vec::from_iter(
        all.filter(|(it, is_implicit)| !is_implicit && tree::map_entry(it).is_none()),
    );
    let least = index.saturating_sub(messages.len() - named.len());
    for (message, _) in named.iter().take(index.saturating_add(1)).skip(least) {
        if names.len() < CANDIDATES_MAX {
            let (name, fields) =
                (tree::join(scope, message.name()), [&message.field, &message.extension]);
            add_others((&name, &message.nested_type), fields.into_iter().flatten(), rest, names);
        }
    }
}

/// The message that a payload names.
pub(super) struct Named<'a> {
    pub(super) message: MessageDescriptor,
    /// The bytes after the indexes.
    pub(super) bytes: &'a [u8],
    /// Another writer would mean another message, which has the payload's fields too.
    pub(super) is_ambiguous: bool,
}

/// Another writer's way of counting applies only if the schema's own names no message, or one that
/// lacks the payload's fields.
pub(super) fn read<'a>(schema: &Schema, mut payload: &'a [u8]) -> Result<Named<'a>, Error> {
    let mut next = || {
        let zigzag = decode_varint(&mut payload).ok().filter(|zigzag| zigzag % 2 == 0);
        zigzag
            .and_then(|zigzag| usize::try_from(zigzag / 2).ok())
            .ok_or_else(|| Error::new("invalid message indexes"))
    };
    let indexes = match next()? {
        0 => vec![0],
        count => (0..count.min(LEVELS_MAX)).map(|_| next()).collect::<Result<_, _>>()?,
    };
    let (table, file) = (schema.table(), schema.indexed_file());
    let own = table.binary_search_by(|it| it.1.cmp(&indexes)).ok().map(|at| &table[at].0);
    let mut others = Vec::new();
    if indexes.len() > 1 || !file.extension.is_empty() {
        add_others(
            (file.package(), &file.message_type),
            file.extension.iter(),
            &indexes,
            &mut others,
        );
    }
    let named = own.into_iter().chain(others.iter().filter(|it| Some(*it) != own));
    let named = named.map(|name| find(schema, name)).collect::<Result<Vec<_>, _>>()?;
    let mut fitting =
        named.iter().filter(|it| named.len() > 1 && decode::has_only_known_fields(it, payload));
    match fitting.next().or_else(|| named.first()).cloned() {
        Some(message) => {
            Ok(Named { message, bytes: payload, is_ambiguous: fitting.next().is_some() })
        }
        None => Err(Error::new(format!(
            "the schema has no message with index {}",
            Vec::from_iter(indexes.iter().map(usize::to_string)).join(", ")
        ))),
    }
}

/// Returns the message with a full name or a unique end of one, or else the first, and its indexes.
pub(super) fn write(
    schema: &Schema,
    name: Option<&str>,
) -> Result<(MessageDescriptor, Vec<u8>), Error> {
    let Some(name) = name else { return Ok((read(schema, &[0])?.message, vec![0])) };
    let name = name.trim_start_matches('.');
    let (all, suffix) = (schema.table(), format!(".{name}"));
    let names = |list: &[&(String, _)]| Vec::from_iter(list.iter().map(|it| &*it.0)).join(", ");
    let matching = Vec::from_iter(all.iter().filter(|it| it.0.ends_with(&suffix)));
    let (name, indexes) = match (all.iter().find(|it| it.0 == name), &matching[..]) {
        (Some(found), _) | (None, &[found]) => found,
        (None, []) => {
            let all = names(&Vec::from_iter(all));
            return Err(Error::new(format!("no message is named {name}; the schema has {all}")));
        }
        (None, _) => return Err(Error::new(format!("{name} is ambiguous: {}", names(&matching)))),
    };
    let (message, indexes) =
        (find(schema, name)?, if *indexes == [0] { &[] } else { &indexes[..] });
    let mut bytes = Vec::new();
    [indexes.len()]
        .iter()
        .chain(indexes)
        .for_each(|number| encode_varint(*number as u64 * 2, &mut bytes));
    Ok((message, bytes))
}

fn find(schema: &Schema, name: &str) -> Result<MessageDescriptor, Error> {
    schema
        .types
        .pool
        .get_message_by_name(name)
        .ok_or_else(|| Error::new(format!("no message is named {name}")))
}
