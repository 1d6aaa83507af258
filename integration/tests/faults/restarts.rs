//! The checks of a rolling restart, and nodes that wait for a safe stop. The simulation checks
//! that writes go on meanwhile.

use std::process::Command;

use anyhow::{Context, Result, ensure};
use controller::restarts::{Claim, Restarts};
use integration::harness::{Broker, Cluster, Kind, build_kelda, free_port_pair, http};
use integration::wire::requests::text;
use integration::wire::router::Router;
use integration::wire::transactions::{Generation, Transactional};
use kafka_protocol::messages::{DescribeClusterRequest, FindCoordinatorRequest};
use protocol_compat::ids::BrokerId;

use super::support::{until, values, write};

const SETTINGS: &[(&str, &str)] = &[
    ("min.insync.replicas", "2"),
    ("kelda.safe.stop.timeout.ms", "600000"),
    ("broker.session.timeout.ms", "6000"),
];
const WAITS: &str = "serving until it is safe to stop";

/// The exit status and the output of `kelda health`.
fn health(admin: &str, flags: &str) -> Result<(i32, String)> {
    let mut command = Command::new(build_kelda());
    let output = command.args(["health", "--admin", admin]).args(flags.split(' ')).output()?;
    let text = String::from_utf8([output.stdout, output.stderr].concat())?;
    Ok((output.status.code().unwrap_or(-1), text))
}

fn expect(admin: &str, flags: &str, code: i32, parts: &[&str]) -> Result<()> {
    let (actual, text) = health(admin, flags)?;
    ensure!(
        actual == code && parts.iter().all(|it| text.contains(it)),
        "{flags}: {actual}, {text}"
    );
    Ok(())
}

fn start() -> Result<(Cluster, Router)> {
    let mut cluster = Cluster::start(SETTINGS);
    let router = Router::new(cluster.addresses());
    router.create("t", &[&[1, 2, 3]], &[])?;
    write(&router, "t", 0, "before", 1)?;
    cluster.await_in_sync("t");
    for id in 1..=3 {
        expect(cluster.pages(id), "--rejoined --wait", 0, &["rejoined"])?;
    }
    Ok((cluster, router))
}

fn await_isr(router: &Router, size: usize) -> Result<()> {
    until("the size of the ISR", || Ok(router.partition("t", 0)?.isr_nodes.len() == size))
}

#[test]
fn a_coordinator_that_waits_for_a_producer_does_not_report_a_network_fault() -> Result<()> {
    let mut cluster = Cluster::start(&[]);
    let mut client = cluster.connect();
    let find = FindCoordinatorRequest::default().with_key(text("job")).with_key_type(1);
    until("a coordinator", || Ok(client.call(3, &find).error_code == 0))?;
    let coordinator = cluster.node(client.call(3, &find).node_id.0);
    let mut client = coordinator.connect();
    let producer = Transactional::named(&mut client, "job", Generation::First, 60_000);
    until("an open transaction", || Ok(producer.add_group(&mut client, 3, "group") == 0))?;
    // The wait for the silent producer outlasts the broker's session.
    coordinator.stop();
    let log = coordinator.log_tail();
    let (_, stop) = log.rsplit_once("SIGTERM: stopping").context("the start of the stop")?;
    ensure!(!stop.contains("cut off"), "{stop}");
    Ok(())
}

#[test]
fn a_node_waits_with_its_stop_until_another_has_returned() -> Result<()> {
    let (mut cluster, router) = start()?;
    expect(cluster.pages(1), "--can-stop --wait", 0, &["safe to stop"])?;
    cluster.node(3).kill();
    await_isr(&router, 2)?;
    let reasons = ["not safe to stop yet", "voters [3] are down", "t-0 would be below its minimum"];
    expect(cluster.pages(1), "--can-stop --allow-downtime", 6, &reasons)?;

    cluster.node(1).terminate();
    cluster.node(1).await_logged(WAITS);
    write(&router, "t", 0, "during", 1)?;
    assert!(!cluster.node(1).has_logged("SIGTERM: stopping"));
    cluster.node(3).start_again();
    assert!(cluster.node(1).wait().success());
    assert!(cluster.node(1).has_logged("SIGTERM: stopping"));
    write(&router, "t", 0, "after", 1)?;
    assert_eq!(values(&router, "t", 0)?, ["before-0", "during-0", "after-0"]);

    cluster.node(2).terminate();
    cluster.node(2).await_logged(WAITS);
    cluster.node(2).stop();
    Ok(())
}

#[test]
fn a_wait_fails_for_a_topic_that_needs_the_node() -> Result<()> {
    let (cluster, router) = start()?;
    router.create("single", &[&[1]], &[])?;
    write(&router, "single", 0, "only", 1)?;
    let reasons = ["waiting cannot help", "single-0 has too few replicas"];
    expect(
        cluster.pages(1),
        "--can-stop --wait",
        6,
        &[&reasons[..], &["--allow-downtime"]].concat(),
    )?;
    expect(cluster.pages(1), "--can-stop --wait --allow-downtime", 0, &["may stop", reasons[1]])?;
    expect(cluster.pages(2), "--can-stop --wait", 0, &["safe to stop"])
}

#[test]
fn a_broker_with_a_wrong_advertised_address_neither_leads_nor_rejoins() -> Result<()> {
    let (mut cluster, router) = start()?;
    let wrong = format!("127.0.0.1:{}", free_port_pair());
    cluster.node(3).stop();
    cluster.node(3).set("advertised.listeners", &format!("PLAINTEXT://{wrong}"));
    cluster.node(3).spawn();
    await_isr(&router, 3)?;
    expect(cluster.pages(3), "--wait", 0, &["ready", &wrong])?;
    expect(cluster.pages(3), "--rejoined", 6, &["rejoining", "cannot connect", &wrong])?;
    router.create("new", &[&[3, 2, 1]], &[])?;
    until("a leader", || Ok(router.partition("new", 0).is_ok_and(|it| it.leader_id.0 >= 0)))?;
    assert_eq!(router.partition("new", 0)?.leader_id.0, 2);

    // The restart that repairs the node is not held up.
    let node = cluster.node(3);
    node.stop();
    node.set("advertised.listeners", &format!("PLAINTEXT://{}", node.address()));
    node.start_again();
    expect(cluster.pages(3), "--rejoined --wait", 0, &["rejoined"])?;
    assert_eq!(router.partition("t", 0)?.isr_nodes.len(), 3);
    Ok(())
}

#[test]
fn separate_controllers_that_are_signalled_together_keep_their_majority() -> Result<()> {
    let (cluster, mut controllers) = Cluster::start_apart(1, 3, SETTINGS);
    for id in 1..=4 {
        expect(cluster.pages(id), "--rejoined --wait", 0, &["rejoined"])?;
    }
    controllers.iter_mut().for_each(Broker::terminate);
    let mut stopped = None;
    until("one controller to stop", || {
        stopped = controllers.iter_mut().position(|it| !it.is_running());
        Ok(stopped.is_some())
    })?;
    for (id, controller) in (2..).zip(&mut controllers) {
        if Some(id as usize - 2) != stopped {
            controller.await_logged("the quorum would lose its majority");
            assert_eq!(http::get(cluster.pages(id), "/can-stop")?.status, 503);
        }
    }
    Router::new(cluster.addresses()).create("t", &[&[1]], &[])?;
    Ok(())
}

#[test]
fn only_a_node_may_claim_a_turn_or_ask_for_a_probe() {
    let authorizer = [
        ("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer"),
        ("super.users", "User:ANONYMOUS"),
    ];
    for (settings, is_served) in [(&[][..], true), (&authorizer, false)] {
        let broker = Broker::start_kind(Kind::Kelda, settings);
        let mut client = broker.connect();
        let claim = Claim::Keep.attach(BrokerId(9), kelda_client::membership::describe());
        let response = client.call(2, &claim);
        assert_eq!(response.error_code, 0);
        assert_eq!(Restarts::read(&response).is_some(), is_served);
        let tag = protocol_compat::private_tags::PROBE.number;
        let probe =
            DescribeClusterRequest::default().with_unknown_tagged_field(tag, vec![0; 13].into());
        assert_eq!(client.call(1, &probe).unknown_tagged_fields.contains_key(&tag), is_served);
    }
}

#[test]
fn a_frozen_member_of_an_idle_isr_makes_a_stop_unsafe() -> Result<()> {
    let settings = [("min.insync.replicas", "2"), ("broker.session.timeout.ms", "600000")];
    let (mut cluster, _controllers) = Cluster::start_apart(3, 1, &settings);
    let router = Router::new(cluster.addresses());
    router.create("t", &[&[1, 2, 3]], &[])?;
    write(&router, "t", 0, "before", 1)?;
    await_isr(&router, 3)?;
    expect(cluster.pages(1), "--can-stop --wait", 0, &["safe to stop"])?;
    cluster.node(3).freeze();
    expect(cluster.pages(1), "--can-stop", 6, &["minimum ISR: broker 3"])?;
    cluster.node(3).thaw();
    expect(cluster.pages(1), "--can-stop --wait", 0, &["safe to stop"])
}
