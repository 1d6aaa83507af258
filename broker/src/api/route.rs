//! From a frame to the function that answers it, and back to bytes.

use std::rc::Rc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use controller::decide::{quotas, reassignments};
use kafka_protocol::messages::{AddRaftVoterRequest, RemoveRaftVoterRequest};
use kafka_protocol::protocol::{Decodable, Encodable};
use protocol_compat::api_table::{self, API_VERSIONS};
use protocol_compat::codec::{self, CodecError};
use protocol_compat::{ErrorCode, frame};

use super::{
    RequestHeader, add_to_txn, alter_replica_log_dirs, api_versions, client_quotas, configs,
    consumer_groups, controlled, delete_records, describe_cluster, describe_log_dirs,
    describe_producers, describe_topic_partitions, describe_transactions, end_txn,
    find_coordinator, groups, init_producer_id, list_config_resources, list_offsets, metadata,
    offset_delete, offset_for_leader_epoch, offsets, share_fetch, share_groups, share_state,
    streams_groups, telemetry, topics, write_txn_markers,
};
use crate::core::Core;
use crate::kraft::codes::Codes;
use crate::net::connection::{CloseReason, Connection};
use crate::net::context::Context;
#[doc(hidden)]
pub use crate::net::context::{FETCH, PRODUCE};
use crate::quota::{self, ClientLimits};
use crate::runtime::clock::monotonic;

/// Reads the header of a frame and sees that its API and version are served.
///
/// # Errors
/// A frame that is no request, or of an API or version that is not served.
pub fn open(request: Bytes) -> Result<(RequestHeader, Bytes), CloseReason> {
    let (header, body) = frame::read_header(request)
        .map_err(|error| CloseReason::BadRequest(format!("request header: {error}")))?;
    let served =
        api_table::lookup(header.api_key).is_some_and(|row| row.supports(header.api_version));
    // An ApiVersions request of a version that we do not know is answered: the client then takes an older one.
    if !served && header.api_key != API_VERSIONS {
        return Err(CloseReason::BadRequest(format!(
            "API key {} in version {} is not served",
            header.api_key, header.api_version
        )));
    }
    Ok((header, body))
}

struct Exchange<'a> {
    core: &'a Rc<Core>,
    connection: &'a Rc<Connection>,
    header: &'a RequestHeader,
    limits: Option<&'a ClientLimits>,
}

impl Exchange<'_> {
    fn read<T: Decodable>(&self, body: Bytes) -> Result<T, CloseReason> {
        let RequestHeader { api_key, api_version, .. } = *self.header;
        codec::decode_request(api_key, api_version, body).map_err(|error| self.unreadable(&error))
    }

    fn unreadable(&self, error: &CodecError) -> CloseReason {
        let RequestHeader { api_key, api_version, .. } = *self.header;
        CloseReason::BadRequest(format!("API key {api_key} version {api_version}: {error}"))
    }

    fn context(&self) -> Context {
        Context {
            version: self.header.api_version,
            client_id: self.header.client_id.clone().unwrap_or_default(),
            peer: self.connection.peer.clone(),
        }
    }

    fn send<T: Encodable + Codes>(&self, mut response: T) -> Result<(), CloseReason> {
        let RequestHeader { api_key, api_version, correlation_id, .. } = *self.header;
        self.throttle(&mut response);
        response.codes(&mut |code| self.told(code));
        let mut out = BytesMut::new();
        let encoded =
            codec::encode_response(api_key, api_version, correlation_id, &response, &mut out);
        if let Err(error) = encoded {
            tracing::error!(api_key, api_version, %error, "an answer cannot be encoded");
            return Err(CloseReason::BadRequest(format!("the answer: {error}")));
        }
        self.send_frame(out.freeze());
        Ok(())
    }

    /// Tells the client to wait where it went over a limit, and sees to it that it does.
    fn throttle(&self, response: &mut impl Codes) {
        let Some(limits) = self.limits else { return };
        let now = monotonic();
        let mut wait = limits.worked(now);
        if let Some(told) = response.throttle_time_ms() {
            // What the API itself has found.
            wait = wait.max(Duration::from_millis(u64::try_from(*told).unwrap_or(0)));
            *told = quota::millis(wait);
        }
        self.connection.mute(now, wait);
    }

    fn told(&self, code: i16) {
        let code = ErrorCode::from_code(code).unwrap_or(ErrorCode::UnknownServerError);
        self.core.counters.told(self.header.api_key, self.core.now(), code, 1);
    }

    fn send_frame(&self, answer: Bytes) {
        let place = self.connection.reserve();
        self.connection.complete(self.core, place, |queue| queue.push_bytes(answer));
    }
}

/// Answers a request of any API but Produce and Fetch.
///
/// # Errors
/// A body that cannot be read ends the connection.
pub async fn answer(
    core: &Rc<Core>,
    connection: &Rc<Connection>,
    header: RequestHeader,
    body: Bytes,
    limits: Option<&ClientLimits>,
) -> Result<(), CloseReason> {
    let exchange = Exchange { core, connection, header: &header, limits };
    let context = exchange.context();
    let version = header.api_version;
    // `api!(Request => answer)`: reads the body as that request, makes the answer, sends it.
    macro_rules! api {
        ($request:ident, $response:expr) => {{
            let $request = exchange.read(body)?;
            exchange.send($response)
        }};
    }
    match header.api_key {
        API_VERSIONS => {
            let answer = api_versions::handle(core, connection, &header, body);
            let (code, answer) = answer.map_err(|error| exchange.unreadable(&error))?;
            exchange.told(code as i16);
            exchange.send_frame(answer);
            Ok(())
        }
        2 if version == 0 => {
            let wanted = codec::offsets_wanted(&body);
            api!(r, list_offsets::handle_before(core, r, &wanted).await)
        }
        2 => api!(r, list_offsets::handle(core, &context, r).await),
        3 => api!(r, metadata::handle(core, &context, r).await),
        8 => api!(r, offsets::commit(core, &context, r).await),
        9 => api!(r, offsets::fetch(core, &context, r).await),
        10 => api!(r, find_coordinator::handle(core, &context, r).await),
        11 => api!(r, groups::join_group(core, &context, r).await),
        12 => api!(r, groups::heartbeat(core, &context, r).await),
        13 => api!(r, groups::leave_group(core, &context, r).await),
        14 => api!(r, groups::sync_group(core, &context, r).await),
        15 => api!(r, groups::describe_groups(core, &context, r).await),
        16 => api!(r, groups::list_groups(core, &context, r).await),
        19 => api!(r, topics::create(core, &context, limits, r).await),
        20 => api!(r, topics::delete(core, &context, limits, r).await),
        21 => api!(r, delete_records::handle(core, &context, r).await),
        22 => api!(r, init_producer_id::handle(core, version, r).await),
        23 => api!(r, offset_for_leader_epoch::handle(core, r).await),
        24 => api!(r, add_to_txn::handle(core, version, r).await),
        25 => api!(r, add_to_txn::offsets(core, version, r).await),
        26 => api!(r, end_txn::handle(core, version, r).await),
        27 => api!(r, write_txn_markers::handle(core, r).await),
        28 => api!(r, offsets::commit_in_transaction(core, &context, r).await),
        32 => api!(r, configs::describe(core.config(), &core.image(), version, &r)),
        33 => api!(r, configs::alter(core, &context, r).await),
        34 => api!(r, alter_replica_log_dirs::handle(core, r).await),
        35 => api!(r, describe_log_dirs::handle(core, r).await),
        37 => api!(r, topics::create_partitions(core, &context, limits, r).await),
        42 => api!(r, groups::delete_groups(core, &context, r).await),
        43 => api!(r, controlled::elect_leaders(core, r).await),
        44 => api!(r, configs::incremental_alter(core, &context, r).await),
        45 => api!(r, controlled::alter_partition_reassignments(core, r).await),
        46 => api!(r, reassignments::list(core.image().topics(), &r)),
        47 => api!(r, offset_delete::handle(core, &context, r).await),
        48 => api!(r, quotas::describe(core.image().client_quotas(), &r)),
        49 => api!(r, client_quotas::alter(core, r).await),
        55 => api!(r, controlled::describe_quorum(core, version, r).await),
        57 => api!(r, controlled::update_features(core, version, r).await),
        60 => api!(r, describe_cluster::handle(core, &context, &r)),
        61 => api!(r, describe_producers::handle(core, r).await),
        64 => api!(r, controlled::unregister_broker(core, r).await),
        65 => api!(r, describe_transactions::handle(core, r).await),
        66 => api!(r, describe_transactions::list(core, r).await),
        68 => api!(r, consumer_groups::heartbeat(core, &context, r).await),
        69 => api!(r, consumer_groups::describe(core, &context, r).await),
        71 => api!(r, telemetry::subscriptions(core, connection, &context, &r)),
        72 => api!(r, telemetry::push(core, connection, &context, r).await),
        74 => api!(r, list_config_resources::handle(core, &context, &r)),
        75 => api!(r, describe_topic_partitions::handle(core, &context, &r)),
        76 => api!(r, share_groups::heartbeat(core, &context, r).await),
        77 => api!(r, share_groups::describe(core, &context, r).await),
        78 => share_fetch::handle(core, connection, &header, body, limits).await,
        79 => {
            let modes = codec::ShareModes::read(79, version, &body);
            api!(r, share_fetch::acknowledge_only(core, connection, modes, r).await)
        }
        80 => api!(r, core.shared.controller.ask::<AddRaftVoterRequest>(r).await),
        81 => api!(r, core.shared.controller.ask::<RemoveRaftVoterRequest>(r).await),
        83 => api!(r, share_state::initialize(core, r).await),
        84 => api!(r, share_state::read(core, r).await),
        85 => api!(r, share_state::write(core, &context, r).await),
        86 => api!(r, share_state::delete(core, r).await),
        87 => api!(r, share_state::summary(core, r).await),
        88 => api!(r, streams_groups::heartbeat(core, &context, r).await),
        89 => api!(r, streams_groups::describe(core, &context, r).await),
        90 => api!(r, share_groups::describe_offsets(core, &context, r).await),
        91 => api!(r, share_groups::alter_offsets(core, &context, r).await),
        92 => api!(r, share_groups::delete_offsets(core, &context, r).await),
        93 => api!(r, streams_groups::update_description(r)),
        94 => api!(r, controlled::unregister_controller(core, r).await),
        key => Err(CloseReason::BadRequest(format!("API key {key} is not served"))),
    }
}
