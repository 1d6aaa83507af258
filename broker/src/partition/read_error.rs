//! Turns a failed read into an error code, and takes a damaged replica offline.

use std::rc::Rc;

use protocol_compat::ErrorCode;
use protocol_compat::ids::{PartitionIndex, TopicId};
use storage::log::ReadError;

use super::{Partition, Place};
use crate::core::Core;
use crate::partition;

/// Reports an I/O error from a partition's segment. `Ok` means that retention or compaction removed
/// the segment meanwhile, and the caller can repeat its read.
pub(crate) fn report_io(
    core: &Rc<Core>,
    partition: &Rc<Partition>,
    cause: std::io::Error,
) -> Result<(), ErrorCode> {
    let replica = partition.replica.borrow();
    let is_readable = !replica.is_offline() && !replica.log().is_cutting();
    let failure = replica.log().read_failure(cause);
    drop(replica);
    match failure {
        Some(failure) => Err(report(core, partition, &failure.into())),
        None if is_readable => Ok(()),
        None => Err(ErrorCode::NotLeaderOrFollower),
    }
}

/// As [`report_io`], from any core.
pub(crate) async fn report_io_to_owner(
    core: &Rc<Core>,
    topic: TopicId,
    index: PartitionIndex,
    cause: std::io::Error,
) {
    let report = move |core: &Rc<Core>| {
        let place = core.partitions.topic_by_id(topic).map(|topic| topic.place(index));
        if let Some(partition) = place.as_ref().and_then(Place::here) {
            let _ = report_io(core, partition, cause);
        }
    };
    // If the owner is overloaded, the next read of these bytes reports the error.
    let _ = core.on_core(core.owner_of(topic, index), report).await;
}

/// Fails the replica if a read found damage or a failing disk, so that another replica takes over.
/// Returns the error code for the response.
pub(crate) fn report(core: &Rc<Core>, partition: &Rc<Partition>, error: &ReadError) -> ErrorCode {
    let is_offline = partition.replica.borrow().is_offline();
    match error {
        ReadError::Directory(failure) if failure.is_shortage() => {
            if let Some(held_back) = core.shortage_lines.line(core.now()) {
                tracing::warn!(partition = %partition.name(), %error, held_back, "a read failed: no file descriptor is available");
            }
        }
        ReadError::Directory(failure) => {
            if !is_offline && failure.cause.kind() != std::io::ErrorKind::NotFound {
                partition::fail(core, partition, failure);
            }
        }
        ReadError::Corrupt(what) => {
            tracing::error!(partition = %partition.name(), what, "a read found corrupt data");
        }
        ReadError::OutOfRange { .. } | ReadError::Cold(_) => {}
    }
    error.code()
}
