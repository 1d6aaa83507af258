//! The metadata quorum and its log.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::time::Duration;

use anyhow::{Result, ensure};
use integration::harness::Broker;
use integration::wire::Client;
use kafka_protocol::messages::{ApiKey, ApiVersionsRequest, IncrementalAlterConfigsRequest};

use super::rig::{Rig, TIMEOUT, accept, change, equal, stays, takes_at_least, until};
use super::{Case, case};

const CLIENT_METRICS: i8 = 16;
const LOG: &str = "__cluster_metadata-0";
const COMBINED: &str = "process.roles=broker,controller";
const TWO_VOTERS: &str = "controller.quorum.voters=1@$CONTROLLER1,2@$CONTROLLER2";
const FAILING_PEER: &str = "controller.quorum.voters=1@$CONTROLLER1,2@$SPARE
    process.roles=controller listeners=CONTROLLER://$CONTROLLER1 advertised.listeners=";
const SNAPSHOTS: &str = "metadata.log.max.record.bytes.between.snapshots=1";

pub(super) fn cases() -> Vec<Case> {
    vec![
        // A voter asks again only after its round of voting has timed out.
        case("controller.quorum.election.timeout.ms=600000", |rig| {
            let peer = TcpListener::bind(&rig.spare)?;
            rig.cluster.node(1).spawn();
            let mut silent = accept(&peer)?;
            ensure!(receives_vote(&mut silent, TIMEOUT), "the node sent no Vote request");
            equal(receives_vote(&mut silent, Duration::from_secs(2)), false)
        })
        .given(FAILING_PEER)
        .unstarted(),
        case("controller.quorum.fetch.timeout.ms=600000", |rig| {
            rig.cluster.start_all();
            let leader = rig.cluster.controller();
            rig.cluster.node(3 - leader).freeze();
            let state = "kafka_server_raft_metrics_current_state{state=\"leader\"}";
            stays(4500, || rig.cluster.scrape(leader).value(state) == Some(1.0))
        })
        .given(COMBINED)
        .given(TWO_VOTERS)
        .nodes(2)
        .unstarted(),
        case("controller.quorum.retry.backoff.ms=400", |rig| {
            takes_at_least(2400, || loses_elections(rig, 8))
        })
        .given(FAILING_PEER)
        .given("controller.quorum.election.backoff.max.ms=0")
        .unstarted(),
        case("controller.quorum.election.backoff.max.ms=0", |rig| loses_elections(rig, 90))
            .given(FAILING_PEER)
            .unstarted(),
        case(TWO_VOTERS, has_two_voters).given(COMBINED).nodes(2).unstarted(),
        case(
            "controller.quorum.bootstrap.servers=$CONTROLLER1
             controller.quorum.auto.join.enable=true",
            |rig| {
                rig.node().set("controller.quorum.bootstrap.servers", "");
                has_two_voters(rig)
            },
        )
        .given(COMBINED)
        .given("controller.quorum.voters=")
        .nodes(2)
        .unstarted(),
        case(
            "process.roles=controller controller.listener.names=QUORUM",
            serves_only_controller_apis,
        )
        .given("listeners=QUORUM://$CONTROLLER1 advertised.listeners=")
        .given("listener.security.protocol.map=QUORUM:PLAINTEXT")
        .unstarted(),
        case("metadata.max.idle.interval.ms=2", |rig| {
            until(|| rig.metric("kafka_server_raft_metrics_log_end_offset") > 100.0)
        }),
        case(SNAPSHOTS, takes_a_snapshot),
        case("metadata.log.max.snapshot.interval.ms=1", takes_a_snapshot),
        case("metadata.max.retention.bytes=1", deletes_a_snapshot).given(SNAPSHOTS),
        case("metadata.max.retention.ms=1", deletes_a_snapshot).given(SNAPSHOTS),
        case("metadata.log.segment.ms=100", rolls),
        case("metadata.log.segment.bytes=8388608", |rig| {
            let value = "x".repeat(32_000);
            for batch in 0..10 {
                let subscriptions = (0..27).map(|index| {
                    change((CLIENT_METRICS, &format!("{batch}-{index}")), "metrics", &value)
                });
                let request = IncrementalAlterConfigsRequest::default()
                    .with_resources(subscriptions.collect());
                equal(rig.call(1, &request).responses[0].error_code, 0)?;
            }
            rolls(rig)
        }),
    ]
}

/// Whether a Vote request arrives before the connection is closed or idle for `timeout`.
fn receives_vote(stream: &mut TcpStream, timeout: Duration) -> bool {
    let mut next_frame = || {
        stream.set_read_timeout(Some(timeout))?;
        let mut size = [0; 4];
        stream.read_exact(&mut size)?;
        let mut frame = vec![0; u32::from_be_bytes(size) as usize];
        stream.read_exact(&mut frame)?;
        if frame.starts_with(&(ApiKey::ApiVersions as i16).to_be_bytes()) {
            // Version 1: no error, one API (Vote v0 to v2), and no throttle time.
            let body = [0, 0, 0, 0, 0, 1, 0, ApiKey::Vote as u8, 0, 0, 0, 2, 0, 0, 0, 0];
            stream.write_all(&[&20_u32.to_be_bytes(), &frame[4..8], &body].concat())?;
        }
        std::io::Result::Ok(frame)
    };
    let key = (ApiKey::Vote as i16).to_be_bytes();
    std::iter::from_fn(|| next_frame().ok()).any(|frame| frame.starts_with(&key))
}

/// Plays a voter that closes every connection, until the node has tried `count` times.
fn loses_elections(rig: &mut Rig, count: usize) -> Result<()> {
    let peer = TcpListener::bind(&rig.spare)?;
    rig.cluster.nodes.iter_mut().for_each(Broker::spawn);
    let mut attempts = 0;
    until(|| {
        attempts += (0..2).filter(|_| accept(&peer).is_ok()).count();
        attempts >= count
    })
}

fn has_two_voters(rig: &mut Rig) -> Result<()> {
    rig.cluster.start_all();
    until(|| rig.cluster.voters(|_| true).into_keys().eq([1, 2]))
}

fn serves_only_controller_apis(rig: &mut Rig) -> Result<()> {
    rig.cluster.node(1).spawn();
    let address = rig.node().controller();
    let versions = || Client::connect(&address)?.try_call(0, &ApiVersionsRequest::default());
    until(|| versions().is_ok())?;
    let apis = versions()?.api_keys;
    let has = |key: ApiKey| apis.iter().any(|api| api.api_key == key as i16);
    equal((has(ApiKey::Vote), has(ApiKey::Produce), rig.threads("core-")), (true, false, 0))
}

fn takes_a_snapshot(rig: &mut Rig) -> Result<()> {
    until(|| rig.files(LOG, ".checkpoint").len() > 1)
}

fn deletes_a_snapshot(rig: &mut Rig) -> Result<()> {
    until(|| rig.files(LOG, "00000-0000000000.checkpoint").is_empty())
}

fn rolls(rig: &mut Rig) -> Result<()> {
    until(|| rig.files(LOG, ".log").len() > 1)
}
