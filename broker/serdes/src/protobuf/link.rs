//! Loads a schema's imports and resolves its type names.
//!
//! prost-reflect gets an outline of each file: proto2, without maps, defaults or custom options.
//! Given the whole file, it would reject schemas that other registries accept (an undeclared option,
//! `username` beside `user_name`), panic on malformed map entries, and write maps in random order.

use std::collections::{BTreeSet, HashMap, HashSet};

use prost_reflect::prost_types::field_descriptor_proto::Label;
use prost_reflect::prost_types::{
    EnumDescriptorProto, EnumOptions, FieldOptions, FileDescriptorProto,
};
use prost_reflect::{
    DescriptorPool, EnumDescriptor, FieldDescriptor, Kind, MessageDescriptor, Value,
};

use super::check::Structure;
use super::{builtin, descriptor, error_at, text, tree};
use crate::Error;

/// The name of the schema's own file, which no import statement can name.
const ROOT: &str = "";
/// The sum over all files of the files that each sees, directly or through public imports.
const VISIBLE_FILES_MAX: usize = 20_000;
/// prost-reflect searches all source locations for each error, so larger files get no line numbers.
const LOCATIONS_MAX: usize = 10_000;

/// The types of a schema and its imports.
#[derive(Debug, Default)]
pub(super) struct Types {
    pub(super) pool: DescriptorPool,
    proto3_files: HashSet<String>,
    map_entries: HashSet<String>,
    /// The imported file, if the schema's own file does nothing but export it.
    pub(super) exported: Option<FileDescriptorProto>,
}

impl Types {
    /// Whether the declaration of a field starts with `optional`, `required` or `repeated`.
    pub(super) fn has_label(&self, field: &FieldDescriptor) -> bool {
        match field.containing_oneof() {
            Some(oneof) => oneof.is_synthetic(),
            None if self.map_entries.contains(field.parent_message().full_name()) => false,
            None => field.is_list() || !self.proto3_files.contains(field.parent_file().name()),
        }
    }

    /// The message that the type URL of an `Any` names.
    pub(super) fn message_by_url(&self, url: &str) -> Option<MessageDescriptor> {
        self.pool.get_message_by_name(url.rsplit_once('/')?.1)
    }

    /// The key and the value, if a repeated field of this kind is a map.
    pub(super) fn map_fields(&self, kind: &Kind) -> Option<(FieldDescriptor, FieldDescriptor)> {
        let entry =
            kind.as_message().filter(|entry| self.map_entries.contains(entry.full_name()))?;
        entry.get_field(1).zip(entry.get_field(2))
    }

    /// The value that an absent field has, unless readers can tell that the field is absent.
    pub(super) fn implicit_value(&self, field: &FieldDescriptor) -> Option<Value> {
        match field.kind() {
            _ if field.is_list() => Some(Value::List(Vec::new())),
            Kind::Message(_) => None,
            _ if field.containing_oneof().is_some() => None,
            _ if !self.proto3_files.contains(field.parent_file().name()) => None,
            Kind::Enum(_) => Some(Value::EnumNumber(0)),
            kind => Some(Value::default_value(&kind)),
        }
    }

    /// Whether a writer omits this value.
    pub(super) fn is_implicit(&self, field: &FieldDescriptor, value: &Value) -> bool {
        let float = value.as_f64().or_else(|| value.as_f32().map(f64::from));
        !float.is_some_and(f64::is_sign_negative)
            && self.implicit_value(field).as_ref() == Some(value)
    }

    fn add(
        &mut self,
        file: &mut FileDescriptorProto,
        visible: BTreeSet<String>,
    ) -> Result<(), Error> {
        if file.syntax() == "proto3" {
            self.proto3_files.insert(file.name().to_owned());
        }
        let entries = tree::messages(file)
            .into_iter()
            .filter(|(_, message)| tree::map_entry(message).is_some());
        self.map_entries.extend(entries.map(|(name, _)| name));
        let source_code_info = file.source_code_info.take();
        let Err(error) = self.pool.add_file_descriptor_proto(outline(file, &visible)) else {
            return Ok(());
        };
        // The pool would keep the source locations, so only this second attempt has them.
        let line = source_code_info.and_then(|info| {
            let located =
                FileDescriptorProto { source_code_info: Some(info), ..outline(file, &visible) };
            self.pool.add_file_descriptor_proto(located).err()?.line()
        });
        Err(match line {
            Some(line) => Error::new(format!("line {}: {error}", line + 1)),
            None => Error::new(error.to_string()),
        })
    }
}

/// The first name that an enum declares for a number.
pub(super) fn enum_name(item: &EnumDescriptor, number: i32) -> Option<String> {
    let found = item.get_value(number)?;
    let outline = item.enum_descriptor_proto();
    // Only the outline of an enum with aliases has options, and its values are sorted.
    let first = outline
        .options
        .as_ref()
        .and_then(|_| outline.value.get(outline.value.partition_point(|v| v.number() < number)));
    Some(first.map_or_else(|| found.name(), |value| value.name()).to_owned())
}

/// The [`tree::type_references`] of a file as its text has them.
pub(super) type WrittenNames = Vec<Option<String>>;

/// Returns the schema's own file with fully qualified type names.
pub(super) fn link(
    text: &str,
    imports: &[(&str, &str)],
) -> Result<(FileDescriptorProto, Types, WrittenNames), Error> {
    let mut sources =
        Sources { texts: imports.iter().copied().collect(), structure: Structure::default() };
    sources.texts.insert(ROOT, text);
    let mut types = Types::default();
    // For each linked file, the files that an importer sees. prost-reflect follows only one public import.
    let mut exports: HashMap<String, BTreeSet<String>> = HashMap::new();
    let mut visible_files = 0;
    let mut opened = HashSet::from([ROOT.to_owned()]);
    let mut importers = Vec::new();
    let (mut file, mut next) = (sources.open(ROOT)?, 0);
    loop {
        if let Some(name) = file.dependency.get(next) {
            next += 1;
            if opened.insert(name.clone()) {
                let import = sources.open(name).map_err(|error| in_file(name, error))?;
                importers.push((file, next));
                (file, next) = (import, 0);
            } else if !exports.contains_key(name) {
                return Err(Error::new(format!("import {name:?} is circular")));
            }
            continue;
        }
        let public: HashSet<_> = file.public_dependency.iter().collect();
        let (mut visible, mut exported) =
            (BTreeSet::new(), BTreeSet::from([file.name().to_owned()]));
        for (index, name) in (0..).zip(&file.dependency) {
            visible_files += exports[name].len();
            if visible_files > VISIBLE_FILES_MAX {
                return Err(Error::new(format!(
                    "the files exceed the limit of {VISIBLE_FILES_MAX} imports"
                )));
            }
            visible.extend(exports[name].iter().cloned());
            if public.contains(&index) {
                exported.extend(exports[name].iter().cloned());
            }
        }
        types.add(&mut file, visible).map_err(|error| {
            let missing = file.dependency.iter().find(|name| !sources.has(name));
            let hint = missing.map(|name| format!("; import {name:?}: no reference has this name"));
            in_file(file.name(), Error::new(format!("{error}{}", hint.unwrap_or_default())))
        })?;
        exports.insert(file.name().to_owned(), exported);
        let Some(importer) = importers.pop() else { break };
        if importer.0.name() == ROOT && is_wrapper(&importer.0) {
            types.exported = Some(file);
        }
        (file, next) = importer;
    }
    let written = tree::type_references(&file).cloned().collect();
    if let Some(linked) = types.pool.get_file_by_name(ROOT) {
        qualify(&mut file, linked.file_descriptor_proto());
    }
    Ok((file, types, written))
}

/// Whether a file has one public import and no declaration.
fn is_wrapper(file: &FileDescriptorProto) -> bool {
    let declared =
        file.message_type.len() + file.enum_type.len() + file.service.len() + file.extension.len();
    (file.dependency.len(), file.public_dependency.len(), declared) == (1, 1, 0)
}

fn in_file(name: &str, error: Error) -> Error {
    if name == ROOT { error } else { error_at(&format!("import {name:?}"), error) }
}

struct Sources<'a> {
    texts: HashMap<&'a str, &'a str>,
    structure: Structure,
}

impl Sources<'_> {
    fn has(&self, name: &str) -> bool {
        self.texts.contains_key(name)
            || builtin::standard_file(name).is_some()
            || builtin::text(name).is_some()
    }

    fn open(&mut self, name: &str) -> Result<FileDescriptorProto, Error> {
        let mut file = match (builtin::standard_file(name), self.texts.get(name)) {
            (Some(file), _) => file.file_descriptor_proto().clone(),
            (None, Some(text)) if descriptor::is_base64(text) => descriptor::read(text)?,
            (None, Some(text)) => text::parse(text)?,
            // Files that only declare options are often not registered. A missing type still fails.
            (None, None) => text::parse(&builtin::text(name).unwrap_or_default())?,
        };
        file.name = Some(name.to_owned());
        file.source_code_info.take_if(|info| info.location.len() > LOCATIONS_MAX);
        self.structure.file(&file)?;
        Ok(file)
    }
}

fn outline(file: &FileDescriptorProto, visible: &BTreeSet<String>) -> FileDescriptorProto {
    let is_proto3 = file.syntax() == "proto3";
    let mut file = FileDescriptorProto {
        name: file.name.clone(),
        package: file.package.clone(),
        dependency: visible.iter().cloned().collect(),
        message_type: file.message_type.clone(),
        enum_type: file.enum_type.clone(),
        service: file.service.clone(),
        extension: file.extension.clone(),
        ..Default::default()
    };
    tree::edit_fields(&mut file, |field| {
        let packed = field
            .options
            .take()
            .and_then(|o| o.packed.or_else(|| tree::flag(&o.uninterpreted_option, "packed")));
        if field.label() == Label::Repeated && packed.unwrap_or(is_proto3) {
            field.options = Some(FieldOptions { packed: Some(true), ..Default::default() });
        }
        field.default_value = None;
        field.extendee.take_if(|extendee| extendee.is_empty());
    });
    tree::edit_messages(&mut file.message_type, &mut |message| {
        message.options = None;
        message.reserved_range.clear();
        message.extension_range.iter_mut().for_each(|range| range.options = None);
        message.oneof_decl.iter_mut().for_each(|oneof| oneof.options = None);
        message.enum_type.iter_mut().for_each(outline_enum);
        // proto2 allows equal JSON names. Such a message is read by its declared names only.
        let mut json_names = HashSet::new();
        if !message.field.iter().all(|f| {
            json_names.insert(f.json_name.clone().unwrap_or_else(|| tree::camel_case(f.name())))
        }) {
            message.field.iter_mut().for_each(|field| field.json_name.clone_from(&field.name));
        }
    });
    file.enum_type.iter_mut().for_each(outline_enum);
    for service in &mut file.service {
        service.options = None;
        service.method.iter_mut().for_each(|method| method.options = None);
    }
    file
}

fn outline_enum(item: &mut EnumDescriptorProto) {
    item.options = None;
    item.reserved_range.clear();
    item.value.iter_mut().for_each(|value| value.options = None);
    if tree::has_aliases(item) {
        item.options = Some(EnumOptions { allow_alias: Some(true), ..Default::default() });
        item.value.sort_by_key(|value| value.number());
    }
}

/// Copies the resolved names from a file's linked outline.
fn qualify(file: &mut FileDescriptorProto, linked: &FileDescriptorProto) {
    let mut fields = tree::fields(linked);
    tree::edit_fields(file, |field| {
        if let Some(linked) = fields.next() {
            field.r#type = linked.r#type;
            field.type_name = linked.type_name.clone().filter(|name| !name.is_empty());
            field.extendee.clone_from(&linked.extendee);
        }
    });
    let methods = file.service.iter_mut().flat_map(|service| &mut service.method);
    for (method, linked) in methods.zip(linked.service.iter().flat_map(|service| &service.method)) {
        method.input_type.clone_from(&linked.input_type);
        method.output_type.clone_from(&linked.output_type);
    }
}
