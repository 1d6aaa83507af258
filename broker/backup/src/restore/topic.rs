//! Restores one topic into a running cluster, as a new topic with the same offsets.
//!
//! The command stores a plan for each partition, and creates the topic with the plan's id in
//! [`PLAN_CONFIG`]. Every replica writes the same batches to its log before it goes online. Once the
//! leaders have committed them, the command removes the config and the plan.

use std::collections::BTreeMap;

use futures_util::{StreamExt, TryStreamExt, stream};
use kelda_config::BrokerConfig;
use kelda_coordinator::topics::OFFSETS_TOPIC;
use kelda_objects::{ErrorKind, Store};
use protocol_compat::ids::{LeaderEpoch, Offset, PartitionIndex, Timestamp, Uuid};
use protocol_compat::wire::structures;

use super::fill::Fill;
use super::partitions::{self, Storage};
use super::plan::{Findings, LogPlan};
use super::survey::Source;
use super::{Event, Options, Restore, cluster};
use crate::metadata::Defaults;
use crate::{Error, deleted, format};

/// The topic config that names the plan of an unfinished restore.
pub const PLAN_CONFIG: &str = "kelda.restore.plan";
const CONCURRENT_REQUESTS: usize = 16;

structures! {
    struct PartitionPlan {
        /// The name of the new topic.
        topic: String,
        log: LogPlan,
    }
}

/// A topic as the backup has it.
#[derive(Debug)]
#[non_exhaustive]
pub struct TopicPlan {
    /// The cluster of the backup.
    pub cluster_id: String,
    /// The replicas of the first partition.
    pub replication_factor: usize,
    /// The topic's own configs.
    pub configs: BTreeMap<String, String>,
    /// The committed offsets of each group, within the restored logs.
    pub groups: BTreeMap<String, BTreeMap<PartitionIndex, Offset>>,
    /// The log end offset of each partition, once it is restored.
    pub end_offsets: Vec<Offset>,
    store: Store,
    logs: Vec<LogPlan>,
}

fn directory(store: &Store, id: Uuid) -> String {
    format::key(store, &format!("topics/{id}/"))
}

/// Plans and reports the restore of a topic. It changes nothing. Without a time in `options`, a
/// deleted topic is restored as of its deletion.
///
/// # Errors
/// The backup lacks the topic, objects are damaged, or a request failed.
pub async fn plan(
    config: &BrokerConfig,
    topic: &str,
    options: &Options,
    now: Timestamp,
    observer: &dyn Fn(Event<'_>),
) -> Result<TopicPlan, Error> {
    let restore = Restore::open(config, options, now, observer)?;
    let mut findings = Findings::default();
    let Source { backup, image, mut state, .. } = restore.find_topic(topic, &mut findings).await?;
    let (former, new) = (backup.former_defaults(), Defaults::of(config, image.configs()));
    let storage = restore.storage(&image, &former, topic);
    if storage == Storage::Nowhere {
        return Err(Error::Failed(format!(
            "the backup has no records of topic {topic}: it was neither tiered nor compacted, and \
             kelda.backup.include.all.topics was not set"
        )));
    }
    let mut wanted = partitions::of_topic(&image, topic, storage);
    let count = wanted.len();
    wanted.extend(partitions::of_topic(&image, OFFSETS_TOPIC, Storage::Chunks));
    let progress = |done| observer(Event::Progress("checked", done, wanted.len()));
    let mut all = state.plan_all(&wanted, BTreeMap::new(), &progress).await?;
    let mut groups = BTreeMap::<String, BTreeMap<_, _>>::new();
    for offsets in all.split_off(count) {
        findings.notes.extend(offsets.draft.findings.damage);
        let commits = offsets.groups.into_iter().flat_map(|it| it.of_topic(&wanted[0].name));
        for (group, index, offset) in commits {
            let log = usize::try_from(index.0).ok().and_then(|at| Some(all.get(at)?.offsets()));
            let offset = log.map(|log| (index, offset.max(log.start).min(log.end)));
            groups.entry(group).or_default().extend(offset);
        }
    }
    let (time, older) = partitions::date(&all, restore.tolerance_ms());
    findings.older = older;
    let (mut logs, mut bytes) = (Vec::new(), 0);
    for surveyed in all {
        let mut log = surveyed.draft.log;
        if storage == Storage::Segments {
            // A first batch may start before the log does.
            log.local_start = Offset(0);
            (log.epochs, log.producers) = Default::default();
            log.spans = surveyed.draft.spans;
        }
        bytes += log
            .chunks
            .iter()
            .map(|it| it.size)
            .chain(log.spans.iter().map(|it| it.size))
            .sum::<i64>();
        if log.chunks.is_empty() && log.spans.is_empty() {
            log.local_start = log.end;
        }
        findings.extend(surveyed.draft.findings);
        logs.push(log);
    }
    let image = {
        let kept = cluster::keep_defaults(&image, (&former, &new), &mut findings.notes);
        cluster::apply(image, &kept)?
    };
    let summary = [format!(
        "{topic}: partitions {count}, groups {}, bytes to download for each replica {bytes}",
        groups.len()
    )];
    restore.report_findings((&backup.owner.cluster_id, &backup.brokers, time), &summary, &findings);
    if options.applies {
        restore.check_damage(&findings)?;
    }
    let configs = image.configs().of_topic(topic).into_iter().flatten();
    let configs = configs.map(|(name, value)| (name.to_string(), value.to_string()));
    let first = image.topics().partition(wanted[0].name.topic_id, PartitionIndex(0));
    Ok(TopicPlan {
        cluster_id: backup.owner.cluster_id,
        replication_factor: first.map_or(1, |it| it.replicas.len() - it.adding_replicas.len()),
        configs: configs.filter(|it| it.0 != PLAN_CONFIG).collect(),
        groups,
        end_offsets: logs.iter().map(|it| Offset(it.end.0 + it.tail.len() as i64)).collect(),
        store: restore.store,
        logs,
    })
}

impl Restore<'_> {
    async fn find_topic(&self, topic: &str, findings: &mut Findings) -> Result<Source, Error> {
        let has_topic = |it: &Source| {
            it.image.topics().by_name(topic).is_some_and(|it| it.partition_count() > 0)
        };
        let source = self.read_source(self.options.at, findings).await?;
        if has_topic(&source) {
            return Ok(source);
        }
        let last = deleted::read_all(&self.store).await?.into_iter().rfind(|it| it.0 == topic);
        if let Some((_, before)) = last.filter(|_| self.options.at.is_none()) {
            if crate::states::times(&self.store).await?.first().is_some_and(|it| *it <= before) {
                let source = self.read_source(Some(before), findings).await?;
                if has_topic(&source) {
                    return Ok(source);
                }
            }
        }
        Err(Error::Failed(format!(
            "the backup has no topic {topic:?}: `kelda restore --list` shows the deleted topics that \
             kelda.backup.retention.ms has kept"
        )))
    }
}

impl TopicPlan {
    /// Stores the plan for a new topic of this name, and returns the value of [`PLAN_CONFIG`].
    ///
    /// # Errors
    /// A request failed.
    pub async fn publish(&self, topic: &str) -> Result<String, Error> {
        let id = Uuid::new_v4();
        let puts = stream::iter(&self.logs).map(async |log| {
            let key = format!("{}{}", directory(&self.store, id), log.index);
            let plan = PartitionPlan { topic: topic.to_owned(), log: log.clone() };
            format::put(&self.store, &key, &plan).await
        });
        puts.buffer_unordered(CONCURRENT_REQUESTS).try_collect::<()>().await?;
        Ok(id.to_string())
    }

    /// Takes the log end offsets from the plan `id`, which an interrupted command has stored.
    ///
    /// # Errors
    /// A request failed, or that plan is not one of `topic`.
    pub async fn resume(&mut self, id: &str, topic: &str) -> Result<(), Error> {
        for (index, end) in (0..).map(PartitionIndex).zip(&mut self.end_offsets) {
            let fill = open(&self.store, id, (topic, index), Timestamp(0)).await?;
            let log =
                fill.ok_or_else(|| Error::Failed(format!("the bucket has no plan {id:?}")))?.plan;
            *end = Offset(log.end.0 + log.tail.len() as i64);
            let offsets = self.groups.values_mut().filter_map(|it| it.get_mut(&index));
            offsets.for_each(|offset| *offset = log.end.min(*offset));
        }
        Ok(())
    }

    /// Deletes the stored plan `id`.
    ///
    /// # Errors
    /// A request failed.
    pub async fn withdraw(&self, id: &str) -> Result<(), Error> {
        let id = id.parse().map_err(Error::failed)?;
        format::delete_large(&self.store, &directory(&self.store, id)).await
    }
}

/// The records for a replica of a topic whose [`PLAN_CONFIG`] is `id`; `None` if the bucket has no
/// such plan for that topic.
///
/// # Errors
/// A request failed, or the plan is damaged.
pub async fn open(
    store: &Store,
    id: &str,
    (topic, index): (&str, PartitionIndex),
    now: Timestamp,
) -> Result<Option<Fill>, Error> {
    let Ok(id) = id.parse() else { return Ok(None) };
    let key = format!("{}{index}", directory(store, id));
    let stored = match format::get::<PartitionPlan>(store, &key).await {
        Err(Error::Object(error)) if error.kind() == ErrorKind::NotFound => return Ok(None),
        result => result?,
    };
    let (store, epoch, lines) = (store.clone(), LeaderEpoch(0), Vec::new());
    let fill = Fill { store, plan: stored.log, epoch, is_new_topic: true, lines, now };
    Ok((stored.topic == topic).then_some(fill))
}
