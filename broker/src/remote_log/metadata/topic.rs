//! Creates and appends to `__remote_log_metadata`, on this broker or on the partition's leader.

use std::rc::Rc;

use bytes::Bytes;
use kelda_config::tiered::TieredConfig;
use kelda_tiered::record::TOPIC;
use protocol_compat::ErrorCode;
use protocol_compat::batch::{BatchBuilder, BatchOptions, NewRecord};
use protocol_compat::ids::{Offset, PartitionIndex};
use protocol_compat::system_topics::REMOTE_LOG_METADATA;
use storage::log::Appended;

use crate::core::Core;
use crate::kraft::auto_create;
use crate::partition::Partition;
use crate::partition::origin::{AppendOrigin, commit_trusted};
use crate::partition_client::{self, COMMIT_TIMEOUT, OnLeader};

const REPLICATION_FACTOR: &str = "rlmm.config.remote.log.metadata.topic.replication.factor";

/// Creates the topic. By default it has three replicas, or as many as there are registered brokers.
pub(super) async fn create(
    core: &Rc<Core>,
    config: &TieredConfig,
    is_explained: &mut bool,
) -> Result<(), ErrorCode> {
    let image = core.image();
    let count = |brokers: usize| i16::try_from(brokers).unwrap_or(i16::MAX);
    let active = count(image.brokers().filter(|broker| broker.is_active()).count());
    let registered = count(image.brokers().count());
    let replicas = config.metadata_replication_factor.unwrap_or_else(|| registered.clamp(1, 3));
    if active < replicas {
        if !std::mem::replace(is_explained, true) {
            tracing::error!(
                "cannot create {TOPIC} with {replicas} replicas on {active} active brokers, so no \
                 segment is uploaded: start more brokers or lower {REPLICATION_FACTOR}"
            );
        }
        return Err(ErrorCode::InvalidReplicationFactor);
    }
    if replicas < 3 && config.metadata_replication_factor.is_none() && !core.config().is_alone {
        tracing::warn!(
            replicas,
            "creating {TOPIC} with fewer than 3 replicas: no more brokers are registered"
        );
    }
    let min_isr = config.metadata_min_isr.unwrap_or(if replicas < 3 { 1 } else { 2 });
    let configs = [
        ("retention.ms", config.metadata_retention_ms.to_string()),
        ("min.insync.replicas", min_isr.min(replicas).to_string()),
    ];
    let shape = (config.metadata_partitions, replicas);
    auto_create::create_with(core, &REMOTE_LOG_METADATA, shape, &configs).await
}

/// Commits one batch, and returns the offset of its last record.
pub(super) async fn append(
    core: &Rc<Core>,
    index: PartitionIndex,
    values: &[Bytes],
) -> Result<Offset, ErrorCode> {
    let (mut batch, timestamp) = (BatchBuilder::new(BatchOptions::default()), core.wall_clock());
    for value in values {
        let record = NewRecord { timestamp, value: Some(value), ..NewRecord::default() };
        batch.push(record).map_err(|error| error.code)?;
    }
    let batch = batch.build().map_err(|error| error.code)?;
    let first =
        partition_client::append(core, (TOPIC, index), batch, append_here, COMMIT_TIMEOUT).await?;
    Ok(Offset(first.0.saturating_add(values.len() as i64 - 1)))
}

fn append_here(core: Rc<Core>, partition: Rc<Partition>, batch: Bytes) -> OnLeader<Appended> {
    Box::pin(commit_trusted(core, partition, AppendOrigin::Internal, batch))
}
