//! The retention of the backup's earlier states, as this broker applies it.
//!
//! A broker without `kelda.backup.retention.ms` takes the value from the bucket before it gets its
//! lease, so that a missing setting deletes nothing.

use std::time::{Duration, Instant};

use kelda_backup::{Error, states};

use crate::remote_log::{RemoteStorage, lock};
use crate::runtime::clock::monotonic;

/// How soon such a broker follows a change on the other brokers.
const REFRESH_INTERVAL: Duration = Duration::from_secs(600);

/// The bucket's retention in milliseconds, and when the broker read it.
#[derive(Debug, Default)]
pub(super) struct Inherited(i64, Option<Instant>);

impl RemoteStorage {
    /// Only a broker with a lease may rely on a value of 0.
    pub(in crate::remote_log) fn backup_retention_ms(&self) -> i64 {
        self.config().backup_retention_ms.max(lock(&self.backup.inherited).0)
    }
}

/// Reads the bucket's retention if the broker has none of its own, and has no recent value.
pub(super) async fn refresh(storage: &RemoteStorage) -> Result<(), Error> {
    let Inherited(known_ms, read_at) = *lock(&storage.backup.inherited);
    let is_recent = read_at.is_some_and(|at| monotonic() - at < REFRESH_INTERVAL);
    if is_recent || !storage.config().inherits_backup_retention {
        return Ok(());
    }
    let retention_ms = states::retention_ms(storage.store()).await?;
    *lock(&storage.backup.inherited) = Inherited(retention_ms, Some(monotonic()));
    if retention_ms > 0 && retention_ms != known_ms {
        let kept = if retention_ms == i64::MAX {
            "indefinitely".to_owned()
        } else {
            format!("for {retention_ms} ms")
        };
        tracing::warn!(
            "kelda.backup.retention.ms is not set, but the bucket has earlier states: this broker \
             keeps them {kept}. Set it on all brokers; 0 deletes the states"
        );
    }
    Ok(())
}
