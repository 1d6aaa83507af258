//! How far the applications have got, according to the brokers.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use kafka_protocol::messages::{GroupId, OffsetFetchRequest};

use super::topics::{COPIES, COUNTS, LINES, PAYMENTS, PIPELINE_GROUP, STREAMS_GROUP, Topic};
use crate::wire::Client;
use crate::wire::requests::{committed_of, fetch_request, text};
use crate::wire::router::{Router, success};

const LATEST: i64 = -1;
const EARLIEST: i64 = -2;

/// The log end offset of each input partition that an application consumes.
pub(super) struct InputEnds(Vec<(&'static str, &'static str, i32, i64)>);

impl InputEnds {
    pub(super) fn read(router: &Router) -> Result<Self> {
        let mut ends = Vec::new();
        for (group, Topic { name, partitions }) in
            [(STREAMS_GROUP, LINES), (PIPELINE_GROUP, PAYMENTS)]
        {
            for index in 0..partitions {
                let end = router.leader(name, index)?.try_offset(name, index, LATEST)?;
                ends.push((group, name, index, end));
            }
        }
        Ok(Self(ends))
    }

    /// Succeeds if the applications have committed offsets beyond these ends.
    pub(super) fn ensure_passed(&self, router: &Router) -> Result<()> {
        self.0.iter().try_for_each(|&(group, topic, index, end)| {
            let offset = committed(router, group)?.remove(&(topic.to_owned(), index));
            ensure!(
                offset > Some(end),
                "{group} is at {offset:?} of {topic}-{index}, not past {end}"
            );
            Ok(())
        })
    }
}

/// Succeeds if the applications have processed all input, and their transactions are complete.
///
/// The topics are checked in the direction of the data, so none can grow after its check.
pub(super) fn ensure_caught_up(router: &Router) -> Result<()> {
    let names = router.metadata()?.topics.into_iter().filter_map(|topic| topic.name);
    let repartition = names.map(|name| name.to_string()).find(|it| it.ends_with("-repartition"));
    let repartition = repartition.context("there is no repartition topic")?;
    for (group, topic, partitions) in [
        (PIPELINE_GROUP, PAYMENTS.name, PAYMENTS.partitions),
        (STREAMS_GROUP, LINES.name, LINES.partitions),
        (STREAMS_GROUP, &repartition, LINES.partitions),
    ] {
        let mut offsets = committed(router, group)?;
        for index in 0..partitions {
            let mut leader = router.leader(topic, index)?;
            let start = leader.try_offset(topic, index, EARLIEST)?;
            let offset = offsets.remove(&(topic.to_owned(), index)).unwrap_or(start);
            ensure_consumed(&mut leader, (topic, index), offset.max(start))?;
        }
    }
    for Topic { name, partitions } in COPIES.into_iter().chain([COUNTS]) {
        for index in 0..partitions {
            let mut leader = router.leader(name, index)?;
            let end = leader.try_offset(name, index, LATEST)?;
            ensure_consumed(&mut leader, (name, index), end)?;
        }
    }
    Ok(())
}

/// Succeeds if a partition has no open transaction, and no committed record from `position` on.
fn ensure_consumed(leader: &mut Client, (topic, index): (&str, i32), position: i64) -> Result<()> {
    let mut position = position.min(leader.try_offset(topic, index, LATEST)?);
    loop {
        let request = fetch_request(topic, index, position).with_isolation_level(1);
        let data = leader.try_fetch(12, &request)?;
        let (stable, end) = (data.last_stable_offset, data.high_watermark);
        ensure!(stable == end, "{topic}-{index} has an open transaction at offset {stable}");
        if position >= end {
            return Ok(());
        }
        let (next, records) = committed_of(&data, position);
        ensure!(
            records.is_empty() && next > position,
            "{topic}-{index} is consumed up to offset {position} of {end}"
        );
        position = next;
    }
}

fn committed(router: &Router, group: &str) -> Result<BTreeMap<(String, i32), i64>> {
    let request =
        OffsetFetchRequest::default().with_group_id(GroupId(text(group))).with_topics(None);
    let response = router.coordinator(0, group)?.try_call(7, &request)?;
    success("OffsetFetch", response.error_code)?;
    let mut offsets = BTreeMap::new();
    for topic in response.topics {
        for partition in topic.partitions {
            success("OffsetFetch", partition.error_code)?;
            let key = (topic.name.to_string(), partition.partition_index);
            offsets.insert(key, partition.committed_offset);
        }
    }
    Ok(offsets)
}
