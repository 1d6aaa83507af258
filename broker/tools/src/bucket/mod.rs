//! `kelda cluster verify-bucket`: compares the object store with `__remote_log_metadata`.
//!
//! The cluster keeps uploading and deleting meanwhile, so the order of the steps matters:
//!
//! 1. List the store. An upload is recorded before its first put, so step 3 knows these objects.
//! 2. Get the local log starts. The segments below them are finished, so step 3 knows them too.
//! 3. Read the metadata, and check each finished segment. Objects newer than step 1 are looked up.
//! 4. Read the newer metadata and get the log starts. What has expired meanwhile is not a problem.

mod inventory;
mod report;
mod segment;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use clap::Args;
use futures_util::{StreamExt, TryStreamExt, stream};
use indicatif::{ProgressBar, ProgressFinish};
use kelda_client::admin::preview::{Preview, Weight};
use kelda_client::admin::{Cluster, Place};
use kelda_client::connect::{self, Connect, ConnectArgs};
use kelda_client::consumer::EARLIEST_LOCAL;
use kelda_client::consumer::{EARLIEST, Reader};
use kelda_client::error::CliError;
use kelda_client::refusal::check;
use kelda_config::{Settings, tiered};
use kelda_objects::{Store, StoreConfig};
use kelda_tiered::{Segment, State, TopicIdPartition, record};
use protocol_compat::ErrorCode;
use protocol_compat::ids::{PartitionIndex, TopicId};
use tokio::runtime::{Builder, Runtime};

use self::inventory::Inventory;
use self::report::{Cause, Fault, Orphan, Problem, Report};
use crate::consent::Acts;
use crate::gaps::Gaps;
use crate::{counted, node_config, say};

/// The segments that are checked at the same time.
const CONCURRENT: usize = 16;

#[derive(Debug, Args)]
#[command(mut_group("Acts", |it| it.requires("delete_orphans")))]
pub(crate) struct Verify {
    /// A broker's server.properties, which names the object store. Default: only the environment.
    file: Option<PathBuf>,
    /// Override a setting of the file or the environment. Repeatable.
    #[arg(long = "override", value_name = "NAME=VALUE")]
    overrides: Vec<String>,
    /// Verify only this topic, and the deleted topics of this name.
    #[arg(long, short)]
    topic: Option<String>,
    /// Download every segment, and verify the checksums of its batches and indexes.
    #[arg(long)]
    checksums: bool,
    /// Delete the orphans whose deletion the metadata records, unless there is a problem.
    #[arg(long)]
    delete_orphans: bool,
    #[command(flatten)]
    acts: Acts,
    /// Print a JSON object.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// A runtime on which a command waits for a store.
pub(crate) fn runtime() -> Result<Runtime, CliError> {
    let runtime = Builder::new_current_thread().enable_time().build();
    runtime.map_err(|error| CliError::Failed(format!("cannot start a runtime: {error}")))
}

fn failed(error: kelda_objects::Error) -> CliError {
    CliError::Failed(error.to_string())
}

fn place(partition: &TopicIdPartition) -> Place {
    (partition.topic.to_string(), partition.partition.0)
}

impl Verify {
    pub(crate) fn run(self) -> Result<(), CliError> {
        let (store, connect, runtime) = (self.open()?, self.connect.load()?, runtime()?);
        let (consent, gaps) = (self.acts.consent(), Gaps::default());
        let compare = || self.compare(&runtime, &store, &connect, &gaps);
        let mut report =
            consent.confirm_plan(compare()?, compare, |it| self.preview(&store, it))?;
        let count = self.deletable(&report).len();
        let deletion = match count > 0 && !consent.is_dry_run() {
            true => runtime.block_on(delete(&store, &mut report.orphans)),
            false => Ok(()),
        };
        report.print(&store, self.json);
        if consent.is_dry_run() && !self.json {
            say!("Would remove {}.", counted(count, "orphan"));
        }
        deletion.map_err(failed)?;
        match report.problems.len() {
            0 => gaps.check(),
            count => {
                let kept = if self.delete_orphans { ", so no orphan was deleted" } else { "" };
                Err(CliError::Unhealthy(format!("found {}{kept}", counted(count, "problem"))))
            }
        }
    }

    /// The keys of the orphans that the command deletes.
    fn deletable<'a>(&self, report: &'a Report) -> Vec<&'a str> {
        // An orphan may be the last copy of the records that a problem concerns.
        let deletes = self.delete_orphans && report.problems.is_empty();
        let orphans = report.orphans.iter().filter(|it| deletes && it.cause == Cause::Deleted);
        orphans.map(|it| it.key.as_str()).collect()
    }

    fn preview(&self, store: &Store, report: &Report) -> Preview {
        let keys = self.deletable(report);
        let preview = Preview::new("orphans").depends_on(&keys);
        if keys.is_empty() {
            return preview;
        }
        let text = format!("This deletes {} from {store}.", counted(keys.len(), "object"));
        let rows = keys.into_iter().map(|key| vec![key.to_owned()]);
        preview.with_table(&["key"], rows).say(Weight::Loss, text)
    }

    fn open(&self) -> Result<Store, CliError> {
        let environment = std::env::vars_os().filter_map(|(name, value)| {
            Some((name.into_string().ok()?, value.into_string().ok()?))
        });
        let settings = Settings::load(self.file.as_deref(), environment, &self.overrides)
            .map_err(node_config::to_cli_error)?;
        let Some(config) = StoreConfig::from_settings(&settings).map_err(failed)? else {
            return Err(CliError::Usage(format!(
                "no object store: pass a broker's server.properties, or --override {}=URL",
                tiered::STORAGE_URL
            )));
        };
        if self.delete_orphans && config.is_read_only() {
            let reason = "--delete-orphans conflicts with kelda.remote.storage.read.only";
            return Err(CliError::Usage(reason.to_owned()));
        }
        if let Some(root) = config.root().filter(|it| matches!(it.try_exists(), Ok(false))) {
            return Err(CliError::NotFound(format!("{} does not exist", root.display())));
        }
        Store::open(&config).map_err(failed)
    }

    fn compare(
        &self,
        runtime: &Runtime,
        store: &Store,
        connect: &Connect,
        gaps: &Gaps,
    ) -> Result<Report, CliError> {
        // A wrong address fails before the listing, which can outlast an idle connection.
        drop(connect.client()?);
        let mut inventory = Inventory::new(self.topic.clone());
        runtime.block_on(inventory.list(store)).map_err(failed)?;
        let names = Vec::from_iter(self.topic.clone());
        let before = offsets(connect, &names, EARLIEST_LOCAL)?;
        let mut metadata = match Reader::open(connect, record::TOPIC, false) {
            Err(CliError::NotFound(_)) => None,
            reader => Some(reader?),
        };
        metadata.iter_mut().try_for_each(|reader| inventory.read(reader, gaps))?;
        match (&self.topic, inventory.topics()) {
            (Some(topic), known) if known.is_empty() && before.is_empty() => {
                return Err(connect::not_found(&mut connect.client()?, topic));
            }
            // A topic that the ACLs hide must not pass for a deleted one.
            (_, known) => drop(partitions(&mut Cluster::connect(connect)?, &known)?),
        }

        let mut report = Report::new(self.checksums, inventory.other_objects);
        let checks = self.check_segments(store, &inventory, &before, &mut report);
        let faults = runtime.block_on(checks).map_err(failed)?;

        metadata.iter_mut().try_for_each(|reader| inventory.read(reader, gaps))?;
        let after = offsets(connect, &names, EARLIEST)?;
        for (partition, segment, fault) in faults {
            let is_needed =
                after.get(&partition).is_some_and(|it| *it <= Some(segment.end_offset.0));
            if is_needed && inventory.state(&partition, segment.id) == Some(State::CopyFinished) {
                let offsets = Some(segment.start_offset.0..=segment.end_offset.0);
                report.problems.push(Problem { partition, offsets, fault });
            }
        }
        for (partition, local_start) in &before {
            let problem = |offsets, fault| Problem { partition: partition.clone(), offsets, fault };
            match after.get(partition).map(|start| start.zip(*local_start)) {
                Some(Some((start, local_start))) => {
                    let gaps = inventory.gaps(partition, start..local_start).into_iter();
                    report.problems.extend(gaps.map(|gap| problem(Some(gap), Fault::gap())));
                }
                Some(None) if inventory.has(partition) => {
                    report.problems.push(problem(None, Fault::unchecked()));
                }
                Some(None) | None => {}
            }
        }
        let orphans = inventory.orphans(store.prefix(), |it| after.contains_key(it));
        report.orphans = runtime.block_on(remaining(store, orphans)).map_err(failed)?;
        Ok(report)
    }

    async fn check_segments(
        &self,
        store: &Store,
        inventory: &Inventory,
        partitions: &Offsets,
        report: &mut Report,
    ) -> Result<Vec<(TopicIdPartition, Segment, Fault)>, kelda_objects::Error> {
        let catalogs = || partitions.keys().filter_map(|it| inventory.catalog(it));
        report.partitions = catalogs().count();
        report.segments = catalogs().map(|it| it.count()).sum();
        report.bytes = catalogs().map(|it| it.stored_bytes()).sum();
        report.unfinished = catalogs().map(|it| it.unfinished().count()).sum();
        let bar = ProgressBar::new(report.segments as u64).with_finish(ProgressFinish::AndClear);
        let segments = catalogs().flat_map(|it| it.finished().map(|one| (it.partition(), one)));
        let checks = stream::iter(bar.wrap_iter(segments)).map(|(partition, it)| async move {
            let listed = inventory.sizes(store.prefix(), partition, &it);
            let faults = segment::check(store, partition, &it, listed, self.checksums).await?;
            Ok(Vec::from_iter(faults.into_iter().map(|one| (partition.clone(), it.clone(), one))))
        });
        checks.buffered(CONCURRENT).try_concat().await
    }
}

/// An offset of each partition; `None` while the partition has no leader.
type Offsets = BTreeMap<TopicIdPartition, Option<i64>>;

/// The partitions of these topics, or of all visible topics for an empty list.
fn partitions(cluster: &mut Cluster, names: &[String]) -> Result<Vec<TopicIdPartition>, CliError> {
    let mut partitions = Vec::new();
    for topic in connect::topics(cluster.bootstrap()?, names)? {
        let (name, id) = (connect::name(&topic), TopicId(topic.topic_id));
        if topic.error_code == ErrorCode::TopicAuthorizationFailed.code() {
            check(topic.error_code, Some(&format!("the command needs DESCRIBE on topic {name}")))?;
        }
        let indexes = topic.partitions.iter().map(|it| PartitionIndex(it.partition_index));
        partitions.extend(indexes.map(|index| TopicIdPartition::new(name, id, index)));
    }
    Ok(partitions)
}

fn offsets(connect: &Connect, names: &[String], timestamp: i64) -> Result<Offsets, CliError> {
    let mut cluster = Cluster::connect(connect)?;
    let partitions = partitions(&mut cluster, names)?;
    let topics: BTreeSet<_> = partitions.iter().map(|it| it.topic.to_string()).collect();
    let leaders = cluster.leaders(&topics)?;
    let offsets = cluster.offsets_at(&leaders, timestamp)?;
    Ok(partitions.iter().map(|it| (it.clone(), offsets.get(&place(it)).copied())).collect())
}

/// Drops the objects that a broker has deleted since the listing.
async fn remaining(
    store: &Store,
    listed: Vec<Orphan>,
) -> Result<Vec<Orphan>, kelda_objects::Error> {
    let lookups = stream::iter(listed).map(|orphan| async move {
        let exists =
            orphan.cause != Cause::Deleted || segment::size(store, &orphan.key).await?.is_some();
        Ok(Vec::from_iter(exists.then_some(orphan)))
    });
    lookups.buffered(CONCURRENT).try_concat().await
}

/// Deletes in reverse order, so that a manifest goes before the objects that it describes.
async fn delete(store: &Store, orphans: &mut [Orphan]) -> Result<(), kelda_objects::Error> {
    for orphan in orphans.iter_mut().rev().filter(|it| it.cause == Cause::Deleted) {
        store.delete(&[&orphan.key]).await?;
        orphan.is_removed = true;
    }
    Ok(())
}
