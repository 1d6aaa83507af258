//! Turns what a round has read into records, against the state that those will follow.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde_json::{Value, json};
use xxhash_rust::xxh3::xxh3_64;

use super::{Changes, Options, Reason};
use crate::State;
use crate::api::{LEVEL, LEVELS, context_record, counter_record};
use crate::content::Content;
use crate::ids::Losses;
use crate::record::{Key, KeyType, Object, Packed, Record, to_json};
use crate::state::{Name, Version};
use crate::subject;

/// The field of a version's record that names the mirror which has copied it.
const MARK: &str = "keldaMirror";
/// This registry's own ids start between one and two times this far above the source's.
const ID_GAP: i64 = 1_000_000;

pub(super) enum Edit {
    /// The source has this version.
    Version(Version),
    /// The source has this copy, soft-deleted or not.
    Deleted(Name, bool),
    /// The source has responded that it lacks this copy.
    Absent(Name),
    /// The source's config of a scope, which is empty if it has none.
    Config(String, Object),
    /// The source issues ids in this context.
    Context(String),
}

pub(super) fn is_copy(version: &Version, mirror: &str) -> bool {
    version.unknown.unpack().get(MARK).is_some_and(|it| it == mirror)
}

fn with_mark(version: &Version, mirror: Option<&str>) -> Version {
    let mut unknown = version.unknown.unpack();
    unknown.insert(MARK.to_owned(), mirror.into());
    Version { unknown: Packed::new(unknown), ..version.clone() }
}

fn is_same_content(a: &Content, b: &Content) -> bool {
    (a.format, a.served_text(), &a.references) == (b.format, b.served_text(), &b.references)
        && a.contract.unpack() == b.contract.unpack()
}

pub(super) fn is_same(a: &Version, b: &Version) -> bool {
    a.id == b.id && is_same_content(&a.content, &b.content)
}

/// A registry may respond with a scope's own config, or with what it inherits too.
pub(super) fn has_config(state: &State, scope: &str, theirs: &Object) -> bool {
    let own = state.setting(KeyType::Config, scope).unwrap_or_default();
    let mut effective = state.inherited(KeyType::Config, scope);
    effective.entry(LEVEL).or_insert_with(|| LEVELS[0].into());
    let may_inherit = !own.is_empty() || subject::split(scope).1.is_empty();
    own == *theirs || may_inherit && effective == *theirs
}

/// One decision. Each edit sees the records of the earlier ones.
pub(super) struct Batch<'a> {
    options: &'a Options,
    own_subjects: &'a BTreeSet<Arc<str>>,
    may_erase: bool,
    losses: Losses,
    state: State,
    pub(super) changes: Changes,
    /// By the index of the edit.
    pub(super) refusals: Vec<(usize, Reason)>,
}

impl<'a> Batch<'a> {
    pub(super) fn decide(
        (options, own_subjects, may_erase): (&'a Options, &'a BTreeSet<Arc<str>>, bool),
        (state, (count, seconds)): (&State, (u32, u32)),
        edits: &[Edit],
    ) -> Self {
        let (losses, state) = (Losses { count, seconds }, state.clone());
        let (changes, refusals) = Default::default();
        let mut batch = Self { options, own_subjects, may_erase, losses, state, changes, refusals };
        let mut refused = BTreeSet::new();
        for (index, edit) in edits.iter().enumerate() {
            let outcome = match edit {
                Edit::Version(theirs) => batch.add(theirs, &refused).inspect_err(|_| {
                    refused.insert(theirs.name());
                }),
                Edit::Deleted(name, is_deleted) => batch.set_deleted(name, *is_deleted),
                Edit::Absent(name) => batch.remove(name),
                Edit::Config(scope, theirs) => batch.configure(scope, theirs),
                Edit::Context(context) => batch.keep_clear_of(context, 0),
            };
            batch.refusals.extend(outcome.err().map(|it| (index, it)));
        }
        batch
    }

    fn push(&mut self, record: Record) -> Result<(), Reason> {
        let applied = self.state.apply_next(&record);
        applied.or(Err(Reason::Invalid("it is nested too deeply")))?;
        self.changes.records.push(record);
        Ok(())
    }

    fn audit(&mut self, mut change: Value) {
        change["mirror"] = self.options.mirror.as_str().into();
        self.changes.audited.push(change);
    }

    /// The rest of the room is for this cluster's clients.
    fn require_room(&self, bytes: usize) -> Result<(), Reason> {
        let fits = self.state.size_bytes() + bytes <= self.options.max_bytes / 10 * 9;
        if fits { Ok(()) } else { Err(Reason::Full) }
    }

    /// Keeps this registry from issuing the ids that the source will issue after `id`. The distance
    /// depends on the cluster, because the source may have been a copy itself.
    fn keep_clear_of(&mut self, context: &str, id: i32) -> Result<(), Reason> {
        let (mut counter, _) = self.state.id_counter(context, self.losses);
        if counter.highest >= i64::from(id) + ID_GAP / 2 {
            return Ok(());
        }
        let own = xxh3_64(self.options.cluster_id.as_bytes()).cast_signed().rem_euclid(ID_GAP);
        counter.highest = i64::from(id) + ID_GAP + own;
        self.push(counter_record(context, counter))
    }

    fn add(&mut self, theirs: &Version, refused: &BTreeSet<Name>) -> Result<(), Reason> {
        let (name, context) = (theirs.name(), theirs.context());
        let is_lacking =
            |it: &Name| refused.contains(it) || self.state.version(&it.0, it.1).is_none();
        if let Some((subject, number)) = theirs.targets().find(is_lacking) {
            return Err(Reason::Reference(subject.to_string(), number));
        }
        let replaced = match self.state.version(&name.0, name.1) {
            Some(ours) if is_same(ours, theirs) => {
                self.keep_clear_of(context, theirs.id)?;
                return self.set_deleted(&name, theirs.is_deleted);
            }
            // The source can have reused the number only after a permanent deletion.
            Some(ours) if self.is_erasable(ours) => Some(ours.clone()),
            Some(_) => return Err(Reason::VersionTaken),
            None => None,
        };
        if self.own_subjects.contains(&name.0) {
            return Err(Reason::OwnSubject);
        }
        let is_other = |it: &&Version| !is_same_content(&it.content, &theirs.content);
        let in_context = |it: &&Version| it.context() == context;
        if let Some(other) = self.state.with_id(theirs.id).find(in_context).filter(is_other) {
            return Err(Reason::IdTaken(theirs.id, other.subject.to_string()));
        }
        let holders = || self.state.with_guid(theirs.content.guid);
        let has_other_text =
            |it: &Version| it.content.served_text() != theirs.content.served_text();
        if let Some(other) = holders().next().filter(|_| holders().all(has_other_text)) {
            return Err(Reason::GuidTaken(other.subject.to_string()));
        }
        self.require_room(theirs.size_bytes())?;
        replaced.map_or(Ok(()), |it| self.erase(&it))?;
        self.keep_clear_of(context, theirs.id)?;
        if !context.is_empty() && self.state.within(context).next().is_none() {
            self.push(context_record(context))?;
        }
        self.push(with_mark(theirs, Some(&self.options.mirror)).record())?;
        self.audit(
            json!({"action": "register", "subject": *name.0, "version": name.1, "id": theirs.id}),
        );
        Ok(())
    }

    fn set_deleted(&mut self, name: &Name, is_deleted: bool) -> Result<(), Reason> {
        match self.state.version(&name.0, name.1) {
            Some(ours) if ours.is_deleted != is_deleted => {
                self.rewrite(&Version { is_deleted, ..ours.clone() })
            }
            _ => Ok(()),
        }
    }

    fn rewrite(&mut self, version: &Version) -> Result<(), Reason> {
        self.push(version.record())?;
        let (subject, number) = (&*version.subject, version.number);
        self.audit(match version.is_deleted {
            true => {
                json!({"action": "delete", "subject": subject, "versions": [number], "permanent": false})
            }
            false => {
                json!({"action": "register", "subject": subject, "version": number, "id": version.id})
            }
        });
        Ok(())
    }

    fn is_erasable(&self, ours: &Version) -> bool {
        self.may_erase
            && ours.is_deleted
            && is_copy(ours, &self.options.mirror)
            && self.state.referrers(ours).next().is_none()
    }

    /// Compaction removes the id with the record, so the counter must outlive it.
    fn erase(&mut self, ours: &Version) -> Result<(), Reason> {
        let (counter, _) = self.state.id_counter(ours.context(), self.losses);
        self.push(counter_record(ours.context(), counter))?;
        self.state.tombstones(ours.key()).into_iter().try_for_each(|it| self.push(it))?;
        let (subject, number) = (&*ours.subject, ours.number);
        self.audit(
            json!({"action": "delete", "subject": subject, "versions": [number], "permanent": true}),
        );
        Ok(())
    }

    fn remove(&mut self, name: &Name) -> Result<(), Reason> {
        let ours = self.state.version(&name.0, name.1);
        let Some(ours) = ours.filter(|it| is_copy(it, &self.options.mirror)).cloned() else {
            return Ok(());
        };
        if !ours.is_deleted {
            // The source may have lost the version. Without its mark, no later round erases it.
            return self.rewrite(&Version { is_deleted: true, ..with_mark(&ours, None) });
        }
        if !self.is_erasable(&ours) {
            return Ok(());
        }
        self.erase(&ours)?;
        let subject = Arc::clone(&ours.subject);
        let has_versions = self.state.versions(&subject).next().is_some();
        if has_versions { Ok(()) } else { self.configure(&subject, &Object::new()) }
    }

    fn configure(&mut self, scope: &str, theirs: &Object) -> Result<(), Reason> {
        if has_config(&self.state, scope, theirs) {
            return Ok(());
        }
        let (kind, key) = (KeyType::Config, Key::bytes(KeyType::Config, scope, None));
        if theirs.is_empty() {
            self.state.tombstones(key).into_iter().try_for_each(|it| self.push(it))?;
            self.audit(json!({"action": "unset", "subject": scope, "setting": kind}));
            return Ok(());
        }
        let mut value = theirs.clone();
        value.extend((!scope.is_empty()).then(|| ("subject".to_owned(), scope.into())));
        let value = to_json(&value);
        self.require_room(value.len())?;
        self.push((key, Some(value)))?;
        // Metadata and rules may hold secrets.
        let shown = theirs
            .iter()
            .map(|(name, it)| (name, if it.is_object() { "[hidden]".into() } else { it.clone() }));
        let shown = Value::from_iter(shown);
        self.audit(json!({"action": "set", "subject": scope, "setting": kind, "value": shown}));
        Ok(())
    }
}
