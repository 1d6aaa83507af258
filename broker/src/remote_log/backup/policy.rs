//! The retention of the backup's earlier states, as this broker applies it.
//!
//! A broker without `kelda.backup.retention.ms` takes the value from the bucket before its first
//! lease and in its backups, so that a missing setting deletes nothing.

use std::time::{Duration, Instant};

use kelda_backup::Error;
use kelda_backup::states::Retention;
use protocol_compat::ids::Timestamp;

use crate::remote_log::{RemoteStorage, lock};
use crate::runtime::clock::monotonic;

/// How soon such a broker follows a change between two retentions. That lists all states. Without
/// a retention there are none, so each backup looks for the first.
const REFRESH_INTERVAL: Duration = Duration::from_secs(600);

/// The bucket's retention, and when the broker last read it.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Inherited(Retention, Option<Instant>);

impl RemoteStorage {
    /// Only a broker with a lease may rely on a value of 0.
    pub(in crate::remote_log) fn backup_retention_ms(&self) -> i64 {
        self.config().backup_retention_ms.max(lock(&self.backup.inherited).0.ms())
    }
}

/// The retention that a state of this time names.
pub(super) fn of_state(storage: &RemoteStorage, now: Timestamp) -> Retention {
    match storage.config().inherits_backup_retention {
        true => lock(&storage.backup.inherited).0,
        false => Retention::new(storage.config().backup_retention_ms, now),
    }
}

/// Reads the bucket's retention unless the broker has done so before.
pub(super) async fn load(storage: &RemoteStorage) -> Result<(), Error> {
    let is_known = lock(&storage.backup.inherited).1.is_some();
    if is_known { Ok(()) } else { refresh(storage).await }
}

/// Reads the bucket's retention if that is due. A broker that knows one keeps it after a failure.
pub(super) async fn refresh(storage: &RemoteStorage) -> Result<(), Error> {
    let Inherited(known, read_at) = *lock(&storage.backup.inherited);
    let is_recent = read_at.is_some_and(|at| monotonic() - at < REFRESH_INTERVAL);
    if is_recent && known.ms() > 0 || !storage.config().inherits_backup_retention {
        return Ok(());
    }
    let retention = match Retention::read(storage.store()).await {
        Err(_) if known.ms() > 0 => known,
        result => result?,
    };
    *lock(&storage.backup.inherited) = Inherited(retention, Some(monotonic()));
    if retention.ms() > 0 && retention.ms() != known.ms() {
        let kept = match retention.ms() {
            i64::MAX => "indefinitely".to_owned(),
            ms => format!("for {ms} ms"),
        };
        tracing::warn!(
            "kelda.backup.retention.ms is not set, but the bucket has earlier states: this broker \
             keeps them {kept}. Set it on all brokers; 0 deletes the states"
        );
    }
    Ok(())
}
