//! `kelda doctor FILE` fails where `kelda serve FILE` refuses to start.

use std::fs::{self, Permissions};
use std::net::TcpListener;
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::PathBuf;

use anyhow::{Result, ensure};
use integration::harness::{Broker, Cluster, Kind, eventually, free_port_pair, skip};
use kelda_tls::ca::Authority;

use super::doctor::finding;
use super::{Run, kelda};

const NOBODY: u32 = 65_534;

fn beside(node: &Broker, name: &str) -> PathBuf {
    node.data().with_file_name(name)
}

/// An unstarted node with a second listener, whose certificate is valid for `days`.
fn secured(days: u32) -> Result<Broker> {
    let node = Broker::configured(Kind::Kelda, &[]);
    let (ca, [keys, trust]) =
        (Authority::new("ca")?, ["key.pem", "ca.pem"].map(|it| beside(&node, it)));
    fs::write(&keys, ca.issue_for_days("CN=node", &["127.0.0.1"], days)?.keystore_pem())?;
    fs::write(&trust, ca.certificate_pem())?;
    let clients = format!("PLAINTEXT://{},SECURE://127.0.0.1:{}", node.address(), free_port_pair());
    for (name, value) in [
        ("listeners", &*format!("{clients},CONTROLLER://{}", node.controller())),
        ("advertised.listeners", &clients),
        ("listener.security.protocol.map", "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,SECURE:SSL"),
        ("ssl.keystore.type", "PEM"),
        ("ssl.keystore.location", &keys.to_string_lossy()),
        ("ssl.truststore.type", "PEM"),
        ("ssl.truststore.location", &trust.to_string_lossy()),
        ("ssl.client.auth", "required"),
    ] {
        node.set(name, value);
    }
    Ok(node)
}

fn doctor(node: &Broker, more: &str) -> Result<Run> {
    kelda(&format!("doctor --json {}{more}", node.settings().display()))
}

#[test]
fn doctor_prints_the_error_with_which_a_node_exits() -> Result<()> {
    let mut node = secured(365)?;
    node.start_again();
    assert_eq!(doctor(&node, "")?.code, 0);
    node.stop();
    let passed = doctor(&node, "")?;
    assert!(passed.code == 0 && !passed.out.contains("expires"), "{passed:?}");

    let taken = TcpListener::bind("127.0.0.1:0")?;
    let path = |name| beside(&node, name).display().to_string();
    let sasl =
        "listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,SECURE:SASL_SSL";
    let cases = [
        ("security", format!("ssl.keystore.location={}", path("missing.pem"))),
        ("security", format!("ssl.keystore.location={}", path("ca.pem"))),
        ("security", format!("ssl.truststore.location={}", path("missing.pem"))),
        ("security", "ssl.principal.mapping.rules=RULE:^CN=(.*/$1/".to_owned()),
        ("security", format!("{sasl}\nsasl.enabled.mechanisms=PLAIN\nssl.client.auth=none")),
        ("logs", format!("kelda.audit.log.file={}", path("missing/audit.log"))),
        ("logs", format!("kelda.audit.log.file={}", path("missing/"))),
        ("listeners", format!("kelda.admin.listener={}", taken.local_addr()?)),
        ("data", format!("node.id=2\ncontroller.quorum.voters=2@{}", node.controller())),
        ("data", "kelda.cluster.id=MkU3OEVBNTcwNTJENDM2Qg".to_owned()),
        ("data", format!("metadata.log.dir={}", path("elsewhere"))),
    ];
    let valid = fs::read(node.settings())?;
    for (check, lines) in cases {
        fs::write(node.settings(), &valid)?;
        lines
            .lines()
            .filter_map(|it| it.split_once('='))
            .for_each(|(name, value)| node.set(name, value));
        let run = doctor(&node, "")?;
        let found = finding(&run, check, "")?;
        assert!(run.code == 6 && found["level"] == "fail", "{lines}: {run:?}");
        node.clear_log();
        node.spawn();
        let text = found["text"].as_str().unwrap_or_default();
        assert!(!node.wait().success() && node.has_logged(text), "{text}: {}", node.log());
    }
    Ok(())
}

#[test]
fn a_certificate_that_expires_soon_is_a_warning_until_it_is_renewed() -> Result<()> {
    let mut node = secured(3)?;
    let run = doctor(&node, "")?;
    let found = finding(&run, "security", "in the keystore expires on")?;
    assert!(run.code == 0 && found["level"] == "warn", "{run:?}");
    assert!(found["fix"].to_string().contains("--renew"), "{found}");

    node.start_again();
    let cluster = format!("doctor --json --wait 60 -b {}", node.address());
    assert_eq!(finding(&kelda(&cluster)?, "brokers", "expires on")?["fix"], found["fix"]);
    node.stop();
    let renewed = Authority::new("ca")?.issue("CN=node", &["127.0.0.1"])?;
    fs::write(beside(&node, "key.pem"), renewed.keystore_pem())?;
    node.start_again();
    assert!(!kelda(&cluster)?.out.contains("expires"));
    Ok(())
}

#[test]
fn root_checks_files_as_the_owner_of_the_data() -> Result<()> {
    let node = secured(365)?;
    if !rustix::process::geteuid().is_root()
        || chown(node.data(), Some(NOBODY), Some(NOBODY)).is_err()
    {
        skip("needs root");
        return Ok(());
    }
    let keys = beside(&node, "key.pem");
    fs::set_permissions(beside(&node, "."), Permissions::from_mode(0o755))?;
    fs::set_permissions(&keys, Permissions::from_mode(0o600))?;
    let run = doctor(&node, "")?;
    finding(&run, "user", &format!("checked as user {NOBODY}"))?;
    assert!(run.code == 6 && finding(&run, "security", "denied")?["level"] == "fail", "{run:?}");
    assert_eq!(doctor(&node, " --user 0")?.code, 0);
    chown(&keys, Some(NOBODY), None)?;
    assert_eq!(doctor(&node, "")?.code, 0);
    assert_eq!(doctor(&node, " --user no-such-user")?.code, 3);
    Ok(())
}

#[test]
fn an_expired_certificate_replaces_no_valid_one_and_the_failed_reload_is_reported() -> Result<()> {
    let mut node = secured(365)?;
    node.set("kelda.ssl.reload.interval.ms", "10");
    node.start_again();
    let expired = Authority::new("ca")?.issue_valid("CN=node", &["127.0.0.1"], 1_000, 2_000)?;
    fs::write(beside(&node, "new.pem"), expired.keystore_pem())?;
    fs::rename(beside(&node, "new.pem"), beside(&node, "key.pem"))?;
    let cluster = format!("doctor --json --wait 60 -b {}", node.address());
    eventually(|| finding(&kelda(&cluster)?, "brokers", "failed to reload"))?;
    node.await_logged("in the new key store has expired");
    Ok(())
}

#[test]
fn a_broker_that_the_acls_deny_does_not_blame_the_quorum() -> Result<()> {
    let authorizer = "org.apache.kafka.metadata.authorizer.StandardAuthorizer";
    let mut cluster = Cluster::unstarted(1, &[]);
    let voters = format!("1@{}", cluster.node(1).controller());
    cluster.node(1).set("controller.quorum.voters", &voters);
    cluster.start_all();
    let mut broker = cluster.twin("2", &[("controller.quorum.voters", &voters)]);
    broker.wait_until_served();
    broker.stop();
    cluster.node(1).stop();
    cluster.node(1).set("authorizer.class.name", authorizer);
    cluster.node(1).spawn();
    let admin = format!("127.0.0.1:{}", free_port_pair());
    broker.set("kelda.admin.listener", &admin);
    broker.spawn();
    eventually(|| {
        let health = kelda(&format!("health --admin {admin}"))?;
        let is_right = health.error.contains("super.users") && !health.error.contains("majority");
        ensure!(is_right, "{health:?}");
        Ok(())
    })
}

#[test]
fn doctor_warns_if_the_own_certificate_maps_to_no_super_user() -> Result<()> {
    let node = secured(365)?;
    let voters = format!("1@{},2@127.0.0.1:{}", node.controller(), free_port_pair());
    for (name, value) in [
        ("controller.quorum.voters", &*voters),
        ("listener.security.protocol.map", "PLAINTEXT:PLAINTEXT,CONTROLLER:SSL,SECURE:SSL"),
        ("inter.broker.listener.name", "SECURE"),
        ("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer"),
        ("super.users", "User:node"),
    ] {
        node.set(name, value);
    }
    for (rules, expected) in [
        ("RULE:^CN=(other)$/$1/", "listener SECURE rejects this node's own certificate"),
        ("DEFAULT", "which is not in super.users: the quorum cannot elect"),
    ] {
        node.set("ssl.principal.mapping.rules", rules);
        let run = doctor(&node, "")?;
        let found = finding(&run, "security", expected)?;
        assert!(found["level"] == "warn", "{run:?}");
        assert!(found["fix"].to_string().contains("ssl.principal.mapping.rules"), "{found}");
    }
    node.set("ssl.principal.mapping.rules", "RULE:^CN=(.*)$/$1/");
    let run = doctor(&node, "")?;
    assert!(!run.out.contains("own certificate"), "{run:?}");
    Ok(())
}
