//! One link on one core: its definition, its tasks, and the work of the partitions that the core leads.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use controller::mirror::{self, Change, MirrorLink, MirroredTopic, NoteChange};
use kelda_client::client::refusal;
use protocol_compat::ErrorCode;
use protocol_compat::hot::replication::Place as Key;
use protocol_compat::ids::{LeaderEpoch, TopicId};
use tokio::sync::{Notify, watch};
use tokio::task::AbortHandle;
use tokio::time::sleep;

use super::copier::Copier;
use super::dispatcher::{self, Dispatcher};
use super::halt::Failure;
use super::rules::cursor::Purpose;
use super::rules::rewinds::Rewinds;
use super::rules::selection::Selection;
use super::source::{Source, SourceClient, refresh};
use super::survey::{self, Surveyor};
use super::write_back::{ReadMemory, WriteBack};
use super::{manager, rounds, schemas};
use crate::core::Core;
use crate::kraft::active::applied;
use crate::partition::Partition;
use crate::runtime::placement::CoreId;
use crate::runtime::tasks::{self, Task};

/// The most notes in one request to the controller.
const NOTES_MAX: usize = 2_000;
const NOTE_RETRY: Duration = Duration::from_millis(500);

/// The topics of a link, by name.
pub(super) type LinkTopics = BTreeMap<Arc<str>, (TopicId, MirroredTopic)>;

/// What the core does for a partition that it leads.
pub(super) enum Work {
    /// With the copier that verifies the partition, during a verification.
    Copy(Rc<Copier>, Option<Rc<Copier>>),
    WriteBack(WriteBack),
}

pub(super) struct LocalLink {
    pub(super) name: String,
    pub(super) source: Arc<Source>,
    pub(super) client: SourceClient,
    pub(super) dispatcher: Dispatcher,
    pub(super) work: RefCell<BTreeMap<Key, Work>>,
    pub(super) read_memory: ReadMemory,
    /// The manager's jobs take turns with it.
    pub(super) surveyor: tokio::sync::Mutex<Surveyor>,
    /// Each verification with suspects holds a reference.
    pub(super) suspecting: Rc<()>,
    /// Rises with every change of the link or of its topics.
    pub(super) generation: Cell<u64>,
    definition: watch::Sender<Rc<MirrorLink>>,
    selection: RefCell<Result<Rc<Selection>, Failure>>,
    topics: RefCell<Option<Rc<LinkTopics>>>,
    rewinds: RefCell<Option<Rc<Rewinds>>>,
    notes: RefCell<Vec<NoteChange>>,
    has_notes: Notify,
    /// A copier has found what the definition does not say yet.
    has_hidden_offsets: Cell<bool>,
    tasks: RefCell<Vec<AbortHandle>>,
}

impl LocalLink {
    pub(super) fn start(core: &Rc<Core>, name: &str, definition: MirrorLink) -> Rc<Self> {
        let source = core.shared.sources.get(name);
        source.add_user();
        let link = Rc::new(Self {
            name: name.to_owned(),
            client: SourceClient::new(core, &source),
            source,
            dispatcher: Dispatcher::default(),
            work: RefCell::default(),
            read_memory: ReadMemory::new(core),
            surveyor: tokio::sync::Mutex::default(),
            suspecting: Rc::default(),
            generation: Cell::new(0),
            definition: watch::Sender::default(),
            selection: RefCell::new(Err(Failure::NotLoaded)),
            topics: RefCell::default(),
            rewinds: RefCell::default(),
            notes: RefCell::default(),
            has_notes: Notify::new(),
            has_hidden_offsets: Cell::new(false),
            tasks: RefCell::default(),
        });
        link.redefine(definition);
        link.spawn(core, Task::MirrorDispatcher, dispatcher::run);
        link.spawn(core, Task::MirrorNotes, send_notes);
        if core.id == CoreId(0) {
            link.spawn(core, Task::MirrorRefresh, refresh::run);
            link.spawn(core, Task::MirrorOffsets, rounds::run);
            link.spawn(core, Task::MirrorTopics, survey::run);
            link.spawn(core, Task::MirrorSchemas, schemas::run);
            link.spawn(core, Task::MirrorManager, manager::run);
        }
        link
    }

    fn spawn<F: Future<Output = ()> + 'static>(
        self: &Rc<Self>,
        core: &Rc<Core>,
        task: Task,
        run: fn(Rc<Core>, Rc<Self>) -> F,
    ) {
        let link = Rc::clone(self);
        self.tasks.borrow_mut().push(core.supervise(task, move |core| run(core, Rc::clone(&link))));
    }

    pub(super) fn end(&self, core: &Core) {
        self.tasks.take().iter().for_each(AbortHandle::abort);
        let keys = Vec::from_iter(self.work.borrow().keys().copied());
        keys.into_iter().for_each(|key| self.release(key));
        core.shared.sources.release(&self.source);
    }

    pub(super) fn redefine(&self, definition: MirrorLink) {
        let settings = &definition.settings;
        let selection = Selection::new(&settings.topics, &settings.groups, settings.schemas);
        *self.selection.borrow_mut() = selection.map(Rc::new);
        let pinned = self.client.pin(settings.cluster_id.clone());
        let is_interrupted = settings.paused || pinned.is_some() && pinned != settings.cluster_id;
        let verification = definition.verification;
        let before = self.definition.send_replace(Rc::new(definition));
        self.generation.update(|it| it + 1);
        if is_interrupted {
            self.client.close(|_| false);
        }
        for work in self.work.borrow_mut().values_mut() {
            let Work::Copy(copier, verifier) = work else { continue };
            if before.verification != verification {
                verifier.take().iter().for_each(|old| self.dispatcher.remove(old));
                *verifier = verification.and_then(|_| self.start_verifier(copier));
            }
            if is_interrupted {
                verifier.iter().chain([&*copier]).for_each(|it| self.dispatcher.restart(it));
            }
        }
        self.dispatcher.wake();
    }

    pub(super) fn definition(&self) -> Rc<MirrorLink> {
        Rc::clone(&self.definition.borrow())
    }

    /// Waits while the link is paused.
    pub(super) async fn resumed(&self) {
        let _ = tasks::idle(self.definition.subscribe().wait_for(|it| !it.settings.paused)).await;
    }

    /// Sleeps, but not beyond a change of the definition.
    pub(super) async fn pause(&self, duration: Duration) {
        let _ = tasks::idle(tokio::time::timeout(duration, self.definition.subscribe().changed()))
            .await;
    }

    pub(super) fn selection(&self) -> Result<Rc<Selection>, Failure> {
        let has_schemas = schemas::selects_topic(&self.definition().settings, &self.source);
        self.selection.borrow().clone().inspect(|it| it.select_schemas(has_schemas))
    }

    pub(super) fn topics(&self, core: &Core) -> Rc<LinkTopics> {
        let read = || Rc::new(mirror::topics_of(&core.image(), &self.name));
        Rc::clone(self.topics.borrow_mut().get_or_insert_with(read))
    }

    pub(super) fn rewinds(&self, core: &Core) -> Rc<Rewinds> {
        let read = || {
            let (image, topics) = (core.image(), self.topics(core));
            let all = topics.iter().flat_map(|(name, (id, _))| {
                let notes = mirror::notes(&image, *id).into_iter().filter(|it| it.1.is_resyncing());
                notes.filter_map(|(index, note)| Some(((Arc::clone(name), index.0), note.rewind?)))
            });
            Rc::new(Rewinds(all.collect()))
        };
        Rc::clone(self.rewinds.borrow_mut().get_or_insert_with(read))
    }

    pub(super) fn forget_topics(&self) {
        self.topics.take();
        self.rewinds.take();
        self.generation.update(|it| it + 1);
    }

    /// Starts the work that the metadata asks of a leader, unless that is running.
    pub(super) fn assign(
        self: &Rc<Self>,
        core: &Rc<Core>,
        partition: &Rc<Partition>,
        topic: &MirroredTopic,
    ) {
        let (key, epoch) =
            ((partition.topic.id, partition.index), partition.replica.borrow().leader_epoch());
        let note = mirror::note(&core.image(), key.0, key.1);
        let writes_back = topic.phase.is_writing_back() || note.is_closing;
        match self.work.borrow().get(&key) {
            Some(Work::Copy(it, _)) if it.leader_epoch == epoch && it.note == note => return,
            Some(Work::WriteBack(it)) if writes_back && it.continues_in(epoch) => return,
            _ => {}
        }
        self.release(key);
        let work = if topic.phase.is_copying() {
            let purpose = if note.needs_resync { Purpose::Resync } else { Purpose::Copy };
            let copier = Copier::new(partition, note, purpose);
            self.dispatcher.restart(&copier);
            let verifier =
                self.definition().verification.and_then(|_| self.start_verifier(&copier));
            Work::Copy(copier, verifier)
        } else if writes_back {
            Work::WriteBack(WriteBack::start(core, self, partition, note))
        } else {
            return;
        };
        self.work.borrow_mut().insert(key, work);
    }

    /// Whether this is the copier that its partition has now.
    pub(super) fn is_assigned(&self, copier: &Rc<Copier>) -> bool {
        matches!(self.work.borrow().get(&copier.key), Some(Work::Copy(it, _)) if Rc::ptr_eq(it, copier))
    }

    fn start_verifier(&self, copier: &Copier) -> Option<Rc<Copier>> {
        let partition = copier.partition.upgrade().filter(|_| copier.purpose == Purpose::Copy)?;
        let verifier = Copier::new(&partition, copier.note.clone(), Purpose::Verify);
        self.dispatcher.restart(&verifier);
        Some(verifier)
    }

    pub(super) fn release(&self, key: Key) {
        if let Some(Work::Copy(copier, verifier)) = self.work.borrow_mut().remove(&key) {
            verifier.iter().chain([&copier]).for_each(|it| self.dispatcher.remove(it));
        }
    }

    /// Asks the controller to change a partition's note. `fill` sets the fields that differ.
    pub(super) fn note(
        &self,
        (topic, index): Key,
        leader_epoch: LeaderEpoch,
        fill: impl FnOnce(&mut NoteChange),
    ) {
        let mut change = NoteChange::default();
        (change.topic, change.partition, change.leader_epoch) =
            (topic.to_string(), index.0, leader_epoch.0);
        fill(&mut change);
        self.notes.borrow_mut().push(change);
        self.has_notes.notify_one();
    }

    pub(super) fn note_hidden_offsets(&self) {
        if !self.definition().hides_offsets && !self.has_hidden_offsets.replace(true) {
            self.has_notes.notify_one();
        }
    }

    /// Sends a change to the controller, and waits until this broker has applied it.
    pub(super) async fn submit(&self, core: &Core, change: &Change) -> Result<(), Failure> {
        let audited = crate::authorization::mirrors::begin(&self.name, change);
        let response = core.shared.controller.ask(change.request(&self.name)).await;
        let row = response.responses.first();
        let code = row.map_or_else(|| ErrorCode::RequestTimedOut.code(), |it| it.error_code);
        audited.into_iter().for_each(|it| it.finish([code].into()));
        if code != 0 {
            return Err(Failure::Controller(
                code,
                refusal(code, row.and_then(|it| it.error_message.as_deref())),
            ));
        }
        applied(core).await;
        Ok(())
    }
}

async fn send_notes(core: Rc<Core>, link: Rc<LocalLink>) {
    loop {
        tasks::idle(link.has_notes.notified()).await;
        // The next transaction repeats a failure, and a return also finds out by itself.
        if link.has_hidden_offsets.get() && mirror::is_upgraded(&core.image()) {
            let _ = link.submit(&core, &Change::HidesOffsets).await;
        }
        link.has_hidden_offsets.set(false);
        for notes in link.notes.take().chunks(NOTES_MAX) {
            let change = Change::Notes { notes: notes.to_vec() };
            while link.submit(&core, &change).await.is_err() {
                sleep(NOTE_RETRY).await;
            }
        }
    }
}
