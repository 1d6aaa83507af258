//! Everything that clients can observe of the state that `workload` leaves, as named facts.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, ensure};
use integration::harness::eventually;
use integration::wire::batch::read;
use integration::wire::requests::{fetch_request, text, topic_name};
use integration::wire::router::{Router, success};
use kafka_protocol::messages::describe_producers_request::TopicRequest;
use kafka_protocol::messages::offset_for_leader_epoch_request::{
    OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use kafka_protocol::messages::{
    DescribeProducersRequest, DescribeTransactionsRequest, OffsetForLeaderEpochRequest,
};
use protocol_compat::codec::share_state::{
    ReadShareGroupStateSummaryRequest, ReadSummary, ReadSummaryPartition,
};

use super::support::utf8;
use super::workload::{COMPACTED, EVENTS, ROUNDS, share_key};

/// Facts by name.
pub(crate) type State = BTreeMap<String, Vec<String>>;

type Probe = fn(&Router) -> Result<Vec<String>>;

const PROBES: [(&str, Probe); 12] = [
    ("topics", topics),
    ("log start and end", bounds),
    ("records", |router| records(router, false)),
    ("committed records", |router| records(router, true)),
    ("offset lookups", offset_lookups),
    ("timestamp lookups", timestamp_lookups),
    ("leader epochs", leader_epochs),
    ("producers", producers),
    ("compacted keys", compacted_keys),
    ("group offsets", group_offsets),
    ("transactions", transactions),
    ("share partitions", share_partitions),
];

pub(crate) fn observe(router: &Router) -> Result<State> {
    let fact = |(name, probe): (&str, Probe)| Ok((name.to_owned(), eventually(|| probe(router))?));
    PROBES.into_iter().map(fact).collect()
}

/// Probes each fact once. A wrong fact is an error; the facts that are unavailable are returned.
pub(crate) fn compare(router: &Router, expected: &State) -> Result<Vec<String>> {
    let mut unavailable = Vec::new();
    for (name, probe) in PROBES {
        match (probe(router), &expected[name]) {
            (Ok(found), expected) => ensure!(
                found == *expected,
                "wrong {name}: first missing {:?}, first unexpected {:?}",
                expected.iter().find(|line| !found.contains(line)),
                found.iter().find(|line| !expected.contains(line)),
            ),
            (Err(error), _) => unavailable.push(format!("{name}: {error:#}")),
        }
    }
    Ok(unavailable)
}

fn topics(router: &Router) -> Result<Vec<String>> {
    let mut lines = Vec::new();
    for topic in router.metadata()?.topics {
        let name = topic.name.unwrap_or_default().0;
        lines.push(format!("{name} {} {}", topic.topic_id, topic.partitions.len()));
    }
    lines.sort();
    Ok(lines)
}

fn bounds(router: &Router) -> Result<Vec<String>> {
    let of = |topic| {
        let mut leader = router.leader(topic, 0)?;
        Ok(format!(
            "{topic} {}..{}",
            leader.try_offset(topic, 0, -2)?,
            leader.try_offset(topic, 0, -1)?
        ))
    };
    [EVENTS, COMPACTED].into_iter().map(of).collect()
}

fn records(router: &Router, read_committed: bool) -> Result<Vec<String>> {
    let (_, records) = router.leader(EVENTS, 0)?.try_read(EVENTS, 0, read_committed)?;
    Ok(records
        .iter()
        .map(|it| format!("{} {} {}", it.offset, it.timestamp, utf8(it.value.as_deref())))
        .collect())
}

/// The offset and leader epoch of the first batch that a Fetch at each offset returns.
fn first_batches(router: &Router) -> Result<Vec<(i64, i32)>> {
    let mut leader = router.leader(EVENTS, 0)?;
    let offsets = leader.try_offset(EVENTS, 0, -2)?..leader.try_offset(EVENTS, 0, -1)?;
    let first = |offset| {
        let data = leader.try_fetch(12, &fetch_request(EVENTS, 0, offset).with_max_bytes(1))?;
        let (headers, _) = read(&data.records.unwrap_or_default());
        headers.first().map(|it| (it.base_offset, it.leader_epoch)).context("an empty response")
    };
    offsets.map(first).collect()
}

fn offset_lookups(router: &Router) -> Result<Vec<String>> {
    Ok(first_batches(router)?
        .iter()
        .map(|(offset, epoch)| format!("{offset} in epoch {epoch}"))
        .collect())
}

fn timestamp_lookups(router: &Router) -> Result<Vec<String>> {
    const MAX_TIMESTAMP: i64 = -3;
    let mut leader = router.leader(EVENTS, 0)?;
    let (_, records) = leader.try_read(EVENTS, 0, false)?;
    let times = records.iter().map(|record| record.timestamp).chain([0, MAX_TIMESTAMP]);
    times.map(|time| Ok(format!("{time} at {}", leader.try_offset(EVENTS, 0, time)?))).collect()
}

fn leader_epochs(router: &Router) -> Result<Vec<String>> {
    let epochs: BTreeSet<_> = first_batches(router)?.into_iter().map(|(_, epoch)| epoch).collect();
    let mut leader = router.leader(EVENTS, 0)?;
    let end = |epoch| {
        let topic = OffsetForLeaderTopic::default()
            .with_topic(topic_name(EVENTS))
            .with_partitions(vec![OffsetForLeaderPartition::default().with_leader_epoch(epoch)]);
        let request = OffsetForLeaderEpochRequest::default().with_topics(vec![topic]);
        let found = leader.try_call(4, &request)?.topics.remove(0).partitions.remove(0);
        success("OffsetForLeaderEpoch", found.error_code)?;
        Ok(format!("{} ends at {}", found.leader_epoch, found.end_offset))
    };
    epochs.into_iter().map(end).collect()
}

fn producers(router: &Router) -> Result<Vec<String>> {
    let topic =
        TopicRequest::default().with_name(topic_name(EVENTS)).with_partition_indexes(vec![0]);
    let request = DescribeProducersRequest::default().with_topics(vec![topic]);
    let mut found =
        router.leader(EVENTS, 0)?.try_call(0, &request)?.topics.remove(0).partitions.remove(0);
    success("DescribeProducers", found.error_code)?;
    found.active_producers.sort_by_key(|it| it.producer_id);
    Ok(found.active_producers.iter().map(|it| format!("{it:?}")).collect())
}

/// The newest record of each key, which does not depend on the progress of the cleaner.
fn compacted_keys(router: &Router) -> Result<Vec<String>> {
    let (_, records) = router.leader(COMPACTED, 0)?.try_read(COMPACTED, 0, false)?;
    let newest: BTreeMap<_, _> = records.iter().map(|it| (utf8(it.key.as_deref()), it)).collect();
    Ok(newest
        .iter()
        .map(|(key, it)| format!("{} {key}={}", it.offset, utf8(it.value.as_deref())))
        .collect())
}

fn group_offsets(router: &Router) -> Result<Vec<String>> {
    let groups = (0..ROUNDS).map(|round| format!("group-{round}"));
    groups.map(|group| Ok(format!("{group} {:?}", router.committed(&group)?))).collect()
}

fn transactions(router: &Router) -> Result<Vec<String>> {
    const TRANSACTIONAL_ID_NOT_FOUND: i16 = 105;
    let ids = (0..ROUNDS).map(|round| text(&format!("txn-{round}")).into());
    let request = DescribeTransactionsRequest::default().with_transactional_ids(ids.collect());
    let mut lines = Vec::new();
    for it in router.coordinator(1, "txn-0")?.try_call(0, &request)?.transaction_states {
        if it.error_code != TRANSACTIONAL_ID_NOT_FOUND {
            success("DescribeTransactions", it.error_code)?;
            lines.push(format!(
                "{} {} {}",
                it.producer_id.0, it.producer_epoch, it.transaction_state
            ));
        }
    }
    Ok(lines)
}

fn share_partitions(router: &Router) -> Result<Vec<String>> {
    let topic_id = router.any()?.try_metadata(12, &[EVENTS])?.topics[0].topic_id;
    let mut coordinator = router.coordinator(2, &share_key(0, topic_id))?;
    let start = |round| {
        let partitions = vec![ReadSummaryPartition { partition: 0, leader_epoch: 0 }];
        let request = ReadShareGroupStateSummaryRequest {
            group_id: text(&format!("share-{round}")),
            topics: vec![ReadSummary { topic_id, partitions }],
        };
        let found = coordinator.try_call(1, &request)?.results.remove(0).partitions.remove(0);
        success("ReadShareGroupStateSummary", found.error_code)?;
        Ok(format!("share-{round} {}", found.start_offset))
    };
    (0..ROUNDS).map(start).collect()
}
