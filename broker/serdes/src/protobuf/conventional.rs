//! The changes that Confluent's registry accepts, although a reader may then fail or lose values.
//!
//! Unlike in `compatibility`, groups and fields that enter a oneof are not compared, a field without a
//! label may become repeated, and a referenced message may move to another package.

use std::collections::HashSet;

use prost_reflect::prost::encoding::WireType;
use prost_reflect::{Cardinality, FieldDescriptor, Kind, MessageDescriptor};

use super::compatibility::{family, oneof};
use super::{Schema, tree};

pub(super) fn tolerates(reader: &Schema, writer: &Schema) -> bool {
    let mut check = Check { reader, writer, pending: Vec::new(), seen: HashSet::new() };
    let kept: HashSet<_> = tree::messages(&reader.file).into_iter().map(|(name, _)| name).collect();
    for (name, _) in writer.message_indexes() {
        match [reader, writer].map(|schema| schema.types.pool.get_message_by_name(name)) {
            [Some(read), Some(written)] if kept.contains(name) => check.enqueue(read, written),
            _ => return false,
        }
    }
    while let Some((read, written)) = check.pending.pop() {
        if !check.plain_fields(&read, &written) || !check.oneofs(&read, &written) {
            return false;
        }
    }
    reader.file.package() == writer.file.package()
}

struct Check<'a> {
    reader: &'a Schema,
    writer: &'a Schema,
    pending: Vec<(MessageDescriptor, MessageDescriptor)>,
    seen: HashSet<String>,
}

fn is_plain(field: &FieldDescriptor) -> bool {
    !field.is_group() && oneof(field).is_none()
}

fn local_name(message: &MessageDescriptor) -> &str {
    message.full_name()[message.package_name().len()..].trim_start_matches('.')
}

impl Check<'_> {
    fn enqueue(&mut self, reader: MessageDescriptor, writer: MessageDescriptor) {
        if self.seen.insert(writer.full_name().to_owned()) {
            self.pending.push((reader, writer));
        }
    }

    fn plain_fields(&mut self, reader: &MessageDescriptor, writer: &MessageDescriptor) -> bool {
        let is_required = |field: &FieldDescriptor| field.cardinality() == Cardinality::Required;
        let mut required = writer.fields().filter(|it| is_plain(it) && is_required(it));
        required.all(|it| reader.get_field(it.number()).is_some_and(|it| !it.is_group()))
            && reader.fields().filter(is_plain).all(|read| {
                match writer.get_field(read.number()).filter(is_plain) {
                    Some(written) => self.field(&read, &written),
                    None => !is_required(&read),
                }
            })
    }

    fn oneofs(&mut self, reader: &MessageDescriptor, writer: &MessageDescriptor) -> bool {
        let joins_at_most_one = reader.oneofs().filter(|it| !it.is_synthetic()).all(|read| {
            let known =
                Vec::from_iter(read.fields().filter_map(|it| writer.get_field(it.number())));
            known.len() < 2 || !known.iter().any(is_plain)
        });
        let names: HashSet<_> = reader.oneofs().map(|it| it.name().to_owned()).collect();
        let mut kept = writer.oneofs().filter(|it| !it.is_synthetic() && names.contains(it.name()));
        joins_at_most_one
            && kept.all(|written| {
                written.fields().filter(|it| !it.is_group()).all(|field| {
                    let read = reader.get_field(field.number());
                    let is_member =
                        |it: &_| oneof(it).is_some_and(|it| it.name() == written.name());
                    read.filter(is_member).is_some_and(|read| self.field(&read, &field))
                })
            })
    }

    fn field(&mut self, reader: &FieldDescriptor, writer: &FieldDescriptor) -> bool {
        let (types, kinds) =
            ([&self.reader.types, &self.writer.types], (reader.kind(), writer.kind()));
        match (types[0].map_fields(&kinds.0), types[1].map_fields(&kinds.1), kinds) {
            (Some(read), Some(written), _) => {
                // A spelled-out entry may have another as its value.
                types[0].map_fields(&read.1.kind()).is_none()
                    && self.field(&read.0, &written.0)
                    && self.field(&read.1, &written.1)
            }
            (None, None, (Kind::Message(read), Kind::Message(written))) => {
                let is_same = local_name(&read) == local_name(&written);
                self.enqueue(read, written);
                is_same
            }
            (None, None, (read, written)) => {
                let has_new_label = types[0].has_label(reader)
                    && types[1].has_label(writer)
                    && reader.cardinality() != writer.cardinality();
                family(&read) == family(&written)
                    && (read.wire_type() == WireType::LengthDelimited || !has_new_label)
            }
            _ => false,
        }
    }
}
