//! [`Decider`]: a controller without quorum, log and clock. What it decides holds at once. For simulations of clusters.

use std::collections::BTreeMap;

use kafka_protocol::messages::{
    AlterPartitionRequest, AlterPartitionResponse, BrokerHeartbeatRequest, BrokerHeartbeatResponse,
    BrokerRegistrationRequest, BrokerRegistrationResponse, CreateTopicsRequest,
    CreateTopicsResponse, ElectLeadersRequest, ElectLeadersResponse,
};
use protocol_compat::ids::{BrokerId, LeaderEpoch, Offset, Uuid};

use super::sessions::Sessions;
use super::{Context, Decision, Settings, activation, brokers, elections, isr, topics};
use crate::config_defs::BrokerConfigRules;
use crate::image::MetadataImage;
use crate::image::replay::Replay;
use crate::records::MetadataRecord;

/// Decides as the active controller does, and changes an image by it.
#[derive(Debug)]
pub struct Decider {
    pub(crate) replay: Replay,
    pub(crate) sessions: Sessions,
    pub(crate) settings: Settings,
    /// Monotonic milliseconds.
    pub now_ms: u64,
    next_id: u128,
    offset: i64,
}

impl Decider {
    /// The controller of a new cluster, with the newest features and no brokers.
    #[must_use]
    pub fn of_cluster(static_configs: BTreeMap<String, String>, session_timeout_ms: u64) -> Self {
        let mut decider = Self {
            replay: Replay::default(),
            sessions: Sessions::new(session_timeout_ms, &MetadataImage::default(), 0),
            settings: Settings {
                node_id: BrokerId(1),
                cluster_id: "cluster".to_owned(),
                static_configs,
                broker_config_rules: BrokerConfigRules::default(),
            },
            now_ms: 0,
            next_id: 10_000,
            offset: 0,
        };
        decider.commit(&activation::features(&BTreeMap::new()));
        decider
    }

    /// The cluster as it is decided.
    #[must_use]
    pub fn image(&self) -> &MetadataImage {
        self.replay.image()
    }

    pub(crate) fn commit(&mut self, records: &[MetadataRecord]) {
        for record in records {
            self.replay.apply(Offset(self.offset), record).expect("decisions fit");
            self.replay.advance(Offset(self.offset), LeaderEpoch(1), self.offset);
            self.offset += 1;
        }
    }

    /// Decides and commits; gives the records and the answer.
    pub(crate) fn decide<R>(
        &mut self,
        decide: impl FnOnce(&mut Context<'_>, &mut Sessions, u64) -> Decision<R>,
    ) -> Decision<R> {
        let next_id = &mut self.next_id;
        let mut new_id = || {
            *next_id += 1;
            Uuid::from_u128(*next_id)
        };
        let mut context = Context {
            image: self.replay.image(),
            settings: &self.settings,
            next_offset: self.offset,
            new_id: &mut new_id,
            quota: None,
            reported: self.sessions.facts(self.replay.image(), self.now_ms),
            facts: std::cell::OnceCell::new(),
        };
        let decision = decide(&mut context, &mut self.sessions, self.now_ms);
        self.commit(&decision.records);
        decision
    }

    /// CreateTopics.
    pub fn create_topics(&mut self, request: &CreateTopicsRequest) -> CreateTopicsResponse {
        self.decide(|context, _, _| topics::create(context, request)).response
    }

    /// AlterPartition.
    pub fn alter_partition(&mut self, request: &AlterPartitionRequest) -> AlterPartitionResponse {
        self.decide(|context, _, _| isr::alter(context, request)).response
    }

    /// ElectLeaders.
    pub fn elect_leaders(&mut self, request: &ElectLeadersRequest) -> ElectLeadersResponse {
        self.decide(|context, sessions, _| elections::elect(context, &sessions.reports, request))
            .response
    }

    /// BrokerRegistration.
    pub fn register(&mut self, request: &BrokerRegistrationRequest) -> BrokerRegistrationResponse {
        self.decide(|context, sessions, now| brokers::register(context, sessions, now, request))
            .response
    }

    /// BrokerHeartbeat.
    pub fn heartbeat(&mut self, request: &BrokerHeartbeatRequest) -> BrokerHeartbeatResponse {
        let response = self
            .decide(|context, sessions, now| brokers::heartbeat(context, sessions, now, request))
            .response;
        let id = BrokerId(request.broker_id.0);
        self.decide(|context, sessions, now| Decision {
            records: super::recovery::elect(context, &sessions.reports, id, now),
            response,
        })
        .response
    }

    /// Fences all brokers whose sessions have ended.
    pub fn fence_stale(&mut self) {
        let mut has_more = true;
        while has_more {
            let decision = self.decide(|context, sessions, now| {
                let fenced = brokers::fence_stale(context, sessions, now);
                let response = fenced.is_some();
                Decision {
                    records: fenced.map(|(_, records)| records).unwrap_or_default(),
                    response,
                }
            });
            has_more = decision.response;
        }
    }
}
