//! Turns the text that `kelda produce` reads into keys and values.

use clap::Args;
use kelda_client::CliError;
use kelda_client::connect::ConnectArgs;
use kelda_client::registry::{self, RegistryArgs};

use crate::encoding::Encoding;

#[derive(Debug, Args)]
pub(super) struct EncodeArgs {
    /// How keys are written in the input. `schema` encodes JSON as Avro, Protobuf or JSON Schema
    /// with the latest version of the subject TOPIC-key. Integers become big-endian.
    #[arg(long, value_name = "FORMAT", help_heading = "Encoding")]
    key_format: Option<Encoding>,
    /// How values are written in the input. `schema` uses the subject TOPIC-value.
    #[arg(long, value_name = "FORMAT", help_heading = "Encoding")]
    value_format: Option<Encoding>,
    /// Encode keys with the latest version of this subject.
    #[arg(long, value_name = "SUBJECT", help_heading = "Encoding")]
    key_subject: Option<String>,
    /// Encode values with the latest version of this subject.
    #[arg(long, value_name = "SUBJECT", help_heading = "Encoding")]
    value_subject: Option<String>,
    /// Encode keys with the schema that has this id. A subject then selects only its context.
    #[arg(long, value_name = "ID", help_heading = "Encoding")]
    key_schema_id: Option<i32>,
    /// Encode values with the schema that has this id. A subject then selects only its context.
    #[arg(long, value_name = "ID", help_heading = "Encoding")]
    value_schema_id: Option<i32>,
    /// The Protobuf message of keys. Default: the first in the schema.
    #[arg(long, value_name = "NAME", help_heading = "Encoding")]
    key_message: Option<String>,
    /// The Protobuf message of values. Default: the first in the schema.
    #[arg(long, value_name = "NAME", help_heading = "Encoding")]
    value_message: Option<String>,
    #[command(flatten)]
    registry: RegistryArgs,
}

/// Encodes either keys or values.
pub(super) struct Encoder {
    /// `key` or `value`.
    pub(super) part: &'static str,
    pub(super) encoding: Encoding,
    /// Whether an option names the subject or the schema id.
    pub(super) is_explicit: bool,
    schema: Option<registry::Encoder>,
}

impl EncodeArgs {
    /// The encoders of keys and of values.
    pub(super) fn open(
        &self,
        connect: &ConnectArgs,
        topic: &str,
    ) -> Result<[Encoder; 2], CliError> {
        let parts = [
            ("key", self.key_format, &self.key_subject, self.key_schema_id, &self.key_message),
            (
                "value",
                self.value_format,
                &self.value_subject,
                self.value_schema_id,
                &self.value_message,
            ),
        ];
        let [key, value] = parts.map(|(part, format, subject, id, message)| {
            let is_explicit = subject.is_some() || id.is_some();
            let names_schema = is_explicit || message.is_some();
            let encoding =
                format.unwrap_or(if names_schema { Encoding::Schema } else { Encoding::Text });
            let schema = if encoding == Encoding::Schema {
                let mut registry = self.registry.open(connect)?;
                let subject = subject.clone().unwrap_or_else(|| format!("{topic}-{part}"));
                let id = match id {
                    Some(id) => id,
                    None => crate::schema::find(&registry, &subject, None, false)?.id,
                };
                Some(registry.encoder(id, Some(&subject), message.as_deref())?)
            } else if names_schema {
                return Err(CliError::Usage(format!(
                    "--{part}-format {} takes no schema",
                    encoding.name()
                )));
            } else {
                None
            };
            Ok(Encoder { part, encoding, is_explicit, schema })
        });
        let encoders = [key?, value?];
        if self.registry.is_given() && encoders.iter().all(|it| it.schema.is_none()) {
            let text = "--schema-registry needs --value-format schema or --key-format schema";
            return Err(CliError::Usage(text.to_owned()));
        }
        Ok(encoders)
    }
}

impl Encoder {
    /// A null key or value stays null.
    pub(super) fn encode(&self, input: Option<Vec<u8>>) -> Result<Option<Vec<u8>>, String> {
        let text = match &input {
            Some(text) if self.encoding != Encoding::Text => str::from_utf8(text),
            _ => return Ok(input),
        };
        let bytes = match (text, &self.schema) {
            (Err(_), _) => Err("the text is not UTF-8".to_owned()),
            (Ok(json), Some(schema)) => schema.encode(json).map_err(|error| error.to_string()),
            (Ok(text), None) => self.encoding.parse(text),
        };
        bytes.map(Some).map_err(|reason| format!("invalid {}: {reason}", self.part))
    }
}
