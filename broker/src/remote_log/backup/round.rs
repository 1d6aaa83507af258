//! One backup: the metadata, then the positions, then the copied partitions of each core.

use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use controller::MetadataImage;
use futures_util::future::join_all;
use kelda_backup::deleted::{self, Collector};
use kelda_backup::metadata::Snapshot;
use kelda_backup::owner::Owner;
use kelda_backup::positions::Positions;
use kelda_backup::restore::topic::Leftovers;
use kelda_backup::{Error, states};
use kelda_config::topic::is_retention_paused;
use protocol_compat::ids::Timestamp;

use super::{LOG_INTERVAL, logs, retained_since, retention};
use crate::core::Core;
use crate::remote_log::{RemoteStorage, lock, may_write};
use crate::runtime::background::Background;
use crate::runtime::clock::monotonic;
use crate::runtime::log_limiter::Quiet;

const TICK: Duration = Duration::from_secs(1);
/// After this time a round stops copying, so that the next one can save the metadata.
const COPY_TIME_MAX: Duration = Duration::from_secs(30);
/// The least time between two rounds after a deletion, a change of topics or a failure. It doubles
/// with each further failure.
const URGENT_INTERVAL: Duration = Duration::from_secs(5);
const BACKOFF_MAX: Duration = Duration::from_secs(60);
/// How often a round also visits the idle partitions, and deletes expired states.
const FULL_INTERVAL: Duration = Duration::from_secs(3_600);

struct Job {
    core: Rc<Core>,
    storage: Arc<RemoteStorage>,
    interval: Duration,
    /// The image of the last round.
    image: Arc<MetadataImage>,
    snapshot: Option<Snapshot>,
    /// The saved positions. Without them a round visits all partitions.
    positions: Option<Positions>,
    /// When the last backup began. Further rounds may be needed to finish its copies.
    begun: Option<Instant>,
    is_unfinished: bool,
    /// When all partitions were last visited, and when expired objects were last deleted.
    visited: Option<Instant>,
    pruned: Option<Instant>,
    collector: Collector,
    leftovers: Leftovers,
    /// When the objects of a deleted topic are next due.
    collect_at: Option<Timestamp>,
}

pub(super) async fn run(core: Rc<Core>, storage: Arc<RemoteStorage>, interval: Duration) {
    let (image, snapshot, positions, begun, is_unfinished) = Default::default();
    let (visited, pruned, collector, leftovers, collect_at) = Default::default();
    let mut job = Job {
        core,
        storage: Arc::clone(&storage),
        interval,
        image,
        snapshot,
        positions,
        begun,
        is_unfinished,
        visited,
        pruned,
        collector,
        leftovers,
        collect_at,
    };
    let (backup, lines) = (&storage.backup, Quiet::new(1, LOG_INTERVAL));
    let (mut last_round, mut failures) = (None, 0_u32);
    while !job.core.shared.is_stopping() {
        // A restore ignores segments until the backup has their topic, so it starts with the uploads.
        let _ = tokio::time::timeout(interval.min(TICK), backup.wake.notified()).await;
        let pause = interval.min(URGENT_INTERVAL) * (1 << failures.saturating_sub(1).min(12));
        let (stop, now) = (*lock(&backup.stop_requested), monotonic());
        // A backup that began before the stop does not have the last records.
        job.begun.take_if(|begun| stop.is_some_and(|at| *begun < at));
        let is_last = stop.is_some_and(|at| *lock(&backup.completed) < at);
        if !may_write(&job.core)
            || !(is_last || has_passed(pause.min(BACKOFF_MAX), last_round, now))
        {
            continue;
        }
        let is_urgent = backup.is_urgent.swap(false, Ordering::Relaxed);
        if !(is_urgent || failures > 0 || job.has_work(now)) {
            continue;
        }
        last_round = Some(now);
        match job.round(now).await {
            Ok(()) => failures = 0,
            Err(Error::Cancelled) => failures = failures.max(1),
            Err(error) => {
                failures = failures.saturating_add(1);
                backup.errors.fetch_add(1, Ordering::Relaxed);
                if let Some(held_back) = lines.line(now) {
                    tracing::warn!(%error, held_back, "failed to back up the cluster: retrying");
                }
            }
        }
    }
}

fn has_passed(time: Duration, since: Option<Instant>, now: Instant) -> bool {
    since.is_none_or(|since| now - since >= time)
}

impl Job {
    fn has_work(&self, now: Instant) -> bool {
        self.is_unfinished
            || has_passed(self.interval, self.begun, now)
            || self.collect_at.is_some_and(|at| at <= self.earliest_now())
            || self.topics_have_changed()
    }

    fn topics_have_changed(&self) -> bool {
        let (old, new) = (&self.image, self.core.image());
        old.offset() != new.offset()
            && (old.topics().partition_count() != new.topics().partition_count()
                || old.topics().deleted().last() != new.topics().deleted().last()
                || old.configs() != new.configs())
    }

    /// The wall clock, less the amount by which it may be ahead.
    fn earliest_now(&self) -> Timestamp {
        Timestamp(self.core.wall_clock().0.saturating_sub(self.core.known_clock_doubt_ms()))
    }

    /// Expired objects stay for up to a tenth of the retention.
    fn full_interval(&self) -> Duration {
        match self.storage.backup_retention_ms().unsigned_abs() {
            0 => FULL_INTERVAL,
            ms => Duration::from_millis(ms / 10).min(FULL_INTERVAL),
        }
    }

    async fn round(&mut self, now: Instant) -> Result<(), Error> {
        retention::refresh(&self.storage).await?;
        let (owner, time) = (self.storage.backup.owner(), self.core.wall_clock());
        let owner = owner.ok_or(Error::Cancelled)?;
        let begins = has_passed(self.interval, self.begun, now);
        let is_full = begins && has_passed(self.full_interval(), self.visited, now);
        let (positions, have_changed) = (self.positions.take(), self.topics_have_changed());
        let visits_all = positions.is_none() || have_changed || is_full;
        let before = std::mem::replace(&mut self.image, self.core.image());
        let (store, topics) = (self.storage.store().clone(), self.image.topics());
        if positions.is_none()
            || have_changed && before.topics().iter().any(|it| topics.by_id(it.id()).is_none())
        {
            let abandoned = deleted::record(&store, &owner, &self.image, time).await?;
            if !abandoned.is_empty() {
                let (count, topics) = (abandoned.len(), &abandoned[..abandoned.len().min(100)]);
                tracing::warn!(
                    count,
                    ?topics,
                    "only the abandoned timeline had these topics: their objects will be deleted after kelda.backup.retention.ms or seven days, whichever is longer, unless kelda.retention.paused is set"
                );
            }
            self.collect_at = Some(Timestamp(0));
        }
        self.save_metadata(&owner, time).await?;
        let mut positions = match positions {
            Some(known) => known,
            None => Positions::load(&store, self.core.shared.node_id()).await?,
        };
        self.save_positions(&mut positions, visits_all, (&owner, time)).await?;
        (self.positions, *lock(&self.storage.backup.surveyed)) = (Some(positions), now);
        if is_full {
            self.visited = Some(now);
        }
        let mut copied = Ok(None);
        if begins || self.is_unfinished {
            copied = self.copy(now, begins, is_full).await.map(Some);
        }
        let pruned = self.prune(&owner, now).await;
        if let Some(time) = copied? {
            *lock(&self.storage.backup.completed) = time;
        }
        pruned
    }

    /// Returns the time as of which the backup is complete.
    async fn copy(&mut self, now: Instant, begins: bool, checks: bool) -> Result<Instant, Error> {
        let begun = self.begun.filter(|_| !begins).unwrap_or(now);
        (self.begun, self.is_unfinished) = (Some(begun), true);
        let deadline = now + self.interval.min(COPY_TIME_MAX);
        let copies = self.core.shared.placement.cores().map(async |id| {
            let image = Arc::clone(&self.image);
            let copy = move |core: Rc<Core>| async move {
                if checks {
                    logs::request_checks(&core);
                }
                logs::copy(&core, &image, (deadline, begins)).await
            };
            self.core.on_core_async(id, copy).await.map_err(|_| Error::Cancelled)?
        });
        let results = join_all(copies).await.into_iter().collect::<Result<Vec<_>, _>>()?;
        let oldest = results.into_iter().flatten().min();
        self.is_unfinished = oldest.is_some();
        Ok(oldest.map_or(begun, |it| it.min(begun)))
    }

    async fn save_metadata(&mut self, owner: &Owner, now: Timestamp) -> Result<(), Error> {
        let owner = owner.clone();
        let (shared, image) = (&self.core.shared, Arc::clone(&self.image));
        let config = Arc::clone(&shared.config);
        let has_security = self.storage.config().backup_includes_security;
        let last = self.snapshot.take();
        let encode =
            move || (Snapshot::of(&owner, &config, &image, has_security, last.as_ref()), last);
        let (snapshot, last) = shared
            .pool
            .call_in(Background::Transfer, encode)
            .await
            .map_err(|_| Error::Cancelled)?;
        self.check_lease()?;
        let snapshot = match retained_since(&self.core, &self.storage) {
            Some(since) => snapshot.retaining(now, since),
            None => snapshot,
        };
        self.snapshot.insert(snapshot).save(self.storage.store(), last).await
    }

    async fn save_positions(
        &self,
        positions: &mut Positions,
        visits_all: bool,
        (owner, now): (&Owner, Timestamp),
    ) -> Result<(), Error> {
        let (core, last) = (&self.core, *lock(&self.storage.backup.surveyed));
        for id in core.shared.placement.cores() {
            let image = Arc::clone(&self.image);
            let survey = move |core: Rc<Core>| async move {
                logs::survey(&core, &image, last, visits_all).await
            };
            let mut changed = core.on_core_async(id, survey).await.map_err(|_| Error::Cancelled)?;
            changed.stamp(owner, now);
            positions.merge(changed);
        }
        self.check_lease()?;
        if !core.shared.controller.image().has_same_content(&self.image) {
            positions.keep_time();
        }
        self.snapshot.iter().for_each(|snapshot| positions.follow(snapshot));
        positions.set_retention(retention::of_state(&self.storage, now));
        positions.save(self.storage.store(), core.shared.node_id(), &self.image, now).await
    }

    /// Deletes what neither the cluster nor a retained state needs.
    async fn prune(&mut self, owner: &Owner, now: Instant) -> Result<(), Error> {
        let (core, store) = (&self.core, self.storage.store());
        let check_lease = || may_write(core).then_some(()).ok_or(Error::Cancelled);
        let since = retained_since(core, &self.storage);
        if has_passed(self.full_interval(), self.pruned, now) {
            check_lease()?;
            if self.pruned.is_none() {
                owner.prune(store).await?;
            }
            // Without any retention, only an explicit 0 deletes states: another broker may have just
            // written the first ones.
            if since.is_some() || !self.storage.config().inherits_backup_retention {
                states::prune(store, since, check_lease).await?;
            }
            self.leftovers.prune(store, &self.image, check_lease).await?;
            // Another broker may have written a tombstone.
            (self.pruned, self.collect_at) = (Some(now), Some(Timestamp(0)));
        }
        let time = self.earliest_now();
        if self.collect_at.is_some_and(|at| at <= time) {
            let retention_ms = since.map_or(0, |_| self.storage.backup_retention_ms());
            let collect = self.collector.collect(
                (store, owner),
                &self.image,
                (time, retention_ms, is_retention_paused(core.config(), core.image().configs())),
                check_lease,
            );
            self.collect_at = collect.await?;
        }
        Ok(())
    }

    fn check_lease(&self) -> Result<(), Error> {
        may_write(&self.core).then_some(()).ok_or(Error::Cancelled)
    }
}
