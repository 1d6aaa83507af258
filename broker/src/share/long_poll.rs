//! Acquires records for one ShareFetch within its limits and quota, and waits if there are none.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use indexmap::IndexMap;
use kafka_protocol::messages::ShareFetchRequest;
use kelda_coordinator::share_partition::{Acquired, Wanted};
use protocol_compat::ErrorCode;
use protocol_compat::hot::TopicRef;
use protocol_compat::ids::{PartitionIndex, TopicId};
use tokio::time::Instant;

use super::acquire::{Take, Taken, available_bytes, try_take};
use super::marks::Access;
use super::queue::Ticket;
use super::session::{Dropped, Marked, Reader};
use super::state::key;
use crate::core::Core;
use crate::fetch::read::{PollFor, remove_watches};
use crate::quota::ClientLimits;
use crate::replica::waiters::{Poll, PollRef};
use crate::runtime::clock::monotonic;
use crate::runtime::stats::counters::Flow;

/// A request waits for the state of this many partitions. Others load in the background.
const SERIAL_LOADS_MAX: usize = 128;

type Place = (TopicId, PartitionIndex);

/// One request of a session.
pub(crate) struct Round {
    /// The partitions to visit.
    pub(crate) marked: Vec<Marked>,
    /// The number of the latest mark that the request knows.
    seen: u64,
    has_unvisited: bool,
    poll: Rc<Poll>,
    number: u64,
    ticket: Arc<Ticket>,
    session_started: std::time::Instant,
}

/// Applies a request's changes to its session, and selects the partitions that may have records.
pub(crate) async fn begin(
    core: &Rc<Core>,
    reader: &Reader,
    access: Access,
    added: impl Iterator<Item = Place>,
    forgotten: impl Iterator<Item = Place>,
) -> Result<Round, ErrorCode> {
    core.drain_mailbox().await;
    let mut sessions = core.shares.sessions.borrow_mut();
    let session = sessions.get(reader).ok_or(ErrorCode::ShareSessionNotFound)?;
    let number = *session.poll.get_or_insert_with(|| core.polls.register(&Rc::default()));
    let poll = core.polls.get(number).unwrap_or_default();
    session.mark(poll.take());
    sessions.account(&core.shared.memory);
    sessions.update(reader, added, forgotten)?;
    let session = sessions.get(reader).ok_or(ErrorCode::ShareSessionNotFound)?;
    let marked = session.begin_visits(access, core.now());
    let (has_unvisited, ticket) = (marked.len() < session.len(), Arc::clone(&session.ticket));
    let session_started = session.started;
    drop(sessions);
    release_watches(core);
    let seen = marked.iter().map(|it| it.number).max().unwrap_or(0);
    Ok(Round { marked, seen, has_unvisited, poll, number, ticket, session_started })
}

/// Removes the watches of the partitions that sessions have dropped.
pub(crate) fn release_watches(core: &Core) {
    core.shares.sessions.borrow_mut().account(&core.shared.memory);
    let dropped = core.shares.sessions.borrow_mut().take_dropped();
    for Dropped { poll: number, places, is_closed } in dropped {
        let mailbox = core.shared.mailbox(core.id).clone();
        let poll = PollFor { local: PollRef::Remote { mailbox, core: core.id, number }, number };
        let places: Vec<_> = places.iter().map(|(id, index)| (TopicRef::Id(*id), *index)).collect();
        remove_watches(core, places.iter().map(|(topic, index)| (topic, *index)), &poll);
        if is_closed {
            core.polls.unregister(number);
        }
    }
}

/// Returns the outcome for each partition that was visited. A throttled client acquires nothing,
/// so that the records stay available to the other members.
pub(crate) async fn fetch(
    core: &Rc<Core>,
    reader: &Reader,
    round: Round,
    request: &ShareFetchRequest,
    is_strict: bool,
    quota: Option<&ClientLimits>,
    check_access: &dyn Fn(TopicId) -> Result<(), ErrorCode>,
) -> IndexMap<Place, Taken> {
    let max_bytes = u32::try_from(request.max_bytes)
        .unwrap_or(0)
        .min(core.config().fetch_max_bytes)
        .min(quota.map_or(u32::MAX, |quota| quota.fetch_max_bytes(monotonic())))
        .max(1);
    let min_bytes = u32::try_from(request.min_bytes).unwrap_or(0).min(max_bytes);
    let (records_max, batch_size) = (request.max_records.into(), request.batch_size.into());
    let unvisited = |it: &Marked| (it.place, (*it, Taken::nothing(ErrorCode::None)));
    let mut fetch = Fetch {
        core,
        reader,
        visits: round.marked.iter().map(unvisited).collect(),
        round,
        quota,
        check_access,
        max_bytes,
        size_bytes: 0,
        wanted: Wanted { records_max, is_strict, batch_size },
    };
    let wait = Duration::from_millis(u64::try_from(request.max_wait_ms).unwrap_or(0));
    let has_partitions = fetch.round.has_unvisited || !fetch.visits.is_empty();
    let deadline =
        (!wait.is_zero() && min_bytes > 0 && has_partitions).then(|| Instant::now() + wait);
    if let Some(deadline) = deadline.filter(|_| min_bytes > 1 && !fetch.is_complete()) {
        fetch.wait_for_bytes(min_bytes, deadline).await;
    }
    fetch.acquire((0..fetch.visits.len()).collect()).await;
    if let Some(deadline) = deadline.filter(|_| !fetch.is_complete()) {
        fetch.round.ticket.begin_wait();
        while !fetch.is_complete()
            && let Some(changed) = fetch.changed(deadline).await
        {
            fetch.acquire(changed).await;
        }
    }
    fetch.visits.drain(..).map(|(place, (_, taken))| (place, taken)).collect()
}

/// A request in progress.
struct Fetch<'a> {
    core: &'a Rc<Core>,
    reader: &'a Reader,
    round: Round,
    visits: IndexMap<Place, (Marked, Taken)>,
    quota: Option<&'a ClientLimits>,
    /// Called before each acquisition, because the ACLs may change while the request waits.
    check_access: &'a dyn Fn(TopicId) -> Result<(), ErrorCode>,
    max_bytes: u32,
    /// The bytes acquired so far.
    size_bytes: u32,
    /// The records that the request may still acquire.
    wanted: Wanted,
}

impl Fetch<'_> {
    fn is_throttled(&self) -> bool {
        self.quota.is_some_and(|quota| !quota.fetch_throttle(monotonic()).is_zero())
    }

    fn is_complete(&self) -> bool {
        self.size_bytes > 0
            || self.visits.values().any(|(_, taken)| taken.error != ErrorCode::None)
            || self.is_throttled()
    }

    /// Waits for watches to fire, and returns the positions of their partitions in `visits`.
    async fn changed(&mut self, deadline: Instant) -> Option<Vec<usize>> {
        let fired = tokio::time::timeout_at(deadline, self.round.poll.changed()).await.ok()??;
        let mut sessions = self.core.shares.sessions.borrow_mut();
        let session = sessions.get(self.reader).filter(|it| it.poll == Some(self.round.number))?;
        session.mark(fired);
        let marked = session.marked_after(self.round.seen);
        let positions = marked.into_iter().map(|it| {
            self.round.seen = self.round.seen.max(it.number);
            self.visits.insert_full(it.place, (it, Taken::nothing(ErrorCode::None))).0
        });
        (Instant::now() < deadline).then(|| positions.collect())
    }

    async fn wait_for_bytes(&mut self, min_bytes: u32, deadline: Instant) {
        let mut sizes = BTreeMap::new();
        let mut next = Some((0..self.visits.len()).collect::<Vec<_>>());
        while let Some(positions) = next {
            for at in positions {
                // An error ends the wait, and the acquisition reports it.
                let bytes = self.available(at, min_bytes).await.unwrap_or(min_bytes);
                sizes.insert(at, u64::from(bytes));
            }
            let is_enough = sizes.values().sum::<u64>() >= u64::from(min_bytes);
            next = if is_enough { None } else { self.changed(deadline).await };
        }
    }

    fn take(&self, at: usize, max_bytes: u32) -> Option<Take> {
        let ((topic, partition), (marked, _)) = self.visits.get_index(at)?;
        Some(Take {
            key: key(&self.reader.group, *topic, partition.0),
            member: Arc::clone(&self.reader.member),
            session_started: self.round.session_started,
            max_bytes,
            wanted: self.wanted,
            watch: Some((self.core.id, self.round.number, u32::try_from(marked.position).ok()?)),
        })
    }

    async fn available(&self, at: usize, max_bytes: u32) -> Option<u32> {
        let take = self.take(at, max_bytes)?;
        let owner = self.core.owner_of(take.key.topic, take.key.partition);
        let measure = move |core| async move { available_bytes(&core, &take).await };
        self.core.on_core_async(owner, measure).await.ok()?.ok()
    }

    /// Acquires from one partition after the other. Each gets an equal share of the byte limit.
    async fn acquire(&mut self, indexes: Vec<usize>) {
        let count = u32::try_from(indexes.len()).unwrap_or(u32::MAX).max(1);
        for (visited, at) in indexes.into_iter().enumerate() {
            let max_bytes =
                self.max_bytes.div_ceil(count).min(self.max_bytes.saturating_sub(self.size_bytes));
            if self.wanted.records_max <= 0 || max_bytes == 0 || self.is_throttled() {
                return;
            }
            let Some(take) = self.take(at, max_bytes) else { continue };
            let (marked, out) = &mut self.visits[at];
            let (topic, is_first) = (take.key.topic, self.size_bytes == 0);
            if let Err(code) = (self.check_access)(topic) {
                *out = Taken::nothing(code);
                continue;
            }
            let ticket = Arc::clone(&self.round.ticket);
            let owner = self.core.owner_of(topic, take.key.partition);
            let taken = self.core.on_core_async(owner, move |core| async move {
                try_take(&core, &take, Some(&ticket), (is_first, visited < SERIAL_LOADS_MAX)).await
            });
            let taken = taken.await.unwrap_or(Err(ErrorCode::NotLeaderOrFollower));
            let is_at_rest;
            (*out, is_at_rest) = taken.unwrap_or_else(|code| (Taken::nothing(code), false));
            let mut sessions = self.core.shares.sessions.borrow_mut();
            let session = sessions.get(self.reader).filter(|it| it.poll == Some(self.round.number));
            if let Some(session) = session.filter(|_| is_at_rest) {
                session.set_at_rest(*marked);
            }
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

/// Ends the wait, also when the connection closes during it.
impl Drop for Fetch<'_> {
    fn drop(&mut self) {
        self.round.ticket.end_wait();
    }
}
