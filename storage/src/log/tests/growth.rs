//! Exact counts on the simulated disk: what an operation costs does not follow the size of the log
//! or of the directory, and the mechanisms that ensure this lose nothing.

use std::path::Path;

use protocol_compat::ids::{LeaderEpoch, Offset, PartitionIndex, Timestamp, TopicPartition};

use super::node::{Fallible, Harm, NOW, Node, Stop, TOPIC, UNIQUE, config, formatted, open_dir};
use super::testkit::{DIR, Spec, T, batch};
use crate::checkpointer::{Load, Pace};
use crate::dirs::LogDir;
use crate::disk::FileSystem;
use crate::disk::sim::{Call, Fault, PowerLoss, SimDisk};
use crate::format::names::MANIFEST;
use crate::log::{LeaderAppend, Log, LogConfig, LogSlice, Lookup, ReadError};
use crate::small_files;

const CAPACITY: usize = 8;

fn name(index: i32) -> TopicPartition {
    TopicPartition { topic: "t".into(), partition: PartitionIndex(index) }
}

fn open_logs(dir: &LogDir, count: i32) -> Vec<Log> {
    let open = |at| dir.open_log(&name(at), TOPIC, LogConfig::default(), UNIQUE, NOW);
    (0..count).map(|at| open(at).expect("opened").0).collect()
}

/// Writes one batch without a sync.
fn write(log: &mut Log, spec: Spec) -> Fallible {
    let leader = LeaderAppend { leader_epoch: LeaderEpoch(0), now: NOW };
    log.stage(batch(spec), leader).expect("staged");
    log.run_blocking()
}

fn read(log: &mut Log, from: i64, max_bytes: u32, min_one_batch: bool) -> LogSlice {
    loop {
        match log.read(Offset(from), max_bytes, log.written(), min_one_batch) {
            Err(ReadError::Cold(cold)) => cold.warm().expect("warmed"),
            slice => return slice.expect("readable"),
        }
    }
}

fn small_cache(seed: u64) -> SimDisk {
    let disk = formatted(seed);
    disk.open_files().expect("a cache").set_capacity(CAPACITY);
    disk
}

/// Appends batches that each fill a segment, with the offset as the timestamp.
fn roll(node: &mut Node, segments: i64) {
    for _ in 0..segments {
        let spec = Spec { value_bytes: 600, timestamp: node.log.staged().0, ..Spec::default() };
        node.append(batch(spec), 0).expect("appended");
    }
}

fn manifest_lines(disk: &SimDisk) -> Vec<usize> {
    let bytes = small_files::read(disk, &Path::new(DIR).join(MANIFEST)).expect("read");
    bytes.split_inclusive(|byte| *byte == b'\n').map(<[u8]>::len).collect()
}

#[test]
fn a_roll_writes_a_constant_number_of_manifest_bytes() {
    let mut node = Node::start(&formatted(1), config()).expect("started");
    node.disk.count_transfers(MANIFEST);
    for rolls in [50, 250] {
        roll(&mut node, rolls);
        let each = node.disk.take_transferred_bytes() / rolls.unsigned_abs();
        assert!(each < 250, "{each} bytes for each of {rolls} rolls");
    }
    assert!(manifest_lines(&node.disk).len() > 1);
    assert_eq!(manifest_lines(&node.stop(Stop::Clean)).len(), 1);
}

/// The cut after the first line is what an earlier release sees.
#[test]
fn every_prefix_of_a_manifest_opens_the_same_log() {
    for stop in [Stop::Kill, Stop::PowerLoss] {
        let mut node = Node::filled();
        for timestamp in 1000..1030 {
            let spec = Spec { value_bytes: 300, timestamp, ..Spec::default() };
            node.append(batch(spec), 3).expect("appended");
            if manifest_lines(&node.disk).len() > 3 {
                break;
            }
        }
        let (expected, lines) = (node.view().expect("readable"), manifest_lines(&node.disk));
        assert!(lines.len() > 3, "{lines:?}");
        let (stopped, mut end) = (node.stop(stop), 0);
        for line in lines {
            end += line;
            for harm in [Harm::Truncate(end), Harm::Truncate(end - 9), Harm::Flip(end - 9)] {
                let disk = stopped.kill();
                harm.apply(&disk, &Path::new(DIR).join(MANIFEST));
                let mut node = Node::start(&disk, config()).expect("no damage");
                assert_eq!(node.view().expect("readable"), expected, "{stop:?} {harm:?}");
                node.scrub().expect("intact");
            }
        }
    }
}

#[test]
fn a_lookup_by_time_reads_the_same_in_a_long_log_and_a_short_one() {
    let cost = |segments: i64| {
        let mut node = Node::start(&formatted(1), config()).expect("started");
        roll(&mut node, segments);
        node.disk.count_transfers("");
        let end = node.log.written();
        let find = |lookup| node.log.lookup(lookup, end).run().expect("readable").expect("found");
        assert_eq!(find(Lookup::AtLeast(Timestamp(segments / 2))).offset.0, segments / 2);
        assert_eq!(find(Lookup::MaxTimestamp).offset.0, segments - 1);
        assert_eq!(node.log.sealed.timeline.reaching(Timestamp(segments - 3)).len(), 2);
        assert_eq!(node.log.sealed.with_aborted(&node.log.segments, 0).count(), 1);
        node.disk.take_transferred_bytes()
    };
    assert_eq!(cost(10), cost(100));
}

#[test]
fn a_lookup_by_time_searches_checked_indexes_and_survives_their_damage() {
    let config = LogConfig { segment_bytes: 50_000, index_interval_bytes: 1, ..config() };
    let mut node = Node::start(&formatted(1), config).expect("started");
    for timestamp in 1..=600 {
        write(&mut node.log, Spec { timestamp, ..Spec::default() }).expect("written");
    }
    let find = |time| {
        let job = node.log.lookup(Lookup::AtLeast(Timestamp(time)), node.log.written());
        assert_eq!(job.run().expect("readable").map(|it| it.offset), Some(Offset(time - 1)));
    };
    find(100);
    node.disk.count_transfers("index");
    find(300);
    let bytes = node.disk.take_transferred_bytes();
    assert!(bytes <= 10 * (12 + 8), "{bytes} bytes are more than ten probes of each index");
    for (suffix, entry_bytes) in [("index", 8), ("timeindex", 12)] {
        for byte in 0..entry_bytes {
            let path = format!("{DIR}/{:020}.{suffix}", 0);
            Harm::Flip(297 * entry_bytes + byte).apply(&node.disk, path.as_ref());
            (297..303).for_each(find);
            node.scrub().expect("rebuilt");
        }
    }
    find(300);
    Harm::Remove.apply(&node.disk, format!("{DIR}/{:020}.index", 0).as_ref());
    assert!(read(&mut node.log, 200, 1000, true).len > 0, "the removed index is rebuilt");
}

#[test]
fn a_cold_read_verifies_about_what_it_returns() {
    let mut node = Node::start(&formatted(1), LogConfig::default()).expect("started");
    for _ in 0..300 {
        write(&mut node.log, Spec { value_bytes: 2000, ..Spec::default() }).expect("written");
    }
    node.commit().expect("synced");
    let mut node = Node::start(&node.stop(Stop::Clean), LogConfig::default()).expect("started");
    node.disk.count_transfers(".log");
    let slice = read(&mut node.log, 0, 1000, false);
    assert_eq!((slice.len, slice.first_batch_size), (0, 2070));
    assert_eq!(node.disk.take_transferred_bytes(), 61, "one header");
    let slice = read(&mut node.log, 0, 16 << 10, true);
    assert!(node.disk.take_transferred_bytes() < u64::from(slice.len) * 3 / 2);
}

#[test]
fn many_logs_are_written_and_read_through_a_small_cache() {
    let disk = small_cache(1);
    let (dir, cache) = (open_dir(&disk).expect("opened"), disk.open_files().expect("a cache"));
    let mut logs = open_logs(&dir, 40);
    for (fill, log) in (0..).zip(&mut logs) {
        write(log, Spec { fill, ..Spec::default() }).expect("written");
        assert!(cache.open() <= CAPACITY);
    }
    let misses = cache.misses();
    assert_eq!(read(&mut logs[0], 1, 1000, true).len, 0);
    assert_eq!(cache.misses(), misses, "a read at the end needs no file");
    let held = read(&mut logs[0], 0, 1000, true);
    for log in &mut logs {
        assert_eq!(read(log, 0, 1000, true).len, held.len);
        log.request_sync();
        log.run_blocking().expect("synced");
        assert_eq!(log.flushed(), Offset(1));
        assert!(cache.open() <= CAPACITY);
    }
    assert_eq!(logs[0].offset_after(&held).expect("still open"), Offset(1));
    let dir = open_dir(&disk.power_loss(PowerLoss::DropUnsynced)).expect("opened");
    for (fill, mut log) in (0..).zip(open_logs(&dir, 40)) {
        let expected = batch(Spec { fill, ..Spec::default() }).bytes;
        assert_eq!(T::bytes(&read(&mut log, 0, 1000, true))[16..], expected[16..]);
    }
}

#[test]
fn slices_that_overdraw_the_cache_reduce_responses_to_one_file() {
    let disk = small_cache(1);
    let (dir, cache) = (open_dir(&disk).expect("opened"), disk.open_files().expect("a cache"));
    let mut logs = open_logs(&dir, 12);
    logs.iter_mut().for_each(|log| write(log, Spec::default()).expect("written"));
    let slices: Vec<_> = logs.iter_mut().map(|log| read(log, 0, 1000, true)).collect();
    assert_eq!(cache.open(), 12);
    drop(slices);
    cache.trim();
    assert_eq!(cache.open(), CAPACITY);
}

#[test]
fn a_failed_sync_at_eviction_fails_the_log() {
    let uses: [fn(&mut Log); 4] = [
        Log::request_sync,
        |log| log.tick(NOW),
        |log| log.truncate_to(Offset(1)),
        |log| drop(write(log, Spec::default())),
    ];
    for next_use in uses {
        let Node { disk, mut log, .. } = Node::start(&formatted(1), config()).expect("started");
        (0..2).for_each(|_| write(&mut log, Spec::default()).expect("written"));
        let (path_part, errno) = (".log".to_owned(), libc::EIO);
        disk.inject(Fault { call: Call::Sync, path_part, after: 0, times: 1, errno });
        disk.open_files().expect("a cache").shrink_to(0);
        assert!(log.needs_tick());
        next_use(&mut log);
        let _ = log.run_blocking();
        assert_eq!(log.dead.as_ref().and_then(|it| it.cause.raw_os_error()), Some(errno));
        assert_eq!(log.flushed(), Offset(0));
    }
}

#[test]
fn many_small_logs_stay_within_the_bound_on_unscanned_bytes() {
    let dir = open_dir(&formatted(1)).expect("opened");
    let mut logs = open_logs(&dir, 40);
    let spec = Spec { value_bytes: 930, ..Spec::default() };
    logs.iter_mut().for_each(|log| write(log, spec).expect("written"));
    let pace = Pace { total_bytes: 20_000, ..Pace::default() };
    let select = |call, logs: &[Log]| {
        pace.select(call, Load::default(), logs.iter().map(Log::checkpoint_bytes).zip(0_usize..))
    };
    let due = select(1, &logs);
    assert_eq!(due.len(), 30);
    due.into_iter().for_each(|index| logs[index].request_checkpoint());
    logs.iter_mut().for_each(|log| log.run_blocking().expect("checkpointed"));
    assert_eq!(logs.iter().map(Log::unscanned_bytes).sum::<u64>(), 10_000);
    assert_eq!(select(2, &logs), [0; 0]);
}

#[test]
fn one_busy_log_among_many_writes_one_line_and_keeps_its_offsets() {
    let disk = formatted(1);
    let dir = open_dir(&disk).expect("opened");
    let mut log = open_logs(&dir, 1).remove(0);
    (1..2500).for_each(|at| dir.checkpoints().note(name(at), log.positions()));
    dir.checkpoints().write_due().expect("written");
    disk.count_transfers("");
    let mut round = || {
        write(&mut log, Spec::default()).expect("written");
        log.request_sync();
        log.run_blocking().expect("synced");
        log.advance_high_watermark(log.written());
        dir.checkpoints().note(name(0), log.positions());
        disk.take_transferred_bytes();
        dir.checkpoints().write_due().expect("written");
        disk.take_transferred_bytes()
    };
    let bytes = [(); 4].map(|()| round());
    assert_eq!(bytes.map(|bytes| bytes < 100), [true, true, false, true], "{bytes:?}");
    let dir = open_dir(&disk.power_loss(PowerLoss::DropUnsynced)).expect("opened");
    assert_eq!(open_logs(&dir, 1)[0].high_watermark(), Offset(4));
}
