//! The schema pages and decoded records, with the built-in registry and with an external one.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::process::Command;
use std::sync::mpsc;

use anyhow::{Result, ensure};
use integration::harness::registry::Http;
use integration::harness::{build_kelda, eventually, free_port_pair, retry_write, run};
use integration::wire::router::Router;
use serde_json::{Value, json};

use super::browser::{Browser, MARKUP};
use super::node::{LIMIT, Node, Pki, assert_fails, password};
use super::{contains_all, encode, fill, log_in, offsets, page};

const URL: &str = "kelda.console.schema.registry.url";

fn start_secured(settings: &[(&str, &str)]) -> Result<Node> {
    let mut node = Node::new(1, &Pki::new()?, &["PLAINTEXT", "SASL_PLAINTEXT", "CONTROLLER"])?;
    node.set(&[
        ("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer"),
        ("super.users", "User:node;User:ANONYMOUS"),
    ]);
    node.set(settings);
    node.start().map(|()| node)
}

fn acl(node: &Node, words: &str) -> Result<()> {
    let mut command = Command::new(build_kelda());
    command.arg("acl").args(words.split(' ')).args(["-b", &node.address("PLAINTEXT")]);
    run(&command, LIMIT).map(drop)
}

fn prefixed(id: i32, payload: &[u8]) -> Vec<u8> {
    [&[0], &id.to_be_bytes()[..], payload].concat()
}

/// Starts a node with the schemas 1 to 8, and returns it with the address of its registry.
fn start_registry() -> Result<(Node, String)> {
    let address = format!("127.0.0.1:{}", free_port_pair());
    let node = start_secured(&[("kelda.schema.registry.listener", &address)])?;
    let mut http = Http::new(&address).with_login("node", &password("node"));
    let record = |name: &str, fields: Value| {
        json!({"type": "record", "name": name, "fields": fields}).to_string()
    };
    let order = |fields: Value| {
        let reference = json!({"name": "Customer", "subject": "customer", "version": 1});
        json!({"schema": record("Order", fields), "references": [reference]})
    };
    let field = |name: &str, kind: &str| json!({"name": name, "type": kind});
    let note = json!({"name": "note", "type": ["null", "string"], "default": null, "doc": MARKUP});
    let unit = json!({"name": "unit", "type": "string", "default": "EUR"});
    let proto = r#"syntax = "proto3"; message Refund { int64 total = 1; string reason = 2; }"#;
    let schemas = [
        ("customer", json!({"schema": record("Customer", json!([field("id", "int")]))})),
        ("orders-value", order(json!([field("customer", "Customer"), field("total", "int")]))),
        (
            "orders-value",
            order(json!([field("customer", "Customer"), field("total", "long"), note, unit])),
        ),
        ("orders-key", json!({"schema": "\"string\""})),
        ("refund", json!({"schemaType": "PROTOBUF", "schema": proto})),
        (&encode(MARKUP), json!({"schemaType": "JSON", "schema": r#"{"type":"object"}"#})),
        ("payroll-value", json!({"schema": record("Pay", json!([field("salary", "int")]))})),
        ("retired", json!({"schema": "\"long\""})),
    ];
    for ((subject, schema), id) in schemas.iter().zip(1..) {
        assert_eq!(retry_write(|| http.register(subject, schema))?, id);
    }
    http.register(":.eu:orders-value", &json!({"schema": record("European", json!([]))}))?;
    http.ok("DELETE", "/subjects/retired", &Value::Null)?;
    http.ok("PUT", "/config/refund", &json!({"compatibility": "FULL_TRANSITIVE"}))?;
    http.ok("PUT", "/mode/refund", &json!({"mode": "READONLY"}))?;
    Ok((node, address))
}

fn fill_orders(node: &Node) -> Result<()> {
    // Avro doubles an integer, and writes seven bits in each byte.
    let length = [0x80 | u8::try_from(MARKUP.len() * 2 % 128)?, u8::try_from(MARKUP.len() / 64)?];
    let values = [
        prefixed(2, &[84, 20]),
        prefixed(3, &[&[14, 60, 2], &length[..], MARKUP.as_bytes(), b"\x06EUR"].concat()),
        prefixed(5, b"\0\x08\x19\x12\x04late\x48\x01"),
        prefixed(6, br#"{"customer":{"id":42},"total":5}"#),
        prefixed(7, &[2]),
        prefixed(2, &[0xff]),
        prefixed(999, &[1]),
        prefixed(6, json!({"padding": "x".repeat(30_000), "total": 99}).to_string().as_bytes()),
    ];
    fill(node, "orders", values.map(|value| (prefixed(4, b"\x04eu"), Some(value))))
}

#[test]
fn schemas_and_decoded_records_are_shown_as_text() -> Result<()> {
    let (mut node, address) = start_registry()?;
    fill_orders(&node)?;
    let router = Router::new(vec![node.address("PLAINTEXT")]);
    for (group, offset) in [("billing", 1), (MARKUP, 5)] {
        retry_write(|| router.commit(group, "orders", offset))?;
    }
    let (browser, url) = (Browser::start()?, format!("http://{}/console", node.address("admin")));
    node.await_log(&url)?;
    let check = |name: &str, parts: &[&str]| {
        browser.check(name, parts).and_then(|text| browser.check_narrow(name).map(|()| text))
    };
    let follow = |link: &str, name: &str, parts: &[&str]| {
        browser.click(link).and_then(|()| check(name, parts))
    };
    let enter = || {
        browser.open(&format!("{url}/schemas"))?;
        browser.fill("user", "node")?;
        browser.fill("password", &password("node"))?;
        browser.click("Log in")
    };
    enter()?;
    check("subjects", &["7 subjects", MARKUP, "Avro", "Protobuf", "JSON Schema"])?;
    follow("onerror", "subject-markup", &[MARKUP, "Compatibility"])?;
    browser.open(&format!("{url}/topics/orders"))?;
    check("topic", &["Value schema", "Key schema", "billing\tEmpty\tclassic\t1\t7", MARKUP])?;
    follow("Avro v2", "subject", &["BACKWARD", "READWRITE", "Version 2 Latest", "Version 1"])?;
    follow("Compare with 1", "difference", &["Version 1 to 2", "removed", MARKUP])?;
    for (class, part) in [("bad", "\"int\""), ("good", "\"long\"")] {
        let line =
            browser.evaluate(&format!("document.querySelector('.listing .{class}').innerText"))?;
        contains_all(line.as_str().unwrap_or_default(), &[part])?;
    }
    browser.click("orders-value")?;
    follow("Version 2", "version", &["References", "Schema 3", MARKUP])?;
    follow("Version 1", "version-referenced", &["Referenced by", "orders-value\tVersion 2"])?;

    browser.open(&format!("{url}/topics/orders/records"))?;
    browser.click("onerror")?;
    browser.click("03 e7")?;
    check("decoded", &[MARKUP, "Avro, decoded with schema 3", "Not decoded with schema 999"])?;
    browser.fill("where", "value.total = 25")?;
    let text = follow("Filter", "decoded-filtered", &["late", "The filter may miss records"])?;
    ensure!(!text.contains(MARKUP), "{text}");
    browser.click("late")?;
    follow("schema 5", "schema", &["Protobuf", "int64 total = 1;", "refund\tVersion 1"])?;
    follow("refund", "subject-configured", &["FULL_TRANSITIVE", "READONLY"])?;

    for (setting, name, text) in [
        (("kelda.schema.registry.listener", ""), "registry-none", "No schema registry"),
        ((URL, &format!("http://{address}")), "registry-down", "registry is unavailable"),
    ] {
        node.stop()?;
        node.set(&[setting]);
        node.start()?;
        enter()?;
        check(name, &[text, URL])?;
    }
    Ok(())
}

#[test]
fn both_kinds_of_registry_decode_records_and_follow_the_acls() -> Result<()> {
    let (built_in, address) = start_registry()?;
    let file = built_in.file("registry.properties").display().to_string();
    fs::write(&file, "basic.auth.user.info=node:outdated")?;
    let external = start_secured(&[
        (URL, &format!("http://{address}")),
        ("kelda.console.schema.registry.config", &file),
    ])?;
    let admin = external.address("admin");
    let body = page(&admin, &log_in(&admin, "node", &password("node"))?, "/schemas", 503)?;
    ensure!(body.contains("rejected the login") && !body.contains("outdated"), "{body}");
    fs::write(&file, format!("basic.auth.user.info=node:{}", password("node")))?;
    for node in [&built_in, &external] {
        fill_orders(node)?;
        a_super_user_sees_everything(node)?;
        alice_sees_only_her_subjects(node)?;
    }

    let mut http = Http::new(&address).with_login("node", &password("node"));
    for number in 0..52 {
        http.register(&format!("many{number:02}"), &json!({"schema": "\"int\""}))?;
    }
    let body =
        page(&admin, &log_in(&admin, "node", &password("node"))?, "/schemas?q=ANY&page=2", 200)?;
    ensure!(!body.contains("many49"), "{body}");
    contains_all(&body, &["52 subjects", "many50", "many51"])
}

fn a_super_user_sees_everything(node: &Node) -> Result<()> {
    let admin = node.address("admin");
    let cookie = log_in(&admin, "node", &password("node"))?;
    for (query, expected) in [
        ("where=value.customer.id=42", &[0, 3][..]),
        ("where=value.total%3E20+and+key=eu", &[1, 2, 7]),
        ("where=value.note+contains+onerror", &[1]),
        ("where=key!=eu", &[]),
        ("where=value.unit=EUR", &[0, 1]),
        ("q=salary", &[4]),
    ] {
        assert_eq!(offsets(&admin, &cookie, "orders", query)?, expected, "{query}");
    }
    for (filter, text) in [
        ("value.total%3Emany", "is a number"),
        ("key.id=1", "has the field"),
        ("value.reason=late", "This lacks field 9 of Refund, which the schema does not declare"),
    ] {
        let path = format!("/topics/orders/records?from=oldest&where={filter}");
        contains_all(&page(&admin, &cookie, &path, 200)?, &[text])?;
    }
    let record = |offset: i64| -> Result<Value> {
        let path = format!("/topics/orders/records?format=json&from=offset&at={offset}");
        Ok(serde_json::from_str::<Value>(&page(&admin, &cookie, &path, 200)?)?["records"][0].take())
    };
    let json = r#"{"customer":{"id":42},"total":10}"#;
    assert_eq!(record(0)?["value"], json!({"size": 7, "hex": "00000000025414"}));
    assert_eq!(
        record(0)?["decoded"]["value"],
        json!({"schema_id": 2, "format": "AVRO", "json": json})
    );
    contains_all(&record(5)?["decoded"]["value"]["error"].to_string(), &["does not match"])?;
    assert_eq!(record(7)?["decoded"]["value"]["json"]["size"], 30_025);
    for (path, status, text) in [
        ("?q=retired", 200, "Nothing matches"),
        ("?q=retired&deleted=1", 200, ">Deleted<"),
        ("?q=7", 200, "/console/schemas/ids/7"),
        ("/version?subject=retired&version=1", 200, ">Deleted<"),
        ("/ids/7", 200, "salary"),
        ("/ids/1?subject=:.eu:orders-value", 200, "European"),
        ("/ids/1?subject=:.eu:orders-value", 200, ">:.eu:orders-value<"),
        ("/diff?subject=refund&from=1", 200, "No differences"),
        ("/diff?subject=refund&from=1&to=9", 404, "Not found"),
        ("/subject?subject=..", 404, "Not found"),
        ("/subject", 400, "Invalid request"),
        ("/version?subject=refund&version=x", 400, "Invalid request"),
        ("/ids/999", 404, "Not found"),
        ("/ids/99999999999", 400, "Invalid request"),
    ] {
        contains_all(&page(&admin, &cookie, &format!("/schemas{path}"), status)?, &[text])?;
    }
    Ok(())
}

/// The super user's pages have just loaded every schema.
fn alice_sees_only_her_subjects(node: &Node) -> Result<()> {
    acl(node, "allow alice -o read --topic orders --topic customer")?;
    let admin = node.address("admin");
    let cookie = log_in(&admin, "alice", &password("alice"))?;
    let get = |path: &str, status| eventually(|| page(&admin, &cookie, path, status));
    for (path, shown) in [
        ("/topics/orders/records", "Avro, decoded with"),
        ("/topics/orders/records?format=json", "customer"),
        ("/schemas?deleted=1", "orders-value"),
        ("/schemas/subject?subject=orders-value", "BACKWARD"),
        ("/schemas/ids/3", "orders-value"),
    ] {
        let body = get(path, 200)?;
        ensure!(
            body.contains(shown) && !body.contains("salary") && !body.contains("payroll"),
            "{path}: {body}"
        );
    }
    assert!(offsets(&admin, &cookie, "orders", "where=value.salary=1")?.is_empty());
    for path in ["subject", "version", "diff", "ids/7"] {
        get(&format!("/schemas/{path}?subject=payroll-value"), 403)?;
    }
    get("/schemas/subject?subject=absent", 403)?;
    get("/schemas/ids/7?subject=orders-value", 403)?;
    acl(node, "deny alice -o all --topic orders")?;
    acl(node, "allow alice -o describe --topic *")?;
    get("/schemas/ids/7", 200)?;
    get("/schemas/version?subject=:.:orders-value", 403)?;
    get("/schemas/ids/3", 403).map(drop)
}

#[test]
fn a_page_sends_few_requests_for_many_ids_and_outlasts_a_silent_registry() -> Result<()> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let mut node = Node::new(1, &Pki::new()?, &["PLAINTEXT", "CONTROLLER"])?;
    node.set(&[(URL, &format!("http://{}", listener.local_addr()?))]);
    node.start()?;
    // This registry has schema 1, and never responds for the ids from 9000 on.
    let (sender, requests) = mpsc::channel();
    std::thread::spawn(move || -> Result<()> {
        loop {
            let (mut stream, _) = listener.accept()?;
            let lines = BufReader::new(&stream).lines().map_while(Result::ok);
            let head: String = lines.take_while(|line| !line.is_empty()).collect();
            sender.send(stream.try_clone()?)?;
            let (status, body) = match head.split(['/', '?', ' ']).find_map(|it| it.parse().ok()) {
                Some(1) => (200, json!({"schema": "\"int\""}).to_string()),
                Some(9_000..) => continue,
                _ => (404, json!({"error_code": 40403, "message": "Unknown id"}).to_string()),
            };
            let head = format!("Connection: close\r\nContent-Length: {}", body.len());
            stream.write_all(format!("HTTP/1.1 {status} \r\n{head}\r\n\r\n{body}").as_bytes())?;
        }
    });
    let admin = node.address("admin");
    let value = |id| (id == 3_000).then(|| prefixed(1, &[84]));
    fill(&node, "binary", (2..=3_000).map(|id| (prefixed(id, &[]), value(id))))?;
    let body = page(&admin, "", "/topics/binary/records?from=oldest&where=key=1", 200)?;
    contains_all(&body, &["The filter may miss records", "Unknown id"])?;
    // Each id is requested with the topic's subject, and then without it.
    assert!(requests.try_iter().count() <= 2 * 50);
    assert_eq!(offsets(&admin, "", "binary", "q=42")?, [2_998]);

    requests.try_iter().for_each(drop);
    fill(&node, "silent", (9_000..9_100).map(|id| (Vec::new(), Some(prefixed(id, &[])))))?;
    let body = page(&admin, "", "/topics/silent/records?from=oldest", 200)?;
    assert_eq!(requests.try_iter().count(), 1);
    contains_all(&body, &["Some records are not decoded", "00 00 00 23 28"])
}

#[test]
fn a_password_in_the_url_is_refused_and_not_logged() -> Result<()> {
    let mut node = Node::new(1, &Pki::new()?, &["PLAINTEXT", "CONTROLLER"])?;
    node.set(&[(URL, "http://user:confidential@127.0.0.1:1")]);
    assert_fails(node.start(), "remove the login from the URL");
    ensure!(!node.log().contains("confidential"), "{}", node.log());
    Ok(())
}

#[test]
fn an_alias_in_an_external_registry_needs_the_permission_of_its_target() -> Result<()> {
    let registry = integration::harness::registry::Registry::start(1, &[])?;
    let schema = json!({"type": "record", "name": "HiddenSalary", "fields": []}).to_string();
    let mut http = registry.http(1);
    retry_write(|| http.register("payroll-value", &json!({"schema": schema})))?;
    http.ok("PUT", "/config/shop-value", &json!({"alias": "payroll-value"}))?;
    let node = start_secured(&[(URL, &registry.url(1))])?;
    let (admin, path) = (&node.address("admin"), "/schemas/version?subject=shop-value");
    acl(&node, "allow alice -o read --topic shop")?;
    let cookie = log_in(admin, "alice", &password("alice"))?;
    ensure!(!page(admin, &cookie, path, 403)?.contains("HiddenSalary"));
    acl(&node, "allow alice -o read --topic payroll")?;
    eventually(|| contains_all(&page(admin, &cookie, path, 200)?, &["HiddenSalary"]))
}
