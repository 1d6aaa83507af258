//! A producer that writes to all partitions in turn, and the check of what it got acknowledged.

use std::collections::BTreeMap;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use anyhow::{Result, anyhow, ensure};
use integration::harness::{eventually, retry_write};
use integration::wire::Client;
use integration::wire::batch::{Batch, Record, now_ms};
use integration::wire::requests::produce_request;
use integration::wire::router::{ResponseError, Router, success};
use protocol_compat::ErrorCode;

use super::rig::TOPIC;

/// Each round writes one record to this many partitions.
const PARTITIONS_PER_ROUND: usize = 20;
const PAUSE: Duration = Duration::from_millis(20);
const VALUE_BYTES: usize = 1_000;

/// For each partition, the offset and serial number of each acknowledged record.
type Acknowledged = BTreeMap<i32, Vec<(i64, u64)>>;

pub(crate) struct Load {
    stop: Sender<()>,
    thread: JoinHandle<Acknowledged>,
}

struct Producer {
    router: Router,
    /// The leaders' addresses by partition; empty after a failure.
    leaders: BTreeMap<i32, String>,
    clients: BTreeMap<String, Client>,
    serial: u64,
    acknowledged: Acknowledged,
}

fn value(serial: u64) -> String {
    format!("{serial:0VALUE_BYTES$}")
}

fn leaders(router: &Router) -> Result<BTreeMap<i32, String>> {
    let metadata = router.metadata()?;
    let partitions = metadata.topics.iter().flat_map(|topic| &topic.partitions);
    let leaders = partitions.filter_map(|partition| {
        let broker = metadata.brokers.iter().find(|it| it.node_id == partition.leader_id)?;
        Some((partition.partition_index, format!("{}:{}", broker.host.as_str(), broker.port)))
    });
    Ok(leaders.collect())
}

impl Load {
    /// Returns once every partition has an acknowledged record, so that every move copies data.
    pub(crate) fn start(router: Router, partitions: i32) -> Result<Self> {
        let (leaders, clients, acknowledged) = Default::default();
        let mut producer = Producer { router, leaders, clients, serial: 0, acknowledged };
        for chunk in Vec::from_iter(0..partitions).chunks(10 * PARTITIONS_PER_ROUND) {
            retry_write(|| {
                producer.round(chunk.iter().copied()).inspect_err(|_| producer.leaders.clear())
            })?;
        }
        let (stop, stopped) = channel();
        let thread = thread::spawn(move || {
            let mut turns = (0..partitions).cycle();
            while stopped.recv_timeout(PAUSE) == Err(RecvTimeoutError::Timeout) {
                if producer.round(turns.by_ref().take(PARTITIONS_PER_ROUND)).is_err() {
                    producer.leaders.clear();
                }
            }
            producer.acknowledged
        });
        Ok(Self { stop, thread })
    }

    /// Stops, and checks that each acknowledged record is at its offset. Returns their number.
    pub(crate) fn verify(self, router: &Router, partitions: usize) -> Result<usize> {
        drop(self.stop);
        let acknowledged = self.thread.join().map_err(|_| anyhow!("the producer panicked"))?;
        ensure!(
            acknowledged.len() == partitions,
            "only {} partitions have records",
            acknowledged.len()
        );
        let mut known = BTreeMap::new();
        for (index, expected) in &acknowledged {
            let (_, records) = eventually(|| {
                let read = || {
                    Client::connect(known.get(index).map_or("", String::as_str))?
                        .try_read(TOPIC, *index, false)
                };
                read().or_else(|error| {
                    known = leaders(router)?;
                    Err(error)
                })
            })?;
            let stored: BTreeMap<_, _> =
                records.into_iter().map(|it| (it.offset, it.value)).collect();
            for (offset, serial) in expected {
                let is_there = stored.get(offset) == Some(&Some(value(*serial).into_bytes()));
                ensure!(is_there, "{TOPIC}-{index} lost the record at offset {offset}");
            }
        }
        Ok(acknowledged.values().map(Vec::len).sum())
    }
}

impl Producer {
    /// Sends one request with `acks=all` to each leader of these partitions.
    fn round(&mut self, partitions: impl Iterator<Item = i32>) -> Result<()> {
        if self.leaders.is_empty() {
            self.leaders = leaders(&self.router)?;
        }
        let mut by_leader: BTreeMap<String, BTreeMap<i32, u64>> = BTreeMap::new();
        for index in partitions {
            self.serial += 1;
            let leader = self
                .leaders
                .get(&index)
                .ok_or_else(|| ResponseError::new("Metadata", ErrorCode::LeaderNotAvailable))?;
            by_leader.entry(leader.clone()).or_default().insert(index, self.serial);
        }
        let results: Vec<_> = by_leader.into_iter().map(|(to, all)| self.send(to, &all)).collect();
        results.into_iter().collect()
    }

    fn send(&mut self, address: String, serials: &BTreeMap<i32, u64>) -> Result<()> {
        let mut request = produce_request(TOPIC, 0, -1, Vec::new()).with_timeout_ms(5_000);
        let template = request.topic_data[0].partition_data.remove(0);
        request.topic_data[0].partition_data.extend(serials.iter().map(|(index, serial)| {
            let batch = Batch::of(vec![Record::value(&value(*serial)).at(now_ms())]).bytes();
            template.clone().with_index(*index).with_records(Some(batch.into()))
        }));
        let mut client =
            self.clients.remove(&address).map_or_else(|| Client::connect(&address), Ok)?;
        let response = client.try_call(9, &request)?;
        self.clients.insert(address, client);
        let results = &response.responses[0].partition_responses;
        for result in results.iter().filter(|result| result.error_code == 0) {
            let records = self.acknowledged.entry(result.index).or_default();
            records.push((result.base_offset, serials[&result.index]));
        }
        results.iter().try_for_each(|result| success("Produce", result.error_code))
    }
}
