//! A leader that stops hands over, so that producers do not notice it.
//!
//! It takes no more records, waits until those that it has are committed, has the controller choose other leaders, and brings them what it
//! is sent from then on. Clients thus have nothing to send a second time, for which they would pause. They hear of the new leader in an
//! answer (KIP-951) at a moment when they have nothing else under way: librdkafka would wait up to a second for that. Those that have no
//! such moment hear in the end that this broker does not lead. Connections end last: a client without any would begin anew.

use std::cell::{Cell, RefCell};
use std::collections::{HashMap, VecDeque};
use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use kafka_protocol::messages::produce_response::PartitionProduceResponse;
use protocol_compat::ErrorCode;
use protocol_compat::batch::{BatchHeader, RecordError};
use protocol_compat::ids::{Offset, PartitionIndex, Timestamp, TopicId};
use storage::log::Appended;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::core::Core;
use crate::net::coordinator_use::BUSY_WITHIN;
use crate::net::peer::ProduceOptions;
use crate::net::pending_produce::ProduceError;
use crate::net::{link, nodes};
use crate::partition::outcome::AppendTarget;
use crate::partition::{Partition, Topic};
use crate::replica::Acks;
use crate::runtime::clock::monotonic;
use crate::runtime::tasks::{self, Task};

/// The flexible versions that name topics. The link negotiates down from the producer's version.
const VERSIONS: std::ops::RangeInclusive<i16> = 9..=12;
/// Before this version records are no batches yet.
const BATCHES_SINCE: i16 = 3;
/// How long a stop waits for records to be committed: a follower may be slow.
const SETTLED_WITHIN: Duration = Duration::from_millis(200);
/// How long records wait for another leader.
const KEPT_FOR: Duration = Duration::from_secs(1);
/// How long records are brought to the next leader.
const BROUGHT_FOR: Duration = Duration::from_millis(300);
/// A producer that is silent for so long has gone on, and is connected elsewhere.
const GONE_AFTER: Duration = Duration::from_millis(100);
/// How long a next leader may take to commit them: a follower of its own may be gone, too.
const COMMITTED_WITHIN: Duration = Duration::from_secs(3);
/// Requests of a core to next leaders at once.
const UNDER_WAY_MAX: usize = 64;
/// Between two looks.
const PAUSE: Duration = Duration::from_millis(1);
/// Between two passes over all connections.
const REDIRECT_PAUSE: Duration = Duration::from_millis(20);

/// Records that were sent to a leader that stops, and what their request says of them.
#[derive(Debug)]
pub(crate) struct Kept {
    /// The records, not looked into.
    pub records: Bytes,
    /// When their producer wants to hear of them.
    pub acks: Acks,
    /// The version of the request.
    pub version: i16,
    /// Who hears of them.
    pub target: AppendTarget,
}

/// What a partition's next leader is to get, in order.
#[derive(Debug, Default)]
struct Queue {
    waiting: VecDeque<Kept>,
    is_served: bool,
    /// Something before was not taken: nothing may come after it.
    has_failed: bool,
}

/// The partitions of a core that are handed over.
#[derive(Debug)]
pub(crate) struct Handover {
    is_on: Cell<bool>,
    /// Nothing is kept any more: producers hear that others lead.
    is_over: Cell<bool>,
    /// When records came last.
    heard: Cell<Option<Instant>>,
    queues: RefCell<HashMap<(TopicId, PartitionIndex), Queue>>,
    /// Links to others take so many requests at once.
    under_way: Semaphore,
}

impl Default for Handover {
    fn default() -> Self {
        Self {
            is_on: Cell::default(),
            is_over: Cell::default(),
            heard: Cell::default(),
            queues: RefCell::default(),
            under_way: Semaphore::new(UNDER_WAY_MAX),
        }
    }
}

impl Handover {
    /// Whether this broker hands over.
    #[must_use]
    pub(crate) fn is_on(&self) -> bool {
        self.is_on.get()
    }

    /// Whether records for a partition are for its next leader. Those of transactions are not: they would have to wait for the coordinator first.
    #[must_use]
    pub(crate) fn takes(&self, topic: TopicId, index: PartitionIndex, version: i16) -> bool {
        self.is_on()
            && version >= BATCHES_SINCE
            && self.queues.borrow().contains_key(&(topic, index))
    }

    /// Keeps records for the next leader.
    pub(crate) fn keep(
        &self,
        core: &Rc<Core>,
        topic: &Rc<Topic>,
        index: PartitionIndex,
        kept: Kept,
    ) {
        if self.is_over.get() {
            kept.target.finish(core, Err(ErrorCode::NotLeaderOrFollower.into()));
            return;
        }
        self.heard.set(Some(monotonic()));
        let mut queues = self.queues.borrow_mut();
        let queue = queues.entry((topic.id, index)).or_default();
        queue.waiting.push_back(kept);
        if !std::mem::replace(&mut queue.is_served, true) {
            tasks::spawn(Task::Step, serve(Rc::clone(core), Rc::clone(topic), index));
        }
    }

    fn next(&self, of: (TopicId, PartitionIndex)) -> Option<Kept> {
        let mut queues = self.queues.borrow_mut();
        let queue = queues.get_mut(&of)?;
        let next = queue.waiting.pop_front();
        queue.is_served = next.is_some();
        next
    }

    fn has_failed(&self, of: (TopicId, PartitionIndex)) -> bool {
        self.queues.borrow().get(&of).is_none_or(|queue| queue.has_failed)
    }

    fn failed(&self, of: (TopicId, PartitionIndex)) {
        self.queues.borrow_mut().entry(of).or_default().has_failed = true;
    }

    fn is_idle(&self) -> bool {
        self.queues.borrow().values().all(|queue| !queue.is_served)
    }

    fn is_silent(&self) -> bool {
        self.is_idle() && self.heard.get().is_none_or(|heard| heard.elapsed() >= GONE_AFTER)
    }
}

/// Takes no more records for partitions that others can lead, and waits until those that are here are committed.
pub(crate) async fn begin(core: &Rc<Core>) {
    on_all(core, settle).await;
}

/// Waits until others lead, and producers have gone on to them.
pub(crate) async fn end(core: &Rc<Core>) {
    on_all(core, |core| async move {
        let began = monotonic();
        let mut led = handed_over(&core);
        while began.elapsed() < KEPT_FOR && !led.is_empty() {
            sleep(PAUSE).await;
            led.retain(|partition| partition.replica.borrow().leads());
        }
        let moved = monotonic();
        while moved.elapsed() < BROUGHT_FOR && !core.handover.is_silent() {
            sleep(PAUSE).await;
        }
        if !core.handover.is_silent() {
            core.handover.is_over.set(true);
            sleep(GONE_AFTER).await;
        }
    })
    .await;
}

/// Waits until the busy transactional producers have heard that their coordinators have moved.
pub(crate) async fn redirect_producers(core: &Rc<Core>) {
    on_all(core, |core| async move {
        let (me, began) = (core.shared.node_id(), monotonic());
        let is_awaited = || {
            let connections = core.connections.borrow();
            let mut clients = connections.values().filter(|it| !it.is_broker());
            core.image().brokers().any(|it| it.id != me && it.is_active())
                && clients.any(|it| it.coordinator_use.is_expected(monotonic()))
        };
        while began.elapsed() < BUSY_WITHIN && is_awaited() {
            sleep(REDIRECT_PAUSE).await;
        }
    })
    .await;
}

/// Keeps nothing any more, and waits until all who sent something have heard of it: connections may end then.
pub(crate) async fn close(core: &Rc<Core>) {
    on_all(core, |core| async move {
        core.handover.is_over.set(true);
        core.handover.queues.borrow_mut().values_mut().for_each(|queue| queue.has_failed = true);
        let began = monotonic();
        while began.elapsed() < COMMITTED_WITHIN && !core.handover.is_idle() {
            sleep(PAUSE).await;
        }
    })
    .await;
}

fn handed_over(core: &Core) -> Vec<Rc<Partition>> {
    let mut all = core.partitions.all();
    all.retain(|partition| {
        partition.isr_count.get() > 1
            && partition.topic.rules.is_handed_over
            && partition.replica.borrow().leads()
    });
    all
}

async fn on_all<F: Future<Output = ()> + 'static>(
    core: &Rc<Core>,
    run: impl FnOnce(Rc<Core>) -> F + Copy + Send + 'static,
) {
    let mut all = JoinSet::new();
    for owner in core.shared.placement.cores() {
        let core = Rc::clone(core);
        tasks::spawn_in(&mut all, Task::Step, async move {
            if core.on_core_async(owner, run).await.is_err() {
                tracing::warn!(core = owner.0, "leadership handover failed on a core");
            }
        });
    }
    all.join_all().await;
}

async fn settle(core: Rc<Core>) {
    let mut busy = handed_over(&core);
    // The next leader cannot tell this broker from a client, and would apply a default quota to
    // the records of all producers together. They get NOT_LEADER_OR_FOLLOWER instead, as from Kafka.
    let has_failed = core.shared.quotas.of(link::CLIENT_ID, core.now()).apply_to_produce();
    let queue = || Queue { has_failed, ..Queue::default() };
    let queues = busy.iter().map(|partition| ((partition.topic.id, partition.index), queue()));
    core.handover.queues.borrow_mut().extend(queues);
    core.handover.is_on.set(true);
    let began = monotonic();
    while !busy.is_empty() && began.elapsed() < SETTLED_WITHIN {
        sleep(PAUSE).await;
        // Without a controller producers have been told to send again.
        let is_unheard = core.shared.is_unheard();
        busy.retain(|partition| is_unheard || partition.is_waited_for());
    }
    // Their producers are to send again what is not committed.
    busy.iter().for_each(|partition| core.handover.failed((partition.topic.id, partition.index)));
}

/// Brings a partition's next leader what was kept for it, one after the other: a sequence must have no gaps.
async fn serve(core: Rc<Core>, topic: Rc<Topic>, index: PartitionIndex) {
    let of = (topic.id, index);
    while let Some(Kept { records, acks, version, target }) = core.handover.next(of) {
        let version = version.clamp(*VERSIONS.start(), *VERSIONS.end());
        // There is a response to wait for in any case.
        let options =
            ProduceOptions { version, awaits_commit: acks == Acks::All, timeout: COMMITTED_WITHIN };
        let result = bring(&core, of, records, options).await;
        if result.is_err() {
            core.handover.failed(of);
        }
        target.finish(&core, result);
    }
}

/// Gives records to whoever leads now, unless some before them were refused.
async fn bring(
    core: &Rc<Core>,
    of: (TopicId, PartitionIndex),
    records: Bytes,
    options: ProduceOptions,
) -> Result<Appended, ProduceError> {
    let own = core.shared.node_id();
    let is_idempotent = BatchHeader::parse(&records).is_ok_and(|batch| batch.producer_id.0 >= 0);
    let leader =
        || nodes::leader_of(core.image().topics().by_id(of.0), of.1).ok().filter(|it| it.0 != own);
    let refused = || Err(ErrorCode::NotLeaderOrFollower.into());
    let (began, mut asked) = (monotonic(), None);
    while began.elapsed() < KEPT_FOR && !core.handover.has_failed(of) {
        if let Some((leader, partition)) = leader() {
            let term = (leader, partition.leader_epoch);
            // One that was replaced may have given them to the next: only a sequence tells.
            if asked.replace(term).is_some_and(|before| before != term) && !is_idempotent {
                return refused();
            }
            let Ok(_place) = core.handover.under_way.acquire().await else { return refused() };
            if core.handover.has_failed(of) {
                return refused();
            }
            let sent =
                nodes::peer(core, leader).produce(&partition, records.clone(), options).await;
            let Ok(answer) = sent else { return refused() };
            // This broker has authorized the producer. A denial concerns its own principal.
            if answer.error_code == ErrorCode::TopicAuthorizationFailed.code() {
                return refused();
            }
            // It may not know yet that it leads.
            if answer.error_code != ErrorCode::NotLeaderOrFollower.code() {
                return outcome(answer);
            }
        }
        sleep(PAUSE).await;
    }
    refused()
}

fn outcome(answer: PartitionProduceResponse) -> Result<Appended, ProduceError> {
    if answer.error_code == 0 {
        let base_offset = Offset(answer.base_offset);
        return Ok(Appended {
            base_offset,
            // No answer says it.
            last_offset: base_offset,
            log_append_time: (answer.log_append_time_ms >= 0)
                .then_some(Timestamp(answer.log_append_time_ms)),
            log_start_offset: Offset(answer.log_start_offset),
        });
    }
    let error = |error: kafka_protocol::messages::produce_response::BatchIndexAndErrorMessage| {
        RecordError {
            batch_index: error.batch_index,
            message: error.batch_index_error_message.map(|text| text.to_string()),
        }
    };
    Err(ProduceError {
        code: ErrorCode::from_code(answer.error_code).unwrap_or(ErrorCode::UnknownServerError),
        message: answer.error_message.map(|text| text.to_string().into()),
        record_errors: answer.record_errors.into_iter().map(error).collect(),
    })
}
