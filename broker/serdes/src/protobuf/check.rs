//! The limits that every file must keep, and the language rules that only a new schema must keep.

use std::collections::HashSet;

use prost_reflect::DescriptorPool;
use prost_reflect::prost_types::field_descriptor_proto::{Label, Type};
use prost_reflect::prost_types::{
    DescriptorProto, EnumDescriptorProto, FieldDescriptorProto, FileDescriptorProto,
};

use super::{error_at, tree};
use crate::Error;

pub(super) const EDITIONS: &str =
    "Protobuf editions are not supported; use proto2 or proto3 syntax";
/// Of a fully qualified name or an import.
pub(super) const NAME_BYTES_MAX: usize = 512;
/// In a schema and its imports together.
const DECLARATIONS_MAX: usize = 50_000;
/// A type name is looked up once for each part.
const PACKAGE_PARTS_MAX: usize = 32;
const EXTENSION_RANGES_MAX: usize = 1000;

fn require(holds: bool, place: &str, reason: impl std::fmt::Display) -> Result<(), Error> {
    if holds { Ok(()) } else { Err(error_at(place, reason)) }
}

/// Checks that files are safe to link and to print. A descriptor can hold any string as a name.
#[derive(Default)]
pub(super) struct Structure {
    declarations: usize,
}

impl Structure {
    pub(super) fn file(&mut self, file: &FileDescriptorProto) -> Result<(), Error> {
        match file.syntax() {
            "" | "proto2" | "proto3" => {}
            "editions" => return Err(Error::new(EDITIONS)),
            other => return Err(Error::new(format!("unknown syntax {other:?}"))),
        }
        let scope = file.package();
        require(
            scope.split('.').count() <= PACKAGE_PARTS_MAX,
            scope,
            format_args!("the package exceeds the limit of {PACKAGE_PARTS_MAX} parts"),
        )?;
        if !scope.is_empty() {
            scope.split('.').try_fold(String::new(), |scope, part| {
                self.declare(&scope, &part.replace('-', "_"))
            })?;
            require(scope.split('.').all(|it| !it.starts_with('-')), scope, "invalid package")?;
        }
        for import in &file.dependency {
            self.count(import)?;
        }
        for service in &file.service {
            let name = self.declare(scope, service.name())?;
            service
                .method
                .iter()
                .try_for_each(|method| self.declare(&name, method.name()).map(drop))?;
        }
        file.extension.iter().try_for_each(|field| self.field(scope, field, true))?;
        file.enum_type.iter().try_for_each(|item| self.enumeration(scope, item))?;
        file.message_type.iter().try_for_each(|message| self.message(scope, message))
    }

    fn count(&mut self, name: &str) -> Result<(), Error> {
        self.declarations += 1;
        require(
            name.len() <= NAME_BYTES_MAX,
            name,
            format_args!("the name exceeds the limit of {NAME_BYTES_MAX} bytes"),
        )?;
        require(
            self.declarations <= DECLARATIONS_MAX,
            name,
            format_args!(
                "the schema and its imports exceed the limit of {DECLARATIONS_MAX} declarations"
            ),
        )
    }

    fn declare(&mut self, scope: &str, name: &str) -> Result<String, Error> {
        let full_name = tree::join(scope, name);
        self.count(&full_name)?;
        require(
            is_identifier(name) && !name.contains(super::text::HYPHEN),
            &full_name,
            "the name is not an identifier",
        )?;
        Ok(full_name)
    }

    fn message(&mut self, scope: &str, message: &DescriptorProto) -> Result<(), Error> {
        let name = &self.declare(scope, message.name())?;
        require(
            message.extension_range.len() <= EXTENSION_RANGES_MAX,
            name,
            format_args!(
                "the message exceeds the limit of {EXTENSION_RANGES_MAX} extension ranges"
            ),
        )?;
        // prost-reflect reads `packed` and `allow_alias` through a schema's own copy of these
        // messages, and panics if the copy changes their encoding.
        if name == "google.protobuf.FieldOptions" || name == "google.protobuf.EnumOptions" {
            let is_flag = |f: &FieldDescriptorProto| {
                (f.number(), f.label(), f.r#type()) == (2, Label::Optional, Type::Bool)
            };
            require(message.field.iter().any(is_flag), name, "field 2 must be an optional bool")?;
        }
        message
            .oneof_decl
            .iter()
            .try_for_each(|oneof| self.declare(name, oneof.name()).map(drop))?;
        message.field.iter().try_for_each(|field| self.field(name, field, false))?;
        message.extension.iter().try_for_each(|field| self.field(name, field, true))?;
        message.enum_type.iter().try_for_each(|item| self.enumeration(name, item))?;
        message.nested_type.iter().try_for_each(|nested| self.message(name, nested))
    }

    fn enumeration(&mut self, scope: &str, item: &EnumDescriptorProto) -> Result<(), Error> {
        self.declare(scope, item.name())?;
        item.value.iter().try_for_each(|value| {
            let name = self.declare(scope, value.name())?;
            require(!matches!(value.name(), "option" | "reserved"), &name, "the name is a keyword")
        })
    }

    fn field(
        &mut self,
        scope: &str,
        field: &FieldDescriptorProto,
        is_extension: bool,
    ) -> Result<(), Error> {
        let name = &self.declare(scope, field.name())?;
        let is_named = !field.type_name().is_empty();
        let has_type = field.r#type.map_or(is_named, |number| {
            Type::try_from(number)
                .is_ok_and(|t| is_named == matches!(t, Type::Message | Type::Enum | Type::Group))
        });
        require(has_type, name, "invalid type")?;
        require(field.extendee().is_empty() != is_extension, name, "invalid extendee")?;
        let may_join_oneof = field.label() == Label::Optional && !is_extension;
        require(
            field.oneof_index.is_none() || may_join_oneof,
            name,
            "the field cannot be in a oneof",
        )?;
        // protox has taken the first of each out of the options.
        let mut options = field.options.iter().flat_map(|options| &options.uninterpreted_option);
        let repeats =
            options.any(|o| tree::is_named(o, "default") || tree::is_named(o, "json_name"));
        require(!repeats, name, "default or json_name is set twice")?;
        let is_literal = field.default_value.as_deref().is_none_or(|value| match field.r#type() {
            _ if is_named => is_identifier(value),
            Type::String => true,
            Type::Bytes => {
                !value.replace("\\\\", "_").replace("\\\"", "_").contains('"')
                    && !value.replace("\\\\", "_").ends_with('\\')
            }
            Type::Bool => value.parse::<bool>().is_ok(),
            _ => value.parse::<f64>().is_ok(),
        });
        require(is_literal, name, "invalid default value")
    }
}

fn is_identifier(name: &str) -> bool {
    name.starts_with(|c: char| !c.is_ascii_digit())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
}

/// Rules of protoc that do not affect reading. Other registries may have stored violations.
pub(super) fn language_rules(
    file: &FileDescriptorProto,
    pool: &DescriptorPool,
) -> Result<(), Error> {
    let check_enums = |scope: &str, enums: &[EnumDescriptorProto]| {
        enums.iter().try_for_each(|item| {
            let name = &tree::join(scope, item.name());
            let starts_at_zero = item.value.first().is_some_and(|value| value.number() == 0);
            require(
                starts_at_zero || file.syntax() != "proto3",
                name,
                "the first value of a proto3 enum must be 0",
            )?;
            let allows = item
                .options
                .as_ref()
                .and_then(|o| tree::flag(&o.uninterpreted_option, "allow_alias"));
            require(
                allows == Some(true) || !tree::has_aliases(item),
                name,
                "values share a number without allow_alias",
            )?;
            let values = item.value.iter().map(|value| (value.name(), value.number()));
            unreserved(name, values, tree::reserved_values(item), &item.reserved_name)
        })
    };
    check_enums(file.package(), &file.enum_type)?;
    for (name, message) in tree::messages(file) {
        check_enums(&name, &message.enum_type)?;
        let fields = message.field.iter().map(|field| (field.name(), field.number()));
        unreserved(&name, fields, tree::reserved_fields(message), &message.reserved_name)?;
    }
    let mut extensions = HashSet::new();
    for field in tree::fields(file) {
        if let (Some(value), Some(type_name)) = (&field.default_value, &field.type_name) {
            let found =
                pool.get_enum_by_name(type_name).and_then(|item| item.get_value_by_name(value));
            require(
                found.is_some(),
                field.name(),
                format_args!("the default {value} is not a value of {type_name}"),
            )?;
        }
        let is_free = field
            .extendee
            .as_ref()
            .is_none_or(|extendee| extensions.insert((extendee, field.number())));
        require(is_free, field.name(), "the extension number is already used")?;
    }
    Ok(())
}

fn unreserved<'a>(
    scope: &str,
    mut members: impl Iterator<Item = (&'a str, i32)>,
    ranges: Vec<(i32, i32)>,
    names: &[String],
) -> Result<(), Error> {
    require(
        ranges.iter().all(|(start, end)| start <= end),
        scope,
        "a reserved range ends before its start",
    )?;
    let ranges = tree::merge_ranges(ranges);
    let names: HashSet<&str> = names.iter().map(String::as_str).collect();
    members.try_for_each(|(name, number)| {
        let range = ranges.get(ranges.partition_point(|&(_, end)| end < number));
        require(
            range.is_none_or(|&(start, _)| number < start),
            scope,
            format_args!("{name} uses the reserved number {number}"),
        )?;
        require(!names.contains(name), scope, format_args!("the name {name} is reserved"))
    })
}
