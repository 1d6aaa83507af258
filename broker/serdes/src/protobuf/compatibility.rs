//! Whether one schema reads the data of another. Messages match by name, and fields by number.

use std::collections::{HashMap, HashSet, VecDeque};
use std::fmt::Display;

use prost_reflect::prost::encoding::WireType;
use prost_reflect::{Cardinality, FieldDescriptor, Kind, MessageDescriptor, OneofDescriptor};

use super::{Schema, tree};
use crate::INCOMPATIBILITIES_MAX;

pub(super) fn incompatibilities(reader: &Schema, writer: &Schema) -> Vec<String> {
    let (read, written) = (reader.file.package(), writer.file.package());
    if read != written {
        return vec![format!(
            "PACKAGE_CHANGED at package: the reader has {read:?} and the writer has {written:?}"
        )];
    }
    let mut check =
        Check { reader, writer, pending: VecDeque::new(), seen: HashSet::new(), found: Vec::new() };
    let kept: HashSet<_> = tree::messages(&reader.file).into_iter().map(|(name, _)| name).collect();
    // A map entry is compared through its field, which may be renamed or removed.
    for (name, _) in tree::messages(&writer.file)
        .iter()
        .filter(|(_, message)| tree::map_entry(message).is_none())
    {
        match [reader, writer].map(|schema| schema.types.pool.get_message_by_name(name)) {
            [Some(read), Some(written)] if kept.contains(name) => check.enqueue(read, written),
            _ => {
                check.report("MESSAGE_REMOVED", name, "the reader lacks this message of the writer")
            }
        }
    }
    while let Some((read, written)) = check.pending.pop_front() {
        check.fields(&read, &written);
        check.oneofs(&read, &written);
    }
    check.found
}

struct Check<'a> {
    reader: &'a Schema,
    writer: &'a Schema,
    pending: VecDeque<(MessageDescriptor, MessageDescriptor)>,
    seen: HashSet<String>,
    found: Vec<String>,
}

impl Check<'_> {
    fn report(&mut self, rule: &str, path: &str, explanation: impl Display) {
        if self.found.len() < INCOMPATIBILITIES_MAX {
            self.found.push(format!("{rule} at {path}: {explanation}"));
        }
    }

    fn enqueue(&mut self, reader: MessageDescriptor, writer: MessageDescriptor) {
        if self.seen.insert(writer.full_name().to_owned()) {
            self.pending.push_back((reader, writer));
        }
    }

    fn fields(&mut self, reader: &MessageDescriptor, writer: &MessageDescriptor) {
        let is_required = |field: &FieldDescriptor| field.cardinality() == Cardinality::Required;
        for read in reader.fields() {
            let (path, number) = (read.full_name(), read.number());
            let written = writer.get_field(number);
            if is_required(&read) && !written.as_ref().is_some_and(is_required) {
                self.report(
                    "REQUIRED_FIELD_ADDED",
                    path,
                    format_args!("the reader requires field {number}, which the writer may omit"),
                );
            }
            let Some(written) = written else { continue };
            let map = |schema: &Schema, field: &FieldDescriptor| {
                schema.types.map_fields(&field.kind()).filter(|_| !field.is_group())
            };
            match map(self.reader, &read).zip(map(self.writer, &written)) {
                Some((read, written)) => {
                    self.field(path, "the map key", &read.0, &written.0);
                    self.field(path, "the map value", &read.1, &written.1);
                }
                None => self.field(path, &format!("field {number}"), &read, &written),
            }
        }
        for written in
            writer.fields().filter(|f| is_required(f) && reader.get_field(f.number()).is_none())
        {
            let explanation =
                format!("the reader lacks field {}, which the writer requires", written.number());
            self.report("REQUIRED_FIELD_REMOVED", written.full_name(), explanation);
        }
    }

    fn field(
        &mut self,
        path: &str,
        subject: &str,
        reader: &FieldDescriptor,
        writer: &FieldDescriptor,
    ) {
        let rule = match (reader.kind(), writer.kind()) {
            _ if reader.is_group() != writer.is_group() => "FIELD_KIND_CHANGED",
            (Kind::Message(read), Kind::Message(written))
                if read.full_name() == written.full_name() =>
            {
                return self.enqueue(read, written);
            }
            (Kind::Message(_), Kind::Message(_)) => "FIELD_NAMED_TYPE_CHANGED",
            (Kind::Message(_), _) | (_, Kind::Message(_)) => "FIELD_KIND_CHANGED",
            (read, written) if family(&read) != family(&written) => "FIELD_SCALAR_KIND_CHANGED",
            (read, _)
                if read.wire_type() != WireType::LengthDelimited
                    && reader.is_list() != writer.is_list() =>
            {
                "FIELD_NUMERIC_LABEL_CHANGED"
            }
            _ => return,
        };
        let [read, written] = [reader, writer].map(|field| {
            let label = if field.is_list() { "repeated " } else { "" };
            format!("{label}{}{:?}", if field.is_group() { "group " } else { "" }, field.kind())
        });
        self.report(
            rule,
            path,
            format_args!("{subject} is {read} in the reader and {written} in the writer"),
        );
    }

    fn oneofs(&mut self, reader: &MessageDescriptor, writer: &MessageDescriptor) {
        let oneof_in = |message: &MessageDescriptor, field: &FieldDescriptor| {
            message.get_field(field.number()).and_then(|f| oneof(&f))
        };
        let mut by_name = HashMap::new();
        for read in reader.oneofs().filter(|oneof| !oneof.is_synthetic()) {
            // The reader keeps one member, so the writer must not be able to set two.
            let shared: Vec<_> =
                read.fields().filter(|field| writer.get_field(field.number()).is_some()).collect();
            let existing = shared.iter().find_map(|field| Some((field, oneof_in(writer, field)?)));
            let (rule, clash) = match &existing {
                Some((member, written)) => {
                    let moved = shared
                        .iter()
                        .find(|field| oneof_in(writer, field).as_ref() != Some(written));
                    ("FIELD_MOVED_TO_EXISTING_ONEOF", moved.zip(Some(*member)))
                }
                None => ("MULTIPLE_FIELDS_MOVED_TO_ONEOF", shared.get(1).zip(shared.first())),
            };
            if let Some((moved, member)) = clash {
                let (oneof, member) = (read.name(), member.name());
                let explanation = format!(
                    "the reader's oneof {oneof} also has {member}, and the writer may set both"
                );
                self.report(rule, moved.full_name(), explanation);
            }
            by_name.insert(read.name().to_owned(), read);
        }
        for written in writer.oneofs().filter(|oneof| !oneof.is_synthetic()) {
            let renamed = || written.fields().find_map(|field| oneof_in(reader, &field));
            let Some(read) = by_name.get(written.name()).cloned().or_else(renamed) else {
                continue;
            };
            for field in
                written.fields().filter(|field| oneof_in(reader, field).as_ref() != Some(&read))
            {
                let explanation = format!(
                    "the reader's oneof {} lacks the writer's field {}",
                    read.name(),
                    field.number()
                );
                self.report("ONEOF_FIELD_REMOVED", field.full_name(), explanation);
            }
        }
    }
}

pub(super) fn oneof(field: &FieldDescriptor) -> Option<OneofDescriptor> {
    field.containing_oneof().filter(|oneof| !oneof.is_synthetic())
}

/// One representative of the types that share an encoding.
pub(super) fn family(kind: &Kind) -> Kind {
    match kind {
        Kind::Int32 | Kind::Uint32 | Kind::Uint64 | Kind::Bool | Kind::Enum(_) => Kind::Int64,
        Kind::Sint32 => Kind::Sint64,
        Kind::Sfixed32 => Kind::Fixed32,
        Kind::Sfixed64 => Kind::Fixed64,
        Kind::String => Kind::Bytes,
        other => other.clone(),
    }
}
