//! Controllers join a cluster, lose their disks and leave (KIP-853).

use std::os::unix::process::CommandExt;
use std::process::Command;

use integration::harness::{Cluster, build_kelda, eventually};
use protocol_compat::ids::to_base64;

#[test]
fn a_controller_with_a_new_disk_takes_its_place_again() {
    let mut cluster = Cluster::start_joining();
    let before = cluster.voters(|voters| voters.len() == 3);
    let topic = cluster.create_topic("joined", 1, &[("min.insync.replicas", "2")]);
    cluster.write(&topic, "a");
    cluster.node(2).kill();
    cluster.node(2).lose_disk();
    cluster.write(&topic, "b");
    cluster.node(2).start_again();
    let after = cluster.voters(|voters| voters.get(&2).is_some_and(|id| *id != before[&2]));
    assert_eq!((after.len(), after[&1], after[&3]), (3, before[&1], before[&3]));
    cluster.await_in_sync(&topic);
    // It is one of most of them now.
    cluster.node(1).kill();
    cluster.create_topic("without-the-first", 1, &[]);
    cluster.write(&topic, "c");
    let leader = cluster.leader(&topic, 0);
    assert_eq!(cluster.node(leader).connect().read_committed(&topic, 0), ["a", "b", "c"]);
}

#[test]
fn a_leader_that_is_taken_out_hands_over() {
    let mut cluster = Cluster::start_joining();
    let voters = cluster.voters(|voters| voters.len() == 3);
    let server = cluster.node(2).address();
    let quorum = |words: &[&str]| {
        let mut command = Command::new(build_kelda());
        command.arg0("kafka-metadata-quorum").args(["--bootstrap-server", &server]).args(words);
        let output = command.output().expect("the tool starts");
        assert!(output.status.success(), "{output:?}");
        String::from_utf8_lossy(&output.stdout).into_owned()
    };
    // The first has led since the beginning.
    let id = to_base64(voters[&1]);
    let said = quorum(&["remove-controller", "-i", "1", "-d", &id]);
    assert_eq!(said.trim(), format!("Removed KRaft controller 1 with directory id {id}"));
    cluster.voters(|voters| voters.keys().eq(&[2, 3]));
    let file = cluster.node(1).settings();
    let said = quorum(&["--command-config", &file.to_string_lossy(), "add-controller"]);
    assert!(said.starts_with(&format!("Added controller 1 with directory id {id}")), "{said}");
    cluster.voters(|now| *now == voters);
    cluster.node(2).kill();
    let topic = cluster.create_topic("without-the-second", 1, &[]);
    cluster.write(&topic, "a");
}

#[test]
fn a_broker_is_live_while_it_looks_for_its_controllers() -> anyhow::Result<()> {
    let mut cluster = Cluster::unstarted(2, &[]);
    let (controller, listener) = (cluster.node(1).controller(), cluster.node(2).address());
    cluster.node(1).set("controller.quorum.voters", &format!("1@{controller}"));
    let broker = cluster.node(2);
    broker.set("process.roles", "broker");
    broker.set("listeners", &format!("PLAINTEXT://{listener}"));
    broker.set("controller.quorum.voters", "");
    broker.set("controller.quorum.bootstrap.servers", &controller);
    broker.spawn();
    assert_eq!(eventually(|| cluster.status(2, "/livez"))?, 200);
    assert_eq!(cluster.status(2, "/readyz")?, 503);
    cluster.start_nodes(&[1]);
    cluster.await_healthy()
}
