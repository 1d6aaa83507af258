//! Starts the work that a partition's log asks for, on the disk engine or the pool.

use std::rc::Rc;
use std::sync::Arc;

use storage::disk::{Op, Ticket};
use storage::log::{Durability, LogIo, LogJob};

use super::{Partition, progress};
use crate::core::Core;

/// Carries out what the log asks for.
pub(super) fn start_io(core: &Rc<Core>, partition: &Rc<Partition>) {
    let mut replica = partition.replica.borrow_mut();
    if replica.is_offline() {
        return;
    }
    replica.announce();
    let is_buffered = core.journals.buffer(partition, replica.log_mut());
    let ticket = u64::from(partition.slot) << 1;
    while let Some(io) = replica.log_mut().next_io() {
        partition.in_flight.update(|count| count + 1);
        match io {
            LogIo::Write { file, pos, chunks } => {
                partition.activity(core).writes.start();
                core.submit(Ticket(ticket), Op::Write { file, pos, chunks });
            }
            LogIo::Sync { file } => {
                partition
                    .is_sync_awaited
                    .set(replica.log().config().durability == Durability::Fsync);
                partition.sync_activity(core).start();
                core.submit(Ticket(ticket | 1), Op::SyncData { file });
            }
            LogIo::Job(job) => start_job(core, partition, job),
        }
    }
    drop(replica);
    if is_buffered {
        progress(core, partition);
    }
}

/// Keeps an offline replica from holding back the journal, once its other work has ended.
pub(super) fn sync_if_offline(core: &Core, partition: &Partition) {
    let mut replica = partition.replica.borrow_mut();
    if replica.is_offline()
        && partition.in_flight.get() == 0
        && core.shared.directories.failure(partition.directory).is_none()
        && let Some(job) = replica.log_mut().last_sync()
    {
        partition.in_flight.set(1);
        start_job(core, partition, job);
    }
}

fn start_job(core: &Core, partition: &Partition, job: LogJob) {
    let mailbox = core.shared.mailbox(core.id).clone();
    let slot = partition.slot;
    let is_slow = job.is_slow();
    let disk = Arc::clone(partition.activity(core));
    let run = move || {
        let activity = if is_slow { &disk.bulk } else { &disk.jobs };
        activity.start();
        let done = job.run();
        activity.complete();
        mailbox.answer(move |core| core.partitions.job_done(core, slot, done));
    };
    if is_slow {
        core.shared.pool.spawn_slow(run);
    } else {
        core.shared.pool.spawn(run);
    }
}
