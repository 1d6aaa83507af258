//! Replicas over a simulated disk.

use std::sync::Arc;

use protocol_compat::ids::{BrokerId, LeaderEpoch, Offset, Timestamp};
use storage::disk::sim::SimDisk;
use storage::log::{Log, LogConfig, LogIo, OpenArgs};

use super::Replica;
use super::isr::Assignment;
use crate::runtime::clock::monotonic;

/// The replica of a log in a folder.
pub(crate) fn open<T>(disk: &SimDisk, folder: &str) -> Replica<T> {
    let args = OpenArgs {
        recovery_point: Offset(0),
        log_start: Offset(0),
        clean_shutdown: false,
        in_cache: false,
        now: Timestamp(1),
    };
    let disk = Arc::new(disk.clone());
    let (log, _) = Log::open(disk, folder.into(), LogConfig::default(), args).expect("opens");
    Replica::new(log)
}

/// The leader of a log in a folder.
pub(crate) fn lead<T>(disk: &SimDisk, folder: &str) -> Replica<T> {
    let mut replica = open(disk, folder);
    let me = BrokerId(1);
    let assignment = Assignment { replicas: vec![me], isr: vec![me], partition_epoch: 0 };
    replica.lead(LeaderEpoch(1), me, assignment, monotonic());
    replica.progress(&mut Vec::new());
    replica
}

/// Does all IO that its log asks for.
pub(crate) fn run<T>(replica: &mut Replica<T>) {
    while let Some(io) = replica.log_mut().next_io() {
        let log = replica.log_mut();
        match io {
            LogIo::Write { file, pos, chunks } => {
                log.write_done(file.write_all_at(&chunks, pos)).expect("written");
            }
            LogIo::Sync { file } => log.sync_done(file.sync_data()).expect("synced"),
            LogIo::Job(job) => log.job_done(job.run()).expect("done"),
        }
    }
    replica.progress(&mut Vec::new());
}
