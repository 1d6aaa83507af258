//! What bodies look like: the fields of messages by version, from the tables in `schema/`.
//!
//! For the guard, and for rewriting bodies from one version into another ([`crate::codec`]).

use std::collections::BTreeMap;
use std::sync::OnceLock;

/// An inclusive range of versions, or none.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Versions {
    min: i16,
    max: i16,
}

impl Versions {
    fn parse(text: &str) -> Self {
        let number = |text: &str| text.parse().expect("the schema has numbers");
        if text.is_empty() {
            return Self { min: 1, max: 0 };
        }
        match text.split_once('-') {
            Some((min, max)) => Self { min: number(min), max: number(max) },
            None => match text.strip_suffix('+') {
                Some(min) => Self { min: number(min), max: i16::MAX },
                None => Self { min: number(text), max: number(text) },
            },
        }
    }

    pub(crate) fn contain(self, version: i16) -> bool {
        (self.min..=self.max).contains(&version)
    }
}

/// What a field holds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Kind {
    /// So many bytes.
    Fixed(usize),
    Text,
    Bytes,
    Struct,
}

/// A field of a message, of a struct, or the elements of an array.
#[derive(Debug)]
pub(crate) struct Field {
    pub(crate) path: &'static str,
    pub(crate) kind: Kind,
    pub(crate) array: bool,
    pub(crate) versions: Versions,
    pub(crate) nullable: Versions,
    /// Its tag, and the versions in which it stands behind it among the tagged fields.
    pub(crate) tag: Option<u32>,
    pub(crate) tagged: Versions,
    /// What a number means that a version lacks; texts and arrays are then empty.
    pub(crate) default: i64,
    pub(crate) fields: Vec<Field>,
}

/// The fields of messages, by API key.
pub(crate) type Schema = BTreeMap<i16, Vec<Field>>;

/// Of all requests that the guard looks through.
pub(crate) fn requests() -> &'static Schema {
    static SCHEMA: OnceLock<Schema> = OnceLock::new();
    SCHEMA.get_or_init(|| parse(include_str!("../schema/requests.tsv")))
}

/// Of the answers that nodes have from each other.
pub(crate) fn answers() -> &'static Schema {
    static SCHEMA: OnceLock<Schema> = OnceLock::new();
    SCHEMA.get_or_init(|| parse(include_str!("../schema/answers.tsv")))
}

/// Of the answers that have versions older than the kafka-protocol crate's, where these differ from its oldest.
pub(crate) fn old_answers() -> &'static Schema {
    static SCHEMA: OnceLock<Schema> = OnceLock::new();
    SCHEMA.get_or_init(|| parse(include_str!("../schema/old-answers.tsv")))
}

fn parse(table: &'static str) -> Schema {
    let mut schema = Schema::new();
    for line in table.lines().filter(|line| !line.starts_with('#')) {
        let mut columns = line.split('\t');
        let mut next = || columns.next().unwrap_or_default();
        let key = next().parse().expect("the schema has keys");
        let path = next();
        let (name, array) = match next() {
            name if name.starts_with("[]") => (&name[2..], true),
            name => (name, false),
        };
        let kind = match name {
            "bool" | "int8" => Kind::Fixed(1),
            "int16" | "uint16" => Kind::Fixed(2),
            "int32" => Kind::Fixed(4),
            "int64" | "float64" => Kind::Fixed(8),
            "uuid" => Kind::Fixed(16),
            "string" => Kind::Text,
            "bytes" | "records" => Kind::Bytes,
            _ => Kind::Struct,
        };
        let versions = Versions::parse(next());
        let nullable = Versions::parse(next());
        let (tag, tagged) = (next().parse().ok(), Versions::parse(next()));
        let default = match next() {
            "" => 0,
            number => number.parse().expect("defaults are numbers"),
        };
        let fields = Vec::new();
        let field = Field { path, kind, array, versions, nullable, tag, tagged, default, fields };
        let mut fields = schema.entry(key).or_default();
        for _ in 0..path.matches('.').count() {
            fields = &mut fields.last_mut().expect("a parent stands before its fields").fields;
        }
        fields.push(field);
    }
    schema
}
