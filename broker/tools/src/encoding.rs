//! The text forms of keys and values that `kelda consume` prints and `kelda produce` reads.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use clap::ValueEnum;
use kelda_client::CliError;
use kelda_client::lines::Lines;
use protocol_compat::wire::Reader;

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub(crate) enum Encoding {
    Text,
    Schema,
    Hex,
    Base64,
    Int16,
    Int32,
    Int64,
}

impl Encoding {
    pub(crate) fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }

    /// Whether the text form is a JSON value, which JSON output embeds without quotes.
    pub(crate) fn is_json(self) -> bool {
        !matches!(self, Self::Text | Self::Hex | Self::Base64)
    }

    /// The text for `bytes`. The caller converts between a schema's data and its JSON.
    pub(crate) fn print(self, bytes: &[u8]) -> Result<String, String> {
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
            format!("an {} cannot have {}", self.name(), crate::counted(bytes.len(), "byte"))
        })
    }

    /// The reverse of [`Self::print`].
    pub(crate) fn parse(self, text: &str) -> Result<Vec<u8>, String> {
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

/// The position of the message in its schema, from Protobuf data with a schema id.
pub(crate) fn message_indexes(data: &[u8]) -> Option<Vec<i32>> {
    let mut reader = Reader::new(kelda_serdes::split_id(data)?.1, 0, false);
    // The numbers are zigzag-encoded and never negative.
    let mut next = || i32::try_from(reader.uvarint("index").ok()? / 2).ok();
    match next()? {
        0 => Some(vec![0]),
        count => (0..count).map(|_| next()).collect(),
    }
}

fn from_hex(text: &str) -> Option<Vec<u8>> {
    let digits = text.strip_prefix("0x").unwrap_or(text).as_bytes();
    let (pairs, []) = digits.as_chunks() else { return None };
    let digit = |byte: u8| char::from(byte).to_digit(16);
    pairs.iter().map(|[high, low]| u8::try_from(digit(*high)? * 16 + digit(*low)?).ok()).collect()
}

/// Opens a file, or standard input for `-`. Returns its name for messages.
pub(crate) fn open(path: &Path) -> Result<(String, Box<dyn Read>), CliError> {
    if path == Path::new("-") {
        return Ok(("standard input".to_owned(), Box::new(io::stdin())));
    }
    let name = path.display().to_string();
    match File::open(path) {
        Ok(file) => Ok((name, Box::new(file))),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            Err(CliError::NotFound(format!("{name}: {error}")))
        }
        Err(error) => Err(CliError::Failed(format!("{name}: {error}"))),
    }
}

/// Reads a whole text in UTF-8 or UTF-16, with any line endings.
pub(crate) fn read_text(path: &Path) -> Result<String, CliError> {
    const BYTES_MAX: u64 = 64 << 20;
    let (name, input) = open(path)?;
    let failed = |reason: String| CliError::Failed(format!("{name}: {reason}"));
    let (mut input, mut text) = (input.take(BYTES_MAX), String::new());
    for (number, line) in (1..).zip(Lines::text(&mut input)) {
        let line = line.map_err(|error| failed(error.to_string()))?;
        let invalid = |_| failed(format!("line {number} is not UTF-8; save the file as UTF-8"));
        text.extend([str::from_utf8(&line).map_err(invalid)?, "\n"]);
    }
    if input.limit() == 0 { Err(failed("the text exceeds 64 MiB".to_owned())) } else { Ok(text) }
}
