//! Many consumer groups at the tail of one topic.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, ensure};
use integration::wire::Client;
use integration::wire::batch::{Batch, Record, now_ms};
use integration::wire::requests::{text, topic_name};
use integration::wire::router::success;
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::{GroupId, OffsetCommitRequest};

use super::clients::Consumer;
use super::{Entrant, Measures};
use crate::bench::limits::quantile_ms;

pub(super) const TOPIC: &str = "groups";
pub(super) const GROUPS: u32 = 50;
pub(super) const PARTITIONS: i32 = 6;
const BATCHES: u32 = 300;
const BATCH_RECORDS: u32 = 10;
const INTERVAL: Duration = Duration::from_millis(10);
/// Each group commits once in the three seconds of a window.
const BATCHES_PER_COMMIT: u32 = BATCHES / GROUPS;
/// Time for the consumers to send their first Fetch.
const LEAD: Duration = Duration::from_millis(100);

/// Batch `number` goes to its partition in turn, and is due `number` intervals after the start.
fn number_of(partition: usize, records_before: i64) -> Result<u32> {
    let round = u32::try_from(records_before)? / BATCH_RECORDS;
    Ok(round * PARTITIONS.unsigned_abs() + u32::try_from(partition)?)
}

fn sleep_until(time: Instant) {
    thread::sleep(time.saturating_duration_since(Instant::now()));
}

fn produce(mut client: Client, start: Instant) -> Result<()> {
    let record = Record::value(&"x".repeat(100)).at(now_ms());
    let batch = Batch::of(vec![record; BATCH_RECORDS as usize]).bytes();
    for (number, partition) in (0..BATCHES).zip((0..PARTITIONS).cycle()) {
        sleep_until(start + INTERVAL * number);
        success("Produce", client.try_produce(9, TOPIC, partition, -1, batch.clone())?.error_code)?;
    }
    Ok(())
}

fn commit(mut client: Client, start: Instant) -> Result<()> {
    let partition = |index| OffsetCommitRequestPartition::default().with_partition_index(index);
    let topic = OffsetCommitRequestTopic::default()
        .with_name(topic_name(TOPIC))
        .with_partitions((0..PARTITIONS).map(partition).collect());
    let mut request = OffsetCommitRequest::default().with_topics(vec![topic]);
    for number in 0..GROUPS {
        sleep_until(start + INTERVAL * number * BATCHES_PER_COMMIT + INTERVAL / 2);
        request.group_id = GroupId(text(&format!("{TOPIC}-{number}")));
        let mut parts =
            client.try_call(8, &request)?.topics.into_iter().flat_map(|it| it.partitions);
        parts.try_for_each(|part| success("OffsetCommit", part.error_code))?;
    }
    Ok(())
}

/// Returns the time from when each batch was due until this consumer had it.
fn consume(mut consumer: Consumer, start: Instant) -> Result<Vec<Duration>> {
    let (first, mut delays) = (consumer.offsets().to_vec(), Vec::new());
    while delays.len() < BATCHES as usize {
        let before = consumer.offsets().to_vec();
        consumer.poll()?;
        let now = start.elapsed();
        ensure!(now < INTERVAL * BATCHES + Duration::from_secs(60), "records are missing");
        for (partition, (from, to)) in before.iter().zip(consumer.offsets()).enumerate() {
            for offset in (*from..*to).step_by(BATCH_RECORDS as usize) {
                let due = INTERVAL * number_of(partition, offset - first[partition])?;
                delays.push(now.saturating_sub(due));
            }
        }
    }
    Ok(delays)
}

pub(super) fn window(entrant: &Entrant) -> Result<Measures> {
    let (bootstrap, broker) = (entrant.bootstrap(), &entrant.brokers[0]);
    let consumers = (0..GROUPS).map(|_| Consumer::at_end(&bootstrap, TOPIC, PARTITIONS));
    let consumers = consumers.collect::<Result<Vec<_>>>()?;
    let (producer, committer) = (Client::connect(&bootstrap)?, Client::connect(&bootstrap)?);
    let (start, cpu) = (Instant::now() + LEAD, broker.cpu_seconds()?);
    let delays = thread::scope(|scope| {
        let mut threads = vec![scope.spawn(move || commit(committer, start).map(|()| Vec::new()))];
        threads.extend(consumers.into_iter().map(|it| scope.spawn(move || consume(it, start))));
        produce(producer, start)?;
        let joined =
            threads.into_iter().map(|it| it.join().map_err(|_| anyhow!("a client panicked"))?);
        joined.collect::<Result<Vec<_>>>()
    })?;
    let (cpu, delays) = ((broker.cpu_seconds()? - cpu).max(0.01), delays.concat());
    Ok(vec![
        ("deliveries", f64::from(GROUPS * BATCHES) / cpu),
        ("delivery-p50", quantile_ms(delays.clone(), 500)),
        ("delivery-p99", quantile_ms(delays, 990)),
    ])
}
