//! Fetch (1), v0 to v18. KIP-74 (limits), KIP-227 (sessions), KIP-320 (epochs), KIP-516 (topic ids), KIP-951.
//!
//! A request waits until it has `min_bytes`, or until `max_wait_ms` has passed: see [`crate::fetch`].
//! Consumers from before version 4 read another format ([`read_messages`]).

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use protocol_compat::ErrorCode;
use protocol_compat::api_table::Api;
use protocol_compat::hot::fetch_request::FetchRequest;
use protocol_compat::hot::fetch_response::{Chunk, FetchPartitionResponse, FetchResponse, encode};
use protocol_compat::hot::{TopicRef, TopicSpan};
use protocol_compat::ids::{BrokerEpoch, BrokerId};

use super::RequestHeader;
use crate::authorization::DataAccess;
use crate::core::Core;
use crate::fetch::assemble::{name_fetch_leaders, trim};
use crate::fetch::closest::send_away;
use crate::fetch::gather::Visits;
use crate::fetch::incremental::{self, Incremental};
use crate::fetch::long_poll::{Wait, read_without_session};
use crate::fetch::messages::{BATCHES_SINCE, read_messages};
use crate::fetch::read::{Read, ReadRules};
use crate::fetch::session::{Context, Planned, Reader, may_keep};
use crate::net::addresses::is_inter_broker;
use crate::net::connection::{CloseReason, Connection};
use crate::net::context::FETCH;
use crate::net::error_table::translate;
use crate::partition::Topic;
use crate::quota::{self, ClientLimits};
use crate::runtime::clock::monotonic;
use crate::runtime::stats::counters::Flow;

/// The first version whose consumers may read from followers (KIP-392).
const FOLLOWERS_SINCE: i16 = 11;

/// The pause after an empty response to a request that had no memory to wait in.
const EMPTY_POLL_PAUSE: Duration = Duration::from_millis(200);

/// Answers a request.
///
/// # Errors
/// A body that is no Fetch request ends the connection.
pub(crate) async fn handle(
    core: &Rc<Core>,
    connection: &Rc<Connection>,
    header: &RequestHeader,
    body: Bytes,
    limits: Option<&ClientLimits>,
) -> Result<(), CloseReason> {
    let version = header.api_version;
    let mut request = FetchRequest::parse(version, body)
        .map_err(|error| CloseReason::BadRequest(format!("Fetch v{version}: {error}")))?;
    let access = DataAccess::of(core, connection, header);
    let claims_replica = request.replica_id.is_some_and(|id| id.0 >= 0);
    let is_follower = claims_replica && access.is_none_or(|access| access.allows_replication());
    // Without an authorizer any client can send a replica id, so the listener counts as well.
    let limits = limits
        .filter(|_| !is_follower || !is_inter_broker(core.config(), &connection.peer.listener));
    let place = connection.reserve();
    if access.is_some()
        && core.sessions.borrow().is_foreign(request.session_id, connection.principal())
    {
        // No session has this id.
        request.session_id = 0;
    }
    let reader = Reader {
        connection: connection.number,
        acl_version: access.map(|access| access.acl_version()),
        version,
        isolation_level: request.isolation_level,
        follower: follower(&request),
    };
    let mut withheld = None;
    let (mut response, reads) = match incremental::open(core, version, &request, reader).await {
        Ok((mut context, mut visits, session)) => {
            let most = limits.map_or(u32::MAX, |limits| limits.fetch_max_bytes(core.now()));
            let max_bytes = most.min(core.config().fetch_max_bytes);
            let max_bytes = match is_follower {
                true => max_bytes,
                false => max_bytes.min(connection.memory.fetch_bytes_max()),
            };
            let check = |visits: &mut Visits| {
                let denied = access.map(|it| it.unreadable(claims_replica, &visits.planned));
                denied.into_iter().flatten().for_each(|(at, code)| visits.deny(at, code));
            };
            if !is_follower {
                check(&mut visits);
            }
            let checked = visits.planned.len();
            let fetch = Fetch { core, connection, version, request: &request, max_bytes };
            fetch.read(session.as_ref(), &mut visits).await;
            // A request that waited for records gets none that it has since lost the right to read,
            // nor any of a partition that joined it unchecked.
            if access.map(|access| access.acl_version()) != reader.acl_version
                || !is_follower && visits.planned.len() > checked
            {
                check(&mut visits);
            }
            withheld = limits.and_then(|limits| {
                let size_bytes = visits.reads.iter().map(|it| u64::from(it.size_bytes())).sum();
                limits.admit_fetch(monotonic(), size_bytes).err()
            });
            let is_kept = may_keep(visits.reads.iter().map(|read| read.error), is_follower);
            let (mut response, reads) = if withheld.is_some() {
                (throttled(context), Vec::new())
            } else {
                if session.is_some_and(|session| !session.complete(core, &visits)) {
                    context = Context::Sessionless;
                }
                let Visits { planned, reads, .. } = visits;
                answer(core, connection, version, is_follower, context, &planned, reads)
            };
            if !is_kept {
                core.sessions.borrow_mut().close(std::mem::take(&mut response.session_id));
            }
            (response, reads)
        }
        Err(code) => (empty(code), Vec::new()),
    };
    if is_follower && request.session_epoch == 0 {
        core.sessions.borrow_mut().bind_follower(response.session_id, connection.number);
    }
    if access.is_some() && response.session_id != 0 {
        core.sessions.borrow_mut().set_owner(response.session_id, connection.principal());
    }
    incremental::release_watches(core);
    let encode = |response: &FetchResponse| {
        encode(version, header.correlation_id, response)
            .map_err(|error| CloseReason::BadRequest(format!("Fetch v{version} response: {error}")))
    };
    let mut chunks = encode(&response)?;
    if let Some(limits) = limits {
        let now = monotonic();
        let wait = withheld.unwrap_or_else(|| limits.fetched(now, framing_bytes(&chunks)));
        let wait = wait.max(limits.worked(now));
        if !wait.is_zero() {
            response.throttle_time_ms = quota::millis(wait);
            chunks = encode(&response)?;
            connection.mute(now, wait);
        }
    }
    core.counters.told(FETCH, core.now(), response.error_code, 1);
    core.counters.mark_fetch(is_follower);
    if is_follower {
        core.shared.contact.follower_fetched(core.now());
    }
    connection.complete(core, place, |out| {
        for chunk in chunks {
            match chunk {
                Chunk::Bytes(bytes) => out.push_bytes(bytes),
                Chunk::Records(at) => {
                    let Some(read) = reads.get(at) else { continue };
                    if let Some(slice) = &read.slice {
                        out.push_file(slice.file.clone(), slice.pos, slice.len);
                    } else if let Some(messages) = &read.messages {
                        out.push_bytes(messages.clone());
                    }
                }
            }
        }
    });
    Ok(())
}

/// The size of a response without its records.
fn framing_bytes(chunks: &[Chunk]) -> u64 {
    let size = |chunk: &Chunk| match chunk {
        Chunk::Bytes(bytes) => bytes.len() as u64,
        Chunk::Records(_) => 0,
    };
    chunks.iter().map(size).sum()
}

/// A response over the quota is empty (KIP-219), because a client can escape a muted connection by
/// opening another one. The session does not record what was withheld.
fn throttled(context: Context) -> FetchResponse {
    let session_id = match context {
        Context::Incremental { id } => id,
        Context::Sessionless | Context::Full => 0,
    };
    FetchResponse { session_id, ..empty(ErrorCode::None) }
}

fn empty(error_code: ErrorCode) -> FetchResponse {
    FetchResponse {
        throttle_time_ms: 0,
        error_code,
        session_id: 0,
        topics: Vec::new(),
        partitions: Vec::new(),
        node_endpoints: Vec::new(),
    }
}

fn follower(request: &FetchRequest) -> Option<(BrokerId, Option<BrokerEpoch>)> {
    request.replica_id.filter(|id| id.0 >= 0).map(|id| (id, request.replica_epoch))
}

/// A request that is being served.
struct Fetch<'a> {
    core: &'a Rc<Core>,
    connection: &'a Connection,
    version: i16,
    request: &'a FetchRequest,
    /// The broker's and the quota's limit on the response.
    max_bytes: u32,
}

impl Fetch<'_> {
    /// Reads the partitions that are not denied.
    async fn read(&self, session: Option<&Incremental>, visits: &mut Visits) {
        let Self { core, connection, version, request, .. } = *self;
        let follower = follower(request);
        let from_any = version >= FOLLOWERS_SINCE;
        let has_rack = follower.is_none() && from_any && !request.rack_id.is_empty();
        let rules = ReadRules {
            read_committed: request.isolation_level == 1,
            max_bytes: u32::try_from(request.max_bytes).unwrap_or(0).min(self.max_bytes),
            follower,
            from_any,
            is_rack_aware: has_rack && core.config().reads_from_closest,
            is_again: false,
            tells_commits: follower.is_some() && core.config().reads_from_closest,
        };
        let max_wait = Duration::from_millis(u64::try_from(request.max_wait_ms).unwrap_or(0));
        let may_wait = connection.memory.may_long_poll();
        let wait = Wait {
            // A full response does not wait, also if a quota or the broker has lowered its limit.
            min_bytes: u32::try_from(request.min_bytes).unwrap_or(0).min(rules.max_bytes).into(),
            max: if may_wait { max_wait } else { Duration::ZERO },
        };
        // A follower's next request adds partitions, which must not wait.
        let until = async {
            match follower {
                Some(_) => connection.has_sent_more().await,
                None => connection.poll_interrupted(max_wait).await,
            }
        };
        if !self.convert_or_redirect(visits, rules, wait).await {
            match session {
                Some(session) => session.read(core, visits, rules, wait, until).await,
                None => read_without_session(core, visits, rules, wait, until).await,
            }
        }
        if !may_wait && visits.reads.iter().all(|read| read.size_bytes() == 0) {
            // The next request waits instead, before it is decoded.
            connection.mute(core.now(), max_wait.min(EMPTY_POLL_PAUSE));
        }
        let limit = |it: &Planned| u32::try_from(it.partition.partition_max_bytes).unwrap_or(0);
        trim(&mut visits.reads, visits.planned.iter().map(limit), rules.max_bytes);
    }

    /// Serves a consumer that needs an old message format or has a closer replica, if this is one.
    async fn convert_or_redirect(&self, visits: &mut Visits, rules: ReadRules, wait: Wait) -> bool {
        let Self { core, connection, version, request, .. } = *self;
        if version >= BATCHES_SINCE && !rules.is_rack_aware {
            return false;
        }
        let allowed = visits.allowed();
        let planned: Vec<_> = allowed.iter().map(|at| visits.planned[*at].clone()).collect();
        let reads = if planned.is_empty() {
            None
        } else if version < BATCHES_SINCE {
            let until = connection.poll_interrupted(wait.max);
            Some(Box::pin(read_messages(core, version, &planned, rules, wait, until)).await)
        } else {
            send_away(core, &connection.peer, &request.rack_id, &planned, rules).await
        };
        let Some(reads) = reads else { return false };
        allowed.into_iter().zip(reads).for_each(|(at, read)| visits.reads[at] = read);
        true
    }
}

fn answer(
    core: &Rc<Core>,
    connection: &Rc<Connection>,
    version: i16,
    is_follower: bool,
    context: Context,
    planned: &[Planned],
    mut reads: Vec<Read>,
) -> (FetchResponse, Vec<Read>) {
    let mut partitions: Vec<_> = planned
        .iter()
        .zip(&mut reads)
        .map(|(planned, read)| partition_answer(version, planned, read))
        .collect();
    let mut planned_out: Vec<&Planned> = planned.iter().collect();
    let session_id = match context {
        Context::Sessionless => 0,
        Context::Full => {
            let mut sessions = core.sessions.borrow_mut();
            sessions.begin(version, planned, &partitions, is_follower, core.now())
        }
        Context::Incremental { id } => {
            let selected = core.sessions.borrow_mut().select(id, &partitions);
            keep(&mut partitions, &selected);
            keep(&mut reads, &selected);
            keep(&mut planned_out, &selected);
            id
        }
    };
    if is_follower {
        count_replicated(core, &planned_out, &partitions);
    } else {
        count(core, &planned_out, &partitions);
    }
    let mut response = FetchResponse {
        throttle_time_ms: 0,
        error_code: ErrorCode::None,
        session_id,
        topics: spans(&planned_out),
        partitions,
        node_endpoints: Vec::new(),
    };
    name_fetch_leaders(core, &connection.peer, version, &planned_out, &mut response);
    (response, reads)
}

fn count(core: &Core, planned: &[&Planned], answers: &[FetchPartitionResponse]) {
    core.counters.told_each(FETCH, core.now(), answers.iter().map(|part| part.error_code));
    let mut topic: Option<(&TopicRef, Rc<Topic>)> = None;
    for (planned, answer) in planned.iter().zip(answers) {
        let bytes = answer.records_size_bytes.unwrap_or(0);
        // As Kafka counts them: not what a client could not know, such as that the leader moved.
        let is_failed =
            matches!(answer.error_code, ErrorCode::CorruptMessage | ErrorCode::UnknownServerError);
        if bytes == 0 && !is_failed {
            continue;
        }
        if topic.as_ref().is_none_or(|(last, _)| **last != planned.topic) {
            topic = core.partitions.topic(&planned.topic).map(|topic| (&planned.topic, topic));
        }
        let Some((_, topic)) = &topic else { continue };
        core.count(topic, Flow::BytesOut, u64::from(bytes));
        core.count(topic, Flow::FailedFetchRequests, u64::from(is_failed));
    }
}

/// Counts what followers get.
fn count_replicated(core: &Core, planned: &[&Planned], answers: &[FetchPartitionResponse]) {
    for (planned, answer) in planned.iter().zip(answers) {
        let bytes = u64::from(answer.records_size_bytes.unwrap_or(0));
        if bytes > 0
            && let Some(topic) = core.partitions.topic(&planned.topic)
        {
            let (config, own) = (topic.config(), (answer.partition, core.shared.node_id()));
            let throttle = &core.shared.throttles.leader;
            throttle.count(&config.throttled_leaders, own, bytes, core.now());
            core.counters.replication.bytes_out.update(|count| count + bytes);
        }
    }
}

fn partition_answer(version: i16, planned: &Planned, read: &mut Read) -> FetchPartitionResponse {
    FetchPartitionResponse {
        partition: planned.partition.partition,
        error_code: translate(Api::Fetch, version, read.error),
        high_watermark: read.high_watermark,
        last_stable_offset: read.last_stable_offset,
        log_start_offset: read.log_start_offset,
        diverging_epoch: read.diverging_epoch,
        current_leader: None,
        snapshot_id: None,
        aborted_transactions: read.aborted.take(),
        preferred_read_replica: read.preferred.map_or(-1, |id| id.0),
        records_size_bytes: Some(read.size_bytes()),
    }
}

fn keep<T>(list: &mut Vec<T>, selected: &[bool]) {
    let mut selected = selected.iter();
    list.retain(|_| selected.next().copied().unwrap_or(true));
}

/// Neighbours of one topic share an entry.
fn spans(planned: &[&Planned]) -> Vec<TopicSpan> {
    let mut spans: Vec<TopicSpan> = Vec::new();
    for (at, planned) in planned.iter().enumerate() {
        match spans.last_mut() {
            Some(last) if last.topic == planned.topic => last.partitions.end = at + 1,
            _ => spans.push(TopicSpan { topic: planned.topic.clone(), partitions: at..at + 1 }),
        }
    }
    spans
}
