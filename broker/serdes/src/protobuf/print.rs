//! Prints a file as `.proto` text, with everything but its comments.
//!
//! Records name their message by its position, so every message keeps its index. A map or a group
//! declares a nested message too, and is printed between the messages that surround that one.

use std::collections::{HashMap, HashSet};
use std::mem::take;

use indexmap::IndexMap;
use prost_reflect::prost_types::field_descriptor_proto::{Label, Type};
use prost_reflect::prost_types::{
    DescriptorProto, EnumDescriptorProto, FieldDescriptorProto, FileDescriptorProto,
    ServiceDescriptorProto, UninterpretedOption,
};

use super::link::Types;
use super::options::{Options, float, quote};
use super::{error_at, tree};
use crate::{Error, PARSED_BYTES_MAX};

const FIELD_NUMBER_MAX: i32 = (1 << 29) - 1;

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Form {
    /// Keeps the order of declarations of one kind.
    Canonical,
    /// Also sorts whatever has no meaningful order.
    Normalized,
}

/// The options of any kind of declaration.
macro_rules! options {
    ($declaration:expr) => {
        $declaration.options.as_ref().map_or(&[][..], |options| &options.uninterpreted_option)
    };
}

pub(super) fn print(
    file: &FileDescriptorProto,
    types: &Types,
    form: Form,
) -> Result<String, Error> {
    let mut printer = Printer {
        out: String::new(),
        depth: 0,
        starts_section: false,
        options: Options::new(types),
        is_proto3: file.syntax() == "proto3",
        form,
    };
    printer.file(file)?;
    Ok(printer.out)
}

struct Printer<'a> {
    out: String,
    depth: usize,
    /// Whether an empty line precedes the next statement.
    starts_section: bool,
    options: Options<'a>,
    is_proto3: bool,
    form: Form,
}

/// The messages of a file or of a message, and how far they are printed.
struct Scope<'a> {
    name: &'a str,
    messages: &'a [DescriptorProto],
    /// The message that each map or group declares, by field name.
    declared_by: HashMap<&'a str, usize>,
    is_implicit: Vec<bool>,
    next: usize,
}

impl<'a> Scope<'a> {
    fn new(
        name: &'a str,
        messages: &'a [DescriptorProto],
        fields: impl Iterator<Item = &'a FieldDescriptorProto> + Clone,
    ) -> Result<Self, Error> {
        let indexes: HashMap<_, _> =
            messages.iter().map(|m| format!(".{}", tree::join(name, m.name()))).zip(0..).collect();
        let is_spelled_out: Vec<_> = messages
            .iter()
            .map(|m| options!(m).iter().any(|o| tree::is_named(o, "map_entry")))
            .collect();
        let last_message = messages.iter().rposition(|message| !tree::is_marked_as_entry(message));
        let mut scope = Self {
            name,
            messages,
            declared_by: HashMap::new(),
            is_implicit: vec![false; messages.len()],
            next: 0,
        };
        for field in fields.clone() {
            let is_group = field.r#type() == Type::Group;
            let index = indexes.get(field.type_name()).copied().filter(|&index: &usize| {
                let message = &messages[index];
                if is_group {
                    return field.name() == message.name().to_ascii_lowercase();
                }
                // A client that counts the messages of the text counts an entry only if it is spelled out.
                let is_counted = Some(index) < last_message && is_spelled_out[index];
                is_map(field, message) && !is_counted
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
        // An entry that was spelled out elsewhere could move a group if it were printed as a map.
        let (groups, others): (Vec<_>, Vec<_>) =
            fields.clone().partition(|field| field.r#type() == Type::Group);
        let declared = fields
            .filter(|field| field.extendee.is_none())
            .filter_map(|field| scope.declared_by.get(field.name()));
        if !groups.is_empty() && !declared.is_sorted() {
            for index in others.iter().filter_map(|field| scope.declared_by.remove(field.name())) {
                scope.is_implicit[index] = false;
            }
        }
        Ok(scope)
    }

    fn first_declared(&self, fields: &[&FieldDescriptorProto]) -> Option<usize> {
        fields.iter().find_map(|field| self.declared_by.get(field.name()).copied())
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
        self.out.extend(std::iter::repeat_n("  ", self.depth).chain([text, "\n"]));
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
        if self.form == Form::Normalized {
            items.sort_by_key(key);
        }
        items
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
        self.line(if self.is_proto3 { "syntax = \"proto3\";" } else { "syntax = \"proto2\";" })?;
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
        let mut scope = Scope::new(package, &file.message_type, file.extension.iter())?;
        let extensions = self.extension_order(&scope, &file.extension);
        self.definitions(&mut scope, &file.enum_type, &extensions)?;
        self.starts_section = true;
        self.ordered(&file.service, |&s| s.name())
            .into_iter()
            .try_for_each(|service| self.service(package, service))
    }

    fn message_body(&mut self, parent: &str, message: &DescriptorProto) -> Result<(), Error> {
        let name = &tree::join(parent, message.name());
        self.reserved(tree::reserved_fields(message), FIELD_NUMBER_MAX, &message.reserved_name)?;
        if tree::is_marked_as_entry(message) {
            self.line("option map_entry = true;")?;
        }
        self.option_statements("MessageOptions", name, options!(message))?;
        let all_fields = || message.field.iter().chain(&message.extension);
        let mut scope = Scope::new(name, &message.nested_type, all_fields())?;
        // Map entries may swap their indexes, because no record names one. Groups may not.
        let has_groups = all_fields().any(|field| field.r#type() == Type::Group);
        let mut fields: Vec<_> = message.field.iter().collect();
        if !has_groups {
            fields = self.ordered(fields, |field| field.number());
            fields.sort_by_key(|field| tree::oneof_of(field).is_some());
        }
        let mut statements: IndexMap<_, Vec<_>> = IndexMap::new();
        for field in fields {
            let oneof = tree::oneof_of(field);
            statements
                .entry((oneof, oneof.is_none().then(|| field.number())))
                .or_default()
                .push(field);
        }
        let extensions = self.extension_order(&scope, &message.extension);
        let groups = extensions
            .iter()
            .zip(1..)
            .filter_map(|(field, end)| Some((scope.first_declared(&[field])?, end)));
        let mut groups = groups.collect::<Vec<_>>().into_iter().peekable();
        let (mut extended, mut after_oneof) = (0, false);
        for ((oneof, _), fields) in statements {
            if let Some(index) = scope.first_declared(&fields) {
                while let Some((_, end)) = groups.next_if(|&(group, _)| group < index) {
                    self.extensions(&mut scope, &extensions[extended..end])?;
                    extended = end;
                }
                self.messages(&mut scope)?;
            }
            self.starts_section |= oneof.is_some() != after_oneof;
            after_oneof = oneof.is_some();
            match oneof.and_then(|index| message.oneof_decl.get(index)) {
                Some(oneof) => self.block(&format!("oneof {}", oneof.name()), |this| {
                    this.option_statements("OneofOptions", name, options!(oneof))?;
                    fields.iter().try_for_each(|field| this.field(&mut scope, field))
                })?,
                None => self.field(&mut scope, fields[0])?,
            }
        }
        self.extension_ranges(name, message)?;
        self.definitions(&mut scope, &message.enum_type, &extensions[extended..])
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
        scope: &mut Scope<'_>,
        enums: &[EnumDescriptorProto],
        extensions: &[&FieldDescriptorProto],
    ) -> Result<(), Error> {
        self.starts_section = true;
        self.messages(scope)?;
        for item in self.ordered(enums, |&item| item.name()) {
            self.block(&format!("enum {}", item.name()), |this| this.enum_body(scope.name, item))?;
        }
        self.starts_section = true;
        self.extensions(scope, extensions)?;
        self.messages(scope)
    }

    /// Prints messages up to the next one that a map or a group declares.
    fn messages(&mut self, scope: &mut Scope<'_>) -> Result<(), Error> {
        while scope.is_implicit.get(scope.next) == Some(&false) {
            let message = &scope.messages[scope.next];
            scope.next += 1;
            self.block(&format!("message {}", message.name()), |this| {
                this.message_body(scope.name, message)
            })?;
        }
        Ok(())
    }

    fn extension_order<'f>(
        &self,
        scope: &Scope<'_>,
        fields: &'f [FieldDescriptorProto],
    ) -> Vec<&'f FieldDescriptorProto> {
        let fields: Vec<_> = fields.iter().collect();
        match scope.first_declared(&fields) {
            Some(_) => fields,
            None => self.ordered(fields, |&field| (field.extendee(), field.number())),
        }
    }

    fn extensions(
        &mut self,
        scope: &mut Scope<'_>,
        fields: &[&FieldDescriptorProto],
    ) -> Result<(), Error> {
        for fields in fields.chunk_by(|a, b| a.extendee == b.extendee && b.r#type() != Type::Group)
        {
            self.messages(scope)?;
            self.block(&format!("extend {}", fields[0].extendee()), |this| {
                fields.iter().try_for_each(|field| this.field(scope, field))
            })?;
        }
        Ok(())
    }

    fn field(&mut self, scope: &mut Scope<'_>, field: &FieldDescriptorProto) -> Result<(), Error> {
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
            return self.line(&format!("{label}{} {name} {tail};", type_name(field)));
        };
        let (message, is_group) = (&scope.messages[index], field.r#type() == Type::Group);
        if is_group && index != scope.next {
            return Err(error_at(scope.name, "the order of the groups has no text form"));
        }
        scope.next += 1;
        match tree::map_entry(message).filter(|_| !is_group) {
            Some([key, value]) => {
                self.line(&format!("map<{}, {}> {name} {tail};", type_name(key), type_name(value)))
            }
            None => self.block(&format!("{label}group {} {tail}", message.name()), |this| {
                this.message_body(scope.name, message)
            }),
        }
    }

    fn reserved(
        &mut self,
        ranges: Vec<(i32, i32)>,
        max: i32,
        names: &[String],
    ) -> Result<(), Error> {
        for (start, end) in
            if self.form == Form::Normalized { tree::merge_ranges(ranges) } else { ranges }
        {
            self.line(&format!("reserved {};", range(start, end, max)))?;
        }
        let names = self.ordered(names, |&name| name);
        names
            .iter()
            .try_for_each(|name| self.line(&format!("reserved {};", quote(name.as_bytes()))))
    }

    fn enum_body(&mut self, scope: &str, item: &EnumDescriptorProto) -> Result<(), Error> {
        self.reserved(tree::reserved_values(item), i32::MAX, &item.reserved_name)?;
        self.option_statements("EnumOptions", scope, options!(item))?;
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
            for method in this.ordered(&service.method, |&method| method.name()) {
                let input = format!("{}{}", stream(method.client_streaming()), method.input_type());
                let output =
                    format!("{}{}", stream(method.server_streaming()), method.output_type());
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
    if options.is_empty() { String::new() } else { format!(" [{}]", options.join(", ")) }
}

fn range(start: i32, end: i32, max: i32) -> String {
    match end {
        _ if end == start => start.to_string(),
        _ if end >= max => format!("{start} to max"),
        _ => format!("{start} to {end}"),
    }
}

fn type_name(field: &FieldDescriptorProto) -> String {
    let scalar = || field.r#type().as_str_name().trim_start_matches("TYPE_").to_ascii_lowercase();
    field.type_name.clone().unwrap_or_else(scalar)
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
