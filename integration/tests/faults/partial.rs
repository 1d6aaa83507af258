//! Lasting faults of a part of a real network, and what an operator sees of them. The simulation
//! checks how soon partitions make progress.

use std::process::Command;

use anyhow::{Context, Result};
use integration::harness::{Cluster, Network, build_kelda, http};
use integration::wire::router::Router;

use super::support::{batch, execute, until, values, write};

/// No follower leaves the ISR for its lag alone while a test runs.
const SETTINGS: &[(&str, &str)] =
    &[("min.insync.replicas", "2"), ("replica.lag.time.max.ms", "600000")];

struct Rig {
    cluster: Cluster,
    network: Network,
    router: Router,
    /// The active controller, the leader of the topic `t`, and the third node.
    ids: [i32; 3],
}

impl Rig {
    fn start(settings: &[(&str, &str)]) -> Result<Option<Self>> {
        let Some(network) = Network::new(3) else { return Ok(None) };
        let mut cluster = Cluster::start_in(&network, &[SETTINGS, settings].concat());
        let controller = cluster.controller();
        let ids @ [_, leader, third] = [0, 1, 2].map(|step| (controller - 1 + step) % 3 + 1);
        let router = Router::new(vec![cluster.node(controller).address()]);
        router.create("t", &[&[leader, third, controller]], &[])?;
        write(&router, "t", 0, "before", 1)?;
        Ok(Some(Self { cluster, network, router, ids }))
    }

    fn cut(&self, a: i32, b: i32) {
        let [a, b] = [a, b].map(|id| id as usize - 1);
        self.network.cut(a, b);
        self.network.cut(b, a);
    }

    fn await_status(&self, bootstrap: i32, text: &str) -> Result<()> {
        let mut status = Command::new(build_kelda());
        status.args(["cluster", "status", "-b", &self.cluster.addresses()[bootstrap as usize - 1]]);
        let output = || execute(&status).unwrap_or_else(|it| format!("{it:#}"));
        until(text, || Ok(output().contains(text))).with_context(output)
    }

    /// Ends the fault, and expects a full ISR with both records.
    fn heal(&self) -> Result<()> {
        self.network.heal();
        until("a full ISR", || Ok(self.router.partition("t", 0)?.isr_nodes.len() == 3))?;
        let mut values = values(&self.router, "t", 0)?;
        values.retain(|it| it != "uncommitted");
        assert_eq!(values, ["before-0", "during-0"]);
        Ok(())
    }
}

/// A busy machine must not fence a broker in place of the action under test.
const LONG_SESSIONS: &[(&str, &str)] = &[("broker.session.timeout.ms", "60000")];

#[test]
fn a_follower_behind_a_dead_link_leaves_the_isr_until_the_link_returns() -> Result<()> {
    let Some(rig) = Rig::start(LONG_SESSIONS)? else { return Ok(()) };
    let [_, leader, third] = rig.ids;
    rig.cut(leader, third);
    write(&rig.router, "t", 0, "during", 1)?;
    rig.await_status(rig.ids[0], &format!("broker {third} is kept out of the ISR"))?;
    assert_eq!(rig.router.partition("t", 0)?.leader_id.0, leader);
    rig.heal()
}

#[test]
fn a_leader_that_its_peers_cannot_reach_is_demoted() -> Result<()> {
    let Some(rig) = Rig::start(&[LONG_SESSIONS[0], ("kelda.console.access", "open")])? else {
        return Ok(());
    };
    let [_, leader, third] = rig.ids;
    rig.network.block_port(leader as usize - 1, 9092);
    write(&rig.router, "t", 0, "during", 1)?;
    assert_eq!(rig.router.partition("t", 0)?.leader_id.0, third);
    rig.await_status(rig.ids[0], "could not connect to it")?;
    assert_eq!(rig.cluster.metric(leader, "kelda_broker_demoted")?, 1.0);
    let console = || http::get(rig.cluster.pages(third), "/console");
    until("the console", || Ok(console()?.body.contains(&format!("broker {leader} is demoted"))))?;
    rig.heal()
}

#[test]
fn an_eligible_replica_succeeds_an_unreachable_leader_that_is_alone_in_its_isr() -> Result<()> {
    let (switch, lag) = ("kelda.self.healing.enable", ("replica.lag.time.max.ms", "3000"));
    let Some(mut rig) = Rig::start(&[LONG_SESSIONS[0], (switch, "false"), lag])? else {
        return Ok(());
    };
    let [controller, leader, _] = rig.ids;
    rig.network.block_port(leader as usize - 1, 9092);
    // No follower can acknowledge this record, so the next leader may or may not have it.
    let uncommitted = rig.router.leader("t", 0)?.try_produce(9, "t", 0, 1, batch("uncommitted"))?;
    assert_eq!(uncommitted.error_code, 0);
    until("an ISR of one", || Ok(rig.router.partition("t", 0)?.isr_nodes.len() == 1))?;
    let address = rig.cluster.node(controller).address();
    let arguments = ["config", "set", "--cluster", &format!("{switch}=true"), "-b", &address];
    execute(Command::new(build_kelda()).args(arguments))?;
    write(&rig.router, "t", 0, "during", 1)?;
    rig.heal()
}

#[test]
fn a_broker_that_loses_only_the_controller_learns_from_a_peer_that_it_is_fenced() -> Result<()> {
    // A new controller that both nodes reach would end the fault.
    let Some(rig) = Rig::start(&[("controller.quorum.fetch.timeout.ms", "10000")])? else {
        return Ok(());
    };
    let [controller, leader, _] = rig.ids;
    rig.cut(leader, controller);
    until("the broker is stale", || Ok(rig.cluster.metric(leader, "kelda_broker_stale")? == 1.0))?;
    write(&rig.router, "t", 0, "during", 1)?;
    rig.await_status(leader, ") is fenced")?;
    rig.heal()?;
    until("the broker is current", || Ok(rig.cluster.metric(leader, "kelda_broker_stale")? == 0.0))
}

#[test]
fn a_partition_that_needs_every_replica_moves_to_the_broker_that_reaches_all() -> Result<()> {
    let Some(mut rig) = Rig::start(LONG_SESSIONS)? else { return Ok(()) };
    let [controller, leader, third] = rig.ids;
    rig.cluster.alter("t", "min.insync.replicas", "3");
    rig.cut(leader, third);
    let pending = rig.router.leader("t", 0)?.try_produce(9, "t", 0, 1, batch("uncommitted"))?;
    assert_eq!(pending.error_code, 0);
    until("the election", || Ok(rig.router.partition("t", 0)?.leader_id.0 == controller))?;
    write(&rig.router, "t", 0, "during", 1)?;
    rig.heal()
}
