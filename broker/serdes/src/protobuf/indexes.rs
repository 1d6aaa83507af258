//! The message indexes that start a payload: a count, then the position at each level of nesting,
//! all as zigzag varints. A count of 0 means the first message.

use prost_reflect::MessageDescriptor;
use prost_reflect::prost::encoding::{decode_varint, encode_varint};
use prost_reflect::prost_types::{DescriptorProto, FieldDescriptorProto, FileDescriptorProto};

use super::{Schema, decode, tree};
use crate::Error;

/// More levels than a schema can have.
const LEVELS_MAX: usize = 64;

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
    pub(super) fn messages(self, file: &FileDescriptorProto) -> Vec<(String, Vec<usize>)> {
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

/// The messages that records can name, sorted by their indexes.
#[derive(Debug)]
pub(super) struct Table {
    pub(super) own: Vec<(String, Vec<usize>)>,
    /// The indexes of writers that count in another way, if there are any.
    others: Vec<Vec<(String, Vec<usize>)>>,
}

impl Table {
    pub(super) fn new(file: &FileDescriptorProto, counting: Counting) -> Self {
        let own = counting.messages(file);
        // JavaScript also skips the entries that the text spells out.
        let mut without_entries: Vec<(String, Vec<usize>)> = Vec::new();
        for (name, indexes) in &own {
            let mut path = without_entries.last().map(|it| it.1.clone()).unwrap_or_default();
            path.truncate(indexes.len());
            match path.get_mut(indexes.len() - 1) {
                Some(sibling) => *sibling += 1,
                None => path.push(0),
            }
            without_entries.push((name.clone(), path));
        }
        let mut others = vec![without_entries, Counting::InPlace.messages(file)];
        others.retain(|it| *it != own);
        Self { own, others }
    }
}

/// Returns the message that a payload names, and the bytes after the indexes. Another writer's way of
/// counting applies only if the schema's own names no message, or one that lacks the payload's fields.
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
    let indexes = match next()? {
        0 => vec![0],
        count => (0..count.min(LEVELS_MAX)).map(|_| next()).collect::<Result<_, _>>()?,
    };
    let table = schema.table();
    let named = [&table.own].into_iter().chain(&table.others).filter_map(|messages| {
        let at = messages.binary_search_by(|it| it.1.cmp(&indexes)).ok()?;
        Some(&messages[at].0)
    });
    let mut named = named.map(|name| find(schema, name)).collect::<Result<Vec<_>, _>>()?;
    named.dedup();
    let fitting =
        named.iter().find(|it| named.len() > 1 && decode::has_only_known_fields(it, payload));
    match fitting.or_else(|| named.first()) {
        Some(message) => Ok((message.clone(), payload)),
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
    let Some(name) = name else { return Ok((read(schema, &[0])?.0, vec![0])) };
    let name = name.trim_start_matches('.');
    let (all, suffix) = (&schema.table().own, format!(".{name}"));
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
