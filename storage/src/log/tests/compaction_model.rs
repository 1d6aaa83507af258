//! Random lives of a compacted log beside a plain list of its records.
//!
//! `KELDA_SEEDS=10000 cargo test -p storage compaction_model` runs so many seeds; `KELDA_SEED=17` one.
//!
//! Appends (plain, idempotent, transactional, all codecs, tombstones), cleanings with much and little memory, retention,
//! DeleteRecords, truncation, clean stops and kills. After each deed every record that is missing must have had a reason to go,
//! and after each cleaning those with a reason must be gone.

use std::collections::{BTreeMap, BTreeSet};

use protocol_compat::compression::Codec;
use protocol_compat::ids::{Offset, Timestamp};

use super::compaction::{MAP_BYTES, Pairs, Seen, config, order};
use super::power_loss::Dice;
use super::testkit::{T, marker};
use crate::log::{CleaningOutcome, CleanupPolicy, LogConfig, StageOutcome};
use crate::testkit::seeds;

const KEYS: u64 = 9;
const DELETE_RETENTION_MS: i64 = 20;

/// What was appended at an offset.
#[derive(Clone, Debug)]
struct Told {
    seen: Seen,
    /// Its transaction.
    transaction: Option<usize>,
    /// The first time that a cleaning met it, which counts for tombstones.
    met: Option<i64>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum End {
    Open,
    Committed,
    Aborted,
}

struct World {
    dice: Dice,
    t: T,
    told: BTreeMap<i64, Told>,
    transactions: Vec<End>,
    /// For each producer: next sequence, open transaction.
    producers: BTreeMap<i64, (i32, Option<usize>)>,
    /// For each producer: where its last batch ends.
    last_batches: BTreeMap<i64, i64>,
    high_watermark: i64,
    /// Everything before was cleaned.
    clean_to: i64,
}

impl World {
    fn new(seed: u64) -> Self {
        let mut dice = Dice::new(seed);
        let delete = dice.chance(30);
        let config = LogConfig {
            segment_bytes: 300 + u32::try_from(dice.roll(900)).expect("small"),
            segment_index_bytes: if dice.chance(20) { 60 } else { 10_000 },
            cleanup_policy: CleanupPolicy { delete, compact: true },
            retention_ms: delete.then_some(150),
            delete_retention_ms: DELETE_RETENTION_MS,
            file_delete_delay_ms: 3,
            ..config()
        };
        let mut t = T::new(config);
        t.now = 1000;
        Self {
            dice,
            t,
            told: BTreeMap::new(),
            transactions: Vec::new(),
            producers: BTreeMap::new(),
            last_batches: BTreeMap::new(),
            high_watermark: 0,
            clean_to: 0,
        }
    }

    fn deed(&mut self) {
        self.t.now += i64::try_from(self.dice.roll(4)).expect("small");
        match self.dice.roll(100) {
            0..=64 => self.append(),
            65..=71 => self.end_transaction(),
            72..=85 => self.clean(),
            86..=89 => {
                self.t.log.tick(Timestamp(self.t.now));
                self.t.log.start_retention(Timestamp(self.t.now));
                self.work();
            }
            90..=91 => self.delete_records(),
            92..=94 => self.truncate(),
            95..=97 => self.restart(false),
            _ => self.restart(true),
        }
        self.check();
    }

    /// Carries out what the log asks for, and commits some of it.
    fn work(&mut self) {
        while let Some(io) = self.t.log.next_io() {
            self.t.carry_out(io);
        }
        if self.dice.chance(80) {
            self.high_watermark = self.t.log.written().0;
        }
        self.t.log.advance_high_watermark(Offset(self.high_watermark));
    }

    fn append(&mut self) {
        let codecs = [Codec::None, Codec::None, Codec::None, Codec::Lz4, Codec::Zstd];
        let codec = codecs[usize::try_from(self.dice.roll(5)).expect("small")];
        let keys: Vec<[u8; 1]> = (0..1 + self.dice.roll(4))
            .map(|_| [b'a' + u8::try_from(self.dice.roll(KEYS)).expect("small")])
            .collect();
        let values: Vec<Option<Vec<u8>>> = keys
            .iter()
            .map(|_| {
                (!self.dice.chance(25))
                    .then(|| vec![b'v'; usize::try_from(self.dice.roll(40)).expect("small")])
            })
            .collect();
        let records: Vec<(&[u8], Option<&[u8]>)> =
            keys.iter().zip(&values).map(|(key, value)| (&key[..], value.as_deref())).collect();
        let id = 1 + i64::try_from(self.dice.roll(3)).expect("small");
        let (sequence, open) = self.producers.get(&id).copied().unwrap_or((0, None));
        let idempotent = open.is_some() || self.dice.chance(50);
        let transactional = open.is_some() || (idempotent && self.dice.chance(40));
        let transaction = transactional.then(|| {
            open.unwrap_or_else(|| {
                self.transactions.push(End::Open);
                self.transactions.len() - 1
            })
        });
        let pairs = Pairs {
            records: &records,
            timestamp: self.t.now,
            codec,
            producer: idempotent.then_some((id, 0, sequence)),
            transactional,
        };
        let outcome = self.t.try_stage_batch(pairs.batch()).expect("appended");
        let StageOutcome::Appended(appended) = outcome else { panic!("nothing is sent twice") };
        let base = appended.base_offset.0;
        for ((at, timestamp), (key, value)) in (base..).zip(self.t.now..).zip(&records) {
            let value = value.map(<[u8]>::to_vec);
            let seen = Seen { offset: at, timestamp, key: key.to_vec(), value };
            self.told.insert(at, Told { seen, transaction, met: None });
        }
        if idempotent {
            let next = sequence + i32::try_from(records.len()).expect("few");
            self.producers.insert(id, (next, transaction));
            self.last_batches.insert(id, appended.last_offset.0);
        }
        self.work();
    }

    fn end_transaction(&mut self) {
        let open = self.producers.iter().find_map(|(id, (_, open))| Some((*id, (*open)?)));
        let Some((id, transaction)) = open else { return };
        let aborts = self.dice.chance(50);
        let batch = marker(id, 0, aborts, self.t.now);
        self.t.try_stage_batch(batch).expect("appended");
        self.transactions[transaction] = if aborts { End::Aborted } else { End::Committed };
        self.producers.entry(id).and_modify(|(_, open)| *open = None);
        self.work();
    }

    fn clean(&mut self) {
        let map_bytes = if self.dice.chance(30) { 16 * 7 } else { MAP_BYTES };
        if !self.t.log.start_cleaning(order(self.t.now, map_bytes)) {
            return;
        }
        if self.dice.chance(10) {
            // It is stopped after a few steps.
            for _ in 0..self.dice.roll(8) {
                if let Some(io) = self.t.log.next_io() {
                    self.t.carry_out(io);
                }
            }
            self.t.log.stop_cleaning();
        }
        let now = self.t.now;
        self.work();
        let outcome = self.t.log.take_cleaning().expect("it has ended");
        let end = self.t.log.last_stable_offset().0;
        for told in self.told.range_mut(..end).map(|(_, told)| told) {
            // Also a stopped one may have met it.
            told.met.get_or_insert(now);
        }
        match outcome {
            CleaningOutcome::Done(report) => {
                assert!(report.upto.0 <= end, "cleaned past what is decided");
                self.clean_to = self.clean_to.max(report.upto.0);
                self.check_clean(report.upto.0, now);
            }
            CleaningOutcome::Stopped => {}
            other => panic!("{other:?}"),
        }
    }

    fn is_aborted(&self, told: &Told) -> bool {
        told.transaction.is_some_and(|at| self.transactions[at] == End::Aborted)
    }

    /// What may go is gone from the part before `upto`.
    fn check_clean(&mut self, upto: i64, now: i64) {
        let mut keys = BTreeSet::new();
        for seen in self.t.all().into_iter().rev().filter(|seen| seen.offset < upto) {
            let told = &self.told[&seen.offset];
            assert!(!self.is_aborted(told), "an aborted record is left: {seen:?}");
            assert!(keys.insert(seen.key.clone()), "an older record of a key is left: {seen:?}");
            let is_due = seen.value.is_none() && told.met.is_some_and(|met| now >= met + 1000);
            assert!(!is_due, "a tombstone is left: {seen:?}");
        }
    }

    fn delete_records(&mut self) {
        let start = self.t.log.log_start_offset().0;
        let reach = u64::try_from(self.high_watermark - start).unwrap_or(0);
        if reach > 0 {
            let to = start + i64::try_from(self.dice.roll(reach.min(20))).expect("small");
            self.t.log.advance_log_start(Offset(to));
            self.work();
        }
    }

    /// Cuts what is not committed, as a follower does.
    fn truncate(&mut self) {
        let end = self.t.log.written().0;
        if self.high_watermark >= end {
            return;
        }
        self.t.log.truncate_to(Offset(self.high_watermark));
        self.work();
        let end = self.t.log.written().0;
        self.high_watermark = self.high_watermark.min(end);
        self.told.split_off(&end);
        self.forget_producers();
    }

    /// Takes the producers from the log, after it has lost records.
    fn forget_producers(&mut self) {
        self.producers.clear();
        self.last_batches.clear();
        for view in self.t.log.producers() {
            let id = view.producer_id.0;
            let next = view.last_sequence.map_or(0, |last| last + 1);
            let transaction = view.transaction_start.map(|start| {
                let at = self.told[&start.0].transaction.expect("it begins with a record");
                // Its marker may be what was cut off.
                self.transactions[at] = End::Open;
                at
            });
            self.producers.insert(id, (next, transaction));
        }
    }

    fn restart(&mut self, clean: bool) {
        self.work();
        let first_dirty = self.t.log.first_dirty_offset();
        // The checkpoint may be older than the last cleaning.
        let told = first_dirty.filter(|_| self.dice.chance(70));
        let fresh = T::new(LogConfig::default());
        let t = std::mem::replace(&mut self.t, fresh);
        self.t = t.reopen(clean);
        if let Some(offset) = told {
            self.t.log.set_first_dirty_offset(offset);
        }
        self.t.log.advance_high_watermark(Offset(self.high_watermark));
        self.work();
    }

    fn check(&mut self) {
        let start = self.t.log.log_start_offset().0;
        let mut there = BTreeSet::new();
        for seen in self.t.all() {
            assert_eq!(self.told.get(&seen.offset).map(|told| &told.seen), Some(&seen));
            there.insert(seen.offset);
        }
        // Newest committed record of each key so far, from the end.
        let mut newer: BTreeSet<&[u8]> = BTreeSet::new();
        for (offset, told) in self.told.range(start..).rev() {
            let is_aborted = self.is_aborted(told);
            let was_met = told.met.is_some();
            let expires = told.met.is_some_and(|met| self.t.now >= met + DELETE_RETENTION_MS);
            let may_go = was_met
                && (is_aborted
                    || newer.contains(&told.seen.key[..])
                    || (told.seen.value.is_none() && expires));
            assert!(
                there.contains(offset) || may_go,
                "{told:?} is gone; the log starts at {start}"
            );
            if !is_aborted && was_met {
                newer.insert(&told.seen.key);
            }
        }
        // Who reads the log from its start, as a new replica does, knows the producers.
        let batches = self.t.batches(start);
        let batches: BTreeSet<(i64, i64)> = batches
            .iter()
            .filter(|(header, _)| !header.attributes.is_control())
            .map(|(header, _)| (header.producer_id.0, header.last_offset().0))
            .collect();
        let views = self.t.log.producers();
        for (id, last) in self.last_batches.iter().filter(|(_, last)| **last >= start) {
            assert!(batches.contains(&(*id, *last)), "the last batch of producer {id} is gone");
            let view = views.iter().find(|view| view.producer_id.0 == *id);
            let sequence = view.and_then(|view| view.last_sequence);
            assert_eq!(sequence, Some(self.producers[id].0 - 1), "of producer {id}");
        }
    }
}

fn run(seed: u64) {
    let mut world = World::new(seed);
    for _ in 0..120 {
        world.deed();
    }
}

#[test]
fn compaction_model_loses_nothing_and_leaves_nothing() {
    for seed in seeds(0..100) {
        let result = std::panic::catch_unwind(|| run(seed));
        if result.is_err() {
            panic!(
                "seed {seed}: again by KELDA_SEED={seed} cargo test -p storage compaction_model"
            );
        }
    }
}
