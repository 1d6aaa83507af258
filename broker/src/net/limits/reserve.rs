//! Places for connections that arrive on the inter-broker listener while a limit is reached.
//!
//! Only its first request shows whether such a connection comes from a broker, so it is served
//! provisionally until then. Clients cannot fill the places for good, because a new connection
//! evicts an old one.

use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::time::{Duration, Instant};

use tokio::sync::oneshot;

/// The time that a connection has for its handshake, login and first request. A connection that
/// ends earlier keeps its place, which also bounds the rate of handshakes above the limits.
const GRACE: Duration = Duration::from_secs(1);

#[derive(Debug)]
struct Place {
    ip: IpAddr,
    since: Instant,
    evict: oneshot::Sender<()>,
}

/// The places in use, oldest first.
#[derive(Debug, Default)]
pub(super) struct Reserve {
    places: BTreeMap<u64, Place>,
    next: u64,
}

/// A place's number, and the signal of its eviction.
pub(super) type Claimed = (u64, oneshot::Receiver<()>);

impl Reserve {
    /// Takes one of `max` places, if one is free or can be freed.
    pub(super) fn claim(&mut self, now: Instant, ip: IpAddr, max: usize) -> Option<Claimed> {
        if self.places.len() >= max {
            let victim = self.victim(now, ip)?;
            if let Some(place) = self.places.remove(&victim) {
                let _ = place.evict.send(());
            }
        }
        let (evict, evicted) = oneshot::channel();
        self.next += 1;
        self.places.insert(self.next, Place { ip, since: now, evict });
        Some((self.next, evicted))
    }

    /// The oldest place if its grace has ended. Otherwise the oldest place of an address that has
    /// more than its share, so that one address cannot keep the others out.
    fn victim(&self, now: Instant, ip: IpAddr) -> Option<u64> {
        let (number, oldest) = self.places.first_key_value()?;
        if oldest.since + GRACE <= now {
            return Some(*number);
        }
        let mut counts = HashMap::<IpAddr, usize>::new();
        self.places.values().for_each(|place| *counts.entry(place.ip).or_default() += 1);
        let most = counts.values().copied().max().unwrap_or(0);
        let is_unfair = most > counts.get(&ip).unwrap_or(&0) + 1;
        let found = self.places.iter().find(|(_, place)| is_unfair && counts[&place.ip] == most);
        found.map(|(number, _)| *number)
    }

    /// Frees the place of a connection that has been admitted.
    pub(super) fn free(&mut self, number: u64) {
        self.places.remove(&number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_connection_evicts_an_old_one_or_one_of_a_crowded_address() {
        let [a, b] = [1, 2].map(|last| IpAddr::from([127, 0, 0, last]));
        let (mut reserve, now) = (Reserve::default(), Instant::now());
        let mut held: Vec<_> = (0..3).map(|_| reserve.claim(now, a, 3).expect("free")).collect();
        let mut evicted = || {
            held.iter_mut().filter_map(|it| it.1.try_recv().ok().map(|()| it.0)).collect::<Vec<_>>()
        };
        assert!(reserve.claim(now, a, 3).is_none());
        assert!(reserve.claim(now, b, 3).is_some());
        assert_eq!(evicted(), [1]);
        assert!(reserve.claim(now, b, 3).is_none(), "the address has its share");
        assert!(reserve.claim(now + GRACE, a, 3).is_some());
        assert_eq!(evicted(), [2]);
        reserve.free(3);
        assert!(reserve.claim(now + GRACE, a, 3).is_some());
        assert_eq!(evicted(), [0; 0]);
    }
}
