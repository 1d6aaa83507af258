//! Decodes the keys and values of one page that start with a schema id, within a budget.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use kelda_client::encoding::Encoding;
use kelda_client::filter::Reading;
pub(crate) use kelda_client::registry::Side;
use kelda_client::registry::{RecordType, Registry};
use kelda_serdes::{Datum, SchemaId, split_id, split_prefix};

use crate::registry::{self, Source, WAIT_MAX};

/// The unusable ids that a page requests for keys, and again for values. Any binary content that
/// starts with a zero byte looks like an id.
const MISSES_MAX: usize = 50;
/// A search ends after it has loaded so many schemas, or has decoded for so long.
const SEARCH_SCHEMAS_MAX: usize = 100;
const SEARCH_TIME_MAX: Duration = Duration::from_millis(600);
/// After this much loading and decoding, the remaining records of a page stay as they are.
const PAGE_TIME_MAX: Duration = Duration::from_secs(4);

/// A few bytes can expand to megabytes, and several pages decode at a time.
const DECODED_BYTES_MAX: usize = 4 << 20;

/// Content with a schema id or a chosen format: its text, or the reason why it is not decoded.
#[derive(Clone, Debug)]
pub(crate) struct Decoded<T> {
    /// `None` for a GUID that the registry has not resolved.
    pub(crate) id: Option<i32>,
    /// Whether the user has chosen a format that has no schema.
    pub(crate) is_plain: bool,
    /// The name of the format, and the text.
    pub(crate) json: Result<(String, T), String>,
    /// The first field that the text lacks, because the schema does not declare it.
    pub(crate) dropped: Option<String>,
}

#[derive(Default)]
pub(crate) struct Decoder {
    registry: Option<Registry<'static>>,
    subjects: [String; 2],
    /// `None` decides by the data.
    formats: [Option<Encoding>; 2],
    requested: BTreeSet<(Side, i32)>,
    misses: [usize; 2],
    /// The time spent on requesting and parsing schemas.
    pub(crate) loading: Duration,
    decoding: Duration,
    /// Why the registry cannot be used.
    pub(crate) failure: Option<String>,
    /// The first reason why some content was not decoded.
    pub(crate) first_error: Option<String>,
    /// The type of the content that was decoded last, if it had a schema.
    last_type: Option<RecordType>,
}

impl Decoder {
    pub(crate) fn new(
        source: Option<&Source>,
        topic: &str,
        formats: [Option<Encoding>; 2],
    ) -> Self {
        let registry = source.map(|source| registry::open(source, WAIT_MAX));
        Self {
            registry,
            formats,
            subjects: Side::BOTH.map(|side| side.subject(topic)),
            ..Self::default()
        }
    }

    /// Whether a search should end and leave the rest to the next page.
    pub(crate) fn is_spent(&self) -> bool {
        self.decoding >= SEARCH_TIME_MAX
            || (self.failure.is_none() && self.loading >= WAIT_MAX / 2)
            || self.requested.len() >= SEARCH_SCHEMAS_MAX + self.misses.iter().sum::<usize>()
    }

    /// `None` if the data stays as it is. `joined` is the data behind the schema id of a header.
    pub(crate) fn decode(
        &mut self,
        side: Side,
        data: &[u8],
        joined: Option<&[u8]>,
    ) -> Option<Decoded<String>> {
        self.last_type = None;
        let format = self.formats[side as usize];
        match format {
            Some(Encoding::Text) => return None,
            Some(Encoding::Schema) | None => {}
            Some(plain) => {
                let json = plain.print(data).map(|text| (plain.name(), text));
                return Some(Decoded { id: None, is_plain: true, json, dropped: None });
            }
        }
        let (data, has_header) = (joined.unwrap_or(data), joined.is_some());
        let (id, payload) = match has_header {
            true => split_id(data)?,
            // Ids start at 1. Small 64-bit integers look like id 0, and larger ones like any.
            false => split_prefix(data)
                .filter(|(id, _)| *id > 0)
                .map(|it| (SchemaId::Number(it.0), it.1))?,
        };
        let (began, subject) = (Instant::now(), &self.subjects[side as usize]);
        let is_spent = self.failure.is_some() || self.loading >= PAGE_TIME_MAX;
        let is_guessed = !has_header && format.is_none() && side == Side::Key;
        let resolved = match (&mut self.registry, id) {
            (Some(registry), _) if !is_spent => {
                let is_integer = is_guessed && registry.may_be_integer(data, subject);
                (!is_integer).then(|| {
                    registry.resolve(id, subject).map_err(|it| format!("{:.300}", it.to_string()))
                })
            }
            (_, SchemaId::Number(id)) => Some(Ok((id, subject.clone()))),
            _ => Some(Err("the schema registry is not available".to_owned())),
        };
        self.loading += began.elapsed();
        let (id, json) = match resolved? {
            Ok((id, subject)) => (Some(id), self.read(side, (id, &subject), payload)),
            Err(reason) => (None, Err(reason)),
        };
        if let Err(reason) = &json {
            self.first_error.get_or_insert_with(|| reason.clone());
        }
        let dropped = json.as_ref().ok().and_then(|(_, it)| it.dropped.first().cloned());
        let json = json.map(|(format, it)| (format, it.json));
        Some(Decoded { id, is_plain: false, json, dropped })
    }

    /// What a filter sees of the content that was decoded last, whose text is `json`.
    pub(crate) fn reading(&mut self, side: Side, json: String) -> Reading<'static> {
        let (mut record_type, began) = (self.last_type.take(), Instant::now());
        let Some((registry, found)) = self.registry.as_mut().zip(record_type.as_mut()) else {
            return Reading::Text(json.into(), record_type);
        };
        if self.failure.is_none() {
            let added = registry.add_reader(found, &self.subjects[side as usize]);
            self.failure = added.err().map(|it| format!("{:.300}", it.to_string()));
            self.loading += began.elapsed();
        }
        if let Some(failure) = &self.failure {
            self.first_error.get_or_insert_with(|| failure.clone());
        }
        Reading::Text(json.into(), record_type)
    }

    fn read(
        &mut self,
        side: Side,
        (id, subject): (i32, &str),
        payload: &[u8],
    ) -> Result<(String, Datum), String> {
        let registry = self.registry.as_mut().ok_or("no schema registry is configured")?;
        let is_new = !self.requested.contains(&(side, id));
        let misses = &mut self.misses[side as usize];
        match &self.failure {
            Some(failure) if is_new => return Err(failure.clone()),
            _ if is_new && *misses >= MISSES_MAX => {
                return Err(format!("this page has already met {MISSES_MAX} unusable schema ids"));
            }
            _ if self.loading + self.decoding >= PAGE_TIME_MAX => {
                return Err("decoding this page took too long; open the record's link".to_owned());
            }
            _ => {}
        }
        let began = Instant::now();
        let schema = registry.schema(id, Some(subject));
        let loaded = Instant::now();
        self.loading += loaded - began;
        self.requested.insert((side, id));
        let schema = schema.map_err(|error| {
            let reason = format!("{:.300}", error.to_string());
            if error.is_about_data() {
                *misses += usize::from(is_new);
            } else {
                self.requested.remove(&(side, id));
                self.failure = Some(reason.clone());
            }
            reason
        })?;
        let json = schema.decode_within(payload, DECODED_BYTES_MAX);
        self.decoding += loaded.elapsed();
        let json = json.map_err(|error| format!("the data does not match the schema: {error}"))?;
        let root = json.root.clone();
        self.last_type = Some(RecordType { schema: schema.clone(), root, reader: None });
        Ok((schema.format().name().to_owned(), json))
    }
}
