//! One round: it lists the source's versions, follows deletions, and copies versions and then configs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

use super::edits::{self, Batch, Edit};
use super::responses::{self, ITEMS_MAX};
use super::{Depth, Options, Part, Reason, Report, Sides, Stop};
use crate::error::{NO_CONFIG, NO_SUBJECT, NO_VERSION};
use crate::record::{Object, to_json};
use crate::resolve::CHAIN_MAX;
use crate::state::{Name, Version};
use crate::{State, subject};

const VERSIONS_MAX: usize = 500_000;
const CONTEXTS_MAX: usize = 1_000;
const PAGES_MAX: usize = 1_000;
const SAMPLED_SUBJECTS: usize = 20;
/// Failed requests in a row that end a round.
const FAILURES_MAX: usize = 20;
const HELD_BYTES_MAX: usize = 64 << 20;
/// The approximate size of a subject or a version in a map.
const ENTRY_BYTES: usize = 64;
const BATCH_BYTES: usize = 256 << 10;
const BATCH_EDITS: usize = 100;
const SHOWN_CHARS_MAX: usize = 100;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Progress {
    Unread,
    /// Its references are being copied.
    Reading,
    /// It is here, or in the batch.
    Settled,
    Refused,
}

struct Listed {
    is_deleted: bool,
    progress: Progress,
}

struct Round<'a, S: Sides> {
    options: &'a Options,
    sides: &'a mut S,
    subjects: BTreeSet<Arc<str>>,
    /// Those of them that get no new version.
    own_subjects: BTreeSet<Arc<str>>,
    versions: BTreeMap<Name, Listed>,
    /// The source has one of the copies, so it is not an empty or another registry.
    is_recognized: bool,
    /// The source's global config.
    global: Option<Object>,
    edits: Vec<Edit>,
    edit_bytes: usize,
    held_bytes: usize,
    failures: usize,
    report: Report,
}

type Step<T, S> = Result<T, Stop<<S as Sides>::Error>>;

pub(super) fn run<S: Sides>(options: &Options, sides: &mut S) -> (Report, Step<(), S>) {
    let mut round = Round {
        options,
        sides,
        subjects: BTreeSet::new(),
        own_subjects: BTreeSet::new(),
        versions: BTreeMap::new(),
        is_recognized: false,
        global: None,
        edits: Vec::new(),
        edit_bytes: 0,
        held_bytes: 0,
        failures: 0,
        report: Report::default(),
    };
    let outcome = round.run();
    // What an interrupted round has read is still valid.
    let flushed = round.flush();
    (round.report, outcome.and(flushed))
}

fn segment(name: &str) -> String {
    const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.');
    let is_dots = matches!(name, "." | "..");
    utf8_percent_encode(name, if is_dots { NON_ALPHANUMERIC } else { RESERVED }).to_string()
}

fn part((subject, number): &Name) -> Part {
    Part::Version(subject.to_string(), *number)
}

/// Only a registry's own error code proves an absence. A proxy may respond with any status.
fn has_code(reason: &Reason, codes: [u32; 2]) -> bool {
    matches!(reason, Reason::Status(404, Some(code)) if codes.contains(code))
}

impl<S: Sides> Round<'_, S> {
    fn run(&mut self) -> Step<(), S> {
        self.list_subjects()?;
        let cluster = self.get("/v1/metadata/id")?.ok().and_then(|it| responses::cluster_id(&it));
        if cluster.as_ref() == Some(&self.options.cluster_id) {
            return Err(Stop::Itself);
        }
        self.report.is_empty = self.subjects.is_empty();
        self.edit(Edit::Context(String::new()), 0)?;
        self.flush()?;
        if self.options.depth == Depth::Sample {
            self.subjects = self.subjects.iter().take(SAMPLED_SUBJECTS).cloned().collect();
        }
        let state = self.sides.state().map_err(Stop::Sides)?;
        for subject in Vec::from_iter(self.subjects.iter().cloned()) {
            match self.list_versions(&subject)? {
                Ok(()) => {
                    self.recognize(&state, &subject)?;
                    self.find_own(&state, &subject)?;
                }
                Err(reason) => {
                    self.subjects.remove(&subject);
                    self.report.losses.push(Part::Subject(subject.to_string()), reason);
                }
            }
        }
        if self.options.depth != Depth::Sample {
            self.find_absent(&state)?;
        }
        drop(state);
        let mut next = self.versions.keys().next().cloned();
        while let Some(name) = next {
            self.copy(&name, 0)?;
            next = self.versions.range(&name..).nth(1).map(|it| it.0.clone());
        }
        self.flush()?;
        self.copy_configs()
    }

    fn get(&mut self, path: &str) -> Step<Result<Vec<u8>, Reason>, S> {
        let body = responses::body(self.sides.get(path).map_err(Stop::Sides)?);
        match &body {
            Err(reason @ Reason::Status(500.., _)) => {
                self.failures += 1;
                if self.failures >= FAILURES_MAX {
                    return Err(Stop::Failing(reason.clone()));
                }
            }
            _ => self.failures = 0,
        }
        Ok(body)
    }

    fn hold(&mut self, bytes: usize) -> Step<(), S> {
        self.held_bytes += bytes;
        self.sides.hold(self.held_bytes + self.edit_bytes);
        match self.held_bytes > HELD_BYTES_MAX {
            true => {
                Err(Stop::TooMany(HELD_BYTES_MAX, "bytes in its names and chains of references"))
            }
            false => Ok(()),
        }
    }

    fn list_subjects(&mut self) -> Step<(), S> {
        self.list_pages("/subjects?deleted=true")?;
        let contexts = match self.get("/contexts")?.and_then(|it| responses::names(&it)) {
            // Not every registry has contexts.
            Err(Reason::Status(400..500, _)) => Vec::new(),
            other => other.map_err(Stop::Unlisted)?,
        };
        if contexts.len() > CONTEXTS_MAX {
            return Err(Stop::TooMany(CONTEXTS_MAX, "contexts"));
        }
        // Some list only the default context's subjects unasked.
        let listed = self.contexts();
        for name in contexts {
            let context = subject::qualify("", &format!(":{name}:"));
            if name != "." && !listed.contains(&context) && subject::check(&context).is_ok() {
                let prefix = segment(&context);
                self.list_pages(&format!("/subjects?deleted=true&subjectPrefix={prefix}"))?;
            }
        }
        if self.contexts().len() > CONTEXTS_MAX {
            return Err(Stop::TooMany(CONTEXTS_MAX, "contexts"));
        }
        let invalid = self.subjects.iter().filter(|it| !responses::is_subject(it));
        for name in Vec::from_iter(invalid.cloned()) {
            self.subjects.remove(&name);
            let shown = name.chars().take(SHOWN_CHARS_MAX).flat_map(char::escape_debug).collect();
            let reason = Reason::Invalid("no subject can have this name");
            self.report.losses.push(Part::Subject(shown), reason);
        }
        Ok(())
    }

    /// The prefixes of the listed subjects' contexts.
    fn contexts(&self) -> BTreeSet<String> {
        self.subjects.iter().map(|it| subject::context(it).to_owned()).collect()
    }

    /// A registry may limit a list, or ignore the offset. Each page starts with the last name of
    /// the one before, so that a deletion in between hides no other subject.
    fn list_pages(&mut self, path: &str) -> Step<(), S> {
        let mut offset = 0;
        for _ in 0..PAGES_MAX {
            let body = self.get(&format!("{path}&offset={offset}"))?;
            let page = body.and_then(|it| responses::names(&it)).map_err(Stop::Unlisted)?;
            let before = self.subjects.len();
            offset += page.len().saturating_sub(1).max(1);
            for name in page {
                let bytes = ENTRY_BYTES + name.len();
                if self.subjects.insert(name.into()) {
                    self.hold(bytes)?;
                }
            }
            if self.subjects.len() > ITEMS_MAX {
                return Err(Stop::TooMany(ITEMS_MAX, "subjects"));
            }
            if self.subjects.len() == before {
                return Ok(());
            }
        }
        Err(Stop::TooMany(PAGES_MAX, "pages of subjects"))
    }

    /// The live versions are read last, so that a new one does not seem soft-deleted.
    fn list_versions(&mut self, subject: &Arc<str>) -> Step<Result<(), Reason>, S> {
        let (path, mut found) =
            (format!("/subjects/{}/versions", segment(subject)), BTreeMap::new());
        for is_deleted in [true, false] {
            let body = self.get(&format!("{path}?deleted={is_deleted}"))?;
            match body.and_then(|it| responses::numbers(&it)) {
                Ok(numbers) => found.extend(numbers.into_iter().map(|it| (it, is_deleted))),
                Err(reason) if !is_deleted && has_code(&reason, [NO_SUBJECT, NO_VERSION]) => {}
                Err(reason) => return Ok(Err(reason)),
            }
        }
        if self.versions.len() + found.len() > VERSIONS_MAX {
            return Err(Stop::TooMany(VERSIONS_MAX, "versions"));
        }
        self.hold(ENTRY_BYTES * found.len())?;
        self.versions.extend(found.into_iter().map(|(number, is_deleted)| {
            ((Arc::clone(subject), number), Listed { is_deleted, progress: Progress::Unread })
        }));
        Ok(Ok(()))
    }

    fn read(&mut self, (subject, number): &Name) -> Step<Result<Version, Reason>, S> {
        let path = format!("/subjects/{}/versions/{number}?deleted=true", segment(subject));
        Ok(self.get(&path)?.and_then(|it| responses::version(&it, subject, *number)))
    }

    /// A subject that was erased and registered again has the same numbers. If the source still has
    /// its last copy, the earlier ones are not read.
    fn recognize(&mut self, state: &State, subject: &str) -> Step<(), S> {
        let mut copies = Vec::from_iter(state.versions(subject));
        copies.retain(|it| {
            self.versions.contains_key(&it.name()) && edits::is_copy(it, &self.options.mirror)
        });
        let Some(last) = copies.last() else { return Ok(()) };
        if !self.read(&last.name())?.is_ok_and(|theirs| edits::is_same(last, &theirs)) {
            return Ok(());
        }
        self.is_recognized = true;
        let count = if self.options.depth == Depth::Full { 1 } else { copies.len() };
        for ours in copies.into_iter().rev().take(count) {
            let Some(listed) = self.versions.get_mut(&ours.name()) else { continue };
            listed.progress = Progress::Settled;
            if listed.is_deleted != ours.is_deleted {
                self.edit(Edit::Deleted(ours.name(), !ours.is_deleted), 0)?;
            }
        }
        Ok(())
    }

    /// A subject is this cluster's own if it has a live version that is not the source's.
    fn find_own(&mut self, state: &State, subject: &Arc<str>) -> Step<(), S> {
        let mirror = &self.options.mirror;
        for ours in state.live(subject).filter(|it| !edits::is_copy(it, mirror)) {
            let name = ours.name();
            let is_deleted = self.versions.get(&name).map(|it| it.is_deleted);
            let theirs = if is_deleted.is_some() { self.read(&name)?.ok() } else { None };
            let Some(theirs) = theirs.filter(|it| edits::is_same(ours, it)) else {
                self.own_subjects.insert(Arc::clone(subject));
                break;
            };
            self.set_progress(&name, Progress::Settled);
            let bytes = theirs.size_bytes();
            let is_deleted = is_deleted == Some(true);
            self.edit(Edit::Version(Version { is_deleted, ..theirs }), bytes)?;
        }
        Ok(())
    }

    /// Asks for each copy that the source has not listed. Names the other live versions that could
    /// be in the way of the source's next ones.
    fn find_absent(&mut self, state: &State) -> Step<(), S> {
        let unlisted = state.with_prefix("").filter(|it| !self.versions.contains_key(&it.name()));
        let mut unlisted = Vec::from_iter(unlisted);
        // A version is younger than those that it references, and must go first.
        unlisted.sort_by_key(|it| std::cmp::Reverse(it.id));
        for ours in unlisted {
            let (name, is_copy) = (ours.name(), edits::is_copy(ours, &self.options.mirror));
            let may_change = self.is_recognized && !(ours.is_deleted && self.options.keeps);
            if is_copy
                && may_change
                && self.read(&name)?.is_err_and(|it| has_code(&it, [NO_SUBJECT, NO_VERSION]))
            {
                self.edit(Edit::Absent(name), 0)?;
            } else if !ours.is_deleted && (is_copy || self.subjects.contains(&name.0)) {
                self.report.notes.push(part(&name), Reason::OnlyHere);
            }
        }
        Ok(())
    }

    /// Copies a version after those that it references. Returns whether it is settled.
    fn copy(&mut self, name: &Name, depth: usize) -> Step<bool, S> {
        let Some(listed) = self.versions.get_mut(name) else { return Ok(false) };
        if listed.progress != Progress::Unread || depth > CHAIN_MAX {
            return Ok(listed.progress == Progress::Settled);
        }
        listed.progress = Progress::Reading;
        let is_deleted = listed.is_deleted;
        let theirs = match self.read(name)? {
            Ok(theirs) => Version { is_deleted, ..theirs },
            Err(reason) => return Ok(self.refuse(name, reason)),
        };
        let bytes = theirs.size_bytes();
        self.hold(bytes)?;
        let mut lacking = None;
        for target in theirs.targets() {
            if lacking.is_none() && !self.copy(&target, depth + 1)? {
                lacking = Some(Reason::Reference(target.0.to_string(), target.1));
            }
        }
        self.held_bytes -= bytes;
        self.make_room(bytes)?;
        // The batch with a reference may have been decided since.
        let refused = theirs.targets().find(|it| self.progress(it) == Some(Progress::Refused));
        let refused = refused.map(|it| Reason::Reference(it.0.to_string(), it.1));
        if let Some(reason) = lacking.or(refused) {
            return Ok(self.refuse(name, reason));
        }
        self.set_progress(name, Progress::Settled);
        self.edit(Edit::Version(theirs), bytes).map(|()| true)
    }

    fn progress(&self, name: &Name) -> Option<Progress> {
        self.versions.get(name).map(|it| it.progress)
    }

    fn set_progress(&mut self, name: &Name, progress: Progress) {
        self.versions.get_mut(name).into_iter().for_each(|it| it.progress = progress);
    }

    fn refuse(&mut self, name: &Name, reason: Reason) -> bool {
        self.set_progress(name, Progress::Refused);
        self.report.losses.push(part(name), reason);
        false
    }

    /// A scope's config is written after those that it inherits from.
    fn copy_configs(&mut self) -> Step<(), S> {
        let state = self.sides.state().map_err(Stop::Sides)?;
        let own = state.with_prefix("").filter(|it| {
            !it.is_deleted
                && self.progress(&it.name()) != Some(Progress::Settled)
                && !edits::is_copy(it, &self.options.mirror)
        });
        let own = BTreeSet::from_iter(own.flat_map(|it| subject::scopes(&it.subject)));
        let named = self.contexts().into_iter().filter(|it| !it.is_empty());
        for scope in [String::new(), subject::GLOBAL.to_owned()].into_iter().chain(named) {
            let state = self.sides.state().map_err(Stop::Sides)?;
            self.copy_config(&state, &scope, own.contains(&*scope))?;
            self.flush()?;
        }
        let state = self.sides.state().map_err(Stop::Sides)?;
        for subject in std::mem::take(&mut self.subjects) {
            self.copy_config(&state, &subject, own.contains(&*subject))?;
        }
        Ok(())
    }

    fn copy_config(&mut self, state: &State, scope: &str, has_own: bool) -> Step<(), S> {
        let slash = if scope.is_empty() { "" } else { "/" };
        let body = self.get(&format!("/config{slash}{}", segment(scope)))?;
        let part = || Part::Config(scope.to_owned());
        let (theirs, refused) = match body.and_then(|it| responses::config(&it)) {
            Ok(config) => config,
            Err(reason) if has_code(&reason, [NO_CONFIG, NO_SUBJECT]) => (Object::new(), None),
            // Most registries do not know this scope.
            Err(Reason::Status(400..500, _)) if scope == subject::GLOBAL => return Ok(()),
            Err(reason) => {
                self.report.losses.push(part(), reason);
                return Ok(());
            }
        };
        refused.into_iter().for_each(|it| self.report.notes.push(part(), Reason::Field(it)));
        if scope.is_empty() {
            self.global = Some(theirs.clone());
        }
        if edits::has_config(state, scope, &theirs) {
            return Ok(());
        }
        if has_own {
            // This scope may only repeat the global config.
            if scope != subject::GLOBAL || self.global.as_ref() != Some(&theirs) {
                self.report.notes.push(part(), Reason::OwnSchemas);
            }
            return Ok(());
        }
        let bytes = to_json(&theirs).len();
        self.edit(Edit::Config(scope.to_owned(), theirs), bytes)
    }

    fn make_room(&mut self, bytes: usize) -> Step<(), S> {
        let is_full = self.edits.len() >= BATCH_EDITS || self.edit_bytes + bytes > BATCH_BYTES;
        if is_full { self.flush() } else { Ok(()) }
    }

    fn edit(&mut self, edit: Edit, bytes: usize) -> Step<(), S> {
        // A change of a flag rewrites the whole version, whose size is unknown here.
        let bytes =
            if matches!(edit, Edit::Deleted(..) | Edit::Absent(_)) { BATCH_BYTES } else { bytes };
        self.make_room(bytes)?;
        self.edits.push(edit);
        self.edit_bytes += bytes;
        Ok(())
    }

    fn flush(&mut self) -> Step<(), S> {
        let (edits, mut refusals) = (std::mem::take(&mut self.edits), Vec::new());
        self.edit_bytes = 0;
        if edits.is_empty() {
            return Ok(());
        }
        let rules = (self.options, &self.own_subjects, self.is_recognized && !self.options.keeps);
        let committed = self.sides.commit(&mut |state, losses| {
            let batch = Batch::decide(rules, (state, losses), &edits);
            refusals = batch.refusals;
            batch.changes
        });
        committed.map_err(Stop::Sides)?;
        for (index, reason) in refusals {
            match &edits[index] {
                Edit::Version(theirs) => _ = self.refuse(&theirs.name(), reason),
                Edit::Deleted(name, _) | Edit::Absent(name) => _ = self.refuse(name, reason),
                Edit::Config(scope, _) | Edit::Context(scope) => {
                    self.report.losses.push(Part::Config(scope.clone()), reason);
                }
            }
        }
        Ok(())
    }
}
