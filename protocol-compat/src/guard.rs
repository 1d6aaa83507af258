//! Looks through the body of a request, or of another node's answer, before the kafka-protocol crate sees it.
//!
//! The crate believes every count: four bytes make it ask for gigabytes, and the process aborts. The guard walks the body by
//! its schema (`schema/requests.tsv`) without allocating, and passes only a body in which every length and count fits into
//! the bytes that are left. An element of an array may take a byte or two of the body and a hundred
//! in memory (up to 40 bytes for each byte of the frame were measured), so the elements of one request are bounded, too.

use std::ops::Range;

use bytes::Bytes;

use crate::api_table;
use crate::hot::produce;
use crate::schema::{self, Field, Kind, Schema};
use crate::wire::{Decoded, Reader, WireError};

/// Elements and unknown tags that one request may have: some tens of megabytes when decoded, and more than any cluster has
/// partitions, which is what the largest requests name.
pub(crate) const ELEMENTS_MAX: usize = 500_000;

/// A body does not follow its schema.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{field}: {what}")]
pub struct GuardError {
    /// The field, by its path.
    pub field: &'static str,
    /// What is wrong.
    pub what: &'static str,
}

/// Looks through a body.
///
/// # Errors
/// The first field that does not follow the schema.
pub fn check(api_key: i16, version: i16, body: &[u8]) -> Result<(), GuardError> {
    walk(schema::requests(), api_key, version, body, None)?.strictly()
}

/// As [`check`], but rewrites what Kafka tolerates and the crate does not: a string that is not
/// UTF-8, and a null whose length is below -1.
pub(crate) fn repair(api_key: i16, version: i16, body: Bytes) -> Result<Bytes, GuardError> {
    let Walk { repairs, .. } = walk(schema::requests(), api_key, version, &body, None)?;
    if repairs.is_empty() {
        return Ok(body);
    }
    let (mut repaired, mut copied) = (Vec::with_capacity(body.len()), 0);
    for Repair { range, bytes, .. } in repairs {
        repaired.extend_from_slice(&body[copied..range.start]);
        repaired.extend_from_slice(&bytes);
        copied = range.end;
    }
    repaired.extend_from_slice(&body[copied..]);
    Ok(repaired.into())
}

/// The number of array elements and unknown tags in the body of a request, which determines the
/// size of its decoded form. For a malformed body, the number before the first error. For Fetch,
/// the number of partitions that a body of this size can have.
#[must_use]
pub fn elements(api_key: i16, version: i16, body: &[u8]) -> usize {
    let flexible = api_table::find(api_key).is_some_and(|row| row.is_flexible(version));
    let mut reader = Reader::new(body, version, flexible).untrusted();
    // The decoder reports errors.
    let _ = match api_key {
        0 => produce::skip_request(&mut reader),
        1 => reader.charge("partitions", body.len() / if version < 9 { 16 } else { 28 }),
        _ => schema::requests()
            .get(&api_key)
            .map_or(Ok(()), |fields| Walk::default().fields(&mut reader, fields, "message")),
    };
    reader.elements().min(ELEMENTS_MAX)
}

/// As [`elements`], for a response.
#[must_use]
pub fn response_elements(api_key: i16, version: i16, body: &[u8]) -> usize {
    let flexible = api_table::find(api_key).is_some_and(|row| row.is_flexible(version));
    let mut reader = Reader::new(body, version, flexible).untrusted();
    if let Some(fields) = schema::answers().get(&api_key) {
        // The decoder reports errors.
        let _ = Walk::default().fields(&mut reader, fields, "message");
    }
    reader.elements().min(ELEMENTS_MAX)
}

/// Looks through the body of an answer.
///
/// # Errors
/// As [`check`].
pub(crate) fn check_answer(api_key: i16, version: i16, body: &[u8]) -> Result<(), GuardError> {
    walk(schema::answers(), api_key, version, body, None)?.strictly()
}

/// Where a field of fixed size begins, given by its path, each time that it is in a body.
///
/// # Errors
/// As [`check`].
pub(crate) fn places(
    api_key: i16,
    version: i16,
    body: &[u8],
    path: &'static str,
) -> Result<Vec<usize>, GuardError> {
    walk(schema::requests(), api_key, version, body, Some(path)).map(|walk| walk.places)
}

fn walk(
    schema: &'static Schema,
    api_key: i16,
    version: i16,
    body: &[u8],
    wanted: Option<&'static str>,
) -> Result<Walk, GuardError> {
    let flexible = api_table::find(api_key).is_some_and(|row| row.is_flexible(version));
    let Some(fields) = schema.get(&api_key) else {
        return Err(GuardError { field: "message", what: "of an API without a schema" });
    };
    let mut reader = Reader::new(body, version, flexible).untrusted();
    let mut walk = Walk { wanted, ..Walk::default() };
    // Bytes after the message are let pass, as Kafka does: librdkafka 2.16 ends Metadata v13 with a field of older versions.
    walk.fields(&mut reader, fields, "message").map_err(|error| match error {
        WireError::Invalid { field, what } => GuardError { field, what },
        WireError::Short { field, .. } => GuardError { field, what: "the body is truncated" },
        WireError::Trailing(_) | WireError::Version(_) => {
            GuardError { field: "message", what: "malformed" }
        }
    })?;
    Ok(walk)
}

/// The repairs of one request, which are made before its memory is charged.
const REPAIRS_MAX: usize = 65_536;

/// Bytes that replace a field of a body.
struct Repair {
    field: &'static str,
    range: Range<usize>,
    bytes: Vec<u8>,
}

#[derive(Default)]
struct Walk {
    repairs: Vec<Repair>,
    /// The path of the field whose places are asked for.
    wanted: Option<&'static str>,
    places: Vec<usize>,
}

impl Walk {
    fn strictly(self) -> Result<(), GuardError> {
        let what = "not UTF-8, or a negative length";
        self.repairs.first().map_or(Ok(()), |it| Err(GuardError { field: it.field, what }))
    }

    fn replace(&mut self, field: &Field, range: Range<usize>, bytes: Vec<u8>) -> Decoded<()> {
        if self.repairs.len() == REPAIRS_MAX {
            return Err(WireError::Invalid {
                field: field.path,
                what: "too many malformed fields",
            });
        }
        self.repairs.push(Repair { field: field.path, range, bytes });
        Ok(())
    }

    /// Checks a null whose length began at `start`.
    fn null(
        &mut self,
        reader: &Reader<'_>,
        start: usize,
        field: &Field,
        nullable: bool,
    ) -> Decoded<()> {
        if !nullable {
            return Err(WireError::Invalid {
                field: field.path,
                what: "null in a non-nullable field",
            });
        }
        let length = reader.since(start);
        if reader.flexible || length.iter().all(|byte| *byte == 0xff) {
            return Ok(());
        }
        self.replace(field, start..reader.position(), vec![0xff; length.len()])
    }

    fn text(
        &mut self,
        reader: &mut Reader<'_>,
        start: usize,
        field: &Field,
        size: usize,
    ) -> Decoded<()> {
        if std::str::from_utf8(reader.take(field.path, size)?).is_ok() {
            return Ok(());
        }
        let text = reader.replaced_string(field.path, size)?;
        let bytes =
            crate::wire::encode(reader.version, reader.flexible, |out| out.string(Some(&text)))
                .into();
        self.replace(field, start..reader.position(), bytes)
    }

    fn fields(
        &mut self,
        reader: &mut Reader<'_>,
        fields: &[Field],
        of: &'static str,
    ) -> Decoded<()> {
        let version = reader.version;
        let is_untagged =
            |field: &&Field| field.versions.contain(version) && !field.tagged.contain(version);
        for field in fields.iter().filter(is_untagged) {
            self.field(reader, field)?;
        }
        reader.tags(of, |reader, tag| {
            // The crate keeps unknown tagged fields in memory, so they count as elements.
            reader.charge(of, 1)?;
            let has_tag = |field: &&Field| field.tag == Some(tag) && field.tagged.contain(version);
            let Some(field) = fields.iter().find(has_tag) else { return Ok(false) };
            self.field(reader, field).map(|()| true)
        })
    }

    fn field(&mut self, reader: &mut Reader<'_>, field: &Field) -> Decoded<()> {
        let nullable = field.nullable.contain(reader.version);
        if !field.array {
            return self.value(reader, field, nullable);
        }
        let start = reader.position();
        let Some(count) = reader.nullable_count(field.path, 1)? else {
            return self.null(reader, start, field, nullable);
        };
        for _ in 0..count {
            let before = reader.position();
            self.value(reader, field, false)?;
            if reader.position() == before {
                return Err(WireError::Invalid {
                    field: field.path,
                    what: "elements without bytes",
                });
            }
        }
        Ok(())
    }

    fn value(&mut self, reader: &mut Reader<'_>, field: &Field, nullable: bool) -> Decoded<()> {
        let start = reader.position();
        match field.kind {
            Kind::Fixed(size) => {
                if self.wanted == Some(field.path) {
                    self.places.push(reader.position());
                }
                reader.take(field.path, size).map(drop)
            }
            Kind::Text => match reader.string_size(field.path)? {
                Some(size) => self.text(reader, start, field, size),
                None => self.null(reader, start, field, nullable),
            },
            Kind::Bytes => match reader.size(field.path, true)? {
                Some(size) => reader.take(field.path, size).map(drop),
                None => self.null(reader, start, field, nullable),
            },
            // A nullable struct starts with a presence byte.
            Kind::Struct if nullable && reader.i8(field.path)? == -1 => Ok(()),
            Kind::Struct => self.fields(reader, &field.fields, field.path),
        }
    }
}
