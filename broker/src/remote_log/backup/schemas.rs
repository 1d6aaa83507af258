//! Backs schemas up before the records that may name them.
//!
//! The leader of the schemas copies them as soon as they change, and every upload waits for that.

use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use kelda_backup::{Error, copy};
use protocol_compat::ids::{LeaderEpoch, Offset, PartitionIndex, TopicId};
use protocol_compat::system_topics;
use storage::mutation::Safeguard;
use tokio::time::{sleep, timeout};

use super::backlog::Key;
use super::logs;
use crate::core::Core;
use crate::net::peer::PeerPartition;
use crate::partition_client;
use crate::remote_log::{RemoteStorage, may_write};
use crate::runtime::backoff::Backoff;
use crate::runtime::clock::monotonic;
use crate::runtime::tasks;

const TOPIC: &str = system_topics::SCHEMAS.name;
const INDEX: PartitionIndex = PartitionIndex(0);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Uploads wait this long for the schemas, and then go on without them for a while. The plan of a
/// restore reports the older backup.
const WAIT_MAX: Duration = Duration::from_secs(20);
const WAIVER: Duration = Duration::from_secs(60);

/// An end offset of the schemas. It compares only with those of its leader epoch, because another
/// leader or timeline may have other records at the same offsets.
type End = ((TopicId, LeaderEpoch), Offset);

/// What a broker knows of the schemas in the bucket.
#[derive(Debug, Default)]
pub(super) struct Stored {
    end: Option<End>,
    waived_until: Option<Instant>,
}

/// The partition of the schemas, if the backup has one.
pub(super) fn key(core: &Core) -> Option<Key> {
    let image = core.image();
    Some((image.topics().by_name(TOPIC)?.id(), INDEX))
}

fn is_copied(core: &Core) -> bool {
    let image = core.image();
    let defaults = core.shared.remote_storage.as_ref().map(|it| it.defaults(core, &image));
    defaults.is_some_and(|it| it.is_copied(image.configs(), TOPIC))
        && !Safeguard::SchemasFirst.is_disabled()
}

/// Runs on the first core. A step sends no request while the log is unchanged.
pub(super) async fn copy_promptly(core: Rc<Core>) {
    let mut backoff = Backoff::default();
    while !core.shared.is_stopping() {
        sleep(POLL_INTERVAL).await;
        let Ok((leader, PeerPartition { topic_id: topic, .. })) =
            partition_client::leader(&core, (TOPIC, INDEX))
        else {
            continue;
        };
        if leader != core.shared.node_id() || !may_write(&core) || !is_copied(&core) {
            continue;
        }
        let step = move |core| async move { logs::step_schemas(&core, (topic, INDEX)).await };
        match core.on_core_async(core.owner_of(topic, INDEX), step).await {
            Ok(Ok(_)) => backoff = Backoff::default(),
            // The periodic backup reports the failure.
            _ => backoff.pause().await,
        }
    }
}

/// Waits until the bucket has every schema that was registered before the call.
pub(in crate::remote_log) async fn await_stored(core: &Rc<Core>, storage: &Arc<RemoteStorage>) {
    if storage.config().backup_interval.is_none() || key(core).is_none() {
        return;
    }
    let mut stored = tasks::idle(storage.backup.schemas.lock()).await;
    if stored.waived_until > Some(monotonic()) {
        return;
    }
    let wait = async {
        let mut target = None;
        while !check(core, storage, &mut target, &mut stored.end).await.unwrap_or(false) {
            sleep(POLL_INTERVAL).await;
        }
    };
    if timeout(WAIT_MAX, wait).await.is_err() {
        stored.waived_until = Some(monotonic() + WAIVER);
        tracing::warn!(
            "the backup of {TOPIC} is behind: uploading records whose schemas it may lack"
        );
    }
}

async fn check(
    core: &Rc<Core>,
    storage: &RemoteStorage,
    target: &mut Option<End>,
    known: &mut Option<End>,
) -> Result<bool, Error> {
    if target.is_none() {
        *target = high_watermark(core).await;
    }
    let (term, end) = target.ok_or(Error::Cancelled)?;
    let covers = |it: &Option<End>| it.is_some_and(|it| it.0 == term && it.1 >= end);
    if end.0 == 0 || covers(known) || !is_copied(core) {
        return Ok(true);
    }
    let owner = storage.backup.owner().ok_or(Error::Cancelled)?;
    let stored = copy::end_offset(storage.store(), (term.0, INDEX), &owner).await?;
    // After an unclean election, the copy's records above the high watermark are not the log's.
    *known = Some((term, stored.min(end)));
    Ok(covers(known))
}

async fn high_watermark(core: &Rc<Core>) -> Option<End> {
    let (leader, partition) = partition_client::leader(core, (TOPIC, INDEX)).ok()?;
    let topic = partition.topic_id;
    let end = if leader == core.shared.node_id() {
        let read = move |core: Rc<Core>| async move {
            let partition = logs::open_partition(&core, (topic, INDEX))?;
            Some(partition.replica.borrow().log().high_watermark())
        };
        core.on_core_async(core.owner_of(topic, INDEX), read).await.ok()?
    } else {
        partition_client::high_watermark_on(core, leader, &partition).await.ok()
    };
    Some(((topic, partition.leader_epoch), end?))
}
