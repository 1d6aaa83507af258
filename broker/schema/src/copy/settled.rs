//! What a round leaves for the next one, so that this reads only the subjects that have changed.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};
use std::sync::Arc;

use super::lists::latest_path;
use super::requests::is_absent;
use super::responses::{self, ITEMS_MAX};
use super::round::{ENTRY_BYTES, Round, Step};
use super::{Depth, Part, Reason, Sides};
use crate::listing::segment;
use crate::state::Version;
use crate::{State, subject};

/// The settled subjects that a round reads regardless. Their configs and the deletions of their
/// earlier versions show in no list.
const REVISITED: usize = 50;
/// The sizes of a page of `/schemas`. The second one applies if a response is too large.
const PAGE_SIZES: [usize; 2] = [1_000, 100];

/// The subjects whose copies were complete.
#[derive(Debug, Default)]
pub struct Settled {
    subjects: BTreeMap<Arc<str>, Entry>,
    rounds: u64,
    /// The source had no id that the copy lacks.
    pub(super) has_all_ids: bool,
    /// The highest id of each context, after which the next round searches.
    pub(super) highest_ids: BTreeMap<Arc<str>, i32>,
}

#[derive(Clone, Debug)]
struct Entry {
    /// The source's latest live version.
    latest: Option<Latest>,
    /// The digest of the subject's versions here.
    ours: u64,
    /// The round that has last read the subject.
    round: u64,
    notes: Vec<(Part, Reason)>,
}

/// Identifies a version. A number and an id can both be reused.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Latest {
    number: i32,
    digest: u64,
}

impl Latest {
    fn new(number: i32, id: i32, text: &str) -> Self {
        Self { number, digest: digest((id, text)) }
    }

    pub(super) fn of(version: &Version) -> Self {
        Self::new(version.number, version.id, &version.content.text)
    }
}

fn digest(value: impl Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(value)
}

fn digest_of(state: &State, subject: &str) -> u64 {
    digest(Vec::from_iter(state.versions(subject).map(|it| (it.number, it.id, it.is_deleted))))
}

impl Settled {
    pub(super) fn contains(&self, subject: &str) -> bool {
        self.subjects.contains_key(subject)
    }

    /// Whether the source's latest version was this one, or a later one.
    pub(super) fn reaches(&self, version: &Version) -> bool {
        let latest = self.subjects.get(&version.subject).and_then(|it| it.latest);
        latest.is_some_and(|it| it.number >= version.number)
    }
}

impl<S: Sides> Round<'_, S> {
    /// Skips each settled subject that has the same latest version there, and the same versions here.
    pub(super) fn skip_unchanged(&mut self, state: &State) -> Step<(), S> {
        let (listed, settled) = (self.list_latest()?, &self.options.settled);
        if self.options.depth == Depth::Full {
            return Ok(());
        }
        let mut entries = Vec::from_iter(settled.subjects.iter().filter(|(name, it)| {
            self.subjects.names.contains(*name) && it.ours == digest_of(state, name)
        }));
        entries.sort_by_key(|it| it.1.round);
        entries.drain(..REVISITED.min(entries.len()));
        let live = match entries.iter().any(|it| it.1.latest.is_none()) {
            true => self.read_subjects(false)?.names,
            false => BTreeSet::new(),
        };
        let mut unknown = Vec::new();
        for (name, entry) in entries {
            match (entry.latest, listed.get(&**name)) {
                (None, None) if !live.contains(name) => self.skip(name, entry),
                (Some(before), Some(now)) if before == *now => self.skip(name, entry),
                (Some(_), None) => unknown.push((name, entry)),
                _ => {}
            }
        }
        self.each(
            &unknown,
            |it| latest_path(it.0),
            |round, (name, entry), body| {
                let now = body.and_then(|it| responses::version(&it, name, None));
                if now.is_ok_and(|it| Some(Latest::of(&it)) == entry.latest) {
                    round.skip(name, entry);
                }
                Ok(())
            },
        )?;
        if self.options.depth == Depth::Final { self.find_deletions(state) } else { Ok(()) }
    }

    /// No subject stays skipped whose live or soft-deleted versions differ from those here.
    fn find_deletions(&mut self, state: &State) -> Step<(), S> {
        let mut lists = Vec::new();
        for name in &self.skipped {
            // If the latest live version is the first, there is no other.
            let latest = self.options.settled.subjects.get(name).and_then(|it| it.latest);
            let has_others = latest.is_none_or(|it| it.number > 1);
            lists.extend(has_others.then(|| (Arc::clone(name), false)));
            let has_deleted = state.versions(name).any(|it| it.is_deleted);
            lists.extend(has_deleted.then(|| (Arc::clone(name), true)));
        }
        self.each(
            &lists,
            |(name, deleted)| format!("/subjects/{}/versions?deleted={deleted}", segment(name)),
            |round, (name, deleted), body| {
                let ours = state.versions(name).filter(|it| *deleted || !it.is_deleted);
                let theirs = match body.and_then(|it| responses::numbers(&it)) {
                    Err(reason) if is_absent(&reason) => Ok(Vec::new()),
                    other => other,
                };
                if !theirs.is_ok_and(|it| it.into_iter().eq(ours.map(|it| it.number))) {
                    round.skipped.remove(name);
                }
                Ok(())
            },
        )
    }

    fn skip(&mut self, name: &Arc<str>, entry: &Entry) {
        self.skipped.insert(Arc::clone(name));
        entry.notes.iter().for_each(|it| self.report.notes.push(it.0.clone(), it.1.clone()));
    }

    /// The latest versions that `/schemas` shows. Not every registry has that route, and it may omit
    /// any subject. It is also the only list of aliases.
    fn list_latest(&mut self) -> Step<BTreeMap<String, Latest>, S> {
        let has_contexts = self.subjects.names.iter().any(|it| !subject::context(it).is_empty());
        let prefix = if has_contexts { "&subjectPrefix=%3A*%3A" } else { "" };
        let (mut found, mut offset, mut sizes) = (BTreeMap::new(), 0, &PAGE_SIZES[..]);
        while let [limit, smaller @ ..] = sizes {
            let query =
                format!("latestOnly=true&aliases=true{prefix}&offset={offset}&limit={limit}");
            let page = match self.get(&format!("/schemas?{query}"))? {
                Ok(body) => responses::summaries(&body),
                Err(Reason::Invalid(_)) => {
                    sizes = smaller;
                    continue;
                }
                Err(_) => break,
            };
            let before = found.len();
            offset += page.len();
            for it in page {
                let aliases = it.aliases.map(|it| it.0).unwrap_or_default();
                for alias in aliases.into_iter().filter(|it| responses::is_subject(it)) {
                    self.hold(ENTRY_BYTES + alias.len() + it.subject.len())?;
                    self.aliases.insert(alias, it.subject.clone());
                }
                self.hold(ENTRY_BYTES + it.subject.len())?;
                found.insert(it.subject, Latest::new(it.version, it.id, &it.schema));
            }
            if found.len() == before || found.len() >= self.subjects.names.len().min(ITEMS_MAX) {
                break;
            }
        }
        Ok(found)
    }

    /// What the next round need not read again.
    pub(super) fn settle(&mut self, state: &State) -> Settled {
        let before = &self.options.settled;
        let round = before.rounds + 1;
        let skipped = before.subjects.iter().filter(|it| self.skipped.contains(it.0));
        let mut subjects = BTreeMap::from_iter(skipped.map(|it| (Arc::clone(it.0), it.1.clone())));
        for (name, &latest) in &self.examined {
            let (ours, notes) =
                (digest_of(state, name), self.notes.remove(&**name).unwrap_or_default());
            subjects.insert(Arc::clone(name), Entry { latest, ours, round, notes });
        }
        subjects.retain(|name, _| !self.lost.contains(&**name));
        let highest_ids = std::mem::take(&mut self.highest_ids);
        Settled { subjects, rounds: round, has_all_ids: self.has_all_ids, highest_ids }
    }
}
