//! A patch of a compacted segment restores its very bytes or writes nothing, however differently
//! the leader has compacted.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::AtomicBool;

use protocol_compat::batch::BatchIter;
use protocol_compat::ids::Offset;

use super::compaction::{self, MAP_BYTES, Pairs, order};
use super::node::{Harm, NOW, Node, Stop, TOPIC, UNIQUE, files, formatted, open_dir, partition};
use super::power_loss::Dice;
use crate::disk::sim::SimDisk;
use crate::disk::{FileSystem, OpenMode};
use crate::log::{LogConfig, PatchStep};
use crate::testkit::seeds;

const BATCHES: i64 = 80;

fn config() -> LogConfig {
    LogConfig { segment_bytes: 2500, ..compaction::config() }
}

fn below(random: &mut Dice, end: usize) -> usize {
    usize::try_from(random.roll(end as u64)).expect("less than the end")
}

/// The same records for each seed, compacted after these batches.
fn replica(seed: u64, cleanings: &[i64]) -> Node {
    let (mut node, mut random) =
        (Node::start(&formatted(seed), config()).expect("started"), Dice::new(seed));
    for at in 0..BATCHES {
        // Batches of one size fill any range exactly.
        if seed % 4 < 2 {
            let records = &[(&[random.roll(60).to_le_bytes()[0]][..], Some(&[7; 9][..]))];
            let pairs = Pairs { records, timestamp: 1000 + at, ..Pairs::default() };
            node.append(pairs.batch(), 0).expect("appended");
        } else {
            let pairs = [(); 3].map(|()| {
                (
                    [random.roll(100).to_le_bytes()[0]],
                    random.chance(88).then(|| vec![7; below(&mut random, 40)]),
                )
            });
            let records = pairs.each_ref().map(|(key, value)| (&key[..], value.as_deref()));
            let pairs = Pairs {
                records: &records[..1 + below(&mut random, 3)],
                timestamp: 1000 + at * 3,
                ..Pairs::default()
            };
            node.append(pairs.batch(), 0).expect("appended");
        }
        if cleanings.contains(&at) {
            node.log.roll_active_segment(NOW);
            node.commit().expect("sealed");
            assert!(node.log.start_cleaning(order(2000 + at * 100, MAP_BYTES)));
            node.commit().expect("cleaned");
        }
    }
    node
}

fn damage(disk: &SimDisk, path: &Path, intact: &[u8], random: &mut Dice) {
    let (size, at) = (intact.len(), below(random, intact.len()));
    let write = |bytes: Vec<u8>, at: usize| {
        let file = disk.open(path, OpenMode::ReadWrite).expect("opened");
        file.write_all_at(&[bytes.into()], at as u64)
            .and_then(|()| file.sync_data())
            .expect("written");
    };
    match random.roll(8) {
        0 => Harm::Remove.apply(disk, path),
        1 => Harm::Truncate(at).apply(disk, path),
        2 => disk.add_bad_sector(path, at as u64).expect("a file"),
        3 => write(vec![0xee; 300.min(size - at)], at),
        4 | 5 => {
            let starts = BatchIter::new(intact).map_while(|batch| Some(batch.ok()?.position));
            let base_offset = starts.take_while(|start| *start <= at).last().unwrap_or(0) + 7;
            write(vec![intact[base_offset] ^ 1 << random.roll(4)], base_offset);
        }
        _ => Harm::Flip(at).apply(disk, path),
    }
}

fn patch(
    disk: &SimDisk,
    leader: &BTreeMap<Offset, bytes::Bytes>,
    per_response: usize,
) -> PatchStep {
    let dir = open_dir(disk).expect("opened");
    let begun = dir.begin_patch(&partition(), TOPIC, &config(), UNIQUE).expect("no failure");
    let Some(mut patch) = begun else { return PatchStep::Impossible };
    let mut records = Vec::new();
    loop {
        match patch.advance(&records, &AtomicBool::default()) {
            PatchStep::Fetch(offset) => {
                records = leader
                    .range(offset..)
                    .take(per_response)
                    .flat_map(|it| it.1.to_vec())
                    .collect();
            }
            step => return step,
        }
    }
}

/// Whether the segment was patched; `None` if the damage cannot be noticed.
fn run(seed: u64, is_same: bool) -> Option<bool> {
    let mut random = Dice::new(!seed);
    let cleanings = [20, 50].map(|first| first + random.roll(20).cast_signed());
    let other = [0, 40].map(|first| first + random.roll(39).cast_signed());
    let leader =
        replica(seed, if is_same { &cleanings } else { &other[..below(&mut random, 3)] }).batches();
    let disk = replica(seed, &cleanings).stop(Stop::Clean);
    let mut segments = files(&disk, ".log");
    segments.pop_last();
    segments.retain(|_, bytes| !bytes.is_empty());
    let chosen = below(&mut random, segments.len());
    let (path, intact) = segments.into_iter().nth(chosen)?;
    damage(&disk, &path, &intact, &mut random);
    let damaged = files(&disk, ".log");
    if let Ok(node) = Node::start(&disk, config()) {
        // A base offset can change within a gap.
        let failure = node.scrub().err()?;
        node.dir.mark_damaged(&partition(), failure.damage().expect("damage")).expect("marked");
    }
    let disk = disk.kill();
    if patch(&disk, &leader.expect("readable"), 1 + below(&mut random, 8)) != PatchStep::Done {
        let found = files(&disk, ".log");
        let is_own = |at: usize| {
            [&intact, &damaged[&path]].iter().any(|it| it.get(at) == found[&path].get(at))
        };
        assert!(found == damaged || (0..found[&path].len()).all(is_own), "seed {seed}");
        return Some(false);
    }
    let batches = |bytes: &[u8]| {
        Vec::from_iter(
            BatchIter::new(bytes).flatten().map(|it| (it.header.base_offset.0, it.header.crc)),
        )
    };
    let found = &files(&disk, ".log")[&path];
    assert!(*found == intact, "seed {seed}: {:?} became {:?}", batches(&intact), batches(found));
    Node::start(&disk.kill(), config()).and_then(|node| node.scrub()).expect("repaired");
    Some(true)
}

#[test]
fn a_patch_writes_only_the_segments_own_batches() {
    let mut counts = BTreeMap::<_, u32>::new();
    for seed in seeds(0..150) {
        for is_same in [true, false] {
            *counts.entry((is_same, run(seed, is_same))).or_default() += 1;
        }
    }
    let count = |key| counts.get(&key).copied().unwrap_or(0);
    println!("{counts:?}");
    assert!(count((true, Some(false))) * 2 <= count((true, Some(true))), "{counts:?}");
}
