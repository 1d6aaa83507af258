//! Produce throughput with and without schema id validation.

use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, ensure};
use integration::harness::eventually;
use integration::harness::registry::Registry;
use integration::wire::batch::{Batch, Record, now_ms};
use integration::wire::create_topic_with;
use integration::wire::requests::produce_request;
use integration::wire::router::success;
use kafka_protocol::messages::ProduceRequest;
use protocol_compat::compression::{Codec, compress};
use serde_json::json;

use super::{Scale, cpu_seconds};
use crate::figures::Recorder;

const BATCH_BYTES: usize = 64_000;
const IN_FLIGHT: usize = 16;
const ROUND: Duration = Duration::from_secs(1);
const VERSION: i16 = 9;
const INVALID_RECORD: i16 = 87;

/// Values of `size` bytes that start with a schema id. Half of each value is random.
fn batch(id: i32, size: usize, codec: Codec) -> Result<Vec<u8>> {
    let mut random = fastrand::Rng::with_seed(1);
    let record = |_| {
        let mut value = [&[0][..], &id.to_be_bytes()].concat();
        value.extend(
            (5..size).map(|at| if at % 32 < 16 { b'a' + (at % 16) as u8 } else { random.u8(..) }),
        );
        Record { value: Some(value), timestamp: now_ms(), ..Record::default() }
    };
    let mut batch = Batch::of((0..BATCH_BYTES / size).map(record).collect());
    batch.payload = Some(compress(codec.into(), &batch.records_bytes())?);
    batch.attributes = codec as i16;
    Ok(batch.bytes())
}

/// One round on a new topic: MB of values per second, and per CPU-second.
fn round(registry: &Registry, size: usize, codec: Codec, validates: bool) -> Result<[f64; 2]> {
    let node = &registry.cluster.nodes[0];
    let mut client = node.connect();
    let config = [("confluent.value.schema.validation", &*validates.to_string())];
    let topic = create_topic_with(&mut client, "load", 1, &config);
    let id =
        registry.http(1).register(&format!("{topic}-value"), &json!({"schema": "\"bytes\""}))?;
    let (valid, invalid) = (batch(id, size, codec)?, batch(id + 1, size, codec)?);
    for (batch, expected) in [(&invalid, if validates { INVALID_RECORD } else { 0 }), (&valid, 0)] {
        eventually(|| {
            let code = client.try_produce(VERSION, &topic, 0, -1, batch.clone())?.error_code;
            ensure!(code == expected, "Produce returned error code {code} instead of {expected}");
            Ok(())
        })?;
    }
    let request = produce_request(&topic, 0, -1, valid);
    let frame =
        kelda_client::transport::frame(&request, VERSION, 0, "bench").map_err(|it| anyhow!(it))?;

    let (cpu, start) = (cpu_seconds(node)?, Instant::now());
    let (mut sent, mut acknowledged) = (0, 0);
    loop {
        if sent - acknowledged < IN_FLIGHT && start.elapsed() < ROUND {
            client.send_bytes(&frame)?;
            sent += 1;
        } else if acknowledged < sent {
            let response = client.receive::<ProduceRequest>(VERSION, 0)?;
            success("Produce", response.responses[0].partition_responses[0].error_code)?;
            acknowledged += 1;
        } else {
            break;
        }
    }
    let megabytes = (sent * BATCH_BYTES) as f64 / 1e6;
    let result =
        [megabytes / start.elapsed().as_secs_f64(), megabytes / (cpu_seconds(node)? - cpu)];

    // The deletion must not overlap the next round.
    registry.router().delete(&topic)?;
    eventually(|| {
        let mut names = std::fs::read_dir(node.data())?.flatten().map(|it| it.file_name());
        ensure!(!names.any(|it| it.to_string_lossy().starts_with(&topic)), "{topic} is on disk");
        Ok(result)
    })
}

pub(crate) fn measure(scale: Scale, recorder: &mut Recorder) -> Result<()> {
    let registry = Registry::start(1, &[("log.segment.delete.delay.ms", "0")])?;
    for size in [100, 1000] {
        for (codec, name) in [(Codec::None, "uncompressed"), (Codec::Lz4, "lz4")] {
            for number in 0..scale.rounds {
                for validates in [number % 2 == 1, number % 2 == 0] {
                    let [rate, cpu] = round(&registry, size, codec, validates)?;
                    let entrant = if validates { "on" } else { "off" };
                    recorder.note_all(
                        &format!("{name}-{size}"),
                        entrant,
                        &[("rate", rate), ("cpu", cpu)],
                    );
                }
            }
        }
    }
    recorder.save()
}
