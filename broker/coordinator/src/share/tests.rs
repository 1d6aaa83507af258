use protocol_compat::ids::{Timestamp, Uuid};

use super::*;

fn batch(first: i64, last: i64, state: DeliveryState, delivery_count: i16) -> StateBatch {
    StateBatch { first, last, state, delivery_count }
}

#[test]
fn of_two_states_of_a_record_the_later_counts() {
    use DeliveryState::{Acknowledged, Archived, Available};
    let mut state = ShareState { start_offset: 0, ..ShareState::default() };
    state.merge(&[batch(0, 9, Available, 1)]);
    state.merge(&[batch(3, 5, Acknowledged, 1)]);
    assert_eq!(
        state.batches,
        [batch(0, 2, Available, 1), batch(3, 5, Acknowledged, 1), batch(6, 9, Available, 1)]
    );
    state.merge(&[batch(2, 6, Archived, 2), batch(12, 13, Available, 1)]);
    assert_eq!(
        state.batches,
        [
            batch(0, 1, Available, 1),
            batch(2, 6, Archived, 2),
            batch(7, 9, Available, 1),
            batch(12, 13, Available, 1)
        ]
    );
    // Whoever knows less has nothing to say.
    state.merge(&[batch(0, 6, Available, 1), batch(0, 0, Acknowledged, 1)]);
    assert_eq!(
        state.batches[..3],
        [batch(0, 0, Acknowledged, 1), batch(1, 1, Available, 1), batch(2, 6, Archived, 2)]
    );
    state.start_offset = 8;
    state.merge(&[batch(10, 11, Available, 1)]);
    assert_eq!(state.batches, [batch(8, 13, Available, 1)]);
}

#[test]
fn records_are_read_as_they_are_written_and_damage_is_an_error() {
    let key = ShareKey {
        group: "g".into(),
        topic: TopicId(Uuid::from_u128(5)),
        partition: PartitionIndex(3),
    };
    let state = ShareState {
        snapshot_epoch: 1,
        state_epoch: 2,
        leader_epoch: 3,
        start_offset: 4,
        done_count: 5,
        created: 6,
        written: 7,
        batches: vec![batch(4, 8, DeliveryState::Archived, 3)],
    };
    let update = ShareState { state_epoch: 0, created: 0, written: 0, ..state.clone() };
    for record in [
        ShareRecord::Snapshot(key.clone(), Some(state)),
        ShareRecord::Update(key.clone(), Some(update)),
        ShareRecord::Snapshot(key, None),
    ] {
        let CoordinatorRecord { key, value } = record.write();
        assert_eq!(ShareRecord::read(&key, value.as_deref()), Ok(Some(record)));
        for cut in 0..value.as_ref().map_or(0, |value| value.len()) {
            let value = value.as_ref().map(|value| &value[..cut]);
            assert!(ShareRecord::read(&key, value).is_err());
        }
    }
}

/// A shard whose records are in its log at once.
struct Story {
    shard: ShareShard,
    log: Vec<CoordinatorRecord>,
}

impl Story {
    fn over(log: Vec<CoordinatorRecord>) -> Self {
        let mut story = Self { shard: ShareShard::new(3), log: Vec::new() };
        for record in log {
            story.append(record);
        }
        story
    }

    fn append(&mut self, record: CoordinatorRecord) {
        let context = ReplayContext { offset: None, producer: None, clock: Instant::now() };
        self.shard.replay(context, &record).expect("a record of ours");
        self.log.push(record);
    }

    fn ask(&mut self, request: ShareRequest) -> ShareResponse {
        let mut fx = Fx::default();
        let now = Now { clock: Instant::now(), wall: Timestamp(self.log.len() as i64) };
        self.shard.decide(now, Token(1), request, &mut fx);
        for record in fx.records {
            self.append(record);
        }
        fx.replies_when_committed.remove(0).1
    }
}

#[test]
fn a_log_that_is_cut_at_a_snapshot_has_everything() {
    let key = |partition| ShareKey {
        group: "g".into(),
        topic: TopicId(Uuid::from_u128(5)),
        partition: PartitionIndex(partition),
    };
    let mut story = Story::over(Vec::new());
    let write = |partition, offset: i64| ShareRequest::Write {
        key: key(partition),
        changes: ShareState {
            start_offset: offset,
            batches: vec![batch(offset + 1, offset + 1, DeliveryState::Acknowledged, 1)],
            ..ShareState::default()
        },
    };
    assert_eq!(story.ask(write(0, 1)), Err(ErrorCode::InvalidRequest));
    for partition in 0..2 {
        let make = ShareRequest::Make { key: key(partition), start_offset: -1 };
        assert_eq!(story.ask(make), Ok(None));
        for offset in 0..10 {
            assert_eq!(story.ask(write(partition, offset)), Ok(None));
        }
    }
    let cut = story.log.len();
    assert_eq!(story.ask(ShareRequest::Snapshot), Ok(None));
    story.ask(write(1, 20)).expect("written");
    let due = [0, 1].map(|partition| story.ask(ShareRequest::Look(key(partition))));
    // An update before the snapshots stands alone.
    let left = [&story.log[cut - 1..cut], &story.log[cut..]].concat();
    let mut other = Story::over(left);
    assert_eq!([0, 1].map(|partition| other.ask(ShareRequest::Look(key(partition)))), due);
    // Begun anew by an administrator: what was written for before is refused.
    let anew = ShareRequest::Initialize { key: key(1), state_epoch: None, start_offset: 3 };
    assert_eq!(other.ask(anew), Ok(None));
    assert_eq!(other.ask(write(1, 30)), Err(ErrorCode::FencedStateEpoch));
    assert_eq!(other.ask(ShareRequest::Delete(key(1))), Ok(None));
    assert_eq!(other.ask(ShareRequest::Look(key(1))), Ok(None));
}

/// KAFKA-21516.
#[test]
fn an_initialization_in_the_same_epoch_never_undoes_progress() {
    let key = ShareKey {
        group: "g".into(),
        topic: TopicId(Uuid::from_u128(5)),
        partition: PartitionIndex(0),
    };
    let initialize = |story: &mut Story, epoch, start_offset| {
        let state_epoch = Some(epoch);
        let request = ShareRequest::Initialize { key: key.clone(), state_epoch, start_offset };
        assert_eq!(story.ask(request), Ok(None));
        let state = story.ask(ShareRequest::Look(key.clone())).expect("found").expect("a state");
        (state.start_offset, state.batches.len())
    };
    let mut story = Story::over(Vec::new());
    assert_eq!(initialize(&mut story, 2, -1), (-1, 0));
    // Neither a new leader nor a snapshot is progress, so these resets apply.
    story.ask(ShareRequest::Read { key: key.clone(), leader_epoch: 1 }).expect("read");
    assert_eq!(initialize(&mut story, 2, 3), (3, 0));
    story.ask(ShareRequest::Snapshot).expect("written");
    assert_eq!(initialize(&mut story, 2, 5), (5, 0));

    let changes = ShareState {
        state_epoch: 2,
        leader_epoch: 1,
        start_offset: 5,
        batches: vec![batch(7, 8, DeliveryState::Acknowledged, 1)],
        ..ShareState::default()
    };
    story.ask(ShareRequest::Write { key: key.clone(), changes }).expect("written");
    for start_offset in [-1, 0, 5] {
        assert_eq!(initialize(&mut story, 2, start_offset), (5, 1));
        story.ask(ShareRequest::Snapshot).expect("written");
        story = Story::over(story.log);
    }
    assert_eq!(initialize(&mut story, 3, 0), (0, 0));
}
