//! Writes one node's part of a plan to its log directories.

use std::pin::pin;
use std::sync::Arc;

use controller::MetadataImage;
use controller::bootstrap::BootstrapConfig;
use futures_util::{StreamExt, stream};
use kelda_config::TopicConfig;
use kelda_tiered::TopicIdPartition;
use protocol_compat::ids::{Offset, Timestamp, TopicPartition, Uuid};
use storage::dirs::LogDir;
use storage::log::{Log, LogConfig, RemotePart};

use super::fill::{Fill, Step};
use super::partitions::{RETRIES_MAX, State};
use super::plan::{LogPlan, Plan};
use super::{Event, Restore, cluster};
use crate::{Error, format};

const CONCURRENT_LOGS: usize = 8;

impl Restore<'_> {
    pub(super) async fn write(&self, plan: &Plan, node: &BootstrapConfig) -> Result<(), Error> {
        let records = cluster::decode(&plan.records)?;
        let image = cluster::apply(MetadataImage::default(), &records)?;
        let node =
            BootstrapConfig { cluster_id: Some(plan.owner.cluster_id.clone()), ..node.clone() };
        let identity = controller::restore::begin(&node, &*self.fs, format::encode(plan))
            .map_err(Error::failed)?;
        if let Some((_, reason)) = identity.unreadable.first() {
            return Err(Error::failed(reason));
        }
        let directories = identity.directories.into_iter().filter(|_| self.config.roles.broker);
        let directories =
            directories.map(|(path, id)| LogDir::open(Arc::clone(&self.fs), path, id));
        let directories = directories.collect::<Result<Vec<_>, _>>().map_err(Error::failed)?;

        let is_own = |log: &&LogPlan| {
            let partition = image.topics().partition(log.topic_id, log.index);
            partition.is_some_and(|it| it.replicas.contains(&node.node_id))
                && (log.end.0 > 0 || !log.tail.is_empty())
        };
        let own: Vec<_> = plan.logs.iter().filter(is_own).collect();
        let write_log = async |(log, next): (&&LogPlan, &LogDir)| {
            let Some(topic) = image.topics().by_id(log.topic_id) else { return Ok(()) };
            let name = TopicPartition { topic: topic.name().clone(), partition: log.index };
            let directory =
                directories.iter().find(|it| it.holds(&name, log.topic_id)).unwrap_or(next);
            let config = TopicConfig::effective(self.config, image.configs(), &name.topic).log;
            let config = LogConfig { producer_id_expiration_ms: i64::MAX, ..config };
            let opened = directory.open_log(&name, log.topic_id, config, Uuid::new_v4(), self.now);
            let (mut opened, _) = opened.map_err(Error::failed)?;
            self.fill(&mut opened, &name, log, plan).await?;
            directory.close_log(&name, opened).map_err(Error::failed)
        };
        {
            let logs = stream::iter(own.iter().zip(directories.iter().cycle())).map(write_log);
            let mut logs = pin!(logs.buffer_unordered(CONCURRENT_LOGS).enumerate());
            while let Some((done, result)) = logs.next().await {
                result?;
                (self.observer)(Event::Progress("restored", done + 1, own.len()));
            }
        }
        for directory in directories {
            directory.close(cluster::BROKER_EPOCH).map_err(Error::failed)?;
        }
        let (end, is_controller) = ((plan.offset, plan.epoch), self.config.roles.controller);
        controller::restore::finish(
            &node,
            is_controller,
            &*self.fs,
            (plan.owner.token, records),
            end,
        )
        .map_err(Error::failed)
    }

    async fn fill(
        &self,
        log: &mut Log,
        name: &TopicPartition,
        source: &LogPlan,
        plan: &Plan,
    ) -> Result<(), Error> {
        let (store, epoch, now) = (self.store.clone(), plan.epoch, self.now);
        let mut fill = Fill {
            store,
            plan: source.clone(),
            epoch,
            is_new_topic: false,
            lines: Vec::new(),
            now,
        };
        let is_newest = plan.at == Timestamp::default();
        let mut retries = if self.tiered.is_read_only && is_newest { RETRIES_MAX } else { 0 };
        loop {
            match fill.run(log.staged(), &self.downloads, async |step: Step| step.apply(log)).await
            {
                // A read-only node is restored beside a running cluster, which replaces its copies.
                Err(error) if error.is_damage() && retries > 0 => retries -= 1,
                Err(error) if error.is_damage() => {
                    let at = if is_newest { String::new() } else { format!(" --at {}", plan.at.0) };
                    let owner = if self.tiered.is_read_only {
                        ""
                    } else {
                        ". The restore keeps the prefix"
                    };
                    return Err(Error::Failed(format!(
                        "{error}: put it back and repeat the command, or empty the log directories \
                         of all nodes and repeat the first node's command with --new-plan \
                         --accept-damage{at}{owner}"
                    )));
                }
                result => return result,
            }
            let name = TopicIdPartition::new(name.topic.clone(), source.topic_id, source.index);
            let again = State::newest(&self.store, now).await?.refill(&name, epoch, None).await?;
            if again.plan.end >= source.end {
                let (start, end) = (again.plan.log_start, again.plan.end);
                let mut lines = vec![format!("{name} now has the offsets {start} to {end}")];
                lines.extend_from_slice(again.findings());
                (self.observer)(Event::Section("Changed by the running cluster", &lines));
                fill = again;
                log.restart_after_remote(RemotePart::new(Offset(0), Offset(0), &[], Vec::new()));
                log.run_blocking().map_err(Error::failed)?;
            }
        }
    }
}
