//! Converts options between text and their binary form, so that equal values print alike.
//!
//! Other registries do not check options. An option that no file declares, or whose value does not
//! fit its declaration, therefore stays in the text as written. It has no binary form.

use std::collections::HashSet;

use indexmap::IndexSet;
use prost_reflect::prost::Message;
use prost_reflect::prost_types::UninterpretedOption;
use prost_reflect::{
    DescriptorPool, DynamicMessage, ExtensionDescriptor, Kind, MessageDescriptor, ReflectMessage,
    Value,
};

use super::budget::{Budget, STEPS_PER_VALUE};
use super::link::{Types, enum_name};
use super::text::OPTION_DEPTH_MAX;
use super::{aggregate, error_at, tree};
use crate::Error;

/// Wraps a descriptor's binary options as one option without a name.
pub(super) fn encoded(bytes: Vec<u8>) -> UninterpretedOption {
    UninterpretedOption { string_value: Some(bytes), ..Default::default() }
}

/// Java fails on an entry of this map that lacks its key or its value.
const PARAMS_ENTRY: &str = "confluent.Meta.ParamsEntry";

const EXPANDED_ANY: &str = "Java cannot parse an expanded Any";
const LATE_EXTENSION: &str = "Java cannot parse a name in parentheses after one without them";

/// Whose text to print.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Spelling {
    Current,
    /// That of earlier releases, by which the registry finds what they have stored.
    Former,
}

/// What printing has found out about the options.
#[derive(Default, Debug)]
pub(super) struct Notes {
    /// The two spellings may differ.
    pub(super) is_respelled: bool,
    /// The first option or group that a stock client cannot parse in the printed text.
    pub(super) unreadable: Option<Error>,
    /// The first one that it can parse in the printed text, but not as it was written.
    pub(super) miswritten: Option<Error>,
}

pub(super) struct Options<'a> {
    types: &'a Types,
    budget: Budget,
    /// For the values that need a second attempt. Beyond it they stay as written, so that a stored
    /// schema still parses.
    second_budget: Budget,
    /// What one token can cost in the longest search of a oneof or of extensions.
    token_cost: usize,
    keeps_order: bool,
    spelling: Spelling,
    /// All packages, with their parents.
    packages: HashSet<&'a str>,
    pub(super) notes: Notes,
}

impl<'a> Options<'a> {
    pub(super) fn new(types: &'a Types) -> Self {
        let searches = types
            .pool
            .all_messages()
            .map(|m| m.oneofs().map(|o| o.fields().len()).fold(m.extensions().len(), usize::max));
        let packages = types.pool.file_descriptor_protos().flat_map(|file| scopes(file.package()));
        Self {
            types,
            spelling: Spelling::Current,
            packages: packages.collect(),
            notes: Notes::default(),
            budget: Budget::default(),
            second_budget: Budget::default(),
            token_cost: 1 + searches.max().unwrap_or(0) / STEPS_PER_VALUE,
            keeps_order: false,
        }
    }

    pub(super) fn keeping_order(self, keeps_order: bool) -> Self {
        Self { keeps_order, ..self }
    }

    pub(super) fn spelled(self, spelling: Spelling) -> Self {
        Self { spelling, ..self }
    }

    /// Notes a difference between the spellings, and returns whether the current one applies.
    pub(super) fn respells(&mut self) -> bool {
        self.notes.is_respelled = true;
        self.spelling == Spelling::Current
    }

    /// Splits `list` into a message of the type `holder`, such as `FieldOptions`, and the rest.
    pub(super) fn interpret<'o>(
        &mut self,
        holder: &str,
        scope: &str,
        list: &'o [UninterpretedOption],
    ) -> Result<(DynamicMessage, Vec<&'o UninterpretedOption>), Error> {
        let imported = self.types.pool.get_file_by_name("google/protobuf/descriptor.proto");
        let holder = imported
            .map_or_else(DescriptorPool::global, |_| self.types.pool.clone())
            .get_message_by_name(&format!("google.protobuf.{holder}"))
            .ok_or_else(|| error_at(holder, "unknown kind of options"))?;
        let (mut bytes, mut undeclared) = (Vec::new(), Vec::new());
        // The mark of a map entry is part of the message's structure, and is printed with that.
        let is_mark =
            |option| holder.name() == "MessageOptions" && tree::is_named(option, "map_entry");
        for option in list.iter().filter(|&option| !is_mark(option)) {
            if option.name.is_empty() {
                bytes.extend(option.string_value());
                continue;
            }
            if option.name.len() > OPTION_DEPTH_MAX {
                return Err(Error::new(format!(
                    "an option exceeds the limit of {OPTION_DEPTH_MAX} levels"
                )));
            }
            let tokens =
                option.name.len() + option.aggregate_value().matches([':', '{', '<']).count();
            self.budget
                .spend(tokens * self.token_cost + option.name.len() * scope.matches('.').count())?;
            match self.parse(&holder, scope, option) {
                Some(parsed) => {
                    bytes.extend(parsed.encode_to_vec());
                    if aggregate::expands_any(option.aggregate_value()) {
                        let error = || option_error(option, EXPANDED_ANY);
                        self.notes.miswritten.get_or_insert_with(error);
                    }
                    if has_late_extension(option) {
                        let error = || option_error(option, LATE_EXTENSION);
                        self.notes.miswritten.get_or_insert_with(error);
                    }
                }
                None => undeclared.push(option),
            }
        }
        let mut declared = self.budget.decode(&holder, &bytes, OPTION_DEPTH_MAX + 1)?;
        declared.clear_field_by_name("map_entry");
        Ok((declared, undeclared))
    }

    /// Reads `(a).b = 1` as `[a]: { b: 1 }` in Protobuf's text format.
    fn parse(
        &mut self,
        holder: &MessageDescriptor,
        scope: &str,
        option: &UninterpretedOption,
    ) -> Option<DynamicMessage> {
        let (mut path, mut kind) = (Vec::new(), Kind::Message(holder.clone()));
        for part in &option.name {
            let name = &part.name_part;
            if part.is_extension {
                let mut extension = self.extension(scope, name)?;
                let outer = lookup_scope(holder.name(), scope);
                if outer != scope
                    && let Some(meant) = self.extension(outer, name).filter(|it| *it != extension)
                    && self.respells()
                {
                    extension = meant;
                }
                if extension.full_name() == name && self.is_hidden(outer, name) {
                    let fault =
                        "without a leading dot, protoc takes the name for another declaration";
                    self.notes.miswritten.get_or_insert_with(|| option_error(option, fault));
                }
                path.push(format!("[{}]", extension.full_name()));
                kind = extension.kind();
            } else {
                let field = aggregate::field(kind.as_message()?, name)?;
                kind = field.kind();
                // A path has the name of a group's field, and the text format that of its type.
                let group = kind.as_message().filter(|_| field.is_group() && field.name() == name);
                let name = group.filter(|_| self.respells()).map_or(&**name, |it| it.name());
                path.push(Some(name.to_owned()).filter(|name| name != "uninterpreted_option")?);
            }
        }
        let parse = |value: &str| {
            let text = format!("{}: {value} {}", path.join(": {"), "}".repeat(path.len() - 1));
            DynamicMessage::parse_text_format(holder.clone(), &text).ok()
        };
        // Without optimisation, the lexer recurses for each unescaped non-ASCII character.
        let escaped =
            option.string_value.as_ref().map(|bytes| format!("\"{}\"", bytes.escape_ascii()));
        parse(&escaped.unwrap_or_else(|| written_value(option))).or_else(|| {
            let tokens = option.aggregate_value.as_ref()?;
            self.second_budget.spend(tokens.matches('[').count() * self.token_cost * 2).ok()?;
            let parsed = parse(&aggregate::qualified(tokens, &kind)?)?;
            self.respells().then_some(parsed)
        })
    }

    fn extension(&self, scope: &str, name: &str) -> Option<ExtensionDescriptor> {
        let found = scopes(scope)
            .chain([""])
            .find_map(|scope| self.types.pool.get_extension_by_name(&tree::join(scope, name)));
        found.filter(|found| {
            found.containing_message().get_extension(found.number()).as_ref() == Some(found)
        })
    }

    /// Whether protoc would take the start of a full name for a declaration in one of the scopes.
    fn is_hidden(&self, scope: &str, name: &str) -> bool {
        let (pool, start) = (&self.types.pool, name.split('.').next().unwrap_or(name));
        scopes(scope).filter(|scope| !scope.is_empty()).any(|scope| {
            let inner = tree::join(scope, start);
            let has_field = |it: MessageDescriptor| it.get_field_by_name(name).is_some();
            self.packages.contains(&*inner)
                || pool.get_message_by_name(&inner).is_some()
                || pool.get_enum_by_name(&inner).is_some()
                || pool.get_service_by_name(&inner).is_some()
                || pool.get_message_by_name(scope).is_some_and(has_field)
        })
    }

    /// The value of an option that is not interpreted.
    fn undeclared_value(&mut self, option: &UninterpretedOption) -> String {
        let written = written_value(option);
        let Some(tokens) = &option.aggregate_value else { return written };
        let respelled = aggregate::for_clients(tokens);
        if respelled.is_none() || aggregate::expands_any(tokens) {
            self.notes.unreadable.get_or_insert_with(|| match respelled {
                None => option_error(option, "the value is not in Protobuf's text format"),
                Some(_) => {
                    let fix = "write type_url and value, or reference the files of its types";
                    option_error(option, &format!("{EXPANDED_ANY}; {fix}"))
                }
            });
        }
        respelled.filter(|it| *it != written && self.respells()).unwrap_or(written)
    }

    /// Each option as `name = value`, sorted by name or as written.
    pub(super) fn print(
        &mut self,
        holder: &str,
        scope: &str,
        list: &[UninterpretedOption],
    ) -> Result<Vec<String>, Error> {
        if list.is_empty() {
            return Ok(Vec::new());
        }
        let (declared, undeclared) = self.interpret(holder, scope, list)?;
        let mut members: Vec<_> =
            declared.fields().map(|(f, value)| (f.name().to_owned(), f.kind(), value)).collect();
        for (extension, value) in declared.extensions() {
            let name = extension.full_name();
            let is_shadowed =
                scope.split('.').skip(1).any(|part| name.split('.').next() == Some(part))
                    || self.extension(scope, name).as_ref() != Some(&extension);
            let is_shadowed =
                is_shadowed || self.is_hidden(lookup_scope(holder, scope), name) && self.respells();
            members.push((
                format!("({}{name})", if is_shadowed { "." } else { "" }),
                extension.kind(),
                value,
            ));
        }
        let mut printed = Vec::new();
        for (name, kind, value) in members {
            for item in value.as_list().unwrap_or_else(|| std::slice::from_ref(value)) {
                self.budget.spend(name.len() / 4)?;
                printed.push((name.clone(), self.value(&kind, item)?));
            }
        }
        for option in undeclared {
            // In braces, protoc would look the extension up in another scope.
            if has_late_extension(option) {
                let fix =
                    "write the value in braces, or reference the files that declare the option";
                let error = || option_error(option, &format!("{LATE_EXTENSION}; {fix}"));
                self.notes.unreadable.get_or_insert_with(error);
            }
            printed.push((written_name(option), self.undeclared_value(option)));
        }
        if self.keeps_order {
            let simple = |name: &str| {
                let first =
                    name.split_once(')').map_or_else(|| name.split('.').next(), |it| Some(it.0));
                first.and_then(|it| it.rsplit(['.', '(']).next()).map(str::to_owned)
            };
            let names = list.iter().filter_map(|it| it.name.first()?.name_part.rsplit('.').next());
            let order: IndexSet<_> = names.collect();
            printed.sort_by_cached_key(|it| order.get_index_of(&*simple(&it.0)?));
        } else {
            printed.sort_by(|a, b| a.0.cmp(&b.0));
        }
        Ok(printed.into_iter().map(|(name, value)| format!("{name} = {value}")).collect())
    }

    fn value(&mut self, kind: &Kind, value: &Value) -> Result<String, Error> {
        Ok(match value {
            Value::F32(number) => float(number),
            Value::F64(number) => float(number),
            Value::String(text) => quote(text.as_bytes()),
            Value::Bytes(bytes) => quote(bytes),
            Value::EnumNumber(number) => {
                let name = kind.as_enum().and_then(|item| enum_name(item, *number));
                self.budget.spend(name.as_ref().map_or(0, |name| name.len() / 4))?;
                name.unwrap_or_else(|| number.to_string())
            }
            Value::Message(message) => self.message(message)?,
            Value::List(items) => {
                let mut items: Vec<_> = items.iter().collect();
                if let Some((key, _)) = self.types.map_fields(kind) {
                    items.sort_by_cached_key(|entry| {
                        entry.as_message()?.get_field(&key).into_owned().into_map_key()
                    });
                }
                let items = items.into_iter().map(|item| self.value(kind, item));
                format!("[{}]", items.collect::<Result<Vec<_>, _>>()?.join(", "))
            }
            other => other.to_string(),
        })
    }

    fn message(&mut self, message: &DynamicMessage) -> Result<String, Error> {
        let (types, descriptor) = (self.types, message.descriptor());
        let entry = (descriptor.full_name() == PARAMS_ENTRY)
            .then(|| types.map_fields(&Kind::Message(descriptor)));
        if let Some((key, value)) = entry.flatten() {
            let [key, value] = [key, value].map(|field| message.get_field(&field));
            if let (Some(key), Some(value)) = (key.as_str(), value.as_str())
                && (key.is_empty() || value.is_empty())
                && self.respells()
            {
                let [key, value] = [key, value].map(|it| quote(it.as_bytes()));
                return Ok(format!("{{ key: {key}, value: {value} }}"));
            }
        }
        let fields = message
            .fields()
            .filter(|(field, value)| !types.is_implicit(field, value))
            .map(|(field, value)| {
                let kind = field.kind();
                let group = kind.as_message().filter(|_| field.is_group());
                (group.map_or_else(|| field.name(), |group| group.name()).to_owned(), kind, value)
            });
        let extensions =
            message.extensions().map(|(e, value)| (e.json_name().to_owned(), e.kind(), value));
        let mut members = Vec::new();
        for (name, kind, value) in fields.chain(extensions) {
            self.budget.spend(name.len() / 4)?;
            members.push(format!("{name}: {}", self.value(&kind, value)?));
        }
        Ok(if members.is_empty() { "{}".into() } else { format!("{{ {} }}", members.join(", ")) })
    }
}

/// A scope and those around it, from the inside out.
fn scopes(scope: &str) -> impl Iterator<Item = &str> {
    [scope].into_iter().chain(scope.rmatch_indices('.').map(|(at, _)| &scope[..at]))
}

/// protoc looks for the options of a message and of its ranges from outside of that message.
fn lookup_scope<'s>(holder: &str, scope: &'s str) -> &'s str {
    match holder {
        "MessageOptions" | "ExtensionRangeOptions" => scopes(scope).nth(1).unwrap_or_default(),
        _ => scope,
    }
}

fn option_error(option: &UninterpretedOption, fault: &str) -> Error {
    error_at(&format!("option {}", written_name(option)), fault)
}

/// Whether the name has the form `(x).a.(y)`.
fn has_late_extension(option: &UninterpretedOption) -> bool {
    option.name.iter().skip_while(|part| part.is_extension).any(|part| part.is_extension)
}

fn written_name(option: &UninterpretedOption) -> String {
    let parts = option.name.iter().map(|part| match part.is_extension {
        true => format!("({})", part.name_part),
        false => part.name_part.clone(),
    });
    parts.collect::<Vec<_>>().join(".")
}

fn written_value(option: &UninterpretedOption) -> String {
    (option.identifier_value.clone())
        .or_else(|| option.positive_int_value.map(|number| number.to_string()))
        .or_else(|| option.negative_int_value.map(|number| number.to_string()))
        .or_else(|| option.double_value.map(float))
        .or_else(|| option.string_value.as_deref().map(quote))
        .unwrap_or_else(|| format!("{{ {} }}", option.aggregate_value()))
}

/// The shortest literal of a floating-point number.
pub(super) fn float(number: impl std::fmt::Debug) -> String {
    format!("{number:?}").to_ascii_lowercase()
}

/// A string literal. Printable Unicode stays readable.
pub(super) fn quote(bytes: &[u8]) -> String {
    let octal = |byte: &u8| format!("\\{byte:03o}");
    let mut out = String::from('"');
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            match c {
                '"' | '\\' | '\n' | '\r' | '\t' => out.extend(c.escape_default()),
                _ if c.is_control() => out.extend(c.to_string().as_bytes().iter().map(octal)),
                _ => out.push(c),
            }
        }
        out.extend(chunk.invalid().iter().map(octal));
    }
    out + "\""
}
