//! Steps of one node's wall clock, and the deadlines that they must not move.

use tokio::time::{Instant, sleep};

use super::Operator;
use crate::sim::checks::{eventually, within};
use crate::sim::client::{Client, Outcome, ensure};
use crate::sim::model::{Fetched, LogModel};
use crate::sim::node::Stop;
use crate::sim::random;
use crate::sim::scenario::await_health;
use crate::sim::workload::{ABANDONED_TIMEOUT, EXPIRING, EXPIRING_RETENTION, PROBE};

/// More than the default `retention.ms`.
const EIGHT_DAYS_MS: i64 = 8 * 24 * 3_600_000;
/// Brokers reject records that are more than an hour ahead of their clock.
const HALF_HOUR_MS: i64 = 1_800_000;

impl Operator<'_> {
    pub(super) async fn clock_ahead(&self) {
        self.node.machine.wall_clock_skew_ms.set(EIGHT_DAYS_MS);
        random::pause(1500..3000).await;
        self.node.machine.wall_clock_skew_ms.set(0);
    }

    /// The coordinator's clock steps back while an abandoned transaction is open.
    pub(super) async fn clock_back(&self) {
        let log = self.workload.create_private_topic(PROBE).await;
        let coordinator = self.workload.abandon_transaction(&log).await;
        let skew = &self.cluster.node(coordinator).machine.wall_clock_skew_ms;
        skew.set(-HALF_HOUR_MS);
        within(3 * ABANDONED_TIMEOUT, "a transaction does not time out", async || {
            let fetched = self.fetch(&log, 0).await?;
            ensure!(fetched.records.iter().any(|record| record.is_aborted), "{log}");
            Ok(())
        })
        .await;
        skew.set(0);
        self.workload.delete_private_topic(&log).await;
    }

    /// Records expire while one node is down or has a wrong clock. Younger records stay.
    pub(super) async fn retention(&self) {
        let log = self.workload.create_private_topic(EXPIRING).await;
        self.workload.produce(&log, 1).await;
        let skew_ms = random::pick(&[0, HALF_HOUR_MS, -HALF_HOUR_MS]);
        self.node.machine.wall_clock_skew_ms.set(skew_ms);
        let down = if skew_ms == 0 { Some(self.node.stop(Stop::Kill).await) } else { None };
        let end = log.last_offset().map_or(0, |last| last + 1);
        eventually("expired records stay", async || {
            ensure!(self.fetch(&log, end).await?.log_start == end, "{log}");
            Ok(())
        })
        .await;
        let expiry = Instant::now() + EXPIRING_RETENTION;
        self.workload.produce(&log, 1).await;
        drop(down);
        sleep(EXPIRING_RETENTION / 2).await;
        let last = log.last_offset().unwrap_or(0);
        if let Ok(fetched) = self.fetch(&log, last + 1).await {
            let is_kept = fetched.log_start <= end || Instant::now() >= expiry;
            assert!(is_kept, "a committed record is lost: {log} expires early");
        }
        self.node.machine.wall_clock_skew_ms.set(0);
        await_health(self.cluster).await;
        self.workload.delete_private_topic(&log).await;
    }

    async fn fetch(&self, log: &LogModel, offset: i64) -> Outcome<Fetched> {
        let image = self.cluster.metadata.image();
        let partition = image.topics().partition(log.topic_id, log.index).ok_or("no topic")?;
        let (leader, epoch) = (partition.leader.ok_or("no leader")?, partition.leader_epoch);
        Client::new(self.cluster).fetch(leader, (log.topic_id, log.index), epoch, offset).await
    }
}
