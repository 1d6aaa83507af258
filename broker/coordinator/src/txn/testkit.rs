//! A coordinator for tests.

use protocol_compat::batch::{BatchBuilder, BatchIter, BatchOptions, NewRecord};
use protocol_compat::ids::{LeaderEpoch, Offset, ProducerEpoch, ProducerId};

use super::*;
use crate::{Action, Event, Runtime, RuntimeConfig};

const SHARD: PartitionIndex = PartitionIndex(0);
pub const MINUTE: i32 = 60_000;

/// A coordinator whose records are committed at once, and whose markers are written when the story says so.
pub struct Story {
    runtime: Runtime<TxnShard>,
    pub now: Now,
    pub log: Vec<bytes::Bytes>,
    end: i64,
    pub answers: BTreeMap<u64, TxnResponse>,
    pub markers: Vec<Markers>,
    pub tokens: u64,
    /// While this is set, the log refuses appends and counts them.
    pub refused: Option<u32>,
    ids: i64,
}

impl Story {
    pub fn new() -> Self {
        Self::over(Vec::new(), Now { clock: Instant::now(), wall: Timestamp(1_000_000) })
    }

    /// A coordinator that has room for so many ids.
    pub fn bounded(ids_max: usize) -> Self {
        let now = Now { clock: Instant::now(), wall: Timestamp(1_000_000) };
        Self::with(Vec::new(), now, ids_max)
    }

    pub fn over(log: Vec<bytes::Bytes>, now: Now) -> Self {
        Self::with(log, now, 100)
    }

    fn with(log: Vec<bytes::Bytes>, now: Now, ids_max: usize) -> Self {
        let config = TxnConfig {
            timeout_max_ms: 15 * MINUTE,
            is_verified: true,
            ids_max,
            id_expiration: Duration::from_secs(7 * 86_400),
            expiry_check_interval: Duration::from_secs(3_600),
        };
        let mut story = Self {
            runtime: Runtime::new(RuntimeConfig::default(), move |_, _| TxnShard::new(config)),
            now,
            end: 0,
            log,
            answers: BTreeMap::new(),
            markers: Vec::new(),
            tokens: 0,
            refused: None,
            ids: 100,
        };
        let mut out = Vec::new();
        let mut loading = story.runtime.begin_load(now, SHARD, LeaderEpoch(1), 0, &mut out);
        for batches in &story.log {
            // A log assigns the base offsets.
            let placed = [&story.end.to_be_bytes(), &batches[size_of::<i64>()..]].concat();
            story.end = loading.replay(&placed.into()).expect("batches").0;
        }
        story.runtime.end_load(now, loading, Offset(0), &mut out);
        story.carry_out(out);
        assert_eq!(story.markers, [], "markers wait until the loaded decision is committed");
        story.feed(Event::HighWatermark(Offset(story.end)));
        story
    }

    /// A producer that has begun.
    pub fn of(producer: Producer) -> Self {
        let begun = Transaction { producer, ..Transaction::new(producer.id, MINUTE, Timestamp(1)) };
        let record = records::write("t", Some(&begun));
        let mut batch = BatchBuilder::new(BatchOptions::default());
        let (key, value) = (Some(&record.key[..]), record.value.as_deref());
        batch.push(NewRecord { key, value, ..NewRecord::default() }).expect("fits");
        let mut story = Self::over(vec![batch.build().expect("a batch")], Self::new().now);
        story.ids = producer.id.0;
        story
    }

    pub fn restart(self) -> Self {
        let (ids, tokens) = (self.ids, self.tokens);
        let mut story = Self::over(self.log, self.now);
        (story.ids, story.tokens) = (ids, tokens);
        story
    }

    pub fn feed(&mut self, event: Event<TxnRequest, Markers>) {
        let mut out = Vec::new();
        self.runtime.handle(self.now, SHARD, event, &mut out);
        self.carry_out(out);
    }

    fn carry_out(&mut self, mut actions: Vec<Action<TxnResponse, Markers>>) {
        self.runtime.end_turn(self.now, &mut actions);
        for action in actions {
            match action {
                Action::Reply { token, response } => {
                    self.answers.insert(token.0, response);
                }
                Action::Work { job, .. } => self.markers.push(job),
                Action::Yield { .. } => self.feed(Event::GoOn),
                Action::Append { append, .. } if let Some(count) = &mut self.refused => {
                    *count += 1;
                    self.feed(Event::AppendFailed { append, code: ErrorCode::KafkaStorageError });
                }
                Action::Append { append, batch, .. } => {
                    let count = BatchIter::new(&batch).next().expect("a batch").expect("whole");
                    self.end += i64::from(count.header.records_count);
                    self.log.push(batch);
                    let last_offset = Offset(self.end - 1);
                    self.feed(Event::Appended { append, last_offset });
                    self.feed(Event::HighWatermark(Offset(self.end)));
                }
            }
        }
    }

    /// The answer to a request; none where it comes later, by the number in `tokens`.
    pub fn ask(&mut self, request: TxnRequest) -> Option<TxnResponse> {
        self.tokens += 1;
        let token = self.tokens;
        self.feed(Event::Request { token: Token(token), request: request.clone() });
        if self.answers.get(&token) == Some(&TxnResponse::NeedsId) {
            self.ids += 1;
            return self.ask(request.with_id(ProducerId(self.ids)));
        }
        self.answers.get(&token).cloned()
    }

    pub fn begin(&mut self, expected: Option<Producer>) -> Option<TxnResponse> {
        let by = Beginner { expected, timeout_ms: MINUTE, fresh_id: None };
        self.ask(TxnRequest::Begin { id: "t".into(), by })
    }

    pub fn add(&mut self, producer: Producer, partition: i32) -> Option<TxnResponse> {
        let partitions = on(&[partition]);
        self.ask(TxnRequest::Add { id: "t".into(), producer, partitions, client_version: 2 })
    }

    pub fn end(
        &mut self,
        producer: Producer,
        commit: bool,
        client_version: i16,
    ) -> Option<TxnResponse> {
        let id = "t".into();
        self.ask(TxnRequest::End { id, producer, commit, client_version, fresh_id: None })
    }

    pub fn describe(&mut self) -> Transaction {
        match self.ask(TxnRequest::Describe("t".into())) {
            Some(TxnResponse::Described(transaction)) => *transaction,
            other => panic!("{other:?}"),
        }
    }

    /// Writes all markers that wait.
    pub fn write_markers(&mut self) -> Vec<Markers> {
        let written = std::mem::take(&mut self.markers);
        for mut markers in written.clone() {
            for (topic, indexes) in markers.partitions.clone() {
                for index in indexes {
                    markers.told(&topic, index, ErrorCode::None);
                }
            }
            self.feed(Event::Worked(markers));
        }
        written
    }

    pub fn sleep(&mut self, ms: u64) {
        self.now.clock += Duration::from_millis(ms);
        self.now.wall.0 += i64::try_from(ms).expect("short");
        self.feed(Event::Tick);
    }
}

pub fn on(partitions: &[i32]) -> Partitions {
    Partitions::from([("data".into(), partitions.iter().copied().map(PartitionIndex).collect())])
}

pub fn producer(id: i64, epoch: i16) -> Producer {
    Producer { id: ProducerId(id), epoch: ProducerEpoch(epoch) }
}

pub fn is(id: i64, epoch: i16) -> Option<TxnResponse> {
    Some(TxnResponse::Producer(producer(id, epoch)))
}

pub fn failed(code: ErrorCode) -> Option<TxnResponse> {
    Some(TxnResponse::Failed(code))
}
