//! Continuous balancing across a controller failover.

use anyhow::{Result, ensure};
use integration::harness::eventually;
use kelda_client::admin::reassign_request;

use super::rig::{Rig, TOPIC};

const RATE: &str = "follower.replication.throttled.rate";

#[test]
fn the_next_controller_finishes_the_moves_and_leaves_a_manual_one_alone() -> Result<()> {
    let settings = [
        ("kelda.balancer.interval.ms", "200"),
        ("kelda.balancer.disk.max.percent", "100"),
        ("replica.fetch.max.bytes", "1"),
    ];
    let mut rig = Rig::start(4, &settings);
    // Broker 4 is registered but down, so that a manual move to it stays in progress.
    rig.cluster.node(4).start_again();
    rig.create(&[&[1, 2][..]; 7], &[])?;
    rig.fill(7)?;
    rig.cluster.node(4).stop();
    rig.await_brokers(3);
    rig.router().reassign(TOPIC, 6, &[1, 2, 4])?;

    // An operator's rate takes precedence, and holds up the balancer's moves.
    assert_eq!(rig.configure(3, RATE, Some("1")), 0);
    for id in 1..=3 {
        assert_eq!(rig.configure(id, "kelda.balancer.broker.timeout.ms", Some("0")), 0);
        assert_eq!(rig.configure(id, "kelda.balancer.enable", Some("true")), 0);
    }
    rig.await_reassignments(1 + 4)?;
    assert!(rig.throttles()?.len() > 1);

    // The node that is killed next must not count as dead.
    for id in 1..=3 {
        assert_eq!(rig.configure(id, "kelda.balancer.broker.timeout.ms", None), 0);
    }
    rig.fail_over()?;
    assert_eq!(rig.configure(3, RATE, None), 0);
    rig.await_reassignments(1)?;
    rig.await_throttles(&[])?;
    let manual = rig.router().partition(TOPIC, 6)?.replica_nodes;
    assert!(manual.iter().map(|id| id.0).eq([1, 2, 4]), "{manual:?}");
    assert_eq!(rig.counts()?[&3].0, 4);

    // Once broker 4 is back, the new controller makes a plan of its own.
    rig.cluster.connect().call(0, &reassign_request(&[((TOPIC.to_owned(), 6), None)].into()));
    rig.cluster.node(4).start_again();
    eventually(|| {
        let counts = rig.counts()?;
        let is_even = counts.values().all(|it| (3..=4).contains(&it.0) && (1..=2).contains(&it.1));
        ensure!(counts.len() == 4 && is_even, "{counts:?}");
        Ok(())
    })?;
    assert!(!rig.cluster.nodes.iter().any(|node| node.has_logged("failed to decode")));
    rig.await_throttles(&[])
}
