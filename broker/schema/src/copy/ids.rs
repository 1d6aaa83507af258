//! Checks the source's lists against its ids. A registry issues those in order, so a schema that the
//! lists omit has an id shortly after another one. If the list of subjects may be cut off, the search
//! also crosses the gaps that permanent deletions and imports leave.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::requests::version_path;
use super::responses::{self, ID_MAX};
use super::round::{ENTRY_BYTES, Progress, Round, Step, part};
use super::{Depth, Part, Reason, Sides, edits};
use crate::listing::segment;
use crate::state::{Name, Version};
use crate::{State, subject};

/// This many unused ids in a row end a search.
const GAP_IDS: i32 = 32;
/// How far the search for a cut-off list reaches from both ends of a gap, and beyond the highest id.
const REACH_IDS: i32 = 500;
/// The ids that it tries in all gaps together. Many gaps shorten its reach.
const GAP_IDS_MAX: usize = 50_000;

/// The prefix of a context, and an id in it.
type Id = (Arc<str>, i32);

fn path((context, id): &Id, rest: &str) -> String {
    let hint =
        if context.is_empty() { String::new() } else { format!("&subject={}", segment(context)) };
    format!("/schemas/ids/{id}{rest}?deleted=true{hint}")
}

fn following((context, id): &Id) -> impl Iterator<Item = Id> {
    (1..=GAP_IDS).map(|it| (Arc::clone(context), id.saturating_add(it)))
}

/// The ids near the ends of these gaps. Each gap is given by the id below it and the one above it.
fn within(gaps: &[(Id, i32)]) -> impl Iterator<Item = Id> {
    let share = GAP_IDS_MAX / (2 * gaps.len()).max(1);
    let reach = i32::try_from(share).unwrap_or(REACH_IDS).min(REACH_IDS);
    gaps.iter().flat_map(move |((context, below), above)| {
        let ids = below + 1..*above;
        let ends = ids.clone().zip(ids.rev()).zip(0..reach).flat_map(|(it, _)| [it.0, it.1]);
        ends.map(|id| (Arc::clone(context), id))
    })
}

impl<S: Sides> Round<'_, S> {
    /// Copies or reports each version that only its id reveals.
    pub(super) fn check_ids(&mut self) -> Step<(), S> {
        self.has_all_ids = self.options.settled.has_all_ids || self.lost.is_empty();
        let state = self.state()?;
        let mut found = self.search_ids(&state)?;
        found.retain(|name, id| !self.is_accounted_for(&state, name, id.1));
        if found.is_empty() {
            return Ok(());
        }
        // They may be newer than the lists.
        let mut subjects = self.read_subjects(true)?.names;
        subjects.retain(|it| {
            found.range((Arc::clone(it), 0)..=(Arc::clone(it), i32::MAX)).next().is_some()
        });
        self.skipped.retain(|it| !subjects.contains(it));
        self.subjects.names.extend(subjects.iter().cloned());
        self.examine(&state, &Vec::from_iter(subjects), found.keys().cloned().collect())?;
        self.copy_versions()?;
        let state = self.state()?;
        found.retain(|name, id| !self.is_accounted_for(&state, name, id.1));
        // Apicurio's ids also stand for artifacts of other groups, and for some that are no schemas.
        let is_copied = |id: &Id| state.with_id(id.1).any(|it| *it.context() == *id.0);
        found.retain(|name, id| !(is_copied(id) && self.examined.contains_key(&name.0)));
        self.each(
            &Vec::from_iter(found),
            |(name, id)| if is_copied(id) { version_path(name, true) } else { path(id, "") },
            |round, (name, id), body| {
                let reason = match body {
                    Ok(body) if responses::is_other_kind(&body) => return Ok(()),
                    Err(Reason::Status(404, _)) => return Ok(()),
                    Ok(_) => Reason::Omitted(id.1),
                    Err(reason) => reason,
                };
                round.lose_id(part(name), reason);
                Ok(())
            },
        )
    }

    fn lose_id(&mut self, part: Part, reason: Reason) {
        self.has_all_ids = false;
        self.lose(part, reason);
    }

    /// Whether a version of this registry is known to be the source's.
    fn is_shared(&self, ours: &Version) -> bool {
        match self.skipped.contains(&ours.subject) {
            true => {
                edits::is_copy(ours, &self.options.mirror) || self.options.settled.reaches(ours)
            }
            false => self.progress(&ours.name()) == Some(Progress::Settled),
        }
    }

    /// Whether a version is copied, or the report has a reason why it is not.
    fn is_accounted_for(&self, state: &State, name: &Name, id: i32) -> bool {
        self.lost.contains(&*name.0)
            || state.version(&name.0, name.1).is_some_and(|it| it.id == id && self.is_shared(it))
    }

    /// The gaps below the `new` ones of the known ids. A periodic round omits those after the
    /// highest id of each context, because it would repeat them each time.
    fn find_gaps(
        &mut self,
        known: &BTreeSet<Id>,
        (is_new, is_periodic): (impl Fn(&&Id) -> bool, bool),
    ) -> Step<Vec<(Id, i32)>, S> {
        let pairs = known.iter().zip(known.iter().skip(1));
        let pairs = pairs.filter(|(below, above)| below.0 == above.0 && is_new(above));
        let mut gaps = Vec::from_iter(pairs.map(|(below, above)| (below.clone(), above.1)));
        let highest = Vec::from_iter(self.highest_ids.clone().into_iter().filter(|_| !is_periodic));
        self.each(
            &highest,
            |id| format!("{}&fetchMaxId=true", path(id, "")),
            |_, id, body| {
                let told = body.ok().and_then(|it| responses::max_id(&it)).unwrap_or(0);
                gaps.push((id.clone(), told.max(id.1.saturating_add(REACH_IDS)).saturating_add(1)));
                Ok(())
            },
        )?;
        gaps.retain(|(below, above)| above - below.1 > GAP_IDS + 1);
        Ok(gaps)
    }

    /// The versions that have unknown ids above the last round's highest. The first search covers
    /// all unknown ids, and also the known ones if a hidden subject may share them.
    fn search_ids(&mut self, state: &State) -> Step<BTreeMap<Name, Id>, S> {
        let mut contexts = self.subjects.contexts();
        contexts.extend(contexts.is_empty().then(String::new));
        let mut known = BTreeSet::<Id>::from_iter(contexts.into_iter().map(|it| (it.into(), 0)));
        let shared = state.with_prefix("").filter(|it| self.is_shared(it));
        known.extend(shared.map(|it| (it.context().into(), it.id)));
        let is_first = self.options.depth == Depth::Full || !self.options.settled.has_all_ids;
        let searched = &self.options.settled.highest_ids;
        let floors = Vec::from_iter(searched.clone());
        let is_new = |id: &&Id| is_first || searched.get(&id.0).is_none_or(|it| id.1 > *it);
        let starts = known.iter().filter(is_new).chain(&floors);
        self.highest_ids.extend(known.iter().cloned());
        let mut due =
            BTreeSet::from_iter(starts.flat_map(following).filter(|it| !known.contains(it)));
        if self.subjects.is_unproven {
            due.extend(known.iter().filter(|it| is_first && it.1 > 0).cloned());
            let is_periodic = !is_first && self.options.depth == Depth::News;
            due.extend(within(&self.find_gaps(&known, (is_new, is_periodic))?));
        }
        let (mut found, mut denied) = (BTreeMap::new(), Vec::new());
        while !due.is_empty() {
            let ids = Vec::from_iter(std::mem::take(&mut due));
            known.extend(ids.iter().cloned());
            self.each(
                &ids,
                |id| path(id, "/versions"),
                |round, id, body| {
                    let uses = body.and_then(|it| responses::uses(&it)).unwrap_or_else(|reason| {
                        match reason {
                            Reason::Status(403, _) => denied.push((id.1, reason)),
                            Reason::Status(400..500, _) => {}
                            reason => round.lose_id(Part::Id(id.1), reason),
                        }
                        Vec::new()
                    });
                    for it in uses {
                        let name = subject::qualify(&id.0, &it.subject);
                        // A registry looks into other contexts for an id that the default one lacks.
                        if *subject::context(&name) != *id.0 || !responses::is_subject(&name) {
                            continue;
                        }
                        let bytes = ENTRY_BYTES + name.len();
                        if found.insert((name.into(), it.version), id.clone()).is_none() {
                            round.hold(bytes)?;
                            due.extend(following(id).filter(|it| !known.contains(it)));
                        }
                    }
                    Ok(())
                },
            )?;
        }
        // A registry that also denies an id which it cannot have tells nothing by a denial.
        if !denied.is_empty()
            && !matches!(
                self.get(&path(&("".into(), ID_MAX), "/versions"))?,
                Err(Reason::Status(403, _))
            )
        {
            denied.into_iter().for_each(|(id, reason)| self.lose_id(Part::Id(id), reason));
        }
        Ok(found)
    }
}
