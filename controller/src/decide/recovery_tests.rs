//! Elections after every replica of a partition crashed.

use kafka_protocol::messages::assign_replicas_to_dirs_request as assign;
use kafka_protocol::messages::{
    self, AssignReplicasToDirsRequest, BrokerHeartbeatRequest, BrokerRegistrationRequest,
    ElectLeadersRequest,
};
use protocol_compat::ErrorCode;
use protocol_compat::ids::DirectoryId;

use super::*;
use crate::decide::testkit::{Bed, directory, registration};
use crate::decide::{brokers, directories};
use crate::image::topics::{DIRECTORY_LOST, DIRECTORY_WITHDRAWN, LeaderRecoveryState};
use crate::log_report::LogState::{Confirmed, Damaged, Recovered};
use crate::log_report::{announce, attach};

/// Three brokers in the ISR of one partition, with `min.insync.replicas=1`.
struct Cluster(Bed);

fn announced(id: i32, incarnation: u128, unflushed: &[TopicId]) -> BrokerRegistrationRequest {
    let mut request = registration(id, incarnation);
    announce(&mut request, unflushed);
    request
}

impl Cluster {
    fn running() -> Self {
        let mut cluster = Self(Bed::new());
        for id in 1..=3 {
            cluster.0.register(&announced(id, 1, &[]));
            cluster.heartbeat(id, &LogReports::new());
        }
        cluster.0.assigned("t", &[&[1, 2, 3]]);
        cluster
    }

    fn crashed(isr: &[i32]) -> Self {
        let mut cluster = Self::running();
        cluster.0.set_isr("t", 0, isr);
        cluster.0.now_ms += 1_000;
        cluster.0.fence_stale();
        cluster
    }

    fn topic(&self) -> TopicId {
        self.0.image().topics().by_name("t").expect("the topic").id()
    }

    fn epoch(&self, id: i32) -> i64 {
        self.0.image().broker(BrokerId(id)).expect("registered").epoch.0
    }

    fn partition(&self) -> PartitionImage {
        self.0.partition("t", 0)
    }

    fn restart(&mut self, ids: &[i32], unflushed: &[TopicId]) {
        for id in ids {
            assert_eq!(self.0.register(&announced(*id, 2, unflushed)).error_code, 0);
        }
    }

    fn heartbeat(&mut self, id: i32, reports: &LogReports) {
        let mut request = BrokerHeartbeatRequest::default()
            .with_broker_id(messages::BrokerId(id))
            .with_broker_epoch(self.epoch(id))
            .with_current_metadata_offset(self.0.image().offset().0);
        attach(&mut request, reports);
        assert!(!self.0.heartbeat(&request).is_fenced);
    }

    /// Reports last epoch, end offset and high watermark. Returns the leader.
    fn report(&mut self, id: i32, state: LogState, log: (i32, i64, i64)) -> Option<i32> {
        let report = LogReport {
            leader_epoch: self.partition().leader_epoch,
            state,
            last_epoch: LeaderEpoch(log.0),
            end: Offset(log.1),
            high_watermark: Offset(log.2),
        };
        self.heartbeat(id, &[((self.topic(), PartitionIndex(0)), report)].into());
        self.partition().leader.map(|leader| leader.0)
    }

    fn assign(&mut self, id: i32, to: DirectoryId) {
        let topic = assign::TopicData::default()
            .with_topic_id(self.topic().0)
            .with_partitions(vec![assign::PartitionData::default()]);
        let to = assign::DirectoryData::default().with_id(to.0).with_topics(vec![topic]);
        let request = AssignReplicasToDirsRequest::default()
            .with_broker_id(messages::BrokerId(id))
            .with_broker_epoch(self.epoch(id))
            .with_directories(vec![to]);
        self.0.decide(|context, _, _| directories::assign(context, &request));
    }

    fn port_closed(&mut self, id: i32) {
        let epoch = self.epoch(id);
        self.0.decide(|context, sessions, now| {
            brokers::fence_gone(context, sessions, now, BrokerId(id), epoch)
        });
        self.0.fence_stale();
    }
}

#[test]
fn any_two_durable_replicas_elect_the_more_complete_log() {
    for (short, long) in [(1, 2), (2, 1), (1, 3), (3, 1), (2, 3), (3, 2)] {
        let mut cluster = Cluster::crashed(&[1, 2, 3]);
        cluster.restart(&[short, long], &[]);
        assert_eq!(cluster.report(short, Recovered, (0, 10, 0)), None);
        assert_eq!(cluster.report(long, Recovered, (0, 100, 0)), Some(long));
        assert_eq!(cluster.partition().leader_recovery_state, LeaderRecoveryState::Recovered);
    }
}

#[test]
fn a_single_recovered_log_waits_and_a_confirmed_one_does_not() {
    let mut cluster = Cluster::crashed(&[1, 2, 3]);
    cluster.restart(&[2], &[]);
    assert_eq!(cluster.report(2, Recovered, (0, 10, 0)), None);
    cluster.0.now_ms += GRACE_MS;
    assert_eq!(cluster.report(2, Recovered, (0, 10, 0)), Some(2));
    assert_eq!(Cluster::crashed(&[1, 2, 3]).report(3, Confirmed, (0, 10, 0)), Some(3));
}

#[test]
fn unflushed_logs_wait_for_the_whole_last_isr_and_compare_epochs_first() {
    let mut cluster = Cluster::crashed(&[1, 2, 3]);
    cluster.restart(&[1, 2, 3], &[cluster.topic()]);
    cluster.report(1, Recovered, (0, 90, 0));
    cluster.report(2, Recovered, (1, 60, 0));
    cluster.0.now_ms += GRACE_MS;
    assert_eq!(cluster.report(2, Recovered, (1, 60, 0)), None);
    assert_eq!(cluster.report(3, Recovered, (1, 50, 0)), Some(2));
    assert_eq!(cluster.partition().leader_recovery_state, LeaderRecoveryState::Recovering);
}

#[test]
fn a_replica_outside_the_isr_replaces_a_damaged_one_only_if_it_committed_as_much() {
    for (high_watermark, leader) in [(99, None), (100, Some(3))] {
        let mut cluster = Cluster::crashed(&[1]);
        cluster.restart(&[1, 2, 3], &[]);
        cluster.assign(1, DIRECTORY_LOST);
        assert_eq!(cluster.partition().elr, []);
        cluster.report(1, Damaged, (-1, 100, 0));
        cluster.report(2, Recovered, (0, 50, 0));
        assert_eq!(cluster.report(3, Recovered, (0, 150, high_watermark)), leader);
        let unclean = ElectLeadersRequest::default().with_election_type(1);
        cluster.0.elect_leaders(&unclean.with_topic_partitions(None));
        assert_eq!(cluster.partition().leader, Some(BrokerId(3)));
    }
}

#[test]
fn an_eligible_log_below_a_known_high_watermark_loses() {
    let mut cluster = Cluster::crashed(&[1]);
    cluster.restart(&[1, 2], &[]);
    assert_eq!(cluster.report(2, Recovered, (0, 80, 80)), None);
    assert_eq!(cluster.report(1, Recovered, (0, 10, 10)), Some(2));
}

#[test]
fn a_directory_restored_from_a_backup_is_not_eligible() {
    let mut cluster = Cluster::crashed(&[1, 2, 3]);
    cluster.0.register(&announced(1, 2, &[]).with_previous_broker_epoch(cluster.epoch(1) - 1));
    assert_eq!(cluster.partition().elr, [2, 3].map(BrokerId));
}

#[test]
fn brokers_that_die_together_all_stay_eligible() {
    let mut cluster = Cluster::running();
    (1..=3).for_each(|id| cluster.0.sessions.cut(BrokerId(id)));
    cluster.port_closed(1);
    let early = cluster.0.register(&announced(2, 2, &[]));
    assert_eq!(early.error_code, ErrorCode::BrokerNotAvailable.code());
    cluster.0.now_ms += 100;
    cluster.0.fence_stale();
    cluster.restart(&[2], &[]);
    assert_eq!(cluster.partition().elr, [1, 2, 3].map(BrokerId));
}

#[test]
fn fencing_waits_only_while_another_broker_is_silent() {
    let mut cluster = Cluster::running();
    (1..=2).for_each(|id| cluster.0.sessions.cut(BrokerId(id)));
    cluster.port_closed(1);
    assert_eq!(cluster.partition().leader, Some(BrokerId(1)));
    cluster.heartbeat(2, &LogReports::new());
    cluster.0.fence_stale();
    assert_eq!(cluster.partition().isr, [2, 3].map(BrokerId));
}

#[test]
fn a_last_leader_that_may_have_lost_records_waits_for_every_replica() {
    let mut cluster = Cluster::crashed(&[1]);
    cluster.restart(&[1, 2, 3], &[cluster.topic()]);
    assert_eq!(cluster.report(1, Recovered, (0, 10, 10)), None);
    assert_eq!(cluster.report(2, Recovered, (0, 50, 10)), None);
    assert_eq!(cluster.report(3, Recovered, (0, 100, 10)), Some(3));
}

#[test]
fn a_withdrawn_replica_stays_eligible() {
    let mut cluster = Cluster::crashed(&[1, 2]);
    cluster.assign(2, DIRECTORY_WITHDRAWN);
    assert_eq!(cluster.report(2, Confirmed, (0, 10, 10)), None);
    cluster.assign(2, directory(2));
    assert_eq!(cluster.report(2, Confirmed, (0, 10, 10)), Some(2));
}
