//! TLS listeners: data, client certificates, reloads and dynamic configs.

use std::fs;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use integration::harness::eventually;
use integration::wire::requests::{fetch_request, metadata_request};
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::{ApiVersionsRequest, DescribeConfigsRequest, FetchRequest};
use kelda_client::Security;

use super::node::{Node, PLAIN_JAAS, Pki, alter, assert_fails, consume, create, produce, values};

fn key_serial(node: &Node) -> Result<Vec<String>> {
    let scrape = node.scrape()?;
    let series =
        scrape.of("kelda_tls_certificate_expiry_timestamp_seconds").map(|(series, _)| series);
    Ok(series.filter(|it| it.contains("keystore")).map(str::to_owned).collect())
}

#[test]
fn large_and_pipelined_frames_arrive_whole_with_both_versions() -> Result<()> {
    let pki = Pki::new()?;
    let mut node = Node::new(1, &pki, &["SSL", "CONTROLLER"])?;
    node.set(&[("socket.send.buffer.bytes", "16384")]);
    node.start()?;
    for version in ["TLSv1.2", "TLSv1.3"] {
        let security = pki.client("SSL", &[("ssl.enabled.protocols", version)])?;
        let mut client = node.connect("SSL", &security)?;
        create(&mut client, version, &[1])?;
        let sizes = [1, 100, 16_300, 16_384, 131_000, 900_000, 7];
        let pattern =
            |size: usize| (0..size).map(|at| char::from(b'a' + (at % 23) as u8)).collect();
        let sent: Vec<String> = sizes.into_iter().map(pattern).collect();
        sent.iter().try_for_each(|value| produce(&mut client, version, value))?;
        assert!(consume(&mut client, version)? == sent);
        // More responses than the socket and the connection's queue hold.
        let mut raw = node.raw("SSL", &security)?;
        let mut fetch = fetch_request(version, 0, 0);
        fetch.topics[0].partitions[0].partition_max_bytes = 2 << 20;
        (0..8).try_for_each(|_| raw.send(12, &fetch))?;
        for _ in 0..8 {
            let response = raw.receive::<FetchRequest>(12)?;
            let records = response.responses[0].partitions[0].records.as_deref();
            assert!(values(records.unwrap_or_default()) == sent);
        }
    }
    Ok(())
}

#[test]
fn an_idle_connection_holds_less_than_64_kb() -> Result<()> {
    const CONNECTIONS: usize = 400;
    let pki = Pki::new()?;
    let mut node = Node::new(1, &pki, &["SSL", "CONTROLLER"])?;
    node.set(&[("kelda.cores", "1")]);
    node.start()?;
    let (security, value) = (pki.client("SSL", &[])?, "x".repeat(100_000));
    let mut client = node.connect("SSL", &security)?;
    create(&mut client, "t", &[1])?;
    produce(&mut client, "t", &value)?;
    // A large request that writes nothing, and a large response.
    let names: Vec<_> = (0..3).map(|at| format!("{at}{}", "x".repeat(30_000))).collect();
    let large = metadata_request(&names.iter().map(String::as_str).collect::<Vec<_>>(), false);
    let used = || {
        let mut raw = node.raw("SSL", &security)?;
        raw.call(9, &large)?;
        raw.call(12, &fetch_request("t", 0, 0)).map(|_| raw)
    };
    let _warm = (0..50).map(|_| used()).collect::<Result<Vec<_>>>()?;
    let before = node.resident_bytes()?;
    let _idle = (0..CONNECTIONS).map(|_| used()).collect::<Result<Vec<_>>>()?;
    let each = node.resident_bytes()?.saturating_sub(before) / CONNECTIONS;
    println!("{each} bytes for each idle connection");
    assert!(each < 64_000);
    Ok(())
}

#[test]
fn a_client_certificate_names_the_principal_and_failures_name_their_cause() -> Result<()> {
    let (pki, stranger) = (Pki::new()?, Pki::new()?);
    let mut node = Node::new(1, &pki, &["SSL", "CONTROLLER"])?;
    node.set(&[
        ("ssl.client.auth", "required"),
        ("ssl.principal.mapping.rules", "RULE:^CN=(.*?),OU=staff$/$1/U"),
    ]);
    node.start()?;
    let with = |store: String| {
        node.connect("SSL", &pki.client("SSL", &[("ssl.keystore.location", &store)])?)
    };
    with(pki.issue("alice", "CN=alice,OU=staff")?)?.broker_count()?;
    node.await_audit(&[("outcome", "success"), ("principal", "User:ALICE"), ("listener", "SSL")])?;
    assert!(with(pki.issue("eve", "CN=eve,OU=guests")?).is_err());
    node.await_log("ssl.principal.mapping.rules")?;
    assert!(with(stranger.issue("alice", "CN=alice,OU=staff")?).is_err());
    assert!(node.connect("SSL", &pki.client("SSL", &[])?).is_err());
    let mut plaintext = node.raw("SSL", &Security::default())?;
    assert!(plaintext.call(0, &metadata_request(&[], false)).is_err());
    node.await_log("security.protocol")?;
    assert!(node.counter("failed_authentication_total", "SSL")? >= 4.0);
    assert_eq!(node.counter("successful_authentication_total", "SSL")?, 1.0);
    Ok(())
}

#[test]
fn changed_files_are_reloaded_and_connections_stay_open() -> Result<()> {
    let pki = Pki::new()?;
    let mut node = Node::new(1, &pki, &["SSL", "CONTROLLER"])?;
    node.set(&[("kelda.ssl.reload.interval.ms", "20")]);
    node.start()?;
    let security = pki.client("SSL", &[])?;
    let (mut old, before) = (node.raw("SSL", &security)?, key_serial(&node)?);
    assert!(!before.is_empty());
    fs::write(pki.path("node1"), "half a file")?;
    node.await_log("keeping the previous security configuration")?;
    node.connect("SSL", &security)?.broker_count()?;
    assert_eq!(node.scrape()?.value("kelda_security_reload_failed"), Some(1.0));
    let next = Pki::new()?;
    fs::copy(next.issue("node", "CN=node")?, pki.path("node1"))?;
    eventually(|| node.connect("SSL", &next.client("SSL", &[])?))?;
    assert!(node.connect("SSL", &security).is_err(), "the old certificate is gone");
    assert_ne!(key_serial(&node)?, before);
    assert_eq!(old.call(0, &ApiVersionsRequest::default())?.error_code, 0);
    Ok(())
}

#[test]
fn sighup_reloads_the_stores_and_applies_their_settings() -> Result<()> {
    let pki = Pki::new()?;
    let mut node = Node::new(1, &pki, &["PLAINTEXT", "SSL", "CONTROLLER"])?;
    node.set(&[("kelda.ssl.reload.interval.ms", "0")]);
    node.start()?;
    let security = pki.client("SSL", &[])?;
    let (mut old, first) = (node.connect("SSL", &security)?, key_serial(&node)?);
    pki.issue("node1", "CN=node")?;
    node.reload()?;
    node.await_log("INFO reloaded\n")?;
    let second = key_serial(&node)?;
    assert_ne!(second, first);

    node.set(&[("ssl.keystore.location", &pki.issue("renamed", "CN=other")?)]);
    node.reload()?;
    node.await_log("keeping the previous ssl.keystore.location")?;
    assert_eq!(key_serial(&node)?, second);

    let next = Pki::new()?;
    let path = next.issue("node", "CN=node")?;
    node.set(&[("ssl.keystore.location", &path), ("ssl.client.auth", "required")]);
    node.reload()?;
    node.await_log("need a restart: ssl.client.auth\n")?;
    // A dynamic config must not bring the store of the start back.
    alter(&mut old, &[("listener.name.ssl.ssl.truststore.location", &next.path("ca"))])?;
    node.connect("SSL", &next.client("SSL", &[])?)?.broker_count()?;
    let resource = DescribeConfigsResource::default()
        .with_resource_type(4)
        .with_resource_name("1".into())
        .with_configuration_keys(Some(vec!["ssl.keystore.location".into()]));
    let request = DescribeConfigsRequest::default().with_resources(vec![resource]);
    let described = node.raw("SSL", &next.client("SSL", &[])?)?.call(4, &request)?;
    assert_eq!(described.results[0].configs[0].value.as_deref(), Some(&*path));
    Ok(())
}

#[test]
fn files_are_checked_at_the_configured_interval() -> Result<()> {
    let pki = Pki::new()?;
    let mut node = Node::new(1, &pki, &["SSL", "CONTROLLER"])?;
    node.set(&[("kelda.ssl.reload.interval.ms", "20")]);
    node.start()?;
    let start = Instant::now();
    for _ in 0..8 {
        let before = key_serial(&node)?;
        pki.issue("node1", "CN=node")?;
        eventually(|| key_serial(&node).ok().filter(|it| *it != before).context("no reload"))?;
    }
    // The default interval would take at least 70 s.
    assert!(start.elapsed() < Duration::from_secs(70));
    Ok(())
}

#[test]
fn dynamic_key_stores_are_validated_before_they_are_stored() -> Result<()> {
    const LOCATION: &str = "listener.name.ssl.ssl.keystore.location";
    let pki = Pki::new()?;
    let mut node = Node::new(1, &pki, &["SSL", "CONTROLLER"])?;
    node.start()?;
    let security = pki.client("SSL", &[])?;
    let (mut client, before) = (node.connect("SSL", &security)?, key_serial(&node)?);
    let (good, renamed) = (pki.issue("good", "CN=node")?, pki.issue("renamed", "CN=other")?);
    for (name, value, part) in [
        ("ssl.keystore.location", &*good, "only per-listener using the listener prefix"),
        (LOCATION, &pki.path("missing"), "missing.pem"),
        (LOCATION, &renamed, "CN=other"),
        ("listener.name.ssl.ssl.client.auth", "required", "for existing listener SSL"),
    ] {
        assert_fails(alter(&mut client, &[(name, value)]), part);
    }
    assert_eq!(key_serial(&node)?, before);
    alter(&mut client, &[(LOCATION, &good)])?;
    let after =
        eventually(|| key_serial(&node).ok().filter(|it| *it != before).context("no reload"))?;
    node.stop()?;
    node.start()?;
    assert_eq!(key_serial(&node)?, after);
    // The node does not fall back to the static key store.
    node.stop()?;
    fs::remove_file(good)?;
    assert_fails(node.start(), "invalid security configuration");
    Ok(())
}

#[test]
fn setting_a_store_to_its_own_path_validates_and_reloads_the_file() -> Result<()> {
    let pki = Pki::new()?;
    let mut node = Node::new(1, &pki, &["PLAINTEXT", "SSL", "CONTROLLER"])?;
    node.set(&[("kelda.ssl.reload.interval.ms", "0"), ("ssl.client.auth", "required")]);
    node.start()?;
    let mut client = node.connect("PLAINTEXT", &Security::default())?;
    let keystore = [("listener.name.ssl.ssl.keystore.location", &*pki.path("node1"))];
    for _ in 0..3 {
        let before = key_serial(&node)?;
        pki.issue("node1", "CN=node")?;
        alter(&mut client, &keystore)?;
        eventually(|| key_serial(&node).ok().filter(|it| *it != before).context("no reload"))?;
    }
    let truststore = [("listener.name.ssl.ssl.truststore.location", &*pki.path("trusted"))];
    for _ in 0..2 {
        let next = Pki::new()?;
        fs::copy(next.path("ca"), pki.path("trusted"))?;
        alter(&mut client, &truststore)?;
        let user = pki.client("SSL", &[("ssl.keystore.location", &next.issue("a", "CN=a")?)])?;
        eventually(|| node.connect("SSL", &user))?;
    }
    fs::write(pki.path("node1"), "half a file")?;
    assert_fails(alter(&mut client, &keystore), "the format is not PEM");
    Ok(())
}

#[test]
fn only_the_stores_of_a_running_listener_change() -> Result<()> {
    let pki = Pki::new()?;
    let mut node = Node::new(1, &pki, &["PLAINTEXT", "SSL", "SASL_PLAINTEXT", "CONTROLLER"])?;
    node.set(&[
        ("ssl.client.auth", "required"),
        ("ssl.allow.dn.changes", "true"),
        ("ssl.allow.san.changes", "true"),
    ]);
    node.start()?;
    let before = key_serial(&node)?;
    // A controller listener stores a change without asking the broker.
    let jaas = PLAIN_JAAS.replace("alice", "eve");
    alter(
        &mut node.connect("CONTROLLER", &Security::default())?,
        &[
            ("ssl.client.auth", "none"),
            ("listener.name.sasl_plaintext.plain.sasl.jaas.config", &jaas),
            ("listeners", &node.list(&["SSL"])),
            ("listener.name.ssl.ssl.keystore.location", &pki.issue("other", "CN=other")?),
        ],
    )?;
    eventually(|| key_serial(&node).ok().filter(|it| *it != before).context("no reload"))?;
    node.await_log("dynamic config listeners")?;
    assert!(node.connect("SSL", &pki.client("SSL", &[])?).is_err());
    let log_in = |user| node.connect("SASL_PLAINTEXT", &pki.user("SASL_PLAINTEXT", "PLAIN", user)?);
    assert!(log_in("eve").is_err() && log_in("alice").is_ok());
    Ok(())
}

#[test]
fn listeners_are_added_and_removed_at_run_time() -> Result<()> {
    let pki = Pki::new()?;
    let mut node = Node::new(1, &pki, &["SSL", "SASL_PLAINTEXT", "CONTROLLER"])?;
    node.set(&[("advertised.listeners", &node.list(&["SSL", "SASL_PLAINTEXT"]))]);
    node.start()?;
    let mut client = node.connect("SSL", &pki.client("SSL", &[])?)?;
    let mut old = node.raw("SASL_PLAINTEXT", &Security::default())?;
    old.call(0, &ApiVersionsRequest::default())?;
    let without_ssl = node.list(&["SASL_SSL", "CONTROLLER"]);
    assert_fails(alter(&mut client, &[("listeners", &without_ssl)]), "cannot be removed");
    let listeners = node.list(&["SSL", "SASL_SSL", "CONTROLLER"]);
    let occupant = std::net::TcpListener::bind(node.address("SASL_SSL"))?;
    assert_fails(alter(&mut client, &[("listeners", &listeners)]), "in use");
    drop(occupant);
    alter(&mut client, &[("listeners", &listeners)])?;
    assert!(old.is_closed());
    for restart in [true, false] {
        assert!(node.raw("SASL_PLAINTEXT", &Security::default()).is_err());
        let mut added =
            eventually(|| node.connect("SASL_SSL", &pki.user("SASL_SSL", "PLAIN", "alice")?))?;
        eventually(|| {
            let brokers = added.call_up_to(&metadata_request(&[], false), 12)?.brokers;
            let addresses: Vec<_> =
                brokers.iter().map(|it| format!("{}:{}", it.host, it.port)).collect();
            ensure!(addresses == [node.address("SASL_SSL")], "{addresses:?}");
            Ok(())
        })?;
        create(&mut added, &format!("t{restart}"), &[1])?;
        produce(&mut added, &format!("t{restart}"), "x")?;
        if restart {
            node.stop()?;
            node.start()?;
        }
    }
    Ok(())
}

#[test]
fn a_setting_that_cannot_be_honoured_stops_the_start() -> Result<()> {
    let pki = Pki::new()?;
    for (name, value, part) in [
        ("ssl.keystore.location", "/no/such.jks", "listener SASL_SSL: ssl.keystore.location"),
        ("ssl.keystore.location", "", "listener SASL_SSL: ssl.keystore"),
        ("listener.name.sasl_ssl.plain.sasl.jaas.config", "", "sasl.jaas.config"),
        ("listener.name.sasl_ssl.plain.sasl.server.callback.handler.class", "a.Ldap", "callback"),
        ("principal.builder.class", "a.Builder", "principal.builder.class"),
        ("kelda.audit.log.file", "/no/such/audit.log", "kelda.audit.log.file"),
    ] {
        let mut node = Node::new(1, &pki, &["SASL_SSL", "CONTROLLER"])?;
        node.set(&[(name, value)]);
        assert_fails(node.start(), part);
    }
    Ok(())
}
