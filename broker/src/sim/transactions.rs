//! Random histories of transactions: producers that read, process and write, die and come back under their ids, requests that are
//! lost, late or there twice, coordinators that start anew from their log, transactions that take too long. Each seed is one
//! history, always the same, and is checked as those of real processes are.
//!
//! `KELDA_SEEDS=0-10000 cargo test --release -p broker transactions_are_atomic` for more.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kelda_coordinator::Event;
use kelda_coordinator::group::testkit::{Random, each_seed, planted};
use kelda_coordinator::marker::Marker;
use kelda_coordinator::txn::testkit::*;
use kelda_coordinator::txn::transaction::{Beginner, Producer};
use kelda_coordinator::txn::*;
use protocol_compat::ErrorCode;
use protocol_compat::batch::{BatchBuilder, BatchOptions, NewRecord, ProducerStamp};
use protocol_compat::ids::PartitionIndex;
use storage::disk::sim::SimDisk;

use crate::coordination::transactions::markers;
use history::{End as Fate, Event as Happening, Operation, Rules, Verdict, check};
use places::{Groups, Partition};

/// This crate cannot depend on `integration`, whose checker needs no other crate.
#[allow(unreachable_pub, unfulfilled_lint_expectations, reason = "it is public there")]
#[path = "../../../integration/src/history/mod.rs"]
mod history;
mod places;

const PARTITIONS: usize = 2;
/// The partition that keeps the offsets of groups: it is in transactions as all others.
const OFFSETS: usize = PARTITIONS;
const IDS: u32 = 2;
const READERS: usize = 2;
/// Readers have numbers of their own.
const FIRST_READER: u32 = 1_000;
const EVENTS: usize = 200;

/// A fault that the checks must find.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Fault {
    /// A partition is said to have its marker, and has none.
    MarkerLost,
    /// An abort reaches a partition as a commit.
    AbortCommits,
    /// The same for the offsets of groups.
    AbortMovesGroups,
    /// A commit is answered before it is in the log, and a coordinator that starts anew knows nothing of it.
    DecisionForgotten,
    /// Nobody looks at the epochs of producers.
    NobodyFenced,
    /// Readers get what is behind the last stable offset.
    UnstableRead,
    /// Nobody looks at the sequences of producers.
    TwiceWritten,
}

/// A record on its way, as its producer sent it; for [`OFFSETS`] the value is how far its group has read.
#[derive(Clone, Copy, Debug)]
struct Write {
    producer: Producer,
    partition: usize,
    sequence: i32,
    value: u64,
}

/// What a producer asks.
#[derive(Clone, Debug)]
enum Ask {
    Coordinator(TxnRequest),
    Write(Write),
}

/// What it is told: whom it is now, or how it failed.
type Told = Result<Option<Producer>, ErrorCode>;

#[derive(Clone, Debug)]
enum Message {
    Ask {
        from: usize,
        serial: u64,
        ask: Ask,
    },
    Told {
        to: usize,
        serial: u64,
        told: Told,
    },
    /// The partition is in the transaction, as its coordinator said some time ago.
    Entered {
        from: usize,
        serial: u64,
        write: Write,
    },
    Marker {
        job: usize,
        partition: usize,
    },
}

struct Instance {
    id: Arc<str>,
    group: u32,
    producer: Option<Producer>,
    /// Whom it was when it began.
    begun: Option<Producer>,
    sequences: [i32; PARTITIONS + 1],
    serial: u64,
    /// Sent and not answered.
    waits_for: Option<Ask>,
    /// What it has done in its transaction.
    operations: Vec<Operation>,
    /// Whether it has asked for a commit of that.
    commits: bool,
    /// Where its group stands, where its transaction moves it, and how far it has read.
    committed: i64,
    moved: i64,
    position: i64,
    is_alive: bool,
}

struct World {
    fault: Option<Fault>,
    random: Random,
    story: Story,
    partitions: Vec<Partition>,
    groups: Groups,
    instances: Vec<Instance>,
    readers: [[i64; PARTITIONS]; READERS],
    wire: Vec<Message>,
    /// What the coordinator has not answered, by token.
    asked: BTreeMap<u64, (usize, u64, Ask)>,
    /// Markers under way, and for how many partitions there is no word.
    jobs: Vec<(Markers, usize)>,
    history: Vec<Happening>,
    values: u64,
}

fn process(at: usize) -> u32 {
    u32::try_from(at).expect("few")
}

impl World {
    fn new(seed: u64, fault: Option<Fault>) -> Self {
        let disk = SimDisk::new(seed);
        let mut world = Self {
            fault,
            random: Random::new(seed),
            story: Story::new(),
            partitions: (0..=PARTITIONS).map(|at| Partition::new(&disk, at)).collect(),
            groups: Groups::new(),
            instances: Vec::new(),
            readers: [[0; PARTITIONS]; READERS],
            wire: Vec::new(),
            asked: BTreeMap::new(),
            jobs: Vec::new(),
            history: Vec::new(),
            values: 0,
        };
        (0..IDS).for_each(|group| world.be_born(group));
        world
    }

    fn be_born(&mut self, group: u32) {
        let id: Arc<str> = format!("t{group}").into();
        let by = Beginner { expected: None, timeout_ms: MINUTE, fresh_id: None };
        let begin = TxnRequest::Begin { id: Arc::clone(&id), by };
        self.instances.push(Instance {
            id,
            group,
            producer: None,
            begun: None,
            sequences: [0; PARTITIONS + 1],
            serial: 0,
            waits_for: None,
            operations: Vec::new(),
            commits: false,
            committed: 0,
            moved: 0,
            position: 0,
            is_alive: true,
        });
        self.send(self.instances.len() - 1, Ask::Coordinator(begin));
    }

    fn send(&mut self, from: usize, ask: Ask) {
        let instance = &mut self.instances[from];
        instance.serial += 1;
        instance.waits_for = Some(ask.clone());
        self.wire.push(Message::Ask { from, serial: instance.serial, ask });
    }

    /// What a producer does that waits for nothing.
    fn go_on(&mut self, at: usize, may_write: bool) {
        let instance = &self.instances[at];
        let (Some(producer), true, None) =
            (instance.producer, instance.is_alive, &instance.waits_for)
        else {
            return;
        };
        match self.random.below(5) {
            0 if may_write => self.poll(at),
            1..4 if may_write => {
                let partition = self.random.below(PARTITIONS);
                self.values += 1;
                let value = self.values;
                let send = Operation::Send { partition: process(partition), value, offset: None };
                self.instances[at].operations.push(send);
                self.write(at, producer, partition, value);
            }
            _ => self.end(at, producer),
        }
    }

    fn write(&mut self, at: usize, producer: Producer, partition: usize, value: u64) {
        let sequence = self.instances[at].sequences[partition];
        self.send(at, Ask::Write(Write { producer, partition, sequence, value }));
    }

    fn poll(&mut self, at: usize) {
        let instance = &mut self.instances[at];
        let is_stable = self.fault != Some(Fault::UnstableRead);
        let (next, records) = self.partitions[0].read(instance.position, is_stable);
        instance.position = next;
        instance.operations.push(Operation::Poll { partition: 0, records });
    }

    /// First it commits how far it has read.
    fn end(&mut self, at: usize, producer: Producer) {
        let instance = &mut self.instances[at];
        if instance.position > instance.moved {
            let (from, to) = (instance.moved, instance.position);
            instance.moved = to;
            let group = instance.group;
            instance.operations.push(Operation::Move { group, partition: 0, from, to });
            self.write(at, producer, OFFSETS, to.unsigned_abs());
            return;
        }
        let has_written = |operation: &Operation| !matches!(operation, Operation::Poll { .. });
        if instance.operations.iter().any(has_written) {
            let commit = self.random.below(3) > 0;
            instance.commits = commit;
            let id = Arc::clone(&instance.id);
            let end = TxnRequest::End { id, producer, commit, client_version: 2, fresh_id: None };
            self.send(at, Ask::Coordinator(end));
        }
    }

    /// Whether another has begun under the id since a producer heard of itself.
    fn is_fenced(&self, at: usize) -> bool {
        let own = &self.instances[at];
        let age = |producer: Producer| (producer.id, producer.epoch);
        let Some(now) = own.producer.map(age) else { return false };
        let others = self.instances.iter().filter(|other| other.group == own.group);
        others.filter_map(|other| other.begun).any(|begun| age(begun) > now)
    }

    /// A transaction is over for its producer.
    fn close(&mut self, at: usize, fate: Fate) {
        let instance = &mut self.instances[at];
        let operations = std::mem::take(&mut instance.operations);
        instance.commits = false;
        if !operations.is_empty() {
            let process = process(at);
            self.history.push(Happening::Transaction { process, operations, end: fate });
        }
        if fate == Fate::Committed {
            instance.committed = instance.moved;
        } else {
            (instance.moved, instance.position) = (instance.committed, instance.committed);
            self.history.push(Happening::Reassigned { process: process(at) });
        }
        self.note_fenced(at);
    }

    /// One whose commit is on its way may have been heard before.
    fn note_fenced(&mut self, at: usize) {
        if !self.instances[at].commits && self.is_fenced(at) {
            self.history.push(Happening::Fenced { process: process(at) });
        }
    }

    fn told(&mut self, to: usize, serial: u64, told: Told) {
        let instance = &mut self.instances[to];
        if !instance.is_alive || instance.serial != serial || instance.waits_for.is_none() {
            return;
        }
        let producer = match told {
            Ok(producer) => producer,
            Err(code) if code.is_retriable() => {
                let ask = instance.waits_for.take().expect("seen above");
                self.send(to, ask);
                return;
            }
            // A later one has begun, or it took too long.
            Err(_) => {
                instance.is_alive = false;
                let fate = if instance.commits { Fate::Unknown } else { Fate::Aborted };
                self.close(to, fate);
                return;
            }
        };
        match instance.waits_for.take().expect("seen above") {
            Ask::Write(write) => instance.sequences[write.partition] += 1,
            Ask::Coordinator(request) => {
                instance.producer = producer;
                instance.sequences = [0; PARTITIONS + 1];
                if let TxnRequest::End { commit, .. } = request {
                    self.close(to, if commit { Fate::Committed } else { Fate::Aborted });
                    return;
                }
                instance.begun = producer;
                let group = Arc::clone(&instance.id);
                instance.committed = self.groups.position(&group).max(0);
                (instance.moved, instance.position) = (instance.committed, instance.committed);
                (0..self.instances.len()).for_each(|at| self.note_fenced(at));
            }
        }
    }

    fn ask_coordinator(&mut self, from: usize, serial: u64, ask: Ask) {
        let request = match &ask {
            Ask::Coordinator(request) => request.clone(),
            Ask::Write(write) => TxnRequest::Add {
                id: Arc::clone(&self.instances[from].id),
                producer: write.producer,
                partitions: on(&[i32::try_from(write.partition).expect("few")]),
                client_version: 2,
            },
        };
        self.story.ask(request);
        self.asked.insert(self.story.tokens, (from, serial, ask));
        self.hear();
    }

    /// Passes on what the coordinator has said.
    fn hear(&mut self) {
        for (token, answer) in std::mem::take(&mut self.story.answers) {
            let Some((from, serial, ask)) = self.asked.remove(&token) else { continue };
            self.wire.push(match (answer, ask) {
                // It waited, and needs an id now.
                (TxnResponse::NeedsId, ask) => Message::Ask { from, serial, ask },
                (TxnResponse::Added, Ask::Write(write)) => Message::Entered { from, serial, write },
                (TxnResponse::Producer(producer), _) => {
                    Message::Told { to: from, serial, told: Ok(Some(producer)) }
                }
                (TxnResponse::Failed(code), _) => {
                    Message::Told { to: from, serial, told: Err(code) }
                }
                (answer, ask) => panic!("{answer:?} to {ask:?}"),
            });
        }
        for markers in std::mem::take(&mut self.story.markers) {
            let indexes = markers.partitions.values().flatten();
            let partitions = indexes.map(|index| usize::try_from(index.0).expect("few"));
            let partitions: Vec<_> = partitions.collect();
            let job = self.jobs.len();
            self.wire.extend(
                partitions.iter().map(|partition| Message::Marker { job, partition: *partition }),
            );
            self.jobs.push((markers, partitions.len()));
        }
    }

    fn append(&mut self, from: usize, serial: u64, write: Write) {
        // Coordinators of groups give what they write no sequences.
        let has_sequence = write.partition != OFFSETS && self.fault != Some(Fault::TwiceWritten);
        let producer = ProducerStamp {
            id: write.producer.id,
            epoch: write.producer.epoch,
            base_sequence: if has_sequence { write.sequence } else { -1 },
        };
        let options = BatchOptions {
            producer: Some(producer),
            transactional: true,
            ..BatchOptions::default()
        };
        let mut batch = BatchBuilder::new(options);
        let value = write.value.to_be_bytes();
        batch.push(NewRecord { value: Some(&value), ..NewRecord::default() }).expect("fits");
        let batch = batch.build().expect("a batch");
        let to = &mut self.partitions[write.partition];
        let told = to.append(self.story.now, batch, Ok(write.value));
        if told.is_ok() && write.partition == OFFSETS {
            let offset = i64::try_from(write.value).expect("an offset");
            self.groups.write(&self.instances[from].id, write.producer, offset);
        }
        self.wire.push(Message::Told { to: from, serial, told: told.map(|()| None) });
    }

    fn mark(&mut self, job: usize, partition: usize, is_lost: bool) {
        let (markers, left) = &mut self.jobs[job];
        let commits = match self.fault {
            Some(Fault::AbortCommits) => partition == 1,
            Some(Fault::AbortMovesGroups) => partition == OFFSETS,
            _ => false,
        };
        let marker = Marker {
            producer_id: markers.producer.id,
            producer_epoch: markers.producer.epoch,
            coordinator_epoch: 1,
            commit: markers.commit || commits,
            transaction_version: markers.client_version,
        };
        let to = &mut self.partitions[partition];
        let is_open = to.replica.log().is_in_transaction(marker.producer_id, marker.producer_epoch);
        let written = match markers::refusal(is_open, &marker) {
            _ if is_lost => Err(ErrorCode::NotLeaderOrFollower),
            _ if self.fault == Some(Fault::MarkerLost) && partition == 1 => Ok(()),
            Some(code) => Err(code),
            None => {
                let batch = marker.batch(self.story.now.wall);
                to.append(self.story.now, batch, Err(marker.commit))
            }
        };
        if written.is_ok() && partition == OFFSETS {
            self.groups.end(marker);
        }
        let index = PartitionIndex(i32::try_from(partition).expect("few"));
        markers.told(&"data".into(), index, written.err().unwrap_or(ErrorCode::None));
        *left -= 1;
        if *left == 0 {
            let markers = markers.clone();
            self.story.feed(Event::Worked(markers));
            self.hear();
        }
    }

    fn deliver(&mut self, message: Message) {
        match message {
            Message::Ask { from, serial, mut ask } => {
                if self.fault == Some(Fault::NobodyFenced) {
                    self.pass_for_newest(from, &mut ask);
                }
                let is_in = match &ask {
                    Ask::Write(write) => {
                        let Producer { id, epoch } = write.producer;
                        let log = self.partitions[write.partition].replica.log();
                        log.is_in_transaction(id, epoch)
                    }
                    Ask::Coordinator(_) => false,
                };
                match ask {
                    Ask::Write(write) if is_in => self.append(from, serial, write),
                    ask => self.ask_coordinator(from, serial, ask),
                }
            }
            Message::Told { to, serial, told } => self.told(to, serial, told),
            Message::Entered { from, serial, write } => self.append(from, serial, write),
            Message::Marker { job, partition } => self.mark(job, partition, false),
        }
    }

    /// Has a request come from the producer that lives.
    fn pass_for_newest(&mut self, from: usize, ask: &mut Ask) {
        let describe = TxnRequest::Describe(Arc::clone(&self.instances[from].id));
        let Some(TxnResponse::Described(known)) = self.story.ask(describe) else { return };
        match ask {
            Ask::Write(Write { producer, .. })
            | Ask::Coordinator(TxnRequest::End { producer, .. }) => *producer = known.client(),
            Ask::Coordinator(_) => {}
        }
    }

    fn sleep(&mut self, ms: u64) {
        self.story.sleep(ms);
        self.hear();
    }

    /// A reader of committed records goes on in one partition.
    fn read(&mut self) {
        let (reader, partition) = (self.random.below(READERS), self.random.below(PARTITIONS));
        let position = &mut self.readers[reader][partition];
        let is_stable = self.fault != Some(Fault::UnstableRead);
        let (next, records) = self.partitions[partition].read(*position, is_stable);
        *position = next;
        let process = FIRST_READER + process(reader);
        let partition = self::process(partition);
        self.history.push(Happening::Poll { process, partition, records });
    }

    fn restart(&mut self) {
        let mut story = std::mem::replace(&mut self.story, Story::new());
        if self.fault == Some(Fault::DecisionForgotten) {
            story.log.pop();
        }
        self.story = story.restart();
        self.asked.clear();
        self.hear();
    }

    fn event(&mut self) {
        let at = self.random.below(self.instances.len());
        let message = self.random.below(self.wire.len().max(1));
        match self.random.below(100) {
            0..55 if !self.wire.is_empty() => {
                let message = self.wire.swap_remove(message);
                self.deliver(message);
            }
            // It is there twice: a producer that waits for an answer asks again.
            55..63 => {
                let instance = &self.instances[at];
                if let Some(ask) = instance.waits_for.clone().filter(|_| instance.is_alive) {
                    self.wire.push(Message::Ask { from: at, serial: instance.serial, ask });
                }
            }
            63..65 if !self.wire.is_empty() => match self.wire.swap_remove(message) {
                Message::Marker { job, partition } => self.mark(job, partition, true),
                // A producer asks again once it has waited for long.
                Message::Ask { .. } | Message::Told { .. } | Message::Entered { .. } => {}
            },
            65 => {
                // Another begins under the id; the one before does not know.
                self.be_born(self.instances[at].group);
            }
            66 if self.random.below(2) == 0 => self.restart(),
            66 => {
                let groups = std::mem::replace(&mut self.groups, Groups::new());
                self.groups = groups.restart();
            }
            67 => {
                let ms = [1, 150, 3_000, 61_000][self.random.below(4)];
                self.sleep(ms);
            }
            68..72 => self.read(),
            _ => self.go_on(at, true),
        }
    }

    /// Everyone ends what is open, and nothing is lost any more.
    fn rest(&mut self) {
        for _ in 0..10_000 {
            if let Some(message) = self.wire.pop() {
                self.deliver(message);
                continue;
            }
            self.sleep(200);
            for at in 0..self.instances.len() {
                let instance = &self.instances[at];
                match instance.waits_for.clone().filter(|_| instance.is_alive) {
                    Some(ask) => {
                        self.wire.push(Message::Ask { from: at, serial: instance.serial, ask });
                    }
                    None => self.go_on(at, false),
                }
            }
            if self.wire.is_empty() {
                break;
            }
        }
        // Those who died leave open what only time ends.
        self.sleep(u64::from(MINUTE.unsigned_abs()) + 1);
        for _ in 0..1_000 {
            match self.wire.pop() {
                Some(message) => self.deliver(message),
                None => self.sleep(200),
            }
        }
        assert!(self.wire.is_empty(), "it does not come to rest");
    }

    /// What is wrong with the history of a seed.
    fn run(seed: u64, fault: Option<Fault>) -> BTreeSet<Verdict> {
        let mut world = Self::new(seed, fault);
        for _ in 0..EVENTS {
            world.event();
        }
        world.rest();
        for at in 0..world.instances.len() {
            let fate = if world.instances[at].commits { Fate::Unknown } else { Fate::Aborted };
            world.close(at, fate);
        }
        for (partition, place) in (0..).zip(&mut world.partitions[..PARTITIONS]) {
            let (position, records) = place.read(0, true);
            let end = place.replica.log().written().0;
            world.history.push(Happening::Final { partition, start: 0, end, position, records });
        }
        for group in 0..IDS {
            let offset = world.groups.position(&format!("t{group}"));
            world.history.push(Happening::Position { group, partition: 0, offset });
        }
        let mut verdicts = check(&world.history, Rules { idempotent: true, dense: false });
        // Some have a short life.
        verdicts.remove(&Verdict::Empty);
        verdicts
    }
}

#[test]
fn transactions_are_atomic() {
    each_seed("transactions_are_atomic", |seed| {
        assert_eq!(World::run(seed, None), BTreeSet::new(), "seed {seed}");
    });
}

/// By what a fault is known.
type Sign = fn(&Verdict) -> bool;

/// Whether a fault shows itself so in one of many histories.
fn shows(fault: Option<Fault>, is_it: Sign) -> bool {
    (0..1_000).any(|seed| World::run(seed, fault).iter().any(is_it))
}

#[test]
fn faults_of_all_kinds_would_be_found() {
    let faults: [(Fault, Sign); 7] = [
        (Fault::MarkerLost, |found| matches!(found, Verdict::WrongEnd { .. })),
        (Fault::AbortCommits, |found| matches!(found, Verdict::AbortedRead { .. })),
        (Fault::AbortMovesGroups, |found| matches!(found, Verdict::WrongPosition { .. })),
        (Fault::DecisionForgotten, |found| matches!(found, Verdict::Lost { .. })),
        (Fault::NobodyFenced, |found| matches!(found, Verdict::NotFenced { .. })),
        (Fault::UnstableRead, |found| matches!(found, Verdict::PrecommittedRead { .. })),
        (Fault::TwiceWritten, |found| matches!(found, Verdict::Duplicate { .. })),
    ];
    for (fault, is_it) in faults {
        assert!(shows(Some(fault), is_it), "{fault:?}");
    }
}

#[test]
fn a_late_end_that_counted_would_be_found() {
    let _fault = planted::Fault::plant();
    assert!(shows(None, |found| matches!(found, Verdict::AbortedRead { .. })));
}
