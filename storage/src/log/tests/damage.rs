//! Every kind of file, damaged in every way after every kind of stop: derived files are rebuilt,
//! and damaged records are reported and never served.

use std::path::Path;

use protocol_compat::ids::{Offset, TopicId, Uuid};

use super::node::{
    Harm, NOW, Node, ROOT, Stop, TOPIC, UNIQUE, config, files, files_in, formatted, open_dir,
    partition, truncate_damaged,
};
use super::testkit::{DIR, Spec, T, args, batch, marker};
use crate::disk::FileSystem;
use crate::disk::plain::PlainFs;
use crate::disk::sim::PowerLoss;
use crate::format::names::{MANIFEST, META_PROPERTIES, PartitionDirKind};
use crate::log::{Durability, LogConfig, OpenArgs};

const STOPS: [Stop; 3] = [Stop::Clean, Stop::Kill, Stop::PowerLoss];

#[test]
fn damage_to_any_file_without_records_changes_nothing_that_clients_see() {
    let expected = Node::filled().view().expect("readable");
    let indexes = files(&Node::filled().stop(Stop::Clean), "index");
    for stop in STOPS {
        let stopped = Node::filled().stop(stop);
        let mut all = files(&stopped, "");
        all.retain(|path, _| {
            path.extension().is_none_or(|it| it != "log") && !path.ends_with(META_PROPERTIES)
        });
        assert!(all.len() > 24, "{:?}", all.keys());
        for (path, bytes) in all {
            for harm in Harm::all(&path, &bytes) {
                let (disk, case) = (stopped.kill(), format!("{stop:?} {path:?} {harm:?}"));
                harm.apply(&disk, &path);
                let mut node = Node::start(&disk, config()).expect(&case);
                assert_eq!(node.view().expect(&case), expected, "{case}");
                node.scrub().expect(&case);
                assert_eq!(files(&node.stop(Stop::Clean), "index"), indexes, "{case}");
            }
        }
    }
}

#[test]
fn damaged_records_are_reported_and_a_follower_keeps_only_a_verified_prefix() {
    let expected = Node::filled().batches().expect("readable");
    for stop in STOPS {
        let stopped = Node::filled().stop(stop);
        let mut longest_prefix = 0;
        for (path, bytes) in files(&stopped, ".log") {
            for harm in Harm::all(&path, &bytes) {
                let (disk, case) = (stopped.kill(), format!("{stop:?} {path:?} {harm:?}"));
                harm.apply(&disk, &path);
                let before = files(&disk, ".log");
                if let Ok(mut node) = Node::start(&disk, config()) {
                    let (read, scrubbed) = (node.batches(), node.scrub());
                    // Damage below the log start need not affect readers.
                    assert!(
                        read.map_or_else(|it| it.damage().is_some(), |it| it == expected),
                        "{case}"
                    );
                    let Err(failure) = scrubbed else {
                        assert!(
                            matches!(harm, Harm::Flip(..200))
                                && before.keys().next() == Some(&path),
                            "{case}"
                        );
                        continue;
                    };
                    node.dir
                        .mark_damaged(&partition(), failure.damage().expect(&case))
                        .expect("marked");
                }
                let disk = disk.power_loss(PowerLoss::DropUnsynced);
                let failure = Node::start(&disk, config()).map(drop).expect_err(&case);
                let damage = failure.damage().expect(&case);
                assert_eq!(
                    (&damage.path, damage.expected_end),
                    (&path, Some(Offset(52))),
                    "{case}"
                );
                assert!(failure.to_string().contains("`kelda log repair /data/t-0`"));
                assert_eq!(files(&disk, ".log"), before, "{case}");

                let repaired = open_dir(&disk).and_then(|dir| truncate_damaged(&dir));
                let stray = repaired.expect(&case).map(|dir| files_in(&disk, &dir, ".log"));
                let after = files(&disk, ".log")
                    .into_values()
                    .chain(stray.unwrap_or_default().into_values());
                assert!(after.flatten().eq(before.into_values().flatten()), "{case}");
                let mut node =
                    Node::start(&disk.power_loss(PowerLoss::DropUnsynced), config()).expect(&case);
                let kept = node.batches().expect(&case);
                assert!(kept.iter().eq(expected.range(..node.log.written())), "{case}");
                longest_prefix = longest_prefix.max(kept.len());
            }
        }
        assert_eq!(longest_prefix, expected.len() - 1);
    }
}

#[test]
fn a_missing_partition_directory_is_damage_only_for_the_same_topic() {
    for stop in STOPS {
        let disk = Node::filled().stop(stop);
        disk.remove_dir_all(DIR.as_ref()).expect("removed");
        for _ in 0..2 {
            assert!(Node::start(&disk, config()).is_err_and(|it| it.damage().is_some()));
        }
        let (dir, other) = (open_dir(&disk).expect("opened"), TopicId(Uuid::from_u128(6)));
        let (log, _) = dir.open_log(&partition(), other, config(), UNIQUE, NOW).expect("a new log");
        assert_eq!(log.written(), Offset(0));
    }
}

#[test]
fn after_a_kill_a_flipped_bit_is_damage_even_above_every_recorded_offset() {
    for durability in [Durability::Fsync, Durability::PageCache] {
        for position in [70, 88 + 70] {
            let config = LogConfig { durability, ..config() };
            let mut node = Node::start(&formatted(1), config.clone()).expect("started");
            for _ in 0..2 {
                node.append(batch(Spec { fill: 7, ..Spec::default() }), 0).expect("appended");
            }
            let disk = node.stop(Stop::Kill);
            let (path, _) = files(&disk, ".log").pop_first().expect("a segment");
            Harm::Flip(position).apply(&disk, &path);
            for _ in 0..2 {
                assert!(Node::start(&disk, config.clone()).is_err_and(|it| it.damage().is_some()));
            }
            // Restoring the file is enough.
            Harm::Flip(position).apply(&disk, &path);
            assert_eq!(Node::start(&disk, config).expect("started").log.written(), Offset(2));
        }
    }
}

#[test]
fn the_scrubber_rebuilds_derived_files_and_finds_damage_in_a_running_log() {
    let node = Node::filled();
    assert_eq!(node.scrub().expect("intact"), 0);
    for suffix in [".index", ".timeindex", ".txnindex", ".metadata", "epoch-checkpoint", MANIFEST] {
        for harm in [Harm::Flip(0), Harm::Truncate(0), Harm::Remove] {
            let (path, bytes) = files(&node.disk, suffix).pop_first().expect("a file");
            harm.apply(&node.disk, &path);
            assert_eq!(node.scrub().expect("rebuilt"), 1, "{suffix} {harm:?}");
            assert_eq!(node.scrub().expect("intact"), 0, "{suffix} {harm:?}");
            assert!(suffix == MANIFEST || files(&node.disk, suffix)[&path] == bytes);
        }
    }
    let (active, bytes) = files(&node.disk, ".log").pop_last().expect("a segment");
    Harm::Flip(bytes.len() - 5).apply(&node.disk, &active);
    assert!(node.scrub().is_err_and(|it| it.damage().is_some_and(|it| it.path == active)));
}

#[test]
fn a_log_that_another_program_truncated_opens_despite_the_side_files() {
    let disk = Node::filled().stop(Stop::Clean);
    for path in files(&disk, ".deleted").keys() {
        Harm::Remove.apply(&disk, path);
    }
    let args = OpenArgs { recovery_point: Offset(52), ..args() };
    let mut other = T::open(std::sync::Arc::new(disk.clone()), DIR.as_ref(), config(), args);
    other.log.truncate_to(Offset(20));
    other.run();
    drop(other.reopen(true));
    for name in ["recovery-point-offset-checkpoint", "replication-offset-checkpoint"] {
        let path = Path::new(ROOT).join(name);
        crate::small_files::replace(&disk, &path, b"0\n1\nt 0 20\n".to_vec()).expect("written");
    }
    let mut node = Node::start(&disk, config()).expect("started");
    node.append(batch(Spec::default()), 9).expect("appended");
    let node = Node::start(&node.stop(Stop::Kill), config()).expect("started");
    assert_eq!(node.log.written(), Offset(21));
}

#[test]
fn a_truncation_below_the_high_watermark_sets_the_records_aside() {
    let mut node = Node::filled();
    let committed = node.batches().expect("readable").split_off(&Offset(20));
    node.log.truncate_to(Offset(20));
    // A checkpoint that races with the truncation must not restore the old positions.
    let racing = node.log.positions();
    node.log.run_blocking().expect("truncated");
    assert!(racing.recovery_point.max(racing.high_watermark) <= Offset(20));
    assert_eq!(node.dir.set_aside_count(), 1);
    let disk = node.disk.power_loss(PowerLoss::DropUnsynced);
    let dir = open_dir(&disk).expect("opened");
    assert_eq!(dir.checkpoints().get(&partition()).map(|it| it.recovery_point), Some(Offset(20)));
    let stray = dir.partitions().expect("listed").pop().expect("a directory");
    assert_eq!(stray.kind, PartitionDirKind::Stray);
    let kept = files_in(&disk, &stray.path, ".log").into_values().flatten();
    assert!(kept.eq(committed.into_values().flatten()));
}

#[test]
fn no_marker_vouches_for_a_log_that_was_never_recovered() {
    let disk = Node::filled().stop(Stop::PowerLoss);
    let dir = open_dir(&disk).expect("opened");
    dir.recovered();
    dir.close(1).expect("closed");
    let dir = open_dir(&disk).expect("opened");
    assert!(!dir.was_clean() && !dir.kept_page_cache());
    dir.recovered();
    dir.open_log(&partition(), TOPIC, config(), UNIQUE, NOW).expect("recovered");
    assert!(open_dir(&disk.kill()).expect("opened").kept_page_cache());
}

#[test]
fn uncached_reads_need_no_alignment() {
    let dir = tempfile::tempdir().expect("a directory");
    let (path, bytes) = (dir.path().join("f"), Vec::from_iter((0..=250).cycle().take(10_000)));
    std::fs::write(&path, &bytes).expect("written");
    let file = PlainFs.open_uncached(&path).expect("opened");
    for (position, len) in [(0, 4096), (1, 1), (4000, 5000), (9990, 100), (10_000, 7)] {
        let mut read = vec![0; len];
        let count = file.read_at(&mut read, position as u64).expect("read");
        assert_eq!(read[..count], bytes[position..bytes.len().min(position + len)]);
    }
}

#[test]
fn scrubbing_the_indexes_of_another_program_reports_nothing_and_keeps_aborted_transactions() {
    let mut node = Node::start(&formatted(1), config()).expect("started");
    let data = Spec { producer: Some((5, 0, 0)), attributes: 0x10, ..Spec::default() };
    for first in [batch(data), marker(5, 0, true, 1000)] {
        node.append(first, 0).expect("appended");
        for _ in 0..25 {
            node.append(batch(Spec::default()), 0).expect("appended");
        }
    }
    let expected = node.view().expect("readable").aborted;
    assert_eq!(expected.len(), 1);
    let disk = node.stop(Stop::Clean);
    Harm::Remove.apply(&disk, &Path::new(DIR).join(MANIFEST));
    for path in files(&disk, ".snapshot").keys() {
        let empty = crate::format::producer_snapshot::encode(&[]);
        crate::small_files::replace(&disk, path, empty).expect("written");
    }
    let config = LogConfig { index_interval_bytes: 400, ..config() };
    let mut node = Node::start(&disk, config).expect("started");
    assert_eq!(node.scrub().expect("intact"), 0);
    assert_eq!(node.view().expect("readable").aborted, expected);
}
