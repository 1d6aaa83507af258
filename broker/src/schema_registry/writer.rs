//! Commits the records of a decision, and decides again whenever the log has moved.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kafka_protocol::messages::{DescribeGroupsRequest, DescribeGroupsResponse, GroupId};
use kafka_protocol::protocol::Request;
use kelda_client::client::text;
use kelda_client::clock::wall_clock;
use kelda_coordinator::group::{GroupRequest, GroupRequestBody, GroupResponse, RequestContext};
use kelda_schema::{Condition, Response, TOPIC, WRITERS_GROUP, WRITERS_PROTOCOL_TYPE};
use protocol_compat::ErrorCode;
use protocol_compat::batch::{BatchBuilder, BatchOptions, NewRecord};
use tokio::time::{Instant, sleep, timeout_at};

use super::call::{Call, unreadable};
use super::{PARTITION, REQUEST_TIMEOUT, Service, UNAVAILABLE, View};
use crate::coordination::host;
use crate::core::Core;
use crate::kraft::auto_create;
use crate::net::nodes;
use crate::net::peer::check;
use crate::partition::conditional::{self, CONFLICT, RESERVED};
use crate::partition_client::{self, COMMIT_TIMEOUT};
use crate::produce::append_own;
use crate::runtime::audit;

const NOT_PERMITTED: u32 = 42_205;
const TOO_LARGE: u32 = 42_209;
const BACKOFF_MAX: Duration = Duration::from_millis(100);
/// The last version in which an unknown group is not an error.
const DESCRIBE_GROUPS_VERSION: i16 = 5;
const REPLICATION_FACTOR: &str = "offsets.topic.replication.factor";

/// A key, and a value or `None` for a tombstone.
type Record = (Vec<u8>, Option<Vec<u8>>);

/// Why one attempt has not committed its records.
pub(super) enum Failure {
    Create(ErrorCode),
    NotCompacted,
    DescribeWriters(ErrorCode),
    OtherWriter,
    Append(ErrorCode),
}

impl Failure {
    /// The writer retries for as long as the status is 503.
    pub(super) fn response(&self) -> Response {
        let (code, message) = match self {
            Self::Create(ErrorCode::InvalidReplicationFactor) => (
                UNAVAILABLE,
                format!("Creating the topic {TOPIC} needs as many brokers as {REPLICATION_FACTOR}"),
            ),
            Self::Create(code) => {
                (UNAVAILABLE, format!("Creating the topic {TOPIC} failed: {}", code.name()))
            }
            Self::NotCompacted => (
                NOT_PERMITTED,
                format!(
                    "Retention could delete schemas: set cleanup.policy=compact on the topic {TOPIC}"
                ),
            ),
            Self::DescribeWriters(code) => (
                UNAVAILABLE,
                format!(
                    "Checking the group {WRITERS_GROUP} for another registry failed: {}",
                    code.name()
                ),
            ),
            Self::OtherWriter => (
                NOT_PERMITTED,
                format!(
                    "This registry is read-only while the group {WRITERS_GROUP} has members: stop the other registry"
                ),
            ),
            Self::Append(ErrorCode::MessageTooLarge | ErrorCode::RecordListTooLarge) => {
                (TOO_LARGE, format!("The change exceeds max.message.bytes of the topic {TOPIC}"))
            }
            Self::Append(ErrorCode::InvalidRecord) => (
                NOT_PERMITTED,
                format!(
                    "This registry is read-only until the leader of {TOPIC} runs Kelda 0.3 or later"
                ),
            ),
            Self::Append(CONFLICT | RESERVED) => {
                (UNAVAILABLE, format!("Other writes to the topic {TOPIC} are in progress"))
            }
            Self::Append(ErrorCode::NotEnoughReplicas) => (
                UNAVAILABLE,
                format!("The topic {TOPIC} has fewer in-sync replicas than min.insync.replicas"),
            ),
            Self::Append(ErrorCode::KafkaStorageError) => (
                UNAVAILABLE,
                format!("The disk of the leader of {TOPIC} is nearly full or has failed"),
            ),
            Self::Append(code) => (
                UNAVAILABLE,
                format!(
                    "Writing to the topic {TOPIC} failed, and may still complete: {}",
                    code.name()
                ),
            ),
        };
        Response::error(code, &message)
    }

    pub(super) fn is_conflict(&self) -> bool {
        matches!(self, Self::Append(CONFLICT))
    }

    /// Whether the batch may be in the log.
    fn is_uncertain(&self) -> bool {
        matches!(self, Self::Append(code) if ![CONFLICT, RESERVED, ErrorCode::NotEnoughReplicas].contains(code))
    }
}

impl Call {
    /// Commits `decision`, which was made against `view`, or a later decision of the same request.
    pub(super) async fn write(
        self: &Arc<Self>,
        mut view: Arc<View>,
        mut decision: Response,
    ) -> Result<Response, Response> {
        let (registry, deadline) = (&self.service.registry, Instant::now() + REQUEST_TIMEOUT);
        let turn = timeout_at(deadline, registry.writing.lock()).await;
        let _turn = turn.map_err(|_| Failure::Append(CONFLICT).response())?;
        let audited = audit::Change::new(self.origin().sender(), vec![decision.change.clone()]);
        let (mut conflicts, mut backoff, mut is_uncertain) = (0, Duration::from_millis(1), false);
        loop {
            let current = registry
                .current_view(deadline.saturating_duration_since(Instant::now()).max(BACKOFF_MAX));
            let current = current.await.map_err(unreadable)?;
            if !Arc::ptr_eq(&current, &view) {
                view = current;
                let next = self.decide(&view, true).await?;
                match (next.records.is_empty(), is_uncertain) {
                    (_, true) if decision.is_completed_by(&next) => break,
                    (true, true) => return Ok(next),
                    (true, false) => {
                        audited.finish_with(Vec::new());
                        return Ok(next);
                    }
                    (false, _) => decision = next,
                }
            }
            let Err(failure) = self.service.attempt(&view, &decision.records, conflicts).await
            else {
                break;
            };
            let response = failure.response();
            if response.status != 503 && !is_uncertain {
                audited.finish([ErrorCode::PolicyViolation.code()].into());
                return Err(response);
            }
            if response.status != 503 || Instant::now() + backoff >= deadline {
                return Err(response);
            }
            is_uncertain |= failure.is_uncertain();
            conflicts += u32::from(failure.is_conflict());
            sleep(backoff).await;
            backoff = BACKOFF_MAX.min(backoff * 3 / 2);
        }
        audited.finish_with(vec![decision.change.take()]);
        // Lookups by id do not wait for the reader, and must not return what this request deleted.
        drop(registry.current_view(Duration::from_secs(1)).await);
        Ok(decision)
    }
}

impl Service {
    pub(super) async fn attempt(
        &self,
        view: &View,
        records: &[Record],
        conflicts: u32,
    ) -> Result<(), Failure> {
        if self.on_core(has_other_writer).await.map_err(Failure::DescribeWriters)? {
            return Err(Failure::OtherWriter);
        }
        let Some((_, epoch)) = view.source.topic else {
            let created = self.on_core(auto_create::create_schemas_topic).await;
            return Err(Failure::Create(created.err().unwrap_or(ErrorCode::LeaderNotAvailable)));
        };
        let image = self.shared.controller.image();
        let policy = image.configs().of_topic(TOPIC).and_then(|it| it.get("cleanup.policy"));
        if policy.is_none_or(|policy| policy.trim() != "compact") {
            return Err(Failure::NotCompacted);
        }
        let condition = Condition::new(view.position.offset.0, conflicts);
        let batch = build(records).and_then(|batch| conditional::mark(&batch, condition, epoch));
        let batch = batch.map_err(Failure::Append)?;
        let append = |core| async move {
            partition_client::append(&core, PARTITION, batch, append_own, COMMIT_TIMEOUT).await
        };
        self.on_core(append).await.map(drop).map_err(Failure::Append)
    }
}

fn build(records: &[Record]) -> Result<Bytes, ErrorCode> {
    let (mut batch, timestamp) = (BatchBuilder::new(BatchOptions::default()), wall_clock());
    for (key, value) in records {
        let record = NewRecord {
            timestamp,
            key: Some(key),
            value: value.as_deref(),
            ..NewRecord::default()
        };
        batch.push(record).map_err(|error| error.code)?;
    }
    batch.build().map_err(|error| error.code)
}

/// Another registry does not know conditional appends, and could issue the same ids.
async fn has_other_writer(core: Rc<Core>) -> Result<bool, ErrorCode> {
    if host::shard_of(&core, WRITERS_GROUP).is_none() {
        return Ok(false);
    }
    let coordinator = host::coordinator(&core.image(), WRITERS_GROUP);
    let coordinator = coordinator.ok_or(ErrorCode::CoordinatorNotAvailable)?;
    let described = if coordinator == core.shared.node_id() {
        let context = RequestContext {
            api_version: DESCRIBE_GROUPS_VERSION,
            client_id: "".into(),
            client_host: "".into(),
        };
        let body = GroupRequestBody::DescribeGroups(vec![WRITERS_GROUP.into()]);
        match host::ask(&core, WRITERS_GROUP, GroupRequest { context, body }).await {
            GroupResponse::DescribeGroups(mut groups) => groups
                .pop()
                .map(|it| (it.error.code(), it.members.len(), it.protocol_type.to_string())),
            _ => None,
        }
    } else {
        let request =
            DescribeGroupsRequest::default().with_groups(vec![GroupId(text(WRITERS_GROUP))]);
        let api = (DescribeGroupsRequest::KEY, DESCRIBE_GROUPS_VERSION);
        let response: Option<DescribeGroupsResponse> =
            nodes::ask(&core, coordinator, api, &request).await;
        response
            .and_then(|mut it| it.groups.pop())
            .map(|it| (it.error_code, it.members.len(), it.protocol_type.to_string()))
    };
    let (code, members, protocol_type) = described.ok_or(ErrorCode::NetworkException)?;
    check(code).map(|()| members > 0 && protocol_type == WRITERS_PROTOCOL_TYPE)
}
