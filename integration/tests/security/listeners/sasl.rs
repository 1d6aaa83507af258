//! SASL on broker and controller listeners: the order of requests, failures and sessions.

use std::fs;
use std::io::{ErrorKind, Read, Write};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use integration::harness::{eventually, http};
use integration::wire::requests::{metadata_request, produce_request, text};
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::*;
use kelda_client::Security;

use super::node::{CANARY, Node, PLAIN_JAAS, Pki, Raw, assert_fails, batch, create, password};

const SCRAM_JAAS: &str = "org.apache.kafka.common.security.scram.ScramLoginModule required;";

fn handshake(mechanism: &str) -> SaslHandshakeRequest {
    SaslHandshakeRequest::default().with_mechanism(text(mechanism))
}

fn token(user: &str, password: &str) -> SaslAuthenticateRequest {
    SaslAuthenticateRequest::default().with_auth_bytes(format!("\0{user}\0{password}").into())
}

fn log_in(raw: &mut Raw, user: &str) -> Result<SaslAuthenticateResponse> {
    let code = raw.call(1, &handshake("PLAIN"))?.error_code;
    ensure!(code == 0, "SaslHandshake returned {code}");
    raw.call(2, &token(user, &password(user)))
}

/// A request that both kinds of listener serve.
fn is_served(raw: &mut Raw) -> bool {
    raw.call(1, &DescribeClusterRequest::default()).is_ok()
}

/// A node with SASL_SSL on a broker listener and on its controller listener.
fn start(pki: &Pki, settings: &[(&str, &str)]) -> Result<Node> {
    let mut node = Node::new(1, pki, &["SASL_SSL", "SECURE"])?;
    let voters = format!("1@{}", node.address("SECURE"));
    node.set(&[("controller.listener.names", "SECURE"), ("controller.quorum.voters", &voters)]);
    node.set(settings);
    node.start().map(|()| node)
}

#[test]
fn only_a_complete_login_gets_a_request_served() -> Result<()> {
    let pki = Pki::new()?;
    let node = start(
        &pki,
        &[
            ("connection.failed.authentication.delay.ms", "200"),
            ("sasl.server.max.receive.size", "1000"),
        ],
    )?;
    for listener in ["SASL_SSL", "SECURE"] {
        let open = || node.raw(listener, &pki.client("SSL", &[])?);
        assert!(!is_served(&mut open()?));

        let mut raw = open()?;
        assert!(
            raw.call(0, &ApiVersionsRequest::default())?.api_keys.iter().any(|it| it.api_key == 36)
        );
        raw.call(1, &handshake("PLAIN"))?;
        assert!(!is_served(&mut raw));

        let mut raw = open()?;
        let response = raw.call(1, &handshake("SCRAM-SHA-256"))?;
        assert_eq!((response.error_code, response.mechanisms), (33, vec![text("PLAIN")]));
        assert!(raw.is_closed());

        let mut raw = open()?;
        raw.call(1, &handshake("PLAIN"))?;
        let sent = Instant::now();
        let response = raw.call(2, &token("alice", "wrong"))?;
        assert!(sent.elapsed() >= Duration::from_millis(200));
        let message = "Authentication failed: Invalid username or password";
        assert_eq!((response.error_code, response.error_message), (58, Some(text(message))));
        assert!(raw.is_closed());

        let mut raw = open()?;
        raw.0.write_all(&1_001_u32.to_be_bytes())?;
        raw.0.flush()?;
        assert!(raw.is_closed());

        let mut raw = open()?;
        let response = log_in(&mut raw, "alice")?;
        assert_eq!((response.error_code, response.session_lifetime_ms), (0, 0));
        assert!(is_served(&mut raw));
        assert_eq!(raw.call(1, &handshake("PLAIN"))?.error_code, 34);

        let mut old = open()?;
        assert_eq!(old.call(0, &handshake("PLAIN"))?.error_code, 0);
        old.write(&token("bob", &password("bob")).auth_bytes)?;
        assert!(old.read()?.is_empty() && is_served(&mut old));

        let counters = [
            "successful_authentication_total",
            "successful_authentication_no_reauth_total",
            "failed_authentication_total",
        ];
        let counters: Vec<_> =
            counters.iter().map(|it| node.counter(it, listener)).collect::<Result<_>>()?;
        assert_eq!(counters, [2.0, 1.0, 5.0]);
        node.await_audit(&[("listener", listener), ("outcome", "failure"), ("user", "alice")])?;
        node.await_audit(&[
            ("listener", listener),
            ("principal", "User:bob"),
            ("mechanism", "PLAIN"),
        ])?;
    }
    node.await_log("set the client's sasl.mechanism to one of [PLAIN]")
}

#[test]
fn a_silent_client_is_closed_and_an_authenticated_one_is_not() -> Result<()> {
    let pki = Pki::new()?;
    let node = start(
        &pki,
        &[("kelda.authentication.timeout.ms", "1500"), ("connections.max.reauth.ms", "600000")],
    )?;
    let tls = pki.client("SSL", &[])?;
    let mut slow = eventually(|| {
        let mut raw = node.raw("SASL_SSL", &tls)?;
        log_in(&mut raw, "alice")?;
        raw.call(1, &handshake("PLAIN")).map(|_| raw)
    })?;
    let (mut silent, mut known) = (Vec::new(), Vec::new());
    for listener in ["SASL_SSL", "SECURE"] {
        known.push(eventually(|| {
            let mut raw = node.raw(listener, &tls)?;
            log_in(&mut raw, "alice").map(|_| raw)
        })?);
        silent.push(eventually(|| node.raw(listener, &tls))?);
        silent.push(node.raw(listener, &Security::default())?);
    }
    // A client without TLS reads an alert before the end of the stream.
    assert!(silent.iter_mut().all(|raw| {
        raw.0.read_to_end(&mut Vec::new()).err().is_none_or(|it| it.kind() != ErrorKind::WouldBlock)
    }));
    assert!(slow.call(2, &token("alice", &password("alice"))).is_err());
    assert!(known.iter_mut().all(is_served));
    node.await_log("kelda.authentication.timeout.ms")
}

#[test]
fn unauthenticated_connections_and_their_large_frames_are_limited() -> Result<()> {
    let pki = Pki::new()?;
    let node = start(
        &pki,
        &[
            ("kelda.authentication.pending.max", "40"),
            ("kelda.authentication.timeout.ms", "600000"),
        ],
    )?;
    for listener in ["SASL_SSL", "SECURE"] {
        let open = || node.raw(listener, &pki.client("SSL", &[])?);
        let mut known = open()?;
        log_in(&mut known, "alice")?;
        let mut waiting = (0..40).map(|_| open()).collect::<Result<Vec<_>>>()?;
        assert_eq!(log_in(&mut open()?, "bob")?.error_code, 0);
        assert!(waiting.remove(0).is_closed() && is_served(&mut known));
        let long = text(&"a".repeat(20_000));
        let large = ApiVersionsRequest::default().with_client_software_name(long.clone());
        let large = large.with_client_software_version(long);
        let served = waiting.iter_mut().filter_map(|raw| raw.call(3, &large).ok()).count();
        assert_eq!(served, 32);
    }
    Ok(())
}

#[test]
fn reauthentication_keeps_the_principal_and_the_order_of_responses() -> Result<()> {
    let pki = Pki::new()?;
    let node = start(&pki, &[("connections.max.reauth.ms", "600000")])?;
    create(&mut node.connect("SASL_SSL", &pki.user("SASL_SSL", "PLAIN", "alice")?)?, "t", &[1])?;
    let mut raw = node.raw("SASL_SSL", &pki.client("SSL", &[])?)?;
    assert_eq!(log_in(&mut raw, "alice")?.session_lifetime_ms, 600_000);
    let produce = produce_request("t", 0, -1, batch("x"));
    (0..20).try_for_each(|_| raw.send(9, &produce))?;
    raw.send(1, &handshake("PLAIN"))?;
    raw.send(2, &token("alice", &password("alice")))?;
    raw.send(9, &produce)?;
    for offset in 0..=20 {
        if offset == 20 {
            assert_eq!(raw.receive::<SaslHandshakeRequest>(1)?.error_code, 0);
            assert_eq!(raw.receive::<SaslAuthenticateRequest>(2)?.error_code, 0);
        }
        let response = raw.receive::<ProduceRequest>(9)?;
        assert_eq!(response.responses[0].partition_responses[0].base_offset, offset);
    }
    assert_eq!(node.counter("successful_reauthentication_total", "SASL_SSL")?, 1.0);
    for listener in ["SASL_SSL", "SECURE"] {
        let mut raw = node.raw(listener, &pki.client("SSL", &[])?)?;
        log_in(&mut raw, "alice")?;
        let message = "Cannot change principals during re-authentication from User.alice: User.bob";
        assert_eq!(log_in(&mut raw, "bob")?.error_message, Some(text(message)));
        assert!(raw.is_closed());
        assert_eq!(node.counter("failed_reauthentication_total", listener)?, 1.0);
    }
    Ok(())
}

#[test]
fn an_expired_session_is_closed() -> Result<()> {
    let pki = Pki::new()?;
    let node = start(&pki, &[("connections.max.reauth.ms", "300")])?;
    for listener in ["SASL_SSL", "SECURE"] {
        let mut raw = node.raw(listener, &pki.client("SSL", &[])?)?;
        assert_eq!(log_in(&mut raw, "alice")?.error_code, 0);
        eventually(|| {
            ensure!(!is_served(&mut raw), "still served");
            Ok(())
        })?;
        assert_eq!(node.counter("expired_connections_killed_count", listener)?, 1.0);
    }
    Ok(())
}

#[test]
fn an_expired_session_gets_the_responses_to_all_appended_records() -> Result<()> {
    let pki = Pki::new()?;
    // A TLS client would stop reading once it has failed to send.
    let listener = "SASL_PLAINTEXT";
    let mut node = Node::new(1, &pki, &[listener, "CONTROLLER"])?;
    node.set(&[("connections.max.reauth.ms", "500")]);
    node.start()?;
    create(&mut node.connect(listener, &pki.user(listener, "PLAIN", "alice")?)?, "t", &[1])?;
    let produce = produce_request("t", 0, -1, batch("x"));
    let mut acknowledged = 0;
    for _ in 0..4 {
        let mut raw = node.raw(listener, &Security::default())?;
        log_in(&mut raw, "alice")?;
        // Sending fails once the broker has closed the connection.
        (0..20).for_each(|_| drop(raw.send(9, &produce)));
        while let Ok(response) = raw.receive::<ProduceRequest>(9) {
            assert_eq!(response.responses[0].partition_responses[0].base_offset, acknowledged);
            acknowledged += 1;
            drop(raw.send(9, &produce));
        }
    }
    assert!(acknowledged > 0);
    Ok(())
}

#[test]
fn a_jaas_file_and_container_variables_work_and_no_secret_is_shown() -> Result<()> {
    let pki = Pki::new()?;
    let mut node = Node::new(1, &pki, &["SASL_PLAINTEXT", "SASL_SSL", "CONTROLLER"])?;
    node.set(&[
        ("listener.name.sasl_plaintext.plain.sasl.jaas.config", ""),
        ("listener.name.sasl_ssl.sasl.enabled.mechanisms", "PLAIN,SCRAM-SHA-512"),
        ("delegation.token.secret.key", &password("token")),
    ]);
    fs::write(node.file("jaas.conf"), format!("KafkaServer {{ {PLAIN_JAAS} }};"))?;
    node.format(&[
        "--add-scram",
        &format!("SCRAM-SHA-512=[name=carol,password={}]", password("carol")),
    ])?;
    let options =
        format!("-Xmx1g -Djava.security.auth.login.config={}", node.file("jaas.conf").display());
    let variables = [
        ("KAFKA_OPTS", &*options),
        ("KAFKA_LISTENER_NAME_SASL__SSL_SCRAM___SHA___512_SASL_JAAS_CONFIG", SCRAM_JAAS),
        ("KELDA_LOG", "trace"),
    ];
    node.environment = variables.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
    node.start()?;
    node.connect("SASL_PLAINTEXT", &pki.user("SASL_PLAINTEXT", "PLAIN", "alice")?)?
        .broker_count()?;
    let mut client = node.connect("SASL_SSL", &pki.user("SASL_SSL", "SCRAM-SHA-512", "carol")?)?;
    client.call_up_to(&metadata_request(&["t"], true), 12)?;
    for mechanism in ["PLAIN", "SCRAM-SHA-512"] {
        assert_fails(
            node.connect("SASL_SSL", &pki.user("SASL_SSL", mechanism, "eve")?),
            "Authentication failed",
        );
    }
    // A token where a request is expected, and a token with its fields in the wrong order.
    let mut raw = node.raw("SASL_PLAINTEXT", &Security::default())?;
    raw.write(&token("alice", &password("alice")).auth_bytes)?;
    assert!(raw.is_closed());
    let mut raw = node.raw("SASL_PLAINTEXT", &Security::default())?;
    raw.call(1, &handshake("PLAIN"))?;
    let malformed = SaslAuthenticateRequest::default().with_auth_bytes(password("alice").into());
    let response = format!("{:?}", raw.call(2, &malformed)?);
    let broker =
        DescribeConfigsResource::default().with_resource_type(4).with_resource_name(text("1"));
    let request = DescribeConfigsRequest::default().with_include_synonyms(true);
    let configs = format!(
        "{:?}",
        client.call(&request.with_resources(vec![broker.with_configuration_keys(None)]))?
    );
    assert!(configs.contains("listener.name.sasl_ssl.plain.sasl.jaas.config"));
    let metrics = http::get(&node.address("admin"), "/metrics")?.body;
    node.stop()?;
    let (log, audit) = (node.log(), fs::read_to_string(node.file("audit.log"))?);
    assert!(log.contains("principal=User:carol") && audit.contains("\"user\":\"eve\""));
    let key = fs::read_to_string(pki.path("node1"))?;
    let key = key.lines().skip_while(|line| !line.contains("PRIVATE KEY")).nth(1).expect("a key");
    for text in [log, audit, configs, metrics, response] {
        let leak = text.lines().find(|line| line.contains(CANARY) || line.contains(key));
        assert_eq!(leak, None);
    }
    Ok(())
}
