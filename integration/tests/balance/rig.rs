//! A cluster whose first three nodes are the voters, and ways to run commands and inspect it.

use std::collections::BTreeMap;
use std::process::{Child, Command};
use std::time::Duration;

use anyhow::{Result, ensure};
use integration::harness::{
    Broker, Cluster, build_kelda, eventually, retry_write, run, spawn_bound,
};
use integration::wire::Client;
use integration::wire::batch::{Batch, Record, now_ms};
use integration::wire::requests::text;
use integration::wire::router::{Router, success};
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::metadata_response::MetadataResponsePartition;
use kafka_protocol::messages::{DescribeConfigsRequest, ListPartitionReassignmentsRequest};
use kelda_client::admin::{Resource, alter_configs_request};
use serde_json::Value;

pub(crate) const TOPIC: &str = "orders";
/// The nodes share one disk, which may be nearly full.
pub(crate) const ANY_DISK: &str = "--max-disk-percent 100";
const COMMAND_TIMEOUT: Duration = Duration::from_secs(900);
/// A slow machine must not get a broker fenced: plans leave the partitions of such a broker alone.
const SETTINGS: [(&str, &str); 3] = [
    ("broker.session.timeout.ms", "15000"),
    ("controller.quorum.fetch.timeout.ms", "3000"),
    ("kelda.stall.timeout.ms", "0"),
];

pub(crate) struct Rig {
    pub(crate) cluster: Cluster,
}

impl Rig {
    /// Configures `size` nodes, and starts the first three.
    pub(crate) fn start(size: usize, settings: &[(&str, &str)]) -> Self {
        let mut cluster = Cluster::unstarted(size, &[&SETTINGS, settings].concat());
        let voters =
            (1..=3).zip(&cluster.nodes).map(|(id, it)| format!("{id}@{}", it.controller()));
        let voters = voters.collect::<Vec<_>>().join(",");
        cluster.nodes.iter().for_each(|node| node.set("controller.quorum.voters", &voters));
        for node in &cluster.nodes[3..] {
            node.set("process.roles", "broker");
            node.set("listeners", &format!("PLAINTEXT://{}", node.address()));
        }
        cluster.nodes[..3].iter_mut().for_each(Broker::spawn);
        cluster.nodes[..3].iter_mut().for_each(Broker::wait_until_served);
        let mut rig = Self { cluster };
        rig.await_brokers(3);
        rig
    }

    /// Waits until every running node lists this many unfenced brokers.
    pub(crate) fn await_brokers(&mut self, count: usize) {
        for (_, mut client) in self.clients() {
            let request = kafka_protocol::messages::DescribeClusterRequest::default();
            let listed = eventually(|| {
                ensure!(client.try_call(0, &request)?.brokers.len() == count);
                Ok(())
            });
            listed.expect("the brokers are registered");
        }
    }

    /// A connection to each running node.
    fn clients(&mut self) -> Vec<(i32, Client)> {
        let nodes = (1..).zip(&mut self.cluster.nodes);
        nodes.filter_map(|(id, node)| node.is_running().then(|| (id, node.connect()))).collect()
    }

    pub(crate) fn router(&self) -> Router {
        Router::new(self.cluster.nodes.iter().take(3).map(Broker::address).collect())
    }

    /// Creates [`TOPIC`], and waits until all brokers know it.
    pub(crate) fn create(&self, assignment: &[&[i32]], configs: &[(&str, &str)]) -> Result<()> {
        self.router().create(TOPIC, assignment, configs)?;
        for node in &self.cluster.nodes[..3] {
            let router = Router::new(vec![node.address()]);
            eventually(|| router.partition(TOPIC, i32::try_from(assignment.len())? - 1))?;
        }
        Ok(())
    }

    /// Writes several batches to each partition. With `replica.fetch.max.bytes=1` and a tiny
    /// throttle, no move of such a partition completes.
    pub(crate) fn fill(&self, partitions: i32) -> Result<()> {
        let batch = Batch::of(vec![Record::value(&"v".repeat(10_000)).at(now_ms())]).bytes();
        for index in (0..partitions).flat_map(|index| [index; 5]) {
            retry_write(|| {
                let mut leader = self.router().leader(TOPIC, index)?;
                success(
                    "Produce",
                    leader.try_produce(9, TOPIC, index, -1, batch.clone())?.error_code,
                )
            })?;
        }
        Ok(())
    }

    /// `kelda WORDS`, with node 1 as the only bootstrap server.
    pub(crate) fn command(&self, words: &str) -> Command {
        let mut command = Command::new(build_kelda());
        command.args(words.split(' ')).args(["-b", &self.cluster.nodes[0].address()]);
        command.args(["--timeout", "90"]);
        command
    }

    pub(crate) fn text(&self, words: &str) -> Result<String> {
        run(&self.command(words), COMMAND_TIMEOUT)
    }

    pub(crate) fn json(&self, words: &str) -> Result<Value> {
        Ok(serde_json::from_str(&self.text(&format!("{words} --json"))?)?)
    }

    pub(crate) fn spawn(&self, words: &str) -> Result<Child> {
        Ok(spawn_bound(&self.command(words))?)
    }

    /// The exit code, standard output and standard error of a command.
    pub(crate) fn outcome(&self, words: &str) -> Result<(Option<i32>, String, String)> {
        let output = self.spawn(words)?.wait_with_output()?;
        let text = |bytes| String::from_utf8(bytes);
        Ok((output.status.code(), text(output.stdout)?, text(output.stderr)?))
    }

    /// All partitions, as node 1 or else another voter reports them.
    pub(crate) fn partitions(&self) -> Result<Vec<MetadataResponsePartition>> {
        Ok(self.router().metadata()?.topics.into_iter().flat_map(|it| it.partitions).collect())
    }

    /// The number of replicas and of current leaders on each broker that has any.
    pub(crate) fn counts(&self) -> Result<BTreeMap<i32, (usize, usize)>> {
        let mut counts: BTreeMap<_, (usize, usize)> = BTreeMap::new();
        for partition in self.partitions()? {
            for id in &partition.replica_nodes {
                let (replicas, leaders) = counts.entry(id.0).or_default();
                *replicas += 1;
                *leaders += usize::from(partition.leader_id == *id);
            }
        }
        Ok(counts)
    }

    /// Waits until every running node lists this many reassignments.
    pub(crate) fn await_reassignments(&mut self, count: usize) -> Result<()> {
        let request = ListPartitionReassignmentsRequest::default().with_topics(None);
        self.clients().into_iter().try_for_each(|(_, mut client)| {
            eventually(|| {
                let topics = client.try_call(0, &request)?.topics;
                let listed: usize = topics.iter().map(|topic| topic.partitions.len()).sum();
                ensure!(listed == count, "{listed} reassignments");
                Ok(())
            })
        })
    }

    /// Sets or deletes a dynamic config of a broker, and returns the error code.
    pub(crate) fn configure(&mut self, id: i32, name: &str, value: Option<&str>) -> i16 {
        let request = alter_configs_request([(Resource::Broker(id), [(name, value)])]);
        self.cluster.node(id).connect().call(1, &request).responses[0].error_code
    }

    /// The throttle configs that are set on [`TOPIC`] or a running broker, as `RESOURCE NAME`.
    pub(crate) fn throttles(&mut self) -> Result<Vec<String>> {
        const DYNAMIC_SOURCES: [i8; 2] = [1, 2];
        let mut found = Vec::new();
        for (id, mut client) in self.clients() {
            let resources = [(2, TOPIC.to_owned()), (4, id.to_string())].map(|(kind, name)| {
                DescribeConfigsResource::default()
                    .with_resource_type(kind)
                    .with_resource_name(text(&name))
                    .with_configuration_keys(None)
            });
            let request = DescribeConfigsRequest::default().with_resources(resources.to_vec());
            for result in client.try_call(4, &request)?.results {
                let set =
                    result.configs.iter().filter(|it| DYNAMIC_SOURCES.contains(&it.config_source));
                let names =
                    set.map(|it| it.name.as_str()).filter(|name| name.contains("throttled"));
                found.extend(names.map(|name| format!("{} {name}", result.resource_name.as_str())));
            }
        }
        found.sort();
        found.dedup();
        Ok(found)
    }

    pub(crate) fn await_throttles(&mut self, expected: &[&str]) -> Result<()> {
        eventually(|| {
            let found = self.throttles()?;
            ensure!(found == expected, "{found:?}");
            Ok(())
        })
    }

    /// Kills the active controller, waits for the next one, and restarts the killed node.
    pub(crate) fn fail_over(&mut self) -> Result<i32> {
        let old = self.cluster.controller();
        self.cluster.node(old).kill();
        eventually(|| {
            ensure!(self.cluster.controller() != old);
            Ok(())
        })?;
        self.cluster.node(old).start_again();
        Ok(old)
    }
}
