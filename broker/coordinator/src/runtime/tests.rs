//! The runtime over a shard that keeps a list of bytes.

use protocol_compat::batch::{BatchHeader, records};
use protocol_compat::ids::{ProducerEpoch, ProducerId, Timestamp};

use super::*;
use crate::marker::Marker;
use crate::shard::ReplayError;

/// Capital letters are written in this producer's transaction, which `!` ends.
const PRODUCER: (ProducerId, ProducerEpoch) = (ProducerId(7), ProducerEpoch(2));

#[derive(Debug, Default)]
struct Letters {
    list: Vec<u8>,
    resumed: Vec<Result<(), ErrorCode>>,
}

#[derive(Debug, PartialEq)]
enum Answer {
    Ok(usize),
    Failed(ErrorCode),
}

impl Shard for Letters {
    type Request = u8;
    type Response = Answer;
    type Undo = ();
    type Continuation = ();
    type Job = ();

    fn decide(&mut self, _now: Now, token: Token, request: u8, fx: &mut Effects<Answer, ()>) {
        if request == b'?' {
            fx.replies_when_committed.push((token, Answer::Ok(self.list.len())));
            return;
        }
        if request == b'#' {
            let record =
                CoordinatorRecord { key: "#".into(), value: Some(vec![0; 400_000].into()) };
            fx.records.extend(vec![record; 3]);
            fx.replies_when_committed.push((token, Answer::Ok(self.list.len())));
            return;
        }
        if request == b'*' {
            let letters = b"xyz".iter().map(|letter| Bytes::copy_from_slice(&[*letter]));
            fx.records.extend(letters.map(|key| CoordinatorRecord { key, value: None }));
            fx.is_divisible = true;
            fx.later.push(());
            fx.replies_when_committed.push((token, Answer::Ok(self.list.len())));
            return;
        }
        let (producer_id, producer_epoch) = PRODUCER;
        if request == b'!' {
            fx.transaction = Some(InTransaction::End(Marker {
                producer_id,
                producer_epoch,
                coordinator_epoch: 3,
                commit: true,
                transaction_version: 2,
            }));
        } else {
            let key = Bytes::copy_from_slice(&[request]);
            fx.records.push(CoordinatorRecord { key, value: None });
        }
        if request.is_ascii_uppercase() {
            fx.transaction = Some(InTransaction::Records(producer_id, producer_epoch));
        }
        fx.replies_when_committed.push((token, Answer::Ok(self.list.len())));
        fx.continuations.push(());
    }

    fn replay(
        &mut self,
        context: ReplayContext,
        record: &CoordinatorRecord,
    ) -> Result<(), ReplayError> {
        let letter = record.key[0];
        assert_eq!(context.producer, letter.is_ascii_uppercase().then_some(PRODUCER));
        self.list.push(letter);
        Ok(())
    }

    fn replay_end_transaction(&mut self, producer: ProducerId, commit: bool) -> Option<()> {
        assert_eq!((producer, commit), (PRODUCER.0, true));
        self.list.push(b'!');
        Some(())
    }

    fn revert(&mut self, (): ()) {
        self.list.pop();
    }

    fn loaded(&mut self, _: Now, _: &Arc<MetadataImage>, _: &mut Effects<Answer, ()>) {}

    fn metadata_changed(
        &mut self,
        _: Now,
        _: &Arc<MetadataImage>,
        _: &MetadataDelta,
        _: &mut Effects<Answer, ()>,
    ) {
    }

    fn worked(&mut self, _: Now, (): (), _: &mut Effects<Answer, ()>) {}

    fn unloaded(&mut self, _code: ErrorCode) -> Vec<(Token, Answer)> {
        Vec::new()
    }

    fn resume(
        &mut self,
        _: Now,
        (): (),
        result: Result<(), ErrorCode>,
        _: &mut Effects<Answer, ()>,
    ) {
        self.resumed.push(result);
    }

    fn tick(&mut self, _now: Now, _fx: &mut Effects<Answer, ()>) {}

    fn next_deadline(&self) -> Option<Instant> {
        None
    }

    fn waits_for_load(request: &u8) -> bool {
        *request == b'w'
    }

    fn is_keep_alive(request: &u8) -> bool {
        *request == b'?'
    }

    fn is_size_limited(_: &[CoordinatorRecord]) -> bool {
        true
    }

    fn refuse(_request: u8, code: ErrorCode) -> Answer {
        Answer::Failed(code)
    }

    fn fail(_response: Answer, code: ErrorCode) -> Answer {
        Answer::Failed(code)
    }
}

const P: PartitionIndex = PartitionIndex(3);

struct Story {
    runtime: Runtime<Letters>,
    now: Now,
    out: Vec<Action<Answer>>,
    tokens: u64,
}

impl Story {
    fn new() -> Self {
        let now = Now { clock: Instant::now(), wall: Timestamp(1) };
        let runtime = Runtime::new(RuntimeConfig::default(), |_, _| Letters::default());
        Self { runtime, now, out: Vec::new(), tokens: 0 }
    }

    fn event(&mut self, event: Event<u8>) -> Vec<Action<Answer>> {
        self.runtime.handle(self.now, P, event, &mut self.out);
        std::mem::take(&mut self.out)
    }

    fn load(&mut self, batches: &[Bytes]) {
        let mut loading = self.begin_load();
        for batch in batches {
            loading.replay(batch).expect("a batch");
        }
        self.runtime.end_load(self.now, loading, Offset(0), &mut self.out);
    }

    fn begin_load(&mut self) -> Loading<Letters> {
        self.runtime.begin_load(self.now, P, LeaderEpoch(1), 0, &mut self.out)
    }

    fn ask(&mut self, request: u8) -> Vec<Action<Answer>> {
        self.tokens += 1;
        let token = Token(self.tokens);
        self.event(Event::Request { token, request })
    }

    /// Ends the turn and gives the append with its batch.
    fn append(&mut self) -> (AppendId, Bytes) {
        match self.event(Event::TurnEnd).pop() {
            Some(Action::Append { append, batch, .. }) => (append, batch),
            other => panic!("no append: {other:?}"),
        }
    }

    fn shard(&self) -> &Letters {
        &self.runtime.shards[&P].shard
    }
}

fn reply(token: u64, response: Answer) -> Action<Answer> {
    Action::Reply { token: Token(token), response }
}

#[test]
fn the_end_of_a_turn_visits_a_shard_until_its_records_are_appended() {
    let mut story = Story::new();
    story.load(&[]);
    story.ask(b'a');
    assert_eq!(story.runtime.take_changed_deadline(), None);
    story.runtime.end_turn(story.now, &mut story.out);
    assert!(matches!(story.out[..], [Action::Append { .. }]));
    let deadline = story.now.clock + RuntimeConfig::default().commit_timeout;
    assert_eq!(story.runtime.take_changed_deadline(), Some(deadline));
    assert!(!story.runtime.has_changes());
    assert_eq!(story.runtime.next_deadline(), Some(deadline));
}

#[test]
fn a_commit_needs_the_end_of_a_turn_only_if_the_shard_resumes_work() {
    for (request, last_offset, has_continuation) in [(b'a', 0, true), (b'*', 2, false)] {
        let mut story = Story::new();
        story.load(&[]);
        story.ask(request);
        let (append, _) = story.append();
        story.event(Event::Appended { append, last_offset: Offset(last_offset) });
        story.runtime.take_changed_deadline();
        let actions = story.event(Event::HighWatermark(Offset(last_offset + 1)));
        assert_eq!(actions.first(), Some(&reply(1, Answer::Ok(0))));
        assert_eq!(story.runtime.has_changes(), has_continuation);
    }
}

#[test]
fn requests_before_the_load_is_done_are_refused() {
    let mut story = Story::new();
    assert_eq!(story.ask(b'a'), [reply(1, Answer::Failed(ErrorCode::NotCoordinator))]);
    story.begin_load();
    let loading = Answer::Failed(ErrorCode::CoordinatorLoadInProgress);
    assert_eq!(story.ask(b'a'), [reply(2, loading)]);
}

#[test]
fn a_request_that_waits_for_a_load_precedes_those_after_it() {
    let mut story = Story::new();
    let loading = story.begin_load();
    assert!(story.ask(b'w').is_empty());
    story.runtime.end_load(story.now, loading, Offset(0), &mut story.out);
    story.ask(b'a');
    let (append, _) = story.append();
    story.event(Event::Appended { append, last_offset: Offset(1) });
    let out = story.event(Event::HighWatermark(Offset(2)));
    assert_eq!(out, [reply(1, Answer::Ok(0)), reply(2, Answer::Ok(1))]);
}

#[test]
fn a_request_stops_waiting_for_a_load_that_is_long_or_given_up() {
    let mut story = Story::new();
    story.begin_load();
    story.ask(b'w');
    story.now.clock += held::HOLD_TIME;
    assert_eq!(story.runtime.take_changed_deadline(), Some(story.now.clock));
    story.runtime.tick(story.now, &mut story.out);
    let loading = Answer::Failed(ErrorCode::CoordinatorLoadInProgress);
    assert_eq!(story.ask(b'w'), [reply(1, loading)]);
    assert_eq!(story.event(Event::Unload), [reply(2, Answer::Failed(ErrorCode::NotCoordinator))]);
    assert_eq!(story.runtime.next_deadline(), None);
}

#[test]
fn a_failed_load_releases_the_bounded_number_of_requests_that_wait() {
    let mut story = Story::new();
    let loading = story.begin_load();
    assert!((0..held::REQUESTS_MAX).all(|_| story.ask(b'w').is_empty()));
    assert_eq!(story.ask(b'w').len(), 1);
    story.runtime.fail_load(loading.id(), &mut story.out);
    assert_eq!(story.out.len(), held::REQUESTS_MAX);
    assert_eq!(story.out[0], reply(1, Answer::Failed(ErrorCode::NotCoordinator)));
}

#[test]
fn only_a_keep_alive_passes_the_bound_on_uncommitted_bytes() {
    let mut story = Story::new();
    story.load(&[]);
    story.runtime.config.in_flight_bytes_max = 1;
    assert!(story.ask(b'a').is_empty());
    let (append, _) = story.append();
    let refused = Answer::Failed(ErrorCode::CoordinatorLoadInProgress);
    assert_eq!(story.ask(b'b'), [reply(2, refused)]);
    assert!(story.ask(b'?').is_empty());
    story.event(Event::Appended { append, last_offset: Offset(0) });
    let out = story.event(Event::HighWatermark(Offset(1)));
    assert_eq!(out, [reply(1, Answer::Ok(0)), reply(3, Answer::Ok(1))]);
}

#[test]
fn a_turn_is_one_batch_and_replies_wait_for_the_high_watermark() {
    let mut story = Story::new();
    story.load(&[]);
    assert!(story.ask(b'a').is_empty() && story.ask(b'b').is_empty());
    let (append, batch) = story.append();
    assert_eq!(records(&batch, 1 << 20).expect("batch").count(), 2);
    assert!(story.event(Event::Appended { append, last_offset: Offset(1) }).is_empty());
    // A read that came later sees what was replayed, and waits for it, too.
    assert!(story.ask(b'?').is_empty());
    assert!(story.event(Event::HighWatermark(Offset(1))).is_empty());
    let out = story.event(Event::HighWatermark(Offset(2)));
    assert_eq!(out, [reply(1, Answer::Ok(0)), reply(2, Answer::Ok(1)), reply(3, Answer::Ok(2))]);
    assert_eq!(story.shard().resumed, [Ok(()), Ok(())]);
}

#[test]
fn long_work_is_written_in_bounded_batches_and_goes_on_after_others() {
    let mut story = Story::new();
    story.load(&[]);
    // Two records, and not three.
    story.runtime.set_batch_bytes_max(BATCH_OVERHEAD_BYTES + 2 * 33);
    let mut appends = batches(story.ask(b'*'));
    appends.extend(batches(story.event(Event::TurnEnd)));
    let counts = appends.iter().map(|(_, batch)| records(batch, 1 << 20).expect("whole").count());
    assert_eq!(counts.collect::<Vec<_>>(), [2, 1]);
    for (at, (append, _)) in appends.into_iter().enumerate() {
        let last_offset = Offset([1, 2][at]);
        assert!(story.event(Event::Appended { append, last_offset }).is_empty());
    }
    assert!(story.event(Event::HighWatermark(Offset(2))).is_empty());
    let out = story.event(Event::HighWatermark(Offset(3)));
    assert_eq!(out, [reply(1, Answer::Ok(0)), Action::Yield { partition: P }]);
    assert!(story.shard().resumed.is_empty());
    story.event(Event::GoOn);
    assert_eq!(story.shard().resumed, [Ok(())]);

    // The rest of it hears of a failure at once.
    story.ask(b'*');
    let (append, _) = story.append();
    let code = ErrorCode::NotLeaderOrFollower;
    story.event(Event::AppendFailed { append, code });
    assert_eq!(story.shard().resumed, [Ok(()), Err(ErrorCode::NotCoordinator)]);
}

#[test]
fn a_failed_append_never_happened() {
    let mut story = Story::new();
    story.load(&[]);
    story.ask(b'a');
    let (first, _) = story.append();
    story.ask(b'b');
    let (second, _) = story.append();
    story.ask(b'c');
    story.event(Event::Appended { append: first, last_offset: Offset(0) });
    let code = ErrorCode::NotLeaderOrFollower;
    let out = story.event(Event::AppendFailed { append: second, code });
    let failed = || Answer::Failed(ErrorCode::NotCoordinator);
    assert_eq!(out, [reply(2, failed()), reply(3, failed())]);
    assert_eq!(story.shard().list, b"a");
    assert_eq!(story.event(Event::HighWatermark(Offset(1))), [reply(1, Answer::Ok(0))]);
}

#[test]
fn an_oversized_batch_fails_no_other_request_of_its_turn() {
    let mut story = Story::new();
    story.load(&[]);
    assert_eq!(story.ask(b'#'), [reply(1, Answer::Failed(ErrorCode::MessageTooLarge))]);
    assert_eq!(story.ask(b'?'), [reply(2, Answer::Ok(0))]);
}

#[test]
fn what_was_written_is_loaded_again() {
    let mut story = Story::new();
    story.load(&[]);
    story.ask(b'a');
    story.ask(b'b');
    let (_, batch) = story.append();
    let mut again = Story::new();
    again.load(&[batch]);
    assert_eq!(again.shard().list, b"ab");
}

#[test]
fn nothing_is_told_of_loaded_records_before_they_are_committed() {
    let mut story = Story::new();
    story.load(&[]);
    story.ask(b'a');
    let (_, batch) = story.append();
    let mut again = Story::new();
    again.load(&[batch]);
    assert_eq!(again.ask(b'?'), []);
    assert_eq!(again.event(Event::HighWatermark(Offset(1))), [reply(1, Answer::Ok(1))]);
}

#[test]
fn a_reply_behind_one_that_has_timed_out_has_its_own_deadline() {
    let mut story = Story::new();
    story.load(&[]);
    for letter in *b"ab" {
        story.ask(letter);
        story.append();
        story.now.clock = story.runtime.next_deadline().expect("a deadline");
        assert_eq!(story.event(Event::Tick).len(), 1);
    }
}

#[test]
fn a_leader_that_goes_on_loads_nothing_again() {
    let mut story = Story::new();
    assert!(!story.runtime.goes_on(P, LeaderEpoch(1)), "nothing is here");
    story.load(&[]);
    story.ask(b'a');
    assert!(story.runtime.goes_on(P, LeaderEpoch(2)));
    assert_eq!(story.shard().list, b"a");
    match story.event(Event::TurnEnd).pop() {
        Some(Action::Append { leader_epoch, .. }) => assert_eq!(leader_epoch, LeaderEpoch(2)),
        other => panic!("{other:?}"),
    }
    story.event(Event::Unload);
    assert!(!story.runtime.goes_on(P, LeaderEpoch(3)), "another has led meanwhile");
}

/// The batches among these actions.
fn batches(actions: Vec<Action<Answer>>) -> Vec<(AppendId, Bytes)> {
    let batches = actions.into_iter().filter_map(|action| match action {
        Action::Append { append, batch, .. } => Some((append, batch)),
        Action::Reply { .. } | Action::Work { .. } | Action::Yield { .. } => None,
    });
    batches.collect()
}

#[test]
fn what_belongs_to_a_transaction_is_a_batch_of_its_own_and_order_is_kept() {
    let mut story = Story::new();
    story.load(&[]);
    let mut all: Vec<_> = b"aABb!".iter().flat_map(|letter| batches(story.ask(*letter))).collect();
    // The log must know of it before anything else is asked of it.
    assert_eq!(all.len(), 5);
    story.ask(b'c');
    all.extend(batches(story.event(Event::TurnEnd)));
    let told: Vec<_> = all
        .iter()
        .map(|(_, batch)| {
            let header = BatchHeader::parse(batch).expect("a header");
            let attributes = header.attributes;
            let producer = header.producer().map(|stamp| (stamp.id, stamp.epoch));
            assert_eq!(producer, attributes.is_transactional().then_some(PRODUCER));
            (attributes.is_transactional(), attributes.is_control(), header.base_sequence)
        })
        .collect();
    let (plain, own) = ((false, false, -1), (true, false, 0));
    assert_eq!(told, [plain, own, own, plain, (true, true, -1), plain]);
    let mut again = Story::new();
    again.load(&all.into_iter().map(|(_, batch)| batch).collect::<Vec<_>>());
    assert_eq!((&*again.shard().list, &*story.shard().list), (&b"aABb!c"[..], &b"aABb!c"[..]));
}

#[test]
fn what_the_log_refuses_for_its_producer_never_happened_and_harms_nobody() {
    let mut story = Story::new();
    story.load(&[]);
    story.ask(b'a');
    for (refused, token) in [(b'A', 2), (b'!', 3)] {
        let (append, _) = batches(story.ask(refused)).pop().expect("an append");
        let code = ErrorCode::InvalidProducerEpoch;
        let out = story.event(Event::AppendFailed { append, code });
        assert_eq!(out, [reply(token, Answer::Failed(code))]);
        assert_eq!(story.shard().list, b"a");
    }
}

#[test]
fn nothing_is_awaited_behind_a_failed_append() {
    let mut story = Story::new();
    story.load(&[]);
    story.ask(b'a');
    let appends = batches(story.ask(b'A'));
    let [(first, _), (second, _)] = &appends[..] else { panic!("{appends:?}") };
    assert!(story.runtime.awaits(P, *second));
    let code = ErrorCode::KafkaStorageError;
    story.event(Event::AppendFailed { append: *first, code });
    assert!(!story.runtime.awaits(P, *second));
    assert!(story.shard().list.is_empty());
}

#[test]
fn an_unloaded_shard_answers_whoever_waits() {
    let mut story = Story::new();
    story.load(&[]);
    story.ask(b'a');
    let out = story.event(Event::Unload);
    assert_eq!(out, [reply(1, Answer::Failed(ErrorCode::NotCoordinator))]);
}

#[test]
fn a_reply_that_waits_too_long_fails_and_the_state_stays() {
    let mut story = Story::new();
    story.load(&[]);
    story.ask(b'a');
    story.append();
    story.now.clock += Duration::from_secs(6);
    let out = story.event(Event::Tick);
    assert_eq!(out, [reply(1, Answer::Failed(ErrorCode::CoordinatorNotAvailable))]);
    assert_eq!(story.shard().list, b"a");
}
