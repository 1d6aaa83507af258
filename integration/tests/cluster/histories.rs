//! The procedures "Two histories" and "Changing a static quorum" of docs/cluster.md.

use std::fs;

use anyhow::{Result, ensure};
use integration::harness::{Cluster, eventually, http, retry_write};
use integration::wire::requests::text;
use integration::wire::router::Router;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use kafka_protocol::messages::{
    DescribeConfigsRequest, IncrementalAlterConfigsRequest, ListConfigResourcesRequest,
};

use super::recovery::{
    METADATA, TOPIC, await_values, beside, copy, force_vote, lead, start, unstarted,
};

const OTHER_HISTORY: &str = "belongs to another history of the metadata quorum";
const BROKER: i8 = 4;

/// Nodes 1 and 2 boot without their disks and form a second quorum, which node 3 must not join.
fn two_histories() -> Result<Cluster> {
    let mut cluster = unstarted(3);
    cluster.nodes.iter().for_each(|node| node.set("kelda.cluster.id", "MkU3OEVBNTcwNTJENDM2Qg"));
    cluster.start_all();
    cluster.create(TOPIC, 1, &[("min.insync.replicas", "2")]);
    lead(&mut cluster, 3)?;
    cluster.write(TOPIC, "first history");
    cluster.crash();
    for node in &cluster.nodes[..2] {
        fs::rename(node.data(), beside(node, "unmounted"))?;
    }
    cluster.start_nodes(&[1, 2]);
    retry_write(|| cluster.router().create("second", &[&[1, 2]], &[]))?;
    cluster.write("second", "second history");
    cluster.node(3).spawn();
    eventually(|| {
        let ready = http::get(cluster.pages(3), "/readyz")?;
        ensure!(ready.status == 503 && ready.body.contains(OTHER_HISTORY), "{}", ready.body);
        Ok(())
    })?;
    cluster.node(3).await_logged(OTHER_HISTORY);
    Ok(cluster)
}

fn has_topic(cluster: &mut Cluster, id: i32, name: &str) -> Result<bool> {
    let topics = Router::new(vec![cluster.node(id).address()]).metadata()?.topics;
    Ok(topics.iter().any(|topic| topic.name.as_ref().is_some_and(|it| it.as_str() == name)))
}

#[test]
fn the_history_of_the_majority_is_chosen() -> Result<()> {
    let mut cluster = two_histories()?;
    let node = cluster.node(3);
    node.stop();
    fs::rename(node.data(), beside(node, "rejected"))?;
    node.start_again();
    cluster.await_healthy()?;
    assert!(has_topic(&mut cluster, 3, "second")? && !has_topic(&mut cluster, 3, TOPIC)?);
    // Node 3 votes again.
    cluster.node(1).kill();
    cluster.write("second", "later");
    await_values(&cluster, "second", &["second history", "later"])
}

#[test]
fn the_original_disks_bring_back_the_history_of_the_rejected_node() -> Result<()> {
    let mut cluster = two_histories()?;
    for node in &mut cluster.nodes[..2] {
        node.stop();
        fs::remove_dir_all(node.data())?;
        fs::rename(beside(node, "unmounted"), node.data())?;
    }
    cluster.start_nodes(&[1, 2]);
    lead(&mut cluster, 3)?;
    assert!(!has_topic(&mut cluster, 3, "second")?);
    cluster.write(TOPIC, "later");
    await_values(&cluster, TOPIC, &["first history", "later"])
}

#[test]
fn a_forced_vote_chooses_the_history_of_the_rejected_node() -> Result<()> {
    let mut cluster = two_histories()?;
    for node in &mut cluster.nodes {
        node.stop();
    }
    for node in &cluster.nodes[..2] {
        fs::rename(node.data(), beside(node, "rejected"))?;
    }
    force_vote(&mut cluster)?;
    lead(&mut cluster, 1)?;
    assert!(!has_topic(&mut cluster, 1, "second")?);
    cluster.write(TOPIC, "later");
    await_values(&cluster, TOPIC, &["first history", "later"])
}

/// Both histories have the topic, with different records at one offset and leader epoch.
#[test]
fn replicas_agree_after_some_nodes_were_restored_without_the_command() -> Result<()> {
    let mut cluster = start(3)?;
    cluster.write(TOPIC, "kept");
    cluster.await_healthy()?;
    cluster.crash();
    cluster.nodes[..2].iter().try_for_each(|node| copy(&node.data(), &beside(node, "backup")))?;
    cluster.start_all();
    cluster.write(TOPIC, "lost");
    cluster.await_healthy()?;
    cluster.crash();
    for node in &cluster.nodes[..2] {
        fs::remove_dir_all(node.data())?;
        fs::rename(beside(node, "backup"), node.data())?;
    }
    cluster.start_nodes(&[1, 2]);
    cluster.write(TOPIC, "new");
    let node = cluster.node(3);
    fs::rename(node.data(), beside(node, "rejected"))?;
    node.start_again();
    lead(&mut cluster, 3)?;
    await_values(&cluster, TOPIC, &["kept", "new"])
}

/// Lists the first `count` nodes as the voters.
fn set_voters(cluster: &Cluster, count: usize) {
    let voters =
        (1..=count).zip(&cluster.nodes).map(|(id, it)| format!("{id}@{}", it.controller()));
    let voters = voters.collect::<Vec<_>>().join(",");
    cluster.nodes.iter().for_each(|node| node.set("controller.quorum.voters", &voters));
}

#[track_caller]
fn assert_refused(cluster: &mut Cluster, advice: &str) {
    let node = cluster.node(1);
    node.clear_log();
    node.spawn();
    assert!(!node.wait().success());
    assert!(node.has_logged(advice), "{}", node.log());
}

#[test]
fn a_static_quorum_grows_from_one_voter_to_three() -> Result<()> {
    let mut cluster = unstarted(3);
    set_voters(&cluster, 1);
    cluster.start_nodes(&[1]);
    cluster.router().create(TOPIC, &[&[1]], &[])?;
    cluster.write(TOPIC, "one voter");
    let id = cluster.connect().metadata(12, &[], false).cluster_id.unwrap_or_default();
    cluster.node(1).stop();
    set_voters(&cluster, 3);
    assert_refused(&mut cluster, "only one voter at a time");

    for ids in [&[1, 2][..], &[1, 2, 3]] {
        set_voters(&cluster, ids.len());
        assert_refused(&mut cluster, "remove __cluster_metadata-0/quorum-state on each");
        for node in &cluster.nodes[..ids.len() - 1] {
            fs::remove_file(node.data().join(METADATA).join("quorum-state"))?;
        }
        cluster.nodes[ids.len() - 1].set("kelda.cluster.id", &id);
        cluster.start_nodes(ids);
        cluster.voters(|voters| voters.keys().eq(ids));
        ids.iter().rev().for_each(|id| cluster.node(*id).stop());
    }

    // The two new voters are a majority.
    cluster.start_nodes(&[2, 3]);
    assert!(has_topic(&mut cluster, 3, TOPIC)?);
    cluster.start_nodes(&[1]);
    cluster.write(TOPIC, "three voters");
    await_values(&cluster, TOPIC, &["one voter", "three voters"])
}

/// The quorum id is stored as a config of broker -2.
#[test]
fn clients_neither_see_nor_change_the_quorum_id() {
    let mut cluster = unstarted(1);
    cluster.start_all();
    let mut client = cluster.connect();
    let listed = client.call(1, &ListConfigResourcesRequest::default()).config_resources;
    assert!(listed.iter().all(|it| it.resource_name.as_str() == "1"), "{listed:?}");
    for name in ["", "1", "-2"] {
        let resource = DescribeConfigsResource::default()
            .with_resource_type(BROKER)
            .with_resource_name(text(name))
            .with_configuration_keys(None);
        let request = DescribeConfigsRequest::default().with_resources(vec![resource]);
        let result = client.call(4, &request).results.remove(0);
        assert_eq!(result.error_code == 0, name != "-2", "{result:?}");
        assert!(result.configs.iter().all(|it| it.name.as_str() != "kelda.quorum.id"));
    }
    let change = AlterableConfig::default().with_name(text("kelda.quorum.id"));
    let resource = AlterConfigsResource::default()
        .with_resource_type(BROKER)
        .with_resource_name(text("-2"))
        .with_configs(vec![change.with_value(Some(text("other")))]);
    let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
    assert_ne!(client.call(1, &request).responses[0].error_code, 0);
}
