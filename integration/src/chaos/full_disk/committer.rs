//! A client that commits offsets.

use anyhow::{Result, ensure};

use super::background::Actor;
use crate::wire::router::Router;

/// The length of the group ids and transactional ids that fill a disk in a few hundred requests.
const LONG_ID_BYTES: usize = 32_000;

/// An id that is distinct for each prefix and number.
pub(super) fn long_id(prefix: &str, number: i64) -> String {
    format!("{prefix}-{number}-{}", "x".repeat(LONG_ID_BYTES))
}

/// Commits the offsets 0, 1, 2 and so on for partition 0 of a topic.
#[derive(Clone)]
pub(super) struct Committer {
    name: String,
    topic: &'static str,
    is_flood: bool,
    acknowledged: i64,
}

impl Committer {
    /// Commits for one group.
    pub(super) fn new(group: &str, topic: &'static str) -> Self {
        Self { name: group.to_owned(), topic, is_flood: false, acknowledged: 0 }
    }

    /// Commits each offset for a new group with a long id.
    pub(super) fn flood(prefix: &str, topic: &'static str) -> Self {
        Self { is_flood: true, ..Self::new(prefix, topic) }
    }

    fn group(&self, offset: i64) -> String {
        if self.is_flood { long_id(&self.name, offset) } else { self.name.clone() }
    }
}

impl Actor for Committer {
    fn step(&mut self, router: &Router) -> Result<()> {
        router.commit(&self.group(self.acknowledged), self.topic, self.acknowledged)?;
        self.acknowledged += 1;
        Ok(())
    }

    fn verify(&self, router: &Router) -> Result<u64> {
        let first = if self.is_flood { 0 } else { (self.acknowledged - 1).max(0) };
        for offset in first..self.acknowledged {
            let committed = router.committed(&self.group(offset))?;
            ensure!(committed >= Some(offset), "offset {offset} was committed, not {committed:?}");
        }
        Ok(self.acknowledged.unsigned_abs())
    }
}
