//! The brokers of one cell, their container and their slow link.

use std::fs;
use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use kafka_protocol::messages::create_topics_request::{
    CreatableReplicaAssignment, CreatableTopic, CreatableTopicConfig,
};
use kafka_protocol::messages::{BrokerId, CreateTopicsRequest};
use tempfile::TempDir;

use super::{BYSTANDER_TOPIC, Needs, Setup};
use crate::harness::{
    Broker, Cluster, Controllers, Kind, build_kelda, free_port_pair, http, kafka_nodes, wait_for,
};
use crate::scrape::Scrape;
use crate::wire::requests::{text, topic_name};
use crate::wire::{Client, await_leaders};

pub(super) const PARTY_TOPIC: &str = "party";
const CONTAINER_BYTES: usize = 256 << 20;
/// The bytes of a party's records. The connection that carries them is the slow follower's.
pub(super) const MARK: &str = "party-records---";
const LOGIN: &str =
    r#"org.apache.kafka.common.security.plain.PlainLoginModule required user_a="b";"#;

pub(super) struct Rig {
    /// Node 1, which leads every partition.
    pub(super) address: String,
    /// A listener that needs a login.
    pub(super) secured: String,
    /// The admin listener and the registry, in the cells that use them.
    pub(super) http: Option<[String; 2]>,
    admin: Option<String>,
    nodes: Vec<Broker>,
    _container: Option<Container>,
    store: TempDir,
}

pub(super) fn free_address() -> String {
    format!("127.0.0.1:{}", free_port_pair())
}

impl Rig {
    pub(super) fn start(setup: Setup, needs: Needs) -> Result<Self> {
        let kind = if setup == Setup::Kafka { Kind::Kafka } else { Kind::Kelda };
        let (store, [admin, registry, secured]) =
            (TempDir::new()?, [(); 3].map(|()| free_address()));
        let mut nodes = match (needs, kind) {
            (Needs::Follower(_), Kind::Kafka) => kafka_nodes("", Controllers::Combined, &[]),
            (Needs::Follower(_), Kind::Kelda) => Cluster::unstarted(3, &[]).nodes,
            _ => vec![Broker::configured(kind, &[("node.id", "1")])],
        };
        for (number, node) in nodes.iter().enumerate() {
            match needs {
                Needs::Follower(rate) => add_link(node, (number == 0).then_some(rate))?,
                Needs::Nothing => add_listener(node, "SECURED", "SASL_PLAINTEXT", [&secured; 2]),
                Needs::Kelda(_) => {}
            }
            if kind == Kind::Kelda {
                node.set("kelda.durability", "fsync");
            }
        }
        let first = &mut nodes[0];
        if let Needs::Kelda(settings) = needs {
            first.set("kelda.schema.registry.listener", &registry);
            first.set("kelda.remote.storage.url", &format!("file://{}", store.path().display()));
            first.set("kelda.backup.interval.ms", "0");
            first.set("kelda.mirror.dir", &store.path().display().to_string());
            settings.iter().for_each(|(name, value)| first.set(name, value));
        }
        if kind == Kind::Kelda {
            first.set("kelda.admin.listener", &admin);
        }
        if setup == Setup::SmallBudget {
            first.set("kelda.memory.bytes", &(100 << 20).to_string());
        }
        let container = (setup == Setup::Container).then(Container::new).transpose()?;
        if let Some(container) = &container {
            first.set_program(Some(container.launcher(store.path())?));
        }
        let address = first.address();
        nodes.iter_mut().for_each(Broker::spawn);
        nodes.iter_mut().for_each(Broker::wait_until_served);
        let http = matches!(needs, Needs::Kelda(_)).then(|| [admin.clone(), registry]);
        let admin = (kind == Kind::Kelda).then_some(admin);
        let rig = Self { address, secured, http, admin, nodes, _container: container, store };
        let all_listed = || {
            let metadata = Client::connect(&rig.address).ok()?.try_metadata(9, &[]).ok()?;
            (metadata.brokers.len() == rig.nodes.len()).then_some(())
        };
        wait_for(Duration::from_secs(60), all_listed).context("a broker is not listed")?;
        rig.create_on(&[1, 2], BYSTANDER_TOPIC, 1, &[])?;
        Ok(rig)
    }

    /// The `kelda.mirror.dir` of node 1.
    pub(super) fn files(&self) -> &Path {
        self.store.path()
    }

    /// Creates the party's topic, on nodes 1 and 3.
    pub(super) fn create(&self, partitions: i32, configs: &[(&str, &str)]) -> Result<()> {
        self.create_on(&[1, 3], PARTY_TOPIC, partitions, configs)
    }

    fn create_on(
        &self,
        ids: &[i32],
        name: &str,
        count: i32,
        configs: &[(&str, &str)],
    ) -> Result<()> {
        let ids: Vec<_> = ids.iter().take(self.nodes.len()).copied().map(BrokerId).collect();
        let assignment = |index| {
            CreatableReplicaAssignment::default()
                .with_partition_index(index)
                .with_broker_ids(ids.clone())
        };
        let configs =
            configs.iter().chain(&[("max.message.bytes", "30000000")]).map(|(name, value)| {
                CreatableTopicConfig::default().with_name(text(name)).with_value(Some(text(value)))
            });
        let topic = CreatableTopic::default()
            .with_name(topic_name(name))
            .with_num_partitions(-1)
            .with_replication_factor(-1)
            .with_assignments((0..count).map(assignment).collect())
            .with_configs(configs.collect());
        let request =
            CreateTopicsRequest::default().with_topics(vec![topic]).with_timeout_ms(30_000);
        let mut client = Client::connect(&self.address)?;
        let created = client.try_call(5, &request)?;
        ensure!(created.topics[0].error_code == 0, "{created:?}");
        await_leaders(&mut client, name, count);
        Ok(())
    }

    /// The memory of node 1 that is not in files, or 0 once it has ended.
    pub(super) fn anonymous_bytes(&self) -> f64 {
        let status = self.nodes[0]
            .pid()
            .and_then(|pid| fs::read_to_string(format!("/proc/{pid}/status")).ok());
        let kib =
            |text: String| text.split_once("RssAnon:")?.1.split_whitespace().next()?.parse().ok();
        status.and_then(kib).unwrap_or(0.0) * 1024.0
    }

    /// Not a number for Apache Kafka.
    pub(super) fn budget_bytes(&self) -> f64 {
        let page = self.admin.as_ref().and_then(|admin| http::get(admin, "/metrics").ok());
        let value = |page: http::HttpAnswer| {
            Scrape::parse(&page.body).ok()?.value("kelda_memory_budget_bytes")
        };
        page.and_then(value).unwrap_or(f64::NAN)
    }
}

pub(super) fn add_listener(
    node: &Broker,
    name: &str,
    protocol: &str,
    [bound, advertised]: [&str; 2],
) {
    let (address, controller) = (node.address(), node.controller());
    node.set(
        "listeners",
        &format!("PLAINTEXT://{address},CONTROLLER://{controller},{name}://{bound}"),
    );
    node.set("advertised.listeners", &format!("PLAINTEXT://{address},{name}://{advertised}"));
    let map = format!("PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,{name}:{protocol}");
    node.set("listener.security.protocol.map", &map);
    if protocol != "PLAINTEXT" {
        node.set("sasl.enabled.mechanisms", "PLAIN");
        node.set("listener.name.secured.plain.sasl.jaas.config", LOGIN);
    }
}

/// Gives a node a listener for replication. With a rate, its followers reach it through a relay.
fn add_link(node: &Broker, rate: Option<usize>) -> Result<()> {
    let inner = free_address();
    let mut advertised = inner.clone();
    if let Some(rate) = rate {
        let (relay, inner) = (TcpListener::bind("127.0.0.1:0")?, inner.clone());
        advertised = relay.local_addr()?.to_string();
        thread::spawn(move || {
            relay.incoming().flatten().for_each(|it| drop(connect_link(it, &inner, rate)))
        });
    }
    add_listener(node, "INNER", "PLAINTEXT", [&inner, &advertised]);
    node.set("inter.broker.listener.name", "INNER");
    Ok(())
}

pub(super) fn connect_link(follower: TcpStream, leader: &str, rate: usize) -> Result<()> {
    let leader = TcpStream::connect(leader)?;
    for (from, to) in [(follower.try_clone()?, leader.try_clone()?), (leader, follower)] {
        to.set_nodelay(true)?;
        thread::spawn(move || {
            drop(carry(&from, &to, rate));
            [from, to].iter().for_each(|stream| drop(stream.shutdown(Shutdown::Both)));
        });
    }
    Ok(())
}

/// Copies bytes. Once the party's records have passed, it keeps the rate, or ends at a rate of 0.
fn carry(mut from: &TcpStream, mut to: &TcpStream, rate: usize) -> Result<()> {
    let (mut buffer, mut is_slow) = (vec![0; (256 << 10).max(rate / 10)], false);
    loop {
        let count =
            from.read(&mut buffer[..if is_slow { rate.div_ceil(10) } else { 256 << 10 }])?;
        let tail = &buffer[count.saturating_sub(256)..count];
        is_slow |= tail.windows(MARK.len()).any(|it| it == MARK.as_bytes());
        ensure!(count > 0 && !(is_slow && rate == 0), "the link has ended");
        to.write_all(&buffer[..count])?;
        if is_slow {
            thread::sleep(Duration::from_millis(100));
        }
    }
}

/// A memory cgroup, of version 1 or 2.
struct Container(PathBuf);

impl Container {
    fn new() -> Result<Self> {
        let (own, name) =
            (fs::read_to_string("/proc/self/cgroup")?, format!("kelda-{}", std::process::id()));
        let (path, limit) = match own.lines().find_map(|line| line.split_once(":memory:")) {
            Some((_, group)) => {
                (format!("/sys/fs/cgroup/memory{group}/{name}"), "memory.limit_in_bytes")
            }
            None => (format!("/sys/fs/cgroup/{name}"), "memory.max"),
        };
        fs::create_dir(&path).with_context(|| format!("the container needs root: {path}"))?;
        let container = Self(path.into());
        fs::write(container.0.join(limit), CONTAINER_BYTES.to_string())?;
        Ok(container)
    }

    /// Writes a program that runs the broker in the cgroup.
    fn launcher(&self, directory: &Path) -> Result<PathBuf> {
        let (path, group, kelda) = (directory.join("launch"), self.0.display(), build_kelda());
        let script = format!(
            "#!/bin/sh\necho $$ > '{group}/cgroup.procs' && exec '{}' \"$@\"\n",
            kelda.display()
        );
        fs::write(&path, script)?;
        fs::set_permissions(&path, fs::Permissions::from_mode(0o700))?;
        Ok(path)
    }
}

impl Drop for Container {
    fn drop(&mut self) {
        wait_for(Duration::from_secs(5), || fs::remove_dir(&self.0).ok());
    }
}
