//! The requests of the console's actions, which only a connection with [`Power::Change`] serves.

use std::collections::BTreeSet;

use ::controller::acl::{AclOperation, ResourceType};
use bytes::Bytes;
use kafka_protocol::messages as m;
use kafka_protocol::messages::produce_response::{PartitionProduceResponse, TopicProduceResponse};
use kafka_protocol::protocol::Decodable;
use protocol_compat::ErrorCode;
use protocol_compat::api_table::{Api, Route};
use protocol_compat::ids::{Offset, PartitionIndex};
use protocol_compat::{codec, system_topics};
use serde_json::{Value, json};

use super::RelayCall;
use crate::api::gate::{Body, Call};
use crate::api::handlers::handler;
use crate::api::{groups, offsets};
use crate::authorization::changes;
use crate::kraft::envelope;
use crate::net::connection::CloseReason;
use crate::partition_client::{self, COMMIT_TIMEOUT};
use crate::produce::append_own;
use crate::runtime::audit;

/// What the requests of a connection may do.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Power {
    Read,
    Change,
}

/// The last version that names topics.
pub(super) const PRODUCE_MAX: i16 = 12;
pub(super) const OFFSET_COMMIT_MAX: i16 = 9;
/// The last version whose response can be decoded.
pub(super) const DELETE_GROUPS_MAX: i16 = 2;

impl RelayCall<'_> {
    pub(super) async fn act(&self, body: Bytes) -> Result<Bytes, CloseReason> {
        let spec = self.request.spec;
        match spec.api {
            Api::Produce if self.version() <= PRODUCE_MAX => return self.produce(body).await,
            Api::OffsetCommit if self.version() <= OFFSET_COMMIT_MAX => {
                return self.commit(body).await;
            }
            Api::DeleteGroups if self.version() <= DELETE_GROUPS_MAX => {
                return self.delete_groups(body).await;
            }
            _ => {}
        }
        let handle = handler(spec.api).action.ok_or_else(|| self.not_allowed())?;
        let handling = handle(self, Body::new(body));
        if spec.route != Route::Forwarded {
            return handling.await;
        }
        // Only the configs of a broker must go to that broker, which then forwards them as this node.
        if self.relay.remote.is_some() && spec.api != Api::IncrementalAlterConfigs {
            return Err(self.not_allowed());
        }
        let acls = self.core.shared.authorizer.as_ref().map(|_| self.core.acls.borrow().version());
        envelope::on_behalf_of(&self.request, spec.wire.key, acls, handling).await
    }

    /// On a listener, records and commits are too frequent for the audit log.
    fn audit(&self, items: impl Iterator<Item = Value>) -> Option<audit::Change> {
        audit::is_enabled().then(|| audit::Change::new(self.origin().sender(), items.collect()))
    }

    async fn commit(&self, body: Bytes) -> Result<Bytes, CloseReason> {
        let request: m::OffsetCommitRequest = self.request.decode(body.clone())?;
        let group = request.group_id.as_str();
        let change = self.audit(request.topics.iter().flat_map(|topic| {
            topic.partitions.iter().map(move |it| {
                let (topic, partition, offset) =
                    (topic.name.as_str(), it.partition_index, it.committed_offset);
                json!({"group": group, "topic": topic, "partition": partition, "offset": offset})
            })
        }));
        let handle =
            async |request| Ok(offsets::submit_commit(self.core, &self.context(), request).await);
        let response = self.response_to(Body::new(body), handle).await?;
        change.into_iter().for_each(|change| changes::finish(change, &response));
        self.request.encode(&response)
    }

    async fn delete_groups(&self, body: Bytes) -> Result<Bytes, CloseReason> {
        let handle = async |request: m::DeleteGroupsRequest| {
            if self.relay.remote.is_none() {
                return Ok(groups::delete_groups(self.core, &self.context(), request).await);
            }
            Ok(codec::DeleteGroupsResponse {
                response: self.forward(&request).await?,
                ..Default::default()
            })
        };
        self.request
            .encode(&Body::new(body).serve(self, |body| self.request.decode(body), handle).await?)
    }

    /// Commits one batch, wherever its leader is.
    async fn produce(&self, mut body: Bytes) -> Result<Bytes, CloseReason> {
        // The listeners' codec leaves Produce to the hot path.
        let request = m::ProduceRequest::decode(&mut body, self.version())
            .map_err(|error| CloseReason::BadRequest(error.to_string()))?;
        let [topic] = &request.topic_data[..] else { return Err(self.not_allowed()) };
        let [data] = &topic.partition_data[..] else { return Err(self.not_allowed()) };
        let item = json!({"topic": topic.name.as_str(), "partition": data.index});
        let change = self.audit([item].into_iter());
        let batch = data.records.clone().unwrap_or_default();
        let result = self.append((&topic.name, PartitionIndex(data.index)), batch).await;
        let code = result.err().unwrap_or(ErrorCode::None).code();
        change.into_iter().for_each(|change| change.finish(BTreeSet::from([code])));
        let partition = PartitionProduceResponse::default()
            .with_index(data.index)
            .with_error_code(code)
            .with_base_offset(result.map_or(-1, |offset| offset.0));
        let topic = TopicProduceResponse::default().with_name(topic.name.clone());
        let topics = vec![topic.with_partition_responses(vec![partition])];
        self.request.encode(&m::ProduceResponse::default().with_responses(topics))
    }

    async fn append(&self, to: (&str, PartitionIndex), batch: Bytes) -> Result<Offset, ErrorCode> {
        if self
            .caller()
            .is_some_and(|it| !it.allows(AclOperation::Write, ResourceType::Topic, to.0))
        {
            return Err(ErrorCode::TopicAuthorizationFailed);
        }
        let rules = system_topics::rules(to.0);
        if !rules.produce.permits(None, || self.core.config().runs_owner_of(rules)) {
            return Err(ErrorCode::InvalidTopicException);
        }
        partition_client::append(self.core, to, batch, append_own, COMMIT_TIMEOUT).await
    }
}
