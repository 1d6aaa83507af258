//! Conditions that last: a long absence, a wrong clock, a disk that is full or stays small.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::clients::TABLE;
use super::episode::Episode;
use super::{retry, retry_write};
use crate::harness::LoopDisk;
use crate::wire::batch::{Batch, Record, now_ms};
use crate::wire::router::success;

const DELETE_RETENTION: Duration = Duration::from_millis(1_000);
const DISK_MEBIBYTES: u64 = 32;
const BALLAST: &str = "ballast";
/// The ballast fills more than half of the disk, so a second copy does not fit.
const BALLAST_BATCHES: i64 = 30;
const BALLAST_BATCH_BYTES: usize = 512 << 10;
/// libfaketime rereads the clock once a second, and retention runs once a second.
const CLOCK_JUMP_LASTS: Duration = Duration::from_secs(4);
/// The jump back is a second fault, which the clients meet for this long.
const CLOCK_RETURN_LASTS: Duration = Duration::from_secs(2);
const FULL_DISK_LASTS: Duration = Duration::from_secs(2);

pub(super) fn can_mount() -> bool {
    rustix::process::geteuid().is_root() && fs::exists("/dev/loop-control").unwrap_or(false)
}

pub(super) fn can_fake_time() -> bool {
    libfaketime().is_some()
}

fn libfaketime() -> Option<PathBuf> {
    let multiarch = format!("/usr/lib/{}-linux-gnu", std::env::consts::ARCH);
    let path = |dir| PathBuf::from(format!("{dir}/faketime/libfaketimeMT.so.1"));
    [&*multiarch, "/usr/lib64", "/usr/lib"].map(path).into_iter().find(|path| path.exists())
}

/// A follower of the compacted topic misses tombstones and an abort marker, and stays away for
/// several times `delete.retention.ms`.
pub(super) fn returning_follower(it: &mut Episode) -> Result<()> {
    it.nodes.set_all("log.cleaner.delete.retention.ms", &DELETE_RETENTION.as_millis().to_string());
    it.nodes.set_all("log.cleaner.backoff.ms", "200");
    it.begin()?;
    let (id, commits) = (it.shuffled()[0], it.random.u8(..3) == 0);
    it.clients.open_transactions()?;
    it.stop_or_kill(&[id]);
    it.clients.end_transactions(commits)?;
    it.clients.delete_keys()?;
    // The cleaner removes a marker in its third pass at the earliest.
    for _ in 0..4 {
        it.clients.work(3)?;
        it.clients.end_transactions(true)?;
        std::thread::sleep(DELETE_RETENTION);
    }
    it.clients.read(TABLE)?;
    it.nodes.start(&[id])
}

/// The wall clock of one node jumps by twice the retention, in either direction, and back.
pub(super) fn clock_jump(it: &mut Episode) -> Result<()> {
    let (id, jump) = (it.shuffled()[0], if it.random.u8(..4) == 0 { "-2h" } else { "+2h" });
    let (library, clock) = (libfaketime().context("no libfaketime")?, it.nodes.path(id, "clock"));
    fs::write(&clock, "+0")?;
    let node = it.nodes.cluster.node(id);
    node.set_variable("LD_PRELOAD", &library.to_string_lossy());
    node.set_variable("FAKETIME_TIMESTAMP_FILE", &clock.to_string_lossy());
    node.set_variable("FAKETIME_CACHE_DURATION", "1");
    node.set_variable("FAKETIME_DONT_FAKE_MONOTONIC", "1");
    // The operator's commands and the other nodes must agree with this node on file times.
    node.set_variable("NO_FAKE_STAT", "1");
    it.begin()?;
    // A coordinator whose clock is ahead may time out a transaction.
    it.clients.ledger.disrupt_producers();
    it.clients.during(|| {
        it.nodes.shell(id, &format!("echo {jump} > clock.new; mv clock.new clock"))?;
        std::thread::sleep(CLOCK_JUMP_LASTS);
        it.nodes.shell(id, "echo +0 > clock.new; mv clock.new clock")?;
        std::thread::sleep(CLOCK_RETURN_LASTS);
        Ok(())
    })?;
    it.clients.ledger.disrupt_producers();
    Ok(())
}

/// Gives a node a small disk of its own.
fn mount(it: &mut Episode, id: i32) -> Result<()> {
    let data = it.nodes.path(id, "data");
    fs::remove_dir(&data)?;
    it.nodes.disks.push(LoopDisk::at(DISK_MEBIBYTES, data).context("no loop device")?);
    Ok(())
}

/// "A log directory is offline": the operator frees space and restarts the broker.
pub(super) fn full_disk(it: &mut Episode) -> Result<()> {
    let id = it.shuffled()[0];
    mount(it, id)?;
    it.begin()?;
    let nodes = &mut it.nodes;
    it.clients.during(|| {
        nodes.disks[0].fill();
        std::thread::sleep(FULL_DISK_LASTS);
        nodes.cluster.node(id).end_anyhow();
        nodes.disks[0].make_room();
        nodes.start(&[id])
    })
}

/// One bit flips on a disk that has no room for a second copy of the damaged partition.
pub(super) fn small_disk(it: &mut Episode) -> Result<()> {
    let ids = it.shuffled();
    let id = ids[0];
    mount(it, id)?;
    it.begin()?;
    retry_write(|| it.clients.router().create(BALLAST, &[&[ids[1], id]], &[]))?;
    let batch = Batch::of(vec![Record::value(&"x".repeat(BALLAST_BATCH_BYTES)).at(now_ms())]);
    let batch = batch.bytes();
    retry_write(|| {
        let mut leader = it.clients.router().leader(BALLAST, 0)?;
        for _ in leader.try_offset(BALLAST, 0, -1)?..BALLAST_BATCHES {
            success("Produce", leader.try_produce(9, BALLAST, 0, -1, batch.clone())?.error_code)?;
        }
        Ok(())
    })?;
    it.nodes.stop(&[id]);
    let segment = format!("data/{BALLAST}-0/00000000000000000000.log");
    it.damage_segment(id, &segment)?;
    it.clients.during(|| it.nodes.start(&[id]))?;
    it.nodes.await_log(id, "damaged")?;
    it.clients.work(2)?;
    it.nodes.await_healthy()?;
    retry(|| {
        let report = it.nodes.kelda(id, &format!("log verify data/{BALLAST}-0"))?.exited(0)?;
        let intact = report.split(", ").find_map(|it| it.strip_suffix(" intact records"));
        let intact = intact.and_then(|count| count.parse().ok());
        ensure!(intact >= Some(BALLAST_BATCHES), "the replica is incomplete: {report}");
        Ok(())
    })
}
