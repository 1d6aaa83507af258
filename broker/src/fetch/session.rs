//! Fetch sessions (KIP-227): the broker remembers what a client fetches, and answers only what changed.
//!
//! A session belongs to the core of its connection. A client that reconnects to another core is answered
//! FETCH_SESSION_ID_NOT_FOUND and makes a new one, as after a restart.

mod partitions;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use protocol_compat::ErrorCode;
use protocol_compat::hot::TopicRef;
use protocol_compat::hot::fetch_request::{FetchPartition, FetchRequest};
use protocol_compat::hot::fetch_response::FetchPartitionResponse;
use protocol_compat::ids::{BrokerEpoch, BrokerId};
use protocol_compat::mentions::distinct;
use rand_xoshiro::SplitMix64;
use rand_xoshiro::rand_core::{RngCore, SeedableRng};

use self::partitions::{Key, Partitions, SLOT_BYTES};
use crate::net::principal::Principal;
use crate::replica::waiters::FollowerSession;
use crate::runtime::budget::{Budget, Charge, Kind};
use crate::runtime::placement::CoreId;

/// The epoch of a full request that may begin a session.
const INITIAL_EPOCH: i32 = 0;
/// The epoch of a full request outside sessions, which ends the session it names.
const FINAL_EPOCH: i32 = -1;
/// The first version that names topics by id.
const TOPIC_IDS_VERSION: i16 = 13;
/// `min.incremental.fetch.session.eviction.ms` of Kafka: see [`Sessions::make_room`].
const EVICTION: Duration = Duration::from_secs(120);

/// The limit of a core's sessions until [`Sessions::account`] takes one from the memory budget.
const INITIAL_BYTES_MAX: usize = 500_000 * SLOT_BYTES;

/// One partition to be read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Planned {
    /// Its topic.
    pub topic: TopicRef,
    /// What is asked of it.
    pub partition: FetchPartition,
}

/// What a partition's response depends on, besides the partition and what is asked of it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Reader {
    /// ACLs can depend on the client's address.
    pub(crate) connection: u64,
    pub(crate) acl_version: Option<[u64; 2]>,
    pub(crate) version: i16,
    pub(crate) isolation_level: i8,
    pub(crate) follower: Option<(BrokerId, Option<BrokerEpoch>)>,
}

#[derive(Debug)]
pub(super) struct Session {
    pub(super) epoch: i32,
    uses_topic_ids: bool,
    pub(super) partitions: Partitions,
    created: Instant,
    last_used: Instant,
    is_follower: bool,
    /// See [`Sessions::bind_follower`].
    connection: Option<u64>,
    /// With an authorizer, the only principal that can use or close the session.
    owner: Option<Principal>,
    reader: Option<Reader>,
    /// The number of the poll that the session's watches report to.
    pub(super) poll: Option<u64>,
    pub(super) follower: Option<Arc<FollowerSession>>,
}

impl Session {
    /// Checks that an incremental request continues this session.
    pub(super) fn check(&self, version: i16, request: &FetchRequest) -> Result<(), ErrorCode> {
        if self.epoch != request.session_epoch {
            return Err(ErrorCode::InvalidFetchSessionEpoch);
        }
        if self.uses_topic_ids != (version >= TOPIC_IDS_VERSION) {
            return Err(ErrorCode::FetchSessionTopicIdError);
        }
        Ok(())
    }

    /// Marks every partition if the watches were set for another reader.
    pub(super) fn set_reader(&mut self, reader: Reader, now: Instant) {
        if self.reader.replace(reader) != Some(reader) {
            self.partitions.mark_all();
            self.follower = reader.follower.map(|(id, epoch)| FollowerSession::new(id, epoch, now));
        }
    }
}

/// Partitions that have left a session, but still have its watches.
#[derive(Debug)]
pub(super) struct Dropped {
    pub(super) poll: u64,
    pub(super) partitions: Vec<Key>,
    pub(super) is_closed: bool,
}

/// The part that sessions play in one request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Context {
    /// None: everything is answered.
    Sessionless,
    /// Everything is answered, and a session begins if there is room.
    Full,
    /// Only what changed is answered.
    Incremental {
        /// The session.
        id: i32,
    },
}

/// The sessions of one core.
#[derive(Debug)]
pub(crate) struct Sessions {
    sessions: HashMap<i32, Session>,
    slots: usize,
    /// `max.partitions.per.fetch.session`.
    partitions_max: usize,
    /// The sessions of followers by connection, and how many of them need none of `slots`.
    followers: HashMap<u64, i32>,
    follower_slots: usize,
    random: SplitMix64,
    evicted: u64,
    size_bytes: usize,
    /// What `size_bytes` may grow to for a consumer, and for a follower.
    max_bytes: [usize; 2],
    charge: Option<Charge>,
    dropped: Vec<Dropped>,
}

impl Sessions {
    /// No sessions; at most `slots` (`max.incremental.fetch.session.cache.slots`).
    #[must_use]
    pub(crate) fn new(core: CoreId, slots: usize) -> Self {
        // Ids need no secrecy, only to differ between starts and cores.
        let seed = std::hash::BuildHasher::hash_one(&std::hash::RandomState::new(), core);
        Self {
            sessions: HashMap::new(),
            slots,
            partitions_max: usize::MAX,
            followers: HashMap::new(),
            follower_slots: 0,
            random: SplitMix64::seed_from_u64(seed),
            evicted: 0,
            size_bytes: 0,
            max_bytes: [INITIAL_BYTES_MAX; 2],
            charge: None,
            dropped: Vec::new(),
        }
    }

    /// Adds slots for followers, which need a session for each of their cores.
    pub(crate) fn with_follower_slots(self, follower_slots: usize) -> Self {
        Self { follower_slots, ..self }
    }

    /// Limits the partitions of each session. A client with more sends full requests.
    pub(crate) fn with_partitions_max(self, partitions_max: usize) -> Self {
        Self { partitions_max, ..self }
    }

    /// The partitions that a request must visit, and how its response is made.
    ///
    /// # Errors
    /// The code of an answer without topics: unknown session, wrong epoch, names mixed with ids.
    pub(crate) fn open(
        &mut self,
        version: i16,
        request: &FetchRequest,
        now: Instant,
    ) -> Result<(Context, Vec<Planned>), ErrorCode> {
        if request.session_epoch == INITIAL_EPOCH || request.session_epoch == FINAL_EPOCH {
            self.close(request.session_id);
            let context = if request.session_epoch == FINAL_EPOCH {
                Context::Sessionless
            } else {
                Context::Full
            };
            return Ok((context, plan(request)));
        }
        let id = request.session_id;
        let session = self.sessions.get_mut(&id).ok_or(ErrorCode::FetchSessionIdNotFound)?;
        session.check(version, request)?;
        let before = session.partitions.size_bytes();
        let partitions = session.partitions.update(request);
        self.size_bytes += session.partitions.size_bytes() - before;
        if let Some(poll) = session.poll.filter(|_| !partitions.is_empty()) {
            self.dropped.push(Dropped { poll, partitions, is_closed: false });
        }
        let has_outgrown = session.partitions.size_bytes() > before
            && self.size_bytes > self.max_bytes[usize::from(session.is_follower)];
        if has_outgrown || session.partitions.len() > self.partitions_max {
            self.close(id);
            return Err(ErrorCode::FetchSessionIdNotFound);
        }
        if session.partitions.len() == 0 {
            self.close(id);
            return Ok((Context::Sessionless, plan(request)));
        }
        session.epoch = if session.epoch == i32::MAX { 1 } else { session.epoch + 1 };
        session.last_used = now;
        let mut planned = Vec::new();
        session.partitions.visit_marked(|_, it| planned.push(it));
        Ok((Context::Incremental { id }, planned))
    }

    /// Charges the sessions to the memory budget, and learns how much room the other cores leave.
    /// Consumers get three quarters of the share, so that followers always have sessions.
    pub(super) fn account(&mut self, memory: &Arc<Budget>) {
        let charge = self.charge.get_or_insert_with(|| memory.force(Kind::Session, 0));
        if charge.bytes() != self.size_bytes {
            charge.resize(self.size_bytes);
        }
        let limit = memory.limit(Kind::Session);
        let others = memory.used(Kind::Session).saturating_sub(self.size_bytes);
        self.max_bytes = [limit / 4 * 3, limit].map(|it| it.saturating_sub(others));
    }

    pub(super) fn get(&mut self, id: i32) -> Option<&mut Session> {
        self.sessions.get_mut(&id)
    }

    pub(super) fn take_dropped(&mut self) -> Vec<Dropped> {
        std::mem::take(&mut self.dropped)
    }

    /// Begins a session after a full request; 0 if its partitions do not fit or must not be kept.
    pub(crate) fn begin(
        &mut self,
        version: i16,
        planned: &[Planned],
        answered: &[FetchPartitionResponse],
        is_follower: bool,
        now: Instant,
    ) -> i32 {
        let size_bytes = Partitions::size_bytes_of(planned);
        // Partitions that this broker does not serve must not let a client evict other sessions.
        let served = answered.iter().filter(|it| it.error_code == ErrorCode::None).count();
        let may_begin = (1..=self.partitions_max).contains(&planned.len())
            && may_keep(answered.iter().map(|it| it.error_code), is_follower);
        if !may_begin || !self.make_room(size_bytes, served, is_follower, now) {
            return 0;
        }
        let session = Session {
            epoch: 1,
            uses_topic_ids: version >= TOPIC_IDS_VERSION,
            partitions: Partitions::of(planned, answered),
            created: now,
            last_used: now,
            is_follower,
            connection: None,
            owner: None,
            reader: None,
            poll: None,
            follower: None,
        };
        self.size_bytes += session.partitions.size_bytes();
        let id = self.new_id();
        self.sessions.insert(id, session);
        id
    }

    /// Gives a follower's new session one of the followers' slots, until its connection ends. A
    /// follower never continues a session after a reconnect.
    pub(crate) fn bind_follower(&mut self, id: i32, connection: u64) {
        if self.sessions.contains_key(&id) {
            self.connection_ended(connection);
        }
        let has_slot = self.followers.len() < self.follower_slots;
        if let Some(session) = self.sessions.get_mut(&id).filter(|_| has_slot) {
            session.connection = Some(connection);
            self.followers.insert(connection, id);
        }
    }

    /// Closes the session that is bound to a connection.
    pub(crate) fn connection_ended(&mut self, connection: u64) {
        if let Some(&id) = self.followers.get(&connection) {
            self.close(id);
        }
    }

    /// Evicts the unused sessions, whose memory other cores cannot reclaim.
    pub(super) fn evict_unused(&mut self, now: Instant) {
        let unused =
            self.sessions.iter().filter(|(_, it)| now.duration_since(it.last_used) > EVICTION);
        for id in unused.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.evicted += 1;
            self.close(id);
        }
    }

    /// Reserves a session for one principal.
    pub(crate) fn set_owner(&mut self, id: i32, owner: &Principal) {
        if let Some(session) = self.sessions.get_mut(&id) {
            session.owner.get_or_insert_with(|| owner.clone());
        }
    }

    /// Whether the session is reserved for another principal.
    pub(crate) fn is_foreign(&self, id: i32, principal: &Principal) -> bool {
        self.sessions.get(&id).and_then(|it| it.owner.as_ref()).is_some_and(|it| it != principal)
    }

    pub(crate) fn close(&mut self, id: i32) {
        let Some(Session { partitions, poll, connection, .. }) = self.sessions.remove(&id) else {
            return;
        };
        if let Some(connection) = connection {
            self.followers.remove(&connection);
        }
        self.size_bytes -= partitions.size_bytes();
        if let Some(poll) = poll {
            self.dropped.push(Dropped {
                poll,
                partitions: partitions.into_keys(),
                is_closed: true,
            });
        }
    }

    /// Which of the visited partitions an incremental response lists. The session remembers them.
    pub(crate) fn select(&mut self, id: i32, answers: &[FetchPartitionResponse]) -> Vec<bool> {
        let selected = self.get(id).map(|session| session.partitions.select(answers));
        selected.unwrap_or_else(|| vec![true; answers.len()])
    }

    /// None.
    #[must_use]
    #[cfg(test)]
    pub(crate) fn is_empty(&self) -> bool {
        self.sessions.is_empty()
    }

    /// Sessions that are kept.
    #[must_use]
    pub(crate) fn len(&self) -> usize {
        self.sessions.len()
    }

    /// Partitions in all of them.
    #[must_use]
    pub(crate) fn partition_count(&self) -> usize {
        self.sessions.values().map(|session| session.partitions.len()).sum()
    }

    /// Sessions that had to make room for others.
    #[must_use]
    pub(crate) fn evicted(&self) -> u64 {
        self.evicted
    }

    /// Evicts sessions, but only if the new one then fits. As in KIP-227, an unused session yields
    /// to any other, and a consumer's yields to a follower's. A consumer can also evict the smallest
    /// consumer session that is older than [`EVICTION`] and has fewer `partitions`.
    fn make_room(
        &mut self,
        size_bytes: usize,
        partitions: usize,
        for_follower: bool,
        now: Instant,
    ) -> bool {
        let needs_slot = !for_follower || self.followers.len() >= self.follower_slots;
        let mut lacks_slot = needs_slot && self.sessions.len() - self.followers.len() >= self.slots;
        let mut missing_bytes = (self.size_bytes + size_bytes)
            .saturating_sub(self.max_bytes[usize::from(for_follower)]);
        if !lacks_slot && missing_bytes == 0 {
            return true;
        }
        let is_old = |time: Instant| now.duration_since(time) > EVICTION;
        let is_evictable = |it: &Session| is_old(it.last_used) || for_follower && !it.is_follower;
        let mut candidates: Vec<_> =
            self.sessions.iter().filter(|(_, it)| is_evictable(it)).collect();
        candidates.sort_unstable_by_key(|(_, it)| it.last_used);
        let smaller = self.sessions.iter().filter(|(_, it)| {
            it.partitions.len() < partitions
                && !it.is_follower
                && is_old(it.created)
                && !is_evictable(it)
        });
        candidates.extend(smaller.min_by_key(|(_, it)| it.partitions.len()));
        let last = candidates.iter().position(|(_, it)| {
            lacks_slot &= it.connection.is_some();
            missing_bytes = missing_bytes.saturating_sub(it.partitions.size_bytes());
            !lacks_slot && missing_bytes == 0
        });
        let Some(last) = last else { return false };
        for id in candidates[..=last].iter().map(|(id, _)| **id).collect::<Vec<_>>() {
            self.evicted += 1;
            self.close(id);
        }
        true
    }

    fn new_id(&mut self) -> i32 {
        loop {
            let id = i32::try_from(self.random.next_u64() >> 33).unwrap_or(1);
            if id != 0 && !self.sessions.contains_key(&id) {
                return id;
            }
        }
    }
}

/// Whether a session may keep partitions with these errors. Otherwise a client that can read
/// nothing could occupy every slot. A follower may know of a topic before its leader does.
pub(crate) fn may_keep(mut errors: impl Iterator<Item = ErrorCode>, is_follower: bool) -> bool {
    use ErrorCode::{TopicAuthorizationFailed, UnknownTopicId, UnknownTopicOrPartition};
    !errors.any(|code| {
        code == TopicAuthorizationFailed
            || !is_follower && matches!(code, UnknownTopicId | UnknownTopicOrPartition)
    })
}

/// Each partition once.
fn plan(request: &FetchRequest) -> Vec<Planned> {
    let mut planned = Vec::with_capacity(request.partitions.len());
    for span in &request.topics {
        for partition in request.partitions.get(span.partitions.clone()).unwrap_or_default() {
            planned.push(Planned { topic: span.topic.clone(), partition: *partition });
        }
    }
    distinct(planned, |planned| (planned.topic.clone(), planned.partition.partition))
}

#[cfg(test)]
mod tests;
