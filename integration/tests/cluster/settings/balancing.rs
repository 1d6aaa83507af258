//! Cordoned log directories, maintenance mode and continuous balancing.

use anyhow::ensure;
use integration::harness::retry_write;
use integration::wire::batch::Batch;
use integration::wire::router::success;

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
