//! Quotas of clients (KIP-13, KIP-124, KIP-219, KIP-546, KIP-599, KIP-612): how much of the broker they may use.
//!
//! ```text
//!   rules.rs    which quota binds a client, and who shares it       window.rs, bucket.rs   the allowance, a machine
//!        │                                                               │
//!        ▼                                                               ▼
//!   Quotas      the limits of all clients, for all cores  ─▶  ClientLimits   what binds one connection's requests
//! ```
//!
//! Who goes over a limit is answered at once, told how long to wait, and not read from meanwhile. A broker without quotas
//! reads one number for each request.

pub(crate) mod bucket;
pub(crate) mod hosts;
pub(crate) mod limit;
pub(crate) mod replication;
pub(crate) mod resizable;
pub(crate) mod rules;
pub(crate) mod window;

use std::cell::Cell;
use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use controller::image::ClientQuotasImage;
use controller::image::security::QuotaEntity;
use kelda_config::Settings;

use crate::runtime::stats::recent::Recent;
use bucket::Bucket;
use rules::Sharers;
use window::{Steps, Window};

/// The user of a connection without authentication.
const ANONYMOUS: &str = "ANONYMOUS";
/// Limits that are kept for clients that may come back; beyond, a connection has one of its own.
const LIMITS_MAX: usize = 65_536;
/// Longer client ids share a limit where they begin alike.
const CLIENT_ID_MAX: usize = 256;

/// How long an allowance that grows at a rate is overdrawn.
fn time_to_fill(level: f64, rate: f64) -> Duration {
    if level >= 0.0 {
        return Duration::ZERO;
    }
    // A rate next to nothing gives more than a duration can say.
    Duration::try_from_secs_f64(-level / rate).unwrap_or(Duration::MAX)
}

/// What is limited.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(crate) enum Kind {
    /// Bytes of Produce requests.
    Produce,
    /// Bytes of Fetch responses.
    Fetch,
    /// Seconds of a core's time.
    Request,
    /// Partitions created and deleted.
    Mutation,
}

impl Kind {
    /// Kafka's name of the quota.
    #[must_use]
    pub(crate) fn key(self) -> &'static str {
        match self {
            Self::Produce => "producer_byte_rate",
            Self::Fetch => "consumer_byte_rate",
            Self::Request => "request_percentage",
            Self::Mutation => "controller_mutation_rate",
        }
    }
}

/// What may be used, by the two ways in which Kafka reckons it.
#[derive(Debug)]
enum Allowance {
    /// Of bytes and time.
    Window(Window),
    /// Of changes of partitions (KIP-599).
    Bucket(Bucket),
}

impl Allowance {
    fn rate(&self) -> f64 {
        match self {
            Self::Window(window) => window.rate(),
            Self::Bucket(bucket) => bucket.rate(),
        }
    }

    fn set_rate(&mut self, rate: f64, now: Instant) {
        match self {
            Self::Window(window) => {
                // A lower rate must not revive a debt that the old rate has paid.
                window.forget(now);
                window.set_rate(rate);
            }
            Self::Bucket(bucket) => bucket.set_rate(rate, now),
        }
    }

    fn charge(&mut self, now: Instant, amount: f64) -> Duration {
        match self {
            Self::Window(window) => window.charge(now, amount),
            Self::Bucket(bucket) => bucket.charge(now, amount),
        }
    }

    fn wait(&mut self, now: Instant) -> Duration {
        match self {
            Self::Window(window) => window.wait(now),
            Self::Bucket(bucket) => bucket.wait(now),
        }
    }

    fn level(&mut self, now: Instant) -> f64 {
        match self {
            Self::Window(window) => window.level(now),
            Self::Bucket(bucket) => bucket.level(now),
        }
    }

    fn is_full(&mut self, now: Instant) -> bool {
        match self {
            Self::Window(window) => window.is_full(now),
            Self::Bucket(bucket) => bucket.is_full(now),
        }
    }
}

/// One allowance, shared by the connections that it binds.
#[derive(Debug)]
pub(crate) struct Limit {
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    allowance: Allowance,
    used: Recent,
    waits: Recent,
}

impl Limit {
    fn new(allowance: Allowance) -> Self {
        let state = State { allowance, used: Recent::default(), waits: Recent::default() };
        Self { state: Mutex::new(state) }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Uses some of it, and says how long the client is to wait.
    pub(crate) fn charge(&self, now: Instant, amount: f64) -> Duration {
        let mut state = self.lock();
        let wait = state.allowance.charge(now, amount);
        state.used.record(now, amount);
        state.waits.record(now, wait.as_secs_f64());
        wait
    }

    /// Uses some of it only if nothing is overdrawn.
    pub(crate) fn charge_in_time(&self, now: Instant, amount: f64) -> bool {
        let is_in_time = self.wait(now) == Duration::ZERO;
        if is_in_time {
            self.charge(now, amount);
        }
        is_in_time
    }

    /// Takes back a charge for work that was not done.
    pub(crate) fn refund(&self, now: Instant, amount: f64) {
        let mut state = self.lock();
        state.allowance.charge(now, -amount);
        state.used.record(now, -amount);
    }

    /// Charges `amount` if it fits. Otherwise charges nothing and returns the throttle time.
    fn try_charge(&self, now: Instant, amount: f64) -> Result<(), Duration> {
        let mut state = self.lock();
        let wait = match &mut state.allowance {
            Allowance::Window(window) => window.wait_for(now, amount),
            Allowance::Bucket(bucket) => bucket.wait(now),
        };
        if !wait.is_zero() {
            state.waits.record(now, wait.as_secs_f64());
            return Err(wait.max(Duration::from_millis(1)));
        }
        state.allowance.charge(now, amount);
        state.used.record(now, amount);
        Ok(())
    }

    /// How long until it is not overdrawn.
    pub(crate) fn wait(&self, now: Instant) -> Duration {
        self.lock().allowance.wait(now)
    }

    /// How much one answer may have: what is left, but at least a second's worth, so that a consumer gets on.
    pub(crate) fn for_one_answer(&self, now: Instant) -> f64 {
        let mut state = self.lock();
        let rate = state.allowance.rate();
        state.allowance.level(now).max(rate)
    }
}

/// The limits of one client id on one connection.
#[derive(Debug)]
pub(crate) struct ClientLimits {
    generation: u64,
    client: String,
    produce: Option<Arc<Limit>>,
    fetch: Option<Arc<Limit>>,
    request: Option<Arc<Limit>>,
    mutation: Option<Arc<Limit>>,
    /// No wait for a request's time is longer.
    request_wait_max: Duration,
    /// What the request that is being handled has taken of the core's time.
    spent: Cell<Duration>,
    resumed: Cell<Option<Instant>>,
}

impl ClientLimits {
    /// Whether they are still those of this client.
    #[must_use]
    pub(crate) fn are_of(&self, generation: u64, client: &str) -> bool {
        self.generation == generation && self.client == client
    }

    /// Whether a quota can throttle this client's Produce requests.
    pub(crate) fn apply_to_produce(&self) -> bool {
        self.produce.is_some() || self.request.is_some()
    }

    /// Counts a Produce request; how long the client is to wait.
    pub(crate) fn produced(&self, now: Instant, size_bytes: usize) -> Duration {
        self.produce.as_ref().map_or(Duration::ZERO, |limit| limit.charge(now, size_bytes as f64))
    }

    /// Charges the records of a Fetch response, or returns the throttle time if the quota does not
    /// allow sending them.
    pub(crate) fn admit_fetch(&self, now: Instant, size_bytes: u64) -> Result<(), Duration> {
        self.fetch.as_ref().map_or(Ok(()), |limit| limit.try_charge(now, size_bytes as f64))
    }

    /// Counts an answer to Fetch; how long the client is to wait.
    pub(crate) fn fetched(&self, now: Instant, size_bytes: u64) -> Duration {
        self.fetch.as_ref().map_or(Duration::ZERO, |limit| limit.charge(now, size_bytes as f64))
    }

    /// Most bytes of an answer to Fetch.
    #[must_use]
    pub(crate) fn fetch_max_bytes(&self, now: Instant) -> u32 {
        // The conversion saturates.
        self.fetch.as_ref().map_or(u32::MAX, |limit| limit.for_one_answer(now) as u32)
    }

    /// How long the fetch quota stays exceeded.
    pub(crate) fn fetch_throttle(&self, now: Instant) -> Duration {
        self.fetch.as_ref().map_or(Duration::ZERO, |limit| limit.wait(now))
    }

    /// The limit of changes of partitions.
    #[must_use]
    pub(crate) fn mutation(&self) -> Option<&Arc<Limit>> {
        self.mutation.as_ref()
    }

    /// A request begins.
    pub(crate) fn begin(&self) {
        self.spent.set(Duration::ZERO);
    }

    /// The core works at the request from now on.
    pub(crate) fn resume(&self, now: Instant) {
        self.resumed.set(Some(now));
    }

    /// The core stops working at it, as it waits or ends.
    pub(crate) fn pause(&self, now: Instant) {
        self.spent.set(self.so_far(now));
        self.resumed.set(None);
    }

    fn so_far(&self, now: Instant) -> Duration {
        let since = self.resumed.get().map(|resumed| now.saturating_duration_since(resumed));
        self.spent.get() + since.unwrap_or_default()
    }

    /// Whether the time of requests is limited.
    #[must_use]
    pub(crate) fn are_timed(&self) -> bool {
        self.request.is_some()
    }

    /// Counts the time of the request that is about to be answered; how long the client is to wait.
    pub(crate) fn worked(&self, now: Instant) -> Duration {
        let Some(limit) = &self.request else { return Duration::ZERO };
        limit.charge(now, self.so_far(now).as_secs_f64()).min(self.request_wait_max)
    }
}

/// A wait as answers have it.
#[must_use]
pub(crate) fn millis(wait: Duration) -> i32 {
    (wait.as_secs_f64() * 1e3).round() as i32
}

/// How long use counts: `quota.window.*`, `controller.quota.window.*`.
#[derive(Clone, Copy, Debug)]
struct Windows {
    clients: Steps,
    mutations: Duration,
}

impl Windows {
    fn of(settings: &Settings) -> Self {
        let read = |name: &str| u32::try_from(settings.int(name)).unwrap_or(1);
        let clients = Steps {
            step: Duration::from_secs(read("quota.window.size.seconds").into()),
            steps_max: read("quota.window.num"),
        };
        let mutation_step =
            Duration::from_secs(read("controller.quota.window.size.seconds").into());
        Self { clients, mutations: mutation_step * read("controller.quota.window.num") }
    }

    fn allowance(&self, kind: Kind, limit: f64, now: Instant) -> Allowance {
        let window = |rate| Allowance::Window(Window::new(rate, self.clients));
        match kind {
            Kind::Produce => window(limit),
            Kind::Fetch => Allowance::Window(Window::new(limit, self.clients).with_debt(now)),
            // Percent of a core's time.
            Kind::Request => window(limit / 100.0),
            // A client may begin with a burst, such as an application's topics.
            Kind::Mutation => {
                Allowance::Bucket(Bucket::new(limit, self.mutations, self.mutations, now))
            }
        }
    }

    /// How long what an address has left unused is kept: of Kafka's samples one is running.
    fn addresses(&self) -> Duration {
        self.clients.step * self.clients.steps_max.saturating_sub(1).max(1)
    }
}

/// Connections that may be made from an address in a second.
#[derive(Default, Debug)]
struct Addresses {
    named: HashMap<IpAddr, f64>,
    others: Option<f64>,
    buckets: HashMap<IpAddr, Bucket>,
    /// At so many, those that are full go.
    sweep_at: usize,
}

impl Addresses {
    /// Resolves what entities name; blocks.
    fn read(quotas: &ClientQuotasImage) -> Self {
        let mut addresses = Self::default();
        for (entity, values) in quotas.iter() {
            let Some(&limit) = values.get("connection_creation_rate") else { continue };
            match entity.get("ip") {
                Some(None) => addresses.others = Some(limit),
                Some(Some(host)) => match hosts::addresses_of(host) {
                    Ok(found) => addresses.named.extend(found.into_iter().map(|it| (it, limit))),
                    Err(error) => {
                        tracing::warn!(host, %error, "ignored connection_creation_rate quota: unknown host");
                    }
                },
                None => {}
            }
        }
        addresses
    }

    fn take(&mut self, ip: IpAddr, window: Duration, now: Instant) -> Duration {
        let Some(limit) = self.named.get(&ip).copied().or(self.others) else {
            return Duration::ZERO;
        };
        if self.buckets.len() >= self.sweep_at {
            self.buckets.retain(|_, bucket| !bucket.is_full(now));
            self.sweep_at = (self.buckets.len() * 2).max(1024);
        }
        let bucket =
            self.buckets.entry(ip).or_insert_with(|| Bucket::new(limit, window, window, now));
        bucket.take(now, 1.0).err().unwrap_or_default()
    }
}

/// The limits of all clients.
#[derive(Debug)]
pub(crate) struct Quotas {
    /// Changes with the quotas; 0 while no client has any.
    generation: AtomicU64,
    windows: Windows,
    table: Mutex<Table>,
}

#[derive(Default, Debug)]
struct Table {
    quotas: ClientQuotasImage,
    changes: u64,
    limits: HashMap<(Kind, Sharers), Arc<Limit>>,
    /// At so many, those that nobody uses go.
    sweep_at: usize,
    addresses: Addresses,
}

impl Quotas {
    /// None, with the windows of the settings.
    #[must_use]
    pub(crate) fn new(settings: &Settings) -> Self {
        Self {
            generation: AtomicU64::new(0),
            windows: Windows::of(settings),
            table: Mutex::default(),
        }
    }

    fn lock(&self) -> MutexGuard<'_, Table> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes the quotas of the cluster. Blocks where host names are resolved.
    pub(crate) fn configure(&self, quotas: &ClientQuotasImage) {
        let mut addresses = Addresses::read(quotas);
        let binds_clients = quotas.iter().any(|(entity, _)| !entity.contains_key("ip"));
        let mut table = self.lock();
        for (ip, bucket) in std::mem::take(&mut table.addresses.buckets) {
            // One that is changed begins anew.
            let limit = addresses.named.get(&ip).copied().or(addresses.others);
            if limit == Some(bucket.rate()) {
                addresses.buckets.insert(ip, bucket);
            }
        }
        table.addresses = addresses;
        table.quotas = quotas.clone();
        table.changes += 1;
        let generation = if binds_clients { table.changes } else { 0 };
        self.generation.store(generation, Ordering::Release);
    }

    /// What the quotas are known by; `None` while no client has any.
    #[must_use]
    pub(crate) fn generation(&self) -> Option<u64> {
        Some(self.generation.load(Ordering::Acquire)).filter(|generation| *generation != 0)
    }

    /// The limits of a client id of the anonymous user.
    #[must_use]
    pub(crate) fn of(&self, client: &str, now: Instant) -> ClientLimits {
        self.of_user(ANONYMOUS, client, now)
    }

    /// The limits of a user's client id. `user` is the principal's name without its type.
    pub(crate) fn of_user(&self, user: &str, client: &str, now: Instant) -> ClientLimits {
        let name = &client[..client.floor_char_boundary(CLIENT_ID_MAX)];
        let mut table = self.lock();
        let mut limit = |kind| self.limit(&mut table, kind, (user, name), now);
        let (produce, fetch) = (limit(Kind::Produce), limit(Kind::Fetch));
        let (request, mutation) = (limit(Kind::Request), limit(Kind::Mutation));
        ClientLimits {
            generation: table.changes,
            client: client.to_owned(),
            produce,
            fetch,
            request,
            mutation,
            request_wait_max: self.windows.clients.step,
            spent: Cell::default(),
            resumed: Cell::default(),
        }
    }

    fn limit(
        &self,
        table: &mut Table,
        kind: Kind,
        (user, client): (&str, &str),
        now: Instant,
    ) -> Option<Arc<Limit>> {
        let quota_of = |entity: &QuotaEntity| table.quotas.of(entity)?.get(kind.key()).copied();
        let (sharers, rate) = rules::find(quota_of, user, client)?;
        let fresh = self.windows.allowance(kind, rate, now);
        let key = (kind, sharers);
        if let Some(limit) = table.limits.get(&key) {
            limit.lock().allowance.set_rate(fresh.rate(), now);
            return Some(Arc::clone(limit));
        }
        if table.limits.len() >= table.sweep_at {
            table.limits.retain(|_, limit| {
                Arc::strong_count(limit) > 1 || !limit.lock().allowance.is_full(now)
            });
            table.sweep_at = (table.limits.len() * 2).clamp(1024, LIMITS_MAX);
        }
        let limit = Arc::new(Limit::new(fresh));
        if table.limits.len() < LIMITS_MAX {
            table.limits.insert(key, Arc::clone(&limit));
        }
        Some(limit)
    }

    /// A connection from this address wants in. If it may not, how long it is held before it is closed.
    #[must_use]
    pub(crate) fn connection(&self, ip: IpAddr, now: Instant) -> Option<Duration> {
        let wait = self.lock().addresses.take(ip, self.windows.addresses(), now);
        (wait > Duration::ZERO).then(|| wait.min(self.windows.clients.step))
    }

    /// What each limit has seen.
    #[must_use]
    pub(crate) fn view(&self, now: Instant) -> Vec<LimitView> {
        let table = self.lock();
        let views = table.limits.iter().map(|((kind, sharers), limit)| {
            let state = limit.lock();
            LimitView {
                kind: *kind,
                sharers: sharers.clone(),
                rate: state.used.rate(now),
                // Not a number when nothing was asked for.
                wait_ms: state.waits.mean(now).max(0.0) * 1e3,
            }
        });
        let mut views: Vec<_> = views.collect();
        views.sort_by(|a, b| (a.kind, &a.sharers).cmp(&(b.kind, &b.sharers)));
        views
    }
}

/// A limit in metrics.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct LimitView {
    /// What is limited.
    pub kind: Kind,
    /// Whom it binds.
    pub sharers: Sharers,
    /// What was used a second in the last minute.
    pub rate: f64,
    /// How long clients were to wait, on average.
    pub wait_ms: f64,
}
