//! Runs something on each of a request's partitions, on the core that owns it.

use std::pin::Pin;
use std::rc::Rc;

use protocol_compat::ErrorCode;
use protocol_compat::ids::{LeaderEpoch, PartitionIndex};

use super::outcome::place_error;
use super::{Partition, Place};
use crate::core::Core;
use crate::runtime::concurrent;

/// What runs on the owner.
pub(crate) type OnPartition<A, R> =
    fn(Rc<Core>, Rc<Partition>, A) -> Pin<Box<dyn Future<Output = Result<R, ErrorCode>>>>;

/// Runs `run` on one partition, wherever it lives.
///
/// # Errors
/// What `run` gives, or why the partition is not led here.
pub(crate) async fn on_partition<A: Send + 'static, R: Send + 'static>(
    core: &Rc<Core>,
    topic: &str,
    index: PartitionIndex,
    argument: A,
    run: OnPartition<A, R>,
) -> Result<R, ErrorCode> {
    on_partition_in(core, topic, (index, None), argument, run).await
}

/// As [`on_partition`], for a client that believes in a leader epoch. `run` checks it where the partition is led.
///
/// # Errors
/// As [`on_partition`].
pub(crate) async fn on_partition_in<A: Send + 'static, R: Send + 'static>(
    core: &Rc<Core>,
    topic: &str,
    (index, believed): (PartitionIndex, Option<LeaderEpoch>),
    argument: A,
    run: OnPartition<A, R>,
) -> Result<R, ErrorCode> {
    on_replica_in(core, topic, (index, believed), false, argument, run).await
}

/// As [`on_partition_in`], and also on a follower if `from_any` is set.
pub(crate) async fn on_replica_in<A: Send + 'static, R: Send + 'static>(
    core: &Rc<Core>,
    topic: &str,
    (index, believed): (PartitionIndex, Option<LeaderEpoch>),
    from_any: bool,
    argument: A,
    run: OnPartition<A, R>,
) -> Result<R, ErrorCode> {
    let select = move |place| match place {
        Place::Online(partition) => Ok(partition),
        Place::Following(partition) if from_any => Ok(partition),
        place => Err(refusal(&place, believed)),
    };
    let topic = core.partitions.topic_by_name(topic).ok_or(ErrorCode::UnknownTopicOrPartition)?;
    match topic.place(index) {
        Place::Remote(owner) => {
            let id = topic.id;
            let result = core
                .on_core_async(owner, move |core| async move {
                    let topic = core
                        .partitions
                        .topic_by_id(id)
                        .ok_or(ErrorCode::UnknownTopicOrPartition)?;
                    let partition = select(topic.place(index))?;
                    run(core, partition, argument).await
                })
                .await;
            result.unwrap_or(Err(ErrorCode::NotLeaderOrFollower))
        }
        place => {
            let partition = select(place)?;
            run(Rc::clone(core), partition, argument).await
        }
    }
}

/// Calls `run` for the partitions of a request's topics, several at a time, so that their cores and
/// the object store work concurrently. The results keep the order of the request.
pub(crate) async fn map_partitions<T, P, R>(
    topics: impl IntoIterator<Item = (T, Vec<P>)>,
    run: impl AsyncFn(&T, P) -> R,
) -> Vec<(T, Vec<R>)> {
    let (topics, partitions): (Vec<_>, Vec<_>) = topics.into_iter().unzip();
    let counts: Vec<_> = partitions.iter().map(Vec::len).collect();
    let all =
        topics.iter().zip(partitions).flat_map(|(topic, it)| std::iter::repeat(topic).zip(it));
    let mut results =
        concurrent::map(all, async |(topic, it)| run(topic, it).await).await.into_iter();
    let results = counts.into_iter().map(|count| results.by_ref().take(count).collect());
    topics.into_iter().zip(results).collect()
}

/// Checks the epoch that a client believes in (KIP-320).
///
/// # Errors
/// FENCED_LEADER_EPOCH for an older one, UNKNOWN_LEADER_EPOCH for one that we have not heard of.
pub(crate) fn check_epoch(
    partition: &Partition,
    believed: Option<LeaderEpoch>,
) -> Result<(), ErrorCode> {
    partition.replica.borrow().check_epoch(believed)
}

/// Why a partition is not served here. A follower that knows another epoch than the client says so first: the client has older
/// metadata, or newer.
pub(crate) fn refusal(place: &Place, believed: Option<LeaderEpoch>) -> ErrorCode {
    let checked = place.here().map_or(Ok(()), |partition| check_epoch(partition, believed));
    checked.err().unwrap_or_else(|| place_error(place))
}
