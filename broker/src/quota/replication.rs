//! How fast replicas that have fallen behind are filled (KIP-73): `*.replication.throttled.*`, as `kafka-reassign-partitions
//! --throttle` sets them.
//!
//! While more was used than there is, a leader sends such replicas no records, and a follower asks for none. Replicas in sync are never
//! held back, though what they get counts.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use kelda_config::Settings;
use kelda_config::throttled::Replica;
use kelda_config::throttled::Throttled;

use super::bucket::Bucket;
use super::resizable::Rate;

/// What this broker's throttled replicas may send, or get.
#[derive(Debug)]
pub(crate) struct Throttle {
    /// The cores have it together.
    bucket: Mutex<Bucket>,
    /// As in Kafka, traffic counts for no longer than all samples of the quota window.
    memory: Duration,
}

impl Throttle {
    fn new(rate: f64, window: Duration, samples: u32, now: Instant) -> Self {
        Self {
            bucket: Mutex::new(Bucket::new(rate, window, window, now)),
            memory: window.saturating_mul(samples),
        }
    }

    fn change<R>(&self, change: impl FnOnce(&mut Bucket) -> R) {
        let mut bucket = self.lock();
        change(&mut bucket);
        bucket.limit_debt(self.memory);
    }

    fn lock(&self) -> MutexGuard<'_, Bucket> {
        self.bucket.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// How long records of `own`, the replica on this broker, are held back.
    pub(crate) fn wait(
        &self,
        throttled: &Throttled,
        own: Replica,
        is_in_sync: bool,
        now: Instant,
    ) -> Duration {
        if is_in_sync || !throttled.has(own) {
            return Duration::ZERO;
        }
        self.lock().wait(now)
    }

    /// Whether more was used than there is.
    pub(crate) fn is_used_up(&self, now: Instant) -> bool {
        !self.lock().wait(now).is_zero()
    }

    /// Counts records that `own`, the replica on this broker, has sent or got.
    pub(crate) fn count(&self, throttled: &Throttled, own: Replica, size_bytes: u64, now: Instant) {
        if size_bytes > 0 && throttled.has(own) {
            self.change(|bucket| bucket.charge(now, size_bytes as f64));
        }
    }
}

const LEADER_RATE: &str = "leader.replication.throttled.rate";
const FOLLOWER_RATE: &str = "follower.replication.throttled.rate";
const MOVE_RATE: &str = "replica.alter.log.dirs.io.max.bytes.per.second";

/// A bucket without a rate could hold no debt, so a rate of 0 would throttle nothing.
fn rate(settings: &Settings, name: &str) -> f64 {
    settings.int(name).max(1) as f64
}

/// The throttles of a broker.
#[derive(Debug)]
pub(crate) struct Throttles {
    /// Of what followers fetch from it.
    pub leader: Throttle,
    /// Of what it fetches as a follower.
    pub follower: Throttle,
    /// Of the replicas that move between its log directories.
    pub(crate) moves: Rate,
}

impl Throttles {
    /// As the settings have it.
    #[must_use]
    pub(crate) fn new(settings: &Settings, now: Instant) -> Self {
        let seconds = u64::try_from(settings.int("replication.quota.window.size.seconds"));
        let window = Duration::from_secs(seconds.unwrap_or(1));
        let samples = u32::try_from(settings.int("replication.quota.window.num")).unwrap_or(1);
        let throttle = |name| Throttle::new(rate(settings, name), window, samples, now);
        let (leader, follower) = (throttle(LEADER_RATE), throttle(FOLLOWER_RATE));
        let throttles = Self { leader, follower, moves: Rate::default() };
        throttles.configure(settings, now);
        throttles
    }

    /// Takes other rates.
    pub(crate) fn configure(&self, settings: &Settings, now: Instant) {
        self.leader.change(|bucket| bucket.set_rate(rate(settings, LEADER_RATE), now));
        self.follower.change(|bucket| bucket.set_rate(rate(settings, FOLLOWER_RATE), now));
        self.moves.set(u64::try_from(settings.int(MOVE_RATE)).ok());
    }
}

#[cfg(test)]
mod tests {
    use protocol_compat::ids::{BrokerId, PartitionIndex};

    use super::*;
    use crate::runtime::clock::monotonic;

    const OWN: Replica = (PartitionIndex(3), BrokerId(1));

    #[test]
    fn lists_name_replicas() {
        let has = |list| Throttled::parse(list).has(OWN);
        assert_eq!(["*", "0:1,3:1", "3:2,1:3", ""].map(has), [true, true, false, false]);
    }

    #[test]
    fn only_throttled_replicas_that_are_behind_wait() {
        let now = monotonic();
        let at = |ms| now + Duration::from_millis(ms);
        let settings = |rate: &str| {
            let rate = format!("leader.replication.throttled.rate={rate}");
            Settings::load(None, [], &[rate]).expect("valid")
        };
        let throttles = Throttles::new(&settings("1000"), now);
        let (all, none) = (Throttled::All, Throttled::parse(""));
        let wait = |throttled, is_in_sync, ms| {
            throttles.leader.wait(throttled, OWN, is_in_sync, at(ms)).as_millis()
        };
        throttles.leader.count(&none, OWN, 9000, now);
        throttles.leader.count(&all, OWN, 1000, now);
        assert_eq!(wait(&all, false, 0), 0, "a second's worth is there");
        throttles.leader.count(&all, OWN, 500, now);
        assert_eq!([wait(&all, false, 0), wait(&all, false, 400)], [500, 100]);
        assert_eq!([wait(&all, true, 400), wait(&none, false, 400)], [0, 0]);
        assert_eq!(wait(&all, false, 500), 0);
        throttles.follower.count(&all, OWN, u64::MAX, now);
        assert_eq!(throttles.follower.wait(&all, OWN, false, at(3000)), Duration::ZERO, "no rate");
        throttles.leader.count(&all, OWN, 5000, at(500));
        throttles.configure(&settings("9223372036854775807"), at(500));
        assert_eq!(wait(&all, false, 500), 0, "the throttle was removed");
    }

    #[test]
    fn every_rate_that_is_lowered_to_0_throttles_until_it_is_restored() {
        let now = monotonic();
        let throttles = Throttles::new(&Settings::default(), now);
        let are_used_up = |now| {
            let moves = throttles.moves.try_take(0) > Some(Duration::from_millis(1));
            [throttles.leader.is_used_up(now), throttles.follower.is_used_up(now), moves]
        };
        let zeros = [LEADER_RATE, FOLLOWER_RATE, MOVE_RATE].map(|name| format!("{name}=0"));
        throttles.configure(&Settings::load(None, [], &zeros).expect("valid"), now);
        throttles.leader.count(&Throttled::All, OWN, 1 << 20, now);
        throttles.follower.count(&Throttled::All, OWN, 1 << 20, now);
        throttles.moves.charge(1 << 20);
        assert_eq!(are_used_up(now), [true; 3]);
        throttles.configure(&Settings::default(), now);
        assert_eq!(are_used_up(now + Duration::from_millis(1)), [false; 3]);
    }

    #[test]
    fn neither_old_traffic_nor_a_lower_rate_throttles_beyond_the_window() {
        let (start, second) = (monotonic(), Duration::from_secs(1));
        let throttle = Throttle::new(1e6, second, 11, start);
        let end = start + 3600 * second;
        (1..=3600).for_each(|at| throttle.change(|bucket| bucket.charge(start + at * second, 1e7)));
        assert_eq!(throttle.lock().wait(end), 11 * second);
        throttle.change(|bucket| bucket.set_rate(1.0, end));
        assert_eq!([10, 11].map(|at| throttle.is_used_up(end + at * second)), [true, false]);
    }
}
