//! What a core counts while it works: plain cells, added up over the cores when somebody asks.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use kafka_protocol::messages::ApiKey;
use protocol_compat::ErrorCode;

use super::latency::{Latency, LatencyView};
use super::recent::Recent;

/// The key under which Fetch requests of followers are timed. No API has this key.
pub(crate) const FOLLOWER_FETCH: i16 = 255;

/// What passes through a topic.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Flow {
    /// Records appended for producers.
    MessagesIn,
    /// Bytes of batches appended for producers.
    BytesIn,
    /// Bytes of batches sent to consumers.
    BytesOut,
    /// Bytes of batches refused for their size.
    BytesRejected,
    /// Partitions in Produce requests.
    ProduceRequests,
    /// Partitions in Fetch requests.
    FetchRequests,
    /// Partitions in Produce requests that failed for what was in them.
    FailedProduceRequests,
    /// Partitions in Fetch requests that could not be read.
    FailedFetchRequests,
    /// Records that were made anew before they were appended: from the formats before batches, or for another codec.
    ProduceConversions,
    /// Records that were made messages of the formats before batches.
    FetchConversions,
}

impl Flow {
    /// All, in the order of their places in a [`TrafficView`].
    pub(crate) const ALL: [Self; 10] = [
        Self::MessagesIn,
        Self::BytesIn,
        Self::BytesOut,
        Self::BytesRejected,
        Self::ProduceRequests,
        Self::FetchRequests,
        Self::FailedProduceRequests,
        Self::FailedFetchRequests,
        Self::ProduceConversions,
        Self::FetchConversions,
    ];
}

/// Counts of one topic on one core, or of all topics.
#[derive(Debug, Default)]
pub(crate) struct Traffic([Cell<u64>; Flow::ALL.len()]);

/// The counts at one moment, in the order of [`Flow::ALL`].
pub(crate) type TrafficView = [u64; Flow::ALL.len()];

impl Traffic {
    /// Counts.
    pub(crate) fn add(&self, flow: Flow, count: u64) {
        let cell = &self.0[flow as usize];
        cell.set(cell.get() + count);
    }

    /// The counts.
    #[must_use]
    pub(crate) fn view(&self) -> TrafficView {
        std::array::from_fn(|at| self.0[at].get())
    }
}

/// What is counted of one API on one core.
#[derive(Debug)]
struct Api {
    /// Requests by version.
    versions: RefCell<Vec<u64>>,
    errors: RefCell<BTreeMap<ErrorCode, u64>>,
    total: Latency,
    local: Latency,
    remote: Latency,
}

/// What is counted of replicas.
#[derive(Clone, Debug, Default)]
pub(crate) struct Replication {
    /// Bytes fetched from leaders.
    pub bytes_in: Cell<u64>,
    /// Bytes sent to followers.
    pub bytes_out: Cell<u64>,
    /// Times that a partition lost a replica in sync.
    pub isr_shrinks: Cell<u64>,
    /// Times that it got one.
    pub isr_expands: Cell<u64>,
    /// Times that the controller refused either.
    pub isr_failures: Cell<u64>,
}

impl Replication {
    /// Adds another core's counts.
    pub(crate) fn add(&self, other: &Self) {
        for (ours, theirs) in [
            (&self.bytes_in, &other.bytes_in),
            (&self.bytes_out, &other.bytes_out),
            (&self.isr_shrinks, &other.isr_shrinks),
            (&self.isr_expands, &other.isr_expands),
            (&self.isr_failures, &other.isr_failures),
        ] {
            ours.update(|count| count + theirs.get());
        }
    }
}

/// What a core counts.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    /// All topics.
    pub traffic: Traffic,
    /// Their replicas.
    pub replication: Replication,
    /// Batches refused for their checksum.
    pub invalid_crc: Cell<u64>,
    /// The part of the last seconds in which the core had nothing to do.
    pub idle: Cell<f64>,
    /// All the time in which it had nothing to do.
    pub idle_time: Cell<Duration>,
    is_follower_fetch: Cell<bool>,
    /// By API key.
    apis: RefCell<Vec<Option<Rc<Api>>>>,
    /// By listener.
    connections: RefCell<BTreeMap<Arc<str>, Connections>>,
}

/// Connections that came and went.
#[derive(Clone, Copy, Debug, Default)]
struct Connections {
    opened: Recent,
    closed: Recent,
}

/// What was counted of one API.
#[derive(Clone, PartialEq, Debug, Default)]
pub(crate) struct ApiView {
    /// Requests by version.
    pub versions: Vec<u64>,
    /// Codes in answers; success is one of them.
    pub errors: BTreeMap<ErrorCode, u64>,
    /// From the request's arrival to its answer.
    pub total: LatencyView,
    /// Of it, until the request first had to wait for something.
    pub local: LatencyView,
    /// The rest: other cores, disks, long polls, other members.
    pub remote: LatencyView,
}

impl Counters {
    /// Nothing counted, nothing done.
    #[must_use]
    pub(crate) fn idle() -> Self {
        let counters = Self::default();
        counters.idle.set(1.0);
        counters
    }

    fn api(&self, key: i16, now: Instant) -> Rc<Api> {
        let at = usize::try_from(key).unwrap_or_default();
        let known = self.apis.borrow().get(at).cloned().flatten();
        known.unwrap_or_else(|| self.add_api(at, now))
    }

    #[cold]
    fn add_api(&self, at: usize, now: Instant) -> Rc<Api> {
        let mut apis = self.apis.borrow_mut();
        if apis.len() <= at {
            apis.resize(at + 1, None);
        }
        let api = apis[at].insert(Rc::new(Api {
            versions: RefCell::default(),
            errors: RefCell::default(),
            total: Latency::new(now),
            local: Latency::new(now),
            remote: Latency::new(now),
        }));
        Rc::clone(api)
    }

    /// Records who sent the Fetch that [`Self::answered`] counts next. The handler must not await
    /// between this call and its return.
    pub(crate) fn mark_fetch(&self, is_follower: bool) {
        self.is_follower_fetch.set(is_follower);
    }

    /// A request of a served API was answered.
    pub(crate) fn answered(
        &self,
        key: i16,
        version: i16,
        now: Instant,
        local: Duration,
        total: Duration,
    ) {
        let is_follower = key == ApiKey::Fetch as i16 && self.is_follower_fetch.take();
        let api = self.api(if is_follower { FOLLOWER_FETCH } else { key }, now);
        let at = usize::try_from(version).unwrap_or_default();
        let mut versions = api.versions.borrow_mut();
        if versions.len() <= at {
            versions.resize(at + 1, 0);
        }
        versions[at] += 1;
        api.total.record(now, total);
        api.local.record(now, local);
        api.remote.record(now, total.saturating_sub(local));
    }

    /// An answer, or a part of it for one topic, partition, group, ..., carried this code.
    pub(crate) fn told(&self, key: i16, now: Instant, code: ErrorCode, count: u64) {
        *self.api(key, now).errors.borrow_mut().entry(code).or_default() += count;
    }

    /// As [`Self::told`] for the codes of an answer's parts, most of which are the same.
    pub(crate) fn told_each(&self, key: i16, now: Instant, codes: impl Iterator<Item = ErrorCode>) {
        let mut codes = codes.peekable();
        while let Some(code) = codes.next() {
            let mut count = 1;
            while codes.next_if_eq(&code).is_some() {
                count += 1;
            }
            self.told(key, now, code, count);
        }
    }

    /// A connection was accepted.
    pub(crate) fn opened(&self, listener: &Arc<str>, now: Instant) {
        let mut connections = self.connections.borrow_mut();
        connections.entry(Arc::clone(listener)).or_default().opened.record(now, 1.0);
    }

    /// A connection has ended.
    pub(crate) fn closed(&self, listener: &Arc<str>, now: Instant) {
        let mut connections = self.connections.borrow_mut();
        connections.entry(Arc::clone(listener)).or_default().closed.record(now, 1.0);
    }

    /// Connections accepted and ended a second, by listener.
    #[must_use]
    pub(crate) fn connection_rates(&self, now: Instant) -> BTreeMap<Arc<str>, (f64, f64)> {
        let connections = self.connections.borrow();
        let rates = connections.iter().map(|(listener, connections)| {
            (Arc::clone(listener), (connections.opened.rate(now), connections.closed.rate(now)))
        });
        rates.collect()
    }

    /// The total time of one API's requests.
    pub(crate) fn total_latency(&self, key: i16, now: Instant) -> LatencyView {
        let apis = self.apis.borrow();
        let api = usize::try_from(key).ok().and_then(|at| apis.get(at)?.as_ref());
        api.map(|api| api.total.view(now)).unwrap_or_default()
    }

    /// The counts of each API that was asked for, by key.
    #[must_use]
    pub(crate) fn apis(&self, now: Instant) -> BTreeMap<i16, ApiView> {
        let apis = self.apis.borrow();
        let asked = (0..).zip(apis.iter()).filter_map(|(key, api)| Some((key, api.as_ref()?)));
        asked
            .map(|(key, api)| {
                let view = ApiView {
                    versions: api.versions.borrow().clone(),
                    errors: api.errors.borrow().clone(),
                    total: api.total.view(now),
                    local: api.local.view(now),
                    remote: api.remote.view(now),
                };
                (key, view)
            })
            .collect()
    }
}

impl ApiView {
    /// Adds another core's counts.
    pub(crate) fn add(&mut self, other: &Self) {
        if self.versions.len() < other.versions.len() {
            self.versions.resize(other.versions.len(), 0);
        }
        for (ours, theirs) in self.versions.iter_mut().zip(&other.versions) {
            *ours += theirs;
        }
        for (code, count) in &other.errors {
            *self.errors.entry(*code).or_default() += count;
        }
        self.total.add(&other.total);
        self.local.add(&other.local);
        self.remote.add(&other.remote);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flows_have_their_places() {
        let traffic = Traffic::default();
        for (count, flow) in (1..).zip(Flow::ALL) {
            traffic.add(flow, count);
        }
        assert_eq!(traffic.view(), [1, 2, 3, 4, 5, 6, 7, 8, 9, 10]);
    }

    #[test]
    fn apis_of_two_cores_add_up() {
        let now = Instant::now();
        let ms = Duration::from_millis;
        let (one, other) = (Counters::default(), Counters::default());
        one.answered(3, 12, now, ms(1), ms(5));
        other.answered(3, 13, now, ms(1), ms(1));
        other.answered(3, 13, now, ms(1), ms(1));
        other.told(3, now, ErrorCode::None, 2);
        other.told(18, now, ErrorCode::UnsupportedVersion, 1);
        let mut sum = one.apis(now);
        for (key, view) in other.apis(now) {
            sum.entry(key).or_default().add(&view);
        }
        assert_eq!(sum.keys().copied().collect::<Vec<_>>(), [3, 18]);
        let metadata = &sum[&3];
        assert_eq!((metadata.versions[12], metadata.versions[13]), (1, 2));
        assert_eq!(metadata.errors, BTreeMap::from([(ErrorCode::None, 2)]));
        assert_eq!((metadata.total.sum_us, metadata.local.sum_us), (7_000, 3_000));
        assert_eq!(metadata.remote.sum_us, 4_000);
    }
}
