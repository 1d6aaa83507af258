//! Schemas from a registry outside the source cluster: another Kelda's, or a mock that fails.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::Result;
use integration::harness::registry::{Http, PASSWORD, Registry};
use integration::harness::{eventually, free_port_pair, retry_write, wait_for};
use integration::wire::create_named;
use protocol_compat::threads;
use serde_json::{Value, json};
use tempfile::TempDir;

use super::clients::{append_to, numbered};
use super::drills::start;
use super::life::write;
use super::{LIMIT, Site, kelda, succeed, text};

const PROMOTE: &str = "mirror promote old --quiet 0.1s";
const SECRET: &str = "hunter2";

/// A broker with a registry, a client of that, and its address.
fn with_registry() -> (Site, Http, String) {
    let address = format!("127.0.0.1:{}", free_port_pair());
    let site = Site::start(&[("kelda.schema.registry.listener", &address)]);
    (site, Http::new(&address), address)
}

fn add_topics(source: &Site) {
    for topic in ["orders", "payments"] {
        create_named(&mut source.client(), topic, 1, &[]);
        write(source, topic, &["first"]);
    }
}

fn source() -> Site {
    let source = Site::start(&[]);
    add_topics(&source);
    source
}

/// An Avro record with this many optional fields.
fn record(name: &str, fields: usize) -> Value {
    let fields =
        (0..fields).map(|it| json!({"name": format!("f{it}"), "type": "int", "default": 0}));
    let schema = json!({"type": "record", "name": name, "fields": Vec::from_iter(fields)});
    json!({"schema": schema.to_string()})
}

fn register(registry: &mut Http, subject: &str, schema: &Value) -> Result<i32> {
    retry_write(|| registry.register(subject, schema))
}

fn change(registry: &mut Http, line: &str, body: &Value) -> Result<()> {
    let (method, path) = line.split_once(' ').expect("a method and a path");
    retry_write(|| registry.ok(method, path, body)).map(drop)
}

/// Every version, without the time of its record.
fn versions(registry: &mut Http) -> Result<Vec<Value>> {
    let all = eventually(|| registry.get("/schemas?deleted=true&subjectPrefix=:*:"))?;
    let mut all: Vec<Value> = serde_json::from_value(all)?;
    all.iter_mut().filter_map(Value::as_object_mut).for_each(|it| drop(it.remove("ts")));
    Ok(all)
}

/// Neither all topics nor one can be promoted, and the other commands name the same reason.
#[track_caller]
fn assert_refused(mirror: &Site, reason: &str) {
    let some = format!("{PROMOTE} --topics orders");
    for (line, code) in [
        ("mirror status old --wait", 6),
        ("mirror verify old", 1),
        (PROMOTE, 1),
        (&some, 1),
        ("mirror failover old", 0),
    ] {
        let said = mirror.fail(line, code);
        assert!(said.contains(reason) && !said.contains(SECRET), "{line}: {said}");
    }
    let status = mirror.status();
    let topics = status["topics"].as_array().expect("topics");
    assert!(topics.iter().all(|it| it["phase"] == "mirroring"), "{status}");
    assert!(!format!("{status}{}", mirror.broker.log()).contains(SECRET));
}

#[test]
fn a_registry_is_copied_over_tls_with_its_ids_until_the_promotion() -> Result<()> {
    let (registry, source) = (Registry::start_secured(1, &[])?, source());
    let (mirror, mut ours, _) = with_registry();
    let theirs = &mut registry.http(1).with_login("admin", PASSWORD);
    let proto = |body: &str| format!("syntax = \"proto3\"; {body}");
    let rule = json!({"name": "r", "kind": "CONDITION", "mode": "WRITE", "type": "CEL"});
    for (subject, schema) in [
        ("orders-value", record("Order", 0)),
        ("orders-value", record("Order", 1)),
        ("z", json!({"schemaType": "PROTOBUF", "schema": proto("message Z {}")})),
        (
            "a",
            json!({
                "schemaType": "PROTOBUF",
                "schema": proto("import \"z.proto\"; message A { Z z = 1; }"),
                "references": [{"name": "z.proto", "subject": "z", "version": 1}],
            }),
        ),
        (
            ":.dev:j",
            json!({
                "schemaType": "JSON", "schema": "{}",
                "metadata": {"properties": {"owner": "x"}}, "ruleSet": {"domainRules": [rule]},
            }),
        ),
    ] {
        register(theirs, subject, &schema)?;
    }
    change(theirs, "DELETE /subjects/orders-value/versions/1", &Value::Null)?;
    change(theirs, "PUT /config", &json!({"compatibility": "FULL"}))?;
    change(theirs, "PUT /config/a", &json!({"compatibility": "NONE", "normalize": true}))?;
    let file = format!(
        "schema.registry.url={}\nbasic.auth.credentials.source=USER_INFO\n\
         basic.auth.user.info=admin:{PASSWORD}\nschema.registry.ssl.truststore.type=PEM\n\
         schema.registry.ssl.truststore.location={}\n",
        registry.url(1),
        registry.file("ca.pem")
    );
    mirror.point_at(&source.address(), &file);
    assert!(mirror.run("mirror check old --schemas=false").contains("which only --schemas copies"));
    let said = mirror.run("mirror check old --schemas");
    assert!(!said.contains("schema") && versions(&mut ours)?.is_empty(), "{said}");
    mirror.run("mirror create old --schemas");
    mirror.run("mirror status old --wait");
    assert_eq!(versions(&mut ours)?, versions(theirs)?);
    assert_eq!(versions(&mut ours)?.len(), 5);
    for path in ["/config", "/config/a"] {
        assert_eq!(ours.get(path)?, theirs.get(path)?);
    }

    // The copy goes on without a command, and a client here takes none of the source's ids.
    let own = register(&mut ours, "own", &record("Own", 0))?;
    let next = register(theirs, "payments-value", &record("Payment", 0))?;
    let copied = eventually(|| ours.get(&format!("/schemas/ids/{next}")))?;
    assert!(own > 1_000_000 && copied["schema"].to_string().contains("Payment"), "{own} {copied}");
    mirror.run("mirror verify old");

    register(theirs, "last", &record("Last", 0))?;
    mirror.run(PROMOTE);
    let mut copies = versions(&mut ours)?;
    copies.retain(|it| it["subject"] != "own");
    assert_eq!(copies, versions(theirs)?);
    let said = mirror.fail("mirror return old", 1);
    assert!(said.contains("do not return to the source's registry"), "{said}");
    Ok(())
}

#[test]
fn another_broker_continues_the_copy_and_a_failover_ends_it() -> Result<()> {
    let ((source, mut theirs, address), files) = (with_registry(), TempDir::new()?);
    add_topics(&source);
    let file =
        format!("bootstrap.servers={}\nschema.registry.url=http://{address}", source.address());
    fs::write(files.path().join("old.properties"), file)?;
    let mut mirror = Registry::start(3, &[("kelda.mirror.dir", &files.path().to_string_lossy())])?;
    let (last, mut ours) = (mirror.cluster.nodes[2].address(), mirror.http(3));
    register(&mut theirs, "orders-value", &record("Order", 0))?;
    succeed(&last, "mirror create old --schemas");
    succeed(&last, "mirror status old --wait");
    assert_eq!(versions(&mut ours)?, versions(&mut theirs)?);

    mirror.cluster.nodes[0].kill();
    register(&mut theirs, "orders-value", &record("Order", 1))?;
    change(&mut theirs, "DELETE /subjects/orders-value/versions/1", &Value::Null)?;
    let expected = versions(&mut theirs)?;
    let is_copied = wait_for(LIMIT, || versions(&mut ours).ok().filter(|it| *it == expected));
    assert!(is_copied.is_some(), "{:?}", versions(&mut ours));

    drop(source);
    let is_named = wait_for(LIMIT, || {
        let said = text(&kelda(&last, "mirror failover old"));
        said.contains("Missing: the copy of the schemas is incomplete").then_some(())
    });
    assert!(is_named.is_some(), "{}", text(&kelda(&last, "mirror failover old")));
    succeed(&last, "mirror failover old --apply");
    let said = text(&kelda(&last, "mirror status old"));
    assert!(said.contains("orders") && !said.contains("schemas"), "{said}");
    assert_eq!(versions(&mut ours)?, expected);
    Ok(())
}

#[test]
fn an_id_that_is_taken_here_is_a_loss_until_it_is_freed() -> Result<()> {
    let ((source, mut theirs, address), (mirror, mut ours, _)) = (with_registry(), with_registry());
    add_topics(&source);
    assert_eq!(register(&mut theirs, "orders-value", &record("Order", 0))?, 1);
    assert_eq!(register(&mut ours, "own", &record("Own", 0))?, 1);
    let before = versions(&mut ours)?;
    mirror.point_at(&source.address(), &format!("schema.registry.url=http://{address}"));
    let reason = "version 1 of subject orders-value: its id 1 belongs to another schema here";
    assert!(mirror.run("mirror create old --schemas").contains(reason));
    assert_refused(&mirror, reason);
    assert_eq!(versions(&mut ours)?, before);
    // The registry replaces the source's topic, although that is visible.
    assert_eq!(mirror.status()["topics"].as_array().map(Vec::len), Some(2));
    change(&mut ours, "DELETE /subjects/own", &Value::Null)?;
    change(&mut ours, "DELETE /subjects/own?permanent=true", &Value::Null)?;
    mirror.run(PROMOTE);
    assert_eq!(versions(&mut ours)?, versions(&mut theirs)?);
    Ok(())
}

#[test]
fn nothing_is_promoted_without_a_way_to_the_schemas() {
    let (source, mirror) = (source(), Site::start(&[]));
    mirror.point_at(&source.address(), "");
    let reason = "so --schemas copies nothing";
    assert!(mirror.run("mirror create old --schemas").contains(reason));
    assert_refused(&mirror, reason);
    mirror.point_at(&source.address(), &format!("schema.registry.url={}", Mock::start(one).url));
    mirror.await_status("kelda.schema.registry.listener is not set");
    assert_refused(&mirror, "kelda.schema.registry.listener is not set");
    mirror.run("mirror alter old --schemas=false");
    mirror.run(PROMOTE);
}

#[test]
fn some_topics_are_not_promoted_while_the_topic_of_the_schemas_is_not_copied() -> Result<()> {
    let ((source, mut theirs, _), (mirror, mut ours, _)) = (with_registry(), with_registry());
    add_topics(&source);
    register(&mut theirs, "orders-value", &record("Order", 0))?;
    register(&mut ours, "own", &record("Own", 0))?;
    mirror.point_at(&source.address(), "");
    mirror.run("mirror create old --schemas");
    let some = format!("{PROMOTE} --topics orders");
    let said = mirror.fail(&some, 1);
    assert!(said.contains("topic _schemas exists here"), "{said}");
    mirror.run("mirror resync old --apply");
    register(&mut theirs, "orders-value", &record("Order", 1))?;
    mirror.run(&some);
    assert_eq!(versions(&mut ours)?, versions(&mut theirs)?);
    Ok(())
}

/// A whole HTTP response for a path, or `None` to leave the connection silent.
type Respond = Box<dyn FnMut(&str) -> Option<String> + Send>;

#[derive(Clone)]
struct Mock {
    url: String,
    respond: Arc<Mutex<Respond>>,
    /// The time and the head of each request.
    requests: Arc<Mutex<Vec<(Instant, String)>>>,
    connections: Arc<AtomicUsize>,
}

impl Mock {
    fn start(respond: impl FnMut(&str) -> Option<String> + Send + 'static) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let url = format!("http://{}", listener.local_addr().expect("an address"));
        let mock = Self {
            url,
            respond: Arc::new(Mutex::new(Box::new(respond))),
            requests: Arc::default(),
            connections: Arc::default(),
        };
        let shared = mock.clone();
        let accept = move || {
            for stream in listener.incoming().flatten() {
                let mock = shared.clone();
                mock.connections.fetch_add(1, Ordering::Relaxed);
                threads::spawn("registry", None, move || mock.serve(&stream)).expect("a thread");
            }
        };
        threads::spawn("registry", None, accept).expect("a thread");
        mock
    }

    fn serve(&self, mut stream: &TcpStream) {
        let mut lines = BufReader::new(stream).lines().map_while(Result::ok);
        loop {
            let head = Vec::from_iter(lines.by_ref().take_while(|it| !it.is_empty())).join("\n");
            let Some(path) = head.split(' ').nth(1).map(str::to_owned) else { return };
            self.requests.lock().expect("a lock").push((Instant::now(), head));
            let response = self.respond.lock().expect("a lock")(&path);
            // The client may stop reading a large body.
            drop(stream.write_all(response.unwrap_or_default().as_bytes()));
        }
    }

    fn set(&self, respond: impl FnMut(&str) -> Option<String> + Send + 'static) {
        *self.respond.lock().expect("a lock") = Box::new(respond);
    }

    fn requests(&self) -> Vec<(Instant, String)> {
        self.requests.lock().expect("a lock").clone()
    }
}

/// `head` is the status, and may continue with headers.
fn response(head: &str, body: &Value) -> String {
    let body = body.to_string();
    format!("HTTP/1.1 {head}\r\nContent-Length: {}\r\n\r\n{body}", body.len())
}

/// A registry without contexts and GUIDs, whose subject `a` has one version with the id 100001.
fn one(path: &str) -> Option<String> {
    let body = match path.split('?').next()? {
        "/subjects" => json!(["a"]),
        "/subjects/a/versions" => json!([1]),
        "/subjects/a/versions/1" | "/subjects/a/versions/latest" => {
            json!({"subject": "a", "version": 1, "id": 100_001, "schema": "\"int\""})
        }
        "/config" => json!({"compatibilityLevel": "BACKWARD"}),
        "/config/a" => return Some(response("404 Not Found", &json!({"error_code": 40_408}))),
        _ => return Some(response("404 Not Found", &Value::Null)),
    };
    Some(response("200 OK", &body))
}

/// A mirror of a source with two topics, whose registry is the mock.
fn mirror_of(mock: &Mock) -> (Site, Site, Http) {
    let (source, (mirror, ours, _)) = (source(), with_registry());
    let file = format!(
        "schema.registry.url={}\nbearer.auth.token={SECRET}\nbearer.auth.logical.cluster=lsrc-1",
        mock.url
    );
    mirror.point_at(&source.address(), &file);
    mirror.run("mirror create old --schemas");
    (source, mirror, ours)
}

#[track_caller]
fn await_records(mirror: &Site, topic: &str, count: i64) {
    let end = || mirror.client().try_offset(topic, 0, -1).ok();
    assert!(wait_for(LIMIT, || end().filter(|it| *it == count)).is_some(), "{:?}", end());
}

#[test]
fn a_failing_registry_stops_the_promotion_but_no_topic_and_shows_no_secret() -> Result<()> {
    let echo = |status| move |_: &str| Some(response(status, &json!({"message": SECRET})));
    let mock = Mock::start(echo("401 Unauthorized"));
    let (source, mirror, mut ours) = mirror_of(&mock);
    assert_refused(&mirror, "the schema registry rejected the login");
    let login = format!("Bearer {SECRET}");
    for header in
        [&*login, "confluent-accept-unknown-properties: true", "target-sr-cluster: lsrc-1"]
    {
        assert!(mock.requests().iter().all(|it| it.1.contains(header)), "{header}");
    }
    mock.set(echo("403 Forbidden"));
    assert_refused(
        &mirror,
        "the subjects cannot be listed: the source's registry responded with status 403",
    );
    mock.set(|_| Some(response("200 OK", &json!(["x".repeat(5 << 20)]))));
    assert_refused(&mirror, "exceeds 4 MiB");

    mock.set(|_| None);
    let said = mirror.fail("mirror check old --schemas", 6);
    assert!(said.contains("does not respond"), "{said}");
    write(&source, "orders", &["second"]);
    create_named(&mut source.client(), "new", 1, &[]);
    write(&source, "new", &["first"]);
    await_records(&mirror, "orders", 2);
    await_records(&mirror, "new", 1);
    mirror.await_status("timed out");

    let closed = format!("127.0.0.1:{}", free_port_pair());
    for (url, reason) in [
        (format!("http://user:{SECRET}@{closed}/{SECRET}"), "refused"),
        (format!("http://user:{SECRET}/x@{closed}"), "the schema registry's URL must be"),
    ] {
        mirror.point_at(&source.address(), &format!("schema.registry.url={url}"));
        let said = mirror.fail("mirror check old --schemas", 6);
        assert!(said.contains(reason) && !said.contains(SECRET), "{said}");
        assert_refused(&mirror, reason);
    }
    mock.set(one);
    mirror.point_at(&source.address(), &format!("schema.registry.url={}", mock.url));
    mirror.run(PROMOTE);
    assert_eq!(ours.get("/schemas/ids/100001")?["schema"], "\"int\"");
    Ok(())
}

const SUBJECTS: usize = 300;

/// A registry whose subjects `s1` and so on have one version, apart from the last with `versions`.
/// All have the same schema, so no new id reveals a new version.
fn many(path: &str, versions: usize) -> Option<String> {
    let count = |name: &str| if name == format!("s{SUBJECTS}") { versions } else { 1 };
    let version = |name: &str, number: &str| json!({"subject": name, "version": number.parse().unwrap_or_else(|_| count(name)), "id": 1, "schema": "\"int\""});
    let names = (1..=SUBJECTS).map(|it| format!("s{it}"));
    let body = match Vec::from_iter(path.split('?').next()?.split('/'))[1..] {
        ["subjects"] => Value::from_iter(names),
        ["schemas"] => Value::from_iter(names.map(|it| version(&it, "latest"))),
        ["subjects", name, "versions"] => Value::from_iter(1..=count(name)),
        ["subjects", name, "versions", number] => version(name, number),
        ["config", _] => return one("/config/a"),
        _ => return one(path),
    };
    Some(response("200 OK", &body))
}

#[test]
fn a_promotion_ends_with_a_comparison_of_its_own_that_reads_what_has_changed() -> Result<()> {
    let mock = Mock::start(|path| many(path, 1));
    let (_source, mirror, mut ours) = mirror_of(&mock);
    mirror.await_copy();
    let address = mirror.address();
    mock.set(move |path| {
        let status = || text(&kelda(&address, "mirror status old"));
        let is_promoting = path.starts_with("/subjects?") && status().contains("promoting");
        if is_promoting { Some(response("503 Unavailable", &Value::Null)) } else { many(path, 1) }
    });
    let said = mirror.fail(PROMOTE, 1);
    assert!(said.contains("Promoting.") && said.contains("status 503"), "{said}");

    mirror.await_copy();
    let before = mock.requests().len();
    mock.set(|path| many(path, 2));
    mirror.run(PROMOTE);
    assert_eq!(ours.get(&format!("/subjects/s{SUBJECTS}/versions"))?, json!([1, 2]));
    let requests = mock.requests();
    let count = |part| requests[before..].iter().filter(|it| it.1.contains(part)).count();
    // A round revisits 50 subjects, and one may have been running already.
    let (rounds, subjects) = (count("GET /v1/metadata/id") + 1, count("/versions/latest"));
    assert!(subjects <= 51 * rounds, "{subjects} subjects in {rounds} rounds");
    let connections = mock.connections.load(Ordering::Relaxed);
    assert!(connections * 8 < requests.len(), "{connections} for {} requests", requests.len());
    Ok(())
}

#[test]
fn a_promotion_reads_the_registry_during_its_quiet_time() {
    let mock = Mock::start(|path| many(path, 1));
    let (_source, mirror, _) = mirror_of(&mock);
    mirror.await_copy();
    let before = mock.requests().len();
    start(&mirror, &json!({"op": "promote", "quiet_ms": 3_600_000, "timeout_ms": 1}));
    // No other round reads the configs of all subjects.
    let is_read = wait_for(LIMIT, || {
        let requests = mock.requests();
        let last = requests[before..].rsplit(|it| it.1.contains("GET /v1/metadata/id")).next()?;
        (last.iter().filter(|it| it.1.contains("GET /config/s")).count() >= SUBJECTS).then_some(())
    });
    assert!(is_read.is_some());
}

#[test]
fn a_record_during_a_promotion_needs_another_round_for_its_schema() -> Result<()> {
    let mock = Mock::start(|path| many(path, 1));
    let (source, mirror, mut ours) = mirror_of(&mock);
    mirror.await_copy();
    let (cluster, mut configs, mut versions) = (source.router(), 0, 1);
    // The promotion's round reads the configs last. A producer registers and writes just then.
    mock.set(move |path| {
        configs = if path == "/v1/metadata/id" { 0 } else { configs };
        configs += usize::from(path.starts_with("/config/s"));
        if configs == SUBJECTS && versions == 1 {
            versions = 2;
            append_to(&cluster, "orders", numbered("last", 0..1));
        }
        many(path, versions)
    });
    mirror.run(PROMOTE);
    assert_eq!(ours.get(&format!("/subjects/s{SUBJECTS}/versions"))?, json!([1, 2]));
    Ok(())
}

#[test]
fn no_request_follows_status_429_before_the_time_that_it_names() -> Result<()> {
    const WAIT: Duration = Duration::from_secs(2);
    let mock = Mock::start(one);
    let (_source, mirror, mut ours) = mirror_of(&mock);
    mirror.await_copy();
    let (requests, (sender, limited)) = (Arc::clone(&mock.requests), std::sync::mpsc::channel());
    let mut sender = Some(sender);
    mock.set(move |path| match sender.take_if(|_| path.starts_with("/subjects?")) {
        Some(sender) => {
            sender.send(requests.lock().expect("a lock").len()).ok();
            Some(response(&format!("429 Slow\r\nRetry-After: {}", WAIT.as_secs()), &Value::Null))
        }
        None => one(path),
    });
    mirror.run("mirror verify old");
    let (count, requests) = (limited.recv_timeout(LIMIT)?, mock.requests());
    let (refused, next) = (&requests[count - 1], &requests[count]);
    assert!(next.0 - refused.0 >= WAIT && next.1 == refused.1, "{refused:?} {next:?}");
    assert_eq!(ours.get("/subjects/a/versions/1")?["id"], 100_001);

    mock.set(|_| Some(response("429 Slow\r\nRetry-After: 99999999999", &Value::Null)));
    mirror.await_status("status 429");
    let before = mock.requests().len();
    assert_refused(&mirror, "status 429");
    assert_eq!(mock.requests().len(), before);
    Ok(())
}
