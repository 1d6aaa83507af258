//! Acquires records for one ShareFetch within its limits and quota, and waits if there are none.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use kafka_protocol::messages::ShareFetchRequest;
use kelda_coordinator::share_partition::{Acquired, Wanted};
use protocol_compat::ErrorCode;
use protocol_compat::hot::TopicRef;
use protocol_compat::hot::fetch_request::FetchPartition;
use protocol_compat::ids::{Offset, PartitionIndex, TopicId};
use tokio::time::Instant;

use super::acquire::{Take, Taken, available_bytes, pass_turn, try_take};
use super::session::{Places, Reader};
use super::state::key;
use crate::core::Core;
use crate::fetch::read::{PollFor, unwatch};
use crate::fetch::session::Planned;
use crate::quota::ClientLimits;
use crate::replica::waiters::{Poll, PollRef};
use crate::runtime::clock::monotonic;
use crate::runtime::stats::counters::Flow;

/// Returns the outcome for each of `places`. A throttled client acquires nothing, so that the
/// records stay available to the other members.
pub(crate) async fn fetch(
    core: &Rc<Core>,
    reader: &Reader,
    places: &Places,
    request: &ShareFetchRequest,
    is_strict: bool,
    quota: Option<&ClientLimits>,
    check_access: &dyn Fn(TopicId) -> Result<(), ErrorCode>,
) -> Vec<Taken> {
    let max_bytes = u32::try_from(request.max_bytes)
        .unwrap_or(0)
        .min(core.config().fetch_max_bytes)
        .min(quota.map_or(u32::MAX, |quota| quota.fetch_max_bytes(monotonic())))
        .max(1);
    let min_bytes = u32::try_from(request.min_bytes).unwrap_or(0).min(max_bytes);
    let (records_max, batch_size) = (request.max_records.into(), request.batch_size.into());
    let mut fetch = Fetch {
        core,
        reader,
        places,
        quota,
        check_access,
        max_bytes,
        size_bytes: 0,
        wanted: Wanted { records_max, is_strict, batch_size },
        taken: places.iter().map(|_| Taken::nothing(ErrorCode::None)).collect(),
        waiting: None,
    };
    let wait = Duration::from_millis(u64::try_from(request.max_wait_ms).unwrap_or(0));
    let may_wait = !wait.is_zero() && min_bytes > 0 && !places.is_empty();
    if !may_wait || min_bytes == 1 {
        fetch.acquire(0..places.len()).await;
    }
    if may_wait && !fetch.is_complete() {
        fetch.wait(min_bytes, Instant::now() + wait).await;
    }
    std::mem::take(&mut fetch.taken)
}

/// A request in progress.
struct Fetch<'a> {
    core: &'a Rc<Core>,
    reader: &'a Reader,
    places: &'a Places,
    quota: Option<&'a ClientLimits>,
    /// Called before each acquisition, because the ACLs may change while the request waits.
    check_access: &'a dyn Fn(TopicId) -> Result<(), ErrorCode>,
    max_bytes: u32,
    /// The bytes acquired so far.
    size_bytes: u32,
    /// The records that the request may still acquire.
    wanted: Wanted,
    taken: Vec<Taken>,
    /// The number of the long poll, and the owner of its queue ticket.
    waiting: Option<(u64, Arc<()>)>,
}

impl Fetch<'_> {
    fn is_throttled(&self) -> bool {
        self.quota.is_some_and(|quota| !quota.fetch_throttle(monotonic()).is_zero())
    }

    fn is_complete(&self) -> bool {
        self.size_bytes > 0
            || self.taken.iter().any(|taken| taken.error != ErrorCode::None)
            || self.is_throttled()
    }

    async fn wait(&mut self, min_bytes: u32, deadline: Instant) {
        let poll = Rc::new(Poll::default());
        self.waiting = Some((self.core.polls.register(&poll), Arc::new(())));
        let count = self.places.len();
        let all = || (0..count).collect::<Vec<_>>();
        let changed = async || {
            let indexes = tokio::time::timeout_at(deadline, poll.changed()).await.ok()?;
            let indexes = indexes.map(|list| list.into_iter().map(|at| at as usize).collect());
            (Instant::now() < deadline).then(|| indexes.unwrap_or_else(all))
        };
        let mut sizes = BTreeMap::new();
        let mut next = (min_bytes > 1).then(all);
        while let Some(indexes) = next {
            for at in indexes {
                // An error ends the wait, and the acquisition reports it.
                sizes.insert(
                    at,
                    u64::from(self.available(at, min_bytes).await.unwrap_or(min_bytes)),
                );
            }
            let is_enough = sizes.values().sum::<u64>() >= u64::from(min_bytes);
            next = if is_enough { None } else { changed().await };
        }
        let mut next = Some(all());
        while let Some(indexes) = next {
            self.acquire(indexes).await;
            next = if self.is_complete() { None } else { changed().await };
        }
    }

    fn take(&self, at: usize, max_bytes: u32) -> Option<Take> {
        let (topic, partition) = self.places.get_index(at)?;
        let index = u32::try_from(at).ok()?;
        Some(Take {
            key: key(&self.reader.group, *topic, partition.0),
            member: Arc::clone(&self.reader.member),
            max_bytes,
            wanted: self.wanted,
            watch: self.waiting.as_ref().map(|(number, _)| (self.core.id, *number, index)),
        })
    }

    async fn available(&self, at: usize, max_bytes: u32) -> Option<u32> {
        let take = self.take(at, max_bytes)?;
        let owner = self.core.owner_of(take.key.topic, take.key.partition);
        let measure = move |core| async move { available_bytes(&core, &take).await };
        self.core.on_core_async(owner, measure).await.ok()?.ok()
    }

    /// Acquires from one partition after the other. Each gets an equal share of the byte limit.
    async fn acquire(&mut self, indexes: impl IntoIterator<Item = usize>) {
        let count = u32::try_from(self.places.len()).unwrap_or(u32::MAX).max(1);
        for at in indexes {
            let max_bytes =
                self.max_bytes.div_ceil(count).min(self.max_bytes.saturating_sub(self.size_bytes));
            if self.wanted.records_max <= 0 || max_bytes == 0 || self.is_throttled() {
                return;
            }
            let (Some(take), Some(out)) = (self.take(at, max_bytes), self.taken.get_mut(at)) else {
                continue;
            };
            let (topic, is_first) = (take.key.topic, self.size_bytes == 0);
            if let Err(code) = (self.check_access)(topic) {
                *out = Taken::nothing(code);
                continue;
            }
            let ticket = self.waiting.as_ref().map(|(_, owner)| Arc::downgrade(owner));
            let owner = self.core.owner_of(topic, take.key.partition);
            let taken = self.core.on_core_async(owner, move |core| async move {
                try_take(&core, &take, ticket.as_ref(), is_first).await
            });
            let taken = taken.await.unwrap_or(Err(ErrorCode::NotLeaderOrFollower));
            *out = taken.unwrap_or_else(Taken::nothing);
            let Some(slice) = &out.slice else { continue };
            self.wanted.records_max -= out.acquired.iter().map(Acquired::count).sum::<i64>();
            self.size_bytes = self.size_bytes.saturating_add(slice.len);
            if let Some(quota) = self.quota {
                quota.fetched(monotonic(), u64::from(slice.len));
            }
            if let Some(topic) = self.core.partitions.topic_by_id(topic) {
                self.core.count(&topic, Flow::BytesOut, u64::from(slice.len));
            }
        }
    }
}

/// Ends the long poll, also when the connection closes during it.
impl Drop for Fetch<'_> {
    fn drop(&mut self) {
        let Some((number, ticket)) = self.waiting.take() else { return };
        drop(ticket);
        let shared = &self.core.shared;
        let mailbox = shared.mailbox(self.core.id).clone();
        let local = PollRef::Remote { mailbox, core: self.core.id, number };
        let planned: Vec<_> = self.places.iter().map(planned).collect();
        unwatch(self.core, &planned, &PollFor { local, number });
        let mut keys = BTreeMap::<_, Vec<_>>::new();
        for (topic, partition) in self.places {
            let owner = self.core.owner_of(*topic, *partition);
            keys.entry(owner).or_default().push(key(&self.reader.group, *topic, partition.0));
        }
        for (owner, keys) in keys {
            shared
                .mailbox(owner)
                .answer(move |core| keys.iter().for_each(|key| pass_turn(core, key)));
        }
    }
}

fn planned(place: &(TopicId, PartitionIndex)) -> Planned {
    let partition = FetchPartition {
        partition: place.1,
        current_leader_epoch: None,
        fetch_offset: Offset(0),
        last_fetched_epoch: None,
        log_start_offset: -1,
        partition_max_bytes: 0,
        replica_directory_id: None,
        high_watermark: None,
    };
    Planned { topic: TopicRef::Id(place.0), partition }
}
