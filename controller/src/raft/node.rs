//! A node of the quorum on its disk: the shell of [`Quorum`], with its log, its snapshots and its promises.
//!
//! ```text
//!   open:  quorum-state, newest snapshot, epochs and voters of the log behind it ──► the machine
//!   run:   event ──► machine ──► log, files and messages here, the rest as a [`Task`] of the controller
//! ```

mod history;
mod open;
mod snapshots;

use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use protocol_compat::ErrorCode;
use protocol_compat::batch::BatchIter;
use protocol_compat::ids::{BrokerId, LeaderEpoch, Offset};
use storage::disk::FileSystem;
use storage::mutation::Safeguard;

pub(crate) use self::snapshots::SnapshotJob;
use super::batch::{self, Content};
use super::disk::{Disk, LogOp};
use super::lineage::Lineage;
use super::markers::{KnownVoter, VoterState};
use super::quorum::messages::{
    Answer, Batches, Replica, Reply, Request, RequestId, Standing, Token,
};
use super::quorum::{Action, Event, Progress, Quorum, Status};
use super::quorum_store::QuorumState;
use super::recent::RecentLog;
use super::snapshot::SnapshotId;
use super::voters::{History, Voters, control_records, voters_of};
use super::watchdog::Watchdog;
use crate::decide::activation;
use crate::driver::Spawn;
use crate::error::ControllerError;
use crate::image::replay::Replay;
use crate::peers::Peers;
use crate::records::MetadataRecord;
use crate::records::control::{ControlRecord, Voter};
use crate::{MetadataImage, Timeouts};

/// Most bytes of one batch: Kafka's own bound on metadata batches.
const BATCH_BYTES_MAX: usize = 8 << 20;
/// The most messages that wait for `quorum-state`.
const HELD_MAX: usize = 64;
/// The interval between warnings about a recovery that does not finish.
const WARN_MS: u64 = 5_000;

/// A message to another node.
#[derive(Debug)]
enum Outgoing {
    Request(RequestId, BrokerId, Request),
    Response(Token, Standing, Answer),
}

/// Messages wait until this version of the [`VoterState`] is durable.
#[derive(Clone, Copy, Debug)]
struct Barrier {
    version: u64,
    since: u64,
}

/// What a node leaves to its controller.
#[derive(Debug)]
pub(crate) enum Task {
    /// It leads now, by these votes.
    Lead { epoch: LeaderEpoch, granted: Vec<BrokerId> },
    /// It leads no longer: what is not committed may be lost.
    StopLeading,
    /// All before is committed.
    Commit(Offset),
    /// A snapshot came from the leader: the image is this.
    Load(Box<Replay>),
}

/// A node.
#[derive(Debug)]
pub(crate) struct Node {
    fs: Arc<dyn FileSystem>,
    dir: PathBuf,
    disk: Disk,
    recent: RecentLog,
    quorum: Quorum,
    peers: Option<Arc<dyn Peers>>,
    me: Replica,
    /// The first of `controller.listener.names`, at which this node reaches the voters.
    listener: String,
    /// Voters where the log does not have them.
    fixed_voters: Voters,
    is_static: bool,
    said: History,
    lineage: Lineage,
    /// The state that was last handed to the disk.
    state: VoterState,
    barrier: Option<Barrier>,
    held: VecDeque<Outgoing>,
    watchdog: Watchdog,
    /// When a recovering node logs its next warning.
    warn_at: Option<u64>,
    /// The image of all that the log has at the start, for a quorum of one, which leads at once.
    ahead: Option<Replay>,
    /// The newest snapshot, other than that of the format.
    snapshot: Option<SnapshotId>,
    /// The part of the leader's snapshot that has arrived.
    download: Vec<u8>,
    /// The last snapshot failed or is damaged.
    needs_snapshot: bool,
    /// Bytes appended since the newest snapshot.
    bytes_since_snapshot: u64,
    /// What the format put into the first snapshot, which becomes the first records of the log.
    bootstrap: Vec<MetadataRecord>,
}

/// What [`Node::open`] found.
#[derive(Debug)]
pub(crate) struct Opened {
    pub(crate) node: Node,
    /// The image of the newest snapshot.
    pub(crate) replay: Replay,
    /// What is to be done first.
    pub(crate) tasks: Vec<Task>,
}

impl Node {
    /// Feeds the machine; gives what is left to do.
    pub(crate) fn handle(
        &mut self,
        now: u64,
        mut event: Event,
    ) -> Result<Vec<Task>, ControllerError> {
        let mut out = Vec::new();
        self.reject_damaged_download(&mut event);
        if event == Event::Tick && now >= self.watchdog.deadline(self.quorum.fetch_ms()) {
            tracing::warn!("active controller resigned: the metadata disk makes no progress");
            event = Event::Resign;
        }
        if event != Event::Tick || self.timers_run() {
            self.quorum.handle(now, event, &mut out);
        }
        self.carry_out(now, out)
    }

    /// A request that has not been sent cannot time out.
    fn timers_run(&self) -> bool {
        self.barrier.is_none() || self.is_leader()
    }

    /// When the machine must be told the time.
    pub(crate) fn next_deadline(&self) -> u64 {
        let quorum = if self.timers_run() { self.quorum.next_deadline() } else { u64::MAX };
        quorum.min(self.disk.next_deadline()).min(self.watchdog.deadline(self.quorum.fetch_ms()))
    }

    fn carry_out(&mut self, now: u64, actions: Vec<Action>) -> Result<Vec<Task>, ControllerError> {
        let mut tasks = Vec::new();
        let mut actions = VecDeque::from(actions);
        loop {
            while let Some(action) = actions.pop_front() {
                actions.extend(self.act(now, action, &mut tasks)?);
            }
            actions.extend(self.poll_disk(now)?);
            if actions.is_empty() {
                break;
            }
        }
        // The quorum would count on a node that cannot vote.
        if self.quorum.is_still_voter() {
            return Err(ControllerError::Refused(format!(
                "node {} is a voter, but not a controller: add that role to process.roles, or \
                 remove the voter with kafka-metadata-quorum",
                self.me.id
            )));
        }
        Ok(tasks)
    }

    /// Carries out one action and returns the actions that follow from it.
    fn act(
        &mut self,
        now: u64,
        action: Action,
        tasks: &mut Vec<Task>,
    ) -> Result<Vec<Action>, ControllerError> {
        match action {
            Action::Store { epoch, leader, voted, status } => {
                self.store_state(now, epoch, leader, voted, status)
            }
            Action::Send { id, to, request } => self.send(Outgoing::Request(id, to, request)),
            Action::Reply { token, standing, reply } => {
                let answer = self.answer(reply)?;
                self.send(Outgoing::Response(token, standing, answer));
            }
            Action::Sync => self.disk.push(LogOp::Sync(self.recent.end())),
            Action::Append(bytes) => {
                let known = self.said.now().voters_at;
                self.append_fetched(bytes)?;
                if self.said.now().voters_at != known {
                    self.introduce();
                    return Ok(self.tell_voters(now));
                }
            }
            Action::Truncate(offset) => {
                self.recent.truncate(offset);
                self.disk.push(LogOp::Truncate(self.recent.end()));
                self.said.truncate(offset);
                self.lineage.truncate(self.recent.end().epoch);
                self.publish_lineage();
                return Ok(self.tell_voters(now));
            }
            Action::Keep { snapshot, position, bytes, is_last } => {
                self.keep_piece(position, &bytes);
                if is_last {
                    tasks.push(Task::Load(Box::new(self.take_snapshot(snapshot)?)));
                    return Ok(self.tell_voters(now));
                }
            }
            Action::Lead { epoch, granted } => tasks.push(Task::Lead { epoch, granted }),
            Action::StopLeading => tasks.push(Task::StopLeading),
            Action::Commit(offset) => tasks.push(Task::Commit(offset)),
            Action::Halt(why) => return Err(ControllerError::Corrupt(why)),
        }
        Ok(Vec::new())
    }

    /// Starts queued disk work, and tells the machine about the work that has finished.
    fn poll_disk(&mut self, now: u64) -> Result<Vec<Action>, ControllerError> {
        let has_peers = !self.is_leader() || self.voter_count() > 1;
        let trimmed = self.disk.trimmed;
        self.disk.poll(now)?;
        if self.disk.trimmed != trimmed {
            self.evict();
        }
        let mut out = Vec::new();
        if let Some(barrier) = self.barrier.take_if(|it| it.version <= self.disk.stored_version) {
            let took_ms = now.saturating_sub(barrier.since);
            self.quorum.handle(now, Event::Stored { took_ms }, &mut out);
            std::mem::take(&mut self.held).into_iter().for_each(|message| self.send(message));
        }
        if self.barrier.is_none() && self.disk.flushed != self.quorum.flushed() {
            self.quorum.handle(now, Event::Flushed(self.disk.flushed), &mut out);
        }
        let is_watched = self.is_leader() && has_peers && !Safeguard::StallDetection.is_disabled();
        if is_watched && self.disk.flushed < self.end() {
            self.watchdog.observe(now, self.disk.flushed, self.quorum.high_watermark());
        } else {
            self.watchdog = Watchdog::default();
        }
        Ok(out)
    }

    fn store_state(
        &mut self,
        now: u64,
        epoch: LeaderEpoch,
        leader: Option<BrokerId>,
        voted: Option<Replica>,
        status: Status,
    ) {
        let voted = voted.map(|voted| (voted.id, voted.directory));
        // The log of a recovering node may name outdated voters, or none.
        let is_recovering = status == Status::Recovering;
        let is_listed = self.said.now().kraft_version == 0 && (self.is_static || !is_recovering);
        let election =
            QuorumState { epoch, leader, voted, voters: is_listed.then(|| self.voter_ids()) };
        let voters = if is_recovering { self.state.voters.clone() } else { self.known_voters() };
        // A node may forget who leads an epoch, so no message waits for that alone.
        let is_binding = status != self.state.status
            || (voters != self.state.voters && !self.is_leader())
            || self
                .state
                .election()
                .is_none_or(|old| old.epoch != epoch || (voted.is_some() && old.voted != voted));
        match (self.state.status, status) {
            (Status::New, Status::Recovering) => tracing::info!(
                "joining an existing cluster: this empty controller votes once it has caught up"
            ),
            (Status::Recovering, Status::Voting) => {
                tracing::info!("caught up and rejoined the metadata quorum")
            }
            _ => {}
        }
        self.state = VoterState {
            status,
            loss_accepted: false,
            quorum_state: Some(election.to_json()),
            voters,
            ..self.state.clone()
        };
        let version = self.disk.store(self.state.clone());
        if is_binding {
            self.barrier =
                Some(Barrier { version, since: self.barrier.map_or(now, |it| it.since) });
        }
    }

    fn known_voters(&self) -> Vec<KnownVoter> {
        self.voters().into_iter().flatten().map(KnownVoter::from).collect()
    }

    fn send(&mut self, message: Outgoing) {
        let Some(peers) = &self.peers else { return };
        match message {
            _ if self.barrier.is_some() => self.held.push_back(message),
            Outgoing::Request(id, to, request) => peers.send(id, to, request),
            Outgoing::Response(token, standing, answer) => peers.answer(token, standing, answer),
        }
        if self.held.len() > HELD_MAX
            && let Some(Outgoing::Response(token, standing, _)) = self.held.pop_front()
        {
            peers.answer(token, standing, Answer::Refused(ErrorCode::RequestTimedOut));
        }
    }

    /// Adds to an answer what only log and files have.
    fn answer(&mut self, reply: Reply) -> Result<Answer, ControllerError> {
        Ok(match reply {
            Reply::Vote { is_granted } => Answer::Vote { is_granted },
            Reply::Heard => Answer::Heard,
            Reply::Diverging(end) => Answer::Diverging(end),
            Reply::Snapshot(id) => Answer::Snapshot(id),
            Reply::Refused(code) => Answer::Refused(code),
            Reply::Records { from, high_watermark } => {
                let batches = Batches::read(self.recent.read(from))
                    .map_err(|error| ControllerError::Corrupt(error.to_string()))?;
                Answer::Records { batches, high_watermark }
            }
            Reply::Piece { snapshot, position } => self.read_piece(snapshot, position),
        })
    }

    /// Tells the machine who votes.
    fn tell_voters(&mut self, now: u64) -> Vec<Action> {
        if self.state.status == Status::Voting
            && self.state.voters != self.known_voters()
            && let Some(QuorumState { epoch, leader, voted, .. }) = self.state.election()
        {
            let voted = voted.map(|(id, directory)| Replica { id, directory });
            self.store_state(now, epoch, leader, voted, Status::Voting);
        }
        let offset = self.said.now().voters_at;
        let voters = voters_of(self.said.now(), &self.fixed_voters);
        let mut out = Vec::new();
        self.quorum.handle(now, Event::Voters { offset, voters }, &mut out);
        out
    }

    /// Appends what the leader has sent.
    fn append_fetched(&mut self, bytes: Bytes) -> Result<(), ControllerError> {
        for raw in BatchIter::new(&bytes) {
            let raw = raw.map_err(|error| ControllerError::Corrupt(error.to_string()))?;
            if let Some(records) = control_records(&raw)? {
                self.said.hear(raw.header.base_offset, records);
            }
        }
        self.append_batches(bytes, crate::clock::now_ms());
        Ok(())
    }

    fn append_batches(&mut self, batches: Bytes, now_ms: i64) {
        self.bytes_since_snapshot += batches.len() as u64;
        for batch in BatchIter::new(&batches).flatten() {
            if self.lineage.append(self.recent.end().epoch, &batch.header) {
                self.publish_lineage();
            }
            self.recent.append(&batch);
        }
        self.disk.push(LogOp::Append { batches, now_ms });
    }

    /// Replays the log up to an offset.
    pub(crate) fn replay(
        &mut self,
        replay: &mut Replay,
        to: Offset,
    ) -> Result<(), ControllerError> {
        replay_log(&self.recent, replay, to)?;
        replay.set_kraft_version(self.said.now().kraft_version);
        check_features(replay)
    }

    /// Begins the epoch that this node leads: the image gets everything that the log has, committed or not, and the epoch its first
    /// batch. Gives the records that the first controller of a cluster writes, if it is that.
    pub(crate) fn begin_epoch(
        &mut self,
        replay: &mut Replay,
        epoch: LeaderEpoch,
        granted: Vec<BrokerId>,
        now_ms: i64,
    ) -> Result<Vec<MetadataRecord>, ControllerError> {
        let is_first = self.end().0 == 0;
        match self.ahead.take() {
            Some(ahead) => *replay = ahead,
            None => self.replay(replay, self.end())?,
        }
        debug_assert_eq!(epoch, self.epoch());
        let (leader, voters) = (self.me.id, self.voter_ids());
        let mut records = vec![ControlRecord::LeaderChange { leader, voters, granted }];
        let said = self.said.now();
        if is_first && said.kraft_version > 0 {
            records.push(ControlRecord::KRaftVersion(said.kraft_version));
            records.extend(said.voters.clone().map(ControlRecord::Voters));
        }
        self.append_control(replay, &records, now_ms);
        replay.set_kraft_version(self.said.now().kraft_version);
        if replay.image().features().metadata_version() > 0 {
            return Ok(Vec::new());
        }
        if self.bootstrap.is_empty() {
            return Err(ControllerError::Refused(format!(
                "{} has neither a metadata log nor a bootstrap snapshot",
                self.dir.display()
            )));
        }
        Ok(self.bootstrap.clone())
    }

    fn append_control(&mut self, replay: &mut Replay, records: &[ControlRecord], now_ms: i64) {
        let epoch = self.epoch();
        let bytes = batch::control(self.end(), epoch, now_ms, records);
        self.append_batches(bytes, now_ms);
        replay.advance(Offset(self.end().0 - 1), epoch, now_ms);
    }

    /// Offset that the next record gets.
    pub(crate) fn end(&self) -> Offset {
        self.recent.end().offset
    }

    /// The quorum's epoch.
    pub(crate) fn epoch(&self) -> LeaderEpoch {
        self.quorum.epoch()
    }

    /// Who leads, as far as this node knows.
    pub(crate) fn leader(&self) -> Option<BrokerId> {
        self.quorum.standing().leader
    }

    /// Whether this node has all that is known to be committed.
    pub(crate) fn is_current(&self) -> bool {
        self.quorum.is_current() && self.quorum.status() == Status::Voting && self.barrier.is_none()
    }

    pub(crate) fn is_retrying_writes(&self) -> bool {
        self.disk.is_retrying()
    }

    /// Whether this node leads.
    pub(crate) fn is_leader(&self) -> bool {
        self.quorum.is_leader()
    }

    /// Whether most voters have heard of this leader lately, and since then.
    pub(crate) fn is_supported(&self, now_ms: u64, then_ms: u64) -> bool {
        self.quorum.is_supported_since(then_ms.max(now_ms.saturating_sub(self.lease_ms())))
    }

    /// See [`Quorum::leader_was_silent`].
    pub(crate) fn leader_was_silent(&self) -> bool {
        self.quorum.leader_was_silent()
    }

    /// For how long a leader goes by what it has heard of others, who need three times as long to elect one.
    pub(crate) fn lease_ms(&self) -> u64 {
        self.quorum.fetch_ms() / 3
    }

    /// Whether most voters have fetched from this leader within two leases, in which an idle one fetches twice.
    pub(crate) fn hears_majority(&self, now_ms: u64) -> bool {
        self.quorum.is_supported_since(now_ms.saturating_sub(2 * self.lease_ms()))
    }

    /// All before is committed.
    pub(crate) fn high_watermark(&self) -> Offset {
        self.quorum.high_watermark()
    }

    /// Whether a node has a vote.
    pub(crate) fn is_voter(&self, replica: Replica) -> bool {
        self.quorum.is_voter(replica)
    }

    /// How many have a vote.
    pub(crate) fn voter_count(&self) -> usize {
        self.voter_ids().len()
    }

    /// Applies Kafka's timeouts while another voter runs Kafka, and else the configured ones.
    pub(crate) fn adapt_timeouts(&mut self, configured: Timeouts, image: &MetadataImage) {
        let others = self.voter_ids().into_iter().filter(|id| *id != self.me.id);
        self.quorum.set_timeouts(crate::mixed::timeouts(configured, image, others));
    }

    /// Who has a vote.
    pub(crate) fn voter_ids(&self) -> Vec<BrokerId> {
        voters_of(self.said.now(), &self.fixed_voters).into_keys().collect()
    }

    /// The other replicas, as their fetches tell the leader.
    pub(crate) fn progress(&self) -> impl Iterator<Item = &Progress> {
        self.quorum.progress()
    }

    /// The voters, where the log has them.
    pub(crate) fn voters(&self) -> Option<&[Voter]> {
        self.said.now().voters.as_deref()
    }

    /// Tells whoever carries messages where the voters are.
    fn introduce(&self) {
        let Some(peers) = &self.peers else { return };
        for voter in self.said.now().voters.iter().flatten().filter(|voter| voter.id != self.me.id)
        {
            let named = voter.endpoints.iter().find(|(name, ..)| *name == self.listener);
            if let Some((_, host, port)) = named.or_else(|| voter.endpoints.first()) {
                peers.meet(voter.id, host, *port);
            }
        }
        // The addresses in an incomplete log are older than the stored ones.
        for voter in self.state.voters.iter().filter(|_| self.state.status == Status::Recovering) {
            if let Some((host, port)) = &voter.address {
                peers.meet(BrokerId(voter.id), host, *port);
            }
        }
    }

    /// Whether the voters may change now: the last change is committed, and something of this epoch.
    pub(crate) fn may_change_voters(&self) -> bool {
        self.quorum.is_leader() && self.quorum.may_change_voters()
    }

    /// Others vote from now on, and with the first such change `kraft.version` is 1. To be flushed, as records.
    pub(crate) fn change_voters(
        &mut self,
        replay: &mut Replay,
        voters: Vec<Voter>,
        now: u64,
        now_ms: i64,
    ) -> Result<Vec<Task>, ControllerError> {
        let is_first = self.said.now().kraft_version == 0;
        let level = is_first.then_some(ControlRecord::KRaftVersion(1));
        let records: Vec<_> = level.into_iter().chain([ControlRecord::Voters(voters)]).collect();
        self.said.hear(self.end(), records.clone());
        self.append_control(replay, &records, now_ms);
        if is_first {
            replay.set_kraft_version(1);
        }
        self.introduce();
        let out = self.tell_voters(now);
        self.carry_out(now, out)
    }

    /// Appends records as one batch (more only when they exceed Kafka's bound) and replays them.
    pub(crate) fn append(
        &mut self,
        replay: &mut Replay,
        records: &[MetadataRecord],
        now_ms: i64,
    ) -> Result<(), ControllerError> {
        if records.is_empty() {
            return Ok(());
        }
        // Records before the first feature level are written as the bootstrap's level demands.
        let level = records
            .iter()
            .find_map(|record| match record {
                MetadataRecord::FeatureLevel(record)
                    if record.name == crate::image::features::METADATA_VERSION =>
                {
                    Some(record.feature_level)
                }
                _ => None,
            })
            .unwrap_or_else(|| replay.image().features().metadata_version());
        let base = self.end();
        let bytes = batch::data(base, self.epoch(), now_ms, level, records);
        if bytes.len() > BATCH_BYTES_MAX && records.len() > 1 {
            let (front, back) = records.split_at(records.len() / 2);
            self.append(replay, front, now_ms)?;
            return self.append(replay, back, now_ms);
        }
        for (offset, record) in (base.0..).zip(records) {
            replay.apply(Offset(offset), record)?;
        }
        self.append_batches(bytes, now_ms);
        replay.advance(Offset(self.end().0 - 1), self.epoch(), now_ms);
        Ok(())
    }

    /// Runs disk work in the background from now on. The next event collects its results.
    pub(crate) fn spawn_jobs_with(&mut self, spawn: Spawn) {
        self.disk.spawn_jobs_with(spawn);
    }

    /// Asks for all that was appended to become durable. What the machine says to it comes back.
    pub(crate) fn flush(&mut self, now: u64) -> Result<Vec<Task>, ControllerError> {
        self.disk.push(LogOp::Sync(self.recent.end()));
        self.write(now)
    }

    /// Everything before is durable.
    pub(crate) fn flushed(&self) -> Offset {
        self.quorum.flushed()
    }

    /// Writes what was appended without a sync, and lets others fetch it.
    pub(crate) fn write(&mut self, now: u64) -> Result<Vec<Task>, ControllerError> {
        self.handle(now, Event::Appended(self.end()))
    }

    /// Timed work.
    pub(crate) fn tick(&mut self, now: u64, now_ms: i64) {
        self.disk.push(LogOp::Tick { now_ms });
        if self.quorum.status() == Status::Recovering
            && now >= *self.warn_at.get_or_insert(now + WARN_MS)
        {
            self.warn_at = Some(now + WARN_MS);
            tracing::warn!(
                "this controller does not vote until it has caught up, for which a majority of the voters must be intact and running. If a majority lost their metadata for good, stop this node and see `kelda log repair --force-vote {}`",
                self.dir.display()
            );
        }
    }

    /// Begins the clean stop. Only [`Node::is_closed`] may be called afterwards.
    pub(crate) fn close(&mut self) {
        self.disk.push(LogOp::Sync(self.recent.end()));
        self.disk.push(LogOp::Close);
    }

    /// Drives the clean stop and returns whether it has finished.
    pub(crate) fn is_closed(&mut self, now: u64) -> Result<bool, ControllerError> {
        self.disk.poll(now)?;
        Ok(self.disk.is_idle())
    }
}

/// Replays the log behind an image, up to an offset.
fn replay_log(log: &RecentLog, replay: &mut Replay, to: Offset) -> Result<(), ControllerError> {
    let mut from = Offset(replay.image().offset().0 + 1);
    while from < to {
        let bytes = log.read(from);
        if bytes.is_empty() {
            return Err(ControllerError::Corrupt(format!("no readable batch at offset {from}")));
        }
        for batch in batch::decode_all(&bytes)? {
            if from >= to {
                break;
            }
            if batch.base_offset > from {
                return Err(ControllerError::Corrupt(format!(
                    "the records from offset {from} to {} are missing",
                    batch.base_offset
                )));
            }
            if let Content::Data(records) = &batch.content {
                for (offset, record) in records.iter().filter(|(offset, _)| *offset >= from) {
                    replay.apply(*offset, record)?;
                }
            }
            from = Offset(batch.last_offset.0 + 1);
            replay.advance(batch.last_offset, batch.epoch, batch.timestamp_ms);
        }
    }
    Ok(())
}

fn check_features(replay: &Replay) -> Result<(), ControllerError> {
    activation::check_features(replay.image().features().levels.iter())
}
