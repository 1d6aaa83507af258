//! A lasting fault, and then a second fault or an operation. Self-healing must never make that worse.
//!
//! The producers follow the committed metadata, so a stall measures the cluster and not a client's
//! timeouts. A run that takes long is repeated on a cluster without self-healing.

mod operations;
mod plan;

use std::any::Any;
use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use controller::image::PartitionImage;
use protocol_compat::ids::{BrokerId, LeaderEpoch, PartitionIndex};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use self::plan::{Fault, Plan, Role, Second, can_commit};
use super::checks::{self, eventually};
use super::client::{Client, check, ensure};
use super::cluster::Cluster;
use super::isolation::{create, produce_request};
use super::node::{Node, Stop};
use super::os::network::{Delay, Partition};
use super::partial_failures::longest_gap;
use super::scenario::await_health;
use super::{full_disks, random};

const SETTINGS: &[&str] = &["replica.lag.time.max.ms=30000", "kelda.safe.stop.timeout.ms=600000"];
const WRITE_STALL: Duration = Duration::from_secs(5);
/// What self-healing may add to a stall or to an operation.
const PENALTY: Duration = Duration::from_secs(2);
/// A node that cannot reach the active controller gives up its wait for a safe stop after a minute.
const OPERATION_LIMIT: Duration = Duration::from_secs(70);
/// Elections and the phases of timers differ between two runs of one plan, so it gets several controls.
const CONTROLS: u8 = 4;
const OBSERVED: Duration = Duration::from_secs(12);
/// New brokers lead only as a last resort for this long.
const WARM_UP: Duration = Duration::from_secs(10);
const STEP: Duration = Duration::from_millis(100);

/// The time of each acknowledgement, its offset, and the size that identifies its record.
type Acknowledged = Vec<(Instant, i64, usize)>;

struct Run {
    plan: Plan,
    cluster: Rc<Cluster>,
    /// In the order of their roles.
    nodes: Vec<Rc<Node>>,
    /// One for each assignment, and then an idle twin of each.
    topics: Vec<String>,
    acknowledged: Vec<RefCell<Acknowledged>>,
    faults: RefCell<Vec<Box<dyn Any>>>,
}

#[derive(Debug)]
struct Times {
    stall: Duration,
    /// `None` if the operation has not ended.
    operation: Option<Duration>,
    /// The active controller when the second fault or the operation began.
    controller: Role,
}

pub(super) async fn two_faults() -> usize {
    let plan = Plan::pick();
    tracing::info!(?plan, "SIM plan");
    let settings_seed = random::next();
    let run = Run::start(plan, settings_seed, 0, 0).await;
    let Times { stall, operation, controller } =
        run.measure(if run.can_end() { OPERATION_LIMIT } else { OBSERVED }).await;
    assert!(stall <= WRITE_STALL, "with {plan:?}, writes stall for {stall:?}");
    assert!(operation.is_some() || !run.can_end(), "with {plan:?}, the operation does not end");
    let operation = operation.filter(|_| run.can_end()).unwrap_or_default();
    let count = run.finish().await;
    eprintln!("{plan:?}: stall {stall:.1?}, operation {operation:.1?};");
    let (total, mut is_worse) = (stall.max(operation), stall.max(operation) > PENALTY);
    for number in 1..=CONTROLS {
        if is_worse {
            let run = Run::start(plan, settings_seed, number, controller).await;
            let control = run.measure(operation.max(OBSERVED)).await;
            eprintln!("control {control:.1?};");
            is_worse = stall > control.stall + PENALTY
                || control.operation.is_some_and(|it| total > it.max(control.stall) + PENALTY);
            run.stop().await;
        }
    }
    assert!(!is_worse, "with {plan:?}, self-healing is worse than none");
    count
}

fn active_controller(nodes: &[Rc<Node>]) -> Option<Role> {
    let leads = |node: &Rc<Node>| {
        node.running().is_some_and(|it| it.controller.leadership().borrow().leader == Some(node.id))
    };
    nodes.iter().position(leads)
}

impl Run {
    /// Only run 0 has self-healing. All runs of one `settings_seed` draw the same settings.
    async fn start(plan: Plan, settings_seed: u64, number: u8, controller: Role) -> Rc<Self> {
        let mut settings = Vec::from_iter(SETTINGS.iter().map(ToString::to_string));
        settings.push(format!("kelda.self.healing.enable={}", number == 0));
        settings.push(format!("kelda.low.space.bytes={}", full_disks::MARK_BYTES));
        random::seed(settings_seed);
        let cluster = Cluster::untiered_site(2 * number, &settings);
        let mut nodes = cluster.nodes.to_vec();
        nodes.extend((plan.brokers > 3).then(|| cluster.add_broker()));
        nodes.iter().for_each(|node| node.machine.capacity.set(Some(full_disks::DISK_BYTES)));
        await_health(&cluster).await;
        random::seed(settings_seed ^ u64::from(number));
        sleep(WARM_UP).await;
        let active = active_controller(&nodes).expect("an active controller");
        nodes[..3].rotate_left((active + 3 - controller) % 3);
        let (assignments, mut topics) = (plan.assignments(), Vec::new());
        for (number, roles) in assignments.iter().chain(&assignments).enumerate() {
            topics.push(format!("t{number}"));
            create(
                &cluster,
                &topics[number],
                &Vec::from_iter(roles.iter().map(|it| nodes[*it].id.0)),
            )
            .await;
        }
        let acknowledged = assignments.iter().map(|_| RefCell::default()).collect();
        Rc::new(Self { plan, cluster, nodes, topics, acknowledged, faults: RefCell::default() })
    }

    fn partition(&self, topic: &str) -> Arc<PartitionImage> {
        let image = self.cluster.metadata.image();
        let found = image.topics().by_name(topic).and_then(|it| it.partition(PartitionIndex(0)));
        Arc::clone(found.expect("created"))
    }

    /// A broker that an operator can use: one that has no fault of its own.
    fn broker(&self) -> BrokerId {
        let is_fine = |role: &usize| match self.plan.first {
            Fault::SlowLink(it)
            | Fault::SlowDisk(it)
            | Fault::FullDisk(it)
            | Fault::DeadNode { role: it, .. } => it != *role,
            Fault::DeadLink(a, b) => a != *role && b != *role,
        };
        self.nodes[(0..self.plan.brokers).find(is_fine).expect("a third node")].id
    }

    async fn begin(&self, fault: Fault) {
        tracing::info!(?fault, "SIM fault");
        let machine = |role: usize| &self.nodes[role].machine;
        let lasting: Box<dyn Any> = match fault {
            Fault::SlowLink(role) => Box::new(Delay::new(machine(role).id, 2 * STEP)),
            Fault::SlowDisk(role) => Box::new(machine(role).conditions.evenly_slow_disk.hold()),
            Fault::FullDisk(role) => {
                return full_disks::leave(&self.nodes[role], random::within(20_000..700_000));
            }
            Fault::DeadLink(a, b) => Box::new(Partition::new(machine(a).id, [machine(b).id])),
            Fault::DeadNode { role, is_silent } => {
                let silence =
                    is_silent.then(|| Partition::new(machine(role).id, 0..=6 * CONTROLS + 4));
                Box::new((silence, self.nodes[role].stop(Stop::Kill).await))
            }
        };
        self.faults.borrow_mut().push(lasting);
    }

    async fn produce(self: Rc<Self>, at: usize) {
        let (topic, mut client) = (&self.topics[at], Client::new(&self.cluster));
        for size in 2.. {
            sleep(STEP).await;
            let Some(leader) = self.partition(topic).leader else { continue };
            let replaced = async {
                while self.partition(topic).leader == Some(leader) {
                    sleep(STEP).await;
                }
            };
            let request = produce_request(topic, size, -1, 1_400);
            let response = tokio::select! {
                biased;
                response = client.call(leader, 9, &request) => response,
                () = replaced => continue,
            };
            if let Ok(response) = response
                && let row = &response.responses[0].partition_responses[0]
                && check(row.error_code, &[]).is_ok()
            {
                self.acknowledged[at].borrow_mut().push((Instant::now(), row.base_offset, size));
            }
        }
    }

    async fn measure(self: &Rc<Self>, limit: Duration) -> Times {
        let (plan, mut producers) = (self.plan, JoinSet::new());
        (0..self.acknowledged.len())
            .for_each(|at| drop(producers.spawn_local(Rc::clone(self).produce(at))));
        random::pause(500..1_500).await;
        self.begin(plan.first).await;
        sleep(Duration::from_millis(plan.gap_ms)).await;
        let start = Instant::now();
        // The role may have left a slow node. A control then begins with the same controller.
        let is_slow = matches!(plan.first, Fault::SlowLink(0) | Fault::SlowDisk(0));
        let controller = active_controller(&self.nodes).filter(|_| is_slow).unwrap_or(0);
        tracing::info!(second = ?plan.second, "SIM second");
        let operation = timeout(limit, self.operate()).await.ok().map(|()| start.elapsed());
        sleep_until((start + OBSERVED).max(Instant::now() + WRITE_STALL + STEP)).await;
        let can_write = |replicas: &[usize]| match plan.second {
            Second::Fault(second) => can_commit(replicas, &[plan.first, second]),
            _ => true,
        };
        let assignments = plan.assignments().into_iter().zip(&self.acknowledged);
        let stalls = assignments.filter(|it| can_write(&it.0)).map(|(replicas, acknowledged)| {
            let stall = longest_gap(start, acknowledged.borrow().iter().map(|it| it.0));
            tracing::info!(?replicas, ?stall, "SIM stall");
            stall
        });
        Times { stall: stalls.max().unwrap_or_default(), operation, controller }
    }

    /// Ends the faults, and reads each acknowledged record from each replica. Stops the cluster.
    async fn finish(&self) -> usize {
        tracing::info!("SIM faults ended");
        self.faults.take();
        for node in &self.nodes {
            node.machine.foreign_bytes.set(0);
            node.apply_faults();
        }
        for (topic, acknowledged) in self.topics.iter().zip(&self.acknowledged) {
            let id = self.cluster.metadata.image().topics().by_name(topic).expect("created").id();
            eventually("the cluster does not heal", async || {
                for replica in self.partition(topic).replicas.clone() {
                    let (mut client, mut records, mut end) =
                        (Client::new(&self.cluster), Vec::new(), 0);
                    let acknowledged = acknowledged.borrow().clone();
                    while acknowledged.last().is_some_and(|it| it.1 >= end) {
                        let fetched = client
                            .fetch(replica, (id, PartitionIndex(0)), LeaderEpoch(-1), end)
                            .await?;
                        ensure!(fetched.end > end, "node {replica} lacks offset {end} of {topic}");
                        end = fetched.end;
                        records.extend(fetched.records);
                    }
                    for (_, offset, size) in acknowledged {
                        let found = records.iter().find(|it| it.offset == offset);
                        let found = found.and_then(|it| Some(it.value.as_ref()?.len()));
                        assert_eq!(found, Some(size), "a committed record is lost: {topic}");
                    }
                }
                Ok(())
            })
            .await;
        }
        for node in &self.nodes {
            node.process().inspect(|process| _ = checks::log_directories(process));
        }
        self.stop().await;
        self.acknowledged.iter().map(|it| it.borrow().len()).sum()
    }

    async fn stop(&self) {
        for node in &self.nodes {
            std::mem::forget(node.stop(Stop::Kill).await);
        }
    }
}
