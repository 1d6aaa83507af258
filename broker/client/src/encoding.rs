//! The text forms of keys and values, which the commands and the web console share.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use clap::ValueEnum;
use protocol_compat::wire::Reader;

/// A text form of a key or a value.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
#[allow(missing_docs, reason = "clap would print a line of help for each variant")]
pub enum Encoding {
    Text,
    Schema,
    Hex,
    Base64,
    Int16,
    Int32,
    Int64,
}

impl Encoding {
    /// The name in options and in JSON.
    #[must_use]
    pub fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }

    /// The reverse of [`Self::name`].
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        Self::from_str(name, false).ok()
    }

    /// Whether the text form is a JSON value, which JSON output embeds without quotes.
    pub fn is_json(self) -> bool {
        !matches!(self, Self::Text | Self::Hex | Self::Base64)
    }

    /// The text for `bytes`. The caller converts between a schema's data and its JSON.
    pub fn print(self, bytes: &[u8]) -> Result<String, String> {
        let number = match self {
            Self::Text | Self::Schema => return Ok(String::from_utf8_lossy(bytes).into_owned()),
            Self::Hex => {
                let digits = bytes.iter().flat_map(|byte| [byte >> 4, byte & 15]);
                return Ok(digits.filter_map(|it| char::from_digit(it.into(), 16)).collect());
            }
            Self::Base64 => return Ok(BASE64_STANDARD.encode(bytes)),
            Self::Int16 => bytes.try_into().map(|it| i16::from_be_bytes(it).to_string()),
            Self::Int32 => bytes.try_into().map(|it| i32::from_be_bytes(it).to_string()),
            Self::Int64 => bytes.try_into().map(|it| i64::from_be_bytes(it).to_string()),
        };
        number.map_err(|_| {
            let plural = if bytes.len() == 1 { "" } else { "s" };
            format!("an {} cannot have {} byte{plural}", self.name(), bytes.len())
        })
    }

    /// The reverse of [`Self::print`].
    pub fn parse(self, text: &str) -> Result<Vec<u8>, String> {
        let compact = || text.replace(char::is_whitespace, "");
        let bytes = match self {
            Self::Text | Self::Schema => Some(text.into()),
            Self::Hex => from_hex(&compact()),
            Self::Base64 => BASE64_STANDARD.decode(compact()).ok(),
            Self::Int16 => text.trim().parse().ok().map(|it: i16| it.to_be_bytes().into()),
            Self::Int32 => text.trim().parse().ok().map(|it: i32| it.to_be_bytes().into()),
            Self::Int64 => text.trim().parse().ok().map(|it: i64| it.to_be_bytes().into()),
        };
        bytes.ok_or_else(|| format!("\"{text:.40}\" is not valid {}", self.name()))
    }
}

fn from_hex(text: &str) -> Option<Vec<u8>> {
    let digits = text.strip_prefix("0x").unwrap_or(text).as_bytes();
    let (pairs, []) = digits.as_chunks() else { return None };
    let digit = |byte: u8| char::from(byte).to_digit(16);
    pairs.iter().map(|[high, low]| u8::try_from(digit(*high)? * 16 + digit(*low)?).ok()).collect()
}

/// The position of the message in its schema, from Protobuf data with a schema id.
#[must_use]
pub fn message_indexes(data: &[u8]) -> Option<Vec<i32>> {
    let mut reader = Reader::new(kelda_serdes::split_id(data)?.1, 0, false);
    // The numbers are zigzag-encoded and never negative.
    let mut next = || i32::try_from(reader.uvarint("index").ok()? / 2).ok();
    match next()? {
        0 => Some(vec![0]),
        count => (0..count).map(|_| next()).collect(),
    }
}
