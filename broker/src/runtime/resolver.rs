//! Resolves the host names of other nodes in the background, and keeps the last good answer.
//!
//! Lookups use the system's resolver, so `/etc/hosts` and search domains apply. That resolver
//! blocks, cannot be cancelled and reports no TTL. Each lookup therefore has a thread, and a name is
//! looked up again whenever a caller uses it, at a limited rate.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::sync::{Arc, LazyLock, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use dns_lookup::{AddrInfoHints, LookupErrorKind, SockType, getaddrinfo};
use tokio::sync::Notify;
use tokio::time::timeout;

use super::clock::monotonic;
use super::host;

/// The shortest time between two lookups of a name.
const REFRESH_INTERVAL: Duration = Duration::from_millis(500);
/// A lookup may wait for a silent name server long after the server has recovered, so another
/// lookup starts beside it after this time.
const OVERLAP_INTERVAL: Duration = Duration::from_secs(1);
/// How long a caller waits for a fresh answer before it uses the previous one.
const REFRESH_WAIT: Duration = Duration::from_millis(100);
/// How long a caller waits for a name's first answer: enough for two silent name servers.
const FIRST_ANSWER_TIMEOUT: Duration = Duration::from_secs(12);
const LOOKUPS_PER_NAME_MAX: usize = 4;
const LOOKUPS_MAX: usize = 256;
const NAMES_MAX: usize = 4_096;
const ADDRESSES_MAX: usize = 32;

type Lookup = dyn Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync;

/// What is known about a host name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Answer {
    /// The result of the latest lookup to which a name server responded.
    pub(crate) addresses: Vec<SocketAddr>,
    /// Why the latest lookup failed.
    pub(crate) error: Option<String>,
    /// The address at which a node of this name last confirmed its identity.
    pub(crate) confirmed: Option<SocketAddr>,
}

impl Answer {
    fn is_pending(&self) -> bool {
        self.addresses.is_empty() && self.error.is_none()
    }
}

/// The lookups of one name. A lookup is identified by its start time, because lookups can finish
/// out of order.
#[derive(Debug, Default)]
struct Name {
    answer: Answer,
    started: Option<Instant>,
    succeeded: Option<Instant>,
    finished: Option<Instant>,
    running: usize,
}

impl Name {
    /// Registers a lookup, if one is due.
    fn start(&mut self, now: Instant) -> bool {
        let interval = if self.running == 0 { REFRESH_INTERVAL } else { OVERLAP_INTERVAL };
        let is_due = self.running < LOOKUPS_PER_NAME_MAX
            && self.started.is_none_or(|started| now >= started + interval);
        if is_due {
            self.started = Some(now);
            self.running += 1;
        }
        is_due
    }

    fn finish(&mut self, started: Instant, result: io::Result<Vec<SocketAddr>>) {
        self.running -= 1;
        let error = match result {
            Ok(addresses) if addresses.is_empty() => Some("the name has no address".to_owned()),
            Ok(mut addresses) => {
                if self.succeeded < Some(started) {
                    addresses.truncate(ADDRESSES_MAX);
                    (self.succeeded, self.answer.addresses) = (Some(started), addresses);
                }
                None
            }
            Err(error) => {
                // The addresses of a deleted name may be given to any other host.
                if error.kind() == io::ErrorKind::NotFound && self.succeeded < Some(started) {
                    (self.succeeded, self.answer.addresses) = (Some(started), Vec::new());
                }
                Some(error.to_string())
            }
        };
        if self.finished < Some(started) {
            (self.finished, self.answer.error) = (Some(started), error);
        }
    }

    fn answer(&self, port: u16) -> Answer {
        let mut answer = self.answer.clone();
        answer.addresses.iter_mut().chain(&mut answer.confirmed).for_each(|it| it.set_port(port));
        answer
    }
}

#[derive(Debug, Default)]
struct State {
    names: BTreeMap<String, Name>,
    running: usize,
}

impl State {
    fn name(&mut self, host: &str) -> &mut Name {
        if self.names.len() >= NAMES_MAX && !self.names.contains_key(host) {
            let idle = self.names.iter().filter(|(_, name)| name.running == 0);
            let oldest = idle.min_by_key(|(_, name)| name.started).map(|(host, _)| host.clone());
            self.names.remove(&oldest.unwrap_or_default());
        }
        self.names.entry(host.to_owned()).or_default()
    }
}

/// A cache of host names. An IP address bypasses the cache and starts no thread.
pub(crate) struct Resolver {
    lookup: Box<Lookup>,
    /// Shared by all threads that connect, and held only to read or update one name.
    state: Mutex<State>,
    finished: Notify,
}

impl Resolver {
    /// The resolver of this process.
    pub(crate) fn system() -> Arc<Self> {
        static SYSTEM: LazyLock<Arc<Resolver>> = LazyLock::new(|| Resolver::new(look_up));
        Arc::clone(&SYSTEM)
    }

    /// A resolver that calls `lookup`, which may block.
    pub(crate) fn new(
        lookup: impl Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync + 'static,
    ) -> Arc<Self> {
        Arc::new(Self {
            lookup: Box::new(lookup),
            state: Mutex::default(),
            finished: Notify::new(),
        })
    }

    /// The current answer. Starts a lookup if one is due, and does not wait for it.
    pub(crate) fn cached(self: &Arc<Self>, host: &str, port: u16) -> Answer {
        literal(host, port).unwrap_or_else(|| {
            self.refresh(host);
            self.state().name(host).answer(port)
        })
    }

    /// As [`Self::cached`], but waits for a name's first answer, and briefly for a fresh one.
    /// The result has addresses, an error, or both.
    pub(crate) async fn resolve(self: &Arc<Self>, host: &str, port: u16) -> Answer {
        if let Some(answer) = literal(host, port) {
            return answer;
        }
        let begin = monotonic();
        let awaited = self.refresh(host);
        loop {
            let mut finished = pin!(self.finished.notified());
            finished.as_mut().enable();
            let answer = self.cached(host, port);
            let is_fresh = self.state().name(host).finished >= awaited;
            let limit = if answer.is_pending() { FIRST_ANSWER_TIMEOUT } else { REFRESH_WAIT };
            let left = (begin + limit).saturating_duration_since(monotonic());
            if !answer.is_pending() && (is_fresh || left.is_zero()) {
                return answer;
            }
            if left.is_zero() {
                return Answer { error: Some("no name server has responded".to_owned()), ..answer };
            }
            let _ = timeout(left.min(REFRESH_INTERVAL), finished).await;
        }
    }

    /// Sets or clears [`Answer::confirmed`].
    pub(crate) fn set_confirmed(&self, host: &str, address: Option<SocketAddr>) {
        if let Some(name) = self.state().names.get_mut(host) {
            name.answer.confirmed = address;
        }
    }

    /// Starts a lookup if one is due. Returns its start time, unless an earlier lookup still runs:
    /// the name servers are slow then, and waiting for them is useless.
    fn refresh(self: &Arc<Self>, host: &str) -> Option<Instant> {
        let now = monotonic();
        let mut state = self.state();
        if state.running >= LOOKUPS_MAX || !state.name(host).start(now) {
            return None;
        }
        state.running += 1;
        let is_first = state.name(host).running == 1;
        drop(state);
        let (this, name) = (Arc::clone(self), host.to_owned());
        let lookup = move || this.finish(&name, now, (this.lookup)(&name));
        if let Err(error) = host::spawn_low_priority(lookup) {
            self.finish(host, now, Err(error));
        }
        is_first.then_some(now)
    }

    fn finish(&self, host: &str, started: Instant, result: io::Result<Vec<SocketAddr>>) {
        let mut state = self.state();
        state.running -= 1;
        state.name(host).finish(started, result);
        drop(state);
        self.finished.notify_waiters();
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The error is `NotFound` if a name server says that the name has no address.
fn look_up(host: &str) -> io::Result<Vec<SocketAddr>> {
    let hints = AddrInfoHints { socktype: SockType::Stream.into(), ..AddrInfoHints::default() };
    match getaddrinfo(Some(host), None, Some(hints)) {
        Ok(found) => found.map(|entry| Ok(entry?.sockaddr)).collect(),
        Err(error) if matches!(error.kind(), LookupErrorKind::NoName | LookupErrorKind::NoData) => {
            Err(io::Error::new(io::ErrorKind::NotFound, io::Error::from(error)))
        }
        Err(error) => Err(error.into()),
    }
}

fn literal(host: &str, port: u16) -> Option<Answer> {
    let ip: IpAddr = host.parse().ok()?;
    Some(Answer { addresses: vec![SocketAddr::new(ip, port)], ..Answer::default() })
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    #[test]
    fn only_a_deleted_name_loses_its_addresses() {
        let (mut name, start) = (Name { running: 3, ..Name::default() }, monotonic());
        name.finish(start, Ok(vec![SocketAddr::from(([127, 0, 0, 1], 0))]));
        name.finish(start + REFRESH_INTERVAL, Err(io::ErrorKind::TimedOut.into()));
        assert_eq!(name.answer.addresses.len(), 1);
        name.finish(start + OVERLAP_INTERVAL, Err(io::ErrorKind::NotFound.into()));
        assert_eq!(name.answer.addresses, []);
    }

    fn at(last: u8) -> Vec<SocketAddr> {
        vec![SocketAddr::from(([127, 0, 0, last], 9))]
    }

    #[test]
    fn the_latest_good_answer_outlives_failures_and_late_answers() {
        let (mut name, begin) = (Name::default(), Instant::now());
        let starts = [0, 1, 2, 3].map(|second| begin + Duration::from_secs(second));
        assert!(starts.iter().all(|start| name.start(*start)));
        name.finish(starts[2], Err(io::Error::other("SERVFAIL")));
        name.finish(starts[1], Ok(at(2)));
        name.finish(starts[0], Ok(at(1)));
        assert_eq!((&name.answer.addresses, name.answer.error.is_some()), (&at(2), true));
        name.finish(starts[3], Ok(at(3)));
        assert_eq!(name.answer, Answer { addresses: at(3), ..Answer::default() });
    }

    #[test]
    fn the_rate_and_number_of_lookups_are_bounded() {
        let (mut name, begin) = (Name::default(), Instant::now());
        let times = (0..1_000).map(|step| begin + Duration::from_millis(10 * step));
        let is_started = |now: &Instant| {
            let is_started = name.start(*now);
            if is_started {
                name.finish(*now, Ok(Vec::new()));
            }
            is_started
        };
        assert_eq!(times.clone().filter(is_started).count(), 20);
        let mut silent = Name::default();
        assert_eq!(times.filter(|now| silent.start(*now)).count(), LOOKUPS_PER_NAME_MAX);

        let mut state = State::default();
        for number in 0..NAMES_MAX + 10 {
            state.name(&number.to_string());
        }
        assert_eq!(state.names.len(), NAMES_MAX);
    }

    #[tokio::test]
    async fn only_the_first_answer_is_awaited() {
        let (answers, lookups) = mpsc::channel();
        let lookups = Mutex::new(lookups);
        let resolver =
            Resolver::new(move |_| lookups.lock().unwrap().recv().map_err(io::Error::other));
        answers.send(at(1)).unwrap();
        assert_eq!(resolver.resolve("node", 9).await.addresses, at(1));

        tokio::time::pause();
        tokio::time::advance(Duration::from_secs(3_600)).await;
        let begin = monotonic();
        assert_eq!(resolver.resolve("node", 9).await.addresses, at(1));
        assert!(monotonic() - begin < REFRESH_INTERVAL);
        let unknown = resolver.resolve("other", 9).await;
        assert_eq!(unknown.error.as_deref(), Some("no name server has responded"));
    }
}
