//! How many connections are let in: in all, by one listener, from one address, and how fast.
//!
//! As in Kafka, a connection waits where the broker or its listener is full or takes them too fast: it has been accepted, and nothing is read
//! from it. One too many of an address is closed. The rules are [`Admissions`]; [`ConnectionLimits`] is their lock and their bell.

use std::collections::{BTreeMap, HashMap};
use std::net::{IpAddr, ToSocketAddrs};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use kelda_config::Settings;
use tokio::sync::Notify;
use tokio::sync::futures::Notified;

const OPEN: &str = "max.connections";
const RATE: &str = "max.connection.creation.rate";
/// Connections may come this much ahead of the rate.
const BURST: Duration = Duration::from_secs(1);

/// How many, and how many a second; `None` is no limit.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Limit {
    /// `max.connections`.
    pub open: Option<usize>,
    /// `max.connection.creation.rate`.
    pub per_second: Option<u32>,
}

/// What the settings allow.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct LimitConfig {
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
    pub fn of(settings: &Settings, room: usize) -> Self {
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
            match (host, 0).to_socket_addrs() {
                Ok(addresses) => per_ip_overrides
                    .extend(addresses.map(|address| (address.ip().to_canonical(), limit))),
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
pub enum Admission {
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
pub struct Admissions {
    config: LimitConfig,
    all: Listener,
    listeners: BTreeMap<String, Listener>,
    by_ip: HashMap<IpAddr, usize>,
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
    pub fn admit(&mut self, now: Instant, listener: &str, ip: IpAddr) -> Admission {
        let name = listener.to_ascii_lowercase();
        let limit = self.config.listeners.get(&name).copied().unwrap_or_default();
        let own = self.listeners.entry(name).or_default();
        let free = self.all.free_at(self.config.broker, now).zip(own.free_at(limit, now));
        let Some((all_at, own_at)) = free else { return Admission::Full };
        if all_at.max(own_at) > now {
            return Admission::At(all_at.max(own_at));
        }
        let of_ip = self.by_ip.get(&ip).copied().unwrap_or(0);
        let max = self.config.per_ip_overrides.get(&ip).copied().or(self.config.per_ip);
        if max.is_some_and(|max| of_ip >= max) {
            return Admission::TooManyOfAddress;
        }
        self.all.take(self.config.broker, now);
        own.take(limit, now);
        self.by_ip.insert(ip, of_ip + 1);
        Admission::Admitted
    }

    /// A connection that was let in has ended.
    pub fn release(&mut self, listener: &str, ip: IpAddr) {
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
pub struct ConnectionLimits {
    admissions: Mutex<Admissions>,
    changed: Notify,
}

impl ConnectionLimits {
    /// Sets what is allowed; connections that are open stay.
    pub fn configure(&self, config: LimitConfig) {
        self.lock().config = config;
        self.changed.notify_waiters();
    }

    /// As [`Admissions::admit`].
    #[must_use]
    pub fn admit(&self, now: Instant, listener: &str, ip: IpAddr) -> Admission {
        self.lock().admit(now, listener, ip)
    }

    /// As [`Admissions::release`].
    pub fn release(&self, listener: &str, ip: IpAddr) {
        self.lock().release(listener, ip);
        self.changed.notify_waiters();
    }

    /// The next end of a connection, or change of the limits, from now on.
    pub fn changed(&self) -> Notified<'_> {
        self.changed.notified()
    }

    /// Connections that are open.
    #[must_use]
    pub fn open(&self) -> usize {
        self.lock().all.open
    }

    /// The limits now.
    #[must_use]
    pub fn config(&self) -> LimitConfig {
        self.lock().config.clone()
    }

    fn lock(&self) -> MutexGuard<'_, Admissions> {
        self.admissions.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Of one connection that was let in: ends with it.
#[derive(Debug)]
pub struct Admitted {
    limits: Arc<ConnectionLimits>,
    listener: Arc<str>,
    ip: IpAddr,
}

impl Admitted {
    /// For a connection that [`ConnectionLimits::admit`] let in.
    #[must_use]
    pub fn new(limits: &Arc<ConnectionLimits>, listener: &Arc<str>, ip: IpAddr) -> Self {
        Self { limits: Arc::clone(limits), listener: Arc::clone(listener), ip }
    }

    /// The listener that it came by.
    #[must_use]
    pub fn listener(&self) -> &Arc<str> {
        &self.listener
    }
}

impl Drop for Admitted {
    fn drop(&mut self) {
        self.limits.release(&self.listener, self.ip);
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
