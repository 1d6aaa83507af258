//! Kills the active controller of three nodes, which also leads a third of many partitions.

use std::time::Instant;

use anyhow::{Context, Result};
use integration::harness::Broker;
use integration::wire::router::Router;

use super::Measured;
use super::replication::SPREAD;
use crate::growth::counts::figure;
use crate::growth::meter::Meter;
use crate::growth::options::Options;
use crate::growth::partitions::{self, LIMIT, TOPIC_MAX, retry};
use crate::growth::rig;
use crate::growth::sampler::settle;

pub(super) fn run(options: &Options) -> Result<Vec<Measured>> {
    let mut cluster = rig::configure(3, &[]);
    cluster.start_all();
    let router = rig::router(&cluster.nodes)?;
    let all = partitions::create(&router, options.size(30_000), TOPIC_MAX, SPREAD)?;
    // The first write to a partition creates files, which is no part of a failover.
    all.clone().into_iter().try_for_each(|topic| partitions::write(&router, [topic].into(), -1))?;
    retry(|| router.all_in_sync())?;
    settle(&Meter::of(&cluster.nodes))?;

    let victim = cluster.controller();
    let address = cluster.node(victim).address();
    let led = partitions::by_leader(&router, &all)?.remove(&Some(address.clone()));
    let led = led.context("the active controller leads no partition")?;
    let survivors = cluster.nodes.iter().map(Broker::address).filter(|it| *it != address);
    let router = Router::new(survivors.collect()).with_timeout(LIMIT);
    let (moved, total) = (partitions::count(&led), partitions::count(&all));

    let start = Instant::now();
    cluster.node(victim).kill();
    partitions::write(&router, led, 1)?;
    let accepted = start.elapsed().as_secs_f64();
    partitions::write(&router, all, -1)?;
    let detail = format!(
        "the active controller was killed, and each of its {} partitions acknowledged an `acks=1` \
         write; all {} had acknowledged a further `acks=all` write after {} s",
        figure(moved as f64),
        figure(total as f64),
        figure(start.elapsed().as_secs_f64()),
    );
    rig::remove(cluster);
    Ok(vec![Measured { value: accepted, detail }])
}
