//! Random histories of one classic group: members that join, leave, die, lose answers and join again, coordinators that take
//! over from a log, compacted up to some point. Each seed is one history, always the same.
//!
//! After every event, whatever happened: no partition is assigned to two members in one generation. Once all is quiet, every
//! partition has an owner, and all members are in one generation.
//!
//! `KELDA_SEEDS=0-50000 cargo test --release -p kelda-coordinator classic_histories` for a million events.

use std::collections::{BTreeMap, BTreeSet};

use kafka_protocol::messages as m;
use kafka_protocol::messages::GroupId;
use kafka_protocol::messages::sync_group_request::SyncGroupRequestAssignment;
use protocol_compat::ErrorCode;

use crate::group::classic::text;
use crate::group::kind::classic;
use crate::group::testkit::{Random, Story, each_seed, fails_by, planted};
use crate::group::{GroupRequestBody, GroupResponse};
use crate::shard::Token;

const EVENTS: usize = 20;
const PARTITIONS: u8 = 6;

/// A member as its client sees it.
#[derive(Debug, Default)]
struct Client {
    id: String,
    generation: i32,
    /// Who is in its generation, if it leads.
    members: Vec<String>,
    joining: Option<Token>,
    syncing: Option<Token>,
    /// What it was given; `None` while it has to join or sync.
    owned: Option<Vec<u8>>,
}

struct History {
    random: Random,
    story: Story,
    clients: Vec<Client>,
    /// Who was given a partition in which generation.
    given: BTreeMap<(i32, u8), String>,
}

impl Client {
    /// Takes the answers that have come.
    fn listen(&mut self, story: &mut Story) {
        if let Some(answer) = self.joining.and_then(|token| story.answers.remove(&token)) {
            self.joining = None;
            let GroupResponse::JoinGroup(answer) = answer else { panic!("{answer:?}") };
            match ErrorCode::from_code(answer.error_code).expect("a code of Kafka's") {
                ErrorCode::None => {
                    self.generation = answer.generation_id;
                    self.members = answer.members.iter().map(|m| m.member_id.to_string()).collect();
                }
                ErrorCode::MemberIdRequired => self.id = answer.member_id.to_string(),
                ErrorCode::RebalanceInProgress => {}
                _ => *self = Self::default(),
            }
        }
        if let Some(answer) = self.syncing.and_then(|token| story.answers.remove(&token)) {
            self.syncing = None;
            let GroupResponse::SyncGroup(answer) = answer else { panic!("{answer:?}") };
            match ErrorCode::from_code(answer.error_code).expect("a code of Kafka's") {
                ErrorCode::None => self.owned = Some(answer.assignment.to_vec()),
                ErrorCode::RebalanceInProgress => self.generation = 0,
                _ => *self = Self::default(),
            }
        }
    }

    /// Does what is next for it.
    fn act(&mut self, story: &mut Story) {
        self.listen(story);
        if self.joining.is_some() || self.syncing.is_some() {
            return;
        }
        if self.owned.is_some() {
            match story.heartbeat(self.generation, &self.id) {
                ErrorCode::None => {}
                ErrorCode::RebalanceInProgress => self.join(story),
                _ => *self = Self::default(),
            }
        } else if self.generation > 0 {
            self.sync(story);
        } else {
            self.join(story);
        }
        self.listen(story);
    }

    fn join(&mut self, story: &mut Story) {
        (self.owned, self.generation) = (None, 0);
        self.joining = Some(story.join(9, &self.id, None));
    }

    /// Asks for its part; the leader says who gets what.
    fn sync(&mut self, story: &mut Story) {
        let count = self.members.len().max(1);
        let parts = self.members.iter().enumerate().map(|(at, member)| {
            let own = (0..PARTITIONS).filter(|partition| usize::from(*partition) % count == at);
            SyncGroupRequestAssignment::default()
                .with_member_id(text(member))
                .with_assignment(own.collect::<Vec<_>>().into())
        });
        let request = m::SyncGroupRequest::default()
            .with_group_id(GroupId(text("g")))
            .with_generation_id(self.generation)
            .with_member_id(text(&self.id))
            .with_assignments(parts.collect());
        self.syncing = Some(story.ask(5, GroupRequestBody::SyncGroup(request)));
    }
}

impl History {
    fn new(seed: u64) -> Self {
        let (story, clients) = (Story::new(), Vec::new());
        Self { random: Random::new(seed), story, clients, given: BTreeMap::new() }
    }

    fn event(&mut self) {
        let at = self.random.below(self.clients.len().max(1));
        match self.random.below(14) {
            0 | 1 if self.clients.len() < 5 => self.clients.push(Client::default()),
            2 if !self.clients.is_empty() => {
                let client = self.clients.swap_remove(at);
                self.story.leave(&client.id);
            }
            // Its process dies: nobody hears of it again.
            3 if self.clients.len() > 2 => drop(self.clients.swap_remove(at)),
            4 => {
                let upto = self.random.below(self.story.log.len() + 1);
                let story = std::mem::replace(&mut self.story, Story::new());
                self.story = story.compact(upto).reload();
                // Whoever waited for the old coordinator asks the new one.
                for client in &mut self.clients {
                    (client.joining, client.syncing) = (None, None);
                }
            }
            5 => {
                let ms = 1 + self.random.below(4_000);
                self.story.sleep_ms(u64::try_from(ms).expect("not long"));
            }
            // The answer is lost, or it has another reason to join again.
            6 if !self.clients.is_empty() => {
                let client = &mut self.clients[at];
                client.syncing = None;
                client.join(&mut self.story);
            }
            _ if !self.clients.is_empty() => self.clients[at].act(&mut self.story),
            _ => {}
        }
    }

    /// What holds at any time.
    fn check(&mut self) {
        if classic(&self.story.shard().groups, "g").is_none() {
            // The next group of this name begins with its first generation.
            self.given.clear();
        }
        for client in &mut self.clients {
            client.listen(&mut self.story);
            for partition in client.owned.iter().flatten() {
                let place = (client.generation, *partition);
                let first = self.given.entry(place).or_insert_with(|| client.id.clone());
                assert_eq!(
                    *first, client.id,
                    "{partition} is given twice in {}",
                    client.generation
                );
            }
        }
    }

    /// What holds once nothing happens any more.
    fn check_rest(&mut self) {
        // Time-outs of those who are gone end.
        for _ in 0..60 {
            self.story.sleep_ms(2_000);
            for client in &mut self.clients {
                client.act(&mut self.story);
            }
            self.check();
        }
        let generations: BTreeSet<_> = self.clients.iter().map(|c| c.generation).collect();
        assert!(generations.len() <= 1, "one generation: {:#?}", self.clients);
        let mut owned: Vec<u8> =
            self.clients.iter().flat_map(|c| c.owned.clone().expect("at rest")).collect();
        owned.sort_unstable();
        let all = if self.clients.is_empty() { 0 } else { PARTITIONS };
        assert_eq!(owned, (0..all).collect::<Vec<_>>(), "{:#?}", self.clients);
    }

    fn run(seed: u64) {
        let mut history = Self::new(seed);
        for _ in 0..EVENTS {
            history.event();
            history.check();
        }
        history.check_rest();
    }
}

#[test]
fn classic_histories_keep_every_partition_with_one_owner() {
    each_seed("classic_histories", History::run);
}

#[test]
fn a_planted_fault_shows_itself_in_classic_histories() {
    let _fault = planted::Fault::plant();
    assert!(fails_by("is given twice", History::run));
}
