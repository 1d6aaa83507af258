//! The throughput, latency and lag of the last half hour, for the plots of the web console.
//!
//! ```text
//! counters, lag.rs > frame.rs > store.rs <> the stores of other brokers
//!                                         > DescribeCluster > the console
//! ```
//!
//! The history is only in memory. It survives a broker, because two others keep copies.

mod frame;
mod store;

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use controller::MetadataImage;
use futures_util::future::join_all;
use kafka_protocol::messages::{DescribeClusterRequest, DescribeClusterResponse};
use kafka_protocol::protocol::Request;
use kelda_client::clock::wall_clock;
use kelda_client::history::{COPIES_TAG, Point, STEP_MS, Series, TOPICS_MAX};
use kelda_client::report::{INTERVAL_MS, Sample};
use tokio::time::{sleep, timeout};

use self::frame::{Details, ENTRIES_MAX, Frame, lag_key, topic_key};
use self::store::Store;
use super::lag;
use super::view::{GROUP_ENTRIES, end_step};
use crate::core::Core;
use crate::net::context::{FETCH, PRODUCE};
use crate::net::nodes;
use crate::runtime::clock::monotonic;
use crate::runtime::stats::counters::Flow;
use crate::runtime::stats::latency::LatencyView;
use crate::runtime::tasks::Task;

const FLOWS: [Flow; 3] = [Flow::MessagesIn, Flow::BytesIn, Flow::BytesOut];
/// The time for one measurement of lag, which is shorter than an interval.
const LAG_TIMEOUT: Duration = Duration::from_secs(3);
/// Peers have usually taken their frames this long after the end of an interval.
const COPY_DELAY_MS: i64 = 500;

/// `None` on a broker that takes no samples.
#[derive(Debug, Default)]
pub(crate) struct History(Mutex<Option<Store>>);

impl History {
    fn lock(&self) -> MutexGuard<'_, Option<Store>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// This broker's samples, oldest first.
    pub(crate) fn encode(&self) -> Option<Bytes> {
        Some(self.lock().as_ref()?.own().flat_map(Frame::sample_bytes).copied().collect())
    }

    /// The response to another broker's request for copies.
    pub(crate) fn copies(&self, request: &[u8]) -> Option<Bytes> {
        self.lock().as_ref()?.respond(request)
    }

    /// The encoded points of a series, from this broker's frames and from its copies.
    pub(crate) fn points(&self, series: &Series, image: &MetadataImage) -> Option<Bytes> {
        let id = |topic: &str| Some(image.topics().by_name(topic)?.id());
        let collect = |values: &dyn Fn(&Frame) -> Option<Vec<f32>>| {
            let store = self.lock();
            let points = store.as_ref()?.all().filter_map(|(origin, frame)| {
                Some(Point::new(origin.0, frame.at_ms(), &values(frame)?))
            });
            Some(Point::encode(&Vec::from_iter(points)))
        };
        match series {
            Series::Brokers => collect(&|frame| Some(frame.sample_values().into())),
            Series::Topic(topic) => {
                let key = id(topic).map(topic_key);
                collect(&|frame| Some(frame.topic(key?)?.into()))
            }
            Series::Lag(group, topics) if topics.len() <= TOPICS_MAX => {
                let keys = BTreeSet::from_iter(
                    topics.iter().filter_map(|it| Some(lag_key(group, id(it)?))),
                );
                let keys = Vec::from_iter(keys);
                collect(&|frame| Some(vec![frame.lag(&keys)?]))
            }
            _ => None,
        }
    }
}

/// The counters of the topics that have had traffic, by key, at one moment.
struct TopicTotals {
    at: Instant,
    flows: BTreeMap<u64, [u64; 3]>,
}

impl TopicTotals {
    async fn read(core: &Rc<Core>) -> Option<Self> {
        let mut totals = Self { at: monotonic(), flows: BTreeMap::new() };
        for owner in core.shared.placement.cores() {
            let read = |core: &Rc<Core>| {
                let topics = core.partitions.traffic().into_iter().filter_map(|(name, traffic)| {
                    let key = topic_key(core.partitions.topic_by_name(&name)?.id);
                    Some((key, FLOWS.map(|flow| traffic[flow as usize])))
                });
                Vec::from_iter(topics)
            };
            for (key, flows) in core.on_core(owner, read).await.ok()? {
                let sums = totals.flows.entry(key).or_default();
                sums.iter_mut().zip(flows).for_each(|(sum, count)| *sum += count);
            }
        }
        Some(totals)
    }

    /// The rates of the topics with traffic in between.
    fn since(&self, earlier: &Self) -> Vec<(u64, [f32; 3])> {
        let seconds = self.at.saturating_duration_since(earlier.at).as_secs_f32();
        let rates = self.flows.iter().map(|(key, now)| {
            let before = earlier.flows.get(key).copied().unwrap_or_default();
            (
                *key,
                [0, 1, 2]
                    .map(|flow: usize| now[flow].saturating_sub(before[flow]) as f32 / seconds),
            )
        });
        rates.filter(|(_, rates)| rates.iter().any(|rate| *rate > 0.0)).collect()
    }
}

/// The lag of groups in each of their topics, which is NaN unless all partitions are known. A group
/// has all of its topics or none.
async fn lags(core: &Rc<Core>) -> Vec<(u64, f32)> {
    let measured = timeout(LAG_TIMEOUT, Box::pin(lag::sample(&core.shared, ENTRIES_MAX))).await;
    let (image, mut lags, mut work) = (core.image(), Vec::new(), 0);
    for group in measured.unwrap_or_default().0 {
        let topics = group.partitions.chunk_by(|a, b| a.topic == b.topic).filter_map(|all| {
            let key = lag_key(&group.group, image.topics().by_name(&all[0].topic)?.id());
            Some((key, all.iter().map(|it| it.records.map_or(f32::NAN, |it| it as f32)).sum()))
        });
        let topics = Vec::from_iter(topics);
        if lags.len() + topics.len() <= ENTRIES_MAX {
            lags.extend(topics);
        }
        work += GROUP_ENTRIES + group.partitions.len();
        end_step(&mut work).await;
    }
    lags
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

/// Waits until `delay_ms` after the end of the next interval, and returns that end.
async fn next_interval(delay_ms: i64) -> i64 {
    // At least a second ahead, so that an early wake-up does not repeat an interval.
    let now_ms = wall_clock().0;
    let at_ms = ((now_ms + 1_000) / INTERVAL_MS + 1) * INTERVAL_MS;
    sleep(Duration::from_millis((at_ms + delay_ms).abs_diff(now_ms))).await;
    at_ms
}

/// Takes frames and copies those of other brokers until the core ends, unless the node has no console.
pub(crate) fn start(core: &Rc<Core>) {
    let config = core.config();
    if config.admin_listener.is_none() || config.settings.text("kelda.console.access") == "off" {
        return;
    }
    *core.shared.history.lock() = Some(Store::new(core.shared.node_id()));
    core.supervise(Task::History, |core| async move {
        take_frames(&core).await;
    });
    core.supervise(Task::History, |core| async move {
        copy_frames(&core).await;
    });
}

async fn take_frames(core: &Rc<Core>) -> Option<()> {
    let (mut earlier, mut earlier_topics) =
        (Totals::read(core).await?, TopicTotals::read(core).await?);
    loop {
        let at_ms = next_interval(0).await;
        let Some(totals) = Totals::read(core).await else { continue };
        let mut details = None;
        if at_ms % STEP_MS == 0
            && let Some(topics) = TopicTotals::read(core).await
        {
            // Other brokers have taken over the groups of an isolated one.
            let lags = if core.shared.is_cut_off() { Vec::new() } else { lags(core).await };
            details = Some(Details { topics: topics.since(&earlier_topics), lags });
            earlier_topics = topics;
        }
        let frame = Frame::new(&totals.since(&earlier, at_ms), details);
        core.shared.history.lock().as_mut()?.push(frame);
        earlier = totals;
    }
}

async fn copy_frames(core: &Rc<Core>) -> Option<()> {
    loop {
        next_interval(COPY_DELAY_MS).await;
        if core.shared.is_stopping() {
            return None;
        }
        let active = core.image().brokers().filter(|it| it.is_active()).map(|it| it.id).collect();
        let pulls = core.shared.history.lock().as_mut()?.pulls(&active);
        let copies = pulls.into_iter().map(async |pull| {
            let request = DescribeClusterRequest::default()
                .with_unknown_tagged_field(COPIES_TAG, pull.encode());
            let response: DescribeClusterResponse =
                nodes::ask(core, pull.peer, (DescribeClusterRequest::KEY, 1), &request).await?;
            let frames = response.unknown_tagged_fields.get(&COPIES_TAG)?;
            core.shared.history.lock().as_mut()?.receive(pull, frames);
            Some(())
        });
        join_all(copies).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::stats::latency::Latency;

    #[test]
    fn a_sample_covers_only_its_interval() {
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
    }
}
