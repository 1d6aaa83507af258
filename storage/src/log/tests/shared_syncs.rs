//! The first appends and the closes of several logs as one group of jobs, with a power loss or a
//! failed sync at every step.

use protocol_compat::ids::{LeaderEpoch, Offset, PartitionIndex, TopicPartition};
use std::sync::{Arc, mpsc};

use super::node::{Fallible, NOW, ROOT, TOPIC, UNIQUE, config, formatted, open_dir, partition};
use super::testkit::{Spec, batch};
use crate::dirs::{LogDir, OfflineDir};
use crate::disk::FileSystem;
use crate::disk::sim::{Call, Fault, PowerLoss, SimDisk};
use crate::format::names::{self, META_PROPERTIES};
use crate::log::{LeaderAppend, Log, LogError, LogIo};
use crate::small_files;

const LOGS: i32 = 3;
const ALONE: usize = usize::MAX;

fn name(index: i32) -> TopicPartition {
    TopicPartition { partition: PartitionIndex(index), ..partition() }
}

fn open(dir: &LogDir, index: i32) -> Fallible<Log> {
    match dir.open_log(&name(index), TOPIC, config(), UNIQUE, NOW) {
        Err(LogError::Directory(failure)) => Err(failure),
        opened => Ok(opened.expect("a supported format").0),
    }
}

fn stage(log: &mut Log, epoch: i32) {
    let leader = LeaderAppend { leader_epoch: LeaderEpoch(epoch), now: NOW };
    log.stage(batch(Spec::default()), leader).expect("staged");
}

/// Writes two records to each new log and stops cleanly. `flushed` gets what each log has promised.
fn run(disk: &SimDisk, group_min: usize, flushed: &mut Vec<Offset>) -> Fallible {
    let dir = open_dir(disk)?;
    let mut logs = (0..LOGS).map(|index| open(&dir, index)).collect::<Fallible<Vec<_>>>()?;
    let (mut queued, mut results) = (Vec::new(), Vec::new());
    for log in &mut logs {
        stage(log, 0);
        let Some(LogIo::Job(job)) = log.next_io() else { panic!("a new log starts with a job") };
        assert!(job.can_share_syncs());
        let (sender, result) = mpsc::channel();
        queued.push(dir.queue_job(job, move |done| sender.send(done).expect("awaited")));
        results.push(result);
    }
    queued.drain(..).rev().for_each(|job| dir.run_queued(job, group_min, || ()));
    for (log, result) in logs.iter_mut().zip(results) {
        log.job_done(result.try_recv().expect("every job has run"))?;
        log.request_sync();
        log.run_blocking()?;
        flushed.push(log.flushed());
        // The close must sync this record and its epoch.
        stage(log, 1);
        log.run_blocking()?;
    }
    let (sender, results) = mpsc::channel();
    for (index, log) in (0..).zip(logs) {
        let (sender, end) = (sender.clone(), log.written());
        let report = move |result| sender.send((index, end, result)).expect("awaited");
        queued.push(dir.queue_close(name(index), log, report));
    }
    queued.into_iter().for_each(|job| dir.run_queued(job, group_min, || ()));
    let results = Vec::from_iter(results.try_iter());
    assert_eq!(results.len(), flushed.len());
    for (index, end, _) in results.iter().filter(|it| it.2.is_ok()) {
        flushed[usize::try_from(*index).expect("an index")] = *end;
    }
    results.into_iter().try_for_each(|it| it.2).and_then(|()| dir.close(1))
}

fn check(disk: &SimDisk, flushed: &[Offset]) {
    let tool = OfflineDir::read(Arc::new(disk.clone()), ROOT.as_ref()).expect("opened");
    let dir = open_dir(disk).expect("opened");
    for (index, flushed) in (0..).zip(flushed) {
        let path = dir.partition_path("t", PartitionIndex(index));
        assert_eq!(tool.inspect(&path).expect("read").damage, []);
        for file in [names::PARTITION_METADATA, names::EPOCH_CHECKPOINT, names::MANIFEST] {
            assert!(!small_files::read(disk, &path.join(file)).expect("a side file").is_empty());
        }
        let log = open(&dir, index).expect("no damage");
        assert!(log.written() >= *flushed, "log {index} ends at {}", log.written());
        if *flushed > Offset(1) {
            assert_eq!(log.leader_epoch_at(Offset(1)), Some(LeaderEpoch(1)));
        }
    }
}

/// The name and the bytes of each file of the partitions.
fn files(disk: &SimDisk) -> Vec<(String, Vec<u8>)> {
    let dirs = (0..LOGS).map(|index| std::path::PathBuf::from(format!("{ROOT}/t-{index}")));
    let of_dir = |dir: std::path::PathBuf| {
        let names = disk.list(&dir).expect("listed").into_iter().map(|entry| entry.name);
        names.map(move |name| {
            (name.clone(), small_files::read(disk, &dir.join(name)).expect("read"))
        })
    };
    dirs.flat_map(of_dir).collect()
}

#[test]
fn a_group_leaves_the_same_files_with_fewer_syncs() {
    let [(shared, shared_files), (alone, alone_files)] = [2, ALONE].map(|group_min| {
        let disk = formatted(1);
        run(&disk, group_min, &mut Vec::new()).expect("no fault");
        (disk.changes(), files(&disk.power_loss(PowerLoss::DropUnsynced)))
    });
    assert_eq!(shared_files, alone_files);
    assert!(shared + 20 <= alone, "{shared} changes in a group, {alone} alone");
}

#[test]
fn a_power_loss_at_any_step_of_a_group_loses_nothing() {
    let styles = [PowerLoss::DropUnsynced, PowerLoss::TearLastWrite, PowerLoss::Random];
    for (seed, style) in (0..6).map(|seed| (seed as u64, styles[usize::min(seed, 2)])) {
        let ended = (0..).find(|step| {
            let (disk, mut flushed) = (formatted(seed), Vec::new());
            disk.power_off_at(disk.changes() + step);
            let result = run(&disk, 2, &mut flushed);
            check(&disk.power_loss(style), &flushed);
            result.is_ok()
        });
        assert!(ended > Some(50));
    }
}

#[test]
fn a_failed_sync_of_a_group_fails_its_jobs_unless_it_precedes_their_writes() {
    let fail = |after| {
        let (disk, mut flushed) = (formatted(1), Vec::new());
        let path_part = META_PROPERTIES.to_owned();
        disk.inject(Fault { call: Call::Sync, path_part, after, times: 1, errno: libc::EIO });
        let result = run(&disk, 2, &mut flushed);
        check(&disk.power_loss(PowerLoss::DropUnsynced), &flushed);
        result.is_err()
    };
    // Each group starts with a sync. Then the first appends take five, and the closes nine.
    let expected = [&[false][..], &[true; 5], &[false], &[true; 9], &[false]].concat();
    assert_eq!(Vec::from_iter((0..17).map(fail)), expected);
}

#[test]
fn an_earlier_writeback_error_of_a_segment_fails_only_its_own_close() {
    let (disk, mut flushed) = (formatted(1), Vec::new());
    let path_part = "t-1/00000000000000000000.log".to_owned();
    disk.inject(Fault { call: Call::Sync, path_part, after: 1, times: 1, errno: libc::EIO });
    assert!(run(&disk, 2, &mut flushed).is_err());
    assert_eq!(flushed, [2, 1, 2].map(Offset));
}
