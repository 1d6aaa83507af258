//! What a run found and what it covered.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

#[derive(Default)]
pub(super) struct Report {
    pub(super) sequences: usize,
    /// Unexplained differences and errors: by kind, an example from each seed.
    pub(super) failures: BTreeMap<String, BTreeMap<u64, String>>,
    /// How often each intended difference occurred.
    pub(super) intended: BTreeMap<String, usize>,
    pub(super) coverage: BTreeMap<&'static str, Coverage>,
}

/// The compared responses of one API.
#[derive(Default)]
pub(super) struct Coverage {
    pub(super) requests: usize,
    pub(super) versions: BTreeSet<i16>,
    pub(super) error_codes: BTreeSet<i64>,
}

impl fmt::Display for Report {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (api, Coverage { requests, versions, error_codes }) in &self.coverage {
            let versions = versions.len();
            writeln!(out, "{api:28}{requests:7} requests{versions:3} versions  {error_codes:?}")?;
        }
        for (path, count) in &self.intended {
            writeln!(out, "intended: {path}, {count} times")?;
        }
        for (kind, examples) in &self.failures {
            let seeds: Vec<_> = examples.keys().take(8).collect();
            writeln!(out, "\nDIFFERENT {kind}: {} seeds, from {seeds:?}", examples.len())?;
            if let Some((seed, example)) = examples.iter().min_by_key(|(_, text)| text.len()) {
                writeln!(out, "  seed {seed} {example}")?;
            }
        }
        let requests: usize = self.coverage.values().map(|api| api.requests).sum();
        let failed: BTreeSet<_> = self.failures.values().flat_map(BTreeMap::keys).collect();
        write!(out, "\n{} sequences, {requests} responses compared, ", self.sequences)?;
        write!(out, "{} sequences with unexplained differences", failed.len())
    }
}
