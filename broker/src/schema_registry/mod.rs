//! Runs the schema registry, whose rules are in `kelda_schema`.
//!
//! ```text
//!   reader.rs   follows `_schemas`, and publishes each state as an immutable view
//!   call.rs     decides one request against a view, with the sender's ACLs
//!   writer.rs   commits a decision's records
//!   direct.rs   reads and writes for a mirror
//! ```
//!
//! Every broker decides and writes. The partition leader appends a batch only if its log still
//! ends where the writer's view did, in the same leader epoch (`partition/conditional.rs`). A view
//! holds only committed records, so two decisions can never issue the same id or version. After a
//! conflict or a failover, the writer reads on and decides again.

mod call;
mod direct;
mod lane;
mod origin;
mod reader;
mod writer;

use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use kelda_exposition::text::{Kind, Labels, Text};
use kelda_schema::{Request, Response, State};
use protocol_compat::ErrorCode;
use protocol_compat::ids::{LeaderEpoch, PartitionIndex, TopicId};
use tokio::sync::{Mutex, Notify, oneshot, watch};
use tokio::time::timeout;

pub(crate) use self::direct::{Direct, DirectError};
pub(crate) use self::lane::Lane;
use crate::core::Core;
use crate::core::shared::Shared;
use crate::net::principal::Principal;
use crate::partition_client::Position;
use crate::runtime::placement::CoreId;
use crate::runtime::tasks::{self, Task};

/// The error code of a request that the client should retry.
pub(crate) const UNAVAILABLE: u32 = 50_301;
const PARTITION: (&str, PartitionIndex) = (kelda_schema::TOPIC, PartitionIndex(0));
/// How long a request waits for a write, or for a thread.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a produced batch with an unknown id, and those behind it, wait for `_schemas`.
const VALIDATION_TIMEOUT: Duration = Duration::from_secs(1);

/// The registry after the committed records before `position`.
#[derive(Clone, Debug, Default)]
struct View {
    state: State,
    position: Position,
    source: Source,
}

/// What one metadata image says about `_schemas`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
struct Source {
    /// `None` until the topic exists.
    topic: Option<(TopicId, LeaderEpoch)>,
    losses: (u32, u32),
}

#[derive(Debug, Default)]
struct Published {
    /// `None` until the topic has been read to its end.
    view: Option<Arc<View>>,
    /// The view has every record that was committed before this ticket was taken.
    ticket: u64,
    /// The error of the latest read, and since when reads have failed.
    failure: Option<(ErrorCode, Instant)>,
}

pub(crate) fn overloaded() -> Response {
    Response::error(UNAVAILABLE, "The registry is overloaded")
}

/// What the registry's thread shares with the cores.
#[derive(Debug, Default)]
pub(crate) struct Registry {
    published: watch::Sender<Published>,
    tickets: AtomicU64,
    wake_reader: Notify,
    generation: AtomicU64,
    /// This broker's writers take turns, so that they do not conflict with each other.
    writing: Mutex<()>,
    comparing: Lane,
    reading: Lane,
    /// For requests that parse a large schema.
    parsing: Lane<2>,
    service: OnceLock<(tokio::runtime::Handle, std::sync::Weak<Shared>)>,
    /// By the first digit of the status.
    responses: [AtomicU64; 6],
    skipped_records: AtomicU64,
}

impl Registry {
    /// Changes after an id has been removed from a subject.
    pub(crate) fn generation(&self) -> u64 {
        self.generation.load(Ordering::Acquire)
    }

    fn view(&self) -> Option<Arc<View>> {
        self.published.borrow().view.clone()
    }

    /// A view with all records that are committed now. Concurrent callers share one read. Fails at
    /// once if reads have already been failing for longer than `wait`.
    async fn current_view(&self, wait: Duration) -> Result<Arc<View>, ErrorCode> {
        let ticket = self.tickets.fetch_add(1, Ordering::SeqCst) + 1;
        self.wake_reader.notify_one();
        let mut changes = self.published.subscribe();
        let is_decided = |it: &Published| {
            it.ticket >= ticket || it.failure.is_some_and(|(_, since)| since.elapsed() > wait)
        };
        drop(timeout(wait, changes.wait_for(is_decided)).await);
        let published = self.published.borrow();
        let error = published.failure.map_or(ErrorCode::RequestTimedOut, |(code, _)| code);
        published.view.clone().filter(|_| published.ticket >= ticket).ok_or(error)
    }

    /// What `missing` finds. Only a current view can prove that something is missing.
    pub(crate) async fn find_missing<T>(
        &self,
        missing: impl Fn(&State) -> Option<T>,
    ) -> Result<Option<T>, ErrorCode> {
        if self.view().is_some_and(|view| missing(&view.state).is_none()) {
            return Ok(None);
        }
        Ok(missing(&self.current_view(VALIDATION_TIMEOUT).await?.state))
    }

    pub(crate) fn write_metrics(&self, text: &mut Text) {
        let (view, is_failing) = (self.view(), self.published.borrow().failure.is_some());
        let help = "1 if the schema registry has loaded its topic and its latest read succeeded.";
        text.gauge("kelda_schema_registry_current", help, u8::from(view.is_some() && !is_failing));
        let state = &view.unwrap_or_default().state;
        let help = "Versions of all subjects, including soft-deleted ones.";
        text.gauge("kelda_schema_registry_versions", help, state.version_count());
        let help = "The size that kelda.schema.registry.max.bytes limits.";
        text.gauge("kelda_schema_registry_size_bytes", help, state.size_bytes());
        let skipped = self.skipped_records.load(Ordering::Relaxed);
        text.counter(
            "kelda_schema_registry_skipped_records_total",
            "Invalid records in the topic of the schema registry.",
            skipped,
        );
        let help = "Responses of the schema registry.";
        let mut family = text.family("kelda_schema_registry_responses_total", Kind::Counter, help);
        for (digit, status) in [(2, "2xx"), (4, "4xx"), (5, "5xx")] {
            family.sample(
                &Labels::new(&[("status", status)]),
                self.responses[digit].load(Ordering::Relaxed),
            );
        }
    }
}

/// The registry with its broker.
#[derive(Clone)]
pub(crate) struct Service {
    shared: Arc<Shared>,
    registry: Arc<Registry>,
}

impl Service {
    /// `None` if the registry is off.
    pub(crate) fn of(shared: &Arc<Shared>) -> Option<Self> {
        Some(Self { shared: Arc::clone(shared), registry: shared.schemas.clone()? })
    }

    pub(crate) fn count(&self, status: u16) {
        if let Some(count) = self.registry.responses.get(usize::from(status / 100)) {
            count.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Partitions and connections to other brokers belong to cores.
    async fn on_core<T: Send + 'static, F: Future<Output = Result<T, ErrorCode>> + 'static>(
        &self,
        run: impl FnOnce(Rc<Core>) -> F + Send + 'static,
    ) -> Result<T, ErrorCode> {
        let (sender, result) = oneshot::channel();
        self.shared.mailbox(CoreId(0)).answer(move |core| {
            let future = run(Rc::clone(core));
            tasks::spawn(Task::Request, async move { drop(sender.send(future.await)) });
        });
        result.await.unwrap_or(Err(ErrorCode::BrokerNotAvailable))
    }
}

pub(crate) fn is_enabled(shared: &Shared) -> bool {
    shared.schemas.is_some()
}

/// The status and body for a request of the web console, or `None` if the registry is off. Blocks.
pub(crate) fn call(
    shared: &Shared,
    principal: Principal,
    client: SocketAddr,
    request: Request,
) -> Option<(u16, Vec<u8>)> {
    let (sender, response) = std::sync::mpsc::channel();
    let running = shared.schemas.as_ref()?.service.get();
    let running =
        running.and_then(|(runtime, shared)| Some((runtime, Service::of(&shared.upgrade()?)?)));
    let response = running.and_then(|(runtime, service)| {
        tasks::spawn_on_runtime(runtime, Task::Request, async move {
            drop(sender.send(service.respond(principal, client, request).await));
        });
        response.recv().ok()
    });
    let response =
        response.unwrap_or_else(|| Response::error(UNAVAILABLE, "The registry is not running"));
    Some((response.status, response.body))
}
