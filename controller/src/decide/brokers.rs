//! Broker registration and heartbeats.

use crate::records::metadata::{
    BrokerRegistrationChangeRecord, MetadataRecord, RegisterBrokerRecord, UnregisterBrokerRecord,
    register_broker_record,
};
use kafka_protocol::messages::{
    BrokerHeartbeatRequest, BrokerHeartbeatResponse, BrokerRegistrationRequest,
    BrokerRegistrationResponse, UnregisterBrokerRequest, UnregisterBrokerResponse,
};
use protocol_compat::ErrorCode;
use protocol_compat::ids::{BrokerId, DirectoryId, Uuid};

use super::partitions::{BrokerEvent, broker_changes};
use super::sessions::{Claimant, Session, Sessions};
use super::{Context, Decision, directories, text};
use crate::error::RequestError;
use crate::facts::Facts;
use crate::image::BrokerRegistration;
use crate::image::features::METADATA_VERSION;
use crate::image::topics::is_directory;
use crate::log_report;
use crate::restarts::Return;

/// First metadata.version whose registrations name their directories.
const DIRECTORIES_SINCE: i16 = 17;

/// Checks that a request comes from the incarnation that is registered.
pub(crate) fn check_epoch<'a>(
    context: &Context<'a>,
    id: BrokerId,
    epoch: i64,
) -> Result<&'a BrokerRegistration, RequestError> {
    let stale = |message: String| RequestError::new(ErrorCode::StaleBrokerEpoch, message);
    let broker = context
        .image
        .broker(id)
        .ok_or_else(|| stale(format!("No broker registration found for broker id {id}")))?;
    if broker.epoch.0 != epoch {
        return Err(stale(format!(
            "Expected broker epoch {epoch}, but got broker epoch {}",
            broker.epoch
        )));
    }
    Ok(broker)
}

/// BrokerRegistration: the incarnation gets its epoch; it stays fenced until it has caught up.
pub(crate) fn register(
    context: &Context<'_>,
    sessions: &mut Sessions,
    now_ms: u64,
    request: &BrokerRegistrationRequest,
) -> Decision<BrokerRegistrationResponse> {
    let id = BrokerId(request.broker_id.0);
    let before = context.image.broker(id);
    if let Err(error) = check_registration(context, sessions, now_ms, request, before) {
        tracing::debug!(broker = %id, %error, "broker registration rejected");
        return refusal(error.code());
    }
    let mut records = Vec::new();
    let same = before.filter(|before| before.incarnation_id == request.incarnation_id);
    if let Some(before) = before
        && same.is_none()
    {
        // A marker from an older epoch means that the directory was restored from a copy.
        let unflushed =
            log_report::unflushed_topics(request).filter(|_| request.previous_broker_epoch < 0);
        if unflushed.is_some() && sessions.may_share_failure(context, id, now_ms) {
            // The broker retries, and succeeds once its previous incarnation is fenced.
            sessions.end(id, now_ms);
            return refusal(ErrorCode::BrokerNotAvailable);
        }
        // A clean stop leaves a file with the last epoch; without it the end of its logs may be lost.
        let event = if request.previous_broker_epoch == before.epoch.0 || !context.elr_enabled() {
            BrokerEvent::Leaves(id)
        } else if let Some(unflushed) = &unflushed {
            records.extend(super::epochs::unflushed_transactions(context.image, id, unflushed));
            let lacks_directory =
                before.log_dirs.iter().any(|id| !request.log_dirs.contains(&id.0));
            BrokerEvent::Crashed { id, unflushed, lacks_directory }
        } else {
            BrokerEvent::UncleanShutdown(id)
        };
        broker_changes(context, event, &mut records);
    }
    let offset =
        context.next_offset.saturating_add(i64::try_from(records.len()).unwrap_or(i64::MAX));
    let epoch = same.map_or(offset, |same| same.epoch.0);
    sessions.begin(request, epoch, offset, now_ms);
    records.push(MetadataRecord::RegisterBroker(RegisterBrokerRecord {
        // One that registers again stays as it is.
        fenced: same.is_none_or(|same| same.fenced),
        in_controlled_shutdown: same.is_some_and(|same| same.in_controlled_shutdown),
        ..registration(context, request, epoch)
    }));
    Decision { records, response: BrokerRegistrationResponse::default().with_broker_epoch(epoch) }
}

fn refusal(code: ErrorCode) -> Decision<BrokerRegistrationResponse> {
    Decision::answer(
        BrokerRegistrationResponse::default().with_error_code(code.code()).with_broker_epoch(-1),
    )
}

fn registration(
    context: &Context<'_>,
    request: &BrokerRegistrationRequest,
    epoch: i64,
) -> RegisterBrokerRecord {
    let endpoints =
        request.listeners.iter().map(|listener| register_broker_record::BrokerEndpoint {
            name: listener.name.to_string(),
            host: listener.host.to_string(),
            port: listener.port,
            security_protocol: listener.security_protocol,
        });
    let features = request.features.iter().map(|feature| register_broker_record::BrokerFeature {
        name: feature.name.to_string(),
        min_supported_version: feature.min_supported_version,
        max_supported_version: feature.max_supported_version,
    });
    let with_directories = context.image.features().metadata_version() >= DIRECTORIES_SINCE;
    RegisterBrokerRecord {
        broker_id: request.broker_id.0,
        is_migrating_zk_broker: false,
        incarnation_id: request.incarnation_id,
        broker_epoch: epoch,
        end_points: endpoints.collect(),
        features: features.collect(),
        rack: request.rack.as_ref().map(ToString::to_string),
        log_dirs: if with_directories { request.log_dirs.clone() } else { Vec::new() },
        ..RegisterBrokerRecord::default()
    }
}

fn check_registration(
    context: &Context<'_>,
    sessions: &Sessions,
    now_ms: u64,
    request: &BrokerRegistrationRequest,
    before: Option<&BrokerRegistration>,
) -> Result<(), RequestError> {
    let refuse = |code, message: String| Err(RequestError::new(code, message));
    let id = request.broker_id.0;
    if request.cluster_id.as_str() != context.settings.cluster_id {
        return refuse(
            ErrorCode::InconsistentClusterId,
            format!(
                "Expected cluster ID {}, but got cluster ID {}",
                context.settings.cluster_id, request.cluster_id
            ),
        );
    }
    if crate::history::is_foreign(request, context.image) {
        let message = format!("broker {id} has the metadata of another quorum");
        return refuse(ErrorCode::InconsistentClusterId, message);
    }
    if let Some(before) = before
        && before.incarnation_id != request.incarnation_id
        && !before.in_controlled_shutdown
        && sessions.is_taken(before, claimant(context, before, request), now_ms)
    {
        return refuse(
            ErrorCode::DuplicateBrokerRegistration,
            "Another broker is registered with that broker id. If the broker was recently restarted this should \
             self-resolve once the heartbeat manager expires the broker's session."
                .to_owned(),
        );
    }
    if request.is_migrating_zk_broker {
        return refuse(ErrorCode::InvalidRegistration, format!("broker {id} runs with ZooKeeper"));
    }
    check_features(context, request)?;
    if context.image.features().metadata_version() >= DIRECTORIES_SINCE {
        check_directories(context, request)?;
    }
    Ok(())
}

fn claimant(
    context: &Context<'_>,
    before: &BrokerRegistration,
    request: &BrokerRegistrationRequest,
) -> Claimant {
    let shares_directory = before.log_dirs.iter().any(|id| request.log_dirs.contains(&id.0));
    let old = before.endpoints.iter().map(|it| (&*it.host, it.port));
    let new = request.listeners.iter().map(|it| (it.host.as_str(), it.port));
    // One common address proves nothing: many brokers advertise a listener on localhost.
    let same_address = old.eq(new);
    // The active controller's own broker ended with the controller's previous process.
    let has_ended =
        before.id == context.settings.node_id || request.previous_broker_epoch == before.epoch.0;
    match (shares_directory, same_address) {
        (true, true) => Claimant::Restarted,
        (true, false) | (false, true) if has_ended => Claimant::Restarted,
        (true, false) | (false, true) => Claimant::Changed,
        // Registrations name no directories below metadata.version 3.7-IV2.
        (false, false) if before.log_dirs.is_empty() && has_ended => Claimant::Restarted,
        (false, false) => Claimant::Unrelated,
    }
}

fn check_features(
    context: &Context<'_>,
    request: &BrokerRegistrationRequest,
) -> Result<(), RequestError> {
    if !request.features.iter().any(|feature| feature.name.as_str() == METADATA_VERSION) {
        return Err(RequestError::new(
            ErrorCode::InvalidRegistration,
            "Request features do not contain 'metadata.version'",
        ));
    }
    for (name, level) in context.image.features().iter() {
        let supported = request.features.iter().find(|feature| feature.name.as_str() == name);
        let (min, max) =
            supported.map_or((0, 0), |f| (f.min_supported_version, f.max_supported_version));
        if !(min..=max).contains(&level) {
            return Err(RequestError::new(
                ErrorCode::UnsupportedVersion,
                format!(
                    "Unable to register because the broker does not support finalized version {level} of {name}. \
                     The broker wants a version between {min} and {max}, inclusive."
                ),
            ));
        }
    }
    Ok(())
}

fn check_directories(
    context: &Context<'_>,
    request: &BrokerRegistrationRequest,
) -> Result<(), RequestError> {
    let refuse = |message: String| Err(RequestError::new(ErrorCode::InvalidRegistration, message));
    if request.log_dirs.is_empty() {
        return refuse("No directories specified in request".to_owned());
    }
    let mut sorted: Vec<Uuid> = request.log_dirs.clone();
    sorted.sort_unstable();
    if sorted.iter().any(|id| !is_directory(DirectoryId(*id))) {
        return refuse("Reserved directory ID in request".to_owned());
    }
    if sorted.windows(2).any(|pair| pair[0] == pair[1]) {
        return refuse("Duplicate directory ID in request".to_owned());
    }
    for broker in context.image.brokers().filter(|broker| broker.id.0 != request.broker_id.0) {
        if let Some(id) = broker.log_dirs.iter().find(|id| sorted.contains(&id.0)) {
            return refuse(format!(
                "Broker {} is already registered with directory {id}",
                broker.id
            ));
        }
    }
    Ok(())
}

/// Where a broker stands.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum State {
    Fenced,
    Unfenced,
    ControlledShutdown,
    ShutdownNow,
}

/// BrokerHeartbeat: renews the session and moves the broker between its states.
pub(crate) fn heartbeat(
    context: &Context<'_>,
    sessions: &mut Sessions,
    now_ms: u64,
    request: &BrokerHeartbeatRequest,
) -> Decision<BrokerHeartbeatResponse> {
    let id = BrokerId(request.broker_id.0);
    let broker = match check_epoch(context, id, request.broker_epoch) {
        Ok(broker) => broker,
        Err(error) => {
            let response = BrokerHeartbeatResponse::default().with_error_code(error.code().code());
            return Decision::answer(response);
        }
    };
    sessions.reports.replace(broker, log_report::read(request), now_ms);
    let lowest = sessions.lowest_active_offset(context);
    let session = sessions.hear(broker, now_ms);
    session.returning = Return::read(request);
    let next = next_state(context, broker, session, lowest, request);
    let mut records = Vec::new();
    if next != state_of(broker) {
        enter(context, broker, next, &mut records);
    }
    match next {
        _ if next == state_of(broker) => {}
        State::ControlledShutdown => session.shutdown_offset = last_offset(context, &records),
        State::Fenced | State::ShutdownNow => {
            session.caught_up_at = last_offset(context, &records);
        }
        State::Unfenced => session.in_service_ms = Some(now_ms),
    }
    directories::offline(context, broker, &request.offline_log_dirs, &mut records);
    records.extend(directories::cordoned(context, broker, request));
    session.metadata_offset = session.metadata_offset.max(request.current_metadata_offset);
    let response = BrokerHeartbeatResponse::default()
        .with_is_caught_up(request.current_metadata_offset >= session.caught_up_at)
        .with_is_fenced(matches!(next, State::Fenced | State::ShutdownNow))
        .with_should_shut_down(next == State::ShutdownNow);
    sessions.report(id, Facts::of_heartbeat(request, context.image), now_ms);
    if next == State::ShutdownNow {
        sessions.end(id, now_ms);
    }
    Decision { records, response }
}

/// A decision about the broker that has sent a heartbeat, at a monotonic time.
type FollowUp = fn(&Context<'_>, &mut Sessions, BrokerId, u64) -> Vec<MetadataRecord>;

/// What follows a heartbeat. Each step sees the records of those before it.
pub(crate) const AFTER_HEARTBEAT: [FollowUp; 3] = [
    |context, sessions, id, now| super::recovery::elect(context, &sessions.reports, id, now),
    |context, sessions, id, now| Vec::from_iter(sessions.demotions.judge(context, id, now)),
    |context, sessions, id, now| super::elections::move_leaders(context, sessions, id, now),
];

fn state_of(broker: &BrokerRegistration) -> State {
    match (broker.fenced, broker.in_controlled_shutdown) {
        (true, _) => State::Fenced,
        (false, true) => State::ControlledShutdown,
        (false, false) => State::Unfenced,
    }
}

fn next_state(
    context: &Context<'_>,
    broker: &BrokerRegistration,
    session: &Session,
    lowest_active_offset: i64,
    request: &BrokerHeartbeatRequest,
) -> State {
    match state_of(broker) {
        State::Fenced if request.want_shut_down => State::ShutdownNow,
        State::Fenced if request.want_fence => State::Fenced,
        // What it may lead is known once its directories are.
        State::Fenced if directories::has_news(broker, &request.offline_log_dirs) => State::Fenced,
        State::Fenced if request.current_metadata_offset >= session.caught_up_at => State::Unfenced,
        State::Fenced => State::Fenced,
        State::Unfenced => match (request.want_fence, request.want_shut_down) {
            (true, true) => State::ShutdownNow,
            (true, false) => State::Fenced,
            (false, true) if leads_any(context, broker.id) => State::ControlledShutdown,
            (false, true) => State::ShutdownNow,
            (false, false) => State::Unfenced,
        },
        State::ControlledShutdown if leads_any(context, broker.id) => State::ControlledShutdown,
        // The others must know that it leads nothing any more before it goes.
        State::ControlledShutdown
            if session.shutdown_offset != i64::MAX
                && session.shutdown_offset > lowest_active_offset =>
        {
            State::ControlledShutdown
        }
        State::ControlledShutdown | State::ShutdownNow => State::ShutdownNow,
    }
}

fn leads_any(context: &Context<'_>, id: BrokerId) -> bool {
    context.image.topics().iter().any(|topic| topic.partitions().any(|(_, p)| p.leader == Some(id)))
}

fn enter(
    context: &Context<'_>,
    broker: &BrokerRegistration,
    next: State,
    records: &mut Vec<MetadataRecord>,
) {
    let change = BrokerRegistrationChangeRecord {
        broker_id: broker.id.0,
        broker_epoch: broker.epoch.0,
        ..BrokerRegistrationChangeRecord::default()
    };
    match next {
        State::Fenced | State::ShutdownNow => {
            if !broker.fenced {
                fence(context, &[broker.id], records);
            }
        }
        State::Unfenced => {
            tracing::info!(broker = %broker.id, "unfenced broker");
            records.push(MetadataRecord::BrokerRegistrationChange(
                BrokerRegistrationChangeRecord { fenced: -1, ..change },
            ));
            broker_changes(context, BrokerEvent::Returns(broker.id), records);
        }
        State::ControlledShutdown => {
            records.push(MetadataRecord::BrokerRegistrationChange(
                BrokerRegistrationChangeRecord { in_controlled_shutdown: 1, ..change },
            ));
            broker_changes(context, BrokerEvent::Leaves(broker.id), records);
        }
    }
}

/// The offset that the last of the records gets.
fn last_offset(context: &Context<'_>, records: &[MetadataRecord]) -> i64 {
    let count = i64::try_from(records.len()).unwrap_or(i64::MAX);
    context.next_offset.saturating_add(count) - 1
}

fn fence(context: &Context<'_>, ids: &[BrokerId], records: &mut Vec<MetadataRecord>) {
    broker_changes(context, BrokerEvent::Fenced(ids), records);
    for broker in ids.iter().filter_map(|id| context.image.broker(*id)) {
        records.push(MetadataRecord::BrokerRegistrationChange(BrokerRegistrationChangeRecord {
            broker_id: broker.id.0,
            broker_epoch: broker.epoch.0,
            fenced: 1,
            ..BrokerRegistrationChangeRecord::default()
        }));
    }
}

/// UnregisterBroker v0: for brokers that are gone for good. One that lives registers anew.
pub(crate) fn unregister(
    context: &Context<'_>,
    request: &UnregisterBrokerRequest,
) -> Decision<UnregisterBrokerResponse> {
    let id = BrokerId(request.broker_id.0);
    let response = UnregisterBrokerResponse::default();
    let Some(broker) = context.image.broker(id) else {
        let message = format!("Broker ID {id} is not currently registered");
        return Decision::answer(
            response
                .with_error_code(ErrorCode::BrokerIdNotRegistered.code())
                .with_error_message(Some(text(message))),
        );
    };
    let mut records = Vec::new();
    broker_changes(context, BrokerEvent::UncleanShutdown(id), &mut records);
    records.push(MetadataRecord::UnregisterBroker(UnregisterBrokerRecord {
        broker_id: id.0,
        broker_epoch: broker.epoch.0,
    }));
    Decision { records, response: response.with_error_message(Some(text(""))) }
}

/// Ends the session of a broker whose process is gone, so that [`fence_stale`] fences it in this
/// turn. Responds false if the broker is fenced already or has sent a heartbeat since.
pub(crate) fn fence_gone(
    context: &Context<'_>,
    sessions: &mut Sessions,
    now_ms: u64,
    id: BrokerId,
    epoch: i64,
) -> Decision<bool> {
    let is_unfenced = check_epoch(context, id, epoch).is_ok_and(|broker| !broker.fenced);
    Decision::answer(is_unfenced && !sessions.is_heard(id) && sessions.end(id, now_ms))
}

/// Fences brokers whose sessions have ended; call again until there is none.
pub(crate) fn fence_stale(
    context: &Context<'_>,
    sessions: &mut Sessions,
    now_ms: u64,
) -> Option<(Vec<BrokerId>, Vec<MetadataRecord>)> {
    let ids = sessions.due(context, now_ms);
    if ids.is_empty() {
        return None;
    }
    let mut records = Vec::new();
    fence(context, &ids, &mut records);
    for id in &ids {
        sessions.fenced(*id, last_offset(context, &records));
    }
    Some((ids, records))
}

#[cfg(test)]
#[path = "brokers_tests.rs"]
mod tests;
