//! Names and traversals of a file's declarations.

use std::collections::HashSet;

use prost_reflect::prost_types::field_descriptor_proto::{Label, Type};
use prost_reflect::prost_types::{
    DescriptorProto, EnumDescriptorProto, FieldDescriptorProto, FileDescriptorProto,
    MessageOptions, UninterpretedOption,
};

pub(super) fn join(scope: &str, name: &str) -> String {
    if scope.is_empty() { name.to_owned() } else { format!("{scope}.{name}") }
}

/// The default JSON name of a field.
pub(super) fn camel_case(name: &str) -> String {
    let mut words = name.split('_');
    let mut result = words.next().unwrap_or_default().to_owned();
    for mut word in words.map(str::chars) {
        result.extend(word.next().map(|first| first.to_ascii_uppercase()));
        result.extend(word);
    }
    result
}

/// Every message with its full name, parents first.
pub(super) fn messages(file: &FileDescriptorProto) -> Vec<(String, &DescriptorProto)> {
    fn collect<'a>(
        scope: &str,
        list: &'a [DescriptorProto],
        all: &mut Vec<(String, &'a DescriptorProto)>,
    ) {
        for message in list {
            let name = join(scope, message.name());
            all.push((name.clone(), message));
            collect(&name, &message.nested_type, all);
        }
    }
    let mut all = Vec::new();
    collect(file.package(), &file.message_type, &mut all);
    all
}

pub(super) fn edit_messages(
    list: &mut [DescriptorProto],
    edit: &mut impl FnMut(&mut DescriptorProto),
) {
    for message in list {
        edit(message);
        edit_messages(&mut message.nested_type, edit);
    }
}

/// Edits every field and extension, in the order of [`fields`].
pub(super) fn edit_fields(
    file: &mut FileDescriptorProto,
    mut edit: impl FnMut(&mut FieldDescriptorProto),
) {
    file.extension.iter_mut().for_each(&mut edit);
    edit_messages(&mut file.message_type, &mut |message| {
        message.field.iter_mut().chain(&mut message.extension).for_each(&mut edit);
    });
}

pub(super) fn fields(file: &FileDescriptorProto) -> impl Iterator<Item = &FieldDescriptorProto> {
    let nested = messages(file).into_iter().flat_map(|(_, m)| m.field.iter().chain(&m.extension));
    file.extension.iter().chain(nested)
}

/// Every name of a type that a declaration uses.
pub(super) fn type_references(file: &FileDescriptorProto) -> impl Iterator<Item = &Option<String>> {
    let methods = file.service.iter().flat_map(|service| &service.method);
    let of_methods = methods.flat_map(|method| [&method.input_type, &method.output_type]);
    fields(file).flat_map(|field| [&field.type_name, &field.extendee]).chain(of_methods)
}

/// Whether a `map<K, V>` or a group declares each of the messages of one scope.
pub(super) fn implicit_messages<'a>(
    messages: &[DescriptorProto],
    fields: impl Iterator<Item = &'a FieldDescriptorProto>,
) -> Vec<bool> {
    let groups = fields.filter(|field| field.r#type() == Type::Group);
    let groups: HashSet<_> = groups.filter_map(|it| it.type_name().rsplit('.').next()).collect();
    let is_short = |it: &MessageOptions| it.map_entry() && it.uninterpreted_option.is_empty();
    let is_implicit = |it: &DescriptorProto| {
        groups.contains(it.name()) || it.options.as_ref().is_some_and(is_short)
    };
    messages.iter().map(is_implicit).collect()
}

/// The index of a field's oneof, unless that oneof only marks a proto3 `optional`.
pub(super) fn oneof_of(field: &FieldDescriptorProto) -> Option<usize> {
    field.oneof_index.filter(|_| !field.proto3_optional()).and_then(|index| index.try_into().ok())
}

pub(super) fn has_aliases(item: &EnumDescriptorProto) -> bool {
    let mut numbers = HashSet::new();
    !item.value.iter().all(|value| numbers.insert(value.number()))
}

pub(super) fn is_named(option: &UninterpretedOption, name: &str) -> bool {
    matches!(&option.name[..], [part] if !part.is_extension && part.name_part == name)
}

/// The value of a standard Boolean option in text.
pub(super) fn flag(options: &[UninterpretedOption], name: &str) -> Option<bool> {
    options.iter().rfind(|option| is_named(option, name))?.identifier_value().parse().ok()
}

pub(super) fn is_marked_as_entry(message: &DescriptorProto) -> bool {
    message.options.as_ref().is_some_and(|options| options.map_entry())
}

/// The key and the value of a well-formed map entry.
pub(super) fn map_entry(message: &DescriptorProto) -> Option<[&FieldDescriptorProto; 2]> {
    let [first, second] = &message.field[..] else { return None };
    let [key, value] = if first.number() == 1 { [first, second] } else { [second, first] };
    let is = |field: &FieldDescriptorProto, name, number| {
        (field.name(), field.number(), field.label()) == (name, number, Label::Optional)
            && field.oneof_index.is_none()
    };
    let is_key = key.type_name().is_empty()
        && !matches!(key.r#type(), Type::Double | Type::Float | Type::Bytes);
    (is_marked_as_entry(message) && is_key && is(key, "key", 1) && is(value, "value", 2))
        .then_some([key, value])
}

/// Sorts inclusive ranges and joins those that touch.
pub(super) fn merge_ranges(mut ranges: Vec<(i32, i32)>) -> Vec<(i32, i32)> {
    ranges.sort_unstable();
    ranges.dedup_by(|next, kept| {
        let touches = next.0 <= kept.1.saturating_add(1);
        if touches {
            kept.1 = kept.1.max(next.1);
        }
        touches
    });
    ranges
}

pub(super) fn reserved_fields(message: &DescriptorProto) -> Vec<(i32, i32)> {
    message.reserved_range.iter().map(|r| (r.start(), r.end().saturating_sub(1))).collect()
}

pub(super) fn reserved_values(item: &EnumDescriptorProto) -> Vec<(i32, i32)> {
    item.reserved_range.iter().map(|r| (r.start(), r.end())).collect()
}
