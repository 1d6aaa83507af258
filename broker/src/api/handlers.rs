//! The handler of each row of the API table.

use std::pin::Pin;

use ::controller::decide::{quotas, reassignments};
use bytes::Bytes;
use futures_util::FutureExt;
use kafka_protocol::messages as m;
use protocol_compat::access::{Access, Operation};
use protocol_compat::api_table::{APIS, Api, ApiSpec, ListenerKind};
use protocol_compat::codec;
use protocol_compat::codec::offsets::OffsetCommitRequest;

use super::controller::{self, ControllerCall, Reply, decide};
use super::gate::{Body, Call};
use super::relay::RelayCall;
use super::route::BrokerCall;
use super::{acls, delegation_tokens, scram_credentials};
use super::{
    add_to_txn, alter_replica_log_dirs, api_versions, client_quotas, configs, consumer_groups,
    controlled, delete_records, describe_log_dirs, describe_producers, describe_topic_partitions,
    describe_transactions, end_txn, fetch, find_coordinator, groups, init_producer_id,
    list_config_resources, list_offsets, metadata, offset_delete, offset_for_leader_epoch, offsets,
    produce, report, sasl, share_fetch, share_groups, share_state, streams_groups, telemetry,
    topics, write_txn_markers,
};
use crate::authorization::rules::partitions::OffsetsBeforeRequest;
use crate::net::CloseReason;
use crate::runtime::core_share;

pub(super) type Handled = Result<(), CloseReason>;
pub(super) type Handling<'a> = Pin<Box<dyn Future<Output = Handled> + 'a>>;
type Async = for<'a> fn(&'a BrokerCall<'a>, Body) -> Handling<'a>;
type OnController = for<'a> fn(&'a ControllerCall<'a>, Body) -> Reply<'a>;
type Relayed<'a> = Pin<Box<dyn Future<Output = Result<Bytes, CloseReason>> + 'a>>;
type OnConsole = for<'a> fn(&'a RelayCall<'a>, Body) -> Relayed<'a>;

pub(super) enum OnBroker {
    /// Returns at once, so that the connection reads on. The handler times its own response.
    Inline(fn(&BrokerCall<'_>, Body) -> Handled),
    /// The connection waits for the handler. The future is boxed to keep idle connections small.
    Async(Async),
}

pub(super) struct Handler {
    pub(super) broker: Option<OnBroker>,
    pub(super) controller: Option<OnController>,
    /// Set for the read-only APIs that the web console may call.
    pub(super) console: Option<OnConsole>,
    /// Set for the APIs that only an action of the web console may call.
    pub(super) action: Option<OnConsole>,
}

impl Handler {
    /// Adds the handler for controller listeners.
    const fn and(self, handler: OnController) -> Self {
        Self { controller: Some(handler), ..self }
    }

    const fn and_console(self, handler: OnConsole) -> Self {
        Self { console: Some(handler), ..self }
    }

    const fn and_action(self, handler: OnConsole) -> Self {
        Self { action: Some(handler), ..self }
    }
}

/// A handler for an API that only controller listeners serve.
const fn only(handler: OnController) -> Handler {
    Handler { broker: None, controller: Some(handler), console: None, action: None }
}

/// A broker handler that opens its [`Body`] and sends its response itself.
const fn raw(handler: Async) -> Handler {
    Handler {
        broker: Some(OnBroker::Async(handler)),
        controller: None,
        console: None,
        action: None,
    }
}

/// A function that maps the call and the authorized request to a response.
macro_rules! serve {
    (|$call:ident, $request:ident| $response:expr) => {
        |$call, body| Box::pin($call.serve(body, move |$request| async move { Ok($response) }))
    };
}

/// A handler for broker listeners.
macro_rules! on {
    ($($handler:tt)*) => { raw(serve!($($handler)*)) };
}

/// A read-only handler for broker listeners and the web console.
macro_rules! query {
    ($($handler:tt)*) => { on!($($handler)*).and_console(serve!($($handler)*)) };
}

/// A handler for broker listeners and the actions of the web console.
macro_rules! change {
    ($($handler:tt)*) => { on!($($handler)*).and_action(serve!($($handler)*)) };
}

pub(super) const fn handler(api: Api) -> Handler {
    match api {
        Api::Produce => Handler {
            broker: Some(OnBroker::Inline(|c, body| {
                produce::handle(c.core, c.connection, &c.header, body.unscreened(c.spec)?, c.limits)
            })),
            controller: None,
            console: None,
            action: None,
        },
        Api::Fetch => raw(|c, body| match body.unscreened(c.spec) {
            Ok(body) if body.len() >= core_share::HUGE_REQUEST_BYTES => {
                let request = fetch::handle(c.core, c.connection, &c.header, body, c.limits);
                Box::pin(core_share::limited(request))
            }
            Ok(body) => Box::pin(fetch::handle(c.core, c.connection, &c.header, body, c.limits)),
            Err(reason) => Box::pin(async { Err(reason) }),
        }),
        Api::ListOffsets => raw(|c, body| {
            Box::pin(async move {
                if c.version() > 0 {
                    let handle = async |r| Ok(list_offsets::handle(c.core, &c.context(), r).await);
                    return c.serve(body, handle).await;
                }
                let decode = |body: Bytes| {
                    let counts = codec::offsets_wanted(&body);
                    Ok(OffsetsBeforeRequest { request: c.decode(body)?, counts })
                };
                let handle = async |r: OffsetsBeforeRequest| {
                    Ok(list_offsets::handle_before(c.core, r.request, &r.counts).await)
                };
                c.serve_with(body, decode, handle).await
            })
        })
        .and_console(serve!(|c, r| list_offsets::handle(c.core, &c.context(), r).await)),
        Api::Metadata => {
            query!(|c, r| metadata::respond_to(c.core, &c.context(), c.limits, Some(c.origin()), r)
                .await)
        }
        Api::OffsetCommit => raw(|c, body| {
            let parse = move |body| OffsetCommitRequest::parse(c.version(), body);
            let decode = move |body| parse(body).map_err(|error| c.invalid(&error));
            let commit = move |r| offsets::submit_commit(c.core, &c.context(), r).map(Ok);
            Box::pin(c.serve_with(body, decode, commit))
        }),
        Api::OffsetFetch => query!(|c, r| offsets::fetch(c.core, &c.context(), r).await),
        Api::FindCoordinator => {
            query!(|c, r| find_coordinator::handle(c.core, &c.context(), r).await)
        }
        Api::JoinGroup => on!(|c, r| groups::join_group(c.core, &c.context(), r).await),
        Api::Heartbeat => on!(|c, r| groups::heartbeat(c.core, &c.context(), r).await),
        Api::LeaveGroup => on!(|c, r| groups::leave_group(c.core, &c.context(), r).await),
        Api::SyncGroup => on!(|c, r| groups::sync_group(c.core, &c.context(), r).await),
        Api::DescribeGroups => {
            query!(|c, r| groups::describe_groups(c.core, &c.context(), r).await)
        }
        Api::ListGroups => query!(|c, r| groups::list_groups(c.core, &c.context(), r).await),
        Api::ApiVersions => raw(|c, body| {
            Box::pin(async move {
                let body = body.unscreened(c.spec)?;
                let response = api_versions::handle(c.core, c.connection, &c.header, body);
                let (code, frame) = response.map_err(|error| c.invalid(&error))?;
                c.count(code.code());
                c.send(frame);
                Ok(())
            })
        })
        .and(|c, body| Box::pin(controller::api_versions(c, body))),
        Api::SaslHandshake | Api::SaslAuthenticate => {
            raw(|c, body| Box::pin(sasl::on_broker(c, body)))
                .and(|c, body| Box::pin(async move { sasl::reject(c, body).map(Some) }))
        }
        Api::CreateTopics => {
            change!(|c, r| topics::create(c.core, &c.context(), c.limits, r).await)
                .and(decide::<m::CreateTopicsRequest>)
        }
        Api::DeleteTopics => {
            change!(|c, r| topics::delete(c.core, &c.context(), c.limits, r).await)
                .and(decide::<m::DeleteTopicsRequest>)
        }
        Api::DeleteRecords => change!(|c, r| delete_records::handle(c.core, &c.context(), r).await),
        Api::InitProducerId => on!(|c, r| init_producer_id::handle(c.core, r).await),
        Api::OffsetForLeaderEpoch => on!(|c, r| offset_for_leader_epoch::handle(c.core, r).await),
        Api::AddPartitionsToTxn => on!(|c, r| add_to_txn::handle(c.core, c.version(), r).await),
        Api::AddOffsetsToTxn => on!(|c, r| add_to_txn::offsets(c.core, r).await),
        Api::EndTxn => on!(|c, r| end_txn::handle(c.core, c.version(), r).await),
        Api::WriteTxnMarkers => on!(|c, r| {
            write_txn_markers::handle(c.core, c.header.client_id.as_deref(), r).await
        }),
        Api::TxnOffsetCommit => {
            on!(|c, r| offsets::commit_in_transaction(c.core, &c.context(), r).await)
        }
        Api::DescribeAcls => query!(|c, r| acls::describe(c.core.config(), &c.core.image(), &r)?)
            .and(|c, body| Box::pin(acls::describe_on_controller(c, body))),
        Api::CreateAcls => change!(|c, r| acls::alter::<m::CreateAclsRequest>(c.core, r).await?)
            .and(acls::alter_on_controller::<m::CreateAclsRequest>),
        Api::DeleteAcls => change!(|c, r| acls::alter::<m::DeleteAclsRequest>(c.core, r).await?)
            .and(acls::alter_on_controller::<m::DeleteAclsRequest>),
        Api::DescribeConfigs => query!(|c, r| {
            let config = c.core.shared.security.reloaded_config();
            configs::describe(&config, &c.core.image(), c.version(), &r)
        })
        .and(|c, body| Box::pin(controller::describe_configs(c, body))),
        Api::AlterConfigs => on!(|c, r| configs::alter(c.core, &c.context(), r).await)
            .and(decide::<m::AlterConfigsRequest>),
        Api::AlterReplicaLogDirs => on!(|c, r| alter_replica_log_dirs::handle(c.core, r).await),
        Api::DescribeLogDirs => on!(|c, r| describe_log_dirs::handle(c.core, r).await),
        Api::CreatePartitions => {
            change!(|c, r| topics::create_partitions(c.core, &c.context(), c.limits, r).await)
                .and(decide::<m::CreatePartitionsRequest>)
        }
        Api::CreateDelegationToken => on!(|c, r| delegation_tokens::create(c, r).await)
            .and(|c, body| Box::pin(delegation_tokens::create_on_controller(c, body))),
        Api::RenewDelegationToken => on!(|c, r| delegation_tokens::renew(c, r).await)
            .and(|c, body| Box::pin(delegation_tokens::renew_on_controller(c, body))),
        Api::ExpireDelegationToken => on!(|c, r| delegation_tokens::expire(c, r).await)
            .and(|c, body| Box::pin(delegation_tokens::expire_on_controller(c, body))),
        Api::DescribeDelegationToken => on!(|c, r| delegation_tokens::describe(c, r))
            .and(|c, body| Box::pin(delegation_tokens::describe_on_controller(c, body))),
        Api::DeleteGroups => on!(|c, r| groups::delete_groups(c.core, &c.context(), r).await),
        Api::ElectLeaders => on!(|c, r| controlled::elect_leaders(c.core, r).await)
            .and(decide::<m::ElectLeadersRequest>),
        Api::IncrementalAlterConfigs => {
            change!(|c, r| configs::incremental_alter(c.core, &c.context(), r).await)
                .and(decide::<m::IncrementalAlterConfigsRequest>)
        }
        Api::AlterPartitionReassignments => {
            change!(|c, r| controlled::alter_partition_reassignments(c.core, r).await)
                .and(decide::<m::AlterPartitionReassignmentsRequest>)
        }
        Api::ListPartitionReassignments => {
            query!(|c, r| reassignments::list(c.core.image().topics(), &r))
                .and(|c, body| Box::pin(controller::list_reassignments(c, body)))
        }
        Api::OffsetDelete => on!(|c, r| offset_delete::handle(c.core, &c.context(), r).await),
        Api::DescribeClientQuotas => {
            query!(|c, r| quotas::describe(c.core.image().client_quotas(), &r))
        }
        Api::AlterClientQuotas => change!(|c, r| client_quotas::alter(c.core, r).await)
            .and(|c, body| Box::pin(controller::alter_client_quotas(c, body))),
        Api::DescribeUserScramCredentials => query!(|c, r| scram_credentials::describe(c.core, &r))
            .and(|c, body| Box::pin(scram_credentials::describe_on_controller(c, body))),
        Api::AlterUserScramCredentials => change!(|c, r| scram_credentials::alter(c.core, r).await)
            .and(decide::<m::AlterUserScramCredentialsRequest>),
        Api::DescribeQuorum => {
            query!(|c, r| controlled::describe_quorum(c.core, c.version(), r).await)
                .and(decide::<m::DescribeQuorumRequest>)
        }
        Api::AlterPartition => only(decide::<m::AlterPartitionRequest>),
        Api::UpdateFeatures => {
            on!(|c, r| controlled::update_features(c.core, c.version(), r).await)
                .and(decide::<m::UpdateFeaturesRequest>)
        }
        Api::Envelope => only(|c, body| Box::pin(controller::envelope(c, body))),
        Api::DescribeCluster => query!(|c, r| report::describe(c.core, &c.context(), r).await)
            .and(|c, body| Box::pin(controller::describe_cluster(c, body))),
        Api::DescribeProducers => on!(|c, r| describe_producers::handle(c.core, r).await),
        Api::BrokerRegistration => only(decide::<m::BrokerRegistrationRequest>),
        Api::BrokerHeartbeat => only(decide::<m::BrokerHeartbeatRequest>),
        Api::UnregisterBroker => on!(|c, r| controlled::unregister_broker(c.core, r).await)
            .and(decide::<m::UnregisterBrokerRequest>),
        Api::DescribeTransactions => query!(|c, r| describe_transactions::handle(c.core, r).await),
        Api::ListTransactions => query!(|c, r| describe_transactions::list(c.core, r).await),
        Api::AllocateProducerIds => only(decide::<m::AllocateProducerIdsRequest>),
        Api::ConsumerGroupHeartbeat => {
            on!(|c, r| {
                let filter = c.caller().and_then(|caller| caller.describable_topics());
                consumer_groups::heartbeat(c.core, &c.context(), filter, r).await
            })
        }
        Api::ConsumerGroupDescribe => {
            query!(|c, r| consumer_groups::describe(c.core, &c.context(), r).await)
        }
        Api::ControllerRegistration => only(decide::<m::ControllerRegistrationRequest>),
        Api::GetTelemetrySubscriptions => {
            on!(|c, r| telemetry::subscriptions(c.core, c.connection, &c.context(), &r))
        }
        Api::PushTelemetry => {
            on!(|c, r| telemetry::push(c.core, c.connection, &c.context(), r).await)
        }
        Api::AssignReplicasToDirs => only(decide::<m::AssignReplicasToDirsRequest>),
        Api::ListConfigResources => {
            on!(|c, r| list_config_resources::handle(c.core, &c.context(), &r))
        }
        Api::DescribeTopicPartitions => {
            on!(|c, r| describe_topic_partitions::handle(c.core, &c.context(), &r))
        }
        Api::ShareGroupHeartbeat => {
            on!(|c, r| share_groups::heartbeat(c.core, &c.context(), r).await)
        }
        Api::ShareGroupDescribe => {
            query!(|c, r| share_groups::describe(c.core, &c.context(), r).await)
        }
        Api::ShareFetch => raw(|c, body| {
            Box::pin(async move {
                let body = body.unscreened(c.spec)?;
                share_fetch::handle(c.core, c.connection, &c.header, body, c.limits).await
            })
        }),
        Api::ShareAcknowledge => raw(|c, body| {
            Box::pin(async move {
                let modes = std::cell::Cell::default();
                let decode = |body| {
                    modes.set(codec::ShareModes::read(c.header.api_key, c.version(), &body));
                    c.decode(body)
                };
                let handle = async |r| {
                    Ok(share_fetch::acknowledge_only(c.core, c.connection, modes.get(), r).await)
                };
                c.serve_with(body, decode, handle).await
            })
        }),
        Api::AddRaftVoter => {
            on!(|c, r| c.core.shared.controller.ask::<m::AddRaftVoterRequest>(r).await)
                .and(decide::<m::AddRaftVoterRequest>)
        }
        Api::RemoveRaftVoter => {
            on!(|c, r| c.core.shared.controller.ask::<m::RemoveRaftVoterRequest>(r).await)
                .and(decide::<m::RemoveRaftVoterRequest>)
        }
        Api::UpdateRaftVoter => only(decide::<m::UpdateRaftVoterRequest>),
        Api::InitializeShareGroupState => on!(|c, r| share_state::initialize(c.core, r).await),
        Api::ReadShareGroupState => on!(|c, r| share_state::read(c.core, r).await),
        Api::WriteShareGroupState => on!(|c, r| share_state::write(c.core, &c.context(), r).await),
        Api::DeleteShareGroupState => on!(|c, r| share_state::delete(c.core, r).await),
        Api::ReadShareGroupStateSummary => on!(|c, r| share_state::summary(c.core, r).await),
        Api::StreamsGroupHeartbeat => {
            on!(|c, r| streams_groups::heartbeat(c.core, &c.context(), Some(c.origin()), r).await)
        }
        Api::StreamsGroupDescribe => {
            query!(|c, r| streams_groups::describe(c.core, &c.context(), r).await)
        }
        Api::DescribeShareGroupOffsets => {
            query!(|c, r| share_groups::describe_offsets(c.core, &c.context(), r).await)
        }
        Api::AlterShareGroupOffsets => {
            change!(|c, r| share_groups::alter_offsets(c.core, &c.context(), r).await)
        }
        Api::DeleteShareGroupOffsets => {
            on!(|c, r| share_groups::delete_offsets(c.core, &c.context(), r).await)
        }
        Api::StreamsGroupTopologyDescriptionUpdate => {
            on!(|c, r| streams_groups::update_description(r))
        }
        Api::UnregisterController => on!(|c, r| controlled::unregister_controller(c.core, r).await)
            .and(decide::<codec::UnregisterControllerRequest>),
        Api::QuorumFetch
        | Api::Vote
        | Api::BeginQuorumEpoch
        | Api::EndQuorumEpoch
        | Api::FetchSnapshot => only(|c, body| Box::pin(controller::raft(c, body))),
    }
}

/// Whether the API's row asks for no permission other than to describe.
const fn only_describes(spec: &ApiSpec) -> bool {
    let Access::Needs(mut needs) = spec.access else {
        return matches!(spec.api, Api::DescribeCluster);
    };
    while let [(Operation::Describe | Operation::DescribeConfigs, _), rest @ ..] = needs {
        needs = rest;
    }
    needs.is_empty()
}

// The build fails unless each API has a handler on exactly the listeners that advertise it, and
// the console has handlers only for APIs that describe.
const _: () = {
    let mut at = 0;
    while at < APIS.len() {
        let (route, handler) = (APIS[at].route, handler(APIS[at].api));
        assert!(handler.broker.is_some() == route.includes(ListenerKind::Broker));
        assert!(handler.controller.is_some() == route.includes(ListenerKind::Controller));
        assert!(handler.console.is_none() || only_describes(&APIS[at]));
        at += 1;
    }
};
