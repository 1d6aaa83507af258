//! Producers, consumers and followers as parties.

use std::io::Read;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Result, ensure};
use bytes::BytesMut;
use kafka_protocol::messages::{FetchRequest, ProduceRequest};
use kafka_protocol::protocol::Request;

use super::rig::{MARK, PARTY_TOPIC, Rig};
use super::{Cell, Needs, Party, batch_of, cell};
use crate::wire::batch::{Batch, Record, now_ms};
use crate::wire::requests::{fetch_request, produce_request};
use crate::wire::{Client, frame};

/// A slow client transfers a tenth of 1 MB in each step.
const STEP: Duration = Duration::from_millis(100);
const STEP_BYTES: usize = 100_000;
const POLLED_PARTITIONS: i32 = 300;

const fn producer(name: &'static str, threads: usize, act: fn(&Party<'_>) -> Result<()>) -> Cell {
    Cell { prepare: |rig| rig.create(1, &[]), ..cell(name, threads, act) }
}

const fn consumer(name: &'static str, threads: usize, act: fn(&Party<'_>) -> Result<()>) -> Cell {
    Cell { prepare: fill_first_partition, ..cell(name, threads, act) }
}

/// Producers write a backlog to a partition whose follower gets `rate` bytes a second.
const fn follower(name: &'static str, rate: usize, act: fn(&Party<'_>) -> Result<()>) -> Cell {
    Cell { needs: Needs::Follower(rate), is_busy: true, ..producer(name, 8, act) }
}

pub(super) const CELLS: &[Cell] = &[
    producer("producer/slow", 16, upload_slowly),
    producer("producer/stalled", 1, |party| {
        let begun = |at| {
            begin(party, &party.rig.address, 4_000_000, if at < 140 { 3_000 } else { 300_000 })
        };
        party.keep((0..200).map(begun).collect::<Vec<_>>())
    }),
    Cell { is_busy: true, ..producer("producer/huge", 4, |party| write(party, 18_000_000, 1)) },
    Cell { is_busy: true, ..producer("producer/numerous", 200, |party| write(party, 200_000, 10)) },
    Cell {
        is_busy: true,
        ..producer("producer/vanished", 8, |party| {
            party.repeat(STEP, || begin(party, &party.rig.address, 2_000_000, 1_000_000))
        })
    },
    producer("producer/anonymous", 1, |party| {
        party.keep(
            (0..900).map(|_| begin(party, &party.rig.secured, 32_000, 30_000)).collect::<Vec<_>>(),
        )
    }),
    consumer("consumer/slow", 16, download_slowly),
    consumer("consumer/stalled", 1, |party| {
        let ask = |_| {
            let mut client = party.connect(&party.rig.address)?;
            (0..4).try_for_each(|_| client.send(12, &backlog()).map(drop)).map(|()| client)
        };
        party.keep((0..100).map(ask).collect::<Vec<_>>())
    }),
    Cell {
        is_busy: true,
        ..consumer("consumer/huge", 4, |party| {
            let request = poll(30_000, 0);
            party.repeat(STEP, || party.connect(&party.rig.address)?.try_call(12, &request))
        })
    },
    Cell {
        is_busy: true,
        ..consumer("consumer/numerous", 250, |party| {
            party
                .connect(&party.rig.address)?
                .try_call(12, &poll(POLLED_PARTITIONS, 3_000))
                .map(drop)
        })
    },
    consumer("consumer/vanished", 8, |party| {
        let request = poll(POLLED_PARTITIONS, i32::MAX);
        party.repeat(STEP, || party.connect(&party.rig.address)?.send(12, &request))
    }),
    follower("follower/slow", 200_000, |party| write(party, 900_000, 1)),
    follower("follower/stalled", 10, |party| write(party, 900_000, 1)),
    follower("follower/huge", 4_000_000, |party| write(party, 18_000_000, 20)),
    follower("follower/vanished", 0, |party| write(party, 900_000, 1)),
];

fn encode<R: Request>(version: i16, request: &R) -> Result<Vec<u8>> {
    let mut body = BytesMut::new();
    request.encode(&mut body, version)?;
    Ok(frame(R::KEY, version, R::header_version(version), 1, &body)?.to_vec())
}

/// Sends the first bytes of a Produce request.
fn begin(party: &Party<'_>, address: &str, declared: i32, sent: usize) -> Result<Client> {
    let mut client = party.connect(address)?;
    client.send_bytes(&[&declared.to_be_bytes()[..], &vec![0; sent]].concat())?;
    Ok(client)
}

/// Writes with `acks=all` and a short timeout, with a pause of so many steps.
fn write(party: &Party<'_>, size: usize, steps: u32) -> Result<()> {
    let batch = Batch::of(vec![Record::value(&MARK.repeat(size / MARK.len())).at(now_ms())]);
    let request =
        encode(9, &produce_request(PARTY_TOPIC, 0, -1, batch.bytes()).with_timeout_ms(100))?;
    let mut client = party.connect(&party.rig.address)?;
    let mut failure = Ok(());
    party.repeat(STEP * steps, || {
        if failure.is_ok() {
            failure = client.send_bytes(&request).and_then(|()| client.read_frame().map(drop));
        }
        Ok(())
    })?;
    failure
}

fn upload_slowly(party: &Party<'_>) -> Result<()> {
    let request = encode(9, &produce_request(PARTY_TOPIC, 0, -1, batch_of(10_000_000)))?;
    let mut client = party.connect(&party.rig.address)?;
    for part in request.chunks(STEP_BYTES) {
        client.send_bytes(part)?;
        sleep(STEP);
    }
    let response = client.receive::<ProduceRequest>(9, 1)?;
    ensure!(response.responses[0].partition_responses[0].error_code == 0, "{response:?}");
    Ok(())
}

fn fill_first_partition(rig: &Rig) -> Result<()> {
    rig.create(POLLED_PARTITIONS + 1, &[])?;
    let (mut client, batch) = (Client::connect(&rig.address)?, batch_of(1_000_000));
    (0..8).try_for_each(|_| client.try_produce(9, PARTY_TOPIC, 0, -1, batch.clone()).map(drop))
}

/// Asks for all 8 MB of the first partition.
fn backlog() -> FetchRequest {
    let mut request = fetch_request(PARTY_TOPIC, 0, 0);
    request.topics[0].partitions[0].partition_max_bytes = 10_000_000;
    request
}

/// Asks for partitions without records.
fn poll(partitions: i32, max_wait_ms: i32) -> FetchRequest {
    let mut request = fetch_request(PARTY_TOPIC, 1, 0).with_max_wait_ms(max_wait_ms);
    let first = request.topics[0].partitions[0].clone();
    request.topics[0].partitions =
        (1..=partitions).map(|at| first.clone().with_partition(at)).collect();
    request
}

fn download_slowly(party: &Party<'_>) -> Result<()> {
    let mut client = party.connect(&party.rig.address)?;
    client.send(12, &backlog())?;
    let (mut stream, mut length) = (client.into_stream(), [0; 4]);
    stream.read_exact(&mut length)?;
    let mut response = vec![0; usize::try_from(i32::from_be_bytes(length))?];
    ensure!(response.len() > 1_000_000, "the response has no records");
    for part in response.chunks_mut(STEP_BYTES) {
        stream.read_exact(part)?;
        sleep(STEP);
    }
    Ok(())
}
