//! A consumer that reads its partitions again and again.

use anyhow::{Context, Result, ensure};
use protocol_compat::ErrorCode;

use super::background::Actor;
use crate::wire::batch::Record;
use crate::wire::requests::{committed_of, fetch_request};
use crate::wire::router::{ResponseError, Router};

/// The timestamp with which ListOffsets returns the log start offset.
const EARLIEST: i64 = -2;

/// The log start offset of a partition, and the records that a read_committed consumer gets.
///
/// This does not ask for the latest offset, which a new leader withholds while its ISR is too small.
pub(super) fn read(router: &Router, topic: &str, partition: i32) -> Result<(i64, Vec<Record>)> {
    let mut client = router.leader(topic, partition)?;
    let start = client.try_offset(topic, partition, EARLIEST)?;
    let (mut position, mut all) = (start, Vec::new());
    loop {
        let request = fetch_request(topic, partition, position).with_isolation_level(1);
        let data = client.try_fetch(12, &request)?;
        let (next, records) = committed_of(&data, position);
        all.extend(records);
        if next >= data.last_stable_offset {
            return Ok((start, all));
        }
        ensure!(next > position, "Fetch makes no progress at offset {position}");
        position = next;
    }
}

/// Reads one whole partition in each step, and stays with a partition until that succeeds.
#[derive(Clone)]
pub(super) struct Consumer {
    /// Each partition, and the records that it has served.
    partitions: Vec<(&'static str, i32, Vec<Record>)>,
}

impl Consumer {
    pub(super) fn new(partitions: &[(&'static str, i32)]) -> Self {
        let partitions = partitions.iter().map(|(topic, index)| (*topic, *index, Vec::new()));
        Self { partitions: partitions.collect() }
    }
}

impl Actor for Consumer {
    fn step(&mut self, router: &Router) -> Result<()> {
        let (topic, index, seen) = &mut self.partitions[0];
        let name = || format!("{topic}-{index}");
        let (_, records) = read(router, topic, *index).with_context(name)?;
        ensure!(records.iter().zip(&*seen).all(|(new, old)| new == old), "{} changed", name());
        if records.len() < seen.len() {
            // The high watermark of a new leader may lag. A consumer waits for it.
            let lag = format!("{} serves {} of {} records", name(), records.len(), seen.len());
            return Err(ResponseError::new("Fetch", ErrorCode::OffsetNotAvailable)).context(lag);
        }
        *seen = records;
        self.partitions.rotate_left(1);
        Ok(())
    }
}
