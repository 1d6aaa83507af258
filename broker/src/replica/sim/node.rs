//! A simulated broker: the real machines, and of its shell what moves bytes between them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use controller::MetadataImage;
use controller::image::PartitionImage;
use kafka_protocol::messages::alter_partition_request::TopicData;
use kafka_protocol::messages::{
    AlterPartitionRequest, AlterPartitionResponse, BrokerHeartbeatRequest, BrokerHeartbeatResponse,
    BrokerId as WireId,
};
use protocol_compat::ErrorCode;
use protocol_compat::batch::ProducerStamp;
use protocol_compat::batch::produce::CheckedBatch;
use protocol_compat::ids::{BrokerEpoch, BrokerId, Offset, PartitionIndex, Timestamp};
use storage::disk::sim::SimDisk;
use storage::log::{Appended, Durability, Log, LogConfig, LogIo, LogJobDone, OpenArgs};

use super::feed::Feed;
use super::serve::Served;
use super::{Planted, Rng, TOPIC};
use crate::replica::controlled;
use crate::replica::isr::{Assignment, Outcome};
use crate::replica::{Acks, Released, Replica};

/// After how long a follower that lags is out of sync.
pub(super) const LAG_MAX: Duration = Duration::from_millis(1_500);
/// Between two heartbeats.
const HEARTBEAT_MS: u64 = 200;
/// Between two looks for followers that lag.
const TICK_MS: u64 = 1_000;

/// The wall clock, which no rule here depends on.
pub(super) const WALL: Timestamp = Timestamp(1_000_000);

/// Whose append it is: a producer, its line and the batch.
pub(super) type Ticket = (usize, u64, ProducerStamp);

/// What a run of a simulation is about.
#[derive(Clone, Debug)]
pub(super) struct Rules {
    pub(super) log: LogConfig,
    pub(super) min_isr: usize,
    pub(super) partitions: usize,
    pub(super) planted: Planted,
}

/// An operation of a disk that has ended.
pub(super) enum Done {
    Write(std::io::Result<()>),
    Sync(std::io::Result<()>),
    Job(LogJobDone),
    /// It happens as it ends, or not at all where the broker dies before.
    Late(LogIo),
}

/// What a broker hears.
pub(super) enum Event {
    Tick,
    Heartbeat,
    Disk(usize, Done),
    Metadata(Arc<MetadataImage>),
    Feed(BrokerId, super::feed::Heard),
    Serve(BrokerId, u64, super::serve::Heard),
    /// How the controller answers a proposal: the number of the request, and nothing where none comes.
    Altered(u64, Option<AlterPartitionResponse>),
    /// The controller has taken its registration.
    Registered(i64),
    Beaten(BrokerHeartbeatResponse),
    Produce(Ticket, usize, CheckedBatch, Acks),
}

/// What a broker does to the rest of the world.
pub(super) enum Out {
    /// Something that it tells itself, later.
    Later(u64, Event),
    /// To a leader, by a link.
    Ask(BrokerId, u64, super::serve::Heard),
    /// To a follower, by its link.
    Answer(BrokerId, u64, super::feed::Heard),
    Alter(u64, AlterPartitionRequest),
    Beat(BrokerHeartbeatRequest),
    Produced(Ticket, Result<Appended, ErrorCode>),
}

/// What surrounds a broker while it handles something.
pub(super) struct World<'a> {
    pub(super) rng: &'a mut Rng,
    pub(super) rules: &'a Rules,
    /// How slow this broker's disk is, in milliseconds.
    pub(super) disk_ms: u64,
    pub(super) out: Vec<Out>,
}

impl World<'_> {
    pub(super) fn later(&mut self, after_ms: u64, event: Event) {
        self.out.push(Out::Later(after_ms, event));
    }
}

/// Where a log stood when it was closed or its broker died.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Left {
    pub(super) recovery_point: Offset,
    pub(super) log_start: Offset,
    pub(super) in_cache: bool,
}

pub(super) struct Node {
    pub(super) id: BrokerId,
    life: u64,
    /// Its own clock.
    pub(super) now: Instant,
    /// The run that the controller knows; -1 before it is registered.
    pub(super) run: i64,
    /// Others may connect.
    pub(super) serves: bool,
    pub(super) image: Arc<MetadataImage>,
    pub(super) replicas: Vec<Replica<(Ticket, Appended)>>,
    /// What it follows, by leaders.
    pub(super) feeds: BTreeMap<BrokerId, Feed>,
    /// Who follows it, by broker and link.
    pub(super) served: BTreeMap<(BrokerId, u64), Served>,
    /// Partitions that the controller is to hear of.
    changed: BTreeSet<usize>,
    asked: Option<(u64, Vec<usize>)>,
    /// Partitions that it leads once their logs are whole.
    waits_to_lead: BTreeSet<usize>,
    asks: u64,
    /// The number of its last link, which no other life has had.
    pub(super) links: u64,
    /// Where each log ended when requests that wait last looked.
    pub(super) told: Vec<Offset>,
    released: Vec<Released<(Ticket, Appended)>>,
}

impl Node {
    /// Starts a broker on its disk.
    pub(super) fn start(
        (id, life): (BrokerId, u64),
        now: Instant,
        disk: &SimDisk,
        left: &[Left],
        image: Arc<MetadataImage>,
        world: &mut World<'_>,
    ) -> Self {
        let open = |(index, left): (usize, &Left)| {
            let args = OpenArgs {
                recovery_point: left.recovery_point,
                log_start: left.log_start,
                clean_shutdown: false,
                in_cache: left.in_cache,
                now: WALL,
            };
            let dir = format!("/d/t-{index}").into();
            let config = world.rules.log.clone();
            let (log, _) = Log::open(Arc::new(disk.clone()), dir, config, args).expect("opens");
            let mut replica = Replica::new(log);
            replica.set_min_isr(world.rules.min_isr);
            replica
        };
        let replicas: Vec<_> = left.iter().enumerate().map(open).collect();
        let mut node = Self {
            id,
            life,
            now,
            run: -1,
            serves: false,
            image: Arc::default(),
            told: vec![Offset(0); replicas.len()],
            replicas,
            feeds: BTreeMap::new(),
            served: BTreeMap::new(),
            changed: BTreeSet::new(),
            asked: None,
            waits_to_lead: BTreeSet::new(),
            asks: 0,
            links: life << 32,
            released: Vec::new(),
        };
        let first_tick = world.rng.below(TICK_MS);
        world.later(first_tick, Event::Tick);
        node.apply(image);
        node.turn(world);
        node
    }

    pub(super) fn handle(&mut self, now: Instant, event: Event, world: &mut World<'_>) {
        self.now = self.now.max(now);
        match event {
            Event::Tick => {
                world.later(TICK_MS, Event::Tick);
                for at in 0..self.replicas.len() {
                    if self.replicas[at].tick_isr(self.now) {
                        self.progress(at);
                        self.look(at);
                    }
                }
            }
            Event::Heartbeat => {
                world.later(HEARTBEAT_MS, Event::Heartbeat);
                let request = BrokerHeartbeatRequest::default()
                    .with_broker_id(WireId(self.id.0))
                    .with_broker_epoch(self.run)
                    .with_current_metadata_offset(self.image.offset().0);
                world.out.push(Out::Beat(request));
            }
            Event::Registered(run) => {
                self.run = run;
                world.later(0, Event::Heartbeat);
            }
            Event::Beaten(answer) => {
                self.serves |= answer.error_code == 0 && !answer.is_fenced;
            }
            Event::Disk(at, done) => self.disk_done(at, done),
            Event::Metadata(image) => self.apply(image),
            Event::Feed(leader, heard) => self.hear_leader(leader, heard, world),
            Event::Serve(follower, link, heard) => self.serve(follower, link, heard, world),
            Event::Altered(number, answer) => self.altered(number, answer.as_ref()),
            Event::Produce(ticket, at, batch, acks) => {
                let result = self.append(ticket, at, batch, acks);
                if let Some(result) = result {
                    world.out.push(Out::Produced(ticket, result));
                }
            }
        }
        self.turn(world);
    }

    /// Everything that may go on goes on.
    fn turn(&mut self, world: &mut World<'_>) {
        self.start_disk(world);
        let leaders: Vec<_> = self.feeds.keys().copied().collect();
        for leader in leaders {
            self.go_on(leader, world);
        }
        self.wake_polls(world);
        self.propose(world);
        self.start_disk(world);
        for Released { waiter: (ticket, appended), result } in self.released.drain(..) {
            world.out.push(Out::Produced(ticket, result.map(|()| appended)));
        }
    }

    fn start_disk(&mut self, world: &mut World<'_>) {
        for at in 0..self.replicas.len() {
            while let Some(io) = self.replicas[at].log_mut().next_io() {
                let is_late = world.rng.below(2) == 0;
                let done = if is_late { Done::Late(io) } else { run(io) };
                let delay = world.rng.below(world.disk_ms + 1);
                world.later(delay, Event::Disk(at, done));
            }
        }
    }

    fn disk_done(&mut self, at: usize, done: Done) {
        let log = self.replicas[at].log_mut();
        let done = if let Done::Late(io) = done { run(io) } else { done };
        let outcome = match done {
            Done::Write(result) => log.write_done(result),
            Done::Sync(result) => log.sync_done(result),
            Done::Job(job) => log.job_done(job),
            Done::Late(_) => unreachable!("it has run"),
        };
        outcome.expect("the disk works");
        self.progress(at);
    }

    pub(super) fn progress(&mut self, at: usize) {
        self.replicas[at].progress(&mut self.released);
        if self.waits_to_lead.contains(&at) && self.replicas[at].may_lead() {
            self.assume(at, &self.partition(at).clone());
        }
    }

    fn apply(&mut self, image: Arc<MetadataImage>) {
        if image.offset() <= self.image.offset() {
            return;
        }
        self.image = image;
        self.brokers_changed();
        for at in 0..self.replicas.len() {
            let partition = self.partition(at).clone();
            self.assume(at, &partition);
        }
    }

    fn brokers_changed(&mut self) {
        for at in 0..self.replicas.len() {
            let image = Arc::clone(&self.image);
            let is_active = |id, epoch| controlled::is_active(&image, id, epoch);
            if self.replicas[at].judge_followers(is_active) {
                self.progress(at);
                self.look(at);
            }
        }
    }

    /// A partition as this broker knows it.
    pub(super) fn partition(&self, at: usize) -> &Arc<PartitionImage> {
        super::partition(&self.image, at)
    }

    fn assume(&mut self, at: usize, image: &PartitionImage) {
        let replica = &mut self.replicas[at];
        let has_led = replica.leads();
        let registered = self.image.broker(self.id).map(|broker| broker.incarnation_id);
        let is_registered = registered == Some(super::incarnation(self.life));
        let leads = controlled::leads(self.id, is_registered, has_led, image);
        self.waits_to_lead.remove(&at);
        if leads && !replica.may_lead() {
            self.waits_to_lead.insert(at);
        } else if leads {
            let assignment = Assignment {
                replicas: image.replicas.clone(),
                isr: image.isr.clone(),
                partition_epoch: image.partition_epoch,
            };
            if replica.lead(image.leader_epoch, self.id, assignment, self.now) {
                self.leave(at);
            }
            self.progress(at);
            return;
        }
        replica.follow(image.leader_epoch, &mut self.released);
        self.follow(at, image.leader.filter(|leader| *leader != self.id));
    }

    fn append(
        &mut self,
        ticket: Ticket,
        at: usize,
        batch: CheckedBatch,
        acks: Acks,
    ) -> Option<Result<Appended, ErrorCode>> {
        let replica = &mut self.replicas[at];
        let Some(isr) = replica.isr() else { return Some(Err(ErrorCode::NotLeaderOrFollower)) };
        if acks == Acks::All && isr.members().len() < replica.min_isr {
            return Some(Err(ErrorCode::NotEnoughReplicas));
        }
        match replica.append(batch, acks, WALL) {
            Ok((appended, None)) => Some(Ok(appended)),
            Ok((appended, Some(wait))) => {
                replica.wait(wait, (ticket, appended));
                None
            }
            Err(error) => Some(Err(error.code())),
        }
    }

    /// Notes a partition whose replicas in sync may be others now.
    pub(super) fn look(&mut self, at: usize) {
        if self.replicas[at].wants_isr_change(LAG_MAX) {
            self.changed.insert(at);
        }
    }

    fn propose(&mut self, world: &mut World<'_>) {
        if self.asked.is_some() || self.changed.is_empty() {
            return;
        }
        let (mut asked, mut partitions) = (Vec::new(), Vec::new());
        for at in std::mem::take(&mut self.changed) {
            let replica = &mut self.replicas[at];
            let Some(new) = replica.propose_isr(LAG_MAX) else { continue };
            let index = PartitionIndex(i32::try_from(at).expect("few"));
            let own = (self.id, BrokerEpoch(self.run));
            partitions.push(controlled::proposal(own, index, replica.leader_epoch(), &new));
            asked.push(at);
            if world.rules.planted == Planted::ForgetsProposals {
                replica.settle_isr(Outcome::Refused, self.now);
            }
            if world.rules.planted == Planted::CountsProposalsEarly {
                let before = super::partition(&self.image, at);
                let assignment = Assignment {
                    replicas: before.replicas.clone(),
                    isr: new.members.iter().map(|(id, _)| *id).collect(),
                    partition_epoch: new.partition_epoch + 1,
                };
                replica.settle_isr(Outcome::Taken(assignment), self.now);
            }
        }
        if asked.is_empty() {
            return;
        }
        let topic = TopicData::default().with_topic_id(TOPIC.0).with_partitions(partitions);
        let request = AlterPartitionRequest::default()
            .with_broker_id(WireId(self.id.0))
            .with_broker_epoch(self.run)
            .with_topics(vec![topic]);
        self.asks += 1;
        self.asked = Some((self.asks, asked));
        world.out.push(Out::Alter(self.asks, request));
    }

    fn altered(&mut self, number: u64, answer: Option<&AlterPartitionResponse>) {
        let Some((_, asked)) = self.asked.take_if(|(asked, _)| *asked == number) else { return };
        let partitions = answer.and_then(|answer| answer.topics.first());
        for at in asked {
            let mut answers = partitions.into_iter().flat_map(|topic| &topic.partitions);
            let answer = answers.find(|answer| usize::try_from(answer.partition_index) == Ok(at));
            if self.replicas[at].leads() {
                let outcome = controlled::outcome(answer, &self.partition(at).replicas);
                self.replicas[at].settle_isr(outcome, self.now);
                self.progress(at);
            }
        }
    }

    /// A follower has all before `end`, as it says by asking for what is there.
    pub(super) fn fetched(
        &mut self,
        at: usize,
        follower: (BrokerId, Option<BrokerEpoch>),
        offsets: (Offset, Offset),
    ) -> Result<(), ErrorCode> {
        let replica = &mut self.replicas[at];
        if !controlled::record_fetch(replica, &self.image, follower, offsets, self.now) {
            return Err(ErrorCode::NotLeaderOrFollower);
        }
        self.progress(at);
        self.look(at);
        Ok(())
    }

    /// What a start finds in its checkpoints.
    pub(super) fn left(&self, in_cache: bool) -> Vec<Left> {
        let of = |replica: &Replica<_>| Left {
            recovery_point: replica.log().recovery_point(),
            log_start: replica.log().log_start_offset(),
            in_cache,
        };
        self.replicas.iter().map(of).collect()
    }
}

fn run(io: LogIo) -> Done {
    match io {
        LogIo::Write { file, pos, chunks } => Done::Write(file.write_all_at(&chunks, pos)),
        LogIo::Sync { file } => Done::Sync(file.sync_data()),
        LogIo::Job(job) => Done::Job(job.run()),
    }
}

/// Settings of the logs of a simulation.
pub(super) fn log_config(durability: Durability, segment_bytes: u32) -> LogConfig {
    LogConfig { durability, segment_bytes, zeros_ahead: false, ..LogConfig::default() }
}
