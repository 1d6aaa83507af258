//! Kelda clusters and Apache Kafka that use the KDC and the provider.

use std::fs;

use bytes::Bytes;
use integration::harness::{Broker, Cluster, Kdc, Kind, Oidc, free_port_pair, kafka_script, run};
use integration::wire::Client;
use integration::wire::batch::now_ms;
use integration::wire::requests::text;
use kafka_protocol::messages::{SaslAuthenticateRequest, SaslHandshakeRequest};
use kelda_sasl::{ClientConfig, ClientSession, Mechanism, ServerConfig, ServerStep};

use super::{LIMIT, Settings, client, kerberos_client, lookup, with, with_kdc};

const SERVICE: &str = "kafka/localhost";
const PLAIN: &str = "org.apache.kafka.common.security.plain.PlainLoginModule required";

fn borrowed(settings: &Settings) -> Vec<(&str, &str)> {
    settings.iter().map(|(name, value)| (&**name, &**value)).collect()
}

/// The listeners of a node: the harness's own without authentication, SECURE on `port`, and the
/// controller's.
fn listeners(node: &Broker, port: u16) -> [(&'static str, String); 2] {
    let (open, controller) = (node.address(), node.controller());
    [
        (
            "listeners",
            format!("PLAINTEXT://{open},SECURE://127.0.0.1:{port},CONTROLLER://{controller}"),
        ),
        ("advertised.listeners", format!("PLAINTEXT://{open},SECURE://localhost:{port}")),
    ]
}

/// Three nodes that use `mechanism` among themselves, in which `User:bob` may do nothing. Returns
/// the port of a SECURE listener too.
fn cluster(mechanism: &str, settings: Settings, environment: &[(&str, &str)]) -> (Cluster, u16) {
    let protocols = "PLAINTEXT:PLAINTEXT,SECURE:SASL_PLAINTEXT,CONTROLLER:SASL_PLAINTEXT";
    let common = [
        ("listener.security.protocol.map", protocols),
        ("inter.broker.listener.name", "SECURE"),
        ("sasl.enabled.mechanisms", mechanism),
        ("sasl.mechanism.inter.broker.protocol", mechanism),
        ("sasl.mechanism.controller.protocol", mechanism),
        ("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer"),
        ("super.users", "User:kafka;User:alice;User:ANONYMOUS"),
    ];
    let mut cluster = Cluster::unstarted(3, &borrowed(&with(settings, &common)));
    // The service principal names localhost.
    let voters = (1..).zip(&cluster.nodes).map(|(id, node)| format!("{id}@{}", node.controller()));
    let voters = voters.collect::<Vec<_>>().join(",").replace("127.0.0.1", "localhost");
    let ports = [(); 3].map(|()| free_port_pair());
    for (node, port) in cluster.nodes.iter_mut().zip(ports) {
        listeners(node, port).iter().for_each(|(name, value)| node.set(name, value));
        node.set("controller.quorum.voters", &voters);
        environment.iter().for_each(|(name, value)| node.set_variable(name, value));
    }
    cluster.start_all();
    (cluster, ports[0])
}

/// Checks replication between the nodes, and that the stock Java client is known by its name.
fn exercise(cluster: &mut Cluster, port: u16, java_option: &str, user: impl Fn(&str) -> Settings) {
    let topic = cluster.create_topic("secured", 1, &[("min.insync.replicas", "3")]);
    assert_eq!(cluster.write(&topic, "replicated"), 0);
    for (name, sees) in [("alice", true), ("bob", false)] {
        let file = cluster.nodes[0].data().with_file_name("client.properties");
        let settings = with(user(name), &[("security.protocol", "SASL_PLAINTEXT")]);
        let lines: Vec<_> =
            settings.iter().map(|(name, value)| format!("{name}={value}")).collect();
        fs::write(&file, lines.join("\n")).expect("the properties are written");
        let mut command = kafka_script();
        command.args(["tool", "org.apache.kafka.tools.TopicCommand", "--list", "--command-config"]);
        command.arg(file).args(["--bootstrap-server", &format!("localhost:{port}")]);
        let topics =
            run(command.env("KAFKA_OPTS", java_option), LIMIT).expect("the client logs in");
        assert_eq!(topics.contains(&topic), sees, "{name}: {topics}");
    }
    cluster.assert_same_bytes(&topic);
}

#[test]
fn a_cluster_and_the_java_client_use_kerberos() {
    let kdc = Kdc::start(&[SERVICE, "alice", "bob"]);
    let jaas = kdc.path("server.jaas");
    fs::write(&jaas, format!("KafkaServer {{ {} }};", kdc.jaas(SERVICE))).unwrap();
    let options = format!("{} -Djava.security.auth.login.config={jaas}", kdc.java_option());
    let settings = with(Vec::new(), &[("sasl.kerberos.service.name", "kafka")]);
    let environment = [("KAFKA_OPTS", &*options), ("KRB5RCACHEDIR", &kdc.path(""))];
    let (mut cluster, port) = cluster("GSSAPI", settings, &environment);
    exercise(&mut cluster, port, &kdc.java_option(), |name| kerberos_client(&kdc.jaas(name)));
}

#[test]
fn a_cluster_and_the_java_client_use_oauth() {
    let oidc = Oidc::start();
    let mut settings = ["SECURE", "CONTROLLER"].map(|name| oidc.listener_settings(name)).concat();
    settings.sort();
    settings.dedup();
    let (mut cluster, port) = cluster("OAUTHBEARER", settings, &[("KELDA_LOG", "trace")]);
    exercise(&mut cluster, port, &oidc.java_option(), |name| oidc.client_settings(name));
    for node in &cluster.nodes {
        let log = node.log();
        assert!(log.contains("TRACE"));
        // The secret, the start of the Authorization header's value, and the start of every token.
        for secret in ["kafka-secret", "a2Fma2E6", "eyJhbGci", "ureq"] {
            assert!(!log.contains(secret), "the log contains {secret}");
        }
    }
}

/// Runs a client against a server, and returns the server's error message.
fn exchange(
    mut client: impl FnMut(&[u8]) -> Option<Vec<u8>>,
    mut server: impl FnMut(Vec<u8>) -> Result<Vec<u8>, String>,
) -> Result<(), String> {
    let mut reply = Vec::new();
    while let Some(message) = client(&reply) {
        reply = server(message)?;
    }
    Ok(())
}

fn remote(port: u16, mechanism: Mechanism) -> impl FnMut(Vec<u8>) -> Result<Vec<u8>, String> {
    let mut connection = Client::connect(&format!("127.0.0.1:{port}")).expect("a connection");
    let handshake = SaslHandshakeRequest::default().with_mechanism(text(mechanism.name()));
    assert_eq!(connection.call(1, &handshake).error_code, 0);
    move |message| {
        let request = SaslAuthenticateRequest::default().with_auth_bytes(Bytes::from(message));
        let response = connection.call(2, &request);
        match response.error_code {
            0 => Ok(response.auth_bytes.to_vec()),
            _ => Err(response.error_message.unwrap_or_default().to_string()),
        }
    }
}

fn local(
    server: &ServerConfig,
    mechanism: Mechanism,
) -> impl FnMut(Vec<u8>) -> Result<Vec<u8>, String> {
    let mut session = server.start(mechanism).expect("an enabled mechanism");
    move |message| match session.step(&message, &(), now_ms()).map_err(|error| error.message)? {
        ServerStep::Challenge(reply) | ServerStep::Done { response: reply, .. } => Ok(reply),
    }
}

fn stepping(mut session: ClientSession) -> impl FnMut(&[u8]) -> Option<Vec<u8>> {
    move |challenge| session.step(challenge).expect("a valid challenge")
}

#[test]
fn apache_kafka_accepts_the_same_logins_and_gives_the_same_errors() {
    with_kdc(&[SERVICE, "other/localhost", "alice"], |kdc| {
        let oidc = Oidc::start();
        let scram = "org.apache.kafka.common.security.scram.ScramLoginModule required;";
        let protocols = "PLAINTEXT:PLAINTEXT,SECURE:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT";
        let settings = with(
            oidc.listener_settings("SECURE"),
            &[
                ("listener.security.protocol.map", protocols),
                ("sasl.enabled.mechanisms", "PLAIN,SCRAM-SHA-512,OAUTHBEARER,GSSAPI"),
                ("sasl.kerberos.service.name", "kafka"),
                ("listener.name.secure.gssapi.sasl.jaas.config", &kdc.jaas(SERVICE)),
                ("listener.name.secure.plain.sasl.jaas.config", &format!("{PLAIN} user_a=b;")),
                ("listener.name.secure.scram-sha-512.sasl.jaas.config", scram),
            ],
        );
        let (mut kafka, port) =
            (Broker::configured(Kind::Kafka, &borrowed(&settings)), free_port_pair());
        listeners(&kafka, port).iter().for_each(|(name, value)| kafka.set(name, value));
        kafka.set_variable("KAFKA_OPTS", &format!("{} {}", kdc.java_option(), oidc.java_option()));
        kafka.start_again();
        let kelda = ServerConfig::new("SECURE", &lookup(&settings), None).unwrap();

        let password =
            |mechanism, password| ClientConfig::with_password(mechanism, "a", password).unwrap();
        let alice = kerberos_client(&kdc.jaas("alice"));
        for (config, succeeds) in [
            (client(&alice), true),
            (client(&with(alice, &[("sasl.kerberos.service.name", "other")])), false),
            (client(&oidc.client_settings("alice")), true),
            (client(&oidc.client_settings("billing")), false),
            (password(Mechanism::Plain, "b"), true),
            (password(Mechanism::Plain, "wrong"), false),
            (password(Mechanism::ScramSha512, "b"), false),
        ] {
            let session = || stepping(config.start("localhost"));
            let expected = exchange(session(), remote(port, config.mechanism()));
            assert_eq!(expected.is_ok(), succeeds, "{config:?}: {expected:?}");
            assert_eq!(exchange(session(), local(&kelda, config.mechanism())), expected);
        }
        for (mechanism, message) in [
            (Mechanism::Plain, "a"),
            (Mechanism::Plain, "\0a\0b\0\0"),
            (Mechanism::Plain, "\0\0b"),
            (Mechanism::Plain, "\0a\0"),
            (Mechanism::Plain, "c\0a\0b"),
            (Mechanism::ScramSha512, "y,,n=a,r=b"),
            (Mechanism::OAuthBearer, "n,,\x01key=value\x01\x01"),
            (Mechanism::OAuthBearer, "n,,\x01auth=Bearer a.b.c\x01\x01"),
            (Mechanism::Gssapi, "text"),
        ] {
            let expected = remote(port, mechanism)(message.into());
            assert_eq!(local(&kelda, mechanism)(message.into()), expected, "{message:?}");
        }
    });
}
