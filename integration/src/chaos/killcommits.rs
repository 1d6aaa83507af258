//! Kills a broker again and again while offsets are committed and groups rebalance, and checks that no committed offset goes
//! back.
//!
//! Some consumers commit alone; others are members of groups, change their subscription after a few commits, and so make all of
//! their group join again. Each commits rising offsets of a partition of its own. After each start on the same folder, what is
//! committed is nothing older than the last answer said, and nothing that was never sent.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::{Result, anyhow, bail, ensure};
use bytes::Bytes;
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::sync_group_request::SyncGroupRequestAssignment;
use kafka_protocol::messages::{
    FindCoordinatorRequest, GroupId, HeartbeatRequest, JoinGroupRequest, OffsetCommitRequest,
    OffsetFetchRequest, SyncGroupRequest,
};

use crate::harness::{Broker, wait_for};
use crate::wire::requests::{text, topic_name};
use crate::wire::{Client, create_topic};

const ALONE: usize = 2;
const GROUPS: usize = 3;
const MEMBERS: usize = 3;
/// Commits of a member between two changes of its subscription.
const COMMITS: i64 = 10;
const LIMIT: Duration = Duration::from_secs(60);

/// What a run came to.
#[derive(Debug, Default)]
pub struct Outcomes {
    /// Deaths.
    pub rounds: u32,
    /// Acknowledged commits.
    pub commits: u64,
    /// Assignments that members got.
    pub synced: u64,
}

/// A member's place in its group; it keeps its id over the broker's deaths, as consumers do.
#[derive(Default)]
struct Seat {
    id: String,
    generation: i32,
    has_joined: bool,
    joins: u64,
    synced: u64,
}

/// One consumer.
struct Lane {
    group: String,
    partition: i32,
    seat: Option<Seat>,
    /// The highest offset that it has tried to commit.
    sent: i64,
    /// The highest that was answered.
    acked: i64,
    commits: u64,
}

/// Kills a broker `rounds` times; `seed` gives the moments.
///
/// # Errors
/// A committed offset has gone back, or the broker answers what it must not.
///
/// # Panics
/// When the broker cannot be started.
pub fn run(rounds: u32, seed: u64) -> Result<Outcomes> {
    let mut broker = Broker::start(&[("group.initial.rebalance.delay.ms", "0")]);
    let address = broker.address();
    let members = i32::try_from(ALONE + GROUPS * MEMBERS)?;
    let topic = create_topic(&mut broker.connect(), "killcommits", members);
    let mut lanes: Vec<Lane> = (0..members)
        .map(|partition| {
            let number = usize::try_from(partition).unwrap_or(0);
            let group = number.checked_sub(ALONE).map(|member| member / MEMBERS);
            Lane {
                group: group
                    .map_or_else(|| format!("alone-{number}"), |group| format!("group-{group}")),
                partition,
                seat: group.map(|_| Seat::default()),
                sent: 0,
                acked: -1,
                commits: 0,
            }
        })
        .collect();
    let mut client = broker.connect();
    for lane in &lanes {
        // Whoever asks for a coordinator makes the topic of committed offsets.
        committed(&mut client, lane, &topic)?;
    }
    let mut random = fastrand::Rng::with_seed(seed);
    for round in 1..=rounds {
        let (stop, acked) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
        let running: Vec<JoinHandle<Result<Lane>>> = lanes
            .drain(..)
            .map(|lane| {
                let (address, topic) = (address.clone(), topic.clone());
                let (stop, acked) = (Arc::clone(&stop), Arc::clone(&acked));
                std::thread::spawn(move || drive(lane, &address, &topic, &stop, &acked))
            })
            .collect();
        let answers = 1 + random.u64(..400);
        let loaded = wait_for(LIMIT, || {
            let is_over = running.iter().any(JoinHandle::is_finished);
            (acked.load(Ordering::Relaxed) >= answers || is_over).then_some(())
        });
        broker.kill();
        stop.store(true, Ordering::Relaxed);
        for thread in running {
            lanes.push(thread.join().map_err(|_| anyhow!("a consumer panicked"))??);
        }
        ensure!(loaded.is_some(), "round {round}: too few commits are answered");
        broker.start_again();
        let mut client = broker.connect();
        for lane in &lanes {
            let committed = committed(&mut client, lane, &topic)?;
            ensure!(
                (lane.acked..=lane.sent).contains(&committed),
                "round {round}: {} has committed {} of partition {}, and has {committed} after a kill; it had sent {}",
                lane.group,
                lane.acked,
                lane.partition,
                lane.sent
            );
        }
    }
    broker.stop();
    Ok(Outcomes {
        rounds,
        commits: lanes.iter().map(|lane| lane.commits).sum(),
        synced: lanes.iter().filter_map(|lane| lane.seat.as_ref()).map(|seat| seat.synced).sum(),
    })
}

/// Commits until it is told to stop or cut off.
fn drive(
    mut lane: Lane,
    address: &str,
    topic: &str,
    stop: &AtomicBool,
    acked: &AtomicU64,
) -> Result<Lane> {
    let Ok(mut client) = Client::connect(address) else { return Ok(lane) };
    while !stop.load(Ordering::Relaxed) {
        let group = lane.group.clone();
        if let Some(seat) = &mut lane.seat
            && !seat.take(&mut client, &group)?
        {
            if client.metadata_has_brokers() {
                continue;
            }
            return Ok(lane);
        }
        match lane.commit(&mut client, topic) {
            Ok(0) => {
                (lane.acked, lane.commits) = (lane.sent, lane.commits + 1);
                acked.fetch_add(1, Ordering::Relaxed);
                if let Some(seat) = &mut lane.seat
                    && lane.sent % COMMITS == 0
                {
                    seat.has_joined = false;
                }
            }
            // Another generation, or a coordinator that has not loaded.
            Ok(14..=16 | 22 | 25 | 27) => {
                if let Some(seat) = &mut lane.seat {
                    seat.has_joined = false;
                }
            }
            Ok(code) => bail!("code {code} for a commit of {}", lane.group),
            Err(_) => return Ok(lane),
        }
    }
    Ok(lane)
}

impl Lane {
    fn commit(&mut self, client: &mut Client, topic: &str) -> Result<i16> {
        self.sent += 1;
        let partition = OffsetCommitRequestPartition::default()
            .with_partition_index(self.partition)
            .with_committed_offset(self.sent)
            .with_committed_metadata(Some(text("")));
        let topic = OffsetCommitRequestTopic::default()
            .with_name(topic_name(topic))
            .with_partitions(vec![partition]);
        let (id, generation) =
            self.seat.as_ref().map_or(("", -1), |seat| (seat.id.as_str(), seat.generation));
        let request = OffsetCommitRequest::default()
            .with_group_id(GroupId(text(&self.group)))
            .with_generation_id_or_member_epoch(generation)
            .with_member_id(text(id))
            .with_topics(vec![topic]);
        Ok(client.try_call(8, &request)?.topics[0].partitions[0].error_code)
    }
}

impl Seat {
    /// Sees to it that the member is part of the newest generation; false where it has to try again.
    fn take(&mut self, client: &mut Client, group: &str) -> Result<bool> {
        if self.has_joined {
            let beat = HeartbeatRequest::default()
                .with_group_id(GroupId(text(group)))
                .with_generation_id(self.generation)
                .with_member_id(text(&self.id));
            self.has_joined = client.try_call(4, &beat).is_ok_and(|answer| answer.error_code == 0);
            if self.has_joined {
                return Ok(true);
            }
        }
        self.joins += 1;
        // Another subscription each time, so that everyone has to join again.
        let protocol = JoinGroupRequestProtocol::default()
            .with_name(text("range"))
            .with_metadata(Bytes::from(self.joins.to_be_bytes().to_vec()));
        let join = JoinGroupRequest::default()
            .with_group_id(GroupId(text(group)))
            .with_member_id(text(&self.id))
            .with_protocol_type(text("consumer"))
            .with_protocols(vec![protocol])
            .with_session_timeout_ms(10_000)
            .with_rebalance_timeout_ms(10_000);
        let Ok(joined) = client.try_call(7, &join) else { return Ok(false) };
        match joined.error_code {
            0 => {}
            // It has its id now, or must ask for another.
            79 => self.id = joined.member_id.to_string(),
            25 => self.id.clear(),
            14..=16 | 27 => {}
            code => bail!("code {code} for a member of {group} that joins"),
        }
        if joined.error_code != 0 {
            return Ok(false);
        }
        ensure!(
            joined.generation_id >= self.generation,
            "{group} was in generation {}, and is in {} after a kill",
            self.generation,
            joined.generation_id
        );
        let parts = joined.members.iter().map(|member| {
            SyncGroupRequestAssignment::default()
                .with_member_id(member.member_id.clone())
                .with_assignment(Bytes::from_static(b"part"))
        });
        let sync = SyncGroupRequest::default()
            .with_group_id(GroupId(text(group)))
            .with_generation_id(joined.generation_id)
            .with_member_id(text(&self.id))
            .with_assignments(parts.collect());
        let Ok(synced) = client.try_call(4, &sync) else { return Ok(false) };
        if synced.error_code == 0 {
            self.generation = joined.generation_id;
            self.has_joined = true;
            self.synced += 1;
        }
        Ok(self.has_joined)
    }
}

/// What is committed for a consumer's partition, once its group has a coordinator that has loaded; -1 for nothing.
fn committed(client: &mut Client, lane: &Lane, topic: &str) -> Result<i64> {
    let find = FindCoordinatorRequest::default().with_key(text(&lane.group));
    let fetch =
        OffsetFetchRequest::default().with_group_id(GroupId(text(&lane.group))).with_topics(None);
    let answer = wait_for(LIMIT, || {
        let found = client.call(3, &find).error_code == 0;
        Some(client.call(7, &fetch)).filter(|answer| found && answer.error_code == 0)
    });
    let answer = answer.ok_or_else(|| anyhow!("{} has no coordinator", lane.group))?;
    let topic = answer.topics.iter().find(|found| found.name.as_str() == topic);
    let mut partitions = topic.into_iter().flat_map(|topic| &topic.partitions);
    let own = partitions.find(|partition| partition.partition_index == lane.partition);
    Ok(own.map_or(-1, |partition| partition.committed_offset))
}
