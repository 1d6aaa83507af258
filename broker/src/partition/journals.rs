//! The shell around a core's journals, of which each log directory has one.

use std::cell::RefCell;
use std::rc::{Rc, Weak};
use std::sync::Arc;

use protocol_compat::ids::DirectoryId;
use storage::disk::{Completion, Op, Ticket};
use storage::journal::{GrowJob, Journal, JournalIo};
use storage::log::{DirectoryFailed, Log};

use super::{Partition, prefetch, progress};
use crate::core::Core;
use crate::core::shared::Shared;
use crate::health::watchdog::DiskActivity;
use crate::log_dirs::Directory;
use crate::log_dirs::space::{Need, Urgency};
use crate::runtime::budget::Kind;
use crate::runtime::placement::CoreId;

/// A ticket holds a write id in this many bits, and above them the journal's index plus one.
const ID_BITS: u32 = 48;

#[derive(Debug)]
struct Hosted {
    directory: DirectoryId,
    activity: Arc<DiskActivity>,
    journal: RefCell<Journal<Weak<Partition>>>,
}

impl Hosted {
    fn submit(&self, core: &Core, index: usize, (id, write): (u64, Op)) {
        self.activity.syncs.start();
        core.submit_now(Ticket(((index as u64 + 1) << ID_BITS) | id), write);
    }

    fn fail(&self, core: &Core, error: &DirectoryFailed) {
        core.shared.take_directory_offline(self.directory, error);
    }
}

#[derive(Debug)]
pub(crate) struct Journals(Vec<Hosted>);

impl Journals {
    pub(crate) fn new(core: CoreId, shared: &Shared) -> Self {
        let total = shared.config.settings.int("kelda.journal.bytes").unsigned_abs();
        let max_bytes = total / shared.placement.count() as u64;
        let journals = shared.placement.count() * shared.directories.all().count().max(1);
        let new_journal = |directory: &Directory| {
            let mut journal = directory.new_journal(max_bytes);
            journal.wait_for_space();
            journal.limit_memory(shared.memory.limit(Kind::WriteBuffer) / journals);
            journal
        };
        let hosted = shared.directories.all().filter(|_| total > 0).map(|directory| Hosted {
            directory: directory.id(),
            activity: shared.progress.disk(core, directory.id()),
            journal: RefCell::new(new_journal(directory)),
        });
        Self(hosted.collect())
    }

    pub(super) fn attach(&self, log: &mut Log) {
        if !self.0.is_empty() {
            log.use_journal();
        }
    }

    /// Journals the write that a partition's log has just completed.
    pub(super) fn append(&self, partition: &Rc<Partition>, log: &mut Log) {
        if let Some(index) = self.index_of(partition) {
            let mut journal = self.0[index].journal.borrow_mut();
            journal.append(log, || Rc::downgrade(partition));
        }
    }

    /// Journals what a log has staged, if the write to its segment can wait. For `may_defer` see
    /// [`Journal::defer`]. If no other partition has work (`is_alone`), the frame starts at once.
    pub(super) fn take_staged(
        &self,
        core: &Core,
        partition: &Rc<Partition>,
        log: &mut Log,
        (may_defer, is_alone): (bool, bool),
    ) {
        let Some(index) = self.index_of(partition) else { return };
        let (hosted, owner) = (&self.0[index], || Rc::downgrade(partition));
        let mut journal = hosted.journal.borrow_mut();
        let is_taken = partition.space.has_room_for_write_buffers()
            && ((may_defer && journal.defer(log, owner))
                || journal.buffer_in_pass(log, owner, is_alone));
        if is_taken
            && is_alone
            && let Some(frame) = journal.lone_frame(log)
        {
            hosted.submit(core, index, frame);
        }
    }

    fn index_of(&self, partition: &Partition) -> Option<usize> {
        self.0.iter().position(|it| it.directory == partition.directory)
    }

    /// Starts the work of all journals. Returns false if there was none.
    pub(crate) fn start_all(&self, core: &Core) -> bool {
        let mut any = false;
        for (index, hosted) in self.0.iter().enumerate() {
            while let Some(io) = hosted.journal.borrow_mut().next_io() {
                any = true;
                match io {
                    JournalIo::Write(id, write) => hosted.submit(core, index, (id, write)),
                    JournalIo::Release(partition) => {
                        // An offline log is synced by its last job.
                        let is_online = |it: &Rc<Partition>| !it.replica.borrow().is_offline();
                        let Some(partition) = partition.upgrade().filter(is_online) else {
                            continue;
                        };
                        partition.replica.borrow_mut().log_mut().release_journal();
                        core.partitions.mark_dirty(core, &partition);
                    }
                    JournalIo::Grow(job) => grow(core, index, job),
                }
            }
        }
        any
    }

    /// Takes the completion of a journal write, or gives back the completion of another operation.
    pub(crate) fn io_done(&self, core: &Rc<Core>, completion: Completion) -> Option<Completion> {
        let Ticket(ticket) = completion.ticket;
        let index = usize::try_from(ticket >> ID_BITS).ok().and_then(|it| it.checked_sub(1));
        let Some(hosted) = index.map(|index| &self.0[index]) else { return Some(completion) };
        hosted.activity.syncs.complete();
        let id = ticket & ((1 << ID_BITS) - 1);
        let done = hosted.journal.borrow_mut().write_done(id, completion.result.map(drop));
        let stall = hosted.journal.borrow_mut().take_space_error();
        stall.inspect(|error| core.shared.work_failed(hosted.directory, error, Urgency::Append));
        let owners = done.inspect_err(|error| hosted.fail(core, error)).ok()?;
        let owners: Vec<_> = owners.into_iter().filter_map(|owner| owner.upgrade()).collect();
        for partition in prefetch::each(&owners).filter(|it| !it.replica.borrow().is_offline()) {
            hosted.journal.borrow().acknowledge(partition.replica.borrow_mut().log_mut());
            progress(core, partition);
            partition.stepped.notify_waiters();
        }
        None
    }

    /// Call every [`storage::journal::STEP`].
    pub(crate) fn step(&self, core: &Core) {
        for hosted in &self.0 {
            if hosted.journal.borrow_mut().step() {
                core.turn.wake();
            }
        }
    }

    /// Call about once a second.
    pub(crate) fn tick(&self, core: &Core) {
        for hosted in &self.0 {
            core.shared.metrics.journal.add(hosted.journal.borrow_mut().tick());
            let space = core.shared.directories.space(hosted.directory);
            if !space.has_room_for_write_buffers() {
                let share = space.usable_bytes() / core.shared.placement.count() as u64;
                hosted.journal.borrow_mut().note_low_space(share);
            }
            core.turn.wake();
        }
    }
}

fn grow(core: &Core, index: usize, job: GrowJob) {
    let mailbox = core.shared.mailbox(core.id).clone();
    let space = core.shared.directories.space(core.journals.0[index].directory);
    let has_room =
        space.has_room(Need::Data, job.bytes()) && space.take_for(Need::Data, job.bytes());
    core.shared.pool.spawn_first(move || {
        let grown = if has_room { job.run() } else { job.refuse() };
        mailbox.answer(move |core| {
            let hosted = &core.journals.0[index];
            let result = hosted.journal.borrow_mut().grown(grown);
            result.unwrap_or_else(|error| hosted.fail(core, &error));
            core.turn.wake();
        });
    });
}
