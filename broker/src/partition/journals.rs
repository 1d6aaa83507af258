//! The shell around the journals that a core uses: its own in each log directory, and the one that
//! all cores share there when the disk is short of operations.
//!
//! Any core starts the work of a shared journal and gets its result, and then tells the others.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::{Arc, MutexGuard};

use protocol_compat::ids::DirectoryId;
use storage::disk::{Completion, Op, Ticket};
use storage::journal::{GrowJob, Journal, JournalIo};
use storage::log::{DirectoryFailed, Log};

use super::{Partition, prefetch, progress};
use crate::core::Core;
use crate::core::shared::Shared;
use crate::health::watchdog::DiskActivity;
use crate::log_dirs::Directory;
use crate::log_dirs::journals::{DirectoryJournals, Owner};
use crate::log_dirs::space::{Need, Space, Urgency};
use crate::runtime::budget::Kind;
use crate::runtime::placement::CoreId;

/// A ticket holds a write id in this many bits, above them whether the journal is the shared one,
/// and then the index of its directory plus one.
const ID_BITS: u32 = 47;

#[derive(Debug)]
struct Hosted {
    index: usize,
    core: CoreId,
    directory: DirectoryId,
    space: Arc<Space>,
    activity: Arc<DiskActivity>,
    journals: Arc<DirectoryJournals>,
}

impl Hosted {
    #[inline]
    fn journal(&self, is_shared: bool) -> MutexGuard<'_, Journal<Owner>> {
        self.journals.lock(self.core, is_shared)
    }

    /// The journal for a log's next batches; `None` while the log changes to the shared one.
    #[inline]
    fn journal_for(
        &self,
        partition: &Partition,
        log: &mut Log,
    ) -> Option<MutexGuard<'_, Journal<Owner>>> {
        if !partition.shares_journal.get() && self.journals.is_shared() {
            partition.shares_journal.set(log.leave_journal().then_some(true)?);
        }
        Some(self.journal(partition.shares_journal.get()))
    }

    fn submit(&self, core: &Core, is_shared: bool, (id, write): (u64, Op)) {
        if let Op::Write { chunks, .. } = &write {
            self.space.device.note_write(chunks.iter().map(|chunk| chunk.len()).sum(), 1);
        }
        self.activity.syncs.start();
        let journal = (self.index as u64 + 1) << 1 | u64::from(is_shared);
        core.submit_now(Ticket(journal << ID_BITS | id), write);
    }

    /// Returns false if the journal had no work.
    fn start(&self, core: &Core, is_shared: bool) -> bool {
        let (next_io, mut any) = (|| self.journal(is_shared).next_io(), false);
        while let Some(io) = next_io() {
            any = true;
            match io {
                JournalIo::Write(id, write) => self.submit(core, is_shared, (id, write)),
                JournalIo::Release(Owner { core: owner, slot }) if owner == core.id => {
                    release(core, slot);
                }
                JournalIo::Release(Owner { core: owner, slot }) => {
                    core.shared.mailbox(owner).answer(move |core| release(core, slot));
                }
                JournalIo::Grow(job) => self.grow(core, is_shared, job),
            }
        }
        any
    }

    fn grow(&self, core: &Core, is_shared: bool, job: GrowJob) {
        let (mailbox, index) = (core.shared.mailbox(core.id).clone(), self.index);
        let has_room = self.space.has_room(Need::Data, job.bytes())
            && self.space.take_for(Need::Data, job.bytes());
        core.shared.pool.spawn_first(move || {
            let grown = if has_room { job.run() } else { job.refuse() };
            mailbox.answer(move |core| {
                let hosted = &core.journals.0[index];
                let result = hosted.journal(is_shared).grown(grown);
                result.unwrap_or_else(|error| hosted.fail(core, &error));
                core.turn.wake();
            });
        });
    }

    /// Tells logs of this core which frames are durable.
    fn acknowledge(&self, core: &Rc<Core>, owners: &[Owner]) {
        let partitions = owners.iter().filter_map(|owner| core.partitions.in_slot(owner.slot));
        let partitions = Vec::from_iter(partitions);
        let is_served = |it: &&Rc<Partition>| {
            it.directory == self.directory && !it.replica.borrow().is_offline()
        };
        for partition in prefetch::each(&partitions).filter(is_served) {
            let journal = self.journal(partition.shares_journal.get());
            journal.acknowledge(partition.replica.borrow_mut().log_mut());
            drop(journal);
            progress(core, partition);
            partition.stepped.notify_waiters();
        }
    }

    /// Passes on the logs of other cores, with one message for each core.
    fn forward(&self, core: &Core, owners: &mut Vec<Owner>) {
        let mut by_core = BTreeMap::<_, Vec<_>>::new();
        for owner in owners.extract_if(.., |owner| owner.core != core.id) {
            by_core.entry(owner.core).or_default().push(owner);
        }
        for (other, owners) in by_core {
            let index = self.index;
            let acknowledge =
                move |core: &Rc<Core>| core.journals.0[index].acknowledge(core, &owners);
            core.shared.mailbox(other).answer(acknowledge);
        }
    }

    fn fail(&self, core: &Core, error: &DirectoryFailed) {
        core.shared.take_directory_offline(self.directory, error);
    }
}

/// Asks a log for the sync that frees its frames. An offline log is synced by its last job.
fn release(core: &Core, slot: u32) {
    let partition = core.partitions.in_slot(slot).filter(|it| !it.replica.borrow().is_offline());
    if let Some(partition) = partition {
        partition.replica.borrow_mut().log_mut().release_journal();
        core.partitions.mark_dirty(core, &partition);
    }
}

#[derive(Debug)]
pub(crate) struct Journals(Vec<Hosted>);

impl Journals {
    pub(crate) fn new(core: CoreId, shared: &Shared) -> Self {
        let max_bytes = shared.config.settings.int("kelda.journal.bytes").unsigned_abs();
        let memory =
            shared.memory.limit(Kind::WriteBuffer) / shared.directories.all().count().max(1);
        let new = |directory: &Directory| {
            DirectoryJournals::new(&directory.log_dir, shared.placement.count(), max_bytes, memory)
        };
        let directories = shared.directories.all().filter(|_| max_bytes > 0);
        let hosted = directories.enumerate().map(|(index, directory)| Hosted {
            index,
            core,
            directory: directory.id(),
            space: Arc::clone(directory.space()),
            activity: shared.progress.disk(core, directory.id()),
            journals: Arc::clone(directory.journals.get_or_init(|| Arc::new(new(directory)))),
        });
        Self(hosted.collect())
    }

    pub(super) fn attach(&self, log: &mut Log) {
        if !self.0.is_empty() {
            log.use_journal();
        }
    }

    /// Journals the write that a partition's log has just completed.
    pub(super) fn append(&self, partition: &Partition, log: &mut Log) {
        let Some(hosted) = self.of(partition) else { return };
        match hosted.journal_for(partition, log) {
            Some(mut journal) => {
                journal.append(log, || Owner { core: hosted.core, slot: partition.slot });
            }
            None => log.bypass_journal(),
        }
    }

    /// Journals what a log has staged, if the write to its segment can wait. For `may_defer` see
    /// [`Journal::defer`]. If no other partition has work (`is_alone`), the frame starts at once.
    pub(super) fn take_staged(
        &self,
        core: &Core,
        partition: &Partition,
        log: &mut Log,
        (may_defer, is_alone): (bool, bool),
    ) {
        let Some(hosted) = self.of(partition) else { return };
        let Some(mut journal) = hosted.journal_for(partition, log) else { return };
        let owner = || Owner { core: core.id, slot: partition.slot };
        let is_taken = partition.space.has_room_for_write_buffers()
            && ((may_defer && journal.defer(log, owner))
                || journal.buffer_in_pass(log, owner, is_alone));
        if is_taken
            && is_alone
            && let Some(frame) = journal.lone_frame(log)
        {
            drop(journal);
            hosted.submit(core, partition.shares_journal.get(), frame);
        }
    }

    fn of(&self, partition: &Partition) -> Option<&Hosted> {
        self.0.iter().find(|it| it.directory == partition.directory)
    }

    /// Starts the work of all journals. Returns false if there was none.
    pub(crate) fn start_all(&self, core: &Core) -> bool {
        let start =
            |it: &Hosted| it.start(core, false) | (it.journals.is_shared() && it.start(core, true));
        self.0.iter().fold(false, |any, hosted| start(hosted) | any)
    }

    /// Takes the completion of a journal write, or gives back the completion of another operation.
    pub(crate) fn io_done(&self, core: &Rc<Core>, completion: Completion) -> Option<Completion> {
        let Ticket(ticket) = completion.ticket;
        let index = usize::try_from(ticket >> (ID_BITS + 1)).ok().and_then(|it| it.checked_sub(1));
        let Some(hosted) = index.map(|index| &self.0[index]) else { return Some(completion) };
        hosted.activity.syncs.complete();
        let (id, is_shared) = (ticket & ((1 << ID_BITS) - 1), ticket >> ID_BITS & 1 == 1);
        let mut journal = hosted.journal(is_shared);
        let done = journal.write_done(id, completion.result.map(drop));
        let stall = journal.take_space_error();
        drop(journal);
        stall.inspect(|error| core.shared.work_failed(hosted.directory, error, Urgency::Append));
        let mut owners = done.inspect_err(|error| hosted.fail(core, error)).ok()?;
        // The shared journal is also the last core's own, so `is_shared` may be false for it.
        if hosted.journals.is_shared() {
            hosted.forward(core, &mut owners);
        }
        hosted.acknowledge(core, &owners);
        None
    }

    /// Call every [`storage::journal::STEP`].
    pub(crate) fn step(&self, core: &Core) {
        for hosted in &self.0 {
            if core.id == CoreId(0)
                && !hosted.journals.is_shared()
                && hosted.space.device.policy().shares_journal
            {
                hosted.journals.share();
                let directory = core.shared.directories.get(hosted.directory);
                let path = directory.map(|it| tracing::field::display(it.path().display()));
                tracing::info!(
                    path,
                    "the disk is short of operations: all cores now share one journal"
                );
            }
            if hosted.journal(false).step() {
                core.turn.wake();
            }
        }
    }

    /// Call about once a second.
    pub(crate) fn tick(&self, core: &Core) {
        for hosted in &self.0 {
            let mut journal = hosted.journal(false);
            core.shared.metrics.journal.add(journal.tick());
            journal.spread_syncs(hosted.space.device.policy().sync_bytes[0].is_some());
            if !hosted.space.has_room_for_write_buffers() {
                let users =
                    if hosted.journals.is_shared() { 1 } else { core.shared.placement.count() };
                journal.note_low_space(hosted.space.usable_bytes() / users as u64);
            }
            core.turn.wake();
        }
    }
}
