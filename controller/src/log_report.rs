//! What a broker reports about its logs, so that the controller can elect a leader after a crash.
//!
//! The reports are tagged fields of BrokerRegistration and BrokerHeartbeat. A Kafka controller
//! ignores them, and they never reach the metadata log.

use std::collections::{BTreeMap, BTreeSet};

use bytes::{Buf, BufMut, BytesMut};
use kafka_protocol::messages::broker_registration_request::Feature;
use kafka_protocol::messages::{BrokerHeartbeatRequest, BrokerRegistrationRequest};
use protocol_compat::ids::{LeaderEpoch, Offset, PartitionIndex, TopicId, Uuid};
use protocol_compat::private_tags;

use crate::decide::text;
use crate::image::BrokerRegistration;

/// Marks the registration of a broker that sends reports.
const FEATURE: &str = "kelda.log.reports";
const UNFLUSHED_TAG: i32 = private_tags::UNFLUSHED_TOPICS.number;
const TAG: i32 = private_tags::LOG_REPORTS.number;
const REPORT_BYTES: usize = 45;
const EPOCHS_TAG: i32 = private_tags::LOG_EPOCHS.number;
const EPOCH_BYTES: usize = 24;

/// How far the controller can rely on a reported log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LogState {
    /// The log was closed cleanly, or the replica has been in the ISR since the log was opened.
    Confirmed = 0,
    /// The log was recovered after a crash, and recovery found no damage.
    Recovered = 1,
    /// The log is damaged. The reported end offset is the one that the log should have.
    Damaged = 2,
}

/// One replica of a partition that has no leader.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LogReport {
    /// The partition's leader epoch when the report was made. The report expires with it.
    pub leader_epoch: LeaderEpoch,
    /// The state of the log.
    pub state: LogState,
    /// The leader epoch of the last batch, or -1.
    pub last_epoch: LeaderEpoch,
    /// The log end offset.
    pub end: Offset,
    /// The high watermark that the replica knows.
    pub high_watermark: Offset,
}

/// The reports of one broker.
pub type LogReports = BTreeMap<(TopicId, PartitionIndex), LogReport>;

/// Announces that the broker sends reports, and that every write it acknowledged before the
/// restart was durable, except in the `unflushed` topics.
pub fn announce(request: &mut BrokerRegistrationRequest, unflushed: &[TopicId]) {
    let feature = Feature::default().with_name(text(FEATURE)).with_max_supported_version(1);
    request.features.push(feature);
    let ids = unflushed.iter().flat_map(|id| id.0.into_bytes());
    request.unknown_tagged_fields.insert(UNFLUSHED_TAG, ids.collect());
}

/// The topics passed to [`announce`]; `None` if the broker makes no claim.
pub(crate) fn unflushed_topics(request: &BrokerRegistrationRequest) -> Option<BTreeSet<TopicId>> {
    let (ids, rest) = request.unknown_tagged_fields.get(&UNFLUSHED_TAG)?.as_chunks::<16>();
    rest.is_empty().then(|| ids.iter().map(|id| TopicId(Uuid::from_bytes(*id))).collect())
}

/// Whether a registration comes from a Kelda broker.
#[must_use]
pub fn sends_reports(broker: &BrokerRegistration) -> bool {
    broker.features.contains_key(FEATURE)
}

/// Adds reports to a heartbeat. They replace those of the previous heartbeat.
pub fn attach(request: &mut BrokerHeartbeatRequest, reports: &LogReports) {
    if reports.is_empty() {
        return;
    }
    let mut out = BytesMut::with_capacity(reports.len() * REPORT_BYTES);
    for ((topic, index), report) in reports {
        out.put_u128(topic.0.as_u128());
        out.put_i32(index.0);
        out.put_i32(report.leader_epoch.0);
        out.put_u8(report.state as u8);
        out.put_i32(report.last_epoch.0);
        out.put_i64(report.end.0);
        out.put_i64(report.high_watermark.0);
    }
    request.unknown_tagged_fields.insert(TAG, out.freeze());
}

/// The reports of a heartbeat, without those that this release cannot read.
pub(crate) fn read(request: &BrokerHeartbeatRequest) -> LogReports {
    let Some(field) = request.unknown_tagged_fields.get(&TAG) else { return LogReports::new() };
    let states = [LogState::Confirmed, LogState::Recovered, LogState::Damaged];
    let read = |mut bytes: &[u8]| {
        let key = (TopicId(Uuid::from_u128(bytes.get_u128())), PartitionIndex(bytes.get_i32()));
        let report = LogReport {
            leader_epoch: LeaderEpoch(bytes.get_i32()),
            state: *states.get(usize::from(bytes.get_u8()))?,
            last_epoch: LeaderEpoch(bytes.get_i32()),
            end: Offset(bytes.get_i64()),
            high_watermark: Offset(bytes.get_i64()),
        };
        Some((key, report))
    };
    field.chunks_exact(REPORT_BYTES).filter_map(read).collect()
}

/// The latest leader epoch of each log that is ahead of the broker's metadata.
pub type LogEpochs = BTreeMap<(TopicId, PartitionIndex), LeaderEpoch>;

/// Asks the controller to raise the leader epochs of these partitions above those of the logs.
pub fn attach_epochs(request: &mut BrokerHeartbeatRequest, epochs: &LogEpochs) {
    if epochs.is_empty() {
        return;
    }
    let mut out = BytesMut::with_capacity(epochs.len() * EPOCH_BYTES);
    for ((topic, index), epoch) in epochs {
        out.put_u128(topic.0.as_u128());
        out.put_i32(index.0);
        out.put_i32(epoch.0);
    }
    request.unknown_tagged_fields.insert(EPOCHS_TAG, out.freeze());
}

pub(crate) fn read_epochs(request: &BrokerHeartbeatRequest) -> LogEpochs {
    let field = request.unknown_tagged_fields.get(&EPOCHS_TAG);
    let read = |mut bytes: &[u8]| {
        let key = (TopicId(Uuid::from_u128(bytes.get_u128())), PartitionIndex(bytes.get_i32()));
        (key, LeaderEpoch(bytes.get_i32()))
    };
    field.into_iter().flat_map(|field| field.chunks_exact(EPOCH_BYTES)).map(read).collect()
}
