//! Producers that read, process and write in transactions: one lives under a transactional id at a time, the ones before it are
//! dead, or believe that they live.

use std::collections::BTreeMap;

use anyhow::{Context, Result, bail};
use fastrand::Rng;
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestTopic;
use kafka_protocol::messages::{
    DescribeTransactionsRequest, FindCoordinatorRequest, GroupId, OffsetFetchRequest,
    TransactionalId,
};

use super::line::{LIMIT, Line};
use super::{Counts, PARTITIONS, Scene, fetched};
use crate::harness::wait_for;
use crate::history::{End, Event, Operation, Process};
use crate::wire::requests::{produce_request, text, topic_name};
use crate::wire::transactions::{Generation, Transactional};

/// Instances of one transactional id.
const INSTANCES_MAX: Process = 100_000;
/// The time-out of those that are not given time.
const HURRY_MS: i32 = 300;

/// What a producer expects to be that has begun nothing before.
const NOBODY: (i64, i16) = (-1, -1);

/// Why a transaction does not go on.
enum Trouble {
    /// Its producer counts no more, says this code.
    Refused(i16),
    /// What must not be.
    Wrong(anyhow::Error),
}

impl From<anyhow::Error> for Trouble {
    fn from(error: anyhow::Error) -> Self {
        Self::Wrong(error)
    }
}

/// What codes say: 0 is well, others refuse a producer that is fenced or whose transaction is aborted.
fn told(code: i16, doing: &str) -> Result<(), Trouble> {
    match code {
        0 => Ok(()),
        // INVALID_PRODUCER_EPOCH, INVALID_TXN_STATE, INVALID_PRODUCER_ID_MAPPING, PRODUCER_FENCED, TRANSACTION_ABORTABLE.
        47..=49 | 90 | 120 => Err(Trouble::Refused(code)),
        _ => Err(Trouble::Wrong(anyhow::anyhow!("code {code} to a producer that {doing}"))),
    }
}

/// What a producer does after the operations of a transaction.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Plan {
    Commit,
    Abort,
    /// It is thrown away.
    Vanish,
    /// It is thrown away once it has sent its commit.
    VanishCommitting,
    /// It stands still until another has begun under its id, and goes on then.
    Sleep,
    /// It stands still until its transaction has timed out, and goes on then.
    Oversleep,
}

impl Plan {
    fn next(random: &mut Rng, in_hurry: bool) -> Self {
        match random.usize(..100) {
            0..4 => Self::Vanish,
            4..8 => Self::VanishCommitting,
            8..12 => Self::Sleep,
            12..17 if in_hurry => Self::Oversleep,
            17..27 => Self::Abort,
            _ => Self::Commit,
        }
    }
}

/// Whether a producer has another transaction.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Next {
    Goes,
    Ends,
    Sleeps,
}

struct Instance<'a> {
    scene: &'a Scene,
    line: Line<'a>,
    process: Process,
    producer: Transactional,
    /// Whether its transactions time out soon.
    in_hurry: bool,
    /// Where its group stands in each partition.
    committed: BTreeMap<i32, i64>,
    values: u64,
    /// What it has done in its transaction, and how far it has read there.
    operations: Vec<Operation>,
    position: BTreeMap<i32, i64>,
}

/// What became of a transactional id.
pub(super) type Driven = (Vec<Event>, Counts);

/// Lives under one transactional id, instance after instance, until the scene is over.
pub(super) fn drive(scene: &Scene, id: u32, seed: u64) -> Result<Driven> {
    let mut random = Rng::with_seed(seed);
    let (mut events, mut counts) = (Vec::new(), Counts::default());
    // The first gives up early, so that there is always one who notices a pause.
    let generation =
        if id > 0 && random.usize(..3) == 0 { Generation::First } else { Generation::Second };
    let is_hasty = generation == Generation::Second && (id == 0 || random.usize(..2) == 0);
    let in_hurry = id > 0 && random.usize(..2) == 0;
    let mut sleeper: Option<Instance<'_>> = None;
    // Whom the last instance was, if it goes on after an error (KIP-360).
    let mut expected = NOBODY;
    for process in id * INSTANCES_MAX.. {
        let mut line = Line::new(&scene.address, false, &scene.given_up);
        let name = format!("{}-{id}", scene.topic);
        let mut producer = Transactional {
            generation,
            id: name,
            timeout_ms: if in_hurry { HURRY_MS } else { 60_000 },
            producer_id: -1,
            epoch: -1,
            sequences: BTreeMap::new(),
        };
        // A hasty one could fence itself, by a request that it has given up.
        let find = FindCoordinatorRequest::default().with_key(text(&producer.id)).with_key_type(1);
        line.ask(3, &find, |answer| answer.error_code)?;
        let mut begin =
            |expected| line.ask(5, &producer.init_request(5, expected), |answer| answer.error_code);
        let (mut begun, _) = begin(expected)?;
        // It took too long, and was fenced.
        if expected != NOBODY && [47, 90].contains(&begun.error_code) {
            (begun, _) = begin(NOBODY)?;
        }
        if begun.error_code != 0 {
            bail!("code {} to a producer that begins", begun.error_code);
        }
        producer.become_instance(begun.producer_id.0, begun.producer_epoch);
        if process > id * INSTANCES_MAX {
            events.push(Event::Fenced { process: process - 1 });
        }
        let committed = scene.committed(&mut line, id)?;
        line.is_hasty = is_hasty;
        let mut instance = Instance {
            scene,
            line,
            process,
            producer,
            in_hurry,
            committed,
            values: 0,
            operations: Vec::new(),
            position: BTreeMap::new(),
        };
        loop {
            if (scene.is_over() || random.usize(..2) == 0)
                && let Some(mut awake) = sleeper.take()
            {
                awake.go_on(&mut events)?;
                counts.zombies += 1;
            }
            if scene.is_over() {
                return Ok((events, counts));
            }
            match instance.transact(&mut random, &mut events, &mut counts)? {
                Next::Goes => {}
                Next::Ends => {
                    let own = (instance.producer.producer_id, instance.producer.epoch);
                    expected = if random.usize(..2) == 0 { own } else { NOBODY };
                    break;
                }
                Next::Sleeps => {
                    expected = NOBODY;
                    sleeper = Some(instance);
                    break;
                }
            }
        }
        // What it leaves open ends with its time.
        if in_hurry && sleeper.is_none() && scene.is_over() {
            return Ok((events, counts));
        }
    }
    Ok((events, counts))
}

impl Instance<'_> {
    fn transact(
        &mut self,
        random: &mut Rng,
        events: &mut Vec<Event>,
        counts: &mut Counts,
    ) -> Result<Next> {
        self.position.clone_from(&self.committed);
        let plan = Plan::next(random, self.in_hurry);
        let outcome = self.operate(random).and_then(|()| match plan {
            Plan::Commit | Plan::Abort => self.end(plan == Plan::Commit),
            Plan::Vanish => Ok(End::Aborted),
            Plan::VanishCommitting => {
                let version = self.end_version();
                let request = self.producer.end_request(true);
                self.line.client().and_then(|client| client.send(version, &request)).ok();
                Ok(End::Unknown)
            }
            Plan::Sleep => Ok(End::Unknown),
            Plan::Oversleep => {
                self.wait_for_time_out()?;
                counts.timed_out += 1;
                self.write(0)?;
                self.end(true)
            }
        });
        let (end, next) = match outcome {
            Ok(_) if plan == Plan::Sleep => return Ok(Next::Sleeps),
            Ok(end) if matches!(plan, Plan::Commit | Plan::Abort) => (end, Next::Goes),
            Ok(end) => (end, Next::Ends),
            Err(Trouble::Refused(_)) if self.in_hurry => (End::Aborted, Next::Ends),
            Err(Trouble::Refused(code)) => {
                bail!("{} is refused with code {code}, and nobody else has begun", self.producer.id)
            }
            Err(Trouble::Wrong(error)) => return Err(error),
        };
        match end {
            End::Committed => counts.committed += 1,
            End::Aborted => counts.aborted += 1,
            End::Unknown => counts.unknown += 1,
        }
        self.close(end, events);
        self.scene.count_transaction();
        Ok(next)
    }

    /// One to four sends and polls; then what was read is committed for the group.
    fn operate(&mut self, random: &mut Rng) -> Result<(), Trouble> {
        for _ in 0..=random.usize(..4) {
            let partition = random.i32(0..PARTITIONS);
            if random.usize(..2) == 0 { self.write(partition)? } else { self.poll(partition)? }
        }
        let moves: Vec<_> = self
            .position
            .iter()
            .map(|(partition, to)| (*partition, self.committed[partition], *to))
            .filter(|(_, from, to)| from < to)
            .collect();
        for (partition, from, to) in moves {
            self.operations.push(Operation::Move {
                group: self.process / INSTANCES_MAX,
                partition: partition.unsigned_abs(),
                from,
                to,
            });
            self.commit_offset(partition, to)?;
        }
        let has_changed = |operation: &Operation| !matches!(operation, Operation::Poll { .. });
        // There is no end of nothing.
        if !self.operations.iter().any(has_changed) {
            self.write(random.i32(0..PARTITIONS))
        } else {
            Ok(())
        }
    }

    fn write(&mut self, partition: i32) -> Result<(), Trouble> {
        self.values += 1;
        let value = (u64::from(self.process) << 32) + self.values;
        let at = partition.unsigned_abs();
        self.operations.push(Operation::Send { partition: at, value, offset: None });
        let topic = &self.scene.topic;
        let version = match self.producer.generation {
            Generation::Second => 12,
            Generation::First => {
                let add = self.producer.add_request(&[(topic, &[partition])]);
                let code = |answer: &kafka_protocol::messages::AddPartitionsToTxnResponse| {
                    let topic = &answer.results_by_topic_v3_and_below[0];
                    topic.results_by_partition[0].partition_error_code
                };
                told(code(&self.line.ask(3, &add, code)?.0), "adds a partition")?;
                11
            }
        };
        let batch = self.producer.batch(topic, partition, &value.to_string());
        let mut request = produce_request(topic, partition, -1, batch.bytes());
        request.transactional_id = Some(TransactionalId(text(&self.producer.id)));
        let (answer, _) = self.line.ask(version, &request, |answer| {
            answer.responses[0].partition_responses[0].error_code
        })?;
        let answer = &answer.responses[0].partition_responses[0];
        told(answer.error_code, "writes")?;
        *self.producer.sequences.entry((topic.clone(), partition)).or_default() += 1;
        if let Some(Operation::Send { offset, .. }) = self.operations.last_mut() {
            *offset = Some(answer.base_offset);
        }
        Ok(())
    }

    fn poll(&mut self, partition: i32) -> Result<(), Trouble> {
        let position = self.position.get(&partition).copied().unwrap_or(0);
        let request = self.scene.fetch_request(partition, position, 0);
        let (answer, _) =
            self.line.ask(12, &request, |answer| answer.responses[0].partitions[0].error_code)?;
        let (next, records) = fetched(answer, position)?;
        self.position.insert(partition, next);
        let partition = partition.unsigned_abs();
        self.operations.push(Operation::Poll { partition, records });
        Ok(())
    }

    fn commit_offset(&mut self, partition: i32, offset: i64) -> Result<(), Trouble> {
        let group = self.scene.group(self.process / INSTANCES_MAX);
        let mut request = self.producer.offset_commit(&group, &self.scene.topic, offset);
        request.topics[0].partitions[0].partition_index = partition;
        let version = match self.producer.generation {
            Generation::Second => 5,
            Generation::First => {
                let add = self.producer.add_group_request(&group);
                let (added, _) = self.line.ask(3, &add, |answer| answer.error_code)?;
                told(added.error_code, "adds a group")?;
                4
            }
        };
        let (answer, _) =
            self.line.ask(version, &request, |answer| answer.topics[0].partitions[0].error_code)?;
        told(answer.topics[0].partitions[0].error_code, "commits offsets")
    }

    fn end_version(&self) -> i16 {
        if self.producer.generation == Generation::First { 4 } else { 5 }
    }

    fn end(&mut self, commits: bool) -> Result<End, Trouble> {
        let request = self.producer.end_request(commits);
        let (answer, is_again) =
            self.line.ask(self.end_version(), &request, |answer| answer.error_code)?;
        match told(answer.error_code, "ends its transaction") {
            // The first request may have been carried out.
            Err(Trouble::Refused(_)) if commits && is_again && self.in_hurry => {
                return Ok(End::Unknown);
            }
            other => other?,
        }
        if self.producer.generation == Generation::Second {
            self.producer.become_instance(answer.producer_id.0, answer.producer_epoch);
        }
        if commits {
            self.committed.clone_from(&self.position);
        }
        Ok(if commits { End::Committed } else { End::Aborted })
    }

    fn wait_for_time_out(&mut self) -> Result<()> {
        let id = TransactionalId(text(&self.producer.id));
        let describe = DescribeTransactionsRequest::default().with_transactional_ids(vec![id]);
        let ended = wait_for(LIMIT, || {
            let answer = self.line.try_once(0, &describe).ok()?;
            let state = answer.transaction_states.first()?;
            (state.error_code == 0 && state.transaction_state.as_str() != "Ongoing").then_some(())
        });
        ended.context("a transaction does not time out")
    }

    /// It has slept while another began under its id: it knows of nothing, writes, and commits.
    fn go_on(&mut self, events: &mut Vec<Event>) -> Result<()> {
        let end = match self.write(0).and_then(|()| self.end(true)) {
            Ok(end) => end,
            Err(Trouble::Refused(_)) => End::Aborted,
            Err(Trouble::Wrong(error)) => return Err(error),
        };
        self.close(end, events);
        Ok(())
    }

    fn close(&mut self, end: End, events: &mut Vec<Event>) {
        let operations = std::mem::take(&mut self.operations);
        events.push(Event::Transaction { process: self.process, operations, end });
        if end != End::Committed {
            events.push(Event::Reassigned { process: self.process });
        }
    }
}

impl Scene {
    /// Where the group of a transactional id stands, once no transaction is open that moves it.
    pub(super) fn committed(&self, line: &mut Line<'_>, id: u32) -> Result<BTreeMap<i32, i64>> {
        let group = self.group(id);
        let find = FindCoordinatorRequest::default().with_key(text(&group));
        line.ask(3, &find, |answer| answer.error_code)?;
        let topic = OffsetFetchRequestTopic::default()
            .with_name(topic_name(&self.topic))
            .with_partition_indexes((0..PARTITIONS).collect());
        let request = OffsetFetchRequest::default()
            .with_group_id(GroupId(text(&group)))
            .with_topics(Some(vec![topic]))
            .with_require_stable(true);
        let (answer, _) = line.ask(7, &request, |answer| {
            let parts = answer.topics.iter().flat_map(|topic| &topic.partitions);
            let mut codes = parts.map(|part| part.error_code).chain([answer.error_code]);
            codes.find(|code| *code != 0).unwrap_or(0)
        })?;
        if answer.error_code != 0 || answer.topics.is_empty() {
            bail!("no offsets of {group}: {answer:?}");
        }
        let parts = answer.topics[0].partitions.iter();
        Ok(parts.map(|part| (part.partition_index, part.committed_offset.max(0))).collect())
    }
}
