//! Classifies the files of a log directory for the damage matrix.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use integration::harness::damage::files_in;

use super::support::name;

/// What a single node may do about a damaged file.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Role {
    /// The node must rebuild the file or do without it.
    Derived,
    /// The node may refuse to start or take the partition offline.
    Primary,
}

/// The matrix crashes idle nodes and keeps their page cache, so no record depends on the journal.
const JOURNAL: &str = ".kelda_journal";
const BALLAST: &str = ".kelda_ballast";

/// Files that are named after an offset, by extension, and all others by name.
const ROLES: &[(&str, Role)] = &[
    ("log", Role::Primary),
    ("index", Role::Derived),
    ("timeindex", Role::Derived),
    ("txnindex", Role::Derived),
    ("snapshot", Role::Derived),
    ("checkpoint", Role::Primary),
    ("leader-epoch-checkpoint", Role::Derived),
    ("partition.metadata", Role::Primary),
    ("quorum-state", Role::Primary),
    ("meta.properties", Role::Primary),
    ("bootstrap.checkpoint", Role::Primary),
    ("cleaner-offset-checkpoint", Role::Derived),
    ("log-start-offset-checkpoint", Role::Primary),
    ("recovery-point-offset-checkpoint", Role::Derived),
    ("replication-offset-checkpoint", Role::Derived),
    (".kafka_cleanshutdown", Role::Derived),
    (".kelda_checkpoint", Role::Derived),
    (".kelda_durable_offsets", Role::Derived),
    (JOURNAL, Role::Derived),
    (BALLAST, Role::Derived),
    (".kelda_manifest.deleted", Role::Derived),
    (".kelda_probe", Role::Derived),
    (".kelda_scrub", Role::Derived),
    (".kelda_set_aside.deleted", Role::Derived),
    ("kelda-journals", Role::Derived),
    ("kelda-identity", Role::Derived),
    ("kelda-durable-end", Role::Derived),
    ("kelda-voter-state", Role::Derived),
    (".kelda_page_cache", Role::Derived),
    (".kelda_unsynced_topics", Role::Derived),
    (".lock", Role::Derived),
];

/// What an interrupted operation leaves behind. Whether these files exist depends on timing.
fn is_leftover(name: &str) -> bool {
    // Kelda's side files end in `.deleted` so that Kafka removes them.
    [".tmp", ".part", ".cleaned", ".swap"].iter().any(|suffix| name.ends_with(suffix))
        || (name.ends_with(".deleted") && !name.starts_with(".kelda"))
}

/// Kinds that only a sufficient workload creates. The matrix fails without them.
pub(crate) const REQUIRED: [&str; 10] = [
    "events-0/older.txnindex",
    "events-0/newest.txnindex",
    "events-0/newest.snapshot",
    "compacted-0/older.log",
    "__consumer_offsets-0/older.log",
    "__transaction_state-0/older.log",
    "__share_group_state-0/older.log",
    "__cluster_metadata-0/older.log",
    "__cluster_metadata-0/newest.checkpoint",
    "cleaner-offset-checkpoint",
];

/// The files of each kind, relative to the log directory. `newest.log` is an active segment and
/// `older.log` a sealed one. A file of an unknown kind is an error.
pub(crate) fn classify(data: &Path) -> Result<BTreeMap<(String, Role), Vec<PathBuf>>> {
    let files = files_in(data);
    let mut kinds = BTreeMap::<_, Vec<_>>::new();
    for file in files.iter().filter(|file| !is_leftover(name(file))) {
        let relative = file.strip_prefix(data)?;
        let (key, kind) = if name(file).starts_with(|first: char| first.is_ascii_digit()) {
            let (_, extension) = name(file).split_once('.').context("no extension")?;
            let newest = files
                .iter()
                .rfind(|it| it.parent() == file.parent() && it.extension() == file.extension());
            let age = if newest == Some(file) { "newest" } else { "older" };
            (extension, relative.with_file_name(format!("{age}.{extension}")))
        } else if let Some(it) = [JOURNAL, BALLAST].iter().find(|it| name(file).starts_with(*it)) {
            (*it, it.into())
        } else {
            (name(file), relative.to_owned())
        };
        let Some((_, role)) = ROLES.iter().find(|(known, _)| *known == key) else {
            bail!("{} is of an unknown kind: add it to ROLES", relative.display());
        };
        kinds.entry((kind.display().to_string(), *role)).or_default().push(relative.to_owned());
    }
    Ok(kinds)
}
