//! What is known of a transactional id, and how it changes (KIP-98, KIP-360, KIP-890).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use protocol_compat::ErrorCode;
use protocol_compat::ids::{PartitionIndex, ProducerEpoch, ProducerId, Timestamp};

/// Partitions by topic.
pub type Partitions = BTreeMap<Arc<str>, BTreeSet<PartitionIndex>>;

/// A producer as logs know it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Producer {
    /// Its id.
    pub id: ProducerId,
    /// Of several with this id, the one with the highest epoch lives.
    pub epoch: ProducerEpoch,
}

impl Producer {
    /// Whether no further epoch can be given to clients: one is kept to fence the last producer with.
    #[must_use]
    pub fn is_exhausted(&self) -> bool {
        self.epoch.0 >= i16::MAX - 1
    }

    /// Whether this is the epoch that is kept for fencing.
    fn is_reserved(self) -> bool {
        self.epoch.0 == i16::MAX
    }

    fn next(self) -> Self {
        Self { epoch: ProducerEpoch(self.epoch.0.saturating_add(1)), ..self }
    }
}

/// Where a transaction stands.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum State {
    /// The producer has begun and written nothing.
    Empty,
    /// It writes.
    Ongoing,
    /// It is decided that all counts; markers are being written.
    PrepareCommit,
    /// It is decided that nothing counts; markers are being written.
    PrepareAbort,
    /// All markers are written.
    CompleteCommit,
    /// All markers are written.
    CompleteAbort,
}

const STATES: [(State, &str); 6] = [
    (State::Empty, "Empty"),
    (State::Ongoing, "Ongoing"),
    (State::PrepareCommit, "PrepareCommit"),
    (State::PrepareAbort, "PrepareAbort"),
    (State::CompleteCommit, "CompleteCommit"),
    (State::CompleteAbort, "CompleteAbort"),
];

impl State {
    /// Every state, by their numbers in records.
    pub fn all() -> impl Iterator<Item = Self> {
        STATES.into_iter().map(|(state, _)| state)
    }

    /// By its number in records.
    #[must_use]
    pub fn from_id(id: i8) -> Option<Self> {
        usize::try_from(id).ok().and_then(|at| STATES.get(at)).map(|(state, _)| *state)
    }

    /// Its number in records.
    #[must_use]
    pub fn id(self) -> i8 {
        let at = STATES.iter().position(|(state, _)| *state == self);
        at.and_then(|at| i8::try_from(at).ok()).expect("every state is in the table")
    }

    /// As Kafka spells it.
    #[must_use]
    pub fn name(self) -> &'static str {
        STATES[usize::from(self.id().unsigned_abs())].1
    }

    /// Whether a state has this name, also one that is never written: clients may filter by it.
    #[must_use]
    pub fn is_name(name: &str) -> bool {
        STATES.iter().any(|(_, known)| *known == name)
            || ["Dead", "PrepareEpochFence"].contains(&name)
    }

    /// Whether it is decided and markers are being written.
    #[must_use]
    pub fn is_ending(self) -> bool {
        matches!(self, Self::PrepareCommit | Self::PrepareAbort)
    }
}

/// What is known of a transactional id.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Transaction {
    /// Who writes. While the transaction ends: whom the markers name.
    pub producer: Producer,
    /// The id that the producer had before.
    pub previous_id: Option<ProducerId>,
    /// The producer's epoch before the coordinator last raised it for that same producer. A retry
    /// of InitProducerId has this epoch (KIP-360).
    pub last_epoch: Option<ProducerEpoch>,
    /// The id that it gets with the end of the transaction: the epochs of this one are used up.
    pub next_id: Option<ProducerId>,
    /// How long the transaction may be open, in milliseconds.
    pub timeout_ms: i32,
    /// Where it stands.
    pub state: State,
    /// What is written to in it, as far as it has no marker.
    pub partitions: Partitions,
    /// When something was changed last.
    pub updated: Timestamp,
    /// When the first partition came in.
    pub started: Option<Timestamp>,
    /// `transaction.version` that the client speaks: from 2 on each end of a transaction raises the epoch.
    pub client_version: i16,
}

/// The first `transaction.version` whose producers leave it to the brokers to add partitions, and whose epoch rises with each end
/// of a transaction (KIP-890).
pub const RAISES_EPOCHS: i16 = 2;

/// What a producer's wish to end its transaction leads to.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum End {
    /// It is decided, and this is written.
    Decided(Box<Transaction>),
    /// It was done before, and the producer asks again: whom it is now.
    Done(Producer),
    /// Markers are being written: it is looked at anew after them.
    Later,
    /// The producer's epochs are used up: it needs another id.
    NeedsId,
}

/// Who begins under a transactional id.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Beginner {
    /// Whom it believes to be, where it goes on after an error (KIP-360).
    pub expected: Option<Producer>,
    /// How long its transactions may be open, in milliseconds.
    pub timeout_ms: i32,
    /// An id that nobody has, if one was needed.
    pub fresh_id: Option<ProducerId>,
}

impl Transaction {
    /// A producer that begins under a new transactional id.
    #[must_use]
    pub fn new(id: ProducerId, timeout_ms: i32, now: Timestamp) -> Self {
        Self {
            producer: Producer { id, epoch: ProducerEpoch(0) },
            previous_id: Some(id),
            last_epoch: None,
            next_id: None,
            timeout_ms,
            state: State::Empty,
            partitions: Partitions::new(),
            updated: now,
            started: None,
            client_version: 0,
        }
    }

    /// Whom the producer is, also while its last transaction ends.
    #[must_use]
    pub fn client(&self) -> Producer {
        match self.next_id {
            Some(id) if self.state.is_ending() => Producer { id, epoch: ProducerEpoch(0) },
            _ => self.producer,
        }
    }

    /// Whether this is the producer that lives.
    ///
    /// # Errors
    /// It has another id, or another epoch.
    pub fn check(&self, producer: Producer) -> Result<(), ErrorCode> {
        let client = self.client();
        if client.id != producer.id {
            Err(ErrorCode::InvalidProducerIdMapping)
        } else if client.epoch != producer.epoch {
            Err(ErrorCode::ProducerFenced)
        } else {
            Ok(())
        }
    }

    /// Which of these are not in the open transaction.
    #[must_use]
    pub fn missing(&self, partitions: &Partitions) -> Partitions {
        let mut missing = partitions.clone();
        if self.state == State::Ongoing {
            missing.retain(|topic, indexes| {
                if let Some(there) = self.partitions.get(topic) {
                    indexes.retain(|index| !there.contains(index));
                }
                !indexes.is_empty()
            });
        }
        missing
    }

    /// The transaction with these partitions in it.
    #[must_use]
    pub fn with(&self, partitions: &Partitions, client_version: i16, now: Timestamp) -> Self {
        let started = if self.state == State::Ongoing { self.started } else { Some(now) };
        let mut with = self.became(State::Ongoing, now);
        with.started = started;
        with.client_version = client_version;
        for (topic, indexes) in partitions {
            with.partitions.entry(Arc::clone(topic)).or_default().extend(indexes);
        }
        with
    }

    /// A producer begins: all before it are fenced. Not while a transaction is open or ends.
    /// `None` when it needs an id.
    ///
    /// # Errors
    /// Another producer has begun since this one did.
    pub fn begun(&self, by: &Beginner, now: Timestamp) -> Result<Option<Self>, ErrorCode> {
        let is_older = by.expected.is_some_and(|it| it.epoch != self.producer.epoch);
        let producer = match by.expected {
            Some(expected) if !self.has_id_of(expected) => return Err(ErrorCode::ProducerFenced),
            Some(expected) if is_older && Some(expected.epoch) != self.last_epoch => {
                return Err(ErrorCode::ProducerFenced);
            }
            // Its last call was carried out, and it never heard so.
            _ if is_older && !self.producer.is_reserved() => self.producer,
            _ if self.producer.is_exhausted() => match by.fresh_id {
                Some(id) => Producer { id, epoch: ProducerEpoch(0) },
                None => return Ok(None),
            },
            _ => self.producer.next(),
        };
        let mut begun = self.became(State::Empty, now);
        if producer == self.producer {
            // The response to a retry may be lost too.
            begun.previous_id = self.previous_id;
        } else {
            begun.last_epoch = by.expected.map(|expected| expected.epoch);
        }
        begun.producer = producer;
        begun.timeout_ms = by.timeout_ms;
        begun.partitions.clear();
        begun.started = None;
        Ok(Some(begun))
    }

    /// Whether this transactional id has the producer's id, or had it until its epochs ran out.
    pub(super) fn has_id_of(&self, producer: Producer) -> bool {
        producer.id == self.producer.id
            || (Some(producer.id) == self.previous_id && producer.is_exhausted())
    }

    /// The producer ends its transaction. Up to version 1 a retry cannot be told from the end of the next transaction.
    ///
    /// # Errors
    /// The producer lives no longer, or there is nothing that it could end so.
    pub fn end(
        &self,
        producer: Producer,
        commit: bool,
        client_version: i16,
        fresh_id: Option<ProducerId>,
        now: Timestamp,
    ) -> Result<End, ErrorCode> {
        let raises = client_version >= RAISES_EPOCHS;
        let is_retry = raises && self.was_ended_by(producer);
        if !is_retry {
            self.check(producer)?;
        }
        let was_commit = matches!(self.state, State::PrepareCommit | State::CompleteCommit);
        match self.state {
            State::Ongoing | State::Empty if is_retry && !takes_late_ends() => {
                return Err(ErrorCode::ProducerFenced);
            }
            State::Ongoing => {}
            // The end of nothing, which raises the epoch all the same.
            State::Empty | State::CompleteCommit | State::CompleteAbort
                if raises && !is_retry && !commit => {}
            State::PrepareCommit | State::PrepareAbort if !is_retry && raises => {
                return Ok(End::Later);
            }
            State::PrepareCommit | State::PrepareAbort if was_commit == commit => {
                return Ok(End::Later);
            }
            // The producer has not asked for this abort, so a timeout or a successor has fenced it.
            // Kafka Streams recovers from that, but not from INVALID_TXN_STATE (KAFKA-20785).
            State::PrepareAbort | State::CompleteAbort if is_retry && commit => {
                return Err(ErrorCode::ProducerFenced);
            }
            // A timeout has used the last epoch, so an empty abort brings a new producer id.
            State::CompleteAbort if is_retry && !commit && self.producer.is_reserved() => {}
            State::CompleteCommit | State::CompleteAbort
                if was_commit == commit && is_retry == raises =>
            {
                return Ok(End::Done(self.producer));
            }
            _ => return Err(ErrorCode::InvalidTxnState),
        }
        let next_id = if raises && self.producer.is_exhausted() {
            let Some(id) = fresh_id else { return Ok(End::NeedsId) };
            Some(id)
        } else {
            None
        };
        let mut decided = self.decided(commit, now);
        decided.client_version = client_version;
        decided.next_id = next_id;
        if raises {
            decided.raise_epoch();
        }
        Ok(End::Decided(Box::new(decided)))
    }

    /// Whether this producer has ended the last transaction, by which its epoch was raised or its id changed.
    fn was_ended_by(&self, producer: Producer) -> bool {
        if self.producer.id == producer.id {
            return self.producer.epoch == producer.next().epoch && self.producer != producer;
        }
        self.previous_id == Some(producer.id)
            && producer.is_exhausted()
            && self.producer.epoch.0 == 0
    }

    /// The coordinator aborts a transaction: its producer is fenced.
    #[must_use]
    pub fn fenced(&self, now: Timestamp) -> Self {
        let mut fenced = self.decided(false, now);
        fenced.raise_epoch();
        // Whatever the client speaks: this end raises its epoch.
        fenced.client_version = RAISES_EPOCHS;
        fenced
    }

    fn raise_epoch(&mut self) {
        if !self.producer.is_reserved() {
            self.last_epoch = Some(self.producer.epoch);
            self.producer = self.producer.next();
        }
    }

    fn decided(&self, commit: bool, now: Timestamp) -> Self {
        let state = if commit { State::PrepareCommit } else { State::PrepareAbort };
        let mut decided = self.became(state, now);
        if self.state != State::Ongoing {
            decided.started = Some(now);
        }
        decided
    }

    /// All markers are written.
    #[must_use]
    pub fn completed(&self, now: Timestamp) -> Self {
        let is_commit = self.state == State::PrepareCommit;
        let state = if is_commit { State::CompleteCommit } else { State::CompleteAbort };
        let mut completed = self.became(state, now);
        completed.producer = self.client();
        completed.partitions.clear();
        completed
    }

    fn became(&self, state: State, now: Timestamp) -> Self {
        Self {
            previous_id: Some(self.producer.id),
            next_id: None,
            state,
            updated: now,
            ..self.clone()
        }
    }

    /// As how many transactional ids it counts: one more for each KiB of names and partitions.
    #[must_use]
    pub fn weight(&self, id: &str) -> usize {
        let of_topic = |(topic, indexes): (&Arc<str>, &BTreeSet<_>)| {
            topic.len() + 16 + indexes.len() * size_of::<PartitionIndex>()
        };
        1 + (id.len() + self.partitions.iter().map(of_topic).sum::<usize>()) / 1024
    }

    /// When it has been open for too long; `None` where it is not open.
    #[must_use]
    pub(crate) fn times_out(&self) -> Option<Timestamp> {
        let started = self.started.filter(|_| self.state == State::Ongoing)?;
        Some(Timestamp(started.0.saturating_add(i64::from(self.timeout_ms))))
    }
}

/// Never; but tests plant the fault that the end of one transaction, come late, ends the next.
#[cfg(not(any(test, feature = "testkit")))]
const fn takes_late_ends() -> bool {
    false
}

#[cfg(any(test, feature = "testkit"))]
fn takes_late_ends() -> bool {
    crate::group::testkit::planted::Fault::is_there()
}
