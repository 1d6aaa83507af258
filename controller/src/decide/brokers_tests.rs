//! Brokers that come, go and come back.

use kafka_protocol::messages::assign_replicas_to_dirs_request as assign;

use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::{self, AssignReplicasToDirsRequest, CreateTopicsRequest, TopicName};
use kafka_protocol::protocol::StrBytes;
use protocol_compat::ids::Offset;

use super::super::testkit::{Bed, directory, registration};
use super::super::topics;
use super::*;

use crate::records::metadata::{ConfigRecord, FeatureLevelRecord};

impl Bed {
    fn beat(
        &mut self,
        id: i32,
        change: impl FnOnce(BrokerHeartbeatRequest) -> BrokerHeartbeatRequest,
    ) -> BrokerHeartbeatResponse {
        let epoch = self.image().broker(BrokerId(id)).map_or(-1, |broker| broker.epoch.0);
        let request = BrokerHeartbeatRequest::default()
            .with_broker_id(messages::BrokerId(id))
            .with_broker_epoch(epoch)
            .with_current_metadata_offset(self.image().offset().0);
        let request = change(request);
        self.decide(|c, s, now| heartbeat(c, s, now, &request)).response
    }

    fn join(&mut self, id: i32, incarnation: u128) {
        assert_eq!(self.register(&registration(id, incarnation)).error_code, 0);
        assert!(!self.beat(id, |r| r).is_fenced);
    }

    /// The broker whose session has ended.
    fn silent(&mut self) -> Option<BrokerId> {
        let mut found = None;
        self.decide(|c, s, now| {
            found = fence_stale(c, s, now).map(|(ids, _)| ids[0]);
            Decision::answer(())
        });
        found
    }

    fn topic(&mut self, name: &str, partitions: i32, factor: i16) {
        let request = CreateTopicsRequest::default().with_topics(vec![
            CreatableTopic::default()
                .with_name(TopicName(StrBytes::from_string(name.to_owned())))
                .with_num_partitions(partitions)
                .with_replication_factor(factor),
        ]);
        let response = self.decide(|c, _, _| topics::create(c, &request)).response;
        assert_eq!(response.topics[0].error_code, 0, "{response:?}");
    }
}

/// Answers as a live Kafka 4.4.0 gave them.
#[test]
fn registrations_are_refused_as_kafka_does() {
    let mut bed = Bed::new();
    let base = || registration(5, 1);
    let cases = [
        (
            base().with_cluster_id(StrBytes::from_static_str("other")),
            ErrorCode::InconsistentClusterId,
        ),
        (base().with_features(vec![]), ErrorCode::InvalidRegistration),
        (base().with_log_dirs(vec![]), ErrorCode::InvalidRegistration),
        (base().with_log_dirs(vec![Uuid::nil()]), ErrorCode::InvalidRegistration),
        (base().with_log_dirs(vec![directory(1).0; 2]), ErrorCode::InvalidRegistration),
    ];
    for (request, code) in cases {
        let response = bed.register(&request);
        assert_eq!((response.error_code, response.broker_epoch), (code.code(), -1));
    }
    let mut old = base();
    old.features.retain(|feature| feature.name.as_str() == "metadata.version");
    assert_eq!(bed.register(&old).error_code, ErrorCode::UnsupportedVersion.code());
    old.features[0].max_supported_version = 20;
    assert_eq!(bed.register(&old).error_code, ErrorCode::UnsupportedVersion.code());
}

#[test]
fn broker_is_unfenced_once_it_has_caught_up() {
    let mut bed = Bed::new();
    let epoch = bed.register(&registration(1, 1)).broker_epoch;
    assert_eq!(epoch, bed.image().offset().0);
    let behind = bed.beat(1, |r| r.with_current_metadata_offset(epoch - 1));
    assert_eq!((behind.is_caught_up, behind.is_fenced), (false, true));
    let fence = bed.beat(1, |r| r.with_want_fence(true));
    assert_eq!((fence.is_caught_up, fence.is_fenced), (true, true));
    let caught = bed.beat(1, |r| r);
    assert_eq!((caught.is_caught_up, caught.is_fenced), (true, false));
    let stale = bed.beat(1, |r| r.with_broker_epoch(epoch + 1));
    assert_eq!(stale.error_code, ErrorCode::StaleBrokerEpoch.code());
    let unknown = bed.beat(9, |r| r);
    assert_eq!(unknown.error_code, ErrorCode::StaleBrokerEpoch.code());
}

#[test]
fn same_incarnation_keeps_its_epoch_and_another_waits_for_the_session() {
    let mut bed = Bed::new();
    bed.join(1, 7);
    let epoch = bed.image().broker(BrokerId(1)).expect("there").epoch.0;
    let again = bed.register(&registration(1, 7));
    assert_eq!((again.error_code, again.broker_epoch), (0, epoch));
    let other = bed.register(&registration(1, 8));
    assert_eq!(other.error_code, ErrorCode::DuplicateBrokerRegistration.code());
    bed.now_ms = 500;
    let other = bed.register(&registration(1, 8));
    assert_eq!(other.error_code, 0);
    assert!(other.broker_epoch > epoch);
}

#[test]
fn leader_moves_when_its_broker_is_silent() {
    let mut bed = Bed::new();
    bed.join(1, 1);
    bed.join(2, 1);
    bed.topic("t", 1, 2);
    let before = bed.partition("t", 0);
    let leader = before.leader.expect("a leader");
    let (other, known) = (BrokerId(3 - leader.0), bed.image().offset().0);
    bed.now_ms = 90;
    bed.beat(other.0, |r| r);
    bed.now_ms = 150;
    let mut fenced = None;
    bed.decide(|c, s, now| {
        let (ids, records) = fence_stale(c, s, now).expect("one is silent");
        let [id] = ids[..] else { panic!("{ids:?} are fenced") };
        fenced = Some(id);
        Decision { records, response: () }
    });
    assert_eq!(fenced, Some(leader));
    let after = bed.partition("t", 0);
    assert_eq!((after.leader, &after.isr[..]), (Some(other), &[other][..]));
    assert_eq!(after.leader_epoch.0, before.leader_epoch.0 + 1);
    let back = bed.beat(leader.0, |r| r.with_current_metadata_offset(known));
    assert!(back.is_fenced && !back.is_caught_up, "it takes itself for the leader");
    assert!(!bed.beat(leader.0, |r| r).is_fenced);
    bed.decide(|c, s, now| {
        assert!(fence_stale(c, s, now).is_none(), "the other is alive");
        Decision::answer(())
    });
}

#[test]
fn who_is_back_for_longest_leads_first() {
    let mut bed = Bed::new();
    for (id, now_ms) in [(2, 10), (1, 5_000)] {
        bed.now_ms = now_ms;
        bed.join(id, 1);
    }
    let mut just_back = |now_ms| {
        let mut found = Vec::new();
        bed.decide(|c, s, _| {
            found = s.facts(c.image, now_ms).0.iter().map(|it| it.0).collect();
            Decision::answer(())
        });
        found
    };
    assert_eq!(just_back(10_009), [BrokerId(2), BrokerId(1)]);
    assert_eq!(just_back(10_010), [BrokerId(1)]);
}

#[test]
fn a_returning_broker_leads_only_as_a_last_resort() {
    for state in [Return::Unreached, Return::Reconnecting(30_000)] {
        let mut bed = Bed::new();
        (1..=3).for_each(|id| bed.join(id, 1));
        bed.assigned("t", &[&[1, 2, 3]]);
        bed.now_ms += 20_000;
        bed.beat(2, |mut request| {
            state.attach(&mut request);
            request
        });
        for (stopped, leader) in [(1, 3), (3, 2)] {
            bed.beat(stopped, |request| request.with_want_shut_down(true));
            assert_eq!(bed.partition("t", 0).leader, Some(BrokerId(leader)), "{state:?}");
        }
    }
}

#[test]
fn a_slow_disk_of_the_controller_fences_nobody() {
    let mut bed = Bed::new();
    bed.join(1, 1);
    bed.beat(1, |r| r);
    bed.decide(|_, s, _| {
        s.hold(BrokerId(1), Offset(7));
        Decision::answer(())
    });
    bed.now_ms = 10_000;
    assert_eq!(bed.silent(), None, "it waits for its answer");
    bed.decide(|_, s, now| {
        s.release(Offset(7), now);
        Decision::answer(())
    });
    bed.now_ms = 10_050;
    assert_eq!(bed.silent(), None);
    bed.now_ms = 10_150;
    assert_eq!(bed.silent(), Some(BrokerId(1)));
}

#[test]
fn uneven_heartbeats_make_a_session_longer_for_a_while() {
    let mut bed = Bed::new();
    bed.join(1, 1);
    for now_ms in [80, 160] {
        bed.now_ms = now_ms;
        bed.beat(1, |r| r);
    }
    bed.now_ms = 160 + 239;
    assert_eq!(bed.silent(), None, "it has been silent for 80 ms before");
    bed.now_ms = 160 + 240;
    assert_eq!(bed.silent(), Some(BrokerId(1)));
    for _ in 0..20 {
        bed.now_ms += 10;
        bed.beat(1, |r| r);
    }
    bed.now_ms += 100;
    assert_eq!(bed.silent(), Some(BrokerId(1)), "that is long ago");
}

#[test]
fn brokers_of_apache_kafka_have_their_own_session() {
    let mut bed = Bed::new();
    let mut request = registration(1, 1);
    request.features.retain(|feature| !feature.name.starts_with("kelda"));
    assert_eq!(bed.register(&request).error_code, 0);
    assert!(!bed.beat(1, |r| r).is_fenced);
    bed.now_ms = 8_999;
    assert_eq!(bed.silent(), None);
    bed.now_ms = 9_000;
    assert_eq!(bed.silent(), Some(BrokerId(1)));
}

#[test]
fn the_broker_of_a_silent_controller_has_less_time() {
    let mut bed = Bed::new();
    bed.join(1, 1);
    bed.join(2, 1);
    bed.sessions = Sessions::new(99, bed.image(), 0);
    let image = bed.image().clone();
    bed.sessions.hurry(&image, BrokerId(2), 40);
    bed.now_ms = 58;
    assert_eq!(bed.silent(), None);
    bed.now_ms = 59;
    assert_eq!(bed.silent(), Some(BrokerId(2)));
    bed.sessions.hurry(&image, BrokerId(2), 1_000);
    bed.now_ms = 32;
    assert_eq!(bed.silent(), None);
    bed.now_ms = 33;
    assert_eq!(bed.silent(), Some(BrokerId(2)));
    bed.beat(2, |r| r);
    assert_eq!(bed.silent(), None);
}

#[test]
fn controlled_shutdown_waits_until_the_others_know() {
    let mut bed = Bed::new();
    bed.join(1, 1);
    bed.join(2, 1);
    bed.topic("t", 4, 2);
    let old = bed.image().offset().0;
    bed.beat(2, |r| r);
    let first = bed.beat(1, |r| r.with_want_shut_down(true));
    assert!(!first.should_shut_down);
    let topic = bed.image().topics().by_name("t").expect("made").clone();
    assert!(topic.partitions().all(|(_, p)| p.leader == Some(BrokerId(2))));
    // Broker 2 has not replayed it yet.
    bed.beat(2, |r| r.with_current_metadata_offset(old));
    assert!(!bed.beat(1, |r| r.with_want_shut_down(true)).should_shut_down);
    bed.beat(2, |r| r.with_current_metadata_offset(i64::from(i32::MAX)));
    let last = bed.beat(1, |r| r.with_want_shut_down(true));
    assert!(last.should_shut_down && last.is_fenced);
    assert!(bed.image().broker(BrokerId(1)).expect("there").fenced);
}

/// O112.
#[test]
fn a_broker_that_is_not_in_service_may_stop_at_once() {
    let mut bed = Bed::new();
    bed.join(1, 1);
    let epoch = bed.register(&registration(2, 1)).broker_epoch;
    let behind = |r: BrokerHeartbeatRequest| r.with_current_metadata_offset(epoch - 1);
    assert!(bed.beat(2, behind).is_fenced);
    let last = bed.beat(2, |r| behind(r).with_want_shut_down(true));
    assert!(last.should_shut_down && last.is_fenced);
    assert!(bed.image().broker(BrokerId(2)).expect("there").fenced);
}

#[test]
fn a_replica_whose_log_cannot_be_made_leads_no_more() {
    let mut bed = Bed::new();
    bed.join(1, 1);
    bed.join(2, 1);
    bed.topic("t", 1, 2);
    let leader = bed.partition("t", 0).leader.expect("a leader");
    let id = bed.image().topics().by_name("t").expect("made").id();
    let partition = assign::PartitionData::default().with_partition_index(0);
    let topic = assign::TopicData::default().with_topic_id(id.0).with_partitions(vec![partition]);
    let gone = assign::DirectoryData::default().with_id(directory(9).0).with_topics(vec![topic]);
    let epoch = bed.image().broker(leader).expect("there").epoch.0;
    let request = AssignReplicasToDirsRequest::default()
        .with_broker_id(messages::BrokerId(leader.0))
        .with_broker_epoch(epoch)
        .with_directories(vec![gone]);
    let answer = bed.decide(|c, _, _| directories::assign(c, &request)).response;
    assert_eq!(answer.directories[0].topics[0].partitions[0].error_code, 0);
    let after = bed.partition("t", 0);
    let other = BrokerId(3 - leader.0);
    assert_eq!((after.leader, &after.isr[..]), (Some(other), &[other][..]));
    assert_eq!(after.directory(leader), Some(directory(9)));
}

/// Directories may have failed while the logs were opened.
#[test]
fn a_broker_leads_nothing_in_a_directory_that_has_failed_before_it_was_in_service() {
    let mut bed = Bed::new();
    let mut request = registration(1, 1);
    request.log_dirs.push(directory(7).0);
    bed.register(&request);
    let offline = vec![directory(1).0];
    assert!(bed.beat(1, |r| r.with_offline_log_dirs(offline.clone())).is_fenced);
    assert_eq!(bed.image().broker(BrokerId(1)).expect("there").log_dirs, [directory(7)]);
    assert!(!bed.beat(1, |r| r.with_offline_log_dirs(offline)).is_fenced);
}

#[test]
fn failed_directory_takes_its_replicas_away() {
    let mut bed = Bed::new();
    bed.join(1, 1);
    bed.join(2, 1);
    bed.topic("t", 1, 2);
    let leader = bed.partition("t", 0).leader.expect("a leader");
    let other = BrokerId(3 - leader.0);
    bed.beat(leader.0, |r| r.with_offline_log_dirs(vec![directory(leader.0).0]));
    let after = bed.partition("t", 0);
    assert_eq!((after.leader, &after.isr[..]), (Some(other), &[other][..]));
}

/// O108: what it had may be gone, and with it what was committed.
#[test]
fn an_eligible_replica_that_restarts_uncleanly_is_no_longer_eligible() {
    for is_clean in [true, false] {
        let mut bed = Bed::new();
        bed.commit(&[
            MetadataRecord::FeatureLevel(FeatureLevelRecord {
                name: "eligible.leader.replicas.version".to_owned(),
                feature_level: 1,
            }),
            MetadataRecord::Config(ConfigRecord {
                resource_type: 4,
                resource_name: String::new(),
                name: "min.insync.replicas".to_owned(),
                value: Some("2".to_owned()),
            }),
        ]);
        bed.join(1, 1);
        bed.join(2, 1);
        bed.topic("t", 1, 2);
        let leader = bed.partition("t", 0).leader.expect("a leader").0;
        let other = 3 - leader;
        let epoch = bed.image().broker(BrokerId(other)).expect("registered").epoch.0;
        bed.beat(other, |r| r.with_want_fence(true));
        assert_eq!(bed.partition("t", 0).elr, [BrokerId(other)]);
        bed.beat(leader, |r| r.with_want_fence(true));
        bed.now_ms += 500;
        let previous = if is_clean { epoch } else { -1 };
        let back = registration(other, 2).with_previous_broker_epoch(previous);
        assert_eq!(bed.register(&back).error_code, 0);
        assert!(!bed.beat(other, |r| r).is_fenced);
        let leads = bed.partition("t", 0).leader == Some(BrokerId(other));
        assert_eq!(leads, is_clean);
    }
}

/// A process with id 2 that differs from the registered broker in its disk, its address or both.
fn claim(bed: &mut Bed, new_disk: bool, new_address: bool) -> bool {
    let mut request = registration(2, 99);
    if new_disk {
        request.log_dirs = vec![directory(77).0];
    }
    if new_address {
        request.listeners.push(messages::broker_registration_request::Listener::default());
    }
    let code = bed.register(&request).error_code;
    assert!([0, ErrorCode::DuplicateBrokerRegistration.code()].contains(&code), "{code}");
    code == 0
}

#[test]
fn a_silent_broker_keeps_its_id_against_a_process_that_differs() {
    let failover: fn(&mut Bed) = |bed| bed.sessions = Sessions::new(100, bed.image(), 0);
    let disconnect: fn(&mut Bed) = |bed| bed.sessions.cut(BrokerId(2));
    for (event, session_ms) in [(failover, 150), (disconnect, 100)] {
        for (new_disk, new_address, free_ms) in [
            (false, false, 0),
            (true, false, session_ms),
            (false, true, session_ms),
            (true, true, 9_000),
        ] {
            let mut bed = Bed::new();
            bed.join(2, 1);
            event(&mut bed);
            if free_ms > 0 {
                bed.now_ms = free_ms - 1;
                bed.silent();
                assert!(!claim(&mut bed, new_disk, new_address), "{new_disk} {new_address}");
            }
            bed.now_ms = free_ms;
            assert!(claim(&mut bed, new_disk, new_address), "{new_disk} {new_address}");
        }
    }
}

#[test]
fn the_id_of_a_stopped_or_dead_broker_is_free_at_once() {
    let mut bed = Bed::new();
    bed.join(2, 1);
    assert!(bed.beat(2, |r| r.with_want_shut_down(true)).should_shut_down);
    assert!(claim(&mut bed, true, true));

    let mut bed = Bed::new();
    bed.join(2, 1);
    let epoch = bed.image().broker(BrokerId(2)).expect("registered").epoch.0;
    bed.sessions.cut(BrokerId(2));
    assert!(bed.decide(|c, s, now| fence_gone(c, s, now, BrokerId(2), epoch)).response);
    assert!(claim(&mut bed, true, true));
}
