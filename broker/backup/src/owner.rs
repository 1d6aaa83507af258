//! One writer to a prefix.
//!
//! A conditional put creates each generation of the owner object, and the highest one counts. A broker
//! writes its lease and then checks the generation. A restore takes the next generation only after
//! all leases have stayed unchanged for their duration.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use controller::MetadataImage;
use kelda_objects::Store;
use protocol_compat::ids::{BrokerId, Uuid};
use protocol_compat::wire::structures;
use tokio::time::Instant;

use crate::{Error, format, metadata};

/// The longest lease that a broker may take.
pub const LEASE_MAX: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

structures! {
    /// The content of an owner object.
    pub(crate) struct Claim {
        generation: i32,
        cluster_id: String,
        /// One of the cluster's [`tokens`].
        token: Uuid,
        is_restore: bool,
    }

    struct Lease {
        duration_ms: i64,
        /// Makes each renewal differ from the last.
        nonce: Uuid,
    }
}

/// What tells a cluster from one that was formatted with the same id. Kafka's controllers assign no
/// quorum id, so the id of the metadata topic serves during a migration.
fn tokens(image: &MetadataImage) -> impl Iterator<Item = Uuid> {
    let topic = image.topics().by_name(kelda_tiered::record::TOPIC).map(|it| it.id().0);
    controller::restore::quorum_id(image).into_iter().chain(topic)
}

pub(crate) fn key(store: &Store, generation: i32) -> String {
    format::key(store, &format!("owners/{generation:010}"))
}

/// The generations of the owner objects, ascending.
pub(crate) async fn generations(store: &Store) -> Result<Vec<i32>, Error> {
    let objects = store.list(&format::key(store, "owners/")).await?;
    Ok(objects.iter().filter_map(|it| it.key.rsplit('/').next()?.parse().ok()).collect())
}

/// Fails unless the store has one of the cluster's `segments`, or the operator has declared it new.
/// Uploads to another place than the other segments would make all replicas delete their copies.
async fn check_place(store: &Store, segments: &[String]) -> Result<(), Error> {
    let Some(first) = segments.first() else { return Ok(()) };
    for key in segments.iter().chain([&format::key(store, "new-store")]) {
        if store.exists(key).await? {
            return Ok(());
        }
    }
    Err(Error::Failed(format!(
        "the store lacks the cluster's remote segments, such as {first}: check its settings and \
         its mount, or see \"One cluster to a prefix\" in docs/backup.md"
    )))
}

/// This cluster's ownership of its prefix.
#[derive(Clone, Debug)]
pub struct Owner(pub(crate) Claim);

impl Owner {
    /// Claims an unused prefix, or confirms an earlier claim. `None` until the cluster has a token.
    ///
    /// `segments` gives the keys of a few objects that the cluster has uploaded, if there are any.
    ///
    /// # Errors
    /// [`Error::Foreign`], or the owner object cannot be read or written.
    pub async fn claim(
        store: &Store,
        cluster_id: &str,
        image: &MetadataImage,
        segments: impl Future<Output = Result<Vec<String>, Error>>,
    ) -> Result<Option<Self>, Error> {
        let Some(token) = tokens(image).next() else { return Ok(None) };
        let check = |claim: Claim| {
            let is_own =
                claim.cluster_id == cluster_id && tokens(image).any(|it| it == claim.token);
            if is_own { Ok(claim) } else { Err(Error::Foreign(claim.cluster_id)) }
        };
        let claim = match generations(store).await?.pop() {
            Some(generation) => format::get(store, &key(store, generation)).await?,
            None => {
                // The loss of the owner object must not let a new cluster replace the backup.
                let claim = match metadata::newest(store, &mut Vec::new()).await? {
                    Some((_, backup)) => check(backup.owner)?,
                    None => {
                        check_place(store, &segments.await?).await?;
                        Claim {
                            generation: 1,
                            cluster_id: cluster_id.into(),
                            token,
                            is_restore: false,
                        }
                    }
                };
                format::create(store, &key(store, claim.generation), claim).await?
            }
        };
        Ok(Some(Self(check(claim)?)))
    }

    /// Returns whether the broker may write for `duration`, counted from before the call.
    ///
    /// # Errors
    /// A request failed.
    pub async fn renew(
        &self,
        store: &Store,
        broker: BrokerId,
        duration: Duration,
    ) -> Result<bool, Error> {
        let generation = self.0.generation;
        let duration_ms = i64::try_from(duration.as_millis()).unwrap_or(i64::MAX);
        let lease = format::key(store, &format!("leases/{generation:010}-{broker}"));
        format::put(store, &lease, &Lease { duration_ms, nonce: Uuid::new_v4() }).await?;
        self.is_current(store).await
    }

    /// Whether the store names this owner.
    ///
    /// # Errors
    /// A request failed.
    pub async fn is_current(&self, store: &Store) -> Result<bool, Error> {
        let generation = self.0.generation;
        Ok(generations(store).await?.pop() == Some(generation)
            && format::get::<Claim>(store, &key(store, generation)).await? == self.0)
    }

    /// Deletes the leases of earlier owners, and the plan from which this cluster was restored.
    ///
    /// # Errors
    /// A request failed.
    pub async fn prune(&self, store: &Store) -> Result<(), Error> {
        if !self.0.is_restore {
            return Ok(());
        }
        let leases = store.list(&format::key(store, "leases/")).await?.into_iter().map(|it| it.key);
        let old =
            leases.filter(|key| format::numbers(key).is_some_and(|it| it.0 < self.0.generation));
        store.delete(&Vec::from_iter(old)).await?;
        format::delete_large(store, &self.0.plan_key(store)).await
    }
}

impl Claim {
    pub(crate) fn plan_key(&self, store: &Store) -> String {
        format::key(store, &format!("plans/{}", self.token))
    }
}

/// The content of every lease.
#[derive(PartialEq, Eq, Debug)]
pub(crate) struct Leases(BTreeMap<String, Bytes>);

impl Leases {
    pub(crate) async fn read(store: &Store) -> Result<Self, Error> {
        let mut leases = BTreeMap::new();
        for object in store.list(&format::key(store, "leases/")).await? {
            let content = store.get(&object.key, None).await?;
            leases.insert(object.key, content);
        }
        Ok(Self(leases))
    }

    /// The highest generation whose brokers have run.
    pub(crate) fn generation(&self) -> Option<i32> {
        self.0.keys().filter_map(|key| Some(format::numbers(key)?.0)).max()
    }

    /// The time for which the leases must stay unchanged. Their age proves nothing, because the
    /// clocks of the store and of this host may disagree.
    pub(crate) fn duration(&self) -> Duration {
        let durations =
            self.0.iter().map(|(key, content)| match format::decode::<Lease>(key, content) {
                Ok(lease) => Duration::from_millis(lease.duration_ms.unsigned_abs()).min(LEASE_MAX),
                Err(_) => LEASE_MAX,
            });
        durations.max().unwrap_or_default()
    }

    /// Fails as soon as a lease is renewed within `duration`.
    pub(crate) async fn watch(&self, store: &Store, duration: Duration) -> Result<(), Error> {
        let end = Instant::now() + duration;
        loop {
            let is_last = Instant::now() >= end;
            let current = Self::read(store).await?;
            if let Some((key, _)) = current.0.iter().find(|(key, it)| self.0.get(*key) != Some(it))
            {
                return Err(Error::Failed(format!(
                    "a live cluster owns {store}: a broker has just renewed {key}. To add this node \
                     to that cluster, start it with empty log directories"
                )));
            }
            if is_last {
                return Ok(());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}
