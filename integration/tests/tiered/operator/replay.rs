//! What a replay downloads when its partitions need far more memory than the broker has.

use std::collections::VecDeque;

use anyhow::{Context, Result, ensure};
use integration::harness::eventually;
use integration::harness::s3::{self, S3Server};
use integration::wire::batch::{self, Batch, Record};
use integration::wire::requests::{fetch_request, list_offsets_request};
use integration::wire::router::success;
use integration::wire::{Client, await_leaders, create_named};

use super::Node;
use crate::tiered::tiers::EARLIEST_LOCAL;

const TOPIC: &str = "replayed";
const PARTITIONS: i32 = 40;
/// The remote records of each partition, one to a batch.
const RECORDS: i64 = 10;

fn value(partition: i32, offset: i64) -> String {
    format!("{partition:05}{offset:05}").repeat(7_000)
}

/// Reads the remote records, and returns their bytes. As in a fetch session, the partitions that
/// returned records move to the end of the request.
fn replay(client: &mut Client, max_bytes: i32) -> Result<f64> {
    let mut positions = VecDeque::from_iter((0..PARTITIONS).map(|partition| (partition, 0)));
    let mut served = 0_u32;
    while !positions.is_empty() {
        let mut request = fetch_request(TOPIC, 0, 0).with_max_bytes(max_bytes);
        let asked = positions.iter().map(|(partition, offset)| {
            fetch_request(TOPIC, *partition, *offset).topics.remove(0).partitions.remove(0)
        });
        request.topics[0].partitions = asked.collect();
        for found in &client.try_call(12, &request)?.responses[0].partitions {
            success("Fetch", found.error_code)?;
            let Some(bytes) = found.records.as_ref().filter(|it| !it.is_empty()) else { continue };
            let at = positions.iter().position(|it| it.0 == found.partition_index);
            let (partition, mut offset) =
                at.and_then(|at| positions.remove(at)).context("asked")?;
            for record in batch::read(bytes).1 {
                let expected = value(partition, offset).into_bytes();
                served += u32::try_from(expected.len())?;
                ensure!(record.offset == offset && record.value == Some(expected));
                offset += 1;
            }
            positions.extend(Some((partition, offset)).filter(|_| offset < RECORDS));
        }
    }
    Ok(served.into())
}

#[test]
fn a_replay_of_many_partitions_downloads_each_record_about_once() -> Result<()> {
    let server = S3Server::start();
    let mut node = Node::configured(&s3::settings(&server.address()));
    node.broker.set("kelda.memory.bytes", "134217728");
    node.broker.set("kelda.remote.cache.bytes", "0");
    let mut client = node.start();
    let configs = [
        ("remote.storage.enable", "true"),
        ("internal.segment.bytes", "720000"),
        ("local.retention.bytes", "1"),
        ("retention.ms", "-1"),
    ];
    create_named(&mut client, TOPIC, PARTITIONS, &configs);
    await_leaders(&mut client, TOPIC, PARTITIONS);
    for (partition, offset) in (0..PARTITIONS).flat_map(|it| (0..=RECORDS).map(move |at| (it, at)))
    {
        let batch = Batch::of(vec![Record::value(&value(partition, offset))]).bytes();
        success("Produce", client.produce(TOPIC, partition, batch).error_code)?;
    }
    for partition in 0..PARTITIONS {
        eventually(|| {
            let found =
                client.try_call(10, &list_offsets_request(TOPIC, partition, EARLIEST_LOCAL))?;
            ensure!(found.topics[0].partitions[0].offset >= RECORDS, "{found:?}");
            Ok(())
        })?;
    }
    let downloaded = || {
        let series = "kelda_remote_storage_bytes_total{kind=\"get\"}";
        node.scrape()?.value(series).context(series)
    };
    for max_bytes in [50 << 20, 300_000] {
        let before = downloaded()?;
        let served = replay(&mut client, max_bytes)?;
        let ratio = (downloaded()? - before) / served;
        assert!((0.5..=1.3).contains(&ratio), "{ratio} with responses of {max_bytes} bytes");
    }
    Ok(())
}
