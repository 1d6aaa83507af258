//! A proxy that imitates a managed service: old API versions without topic ids and leader epochs,
//! batches that are formed anew, and no DescribeConfigs. It can also send what no broker would.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

use anyhow::Result;
use bytes::Bytes;
use integration::harness::{Broker, wait_for};
use integration::wire::batch::{self, Batch, Record};
use integration::wire::create_named;
use kafka_protocol::messages::{
    ApiVersionsResponse, DescribeConfigsResponse, FetchResponse, MetadataResponse,
};
use kafka_protocol::protocol::{Decodable, Encodable};
use protocol_compat::ErrorCode;

use super::{LIMIT, Site, committed};

/// The newest version of some APIs. None is flexible.
const VERSIONS: [(i16, i16); 5] = [(1, 5), (2, 2), (3, 5), (10, 1), (32, 2)];

const HONEST: u8 = 0;
const HUGE_FRAME: u8 = 1;
const HUGE_COUNT: u8 = 2;
const BAD_CRC: u8 = 3;
const BAD_OFFSET: u8 = 4;
const BAD_START: u8 = 5;
/// Partition 1 gets no batch, as under a throttle.
const EMPTY_TAIL: u8 = 6;

pub(super) fn read_frame(stream: &mut TcpStream) -> Result<Vec<u8>> {
    let mut size = [0; 4];
    stream.read_exact(&mut size)?;
    let mut frame = vec![0; u32::from_be_bytes(size).try_into()?];
    stream.read_exact(&mut frame)?;
    Ok(frame)
}

pub(super) fn write_frame(stream: &mut TcpStream, frame: &[u8]) -> Result<()> {
    Ok(stream.write_all(&[&u32::try_from(frame.len())?.to_be_bytes(), frame].concat())?)
}

fn change<R: Decodable + Encodable>(
    frame: &mut Vec<u8>,
    version: i16,
    change: impl FnOnce(&mut R),
) -> Result<()> {
    let mut response = R::decode(&mut Bytes::from(frame.split_off(4)), version)?;
    change(&mut response);
    response.encode(frame, version)
}

/// One batch with all records of a response.
fn merged(batches: &[u8], mood: u8) -> Bytes {
    let records = batch::read(batches).1;
    let Some(first) = records.first().map(|it| it.offset) else { return Bytes::new() };
    let mut bytes = Batch::of(records).bytes();
    bytes[..8].copy_from_slice(&first.to_be_bytes());
    bytes[17] ^= u8::from(mood == BAD_CRC);
    // The first records are sound, so that the comparison passes.
    bytes[2] = u8::from(mood == BAD_OFFSET && first == 21);
    bytes.into()
}

fn serve(mut client: TcpStream, broker: &str, port: u16, mood: &AtomicU8) -> Result<()> {
    let mut broker = TcpStream::connect(broker)?;
    loop {
        let request = read_frame(&mut client)?;
        let [key, version] = [0, 2].map(|at| i16::from_be_bytes([request[at], request[at + 1]]));
        write_frame(&mut broker, &request)?;
        let (mut frame, mood) = (read_frame(&mut broker)?, mood.load(Ordering::Relaxed));
        match key {
            1 if mood == HUGE_FRAME => client.write_all(&i32::MAX.to_be_bytes())?,
            1 if mood == HUGE_COUNT => frame[8..12].copy_from_slice(&i32::MAX.to_be_bytes()),
            1 => change(&mut frame, version, |it: &mut FetchResponse| {
                for data in it.responses.iter_mut().flat_map(|it| &mut it.partitions) {
                    data.records = data.records.as_ref().map(|it| merged(it, mood));
                    data.records.take_if(|_| mood == EMPTY_TAIL && data.partition_index == 1);
                    data.log_start_offset += i64::from(mood == BAD_START) << 40;
                }
            })?,
            3 => change(&mut frame, version, |it: &mut MetadataResponse| {
                it.brokers[0].port = port.into()
            })?,
            18 => change(&mut frame, version, |it: &mut ApiVersionsResponse| {
                for api in &mut it.api_keys {
                    api.max_version = VERSIONS
                        .iter()
                        .find(|it| it.0 == api.api_key)
                        .map_or(api.max_version, |it| it.1);
                }
            })?,
            32 if mood != EMPTY_TAIL => {
                change(&mut frame, version, |it: &mut DescribeConfigsResponse| {
                    for result in &mut it.results {
                        (result.error_code, result.configs) =
                            (ErrorCode::TopicAuthorizationFailed.code(), Vec::new());
                    }
                })?
            }
            _ => {}
        }
        write_frame(&mut client, &frame)?;
    }
}

/// Returns the proxy's address and its mood.
fn proxy(broker: String) -> (String, Arc<AtomicU8>) {
    let (listener, mood) =
        (TcpListener::bind("127.0.0.1:0").expect("a port"), Arc::new(AtomicU8::new(HONEST)));
    let (address, own) = (listener.local_addr().expect("bound"), Arc::clone(&mood));
    std::thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let (broker, mood) = (broker.clone(), Arc::clone(&own));
            std::thread::spawn(move || serve(client, &broker, address.port(), &mood));
        }
    });
    (address.to_string(), mood)
}

#[test]
fn a_service_without_ids_epochs_or_configs_is_copied_and_cannot_harm_the_copy() {
    let (source, mirror) = (Broker::start(&[]), Site::start(&[]));
    let (address, mood) = proxy(source.address());
    mirror.point_at(&address, "");
    let write = |value: &str| {
        let batch = Batch::of(vec![Record::value(value); 7]);
        assert_eq!(source.connect().produce("orders", 0, batch.bytes()).error_code, 0);
    };
    let assert_copied = || {
        mirror.fail("mirror status old --wait", 6);
        assert_eq!(
            committed(&mut mirror.client(), "orders", 0),
            committed(&mut source.connect(), "orders", 0)
        );
    };
    create_named(&mut source.connect(), "orders", 1, &[]);
    create_named(&mut mirror.client(), "local", 1, &[]);
    ["a", "b", "c"].into_iter().for_each(write);
    assert!(mirror.run("mirror create old").contains("gets retention.ms=-1"));
    mirror.await_status("DESCRIBE_CONFIGS");
    assert_copied();
    for (bad, problem) in [
        (BAD_OFFSET, "beyond the source's end"),
        (BAD_START, "beyond the copy"),
        (HUGE_FRAME, "declares 2147483647 bytes"),
        (HUGE_COUNT, "invalid response"),
        (BAD_CRC, "is corrupt"),
    ] {
        mood.store(bad, Ordering::Relaxed);
        write(problem);
        mirror.await_status(problem);
        assert_eq!(mirror.client().produce("local", 0, Batch::value("x").bytes()).error_code, 0);
    }
    mood.store(HONEST, Ordering::Relaxed);
    assert_copied();
    assert!(mirror.fail("mirror verify old", 6).contains("Verified 1 partition"));

    // Without topic ids, only the records show that this is another topic.
    let copy = committed(&mut mirror.client(), "orders", 0);
    mirror.run("mirror pause old");
    mirror.await_status("1 paused");
    super::succeed(&source.address(), "topic delete orders");
    create_named(&mut source.connect(), "orders", 1, &[]);
    ["new"; 11].into_iter().for_each(write);
    mirror.run("mirror resume old");
    mirror.await_status("stopped: the source has another record");
    assert_eq!(committed(&mut mirror.client(), "orders", 0), copy);
}

#[test]
fn only_a_later_batch_proves_a_gap_and_the_wait_is_reported() {
    let (source, mirror) = (Broker::start(&[]), Site::start(&[]));
    let (address, mood) = proxy(source.address());
    mood.store(EMPTY_TAIL, Ordering::Relaxed);
    mirror.point_at(&address, "");
    let client = &mut source.connect();
    create_named(client, "table", 2, &[("cleanup.policy", "compact")]);
    let batch = || Batch::of(vec![Record::keyed("key", "value")]).bytes();
    assert_eq!(client.produce("table", 1, batch()).error_code, 0);
    mirror.run("mirror create old");
    let is_reported = wait_for(LIMIT, || {
        assert_eq!(client.produce("table", 0, batch()).error_code, 0);
        mirror.status().to_string().contains("sends no record from offset 0").then_some(())
    });
    assert!(is_reported.is_some());
    assert_eq!(mirror.client().list_offset(7, "table", 1, -1).offset, 0);
    mood.store(HONEST, Ordering::Relaxed);
    let copy = || committed(&mut mirror.client(), "table", 1);
    assert!(wait_for(LIMIT, || (copy() == committed(client, "table", 1)).then_some(())).is_some());
}
