//! Writes one node's part of a plan to its log directories.
//!
//! Each log is a fixed sequence of batches. After an interruption it is recovered as after a crash,
//! and continues from its end.

use std::sync::Arc;

use bytes::Bytes;
use controller::MetadataImage;
use controller::bootstrap::BootstrapConfig;
use kelda_config::TopicConfig;
use kelda_tiered::EpochEntry;
use protocol_compat::batch::produce::CheckedBatch;
use protocol_compat::batch::{BatchHeader, BatchIter, PREFIX_BYTES};
use protocol_compat::ids::{TopicPartition, Uuid};
use storage::dirs::LogDir;
use storage::disk::plain::PlainFs;
use storage::format::producer_snapshot;
use storage::log::{Log, LogConfig, RemotePart};

use super::plan::{LogPlan, Plan};
use super::{Event, Restore, cluster};
use crate::{Error, copy, format};

impl Restore<'_> {
    pub(super) async fn write(&self, plan: &Plan, node: &BootstrapConfig) -> Result<(), Error> {
        let records = cluster::decode(&plan.records)?;
        let image = cluster::apply(MetadataImage::default(), &records)?;
        let node =
            BootstrapConfig { cluster_id: Some(plan.owner.cluster_id.clone()), ..node.clone() };
        let identity = controller::restore::begin(&node, &PlainFs, format::encode(plan))
            .map_err(Error::failed)?;
        if let Some((_, reason)) = identity.unreadable.first() {
            return Err(Error::failed(reason));
        }
        let directories = identity.directories.into_iter().filter(|_| self.config.roles.broker);
        let directories = directories.map(|(path, id)| LogDir::open(Arc::new(PlainFs), path, id));
        let directories = directories.collect::<Result<Vec<_>, _>>().map_err(Error::failed)?;

        let is_own = |log: &&LogPlan| {
            let partition = image.topics().partition(log.topic_id, log.index);
            partition.is_some_and(|it| it.replicas.contains(&node.node_id))
                && (log.end.0 > 0 || !log.tail.is_empty())
        };
        let own: Vec<_> = plan.logs.iter().filter(is_own).collect();
        for (at, (log, next)) in own.iter().zip(directories.iter().cycle()).enumerate() {
            let Some(topic) = image.topics().by_id(log.topic_id) else { continue };
            let name = TopicPartition { topic: topic.name().clone(), partition: log.index };
            let directory =
                directories.iter().find(|it| it.holds(&name, log.topic_id)).unwrap_or(next);
            let config = TopicConfig::effective(self.config, image.configs(), &name.topic).log;
            let config = LogConfig { producer_id_expiration_ms: i64::MAX, ..config };
            let opened = directory.open_log(&name, log.topic_id, config, Uuid::new_v4(), self.now);
            let (mut opened, _) = opened.map_err(Error::failed)?;
            self.fill(&mut opened, log, plan).await?;
            directory.close_log(&name, opened).map_err(Error::failed)?;
            (self.observer)(Event::Progress("restored", at + 1, own.len()));
        }
        for directory in directories {
            directory.close(cluster::BROKER_EPOCH).map_err(Error::failed)?;
        }
        let (end, is_controller) = ((plan.offset, plan.epoch), self.config.roles.controller);
        controller::restore::finish(
            &node,
            is_controller,
            &PlainFs,
            (plan.owner.token, records),
            end,
        )
        .map_err(Error::failed)
    }

    async fn fill(&self, log: &mut Log, source: &LogPlan, plan: &Plan) -> Result<(), Error> {
        if log.size_bytes() == 0 && source.local_start.0 > 0 {
            let epochs = source
                .epochs
                .iter()
                .map(|&(epoch, start_offset)| EpochEntry { epoch, start_offset });
            let producers = match &source.producers[..] {
                [] => Vec::new(),
                snapshot => producer_snapshot::parse(snapshot).map_err(Error::failed)?,
            };
            let epochs = Vec::from_iter(epochs);
            log.restart_after_remote(RemotePart::new(
                source.log_start,
                source.local_start,
                &epochs,
                producers,
            ));
            log.run_blocking().map_err(Error::failed)?;
        }
        let directory = copy::directory(&self.store, source.topic_id, source.index);
        for chunk in &source.chunks {
            if chunk.end > log.staged() {
                self.append(log, &copy::read_chunk(&self.store, &directory, chunk).await?)?;
            }
        }
        let mut next = source.end;
        for batch in &source.tail {
            let header = BatchHeader::parse(batch).map_err(Error::failed)?;
            let batch = [&header.prefix(next, plan.epoch), &batch[PREFIX_BYTES..]].concat();
            self.append(log, &batch.into())?;
            next.0 += i64::from(header.records_count);
        }
        log.request_sync();
        log.run_blocking().map_err(Error::failed)?;
        log.advance_high_watermark(log.written());
        log.advance_log_start(source.log_start);
        log.run_blocking().map_err(Error::failed)
    }

    /// Appends the batches that the log does not have yet.
    fn append(&self, log: &mut Log, batches: &Bytes) -> Result<(), Error> {
        for batch in BatchIter::new(batches) {
            let batch = batch.map_err(Error::failed)?;
            if batch.header.next_offset() > log.staged() {
                let (bytes, header) = (batches.slice_ref(batch.bytes), batch.header);
                let batch = CheckedBatch { bytes, header, unfinished: None };
                log.stage_replicated(batch, self.now).map_err(Error::failed)?;
            }
        }
        log.run_blocking().map_err(Error::failed)
    }
}
