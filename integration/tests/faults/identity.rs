//! Directory operations follow topic ids across cores, and deleted data leaves the disk.

use anyhow::Result;
use integration::harness::retry_write;
use integration::wire::router::{Router, create_request, delete_request, success};
use kafka_protocol::messages::DeleteTopicsRequest;

use super::support::{
    ALL, await_removal, find, lead, number, start, start_move, two_directories, unstarted, until,
    values, write,
};

const TOPIC: &str = "orders";
const ON_ONE: [&[i32]; 3] = [&[1]; 3];
const TOPIC_ALREADY_EXISTS: i16 = 36;

/// One client deletes the topic while another creates it again.
fn recreate(router: &Router, assignment: &[&[i32]]) -> Result<()> {
    let (mut deleter, mut creator) = (router.any()?, router.any()?);
    let request = create_request(TOPIC, assignment, &[]);
    let deletion = deleter.send(5, &delete_request(TOPIC))?;
    let code = (0..100_000)
        .map(|_| creator.call(7, &request).topics[0].error_code)
        .find(|code| *code != TOPIC_ALREADY_EXISTS);
    assert_eq!(code, Some(0));
    let response = deleter.receive::<DeleteTopicsRequest>(5, deletion)?;
    success("DeleteTopics", response.responses[0].error_code)
}

#[test]
fn recreating_a_topic_keeps_the_broker_alive_and_frees_the_disk() -> Result<()> {
    let (mut cluster, router) = start(1, &[]);
    router.create(TOPIC, &ON_ONE, &[])?;
    let rounds = number("KELDA_TEST_ROUNDS", 60);
    for round in 0..rounds {
        recreate(&router, &ON_ONE)?;
        // Every other topic is deleted before its first write.
        for index in (0..3).filter(|_| round % 2 == 1) {
            let written = write(&router, TOPIC, index, &format!("round-{round}"), 1)?;
            assert_eq!(values(&router, TOPIC, index)?, written);
        }
    }
    router.delete(TOPIC)?;
    await_removal(&[cluster.node(1).data()], TOPIC)?;
    assert!(!cluster.node(1).has_logged(" ERROR "));
    println!("{rounds} rounds");
    cluster.await_healthy()
}

#[test]
fn a_node_that_missed_several_recreations_keeps_only_the_last_topic() -> Result<()> {
    let (mut cluster, _) = start(3, &[]);
    let router = Router::new(vec![cluster.node(1).address()]);
    router.create(TOPIC, &[ALL; 3], &[])?;
    write(&router, TOPIC, 0, "deleted", 5)?;
    // A paused node gets all of these changes in one metadata delta.
    cluster.node(3).freeze();
    until("node 3 is fenced", || Ok(router.partition(TOPIC, 0)?.isr_nodes.len() == 2))?;
    (0..3).try_for_each(|_| recreate(&router, &[ALL; 3]))?;
    let written = write(&router, TOPIC, 0, "current", 3)?;
    cluster.node(3).thaw();
    assert_eq!(values(&lead(&mut cluster, 3)?, TOPIC, 0)?, written);
    until("no deleted record is on a disk", || {
        Ok(cluster.nodes.iter().all(|node| find(&node.data(), "deleted-0").is_none()))
    })
}

#[test]
fn a_replica_is_reassigned_away_and_back() -> Result<()> {
    let (mut cluster, router) = start(3, &[]);
    router.create(TOPIC, &[ALL], &[])?;
    let mut written = Vec::new();
    for round in 0..8 {
        written.extend(write(&router, TOPIC, 0, &format!("round-{round}"), 2)?);
        retry_write(|| router.reassign(TOPIC, 0, &[1, 2]))?;
        retry_write(|| router.reassign(TOPIC, 0, ALL))?;
        if round % 2 == 1 {
            cluster.await_in_sync(TOPIC);
        }
    }
    assert_eq!(values(&lead(&mut cluster, 3)?, TOPIC, 0)?, written);
    retry_write(|| router.reassign(TOPIC, 0, &[1, 2]))?;
    await_removal(&[cluster.node(3).data()], TOPIC)?;
    assert_eq!(values(&router, TOPIC, 0)?, written);
    cluster.await_healthy()
}

#[test]
fn a_topic_is_recreated_while_it_moves_between_directories() -> Result<()> {
    let mut cluster = unstarted(1, &[]);
    let directories = two_directories(cluster.node(1));
    cluster.start_all();
    let router = cluster.router();
    router.create(TOPIC, &ON_ONE, &[])?;
    for round in 0..12 {
        let mut written = Vec::new();
        for index in 0..3 {
            written = write(&router, TOPIC, index, &format!("round-{round}"), 3)?;
        }
        start_move(&router, TOPIC, &[0, 1, 2], &directories[round % 2])?;
        // Some moves complete; the deletion interrupts the others.
        if round % 5 == 0 {
            await_removal(&directories[1 - round % 2..][..1], TOPIC)?;
        }
        for index in 0..3 {
            assert_eq!(values(&router, TOPIC, index)?, written);
        }
        recreate(&router, &ON_ONE)?;
    }
    router.delete(TOPIC)?;
    await_removal(&directories, TOPIC)?;
    assert!(!cluster.node(1).has_logged(" ERROR "));
    cluster.await_healthy()
}
