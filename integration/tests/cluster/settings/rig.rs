//! The nodes of one run, with the topic `t` and the group `g`, and helpers for probes.

use std::cell::{OnceCell, RefCell, RefMut};
use std::fmt::Debug;
use std::fs;
use std::net::{TcpListener, TcpStream};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use integration::harness::{Broker, Cluster, free_port_pair, wait_for};
use integration::wire::Client;
use integration::wire::batch::{Batch, Record, now_ms};
use integration::wire::requests::text;
use integration::wire::router::{Router, create_request};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::IncrementalAlterConfigsRequest;
use kafka_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use kafka_protocol::messages::metadata_response::MetadataResponsePartition;
use kafka_protocol::protocol::Request;
use kelda_config::definition::{self, Dynamic::PerBroker};

use super::{Case, Scope, Setting, parse};

/// Shorter than the defaults that probes must tell from a tested value, which start at 30 s.
pub(super) const TIMEOUT: Duration = Duration::from_secs(25);
pub(super) const GROUP: (i8, &str) = (32, "g");

/// Node 1 is the only controller, and a paused broker stays registered.
const BASE: &str = "controller.quorum.voters=1@$CONTROLLER1 listeners=$LISTENERS
    broker.session.timeout.ms=600000 kelda.stall.timeout.ms=0 default.replication.factor=1
    offsets.topic.replication.factor=1 offsets.topic.num.partitions=1
    transaction.state.log.num.partitions=1 share.coordinator.state.topic.num.partitions=1
    log.retention.check.interval.ms=100 group.streams.initial.rebalance.delay.ms=0";

pub(super) struct Rig {
    pub(super) cluster: Cluster,
    /// The case's settings, including one that a control run omits.
    pub(super) tested: Vec<Setting>,
    /// A free loopback address, which settings name as `$SPARE`.
    pub(super) spare: String,
    applied: Vec<Setting>,
    client: OnceCell<RefCell<Client>>,
}

impl Rig {
    /// Writes the nodes' files. The value `$UNSET` removes a setting that the harness writes.
    pub(super) fn new(case: &Case, omitted: Option<usize>) -> Result<Self> {
        let mut applied = [parse(BASE), case.given.clone()].concat();
        let tested = case.tested.iter().zip(0..).filter(|(_, index)| omitted != Some(*index));
        // Kafka trims values, so a trailing space must not change the effect.
        applied.extend(
            tested.map(|(it, _)| Setting { value: format!("{} ", it.value), ..it.clone() }),
        );
        let cluster = Cluster::unstarted(case.nodes, &[]);
        let spare = format!("127.0.0.1:{}", free_port_pair());
        let all_vote = case.given.iter().any(|it| it.name == "process.roles");
        for (index, node) in cluster.nodes.iter().enumerate() {
            let mut file = fs::read_to_string(node.settings())?;
            let mut listeners = "PLAINTEXT://$BROKER".to_owned();
            if index == 0 || all_vote {
                listeners += &format!(",CONTROLLER://{}", node.controller());
            } else {
                file += "process.roles=broker\n";
            }
            for Setting { name, value, .. } in applied.iter().filter(|it| it.scope == Scope::File) {
                let start = format!("{name}=");
                file = file.split_inclusive('\n').filter(|it| !it.starts_with(&start)).collect();
                if value != "$UNSET" {
                    file.extend([&start, value, "\n"]);
                }
            }
            file = file
                .replace("$LISTENERS", &listeners)
                .replace("$BROKER", &node.address())
                .replace("$SPARE", &spare)
                .replace("$DATA", &node.data().to_string_lossy());
            for (id, other) in (1..).zip(&cluster.nodes) {
                file = file.replace(&format!("$CONTROLLER{id}"), &other.controller());
            }
            fs::write(node.settings(), file)?;
        }
        Ok(Self { cluster, tested: case.tested.clone(), spare, applied, client: OnceCell::new() })
    }

    /// Starts the nodes, sets the dynamic configs, and creates `t` on the last two nodes.
    pub(super) fn start(&mut self) -> Result<()> {
        let mut leader = self.start_without_waiting()?;
        until(|| leader.try_offset("t", 0, -1).is_ok())
    }

    /// Returns a client of the topic's leader, which may not serve it yet.
    pub(super) fn start_without_waiting(&mut self) -> Result<Client> {
        self.cluster.nodes.iter_mut().for_each(Broker::start_again);
        let mut configs = Vec::new();
        for Setting { scope, name, value } in &self.applied {
            match scope {
                Scope::File => {}
                Scope::Dynamic => {
                    let is_own = definition::find(name).is_some_and(|it| it.dynamic == PerBroker);
                    equal(self.alter((4, if is_own { "1" } else { "" }), name, value), 0)?;
                }
                Scope::Group => equal(self.alter(GROUP, name, value), 0)?,
                Scope::Topic => configs.push((&**name, &**value)),
            }
        }
        let last = i32::try_from(self.cluster.nodes.len())?;
        let replicas: Vec<_> = ((last - 1).max(1)..=last).collect();
        equal(self.call(7, &create_request("t", &[&replicas], &configs)).topics[0].error_code, 0)?;
        Ok(self.cluster.node(replicas[0]).connect())
    }

    pub(super) fn node(&self) -> &Broker {
        &self.cluster.nodes[0]
    }

    pub(super) fn client(&self) -> RefMut<'_, Client> {
        self.client.get_or_init(|| self.node().connect().into()).borrow_mut()
    }

    pub(super) fn call<R: Request>(&self, version: i16, request: &R) -> R::Response {
        self.client().call(version, request)
    }

    pub(super) fn router(&self) -> Router {
        Router::new(vec![self.node().address()]).with_timeout(TIMEOUT)
    }

    /// Sets a config of a resource, given by type and name, and returns the error code.
    pub(super) fn alter(&self, resource: (i8, &str), name: &str, value: &str) -> i16 {
        let resource = change(resource, name, value);
        let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
        self.call(1, &request).responses[0].error_code
    }

    /// Produces one batch and returns the error code.
    pub(super) fn produce(&self, records: Vec<Record>) -> i16 {
        self.client().produce("t", 0, Batch::of(records).bytes()).error_code
    }

    /// Produces each record as a batch.
    pub(super) fn write(&self, records: impl IntoIterator<Item = Record>) -> Result<()> {
        records.into_iter().try_for_each(|record| equal(self.produce(vec![record]), 0))
    }

    pub(super) fn partition(&self) -> MetadataResponsePartition {
        self.client().metadata(12, &["t"], false).topics.remove(0).partitions.remove(0)
    }

    /// The files of a partition whose names contain `part`.
    pub(super) fn files(&self, partition: &str, part: &str) -> Vec<PathBuf> {
        let entries = fs::read_dir(self.node().data().join(partition)).expect("a partition");
        let matching =
            entries.flatten().filter(|it| it.file_name().to_string_lossy().contains(part));
        matching.map(|entry| entry.path()).collect()
    }

    pub(super) fn metric(&self, name: &str) -> f64 {
        self.cluster.scrape(1).value(name).expect(name)
    }

    /// A file of node 1 in `/proc`.
    pub(super) fn proc(&self, name: &str) -> String {
        format!("/proc/{}/{name}", self.node().pid().expect("a running node"))
    }

    pub(super) fn threads(&self, prefix: &str) -> usize {
        let tasks = fs::read_dir(self.proc("task")).expect("a process").flatten();
        let names = tasks.flat_map(|task| fs::read_to_string(task.path().join("comm")));
        names.filter(|name| name.starts_with(prefix)).count()
    }
}

pub(super) fn change(
    (kind, resource): (i8, &str),
    name: &str,
    value: &str,
) -> AlterConfigsResource {
    let config = AlterableConfig::default().with_name(text(name)).with_value(Some(text(value)));
    AlterConfigsResource::default()
        .with_resource_type(kind)
        .with_resource_name(text(resource))
        .with_configs(vec![config])
}

/// A record with a key, a value of this size, and the current time.
pub(super) fn record(bytes: usize) -> Record {
    Record::keyed("k", &"v".repeat(bytes)).at(now_ms())
}

pub(super) fn accept(listener: &TcpListener) -> Result<TcpStream> {
    listener.set_nonblocking(true)?;
    let (stream, _) = wait_for(TIMEOUT, || listener.accept().ok()).context("no connection")?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    Ok(stream)
}

#[track_caller]
fn check(holds: bool, failure: &str) -> Result<()> {
    ensure!(holds, "{}: {failure}", std::panic::Location::caller());
    Ok(())
}

#[track_caller]
pub(super) fn equal<T: PartialEq + Debug>(actual: T, expected: T) -> Result<()> {
    check(actual == expected, &format!("expected {expected:?}, got {actual:?}"))
}

#[track_caller]
pub(super) fn rejected(code: i16, expected: ResponseError) -> Result<()> {
    equal(ResponseError::try_from_code(code), Some(expected))
}

#[track_caller]
pub(super) fn until(mut condition: impl FnMut() -> bool) -> Result<()> {
    check(wait_for(TIMEOUT, || condition().then_some(())).is_some(), "timed out")
}

/// Checks that a condition outlasts the time after which it would end without the setting.
#[track_caller]
pub(super) fn stays(ms: u64, mut condition: impl FnMut() -> bool) -> Result<()> {
    let ended = wait_for(Duration::from_millis(ms), || (!condition()).then_some(()));
    check(ended.is_none(), "the condition ended")
}

/// Checks a lower bound, which a slow machine cannot break.
#[track_caller]
pub(super) fn takes_at_least(ms: u128, action: impl FnOnce() -> Result<()>) -> Result<()> {
    let start = Instant::now();
    action()?;
    check(start.elapsed().as_millis() >= ms, &format!("took only {:?}", start.elapsed()))
}
