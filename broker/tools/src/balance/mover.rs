//! Plans, executes and cancels moves for `rebalance`, `decommission` and `replication-factor`.

use std::collections::{BTreeMap, BTreeSet};
use std::thread::sleep;
use std::time::{Duration, Instant};

use controller::racks::LEADER_RACK;
use kelda_balance::{
    Blocked, Execution, LeaderRacks, Move, Obstacle, Options, Place, Plan, Progress, Scope,
    Shortfall, State, plan, shortfalls,
};
use kelda_client::CliError;
use kelda_client::admin::{Cluster, Outcomes, partition_name};
use kelda_client::client::refusal;
use kelda_client::refusal::{Refusal, check};
use protocol_compat::ErrorCode;

use super::print::Report;
use super::progress::Bars;
use super::session::{Session, Snapshot, TopicIds, topics};
use super::throttle::{self, Throttler};
use super::{Limits, ReplicationFactor};
use crate::consent::Consent;
use crate::counted;

/// The time between two looks at the moves in progress.
const POLL: Duration = Duration::from_millis(250);
/// The time between two measurements of partly copied replicas.
const MEASURE_EVERY: Duration = Duration::from_secs(5);
/// A command plans again if the cluster changed under its plan, but not forever.
const PLANS_MAX: usize = 10;

/// A plan, with the snapshot that it was made from.
pub(super) struct Proposal {
    pub(super) snapshot: Snapshot,
    pub(super) plan: Plan,
    /// The planned moves that an earlier command or the balancer left in progress.
    pub(super) inherited: Vec<Move>,
    /// Why a rebalance that copies nothing leaves the cluster unbalanced.
    pub(super) shortfalls: Vec<Shortfall>,
}

impl Proposal {
    pub(super) fn is_empty(&self) -> bool {
        self.plan.is_empty() && self.inherited.is_empty()
    }
}

pub(super) struct Mover<'a> {
    pub(super) session: &'a mut Session,
    limits: &'a Limits,
    /// The brokers to empty; none for a rebalance.
    leaving: &'a [i32],
    /// If set, only this topic changes, and no leader is elected.
    resize: Option<&'a ReplicationFactor>,
}

impl<'a> Mover<'a> {
    pub(super) fn new(session: &'a mut Session, limits: &'a Limits, leaving: &'a [i32]) -> Self {
        Self { session, limits, leaving, resize: None }
    }

    pub(super) fn resizing(self, change: &'a ReplicationFactor) -> Self {
        Self { resize: Some(change), ..self }
    }

    pub(super) fn propose(&mut self) -> Result<Proposal, CliError> {
        let mut snapshot = self.session.snapshot()?;
        let cluster = &mut snapshot.cluster;
        for id in self.leaving {
            let holds = cluster.partitions.values().any(|it| it.replicas.contains(id));
            if let Some(broker) = cluster.brokers.get_mut(id) {
                broker.state = State::Leaving;
            } else if holds {
                let broker =
                    kelda_balance::Broker { rack: None, state: State::Leaving, disk: None };
                cluster.brokers.insert(*id, broker);
            }
        }
        let scope = if self.leaving.is_empty() { Scope::Cluster } else { Scope::Leaving };
        let max_disk_percent = self.limits.max_disk_percent;
        let cluster = &snapshot.cluster;
        let options = Options { scope, max_disk_percent, tolerance_percent: 0 };
        let mut racks = LeaderRacks::new();
        if self.resize.is_none() {
            let configs = self
                .session
                .persist(|it| Ok(it.topic_configs(topics(cluster), &[LEADER_RACK])?))?;
            racks.extend(configs.into_iter().filter_map(|(topic, it)| {
                Some((topic, it.get(LEADER_RACK)?.value.as_deref()?.trim().to_owned()))
            }));
        }
        let mut plan = match self.resize {
            Some(change) => change.plan(self.session, &snapshot)?,
            None => plan(cluster, options, &racks),
        };
        let mut inherited = Vec::new();
        let is_in_scope = |place: &&Place| self.resize.is_none_or(|it| it.topic == place.0);
        for place in snapshot.planned.iter().filter(is_in_scope) {
            let moving = cluster.partitions.get(place).filter(|it| it.is_reassigning());
            let Some(partition) = moving else { continue };
            // The next plan covers the partition, once this move has ended.
            plan.blocked.retain(|blocked| blocked.place != *place);
            if partition.leader.is_some() {
                inherited.push(Move::in_progress(place, partition));
            } else if self.resize.is_some()
                || partition.replicas.iter().any(|id| self.leaving.contains(id))
            {
                plan.blocked.push(Blocked { place: place.clone(), obstacle: Obstacle::Offline });
            }
        }
        let is_final = inherited.is_empty() && !plan.moves.iter().any(Move::copies);
        let is_rebalance = scope == Scope::Cluster && self.resize.is_none();
        let shortfalls = if is_final && is_rebalance {
            shortfalls(cluster, options, &racks)
        } else {
            Vec::new()
        };
        Ok(Proposal { snapshot, plan, inherited, shortfalls })
    }

    /// Completes the inherited moves and the plan. Returns the proposal that was made afterwards.
    pub(super) fn execute(
        &mut self,
        proposal: Proposal,
        report: &mut Report,
    ) -> Result<Proposal, CliError> {
        if proposal.plan.moves.iter().any(Move::copies) {
            report.note(
                "If you interrupt this command, the moves in progress continue: \
                 run it again to resume, or with --cancel.",
            );
        }
        match self.converge(proposal, report) {
            Ok(proposal) => self.clean_up().map(|()| proposal),
            Err(error) => {
                // One attempt only: the cluster may be unreachable.
                drop(throttle::clean_up(&mut self.session.admin));
                Err(error)
            }
        }
    }

    fn clean_up(&mut self) -> Result<(), CliError> {
        self.session.persist(|admin| Ok(throttle::clean_up(admin)?))
    }

    fn converge(
        &mut self,
        mut proposal: Proposal,
        report: &mut Report,
    ) -> Result<Proposal, CliError> {
        let (start, mut total) = (Instant::now(), Progress::default());
        for _ in 0..PLANS_MAX {
            let is_resuming = !proposal.inherited.is_empty();
            let moves =
                if is_resuming { self.adopt(proposal.inherited)? } else { proposal.plan.moves };
            let progress = self.run(moves)?;
            total.completed += progress.completed;
            total.bytes = total.bytes.saturating_add(progress.bytes);
            proposal = self.propose()?;
            if progress.cancelled > 0 {
                report.moved(total, start.elapsed());
                let cancelled = counted(progress.cancelled, "move");
                return Err(CliError::Failed(format!(
                    "stopped: someone else cancelled {cancelled}"
                )));
            }
            let task = if self.resize.is_some() { "change" } else { "decommission" };
            report.refuse(&proposal.plan.blocked, &format!("the {task} cannot continue"))?;
            // New topics may have been placed on a leaving broker before it was cordoned.
            let has_more = !self.leaving.is_empty() && proposal.plan.moves.iter().any(Move::copies);
            // Partitions may have been added to a topic while it was resized.
            let has_more = has_more || (self.resize.is_some() && !proposal.is_empty());
            if !is_resuming && progress.skipped == 0 && !has_more {
                self.session.elect(&proposal.plan.elections)?;
                report.moved(total, start.elapsed());
                return Ok(proposal);
            }
        }
        Err(CliError::Failed(format!(
            "stopped after {PLANS_MAX} plans: other reassignments keep changing the cluster"
        )))
    }

    /// Cancels the inherited moves whose target has a leaving broker, and returns the others.
    fn adopt(&mut self, inherited: Vec<Move>) -> Result<Vec<Move>, CliError> {
        let is_pointless = |it: &Move| it.to.iter().any(|id| self.leaving.contains(id));
        let (pointless, useful): (Vec<_>, _) = inherited.into_iter().partition(is_pointless);
        self.revert(pointless.into_iter().map(|planned| planned.place))?;
        Ok(useful)
    }

    /// Cancels the planned moves in progress: all, or those of the leaving brokers or the resize.
    pub(super) fn cancel(&mut self, consent: Consent, report: &mut Report) -> Result<(), CliError> {
        let (leaving, mut cancelled) = (self.leaving, 0);
        // A running command may start more moves before it notices.
        for _ in 0..PLANS_MAX {
            let places = self.session.persist(|admin| {
                let mut ongoing = admin.reassignments()?;
                let topics = ongoing.keys().map(|(topic, _)| topic.as_str()).collect();
                let planned = throttle::of_topics(admin, topics)?.planned();
                ongoing.retain(|place, it| {
                    let is_meant = match self.resize {
                        // A reduction copies nothing, so no throttle marks it as planned.
                        Some(change) if it.adding.is_empty() => return change.topic == place.0,
                        Some(change) => change.topic == place.0 && it.removing.is_empty(),
                        None => {
                            leaving.is_empty() || leaving.iter().any(|id| it.removing.contains(id))
                        }
                    };
                    is_meant && planned.contains(place)
                });
                Ok(ongoing)
            })?;
            if consent.is_dry_run() {
                report.would_cancel(&Vec::from_iter(places.into_keys()));
                return Ok(());
            }
            if places.is_empty() {
                break;
            }
            cancelled += self.revert(places.into_keys())?;
            sleep(POLL);
        }
        report.cancelled(cancelled);
        self.clean_up()
    }

    /// Returns the number of moves that were still in progress.
    fn revert(&mut self, places: impl Iterator<Item = Place>) -> Result<usize, CliError> {
        let targets: BTreeMap<_, _> = places.map(|place| (place, None)).collect();
        let rejected = self.session.persist(|admin| Ok(reassign(admin, &targets)?))?;
        fail_on(&rejected, ErrorCode::NoReassignmentInProgress)?;
        Ok(targets.len().saturating_sub(rejected.len()))
    }

    fn run(&mut self, moves: Vec<Move>) -> Result<Progress, CliError> {
        let bytes = moves.iter().map(Move::bytes).fold(0, u64::saturating_add);
        let mut bars = Bars::new("Partitions", moves.len(), bytes);
        let mut execution = Execution::new(moves, self.limits.max_moves.into());
        let mut throttler = Throttler::new(self.limits.throttle);
        let (mut throttled, mut measured) = (Vec::new(), Instant::now());
        let mut ids = TopicIds::new();
        while !execution.is_finished() {
            let partitions = self.session.observe(execution.topics(), &mut ids)?;
            let step = execution.observe(|place| partitions.get(place));
            let running: Vec<_> = execution.running().collect();
            if !running.iter().map(|it| &it.place).eq(&throttled) {
                throttled = running.iter().map(|it| it.place.clone()).collect();
                let targets = step.start.into_iter().map(|it| (it.place, Some(it.to))).collect();
                let rejected = self.session.persist(|admin| {
                    throttler.update(admin, &running)?;
                    Ok(reassign(admin, &targets)?)
                })?;
                fail_on(&rejected, ErrorCode::UnknownTopicOrPartition)?;
                rejected.keys().for_each(|deleted| execution.reject(deleted));
            }
            if self.resize.is_none() {
                self.session.elect(&step.elect)?;
            }
            let Progress { completed, skipped, cancelled, bytes } = execution.progress();
            bars.advance(completed + skipped + cancelled, bytes);
            if measured.elapsed() >= MEASURE_EVERY {
                let (copied, awaited) = measure(&mut self.session.admin, &execution);
                bars.advance(0, bytes.saturating_add(copied));
                bars.wait_for(&awaited);
                measured = Instant::now();
            }
            if !execution.is_finished() {
                sleep(POLL);
            }
        }
        Ok(execution.progress())
    }
}

/// The bytes that the moves in progress have copied, and the fenced brokers that they may wait for.
fn measure(admin: &mut Cluster, execution: &Execution) -> (u64, BTreeSet<i32>) {
    let Ok(mut live) = admin.brokers() else { return (0, BTreeSet::new()) };
    live.retain(|broker| !broker.is_fenced);
    let is_down = |id: &&i32| live.iter().all(|broker| broker.id != **id);
    let (mut sizes, mut awaited) = (BTreeMap::new(), BTreeSet::new());
    for planned in execution.running() {
        sizes.extend(planned.added().map(|id| ((id, &planned.place), planned.size)));
        // A replica that stays is awaited only if the replication factor falls.
        let is_awaited =
            |id: &&i32| planned.to.len() < planned.from.len() || !planned.from.contains(id);
        awaited.extend(planned.to.iter().filter(is_down).filter(is_awaited));
        if planned.from.iter().all(|id| is_down(&id)) {
            awaited.extend(planned.from.iter().copied());
        }
    }
    let mut copied = 0_u64;
    for broker in live.iter().filter(|broker| sizes.keys().any(|(id, _)| *id == broker.id)) {
        let log_dirs = admin.log_dirs(broker).unwrap_or_default();
        for replica in log_dirs.iter().flat_map(|directory| &directory.replicas) {
            let size = sizes.get(&(broker.id, &replica.place)).copied().unwrap_or(0);
            copied = copied.saturating_add(size.min(replica.size));
        }
    }
    (copied, awaited)
}

/// Starts or cancels reassignments, and returns the partitions that the controller rejected.
fn reassign(
    admin: &mut Cluster,
    targets: &BTreeMap<Place, Option<Vec<i32>>>,
) -> Result<Outcomes, Refusal> {
    if targets.is_empty() {
        return Ok(Outcomes::new());
    }
    // Only Kafka 4.1 and later can forbid a change of the replication factor.
    let rejected = admin.reassign(targets, true)?;
    let lost_controller = rejected.values().find(|it| it.0 == ErrorCode::NotController.code());
    lost_controller.map_or(Ok(()), |(code, message)| check(*code, message.as_deref()))?;
    Ok(rejected)
}

fn fail_on(rejected: &Outcomes, harmless: ErrorCode) -> Result<(), CliError> {
    match rejected.iter().find(|(_, (code, _))| *code != harmless.code()) {
        Some((place, (code, message))) => Err(CliError::Failed(format!(
            "the controller rejected the reassignment of {}: {}",
            partition_name(place),
            refusal(*code, message.as_deref())
        ))),
        None => Ok(()),
    }
}
