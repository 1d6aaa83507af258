//! A core: one thread that owns connections, partitions and coordinators. Nothing here is shared, so nothing is locked.
//!
//! A *turn* follows every burst of work ([`Turn`]): it starts the disk work of all partitions that were touched, takes what
//! has ended, tells those who waited, and sends each connection's answers in one system call. Batching needs no linger:
//! the busier the core, the larger each turn.

pub(crate) mod alarms;
pub(crate) mod events;
pub(crate) mod mailbox;
pub(crate) mod reactor;
pub(crate) mod shared;
mod turn;

pub(crate) use self::turn::Turn;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, HashMap};
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use controller::MetadataImage;
use controller::image::AclImage;
use futures_util::future::join_all;
use kelda_client::clock::wall_clock;
use kelda_config::BrokerConfig;
use kelda_coordinator::{ShareShard, TxnShard};
use protocol_compat::compression::Unpacker;
use protocol_compat::ids::Timestamp;
use storage::disk::{Completion, Engine, Op, Ticket};
use storage::log::Appended;
use tokio::sync::oneshot;
use tokio::task::AbortHandle;

use crate::api::api_versions;
use crate::cluster::departed::Departed;
use crate::coordination::host::{Coordinators, Host};
use crate::coordination::transactions::verification::Entrances;
use crate::fetch::push::Pushes;
use crate::fetch::session::Sessions;
use crate::kraft::producer_ids::ProducerIdBlock;
use crate::kraft::updates::Updates;
use crate::mirror::Mirrors;
use crate::net::listener::OpenListeners;
use crate::net::nodes::Nodes;
use crate::net::pending_produce::PendingProduce;
use crate::net::software::Programs;
use crate::net::{CloseReason, Connection};
use crate::partition::journals::Journals;
use crate::partition::moves::Moves;
use crate::partition::outcome::{AppendTarget, RemoteProduces};
use crate::partition::{Partitions, Topic};
use crate::quota::limit::Limit;
use crate::remote_log::RemoteLogs;
use crate::replica::Released;
use crate::replica::waiters::Polls;
use crate::replication::alter_partition::InSync;
use crate::replication::follow::Following;
use crate::replication::handover::Handover;
use crate::runtime::budget::Account;
use crate::runtime::clock::monotonic;
use crate::runtime::log_limiter::Quiet;
use crate::runtime::placement::CoreId;
use crate::runtime::stats::counters::{Counters, Flow};
use crate::runtime::tasks::{self, Task};
use crate::share::Shares;
use alarms::Alarms;
use mailbox::Refused;
use shared::Shared;

/// The passes of one turn, after which its remaining work waits for the next turn.
const PASSES_MAX: u32 = 256;

/// Everything that one core owns.
#[derive(Debug)]
pub(crate) struct Core {
    /// Which one.
    pub id: CoreId,
    /// What all cores share.
    pub shared: Arc<Shared>,
    /// Topics and the partitions that live here.
    pub partitions: Partitions,
    /// Group coordinators that live here.
    pub coordinators: Coordinators,
    /// Coordinators of share partitions that live here.
    pub share_coordinators: Coordinators<ShareShard>,
    /// Coordinators of transactions that live here.
    pub txn_coordinators: Coordinators<TxnShard>,
    /// Producers whose partitions of this core are on their way into transactions.
    pub entrances: Entrances,
    pub(crate) cuts: crate::coordination::cuts::Journal,
    /// Brokers that clients are still told of.
    pub departed: Departed,
    /// What share groups read here: their partitions of this core, and the sessions of its connections.
    pub shares: Shares,
    /// Fetch sessions of connections of this core.
    pub sessions: RefCell<Sessions>,
    /// Produce requests that wait for other cores.
    pub remote: RemoteProduces,
    /// Long polls of connections of this core that watch partitions of others.
    pub polls: Polls,
    /// Partitions that follow leaders elsewhere.
    pub following: Following,
    /// Links to other brokers.
    pub nodes: Nodes,
    /// What the next leaders get, once this broker stops.
    pub handover: Handover,
    /// Partitions led here whose replicas in sync change.
    pub in_sync: InSync,
    /// Partitions that move to other log directories.
    pub moves: Moves,
    /// Metadata that is not applied yet.
    pub updates: Updates,
    /// Ids for idempotent producers.
    pub producer_ids: RefCell<ProducerIdBlock>,
    /// What accepts connections, on the first core.
    pub accepting: RefCell<Vec<AbortHandle>>,
    /// Connections by their numbers.
    pub connections: RefCell<HashMap<u64, Rc<Connection>>>,
    /// What programs the clients are.
    pub programs: Programs,
    /// Lines of the log about connections that were closed for what their peer did.
    pub closed_lines: Quiet,
    pub(crate) limit_lines: [Quiet; Limit::COUNT],
    /// Lines of the log about topics that were created, altered or deleted.
    pub change_lines: Quiet,
    /// Log lines about reads that failed for lack of file descriptors.
    pub(crate) shortage_lines: Quiet,
    /// Memory for looks into compressed batches.
    pub unpacker: RefCell<Unpacker>,
    /// Bytes of Produce requests that are not written.
    pub in_flight: InFlight,
    /// Work for the end of the turn.
    pub turn: Turn,
    /// What is counted.
    pub counters: Counters,
    /// Answers to ApiVersions.
    pub api_versions: RefCell<api_versions::Answers>,
    pub(crate) listeners: OpenListeners,
    pub(crate) journals: Journals,
    pub(crate) pushes: Pushes,
    pub(crate) alarms: Alarms,
    pub(crate) remote_logs: RemoteLogs,
    pub(crate) mirrors: Mirrors,
    pub(crate) memory: Rc<Account>,
    /// The newest ACLs, so that a revocation does not wait for earlier metadata to be applied.
    pub(crate) acls: RefCell<AclImage>,
    image: RefCell<Arc<MetadataImage>>,
    engine: RefCell<Box<dyn Engine>>,
    connection_numbers: Cell<u64>,
    clock: Cell<Instant>,
    wall: Cell<Timestamp>,
    /// How far this node's own wall clock is ahead of `wall`.
    pub(crate) clock_error_ms: Cell<i64>,
    /// A list that is used again, so that a release of waiters allocates nothing.
    released: RefCell<Vec<Released<(AppendTarget, Appended)>>>,
    /// The same for the completions of a turn.
    completions: RefCell<Vec<Completion>>,
}

/// The core that should do something has stopped.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("the broker is stopping or overloaded")]
pub(crate) struct Unreachable;

impl From<Refused> for Unreachable {
    fn from(_: Refused) -> Self {
        Self
    }
}

impl Core {
    /// A core without partitions.
    #[must_use]
    pub(crate) fn new(id: CoreId, shared: Arc<Shared>, engine: Box<dyn Engine>) -> Rc<Self> {
        let slots = shared.config.max_incremental_fetch_session_cache_slots;
        Rc::new(Self {
            id,
            memory: Account::new(Arc::clone(&shared.memory), shared.placement.count()),
            partitions: Partitions::default(),
            journals: Journals::new(id, &shared),
            coordinators: Coordinators::new(&shared.config),
            share_coordinators: Coordinators::of_shares(&shared.config),
            txn_coordinators: Coordinators::of_transactions(&shared.config),
            entrances: Entrances::default(),
            cuts: crate::coordination::cuts::Journal::default(),
            departed: Departed::default(),
            shares: Shares::default(),
            sessions: RefCell::new(
                Sessions::new(id, slots.div_ceil(shared.placement.count()))
                    .with_follower_slots(slots)
                    .with_partitions_max(shared.config.max_partitions_per_fetch_session),
            ),
            shared,
            remote: RemoteProduces::default(),
            polls: Polls::default(),
            pushes: Pushes::default(),
            following: Following::default(),
            accepting: RefCell::default(),
            listeners: OpenListeners::default(),
            alarms: Alarms::default(),
            remote_logs: RemoteLogs::default(),
            mirrors: Mirrors::default(),
            nodes: Nodes::default(),
            handover: Handover::default(),
            in_sync: InSync::default(),
            moves: Moves::default(),
            updates: Updates::default(),
            producer_ids: RefCell::default(),
            connections: RefCell::default(),
            programs: Programs::default(),
            closed_lines: Quiet::new(5, Duration::from_secs(1)),
            limit_lines: std::array::from_fn(|_| Quiet::new(1, Duration::from_secs(60))),
            shortage_lines: Quiet::new(1, Duration::from_secs(1)),
            change_lines: Quiet::new(100, Duration::from_secs(1)),
            unpacker: RefCell::default(),
            in_flight: InFlight::default(),
            turn: Turn::default(),
            counters: Counters::idle(),
            api_versions: RefCell::default(),
            acls: RefCell::default(),
            image: RefCell::default(),
            engine: RefCell::new(engine),
            connection_numbers: Cell::new(0),
            clock: Cell::new(monotonic()),
            wall: Cell::new(wall_clock()),
            clock_error_ms: Cell::new(0),
            released: RefCell::default(),
            completions: RefCell::default(),
        })
    }

    /// Starts a task that runs on this core until the broker stops.
    pub(crate) fn supervise<F: Future<Output = ()> + 'static>(
        self: &Rc<Self>,
        task: Task,
        run: impl Fn(Rc<Self>) -> F + 'static,
    ) -> AbortHandle {
        self.supervise_boxed(task, Box::new(move |core| Box::pin(run(core))))
    }

    /// This part is compiled once, and each task keeps its own name in backtraces.
    #[inline(never)]
    fn supervise_boxed(
        self: &Rc<Self>,
        task: Task,
        run: Box<dyn Fn(Rc<Self>) -> tasks::Local<()>>,
    ) -> AbortHandle {
        let core = Rc::clone(self);
        let start = move || {
            let (work, shared) = (run(Rc::clone(&core)), Arc::clone(&core.shared));
            async move {
                work.await;
                if shared.is_stopping() {
                    tasks::retire();
                }
            }
        };
        tasks::spawn_loop(task, start).abort_handle()
    }

    /// Passes a frame from `net` to the request pipeline.
    pub(crate) fn handle_request<'a>(
        self: &'a Rc<Self>,
        connection: &'a Rc<Connection>,
        frame: Bytes,
    ) -> impl Future<Output = Result<(), CloseReason>> + 'a {
        crate::api::handle(self, connection, frame)
    }

    /// Tells the other cores that nobody waits for these Produce requests any more.
    pub(crate) fn abandon_requests(
        &self,
        requests: impl IntoIterator<Item = Weak<PendingProduce>>,
    ) {
        self.remote.abandon(requests);
    }

    /// Releases the state that handlers keep for a connection.
    pub(crate) fn connection_ended(self: &Rc<Self>, number: u64) {
        self.sessions.borrow_mut().connection_ended(number);
        crate::fetch::incremental::release_watches(self);
        crate::api::share_fetch::connection_ended(self, number);
    }

    /// Tells the coordinators of every kind.
    pub(crate) fn each_coordinator(&self, tell: impl FnMut(&dyn Host)) {
        let kinds: [&dyn Host; 3] =
            [&self.coordinators, &self.share_coordinators, &self.txn_coordinators];
        kinds.into_iter().for_each(tell);
    }

    /// The settings.
    #[must_use]
    pub(crate) fn config(&self) -> &BrokerConfig {
        &self.shared.config
    }

    /// The metadata that this core has applied.
    #[must_use]
    pub(crate) fn image(&self) -> Arc<MetadataImage> {
        Arc::clone(&self.image.borrow())
    }

    /// How much longer anything that expires by time must wait.
    pub(crate) fn clock_doubt_ms(&self) -> i64 {
        let doubt_ms = self.shared.clock.doubt_ms_given(self.image().brokers().nth(1).is_some());
        // The agreed time may have stepped back since the core read it.
        let current = self.shared.clock.time(monotonic(), wall_clock());
        doubt_ms.max(self.wall_clock().0.saturating_sub(current.0))
    }

    /// As [`Self::clock_doubt_ms`], for what cannot wait for a second clock. Without one, only the
    /// node's own clock counts.
    pub(crate) fn known_clock_doubt_ms(&self) -> i64 {
        match self.clock_doubt_ms() {
            i64::MAX => self.wall_clock().0.saturating_sub(wall_clock().0).max(0),
            doubt_ms => doubt_ms,
        }
    }

    /// The versions of the newest and of the applied ACLs. A request needs the consent of both.
    pub(crate) fn acl_versions(&self) -> [u64; 2] {
        [self.acls.borrow().version(), self.image.borrow().acls().version()]
    }

    /// Takes newer metadata.
    pub(crate) fn set_image(&self, image: Arc<MetadataImage>) {
        *self.image.borrow_mut() = image;
    }

    /// The monotonic clock, read once a wake-up: a few tens of microseconds old at most under load.
    #[must_use]
    pub(crate) fn now(&self) -> Instant {
        self.clock.get()
    }

    /// The wall clock that the brokers agree on, read together with [`Core::now`].
    #[must_use]
    pub(crate) fn wall_clock(&self) -> Timestamp {
        self.wall.get()
    }

    /// Reads the clocks again.
    pub(crate) fn read_clocks(&self) {
        self.set_clocks(monotonic());
    }

    fn set_clocks(&self, now: Instant) {
        self.clock.set(now);
        let own = wall_clock();
        self.wall.set(self.shared.clock.time(now, own));
        self.clock_error_ms.set(own.0.saturating_sub(self.wall.get().0));
    }

    /// A number for a new connection.
    #[must_use]
    pub(crate) fn next_connection_number(&self) -> u64 {
        let number = self.connection_numbers.get() + 1;
        self.connection_numbers.set(number);
        number
    }

    /// Counts what passes through a topic, for it and for all.
    pub(crate) fn count(&self, topic: &Topic, flow: Flow, count: u64) {
        topic.traffic.add(flow, count);
        self.counters.traffic.add(flow, count);
    }

    /// Queues a disk operation; the turn starts it.
    pub(crate) fn submit(&self, ticket: Ticket, op: Op) {
        self.engine.borrow_mut().submit(ticket, op);
    }

    /// Starts a disk operation that requests wait for, before the rest of the turn's work.
    pub(crate) fn submit_now(&self, ticket: Ticket, op: Op) {
        self.submit(ticket, op);
        self.engine.borrow_mut().flush();
    }

    pub(crate) fn take_released(&self) -> Vec<Released<(AppendTarget, Appended)>> {
        std::mem::take(&mut *self.released.borrow_mut())
    }

    pub(crate) fn give_released(&self, list: Vec<Released<(AppendTarget, Appended)>>) {
        debug_assert!(list.is_empty(), "every released waiter was told");
        *self.released.borrow_mut() = list;
    }

    fn flush_and_reap(&self, completions: &mut Vec<Completion>) {
        let mut engine = self.engine.borrow_mut();
        engine.flush();
        engine.reap(completions);
    }

    /// One turn: until no partition has work that can be started now, or other tasks are due.
    pub(crate) fn run_turn(self: &Rc<Self>) {
        let mut completions = self.completions.take();
        let mut is_clock_fresh = true;
        for pass in 1.. {
            self.turn.begin_pass();
            let mut any = false;
            self.each_coordinator(|coordinators| any |= coordinators.end_turn(self));
            any |= self.partitions.start_all(self);
            self.flush_and_reap(&mut completions);
            let has_completions = !completions.is_empty();
            if has_completions && (any || !is_clock_fresh) {
                // The requests that waited for them are timed with this clock.
                self.read_clocks();
            }
            for completion in completions.drain(..) {
                let Some(completion) = self.partitions.reads.io_done(self, completion) else {
                    any = true;
                    continue;
                };
                // A durable frame asks for another pass if it leads to any work.
                if let Some(completion) = self.journals.io_done(self, completion) {
                    self.partitions.io_done(self, completion);
                    any = true;
                }
            }
            any |= self.journals.start_all(self);
            any |= self.pushes.send_all(self);
            if !(any || has_completions && self.turn.is_wanted()) {
                break;
            }
            if pass == PASSES_MAX {
                self.turn.wake();
                break;
            }
            is_clock_fresh = false;
        }
        self.completions.replace(completions);
        self.remote.flush(self);
        for connection in self.turn.take_connections() {
            connection.pump(self.now());
            connection.check_unsent(self);
        }
    }

    /// Runs something on another core, or here, and gives back what it gave.
    ///
    /// # Errors
    /// The other core is overloaded or has stopped.
    pub(crate) async fn on_core<R: Send + 'static>(
        self: &Rc<Self>,
        target: CoreId,
        run: impl FnOnce(&Rc<Core>) -> R + Send + 'static,
    ) -> Result<R, Unreachable> {
        if target == self.id {
            let result = run(self);
            tasks::cooperate().await;
            return Ok(result);
        }
        let (sender, receiver) = oneshot::channel();
        self.shared.mailbox(target).request(move |core| {
            let _ = sender.send(run(core));
        })?;
        receiver.await.map_err(|_| Unreachable)
    }

    /// Runs `run` for each item on the item's core, with one message for each core. The cores work
    /// concurrently. The items of an unreachable core have no result.
    pub(crate) async fn on_owners<T: Send + 'static, R: Send + 'static>(
        self: &Rc<Self>,
        items: impl IntoIterator<Item = (CoreId, T)>,
        run: impl Fn(&Rc<Core>, T) -> R + Clone + Send + 'static,
    ) -> Vec<R> {
        let mut by_core = BTreeMap::<_, Vec<_>>::new();
        for (owner, item) in items {
            by_core.entry(owner).or_default().push(item);
        }
        let calls = by_core.into_iter().map(|(owner, items)| {
            let run = run.clone();
            self.on_core(owner, move |core| {
                items.into_iter().map(|it| run(core, it)).collect::<Vec<_>>()
            })
        });
        join_all(calls).await.into_iter().flatten().flatten().collect()
    }

    /// As [`Core::on_core`] for what must wait on the other core.
    ///
    /// # Errors
    /// The other core is overloaded or has stopped.
    pub(crate) async fn on_core_async<R, F, Fut>(
        self: &Rc<Self>,
        target: CoreId,
        run: F,
    ) -> Result<R, Unreachable>
    where
        R: Send + 'static,
        F: FnOnce(Rc<Core>) -> Fut + Send + 'static,
        Fut: Future<Output = R> + 'static,
    {
        if target == self.id {
            let result = run(Rc::clone(self)).await;
            tasks::cooperate().await;
            return Ok(result);
        }
        // The part on the other core is supervised like its caller.
        let (task, (sender, receiver)) =
            (tasks::current().unwrap_or(Task::Step), oneshot::channel());
        self.shared.mailbox(target).request(move |core| {
            let future = run(Rc::clone(core));
            tasks::spawn(task, async move {
                let _ = sender.send(future.await);
                tasks::retire();
            });
        })?;
        tasks::idle(receiver).await.map_err(|_| Unreachable)
    }
}

/// Bytes of the Produce requests of a core's connections that are held in memory: until their log has them, whether they are
/// answered by then or not.
#[derive(Debug, Default)]
pub(crate) struct InFlight {
    bytes: Cell<usize>,
}

impl InFlight {
    /// How many there are.
    #[must_use]
    pub(crate) fn bytes(&self) -> usize {
        self.bytes.get()
    }

    /// Counts a request.
    pub(crate) fn add(&self, bytes: usize) {
        self.bytes.set(self.bytes.get() + bytes);
    }

    /// Its log has it.
    pub(crate) fn remove(&self, bytes: usize) {
        self.bytes.set(self.bytes.get().saturating_sub(bytes));
    }
}
