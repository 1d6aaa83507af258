use super::*;
use kafka_protocol::protocol::StrBytes;
use protocol_compat::hot::TopicSpan;
use protocol_compat::ids::{Offset, PartitionIndex};

fn partition(index: i32) -> FetchPartition {
    FetchPartition {
        partition: PartitionIndex(index),
        current_leader_epoch: None,
        fetch_offset: Offset(0),
        last_fetched_epoch: None,
        log_start_offset: -1,
        partition_max_bytes: 1 << 20,
        replica_directory_id: None,
        high_watermark: None,
    }
}

fn request(id: i32, epoch: i32, indexes: &[i32]) -> FetchRequest {
    let topic = TopicRef::Name(StrBytes::from_static_str("t"));
    FetchRequest {
        cluster_id: None,
        replica_id: None,
        replica_epoch: None,
        max_wait_ms: 0,
        min_bytes: 0,
        max_bytes: i32::MAX,
        isolation_level: 0,
        session_id: id,
        session_epoch: epoch,
        topics: vec![TopicSpan { topic, partitions: 0..indexes.len() }],
        partitions: indexes.iter().map(|&index| partition(index)).collect(),
        forgotten: Vec::new(),
        rack_id: StrBytes::from_static_str(""),
    }
}

fn answer(index: i32, high_watermark: i64, bytes: u32) -> FetchPartitionResponse {
    FetchPartitionResponse {
        partition: PartitionIndex(index),
        error_code: ErrorCode::None,
        high_watermark,
        last_stable_offset: -1,
        log_start_offset: 0,
        diverging_epoch: None,
        current_leader: None,
        snapshot_id: None,
        aborted_transactions: None,
        preferred_read_replica: -1,
        records_size_bytes: Some(bytes),
    }
}

fn begun(sessions: &mut Sessions, now: Instant) -> i32 {
    let (context, planned) = sessions.open(12, &request(0, 0, &[0, 1]), now).expect("full");
    assert_eq!(context, Context::Full);
    sessions.begin(12, &planned, &[answer(0, 5, 10), answer(1, 5, 0)], false, now)
}

#[test]
fn an_incremental_answer_has_only_what_changed() {
    let now = crate::runtime::clock::monotonic();
    let mut sessions = Sessions::new(CoreId(0), 10);
    let id = begun(&mut sessions, now);
    assert!(id > 0);
    let (context, planned) = sessions.open(12, &request(id, 1, &[]), now).expect("known");
    assert_eq!((context, planned.len()), (Context::Incremental { id }, 2));
    let selected = sessions.select(id, &[answer(0, 5, 0), answer(1, 6, 0)]);
    assert_eq!(selected, [false, true]);
    let selected = sessions.select(id, &[answer(0, 5, 0), answer(1, 6, 0)]);
    assert_eq!(selected, [false, false]);
}

#[test]
fn a_partition_with_an_error_is_told_again_when_the_error_is_over() {
    let now = crate::runtime::clock::monotonic();
    let mut sessions = Sessions::new(CoreId(0), 10);
    let id = begun(&mut sessions, now);
    let mut failed = answer(0, -1, 0);
    failed.error_code = ErrorCode::NotLeaderOrFollower;
    assert_eq!(sessions.select(id, &[failed, answer(1, 5, 0)]), [true, false]);
    assert_eq!(sessions.select(id, &[answer(0, 5, 0), answer(1, 5, 0)]), [true, false]);
}

#[test]
fn a_follower_that_asks_anew_is_told_the_high_watermark_again() {
    let now = crate::runtime::clock::monotonic();
    let mut sessions = Sessions::new(CoreId(0), 10);
    let id = begun(&mut sessions, now);
    let answers = [answer(0, 5, 0), answer(1, 5, 0)];
    sessions.open(12, &request(id, 1, &[1]), now).expect("known");
    assert_eq!(sessions.select(id, &answers), [false, false], "a consumer knows it");
    let follower = FetchRequest { replica_id: Some(BrokerId(2)), ..request(id, 2, &[1]) };
    sessions.open(12, &follower, now).expect("known");
    assert_eq!(sessions.select(id, &answers), [false, true]);
    assert_eq!(sessions.select(id, &answers), [false, false]);
}

#[test]
fn partitions_that_gave_records_go_to_the_end() {
    let now = crate::runtime::clock::monotonic();
    let mut sessions = Sessions::new(CoreId(0), 10);
    let id = begun(&mut sessions, now);
    sessions.open(12, &request(id, 1, &[]), now).expect("known");
    sessions.select(id, &[answer(0, 5, 100), answer(1, 5, 0)]);
    let (_, planned) = sessions.open(12, &request(id, 2, &[]), now).expect("known");
    let order: Vec<_> = planned.iter().map(|planned| planned.partition.partition.0).collect();
    assert_eq!(order, [1, 0]);
}

#[test]
fn wrong_ids_and_epochs_have_their_codes() {
    let now = crate::runtime::clock::monotonic();
    let mut sessions = Sessions::new(CoreId(0), 10);
    let id = begun(&mut sessions, now);
    let unknown = sessions.open(12, &request(id ^ 1, 1, &[]), now);
    assert_eq!(unknown.expect_err("unknown"), ErrorCode::FetchSessionIdNotFound);
    let epoch = sessions.open(12, &request(id, 7, &[]), now);
    assert_eq!(epoch.expect_err("epoch"), ErrorCode::InvalidFetchSessionEpoch);
    let mixed = sessions.open(13, &request(id, 1, &[]), now);
    assert_eq!(mixed.expect_err("mixed"), ErrorCode::FetchSessionTopicIdError);
}

#[test]
fn a_final_epoch_ends_the_session() {
    let now = crate::runtime::clock::monotonic();
    let mut sessions = Sessions::new(CoreId(0), 10);
    let id = begun(&mut sessions, now);
    let (context, _) = sessions.open(12, &request(id, -1, &[0]), now).expect("final");
    assert_eq!(context, Context::Sessionless);
    assert_eq!(sessions.len(), 0);
}

#[test]
fn a_session_whose_last_partition_is_forgotten_ends() {
    let now = crate::runtime::clock::monotonic();
    let mut sessions = Sessions::new(CoreId(0), 10);
    let id = begun(&mut sessions, now);
    let mut last = request(id, 1, &[]);
    last.forgotten = vec![protocol_compat::hot::fetch_request::ForgottenTopic {
        topic: TopicRef::Name(StrBytes::from_static_str("t")),
        partitions: vec![PartitionIndex(0), PartitionIndex(1)],
    }];
    let (context, planned) = sessions.open(12, &last, now).expect("known");
    assert_eq!((context, planned.len(), sessions.len()), (Context::Sessionless, 0, 0));
}

#[test]
fn a_full_cache_gives_no_session_until_one_is_old() {
    let now = crate::runtime::clock::monotonic();
    let mut sessions = Sessions::new(CoreId(0), 1);
    assert!(begun(&mut sessions, now) > 0);
    assert_eq!(begun(&mut sessions, now + Duration::from_secs(60)), 0);
    assert!(begun(&mut sessions, now + Duration::from_secs(121)) > 0);
}

#[test]
fn followers_take_the_sessions_of_consumers() {
    let now = crate::runtime::clock::monotonic();
    let mut sessions = Sessions::new(CoreId(0), 1);
    let consumer = begun(&mut sessions, now);
    let (_, planned) = sessions.open(12, &request(0, 0, &[0]), now).expect("full");
    let mut follower = || sessions.begin(12, &planned, &[answer(0, 5, 0)], true, now);
    let first = follower();
    assert!(consumer > 0 && first > 0);
    assert_eq!(follower(), 0, "the other is a follower, too");
    assert_eq!(begun(&mut sessions, now), 0);
}

#[test]
fn followers_have_their_own_slots_and_leave_no_session_behind() {
    let now = crate::runtime::clock::monotonic();
    let mut sessions = Sessions::new(CoreId(0), 1).with_follower_slots(3);
    let consumer = begun(&mut sessions, now);
    let (_, planned) = sessions.open(12, &request(0, 0, &[0]), now).expect("full");
    for connection in [7, 8, 8, 8] {
        let id = sessions.begin(12, &planned, &[answer(0, 5, 0)], true, now + EVICTION);
        sessions.bind_follower(id, connection);
    }
    assert_eq!((sessions.len(), sessions.evicted()), (3, 0));
    sessions.connection_ended(8);
    assert_eq!(sessions.len(), 2);
    sessions.evict_unused(now + 2 * EVICTION);
    assert_eq!((sessions.len(), sessions.get(consumer).is_none()), (1, true));
}

#[test]
fn what_was_served_goes_behind_what_was_not_and_keeps_its_order() {
    let now = crate::runtime::clock::monotonic();
    let mut sessions = Sessions::new(CoreId(0), 10);
    let (_, planned) = sessions.open(12, &request(0, 0, &[0, 1, 2, 3]), now).expect("full");
    let answers: Vec<_> = (0..4).map(|index| answer(index, 5, 0)).collect();
    let id = sessions.begin(12, &planned, &answers, false, now);
    let answers = [answer(0, 5, 9), answer(1, 5, 0), answer(2, 5, 9), answer(3, 5, 0)];
    sessions.open(12, &request(id, 1, &[]), now).expect("known");
    assert_eq!(sessions.select(id, &answers), [true, false, true, false]);
    let (_, planned) = sessions.open(12, &request(id, 2, &[]), now).expect("known");
    let order: Vec<_> = planned.iter().map(|planned| planned.partition.partition.0).collect();
    assert_eq!(order, [1, 3, 0, 2]);
}

#[test]
fn sessions_hold_a_bounded_number_of_partitions() {
    let now = crate::runtime::clock::monotonic();
    let mut sessions = Sessions::new(CoreId(0), 10);
    let many: Vec<i32> = (0..300_000).collect();
    let answers: Vec<_> = many.iter().map(|&index| answer(index, 5, 0)).collect();
    let begin = |sessions: &mut Sessions| {
        let (_, planned) = sessions.open(12, &request(0, 0, &many), now).expect("full");
        sessions.begin(12, &planned, &answers, false, now)
    };
    let id = begin(&mut sessions);
    assert!(id > 0);
    assert_eq!(begin(&mut sessions), 0, "there is no room for as many again");
    // All but one are forgotten at once.
    let mut few = request(id, 1, &[]);
    few.forgotten = vec![protocol_compat::hot::fetch_request::ForgottenTopic {
        topic: TopicRef::Name(StrBytes::from_static_str("t")),
        partitions: many[1..].iter().map(|&index| PartitionIndex(index)).collect(),
    }];
    let (_, planned) = sessions.open(12, &few, now).expect("known");
    assert_eq!((planned.len(), sessions.partition_count()), (1, 1));
    let more: Vec<i32> = (0..500_001).collect();
    let grown = sessions.open(12, &request(id, 2, &more), now);
    assert_eq!(grown.expect_err("too many"), ErrorCode::FetchSessionIdNotFound);
    assert!(sessions.is_empty());
}

#[test]
fn a_cache_that_is_full_of_partitions_evicts_for_followers_and_new_consumers() {
    let now = crate::runtime::clock::monotonic();
    let mut sessions = Sessions::new(CoreId(0), 100);
    while begin_with(&mut sessions, 10_000, false, now) != 0 {}
    assert!(sessions.len() < 100, "slots are left");
    assert_ne!(begin_with(&mut sessions, 10_000, true, now), 0);
    assert_ne!(begin_with(&mut sessions, 10_000, false, now + 2 * EVICTION), 0);
}

fn begin_with(sessions: &mut Sessions, partitions: i32, is_follower: bool, now: Instant) -> i32 {
    let indexes: Vec<_> = (0..partitions).collect();
    let responses: Vec<_> = indexes.iter().map(|index| answer(*index, 0, 0)).collect();
    sessions.begin(12, &plan(&request(0, 0, &indexes)), &responses, is_follower, now)
}

#[test]
fn an_old_session_of_a_consumer_yields_to_a_larger_one() {
    for is_follower in [false, true] {
        let now = crate::runtime::clock::monotonic();
        let mut sessions = Sessions::new(CoreId(0), 1);
        let small = begin_with(&mut sessions, 2, is_follower, now);
        assert_eq!(begin_with(&mut sessions, 3, false, now), 0);
        let later = now + 2 * EVICTION;
        sessions.open(12, &request(small, 1, &[]), later).expect("known");
        assert_eq!(begin_with(&mut sessions, 2, false, later), 0);
        assert_eq!(begin_with(&mut sessions, 3, false, later) == 0, is_follower);
        assert_eq!(sessions.len(), 1);
    }
}

#[test]
fn a_consumer_evicts_only_the_smallest_session_and_not_for_failed_partitions() {
    let now = crate::runtime::clock::monotonic();
    let mut sessions = Sessions::new(CoreId(0), 3);
    let ids = [9, 1, 5].map(|partitions| begin_with(&mut sessions, partitions, false, now));
    let later = now + 2 * EVICTION;
    for id in ids {
        sessions.open(12, &request(id, 1, &[]), later).expect("known");
    }
    let error_code = ErrorCode::NotLeaderOrFollower;
    let failed = [0, 1].map(|index| FetchPartitionResponse { error_code, ..answer(index, 0, 0) });
    assert_eq!(sessions.begin(12, &plan(&request(0, 0, &[0, 1])), &failed, false, later), 0);
    assert_ne!(begin_with(&mut sessions, 10, false, later), 0);
    assert_eq!(ids.map(|id| sessions.get(id).is_some()), [true, false, true]);
    sessions.max_bytes = [sessions.size_bytes; 2];
    assert_eq!(begin_with(&mut sessions, 12, false, later), 0);
}

#[test]
fn a_session_that_cannot_fit_evicts_nothing() {
    let now = crate::runtime::clock::monotonic();
    let mut sessions = Sessions::new(CoreId(0), 10);
    begin_with(&mut sessions, 100, true, now);
    begin_with(&mut sessions, 10, false, now);
    sessions.max_bytes = [sessions.size_bytes; 2];
    assert_eq!((begin_with(&mut sessions, 50, true, now), sessions.evicted()), (0, 0));
    assert_ne!(begin_with(&mut sessions, 5, true, now), 0);
    assert_eq!(sessions.evicted(), 1);
}

#[test]
fn a_session_has_at_most_the_configured_partitions() {
    let now = crate::runtime::clock::monotonic();
    let mut sessions = Sessions::new(CoreId(0), 10).with_partitions_max(2);
    assert_eq!(begin_with(&mut sessions, 3, false, now), 0);
    let id = begun(&mut sessions, now);
    let mut exchange = request(id, 1, &[2]);
    exchange.forgotten = vec![protocol_compat::hot::fetch_request::ForgottenTopic {
        topic: TopicRef::Name(StrBytes::from_static_str("t")),
        partitions: vec![PartitionIndex(0)],
    }];
    assert_eq!(sessions.open(12, &exchange, now).expect("two").0, Context::Incremental { id });
    let grown = sessions.open(12, &request(id, 2, &[3]), now);
    assert_eq!(grown.expect_err("three"), ErrorCode::FetchSessionIdNotFound);
    assert_eq!(sessions.len(), 0);
}

#[test]
fn denied_partitions_get_no_session_and_unknown_ones_only_that_of_a_follower() {
    let now = crate::runtime::clock::monotonic();
    for (error_code, expected) in [
        (ErrorCode::TopicAuthorizationFailed, [false, false]),
        (ErrorCode::UnknownTopicOrPartition, [false, true]),
        (ErrorCode::UnknownTopicId, [false, true]),
        (ErrorCode::NotLeaderOrFollower, [true, true]),
    ] {
        let mut sessions = Sessions::new(CoreId(0), 10);
        let (_, planned) = sessions.open(12, &request(0, 0, &[0, 1]), now).expect("full");
        let answers = [answer(0, 5, 0), FetchPartitionResponse { error_code, ..answer(1, -1, 0) }];
        let has_session =
            |is_follower| sessions.begin(12, &planned, &answers, is_follower, now) != 0;
        assert_eq!([false, true].map(has_session), expected, "{error_code:?}");
    }
}
