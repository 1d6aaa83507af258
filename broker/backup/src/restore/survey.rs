//! Reads the bucket and makes the plan. It changes nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::sync::Arc;

use controller::MetadataImage;
use kelda_config::TopicConfig;
use kelda_tiered::record::{TOPIC, partition_for};
use kelda_tiered::{Record, State, TopicIdPartition};
use protocol_compat::ids::{BrokerId, LeaderEpoch, Offset, PartitionIndex, Timestamp, TopicId};
use protocol_compat::system_topics;

use super::access::Rules;
use super::cut::{Cuts, Ending, Terms};
use super::partitions::{self, Storage, Surveyed, Wanted};
use super::plan::{Draft, Findings, Plan, Span};
use super::{Choice, Event, Restore, cluster, tiered};
use crate::metadata::{self, Backup, Defaults};
use crate::owner::Claim;
use crate::packs::Pieces;
use crate::{DIRECTORY, Error, positions};

/// Brokers back up at different times, so their backups differ by up to an interval and this much.
const SPREAD_MS: i64 = 5_000;

/// One state of the backup.
pub(super) struct Source {
    pub(super) backup: Backup,
    pub(super) image: MetadataImage,
    pub(super) state: partitions::State,
    /// The Raft offset of the metadata.
    offset: i64,
}

impl Restore<'_> {
    pub(super) async fn read_source(
        &self,
        at: Option<Timestamp>,
        findings: &mut Findings,
    ) -> Result<Source, Error> {
        let (store, damage) = (&self.store, &mut findings.damage);
        // In this order the metadata knows every topic of a cut, and every leader of a position.
        let cuts = Cuts::read(store, at).await?;
        let positions = positions::read_all(store, at, damage).await?;
        let Some(((_, offset), backup)) = metadata::newest_at(store, at, damage).await? else {
            return Err(match at {
                Some(_) if damage.is_empty() => no_state(),
                _ => Error::Failed(self.explain_no_backup(damage).await?),
            });
        };
        let image = cluster::apply(MetadataImage::default(), &cluster::decode(&backup.records)?)?;
        let pieces = Pieces::read(store, None, (at, at), damage).await?;
        let (store, branch, now) = (store.clone(), backup.owner.branch, self.now);
        // Otherwise the chunks are verified as they are written. Unlike a bucket, a file system may
        // return damaged bytes, and is cheap to read twice.
        let is_dry_run = !self.options.applies && !self.options.is_quick();
        let verifies_chunks = is_dry_run || self.options.accepts_damage || store.is_directory();
        let downloads = Arc::clone(&self.downloads);
        let state = partitions::State {
            store,
            at,
            branch,
            positions,
            pieces,
            cuts,
            downloads,
            now,
            verifies_chunks,
        };
        Ok(Source { backup, image, state, offset })
    }

    pub(super) fn storage(&self, image: &MetadataImage, former: &Defaults, topic: &str) -> Storage {
        let config = TopicConfig::effective(self.config, image.configs(), topic);
        if config.tiered(self.config, image.configs(), topic).is_enabled {
            Storage::Segments
        } else if former.is_copied(image.configs(), topic) {
            Storage::Chunks
        } else {
            Storage::Nowhere
        }
    }

    pub(super) fn tolerance_ms(&self) -> i64 {
        let interval = self.tiered.backup_interval.unwrap_or_default().as_millis();
        i64::try_from(interval).unwrap_or(i64::MAX).saturating_add(SPREAD_MS)
    }

    /// `keeps_bucket` says that the restore abandons no object.
    pub(super) fn terms(&self, backup: &Backup, keeps_bucket: bool) -> Terms {
        Terms {
            choice: self.options.choice,
            accepts_recent_cut: keeps_bucket || self.options.at.is_some(),
            // A tiered partition uploads its active segment up to an interval after a cut.
            tolerance_ms: self.tolerance_ms().saturating_mul(2),
            has_all_topics: backup.has_all_topics,
        }
    }

    pub(super) async fn survey(&self) -> Result<(Plan, Ending), Error> {
        let (store, at, mut findings) = (&self.store, self.options.at, Findings::default());
        let Source { backup, image, mut state, offset } =
            self.read_source(at, &mut findings).await?;
        if at.is_some() && !state.positions.has_state {
            return Err(no_state());
        }
        let brokers = self.choose_brokers(&backup, &mut findings.notes)?;
        let newest = match at {
            Some(_) => metadata::newest(store, &mut Vec::new()).await?,
            None => None,
        };
        let later_rules = newest.as_ref().map(|(_, it)| Rules::read(it)).transpose()?;
        findings.access = Rules::new(&backup, &image).opened(self.config, later_rules.as_ref());
        if !self.tiered.is_read_only {
            let later = newest.into_iter().flat_map(|(_, it)| it.topics());
            let later = later.filter(|(id, _)| image.topics().by_id(*id).is_none());
            findings.notes.extend(later.map(|(_, name)| {
                format!("topic {name} is newer: it leaves the bucket after the retention, but at least seven days")
            }));
        }
        let (former, new) = (backup.former_defaults(), Defaults::of(self.config, image.configs()));
        let mut changes = cluster::keep_defaults(&image, (&former, &new), &mut findings.notes);
        let metadata_topic = TopicId(controller::restore::new_id());
        changes.extend(cluster::new_metadata_topic(
            &image,
            metadata_topic,
            &self.tiered,
            brokers.len(),
        ));
        changes.extend(self.options.users.iter().map(controller::restore::user_record));
        let image = cluster::apply(image, &changes)?;

        let (wanted, mut all) =
            self.survey_logs(&image, &former, &mut state, &mut findings.notes).await?;
        let terms = self.terms(&backup, self.tiered.is_read_only);
        let ending = state.settle((&wanted, &mut all), terms, &mut findings).await?;
        self.report_unsaved(at, (&wanted, &all), &mut findings).await?;
        let summary = summarize(&image, &all, &backup);
        let (backup_time, older) = partitions::date(&all, self.tolerance_ms());
        findings.older = older;
        // The new epochs must also be above those of later states.
        let newest = positions::read_all(store, None, &mut Vec::new()).await?;
        let partitions = image.topics().iter().flat_map(|topic| topic.partitions());
        let known = (partitions.map(|(_, it)| it.leader_epoch))
            .chain(newest.epochs())
            .chain(all.iter().map(|it| it.draft.epoch))
            .fold(LeaderEpoch(metadata::newest_epoch(store).await?.unwrap_or(0)), LeaderEpoch::max);
        let epoch = controller::restore::epoch_after(known, self.now);

        let (mut logs, mut gaps) = (Vec::new(), Vec::new());
        for draft in self.complete(&image, metadata_topic, all)? {
            let partition = (draft.name.topic_id, draft.name.partition);
            gaps.extend(
                draft.gaps.iter().map(|gap| controller::restore::gap_record(partition, gap)),
            );
            findings.extend(draft.findings);
            logs.push(draft.log);
        }
        let plan = Plan {
            owner: Claim {
                token: controller::restore::new_id(),
                is_restore: true,
                restore_epoch: 0,
                ..backup.owner
            },
            records: cluster::place(&cluster::apply(image, &gaps)?, &brokers, epoch),
            brokers,
            epoch,
            offset: Offset(offset.max(cluster::BROKER_EPOCH).saturating_add(1)),
            logs,
            backup_time,
            summary,
            findings,
            at: at.unwrap_or_default(),
            discards: ending.discards,
            ignores_cut: self.options.choice == Some(Choice::AllRecords),
        };
        Ok((plan, ending))
    }

    pub(super) async fn explain_no_backup(&self, damage: &[String]) -> Result<String, Error> {
        let store = &self.store;
        if !damage.is_empty() {
            return Ok(format!(
                "{store} has no intact backup of the metadata:\n{}",
                damage.join("\n")
            ));
        }
        let page = store.list_page(store.prefix(), None).await?;
        if page.objects.is_empty() && page.next.is_none() {
            return Ok(format!("{store} is empty: check the bucket, the prefix or the mount"));
        }
        Ok(format!(
            "{store} has objects, but no {DIRECTORY}metadata/: the prefix or the mount is wrong, or the \
             cluster ran Kafka or had kelda.backup.interval.ms=0"
        ))
    }

    fn choose_brokers(
        &self,
        backup: &Backup,
        notes: &mut Vec<String>,
    ) -> Result<Vec<BrokerId>, Error> {
        let brokers = match &self.options.brokers {
            given if !given.is_empty() => given.iter().copied().collect(),
            _ if self.tiered.is_read_only => vec![self.config.node_id],
            _ => backup.brokers.clone(),
        };
        if brokers.is_empty() {
            return Err(Error::failed("the backup names no broker: pass --brokers"));
        }
        if backup.brokers.iter().any(|id| !brokers.contains(id)) {
            notes.push(format!(
                "partitions of former brokers are reassigned regardless of racks, with a replication \
                 factor of at most {}",
                brokers.len()
            ));
        }
        Ok(brokers)
    }

    async fn survey_logs(
        &self,
        image: &MetadataImage,
        defaults: &Defaults,
        state: &mut partitions::State,
        notes: &mut Vec<String>,
    ) -> Result<(Vec<Wanted>, Vec<Surveyed>), Error> {
        let mut listings = tiered::list(&self.store, self.store.prefix()).await?;
        let (mut wanted, mut used) = (Vec::new(), BTreeMap::new());
        let names = image.topics().iter().map(|topic| &**topic.name());
        for name in
            names.filter(|name| system_topics::rules(name).backup != system_topics::Backup::Never)
        {
            let storage = self.storage(image, defaults, name);
            if storage == Storage::Nowhere {
                notes.push(format!(
                    "topic {name} is restored empty: kelda.backup.include.all.topics was false"
                ));
            }
            wanted.extend(partitions::of_topic(image, name, storage));
        }
        for it in wanted.iter().filter(|it| it.storage == Storage::Segments) {
            used.insert(it.name.clone(), listings.remove(&it.name).unwrap_or_default());
        }
        for (topic, id) in
            BTreeSet::from_iter(listings.into_keys().map(|it| (it.topic, it.topic_id)))
        {
            notes.push(format!(
                "ignored segments of topic {topic} with id {id}: deleted, or newer than the backup"
            ));
        }
        let progress = |done| (self.observer)(Event::Progress("checked", done, wanted.len()));
        let all = state.plan_all(&wanted, used, &progress).await?;
        Ok((wanted, all))
    }

    /// Adds what depends on other partitions: group offsets and `__remote_log_metadata`.
    fn complete(
        &self,
        image: &MetadataImage,
        metadata_topic: TopicId,
        all: Vec<Surveyed>,
    ) -> Result<Vec<Draft>, Error> {
        let key = |it: &Surveyed| (it.draft.log.topic_id, it.draft.log.index);
        let ranges = all.iter().map(|it| (key(it), it.offsets())).collect();
        let (mut drafts, mut catalogs) = (Vec::new(), BTreeMap::<PartitionIndex, Draft>::new());
        for Surveyed { mut draft, segments, groups, .. } in all {
            if let Some(groups) = groups {
                groups.clamp(&mut draft, image, &ranges)?;
            }
            let name = &draft.name;
            let records = segments.into_iter().flat_map(|mut it| {
                let state =
                    mem::replace(&mut it.state, State::CopyStarted).max(State::CopyFinished);
                let update = Record::update(name, &it, state, it.broker, it.event_timestamp);
                [Record::add(name, &it), update].map(|record| (None, Some(record.encode())))
            });
            let index =
                partition_for(name.topic_id, name.partition, self.tiered.metadata_partitions);
            let new = || {
                Draft::empty(
                    TopicIdPartition::new(TOPIC, metadata_topic, index),
                    Offset(0),
                    self.now,
                )
            };
            catalogs.entry(index).or_insert_with(new).append(records)?;
            drafts.push(draft);
        }
        drafts.extend(catalogs.into_values());
        Ok(drafts)
    }
}

pub(super) fn no_state() -> Error {
    Error::NotFound(
        "the bucket has no state of that time: `kelda restore --list` shows those it has".into(),
    )
}

fn summarize(image: &MetadataImage, all: &[Surveyed], backup: &Backup) -> Vec<String> {
    let topics = all.chunk_by(|a, b| a.draft.name.topic_id == b.draft.name.topic_id).map(|topic| {
        let size = |spans: &[Span]| spans.iter().map(|it| it.size).sum::<i64>();
        let remote: i64 =
            topic.iter().map(|it| size(&it.draft.spans) - size(&it.draft.log.spans)).sum();
        let local: i64 = topic.iter().map(|it| it.draft.log.download_bytes()).sum();
        let (name, count) = (&topic[0].draft.name.topic, topic.len());
        format!("{name}: partitions {count}, remote bytes {remote}, bytes to download {local}")
    });
    let (acls, users) = (image.acls().iter().count(), image.scram().iter().count());
    let security = match (backup.has_security, backup.has_acls()) {
        (true, _) => format!("ACLs {acls}, SCRAM credentials {users}"),
        (_, true) => format!("ACLs {acls}, no users: kelda.backup.include.security was false"),
        _ => "no ACLs or users: kelda.backup.include.security was not set".to_owned(),
    };
    topics.chain([security]).collect()
}
