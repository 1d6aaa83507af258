//! Prints a file as `.proto` text without comments, in the layout of Confluent's registry.
//!
//! Records name their message by its position among those that the text spells out, so each of them
//! keeps its index.

use std::collections::{HashMap, HashSet};
use std::mem::{replace, take};
use std::ptr;

use indexmap::IndexMap;
use prost_reflect::prost_types::field_descriptor_proto::{Label, Type};
use prost_reflect::prost_types::{
    DescriptorProto, EnumDescriptorProto, FieldDescriptorProto, FileDescriptorProto,
    MethodDescriptorProto, ServiceDescriptorProto, UninterpretedOption,
};

use super::link::{Types, WrittenNames};
use super::options::{Notes, Options, Spelling, float, quote};
use super::{error_at, tree};
use crate::{Error, PARSED_BYTES_MAX};

const FIELD_NUMBER_MAX: i32 = (1 << 29) - 1;

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Form {
    /// Keeps type names, map entries and the order of declarations of one kind as they are written.
    Canonical,
    /// Qualifies type names, sorts imports, options, fields and values, and prints entries as maps.
    Normalized,
    /// Also drops the remaining differences between equivalent files. Messages may lose their index.
    Identity,
}

/// The options of any kind of declaration.
macro_rules! options {
    ($declaration:expr) => {
        $declaration.options.as_ref().map_or(&[][..], |options| &options.uninterpreted_option)
    };
}

pub(super) fn print(
    (file, written): (&FileDescriptorProto, &WrittenNames),
    types: &Types,
    (form, spelling): (Form, Spelling),
    is_descriptor: bool,
) -> Result<(String, Notes), Error> {
    let written = tree::type_references(file).zip(written).filter(|_| form == Form::Canonical);
    let mut printer = Printer {
        out: String::new(),
        depth: 0,
        starts_section: false,
        options: Options::new(types).spelled(spelling).keeping_order(form == Form::Canonical),
        written: written
            .filter_map(|(it, name)| Some((ptr::from_ref(it), name.as_deref()?)))
            .collect(),
        is_proto3: file.syntax() == "proto3",
        is_descriptor,
        form,
    };
    printer.file(file)?;
    Ok((printer.out, printer.options.notes))
}

struct Printer<'a> {
    out: String,
    depth: usize,
    /// Whether an empty line precedes the next statement.
    starts_section: bool,
    options: Options<'a>,
    /// The type names to print in place of the qualified ones.
    written: HashMap<*const Option<String>, &'a str>,
    is_proto3: bool,
    /// The file was not parsed from text.
    is_descriptor: bool,
    form: Form,
}

/// The messages of a file or of a message.
struct Scope<'a> {
    name: &'a str,
    messages: &'a [DescriptorProto],
    /// The message that each map or group declares, by field name.
    declared_by: HashMap<&'a str, usize>,
    is_implicit: Vec<bool>,
    /// The number of messages up to the last one that a record can name.
    named_count: usize,
}

impl<'a> Scope<'a> {
    fn new(
        (name, messages): (&'a str, &'a [DescriptorProto]),
        fields: impl Iterator<Item = &'a FieldDescriptorProto> + Clone,
        form: Form,
    ) -> Result<Self, Error> {
        let indexes: HashMap<_, _> =
            messages.iter().map(|m| format!(".{}", tree::join(name, m.name()))).zip(0..).collect();
        let is_short = tree::implicit_messages(messages, fields.clone());
        let is_named = |at: &usize| !is_short[*at] && !tree::is_marked_as_entry(&messages[*at]);
        let named_count = (0..messages.len()).rfind(is_named).map_or(0, |last| last + 1);
        let (declared_by, is_implicit) = (HashMap::new(), vec![false; messages.len()]);
        let mut scope = Self { name, messages, declared_by, is_implicit, named_count };
        for field in fields {
            let is_group = field.r#type() == Type::Group;
            let index = indexes.get(field.type_name()).copied().filter(|&index: &usize| {
                let message = &messages[index];
                if is_group {
                    return field.name() == message.name().to_ascii_lowercase();
                }
                // Java skips entries when it normalizes. The clients that send descriptors never do.
                let is_binary = options!(message).iter().any(|option| option.name.is_empty());
                let stays = match form {
                    Form::Canonical => !is_short[index],
                    Form::Normalized => is_binary && index < named_count,
                    Form::Identity => false,
                };
                is_map(field, message) && !stays
            });
            match index.filter(|&index| !scope.is_implicit[index]) {
                Some(index) => {
                    scope.is_implicit[index] = true;
                    scope.declared_by.insert(field.name(), index);
                }
                None if is_group => {
                    return Err(error_at(&tree::join(name, field.name()), "invalid group"));
                }
                None => {}
            }
        }
        Ok(scope)
    }
}

/// Whether `map<K, V>` says everything about a field and its message.
fn is_map(field: &FieldDescriptorProto, entry: &DescriptorProto) -> bool {
    /// `map_entry = true` in binary form.
    const MARK: &[u8] = &[7 << 3, 1];
    let is_mark = |o: &UninterpretedOption| {
        tree::is_named(o, "map_entry") || (o.name.is_empty() && o.string_value() == MARK)
    };
    let is_plain = |f: &FieldDescriptorProto| {
        options!(f).is_empty() && f.default_value.is_none() && json_name(f).is_none()
    };
    field.label() == Label::Repeated
        && field.extendee.is_none()
        && entry.name() == tree::camel_case(&format!("_{}_entry", field.name()))
        && tree::map_entry(entry).is_some_and(|fields| fields.into_iter().all(is_plain))
        && options!(entry).iter().all(is_mark)
        && entry.nested_type.len() + entry.enum_type.len() + entry.extension.len() == 0
        && entry.extension_range.len() + entry.reserved_range.len() + entry.reserved_name.len() == 0
}

impl Printer<'_> {
    fn line(&mut self, text: &str) -> Result<(), Error> {
        if take(&mut self.starts_section) && !self.out.ends_with("{\n") {
            self.out.push('\n');
        }
        for line in text.split('\n') {
            self.out.extend(std::iter::repeat_n("  ", self.depth).chain([line, "\n"]));
        }
        if self.out.len() > PARSED_BYTES_MAX {
            return Err(Error::new(format!(
                "the formatted schema exceeds the limit of {PARSED_BYTES_MAX} bytes"
            )));
        }
        Ok(())
    }

    fn block(
        &mut self,
        head: &str,
        body: impl FnOnce(&mut Self) -> Result<(), Error>,
    ) -> Result<(), Error> {
        self.line(&format!("{head} {{"))?;
        self.depth += 1;
        body(self)?;
        self.depth -= 1;
        self.starts_section = false;
        if self.out.ends_with("{\n") {
            self.out.insert(self.out.len() - 1, '}');
            return Ok(());
        }
        self.line("}")
    }

    fn ordered<T, K: Ord>(
        &self,
        items: impl IntoIterator<Item = T>,
        key: impl FnMut(&T) -> K,
    ) -> Vec<T> {
        let mut items: Vec<_> = items.into_iter().collect();
        if self.form != Form::Canonical {
            items.sort_by_key(key);
        }
        items
    }

    /// For the declarations that only the identity sorts.
    fn by_name<'i, T>(&self, items: &'i [T], name: fn(&T) -> &str) -> Vec<&'i T> {
        self.ordered(items, |&it| (self.form == Form::Identity).then(|| name(it)))
    }

    fn name<'n>(&'n self, reference: &'n Option<String>) -> Option<&'n str> {
        self.written.get(&ptr::from_ref(reference)).copied().or(reference.as_deref())
    }

    fn type_name(&self, field: &FieldDescriptorProto) -> String {
        let scalar =
            || field.r#type().as_str_name().trim_start_matches("TYPE_").to_ascii_lowercase();
        field
            .type_name
            .as_ref()
            .and_then(|_| self.name(&field.type_name))
            .map_or_else(scalar, str::to_owned)
    }

    fn option_statements(
        &mut self,
        holder: &str,
        scope: &str,
        list: &[UninterpretedOption],
    ) -> Result<(), Error> {
        self.starts_section = true;
        for option in self.options.print(holder, scope, list)? {
            self.line(&format!("option {option};"))?;
        }
        self.starts_section = true;
        Ok(())
    }

    fn file(&mut self, file: &FileDescriptorProto) -> Result<(), Error> {
        let package = file.package();
        let is_written = self.form == Form::Canonical && !file.syntax().is_empty();
        if self.is_proto3 || is_written || package.is_empty() && file.message_type.is_empty() {
            self.line(&format!("syntax = \"proto{}\";", if self.is_proto3 { 3 } else { 2 }))?;
        }
        if !package.is_empty() {
            self.line(&format!("package {package};"))?;
        }
        self.starts_section = true;
        let weak = file.weak_dependency.iter().map(|index| (index, "weak "));
        let modifiers: HashMap<_, _> =
            weak.chain(file.public_dependency.iter().map(|index| (index, "public "))).collect();
        let imports = (0..)
            .zip(&file.dependency)
            .map(|(index, name)| (modifiers.get(&index).copied().unwrap_or(""), name));
        let mut imports = self.ordered(imports, |&(_, name)| name);
        imports.sort_by_key(|&(modifier, _)| modifier);
        let mut seen = HashSet::new();
        for (modifier, name) in imports.into_iter().filter(|&import| seen.insert(import)) {
            self.line(&format!("import {modifier}{};", quote(name.as_bytes())))?;
        }
        self.option_statements("FileOptions", package, options!(file))?;
        let scope = Scope::new((package, &file.message_type), file.extension.iter(), self.form)?;
        self.definitions(&scope, &file.enum_type)?;
        self.extensions(&scope, &file.extension)?;
        self.starts_section = true;
        let services = self.by_name(&file.service, ServiceDescriptorProto::name);
        services.into_iter().try_for_each(|service| self.service(package, service))
    }

    fn message_body(
        &mut self,
        parent: &str,
        message: &DescriptorProto,
        nested_form: Form,
    ) -> Result<(), Error> {
        let name = &tree::join(parent, message.name());
        self.reserved(tree::reserved_fields(message), FIELD_NUMBER_MAX, &message.reserved_name)?;
        if tree::is_marked_as_entry(message) {
            self.line("option map_entry = true;")?;
        }
        self.option_statements("MessageOptions", name, options!(message))?;
        let all_fields = message.field.iter().chain(&message.extension);
        let scope = Scope::new((name, &message.nested_type), all_fields, nested_form)?;
        // Plain fields come first, then oneofs, then groups.
        let section = |field: &FieldDescriptorProto| match tree::oneof_of(field) {
            Some(_) => 1,
            None => 2 * u8::from(field.r#type() == Type::Group),
        };
        let mut fields = self.ordered(&message.field, |field| field.number());
        fields.sort_by_key(|field| section(field));
        let mut statements: IndexMap<_, Vec<_>> = IndexMap::new();
        for field in fields {
            let oneof = tree::oneof_of(field);
            let key = (oneof, oneof.is_none().then(|| field.number()));
            statements.entry(key).or_default().push(field);
        }
        let mut last_section = 0;
        for ((oneof, _), fields) in statements {
            self.starts_section |= replace(&mut last_section, section(fields[0])) != last_section;
            match oneof.and_then(|index| message.oneof_decl.get(index)) {
                Some(oneof) => self.block(&format!("oneof {}", oneof.name()), |this| {
                    this.option_statements("OneofOptions", name, options!(oneof))?;
                    fields.iter().try_for_each(|field| this.field(&scope, field))
                })?,
                None => self.field(&scope, fields[0])?,
            }
        }
        self.extension_ranges(name, message)?;
        self.extensions(&scope, &message.extension)?;
        self.definitions(&scope, &message.enum_type)
    }

    fn extension_ranges(&mut self, name: &str, message: &DescriptorProto) -> Result<(), Error> {
        self.starts_section = true;
        for item in self.ordered(&message.extension_range, |item| item.start()) {
            let options =
                brackets(&self.options.print("ExtensionRangeOptions", name, options!(item))?);
            let range = range(item.start(), item.end().saturating_sub(1), FIELD_NUMBER_MAX);
            self.line(&format!("extensions {range}{options};"))?;
        }
        Ok(())
    }

    fn definitions(
        &mut self,
        scope: &Scope<'_>,
        enums: &[EnumDescriptorProto],
    ) -> Result<(), Error> {
        self.starts_section = true;
        for (index, message) in scope.messages.iter().enumerate() {
            let name = message.name();
            if !scope.is_implicit[index] {
                self.block(&format!("message {name}"), |this| {
                    this.message_body(scope.name, message, this.form)
                })?;
            } else if self.is_descriptor
                && index < scope.named_count
                && !tree::is_marked_as_entry(message)
            {
                // A descriptor counts the message of a group, which text cannot spell out.
                self.line(&format!("message {name}_Index {{}}"))?;
            }
        }
        self.by_name(enums, EnumDescriptorProto::name).into_iter().try_for_each(|item| {
            self.block(&format!("enum {}", item.name()), |this| this.enum_body(scope.name, item))
        })
    }

    fn extensions(
        &mut self,
        scope: &Scope<'_>,
        fields: &[FieldDescriptorProto],
    ) -> Result<(), Error> {
        self.starts_section = true;
        let fields = self.ordered(fields, |&field| (field.extendee(), field.number()));
        for fields in fields.chunk_by(|a, b| a.extendee == b.extendee) {
            let head = format!("extend {}", self.name(&fields[0].extendee).unwrap_or_default());
            self.block(&head, |this| fields.iter().try_for_each(|field| this.field(scope, field)))?;
        }
        Ok(())
    }

    fn field(&mut self, scope: &Scope<'_>, field: &FieldDescriptorProto) -> Result<(), Error> {
        let mut options = self.options.print("FieldOptions", scope.name, options!(field))?;
        options.extend(default_value(field).map(|value| format!("default = {value}")));
        options
            .extend(json_name(field).map(|name| format!("json_name = {}", quote(name.as_bytes()))));
        let (name, tail) = (field.name(), format!("= {}{}", field.number(), brackets(&options)));
        let label = match field.label() {
            Label::Repeated => "repeated ",
            Label::Required => "required ",
            Label::Optional if field.proto3_optional() => "optional ",
            Label::Optional if self.is_proto3 || field.oneof_index.is_some() => "",
            Label::Optional => "optional ",
        };
        let Some(&index) = scope.declared_by.get(name) else {
            return self.line(&format!("{label}{} {name} {tail};", self.type_name(field)));
        };
        let (message, is_group) = (&scope.messages[index], field.r#type() == Type::Group);
        match tree::map_entry(message).filter(|_| !is_group) {
            Some([key, value]) => {
                let [key, value] = [key, value].map(|it| self.type_name(it));
                self.line(&format!("map<{key}, {value}> {name} {tail};"))
            }
            None => self.block(&format!("{label}group {} {tail}", message.name()), |this| {
                let place = tree::join(scope.name, name);
                let form = this.check_group((scope.name, &place), message, !options.is_empty())?;
                this.message_body(scope.name, message, form)
            }),
        }
    }

    /// Notes what keeps Java from parsing a group, which may have only plain fields and maps.
    /// Returns the form of its nested messages, which prints map entries as maps if that suffices.
    fn check_group(
        &mut self,
        (parent, place): (&str, &str),
        group: &DescriptorProto,
        has_field_options: bool,
    ) -> Result<Form, Error> {
        let name = tree::join(parent, group.name());
        let has_messages = |form| {
            let fields = group.field.iter().chain(&group.extension);
            Scope::new((&name, &group.nested_type), fields, form)
                .map(|it| it.is_implicit.contains(&false))
        };
        let has_types = has_messages(Form::Identity)? || !group.enum_type.is_empty();
        let faults = [
            (has_field_options || !options!(group).is_empty(), "options"),
            (group.field.iter().any(|it| it.r#type() == Type::Group), "a nested group"),
            (group.field.iter().any(|it| tree::oneof_of(it).is_some()), "a oneof"),
            (group.extension.len() + group.extension_range.len() > 0, "extensions"),
            (group.reserved_range.len() + group.reserved_name.len() > 0, "reserved fields"),
            (has_types, "a nested type"),
        ];
        let error = |fault| error_at(place, format!("Java cannot parse a group with {fault}"));
        if let Some((_, fault)) = faults.into_iter().find(|it| it.0) {
            self.options.notes.unreadable.get_or_insert_with(|| error(fault));
        } else if has_messages(self.form)? && self.options.respells() {
            self.options.notes.miswritten.get_or_insert_with(|| error("a map's entry message"));
            return Ok(Form::Identity);
        }
        Ok(self.form)
    }

    fn reserved(
        &mut self,
        ranges: Vec<(i32, i32)>,
        max: i32,
        names: &[String],
    ) -> Result<(), Error> {
        let ranges = if self.form == Form::Identity { tree::merge_ranges(ranges) } else { ranges };
        for (start, end) in self.ordered(ranges, |range| range.0) {
            self.line(&format!("reserved {};", range(start, end, max)))?;
        }
        let names = self.ordered(names, |&name| name);
        names
            .iter()
            .try_for_each(|name| self.line(&format!("reserved {};", quote(name.as_bytes()))))
    }

    fn enum_body(&mut self, scope: &str, item: &EnumDescriptorProto) -> Result<(), Error> {
        self.reserved(tree::reserved_values(item), i32::MAX, &item.reserved_name)?;
        for option in self.options.print("EnumOptions", scope, options!(item))? {
            self.line(&format!("option {option};"))?;
        }
        // The first value is the default.
        for (_, value) in self
            .ordered(item.value.iter().enumerate(), |&(index, value)| (index > 0, value.number()))
        {
            let options =
                brackets(&self.options.print("EnumValueOptions", scope, options!(value))?);
            self.line(&format!("{} = {}{options};", value.name(), value.number()))?;
        }
        Ok(())
    }

    fn service(&mut self, scope: &str, service: &ServiceDescriptorProto) -> Result<(), Error> {
        let stream = |is_stream| if is_stream { "stream " } else { "" };
        self.block(&format!("service {}", service.name()), |this| {
            this.option_statements("ServiceOptions", scope, options!(service))?;
            for method in this.by_name(&service.method, MethodDescriptorProto::name) {
                let [input, output] = [
                    (method.client_streaming(), &method.input_type),
                    (method.server_streaming(), &method.output_type),
                ]
                .map(|it| format!("{}{}", stream(it.0), this.name(it.1).unwrap_or_default()));
                let head = format!("rpc {} ({input}) returns ({output})", method.name());
                match &this.options.print("MethodOptions", scope, options!(method))?[..] {
                    [] => this.line(&format!("{head};"))?,
                    options => this.block(&head, |this| {
                        options.iter().try_for_each(|o| this.line(&format!("option {o};")))
                    })?,
                }
            }
            Ok(())
        })
    }
}

fn brackets(options: &[String]) -> String {
    match options {
        [] => String::new(),
        [option] => format!(" [{option}]"),
        _ => format!(" [\n  {}\n]", options.join(",\n  ")),
    }
}

fn range(start: i32, end: i32, max: i32) -> String {
    match end {
        _ if end == start => start.to_string(),
        _ if end >= max => format!("{start} to max"),
        _ => format!("{start} to {end}"),
    }
}

/// The JSON name, unless it is the default. Some compilers put the default into descriptors.
fn json_name(field: &FieldDescriptorProto) -> Option<&str> {
    field.json_name.as_deref().filter(|name| *name != tree::camel_case(field.name()))
}

fn default_value(field: &FieldDescriptorProto) -> Option<String> {
    let value = field.default_value.as_deref()?;
    Some(match field.r#type() {
        Type::String => quote(value.as_bytes()),
        // A descriptor holds bytes with their escapes.
        Type::Bytes => format!("\"{value}\""),
        Type::Float => float(value.parse::<f32>().ok()?),
        Type::Double => float(value.parse::<f64>().ok()?),
        _ => value.to_owned(),
    })
}
