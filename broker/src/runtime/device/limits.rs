//! Learns the limits of a device from the requests that it completes. It does no IO.
//!
//! A device at a limit queues every request, and completes them at a steady rate. That rate is the
//! limit. A device that never does so has no known limit.

use std::collections::VecDeque;

/// A second of intervals shows a limit, and three seconds refute one.
const PLATEAU_INTERVALS: usize = 10;
const KEPT_INTERVALS: usize = 30;
/// An interval with fewer requests says nothing about the latency of an idle device.
const REQUESTS_MIN: f64 = 4.0;
/// A device queues if it holds this many requests on average,
const DEPTH_MIN: f64 = 2.0;
/// and their latency exceeds both so many seconds and this multiple of the lowest latency. Large
/// requests take longer without a queue too.
const SMALL_QUEUED: (f64, f64) = (0.001, 1.5);
const LARGE_QUEUED: (f64, f64) = (0.003, 4.0);
/// The usual ratio of a volume's two limits. Larger requests exhaust its bytes first.
const BALANCED_BYTES: f64 = 40.0 * 1024.0;
/// The two halves of a plateau differ by at most this factor.
const STEADY_FACTOR: f64 = 1.12;
/// A plateau below this part of a recent rate is a disturbance. The memory halves in 35 s.
const PEAK_SHARE: f64 = 0.7;
const PEAK_DECAY: f64 = 0.998;
/// A job that waits for each transfer makes the queue come and go. It shows the bandwidth if it has
/// this part of the bytes, and this part of the kept intervals have queued.
const JOB_SHARE: f64 = 0.2;
/// A known limit explains a plateau from this usage on, and is refuted by the higher one.
pub(super) const BINDING_USAGE: f64 = 0.9;
const REFUTING_USAGE: f64 = 1.15;
/// From this sum of both usages on, the two limits may have bound in turn.
const ALTERNATING_USAGE: f64 = 1.2;
/// Once a learned limit has delayed work for its time of trust, it rises by this factor in each
/// interval until the device queues again. The time doubles whenever the limit proves right.
const PROBE_FACTOR: f64 = 1.004;
const PROBED_USAGE: f64 = 0.85;
const TRUST_SECONDS: (f64, f64) = (60.0, 960.0);

/// What a device can run out of.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Resource {
    Bytes,
    Operations,
}

impl Resource {
    pub(crate) const ALL: [Self; 2] = [Self::Bytes, Self::Operations];

    /// The setting that states its limit.
    pub(crate) fn setting(self) -> &'static str {
        match self {
            Self::Bytes => "kelda.disk.bytes.per.second",
            Self::Operations => "kelda.disk.operations.per.second",
        }
    }
}

/// What a device has completed in about a tenth of a second.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Interval {
    pub(super) seconds: f64,
    /// Of each [`Resource`].
    pub(super) amounts: [f64; 2],
    /// The sum of the requests' latencies; 0 if that is not measured.
    pub(super) request_seconds: f64,
    /// What work with a priority has asked for, whether or not it was paced.
    pub(super) job_bytes: f64,
}

impl Interval {
    fn sum<'a>(all: impl Iterator<Item = &'a Self>) -> Self {
        all.fold(Self::default(), |sum, it| Self {
            seconds: sum.seconds + it.seconds,
            amounts: [0, 1].map(|at| sum.amounts[at] + it.amounts[at]),
            request_seconds: sum.request_seconds + it.request_seconds,
            job_bytes: sum.job_bytes + it.job_bytes,
        })
    }

    pub(super) fn rate(&self, resource: Resource) -> f64 {
        self.amounts[resource as usize] / self.seconds.max(f64::MIN_POSITIVE)
    }

    fn requests(&self) -> f64 {
        self.amounts[Resource::Operations as usize]
    }

    fn request_bytes(&self) -> f64 {
        self.amounts[Resource::Bytes as usize] / self.requests().max(1.0)
    }

    fn is_deep(&self) -> bool {
        self.request_seconds >= DEPTH_MIN * self.seconds
    }

    fn is_slow(&self, idle_seconds: f64, (seconds, factor): (f64, f64)) -> bool {
        self.request_seconds >= seconds.max(factor * idle_seconds) * self.requests()
    }
}

#[derive(Clone, Copy, PartialEq, Debug, Default)]
enum Limit {
    #[default]
    Unknown,
    /// By the operator; `None` if the device has no such limit.
    Stated(Option<f64>),
    Learned(Learned),
}

#[derive(Clone, Copy, PartialEq, Debug)]
struct Learned {
    rate: f64,
    trust_seconds: f64,
    /// For how long it has delayed work.
    held_seconds: f64,
}

impl Learned {
    fn new(rate: f64) -> Self {
        Self { rate, trust_seconds: TRUST_SECONDS.0, held_seconds: 0.0 }
    }
}

/// The limits of one device, each in units a second.
#[derive(Debug, Default)]
pub(super) struct Limits {
    limits: [Limit; 2],
    /// Consecutive intervals, the newest first.
    recent: VecDeque<Interval>,
    /// The lowest latency of any interval.
    idle_seconds: Option<f64>,
    peaks: [f64; 2],
}

impl Limits {
    /// Takes the settings, in which 0 means no limit.
    pub(super) fn new(stated: [Option<u64>; 2]) -> Self {
        let limit = |rate: u64| Limit::Stated((rate > 0).then_some(rate as f64));
        Self { limits: stated.map(|it| it.map_or(Limit::Unknown, limit)), ..Self::default() }
    }

    pub(super) fn get(&self, resource: Resource) -> Option<f64> {
        match self.limits[resource as usize] {
            Limit::Unknown => None,
            Limit::Stated(rate) => rate,
            Limit::Learned(Learned { rate, .. }) => Some(rate),
        }
    }

    pub(super) fn is_stated(&self, resource: Resource) -> bool {
        matches!(self.limits[resource as usize], Limit::Stated(_))
    }

    /// The part of a limit that an interval has used; 0 if the limit is not known.
    pub(super) fn usage(&self, resource: Resource, interval: &Interval) -> f64 {
        self.get(resource).map_or(0.0, |limit| interval.rate(resource) / limit)
    }

    /// The size of a request that takes equal parts of both limits.
    pub(super) fn balanced_bytes(&self) -> f64 {
        let both = self.get(Resource::Bytes).zip(self.get(Resource::Operations));
        both.map_or(BALANCED_BYTES, |(bytes, operations)| bytes / operations)
    }

    /// The latency of the idle device, as far as it is known.
    pub(super) fn idle_seconds(&self) -> f64 {
        self.idle_seconds.unwrap_or(0.0)
    }

    /// The last second.
    pub(super) fn last_second(&self) -> Interval {
        Interval::sum(self.recent.iter().take(PLATEAU_INTERVALS))
    }

    /// The next interval does not follow the last one.
    pub(super) fn interrupt(&mut self) {
        self.recent.clear();
    }

    /// Takes the next interval. It `has_held` if the limits have delayed any work in it.
    pub(super) fn add(&mut self, interval: Interval, has_held: bool) {
        if interval.requests() >= REQUESTS_MIN {
            let latency = interval.request_seconds / interval.requests();
            self.idle_seconds = Some(self.idle_seconds.map_or(latency, |it| it.min(latency)));
        }
        self.recent.truncate(KEPT_INTERVALS - 1);
        self.recent.push_front(interval);
        let (second, is_complete) = (self.last_second(), self.recent.len() == KEPT_INTERVALS);
        let all = Interval::sum(self.recent.iter());
        for resource in Resource::ALL {
            let rate = if is_complete { all.rate(resource) } else { 0.0 };
            let peak = &mut self.peaks[resource as usize];
            *peak = rate.max(*peak * PEAK_DECAY);
            let limit = &mut self.limits[resource as usize];
            let Limit::Learned(learned) = limit else { continue };
            if rate > learned.rate * REFUTING_USAGE {
                *limit = Limit::Unknown;
            } else if has_held {
                learned.held_seconds += interval.seconds;
                let is_near = second.rate(resource) >= PROBED_USAGE * learned.rate;
                if is_near && learned.held_seconds > learned.trust_seconds {
                    learned.rate *= PROBE_FACTOR;
                }
            }
        }
        if self.is_queued(&second) {
            self.explain(&second);
        } else if is_complete && let Some(rate) = self.ceiling_of_job(&all) {
            self.limits[Resource::Bytes as usize] = Limit::Learned(Learned::new(rate));
        }
    }

    /// An unknown bandwidth, if a job has kept the device so near it that it has queued at times.
    /// Without a job, such intervals may be a disturbance, and nothing could be paced anyway.
    fn ceiling_of_job(&self, all: &Interval) -> Option<f64> {
        let (bytes, idle) = (Resource::Bytes, self.idle_seconds?);
        if self.limits[bytes as usize] != Limit::Unknown
            || all.job_bytes < JOB_SHARE * all.amounts[bytes as usize]
            || all.request_bytes() < self.balanced_bytes()
        {
            return None;
        }
        let queued = self.recent.iter().filter(|it| it.is_deep() && it.is_slow(idle, LARGE_QUEUED));
        let queued = Interval::sum(queued);
        let (rate, mean) = (queued.rate(bytes), all.rate(bytes));
        let is_ceiling = queued.seconds >= JOB_SHARE * all.seconds
            && rate.max(mean) <= STEADY_FACTOR * rate.min(mean)
            && rate >= PEAK_SHARE * self.peaks[bytes as usize]
            && self.usage(Resource::Operations, &queued) < BINDING_USAGE;
        is_ceiling.then_some(rate.max(mean))
    }

    /// Writers of small requests wait for each one, so their queue is short and comes and goes.
    fn is_queued(&self, second: &Interval) -> bool {
        let Some(idle) = self.idle_seconds else { return false };
        let is_small = second.request_bytes() < BALANCED_BYTES;
        let is_queued =
            |it: &&Interval| it.is_deep() && (is_small || it.is_slow(idle, LARGE_QUEUED));
        self.recent.iter().take_while(is_queued).count() >= PLATEAU_INTERVALS
            && second.is_slow(idle, SMALL_QUEUED)
    }

    /// Learns from a second of queueing, unless a known limit has caused it.
    fn explain(&mut self, second: &Interval) {
        let usage = Resource::ALL.map(|resource| self.usage(resource, second));
        for resource in Resource::ALL.into_iter().filter(|it| usage[*it as usize] > 1.0) {
            if let Limit::Learned(learned) = &mut self.limits[resource as usize] {
                // The highest of many noisy seconds would overstate the limit.
                learned.rate += (second.rate(resource) - learned.rate) / 16.0;
            }
        }
        if usage.iter().any(|it| *it >= BINDING_USAGE) {
            return;
        }
        let is_probed = |it: &Resource| {
            matches!(self.limits[*it as usize], Limit::Learned(it) if it.held_seconds > it.trust_seconds)
                && usage[*it as usize] >= PROBED_USAGE
        };
        let resource = match Resource::ALL.into_iter().find(is_probed) {
            Some(resource) => resource,
            None if usage.iter().sum::<f64>() >= ALTERNATING_USAGE => return,
            None if second.request_bytes() >= self.balanced_bytes() => Resource::Bytes,
            None => Resource::Operations,
        };
        let [first, last] = [0, PLATEAU_INTERVALS / 2].map(|skipped| {
            let half = self.recent.iter().skip(skipped).take(PLATEAU_INTERVALS / 2);
            Interval::sum(half).rate(resource)
        });
        let rate = second.rate(resource);
        if rate < 1.0
            || first.max(last) > STEADY_FACTOR * first.min(last)
            || rate < PEAK_SHARE * self.peaks[resource as usize]
        {
            return;
        }
        let mut intervals = self.recent.iter().take(PLATEAU_INTERVALS);
        let is_long = intervals.all(|it| it.is_slow(self.idle_seconds(), LARGE_QUEUED));
        let limit = &mut self.limits[resource as usize];
        let first = Learned::new(rate);
        *limit = match *limit {
            Limit::Stated(_) => return,
            Limit::Learned(old) if old.held_seconds > old.trust_seconds => {
                let trust_seconds = TRUST_SECONDS.1.min(2.0 * old.trust_seconds);
                Limit::Learned(Learned { trust_seconds, ..first })
            }
            // Kelda's own short queue of syncs must not pass for a lower limit.
            Limit::Learned(_) if !is_long => return,
            Limit::Learned(_) | Limit::Unknown => Limit::Learned(first),
        };
    }
}
