//! TLS and the login of the admin HTTP listener.

use std::fs;
use std::io::{Read, Write};
use std::process::Command;

use anyhow::{Result, ensure};
use integration::harness::{build_kelda, eventually, http, run};
use kelda_client::Security;

use super::node::{LIMIT, Node, Pki, assert_fails, create};

#[test]
fn metrics_need_tls_and_a_login_and_probes_need_only_tls() -> Result<()> {
    let pki = Pki::new()?;
    let mut node = Node::new(1, &pki, &["PLAINTEXT", "CONTROLLER"])?;
    node.set(&[
        ("kelda.admin.security.protocol", "SSL"),
        ("kelda.admin.username", "ops"),
        ("kelda.admin.password", "secret"),
    ]);
    node.start()?;
    let status = |path: &str, credentials: &str| -> Result<String> {
        let mut stream = node.raw("admin", &pki.client("SSL", &[])?)?.0;
        write!(stream, "GET {path} HTTP/1.1\r\nHost: h\r\nAuthorization: {credentials}\r\n\r\n")?;
        stream.flush()?;
        let mut start = [0; 12];
        stream.read_exact(&mut start)?;
        Ok(String::from_utf8_lossy(&start[9..]).into_owned())
    };
    // "ops:secret" and "ops:secreu".
    let (right, wrong) = ("Basic b3BzOnNlY3JldA==", "Basic b3BzOnNlY3JldQ==");
    for (path, credentials, expected) in [
        ("/metrics", right, "200"),
        ("/metrics", wrong, "401"),
        ("/metrics", "Bearer b3BzOnNlY3JldA==", "401"),
        ("/groups/g/timeline", "", "401"),
        ("/livez/../metrics", "", "401"),
        ("/livez", "", "200"),
        ("/readyz", "", "200"),
    ] {
        assert_eq!(status(path, credentials)?, expected, "{path} {credentials}");
    }
    assert!(http::get(&node.address("admin"), "/livez").is_err());
    node.await_audit(&[("listener", "KELDA_ADMIN"), ("outcome", "failure")])
}

/// Runs `kelda health` with only these variables.
fn health(variables: &[(&str, &str)]) -> Result<String> {
    let mut command = Command::new(build_kelda());
    run(command.arg("health").env_clear().envs(variables.iter().copied()), LIMIT)
}

#[test]
fn health_checks_name_topics_and_paths_only_after_a_login() -> Result<()> {
    let mut node = Node::new(1, &Pki::new()?, &["PLAINTEXT", "CONTROLLER"])?;
    let lost = node.file("lost-disk");
    let directories = format!("{},{}", node.file("data").display(), lost.display());
    let login = [("kelda.admin.username", "ops"), ("kelda.admin.password", "secret")];
    node.set(&login);
    node.set(&[("log.dirs", &directories)]);
    node.start()?;
    let mut client = node.connect("PLAINTEXT", &Security::default())?;
    (0..4).try_for_each(|index| create(&mut client, &format!("payroll-{index}"), &[1]))?;
    node.stop()?;
    fs::remove_dir_all(&lost)?;
    fs::write(&lost, "")?;
    node.start()?;

    let admin = node.address("admin");
    let with_password = |password| {
        let listener = ("KELDA_ADMIN_LISTENER", &*admin);
        health(&[listener, ("KELDA_ADMIN_USERNAME", "ops"), ("KELDA_ADMIN_PASSWORD", password)])
    };
    eventually(|| {
        let details = with_password("secret")?;
        ensure!(details.contains("lost-disk"), "{details}");
        Ok(())
    })?;
    let is_summary = |text: &str| {
        text.starts_with("degraded\n")
            && text.contains("a log directory is offline")
            && !text.contains("payroll")
            && !text.contains('/')
    };
    for (path, status) in [("/readyz/news", 200), ("/readyz", 200), ("/healthz", 503)] {
        let response = http::get(&admin, path)?;
        assert!(response.status == status && is_summary(&response.body), "{}", response.body);
    }
    assert!(is_summary(&with_password("guess")?));
    node.await_audit(&[("listener", "KELDA_ADMIN"), ("outcome", "failure")])
}

#[test]
fn the_health_command_takes_tls_from_the_environment_of_the_node() -> Result<()> {
    let (pki, other) = (Pki::new()?, Pki::new()?);
    let (own, renewed) = (pki.path("own"), pki.issue("renewed", "CN=node")?);
    fs::write(&own, pki.authority.issue("CN=node", &["kafka.example"])?.keystore_pem())?;
    let mut node = Node::new(1, &pki, &["PLAINTEXT", "CONTROLLER"])?;
    node.set(&[
        ("kelda.admin.security.protocol", "SSL"),
        ("ssl.keystore.location", &own),
        ("listener.name.kelda_admin.ssl.client.auth", "required"),
    ]);
    node.start()?;
    let listener = node.address("admin").replace("127.0.0.1", "0.0.0.0");
    let check = |keystore: &str, truststore: &str| {
        health(&[
            ("KELDA_ADMIN_LISTENER", &listener),
            ("KELDA_ADMIN_SECURITY_PROTOCOL", "SSL"),
            ("KAFKA_LISTENER_NAME_KELDA__ADMIN_SSL_CLIENT_AUTH", "required"),
            ("KAFKA_SSL_KEYSTORE_LOCATION", keystore),
            ("KAFKA_SSL_TRUSTSTORE_LOCATION", truststore),
        ])
    };
    assert_eq!(eventually(|| check(&own, ""))?, "ready\n");
    assert_eq!(check(&renewed, &pki.path("ca"))?, "ready\n");
    assert_fails(check(&other.issue("foreign", "CN=node")?, &other.path("ca")), "TLS failed");
    Ok(())
}
