//! Tiered storage (KIP-405): uploads sealed segments, expires them, and reads them back.
//!
//! ```text
//!   replicas.rs   starts the background work of a core's tiered replicas
//!   upload.rs     the leader's uploads        expiry.rs    retention and disabling
//!   rebuild.rs    a follower's new start      deletion.rs  deletes segments, also of deleted topics
//!   read/         Fetch and ListOffsets       metadata/    `__remote_log_metadata`
//!   backup/       the lease and the backup    restored.rs  deletions that a restore has lost
//!   refill.rs     the bucket's records for a replica without any
//!   rewrite.rs    removes trimmed records from a remote segment
//! ```
//!
//! # Contract
//!
//! - **An upload** verifies the local segment, appends COPY_SEGMENT_STARTED, puts the records and the
//!   indexes, puts the manifest, and appends COPY_SEGMENT_FINISHED. The segments of a partition finish
//!   in offset order. A failed step is retried under the same id for as long as the replica leads.
//! - **A replica deletes a local segment** only if finished segments on its own epoch history hold
//!   every offset of it, or if it lies below the log start.
//! - **A deletion** makes the log start durable, appends DELETE_SEGMENT_STARTED, deletes the manifest
//!   and then the other objects, and appends DELETE_SEGMENT_FINISHED. The objects stay for the
//!   backup's retention after the first record.
//! - **A rewrite** is the upload of a remote segment without its trimmed records, under a new id. The
//!   leader reads it back before it puts the manifest, and starts the original's deletion as it finishes.
//! - **A crash or a leader change** leaves segments in a STARTED state. The next leader completes the
//!   deletions. It deletes an unfinished upload only once other segments hold its offsets, because
//!   the former leader may still finish it. It deletes such objects twice, to remove late puts too.
//! - **Metadata is read on demand**, and a broker's view can be stale. Nothing is deleted because a
//!   record is absent.
//! - **A read** returns only batches with valid checksums, and never skips a missing object.
//! - **No task holds a partition** while it waits for the store, so closing one never waits for it.

pub(crate) mod backup;
mod deletion;
mod error;
mod expiry;
mod handle;
mod metadata;
pub(crate) mod read;
pub(crate) mod rebuild;
mod refill;
pub(crate) mod replicas;
mod restored;
mod retries;
mod rewrite;
pub(crate) mod stats;
mod upload;

use std::io;
use std::sync::{Arc, Mutex};

use kelda_config::BrokerConfig;
use kelda_config::settings::Settings;
use kelda_config::tiered::{STORAGE_URL, TieredConfig};
use kelda_objects::{Cache, Store, StoreConfig};

pub(crate) use self::deletion::clean_up_deleted_topics;
pub(crate) use self::expiry::expired_under;
use self::metadata::Metadata;
pub(crate) use self::replicas::RemoteLogs;
use self::retries::Retries;
use crate::core::Core;
use crate::quota::resizable::{Rate, Slots};
use crate::runtime::budget::Budget;
use crate::runtime::{host, lock};

/// The cache's memory is this fraction of the memory budget, up to what full read-ahead needs.
const CACHE_DIVISOR: usize = 16;
const CACHE_BYTES_MAX: usize = 128 << 20;

/// The tiered storage of a broker, which its cores share.
#[derive(Debug)]
pub(crate) struct RemoteStorage {
    cache: Cache,
    /// The size in which Aiven's plugin reads what this broker uploads.
    chunk_size: u32,
    /// The settings under the policy of the backup, and the broker's own.
    config: Mutex<(Arc<TieredConfig>, TieredConfig)>,
    metadata: Metadata,
    backup: backup::Backup,
    uploads: Slots,
    copy_rate: Rate,
    fetch_rate: Rate,
    retries: Retries,
    lingering: deletion::Lingering,
    refills: refill::Refills,
}

impl RemoteStorage {
    /// Opens the store without sending a request. `None` if tiered storage is off.
    pub(crate) fn open(config: &BrokerConfig) -> io::Result<Option<Arc<Self>>> {
        let Some(tiered) = TieredConfig::of(&config.settings) else { return Ok(None) };
        let store = StoreConfig::from_settings(&config.settings)?;
        let store = store.ok_or_else(|| io::Error::other(format!("{STORAGE_URL} is not set")))?;
        let directory = config.log_dirs.first().cloned().unwrap_or_default();
        let memory_bytes = (Budget::of(config).bytes() / CACHE_DIVISOR).min(CACHE_BYTES_MAX);
        let cache = host::object_store(&store, &store.cache(&directory, memory_bytes as u64))?;
        tracing::info!(store = %cache.store(), "tiered storage is enabled");
        let storage = Self {
            cache,
            chunk_size: store.chunk_size(),
            config: Mutex::new((Arc::new(tiered.clone()), tiered)),
            metadata: Metadata::default(),
            backup: backup::Backup::default(),
            uploads: Slots::default(),
            copy_rate: Rate::default(),
            fetch_rate: Rate::default(),
            retries: Retries::default(),
            lingering: deletion::Lingering::default(),
            refills: refill::Refills::default(),
        };
        storage.configure(&config.settings);
        Ok(Some(Arc::new(storage)))
    }

    /// Applies the broker's effective settings.
    pub(crate) fn configure(&self, settings: &Settings) {
        let Some(config) = TieredConfig::of(settings) else { return };
        self.uploads.resize(config.concurrent_uploads);
        self.copy_rate.set(config.copy_bytes_per_second);
        self.fetch_rate.set(config.fetch_bytes_per_second);
        lock(&self.config).1 = config;
        self.apply_policy();
    }

    fn apply_policy(&self) {
        let (effective, own) = &mut *lock(&self.config);
        *effective = Arc::new(self.policy().apply(own.clone()));
    }

    pub(crate) fn config(&self) -> Arc<TieredConfig> {
        Arc::clone(&lock(&self.config).0)
    }

    pub(crate) fn store(&self) -> &Store {
        self.cache.store()
    }

    pub(crate) fn cache(&self) -> &Cache {
        &self.cache
    }
}

/// Whether this broker may upload or delete objects now. Callers try again later if not.
fn may_write(core: &Core) -> bool {
    may_expire(core) && core.shared.remote_storage.as_ref().is_some_and(|it| it.backup.has_lease())
}

/// Whether this broker may move log starts. That needs no lease, so retention outlasts an outage.
fn may_expire(core: &Core) -> bool {
    let shared = &core.shared;
    shared.remote_storage.as_ref().is_some_and(|storage| !storage.config().is_read_only)
        && shared.state.has_recovered()
        && !shared.is_stopping()
        && !shared.is_unheard()
}
