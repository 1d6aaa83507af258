//! Start, stop and crash of a whole directory.

use protocol_compat::ids::{Offset, Timestamp};

use super::*;
use crate::disk::sim::{Call, Fault, PowerLoss, SimDisk};
use crate::log::RecoveryReport;
use crate::log::{LeaderAppend, LogIo};
use protocol_compat::batch::produce::CheckedBatch;
use protocol_compat::batch::{Attributes, BatchHeader, crc32c};
use protocol_compat::ids::{BrokerId, LeaderEpoch, ProducerEpoch, ProducerId};

const ID: DirectoryId = DirectoryId(Uuid::from_u128(77));
const TOPIC: TopicId = TopicId(Uuid::from_u128(5));

fn identity() -> MetaProperties {
    MetaProperties {
        cluster_id: "4L6g3nShT-eMCtK--X86sw".into(),
        node_id: BrokerId(1),
        directory_id: Some(ID),
    }
}

fn formatted(disk: &SimDisk) -> LogDir {
    LogDir::format(disk, "/d".as_ref(), &identity()).expect("formatted");
    open(disk)
}

fn open(disk: &SimDisk) -> LogDir {
    LogDir::open(Arc::new(disk.clone()), "/d".into(), ID).expect("opens")
}

fn partition(index: i32) -> TopicPartition {
    TopicPartition { topic: "t".into(), partition: PartitionIndex(index) }
}

fn append(log: &mut Log, count: usize) {
    stage(log, count);
    run(log);
}

fn stage(log: &mut Log, count: usize) {
    let mut header = BatchHeader {
        base_offset: Offset(0),
        batch_length: 56,
        partition_leader_epoch: LeaderEpoch(-1),
        crc: 0,
        attributes: Attributes(0),
        last_offset_delta: 0,
        base_timestamp: Timestamp(1),
        max_timestamp: Timestamp(1),
        producer_id: ProducerId(-1),
        producer_epoch: ProducerEpoch(-1),
        base_sequence: -1,
        records_count: 1,
    };
    let mut bytes = header.to_bytes().to_vec();
    bytes.extend([12, 0, 0, 0, 1, 0, 0]);
    header.crc = crc32c(&bytes[21..]);
    bytes[17..21].copy_from_slice(&header.crc.to_be_bytes());
    let batch = CheckedBatch { bytes: bytes.into(), header, unfinished: None };
    for _ in 0..count {
        let leader = LeaderAppend { leader_epoch: LeaderEpoch(0), now: Timestamp(1) };
        log.stage(batch.clone(), leader).expect("staged");
    }
}

fn run(log: &mut Log) {
    while let Some(io) = log.next_io() {
        match io {
            LogIo::Write { file, pos, chunks } => {
                log.write_done(file.write_all_at(&chunks, pos)).expect("written");
            }
            LogIo::Sync { file } => log.sync_done(file.sync_data()).expect("synced"),
            LogIo::Job(job) => log.job_done(job.run()).expect("done"),
        }
    }
    log.advance_high_watermark(log.written());
}

fn open_log_of(dir: &LogDir, index: i32, topic: TopicId) -> (Log, RecoveryReport) {
    let (config, unique) = (LogConfig::default(), Uuid::from_u128(3));
    dir.open_log(&partition(index), topic, config, unique, Timestamp(2)).expect("opens")
}

fn open_log(dir: &LogDir, index: i32) -> (Log, RecoveryReport) {
    open_log_of(dir, index, TOPIC)
}

#[test]
fn a_clean_stop_needs_no_recovery_and_keeps_the_watermark() {
    let disk = SimDisk::new(1);
    let dir = formatted(&disk);
    assert!(!dir.was_clean());
    let (mut log, _) = open_log(&dir, 0);
    append(&mut log, 5);
    dir.close_log(&partition(0), log).expect("closed");
    dir.close(42).expect("closed");
    let disk = disk.power_loss(PowerLoss::DropUnsynced);
    let dir = open(&disk);
    assert!(dir.was_clean());
    assert_eq!(dir.previous_broker_epoch(), Some(42));
    let (log, report) = open_log(&dir, 0);
    assert!(!report.scanned);
    assert_eq!((log.written(), log.high_watermark()), (Offset(5), Offset(5)));
    // The mark is gone: a crash now is seen.
    let disk = disk.power_loss(PowerLoss::KeepUnsynced);
    let dir = open(&disk);
    assert!(!dir.was_clean());
    assert!(open_log(&dir, 0).1.scanned);
}

#[test]
fn a_log_closed_and_opened_again_needs_no_recovery_but_one_left_open_does() {
    let disk = SimDisk::new(1);
    let dir = formatted(&disk);
    let (mut log, _) = open_log(&dir, 0);
    append(&mut log, 5);
    dir.close_log(&partition(0), log).expect("closed");
    let (log, report) = open_log(&dir, 0);
    assert!(!report.scanned);
    drop(log);
    assert!(open_log(&dir, 0).1.scanned);
    dir.close(1).expect("closed without the mark");
    assert!(!open(&disk).was_clean());
}

#[test]
fn a_directory_is_used_by_one_process_at_a_time() {
    let disk = SimDisk::new(1);
    let dir = formatted(&disk);
    let second = LogDir::open(Arc::new(disk.clone()), "/d".into(), ID);
    assert!(matches!(second, Err(DirError::Locked { .. })));
    let file = disk.open("/d/.lock".as_ref(), OpenMode::ReadWrite).expect("there");
    dir.close(1).expect("closed");
    let _next = open(&disk);
    // Who had opened the file before sees the next one's lock: it is the same file.
    file.write_all_at(&[bytes::Bytes::from_static(b"x")], 0).expect("written");
    let size = disk.open("/d/.lock".as_ref(), OpenMode::Read).expect("there").size();
    assert_eq!(size.expect("asked"), 1);
}

#[test]
fn only_empty_directories_may_be_formatted() {
    let disk = SimDisk::new(1);
    let path: &Path = "/d".as_ref();
    assert_eq!(LogDir::read_identity(&disk, path).expect("absent"), None);
    disk.create_dir_all(path).expect("made");
    assert_eq!(LogDir::read_identity(&disk, path).expect("empty"), None);
    let not_formatted = LogDir::open(Arc::new(disk.clone()), path.into(), ID);
    assert!(matches!(not_formatted, Err(DirError::NotFormatted { .. })));
    disk.create_dir_all("/d/t-0".as_ref()).expect("made");
    assert!(matches!(LogDir::read_identity(&disk, path), Err(DirError::NotEmpty { .. })));
    let file = disk.open("/d/meta.properties".as_ref(), OpenMode::Create);
    file.expect("made").write_all_at(&[bytes::Bytes::from_static(b"version=7\n")], 0).expect("ok");
    assert!(matches!(LogDir::read_identity(&disk, path), Err(DirError::BadIdentity { .. })));
}

#[test]
fn partitions_are_found_marked_and_removed() {
    let disk = SimDisk::new(1);
    let dir = formatted(&disk);
    for index in 0..3 {
        append(&mut open_log(&dir, index).0, 1);
    }
    let paths = dir.mark_deleted(&[partition(9), partition(1)], Uuid::nil).expect("renamed");
    assert_eq!(paths.len(), 1, "9 was never there");
    assert_eq!(dir.mark_stray(&[partition(2)], Uuid::nil).expect("renamed").len(), 1);
    let found = dir.partitions().expect("listed");
    let kinds: Vec<_> = found.iter().map(|p| (p.partition.partition.0, p.kind)).collect();
    assert_eq!(
        kinds,
        [
            (0, PartitionDirKind::Current),
            (1, PartitionDirKind::Deleted),
            (2, PartitionDirKind::Stray)
        ]
    );
    assert!(found.iter().all(|p| p.topic_id == Some(TOPIC)));
    dir.remove(&paths[0]).expect("removed");
    assert_eq!(dir.partitions().expect("listed").len(), 2);
    assert_eq!(dir.checkpoints().get(&partition(1)), None);
}

#[test]
fn a_partition_costs_no_sync_until_it_is_written_to_and_is_whole_from_then_on() {
    let disk = SimDisk::new(1);
    let dir = formatted(&disk);
    let all = Fault {
        call: Call::Sync,
        path_part: String::new(),
        after: 0,
        times: u32::MAX,
        errno: libc::EIO,
    };
    disk.inject(all);
    let (mut log, _) = open_log(&dir, 0);
    log.start_leader_epoch(LeaderEpoch(3));
    assert!(log.next_io().is_none() && log.is_idle());
    drop(open_log(&dir, 1));
    disk.heal();
    append(&mut log, 2);
    log.request_sync();
    run(&mut log);

    let disk = disk.power_loss(PowerLoss::DropUnsynced);
    let dir = open(&disk);
    let found = dir.partitions().expect("listed");
    let found: Vec<_> = found.iter().map(|p| (p.partition.partition.0, p.topic_id)).collect();
    assert_eq!(found, [(0, Some(TOPIC)), (1, None)], "the other was never written to");
    let (log, _) = open_log(&dir, 0);
    assert_eq!(log.written(), Offset(2));
    assert_eq!(open_log(&dir, 1).0.written(), Offset(0));
}

#[test]
fn an_epoch_without_records_costs_a_clean_stop_nothing() {
    let changes = [false, true].map(|is_elected_again| {
        let disk = SimDisk::new(1);
        let dir = formatted(&disk);
        let (mut log, _) = open_log(&dir, 0);
        append(&mut log, 2);
        run(&mut log);
        let epoch = log.latest_leader_epoch().expect("an epoch");
        if is_elected_again {
            log.start_leader_epoch(LeaderEpoch(epoch.0 + 1));
            log.start_leader_epoch(LeaderEpoch(epoch.0 + 2));
        }
        log.close().run().into_result().expect("closed");
        let changes = disk.changes();
        let dir = open(&disk.power_loss(PowerLoss::DropUnsynced));
        assert_eq!(open_log(&dir, 0).0.latest_leader_epoch(), Some(epoch));
        changes
    });
    assert_eq!(changes[0], changes[1]);
}

#[test]
fn a_partition_that_was_never_written_to_has_its_topic_id_after_a_clean_stop() {
    let disk = SimDisk::new(1);
    let dir = formatted(&disk);
    let (log, _) = open_log(&dir, 0);
    dir.close_log(&partition(0), log).expect("closed");
    dir.close(1).expect("closed");
    let dir = open(&disk.power_loss(PowerLoss::DropUnsynced));
    assert_eq!(dir.partitions().expect("listed")[0].topic_id, Some(TOPIC));
    assert!(!open_log(&dir, 0).1.created);
}

#[test]
fn the_log_start_survives_by_its_checkpoint() {
    let disk = SimDisk::new(1);
    let dir = formatted(&disk);
    let (mut log, _) = open_log(&dir, 0);
    append(&mut log, 9);
    log.advance_log_start(Offset(4));
    run(&mut log);
    dir.checkpoints().note(partition(0), log.positions());
    dir.checkpoints().write().expect("written");
    let disk = disk.kill();
    let (log, _) = open_log(&open(&disk), 0);
    assert_eq!((log.log_start_offset(), log.written()), (Offset(4), Offset(9)));
}

#[test]
fn a_new_topic_does_not_begin_where_a_deleted_one_of_its_name_did() {
    let disk = SimDisk::new(1);
    let dir = formatted(&disk);
    let (mut log, _) = open_log(&dir, 0);
    append(&mut log, 9);
    log.advance_log_start(Offset(7));
    run(&mut log);
    dir.checkpoints().note(partition(0), log.positions());
    dir.checkpoints().write().expect("written");
    drop(log);
    dir.mark_deleted(&[partition(0)], Uuid::nil).expect("renamed");
    append(&mut open_log(&dir, 0).0, 3);
    let (log, _) = open_log(&open(&disk.kill()), 0);
    assert_eq!((log.log_start_offset(), log.written()), (Offset(0), Offset(3)));
}

#[test]
fn a_topic_does_not_get_the_log_that_an_earlier_one_of_its_name_left() {
    const OTHER: TopicId = TopicId(Uuid::from_u128(6));
    let disk = SimDisk::new(1);
    let dir = formatted(&disk);
    append(&mut open_log(&dir, 0).0, 9);
    assert!(dir.holds(&partition(0), TOPIC) && !dir.holds(&partition(0), OTHER));
    let (mut log, _) = open_log_of(&dir, 0, OTHER);
    assert_eq!(log.written(), Offset(0));
    append(&mut log, 3);
    let dir = open(&disk.kill());
    let found = dir.partitions().expect("listed");
    let found: Vec<_> = found.iter().map(|found| (found.kind, found.topic_id)).collect();
    let due = [(PartitionDirKind::Current, OTHER), (PartitionDirKind::Stray, TOPIC)];
    assert_eq!(found, due.map(|(kind, id)| (kind, Some(id))));
    assert_eq!(open_log_of(&dir, 0, OTHER).0.written(), Offset(3));
}

#[test]
fn the_first_failure_is_kept_and_no_mark_is_written() {
    let disk = SimDisk::new(1);
    let dir = formatted(&disk);
    let failure = |text: &str| failed(text, "/d".as_ref(), io::ErrorKind::StorageFull.into());
    assert!(dir.fail(&failure("first")));
    assert!(!dir.fail(&failure("second")));
    assert!(dir.failure().expect("offline").attempt.starts_with("first"));
    assert!(dir.close(1).is_err());
    assert!(!disk.exists("/d/.kafka_cleanshutdown".as_ref()).expect("asked"));
}

#[test]
fn a_new_log_in_a_directory_that_was_stopped_cleanly_needs_no_recovery() {
    let disk = SimDisk::new(1);
    formatted(&disk).close(42).expect("closed");
    let dir = open(&disk);
    assert!(dir.was_clean());
    let (mut log, report) = open_log(&dir, 0);
    assert!(report.created && !report.scanned, "{report:?}");
    append(&mut log, 5);
    assert_eq!(log.written(), Offset(5));
    dir.close_log(&partition(0), log).expect("closed");
    assert!(!open_log(&dir, 0).1.created);
}

#[test]
fn what_a_killed_process_wrote_is_trusted_while_the_machine_runs_and_all_logs_were_opened_in_it() {
    let disk = SimDisk::new(1);
    let first = formatted(&disk);
    assert!(!first.in_cache);
    let disk = disk.kill();
    assert!(!open(&disk).in_cache, "killed before it had opened all");
    let disk = disk.kill();
    open(&disk).recovered();
    let disk = disk.kill();
    let dir = open(&disk);
    assert!(dir.in_cache);
    dir.distrust().expect("noted");
    let disk = disk.kill();
    let dir = open(&disk);
    assert!(!dir.in_cache, "its disk had failed");
    dir.recovered();
    let disk = disk.power_loss(PowerLoss::KeepUnsynced);
    assert!(!open(&disk).in_cache);
}

#[test]
fn a_slice_from_before_a_truncation_never_shows_later_records() {
    // The first truncation keeps no batch of the segment.
    for kept in [0, 3] {
        let dir = formatted(&SimDisk::new(1));
        let (mut log, _) = open_log(&dir, 0);
        stage(&mut log, 9);
        log.run_blocking().expect("written");
        let slice = log.read(Offset(0), u32::MAX, log.written(), true).expect("read");
        let read = || {
            let mut bytes = vec![0; slice.len as usize];
            let count = slice.file.read_at(&mut bytes, slice.pos).expect("read");
            bytes[..count].to_vec()
        };
        log.truncate_to(Offset(kept));
        run(&mut log);
        let left = read();
        append(&mut log, 9);
        assert_eq!(log.written(), Offset(kept + 9));
        assert_eq!(read(), left, "{kept}");
    }
}

#[test]
fn a_copy_has_all_that_the_log_has_and_its_name_once_it_is_whole() {
    let disk = SimDisk::new(1);
    let dir = formatted(&disk);
    let begin = || {
        dir.begin_copy(&partition(1), TOPIC, LogConfig::default(), Uuid::from_u128(9), Timestamp(2))
            .expect("begun")
    };
    let (mut log, _) = open_log(&dir, 0);
    append(&mut log, 9);
    log.advance_log_start(Offset(2));
    let mut copy = begin();
    let slice = log.read(Offset(2), 200, log.written(), true).expect("read");
    copy.take(&slice, Timestamp(3)).expect("taken");
    append(&mut log, 5);
    let kinds = || -> Vec<_> {
        let found = dir.partitions().expect("listed").into_iter();
        found.filter(|it| it.partition == partition(1)).map(|it| (it.kind, it.topic_id)).collect()
    };
    assert_eq!(kinds(), [(PartitionDirKind::Future, Some(TOPIC))]);
    copy.take_rest(&mut log, Timestamp(3)).expect("taken");
    dir.finish_copy(&partition(1), copy).expect("in place");
    assert_eq!(kinds(), [(PartitionDirKind::Current, Some(TOPIC))]);
    let (copied, report) = open_log(&dir, 1);
    assert!(!report.scanned);
    let positions = |log: &Log| (log.log_start_offset(), log.high_watermark(), log.written());
    assert_eq!(positions(&copied), (Offset(2), Offset(14), Offset(14)));
    assert_eq!(positions(&copied), positions(&log));

    // All records are gone, their offsets are not given again.
    log.advance_log_start(Offset(14));
    let mut copy = begin();
    copy.take_rest(&mut log, Timestamp(3)).expect("taken");
    assert_eq!(copy.end(), Offset(14));
    dir.drop_copy(copy);
    assert_eq!(kinds().len(), 1);
}
