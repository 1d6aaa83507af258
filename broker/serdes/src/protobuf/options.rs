//! Converts options between text and their binary form, so that equal values print alike.
//!
//! Other registries do not check options. An option that no file declares, or whose value does not
//! fit its declaration, therefore stays in the text as written. It has no binary form.

use indexmap::IndexSet;
use prost_reflect::prost::Message;
use prost_reflect::prost_types::UninterpretedOption;
use prost_reflect::{
    DescriptorPool, DynamicMessage, ExtensionDescriptor, Kind, MessageDescriptor, Value,
};

use super::budget::{Budget, STEPS_PER_VALUE};
use super::link::{Types, enum_name};
use super::text::OPTION_DEPTH_MAX;
use super::{error_at, tree};
use crate::Error;

/// Wraps a descriptor's binary options as one option without a name.
pub(super) fn encoded(bytes: Vec<u8>) -> UninterpretedOption {
    UninterpretedOption { string_value: Some(bytes), ..Default::default() }
}

pub(super) struct Options<'a> {
    types: &'a Types,
    budget: Budget,
    /// What one token can cost in the longest search of a oneof or of extensions.
    token_cost: usize,
    keeps_order: bool,
}

impl<'a> Options<'a> {
    pub(super) fn new(types: &'a Types) -> Self {
        let searches = types
            .pool
            .all_messages()
            .map(|m| m.oneofs().map(|o| o.fields().len()).fold(m.extensions().len(), usize::max));
        Self {
            types,
            budget: Budget::default(),
            token_cost: 1 + searches.max().unwrap_or(0) / STEPS_PER_VALUE,
            keeps_order: false,
        }
    }

    pub(super) fn keeping_order(self, keeps_order: bool) -> Self {
        Self { keeps_order, ..self }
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
                Some(parsed) => bytes.extend(parsed.encode_to_vec()),
                None => undeclared.push(option),
            }
        }
        let mut declared = self.budget.decode(&holder, &bytes, OPTION_DEPTH_MAX + 1)?;
        declared.clear_field_by_name("map_entry");
        Ok((declared, undeclared))
    }

    /// Reads `(a).b = 1` as `[a]: { b: 1 }` in Protobuf's text format.
    fn parse(
        &self,
        holder: &MessageDescriptor,
        scope: &str,
        option: &UninterpretedOption,
    ) -> Option<DynamicMessage> {
        let path = option.name.iter().map(|part| match part.is_extension {
            true => Some(format!("[{}]", self.extension(scope, &part.name_part)?.full_name())),
            false => Some(part.name_part.clone()).filter(|name| name != "uninterpreted_option"),
        });
        let path = path.collect::<Option<Vec<_>>>()?;
        // Without optimisation, the lexer recurses for each unescaped non-ASCII character.
        let escaped =
            option.string_value.as_ref().map(|bytes| format!("\"{}\"", bytes.escape_ascii()));
        let value = escaped.unwrap_or_else(|| written_value(option));
        let text = format!("{}: {value} {}", path.join(": {"), "}".repeat(path.len() - 1));
        DynamicMessage::parse_text_format(holder.clone(), &text).ok()
    }

    fn extension(&self, scope: &str, name: &str) -> Option<ExtensionDescriptor> {
        let parents = scope.rmatch_indices('.').map(|(at, _)| &scope[..at]);
        let mut scopes = [scope].into_iter().chain(parents).chain([""]);
        let found = scopes
            .find_map(|scope| self.types.pool.get_extension_by_name(&tree::join(scope, name)));
        found.filter(|found| {
            found.containing_message().get_extension(found.number()).as_ref() == Some(found)
        })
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
            let parts = option.name.iter().map(|p| {
                if p.is_extension { format!("({})", p.name_part) } else { p.name_part.clone() }
            });
            printed.push((parts.collect::<Vec<_>>().join("."), written_value(option)));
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
        let types = self.types;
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
