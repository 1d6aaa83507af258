//! This node's connections to the metadata quorum: Raft messages, and requests to the active
//! controller.
//!
//! A Raft message that cannot be sent at once is dropped. Raft retries it.

pub(crate) mod active;
pub(crate) mod assignments;
pub(crate) mod auto_create;
mod balancer;
pub(crate) mod changes;
pub(crate) mod codes;
pub(crate) mod envelope;
pub(crate) mod failure_detector;
pub(crate) mod histories;
pub(crate) mod membership;
pub(crate) mod producer_ids;
pub(crate) mod updates;

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use controller::ControllerHandle;
use controller::peers::wire::{self, Address, Speaker};
use controller::peers::{Answer, Heard, Lineage, Peers, Request, RequestId, Standing, Token};
use kelda_config::BrokerConfig;
use protocol_compat::ErrorCode;
use protocol_compat::codec::ExpectedNode;
use protocol_compat::frame::RequestHeader;
use protocol_compat::ids::{BrokerEpoch, BrokerId, LeaderEpoch};
use tokio::sync::mpsc;

use self::histories::{Histories, NOT_RESTORED, OTHER_HISTORY};
use crate::net::dial::Destination;
use crate::net::link::{Link, Then, frame};
use crate::net::link::{REQUEST_TIMEOUT, explicit_timeout};
use crate::runtime::budget::Budget;
use crate::runtime::clock::monotonic;
use crate::runtime::host::{BoundListener, EventLoop, Spawner, Thread};
use crate::runtime::lock;
use crate::runtime::log_limiter::Quiet;
use crate::runtime::tasks::{self, Task};
use crate::security::Security;
use crate::security::dialer::Dialer;

pub(crate) use active::ActiveController;

/// How long a node of the quorum may be silent: `controller.quorum.request.timeout.ms`.
const QUORUM_PATIENCE: Duration = Duration::from_secs(2);
/// How long the active controller may take for a request.
const REQUEST_PATIENCE: Duration = Duration::from_secs(15);

const HEARTBEAT: i16 = 63;
/// Requests that wait for answers, of all nodes together: each has one or two.
const ASKERS_MAX: usize = 4_096;
/// The errors of Raft responses that are part of normal operation.
const DURING_ELECTIONS: [ErrorCode; 5] = [
    ErrorCode::NotLeaderOrFollower,
    ErrorCode::FencedLeaderEpoch,
    ErrorCode::UnknownLeaderEpoch,
    ErrorCode::RequestTimedOut,
    ErrorCode::ReplicaNotAvailable,
];
/// What a node says of the quorum in a response that rejects the whole request.
const NO_STANDING: Standing = Standing { epoch: LeaderEpoch(0), leader: None };
const STRANGERS_TOLD_EVERY: Duration = Duration::from_secs(10);

/// Whoever waits for an answer.
#[derive(Debug)]
struct Asker {
    api_key: i16,
    correlation_id: i32,
    listener: Arc<str>,
    frames: mpsc::Sender<Bytes>,
}

/// Where the controllers are reached: as is set, and as the quorum says.
type Book = Arc<Mutex<BTreeMap<BrokerId, Address>>>;

/// The connections of this node to the others.
#[derive(Clone, Debug)]
pub(crate) struct Links {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    speaker: Speaker,
    memory: Arc<Budget>,
    book: Book,
    /// `controller.quorum.voters` says where the others are, whatever they say of themselves.
    is_fixed: bool,
    /// Brokers that this controller could connect to, with the runs that they were.
    reached: Mutex<BTreeMap<BrokerId, (BrokerEpoch, std::net::SocketAddr)>>,
    /// For what the nodes of the quorum say to each other: an election waits for nothing else.
    quorum: Roads,
    /// For requests to the active controller.
    requests: Roads,
    /// For heartbeats of this broker: behind requests that wait for a disk they would come too late.
    heartbeats: Roads,
    /// Held for moments: by the quorum thread, which answers, and by the thread of the connections.
    askers: Mutex<BTreeMap<Token, Asker>>,
    /// Why a controller shares no version of a Raft request with this node, once one does not.
    incompatible: OnceLock<String>,
    /// The first other cluster of which a node has expected this controller.
    expecting_cluster: OnceLock<String>,
    said: Mutex<Said>,
    /// Empty unless this node is the active controller.
    balancer_waits: Mutex<Vec<kelda_balance::Wait>>,
    histories: Mutex<Histories>,
    /// Lines of the log about controllers of other histories.
    strangers: Mutex<Quiet>,
    config: Arc<BrokerConfig>,
    security: Arc<Security>,
    controller: Arc<OnceLock<ControllerHandle>>,
}

/// What this node has said to others of the quorum, and they have answered.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Said {
    /// Requests of this node.
    pub requests: u64,
    /// Their bytes.
    pub outgoing_bytes: u64,
    /// Answers to them.
    pub answers: u64,
    /// Theirs.
    pub incoming_bytes: u64,
}

/// A link to each node that something is sent to.
#[derive(Debug)]
struct Roads {
    cluster_id: Arc<str>,
    /// Set for the Raft requests of a broker that is no controller. Any controller can tell it the
    /// leader, so the ids in its `controller.quorum.voters` need not be right.
    observer: Option<Arc<OnceLock<ControllerHandle>>>,
    book: Book,
    runtime: Spawner,
    dialer: Arc<Dialer>,
    patience: Duration,
    links: Mutex<BTreeMap<BrokerId, Link>>,
}

impl Roads {
    /// The way to a node, if it is known where it is.
    fn to(&self, id: BrokerId) -> Option<Link> {
        let mut links = lock(&self.links);
        if let Some(link) = links.get(&id) {
            return Some(link.clone());
        }
        lock(&self.book).get(&id)?;
        let (book, cluster_id) = (Arc::clone(&self.book), Arc::clone(&self.cluster_id));
        let observer = self.observer.clone();
        let locate = move || {
            let (host, port) = lock(&book).get(&id)?.clone();
            let mut to = Destination::controller(&cluster_id, id, &host, port);
            to.accepts_any_controller = observer.as_ref().is_some_and(|own| {
                own.get().is_none_or(|own| own.leadership().borrow().leader != Some(id))
            });
            Some(to)
        };
        let link = Link::start_on(
            &self.runtime,
            Arc::clone(&self.dialer),
            Box::new(locate),
            self.patience,
        );
        links.insert(id, link.clone());
        Some(link)
    }
}

/// The thread of the connections; they end with it.
#[derive(Debug)]
pub(crate) struct LinksThread {
    thread: Thread,
}

impl Links {
    /// Starts the network thread, which runs `serve` for each controller listener.
    pub(crate) fn start<F: Future<Output = io::Result<()>> + Send + 'static>(
        speaker: Speaker,
        others: BTreeMap<BrokerId, Address>,
        is_fixed: bool,
        listeners: Vec<(Arc<str>, BoundListener)>,
        config: Arc<BrokerConfig>,
        security: Arc<Security>,
        serve: fn(Self, Arc<str>, BoundListener) -> F,
    ) -> io::Result<(Self, LinksThread)> {
        let runtime = EventLoop::new()?;
        let book: Book = Arc::new(Mutex::new(others));
        let cluster_id: Arc<str> = speaker.cluster_id.as_str().into();
        let roads = |patience| Roads {
            cluster_id: Arc::clone(&cluster_id),
            observer: None,
            book: Arc::clone(&book),
            runtime: runtime.spawner(),
            dialer: Arc::clone(&security.to_controllers),
            patience,
            links: Mutex::default(),
        };
        let controller = Arc::new(OnceLock::new());
        let observer = (!config.roles.controller).then(|| Arc::clone(&controller));
        let shared = Shared {
            speaker,
            memory: Budget::of(&config),
            quorum: Roads { observer, ..roads(QUORUM_PATIENCE) },
            requests: roads(explicit_timeout(&config, REQUEST_TIMEOUT).unwrap_or(REQUEST_PATIENCE)),
            heartbeats: roads(QUORUM_PATIENCE),
            book,
            is_fixed,
            reached: Mutex::default(),
            askers: Mutex::default(),
            incompatible: OnceLock::new(),
            expecting_cluster: OnceLock::new(),
            said: Mutex::default(),
            balancer_waits: Mutex::default(),
            histories: Mutex::default(),
            strangers: Mutex::new(Quiet::new(1, STRANGERS_TOLD_EVERY)),
            config,
            security,
            controller,
        };
        let links = Self { shared: Arc::new(shared) };
        for (_, listener) in &listeners {
            listener.set_nonblocking(true)?;
        }
        let carried = links.clone();
        let thread = runtime.start("quorum-net", move || async move {
            for (name, listener) in listeners {
                let carried = carried.clone();
                tasks::spawn_send(Task::Step, async move {
                    if let Err(error) = serve(carried, name, listener).await {
                        tracing::error!(%error, "failed to start the controller listener");
                        tasks::propagate();
                    }
                });
            }
            std::future::pending().await
        })?;
        Ok((links, LinksThread { thread }))
    }

    /// Says who is to hear what comes.
    pub(crate) fn attach(&self, controller: ControllerHandle) {
        // The first one stays.
        let is_first = self.shared.controller.set(controller.clone()).is_ok();
        if is_first && self.shared.config.roles.controller {
            let (links, handle) = (self.clone(), controller.clone());
            let watch = move || failure_detector::watch(links.clone(), handle.clone());
            let watch = tasks::supervise(Task::FailureDetector, watch);
            tasks::spawn_on(&self.shared.requests.runtime, Task::Step, watch);
            let links = self.clone();
            let balance = tasks::supervise(Task::Balancer, move || {
                balancer::run(links.clone(), controller.clone())
            });
            tasks::spawn_on(&self.shared.requests.runtime, Task::Step, balance);
        }
    }

    /// Gives a message of another node to the quorum, which answers when it can.
    pub(crate) async fn receive(
        &self,
        listener: &Arc<str>,
        header: &RequestHeader,
        body: &[u8],
        frames: &mpsc::Sender<Bytes>,
    ) -> io::Result<()> {
        static TOKENS: AtomicU64 = AtomicU64::new(0);
        let (key, correlation_id) = (header.api_key, header.correlation_id);
        match self.read_request(key, header.api_version, body) {
            Ok(request) => {
                if let Request::BeginEpoch { leader, epoch } = request {
                    self.note_new_leader(leader, epoch, body);
                }
                let token = Token(TOKENS.fetch_add(1, Ordering::Relaxed));
                let asker = Asker {
                    api_key: key,
                    correlation_id,
                    listener: Arc::clone(listener),
                    frames: frames.clone(),
                };
                let mut askers = self.askers();
                // Of connections that are gone.
                askers.retain(|_, asker| !asker.frames.is_closed());
                if askers.len() >= ASKERS_MAX {
                    return Err(io::Error::other("too many pending quorum requests"));
                }
                askers.insert(token, asker);
                drop(askers);
                self.hear(Heard::Asked { token, request });
            }
            Err(code) => {
                let refusal = Answer::Refused(code);
                let body = if self.is_of_other_cluster(key, header.api_version, body) {
                    wire::answer(key, NO_STANDING, &refusal, None)
                } else {
                    self.write_answer(listener, key, NO_STANDING, &refusal)
                };
                let _ = frames.send(frame(&answer_header(correlation_id), &body)).await;
            }
        }
        Ok(())
    }

    /// Notes which controller a node means to have reached.
    pub(crate) fn note_expected(&self, ExpectedNode { cluster_id, node_id }: &ExpectedNode) {
        let own = &self.shared.speaker;
        let other = cluster_id.as_ref().filter(|id| **id != own.cluster_id.as_bytes());
        if let Some(id) = other.filter(|_| *node_id == own.id.0) {
            self.shared.expecting_cluster.get_or_init(|| String::from_utf8_lossy(id).into_owned());
        }
    }

    /// Rejects the requests of another history before Raft can learn an epoch from them.
    fn read_request(&self, key: i16, version: i16, body: &[u8]) -> Result<Request, ErrorCode> {
        let request = self.shared.speaker.read_request(key, version, body)?;
        let lineage = wire::request_lineage(key, version, body);
        if let Request::Vote(vote) = &request
            && lock(&self.shared.histories).own.is_undone_by(&lineage, vote.last.epoch)
        {
            if let Some(held_back) = lock(&self.shared.strangers).line(monotonic()) {
                tracing::warn!(held_back, "node {} {NOT_RESTORED}", vote.candidate.id);
            }
            return Err(ErrorCode::InvalidRequest);
        }
        if !lock(&self.shared.histories).own.conflicts_with(&lineage) {
            return Ok(request);
        }
        self.log_other_history(match request {
            Request::Vote(vote) => vote.candidate.id,
            Request::BeginEpoch { leader, .. } | Request::EndEpoch { leader, .. } => leader,
            Request::Fetch(fetch) => fetch.replica.id,
            Request::FetchSnapshot { replica, .. } => replica.id,
        });
        Err(ErrorCode::InconsistentClusterId)
    }

    /// Such a sender gets no lineage, so that it reports the cluster id as the cause.
    fn is_of_other_cluster(&self, key: i16, version: i16, body: &[u8]) -> bool {
        self.shared.speaker.read_request(key, version, body)
            == Err(ErrorCode::InconsistentClusterId)
    }

    fn log_other_history(&self, node: BrokerId) {
        if let Some(held_back) = lock(&self.shared.strangers).line(monotonic()) {
            // Bootstrap servers have negative ids.
            let peer =
                if node.0 < 0 { "a bootstrap server".into() } else { format!("node {node}") };
            tracing::error!(held_back, "{peer} {OTHER_HISTORY}");
        }
    }

    /// Takes the address from a BeginQuorumEpoch request. This node's log may lack the leader, or
    /// have its former address.
    fn note_new_leader(&self, leader: BrokerId, epoch: LeaderEpoch, body: &[u8]) {
        let is_stale = self.controller().is_none_or(|it| epoch < it.leadership().borrow().epoch);
        let name = self.shared.config.controller_listener_names.first().filter(|_| !is_stale);
        if let Some(address) = name.and_then(|name| wire::announced_address(body, name)) {
            self.note_leader(leader, address);
        }
    }

    fn note_leader(&self, leader: BrokerId, address: Address) {
        let mut book = lock(&self.shared.book);
        if !(self.shared.is_fixed && book.contains_key(&leader)) {
            book.insert(leader, address);
        }
    }

    /// The other controllers whose addresses this node knows.
    pub(crate) fn controllers(&self) -> BTreeMap<BrokerId, Destination> {
        let (book, own) = (lock(&self.shared.book), &self.shared.speaker);
        let others = book.range(BrokerId(0)..).filter(|(id, _)| **id != own.id);
        let locate =
            |id, (host, port): &Address| Destination::controller(&own.cluster_id, id, host, *port);
        others.map(|(id, address)| (*id, locate(*id, address))).collect()
    }

    pub(crate) fn speaker(&self) -> &Speaker {
        &self.shared.speaker
    }

    pub(crate) fn config(&self) -> &BrokerConfig {
        &self.shared.config
    }

    pub(crate) fn memory(&self) -> &Arc<Budget> {
        &self.shared.memory
    }

    pub(crate) fn security(&self) -> &Security {
        &self.shared.security
    }

    pub(crate) fn controller(&self) -> Option<&ControllerHandle> {
        self.shared.controller.get()
    }

    fn hear(&self, heard: Heard) {
        if let Some(controller) = self.controller() {
            controller.hear(heard);
        }
    }

    fn askers(&self) -> MutexGuard<'_, BTreeMap<Token, Asker>> {
        lock(&self.shared.askers)
    }

    /// What was said until now.
    fn said(&self) -> Said {
        *lock(&self.shared.said)
    }

    /// Why this node cannot take part in the quorum, if a controller's release is too old.
    fn incompatible(&self) -> Option<&str> {
        self.shared.incompatible.get().map(String::as_str)
    }

    /// Encodes a Raft request in the version that the connection negotiated.
    fn prepare(
        self,
        (id, to): (RequestId, BrokerId),
        request: Request,
        version: Result<i16, &io::Error>,
    ) -> Option<(Bytes, Then)> {
        let version = match version {
            Ok(version) => version,
            Err(error) => {
                if error.kind() == io::ErrorKind::Unsupported {
                    self.shared.incompatible.get_or_init(|| {
                        format!(
                            "cannot join controller {to}: {error}; Kelda needs Kafka 3.9 or later"
                        )
                    });
                }
                self.hear(Heard::Unreachable { id, to });
                return None;
            }
        };
        let lineage = lock(&self.shared.histories).own.clone();
        let (_, _, body) = self.shared.speaker.request_with(to, &request, Some(version), &lineage);
        {
            let mut said = lock(&self.shared.said);
            said.requests += 1;
            said.outgoing_bytes += body.len() as u64;
        }
        Some((body, Box::new(move |answer| self.take(id, to, (&request, version), answer))))
    }

    /// The way of a request to another controller, beside what the quorum itself says.
    fn way(&self, key: i16, to: BrokerId) -> Option<Link> {
        if lock(&self.shared.histories).is_foreign(to) {
            return None;
        }
        let is_heartbeat = key == HEARTBEAT;
        let roads = if is_heartbeat { &self.shared.heartbeats } else { &self.shared.requests };
        roads.to(to)
    }

    /// The body of an answer, with the leader's address on the listener that received the request.
    fn write_answer(
        &self,
        listener: &str,
        api_key: i16,
        standing: Standing,
        answer: &Answer,
    ) -> Bytes {
        let own = &self.shared.speaker;
        let leader_at = standing.leader.and_then(|leader| {
            if leader == own.id {
                let own = own.endpoints.iter().find(|own| own.name == listener);
                return own.map(|own| (own.host.clone(), own.port));
            }
            // The book has the addresses of the listener that this node connects to.
            let first = self.shared.config.controller_listener_names.first();
            first.filter(|first| *first == listener)?;
            lock(&self.shared.book).get(&leader).cloned()
        });
        let lineage = lock(&self.shared.histories).own.clone();
        wire::answer_with(api_key, standing, answer, leader_at.as_ref(), &lineage)
    }

    /// What another node of the quorum has answered, or that it has not.
    fn take(
        &self,
        id: RequestId,
        from: BrokerId,
        (request, version): (&Request, i16),
        answer: Option<Bytes>,
    ) {
        let Some(answer) = answer else { return self.hear(Heard::Unreachable { id, to: from }) };
        let rejected = |cause: &str| {
            let (peer, (key, _)) = (format!("controller {from}"), wire::api(request));
            self.shared.quorum.dialer.peers.rejected(&peer, key, cause);
        };
        {
            let mut said = lock(&self.shared.said);
            said.answers += 1;
            said.incoming_bytes += answer.len() as u64;
        }
        let lineage = wire::answer_lineage(wire::api(request).0, &answer);
        if lock(&self.shared.histories).check_response(from, &lineage) {
            self.log_other_history(from);
            let answer = Answer::Refused(ErrorCode::InconsistentClusterId);
            return self.hear(Heard::Answered { id, from, standing: NO_STANDING, answer });
        }
        match wire::read_answer_to(request, version, &answer) {
            Ok((standing, answer, leader_at)) => {
                if let Some((leader, address)) = standing.leader.zip(leader_at) {
                    self.note_leader(leader, address);
                }
                if answer == Answer::Refused(ErrorCode::InconsistentClusterId) {
                    let own = &self.shared.speaker.cluster_id;
                    self.shared.quorum.dialer.other_cluster(&from.to_string(), own);
                }
                if let Answer::Refused(code) = answer
                    && !DURING_ELECTIONS.contains(&code)
                {
                    rejected(code.name());
                }
                self.hear(Heard::Answered { id, from, standing, answer });
            }
            Err(error) => {
                rejected(&format!("invalid response: {error}"));
                self.hear(Heard::Unreachable { id, to: from });
            }
        }
    }
}

impl Peers for Links {
    fn send(&self, id: RequestId, to: BrokerId, request: Request) {
        let Some(link) = self.shared.quorum.to(to) else {
            return self.hear(Heard::Unreachable { id, to });
        };
        let (links, (key, versions)) = (self.clone(), wire::api(&request));
        link.send_newest(key, versions, move |version| links.prepare((id, to), request, version));
    }

    fn answer(&self, token: Token, standing: Standing, answer: Answer) {
        let Some(asker) = self.askers().remove(&token) else { return };
        let body = self.write_answer(&asker.listener, asker.api_key, standing, &answer);
        // Whoever does not read asks again.
        let _ = asker.frames.try_send(frame(&answer_header(asker.correlation_id), &body));
    }

    fn meet(&self, id: BrokerId, host: &str, port: u16) {
        lock(&self.shared.book).insert(id, (host.to_owned(), port));
    }

    fn set_lineage(&self, lineage: &Lineage) {
        lock(&self.shared.histories).own.clone_from(lineage);
    }

    fn bootstrap_servers(&self) -> Vec<BrokerId> {
        lock(&self.shared.book).range(..BrokerId(0)).map(|(id, _)| *id).collect()
    }
}

impl LinksThread {
    /// Ends all connections.
    pub(crate) fn stop(self) {
        self.thread.stop();
    }
}

/// Version 1: no tagged fields.
pub(crate) fn answer_header(correlation_id: i32) -> [u8; 5] {
    let mut header = [0; 5];
    header[..4].copy_from_slice(&correlation_id.to_be_bytes());
    header
}

#[cfg(test)]
mod tests;
