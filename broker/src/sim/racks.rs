//! Two nodes in one rack and one in another, with `kelda.min.insync.racks=2`, while one node after
//! another is cut off or slow.

use std::any::Any;
use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use protocol_compat::ids::BrokerId;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::checks::eventually;
use super::client::Client;
use super::cluster::Cluster;
use super::isolation::{create, log_range, produce_request};
use super::os::network::{Delay, Partition};
use super::partial_failures::find_leader;
use super::random;
use super::scenario::await_health;

const SETTINGS: &[&str] = &[
    "kelda.min.insync.racks=2",
    "kelda.low.space.bytes=0",
    "1:broker.rack=a",
    "2:broker.rack=a",
    "3:broker.rack=b",
];
const TOPIC: &str = "racks";
const LONE_NODE: u8 = 3;
const FAULT_TIME: Duration = Duration::from_secs(10);

/// Checks each acknowledgement against the logs. `acknowledged` is the count and the time of the last.
async fn produce(cluster: Rc<Cluster>, acknowledged: Rc<Cell<(usize, Instant)>>) {
    let (mut client, mut leader) = (Client::new(&cluster), BrokerId(1));
    loop {
        let response = client.call(leader, 9, &produce_request(TOPIC, 10, -1, 20_000)).await;
        let result = response.map(|it| it.responses[0].partition_responses[0].clone());
        if let Some(offset) = result.ok().filter(|it| it.error_code == 0).map(|it| it.base_offset) {
            let has = |node| log_range(&cluster, node, TOPIC).is_some_and(|it| it.end > offset);
            assert!(has(3) && (has(1) || has(2)), "offset {offset} is acknowledged in one rack");
            acknowledged.set((acknowledged.get().0 + 1, Instant::now()));
        } else {
            let asked = client.any_broker();
            leader = find_leader(&mut client, TOPIC, asked).await.unwrap_or(leader);
        }
        random::pause(20..100).await;
    }
}

pub(super) async fn two_racks() -> usize {
    let cluster = Cluster::start_configured(SETTINGS);
    await_health(&cluster).await;
    create(&cluster, TOPIC, &random::pick(&[[1, 2, 3], [2, 3, 1], [3, 1, 2]])).await;
    let (acknowledged, mut producers) = (Rc::new(Cell::new((0, Instant::now()))), JoinSet::new());
    for _ in 0..3 {
        producers.spawn_local(produce(Rc::clone(&cluster), Rc::clone(&acknowledged)));
    }
    let await_write = async |what: &str| {
        let since = Instant::now();
        let is_served =
            || (acknowledged.get().1 > since).then_some(()).ok_or_else(|| "no write".into());
        eventually(what, async || is_served()).await;
    };
    for node in [LONE_NODE, random::pick(&[1, 2]), random::pick(&[1, 2, 3])] {
        await_health(&cluster).await;
        await_write("no write without a fault").await;
        let is_cut_off = !random::one_in(3);
        tracing::info!(node, is_cut_off, "SIM fault");
        let fault: Box<dyn Any> = if is_cut_off {
            Box::new(Partition::new(node, [node % 3 + 1, (node + 1) % 3 + 1]))
        } else {
            Box::new(Delay::new(node, Duration::from_millis(200)))
        };
        sleep(FAULT_TIME).await;
        if node != LONE_NODE || !is_cut_off {
            await_write("no write although both racks have a replica").await;
        }
        drop(fault);
    }
    await_write("no write after the faults").await;
    acknowledged.get().0
}
