//! A cleaning whose power is cut at every single change that it makes to the disk, and a start after it: Kelda's, and one by
//! the rules of Apache Kafka's loader.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use protocol_compat::ids::Offset;

use super::compaction::{MAP_BYTES, Pairs, Seen, config, order};
use super::testkit::{DIR, T, args, marker};
use crate::disk::sim::{PowerLoss, SimDisk};
use crate::disk::{FileSystem, OpenMode};
use crate::format::names::{
    self, CLEANED_SUFFIX, DELETED_SUFFIX, INDEX_SUFFIX, LOG_SUFFIX, SNAPSHOT_SUFFIX, SWAP_SUFFIX,
    TIME_INDEX_SUFFIX, TXN_INDEX_SUFFIX,
};
use crate::log::{LogConfig, LogIo, OpenArgs};

/// A log with several groups of segments, aborted records and tombstones; all of it is durable.
fn dirty_log() -> (SimDisk, T) {
    let disk = SimDisk::new(3);
    let mut t = T::on(disk.clone(), config());
    let by = |sequence| Pairs {
        records: &[(b"t", Some(b"aborted"))],
        producer: Some((1, 0, sequence)),
        transactional: true,
        ..Pairs::default()
    };
    for n in 0..10 {
        t.put(&format!("k{}", n % 5), (n % 6 != 0).then_some("value"));
        t.put(&format!("u{n}"), Some("only once"));
        if n % 7 == 2 {
            t.pairs(by(n / 7));
            t.append_batch(marker(1, 0, true, 1000));
        }
    }
    t.roll();
    t.log.request_sync();
    t.run();
    (disk, t)
}

/// Cleans until the power fails or all is done.
fn clean(t: &mut T) {
    assert!(t.log.start_cleaning(order(t.now, MAP_BYTES)));
    while let Some(io) = t.log.next_io() {
        let LogIo::Job(job) = io else { panic!("nothing else is to be done") };
        if t.log.job_done(job.run()).is_err() {
            return;
        }
    }
}

/// The newest of each key, aborted records aside.
fn newest(all: &[Seen]) -> BTreeMap<Vec<u8>, Seen> {
    let committed = all.iter().filter(|seen| seen.key != b"t");
    committed.map(|seen| (seen.key.clone(), seen.clone())).collect()
}

/// What Apache Kafka's `LogLoader` does to a partition's files before it opens them.
fn start_of_kafka(disk: &SimDisk) {
    let dir = Path::new(DIR);
    let list = || -> Vec<String> {
        disk.list(dir).expect("lists").into_iter().map(|entry| entry.name).collect()
    };
    let base = |name: &str| name.split('.').next().and_then(|digits| digits.parse::<i64>().ok());
    let remove = |name: &str| disk.remove_file(&dir.join(name)).expect("removed");
    let undecided =
        list().iter().filter(|name| name.ends_with(CLEANED_SUFFIX)).filter_map(|n| base(n)).min();
    for name in list() {
        let is_late =
            || undecided.is_some_and(|least| base(&name).is_some_and(|base| base >= least));
        if name.ends_with(DELETED_SUFFIX)
            || name.ends_with(CLEANED_SUFFIX)
            || (name.ends_with(SWAP_SUFFIX) && is_late())
        {
            remove(&name);
        }
    }
    let (mut least, mut end) = (i64::MAX, i64::MIN);
    for name in list().iter().filter(|name| name.ends_with(&format!("{LOG_SUFFIX}{SWAP_SUFFIX}"))) {
        let file = disk.open(&dir.join(name), OpenMode::Read).expect("opens");
        let mut scanner =
            crate::log::scan::Scanner::headers(&*file, 0, file.size().expect("a size"));
        let first = base(name).expect("a base");
        (least, end) = (least.min(first), end.max(first));
        while let crate::log::scan::Step::Batch(header) = scanner.step().expect("reads") {
            end = end.max(header.next_offset().0);
        }
    }
    for name in list().iter().filter(|name| !name.ends_with(SWAP_SUFFIX)) {
        if base(name).is_some_and(|base| base >= least && base < end) {
            remove(name);
        }
    }
    for name in list() {
        if let Some(final_name) = name.strip_suffix(SWAP_SUFFIX) {
            disk.rename(&dir.join(&name), &dir.join(final_name)).expect("renamed");
        }
    }
}

/// Opens a log as after a crash. Three of its segments or so become one.
fn open(disk: &SimDisk, recovery_point: Offset) -> T {
    let args = OpenArgs { recovery_point, ..args() };
    let config = LogConfig { segment_bytes: 1300, ..config() };
    let mut t = T::open(Arc::new(disk.clone()), Path::new(DIR), config, args);
    t.run();
    t
}

#[test]
fn compaction_crash_at_any_change_loses_nothing() {
    let (dirty, mut t) = dirty_log();
    let (all, recovery_point) = (t.all(), t.log.recovery_point());
    let disk = dirty.kill();
    let mut t = open(&disk, recovery_point);
    let begin = disk.changes();
    clean(&mut t);
    let changes = disk.changes() - begin;
    let cleaned = t.all();
    assert!(changes > 50 && cleaned.len() < all.len(), "{changes} changes");
    assert_eq!(newest(&cleaned), newest(&all));
    assert!(t.log.segment_count() > 2);
    for change in 0..=changes {
        let styles = [PowerLoss::DropUnsynced, PowerLoss::KeepUnsynced];
        for style in styles.into_iter().chain([PowerLoss::Random; 6]) {
            let disk = dirty.kill();
            let mut t = open(&disk, recovery_point);
            disk.power_off_at(begin + change);
            clean(&mut t);
            let after = disk.power_loss(style);
            for kafka_starts in [false, true] {
                let after = after.kill();
                if kafka_starts {
                    start_of_kafka(&after);
                }
                let mut t = open(&after, recovery_point);
                let found = t.all();
                let what = format!("change {change}, {style:?}, Kafka starts: {kafka_starts}");
                assert_eq!(newest(&found), newest(&all), "{what}");
                let mut told = all.iter();
                assert!(found.iter().all(|seen| told.any(|one| one == seen)), "{what}: {found:?}");
                let names = t.files();
                for state in [CLEANED_SUFFIX, SWAP_SUFFIX, DELETED_SUFFIX] {
                    assert!(names.iter().all(|name| !name.ends_with(state)), "{what}: {names:?}");
                }
                // A cleaning after it ends where one without a crash does.
                t.clean();
                assert_eq!(t.all(), cleaned, "{what}");
            }
        }
    }
}

#[test]
fn compaction_crash_of_kafka_between_its_renames_is_completed() {
    // Kafka renames the four files of a segment one after another, without a sync in between.
    let (disk, mut t) = dirty_log();
    let all = t.all();
    assert!(t.log.start_cleaning(order(t.now, MAP_BYTES)));
    for _ in 0..2 {
        let Some(LogIo::Job(job)) = t.log.next_io() else { panic!("a job") };
        t.log.job_done(job.run()).expect("done");
    }
    let dir = Path::new(DIR);
    let first = |suffix: &str, state: &str| {
        dir.join(format!("{}{state}", names::file_name(Offset(0), suffix)))
    };
    assert!(disk.exists(&first(LOG_SUFFIX, CLEANED_SUFFIX)).expect("looks"));
    let suffixes = [LOG_SUFFIX, INDEX_SUFFIX, TIME_INDEX_SUFFIX, TXN_INDEX_SUFFIX];
    for swapped in 1..=suffixes.len() {
        let disk = disk.kill();
        for suffix in &suffixes[..swapped] {
            let _ = disk.rename(&first(suffix, CLEANED_SUFFIX), &first(suffix, SWAP_SUFFIX));
        }
        let mut t = T::on(disk, t.config.clone());
        t.run();
        assert_eq!(newest(&t.all()), newest(&all), "{swapped}");
        assert!(t.files().iter().any(|name| name.ends_with(SNAPSHOT_SUFFIX)));
    }
}

#[test]
fn compaction_crash_before_producers_are_saved_and_another_after_it_lose_nothing() {
    let disk = SimDisk::new(3);
    let mut t = T::on(disk.clone(), config());
    // What comes last in a segment is compacted away.
    for n in 0..40 {
        t.put(&format!("k{}", n % 3), Some("value"));
    }
    t.put("once", Some("value"));
    t.roll();
    t.log.request_sync();
    t.run();
    let all = t.all();
    assert!(t.log.segment_count() > 3);
    // The first crash came when segments were complete and the producers at their ends were not saved.
    let disk = disk.kill();
    for entry in disk.list(Path::new(DIR)).expect("lists") {
        if entry.name.ends_with(SNAPSHOT_SUFFIX) {
            disk.remove_file(&Path::new(DIR).join(entry.name)).expect("removed");
        }
    }
    let mut t = open(&disk, Offset(0));
    t.clean();
    assert!(t.all().len() < all.len());
    // The second, before the recovery point was written down.
    let disk = disk.kill();
    let mut t = open(&disk, Offset(0));
    assert_eq!(newest(&t.all()), newest(&all));
    // And one after the topic was told to delete instead.
    let args = OpenArgs { in_cache: true, ..args() };
    let mut t = T::open(Arc::new(disk.kill()), Path::new(DIR), LogConfig::default(), args);
    t.run();
    assert_eq!(newest(&t.all()), newest(&all));
}

#[test]
fn recovery_from_an_old_snapshot_does_not_reopen_a_transaction_whose_marker_is_compacted() {
    let disk = SimDisk::new(3);
    let mut t = T::on(disk.clone(), config());
    let large = "x".repeat(200);
    t.put("first", Some(&large));
    let (records, producer) = (&[(&b"k"[..], Some(&b"old"[..]))], Some((1, 0, 0)));
    t.pairs(Pairs { records, producer, transactional: true, ..Pairs::default() });
    let inside = Offset(t.put("second", Some(&large)));
    t.append_batch(marker(1, 0, false, t.now));
    t.put("k", Some("new"));
    for _ in 0..4 {
        t.now += 2 * t.config.producer_id_expiration_ms;
        t.log.tick(protocol_compat::ids::Timestamp(t.now));
        t.roll();
        t.clean();
    }
    assert!(t.batches(0).iter().all(|(header, _)| header.producer().is_none()));
    assert!(t.files().contains(&names::file_name(inside, SNAPSHOT_SUFFIX)));
    drop(t);
    let t = open(&disk, inside);
    assert_eq!(t.log.last_stable_offset(), t.log.high_watermark());
}
