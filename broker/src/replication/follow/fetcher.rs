//! Fetches from one leader, for as long as the core lives.

use std::collections::VecDeque;
use std::io;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::OptionFuture;
use protocol_compat::hot::replication::{Fetched, FollowerAnswer, Place as Key, VERSION};
use protocol_compat::ids::BrokerEpoch;
use protocol_compat::system_topics::LowSpace;
use protocol_compat::{ErrorCode, codec};
use storage::mutation::Safeguard;
use tokio::time::{Instant, sleep, sleep_until};

use super::backoff::PARTITION_RETRY;
use super::round::{Rounds, Taken, are_markers, is_compacted_past};
use super::{Feed, catch_up};
use crate::core::Core;
use crate::log_dirs::space::Need;
use crate::net::dial::{self, Destination};
use crate::net::link::{REQUEST_TIMEOUT, explicit_timeout, frame, open_answer, request_header};
use crate::net::outbound::Outbound;
use crate::net::peer::requests::{self, EARLIEST};
use crate::partition::place::note_room;
use crate::partition::{self, Partition, Place, scan_bound};
use crate::remote_log::rebuild::after_remote_segments;
use crate::runtime::budget::{Kind, LocalCharge, Owner};
use crate::runtime::tasks::{self, Task};

const FETCH: i16 = 1;
const LIST_OFFSETS: (i16, i16) = (2, 9);
/// How long a connection may take.
const CONNECT: Duration = Duration::from_secs(2);
/// How long a leader may be silent, unless a setting says otherwise.
const TIMEOUT: Duration = Duration::from_secs(30);
/// An answer that comes so much later than it should is a sign that the leader is gone.
const LATE: Duration = Duration::from_millis(250);
/// How often a connection is checked against the leader's registration and name.
const ADDRESS_CHECK: Duration = Duration::from_secs(1);
/// After a connection broke. A leader that is gone is replaced in the metadata.
const RETRY: Duration = Duration::from_millis(50);
/// After records that cannot be taken: they are the same when they come again, unless somebody does something.
const TROUBLE_RETRY: Duration = Duration::from_secs(1);
/// A follower on a full disk still learns the leader's log start offset this often.
const FULL_PAUSE_SECONDS: u8 = 4;
/// How often a partition that waits for its rate looks whether that is another.
const RATE_LOOK: Duration = Duration::from_secs(1);
/// What an answer may have beside its records.
const ANSWER_EXTRA_BYTES: usize = 64 << 20;

/// A request that has left.
struct Asked {
    correlation_id: i32,
    what: What,
}

enum What {
    Records,
    /// Where the leader's log of a partition begins.
    Start(Key),
}

/// Follows a leader.
pub(super) async fn run(core: Rc<Core>, feed: Rc<Feed>) {
    // A leader cannot tell a Fetch without a broker epoch from one of the registered process.
    core.shared.await_registration().await;
    loop {
        if feed.session.borrow().is_empty() {
            tasks::idle(feed.news.notified()).await;
            continue;
        }
        let ended = match connect(&core, &feed).await {
            Ok(stream) => {
                let mut fetcher = Fetcher::new(&core, &feed, stream);
                match fetcher.run().await {
                    Ok(()) => Ok(()),
                    Err(error) => Err(fetcher.stream.ended(error).await),
                }
            }
            Err(error) => Err(error),
        };
        if let Err(error) = ended {
            core.shared.peers().miss(&core.image(), feed.leader);
            let (failures, peer) = (core.shared.peers(), feed.leader);
            failures.unanswered(&format!("broker {peer}"), FETCH, &error, timeout(&core));
            tracing::debug!(leader = %feed.leader, %error, "replica fetcher disconnected");
        }
        feed.session.borrow_mut().reset();
        sleep(RETRY).await;
    }
}

/// Kafka applies both settings to a follower's requests. The timeout never ends a long poll.
fn timeout(core: &Core) -> Duration {
    let settings = ["replica.socket.timeout.ms", REQUEST_TIMEOUT].into_iter();
    let timeout = settings.filter_map(|name| explicit_timeout(core.config(), name)).max();
    let wait_ms = u64::try_from(core.config().replica_fetch_wait_max_ms).unwrap_or(0);
    timeout.unwrap_or(TIMEOUT).max(Duration::from_millis(wait_ms) + 2 * LATE)
}

fn leader(core: &Core, feed: &Feed) -> Option<Destination> {
    Destination::broker(core.config(), &core.shared.cluster_id, core.image().broker(feed.leader)?)
}

async fn connect(core: &Core, feed: &Feed) -> io::Result<Outbound> {
    let to = leader(core, feed).ok_or_else(|| io::Error::other("the leader has no address"))?;
    dial::connect(&core.shared.security.to_brokers, &to, CONNECT).await
}

enum Received {
    /// The size of the next response, which is not charged yet.
    Size(usize),
    Response(Bytes),
}

async fn receive(stream: &mut Outbound, is_charged: bool, limit: usize) -> io::Result<Received> {
    match is_charged {
        true => stream.frame(limit).await.map(Received::Response),
        false => stream.frame_size().await.map(Received::Size),
    }
}

struct Fetcher<'a> {
    core: &'a Rc<Core>,
    feed: &'a Rc<Feed>,
    stream: Outbound,
    frame_bytes_max: usize,
    asked: VecDeque<Asked>,
    /// Since when the leader owes a response and has sent nothing.
    since: Instant,
    /// The memory of the response that is arriving, once its size is known.
    charge: Option<LocalCharge>,
    is_late: bool,
    /// A partition of the last response has taken a turn at its disk.
    has_turns: bool,
    correlation_id: i32,
    rounds: Rounds,
}

impl<'a> Fetcher<'a> {
    fn new(core: &'a Rc<Core>, feed: &'a Rc<Feed>, stream: Outbound) -> Self {
        let most = usize::try_from(core.config().replica_fetch_response_max_bytes).unwrap_or(0);
        let frame_bytes_max = most.max(core.config().message_max_bytes) + ANSWER_EXTRA_BYTES;
        Self {
            core,
            feed,
            stream,
            frame_bytes_max,
            asked: VecDeque::new(),
            since: Instant::now(),
            charge: None,
            is_late: false,
            has_turns: false,
            correlation_id: 0,
            rounds: Rounds::default(),
        }
    }

    /// Whether the leader has restarted or moved. A connection to its former address may stay
    /// silent, or lead to a broker that rejects every partition.
    fn is_outdated(&self) -> bool {
        self.stream.is_outdated(leader(self.core, self.feed).as_ref())
    }

    async fn run(&mut self) -> io::Result<()> {
        let (mut check, timeout) = (pin!(sleep(ADDRESS_CHECK)), timeout(self.core));
        loop {
            if self.asked.is_empty() {
                if self.feed.session.borrow().is_empty() {
                    return Ok(());
                }
                self.ask().await?;
                // Nothing could be asked yet.
                if self.asked.is_empty() {
                    tasks::cooperate().await;
                    continue;
                }
            }
            let may_ask = self.feed.session.borrow().may_ask(self.asked.len());
            let wait_ms = u64::try_from(self.core.config().replica_fetch_wait_max_ms).unwrap_or(0);
            let suspect_at = self.since + Duration::from_millis(wait_ms) + LATE;
            let wakes_at = if self.is_late {
                self.since + timeout
            } else {
                suspect_at.min(self.since + timeout)
            };
            let received = tokio::select! {
                biased;
                () = &mut check => {
                    if self.is_outdated() {
                        return Ok(());
                    }
                    check.set(sleep(ADDRESS_CHECK));
                    continue;
                }
                received = receive(&mut self.stream, self.charge.is_some(), self.frame_bytes_max) => received?,
                // The leader ends its wait when it sees the next request.
                () = self.feed.news.notified(), if may_ask => {
                    self.ask().await?;
                    continue;
                }
                () = sleep_until(wakes_at) => {
                    self.check_silence(timeout)?;
                    continue;
                }
            };
            let answer = match received {
                Received::Size(size) => {
                    self.admit(size).await;
                    continue;
                }
                Received::Response(response) => response,
            };
            let _charge = self.charge.take();
            self.since = Instant::now();
            self.feed.responses.borrow_mut().record(self.since.into_std(), 1.0);
            if std::mem::take(&mut self.is_late) {
                self.core.shared.peers().heard(self.feed.leader);
            }
            let (correlation_id, body) = open_answer(answer)?;
            let asked = self.asked.pop_front().filter(|it| it.correlation_id == correlation_id);
            match asked.map(|asked| asked.what) {
                None => return Err(io::Error::other("correlation id mismatch")),
                Some(What::Records) => {
                    let answer = FollowerAnswer::parse(body).map_err(io::Error::other)?;
                    self.take(answer).await?;
                }
                Some(What::Start(place)) => self.begin_anew(place, body).await?,
            }
        }
    }

    /// Suspects a leader whose response is late, and gives up on one that stays silent.
    fn check_silence(&mut self, timeout: Duration) -> io::Result<()> {
        let last_read = self.stream.last_read();
        if last_read > self.since && !Safeguard::SilenceTimeouts.is_disabled() {
            self.since = last_read;
            if std::mem::take(&mut self.is_late) {
                self.core.shared.peers().heard(self.feed.leader);
            }
        } else if self.since.elapsed() >= timeout {
            return Err(io::ErrorKind::TimedOut.into());
        } else if !std::mem::replace(&mut self.is_late, true) {
            self.core.shared.peers().miss(&self.core.image(), self.feed.leader);
        }
        Ok(())
    }

    /// Charges a response before it is read. A leader sends its first batch whole, even above the
    /// size that the request allowed. Such a response waits until the node has room for it.
    async fn admit(&mut self, size: usize) {
        let memory = &self.core.memory;
        let allowed = usize::try_from(self.affordable_bytes()).unwrap_or(0);
        self.charge = Some(if size <= allowed + allowed / 4 || size > self.frame_bytes_max {
            memory.force(Kind::FollowerFetch, size.min(allowed))
        } else {
            let charge = memory.charge(Kind::FollowerBatch, size, Owner::NODE).await;
            self.core.shared.memory.purge_if_scarce();
            self.since = Instant::now();
            charge
        });
        if size <= self.frame_bytes_max {
            self.stream.allocate_frame();
        }
    }

    async fn send(
        &mut self,
        (key, version): (i16, i16),
        body: &[u8],
        what: What,
    ) -> io::Result<()> {
        if self.asked.is_empty() {
            self.since = Instant::now();
        }
        self.correlation_id = self.correlation_id.wrapping_add(1) & i32::MAX;
        self.asked.push_back(Asked { correlation_id: self.correlation_id, what });
        let header = request_header(key, version, self.correlation_id);
        self.stream.write(&frame(&header, body), self.frame_bytes_max).await
    }

    fn following(&self, (topic, index): Key) -> Option<Rc<Partition>> {
        match self.core.partitions.topic_by_id(topic)?.place(index) {
            Place::Following(partition) => Some(partition),
            _ => None,
        }
    }

    async fn ask(&mut self) -> io::Result<()> {
        self.hold_back();
        let plan = self.feed.session.borrow_mut().plan();
        let config = self.core.config();
        let mut wanted = Vec::with_capacity(plan.wanted.len());
        self.rounds.ask();
        for place in plan.wanted {
            let Some(partition) = self.following(place) else { continue };
            if catch_up::take_first_turn(self.core, &partition) {
                let (core, partition) = (Rc::clone(self.core), Rc::downgrade(&partition));
                self.pause(place, async move { catch_up::wait(&core, &partition).await });
                continue;
            }
            // A batch comes whole, however large its topic lets it be.
            let whole = partition.topic.config().max_message_bytes + ANSWER_EXTRA_BYTES;
            self.frame_bytes_max = self.frame_bytes_max.max(whole);
            let asked = self.rounds.want(place, partition.directory, &partition.replica.borrow());
            match asked {
                Some(asked) => wanted.push(asked),
                None => self.ask_later(place, partition),
            }
        }
        self.rounds.forget(&plan.forgotten);
        if wanted.is_empty() && plan.session_id == 0 {
            // The leader would answer at once, with nothing.
            tasks::idle(self.feed.news.notified()).await;
            return Ok(());
        }
        let replica = (self.core.shared.node_id(), BrokerEpoch(self.core.shared.broker_epoch()));
        debug_assert!(replica.1.0 >= 0, "a follower fetches only after its registration");
        let mut fetch = requests::fetch(replica, wanted, plan.forgotten);
        fetch.max_wait_ms = config.replica_fetch_wait_max_ms;
        fetch.min_bytes = config.replica_fetch_min_bytes;
        fetch.max_bytes = config.replica_fetch_response_max_bytes.min(self.affordable_bytes());
        fetch.partition_max_bytes = config.replica_fetch_max_bytes;
        (fetch.session_id, fetch.session_epoch) = (plan.session_id, plan.session_epoch);
        let body = fetch.encode().map_err(io::Error::other)?;
        self.send((FETCH, VERSION), &body, What::Records).await
    }

    /// This fetcher's part of the memory budget. Every core fetches from every other broker.
    fn affordable_bytes(&self) -> i32 {
        let shared = &self.core.shared;
        let fetchers = shared.placement.count() * self.core.following.leader_count();
        let bytes = shared.memory.limit(Kind::FollowerFetch) / fetchers.max(1);
        i32::try_from(bytes).unwrap_or(i32::MAX)
    }

    async fn take(&mut self, answer: FollowerAnswer) -> io::Result<()> {
        if answer.error_code != ErrorCode::None {
            // The session is another's: all is named again, on a new connection.
            return Err(io::Error::other(answer.error_code.name()));
        }
        self.core.shared.contact.replicated(self.core.now());
        self.feed.session.borrow_mut().answered(answer.session_id);
        let under_way = self.asked.iter().filter(|asked| matches!(asked.what, What::Records));
        self.rounds.answer(under_way.count());
        let (mut taken, mut lost, mut refused) = (Vec::new(), Vec::new(), None);
        for mut fetched in answer.partitions {
            let place = fetched.place;
            let Some(partition) = self.following(place) else { continue };
            count(self.core, &partition, &fetched);
            if !take_room_to_truncate(self.core, &partition, &fetched) {
                self.pause(place, sleep(TROUBLE_RETRY));
                continue;
            }
            let has_room = take_room(self.core, &partition, &fetched.records);
            if !has_room {
                // The leader's log start still counts: it may free space.
                fetched.records.clear();
            }
            let bytes = fetched.records.len();
            let is_accepted = fetched.diverging_epoch.is_none();
            let now = self.core.wall_clock();
            let outcome = self.rounds.take(&mut partition.replica.borrow_mut(), fetched, now);
            if is_accepted && matches!(outcome, Taken::Heard | Taken::Changed) {
                note_room(self.core, &partition, has_room);
                self.core.following.backoffs.borrow_mut().reset(place);
            }
            match outcome {
                Taken::Heard if !has_room => {
                    partition::progress(self.core, &partition);
                    // Each further response would carry records only to be discarded.
                    let (space, seconds) =
                        (Arc::clone(&partition.space), partition.refused_fetches.get());
                    self.pause(place, async move {
                        space.wait_while_low(seconds.min(FULL_PAUSE_SECONDS)).await
                    });
                }
                Taken::Asked => {}
                Taken::Late => self.feed.session.borrow_mut().touch(place),
                Taken::Changed => {
                    self.core.partitions.mark_dirty(self.core, &partition);
                    let is_paced = catch_up::take_turn(self.core, &partition, bytes);
                    if catch_up::is_copy(&partition, bytes)
                        && self.core.following.copies.borrow_mut().insert(place)
                    {
                        let (core, partition) = (Rc::clone(self.core), Rc::downgrade(&partition));
                        self.pause(place, async move { catch_up::wait(&core, &partition).await });
                    } else if is_paced {
                        // The partitions in the ISR must not wait for this write.
                        self.feed.session.borrow_mut().touch(place);
                        self.has_turns = true;
                    } else {
                        taken.push(partition);
                    }
                }
                Taken::Heard => {
                    partition::progress(self.core, &partition);
                    if self.rounds.has_unreported_start(place, &partition.replica.borrow()) {
                        // The leader waits for it, where records were deleted.
                        taken.push(partition);
                    }
                }
                Taken::Lost => lost.push((place, partition)),
                Taken::Refused(ErrorCode::OffsetMovedToTieredStorage)
                    if self.core.shared.remote_storage.is_some() =>
                {
                    let rebuild = after_remote_segments(self.core, &partition, self.feed.leader);
                    self.pause(place, async move {
                        OptionFuture::from(rebuild).await;
                        sleep(PARTITION_RETRY).await;
                    });
                }
                Taken::Refused(code) => {
                    tracing::debug!(partition = %partition.name(), code = code.name(), "replica fetch failed");
                    let epoch = partition.replica.borrow().leader_epoch();
                    let mut backoffs = self.core.following.backoffs.borrow_mut();
                    self.pause(place, sleep(backoffs.rejected(place, epoch, self.core.now())));
                    refused.get_or_insert((partition, code));
                }
                Taken::Trouble => self.pause(place, sleep(TROUBLE_RETRY)),
            }
        }
        if let Some((partition, code)) = refused {
            let peer = format!("broker {}, the leader of {}", self.feed.leader, partition.name());
            self.core.shared.peers().rejected(&peer, FETCH, code.name());
        }
        for (place, partition) in lost {
            self.ask_start(place, &partition).await?;
        }
        // In this turn of the core, and not after it.
        for partition in taken {
            self.settle(&partition).await;
        }
        Ok(())
    }

    /// Asks for more once what was taken counts. A log that waits for disk space holds up no other.
    async fn settle(&self, partition: &Rc<Partition>) {
        if !partition.settled_or(|log| log.append_stall().is_some()).await {
            return;
        }
        let place = (partition.topic.id, partition.index);
        partition::progress(self.core, partition);
        if partition.replica.borrow().is_settled() {
            self.feed.session.borrow_mut().touch(place);
        } else {
            note_room(self.core, partition, false);
            self.pause(place, sleep(TROUBLE_RETRY));
        }
    }

    /// Asks for a partition once all that it has counts: after a start, or a cut.
    fn ask_later(&self, place: Key, partition: Rc<Partition>) {
        if !self.feed.unsettled.borrow_mut().insert(place) {
            return;
        }
        let feed = Rc::clone(self.feed);
        tasks::spawn(Task::Step, async move {
            let is_here = partition.settled().await;
            drop(partition);
            feed.unsettled.borrow_mut().remove(&place);
            if is_here {
                feed.session.borrow_mut().touch(place);
                feed.news.notify_one();
            }
        });
    }

    /// Leaves out the partitions that have used up their rate, or that wait for a checkpoint or for
    /// their turn at the disk.
    fn hold_back(&mut self) {
        let is_throttled = self.core.shared.throttles.follower.is_used_up(self.core.now());
        let has_turns = std::mem::take(&mut self.has_turns);
        if !is_throttled && !has_turns && !scan_bound::is_behind(self.core) {
            return;
        }
        let changed = self.feed.session.borrow().changed();
        let must_wait = |it: &Rc<Partition>| {
            catch_up::must_wait(self.core, it)
                || scan_bound::holds(self.core, it, 0)
                || (is_throttled && !held_back(self.core, it).is_zero())
        };
        for place in changed {
            if let Some(partition) = self.following(place).filter(must_wait) {
                // It may be closed meanwhile.
                let (core, partition) = (Rc::clone(self.core), Rc::downgrade(&partition));
                self.pause(place, async move {
                    catch_up::wait(&core, &partition).await;
                    scan_bound::wait(&core, &partition, 0).await;
                    let left = || partition.upgrade().map(|it| held_back(&core, &it));
                    while let Some(wait) = left().filter(|wait| !wait.is_zero()) {
                        sleep(wait.min(RATE_LOOK)).await;
                    }
                });
            }
        }
    }

    /// Asks for a partition no more until something has ended.
    fn pause(&self, place: Key, end: impl Future<Output = ()> + 'static) {
        self.feed.session.borrow_mut().remove(place);
        let core = Rc::clone(self.core);
        let leader = self.feed.leader;
        tasks::spawn(Task::Step, async move {
            end.await;
            let topic = core.partitions.topic_by_id(place.0);
            let is_followed =
                topic.is_some_and(|topic| matches!(topic.place(place.1), Place::Following(_)));
            let image = core.image();
            let now = image.topics().partition(place.0, place.1).and_then(|it| it.leader);
            if is_followed && now == Some(leader) {
                core.following.follow(&core, place, Some(leader));
            }
        });
    }

    /// The leader no longer has what follows this log: it is to say where its own begins.
    async fn ask_start(&mut self, place: Key, partition: &Partition) -> io::Result<()> {
        let is_asked = |asked: &Asked| matches!(asked.what, What::Start(other) if other == place);
        if self.asked.iter().any(is_asked) {
            return Ok(());
        }
        let topics = partition.for_peer().offset_query(EARLIEST);
        let request = requests::list_offsets(self.core.shared.node_id(), topics);
        let body = codec::encode_request(LIST_OFFSETS.1, &request).map_err(io::Error::other)?;
        self.send(LIST_OFFSETS, &body, What::Start(place)).await
    }

    /// The leader has said where its log begins: this one begins anew there.
    async fn begin_anew(&mut self, place: Key, body: Bytes) -> io::Result<()> {
        let (key, version) = LIST_OFFSETS;
        let response = codec::decode_answer(key, version, body).map_err(io::Error::other)?;
        let Some(partition) = self.following(place) else { return Ok(()) };
        let Ok(start) = requests::offset_of(response) else {
            self.pause(place, sleep(PARTITION_RETRY));
            return Ok(());
        };
        if self.rounds.begin_anew(&mut partition.replica.borrow_mut(), place, start) {
            tracing::warn!(partition = %partition.name(), %start, "fetch offset out of range: truncating fully and restarting at the leader's log start offset");
            self.core.partitions.mark_dirty(self.core, &partition);
        }
        self.settle(&partition).await;
        Ok(())
    }
}

/// Charges fetched records to the ledger. Returns false if they must wait for space.
fn take_room(core: &Core, partition: &Partition, records: &[u8]) -> bool {
    let take = |need| partition::origin::take_space(partition, need, records.len());
    if records.is_empty() || partition.space.has_spare(records.len() as u64) {
        return records.is_empty() || take(Need::Replication);
    }
    let (metadata, me) = (core.image(), core.shared.node_id());
    let Some(image) = metadata.topics().partition(partition.topic.id, partition.index) else {
        return false;
    };
    let is_in_sync = image.isr.contains(&me);
    let is_needed = || !partition.topic.can_spare(me, &metadata, image);
    let is_system = partition.topic.rules.low_space != LowSpace::RefusesAll;
    match (is_system, is_in_sync) {
        _ if are_markers(records) || (is_system && is_needed()) => take(Need::Essential),
        (true, _) => take(Need::Recovery),
        (false, true) => take(Need::Replication),
        // A reassignment must not fill the disk until the broker's other partitions reject producers.
        (false, false) => !image.adding_replicas.contains(&me) && take(Need::Data),
    }
}

/// Reserves the space with which a truncation sets committed records aside.
fn take_room_to_truncate(core: &Core, partition: &Partition, fetched: &Fetched) -> bool {
    let Some(parted) = fetched.diverging_epoch.filter(|_| !is_compacted_past(fetched)) else {
        return true;
    };
    let replica = partition.replica.borrow();
    let bytes = replica.log().bytes_copied_by_truncation(replica.common_end(parted));
    let has_room = bytes == 0 || partition.space.take_for(Need::Recovery, bytes);
    if !has_room && core.following.full_lines.line(core.now()).is_some() {
        tracing::error!(partition = %partition.name(), bytes, "too little disk space to set aside committed records that the leader lacks: replication waits for free space");
    }
    has_room
}

/// How long a replica must wait before it asks for more: those that are behind may be filled slowly only.
fn held_back(core: &Core, partition: &Partition) -> Duration {
    let (config, own) = (partition.topic.config(), (partition.index, core.shared.node_id()));
    let is_in_sync = partition.replica.borrow().lag() == 0;
    core.shared.throttles.follower.wait(&config.throttled_followers, own, is_in_sync, core.now())
}

/// Counts what came of a partition against its rate.
fn count(core: &Rc<Core>, partition: &Partition, fetched: &Fetched) {
    let (config, own) = (partition.topic.config(), (partition.index, core.shared.node_id()));
    let size_bytes = fetched.records.len() as u64;
    core.counters.replication.bytes_in.update(|bytes| bytes + size_bytes);
    scan_bound::note(core, size_bytes);
    core.shared.throttles.follower.count(&config.throttled_followers, own, size_bytes, core.now());
}
