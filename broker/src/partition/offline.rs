//! Replicas that are offline: reports them to the controller, and schedules their reopening.
//!
//! ```text
//!   damaged ─► assigned to LOST ─► another replica leads ─► repair ─► first Fetch
//!           ─► assigned to its directory again ─► catches up ─► joins the ISR
//! ```
//!
//! The files stay untouched until the metadata shows that nothing relies on them, so a crash at
//! any step cannot turn a shortened log into an eligible one.

use std::rc::Rc;
use std::sync::Arc;

use controller::image::PartitionImage;
use controller::image::topics::{DIRECTORY_LOST, DIRECTORY_WITHDRAWN, is_directory};
use protocol_compat::hot::replication::Place as Key;
use protocol_compat::ids::{DirectoryId, PartitionIndex};
use storage::log::DirectoryFailed;

use super::{Partition, Place, Topic, place};
use crate::core::Core;
use crate::health::replicas::{Cause, Offline};
use crate::kraft::assignments;
use crate::log_dirs::space::Urgency;
use crate::replica::eligibility;
use crate::runtime::tasks::{self, Task};

/// The error of a log whose job panicked.
pub(crate) fn panicked() -> DirectoryFailed {
    DirectoryFailed {
        attempt: "a job of the log".to_owned(),
        cause: Arc::new(std::io::Error::other(tasks::Failed)),
    }
}

pub(super) fn is_panic(error: &DirectoryFailed) -> bool {
    error.cause.get_ref().is_some_and(|cause| cause.is::<tasks::Failed>())
}

fn cause_of(error: &DirectoryFailed) -> Cause {
    match error.damage() {
        Some(damage) => Cause::Damaged(damage.expected_end),
        None if error.is_shortage() => Cause::Shortage,
        None if error.is_disk_full() => Cause::NoSpace,
        None if is_panic(error) => Cause::Panic,
        None => Cause::Unavailable,
    }
}

/// Handles the storage error that took an open replica offline.
pub(crate) fn failed(core: &Rc<Core>, partition: &Partition, error: &DirectoryFailed) {
    let (topic, index, directory) = (&partition.topic, partition.index, partition.directory);
    core.shared.directories.closed(directory);
    if core.shared.directories.failure(directory).is_some() {
        return set(core, topic, index, (Some(directory), Cause::Unavailable), error.to_string());
    }
    let mut cause = cause_of(error);
    if let Some(damage) = error.damage() {
        let mut damage = damage.clone();
        damage.expected_end = Some(partition.replica.borrow().log().written());
        cause = Cause::Damaged(damage.expected_end);
        let (core, key) = (Rc::clone(core), (topic.id, index));
        tasks::spawn(Task::Step, async move {
            // The directory must not pass to another topic of this name meanwhile.
            let _still = core.updates.hold().await;
            let Some(offline) = core.shared.replicas.offline(key) else { return };
            let directories = Arc::clone(&core.shared.directories);
            let mark = move || directories.mark_damaged(directory, &offline.name, &damage);
            if let Ok(Err(error)) = core.shared.pool.call(mark).await {
                core.shared.directory_failed(directory, &error);
            }
        });
    }
    set(core, topic, index, (Some(directory), cause), error.to_string());
    escalate(core, directory, error);
}

/// Handles the storage error that kept a replica from opening.
pub(super) fn open_failed(
    core: &Rc<Core>,
    topic: &Rc<Topic>,
    index: PartitionIndex,
    (directory, error): (DirectoryId, &DirectoryFailed),
) {
    set(core, topic, index, (Some(directory), cause_of(error)), error.to_string());
    escalate(core, directory, error);
}

/// Fails the whole log directory, unless the error concerns one replica.
fn escalate(core: &Core, directory: DirectoryId, error: &DirectoryFailed) {
    let is_contained = match cause_of(error) {
        Cause::Shortage | Cause::Panic => true,
        Cause::NoSpace => {
            return core.shared.directories.note_full(directory, error, Urgency::Append);
        }
        // Without assignments the controller cannot take a single replica offline.
        Cause::Damaged(_) => assignments::are_supported(&core.image()),
        Cause::Unavailable | Cause::Restoring => false,
    };
    if !is_contained {
        core.shared.take_directory_offline(directory, error);
    }
}

/// Records that a replica is offline, and schedules its next attempt.
pub(super) fn set(
    core: &Rc<Core>,
    topic: &Rc<Topic>,
    index: PartitionIndex,
    (directory, cause): (Option<DirectoryId>, Cause),
    reason: String,
) {
    let (key, name) = ((topic.id, index), topic.partition_name(index));
    topic.set_place(index, Place::Offline);
    let offline = Offline { name: name.clone(), directory, cause, reason: reason.clone() };
    let is_repeated = core.shared.replicas.set_offline(key, offline) == Some(cause);
    // The failure of a log directory is logged once, not for each of its replicas.
    let is_logged = directory.is_some_and(|id| core.shared.directories.failure(id).is_some());
    if cause == Cause::Restoring {
        tracing::info!(partition = %name, "replica is offline: {reason}");
    } else if !is_repeated && !is_logged {
        let advice = match cause {
            Cause::Shortage => ": raise the limit on open files (ulimit -n)",
            Cause::NoSpace => ": it returns once the disk has space",
            Cause::Damaged(_) | Cause::Unavailable | Cause::Restoring | Cause::Panic => "",
        };
        tracing::error!(partition = %name, error = %reason, "replica went offline{advice}");
    }
    let metadata = core.image();
    let Some(image) = metadata.topics().partition(topic.id, index) else { return };
    let me = core.shared.node_id();
    let assignment = match cause {
        Cause::Damaged(_) => Some(DIRECTORY_LOST),
        Cause::Restoring => None,
        Cause::Shortage | Cause::NoSpace | Cause::Panic => {
            (is_repeated && image.isr.contains(&me) && topic.can_spare(me, &metadata, image))
                .then_some(DIRECTORY_WITHDRAWN)
        }
        // A withdrawn replica whose files are gone is not intact any more.
        Cause::Unavailable if eligibility::is_withdrawn(me, image) => {
            directory.or(Some(DIRECTORY_LOST))
        }
        // The controller takes an unassigned replica for one that is online.
        Cause::Unavailable if image.directory(me).is_some_and(is_directory) => None,
        Cause::Unavailable => directory.filter(|_| !eligibility::is_lost(me, image)),
    };
    if let Some(assignment) = assignment {
        core.shared.assignments.queue(&metadata, key, assignment);
    }
    report(core, key, image);
    if cause != Cause::Unavailable {
        place::open_later(core, topic, index, directory);
    }
}

/// Brings the controller's view of an offline replica up to date.
pub(super) fn report(core: &Core, key: Key, image: &PartitionImage) {
    let mut report = None;
    if let Some(Cause::Damaged(end)) = core.shared.replicas.offline(key).map(|it| it.cause) {
        if !eligibility::is_lost(core.shared.node_id(), image) {
            core.shared.assignments.queue(&core.image(), key, DIRECTORY_LOST);
        }
        let end = end.filter(|_| eligibility::needs_report(image));
        report = end.map(|end| eligibility::report_damage(image, end));
    }
    core.shared.replicas.report(key, report);
}

/// Whether an offline replica may be repaired, if it is damaged, and opened now.
pub(super) fn may_reopen(core: &Core, key: Key, image: &PartitionImage) -> bool {
    if !core.partitions.release_failed(key) {
        return false;
    }
    let me = core.shared.node_id();
    let offline = core.shared.replicas.offline(key);
    let is_lost = eligibility::is_lost(me, image) && !core.shared.assignments.is_pending(key);
    !matches!(offline, Some(Offline { directory: Some(_), cause: Cause::Damaged(_), .. }))
        || (is_lost && eligibility::may_replicate_again(me, image))
}
