//! One round: it lists the source's versions, follows deletions, and copies versions and then configs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::edits::{self, Batch, Edit};
use super::lists::Subjects;
use super::requests::is_absent;
use super::settled::Latest;
use super::{Depth, Options, Part, Reason, Report, Sides, Stop, responses};
use crate::State;
use crate::record::Object;
use crate::resolve::CHAIN_MAX;
use crate::state::{Name, Version};

pub(super) const VERSIONS_MAX: usize = 500_000;
/// The approximate size of a subject or a version in a map.
pub(super) const ENTRY_BYTES: usize = 64;
const SAMPLED_SUBJECTS: usize = 20;
/// The subjects whose lists are read side by side.
const LISTED_SUBJECTS: usize = 1_000;
const HELD_BYTES_MAX: usize = 128 << 20;
const BATCH_BYTES: usize = 256 << 10;
const BATCH_EDITS: usize = 100;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Progress {
    Unread,
    /// Its references are being copied.
    Reading,
    /// It is here, or in the batch.
    Settled,
    Refused,
}

pub(super) struct Listed {
    pub(super) is_deleted: bool,
    pub(super) progress: Progress,
}

pub(super) struct Round<'a, S: Sides> {
    pub(super) options: &'a Options,
    pub(super) sides: &'a mut S,
    pub(super) subjects: Subjects,
    /// Those of them that have not changed since an earlier round.
    pub(super) skipped: BTreeSet<Arc<str>>,
    /// Those whose versions are listed, with the latest live one.
    pub(super) examined: BTreeMap<Arc<str>, Option<Latest>>,
    /// Those that get no new version.
    own_subjects: BTreeSet<Arc<str>>,
    pub(super) versions: BTreeMap<Name, Listed>,
    /// The source's aliases, with their targets.
    pub(super) aliases: BTreeMap<String, String>,
    /// The source has one of the copies, so it is not an empty or another registry.
    is_recognized: bool,
    pub(super) has_all_ids: bool,
    pub(super) highest_ids: BTreeMap<Arc<str>, i32>,
    /// The source's global config.
    pub(super) global: Option<Object>,
    edits: Vec<Edit>,
    edit_bytes: usize,
    held_bytes: usize,
    pub(super) failures: usize,
    pub(super) report: Report,
    /// The subjects that have a loss in the report.
    pub(super) lost: BTreeSet<String>,
    /// The report's notes, by their subjects.
    pub(super) notes: BTreeMap<String, Vec<(Part, Reason)>>,
}

pub(super) type Step<T, S> = Result<T, Stop<<S as Sides>::Error>>;

pub(super) fn run<S: Sides>(options: &Options, sides: &mut S) -> (Report, Step<(), S>) {
    let mut round = Round {
        options,
        sides,
        subjects: Subjects::default(),
        skipped: BTreeSet::new(),
        examined: BTreeMap::new(),
        own_subjects: BTreeSet::new(),
        versions: BTreeMap::new(),
        aliases: BTreeMap::new(),
        is_recognized: false,
        has_all_ids: false,
        highest_ids: BTreeMap::new(),
        global: None,
        edits: Vec::new(),
        edit_bytes: 0,
        held_bytes: 0,
        failures: 0,
        report: Report::default(),
        lost: BTreeSet::new(),
        notes: BTreeMap::new(),
    };
    let outcome = round.run();
    // What an interrupted round has read is still valid.
    let flushed = round.flush();
    (round.report, outcome.and(flushed))
}

pub(super) fn part((subject, number): &Name) -> Part {
    Part::Version(subject.to_string(), *number)
}

impl<S: Sides> Round<'_, S> {
    fn run(&mut self) -> Step<(), S> {
        self.list_subjects()?;
        let cluster = self.get("/v1/metadata/id")?.ok().and_then(|it| responses::cluster_id(&it));
        if cluster.as_ref() == Some(&self.options.cluster_id) {
            return Err(Stop::Itself);
        }
        self.report.is_empty = self.subjects.names.is_empty();
        self.edit(Edit::Context(String::new()), 0)?;
        self.flush()?;
        let state = self.state()?;
        if self.options.depth == Depth::Sample {
            let sample = Vec::from_iter(self.subjects.names.iter().take(SAMPLED_SUBJECTS).cloned());
            self.subjects.names = sample.iter().cloned().collect();
            self.examine(&state, &sample, BTreeSet::new())?;
            self.copy_versions()?;
            return self.copy_configs();
        }
        self.skip_unchanged(&state)?;
        let due = Vec::from_iter(self.subjects.names.difference(&self.skipped).cloned());
        for subjects in due.chunks(LISTED_SUBJECTS) {
            self.examine(&state, subjects, BTreeSet::new())?;
        }
        self.find_absent(&state)?;
        drop(state);
        self.copy_versions()?;
        self.check_ids()?;
        self.copy_configs()?;
        let state = self.state()?;
        self.report.settled = Some(Arc::new(self.settle(&state)));
        Ok(())
    }

    pub(super) fn state(&mut self) -> Step<State, S> {
        self.sides.state().map_err(Stop::Sides)
    }

    pub(super) fn hold(&mut self, bytes: usize) -> Step<(), S> {
        self.held_bytes += bytes;
        self.sides.hold(self.held_bytes + self.edit_bytes);
        match self.held_bytes > HELD_BYTES_MAX {
            true => {
                Err(Stop::TooMany(HELD_BYTES_MAX, "bytes in its names and chains of references"))
            }
            false => Ok(()),
        }
    }

    pub(super) fn release(&mut self, bytes: usize) {
        self.held_bytes -= bytes;
    }

    pub(super) fn lose(&mut self, part: Part, reason: Reason) {
        self.lost.extend(part.subject().map(str::to_owned));
        self.report.losses.push(part, reason);
    }

    pub(super) fn note(&mut self, part: Part, reason: Reason) {
        if let Some(subject) = part.subject().filter(|it| self.examined.contains_key(*it)) {
            self.notes.entry(subject.to_owned()).or_default().push((part.clone(), reason.clone()));
        }
        self.report.notes.push(part, reason);
    }

    /// Lists the versions of these subjects, and settles those that this registry has. The source
    /// may have `expected` although it does not list them.
    pub(super) fn examine(
        &mut self,
        state: &State,
        subjects: &[Arc<str>],
        mut expected: BTreeSet<Name>,
    ) -> Step<(), S> {
        let ours = subjects.iter().flat_map(|it| state.versions(it));
        let (copies, own): (Vec<_>, Vec<_>) =
            ours.partition(|it| edits::is_copy(it, &self.options.mirror));
        expected.extend(copies.iter().map(|it| it.name()));
        self.list_versions(subjects, expected)?;
        self.recognize(copies)?;
        self.find_own(state, &own)
    }

    /// A subject that was erased and registered again has the same numbers. If the source still has
    /// the last copy of a subject that was complete before, the earlier ones are not read.
    fn recognize(&mut self, mut copies: Vec<&Version>) -> Step<(), S> {
        copies.retain(|it| self.versions.contains_key(&it.name()));
        let subjects = copies.chunk_by(|a, b| a.subject == b.subject);
        let by_last = BTreeMap::from_iter(subjects.map(|it| (it[it.len() - 1].name(), it)));
        self.each_version(&Vec::from_iter(by_last.keys().cloned()), |round, name, theirs| {
            let (copies, Options { depth, settled, .. }) = (by_last[name], round.options);
            if !theirs.is_ok_and(|theirs| edits::is_same(copies[copies.len() - 1], &theirs)) {
                return Ok(());
            }
            round.is_recognized = true;
            let was_complete = *depth != Depth::Full && settled.contains(&name.0);
            for ours in copies.iter().rev().take(if was_complete { copies.len() } else { 1 }) {
                let Some(listed) = round.versions.get_mut(&ours.name()) else { continue };
                listed.progress = Progress::Settled;
                if listed.is_deleted != ours.is_deleted {
                    round.edit(Edit::Deleted(ours.name(), !ours.is_deleted), 0)?;
                }
            }
            Ok(())
        })
    }

    /// A subject is this cluster's own if it has a live version that is not the source's. `own` has
    /// the versions that are no copies.
    fn find_own(&mut self, state: &State, own: &[&Version]) -> Step<(), S> {
        let live = own.iter().filter(|it| !it.is_deleted).map(|it| it.name());
        let (listed, unlisted): (Vec<_>, Vec<_>) =
            live.partition(|it| self.versions.contains_key(it));
        self.own_subjects.extend(unlisted.into_iter().map(|it| it.0));
        self.each_version(&listed, |round, name, theirs| {
            let ours = state.version(&name.0, name.1);
            match theirs.ok().filter(|theirs| ours.is_some_and(|it| edits::is_same(it, theirs))) {
                Some(theirs) => round.accept(theirs),
                None => {
                    round.own_subjects.insert(Arc::clone(&name.0));
                    Ok(())
                }
            }
        })
    }

    /// Asks for each copy that the source has not listed. Names the other live versions that could
    /// be in the way of the source's next ones.
    fn find_absent(&mut self, state: &State) -> Step<(), S> {
        let mut unlisted = Vec::from_iter(state.with_prefix("").filter(|it| {
            !self.skipped.contains(&it.subject) && !self.versions.contains_key(&it.name())
        }));
        // A version is younger than those that it references, and must go first.
        unlisted.sort_by_key(|it| std::cmp::Reverse(it.id));
        let mut asked = Vec::new();
        for ours in unlisted {
            let (name, is_copy) = (ours.name(), edits::is_copy(ours, &self.options.mirror));
            if is_copy && self.is_recognized && !(ours.is_deleted && self.options.keeps) {
                asked.push(name);
            } else if !ours.is_deleted && (is_copy || self.examined.contains_key(&name.0)) {
                self.note(part(&name), Reason::OnlyHere);
            }
        }
        self.each_version(&asked, |round, name, theirs| {
            if theirs.is_err_and(|it| is_absent(&it)) {
                return round.edit(Edit::Absent(name.clone()), 0);
            }
            if state.version(&name.0, name.1).is_some_and(|it| !it.is_deleted) {
                round.note(part(name), Reason::OnlyHere);
            }
            Ok(())
        })
    }

    /// Copies the listed versions that are not settled.
    pub(super) fn copy_versions(&mut self) -> Step<(), S> {
        let unread = self.versions.iter().filter(|it| it.1.progress == Progress::Unread);
        self.copy_all(&Vec::from_iter(unread.map(|it| it.0.clone())), 0)?;
        self.flush()
    }

    fn copy_all(&mut self, names: &[Name], depth: usize) -> Step<(), S> {
        self.each_version(names, |round, name, theirs| match theirs {
            // It was copied meanwhile, as another version's reference.
            _ if round.progress(name) != Some(Progress::Unread) => Ok(()),
            Ok(theirs) => round.copy(theirs, depth),
            Err(reason) => {
                round.refuse(name, reason);
                Ok(())
            }
        })
    }

    /// Copies a version after those that it references.
    fn copy(&mut self, theirs: Version, depth: usize) -> Step<(), S> {
        let (name, bytes) = (theirs.name(), theirs.size_bytes());
        self.set_progress(&name, Progress::Reading);
        self.hold(bytes)?;
        for target in theirs.targets().filter(|_| depth < CHAIN_MAX) {
            if self.progress(&target) == Some(Progress::Unread) {
                self.copy_all(&[target], depth + 1)?;
            }
        }
        self.release(bytes);
        // The batch with a reference may be decided here.
        self.make_room(bytes)?;
        // The batch itself looks for the versions of a skipped subject.
        let lacking = theirs.targets().find(|it| {
            self.progress(it) != Some(Progress::Settled) && !self.skipped.contains(&it.0)
        });
        match lacking {
            Some((subject, number)) => {
                self.refuse(&name, Reason::Reference(subject.to_string(), number));
                Ok(())
            }
            None => self.accept(theirs),
        }
    }

    fn accept(&mut self, theirs: Version) -> Step<(), S> {
        let (name, bytes) = (theirs.name(), theirs.size_bytes());
        let is_deleted = self.versions.get(&name).is_some_and(|it| it.is_deleted);
        self.set_progress(&name, Progress::Settled);
        self.edit(Edit::Version(Version { is_deleted, ..theirs }), bytes)
    }

    pub(super) fn progress(&self, name: &Name) -> Option<Progress> {
        self.versions.get(name).map(|it| it.progress)
    }

    fn set_progress(&mut self, name: &Name, progress: Progress) {
        self.versions.get_mut(name).into_iter().for_each(|it| it.progress = progress);
    }

    fn refuse(&mut self, name: &Name, reason: Reason) {
        self.set_progress(name, Progress::Refused);
        self.lose(part(name), reason);
    }

    fn make_room(&mut self, bytes: usize) -> Step<(), S> {
        let is_full = self.edits.len() >= BATCH_EDITS || self.edit_bytes + bytes > BATCH_BYTES;
        if is_full { self.flush() } else { Ok(()) }
    }

    pub(super) fn edit(&mut self, edit: Edit, bytes: usize) -> Step<(), S> {
        // A change of a flag rewrites the whole version, whose size is unknown here.
        let bytes =
            if matches!(edit, Edit::Deleted(..) | Edit::Absent(_)) { BATCH_BYTES } else { bytes };
        self.make_room(bytes)?;
        self.edits.push(edit);
        self.edit_bytes += bytes;
        Ok(())
    }

    pub(super) fn flush(&mut self) -> Step<(), S> {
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
                Edit::Version(theirs) => self.refuse(&theirs.name(), reason),
                Edit::Deleted(name, _) | Edit::Absent(name) => self.refuse(name, reason),
                Edit::Config(scope, _) | Edit::Context(scope) => {
                    self.lose(Part::Config(scope.clone()), reason);
                }
            }
        }
        Ok(())
    }
}
