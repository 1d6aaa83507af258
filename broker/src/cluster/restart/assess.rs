//! Gathers the facts that decide what the stop of this node would cost.

use std::time::Duration;

use controller::Asked;
use controller::facts::{Cause, Facts, Scope};
use controller::restarts::{Claim, Restarts};
use futures_util::future::join_all;
use kafka_protocol::messages::describe_quorum_response::{PartitionData, ReplicaState};
use kelda_client::membership::describe;
use protocol_compat::ids::BrokerId;
use storage::mutation::Safeguard;
use tokio::time::{Instant, sleep, timeout};

use super::costs::{self, Cost, Costs};
use super::{Local, replicas};
use crate::net::probe::{self, Outcome};

const POLL: Duration = Duration::from_millis(100);
/// The silence after which the controller, or a voter, counts as absent.
const SILENCE: Duration = Duration::from_secs(3);
/// Longer than the time between two checks of a node that waits.
const STOPPING_FOR: Duration = Duration::from_secs(10);

/// What the active controller says. A controller that grants no turns has no [`Restarts`].
pub(super) struct Quorum {
    state: PartitionData,
    pub(super) restarts: Option<Restarts>,
}

pub(super) async fn ask(local: &Local, claim: Claim) -> Option<Quorum> {
    let request = claim.attach(local.config.node_id, describe());
    let response = local.controller.ask_within(request, Asked::default(), SILENCE);
    let response = timeout(2 * SILENCE, response).await.ok()?;
    let restarts = Restarts::read(&response);
    let state = response.topics.into_iter().next()?.partitions.into_iter().next()?;
    (state.error_code == 0).then_some(Quorum { state, restarts })
}

/// What the stop of this node would cost now. Meanwhile the leaders learn that it is stopping, and
/// take back the followers that they have done without.
pub(crate) async fn assess(local: &Local) -> Costs {
    let own = local.config.node_id;
    let Some(first) = ask(local, Claim::Look).await else {
        return Costs::from_iter([Cost::NoQuorumLeader]);
    };
    let voters = Vec::from_iter(first.state.current_voters.iter().map(id_of));
    let image = local.controller.image();
    if let Some(broker) = image.broker(own) {
        local.security.to_brokers.peers.observe(broker, Cause::Stopping, STOPPING_FOR);
    }
    let fit = async {
        match costs::voters_needed(&voters, own) {
            Some(_) => reached(local, &following(local, &first.state).await).await,
            None => Vec::new(),
        }
    };
    let (fit, mut facts) = tokio::join!(fit, replicas::probe(local));
    // The ISRs are read last, because the probes can take seconds.
    let Some(Quorum { state, restarts }) = ask(local, Claim::Look).await else {
        return Costs::from_iter([Cost::NoQuorumLeader]);
    };
    let Restarts { holder, returning, .. } = restarts.unwrap_or_default();
    let holder = holder.filter(|id| *id != own && !Safeguard::StopTurns.is_disabled());
    let is_behind = !catches_up(local, state.high_watermark).await;
    let of_cluster = [
        holder.map(Cost::OtherStop),
        is_behind.then_some(Cost::MetadataBehind),
        costs::of_quorum(&voters, own, &fit),
    ];
    let image = local.controller.image();
    facts.extend(returning.into_iter().map(|id| (id, Cause::Reconnecting, Scope::Broker)));
    let facts = Facts(facts).with_metadata(&image);
    let of_partitions = costs::of_partitions(&local.config, &image, &facts);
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
        let request = probe::Request::of_serving(target);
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
