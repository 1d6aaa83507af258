//! Records the deletions that were lost when the log directories were restored from copies.
//!
//! The restored metadata lists segments that retention or DeleteRecords has removed since. Once they
//! count as deleted, the leader uploads those that it has on disk, and starts its log after the others.

use controller::history;
use kelda_config::topic::is_retention_paused;
use kelda_tiered::Segment;
use kelda_tiered::layout;

use super::error::Error;
use super::handle::Handle;
use super::{deletion, may_write};

/// After this time a restore no longer explains a missing object.
const RECENT_MS: u64 = 24 * 3_600_000;
const STEP_SEGMENTS: usize = 32;

/// Deletes the oldest segments from the metadata for as long as their objects are gone. Returns
/// false if the replica must try again later.
pub(super) async fn reconcile(handle: &Handle) -> Result<bool, Error> {
    let Handle { core, storage, name, .. } = handle;
    let image = core.image();
    let restored = history::restore_time_ms(&image);
    if restored.is_none_or(|time| time.abs_diff(core.wall_clock().0) > RECENT_MS) {
        return Ok(true);
    }
    let epoch = history::restore_epoch(&image);
    let is_restored = |it: &Segment| it.epochs.iter().all(|it| Some(it.epoch) < epoch);
    while handle.leader().is_ok()
        && may_write(core)
        && !is_retention_paused(core.config(), core.image().configs())
    {
        let oldest: Vec<_> = handle.with_tiers(|_, catalog, _| {
            catalog.finished().take_while(is_restored).take(STEP_SEGMENTS).collect()
        })?;
        let mut gone = Vec::new();
        for segment in oldest {
            let store = storage.store();
            let [records, _, manifest] = layout::keys(store.prefix(), name, &segment);
            if store.exists(&records).await? || store.exists(&manifest).await? {
                break;
            }
            gone.push(segment);
        }
        let Some(last) = gone.last() else { return Ok(true) };
        // An unmounted directory or a missing bucket has no objects either.
        let Some(owner) = storage.backup.owner() else { break };
        if !owner.is_current(storage.store()).await.unwrap_or(false) {
            break;
        }
        tracing::warn!(partition = %name, last_offset = %last.end_offset, "remote segments were deleted after the restored backup was made");
        deletion::delete(core, storage, name, &gone).await?;
    }
    Ok(false)
}
