//! Produce (0), v0 to v13. KIP-98 (idempotence), KIP-467 (record errors), KIP-516 (topic ids), KIP-951 (leaders in answers).
//!
//! Two stages. [`handle`] appends to the partitions of this core and sends the others to their owners, in request order; the
//! answer leaves when every partition has told its outcome ([`AppendTarget::finish`]), or at `timeout.ms`.
//! Before version 3 producers send messages of older formats: they are made batches on their way ([`Incoming`]).

use std::borrow::Cow;
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use controller::acl::AclOperation;
use protocol_compat::ErrorCode;
use protocol_compat::hot::produce::{
    ProducePartitionResponse, ProduceRequestView, ProduceResponse,
};
use protocol_compat::hot::{TopicRef, TopicSpan};
use protocol_compat::ids::{PartitionIndex, TopicId};

use super::RequestHeader;
use crate::authorization::DataAccess;
use crate::core::Core;
use crate::core::alarms::Alarm;
use crate::net::connection::{CloseReason, Connection};
use crate::net::pending_produce::PendingProduce;
use crate::net::pending_produce::ProduceError;
use crate::net::pending_produce::Unwritten;
use crate::net::{addresses, link};
use crate::partition::outcome::AppendTarget;
use crate::partition::outcome::place_error;
use crate::partition::{Place, Topic, prefetch};
use crate::produce::{Sent, append_at, invalid_acks, rules};
use crate::quota::ClientLimits;
use crate::replica::Acks;
use crate::runtime::clock::monotonic;
use crate::runtime::placement::CoreId;

fn unanswered(index: PartitionIndex) -> ProducePartitionResponse {
    ProducePartitionResponse {
        index,
        error_code: ErrorCode::RequestTimedOut,
        base_offset: -1,
        log_append_time_ms: -1,
        log_start_offset: -1,
        record_errors: Vec::new(),
        error_message: None,
        current_leader: None,
    }
}

/// Kafka's timeout covers only replication, so a timeout of 0 must leave time for the local write.
const TIMEOUT_MIN: Duration = Duration::from_millis(50);
/// A request that waits for no follower ends with its write or its connection.
const NO_TIMEOUT: Duration = Duration::from_secs(365 * 24 * 3600);

/// Records for a partition of another core.
#[derive(Clone, Debug)]
struct RemotePart {
    topic: TopicId,
    index: PartitionIndex,
    at: u32,
    records: Bytes,
}

/// Takes a request.
///
/// # Errors
/// A body that is no Produce request ends the connection, as in Kafka.
pub(crate) fn handle(
    core: &Rc<Core>,
    connection: &Rc<Connection>,
    header: &RequestHeader,
    body: Bytes,
    limits: Option<&ClientLimits>,
) -> Result<(), CloseReason> {
    if let Some(limits) = limits {
        limits.begin();
        limits.resume(monotonic());
    }
    let version = header.api_version;
    let size_bytes = body.len();
    let request = ProduceRequestView::parse(version, body)
        .map_err(|error| CloseReason::BadRequest(format!("Produce v{version}: {error}")))?;
    let acks = match request.acks {
        0 => Some(Acks::None),
        1 => Some(Acks::Leader),
        -1 => Some(Acks::All),
        _ => None,
    };
    let access = DataAccess::of(core, connection, header);
    let is_transaction_denied = access.is_some_and(|access| !access.allows_transaction(&request));
    let parts_bytes = request.partitions.len() * size_of::<ProducePartitionResponse>();
    let held_bytes = size_bytes + size_of::<PendingProduce>() + parts_bytes;
    let timeout = match acks {
        Some(Acks::All) => {
            Duration::from_millis(u64::try_from(request.timeout_ms).unwrap_or(0)).max(TIMEOUT_MIN)
        }
        _ => NO_TIMEOUT,
    };
    let pending = Rc::new(PendingProduce {
        connection: Rc::clone(connection),
        place: connection.next_place(),
        version,
        correlation_id: header.correlation_id,
        expects_response: acks != Some(Acks::None),
        began: core.now(),
        pace: if core.handover.is_on() { connection.pace(core.now()) } else { Duration::ZERO },
        deadline: core.now() + timeout,
        // One more, taken back at the end, so that the answer cannot leave before all parts are sent.
        remaining: Cell::new(u32::try_from(request.partitions.len()).unwrap_or(u32::MAX - 1) + 1),
        is_answered: Cell::new(false),
        size_bytes,
        held_bytes,
        charges: RefCell::new(connection.memory.take_request(held_bytes, core.now())),
        unwritten: RefCell::new(Unwritten::new(request.partitions.len())),
        response: RefCell::new(ProduceResponse {
            partitions: request.partitions.iter().map(|part| unanswered(part.index)).collect(),
            topics: Vec::new(),
            throttle_time_ms: 0,
            node_endpoints: Vec::new(),
        }),
    });
    let transactional_id = request.transactional_id.as_deref().map(Arc::from);
    let is_brought = header.client_id.as_deref() == Some(link::CLIENT_ID)
        && addresses::is_inter_broker(core.config(), &connection.peer.listener);
    core.in_flight.add(held_bytes);
    if acks != Some(Acks::None) {
        connection.reserve_produce(Rc::clone(&pending));
        core.alarms.set(Alarm::Produce, Some(pending.deadline));
    }
    let mut remote: Vec<(CoreId, Vec<RemotePart>)> = Vec::new();
    let mut parts = request.partitions.into_iter();
    for span in &request.topics {
        // The records of a denied topic are neither validated nor decompressed.
        let allowed = match access {
            None => Ok(()),
            Some(_) if is_transaction_denied => Err(ErrorCode::TransactionalIdAuthorizationFailed),
            Some(access) => access.check_topic(AclOperation::Write, &span.topic),
        };
        let topic = match allowed {
            Ok(()) => resolve(core, span, header.client_id.as_deref()),
            Err(code) => Err(code.into()),
        };
        let rules = topic.as_ref().ok().map(|topic| rules(core, topic, version));
        for at in span.partitions.clone() {
            if let Ok(topic) = &topic
                && (at - span.partitions.start).is_multiple_of(prefetch::GROUP_MAX)
            {
                let count = prefetch::GROUP_MAX.min(span.partitions.end - at);
                topic.prefetch(parts.as_slice().iter().take(count).map(|part| part.index));
            }
            let Some(part) = parts.next() else { break };
            let at = u32::try_from(at).unwrap_or(u32::MAX);
            let (topic, acks) = match (&topic, acks) {
                (Err(error), _) => {
                    if let Some(records) = part.records.filter(|_| allowed.is_ok()) {
                        let (refused, now) = (&core.shared.refused, core.now());
                        match &span.topic {
                            TopicRef::Name(name) => {
                                refused.note(&**name, part.index, &records, error.code, now)
                            }
                            TopicRef::Id(id) => {
                                refused.note(id, part.index, &records, error.code, now)
                            }
                        }
                    }
                    pending.set(core, at, Err(error.clone()));
                    continue;
                }
                (Ok(topic), None) => {
                    let records = part.records.unwrap_or_default();
                    pending.set(core, at, Err(invalid_acks(topic, part.index, &records, version)));
                    continue;
                }
                (Ok(topic), Some(acks)) => (topic, acks),
            };
            let records = part.records.unwrap_or_default();
            let target = AppendTarget::Local { pending: Rc::clone(&pending), at };
            match (topic.place(part.index), &rules) {
                (Place::Remote(owner), _) => {
                    let part = RemotePart { topic: topic.id, index: part.index, at, records };
                    match remote.iter_mut().find(|(core, _)| *core == owner) {
                        Some((_, list)) => list.push(part),
                        None => remote.push((owner, vec![part])),
                    }
                }
                (place, Some(rules)) => {
                    let transactional_id = transactional_id.as_ref();
                    let sent = Sent { records, transactional_id, is_brought, acks };
                    append_at(core, (topic, part.index, place), sent, rules, target);
                }
                (place, None) => target.finish(core, Err(place_error(&place).into())),
            }
        }
    }
    pending.response.borrow_mut().topics = request.topics;
    for (owner, list) in remote {
        let acks = acks.unwrap_or(Acks::Leader);
        let how = (acks, transactional_id.clone(), is_brought);
        send_remote(core, owner, list, &pending, how);
    }
    if let Some(limits) = limits {
        pending.throttle(limits);
    }
    pending.part_ended(core);
    Ok(())
}

fn send_remote(
    core: &Rc<Core>,
    owner: CoreId,
    list: Vec<RemotePart>,
    pending: &Rc<PendingProduce>,
    (acks, transactional_id, is_brought): (Acks, Option<Arc<str>>, bool),
) {
    let parts = list.clone();
    let request = core.remote.register(Rc::clone(pending), u32::try_from(parts.len()).unwrap_or(0));
    let (from, version) = (core.id, pending.version);
    let sent = core.shared.mailbox(owner).request(move |core| {
        for RemotePart { topic, index, at, records } in list {
            let target = AppendTarget::Remote { core: from, request, at };
            let Some(topic) = core.partitions.topic_by_id(topic) else {
                let code = ErrorCode::UnknownTopicOrPartition;
                core.shared.refused.note(topic, index, &records, code, core.now());
                target.finish(core, Err(code.into()));
                continue;
            };
            let (rules, place) = (rules(core, &topic, version), topic.place(index));
            let transactional_id = transactional_id.as_ref();
            let sent = Sent { records, transactional_id, is_brought, acks };
            append_at(core, (&topic, index, place), sent, &rules, target);
        }
    });
    if sent.is_err() {
        core.remote.cancel(request);
        for RemotePart { topic, index, at, records } in parts {
            core.shared.refused.note(
                topic,
                index,
                &records,
                ErrorCode::RequestTimedOut,
                core.now(),
            );
            let busy = ProduceError::text(
                ErrorCode::RequestTimedOut,
                "the core that owns the partition is overloaded",
            );
            pending.set(core, at, Err(busy));
        }
    }
}

fn resolve(
    core: &Core,
    span: &TopicSpan,
    client_id: Option<&str>,
) -> Result<Rc<Topic>, ProduceError> {
    let topic = match &span.topic {
        TopicRef::Name(name) => core.partitions.topic_by_name(name),
        TopicRef::Id(id) => match core.partitions.topic_by_id(*id) {
            Some(topic) => Some(topic),
            None => return Err(ErrorCode::UnknownTopicId.into()),
        },
    };
    let topic = topic.ok_or(ErrorCode::UnknownTopicOrPartition)?;
    if !topic.rules.produce.permits(client_id, || core.config().runs_owner_of(topic.rules)) {
        return Err(ProduceError {
            code: ErrorCode::InvalidTopicException,
            message: Some(Cow::Owned(format!("Cannot append to internal topic {}", topic.name))),
            record_errors: Vec::new(),
        });
    }
    Ok(topic)
}
