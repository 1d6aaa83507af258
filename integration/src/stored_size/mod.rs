//! What each operation on a replica costs its broker, for a log of any size.
//!
//! Nodes 1 and 2 of three hold the log, and node 2 is measured. Each operation checks its result.

mod opens;
mod sparse;

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use serde::{Deserialize, Serialize};
use tempfile::TempDir;

use self::opens::Opens;
pub use self::sparse::SparseLog;
use crate::harness::damage::{files_in, flip_bit};
use crate::harness::{Cluster, eventually, retry_write};
use crate::usage;
use crate::wire::batch::{Batch, Record, now_ms, read};
use crate::wire::requests::fetch_request;
use crate::wire::router::{Router, success};

const TOPIC: &str = "stored";
const MEASURED: i32 = 2;
/// The active segment has 16 MiB, so its indexes are too large to be read whole.
const ACTIVE_BATCHES: i64 = 4000;
/// The kernel does not count io_uring's bytes for a process, and it would count the scrubber's.
const SETTINGS: &[(&str, &str)] = &[
    ("kelda.engine", "plain"),
    ("kelda.scrub.bytes.per.second", "0"),
    ("kelda.cores", "1"),
    ("auto.leader.rebalance.enable", "false"),
    ("min.insync.replicas", "1"),
    ("log.retention.check.interval.ms", "300"),
    ("log.segment.delete.delay.ms", "0"),
    ("log.cleaner.backoff.ms", "300"),
];

/// What one operation has cost the measured node.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Cost {
    /// Opens of the replica's segments and indexes.
    pub opens: u64,
    /// System calls that read any file or pipe.
    pub reads: u64,
    /// What they returned.
    pub read_kib: u64,
    /// What was written to any file.
    pub written_kib: u64,
    /// The anonymous resident memory afterwards.
    pub resident_kib: u64,
    /// The CPU time of all threads.
    pub cpu_ms: u64,
}

/// Something that happens to a replica.
#[derive(Debug)]
pub struct Operation {
    /// Its key in the results.
    pub name: &'static str,
    /// What the manual calls it.
    pub title: &'static str,
    /// Not measured.
    prepare: fn(&mut Rig) -> Result<()>,
    run: fn(&mut Rig) -> Result<()>,
}

const fn operation(
    (name, title): (&'static str, &'static str),
    prepare: fn(&mut Rig) -> Result<()>,
    run: fn(&mut Rig) -> Result<()>,
) -> Operation {
    Operation { name, title, prepare, run }
}

/// In the order in which they run. A start lasts until the replica is in the ISR.
pub const OPERATIONS: &[Operation] = &[
    operation(("first-start", "first start on Kafka's directory"), |_| Ok(()), Rig::start),
    operation(("start", "start after a clean stop"), Rig::stop, Rig::start),
    operation(("crash", "start after `kill -9`"), Rig::kill, Rig::start),
    operation(("snapshots", "start without producer snapshots"), Rig::lose_snapshots, Rig::start),
    operation(
        ("truncation", "start, and truncation of a diverged batch"),
        Rig::diverge,
        Rig::start,
    ),
    operation(("role", "becoming the leader, and a follower again"), |_| Ok(()), Rig::change_roles),
    operation(
        ("read", "Fetch and lookup by time, of old records"),
        |it| it.lead(MEASURED),
        Rig::read,
    ),
    operation(
        ("repair", "repair of a flipped bit in a compacted segment"),
        Rig::damage,
        Rig::repair,
    ),
    operation(("upload", "upload of the oldest segment"), Rig::enable_tiering, Rig::upload),
    operation(("retention", "deletion of the oldest GiB"), |_| Ok(()), Rig::delete_records),
];

/// The cost of each of [`OPERATIONS`] for a log of `gib` GiB.
///
/// # Errors
/// An operation has failed, or had a wrong result.
pub fn measure(gib: i64) -> Result<Vec<Cost>> {
    let mut rig = Rig::new(SparseLog::new(gib, ACTIVE_BATCHES))?;
    let opens = Opens::watch(&rig.replica)?;
    let cost_of = |Operation { name, prepare, run, .. }: &Operation| {
        let mut measure = || {
            prepare(&mut rig)?;
            let before = rig.used()?;
            opens.take()?;
            run(&mut rig)?;
            let after = rig.used()?;
            anyhow::Ok(Cost {
                opens: opens.take()?,
                reads: after.reads - before.reads,
                read_kib: after.read_kib - before.read_kib,
                written_kib: after.written_kib - before.written_kib,
                cpu_ms: after.cpu_ms - before.cpu_ms,
                ..after
            })
        };
        measure().with_context(|| {
            format!("{name} at {gib} GiB: {}", rig.cluster.node(MEASURED).log_tail())
        })
    };
    OPERATIONS.iter().map(cost_of).collect()
}

struct Rig {
    cluster: Cluster,
    /// Knows only the node that never stops.
    router: Router,
    log: SparseLog,
    /// The measured node's partition directory.
    replica: PathBuf,
    bucket: TempDir,
    end: i64,
}

impl Rig {
    /// Leaves the measured node stopped.
    fn new(log: SparseLog) -> Result<Self> {
        let mut cluster = Cluster::unstarted(3, SETTINGS);
        let bucket = TempDir::new()?;
        for node in &cluster.nodes {
            node.set("kelda.remote.storage.url", &format!("file://{}", bucket.path().display()));
            node.set("kelda.backup.interval.ms", "0");
        }
        cluster.start_all();
        let router = Router::new(vec![cluster.node(3).address()]);
        let configs = [("cleanup.policy", "compact,delete"), ("retention.ms", "-1")];
        router.create(TOPIC, &[&[1, MEASURED]], &configs)?;
        let replica = cluster.node(MEASURED).data().join(format!("{TOPIC}-0"));
        let mut rig = Self { cluster, router, log, replica, bucket, end: 0 };
        rig.produce()?;
        rig.cluster.await_healthy()?;
        for id in [MEASURED, 1] {
            rig.cluster.node(id).stop();
            log.install(&rig.cluster.node(id).data(), TOPIC, 1)?;
        }
        rig.end = log.end();
        rig.cluster.node(1).start_again();
        Ok(rig)
    }

    /// What the measured node's process has used, if there is one.
    fn used(&mut self) -> Result<Cost> {
        let Some(pid) = self.cluster.node(MEASURED).pid() else { return Ok(Cost::default()) };
        Ok(Cost {
            opens: 0,
            reads: usage::field(pid, "io", "syscr")?,
            read_kib: usage::field(pid, "io", "rchar")? >> 10,
            written_kib: usage::field(pid, "io", "wchar")? >> 10,
            resident_kib: usage::field(pid, "status", "RssAnon")?,
            cpu_ms: usage::cpu_time(pid)?.as_millis().try_into()?,
        })
    }

    /// Appends a record, and checks that the log has lost none. Returns the size of its batch.
    fn produce(&mut self) -> Result<usize> {
        let batch = Batch::of(vec![Record::keyed("k", "v").at(now_ms())]).bytes();
        let offset = retry_write(|| {
            let response =
                self.router.leader(TOPIC, 0)?.try_produce(9, TOPIC, 0, -1, batch.clone())?;
            success("Produce", response.error_code).map(|()| response.base_offset)
        })?;
        ensure!(
            offset >= self.end,
            "a record got offset {offset}, but the log ended at {}",
            self.end
        );
        self.end = offset + 1;
        Ok(batch.len())
    }

    fn lead(&mut self, id: i32) -> Result<()> {
        retry_write(|| self.router.lead_all(id))?;
        self.produce()?;
        self.cluster.await_healthy()
    }

    fn start(&mut self) -> Result<()> {
        self.cluster.node(MEASURED).start_again();
        // The ISR may be the one from before a crash, but the leader waits for its members.
        self.produce()?;
        self.cluster.await_healthy()?;
        let size = |rig: &mut Self, id| {
            let directory = rig.cluster.node(id).data().join(format!("{TOPIC}-0"));
            anyhow::Ok(rig.log.path(&directory, rig.log.active(), "log").metadata()?.len())
        };
        eventually(|| {
            ensure!(size(self, 1)? == size(self, MEASURED)?, "the replicas differ");
            Ok(())
        })
    }

    fn stop(&mut self) -> Result<()> {
        self.produce()?;
        self.cluster.node(MEASURED).stop();
        Ok(())
    }

    fn kill(&mut self) -> Result<()> {
        self.produce()?;
        self.cluster.node(MEASURED).kill();
        Ok(())
    }

    fn lose_snapshots(&mut self) -> Result<()> {
        self.stop()?;
        let is_snapshot = |path: &PathBuf| path.extension().is_some_and(|it| it == "snapshot");
        Ok(files_in(&self.replica).into_iter().filter(is_snapshot).try_for_each(fs::remove_file)?)
    }

    /// Gives the stopped follower two batches that its leader never had.
    fn diverge(&mut self) -> Result<()> {
        let mut batch = vec![0; self.produce()?];
        self.cluster.node(MEASURED).stop();
        let path = self.log.path(&self.replica, self.log.active(), "log");
        let file = File::options().read(true).write(true).open(path)?;
        let size = batch.len() as u64;
        for offset in self.end..self.end + 2 {
            let end = file.metadata()?.len();
            file.read_exact_at(&mut batch, end - size)?;
            batch[..8].copy_from_slice(&offset.to_be_bytes());
            file.write_all_at(&batch, end)?;
        }
        Ok(())
    }

    fn change_roles(&mut self) -> Result<()> {
        self.lead(MEASURED)?;
        self.lead(1)
    }

    /// The timestamp of the record at an offset.
    fn fetch(&self, offset: i64) -> Result<i64> {
        let mut request = fetch_request(TOPIC, 0, offset);
        request.topics[0].partitions[0].partition_max_bytes = 1;
        let fetched = self.router.leader(TOPIC, 0)?.try_fetch(12, &request)?;
        let (_, records) = read(&fetched.records.unwrap_or_default());
        Ok(records.iter().find(|it| it.offset == offset).context("no such record")?.timestamp)
    }

    fn read(&mut self) -> Result<()> {
        let (middle, active) = (self.log.active() / 2 - 1, self.log.active());
        for offset in [self.log.base(middle) + 1, self.log.base(active) + ACTIVE_BATCHES / 3] {
            let timestamp = self.log.timestamp(offset);
            ensure!(self.fetch(offset)? == timestamp, "offset {offset} has another record");
            let found = self.router.leader(TOPIC, 0)?.try_offset(TOPIC, 0, timestamp)?;
            ensure!(found == offset, "the lookup gave {found}, not {offset}");
        }
        Ok(())
    }

    fn damage(&mut self) -> Result<()> {
        self.stop()?;
        flip_bit(&self.log.path(&self.replica, self.log.active() - 2, "log"), 5000, 0)?;
        self.start()?;
        self.lead(MEASURED)
    }

    /// A consumer finds the damage.
    fn repair(&mut self) -> Result<()> {
        let offset = self.log.base(self.log.active() - 2) + 1;
        ensure!(self.fetch(offset).is_err(), "a damaged record was served");
        self.cluster.node(MEASURED).await_logged("repaired a damaged segment from the leader");
        self.cluster.await_healthy()?;
        self.lead(MEASURED)?;
        ensure!(
            self.fetch(offset)? == self.log.timestamp(offset),
            "the repair wrote another record"
        );
        Ok(())
    }

    /// Only the oldest segment is old enough for an upload, which waits for [`Self::upload`].
    fn enable_tiering(&mut self) -> Result<()> {
        self.cluster.alter(TOPIC, "cleanup.policy", "delete");
        self.cluster.alter(TOPIC, "remote.copy.lag.ms", &(5 * 86_400_000).to_string());
        Ok(())
    }

    fn upload(&mut self) -> Result<()> {
        self.cluster.alter(TOPIC, "remote.storage.enable", "true");
        let oldest = fs::metadata(self.log.path(&self.replica, 0, "log"))?.len();
        eventually(|| {
            let bytes = self
                .cluster
                .metric(MEASURED, "kafka_server_brokertopicmetrics_remotecopybytes_total")?;
            let is_there = |it: &PathBuf| it.metadata().is_ok_and(|it| it.len() == oldest);
            ensure!(bytes > 0.0 && files_in(self.bucket.path()).iter().any(is_there), "no upload");
            Ok(())
        })
    }

    fn delete_records(&mut self) -> Result<()> {
        let start = self.log.base(2);
        let deleted = self.router.leader(TOPIC, 0)?.delete_records(TOPIC, 0, start);
        ensure!(deleted == (0, start), "DeleteRecords gave {deleted:?}");
        eventually(|| {
            ensure!(!self.log.path(&self.replica, 1, "log").exists(), "the segment stays");
            Ok(())
        })
    }
}
