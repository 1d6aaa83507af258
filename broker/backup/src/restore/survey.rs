//! Reads the bucket and makes the plan. It changes nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;

use controller::MetadataImage;
use futures_util::{StreamExt, stream};
use kelda_config::TopicConfig;
use kelda_coordinator::topics::TRANSACTION_TOPIC;
use kelda_tiered::record::{TOPIC, partition_for};
use kelda_tiered::{Record, Segment, State, TopicIdPartition};
use protocol_compat::ids::{BrokerId, LeaderEpoch, Offset, PartitionIndex, TopicId};

use super::groups::Groups;
use super::plan::{Draft, Findings, Plan};
use super::{Event, Restore, cluster, compacted, tiered};
use crate::metadata::{self, Backup, Defaults};
use crate::owner::Claim;
use crate::positions::{self, Position};
use crate::{DIRECTORY, Error};

const CONCURRENT_PARTITIONS: usize = 8;

/// What the bucket holds of one partition.
struct Surveyed {
    draft: Draft,
    segments: Vec<Segment>,
    groups: Option<Groups>,
}

impl Restore<'_> {
    pub(super) async fn survey(&self) -> Result<Plan, Error> {
        let (store, mut findings) = (&self.store, Findings::default());
        let Some(((epoch, offset), backup)) = metadata::newest(store, &mut findings.damage).await?
        else {
            return Err(Error::Failed(self.explain_no_backup(&findings.damage).await?));
        };
        let brokers = self.choose_brokers(&backup, &mut findings.notes)?;
        let image = cluster::apply(MetadataImage::default(), &cluster::decode(&backup.records)?)?;
        let (former, new) = (Defaults(backup.defaults), Defaults::of(self.config, image.configs()));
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

        let positions = positions::read_all(store, &mut findings.damage).await?;
        let all = self.survey_logs(&image, &former, &positions, &mut findings.notes).await?;
        let summary = summarize(&image, &all, backup.has_security);
        let partitions = image.topics().iter().flat_map(|topic| topic.partitions());
        let known = (partitions.map(|(_, it)| it.leader_epoch))
            .chain(positions.partitions.values().map(|it| it.leader_epoch))
            .chain(all.iter().map(|it| it.draft.epoch))
            .fold(LeaderEpoch(epoch), LeaderEpoch::max);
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
        Ok(Plan {
            owner: Claim { token: controller::restore::new_id(), is_restore: true, ..backup.owner },
            records: cluster::place(&cluster::apply(image, &gaps)?, &brokers, epoch),
            brokers,
            epoch,
            offset: Offset(offset.max(cluster::BROKER_EPOCH).saturating_add(1)),
            logs,
            backup_time: positions.time,
            summary,
            findings,
        })
    }

    async fn explain_no_backup(&self, damage: &[String]) -> Result<String, Error> {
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
            "{store} has objects, but no {DIRECTORY}metadata/: the prefix is wrong, or the cluster \
             ran Kafka or had kelda.backup.interval.ms=0"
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
        positions: &positions::Stored,
        notes: &mut Vec<String>,
    ) -> Result<Vec<Surveyed>, Error> {
        let (mut listings, mut jobs) = (tiered::list(&self.store).await?, Vec::new());
        let configs = image.configs();
        for topic in
            image.topics().iter().filter(|it| ![TOPIC, TRANSACTION_TOPIC].contains(&&**it.name()))
        {
            let name = topic.name();
            let is_copied = defaults.is_copied(configs, name);
            let config = TopicConfig::effective(self.config, configs, name);
            let is_tiered = config.tiered(self.config, configs, name).is_enabled;
            if !is_copied && !is_tiered {
                notes.push(format!(
                    "topic {name} was neither tiered nor compacted: it is restored empty"
                ));
            }
            for (index, _) in topic.partitions() {
                let name = TopicIdPartition::new(name.clone(), topic.id(), index);
                let listing = is_tiered.then(|| listings.remove(&name).unwrap_or_default());
                let position = positions.partitions.get(&(topic.id(), index));
                if position.is_none() {
                    notes.push(format!(
                        "{name}: the backup has neither its log start nor its log end"
                    ));
                }
                jobs.push((name, position.cloned().unwrap_or_default(), listing, is_copied));
            }
        }
        for (topic, id) in
            BTreeSet::from_iter(listings.into_keys().map(|it| (it.topic, it.topic_id)))
        {
            notes.push(format!(
                "ignored segments of topic {topic} with id {id}: deleted, or newer than the backup"
            ));
        }
        let (total, mut all) = (jobs.len(), Vec::new());
        let jobs = stream::iter(jobs).map(|(name, position, listing, is_copied)| {
            self.survey_log(name, position, listing, is_copied)
        });
        let mut jobs = pin!(jobs.buffered(CONCURRENT_PARTITIONS));
        while let Some(surveyed) = jobs.next().await {
            all.push(surveyed?);
            (self.observer)(Event::Progress("checked", all.len(), total));
        }
        Ok(all)
    }

    async fn survey_log(
        &self,
        name: TopicIdPartition,
        position: Position,
        listing: Option<tiered::Listing>,
        is_copied: bool,
    ) -> Result<Surveyed, Error> {
        let (mut groups, mut segments) = (Groups::of(&name.topic), Vec::new());
        let mut draft =
            Draft::empty(name, position.high_watermark.max(position.log_start), self.now);
        if let Some(listing) = listing {
            segments = tiered::plan(&self.store, &mut draft, &position, listing).await?;
        } else if is_copied {
            compacted::plan(&self.store, &mut draft, &position, groups.as_mut()).await?;
        } else {
            draft.report_missing(position.log_start..position.high_watermark, "not tiered");
        }
        Ok(Surveyed { draft, segments, groups })
    }

    /// Adds what depends on other partitions: group offsets and `__remote_log_metadata`.
    fn complete(
        &self,
        image: &MetadataImage,
        metadata_topic: TopicId,
        all: Vec<Surveyed>,
    ) -> Result<Vec<Draft>, Error> {
        let logs = all.iter().map(|it| &it.draft.log);
        let ranges = logs.map(|log| ((log.topic_id, log.index), log.log_start..log.end)).collect();
        let (mut drafts, mut catalogs) = (Vec::new(), BTreeMap::<PartitionIndex, Draft>::new());
        for Surveyed { mut draft, segments, groups } in all {
            if let Some(groups) = groups {
                groups.clamp(&mut draft, image, &ranges)?;
            }
            let name = &draft.name;
            let records = segments.into_iter().flat_map(|mut it| {
                it.state = State::CopyStarted;
                let finish =
                    Record::update(name, &it, State::CopyFinished, it.broker, it.event_timestamp);
                [Record::add(name, &it), finish].map(|record| (None, Some(record.encode())))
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

fn summarize(image: &MetadataImage, all: &[Surveyed], has_security: bool) -> Vec<String> {
    let topics = all.chunk_by(|a, b| a.draft.name.topic_id == b.draft.name.topic_id).map(|topic| {
        let remote: u64 =
            topic.iter().flat_map(|it| &it.segments).map(|it| u64::from(it.size)).sum();
        let local: i64 = topic.iter().flat_map(|it| &it.draft.log.chunks).map(|it| it.size).sum();
        let (name, count) = (&topic[0].draft.name.topic, topic.len());
        format!("{name}: partitions {count}, remote bytes {remote}, bytes to download {local}")
    });
    let (acls, users) = (image.acls().iter().count(), image.scram().iter().count());
    let security = match has_security {
        true => format!("ACLs {acls}, SCRAM credentials {users}"),
        false => "no ACLs or users: kelda.backup.include.security was not set".to_owned(),
    };
    topics.chain([security]).collect()
}
