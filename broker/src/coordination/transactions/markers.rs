//! The markers that end a producer's transaction in each partition that it wrote to.

use std::collections::VecDeque;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;

use kelda_coordinator::marker::Marker;
use kelda_coordinator::topics::{OFFSETS_TOPIC, TRANSACTION_TOPIC};
use kelda_coordinator::txn::Markers;
use kelda_coordinator::txn::transaction::RAISES_EPOCHS;
use protocol_compat::ErrorCode;
use protocol_compat::ids::PartitionIndex;
use tokio::task::{JoinHandle, JoinSet};

use super::remote::{WRITE_MARKERS, by_leader, write_markers};
use crate::coordination::cuts::Serial;
use crate::coordination::host;
use crate::core::Core;
use crate::partition::each_partition::on_partition;
use crate::partition::origin::{AppendOrigin, commit_trusted};
use crate::partition::{Partition, Place};
use crate::runtime::tasks::{self, Task};

/// Most markers of one transaction or request that are under way.
const AT_ONCE: usize = 256;

/// Writes the markers of a transaction whose coordinator is on this core, and gives back those that must be tried again.
pub(crate) async fn write_all(
    core: &Rc<Core>,
    shard: PartitionIndex,
    mut markers: Markers,
) -> Markers {
    let topic = core.partitions.topic_by_name(TRANSACTION_TOPIC);
    let Some(Place::Online(coordinator)) = topic.map(|topic| topic.place(shard)) else {
        return markers;
    };
    let marker = Marker {
        producer_id: markers.producer.id,
        producer_epoch: markers.producer.epoch,
        coordinator_epoch: coordinator.replica.borrow().leader_epoch().0,
        commit: markers.commit,
        transaction_version: markers.client_version,
    };
    drop(coordinator);
    let serial = core.cuts.number(core, shard, &marker);
    let places: Vec<_> = markers
        .partitions
        .iter()
        .flat_map(|(topic, indexes)| indexes.iter().map(|index| (Arc::clone(topic), *index)))
        .collect();
    let (own, others) = by_leader(core, &places);
    let mut elsewhere = JoinSet::new();
    for (leader, places) in others {
        tasks::spawn_in(
            &mut elsewhere,
            Task::Step,
            write_markers(Rc::clone(core), leader, (marker, serial), places),
        );
    }
    let asked = own.iter().map(|(topic, index)| (Arc::clone(topic), *index, marker));
    let codes = write_each(core, asked, serial).await;
    let elsewhere = elsewhere.join_all().await.into_iter().flatten();
    let mut failed = None;
    for ((topic, index), code) in own.into_iter().zip(codes).chain(elsewhere) {
        if code == ErrorCode::ClusterAuthorizationFailed {
            if let Some(suppressed) = core.closed_lines.line(core.now()) {
                tracing::warn!(%topic, %index, suppressed, "a transaction marker was denied: this broker needs CLUSTER_ACTION");
            }
        } else if code != ErrorCode::None {
            tracing::debug!(transactional_id = %markers.id, %topic, %index, code = code.name(), "failed to write transaction marker");
        }
        markers.told(&topic, index, code);
        if markers.partitions.get(&topic).is_some_and(|pending| pending.contains(&index)) {
            failed.get_or_insert((topic, index, code));
        }
    }
    if markers.partitions.is_empty() {
        core.cuts.complete(shard, &marker, serial);
    }
    if let Some((topic, index, code)) = failed {
        let peer = format!("the leader of {topic}-{index}");
        let cause = format!("{}; transaction {} cannot complete", code.name(), markers.id);
        core.shared.peers().rejected(&peer, WRITE_MARKERS.0, &cause);
    }
    markers
}

/// Writes markers of the transaction `serial` concurrently, and returns their results in order.
pub(crate) async fn write_each(
    core: &Rc<Core>,
    markers: impl Iterator<Item = (Arc<str>, PartitionIndex, Marker)>,
    serial: Serial,
) -> Vec<ErrorCode> {
    async fn outcome(task: JoinHandle<Result<(), ErrorCode>>) -> ErrorCode {
        match task.await {
            Ok(written) => written.err().unwrap_or(ErrorCode::None),
            Err(_) => ErrorCode::UnknownServerError,
        }
    }
    let mut codes = Vec::new();
    let mut under_way = VecDeque::new();
    for (topic, index, marker) in markers {
        if under_way.len() == AT_ONCE
            && let Some(first) = under_way.pop_front()
        {
            codes.push(outcome(first).await);
        }
        let core = Rc::clone(core);
        let write = async move { write(&core, &topic, index, (marker, serial)).await };
        under_way.push_back(tasks::spawn(Task::Step, write));
    }
    for task in under_way {
        codes.push(outcome(task).await);
    }
    codes
}

/// Writes a marker to a partition, wherever it lives; returns once it is committed.
///
/// # Errors
/// The partition is not led here, or knows of a later producer or coordinator.
async fn write(
    core: &Rc<Core>,
    topic: &str,
    index: PartitionIndex,
    marker: (Marker, Serial),
) -> Result<(), ErrorCode> {
    on_partition(core, topic, index, marker, write_here).await
}

/// The error for a late marker. A marker that raises the epoch cannot be for a transaction that is
/// open in the marker's own epoch, which `is_open` says.
pub(crate) fn refusal(is_open: bool, marker: &Marker) -> Option<ErrorCode> {
    // The last epoch cannot be raised. Earlier releases and Kafka have given it to producers.
    let raises = marker.transaction_version >= RAISES_EPOCHS && marker.producer_epoch.0 < i16::MAX;
    (raises && is_open).then_some(ErrorCode::InvalidProducerEpoch)
}

fn write_here(
    core: Rc<Core>,
    partition: Rc<Partition>,
    (marker, serial): (Marker, Serial),
) -> Pin<Box<dyn Future<Output = Result<(), ErrorCode>>>> {
    Box::pin(async move {
        core.entrances.ended(marker.producer_id);
        let is_open = partition.is_in_transaction(marker.producer_id, marker.producer_epoch);
        if let Some(code) = refusal(is_open, &marker) {
            return Err(code);
        }
        let commit = core.cuts.marker_arrives(&partition, &marker, serial);
        let result = if &*partition.topic.name == OFFSETS_TOPIC {
            host::end_transaction(&core, partition.index, marker).await
        } else {
            let batch = marker.batch(core.wall_clock());
            commit_trusted(Rc::clone(&core), partition, AppendOrigin::Marker, batch).await.map(drop)
        };
        // A marker whose write has failed may be in the log all the same.
        commit.into_iter().for_each(|commit| core.cuts.marker_ends(&commit));
        result
    })
}
