//! Random histories of a group whose consumers use both protocols, so that it is upgraded and
//! downgraded at any step of an eager or cooperative rebalance. Static members restart with either
//! protocol, responses are lost, topics change, and coordinators take over from a compacted log.
//!
//! After every event, no two clients read one partition, and no client has got a fatal error. Once
//! all is quiet, each subscribed partition has one owner.
//!
//! `KELDA_SEEDS=0-50000 cargo test --release -p kelda-coordinator converted_consumer_histories`

use std::collections::BTreeSet;

use protocol_compat::ErrorCode;
use protocol_compat::ids::PartitionIndex;

use crate::group::Group;
use crate::group::consumer::testkit::{BOTH, COOPERATIVE, ClassicConsumer, Consumer, Owned};
use crate::group::testkit::{Random, Story, each_seed_below, fails_by, planted};

const EVENTS: usize = 60;
const CLIENTS_MAX: usize = 4;

#[derive(Debug)]
enum Client {
    Classic(ClassicConsumer),
    Modern(Consumer),
}

impl Client {
    fn id(&self) -> &str {
        match self {
            Self::Classic(client) => &client.id,
            Self::Modern(client) => &client.id,
        }
    }

    fn topics(&self) -> &[String] {
        match self {
            Self::Classic(client) => &client.topics,
            Self::Modern(client) => &client.topics,
        }
    }

    /// A classic consumer reads a topic by name, also after the topic was created again.
    fn reads(&self, story: &Story, topic: &str, partition: PartitionIndex) -> bool {
        match self {
            Self::Classic(it) => it.owned.get(topic).is_some_and(|it| it.contains(&partition)),
            Self::Modern(it) => it.owned.contains(&(story.topic_id(topic), partition)),
        }
    }

    fn is_at_rest(&self) -> bool {
        match self {
            Self::Classic(client) => client.is_at_rest(),
            Self::Modern(client) => client.epoch > 0 && client.said.as_ref() == Some(&client.owned),
        }
    }

    fn step(&mut self, story: &mut Story) {
        match self {
            Self::Classic(client) => client.step(story),
            Self::Modern(client) => match client.beat(story) {
                ErrorCode::None | ErrorCode::FencedMemberEpoch => {}
                // The previous process of this instance was killed.
                ErrorCode::UnreleasedInstanceId if !is_member(story, &client.id) => {}
                code => panic!("the consumer got the fatal error {code:?}: {client:?}"),
            },
        }
    }
}

fn is_member(story: &Story, id: &str) -> bool {
    match story.shard().groups.get("g") {
        Some(Group::Classic(group)) => group.members.contains_key(id),
        Some(Group::Consumer(group)) => group.member(id).is_some(),
        Some(Group::Share(_) | Group::Streams(_)) | None => false,
    }
}

struct History {
    random: Random,
    story: Story,
    clients: Vec<Client>,
    started: usize,
}

impl History {
    fn run(seed: u64) {
        let mut story = Story::new();
        story.cluster(|cluster| cluster.topic("a", 3));
        let mut history =
            Self { random: Random::new(seed), story, clients: Vec::new(), started: 0 };
        // Most histories begin with a classic group at rest.
        for _ in 0..history.random.below(3) {
            history.join(true);
        }
        history.rest();
        for _ in 0..EVENTS {
            history.event();
            history.check();
        }
        history.rest();
    }

    fn start(&mut self, is_classic: bool, instance: Option<String>, topics: &[String]) -> Client {
        self.started += 1;
        let topics = Vec::from_iter(topics.iter().map(String::as_str));
        if is_classic {
            let protocols = if self.random.below(4) == 0 { BOTH } else { COOPERATIVE };
            let mut client = ClassicConsumer::new(&topics, protocols);
            client.instance = instance;
            Client::Classic(client)
        } else {
            let regex = topics.is_empty().then(|| "matches-nothing".to_owned());
            Client::Modern(Consumer {
                instance,
                regex,
                ..Consumer::new(&format!("m{}", self.started), &topics)
            })
        }
    }

    fn join(&mut self, is_classic: bool) {
        let instance = (self.random.below(2) == 0).then(|| format!("i{}", self.started));
        let count = match self.random.below(6) {
            0 if !is_classic && instance.is_none() => 0,
            1 | 2 => 2,
            _ => 1,
        };
        let client = self.start(is_classic, instance, &["a", "b"].map(str::to_owned)[..count]);
        self.clients.push(client);
    }

    /// A static member restarts with a random protocol, and a dynamic one leaves.
    fn restart(&mut self, at: usize) {
        let mut old = self.clients.swap_remove(at);
        let instance = match &mut old {
            Client::Classic(old) => {
                if old.instance.is_none() {
                    old.leave(&mut self.story);
                }
                old.instance.take()
            }
            Client::Modern(old) => {
                if self.random.below(8) > 0 {
                    old.leave(&mut self.story, if old.instance.is_some() { -2 } else { -1 });
                }
                old.instance.take()
            }
        };
        if instance.is_some() {
            let is_classic = self.random.below(2) == 0;
            let new = self.start(is_classic, instance, old.topics());
            self.clients.push(new);
        }
    }

    fn classic_clients(clients: &mut [Client]) -> impl Iterator<Item = &mut ClassicConsumer> {
        clients
            .iter_mut()
            .filter_map(|it| if let Client::Classic(it) = it { Some(it) } else { None })
    }

    fn change_topic(&mut self) {
        let topic = ["a", "b"][self.random.below(2)];
        let partitions = i32::try_from(self.random.below(6)).expect("few");
        let deletes = self.story.has_topic(topic) && self.random.below(2) == 0;
        self.story.cluster(|cluster| {
            if deletes {
                cluster.remove(topic);
            }
            if partitions > 0 {
                cluster.topic(topic, partitions);
            }
        });
    }

    /// Only time may remove a running client from the group. It then stops reading, as a client
    /// does whose session has expired.
    fn sleep_ms(&mut self, ms: usize) {
        self.story.sleep_ms(u64::try_from(ms).expect("not long"));
        for client in self.clients.iter_mut().filter(|it| !it.id().is_empty()) {
            match client {
                _ if is_member(&self.story, client.id()) => {}
                Client::Classic(client) if client.generation > 0 => {
                    client.generation = 0;
                    client.lose_partitions();
                }
                Client::Classic(_) => {}
                Client::Modern(it) => (it.epoch, it.owned, it.said) = (0, Owned::new(), None),
            }
        }
    }

    fn event(&mut self) {
        let count = self.clients.len();
        let at = self.random.below(count.max(1));
        match self.random.below(32) {
            0..=3 if count < CLIENTS_MAX => {
                let is_classic = self.random.below(2) == 0;
                self.join(is_classic);
            }
            4 | 22 | 23 => self.change_topic(),
            5 => {
                let upto = self.random.below(self.story.log.len() + 1);
                let story = std::mem::replace(&mut self.story, Story::new());
                self.story = story.compact(upto).reload();
                Self::classic_clients(&mut self.clients).for_each(ClassicConsumer::disconnect);
            }
            6 | 7 => {
                let ms = 1 + self.random.below(3_500);
                self.sleep_ms(ms);
            }
            _ if count == 0 => {}
            8..=11 => self.restart(at),
            12 if count == CLIENTS_MAX => drop(self.clients.swap_remove(at)),
            // A response is lost.
            13 => match &mut self.clients[at] {
                Client::Classic(client) => client.disconnect(),
                Client::Modern(client) => {
                    self.story.beat(client.request());
                    client.said = None;
                }
            },
            14..=21 => self.round(),
            _ => self.clients[at].step(&mut self.story),
        }
    }

    /// Every client takes one step.
    fn round(&mut self) {
        for at in 0..self.clients.len() {
            self.clients[at].step(&mut self.story);
            self.check();
        }
    }

    fn check(&self) {
        for (place, readers) in self.readers() {
            assert!(readers < 2, "{place:?} has two owners: {:#?}", self.clients);
        }
    }

    /// A subscribed partition that has no owner, or several.
    fn misassigned(&self) -> Option<(&str, i32)> {
        self.readers().find(|(_, readers)| *readers != 1).map(|(place, _)| place)
    }

    /// Each subscribed partition, with the number of clients that read it.
    fn readers(&self) -> impl Iterator<Item = ((&str, i32), usize)> {
        let names = BTreeSet::from_iter(self.clients.iter().flat_map(Client::topics));
        let topics = &self.story.shard().topics;
        let partitions = names.into_iter().flat_map(|name| {
            let count = topics.id(name).map_or(0, |id| topics.partition_count(id));
            (0..count).map(move |partition| (name.as_str(), partition))
        });
        partitions.map(|(name, index)| {
            let reads = |it: &&Client| it.reads(&self.story, name, PartitionIndex(index));
            ((name, index), self.clients.iter().filter(reads).count())
        })
    }

    /// Lets the clients run until the sessions of killed members have expired and all is quiet.
    fn rest(&mut self) {
        let mut quiet_rounds = 0;
        for _ in 0..100 {
            self.round();
            self.sleep_ms(2_000);
            let members = self.story.shard().groups.get("g").map_or(0, Group::member_count);
            let is_quiet = members == self.clients.len()
                && self.clients.iter().all(Client::is_at_rest)
                && self.misassigned().is_none();
            quiet_rounds = if is_quiet { quiet_rounds + 1 } else { 0 };
            if quiet_rounds == 3 || self.clients.is_empty() {
                return;
            }
        }
        panic!("no rest; without one owner: {:?}; {:#?}", self.misassigned(), self.clients);
    }
}

#[test]
fn converted_consumer_histories_keep_every_partition_with_one_owner() {
    each_seed_below(200, "converted_consumer_histories", History::run);
}

#[test]
fn a_planted_fault_shows_itself_in_converted_consumer_histories() {
    let _fault = planted::Fault::plant();
    assert!(fails_by("has two owners", History::run));
}
