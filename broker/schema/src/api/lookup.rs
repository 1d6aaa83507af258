//! The search for the version that a submitted schema stands for.
//!
//! A registration gets an existing id only for the same printed text, or an equal Avro schema. A
//! lookup, and a text that this release has not printed, also match another form of the same schema.
//! The sender's Protobuf message indexes must hold for the id that it gets, except in a normalized
//! lookup, which Confluent's registry lets succeed.
//!
//! A request without references also gets the id of a version with references: Java's generated Avro
//! classes hold all of their types, and Protobuf's known imports need none. Only a lookup matches the other spellings of references.

use std::cell::LazyCell;
use std::collections::BTreeSet;

use kelda_serdes::Format;
use xxhash_rust::xxh3::xxh3_64;

use super::submitted::{Submitted, Wanted};
use super::{Call, Response, contract};
use crate::content::Content;
use crate::error::{Result, failure};
use crate::record::{Object, Packed};
use crate::state::Version;

/// How well a version matches, best first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Match {
    Same,
    /// The contract is the same once the request's has inherited from the latest version, or has a number.
    Completed,
    /// Another form of a text that this release has not printed.
    Inherited,
    /// Such a text, whose message indexes are not the sender's.
    Ambiguous,
    Equivalent,
}

/// The comparable forms of a request's contract.
struct Contracts<'a> {
    new: &'a Submitted,
    number: Option<i32>,
    given: Object,
    /// With the config's defaults.
    configured: Object,
    /// Also with what it inherits from the latest version.
    completed: Object,
}

impl<'a> Contracts<'a> {
    fn of(new: &'a Submitted) -> Self {
        let given = Packed::new(new.given.clone());
        let configured = contract::complete(&new.given, &Packed::default(), &new.config);
        Self {
            new,
            number: contract::version(&given),
            given: contract::comparable(&given),
            configured: contract::comparable(&configured),
            completed: contract::comparable(&new.content.contract),
        }
    }

    fn rank(&self, version: &Version, least: Match) -> Option<Match> {
        let (new, stored) = (self.new, &version.content.contract);
        let (old, number) = (contract::comparable(stored), contract::version(stored));
        let rank = if self.number.is_some_and(|it| it != number.unwrap_or(version.number)) {
            // A repeated request finds the version that it has added.
            (self.completed == old).then_some(Match::Inherited)?
        } else if self.configured == old {
            if number == self.number { Match::Same } else { Match::Completed }
        } else if self.completed == old {
            // A request that names a version wants one with its number.
            let has_number = new.version == Wanted::Any || number.is_some();
            if has_number { Match::Completed } else { Match::Equivalent }
        } else {
            let completes = || {
                contract::comparable(&contract::complete(&new.given, stored, &new.config)) == old
            };
            let loose =
                if version.content.is_inherited { Match::Inherited } else { Match::Equivalent };
            (loose <= least && (new.given.is_empty() || self.given == old || completes()))
                .then_some(loose)?
        };
        (rank <= least).then_some(rank)
    }
}

impl Submitted {
    /// Whether the references are the same, in any order.
    pub(super) fn has_references_of(&self, other: &Content) -> bool {
        let [own, other] = [&self.content.references, &other.references];
        own == other || BTreeSet::from_iter(own) == BTreeSet::from_iter(other)
    }

    /// Whether it is a Protobuf file that parses without the references that a stored one may have.
    fn needs_no_references(&self) -> bool {
        self.content.format == Format::Protobuf && self.content.references.is_empty()
    }
}

impl<'a> Call<'a> {
    /// Whether Kelda 0.3.0 may have printed the text.
    pub(super) fn may_count_entries(&self, content: &Content) -> bool {
        content.is_inherited && !self.environment.is_taken_over
    }

    /// Whether indexes of an inherited Protobuf text may count map entries, although Java's do not.
    pub(super) fn is_ambiguous(&self, version: &Version) -> bool {
        let content = &version.content;
        self.may_count_entries(content)
            && content.format == Format::Protobuf
            && self
                .parse(version.context(), content)
                .is_ok_and(|mut it| it.count_entries_in_place())
    }

    /// A match would reveal the content of the references.
    fn may_read_references(&self, version: &Version) -> bool {
        matches!(self.hidden_reference(version.context(), &version.content), Ok(None))
    }

    /// Matches a version that has other references than the request.
    fn inlined_match(
        &self,
        new: &Submitted,
        inlined: &LazyCell<Option<(u64, String)>, impl FnOnce() -> Option<(u64, String)>>,
        version: &Version,
        least: Match,
    ) -> Option<Match> {
        let (old, own) = (&*version.content, &new.content);
        let is_same =
            own.references.is_empty() && (own.format == Format::Avro || old.text == own.text);
        let rank = if is_same { Match::Same } else { Match::Equivalent };
        if old.format != own.format || rank > least {
            return None;
        }
        let (hash, identity) = inlined.as_ref()?;
        if old.inlined_hash.get().is_some_and(|it| *it != Some(*hash))
            || !self.may_read_references(version)
        {
            return None;
        }
        let found = self.parse(version.context(), old).ok()?.inlined_identity();
        old.inlined_hash.get_or_init(|| found.as_ref().map(|it| xxh3_64(it.as_bytes())));
        (found.as_ref() == Some(identity)).then_some(rank)
    }

    fn text_match(&self, new: &Submitted, identity: &str, version: &Version) -> Option<Match> {
        let (old, references) = (&*version.content, &new.content.references);
        let has_same_references = old.references == *references || new.needs_no_references();
        let is_former = new.former_text.as_ref() == Some(&old.text) && has_same_references;
        if is_former && old.format == new.content.format && !self.is_ambiguous(version) {
            // A readable text may also be what this release has printed for another schema.
            let is_faulty = old.is_misprinted()
                || self.parse(version.context(), old).is_ok_and(|it| it.check_readable().is_err());
            return Some(if is_faulty || old.text == new.content.text {
                Match::Same
            } else {
                Match::Equivalent
            });
        }
        if old.format != new.content.format {
            return None;
        }
        if old.text == new.content.text && has_same_references {
            return Some(if self.is_ambiguous(version) { Match::Ambiguous } else { Match::Same });
        }
        if old.identity_hash.get().is_some_and(|it| *it != xxh3_64(identity.as_bytes())) {
            return None;
        }
        let mut schema = self.parse(version.context(), old).ok()?;
        let own = schema.identity();
        old.identity_hash.get_or_init(|| xxh3_64(own.as_bytes()));
        let mut has_indexes = new.schema.has_indexes_of(&schema);
        let is_ambiguous = self.may_count_entries(old) && schema.count_entries_in_place();
        let counts_entries = is_ambiguous && new.schema.has_indexes_of(&schema);
        has_indexes |= counts_entries;
        if !has_indexes && new.is_normalized {
            // The normalized form of a descriptor keeps its map entries, and that of its text does not.
            return (*old.text == new.schema.normalized()).then_some(Match::Equivalent);
        }
        let found = match old.format {
            Format::Avro if has_same_references => Match::Same,
            _ if is_ambiguous && !counts_entries => Match::Ambiguous,
            _ if old.is_inherited || old.is_misprinted() => Match::Inherited,
            _ => Match::Equivalent,
        };
        (own == identity && has_indexes).then_some(found)
    }

    /// The best of `versions` that matches at least as well as `least`, and how well its text does. Among equals, a live one and
    /// then the first applies.
    pub(super) fn find(
        &self,
        new: &Submitted,
        versions: impl Iterator<Item = &'a Version>,
        least: Match,
    ) -> Result<Option<(&'a Version, Match)>> {
        let (contracts, mut matched) = (Contracts::of(new), Vec::new());
        for version in versions {
            self.require_time()?;
            matched.extend(contracts.rank(version, least).map(|rank| (version, rank)));
        }
        matched.sort_by_cached_key(|(it, rank)| {
            let is_respelled = !new.has_references_of(&it.content);
            (it.is_deleted, is_respelled, it.content.text != new.content.text, *rank)
        });
        let identity = new.schema.identity();
        let inlined =
            LazyCell::new(|| new.schema.inlined_identity().map(|it| (xxh3_64(it.as_bytes()), it)));
        for (version, _) in matched {
            self.require_time()?;
            let may_match = least == Match::Equivalent
                || new.content.format == Format::Avro
                || version.content.is_inherited
                || version.content.is_misprinted()
                || new.former_text.as_ref() == Some(&version.content.text)
                || version.content.text == new.content.text;
            let compares_texts = new.has_references_of(&version.content)
                || new.needs_no_references()
                    && (version.content.text == new.content.text
                        || self.may_read_references(version));
            let rank = if compares_texts {
                may_match.then(|| self.text_match(new, &identity, version)).flatten()
            } else {
                self.inlined_match(new, &inlined, version, least)
            };
            if let Some(rank) = rank.filter(|it| *it <= least) {
                return Ok(Some((version, rank)));
            }
        }
        Ok(None)
    }

    pub(super) fn look_up(&self, subject: &str) -> Result<Response> {
        let (deleted, mut failure) = (self.request.flag("deleted"), None);
        for subject in self.in_contexts(subject) {
            self.require_time()?;
            let found = self.submitted(&subject, false).and_then(|new| {
                self.version(&subject, "latest", deleted)?;
                let versions =
                    self.state.versions(&subject).rev().filter(|it| deleted || !it.is_deleted);
                self.find(&new, versions, Match::Equivalent)?.ok_or_else(|| {
                    let fault = contract::check(&new.given).err();
                    fault.unwrap_or_else(|| failure!(NO_SCHEMA, "Schema not found"))
                })
            });
            match found {
                Ok((version, _)) => return self.show(version),
                Err(error) => drop(failure.get_or_insert(error)),
            }
        }
        Err(failure.unwrap_or_else(|| super::read::no_subject(subject)))
    }
}
