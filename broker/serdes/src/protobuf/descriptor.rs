//! Reads and writes a base64 `FileDescriptorProto`.
//!
//! prost's generated types drop custom options, so both directions go through a dynamic message.

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD};
use prost_reflect::prost::{DecodeError, Message};
use prost_reflect::prost_types::{FileDescriptorProto, UninterpretedOption};
use prost_reflect::{DynamicMessage, ReflectMessage, Value};

use super::budget::Budget;
use super::check::NAME_BYTES_MAX;
use super::indexes::Counting;
use super::link::Types;
use super::options::{self, Options};
use super::{error_at, tree};
use crate::Error;

const UNINTERPRETED: &str = "uninterpreted_option";
/// The file, protoc's 31 levels of messages, and the options of an enum value.
const DEPTH_MAX: usize = 37;

/// Any statement of a text has a character that base64 lacks.
pub(super) fn is_base64(text: &str) -> bool {
    let text = text.trim();
    !text.is_empty()
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"+/=".contains(&byte))
}

pub(super) fn read(text: &str) -> Result<FileDescriptorProto, Error> {
    const NEITHER: &str = "the schema is neither .proto text nor a base64 file descriptor";
    let bytes = STANDARD_NO_PAD
        .decode(text.trim().trim_end_matches('='))
        .map_err(|_| Error::new(NEITHER))?;
    let mut file = Budget::default()
        .decode(&FileDescriptorProto::default().descriptor(), &bytes, DEPTH_MAX)
        .map_err(|error| error_at(NEITHER, error))?;
    if file.fields().next().is_none() {
        return Err(Error::new(NEITHER));
    }
    file.clear_field_by_name("source_code_info");
    edit_options(&mut file, "", &mut |_, options| {
        if options.has_field_by_name(UNINTERPRETED) {
            return Err(Error::new("the descriptor has uninterpreted options"));
        }
        let encoded = options::encoded(options.encode_to_vec()).transcode_to_dynamic();
        options.set_field_by_name(UNINTERPRETED, Value::List(vec![Value::Message(encoded)]));
        Ok(())
    })?;
    file.transcode_to().map_err(invalid)
}

/// Every message has the position that `counting` gives it.
pub(super) fn write(
    file: &FileDescriptorProto,
    types: &Types,
    counting: Counting,
) -> Result<String, Error> {
    let mut file = file.clone();
    counting.arrange(&mut file.message_type, file.extension.iter());
    tree::edit_messages(&mut file.message_type, &mut |message| {
        counting.arrange(&mut message.nested_type, message.field.iter().chain(&message.extension));
    });
    // Clients rename an import after its reference. JavaScript finds the root file by its name,
    // and does not derive JSON names.
    file.name = Some("default".into());
    tree::edit_fields(&mut file, |field| {
        field.json_name = field.json_name.take().or_else(|| Some(tree::camel_case(field.name())));
    });
    let mut dynamic = file.transcode_to_dynamic();
    let mut interpreter = Options::new(types);
    edit_options(&mut dynamic, file.package(), &mut |scope, options| {
        let Some(Value::List(list)) = options.take_field_by_name(UNINTERPRETED) else {
            return Ok(());
        };
        let list = list.iter().filter_map(Value::as_message).map(DynamicMessage::transcode_to);
        let list: Vec<UninterpretedOption> = list.collect::<Result<_, _>>().map_err(invalid)?;
        let (declared, _) = interpreter.interpret(options.descriptor().name(), scope, &list)?;
        options.transcode_from(&declared).map_err(invalid)
    })?;
    Ok(STANDARD.encode(dynamic.encode_to_vec()))
}

fn invalid(error: DecodeError) -> Error {
    error_at("invalid descriptor", error)
}

/// Calls `edit` with the scope and the options of each declaration that has options.
fn edit_options(
    declaration: &mut DynamicMessage,
    scope: &str,
    edit: &mut impl FnMut(&str, &mut DynamicMessage) -> Result<(), Error>,
) -> Result<(), Error> {
    let name = declaration
        .get_field_by_name("name")
        .filter(|_| declaration.descriptor().name() == "DescriptorProto");
    // A longer name is rejected later, and must not be copied for each child before that.
    let name = name
        .as_deref()
        .and_then(Value::as_str)
        .filter(|name| scope.len() + name.len() <= NAME_BYTES_MAX);
    let scope = name.map_or_else(|| scope.to_owned(), |name| tree::join(scope, name));
    for (field, value) in declaration.fields_mut() {
        match value {
            Value::Message(options) if field.name() == "options" => edit(&scope, options)?,
            Value::List(children) => {
                for child in children.iter_mut().filter_map(Value::as_message_mut) {
                    edit_options(child, &scope, edit)?;
                }
            }
            _ => {}
        }
    }
    Ok(())
}
