//! How many connections are let in: in all, by one listener, from one address, and how fast.
//!
//! As in Kafka, a connection waits where the broker or its listener is full or takes them too fast: it has been accepted, and nothing is read
//! from it. One too many of an address is closed. The rules are [`Admissions`]; [`ConnectionLimits`] is their lock and their bell.
//!
//! No limit keeps another broker out. The inter-broker listener takes connections above the limits
//! into a [`Reserve`], and admits those whose first request comes from a broker.

mod reserve;

use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use kelda_config::Settings;
use tokio::sync::futures::Notified;
use tokio::sync::{Notify, oneshot};

use self::reserve::Reserve;
use crate::quota::hosts::addresses_of;
use crate::runtime::clock::monotonic;
use crate::runtime::file_limit::FileLimit;
use crate::runtime::placement::Placement;

const OPEN: &str = "max.connections";
const RATE: &str = "max.connection.creation.rate";
/// Connections may come this much ahead of the rate.
const BURST: Duration = Duration::from_secs(1);

/// The most provisional connections.
const RESERVE_MAX: usize = 128;

/// The connections that the limit on open files allows.
pub(crate) fn room_for_connections(placement: Placement) -> usize {
    FileLimit::current(placement.count()).connections_max()
}

/// How many, and how many a second; `None` is no limit.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) struct Limit {
    /// `max.connections`.
    pub open: Option<usize>,
    /// `max.connection.creation.rate`.
    pub per_second: Option<u32>,
}

/// What the settings allow.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(crate) struct LimitConfig {
    /// All listeners together.
    pub broker: Limit,
    /// By listener, in lower case, as the prefix of their configs has it.
    pub listeners: BTreeMap<String, Limit>,
    /// `max.connections.per.ip`.
    pub per_ip: Option<usize>,
    /// `max.connections.per.ip.overrides`, hosts by address.
    pub per_ip_overrides: HashMap<IpAddr, usize>,
}

impl LimitConfig {
    /// Reads the settings. `room` is what the system allows. Blocks where a host name is to be resolved; one that
    /// cannot be is left out, with a warning.
    #[must_use]
    pub(crate) fn of(settings: &Settings, room: usize) -> Self {
        let read = |prefix: &str| Limit {
            open: limit(settings, &format!("{prefix}{OPEN}")),
            per_second: limit(settings, &format!("{prefix}{RATE}"))
                .and_then(|rate| u32::try_from(rate).ok()),
        };
        let mut broker = read("");
        broker.open = Some(broker.open.unwrap_or(room).min(room));
        let prefixes = settings.iter().filter_map(|(name, _)| {
            let name = name.strip_prefix("listener.name.")?;
            let (listener, config) = name.split_once('.')?;
            [OPEN, RATE].contains(&config).then_some(listener)
        });
        let listeners = prefixes
            .map(|name| (name.to_ascii_lowercase(), read(&format!("listener.name.{name}."))))
            .collect();
        let mut per_ip_overrides = HashMap::new();
        for item in settings.list("max.connections.per.ip.overrides") {
            let Some((host, limit)) = item.rsplit_once(':') else { continue };
            let (host, Ok(limit)) = (host.trim(), limit.trim().parse()) else { continue };
            match addresses_of(host) {
                Ok(found) => per_ip_overrides.extend(found.into_iter().map(|it| (it, limit))),
                Err(error) => {
                    tracing::warn!(host, %error, "ignored max.connections.per.ip.overrides entry: unknown host");
                }
            }
        }
        Self {
            broker,
            listeners,
            per_ip: limit(settings, "max.connections.per.ip"),
            per_ip_overrides,
        }
    }
}

/// Kafka's default for these, 2^31 - 1, means no limit.
fn limit(settings: &Settings, name: &str) -> Option<usize> {
    let limit = settings.optional_int(name)?;
    usize::try_from(limit).ok().filter(|limit| *limit < 2_147_483_647)
}

/// Whether a connection is let in.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Admission {
    /// It is, and counts from now on.
    Admitted,
    /// Once another has ended, or the limits have changed.
    Full,
    /// At this time: they come too fast.
    At(Instant),
    /// Its address has as many as it may have: it is to be closed.
    TooManyOfAddress,
}

#[derive(Default, Debug)]
struct Listener {
    open: usize,
    /// When the next is due if they come at just the rate.
    due: Option<Instant>,
}

/// The rules, and what is open.
#[derive(Default, Debug)]
pub(crate) struct Admissions {
    config: LimitConfig,
    all: Listener,
    listeners: BTreeMap<String, Listener>,
    by_ip: HashMap<IpAddr, usize>,
    /// The inter-broker listener, in lower case, if clients have another listener. As in Kafka,
    /// the broker-wide limits do not apply to it.
    protected: Option<String>,
    /// See [`room_for_connections`].
    room: usize,
    reserve: Reserve,
}

impl Listener {
    /// When it takes another; `None` is when one has ended.
    fn free_at(&self, limit: Limit, now: Instant) -> Option<Instant> {
        if limit.open.is_some_and(|max| self.open >= max) {
            return None;
        }
        let due = limit.per_second.and(self.due).and_then(|due| due.checked_sub(BURST));
        Some(due.map_or(now, |due| due.max(now)))
    }

    fn take(&mut self, limit: Limit, now: Instant) {
        self.open += 1;
        if let Some(rate) = limit.per_second {
            let due = self.due.map_or(now, |due| due.max(now));
            self.due = Some(due + Duration::from_secs(1) / rate.max(1));
        }
    }
}

impl Admissions {
    /// Lets a connection in and counts it, or says why not.
    pub(crate) fn admit(&mut self, now: Instant, listener: &str, ip: IpAddr) -> Admission {
        let name = listener.to_ascii_lowercase();
        let limit = self.config.listeners.get(&name).copied().unwrap_or_default();
        let broker = if self.protected.as_ref() == Some(&name) {
            Limit { open: Some(self.room), per_second: None }
        } else {
            self.config.broker
        };
        let own = self.listeners.entry(name).or_default();
        let free = self.all.free_at(broker, now).zip(own.free_at(limit, now));
        let Some((all_at, own_at)) = free else { return Admission::Full };
        if all_at.max(own_at) > now {
            return Admission::At(all_at.max(own_at));
        }
        let of_ip = self.by_ip.get(&ip).copied().unwrap_or(0);
        let max = self.config.per_ip_overrides.get(&ip).copied().or(self.config.per_ip);
        if max.is_some_and(|max| of_ip >= max) {
            return Admission::TooManyOfAddress;
        }
        self.all.take(broker, now);
        own.take(limit, now);
        self.by_ip.insert(ip, of_ip + 1);
        Admission::Admitted
    }

    /// Counts a broker's connection regardless of the limits, unless descriptors are running out.
    fn admit_broker(&mut self, listener: &str, ip: IpAddr) -> Admission {
        if self.all.open >= self.room.saturating_add(self.room / 8) {
            return Admission::Full;
        }
        self.all.open += 1;
        self.listeners.entry(listener.to_ascii_lowercase()).or_default().open += 1;
        *self.by_ip.entry(ip).or_default() += 1;
        Admission::Admitted
    }

    /// A connection that was let in has ended.
    pub(crate) fn release(&mut self, listener: &str, ip: IpAddr) {
        self.all.open = self.all.open.saturating_sub(1);
        if let Some(own) = self.listeners.get_mut(&listener.to_ascii_lowercase()) {
            own.open = own.open.saturating_sub(1);
        }
        if let Some(count) = self.by_ip.get_mut(&ip) {
            *count -= 1;
            if *count == 0 {
                self.by_ip.remove(&ip);
            }
        }
    }
}

/// [`Admissions`] for all cores. Touched once for each connection, not on the data path.
#[derive(Default, Debug)]
pub(crate) struct ConnectionLimits {
    admissions: Mutex<Admissions>,
    changed: Notify,
}

impl ConnectionLimits {
    /// Sets what is allowed; connections that are open stay.
    pub(crate) fn configure(&self, config: LimitConfig) {
        self.lock().config = config;
        self.changed.notify_waiters();
    }

    /// Sets the inter-broker listener that is exempt from the broker-wide limits, and the number of
    /// connections that the system allows.
    pub(crate) fn protect(&self, listener: Option<&str>, room: usize) {
        let mut admissions = self.lock();
        (admissions.protected, admissions.room) = (listener.map(str::to_ascii_lowercase), room);
    }

    /// As [`Admissions::admit`].
    #[must_use]
    pub(crate) fn admit(&self, now: Instant, listener: &str, ip: IpAddr) -> Admission {
        self.lock().admit(now, listener, ip)
    }

    /// As [`Admissions::release`].
    pub(crate) fn release(&self, listener: &str, ip: IpAddr) {
        self.lock().release(listener, ip);
        self.changed.notify_waiters();
    }

    /// The next end of a connection, or change of the limits, from now on.
    pub(crate) fn changed(&self) -> Notified<'_> {
        self.changed.notified()
    }

    /// Connections that are open.
    #[must_use]
    pub(crate) fn open(&self) -> usize {
        self.lock().all.open
    }

    fn lock(&self) -> MutexGuard<'_, Admissions> {
        self.admissions.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Of one connection that was let in: ends with it.
#[derive(Debug)]
pub(crate) struct Admitted {
    limits: Arc<ConnectionLimits>,
    listener: Arc<str>,
    ip: IpAddr,
    /// Set while the connection is not counted.
    provisional: Option<Provisional>,
}

#[derive(Debug)]
struct Provisional {
    place: u64,
    evicted: Option<oneshot::Receiver<()>>,
    /// The address is over its `connection_creation_rate`.
    is_throttled: bool,
}

impl Admitted {
    /// For a connection that [`ConnectionLimits::admit`] let in.
    #[must_use]
    pub(crate) fn new(limits: &Arc<ConnectionLimits>, listener: &Arc<str>, ip: IpAddr) -> Self {
        Self { limits: Arc::clone(limits), listener: Arc::clone(listener), ip, provisional: None }
    }

    /// Takes a place in the reserve, if one is free or can be freed.
    pub(super) fn provisional(
        limits: &Arc<ConnectionLimits>,
        listener: &Arc<str>,
        ip: IpAddr,
    ) -> Option<Self> {
        let mut admissions = limits.lock();
        let max = (admissions.room / 16).clamp(1, RESERVE_MAX);
        let (place, evicted) = admissions.reserve.claim(monotonic(), ip, max)?;
        let mut admitted = Self::new(limits, listener, ip);
        admitted.provisional =
            Some(Provisional { place, evicted: Some(evicted), is_throttled: false });
        Some(admitted)
    }

    /// Keeps a throttled connection only in case it comes from a broker. Returns the connection's
    /// admission unchanged, as the error, if the reserve is full.
    pub(super) fn throttled(self) -> Result<Self, Self> {
        let mut kept = match self.provisional {
            Some(_) => self,
            None => Self::provisional(&self.limits, &self.listener, self.ip).ok_or(self)?,
        };
        kept.provisional.iter_mut().for_each(|it| it.is_throttled = true);
        Ok(kept)
    }

    /// The signal that a provisional connection must close.
    pub(super) fn take_eviction(&mut self) -> Option<oneshot::Receiver<()>> {
        self.provisional.as_mut()?.evicted.take()
    }

    /// Admits a provisional connection: a broker's at once, and a client's when the limits allow
    /// it. Returns false if the connection must close.
    pub(super) async fn confirm(&mut self, is_broker: bool) -> bool {
        let Some(Provisional { place, is_throttled, .. }) = self.provisional else { return true };
        if is_throttled && !is_broker {
            return false;
        }
        loop {
            let changed = self.limits.changed();
            let admission = if is_broker {
                self.limits.lock().admit_broker(&self.listener, self.ip)
            } else {
                self.limits.admit(monotonic(), &self.listener, self.ip)
            };
            match admission {
                Admission::Admitted => break,
                Admission::TooManyOfAddress => return false,
                Admission::Full => changed.await,
                Admission::At(at) => _ = tokio::time::timeout_at(at.into(), changed).await,
            }
        }
        self.provisional = None;
        self.limits.lock().reserve.free(place);
        self.limits.changed.notify_waiters();
        true
    }

    /// The listener that it came by.
    #[must_use]
    pub(crate) fn listener(&self) -> &Arc<str> {
        &self.listener
    }
}

impl Drop for Admitted {
    fn drop(&mut self) {
        if self.provisional.is_none() {
            self.limits.release(&self.listener, self.ip);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Admission::{Admitted, At, Full, TooManyOfAddress};
    use super::*;

    const A: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(127, 0, 0, 1));
    const B: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(127, 0, 0, 2));

    fn admissions(settings: &[&str]) -> Admissions {
        let settings: Vec<_> = settings.iter().map(|text| (*text).to_owned()).collect();
        let settings = Settings::load(None, [], &settings).expect("valid");
        Admissions { config: LimitConfig::of(&settings, 1000), ..Admissions::default() }
    }

    #[test]
    fn a_full_broker_or_listener_lets_wait_and_a_full_address_is_closed() {
        let mut limits = admissions(&[
            "max.connections=4",
            "listener.name.inside.max.connections=1",
            "max.connections.per.ip=2",
        ]);
        let now = Instant::now();
        let mut admit = |listener, ip| limits.admit(now, listener, ip);
        assert_eq!(admit("INSIDE", A), Admitted);
        assert_eq!(admit("INSIDE", B), Full, "one of this listener");
        assert_eq!(admit("OUTSIDE", A), Admitted);
        assert_eq!(admit("OUTSIDE", A), TooManyOfAddress);
        assert_eq!(admit("OUTSIDE", B), Admitted);
        assert_eq!(admit("OUTSIDE", B), Admitted);
        assert_eq!(admit("OUTSIDE", B), Full, "four in all come before two of an address");
        limits.release("INSIDE", A);
        assert_eq!(limits.admit(now, "INSIDE", A), Admitted);
        assert_eq!(limits.all.open, 4);
    }

    #[test]
    fn only_the_descriptors_limit_the_inter_broker_listener_and_brokers() {
        let mut limits = admissions(&["max.connections=1", "max.connection.creation.rate=1"]);
        (limits.protected, limits.room) = (Some("inside".to_owned()), 8);
        let now = Instant::now();
        assert_eq!(limits.admit(now, "OUTSIDE", A), Admitted);
        assert_eq!(limits.admit(now, "OUTSIDE", A), Full);
        for _ in 1..8 {
            assert_eq!(limits.admit(now, "INSIDE", A), Admitted);
        }
        assert_eq!(limits.admit(now, "INSIDE", A), Full);
        assert_eq!([(); 2].map(|()| limits.admit_broker("INSIDE", A)), [Admitted, Full]);
        (0..8).for_each(|_| limits.release("INSIDE", A));
        assert_eq!((limits.all.open, limits.by_ip[&A]), (1, 1));
    }

    #[test]
    fn an_address_may_have_a_limit_of_its_own() {
        let mut limits = admissions(&[
            "max.connections.per.ip=0",
            "max.connections.per.ip.overrides=127.0.0.2:1",
        ]);
        let now = Instant::now();
        assert_eq!(limits.admit(now, "X", A), TooManyOfAddress);
        assert_eq!(limits.admit(now, "X", B), Admitted);
        assert_eq!(limits.admit(now, "X", B), TooManyOfAddress);
    }

    #[test]
    fn more_in_a_second_than_the_rate_wait_for_their_turn() {
        let mut limits = admissions(&["max.connection.creation.rate=2"]);
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        for _ in 0..3 {
            assert_eq!(limits.admit(start, "X", A), Admitted, "a second's worth and one");
        }
        assert_eq!(limits.admit(start, "X", A), At(at(500)));
        assert_eq!(limits.admit(at(500), "X", A), Admitted);
        assert_eq!(limits.admit(at(500), "X", A), At(at(1000)));
        limits.config.broker.per_second = None;
        assert_eq!(limits.admit(at(500), "X", A), Admitted, "limits change while it runs");
    }
}
