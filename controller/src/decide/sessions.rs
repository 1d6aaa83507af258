//! Sessions of brokers: how long each may be silent before others lead what it has led.
//!
//! Sessions are volatile. A new active controller starts one for each registered broker, and fences
//! the brokers that send no heartbeat in time. [`Sessions::is_taken`] decides when another process
//! may register with a broker's id.

use std::collections::BTreeMap;

use kafka_protocol::messages::BrokerRegistrationRequest;
use protocol_compat::ids::{BrokerId, Offset};

use super::Context;
use super::activation::SUPPORTED;
use super::demotions::{self, Demotions};
use super::partition_change::Rules;
use super::recovery::Reports;
use super::succession::{Reason, Succession};
use crate::facts::{Cause, Facts, Scope};
use crate::image::{BrokerRegistration, MetadataImage};
use crate::log_report::sends_reports;
use crate::mixed::{KAFKA_SESSION_MS, KELDA_FEATURE};
use crate::restarts::{Return, StopTurn};
use crate::stated::{self, OwnSettings};

/// `reconnect.backoff.max.ms` of librdkafka.
const RECONNECT_MS: u64 = 10_000;
/// The time between two idle records while a disk is short of space.
const LOW_SPACE_IDLE_MS: u64 = 30_000;
/// A broker may be silent for so many of its longest pauses.
const PAUSES: u64 = 3;
/// A pause counts a sixteenth less with every heartbeat after it.
const FORGET: u64 = 16;

/// What the registration of a broker or controller says that it supports: name, lowest and highest level.
pub fn broker_features() -> impl Iterator<Item = (&'static str, i16, i16)> {
    SUPPORTED.iter().copied().chain([(KELDA_FEATURE, 0, 1), (stated::FEATURE, 0, 1)])
}

/// [`broker_features`], and those that stand for the node's own settings.
pub fn node_features(own: &OwnSettings) -> impl Iterator<Item = (String, i16, i16)> {
    let supported = broker_features().map(|(name, min, max)| (name.to_owned(), min, max));
    supported.chain(stated::features(own))
}

/// How a process that registers compares with the registered broker of the same id.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Claimant {
    /// Same directories and same address: the broker has restarted.
    Restarted,
    /// Other directories or another address: a new disk, a moved broker or a duplicate.
    Changed,
    /// Other directories and another address: a replacement or a duplicate.
    Unrelated,
}

/// What the controller knows of a broker besides its registration.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Session {
    pub(super) epoch: i64,
    /// Monotonic milliseconds at its last heartbeat, or at the answer where that was held back.
    heard_ms: u64,
    /// How long it may be silent from then on.
    timeout_ms: u64,
    /// The longest time between two heartbeats, as far as it is not forgotten.
    pause_ms: u64,
    /// It is caught up once it has replayed this: its registration, and what others took over while it was fenced.
    pub(super) caught_up_at: i64,
    /// Newest metadata offset it has replayed.
    pub(super) metadata_offset: i64,
    /// Offset of the last record that ended its leaderships.
    pub(super) shutdown_offset: i64,
    /// When it came into service under this controller.
    pub(super) in_service_ms: Option<u64>,
    /// Whether it was heard of since this controller started.
    is_heard: bool,
    /// Its answer waits until all before this is committed, and it sends nothing before it has that.
    held_until: Option<Offset>,
    /// When the controller learned that the process has ended.
    gone_ms: Option<u64>,
    /// What its last heartbeat said.
    pub(super) returning: Option<Return>,
    /// Since when its heartbeats have reported low space.
    pub(super) low_since_ms: Option<u64>,
}

impl Session {
    fn new(epoch: i64, caught_up_at: i64, now_ms: u64, timeout_ms: u64) -> Self {
        let new = Self { metadata_offset: -1, shutdown_offset: i64::MAX, ..Self::default() };
        Self { epoch, heard_ms: now_ms, timeout_ms, caught_up_at, ..new }
    }

    /// When clients have connected again, by the broker's report or by its unfencing.
    fn reconnected_ms(&self) -> Option<u64> {
        let reported = match self.returning {
            Some(Return::Reconnecting(left_ms)) => Some(self.heard_ms + u64::from(left_ms)),
            Some(Return::Unreached) => Some(u64::MAX),
            None => None,
        };
        reported.max(self.in_service_ms.map(|since| since + RECONNECT_MS))
    }

    fn deadline_ms(&self) -> u64 {
        if let Some(gone_ms) = self.gone_ms {
            return gone_ms;
        }
        match self.held_until {
            Some(_) => u64::MAX,
            None => self.heard_ms.saturating_add(self.timeout_ms),
        }
    }
}

/// Sessions of all registered brokers.
#[derive(Clone, Debug, Default)]
pub(crate) struct Sessions {
    /// `broker.session.timeout.ms`.
    timeout_ms: u64,
    sessions: BTreeMap<BrokerId, Session>,
    /// Fencing is deferred until this time: see [`Sessions::due`].
    deferred_ms: u64,
    /// The log positions that came with the heartbeats.
    pub(crate) reports: Reports,
    /// The facts of each broker's last heartbeat, if it had any.
    reported: BTreeMap<BrokerId, Facts>,
    pub(crate) demotions: Demotions,
    pub(crate) stop_turn: StopTurn,
    succession: Succession,
}

impl Sessions {
    /// Sessions of the brokers that stand in the image when the controller starts.
    pub(crate) fn new(timeout_ms: u64, image: &MetadataImage, now_ms: u64) -> Self {
        let (stop_turn, succession) = (StopTurn::new(now_ms), Succession::new(now_ms));
        let mut all = Self { timeout_ms, stop_turn, succession, ..Self::default() };
        for broker in image.brokers() {
            // Since when it is fenced only the controller before knows.
            let caught_up_at = if broker.fenced { image.offset().0 } else { broker.epoch.0 };
            // It must first hear who leads.
            let timeout_ms = all.least_ms(is_kelda(broker)) * 3 / 2;
            let session = Session::new(broker.epoch.0, caught_up_at, now_ms, timeout_ms);
            all.sessions.insert(broker.id, session);
        }
        all
    }

    /// A broker registers: its session begins.
    pub(super) fn begin(
        &mut self,
        request: &BrokerRegistrationRequest,
        epoch: i64,
        caught_up_at: i64,
        now_ms: u64,
    ) {
        let mut features = request.features.iter();
        let is_kelda = features.any(|feature| feature.name.as_str() == KELDA_FEATURE);
        let session = Session::new(epoch, caught_up_at, now_ms, self.least_ms(is_kelda));
        let id = BrokerId(request.broker_id.0);
        self.sessions.insert(id, Session { is_heard: true, ..session });
    }

    fn least_ms(&self, is_kelda: bool) -> u64 {
        if is_kelda { self.timeout_ms } else { self.timeout_ms.max(KAFKA_SESSION_MS) }
    }

    /// The node that has led was silent for so long already that others were elected: its broker has that much less time to speak up.
    pub(crate) fn hurry(&mut self, image: &MetadataImage, id: BrokerId, silent_ms: u64) {
        if let Some(session) = self.sessions.get_mut(&id)
            && image.broker(id).is_some_and(is_kelda)
        {
            session.timeout_ms = self.timeout_ms.saturating_sub(silent_ms).max(self.timeout_ms / 3);
        }
    }

    /// A heartbeat of a registered broker. Where its pauses are long, as on a machine with too much to do, its session is longer.
    pub(crate) fn hear(&mut self, broker: &BrokerRegistration, now_ms: u64) -> &mut Session {
        let least_ms = self.least_ms(is_kelda(broker));
        let fresh = Session::new(broker.epoch.0, broker.epoch.0, now_ms, 0);
        let session = self.sessions.entry(broker.id).or_insert(fresh);
        if session.epoch != fresh.epoch {
            *session = fresh;
        }
        let silence_ms = now_ms.saturating_sub(session.heard_ms);
        if broker.fenced
            && session.gone_ms.is_none()
            && session.held_until.is_none()
            && (session.timeout_ms..KAFKA_SESSION_MS).contains(&silence_ms)
        {
            self.succession.note_lapse(broker.id, now_ms);
        }
        // What has ended the session was an outage, and no pause.
        let pause_ms = if silence_ms < session.timeout_ms { silence_ms } else { 0 };
        session.pause_ms = pause_ms.max(session.pause_ms - session.pause_ms / FORGET);
        session.timeout_ms = least_ms.max((PAUSES * session.pause_ms).min(KAFKA_SESSION_MS));
        (session.heard_ms, session.is_heard, session.held_until) = (now_ms, true, None);
        session.gone_ms = None;
        session
    }

    /// Replaces the facts of a broker's previous heartbeat.
    pub(super) fn report(&mut self, id: BrokerId, facts: Facts, now_ms: u64) {
        if let Some(session) = self.sessions.get_mut(&id) {
            let since_ms = session.low_since_ms.unwrap_or(now_ms);
            session.low_since_ms = facts.has(id, Cause::LowSpace).then_some(since_ms);
        }
        self.reported.insert(id, facts);
        self.reported.retain(|_, facts| !facts.0.is_empty());
    }

    /// What the brokers in service have reported, and which brokers have just returned. Of those,
    /// the one that clients can reach soonest comes first.
    pub(crate) fn facts(&self, image: &MetadataImage, now_ms: u64) -> Facts {
        let mut returned = Vec::from_iter(self.sessions.iter().filter_map(|(id, session)| {
            let until_ms = session.reconnected_ms().filter(|it| now_ms < *it)?;
            let is_unreached = session.returning == Some(Return::Unreached);
            Some((
                until_ms,
                *id,
                if is_unreached { Cause::Unreachable } else { Cause::Reconnecting },
            ))
        }));
        returned.sort_unstable();
        let is_active = |id| image.broker(id).is_some_and(BrokerRegistration::is_active);
        let reported = self.reported.iter().filter(|it| is_active(*it.0)).flat_map(|it| &it.1.0);
        // A report of a stale broker outlasts its unfencing.
        let reported = reported.copied().filter(|it| it.1 != Cause::Stale || !is_active(it.0));
        Facts(reported.chain(returned.into_iter().map(|it| (it.1, it.2, Scope::Broker))).collect())
    }

    /// When a broker began to report low space.
    pub(super) fn low_since_ms(&self, id: BrokerId) -> Option<u64> {
        self.sessions.get(&id)?.low_since_ms
    }

    /// The time between two idle records, where 0 means none. They would use up a full node's ballast.
    pub(crate) fn idle_interval_ms(&self, configured: u64) -> u64 {
        let is_any_low = self.sessions.values().any(|it| it.low_since_ms.is_some());
        if configured > 0 && is_any_low { configured.max(LOW_SPACE_IDLE_MS) } else { configured }
    }

    /// The brokers whose heartbeats say that peers or clients may not reach them yet.
    pub(crate) fn returning(&self, image: &MetadataImage) -> Vec<BrokerId> {
        let all = self.sessions.iter().filter(|(_, session)| session.returning.is_some());
        all.map(|(id, _)| *id).filter(|id| image.broker(*id).is_some()).collect()
    }

    /// Why this controller should resign, if it should. Call about once a second.
    pub(crate) fn cause_to_resign(&mut self, context: &Context<'_>, now_ms: u64) -> Option<Reason> {
        let is_slow = demotions::is_still_slow(context, context.settings.node_id);
        let is_unheard = |id| self.sessions.get(&id).is_some_and(|it| now_ms >= it.deadline_ms());
        let is_needed = |id| {
            context.image.topics().iter().any(|topic| {
                let rules = Rules::of(context, topic);
                topic
                    .partitions()
                    .any(|(_, it)| it.replicas.contains(&id) && rules.ranking(it).needs(id))
            })
        };
        let mut stale = context.reported.0.iter().filter(|it| it.1 == Cause::Stale).map(|it| it.0);
        let stale = stale.find(|id| is_unheard(*id) && is_needed(*id)).map(Reason::Stale);
        self.succession.cause(is_slow, now_ms).or(stale).filter(|_| demotions::is_enabled(context))
    }

    /// When the next unfenced broker must be fenced.
    pub(crate) fn next_deadline_ms(&self, context: &Context<'_>) -> Option<u64> {
        self.unfenced(context).map(|(_, session)| session.deadline_ms().max(self.deferred_ms)).min()
    }

    /// Puts all fencing off for a moment.
    pub(crate) fn defer(&mut self, now_ms: u64) {
        self.deferred_ms = now_ms + self.timeout_ms.div_ceil(10);
    }

    /// The brokers to fence now, in one change.
    ///
    /// Fencing brokers that died together one by one would shrink each ISR to its last members,
    /// and only those would stay eligible. Fencing therefore waits, for at most two session
    /// timeouts, until every other silent broker has sent a heartbeat or is due as well.
    pub(super) fn due(&mut self, context: &Context<'_>, now_ms: u64) -> Vec<BrokerId> {
        self.deferred_ms = 0;
        let deadlines = self.unfenced(context).map(|(id, session)| (id, session.deadline_ms()));
        let due: Vec<_> = deadlines.filter(|(_, deadline)| *deadline <= now_ms).collect();
        if let Some((id, _)) = due.iter().find(|(id, _)| !is_fenced_jointly(context, *id)) {
            return vec![*id];
        }
        let Some(since) = due.iter().map(|(_, deadline)| *deadline).min() else {
            return Vec::new();
        };
        let limit = since.saturating_add(2 * self.timeout_ms);
        let silent = self.silent(context, now_ms).map(|(_, session)| session.deadline_ms());
        let undecided = silent.filter(|deadline| *deadline > now_ms).min();
        if let Some(next) = undecided.filter(|_| now_ms < limit) {
            self.deferred_ms = next.min(limit);
            return Vec::new();
        }
        due.into_iter().map(|(id, _)| id).collect()
    }

    /// Brokers that may be dead: disconnected, or without a heartbeat for half a session.
    fn silent<'a>(
        &'a self,
        context: &'a Context<'_>,
        now_ms: u64,
    ) -> impl Iterator<Item = (BrokerId, &'a Session)> {
        self.unfenced(context).filter(move |(id, session)| {
            let is_late = session.held_until.is_none()
                && now_ms.saturating_sub(session.heard_ms) > self.timeout_ms / 2;
            (!session.is_heard || is_late) && is_fenced_jointly(context, *id)
        })
    }

    /// Whether another broker may have died together with this one.
    pub(super) fn may_share_failure(
        &self,
        context: &Context<'_>,
        id: BrokerId,
        now_ms: u64,
    ) -> bool {
        is_fenced_jointly(context, id) && self.silent(context, now_ms).any(|(other, _)| other != id)
    }

    /// Ends the session of a broker whose process is gone. Returns false if it had ended already.
    pub(super) fn end(&mut self, id: BrokerId, now_ms: u64) -> bool {
        let open = self.sessions.get_mut(&id).filter(|session| session.gone_ms.is_none());
        let Some(session) = open else { return false };
        session.gone_ms = Some(now_ms);
        true
    }

    fn unfenced<'a>(
        &'a self,
        context: &'a Context<'_>,
    ) -> impl Iterator<Item = (BrokerId, &'a Session)> {
        self.sessions.iter().filter_map(|(&id, session)| {
            let broker = context.image.broker(id)?;
            (!broker.fenced && broker.epoch.0 == session.epoch).then_some((id, session))
        })
    }

    /// Whether the registered broker may still be running, so that `claimant` must wait.
    ///
    /// A live broker is briefly silent after a controller failover or a broken connection, and may
    /// even be fenced. The less the claimant resembles the broker, the longer the silence must be.
    pub(super) fn is_taken(
        &self,
        broker: &BrokerRegistration,
        claimant: Claimant,
        now_ms: u64,
    ) -> bool {
        let session = self.sessions.get(&broker.id).filter(|it| it.epoch == broker.epoch.0);
        let Some(session) = session.filter(|it| it.gone_ms.is_none()) else { return false };
        let silence_ms = match claimant {
            Claimant::Restarted => 0,
            Claimant::Changed if broker.fenced => 0,
            Claimant::Changed => session.timeout_ms.min(KAFKA_SESSION_MS),
            Claimant::Unrelated => KAFKA_SESSION_MS,
        };
        (session.is_heard && now_ms < session.deadline_ms())
            || now_ms.saturating_sub(session.heard_ms) < silence_ms
    }

    /// Whether a broker was heard of since this controller leads, and since it was cut off.
    pub(super) fn is_heard(&self, id: BrokerId) -> bool {
        self.sessions.get(&id).is_some_and(|session| session.is_heard)
    }

    /// The connection by which a broker has sent its heartbeats is broken: if the broker restarts, it need not wait.
    pub(crate) fn cut(&mut self, id: BrokerId) {
        if let Some(session) = self.sessions.get_mut(&id) {
            session.is_heard = false;
        }
    }

    /// The answer to a broker's heartbeat leaves once all before this is committed. Its session begins then.
    pub(crate) fn hold(&mut self, id: BrokerId, until: Offset) {
        if let Some(session) = self.sessions.get_mut(&id) {
            session.held_until = Some(until);
        }
    }

    /// Answers have left.
    pub(crate) fn release(&mut self, committed: Offset, now_ms: u64) {
        for session in self.sessions.values_mut() {
            if session.held_until.take_if(|until| *until <= committed).is_some() {
                session.heard_ms = now_ms;
            }
        }
    }

    /// Others lead what it has led, from this offset on.
    pub(super) fn fenced(&mut self, id: BrokerId, at: i64) {
        if let Some(session) = self.sessions.get_mut(&id) {
            session.caught_up_at = at;
        }
    }

    /// Lowest offset that the brokers in service have replayed.
    pub(super) fn lowest_active_offset(&self, context: &Context<'_>) -> i64 {
        self.unfenced(context)
            .filter(|(id, _)| context.is_active(*id))
            .map(|(_, session)| session.metadata_offset)
            .min()
            .unwrap_or(i64::MAX)
    }
}

fn is_fenced_jointly(context: &Context<'_>, id: BrokerId) -> bool {
    let broker = context.image.broker(id);
    context.elr_enabled()
        && broker.is_some_and(|broker| broker.is_active() && sends_reports(broker))
}

fn is_kelda(broker: &BrokerRegistration) -> bool {
    broker.features.contains_key(KELDA_FEATURE)
}
