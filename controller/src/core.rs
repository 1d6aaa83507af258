//! The controller on its node: decides while it leads, follows the log while another does, and says what is committed.

mod history;
mod periodic;

use std::collections::VecDeque;
use std::sync::Arc;

use kafka_protocol::messages::update_features_request::FeatureUpdateKey;
use kafka_protocol::messages::{
    BrokerHeartbeatRequest, BrokerHeartbeatResponse, UpdateFeaturesRequest, UpdateFeaturesResponse,
};
use kafka_protocol::protocol::StrBytes;
use protocol_compat::ErrorCode;
use protocol_compat::ids::{BrokerId, DirectoryId, LeaderEpoch, Offset, Uuid};
use storage::disk::FileSystem;
use tokio::time::Instant;

use crate::clock::{self, Monotonic};
use crate::controller::{ControllerConfig, QuorumConfig};
use crate::decide::quorum::{QuorumView, ReplicaView, VoterView};
use crate::decide::sessions::Sessions;
use crate::decide::tokens::Tokens;
use crate::decide::{
    Context, Decision, Settings, activation, brokers, elections, features, stored_min_isr, text,
};
use crate::driver::{Leadership, Spawn};
use crate::error::{ControllerError, RequestError};
use crate::image::features::KRAFT_VERSION;
use crate::image::replay::Replay;
use crate::image::{Endpoint, MetadataDelta, MetadataImage};
use crate::not_controller::NotController;
use crate::observer::QuorumEvent;
use crate::raft::log_port::OpenLog;
use crate::raft::node::{Node, Opened, SnapshotJob, Task};
use crate::raft::quorum::{Event, Progress};
use crate::raft::snapshot::{self, SnapshotId};
use crate::records::MetadataRecord;
use crate::records::control::Voter;
use crate::records::metadata::NoOpRecord;

/// What others had sent before a pause is read within this time after it: it says nothing of now.
const AFTER_PAUSE_MS: u64 = 100;
/// The backoff after a snapshot failed.
const SNAPSHOT_RETRY_MS: u64 = 5_000;

/// Sends an answer, once its turn is committed.
pub(crate) type Answer = Box<dyn FnOnce() + Send>;

/// An image for everyone, with what it changes.
pub(crate) type Published = (Arc<MetadataImage>, Arc<MetadataDelta>);

/// Records that are on their way to the disk.
#[derive(Clone, Copy)]
struct Unflushed {
    since: Instant,
    records: usize,
}

/// When a change of the voters is answered.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ToldWhen {
    Committed,
    Written,
}

/// What one turn of the thread came to: it is told once all before `end` is committed.
pub(crate) struct Turn {
    end: Offset,
    image: Option<(MetadataImage, MetadataDelta)>,
    answers: Vec<Answer>,
}

/// The state of a controller: active while its node leads the quorum, and a reader of the log otherwise.
pub(crate) struct Core {
    config: ControllerConfig,
    settings: Settings,
    node: Node,
    replay: Replay,
    sessions: Sessions,
    tokens: Tokens,
    clock: Monotonic,
    /// What was appended, and no flush was asked for.
    unflushed: Option<Unflushed>,
    /// What is being flushed, with the end of each, oldest first.
    flushing: VecDeque<(Offset, Unflushed)>,
    /// Whether something changed that is in no turn.
    changed: bool,
    /// The end of the last records that somebody may wait for: idle ones are synced only with others.
    decided: Offset,
    /// Those of this turn.
    answers: Vec<Answer>,
    /// What is not committed yet, oldest first.
    turns: VecDeque<Turn>,
    /// The newest image that was published, or that of the snapshot at the start.
    published: Arc<MetadataImage>,
    has_published: bool,
    last_append_ms: u64,
    last_snapshot_ms: u64,
    /// No snapshot starts before this time, which is `u64::MAX` while one is written.
    snapshot_after_ms: u64,
    /// The due snapshot waits for an image that reaches this offset.
    snapshot_target: Option<Offset>,
    last_balance_ms: u64,
    /// When this node last gave up the role because of a fault, and the pause after that.
    resigned: Option<(u64, u64)>,
    /// Who has led, and may be cut off.
    last_leader: Option<BrokerId>,
    leaderless_since: Option<Instant>,
    /// Somebody may lead now who may lose records.
    unclean_is_due: bool,
    /// Whether this epoch has allocated producer ids.
    has_skipped_ids: bool,
}

impl Core {
    /// Opens everything, begins an epoch and writes the first records of it, all durable on return.
    pub(crate) fn open(
        config: ControllerConfig,
        fs: Arc<dyn FileSystem>,
        open_log: Box<OpenLog>,
        clock: Monotonic,
    ) -> Result<Self, ControllerError> {
        let Opened { node, replay, tasks } = Node::open(&config, fs, open_log, clock.now_ms())?;
        let settings = Settings {
            node_id: config.node_id,
            cluster_id: config.cluster_id.clone(),
            static_configs: config.static_configs.clone(),
            broker_config_rules: config.broker_config_rules.clone(),
        };
        let sessions =
            Sessions::new(config.broker_session_timeout_ms, replay.image(), clock.now_ms());
        let published = Arc::new(replay.image().clone());
        let mut core = Self {
            config,
            tokens: Tokens::new(&settings),
            settings,
            node,
            replay,
            sessions,
            clock,
            unflushed: None,
            flushing: VecDeque::new(),
            changed: published.offset().0 >= 0,
            decided: Offset(0),
            answers: Vec::new(),
            turns: VecDeque::new(),
            published,
            has_published: false,
            last_append_ms: 0,
            last_snapshot_ms: 0,
            snapshot_after_ms: 0,
            snapshot_target: None,
            last_balance_ms: 0,
            resigned: None,
            last_leader: None,
            leaderless_since: None,
            unclean_is_due: false,
            has_skipped_ids: false,
        };
        core.carry_out(tasks)?;
        core.end_turn()?;
        Ok(core)
    }

    /// Monotonic milliseconds.
    pub(crate) fn now_ms(&self) -> u64 {
        self.clock.now_ms()
    }

    /// Whether this controller decides.
    pub(crate) fn leads(&self) -> bool {
        self.node.is_leader()
    }

    /// Whether no other controller can have fenced brokers by the end of a session that begins now: it would have had to be elected, and to
    /// wait as [`Sessions::hurry`] says. After a pause of this process only new requests of other voters tell.
    pub(crate) fn is_supported(&self) -> bool {
        let now = self.clock.now_ms();
        let paused = self.clock.paused_ms();
        let then = if paused == 0 { 0 } else { paused + AFTER_PAUSE_MS };
        self.node.is_supported(now, then)
    }

    /// Who leads.
    pub(crate) fn leadership(&self) -> Leadership {
        Leadership {
            epoch: self.node.epoch(),
            leader: self.node.leader(),
            is_current: self.node.is_current() && self.turns.is_empty() && self.has_published,
        }
    }

    /// What is known of brokers besides their registrations.
    pub(crate) fn sessions(&mut self) -> &mut Sessions {
        &mut self.sessions
    }

    /// Another node says something, or a time has come.
    pub(crate) fn feed(&mut self, event: Event) -> Result<(), ControllerError> {
        // The machine must know of all that is in the log before it may have to give it up.
        if self.unflushed.is_some() {
            self.flush()?;
        }
        self.last_leader = self.node.leader().or(self.last_leader);
        let tasks = self.node.handle(self.clock.now_ms(), event)?;
        self.carry_out(tasks)?;
        self.tell_flushed();
        match (self.node.leader(), self.leaderless_since) {
            (None, None) => self.leaderless_since = Some(Instant::now()),
            (Some(_), Some(since)) => {
                self.leaderless_since = None;
                self.tell(QuorumEvent::Elected { took: since.elapsed() });
            }
            (None, Some(_)) | (Some(_), None) => {}
        }
        Ok(())
    }

    /// Does what the node leaves to the controller.
    fn carry_out(&mut self, tasks: Vec<Task>) -> Result<(), ControllerError> {
        for task in tasks {
            match task {
                Task::Lead { epoch, granted } => self.lead(epoch, granted)?,
                Task::StopLeading => self.stop_leading(),
                Task::Commit(offset) if !self.leads() => {
                    let records = offset.0.saturating_sub(self.replay.image().offset().0 + 1);
                    self.node.replay(&mut self.replay, offset)?;
                    let records = usize::try_from(records).unwrap_or(0);
                    // As an answer, the event follows the image that has these records.
                    let observer = self.config.observer.clone();
                    let event = QuorumEvent::Followed { records, end: offset };
                    self.answer(Box::new(move || observer.tell(event)));
                    self.changed = true;
                }
                // The end of the turn looks at it.
                Task::Commit(_) => {}
                Task::Load(replay) => {
                    self.replay = replay.since(self.newest_image());
                    self.changed = true;
                }
            }
        }
        Ok(())
    }

    /// Everything in the log counts from now on, for decisions; others hear of it once it is committed.
    fn lead(&mut self, epoch: LeaderEpoch, granted: Vec<BrokerId>) -> Result<(), ControllerError> {
        let now_ms = clock::now_ms();
        let before = self.last_leader.filter(|id| !granted.contains(id));
        let bootstrap = self.node.begin_epoch(&mut self.replay, epoch, granted, now_ms)?;
        let timeout = self.config.broker_session_timeout_ms;
        self.sessions = Sessions::new(timeout, self.replay.image(), self.clock.now_ms());
        if let Some(before) = before.filter(|_| self.node.leader_was_silent()) {
            self.sessions.hurry(self.replay.image(), before, 2 * self.node.lease_ms());
        }
        self.wrote(1);
        self.unclean_is_due = true;
        self.activate(&bootstrap)
    }

    /// What is not committed may never be: who waits for it is told to ask the next controller.
    fn stop_leading(&mut self) {
        tracing::info!(epoch = %self.node.epoch(), "no longer the active controller");
        // What is committed was decided, and is still to be told.
        let committed = self.node.high_watermark();
        self.turns.retain(|turn| turn.end <= committed);
        self.answers.clear();
        self.flushing.clear();
        self.snapshot_target = None;
        (self.unflushed, self.changed) = (None, false);
        self.replay = Replay::new(self.newest_image().clone());
    }

    /// What others have had, or are about to get.
    fn newest_image(&self) -> &MetadataImage {
        let newest = self.turns.iter().rev().find_map(|turn| turn.image.as_ref());
        newest.map_or_else(|| &*self.published, |(image, _)| image)
    }

    /// An answer of this turn: it goes with what was decided until now, or not at all.
    pub(crate) fn answer(&mut self, answer: Answer) {
        self.answers.push(answer);
    }

    /// Ends the turn: it is made durable. What it has changed, and its answers, come out of [`Core::committed_turn`].
    pub(crate) fn end_turn(&mut self) -> Result<(), ControllerError> {
        if self.leads() {
            if self.changed {
                self.store_min_isr()?;
            }
            self.elect_unclean()?;
            self.fence_stale()?;
            if self.unflushed.is_some() {
                self.flush()?;
            }
        }
        let answers = std::mem::take(&mut self.answers);
        let mut image = None;
        if self.changed {
            image = self.replay.finish();
            self.changed = image.is_none();
        }
        let end = if self.leads() { self.decided } else { Offset(0) };
        if image.is_some() || !answers.is_empty() {
            self.turns.push_back(Turn { end, image, answers });
        }
        Ok(())
    }

    /// The next turn that is committed: an image to publish before the answers are sent.
    pub(crate) fn committed_turn(&mut self) -> Option<(Option<Published>, Vec<Answer>)> {
        if self.turns.front()?.end > self.node.high_watermark() {
            return None;
        }
        let Turn { end, image, answers } = self.turns.pop_front()?;
        self.sessions.release(end, self.clock.now_ms());
        let published = image.map(|(image, mut delta)| {
            delta.from_start = !std::mem::replace(&mut self.has_published, true);
            self.node.adapt_timeouts(self.config.timeouts, &image);
            self.node.adopt_quorum_id(&image);
            self.published = Arc::new(image);
            (Arc::clone(&self.published), Arc::new(delta))
        });
        Some((published, answers))
    }

    fn activate(&mut self, bootstrap: &[MetadataRecord]) -> Result<(), ControllerError> {
        if self.replay.in_transaction() {
            self.append(&[activation::abort_transaction()])?;
        }
        if !bootstrap.is_empty() {
            let records = self.with_context(|context, _, _| activation::first(context, bootstrap));
            self.append(&records)?;
            activation::check_features(self.replay.image().features().levels.iter())?;
        }
        self.record_history()?;
        self.store_min_isr()?;
        self.register_controller()
    }

    fn store_min_isr(&mut self) -> Result<(), ControllerError> {
        let records = self.with_context(|context, _, _| stored_min_isr::follow_files(context));
        self.append(&records)
    }

    fn register_controller(&mut self) -> Result<(), ControllerError> {
        let registration = activation::register_controller(
            self.replay.image().features().metadata_version(),
            &self.settings,
            crate::bootstrap::random_id(),
            &self.config.controller_endpoints,
        );
        self.append(registration.as_slice())
    }

    /// UpdateFeatures, with what follows from the new levels.
    pub(crate) fn update_features(
        &mut self,
        request: &UpdateFeaturesRequest,
        version: i16,
    ) -> Result<UpdateFeaturesResponse, ControllerError> {
        let voters = self.voters();
        let upgrade = |update: &FeatureUpdateKey| update.feature.as_str() == KRAFT_VERSION;
        if voters.is_none() && request.feature_updates.iter().any(upgrade) {
            // Its record names the directory of each.
            return Ok(UpdateFeaturesResponse::default()
                .with_error_code(ErrorCode::InvalidUpdateVersion.code())
                .with_error_message(Some(text(
                    "kraft.version cannot change until every voter has contacted the leader",
                ))));
        }
        let updated = self.decide(|context, _, _| features::update(context, request, version))?;
        if updated.upgrades_kraft {
            let voters = voters.unwrap_or_default();
            let (now, now_ms) = (self.clock.now_ms(), clock::now_ms());
            let tasks = self.node.change_voters(&mut self.replay, voters, now, now_ms)?;
            // The record of the version and that of the voters.
            self.wrote(2);
            self.carry_out(tasks)?;
        }
        // Clusters of an old level have no registrations of controllers.
        let own = self.config.node_id;
        if !request.validate_only && self.replay.image().cluster().controller(own).is_none() {
            self.register_controller()?;
        }
        Ok(updated.response)
    }

    /// The voters of the configuration, and where each is reached: as `controller.quorum.voters` has it, else by its own listeners.
    fn fixed_voters(&self) -> Vec<(BrokerId, Vec<Endpoint>)> {
        let own = &self.config.controller_endpoints;
        match &self.config.quorum {
            QuorumConfig::Static(voters) => voters
                .iter()
                .map(|(id, host, port)| {
                    let endpoint = Endpoint {
                        name: self.default_listener().to_owned(),
                        host: host.clone(),
                        port: *port,
                        security_protocol: own.first().map_or(0, |own| own.security_protocol),
                    };
                    (*id, vec![endpoint])
                })
                .collect(),
            QuorumConfig::Dynamic | QuorumConfig::Joined(_) => {
                vec![(self.config.node_id, own.clone())]
            }
        }
    }

    /// The directory of a replica of the log, once it has been heard of.
    fn directory_of(&self, id: BrokerId) -> Option<DirectoryId> {
        if id == self.config.node_id {
            return Some(self.config.directory_id);
        }
        self.node.progress().find(|its| its.replica.id == id)?.replica.directory
    }

    /// The voters as the log would have them, once all have been heard of.
    fn voters(&self) -> Option<Vec<Voter>> {
        let voters = self.fixed_voters().into_iter();
        let voter = |(id, endpoints): (BrokerId, Vec<Endpoint>)| {
            Some(snapshot::new_voter(id, self.directory_of(id)?, &endpoints))
        };
        voters.map(voter).collect()
    }

    fn default_listener(&self) -> &str {
        self.config.controller_endpoints.first().map_or("CONTROLLER", |endpoint| &endpoint.name)
    }

    /// What requests about the quorum are answered from.
    pub(crate) fn quorum_view(&self) -> QuorumView {
        let voters = match self.node.voters() {
            Some(voters) => voters
                .iter()
                .map(|voter| VoterView {
                    id: voter.id,
                    directory: Some(voter.directory),
                    endpoints: voter.endpoints.clone(),
                })
                .collect(),
            None => {
                let voters = self.fixed_voters().into_iter().map(|(id, endpoints)| VoterView {
                    id,
                    directory: None,
                    endpoints: endpoints
                        .into_iter()
                        .map(|it| (it.name, it.host, it.port))
                        .collect(),
                });
                voters.collect()
            }
        };
        QuorumView {
            cluster_id: self.config.cluster_id.clone(),
            leader: self.config.node_id,
            voters,
            default_listener: self.default_listener().to_owned(),
            epoch: self.node.epoch(),
            log_end: self.node.end(),
            // Idle records are synced with the next that somebody waits for, and a quorum of one needs nobody else for them.
            high_watermark: match self.node.voter_count() {
                1 => self.node.end(),
                _ => self.node.high_watermark(),
            },
            now_ms: clock::now_ms(),
            may_change: self.node.may_change_voters(),
            others: self.node.progress().map(|progress| self.replica_view(progress)).collect(),
        }
    }

    /// Changes the voters, unless that is refused; and gives code and text of the answer.
    pub(crate) fn change_voters<T>(
        &mut self,
        change: Result<T, RequestError>,
        apply: impl FnOnce(&mut Vec<Voter>, T),
        is_told: ToldWhen,
    ) -> Result<(i16, Option<StrBytes>), ControllerError> {
        let change = match change {
            Ok(change) => change,
            Err(error) => return Ok((error.code().code(), Some(text(error.message())))),
        };
        let mut voters = self.node.voters().unwrap_or_default().to_vec();
        apply(&mut voters, change);
        let ids: Vec<_> = voters.iter().map(|voter| voter.id.0).collect();
        tracing::info!(voters = ?ids, "voter set changed");
        let (now, now_ms) = (self.clock.now_ms(), clock::now_ms());
        let tasks = self.node.change_voters(&mut self.replay, voters, now, now_ms)?;
        match is_told {
            ToldWhen::Committed => self.wrote(1),
            ToldWhen::Written => self.count(1),
        }
        self.carry_out(tasks)?;
        Ok((0, None))
    }

    fn replica_view(&self, progress: &Progress) -> ReplicaView {
        let (now, now_ms) = (self.clock.now_ms(), clock::now_ms());
        let wall = |at: u64| now_ms - i64::try_from(now.saturating_sub(at)).unwrap_or(0);
        ReplicaView {
            id: progress.replica.id,
            directory: progress.replica.directory,
            is_voter: self.node.is_voter(progress.replica),
            log_end: progress.end.unwrap_or(Offset(-1)),
            fetched_ms: wall(progress.fetched_at),
            caught_up_ms: progress.caught_up_at.map_or(-1, wall),
        }
    }

    /// What decisions read, the sessions, and the monotonic time.
    pub(crate) fn with_context<T>(
        &mut self,
        f: impl FnOnce(&mut Context<'_>, &mut Sessions, u64) -> T,
    ) -> T {
        let mut new_id: fn() -> Uuid = crate::bootstrap::random_id;
        let mut context = Context {
            image: self.replay.image(),
            settings: &self.settings,
            next_offset: self.node.end().0,
            new_id: &mut new_id,
            quota: None,
            reported: self.sessions.facts(self.replay.image(), self.clock.now_ms()),
            facts: std::cell::OnceCell::new(),
        };
        f(&mut context, &mut self.sessions, self.clock.now_ms())
    }

    /// Decides, appends and replays; the answer may leave after the next flush.
    pub(crate) fn decide<R>(
        &mut self,
        decide: impl FnOnce(&mut Context<'_>, &mut Sessions, u64) -> Decision<R>,
    ) -> Result<R, ControllerError> {
        let decision = self.with_context(decide);
        self.append(&decision.records)?;
        Ok(decision.response)
    }

    /// As [`Core::decide`], for a request that concerns delegation tokens, with the wall clock time.
    pub(crate) fn decide_token<R>(
        &mut self,
        decide: impl FnOnce(&mut Tokens, &mut Context<'_>, i64) -> Decision<R>,
    ) -> Result<R, ControllerError> {
        let mut tokens = std::mem::take(&mut self.tokens);
        let response = self.decide(|context, _, _| decide(&mut tokens, context, clock::now_ms()));
        self.tokens = tokens;
        response
    }

    pub(crate) fn heartbeat(
        &mut self,
        request: &BrokerHeartbeatRequest,
    ) -> Result<BrokerHeartbeatResponse, ControllerError> {
        if !self.is_supported() {
            // It lives, and must not be fenced should this controller only have been slow.
            let (id, now) = (BrokerId(request.broker_id.0), self.clock.now_ms());
            if let Some(broker) = self.replay.image().broker(id)
                && broker.epoch.0 == request.broker_epoch
            {
                self.sessions.hear(broker, now);
            }
            return Ok(request.not_controller());
        }
        self.raise_epochs_above_logs(request)?;
        let beat = |context: &mut Context<'_>, sessions: &mut Sessions, now| {
            brokers::heartbeat(context, sessions, now, request)
        };
        let mut response = self.decide(beat)?;
        self.with_context(|context, _, _| {
            context.reported.attach(&mut response.unknown_tagged_fields)
        });
        let id = BrokerId(request.broker_id.0);
        for step in brokers::AFTER_HEARTBEAT {
            let records =
                self.with_context(|context, sessions, now| step(context, sessions, id, now));
            self.append(&records)?;
        }
        // A slow disk holds the answer back, and the broker sends no more until it has it.
        if self.decided > self.node.high_watermark() {
            self.sessions.hold(id, self.decided);
        }
        Ok(response)
    }

    fn append(&mut self, records: &[MetadataRecord]) -> Result<(), ControllerError> {
        if records.is_empty() {
            return Ok(());
        }
        self.record_losses(records)?;
        self.node.append(&mut self.replay, records, clock::now_ms())?;
        self.unclean_is_due |= records.iter().any(elections::allows_unclean);
        let unclean = records.iter().filter(|record| elections::is_unclean(record)).count();
        if unclean > 0 {
            self.tell(QuorumEvent::UncleanElections(unclean));
        }
        self.wrote(records.len());
        self.last_append_ms = self.clock.now_ms();
        Ok(())
    }

    /// Records that somebody may wait for are in the log.
    fn wrote(&mut self, records: usize) {
        self.count(records);
        (self.changed, self.decided) = (true, self.node.end());
    }

    fn count(&mut self, records: usize) {
        let unflushed =
            self.unflushed.get_or_insert_with(|| Unflushed { since: Instant::now(), records: 0 });
        unflushed.records += records;
    }

    /// Has all that was appended made durable.
    fn flush(&mut self) -> Result<(), ControllerError> {
        if let Some(unflushed) = self.unflushed.take() {
            self.flushing.push_back((self.node.end(), unflushed));
        }
        let tasks = self.node.flush(self.clock.now_ms())?;
        self.carry_out(tasks)?;
        self.tell_flushed();
        Ok(())
    }

    /// Runs disk work in the background from now on. A turn is due after each job.
    pub(crate) fn spawn_jobs_with(&mut self, spawn: Spawn) {
        self.node.spawn_jobs_with(spawn);
    }

    pub(crate) fn is_retrying_writes(&self) -> bool {
        self.node.is_retrying_writes()
    }

    fn tell_flushed(&mut self) {
        let flushed = self.node.flushed();
        while let Some((end, unflushed)) = self.flushing.pop_front_if(|(end, _)| *end <= flushed) {
            self.tell_committed(end, unflushed);
        }
    }

    fn tell_committed(&self, end: Offset, Unflushed { since, records }: Unflushed) {
        self.tell(QuorumEvent::Committed { records, took: since.elapsed(), end });
    }

    pub(crate) fn tell(&self, event: QuorumEvent) {
        self.config.observer.tell(event);
    }

    /// Partitions without a leader get one that may lack records, once that is allowed.
    fn elect_unclean(&mut self) -> Result<(), ControllerError> {
        if !std::mem::take(&mut self.unclean_is_due) {
            return Ok(());
        }
        let records = self.with_context(|context, _, _| elections::unclean(context));
        self.append(&records)
    }

    /// A controller that misses the voters may itself be cut off. Its records would wait, and fence
    /// healthy brokers once the quorum is back.
    fn fence_stale(&mut self) -> Result<(), ControllerError> {
        let now = self.clock.now_ms();
        if !self.node.hears_majority(now) {
            self.sessions.defer(now);
            return Ok(());
        }
        while let Some((ids, records)) =
            self.with_context(|context, sessions, now| brokers::fence_stale(context, sessions, now))
        {
            for id in ids {
                tracing::warn!(broker = %id, "fenced broker: its process exited, or it sent no heartbeat for broker.session.timeout.ms");
            }
            self.append(&records)?;
        }
        Ok(())
    }

    /// Keeps the log moving when nothing happens, as Kafka's observers expect. Where there are none nobody waits for it, and nothing
    /// is synced.
    pub(crate) fn idle_record(&mut self) -> Result<(), ControllerError> {
        let interval = self.sessions.idle_interval_ms(self.config.max_idle_interval_ms);
        if interval == 0
            || !self.leads()
            || self.clock.now_ms() < self.last_append_ms.saturating_add(interval)
        {
            return Ok(());
        }
        let record = MetadataRecord::NoOp(NoOpRecord::default());
        self.count(1);
        self.node.append(&mut self.replay, &[record], clock::now_ms())?;
        self.last_append_ms = self.clock.now_ms();
        if self.node.progress().next().is_some() {
            return self.flush();
        }
        let tasks = self.node.write(self.clock.now_ms())?;
        self.carry_out(tasks)?;
        if let Some(unflushed) = self.unflushed.take() {
            self.tell_committed(self.node.end(), unflushed);
        }
        Ok(())
    }

    /// When the thread must wake without being asked.
    pub(crate) fn next_deadline_ms(&mut self) -> u64 {
        let quorum = self.node.next_deadline();
        if !self.leads() {
            return quorum;
        }
        let session = self.with_context(|context, sessions, _| sessions.next_deadline_ms(context));
        let idle = match self.sessions.idle_interval_ms(self.config.max_idle_interval_ms) {
            0 => u64::MAX,
            interval => self.last_append_ms.saturating_add(interval),
        };
        session.unwrap_or(u64::MAX).min(idle).min(quorum)
    }

    /// The snapshot that is due, if one is. What it holds must be committed: what only idle wrote may not be yet.
    pub(crate) fn begin_snapshot(&mut self) -> Result<Option<SnapshotJob>, ControllerError> {
        if !self.snapshot_is_due() {
            return Ok(None);
        }
        if self.leads() {
            // Idle records publish no image by themselves.
            let target = *self.snapshot_target.get_or_insert_with(|| self.node.end());
            if self.published.offset().0 + 1 < target.0 {
                (self.changed, self.decided) = (true, self.node.end());
                self.flush()?;
                return Ok(None);
            }
        }
        self.snapshot_target = None;
        (self.snapshot_after_ms, self.last_snapshot_ms) = (u64::MAX, self.clock.now_ms());
        Ok(Some(self.node.snapshot_job(&self.published)))
    }

    /// Takes the result of a snapshot. A failure loses nothing, because the log has all records.
    pub(crate) fn end_snapshot(&mut self, written: Result<SnapshotId, ControllerError>) {
        match written {
            Ok(id) => {
                tracing::info!(end_offset = %id.end_offset, epoch = %id.epoch, "metadata snapshot written");
                self.snapshot_after_ms = 0;
                self.node.snapshot_written(id, &self.config, clock::now_ms());
            }
            Err(error) => {
                tracing::warn!(%error, "failed to write metadata snapshot: retrying");
                self.snapshot_after_ms = self.clock.now_ms() + SNAPSHOT_RETRY_MS;
            }
        }
    }

    /// Begins the clean stop. Only [`Core::is_closed`] may be called afterwards.
    pub(crate) fn close(&mut self) -> Result<(), ControllerError> {
        self.feed(Event::Resign)?;
        self.node.close();
        Ok(())
    }

    /// Drives the clean stop and returns whether it has finished.
    pub(crate) fn is_closed(&mut self) -> Result<bool, ControllerError> {
        self.node.is_closed(self.clock.now_ms())
    }

    fn snapshot_is_due(&self) -> bool {
        if self.clock.now_ms() < self.snapshot_after_ms
            || self.node.is_installing()
            || self.replay.in_transaction()
            || self.published.offset().0 < 0
        {
            return false;
        }
        let bytes = self.node.bytes_since_snapshot();
        let interval = self.config.snapshot_interval_ms;
        self.node.needs_snapshot()
            || bytes >= self.config.snapshot_bytes_between
            || (interval > 0
                && bytes > 0
                && self.clock.now_ms() >= self.last_snapshot_ms.saturating_add(interval))
    }
}

#[cfg(test)]
#[path = "cluster_tests.rs"]
mod cluster_tests;
#[cfg(test)]
#[path = "core_tests.rs"]
mod tests;
