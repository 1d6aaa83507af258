//! The clients that run throughout a cell, whatever fills the disks.

use std::time::Duration;

use anyhow::{Result, ensure};

use super::background::Background;
use super::committer::Committer;
use super::consumer::Consumer;
use super::transactor::{self, Transactor};
use super::{Producer, SmallCluster};

/// Has a replica of each partition on every node.
pub(super) const REPLICATED: &str = "replicated";
/// Has one partition on each node. Its leaders cannot move, so a full node must reject its producer.
const LOCAL: &str = "local";
/// The partitions of the transactions' topic: the load's, the open transaction's, and one for the
/// flood of each round.
const TRANSACTION_PARTITIONS: usize = 4;
const RECORD_BYTES: usize = 200;
const PACE: Duration = Duration::from_millis(200);

/// The replicas of `count` partitions on all nodes, with the leaders spread evenly.
pub(super) fn spread(ids: &[i32], count: usize) -> Vec<Vec<i32>> {
    let replicas = |index| ids.iter().copied().cycle().skip(index).take(ids.len()).collect();
    (0..count).map(replicas).collect()
}

/// An assignment in the form that CreateTopics helpers take.
pub(super) fn slices(assignment: &[Vec<i32>]) -> Vec<&[i32]> {
    assignment.iter().map(Vec::as_slice).collect()
}

/// Slow producers of small records, a committer, a transactional producer and a consumer.
pub(super) struct Load {
    pub(super) replicated: Vec<Background>,
    pub(super) local: Vec<Background>,
    pub(super) committer: Background,
    pub(super) transactor: Background,
    pub(super) consumer: Background,
}

impl Load {
    /// Creates the topics and starts the clients.
    pub(super) fn start(nodes: &SmallCluster) -> Result<Self> {
        let ids = nodes.ids();
        nodes.create(REPLICATED, &slices(&spread(&ids, ids.len())), &[])?;
        nodes.create(LOCAL, &Vec::from_iter(ids.chunks(1)), &[("min.insync.replicas", "1")])?;
        nodes.create(transactor::TOPIC, &slices(&spread(&ids, TRANSACTION_PARTITIONS)), &[])?;
        let partitions = |topic: &'static str| ids.iter().map(move |id| (topic, id - 1));
        let produce = |(topic, index)| {
            let producer = Producer::new(topic, index, RECORD_BYTES);
            Background::start("producer", producer, nodes.router(), PACE)
        };
        let committer = Committer::new("steady", REPLICATED);
        let consumer =
            Consumer::new(&Vec::from_iter(partitions(REPLICATED).chain(partitions(LOCAL))));
        Ok(Self {
            replicated: partitions(REPLICATED).map(produce).collect(),
            local: partitions(LOCAL).map(produce).collect(),
            committer: Background::start("committer", committer, nodes.router(), PACE),
            transactor: Background::start("transactor", Transactor::new(0), nodes.router(), PACE),
            consumer: Background::start("consumer", consumer, nodes.router(), PACE),
        })
    }

    pub(super) fn producers(&self) -> impl Iterator<Item = &Background> {
        self.replicated.iter().chain(&self.local)
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &Background> {
        self.producers().chain([&self.committer, &self.transactor, &self.consumer])
    }
}

/// Returns a check that passes once each client has completed a request that it sent after this call.
pub(super) fn progress<'a>(
    clients: impl IntoIterator<Item = &'a Background>,
) -> impl Fn() -> Result<()> {
    // The first success may be the response to an earlier request.
    let targets = Vec::from_iter(clients.into_iter().map(|it| (it, it.successes() + 2)));
    move || {
        for (client, target) in &targets {
            ensure!(client.successes() >= *target, "no progress: {}", client.describe());
        }
        Ok(())
    }
}
