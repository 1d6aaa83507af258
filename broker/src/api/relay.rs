//! Serves the web console's requests under its user's principal, for any broker of the cluster.
//!
//! ```text
//! console > socket pair > rule, with the user's principal > handler of this broker
//!                                                         > another broker, as this node
//! ```
//!
//! Each request passes the same rule as on a listener. Only the connections of an action can change
//! anything.

mod actions;

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::net::UnixStream;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use ::controller::acl::{AclOperation, ResourceType};
use bytes::{Buf, Bytes};
use kafka_protocol::messages::fetch_response::{
    AbortedTransaction, FetchableTopicResponse, PartitionData,
};
use kafka_protocol::messages::{self as m, fetch_request::FetchTopic};
use kafka_protocol::protocol::{Decodable, Encodable};
use kelda_config::{BrokerConfig, SecurityProtocol};
use kelda_coordinator::topics::OFFSETS_TOPIC;
use protocol_compat::api_table::{self, Api, ListenerKind};
use protocol_compat::hot::TopicRef;
use protocol_compat::hot::fetch_request::FetchPartition;
use protocol_compat::ids::{Offset, PartitionIndex};
use protocol_compat::{ErrorCode, codec};
use tokio::io::AsyncWriteExt;
use tokio::sync::Mutex;
use tokio::time::timeout;

pub(crate) use self::actions::Power;
use self::actions::{DELETE_GROUPS_MAX, OFFSET_COMMIT_MAX, PRODUCE_MAX};
use super::gate::{Body, Call};
use super::handlers::handler;
use super::route::{admit, origin, read_header};
use super::{api_versions, describe_log_dirs};
use crate::authorization::{Caller, Origin, Rule};
use crate::core::Core;
use crate::core::shared::Shared;
use crate::fetch::assemble::trim;
use crate::fetch::long_poll::read_enough;
use crate::fetch::read::ReadRules;
use crate::fetch::session::Planned;
use crate::kraft::codes::Codes;
use crate::net::connection::{CloseReason, Peer};
use crate::net::context::{Context, RequestContext};
use crate::net::dial::{self, Destination};
use crate::net::link::{self, FRAME_BYTES_MAX};
use crate::net::outbound::Outbound;
use crate::net::principal::Principal;
use crate::net::transport;
use crate::partition::reader::bytes_of;
use crate::quota::ClientLimits;
use crate::runtime::tasks::{self, Task};
use crate::security::ADMIN;

/// The address that stands for this broker.
pub(crate) const BOOTSTRAP: &str = "this-broker:0";

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Ends a request that the console has stopped waiting for.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const ACTION_TIMEOUT: Duration = Duration::from_secs(30);
/// The last version that names topics, which the rule below needs.
const FETCH_MAX: i16 = 12;
/// The last version whose response can be decoded.
const DESCRIBE_LOG_DIRS_MAX: i16 = 4;
/// Says that the other broker denied this node, and not the user.
const NODE_DENIED: i16 = ErrorCode::ClusterAuthorizationFailed as i16;

/// Connects `principal`, whose browser is at `client`, to the broker at `address`.
///
/// # Errors
/// No registered broker has this address.
pub(crate) fn connect(
    shared: &Shared,
    (principal, power): (Principal, Power),
    client: SocketAddr,
    address: &str,
) -> io::Result<UnixStream> {
    let listener = inter_broker_listener(&shared.config);
    let bound = shared.listening.iter().find(|(name, _)| **name == *listener);
    let mut local = bound.map_or_else(|| (Ipv4Addr::LOCALHOST, 0).into(), |(_, at)| *at);
    if local.ip().is_unspecified() {
        local.set_ip(Ipv4Addr::LOCALHOST.into());
    }
    let remote = resolve(shared, local, address)?;
    let (ours, theirs) = UnixStream::pair()?;
    ours.set_nonblocking(true)?;
    let (sender, inside) =
        (Peer::new(client, local, ADMIN.into()), Peer::new(client, local, listener.into()));
    let core = shared.placement.of_connection(client.port().into());
    shared.mailbox(core).answer(move |core| {
        let core = Rc::clone(core);
        let relay =
            Relay { core, principal, power, sender, inside, remote, link: Mutex::new(None) };
        tasks::spawn(Task::Request, async move {
            let Err(reason) = relay.run(ours).await;
            let broker = relay.remote.as_ref().map(Destination::address);
            tracing::debug!(broker, %reason, "console connection ended");
        });
    });
    Ok(theirs)
}

fn inter_broker_listener(config: &BrokerConfig) -> &str {
    let first = config.advertised_listeners.first().map(|first| &first.name);
    config.inter_broker_listener.as_ref().or(first).map_or("", String::as_str)
}

/// The broker to dial for an address that a response named, or `None` for this broker.
fn resolve(shared: &Shared, local: SocketAddr, address: &str) -> io::Result<Option<Destination>> {
    let is_at = |host: &str, port: u16| {
        address == format!("{host}:{port}") || address == transport::address(host, port)
    };
    let is_local =
        !shared.config.has_advertised_listeners && is_at(&local.ip().to_string(), local.port());
    if address == BOOTSTRAP || is_local {
        return Ok(None);
    }
    let (image, listener) = (shared.controller.image(), inter_broker_listener(&shared.config));
    let mut endpoints = image.brokers().filter_map(|it| Some((it, it.endpoint(listener)?)));
    match endpoints.find(|(_, endpoint)| is_at(&endpoint.host, endpoint.port)) {
        Some((broker, _)) if broker.id == shared.node_id() => Ok(None),
        Some((broker, at)) => {
            Ok(Some(Destination::broker_at(&shared.cluster_id, broker, &at.host, at.port)))
        }
        None => Err(io::Error::new(io::ErrorKind::NotFound, "no broker has this address")),
    }
}

/// One connection of the console.
struct Relay {
    core: Rc<Core>,
    principal: Principal,
    power: Power,
    /// The browser on the admin listener, for ACLs and the audit log.
    sender: Peer,
    /// The browser on the inter-broker listener, whose addresses the responses must name.
    inside: Peer,
    remote: Option<Destination>,
    link: Mutex<Option<Outbound>>,
}

impl Relay {
    async fn run(&self, socket: UnixStream) -> Result<std::convert::Infallible, CloseReason> {
        let mut socket = tokio::net::UnixStream::from_std(socket)?;
        loop {
            let frame = link::read_frame(&mut socket).await?;
            let (header, body) = read_header(frame.clone())?;
            let (listener, protocol) = (ListenerKind::Broker, SecurityProtocol::Plaintext);
            let request = admit(listener, &self.sender, &self.principal, protocol, header)?;
            let header = frame.slice(..frame.len() - body.len());
            let call = RelayCall { core: &self.core, limits: None, relay: self, request, header };
            let limit = if self.power == Power::Read { REQUEST_TIMEOUT } else { ACTION_TIMEOUT };
            let response = timeout(limit, Box::pin(call.dispatch(body))).await;
            socket.write_all(&response.map_err(io::Error::from)??).await?;
        }
    }
}

/// A request of the console.
pub(super) struct RelayCall<'a> {
    pub(super) core: &'a Rc<Core>,
    /// Always `None`: client quotas do not apply to the console.
    pub(super) limits: Option<&'a ClientLimits>,
    relay: &'a Relay,
    request: RequestContext<'a>,
    /// The request header as it arrived.
    header: Bytes,
}

impl Call for RelayCall<'_> {
    fn origin(&self) -> Origin<'_> {
        origin(ListenerKind::Broker, &self.request)
    }

    fn caller(&self) -> Option<Caller<'_>> {
        Caller::on_core(self.core, self.origin())
    }
}

impl RelayCall<'_> {
    pub(super) fn version(&self) -> i16 {
        self.request.version()
    }

    pub(super) fn context(&self) -> Context {
        Context { peer: self.relay.inside.clone(), ..self.request.context() }
    }

    /// Returns the frame of the response. The arms are where the console differs from a listener.
    async fn dispatch(&self, body: Bytes) -> Result<Bytes, CloseReason> {
        let version = self.version();
        match self.request.spec.api {
            Api::ApiVersions => self.api_versions(&body).await,
            Api::Fetch if version <= FETCH_MAX => Box::pin(self.fetch(body)).await,
            Api::DescribeLogDirs if version <= DESCRIBE_LOG_DIRS_MAX => {
                Box::pin(self.describe_log_dirs(body)).await
            }
            // Older versions cannot forbid the creation of topics.
            Api::Metadata if version < 4 => Err(self.not_allowed()),
            Api::Metadata => {
                let request: m::MetadataRequest = self.request.decode(body)?;
                let request = request.with_allow_auto_topic_creation(false);
                let body = codec::encode_request(version, &request);
                self.run_handler(body.map_err(|it| self.request.invalid(&it))?).await
            }
            // The handler would create the topic.
            Api::FindCoordinator if self.core.image().topics().by_name(OFFSETS_TOPIC).is_none() => {
                let handle = |_: m::FindCoordinatorRequest| async {
                    let code = ErrorCode::GroupIdNotFound.code();
                    Ok(m::FindCoordinatorResponse::default().with_error_code(code))
                };
                Box::pin(self.serve(Body::new(body), handle)).await
            }
            // The other broker would silently leave out what this node may not describe.
            Api::ListGroups if Box::pin(self.is_node_denied()).await? => {
                self.request.encode(&m::ListGroupsResponse::default().with_error_code(NODE_DENIED))
            }
            Api::ListTransactions if Box::pin(self.is_node_denied()).await? => {
                let response = m::ListTransactionsResponse::default();
                self.request.encode(&response.with_error_code(NODE_DENIED))
            }
            _ => self.run_handler(body).await,
        }
    }

    async fn run_handler(&self, body: Bytes) -> Result<Bytes, CloseReason> {
        match (handler(self.request.spec.api).console, self.relay.power) {
            (Some(handle), _) => handle(self, Body::new(body)).await,
            (None, Power::Change) => Box::pin(self.act(body)).await,
            (None, Power::Read) => Err(self.not_allowed()),
        }
    }

    fn not_allowed(&self) -> CloseReason {
        let (name, version) = (self.request.spec.wire.name, self.version());
        CloseReason::BadRequest(format!("the console may not send {name} v{version}"))
    }

    /// Authorizes the request, and runs `handle` or forwards what the rule allows.
    pub(super) async fn serve<Q, F>(
        &self,
        body: Body,
        handle: impl FnOnce(Q) -> F,
    ) -> Result<Bytes, CloseReason>
    where
        Q: Decodable + Encodable + Rule<Response: Decodable + Encodable + Codes>,
        F: Future<Output = Result<Q::Response, CloseReason>>,
    {
        self.request.encode(&self.response_to(body, handle).await?)
    }

    async fn response_to<Q, F>(
        &self,
        body: Body,
        handle: impl FnOnce(Q) -> F,
    ) -> Result<Q::Response, CloseReason>
    where
        Q: Decodable + Encodable + Rule<Response: Decodable + Codes>,
        F: Future<Output = Result<Q::Response, CloseReason>>,
    {
        let handle = |request: Q| async move {
            match self.relay.remote {
                Some(_) => self.forward(&request).await,
                None => handle(request).await,
            }
        };
        let decode = |body| self.request.decode(body);
        body.serve(self, decode, handle).await
    }

    async fn forward<R: Decodable>(&self, request: &impl Encodable) -> Result<R, CloseReason> {
        let (spec, version) = (self.request.spec, self.request.version());
        let body =
            codec::encode_request(version, request).map_err(|it| self.request.invalid(&it))?;
        let has_tags = spec.api != Api::ApiVersions && spec.wire.is_flexible(version);
        let mut response = self.exchange(&self.header, &body, has_tags).await?;
        R::decode(&mut response, version).map_err(|error| invalid(&error))
    }

    /// Whether the other broker denies this node DESCRIBE on the cluster.
    async fn is_node_denied(&self) -> Result<bool, CloseReason> {
        if self.relay.remote.is_none() || self.core.shared.authorizer.is_none() {
            return Ok(false);
        }
        let request =
            m::DescribeClusterRequest::default().with_include_cluster_authorized_operations(true);
        let body = codec::encode_request(0, &request).map_err(|it| self.request.invalid(&it))?;
        let header = link::request_header(m::ApiKey::DescribeCluster as i16, 0, 0);
        let mut response = self.exchange(&header, &body, true).await?;
        let response = m::DescribeClusterResponse::decode(&mut response, 0);
        let operations = response.map_err(|error| invalid(&error))?.cluster_authorized_operations;
        Ok(operations & (1 << AclOperation::Describe.code()) == 0)
    }

    /// Sends a request to the other broker, and returns the body of its response.
    async fn exchange(
        &self,
        header: &[u8],
        body: &[u8],
        has_tags: bool,
    ) -> Result<Bytes, CloseReason> {
        let Relay { core, remote, link, .. } = self.relay;
        let mut link = link.lock().await;
        if let (None, Some(to)) = (&*link, remote) {
            let dialer = Arc::clone(&core.shared.security.to_brokers);
            *link = Some(Box::pin(dial::connect(&dialer, to, CONNECT_TIMEOUT)).await?);
        }
        let link = link.as_mut().ok_or(CloseReason::Closed)?;
        link.write(&link::frame(header, body), FRAME_BYTES_MAX).await?;
        let mut response = link.frame(FRAME_BYTES_MAX).await?;
        if has_tags {
            return Ok(link::open_answer(response)?.1);
        }
        response.try_get_i32().map_err(|error| invalid(&error))?;
        Ok(response)
    }

    /// The versions that this broker and the target have in common.
    async fn api_versions(&self, body: &Bytes) -> Result<Bytes, CloseReason> {
        let mut response = m::ApiVersionsResponse::default();
        if self.relay.remote.is_some() {
            response =
                self.forward(&self.request.decode::<m::ApiVersionsRequest>(body.clone())?).await?;
        } else {
            response.api_keys.extend(api_versions::advertised(ListenerKind::Broker));
        }
        response.api_keys.retain_mut(|api| {
            let Some(spec) = api_table::served(ListenerKind::Broker, api.api_key) else {
                return false;
            };
            api.max_version = api.max_version.min(match spec.api {
                Api::Produce => PRODUCE_MAX,
                Api::DeleteGroups => DELETE_GROUPS_MAX,
                Api::OffsetCommit => OFFSET_COMMIT_MAX,
                Api::Fetch => FETCH_MAX,
                Api::DescribeLogDirs => DESCRIBE_LOG_DIRS_MAX,
                _ => spec.wire.max,
            });
            // Otherwise the client would take a closed connection for a missing login.
            spec.api != Api::SaslHandshake
        });
        self.request.encode(&response)
    }

    async fn describe_log_dirs(&self, body: Bytes) -> Result<Bytes, CloseReason> {
        let handle = |request: m::DescribeLogDirsRequest| async move {
            if self.relay.remote.is_none() {
                return Ok(describe_log_dirs::handle(self.core, request).await);
            }
            let response = self.forward(&request).await?;
            Ok(codec::DescribeLogDirsResponse { response, cordoned: Vec::new() })
        };
        let decode = |body| self.request.decode(body);
        self.request.encode(&Body::new(body).serve(self, decode, handle).await?)
    }

    /// Serves a consumer's request without a session. It waits only for remote records.
    async fn fetch(&self, mut body: Bytes) -> Result<Bytes, CloseReason> {
        // The listeners' codec leaves Fetch to the hot path.
        let wanted = m::FetchRequest::decode(&mut body, self.request.version())
            .map_err(|error| CloseReason::BadRequest(error.to_string()))?;
        let mut request = m::FetchRequest::default()
            .with_max_wait_ms(wanted.max_wait_ms)
            .with_max_bytes(wanted.max_bytes)
            .with_isolation_level(wanted.isolation_level)
            .with_topics(wanted.topics);
        let denied = self.caller().map(|caller| {
            let (read, topic) = (AclOperation::Read, ResourceType::Topic);
            caller.remove_denied(read, topic, &mut request.topics, |it| &it.topic)
        });
        let mut response = m::FetchResponse::default();
        if self.relay.remote.is_some() {
            response = self.forward(&request).await?;
            let partitions = response.responses.iter_mut().flat_map(|it| &mut it.partitions);
            let denied = ErrorCode::TopicAuthorizationFailed.code();
            partitions
                .filter(|it| it.error_code == denied)
                .for_each(|it| it.error_code = NODE_DENIED);
        } else {
            for topic in std::mem::take(&mut request.topics) {
                let read = read(self.core, &request, &topic).await?;
                let records = read.partitions.iter().filter_map(|it| it.records.as_ref());
                let size = i32::try_from(records.map(Bytes::len).sum::<usize>());
                request.max_bytes = request.max_bytes.saturating_sub(size.unwrap_or(i32::MAX));
                response.responses.push(read);
                if request.max_bytes <= 0 {
                    break;
                }
            }
        }
        response.responses.extend(denied.into_iter().flatten().map(|topic| {
            let partitions = topic.partitions.iter().map(|it| {
                PartitionData::default()
                    .with_partition_index(it.partition)
                    .with_error_code(ErrorCode::TopicAuthorizationFailed.code())
            });
            FetchableTopicResponse::default()
                .with_partitions(partitions.collect())
                .with_topic(topic.topic)
        }));
        self.request.encode(&response)
    }
}

fn invalid(error: &impl std::fmt::Display) -> CloseReason {
    CloseReason::BadRequest(format!("invalid response from another broker: {error}"))
}

/// Reads the partitions of one topic on this broker.
async fn read(
    core: &Rc<Core>,
    request: &m::FetchRequest,
    topic: &FetchTopic,
) -> Result<FetchableTopicResponse, CloseReason> {
    let plan = |it: &m::fetch_request::FetchPartition| Planned {
        topic: TopicRef::Name(topic.topic.0.clone()),
        partition: FetchPartition {
            partition: PartitionIndex(it.partition),
            current_leader_epoch: None,
            fetch_offset: Offset(it.fetch_offset),
            last_fetched_epoch: None,
            log_start_offset: -1,
            partition_max_bytes: it.partition_max_bytes,
            replica_directory_id: None,
            high_watermark: None,
        },
    };
    let planned: Vec<_> = topic.partitions.iter().map(plan).collect();
    let size = |bytes: i32| u32::try_from(bytes).unwrap_or(0);
    let rules = ReadRules {
        read_committed: request.isolation_level == 1,
        max_bytes: size(request.max_bytes),
        follower: None,
        from_any: false,
        is_rack_aware: false,
        // The console's reads are not counted as traffic.
        is_again: true,
        tells_commits: false,
    };
    let never = std::future::pending();
    let wait = Duration::from_millis(request.max_wait_ms.try_into().unwrap_or(0));
    let mut reads = read_enough(core, &planned, rules, 0, wait, never).await;
    trim(
        &mut reads,
        topic.partitions.iter().map(|it| size(it.partition_max_bytes)),
        rules.max_bytes,
    );
    let slices: Vec<_> = reads.iter_mut().map(|read| read.slice.take()).collect();
    let load = move || {
        let records = slices.iter().map(|slice| slice.as_ref().map(bytes_of).transpose());
        records.collect::<io::Result<Vec<_>>>()
    };
    let records = core.shared.pool.call_long(load).await.map_err(|_| CloseReason::Closed)??;
    let partitions =
        topic.partitions.iter().zip(reads).zip(records).map(|((it, read), records)| {
            let aborted = read.aborted.iter().flatten().map(|aborted| {
                AbortedTransaction::default()
                    .with_producer_id(aborted.producer_id.into())
                    .with_first_offset(aborted.first_offset)
            });
            PartitionData::default()
                .with_partition_index(it.partition)
                .with_error_code(read.error.code())
                .with_high_watermark(read.high_watermark)
                .with_aborted_transactions(Some(aborted.collect()))
                .with_records(records)
        });
    let response = FetchableTopicResponse::default().with_topic(topic.topic.clone());
    Ok(response.with_partitions(partitions.collect()))
}
