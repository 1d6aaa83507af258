//! Restores one topic into a running cluster, as a new topic with the same offsets.
//!
//! The command stores a plan for each partition, and creates the topic with the plan's id in
//! [`PLAN_CONFIG`]. Every replica writes the same batches to its log before it goes online. Once the
//! leaders have committed them, the command removes the config and the plan.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use controller::MetadataImage;
pub use controller::config_defs::restore::{FINISHED, PLAN as PLAN_CONFIG};
use futures_util::{StreamExt, TryStreamExt, stream};
use kelda_config::BrokerConfig;
use kelda_coordinator::topics::OFFSETS_TOPIC;
use kelda_objects::{ErrorKind, Store};
use protocol_compat::ids::{LeaderEpoch, Offset, PartitionIndex, Timestamp, TopicId, Uuid};
use protocol_compat::wire::structures;
use tokio::time::Instant;

use super::access::{Rules, TopicRules};
use super::fill::Fill;
use super::partitions::{self, Storage};
use super::plan::{Findings, LogPlan};
use super::survey::{Source, no_state};
use super::{Downloads, Event, Options, Restore, cluster};
use crate::metadata::Defaults;
use crate::states::Retention;
use crate::{Error, copy, deleted, format, metadata};

const CONCURRENT_REQUESTS: usize = 16;
/// The command creates the topic long before this time has passed.
const LEFTOVER_TIME: Duration = Duration::from_secs(1_800);

structures! {
    struct PartitionPlan {
        /// The name of the new topic.
        topic: String,
        log: LogPlan,
        /// The time that the operator chose, if any.
        at: Timestamp,
    }
}

/// A topic as the backup has it.
#[derive(Debug)]
pub struct TopicPlan {
    /// The cluster of the backup.
    pub cluster_id: String,
    /// The id of the original topic.
    pub topic_id: TopicId,
    /// Who may use the original.
    pub access: TopicRules,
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
    at: Timestamp,
}

/// A coordinator removes a deleted topic's offsets at once. The backup may copy those tombstones this
/// much sooner than it dates the deletion.
const DELETION_LAG_MS: i64 = 120_000;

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
    let Source { backup, mut image, mut state, .. } =
        restore.find_topic(topic, &mut findings).await?;
    let (former, new) = (backup.former_defaults(), Defaults::of(config, image.configs()));
    let storage = restore.storage(&image, &former, topic);
    if storage == Storage::Nowhere {
        return Err(Error::Failed(format!(
            "the backup has no records of topic {topic}: it was neither tiered nor compacted, and \
             kelda.backup.include.all.topics was false"
        )));
    }
    let mut wanted = partitions::of_topic(&image, topic, storage);
    let count = wanted.len();
    wanted.extend(partitions::of_topic(&image, OFFSETS_TOPIC, Storage::Chunks));
    let progress = |done| observer(Event::Progress("checked", done, wanted.len()));
    let mut all = state.plan_all(&wanted, BTreeMap::new(), &progress).await?;
    let coordinators = all.split_off(count);
    let terms = restore.terms(&backup, true);
    let ending = state.settle((&wanted[..count], &mut all), terms, &mut findings).await?;
    restore.report_unsaved(state.at, (&wanted, &all), &mut findings).await?;
    if let Some(at) = options.at {
        restore.report_later_backup(at, &mut all).await?;
    }
    let mut groups = BTreeMap::<String, BTreeMap<_, _>>::new();
    let deletions = deleted::read_all(&restore.store).await?;
    // The restore of an earlier state can bring a deleted topic back, and its offsets then count as they are.
    let ends_state =
        |time: Timestamp| state.at.is_some_and(|at| at.0 <= time.0.saturating_add(DELETION_LAG_MS));
    let deletion = deletions.iter().find(|it| it.1 == wanted[0].name.topic_id && ends_state(it.2));
    let undo_from = deletion.map(|(.., time)| Timestamp(time.0.saturating_sub(DELETION_LAG_MS)));
    for offsets in coordinators {
        findings.notes.extend(offsets.draft.findings.damage);
        let commits =
            offsets.groups.into_iter().flat_map(|it| it.of_topic(&wanted[0].name, undo_from));
        for (group, index, offset) in commits {
            let log = usize::try_from(index.0).ok().and_then(|at| Some(all.get(at)?.offsets()));
            let offset = log.map(|log| (index, offset.max(log.start).min(log.end)));
            groups.entry(group).or_default().extend(offset);
        }
    }
    if state.at.is_some()
        && !state.positions.has_state
        && !all.iter().any(|it| it.draft.has_lost_records)
    {
        return Err(no_state());
    }
    let has_retention = Retention::read(&restore.store).await?.ms() > 0;
    if state.at.is_none() && !has_retention {
        findings.notes.push(
            "with kelda.backup.retention.ms=0, the cluster may delete records during their restore"
                .into(),
        );
    }
    for (name, id, time) in deletions {
        if name == topic && id != wanted[0].name.topic_id && has_retention {
            let note = format!(
                "another topic of this name was deleted: restore that with --at {}",
                time.0
            );
            findings.notes.push(note);
        }
    }
    let (time, older) = partitions::date(&all, restore.tolerance_ms());
    findings.older = older;
    let (mut logs, mut bytes) = (Vec::new(), 0);
    for surveyed in all {
        let mut log = surveyed.draft.log;
        if !surveyed.draft.spans.is_empty() {
            // A first batch may start before the log does.
            log.local_start = Offset(0);
            (log.epochs, log.producers) = Default::default();
            log.spans = surveyed.draft.spans;
        }
        bytes += log.download_bytes();
        if log.chunks.is_empty() && log.spans.is_empty() {
            log.local_start = log.end;
        }
        findings.extend(surveyed.draft.findings);
        logs.push(log);
    }
    // The mistake that the restore undoes may have been a change of the cluster's defaults.
    let newest = metadata::newest(&restore.store, &mut Vec::new()).await?;
    let access = TopicRules {
        name: topic.to_owned(),
        restored: Rules::new(&backup, &image),
        newest: Rules::read(newest.as_ref().map_or(&backup, |(_, it)| it))?,
    };
    for new in [new].into_iter().chain(newest.map(|(_, it)| it.former_defaults())) {
        let kept = cluster::keep_defaults(&image, (&former, &new), &mut findings.notes);
        image = cluster::apply(image, &kept)?;
    }
    let summary = [format!(
        "{topic}: partitions {count}, groups {}, bytes to download for each replica {bytes}",
        groups.len()
    )];
    restore.report_findings((&backup.owner.cluster_id, &backup.brokers, time), &summary, &findings);
    if !options.only_reports() {
        restore.check(&findings, &ending)?;
    }
    let configs = image.configs().of_topic(topic).into_iter().flatten();
    let configs = configs.map(|(name, value)| (name.to_string(), value.to_string()));
    let first = image.topics().partition(wanted[0].name.topic_id, PartitionIndex(0));
    Ok(TopicPlan {
        cluster_id: backup.owner.cluster_id,
        topic_id: wanted[0].name.topic_id,
        access,
        replication_factor: first.map_or(1, |it| it.replicas.len() - it.adding_replicas.len()),
        configs: configs.filter(|it| it.0 != PLAN_CONFIG).collect(),
        groups,
        end_offsets: logs.iter().map(end_offset).collect(),
        store: restore.store,
        logs,
        at: options.at.unwrap_or_default(),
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
        if let Some((_, _, before)) = last.filter(|_| self.options.at.is_none())
            && crate::states::times(&self.store).await?.first().is_some_and(|it| *it <= before)
        {
            let source = self.read_source(Some(before), findings).await?;
            if has_topic(&source) {
                return Ok(source);
            }
        }
        Err(Error::NotFound(format!(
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
            let plan = PartitionPlan { topic: topic.to_owned(), log: log.clone(), at: self.at };
            format::put(&self.store, &key, &plan).await
        });
        puts.buffer_unordered(CONCURRENT_REQUESTS).try_collect::<()>().await?;
        Ok(id.to_string())
    }

    /// Continues with the plan `id`, which an interrupted command has stored.
    ///
    /// # Errors
    /// A request failed, or that plan has another source or time.
    pub async fn resume(&mut self, id: &str, topic: &str) -> Result<(), Error> {
        for (log, end) in self.logs.iter_mut().zip(&mut self.end_offsets) {
            let stored = read(&self.store, id, (topic, log.index)).await?;
            let stored = stored.filter(|it| (it.log.topic_id, it.at) == (log.topic_id, self.at));
            *log = stored.map(|it| it.log).ok_or_else(|| {
                Error::Failed(format!(
                    "topic {topic} is being restored from another topic or time: repeat that \
                     command, or delete the topic"
                ))
            })?;
            *end = end_offset(log);
            let offsets = self.groups.values_mut().filter_map(|it| it.get_mut(&log.index));
            offsets.for_each(|offset| *offset = log.end.min(*offset));
        }
        Ok(())
    }

    /// Looks for the oldest object of the first partitions, and returns the key of a missing one.
    ///
    /// # Errors
    /// A request failed.
    pub async fn find_missing(&self) -> Result<Option<String>, Error> {
        for log in self.logs.iter().take(CONCURRENT_REQUESTS) {
            let directory = copy::directory(&self.store, log.topic_id, log.index);
            let chunk = log.chunks.first().map(|it| copy::chunk_key(&self.store, &directory, it));
            let key = log.spans.first().map(|it| it.manifest.clone()).or(chunk);
            if let Some(key) = key
                && !self.store.exists(&key).await?
            {
                return Ok(Some(key));
            }
        }
        Ok(None)
    }

    /// Reads what the replicas of a partition download, with one request at a time. Returns the
    /// error for a damaged object, which no retry of theirs can overcome.
    ///
    /// # Errors
    /// A request failed.
    pub async fn find_damage(&self, partition: usize) -> Result<Option<Error>, Error> {
        let Some(log) = self.logs.get(partition) else { return Ok(None) };
        let fill = new_topic_fill(&self.store, log.clone(), self.at);
        match fill.run(Offset(0), &Downloads::one_at_a_time(), async |_| Ok(())).await {
            Err(Error::Object(it)) if it.kind() == ErrorKind::Corrupt => Ok(Some(it.into())),
            read => read.map(|()| None),
        }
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
    let stored = read(store, id, (topic, index)).await?;
    Ok(stored.map(|it| new_topic_fill(store, it.log, now)))
}

fn new_topic_fill(store: &Store, plan: LogPlan, now: Timestamp) -> Fill {
    let (store, epoch, lines) = (store.clone(), LeaderEpoch(0), Vec::new());
    Fill { store, plan, epoch, is_new_topic: true, lines, now }
}

async fn read(
    store: &Store,
    id: &str,
    (topic, index): (&str, PartitionIndex),
) -> Result<Option<PartitionPlan>, Error> {
    let Ok(id) = id.parse() else { return Ok(None) };
    match format::get::<PartitionPlan>(store, &format!("{}{index}", directory(store, id))).await {
        Err(Error::Object(error)) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => Ok(Some(result?).filter(|it| it.topic == topic)),
    }
}

/// Each batch of the tail is one marker.
fn end_offset(log: &LogPlan) -> Offset {
    Offset(log.end.0.saturating_add(log.tail.len() as i64))
}

/// The plans that no topic names, because their restores were given up.
#[derive(Debug, Default)]
pub struct Leftovers(BTreeMap<String, Instant>);

impl Leftovers {
    /// Deletes those that were already unused long before.
    ///
    /// # Errors
    /// A request failed, or `may_write` did.
    pub async fn prune(
        &mut self,
        store: &Store,
        image: &MetadataImage,
        may_write: impl Fn() -> Result<(), Error>,
    ) -> Result<(), Error> {
        let (prefix, now) = (format::key(store, "topics/"), Instant::now());
        let objects = store.list(&prefix).await?;
        let configs = image.topics().iter().filter_map(|it| image.configs().of_topic(it.name()));
        let used = BTreeSet::from_iter(configs.filter_map(|it| Some(&**it.get(PLAN_CONFIG)?)));
        let (earlier, mut keys) = (std::mem::take(&mut self.0), Vec::new());
        for key in objects.iter().map(|it| &it.key) {
            let id = key.strip_prefix(&prefix).and_then(|it| it.split('/').next());
            let Some(id) = id.filter(|id| !used.contains(id)) else { continue };
            let since = earlier.get(id).copied().unwrap_or(now);
            self.0.insert(id.to_owned(), since);
            keys.extend((now - since >= LEFTOVER_TIME).then_some(key));
        }
        may_write()?;
        Ok(store.delete(&keys).await?)
    }
}
