//! Finds the records in the bucket that a replica needs before it goes online.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use kelda_backup::Error;
use kelda_backup::restore::topic::{self, FINISHED, PLAN_CONFIG};
use kelda_backup::restore::{Downloads, Fill, State};
use kelda_tiered::TopicIdPartition;
use protocol_compat::ids::{LeaderEpoch, PartitionIndex};
use storage::mutation::Safeguard;
use tokio::sync::{Mutex, Semaphore, SemaphorePermit};

use super::{RemoteStorage, metadata};
use crate::core::Core;
use crate::partition::Topic;
use crate::runtime::clock::monotonic;
use crate::runtime::tasks;

const CONCURRENT: usize = 4;
/// The replicas of a replaced disk share one reading of the positions for this long.
const STATE_LIFETIME: Duration = Duration::from_secs(60);

#[derive(Debug)]
pub(super) struct Refills {
    turns: Semaphore,
    downloads: Downloads,
    state: Mutex<Option<(Arc<State>, Instant)>>,
}

impl Default for Refills {
    fn default() -> Self {
        let (downloads, state) = Default::default();
        Self { turns: Semaphore::new(CONCURRENT), downloads, state }
    }
}

fn plan_id(core: &Core, topic: &Topic) -> Option<String> {
    Some(core.image().configs().of_topic(&topic.name)?.get(PLAN_CONFIG)?.to_string())
}

impl RemoteStorage {
    /// Whether the bucket may have records for a replica. `has_lost_log` says that the replica's
    /// disk was replaced, and that no other replica has its records.
    pub(crate) fn may_have_records(&self, core: &Core, topic: &Topic, has_lost_log: bool) -> bool {
        let is_copied = || {
            let image = core.image();
            // The broker may not have read the policy yet, which can include any topic.
            let mut config = (*self.config()).clone();
            config.backup_includes_all_topics |= !self.backup.has_lease();
            let defaults = self.defaults(core, &image).under(&config);
            config.backup_interval.is_some() && defaults.is_copied(image.configs(), &topic.name)
        };
        plan_id(core, topic).is_some()
            || has_lost_log
                && (topic.tiered.get().is_enabled || is_copied())
                && !Safeguard::Refill.is_disabled()
    }

    /// Limits the replicas that download at the same time.
    pub(crate) async fn refill_turn(&self) -> Option<SemaphorePermit<'_>> {
        tasks::idle(self.refills.turns.acquire()).await.ok()
    }

    pub(crate) fn refill_downloads(&self) -> &Downloads {
        &self.refills.downloads
    }

    /// Those records. `epoch` is the partition's leader epoch.
    pub(crate) async fn find_records(
        &self,
        core: &Rc<Core>,
        topic: &Topic,
        (index, epoch): (PartitionIndex, LeaderEpoch),
        has_lost_log: bool,
    ) -> Result<Option<Fill>, Error> {
        if let Some(id) = plan_id(core, topic) {
            let fill =
                topic::open(self.store(), &id, (&topic.name, index), core.wall_clock()).await?;
            if fill.is_some() {
                return Ok(fill);
            }
            tracing::warn!(topic = %topic.name, "the bucket lacks the plan that {PLAN_CONFIG} names: set that config to {FINISHED}");
        }
        if !has_lost_log {
            return Ok(None);
        }
        let name = TopicIdPartition::new(Arc::clone(&topic.name), topic.id, index);
        let mut segments = None;
        if topic.tiered.get().is_enabled {
            let failed = |error: super::error::Error| Error::Failed(error.to_string());
            metadata::sync(core, self, &name).await.map_err(failed)?;
            let catalog = metadata::catalog(core, self, &name).map_err(failed)?;
            segments = Some(BTreeSet::from_iter(catalog.finished().map(|it| it.id)));
        }
        self.backup_state(core).await?.refill(&name, epoch, segments.as_ref()).await.map(Some)
    }

    /// Frees the state of the backup once no replica needs it.
    pub(super) fn forget_backup_state(&self) {
        if let Ok(mut known) = self.refills.state.try_lock() {
            known.take_if(|(_, read)| monotonic() - *read > STATE_LIFETIME);
        }
    }

    async fn backup_state(&self, core: &Core) -> Result<Arc<State>, Error> {
        let mut known = self.refills.state.lock().await;
        known.take_if(|(_, read)| monotonic() - *read > STATE_LIFETIME);
        if let Some((state, _)) = &*known {
            return Ok(Arc::clone(state));
        }
        let state = Arc::new(State::newest(self.store(), core.wall_clock()).await?);
        Ok(Arc::clone(&known.insert((state, monotonic())).0))
    }
}
