//! The dry runs and confirmations of the commands that move replicas and leaders.

use std::cell::RefCell;

use anyhow::{Result, ensure};
use integration::harness::eventually;
use kafka_protocol::messages::DescribeConfigsRequest;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;

use super::rig::{ANY_DISK, Rig, TOPIC};
use crate::tools::operator::Operator;

/// The replicas and leaders, and the dynamic configs of broker 3, as that broker reports them.
fn state(rig: &Rig) -> Result<Vec<String>> {
    let resource = DescribeConfigsResource::default()
        .with_resource_type(4)
        .with_resource_name("3".into())
        .with_configuration_keys(None);
    let request = DescribeConfigsRequest::default().with_resources(vec![resource]);
    let configs = rig.cluster.nodes[2].connect().try_call(4, &request)?.results.remove(0).configs;
    let configs = configs.into_iter().filter(|it| it.config_source == 2);
    let partitions = rig.partitions()?.into_iter();
    let mut lines = Vec::from_iter(configs.map(|it| format!("{}={:?}", it.name, it.value)));
    lines.extend(
        partitions.map(|it| format!("{:?}", (it.partition_index, it.leader_id, it.replica_nodes))),
    );
    lines.sort();
    Ok(lines)
}

fn await_state(rig: &Rig, part: &str) -> Result<()> {
    eventually(|| {
        let lines = state(rig)?;
        ensure!(lines.iter().any(|it| it.contains(part)), "{lines:?}");
        Ok(())
    })
}

#[test]
fn dry_runs_start_and_cancel_nothing() -> Result<()> {
    let mut rig = Rig::start(3, &[("replica.fetch.max.bytes", "1")]);
    rig.create(&[&[1, 2][..]; 3], &[])?;
    rig.fill(3)?;
    let operator = Operator::of(&rig.cluster.node(1).address());
    let resize = format!("topic replication-factor {TOPIC}");
    let cases = [
        (&*format!("cluster rebalance {ANY_DISK}"), 0, "Plan: move 2 partitions"),
        (&format!("{resize} 3 {ANY_DISK}"), 0, "Plan: add 3 replicas"),
        (&format!("{resize} 4"), 1, "cannot set the replication factor"),
        ("broker decommission 3", 0, "Would cordon broker 3"),
        ("broker maintenance 3", 0, "Plan: move the leadership of 0 partitions"),
    ];
    operator.dry_runs(&cases, || state(&rig))?;

    operator.run("broker decommission 3 --apply")?;
    operator.is_not_asked("broker maintenance 3 --apply")?;
    await_state(&rig, "maintenance")?;
    let cases = [
        ("broker decommission 3 --cancel", 0, "Would uncordon broker 3"),
        ("broker maintenance 3 --cancel", 0, "Would end the maintenance mode"),
    ];
    operator.dry_runs(&cases, || state(&rig))?;
    cases.iter().try_for_each(|(line, ..)| operator.is_not_asked(line))?;
    eventually(|| {
        ensure!(state(&rig)?.len() == 3, "a config is left");
        Ok(())
    })?;

    let mut command = rig.spawn(&format!("{resize} 3 {ANY_DISK} --execute --throttle 1"))?;
    rig.await_reassignments(3)?;
    command.kill()?;
    command.wait()?;
    await_state(&rig, "throttled.rate")?;
    let cases = [
        (&*format!("{resize} --cancel"), 0, "Would cancel 3 moves"),
        ("cluster rebalance --cancel --json", 0, r#""would_cancel":[{"#),
    ];
    operator.dry_runs(&cases, || state(&rig))?;
    assert_eq!(rig.json(&format!("{resize} --cancel"))?["cancelled"], 3);
    Ok(())
}

#[test]
fn fewer_replicas_a_forced_maintenance_and_a_decommission_are_confirmed() -> Result<()> {
    let rig = Rig::start(3, &[]);
    let alone = [("min.insync.replicas", "1")];
    rig.create(&[&[1, 2]], &alone)?;
    let operator = Operator::of(&rig.cluster.nodes[0].address());
    let topics = RefCell::new(vec![TOPIC]);
    let await_partitions = |count: usize| {
        rig.cluster.nodes.iter().try_for_each(|node| {
            eventually(|| {
                let listed = node.connect().metadata(12, &topics.borrow(), false).topics;
                let partitions = listed.iter().flat_map(|it| &it.partitions);
                let led = partitions.filter(|it| it.leader_id.0 > 0).count();
                ensure!(led == count, "{listed:?}");
                Ok(())
            })
        })
    };
    let grow = || {
        operator.run(&format!("topic alter {TOPIC} --partitions 2"))?;
        await_partitions(2)
    };
    let reduce = format!("topic replication-factor {TOPIC} 1 --execute");
    operator.confirms(&reduce, "deletes 1 replica of topic orders", grow, || state(&rig))?;

    let create = |name, count| {
        rig.router().create(name, &[&[3]], &alone)?;
        topics.borrow_mut().push(name);
        await_partitions(count)
    };
    create("first", 3)?;
    let force = "broker maintenance 3 --force --execute";
    operator.confirms(force, "offline or reject writes", || create("second", 4), || state(&rig))?;
    operator.run("broker maintenance 3 --cancel")?;
    eventually(|| {
        ensure!(state(&rig)?.len() == 4, "a config is left");
        Ok(())
    })?;

    let decommission = format!("broker decommission 3 --execute {ANY_DISK}");
    operator.confirms(&decommission, "Broker 3 hands over", || create("third", 5), || state(&rig))
}
