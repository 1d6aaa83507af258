//! Parses registered schemas with their references, and converts prefixed data to and from JSON.

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::sync::Arc;

use kelda_serdes::{Datum, Format, Guid, Root, Schema, SchemaId, prefix, split_id};
use serde::Deserialize;
use serde::de::IgnoredAny;

use super::{Definition, Error, Reference, Registry, qualified, segment};

/// The most text of a schema with its imports, and of all cached schemas.
const TEXT_BYTES_MAX: usize = 8 << 20;
/// Each cache entry counts as at least this much text.
const ENTRY_BYTES_MIN: usize = 1 << 10;
const IMPORTS_MAX: usize = 1_000;
const IMPORT_DEPTH_MAX: usize = 100;
/// The GUIDs and the subjects that a cache remembers.
const NAMES_MAX: usize = 4_096;
/// The contexts of a GUID in which a subject is looked for.
const CONTEXTS_MAX: usize = 16;

/// A schema id, and the subject that selects its context.
type Key = (i32, Option<String>);

/// Schemas, and the reasons why ids cannot be used. The oldest entries are evicted first.
#[derive(Default)]
pub(super) struct Cache {
    entries: HashMap<Key, Result<Arc<Schema>, Error>>,
    sizes: VecDeque<(Key, usize)>,
    bytes: usize,
    guids: HashMap<(Guid, String), Result<(i32, String), Error>>,
    /// Whether each subject exists.
    subjects: HashMap<String, bool>,
    /// The schema id of each subject's latest version.
    latest: HashMap<String, Option<i32>>,
    has_contexts: Option<bool>,
}

impl Cache {
    fn insert(&mut self, key: Key, entry: Result<Arc<Schema>, Error>, bytes: usize) {
        let bytes = bytes.max(ENTRY_BYTES_MIN);
        self.bytes += bytes;
        while self.bytes > TEXT_BYTES_MAX
            && let Some((oldest, size)) = self.sizes.pop_front()
        {
            self.entries.remove(&oldest);
            self.bytes -= size;
        }
        self.sizes.push_back((key.clone(), bytes));
        self.entries.insert(key, entry);
    }
}

/// The transitive references of a schema, dependencies first.
#[derive(Default)]
struct Imports<'a> {
    /// The subject and the references of the schema itself.
    root: (&'a str, &'a [Reference]),
    /// The first reference with a name applies, as for Java's clients, and not the schema's own.
    takes_first: bool,
    /// The two are different.
    has_two_meanings: bool,
    names: BTreeSet<String>,
    texts: Vec<(String, String)>,
    bytes: usize,
}

/// The type of a decoded key or value.
#[derive(Clone, Debug)]
pub struct RecordType {
    /// The schema that it was written with.
    pub schema: Arc<Schema>,
    /// Its place in that schema.
    pub root: Root,
    /// See [`Registry::add_reader`].
    pub reader: Option<Arc<Schema>>,
}

/// A key or value as JSON.
#[derive(Clone, Debug)]
pub struct Decoded {
    /// The schema id.
    pub id: i32,
    /// The type of the data.
    pub record_type: RecordType,
    /// One line of JSON.
    pub json: String,
    /// See [`Datum::dropped`].
    pub dropped: BTreeSet<String>,
    /// See [`Schema::is_ambiguous`].
    pub is_ambiguous: bool,
}

/// Converts JSON to the data of one schema.
#[derive(Debug)]
pub struct Encoder {
    id: i32,
    schema: Arc<Schema>,
    message: Option<String>,
}

impl Encoder {
    /// The data, prefixed with the schema id.
    pub fn encode(&self, json: &str) -> Result<Vec<u8>, Error> {
        let payload = self.schema.encode(json, self.message.as_deref()).map_err(Error::invalid)?;
        Ok([&prefix(self.id)[..], &payload].concat())
    }
}

impl Registry<'_> {
    /// Fetches the references of a schema and parses it. `subject` selects their context, unless the
    /// registry has named the schema's own.
    pub fn parse(&self, definition: &Definition, subject: Option<&str>) -> Result<Schema, Error> {
        self.parse_sized(definition, subject).map(|(schema, _)| schema)
    }

    fn parse_sized(
        &self,
        definition: &Definition,
        subject: Option<&str>,
    ) -> Result<(Schema, usize), Error> {
        let name = definition.type_name();
        let format = Format::from_name(name).ok_or_else(|| {
            Error::invalid(format!("the schema type {name:.40} is not supported"))
        })?;
        let subject = definition.subject.as_deref().or(subject).unwrap_or_default();
        let parse = |takes_first| {
            let root = (subject, definition.references());
            let mut imports = Imports { root, takes_first, ..Imports::default() };
            self.import(definition, subject, 0, &mut imports)?;
            let texts = Vec::from_iter(imports.texts.iter().map(|it| (&*it.0, &*it.1)));
            let schema =
                Schema::parse(format, definition.text(), &texts).map_err(Error::invalid)?;
            Ok::<_, Error>((schema, imports.bytes, imports.has_two_meanings))
        };
        let (mut schema, mut bytes, has_two_meanings) = parse(false)?;
        if has_two_meanings && format == Format::Avro {
            match parse(true) {
                Ok((other, more, _)) => (schema, bytes) = (schema.or_else(other), bytes + more),
                Err(error) if error.is_about_data() => {}
                Err(error) => return Err(error),
            }
        }
        Ok((schema, bytes))
    }

    fn import(
        &self,
        definition: &Definition,
        subject: &str,
        depth: usize,
        imports: &mut Imports<'_>,
    ) -> Result<(), Error> {
        let names = definition.references().iter().map(|it| it.name.len() + it.subject.len());
        imports.bytes += definition.text().len() + names.sum::<usize>();
        let count = imports.names.len().max(definition.references().len());
        if imports.bytes > TEXT_BYTES_MAX || count > IMPORTS_MAX || depth > IMPORT_DEPTH_MAX {
            return Err(Error::invalid(format!(
                "the schema's references exceed {IMPORTS_MAX} schemas, {IMPORT_DEPTH_MAX} levels \
                 or {TEXT_BYTES_MAX} bytes"
            )));
        }
        for reference in definition.references() {
            if !imports.names.insert(reference.name.clone()) {
                continue;
            }
            // If a name stands for two versions, the schema's own choice applies.
            let own = imports.root.1.iter().find(|it| it.name == reference.name);
            imports.has_two_meanings |= own.is_some_and(|it| it != reference);
            let own = own.filter(|_| !imports.takes_first);
            let (subject, reference) = own.map_or((subject, reference), |it| (imports.root.0, it));
            let subject = qualified(&reference.subject, subject);
            let imported = self.version(&subject, Some(reference.version), true)?.definition;
            self.import(&imported, &subject, depth + 1, imports)?;
            imports.texts.push((reference.name.clone(), imported.schema));
        }
        Ok(())
    }

    /// The parsed schema with this id, from the cache if possible. `subject` is a hint that selects
    /// the context. An unknown or invalid id is cached too, until [`Registry::forget_failures`].
    pub fn schema(&mut self, id: i32, subject: Option<&str>) -> Result<Arc<Schema>, Error> {
        let key = (id, subject.map(str::to_owned));
        if let Some(entry) = self.cache.entries.get(&key) {
            return entry.clone();
        }
        let parsed = self.load(id, subject);
        let (entry, bytes) = match parsed {
            Ok((schema, bytes)) => (Ok(Arc::new(schema)), bytes),
            Err(error) if error.is_about_data() => {
                let bytes = error.to_string().len();
                (Err(error), bytes)
            }
            Err(error) => return Err(error),
        };
        self.cache.insert(key, entry.clone(), bytes);
        entry
    }

    fn load(&mut self, id: i32, subject: Option<&str>) -> Result<(Schema, usize), Error> {
        let definition = self.definition(id, subject)?;
        let (mut in_place, bytes) = self.parse_sized(&definition, subject)?;
        // Apicurio, which has no GUIDs, counts map entries in its descriptors. Java's writers do not.
        if definition.guid.is_none() || !in_place.count_entries_in_place() {
            return Ok((in_place, bytes));
        }
        // The registry's descriptor tells how the writers of this id count.
        let descriptor = self.formatted(id, subject, "format=serialized&")?;
        if in_place.has_indexes_of(&self.parse(&descriptor, subject)?) {
            return Ok((in_place, bytes));
        }
        self.parse_sized(&definition, subject)
    }

    /// The id of a schema, and the subject that selects its context. `subject` is a hint.
    pub fn resolve(&mut self, id: SchemaId, subject: &str) -> Result<(i32, String), Error> {
        #[derive(Deserialize)]
        struct Use {
            context: String,
            id: i32,
        }
        let guid = match id {
            SchemaId::Number(id) if id >= 0 => return Ok((id, subject.to_owned())),
            SchemaId::Guid(guid) => guid,
            _ => return Err(Error::invalid("the data does not start with a schema id")),
        };
        let key = (guid, subject.to_owned());
        if let Some(known) = self.cache.guids.get(&key) {
            return known.clone();
        }
        let found = self.get::<Vec<Use>>(&format!("/schemas/guids/{guid}/ids")).and_then(|uses| {
            // References may stand for other schemas in another context.
            let has_subject = |it: &&Use| {
                uses.len() > 1 && self.versions(&format!(":{}:{subject}", it.context), true).is_ok()
            };
            let best = uses.iter().take(CONTEXTS_MAX).find(has_subject).or_else(|| uses.first());
            let best = best.ok_or_else(|| Error::invalid(format!("schema {guid} is unknown")))?;
            Ok((best.id, format!(":{}:", best.context)))
        });
        if self.cache.guids.len() >= NAMES_MAX {
            self.cache.guids.clear();
        }
        if found.as_ref().err().is_none_or(Error::is_about_data) {
            self.cache.guids.insert(key, found.clone());
        }
        found
    }

    /// Whether data that starts like a schema id is more likely a 64-bit integer. Those from 2^24 to
    /// 2^56 do.
    pub fn may_be_integer(&mut self, data: &[u8], subject: &str) -> bool {
        data.len() == 8 && !self.may_have_subject(subject)
    }

    /// Whether the registry has several contexts, and `subject` cannot tell which of them an id is from.
    pub fn lacks_context(&mut self, subject: &str) -> bool {
        if self.cache.has_contexts.is_none() {
            let has_several =
                || self.get::<Vec<IgnoredAny>>("/contexts").is_ok_and(|it| it.len() > 1);
            self.cache.has_contexts = Some(!self.transport.names_context() && has_several());
        }
        self.cache.has_contexts == Some(true) && !self.may_have_subject(subject)
    }

    /// False only if the registry says that it has no such subject, not even a soft-deleted one.
    fn may_have_subject(&mut self, subject: &str) -> bool {
        if let Some(known) = self.cache.subjects.get(subject) {
            return *known;
        }
        // Unlike the list of versions, this route also looks into other contexts.
        let found = self.get::<IgnoredAny>(&format!(
            "/subjects/{}/versions/latest?deleted=true",
            segment(subject)
        ));
        let exists = found.err().is_none_or(|error| error.code() != Some(40_401));
        if self.cache.subjects.len() < NAMES_MAX {
            self.cache.subjects.insert(subject.to_owned(), exists);
        }
        exists
    }

    /// Lets the next calls request the ids that were unknown, denied or invalid again.
    pub fn forget_failures(&mut self) {
        let Cache { entries, sizes, bytes, guids, subjects, .. } = &mut self.cache;
        guids.retain(|_, id| id.is_ok());
        subjects.retain(|_, exists| *exists);
        entries.retain(|_, entry| entry.is_ok());
        sizes.retain(|(key, _)| entries.contains_key(key));
        *bytes = sizes.iter().map(|(_, size)| size).sum();
    }

    /// Decodes a key or value that starts with a schema id.
    pub fn decode(&mut self, data: &[u8], subject: Option<&str>) -> Result<Decoded, Error> {
        let (id, payload) = split_id(data)
            .ok_or_else(|| Error::invalid("the data does not start with a schema id"))?;
        let (id, subject) = self.resolve(id, subject.unwrap_or_default())?;
        let schema = self.schema(id, Some(&*subject).filter(|it| !it.is_empty()))?;
        let Datum { json, root, dropped } =
            schema.decode_within(payload, usize::MAX).map_err(|error| {
                Error::invalid(format!("the data does not match schema {id}: {error}"))
            })?;
        Ok(Decoded {
            id,
            json,
            dropped,
            is_ambiguous: schema.is_ambiguous(payload),
            record_type: RecordType { schema, root, reader: None },
        })
    }

    /// Gives an Avro type the latest schema of `subject`, if there is one. Its consumers see its
    /// defaults in the records of earlier versions.
    pub fn add_reader(&mut self, record_type: &mut RecordType, subject: &str) -> Result<(), Error> {
        fn if_usable<T>(result: Result<T, Error>) -> Result<Option<T>, Error> {
            result.map(Some).or_else(|it| if it.is_about_data() { Ok(None) } else { Err(it) })
        }
        if record_type.schema.format() != Format::Avro {
            return Ok(());
        }
        if !self.cache.latest.contains_key(subject) {
            let id = if_usable(self.version(subject, None, false))?.map(|it| it.id);
            self.cache.latest.insert(subject.to_owned(), id);
        }
        if let Some(id) = self.cache.latest[subject] {
            record_type.reader = if_usable(self.schema(id, Some(subject)))?;
        }
        Ok(())
    }

    /// An encoder for the schema with this id. `message` names a Protobuf message.
    pub fn encoder(
        &mut self,
        id: i32,
        subject: Option<&str>,
        message: Option<&str>,
    ) -> Result<Encoder, Error> {
        let schema = self.schema(id, subject)?;
        if message.is_some() && schema.format() != Format::Protobuf {
            let format = schema.format().name();
            return Err(Error::invalid(format!(
                "schema {id} is {format}: only Protobuf has messages"
            )));
        }
        Ok(Encoder { id, schema, message: message.map(str::to_owned) })
    }
}
