//! The leader's retention of remote segments, and their deletion when tiering is disabled.

use std::rc::Rc;
use std::time::Duration;

use kelda_config::topic::is_retention_paused;
use kelda_tiered::rules::{Limits, Tiers, may_delete};
use kelda_tiered::{Segment, State};
use protocol_compat::ids::Offset;
use storage::log::LocalRetention;

use super::deletion::{self, SEGMENTS_MAX};
use super::error::Error;
use super::handle::{Handle, local_segments};
use super::replicas::Tiered;
use super::stats::Amount;
use super::{backup, metadata};
use crate::core::Core;
use crate::partition::Partition;

/// The pause between two checks whether the log start is durable.
const PAUSE: Duration = Duration::from_millis(10);

/// Moves the log start, and then deletes the segments that the log no longer needs.
pub(super) async fn run(handle: &Handle, tiered: &Tiered) -> Result<(), Error> {
    let config = handle.partition()?.topic.tiered.get();
    let deletes_all = !config.is_enabled && config.deletes_on_disable;
    if deletes_all {
        // A follower's local log can start after the leader's, which becomes the log start.
        let start = handle.with_tiers(|log, catalog, _| {
            catalog.deleted_end().min(log.local_log_start_offset())
        })?;
        advance(handle, start)?;
    }
    handle.leader()?;
    if config.is_enabled {
        advance(handle, retained_start(handle)?)?;
    } else {
        forget_remote_part(handle)?;
    }
    let mut is_counted = false;
    if !config.is_enabled && !deletes_all {
        tiered.delete_lag.set(Amount::default());
        return Ok(());
    }
    loop {
        while handle.with_log(|log| log.durable_log_start() < log.log_start_offset())? {
            tokio::time::sleep(PAUSE).await;
        }
        if handle.leader()?.topic.tiered.get() != config {
            return Err(Error::Cancelled);
        }
        let (segments, lag) = obsolete(handle, tiered, deletes_all, !is_counted)?;
        if !std::mem::replace(&mut is_counted, true) {
            tiered.delete_lag.set(lag);
        }
        if segments.is_empty() {
            break;
        }
        if config.is_enabled && are_last(handle, &segments)? {
            // A restore takes a log without segments for damaged, unless it knows the new log start.
            handle.core.partitions.activate(&*handle.leader()?);
            backup::await_positions(handle).await?;
        }
        let deleted =
            deletion::delete(&handle.core, &handle.storage, &handle.name, &segments).await;
        tiered.publish_remote_end(handle)?;
        deleted?;
        let (left, done) = (tiered.delete_lag.get(), amount(segments.iter().map(|it| it.size)));
        tiered.delete_lag.set(Amount {
            segments: left.segments.saturating_sub(done.segments),
            bytes: left.bytes.saturating_sub(done.bytes),
        });
    }
    tiered.delete_lag.set(Amount::default());
    Ok(())
}

/// Whether the deletion of these segments leaves no readable one.
fn are_last(handle: &Handle, segments: &[Segment]) -> Result<bool, Error> {
    let count = segments.iter().filter(|it| it.state == State::CopyFinished).count();
    handle.with_tiers(|_, catalog, _| count == catalog.count())
}

/// Makes the log of a topic that is not tiered start at its first local record.
///
/// Without `remote.log.delete.on.disable`, the topic may merely have lost its configs. The remote
/// segments then stay in the log, because those below its start are deleted once it is tiered again.
pub(super) fn forget_remote_part(handle: &Handle) -> Result<(), Error> {
    let core = &handle.core;
    if is_retention_paused(core.config(), core.image().configs()) {
        return Ok(());
    }
    let mut start = handle.with_log(|log| log.local_log_start_offset())?;
    if !handle.leader()?.topic.tiered.get().deletes_on_disable && metadata::exists(core) {
        let first = handle
            .with_tiers(|log, catalog, _| catalog.finished_from(log.log_start_offset()).next())?;
        start = first.map_or(start, |segment| segment.start_offset.min(start));
    }
    advance(handle, start)
}

/// The wall clock, less the amount by which it may be ahead.
fn earliest_now(handle: &Handle) -> Result<i64, Error> {
    let (partition, core) = (handle.leader()?, &handle.core);
    Ok(core.wall_clock().0.saturating_sub(partition.clock_doubt_ms(core)))
}

/// The log start that retention, and the deletions of earlier leaders, call for.
fn retained_start(handle: &Handle) -> Result<Offset, Error> {
    let now = earliest_now(handle)?;
    handle.with_tiers(|log, catalog, history| {
        let start = log.log_start_offset();
        let first =
            catalog.following(start, history).next().map_or(Offset(i64::MAX), |it| it.first);
        let start = start.max(catalog.deleted_end().min(first).min(log.local_log_start_offset()));
        let config = log.config();
        if !config.cleanup_policy.delete {
            return start;
        }
        let limits = Limits::new(config.retention_ms, config.retention_bytes);
        Tiers::new(catalog, history, start, &local_segments(log)).expired_until(limits, now)
    })
}

/// The log start that other limits would call for, as far as this replica knows the remote segments.
pub(crate) fn expired_under(
    core: &Rc<Core>,
    partition: &Rc<Partition>,
    limits: LocalRetention,
) -> Option<Offset> {
    let (limits, now) = (Limits::new(limits.ms, limits.bytes), core.wall_clock().0);
    let expired = Handle::of(core, partition)?.with_tiers(|log, catalog, history| {
        Tiers::new(catalog, history, log.log_start_offset(), &local_segments(log))
            .expired_until(limits, now)
    });
    expired.ok()
}

fn advance(handle: &Handle, start: Offset) -> Result<(), Error> {
    let partition = handle.partition()?;
    let mut replica = partition.replica.borrow_mut();
    let before = replica.log().log_start_offset();
    let start = replica.log_mut().advance_log_start(start);
    if start > before {
        tracing::info!(partition = %handle.name, from = %before, to = %start, "moved the log start past remote segments");
        replica.announce();
        handle.core.partitions.mark_dirty(&handle.core, &partition);
    }
    Ok(())
}

/// The next segments to delete. With `counts_all`, also the amount of all that are due.
fn obsolete(
    handle: &Handle,
    tiered: &Tiered,
    deletes_all: bool,
    counts_all: bool,
) -> Result<(Vec<Segment>, Amount), Error> {
    let epoch = handle.leader()?.replica.borrow().leader_epoch();
    let now = earliest_now(handle)?;
    handle.with_tiers(|log, catalog, history| {
        let all: Box<dyn Iterator<Item = Segment>> = match deletes_all {
            true => Box::new(catalog.unfinished().cloned().chain(catalog.finished())),
            false => {
                let tiers = Tiers::new(catalog, history, log.log_start_offset(), &[]);
                let retention_ms =
                    log.config().retention_ms.filter(|_| log.config().cleanup_policy.delete);
                Box::new(tiers.obsolete(None).chain(tiers.expired_beyond_end(retention_ms, now)))
            }
        };
        let uploads = tiered.uploads.borrow();
        let mut all = all.filter(|segment| {
            may_delete(epoch, segment)
                && !uploads.contains(&segment.id)
                && !deletion::is_waiting(&handle.core, &handle.storage, segment)
        });
        let next: Vec<Segment> = all.by_ref().take(SEGMENTS_MAX).collect();
        let rest = all.take_while(|_| counts_all).map(|it| it.size);
        let lag = amount(next.iter().map(|it| it.size).chain(rest));
        (next, lag)
    })
}

fn amount(sizes: impl Iterator<Item = u32>) -> Amount {
    let mut amount = Amount::default();
    sizes.for_each(|size| amount.add(Amount { segments: 1, bytes: size.into() }));
    amount
}
