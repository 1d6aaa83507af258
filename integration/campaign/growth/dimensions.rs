//! The columns of the matrix: the ways in which a cluster can be large.

use anyhow::Result;
use integration::harness::retry_write;
use integration::wire::requests::{metadata_request, produce_request, text};
use integration::wire::router::success;
use integration::wire::transactions::{Generation, Transactional};
use integration::wire::unique;
use kafka_protocol::messages::{InitProducerIdRequest, MetadataRequest, TransactionalId};

use super::groups::commit_request;
use super::history::History;
use super::partitions::{self, TOPIC_MAX};
use super::rig::{REPLICAS, Rig, TOPIC, pipeline};

pub(crate) struct Dimension {
    pub(crate) name: &'static str,
    /// What the size counts.
    pub(crate) unit: &'static str,
    pub(crate) usual: i32,
    growth: Growth,
}

enum Growth {
    /// Adds this many to a running cluster.
    Add(fn(&mut Rig, i32) -> Result<()>),
    /// Starts a cluster of this size.
    Start(fn(i32) -> Result<Rig>),
}

pub(crate) const DIMENSIONS: &[Dimension] = &[
    Dimension {
        name: "partitions",
        unit: "idle partitions with three replicas, which the sessions include",
        usual: 100,
        growth: Growth::Add(|rig, count| add_partitions(rig, count, TOPIC_MAX)),
    },
    Dimension {
        name: "topics",
        unit: "topics of one such partition",
        usual: 20,
        growth: Growth::Add(|rig, count| add_partitions(rig, count, 1)),
    },
    Dimension {
        name: "segments",
        unit: "segments in the partition that is written and read",
        usual: 100,
        growth: Growth::Start(|size| Rig::start_full(1, History::of_segments(size))),
    },
    Dimension {
        name: "segment-size",
        unit: "KiB in each of that partition's two segments",
        usual: 2048,
        growth: Growth::Start(|size| Rig::start_full(1, History::of_segment_kib(size))),
    },
    Dimension {
        name: "groups",
        unit: "other groups with a committed offset",
        usual: 100,
        growth: Growth::Add(add_groups),
    },
    Dimension {
        name: "members",
        unit: "other members in both the classic group and the consumer group",
        usual: 30,
        growth: Growth::Add(Rig::add_members),
    },
    Dimension {
        name: "producers",
        unit: "producers with a transactional id and a batch in that partition",
        usual: 50,
        growth: Growth::Add(add_producers),
    },
    Dimension {
        name: "connections",
        unit: "idle connections",
        usual: 100,
        growth: Growth::Add(add_connections),
    },
    Dimension {
        name: "cores",
        unit: "`kelda.cores` of each node",
        usual: 1,
        growth: Growth::Start(|cores| Rig::start_full(cores, usual_history())),
    },
];

pub(crate) fn usual_history() -> History {
    History::of_segment_kib(256)
}

impl Dimension {
    /// Returns a cluster of this size, reusing a smaller one and its size where that is possible.
    pub(crate) fn grow(&self, smaller: Option<(Rig, i32)>, size: i32) -> Result<Rig> {
        match self.growth {
            Growth::Start(start) => {
                drop(smaller);
                start(size)
            }
            Growth::Add(add) => {
                let (mut rig, present) = match smaller {
                    Some(smaller) => smaller,
                    None => (Rig::start_full(1, usual_history())?, 0),
                };
                add(&mut rig, size - present)?;
                Ok(rig)
            }
        }
    }
}

fn add_partitions(rig: &mut Rig, count: i32, each: i32) -> Result<()> {
    rig.idle.extend(partitions::create(&rig.router, count, each, &[REPLICAS])?);
    Ok(())
}

fn add_groups(rig: &mut Rig, count: i32) -> Result<()> {
    let commits = (0..count).map(|_| commit_request(&unique("group"), TOPIC));
    let responses = pipeline(&mut rig.connect()?, 8, commits)?;
    responses
        .iter()
        .try_for_each(|it| success("OffsetCommit", it.topics[0].partitions[0].error_code))
}

fn add_producers(rig: &mut Rig, count: i32) -> Result<()> {
    let mut client = rig.connect()?;
    // Waits for the coordinator.
    Transactional::new(&mut client, "first", Generation::Second);
    let mut batches = Vec::new();
    for _ in 0..count {
        let request = InitProducerIdRequest::default()
            .with_transactional_id(Some(TransactionalId(text(&unique("producer")))))
            .with_transaction_timeout_ms(60_000);
        let producer = retry_write(|| {
            let response = client.try_call(4, &request)?;
            success("InitProducerId", response.error_code).map(|()| response)
        })?;
        let batch = rig.batch(0).from_producer(producer.producer_id.0, producer.producer_epoch, 0);
        batches.push(produce_request(TOPIC, 0, 1, batch.bytes()));
    }
    let responses = pipeline(&mut client, 9, batches.into_iter())?;
    let mut codes = responses.iter().map(|it| it.responses[0].partition_responses[0].error_code);
    codes.try_for_each(|code| success("Produce", code))
}

fn add_connections(rig: &mut Rig, count: i32) -> Result<()> {
    let request = metadata_request(&[], false);
    // Batches stay below the listen backlog.
    for batch in Vec::from_iter(0..count).chunks(50) {
        let mut pending = Vec::new();
        for _ in batch {
            let mut client = rig.connect()?;
            pending.push((client.send(12, &request)?, client));
        }
        for (id, mut client) in pending {
            client.receive::<MetadataRequest>(12, id)?;
            rig.connections.push(client);
        }
    }
    Ok(())
}
