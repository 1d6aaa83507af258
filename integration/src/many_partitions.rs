//! A cluster with very many partitions in its metadata: three controllers, brokers that only pretend to be some, and one that is real and
//! has to know them all.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use kafka_protocol::messages::create_topics_request::{CreatableReplicaAssignment, CreatableTopic};
use kafka_protocol::messages::{
    BrokerHeartbeatRequest, BrokerId, BrokerRegistrationRequest, CreateTopicsRequest,
};
use protocol_compat::ErrorCode;
use protocol_compat::ids::Uuid;

use crate::harness::{Broker, Cluster, wait_for};
use crate::wire::Client;
use crate::wire::requests::{broker_registration, topic_name};

const LIMIT: Duration = Duration::from_secs(120);
/// Brokers that pretend.
const PRETENDERS: i32 = 6;
/// Their first id.
const FIRST: i32 = 101;
/// Partitions of a topic.
const EACH: i32 = 1_000;
const HEARTBEATS: Duration = Duration::from_millis(250);
const CLUSTER: &str = "5L6g3nShT-eMCtK--X86sw";
const EXISTS: i16 = ErrorCode::TopicAlreadyExists as i16;

/// What it took.
#[derive(Debug, Default)]
pub struct Times {
    /// To create all.
    pub created: Duration,
    /// From each death of the active controller to the next topic.
    pub failovers: Vec<Duration>,
    /// For each start of a broker until it served.
    pub starts: Vec<Duration>,
    /// Resident memory of a broker that knows all, in bytes.
    pub broker_bytes: u64,
}

/// Brokers without partitions' logs: they register, and say that they live.
struct Pretenders {
    stop: Arc<AtomicBool>,
    threads: Vec<JoinHandle<()>>,
}

impl Pretenders {
    fn start(controllers: &[String], cluster_id: &str) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let start = |id| {
            let (stop, controllers) = (stop.clone(), controllers.to_vec());
            let registration = broker_registration(id, cluster_id, 9, Uuid::new_v4());
            std::thread::spawn(move || pretend(id, &registration, &controllers, &stop))
        };
        let threads = (FIRST..FIRST + PRETENDERS).map(start).collect();
        Self { stop, threads }
    }
}

impl Drop for Pretenders {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        self.threads.drain(..).for_each(|thread| thread.join().unwrap_or_default());
    }
}

fn pretend(
    id: i32,
    registration: &BrokerRegistrationRequest,
    controllers: &[String],
    stop: &AtomicBool,
) {
    let mut epoch = None;
    for address in controllers.iter().cycle() {
        // Until the connection ends, or another controller is the active one.
        let mut talk = || -> Result<()> {
            let mut client = Client::connect(address)?.with_patience(Duration::from_secs(2))?;
            while !stop.load(Ordering::Relaxed) {
                let Some(epoch) = epoch else {
                    let answer = client.try_call(4, registration)?;
                    ensure!(answer.error_code == 0, "not registered: {}", answer.error_code);
                    epoch = Some(answer.broker_epoch);
                    continue;
                };
                let heartbeat = BrokerHeartbeatRequest::default()
                    .with_broker_id(BrokerId(id))
                    .with_broker_epoch(epoch)
                    .with_current_metadata_offset(i64::MAX);
                let answer = client.try_call(1, &heartbeat)?;
                ensure!(answer.error_code == 0, "no heartbeat: {}", answer.error_code);
                std::thread::sleep(HEARTBEATS);
            }
            Ok(())
        };
        if talk().is_ok() {
            return;
        }
        std::thread::sleep(Duration::from_millis(10));
    }
}

/// A topic whose partitions are all on brokers that pretend.
fn create(cluster: &mut Cluster, name: &str, partitions: i32) -> Result<()> {
    let assignment = |index| {
        let replicas = (0..3).map(|at| BrokerId(FIRST + (index + at) % PRETENDERS));
        CreatableReplicaAssignment::default()
            .with_partition_index(index)
            .with_broker_ids(replicas.collect())
    };
    let topic = CreatableTopic::default()
        .with_name(topic_name(name))
        .with_num_partitions(-1)
        .with_replication_factor(-1)
        .with_assignments((0..partitions).map(assignment).collect());
    let request = CreateTopicsRequest::default().with_topics(vec![topic]).with_timeout_ms(60_000);
    let mut client = cluster.connect();
    let created = wait_for(LIMIT, || {
        let answer = client.try_call(5, &request).ok()?;
        matches!(answer.topics[0].error_code, 0 | EXISTS).then_some(())
    });
    created.with_context(|| format!("{name} is not created"))
}

/// How long three real nodes take to create so many partitions, and others to lead them all after a node is killed, so often.
///
/// # Errors
/// A topic is not created, or somebody dead leads on.
///
/// # Panics
/// When a node cannot be started.
pub fn run_real(partitions: i32, rounds: u32) -> Result<(Duration, Vec<Duration>)> {
    let mut cluster = Cluster::start(&[]);
    let begin = Instant::now();
    let topics = (0..partitions).step_by(usize::try_from(EACH)?);
    let topics = topics.map(|first| {
        let name = format!("real-{first}");
        cluster.request_topic(&name, EACH.min(partitions - first), &[]);
        name
    });
    let topics: Vec<_> = topics.collect();
    let names: Vec<_> = topics.iter().map(String::as_str).collect();
    let led_without = |cluster: &mut Cluster, asked: i32, dead: i32, in_sync: usize| {
        let mut client = cluster.node(asked).connect();
        wait_for(LIMIT, || {
            let answer = client.try_metadata(9, &names).ok()?;
            let mut all = answer.topics.iter().flat_map(|topic| &topic.partitions);
            let is_led = all.all(|it| {
                it.leader_id.0 > 0 && it.leader_id.0 != dead && it.isr_nodes.len() >= in_sync
            });
            is_led.then_some(())
        })
    };
    led_without(&mut cluster, 1, 0, 3).context("not all are in sync")?;
    let created = begin.elapsed();
    let mut times = Vec::new();
    for round in 0..rounds {
        let dead = i32::try_from(round % 3)? + 1;
        cluster.node(dead).kill();
        let killed = Instant::now();
        led_without(&mut cluster, dead % 3 + 1, dead, 2).context("a dead node leads on")?;
        times.push(killed.elapsed());
        cluster.node(dead).start_again();
        led_without(&mut cluster, dead, 0, 3).context("not all are in sync again")?;
    }
    Ok((created, times))
}

/// So many partitions; the active controller is killed, and the broker stopped and started, so often.
///
/// # Errors
/// A topic is not created.
///
/// # Panics
/// When a node cannot be started.
pub fn run(partitions: i32, rounds: u32) -> Result<Times> {
    let settings = [("kelda.cluster.id", CLUSTER)];
    let (mut cluster, mut controllers) = Cluster::start_apart(1, 3, &settings);
    let addresses: Vec<_> = controllers.iter().map(Broker::controller).collect();
    let _pretenders = Pretenders::start(&addresses, CLUSTER);
    let mut times = Times::default();
    create(&mut cluster, "first", 1)?;
    let begin = Instant::now();
    for topic in 0..partitions / EACH {
        create(&mut cluster, &format!("topic-{topic}"), EACH)?;
    }
    times.created = begin.elapsed();
    for round in 0..rounds {
        // Its id follows those of the brokers.
        let active = usize::try_from(cluster.controller() - 2)?;
        controllers[active].kill();
        let died = Instant::now();
        create(&mut cluster, &format!("after-{round}"), 1)?;
        times.failovers.push(died.elapsed());
        controllers[active].spawn();
        let broker = cluster.node(1);
        broker.stop();
        let begin = Instant::now();
        broker.start_again();
        times.starts.push(begin.elapsed());
        times.broker_bytes = resident(broker).unwrap_or_default();
    }
    Ok(times)
}

fn resident(broker: &Broker) -> Option<u64> {
    let status = std::fs::read_to_string(format!("/proc/{}/status", broker.pid()?)).ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
    Some(line.trim().strip_suffix(" kB")?.parse::<u64>().ok()? * 1024)
}
