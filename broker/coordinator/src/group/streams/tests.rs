//! Stories and random histories of streams groups.

use std::collections::{BTreeMap, BTreeSet};

use protocol_compat::codec::streams::{
    StreamsGroupHeartbeatRequest, Subtopology, TaskIds, TopicInfo, Topology,
};
use protocol_compat::ids::PartitionIndex;

use super::heartbeat::task_ids;
use super::*;
use crate::group::classic::text;
use crate::group::testkit::{Random, Story};
use crate::group::{GroupRequestBody, GroupResponse};

mod heartbeats;

/// Histories of a usual run.
const SEEDS: u64 = 1_000;
const EVENTS: usize = 25;

/// A client of the protocol: it takes what it is given, gives up first what it loses, and says so.
#[derive(Clone, Debug, Default)]
struct Worker {
    id: String,
    instance: Option<String>,
    process: String,
    epoch: i32,
    tasks: Tasks,
    /// What it has said last that it has; `None` when it does not know what was heard.
    said: Option<Tasks>,
}

fn topology() -> Topology {
    let topic =
        |name, partitions| TopicInfo { name: text(name), partitions, ..TopicInfo::default() };
    let parts = vec![
        Subtopology {
            subtopology_id: text("0"),
            source_topics: vec![text("in")],
            repartition_sink_topics: vec![text("between")],
            ..Subtopology::default()
        },
        Subtopology {
            subtopology_id: text("1"),
            repartition_source_topics: vec![topic("between", 0)],
            state_changelog_topics: vec![topic("store", 0)],
            ..Subtopology::default()
        },
    ];
    Topology { epoch: 1, subtopologies: parts }
}

fn set(wire: &[TaskIds]) -> BTreeSet<Task> {
    let tasks = wire.iter().flat_map(|part| {
        let id: Arc<str> = part.subtopology_id.as_str().into();
        part.partitions.iter().map(move |p| (Arc::clone(&id), PartitionIndex(*p)))
    });
    tasks.collect()
}

impl Worker {
    fn new(id: &str, process: &str) -> Self {
        Self { id: id.to_owned(), process: process.to_owned(), ..Self::default() }
    }

    fn request(&self) -> StreamsGroupHeartbeatRequest {
        let joins = self.epoch == 0;
        let says = joins || self.said.as_ref() != Some(&self.tasks);
        StreamsGroupHeartbeatRequest {
            group_id: text("g"),
            member_id: text(&self.id),
            member_epoch: self.epoch,
            instance_id: self.instance.as_deref().map(text),
            rebalance_timeout_ms: if joins { 60_000 } else { -1 },
            topology: joins.then(topology),
            active_tasks: says.then(|| task_ids(&self.tasks.active)),
            standby_tasks: says.then(|| task_ids(&self.tasks.standby)),
            warmup_tasks: says.then(|| task_ids(&self.tasks.warmup)),
            process_id: joins.then(|| text(&self.process)),
            client_tags: joins.then(Vec::new),
            ..StreamsGroupHeartbeatRequest::default()
        }
    }

    fn beat(&mut self, story: &mut Story) -> ErrorCode {
        let answer = story.streams_beat(self.request());
        self.said = Some(self.tasks.clone());
        let code = ErrorCode::from_code(answer.response.error_code).expect("a code of Kafka's");
        match code {
            ErrorCode::None => {
                self.epoch = answer.response.member_epoch;
                if let Some(active) = &answer.response.active_tasks {
                    let of =
                        |tasks: &Option<Vec<TaskIds>>| set(tasks.as_ref().expect("all or none"));
                    self.tasks = Tasks {
                        active: set(active),
                        standby: of(&answer.response.standby_tasks),
                        warmup: of(&answer.response.warmup_tasks),
                    };
                }
            }
            ErrorCode::FencedMemberEpoch | ErrorCode::UnknownMemberId => {
                (self.epoch, self.tasks, self.said) = (0, Tasks::default(), None);
            }
            _ => {}
        }
        code
    }
}

impl Story {
    /// Sends a heartbeat, and makes the topics that the group asks for.
    fn streams_beat(&mut self, request: StreamsGroupHeartbeatRequest) -> StreamsAnswer {
        let token = self.ask(1, GroupRequestBody::StreamsGroupHeartbeat(Box::new(request)));
        let GroupResponse::StreamsGroupHeartbeat(answer) = self.answer(token) else {
            panic!("another answer")
        };
        for topic in &answer.missing {
            self.cluster(|cluster| cluster.topic(&topic.name, topic.num_partitions));
        }
        *answer
    }

    fn workers(&mut self, members: &mut [&mut Worker]) {
        for _ in 0..40 {
            self.sleep_ms(1_100);
            let mut moved = false;
            for member in members.iter_mut() {
                let before = (member.epoch, member.tasks.clone(), member.said.clone());
                member.beat(self);
                moved |= before != (member.epoch, member.tasks.clone(), member.said.clone());
            }
            if !moved {
                return;
            }
        }
        panic!("no rest: {members:#?}");
    }
}

fn story(partitions: i32) -> Story {
    let mut story = Story::new();
    story.cluster(|cluster| cluster.topic("in", partitions));
    story
}

#[test]
fn the_first_members_wait_for_others_and_share() {
    let mut story = story(4);
    let (mut a, mut b) = (Worker::new("a", "p"), Worker::new("b", "q"));
    assert_eq!(a.beat(&mut story), ErrorCode::None);
    story.sleep_ms(1_000);
    b.beat(&mut story);
    assert_eq!((a.epoch, a.tasks.active.len()), (1, 0));
    story.sleep_ms(2_100);
    story.workers(&mut [&mut a, &mut b]);
    assert_eq!((a.tasks.active.len(), b.tasks.active.len()), (4, 4));
    // Nothing has changed: nothing is said again, nothing is recorded.
    let records = story.log.len();
    let answer = story.streams_beat(a.request()).response;
    assert_eq!((answer.member_epoch, answer.active_tasks), (a.epoch, None));
    assert_eq!(answer.status, Some(Vec::new()));
    assert_eq!(story.log.len(), records);
    // Who is silent loses all.
    for _ in 0..10 {
        story.sleep_ms(5_000);
        a.beat(&mut story);
    }
    story.workers(&mut [&mut a]);
    assert_eq!(a.tasks.active.len(), 8);
    assert_eq!(b.beat(&mut story), ErrorCode::UnknownMemberId);
}

#[test]
fn another_coordinator_goes_on_without_a_rebalance() {
    let mut story = story(2);
    let mut a = Worker::new("a", "p");
    a.beat(&mut story);
    story.sleep_ms(3_100);
    story.workers(&mut [&mut a]);
    let (epoch, records) = (a.epoch, story.log.len());
    let mut story = story.reload();
    assert_eq!(a.beat(&mut story), ErrorCode::None);
    assert_eq!((a.epoch, story.log.len()), (epoch, records));
}

struct History {
    random: Random,
    story: Story,
    members: Vec<Worker>,
    born: usize,
    /// Who was given a task in which epoch.
    given: BTreeMap<(Task, i32), String>,
}

impl History {
    fn new(seed: u64) -> Self {
        let mut random = Random::new(seed);
        let mut story = story(3);
        let replicas = random.below(3).to_string();
        story.cluster(|cluster| {
            cluster.group_config("g", "streams.num.standby.replicas", &replicas)
        });
        Self { random, story, members: Vec::new(), born: 0, given: BTreeMap::new() }
    }

    fn event(&mut self) {
        let at = self.random.below(self.members.len().max(1));
        match self.random.below(10) {
            0 | 1 if self.members.len() < 5 => {
                self.born += 1;
                let process = format!("p{}", self.random.below(3));
                let mut member = Worker::new(&format!("m{}", self.born), &process);
                if self.random.below(4) == 0 {
                    member.instance = Some(format!("i{}", self.random.below(2)));
                }
                self.members.push(member);
            }
            2 if !self.members.is_empty() => {
                let member = self.members.swap_remove(at);
                let away = member.instance.is_some() && self.random.below(2) == 0;
                self.story.streams_beat(StreamsGroupHeartbeatRequest {
                    member_epoch: if away { -2 } else { -1 },
                    topology: None,
                    ..member.request()
                });
            }
            // Its process dies: nobody hears of it again.
            3 if self.members.len() > 3 => drop(self.members.swap_remove(at)),
            4 => {
                let compacted = self.random.below(3) > 0;
                let upto = self.random.below(self.story.log.len() + 1);
                let story = std::mem::replace(&mut self.story, Story::new());
                self.story = if compacted { story.compact(upto).reload() } else { story.reload() };
            }
            // Some time passes: sessions end after nine of these.
            5 => self.story.sleep_ms(5_000),
            // The answer is lost.
            6 if !self.members.is_empty() => {
                self.story.streams_beat(self.members[at].request());
                self.members[at].said = None;
            }
            _ if !self.members.is_empty() => drop(self.members[at].beat(&mut self.story)),
            _ => {}
        }
    }

    /// What holds at any time.
    fn check(&mut self) {
        let Some(group) = streams(&self.story.shard().groups, "g") else { return };
        let (mut owners, mut holders) = (BTreeMap::new(), BTreeMap::new());
        for (id, member) in group.members() {
            let own = &member.assignment;
            for tasks in [&own.assigned, &own.revoking] {
                for (task, epoch) in &tasks.active {
                    assert_eq!(owners.insert(task, id), None, "{task:?} has two owners");
                    // A static member that came back has what it had, from the start on.
                    if *epoch > 0 {
                        let first = self.given.entry((task.clone(), *epoch));
                        let first = first.or_insert_with(|| id.to_string());
                        assert_eq!(**first, **id, "{task:?} given twice in {epoch}");
                    }
                }
                let all = tasks.active.keys().chain(&tasks.standby).chain(&tasks.warmup);
                for task in all {
                    let holder = *holders.entry((&member.metadata.process_id, task)).or_insert(id);
                    assert_eq!(holder, id, "a process has {task:?} twice");
                }
            }
        }
    }

    /// What holds once nothing happens any more.
    fn check_rest(&mut self) {
        // Sessions of those who are gone end.
        for _ in 0..12 {
            self.story.sleep_ms(5_000);
            for member in &mut self.members {
                member.beat(&mut self.story);
            }
        }
        // Of two with one instance, one stays.
        let mut seen = BTreeSet::new();
        self.members.retain(|member| {
            member.epoch > 0 && member.instance.as_ref().is_none_or(|i| seen.insert(i.clone()))
        });
        let mut members: Vec<&mut Worker> = self.members.iter_mut().collect();
        self.story.workers(&mut members);
        self.check();
        if self.members.is_empty() {
            return;
        }
        let group = streams(&self.story.shard().groups, "g").expect("a group with members");
        assert_eq!(group.state(), "Stable");
        let active: BTreeSet<_> = self.members.iter().flat_map(|m| &m.tasks.active).collect();
        let total: usize = self.members.iter().map(|member| member.tasks.active.len()).sum();
        assert_eq!((active.len(), total), (6, 6), "every task has an owner");
        let configs = &group.epoch.as_ref().expect("an epoch").assignment_configs;
        let replicas: usize = configs[config::STANDBY_REPLICAS].parse().expect("a number");
        let processes: BTreeSet<_> = self.members.iter().map(|member| &member.process).collect();
        let copies: usize = self.members.iter().map(|member| member.tasks.standby.len()).sum();
        assert_eq!(copies, 3 * replicas.min(processes.len() - 1), "only part 1 has state");
    }
}

#[test]
fn streams_histories_keep_every_task_with_one_owner() {
    for seed in storage::testkit::seeds(0..SEEDS) {
        let run = std::panic::catch_unwind(|| {
            let mut history = History::new(seed);
            for _ in 0..EVENTS {
                history.event();
                history.check();
            }
            history.check_rest();
        });
        let again = format!(
            "KELDA_SEEDS={seed}-{} cargo test -p kelda-coordinator streams_histories",
            seed + 1
        );
        assert!(run.is_ok(), "{again}");
    }
}
