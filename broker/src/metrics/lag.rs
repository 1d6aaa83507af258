//! Measures the lag of the groups that this broker coordinates, wherever their partitions are led.
//!
//! A scrape takes up to three steps: share group offsets, high watermarks, timestamps. Each step
//! queries all brokers concurrently and ends after [`STEP_TIMEOUT`] with the results that it has.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use controller::MetadataImage;
use kelda_client::clock::wall_clock;
use kelda_coordinator::group::{
    GroupKind, GroupRequest, GroupRequestBody, GroupResponse, RequestContext,
};
use kelda_coordinator::share::ShareRequest;
use kelda_coordinator::topics::SHARE_STATE_TOPIC;
use protocol_compat::ids::{BrokerId, Offset, Timestamp};
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::time::{Instant, timeout_at};

use super::exporter::{Lag, Lags};
use super::view::Scrape;
use crate::coordination::host;
use crate::core::Core;
use crate::core::shared::Shared;
use crate::fetch::remote_offsets::{self, POSITIONS_MAX, Position};
use crate::share::state;

/// Three steps stay below Prometheus' default scrape timeout of 10 seconds.
const STEP_TIMEOUT: Duration = Duration::from_secs(2);

/// The index of a group in [`Lags`], and of a partition in that group.
type Slot = (usize, usize);

/// The lags in records and seconds. A value that no broker reported in time stays unknown.
///
/// `scrape` is borrowed mutably only to keep the future `Send`.
pub(super) async fn measure(shared: &Arc<Shared>, scrape: &mut Scrape) -> Lags {
    let mut lags = Lags::of(scrape);
    if shared.progress.stall().is_some() {
        return lags;
    }
    let completed = add_share_offsets(shared, scrape, &mut lags).await;
    let mut remote = by_leader(&scrape.image, &lags, |lag| lag.records.is_none());
    remote.remove(&shared.node_id());
    let remote =
        gather(shared, step_deadline(), remote, |core, (leader, positions), results| async move {
            let _ = results.send(remote_offsets::high_watermarks(&core, leader, &positions).await);
        })
        .await;
    let mut ends = scrape.view.high_watermarks();
    ends.extend(remote.iter().flatten().map(|(topic, index, end)| ((&**topic, *index), *end)));
    for (group_index, group) in lags.0.iter_mut().enumerate() {
        for (index, lag) in group.partitions.iter_mut().enumerate() {
            let end = ends.get(&(&*lag.topic, lag.partition)).copied();
            lag.set_end(end, completed.get(&(group_index, index)).copied().unwrap_or(0));
        }
        group.partitions.retain(|lag| lag.committed != NOT_STARTED);
        group.partitions.sort_by(|a, b| (&a.topic, a.partition).cmp(&(&b.topic, b.partition)));
    }
    fill_ages(shared, &mut lags, wall_clock()).await;
    lags
}

/// The start offset of a share partition that the group has not fetched from, so it has no lag.
const NOT_STARTED: i64 = -1;
/// The start offset of a share partition whose share coordinator did not respond.
const UNAVAILABLE: i64 = -2;

/// Adds the partitions of share groups with their start offsets. Returns the number of records
/// after each start offset whose delivery is complete.
async fn add_share_offsets(
    shared: &Shared,
    scrape: &mut Scrape,
    lags: &mut Lags,
) -> HashMap<Slot, i64> {
    let deadline = step_deadline();
    let groups = scrape.view.groups.iter().enumerate();
    let groups: Vec<_> = groups
        .filter(|(_, group)| group.kind == GroupKind::Share)
        .map(|(index, group)| (index, Arc::clone(&group.id)))
        .collect();
    // A shard that cannot commit delays its response; leave time for the groups of other shards.
    let groups = gather(
        shared,
        deadline - STEP_TIMEOUT / 2,
        groups,
        |core, (index, id), results| async move {
            let context =
                RequestContext { api_version: 0, client_id: "".into(), client_host: "".into() };
            let body = GroupRequestBody::ShareGroupPartitions(Arc::clone(&id));
            let response = host::ask(&core, &id, GroupRequest { context, body }).await;
            if let GroupResponse::ShareGroupPartitions(Ok(partitions)) = response {
                let _ = results.send((index, partitions));
            }
        },
    )
    .await;
    let shards = scrape.image.topics().by_name(SHARE_STATE_TOPIC);
    let shards = shards.and_then(|it| i32::try_from(it.partition_count()).ok()).unwrap_or(1);
    let mut keys: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for (index, kept) in groups {
        let group = &mut lags.0[index];
        for (topic, (name, partitions)) in &kept.topics {
            for partition in partitions {
                let key = state::key(&group.group, *topic, partition.0);
                let slot = (index, group.partitions.len());
                keys.entry(key.shard(shards)).or_default().push((slot, key));
                group.partitions.push(Lag::new(name, *partition, UNAVAILABLE));
            }
        }
    }
    let states = gather(shared, deadline, keys, |core, (_, keys), results| async move {
        for (slot, key) in keys {
            if let Ok(state) = state::ask(&core, &key, ShareRequest::Look(key.clone())).await {
                let _ = results.send((slot, state.map(|it| (it.start_offset, it.done_count))));
            }
        }
    })
    .await;
    let mut completed = HashMap::new();
    for ((group, index), state) in states {
        let (start_offset, count) = state.unwrap_or((NOT_STARTED, 0));
        lags.0[group].partitions[index].committed = start_offset;
        completed.insert((group, index), i64::from(count.max(0)));
    }
    completed
}

/// Fills in the age of the first unconsumed batch of each partition in which a group lags.
pub async fn fill_ages(shared: &Arc<Shared>, lags: &mut Lags, now: Timestamp) {
    let lagging = by_leader(&shared.controller.image(), lags, |lag| lag.records > Some(0));
    let times =
        gather(shared, step_deadline(), lagging, |core, (leader, positions), results| async move {
            for chunk in positions.chunks(POSITIONS_MAX) {
                let _ = results.send(remote_offsets::timestamps(&core, leader, chunk).await);
            }
        })
        .await;
    let times: HashMap<Position, i64> = times.into_iter().flatten().collect();
    let all = lags.0.iter_mut().flat_map(|group| &mut group.partitions);
    for lag in all.filter(|lag| lag.records > Some(0)) {
        lag.seconds = times.get(&position(lag)).map(|time| (now.0 - time).max(0) as f64 / 1e3);
    }
}

fn position(lag: &Lag) -> Position {
    (Arc::clone(&lag.topic), lag.partition, Offset(lag.committed))
}

/// The distinct positions of the selected lags, sorted, for each leader.
fn by_leader(
    image: &MetadataImage,
    lags: &Lags,
    select: fn(&&Lag) -> bool,
) -> BTreeMap<BrokerId, Vec<Position>> {
    let selected = lags.0.iter().flat_map(|group| &group.partitions).filter(select);
    let mut leaders: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for position in selected.map(position).collect::<BTreeSet<_>>() {
        let topic = image.topics().by_name(&position.0);
        if let Some(leader) = topic.and_then(|topic| topic.partition(position.1)?.leader) {
            leaders.entry(leader).or_default().push(position);
        }
    }
    leaders
}

fn step_deadline() -> Instant {
    Instant::now() + STEP_TIMEOUT
}

/// Runs the jobs concurrently on the first core and returns what they send before the deadline.
async fn gather<J: Send + 'static, T: Send + 'static, F: Future<Output = ()> + 'static>(
    shared: &Shared,
    deadline: Instant,
    jobs: impl IntoIterator<Item = J> + Send + 'static,
    run: fn(Rc<Core>, J, UnboundedSender<T>) -> F,
) -> Vec<T> {
    let mut results = Vec::new();
    let Some(first) = shared.placement.cores().next() else { return results };
    let (sender, mut receiver) = unbounded_channel();
    shared.mailbox(first).answer(move |core| {
        for job in jobs {
            tokio::task::spawn_local(timeout_at(
                deadline,
                run(Rc::clone(core), job, sender.clone()),
            ));
        }
    });
    while let Ok(Some(result)) = timeout_at(deadline, receiver.recv()).await {
        results.push(result);
    }
    results
}
