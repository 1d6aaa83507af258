//! Quorums under faults, from one seed each: messages are late, lost and cut off, nodes crash and forget what they have not synced.
//! What must hold is looked at after each step; at the end all heals, and something new must be committed everywhere.
//!
//! `KELDA_SEEDS=0-100000` runs that many; a failure names its seed.

use std::collections::{BTreeMap, BTreeSet};

use bytes::{Buf, BufMut, Bytes};

use protocol_compat::ids::Uuid;

use super::messages::Batches;
use super::*;

/// Of a snapshot that goes at once.
const PIECE_BYTES: usize = 40;

type Voters = BTreeMap<BrokerId, Option<DirectoryId>>;

/// A record: who leads when it is written, and a number that no other has.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Entry {
    epoch: i32,
    value: u64,
    /// Who votes from now on, as one of [`Sim::sets`]; 0 where it does not say.
    set: u32,
}

/// Its size.
const ENTRY_BYTES: usize = 16;

fn to_bytes(entries: &[Entry]) -> Bytes {
    let mut bytes = Vec::new();
    for entry in entries {
        bytes.put_i32(entry.epoch);
        bytes.put_u64(entry.value);
        bytes.put_u32(entry.set);
    }
    bytes.into()
}

fn from_bytes(mut bytes: Bytes) -> Vec<Entry> {
    let count = bytes.len() / ENTRY_BYTES;
    let mut entry =
        || Entry { epoch: bytes.get_i32(), value: bytes.get_u64(), set: bytes.get_u32() };
    (0..count).map(|_| entry()).collect()
}

fn at(offset: Offset) -> usize {
    usize::try_from(offset.0).expect("not negative")
}

fn offset(at: usize) -> Offset {
    Offset(i64::try_from(at).expect("small"))
}

/// What a build does wrong, to see that it is noticed.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) enum Planted {
    Nothing,
    /// Votes are not on the disk when they leave.
    ForgetsVotes,
    /// Records are not on the disk when they count.
    SkipsSync,
    /// A follower keeps what its leader does not have.
    KeepsItsEnd,
    /// A follower takes for committed whatever it has.
    CommitsEarly,
    /// A node with a new disk votes as if it knew what it has promised.
    VotesAnew,
    /// A voter that lost data votes at once.
    HidesLoss,
    /// Voters change before those before them are committed.
    ChangesTwice,
    /// A leader commits what others have written before anything of its own.
    CommitsForOthers,
}

/// What is on a node's disk, and in its memory.
struct Node {
    quorum: Option<Quorum>,
    /// Another with each new disk.
    directory: Option<DirectoryId>,
    /// Who votes where the log does not say it.
    fixed: Voters,
    log: Vec<Entry>,
    synced: usize,
    /// The sync that is under way, and how far it reaches.
    syncing: Option<(u64, usize)>,
    /// What is before is only in a snapshot.
    start: usize,
    stored: (LeaderEpoch, Option<BrokerId>, Option<Replica>),
    status: Status,
    /// The voters when it last lost data.
    former_voters: Vec<BrokerId>,
    piece: Vec<u8>,
    committed: usize,
    leads: bool,
    lives: u64,
}

impl Node {
    /// The last voter set of its log, and where it stands.
    fn voters(&self, sets: &[Voters]) -> (Offset, Voters) {
        let at = self.log.iter().rposition(|entry| entry.set > 0);
        let set = at.map(|at| (offset(at), sets[self.log[at].set as usize].clone()));
        set.unwrap_or_else(|| (Offset(-1), self.fixed.clone()))
    }

    fn is(&self, voter: Option<DirectoryId>) -> bool {
        voter.is_none() || self.directory == voter
    }

    fn ends(&self) -> LogEnds {
        let end_at = |at: usize| LogEnd {
            epoch: LeaderEpoch(at.checked_sub(1).map_or(0, |last| self.log[last].epoch)),
            offset: offset(at),
        };
        let mut ends = Vec::new();
        for at in self.start..self.log.len() {
            if self.log.get(at + 1).is_none_or(|next| next.epoch != self.log[at].epoch) {
                ends.push(end_at(at + 1));
            }
        }
        let snapshot = (self.start > 0).then(|| end_at(self.start));
        LogEnds::new(snapshot.unwrap_or_default(), ends, snapshot)
    }
}

enum Letter {
    Request {
        from: BrokerId,
        id: RequestId,
        request: Request,
    },
    Answer {
        id: RequestId,
        standing: Standing,
        answer: Answer,
    },
    Unreachable {
        id: RequestId,
    },
    /// The node's own disk has done what it was asked.
    Synced {
        sync: u64,
    },
}

struct Sent {
    at: u64,
    from: BrokerId,
    to: BrokerId,
    /// Whose life the request is of: no connection outlives a process.
    life: u64,
    letter: Letter,
}

pub(super) struct Sim {
    seed: u64,
    random: u64,
    now: u64,
    planted: Planted,
    nodes: BTreeMap<BrokerId, Node>,
    /// Whether voters come and go.
    is_dynamic: bool,
    /// All voter sets that there have been. The first is the one at the beginning.
    sets: Vec<Voters>,
    mail: Vec<Sent>,
    /// One way each.
    cut: BTreeSet<(BrokerId, BrokerId)>,
    /// Of a hundred messages, those that are lost.
    lost: u64,
    /// Nothing goes wrong any more.
    is_well: bool,
    /// Has promised something, and is gone before it does anything else.
    doomed: Option<BrokerId>,
    /// Who asked, in which life.
    asked: BTreeMap<u64, (BrokerId, u64, RequestId)>,
    tokens: u64,
    syncs: u64,
    disks: u128,
    values: u64,
    /// Who has led each epoch.
    leaders: BTreeMap<LeaderEpoch, BrokerId>,
    /// What all agree on, with the epoch of the leader that committed it.
    committed: Vec<Entry>,
    committed_in: Vec<LeaderEpoch>,
    pub(super) steps: u64,
}

impl Sim {
    pub(super) fn new(seed: u64, planted: Planted) -> Self {
        let mut sim = Self {
            seed,
            random: seed,
            now: 0,
            planted,
            nodes: BTreeMap::new(),
            is_dynamic: false,
            sets: Vec::new(),
            mail: Vec::new(),
            cut: BTreeSet::new(),
            lost: 0,
            is_well: false,
            doomed: None,
            asked: BTreeMap::new(),
            tokens: 0,
            syncs: 0,
            disks: 1,
            values: 0,
            leaders: BTreeMap::new(),
            committed: Vec::new(),
            committed_in: Vec::new(),
            steps: 0,
        };
        let voters = [1, 2, 3, 3, 3, 5][at(Offset(i64::try_from(sim.chance(6)).expect("small")))];
        sim.lost = sim.chance(4) * sim.chance(10);
        sim.is_dynamic = sim.chance(2) == 0;
        let directory = sim.is_dynamic.then(|| DirectoryId(Uuid::from_u128(1)));
        let fixed: Voters = (1..=voters).map(|id| (BrokerId(id), directory)).collect();
        sim.sets.push(fixed.clone());
        // The last one has no vote.
        for id in (1..=voters + 1).map(BrokerId) {
            let fixed = fixed.clone();
            let stored = (LeaderEpoch(0), None, None);
            let node = Node {
                quorum: None,
                status: Status::New,
                former_voters: fixed.keys().copied().collect(),
                directory,
                fixed,
                log: Vec::new(),
                synced: 0,
                syncing: None,
                start: 0,
                stored,
                piece: Vec::new(),
                committed: 0,
                leads: false,
                lives: 0,
            };
            sim.nodes.insert(id, node);
        }
        let ids: Vec<_> = sim.nodes.keys().copied().collect();
        ids.into_iter().for_each(|id| sim.start(id));
        sim
    }

    /// The tests pin a rare seed of this exact stream, so the generator must not change.
    fn chance(&mut self, below: u64) -> u64 {
        self.random = self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (self.random >> 33) % below
    }

    fn start(&mut self, id: BrokerId) {
        let seed = self.chance(u64::MAX >> 33);
        let may_vote = self.is_dynamic || self.sets[0].contains_key(&id);
        let node = self.nodes.get_mut(&id).expect("a node");
        let (epoch, leader, voted) = node.stored;
        let (voters_at, voters) = node.voters(&self.sets);
        node.committed = node.start;
        let start = Start {
            me: Replica { id, directory: node.directory },
            timeouts: Timeouts::default(),
            seed,
            log: node.ends(),
            may_vote,
            voters,
            voters_at,
            known: node.fixed.keys().chain(&node.former_voters).copied().collect(),
            epoch,
            leader,
            voted,
            status: node.status,
            former_voters: node.former_voters.clone(),
            high_watermark: offset(node.start),
        };
        let mut out = Vec::new();
        node.quorum = Some(Quorum::new(self.now, start, &mut out));
        self.carry_out(id, out);
    }

    fn crash(&mut self, id: BrokerId) {
        let survives = self.chance(2) == 0;
        let node = self.nodes.get_mut(&id).expect("a node");
        (node.quorum, node.leads) = (None, false);
        node.lives += 1;
        if !survives {
            node.log.truncate(node.synced);
        }
        (node.synced, node.syncing) = (node.log.len(), None);
        node.piece.clear();
    }

    fn feed(&mut self, id: BrokerId, event: Event) {
        self.steps += 1;
        let mut out = Vec::new();
        if let Some(quorum) = &mut self.nodes.get_mut(&id).expect("a node").quorum {
            quorum.handle(self.now, event, &mut out);
            self.carry_out(id, out);
        }
    }

    fn post(&mut self, from: BrokerId, to: BrokerId, life: u64, letter: Letter) {
        let is_cut = self.cut.contains(&(from, to));
        let is_late = !self.is_well && self.chance(50) == 0;
        let delay = 1 + self.chance(if is_late { 3_000 } else { 5 });
        if is_cut || self.chance(100) < self.lost {
            // Whoever asks hears of it at last, or at once.
            if let Letter::Request { id, .. } = letter {
                let at = self.now + if self.chance(2) == 0 { 1 } else { 2_000 };
                let letter = Letter::Unreachable { id };
                self.mail.push(Sent { at, from: to, to: from, life, letter });
            }
            return;
        }
        self.mail.push(Sent { at: self.now + delay, from, to, life, letter });
    }

    fn carry_out(&mut self, id: BrokerId, actions: Out) {
        for action in actions {
            let planted = self.planted;
            let node = self.nodes.get_mut(&id).expect("a node");
            match action {
                Action::Store { epoch, leader, voted, status } => {
                    node.status = status;
                    let voted = if planted == Planted::ForgetsVotes { None } else { voted };
                    node.stored = (epoch, leader, voted);
                }
                Action::Send { id: request_id, to, mut request } => {
                    if let (Request::Vote(vote), Planted::VotesAnew) = (&mut request, planted) {
                        vote.voter = None;
                    }
                    let letter = Letter::Request { from: id, id: request_id, request };
                    let life = node.lives;
                    self.post(id, to, life, letter);
                }
                Action::Reply { token, standing, reply } => self.answer(id, token, standing, reply),
                Action::Sync => {
                    self.syncs += 1;
                    node.syncing = Some((self.syncs, node.log.len()));
                    let (life, letter) = (node.lives, Letter::Synced { sync: self.syncs });
                    let delay = if self.chance(20) == 0 { self.chance(3_000) } else { 0 };
                    self.mail.push(Sent { at: self.now + delay, from: id, to: id, life, letter });
                }
                Action::Append(bytes) => {
                    let entries = from_bytes(bytes);
                    let names_voters = entries.iter().any(|entry| entry.set > 0);
                    node.log.extend(entries);
                    let all = offset(node.log.len());
                    if names_voters {
                        self.tell_voters(id);
                    }
                    if planted == Planted::CommitsEarly {
                        self.commit(id, all);
                    }
                }
                Action::Truncate(offset) => {
                    // It waits for the sync that is under way.
                    node.synced = node.syncing.take().map_or(node.synced, |(_, upto)| upto);
                    if planted != Planted::KeepsItsEnd {
                        node.log.truncate(at(offset));
                    }
                    node.synced = node.synced.min(node.log.len());
                    self.tell_voters(id);
                }
                Action::Keep { position, bytes, is_last, .. } => {
                    node.piece.truncate(usize::try_from(position).expect("small"));
                    node.piece.extend(&bytes);
                    if is_last {
                        node.log = from_bytes(std::mem::take(&mut node.piece).into());
                        (node.start, node.synced) = (node.log.len(), node.log.len());
                        node.syncing = None;
                        self.tell_voters(id);
                    }
                }
                Action::Lead { epoch, .. } => {
                    let known = self.leaders.insert(epoch, id);
                    assert!(known.is_none_or(|other| other == id), "two leaders in {epoch}");
                    // A late vote may elect a leader of the past, which can commit nothing any more.
                    let before = self.committed_in.partition_point(|it| *it < epoch);
                    let has_all = node.log.starts_with(&self.committed[..before]);
                    assert!(has_all, "{id} leads epoch {epoch} and lacks what is committed");
                    node.leads = true;
                    if planted == Planted::CommitsForOthers
                        && let Some(Role::Leader(leader)) =
                            node.quorum.as_mut().map(|quorum| &mut quorum.role)
                    {
                        leader.begin = Offset(0);
                    }
                    self.write(id);
                }
                Action::StopLeading => node.leads = false,
                Action::Commit(offset) => self.commit(id, offset),
                Action::Halt(why) => panic!("{id} halts: {why}"),
            }
        }
    }

    fn tell_voters(&mut self, id: BrokerId) {
        let (offset, voters) = self.nodes[&id].voters(&self.sets);
        self.feed(id, Event::Voters { offset, voters });
    }

    /// One comes, or one goes: first of all one that has lost its disk.
    fn change_voters(&mut self, id: BrokerId) {
        let quorum = self.nodes[&id].quorum.as_ref();
        let may_change = quorum.is_some_and(Quorum::may_change_voters);
        if !may_change && self.planted != Planted::ChangesTwice {
            return;
        }
        // An operator changes the voters only while none of them recovers.
        let is_behind = |node: &Node| {
            node.quorum.as_ref().map_or(node.status, Quorum::status) != Status::Voting
        };
        if self.nodes.values().any(is_behind) {
            return;
        }
        let mut voters = self.nodes[&id].voters(&self.sets).1;
        let lost = voters.iter().find(|(id, voter)| !self.nodes[id].is(**voter));
        let other = lost.map(|(id, _)| *id).unwrap_or_else(|| self.any());
        if voters.remove(&other).is_none() {
            voters.insert(other, self.nodes[&other].directory);
        } else if voters.is_empty() {
            return;
        }
        self.sets.push(voters);
        self.write_entry(id, self.sets.len() - 1);
    }

    /// A node gets a new disk, where the others can go on without the old one.
    fn replace_disk(&mut self, id: BrokerId) {
        let voters = self.nodes[&id].voters(&self.sets);
        let agree = self
            .nodes
            .values()
            .all(|node| node.voters(&self.sets) == voters && offset(node.committed) > voters.0);
        let has_all = |(id, voter): (&BrokerId, &Option<DirectoryId>)| {
            self.nodes[id].is(*voter) && self.nodes[id].status == Status::Voting
        };
        if !agree || voters.1.len() < 3 || !voters.1.iter().all(has_all) {
            return;
        }
        self.crash(id);
        // What it had has gone with it, and what it was about to say.
        self.mail.retain(|sent| sent.from != id);
        let fixed = self.nodes.keys().filter(|other| **other != id).map(|other| (*other, None));
        let fixed = fixed.collect();
        self.disks += 1;
        let directory = Some(DirectoryId(Uuid::from_u128(self.disks)));
        let node = self.nodes.get_mut(&id).expect("a node");
        (node.directory, node.fixed) = (directory, fixed);
        (node.synced, node.start, node.committed) = (0, 0, 0);
        node.stored = (LeaderEpoch(0), None, None);
        node.log.clear();
        node.status = Status::New;
        self.start(id);
    }

    /// A node keeps its identity but loses its whole disk, the end of its log, or its vote. A
    /// majority stays intact, and each of them has a record.
    fn lose_data(&mut self, id: BrokerId) {
        let (set_at, voters) = self.nodes[&id].voters(&self.sets);
        let agree = self.nodes.values().all(|node| {
            node.voters(&self.sets) == (set_at, voters.clone()) && offset(node.committed) > set_at
        });
        let intact = voters.iter().filter(|(other, directory)| {
            let node = &self.nodes[other];
            **other != id
                && node.is(**directory)
                && node.status == Status::Voting
                && node.committed > 0
        });
        if !agree || intact.count() < if voters.len() == 2 { 1 } else { voters.len() / 2 + 1 } {
            return;
        }
        self.crash(id);
        self.mail.retain(|sent| sent.from != id && sent.to != id);
        let (kind, cut) = (self.chance(3), usize::try_from(self.chance(20)).expect("small"));
        let node = self.nodes.get_mut(&id).expect("a node");
        (node.status, node.former_voters) = (Status::Recovering, voters.into_keys().collect());
        match kind {
            0 if !self.is_dynamic => {
                (node.status, node.start, node.log) = (Status::New, 0, Vec::new());
                node.stored = (LeaderEpoch(0), None, None);
            }
            1 => node.stored = (node.ends().last().epoch, None, None),
            _ => node.log.truncate(node.log.len().saturating_sub(cut).max(node.start)),
        }
        node.synced = node.log.len();
        if self.planted == Planted::HidesLoss {
            node.status = Status::Voting;
        }
        self.start(id);
    }

    fn any(&mut self) -> BrokerId {
        let count = u64::try_from(self.nodes.len()).expect("small");
        let at = usize::try_from(self.chance(count)).expect("small");
        *self.nodes.keys().nth(at).expect("that many")
    }

    fn write(&mut self, id: BrokerId) {
        self.write_entry(id, 0);
    }

    /// The leader writes something; sometimes its disk is slow.
    fn write_entry(&mut self, id: BrokerId, set: usize) {
        let is_slow = self.chance(10) == 0;
        self.values += 1;
        let value = self.values;
        let node = self.nodes.get_mut(&id).expect("a node");
        let epoch = node.quorum.as_ref().map_or(0, |quorum| quorum.epoch().0);
        node.log.push(Entry { epoch, value, set: u32::try_from(set).expect("few") });
        let end = node.log.len();
        if !is_slow {
            node.synced = if self.planted == Planted::SkipsSync { node.synced } else { end };
        }
        if set > 0 {
            self.tell_voters(id);
        }
        self.feed(id, Event::Appended(offset(end)));
        if !is_slow {
            self.feed(id, Event::Flushed(offset(end)));
        }
    }

    fn end_sync(&mut self, id: BrokerId, sync: u64) {
        let node = self.nodes.get_mut(&id).expect("a node");
        let Some((_, upto)) = node.syncing.take_if(|(under_way, _)| *under_way == sync) else {
            return;
        };
        if self.planted != Planted::SkipsSync {
            node.synced = node.synced.max(upto);
        }
        self.feed(id, Event::Flushed(offset(upto)));
    }

    fn commit(&mut self, id: BrokerId, to: Offset) {
        let node = self.nodes.get_mut(&id).expect("a node");
        assert!(at(to) > node.committed && at(to) <= node.log.len(), "{id} commits {to}");
        node.committed = at(to);
        let all = node.log[..at(to)].to_vec();
        let common = all.len().min(self.committed.len());
        assert_eq!(all[..common], self.committed[..common], "{id} has committed something else");
        if all.len() > self.committed.len() {
            let voters = self.nodes[&id].voters(&self.sets).1;
            let has = |(id, voter): &(&BrokerId, &Option<DirectoryId>)| {
                let node = &self.nodes[id];
                // A disk that is lost may have had it.
                !node.is(**voter)
                    || node.status != Status::Voting
                    || node.synced >= all.len() && node.log.starts_with(&all)
            };
            let count = voters.iter().filter(has).count();
            assert!(
                count > voters.len() / 2,
                "{id} commits {to}, which {count} have on their disks"
            );
            let epoch = self.nodes[&id].stored.0;
            self.committed_in.resize(all.len(), epoch);
            self.committed = all;
        }
    }

    fn answer(&mut self, id: BrokerId, token: Token, standing: Standing, reply: Reply) {
        let Some((to, life, request)) = self.asked.remove(&token.0) else {
            panic!("answered twice")
        };
        let node = &self.nodes[&id];
        let answer = match reply {
            Reply::Vote { is_granted } => {
                self.doomed = Some(id).filter(|_| is_granted);
                Answer::Vote { is_granted }
            }
            Reply::Heard => Answer::Heard,
            Reply::Diverging(end) => Answer::Diverging(end),
            Reply::Snapshot(id) => Answer::Snapshot(id),
            Reply::Refused(code) => Answer::Refused(code),
            Reply::Records { from, high_watermark } => {
                let entries = node.log[at(from)..].iter().take(7).copied().collect::<Vec<_>>();
                let ends = (1..).zip(&entries).map(|(next, entry)| LogEnd {
                    epoch: LeaderEpoch(entry.epoch),
                    offset: Offset(from.0 + next),
                });
                let (bytes, ends) = (to_bytes(&entries), ends.collect());
                Answer::Records { batches: Batches { bytes, base: from, ends }, high_watermark }
            }
            Reply::Piece { snapshot, position } => {
                let all = to_bytes(&node.log[..at(snapshot.offset).min(node.log.len())]);
                let begin = usize::try_from(position).expect("small").min(all.len());
                let end = all.len().min(begin + PIECE_BYTES);
                let size = u64::try_from(all.len()).expect("small");
                Answer::Piece { snapshot, size, position, bytes: all.slice(begin..end) }
            }
        };
        self.post(id, to, life, Letter::Answer { id: request, standing, answer });
    }

    /// Goes on to whatever happens next.
    fn step(&mut self) {
        let deadlines = self.nodes.iter().filter_map(|(id, node)| {
            node.quorum.as_ref().map(|quorum| (quorum.next_deadline().max(self.now), *id))
        });
        let tick = deadlines.min();
        let next = self.mail.iter().enumerate().map(|(at, sent)| (sent.at, at)).min();
        match (next, tick) {
            (Some((when, at)), tick) if tick.is_none_or(|(tick, _)| when <= tick) => {
                self.now = self.now.max(when);
                let Sent { from, to, life, letter, .. } = self.mail.swap_remove(at);
                let is_up = self.nodes[&to].quorum.is_some();
                match letter {
                    Letter::Request { id, .. } if !is_up => {
                        let letter = Letter::Unreachable { id };
                        self.mail.push(Sent { at: self.now + 1, from: to, to: from, life, letter });
                    }
                    Letter::Request { from, id, request } => {
                        self.tokens += 1;
                        self.asked.insert(self.tokens, (from, life, id));
                        self.feed(
                            to,
                            Event::Heard(Heard::Asked { token: Token(self.tokens), request }),
                        );
                    }
                    _ if self.nodes[&to].lives != life => {}
                    Letter::Answer { id, standing, answer } => {
                        self.feed(to, Event::Heard(Heard::Answered { id, from, standing, answer }));
                    }
                    Letter::Synced { sync } => self.end_sync(to, sync),
                    Letter::Unreachable { id } => {
                        self.feed(to, Event::Heard(Heard::Unreachable { id, to: from }));
                    }
                }
            }
            (_, Some((when, id))) => {
                self.now = when;
                self.feed(id, Event::Tick);
            }
            (Some(_) | None, None) => self.now += 1,
        }
    }

    fn disturb(&mut self) {
        if let Some(id) = self.doomed.take()
            && self.chance(4) == 0
        {
            self.crash(id);
            self.start(id);
        }
        let (one, other) = (self.any(), self.any());
        let is_up = self.nodes[&one].quorum.is_some();
        match self.chance(40) {
            0 if is_up => {
                self.crash(one);
                if self.chance(2) == 0 {
                    self.start(one);
                }
            }
            1..=3 if !is_up => self.start(one),
            4 => drop(self.cut.insert((one, other))),
            5 => self.cut.extend(self.nodes.keys().flat_map(|id| [(one, *id), (*id, one)])),
            6..=8 => self.cut.clear(),
            9 if is_up => self.feed(one, Event::Resign),
            10 => self.compact(one),
            11..=12 if self.is_dynamic && self.nodes[&one].leads => self.change_voters(one),
            13 if self.is_dynamic => self.replace_disk(one),
            14..=28 if self.nodes[&one].leads => self.write(one),
            29 if self.seed.is_multiple_of(3) => self.lose_data(one),
            _ => {}
        }
    }

    /// What is committed goes into a snapshot.
    fn compact(&mut self, id: BrokerId) {
        let node = self.nodes.get_mut(&id).expect("a node");
        if node.quorum.is_some() && node.committed > node.start {
            node.start = node.committed;
            node.synced = node.synced.max(node.start);
            let newest = LogEnd {
                epoch: LeaderEpoch(node.log[node.start - 1].epoch),
                offset: offset(node.start),
            };
            self.feed(id, Event::Snapshots { begin: newest, newest });
        }
    }

    /// A life with faults, and then one without.
    pub(super) fn run(&mut self, steps: u64) {
        while self.steps < steps {
            self.step();
            self.disturb();
        }
        (self.is_well, self.lost, self.cut) = (true, 0, BTreeSet::new());
        let down: Vec<_> = self
            .nodes
            .iter()
            .filter(|(_, node)| node.quorum.is_none())
            .map(|(id, _)| *id)
            .collect();
        down.into_iter().for_each(|id| self.start(id));
        let (healed, before) = (self.now, self.committed.len());
        let mut written = false;
        while !written
            || self.nodes.values().any(|node| {
                node.committed <= before
                    || node.quorum.as_ref().map(Quorum::status) != Some(Status::Voting)
            })
        {
            let machines = || self.nodes.values().map(|node| &node.quorum).collect::<Vec<_>>();
            assert!(self.now < healed + 30_000, "nothing new is committed: {:?}", machines());
            self.step();
            let leader = self.nodes.iter().find(|(_, node)| node.leads).map(|(id, _)| *id);
            if let Some(leader) = leader.filter(|_| self.chance(10) == 0) {
                self.write(leader);
                written = true;
            }
        }
    }
}
