//! One backup: the metadata, then the positions, then the copied partitions of each core.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use controller::MetadataImage;
use futures_util::future::join_all;
use kelda_backup::metadata::Snapshot;
use kelda_backup::owner::Owner;
use kelda_backup::packs::Packer;
use kelda_backup::positions::Positions;
use kelda_backup::restore::topic::PLAN_CONFIG;
use kelda_backup::states::Retention;
use kelda_backup::{Error, deleted};
use protocol_compat::ids::Timestamp;

use super::logs::{self, Round};
use super::prune::Pruner;
use super::requests::Request;
use super::{LOG_INTERVAL, last, policy, retained_since};
use crate::core::Core;
use crate::remote_log::{RemoteStorage, lock, may_write};
use crate::runtime::background::Background;
use crate::runtime::clock::monotonic;
use crate::runtime::log_limiter::Quiet;

const TICK: Duration = Duration::from_secs(1);
/// The pause after a failed round that a stop or a deletion waits for.
const LAST_RETRY_PAUSE: Duration = Duration::from_millis(250);
/// The budget of a broker for its copies. It grows by as much for each further minute or interval by
/// which the backup is behind, so that the backup keeps up with any producer.
const BYTES_PER_SECOND: u64 = 32 << 20;
/// After this time a round stops copying, so that the next one can save the metadata.
const COPY_TIME_MAX: Duration = Duration::from_secs(30);
/// The same for a backup that a stop or a deletion waits for, so that its pack is written in time.
const LAST_COPY_TIME: Duration = Duration::from_secs(3);
/// The least time between two rounds after a deletion, a change of topics or a failure. It doubles
/// with each further failure.
const URGENT_INTERVAL: Duration = Duration::from_secs(5);
const BACKOFF_MAX: Duration = Duration::from_secs(60);
/// How often a round also visits the idle partitions, and deletes expired states.
const FULL_INTERVAL: Duration = Duration::from_secs(3_600);

/// What the job knows of the bucket in one tenure.
#[derive(Default)]
struct Known {
    tenure: u64,
    snapshot: Option<Snapshot>,
    /// The saved positions. Without them a round visits all partitions.
    positions: Option<Positions>,
    pruner: Pruner,
}

struct Job {
    core: Rc<Core>,
    storage: Arc<RemoteStorage>,
    interval: Duration,
    /// The image of the last round.
    image: Arc<MetadataImage>,
    /// The value of `kelda.backup.include.all.topics` in the last round.
    has_all_topics: bool,
    known: Known,
    /// The last backup's request and when it began. Further rounds may be needed to finish its copies.
    request: Arc<Request>,
    begun: Option<Instant>,
    /// Whether the next round begins that backup, and whether a round has finished it.
    begins: bool,
    is_unfinished: bool,
    /// A stop or a deletion has asked for that backup, so its rounds follow each other at once.
    hurries: bool,
    /// The last round has served a deletion, and left the other topics to the next.
    has_omitted_topics: bool,
    /// When all partitions were last visited.
    visited: Option<Instant>,
}

pub(super) async fn run(core: Rc<Core>, storage: Arc<RemoteStorage>, interval: Duration) {
    let (image, has_all_topics, known, request, begun, begins, is_unfinished, visited) =
        Default::default();
    let mut job = Job {
        core,
        storage: Arc::clone(&storage),
        interval,
        image,
        has_all_topics,
        known,
        request,
        begun,
        begins,
        is_unfinished,
        hurries: false,
        has_omitted_topics: false,
        visited,
    };
    let (backup, lines) = (&storage.backup, Quiet::new(1, LOG_INTERVAL));
    let (mut last_round, mut failures) = (None, 0_u32);
    while !job.core.shared.is_stopping() {
        if !(job.is_unfinished && job.hurries && failures == 0 && may_write(&job.core)) {
            // A restore ignores segments until the backup has their topic, so it starts with the uploads.
            let tick = if job.is_awaited(monotonic()) { LAST_RETRY_PAUSE } else { TICK };
            let _ = tokio::time::timeout(interval.min(tick), backup.wake.notified()).await;
        }
        let pause = interval.min(URGENT_INTERVAL) * (1 << failures.saturating_sub(1).min(12));
        let (pending, now) =
            (lock(&backup.requests).pending.as_ref().map(Request::is_last), monotonic());
        let is_awaited = pending == Some(true)
            || job.is_awaited(now)
            || failures == 0 && (pending.is_some() || job.is_unfinished && job.hurries);
        if !may_write(&job.core)
            || !(is_awaited || has_passed(pause.min(BACKOFF_MAX), last_round, now))
        {
            continue;
        }
        job.begin_if_due(now);
        let is_urgent = backup.is_urgent.swap(false, Ordering::Acquire);
        if !(is_urgent || failures > 0 || job.has_work()) {
            continue;
        }
        last_round = Some(now);
        match job.round(now).await {
            Ok(()) => failures = 0,
            Err(Error::Cancelled) => failures = failures.max(1),
            Err(error) => {
                failures = if job.is_awaited(now) { 1 } else { failures.saturating_add(1) };
                backup.errors.fetch_add(1, Ordering::Relaxed);
                if let Some(held_back) = lines.line(now) {
                    tracing::warn!(%error, held_back, "failed to back up the cluster: retrying");
                }
            }
        }
    }
}

fn has_passed(time: Duration, since: Option<Instant>, now: Instant) -> bool {
    since.is_none_or(|since| now.saturating_duration_since(since) >= time)
}

impl Job {
    /// Whether a stop or a deletion still waits for the current backup.
    fn is_awaited(&self, now: Instant) -> bool {
        self.request.deadline > Some(now)
            && lock(&self.storage.backup.requests).saved < self.request.ticket
    }

    /// A backup begins on request. It begins by itself while no broker makes cuts.
    fn begin_if_due(&mut self, now: Instant) {
        let (backup, is_awaited) = (&self.storage.backup, self.is_awaited(now));
        let mut requests = lock(&backup.requests);
        backup.is_interrupted.store(false, Ordering::Relaxed);
        // Trims that follow each other must leave rounds for the other topics.
        if std::mem::take(&mut self.has_omitted_topics)
            && backup.age() > self.interval.saturating_mul(2)
        {
            return;
        }
        let is_led = !has_passed(self.interval.saturating_mul(2) + TICK, requests.heard, now);
        let is_due = !is_led && has_passed(self.interval, self.begun, now);
        let own =
            || Request { ticket: self.request.ticket, is_periodic: true, ..Request::default() };
        let Some(mut request) = requests.pending.take().or_else(|| is_due.then(own)) else {
            return;
        };
        if is_awaited {
            request.deadline = request.deadline.max(self.request.deadline);
            request.is_stop |= self.request.is_stop;
            let topics = self.request.deleted.iter();
            request.deleted.extend(topics.filter(|id| self.image.topics().by_id(**id).is_some()));
        }
        // Trims that follow each other must not keep the periodic backup from becoming due.
        request.is_periodic |= backup.age() > self.interval.saturating_mul(2);
        (self.begun, self.begins) = (request.cut.or(Some(now)).max(self.begun), true);
        (self.hurries, self.request) = (request.is_last(), Arc::new(request));
    }

    fn has_work(&self) -> bool {
        self.begins
            || self.is_unfinished
            || self.known.pruner.has_work(&self.core)
            || self.topics_have_changed()
            || self.access_has_changed()
    }

    /// A restore must not bring back a user or an ACL that was removed most of an interval before.
    fn access_has_changed(&self) -> bool {
        let (old, new) = (&self.image, self.core.image());
        old.offset() != new.offset()
            && (old.acls().version() != new.acls().version() || old.scram() != new.scram())
    }

    fn topics_have_changed(&self) -> bool {
        let (old, new) = (&self.image, self.core.image());
        old.offset() != new.offset()
            && (old.topics().partition_count() != new.topics().partition_count()
                || old.topics().deleted().last() != new.topics().deleted().last()
                || old.configs() != new.configs())
    }

    /// Expired objects stay for up to a tenth of the retention.
    fn full_interval(&self) -> Duration {
        match self.storage.backup_retention_ms().unsigned_abs() {
            0 => FULL_INTERVAL,
            ms => Duration::from_millis(ms / 10).min(FULL_INTERVAL),
        }
    }

    async fn round(&mut self, now: Instant) -> Result<(), Error> {
        let (core, storage) = (&Rc::clone(&self.core), &Arc::clone(&self.storage));
        if self.known.tenure != storage.backup.tenure() {
            self.known = Known { tenure: storage.backup.tenure(), ..Known::default() };
        }
        storage.forget_backup_state();
        policy::refresh(core, storage).await?;
        last::save_waiting(core, storage).await?;
        let (owner, time) = (storage.backup.owner().ok_or(Error::Cancelled)?, core.wall_clock());
        let is_full = self.begins && has_passed(self.full_interval(), self.visited, now);
        let (positions, have_changed) = (self.known.positions.take(), self.topics_have_changed());
        let (config, before) = (storage.config(), std::mem::replace(&mut self.image, core.image()));
        let has_all_topics =
            std::mem::replace(&mut self.has_all_topics, config.backup_includes_all_topics);
        let visits_all = positions.is_none()
            || have_changed
            || is_full
            || self.begins && self.request.is_last()
            || has_all_topics != self.has_all_topics
            || kelda_backup::has_format_5(&before) != kelda_backup::has_format_5(&self.image);
        let topics = self.image.topics();
        if positions.is_none() || have_changed {
            let configs = topics.iter().filter_map(|it| self.image.configs().of_topic(it.name()));
            let is_restoring = configs.into_iter().any(|it| it.contains_key(PLAN_CONFIG));
            storage.backup.is_restoring_topic.store(is_restoring, Ordering::Relaxed);
        }
        if positions.is_none()
            || have_changed && before.topics().iter().any(|it| topics.by_id(it.id()).is_none())
        {
            self.record_deletions(&owner, time).await?;
        }
        self.save_metadata(&owner, time).await?;
        let mut positions = match positions {
            Some(known) => known,
            None => Positions::load(storage.store(), core.shared.node_id()).await?,
        };
        let (image, request) = (Arc::clone(&self.image), Arc::clone(&self.request));
        let round = Round { image, config, request, begun: self.begun.unwrap_or(now) };
        self.save_positions(&mut positions, (&round, visits_all), (&owner, time)).await?;
        (self.known.positions, *lock(&storage.backup.surveyed)) = (Some(positions), now);
        if is_full {
            self.visited = Some(now);
        }
        let packer = storage.packer(core).await?;
        let mut copied = Ok(None);
        if self.begins || self.is_unfinished {
            copied = self.copy((&round, &packer), now, is_full).await.map(Some);
        }
        let (objects, interval) = ((&owner, &*packer, &*self.image), self.full_interval());
        let pruned = self.known.pruner.run((core, storage), objects, (now, interval)).await;
        if let Some(time) = copied? {
            *lock(&storage.backup.completed) = time;
        }
        pruned
    }

    async fn record_deletions(&mut self, owner: &Owner, now: Timestamp) -> Result<(), Error> {
        let abandoned = deleted::record(self.storage.store(), owner, &self.image, now).await?;
        if !abandoned.is_empty() {
            let (count, topics) = (abandoned.len(), &abandoned[..abandoned.len().min(100)]);
            tracing::warn!(
                count,
                ?topics,
                "only the abandoned timeline had these topics: their objects will be deleted after kelda.backup.retention.ms or seven days, whichever is longer, unless kelda.retention.paused is set"
            );
        }
        self.known.pruner.note_deletion();
        Ok(())
    }

    /// Returns the time as of which the backup is complete.
    async fn copy(
        &mut self,
        (round, packer): (&Round, &Arc<Packer>),
        now: Instant,
        checks: bool,
    ) -> Result<Instant, Error> {
        let begins = std::mem::take(&mut self.begins);
        self.is_unfinished = true;
        let mut due = Ok(Vec::new());
        if begins && !round.request.is_last() {
            due = packer.take_due(&round.image, self.core.wall_clock()).await;
        }
        let keys: Arc<[_]> = due.as_deref().unwrap_or_default().into();
        let limit = if self.hurries { LAST_COPY_TIME } else { self.interval.min(COPY_TIME_MAX) };
        let backup = &self.storage.backup;
        let behind = backup.age().as_secs() / self.interval.as_secs().max(60);
        let rate = BYTES_PER_SECOND.saturating_mul(behind.max(1));
        backup.rate.set(Some(rate).filter(|_| !self.is_awaited(now)));
        let deadline = now.max(monotonic()) + limit;
        let copies = self.core.shared.placement.cores().map(async |id| {
            let (round, packer, keys) = (round.clone(), Arc::clone(packer), Arc::clone(&keys));
            let copy = move |core: Rc<Core>| async move {
                if checks {
                    logs::request_checks(&core);
                }
                logs::make_due(&core, &keys, false);
                logs::copy(&core, (&round, &packer), (deadline, begins)).await
            };
            self.core.on_core_async(id, copy).await.map_err(|_| Error::Cancelled)?
        });
        let results = join_all(copies).await;
        packer.forget_inherited().await;
        logs::write_pack(&self.core, &self.storage, packer).await?;
        let left = results.into_iter().collect::<Result<Vec<_>, _>>()?;
        due?;
        self.is_unfinished = left.iter().any(|it| it.backlog.is_some());
        if !left.iter().any(|it| it.is_awaited) {
            lock(&self.storage.backup.requests).saved = self.request.ticket;
            self.has_omitted_topics = self.is_unfinished;
            self.request =
                Arc::new(Request { deleted: BTreeSet::new(), ..(*self.request).clone() });
        }
        let missing = left.iter().map(|it| it.gaps.1).sum();
        self.storage.backup.missing_records.store(missing, Ordering::Relaxed);
        Ok(left
            .iter()
            .flat_map(|it| [it.backlog, it.gaps.0])
            .flatten()
            .fold(round.begun, Instant::min))
    }

    async fn save_metadata(&mut self, owner: &Owner, now: Timestamp) -> Result<(), Error> {
        let owner = owner.clone();
        let (shared, image) = (&self.core.shared, Arc::clone(&self.image));
        let (config, tiered) = (Arc::clone(&shared.config), self.storage.config());
        let last = self.known.snapshot.take();
        let encode =
            move || (Snapshot::under(&owner, (&config, &tiered), &image, last.as_ref()), last);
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
        self.known.snapshot.insert(snapshot).save(self.storage.store(), last).await
    }

    async fn save_positions(
        &self,
        positions: &mut Positions,
        (round, visits_all): (&Round, bool),
        (owner, now): (&Owner, Timestamp),
    ) -> Result<(), Error> {
        let (core, last) = (&self.core, *lock(&self.storage.backup.surveyed));
        for id in core.shared.placement.cores() {
            let round = round.clone();
            let survey = move |core: Rc<Core>| async move {
                logs::survey(&core, &round, last, visits_all).await
            };
            let mut changed = core.on_core_async(id, survey).await.map_err(|_| Error::Cancelled)?;
            changed.stamp(owner, now);
            positions.merge(changed);
        }
        self.check_lease()?;
        if !core.shared.controller.image().has_same_content(&self.image) {
            positions.keep_time();
        }
        self.known.snapshot.iter().for_each(|snapshot| positions.follow(snapshot));
        positions.set_retention(Retention::new(self.storage.backup_retention_ms(), now));
        let times = [now, now.max(core.wall_clock())];
        positions.save(self.storage.store(), core.shared.node_id(), &self.image, times).await
    }

    fn check_lease(&self) -> Result<(), Error> {
        may_write(&self.core).then_some(()).ok_or(Error::Cancelled)
    }
}
