//! Members of groups that join and leave: how long until everyone has a part again, and what it costs the broker.
//!
//! ```text
//!   storm   all members join at once                                       until each group has one generation with all of them
//!   churn   some members of each group leave and as many join, in rounds   the same
//! ```
//!
//! One thread, one task and one connection for each member, which behaves as Java's consumer: it asks for an id, joins, syncs,
//! beats, and joins again when it is told to. Those of consumer groups are in `consumer.rs`.

mod consumer;

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::{BufMut, Bytes, BytesMut};
use clap::{Args, ValueEnum};
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::leave_group_request::MemberIdentity;
use kafka_protocol::messages::sync_group_request::SyncGroupRequestAssignment;
use kafka_protocol::messages::{
    GroupId, HeartbeatRequest, JoinGroupRequest, LeaveGroupRequest, SyncGroupRequest,
};
use kafka_protocol::protocol::Request;
use kelda_client::client::{Client, name_of, text};
use kelda_client::error::CliError;
use kelda_client::transport;
use protocol_compat::ErrorCode;
use serde_json::json;
use tokio::io::Interest;
use tokio::net::TcpStream;
use tokio::sync::{mpsc, watch};
use tokio::task::LocalSet;

use super::cluster::Endpoint;
use super::commits::coordinators;
use super::{Common, TopicArgs, cluster, process};

/// Versions that every broker of the last years has.
const JOIN_VERSION: i16 = 7;
const SYNC_VERSION: i16 = 4;
const BEAT_VERSION: i16 = 4;
const LEAVE_VERSION: i16 = 4;
/// A group that does not come to rest in this time never will.
const STABLE_WITHIN: Duration = Duration::from_secs(300);
const RETRY: Duration = Duration::from_millis(50);
const CLIENT_ID: &str = "kelda-bench";

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
enum Protocol {
    /// JoinGroup and SyncGroup.
    Classic,
    /// ConsumerGroupHeartbeat (KIP-848).
    Consumer,
}

#[derive(Clone, Debug, Args)]
pub(super) struct Rebalance {
    #[command(flatten)]
    common: Common,
    #[command(flatten)]
    topic: TopicArgs,
    /// Group protocol. Consumer groups subscribe to a topic with one partition per member.
    #[arg(long, value_enum, default_value = "classic")]
    protocol: Protocol,
    /// Total number of members.
    #[arg(long, short, default_value_t = 1000)]
    members: usize,
    /// Number of groups.
    #[arg(long, short, default_value_t = 10)]
    groups: usize,
    /// Number of churn rounds.
    #[arg(long, short, default_value_t = 5)]
    rounds: usize,
    /// Percentage of each group's members replaced per round.
    #[arg(long, default_value_t = 10)]
    churn: usize,
    /// Heartbeat interval in milliseconds.
    #[arg(long, default_value_t = 100)]
    heartbeat_ms: u64,
}

/// What a member tells.
struct Report {
    group: usize,
    member: usize,
    /// Its generation; `None` when it has left.
    generation: Option<i32>,
    /// How many the generation has, if it leads.
    size: Option<usize>,
    /// Partitions that it has, in a consumer group.
    parts: usize,
}

struct Member {
    number: usize,
    group: usize,
    name: Rc<str>,
    address: Endpoint,
    beat: Duration,
    reports: mpsc::UnboundedSender<Report>,
    /// Turns true when it is to leave.
    leave: watch::Receiver<bool>,
    /// What it reads, in a consumer group.
    topic: Option<Rc<str>>,
}

/// One of the two measurements.
struct Phase {
    seconds: f64,
    cpu: f64,
}

impl Rebalance {
    pub(super) fn run(self) -> Result<(), CliError> {
        // Each member has a connection.
        let _ = transport::raise_file_limit();
        let runtime = tokio::runtime::Builder::new_current_thread()
            .max_blocking_threads(16)
            .enable_all()
            .build()
            .map_err(|error| CliError::Failed(error.to_string()))?;
        LocalSet::new().block_on(&runtime, self.measure())
    }

    async fn measure(self) -> Result<(), CliError> {
        let prefix = format!("kelda-rebalance-{}", std::process::id());
        let names: Vec<String> =
            (0..self.groups.max(1)).map(|number| format!("{prefix}-{number}")).collect();
        let bootstrap = self.common.endpoint()?;
        let mut addresses = BTreeMap::new();
        for (address, groups) in coordinators(&bootstrap, &names)? {
            addresses.extend(groups.into_iter().map(|group| (group, bootstrap.at(&address))));
        }
        let size = self.members.div_ceil(names.len()).max(1);
        let topic = match self.protocol {
            Protocol::Classic => None,
            Protocol::Consumer => {
                let partitions = i32::try_from(size).unwrap_or(i32::MAX);
                Some(cluster::Topic::open(&bootstrap, &self.topic, partitions)?)
            }
        };
        let topic_name: Option<Rc<str>> = topic.as_ref().map(|topic| topic.name.as_str().into());
        let (reports, mut heard) = mpsc::unbounded_channel();
        let mut next = 0;
        let mut start = |group: usize| {
            let (leave, told) = watch::channel(false);
            let member = Member {
                number: next,
                group,
                name: names[group].as_str().into(),
                address: addresses[&names[group]].clone(),
                beat: Duration::from_millis(self.heartbeat_ms.max(1)),
                reports: reports.clone(),
                leave: told,
                topic: topic_name.clone(),
            };
            next += 1;
            tokio::task::spawn_local(member.live());
            leave
        };
        let cpu = || process::cpu(&self.common.pid).unwrap_or_default();
        let mut watch =
            Stability::new(names.len(), size, topic.as_ref().map(cluster::Topic::partition_count));
        let (begin, cpu_begin) = (Instant::now(), cpu());
        let mut members: Vec<Vec<_>> = Vec::new();
        for group in 0..names.len() {
            members.push((0..size).map(|_| start(group)).collect());
        }
        watch.settle(&mut heard).await?;
        let storm = Phase {
            seconds: begin.elapsed().as_secs_f64(),
            cpu: cpu().saturating_sub(cpu_begin).as_secs_f64(),
        };
        let changing = (size * self.churn / 100).clamp(1, size);
        let mut churn = Vec::new();
        for _ in 0..self.rounds {
            let (begin, cpu_begin) = (Instant::now(), cpu());
            for (group, members) in members.iter_mut().enumerate() {
                for leave in members.drain(..changing) {
                    leave.send_replace(true);
                }
                watch.disturb(group, changing);
                members.extend((0..changing).map(|_| start(group)));
            }
            watch.settle(&mut heard).await?;
            churn.push(Phase {
                seconds: begin.elapsed().as_secs_f64(),
                cpu: cpu().saturating_sub(cpu_begin).as_secs_f64(),
            });
        }
        self.print(names.len() * size, names.len(), &storm, churn);
        if let Some(topic) = topic {
            topic.close()?;
        }
        Ok(())
    }

    fn print(&self, members: usize, groups: usize, storm: &Phase, mut churn: Vec<Phase>) {
        churn.sort_by(|a, b| a.seconds.total_cmp(&b.seconds));
        let median = churn.get(churn.len() / 2).map_or(0.0, |phase| phase.seconds);
        let churn_cpu: f64 = churn.iter().map(|phase| phase.cpu).sum();
        let own = process::cpu(&[std::process::id()]).unwrap_or_default().as_secs_f64();
        if self.common.json {
            let all = json!({
                "load": "rebalance",
                "protocol": format!("{:?}", self.protocol).to_lowercase(),
                "members": members,
                "groups": groups,
                "storm": {"seconds": storm.seconds, "cpu_seconds": storm.cpu},
                "churn": {"rounds": churn.len(), "median_seconds": median, "cpu_seconds": churn_cpu},
                "cpu_seconds": storm.cpu + churn_cpu,
                "generator_cpu_seconds": own,
            });
            result!("{all}");
            return;
        }
        result!(
            "rebalance: {members} members in {groups} groups\n  all join: stable after {:.3} s, {:.2} CPU s of the broker\n  {} rounds of {} % that leave and join: stable after {median:.3} s (median), {churn_cpu:.2} CPU s of the broker\n  generator: {own:.2} CPU s",
            storm.seconds,
            storm.cpu,
            churn.len(),
            self.churn,
        );
    }
}

/// Where the groups stand, as their members tell it.
struct Stability {
    size: usize,
    /// Partitions that the members of a group share; `None` for classic groups, whose leaders assign.
    parts: Option<usize>,
    groups: Vec<Standing>,
}

#[derive(Default)]
struct Standing {
    /// Generation and number of partitions of each member.
    generations: BTreeMap<usize, (i32, usize)>,
    /// Generation and size, from its leader.
    led: Option<(i32, usize)>,
    /// Members that are to leave and have not.
    leaving: usize,
}

impl Stability {
    fn new(groups: usize, size: usize, parts: Option<usize>) -> Self {
        Self { size, parts, groups: (0..groups).map(|_| Standing::default()).collect() }
    }

    fn disturb(&mut self, group: usize, leaving: usize) {
        self.groups[group].leaving += leaving;
    }

    fn take(&mut self, report: &Report) {
        let group = &mut self.groups[report.group];
        match report.generation {
            Some(generation) => {
                group.generations.insert(report.member, (generation, report.parts));
            }
            None => {
                group.generations.remove(&report.member);
                group.leaving -= 1;
            }
        }
        if let (Some(generation), Some(size)) = (report.generation, report.size) {
            group.led = Some((generation, size));
        }
    }

    /// Whether all members of all groups have their parts in one generation.
    fn is_stable(&self) -> bool {
        self.groups.iter().all(|group| {
            if group.leaving > 0 || group.generations.len() != self.size {
                return false;
            }
            let mut members = group.generations.values();
            let newest = members.clone().map(|(generation, _)| *generation).max();
            let parts: usize = members.clone().map(|(_, parts)| parts).sum();
            let is_assigned = match self.parts {
                Some(all) => parts == all,
                None => {
                    group.led.is_some_and(|(led, size)| size == self.size && Some(led) == newest)
                }
            };
            is_assigned && members.all(|(generation, _)| Some(*generation) == newest)
        })
    }

    async fn settle(
        &mut self,
        heard: &mut mpsc::UnboundedReceiver<Report>,
    ) -> Result<(), CliError> {
        let settled = async {
            while !self.is_stable() {
                // Reports come in bursts: stability is looked at once for each.
                let Some(report) = heard.recv().await else { return };
                self.take(&report);
                while let Ok(report) = heard.try_recv() {
                    self.take(&report);
                }
            }
        };
        tokio::time::timeout(STABLE_WITHIN, settled).await.map_err(|_| {
            let limit = STABLE_WITHIN.as_secs();
            CliError::TimedOut(format!("the groups are not stable after {limit} s"))
        })
    }
}

impl Member {
    async fn live(self) {
        let lived = match &self.topic {
            Some(topic) => self.consume(topic).await,
            None => self.try_live().await,
        };
        if let Err(error) = lived {
            errln!("member {} of {}: {error}", self.number, self.name);
        }
    }

    async fn try_live(&self) -> io::Result<()> {
        let mut wire = Wire::connect(self.address.clone()).await?;
        let group = GroupId(text(&self.name));
        let mut id = text("");
        loop {
            let protocol = JoinGroupRequestProtocol::default()
                .with_name(text("range"))
                .with_metadata(subscription(&self.name));
            let join = JoinGroupRequest::default()
                .with_group_id(group.clone())
                .with_session_timeout_ms(45_000)
                .with_rebalance_timeout_ms(300_000)
                .with_member_id(id.clone())
                .with_protocol_type(text("consumer"))
                .with_protocols(vec![protocol]);
            let joined = wire.call(JOIN_VERSION, &join).await?;
            match ErrorCode::from_code(joined.error_code) {
                Some(ErrorCode::None) => {}
                Some(ErrorCode::MemberIdRequired) => {
                    id = joined.member_id;
                    continue;
                }
                Some(ErrorCode::UnknownMemberId) => {
                    id = text("");
                    continue;
                }
                Some(code) if code.is_retriable() => {
                    tokio::time::sleep(RETRY).await;
                    continue;
                }
                _ => return Err(io::Error::other(name_of(joined.error_code))),
            }
            let size = (joined.leader == id).then_some(joined.members.len());
            let parts = joined.members.into_iter().map(|member| {
                SyncGroupRequestAssignment::default()
                    .with_member_id(member.member_id)
                    .with_assignment(assignment(&self.name))
            });
            let sync = SyncGroupRequest::default()
                .with_group_id(group.clone())
                .with_generation_id(joined.generation_id)
                .with_member_id(id.clone())
                .with_assignments(parts.collect());
            let synced = wire.call(SYNC_VERSION, &sync).await?;
            if synced.error_code != 0 {
                continue;
            }
            self.tell(Some(joined.generation_id), size);
            if self.beat_until_told(&mut wire, &group, &id, joined.generation_id).await? {
                let identity = MemberIdentity::default().with_member_id(id);
                let leave =
                    LeaveGroupRequest::default().with_group_id(group).with_members(vec![identity]);
                wire.call(LEAVE_VERSION, &leave).await?;
                self.tell(None, None);
                return Ok(());
            }
        }
    }

    fn tell(&self, generation: Option<i32>, size: Option<usize>) {
        // Nobody listens at the very end.
        let _ = self.reports.send(Report { size, ..self.report(generation) });
    }

    fn report(&self, generation: Option<i32>) -> Report {
        Report { group: self.group, member: self.number, generation, size: None, parts: 0 }
    }

    /// Beats until it has to join again (false) or is to leave (true).
    async fn beat_until_told(
        &self,
        wire: &mut Wire,
        group: &GroupId,
        id: &kafka_protocol::protocol::StrBytes,
        generation: i32,
    ) -> io::Result<bool> {
        let beat = HeartbeatRequest::default()
            .with_group_id(group.clone())
            .with_generation_id(generation)
            .with_member_id(id.clone());
        let mut leave = self.leave.clone();
        loop {
            tokio::select! {
                _ = leave.wait_for(|leave| *leave) => return Ok(true),
                () = tokio::time::sleep(self.beat) => {}
            }
            if wire.call(BEAT_VERSION, &beat).await?.error_code != 0 {
                return Ok(*leave.borrow());
            }
        }
    }
}

/// A consumer's subscription to one topic.
fn subscription(topic: &str) -> Bytes {
    let mut out = BytesMut::new();
    out.put_i16(1);
    put_topic(&mut out, topic);
    // No user data, and nothing owned.
    out.put_i32(-1);
    out.put_i32(0);
    out.freeze()
}

/// Ten partitions of one topic.
fn assignment(topic: &str) -> Bytes {
    let mut out = BytesMut::new();
    out.put_i16(1);
    put_topic(&mut out, topic);
    out.put_i32(10);
    (0..10).for_each(|partition| out.put_i32(partition));
    out.put_i32(-1);
    out.freeze()
}

fn put_topic(out: &mut BytesMut, topic: &str) {
    out.put_i32(1);
    out.put_i16(i16::try_from(topic.len()).unwrap_or(0));
    out.put_slice(topic.as_bytes());
}

struct Wire {
    client: Client,
    /// A duplicate of the client's socket, on which the runtime waits for readiness.
    socket: TcpStream,
    correlation_id: i32,
}

impl Wire {
    async fn connect(endpoint: Endpoint) -> io::Result<Self> {
        let connect = move || endpoint.for_frames(STABLE_WITHIN).map_err(io::Error::other);
        let mut client = tokio::task::spawn_blocking(connect).await??;
        client.stream().socket().set_nonblocking(true)?;
        let socket = TcpStream::from_std(client.stream().socket().try_clone()?)?;
        Ok(Self { client, socket, correlation_id: 0 })
    }

    async fn call<R: Request>(&mut self, version: i16, request: &R) -> io::Result<R::Response> {
        let client = &mut self.client;
        if client.must_reauthenticate() {
            // This pauses all members for a few round trips.
            client.stream().socket().set_nonblocking(false)?;
            client.reauthenticate().map_err(io::Error::other)?;
            client.stream().socket().set_nonblocking(true)?;
        }
        self.correlation_id += 1;
        let frame = transport::frame(request, version, self.correlation_id, CLIENT_ID)
            .map_err(io::Error::other)?;
        self.send(&frame).await?;
        let mut prefix = [0; 4];
        self.receive(&mut prefix).await?;
        let mut response = vec![0; transport::response_size(prefix)?];
        self.receive(&mut response).await?;
        transport::decode::<R>(response.into(), version, self.correlation_id)
    }

    async fn send(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        let write = || {
            while !bytes.is_empty() {
                bytes = &bytes[self.client.stream().write(bytes)?..];
            }
            self.client.stream().flush()
        };
        self.socket.async_io(Interest::WRITABLE, write).await
    }

    /// Readiness lasts until a read would block, so it covers what TLS has buffered.
    async fn receive(&mut self, buffer: &mut [u8]) -> io::Result<()> {
        let mut filled = 0;
        let read = || {
            while filled < buffer.len() {
                match self.client.stream().read(&mut buffer[filled..])? {
                    0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                    count => filled += count,
                }
            }
            Ok(())
        };
        self.socket.async_io(Interest::READABLE, read).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_are_stable_when_all_members_have_one_generation() {
        let mut watch = Stability::new(1, 2, None);
        let report =
            |member, generation, size| Report { group: 0, member, generation, size, parts: 0 };
        watch.take(&report(0, Some(1), Some(1)));
        watch.take(&report(1, Some(2), None));
        assert!(!watch.is_stable(), "the first has to join again");
        watch.take(&report(0, Some(2), Some(2)));
        assert!(watch.is_stable());
        watch.disturb(0, 1);
        assert!(!watch.is_stable(), "one is to leave");
        watch.take(&report(1, None, None));
        watch.take(&report(2, Some(3), None));
        assert!(!watch.is_stable());
        watch.take(&report(0, Some(3), Some(2)));
        assert!(watch.is_stable());
    }
}
