//! Small verbs for tests of decisions: an image that decisions change, as the controller would.

use std::collections::BTreeMap;

use kafka_protocol::messages::broker_registration_request::Feature;
use kafka_protocol::messages::create_topics_request::{CreatableReplicaAssignment, CreatableTopic};
use kafka_protocol::messages::{BrokerRegistrationRequest, CreateTopicsRequest, TopicName};
use protocol_compat::ids::{BrokerEpoch, BrokerId, DirectoryId, PartitionIndex, Uuid};

use super::brokers::AFTER_HEARTBEAT;
use super::decider::Decider;
use super::partitions::{BrokerEvent, broker_changes};
use super::sessions::broker_features;
use super::{Decision, elections, text, topics};
use crate::facts::{Fact, Facts};
use crate::image::{BrokerRegistration, PartitionImage};
use crate::records::MetadataRecord;
use crate::records::metadata::{
    BrokerRegistrationChangeRecord, PartitionChangeRecord, RegisterBrokerRecord,
};

/// A registered, unfenced broker with one directory.
pub(crate) fn broker(id: i32) -> BrokerRegistration {
    BrokerRegistration {
        id: BrokerId(id),
        epoch: BrokerEpoch(0),
        incarnation_id: Uuid::from_u128(1_000),
        endpoints: Vec::new(),
        features: BTreeMap::new(),
        rack: None,
        fenced: false,
        in_controlled_shutdown: false,
        is_migrating_zk_broker: false,
        log_dirs: vec![directory(id)],
        cordoned_log_dirs: None,
    }
}

/// The one directory of a broker.
pub(crate) fn directory(id: i32) -> DirectoryId {
    DirectoryId(Uuid::from_u128(1_000 + u128::from(id.unsigned_abs())))
}

/// The registration request of a broker that did not stop cleanly.
pub(crate) fn registration(id: i32, incarnation: u128) -> BrokerRegistrationRequest {
    let features = broker_features().map(|(name, min, max)| {
        Feature::default()
            .with_name(text(name))
            .with_min_supported_version(min)
            .with_max_supported_version(max)
    });
    BrokerRegistrationRequest::default()
        .with_broker_id(kafka_protocol::messages::BrokerId(id))
        .with_cluster_id(text("cluster"))
        .with_incarnation_id(Uuid::from_u128(incarnation))
        .with_features(features.collect())
        .with_log_dirs(vec![directory(id).0])
        .with_previous_broker_epoch(-1)
}

/// A cluster under decisions.
pub(crate) type Bed = Decider;

impl Decider {
    /// A cluster of 4.4 without brokers; sessions last 100 ms.
    pub(crate) fn new() -> Self {
        Self::of_cluster(BTreeMap::new(), 100)
    }

    /// Registers brokers, unfenced, with a directory each.
    pub(crate) fn brokers(&mut self, ids: &[i32]) {
        for &id in ids {
            self.commit(&[MetadataRecord::RegisterBroker(RegisterBrokerRecord {
                broker_id: id,
                fenced: false,
                log_dirs: vec![directory(id).0],
                ..RegisterBrokerRecord::default()
            })]);
        }
    }

    /// Makes a topic whose partitions have these replicas; the first of each leads.
    pub(crate) fn assigned(&mut self, name: &str, partitions: &[&[i32]]) {
        let assignments = (0..).zip(partitions).map(|(index, ids)| {
            let ids = ids.iter().copied().map(kafka_protocol::messages::BrokerId);
            CreatableReplicaAssignment::default()
                .with_partition_index(index)
                .with_broker_ids(ids.collect())
        });
        let topic = CreatableTopic::default()
            .with_name(TopicName(text(name)))
            .with_num_partitions(-1)
            .with_replication_factor(-1)
            .with_assignments(assignments.collect());
        let request = CreateTopicsRequest::default().with_topics(vec![topic]);
        let made = self.decide(|context, _, _| topics::create(context, &request));
        assert_eq!(made.response.topics[0].error_code, 0, "{:?}", made.response);
    }

    /// A partition of a topic.
    pub(crate) fn partition(&self, topic: &str, index: i32) -> PartitionImage {
        let topic = self.image().topics().by_name(topic).expect("a topic");
        topic.partition(PartitionIndex(index)).expect("a partition").as_ref().clone()
    }

    /// Changes a partition as AlterPartition would.
    pub(crate) fn set_isr(&mut self, topic: &str, index: i32, isr: &[i32]) {
        let id = self.image().topics().by_name(topic).expect("a topic").id();
        self.commit(&[MetadataRecord::PartitionChange(PartitionChangeRecord {
            partition_id: index,
            topic_id: id.0,
            isr: Some(isr.to_vec()),
            ..PartitionChangeRecord::default()
        })]);
    }

    /// Runs what follows a heartbeat of each broker, and then the periodic balancing of leaders.
    pub(crate) fn heal(&mut self, now_ms: u64) {
        let ids = Vec::from_iter(self.image().brokers().map(|it| it.id));
        for (id, step) in ids.into_iter().flat_map(|id| AFTER_HEARTBEAT.map(|it| (id, it))) {
            self.decide(|context, sessions, _| Decision {
                records: step(context, sessions, id, now_ms),
                response: (),
            });
        }
        self.decide(|context, _, _| Decision {
            records: elections::balance(context),
            response: (),
        });
    }

    /// Replaces the facts of a broker's last heartbeat.
    pub(crate) fn report(&mut self, id: i32, facts: impl IntoIterator<Item = Fact>, now_ms: u64) {
        self.decide(|context, sessions, _| {
            sessions.hear(context.image.broker(BrokerId(id)).expect("registered"), 0);
            sessions.report(BrokerId(id), Facts(facts.into_iter().collect()), now_ms);
            Decision::answer(())
        });
    }

    /// A broker wants to stop.
    pub(crate) fn set_stopping(&mut self, id: i32) {
        let epoch = self.image().broker(BrokerId(id)).expect("registered").epoch.0;
        self.commit(&[MetadataRecord::BrokerRegistrationChange(BrokerRegistrationChangeRecord {
            broker_id: id,
            broker_epoch: epoch,
            in_controlled_shutdown: 1,
            ..BrokerRegistrationChangeRecord::default()
        })]);
    }

    /// A broker's session ends, or begins again.
    pub(crate) fn set_fenced(&mut self, id: i32, fenced: bool) {
        self.decide(|context, _, _| {
            let change = BrokerRegistrationChangeRecord {
                broker_id: id,
                broker_epoch: context.image.broker(BrokerId(id)).expect("registered").epoch.0,
                fenced: if fenced { 1 } else { -1 },
                ..BrokerRegistrationChangeRecord::default()
            };
            let mut records = vec![MetadataRecord::BrokerRegistrationChange(change)];
            let event = if fenced { BrokerEvent::Leaves } else { BrokerEvent::Returns };
            broker_changes(context, event(BrokerId(id)), &mut records);
            Decision { records, response: () }
        });
    }
}
