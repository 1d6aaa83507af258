//! One operator episode: new nodes, a history, a procedure, and the checks that follow.

use std::fs;
use std::ops::RangeInclusive;

use anyhow::{Context, Result, ensure};
use fastrand::Rng;
use protocol_compat::ErrorCode;

use super::clients::{Clients, EVENTS, EXTRA, TABLE};
use super::ledger::{Moment, Partition};
use super::nodes::Nodes;
use super::{retry, retry_write};
use crate::harness::Cluster;
use crate::harness::damage::flip_bit;
use crate::wire::router::ResponseError;

/// Slow timers save CPU time, and keep an overloaded machine from causing failovers.
const SETTINGS: [(&str, &str); 13] = [
    ("auto.create.topics.enable", "false"),
    ("auto.leader.rebalance.enable", "false"),
    ("offsets.topic.num.partitions", "1"),
    ("transaction.state.log.num.partitions", "1"),
    ("broker.heartbeat.interval.ms", "500"),
    ("broker.session.timeout.ms", "6000"),
    ("controller.quorum.fetch.timeout.ms", "2000"),
    ("kelda.stall.timeout.ms", "60000"),
    ("kelda.metrics.dialects", "none"),
    ("metadata.max.idle.interval.ms", "0"),
    ("log.cleaner.backoff.ms", "500"),
    ("log.segment.delete.delay.ms", "100"),
    // With a small journal, even these few records wait in write buffers at a crash.
    ("kelda.journal.bytes", "4194304"),
];
const REPLICATION_FACTORS: [&str; 3] = [
    "default.replication.factor",
    "offsets.topic.replication.factor",
    "transaction.state.log.replication.factor",
];
/// A few rounds fill a segment.
const SEGMENT_BYTES: (&str, &str) = ("internal.segment.bytes", "1500");
/// The offset of the length field of a batch, and the size of the batch header.
const LENGTH_AT: usize = 8;
const HEADER_BYTES: usize = 61;

/// What a procedure works with.
pub(super) struct Episode {
    pub(super) nodes: Nodes,
    pub(super) clients: Clients,
    pub(super) random: Rng,
}

impl Episode {
    /// Configures `size` nodes. The procedure can change settings before it calls [`Self::begin`].
    pub(super) fn new(size: usize, mut random: Rng) -> Self {
        let nodes = Nodes::new(Cluster::unstarted(size, &SETTINGS));
        nodes.set_all("kelda.cores", if random.u8(..3) == 0 { "3" } else { "1" });
        let clients = Clients::new(nodes.cluster.addresses(), random.fork());
        let episode = Self { nodes, clients, random };
        episode.replicate_internal_topics(size);
        episode
    }

    /// Sets the replication factor of the internal topics, and a minimum ISR that fits it.
    pub(super) fn replicate_internal_topics(&self, replicas: usize) {
        for name in REPLICATION_FACTORS {
            self.nodes.set_all(name, &replicas.to_string());
        }
        for name in ["min.insync.replicas", "transaction.state.log.min.isr"] {
            self.nodes.set_all(name, &replicas.min(2).to_string());
        }
    }

    /// The node ids in a random order.
    pub(super) fn shuffled(&mut self) -> Vec<i32> {
        let mut ids = self.nodes.ids();
        self.random.shuffle(&mut ids);
        ids
    }

    /// Starts the nodes and gives them a history, sometimes with a crash.
    pub(super) fn begin(&mut self) -> Result<()> {
        let ids = self.nodes.ids();
        self.nodes.start(&ids)?;
        self.create_topics(&ids)?;
        self.clients.work(2)?;
        if self.random.u8(..4) == 0 {
            self.crash_some()?;
        }
        self.clients.add_producers();
        self.clients.work(2)?;
        self.nodes.await_healthy()
    }

    /// Creates the two topics that every episode has.
    pub(super) fn create_topics(&mut self, replicas: &[i32]) -> Result<()> {
        let mut replicas = replicas.to_vec();
        self.random.shuffle(&mut replicas);
        self.create(EVENTS, &replicas, &[("retention.ms", "3600000")])?;
        self.random.shuffle(&mut replicas);
        let configs = [("cleanup.policy", "compact"), ("min.cleanable.dirty.ratio", "0.01")];
        self.create(TABLE, &replicas, &configs)
    }

    /// Creates [`EXTRA`], which accepts writes with one replica, and lets the clients write to it.
    pub(super) fn create_extra(&mut self, replicas: &[i32]) -> Result<()> {
        self.create(EXTRA, replicas, &[("min.insync.replicas", "1")])?;
        self.clients.partitions.push(EXTRA);
        self.clients.work(1)
    }

    fn create(&self, it: Partition, replicas: &[i32], configs: &[(&str, &str)]) -> Result<()> {
        let (router, configs) = (self.clients.router(), [configs, &[SEGMENT_BYTES]].concat());
        let exists = ResponseError::new("CreateTopics", ErrorCode::TopicAlreadyExists);
        let mut attempts = 0;
        retry_write(|| {
            attempts += 1;
            match router.create(it.topic, &[replicas], &configs) {
                // An attempt that timed out may have created the topic.
                Err(error) if attempts > 1 && error.downcast_ref() == Some(&exists) => Ok(()),
                result => result.map(drop),
            }
        })
    }

    /// Kills one or all nodes, and starts them again.
    fn crash_some(&mut self) -> Result<()> {
        let mut ids = self.shuffled();
        ids.truncate(if self.random.bool() { 1 } else { ids.len() });
        self.nodes.kill(&ids);
        self.nodes.start(&ids)?;
        self.nodes.await_healthy()
    }

    /// Stops nodes cleanly or kills them. Returns whether they were killed.
    pub(super) fn stop_or_kill(&mut self, ids: &[i32]) -> bool {
        let kills = self.random.bool();
        if kills {
            self.nodes.kill(ids)
        } else {
            self.nodes.stop(ids)
        }
        kills
    }

    /// Old and new clients continue, and every node in turn must serve what the ledger requires.
    pub(super) fn finish(&mut self) -> Result<()> {
        self.nodes.await_healthy()?;
        self.clients.check_leader_epochs()?;
        self.clients.add_producers();
        self.clients.work(2)?;
        self.clients.check().context("after the procedure")?;
        if self.random.u8(..4) == 0 {
            self.crash_some()?;
            self.clients.work(1)?;
            self.clients.check().context("after a further crash")?;
        }
        let ids = self.shuffled();
        for id in ids.iter().filter(|_| ids.len() > 1) {
            self.lead_all(*id)?;
            if ids.first() == Some(id) {
                self.clients.work(1)?;
            }
            self.clients.check().with_context(|| format!("with node {id} as the leader"))?;
        }
        self.nodes.await_healthy()
    }

    pub(super) fn lead_all(&self, id: i32) -> Result<()> {
        retry_write(|| self.clients.router().lead_all(id))
    }

    /// Waits until the ISR of a partition has exactly these members.
    pub(super) fn await_isr(&self, partition: Partition, members: &[i32]) -> Result<()> {
        retry(|| {
            let isr = self.clients.router().partition(partition.topic, partition.index)?.isr_nodes;
            let is_equal = isr.len() == members.len() && isr.iter().all(|it| members.contains(it));
            ensure!(is_equal, "the ISR of {partition} is {isr:?}, not {members:?}");
            Ok(())
        })
    }

    /// The runbook's unclean election, through a node that has a replica of the partition.
    pub(super) fn elect_unclean(&self, id: i32, partition: Partition) -> Result<()> {
        let (topic, name) = (partition.topic, "unclean.leader.election.enable");
        let alter = |change: String| {
            retry(|| self.nodes.admin(id, &format!("topic alter {topic} {change}"))?.exited(0))
        };
        alter(format!("--config {name}=true"))?;
        retry(|| self.clients.router().leader(topic, 0)?.try_offset(topic, 0, -1))?;
        retry(|| self.nodes.admin(id, &format!("topic describe {topic}"))?.exited(0))?;
        alter(format!("--delete-config {name}")).map(drop)
    }

    /// The segments of a partition that hold records, oldest first.
    pub(super) fn segments(&self, id: i32, partition: Partition) -> Vec<String> {
        let mut all = self.nodes.list(id, &format!("data/{partition}"), |it| it.ends_with(".log"));
        all.retain(|it| fs::metadata(self.nodes.path(id, it)).is_ok_and(|file| file.len() > 0));
        all
    }

    /// Damages a random segment of a stopped node, and returns its path.
    pub(super) fn damage(&mut self, id: i32, partition: Partition) -> Result<String> {
        let segment = self.random.choice(self.segments(id, partition)).context("no segment")?;
        self.damage_segment(id, &segment)?;
        Ok(segment)
    }

    /// Flips a bit in a random batch, in the part that the CRC covers.
    pub(super) fn damage_segment(&mut self, id: i32, segment: &str) -> Result<()> {
        let path = self.nodes.path(id, segment);
        let (bytes, mut batches, mut at) = (fs::read(&path)?, Vec::new(), 0);
        while let Some(header) = bytes.get(at..at + HEADER_BYTES) {
            let length = u32::from_be_bytes(header[LENGTH_AT..LENGTH_AT + 4].try_into()?);
            let end = at + LENGTH_AT + 4 + usize::try_from(length)?;
            if length == 0 {
                break;
            }
            batches.push(at + HEADER_BYTES - 1..end);
            at = end;
        }
        let batch = self.random.choice(batches).with_context(|| format!("{segment} is empty"))?;
        let position = self.random.usize(batch);
        eprintln!("  node {id}: a bit of byte {position} of {segment} flips");
        flip_bit(&path, position as u64, self.random.u8(..8))
    }

    /// Waits until a node reports a damaged replica. A read finds the damage before the scrubber.
    pub(super) fn await_offline(&self, id: i32, partition: Partition) -> Result<()> {
        let Partition { topic, index, .. } = partition;
        retry(|| {
            let leader = self.clients.router().leader(topic, index);
            leader.and_then(|mut leader| leader.try_read(topic, index, false)).ok();
            ensure!(self.nodes.log(id).contains("replica went offline"), "{partition} is online");
            Ok(())
        })
    }

    /// Waits until a node has set a partition aside, and returns the directory.
    pub(super) fn await_set_aside(&self, id: i32, partition: Partition) -> Result<String> {
        let prefix = format!("{partition}.");
        let is_stray = |name: &str| name.starts_with(&prefix) && name.ends_with("-stray");
        retry(|| {
            let found = self.nodes.list(id, "data", is_stray).pop();
            found.with_context(|| format!("node {id} did not set {partition} aside"))
        })
    }

    /// Checks that `kelda log dump` prints the lost records that were acknowledged after `moment`.
    pub(super) fn check_set_aside(&self, id: i32, it: Partition, moment: Moment) -> Result<()> {
        let dir = self.await_set_aside(id, it)?;
        let dump = self.nodes.kelda(id, &format!("log dump {dir} --print-data-log"))?;
        // A kill may have left a part of a batch at the end, which makes the dump incomplete.
        let dump = if dump.code == Some(4) { dump.text } else { dump.exited(0)? };
        self.clients.ledger.check_dump(it, moment, &dump)
    }

    /// Deletes the data that a running node has set aside.
    pub(super) fn purge_set_aside(&self, id: i32) -> Result<()> {
        // Beside a running broker, the command refuses entries that changed in the last minute.
        self.nodes.shell(id, "find data -path '*-stray*' -exec touch -c -d '-2 minutes' {} +")?;
        self.nodes.kelda(id, "log set-aside data --purge --apply")?.exited(0).map(drop)
    }

    /// Runs `kelda log repair` without `--apply`, and returns its output.
    pub(super) fn dry_run(&self, id: i32, partition: Partition) -> Result<String> {
        self.nodes.kelda(id, &format!("log repair data/{partition}"))?.exited(1)
    }

    /// Repairs a stopped replica. Only the losses that the dry run prints count as reported.
    pub(super) fn repair(&mut self, id: i32, partition: Partition) -> Result<()> {
        let plan = self.dry_run(id, partition)?;
        for lost in lost_offsets(&plan) {
            eprintln!("  reported lost: offsets {lost:?}");
            self.clients.ledger.report_lost_offsets(partition, &lost);
        }
        if plan.contains("aborted records can return") {
            self.clients.ledger.report_lost_aborts(partition);
        }
        for aborted in ranges(&plan, "'s transaction from offset ") {
            self.clients.ledger.report_abort(partition, &aborted);
        }
        self.nodes.kelda(id, &format!("log repair data/{partition} --apply"))?.exited(0)?;
        self.nodes.kelda(id, "log verify data")?.exited(0).map(drop)
    }
}

/// The offsets that a dry run of `kelda log repair` reports as lost.
pub(super) fn lost_offsets(plan: &str) -> Vec<RangeInclusive<i64>> {
    ranges(plan, "lost offsets: ")
}

/// The first two numbers after `label` in each line that has it.
fn ranges(text: &str, label: &str) -> Vec<RangeInclusive<i64>> {
    let range = |line: &str| {
        let words = line.split_once(label)?.1.split(|c: char| !c.is_ascii_digit());
        let mut numbers = words.filter_map(|word| word.parse().ok());
        Some(numbers.next()?..=numbers.next()?)
    };
    text.lines().filter_map(range).collect()
}
