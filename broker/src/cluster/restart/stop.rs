//! Gathers the facts that decide whether this node can stop, and waits until it can.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use controller::Asked;
use controller::restarts::{Claim, Restarts};
use futures_util::future::join_all;
use kafka_protocol::messages::describe_quorum_response::{PartitionData, ReplicaState};
use kelda_client::membership::describe;
use protocol_compat::ids::BrokerId;
use storage::mutation::Protection;
use tokio::time::{Instant, sleep, timeout};

use super::Local;
use super::costs::{self, Cost, Costs, Verdict};
use super::name::{self, Record};
use crate::net::probe::{self, Outcome};
use crate::runtime::tasks::{self, AbortOnDrop, Task};
use crate::runtime::{lock, service_manager};

/// Between two checks, and between two renewals of a turn.
const PAUSE: Duration = Duration::from_millis(500);
const POLL: Duration = Duration::from_millis(100);
/// The silence after which the controller, or a voter, counts as absent.
const SILENCE: Duration = Duration::from_secs(3);
/// A node that has been of no use for this long protects nothing by waiting. Elections are shorter.
const USELESS_FOR: Duration = Duration::from_secs(10);
const LOG_INTERVAL: Duration = Duration::from_secs(10);
/// How often a running node looks for its DNS record, until it has found it.
const LOOKUP_PAUSE: Duration = Duration::from_secs(5);
const LOOKUPS_MAX: usize = 24;

/// What the active controller says. A controller that grants no turns has no [`Restarts`].
struct Quorum {
    state: PartitionData,
    restarts: Option<Restarts>,
}

async fn ask(local: &Local, claim: Claim) -> Option<Quorum> {
    let request = claim.attach(local.config.node_id, describe());
    let response = local.controller.ask_within(request, Asked::default(), SILENCE);
    let response = timeout(2 * SILENCE, response).await.ok()?;
    let restarts = Restarts::read(&response);
    let state = response.topics.into_iter().next()?.partitions.into_iter().next()?;
    (state.error_code == 0).then_some(Quorum { state, restarts })
}

/// What the stop of this node would cost now.
pub(crate) async fn assess(local: &Local) -> Costs {
    let own = local.config.node_id;
    let Some(first) = ask(local, Claim::Look).await else {
        return Costs::from_iter([Cost::NoQuorumLeader]);
    };
    let voters = Vec::from_iter(first.state.current_voters.iter().map(id_of));
    let fit = match costs::voters_needed(&voters, own) {
        Some(_) => reached(local, &following(local, &first.state).await).await,
        None => Vec::new(),
    };
    // The ISRs are read last, because the probes can take seconds.
    let Some(Quorum { state, restarts }) = ask(local, Claim::Look).await else {
        return Costs::from_iter([Cost::NoQuorumLeader]);
    };
    let Restarts { holder, unreached, .. } = restarts.unwrap_or_default();
    let holder = holder.filter(|id| *id != own && !Protection::StopTurns.is_disabled());
    let is_behind = !catches_up(local, state.high_watermark).await;
    let of_cluster = [
        holder.map(Cost::OtherStop),
        is_behind.then_some(Cost::MetadataBehind),
        costs::of_quorum(&voters, own, &fit),
    ];
    let image = local.controller.image();
    let of_partitions = costs::of_partitions(&local.config, &image, &unreached);
    of_cluster.into_iter().flatten().chain(of_partitions).collect()
}

fn id_of(replica: &ReplicaState) -> BrokerId {
    BrokerId(replica.replica_id.0)
}

/// Whether this node's metadata reaches a high watermark soon.
async fn catches_up(local: &Local, high_watermark: i64) -> bool {
    // The active controller publishes no image for its idle records.
    let is_current =
        || local.controller.is_here() || local.controller.image().offset().0 + 1 >= high_watermark;
    let caught_up = async {
        while !is_current() {
            sleep(POLL).await;
        }
    };
    timeout(SILENCE, caught_up).await.is_ok()
}

/// The other voters that send a Fetch request after `first`, and have what was committed then.
/// An earlier request may be the last of a node that has stopped.
async fn following(local: &Local, first: &PartitionData) -> Vec<BrokerId> {
    let (own, deadline) = (local.config.node_id, Instant::now() + SILENCE);
    let times = first.current_voters.iter().map(|it| it.last_fetch_timestamp);
    let since = times.max().unwrap_or(i64::MAX);
    let follows = |it: &&ReplicaState| {
        id_of(it) != own
            && it.last_fetch_timestamp > since
            && it.log_end_offset >= first.high_watermark
    };
    loop {
        sleep(POLL).await;
        let voters = ask(local, Claim::Look).await.map(|it| it.state.current_voters);
        let ids = Vec::from_iter(voters.iter().flatten().filter(follows).map(id_of));
        if ids.len() + 1 >= first.current_voters.len() || Instant::now() >= deadline {
            return ids;
        }
    }
}

/// Those of the remaining voters that another of them can connect to. A voter fetches even while
/// its name has an old address, but nobody could ask for its vote or follow it.
async fn reached(local: &Local, voters: &[BrokerId]) -> Vec<BrokerId> {
    let (dialer, addresses) = (&local.security.to_controllers, &local.controller.others());
    let check = |target: BrokerId| async move {
        let request = probe::Request { target, metadata_offset: -1, is_serving: true };
        let witnesses = voters.iter().filter(|id| **id != target);
        let witnesses = witnesses.filter_map(|id| addresses.get(id).cloned());
        let outcomes = join_all(witnesses.map(|to| request.send(dialer, to))).await;
        if outcomes.contains(&Outcome::Reached) {
            return Some(target);
        }
        if outcomes.iter().any(|it| matches!(it, Outcome::Unreached(_))) {
            return None;
        }
        probe::log_in(dialer, addresses.get(&target)?).await.ok().map(|()| target)
    };
    join_all(voters.iter().copied().map(check)).await.into_iter().flatten().collect()
}

/// The turn to stop, until this is dropped.
struct Turn {
    _renewal: AbortOnDrop,
}

impl Turn {
    async fn take(local: &Local) -> Option<Self> {
        let restarts = ask(local, Claim::Take).await?.restarts;
        let is_granted = restarts.is_none_or(|it| it.holder == Some(local.config.node_id));
        (is_granted || Protection::StopTurns.is_disabled()).then(|| {
            let local = local.clone();
            let renew = async move {
                loop {
                    sleep(PAUSE).await;
                    ask(&local, Claim::Keep).await;
                }
            };
            Self { _renewal: AbortOnDrop(tasks::spawn_send(Task::Step, renew)) }
        })
    }
}

/// Delays the stop of a node that serves, and holds the node's turn until it is dropped.
#[derive(Default)]
pub(crate) struct SafeStop {
    guard: Mutex<Option<Guard>>,
    turn: Mutex<Option<Turn>>,
}

impl SafeStop {
    /// Call this once the node serves. Until then, it stops at once.
    pub(crate) fn arm(&self, local: Local, is_ready: impl Fn() -> bool + Send + Sync + 'static) {
        let limit_ms = local.config.settings.int("kelda.safe.stop.timeout.ms").unsigned_abs();
        if limit_ms == 0 || Protection::SafeStop.is_disabled() {
            return;
        }
        let was_published = Arc::new(AtomicBool::new(false));
        let lookups = await_record(local.clone(), Arc::clone(&was_published));
        *lock(&self.guard) = Some(Guard {
            local,
            limit: Duration::from_millis(limit_ms),
            is_ready: Box::new(is_ready),
            was_published,
            _lookups: AbortOnDrop(tasks::spawn_send(Task::Step, lookups)),
        });
    }

    /// Returns when the node should stop.
    pub(crate) async fn wait(&self) {
        let Some(guard) = lock(&self.guard).take().filter(Guard::has_peers) else { return };
        service_manager::extend_timeout(guard.limit.saturating_add(LOG_INTERVAL));
        match timeout(guard.limit, guard.wait()).await {
            Ok(turn) => *lock(&self.turn) = turn,
            Err(_) => tracing::warn!(
                "stopping without a safe moment: kelda.safe.stop.timeout.ms has passed"
            ),
        }
    }
}

/// Notes that DNS has this node's name. A cache may deny a new name at first.
async fn await_record(local: Local, was_published: Arc<AtomicBool>) {
    for _ in 0..LOOKUPS_MAX {
        match name::look_up(&local).await {
            Record::Missing => sleep(LOOKUP_PAUSE).await,
            Record::NotNeeded => return,
            Record::Current | Record::Outdated => {
                return was_published.store(true, Ordering::Relaxed);
            }
        }
    }
}

struct Guard {
    local: Local,
    limit: Duration,
    is_ready: Box<dyn Fn() -> bool + Send + Sync>,
    was_published: Arc<AtomicBool>,
    _lookups: AbortOnDrop,
}

impl Guard {
    fn has_peers(&self) -> bool {
        !self.local.config.is_alone || self.local.controller.image().brokers().count() > 1
    }

    /// Returns the node's turn, or `None` if waiting cannot help.
    async fn wait(&self) -> Option<Turn> {
        let (local, mut useful, mut logged) = (&self.local, Instant::now(), None::<Instant>);
        loop {
            let mut costs = assess(local).await;
            if costs.verdict() != Verdict::Wait
                && let Some(turn) = Turn::take(local).await
            {
                // The previous holder may have stopped since the first check.
                costs = assess(local).await;
                if costs.verdict() == Verdict::Unavoidable {
                    tracing::warn!(
                        "waiting cannot make this stop safe: {}",
                        costs.reasons().join("; ")
                    );
                }
                if costs.verdict() != Verdict::Wait {
                    return Some(turn);
                }
            }
            // A broker serves without a quorum, and could not start again. A controller's restart
            // may be what repairs the quorum.
            if (self.is_ready)() && !(costs.lacks_quorum() && local.config.roles.controller) {
                useful = Instant::now();
            } else if useful.elapsed() >= USELESS_FOR {
                tracing::warn!(
                    "stopping without a safe moment: the node is not ready, or has no quorum"
                );
                return None;
            }
            if self.was_published.load(Ordering::Relaxed)
                && name::look_up(local).await == Record::Missing
            {
                tracing::warn!("stopping without a safe moment: the node's DNS record was deleted");
                return None;
            }
            if costs.verdict() == Verdict::Wait
                && logged.is_none_or(|it| it.elapsed() >= LOG_INTERVAL)
            {
                logged = Some(Instant::now());
                let reasons = costs.reasons().join("; ");
                service_manager::status(&format!("stopping: waiting until it is safe: {reasons}"));
                tracing::warn!(
                    "serving until it is safe to stop, or until a second signal: {reasons}"
                );
            }
            sleep(PAUSE).await;
        }
    }
}
