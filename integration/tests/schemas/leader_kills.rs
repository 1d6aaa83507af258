//! Concurrent registrations through three nodes while the leader of `_schemas` is killed.
//!
//! `KELDA_TEST_ROUNDS` sets the number of kills.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::sync_channel;
use std::thread;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use integration::harness::eventually;
use integration::harness::registry::{Http, Registry, TOPIC};
use serde_json::{Value, json};

const NODES: [i32; 3] = [1, 2, 3];
/// Two writers use each node.
const WRITERS: usize = 6;
/// A writer has one request in flight, and stops this many requests after the kill.
const REQUESTS_AFTER_KILL: usize = 4;

/// One request, with the id that it returned if it was acknowledged.
struct Attempt {
    node: i32,
    subject: String,
    schema: String,
    sent: Instant,
    ended: Instant,
    id: Option<i64>,
}

/// Writers compete for the versions of two subjects. Every third schema is common to all writers.
fn register(http: &mut Http, round: usize, writer: usize, step: usize) -> Result<Attempt> {
    let owner = if step.is_multiple_of(3) { WRITERS } else { writer };
    let field = format!(r#"{{"name":"f{round}_{owner}_{step}","type":"int","default":0}}"#);
    let schema = format!(r#"{{"type":"record","name":"Event","fields":[{field}]}}"#);
    let subject = format!("events-{}-{}", round / 4, writer % 2);
    let (path, sent) = (format!("/subjects/{subject}/versions"), Instant::now());
    let id = match http.call("POST", &path, &json!({"schema": schema})) {
        Ok((200, response)) => Some(response["id"].as_i64().context("no id")?),
        Ok((status, response)) => {
            ensure!(status >= 500, "{subject}: {status} {response}");
            None
        }
        Err(_) => None,
    };
    Ok(Attempt { node: NODES[writer % 3], subject, schema, sent, ended: Instant::now(), id })
}

/// Kills `leader` after a random number of responses. Returns all requests and the time of the kill.
fn kill_under_load(
    registry: &mut Registry,
    leader: i32,
    round: usize,
) -> Result<(Vec<Attempt>, Range<Instant>)> {
    let is_dead = &AtomicBool::new(false);
    let (sender, responses) = sync_channel(0);
    thread::scope(|scope| {
        for writer in 0..WRITERS {
            let (mut http, sender) = (registry.http(NODES[writer % 3]), sender.clone());
            scope.spawn(move || {
                let mut after_kill = 0;
                for step in 0.. {
                    after_kill += usize::from(is_dead.load(Ordering::SeqCst));
                    if after_kill > REQUESTS_AFTER_KILL
                        || sender.send(register(&mut http, round, writer, step)).is_err()
                    {
                        break;
                    }
                }
            });
        }
        drop(sender);
        // Owned by this closure, so that a panic here stops the writers.
        let mut responses = responses.into_iter();
        let before: Vec<_> = responses.by_ref().take(fastrand::usize(1..30)).collect();
        let signalled = Instant::now();
        registry.cluster.node(leader).kill();
        let kill = signalled..Instant::now();
        is_dead.store(true, Ordering::SeqCst);
        Ok((before.into_iter().chain(responses).collect::<Result<_>>()?, kill))
    })
}

fn bind<K: Ord + Debug, V: PartialEq + Debug>(map: &mut BTreeMap<K, V>, key: K, value: V) {
    if let Some(earlier) = map.get(&key) {
        assert_eq!(*earlier, value, "{key:?} was assigned twice");
    }
    map.insert(key, value);
}

/// Checks the topic itself, where a later record would hide an earlier one from the API. Returns
/// the version of each subject and id.
fn stored_versions(registry: &Registry) -> Result<BTreeMap<(String, i64), i64>> {
    let (mut schemas, mut ids) = (BTreeMap::new(), BTreeMap::new());
    let (mut slots, mut versions) = (BTreeMap::new(), BTreeMap::new());
    for (key, value) in registry.records()? {
        if serde_json::from_str::<Value>(&key)?["keytype"] == "SCHEMA" {
            let Stored { subject, version, id, schema } =
                serde_json::from_str(&value.context("a tombstone")?)?;
            bind(&mut schemas, id, schema.clone());
            bind(&mut ids, schema, id);
            bind(&mut slots, (subject.clone(), version), id);
            bind(&mut versions, (subject, id), version);
        }
    }
    Ok(versions)
}

#[derive(serde::Deserialize)]
struct Stored {
    subject: String,
    version: i64,
    id: i64,
    schema: String,
}

/// Every node must serve each acknowledged schema under its id.
fn check_ids(registry: &Registry, acknowledged: &[Attempt]) -> Result<()> {
    for node in NODES {
        let mut http = registry.http(node);
        eventually(|| http.get("/config"))?;
        for Attempt { id, schema, .. } in acknowledged {
            let served = http.get(&format!("/schemas/ids/{}", id.context("no id")?))?;
            assert_eq!(served["schema"], **schema, "id {id:?} on node {node}");
        }
    }
    Ok(())
}

#[test]
fn leader_kills_reuse_no_id_and_lose_no_schema() -> Result<()> {
    let rounds = std::env::var("KELDA_TEST_ROUNDS").map_or(Ok(4), |text| text.parse())?;
    // Compaction would remove the first of two records for one version.
    let settings = [("min.insync.replicas", "2"), ("log.cleaner.enable", "false")];
    let mut registry = Registry::start(3, &settings)?;
    registry.http(1).register("first", &json!({"schema": "\"int\""}))?;
    let (router, start) = (registry.router(), Instant::now());
    eventually(|| router.all_in_sync())?;
    let (mut acknowledged, mut interrupted, mut failed) = (Vec::new(), 0, 0);
    for round in 0..rounds {
        let leader = registry.cluster.leader(TOPIC, 0);
        let (mut attempts, kill) = kill_under_load(&mut registry, leader, round)?;
        interrupted +=
            attempts.iter().filter(|it| (it.sent..it.ended).contains(&kill.start)).count();
        failed += attempts.iter().filter(|it| it.node != leader && it.id.is_none()).count();
        attempts.retain(|it| it.id.is_some());
        for node in NODES.into_iter().filter(|node| *node != leader) {
            let count = attempts.iter().filter(|it| it.node == node && it.sent > kill.end).count();
            assert!(count > 0, "round {round}: node {node} registered nothing after the kill");
        }
        registry.cluster.node(leader).start_again();
        eventually(|| router.all_in_sync())?;
        check_ids(&registry, &attempts).with_context(|| format!("round {round}"))?;
        acknowledged.extend(attempts);
    }
    assert!(interrupted >= rounds, "only {interrupted} requests were in flight at the kills");

    check_ids(&registry, &acknowledged)?;
    let versions = stored_versions(&registry)?;
    let mut clients = NODES.map(|node| registry.http(node));
    for (index, Attempt { subject, id, .. }) in acknowledged.iter().enumerate() {
        let version = id.and_then(|id| versions.get(&(subject.clone(), id)));
        let version = version.with_context(|| format!("{subject} lost id {id:?}"))?;
        let served = clients[index % 3].get(&format!("/subjects/{subject}/versions/{version}"))?;
        assert_eq!(served["id"].as_i64(), *id, "{subject} version {version}");
    }
    println!(
        "{rounds} kills in {:.0?}: {} registrations acknowledged, {interrupted} in flight at a \
         kill, {failed} failed on a surviving node",
        start.elapsed(),
        acknowledged.len(),
    );
    Ok(())
}
