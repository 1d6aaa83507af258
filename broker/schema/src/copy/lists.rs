//! Finds the source's subjects, and the versions of some of them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::requests::{is_absent, version_path};
use super::responses::{self, ITEMS_MAX, OTHER_VERSION};
use super::round::{ENTRY_BYTES, Listed, Progress, Round, Step, VERSIONS_MAX, part};
use super::settled::Latest;
use super::{Part, Reason, Sides, Stop};
use crate::listing::{is_apicurio, segment};
use crate::state::Name;
use crate::subject;

const CONTEXTS_MAX: usize = 1_000;
const SHOWN_CHARS_MAX: usize = 100;

/// The source's subjects.
#[derive(Default)]
pub(super) struct Subjects {
    pub(super) names: BTreeSet<Arc<str>>,
    /// The list has no pages, so nothing proves where it ends.
    pub(super) is_unproven: bool,
    /// It has the length at which the registry is known to end it.
    is_cut_off: bool,
}

impl Subjects {
    /// The prefixes of their contexts.
    pub(super) fn contexts(&self) -> BTreeSet<String> {
        self.names.iter().map(|it| subject::context(it).to_owned()).collect()
    }
}

pub(super) fn latest_path(subject: &str) -> String {
    format!("/subjects/{}/versions/latest", segment(subject))
}

impl<S: Sides> Round<'_, S> {
    /// Sets the round's subjects.
    pub(super) fn list_subjects(&mut self) -> Step<(), S> {
        self.subjects = self.read_subjects(true)?;
        self.hold(self.subjects.names.iter().map(|it| ENTRY_BYTES + it.len()).sum())?;
        if self.subjects.is_cut_off {
            self.lose(Part::List, Reason::CutOff);
        }
        let invalid = self.subjects.names.iter().filter(|it| !responses::is_subject(it));
        for name in Vec::from_iter(invalid.cloned()) {
            self.subjects.names.remove(&name);
            let shown = name.chars().take(SHOWN_CHARS_MAX).flat_map(char::escape_debug).collect();
            self.lose(Part::Subject(shown), Reason::Invalid("no subject can have this name"));
        }
        Ok(())
    }

    pub(super) fn read_subjects(&mut self, deleted: bool) -> Step<Subjects, S> {
        let (path, mut subjects) = (format!("/subjects?deleted={deleted}"), Subjects::default());
        self.add_subjects(&mut subjects, vec![path.clone()])?;
        let contexts = match self.read_lists(["/contexts".to_owned()], responses::names)?.pop() {
            // Not every registry has contexts.
            None | Some(Err(Reason::Status(400..500, _))) => Vec::new(),
            Some(list) => list.map_err(Stop::Unlisted)?.into_items(),
        };
        subjects.is_cut_off &= is_apicurio(&contexts);
        // Some list only the default context's subjects unasked.
        let prefix = |name: &String| subject::qualify("", &format!(":{}:", name.trim_matches(':')));
        let (mut all, listed) =
            (BTreeSet::from_iter(contexts.iter().map(prefix)), subjects.contexts());
        all.extend(listed.iter().cloned());
        if all.len() > CONTEXTS_MAX {
            return Err(Stop::TooMany(CONTEXTS_MAX, "contexts"));
        }
        let others =
            all.difference(&listed).filter(|it| !it.is_empty() && subject::check(it).is_ok());
        let paths = others.map(|it| format!("{path}&subjectPrefix={}", segment(it))).collect();
        self.add_subjects(&mut subjects, paths)?;
        Ok(subjects)
    }

    fn add_subjects(&mut self, subjects: &mut Subjects, paths: Vec<String>) -> Step<(), S> {
        for list in self.read_lists(paths, responses::names)? {
            let list = list.map_err(Stop::Unlisted)?;
            subjects.is_unproven |= list.unproven_end().is_some();
            subjects.is_cut_off |= list.has_limit_of_apicurio();
            subjects.names.extend(list.into_items().into_iter().map(Arc::from));
        }
        if subjects.names.len() > ITEMS_MAX {
            return Err(Stop::TooMany(ITEMS_MAX, "subjects"));
        }
        Ok(())
    }

    /// Adds the versions of these subjects to the round's. The source is also asked for each of
    /// `expected` that lies beyond the end of its subject's list.
    pub(super) fn list_versions(
        &mut self,
        subjects: &[Arc<str>],
        mut expected: BTreeSet<Name>,
    ) -> Step<(), S> {
        let (mut found, mut ends, mut live) = (BTreeMap::new(), BTreeMap::new(), Vec::new());
        let mut subjects = subjects.to_vec();
        // The live versions are read last, so that a new one does not seem soft-deleted.
        for is_deleted in [true, false] {
            let path =
                |it: &Arc<str>| format!("/subjects/{}/versions?deleted={is_deleted}", segment(it));
            let lists = self.read_lists(subjects.iter().map(path), responses::numbers)?;
            for (subject, list) in std::mem::take(&mut subjects).into_iter().zip(lists) {
                let numbers = match list {
                    Ok(list) => list.into_items(),
                    Err(reason) if is_absent(&reason) => Vec::new(),
                    Err(reason) => {
                        ends.remove(&subject);
                        self.lose(Part::Subject(subject.to_string()), reason);
                        continue;
                    }
                };
                ends.entry(Arc::clone(&subject))
                    .or_insert_with(|| numbers.last().copied().unwrap_or(0));
                live.extend((!is_deleted && !numbers.is_empty()).then(|| Arc::clone(&subject)));
                found
                    .extend(numbers.into_iter().map(|it| ((Arc::clone(&subject), it), is_deleted)));
                subjects.push(subject);
            }
        }
        found.retain(|name, _| ends.contains_key(&name.0));
        self.examined.extend(subjects.into_iter().map(|it| (it, None)));
        self.each(
            &live,
            |subject| latest_path(subject),
            |round, subject, body| {
                match body.and_then(|it| responses::version(&it, subject, None)) {
                    Ok(latest) => {
                        let omitted = (ends[subject]..latest.number).map(|it| it + 1);
                        if expected.len() + omitted.len() > VERSIONS_MAX {
                            return Err(Stop::TooMany(
                                VERSIONS_MAX,
                                "versions that its lists omit",
                            ));
                        }
                        expected.extend(omitted.map(|it| (Arc::clone(subject), it)));
                        round.examined.insert(Arc::clone(subject), Some(Latest::of(&latest)));
                    }
                    Err(reason) if is_absent(&reason) => {}
                    Err(reason) => round.lose(Part::Subject(subject.to_string()), reason),
                }
                Ok(())
            },
        )?;
        expected
            .retain(|it| ends.get(&it.0).is_some_and(|end| it.1 > *end) && !found.contains_key(it));
        self.find_omitted(Vec::from_iter(expected), &mut found)?;
        if self.versions.len() + found.len() > VERSIONS_MAX {
            return Err(Stop::TooMany(VERSIONS_MAX, "versions"));
        }
        self.hold(ENTRY_BYTES * found.len())?;
        for (name, is_deleted) in found {
            self.versions.entry(name).or_insert(Listed { is_deleted, progress: Progress::Unread });
        }
        Ok(())
    }

    /// Adds to `found` those of `names` that the source has, and whether they are soft-deleted.
    fn find_omitted(
        &mut self,
        mut names: Vec<Name>,
        found: &mut BTreeMap<Name, bool>,
    ) -> Step<(), S> {
        for is_deleted in [false, true] {
            self.each(
                &std::mem::take(&mut names),
                |name| version_path(name, is_deleted),
                |round, name, body| {
                    match body.and_then(|it| responses::version(&it, &name.0, Some(name.1))) {
                        Ok(_) => drop(found.insert(name.clone(), is_deleted)),
                        // A registry that lacks the version may respond with another context's.
                        Err(reason) if is_absent(&reason) || reason == OTHER_VERSION => {
                            names.push(name.clone());
                        }
                        Err(reason) => round.lose(part(name), reason),
                    }
                    Ok(())
                },
            )?;
        }
        Ok(())
    }
}
