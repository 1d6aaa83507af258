//! The procedures of the manual for racks, on four nodes in three racks.

use std::process::Command;

use anyhow::Result;
use integration::harness::{Cluster, build_kelda};
use integration::wire::requests::topic_name;
use integration::wire::router::Router;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::AlterPartitionReassignmentsRequest;
use kafka_protocol::messages::alter_partition_reassignments_request::{
    ReassignablePartition, ReassignableTopic,
};

use super::support::{batch, execute, until, values, write};

struct Rig {
    cluster: Cluster,
    router: Router,
}

impl Rig {
    /// Nodes 1 and 2 share the rack `a`. Nodes 3 and 4 are in `b` and `c`.
    fn start(settings: &[(&str, &str)]) -> Self {
        let mut cluster =
            Cluster::unstarted(4, &[&[("min.insync.replicas", "2")], settings].concat());
        for (node, rack) in cluster.nodes.iter().zip(["a", "a", "b", "c"]) {
            node.set("broker.rack", rack);
        }
        cluster.start_all();
        let router = Router::new(vec![cluster.node(1).address()]);
        Self { cluster, router }
    }

    /// The output of a command, also if it fails.
    fn kelda(&self, line: &str) -> String {
        let mut command = Command::new(build_kelda());
        command.args(line.split(' ')).args(["--bootstrap", &self.cluster.nodes[0].address()]);
        execute(&command).unwrap_or_else(|error| format!("{error:#}"))
    }

    fn await_output(&self, line: &str, text: &str) -> Result<()> {
        let result = until(text, || Ok(self.kelda(line).contains(text)));
        result.map_err(|error| error.context(self.kelda(line)))
    }

    fn total(&self, metric: &str) -> Result<f64> {
        [1, 2, 4].into_iter().map(|id| self.cluster.metric(id, metric)).sum()
    }

    fn leaders(&self, topic: &str) -> Result<Vec<i32>> {
        (0..4).map(|index| Ok(self.router.partition(topic, index)?.leader_id.0)).collect()
    }
}

#[test]
fn an_isr_in_too_few_racks_rejects_writes_and_the_tools_say_so() -> Result<()> {
    let mut rig = Rig::start(&[]);
    rig.router.create("t", &[&[1, 2, 3]], &[])?;
    write(&rig.router, "t", 0, "before", 1)?;
    assert!(rig.kelda("config set --broker 1 kelda.min.insync.racks=2").contains("for one broker"));
    rig.kelda("config set --cluster kelda.min.insync.racks=2");
    rig.await_output("doctor", "no rack to spare")?;
    rig.await_output("broker maintenance 3", "fewer racks than kelda.min.insync.racks")?;
    rig.await_output("broker maintenance 2", "Plan: move")?;

    rig.cluster.node(3).stop();
    rig.await_output("cluster status", "writes with acks=all fail: t-0")?;
    let response = rig.router.leader("t", 0)?.try_produce(9, "t", 0, -1, batch("rejected"))?;
    assert_eq!(response.error_code, ResponseError::NotEnoughReplicas.code());
    assert_eq!(rig.total("kafka_server_replicamanager_underminisrpartitioncount")?, 1.0);
    let response = rig.router.leader("t", 0)?.try_produce(9, "t", 0, 1, batch("held"))?;
    assert_eq!(response.error_code, 0);
    assert_eq!(values(&rig.router, "t", 0)?, ["before-0"]);

    rig.kelda("topic alter t -c kelda.min.insync.racks=1");
    write(&rig.router, "t", 0, "after", 1)?;
    assert_eq!(values(&rig.router, "t", 0)?, ["before-0", "held", "after-0"]);
    Ok(())
}

#[test]
fn new_topics_a_rebalance_and_the_balancer_take_leaders_from_the_preferred_rack() -> Result<()> {
    let rig = Rig::start(&[
        ("kelda.balancer.interval.ms", "100"),
        ("kelda.balancer.disk.max.percent", "100"),
    ]);
    rig.kelda("topic create t --partitions 4 -c kelda.leader.rack=b");
    until("leaders in b", || Ok(rig.leaders("t").is_ok_and(|it| it == [3; 4])))?;
    rig.kelda("topic alter t -c kelda.leader.rack=c");
    rig.await_output("doctor", "a preferred leader outside kelda.leader.rack")?;
    let output = rig.kelda("cluster rebalance --execute --max-disk-percent 100");
    until(&output, || Ok(rig.leaders("t")? == [4; 4]))?;
    rig.kelda("topic alter t -c kelda.leader.rack=a");
    rig.kelda("config set --cluster kelda.balancer.enable=true");
    until("leaders in a", || Ok(rig.leaders("t")?.iter().all(|id| *id <= 2)))
}

#[test]
fn doctor_suggests_the_repair_mode_and_a_metric_says_why_it_waits() -> Result<()> {
    let mut rig = Rig::start(&[
        ("kelda.balancer.interval.ms", "100"),
        ("kelda.balancer.disk.max.percent", "100"),
    ]);
    rig.router.create("t", &[&[1, 2, 3]], &[])?;
    rig.await_output("doctor", "to replace the replicas of a dead broker automatically")?;
    rig.cluster.node(3).stop();
    let await_reason = |reason: &str| {
        let series = format!("kelda_balancer_waiting{{reason=\"{reason}\"}}");
        until(reason, || {
            Ok([1, 2, 4].iter().any(|id| rig.cluster.scrape(*id).value(&series) == Some(1.0)))
        })
    };
    rig.kelda("config set --cluster kelda.balancer.repair=rack");
    await_reason("fenced_broker")?;
    rig.kelda("config set --cluster kelda.balancer.broker.timeout.ms=0");
    await_reason("no_destination")?;
    let advice = "config set --cluster kelda.balancer.repair=cluster";
    rig.await_output("doctor", &format!("unless the broker returns, run `kelda {advice}`"))?;
    rig.kelda(advice);
    until("the repair", || Ok(rig.router.partition("t", 0)?.isr_nodes.iter().any(|id| id.0 == 4)))?;
    until("the end of the wait", || Ok(rig.total("kelda_balancer_waiting")? == 0.0))
}

#[test]
fn a_reassignment_that_provides_the_second_rack_cannot_be_cancelled() -> Result<()> {
    let mut rig = Rig::start(&[("kelda.min.insync.racks", "2")]);
    rig.router.create("t", &[&[1, 2, 3]], &[])?;
    rig.cluster.node(3).stop();
    // Without node 3, the remaining ISR would be below its minimum of three.
    rig.cluster.alter("t", "min.insync.replicas", "3");
    rig.router.reassign("t", 0, &[1, 3, 4])?;
    write(&rig.router, "t", 0, "during", 1)?;
    let partition = ReassignablePartition::default().with_replicas(None);
    let topic =
        ReassignableTopic::default().with_name(topic_name("t")).with_partitions(vec![partition]);
    let request = AlterPartitionReassignmentsRequest::default().with_topics(vec![topic]);
    let response = rig.router.any()?.try_call(0, &request)?;
    let code = response.responses[0].partitions[0].error_code;
    assert_eq!(code, ResponseError::InvalidReplicaAssignment.code());
    Ok(())
}
