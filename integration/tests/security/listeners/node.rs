//! Nodes with their own listeners, certificates and environment, and raw connections to them.

use std::collections::BTreeMap;
use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::{Child, Command};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::{Bytes, BytesMut};
use integration::harness::{
    Kind, build_kelda, eventually, free_port_pair, http, kafka_script, run, spawn_bound, wait_for,
};
use integration::scrape::Scrape;
use integration::wire::batch::{self, Batch, Record, now_ms};
use integration::wire::requests::{fetch_request, metadata_request, produce_request, text};
use integration::wire::router::{create_request, success};
use kafka_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use kafka_protocol::messages::{IncrementalAlterConfigsRequest, RequestHeader, ResponseHeader};
use kafka_protocol::protocol::{Decodable, Encodable, HeaderVersion, Request};
use kelda_client::{Client, Security, Stream};
use kelda_tls::ca::Authority;
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

pub(crate) const LIMIT: Duration = Duration::from_secs(120);
const CLUSTER_ID: &str = "5L6g3nShT-eMCtK--X86sw";

/// Every password of these tests starts with this.
pub(crate) const CANARY: &str = "canary-9f3b";
pub(crate) const PLAIN_JAAS: &str = "org.apache.kafka.common.security.plain.PlainLoginModule required \
    username=\"node\" password=\"canary-9f3b-node\" user_node=\"canary-9f3b-node\" \
    user_alice=\"canary-9f3b-alice\" user_bob=\"canary-9f3b-bob\";";

pub(crate) fn password(user: &str) -> String {
    format!("{CANARY}-{user}")
}

/// A certificate authority whose files are in a temporary directory.
pub(crate) struct Pki {
    pub(crate) authority: Authority,
    dir: TempDir,
}

impl Pki {
    pub(crate) fn new() -> Result<Self> {
        let pki = Self { authority: Authority::new("test CA")?, dir: tempfile::tempdir()? };
        fs::write(pki.path("ca"), pki.authority.certificate_pem())?;
        Ok(pki)
    }

    pub(crate) fn path(&self, name: &str) -> String {
        self.dir.path().join(format!("{name}.pem")).display().to_string()
    }

    /// Writes a key store atomically, and returns its path.
    pub(crate) fn issue(&self, name: &str, subject: &str) -> Result<String> {
        fs::write(self.path("new"), self.authority.issue(subject, &["127.0.0.1"])?.keystore_pem())?;
        fs::rename(self.path("new"), self.path(name))?;
        Ok(self.path(name))
    }

    /// A client that trusts this authority.
    pub(crate) fn client(&self, protocol: &str, more: &[(&str, &str)]) -> Result<Security> {
        let ca = self.path("ca");
        let base = [("security.protocol", protocol), ("ssl.truststore.location", &*ca)];
        Ok(Security::from_properties(base.iter().chain(more).copied())?.without_resumption())
    }

    pub(crate) fn user(&self, protocol: &str, mechanism: &str, user: &str) -> Result<Security> {
        let login = [
            ("sasl.mechanism", mechanism),
            ("sasl.username", user),
            ("sasl.password", &password(user)),
        ];
        self.client(protocol, &login)
    }
}

/// A broker and controller. Each listener name has a port of its own.
pub(crate) struct Node {
    pub(crate) id: i32,
    pub(crate) kind: Kind,
    pub(crate) environment: Vec<(String, String)>,
    settings: BTreeMap<String, String>,
    ports: BTreeMap<&'static str, u16>,
    child: Option<Child>,
    dir: TempDir,
}

const PROTOCOLS: &str = "PLAINTEXT:PLAINTEXT,SSL:SSL,SASL_PLAINTEXT:SASL_PLAINTEXT,SASL_SSL:SASL_SSL,\
    CONTROLLER:PLAINTEXT,SECURE:SASL_SSL,MUTUAL:SSL";

impl Node {
    /// A node that is not started. `SECURE` and `MUTUAL` are meant for controllers.
    pub(crate) fn new(id: i32, pki: &Pki, listeners: &[&str]) -> Result<Self> {
        let names = PROTOCOLS.split(',').filter_map(|item| item.split(':').next());
        let ports = names.chain(["admin"]).map(|name| (name, free_port_pair())).collect();
        let (settings, dir) = (BTreeMap::new(), tempfile::tempdir()?);
        let mut node = Self {
            id,
            kind: Kind::Kelda,
            environment: Vec::new(),
            settings,
            ports,
            child: None,
            dir,
        };
        let (data, audit) = (node.file("data"), node.file("audit.log"));
        node.set(&[
            ("process.roles", "broker,controller"),
            ("node.id", &id.to_string()),
            ("log.dirs", &data.display().to_string()),
            ("controller.listener.names", "CONTROLLER"),
            ("controller.quorum.voters", &format!("{id}@{}", node.address("CONTROLLER"))),
            ("listener.security.protocol.map", PROTOCOLS),
            ("ssl.keystore.type", "PEM"),
            ("ssl.keystore.location", &pki.issue(&format!("node{id}"), "CN=node")?),
            ("ssl.truststore.type", "PEM"),
            ("ssl.truststore.location", &pki.path("ca")),
            ("sasl.enabled.mechanisms", "PLAIN"),
            ("listener.name.sasl_plaintext.plain.sasl.jaas.config", PLAIN_JAAS),
            ("listener.name.sasl_ssl.plain.sasl.jaas.config", PLAIN_JAAS),
            ("listener.name.secure.plain.sasl.jaas.config", PLAIN_JAAS),
            ("ssl.client.auth", "none"),
            ("listener.name.mutual.ssl.client.auth", "required"),
            ("offsets.topic.num.partitions", "1"),
            ("transaction.state.log.num.partitions", "1"),
            ("kelda.cluster.id", CLUSTER_ID),
            ("kelda.cores", "2"),
            ("kelda.admin.listener", &node.address("admin")),
            ("kelda.audit.log.file", &audit.display().to_string()),
        ]);
        node.listen(listeners);
        Ok(node)
    }

    pub(crate) fn file(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub(crate) fn address(&self, listener: &str) -> String {
        format!("127.0.0.1:{}", self.ports[listener])
    }

    /// The value of `listeners` for these names.
    pub(crate) fn list(&self, listeners: &[&str]) -> String {
        let items = listeners.iter().map(|name| format!("{name}://{}", self.address(name)));
        items.collect::<Vec<_>>().join(",")
    }

    pub(crate) fn listen(&mut self, listeners: &[&str]) {
        self.set(&[("listeners", &self.list(listeners))]);
    }

    /// Changes settings for the next start. An empty value removes a setting.
    pub(crate) fn set(&mut self, settings: &[(&str, &str)]) {
        self.settings
            .extend(settings.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())));
        self.settings.retain(|_, value| !value.is_empty());
    }

    /// Removes all settings for the next start.
    pub(crate) fn clear(&mut self) {
        self.settings.clear();
    }

    fn write_settings(&self) -> Result<PathBuf> {
        let lines: Vec<_> =
            self.settings.iter().map(|(name, value)| format!("{name}={value}\n")).collect();
        fs::write(self.file("server.properties"), lines.concat())?;
        Ok(self.file("server.properties"))
    }

    pub(crate) fn format(&self, words: &[&str]) -> Result<()> {
        let mut command = Command::new(build_kelda());
        run(command.arg("format").arg(self.write_settings()?).args(words), LIMIT).map(drop)
    }

    /// Runs `kelda serve --delete-config`, and returns what it prints.
    pub(crate) fn delete_configs(&self, names: &[&str]) -> Result<String> {
        let mut command = Command::new(build_kelda());
        command.arg("serve").arg(self.write_settings()?);
        run(command.args(names.iter().flat_map(|&name| ["--delete-config", name])), LIMIT)
    }

    pub(crate) fn spawn(&mut self) -> Result<()> {
        let settings = self.write_settings()?;
        let mut command = match self.kind {
            Kind::Kelda => Command::new(build_kelda()),
            Kind::Kafka => kafka_script(),
        };
        match self.kind {
            Kind::Kelda => command.arg("serve").arg(settings),
            Kind::Kafka => command.arg("run").arg(self.dir.path()),
        };
        fs::write(self.file("broker.log"), "")?;
        command.envs(self.environment.clone()).env("KELDA_TEST_LOG", self.file("broker.log"));
        self.child = Some(spawn_bound(&command)?);
        Ok(())
    }

    fn has_exited(&mut self) -> bool {
        self.child.as_mut().is_none_or(|child| !matches!(child.try_wait(), Ok(None)))
    }

    /// Fails with the node's log if the node exits instead.
    pub(crate) fn wait_until_started(&mut self) -> Result<()> {
        let is_started =
            |log: String| log.contains("Kafka Server started") || log.contains("as a controller");
        let started = wait_for(LIMIT, || match is_started(self.log()) {
            true => Some(true),
            false => self.has_exited().then_some(false),
        });
        ensure!(started == Some(true), "node {} did not start:\n{}", self.id, self.log());
        Ok(())
    }

    pub(crate) fn start(&mut self) -> Result<()> {
        self.spawn()?;
        self.wait_until_started()
    }

    pub(crate) fn stop(&mut self) -> Result<()> {
        kill_process(Pid::from_child(self.child.as_ref().context("not started")?), Signal::TERM)?;
        wait_for(LIMIT, || self.has_exited().then_some(())).context("the node did not stop")?;
        self.child = None;
        Ok(())
    }

    /// Writes the settings and sends SIGHUP.
    pub(crate) fn reload(&self) -> Result<()> {
        self.write_settings()?;
        Ok(kill_process(Pid::from_child(self.child.as_ref().context("not started")?), Signal::HUP)?)
    }

    /// The content of one of the process's files in `/proc`.
    pub(crate) fn proc(&self, name: &str) -> Result<String> {
        let pid = self.child.as_ref().context("not started")?.id();
        Ok(fs::read_to_string(format!("/proc/{pid}/{name}"))?)
    }

    pub(crate) fn resident_bytes(&self) -> Result<usize> {
        let status = self.proc("status")?;
        let line =
            status.lines().find_map(|line| line.strip_prefix("RssAnon:")).context("no RssAnon")?;
        Ok(line.trim_end_matches("kB").trim().parse::<usize>()? << 10)
    }

    pub(crate) fn log(&self) -> String {
        String::from_utf8_lossy(&fs::read(self.file("broker.log")).unwrap_or_default()).into_owned()
    }

    pub(crate) fn await_log(&self, part: &str) -> Result<()> {
        let found = wait_for(LIMIT, || self.log().contains(part).then_some(()));
        found.with_context(|| format!("{part:?} is not in the log:\n{}", self.log()))
    }

    /// Waits for an audit event that has all of these fields.
    pub(crate) fn await_audit(&self, fields: &[(&str, &str)]) -> Result<()> {
        eventually(|| {
            let log = fs::read_to_string(self.file("audit.log"))?;
            let events: Vec<serde_json::Value> =
                log.lines().map(serde_json::from_str).collect::<Result<_, _>>()?;
            let found =
                events.iter().any(|event| fields.iter().all(|(name, value)| event[name] == *value));
            ensure!(found, "no event with {fields:?} in:\n{log}");
            Ok(())
        })
    }

    pub(crate) fn scrape(&self) -> Result<Scrape> {
        Scrape::parse(&http::get(&self.address("admin"), "/metrics")?.body)
            .map_err(anyhow::Error::msg)
    }

    /// One of Kafka's authentication metrics.
    pub(crate) fn counter(&self, name: &str, listener: &str) -> Result<f64> {
        let series = format!(
            "kafka_server_socket_server_metrics_{name}{{listener=\"{listener}\",networkProcessor=\"0\"}}"
        );
        self.scrape()?.value(&series).context(series)
    }

    pub(crate) fn connect(&self, listener: &str, security: &Security) -> Result<Client> {
        Ok(Client::connect_with(&self.address(listener), LIMIT, security)?)
    }

    /// A connection that has done the TLS handshake of `security`, and nothing else.
    pub(crate) fn raw(&self, listener: &str, security: &Security) -> Result<Raw> {
        let socket = TcpStream::connect(self.address(listener))?;
        socket.set_read_timeout(Some(LIMIT))?;
        socket.set_nodelay(true)?;
        Ok(Raw(security.wrap(socket, &self.address(listener))?))
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if let Some(mut child) = self.child.take() {
            child.kill().ok();
            child.wait().ok();
        }
        // The test runner shows this only for a failed test.
        let log = self.log();
        let lines: Vec<_> = log.lines().filter(|line| !line.contains("TRACE")).collect();
        eprintln!("--- node {}\n{}", self.id, lines[lines.len().saturating_sub(30)..].join("\n"));
    }
}

/// Frames on a connection, in any order that a test likes.
pub(crate) struct Raw(pub(crate) Stream);

impl Raw {
    pub(crate) fn write(&mut self, body: &[u8]) -> Result<()> {
        self.0.write_all(&[&u32::try_from(body.len())?.to_be_bytes(), body].concat())?;
        Ok(self.0.flush()?)
    }

    pub(crate) fn read(&mut self) -> Result<Bytes> {
        let mut size = [0; 4];
        self.0.read_exact(&mut size)?;
        let mut body = vec![0; usize::try_from(u32::from_be_bytes(size))?];
        self.0.read_exact(&mut body)?;
        Ok(body.into())
    }

    pub(crate) fn send<R: Request>(&mut self, version: i16, request: &R) -> Result<()> {
        let header =
            RequestHeader::default().with_request_api_key(R::KEY).with_request_api_version(version);
        let mut body = BytesMut::new();
        header.encode(&mut body, R::header_version(version))?;
        request.encode(&mut body, version)?;
        self.write(&body)
    }

    pub(crate) fn receive<R: Request>(&mut self, version: i16) -> Result<R::Response> {
        let mut body = self.read()?;
        ResponseHeader::decode(&mut body, R::Response::header_version(version))?;
        R::Response::decode(&mut body, version)
    }

    pub(crate) fn call<R: Request>(&mut self, version: i16, request: &R) -> Result<R::Response> {
        self.send(version, request)?;
        self.receive::<R>(version)
    }

    /// Whether the broker closes the connection without sending another byte.
    pub(crate) fn is_closed(&mut self) -> bool {
        match self.0.read(&mut [0]) {
            Ok(size) => size == 0,
            Err(error) => error.kind() != std::io::ErrorKind::WouldBlock,
        }
    }
}

/// Creates a topic with one partition on these replicas.
pub(crate) fn create(client: &mut Client, topic: &str, replicas: &[i32]) -> Result<()> {
    let min_isr = if replicas.len() > 2 { "2" } else { "1" };
    let request = create_request(topic, &[replicas], &[("min.insync.replicas", min_isr)]);
    success("CreateTopics", client.call(&request)?.topics[0].error_code)
}

pub(crate) fn batch(value: &str) -> Vec<u8> {
    Batch::of(vec![Record::value(value).at(now_ms())]).bytes()
}

pub(crate) fn produce(client: &mut Client, topic: &str, value: &str) -> Result<()> {
    let response = client.call_up_to(&produce_request(topic, 0, -1, batch(value)), 9)?;
    success("Produce", response.responses[0].partition_responses[0].error_code)
}

pub(crate) fn values(records: &[u8]) -> Vec<String> {
    let records = batch::read(records).1.into_iter();
    records.map(|it| String::from_utf8_lossy(&it.value.unwrap_or_default()).into_owned()).collect()
}

pub(crate) fn consume(client: &mut Client, topic: &str) -> Result<Vec<String>> {
    let mut request = fetch_request(topic, 0, 0);
    request.topics[0].partitions[0].partition_max_bytes = 50 << 20;
    let response = client.call_up_to(&request, 12)?;
    let partition = &response.responses[0].partitions[0];
    success("Fetch", partition.error_code)?;
    Ok(values(partition.records.as_deref().unwrap_or_default()))
}

/// The leader and the size of the ISR of a topic's partition.
pub(crate) fn describe(client: &mut Client, topic: &str) -> Result<(i32, usize)> {
    let response = client.call_up_to(&metadata_request(&[topic], false), 12)?;
    success("Metadata", response.topics[0].error_code)?;
    let partition = response.topics[0].partitions.first().context("no partition")?;
    Ok((partition.leader_id.0, partition.isr_nodes.len()))
}

/// Sets dynamic configs of broker 1, or deletes those with an empty value.
pub(crate) fn alter_request(configs: &[(&str, &str)]) -> IncrementalAlterConfigsRequest {
    let configs = configs.iter().map(|(name, value)| {
        let change = AlterableConfig::default().with_name(text(name)).with_value(Some(text(value)));
        change.with_config_operation(i8::from(value.is_empty()))
    });
    let broker =
        AlterConfigsResource::default().with_resource_type(4).with_resource_name(text("1"));
    let resources = vec![broker.with_configs(configs.collect())];
    IncrementalAlterConfigsRequest::default().with_resources(resources)
}

pub(crate) fn alter(client: &mut Client, configs: &[(&str, &str)]) -> Result<()> {
    let response = client.call(&alter_request(configs))?;
    let result = &response.responses[0];
    ensure!(result.error_code == 0, "{}: {:?}", result.error_code, result.error_message);
    Ok(())
}

/// Asserts that `result` is an error that contains `part`.
#[track_caller]
pub(crate) fn assert_fails<T>(result: Result<T>, part: &str) {
    let error = format!("{:#}", result.err().expect("an error"));
    assert!(error.contains(part), "{part:?} is not in: {error}");
}
