//! One connection that fetches from one broker of the source, for the copiers of one core.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::{FetchRequest, FetchResponse, ListOffsetsRequest};
use protocol_compat::ErrorCode;
use protocol_compat::hot::replication::Place as Key;
use protocol_compat::ids::Offset;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use super::copier::Copier;
use super::dispatcher::Lane;
use super::halt::{Failure, Halt, Wait};
use super::link::LocalLink;
use super::rules::marks::Named;
use super::rules::{bounds, feeds};
use super::source::{Address, offsets_of};
use crate::core::Core;
use crate::net::peer::foreign::ForeignConnection;
use crate::net::peer::requests::{self, EARLIEST, FOREIGN_FETCH_VERSION, ForeignFetch, LATEST};
use crate::replication::follow::session::Session;
use crate::runtime::budget::{Kind, LocalCharge};
use crate::runtime::tasks::{self, Task};
use crate::runtime::{concurrent, lock};

const MAX_WAIT_MS: i32 = 500;
const RESPONSE_BYTES: usize = 8 << 20;
/// A partition of the tail lane that fills half of this has a backlog.
const TAIL_PARTITION_BYTES: usize = 256 << 10;
/// A partition returns to the tail lane after this time without a backlog.
const BULK_TIME: Duration = Duration::from_secs(5);
/// A partition whose followers need longer for a response leaves its feed until they have it.
const COMMIT_TIME_MAX: Duration = Duration::from_secs(2);
/// The time between two looks for partitions that get no records although they are behind.
const LOOK_INTERVAL: Duration = Duration::from_secs(10);
const THROTTLE_MAX: Duration = Duration::from_secs(60);

pub(super) struct Feed {
    pub(super) address: Address,
    pub(super) lane: Lane,
    /// When the last request was sent. Its response may be that old, however late it arrives.
    pub(super) asked_ms: Cell<i64>,
    /// That time for the last response, which vouches for the partitions that it omits.
    pub(super) heard_ms: Cell<i64>,
    members: RefCell<BTreeMap<Key, Rc<Copier>>>,
    keys: RefCell<BTreeMap<Named, Key>>,
    /// The former members, which the next request removes from the session.
    left: RefCell<BTreeMap<Key, Named>>,
    session: RefCell<Session>,
    /// The members that have joined since the last request, whose response is not theirs.
    joined: RefCell<BTreeSet<Key>>,
}

impl Feed {
    pub(super) fn new(address: Address, lane: Lane) -> Self {
        Self {
            address,
            lane,
            asked_ms: Cell::new(0),
            heard_ms: Cell::new(0),
            members: RefCell::default(),
            keys: RefCell::default(),
            left: RefCell::default(),
            session: RefCell::default(),
            joined: RefCell::default(),
        }
    }

    pub(super) fn add(&self, copier: &Rc<Copier>) {
        self.members.borrow_mut().insert(copier.key, Rc::clone(copier));
        self.keys.borrow_mut().insert(copier.name.clone(), copier.key);
        self.joined.borrow_mut().insert(copier.key);
    }

    pub(super) fn remove(&self, copier: &Copier) {
        self.members.borrow_mut().remove(&copier.key);
        self.keys.borrow_mut().remove(&copier.name);
        self.joined.borrow_mut().remove(&copier.key);
        self.left.borrow_mut().insert(copier.key, copier.name.clone());
        self.session.borrow_mut().remove(copier.key);
    }

    fn member(&self, key: &Key) -> Option<Rc<Copier>> {
        self.members.borrow().get(key).cloned()
    }

    /// The members that the last request was for.
    fn asked(&self) -> Vec<Rc<Copier>> {
        let (members, joined) = (self.members.borrow(), self.joined.borrow());
        members.values().filter(|it| !joined.contains(&it.key)).cloned().collect()
    }
}

/// Runs until the feed has no members, or its connection fails.
pub(super) async fn run(core: Rc<Core>, link: Rc<LocalLink>, feed: Rc<Feed>) {
    let outcome = match link.client.connect(&feed.address).await {
        Ok(connection) => {
            let (core, link, feed, now) = (&core, &link, &feed, Instant::now());
            let uncommitted = VecDeque::new();
            let mut fetcher = Fetcher {
                core,
                link,
                feed,
                connection,
                uncommitted,
                looked: now,
                swept: now,
                starts_listed: now,
            };
            fetcher.run().await.map_err(|error| Failure::connection(&feed.address, error))
        }
        Err(problem) => Err(problem),
    };
    link.dispatcher.feed_ended(&feed);
    if let Err(problem) = outcome {
        link.source.outdated.notify_one();
        for copier in feed.members.take().into_values() {
            link.dispatcher.halt(&link, &copier, problem.clone().into());
        }
    }
}

struct Fetcher<'a> {
    core: &'a Rc<Core>,
    link: &'a Rc<LocalLink>,
    feed: &'a Rc<Feed>,
    connection: ForeignConnection,
    /// The size of each response that is not committed yet, and the task that waits for that.
    uncommitted: VecDeque<(usize, JoinHandle<()>)>,
    looked: Instant,
    swept: Instant,
    starts_listed: Instant,
}

/// A copier, and its turn when the request was made.
type Asked = (Rc<Copier>, u64);

fn asked(copier: Rc<Copier>) -> Asked {
    let turn = copier.route.borrow().turn;
    (copier, turn)
}

fn is_current((copier, turn): &Asked) -> bool {
    copier.route.borrow().turn == *turn
}

impl Fetcher<'_> {
    async fn run(&mut self) -> io::Result<()> {
        while !self.feed.members.borrow().is_empty() {
            self.admit().await?;
            if !self.feed.session.borrow().is_empty() {
                self.fetch().await?;
                self.list_starts().await?;
            }
        }
        Ok(())
    }

    fn conclude(&self, asked: &Asked, outcome: Result<(), Halt>) {
        match outcome {
            _ if !is_current(asked) => {}
            Ok(()) => drop(self.feed.session.borrow_mut().add(asked.0.key)),
            Err(halt) => self.link.dispatcher.halt(self.link, &asked.0, halt),
        }
    }

    fn rejected(&self, code: i16, operation: &'static str) -> Halt {
        if ErrorCode::from_code(code).is_some_and(ErrorCode::is_retriable) {
            self.link.source.outdated.notify_one();
        }
        Failure::Source(code, operation).into()
    }

    /// Adds the new members to the session, once they know the source's offset range.
    async fn admit(&mut self) -> io::Result<()> {
        let joined = self.feed.joined.take();
        let joined = joined.iter().filter_map(|key| self.feed.member(key)).map(asked);
        let (locating, ready): (Vec<_>, Vec<_>) =
            joined.partition(|it| it.0.cursor.borrow().is_locating());
        ready.iter().for_each(|it| self.conclude(it, Ok(())));
        if locating.is_empty() {
            return Ok(());
        }
        let partitions = Vec::from_iter(
            locating.iter().map(|(it, _)| (it.name.clone(), it.route.borrow().epoch)),
        );
        let (version, mut bounds) = (self.connection.version::<ListOffsetsRequest>(6)?, Vec::new());
        self.feed.asked_ms.set(self.core.wall_clock().0);
        for timestamp in [EARLIEST, LATEST] {
            let request = requests::foreign_offsets(&partitions, timestamp);
            bounds.push(offsets_of(self.connection.call(version, &request).await?.0));
        }
        for asked in locating.iter().filter(|it| is_current(it)) {
            let missing = Err(ErrorCode::UnknownServerError.code());
            let outcome = match [0, 1].map(|at| *bounds[at].get(&asked.0.name).unwrap_or(&missing))
            {
                // Event Hubs reports an end that is one short.
                [Ok(start), Ok(end)] if start - 1 > end => Err(Failure::Range(start, end).into()),
                [Ok(start), Ok(end)] => {
                    asked.0.located(self.core, self.link, Offset(start.min(end))..Offset(end))
                }
                [Err(code), _] | [_, Err(code)] => Err(self.rejected(code, "DESCRIBE")),
            };
            self.conclude(asked, outcome);
        }
        Ok(())
    }

    /// Asks for the log start offsets that Fetch responses lack, as often as retention would run.
    async fn list_starts(&mut self) -> io::Result<()> {
        let interval = Duration::from_millis(self.core.config().log_retention_check_interval_ms);
        if self.starts_listed.elapsed() < interval.max(LOOK_INTERVAL) {
            return Ok(());
        }
        self.starts_listed = Instant::now();
        let members = self.feed.asked().into_iter().filter(|it| it.lacks_start.get());
        let members = Vec::from_iter(members.map(asked));
        if members.is_empty() {
            return Ok(());
        }
        let partitions = members.iter().map(|(it, _)| (it.name.clone(), it.route.borrow().epoch));
        let request = requests::foreign_offsets(&Vec::from_iter(partitions), EARLIEST);
        let version = self.connection.version::<ListOffsetsRequest>(6)?;
        let starts = offsets_of(self.connection.call(version, &request).await?.0);
        for (copier, _) in members.iter().filter(|it| is_current(it)) {
            let listed = starts.get(&copier.name);
            let start = listed.and_then(|it| feeds::listed_start(*it, copier.position()));
            if let (Some(start), Some((_, end))) = (start, copier.source.get()) {
                copier.source.set(Some((start, end)));
                self.link.dispatcher.settle_later(copier.key);
            }
        }
        Ok(())
    }

    fn request(&self, version: i16, max_bytes: usize) -> FetchRequest {
        let (plan, left) = (self.feed.session.borrow_mut().plan(), self.feed.left.take());
        let partition_bytes =
            if self.feed.lane == Lane::Tail { TAIL_PARTITION_BYTES } else { max_bytes };
        let wanted = plan.wanted.iter().filter_map(|key| self.feed.member(key));
        let wanted = wanted.map(|it| (it.name.clone(), it.route.borrow().epoch, it.position()));
        let fetch = ForeignFetch {
            session: (plan.session_id, plan.session_epoch),
            max_wait_ms: MAX_WAIT_MS,
            max_bytes,
            partition_bytes,
            wanted: wanted.collect(),
            forgotten: plan.forgotten.iter().filter_map(|key| left.get(key).cloned()).collect(),
        };
        fetch.request(version)
    }

    async fn fetch(&mut self) -> io::Result<()> {
        let rate = self.link.definition().settings.rate;
        let by_rate = rate.map_or(usize::MAX, |it| usize::try_from(it / 16).unwrap_or(usize::MAX));
        let by_memory = self.core.shared.memory.limit(Kind::Mirror) / 16;
        let max_bytes = RESPONSE_BYTES.min(by_rate).min(by_memory).max(16 << 10);
        let version = self.connection.version::<FetchRequest>(FOREIGN_FETCH_VERSION)?;
        let request = self.request(version, max_bytes);
        self.feed.asked_ms.set(self.core.wall_clock().0);
        let (response, charge) = self.connection.call(version, &request).await?;
        self.core.read_clocks();
        if response.error_code != 0 {
            self.feed.session.borrow_mut().reset();
            // Only an incremental request can be refused for its session.
            if request.session_id == 0 {
                return Err(io::Error::other(Failure::Source(response.error_code, "READ")));
            }
            return Ok(());
        }
        let throttle_ms = u64::try_from(response.throttle_time_ms).unwrap_or(0);
        self.feed.session.borrow_mut().answered(response.session_id);
        let bytes = self.take(response, charge).await;
        if throttle_ms == 0 {
            self.feed.heard_ms.set(self.feed.asked_ms.get());
            self.look(bytes <= max_bytes / 2);
        }
        let pause = self.link.source.charge(rate, bytes, self.core.now());
        let pause = pause.max(Duration::from_millis(throttle_ms).min(THROTTLE_MAX));
        if bytes > 0 || !pause.is_zero() {
            let mut health = lock(&self.link.source.health);
            health.copied_bytes += bytes as u64;
            health.throttled_ms += u64::try_from(pause.as_millis()).unwrap_or(0);
        }
        // A source that ignores the wait time must not keep the core busy.
        let pause = if bytes == 0 { pause.max(Duration::from_millis(5)) } else { pause };
        if !pause.is_zero() {
            self.link.pause(pause).await;
        }
        self.uncommitted.retain(|(_, task)| !task.is_finished());
        while self.uncommitted.iter().map(|(bytes, _)| bytes).sum::<usize>() > max_bytes
            && let Some((_, oldest)) = self.uncommitted.pop_front()
        {
            let _ = oldest.await;
        }
        Ok(())
    }

    /// Returns the bytes of records in the response.
    async fn take(&mut self, response: FetchResponse, charge: LocalCharge) -> usize {
        let (mut parts, mut bytes) = (BTreeMap::new(), 0);
        for topic in response.responses {
            let name: Arc<str> = topic.topic.as_str().into();
            for data in topic.partitions {
                bytes += data.records.as_ref().map_or(0, |it| it.len());
                let key = self
                    .feed
                    .keys
                    .borrow()
                    .get(&(Arc::clone(&name), data.partition_index))
                    .copied();
                let key = key.filter(|key| !self.feed.joined.borrow().contains(key));
                parts.extend(
                    key.and_then(|key| Some((key, (asked(self.feed.member(&key)?), data)))),
                );
            }
        }
        let this = &*self;
        let take = async |(asked, data): (Asked, PartitionData)| {
            let before = asked.0.cursor.borrow().is_copying().then(|| asked.0.position());
            let outcome = this.take_partition(&asked, data).await;
            if outcome.is_err() {
                this.conclude(&asked, outcome);
            }
            let end = asked.0.position();
            before.filter(|before| *before < end).map(|_| (asked.0, end))
        };
        let appended = concurrent::map(parts.into_values(), take).await;
        let appended = Vec::from_iter(appended.into_iter().flatten());
        if !appended.is_empty() {
            let task =
                tasks::spawn(Task::Step, await_commit(Rc::clone(self.link), appended, charge));
            self.uncommitted.push_back((bytes, task));
        }
        bytes
    }

    async fn take_partition(&self, asked: &Asked, data: PartitionData) -> Result<(), Halt> {
        let (copier, records) = (&asked.0, data.records.unwrap_or_default());
        if !is_current(asked) {
            return Ok(());
        }
        if data.error_code != 0 {
            return Err(self.rejected(data.error_code, "READ"));
        }
        let (size, end) = (records.len(), Offset(data.high_watermark));
        if !bounds::is_offset(end.0) {
            return Err(Failure::Range(data.log_start_offset, end.0).into());
        }
        if size > 0 {
            copier.take(self.core, self.link, (records, end), || is_current(asked)).await?;
            self.feed.session.borrow_mut().touch(copier.key);
        }
        if !copier.cursor.borrow().is_copying() {
            return Ok(());
        }
        copier.lacks_start.set(data.log_start_offset < 0);
        let known = copier.source.get().unwrap_or_default().0;
        let start = feeds::fetched_start(data.log_start_offset, known, copier.position())?;
        copier.heard(self.core, self.link, start, end);
        copier.route.borrow_mut().backoff = Duration::ZERO;
        if size >= TAIL_PARTITION_BYTES / 2
            && (copier.position() < end || self.feed.lane != Lane::Tail)
        {
            copier.route.borrow_mut().behind_at = Some(Instant::now());
            if self.feed.lane == Lane::Tail {
                self.move_to(copier, self.link.dispatcher.bulk_lane(self.link));
            }
        }
        Ok(())
    }

    fn move_to(&self, copier: &Rc<Copier>, lane: Lane) {
        self.link.dispatcher.change_lane(self.core, self.link, copier, (self.feed, lane));
    }

    /// Visits all members, but rarely. A response without room leaves out partitions anyway.
    fn look(&mut self, had_room: bool) {
        if had_room && self.looked.elapsed() >= LOOK_INTERVAL {
            self.looked = Instant::now();
            let view = self.link.source.view();
            for asked in self.feed.asked().into_iter().map(asked) {
                let (copier, position) = (&asked.0, asked.0.position());
                let behind = copier.is_behind().then_some(position);
                let before = std::mem::replace(&mut copier.route.borrow_mut().looked_at, behind);
                let has_stalled = behind.is_some() && before == behind;
                let has_other_leader = view.leader(&copier.name).is_ok_and(|named| {
                    let route = copier.route.borrow();
                    let stayed = route.routed_at.map(|it| it.elapsed());
                    feeds::changes_leader((&self.feed.address, route.epoch), named, stayed)
                });
                if has_stalled && let Err(halt) = copier.found_nothing(self.core) {
                    self.conclude(&asked, Err(halt));
                } else if has_other_leader {
                    self.link.dispatcher.restart(copier);
                } else if self.feed.lane != Lane::Probe {
                    if has_stalled {
                        self.move_to(copier, Lane::Probe);
                    }
                } else if behind.is_none() || before.is_some() && !has_stalled {
                    self.move_to(copier, Lane::usual(copier));
                }
            }
        }
        if matches!(self.feed.lane, Lane::Bulk(_)) && self.swept.elapsed() >= BULK_TIME {
            self.swept = Instant::now();
            for copier in self.feed.asked() {
                if !copier.is_behind()
                    && copier.route.borrow().behind_at.is_none_or(|it| it.elapsed() >= BULK_TIME)
                {
                    self.move_to(&copier, Lane::Tail);
                }
            }
        }
    }
}

/// Holds a response's memory until its records are written, and ends when they are committed.
async fn await_commit(
    link: Rc<LocalLink>,
    mut appended: Vec<(Rc<Copier>, Offset)>,
    charge: LocalCharge,
) {
    let (mut charge, mut pause, start) = (Some(charge), Duration::from_millis(1), Instant::now());
    while !appended.is_empty() {
        sleep(pause).await;
        pause = (start.elapsed() / 4).clamp(pause, Duration::from_millis(50));
        let mut is_written = true;
        appended.retain(|(copier, end)| {
            let Ok(partition) = copier.leader() else { return false };
            let replica = partition.replica.borrow();
            is_written &= replica.log().written() >= *end;
            replica.log().high_watermark() < *end
        });
        if is_written {
            drop(charge.take());
        }
        if is_written && start.elapsed() >= COMMIT_TIME_MAX {
            for (copier, _) in appended.drain(..).filter(|(it, _)| it.route.borrow().feed.is_some())
            {
                link.dispatcher.halt(&link, &copier, Wait::Commit.into());
            }
        }
    }
}
