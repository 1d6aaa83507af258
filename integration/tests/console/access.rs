//! Who may use the console, and from where.

use std::io::{Read, Write};

use anyhow::Result;
use integration::harness::{eventually, http};
use kelda_client::Security;

use super::node::{Node, Pki, alter, assert_fails, password};
use super::{contains_all, log_in, page};
use crate::tools::input::run;

#[test]
fn without_authentication_only_a_local_browser_is_served() -> Result<()> {
    let mut node = Node::new(1, &Pki::new()?, &["PLAINTEXT", "CONTROLLER"])?;
    node.set(&[("kelda.console.hosts", "kafka.example")]);
    node.start()?;
    let admin = node.address("admin");
    let status = |what: &str, header: (&str, &str)| -> Result<u16> {
        Ok(http::send(&admin, what, &[header], "")?.status)
    };
    let proxied = ("X-Forwarded-For", "192.0.2.1");
    for (what, header, expected) in [
        ("GET /console", ("Host", "localhost:1"), 200),
        ("GET /console", ("Host", "other.example"), 421),
        ("GET /console", ("Host", "kafka.example"), 403),
        ("GET /console", proxied, 403),
        ("GET /console", ("Origin", "http://other.example"), 403),
        ("DELETE /console/topics/t", ("Origin", &format!("http://{admin}")), 405),
        ("GET /metrics", ("Host", "other.example"), 421),
        ("GET /", ("Accept", "text/html"), 303),
        ("GET /", ("Accept", "*/*"), 200),
    ] {
        assert_eq!(status(what, header)?, expected, "{what} {header:?}");
    }
    contains_all(&http::get(&admin, "/console")?.head, &["default-src 'none'", "nosniff"])?;

    // Looking for a topic or a group creates neither it nor the offsets topic.
    for path in ["/topics/new", "/topics/new/records", "/groups/detail?id=g", "/brokers/7", "/x"] {
        page(&admin, "", path, 404)?;
    }
    for (path, text) in [
        ("/topics?internal=1&page=99", "No topics"),
        ("/groups", "No groups"),
        ("/transactions", "No open transactions"),
        ("/reassignments", "No reassignment"),
        ("/acls", "No authorizer"),
    ] {
        contains_all(&page(&admin, "", path, 200)?, &[text])?;
    }

    for (access, expected) in [("open", 200), ("off", 404)] {
        node.stop()?;
        node.set(&[("kelda.console.access", access)]);
        node.start()?;
        assert_eq!(status("GET /console", proxied)?, expected, "{access}");
    }
    Ok(())
}

#[test]
fn a_scram_user_logs_in_and_out() -> Result<()> {
    let mut node = Node::new(1, &Pki::new()?, &["PLAINTEXT", "SASL_PLAINTEXT", "CONTROLLER"])?;
    node.set(&[("sasl.enabled.mechanisms", "SCRAM-SHA-256,SCRAM-SHA-512")]);
    let credential = format!("SCRAM-SHA-512=[name=carol,password={}]", password("carol"));
    node.format(&["--add-scram", &credential])?;
    node.start()?;
    let admin = node.address("admin");
    contains_all(&page(&admin, "", "/topics", 403)?, &["Log in"])?;
    assert_fails(log_in(&admin, "carol", "wrong"), "Wrong user name or password");
    node.await_audit(&[("listener", "KELDA_ADMIN"), ("outcome", "failure"), ("user", "carol")])?;

    let cookie = log_in(&admin, "carol", &password("carol"))?;
    contains_all(&page(&admin, &cookie, "/topics", 200)?, &["User:carol"])?;
    for (origin, status) in [("http://other.example", 200), (&*format!("http://{admin}"), 403)] {
        http::send(&admin, "POST /console/logout", &[("Origin", origin), ("Cookie", &cookie)], "")?;
        page(&admin, &cookie, "/topics", status)?;
    }
    Ok(())
}

#[test]
fn a_session_ends_with_its_users_password() -> Result<()> {
    let listeners = ["PLAINTEXT", "SASL_PLAINTEXT", "CONTROLLER", "SASL_SSL"];
    let pki = Pki::new()?;
    let mut node = Node::new(1, &pki, &listeners)?;
    node.set(&[("listener.name.sasl_plaintext.sasl.enabled.mechanisms", "SCRAM-SHA-512")]);
    node.set(&[
        ("sasl.enabled.mechanisms", "PLAIN,SCRAM-SHA-512"),
        ("kelda.console.actions", "on"),
    ]);
    node.start()?;
    let (admin, address) = (node.address("admin"), node.address("PLAINTEXT"));
    let kelda =
        |words: &str, input: &str| run(&format!("kelda {words} -b {address}"), input.as_bytes());
    let session = |user: &str, password: &str| {
        kelda(&format!("user create {user}"), password)?;
        eventually(|| log_in(&admin, user, password))
    };
    let ends = |cookie: &str| {
        eventually(|| contains_all(&page(&admin, cookie, "/topics", 403)?, &["Log in"]))
    };
    let alice = log_in(&admin, "alice", &password("alice"))?;
    let (carol, dave) = (session("carol", "first")?, session("dave", "first")?);
    page(&admin, &carol, "/topics", 200)?;

    // The session is not used between the deletion and the new account, which has the same password.
    kelda("user delete carol", "")?;
    let again = session("carol", "first")?;
    ends(&carol)?;
    let headers = [("Origin", &*format!("http://{admin}")), ("Cookie", &carol)];
    let response = http::send(&admin, "POST /console/actions/topic/create", &headers, "name=late")?;
    assert_eq!(
        (response.status, kelda("topic list", "")?.windows(4).any(|it| it == b"late")),
        (403, false)
    );
    page(&admin, &again, "/topics", 200)?;
    kelda("user delete carol", "")?;
    ends(&again)?;

    for cookie in [&alice, &dave] {
        page(&admin, cookie, "/topics", 200)?;
    }
    // Only the removed listener has the users of PLAIN.
    let change = [("listeners", &*node.list(&listeners[..3]))];
    alter(&mut node.connect("PLAINTEXT", &Security::default())?, &change)?;
    ends(&alice)
}

#[test]
fn a_client_certificate_is_a_principal_and_the_admin_login_is_not() -> Result<()> {
    let pki = Pki::new()?;
    let mut node = Node::new(1, &pki, &["SSL", "CONTROLLER"])?;
    node.set(&[
        ("inter.broker.listener.name", "SSL"),
        ("ssl.client.auth", "required"),
        ("kelda.admin.security.protocol", "SSL"),
        ("listener.name.kelda_admin.ssl.client.auth", "requested"),
        ("kelda.admin.username", "ops"),
        ("kelda.admin.password", "secret"),
    ]);
    node.start()?;
    let get = |properties: &[(&str, &str)], login: &str| -> Result<String> {
        let mut stream = node.raw("admin", &pki.client("SSL", properties)?)?.0;
        let head = "Host: localhost\r\nConnection: close\r\nAuthorization: Basic";
        write!(stream, "GET /console/topics HTTP/1.1\r\n{head} {login}\r\n\r\n")?;
        stream.flush()?;
        let mut response = String::new();
        stream.read_to_string(&mut response)?;
        Ok(response)
    };
    // "ops:secret".
    let (login, store) = ("b3BzOnNlY3JldA==", pki.issue("dave", "CN=dave")?);
    let certificate = [("ssl.keystore.location", &*store)];
    contains_all(&get(&certificate, login)?, &["200 OK", "User:CN=dave"])?;
    contains_all(&get(&certificate, "none")?, &["200 OK", "User:CN=dave"])?;
    contains_all(&get(&[], login)?, &["403 Forbidden", "A client certificate is required"])
}
