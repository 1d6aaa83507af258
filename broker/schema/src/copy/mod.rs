//! Copies another registry through its REST API, with its ids and version numbers.
//!
//! ```text
//! round.rs      what one round reads from the source, and in which order
//! lists.rs      the source's subjects and versions
//! settled.rs    the subjects that a round skips, because they have not changed
//! ids.rs        the search for what the lists omit
//! configs.rs    the configs, however the source inherits them
//! requests.rs   many requests side by side
//! responses.rs  the bounds of the source's responses
//! edits.rs      the records for what the round has read, or why there are none
//! ```
//!
//! Only [`Settled`] passes from one round to the next. The record of a copied version names its mirror.
//!
//! - No id and no version of this registry is overwritten, and none of its own subjects gets a version.
//! - A version is written after those that it references.
//! - A list proves no absence, because it shows only what the login may see, and may be cut off.
//! - Only a copy that was soft-deleted, and that the source then denies to have, is erased.

mod configs;
mod edits;
mod ids;
mod lists;
mod requests;
mod responses;
mod round;
mod settled;
#[cfg(test)]
mod tests;

use std::fmt;
use std::sync::Arc;

use serde_json::Value;

pub use self::settled::Settled;
use crate::State;
use crate::listing::{Endless, REMEDY};
use crate::record::Record;

/// The largest response that a round accepts.
pub const RESPONSE_BYTES_MAX: usize = 4 << 20;
/// The most of each kind that a [`Report`] names.
const NAMED_MAX: usize = 10;

/// The I/O of a round.
pub trait Sides {
    /// Why the round cannot continue.
    type Error;

    /// The source's status and body for the first of these GET requests, and for any number of the
    /// following ones. A body may be cut off anywhere beyond [`RESPONSE_BYTES_MAX`].
    ///
    /// # Errors
    /// The source has not responded.
    fn get(&mut self, paths: &[String]) -> Result<Vec<(u16, Vec<u8>)>, Self::Error>;

    /// This registry, with all committed records.
    ///
    /// # Errors
    /// The registry is unavailable.
    fn state(&mut self) -> Result<State, Self::Error>;

    /// Commits the last result of `decide` directly after the state that it has got. Its second
    /// argument is that of [`crate::Environment::new`].
    ///
    /// # Errors
    /// The records may not be committed.
    fn commit(
        &mut self,
        decide: &mut dyn FnMut(&State, (u32, u32)) -> Changes,
    ) -> Result<(), Self::Error>;

    /// Tells how much of the source's data the round holds now.
    fn hold(&mut self, bytes: usize);
}

/// One batch for `_schemas`.
#[derive(Debug, Default)]
pub struct Changes {
    /// The keys and values.
    pub records: Vec<Record>,
    /// What they change, for the audit log.
    pub audited: Vec<Value>,
}

/// How much of the source a round reads.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Depth {
    /// Only the first subjects.
    Sample,
    /// The subjects that have changed since they were [`Settled`], and a few of the others.
    News,
    /// As [`Self::News`], and each subject's config and list of versions, because no round may follow.
    Final,
    /// Every version.
    Full,
}

/// The settings of a round.
#[derive(Clone, Debug)]
pub struct Options {
    mirror: String,
    cluster_id: String,
    max_bytes: usize,
    depth: Depth,
    keeps: bool,
    settled: Arc<Settled>,
}

impl Options {
    /// `max_bytes` limits the size of this registry.
    #[must_use]
    pub fn new(mirror: &str, cluster_id: &str, max_bytes: usize, depth: Depth) -> Self {
        let (mirror, cluster_id) = (mirror.to_owned(), cluster_id.to_owned());
        Self { mirror, cluster_id, max_bytes, depth, keeps: false, settled: Arc::default() }
    }

    /// With `keeps`, no version is erased.
    #[must_use]
    pub fn with_keep(self, keeps: bool) -> Self {
        Self { keeps, ..self }
    }

    /// Continues from [`Report::settled`] of an earlier round with the same source.
    #[must_use]
    pub fn after(self, settled: Arc<Settled>) -> Self {
        Self { settled, ..self }
    }

    /// Runs one round.
    pub fn run<S: Sides>(&self, sides: &mut S) -> (Report, Result<(), Stop<S::Error>>) {
        round::run(self, sides)
    }
}

/// Why a round has ended early.
#[derive(Debug, thiserror::Error)]
pub enum Stop<E> {
    /// An error of the [`Sides`].
    #[error("{0}")]
    Sides(E),
    /// The subjects or the contexts are unknown.
    #[error("the subjects cannot be listed: {0}")]
    Unlisted(Reason),
    /// A comparison would find nothing missing.
    #[error("schema.registry.url names this cluster's own registry")]
    Itself,
    /// Many requests in a row have failed.
    #[error("requests keep failing: {0}")]
    Failing(Reason),
    /// The source exceeds a limit.
    #[error("the source's registry has more than {0} {1}")]
    TooMany(usize, &'static str),
    /// A list does not end.
    #[error(transparent)]
    Endless(#[from] Endless),
}

/// Why a version or a config differs. No text repeats a message of the source.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[allow(missing_docs, reason = "each text explains its variant")]
pub enum Reason {
    #[error("the source's registry responded with status {0}{code}", code = error_code(*.1))]
    Status(u16, Option<u32>),
    #[error("the source's response is not valid here: {0}")]
    Invalid(&'static str),
    #[error(
        "this cluster has another schema or id as that version: `kelda schema delete` with --permanent frees it"
    )]
    VersionTaken,
    #[error("the subject has a version here that is not the source's: delete that")]
    OwnSubject,
    #[error("its id {0} belongs to another schema here, in subject {1}")]
    IdTaken(i32, String),
    #[error("its GUID belongs to another schema here, in subject {0}")]
    GuidTaken(String),
    #[error("it references version {1} of subject {0}, which is not copied")]
    Reference(String, i32),
    #[error("the copy would exceed nine tenths of kelda.schema.registry.max.bytes")]
    Full,
    #[error("it would also apply to this cluster's own schemas")]
    OwnSchemas,
    #[error("this registry does not accept its field {0}")]
    Field(String),
    #[error("the source does not show it")]
    OnlyHere,
    #[error("it would inherit the field {0} here, unlike at the source")]
    Inherited(String),
    #[error("it ends at the source's limit: {REMEDY}")]
    CutOff,
    #[error("the source has its id {0}, but omits it from its lists: {REMEDY}")]
    Omitted(i32),
}

fn error_code(code: Option<u32>) -> String {
    code.map(|it| format!(" and error {it}")).unwrap_or_default()
}

/// A part of a registry.
#[derive(Clone, PartialEq, Eq, Debug)]
enum Part {
    /// The list of subjects.
    List,
    Id(i32),
    Subject(String),
    Version(String, i32),
    /// Of a subject or a context, or the global one.
    Config(String),
}

impl Part {
    fn subject(&self) -> Option<&str> {
        match self {
            Self::List | Self::Id(_) => None,
            Self::Subject(name) | Self::Version(name, _) | Self::Config(name) => Some(name),
        }
    }
}

impl fmt::Display for Part {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::List => f.write_str("the list of subjects"),
            Self::Id(id) => write!(f, "id {id}"),
            Self::Subject(subject) => write!(f, "subject {subject}"),
            Self::Version(subject, number) => write!(f, "version {number} of subject {subject}"),
            Self::Config(scope) if scope.is_empty() => f.write_str("the global config"),
            Self::Config(scope) => write!(f, "the config of {scope}"),
        }
    }
}

/// Differences of one kind.
#[derive(Clone, Debug, Default)]
pub struct Findings {
    named: Vec<(Part, Reason)>,
    count: usize,
}

impl Findings {
    fn push(&mut self, part: Part, reason: Reason) {
        self.count += 1;
        if self.named.len() < NAMED_MAX {
            self.named.push((part, reason));
        }
    }

    /// A line for each of the first ones, and one that counts the others.
    pub fn lines(&self) -> impl Iterator<Item = String> {
        let more = self.count - self.named.len();
        let named = self.named.iter().map(|(part, reason)| format!("{part}: {reason}"));
        named.chain((more > 0).then(|| format!("the comparison found {more} more")))
    }
}

/// What differs after a round.
#[derive(Clone, Debug, Default)]
pub struct Report {
    /// What the source has, and this registry lacks.
    pub losses: Findings,
    /// Differences that leave every record readable.
    pub notes: Findings,
    /// The source has listed no subject.
    pub is_empty: bool,
    /// What the next round can skip, if this one has covered the whole source.
    pub settled: Option<Arc<Settled>>,
}
