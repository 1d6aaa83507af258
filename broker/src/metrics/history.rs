//! The broker's throughput and latency of the last half hour, for the plots of the web console.

use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use kelda_client::clock::wall_clock;
use kelda_client::report::{self, INTERVAL_MS, Sample};

use crate::core::Core;
use crate::net::context::{FETCH, PRODUCE};
use crate::runtime::clock::monotonic;
use crate::runtime::stats::counters::Flow;
use crate::runtime::stats::latency::LatencyView;

const SAMPLES_MAX: usize = 360;
const FLOWS: [Flow; 3] = [Flow::MessagesIn, Flow::BytesIn, Flow::BytesOut];

/// The samples, oldest first. `None` on a broker that takes none.
#[derive(Debug, Default)]
pub(crate) struct History(Mutex<Option<VecDeque<Sample>>>);

impl History {
    fn lock(&self) -> MutexGuard<'_, Option<VecDeque<Sample>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn encode(&self) -> Option<Bytes> {
        self.lock().as_ref().map(report::encode)
    }

    fn push(&self, sample: Sample) {
        let mut samples = self.lock();
        let samples = samples.get_or_insert_default();
        // The wall clock may have been set back.
        samples.retain(|old| old.at_ms < sample.at_ms);
        if samples.len() == SAMPLES_MAX {
            samples.pop_front();
        }
        samples.push_back(sample);
    }
}

/// The counters of all cores at one moment.
struct Totals {
    at: Instant,
    flows: [u64; 3],
    /// Of Produce and of Fetch.
    latencies: [LatencyView; 2],
}

impl Totals {
    async fn read(core: &Rc<Core>) -> Option<Self> {
        let at = monotonic();
        let mut totals = Self { at, flows: [0; 3], latencies: Default::default() };
        for owner in core.shared.placement.cores() {
            let read = move |core: &Rc<Core>| {
                let latency = |key| core.counters.total_latency(key, at);
                (core.counters.traffic.view(), [PRODUCE, FETCH].map(latency))
            };
            let (traffic, latencies) = core.on_core(owner, read).await.ok()?;
            for (sum, flow) in totals.flows.iter_mut().zip(FLOWS) {
                *sum += traffic[flow as usize];
            }
            totals.latencies.iter_mut().zip(&latencies).for_each(|(sum, part)| sum.add(part));
        }
        Some(totals)
    }

    fn since(&self, earlier: &Self, at_ms: i64) -> Sample {
        let elapsed = self.at.saturating_duration_since(earlier.at);
        let [records_in, bytes_in, bytes_out] = [0, 1, 2].map(|flow: usize| {
            self.flows[flow].saturating_sub(earlier.flows[flow]) as f32 / elapsed.as_secs_f32()
        });
        let [produce_ms, fetch_ms] = [0, 1].map(|api: usize| {
            let quantiles =
                self.latencies[api].quantiles_since_ms(&earlier.latencies[api], elapsed);
            quantiles.map_or([f32::NAN; 2], |[median, _, _, _, p99, _]| [median as f32, p99 as f32])
        });
        Sample { at_ms, records_in, bytes_in, bytes_out, produce_ms, fetch_ms }
    }
}

/// Takes samples until the core ends, unless the node has no console.
pub(crate) async fn run(core: Rc<Core>) {
    let config = core.config();
    if config.admin_listener.is_none() || config.settings.text("kelda.console.access") == "off" {
        return;
    }
    core.shared.history.lock().get_or_insert_default();
    let Some(mut earlier) = Totals::read(&core).await else { return };
    loop {
        // At least a second ahead, so that an early wake-up does not repeat a sample.
        let now_ms = wall_clock().0;
        let at_ms = ((now_ms + 1_000) / INTERVAL_MS + 1) * INTERVAL_MS;
        tokio::time::sleep(Duration::from_millis(at_ms.abs_diff(now_ms))).await;
        if let Some(totals) = Totals::read(&core).await {
            core.shared.history.push(totals.since(&earlier, at_ms));
            earlier = totals;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::stats::latency::Latency;

    #[test]
    fn a_sample_covers_only_its_interval_and_the_history_is_bounded() {
        let start = Instant::now();
        let (latency, end) = (Latency::new(start), start + Duration::from_secs(5));
        let totals = |at, records| Totals {
            at,
            flows: [records, 0, 0],
            latencies: [latency.view(at), LatencyView::default()],
        };
        (0..1000).for_each(|_| latency.record(start, Duration::from_secs(1)));
        let earlier = totals(start, 1000);
        latency.record(end, Duration::from_millis(2));
        let sample = totals(end, 1050).since(&earlier, 0);
        assert_eq!(sample.records_in, 10.0);
        assert!(sample.produce_ms.iter().all(|ms| (1.8..2.2).contains(ms)), "{sample:?}");
        assert!(sample.fetch_ms[0].is_nan());

        let history = History::default();
        (0..1000).for_each(|at_ms| history.push(Sample { at_ms, ..sample }));
        assert_eq!(history.lock().as_ref().map(VecDeque::len), Some(SAMPLES_MAX));
    }
}
