//! The checks of a migration whose topics are tiered.

use anyhow::{Result, ensure};

use super::clients::TOPIC;
use super::{IDEMPOTENT, PACE};
use crate::chaos::killcluster::PARTITIONS;
use crate::harness::eventually;
use crate::wire::batch::Record;
use crate::wire::requests::{committed_of, fetch_request, list_offsets_request};
use crate::wire::router::{Router, success};

const EARLIEST_LOCAL: i64 = -4;

/// The committed records that leaders have served so far.
pub(super) struct Tiers(Vec<(&'static str, i32, Vec<Record>)>);

impl Tiers {
    pub(super) fn new() -> Self {
        let partitions = |topic| (0..PARTITIONS).map(move |index| (topic, index, Vec::new()));
        Self([TOPIC, IDEMPOTENT].into_iter().flat_map(partitions).collect())
    }

    /// Waits until the leaders have uploaded and locally deleted all that they have now.
    pub(super) fn await_only_remote(&self, router: &Router) -> Result<()> {
        let offset = |topic, index, query| {
            let request = list_offsets_request(topic, index, query);
            let response = router.leader(topic, index)?.try_call(9, &request)?;
            let found = &response.topics[0].partitions[0];
            success("ListOffsets", found.error_code).map(|()| found.offset)
        };
        let ends = self.0.iter().map(|it| paced(|| offset(it.0, it.1, -1)));
        for (&(topic, index, _), end) in self.0.iter().zip(ends.collect::<Result<Vec<_>>>()?) {
            paced(|| {
                let start = offset(topic, index, EARLIEST_LOCAL)?;
                ensure!(start > end, "{topic}-{index} is local from {start}, not above {end}");
                Ok(())
            })?;
        }
        Ok(())
    }

    /// Each leader must upload a segment, and then serve from the store what earlier leaders served.
    pub(super) fn check(&mut self, router: &Router) -> Result<()> {
        self.await_only_remote(router)?;
        for (topic, index, earlier) in &mut self.0 {
            let now = read(router, topic, *index)?;
            let differs = earlier.iter().zip(&now).find(|(earlier, now)| earlier != now);
            ensure!(
                differs.is_none() && now.len() > earlier.len(),
                "{topic}-{index} had {} records and has {}: {differs:?}",
                earlier.len(),
                now.len()
            );
            *earlier = now;
        }
        Ok(())
    }
}

/// The committed records from offset 0 to the current last stable offset.
fn read(router: &Router, topic: &str, index: i32) -> Result<Vec<Record>> {
    let (mut position, mut end, mut all) = (0, i64::MAX, Vec::new());
    paced(|| {
        let mut leader = router.leader(topic, index)?;
        while position < end {
            let request = fetch_request(topic, index, position).with_max_wait_ms(5_000);
            let data = leader.try_fetch(12, &request.with_isolation_level(1))?;
            let (next, records) = committed_of(&data, position);
            ensure!(next > position, "{topic}-{index} has no batch at {position}");
            (position, end) = (next, end.min(data.last_stable_offset));
            all.extend(records);
        }
        Ok(())
    })?;
    Ok(all)
}

/// Each attempt costs a JVM several connections.
#[track_caller]
fn paced<T>(mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    eventually(|| attempt().inspect_err(|_| std::thread::sleep(PACE)))
}
