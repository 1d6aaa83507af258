//! Secured connections between nodes.

use std::collections::BTreeSet;
use std::io;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use integration::harness::{Kind, eventually, retry_write, wait_for};
use integration::wire::batch::{Batch, Record, now_ms};
use integration::wire::requests::{fetch_request, produce_request, text, topic_name};
use integration::wire::router::{ResponseError, success};
use kafka_protocol::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use kafka_protocol::messages::create_acls_request::AclCreation;
use kafka_protocol::messages::*;
use kelda_client::{Client, Security};
use protocol_compat::ErrorCode;

use super::node::{
    LIMIT, Node, PLAIN_JAAS, Pki, alter, assert_fails, consume, create, describe, password, produce,
};

const PLAIN_BETWEEN_NODES: [(&str, &str); 2] = [
    ("sasl.mechanism.inter.broker.protocol", "PLAIN"),
    ("sasl.mechanism.controller.protocol", "PLAIN"),
];

/// Kafka's defaults, which the nodes of a mixed cluster must share.
const KAFKAS_TIMEOUTS: [(&str, &str); 4] = [
    ("broker.heartbeat.interval.ms", "2000"),
    ("broker.session.timeout.ms", "9000"),
    ("controller.quorum.election.timeout.ms", "1000"),
    ("controller.quorum.fetch.timeout.ms", "2000"),
];

fn voters(nodes: &[Node], listener: &str) -> String {
    let voters = nodes.iter().map(|node| format!("{}@{}", node.id, node.address(listener)));
    voters.collect::<Vec<_>>().join(",")
}

/// Unstarted voters whose last listener is the controller listener.
fn cluster(pki: &Pki, size: i32, listeners: [&str; 2]) -> Result<Vec<Node>> {
    let mut nodes: Vec<_> =
        (1..=size).map(|id| Node::new(id, pki, &listeners)).collect::<Result<_>>()?;
    let voters = voters(&nodes, listeners[1]);
    for node in &mut nodes {
        node.set(&[
            ("controller.quorum.voters", &voters),
            ("controller.listener.names", listeners[1]),
        ]);
        node.set(&PLAIN_BETWEEN_NODES);
    }
    Ok(nodes)
}

fn start_all(nodes: &mut [Node]) -> Result<()> {
    nodes.iter_mut().try_for_each(Node::spawn)?;
    nodes.iter_mut().try_for_each(Node::wait_until_started)
}

/// The ways to reach each node, by node id.
struct Routes(Vec<Vec<(String, Security)>>);

impl Routes {
    fn new(nodes: &[Node], listeners: &[(&str, &Security)]) -> Self {
        let of = |node: &Node| {
            listeners.iter().map(|(name, it)| (node.address(name), (*it).clone())).collect()
        };
        Self(nodes.iter().map(of).collect())
    }

    fn node(&self, id: i32) -> Result<Client> {
        let mut routes = self.0.get(usize::try_from(id - 1)?).context("no such node")?.iter();
        let client = routes.find_map(|(address, it)| Client::connect_with(address, LIMIT, it).ok());
        client.ok_or_else(|| io::Error::other("the node is down").into())
    }

    fn any(&self) -> Result<Client> {
        (1..=3)
            .find_map(|id| self.node(id).ok())
            .ok_or_else(|| io::Error::other("all nodes are down").into())
    }

    fn leader(&self, topic: &str) -> Result<Client> {
        let (leader, _) = describe(&mut self.any()?, topic)?;
        ensure!(leader > 0, ResponseError::new("Metadata", ErrorCode::LeaderNotAvailable));
        self.node(leader)
    }

    fn await_in_sync(&self, topic: &str) -> Result<()> {
        eventually(|| {
            let (_, isr) = describe(&mut self.leader(topic)?, topic)?;
            ensure!(isr == self.0.len(), "the ISR has {isr} replicas");
            Ok(())
        })
    }
}

/// Commits a transaction on `topic`, and waits until its marker has arrived.
fn commit_transaction(routes: &Routes, topic: &str) -> Result<()> {
    let id = TransactionalId(text("txn"));
    let (mut coordinator, producer) = retry_write(|| {
        let find = FindCoordinatorRequest::default().with_key(text("txn")).with_key_type(1);
        let found = routes.any()?.call_up_to(&find, 3)?;
        success("FindCoordinator", found.error_code)?;
        let mut coordinator = routes.node(found.node_id.0)?;
        let init = InitProducerIdRequest::default().with_transactional_id(Some(id.clone()));
        let producer = coordinator.call_up_to(&init.with_transaction_timeout_ms(600_000), 2)?;
        success("InitProducerId", producer.error_code).map(|()| (coordinator, producer))
    })?;
    let partition =
        AddPartitionsToTxnTopic::default().with_name(topic_name(topic)).with_partitions(vec![0]);
    let add = AddPartitionsToTxnRequest::default()
        .with_v3_and_below_transactional_id(id.clone())
        .with_v3_and_below_producer_id(producer.producer_id)
        .with_v3_and_below_producer_epoch(producer.producer_epoch)
        .with_v3_and_below_topics(vec![partition]);
    coordinator.call_up_to(&add, 3)?;
    let batch = Batch::of(vec![Record::value("x").at(now_ms())]);
    let batch = batch.from_producer(producer.producer_id.0, producer.producer_epoch, 0);
    let request = produce_request(topic, 0, -1, Batch { attributes: 0x10, ..batch }.bytes());
    let request = request.with_transactional_id(Some(id.clone()));
    let offset = retry_write(|| {
        let response = routes.leader(topic)?.call_up_to(&request, 9)?;
        let result = &response.responses[0].partition_responses[0];
        success("Produce", result.error_code).map(|()| result.base_offset)
    })?;
    let end = EndTxnRequest::default().with_transactional_id(id).with_committed(true);
    let end =
        end.with_producer_id(producer.producer_id).with_producer_epoch(producer.producer_epoch);
    success("EndTxn", coordinator.call_up_to(&end, 3)?.error_code)?;
    eventually(|| {
        let response = routes.leader(topic)?.call_up_to(&fetch_request(topic, 0, offset), 12)?;
        ensure!(response.responses[0].partitions[0].last_stable_offset > offset, "no marker yet");
        Ok(())
    })
}

#[test]
fn nodes_replicate_forward_and_reauthenticate() -> Result<()> {
    let pki = Pki::new()?;
    let mut nodes = cluster(&pki, 3, ["SASL_SSL", "SECURE"])?;
    nodes.iter_mut().for_each(|node| node.set(&[("connections.max.reauth.ms", "3000")]));
    start_all(&mut nodes)?;
    let routes = Routes::new(&nodes, &[("SASL_SSL", &pki.user("SASL_SSL", "PLAIN", "alice")?)]);
    // Two of the nodes forward to the controller, and two lead without the transaction coordinator.
    for (id, replicas) in [(1, [1, 2, 3]), (2, [2, 3, 1]), (3, [3, 1, 2])] {
        let topic = format!("t{id}");
        retry_write(|| create(&mut routes.node(id)?, &topic, &replicas))?;
        commit_transaction(&routes, &topic)?;
    }
    // The test's own connections are too short to re-authenticate.
    eventually(|| {
        retry_write(|| produce(&mut routes.leader("t1")?, "t1", &"x".repeat(50_000)))?;
        for listener in ["SASL_SSL", "SECURE"] {
            let counts =
                nodes.iter().map(|it| it.counter("successful_reauthentication_total", listener));
            ensure!(counts.sum::<Result<f64>>()? >= 4.0, "{listener} has few re-authentications");
        }
        Ok(())
    })?;
    for node in &nodes {
        assert_eq!(node.counter("failed_reauthentication_total", "SASL_SSL")?, 0.0);
        assert_eq!(node.counter("failed_reauthentication_total", "SECURE")?, 0.0);
    }
    routes.await_in_sync("t1")
}

#[test]
fn a_broker_discovers_a_controller_with_mutual_tls_and_replicates_with_scram() -> Result<()> {
    let pki = Pki::new()?;
    let mut nodes =
        vec![Node::new(1, &pki, &["SASL_SSL", "MUTUAL"])?, Node::new(2, &pki, &["SASL_SSL"])?];
    let controller = nodes[0].address("MUTUAL");
    let jaas = format!(
        "org.apache.kafka.common.security.scram.ScramLoginModule required username=node password=\"{}\";",
        password("node")
    );
    for node in &mut nodes {
        node.set(&[
            ("controller.listener.names", "MUTUAL"),
            ("controller.quorum.voters", ""),
            ("controller.quorum.bootstrap.servers", &controller),
            ("security.inter.broker.protocol", "SASL_SSL"),
            ("sasl.enabled.mechanisms", "SCRAM-SHA-256"),
            ("sasl.mechanism.inter.broker.protocol", "SCRAM-SHA-256"),
            ("listener.name.sasl_ssl.scram-sha-256.sasl.jaas.config", &jaas),
        ]);
    }
    nodes[1].set(&[("process.roles", "broker")]);
    let user = format!("SCRAM-SHA-256=[name=node,password={}]", password("node"));
    nodes[0].format(&["--standalone", "--add-scram", &user])?;
    start_all(&mut nodes)?;
    let routes =
        Routes::new(&nodes, &[("SASL_SSL", &pki.user("SASL_SSL", "SCRAM-SHA-256", "node")?)]);
    create(&mut routes.node(2)?, "t", &[2, 1])?;
    retry_write(|| produce(&mut routes.node(2)?, "t", "x"))?;
    routes.await_in_sync("t")?;
    nodes[0].await_audit(&[("listener", "MUTUAL"), ("principal", "User:CN=node")])
}

#[test]
fn a_node_with_wrong_credentials_logs_the_cause() -> Result<()> {
    let (pki, stranger) = (Pki::new()?, Pki::new()?);
    let mut nodes = cluster(&pki, 3, ["SASL_SSL", "SECURE"])?;
    let jaas = PLAIN_JAAS.replacen("password=\"", "password=\"x", 1);
    nodes[1].set(&[("listener.name.secure.plain.sasl.jaas.config", &jaas)]);
    nodes[2].set(&[("listener.name.secure.ssl.truststore.location", &stranger.path("ca"))]);
    nodes.iter_mut().try_for_each(Node::spawn)?;
    nodes[1].await_log("check this node's PLAIN credentials in sasl.jaas.config")?;
    nodes[2].await_log("failed to authenticate with another node: TLS handshake")
}

#[test]
fn a_controller_keeps_stores_that_its_peers_accept() -> Result<()> {
    let (pki, next) = (Pki::new()?, Pki::new()?);
    let mut nodes = cluster(&pki, 2, ["PLAINTEXT", "MUTUAL"])?;
    nodes[0].set(&[("kelda.ssl.reload.interval.ms", "20")]);
    start_all(&mut nodes)?;
    std::fs::copy(next.issue("node", "CN=node")?, pki.path("node1"))?;
    nodes[0].await_log("keeping the previous security configuration: listener MUTUAL")?;
    nodes[1].stop()?;
    nodes[1].start()
}

#[test]
fn a_node_starts_with_its_dynamic_stores_after_the_static_ones_have_expired() -> Result<()> {
    let pki = Pki::new()?;
    let mut nodes = cluster(&pki, 2, ["SSL", "MUTUAL"])?;
    nodes[0].set(&[("metadata.log.max.record.bytes.between.snapshots", "1")]);
    start_all(&mut nodes)?;
    let (security, renewed) = (pki.client("SSL", &[])?, pki.issue("renewed", "CN=node")?);
    let names = ["ssl", "mutual"].map(|it| format!("listener.name.{it}.ssl.keystore.location"));
    alter(
        &mut nodes[0].connect("SSL", &security)?,
        &names.each_ref().map(|it| (&**it, &*renewed)),
    )?;
    // Before it has a quorum, a node knows only the configs in its snapshot.
    eventually(|| {
        let files = std::fs::read_dir(nodes[0].file("data/__cluster_metadata-0"))?.flatten();
        let snapshots =
            files.filter(|it| it.path().extension().is_some_and(|it| it == "checkpoint"));
        let mut contents = snapshots.flat_map(|it| std::fs::read(it.path()));
        ensure!(contents.any(|it| String::from_utf8_lossy(&it).contains(&renewed)), "no snapshot");
        Ok(())
    })?;
    nodes.iter_mut().try_for_each(Node::stop)?;
    let expired = pki.authority.issue_valid("CN=node", &["127.0.0.1"], 0, 86_400)?;
    std::fs::write(pki.path("node1"), expired.keystore_pem())?;
    start_all(&mut nodes)?;
    nodes[0].connect("SSL", &security).map(drop)
}

#[test]
fn a_broker_validates_the_stores_with_which_it_reaches_the_controllers() -> Result<()> {
    const LOCATION: &str = "listener.name.mutual.ssl.keystore.location";
    let pki = Pki::new()?;
    let mut nodes = cluster(&pki, 2, ["PLAINTEXT", "MUTUAL"])?;
    let controller = voters(&nodes[1..], "MUTUAL");
    nodes.iter_mut().for_each(|node| node.set(&[("controller.quorum.voters", &controller)]));
    nodes[0].set(&[("process.roles", "broker")]);
    nodes[0].listen(&["PLAINTEXT"]);
    start_all(&mut nodes)?;
    let mut client = nodes[0].connect("PLAINTEXT", &Security::default())?;
    let stranger = Pki::new()?;
    for store in [pki.path("missing"), stranger.issue("node", "CN=node")?] {
        assert_fails(alter(&mut client, &[(LOCATION, &store)]), "cannot connect to other nodes");
    }
    alter(&mut client, &[(LOCATION, &pki.issue("renewed", "CN=node")?)])
}

#[test]
fn every_node_gives_an_unknown_user_the_same_challenge() -> Result<()> {
    let pki = Pki::new()?;
    let mut nodes = cluster(&pki, 2, ["SASL_PLAINTEXT", "CONTROLLER"])?;
    for node in &mut nodes {
        node.set(&[("sasl.enabled.mechanisms", "PLAIN,SCRAM-SHA-512")]);
        node.format(&["--add-scram", "SCRAM-SHA-512=[name=carol,password=test,iterations=8192]"])?;
    }
    start_all(&mut nodes)?;
    // The salt and the iteration count.
    let challenge = |node: &Node, user: &str| -> Result<String> {
        let mut raw = node.raw("SASL_PLAINTEXT", &Security::default())?;
        raw.call(1, &SaslHandshakeRequest::default().with_mechanism(text("SCRAM-SHA-512")))?;
        let first = format!("n,,n={user},r=nonce");
        let first = SaslAuthenticateRequest::default().with_auth_bytes(first.into());
        let response = String::from_utf8(raw.call(2, &first)?.auth_bytes.into())?;
        Ok(response.split_once(",s=").context("no salt")?.1.to_owned())
    };
    // Each node must have the other's registration.
    let unknown = eventually(|| {
        let unknown = challenge(&nodes[0], "nobody")?;
        ensure!(challenge(&nodes[1], "nobody")? == unknown);
        Ok(unknown)
    })?;
    assert!(unknown.ends_with(",i=8192"), "{unknown}");
    assert_ne!(challenge(&nodes[0], "other")?, unknown);
    nodes[0].stop()?;
    nodes[0].start()?;
    assert_eq!(challenge(&nodes[0], "nobody")?, unknown);
    Ok(())
}

/// Runs a broker whose principal has only CLUSTER_ACTION, beside a node of this kind that is the
/// controller. Returns that node's log.
fn run_broker_with_cluster_action(kind: Kind) -> Result<String> {
    let pki = Pki::new()?;
    let mut nodes = cluster(&pki, 2, ["SASL_SSL", "SECURE"])?;
    let (voter, controller) = (voters(&nodes[..1], "SECURE"), nodes[0].address("SECURE"));
    for node in &mut nodes {
        node.set(&KAFKAS_TIMEOUTS);
        node.set(&[
            // The first listener would be the default, and its clients may do nothing.
            ("security.inter.broker.protocol", "SASL_SSL"),
            ("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer"),
            ("super.users", "User:node;User:alice"),
            ("transaction.state.log.replication.factor", "2"),
        ]);
    }
    nodes[0].listen(&["PLAINTEXT", "SASL_SSL", "SECURE"]);
    nodes[0].set(&[("controller.quorum.voters", &voter)]);
    let bob = PLAIN_JAAS.replacen("node", "bob", 2);
    nodes[1].listen(&["PLAINTEXT", "SASL_SSL"]);
    nodes[1].set(&[
        ("process.roles", "broker"),
        ("controller.quorum.voters", ""),
        ("controller.quorum.bootstrap.servers", &controller),
        ("listener.name.sasl_ssl.plain.sasl.jaas.config", &bob),
        ("listener.name.secure.plain.sasl.jaas.config", &bob),
    ]);
    nodes.iter().try_for_each(|node| node.format(&[]))?;
    nodes[1].set(&[("kelda.cluster.id", "")]);
    nodes[0].kind = kind;
    nodes[0].start()?;
    let routes = Routes::new(&nodes, &[("SASL_SSL", &pki.user("SASL_SSL", "PLAIN", "alice")?)]);
    let cluster_action = AclCreation::default()
        .with_resource_type(4)
        .with_resource_name(text("kafka-cluster"))
        .with_resource_pattern_type(3)
        .with_principal(text("User:bob"))
        .with_host(text("*"))
        .with_operation(9)
        .with_permission_type(3);
    let request = CreateAclsRequest::default().with_creations(vec![cluster_action]);
    success("CreateAcls", routes.node(1)?.call(&request)?.results[0].error_code)?;
    nodes[1].start()?;
    // One of the leaders does not have the transaction coordinator.
    for (topic, replicas) in [("t1", [1, 2]), ("t2", [2, 1])] {
        retry_write(|| create(&mut routes.node(2)?, topic, &replicas))?;
        commit_transaction(&routes, topic)?;
    }
    nodes[1].stop()?;
    retry_write(|| produce(&mut routes.leader("t1")?, "t1", "missed"))?;
    nodes[1].start()?;
    routes.await_in_sync("t1")?;
    Ok(nodes[0].log())
}

#[test]
fn a_broker_needs_only_cluster_action() -> Result<()> {
    let log = run_broker_with_cluster_action(Kind::Kelda)?;
    assert_eq!(log.lines().find(|line| line.contains("is Denied")), None);
    Ok(())
}

#[cfg(feature = "kafka")]
#[test]
fn a_broker_needs_only_cluster_action_under_kafkas_controller() -> Result<()> {
    run_broker_with_cluster_action(Kind::Kafka).map(drop)
}

#[test]
fn only_early_start_listeners_serve_before_the_acls_are_loaded() -> Result<()> {
    let pki = Pki::new()?;
    let mut nodes = cluster(&pki, 2, ["PLAINTEXT", "CONTROLLER"])?;
    for node in &mut nodes {
        node.listen(&["PLAINTEXT", "CONTROLLER", "SECURE"]);
        node.set(&[
            ("controller.listener.names", "CONTROLLER,SECURE"),
            ("early.start.listeners", "CONTROLLER"),
            ("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer"),
            ("super.users", "User:ANONYMOUS"),
        ]);
    }
    nodes[0].spawn()?;
    nodes[0].await_log("waiting for the metadata quorum")?;
    let (alice, address) = (pki.user("SASL_SSL", "PLAIN", "alice")?, nodes[0].address("SECURE"));
    assert!(Client::connect_with(&address, Duration::from_millis(500), &alice).is_err());
    nodes[0].connect("CONTROLLER", &Security::default())?;
    nodes[1].start()?;
    nodes[0].connect("SECURE", &alice).map(drop)
}

/// Runs `steps` while a producer writes to topic `t`, then checks every acknowledged record.
/// `steps` gets a function that waits for a full ISR and for more acknowledged records.
fn under_load(
    routes: &Routes,
    steps: impl FnOnce(&dyn Fn() -> Result<()>) -> Result<()>,
) -> Result<()> {
    let (acknowledged, is_done) = (Mutex::new(Vec::new()), AtomicBool::new(false));
    let count = || acknowledged.lock().expect("not poisoned").len();
    let settle = || {
        routes.await_in_sync("t")?;
        let before = count();
        wait_for(LIMIT, || (count() >= before + 5).then_some(())).context("the producer is stuck")
    };
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let (mut client, mut values) = (None, (0_u64..).map(|it| it.to_string()));
            while !is_done.load(Ordering::Relaxed) {
                // Pauses only after a failed attempt.
                wait_for(LIMIT, || {
                    let value = values.next()?;
                    let leader = client.take().or_else(|| routes.leader("t").ok());
                    client = leader
                        .and_then(|mut it| produce(&mut it, "t", &value).is_ok().then_some(it));
                    if client.is_some() {
                        acknowledged.lock().expect("not poisoned").push(value);
                    }
                    (client.is_some() || is_done.load(Ordering::Relaxed)).then_some(())
                });
            }
        });
        let result = settle().and_then(|()| steps(&settle));
        is_done.store(true, Ordering::Relaxed);
        result
    })?;
    let acknowledged = acknowledged.into_inner()?;
    eventually(|| {
        let stored: BTreeSet<_> = consume(&mut routes.leader("t")?, "t")?.into_iter().collect();
        let lost: Vec<_> = acknowledged.iter().filter(|it| !stored.contains(*it)).collect();
        ensure!(lost.is_empty(), "lost {lost:?}");
        Ok(())
    })
}

#[test]
fn a_plaintext_cluster_is_secured_by_rolling_restarts_under_load() -> Result<()> {
    let pki = Pki::new()?;
    let mut nodes = cluster(&pki, 3, ["PLAINTEXT", "CONTROLLER"])?;
    start_all(&mut nodes)?;
    let alice = pki.user("SASL_SSL", "PLAIN", "alice")?;
    let routes = Routes::new(&nodes, &[("PLAINTEXT", &Security::default()), ("SASL_SSL", &alice)]);
    retry_write(|| create(&mut routes.any()?, "t", &[1, 2, 3]))?;
    let (old, new) = (voters(&nodes, "CONTROLLER"), voters(&nodes, "SECURE"));
    let all = &["PLAINTEXT", "SASL_SSL", "CONTROLLER", "SECURE"][..];
    let rounds = [
        (all, "PLAINTEXT", "CONTROLLER,SECURE", &old),
        (all, "SASL_SSL", "SECURE,CONTROLLER", &new),
        (&["SASL_SSL", "SECURE"], "SASL_SSL", "SECURE", &new),
    ];
    under_load(&routes, |settle| {
        for (listeners, inter_broker, controller, voters) in rounds {
            for node in &mut nodes {
                node.stop()?;
                node.listen(listeners);
                node.set(&[
                    ("inter.broker.listener.name", inter_broker),
                    ("controller.listener.names", controller),
                    ("controller.quorum.voters", voters),
                ]);
                node.start()?;
                settle().with_context(|| format!("node {} with {controller}", node.id))?;
            }
        }
        Ok(())
    })?;
    for node in &nodes {
        assert!(
            ["PLAINTEXT", "CONTROLLER"]
                .iter()
                .all(|it| node.raw(it, &Security::default()).is_err())
        );
    }
    Ok(())
}

#[cfg(feature = "kafka")]
#[test]
fn a_secured_kafka_cluster_is_replaced_node_by_node_under_load() -> Result<()> {
    let pki = Pki::new()?;
    let mut nodes = cluster(&pki, 3, ["SASL_SSL", "SECURE"])?;
    for node in &mut nodes {
        node.set(&[
            ("inter.broker.listener.name", "SASL_SSL"),
            ("listener.name.secure.ssl.client.auth", "required"),
            ("connections.max.reauth.ms", "10000"),
            ("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer"),
            ("super.users", "User:node;User:alice"),
        ]);
        node.set(&KAFKAS_TIMEOUTS);
        node.format(&[])?;
        node.kind = Kind::Kafka;
    }
    start_all(&mut nodes)?;
    let routes = Routes::new(&nodes, &[("SASL_SSL", &pki.user("SASL_SSL", "PLAIN", "alice")?)]);
    retry_write(|| create(&mut routes.any()?, "t", &[1, 2, 3]))?;
    under_load(&routes, |settle| {
        // The leader is replaced second, so each kind of broker follows the other.
        for at in [1, 0, 2] {
            let node = &mut nodes[at];
            node.stop()?;
            node.kind = Kind::Kelda;
            node.start()?;
            settle().with_context(|| format!("node {}", node.id))?;
        }
        Ok(())
    })
}
