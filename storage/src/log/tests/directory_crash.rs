//! A random workload on a log with its manifest and checkpoints, ended at any step by a kill, a
//! power loss, a failed sync, ENOSPC or EMFILE, also during recovery. None of these may look like
//! damage, lose an acknowledged record or deletion, or leave a wrong transaction index.
//!
//! `KELDA_SEEDS=10000 cargo test -p storage directory_crash` runs more seeds; `KELDA_SEED=17` one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use protocol_compat::batch::BatchHeader;
use protocol_compat::ids::{LeaderEpoch, Offset, ProducerEpoch, ProducerId};

use super::compaction::{Pairs, order};
use super::node::{Fallible, NOW, Node, ROOT, config, formatted};
use super::power_loss::Dice;
use super::testkit::{DIR, marker};
use crate::dirs::OfflineDir;
use crate::disk::FileSystem;
use crate::disk::sim::{Call, Fault, PowerLoss, SimDisk};
use crate::log::{CleanupPolicy, Durability, LogConfig, LogIo};
use crate::testkit::seeds;

struct Workload {
    dice: Dice,
    config: LogConfig,
    epoch: i32,
    /// The CRC of each appended batch, and whether compaction must keep it.
    batches: BTreeMap<Offset, (u32, bool)>,
    flushed: Offset,
    /// Bounds of the log start after a crash.
    log_start: (Offset, Offset),
    high_watermark: Offset,
}

impl Workload {
    fn offset(&mut self, from: Offset, upto: Offset) -> Offset {
        Offset(from.0 + self.dice.roll(upto.0.abs_diff(from.0) + 1).cast_signed())
    }

    fn append(&mut self, node: &mut Node) {
        let gap = i64::from(self.config.cleanup_policy.compact && self.dice.chance(10));
        let offset = Offset(node.log.staged().0 + 3 * gap);
        let (is_unique, transactional) = (self.dice.chance(50), self.dice.chance(30));
        let key = if is_unique { offset.0.to_be_bytes() } else { *b"repeated" };
        let value = vec![7; usize::try_from(self.dice.roll(400)).expect("small")];
        let is_open = node.log.is_in_transaction(ProducerId(5), ProducerEpoch(0));
        let mut batch = if transactional && is_open {
            marker(5, 0, self.dice.chance(50), 1000)
        } else {
            let producer = transactional.then_some((5, 0, 0));
            Pairs { records: &[(&key, Some(&value))], producer, transactional, ..Pairs::default() }
                .batch()
        };
        self.epoch += i32::from(self.dice.chance(10));
        batch.header.base_offset = offset;
        batch.header.partition_leader_epoch = LeaderEpoch(self.epoch);
        let stays = !self.config.cleanup_policy.compact || (is_unique && !transactional);
        self.batches.insert(offset, (batch.header.crc, stays));
        node.log.stage_replicated(batch, NOW).expect("staged");
    }

    fn step(&mut self, node: &mut Node) -> Fallible {
        let (start, end) = (node.log.log_start_offset(), node.log.written());
        match self.dice.roll(40) {
            0..=17 => (0..=self.dice.roll(3)).for_each(|_| self.append(node)),
            18..=22 => node.log.request_sync(),
            23..=25 => node.log.request_checkpoint(),
            26..=27 => node.checkpoint()?,
            28..=31 => node.dir.write_durable_offsets()?,
            32 => {
                node.log.advance_log_start(self.offset(start, end));
            }
            33 => {
                node.log.tick(NOW);
                node.log.start_retention(NOW);
            }
            34..=35 => {
                node.log.start_cleaning(order(NOW.0, 1 << 14));
            }
            36 => node.scrub().map(drop)?,
            37 if self.dice.chance(30) => {
                let offset = self.offset(Offset(0), Offset(end.0 + 9));
                self.flushed = Offset(0);
                self.log_start = (offset.min(start), offset.max(start));
                node.log.truncate_fully_and_start_at(offset);
                node.log.run_blocking()?;
                self.batches.clear();
            }
            _ => {
                let offset = self.offset(start.max(Offset(end.0 - 9)), end);
                self.flushed = self.flushed.min(offset);
                node.log.truncate_to(offset);
            }
        }
        self.log_start.1 = self.log_start.1.max(node.log.log_start_offset());
        if self.dice.chance(20) {
            node.disk.open_files().expect("a cache").shrink_to(0);
        }
        node.log.run_blocking()?;
        if self.dice.chance(70) {
            let is_fsync = self.config.durability == Durability::Fsync;
            node.log.advance_high_watermark(if is_fsync {
                node.log.flushed()
            } else {
                node.log.written()
            });
        }
        self.acknowledge(node);
        Ok(())
    }

    fn acknowledge(&mut self, node: &Node) {
        self.batches.split_off(&node.log.written());
        self.flushed = node.log.flushed();
        self.log_start = (node.log.durable_log_start(), node.log.log_start_offset());
        self.high_watermark = node.log.high_watermark();
    }

    fn check(&mut self, node: &mut Node) {
        let start = node.log.log_start_offset();
        assert!((self.log_start.0..=self.log_start.1).contains(&start), "log start {start}");
        assert!(node.log.high_watermark() <= self.high_watermark.max(start));
        let view = node.view().expect("readable");
        let crc = |bytes: &bytes::Bytes| BatchHeader::parse(bytes).expect("a batch").crc;
        let end = self.flushed.max(node.log.written());
        for (offset, (expected, _)) in self.batches.range(start..end).filter(|(_, it)| it.1) {
            assert_eq!(view.batches.get(offset).map(crc), Some(*expected), "offset {offset}");
        }
        let (committed, mut open) = (view.committed(), BTreeSet::new());
        for (offset, bytes) in view.batches.range(..view.offsets[1]) {
            let header = BatchHeader::parse(bytes).expect("a batch");
            if !header.attributes.is_control() {
                open.extend(
                    (header.producer().is_some() && header.records_count > 0).then_some(*offset),
                );
            } else if let Some(marker) =
                crate::format::marker::parse(&header, bytes).expect("valid")
            {
                for data in std::mem::take(&mut open) {
                    assert_eq!(committed.contains(&data), !marker.aborted, "transaction at {data}");
                }
            }
        }
        node.scrub().expect("intact");
        self.acknowledge(node);
    }

    /// Plans a fault within the next `calls` calls.
    fn arm(&mut self, disk: &SimDisk, calls: u64) {
        let after = u32::try_from(self.dice.roll(calls / 3)).expect("small");
        let (call, errno, times) = match self.dice.roll(7) {
            0 => (Call::Open, libc::EMFILE, 3),
            1 => (Call::Write, libc::ENOSPC, 3),
            2 if self.config.durability == Durability::Fsync => (Call::Sync, libc::EIO, 1),
            _ => return disk.power_off_at(disk.changes() + self.dice.roll(calls)),
        };
        disk.inject(Fault { call, path_part: String::new(), after, times, errno });
    }

    fn crash(&mut self, disk: &SimDisk, ended: Fallible) -> SimDisk {
        assert_eq!(ended.as_ref().err().and_then(|failure| failure.damage()), None);
        match self.dice.roll(6) {
            0..=2 => disk.kill(),
            3 => disk.power_loss(PowerLoss::DropUnsynced),
            _ => disk.power_loss(PowerLoss::Random),
        }
    }
}

fn run(seed: u64) {
    let mut dice = Dice::new(seed);
    let config = LogConfig {
        segment_bytes: if dice.chance(20) { 12_000 } else { 1500 },
        durability: if dice.chance(30) { Durability::PageCache } else { Durability::Fsync },
        cleanup_policy: CleanupPolicy { delete: true, compact: dice.chance(40) },
        retention_bytes: Some(6000),
        ..config()
    };
    let (epoch, batches, flushed, log_start, high_watermark) = Default::default();
    let mut work = Workload { dice, config, epoch, batches, flushed, log_start, high_watermark };
    let mut disk = formatted(seed);
    for _ in 0..8 {
        let tool = OfflineDir::read(Arc::new(disk.clone()), ROOT.as_ref()).expect("opened");
        assert_eq!(tool.inspect(DIR.as_ref()).expect("read").damage, []);
        if work.dice.chance(50) {
            disk.open_files().expect("a cache").set_capacity(4);
        }
        let mut node = Node::start(&disk, work.config.clone()).expect("no damage");
        work.check(&mut node);
        work.arm(&disk, 200);
        let ended = (0..20).try_for_each(|_| work.step(&mut node));
        let ended = if node.log.is_idle() { ended.and_then(|()| node.close()) } else { ended };
        disk = work.crash(&disk, ended);
        while work.dice.chance(30) {
            work.arm(&disk, 30);
            let ended = Node::start(&disk, work.config.clone()).map(drop);
            disk = work.crash(&disk, ended);
        }
    }
}

#[test]
fn no_crash_or_shortage_looks_like_damage_or_loses_anything() {
    let failed = seeds(0..100).filter(|seed| std::panic::catch_unwind(|| run(*seed)).is_err());
    assert_eq!(failed.take(8).collect::<Vec<_>>(), [0; 0], "failed seeds; run one with KELDA_SEED");
}

#[test]
fn a_log_start_that_finds_the_disk_full_frees_segments_and_is_saved_later() {
    for is_freed in [false, true] {
        let mut node = Node::filled();
        let (disk, segments) = (node.disk.clone(), node.log.segment_count());
        let start = Offset(node.log.high_watermark().0 - 1);
        let (path_part, errno) = (String::new(), libc::ENOSPC);
        disk.inject(Fault { call: Call::Write, path_part, after: 0, times: u32::MAX, errno });
        node.log.advance_log_start(start);
        node.log.run_blocking().expect("the log stays online");
        assert!(node.log.is_log_start_deferred() && node.log.needs_tick() && node.log.is_idle());
        assert_eq!(node.log.durable_log_start(), Offset(4));
        node.log.start_retention_with(NOW, || false);
        node.log.run_blocking().expect("the log stays online");
        assert!(node.log.segment_count() < segments);
        disk.heal();
        if is_freed {
            node.log.tick(NOW);
            node.log.run_blocking().expect("saved");
        }
        let durable = node.log.durable_log_start();
        assert_eq!(durable == start, is_freed, "{durable}");
        let disk = disk.power_loss(PowerLoss::DropUnsynced);
        assert_eq!(
            Node::start(&disk, config()).expect("no damage").log.log_start_offset(),
            durable
        );
    }
}

#[test]
fn a_log_start_that_counts_as_durable_on_a_full_disk_survives_a_power_loss() {
    for (jobs, errno) in (1..4).flat_map(|jobs| [(jobs, libc::ENOSPC), (jobs, libc::EDQUOT)]) {
        let mut node = Node::filled();
        let (disk, before) = (node.disk.clone(), node.log.durable_log_start());
        let path_part = String::new();
        disk.inject(Fault { call: Call::Write, path_part, after: 0, times: u32::MAX, errno });
        node.log.advance_log_start(Offset(node.log.high_watermark().0 - 1));
        node.log.start_retention_with(NOW, || false);
        for _ in 0..jobs {
            if let Some(LogIo::Job(job)) = node.log.next_io() {
                node.log.job_done(job.run()).expect("the log stays online");
            }
        }
        node.dir.write_durable_offsets().expect("the log directory stays online");
        let (durable, disk) =
            (node.log.durable_log_start(), disk.power_loss(PowerLoss::DropUnsynced));
        assert!(durable > before);
        let node = Node::start(&disk, config()).expect("no damage");
        assert_eq!(node.log.log_start_offset(), durable, "after {jobs} jobs");
    }
}
