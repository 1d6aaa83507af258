//! Measures the lag of the groups that this broker coordinates, wherever their partitions are led.
//!
//! Groups are measured in batches, which bounds the memory. A batch takes up to three steps: share
//! group offsets, log offsets, timestamps. Each step queries all brokers concurrently and ends
//! after [`STEP_TIMEOUT`] with the results that it has.

use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use controller::MetadataImage;
use foldhash::fast::FixedState;
use kelda_client::clock::wall_clock;
use kelda_coordinator::group::{
    GroupKind, GroupRequest, GroupRequestBody, GroupResponse, RequestContext,
};
use kelda_coordinator::share::ShareRequest;
use kelda_coordinator::topics::SHARE_STATE_TOPIC;
use kelda_coordinator::view::GroupView;
use protocol_compat::ids::{BrokerId, Offset, PartitionIndex, Timestamp};
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::time::{Instant, timeout_at};

use super::exporter::{GroupLag, Lag, Lags};
use super::group_lags::GroupLags;
use super::view::{GROUP_ENTRIES, GroupSource, Scrape, ask_cores, end_step, groups_of};
use crate::coordination::host;
use crate::core::Core;
use crate::core::shared::Shared;
use crate::fetch::remote_offsets::{self, POSITIONS_MAX, Position};
use crate::net::peer::requests::{EARLIEST, LATEST};
use crate::partition::Place;
use crate::runtime::tasks::{self, Task};
use crate::share::state;

/// Three steps stay below Prometheus' default scrape timeout of 10 seconds.
const STEP_TIMEOUT: Duration = Duration::from_secs(2);

/// The offsets in a batch, unless one group has more.
const BATCH_OFFSETS: usize = 50_000;
/// What a share group counts in a batch, because its partitions are not known in advance.
const SHARE_GROUP_OFFSETS: usize = 100;

/// The limits of one [`sample`]: the groups' entries that it lists, and the offsets that it reads.
const SAMPLE_WORK: usize = 200_000;
const SAMPLE_OFFSETS: usize = 20_000;
const SAMPLE_STEP_TIMEOUT: Duration = Duration::from_secs(1);

/// The index of a group in [`Lags`], and of a partition in that group.
type Slot = (usize, usize);

type Offsets = HashMap<(Arc<str>, PartitionIndex), Option<Offset>, FixedState>;

/// The lags in records and seconds. A value that no broker reported in time stays unknown. Returns
/// `None` if a core is blocked.
///
/// `scrape` is borrowed mutably only to keep the future `Send`.
pub(super) async fn measure(
    shared: &Arc<Shared>,
    scrape: &mut Scrape,
    sources: &[GroupSource],
    partitions_max: usize,
) -> Option<GroupLags> {
    let mut measured = GroupLags::new(partitions_max);
    let (mut measurement, groups) = (Measurement::of_scrape(shared, scrape), &scrape.view.groups);
    let weights = groups.iter().zip(sources).map(|(group, source)| weight(group, source));
    for batch in batches(weights) {
        let (groups, sources) = (&groups[batch.clone()], &sources[batch]);
        let mut lags = super::unless_blocked(shared, read_offsets(shared, groups, sources)).await?;
        measurement.fill(groups, &mut lags).await;
        spend(&mut measurement.ages_left, |timeout| {
            fill_ages(shared, &mut lags, wall_clock(), timeout)
        })
        .await;
        lags.0.iter().for_each(|group| measured.add(group));
    }
    Some(measured)
}

/// The lags in records of at most `groups_max` groups, those with members first. The work is bounded
/// however many groups and partitions there are.
pub(super) async fn sample(shared: &Arc<Shared>, groups_max: usize) -> Lags {
    let cores = Vec::from_iter(shared.placement.cores());
    let jobs = cores.iter().map(|id| (*id, (SAMPLE_WORK / 2 / cores.len()).max(SAMPLE_OFFSETS)));
    let listed = ask_cores(shared, Vec::from_iter(jobs), |core, work| async move {
        // Empty groups must not use up the work before those with members are listed.
        let mut groups = groups_of(&core, work, |members| members > 0).await;
        groups.extend(groups_of(&core, work, |members| members == 0).await);
        groups
    });
    let mut listed = Vec::from_iter(listed.await.into_iter().flatten());
    listed.sort_unstable_by(|(a, _), (b, _)| (a.members == 0, &a.id).cmp(&(b.members == 0, &b.id)));
    let mut room = SAMPLE_OFFSETS;
    listed.retain(|(group, source)| {
        room.checked_sub(weight(group, source)).map(|left| room = left).is_some()
    });
    let (groups, sources): (Vec<_>, Vec<_>) = listed.into_iter().take(groups_max).unzip();
    let mut lags = read_offsets(shared, &groups, &sources).await;
    Measurement::new(shared, shared.controller.image(), SAMPLE_STEP_TIMEOUT)
        .fill(&groups, &mut lags)
        .await;
    lags
}

fn weight(group: &GroupView, source: &GroupSource) -> usize {
    source.offsets + if group.kind == GroupKind::Share { SHARE_GROUP_OFFSETS } else { 1 }
}

/// Divides the groups with these numbers of offsets into batches.
fn batches(offsets: impl Iterator<Item = usize>) -> Vec<Range<usize>> {
    let (mut batches, mut size) = (Vec::<Range<usize>>::new(), 0);
    for (index, offsets) in offsets.enumerate() {
        size += offsets;
        match batches.last_mut().filter(|_| size <= BATCH_OFFSETS) {
            Some(batch) => batch.end += 1,
            None => {
                batches.push(index..index + 1);
                size = offsets;
            }
        }
    }
    batches
}

/// Reads the committed offsets of the groups from their cores.
async fn read_offsets(shared: &Shared, groups: &[GroupView], sources: &[GroupSource]) -> Lags {
    let mut wanted: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for (index, (group, source)) in groups.iter().zip(sources).enumerate() {
        if source.offsets > 0 {
            let of_core = wanted.entry(source.core).or_default();
            of_core.push((index, source.shard, Arc::clone(&group.id)));
        }
    }
    let read = ask_cores(shared, wanted, |core, wanted| async move {
        let (mut found, mut work) = (Vec::new(), 0);
        for (index, shard, id) in wanted {
            let offsets = core.coordinators.read(shard, |it| it.positions(&id)).unwrap_or_default();
            work += GROUP_ENTRIES + offsets.len();
            found.push((index, offsets));
            end_step(&mut work).await;
        }
        found
    });
    let mut lags = Vec::from_iter(groups.iter().map(|group| GroupLag::unmeasured(group, &[])));
    let mut work = 0;
    for (index, offsets) in read.await.into_iter().flatten() {
        lags[index] = GroupLag::unmeasured(&groups[index], &offsets);
        work += GROUP_ENTRIES + offsets.len();
        end_step(&mut work).await;
    }
    Lags(lags)
}

/// What the batches of one scrape share.
struct Measurement<'a> {
    shared: &'a Arc<Shared>,
    image: Arc<MetadataImage>,
    /// The high watermarks. `None` if the partition has no leader, or its leader reported none.
    ends: Offsets,
    /// The log start offsets of the partitions in which some group has no offset.
    starts: Offsets,
    /// The leaders that are not asked: those that have timed out, and in a scrape this broker.
    skipped: BTreeSet<BrokerId>,
    /// The time that is left for each step, over all batches.
    shares_left: Duration,
    ends_left: Duration,
    ages_left: Duration,
}

impl<'a> Measurement<'a> {
    fn new(shared: &'a Arc<Shared>, image: Arc<MetadataImage>, timeout: Duration) -> Self {
        // A stalled broker reports only what it knows without further requests.
        let left = if shared.progress.stall().is_some() { Duration::ZERO } else { 2 * timeout };
        let (ends, starts, skipped) = Default::default();
        Self {
            shared,
            image,
            ends,
            starts,
            skipped,
            shares_left: left,
            ends_left: left,
            ages_left: left,
        }
    }

    /// A scrape already has the offsets of this broker.
    fn of_scrape(shared: &'a Arc<Shared>, scrape: &Scrape) -> Self {
        let mut new = Self::new(shared, Arc::clone(&scrape.image), STEP_TIMEOUT);
        for it in scrape.view.partitions.iter().filter(|partition| partition.led.is_some()) {
            new.starts.insert((Arc::clone(&it.topic), it.index), Some(it.log_start));
            new.ends.insert((Arc::clone(&it.topic), it.index), Some(it.high_watermark));
        }
        new.skipped.insert(shared.node_id());
        new
    }

    async fn fill(&mut self, groups: &[GroupView], lags: &mut Lags) {
        let (shared, image) = (self.shared, Arc::clone(&self.image));
        let completed = spend(&mut self.shares_left, |timeout| {
            add_share_offsets(shared, &image, groups, lags, timeout)
        })
        .await;
        self.ask_leaders(lags, Edge::End).await;
        self.ask_leaders(lags, Edge::Start).await;
        let mut work = 0;
        for (group_index, group) in lags.0.iter_mut().enumerate() {
            for (index, lag) in group.partitions.iter_mut().enumerate() {
                let key = (Arc::clone(&lag.topic), lag.partition);
                let [start, end] = [&self.starts, &self.ends].map(|it| *it.get(&key)?);
                let completed = completed.get(&(group_index, index)).copied().unwrap_or(0);
                lag.set_end(start, end, completed);
            }
            if groups[group_index].kind == GroupKind::Share {
                let partitions = &mut group.partitions;
                partitions.retain(|lag| lag.committed != NOT_STARTED);
                partitions.sort_by(|a, b| (&a.topic, a.partition).cmp(&(&b.topic, b.partition)));
            }
            work += GROUP_ENTRIES + group.partitions.len();
            end_step(&mut work).await;
        }
    }

    /// Asks the leaders for the offsets that no earlier batch has asked for.
    async fn ask_leaders(&mut self, lags: &Lags, edge: Edge) {
        let known = if edge == Edge::Start { &mut self.starts } else { &mut self.ends };
        let (mut new, mut work) = (Vec::new(), 0);
        let all = lags.0.iter().flat_map(|group| &group.partitions);
        for lag in all.filter(|lag| edge == Edge::End || lag.committed == Lag::UNCOMMITTED) {
            if let Entry::Vacant(entry) = known.entry((Arc::clone(&lag.topic), lag.partition)) {
                entry.insert(None);
                new.push((Arc::clone(&lag.topic), lag.partition, Offset(0)));
            }
            work += 1;
            end_step(&mut work).await;
        }
        let mut wanted = by_leader(&self.image, new.into_iter());
        wanted.retain(|leader, _| self.skipped.insert(*leader));
        let (shared, jobs) = (self.shared, wanted.into_iter().map(move |job| (job, edge)));
        let ask = |timeout| {
            gather(shared, timeout, jobs, |core, ((leader, positions), edge), results| async move {
                let timestamp = if edge == Edge::Start { EARLIEST } else { LATEST };
                let offsets = match leader == core.shared.node_id() {
                    true => local_offsets(&core, positions, edge).await,
                    false => remote_offsets::offsets(&core, leader, &positions, timestamp).await,
                };
                let _ = results.send((leader, offsets));
            })
        };
        for (leader, offsets) in spend(&mut self.ends_left, ask).await {
            self.skipped.remove(&leader);
            known.extend(offsets.into_iter().map(|(topic, at, it)| ((topic, at), Some(it))));
        }
    }
}

/// The log start offset or the high watermark.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Edge {
    Start,
    End,
}

/// The offsets of those partitions that this broker leads.
async fn local_offsets(core: &Core, positions: Vec<Position>, edge: Edge) -> Vec<Position> {
    fn place(core: &Core, (topic, index, _): &Position) -> Option<Place> {
        Some(core.partitions.topic_by_name(topic)?.place(*index))
    }
    let mut by_owner: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for position in positions {
        let owner =
            if let Some(Place::Remote(owner)) = place(core, &position) { owner } else { core.id };
        by_owner.entry(owner).or_default().push(position);
    }
    let jobs = Vec::from_iter(by_owner.into_iter().map(|(owner, all)| (owner, (all, edge))));
    let found = ask_cores(&core.shared, jobs, |core, (positions, edge)| async move {
        let (mut found, mut work) = (Vec::new(), 0);
        for position in positions {
            if let Some(Place::Online(partition)) = place(&core, &position) {
                let replica = partition.replica.borrow();
                let offset = match edge {
                    Edge::Start => replica.log().log_start_offset(),
                    Edge::End => replica.log().high_watermark(),
                };
                found.push((position.0, position.1, offset));
            }
            work += GROUP_ENTRIES;
            end_step(&mut work).await;
        }
        found
    });
    found.await.into_iter().flatten().collect()
}

/// Runs a step with a timeout and deducts its duration from `left`, unless no time is left. Half of
/// the time stays for later batches, so that one slow peer does not cost them their series.
async fn spend<T: Default, F: Future<Output = T>>(
    left: &mut Duration,
    step: impl FnOnce(Duration) -> F,
) -> T {
    if left.is_zero() {
        return T::default();
    }
    let began = Instant::now();
    let result = step(STEP_TIMEOUT.min(*left / 2)).await;
    *left = left.saturating_sub(began.elapsed());
    result
}

/// The start offset of a share partition that the group has not fetched from, so it has no lag.
const NOT_STARTED: i64 = -3;
/// The start offset of a share partition whose share coordinator did not respond.
const UNAVAILABLE: i64 = -2;

/// Adds the partitions of share groups with their start offsets. Returns the number of records
/// after each start offset whose delivery is complete.
async fn add_share_offsets(
    shared: &Shared,
    image: &MetadataImage,
    groups: &[GroupView],
    lags: &mut Lags,
    timeout: Duration,
) -> HashMap<Slot, i64> {
    let began = Instant::now();
    let groups = groups.iter().enumerate();
    let groups: Vec<_> = groups
        .filter(|(_, group)| group.kind == GroupKind::Share)
        .map(|(index, group)| (index, Arc::clone(&group.id)))
        .collect();
    // A shard that cannot commit delays its response; leave time for the groups of other shards.
    let groups = gather(shared, timeout / 2, groups, |core, (index, id), results| async move {
        let context =
            RequestContext { api_version: 0, client_id: "".into(), client_host: "".into() };
        let body = GroupRequestBody::ShareGroupPartitions(Arc::clone(&id));
        let response = host::ask(&core, &id, GroupRequest { context, body }).await;
        if let GroupResponse::ShareGroupPartitions(Ok(partitions)) = response {
            let _ = results.send((index, partitions));
        }
    })
    .await;
    let shards = image.topics().by_name(SHARE_STATE_TOPIC);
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
    let left = timeout.saturating_sub(began.elapsed());
    let states = gather(shared, left, keys, |core, (_, keys), results| async move {
        for (slot, key) in keys {
            if let Ok(state) = state::ask(&core, &key, ShareRequest::Look(key.clone())).await {
                let _ = results.send((slot, state.map(|it| (it.start_offset, it.done_count))));
            }
        }
    })
    .await;
    let mut completed = HashMap::new();
    for ((group, index), state) in states {
        let (start_offset, count) = state.filter(|it| it.0 >= 0).unwrap_or((NOT_STARTED, 0));
        lags.0[group].partitions[index].committed = start_offset;
        completed.insert((group, index), i64::from(count.max(0)));
    }
    completed
}

/// Fills in the age of the first unconsumed batch of each partition in which a group lags.
async fn fill_ages(shared: &Shared, lags: &mut Lags, now: Timestamp, timeout: Duration) {
    let all = lags.0.iter().flat_map(|group| &group.partitions);
    let lagging = all.filter(|lag| lag.records > Some(0)).map(position);
    let lagging = by_leader(&shared.controller.image(), lagging);
    let times = gather(shared, timeout, lagging, |core, (leader, positions), results| async move {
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
    (Arc::clone(&lag.topic), lag.partition, Offset(lag.committed.max(0)))
}

/// The distinct positions, sorted, for each leader.
fn by_leader(
    image: &MetadataImage,
    positions: impl Iterator<Item = Position>,
) -> BTreeMap<BrokerId, Vec<Position>> {
    let mut leaders: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for position in positions.collect::<BTreeSet<_>>() {
        let topic = image.topics().by_name(&position.0);
        if let Some(leader) = topic.and_then(|topic| topic.partition(position.1)?.leader) {
            leaders.entry(leader).or_default().push(position);
        }
    }
    leaders
}

/// Runs the jobs concurrently on the first core and returns what they send within `timeout`.
async fn gather<J: Send + 'static, T: Send + 'static, F: Future<Output = ()> + 'static>(
    shared: &Shared,
    timeout: Duration,
    jobs: impl IntoIterator<Item = J> + Send + 'static,
    run: fn(Rc<Core>, J, UnboundedSender<T>) -> F,
) -> Vec<T> {
    let (deadline, jobs, mut results) =
        (Instant::now() + timeout, Vec::from_iter(jobs), Vec::new());
    let first = shared.placement.cores().next().filter(|_| !jobs.is_empty());
    let Some(first) = first else { return results };
    let (sender, mut receiver) = unbounded_channel();
    shared.mailbox(first).answer(move |core| {
        for job in jobs {
            tasks::spawn(
                Task::Request,
                timeout_at(deadline, run(Rc::clone(core), job, sender.clone())),
            );
        }
    });
    while let Ok(Some(result)) = timeout_at(deadline, receiver.recv()).await {
        results.push(result);
    }
    results
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batches_cover_every_group_once_and_only_a_single_group_exceeds_the_size() {
        let half = BATCH_OFFSETS / 2;
        let offsets = [half, half, 1, 2 * BATCH_OFFSETS, 1, 1];
        assert_eq!(batches(offsets.into_iter()), [0..2, 2..3, 3..4, 4..6]);
        assert!(batches(std::iter::empty()).is_empty());
    }
}
