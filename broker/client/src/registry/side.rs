//! The two parts of a record that can have a schema.

use kelda_serdes::{ID_HEADERS, split_id};
use protocol_compat::batch::Record;

/// The key or the value.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Side {
    /// The key.
    Key,
    /// The value.
    Value,
}

impl Side {
    /// The key, and then the value.
    pub const BOTH: [Self; 2] = [Self::Key, Self::Value];

    /// `key` or `value`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Key => "key",
            Self::Value => "value",
        }
    }

    /// The subject that serializers use by default.
    pub fn subject(self, topic: &str) -> String {
        format!("{topic}-{}", self.name())
    }

    /// This part of a record, unless it is null.
    pub fn of(self, record: &Record) -> Option<&[u8]> {
        match self {
            Self::Key => record.key.as_deref(),
            Self::Value => record.value.as_deref(),
        }
    }

    /// This part of a record, preceded by its schema id, if a header has that id.
    pub fn with_header_id(self, record: &Record) -> Option<Vec<u8>> {
        let name = ID_HEADERS[self as usize].as_bytes();
        let id = record.headers.iter().rfind(|it| it.key == name)?.value.as_deref()?;
        split_id(id)?;
        Some([id, self.of(record)?].concat())
    }
}
