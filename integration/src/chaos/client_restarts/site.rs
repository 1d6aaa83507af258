//! The cluster: its topics, its large `__consumer_offsets`, and its restarts and elections.

use std::path::PathBuf;
use std::{fs, io};

use anyhow::{Context, Result, ensure};
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::{GroupId, OffsetCommitRequest};
use protocol_compat::hashing::coordinator_partition;
use tempfile::TempDir;

use super::Plan;
use crate::harness::{Cluster, Kind, eventually, retry_write};
use crate::wire::requests::{text, topic_name};
use crate::wire::router::{Router, success};

pub(super) const NODES: [i32; 3] = [1, 2, 3];
/// Of each client's input and output topic.
pub(super) const PARTITIONS: i32 = 2;

const OFFSETS: &str = "__consumer_offsets";
/// Few partitions make each election move many groups, and small ones keep their loads short.
const RECORDS_PER_OFFSETS_PARTITION: usize = 100_000;
const RECORDS_PER_COMMIT: usize = 1000;
/// Moving every topic in every election would take most of the campaign's CPU time.
const DATA_ELECTION_INTERVAL: usize = 5;
const FILLER: &str = "filler";

const SETTINGS: [(&str, &str); 6] = [
    // On saturated CPUs, Kelda would demote a broker, which then loses every election.
    ("kelda.self.healing.enable", "false"),
    ("min.insync.replicas", "2"),
    ("transaction.state.log.replication.factor", "3"),
    ("transaction.state.log.min.isr", "2"),
    ("transaction.state.log.num.partitions", "2"),
    ("log.cleaner.min.compaction.lag.ms", "86400000"),
];

pub(super) struct Site {
    pub(super) kind: Kind,
    pub(super) cluster: Cluster,
    pub(super) router: Router,
    pub(super) client_logs: TempDir,
    /// A group on each partition of `__consumer_offsets`.
    groups: Vec<String>,
}

impl Site {
    pub(super) fn start(kind: Kind, plan: &Plan) -> Result<Self> {
        let count = i32::try_from(plan.offsets / RECORDS_PER_OFFSETS_PARTITION)?.max(1);
        let group_on = |index| {
            let mut names = (0..).map(|number: u32| format!("{FILLER}-{number}"));
            names.find(|name| coordinator_partition(name, count) == Some(index))
        };
        let groups = (0..count).filter_map(group_on).collect();
        let count = count.to_string();
        let settings = [&SETTINGS[..], &[("offsets.topic.num.partitions", &count)]].concat();
        let cluster = Cluster::start_kind(kind, &settings);
        let (router, client_logs) = (cluster.router(), TempDir::new()?);
        let mut site = Self { kind, cluster, router, client_logs, groups };
        site.prepare(plan).with_context(|| site.cluster.save_logs())?;
        Ok(site)
    }

    fn prepare(&mut self, plan: &Plan) -> Result<()> {
        eventually(|| {
            ensure!(self.router.metadata()?.brokers.len() == NODES.len(), "a broker is fenced");
            Ok(())
        })?;
        self.cluster.create(FILLER, 1, &[]);
        for client in &plan.clients {
            self.cluster.create(&client.input(), PARTITIONS, &[]);
            self.cluster.create(&client.output(), PARTITIONS, &[]);
        }
        // The lookup creates `__transaction_state`.
        eventually(|| self.router.coordinator(1, FILLER))?;
        for group in self.groups.iter().cycle().take(plan.offsets.div_ceil(RECORDS_PER_COMMIT)) {
            retry_write(|| self.fill(group))?;
        }
        eventually(|| self.router.all_in_sync())
    }

    /// Commits one partition many times in one request, which writes a record for each.
    fn fill(&self, group: &str) -> Result<()> {
        let partitions = vec![OffsetCommitRequestPartition::default(); RECORDS_PER_COMMIT];
        let topic = OffsetCommitRequestTopic::default()
            .with_name(topic_name(FILLER))
            .with_partitions(partitions);
        let request = OffsetCommitRequest::default()
            .with_group_id(GroupId(text(group)))
            .with_topics(vec![topic]);
        let response = self.router.coordinator(0, group)?.try_call(8, &request)?;
        success("OffsetCommit", response.topics[0].partitions[0].error_code)
    }

    /// Requires that compaction has left the records that each load was meant to read.
    pub(super) fn check_offsets_topic(&self, expected: usize) -> Result<()> {
        let mut count = 0;
        for (index, _) in (0..).zip(&self.groups) {
            let read = || self.router.leader(OFFSETS, index)?.try_read(OFFSETS, index, false);
            count += eventually(read)?.1.len();
        }
        ensure!(count >= expected, "{OFFSETS} has only {count} of {expected} records");
        Ok(())
    }

    pub(super) fn restart(&mut self, id: i32) -> Result<()> {
        self.cluster.node(id).stop();
        self.cluster.node(id).start_again();
        self.settle()
    }

    /// Moves one partition of each coordinator's topic, and of some other topics, to the next node.
    pub(super) fn elect(&self, turn: usize) -> Result<()> {
        let mut moves = Vec::new();
        let mut topics = self.router.metadata()?.topics;
        topics.sort_by(|left, right| left.name.cmp(&right.name));
        for (place, topic) in topics.into_iter().enumerate() {
            let interval = if topic.is_internal { 1 } else { DATA_ELECTION_INTERVAL };
            if !(turn + place).is_multiple_of(interval) {
                continue;
            }
            let name = topic.name.context("a topic has no name")?;
            let index = i32::try_from(turn / interval % topic.partitions.len())?;
            let partition = topic.partitions.iter().find(|it| it.partition_index == index);
            let leader = partition.context("a partition is missing")?.leader_id.0;
            moves.push((name.to_string(), index, leader % 3 + 1));
        }
        let leader_of = |topic: &str, index| {
            moves.iter().find(|it| it.0 == topic && it.1 == index).map(|it| it.2)
        };
        retry_write(|| self.router.lead(leader_of))?;
        self.settle()
    }

    /// Waits until every ISR is full, and every group coordinator has loaded.
    fn settle(&self) -> Result<()> {
        eventually(|| self.router.all_in_sync())?;
        self.groups.iter().try_for_each(|it| eventually(|| self.router.committed(it)).map(drop))
    }

    pub(super) fn keep_client_logs(&self) -> io::Result<PathBuf> {
        let kept = TempDir::with_prefix("kelda-clients-")?.keep();
        for entry in fs::read_dir(&self.client_logs)? {
            let entry = entry?;
            fs::copy(entry.path(), kept.join(entry.file_name()))?;
        }
        Ok(kept)
    }
}
