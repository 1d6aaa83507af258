//! The types that a schema declares for a field of its records' JSON.

use std::collections::BTreeSet;

use crate::protobuf::WellKnown;

/// What a JSON value stands for. The more specific types come first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FieldType {
    /// An instant.
    Timestamp,
    /// A date and a time without a time zone.
    LocalTimestamp,
    /// A calendar day.
    Date,
    /// A time of day with a UTC offset.
    Time,
    /// A time of day without a time zone.
    LocalTime,
    /// A length of time.
    Duration,
    /// An integer, a float or a decimal, which may be in a string.
    Number,
    /// `true` or `false`.
    Boolean,
    /// A UUID.
    Uuid,
    /// One of [`Field::symbols`].
    Enum,
    /// Any other string, including bytes.
    Text,
    /// A record, a message or a map.
    Object,
    /// The schema does not tell.
    Any,
}

/// What a schema says about the values at a path of field names. An array stands for its items.
#[derive(Clone, Debug, Default)]
pub struct Field {
    /// Empty if the schema does not declare the field.
    pub types: BTreeSet<FieldType>,
    /// The symbols of its enums.
    pub symbols: BTreeSet<String>,
    /// The names in which unions may wrap a value, as in `{"long": 1}`, each with the number of
    /// the path's names that follow.
    pub wrappers: Vec<(usize, String)>,
    /// Whether a time outside the range of its text form appears as a number.
    pub overflows_to_number: bool,
    /// The fields on the path that only the reader's schema has.
    pub added: Vec<AddedField>,
    /// The writer's names for the fields on the path that the reader's schema has renamed, each with
    /// the number of the path's names from that field on.
    pub renamed: Vec<(usize, String)>,
    pub(crate) well_known: Option<WellKnown>,
}

/// A field that a reader's schema adds to one of the writer's Avro records.
#[derive(Clone, Debug)]
pub struct AddedField {
    /// The fields that the writer's record has, in order.
    pub siblings: Vec<String>,
    /// The number of the path's names from this field on.
    pub names_left: usize,
    /// The default as JSON, in the form of decoded records.
    pub default: String,
}

impl Field {
    /// The JSON scalar for an object that stands for one, such as a `google.type.Date`.
    pub fn scalar(&self, object: &str) -> Option<String> {
        self.well_known?.scalar(object)
    }
}
