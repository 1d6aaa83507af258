//! Decisions: read the image, give records and an answer. Nothing here changes state or does IO.
//!
//! Error codes and texts are those of Apache Kafka 4.4.0's controller (observed where the source left doubt).

pub mod acls;
pub mod activation;
pub(crate) mod brokers;
pub(crate) mod configs;
#[cfg(test)]
mod copies_tests;
pub mod decider;
pub(crate) mod demotions;
pub(crate) mod directories;
pub(crate) mod elections;
mod eligibility;
pub(crate) mod epochs;
pub(crate) mod features;
pub(crate) mod growth;
pub(crate) mod isr;
mod mirrors;
pub mod names;
pub(crate) mod partition_change;
pub(crate) mod partitions;
pub mod placement;
pub(crate) mod producer_ids;
pub(crate) mod quorum;
pub mod quotas;
pub mod reassignments;
pub(crate) mod recovery;
pub mod scram;
pub(crate) mod sessions;
pub mod stored_min_isr;
pub(crate) mod succession;
#[cfg(test)]
pub(crate) mod testkit;
pub mod tokens;
pub(crate) mod topics;

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::sync::Arc;

use crate::facts::{Cause, Facts};
use crate::records::metadata::MetadataRecord;
use kafka_protocol::protocol::StrBytes;
use protocol_compat::ErrorCode;
use protocol_compat::ids::{BrokerId, DirectoryId, Uuid};

use crate::config_defs::{BrokerConfigRules, Source};
use crate::copies::{MIN_ISR, MinIsr};
use crate::error::RequestError;
use crate::image::topics::{DIRECTORY_MIGRATING, DIRECTORY_UNASSIGNED};
use crate::image::{ConfigResource, MetadataImage};
use crate::stated::Files;

/// The feature that keeps former ISR members eligible (KIP-966).
const ELR_FEATURE: &str = "eligible.leader.replicas.version";

const UNCLEAN_ELECTION: &str = "unclean.leader.election.enable";

/// What does not change while the process runs.
#[derive(Clone)]
pub(crate) struct Settings {
    pub(crate) node_id: BrokerId,
    pub(crate) cluster_id: String,
    /// `server.properties`: defaults of topics.
    pub(crate) static_configs: BTreeMap<String, String>,
    pub(crate) broker_config_rules: BrokerConfigRules,
}

/// Omits the configs, which include passwords.
impl std::fmt::Debug for Settings {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Settings").field("node_id", &self.node_id).finish_non_exhaustive()
    }
}

impl Settings {
    /// A value of `server.properties`, unless it is absent or empty.
    pub(crate) fn text(&self, name: &str) -> Option<&str> {
        self.static_configs.get(name).map(|text| text.trim()).filter(|text| !text.is_empty())
    }

    pub(crate) fn has_authorizer(&self) -> bool {
        self.text("authorizer.class.name").is_some()
    }

    /// A number of `server.properties`, or its default.
    pub(crate) fn number<T: std::str::FromStr>(&self, name: &str, default: T) -> T {
        self.static_configs.get(name).and_then(|text| text.trim().parse().ok()).unwrap_or(default)
    }

    /// A switch of `server.properties`, or its default.
    pub(crate) fn switch(&self, name: &str, default: bool) -> bool {
        match self.static_configs.get(name) {
            Some(text) => text.trim().eq_ignore_ascii_case("true"),
            None => default,
        }
    }
}

/// Asks whether a client may create or delete so many partitions now; `None` lets it.
pub type PartitionQuota = Option<Arc<dyn Fn(usize) -> bool + Send + Sync>>;

/// What a decision reads.
pub(crate) struct Context<'a> {
    pub(crate) image: &'a MetadataImage,
    pub(crate) settings: &'a Settings,
    /// Offset that the first record of the decision gets.
    pub(crate) next_offset: i64,
    /// Makes random ids.
    pub(crate) new_id: &'a mut dyn FnMut() -> Uuid,
    /// Of the client that asks.
    pub(crate) quota: PartitionQuota,
    /// The facts of the sessions and heartbeats.
    pub(crate) reported: Facts,
    /// Those and the facts of the metadata, once a decision needs them.
    pub(crate) facts: OnceCell<Facts>,
}

impl Context<'_> {
    /// Only a failover avoids a broker that has just started. Otherwise the assignment's order holds.
    pub(crate) fn facts(&self) -> &Facts {
        let lasting = self.reported.0.iter().filter(|it| it.1 != Cause::Reconnecting);
        self.facts.get_or_init(|| Facts(lasting.copied().collect()).with_metadata(self.image))
    }

    /// Counts partitions that are created or deleted.
    fn charge_partitions(&self, count: usize) -> Result<(), RequestError> {
        if self.quota.as_ref().is_none_or(|quota| quota(count)) {
            return Ok(());
        }
        Err(RequestError::new(ErrorCode::ThrottlingQuotaExceeded, ""))
    }

    fn elr_enabled(&self) -> bool {
        self.image.features().level(ELR_FEATURE) > 0
    }

    /// The overrides of a topic, then of this broker, of all brokers, `server.properties`, the default.
    fn topic_config(&self, topic: &str, name: &str) -> Option<String> {
        self.sourced_topic_config(topic, name)?.0
    }

    fn sourced_topic_config(&self, topic: &str, name: &str) -> Option<(Option<String>, Source)> {
        let def = crate::config_defs::find(crate::config_defs::TOPIC, name)?;
        if let Some(value) = self.image.configs().get(&ConfigResource::topic(topic), name) {
            return Some((Some(value.to_string()), Source::Topic));
        }
        let node = ConfigResource::broker(self.settings.node_id);
        Some(crate::config_defs::effective_topic_config(
            def,
            &BTreeMap::new(),
            self.image.configs(),
            &node,
            &self.settings.static_configs,
        ))
    }

    fn min_isr(&self, topic: &str) -> MinIsr {
        let stated = self.sourced_topic_config(topic, MIN_ISR).filter(|it| it.1 != Source::Default);
        MinIsr(stated.and_then(|(text, _)| text?.trim().parse().ok()))
    }

    fn files(&self) -> Files<'_> {
        Files::new(self.image, &self.settings.static_configs)
    }

    fn unclean_election(&self, topic: &str) -> bool {
        self.topic_config(topic, UNCLEAN_ELECTION)
            .is_some_and(|text| text.trim().eq_ignore_ascii_case("true"))
    }

    /// Whether partitions may be led there.
    fn is_active(&self, id: BrokerId) -> bool {
        self.image.broker(id).is_some_and(crate::image::BrokerRegistration::is_active)
    }

    /// The directory of a new replica: known only where the broker has just one.
    fn default_directory(&self, id: BrokerId) -> DirectoryId {
        match self.image.broker(id).map(|broker| broker.log_dirs.as_slice()) {
            None | Some([]) => DIRECTORY_MIGRATING,
            Some([only]) => *only,
            Some(_) => DIRECTORY_UNASSIGNED,
        }
    }
}

/// Records to append as one atomic batch, and the answer to give once they are durable.
#[derive(Clone, Debug)]
pub(crate) struct Decision<R> {
    pub(crate) records: Vec<MetadataRecord>,
    pub(crate) response: R,
}

impl<R> Decision<R> {
    /// An answer that changes nothing.
    pub(crate) fn answer(response: R) -> Self {
        Self { records: Vec::new(), response }
    }
}

/// Kafka's text form for the wire. An error message that quotes a client's text is truncated to
/// the longest string that the protocol allows.
pub(crate) fn text(text: impl Into<String>) -> StrBytes {
    let mut text = text.into();
    text.truncate(text.floor_char_boundary(i16::MAX as usize));
    StrBytes::from_string(text)
}

/// Kafka's own text of UNKNOWN_TOPIC_OR_PARTITION.
pub(crate) const UNKNOWN_TOPIC_TEXT: &str = "This server does not host this topic-partition.";
/// Kafka's own text of UNKNOWN_TOPIC_ID.
pub(crate) const UNKNOWN_TOPIC_ID_TEXT: &str = "This server does not host this topic ID.";
