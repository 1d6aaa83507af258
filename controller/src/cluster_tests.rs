//! Three controllers on simulated disks: they lose power, messages and each other, and their disk jobs interleave. What was answered stays, no producer id is given
//! twice, and all have the same image at the same offset. `KELDA_SEEDS=0-1000` runs that many.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use kafka_protocol::messages::{self, AllocateProducerIdsRequest, BrokerRegistrationRequest};
use kafka_protocol::protocol::StrBytes;
use rand_xoshiro::SplitMix64;
use rand_xoshiro::rand_core::{RngCore, SeedableRng};
use storage::disk::sim::{Call, Fault, PowerLoss, SimDisk};

use super::*;
use crate::bootstrap::{BootstrapConfig, InitialController, METADATA_DIR, prepare};
use crate::decide::sessions::broker_features;
use crate::driver::DiskJob;
use crate::peers::wire::{self, Speaker};
use crate::peers::{self, Heard, Peers, Request, RequestId, Standing, Token};
use crate::raft::recovery::Inspection;

#[path = "fault_tests.rs"]
mod faults;

const DIR: &str = "/srv/kelda";
const SECOND_DIR: &str = "/srv/second";
const NODES: i32 = 3;

/// What a controller sends.
#[derive(Debug)]
enum Letter {
    Request { id: RequestId, to: BrokerId, request: Request },
    Answer { token: Token, standing: Standing, answer: peers::Answer },
}

fn speaker(id: BrokerId) -> Speaker {
    Speaker { cluster_id: "cluster".to_owned(), id, endpoints: Vec::new() }
}

#[derive(Clone, Debug, Default)]
struct Outbox(Arc<Mutex<Vec<Letter>>>);

impl Peers for Outbox {
    fn send(&self, id: RequestId, to: BrokerId, request: Request) {
        self.0.lock().expect("not poisoned").push(Letter::Request { id, to, request });
    }

    fn answer(&self, token: Token, standing: Standing, answer: peers::Answer) {
        self.0.lock().expect("not poisoned").push(Letter::Answer { token, standing, answer });
    }

    fn meet(&self, _: BrokerId, _: &str, _: u16) {}
}

fn set_wall_clock(elapsed_ms: u64) {
    clock::WALL_MS.set(Some(1_700_000_000_000 + i64::try_from(elapsed_ms).expect("small")));
}

type Jobs = Arc<Mutex<Vec<(u64, DiskJob)>>>;

/// Takes the oldest job that was submitted by this time.
fn take_job(jobs: &Jobs, submitted_by: u64) -> Option<DiskJob> {
    let mut jobs = jobs.lock().expect("not poisoned");
    jobs.first().is_some_and(|(at, _)| *at <= submitted_by).then(|| jobs.remove(0).1)
}

struct Member {
    disk: SimDisk,
    core: Option<Core>,
    outbox: Outbox,
    /// Messages of an older life reach nobody.
    life: u64,
    /// Disk jobs with the time of their submission.
    jobs: Jobs,
    /// How long each disk job takes.
    latency_ms: u64,
}

struct Sent {
    at: u64,
    to: BrokerId,
    life: Option<u64>,
    heard: Heard,
}

struct Cluster {
    random: SplitMix64,
    keeps: bool,
    /// Nodes with a higher id are only brokers.
    voters: i32,
    is_dynamic: bool,
    /// Whether a disk job may run in the middle of another, as on separate threads.
    interleaves: bool,
    segment_ms: u64,
    now: Arc<AtomicU64>,
    members: BTreeMap<BrokerId, Member>,
    mail: Vec<Sent>,
    /// Who asked, in which life.
    asked: BTreeMap<u64, (BrokerId, u64, RequestId, i16)>,
    tokens: u64,
    cut: Option<BrokerId>,
    /// What each offset looks like.
    images: BTreeMap<Offset, Arc<MetadataImage>>,
    /// First ids of the blocks that were given out.
    given: Arc<Mutex<Vec<i64>>>,
}

impl Cluster {
    fn new(seed: u64) -> Self {
        let mut cluster = Self { interleaves: true, ..Self::stopped(seed, NODES, NODES) };
        (1..=NODES).for_each(|id| cluster.start(BrokerId(id)));
        cluster
    }

    fn stopped(seed: u64, voters: i32, nodes: i32) -> Self {
        set_wall_clock(0);
        let members = (1..=nodes).map(|id| {
            let disk = SimDisk::new(seed * 10 + u64::try_from(id).expect("small"));
            (
                BrokerId(id),
                Member {
                    disk,
                    core: None,
                    outbox: Outbox::default(),
                    life: 0,
                    jobs: Arc::default(),
                    latency_ms: 1,
                },
            )
        });
        Self {
            voters,
            is_dynamic: false,
            interleaves: false,
            segment_ms: 1,
            random: SplitMix64::seed_from_u64(seed),
            keeps: seed.is_multiple_of(2),
            now: Arc::default(),
            members: members.collect(),
            mail: Vec::new(),
            asked: BTreeMap::new(),
            tokens: 0,
            cut: None,
            images: BTreeMap::new(),
            given: Arc::default(),
        }
    }

    fn chance(&mut self, below: u64) -> u64 {
        self.random.next_u64() % below
    }

    fn start(&mut self, id: BrokerId) {
        self.try_start(id).unwrap_or_else(|error| panic!("{id}: {error}"));
    }

    fn try_start(&mut self, id: BrokerId) -> Result<(), ControllerError> {
        let voters = (1..=self.voters).map(BrokerId);
        let initial = voters.clone().map(|id| InitialController {
            id,
            directory: DirectoryId(Uuid::from_u128(1_000 + u128::from(id.0.unsigned_abs()))),
            host: "h".into(),
            port: 9093,
        });
        let quorum = if self.is_dynamic {
            QuorumConfig::Dynamic
        } else {
            QuorumConfig::Static(voters.map(|id| (id, "h".into(), 9093)).collect())
        };
        let seed = self.chance(u64::MAX >> 33);
        let member = self.members.get_mut(&id).expect("a member");
        let bootstrap = BootstrapConfig {
            node_id: id,
            cluster_id: Some("cluster".to_owned()),
            log_dirs: vec![DIR.into(), SECOND_DIR.into()],
            metadata_log_dir: None,
            quorum: quorum.clone(),
            controller_endpoints: Vec::new(),
            initial_controllers: self.is_dynamic.then(|| initial.collect()),
            levels: BTreeMap::new(),
            users: Vec::new(),
        };
        let identity = prepare(&bootstrap, &member.disk)?;
        let (dir, directory) = identity.metadata;
        let mut config = ControllerConfig::new(id, identity.cluster_id, dir, directory);
        (config.quorum, config.seed) = (quorum, seed);
        config.peers = Some(Arc::new(member.outbox.clone()));
        config.snapshot_bytes_between = 5_000;
        config.log_segment_ms = self.segment_ms;
        config.is_controller = id.0 <= self.voters;
        (config.timeouts.election_ms, config.timeouts.fetch_ms) = (500, 1_000);
        // Some keep several snapshots, and the log behind the oldest.
        config.retention_bytes = if self.keeps { 20_000 } else { 0 };
        let (disk, clock) = (Arc::new(member.disk.clone()), Monotonic::told(Arc::clone(&self.now)));
        let mut core = Core::open(config, disk, Box::new(crate::raft::default_log), clock)?;
        let (jobs, now) = (Arc::clone(&member.jobs), Arc::clone(&self.now));
        core.spawn_jobs_with(Arc::new(move |job| {
            jobs.lock().expect("not poisoned").push((now.load(Ordering::Relaxed), job));
        }));
        if self.interleaves {
            let (jobs, mut random) = (Arc::clone(&member.jobs), SplitMix64::seed_from_u64(seed));
            member.disk.preempt_with(move || {
                if random.next_u64().is_multiple_of(3) {
                    take_job(&jobs, u64::MAX).into_iter().for_each(|job| job());
                }
            });
        }
        member.core = Some(core);
        self.post(id);
        Ok(())
    }

    fn crash(&mut self, id: BrokerId) {
        let styles = [PowerLoss::DropUnsynced, PowerLoss::KeepUnsynced, PowerLoss::Random];
        let style = styles[usize::try_from(self.chance(3)).expect("small")];
        let member = self.members.get_mut(&id).expect("a member");
        (member.core, member.life) = (None, member.life + 1);
        member.outbox.0.lock().expect("not poisoned").clear();
        member.jobs.lock().expect("not poisoned").clear();
        member.disk = member.disk.power_loss(style);
        let found = Inspection::read(&member.disk, &Path::new(DIR).join(METADATA_DIR));
        assert!(
            !found.as_ref().is_ok_and(Inspection::needs_recovery),
            "a crash looks like damage: {found:?}"
        );
    }

    /// Puts what a member has said into the mail; some of it is lost.
    fn post(&mut self, from: BrokerId) {
        let member = &self.members[&from];
        let (life, now) = (member.life, self.now.load(Ordering::Relaxed));
        let letters = std::mem::take(&mut *member.outbox.0.lock().expect("not poisoned"));
        for letter in letters {
            let at = now + 1 + self.chance(5);
            match letter {
                Letter::Request { id, to, request } => {
                    let is_cut = self.cut == Some(from) || self.cut == Some(to);
                    let heard = if is_cut || self.members[&to].core.is_none() {
                        Heard::Unreachable { id, to }
                    } else {
                        self.tokens += 1;
                        // As it is on the wire.
                        let (key, version, body) = speaker(from).request(to, &request, Some(18));
                        let read = speaker(to).read_request(key, version, &body);
                        assert_eq!(read.as_ref(), Ok(&request));
                        self.asked.insert(self.tokens, (from, life, id, key));
                        Heard::Asked { token: Token(self.tokens), request }
                    };
                    let is_lost = matches!(heard, Heard::Unreachable { .. });
                    let (to, life) = if is_lost { (from, Some(life)) } else { (to, None) };
                    self.mail.push(Sent { at, to, life, heard });
                }
                Letter::Answer { token, standing, answer } => {
                    let (to, life, id, key) = self.asked.remove(&token.0).expect("answered once");
                    let body = wire::answer(key, standing, &answer, None);
                    assert_eq!(wire::read_answer(key, &body), Ok((standing, answer.clone(), None)));
                    let heard = if self.cut == Some(from) || self.cut == Some(to) {
                        Heard::Unreachable { id, to: from }
                    } else {
                        Heard::Answered { id, from, standing, answer }
                    };
                    self.mail.push(Sent { at, to, life: Some(life), heard });
                }
            }
        }
    }

    /// One turn of a controller, as its thread has it.
    fn turn(&mut self, id: BrokerId, event: Event, answer: Option<Answer>) {
        let member = self.members.get_mut(&id).expect("a member");
        let Some(core) = &mut member.core else { return };
        let now = self.now.load(Ordering::Relaxed);
        if let Some(due) = now.checked_sub(member.latency_ms) {
            std::iter::from_fn(|| take_job(&member.jobs, due)).for_each(|job| job());
        }
        let run = || -> Result<(), ControllerError> {
            answer.into_iter().for_each(|answer| core.answer(answer));
            core.feed(event)?;
            core.end_turn()?;
            while let Some((published, answers)) = core.committed_turn() {
                if let Some((image, _)) = published {
                    let known =
                        self.images.entry(image.offset()).or_insert_with(|| Arc::clone(&image));
                    assert!(**known == *image, "{id} has another image at {}", image.offset());
                }
                answers.into_iter().for_each(|answer| answer());
            }
            core.idle_record()?;
            if let Some(job) = core.begin_snapshot()? {
                core.end_snapshot(job.run());
            }
            Ok(())
        };
        let result = run();
        if member.disk.is_off() {
            return self.crash(id);
        }
        result.unwrap_or_else(|error| panic!("{id}: {error}"));
        self.post(id);
    }

    fn step(&mut self) {
        let deadlines = self.members.iter_mut().filter_map(|(id, member)| {
            let submitted = member.jobs.lock().expect("not poisoned").first().map(|(at, _)| *at);
            let job = submitted.map_or(u64::MAX, |at| at.saturating_add(member.latency_ms));
            member.core.as_mut().map(|core| (core.next_deadline_ms().min(job), *id))
        });
        let tick = deadlines.min();
        let next = self.mail.iter().enumerate().map(|(at, sent)| (sent.at, at)).min();
        let is_mail = next.is_some_and(|(when, _)| tick.is_none_or(|(tick, _)| when <= tick));
        let when = if is_mail { next.map(|next| next.0) } else { tick.map(|tick| tick.0) };
        self.now.fetch_max(when.unwrap_or(0), Ordering::Relaxed);
        set_wall_clock(self.now.load(Ordering::Relaxed));
        match (next, tick) {
            (Some((_, at)), _) if is_mail => {
                let Sent { to, life, heard, .. } = self.mail.swap_remove(at);
                if life.is_none_or(|life| life == self.members[&to].life) {
                    self.turn(to, Event::Heard(heard), None);
                }
            }
            (_, Some((_, id))) => self.turn(id, Event::Tick, None),
            (_, None) => {}
        }
    }

    /// Asks whoever leads for a block of producer ids.
    fn ask(&mut self) {
        let given = Arc::clone(&self.given);
        let leader = self.members.iter_mut().find_map(|(id, member)| {
            member.core.as_mut().filter(|core| core.leads()).map(|core| (*id, core))
        });
        let Some((id, core)) = leader else { return };
        let Some(broker) = core.replay.image().broker(BrokerId(1)) else {
            let registration = BrokerRegistrationRequest::default()
                .with_broker_id(messages::BrokerId(1))
                .with_cluster_id(StrBytes::from_static_str("cluster"))
                .with_incarnation_id(Uuid::from_u128(1))
                .with_features(features())
                .with_log_dirs(vec![Uuid::from_u128(700)]);
            let answer = core.decide(|c, s, now| brokers::register(c, s, now, &registration));
            assert_eq!(answer.expect("decided").error_code, 0);
            return self.turn(id, Event::Tick, None);
        };
        let request = AllocateProducerIdsRequest::default()
            .with_broker_id(messages::BrokerId(1))
            .with_broker_epoch(broker.epoch.0);
        let answer = core.allocate_producer_ids(&request).expect("decided");
        assert_eq!(answer.error_code, 0);
        let first = answer.producer_id_start.0;
        let tell: Answer = Box::new(move || given.lock().expect("not poisoned").push(first));
        self.turn(id, Event::Tick, Some(tell));
    }

    fn run(&mut self, steps: usize) {
        for _ in 0..steps {
            self.step();
            let id = BrokerId(1 + i32::try_from(self.chance(3)).expect("small"));
            let is_up = self.members[&id].core.is_some();
            match self.chance(100) {
                0 if is_up => self.crash(id),
                1..=9 if !is_up => self.start(id),
                10 => self.cut = Some(id),
                11..=13 => self.cut = None,
                14..=30 => self.ask(),
                31 if is_up => {
                    let after = self.chance(30);
                    let disk = &self.members[&id].disk;
                    disk.power_off_at(disk.changes() + after);
                }
                32 if is_up => {
                    let (after, errno) =
                        (u32::try_from(self.chance(20)).expect("small"), libc::EMFILE);
                    let fault = Fault {
                        call: Call::Open,
                        path_part: String::new(),
                        after,
                        times: 2,
                        errno,
                    };
                    self.members[&id].disk.inject(fault);
                }
                33 => self.members.get_mut(&id).expect("a member").latency_ms = 1 + self.chance(20),
                _ => {}
            }
        }
        self.cut = None;
        for id in (1..=NODES).map(BrokerId) {
            self.members[&id].disk.power_off_at(u64::MAX);
            if self.members[&id].core.is_none() {
                self.start(id);
            }
        }
        let (healed, before) = (self.now.load(Ordering::Relaxed), self.given_count());
        while self.given_count() < before + 3 {
            assert!(self.now.load(Ordering::Relaxed) < healed + 30_000, "nothing is answered");
            self.step();
            self.ask();
        }
    }

    fn given_count(&self) -> usize {
        self.given.lock().expect("not poisoned").len()
    }
}

fn features() -> Vec<messages::broker_registration_request::Feature> {
    let features = broker_features().map(|(name, min, max)| {
        messages::broker_registration_request::Feature::default()
            .with_name(StrBytes::from_static_str(name))
            .with_min_supported_version(min)
            .with_max_supported_version(max)
    });
    features.collect()
}

#[test]
fn controllers_fail_over_and_lose_nothing() {
    for seed in storage::testkit::seeds(0..60) {
        let run = || {
            let mut cluster = Cluster::new(seed);
            cluster.run(1_000);
            let given = cluster.given.lock().expect("not poisoned").clone();
            let once: BTreeSet<_> = given.iter().collect();
            assert_eq!(once.len(), given.len(), "a block was given twice");
        };
        assert!(std::panic::catch_unwind(run).is_ok(), "seed {seed}");
    }
}
