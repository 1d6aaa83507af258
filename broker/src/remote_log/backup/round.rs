//! One backup: the metadata, then the positions, then the compacted partitions of each core.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use controller::MetadataImage;
use futures_util::future::join_all;
use kelda_backup::metadata::Snapshot;
use kelda_backup::positions::Positions;
use kelda_backup::{Error, copy};
use protocol_compat::ids::TopicId;

use super::LOG_INTERVAL;
use super::logs;
use crate::core::Core;
use crate::remote_log::{RemoteStorage, lock, may_write};
use crate::runtime::background::Background;
use crate::runtime::clock::monotonic;
use crate::runtime::log_limiter::Quiet;

const TICK: Duration = Duration::from_secs(1);
/// After this time a round stops copying, so that the next one can save the metadata.
const COPY_TIME_MAX: Duration = Duration::from_secs(30);
/// The least time between two rounds after a deletion, a change of topics or a failure.
const URGENT_INTERVAL: Duration = Duration::from_secs(5);
/// How often a round also visits the idle partitions, to replace objects that were lost.
const FULL_INTERVAL: Duration = Duration::from_secs(3_600);

struct Job {
    core: Rc<Core>,
    storage: Arc<RemoteStorage>,
    /// The image of the last round.
    image: Arc<MetadataImage>,
    snapshot: Option<Snapshot>,
    /// The saved positions, and when they were loaded. Without them a round visits all partitions.
    positions: Option<(Positions, Instant)>,
    /// When the last round that surveyed all cores began.
    surveyed: Instant,
    /// The last deleted topic when objects were last pruned.
    pruned: Option<Option<TopicId>>,
}

pub(super) async fn run(core: Rc<Core>, storage: Arc<RemoteStorage>, interval: Duration) {
    let (image, snapshot, positions, pruned) = Default::default();
    let surveyed = *lock(&storage.backup.completed);
    let mut job =
        Job { core, storage: Arc::clone(&storage), image, snapshot, positions, surveyed, pruned };
    let (backup, lines) = (&storage.backup, Quiet::new(1, LOG_INTERVAL));
    let (mut last_round, mut last_complete) = (None, None);
    while !job.core.shared.is_stopping() {
        tokio::time::sleep(interval.min(TICK)).await;
        let now = monotonic();
        let has_passed =
            |time, since: Option<Instant>| since.is_none_or(|since| now - since >= time);
        if !may_write(&job.core) || !has_passed(interval.min(URGENT_INTERVAL), last_round) {
            continue;
        }
        let is_due = has_passed(interval, last_complete);
        if !(backup.is_urgent.swap(false, Ordering::Relaxed) || is_due || job.topics_have_changed())
        {
            continue;
        }
        last_round = Some(now);
        match job.round(now, is_due.then(|| now + interval.min(COPY_TIME_MAX))).await {
            Ok(Some(time)) => {
                (last_complete, *lock(&backup.completed)) = ((time == now).then_some(now), time);
            }
            Ok(None) => {}
            Err(Error::Cancelled) => last_complete = None,
            Err(error) => {
                last_complete = None;
                backup.errors.fetch_add(1, Ordering::Relaxed);
                if let Some(held_back) = lines.line(now) {
                    tracing::warn!(%error, held_back, "failed to back up the cluster: retrying");
                }
            }
        }
    }
}

impl Job {
    fn topics_have_changed(&self) -> bool {
        let (old, new) = (&self.image, self.core.image());
        old.offset() != new.offset()
            && (old.topics().partition_count() != new.topics().partition_count()
                || old.topics().deleted().last() != new.topics().deleted().last()
                || old.configs() != new.configs())
    }

    /// Copies compacted partitions only with a deadline, and then returns the time as of which the
    /// backup is complete.
    async fn round(
        &mut self,
        now: Instant,
        deadline: Option<Instant>,
    ) -> Result<Option<Instant>, Error> {
        let positions = self.positions.take().filter(|(_, loaded)| now - *loaded < FULL_INTERVAL);
        let visits_all = positions.is_none() || self.topics_have_changed();
        self.image = self.core.image();
        self.save_metadata().await?;
        let (store, node) = (self.storage.store(), self.core.shared.node_id());
        let (mut positions, loaded) = match positions {
            Some(known) => known,
            None => (Positions::load(store, node).await?, now),
        };
        self.save_positions(&mut positions, visits_all).await?;
        (self.positions, self.surveyed) = (Some((positions, loaded)), now);
        let Some(deadline) = deadline else { return Ok(None) };
        let copies = self.core.shared.placement.cores().map(async |id| {
            let image = Arc::clone(&self.image);
            let copy = move |core| async move { logs::copy(&core, &image, deadline).await };
            self.core.on_core_async(id, copy).await.map_err(|_| Error::Cancelled)?
        });
        let results = join_all(copies).await;
        self.prune().await?;
        results.into_iter().try_fold(now, |time, it| Ok(it?.unwrap_or(now).min(time))).map(Some)
    }

    async fn save_metadata(&mut self) -> Result<(), Error> {
        let owner = self.storage.backup.owner().ok_or(Error::Cancelled)?;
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
        self.snapshot.insert(snapshot).save(self.storage.store(), last).await
    }

    async fn save_positions(
        &self,
        positions: &mut Positions,
        visits_all: bool,
    ) -> Result<(), Error> {
        let (core, last) = (&self.core, self.surveyed);
        for id in core.shared.placement.cores() {
            let image = Arc::clone(&self.image);
            let survey = move |core: Rc<Core>| async move {
                logs::survey(&core, &image, last, visits_all).await
            };
            positions.merge(core.on_core_async(id, survey).await.map_err(|_| Error::Cancelled)?);
        }
        self.check_lease()?;
        positions
            .save(self.storage.store(), core.shared.node_id(), &self.image, core.wall_clock())
            .await
    }

    /// A topic that is merely absent may have been lost with the metadata, so its copy stays.
    async fn prune(&mut self) -> Result<(), Error> {
        let (store, topics) = (self.storage.store(), self.image.topics());
        self.check_lease()?;
        if let Some(owner) = self.storage.backup.owner().filter(|_| self.pruned.is_none()) {
            owner.prune(store).await?;
        }
        let last = topics.deleted().last();
        if last != self.pruned.flatten() {
            let deleted = topics.deleted().filter(|id| topics.by_id(*id).is_none());
            copy::delete_topics(store, &BTreeSet::from_iter(deleted)).await?;
        }
        self.pruned = Some(last);
        Ok(())
    }

    fn check_lease(&self) -> Result<(), Error> {
        may_write(&self.core).then_some(()).ok_or(Error::Cancelled)
    }
}
