//! Cordoned log directories, maintenance mode and continuous balancing.

use anyhow::ensure;
use integration::harness::retry_write;
use integration::wire::batch::Batch;
use integration::wire::requests::topic_name;
use integration::wire::router::success;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::CreatePartitionsRequest;
use kafka_protocol::messages::create_partitions_request::CreatePartitionsTopic;

use super::rig::{Rig, equal, record, stays, takes_at_least, until};
use super::{Case, case};

pub(super) fn cases() -> Vec<Case> {
    vec![
        case(
            "kelda.balancer.enable=true kelda.balancer.interval.ms=100
             kelda.balancer.broker.timeout.ms=0 kelda.balancer.bytes.per.second=10000",
            |rig| {
                let mut leader = rig.cluster.node(2).connect();
                for _ in 0..5 {
                    let batch = Batch::of(vec![record(10_000)]).bytes();
                    equal(leader.produce("t", 0, batch).error_code, 0)?;
                }
                takes_at_least(2000, || {
                    rig.cluster.node(3).stop();
                    until(|| rig.partition().replica_nodes.iter().all(|id| id.0 != 3))
                })
            },
        )
        .given("kelda.balancer.disk.max.percent=100 replica.fetch.max.bytes=1")
        // A session that expired on a busy machine would start the move too early.
        .given("broker.session.timeout.ms=60000")
        .nodes(3),
        case("kelda.balancer.disk.max.percent=1", |rig| {
            rig.cluster.node(3).stop();
            until(|| rig.node().has_logged("keep its disk at most 1% full"))
        })
        .given("kelda.balancer.enable=true kelda.balancer.interval.ms=100")
        .given("kelda.balancer.broker.timeout.ms=0")
        .nodes(3),
        case("dynamic:kelda.maintenance=true", |rig| {
            rig.router().create("u", &[&[1, 2]], &[])?;
            equal(rig.router().partition("u", 0)?.leader_id.0, 2)
        })
        .nodes(3),
        case("dynamic:kelda.demoted=tested", |rig| {
            rig.router().create("u", &[&[1, 2]], &[])?;
            equal(rig.router().partition("u", 0)?.leader_id.0, 2)
        })
        .nodes(3),
        case("kelda.balancer.repair=cluster", |rig| {
            rig.cluster.node(3).stop();
            until(|| rig.partition().replica_nodes.iter().all(|id| id.0 != 3))
        })
        .given("kelda.balancer.disk.max.percent=100 kelda.balancer.interval.ms=100")
        .given("kelda.balancer.broker.timeout.ms=0 broker.session.timeout.ms=60000")
        .nodes(3),
        case("topic:kelda.leader.rack=rack-2", |rig| {
            let request =
                CreatePartitionsRequest::default().with_timeout_ms(30_000).with_topics(vec![
                    CreatePartitionsTopic::default()
                        .with_name(topic_name("t"))
                        .with_count(12)
                        .with_assignments(None),
                ]);
            equal(rig.call(3, &request).results[0].error_code, 0)?;
            rig.cluster.await_metadata()?;
            (1..12).try_for_each(|index| {
                let replicas = rig.router().partition("t", index)?.replica_nodes;
                ensure!(replicas.iter().skip(1).all(|id| id.0 != 2), "{replicas:?}");
                Ok(())
            })
        })
        .nodes(3),
        case("topic:kelda.min.insync.racks=2", |rig| {
            rig.cluster.node(3).stop();
            until(|| rig.partition().isr_nodes.len() == 1)?;
            rig.cluster.await_metadata()?;
            let mut leader = rig.cluster.node(2).connect();
            let response = leader.try_produce(9, "t", 0, -1, Batch::value("v").bytes())?;
            equal(response.error_code, ResponseError::NotEnoughReplicas.code())
        })
        .nodes(3),
        case("kelda.self.healing.enable=false", |rig| {
            rig.router().create("u", &[&[1, 2, 3]], &[])?;
            let write = |rig: &Rig, acks| {
                retry_write(|| {
                    let response =
                        rig.client().try_produce(9, "u", 0, acks, Batch::value("v").bytes())?;
                    success("Produce", response.error_code)
                })
            };
            write(rig, -1)?;
            rig.cluster.node(3).freeze();
            write(rig, 1)?;
            stays(5_000, || {
                rig.router().partition("u", 0).map_or(true, |it| it.isr_nodes.len() == 3)
            })
        })
        .given("broker.session.timeout.ms=60000")
        .nodes(3),
        case("cordoned.log.dirs=a", |rig| {
            ensure!(rig.node().data().with_file_name("b").join("t-0").exists());
            Ok(())
        })
        .given("log.dirs=a,b"),
    ]
}
