//! The registry after a prefix of `_schemas`. A clone is cheap, and shares all of its memory.

use std::ops::Bound::{Excluded, Unbounded};
use std::sync::Arc;

use base64::prelude::{BASE64_STANDARD, Engine};
use imbl::{OrdMap, OrdSet};
use kelda_serdes::{Format, Guid};
use xxhash_rust::xxh3::xxh3_64;

use crate::content::{CONTRACT_FIELDS, Content};
use crate::ids::{ContextIds, Losses};
use crate::record::{ID_COUNTER, IdCounter, Key, KeyType, Object, Packed, Record, SchemaValue};
use crate::subject;

/// The approximate size of an entry with its indexes.
const ENTRY_BYTES: usize = 350;

/// A subject and a version number.
pub(crate) type Name = (Arc<str>, i32);

/// One version of a subject.
#[derive(Clone, Debug)]
pub(crate) struct Version {
    pub(crate) subject: Arc<str>,
    pub(crate) number: i32,
    pub(crate) id: i32,
    pub(crate) is_deleted: bool,
    pub(crate) content: Arc<Content>,
    /// The time of its record, in milliseconds since 1970.
    pub(crate) timestamp: Option<i64>,
    /// The fields of another registry's record that this one does not know.
    pub(crate) unknown: Packed,
}

impl Version {
    pub(crate) fn name(&self) -> Name {
        (Arc::clone(&self.subject), self.number)
    }

    pub(crate) fn context(&self) -> &str {
        subject::context(&self.subject)
    }

    /// The version as a response shows it.
    pub(crate) fn value(&self) -> SchemaValue<'_> {
        let Content { format, references, contract, guid, .. } = &*self.content;
        SchemaValue {
            subject: Some((*self.subject).into()),
            version: Some(self.number),
            id: Some(self.id),
            guid: Some(guid.to_string()),
            schema_type: Some(format.name().into()),
            references: (!references.is_empty()).then(|| (**references).into()),
            schema: self.content.served_text().into(),
            ts: self.timestamp,
            deleted: Some(self.is_deleted),
            rest: contract.unpack(),
        }
    }

    pub(crate) fn key(&self) -> Vec<u8> {
        Key::bytes(KeyType::Schema, &self.subject, Some(self.number))
    }

    pub(crate) fn record(&self) -> Record {
        let schema = (*self.content.text).into();
        let mut value = SchemaValue { ts: None, schema, ..self.value() };
        value.schema_type.take_if(|_| self.content.format == Format::Avro);
        value.guid.take_if(|_| self.content.is_inherited);
        value.rest.extend(self.unknown.unpack());
        (self.key(), Some(crate::record::to_json(&value)))
    }

    pub(crate) fn targets(&self) -> impl Iterator<Item = Name> {
        let references = self.content.references.iter();
        references.map(|it| (subject::qualify(self.context(), &it.subject).into(), it.version))
    }

    pub(crate) fn size_bytes(&self) -> usize {
        let Content { text, references, contract, .. } = &*self.content;
        let references = references.iter().map(|it| ENTRY_BYTES + it.name.len() + it.subject.len());
        let packed = contract.size_bytes() + self.unknown.size_bytes();
        ENTRY_BYTES + self.subject.len() + text.len() + packed + references.sum::<usize>()
    }
}

/// All subjects, configs and modes.
#[derive(Clone, Default, Debug)]
pub struct State {
    versions: OrdMap<Name, Arc<Version>>,
    /// Holds the versions too, because a lookup by id is the most frequent request.
    by_id: OrdMap<(i32, Name), Arc<Version>>,
    by_guid: OrdSet<(Guid, Name)>,
    /// A version, and one that references it.
    referrers: OrdSet<(Name, Name)>,
    settings: OrdMap<(KeyType, String), Packed>,
    ids: OrdMap<String, ContextIds>,
    /// Keys that other registries spelled differently, by the hash of their canonical form.
    spellings: OrdSet<(u64, Arc<[u8]>)>,
    /// The end of the last gap in the log.
    gap_end: i64,
    /// The offset of the last record.
    offset: i64,
    removals: u64,
    size_bytes: usize,
}

/// Changing the state.
impl State {
    /// Applies one record. Stored schemas are not parsed.
    ///
    /// # Errors
    /// The record is invalid. Its id, if it has one, is still never issued.
    pub fn apply(&mut self, offset: i64, key: &[u8], value: Option<&[u8]>) -> Result<(), String> {
        self.apply_at(offset, None, key, value)
    }

    /// Applies a record with its timestamp, in milliseconds since 1970.
    ///
    /// # Errors
    /// As for [`Self::apply`].
    pub fn apply_at(
        &mut self,
        offset: i64,
        timestamp: Option<i64>,
        key: &[u8],
        value: Option<&[u8]>,
    ) -> Result<(), String> {
        self.offset = offset;
        // Karapace deletes with an empty value.
        let value = value.filter(|it| !it.is_empty());
        let parsed: Key = from_json(key)?;
        let (keytype, subject) = (parsed.keytype, parsed.subject.as_deref().unwrap_or_default());
        if matches!(keytype, KeyType::Schema | KeyType::Config | KeyType::Mode) {
            self.note_spelling(&parsed.canonical(), key, value.is_some());
        }
        if value.is_some() && parsed.seq.is_some_and(|seq| seq != offset) {
            if let (KeyType::Schema, Some(value)) = (keytype, value) {
                self.reserve_id_of(subject, value);
            }
            return Err("the seq of the key is not the record's offset".to_owned());
        }
        match (keytype, value) {
            (KeyType::Schema, _) => {
                let name = (subject.into(), parsed.version.ok_or("the key has no version")?);
                let Some(value) = value else {
                    self.remove(&name);
                    return Ok(());
                };
                self.insert(name, value, timestamp)
                    .inspect_err(|_| self.reserve_id_of(subject, value))?;
            }
            (KeyType::Config | KeyType::Mode, _) => {
                self.set(keytype, subject, value.map(from_json).transpose()?);
            }
            (KeyType::DeleteSubject, Some(value)) => {
                let last = from_json::<Object>(value)?.get("version").and_then(|it| it.as_i64());
                let last = last.ok_or("the value has no version")?;
                let live = self.live(subject).filter(|it| i64::from(it.number) <= last);
                for version in Vec::from_iter(live.cloned()) {
                    self.put(Version { is_deleted: true, ..version });
                }
            }
            (KeyType::ClearSubject, Some(_)) => {
                let cleared = self.within(subject).filter(|it| it.is_deleted).map(Version::name);
                Vec::from_iter(cleared).iter().for_each(|name| self.remove(name));
            }
            (KeyType::Noop, Some(value)) if subject::split(subject).1 == ID_COUNTER => {
                let IdCounter { highest, skipped } = from_json(value)?;
                let ids = self.reserve_id(subject, highest);
                (ids.counter.skipped, ids.counted_at) = (skipped, offset);
            }
            _ => {}
        }
        Ok(())
    }

    /// Applies a record that is not in the log yet, at the next offset.
    ///
    /// # Errors
    /// As for [`Self::apply`].
    pub fn apply_next(&mut self, (key, value): &Record) -> Result<(), String> {
        self.apply(self.offset.max(self.gap_end).saturating_add(1), key, value.as_deref())
    }

    /// Notes that a repair or retention has removed records before this offset.
    pub fn note_gap(&mut self, end: i64) {
        self.gap_end = end;
    }

    fn note_spelling(&mut self, canonical: &[u8], key: &[u8], has_value: bool) {
        if canonical != key {
            let entry = (xxh3_64(canonical), key.into());
            if has_value {
                self.spellings.insert(entry)
            } else {
                self.spellings.remove(&entry)
            };
        }
    }

    fn reserve_id(&mut self, subject: &str, id: i64) -> &mut ContextIds {
        let ids = self.ids.entry(subject::context(subject).to_owned()).or_default();
        ids.counter.highest = ids.counter.highest.max(id);
        ids.lead = ids.lead.max(id.saturating_sub(self.offset));
        ids
    }

    fn reserve_id_of(&mut self, subject: &str, value: &[u8]) {
        let id = from_json::<Object>(value).ok().and_then(|it| it.get("id")?.as_i64());
        if let Some(id) = id.filter(|id| i32::try_from(*id).is_ok()) {
            self.reserve_id(subject, id);
        }
    }

    fn insert(
        &mut self,
        (subject, number): Name,
        value: &[u8],
        timestamp: Option<i64>,
    ) -> Result<(), String> {
        let mut value: SchemaValue<'_> = from_json(value)?;
        let id = value.id.ok_or("the value has no id")?;
        let format = value.schema_type.map_or(Some(Format::Avro), |name| Format::from_name(&name));
        let contract = CONTRACT_FIELDS.iter().filter_map(|name| value.rest.remove_entry(*name));
        let mut content = Content::new(
            format.ok_or("the schema type is unknown")?,
            value.schema.into(),
            value.references.unwrap_or_default().into(),
            Packed::new(contract.collect()),
        );
        content.is_inherited = value.guid.is_none();
        // With encrypted metadata, only the record has the digest of the plain one.
        let stored = value.rest.get("md5").and_then(|it| BASE64_STANDARD.decode(it.as_str()?).ok());
        content.guid = stored.and_then(|it| it.try_into().ok()).map_or(content.guid, Guid::new);
        let equal = self.with_id(id).next().map(|it| &it.content).filter(|it| ***it == content);
        let content = equal.cloned().unwrap_or_else(|| Arc::new(content));
        let (is_deleted, unknown) = (value.deleted == Some(true), Packed::new(value.rest));
        let version = Version { subject, number, id, is_deleted, content, timestamp, unknown };
        self.remove(&version.name());
        self.reserve_id(&version.subject, id.into());
        self.by_guid.insert((version.content.guid, version.name()));
        self.referrers.extend(version.targets().map(|target| (target, version.name())));
        self.size_bytes += version.size_bytes();
        self.put(version);
        Ok(())
    }

    fn put(&mut self, version: Version) {
        let version = Arc::new(version);
        self.by_id.insert((version.id, version.name()), Arc::clone(&version));
        self.versions.insert(version.name(), version);
    }

    fn remove(&mut self, name: &Name) {
        let Some(version) = self.versions.remove(name) else { return };
        self.by_id.remove(&(version.id, version.name()));
        self.by_guid.remove(&(version.content.guid, version.name()));
        for target in version.targets() {
            self.referrers.remove(&(target, version.name()));
        }
        self.size_bytes -= version.size_bytes();
        self.removals += 1;
    }

    fn set(&mut self, kind: KeyType, subject: &str, value: Option<Object>) {
        self.removals += u64::from(kind == KeyType::Config && self.alias(subject).is_some());
        let key = (kind, subject.to_owned());
        let size = |packed: &Packed| ENTRY_BYTES + subject.len() + packed.size_bytes();
        self.size_bytes -= self.settings.remove(&key).as_ref().map_or(0, size);
        if let Some(mut value) = value {
            value.remove("subject");
            let packed = Packed::new(value);
            self.size_bytes += size(&packed);
            self.settings.insert(key, packed);
        }
    }
}

/// Reading the state.
impl State {
    /// Whether a version of the subject, or of the one that it is an alias of, has this id. A
    /// soft-deleted version counts.
    #[must_use]
    pub fn has_id(&self, subject: &str, id: i32) -> bool {
        let has_id = |subject: &str| self.with_id_in(subject, id).is_some();
        has_id(subject) || self.alias(subject).is_some_and(|it| has_id(&it))
    }

    /// Changes whenever [`Self::has_id`] may have become false.
    #[must_use]
    pub fn removals(&self) -> u64 {
        self.removals
    }

    /// The number of versions, including soft-deleted ones.
    #[must_use]
    pub fn version_count(&self) -> usize {
        self.versions.len()
    }

    /// An estimate of the memory in use.
    #[must_use]
    pub fn size_bytes(&self) -> usize {
        self.size_bytes
    }

    pub(crate) fn version(&self, subject: &str, number: i32) -> Option<&Version> {
        self.versions.get(&(subject.into(), number)).map(|it| &**it)
    }

    /// The versions of a subject in ascending order, including soft-deleted ones.
    pub(crate) fn versions(
        &self,
        subject: &str,
    ) -> impl DoubleEndedIterator<Item = &Version> + use<'_> {
        let subject: Arc<str> = subject.into();
        let range = (Arc::clone(&subject), i32::MIN)..=(subject, i32::MAX);
        self.versions.range(range).map(|(_, it)| &**it)
    }

    pub(crate) fn live(
        &self,
        subject: &str,
    ) -> impl DoubleEndedIterator<Item = &Version> + use<'_> {
        self.versions(subject).filter(|it| !it.is_deleted)
    }

    /// The versions of the subjects that start with `prefix`, in order.
    pub(crate) fn with_prefix(&self, prefix: &str) -> impl Iterator<Item = &Version> + use<'_> {
        let prefix: Arc<str> = prefix.into();
        let all = self.versions.range((Arc::clone(&prefix), i32::MIN)..).map(|(_, it)| &**it);
        all.take_while(move |it| it.subject.starts_with(&*prefix))
    }

    /// The versions of a subject, or of a whole context if `scope` has no name.
    pub(crate) fn within(&self, scope: &str) -> impl Iterator<Item = &Version> {
        self.with_prefix(scope).filter(move |it| *it.subject == *scope || it.context() == scope)
    }

    /// The versions that have this id, in any context.
    pub(crate) fn with_id(&self, id: i32) -> impl Iterator<Item = &Version> {
        self.with_id_from(id, Arc::default())
    }

    pub(crate) fn with_id_in(&self, subject: &str, id: i32) -> Option<&Version> {
        self.with_id_from(id, subject.into()).next().filter(|it| *it.subject == *subject)
    }

    fn with_id_from(&self, id: i32, first_subject: Arc<str>) -> impl Iterator<Item = &Version> {
        let entries = self.by_id.range((id, (first_subject, i32::MIN))..);
        entries.take_while(move |(key, _)| key.0 == id).map(|(_, it)| &**it)
    }

    /// The versions that have this content, in any context.
    pub(crate) fn with_content(&self, content: &Content) -> impl Iterator<Item = &Version> {
        self.with_guid(content.guid).filter(move |it| *it.content == *content)
    }

    pub(crate) fn with_guid(&self, guid: Guid) -> impl Iterator<Item = &Version> {
        self.indexed(&self.by_guid, guid)
    }

    pub(crate) fn referrers(&self, version: &Version) -> impl Iterator<Item = &Version> + use<'_> {
        self.indexed(&self.referrers, version.name())
    }

    fn indexed<'a, K: Ord + Clone>(
        &'a self,
        index: &'a OrdSet<(K, Name)>,
        key: K,
    ) -> impl Iterator<Item = &'a Version> {
        let entries = index.range((key.clone(), (Arc::default(), i32::MIN))..);
        let names = entries.take_while(move |entry| entry.0 == key).map(|entry| &entry.1);
        names.filter_map(|name| self.versions.get(name)).map(|it| &**it)
    }

    /// The prefixes of the contexts other than the default one.
    pub(crate) fn contexts(&self) -> impl Iterator<Item = &str> {
        let named = self.ids.range::<_, String>((Excluded(String::new()), Unbounded));
        named.map(|(context, _)| context.as_str())
    }

    /// The subject that `subject` is an alias of. The alias of a context has no effect.
    pub(crate) fn alias(&self, subject: &str) -> Option<String> {
        if subject::split(subject).1.is_empty() {
            return None;
        }
        let config = self.setting(KeyType::Config, subject)?;
        let alias = config.get("alias")?.as_str().filter(|alias| !alias.is_empty())?;
        Some(subject::qualify(subject::context(subject), alias))
    }

    /// The config or mode of exactly this subject or context.
    pub(crate) fn setting(&self, kind: KeyType, scope: &str) -> Option<Object> {
        self.settings.get(&(kind, scope.to_owned())).map(Packed::unpack)
    }

    /// The subjects and contexts that have this kind of setting and start with `prefix`.
    pub(crate) fn scopes<'a>(
        &'a self,
        kind: KeyType,
        prefix: &'a str,
    ) -> impl Iterator<Item = &'a str> {
        let keys = self.settings.range((kind, prefix.to_owned())..).map(|(key, _)| key);
        keys.take_while(move |it| it.0 == kind && it.1.starts_with(prefix)).map(|it| it.1.as_str())
    }

    /// Each field from the subject, else its context, else the global setting.
    pub(crate) fn inherited(&self, kind: KeyType, subject: &str) -> Object {
        subject::scopes(subject)
            .into_iter()
            .filter_map(|scope| self.setting(kind, scope))
            .flatten()
            .collect()
    }

    /// The counter of a context after `losses`, and whether they have moved it.
    pub(crate) fn id_counter(&self, context: &str, losses: Losses) -> (IdCounter, bool) {
        self.ids.get(context).copied().unwrap_or_default().after(losses, self.gap_end)
    }

    /// A tombstone for every spelling of a key.
    pub(crate) fn tombstones(&self, key: Vec<u8>) -> Vec<Record> {
        let hash = xxh3_64(&key);
        let others = self.spellings.range((hash, Arc::default())..).take_while(|it| it.0 == hash);
        let others =
            others.filter(|it| from_json(&it.1).is_ok_and(|it: Key| it.canonical() == key));
        let mut records = Vec::from_iter(others.map(|it| (it.1.to_vec(), None)));
        records.push((key, None));
        records
    }
}

fn from_json<'a, T: serde::Deserialize<'a>>(bytes: &'a [u8]) -> Result<T, String> {
    serde_json::from_slice(bytes).map_err(|error| error.to_string())
}
