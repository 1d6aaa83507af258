//! The backups that a cut, a stop or a deletion asks for.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Instant;

use protocol_compat::ids::TopicId;

use super::storage;
use crate::core::Core;
use crate::remote_log::{lock, may_write};
use crate::runtime::clock::monotonic;

/// Why a backup is the last chance for some records.
#[derive(Clone, Debug)]
pub(crate) enum Last {
    Stop,
    Deletion(BTreeSet<TopicId>),
}

/// All requests since the last backup began.
#[derive(Clone, Debug, Default)]
pub(super) struct Request {
    pub(super) ticket: i64,
    /// When the cut began that the backup is to have. Without one it has the high watermarks.
    pub(super) cut: Option<Instant>,
    pub(super) is_stop: bool,
    pub(super) deleted: BTreeSet<TopicId>,
}

impl Request {
    pub(super) fn is_last(&self) -> bool {
        self.is_stop || !self.deleted.is_empty()
    }
}

#[derive(Debug, Default)]
pub(super) struct Requests {
    pub(super) pending: Option<Request>,
    issued: i64,
    /// The last ticket whose backup is complete, and the last whose backup has failed.
    pub(super) saved: i64,
    pub(super) failed: i64,
    /// When a broker that makes cuts was last heard.
    pub(super) heard: Option<Instant>,
}

/// Asks for a backup, and returns its ticket. `cut` is when the cut of the cores' targets began.
pub(crate) fn request(core: &Core, cut: Option<Instant>, last: Option<Last>) -> Option<i64> {
    let backup = &storage(&core.shared)?.backup;
    let mut requests = lock(&backup.requests);
    requests.issued += 1;
    requests.heard = Some(monotonic());
    let ticket = requests.issued;
    let pending = requests.pending.get_or_insert_default();
    // A stop or a deletion without a cut may need later records than this cut has.
    let needs_all = pending.is_last() && pending.cut.is_none();
    pending.cut = cut.filter(|_| !needs_all).and_then(|it| Some(it).max(pending.cut));
    pending.ticket = ticket;
    match last {
        Some(Last::Stop) => pending.is_stop = true,
        Some(Last::Deletion(topics)) => pending.deleted.extend(topics),
        None => {}
    }
    backup.is_interrupted.fetch_or(pending.is_last(), Ordering::Relaxed);
    backup.wake.notify_one();
    Some(ticket)
}

/// Whether the backup of a ticket is complete; `None` if it is not worth waiting for.
pub(crate) fn is_saved(core: &Core, ticket: i64) -> Option<bool> {
    let requests = lock(&storage(&core.shared)?.backup.requests);
    let is_saved = requests.saved >= ticket;
    let may_follow =
        requests.failed < ticket && may_write(core) && !core.shared.directories.is_any_low();
    (is_saved || may_follow).then_some(is_saved)
}
