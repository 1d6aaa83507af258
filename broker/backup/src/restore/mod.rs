//! Rebuilds the log directories of a node from the bucket.
//!
//! The first node waits for the leases to expire, makes a plan, takes the prefix over and stores the
//! plan in the bucket. The other nodes find it there. A node keeps a copy of the plan until it has
//! written everything. That file lets it resume, and keeps it from starting too early.

mod access;
pub(crate) mod cluster;
mod copied;
mod cut;
mod downloads;
mod fill;
mod groups;
mod interrupted;
mod last;
mod partitions;
mod plan;
mod prefix;
mod survey;
mod tiered;
pub mod topic;
mod write;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use controller::QuorumConfig;
use controller::bootstrap::{BootstrapConfig, ScramUser};
use kelda_config::BrokerConfig;
use kelda_config::tiered::{STORAGE_URL, TieredConfig};
use kelda_objects::{ErrorKind, Store, StoreConfig};
use protocol_compat::ids::{BrokerId, Timestamp};
use storage::disk::FileSystem;
use storage::disk::plain::PlainFs;

pub use self::access::{Opening, Running, TopicRules};
pub use self::cluster::BROKER_EPOCH;
use self::cut::Ending;
pub use self::downloads::Downloads;
pub use self::fill::{Fill, Step};
pub use self::partitions::State;
use self::plan::{Findings, Plan};
pub use self::prefix::{reclaim, take_over};
use crate::last::{Cause, LastBackup, Listing, without_repeats};
use crate::owner::{self, Claim, Leases, Owners};
use crate::states::Retention;
use crate::{Error, deleted, format, intact, metadata, states};

/// The newest last backups that a [`History`] has.
const LISTED_MAX: usize = 200;

/// How a restore ends if the bucket has records beyond its newest complete cut.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Choice {
    /// At that cut, so that each transaction is whole or absent.
    Consistent,
    /// With every record that the bucket has.
    AllRecords,
}

/// What a run without [`Options::applies`] checks.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Checks {
    /// It verifies the objects, and reports what it finds.
    #[default]
    Backup,
    /// It also fails wherever the real run would refuse.
    All,
    /// As [`Self::All`], but it waits for no lease, and downloads no more than the real run's plan.
    Quick,
}

/// The operator's choices.
#[derive(Debug, Default)]
#[allow(clippy::struct_excessive_bools, reason = "each is a flag")]
pub struct Options {
    /// Carries the plan out, instead of only reporting it.
    pub applies: bool,
    /// Has no effect with `applies`.
    pub checks: Checks,
    /// Continues although objects are missing or damaged.
    pub accepts_damage: bool,
    /// Continues although the plan lists missing records.
    pub accepts_missing: bool,
    /// Continues although clients gain access.
    pub accepts_access: bool,
    /// Replaces the plan of an unfinished restore.
    pub replans: bool,
    /// The brokers of the new cluster. Without any, it has those of the backup.
    pub brokers: BTreeSet<BrokerId>,
    /// Credentials to add to those of the backup.
    pub users: Vec<ScramUser>,
    /// Restores the state of this time instead of the newest.
    pub at: Option<Timestamp>,
    /// Without a choice, a restore that would have to make one is refused.
    pub choice: Option<Choice>,
    /// A store and a file system in place of the configured ones.
    pub host: Option<(Store, Arc<dyn FileSystem>)>,
}

impl Options {
    /// Whether the run only reports on the backup, and refuses nothing.
    fn only_reports(&self) -> bool {
        !self.applies && self.checks == Checks::Backup
    }

    fn is_quick(&self) -> bool {
        !self.applies && self.checks == Checks::Quick
    }
}

/// The earlier states that the bucket keeps.
#[derive(Debug)]
pub struct History {
    /// The times of the brokers' backups, ascending.
    pub times: Vec<Timestamp>,
    /// The deleted topics, each with the time of its last state.
    pub deleted: Vec<(String, Timestamp)>,
    /// The last backups before trims and changes of configs, oldest first.
    pub trims: Vec<LastBackup>,
}

/// The heading of the records that a restore would omit.
pub const MISSING_RECORDS: &str = "Missing records";
/// The heading of the plan's section that needs [`Options::accepts_access`].
pub const OPENED_ACCESS: &str = "Access that the restore opens";

/// What a restore tells its caller.
#[derive(Debug)]
pub enum Event<'a> {
    /// A step begins.
    Step(&'a str),
    /// What was done to how many of all partitions.
    Progress(&'static str, usize, usize),
    /// The cluster id, the new brokers and the time of the backup.
    Plan(&'a str, &'a [BrokerId], Timestamp),
    /// A heading of the plan's report, and its lines.
    Section(&'static str, &'a [String]),
}

struct Restore<'a> {
    store: Store,
    fs: Arc<dyn FileSystem>,
    config: &'a BrokerConfig,
    tiered: TieredConfig,
    options: &'a Options,
    now: Timestamp,
    observer: &'a dyn Fn(Event<'_>),
    downloads: Arc<Downloads>,
}

/// Plans a restore and, if the options say so, writes the directories of `node`. Blocks its thread
/// while it writes.
///
/// # Errors
/// The restore was refused or interrupted. The same call continues it.
pub async fn run(
    config: &BrokerConfig,
    node: &BootstrapConfig,
    options: &Options,
    now: Timestamp,
    observer: &dyn Fn(Event<'_>),
) -> Result<(), Error> {
    let downloads = Arc::new(Downloads::of_cluster());
    let restore = Restore { downloads, ..Restore::open(config, options, now, observer)? };
    if options.only_reports() {
        let plan = match restore.ownership().await?.plan {
            Some(plan) => {
                restore.check_time(&plan)?;
                let step = "showing the plan of the restore in progress: --new-plan verifies the objects again";
                observer(Event::Step(step));
                plan
            }
            None => restore.survey().await?.0,
        };
        restore.report(&plan);
        return Ok(());
    }
    let plan = match controller::restore::unfinished(node, &*restore.fs).map_err(Error::failed)? {
        Some(plan) => restore.resume(format::decode(controller::restore::MARKER, &plan)?).await?,
        None if restore.tiered.is_read_only => restore.rehearse(node).await?,
        None => restore.take_over().await?,
    };
    restore.check_node(&plan)?;
    restore.report(&plan);
    if options.applies { restore.write(&plan, node).await } else { Ok(()) }
}

/// Lists the earlier states.
///
/// # Errors
/// A request failed.
pub async fn history(
    config: &BrokerConfig,
    options: &Options,
    now: Timestamp,
) -> Result<History, Error> {
    let restore = Restore::open(config, options, now, &|_| ())?;
    let Some(first) = metadata::first_time(&restore.store).await? else {
        return Err(Error::Failed(restore.explain_no_backup(&[]).await?));
    };
    let Restore { store, .. } = restore;
    let mut times = states::times(&store).await?;
    // The newest state stays for as long as no broker runs.
    let (last, retention) = (times.last().map_or(0, |it| it.0), Retention::read(&store).await?);
    times.retain(|it| it.0 >= last.saturating_sub(retention.ms()));
    // Another broker may have dated the first metadata after this one's first positions.
    times.iter_mut().for_each(|time| *time = first.max(*time));
    let deleted = deleted::read_all(&store).await?.into_iter();
    let mut deleted = Vec::from_iter(deleted.map(|(name, _, time)| (name, time)));
    deleted.retain(|(name, time)| {
        name != kelda_tiered::record::TOPIC && times.first().is_some_and(|first| first <= time)
    });
    let mut trims = Listing::of(&store).await?.newest(LISTED_MAX).await?;
    trims.retain(|it| {
        it.cause() != Cause::Deletion && times.first().is_some_and(|first| *first <= it.time)
    });
    Ok(History { times, deleted, trims: without_repeats(trims) })
}

/// Who holds the prefix.
struct Ownership {
    generations: Vec<i32>,
    leases: Leases,
    /// The claim and the plan of a restore whose cluster has not started yet.
    pending: Option<Claim>,
    plan: Option<Plan>,
}

impl<'a> Restore<'a> {
    fn open(
        config: &'a BrokerConfig,
        options: &'a Options,
        now: Timestamp,
        observer: &'a dyn Fn(Event<'_>),
    ) -> Result<Self, Error> {
        let settings =
            TieredConfig::of(&config.settings).zip(StoreConfig::from_settings(&config.settings)?);
        let (tiered, store) =
            settings.ok_or_else(|| Error::Failed(format!("{STORAGE_URL} is not set")))?;
        let (store, fs) = match options.host.clone() {
            Some(host) => host,
            None => (Store::open(&store)?, Arc::new(PlainFs) as _),
        };
        Ok(Self { store, fs, config, tiered, options, now, observer, downloads: Arc::default() })
    }

    /// Fails if a broker renews its lease.
    async fn await_silence(&self, leases: &Leases) -> Result<(), Error> {
        let wait = leases.duration();
        if wait.is_zero() || self.options.is_quick() {
            return Ok(());
        }
        let step = format!("waiting {} s to confirm that no broker is running", wait.as_secs());
        (self.observer)(Event::Step(&step));
        leases.watch(&self.store, wait).await
    }

    async fn ownership(&self) -> Result<Ownership, Error> {
        let store = &self.store;
        let generations = Owners::list(store).await?.generations;
        let leases = Leases::read(store).await?;
        let (mut pending, mut plan) = (None, None);
        if let Some(last) = generations.last().filter(|it| Some(**it) > leases.generation()) {
            let claim = format::get::<Claim>(store, &owner::key(store, *last)).await;
            pending = intact(claim, &mut Vec::new())?.filter(|it| it.is_restore);
        }
        if let Some(claim) = pending.as_ref().filter(|_| !self.options.replans) {
            plan = match format::get_large(store, &claim.plan_key(store)).await {
                Err(Error::Object(error)) if error.kind() == ErrorKind::NotFound => None,
                result => Some(result?),
            };
        }
        Ok(Ownership { generations, leases, pending, plan })
    }

    /// Returns the plan that all nodes share, and makes it if this node is the first.
    async fn take_over(&self) -> Result<Plan, Error> {
        let store = &self.store;
        let Ownership { generations, leases, pending, plan } = self.ownership().await?;
        if let Some(plan) = plan {
            self.check_time(&plan)?;
            (self.observer)(Event::Step("using the plan of the restore in progress"));
            return Ok(plan);
        }
        self.await_silence(&leases).await?;
        let mut plan = self.accepted_plan().await?;
        leases.watch(store, Duration::ZERO).await?;
        if !self.options.applies {
            return Ok(plan);
        }
        plan.owner = match pending {
            Some(claim)
                if !self.options.replans
                    && (!plan.discards || claim.branch == claim.generation) =>
            {
                claim
            }
            replaced => {
                let known = generations.iter().copied().chain(leases.generation());
                let generation = known.fold(plan.owner.generation, i32::max).saturating_add(1);
                // The objects that followed an earlier state or a cut belong to an abandoned timeline.
                let branches = self.options.at.is_some() || plan.discards;
                let branch = if branches { generation } else { plan.owner.branch };
                let claim = Claim { generation, branch, ..plan.owner };
                let claim = format::create(store, &owner::key(store, generation), claim).await?;
                if !claim.is_restore {
                    return Err(Error::failed("a takeover has just taken the prefix"));
                }
                leases.outlast(store).await?;
                let old = generations.iter().map(|it| owner::key(store, *it));
                store.delete(&Vec::from_iter(old)).await?;
                if let Some(replaced) = replaced {
                    format::delete_large(store, &replaced.plan_key(store)).await?;
                }
                claim
            }
        };
        format::create_large(store, &plan.owner.plan_key(store), plan).await
    }

    /// A read-only node cannot share a plan, and takes nothing from the owner.
    async fn rehearse(&self, node: &BootstrapConfig) -> Result<Plan, Error> {
        let voters = match (&node.initial_controllers, &node.quorum) {
            (Some(voters), _) => voters.len(),
            (None, QuorumConfig::Static(voters)) => voters.len(),
            _ => 1,
        };
        if voters != 1 || !self.config.roles.controller || self.options.brokers.len() > 1 {
            return Err(Error::failed(
                "with kelda.remote.storage.read.only=true, only a cluster of one node can be restored",
            ));
        }
        self.accepted_plan().await
    }

    async fn resume(&self, plan: Plan) -> Result<Plan, Error> {
        let is_current = self.tiered.is_read_only
            || Owners::list(&self.store).await?.generation() == Some(plan.owner.generation);
        if self.options.replans || !is_current {
            return Err(Error::failed(
                "the log directories hold a part of an earlier plan: empty them and try again",
            ));
        }
        self.check_time(&plan)?;
        (self.observer)(Event::Step("resuming an interrupted restore"));
        Ok(plan)
    }

    async fn accepted_plan(&self) -> Result<Plan, Error> {
        let (plan, ending) = self.survey().await?;
        self.check_node(&plan)?;
        self.check(&plan.findings, &ending).inspect_err(|_| self.report(&plan))?;
        Ok(plan)
    }

    fn check(&self, findings: &Findings, ending: &Ending) -> Result<(), Error> {
        if !findings.damage.is_empty() && !self.options.accepts_damage {
            return Err(Error::failed(
                "objects are missing or damaged, and nothing was changed: put them back, or pass \
                 --accept-damage to restore without them",
            ));
        }
        if !findings.access.is_empty() && !self.options.accepts_access {
            return Err(Error::failed(
                "the restore would give access that the cluster's ACLs or users had ended, and \
                 nothing was changed: pass --accept-access to restore all the same",
            ));
        }
        if let Some(reason) = ending.refusal {
            return Err(Error::failed(reason));
        }
        // Whoever accepts damage has accepted a plan with missing records.
        let is_accepted = self.options.accepts_missing || !findings.damage.is_empty();
        if !is_accepted && findings.missing.iter().any(|line| !ending.excuses(line)) {
            return Err(Error::failed(
                "the restore would omit the records under \"Missing records\", and nothing was \
                 changed: pass --accept-missing to restore without them",
            ));
        }
        Ok(())
    }

    fn check_time(&self, plan: &Plan) -> Result<(), Error> {
        if self.options.at.is_some_and(|at| at != plan.at) {
            return Err(Error::failed(
                "the restore in progress is of another time: pass --new-plan to replace it",
            ));
        }
        let is_other = match self.options.choice {
            Some(Choice::AllRecords) => plan.discards,
            Some(Choice::Consistent) => plan.ignores_cut && !plan.findings.choice.is_empty(),
            None => false,
        };
        if is_other {
            return Err(Error::failed(
                "the restore in progress has made the other choice between --consistent and \
                 --all-records: pass --new-plan to replace it",
            ));
        }
        Ok(())
    }

    fn check_node(&self, plan: &Plan) -> Result<(), Error> {
        let (config, given, cluster_id) =
            (self.config, &self.options.brokers, &plan.owner.cluster_id);
        let ids = Vec::from_iter(plan.brokers.iter().map(|id| id.0));
        if let Some(own) = config.cluster_id.as_ref().filter(|own| *own != cluster_id) {
            return Err(Error::Failed(format!(
                "the backup is of cluster {cluster_id}, but this node is configured for cluster {own}"
            )));
        }
        if !given.is_empty() && !given.iter().eq(&plan.brokers) {
            return Err(Error::Failed(format!(
                "the restore in progress has the brokers {ids:?}: pass --new-plan to replace it"
            )));
        }
        if config.roles.broker != plan.brokers.contains(&config.node_id) {
            return Err(Error::Failed(format!(
                "the plan has the brokers {ids:?}, which does not match the roles of node {}: pass \
                 --brokers with the ids of all new brokers",
                config.node_id
            )));
        }
        Ok(())
    }

    fn report(&self, plan: &Plan) {
        let header = (&*plan.owner.cluster_id, &*plan.brokers, plan.backup_time);
        self.report_findings(header, &plan.summary, &plan.findings);
    }

    fn report_findings(
        &self,
        (cluster_id, brokers, time): (&str, &[BrokerId], Timestamp),
        summary: &[String],
        findings: &Findings,
    ) {
        (self.observer)(Event::Plan(cluster_id, brokers, time));
        let aborted = match findings.is_at_cut {
            true => "Open transactions to abort, which no partition has committed at the cut",
            false => "Open transactions to abort, which may have been committed",
        };
        let sections: [(_, &[String]); 9] = [
            ("Contents", summary),
            ("Partitions whose last backup is older", &findings.older),
            ("Missing or damaged objects", &findings.damage),
            (MISSING_RECORDS, &findings.missing),
            (OPENED_ACCESS, &findings.access),
            (aborted, &findings.aborted),
            ("Group offsets to move", &findings.groups),
            ("Notes", &findings.notes),
            ("A cut or all records", &findings.choice),
        ];
        for (heading, lines) in sections.into_iter().filter(|(_, lines)| !lines.is_empty()) {
            (self.observer)(Event::Section(heading, lines));
        }
    }
}
