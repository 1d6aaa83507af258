//! The HTTP ports of a node protect what its Kafka listeners protect, without settings of their own.

use std::fs;
use std::io::{Read, Write};
use std::process::Command;

use anyhow::{Context, Result};
use base64::prelude::{BASE64_STANDARD, Engine};
use integration::harness::{build_kelda, http};
use kelda_client::Security;

use super::node::{CANARY, Node, Pki, create, password};

const AUTHORIZER: [(&str, &str); 2] = [
    ("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer"),
    ("super.users", "User:ANONYMOUS"),
];
/// A proxy on the node's machine says that another machine sent the request without TLS.
const REMOTE: (&str, &str) = ("X-Forwarded-Proto", "http");
const FOREIGN: (&str, &str) = ("Host", "site.example");
/// The node has a free port for each listener name. The registry takes that of an unused one.
const REGISTRY: &str = "MUTUAL";

const HEALTH_CHECKS: [&str; 5] = ["/livez", "/readyz", "/readyz/news", "/healthz", "/can-stop"];
const WITH_NAMES: [(&str, u16); 3] =
    [("/metrics", 200), ("/diagnosis", 200), ("/groups/g/timeline", 404)];

fn status(node: &Node, port: &str, path: &str, headers: &[(&str, &str)]) -> Result<u16> {
    Ok(http::send(&node.address(port), &format!("GET {path}"), headers, "")?.status)
}

/// The status of a request from another machine over TLS.
fn status_over_tls(
    (node, pki): (&Node, &Pki),
    port: &str,
    what: &str,
    (name, value): (&str, &str),
    body: &str,
) -> Result<u16> {
    let mut stream = node.raw(port, &pki.client("SSL", &[])?)?.0;
    let head = format!("Host: 192.0.2.1\r\n{name}: {value}\r\nContent-Length: {}", body.len());
    write!(stream, "{what} HTTP/1.1\r\n{head}\r\n\r\n{body}")?;
    stream.flush()?;
    let mut start = [0; 12];
    stream.read_exact(&mut start)?;
    Ok(std::str::from_utf8(&start[9..])?.parse()?)
}

fn basic(user: &str) -> String {
    format!("Basic {}", BASE64_STANDARD.encode(format!("{user}:{}", password(user))))
}

#[test]
fn where_clients_use_tls_a_password_from_another_machine_needs_it() -> Result<()> {
    let pki = Pki::new()?;
    let mut node = Node::new(1, &pki, &["PLAINTEXT", "SASL_SSL", "CONTROLLER"])?;
    node.set(&[
        ("kelda.schema.registry.listener", &node.address(REGISTRY)),
        ("kelda.admin.username", "ops"),
        ("kelda.admin.password", &password("ops")),
    ]);
    node.start()?;
    for (port, path, user) in [(REGISTRY, "/subjects", "alice"), ("admin", "/metrics", "ops")] {
        let login = ("Authorization", &*basic(user));
        assert_eq!(status(&node, port, path, &[login, REMOTE])?, 403, "{path}");
        assert_eq!(status(&node, port, path, &[REMOTE])?, 403, "{path} asks for a password");
        assert_eq!(status(&node, port, path, &[])?, 401, "{path}");
        assert_eq!(status(&node, port, path, &[login, FOREIGN])?, 200, "{path}");
        assert_eq!(status_over_tls((&node, &pki), port, &format!("GET {path}"), login, "")?, 200);
    }

    let (admin, form) = (node.address("admin"), format!("user=bob&password={}", password("bob")));
    let origin = ("Origin", &*format!("http://{admin}"));
    let refused = http::send(&admin, "POST /console/login", &[origin, REMOTE], &form)?;
    assert!(refused.status == 403 && refused.body.contains("https://"), "{refused:?}");
    let local = http::send(&admin, "POST /console/login", &[origin], &form)?;
    let cookie = local.head.lines().find_map(|it| it.strip_prefix("set-cookie: "));
    let cookie = ("Cookie", cookie.context("no session")?);
    assert_eq!(status(&node, "admin", "/console/topics", &[cookie])?, 200);
    assert_eq!(status(&node, "admin", "/metrics", &[cookie])?, 401);
    let page = http::send(&admin, "GET /console/topics", &[cookie, REMOTE], "")?;
    assert!(page.status == 403 && !page.body.contains("type=\"password\""), "{page:?}");
    let origin = ("Origin", "https://192.0.2.1");
    assert_eq!(status_over_tls((&node, &pki), "admin", "POST /console/login", origin, &form)?, 303);
    node.await_audit(&[("listener", "KELDA_ADMIN"), ("principal", "User:bob"), ("protocol", "SSL")])
}

#[test]
fn under_acls_or_logins_another_machine_gets_health_checks_but_no_names() -> Result<()> {
    let pki = Pki::new()?;
    let mut node = Node::new(1, &pki, &["PLAINTEXT", "CONTROLLER"])?;
    node.set(&AUTHORIZER);
    node.start()?;
    let check = |node: &Node| -> Result<()> {
        for (path, local) in WITH_NAMES {
            assert_eq!(status(node, "admin", path, &[])?, local, "{path}");
            assert_eq!(status(node, "admin", path, &[REMOTE])?, 403, "{path}");
        }
        for path in HEALTH_CHECKS {
            let response =
                http::send(&node.address("admin"), &format!("GET {path}"), &[REMOTE], "")?;
            assert!([200, 409, 503].contains(&response.status), "{path}: {response:?}");
            assert!(!response.body.contains("merger"), "{path}: {response:?}");
        }
        Ok(())
    };
    create(&mut node.connect("PLAINTEXT", &Security::default())?, "merger", &[1])?;
    check(&node)?;
    node.stop()?;
    node.set(&[(AUTHORIZER[0].0, ""), (AUTHORIZER[1].0, "")]);
    node.set(&[("inter.broker.listener.name", "SSL"), ("ssl.client.auth", "required")]);
    node.listen(&["SSL", "CONTROLLER"]);
    node.start()?;
    check(&node)
}

#[test]
fn a_node_that_is_only_a_controller_follows_the_same_rules() -> Result<()> {
    let mut node = Node::new(1, &Pki::new()?, &["CONTROLLER"])?;
    node.set(&AUTHORIZER);
    node.set(&[("process.roles", "controller")]);
    node.start()?;
    for (path, headers, expected) in [
        ("/metrics", &[][..], 200),
        ("/metrics", &[REMOTE], 403),
        ("/metrics", &[FOREIGN], 421),
        ("/livez", &[REMOTE, FOREIGN], 200),
    ] {
        assert_eq!(status(&node, "admin", path, headers)?, expected, "{path} {headers:?}");
    }
    Ok(())
}

#[test]
fn every_route_checks_the_host() -> Result<()> {
    let mut node = Node::new(1, &Pki::new()?, &["PLAINTEXT", "CONTROLLER"])?;
    node.set(&[
        ("kelda.schema.registry.listener", &node.address(REGISTRY)),
        ("kelda.console.hosts", "known.example,kelda.kafka.svc.k8s.example"),
    ]);
    node.start()?;
    let others = ["/", "/console", "/console/console.js", "/unknown"];
    for path in WITH_NAMES.map(|(path, _)| path).into_iter().chain(others) {
        assert_eq!(status(&node, "admin", path, &[FOREIGN])?, 421, "{path}");
    }
    let report = http::send(&node.address("admin"), "GET /readyz?format=json", &[FOREIGN], "")?;
    assert!(report.status == 200 && report.body.contains(r#""node":null"#), "{report:?}");
    for (port, path) in [("admin", "/metrics"), (REGISTRY, "/subjects")] {
        // Without a check of the login, credentials prove nothing.
        assert_eq!(status(&node, port, path, &[FOREIGN, ("Authorization", &basic("a"))])?, 421);
        for host in ["10.0.0.1:1", "[::1]:1", "kelda:1", "known.example", "kelda.kafka", "a.b.svc"]
        {
            assert_eq!(status(&node, port, path, &[("Host", host)])?, 200, "{host}{path}");
        }
    }
    Ok(())
}

#[test]
fn a_login_in_a_url_is_never_shown() -> Result<()> {
    let mut node = Node::new(1, &Pki::new()?, &["PLAINTEXT", "CONTROLLER"])?;
    let address = node.address("SSL");
    let url = format!("https://user:{CANARY}@{address}/keys");
    node.set(&[("sasl.oauthbearer.token.endpoint.url", &url)]);
    node.start()?;
    let file = node.file("server.properties").display().to_string();
    let broker = format!("-b {}", node.address("PLAINTEXT"));
    let mut texts = vec![http::get(&node.address("admin"), "/console/brokers/1?all=1")?.body];
    for (line, expected) in [
        (format!("config list --broker 1 {broker}"), "https://[hidden]@"),
        (format!("topic create t {broker}"), "t"),
        (format!("config set --topic t cleanup.policy={url} {broker}"), "https://[hidden]@"),
        (format!("serve --check {file} --override num.partitions={url}"), "https://[hidden]@"),
        (format!("serve --check --override {url}"), "expected NAME=VALUE"),
        (format!("health --admin http://user:{CANARY}@{address}"), &address),
        (format!("topic list --timeout 1 -b SSL://user:{CANARY}@{address}"), "kelda: "),
    ] {
        let output = Command::new(build_kelda()).args(line.split(' ')).output()?;
        let text = String::from_utf8([output.stdout, output.stderr].concat())?;
        assert!(text.contains(expected), "{line}: {text}");
        texts.push(text);
    }
    node.stop()?;
    for text in texts.into_iter().chain([node.log(), fs::read_to_string(node.file("audit.log"))?]) {
        assert!(!text.contains(CANARY), "{text}");
    }
    Ok(())
}
