//! ShareFetch (78) and ShareAcknowledge (79), v1 to v2. KIP-932, KIP-1206 (strict limits), KIP-1222 (renewed locks).
//!
//! Both take acknowledgements first, and answer them once they outlast a crash. Records are read as for Fetch, and sent from
//! their files.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use controller::acl::AclOperation;
use indexmap::IndexMap;
use kafka_protocol::messages as m;
use kelda_client::client::text;
use kelda_coordinator::share_partition::{AckBatch, AckError, Acknowledge};
use protocol_compat::ErrorCode;
use protocol_compat::api_table::Api;
use protocol_compat::codec::{self, CodecError, ShareAcknowledgeResponse, ShareModes};
use protocol_compat::hot::TopicRef;
use protocol_compat::hot::fetch_response::Chunk;
use protocol_compat::hot::share_fetch::{
    AcquiredRecords, ShareFetchResponse, SharePartitionResponse, encode,
};
use protocol_compat::ids::{PartitionIndex, TopicId};

use super::RequestHeader;
use crate::authorization::{DataAccess, UNREADABLE_IN_SESSION_MAX};
use crate::core::Core;
use crate::net::connection::{CloseReason, Connection};
use crate::net::error_table::translate;
use crate::quota::limit::Limit;
use crate::quota::{self, ClientLimits};
use crate::runtime::clock::monotonic;
use crate::runtime::tasks::{self, Task};
use crate::share::acquire::{self, Taken};
use crate::share::long_poll;
use crate::share::session::{Ended, FINAL_EPOCH, INITIAL_EPOCH, Places, Reader};
use crate::share::state::key;

type Place = (TopicId, PartitionIndex);
/// What is said of records, by partition, in the order of the request.
type Acks = IndexMap<Place, Result<Vec<AckBatch>, AckError>>;
type Acked = BTreeMap<Place, AckError>;

const SHARE_FETCH: i16 = 78;

/// Answers a ShareFetch.
///
/// # Errors
/// A body that is no ShareFetch request ends the connection.
pub(crate) async fn handle(
    core: &Rc<Core>,
    connection: &Rc<Connection>,
    header: &RequestHeader,
    body: Bytes,
    limits: Option<&ClientLimits>,
) -> Result<(), CloseReason> {
    let version = header.api_version;
    let unreadable =
        |error: CodecError| CloseReason::BadRequest(format!("ShareFetch v{version}: {error}"));
    let place = connection.reserve();
    let modes = ShareModes::read(SHARE_FETCH, version, &body);
    let mut request: m::ShareFetchRequest =
        codec::decode_request(SHARE_FETCH, version, body).map_err(unreadable)?;
    request.max_wait_ms = request.max_wait_ms.min(connection.memory.share_wait_max_ms());
    let access = DataAccess::of(core, connection, header);
    let fetched = fetch(core, connection, &request, modes, limits, access).await;
    let (mut response, taken) = match fetched {
        Ok(answer) => answer,
        Err(code) => (empty(code, 0), Vec::new()),
    };
    response.error_code = translate(Api::ShareFetch, version, response.error_code);
    for part in response.topics.iter_mut().flat_map(|(_, partitions)| partitions) {
        part.error_code = translate(Api::ShareFetch, version, part.error_code);
        part.acknowledge_error_code =
            translate(Api::ShareAcknowledge, version, part.acknowledge_error_code);
    }
    if let Some(limits) = limits {
        let now = monotonic();
        let wait = limits.fetch_throttle(now).max(limits.worked(now));
        response.throttle_time_ms = quota::millis(wait);
        connection.mute(now, wait);
    }
    core.counters.told(SHARE_FETCH, core.now(), response.error_code, 1);
    if let Some(limit) = Limit::of(Api::ShareFetch, response.error_code) {
        limit.report(core, header.client_id.as_deref());
    }
    let codes = response.topics.iter().flat_map(|(_, list)| list).map(|part| part.error_code);
    core.counters.told_each(SHARE_FETCH, core.now(), codes);
    let chunks = encode(header.correlation_id, &response).map_err(|error| {
        CloseReason::BadRequest(format!("ShareFetch v{version} response: {error}"))
    })?;
    connection.complete(core, place, |out| {
        for chunk in chunks {
            match chunk {
                Chunk::Bytes(bytes) => out.push_bytes(bytes),
                Chunk::Records(at) => {
                    if let Some(Some(slice)) = taken.get(at) {
                        out.push_file(slice.file.clone(), slice.pos, slice.len);
                    }
                }
            }
        }
    });
    Ok(())
}

type Slices = Vec<Option<storage::log::LogSlice>>;

fn empty(error_code: ErrorCode, lock_timeout_ms: i32) -> ShareFetchResponse {
    ShareFetchResponse {
        throttle_time_ms: 0,
        error_code,
        lock_timeout_ms,
        topics: Vec::new(),
        node_endpoints: Vec::new(),
    }
}

async fn fetch(
    core: &Rc<Core>,
    connection: &Rc<Connection>,
    request: &m::ShareFetchRequest,
    modes: ShareModes,
    limits: Option<&ClientLimits>,
    access: Option<DataAccess<'_>>,
) -> Result<(ShareFetchResponse, Slices), ErrorCode> {
    let check_group = || match access.zip(request.group_id.as_ref()) {
        Some((access, group)) if !access.allows_share_group(group) => {
            Err(ErrorCode::GroupAuthorizationFailed)
        }
        _ => Ok(()),
    };
    let check_topic = |id: TopicId| {
        access.map_or(Ok(()), |access| access.check_topic(AclOperation::Read, &TopicRef::Id(id)))
    };
    check_group()?;
    let acl_version = access.map(|access| access.acl_version());
    let reader = reader(request.group_id.as_ref(), request.member_id.as_deref())?;
    let epoch = request.share_session_epoch;
    let named = request.topics.iter().flat_map(|topic| {
        let id = TopicId(topic.topic_id);
        topic.partitions.iter().map(move |partition| (id, partition))
    });
    let mut acks = Acks::new();
    for (id, partition) in named.clone().filter(|(_, p)| !p.acknowledgement_batches.is_empty()) {
        let batches = partition.acknowledgement_batches.iter();
        let batches = batches.map(|b| (b.first_offset, b.last_offset, &*b.acknowledge_types));
        let place = (id, PartitionIndex(partition.partition_index));
        let allowed = check_topic(id).map_err(|code| AckError { code, message: None });
        let batches = checked(batches, modes.is_renew);
        acks.insert(place, batches.and_then(|batches| allowed.map(|()| batches)));
    }
    let sizes = [request.max_bytes, request.min_bytes, request.max_records, request.max_wait_ms];
    if modes.has_unknown_mode
        || request.max_records < 0
        || (epoch == INITIAL_EPOCH && !acks.is_empty())
        || (modes.is_renew && sizes != [0; 4])
    {
        return Err(ErrorCode::InvalidRequest);
    }
    let lock_ms = lock_ms(core, &reader);
    let ended = enter(core, connection, &reader, epoch)?;
    let acked = acknowledge(core, &reader, acks.clone()).await;
    if let Some(ended) = ended {
        release(core, &reader, ended).await;
        let answers = acks.keys().map(|place| (*place, answer(*place, &acked, None)));
        return Ok(assemble(empty(ErrorCode::None, lock_ms), answers.collect()));
    }
    let added = named.map(|(id, partition)| (id, PartitionIndex(partition.partition_index)));
    let forgotten = request.forgotten_topics_data.iter().flat_map(|topic| {
        topic.partitions.iter().map(|index| (TopicId(topic.topic_id), PartitionIndex(*index)))
    });
    let access_key = (connection.number, acl_version);
    let mut round = long_poll::begin(core, &reader, access_key, added, forgotten).await?;
    let mut places: Places = round.marked.iter().map(|it| it.place).collect();
    let denied: BTreeMap<Place, ErrorCode> =
        places.iter().filter_map(|place| Some((*place, check_topic(place.0).err()?))).collect();
    round.marked.retain(|it| !denied.contains_key(&it.place));
    let allowed: BTreeSet<TopicId> = round.marked.iter().map(|it| it.place.0).collect();
    // A request that waits acquires no records that it has since lost the right to read, nor any
    // of a topic that joined it unchecked.
    let recheck = |id: TopicId| {
        if access.map(|access| access.acl_version()) == acl_version && allowed.contains(&id) {
            return Ok(());
        }
        check_group().and_then(|()| check_topic(id))
    };
    // Renewed locks are answered at once.
    let mut taken = match request.max_records.min(request.max_bytes) {
        ..=0 => IndexMap::new(),
        _ => {
            let is_strict = modes.is_record_limit;
            long_poll::fetch(core, &reader, round, request, is_strict, limits, &recheck).await
        }
    };
    // The response still reports the partitions that the session drops.
    if denied.len() > UNREADABLE_IN_SESSION_MAX {
        let (added, forgotten) = (std::iter::empty(), denied.keys().copied());
        let _ = core.shares.sessions.borrow_mut().update(&reader, added, forgotten);
    }
    if taken.values().any(|taken| taken.error == ErrorCode::GroupAuthorizationFailed) {
        return Err(ErrorCode::GroupAuthorizationFailed);
    }
    let mut answers = Vec::new();
    places.extend(taken.keys());
    for place in &places {
        let denial = denied.get(place).map(|code| Taken::nothing(*code));
        let taken = denial.or_else(|| taken.swap_remove(place)).or_else(|| {
            let is_unknown = core.partitions.topic_by_id(place.0).is_none();
            is_unknown.then(|| Taken::nothing(ErrorCode::UnknownTopicId))
        });
        let has_news = taken.as_ref().is_some_and(|taken| {
            let has_failed = taken.error != ErrorCode::None;
            let is_due = core.shares.sessions.borrow_mut().report(&reader, *place, has_failed);
            is_due || taken.slice.is_some()
        });
        if has_news || acks.contains_key(place) {
            answers.push((*place, answer(*place, &acked, taken)));
        }
    }
    // The partitions that were not visited, or have left the session.
    for place in acks.keys().filter(|place| !places.contains(*place)) {
        answers.push((*place, answer(*place, &acked, None)));
    }
    Ok(assemble(empty(ErrorCode::None, lock_ms), answers))
}

/// Checks who asks.
fn reader(group: Option<&m::GroupId>, member: Option<&str>) -> Result<Reader, ErrorCode> {
    let group = group.filter(|group| !group.is_empty()).ok_or(ErrorCode::InvalidRequest)?;
    let member = member.filter(|member| !member.is_empty()).ok_or(ErrorCode::InvalidRequest)?;
    Ok(Reader { group: group.as_str().into(), member: member.into() })
}

/// Begins, goes on with, or ends a session; gives what an ended one read.
fn enter(
    core: &Core,
    connection: &Connection,
    reader: &Reader,
    epoch: i32,
) -> Result<Option<Ended>, ErrorCode> {
    let mut sessions = core.shares.sessions.borrow_mut();
    match epoch {
        INITIAL_EPOCH => {
            let max =
                core.config().group.share.sessions_max.div_ceil(core.shared.placement.count());
            sessions.begin(reader, connection.number, max, monotonic())?;
            Ok(None)
        }
        FINAL_EPOCH => sessions.end(reader, connection.number).map(Some),
        epoch => sessions.go_on(reader, connection.number, epoch).map(|()| None),
    }
}

fn lock_ms(core: &Core, reader: &Reader) -> i32 {
    let limits = core.config().group.share.limits(&core.image(), &reader.group);
    i32::try_from(limits.lock.as_millis()).unwrap_or(i32::MAX)
}

/// What a request says of records of one partition: batches that rise, each with one type or one for each record.
fn checked<'a>(
    batches: impl Iterator<Item = (i64, i64, &'a [i8])>,
    is_renew: bool,
) -> Result<Vec<AckBatch>, AckError> {
    let invalid = || AckError { code: ErrorCode::InvalidRequest, message: None };
    let mut list: Vec<AckBatch> = Vec::new();
    for (first, last, types) in batches {
        let count = last.checked_sub(first).and_then(|count| usize::try_from(count).ok());
        let fits =
            count.is_some_and(|count| types.len() == 1 || types.len() == count.saturating_add(1));
        let follows = list.last().is_none_or(|before| before.last < first);
        if !fits || !follows || first < 0 || last == i64::MAX {
            return Err(invalid());
        }
        let types = types.iter().map(|number| {
            Acknowledge::from_number(*number).filter(|kind| is_renew || *kind != Acknowledge::Renew)
        });
        let types = types.collect::<Option<Vec<_>>>().ok_or_else(invalid)?;
        list.push(AckBatch { first, last, types });
    }
    Ok(list)
}

/// Has acknowledgements taken, side by side; gives those that failed.
async fn acknowledge(core: &Rc<Core>, reader: &Reader, acks: Acks) -> Acked {
    let mut waiting = Vec::new();
    let mut failed = Acked::new();
    for (place, batches) in acks {
        let unknown = AckError { code: ErrorCode::UnknownTopicId, message: None };
        let batches = match core.partitions.topic_by_id(place.0).ok_or(unknown).and(batches) {
            Ok(batches) => batches,
            Err(error) => {
                failed.insert(place, error);
                continue;
            }
        };
        let key = key(&reader.group, place.0, place.1.0);
        let member = Arc::clone(&reader.member);
        let from = Rc::clone(core);
        let done = tasks::spawn(Task::Request, async move {
            let owner = from.owner_of(place.0, place.1);
            from.on_core_async(owner, move |core| acquire::acknowledge(core, key, member, batches))
                .await
        });
        waiting.push((place, done));
    }
    for (place, done) in waiting {
        let done = match done.await {
            Ok(Ok(done)) => done,
            Ok(Err(_)) | Err(_) => {
                Err(AckError { code: ErrorCode::NotLeaderOrFollower, message: None })
            }
        };
        if let Err(error) = done {
            failed.insert(place, error);
        }
    }
    failed
}

/// Gives back what a consumer has, on all cores.
async fn release(core: &Rc<Core>, reader: &Reader, Ended { places, started }: Ended) {
    long_poll::release_watches(core);
    let keys = places
        .into_iter()
        .map(|(topic, index)| (core.owner_of(topic, index), key(&reader.group, topic, index.0)));
    let member = Arc::clone(&reader.member);
    core.on_owners(keys, move |core, key| acquire::release(core, &key, &member, started)).await;
}

/// A connection has ended, and with it the sessions of its consumers.
pub(crate) fn connection_ended(core: &Rc<Core>, connection: u64) {
    let ended = core.shares.sessions.borrow_mut().connection_ended(connection);
    long_poll::release_watches(core);
    for (reader, Ended { places, started }) in ended {
        for place in places {
            let (key, member) =
                (key(&reader.group, place.0, place.1.0), Arc::clone(&reader.member));
            let owner = core.owner_of(place.0, place.1);
            core.shared
                .mailbox(owner)
                .answer(move |core| acquire::release(core, &key, &member, started));
        }
    }
}

fn answer(
    place: Place,
    acked: &Acked,
    taken: Option<Taken>,
) -> (SharePartitionResponse, Option<storage::log::LogSlice>) {
    let taken = taken.unwrap_or_else(|| Taken::nothing(ErrorCode::None));
    let failed = acked.get(&place);
    let acquired = taken.acquired.iter().map(|batch| AcquiredRecords {
        first_offset: batch.first,
        last_offset: batch.last,
        delivery_count: batch.delivery_count,
    });
    let answer = SharePartitionResponse {
        partition: place.1,
        error_code: taken.error,
        acknowledge_error_code: failed.map_or(ErrorCode::None, |error| error.code),
        acknowledge_error_message: failed.and_then(|error| error.message).map(text),
        current_leader: None,
        records_size_bytes: taken.slice.as_ref().map_or(0, |slice| slice.len),
        acquired: acquired.collect(),
    };
    (answer, taken.slice)
}

/// Puts partitions of one topic together; the slices are in the order of the answer.
fn assemble(
    mut response: ShareFetchResponse,
    answers: Vec<(Place, (SharePartitionResponse, Option<storage::log::LogSlice>))>,
) -> (ShareFetchResponse, Slices) {
    let mut topics: IndexMap<TopicId, Vec<_>> = IndexMap::new();
    for ((topic, _), answer) in answers {
        topics.entry(topic).or_default().push(answer);
    }
    let mut slices = Slices::new();
    for (topic, answers) in topics {
        let (parts, own): (Vec<_>, Slices) = answers.into_iter().unzip();
        response.topics.push((topic, parts));
        slices.extend(own);
    }
    (response, slices)
}

/// Answers a ShareAcknowledge.
pub(crate) async fn acknowledge_only(
    core: &Rc<Core>,
    connection: &Rc<Connection>,
    modes: ShareModes,
    request: m::ShareAcknowledgeRequest,
) -> ShareAcknowledgeResponse {
    match try_acknowledge(core, connection, modes, request).await {
        Ok(answer) => answer,
        Err(code) => {
            let response = m::ShareAcknowledgeResponse::default().with_error_code(code as i16);
            ShareAcknowledgeResponse { response, lock_timeout_ms: 0 }
        }
    }
}

async fn try_acknowledge(
    core: &Rc<Core>,
    connection: &Rc<Connection>,
    modes: ShareModes,
    request: m::ShareAcknowledgeRequest,
) -> Result<ShareAcknowledgeResponse, ErrorCode> {
    use m::share_acknowledge_response as r;
    let reader = reader(request.group_id.as_ref(), request.member_id.as_deref())?;
    if request.share_session_epoch == INITIAL_EPOCH {
        return Err(ErrorCode::InvalidShareSessionEpoch);
    }
    let ended = enter(core, connection, &reader, request.share_session_epoch)?;
    let mut acks = Acks::new();
    for topic in &request.topics {
        for partition in &topic.partitions {
            let batches = partition.acknowledgement_batches.iter();
            let batches = batches.map(|b| (b.first_offset, b.last_offset, &*b.acknowledge_types));
            let place = (TopicId(topic.topic_id), PartitionIndex(partition.partition_index));
            acks.insert(place, checked(batches, modes.is_renew));
        }
    }
    let acked = acknowledge(core, &reader, acks).await;
    if let Some(ended) = ended {
        release(core, &reader, ended).await;
    }
    let topics = request.topics.into_iter().map(|topic| {
        let id = TopicId(topic.topic_id);
        let partitions = topic.partitions.into_iter().map(|partition| {
            let failed = acked.get(&(id, PartitionIndex(partition.partition_index)));
            r::PartitionData::default()
                .with_partition_index(partition.partition_index)
                .with_error_code(failed.map_or(0, |error| error.code as i16))
                .with_error_message(failed.and_then(|error| error.message).map(text))
        });
        r::ShareAcknowledgeTopicResponse::default()
            .with_topic_id(id.0)
            .with_partitions(partitions.collect())
    });
    let response = m::ShareAcknowledgeResponse::default().with_responses(topics.collect());
    Ok(ShareAcknowledgeResponse { response, lock_timeout_ms: lock_ms(core, &reader) })
}
